//! What must hold in every run, whatever happens.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use holdfast_proto::ids::{LogIndex, RaftId, Term};

use crate::output::Committed;
use crate::state::Entry;

/// A committed entry.
struct Known {
    term: Term,
    data: Bytes,
    /// The term of the first replica that applied it: that in which it was committed, or later.
    committed_in: Term,
    at: Duration,
}

/// Sees what every replica does and panics at the first broken invariant.
#[derive(Default)]
pub struct Oracle {
    leaders: BTreeMap<Term, RaftId>,
    committed: BTreeMap<LogIndex, Known>,
    /// The last entry that a leader has applied, so may have acknowledged.
    acknowledged: LogIndex,
    /// Where each machine's executor stands.
    applied: BTreeMap<RaftId, LogIndex>,
    reads: BTreeMap<u64, LogIndex>,
    /// Reads answered.
    pub reads_answered: u64,
    /// The last recovery that had a leader: `committed` is its history.
    recovery: u64,
    /// What was applied under a later one (the first number) before it had a leader.
    early: Vec<(u64, RaftId, Committed)>,
    /// The recovery of the replica that is being looked at, and the time.
    looking_at: (u64, Duration),
    /// For each loss of power, when that machine had last synced everything.
    cuts: Vec<Duration>,
    /// Committed entries that were lost in recoveries.
    pub lost: usize,
}

impl Oracle {
    /// What is told next is about a replica of this recovery.
    pub fn look_at(&mut self, recovery: u64, now: Duration) {
        self.looking_at = (recovery, now);
    }

    /// A machine lost power; everything that was written before `synced_at` is on its disk.
    pub fn power_lost(&mut self, synced_at: Duration) {
        self.cuts.push(synced_at);
    }

    /// Election safety and leader completeness: the log has all that was committed in earlier terms.
    /// Entries up to `base` were removed from it.
    pub fn elected(&mut self, id: RaftId, term: Term, base: LogIndex, log: &BTreeMap<u64, Entry>) {
        let first = *self.leaders.entry(term).or_insert(id);
        assert_eq!(first, id, "two leaders in {term}");
        if self.looking_at.0 < self.recovery {
            // By votes of before: it can commit nothing.
            return;
        }
        if self.looking_at.0 > self.recovery {
            self.recover(base, log);
        }
        for (index, known) in self.committed.range(LogIndex(base.0 + 1)..) {
            if known.committed_in >= term {
                continue;
            }
            let entry = log.get(&index.0);
            assert_eq!(
                entry.map(|e| e.term),
                Some(known.term.0),
                "leader {id} of {term} lacks {index}, committed in {}",
                known.committed_in
            );
        }
    }

    /// The first leader of a recovery: what was committed and is not in its log is lost, which may only be
    /// what some machine had not synced. What others have applied is not lost.
    fn recover(&mut self, base: LogIndex, log: &BTreeMap<u64, Entry>) {
        self.recovery = self.looking_at.0;
        let lost = |index: &LogIndex, known: &mut Known| {
            log.get(&index.0).is_none_or(|entry| entry.term != known.term.0)
        };
        for (index, known) in self.committed.extract_if(LogIndex(base.0 + 1).., lost) {
            let excused = self.cuts.iter().any(|synced_at| known.at >= *synced_at);
            assert!(excused, "{index}, committed at {:?}, is lost", known.at);
            self.lost += 1;
        }
        let last = self.committed.keys().next_back().copied().unwrap_or_default();
        self.acknowledged = self.acknowledged.min(last);
        for least in self.reads.values_mut() {
            *least = last.min(*least);
        }
        for (recovery, id, entry) in std::mem::take(&mut self.early) {
            if recovery != self.recovery {
                // It may have missed this one.
                continue;
            }
            let known = self.committed.get(&entry.index).map(|known| known.term);
            assert_eq!(known, Some(entry.term), "{id} applied {}, it is lost", entry.index);
        }
    }

    /// Committed entries never change, and each replica gets them all in order. `current` is the
    /// replica's term.
    pub fn handed_over(&mut self, id: RaftId, current: Term, entry: &Committed, leads: bool) {
        let (recovery, now) = self.looking_at;
        if recovery < self.recovery {
            return;
        }
        if recovery > self.recovery {
            return self.early.push((recovery, id, entry.clone()));
        }
        let known = self.committed.entry(entry.index).or_insert_with(|| Known {
            term: entry.term,
            data: entry.data.clone(),
            committed_in: current,
            at: now,
        });
        let same = (known.term, &known.data) == (entry.term, &entry.data);
        assert!(same, "{id} has another entry at {}", entry.index);
        self.applied.insert(id, entry.index);
        if leads {
            self.acknowledged = self.acknowledged.max(entry.index);
        }
    }

    /// A snapshot only ever contains what was committed.
    pub fn restored(&mut self, id: RaftId, index: LogIndex) {
        if self.looking_at.0 < self.recovery || index == crate::StoredState::GENESIS {
            return;
        }
        let newest = self.committed.keys().next_back().copied();
        assert!(
            newest.is_some_and(|newest| index <= newest),
            "{id} installed a snapshot of something uncommitted"
        );
        self.applied.insert(id, index);
    }

    /// A read is asked for now.
    pub fn read_asked(&mut self, token: u64) {
        self.reads.insert(token, self.acknowledged);
    }

    /// Its answer must include everything acknowledged before it was asked for.
    pub fn read_answered(&mut self, token: u64, index: LogIndex) {
        let least = self.reads.remove(&token).expect("asked for once");
        assert!(index >= least, "stale read: {index}, acknowledged {least}");
        self.reads_answered += 1;
    }

    /// A local read under a lease happens now.
    pub fn local_read(&self, id: RaftId, applied: LogIndex) {
        assert!(
            applied >= self.acknowledged,
            "stale local read on {id}: applied {applied}, acknowledged {}",
            self.acknowledged
        );
    }

    /// Everything a leader has applied so far.
    pub fn acknowledged(&self) -> LogIndex {
        self.acknowledged
    }

    /// How many terms had a leader.
    pub fn elections(&self) -> usize {
        self.leaders.len()
    }
}

/// If two logs hold an entry of the same term at an index, they are equal up to there (Raft, section
/// 5.3).
pub fn check_log_matching(logs: &[BTreeMap<u64, Entry>]) {
    for (at, a) in logs.iter().enumerate() {
        for b in &logs[at + 1..] {
            let mut matched = false;
            for (index, entry) in a.iter().rev() {
                let Some(other) = b.get(index) else { continue };
                matched |= entry.term == other.term;
                if matched {
                    assert_eq!(entry, other, "logs differ below a common entry");
                }
            }
        }
    }
}
