//! An executor's part in putting off a backlog ([`crate::backlog`]). Hot path: a few comparisons for each record.
//!
//! Where it waits, it is an executor that is slow: it does nothing else, for it may be in the middle of an entry.

use super::Executor;
use crate::allocator::surges;
use crate::mark::Place;
use holdfast_platform::clock;
use holdfast_proto::ids::{LogIndex, Term};
use std::time::{Duration, Instant};

/// After so much work in one turn the executor looks up before each command. It is also how far a follower goes beyond
/// what its leader has applied.
const LONG: Duration = Duration::from_millis(250);
/// Of processor time for commands from then on, until a primary has the rest put off.
const BUDGET: Duration = Duration::from_secs(2);
/// A follower waits no longer in one turn: more than the budget and two of the longest records.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// It sleeps and looks again: its mailbox is no use in the middle of an entry, and these waits are rare and long.
const POLL: Duration = Duration::from_millis(2);

/// After so much work at slow transactions that were all in its log already, a replica leaves out the reads of transactions which it has not
/// proposed. Their primary may have refused them at once, for the memory that it had.
const BEHIND_MAX: Duration = Duration::from_secs(10);
/// What is refused so takes longer.
const SLOW_TRANSACTION: Duration = Duration::from_millis(5);

/// Other shards do not wait for the long answers that this one holds meanwhile.
fn pause() {
    surges::stop_counting();
    std::thread::sleep(POLL);
}

/// How long entries have taken.
#[derive(Debug, Default)]
pub(super) struct Effort {
    /// All of them.
    total: Duration,
    /// Until this turn; `None`: it is on a thread that must not wait.
    before_turn: Option<Duration>,
    /// Until an entry before which the leader has applied everything.
    settled: Duration,
    /// A later entry that is to take that one's place, and the time until it.
    next: (LogIndex, Duration),
    /// Of [`BUDGET`] and [`WAIT_MAX`], in this turn.
    spent: Duration,
    waited: Duration,
    /// The last entry that ended in long work.
    long: LogIndex,
    /// The end of the log when the replica was opened. What those entries took in a former process is not known.
    found: LogIndex,
    /// The end of the log at some time, and what slow transactions have taken since.
    goal: (LogIndex, Duration),
}

impl Effort {
    pub(super) fn new(found: LogIndex) -> Self {
        Self { found, ..Self::default() }
    }

    /// A checkpoint cannot wait for a leader that serves: without it there may never be one.
    pub(super) fn trust_what_was_found(&mut self) {
        self.found = LogIndex(0);
    }

    /// The last entry that may belong to a backlog, of a state that has those after `saved` up to `applied`.
    fn doubted(&self, saved: LogIndex, applied: LogIndex) -> LogIndex {
        // A leader may have cut the rest of that log off.
        let replayed = self.found.min(applied);
        if replayed > saved { replayed.max(self.long) } else { self.long }
    }

    pub(super) fn begin_turn(&mut self) {
        self.before_turn = Some(self.total);
        (self.spent, self.waited) = (Duration::ZERO, Duration::ZERO);
    }

    /// Not on a thread that must not wait.
    pub(super) fn is_in_turn(&self) -> bool {
        self.before_turn.is_some()
    }

    pub(super) fn end_turn(&mut self) {
        self.before_turn = None;
    }

    /// From when on the executor looks up during this entry. `is_open`: as [`crate::backlog::Backlog::is_open`].
    pub(super) fn begin_entry(
        &mut self,
        now: Instant,
        index: LogIndex,
        is_open: impl Fn(LogIndex) -> bool,
    ) -> Option<Instant> {
        if !is_open(index) {
            (self.settled, self.next) = (self.total, (index, self.total));
        } else if !is_open(self.next.0) {
            (self.settled, self.next) = (self.next.1, (index, self.total));
        }
        Some(now + LONG.saturating_sub(self.total - self.before_turn?.min(self.settled)))
    }

    /// See [`BEHIND_MAX`]. `last`: of the log; it is asked for only after some work.
    #[inline]
    pub(super) fn is_far_behind(
        &mut self,
        index: LogIndex,
        last: impl FnOnce() -> LogIndex,
    ) -> bool {
        let since_goal = self.goal.1;
        if index > self.goal.0 && since_goal >= LONG {
            self.goal = (last(), Duration::ZERO);
            return false;
        }
        since_goal >= BEHIND_MAX
    }

    /// Or any other record of a client that is not a single command.
    pub(super) fn note_transaction(&mut self, took: Duration) {
        if took >= SLOW_TRANSACTION {
            self.goal.1 += took;
        }
    }

    pub(super) fn end_entry(&mut self, took: Duration) {
        self.total += took;
    }

    /// Runs a command, which `counts` towards the budget if the executor has looked up before it.
    #[inline]
    pub(super) fn spend_on(&mut self, counts: bool, command: impl FnOnce()) {
        let begun = counts.then(clock::processor_time);
        command();
        if let Some(begun) = begun {
            self.spent += clock::processor_time().saturating_sub(begun);
        }
    }
}

impl Executor {
    /// Before a client's command when there has been much work.
    #[cold]
    pub(super) fn look_up(&mut self, place: Place) {
        let may_wait = self.shared.backlog.is_open(place.index) || self.effort.spent >= BUDGET;
        if !may_wait {
            return self.take_decisions(place);
        }
        if !self.mark.interrupt_trial() {
            return self.wait_or_ask(place);
        }
        // A primary that is killed within a backlog has a suspect there. What it waits for may need another shard to try its own.
        let node = std::sync::Arc::clone(&self.node);
        node.trial.step_out(|| self.wait_or_ask(place));
        self.mark.try_alone();
    }

    fn wait_or_ask(&mut self, place: Place) {
        loop {
            self.take_decisions(place);
            let waits = self.shared.backlog.is_open(place.index) && self.effort.waited < WAIT_MAX;
            if !waits || self.aside.is_put_off(place) {
                break;
            }
            pause();
            self.effort.waited += POLL;
        }
        if self.effort.spent >= BUDGET && !self.aside.is_put_off(place) {
            self.effort.spent = Duration::ZERO;
            self.ask_to_put_off(place);
        }
    }

    /// This entry may belong to a backlog; 0: none does.
    pub(crate) fn doubt(&mut self, index: LogIndex) {
        self.effort.long = index;
    }

    /// Whether the state may have what is put off by a decision that is not known here yet.
    pub(super) fn is_in_doubt(&mut self) -> bool {
        let doubted = self.effort.doubted(self.checkpoint.last_index(), self.applied);
        // The next leader's first entry may need the room that a checkpoint frees.
        let is_certain = self.shared.backlog.is_certain(doubted)
            || (self.node.room.is_short() && self.shared.backlog.is_certain(self.effort.long));
        self.take_decisions(Place { index: LogIndex(self.applied.0 + 1), record: 0 });
        !is_certain
    }

    /// At the end of a turn. Who serves has applied the decisions of all former leaders.
    pub(super) fn settle(&self) {
        if self.shared.is_serving() && !self.aside.is_ahead(self.applied) {
            self.shared.backlog.settle(self.applied);
        }
    }

    pub(super) fn ask_to_put_off(&mut self, place: Place) {
        let term = self.shared.term();
        if !self.shared.is_serving() && !self.shared.is_leader() {
            return;
        }
        // A replay is one turn, and has published nothing yet.
        self.shared.publish_level(self.engine.level());
        self.shared.backlog.ask(place, term);
        while self.awaits_decision(term) {
            pause();
        }
        self.take_decisions(place);
    }

    /// Whether what was asked in this term is still undecided.
    pub(crate) fn awaits_decision(&mut self, term: Term) -> bool {
        let shared = &self.shared;
        if (!shared.is_leader() || shared.term() != term) && !shared.is_serving() {
            shared.backlog.withdraw();
            // Nobody may see what it executes now: the next leader may commit the decision.
            self.refuse_parked();
            self.note_role();
        }
        self.shared.backlog.is_asked()
    }

    fn take_decisions(&mut self, next: Place) {
        for (first, at) in self.shared.backlog.take_decisions() {
            if at >= next.index {
                self.learn_of_backlog(first, at, first >= next);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies entries of 100 ms, each in a turn of its own. Returns the first before which it looks up.
    fn first_held(settled_at: impl Fn(u64) -> u64) -> Option<u64> {
        let (mut effort, now) = (Effort::default(), clock::instant());
        (1..100).find(|&index| {
            effort.begin_turn();
            let from = effort.begin_entry(now, LogIndex(index), |at| at.0 > settled_at(index));
            effort.end_entry(Duration::from_millis(100));
            from == Some(now)
        })
    }

    #[test]
    fn a_follower_goes_only_so_far_beyond_its_leader() {
        assert_eq!(first_held(|index| index), None);
        assert_eq!(first_held(|index| index - 1), None, "it hears of each entry a little later");
        assert_eq!(first_held(|index| index.min(10)), Some(13));
        assert!(first_held(|index| index / 2).is_some_and(|index| index < 10), "a slower leader");
    }

    #[test]
    fn what_is_replayed_is_doubted_however_fast_it_is() {
        let mut effort = Effort::new(LogIndex(20));
        let doubted =
            |effort: &Effort, saved, applied| effort.doubted(LogIndex(saved), LogIndex(applied)).0;
        assert_eq!([10, 15, 30].map(|applied| doubted(&effort, 10, applied)), [0, 15, 20]);
        assert_eq!(doubted(&effort, 20, 30), 0);
        effort.long = LogIndex(12);
        effort.trust_what_was_found();
        assert_eq!(doubted(&effort, 10, 15), 12);
    }

    #[test]
    fn a_long_turn_is_noticed_unless_its_thread_must_not_wait() {
        let (mut effort, now) = (Effort::default(), clock::instant());
        effort.begin_turn();
        assert_eq!(effort.begin_entry(now, LogIndex(1), |_| false), Some(now + LONG));
        effort.end_entry(LONG);
        assert_eq!(effort.begin_entry(now, LogIndex(2), |_| false), Some(now));
        effort.end_turn();
        assert_eq!(effort.begin_entry(now, LogIndex(2), |_| true), None);
        effort.begin_turn();
        assert_eq!(effort.begin_entry(now, LogIndex(3), |_| false), Some(now + LONG));
    }

    #[test]
    fn a_replica_that_is_far_behind_hurries_until_it_is_through() {
        let hurried = |last_of: fn(u64) -> u64| {
            let mut effort = Effort::default();
            (1..100)
                .filter(|index| {
                    let hurries =
                        effort.is_far_behind(LogIndex(*index), || LogIndex(last_of(*index)));
                    effort.note_transaction(Duration::from_secs((!hurries).into()));
                    hurries
                })
                .collect::<Vec<u64>>()
        };
        assert_eq!(hurried(|index| index + 2), [0; 0]);
        assert_eq!(hurried(|index| index.max(50)), Vec::from_iter(12..=50));
    }
}
