//! The crash marker: what an executor is doing, in a page of a file that outlives the process.
//!
//! A single crash says little, because all executors of a process die together. So an entry that was being applied
//! becomes a *suspect*, which the next process applies while no other suspect is applied. It is *poison* if that crashes
//! again and again, or if the dying process has blamed it (a panic, the watchdog). The same holds for the request that a
//! primary executes.
//!
//! Hot path: a few stores for each record, and no system call.

use holdfast_consensus::log::side_record::boot_id;
use holdfast_memory::page::{Page, WORDS};
use holdfast_proto::ids::{LogIndex, RaftId};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// In a replica's directory.
const FILE: &str = "crash-marker";
/// The marker of builds that also know older format versions. They would trust it after a rollback, however old it is.
const LEGACY_FILE: &str = "mark";
/// A suspect is poison after so many further crashes. One may be an operator's `kill`.
const RETRIALS_MAX: u64 = 2;

// The words of the page.
const RAFT_ID: usize = 0;
/// What was written before a reboot may be outdated.
const BOOT: usize = 1;
/// Another build may not crash.
const BUILD: usize = 2;
/// Counts the executor's steps, for the watchdog.
const STEPS: usize = 3;
/// The length of the entry or batch that is in progress.
const INPUT_BYTES: usize = 4;
/// The index of the entry that is being applied, or 0. The next word has the record's number.
const APPLYING: usize = 5;
/// An [`Evidence`].
const EVIDENCE: usize = 7;
const SUSPECT: usize = 8;
const RETRIALS: usize = 9;
/// Laid out like [`APPLYING`].
const POISON: usize = 10;
/// The id of the request that a primary executes, or 0.
const EXECUTING: usize = 12;
const SUSPECT_REQUEST: usize = 13;
const POISON_REQUEST: usize = 14;
/// The bits of [`Saving`].
const SAVING: usize = 15;
const FAILED_SAVES: usize = 16;
const SKIP_COUNT: usize = 17;
/// A ring of [`Skip`]s.
const SKIPS: usize = 18;
const SKIP_WORDS: usize = 3;
const SKIPS_MAX: usize = (WORDS - SKIPS) / SKIP_WORDS;

/// A record's position in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) index: LogIndex,
    /// Its number in the entry, or [`Position::ALL`].
    pub(crate) record: u32,
}

impl Position {
    /// Every record of the entry.
    pub(crate) const ALL: u32 = u32::MAX;
}

/// An operator's committed decision that no replica applies a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Skip {
    pub(crate) position: Position,
    /// The entry that says so.
    pub(crate) decided_at: LogIndex,
}

/// The steps of a checkpoint that may crash. They run on different threads.
#[derive(Clone, Copy)]
pub(crate) enum Saving {
    Serialise = 1,
    TrialLoad = 2,
}

/// How sure it is that what the marker names has caused a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    Present = 0,
    /// It was the only suspect that was being applied.
    Alone = 1,
    Blamed = 2,
}

/// What a process has in common with the one before it, or not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Life {
    /// Since when the machine runs.
    pub(crate) boot: u64,
    /// Which program it is.
    pub(crate) build: u64,
}

impl Life {
    pub(crate) fn of_this_process() -> std::io::Result<Self> {
        let boot = boot_id().map_err(std::io::Error::other)?;
        // Its file may have another name by now, or none.
        let program = std::fs::metadata("/proc/self/exe")
            .or_else(|_| std::fs::metadata(std::env::current_exe()?))?;
        let build = program.mtime_nsec() as u64 ^ (program.mtime() as u64).rotate_left(32);
        Ok(Self { boot: crc32fast::hash(boot.as_bytes()).into(), build: build ^ program.len() })
    }
}

/// The marker of one replica. Clones share the page.
#[derive(Clone)]
pub(crate) struct Marker(Arc<Page>);

impl Marker {
    /// That of the replica in `folder`, as the last process left it.
    pub(crate) fn of_folder(folder: &Path) -> std::io::Result<Self> {
        std::fs::create_dir_all(folder)?;
        // Usually there is none.
        let _ = std::fs::remove_file(folder.join(LEGACY_FILE));
        Ok(Self(Arc::new(Page::of_file(&folder.join(FILE))?)))
    }

    /// One that ends with the process.
    pub(crate) fn in_memory() -> Self {
        Self(Arc::new(Page::anonymous().expect("the system has a page of memory")))
    }

    /// The replica begins to run. [`judge`] has seen the marker since the last crash.
    pub(crate) fn open(&self, raft_id: RaftId, life: Life) {
        if (self.word(RAFT_ID), self.word(BOOT)) != (raft_id.0, life.boot) {
            (0..WORDS).for_each(|at| self.set(at, 0));
            self.set(RAFT_ID, raft_id.0);
            self.set(BOOT, life.boot);
        }
        if self.word(BUILD) != life.build {
            self.set(BUILD, life.build);
            [SUSPECT, RETRIALS, POISON, FAILED_SAVES].into_iter().for_each(|at| self.set(at, 0));
        }
        if let Some(id) = self.executing() {
            let is_sure = self.evidence() == Evidence::Blamed || self.word(SUSPECT_REQUEST) == id;
            self.set(if is_sure { POISON_REQUEST } else { SUSPECT_REQUEST }, id);
        }
        [EXECUTING, APPLYING, EVIDENCE].into_iter().for_each(|at| self.set(at, 0));
    }

    /// The executor goes on to something else.
    #[inline]
    pub(crate) fn step(&self) {
        self.set(STEPS, self.steps().wrapping_add(1));
    }

    pub(crate) fn steps(&self) -> u64 {
        self.word(STEPS)
    }

    /// The executor begins with an entry or a batch of this length.
    pub(crate) fn set_input_bytes(&self, bytes: usize) {
        self.set(INPUT_BYTES, bytes as u64);
    }

    pub(crate) fn input_bytes(&self) -> u64 {
        self.word(INPUT_BYTES)
    }

    /// What the marker names is about to end the process.
    pub(crate) fn blame(&self) {
        self.set(EVIDENCE, Evidence::Blamed as u64);
    }

    #[inline]
    pub(crate) fn set_executing(&self, id: Option<u64>) {
        self.set(EXECUTING, id.unwrap_or(0));
        self.step();
    }

    pub(crate) fn executing(&self) -> Option<u64> {
        Some(self.word(EXECUTING)).filter(|id| *id != 0)
    }

    /// The id of a request that has crashed an earlier process.
    pub(crate) fn take_poison_request(&self) -> Option<u64> {
        Some(self.0[POISON_REQUEST].swap(0, Ordering::Relaxed)).filter(|id| *id != 0)
    }

    #[inline]
    pub(crate) fn set_applying(&self, position: Option<Position>) {
        self.set_position(APPLYING, position);
        self.step();
    }

    pub(crate) fn applying(&self) -> Option<Position> {
        self.position(APPLYING)
    }

    /// The record that must not be applied again by this build.
    pub(crate) fn poison(&self) -> Option<Position> {
        self.position(POISON)
    }

    pub(crate) fn is_suspect(&self, index: LogIndex) -> bool {
        self.word(SUSPECT) == index.0
    }

    /// Applies the suspect. The caller keeps other replicas from doing the same.
    pub(crate) fn try_suspect(&self, apply: impl FnOnce()) {
        self.set(EVIDENCE, Evidence::Alone as u64);
        apply();
        [SUSPECT, RETRIALS, EVIDENCE].into_iter().for_each(|at| self.set(at, 0));
    }

    /// The latest ones, in no order.
    pub(crate) fn skips(&self) -> impl Iterator<Item = Skip> {
        (0..(self.word(SKIP_COUNT) as usize).min(SKIPS_MAX)).filter_map(|number| {
            let at = SKIPS + number * SKIP_WORDS;
            Some(Skip { position: self.position(at)?, decided_at: LogIndex(self.word(at + 2)) })
        })
    }

    /// Keeps a decision for replays, which come to its record first. Only the first about a record counts.
    pub(crate) fn add_skip(&self, skip: Skip) {
        if self.skips().all(|known| known.position != skip.position) {
            let count = self.word(SKIP_COUNT);
            let at = SKIPS + (count as usize % SKIPS_MAX) * SKIP_WORDS;
            self.set_position(at, Some(skip.position));
            self.set(at + 2, skip.decided_at.0);
            self.set(SKIP_COUNT, count + 1);
        }
    }

    pub(crate) fn set_saving(&self, step: Saving, is_running: bool) {
        if is_running {
            self.0[SAVING].fetch_or(step as u64, Ordering::Release);
        } else {
            self.0[SAVING].fetch_and(!(step as u64), Ordering::Release);
        }
    }

    /// A checkpoint is complete.
    pub(crate) fn note_saved(&self) {
        self.set(FAILED_SAVES, 0);
    }

    /// How many processes in a row have crashed while they made a checkpoint.
    pub(crate) fn failed_saves(&self) -> u32 {
        u32::try_from(self.word(FAILED_SAVES)).unwrap_or(u32::MAX)
    }

    /// No other replica has stronger evidence against it.
    fn charge(&self, evidence: Evidence) {
        // A trial load goes on while entries are applied.
        let was_loading = self.word(SAVING) & Saving::TrialLoad as u64 != 0;
        if self.applying().is_none() || (was_loading && evidence == Evidence::Present) {
            self.set(FAILED_SAVES, self.failed_saves() as u64 + 1);
        }
        let Some(position) = self.applying() else { return };
        let retrials = if evidence == Evidence::Alone { self.word(RETRIALS) + 1 } else { 0 };
        self.set(SUSPECT, position.index.0);
        self.set(RETRIALS, retrials);
        if evidence == Evidence::Blamed || retrials >= RETRIALS_MAX {
            self.set_position(POISON, Some(position));
        }
    }

    fn evidence(&self) -> Evidence {
        match self.word(EVIDENCE) {
            0 => Evidence::Present,
            1 => Evidence::Alone,
            _ => Evidence::Blamed,
        }
    }

    fn position(&self, at: usize) -> Option<Position> {
        let (index, record) = (LogIndex(self.word(at)), self.word(at + 1) as u32);
        (index.0 != 0).then_some(Position { index, record })
    }

    #[inline]
    fn set_position(&self, at: usize, position: Option<Position>) {
        self.set(at + 1, position.map_or(0, |it| it.record.into()));
        self.set(at, position.map_or(0, |it| it.index.0));
    }

    #[inline]
    fn word(&self, at: usize) -> u64 {
        self.0[at].load(Ordering::Relaxed)
    }

    #[inline]
    fn set(&self, at: usize, value: u64) {
        // In order, because the process may end between two stores.
        self.0[at].store(value, Ordering::Release);
    }
}

/// Decides which of the last process's executors may have caused its end. Called before any replica is opened.
pub(crate) fn judge(markers: &[Marker]) {
    let Some(worst) = markers.iter().map(Marker::evidence).max() else { return };
    for marker in markers {
        if marker.evidence() == worst && (marker.applying().is_some() || marker.word(SAVING) > 0) {
            marker.charge(worst);
        }
        marker.set(APPLYING, 0);
        marker.set(SAVING, 0);
        if marker.executing().is_none() {
            marker.set(EVIDENCE, 0);
        }
    }
}

/// [`judge`] for a data directory. `are_outdated`: its volume may have lost the last writes, as in a reboot.
pub(crate) fn judge_folders(folders: impl Iterator<Item = PathBuf>, are_outdated: bool) {
    let markers: Vec<Marker> = folders.filter_map(|folder| existing(&folder)).collect();
    judge(&markers);
    if are_outdated {
        markers.iter().for_each(|marker| marker.set(BOOT, 0));
    }
}

/// Has the next process try a poison entry again, as another build would.
pub(crate) fn forgive(folder: &Path) {
    existing(folder).inspect(|marker| marker.set(BUILD, 0));
}

fn existing(folder: &Path) -> Option<Marker> {
    folder.join(FILE).exists().then(|| Marker::of_folder(folder).ok()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIFE: Life = Life { boot: 7, build: 5 };

    fn markers<const N: usize>() -> [Marker; N] {
        let markers = std::array::from_fn(|_| Marker::in_memory());
        restart(&markers);
        markers
    }

    fn at(index: u64, record: u32) -> Option<Position> {
        Some(Position { index: LogIndex(index), record })
    }

    fn restart(markers: &[Marker]) {
        judge(markers);
        markers.iter().zip(1..).for_each(|(marker, id)| marker.open(RaftId(id), LIFE));
    }

    #[test]
    fn an_entry_is_poison_only_after_it_has_crashed_alone() {
        let markers: [Marker; 2] = markers();
        let poison = [(); 3].map(|()| {
            if markers[0].is_suspect(LogIndex(11)) {
                markers[0].set(EVIDENCE, Evidence::Alone as u64);
            }
            markers[0].set_applying(at(11, 3));
            markers[1].set_applying(at(25, 0));
            restart(&markers);
            markers.each_ref().map(Marker::poison)
        });
        assert_eq!(poison, [[None, None], [None, None], [at(11, 3), None]]);
        markers[1].try_suspect(|| assert!(markers[1].is_suspect(LogIndex(25))));
        assert!(!markers[1].is_suspect(LogIndex(25)));
    }

    #[test]
    fn a_blamed_entry_is_poison_at_once_and_clears_the_others() {
        let markers: [Marker; 2] = markers();
        markers[0].set_applying(at(11, 0));
        markers[1].set_applying(at(12, 0));
        markers[1].blame();
        restart(&markers);
        assert_eq!(markers.each_ref().map(Marker::poison), [None, at(12, 0)]);
        assert!(!markers[0].is_suspect(LogIndex(11)));
    }

    #[test]
    fn a_request_is_poison_after_its_second_crash() {
        let markers: [Marker; 1] = markers();
        let poison = [7, 9, 9].map(|id| {
            markers[0].set_executing(Some(id));
            restart(&markers);
            markers[0].take_poison_request()
        });
        assert_eq!(poison, [None, None, Some(9)]);
    }

    #[test]
    fn checkpoints_that_end_the_process_are_counted_until_one_succeeds() {
        let markers: [Marker; 2] = markers();
        for failed in 1..=2 {
            markers[0].set_saving(Saving::Serialise, true);
            markers[1].set_saving(Saving::Serialise, true);
            markers[1].set_saving(Saving::Serialise, false);
            restart(&markers);
            assert_eq!(markers.each_ref().map(Marker::failed_saves), [failed, 0]);
        }
        markers[0].note_saved();
        assert_eq!(markers[0].failed_saves(), 0);
    }

    #[test]
    fn an_orderly_stop_forgets_poison_and_a_reboot_also_the_skips() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path().join("shard-1");
        let open = |life| {
            judge_folders([folder.clone()].into_iter(), false);
            let marker = Marker::of_folder(&folder).unwrap();
            marker.open(RaftId(1), life);
            marker
        };
        let found = |marker: Marker| (marker.poison(), marker.skips().count());
        let marker = open(LIFE);
        marker.add_skip(Skip { position: at(11, 0).unwrap(), decided_at: LogIndex(12) });
        marker.set_applying(at(13, 1));
        marker.blame();
        assert_eq!(found(open(LIFE)), (at(13, 1), 1));
        forgive(&folder);
        assert_eq!(found(open(LIFE)), (None, 1));
        assert_eq!(found(open(Life { boot: 8, ..LIFE })), (None, 0));
    }
}
