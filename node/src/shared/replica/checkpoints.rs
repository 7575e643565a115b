//! The state of a replica's checkpoints.

use holdfast_consensus::{LogReader, StoredState};
use holdfast_proto::ids::{LogIndex, ShardId};
use holdfast_proto::v1;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

#[derive(Default)]
pub(crate) struct Checkpoints {
    pub(crate) last_index: AtomicU64,
    /// By the consensus loop; see [`Self::recorded`].
    pub(crate) recorded_index: AtomicU64,
    /// By the executor: its state must not be saved just now.
    pub(crate) is_deferred: AtomicBool,
    /// By the executor: it needs a checkpoint, and the last attempt has failed.
    pub(crate) is_failing: AtomicBool,
    /// The recorded one was gone when the host looked last.
    pub(crate) is_missing: AtomicBool,
    /// By the executor: the disk is short of room, its log is long, and a checkpoint has to wait.
    pub(crate) is_clogged: AtomicBool,
    /// By the executor: see [`v1::ReplicaStatus::room_if_remade`].
    pub(crate) room_if_remade: AtomicU64,
    /// Entries in the log that the node may not bear to read again, as far as the executor has met them.
    pub(crate) long_entries: Mutex<Option<LongEntries>>,
}

impl Checkpoints {
    /// The last one that the log records.
    pub(crate) fn recorded(&self) -> LogIndex {
        LogIndex(self.recorded_index.load(Ordering::Relaxed))
    }

    pub(super) fn describe(&self, status: &mut v1::ReplicaStatus) {
        status.checkpoint_index = self.last_index.load(Ordering::Relaxed);
        status.fails_checkpoints = self.is_failing.load(Ordering::Relaxed);
        status.clogged = self.is_clogged.load(Ordering::Relaxed);
        status.room_if_remade = self.room_if_remade.load(Ordering::Relaxed);
    }
}

/// See [`Checkpoints::long_entries`].
#[derive(Clone, Copy)]
pub(crate) struct LongEntries {
    pub(crate) last: LogIndex,
    /// Of the longest.
    pub(crate) bytes: u64,
}

impl LongEntries {
    /// A long entry is this part of its node's memory.
    pub(crate) const PART: u64 = 16;

    /// Those that an earlier process has left in the log before the checkpoint. Later ones are seen when they are replayed.
    pub(crate) fn covered(
        log: &dyn LogReader,
        shard: ShardId,
        stored: &StoredState,
        memory_bytes: u64,
    ) -> Option<Self> {
        let (last, bytes) = log.long_entries(shard)?;
        let last = last.min(stored.checkpoint.index);
        (last > stored.truncated.0 && bytes >= memory_bytes / Self::PART)
            .then_some(Self { last, bytes })
    }

    /// Whether a node of so much memory, with so much data, could still hold one three times.
    pub(crate) fn are_borne(self, memory_bytes: u64, data_bytes: u64) -> bool {
        data_bytes + 3 * self.bytes <= memory_bytes - memory_bytes / 10
    }
}
