//! What the commands of each slot have cost this replica, for `CLUSTER SLOT-STATS`.

use holdfast_proto::slot::{SLOT_COUNT, Slot};
use std::time::Duration;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Usage {
    busy: Duration,
    bytes_in: u64,
    bytes_out: u64,
}

/// By slot; empty unless `cluster-slot-stats-enabled` is set.
#[derive(Default)]
pub(super) struct SlotUsage(Vec<Usage>);

impl SlotUsage {
    /// Switching it off forgets the counts.
    pub(super) fn enable(&mut self, on: bool) {
        self.0.resize(if on { usize::from(SLOT_COUNT) } else { 0 }, Usage::default());
        self.0.shrink_to_fit();
    }

    /// `busy` is only asked if it counts.
    #[inline]
    pub(super) fn command(&mut self, slot: Slot, bytes: usize, busy: impl FnOnce() -> Duration) {
        if let Some(usage) = self.0.get_mut(slot.index()) {
            usage.busy += busy();
            usage.bytes_in += bytes as u64;
        }
    }

    #[inline]
    pub(super) fn reply(&mut self, slot: Slot, bytes: usize) {
        if let Some(usage) = self.0.get_mut(slot.index()) {
            usage.bytes_out += bytes as u64;
        }
    }

    /// Of each slot that was used: its number, microseconds, bytes in and bytes out.
    pub(super) fn rows(&self) -> impl Iterator<Item = [u64; 4]> {
        let used = (0..).zip(&self.0).filter(|(_, usage)| **usage != Usage::default());
        used.map(|(slot, usage)| {
            [slot, usage.busy.as_micros() as u64, usage.bytes_in, usage.bytes_out]
        })
    }
}
