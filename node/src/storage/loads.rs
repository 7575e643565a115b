//! How often loading a shard's checkpoint has ended the process.
//!
//! One that ends whoever loads it would end each process that starts on its folder, and all other shards there with
//! it. Another replica may have a better one, so the first remedy is to be replaced. But the next replica may be given
//! the same data; so the count outlives it, and each further try has to wait for longer.

use crate::storage::marker::Life;
use holdfast_memory::page::Page;
use holdfast_proto::ids::RaftId;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// What a load may take beside its data: a copy of the scripts, or of a value.
pub(crate) const BUFFER_BYTES: u64 = 16 << 20;
/// A load that hangs keeps others from beginning for so long, and longer if memory is short.
pub(crate) const PASSED_AFTER: Duration = Duration::from_secs(2);

/// The file lies beside the replica's folder.
const EXTENSION: &str = "loads";
/// In a replica's folder: what is counted while its data are [kept](crate::storage::kept).
pub(crate) const KEEPING: &str = "keeping";
/// Likewise while it is [restored](holdfast_backup::agent::restore).
pub(crate) const RESTORING: &str = "restoring";

// Where the numbers stand.
/// Of the program: another one may do better.
const BUILD: usize = 0;
/// 1 while a checkpoint is loaded.
const LOADING: usize = 1;
/// How often in a row that ended the process.
const FAILED: usize = 2;
/// The Raft id of the replica that was to be replaced for that.
const GIVEN_UP: usize = 3;

/// Twice may be chance: somebody else ended the process.
const FAILED_MAX: u64 = 2;
/// Before the next try; four times as long after each further one, three times.
const PAUSE: Duration = Duration::from_secs(60);

/// What to do with a shard's checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Advice {
    Load,
    /// The replica is to be made anew from another one's.
    Replace,
    /// So long from now. `given_up`: this replica was to be replaced, and still is.
    LoadIn {
        left: Duration,
        given_up: bool,
    },
}

pub(crate) struct Loads(Page);

impl Loads {
    /// Of the shard whose replica lies in `folder`. To be asked for while nothing is loaded there.
    pub(crate) fn of(folder: &Path, life: Life) -> io::Result<Self> {
        let loads = Self(Page::of_file(&folder.with_extension(EXTENSION))?);
        if loads.word(BUILD) != life.build {
            loads.set(BUILD, life.build);
            loads.set(LOADING, 0);
            loads.set(FAILED, 0);
        }
        if loads.word(LOADING) != 0 {
            loads.set(LOADING, 0);
            loads.set(FAILED, loads.word(FAILED) + 1);
        }
        Ok(loads)
    }

    /// For a replica in a process that has run for `uptime`.
    pub(crate) fn advice(&self, raft_id: RaftId, uptime: Duration) -> Advice {
        let Some(further) = self.word(FAILED).checked_sub(FAILED_MAX + 1) else {
            return Advice::Load;
        };
        if further == 0 {
            // If nobody can replace it, it is tried again.
            self.set(GIVEN_UP, raft_id.0);
            self.set(FAILED, self.word(FAILED) + 1);
            return Advice::Replace;
        }
        let pause = PAUSE * 4_u32.pow((further - 1).min(3) as u32);
        match pause.checked_sub(uptime) {
            None | Some(Duration::ZERO) => Advice::Load,
            Some(left) => Advice::LoadIn { left, given_up: self.word(GIVEN_UP) == raft_id.0 },
        }
    }

    /// Loads it by `load`, which may end the process.
    pub(crate) fn watch<T, E>(&self, load: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        /// A panic ends no process here.
        struct Loading<'a>(&'a Loads);
        impl Drop for Loading<'_> {
            fn drop(&mut self) {
                self.0.set(LOADING, 0);
            }
        }
        self.set(LOADING, 1);
        let loading = Loading(self);
        let loaded = load()?;
        drop(loading);
        self.set(FAILED, 0);
        Ok(loaded)
    }

    fn word(&self, at: usize) -> u64 {
        self.0[at].load(Ordering::Relaxed)
    }

    fn set(&self, at: usize, value: u64) {
        self.0[at].store(value, Ordering::Release);
    }
}

/// The next process tries at once, as another build would.
pub(crate) fn forgive(folder: &Path) {
    let path = folder.with_extension(EXTENSION);
    if path.exists()
        && let Ok(page) = Page::of_file(&path)
    {
        Loads(page).set(BUILD, 0);
    }
}

/// Has the next process try everything again. After an orderly stop, an operator may be removing the cause of crashes.
pub(crate) fn forgive_folders(folders: impl Iterator<Item = std::path::PathBuf>) {
    for folder in folders {
        forgive(&folder);
        forgive(&folder.join(KEEPING));
        forgive(&folder.join(RESTORING));
        crate::storage::marker::forgive(&folder);
    }
}

/// For a count that is not needed any more. One that stays does no harm.
pub(crate) fn remove(folder: &Path) {
    let _ = std::fs::remove_file(folder.with_extension(EXTENSION));
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIFE: Life = Life { boot: 7, build: 5 };
    const ID: RaftId = RaftId(3);

    #[test]
    fn a_checkpoint_that_ends_processes_is_replaced_and_then_tried_rarely() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path().join("shard-1");
        let started = || Loads::of(&folder, LIFE).unwrap();
        let s = Duration::from_secs;
        for _ in 0..3 {
            let loads = started();
            assert_eq!(loads.advice(ID, s(0)), Advice::Load);
            // The process ends here.
            loads.set(LOADING, 1);
        }
        assert_eq!(started().advice(ID, s(0)), Advice::Replace);
        let loads = started();
        assert_eq!(loads.advice(ID, s(5)), Advice::LoadIn { left: s(55), given_up: true });
        let successor = Advice::LoadIn { left: s(55), given_up: false };
        assert_eq!(loads.advice(RaftId(4), s(5)), successor);
        assert_eq!(loads.advice(ID, s(60)), Advice::Load);
        loads.set(LOADING, 1);
        assert_eq!(started().advice(ID, s(0)), Advice::LoadIn { left: s(240), given_up: true });
        forgive(&folder);
        assert_eq!(started().advice(ID, s(0)), Advice::Load);
        started().set(FAILED, 9);
        let other_build = Life { build: 6, ..LIFE };
        assert_eq!(Loads::of(&folder, other_build).unwrap().advice(ID, s(0)), Advice::Load);
    }

    #[test]
    fn one_that_is_loaded_or_refused_ends_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let loads = || Loads::of(&folder.path().join("shard-1"), LIFE).unwrap();
        for _ in 0..5 {
            assert_eq!(loads().watch(|| Err::<(), _>("damaged")), Err("damaged"));
        }
        assert_eq!(loads().advice(ID, Duration::ZERO), Advice::Load);
        loads().set(FAILED, 9);
        assert_eq!(loads().watch(|| Ok::<_, ()>(1)), Ok(1));
        assert_eq!(loads().advice(ID, Duration::ZERO), Advice::Load);
    }
}
