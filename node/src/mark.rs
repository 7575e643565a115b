//! What an executor is doing, where the death of the process leaves it.
//!
//! Before an executor applies a log entry, and each of its records, it says so in a page of a file: some stores into
//! memory. So the next process knows at what the last one ended, and which record not to try again. A single death says
//! little, since all executors of a process die together; so whoever was at something then tries it once more,
//! alone among those suspected. It counts as the cause if that ends the process again, or if the process could say
//! whose fault it was before it ended (a panic, the watchdog).
//!
//! What becomes of a record that is *feared* is decided by the group: `consensus_loop/impasse.rs`.

use crate::page::{Page, WORDS};
use crate::pauses::Pauses;
use holdfast_consensus::log::side_record::boot_id;
use holdfast_proto::frame::SetAside;
use holdfast_proto::ids::{LogIndex, RaftId, Term};
use std::cell::RefCell;
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Once};

/// The name of the file in a replica's folder.
const FILE: &str = "mark";

/// Records that were not executed are kept in files whose names begin so.
const RECORD_FILE: &str = "set-aside-";
const RECORD_FILES_MAX: usize = 16;
/// Nothing removes these files.
const RECORD_BYTES_MAX: usize = 4 << 20;

/// A record by its place in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(crate) index: LogIndex,
    /// Its number in the entry, or [`Place::ALL`].
    pub(crate) record: u32,
}

impl Place {
    /// Every record of the entry.
    pub(crate) const ALL: u32 = u32::MAX;

    /// If this is what a [`SetAside`] says of a backlog: its first record.
    pub(crate) fn backlog_from(self) -> Option<Self> {
        let Self { index, record } = self;
        Some(Self { index, record: SetAside { index, record }.backlog_from()? })
    }
}

/// How sure it is that an entry ended the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    /// It was being applied.
    Present = 0,
    /// It was, alone of those that had been before.
    Alone = 1,
    /// The process said so.
    Blamed = 2,
    /// The watchdog ended the process for it, and the next one does without what took so long.
    Excused = 3,
}

/// What is known of one entry that no replica should simply apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Note {
    pub(crate) place: Place,
    /// The committed entry that sets it aside; `None`: it ended the process, and nothing is decided.
    pub(crate) decided_at: Option<LogIndex>,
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

// Where the numbers stand.
const RAFT_ID: usize = 0;
/// Of the machine: what was written before a loss of power may be old.
const BOOT: usize = 1;
/// The last entry that was applied in this life.
const APPLIED: usize = 2;
/// The same in any life; [`UNKNOWN`] if that is not known.
const REACHED: usize = 3;
/// The entry that is being applied, if it is beyond [`APPLIED`], and which of its records.
const BUSY: usize = 4;
const RECORD: usize = 5;
/// An [`Evidence`].
const HOW: usize = 6;
/// An entry that was being applied when the last process ended.
const SUSPECT: usize = 7;
/// How many notes were ever taken.
const NOTED: usize = 8;
/// Counts turns of the executor, and reads.
const TURNS: usize = 9;
/// Terms in which the replica led, and how many there ever were.
const LED_COUNT: usize = 10;
const LED: usize = 16;
const LED_MAX: usize = 16;
const NOTES: usize = LED + LED_MAX;
/// Of the program: another one may do better.
const BUILD: usize = 11;
/// A bit while a part of a checkpoint is made, and one while another thread loads a part on trial.
const SAVING: usize = 12;
const MAKING: u64 = 1;
const TRYING: u64 = 2;
/// How often in a row that ended the process.
const FAILED_SAVES: usize = 13;
/// How often the process ended while it tried a suspect that it had once applied.
const RETRIALS: usize = 14;
/// The last entry in which a read of a transaction did not come to an end.
const HURRIED: usize = 15;
/// Such a death is rather somebody's `kill`, and the record may have been answered: to fear it stops the shard.
const RETRIALS_MAX: u64 = 8;
/// Index, record, and the index of the decision.
const NOTE_WORDS: usize = 3;
const NOTES_MAX: usize = (EXECUTING - NOTES) / NOTE_WORDS;
/// The id of the request that a primary executes; 0: none.
const EXECUTING: usize = WORDS - 3;
/// The last one that it executed when its process ended.
const SUSPECT_REQUEST: usize = WORDS - 2;
/// The last one that ended its process for sure, or twice.
const POISON_REQUEST: usize = WORDS - 1;

pub(crate) const UNKNOWN: u64 = u64::MAX;

/// The page of one replica.
#[derive(Clone)]
pub(crate) struct Mark {
    page: Arc<Page>,
    /// Likewise left to the next process.
    pub(crate) pauses: Arc<Pauses>,
}

impl Mark {
    /// That of the replica in `folder`, as the last process left it.
    pub(crate) fn of_folder(folder: &Path) -> std::io::Result<Self> {
        std::fs::create_dir_all(folder)?;
        let page = Arc::new(Page::of_file(&folder.join(FILE))?);
        Ok(Self { page, pauses: Arc::new(Pauses::of_folder(folder)) })
    }

    /// One that is forgotten with the process.
    pub(crate) fn forgetful() -> Self {
        let page = Arc::new(Page::anonymous().expect("the system has a page of memory"));
        Self { page, pauses: Arc::new(Pauses::forgetful()) }
    }

    fn word(&self, at: usize) -> u64 {
        self.page[at].load(Ordering::Relaxed)
    }

    fn set(&self, at: usize, value: u64) {
        // In order: another process may read them.
        self.page[at].store(value, Ordering::Release);
    }

    /// The replica begins to run, from the state after `applied`.
    pub(crate) fn open(&self, raft_id: RaftId, life: Life, applied: LogIndex) {
        if (self.word(RAFT_ID), self.word(BOOT)) != (raft_id.0, life.boot) {
            (0..WORDS).for_each(|at| self.set(at, 0));
            self.set(REACHED, UNKNOWN);
            self.set(RAFT_ID, raft_id.0);
            self.set(BOOT, life.boot);
        }
        if self.word(BUILD) != life.build {
            self.set(BUILD, life.build);
            self.set(SUSPECT, 0);
            self.set(FAILED_SAVES, 0);
            let notes = self.notes();
            self.set(NOTED, 0);
            notes.into_iter().filter(|note| note.decided_at.is_some()).for_each(|n| self.note(n));
        }
        if let Some(id) = self.executing() {
            let is_sure = self.evidence() == Evidence::Blamed || self.word(SUSPECT_REQUEST) == id;
            self.set(if is_sure { POISON_REQUEST } else { SUSPECT_REQUEST }, id);
        }
        self.set(EXECUTING, 0);
        self.set(BUSY, 0);
        self.set(HOW, 0);
        self.set(APPLIED, applied.0);
    }

    /// A primary executes the request with this id from now on; 0: it is done with it.
    #[inline]
    pub(crate) fn execute(&self, id: u64) {
        self.set(EXECUTING, id);
        self.turn();
    }

    pub(crate) fn executing(&self) -> Option<u64> {
        Some(self.word(EXECUTING)).filter(|id| *id != 0)
    }

    /// The id of a request that has ended an earlier process, and is to be refused.
    pub(crate) fn take_poison(&self) -> Option<u64> {
        let id = self.word(POISON_REQUEST);
        self.set(POISON_REQUEST, 0);
        Some(id).filter(|id| *id != 0)
    }

    /// The replica goes on with its log under another id, and can still tell what it has answered.
    pub(crate) fn pass_on(&self, former: RaftId, raft_id: RaftId) {
        if self.word(RAFT_ID) == former.0 {
            self.set(RAFT_ID, raft_id.0);
        }
    }

    /// The next process tries again what is feared, as another build would.
    fn forgive(&self) {
        self.set(BUILD, 0);
    }

    /// The last entry that this replica has applied in any life, or [`UNKNOWN`].
    pub(crate) fn reached(&self) -> u64 {
        self.word(REACHED)
    }

    /// The same of a replica that is not opened.
    pub(crate) fn reached_by(&self, raft_id: RaftId, life: Life) -> u64 {
        let is_its = (self.word(RAFT_ID), self.word(BOOT)) == (raft_id.0, life.boot);
        if is_its { self.reached() } else { UNKNOWN }
    }

    /// An entry is being applied, from its first record on. `reached`: the last one that ever was.
    pub(crate) fn enter(&self, index: LogIndex, reached: LogIndex) {
        self.set(REACHED, reached.0);
        self.set(RECORD, 0);
        self.set(BUSY, index.0);
    }

    pub(crate) fn record(&self, number: u32) {
        self.set(RECORD, number.into());
    }

    /// This is the last entry that was ever applied now; its answers may leave.
    pub(crate) fn reach(&self, index: LogIndex) {
        self.set(REACHED, index.0);
    }

    /// The entry is done with.
    pub(crate) fn leave(&self, index: LogIndex) {
        self.set(APPLIED, index.0);
    }

    /// The executor does something else.
    pub(crate) fn turn(&self) {
        self.set(TURNS, self.word(TURNS).wrapping_add(1));
    }

    /// Changes with each thing that the executor does.
    pub(crate) fn doing(&self) -> u64 {
        let words = [TURNS, APPLIED, BUSY, RECORD].map(|at| self.word(at));
        words.iter().fold(0, |sum: u64, word| {
            sum.rotate_left(16) ^ word.wrapping_mul(0x9e37_79b9_7f4a_7c15)
        })
    }

    /// What is being applied.
    pub(crate) fn busy(&self) -> Option<Place> {
        let index = self.word(BUSY);
        let record = u32::try_from(self.word(RECORD)).unwrap_or(Place::ALL);
        (index > self.word(APPLIED)).then_some(Place { index: LogIndex(index), record })
    }

    /// A part of a checkpoint is being made from now on, or was made.
    pub(crate) fn save(&self, begins: bool) {
        self.set_saving(MAKING, begins);
    }

    /// The same for its trial ([`crate::trial_load`]).
    pub(crate) fn try_load(&self, begins: bool) {
        self.set_saving(TRYING, begins);
    }

    fn set_saving(&self, bit: u64, on: bool) {
        if on {
            self.page[SAVING].fetch_or(bit, Ordering::Release);
        } else {
            self.page[SAVING].fetch_and(!bit, Ordering::Release);
        }
    }

    /// A checkpoint is whole.
    pub(crate) fn saved(&self) {
        self.set(FAILED_SAVES, 0);
    }

    /// How many processes in a row ended while they made a checkpoint.
    pub(crate) fn failed_saves(&self) -> u32 {
        u32::try_from(self.word(FAILED_SAVES)).unwrap_or(u32::MAX)
    }

    /// What is being applied ends the process now.
    pub(crate) fn blame(&self) {
        self.set(HOW, Evidence::Blamed as u64);
    }

    /// What is being applied has taken too long. `reads`: perhaps for those, which the next executor can do without; then
    /// the record is not to be feared.
    pub(crate) fn blame_for_slowness(&self, reads: bool) {
        if !reads {
            return self.blame();
        }
        self.set(HURRIED, self.word(BUSY));
        self.set(HOW, Evidence::Excused as u64);
    }

    /// Up to which entry transactions do without their slow reads, for a replica that goes on after `applied`. Whatever is in
    /// its log may be of the same kind, and cost a process each.
    pub(crate) fn hurried_until(&self, applied: LogIndex, log_end: LogIndex) -> LogIndex {
        let hurried = LogIndex(self.word(HURRIED));
        if hurried > applied { hurried.max(log_end) } else { LogIndex(0) }
    }

    /// What this executor was at when the last process ended. It is to be tried once more, alone.
    pub(crate) fn suspect(&self) -> Option<LogIndex> {
        Some(LogIndex(self.word(SUSPECT))).filter(|index| index.0 > 0)
    }

    /// The suspect is tried.
    pub(crate) fn try_alone(&self) {
        self.set(HOW, Evidence::Alone as u64);
    }

    /// If a suspect is being tried, that rests from now on until [`Mark::try_alone`].
    pub(crate) fn interrupt_trial(&self) -> bool {
        let is_tried = self.evidence() == Evidence::Alone;
        if is_tried {
            self.set(HOW, Evidence::Present as u64);
        }
        is_tried
    }

    /// It did nothing.
    pub(crate) fn acquit(&self) {
        self.set(SUSPECT, 0);
        self.set(HOW, 0);
        self.set(RETRIALS, 0);
    }

    /// The latest notes.
    pub(crate) fn notes(&self) -> Vec<Note> {
        let count = (self.word(NOTED) as usize).min(NOTES_MAX);
        let note = |number: usize| {
            let at = NOTES + number * NOTE_WORDS;
            let index = LogIndex(self.word(at));
            let record = u32::try_from(self.word(at + 1)).unwrap_or(Place::ALL);
            let decided_at = Some(LogIndex(self.word(at + 2))).filter(|at| at.0 > 0);
            Note { place: Place { index, record }, decided_at }
        };
        (0..count).map(note).collect()
    }

    /// Whether this entry was in the log already when a record was set aside.
    pub(crate) fn was_decided_after(&self, index: LogIndex) -> bool {
        let is_deadly = |note: &Note| note.place.backlog_from().is_none();
        self.notes().iter().any(|note| note.decided_at > Some(index) && is_deadly(note))
    }

    /// Whether this entry or a later one is known to set anything aside, or to put it off.
    pub(crate) fn has_decision_from(&self, index: LogIndex) -> bool {
        self.notes().iter().any(|note| note.decided_at >= Some(index))
    }

    /// The replica leads in this term.
    pub(crate) fn lead(&self, term: Term) {
        let count = self.word(LED_COUNT);
        self.set(LED + count as usize % LED_MAX, term.0);
        self.set(LED_COUNT, count + 1);
    }

    /// The last terms in which it led.
    pub(crate) fn led(&self) -> impl Iterator<Item = Term> {
        let count = (self.word(LED_COUNT) as usize).min(LED_MAX);
        (0..count).map(|number| Term(self.word(LED + number)))
    }

    pub(crate) fn note(&self, note: Note) {
        if self.notes().contains(&note) {
            return;
        }
        let count = self.word(NOTED);
        let at = NOTES + (count as usize % NOTES_MAX) * NOTE_WORDS;
        self.set(at, note.place.index.0);
        self.set(at + 1, note.place.record.into());
        self.set(at + 2, note.decided_at.map_or(0, |at| at.0));
        self.set(NOTED, count + 1);
    }

    /// It was at work when the process ended.
    fn is_at_work(&self) -> bool {
        self.busy().is_some() || self.word(SAVING) > 0
    }

    /// What it was at may be the cause.
    fn suspect_or_fear(&self, evidence: Evidence) {
        // A trial goes on while entries are applied.
        let was_trying = evidence == Evidence::Present && self.word(SAVING) & TRYING != 0;
        if was_trying || (self.busy().is_none() && evidence != Evidence::Excused) {
            self.set(FAILED_SAVES, self.word(FAILED_SAVES) + 1);
        }
        match self.busy() {
            None => {}
            Some(_) if evidence == Evidence::Excused => {}
            Some(place) if evidence == Evidence::Present => self.set(SUSPECT, place.index.0),
            Some(place) if evidence == Evidence::Alone && self.is_tried_again(place.index) => {
                self.set(RETRIALS, self.word(RETRIALS) + 1);
                self.set(HOW, Evidence::Present as u64);
            }
            Some(place) => {
                self.note(Note { place, decided_at: None });
                self.acquit();
            }
        }
    }

    fn is_tried_again(&self, index: LogIndex) -> bool {
        (index.0..UNKNOWN).contains(&self.reached()) && self.word(RETRIALS) < RETRIALS_MAX
    }

    fn evidence(&self) -> Evidence {
        match self.word(HOW) {
            0 => Evidence::Present,
            1 => Evidence::Alone,
            3 => Evidence::Excused,
            _ => Evidence::Blamed,
        }
    }
}

/// Judges what the executors of the last process left, before any of this one begins.
pub(crate) fn judge(marks: &[Mark]) {
    let at_work: Vec<&Mark> = marks.iter().filter(|mark| mark.is_at_work()).collect();
    let Some(worst) = at_work.iter().map(|mark| mark.evidence()).max() else { return };
    for mark in at_work {
        if mark.evidence() == worst {
            mark.suspect_or_fear(worst);
        }
        mark.set(BUSY, 0);
        mark.set(SAVING, 0);
    }
}

/// The same with all replicas of a data directory. `are_old`: their volume may have lost what was last written, so they
/// are forgotten as after a loss of power.
pub(crate) fn judge_folders(folders: impl Iterator<Item = std::path::PathBuf>, are_old: bool) {
    let with_mark = folders.filter(|folder| folder.join(FILE).exists());
    let marks: Vec<Mark> = with_mark.filter_map(|folder| Mark::of_folder(&folder).ok()).collect();
    judge(&marks);
    if are_old {
        marks.iter().for_each(|mark| mark.set(BOOT, 0));
    }
}

/// An operator has ended the process, and may be removing what ended earlier ones: too little memory, above all.
pub(crate) fn forgive_folders(folders: impl Iterator<Item = std::path::PathBuf>) {
    for folder in folders {
        crate::loads::forgive(&folder);
        crate::loads::forgive(&folder.join(crate::loads::KEEPING));
        crate::loads::forgive(&folder.join(crate::loads::RESTORING));
        if folder.join(FILE).exists()
            && let Ok(mark) = Mark::of_folder(&folder)
        {
            mark.forgive();
        }
    }
}

/// Keeps the bytes of a record that was not executed, for whoever looks for the bug; says where.
pub(crate) fn keep_record(folder: &Path, place: Place, record: &[u8]) -> String {
    let kept = || {
        let others = std::fs::read_dir(folder)?.filter_map(Result::ok);
        let is_one = |entry: &std::fs::DirEntry| {
            entry.file_name().to_string_lossy().starts_with(RECORD_FILE)
        };
        if others.filter(is_one).count() >= RECORD_FILES_MAX {
            return Ok(None);
        }
        let path = folder.join(format!("{RECORD_FILE}{}-{}", place.index.0, place.record));
        let mut options = std::fs::OpenOptions::new();
        // Users' data: for this user's eyes.
        let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(&path)?;
        file.write_all(&record[..record.len().min(RECORD_BYTES_MAX)]).map(|()| Some(path))
    };
    match kept() {
        Ok(Some(path)) if record.len() > RECORD_BYTES_MAX => {
            format!("its beginning is kept in {}", path.display())
        }
        Ok(Some(path)) => format!("it is kept in {}", path.display()),
        Ok(None) => format!("{RECORD_FILES_MAX} others are kept already"),
        Err(error) => {
            let error: std::io::Error = error;
            format!("it could not be kept: {error}")
        }
    }
}

thread_local! {
    static OWN: RefCell<Option<Mark>> = const { RefCell::new(None) };
}

/// A panic of this thread is from now on blamed on what the mark says.
pub(crate) fn blame_panics_on(mark: Option<&Mark>) {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let former = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            // Not while the thread ends; then nothing is being applied.
            let _ = OWN.try_with(|own| {
                if let Ok(own) = own.try_borrow()
                    && let Some(mark) = &*own
                {
                    mark.blame();
                }
            });
            former(info);
            crate::attempt::abandon_own();
        }));
    });
    OWN.with(|own| *own.borrow_mut() = mark.cloned());
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIFE: Life = Life { boot: 7, build: 5 };

    fn marks<const N: usize>() -> [Mark; N] {
        std::array::from_fn(|at| {
            let mark = Mark::forgetful();
            mark.open(RaftId(at as u64 + 1), LIFE, LogIndex(10));
            mark
        })
    }

    fn place(index: u64, record: u32) -> Place {
        Place { index: LogIndex(index), record }
    }

    /// The next process opens what the last one left.
    fn again(marks: &[Mark]) {
        judge(marks);
        for (mark, id) in marks.iter().zip(1..) {
            mark.open(RaftId(id), LIFE, LogIndex(10));
        }
    }

    #[test]
    fn who_was_at_work_when_the_process_ended_is_tried_alone_before_it_is_feared() {
        let marks: [Mark; 3] = marks();
        marks[0].enter(LogIndex(11), LogIndex(10));
        marks[0].record(3);
        marks[1].enter(LogIndex(25), LogIndex(10));
        marks[2].enter(LogIndex(11), LogIndex(10));
        marks[2].leave(LogIndex(11));
        again(&marks);
        let suspects: Vec<_> = marks.iter().map(Mark::suspect).collect();
        assert_eq!(suspects, [Some(LogIndex(11)), Some(LogIndex(25)), None]);
        // The second one is innocent, and the first is tried while the third is at something else.
        marks[1].try_alone();
        marks[1].enter(LogIndex(25), LogIndex(10));
        marks[1].leave(LogIndex(25));
        marks[1].acquit();
        marks[0].try_alone();
        marks[0].enter(LogIndex(11), LogIndex(10));
        marks[0].record(3);
        marks[2].enter(LogIndex(12), LogIndex(10));
        again(&marks);
        assert_eq!(marks[0].notes(), [Note { place: place(11, 3), decided_at: None }]);
        assert!(marks.iter().all(|mark| mark.suspect().is_none()));
        assert!(marks[1].notes().is_empty() && marks[2].notes().is_empty());
    }

    #[test]
    fn what_was_once_applied_is_feared_only_after_many_deaths() {
        let marks: [Mark; 1] = marks();
        let feared_after = (1..20).find(|_| {
            if marks[0].suspect().is_some() {
                marks[0].try_alone();
            }
            marks[0].enter(LogIndex(11), LogIndex(15));
            again(&marks);
            !marks[0].notes().is_empty()
        });
        assert_eq!(feared_after, Some(2 + RETRIALS_MAX));
    }

    #[test]
    fn a_read_that_can_be_left_out_is_not_feared() {
        let marks: [Mark; 2] = marks();
        // Nor is what another shard tries just then.
        marks[1].try_alone();
        marks[1].enter(LogIndex(11), LogIndex(10));
        let until = |applied| marks[0].hurried_until(LogIndex(applied), LogIndex(20)).0;
        assert_eq!(until(10), 0);
        marks[0].try_alone();
        marks[0].enter(LogIndex(11), LogIndex(10));
        marks[0].blame_for_slowness(true);
        again(&marks);
        assert!(marks.iter().all(|mark| mark.notes().is_empty()));
        assert_eq!([10, 11].map(until), [20, 0]);
    }

    #[test]
    fn what_is_feared_is_tried_again_after_an_orderly_end() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path().join("shard-1");
        let marks = [Mark::of_folder(&folder).unwrap()];
        again(&marks);
        let decided = Note { place: place(11, 0), decided_at: Some(LogIndex(12)) };
        marks[0].note(decided);
        marks[0].note(Note { place: place(13, 0), decided_at: None });
        again(&marks);
        assert_eq!(marks[0].notes().len(), 2);
        forgive_folders([folder].into_iter());
        again(&marks);
        assert_eq!(marks[0].notes(), [decided]);
    }

    #[test]
    fn checkpoints_that_end_the_process_are_counted_until_one_succeeds() {
        let marks: [Mark; 2] = marks();
        for failed in 1..=2 {
            marks[0].save(true);
            marks[1].save(true);
            marks[1].save(false);
            again(&marks);
            assert_eq!((marks[0].failed_saves(), marks[1].failed_saves()), (failed, 0));
        }
        again(&marks);
        assert_eq!(marks[0].failed_saves(), 2);
        marks[0].saved();
        assert_eq!(marks[0].failed_saves(), 0);
    }

    #[test]
    fn a_panic_names_its_cause_at_once() {
        let marks: [Mark; 2] = marks();
        marks[0].enter(LogIndex(11), LogIndex(10));
        let mark = marks[1].clone();
        let panicked = std::thread::spawn(move || {
            blame_panics_on(Some(&mark));
            mark.enter(LogIndex(12), LogIndex(10));
            panic!("as a test wants it");
        });
        assert!(panicked.join().is_err());
        again(&marks);
        assert_eq!((marks[0].suspect(), marks[0].notes()), (None, vec![]));
        assert_eq!(marks[1].notes(), [Note { place: place(12, 0), decided_at: None }]);
    }

    #[test]
    fn another_build_tries_again_what_is_not_decided() {
        let mark = Mark::forgetful();
        mark.open(RaftId(1), LIFE, LogIndex(10));
        let note = |index, decided_at| Note { place: place(index, 0), decided_at };
        mark.note(note(11, None));
        mark.note(note(12, Some(LogIndex(13))));
        mark.open(RaftId(1), LIFE, LogIndex(10));
        assert_eq!(mark.notes().len(), 2);
        mark.open(RaftId(1), Life { build: 6, ..LIFE }, LogIndex(10));
        assert_eq!(mark.notes(), [note(12, Some(LogIndex(13)))]);
    }

    #[test]
    fn a_mark_outlives_the_process_but_no_loss_of_power_and_no_replica() {
        let folder = tempfile::tempdir().unwrap();
        let open = |raft_id, life| {
            let mark = Mark::of_folder(folder.path()).unwrap();
            mark.open(RaftId(raft_id), life, LogIndex(10));
            mark
        };
        let note = |index| Note { place: place(index, 1), decided_at: Some(LogIndex(index + 1)) };
        let mark = open(1, LIFE);
        assert_eq!(mark.reached(), UNKNOWN);
        mark.enter(LogIndex(11), LogIndex(10));
        mark.reach(LogIndex(11));
        mark.leave(LogIndex(11));
        for index in 0..=NOTES_MAX as u64 {
            mark.note(note(index));
        }
        drop(mark);
        let mark = open(1, LIFE);
        assert_eq!((mark.reached(), mark.notes().len()), (11, NOTES_MAX));
        assert_eq!(mark.notes()[0], note(NOTES_MAX as u64), "the oldest made room");
        let rebooted = Life { boot: 8, ..LIFE };
        for (raft_id, life) in [(1, rebooted), (2, rebooted)] {
            let mark = open(raft_id, life);
            assert_eq!((mark.reached(), mark.notes()), (UNKNOWN, vec![]));
            mark.reach(LogIndex(11));
        }
    }
}
