//! A primary executes a client's record before its followers do (`consensus_loop/trail.rs`). So a record that panics or never
//! ends need cost only that process, if it has the log set the record aside before it goes: the others never begin with it, keep
//! their data in memory, and one of them serves at once.
//!
//! Nobody can have been told what came of the record: it is of the primary's own term, an executor whose *attempt* is given up
//! never goes on, and a later primary answers nothing before it has come to the decision. Where there is no such decision,
//! the others meet the record too, and decide together after their restarts (`consensus_loop/impasse.rs`).
//!
//! A transaction or a script that takes too long need not cost a process at all: the watchdog has it *broken off*. That tears the
//! replica's state, so its executor ends, and the replica is opened anew as the next process would open it. The node's other shards go on.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::Duration;

/// The process ends after so long, or the replica is opened anew, whether or not the decision is committed.
pub(crate) const DECIDED_WITHIN: Duration = Duration::from_secs(1);
/// Who waits for that looks so often: once in a process's life, and perhaps in a panic, where no lock is to be trusted.
const POLL: Duration = Duration::from_millis(2);

const NONE: u8 = 0;
const RUNNING: u8 = 1;
const CLOSED: u8 = 2;

/// An attempt is given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Why {
    /// Its record ends the process.
    Deadly = 3,
    /// That of another shard does. This one is put off: it may be as deadly, and the next primary is to go first with it.
    Bystander = 4,
}

/// What a primary's executor, its consensus loop and whoever ends the process tell each other.
#[derive(Debug, Default)]
pub(crate) struct Attempt {
    state: AtomicU8,
    broken_off: AtomicBool,
}

impl Attempt {
    /// Executes the record that the mark names. Never returns if the attempt is given up meanwhile.
    #[inline]
    pub(crate) fn make(&self, execute: impl FnOnce()) {
        self.state.store(RUNNING, Ordering::Release);
        execute();
        while !self.change(RUNNING, NONE) {
            std::thread::park();
        }
    }

    /// The process is to end. False: no attempt is being made, so nothing is to be decided first.
    pub(crate) fn give_up(&self, why: Why) -> bool {
        self.change(RUNNING, why as u8)
    }

    /// The executor has ended within the record that the mark names. `went_first`: that was made as an attempt.
    pub(crate) fn break_off(&self, went_first: bool) {
        self.state.store(if went_first { Why::Deadly as u8 } else { CLOSED }, Ordering::Release);
        self.broken_off.store(true, Ordering::Release);
    }

    pub(crate) fn is_broken_off(&self) -> bool {
        self.broken_off.load(Ordering::Acquire)
    }

    pub(crate) fn is_running(&self) -> bool {
        self.state.load(Ordering::Relaxed) == RUNNING
    }

    /// While the process waits for the consensus loop. The executor does not touch its mark any more.
    pub(crate) fn given_up(&self) -> Option<Why> {
        let state = self.state.load(Ordering::Acquire);
        [Why::Deadly, Why::Bystander].into_iter().find(|why| *why as u8 == state)
    }

    /// Of one that was given up: the decision is committed, or there will be none.
    pub(crate) fn close(&self) {
        self.state.store(CLOSED, Ordering::Release);
    }

    fn change(&self, from: u8, to: u8) -> bool {
        self.state.compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

/// Blocks until the process may end.
pub(crate) fn await_decisions<'a>(attempts: impl Iterator<Item = &'a Attempt>) {
    let mut waited = Duration::ZERO;
    for attempt in attempts {
        while attempt.given_up().is_some() && waited < DECIDED_WITHIN {
            std::thread::sleep(POLL);
            waited += POLL;
        }
    }
}

thread_local! {
    static OWN: RefCell<Option<Arc<Attempt>>> = const { RefCell::new(None) };
}

/// This is an executor's own thread.
pub(crate) fn made_by_this_thread(attempt: &Arc<Attempt>) {
    OWN.set(Some(Arc::clone(attempt)));
}

/// This thread panics.
pub(crate) fn abandon_own() {
    // Not while the thread ends; then nothing is being applied.
    if let Ok(Some(attempt)) = OWN.try_with(RefCell::take) {
        attempt.give_up(Why::Deadly);
        await_decisions(std::iter::once(&*attempt));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn what_has_ended_cannot_be_given_up() {
        let attempt = Attempt::default();
        attempt.make(|| {});
        assert!(!attempt.give_up(Why::Deadly) && attempt.given_up().is_none());
    }

    #[test]
    fn what_was_given_up_is_not_answered_if_it_ends_after_all() {
        let (attempt, (tell, told)) = (Arc::new(Attempt::default()), mpsc::channel());
        let executor = Arc::clone(&attempt);
        std::thread::spawn(move || {
            executor.make(|| tell.send(executor.give_up(Why::Deadly)).unwrap());
            tell.send(false).unwrap();
        });
        assert!(told.recv().unwrap() && attempt.given_up() == Some(Why::Deadly));
        attempt.close();
        assert!(attempt.given_up().is_none());
        assert!(told.recv_timeout(Duration::from_millis(200)).is_err());
    }
}
