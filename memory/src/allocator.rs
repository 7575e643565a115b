//! The C library's allocator, with some large blocks kept for a moment.
//!
//! Log entries, pieces of moves and of backups are buffers of about a megabyte that come and go hundreds of times a
//! second. glibc either gives each back to the system, so that every page of the next one is a fault, or keeps up to
//! 64 MiB for each thread for good.

use crate::{growth_bytes_max, tops, transient};
use std::alloc::{GlobalAlloc, Layout, System};
use std::ops::RangeInclusive;
use std::ptr::NonNull;
use std::sync::{Mutex, PoisonError};

const SIZES: RangeInclusive<usize> = 256 << 10..=32 << 20;
const BLOCKS_MAX: usize = 64;
const BYTES_MAX: usize = 64 << 20;
/// And no more than this part of what the process has left.
const LEFT_PART: u64 = 16;

/// For `#[global_allocator]`.
pub struct Allocator(Mutex<[Option<Block>; BLOCKS_MAX]>);

/// Of [`System`], and in nobody's use.
struct Block(NonNull<u8>, Layout);

// SAFETY: it is the only pointer to its memory, which any thread may use and free.
unsafe impl Send for Block {}

/// What [`System`] is asked for, if such a block may be kept: sixteen sizes from each power of two to the next.
#[inline]
fn block_for(layout: Layout) -> Option<Layout> {
    let size = Some(layout.size()).filter(|size| SIZES.contains(size) && layout.align() == 1)?;
    Layout::array::<u8>(size.next_multiple_of(size.next_power_of_two() / 32)).ok()
}

impl Allocator {
    #[allow(clippy::new_without_default)] // It is of use only in a static.
    pub const fn new() -> Self {
        Self(Mutex::new([const { None }; BLOCKS_MAX]))
    }

    /// Frees what is kept.
    pub fn release(&self) {
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for Block(start, layout) in kept.iter_mut().filter_map(Option::take) {
            // SAFETY: see `Block`.
            unsafe { System.dealloc(start.as_ptr(), layout) };
        }
    }

    /// Nobody waits for the lock, here or in [`Allocator::keep`].
    #[cold]
    fn take(&self, layout: Layout) -> Option<*mut u8> {
        let mut kept = self.0.try_lock().ok()?;
        Some(kept.iter_mut().find_map(|place| place.take_if(|block| block.1 == layout))?.0.as_ptr())
    }

    /// # Safety
    /// As [`GlobalAlloc::alloc`].
    #[inline]
    unsafe fn in_memory(&self, layout: Layout) -> *mut u8 {
        let block = block_for(layout);
        // SAFETY: see below.
        block
            .and_then(|block| self.take(block))
            .unwrap_or_else(|| unsafe { System.alloc(block.unwrap_or(layout)) })
    }

    #[cold]
    fn keep(&self, start: *mut u8, layout: Layout) -> Option<()> {
        let mut kept = self.0.try_lock().ok()?;
        let bytes: usize = kept.iter().flatten().map(|block| block.1.size()).sum();
        let fits =
            bytes + layout.size() <= BYTES_MAX.min((growth_bytes_max() / LEFT_PART) as usize);
        let place = kept.iter_mut().find(|place| fits && place.is_none())?;
        *place = Some(Block(NonNull::new(start)?, layout));
        Some(())
    }

    /// # Safety
    /// As [`GlobalAlloc::dealloc`].
    #[inline]
    unsafe fn free(&self, start: *mut u8, layout: Layout) {
        let block = block_for(layout);
        if block.and_then(|block| self.keep(start, block)).is_none() {
            // SAFETY: see below.
            unsafe { System.dealloc(start, block.unwrap_or(layout)) };
        }
    }
}

// SAFETY: every pointer comes from `System` and goes back there under the same layout, `block_for` of the caller's or
// else that itself, which is at least as large and as aligned. A kept block is handed out once.
//
// They are never inlined, so that they are optimised with this crate and not with the program's own.
unsafe impl GlobalAlloc for Allocator {
    #[inline(never)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        transient::note_allocated(layout.size());
        tops::note(layout.size());
        // SAFETY: the caller vouches for the same.
        unsafe { self.in_memory(layout) }
    }

    #[inline(never)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        transient::note_allocated(layout.size());
        tops::note(layout.size());
        // SAFETY: see above.
        unsafe { System.alloc_zeroed(block_for(layout).unwrap_or(layout)) }
    }

    #[inline(never)]
    unsafe fn dealloc(&self, start: *mut u8, layout: Layout) {
        transient::note_freed(layout.size());
        // SAFETY: the caller vouches for the same.
        unsafe { self.free(start, layout) };
    }

    #[inline(never)]
    unsafe fn realloc(&self, start: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        transient::note_freed(layout.size());
        transient::note_allocated(size);
        tops::note(size);
        // SAFETY: the caller vouches for the new size. A kept or new block is another one than the caller's, and both hold
        // what is copied. For the rest see above.
        unsafe {
            let wanted = Layout::from_size_align_unchecked(size, layout.align());
            let (old, new) = (block_for(layout), block_for(wanted));
            let Some(other) = new.filter(|_| new != old).and_then(|new| self.take(new)) else {
                return System.realloc(
                    start,
                    old.unwrap_or(layout),
                    new.map_or(size, |it| it.size()),
                );
            };
            other.copy_from_nonoverlapping(start, size.min(layout.size()));
            self.free(start, layout);
            other
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_is_used_again_by_one_of_about_its_size() {
        let (allocator, of) = (Allocator::new(), |size| Layout::array::<u8>(size).unwrap());
        let kept = || allocator.0.lock().unwrap().iter().flatten().count();
        // SAFETY: each block is used within its size, and given back once.
        unsafe {
            let (large, small) = (allocator.alloc(of(1_000_000)), allocator.alloc(of(100)));
            allocator.dealloc(large, of(1_000_000));
            small.add(99).write(7);
            let grown = allocator.realloc(small, of(100), 1_000_100);
            assert_eq!((grown, grown.add(99).read(), kept()), (large, 7, 0));
            allocator.dealloc(grown, of(1_000_100));
            for block in [(); 3].map(|()| allocator.alloc(of(32 << 20))) {
                allocator.dealloc(block, of(32 << 20));
            }
        }
        assert_eq!(kept(), 2, "no more than the limit");
        allocator.release();
        assert_eq!(kept(), 0);
    }
}
