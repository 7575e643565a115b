//! Gives back the free ends of the threads' heaps.
//!
//! `malloc_trim` leaves those alone, and `free` shortens one only from [`TRIM_BYTES`] on: each of a dozen heaps keeps what
//! its last burst took. No call names a heap, but `realloc` works in that of its block. So a small block is kept in each.

use holdfast_platform::sync::lock;
use std::cell::Cell;
use std::sync::Mutex;

/// `M_TRIM_THRESHOLD`. Less costs page faults under load.
pub(crate) const TRIM_BYTES: usize = 2 << 20;
/// `M_MMAP_THRESHOLD`.
pub(crate) const MMAP_BYTES: usize = 2 * TRIM_BYTES;
/// A thread that never asks for so much leaves little.
const NOTED_BYTES: usize = 64 << 10;
/// More than comes from a thread's cache, whose blocks may be of any heap.
const ANCHOR_BYTES: usize = 2048;
/// glibc's heaps are so large, and aligned to that.
const HEAP_BYTES: usize = 64 << 20;

/// Addresses of blocks that are this module's; 0: none.
static ANCHORS: Mutex<[usize; 64]> = Mutex::new([0; 64]);

thread_local! {
    static IS_ANCHORED: Cell<bool> = const { Cell::new(false) };
}

/// This thread is about to ask for so many bytes.
#[inline]
pub(crate) fn note(bytes: usize) {
    if bytes >= NOTED_BYTES && cfg!(target_env = "gnu") && !IS_ANCHORED.get() {
        anchor();
    }
}

#[cold]
fn anchor() {
    let Ok(mut anchors) = ANCHORS.try_lock() else { return };
    IS_ANCHORED.set(true);
    // SAFETY: it may be called from any thread, and does not come back to `Allocator`.
    let block = unsafe { libc::malloc(ANCHOR_BYTES) };
    let is_known = anchors.iter().any(|it| it / HEAP_BYTES == block.addr() / HEAP_BYTES);
    match anchors.iter_mut().find(|it| **it == 0 && !is_known) {
        Some(place) => *place = block.expose_provenance(),
        // SAFETY: it has just come from there.
        None => unsafe { libc::free(block) },
    }
}

/// Makes each end long enough to be cut, without touching it.
pub(crate) fn shorten() {
    for anchor in lock(&ANCHORS).iter_mut().filter(|it| **it != 0) {
        for bytes in [TRIM_BYTES.midpoint(MMAP_BYTES), ANCHOR_BYTES] {
            // SAFETY: the block is from `malloc` or `realloc`, and nobody else knows it. A failure leaves it as it is.
            let moved =
                unsafe { libc::realloc(std::ptr::with_exposed_provenance_mut(*anchor), bytes) };
            if !moved.is_null() {
                *anchor = moved.expose_provenance();
            }
        }
    }
}
