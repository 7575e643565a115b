//! Notices entries that took much of the node's memory for a moment, whatever their commands.
//!
//! The node has borne that, but may not when it replays them: by then its other shards may have grown, and it would end at each start.
//! So a checkpoint soon takes their place. What was taken shows in the pages that the thread has touched for the first time.
//!
//! So it is with an entry that has changed very many keys, even if that took nothing here. A replica that has loaded them has them in
//! other places: there each may have to move, and leave a hole that nothing fits into.
//!
//! It is the same with data that have been far beyond their shard's share of `maxmemory`: each shard may have been so at another time.

use crate::shard::Executor;
use crate::shared::replica::LongEntries;
use holdfast_consensus::Committed;
use holdfast_engine::Engine;
use holdfast_memory::{bytes_touched, limit_bytes};
use holdfast_platform::clock;
use holdfast_platform::sync::lock;
use std::thread::{ThreadId, current};
use std::time::{Duration, Instant};

/// Much is this part of the node's memory.
const PART: u64 = 8;
/// Nothing takes so much in less time, so shorter entries cost no system call.
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// What a value that moves may leave: whole pages go back to the system.
const HOLE_BYTES: u64 = 4096;

#[derive(Default)]
pub(in crate::shard) struct Peaks {
    before: Option<Look>,
    /// By the data, since their last excess has passed.
    most_used: u64,
}

struct Look {
    at: Instant,
    /// Several take turns at an executor.
    thread: ThreadId,
    touched: u64,
    used: u64,
    key_changes: u64,
}

impl Look {
    fn new(at: Instant, engine: &Engine) -> Self {
        let (used, key_changes) = (engine.memory_used() as u64, engine.key_changes());
        Self { at, thread: current().id(), touched: bytes_touched(), used, key_changes }
    }

    /// The holes that the changes since may leave in another heap.
    fn holes_until(&self, later: &Self) -> u64 {
        (later.key_changes.saturating_sub(self.key_changes) * HOLE_BYTES).min(self.used)
    }

    /// Bytes that were taken since, and are no data now.
    fn passed_until(&self, later: &Self) -> u64 {
        let touched = later.touched.saturating_sub(self.touched);
        touched.saturating_sub(later.used.saturating_sub(self.used))
    }
}

impl Peaks {
    #[inline]
    pub(in crate::shard) fn begin_entry(&mut self, now: Instant, engine: &Engine) {
        let is_fresh = |look: &Look| now < look.at + LOOK_EVERY && look.thread == current().id();
        if limit_bytes().is_some() && !self.before.as_ref().is_some_and(is_fresh) {
            self.before = Some(Look::new(now, engine));
        }
    }

    /// Whether the entry had such a peak.
    #[inline]
    pub(in crate::shard) fn end_entry(&mut self, took: Duration, engine: &Engine) -> bool {
        let Some(before) = self.before.take_if(|_| took >= LOOK_EVERY) else { return false };
        let after = Look::new(clock::instant(), engine);
        let passed = before.passed_until(&after).max(before.holes_until(&after));
        limit_bytes().is_some_and(|limit| passed >= limit / PART)
    }
}

/// What a shard may take of its node.
#[derive(Clone, Copy)]
pub(in crate::shard) struct Share {
    pub(in crate::shard) bytes: u64,
    /// Two of them for each shard are a [`PART`] of the node.
    pub(in crate::shard) slack_bytes: u64,
}

impl Share {
    fn slacks_beyond(self, used: u64) -> u64 {
        used.saturating_sub(self.bytes) / self.slack_bytes.max(1)
    }

    /// Whether the node could not bear it if all its shards went back from `now` to `then` at once. Half of the excess
    /// must be gone: data that drain for long would be written again and again.
    pub(in crate::shard) fn has_passed(self, then: u64, now: u64) -> bool {
        let (then, now) = (self.slacks_beyond(then), self.slacks_beyond(now));
        then >= now + now.max(2)
    }
}

impl Executor {
    /// A long entry is held up to three times whenever the log is copied or sent, and the data may have grown by then. So it
    /// leaves the log as soon as a checkpoint has it.
    #[inline]
    pub(in crate::shard) fn note_length(&mut self, entry: &Committed) {
        let bytes = entry.data.len() as u64;
        if limit_bytes().is_some_and(|limit| bytes >= limit / LongEntries::PART) {
            let mut long = lock(&self.shared.checkpoints.long_entries);
            let bytes = long.map_or(bytes, |before| before.bytes.max(bytes));
            *long = Some(LongEntries { last: entry.index, bytes });
            self.checkpoint.note_peak();
        }
    }

    /// After entries.
    pub(in crate::shard) fn look_for_passed_excess(&mut self) {
        let (Some(share), used) = (self.share(), self.engine.memory_used() as u64) else { return };
        if share.has_passed(self.checkpoint.peaks.most_used, used) {
            self.checkpoint.peaks.most_used = 0;
            self.checkpoint.note_peak();
        }
        self.checkpoint.peaks.most_used = self.checkpoint.peaks.most_used.max(used);
    }

    pub(in crate::shard) fn share(&self) -> Option<Share> {
        let of_node = limit_bytes()? / self.memory.limit.shards();
        let bytes = share_bytes(self.memory.limit.max(), of_node)?;
        Some(Share { bytes, slack_bytes: of_node / (2 * PART) })
    }
}

/// Where `maxmemory` is not set, or so high that it protects nothing, what it would be by default.
fn share_bytes(of_maxmemory: Option<usize>, of_node: u64) -> Option<u64> {
    let share = of_maxmemory.map(|share| share as u64);
    share.filter(|share| *share <= of_node / 10 * 9).or(Some(of_node / 5 * 3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_changed_key_may_leave_a_hole_but_no_more_than_all_data() {
        let (at, thread) = (clock::instant(), current().id());
        let look = |key_changes| Look { at, thread, touched: 0, used: 1 << 20, key_changes };
        let holes = [0, 7, 17, 1000].map(|later| look(7).holes_until(&look(later)));
        assert_eq!(holes, [0, 0, 40_960, 1 << 20]);
    }

    #[test]
    fn a_shard_has_a_share_whatever_maxmemory_is() {
        let shares = [None, Some(10), Some(80), Some(1000)].map(|max| share_bytes(max, 100));
        assert_eq!(shares, [60, 10, 80, 60].map(Some));
    }

    #[test]
    fn an_excess_may_pass_without_the_data_being_within_their_share() {
        let share = Share { bytes: 100, slack_bytes: 10 };
        assert!(share.has_passed(120, 109) && share.has_passed(200, 115));
        assert!(!share.has_passed(119, 0) && !share.has_passed(200, 160));
    }
}
