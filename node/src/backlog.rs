//! Writes that are in the log and would take long to execute, whatever the reason: their clients may have left long ago.
//!
//! A primary whose executor has worked on such a *backlog* for seconds stops before a record, and has the log say that
//! the commands from there on are *put off*. All replicas answer them as `Busy`; proxies send them again if their
//! clients are still there. Nobody can have been told what came of them: they are of the primary's own term, it has not executed
//! them, and a later one answers nothing before it has come to the decision.
//!
//! A leader that has set a deadly record aside knows the same of all that is behind it, and may put that off before it serves:
//! a client could otherwise end primaries itself, and leave them any amount of work. So may a leader whose predecessor has
//! ended in another way, once that one is back and has said how far it had come.
//!
//! A replica that has executed them has to begin again (`executor/aside.rs`). So the others do not go far beyond what
//! the primary has applied (`executor/backlog.rs`), and it decides only if all say that they are behind it.
//!
//! If the leader goes before its decision is committed, all of them may execute the backlog and learn of the decision afterwards. So after
//! long work none takes a checkpoint until it is *certain* of the entries: it could not begin again from there.
//! The same after a restart, which forgets how long the work was.
//!
//! This is what the executor and the consensus loop of a replica tell each other about it.

use crate::lock::lock;
use crate::mark::Place;
use holdfast_proto::ids::{LogIndex, Term};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// What the executor had applied at the end of its last turn as a primary, with every decision about that.
    settled: AtomicU64,
    /// The same of the leader; 0: there is none, or it is this replica.
    leader_settled: AtomicU64,
    /// All decisions about entries up to this one were given to the executor; and what will take its place.
    certain: AtomicU64,
    next_certain: AtomicU64,
    /// In this term its leader has found that nobody has answered anything from this entry on.
    inherited: Mutex<Option<(Term, LogIndex)>>,
    request: Mutex<Option<Request>>,
    /// Committed, and perhaps not seen yet by an executor that is at work: the first record, and the entry that says so.
    decisions: Mutex<Vec<(Place, LogIndex)>>,
}

/// An executor waits before a record, and wants all from there on put off.
#[derive(Clone, Copy, Debug)]
struct Request {
    first: Place,
    term: Term,
    proposed: bool,
}

impl Backlog {
    pub(crate) fn settle(&self, applied: LogIndex) {
        self.settled.store(applied.0, Ordering::Relaxed);
    }

    pub(crate) fn settled(&self) -> LogIndex {
        LogIndex(self.settled.load(Ordering::Relaxed))
    }

    /// A leader says what it has settled. `given`: the last entry that the executor here was given.
    pub(crate) fn follow(&self, leader_settled: LogIndex, given: LogIndex) {
        self.leader_settled.store(leader_settled.0, Ordering::Relaxed);
        let next = self.next_certain.load(Ordering::Relaxed);
        if next <= given.0 {
            let is_given = leader_settled <= given;
            self.certain.fetch_max(
                if is_given { leader_settled.0.max(next) } else { next },
                Ordering::Release,
            );
            self.next_certain.store(leader_settled.0, Ordering::Relaxed);
        }
    }

    pub(crate) fn lose_leader(&self) {
        self.leader_settled.store(0, Ordering::Relaxed);
    }

    /// No decision about this entry is still to come.
    pub(crate) fn is_certain(&self, index: LogIndex) -> bool {
        index <= self.settled() || index.0 <= self.certain.load(Ordering::Acquire)
    }

    /// Whether the leader may still put off something of this entry.
    pub(crate) fn is_open(&self, index: LogIndex) -> bool {
        (1..index.0).contains(&self.leader_settled.load(Ordering::Relaxed))
    }

    /// Followers wait from `open` on as for a primary. No decision about an entry before that one may be pending.
    pub(crate) fn inherit(&self, term: Term, first: LogIndex, open: LogIndex) {
        *lock(&self.inherited) = Some((term, first));
        self.settle(LogIndex(open.0 - 1));
    }

    /// From which entry on the leader of this term may put off what former ones have written.
    pub(crate) fn inherited(&self, term: Term) -> Option<LogIndex> {
        lock(&self.inherited).filter(|(of, _)| *of == term).map(|(_, first)| first)
    }

    pub(crate) fn ask(&self, first: Place, term: Term) {
        *lock(&self.request) = Some(Request { first, term, proposed: false });
    }

    pub(crate) fn is_asked(&self) -> bool {
        lock(&self.request).is_some()
    }

    /// Only when the term of the request is over: it may have been proposed.
    pub(crate) fn withdraw(&self) {
        *lock(&self.request) = None;
    }

    /// Has a new request proposed. If that is not done, the executor goes on.
    pub(crate) fn answer(&self, propose: impl FnOnce(Place, Term) -> bool) {
        let mut request = lock(&self.request);
        if let Some(asked) = request.filter(|asked| !asked.proposed) {
            let proposed = propose(asked.first, asked.term);
            *request = proposed.then_some(Request { proposed, ..asked });
        }
    }

    /// The entry `at` is committed.
    pub(crate) fn decide(&self, first: Place, at: LogIndex) {
        lock(&self.decisions).push((first, at));
        lock(&self.request).take_if(|request| request.first == first);
    }

    pub(crate) fn take_decisions(&self) -> Vec<(Place, LogIndex)> {
        std::mem::take(&mut lock(&self.decisions))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Place = Place { index: LogIndex(7), record: 2 };

    #[test]
    fn an_executor_waits_until_what_was_proposed_is_committed() {
        let backlog = Backlog::default();
        backlog.ask(FIRST, Term(3));
        backlog.answer(|_, _| false);
        assert!(!backlog.is_asked());
        backlog.ask(FIRST, Term(3));
        backlog.answer(|first, term| (first, term) == (FIRST, Term(3)));
        backlog.answer(|_, _| unreachable!("it is proposed once"));
        backlog.decide(Place { record: 1, ..FIRST }, LogIndex(8));
        assert!(backlog.is_asked());
        backlog.decide(FIRST, LogIndex(9));
        assert!(!backlog.is_asked());
        assert_eq!(backlog.take_decisions().last(), Some(&(FIRST, LogIndex(9))));
    }

    #[test]
    fn a_follower_is_certain_of_what_is_settled_once_it_has_all_of_that() {
        let backlog = Backlog::default();
        let certain_after = |settled, given| {
            backlog.follow(LogIndex(settled), LogIndex(given));
            (1..100).take_while(|index| backlog.is_certain(LogIndex(*index))).count()
        };
        assert_eq!(certain_after(6, 9), 6);
        assert_eq!(certain_after(20, 9), 6, "a decision about 7 may be entry 20");
        assert_eq!(certain_after(30, 19), 6);
        assert_eq!(certain_after(40, 29), 20, "it is always a little behind");
        assert_eq!(certain_after(0, 50), 40, "a leader that does not serve yet");
    }

    #[test]
    fn only_a_leader_that_says_how_far_it_is_holds_others_back() {
        let backlog = Backlog::default();
        assert!(!backlog.is_open(LogIndex(7)));
        backlog.follow(LogIndex(6), LogIndex(7));
        assert_eq!([6, 7].map(|index| backlog.is_open(LogIndex(index))), [false, true]);
    }
}
