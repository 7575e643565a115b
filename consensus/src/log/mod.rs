//! Storage of logs: the contract, and its implementations.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use holdfast_proto::ids::{LogIndex, RaftId, ShardId, Term};

use crate::convert::decode_change;
use crate::state::{CheckpointMeta, Entry, HardState, Recovery, StoredState};

/// The note that a node keeps in its data directory and in the folder of its log, which may be on a disk of its own. A sentinel's log has none.
pub const LOG_OPENED: &str = "log-opened";

pub mod damaged;
pub mod engine;
mod failed_sync;
mod files;
pub mod index;
pub mod memory;
mod open_files;
pub mod policy;
pub mod side_record;
pub mod votes;
pub mod writer;

/// So much of a log is read at once by who goes through all of it: that may be all shards of a node together.
const PART_BYTES: u64 = 1 << 20;

/// Why a log could not be read or written. A failed *write* or *sync* is never retried: the process
/// ends, because what is on disk is then unknown.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("log I/O: {0}")]
    Io(#[from] std::io::Error),
    #[error("damaged log: {0}")]
    Corrupt(String),
    /// The entries asked for are not (or no longer) there.
    #[error("entries {low} to {high} of {shard} are not stored")]
    Missing { shard: ShardId, low: LogIndex, high: LogIndex },
    /// See [`LogReader::refuse_beyond`].
    #[error("there is no memory to read an entry of {0} bytes")]
    TooLong(u64),
}

/// One atomic change of one group's log.
#[derive(Clone, Default)]
pub struct LogWrite {
    pub shard: ShardId,
    pub raft_id: RaftId,
    /// Grows by one with each write of a replica; `persisted(number)` covers all smaller ones.
    pub number: u64,
    /// First of all, forget the whole log and start after this checkpoint (an installed snapshot,
    /// or the first write of a replica).
    pub reset: Option<CheckpointMeta>,
    /// Replace everything from `entries[0].index` on.
    pub entries: Vec<Entry>,
    pub hard_state: Option<HardState>,
    /// A newer checkpoint is durable.
    pub checkpoint: Option<CheckpointMeta>,
    /// Forget entries up to and including this one (with its term).
    pub truncate: Option<(LogIndex, Term)>,
    /// The replica takes part in this recovery from now on.
    pub recovery: Option<Recovery>,
    /// Sync before `persisted`, whatever the persistence mode: term or vote, the first entry of a
    /// term, membership, a recovery, a checkpoint.
    pub sync: bool,
}

impl fmt::Debug for LogWrite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let span = self.entries.first().zip(self.entries.last());
        f.debug_struct("LogWrite")
            .field("shard", &self.shard)
            .field("number", &self.number)
            .field("reset", &self.reset.as_ref().map(|c| c.index))
            .field("entries", &span.map(|(a, b)| (a.index, b.index)))
            .field("hard_state", &self.hard_state)
            .field("checkpoint", &self.checkpoint.as_ref().map(|c| c.index))
            .field("truncate", &self.truncate)
            .field("recovery", &self.recovery)
            .field("sync", &self.sync)
            .finish()
    }
}

/// Reads stored entries, for followers that lag behind the memory of the leader, and for replay
/// after a restart. Used from the consensus thread while a writer thread writes.
pub trait LogReader: Send {
    /// Appends entries `low..high` (exclusive) to `out`, stopping early once `max_bytes` of data are
    /// there (or sooner, if they are many), but at least one.
    fn entries(
        &self,
        shard: ShardId,
        low: LogIndex,
        high: LogIndex,
        max_bytes: u64,
        out: &mut Vec<Entry>,
    ) -> Result<(), LogError>;

    /// For a reader that can do without some entries: a very long one is read only if it has no more bytes than this says
    /// just then. It is held twice meanwhile.
    fn refuse_beyond(&mut self, _bytes_max: fn() -> u64) {}

    /// Of the entries of 16 MiB or more that may still be in the log: the index of the last, and the length of the longest.
    fn long_entries(&self, _shard: ShardId) -> Option<(LogIndex, u64)> {
        None
    }
}

/// The data of the newest entry that was proposed with some, if it is among the last few.
pub fn newest_data(reader: &dyn LogReader, shard: ShardId, stored: &StoredState) -> Option<Bytes> {
    const LOOKED_AT: u64 = 8;
    let last = stored.last.0.0;
    let first = (stored.truncated.0.0 + 1).max(last.saturating_sub(LOOKED_AT - 1));
    // One by one: each may be as long as a node bears.
    let read = |index| {
        let mut found = Vec::new();
        reader.entries(shard, LogIndex(index), LogIndex(index + 1), u64::MAX, &mut found).ok()?;
        found.pop()
    };
    (first..=last).rev().map_while(read).find(has_data).map(|entry| entry.data)
}

/// The data of all entries after the checkpoint, in order; membership changes have none.
pub fn data_after_checkpoint(
    reader: &dyn LogReader,
    shard: ShardId,
    stored: &StoredState,
) -> Result<Vec<Bytes>, LogError> {
    let (first, last) = (stored.checkpoint.index.0 + 1, stored.last.0.0);
    let mut entries = Vec::new();
    while first + (entries.len() as u64) <= last {
        let next = LogIndex(first + entries.len() as u64);
        reader.entries(shard, next, LogIndex(last + 1), u64::MAX, &mut entries)?;
    }
    Ok(entries.into_iter().filter(has_data).map(|entry| entry.data).collect())
}

/// Shows all entries after the checkpoint, in order, without having many of them in memory.
pub fn visit_after_checkpoint<E: From<LogError>>(
    reader: &dyn LogReader,
    shard: ShardId,
    stored: &StoredState,
    mut visit: impl FnMut(&Entry) -> Result<(), E>,
) -> Result<(), E> {
    let (mut next, end) = (stored.checkpoint.index.0 + 1, LogIndex(stored.last.0.0 + 1));
    while next < end.0 {
        let mut entries = Vec::new();
        reader.entries(shard, LogIndex(next), end, PART_BYTES, &mut entries)?;
        next += entries.len() as u64;
        entries.iter().try_for_each(&mut visit)?;
    }
    Ok(())
}

/// What is stored, if the log ended before its first damaged entry after the checkpoint.
pub fn readable_part(
    reader: &dyn LogReader,
    shard: ShardId,
    stored: &StoredState,
) -> Result<StoredState, LogError> {
    let (mut last, mut part_bytes) =
        ((stored.checkpoint.index, stored.checkpoint.term), PART_BYTES);
    while last.0 < stored.last.0 {
        let (next, end) = (LogIndex(last.0.0 + 1), LogIndex(stored.last.0.0 + 1));
        let mut entries = Vec::new();
        match reader.entries(shard, next, end, part_bytes, &mut entries).map(|()| entries.last()) {
            Ok(Some(entry)) => last = (LogIndex(entry.index), Term(entry.term)),
            Err(error @ LogError::Io(_)) => return Err(error),
            // Down to single entries.
            _ if part_bytes > 1 => part_bytes /= 16,
            _ => break,
        }
    }
    let commit = stored.hard_state.commit.min(last.0);
    Ok(StoredState {
        last,
        hard_state: HardState { commit, ..stored.hard_state },
        ..stored.clone()
    })
}

/// Whether nobody else votes at the end of a replica's log, or of what is not damaged of it: then no other replica need
/// have its last entries. An error if the system fails to read it.
pub fn is_only_voter(
    reader: &dyn LogReader,
    shard: ShardId,
    stored: &StoredState,
) -> std::io::Result<bool> {
    let own = BTreeSet::from([stored.raft_id.0]);
    let first: BTreeSet<u64> = stored.checkpoint.membership.voters.iter().copied().collect();
    let mut voters = first.clone();
    let read = visit_after_checkpoint(reader, shard, stored, |entry| {
        if entry.get_entry_type() == raft::eraftpb::EntryType::EntryNormal {
            // It ends a recovery. If the group was founded anew, earlier changes were those of the former one.
            if !entry.context.is_empty() && first == own {
                voters.clone_from(&own);
            }
            return Ok::<(), LogError>(());
        }
        change_voters(&mut voters, entry);
        Ok(())
    });
    match read {
        Err(LogError::Io(error)) => Err(error),
        _ => Ok(voters == own),
    }
}

/// As [`is_only_voter`], but false in doubt.
pub fn is_surely_only_voter(reader: &dyn LogReader, shard: ShardId, stored: &StoredState) -> bool {
    let mut voters = stored.checkpoint.membership.voters.iter().copied().collect();
    let read = visit_after_checkpoint(reader, shard, stored, |entry| {
        if entry.get_entry_type() != raft::eraftpb::EntryType::EntryNormal {
            change_voters(&mut voters, entry);
        }
        Ok::<(), LogError>(())
    });
    read.is_ok() && voters == BTreeSet::from([stored.raft_id.0])
}

fn change_voters(voters: &mut BTreeSet<u64>, entry: &Entry) {
    for change in decode_change(&entry.data).unwrap_or_default().get_changes() {
        match change.get_change_type() {
            raft::eraftpb::ConfChangeType::AddNode => voters.insert(change.node_id),
            _ => voters.remove(&change.node_id),
        };
    }
}

/// Whether an entry is more than a membership change or a term's first one.
pub fn has_data(entry: &Entry) -> bool {
    entry.get_entry_type() == raft::eraftpb::EntryType::EntryNormal && !entry.data.is_empty()
}

/// Flushes what was written, from another thread than the writer's.
pub trait LogSyncer: Send {
    /// Everything written before this call is durable when it returns.
    fn sync(&mut self) -> Result<(), LogError>;
}

/// Deletes and rewrites old files. That can take seconds, in which writes go on.
pub type Purger = Box<dyn Fn() -> Result<(), LogError> + Send>;

/// Stores the logs of all groups of a process.
pub trait LogStore: Send {
    /// What is stored of a group; `None`: nothing.
    fn load(&mut self, shard: ShardId) -> Result<Option<StoredState>, LogError>;
    /// The groups that have something stored.
    fn shards(&mut self) -> Vec<ShardId>;
    /// Writes all of `batch`, in order, each element atomically. Durable on return if `sync` or if
    /// any element says so; otherwise safe from the death of the process only.
    fn write(&mut self, batch: &[LogWrite], sync: bool) -> Result<(), LogError>;
    /// Whether the next write may have to wait for the disk even if nothing is to be synced.
    fn has_to_wait(&self) -> bool {
        false
    }
    /// Forgets a group: its replica was removed for good. Durable on return.
    fn destroy(&mut self, shard: ShardId) -> Result<(), LogError>;
    fn reader(&self) -> Box<dyn LogReader>;
    /// A handle that syncs without blocking writes; `None`: `write(.., true)` is all there is.
    fn syncer(&self) -> Option<Box<dyn LogSyncer>> {
        None
    }
    /// What gives space back, to be called every few seconds.
    fn purger(&self) -> Purger {
        Box::new(|| Ok(()))
    }
}

impl LogStore for Box<dyn LogStore> {
    fn load(&mut self, shard: ShardId) -> Result<Option<StoredState>, LogError> {
        (**self).load(shard)
    }
    fn shards(&mut self) -> Vec<ShardId> {
        (**self).shards()
    }
    fn write(&mut self, batch: &[LogWrite], sync: bool) -> Result<(), LogError> {
        (**self).write(batch, sync)
    }
    fn has_to_wait(&self) -> bool {
        (**self).has_to_wait()
    }
    fn destroy(&mut self, shard: ShardId) -> Result<(), LogError> {
        (**self).destroy(shard)
    }
    fn reader(&self) -> Box<dyn LogReader> {
        (**self).reader()
    }
    fn syncer(&self) -> Option<Box<dyn LogSyncer>> {
        (**self).syncer()
    }
    fn purger(&self) -> Purger {
        (**self).purger()
    }
}
