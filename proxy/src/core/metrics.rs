//! What a worker knows of the process and of the recent past, besides its own [`Stats`].

use super::{Stats, Traffic};
use holdfast_platform::usage::Usage;

/// See the module's description.
#[derive(Default)]
pub(crate) struct Metrics {
    started_us: u64,
    /// Of the other workers, as of a moment ago.
    others: Stats,
    /// Of the process, as the shell measured it last.
    usage: Usage,
    /// When the rates were measured last.
    measured_us: u64,
    /// The totals at that time.
    measured: Traffic,
}

impl Metrics {
    pub(super) fn new(started_us: u64) -> Self {
        Self { started_us, ..Self::default() }
    }

    pub(super) fn started_us(&self) -> u64 {
        self.started_us
    }

    pub(super) fn others(&self) -> &Stats {
        &self.others
    }

    pub(super) fn set_others(&mut self, stats: Stats) {
        self.others = stats;
    }

    pub(super) fn usage(&self) -> &Usage {
        &self.usage
    }

    pub(super) fn set_usage(&mut self, usage: Usage) {
        self.usage = usage;
    }

    /// Updates the rates in `stats` once a second. False: that is not due.
    pub(super) fn measure_rates(&mut self, stats: &mut Stats, now_us: u64) -> bool {
        if now_us < self.measured_us + 1_000_000 {
            return false;
        }
        stats.measure_rates(&mut self.measured, now_us - self.measured_us);
        self.measured_us = now_us;
        true
    }

    /// No command has come for a second or more.
    pub(super) fn is_at_rest(&self, stats: &Stats) -> bool {
        stats.per_second.commands == 0 && stats.commands == self.measured.commands
    }
}
