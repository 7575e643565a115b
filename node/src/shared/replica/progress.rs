//! How far the executor has applied the log, and what keeps it from going on.

use crate::storage::marker::Position;
use bytes::Bytes;
use holdfast_platform::sync::lock;
use holdfast_proto::ids::LogIndex;
use holdfast_proto::v1;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};

#[derive(Default)]
pub(crate) struct Progress {
    /// By the executor.
    applied_index: AtomicU64,
    level: AtomicU16,
    /// By the consensus thread: it waits for the executor to catch up.
    pub(crate) wake_when_applied: AtomicBool,
    stall: Mutex<Option<Stall>>,
    /// By the consensus thread: the log entry that only an operator can decide about; 0: none.
    pub(crate) undecided: AtomicU64,
    /// By the executor: see [`Engine::is_stale`].
    pub(crate) is_stale: AtomicBool,
    /// By the executor: it loads a checkpoint, which takes as long as it takes.
    pub(crate) loads: AtomicBool,
    /// By the watchdog: its own load has waited for seconds.
    pub(crate) load_hangs: AtomicBool,
    /// The last audit.
    audit: Mutex<(LogIndex, [u8; 16])>,
}

impl Progress {
    pub(crate) fn applied_index(&self) -> LogIndex {
        LogIndex(self.applied_index.load(Ordering::SeqCst))
    }

    /// The format version of the last entry.
    pub(crate) fn level(&self) -> u16 {
        self.level.load(Ordering::Acquire)
    }

    pub(crate) fn publish_level(&self, level: u16) {
        self.level.store(level, Ordering::Release);
    }

    pub(crate) fn stall(&self) -> Option<Stall> {
        *lock(&self.stall)
    }

    pub(crate) fn publish_stall(&self, stall: Option<Stall>) {
        *lock(&self.stall) = stall;
    }

    pub(crate) fn publish_audit(&self, index: LogIndex, digest: [u8; 16]) {
        *lock(&self.audit) = (index, digest);
    }

    pub(super) fn publish_applied(&self, index: LogIndex) {
        // Sequentially consistent with `wake_when_applied`.
        self.applied_index.store(index.0, Ordering::SeqCst);
    }

    pub(super) fn describe(&self, status: &mut v1::ReplicaStatus) {
        status.applied_index = self.applied_index().0;
        status.stands_still = self.stall().is_some();
        status.undecided_index = self.undecided.load(Ordering::Relaxed);
        status.disk_hangs |= self.load_hangs.load(Ordering::Relaxed);
        let (index, digest) = *lock(&self.audit);
        if index > LogIndex(0) {
            (status.digest_index, status.digest) = (index.0, Bytes::copy_from_slice(&digest));
        }
    }
}

/// Why a replica applies nothing more (`shard/poison.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stall {
    /// Of the poison record.
    pub(crate) position: Position,
    /// Its checkpoint has a record that the log skips, so only a rebuild helps.
    pub(crate) has_diverged: bool,
}
