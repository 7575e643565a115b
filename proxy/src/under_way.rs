//! What a worker has passed to the others, and they have not dealt with.
//!
//! Their inboxes take anything, so that no two workers wait for each other. A worker that has too much under way reads nothing
//! more from its nodes instead: a few bytes from those can make thousands of invalidations.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Some tens of milliseconds of another worker's time.
const BYTES_MAX: usize = 4 << 20;
/// Of a message besides what it holds.
const OVERHEAD_BYTES: usize = 128;

/// Of one worker.
#[derive(Default)]
pub(crate) struct UnderWay(Arc<AtomicUsize>);

/// Goes with a message, which counts for as long as this lives.
pub(crate) struct Ticket(Arc<AtomicUsize>, usize);

impl UnderWay {
    pub(crate) fn add(&self, held_bytes: usize) -> Ticket {
        let bytes = OVERHEAD_BYTES + held_bytes;
        self.0.fetch_add(bytes, Ordering::Relaxed);
        Ticket(Arc::clone(&self.0), bytes)
    }

    pub(crate) fn is_too_much(&self) -> bool {
        self.0.load(Ordering::Relaxed) > BYTES_MAX
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}
