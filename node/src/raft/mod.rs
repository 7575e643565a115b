//! A consensus loop: it owns the replicas of its shards on this node ([`crate::shared::loops`]).
//!
//! One turn: take everything that waits in the mailbox, step the replicas with it, propose what the
//! links brought as one entry per shard, tick if it is time, then carry out each replica's outputs
//! in their order of duties. Nothing in a turn waits for a disk or a socket: a write of the log is done in it
//! only where it is a copy into the system's memory. Turns are taken by whoever brings something
//! ([`holdfast_platform::sync::Turns`]).

mod apply_lag;
mod catch_up;
mod group;
mod groups;
mod proposal;
mod scrubs;
mod shard_clock;
#[cfg(feature = "simulation")]
pub(crate) mod sim;
mod transferees;

pub(crate) use group::{Group, recovery_of};

use crate::shared::NodeShared;
use crate::shared::loops::Told;
use crate::shared::messages::{HostEvent, ToConsensus};
use groups::Groups;
use holdfast_consensus::log::writer::LogWriterHandle;
use holdfast_consensus::transport::{TransportEvents, TransportHandle};
use holdfast_consensus::{LogWrite, Outputs};
use holdfast_link::Replies;
use holdfast_platform::sync::Turn;
use holdfast_platform::ticks::{BEAT, Ticks};
use holdfast_platform::{clock, faults};
use holdfast_proto::ids::{InstanceId, NodeId, RaftId, ShardId, Term};
use holdfast_proto::level::EXECUTE_FIRST;
use holdfast_proto::ranges::Ranges;
use holdfast_proto::v1;
use smallvec::SmallVec;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::UnboundedSender;

/// The length of a Raft tick.
pub(crate) const TICK: Duration = Duration::from_millis(50);

/// A turn that takes this long delays heartbeats noticeably; it takes well under a millisecond.
const LONG_TURN: Duration = Duration::from_millis(100);

/// The way to the other nodes.
pub(crate) trait Peers: Send {
    /// Takes messages to a node, in order; they may get lost.
    fn send(&self, node: u64, messages: &mut dyn Iterator<Item = (ShardId, v1::RaftMessage)>);
    /// Has what was taken leave.
    fn flush(&self) {}
}

impl Peers for TransportHandle {
    fn send(&self, node: u64, messages: &mut dyn Iterator<Item = (ShardId, v1::RaftMessage)>) {
        self.queue_batch(node, messages);
    }

    fn flush(&self) {
        TransportHandle::flush(self);
    }
}

/// Where the consensus thread's effects go.
pub(crate) struct Shell {
    pub(crate) node: Arc<NodeShared>,
    pub(crate) transport: Box<dyn Peers>,
    pub(crate) log: LogWriterHandle,
    /// For the log, gathered in this turn.
    pub(crate) writes: Vec<LogWrite>,
    pub(crate) events: UnboundedSender<HostEvent>,
    /// Answers given by this loop in this turn. Few turns have any.
    replies: BTreeMap<InstanceId, Replies>,
    /// See [`Self::data_bytes`].
    data_bytes: OnceCell<u64>,
    /// Which node runs a replica.
    pub(crate) places: BTreeMap<(ShardId, RaftId), NodeId>,
    /// The cluster's behaviour level, or the highest that this build knows.
    pub(crate) level: u16,
    #[cfg(feature = "simulation")]
    probes: sim::Probes,
}

impl Shell {
    pub(crate) fn new(
        node: &Arc<NodeShared>,
        transport: Box<dyn Peers>,
        events: UnboundedSender<HostEvent>,
    ) -> Self {
        Self {
            node: Arc::clone(node),
            transport,
            log: node.log.clone(),
            writes: Vec::new(),
            events,
            replies: BTreeMap::new(),
            data_bytes: OnceCell::new(),
            places: BTreeMap::new(),
            level: EXECUTE_FIRST,
            #[cfg(feature = "simulation")]
            probes: sim::Probes::default(),
        }
    }

    /// Executors may run at any time; here they do in a simulation. It stands behind what they can see.
    #[inline]
    pub(crate) fn let_executors_run(&mut self) {
        #[cfg(feature = "simulation")]
        self.probes.interleave(&self.node);
    }

    /// For answers to the workers of an instance. They leave at the end of the turn.
    pub(crate) fn replies(&mut self, instance: InstanceId) -> &mut Replies {
        self.replies.entry(instance).or_insert_with(|| {
            let mut replies = Replies::default();
            replies.refresh(&self.node.links.of(instance));
            replies
        })
    }

    /// The memory that all replicas of the node count as theirs. It is added up once in a turn, however many of them ask.
    pub(crate) fn data_bytes(&self) -> u64 {
        *self.data_bytes.get_or_init(|| self.node.shards.used_memory())
    }

    fn end_turn(&mut self) {
        while let Some((_, mut replies)) = self.replies.pop_first() {
            replies.flush();
        }
        self.data_bytes.take();
    }

    pub(crate) fn node_of(&self, shard: ShardId, replica: RaftId) -> NodeId {
        self.places.get(&(shard, replica)).copied().unwrap_or_default()
    }

    /// Sends messages to the nodes of their receivers, in order for each.
    pub(crate) fn send(&self, shard: ShardId, messages: &mut Vec<v1::RaftMessage>) {
        while let Some(to) = messages.first().map(|message| message.to) {
            let short_of_room = self.node.room.is_short();
            let mut batch = messages
                .extract_if(.., |message| message.to == to)
                .map(|message| (shard, v1::RaftMessage { short_of_room, ..message }));
            match self.node_of(shard, RaftId(to)) {
                // A member that the topology does not name (any more).
                NodeId(0) => batch.for_each(drop),
                NodeId(node) => self.transport.send(node, &mut batch),
            }
        }
    }

    /// Has the messages leave, then what is to be written written. Says which writes are done already: the last of
    /// each shard.
    fn flush(&mut self) -> SmallVec<(ShardId, u64), 4> {
        // What others wait for goes first: the followers' work overlaps our own log write.
        self.transport.flush();
        let mut done = SmallVec::new();
        if self.writes.is_empty() {
            return done;
        }
        // Who writes here waits if the disk has no room.
        let has_room = !self.node.room.is_short() && !faults::is_full();
        if has_room && self.log.write_now(&self.writes) {
            for write in self.writes.drain(..) {
                match done.iter_mut().find(|(shard, _)| *shard == write.shard) {
                    Some((_, number)) => *number = write.number,
                    None => done.push((write.shard, write.number)),
                }
            }
        } else {
            self.log.write(std::mem::take(&mut self.writes));
        }
        done
    }

    pub(crate) fn event(&self, event: HostEvent) {
        // Without a host the node is stopping.
        let _ = self.events.send(event);
    }
}

pub(crate) struct ConsensusLoop {
    shell: Shell,
    groups: Groups,
    /// The last one that it was told.
    topology: Arc<v1::Topology>,
    retired: Ranges,
    ticks: Ticks,
    /// Empty between turns; kept for its memory.
    outputs: Outputs,
}

impl ConsensusLoop {
    pub(crate) fn new(shell: Shell) -> Self {
        Self {
            shell,
            groups: Groups::default(),
            topology: Arc::default(),
            retired: Ranges::default(),
            ticks: Ticks::new(clock::instant() + TICK, TICK),
            outputs: Outputs::default(),
        }
    }
}

impl Turn for ConsensusLoop {
    type Input = ToConsensus;

    fn deadline(&self) -> Instant {
        let Some(wake) = self.groups.active().filter_map(|group| group.due_at).min() else {
            return self.ticks.due();
        };
        let wait = wake.saturating_sub(clock::monotonic());
        self.ticks.due().min(clock::instant() + wait)
    }

    /// Handles what came, ticks if it is time, carries out what the replicas want.
    fn turn(&mut self, inputs: &mut Vec<ToConsensus>) -> bool {
        let begun = clock::instant();
        let now = clock::monotonic();
        let count = inputs.len();
        for input in inputs.drain(..) {
            if matches!(input, ToConsensus::Stop) {
                return true;
            }
            self.handle(now, input);
            self.shell.let_executors_run();
        }
        // After all that waited was heard: a process that was paused must not take the time for
        // silence of the leader.
        let at = clock::instant();
        let ticks = self.ticks.take(at);
        self.groups.count_ticks(ticks);
        let sum = self.groups.ticks;
        for group in self.groups.active_mut() {
            if ticks > 0 {
                let count = (sum - std::mem::replace(&mut group.ticks, sum)) as u32;
                group.tick(now, count, &self.shell, &self.retired);
                (1..count).for_each(|_| group.replica.make_up_tick(now));
            }
            if ticks > 0 || group.is_due(now) {
                group.go_on(now, &mut self.shell, &mut self.outputs);
            }
        }
        self.flush(now);
        self.shell.let_executors_run();
        self.shell.end_turn();
        self.groups.settle();
        if self.groups.active().all(Group::is_at_rest) {
            self.ticks.rest(clock::instant(), clock::until_next(BEAT));
        } else {
            self.ticks.rouse(at);
        }
        let took = clock::since(begun);
        if took >= LONG_TURN {
            let ms = took.as_millis() as u64;
            tracing::warn!(ms, inputs = count, "the consensus loop was busy or got no processor");
        }
        false
    }
}

impl ConsensusLoop {
    /// Has messages and writes leave; what is persisted at once may allow more.
    fn flush(&mut self, now: Duration) {
        loop {
            let persisted = self.shell.flush();
            if persisted.is_empty() {
                return;
            }
            for (shard, number) in persisted {
                let Some(group) = self.groups.touch(shard) else { continue };
                group.replica.persisted(now, number);
                group.go_on(now, &mut self.shell, &mut self.outputs);
            }
        }
    }

    fn handle(&mut self, now: Duration, input: ToConsensus) {
        match input {
            ToConsensus::Writes(instance, chunk) => match self.groups.touch(chunk.shard) {
                Some(group) => group.take_writes(&mut self.shell, chunk),
                None => group::refuse_chunk(self.shell.replies(instance), &chunk),
            },
            ToConsensus::Internal { shard, mut records } => {
                self.with(shard, |group, shell| {
                    group.fit_deletions(now, &shell.node.room, &mut records);
                    group.take_internal(&records);
                });
            }
            ToConsensus::Executed { shard, term, entry } => {
                self.with(shard, |group, shell| group.take_executed(shell, term, entry));
            }
            ToConsensus::Repair { shard, to, message } => {
                self.with(shard, |group, shell| group.send_repair(shell, to, message));
            }
            ToConsensus::ReadIndex { shard, token } => {
                self.with(shard, |group, _| group.replica.request_read(now, token));
            }
            ToConsensus::Progress { shard, question } => match self.groups.touch(shard) {
                Some(group) => group.answer_progress(now, &mut self.shell, question),
                None => {
                    let replies = self.shell.replies(question.instance);
                    replies.not_primary(question.worker, question.tag, Term(0), NodeId(0));
                }
            },
            ToConsensus::Tell(event) => self.shell.event(event),
            ToConsensus::Applied { shard, index } => {
                self.with(shard, |group, _| group.replica.applied(now, index));
            }
            ToConsensus::Persisted { shard, number } => {
                self.with(shard, |group, _| group.replica.persisted(now, number));
            }
            ToConsensus::Peer(messages) => {
                let ticks = self.groups.ticks;
                for (shard, message) in messages {
                    self.with(shard, |group, shell| {
                        group.skip_missed_ticks(ticks);
                        group.step(now, shell, message);
                    });
                }
            }
            ToConsensus::Unreachable(node) => {
                let places = std::mem::take(&mut self.shell.places);
                for ((shard, replica), _) in places.iter().filter(|(_, place)| **place == node) {
                    self.with(*shard, |group, _| group.replica.report_unreachable(*replica));
                }
                self.shell.places = places;
            }
            ToConsensus::Open(parts) => {
                let mut group = Group::new(*parts);
                group.follow(now, &self.topology);
                self.groups.insert(group);
            }
            ToConsensus::Close { shard, done } => {
                if let Some(mut group) = self.groups.remove(shard) {
                    group.close(&mut self.shell);
                }
                // The host may be gone.
                let _ = done.send(());
            }
            ToConsensus::Topology(topology) => self.take_topology(now, topology),
            ToConsensus::CheckpointTaken { shard, index } => {
                self.with(shard, |group, shell| {
                    group.checkpoint_taken(now, index, &shell.node.room);
                });
            }
            ToConsensus::Fetched { shard, index } => {
                self.with(shard, |group, _| group.fetched(now, index));
            }
            ToConsensus::FetchFailed { shard, index } => {
                self.with(shard, |group, _| group.replica.install_failed(now, index));
            }
            ToConsensus::Order { shard, order, asker } => match self.groups.touch(shard) {
                Some(group) => group.order(now, &self.shell, order, asker),
                // The asker may have given up.
                None => drop(asker.send(None)),
            },
            ToConsensus::Stop => {}
        }
    }

    fn with(&mut self, shard: ShardId, act: impl FnOnce(&mut Group, &mut Shell)) {
        if let Some(group) = self.groups.touch(shard) {
            act(group, &mut self.shell);
        }
    }

    /// Only the groups that the change concerns are woken.
    fn take_topology(&mut self, now: Duration, topology: Arc<v1::Topology>) {
        let former = std::mem::replace(&mut self.topology, Arc::clone(&topology));
        for shard in topology.shards.iter().filter(|it| concerns(it, &former, &topology)) {
            self.with(shard.id(), |group, _| group.follow(now, &topology));
        }
        self.shell.places = topology
            .shards
            .iter()
            .flat_map(|shard| shard.replicas.iter().map(move |replica| (shard, replica)))
            .map(|(s, r)| ((ShardId(s.id), RaftId(r.raft_id)), NodeId(r.node)))
            .collect();
        self.retired = group::retired(&topology);
        let level = u16::try_from(topology.level).unwrap_or(u16::MAX);
        self.shell.level = level.min(self.shell.node.level).max(EXECUTE_FIRST);
    }
}

/// Whether the group of a shard has anything to do when `topology` follows `former`.
fn concerns(shard: &v1::ShardInfo, former: &v1::Topology, topology: &v1::Topology) -> bool {
    let plan = |it: &v1::Topology| {
        (it.level, it.spec_of(shard.instance()).map(|spec| (spec.persistence, spec.replicas)))
    };
    shard.recovery.is_some()
        || former.shard(shard.id()) != Some(shard)
        || plan(former) != plan(topology)
}

/// What the transport tells goes to the consensus loop.
pub(crate) struct FromPeers(pub(crate) Arc<NodeShared>);

impl TransportEvents for FromPeers {
    fn received(&self, _from_node: u64, messages: Vec<(ShardId, v1::RaftMessage)>) {
        let mut told = Told::default();
        self.0.consensus.send_quietly(ToConsensus::Peer(messages), &mut told);
        self.0.consensus.help(told);
    }

    /// Also told in the middle of a turn.
    fn unreachable(&self, node: u64) {
        self.0.consensus.send(ToConsensus::Unreachable(NodeId(node)));
    }
}
