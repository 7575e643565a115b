//! The life of a node: open the data directory, join the cluster, open the log, start the threads, stop.

mod join;
mod ports;
mod threads;

pub use join::Source;
pub use ports::Bound;

use crate::config::Config;
use crate::host::RETAKE_TIMEOUT;
use crate::host::age::{self, Age};
use crate::shared::cluster_clock::ClusterClock;
use crate::shared::loops::{Loops, Told};
use crate::shared::messages::{ShardHandle, ToConsensus, ToExecutor};
use crate::shared::{NodeShared, Registry};
use crate::storage::data_dir::DataDir;
use crate::storage::{marker, topology_cache};
use anyhow::Context;
use holdfast_backup::agent::Backups;
use holdfast_consensus::log::damaged;
use holdfast_consensus::log::policy::SyncPolicies;
use holdfast_consensus::log::side_record::{SideRecord, boot_id};
use holdfast_consensus::log::writer::{LogWriter, LogWriterConfig};
use holdfast_consensus::transport::Transport;
use holdfast_memory::pool::{self, Account, Class};
use holdfast_platform::mtls::{Mtls, Role};
use holdfast_platform::room::{self, Room};
use holdfast_platform::stop::{Stop, StopReason, Supervised};
use holdfast_platform::{faults, memory};
use holdfast_proto::ids::{LogIndex, NodeId, RaftId, ShardId};
use holdfast_proto::sentinel_client::SentinelClient;
use join::{Joining, stay_refused};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use threads::Starter;

/// Threads of the runtime for orders, checkpoint transfers, metrics and the host: one may be busy
/// with a file while the other answers an order.
const CONTROL_THREADS: usize = 2;
/// Put aside on the disk for votes and what is under way when it fills up.
const RESERVE_BYTES: u64 = 32 << 20;
/// For telling the sentinels that this node is expected back.
const FAREWELL_MAX: Duration = Duration::from_millis(300);
/// For what is under way when the process is told to stop.
const STOP_GRACE: Duration = Duration::from_secs(5);

/// Runs a node until SIGTERM or SIGINT, or until it cannot go on.
pub fn run(config: Config) -> anyhow::Result<()> {
    let bound = Bound::new(&config)?;
    let node = Node::start(config, bound, Source::Sentinels)?;
    node.wait_for_signal();
    node.stop_with_process()
}

/// A running node.
pub struct Node {
    shared: Arc<NodeShared>,
    control: tokio::runtime::Runtime,
    host: tokio::task::JoinHandle<()>,
    log: LogWriter,
    transport: Transport,
    /// Who is told that this node is about to go.
    sentinels: Option<SentinelClient>,
    /// Keeps the lock.
    data: Arc<DataDir>,
    threads: Supervised,
}

impl Node {
    /// Starts a node: from here on it serves what the topology places on it.
    pub fn start(config: Config, bound: Bound, source: Source) -> anyhow::Result<Self> {
        let secret = config.load_secret()?;
        let mtls = Mtls::follow(config.internal_tls.as_ref(), Role::Node)?;
        let data = Arc::new(DataDir::open(&config.data_dir)?);
        if let Some(known) = topology_cache::load(&data.topology_file(), &config.cluster_id.0) {
            known
                .check_level()
                .map_err(|why| anyhow::anyhow!("data-dir {}: {why}", data.path.display()))?;
        }
        faults::start(Some(&config.data_dir)).map_err(anyhow::Error::msg)?;
        // Ahead of everything that writes: there may be no other room.
        room::remove_leftovers(&config.data_dir).context("remove what was not finished")?;
        let room = Room::of_folder(&config.data_dir, RESERVE_BYTES)
            .context("check the free disk space")?;
        let identity = data.identity(&config.cluster_id.0)?;
        data.check_log(&identity.instance)?;
        let instance = identity.instance.clone();
        let control = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(CONTROL_THREADS)
            .thread_name("control")
            .enable_all()
            .build()
            .context("start the control runtime")?;
        let mut age = Age::read(&data.path, &identity.instance, data.count_start()?)
            .context("read the age of the data directory")?;
        room.find_log(&data.raft_dir());
        let remounted = holdfast_platform::mounts::has_changed(&data.raft_dir(), &boot_id()?);
        marker::judge_folders(data.shard_dirs(), remounted);
        let stop = Stop::default();
        let clock = ClusterClock::default();
        let joining = Joining {
            config: &config,
            secret: &secret,
            mtls: &mtls,
            bound: &bound,
            data: &data,
            stop: &stop,
            clock: &clock,
        };
        let joined = control.block_on(joining.join(identity, &mut age, source));
        let start = age.start;
        let mut cluster = joined.map_err(|error| stay_refused(error, &data, start))?;
        let consensus = Loops::new(config.loop_count());
        let persistence = control.block_on(cluster.persistence())?;
        let (log, stored) =
            open_log(&data, &persistence.policies, &consensus, &room, cluster.has_other_voters())?;
        data.claim_log(&instance)?;
        let memory_bytes = memory::limit().bytes;
        pool::begin(memory_bytes);
        let shared = Arc::new(NodeShared {
            executing: Account::new(Class::Replies),
            cluster_id: config.cluster_id.0,
            secret,
            mtls,
            node: cluster.node,
            incarnation: start.number,
            level: holdfast_engine::LEVEL,
            effects_bytes_max: 256 << 20,
            memory_bytes,
            folder_age: Mutex::default(),
            misses_topology: tokio::sync::Notify::new(),
            put_back_up_to: age.put_back_up_to(),
            clock,
            consensus,
            links: Arc::default(),
            shards: Registry::default(),
            origin_loads: Default::default(),
            log: log.handle(),
            checkpoints: Box::new(crate::storage::checkpoint_disk::Files),
            suspect: Mutex::default(),
            persistence: Mutex::new(persistence),
            room,
            stop,
        });
        if let Some(inquiry) = cluster.inquiry.take() {
            control.spawn(age::run(Arc::clone(&shared), age, inquiry));
        }
        let backups = Arc::new(Backups::new(config.backup, config.secret_file.as_deref()));
        let threads = Supervised::new(shared.stop.clone());
        let starter = Starter { start, shared, backups, data, control, bound, threads };
        starter.start(cluster, log, stored)
    }

    pub fn id(&self) -> NodeId {
        self.shared.node
    }

    /// Digest of a replica's state and the index that it belongs to: equal on all replicas.
    pub fn digest(&self, shard: ShardId) -> Option<(Vec<u8>, LogIndex)> {
        let handle = self.shared.shards.get(shard)?;
        let (answer, digest) = tokio::sync::oneshot::channel();
        handle.executor.send(ToExecutor::Digest(answer));
        self.control.block_on(digest).ok()
    }

    /// Until SIGTERM, SIGINT, or a reason of this node's own.
    pub fn wait_for_signal(&self) {
        self.control.block_on(self.shared.stop.signalled());
    }

    /// Ends the node: replicas are closed and the log is flushed. An error says why the node could
    /// not go on.
    pub fn stop(self) -> anyhow::Result<()> {
        self.end(|control, _| control.shutdown_timeout(Duration::from_millis(100)))
    }

    /// The same in a process that ends. Threads may still wait for a store, and would panic if the runtime's timer went.
    fn stop_with_process(self) -> anyhow::Result<()> {
        self.end(|control, data| std::mem::forget((control, data)))
    }

    fn end(self, last: impl FnOnce(tokio::runtime::Runtime, Arc<DataDir>)) -> anyhow::Result<()> {
        let Self { shared, control, host, log, transport, threads, sentinels, data } = self;
        let asked = shared.stop.reason().is_none();
        shared.stop.stop(StopReason::Asked);
        room::stop_waiting();
        let farewell = sentinels.filter(|_| asked).map(|sentinels| {
            let (node, incarnation) = (shared.node.0, shared.incarnation);
            control.spawn(async move {
                let told = sentinels.report_restart(node, incarnation);
                tokio::time::timeout(FAREWELL_MAX, told).await
            })
        });
        control.block_on(async {
            let mut host = std::pin::pin!(host);
            let has_ended = tokio::time::timeout(STOP_GRACE, &mut host).await.is_ok();
            // Whatever else does not end in time has nothing durable to lose.
            let retakes =
                |it: &ShardHandle| it.shared.checkpoints.is_missing.load(Ordering::Relaxed);
            if !has_ended && shared.shards.all().iter().any(retakes) {
                let _ = tokio::time::timeout(RETAKE_TIMEOUT, host).await;
            }
        });
        if let Some(farewell) = farewell {
            // Without it the sentinels take the node for lost some minutes earlier.
            let _ = control.block_on(farewell);
        }
        shared.consensus.send(ToConsensus::Stop);
        threads.join();
        drop(transport);
        // Nobody writes any more.
        log.close();
        if asked {
            crate::storage::loads::forgive_folders(data.shard_dirs());
        }
        last(control, data);
        match shared.stop.reason() {
            Some(StopReason::Fatal(reason)) => anyhow::bail!(reason),
            _ => Ok(()),
        }
    }
}

/// Opens the log and starts its writer; also says whose logs are there.
///
/// In the mode `none` the log is in files too, never synced: a killed process finds it in the page
/// cache.
fn open_log(
    data: &DataDir,
    policies: &SyncPolicies,
    consensus: &Loops,
    room: &Room,
    has_other_copies: bool,
) -> anyhow::Result<(LogWriter, BTreeMap<ShardId, RaftId>)> {
    let folder = data.raft_dir();
    let mut store = damaged::open_store(&folder, room, has_other_copies)
        .with_context(|| format!("open the log in {}", folder.display()))?;
    let side = SideRecord::open(&folder, &boot_id()?, policies.clone(), &mut store)
        .with_context(|| format!("open the record of the log in {}", folder.display()))?;
    let stored = damaged::stored_replicas(&mut store).context("read the log")?;
    let consensus = consensus.clone();
    let on_persisted = move |written: &[(ShardId, u64)]| {
        let mut told = Told::default();
        for &(shard, number) in written {
            consensus.send_quietly(ToConsensus::Persisted { shard, number }, &mut told);
        }
        consensus.help(told);
    };
    let config = LogWriterConfig::new(policies.clone());
    let store = side.noting_votes(store);
    let log = LogWriter::start(Box::new(store), Some(side), config, on_persisted);
    Ok((log.context("start the log writer")?, stored))
}
