//! A follower applies an entry only when its primary has come through it, which the next append or heartbeat says.
//! So what ends the primary has not touched the others, and can be set aside for them ([`crate::attempt`]).
//!
//! When the primary is gone its last entries wait for the first one of the next term: what it has decided about them is
//! committed by then, or never. Nothing but the survival of processes depends on any of this.

use holdfast_consensus::{Committed, LogReader, StoredState};
use holdfast_proto::frame::SetAside;
use holdfast_proto::ids::{LogIndex, ShardId, Term};
use std::time::Duration;

/// Longer than an election without sentinels takes. A replica that has no leader then applies what it has.
const SILENCE_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Trail {
    primary: Option<Primary>,
    /// Committed, and not given to the executor.
    held: Vec<Committed>,
    /// The last entry that came to set something aside.
    decision: LogIndex,
}

struct Primary {
    term: Term,
    settled: LogIndex,
    heard: Duration,
}

impl Trail {
    /// Of a replica that is opened. Its log may end with a primary's decisions, of which it does not know yet whether they hold.
    pub(crate) fn resume(log: &dyn LogReader, shard: ShardId, stored: &StoredState) -> Self {
        /// Two decisions, and the first entries of terms that came to nothing.
        const LOOKED_AT: usize = 4;
        let read = |index| {
            let mut found = Vec::new();
            // What cannot be read shows when it is needed.
            log.entries(shard, LogIndex(index), LogIndex(index + 1), 0, &mut found).ok()?;
            found.pop()
        };
        let open = (stored.hard_state.commit.0 + 1..=stored.last.0.0).rev().take(LOOKED_AT);
        let resumed = open.filter_map(read).find_map(|entry| {
            let about = read(SetAside::of_entry(&entry.data)?.index.0)
                .filter(|it| it.term == entry.term)?;
            let (term, settled) = (Term(entry.term), LogIndex(about.index - 1));
            let primary = Some(Primary { term, settled, heard: Duration::ZERO });
            Some(Self { primary, held: Vec::new(), decision: LogIndex(entry.index) })
        });
        resumed.unwrap_or_default()
    }

    pub(super) fn holds_any(&self) -> bool {
        !self.held.is_empty()
    }

    /// A leader says how far it has come. `serves`: it is sure to; one that does not may need the others to go on.
    pub(super) fn hear(&mut self, now: Duration, term: Term, settled: LogIndex, serves: bool) {
        match &mut self.primary {
            Some(known) if known.term == term => {
                (known.settled, known.heard) = (known.settled.max(settled), now);
            }
            // What the former one has decided may still be missing here.
            Some(former) if !self.held.is_empty() => former.heard = now,
            primary => *primary = serves.then_some(Primary { term, settled, heard: now }),
        }
    }

    /// This entry sets something aside. Its author may go before it has told that it is committed.
    pub(super) fn expect_decision(&mut self, index: LogIndex) {
        self.decision = index;
    }

    /// Whether such an entry is known to follow on `given`.
    pub(super) fn awaits_decision(&self, given: LogIndex) -> bool {
        self.decision > given
    }

    pub(super) fn tick(&mut self, now: Duration) {
        self.primary.take_if(|it| now >= it.heard + SILENCE_MAX && self.decision <= it.settled);
    }

    pub(super) fn add(&mut self, mut committed: Vec<Committed>) {
        if self.held.is_empty() {
            self.held = committed;
        } else {
            self.held.append(&mut committed);
        }
    }

    /// A checkpoint has taken the place of the log.
    pub(super) fn clear(&mut self) {
        self.held.clear();
    }

    /// The entries that need not wait any longer.
    pub(super) fn take(&mut self) -> Vec<Committed> {
        let waits = |entry: &Committed| {
            self.primary
                .as_ref()
                .is_some_and(|it| entry.term == it.term && entry.index > it.settled)
        };
        let Some(last) = self.held.iter().rposition(|entry| !waits(entry)) else {
            return Vec::new();
        };
        let rest = self.held.split_off(last + 1);
        std::mem::replace(&mut self.held, rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Duration = Duration::ZERO;

    fn commit(trail: &mut Trail, term: u64, indexes: &[u64]) -> Vec<u64> {
        let entry = |&index| Committed {
            index: LogIndex(index),
            term: Term(term),
            kind: holdfast_consensus::EntryKind::Normal,
            data: Default::default(),
            recovery: 0,
        };
        trail.add(indexes.iter().map(entry).collect());
        trail.take().iter().map(|entry| entry.index.0).collect()
    }

    fn waiting_with_6_and_7() -> Trail {
        let mut trail = Trail::default();
        trail.hear(START, Term(2), LogIndex(5), true);
        assert_eq!(commit(&mut trail, 2, &[4, 5, 6, 7]), [4, 5]);
        trail
    }

    #[test]
    fn entries_wait_until_the_primary_has_come_through_them() {
        let mut trail = waiting_with_6_and_7();
        trail.hear(START, Term(2), LogIndex(6), false);
        trail.hear(START, Term(2), LogIndex(4), true);
        assert_eq!(commit(&mut trail, 2, &[8]), [6], "an append may be late");
    }

    #[test]
    fn those_of_a_primary_that_is_gone_come_with_the_first_of_the_next() {
        let mut trail = waiting_with_6_and_7();
        trail.expect_decision(LogIndex(8));
        trail.tick(9 * SILENCE_MAX);
        trail.hear(9 * SILENCE_MAX, Term(3), LogIndex(9), true);
        assert!(commit(&mut trail, 2, &[8]).is_empty());
        assert_eq!(commit(&mut trail, 3, &[9]), [6, 7, 8, 9]);
    }

    #[test]
    fn without_a_leader_they_do_not_wait_for_ever() {
        let mut trail = waiting_with_6_and_7();
        trail.hear(SILENCE_MAX, Term(2), LogIndex(5), false);
        trail.tick(SILENCE_MAX);
        assert!(trail.take().is_empty(), "it is only slow");
        trail.tick(2 * SILENCE_MAX);
        assert_eq!(trail.take().len(), 2);
    }

    #[test]
    fn a_restart_does_not_forget_that_a_decision_is_on_its_way() {
        use holdfast_consensus::log::memory::MemoryStore;
        use holdfast_consensus::state::Entry;
        use holdfast_consensus::{LogStore, LogWrite};
        for (decided_in, applied) in [(2, 1), (3, 2)] {
            let (mut log, shard) = (MemoryStore::new(), ShardId(1));
            let decision = SetAside { index: LogIndex(2), record: 0 }.entry(1, 0);
            let entries = [(1, 2, "a".into()), (2, 2, "b".into()), (3, decided_in, decision)]
                .map(|(index, term, data)| Entry { index, term, data, ..Default::default() });
            let (raft_id, reset) = (holdfast_proto::ids::RaftId(1), Some(Default::default()));
            let write =
                LogWrite { shard, raft_id, reset, entries: entries.into(), ..Default::default() };
            log.write(&[write], true).unwrap();
            let mut trail =
                Trail::resume(&*log.reader(), shard, &log.load(shard).unwrap().unwrap());
            trail.tick(9 * SILENCE_MAX);
            assert_eq!(commit(&mut trail, 2, &[1, 2]).len(), applied);
        }
    }
}
