//! What the moves of slots have added up to since this sentinel leads.

use std::time::Duration;

/// Around the 50 ms that a hand-over should stay below.
const BOUNDS_SECONDS: [f64; 8] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0];

/// For the metrics.
#[derive(Clone, Copy, Debug)]
pub struct Totals {
    /// Fetched from sources, also for moves that were aborted.
    pub bytes: u64,
    /// Bounds in seconds, and how many freezes were no longer.
    pub freezes_within: [(f64, u64); BOUNDS_SECONDS.len()],
    pub freezes: u64,
    /// All freezes together.
    pub frozen: Duration,
}

impl Totals {
    pub(super) fn plus(mut self, other: Self) -> Self {
        for ((_, count), (_, more)) in self.freezes_within.iter_mut().zip(other.freezes_within) {
            *count += more;
        }
        Self {
            bytes: self.bytes + other.bytes,
            freezes: self.freezes + other.freezes,
            frozen: self.frozen + other.frozen,
            ..self
        }
    }

    pub(super) fn note_freeze(&mut self, lasted: Duration) {
        self.freezes += 1;
        self.frozen += lasted;
        for (bound, count) in &mut self.freezes_within {
            *count += u64::from(lasted.as_secs_f64() <= *bound);
        }
    }
}

impl Default for Totals {
    fn default() -> Self {
        Self {
            bytes: 0,
            freezes_within: BOUNDS_SECONDS.map(|bound| (bound, 0)),
            freezes: 0,
            frozen: Duration::ZERO,
        }
    }
}
