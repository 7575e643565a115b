//! The life of a node: open the data directory, bind, register, start the threads, stop.

use crate::config::{Config, sync_policy};
use crate::host::age::{self, Age, Inquiry};
use crate::host::gossip;
use crate::host::old_checkpoints::OldCheckpoints;
use crate::host::open::DataDisk;
use crate::host::watchdog;
use crate::host::{Host, RETAKE_TIMEOUT};
use crate::hosting::Hosting;
use crate::raft::{ConsensusLoop, FromPeers, Shell};
use crate::server;
use crate::server::control::{Handlers, Services, callers_of};
use crate::server::heartbeat;
use crate::server::metrics;
use crate::shared::cluster_clock::ClusterClock;
use crate::shared::loops::Loops;
use crate::shared::messages::{ShardHandle, ToConsensus, ToExecutor};
use crate::shared::{NodeShared, Registry};
use crate::storage::data_dir::{DataDir, Identity, IdentityKeeper};
use crate::storage::marker;
use crate::storage::topology_cache;
use anyhow::Context;
use bytes::Bytes;
use holdfast_backup::agent::Backups;
use holdfast_consensus::log::damaged;
use holdfast_consensus::log::side_record::{SideRecord, boot_id};
use holdfast_consensus::log::writer::{LogWriter, LogWriterConfig};
use holdfast_consensus::transport::{Transport, TransportConfig};
use holdfast_memory::pool::{self, Account, Admission, Class};
use holdfast_platform::door::internal_strangers_max;
use holdfast_platform::memory;
use holdfast_platform::mtls::{Mtls, Role, grpc};
use holdfast_platform::room::{self, Room};
use holdfast_platform::socket::Listener;
use holdfast_platform::starts::{self, Start};
use holdfast_platform::stop::{Stop, StopReason, Supervised};
use holdfast_platform::{clock, faults, http};
use holdfast_proto::ids::{LogIndex, NodeId, RaftId, ShardId};
use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::sentinel_client::{ClientError, SentinelClient};
use holdfast_proto::topology::Founding;
use holdfast_proto::v1;
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Threads of the runtime for orders, checkpoint transfers, metrics and the host: one may be busy
/// with a file while the other answers an order.
const CONTROL_THREADS: usize = 2;
/// Without an answer of a sentinel for this long a node starts with what it knows.
const SENTINELS_TIMEOUT: Duration = Duration::from_secs(1);
/// For the node's own name: a resolver asks its second server after 5 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(7);
/// Put aside on the disk for votes and what is under way when it fills up.
const RESERVE_BYTES: u64 = 32 << 20;
/// Between two attempts to get back an address that another node has taken.
const REGISTER_AGAIN_AFTER: Duration = Duration::from_secs(5);
/// For telling the sentinels that this node is expected back.
const FAREWELL_MAX: Duration = Duration::from_millis(300);
/// For what is under way when the process is told to stop.
const STOP_GRACE: Duration = Duration::from_secs(5);

/// Who says what the cluster looks like.
pub enum Source {
    /// The sentinels of the configuration: register with them, follow their topology.
    Sentinels,
    /// A topology given from outside, and this node's id in it: for tests without sentinels.
    Fixed { node: NodeId, topology: watch::Receiver<Arc<v1::Topology>> },
}

/// The listening sockets, bound before anything is started.
pub struct Bound {
    link: Listener,
    peer: Listener,
    heartbeat: TcpListener,
    control: TcpListener,
    metrics: TcpListener,
}

impl Bound {
    /// Binds every address of the configuration.
    pub fn new(config: &Config) -> anyhow::Result<Self> {
        let bind = |name: &str, address: SocketAddr| {
            TcpListener::bind(address)
                .and_then(|listener| listener.set_nonblocking(true).map(|()| listener))
                .with_context(|| format!("{name}: bind {address}"))
        };
        Ok(Self {
            link: Listener::with_local(bind("link-listen", config.link_listen)?)?,
            peer: Listener::with_local(bind("peer-listen", config.peer_listen)?)?,
            heartbeat: bind("heartbeat-listen", config.heartbeat_listen)?,
            control: bind("control-listen", config.control_listen)?,
            metrics: bind("metrics-listen", config.metrics_listen)?,
        })
    }

    /// What others use to reach this node.
    pub fn info(&self, config: &Config) -> anyhow::Result<v1::NodeInfo> {
        let address =
            |listener: &TcpListener| listener.local_addr().map(|bound| config.advertised(bound));
        let memory = memory::limit();
        let machine = crc32fast::hash(boot_id()?.as_bytes());
        Ok(v1::NodeInfo {
            memory_bytes: memory.bytes,
            machine_bytes: memory::of_machine(),
            // Equal for processes that share it: of one container, or of one machine.
            memory_pool: u64::from(machine) << 32 | u64::from(memory.group),
            link_addr: config.advertised(self.link.local_addr()?),
            peer_addr: config.advertised(self.peer.local_addr()?),
            heartbeat_addr: address(&self.heartbeat)?,
            control_addr: address(&self.control)?,
            metrics_addr: address(&self.metrics)?,
            name: config.name.clone(),
            zone: config.zone.clone(),
            stores_backups: config.backup.is_some(),
            architecture: std::env::consts::ARCH.to_owned(),
            ..v1::NodeInfo::default()
        })
    }

    /// Whether the host that is advertised is one on which this process listens. Behind a translation of addresses it is not.
    async fn listens_at(&self, advertised: &str) -> bool {
        let Ok(own) = self.heartbeat.local_addr() else { return false };
        let is_own = |addr: SocketAddr| {
            addr.ip() == own.ip()
                || own.ip().is_unspecified() && std::net::UdpSocket::bind((addr.ip(), 0)).is_ok()
        };
        let found = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(advertised)).await;
        found.is_ok_and(|found| found.is_ok_and(|mut addrs| addrs.any(is_own)))
    }
}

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
        let mode = wait_for_mode(&control, &cluster)?;
        let has_other_copies = has_other_copies(&cluster.topology.borrow(), cluster.node);
        let (log, stored) = open_log(&data, mode, &consensus, &room, has_other_copies)?;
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
            log: log.handle(),
            checkpoints: Box::new(crate::storage::checkpoint_disk::Files),
            suspect: Mutex::default(),
            persistence: AtomicI32::new(mode.into()),
            limits: Mutex::default(),
            room,
            stop,
        });
        if let Some(inquiry) = cluster.inquiry.take() {
            control.spawn(age::run(Arc::clone(&shared), age, inquiry));
        }
        let backups = Arc::new(Backups::new(
            &config.cluster_id.0,
            config.backup,
            config.secret_file.as_deref(),
        ));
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

/// What joining gave.
struct Cluster {
    node: NodeId,
    topology: watch::Receiver<Arc<v1::Topology>>,
    sentinels: Option<SentinelClient>,
    /// About the data folder; sentinels that were away have yet to answer.
    inquiry: Option<Inquiry>,
}

/// What a node needs to find its cluster.
struct Joining<'a> {
    config: &'a Config,
    secret: &'a [u8; 32],
    mtls: &'a Mtls,
    bound: &'a Bound,
    data: &'a DataDir,
    stop: &'a Stop,
    clock: &'a ClusterClock,
}

impl Joining<'_> {
    async fn join(
        self,
        mut identity: Identity,
        age: &mut Age,
        source: Source,
    ) -> anyhow::Result<Cluster> {
        let Self { config, secret, mtls, bound, data, stop, clock } = self;
        if let Source::Fixed { node, topology } = source {
            return Ok(Cluster { node, topology, sentinels: None, inquiry: None });
        }
        let sentinels = SentinelClient::new(
            config.cluster_id.0.to_vec(),
            secret.to_vec(),
            config.sentinels.iter().cloned(),
        )
        .with_connector(grpc::connector(mtls, Role::Sentinel));
        let known = topology_cache::load(&data.topology_file(), &config.cluster_id.0);
        let last_raft_id = known.as_ref().map_or(0, |known| known.last_raft_id);
        let mut inquiry = Inquiry::begin(&sentinels, &identity.instance, last_raft_id);
        // Who answers later is heard while the node runs.
        let _ = tokio::time::timeout(SENTINELS_TIMEOUT, inquiry.hear_enough(age)).await;
        if age.compare(&inquiry.known, false).context("note the age of the data directory")? {
            tracing::warn!("the sentinels remember a later state of this data directory");
        }
        let patience = if inquiry.has_answer() { SENTINELS_TIMEOUT } else { Duration::ZERO };
        let info = v1::NodeInfo {
            id: identity.node_id,
            instance: identity.instance.clone(),
            incarnation: age.start.number,
            level: holdfast_engine::LEVEL.into(),
            ..bound.info(config)?
        };
        let reply = match known.filter(|_| identity.node_id != 0) {
            None => {
                let is_elsewhere = !bound.listens_at(&info.heartbeat_addr).await;
                register(&sentinels, &info, None, is_elsewhere).await?
            }
            Some(known) => {
                let registered = register(&sentinels, &info, Some(&known), false);
                let patience = if has_moved(&info, &known) { Duration::MAX } else { patience };
                match tokio::time::timeout(patience, registered).await {
                    Ok(reply) => {
                        // The sentinels' folders may be old copies: they will ask for what this node knows.
                        let reply = reply?;
                        let topology = [known]
                            .into_iter()
                            .chain(reply.topology)
                            .max_by_key(v1::Topology::rank);
                        v1::RegisterNodeReply { topology, ..reply }
                    }
                    Err(_) => {
                        known.check_architecture(&info)?;
                        let version = known.version;
                        tracing::warn!(
                            version,
                            "no sentinel answers: starting with the last topology"
                        );
                        let (sentinels, info) = (sentinels.clone(), info.clone());
                        tokio::spawn(register_later(sentinels, info, known.clone(), stop.clone()));
                        v1::RegisterNodeReply {
                            id: identity.node_id,
                            topology: Some(known),
                            ..Default::default()
                        }
                    }
                }
            }
        };
        clock.hear_registration(&reply);
        if identity.node_id != reply.id {
            identity.node_id = reply.id;
            data.record(&identity)?;
        }
        tracing::info!(node = reply.id, "registered");
        if reply.topology.as_ref().is_some_and(|it| holdfast_proto::level::needs_bridge(it.level)) {
            return Err(holdfast_platform::bridge::take_over("the cluster").into());
        }
        let topology = sentinels.watch_one_founding(reply.topology);
        let info = v1::NodeInfo { id: reply.id, ..info };
        tokio::spawn(stay_registered(sentinels.clone(), info, topology.clone(), stop.clone()));
        Ok(Cluster {
            node: NodeId(reply.id),
            topology,
            sentinels: Some(sentinels),
            inquiry: Some(inquiry),
        })
    }
}

/// Then it waits for a sentinel. The others would not find it without one; and if it is a copy, they would take it for its original.
fn has_moved(info: &v1::NodeInfo, known: &v1::Topology) -> bool {
    let own = known.nodes.iter().find(|node| node.id == info.id);
    let Some(own) = own.filter(|own| own.peer_addr != info.peer_addr) else { return false };
    tracing::info!(former = own.peer_addr, "this node has moved: it needs a sentinel to start");
    true
}

/// A copy of a data folder that is refused must not overtake its original by starting again and again.
fn stay_refused(error: anyhow::Error, data: &DataDir, start: Start) -> anyhow::Error {
    let Some(ClientError::Refused(status)) = error.downcast_ref() else { return error };
    // Then the configuration is wrong, or it may be the sentinels' folders.
    let is_stranger = !holdfast_proto::stranger::is_ruled_out_by(status);
    match starts::take_back(&data.path, start) {
        Ok(()) if is_stranger || data.shard_dirs().next().is_none() => error,
        Ok(()) => error.context(
            "the sentinels do not take this data directory. If `holdfast status` shows that its shards serve with their keys, the node \
             gets new replicas with an empty one",
        ),
        Err(failure) => error.context(failure),
    }
}

/// Until a sentinel has registered this node.
async fn register(
    sentinels: &SentinelClient,
    info: &v1::NodeInfo,
    known: Option<&v1::Topology>,
    address_elsewhere: bool,
) -> anyhow::Result<v1::RegisterNodeReply> {
    loop {
        match sentinels.register_node_knowing(info.clone(), known.cloned(), address_elsewhere).await
        {
            Ok(reply) => return Ok(reply),
            Err(error @ ClientError::Refused(_)) => return Err(error).context("register"),
            Err(error) => tracing::warn!(%error, "no sentinel to register with, trying again"),
        }
    }
}

/// Takes this node's entry back if another one got its address, as a copy of its configuration may.
async fn stay_registered(
    sentinels: SentinelClient,
    info: v1::NodeInfo,
    mut topology: watch::Receiver<Arc<v1::Topology>>,
    stop: Stop,
) {
    let is_lost = |topology: &Arc<v1::Topology>| {
        let own = topology.nodes.iter().find(|node| node.id == info.id);
        own.is_some_and(|own| own.peer_addr != info.peer_addr)
    };
    while topology.wait_for(is_lost).await.is_ok() {
        let is_later =
            |node: &v1::NodeInfo| node.id == info.id && node.incarnation > info.incarnation;
        if topology.borrow().nodes.iter().any(is_later) {
            return stop.fatal(
                "a copy of this data directory has been started in this node's place. End that one, and start this one again",
            );
        }
        tracing::warn!("another node has this one's address for the sentinels: registering again");
        if let Err(error) = sentinels.register_node(info.clone()).await {
            tracing::warn!(%error, "this node cannot register");
        }
        // Until the answer's topology is here, or the other one is gone.
        tokio::time::sleep(REGISTER_AGAIN_AFTER).await;
    }
}

/// The sentinels must hear of this incarnation, and may know better who this node is.
async fn register_later(
    sentinels: SentinelClient,
    info: v1::NodeInfo,
    known: v1::Topology,
    stop: Stop,
) {
    match register(&sentinels, &info, Some(&known), false).await {
        Ok(reply) if reply.id == info.id => tracing::info!(node = reply.id, "registered"),
        Ok(reply) => stop.fatal(format!("the sentinels call this node {}", reply.id)),
        Err(error) => stop.fatal(format!("{error:#}")),
    }
}

/// What is there while the threads start.
struct Starter {
    start: Start,
    shared: Arc<NodeShared>,
    backups: Arc<Backups>,
    data: Arc<DataDir>,
    control: tokio::runtime::Runtime,
    bound: Bound,
    threads: Supervised,
}

impl Starter {
    fn start(
        mut self,
        cluster: Cluster,
        log: LogWriter,
        stored: BTreeMap<ShardId, RaftId>,
    ) -> anyhow::Result<Node> {
        let sentinels = cluster.sentinels.clone();
        let (events, host_events) = mpsc::unbounded_channel();
        let transport = self.start_transport(cluster.topology.borrow().founding())?;
        for index in 0..self.shared.consensus.all().len() {
            let shell = Shell::new(&self.shared, Box::new(transport.handle()), events.clone());
            let loops = self.shared.consensus.clone();
            self.threads.spawn("consensus", move || {
                loops.all()[index].turns.run(ConsensusLoop::new(shell))
            })?;
        }
        let node = Arc::clone(&self.shared);
        let mut keeper = IdentityKeeper::new(&self.data).context("read the node's identity")?;
        self.threads.spawn("room", move || {
            // On a thread of its own: a disk that hangs answers no question about its room either.
            while node.stop.reason().is_none() {
                let waiting = node.log.stats().queued_bytes();
                node.room.look();
                node.room.settle_claims(waiting);
                keeper.look(clock::instant());
                std::thread::sleep(clock::until_next(node.room.look_period()));
            }
            keeper.look_last(clock::instant());
        })?;
        let (kept, kept_topology) = watch::channel(Arc::default());
        let heard = topology_cache::load(&self.data.hearsay_file(), &self.shared.cluster_id);
        let kept_hearsay = heard.as_ref().map(v1::Topology::rank);
        let (news, hearsay) = watch::channel(heard.unwrap_or_default());
        if sentinels.is_some() {
            self.control.spawn(gossip::run(
                Arc::clone(&self.shared),
                cluster.topology.clone(),
                news,
            ));
        }
        let host = Host {
            node: Arc::clone(&self.shared),
            transport: transport.handle(),
            data: Arc::clone(&self.data),
            disk: Arc::new(DataDisk {
                data: Arc::clone(&self.data),
                log: log.handle(),
                backups: Arc::clone(&self.backups),
                node: Arc::clone(&self.shared),
                topology: cluster.topology.clone(),
                opened: Mutex::default(),
                waiting: Mutex::default(),
                restores: Admission::new(
                    holdfast_backup::agent::restore::BUFFER_BYTES,
                    Admission::PATIENCE,
                ),
                short_of_memory: Mutex::default(),
                loads: Admission::new(
                    crate::storage::loads::BUFFER_BYTES,
                    crate::storage::loads::PASSED_AFTER,
                ),
                reading: Mutex::default(),
                going_through: Mutex::default(),
                began: std::time::Instant::now(),
            }),
            hosting: Hosting::new(self.shared.node, stored),
            pulls: Arc::new(Admission::new(crate::host::pull::BUFFER_BYTES, Admission::PATIENCE)),
            topology: cluster.topology.clone(),
            hearsay: hearsay.clone(),
            kept_hearsay,
            sentinels: cluster.sentinels,
            events: events.clone(),
            executors: BTreeMap::new(),
            loading: tokio::task::JoinSet::new(),
            restarts: Vec::new(),
            kept,
            settings: ClusterSettings::default(),
            old_checkpoints: OldCheckpoints::default(),
        };
        let host = self.control.spawn(host.run(host_events));
        let control = Handlers {
            node: Arc::clone(&self.shared),
            data: Arc::clone(&self.data),
            events,
            backups: Arc::clone(&self.backups),
            topology: cluster.topology,
            hearsay,
            kept_topology,
        };
        self.serve(control)?;
        let Self { shared, data, control, threads, .. } = self;
        Ok(Node { shared, control, host, log, transport, sentinels, data, threads })
    }

    fn start_transport(&self, founding: Founding) -> anyhow::Result<Transport> {
        let node = &self.shared;
        let config = TransportConfig::new(
            Bytes::copy_from_slice(&node.cluster_id),
            Bytes::copy_from_slice(&node.secret),
            node.node.0,
            self.start,
        );
        let config = TransportConfig {
            mtls: node.mtls.clone(),
            founding,
            bulk_threads: node.consensus.all().len(),
            queue_bytes_max: pool::peer_queue_bytes(node.memory_bytes)
                .min(config.queue_bytes_max as u64) as usize,
            ..config
        };
        let events = FromPeers(Arc::clone(node));
        Transport::start(config, self.bound.peer.try_clone()?, events)
            .context("start the transport to the other nodes")
    }

    /// Starts everything that listens.
    fn serve(&mut self, control: Handlers) -> anyhow::Result<()> {
        self.serve_links()?;
        let (node, topology) = (Arc::clone(&self.shared), control.topology.clone());
        let listener = self.bound.heartbeat.try_clone()?;
        self.threads.spawn_runtime("heartbeat", move || async move {
            let listener = tokio::net::TcpListener::from_std(listener)?;
            heartbeat::serve(node, topology, listener).await
        })?;
        let _entered = self.control.enter();
        let listener = tokio::net::TcpListener::from_std(self.bound.metrics.try_clone()?)?;
        let node = Arc::clone(&self.shared);
        let folder = self.data.path.clone();
        let render = move || {
            let (page, folder) = (metrics::render(&node), folder.clone());
            let more = tokio::task::spawn_blocking(move || metrics::render_footprint(&folder));
            async move { page + more.await.unwrap_or_default().as_str() }
        };
        let (node, topology) = (Arc::clone(&self.shared), control.topology.clone());
        let waits_for = move || {
            let status = |shard| Some(node.shards.get(shard)?.shared.status());
            let topology = Arc::clone(&topology.borrow());
            crate::server::readiness::waits_for(&topology, node.node, status)
        };
        let pages = http::pages(render, waits_for);
        self.control.spawn(http::serve(listener, pages));
        watchdog::start(Arc::clone(&self.shared), &self.control).context("start the watchdog")?;
        let node = Arc::clone(&self.shared);
        self.control.spawn(holdfast_memory::trim_after_bursts(move || node.shards.activity()));
        let listener = tokio::net::TcpListener::from_std(self.bound.control.try_clone()?)?;
        let (mtls, services) = (self.shared.mtls.clone(), Services::new(control));
        let limits = grpc::Limits {
            connections: internal_strangers_max(),
            message_bytes: crate::server::control::REQUEST_BYTES_MAX,
        };
        let service = grpc::serve(listener, mtls, limits, self.shared.secret, callers_of, services);
        let stop = self.shared.stop.clone();
        self.control.spawn(async move {
            if let Err(error) = service.await {
                stop.fatal(format!("the control service ended: {error}"));
            }
        });
        Ok(())
    }

    /// On as many threads as there are loops. The first one also accepts.
    fn serve_links(&mut self) -> anyhow::Result<()> {
        let channels = self.shared.consensus.all().iter().map(|_| mpsc::unbounded_channel());
        let (threads, arrivals): (Vec<_>, Vec<_>) = channels.unzip();
        let mut door = Some((self.bound.link.try_clone()?, threads));
        for arrivals in arrivals {
            let (node, door) = (Arc::clone(&self.shared), door.take());
            self.threads.spawn_runtime("link-net", move || async move {
                if let Some((listener, threads)) = door {
                    let server = server::link::server(&node);
                    let accept =
                        holdfast_link::server::accept(server, listener.register()?, threads);
                    tokio::task::spawn_local(accept);
                }
                server::link::serve(node, arrivals).await;
                Ok(())
            })?;
        }
        Ok(())
    }
}

/// The cluster's persistence mode; waits for the first topology that has one.
fn wait_for_mode(
    control: &tokio::runtime::Runtime,
    cluster: &Cluster,
) -> anyhow::Result<v1::PersistenceMode> {
    let mut topology = cluster.topology.clone();
    let known = control.block_on(topology.wait_for(|topology| topology.spec.is_some()));
    let topology = known.context("wait for the topology")?;
    Ok(topology.spec.as_ref().map_or(v1::PersistenceMode::Unspecified, |spec| spec.persistence()))
}

/// Opens the log and starts its writer; also says whose logs are there.
///
/// In the mode `none` the log is in files too, never synced: a killed process finds it in the page
/// cache.
fn open_log(
    data: &DataDir,
    mode: v1::PersistenceMode,
    consensus: &Loops,
    room: &Room,
    has_other_copies: bool,
) -> anyhow::Result<(LogWriter, BTreeMap<ShardId, RaftId>)> {
    let policy = sync_policy(mode);
    let folder = data.raft_dir();
    let mut store = damaged::open_store(&folder, room, has_other_copies)
        .with_context(|| format!("open the log in {}", folder.display()))?;
    let side = SideRecord::open(&folder, &boot_id()?, policy, &mut store)
        .with_context(|| format!("open the record of the log in {}", folder.display()))?;
    let stored = damaged::stored_replicas(&mut store).context("read the log")?;
    let consensus = consensus.clone();
    let on_persisted = move |written: &[(ShardId, u64)]| {
        for &(shard, number) in written {
            consensus.send(ToConsensus::Persisted { shard, number });
        }
    };
    let config = LogWriterConfig::new(policy);
    let store = side.noting_votes(store);
    let log = LogWriter::start(Box::new(store), Some(side), config, on_persisted);
    Ok((log.context("start the log writer")?, stored))
}

/// Whether each shard has a voter on another node.
fn has_other_copies(topology: &v1::Topology, node: NodeId) -> bool {
    let is_other = |r: &v1::ReplicaInfo| r.node() != node && r.role() == v1::ReplicaRole::Voter;
    topology.shards.iter().all(|shard| shard.replicas.iter().any(is_other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_folder_does_not_get_in_by_starting_again() {
        let folder = tempfile::tempdir().unwrap();
        let data = DataDir::open(folder.path()).unwrap();
        data.count_start().unwrap();
        for _ in 0..3 {
            let start = data.count_start().unwrap();
            assert_eq!(start.number, 2);
            let refusal = ClientError::Refused(tonic::Status::failed_precondition("stale"));
            let _ = stay_refused(refusal.into(), &data, start);
        }
    }
}
