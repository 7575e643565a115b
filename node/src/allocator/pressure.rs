//! When a process is so near its limit that the heap is trimmed at any cost, and caches give up keys below `maxmemory`.
//!
//! What is free in the heap does not serve longer values than those that it held, nor other threads. So a cache whose values become
//! longer takes its memory nearly twice, and does so again at each replay of that log. Trimming alone does not help while
//! one short value is left in most pages.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// No process grows faster for long.
const BYTES_PER_MS: u64 = 500_000;
const LOOK_EVERY_MIN: Duration = Duration::from_millis(50);

/// `maxmemory` is divided into so many parts.
const PARTS: usize = 256;
/// Given up after each trimming that was not enough. Eight of those fit into what is left then.
const STEP_PARTS: usize = PARTS / 16;

/// See [`Pressure::given_up`]. The heap is the process's, so this is too.
static GIVEN_UP: AtomicUsize = AtomicUsize::new(0);

/// The bytes of a limit that shards which may evict are to leave unused.
pub(crate) fn withheld_of(max: usize) -> usize {
    max / PARTS * GIVEN_UP.load(Ordering::Relaxed)
}

pub(super) struct Pressure {
    limit: u64,
    /// The least that was resident since the last trimming.
    least: u64,
    /// Parts of `maxmemory`; half of them at most.
    given_up: usize,
}

impl Pressure {
    pub(super) fn new(limit: u64) -> Self {
        Self { limit, least: 0, given_up: 0 }
    }

    pub(super) fn set_limit(&mut self, limit: u64) {
        self.limit = limit;
    }

    /// Within the last fifth, and only if it has grown: data that really take so much must not have it trim all the time.
    pub(super) fn calls_for_trim(&mut self, resident: u64) -> bool {
        self.least = self.least.min(resident);
        resident > self.limit / 5 * 4 && resident > self.least + self.limit / 64
    }

    pub(super) fn note_trimmed(&mut self, resident: u64) {
        self.least = resident;
        if resident > self.limit / 20 * 17 {
            self.given_up = (self.given_up + STEP_PARTS).min(PARTS / 2);
        }
    }

    /// Every two seconds: all is taken back within some minutes.
    pub(super) fn relax(&mut self) {
        self.given_up = self.given_up.saturating_sub(1);
    }

    /// Tells the executors.
    pub(super) fn publish(&self) {
        if GIVEN_UP.swap(self.given_up, Ordering::Relaxed) == 0 && self.given_up > 0 {
            tracing::warn!(
                limit = self.limit,
                "memory is short: shards that may evict keep less than maxmemory for a while"
            );
        }
    }

    /// Before half of what is left can be gone.
    pub(super) fn next_look(&self, resident: u64) -> Duration {
        Duration::from_millis(self.limit.saturating_sub(resident) / 2 / BYTES_PER_MS)
            .max(LOOK_EVERY_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_heap_is_trimmed_when_it_grows_near_the_limit() {
        let mut pressure = Pressure::new(640 << 20);
        assert!(!pressure.calls_for_trim(500 << 20) && pressure.calls_for_trim(520 << 20));
        pressure.note_trimmed(515 << 20);
        assert!(!pressure.calls_for_trim(520 << 20) && pressure.calls_for_trim(530 << 20));
        assert!(pressure.next_look(600 << 20) < pressure.next_look(100 << 20));
    }

    #[test]
    fn keys_are_given_up_only_while_trimming_is_not_enough() {
        let mut pressure = Pressure::new(640 << 20);
        pressure.note_trimmed(540 << 20);
        assert_eq!(pressure.given_up, 0);
        (0..20).for_each(|_| pressure.note_trimmed(550 << 20));
        assert_eq!(pressure.given_up, PARTS / 2);
        (0..PARTS / 2).for_each(|_| pressure.relax());
        assert_eq!(pressure.given_up, 0);
    }
}
