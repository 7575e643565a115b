//! The log's store keeps the place of each entry in memory, however short that is. A client that sends one write after the other makes
//! millions in minutes, long before their bytes call for a checkpoint; and a node that is killed for them reads them all again.
//!
//! So while that index is large for its node, the replicas that have more than their share of it shorten their logs.

use holdfast_memory::pool::Class;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// `ThinEntryIndex` of raft-engine.
const ENTRY_BYTES: u64 = 48;
/// Entries that one remedy is for at least.
const STEP_MIN: u64 = 1024;
/// A checkpoint that was asked for may have failed.
const ASK_EVERY: Duration = Duration::from_secs(30);

/// Entries in all logs. The memory is the process's, so this is too.
static OF_ALL: AtomicU64 = AtomicU64::new(0);

/// Of one replica, counted until this is dropped.
#[derive(Default)]
pub struct EntryCount {
    counted: u64,
    /// When a new checkpoint was asked for, and which one there was then.
    asked: Option<(Duration, u64)>,
}

/// Indexes in one log.
#[derive(Clone, Copy)]
pub struct Extent {
    /// The last one that is dropped.
    pub truncated: u64,
    pub checkpoint: u64,
    pub applied: u64,
}

/// What a replica does about it.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Remedy {
    pub drop_to: Option<u64>,
    /// Also what the archive or a follower still needs.
    pub is_urgent: bool,
    pub needs_checkpoint: bool,
}

impl EntryCount {
    /// Returns those of all replicas.
    pub fn count(&mut self, entries: u64) -> u64 {
        let more = entries.wrapping_sub(std::mem::replace(&mut self.counted, entries));
        OF_ALL.fetch_add(more, Ordering::Relaxed).wrapping_add(more)
    }

    /// Whether to ask for the one after `checkpoint` now.
    pub fn asks(&mut self, now: Duration, checkpoint: u64) -> bool {
        let asks = self.asked.is_none_or(|(at, of)| of != checkpoint || now >= at + ASK_EVERY);
        if asks {
            self.asked = Some((now, checkpoint));
        }
        asks
    }
}

impl Drop for EntryCount {
    fn drop(&mut self) {
        self.count(0);
    }
}

/// Whether so many entries are too many for a node.
pub fn are_many(of_all: u64, memory_bytes: u64) -> bool {
    of_all * ENTRY_BYTES > Class::Replication.guaranteed_bytes(memory_bytes)
}

impl Extent {
    /// While entries [`are_many`].
    pub fn remedy(self, of_all: u64, memory_bytes: u64, replicas: u64) -> Remedy {
        let share =
            Class::Replication.guaranteed_bytes(memory_bytes) / replicas.max(1) / ENTRY_BYTES;
        // Each remedy costs a sync, so it has to be worth a part of that.
        let step = (share / 4).max(STEP_MIN);
        if self.applied.saturating_sub(self.truncated) <= 4 * step {
            return Remedy::default();
        }
        let to = self.checkpoint.min(self.applied - 2 * step);
        let drop_to = Some(to).filter(|to| *to >= self.truncated + step);
        // Not while others hold the log that the last one covers: a follower may be pulling that one.
        let needs_checkpoint = drop_to.is_none() && self.applied >= self.checkpoint + 3 * step;
        Remedy { drop_to, is_urgent: are_many(of_all / 2, memory_bytes), needs_checkpoint }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMORY: u64 = 512 << 20;

    /// The most bytes of the index, and the checkpoints taken, when each of so many logs of 32 gets ten million entries.
    fn run(busy: usize, is_needed: bool) -> (u64, u32) {
        let mut logs = vec![Extent { truncated: 0, checkpoint: 0, applied: 0 }; busy];
        let (mut most, mut checkpoints) = (0, 0);
        for at in (0..busy).cycle().take(10_000 * busy) {
            logs[at].applied += 1000;
            let of_all = logs.iter().map(|log| log.applied - log.truncated).sum();
            most = most.max(of_all * ENTRY_BYTES);
            if are_many(of_all, MEMORY) {
                let (remedy, log) = (logs[at].remedy(of_all, MEMORY, 32), &mut logs[at]);
                log.truncated = remedy
                    .drop_to
                    .filter(|_| remedy.is_urgent || !is_needed)
                    .unwrap_or(log.truncated);
                if remedy.needs_checkpoint {
                    (log.checkpoint, checkpoints) = (log.applied, checkpoints + 1);
                }
            }
        }
        (most, checkpoints)
    }

    #[test]
    fn logs_of_many_short_entries_keep_to_a_part_of_the_memory() {
        assert!(run(32, false).0 < MEMORY / 14);
        assert!(
            (MEMORY / 8..MEMORY / 7).contains(&run(32, true).0),
            "others are waited for until then"
        );
        assert!(run(1, true).1 < 20, "and no checkpoints are taken in vain meanwhile");
        let (most, checkpoints) = run(1, false);
        assert!(
            most < MEMORY / 14 && checkpoints < 20,
            "one may have what the others leave: {checkpoints}"
        );
    }

    #[test]
    fn a_checkpoint_is_asked_for_once() {
        let mut count = EntryCount::default();
        let asks =
            [(0, 5), (1, 5), (2, 9), (40, 9)].map(|(s, at)| count.asks(Duration::from_secs(s), at));
        assert_eq!(asks, [true, false, true, true]);
    }
}
