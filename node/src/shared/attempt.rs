//! Lets a primary whose request panics or never ends log a quarantine record before its process ends, so that the next
//! primary does not execute that request too.

use crate::storage::marker::Marker;
use std::cell::RefCell;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Once};
use std::time::Duration;

/// The process ends after so long, whether or not the record is committed.
pub(crate) const QUARANTINE_TIMEOUT: Duration = Duration::from_secs(1);
/// The wait polls, because no lock can be trusted in a panic.
const POLL: Duration = Duration::from_millis(2);

const IDLE: u8 = 0;
const RUNNING: u8 = 1;
const ABANDONED: u8 = 2;
const CLOSED: u8 = 3;

/// The execution of one request, as the executor, the consensus loop and whoever ends the process see it.
#[derive(Debug, Default)]
pub(crate) struct Attempt(AtomicU8);

impl Attempt {
    /// Executes the request that the marker names. Never returns if the attempt is abandoned meanwhile.
    #[inline]
    pub(crate) fn make(&self, execute: impl FnOnce()) {
        self.0.store(RUNNING, Ordering::Release);
        execute();
        while !self.change(RUNNING, IDLE) {
            std::thread::park();
        }
    }

    /// The process is about to end. Returns whether a request was being executed.
    pub(crate) fn abandon(&self) -> bool {
        self.change(RUNNING, ABANDONED)
    }

    /// Whether the process waits for the consensus loop. The marker does not change meanwhile.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.0.load(Ordering::Acquire) == ABANDONED
    }

    /// The quarantine record is committed, or there will be none.
    pub(crate) fn close(&self) {
        self.0.store(CLOSED, Ordering::Release);
    }

    /// Blocks until the process may end.
    pub(crate) fn abandon_and_wait(&self) {
        self.abandon();
        let mut waited = Duration::ZERO;
        while self.is_abandoned() && waited < QUARANTINE_TIMEOUT {
            std::thread::sleep(POLL);
            waited += POLL;
        }
    }

    fn change(&self, from: u8, to: u8) -> bool {
        self.0.compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

thread_local! {
    static OWN: RefCell<Option<(Marker, Arc<Attempt>)>> = const { RefCell::new(None) };
}

/// From now on a panic of this thread is blamed on what the marker names, and abandons the attempt.
pub(crate) fn blame_panics_on(executor: Option<(Marker, Arc<Attempt>)>) {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let former = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            // It fails while the thread ends, and then nothing is being executed.
            let own = OWN.try_with(RefCell::take).ok().flatten();
            own.iter().for_each(|(marker, _)| marker.blame());
            former(info);
            own.iter().for_each(|(_, attempt)| attempt.abandon_and_wait());
        }));
    });
    OWN.set(executor);
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn what_has_ended_cannot_be_abandoned() {
        let attempt = Attempt::default();
        attempt.make(|| {});
        assert!(!attempt.abandon() && !attempt.is_abandoned());
    }

    #[test]
    fn what_was_abandoned_is_not_answered_if_it_ends_after_all() {
        let (attempt, (tell, told)) = (Arc::new(Attempt::default()), mpsc::channel());
        let executor = Arc::clone(&attempt);
        std::thread::spawn(move || {
            executor.make(|| tell.send(executor.abandon()).unwrap());
            tell.send(false).unwrap();
        });
        assert!(told.recv().unwrap() && attempt.is_abandoned());
        attempt.close();
        assert!(!attempt.is_abandoned());
        assert!(told.recv_timeout(Duration::from_millis(200)).is_err());
    }
}
