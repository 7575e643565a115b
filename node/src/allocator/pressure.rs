//! When a process is so near its limit that the heap is trimmed at any cost.
//!
//! What is free in the heap does not serve longer values than those that it held, nor other threads. So a cache whose values become
//! longer takes its memory nearly twice, and does so again at each replay of that log.

use std::time::Duration;

/// No process grows faster for long.
const BYTES_PER_MS: u64 = 500_000;
const LOOK_EVERY_MIN: Duration = Duration::from_millis(50);

pub(super) struct Pressure {
    limit: u64,
    /// The least that was resident since the last trimming.
    least: u64,
}

impl Pressure {
    pub(super) fn new(limit: u64) -> Self {
        Self { limit, least: 0 }
    }

    /// Within the last fifth, and only if it has grown: data that really take so much must not have it trim all the time.
    pub(super) fn calls_for_trim(&mut self, resident: u64) -> bool {
        self.least = self.least.min(resident);
        resident > self.limit / 5 * 4 && resident > self.least + self.limit / 64
    }

    pub(super) fn note_trimmed(&mut self, resident: u64) {
        self.least = resident;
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
}
