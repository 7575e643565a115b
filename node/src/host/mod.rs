//! Carries out what [`Hosting`] decides about the replicas on this node, each with a thread of its
//! own, and does what takes them time: fetching checkpoints, telling the sentinels.

pub(crate) mod age;
pub(crate) mod gossip;
mod old_checkpoints;
pub(crate) mod open;
mod pull;
mod replica_thread;
mod reseed;
pub(crate) mod spread;
pub(crate) mod watchdog;

use crate::host::old_checkpoints::OldCheckpoints;
use crate::host::open::salvage;
use crate::host::open::{DataDisk, Opened, ReplicaDisk};
use crate::host::replica_thread::ReplicaThread;
use crate::host::spread::{Limits, Spread};
use crate::hosting::{self, Effect, Hosting, OpenError, Opening};
use crate::shard::Executor;
use crate::shared::NodeShared;
use crate::shared::messages::{HostEvent, RestartAsker, ShardHandle, ToConsensus, ToExecutor};
use crate::shared::persistence::Persistence;
use crate::storage::checkpoint_disk::CheckpointEvent;
use crate::storage::checkpoint_files;
use crate::storage::data_dir::DataDir;
use crate::storage::marker::Position;
use crate::storage::{owner, topology_cache};
use anyhow::Context;
use holdfast_consensus::StoredState;
use holdfast_consensus::transport::TransportHandle;
use holdfast_memory as memory;
use holdfast_memory::pool::Admission;
use holdfast_platform::beats::Alarm;
use holdfast_platform::sync::Turns;
use holdfast_platform::sync::lock;
use holdfast_platform::{clock, private, random};
use holdfast_proto::ids::{LogIndex, NodeId, RaftId, ShardId, Term};
use holdfast_proto::sentinel_client::{ClientError, SentinelClient};
use holdfast_proto::topology::Rank;
use holdfast_proto::v1;
use holdfast_proto::v1::order_request::Order;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::task::JoinSet;

/// A hand-over takes one round trip when the target is up to date, and is aborted after 500 ms.
pub(crate) const HAND_OVER_TIMEOUT: Duration = Duration::from_millis(700);

/// An error of the system may pass.
const EXAMINE_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Between two looks for checkpoints that can go, or have gone.
const TIDY_EVERY: Duration = Duration::from_secs(2);
/// For how long events wait for the sentinels, and how many.
const REPEAT_EVENTS_FOR: Duration = Duration::from_secs(600);
const REPEATED_EVENTS_MAX: usize = 64;

/// A replica whose checkpoint was deleted has its data only in memory: its orderly end waits so long for another one.
pub(crate) const RETAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// The executor ignores the request while it has one under way, so it is repeated until the log has recorded the new one.
const RETAKE_POLL: Duration = Duration::from_millis(50);

/// After so long the offer of a checkpoint may be stale, and so may its leader.
const PULL_WAIT_MAX: Duration = Duration::from_secs(10);

/// Records that were not executed are kept in files whose names begin so.
const RECORD_FILE: &str = "set-aside-";
const RECORD_FILES_MAX: usize = 16;
/// Nothing removes these files.
const RECORD_BYTES_MAX: usize = 4 << 20;

type Loaded = Result<(Opened, ReplicaThread), OpenError>;

pub(crate) struct Host {
    node: Arc<NodeShared>,
    transport: TransportHandle,
    data: Arc<DataDir>,
    disk: Arc<dyn ReplicaDisk>,
    hosting: Hosting,
    topology: watch::Receiver<Arc<v1::Topology>>,
    /// The newest that other nodes have told of while the sentinels were away.
    hearsay: watch::Receiver<v1::Topology>,
    /// Its other end, until [`gossip`] has that.
    news: Option<watch::Sender<v1::Topology>>,
    /// Of the one on disk.
    kept_hearsay: Option<Rank>,
    /// `None` in tests with a fixed topology.
    sentinels: Option<SentinelClient>,
    /// To itself, for what takes time.
    events: mpsc::UnboundedSender<HostEvent>,
    executors: BTreeMap<ShardId, JoinHandle<()>>,
    /// Replicas that are being read from the disk.
    loading: JoinSet<(ShardId, Loaded)>,
    restarts: Vec<(ShardId, RestartAsker)>,
    /// The topology on disk, unless that has failed.
    kept: watch::Sender<Arc<v1::Topology>>,
    spread: Spread,
    limits: Limits,
    old_checkpoints: OldCheckpoints,
    /// For fetches of checkpoints.
    pulls: Arc<Admission>,
}

impl Host {
    /// `stored`: the replicas that the log has.
    pub(crate) fn new(
        disk: DataDisk,
        mut stored: BTreeMap<ShardId, RaftId>,
        transport: TransportHandle,
        sentinels: Option<SentinelClient>,
        events: mpsc::UnboundedSender<HostEvent>,
    ) -> Self {
        let (node, data) = (Arc::clone(&disk.node), Arc::clone(&disk.data));
        // No log has a replica whose filling was cut off.
        for shard in owner::orphans(&data, &disk.topology.borrow()) {
            stored.entry(shard).or_default();
        }
        let heard = topology_cache::load(&data.hearsay_file(), &node.cluster_id);
        let kept_hearsay = heard.as_ref().map(v1::Topology::rank);
        let (news, hearsay) = watch::channel(heard.unwrap_or_default());
        Self {
            hosting: Hosting::new(node.node, stored),
            topology: disk.topology.clone(),
            disk: Arc::new(disk),
            node,
            transport,
            data,
            hearsay,
            news: Some(news),
            kept_hearsay,
            sentinels,
            events,
            executors: BTreeMap::new(),
            loading: JoinSet::new(),
            restarts: Vec::new(),
            kept: watch::Sender::default(),
            spread: Spread::default(),
            limits: Limits::default(),
            old_checkpoints: OldCheckpoints::default(),
            pulls: Arc::new(Admission::new(pull::BUFFER_BYTES, Admission::PATIENCE)),
        }
    }

    pub(crate) fn hearsay(&self) -> watch::Receiver<v1::Topology> {
        self.hearsay.clone()
    }

    /// The topology that is on the disk.
    pub(crate) fn kept_topology(&self) -> watch::Receiver<Arc<v1::Topology>> {
        self.kept.subscribe()
    }

    /// Runs until the node stops and all replicas are closed.
    pub(crate) async fn run(mut self, mut events: mpsc::UnboundedReceiver<HostEvent>) {
        if let Some(news) = self.news.take().filter(|_| self.sentinels.is_some()) {
            tokio::spawn(gossip::run(Arc::clone(&self.node), self.topology.clone(), news));
        }
        let stop = self.node.stop.clone();
        let (mut stopping, mut followed) = (false, true);
        let mut tidy = Alarm::new();
        self.follow_topology().await;
        while !self.hosting.has_ended() {
            let wake = self.hosting.next_wake().map(|at| at.saturating_sub(clock::monotonic()));
            tokio::select! {
                () = stop.stopped(), if !stopping => {
                    stopping = true;
                    self.node.origin_loads.keep_only(|_| false);
                    self.step(hosting::Input::Stop);
                }
                Ok(()) = self.hearsay.changed() => self.follow_topology().await,
                changed = self.topology.changed(), if followed => match changed {
                    Ok(()) => self.follow_topology().await,
                    Err(_) => followed = false,
                },
                Some(Ok((shard, result))) = self.loading.join_next() => self.loaded(shard, result),
                event = events.recv() => if let Some(event) = event { self.handle(event) },
                () = tidy.until_next(TIDY_EVERY) => {
                    self.remove_old_checkpoints();
                    self.miss_checkpoints();
                }
                () = tokio::time::sleep(wake.unwrap_or_default()), if wake.is_some() => {
                    self.step(hosting::Input::Wake);
                }
            }
        }
    }

    async fn follow_topology(&mut self) {
        let topology = self.topology.borrow_and_update().clone();
        let heard = self.hearsay.borrow_and_update().clone();
        let amended = self.pass_on(&topology, &heard);

        // Before anything of a former replica is removed: a start goes by what is on the disk.
        let is_saved = self.keep_topology(&topology).await;
        self.keep_hearsay(heard, &topology, is_saved).await;
        self.kept.send_replace(topology);
        self.step(hosting::Input::Topology(amended));
    }

    /// Waits for the disk. That may be full, and wait for the room of old checkpoints; or hang while the log's does not.
    async fn on_disk<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, tokio::task::JoinError> {
        let mut work = tokio::task::spawn_blocking(work);
        loop {
            match tokio::time::timeout(TIDY_EVERY, &mut work).await {
                Ok(done) => return done,
                Err(_) => {
                    let (topology, heard) =
                        (self.topology.borrow().clone(), self.hearsay.borrow().clone());
                    self.pass_on(&topology, &heard);
                    self.remove_old_checkpoints();
                }
            }
        }
    }

    /// Tells all who need not wait until it is on the disk; returns it with the settings that were heard of.
    fn pass_on(&mut self, topology: &Arc<v1::Topology>, heard: &v1::Topology) -> Arc<v1::Topology> {
        let amended = gossip::with_settings(topology, heard);
        self.limits.follow(&self.node, &amended);
        self.follow_persistence(&amended);
        self.transport.set_founding(topology.founding());
        // Ahead of the loops, which then find everybody that they send to.
        let peers = topology.nodes.iter().map(|node| (node.id, node.peer_addr.clone()));
        self.transport.set_peers(&peers.collect());
        let starts = topology.nodes.iter().map(|node| (node.id, node.incarnation));
        self.transport.set_last_starts(starts.collect());
        self.spread.follow(&self.node, &amended);
        amended
    }

    /// For as long as it is newer than the sentinels' topology: the next start may find nobody to ask.
    async fn keep_hearsay(&mut self, heard: v1::Topology, own: &v1::Topology, is_own_saved: bool) {
        let heard = Some(heard).filter(|it| gossip::is_news(it, own));
        let rank = heard.as_ref().map(v1::Topology::rank);
        if rank == self.kept_hearsay || heard.is_none() && !is_own_saved {
            return;
        }
        let path = self.data.hearsay_file();
        let keep = move || match heard {
            Some(heard) => topology_cache::save(&path, &heard),
            None => std::fs::remove_file(path),
        };
        match self.on_disk(keep).await {
            Ok(Err(error)) if error.kind() != std::io::ErrorKind::NotFound => {
                tracing::warn!(%error, "the settings that other nodes told of are not kept on disk");
            }
            _ => self.kept_hearsay = rank,
        }
    }

    /// Ahead of the consensus thread, whose entries then wait for the disk as they should.
    fn follow_persistence(&self, topology: &v1::Topology) {
        let (new, mut known) = (Persistence::of(topology), lock(&self.node.persistence));
        if topology.spec.is_some() && new != *known {
            tracing::info!(mode = ?new.usual, others = new.exceptions.len(), "the persistence modes have changed");
            self.node.log.follow(new.policies.clone());
            *known = new;
        }
    }

    /// Whether it was written now.
    async fn keep_topology(&mut self, topology: &Arc<v1::Topology>) -> bool {
        if self.sentinels.is_none() || topology.rank() <= self.kept.borrow().rank() {
            return false;
        }
        let (path, topology) = (self.data.topology_file(), Arc::clone(topology));
        let saved = self.on_disk(move || topology_cache::save(&path, &topology)).await;
        if let Ok(Err(error)) = &saved {
            tracing::warn!(%error, "the topology is not kept on disk");
        }
        matches!(saved, Ok(Ok(())))
    }

    fn step(&mut self, input: hosting::Input) {
        let mut effects = Vec::new();
        self.hosting.step(clock::monotonic(), input, &mut effects);
        for effect in effects {
            self.perform(effect);
        }
    }

    fn handle(&mut self, event: HostEvent) {
        match event {
            HostEvent::Replica(input) => self.step(input),
            HostEvent::Restart { shard, done } => {
                self.restarts.push((shard, done));
                self.step(hosting::Input::Restart { shard });
            }
            HostEvent::Serving { shard, term } => self.report_primary(shard, term),
            HostEvent::Quarantined { shard, position, text, record } => {
                let kept = keep_record(&self.disk.folder(shard), position, &record);
                let text = format!(
                    "not executed, because it ended the processes that tried to: {text} (entry {}); {kept}",
                    position.index.0
                );
                tracing::error!(%shard, text);
                self.report(shard, "record-set-aside", text);
            }
            HostEvent::Report { shard, kind, text } => self.report(shard, kind, text),
            HostEvent::Install { shard, leader, index, term } => {
                self.fetch(shard, leader, index, term);
            }
            HostEvent::CheckpointRecorded { shard, index } => {
                tracing::debug!(%shard, %index, "the log has recorded a checkpoint");
                self.remove_old_checkpoints();
            }
        }
    }

    fn remove_old_checkpoints(&mut self) {
        for handle in self.node.shards.all() {
            let shard = handle.shared.shard;
            let folder = self.disk.folder(shard);
            let removed = self.old_checkpoints.remove(&handle.shared, &folder, &self.node.room);
            if let Err(error) = removed {
                tracing::warn!(%shard, %error, "removing old checkpoints failed");
            }
        }
    }

    fn miss_checkpoints(&self) {
        for handle in self.node.shards.all() {
            miss_checkpoint(&handle, &self.disk.folder(handle.shared.shard), &self.data.raft_dir());
        }
    }

    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Open(what) => self.load(*what),
            Effect::Close { shard, hand_over } => self.close(shard, hand_over),
            Effect::Forget { shard } => self.forget(shard),
            Effect::ReportAmnesia(report) => self.report_amnesia(report),
            Effect::Examine(what) => self.examine(*what),
            Effect::Report { shard, kind, text } => {
                tracing::error!(%shard, text);
                self.report(shard, kind, text);
            }
            Effect::Restarted { shard, result } => {
                for (_, done) in self.restarts.extract_if(.., |(asked, _)| *asked == shard) {
                    // The asker may have given up.
                    let _ = done.send(result.clone());
                }
            }
        }
    }

    fn load(&mut self, what: Opening) {
        let shard = what.shard();
        let (node, disk) = (Arc::clone(&self.node), Arc::clone(&self.disk));
        let open = move || open::open(&node, &*disk, &what, random::number(), |_| {});
        self.loading.spawn(async move {
            let loading = ReplicaThread::load(shard, open).await.map_err(OpenError::from);
            (shard, loading.and_then(|(opened, thread)| Ok((opened?, thread))))
        });
    }

    fn loaded(&mut self, shard: ShardId, result: Loaded) {
        let result = result.map(|(opened, thread)| self.run_replica(opened, thread));
        if let Err(error) = &result {
            tracing::error!(%shard, %error, "replica does not open");
        }
        self.step(hosting::Input::Opened { shard, result });
    }

    /// Has a replica's thread go on as its executor, and makes it known.
    fn run_replica(&mut self, opened: Opened, thread: ReplicaThread) {
        let Opened { handle, executor, parts } = opened;
        let (shard, raft_id) = (handle.shared.shard, handle.shared.raft_id);
        let status = parts.replica.status();
        self.old_checkpoints.forget(shard);
        let recorded = handle.shared.checkpoints.recorded();
        // Beside a log that was put back or recovered, a newer checkpoint may be the best that is left.
        if !status.put_back && recorded > parts.replica.config().refounded_at {
            let (folder, room) = (self.disk.folder(shard), &self.node.room);
            if let Err(error) = old_checkpoints::remove_unrecorded(&folder, recorded, room) {
                tracing::warn!(%shard, %error, "removing an unrecorded checkpoint failed");
            }
        }
        let execute = guarded(&self.node, shard, executor, Arc::clone(&handle.turns));
        self.executors.insert(shard, thread.go_on(execute));
        if status.put_back {
            let text = format!(
                "the data directory of node {:#} is in an earlier state than it once was. Its replica of shard {shard:#} has no \
                 vote, and is rebuilt if the others serve; if they cannot, see `holdfast recover {shard:#}`",
                self.node.node
            );
            tracing::warn!(%shard, %raft_id, text);
            self.report(shard, "folder-put-back", text);
        } else if status.held {
            tracing::warn!(%shard, %raft_id, "replica opened, and held: this machine lost power");
        } else {
            tracing::info!(%shard, %raft_id, "replica opened");
        }
        // It was loaded with what was known when that began.
        self.limits.propose(&self.node, &handle.shared);
        self.spread.configure(&handle);
        self.node.shards.insert(handle);
        self.node.consensus.send(ToConsensus::Open(Box::new(parts)));
    }

    fn close(&mut self, shard: ShardId, hand_over: bool) {
        let Some(executor) = self.executors.remove(&shard) else { return };
        let (node, events) = (Arc::clone(&self.node), self.events.clone());
        let (folder, log_folder) = (self.disk.folder(shard), self.data.raft_dir());
        let topology = Arc::clone(&self.topology.borrow());
        tokio::spawn(async move {
            if let Some(handle) = node.shards.get(shard) {
                reseed::save_source(&topology, &handle).await;
            }
            if hand_over {
                let (asker, answer) = oneshot::channel();
                let order = Order::TransferLeader(v1::TransferLeader::default());
                node.consensus.send(ToConsensus::Order { shard, order, asker });
                // Whatever comes of it, the replica stops.
                let _ = tokio::time::timeout(HAND_OVER_TIMEOUT, answer).await;
                if let Some(handle) = node.shards.get(shard) {
                    let retaken = async {
                        while miss_checkpoint(&handle, &folder, &log_folder) {
                            tokio::time::sleep(RETAKE_POLL).await;
                        }
                    };
                    let _ = tokio::time::timeout(RETAKE_TIMEOUT, retaken).await;
                }
            }
            let used = node.shards.get(shard).map(|it| it.shared.data.used_bytes());
            node.shards.close(shard);
            let (done, closed) = oneshot::channel();
            node.consensus.send(ToConsensus::Close { shard, done });
            // The consensus thread may have stopped already.
            let _ = closed.await;
            let joined = tokio::task::spawn_blocking(move || executor.join()).await;
            node.shards.closed(shard);
            if !matches!(joined, Ok(Ok(()))) {
                tracing::error!(%shard, "the executor ended by a panic");
            }
            if used >= Some(memory::BURST_BYTES) && node.stop.reason().is_none() {
                // The next replica has another thread, and so another part of the heap. A busy node is never trimmed otherwise.
                let _ = tokio::task::spawn_blocking(memory::trim).await;
            }
            let _ = events.send(HostEvent::Replica(hosting::Input::Closed { shard }));
        });
    }

    fn forget(&mut self, shard: ShardId) {
        self.old_checkpoints.forget(shard);
        let (disk, events) = (Arc::clone(&self.disk), self.events.clone());
        tokio::task::spawn_blocking(move || {
            match disk.destroy(shard) {
                Ok(()) => {
                    tracing::info!(%shard, "its replica is elsewhere now, or deleted: removed from the disk")
                }
                // The next start tries again, and whoever comes to this place removes it first.
                Err(error) => tracing::warn!(%shard, %error, "removing a former replica failed"),
            }
            let _ = events.send(HostEvent::Replica(hosting::Input::Forgotten { shard }));
        });
    }

    fn examine(&self, what: Opening) {
        let (node, disk) = (Arc::clone(&self.node), Arc::clone(&self.disk));
        let events = self.events.clone();
        tokio::task::spawn_blocking(move || {
            let (shard, raft_id) = (what.shard(), what.raft_id());
            let look = |_| {
                let failed = |error: &anyhow::Error| {
                    tracing::warn!(%shard, %error, "what is left of the replica cannot be read");
                    std::thread::sleep(EXAMINE_AGAIN_AFTER);
                };
                salvage::remains(&node, &*disk, &what).inspect_err(failed).ok()
            };
            // A disk that goes on failing must not keep the shard from its other copies, or its backups.
            let remains = (0..3).find_map(look).flatten();
            let examined = hosting::Input::Examined { shard, raft_id, remains };
            let _ = events.send(HostEvent::Replica(examined));
        });
    }

    fn report_primary(&self, shard: ShardId, term: Term) {
        let Some(sentinels) = self.sentinels.clone() else { return };
        let node = self.node.node.0;
        tokio::spawn(async move {
            let reported = sentinels.report_primary(shard.0, term.0, node, clock::wall_ms()).await;
            if let Err(error) = reported {
                tracing::warn!(%shard, %term, %error, "reporting the new primary failed");
            }
        });
    }

    fn report_amnesia(&self, report: v1::ReportAmnesiaRequest) {
        let (shard, raft_id) = (ShardId(report.shard), RaftId(report.raft_id));
        let (reason, may_open) = (&report.reason, report.may_open);
        if reason == hosting::AWAITS_SOURCE {
            tracing::info!(%shard, %raft_id, reason, "replica waits");
        } else {
            tracing::error!(%shard, %raft_id, reason, may_open, "replica may have lost entries");
        }
        let Some(sentinels) = self.sentinels.clone() else { return };
        tokio::spawn(async move {
            if let Err(error) = sentinels.report_amnesia(report).await {
                tracing::warn!(%shard, %error, "reporting the amnesia failed");
            }
        });
    }

    fn report(&self, shard: ShardId, kind: &'static str, text: String) {
        let Some(sentinels) = self.sentinels.clone() else { return };
        let node = self.node.node.0;
        tokio::spawn(async move {
            // Most are told once, and many at a start, when the sentinels may have no leader yet.
            static REPEATED: Semaphore = Semaphore::const_new(REPEATED_EVENTS_MAX);
            let place = REPEATED.try_acquire();
            let until = clock::monotonic() + REPEAT_EVENTS_FOR;
            while let Err(error) = sentinels.report_event(node, shard.0, kind, text.clone()).await {
                let may_pass = matches!(error, ClientError::Unavailable { .. });
                if !may_pass || place.is_err() || clock::monotonic() >= until {
                    return tracing::warn!(%shard, kind, %error, "reporting an event failed");
                }
                // A call that fails at once must not be repeated at once.
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        });
    }

    /// Fetches a checkpoint to this node's disk.
    fn fetch(&self, shard: ShardId, leader: NodeId, index: LogIndex, term: Term) {
        let topology = self.topology.borrow().clone();
        let source = topology.nodes.iter().find(|node| node.id == leader.0);
        let source = source.map(|node| node.control_addr.clone());
        let (node, folder) = (Arc::clone(&self.node), self.disk.folder(shard));
        let pulls = Arc::clone(&self.pulls);
        tokio::spawn(async move {
            let fetched = async {
                let inside = tokio::time::timeout(PULL_WAIT_MAX, pulls.enter()).await;
                let _inside = inside.context("those of other shards go first")?;
                let source = source.context("the leader's address is not known")?;
                let is_deposed = || {
                    let leads =
                        node.shards.get(shard).map(|handle| handle.shared.role.leader_node());
                    leads.is_some_and(|leads| ![NodeId(0), leader].contains(&leads))
                };
                pull::pull(&source, &node, shard.0, &folder, index, term, is_deposed).await
            };
            let input = match fetched.await {
                Ok(()) => ToConsensus::Fetched { shard, index },
                Err(error) => {
                    let error = format!("{error:#}");
                    tracing::warn!(%shard, %index, error, "fetching a checkpoint failed");
                    ToConsensus::FetchFailed { shard, index }
                }
            };
            node.consensus.send(input);
        });
    }
}

/// Keeps the bytes of a record that was not executed, for whoever looks for the bug; says where.
fn keep_record(folder: &Path, position: Position, record: &[u8]) -> String {
    let kept = || {
        let others = std::fs::read_dir(folder)?.filter_map(Result::ok);
        let is_one = |entry: &std::fs::DirEntry| {
            entry.file_name().to_string_lossy().starts_with(RECORD_FILE)
        };
        if others.filter(is_one).count() >= RECORD_FILES_MAX {
            return Ok(None);
        }
        let path = folder.join(format!("{RECORD_FILE}{}-{}", position.index.0, position.record));
        private::write(&path, &record[..record.len().min(RECORD_BYTES_MAX)]).map(|()| Some(path))
    };
    match kept() {
        Ok(Some(path)) if record.len() > RECORD_BYTES_MAX => {
            format!("its beginning is kept in {}", path.display())
        }
        Ok(Some(path)) => format!("it is kept in {}", path.display()),
        Ok(None) => format!("{RECORD_FILES_MAX} others are kept already"),
        Err(error) => format!("it could not be kept: {error}"),
    }
}

/// Asks for another checkpoint, and says so, if somebody has deleted or emptied the recorded one: the next start would lack all that is in it.
fn miss_checkpoint(handle: &ShardHandle, folder: &Path, log_folder: &Path) -> bool {
    if !folder.exists() && log_folder.exists() {
        // If that fails, so does the next checkpoint, which says why.
        let _ = std::fs::create_dir(folder);
    }
    let recorded = handle.shared.checkpoints.recorded();
    let is_missed = recorded > StoredState::GENESIS
        && checkpoint_files::is_missing(folder, recorded)
        // Who removes the node's whole folder means it.
        && log_folder.exists();
    handle.shared.checkpoints.is_missing.store(is_missed, Ordering::Relaxed);
    if is_missed {
        handle.executor.send(ToExecutor::CheckpointEvent(CheckpointEvent::Gone(recorded)));
    }
    is_missed
}

fn guarded(
    node: &NodeShared,
    shard: ShardId,
    executor: Executor,
    turns: Arc<Turns<ToExecutor>>,
) -> impl FnOnce() + use<> {
    let stop = node.stop.clone();
    move || {
        let result =
            std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| executor.run(&turns)));
        if result.is_err() {
            // Half a command may be applied: nothing may be served from this state.
            stop.fatal(format!("the executor of {shard} panicked"));
        }
    }
}
