//! What the commands of each slot have cost this replica, for `CLUSTER SLOT-STATS` and for a rebalance by load.

use holdfast_proto::migration::unstamp;
use holdfast_proto::slot::{SLOT_COUNT, Slot};
use std::time::{Duration, Instant};

/// Longer than the sentinels take between their two looks.
const MEASURED_FOR: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Usage {
    busy: Duration,
    bytes_in: u64,
    bytes_out: u64,
}

#[derive(Default)]
pub(in crate::shard) struct SlotUsage {
    /// Empty while nobody wants to know.
    by_slot: Vec<Usage>,
    /// The sentinels do until then.
    measured_until: Option<Instant>,
    /// Clients do.
    shown: bool,
}

impl SlotUsage {
    /// Follows `cluster-slot-stats-enabled` and the time. Switching it on forgets what was counted for the sentinels.
    pub(in crate::shard) fn enable(&mut self, now: Instant, on: bool) {
        if !std::mem::replace(&mut self.shown, on) && on {
            self.by_slot.clear();
        }
        let on = on || self.measured_until.is_some_and(|until| now < until);
        self.by_slot.resize(if on { usize::from(SLOT_COUNT) } else { 0 }, Usage::default());
        self.by_slot.shrink_to_fit();
    }

    /// Counts for a while, whatever the setting.
    pub(in crate::shard) fn measure(&mut self, now: Instant) {
        self.measured_until = Some(now + MEASURED_FOR);
        self.enable(now, self.shown);
    }

    #[inline]
    pub(in crate::shard) fn is_on(&self) -> bool {
        !self.by_slot.is_empty()
    }

    /// Of each slot from this one on.
    pub(in crate::shard) fn busy_us(&self, first: usize) -> impl Iterator<Item = u64> {
        self.by_slot.iter().skip(first).map(|usage| usage.busy.as_micros() as u64)
    }

    /// `busy` is only asked if it counts.
    #[inline]
    pub(in crate::shard) fn command(
        &mut self,
        slot: Slot,
        body: &[u8],
        busy: impl FnOnce() -> Duration,
    ) {
        if let Some(usage) = self.by_slot.get_mut(slot.index()) {
            usage.busy += busy();
            usage.bytes_in += unstamp(body).0.len() as u64;
        }
    }

    #[inline]
    pub(in crate::shard) fn reply(&mut self, slot: Slot, bytes: usize) {
        if let Some(usage) = self.by_slot.get_mut(slot.index()) {
            usage.bytes_out += bytes as u64;
        }
    }

    /// Of each slot that was used: its number, microseconds, bytes in and bytes out.
    pub(in crate::shard) fn rows(&self) -> impl Iterator<Item = [u64; 4]> {
        let used = (0..).zip(&self.by_slot).filter(|(_, usage)| **usage != Usage::default());
        used.map(|(slot, usage)| {
            [slot, usage.busy.as_micros() as u64, usage.bytes_in, usage.bytes_out]
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_see_what_came_after_they_asked() {
        let (mut usage, now) = (SlotUsage::default(), holdfast_platform::clock::instant());
        usage.measure(now);
        usage.reply(Slot::of_key(b"bar"), 1);
        usage.enable(now, true);
        usage.reply(Slot::of_key(b"foo"), 2);
        usage.measure(now);
        assert_eq!(usage.rows().collect::<Vec<_>>(), [[12182, 0, 0, 2]]);
    }
}
