//! At which record the replay of a former copy is, where the death of the process leaves it.
//!
//! Its log may have a record that never ends, or ends the process, and that its group had not set aside yet. There is no group
//! to decide any more, and the shard waits. So the next process leaves that record out. One that ends the process it leaves out only if
//! nobody can have answered it: a lack of memory does that too.

use crate::mark::{Life, Mark, Place, UNKNOWN};
use crate::page::{Page, WORDS};
use crate::watchdog;
use holdfast_proto::ids::{LogIndex, RaftId};
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

/// The name of the file in the replica's folder.
const FILE: &str = "keeping.progress";
/// A record that the copy has applied has so many times as long.
const APPLIED_FACTOR: u32 = 8;

// Where the numbers stand. A place takes two; the index 0 is none.
const RAFT_ID: usize = 0;
const THREAD: usize = 1;
const ALLOWED_MS: usize = 2;
const AT: usize = 3;
/// Where the last process has ended.
const SUSPECT: usize = 5;
const LEFT_OUT: usize = 7;

pub(crate) struct Progress {
    page: Page,
    /// [`Mark::reached`].
    reached: u64,
    /// The last process has found a record to leave out, so its end says nothing about the next one's.
    pub(crate) has_advanced: bool,
}

impl Progress {
    /// Of the replica in `folder`, as the last process left it. `is_only`: no other one has voted.
    pub(crate) fn of(
        folder: &Path,
        raft_id: RaftId,
        life: Life,
        is_only: bool,
    ) -> io::Result<Self> {
        let reached = Mark::of_folder(folder)?.reached_by(raft_id, life);
        let page = Page::of_file(&folder.join(FILE))?;
        let mut progress = Self { page, reached, has_advanced: false };
        if progress.word(RAFT_ID) != raft_id.0 {
            (0..WORDS).for_each(|at| progress.set(at, 0));
            progress.set(RAFT_ID, raft_id.0);
        }
        let ended_at = progress.place(AT);
        if let Some(place) = ended_at {
            if progress.place(SUSPECT) == ended_at && is_only && place.index.0 > reached {
                progress.leave_out(place);
            }
            progress.has_advanced = progress.left_out().last() == ended_at;
            progress.set_place(SUSPECT, ended_at);
        }
        progress.leave();
        Ok(progress)
    }

    pub(crate) fn left_out(&self) -> impl Iterator<Item = Place> {
        (LEFT_OUT..WORDS - 1).step_by(2).map_while(|at| self.place(at))
    }

    /// The calling thread begins a record, which may take so much of the processor.
    pub(crate) fn enter(&self, place: Place, allowed: Duration) {
        // Not for ever: a replica that was opened after a loss of power assumes that of its whole log.
        let was_applied = self.reached != UNKNOWN && place.index.0 <= self.reached;
        let allowed = allowed * if was_applied { APPLIED_FACTOR } else { 1 };
        self.set(THREAD, watchdog::this_thread().into());
        self.set(ALLOWED_MS, allowed.as_millis() as u64);
        self.set_place(AT, Some(place));
    }

    /// It is at no record.
    pub(crate) fn leave(&self) {
        self.set_place(AT, None);
    }

    /// Waits until the sender is dropped. False: a record has taken too long, and only the end of the process ends it.
    pub(crate) fn watch(&self, running: &Receiver<()>) -> bool {
        let mut begun = (None, Duration::ZERO);
        while running.recv_timeout(watchdog::PERIOD) == Err(RecvTimeoutError::Timeout) {
            let Some(used) = watchdog::processor_time(self.word(THREAD) as u32) else { continue };
            let (allowed, at) = (Duration::from_millis(self.word(ALLOWED_MS)), self.place(AT));
            if begun.0 != at {
                begun = (at, used);
            }
            if let Some(place) = at.filter(|_| used.saturating_sub(begun.1) > allowed) {
                self.leave_out(place);
                return false;
            }
        }
        true
    }

    fn leave_out(&self, place: Place) {
        let at = LEFT_OUT + 2 * self.left_out().count();
        if at + 1 < WORDS && self.left_out().all(|known| known != place) {
            self.set_place(at, Some(place));
        }
    }

    fn place(&self, at: usize) -> Option<Place> {
        let (index, record) = (LogIndex(self.word(at)), self.word(at + 1) as u32);
        (index.0 != 0).then_some(Place { index, record })
    }

    fn set_place(&self, at: usize, place: Option<Place>) {
        self.set(at + 1, place.map_or(0, |place| place.record.into()));
        self.set(at, place.map_or(0, |place| place.index.0));
    }

    fn word(&self, at: usize) -> u64 {
        self.page[at].load(Ordering::Relaxed)
    }

    fn set(&self, at: usize, value: u64) {
        self.page[at].store(value, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicBool;

    const LIFE: Life = Life { boot: 7, build: 5 };
    const ID: RaftId = RaftId(3);

    /// Of a copy that has applied entry 10.
    fn folder() -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        let mark = Mark::of_folder(folder.path()).unwrap();
        mark.open(ID, LIFE, LogIndex(1));
        mark.reach(LogIndex(10));
        folder
    }

    fn place(index: u64) -> Place {
        Place { index: LogIndex(index), record: 2 }
    }

    #[test]
    fn a_record_that_ends_two_processes_is_left_out_unless_it_may_have_been_answered() {
        let rebooted = Life { boot: 8, ..LIFE };
        for (life, is_only, ends, left_out) in [
            (LIFE, true, [11, 11], Some(place(11))),
            (LIFE, true, [11, 12], None),
            (LIFE, true, [10, 10], None),
            (LIFE, false, [11, 11], None),
            (rebooted, true, [11, 11], None),
        ] {
            let folder = folder();
            let started = || Progress::of(folder.path(), ID, life, is_only).unwrap();
            for index in ends {
                // It has had to wait.
                drop(started());
                started().enter(place(index), Duration::ZERO);
            }
            let next = started();
            assert_eq!((next.left_out().last(), next.has_advanced), (left_out, left_out.is_some()));
        }
    }

    #[test]
    fn so_is_one_that_never_ends_also_after_a_loss_of_power() {
        let (folder, ended) = (folder(), AtomicBool::new(false));
        let started = || Progress::of(folder.path(), ID, Life { boot: 8, ..LIFE }, false).unwrap();
        let (progress, (_runs, running)) = (started(), std::sync::mpsc::channel());
        std::thread::scope(|scope| {
            scope.spawn(|| {
                progress.enter(place(11), Duration::from_millis(10));
                while !ended.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
            ended.store(!progress.watch(&running), Ordering::Relaxed);
        });
        let next = started();
        assert!(next.has_advanced && next.left_out().eq([place(11)]));
    }
}
