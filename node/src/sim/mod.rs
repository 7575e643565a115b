//! A node driven by a simulation: the real consensus loop, executors, link reader and answers,
//! without threads, sockets, files or clocks.
//!
//! Each part that has a thread of its own in the product takes turns when the simulation says so
//! ([`SimNode::turn`]); what it wants from the world is gathered and taken by the simulation.

mod archive;
mod checkpoints;
mod executors;
mod hosted;

use crate::host::HAND_OVER_TIMEOUT;
use crate::host::open::salvage;
use crate::host::open::{self, Opened, ReplicaDisk};
use crate::host::spread::Spread;
use crate::hosting::{self, Effect, Hosting, Opening};
use crate::raft::{ConsensusLoop, Peers, Shell};
use crate::server::heartbeat;
use crate::server::link::{InstanceLink, Reader, server, welcome};
use crate::shard;
use crate::shared::cluster_clock::ClusterClock;
use crate::shared::loops::Loops;
use crate::shared::messages::{HostEvent, ToConsensus, ToExecutor};
use crate::shared::{NodeShared, Registry};
use crate::storage::checkpoint_disk::CheckpointDisk;
use crate::storage::checkpoint_disk::CheckpointEvent;
use crate::storage::marker::{self, Marker};
use anyhow::Context;
use bytes::BytesMut;
use holdfast_backup::agent::LoadProgress;
use holdfast_backup::origin::Share;
use holdfast_consensus::kind::TIMEOUT_NOW;
use holdfast_consensus::log::damaged::stored_replicas;
use holdfast_consensus::log::memory::MemoryStore;
use holdfast_consensus::log::side_record::{Decision, SyncedTo};
use holdfast_consensus::log::writer::{LogQueue, SharedSideRecord};
use holdfast_consensus::{
    Committed, LogReader, LogStore, LogWrite, ReplicaConfig, Role, StoredState,
};
use holdfast_engine::{CheckpointSummary, Engine, EngineConfig};
use holdfast_link::server::take_hello;
use holdfast_memory::Waste;
use holdfast_memory::pool::{Account, Class};
use holdfast_platform::clock;
use holdfast_platform::mtls::Mtls;
use holdfast_platform::stop::{Stop, StopReason};
use holdfast_platform::sync::Turn as _;
use holdfast_platform::sync::lock;
use holdfast_proto::frame::whole_frames_len;
use holdfast_proto::ids::{LogIndex, NodeId, RaftId, ShardId, Term};
use holdfast_proto::v1;
use holdfast_proto::v1::order_request::Order;
use hosted::{Hosted, PAUSE_POLL, Pause};
use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

pub use crate::hosting::AWAITS_SOURCE;
pub use archive::SimBackups;
pub use checkpoints::SimCheckpoints;
use executors::Executors;
pub use holdfast_engine::LEVEL;
pub use holdfast_platform::room::Room;

/// Sets the clocks that every node sees until the next call: monotonic, wall in microseconds.
pub fn set_clock(monotonic: Duration, wall_us: u64) {
    clock::set_virtual(monotonic, wall_us);
}

/// A machine's disk as a process that opens replicas sees it.
struct Disk {
    store: MemoryStore,
    checkpoints: SimCheckpoints,
    side: SharedSideRecord,
    backups: SimBackups,
}

impl ReplicaDisk for Disk {
    fn folder(&self, _shard: ShardId) -> PathBuf {
        PathBuf::new()
    }

    fn load_log(
        &self,
        shard: ShardId,
    ) -> anyhow::Result<(Option<StoredState>, Box<dyn LogReader>)> {
        let mut store = self.store.clone();
        Ok((store.load(shard)?, store.reader()))
    }

    fn write_log(&self, write: LogWrite) -> anyhow::Result<()> {
        let (shard, begins_log, mut store) =
            (write.shard, write.reset.is_some(), self.store.clone());
        store.write(&[write], true)?;
        // As the log writer does: a loss of power must find the group.
        if begins_log
            && let Some(StoredState { raft_id, last: (index, term), .. }) = store.load(shard)?
            && let Some(side) = &mut *lock(&self.side)
        {
            side.update(&[(shard, SyncedTo { raft_id, index, term })].into())?;
        }
        Ok(())
    }

    fn decide(&self, shard: ShardId, raft_id: RaftId, stored: Option<&StoredState>) -> Decision {
        let side = lock(&self.side);
        side.as_ref().map_or(Decision::Run, |side| side.decide(shard, raft_id, stored))
    }

    fn load_checkpoint(
        &self,
        shard: ShardId,
        _: RaftId,
        index: LogIndex,
        config: EngineConfig,
    ) -> anyhow::Result<Engine> {
        CheckpointDisk::load(&self.checkpoints, Path::new(""), shard, index, config)
    }

    fn has_checkpoint(
        &self,
        shard: ShardId,
        index: LogIndex,
        config: EngineConfig,
    ) -> std::io::Result<bool> {
        Ok(self.load_checkpoint(shard, RaftId(0), index, config).is_ok())
    }

    fn newest_checkpoint(
        &self,
        shard: ShardId,
        least: LogIndex,
    ) -> std::io::Result<Option<(LogIndex, CheckpointSummary)>> {
        let files = lock(&self.checkpoints.files);
        let whole = files.iter().filter(|((of, index), file)| {
            *of == shard && *index >= least && crc32fast::hash(&file.bytes) == file.crc32
        });
        let dated = whole.filter_map(|((_, index), file)| {
            Some((*index, CheckpointSummary::read(std::io::Cursor::new(&file.bytes)).ok()?))
        });
        Ok(dated.max_by_key(|(index, summary)| (summary.time_ms, *index)))
    }

    fn fill(
        &self,
        what: &Opening,
        restore: &v1::Restore,
        share: &Share<'_>,
        _: &LoadProgress,
    ) -> anyhow::Result<Engine> {
        let (mut engine, mut bytes) = (self.backups.load(restore, share)?, Vec::new());
        engine.write_checkpoint(|slice| std::io::Write::write_all(&mut bytes, slice))?;
        self.checkpoints.save(what.shard(), StoredState::ORIGIN, bytes);
        Ok(engine)
    }

    fn destroy(&self, shard: ShardId) -> anyhow::Result<()> {
        self.store.clone().destroy(shard)?;
        self.checkpoints.remove_all(shard);
        lock(&self.side).as_mut().map_or(Ok(()), |side| side.forget(shard))?;
        Ok(())
    }
}

/// Messages for other nodes since the simulation last looked.
#[derive(Clone)]
struct Outbox {
    node: Arc<NodeShared>,
    messages: Arc<Mutex<Vec<(u64, ShardId, v1::RaftMessage)>>>,
}

impl Peers for Outbox {
    fn send(&self, node: u64, messages: &mut dyn Iterator<Item = (ShardId, v1::RaftMessage)>) {
        lock(&self.messages).extend(messages.map(|(shard, message)| {
            // Another thread may serve reads while this one is held up behind the message.
            let handed_over = message.kind == TIMEOUT_NOW;
            let handle = self.node.shards.get(shard).filter(|_| handed_over);
            let leased = handle.is_some_and(|h| h.shared.role.lease_holds(clock::monotonic()));
            assert!(!leased, "{shard} is handed over while reads are served on its lease");
            (node, shard, message)
        }));
    }
}

/// What a node starts with.
pub struct SimStart {
    pub cluster_id: [u8; 16],
    pub secret: [u8; 32],
    pub node: u64,
    pub incarnation: u64,
    /// The highest behaviour level that its build knows.
    pub level: u16,
    /// Replicas with this id or a lower one have been on a later state of the disk.
    pub put_back_up_to: RaftId,
    pub seed: u64,
    /// Consensus loops.
    pub loops: usize,
    /// The machine's disk, which outlives the process.
    pub store: MemoryStore,
    pub checkpoints: SimCheckpoints,
    pub room: Arc<Room>,
    /// What is known to be synced on it.
    pub side: SharedSideRecord,
    pub backups: SimBackups,
    /// Changes the options of every replica.
    pub tune: fn(&mut ReplicaConfig),
}

/// A part of the process with a thread of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    Consensus(usize),
    Host,
    Executor(ShardId),
}

/// What the node wants from the world besides messages and log writes.
#[derive(Clone, Debug)]
pub enum Event {
    /// A replica is to be loaded: [`SimNode::load`], once its log has been written.
    Load { shard: ShardId },
    /// What the disk has of a shard is to go: [`SimNode::forget`], once everything is written.
    Forget { shard: ShardId },
    /// A replica serves as primary: the sentinels are to know.
    Serving { shard: ShardId, term: Term },
    /// A checkpoint is to be pulled from that node, then [`SimNode::fetched`].
    Install { shard: ShardId, leader: u64, index: LogIndex, term: Term },
    /// A replica has lost what it acknowledged: the sentinels are to know, and it never runs again.
    Amnesia(v1::ReportAmnesiaRequest),
}

/// What an executor was given to do.
#[derive(Clone, Debug)]
pub enum History {
    /// A consensus loop has learnt of a commit, and releases the output that waits for it.
    Committed { shard: ShardId, raft_id: RaftId, entry: Committed },
    /// An executor has repaired its state.
    Repaired,
    /// A committed entry to apply.
    Applied { shard: ShardId, raft_id: RaftId, entry: Committed },
    /// The state after `index` to go on from.
    Loaded { shard: ShardId, raft_id: RaftId, index: LogIndex },
}

/// An answer to an order that is still to come.
pub struct PendingOrder(oneshot::Receiver<Option<v1::OrderReply>>);

impl PendingOrder {
    /// The answer, once. `Some(None)`: there will be none.
    pub fn poll(&mut self) -> Option<Option<v1::OrderReply>> {
        match self.0.try_recv() {
            Ok(reply) => Some(reply),
            Err(oneshot::error::TryRecvError::Empty) => None,
            Err(oneshot::error::TryRecvError::Closed) => Some(None),
        }
    }
}

/// One proxy worker's connection, as the node sees it.
pub struct Connection {
    link: Option<InstanceLink>,
    input: BytesMut,
}

/// How far the closing of a replica is.
enum Closing {
    HandsOver {
        order: PendingOrder,
        until: Duration,
    },
    /// The consensus thread lets go of it.
    Leaves(oneshot::Receiver<()>),
    /// Its executor ends.
    Ends,
}

/// While something is being closed the host looks this often how far it is.
const CLOSING_LOOK: Duration = Duration::from_micros(200);

/// One node process.
pub struct SimNode {
    shared: Arc<NodeShared>,
    consensus: Vec<ConsensusLoop>,
    executors: Executors,
    committed: Vec<History>,
    hosting: Hosting,
    spread: Spread,
    to_load: BTreeMap<ShardId, Opening>,
    closing: BTreeMap<ShardId, Closing>,
    events: mpsc::UnboundedReceiver<HostEvent>,
    told: VecDeque<Event>,
    outbox: Outbox,
    log: LogQueue,
    disk_is_free: Arc<AtomicBool>,
    disk: Disk,
    seed: u64,
    tune: fn(&mut ReplicaConfig),
}

impl SimNode {
    /// A process that hosts nothing yet.
    pub fn new(mut start: SimStart) -> Self {
        start.checkpoints.level = Some(start.level);
        let disk_is_free = Arc::new(AtomicBool::new(false));
        let (free, store) = (Arc::clone(&disk_is_free), start.store.clone());
        let write_now = Arc::new(move |writes: &[LogWrite]| {
            let free = free.load(Ordering::Relaxed);
            free && store.clone().write(writes, false).is_ok()
        });
        let (log_handle, log) = LogQueue::detached(Arc::clone(&start.side), write_now);
        let stored = stored_replicas(&mut start.store.clone()).expect("memory does not fail");
        let marks: Vec<Marker> = lock(&start.checkpoints.marks).values().cloned().collect();
        marker::judge(&marks);
        let shared = Arc::new(NodeShared {
            // Small, so that it is cheap to have a script aborted.
            effects_bytes_max: 1 << 16,
            executing: Account::new(Class::Replies),
            mtls: Mtls::default(),
            cluster_id: start.cluster_id,
            secret: start.secret,
            node: NodeId(start.node),
            incarnation: start.incarnation,
            level: start.level,
            memory_bytes: u64::MAX,
            folder_age: Mutex::default(),
            misses_topology: tokio::sync::Notify::new(),
            put_back_up_to: start.put_back_up_to,
            clock: ClusterClock::default(),
            consensus: Loops::new(start.loops),
            links: Arc::default(),
            shards: Registry::default(),
            origin_loads: Default::default(),
            log: log_handle,
            checkpoints: Box::new(start.checkpoints.clone()),
            suspect: Mutex::default(),
            persistence: Mutex::default(),
            room: Arc::clone(&start.room),
            stop: Stop::default(),
        });
        let (host_events, events) = mpsc::unbounded_channel();
        let outbox = Outbox { node: Arc::clone(&shared), messages: Arc::default() };
        let begin = |_| Shell::new(&shared, Box::new(outbox.clone()), host_events.clone());
        Self {
            consensus: (0..start.loops).map(begin).map(ConsensusLoop::new).collect(),
            executors: Executors::default(),
            committed: Vec::new(),
            hosting: Hosting::new(shared.node, stored),
            spread: Spread::default(),
            to_load: BTreeMap::new(),
            closing: BTreeMap::new(),
            events,
            told: VecDeque::new(),
            outbox,
            log,
            disk_is_free,
            disk: Disk {
                store: start.store,
                checkpoints: start.checkpoints,
                side: start.side,
                backups: start.backups,
            },
            seed: start.seed,
            tune: start.tune,
            shared,
        }
    }

    /// What the cluster looks like now.
    pub fn topology(&mut self, topology: &Arc<v1::Topology>) {
        self.spread.follow(&self.shared, topology);
        self.step_hosting(hosting::Input::Topology(Arc::clone(topology)));
    }

    /// The process is asked to end; it may once [`SimNode::has_ended`].
    pub fn stop(&mut self) {
        self.step_hosting(hosting::Input::Stop);
    }

    /// Asked to, and nothing runs any more.
    pub fn has_ended(&self) -> bool {
        self.hosting.has_ended()
    }

    /// An operator has a replica closed and opened again.
    pub fn restart(&mut self, shard: ShardId) {
        self.step_hosting(hosting::Input::Restart { shard });
    }

    /// Loads the replica of [`Event::Load`] and runs it.
    pub fn load(&mut self, shard: ShardId) {
        let Some(what) = self.to_load.remove(&shard) else { return };
        self.seed = self.seed.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(shard.0.into());
        let opened = open::open(&self.shared, &self.disk, &what, self.seed, self.tune);
        let result = opened.map(|opened| self.run_replica(opened));
        self.step_hosting(hosting::Input::Opened { shard, result });
    }

    /// Removes a replica that is gone for good.
    pub fn forget(&mut self, shard: ShardId) {
        self.disk.destroy(shard).expect("memory does not fail");
        self.step_hosting(hosting::Input::Forgotten { shard });
    }

    fn run_replica(&mut self, opened: Opened) {
        let Opened { handle, executor, parts } = opened;
        let (shard, raft_id) = (handle.shared.shard, handle.shared.raft_id);
        self.executors.history.push(History::Loaded { shard, raft_id, index: executor.state().1 });
        let (shared, inbox) = (Arc::clone(&handle.shared), handle.executor.clone());
        let next_duty = clock::instant() + shard::DUTY_PERIOD;
        let (pause, held) = (None, Vec::new());
        self.executors
            .hosted
            .insert(shard, Hosted { raft_id, executor, shared, inbox, next_duty, pause, held });
        self.spread.configure(&handle);
        self.shared.shards.insert(handle);
        self.shared.consensus.send(ToConsensus::Open(Box::new(parts)));
    }

    fn step_hosting(&mut self, input: hosting::Input) {
        let mut effects = Vec::new();
        self.hosting.step(clock::monotonic(), input, &mut effects);
        for effect in effects {
            match effect {
                Effect::Open(what) => {
                    let shard = what.shard();
                    self.to_load.insert(shard, *what);
                    self.told.push_back(Event::Load { shard });
                }
                Effect::Close { shard, hand_over } => self.begin_closing(shard, hand_over),
                Effect::Forget { shard } => self.told.push_back(Event::Forget { shard }),
                Effect::ReportAmnesia(report) => self.told.push_back(Event::Amnesia(report)),
                Effect::Examine(what) => {
                    let remains = salvage::remains(&self.shared, &self.disk, &what)
                        .expect("memory does not fail");
                    let (shard, raft_id) = (what.shard(), what.raft_id());
                    self.step_hosting(hosting::Input::Examined { shard, raft_id, remains });
                }
                // One build must understand itself.
                Effect::Report { text, .. } => self.shared.stop.fatal(text),
                // Nobody waits.
                Effect::Restarted { .. } => {}
            }
        }
    }

    fn begin_closing(&mut self, shard: ShardId, hand_over: bool) {
        let closing = if hand_over {
            let order = Order::TransferLeader(v1::TransferLeader::default());
            let until = clock::monotonic() + HAND_OVER_TIMEOUT;
            Closing::HandsOver { order: self.order(shard, order), until }
        } else {
            self.leave(shard)
        };
        self.closing.insert(shard, closing);
    }

    fn leave(&self, shard: ShardId) -> Closing {
        self.shared.shards.remove(shard);
        let (done, closed) = oneshot::channel();
        self.shared.consensus.send(ToConsensus::Close { shard, done });
        Closing::Leaves(closed)
    }

    fn go_on_closing(&mut self) {
        for (shard, closing) in std::mem::take(&mut self.closing) {
            let next = match closing {
                Closing::HandsOver { mut order, until } => {
                    let over = order.poll().is_some() || clock::monotonic() >= until;
                    if over { self.leave(shard) } else { Closing::HandsOver { order, until } }
                }
                Closing::Leaves(mut closed) => match closed.try_recv() {
                    Err(oneshot::error::TryRecvError::Empty) => Closing::Leaves(closed),
                    _ => Closing::Ends,
                },
                Closing::Ends
                    if self
                        .executors
                        .hosted
                        .get(&shard)
                        .is_some_and(|h| !h.executor.is_stopped()) =>
                {
                    Closing::Ends
                }
                Closing::Ends => {
                    self.executors.hosted.remove(&shard);
                    self.step_hosting(hosting::Input::Closed { shard });
                    continue;
                }
            };
            self.closing.insert(shard, next);
        }
    }

    /// The parts there are.
    pub fn parts(&self) -> impl Iterator<Item = Part> + '_ {
        (0..self.consensus.len())
            .map(Part::Consensus)
            .chain([Part::Host])
            .chain(self.executors.hosted.keys().map(|s| Part::Executor(*s)))
    }

    /// Something waits for this part.
    pub fn has_input(&self, part: Part) -> bool {
        match part {
            Part::Consensus(index) => !self.shared.consensus.all()[index].inbox.is_empty(),
            Part::Host => !self.events.is_empty(),
            Part::Executor(shard) => self.executors.has_input(shard),
        }
    }

    /// How long this part sleeps at most, from now on; `None`: until something comes.
    pub fn sleeps_for(&self, part: Part) -> Option<Duration> {
        let deadline = match part {
            Part::Consensus(index) => self.consensus[index].deadline(),
            Part::Host => {
                let look = (!self.closing.is_empty()).then_some(CLOSING_LOOK);
                let wake = self.hosting.next_wake();
                let wake = wake.map(|at| at.saturating_sub(clock::monotonic()));
                return look.into_iter().chain(wake).min();
            }
            Part::Executor(shard) => {
                let hosted =
                    self.executors.hosted.get(&shard).filter(|h| !h.executor.is_stopped())?;
                if hosted.pause.is_some() {
                    return Some(PAUSE_POLL);
                }
                hosted.executor.deadline(hosted.next_duty)
            }
        };
        Some(deadline.saturating_duration_since(clock::instant()))
    }

    /// One turn of a part. `disk_is_free`: what needs no sync may be written at once, for all earlier writes are done.
    pub fn turn(&mut self, part: Part, disk_is_free: bool) {
        self.disk_is_free.store(disk_is_free, Ordering::Relaxed);
        match part {
            Part::Consensus(index) => {
                let mut inputs = Vec::new();
                self.shared.consensus.all()[index].inbox.take(&mut inputs);
                self.take_committed(index);
                self.consensus[index].turn(&mut inputs);
                self.take_committed(index);
            }
            Part::Host => {
                self.take_host_events();
                self.go_on_closing();
                if self.hosting.next_wake().is_some_and(|at| at <= clock::monotonic()) {
                    self.step_hosting(hosting::Input::Wake);
                }
            }
            Part::Executor(shard) => self.executors.turn(shard, &self.shared),
        }
    }

    /// A turn of a consensus loop, between whose steps executors take theirs by the bits of `chances`. Says which did.
    pub fn interleaved_turn(
        &mut self,
        at: usize,
        disk_is_free: bool,
        chances: u64,
    ) -> Vec<ShardId> {
        self.executors.chances = chances;
        *self.consensus[at].executors() = Some(Box::new(std::mem::take(&mut self.executors)));
        self.turn(Part::Consensus(at), disk_is_free);
        let lent: Box<dyn std::any::Any> =
            self.consensus[at].executors().take().expect("they were lent");
        self.executors = *lent.downcast().expect("they are the same");
        std::mem::take(&mut self.executors.interleaved)
    }

    fn take_committed(&mut self, at: usize) {
        let committed = self.consensus[at].take_committed().into_iter();
        self.committed.extend(committed.map(|(shard, raft_id, entry)| History::Committed {
            shard,
            raft_id,
            entry,
        }));
    }

    fn take_host_events(&mut self) {
        while let Ok(event) = self.events.try_recv() {
            match event {
                HostEvent::Serving { shard, term } => {
                    self.told.push_back(Event::Serving { shard, term });
                }
                HostEvent::Install { shard, leader, index, term } => {
                    let leader = leader.0;
                    self.told.push_back(Event::Install { shard, leader, index, term });
                }
                HostEvent::Replica(input) => self.step_hosting(input),
                HostEvent::CheckpointRecorded { shard, index } => {
                    self.disk.checkpoints.remove_old(shard, index);
                }
                // The history is the sentinels'.
                HostEvent::Report { .. } | HostEvent::Quarantined { .. } => {}
                // Nobody asks here.
                HostEvent::Restart { .. } => {}
            }
        }
    }

    /// Messages to other nodes since the last call.
    pub fn take_messages(&mut self, out: &mut Vec<(u64, ShardId, v1::RaftMessage)>) {
        out.append(&mut lock(&self.outbox.messages));
    }

    /// Writes for the log since the last call.
    pub fn take_writes(&mut self, out: &mut Vec<LogWrite>) {
        self.log.take(out);
    }

    /// What happened since the last call.
    pub fn take_events(&mut self, out: &mut Vec<Event>) {
        out.extend(self.told.drain(..));
    }

    /// What the executors were given to do since the last call, in order.
    pub fn take_history(&mut self, out: &mut Vec<History>) {
        out.append(&mut self.committed);
        out.append(&mut self.executors.history);
    }

    /// The log writer has done all writes of a shard up to this one.
    pub fn persisted(&mut self, shard: ShardId, number: u64, took: Duration) {
        self.log.note_write(took);
        self.shared.consensus.send(ToConsensus::Persisted { shard, number });
    }

    /// A message of another node.
    pub fn deliver(&mut self, shard: ShardId, message: v1::RaftMessage) {
        self.shared.consensus.send(ToConsensus::Peer(vec![(shard, message)]));
    }

    /// The connection to a node broke, or dropped messages.
    pub fn unreachable(&mut self, node: u64) {
        self.shared.consensus.send(ToConsensus::Unreachable(NodeId(node)));
    }

    /// The checkpoint of [`Event::Install`] is durable here, or could not be had.
    pub fn fetched(&mut self, shard: ShardId, index: LogIndex, ok: bool) {
        self.shared.consensus.send(match ok {
            true => ToConsensus::Fetched { shard, index },
            false => ToConsensus::FetchFailed { shard, index },
        });
    }

    /// A checkpoint as this node sends it to another one; a damaged one is not sent, and replaced.
    pub fn serve_checkpoint(&self, shard: ShardId, index: LogIndex) -> Option<Vec<u8>> {
        let file = self.disk.checkpoints.read(shard, index)?;
        if crc32fast::hash(&file.bytes) == file.crc32 {
            return Some(file.bytes);
        }
        if let Some(hosted) = self.executors.hosted.get(&shard) {
            hosted.inbox.send(ToExecutor::CheckpointEvent(CheckpointEvent::Damaged(index)));
        }
        None
    }

    /// An operator wants a checkpoint.
    pub fn want_checkpoint(&mut self, shard: ShardId) {
        if let Some(hosted) = self.executors.hosted.get(&shard) {
            hosted.inbox.send(ToExecutor::Checkpoint(None));
        }
    }

    /// An order of a sentinel.
    pub fn order(&mut self, shard: ShardId, order: Order) -> PendingOrder {
        let (asker, answer) = oneshot::channel();
        self.shared.consensus.send(ToConsensus::Order { shard, order, asker });
        PendingOrder(answer)
    }

    /// Answers a sentinel's heartbeat.
    pub fn heartbeat(&self, impaired: bool, from: &v1::HeartbeatRequest) -> v1::HeartbeatReply {
        self.shared.clock.hear_heartbeat(from);
        heartbeat::reply(&self.shared, impaired, from.sequence)
    }

    /// A proxy worker connects.
    pub fn connect(&self) -> Connection {
        Connection { link: None, input: BytesMut::new() }
    }

    /// Bytes of a proxy worker. An error: the connection is to be closed.
    pub fn link_data(&self, connection: &mut Connection, bytes: &[u8]) -> anyhow::Result<()> {
        connection.input.extend_from_slice(bytes);
        if connection.link.is_none() {
            if whole_frames_len(&connection.input)? == 0 {
                return Ok(());
            }
            let hello = take_hello(&server(&self.shared), &mut connection.input)?;
            connection.link = Some(welcome(&self.shared, hello));
        }
        let link = connection.link.as_ref().context("just opened")?;
        let mut reader = Reader::new(&self.shared, link);
        Ok(reader.handle(&mut connection.input)?)
    }

    /// What waits to be written to a proxy worker, and whether the connection is to be closed.
    pub fn link_output(&self, connection: &Connection) -> (Vec<u8>, bool) {
        connection.link.as_ref().map_or((Vec::new(), false), |it| it.link.try_take())
    }

    /// A proxy worker's connection is gone.
    pub fn disconnect(&self, connection: &Connection) {
        if let Some(link) = &connection.link {
            crate::server::link::part(&self.shared, link);
        }
    }

    /// Why the process ended itself, if it did.
    pub fn fatal(&self) -> Option<String> {
        match self.shared.stop.reason()? {
            StopReason::Fatal(reason) => Some(reason),
            StopReason::Asked => None,
        }
    }

    /// The memory of a replica fails: its state is another one from now on.
    pub fn spoil(&mut self, shard: ShardId) -> Option<RaftId> {
        let hosted = self.executors.hosted.get_mut(&shard)?;
        hosted.executor.spoil();
        Some(hosted.raft_id)
    }

    /// The heap of a replica has many holes; `choice` picks how pressing that is.
    pub fn waste_memory(&mut self, shard: ShardId, choice: usize) {
        if let Some(hosted) = self.executors.hosted.get_mut(&shard) {
            hosted.executor.imagine_waste(Waste::ALL[choice % Waste::ALL.len()]);
        }
    }

    /// A replica's executor is slow for so long.
    pub fn slow_down(&mut self, shard: ShardId, length: Duration) {
        if let Some(hosted) = self.executors.hosted.get_mut(&shard) {
            let end = clock::instant() + length;
            hosted.pause.get_or_insert(Pause::SlowUntil(end));
        }
    }

    // ----- for the checks ---------------------------------------------------------------------

    /// Replicas that run here.
    pub fn replicas(&self) -> impl Iterator<Item = (ShardId, RaftId)> + '_ {
        self.executors.hosted.iter().map(|(shard, hosted)| (*shard, hosted.raft_id))
    }

    /// Index and digest of a replica's state.
    pub fn digest(&self, shard: ShardId) -> Option<(LogIndex, [u8; 16])> {
        // An executor that ended the process stands within an entry.
        let hosted = self.executors.hosted.get(&shard).filter(|it| {
            self.fatal().is_none() && !it.is_dying() && !it.executor.differs_from_log()
        })?;
        let (engine, applied) = hosted.executor.state();
        Some((applied, engine.digest()))
    }

    /// A replica's engine and the index of its state.
    pub fn engine(&self, shard: ShardId) -> Option<(&Engine, LogIndex)> {
        self.executors.hosted.get(&shard).map(|hosted| hosted.executor.state())
    }

    fn loop_of(&self, shard: ShardId) -> &ConsensusLoop {
        &self.consensus[self.shared.consensus.index_of(shard)]
    }

    /// A replica's status as of now.
    pub fn status(&self, shard: ShardId) -> Option<v1::ReplicaStatus> {
        let stands_still = self
            .executors
            .hosted
            .get(&shard)
            .is_some_and(|it| it.shared.progress.stall().is_some());
        Some(v1::ReplicaStatus { stands_still, ..self.loop_of(shard).replica(shard)?.status() })
    }

    /// A replica's id, term and role.
    pub fn role(&self, shard: ShardId) -> Option<(RaftId, u64, Role)> {
        let replica = self.loop_of(shard).replica(shard)?;
        let role = replica.role();
        Some((replica.config().raft_id, role.term.0, role.role))
    }

    /// Whether a read would be served on the lease now.
    pub fn lease_holds(&self, shard: ShardId) -> bool {
        self.executors
            .hosted
            .get(&shard)
            .is_some_and(|h| h.shared.role.lease_holds(clock::monotonic()))
    }

    /// For a primary: how far the time of the last entry is ahead of the present one, ms.
    pub fn time_ahead_ms(&self, shard: ShardId) -> i64 {
        let shared =
            self.executors.hosted.get(&shard).map(|h| &h.shared).filter(|s| s.role.is_serving());
        shared
            .map_or(0, |shared| shared.time.cluster_time_ms() as i64 - shared.time.now_ms() as i64)
    }

    /// For a primary: what the clock shows that its clients read, ms since the Unix epoch.
    pub fn clock_ms(&self, shard: ShardId) -> Option<u64> {
        let shared =
            &self.executors.hosted.get(&shard).filter(|h| h.shared.role.is_serving())?.shared;
        Some(shared.time.now_ms().saturating_add_signed(shared.time.clock_ahead_ms()))
    }
}
