//! What the threads of a node see of each other besides their mailboxes.

pub(crate) mod attempt;
pub(crate) mod cluster_clock;
pub(crate) mod loops;
pub(crate) mod messages;
mod origin_loads;
pub(crate) mod persistence;
pub(crate) mod records;
pub(crate) mod replica;

use crate::shared::cluster_clock::ClusterClock;
use crate::shared::loops::Loops;
use crate::shared::messages::{HostEvent, ShardHandle, ToConsensus};
use crate::storage::checkpoint_disk::CheckpointDisk;
use holdfast_consensus::log::writer::LogWriterHandle;
use holdfast_link::LinkTables;
use holdfast_memory::Activity;
use holdfast_platform::mtls::Mtls;
use holdfast_platform::room::Room;
use holdfast_platform::stop::Stop;
use holdfast_platform::sync::lock;
use holdfast_proto::ids::{InstanceId, NodeId, RaftId, ShardId};
use holdfast_proto::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

/// Of the whole process.
pub(crate) struct NodeShared {
    pub(crate) cluster_id: [u8; 16],
    pub(crate) secret: [u8; 32],
    pub(crate) mtls: Mtls,
    pub(crate) node: NodeId,
    /// Counts the starts on this data directory.
    pub(crate) incarnation: u64,
    /// The highest behaviour level that this build knows; the simulation plays others too.
    pub(crate) level: u16,
    /// The most that one script may add to the log.
    pub(crate) effects_bytes_max: u64,
    /// What the process may use.
    pub(crate) memory_bytes: u64,
    /// What its executors have reserved for the requests that they execute.
    pub(crate) executing: holdfast_memory::pool::Account,
    /// For the sentinels to remember; see [`crate::host::age`].
    pub(crate) folder_age: Mutex<Option<v1::FolderAge>>,
    /// Has [`crate::host::gossip`] ask the other nodes.
    pub(crate) misses_topology: tokio::sync::Notify,
    /// See [`crate::host::age::Age::put_back_up_to`].
    pub(crate) put_back_up_to: RaftId,
    pub(crate) clock: ClusterClock,
    pub(crate) consensus: Loops,
    pub(crate) links: Arc<LinkTables>,
    pub(crate) shards: Registry,
    pub(crate) origin_loads: origin_loads::OriginLoads,
    pub(crate) log: LogWriterHandle,
    pub(crate) checkpoints: Box<dyn CheckpointDisk>,
    /// Held while an entry is applied that may have ended the last process: one at a time.
    pub(crate) suspect: Mutex<()>,
    /// What the log writer was last told.
    pub(crate) persistence: Mutex<persistence::Persistence>,
    pub(crate) room: Arc<Room>,
    pub(crate) stop: Stop,
}

impl NodeShared {
    /// By way of a consensus loop, so from any thread.
    pub(crate) fn tell_host(&self, event: HostEvent) {
        self.consensus.send(ToConsensus::Tell(event));
    }

    /// Adds to the cluster's event history.
    pub(crate) fn report(&self, shard: ShardId, kind: &'static str, text: String) {
        self.tell_host(HostEvent::Report { shard, kind, text });
    }
}

/// The replicas that this process hosts; other threads keep a copy and look at the version.
#[derive(Default)]
pub(crate) struct Registry {
    version: AtomicUsize,
    shards: Mutex<BTreeMap<ShardId, ShardHandle>>,
    /// The keys of `shards`, by instance.
    by_instance: Mutex<BTreeSet<(InstanceId, ShardId)>>,
    /// Removed, and their executors may still be at something that never ends.
    closing: Mutex<BTreeMap<ShardId, ShardHandle>>,
}

impl Registry {
    pub(crate) fn insert(&self, handle: ShardHandle) {
        lock(&self.by_instance).insert((handle.shared.instance, handle.shared.shard));
        lock(&self.shards).insert(handle.shared.shard, handle);
        self.version.fetch_add(1, Ordering::Release);
    }

    pub(crate) fn remove(&self, shard: ShardId) -> Option<ShardHandle> {
        let removed = lock(&self.shards).remove(&shard);
        if let Some(handle) = &removed {
            lock(&self.by_instance).remove(&(handle.shared.instance, shard));
        }
        self.version.fetch_add(1, Ordering::Release);
        removed
    }

    /// Removes one that is [watched](Self::watched) until its executor [has ended](Self::closed).
    pub(crate) fn close(&self, shard: ShardId) {
        if let Some(handle) = self.remove(shard) {
            handle.shared.closed.store(true, Ordering::Relaxed);
            lock(&self.closing).insert(shard, handle);
        }
    }

    pub(crate) fn closed(&self, shard: ShardId) {
        lock(&self.closing).remove(&shard);
    }

    /// All that have an executor.
    pub(crate) fn watched(&self) -> Vec<ShardHandle> {
        let mut all = self.all();
        all.extend(lock(&self.closing).values().cloned());
        all
    }

    pub(crate) fn get(&self, shard: ShardId) -> Option<ShardHandle> {
        lock(&self.shards).get(&shard).cloned()
    }

    pub(crate) fn all(&self) -> Vec<ShardHandle> {
        lock(&self.shards).values().cloned().collect()
    }

    pub(crate) fn count(&self) -> usize {
        lock(&self.shards).len()
    }

    pub(crate) fn of_instance(&self, instance: InstanceId) -> Vec<ShardHandle> {
        let by_instance = lock(&self.by_instance);
        let own = by_instance.range((instance, ShardId(0))..=(instance, ShardId(u32::MAX)));
        own.filter_map(|(_, shard)| self.get(*shard)).collect()
    }

    /// The memory that all replicas count as theirs.
    pub(crate) fn used_memory(&self) -> u64 {
        lock(&self.shards).values().map(|it| it.shared.data.used_bytes()).sum()
    }

    pub(crate) fn activity(&self) -> Activity {
        let mut sum = Activity::default();
        for ShardHandle { shared, .. } in lock(&self.shards).values() {
            sum.written += shared.counters.log_bytes.load(Ordering::Relaxed);
            sum.reads += shared.counters.reads.load(Ordering::Relaxed);
            sum.used += shared.data.used_bytes();
        }
        sum
    }

    /// Changes whenever a replica comes or goes.
    pub(crate) fn version(&self) -> usize {
        self.version.load(Ordering::Acquire)
    }
}
