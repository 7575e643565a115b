//! What the consensus loop and the executor of a replica publish for other threads.

mod checkpoints;
mod data;
mod execution;
mod limits;
mod peers;
mod progress;
mod role;
mod settings;
mod time;

pub(crate) use checkpoints::LongEntries;
pub(crate) use execution::Execution;
pub(crate) use peers::Follower;
pub(crate) use progress::Stall;
pub(crate) use settings::Settings;

use crate::storage::marker::Marker;
use holdfast_backup::agent::ArchiveProgress;
use holdfast_engine::{Engine, EngineConfig, EngineLimits};
use holdfast_link::{CommitQueue, LinkTable};
use holdfast_memory::pool::{Account, Class};
use holdfast_platform::sync::lock;
use holdfast_proto::ids::{InstanceId, LogIndex, RaftId, ShardId};
use holdfast_proto::v1;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

/// Of the watchdog, without a tick of a consensus loop. They are counted, not timed, so that a pause of the process is one.
pub(crate) const LOOKS_UNTIL_HUNG: u64 = 10;

/// One replica as the consensus thread and the executor publish it.
pub(crate) struct ShardShared {
    pub(crate) shard: ShardId,
    pub(crate) raft_id: RaftId,
    pub(crate) instance: InstanceId,
    /// Those of its instance.
    pub(crate) links: Arc<LinkTable>,
    /// What the host has sent the executor last.
    pub(crate) settings: Mutex<Settings>,
    /// What the host has proposed last; the executor hears of it later. Held while limits are proposed, so that older ones
    /// never follow newer ones into the log.
    pub(crate) engine_limits: Mutex<Option<EngineLimits>>,
    pub(crate) role: role::Role,
    pub(crate) time: time::Time,
    pub(crate) progress: progress::Progress,
    pub(crate) execution: execution::Execution,
    pub(crate) data: data::Data,
    pub(crate) limits: limits::Limits,
    pub(crate) peers: peers::Peers,
    pub(crate) checkpoints: checkpoints::Checkpoints,
    pub(crate) archive: ArchiveProgress,
    pub(crate) commit_queue: Arc<CommitQueue>,
    pub(crate) marker: Marker,
    /// With what its engine was made.
    pub(crate) engine: OnceLock<EngineConfig>,
    /// By the executor, for metrics.
    pub(crate) counters: Counters,
    /// For writes, from their link until they are committed.
    pub(crate) requests: Account,
    /// The host has closed it: nothing here changes for long any more.
    pub(crate) closed: AtomicBool,
    /// How often the watchdog has looked since the consensus loop last published a status.
    looks_at_status: AtomicU64,
    status: Mutex<v1::ReplicaStatus>,
}

/// Counters of one replica since the process started.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) writes: AtomicU64,
    pub(crate) reads: AtomicU64,
    pub(crate) batches: AtomicU64,
    pub(crate) hits: AtomicU64,
    pub(crate) misses: AtomicU64,
    pub(crate) expired: AtomicU64,
    pub(crate) evicted: AtomicU64,
    pub(crate) expires: AtomicU64,
    pub(crate) memory_max: AtomicU64,
    pub(crate) slow: AtomicU64,
    pub(crate) parked: AtomicU64,
    pub(crate) checkpoints: AtomicU64,
    pub(crate) repairs: AtomicU64,
    /// Of applied entries.
    pub(crate) log_bytes: AtomicU64,
}

impl ShardShared {
    pub(crate) fn new(
        shard: ShardId,
        raft_id: RaftId,
        (instance, links): (InstanceId, Arc<LinkTable>),
        settings: Settings,
        opened_at_ms: u64,
        marker: Marker,
    ) -> Self {
        Self {
            shard,
            raft_id,
            instance,
            links,
            settings: Mutex::new(settings),
            engine_limits: Mutex::default(),
            role: Default::default(),
            time: time::Time::new(opened_at_ms),
            progress: Default::default(),
            execution: Default::default(),
            data: data::Data::new(),
            limits: Default::default(),
            peers: peers::Peers::new(),
            checkpoints: Default::default(),
            archive: Default::default(),
            commit_queue: Arc::default(),
            marker,
            engine: OnceLock::new(),
            counters: Counters::default(),
            requests: Account::new(Class::Requests),
            closed: AtomicBool::new(false),
            looks_at_status: AtomicU64::new(0),
            status: Mutex::new(v1::ReplicaStatus::default()),
        }
    }

    #[cfg(test)]
    pub(crate) fn for_test() -> Self {
        Self::new(
            ShardId(1),
            RaftId(1),
            Default::default(),
            Settings::default(),
            0,
            Marker::in_memory(),
        )
    }

    /// By the executor. The index comes last, so whoever reads it also sees the rest.
    pub(crate) fn publish_applied(&self, index: LogIndex, engine: &Engine) {
        self.data.publish_applied(engine);
        self.time.publish_applied(engine);
        self.progress.publish_level(engine.level());
        self.progress.publish_applied(index);
    }

    /// As of the last tick, with what the executor has published since.
    pub(crate) fn status(&self) -> v1::ReplicaStatus {
        let mut status = lock(&self.status).clone();
        // A loop that waits in a write of its own cannot say so, and what it said last is long over.
        if self.looks_at_status.load(Ordering::Relaxed) >= LOOKS_UNTIL_HUNG {
            (status.disk_hangs, status.serving) = (true, false);
        }
        (status.shard, status.raft_id) = (self.shard.0, self.raft_id.0);
        self.progress.describe(&mut status);
        self.checkpoints.describe(&mut status);
        self.data.describe(&mut status);
        self.time.describe(&mut status);
        status.refuses_writes = self.limits.is_out_of_room();
        status.out_of_memory = self.limits.is_out_of_memory();
        status.log_bytes = self.counters.log_bytes.load(Ordering::Relaxed);
        status
    }

    pub(crate) fn publish_status(&self, status: v1::ReplicaStatus) {
        *lock(&self.status) = status;
        self.looks_at_status.store(0, Ordering::Relaxed);
    }

    /// By the watchdog, once in its period.
    pub(crate) fn age_status(&self) {
        self.looks_at_status.fetch_add(1, Ordering::Relaxed);
    }

    /// Of its log, as of the last tick.
    pub(crate) fn last_index(&self) -> LogIndex {
        LogIndex(lock(&self.status).last_index)
    }
}
