//! The log store on disk: raft-engine, one append-only stream for all groups.
//!
//! Recycling of files is off (it leaks them after each SIGKILL, tikv/raft-engine#407), files are
//! 64 MiB, and space is given back by [`LogStore::purger`] from outside. A damaged tail is cut at
//! open; whether acknowledged entries were in it is for [`super::side_record`] to find out. A failed
//! write or sync ends the process (see [`holdfast_platform::durable`]).
//!
//! Each installed snapshot moves a group to a new *generation*, a group of its own for raft-engine.
//! So no entry of a longer, divergent log can survive behind the snapshot.

mod damage;
mod long_reads;
mod purge;
mod torn;

use holdfast_proto::v1::{BaseRecord, HardRecord};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};

use holdfast_proto::ids::{LogIndex, RaftId, ShardId, Term};
use prost::Message as _;
use raft_engine::{Command, Config, LogBatch, MessageExt, ReadableSize, RecoveryMode};

use self::purge::Purge;
use super::failed_sync;
use super::files::{APPENDED, BAD_SECTOR_ERROR, LogFiles, is_bad_sector};
use super::open_files::OpenFiles;
use super::writer::NOW_BYTES_MAX;
use super::{LogError, LogReader, LogStore, LogSyncer, LogWrite, Purger};
use crate::state::{CheckpointMeta, Entry, HardState, Recovery, StoredState};
use holdfast_platform::durable;
use holdfast_platform::faults::{self, Point};
use holdfast_platform::power;
use holdfast_platform::room::Room;

type Engine = raft_engine::Engine<LogFiles>;

/// Key of [`HardRecord`].
const HARD: &[u8] = b"h";
/// Key of [`BaseRecord`].
const BASE: &[u8] = b"b";
/// A group of raft-engine that only exists to write something when there is nothing to write:
/// raft-engine does not sync an empty batch. No shard has this number.
const SYNC_GROUP: u64 = u64::MAX;

/// Writes are joined up to so many bytes of entries. raft-engine reads a block whole, whichever group asks for a part of it.
const BLOCK_BYTES: usize = 32 << 10;
/// The buffer of a longer block is not used again.
const KEPT_BYTES_MAX: usize = 2 << 20;

/// Entries are checked only when they are read, and Raft ends the process if it cannot have one. This file tells the
/// next process.
const DAMAGE: &str = "damage";
/// How that begins if only an entry is damaged, so that the log opens.
const DAMAGED_ENTRY: &str = "an entry cannot be read: ";
const HOLE: &str = "its files do not follow on each other: ";
/// Beside a log that was given up: why.
const REASON: &str = "reason";

struct Entries;

impl MessageExt for Entries {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

type Groups = Arc<Mutex<BTreeMap<ShardId, Group>>>;

#[derive(Clone)]
struct Group {
    generation: u32,
    base: BaseRecord,
}

impl Group {
    /// False for the mark that [`LogStore::destroy`] leaves.
    fn in_use(&self) -> bool {
        self.base.raft_id != 0
    }
}

/// Space and recovery options.
#[derive(Clone, Debug)]
pub struct RaftEngineOptions {
    /// Target size of one file, bytes; default 64 MiB.
    pub file_bytes: u64,
    /// Size of the log from which [`LogStore::purger`] rewrites and deletes; default 512 MiB.
    pub purge_bytes: u64,
}

impl RaftEngineOptions {
    /// What nodes run with, and less on a small disk.
    pub fn for_disk(room: &Room) -> Self {
        let Self { file_bytes, purge_bytes } = Self::default();
        Self {
            file_bytes: room.at_most_for_log(file_bytes, 64).max(1 << 20),
            purge_bytes: room.at_most_for_log(purge_bytes, 8),
        }
    }
}

impl Default for RaftEngineOptions {
    fn default() -> Self {
        Self { file_bytes: 64 << 20, purge_bytes: 512 << 20 }
    }
}

/// Logs of all groups of one process in one directory.
pub struct RaftEngineStore {
    /// Index and term of last entries that are too long to be read for that. Groups are loaded each time that they are archived.
    long_ends: BTreeMap<ShardId, (u64, u64)>,
    /// Empty between writes; kept for its buffer.
    spare: Option<LogBatch>,
    dir: PathBuf,
    engine: Arc<Engine>,
    groups: Groups,
    /// How far the newest file is full, and where another one is begun.
    end: Arc<AtomicU64>,
    file_bytes: u64,
    purge: Arc<Purge>,
    open: Arc<OpenFiles>,
    /// A log's last entry may be damaged then; it has the term 0.
    given_up: bool,
}

impl RaftEngineStore {
    /// Opens or creates the log in `dir`, which no other process may have open.
    pub fn open(dir: &Path, options: &RaftEngineOptions) -> Result<Self, LogError> {
        let text = dir
            .to_str()
            .ok_or_else(|| LogError::Corrupt(format!("{} is not UTF-8", dir.display())))?;
        std::fs::create_dir_all(dir)?;
        let config = Config {
            dir: text.to_owned(),
            recovery_mode: RecoveryMode::TolerateTailCorruption,
            // Parallel recovery had false alarms (tikv/raft-engine#250).
            recovery_threads: 1,
            enable_log_recycle: false,
            target_file_size: ReadableSize(options.file_bytes),
            purge_threshold: ReadableSize(options.purge_bytes.max(options.file_bytes)),
            // Values are the users' own: compressing them again costs more than it saves.
            batch_compression_threshold: ReadableSize(0),
            ..Config::default()
        };
        super::files::check_names(dir)?;
        power::lose_unsynced(dir)?;
        if let Ok(damage) = std::fs::read_to_string(dir.join(DAMAGE)) {
            // Once: who has no other log may not need that entry.
            std::fs::remove_file(dir.join(DAMAGE))?;
            // A full disk or a loss of power may have left only a part of it. Any damage is found again.
            let is_hole = damage.starts_with(HOLE);
            let known = damage.strip_prefix(DAMAGED_ENTRY).unwrap_or(&damage);
            let entry = || format!("{DAMAGED_ENTRY}{known}");
            return Err(LogError::Corrupt(if is_hole { damage.clone() } else { entry() }));
        }
        if failed_sync::is_noted(dir)? {
            failed_sync::write_anew(log_files(dir)?)?;
        }
        // All are mended, also behind one that is beyond that: the log may be read for `holdfast recover`.
        let checked: Vec<_> = log_files(dir)?.iter().map(|path| check_header(path)).collect();
        checked.into_iter().collect::<Result<(), _>>()?;
        let files = LogFiles::expecting(log_files(dir)?);
        let (end, open) = (Arc::clone(&files.end), Arc::clone(&files.open));
        let old_one_cut = Arc::clone(&files.old_one_cut);
        let engine = noting_damage(dir, || Engine::open_with_file_system(config, Arc::new(files)));
        if old_one_cut.load(Ordering::Relaxed) {
            return Err(LogError::Corrupt("the end of an older file is damaged".to_owned()));
        }
        let engine = Arc::new(engine.map_err(engine_error)?);
        let groups = load_groups(&engine)?;
        let (dir, groups) = (dir.to_owned(), Arc::new(Mutex::new(groups)));
        let RaftEngineOptions { file_bytes, purge_bytes } = *options;
        let purge = Arc::new(Purge::new(Arc::clone(&engine), dir.clone(), purge_bytes));
        Ok(Self {
            dir,
            engine,
            groups,
            end,
            file_bytes,
            purge,
            open,
            given_up: false,
            long_ends: BTreeMap::new(),
            spare: None,
        })
    }

    /// Moves the files of a log that cannot be read to the folder `aside`. Its replicas must have been condemned.
    pub fn give_up(dir: &Path, aside: &Path, why: &LogError) -> std::io::Result<()> {
        // A full disk must not keep the node from starting.
        if let LogError::Corrupt(reason) = why
            && let Err(error) =
                holdfast_platform::durable::replace(&aside.join(REASON), reason.as_bytes())
        {
            tracing::error!(%error, "the discarded log will not be read");
        }
        durable::move_into(aside, &log_files(dir)?)?;
        forget_damage(dir)?;
        File::open(dir)?.sync_all()
    }

    /// Whether opening or loading has failed only for an entry that cannot be read.
    pub fn is_damaged_entry(error: &LogError) -> bool {
        matches!(error, LogError::Corrupt(damage) if damage.starts_with(DAMAGED_ENTRY))
    }

    /// Opens a log that was given up, to read what can be. `None`: it had other damage than an entry's, at which
    /// raft-engine may end the process.
    pub fn open_given_up(aside: &Path) -> Result<Option<Self>, LogError> {
        if !std::fs::read_to_string(aside.join(REASON))
            .is_ok_and(|it| it.starts_with(DAMAGED_ENTRY))
        {
            return Ok(None);
        }
        match Self::open(aside, &RaftEngineOptions::default()) {
            Err(error) if Self::is_damaged_entry(&error) => Self::open_given_up(aside),
            Err(LogError::Corrupt(_)) => {
                std::fs::remove_file(aside.join(REASON))?;
                Ok(None)
            }
            Err(error) => Err(error),
            Ok(mut store) => {
                store.given_up = true;
                Ok(Some(store))
            }
        }
    }

    fn add(&self, batch: &mut LogBatch, write: &LogWrite) -> Result<(), LogError> {
        let mut groups = lock(&self.groups);
        let group = groups
            .entry(write.shard)
            .or_insert_with(|| Group { generation: 0, base: BaseRecord::default() });
        let mut base_changed = false;
        if let Some(meta) = &write.reset {
            if group.generation > 0 {
                batch.add_command(group_id(write.shard, group.generation), Command::Clean);
            }
            group.generation += 1;
            let former = std::mem::take(&mut group.base);
            group.base = BaseRecord {
                raft_id: write.raft_id.0,
                truncated_index: meta.index.0,
                truncated_term: meta.term.0,
                recovery: former.recovery,
                floor_term: former.floor_term,
                floor_index: former.floor_index,
                ..Default::default()
            };
            set_checkpoint(&mut group.base, meta);
            base_changed = true;
        }
        if group.generation == 0 {
            return Err(LogError::Corrupt(format!(
                "the first write of {} is not its start",
                write.shard
            )));
        }
        let id = group_id(write.shard, group.generation);
        if let Some(first) = write.entries.first() {
            // raft-engine forgets a truncation with the file that holds it. If that left no entry, a restart brings
            // rewritten ones back, and this one would not follow on them.
            if first.index == group.base.truncated_index + 1 {
                batch.add_command(id, Command::Compact { index: first.index });
            }
            batch.add_entries::<Entries>(id, &write.entries).map_err(engine_error)?;
            for long in write.entries.iter().filter(|it| it.data.len() >= long_reads::LONG_BYTES) {
                group.base.long_index = long.index;
                group.base.long_bytes = group.base.long_bytes.max(long.data.len() as u64);
                base_changed = true;
            }
        }
        if let Some(hs) = write.hard_state {
            let record = HardRecord { term: hs.term.0, vote: hs.vote.0, commit: hs.commit.0 };
            put(batch, id, HARD, record.encode_to_vec())?;
        }
        if let Some(meta) = &write.checkpoint {
            // Another one than before where a group is founded anew.
            group.base.raft_id = write.raft_id.0;
            set_checkpoint(&mut group.base, meta);
            base_changed = true;
        }
        if let Some((index, term)) = write.truncate {
            group.base.truncated_index = index.0;
            group.base.truncated_term = term.0;
            if index.0 >= group.base.long_index {
                (group.base.long_index, group.base.long_bytes) = (0, 0);
            }
            base_changed = true;
            // raft-engine keeps `index` and later.
            batch.add_command(id, Command::Compact { index: index.0 + 1 });
        }
        if let Some(recovery) = write.recovery {
            group.base.recovery = recovery.number;
            group.base.floor_term = recovery.floor.0.0;
            group.base.floor_index = recovery.floor.1.0;
            base_changed = true;
        }
        if base_changed {
            put(batch, id, BASE, group.base.encode_to_vec())?;
        }
        Ok(())
    }
}

fn forget_damage(dir: &Path) -> std::io::Result<()> {
    match std::fs::remove_file(dir.join(DAMAGE)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Opens a log. If its files do not follow on each other, as when an old copy was put over it, raft-engine panics on
/// a thread of its own, which ends the process. The next one is told. Likewise when a rewrite that it is ordered meets a
/// damaged entry.
fn noting_damage<T>(dir: &Path, open: impl FnOnce() -> T) -> T {
    static OPENING: Mutex<Option<PathBuf>> = Mutex::new(None);
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    static HOOK: Once = Once::new();
    let opening = || OPENING.lock().unwrap_or_else(PoisonError::into_inner);
    HOOK.call_once(|| {
        let former = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let text = panic.payload_as_str().unwrap_or_default();
            // No other reason: a lack of threads must not condemn a log.
            if (text.ends_with("has a hole") || text.starts_with("attempt to overwrite compacted"))
                && let Some(dir) = opening().take()
            {
                let damage = format!("{HOLE}{text}");
                tracing::error!("the log is damaged, {damage}; the next start goes on from that");
                // Or the next one finds it again.
                let _ = std::fs::write(dir.join(DAMAGE), damage);
            } else if let Some((_, damage)) =
                text.split_once("`Err` value: Corruption").or_else(|| {
                    text.split_once(&format!("`Err` value: Io(Os {{ code: {BAD_SECTOR_ERROR},"))
                })
                && let Some(dir) = opening().take()
            {
                note_damaged_entry(&dir, damage);
            }
            former(panic);
        }));
    });
    let _alone = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    *opening() = Some(dir.to_owned());
    let opened = open();
    *opening() = None;
    opened
}

impl LogStore for RaftEngineStore {
    fn load(&mut self, shard: ShardId) -> Result<Option<StoredState>, LogError> {
        let group = lock(&self.groups).get(&shard).cloned();
        let Some(group) = group.filter(Group::in_use) else {
            return Ok(None);
        };
        let id = group_id(shard, group.generation);
        let hard = match self.engine.get(id, HARD) {
            Some(bytes) => HardRecord::decode(&*bytes)
                .map_err(|e| LogError::Corrupt(format!("hard state of {shard}: {e}")))?,
            None => HardRecord::default(),
        };
        let base = &group.base;
        let truncated = (LogIndex(base.truncated_index), Term(base.truncated_term));
        let last = match self.engine.last_index(id) {
            Some(last) if last > truncated.0.0 => {
                let term = match self.term_of_last(shard, id, last) {
                    Ok(Some(term)) => Some(term).filter(|term| *term >= truncated.1.0),
                    Ok(None) => return Err(LogError::Corrupt(format!("last entry of {shard}"))),
                    Err(raft_engine::Error::Corruption(_)) if last == base.checkpoint_index => {
                        Some(base.checkpoint_term)
                    }
                    Err(raft_engine::Error::Io(error))
                        if last == base.checkpoint_index && is_bad_sector(&error) =>
                    {
                        Some(base.checkpoint_term)
                    }
                    Err(raft_engine::Error::Corruption(_)) if self.given_up => Some(0),
                    Err(raft_engine::Error::Corruption(damage)) => {
                        return Err(LogError::Corrupt(format!("{DAMAGED_ENTRY}{damage}")));
                    }
                    Err(error) => return Err(engine_error(error)),
                };
                // An earlier term: it was overwritten, and came back when the truncation was forgotten (see `add`).
                term.map_or(truncated, |term| (LogIndex(last), Term(term)))
            }
            _ => truncated,
        };
        if let Some(first) = self.engine.first_index(id)
            && last.0 > truncated.0
            && first > truncated.0.0 + 1
        {
            return Err(LogError::Corrupt(format!(
                "the log of {shard} starts at {first}, expected {}",
                truncated.0.0 + 1
            )));
        }
        Ok(Some(StoredState {
            raft_id: RaftId(base.raft_id),
            hard_state: HardState {
                term: Term(hard.term),
                vote: RaftId(hard.vote),
                commit: LogIndex(hard.commit),
            },
            checkpoint: CheckpointMeta {
                index: LogIndex(base.checkpoint_index),
                term: Term(base.checkpoint_term),
                membership: base.membership.clone().unwrap_or_default(),
                recovery: base.checkpoint_recovery,
            },
            truncated,
            last,
            recovery: Recovery {
                number: base.recovery,
                floor: (Term(base.floor_term), LogIndex(base.floor_index)),
            },
        }))
    }

    fn shards(&mut self) -> Vec<ShardId> {
        let groups = lock(&self.groups);
        let in_use = groups.iter().filter(|(_, group)| group.in_use());
        in_use.map(|(shard, _)| *shard).collect()
    }

    fn write(&mut self, batch: &[LogWrite], sync: bool) -> Result<(), LogError> {
        let sync = sync || batch.iter().any(|w| w.sync);
        let mut out = self.spare.take().unwrap_or_default();
        let (mut joined, mut longest) = (0, 0);
        for write in batch {
            let bytes: usize = write.entries.iter().map(|entry| entry.data.len()).sum();
            if joined > 0 && bytes > 0 && joined + bytes > self.block_bytes() {
                // The sync of the last one covers this: a full file is synced before the next is begun.
                self.engine.write(&mut out, false).map_err(engine_error)?;
                joined = 0;
            }
            joined += bytes;
            longest = longest.max(joined);
            self.add(&mut out, write)?;
            if write.reset.is_some() || !write.entries.is_empty() {
                self.note_end(write.shard, write.entries.last());
            }
        }
        if out.is_empty() && sync {
            put(&mut out, SYNC_GROUP, b"s", vec![0])?;
        }
        self.engine.write(&mut out, sync).map_err(engine_error)?;
        self.spare = (longest <= KEPT_BYTES_MAX).then_some(out);
        Ok(())
    }

    /// A full file is synced before the next one is begun.
    fn has_to_wait(&self) -> bool {
        self.end.load(Ordering::Relaxed) >= self.file_bytes
    }

    fn destroy(&mut self, shard: ShardId) -> Result<(), LogError> {
        let mut batch = LogBatch::default();
        self.note_end(shard, None);
        {
            let mut groups = lock(&self.groups);
            let Some(group) = groups.get_mut(&shard).filter(|group| group.in_use()) else {
                return Ok(());
            };
            batch.add_command(group_id(shard, group.generation), Command::Clean);
            // The number of a cleaned group is not used again: an empty base record marks the next
            // generation as taken.
            group.generation += 1;
            group.base = BaseRecord::default();
            let next = group_id(shard, group.generation);
            put(&mut batch, next, BASE, group.base.encode_to_vec())?;
        }
        self.engine.write(&mut batch, true).map_err(engine_error)?;
        Ok(())
    }

    fn reader(&self) -> Box<dyn LogReader> {
        Box::new(Reader {
            block_bytes_max: || u64::MAX,
            dir: self.dir.clone(),
            engine: Arc::clone(&self.engine),
            groups: Arc::clone(&self.groups),
        })
    }

    fn syncer(&self) -> Option<Box<dyn LogSyncer>> {
        Some(Box::new(Syncer { dir: self.dir.clone(), synced_to: None }))
    }

    fn purger(&self) -> Purger {
        let (purge, open) = (Arc::clone(&self.purge), Arc::clone(&self.open));
        Box::new(move || {
            open.put_back_deleted();
            purge.run()
        })
    }
}

impl RaftEngineStore {
    /// Who has asked [`LogStore::has_to_wait`] must not meet the end of a file between two blocks of its write.
    fn block_bytes(&self) -> usize {
        let left = self.file_bytes.saturating_sub(self.end.load(Ordering::Relaxed));
        if left > 2 * NOW_BYTES_MAX as u64 { BLOCK_BYTES } else { NOW_BYTES_MAX }
    }

    fn note_end(&mut self, shard: ShardId, last: Option<&Entry>) {
        match last.filter(|entry| entry.data.len() > long_reads::LONG_BYTES) {
            Some(entry) => self.long_ends.insert(shard, (entry.index, entry.term)),
            None => self.long_ends.remove(&shard),
        };
    }

    fn term_of_last(
        &mut self,
        shard: ShardId,
        id: u64,
        last: u64,
    ) -> raft_engine::Result<Option<u64>> {
        if let Some((_, term)) = self.long_ends.get(&shard).filter(|(index, _)| *index == last) {
            return Ok(Some(*term));
        }
        let engine = &self.engine;
        let read = || despite_purge(|| engine.get_entry::<Entries>(id, last));
        let bytes_of = |entry: &Option<Entry>| entry.as_ref().map_or(0, |it| it.data.len());
        let entry =
            long_reads::bounded(read, bytes_of, || u64::MAX).expect("no block is longer")?;
        self.note_end(shard, entry.as_ref());
        Ok(entry.map(|entry| entry.term))
    }
}

impl Drop for RaftEngineStore {
    fn drop(&mut self) {
        // Operators delete those that were given up.
        if !self.given_up {
            self.open.put_back_deleted();
        }
    }
}

struct Reader {
    block_bytes_max: fn() -> u64,
    dir: PathBuf,
    engine: Arc<Engine>,
    groups: Groups,
}

impl LogReader for Reader {
    fn entries(
        &self,
        shard: ShardId,
        low: LogIndex,
        high: LogIndex,
        max_bytes: u64,
        out: &mut Vec<Entry>,
    ) -> Result<(), LogError> {
        let missing = || LogError::Missing { shard, low, high };
        let generation =
            lock(&self.groups).get(&shard).map(|g| g.generation).ok_or_else(missing)?;
        let max = usize::try_from(max_bytes).unwrap_or(usize::MAX);
        // The store counts only their bytes, and a short one takes several times those once it is read.
        let count_max = (max_bytes / READ_ENTRY_BYTES).max(READ_ENTRIES_MIN);
        let end = high.0.min(low.0.saturating_add(count_max));
        let (engine, id) = (&self.engine, group_id(shard, generation));
        let fetch = || {
            let mut found = Vec::new();
            engine.fetch_entries_to::<Entries>(id, low.0, end, Some(max), &mut found)?;
            Ok(found)
        };
        let bytes_of = |found: &Vec<Entry>| found.iter().map(|entry| entry.data.len()).sum();
        let found = long_reads::bounded(|| despite_purge(fetch), bytes_of, self.block_bytes_max);
        let found = found.map_err(LogError::TooLong)?.map_err(|error| match error {
            raft_engine::Error::EntryCompacted | raft_engine::Error::EntryNotFound => missing(),
            other => read_error(&self.dir, other),
        })?;
        if found.is_empty() && low < high {
            return Err(missing());
        }
        out.extend(found);
        Ok(())
    }

    fn refuse_beyond(&mut self, bytes_max: fn() -> u64) {
        self.block_bytes_max = bytes_max;
    }

    fn long_entries(&self, shard: ShardId) -> Option<(LogIndex, u64)> {
        let groups = lock(&self.groups);
        let base =
            groups.get(&shard).map(|group| &group.base).filter(|base| base.long_index > 0)?;
        Some((LogIndex(base.long_index), base.long_bytes))
    }
}

/// What each entry counts at least towards the bytes of a read, beyond the first so many.
const READ_ENTRY_BYTES: u64 = 256;
const READ_ENTRIES_MIN: u64 = 512;

/// Syncs through file handles of its own: a write is never queued behind it, as it would be behind
/// raft-engine's own sync.
struct Syncer {
    dir: PathBuf,
    /// The file that was the newest at the last sync; older ones were synced when they were closed.
    synced_to: Option<PathBuf>,
}

impl LogSyncer for Syncer {
    fn sync(&mut self) -> Result<(), LogError> {
        let mut files = Vec::new();
        for entry in std::fs::read_dir(&self.dir)? {
            let path = entry?.path();
            // Names are fixed width sequence numbers, so they sort by age.
            if path.extension().is_some_and(|e| e == APPENDED) {
                files.push(path);
            }
        }
        files.sort();
        for path in &files {
            if self.synced_to.as_ref().is_some_and(|old| path < old) {
                continue;
            }
            match File::open(path) {
                Ok(file) => failed_sync::sync_or_end(path, || file.sync_data()),
                // Purged meanwhile.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.synced_to = files.pop();
        faults::reach(Point::AfterFsync);
        Ok(())
    }
}

fn load_groups(engine: &Engine) -> Result<BTreeMap<ShardId, Group>, LogError> {
    let mut newest: BTreeMap<ShardId, u32> = BTreeMap::new();
    for id in engine.raft_groups() {
        if id == SYNC_GROUP {
            continue;
        }
        let (shard, generation) = (ShardId((id >> 32) as u32), id as u32);
        let newest = newest.entry(shard).or_default();
        *newest = generation.max(*newest);
    }
    let mut groups = BTreeMap::new();
    for (shard, generation) in newest {
        let Some(bytes) = engine.get(group_id(shard, generation), BASE) else {
            return Err(LogError::Corrupt(format!("{shard} has no base record")));
        };
        let base = BaseRecord::decode(&*bytes)
            .map_err(|e| LogError::Corrupt(format!("base record of {shard}: {e}")))?;
        groups.insert(shard, Group { generation, base });
    }
    Ok(groups)
}

fn group_id(shard: ShardId, generation: u32) -> u64 {
    u64::from(shard.0) << 32 | u64::from(generation)
}

fn set_checkpoint(base: &mut BaseRecord, meta: &CheckpointMeta) {
    base.checkpoint_index = meta.index.0;
    base.checkpoint_term = meta.term.0;
    base.membership = Some(meta.membership.clone());
    base.checkpoint_recovery = meta.recovery;
}

fn put(batch: &mut LogBatch, id: u64, key: &[u8], value: Vec<u8>) -> Result<(), LogError> {
    batch.put(id, key.to_vec(), value).map_err(engine_error)
}

fn lock(groups: &Groups) -> MutexGuard<'_, BTreeMap<ShardId, Group>> {
    groups.lock().expect("no panic while locked")
}

/// Where the header of a log file says how its records are aligned: after a magic text and a
/// version. Always 0 here (log files are not used again).
const ALIGNMENT: std::ops::Range<usize> = 61..69;
/// What stands before it. A newest file whose header a loss of power has torn is begun anew, in version 1, which
/// states no alignment.
const VERSION_2: [u8; 8] = 2u64.to_be_bytes();

/// How every log file begins.
const MAGIC: &[u8; 53] = b"RAFT-LOG-FILE-HEADER-9986AB3E47F320B394C8E84916EB0ED5";

/// Looks at the header of a log file before raft-engine does. That takes any wrong header of the newest file for a torn
/// one, and empties the file. Headers are all alike, so one with a byte or two that are wrong can be written anew.
fn check_header(path: &Path) -> Result<(), LogError> {
    let mut header = Vec::with_capacity(ALIGNMENT.end);
    File::open(path)?.take(ALIGNMENT.end as u64).read_to_end(&mut header)?;
    let Some((mut front, after)) = header.split_at_checked(ALIGNMENT.start) else { return Ok(()) };
    let is_aligned = after.iter().any(|byte| *byte != 0);
    let is_version_1 =
        front.ends_with(&1u64.to_be_bytes()) || !front.ends_with(&VERSION_2) && is_aligned;
    let right = [&MAGIC[..], &if is_version_1 { 1u64.to_be_bytes() } else { VERSION_2 }].concat();
    let wrong = front.iter().zip(&right).filter(|(is, right)| is != right).count();
    if (1..=2).contains(&wrong) {
        tracing::warn!(file = %path.display(), "a damaged header of the log is rewritten");
        let file = File::options().write(true).open(path)?;
        std::os::unix::fs::FileExt::write_all_at(&file, &right, 0)?;
        file.sync_data()?;
        front = &right;
    }
    // raft-engine believes the alignment a file states, and panics on one that cannot be.
    if front.ends_with(&VERSION_2) && is_aligned {
        return Err(LogError::Corrupt(format!("the header of {}", path.display())));
    }
    Ok(())
}

/// A purge may move an entry between the look at where it is and the read, and do so again: it goes file by file.
fn despite_purge<T>(mut read: impl FnMut() -> raft_engine::Result<T>) -> raft_engine::Result<T> {
    const TRIES_MAX: usize = 1000;
    let is_moved = |error: &raft_engine::Error| matches!(error, raft_engine::Error::Corruption(text) if text == "file seqno out of range");
    let mut found = read().or_else(|_| read());
    for _ in 0..TRIES_MAX {
        if !found.as_ref().is_err_and(is_moved) {
            break;
        }
        found = read();
    }
    found
}

fn log_files(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let files = std::fs::read_dir(dir)?.map(|file| file.map(|file| file.path()));
    let mut paths = files.collect::<Result<Vec<_>, _>>()?;
    paths.retain(|path| path.extension().is_some_and(|end| end == APPENDED || end == "rewrite"));
    Ok(paths)
}

/// Tells the next process of a damaged entry.
fn read_error(dir: &Path, error: raft_engine::Error) -> LogError {
    let raft_engine::Error::Corruption(damage) = error else { return engine_error(error) };
    note_damaged_entry(dir, &damage);
    LogError::Corrupt(damage)
}

fn note_damaged_entry(dir: &Path, damage: &str) {
    // Without the note it is found again.
    let _ = std::fs::write(dir.join(DAMAGE), format!("{DAMAGED_ENTRY}{damage}"));
}

fn engine_error(error: raft_engine::Error) -> LogError {
    match error {
        raft_engine::Error::Io(error) => LogError::Io(error),
        // Such as a lock that cannot be taken.
        raft_engine::Error::Other(error) => LogError::Io(std::io::Error::other(error)),
        other => LogError::Corrupt(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_that_is_moved_again_and_again_is_not_damaged() {
        let read = |text: &str, failures: u32| {
            let mut tries = 0;
            let found = despite_purge(|| {
                tries += 1;
                match tries > failures {
                    true => Ok(()),
                    false => Err(raft_engine::Error::Corruption(text.to_owned())),
                }
            });
            (found.is_ok(), tries)
        };
        assert_eq!(read("file seqno out of range", 5), (true, 6));
        assert_eq!(read("Checksum expected 1 but got 2", 5), (false, 2));
        assert!(!read("file seqno out of range", u32::MAX).0);
    }
}
