//! Counts what a thread allocates for one request, whatever the command. Nothing here waits.
//!
//! Hot path: one thread-local number for each allocation.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The resolution of the counts.
const STEP_BYTES: isize = 1 << 20;
/// No thread gets through that.
const UNCOUNTED: isize = isize::MAX / 2;

thread_local! {
    /// What this thread may take before its gauge rises.
    static ALLOWANCE: Cell<isize> = const { Cell::new(UNCOUNTED) };
    /// What it begins a request with. Threads without a gauge never touch [`GAUGE`], whose first use allocates.
    static FIRST_ALLOWANCE: Cell<isize> = const { Cell::new(UNCOUNTED) };
    static GAUGE: RefCell<Gauge> = RefCell::default();
    static LARGEST_BLOCK: Cell<usize> = const { Cell::new(0) };
}

/// The most that a request has held at one time, as other threads see it.
#[derive(Clone, Default)]
pub struct Gauge(Arc<AtomicU64>);

impl Gauge {
    /// From now on it shows what the calling thread [counts](count).
    pub fn follow_this_thread(&self) {
        GAUGE.set(self.clone());
        FIRST_ALLOWANCE.set(STEP_BYTES);
    }

    #[inline]
    pub fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// After a request, by its thread.
    #[inline]
    pub(crate) fn take(&self) -> u64 {
        if self.bytes() == 0 { 0 } else { self.0.swap(0, Ordering::Relaxed) }
    }
}

/// Adds what `work` takes to this thread's gauge, if it has one.
#[inline]
pub fn count<R>(work: impl FnOnce() -> R) -> R {
    ALLOWANCE.set(FIRST_ALLOWANCE.get());
    let result = work();
    ALLOWANCE.set(UNCOUNTED);
    result
}

/// The largest block that this thread has ever allocated; 0 if none was large.
#[inline]
pub(crate) fn largest_block() -> u64 {
    LARGEST_BLOCK.get() as u64
}

#[inline]
pub(crate) fn note_allocated(bytes: usize) {
    let left = ALLOWANCE.get().wrapping_sub_unsigned(bytes);
    ALLOWANCE.set(left);
    if left < 0 || bytes > STEP_BYTES as usize {
        note_step(bytes);
    }
}

#[inline]
pub(crate) fn note_freed(bytes: usize) {
    ALLOWANCE.set(ALLOWANCE.get().wrapping_add_unsigned(bytes));
}

#[cold]
#[inline(never)]
fn note_step(bytes: usize) {
    if bytes > STEP_BYTES as usize {
        LARGEST_BLOCK.set(LARGEST_BLOCK.get().max(bytes));
    }
    let left = ALLOWANCE.get();
    if left < 0 && FIRST_ALLOWANCE.get() != UNCOUNTED {
        ALLOWANCE.set(STEP_BYTES);
        let more = left.unsigned_abs() as u64 + STEP_BYTES as u64;
        // It fails while the thread ends.
        let _ = GAUGE.try_with(|gauge| gauge.borrow().0.fetch_add(more, Ordering::Relaxed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gauge_shows_the_most_that_a_request_has_held() {
        let gauge = Gauge::default();
        let counted_mib = |is_freed| {
            count(|| {
                for _ in 0..5 {
                    note_allocated(10 << 20);
                    note_freed(if is_freed { 10 << 20 } else { 0 });
                }
            });
            gauge.take() >> 20
        };
        assert_eq!(counted_mib(false), 0);
        gauge.follow_this_thread();
        assert_eq!([counted_mib(false), counted_mib(true)], [50, 10]);
        note_allocated(20 << 20);
        assert_eq!((gauge.take(), largest_block()), (0, 20 << 20));
    }
}
