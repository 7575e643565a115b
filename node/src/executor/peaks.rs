//! Notices entries that took much of the node's memory for a moment, whatever their commands.
//!
//! The node has borne that, but may not when it replays them: by then its other shards may have grown, and it would end at each start.
//! So a checkpoint soon takes their place. What was taken shows in the pages that the thread has touched for the first time.
//!
//! It is the same with data that have been far beyond their shard's share of `maxmemory`: each shard may have been so at another time.

use super::Executor;
use crate::allocator::{bytes_touched, limit_bytes};
use holdfast_platform::clock;
use std::thread::{ThreadId, current};
use std::time::{Duration, Instant};

/// Much is this part of the node's memory.
const PART: u64 = 8;
/// Nothing takes so much in less time, so shorter entries cost no system call.
const LOOK_EVERY: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(super) struct Peaks {
    before: Option<Look>,
    /// The data have been far beyond their share, and not yet within it again.
    had_excess: bool,
}

struct Look {
    at: Instant,
    /// Several take turns at an executor.
    thread: ThreadId,
    touched: u64,
    used: u64,
}

impl Look {
    fn new(at: Instant, used: usize) -> Self {
        let thread = current().id();
        Self { at, thread, touched: bytes_touched(), used: used as u64 }
    }

    /// Bytes that were taken since, and are no data now.
    fn passed_until(&self, later: &Self) -> u64 {
        let touched = later.touched.saturating_sub(self.touched);
        touched.saturating_sub(later.used.saturating_sub(self.used))
    }
}

impl Peaks {
    /// `used`: the memory of the shard's data.
    #[inline]
    pub(super) fn begin_entry(&mut self, now: Instant, used: impl FnOnce() -> usize) {
        let is_fresh = |look: &Look| now < look.at + LOOK_EVERY && look.thread == current().id();
        if limit_bytes().is_some() && !self.before.as_ref().is_some_and(is_fresh) {
            self.before = Some(Look::new(now, used()));
        }
    }

    /// Whether the entry had such a peak.
    #[inline]
    pub(super) fn end_entry(&mut self, took: Duration, used: impl FnOnce() -> usize) -> bool {
        let Some(before) = self.before.take_if(|_| took >= LOOK_EVERY) else { return false };
        let passed = before.passed_until(&Look::new(clock::instant(), used()));
        limit_bytes().is_some_and(|limit| passed >= limit / PART)
    }
}

impl Executor {
    /// By more than the node could bear of all its shards at once.
    pub(super) fn is_beyond_share(&self) -> bool {
        self.excess_in_slacks().is_some_and(|slacks| slacks >= 2)
    }

    /// After entries.
    pub(super) fn look_for_passed_excess(&mut self) {
        match self.excess_in_slacks() {
            Some(2..) => self.peaks.had_excess = true,
            Some(0) if std::mem::take(&mut self.peaks.had_excess) => self.checkpoint.note_peak(),
            _ => {}
        }
    }

    /// Two of them for each shard are a [`PART`] of the node.
    fn excess_in_slacks(&self) -> Option<u64> {
        let (share, limit) = self.memory.max().zip(limit_bytes())?;
        let excess = self.engine.memory_used().saturating_sub(share) as u64;
        excess.checked_div(limit / (2 * PART * self.memory.shards()))
    }
}
