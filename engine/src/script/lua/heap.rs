//! An interpreter's allocator: the process's, behind lists of small free blocks.
//!
//! Scripts make small strings and tables one by one, and the collector frees them by the hundred, which is more than
//! the C library's per-thread cache holds.

use std::alloc::{self, Layout};
use std::ffi::c_void;
use std::ptr::{self, null_mut};

/// Small blocks come in multiples of this, which is also the alignment of all blocks.
const GRAIN: usize = 8;
const SMALL_BYTES_MAX: usize = 512;
/// Of free blocks together. A collection cycle of an interpreter with a few scripts frees about half as much.
const FREE_BYTES_MAX: usize = 256 << 10;

pub(super) struct Heap {
    /// By size in grains. A free block begins with the address of the next one.
    free: [*mut u8; SMALL_BYTES_MAX / GRAIN + 1],
    free_bytes: usize,
    used: usize,
}

/// `lua_Alloc`. It never fails: the interpreter keeps to its limits by itself.
///
/// # Safety
/// `heap` is a [`Heap`] that nobody else uses, and `block` is null or came from it with `old_len` bytes.
pub(super) unsafe extern "C" fn reallocate(
    heap: *mut c_void,
    block: *mut c_void,
    old_len: usize,
    new_len: usize,
) -> *mut c_void {
    let (block, old_len, new_len) =
        (block.cast::<u8>(), old_len.next_multiple_of(GRAIN), new_len.next_multiple_of(GRAIN));
    // SAFETY: the caller vouches for the heap and the block, and no more is copied than both blocks have.
    unsafe {
        let heap = &mut *heap.cast::<Heap>();
        heap.used = heap.used - old_len + new_len;
        if old_len.min(new_len) > SMALL_BYTES_MAX {
            return or_abort(alloc::realloc(block, layout(old_len), new_len), new_len).cast();
        }
        let new = if new_len == 0 { null_mut() } else { heap.take(new_len) };
        if old_len > 0 {
            if new_len > 0 {
                ptr::copy_nonoverlapping(block, new, old_len.min(new_len));
            }
            heap.give_back(block, old_len);
        }
        new.cast()
    }
}

impl Heap {
    pub(super) fn new() -> Self {
        Self { free: [null_mut(); _], free_bytes: 0, used: 0 }
    }

    pub(super) fn used(&self) -> usize {
        self.used
    }

    /// `len` is a multiple of [`GRAIN`], and not 0.
    #[inline]
    fn take(&mut self, len: usize) -> *mut u8 {
        match self.free.get_mut(len / GRAIN) {
            Some(first) if !first.is_null() => {
                self.free_bytes -= len;
                // SAFETY: see `free`.
                let next = unsafe { first.cast::<*mut u8>().read() };
                std::mem::replace(first, next)
            }
            // SAFETY: the size is not 0.
            _ => or_abort(unsafe { alloc::alloc(layout(len)) }, len),
        }
    }

    /// # Safety
    /// The block came from [`Self::take`] with this `len`, and is not used any more.
    #[inline]
    unsafe fn give_back(&mut self, block: *mut u8, len: usize) {
        match self.free.get_mut(len / GRAIN) {
            Some(first) if self.free_bytes < FREE_BYTES_MAX => {
                self.free_bytes += len;
                // SAFETY: a grain has the size and the alignment of an address.
                unsafe { block.cast::<*mut u8>().write(std::mem::replace(first, block)) };
            }
            // SAFETY: it was allocated with this layout.
            _ => unsafe { alloc::dealloc(block, layout(len)) },
        }
    }
}

impl Drop for Heap {
    fn drop(&mut self) {
        for grains in 1..self.free.len() {
            while !self.free[grains].is_null() {
                // SAFETY: it was allocated with this layout, and is off its list.
                unsafe { alloc::dealloc(self.take(grains * GRAIN), layout(grains * GRAIN)) };
            }
        }
    }
}

#[inline]
fn layout(len: usize) -> Layout {
    Layout::from_size_align(len, GRAIN).expect("the interpreter's limits are far below isize::MAX")
}

#[inline]
fn or_abort(block: *mut u8, len: usize) -> *mut u8 {
    if block.is_null() { alloc::handle_alloc_error(layout(len)) } else { block }
}
