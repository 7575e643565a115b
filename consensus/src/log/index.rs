//! The log's store keeps the place of each entry in memory, however short that is. A client that sends one write after the other makes
//! millions in minutes, long before their bytes call for a checkpoint; and a node that is killed for them reads them all again.
//!
//! So while that index is large for its node, the replicas that have more than their share of it shorten their logs.

use holdfast_memory::pool::{Account, Class, Reservation};
use std::time::Duration;

/// `ThinEntryIndex` of raft-engine.
const ENTRY_BYTES: u64 = 48;
/// Entries that one remedy is for at least.
const STEP_MIN: u64 = 1024;
/// A checkpoint that was asked for may have failed.
const ASK_EVERY: Duration = Duration::from_secs(30);

/// One replica's part of the index.
pub struct IndexShare {
    reservation: Reservation,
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

impl Default for IndexShare {
    fn default() -> Self {
        Self::new(&Account::new(Class::LogIndex))
    }
}

impl IndexShare {
    fn new(account: &Account) -> Self {
        Self { reservation: account.reserve(0), asked: None }
    }

    /// Its log has so many entries. Returns whether the index of all logs is too large.
    pub fn count(&mut self, entries: u64) -> bool {
        self.reservation.resize(entries * ENTRY_BYTES);
        self.reservation.account().is_class_full()
    }

    /// For an index that is too large, on a node with so many replicas.
    pub fn remedy(&self, log: Extent, replicas: u64) -> Remedy {
        let account = self.reservation.account();
        let share = account.class_allowance() / replicas.max(1) / ENTRY_BYTES;
        // Each remedy costs a sync, so it has to be worth a part of that.
        let step = (share / 4).max(STEP_MIN);
        if log.applied.saturating_sub(log.truncated) <= 4 * step {
            return Remedy::default();
        }
        let to = log.checkpoint.min(log.applied - 2 * step);
        let drop_to = Some(to).filter(|to| *to >= log.truncated + step);
        // Not while others hold the log that the last one covers: a follower may be pulling that one.
        let needs_checkpoint = drop_to.is_none() && log.applied >= log.checkpoint + 3 * step;
        let is_urgent = account.class_reserved() / 2 > account.class_allowance();
        Remedy { drop_to, is_urgent, needs_checkpoint }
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

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_memory::pool::Pool;

    const MEMORY: u64 = 512 << 20;

    /// The most bytes of the index, and the checkpoints taken, when each of so many logs of 32 gets ten million entries.
    fn run(busy: usize, is_needed: bool) -> (u64, u32) {
        let mut logs = vec![Extent { truncated: 0, checkpoint: 0, applied: 0 }; busy];
        let account = Pool::for_test(MEMORY, 0).account(Class::LogIndex);
        let mut shares: Vec<_> = logs.iter().map(|_| IndexShare::new(&account)).collect();
        let (mut most, mut checkpoints) = (0, 0);
        for at in (0..busy).cycle().take(10_000 * busy) {
            logs[at].applied += 1000;
            let is_too_large = shares[at].count(logs[at].applied - logs[at].truncated);
            most = most.max(account.reserved());
            if is_too_large {
                let (remedy, log) = (shares[at].remedy(logs[at], 32), &mut logs[at]);
                log.truncated = remedy
                    .drop_to
                    .filter(|_| remedy.is_urgent || !is_needed)
                    .unwrap_or(log.truncated);
                if remedy.needs_checkpoint {
                    (log.checkpoint, checkpoints) = (log.applied, checkpoints + 1);
                }
                shares[at].count(log.applied - log.truncated);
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
        let mut count = IndexShare::default();
        let asks =
            [(0, 5), (1, 5), (2, 9), (40, 9)].map(|(s, at)| count.asks(Duration::from_secs(s), at));
        assert_eq!(asks, [true, false, true, true]);
    }
}
