//! The sentinels: the product's cores ([`Group`], [`Heard`], [`Observer`]) with a simulated way to disks,
//! nodes and each other.
//!
//! Simplified: the leading sentinel registers the nodes, and topologies are pushed instead of watched.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_consensus::log::LogStore;
use holdfast_consensus::log::memory::MemoryStore;
use holdfast_proto::ids::{LogIndex, NodeId, ProxyId, RaftId, SentinelId, ShardId};
use holdfast_proto::v1;
use holdfast_proto::v1::SentinelStanding as Standing;
use holdfast_proto::v1::order_request::Order;
use holdfast_sentinel::control::observer::{Input, Observer, ObserverConfig};
use holdfast_sentinel::control::proxies;
use holdfast_sentinel::effect::{Delivery, Effect, NodeOrder};
use holdfast_sentinel::health::detector::{self, HEARTBEAT_INTERVAL, REFUSAL_SPACING};
use holdfast_sentinel::health::heard::Heard;
use holdfast_sentinel::health::view::{ClusterView, Primary};
use holdfast_sentinel::metadata::command::RegisterNode;
use holdfast_sentinel::metadata::{Command, Metadata, Outcome};
use holdfast_sentinel::raft::bootstrap::{Entrance, Next, Place, sentinel_of};
use holdfast_sentinel::raft::group::{
    self, Group, GroupConfig, ProposeResult, Published, stored_snapshot,
};
use holdfast_sentinel::time::Now;

use super::CLUSTER;
use super::instances::NODE_BYTES;
use super::machine::Clock;
use super::orders::Rpc;
use super::plan::{Plan, Proc};
use super::world::{Event, World, spec};

/// Much earlier than in the product.
const SNAPSHOT_EVERY: u64 = 24;
/// Beyond the hold deadline of the simulated proxies, as in the product.
const PROXY_SILENCE_MAX: Duration = Duration::from_secs(5);
/// Much shorter than in the product.
const LEVEL_PATIENCE: Duration = Duration::from_secs(2);
/// Likewise.
const LINK_PATIENCE: Duration = Duration::from_secs(1);
/// Topologies are pushed again this often.
const PUSH_EVERY: Duration = Duration::from_millis(500);

/// Whom the outcome of a change is for.
#[derive(Debug)]
pub(crate) enum Asker {
    Nobody,
    Proxy { proxy: usize, attempt: u64 },
}

/// A machine with a sentinel on it.
pub(crate) struct Sentinel {
    id: u64,
    pub(crate) process: Option<Process>,
    pub(crate) incarnation: u64,
    pub(crate) paused: bool,
    pub(crate) down: u32,
    pub(crate) clock: Clock,
    disk: Disk,
    /// Its disk was lost, and it does not vote again yet.
    pub(crate) wounded: bool,
    /// Under which it made the promises that were on that disk.
    lost_id: Option<RaftId>,
}

struct Disk {
    place: Place,
    log: MemoryStore,
    snapshots: BTreeMap<LogIndex, Bytes>,
}

impl Disk {
    fn empty(place: Place) -> Self {
        Self { place, log: MemoryStore::new(), snapshots: BTreeMap::new() }
    }
}

pub(crate) struct Process {
    part: Part,
    published: Published,
    heard: Heard,
    observer: Observer,
    /// Orders without an answer yet.
    orders: BTreeMap<u64, NodeOrder>,
    last_order: u64,
    next_tick: Duration,
    next_push: Duration,
    pushed: u64,
    ticks: u64,
    /// When the observer is woken.
    wake: Option<Duration>,
}

/// What the sentinel is to the group.
enum Part {
    Outside(Entrance),
    Member(Box<Group<Asker>>),
}

impl Process {
    fn group(&mut self) -> Option<&mut Group<Asker>> {
        match &mut self.part {
            Part::Member(group) => Some(group),
            Part::Outside(_) => None,
        }
    }

    /// One that is no member answers nobody: whoever waits for an outcome asks again.
    fn propose(&mut self, now: Now, command: Command, asker: Asker) {
        if let Some(group) = self.group() {
            group.propose(now, command, asker);
        }
    }
}

impl Sentinel {
    pub(crate) fn new(at: usize, clock: Clock) -> Self {
        Self {
            id: at as u64 + 1,
            process: None,
            incarnation: 0,
            paused: false,
            down: 0,
            clock,
            disk: Disk::empty(Place::NEW),
            wounded: false,
            lost_id: None,
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub(crate) fn leads(&self) -> bool {
        self.process.as_ref().is_some_and(|p| p.published.leads)
    }

    /// Why it takes no part in the group, if it does not.
    pub(crate) fn waits_for(&self) -> Option<&str> {
        let published = &self.process.as_ref()?.published;
        let settled = published.waits_for.is_empty() && published.leader.is_some();
        (!settled).then_some(published.waits_for.as_str())
    }

    /// All that was on its disk is gone.
    pub(crate) fn lose_disk(&mut self) {
        self.lost_id = Some(self.disk.place.raft_id);
        self.disk = Disk::empty(Place::NEW);
        self.wounded = true;
    }

    /// How many its disk has.
    pub(crate) fn snapshots(&self) -> usize {
        self.disk.snapshots.len()
    }

    pub(crate) fn is_member(&self) -> bool {
        self.disk.place.standing == Standing::Member
    }

    pub(crate) fn kill(&mut self) {
        self.process = None;
        self.paused = false;
        self.incarnation += 1;
    }

    pub(crate) fn topology(&self) -> Arc<v1::Topology> {
        let process = self.process.as_ref();
        process.map(|p| Arc::clone(&p.published.topology)).unwrap_or_default()
    }

    fn now(&self, now: Duration) -> Now {
        let (monotonic, own_us) = (self.clock.monotonic(now), self.clock.wall_us(now));
        match &self.process {
            Some(process) => process.heard.now(monotonic, own_us),
            None => Now { monotonic, unix_ms: own_us / 1000 },
        }
    }

    /// As the entrance says: of a member with this raft id.
    fn open_group(&mut self, sentinels: usize, now: Now, own: RaftId, seed: u64) -> Group<Asker> {
        let config = GroupConfig {
            snapshot_every: SNAPSHOT_EVERY,
            cache_bytes: 4_000,
            log_tail_bytes: 4_000,
            ..GroupConfig::new(own, (1..=sentinels as u64).map(SentinelId).collect())
        };
        let disk = &mut self.disk;
        disk.place = Place { standing: Standing::Member, raft_id: own };
        let stored = disk.log.load(ShardId::METADATA).expect("memory does not fail");
        let metadata = stored_snapshot(stored.as_ref()).map(|index| {
            Metadata::decode_snapshot(&disk.snapshots[&index]).expect("a whole snapshot")
        });
        let (reader, metadata) = (disk.log.reader(), metadata.unwrap_or_default());
        Group::open(&config, now.monotonic, seed, stored, reader, metadata)
            .expect("what a sentinel synced is consistent")
    }

    fn enter(&mut self, sentinels: usize, now: Duration) -> Entrance {
        let stored = self.disk.log.load(ShardId::METADATA).expect("memory does not fail");
        let last_index = stored.map(|stored| stored.last.0.0);
        Entrance::new(
            now,
            SentinelId(self.id),
            (1..=sentinels as u64).map(SentinelId),
            self.disk.place,
            last_index,
        )
    }

    fn open(&mut self, plan: &Plan, now: Now) -> Process {
        let members = 1..=plan.sentinels as u64;
        let part = Part::Outside(self.enter(plan.sentinels, now.monotonic));
        let config = ObserverConfig {
            sentinels: members.map(|id| v1::SentinelInfo { id, ..Default::default() }).collect(),
            founding_nodes: plan.nodes,
            proxy_silence_max: PROXY_SILENCE_MAX,
            level_patience: LEVEL_PATIENCE,
            link_patience: LINK_PATIENCE,
            ..ObserverConfig::new(SentinelId(self.id), Bytes::copy_from_slice(&CLUSTER), spec(plan))
        };
        Process {
            part,
            published: Published::default(),
            heard: Heard::default(),
            observer: Observer::new(now, config),
            orders: BTreeMap::new(),
            last_order: 0,
            next_tick: now.monotonic,
            next_push: now.monotonic,
            pushed: 0,
            ticks: 0,
            wake: None,
        }
    }
}

impl World {
    pub(crate) fn start_sentinel(&mut self, at: usize) {
        let now = self.now;
        let sentinel = &mut self.sentinels[at];
        sentinel.incarnation += 1;
        let local = sentinel.now(now);
        sentinel.process = Some(sentinel.open(&self.plan, local));
        let inc = sentinel.incarnation;
        self.note(|| format!("sentinel {} starts", at + 1));
        self.after(Duration::from_millis(1), Event::SentinelTick { sentinel: at, inc });
    }

    pub(crate) fn rpc_to_sentinel(&mut self, at: usize, rpc: Rpc) {
        let input = match rpc {
            Rpc::Raft(message) => {
                self.mix(message.index << 8 | u64::from(message.kind));
                self.with_sentinel(at, |p, now| match &mut p.part {
                    Part::Member(group) => group.receive(now, message),
                    Part::Outside(entrance) => entrance.found(),
                });
                return self.settle_sentinel(at);
            }
            Rpc::Introduction { introduction, answer_to } => {
                self.introduced(at, introduction, answer_to);
                return self.settle_sentinel(at);
            }
            Rpc::Opinion { opinion, answer_to } => {
                self.with_sentinel(at, |p, now| p.heard.sentinel(now.monotonic, &opinion));
                let unix_us = self.sentinels[at].clock.wall_us(self.now);
                if let Some(asker) = answer_to
                    && let Some(own) = self.with_sentinel(at, |p, _| p.observer.opinion().clone())
                {
                    let own = v1::SentinelOpinion { unix_us, ..own };
                    let answer = Rpc::Opinion { opinion: own, answer_to: None };
                    self.send(Proc::Sentinel(at), Proc::Sentinel(asker), answer);
                }
                Input::Opinion(opinion)
            }
            Rpc::HeartbeatReply(reply) => {
                return self.heard(at, |heard, now| heard.reply(now, reply));
            }
            Rpc::NodeGone { node, first } => return self.node_is_gone(at, node, first),
            Rpc::Ordered { number, reply } => {
                let order = self.with_sentinel(at, |p, _| p.orders.remove(&number));
                let Some(Some(order)) = order else { return };
                let delivery = reply.as_ref().map_or(Delivery::Unanswered, |_| Delivery::Arrived);
                self.with_sentinel(at, |p, now| {
                    p.observer.note_delivery(now.monotonic, &order, delivery);
                });
                Input::Answered(order, reply.map(Box::new))
            }
            Rpc::ReportPrimary { shard, term, node } => Input::Primary {
                shard: ShardId(shard),
                primary: Primary { term, node: NodeId(node) },
            },
            Rpc::ReportAmnesia(report) => Input::Amnesia(report),
            Rpc::ProxyHeartbeat { proxy, proxy_id } => {
                if self.sentinels[at].leads() {
                    let proxies = &self.sentinels[at].topology().proxies;
                    let known = proxies.iter().any(|proxy| proxy.id == proxy_id);
                    let answer = Rpc::ProxyBeaten { proxy_id, known };
                    self.send(Proc::Sentinel(at), Proc::Proxy(proxy), answer);
                }
                Input::Proxy(ProxyId(proxy_id))
            }
            Rpc::RegisterProxy { proxy, attempt, request } => {
                let (client_addr, admin_addr) =
                    (format!("proxy:{proxy}"), format!("admin:{proxy}"));
                let request = v1::RegisterProxyRequest { client_addr, admin_addr, ..request };
                let refused = self.with_sentinel(at, |p, now| {
                    let command = proxies::register(now, p.observer.view(), request);
                    command.map(|it| p.propose(now, it, Asker::Proxy { proxy, attempt })).is_err()
                });
                if refused == Some(true) {
                    let answer = Rpc::Registered { attempt, reply: None };
                    self.send(Proc::Sentinel(at), Proc::Proxy(proxy), answer);
                }
                return self.settle_sentinel(at);
            }
            Rpc::Wake => {
                self.with_sentinel(at, |p, _| p.wake = None);
                return self.look(at);
            }
            _ => return,
        };
        self.tell_sentinel(at, input);
    }

    fn with_sentinel<T>(
        &mut self,
        at: usize,
        act: impl FnOnce(&mut Process, Now) -> T,
    ) -> Option<T> {
        let now = self.sentinels[at].now(self.now);
        self.sentinels[at].process.as_mut().map(|process| act(process, now))
    }

    // ----- heartbeats -------------------------------------------------------------------------

    pub(crate) fn sentinel_tick(&mut self, at: usize) {
        let unix_us = self.sentinels[at].clock.wall_us(self.now);
        let nodes = self.with_sentinel(at, |p, now| {
            let late = now.monotonic.saturating_sub(p.next_tick);
            let due = if late > HEARTBEAT_INTERVAL { now.monotonic } else { p.next_tick };
            p.next_tick = due + HEARTBEAT_INTERVAL;
            p.ticks += 1;
            if let Some(group) = p.group() {
                group.tick(now);
            }
            let nodes: Vec<u64> = p.published.topology.nodes.iter().map(|n| n.id).collect();
            p.heard.watch(
                now.monotonic,
                nodes.iter().copied().map(NodeId),
                p.published.topology.sentinels.len(),
            );
            let skips = late < HEARTBEAT_INTERVAL && p.heard.skip_beat(now.monotonic, unix_us);
            let nodes = if skips { Vec::new() } else { nodes };
            (late, p.ticks, nodes, p.heard.times_us(now.monotonic, unix_us))
        });
        let Some((late, sequence, nodes, times_us)) = nodes else { return };
        let inc = self.sentinels[at].incarnation;
        let wait = self.sentinels[at].clock.truly(HEARTBEAT_INTERVAL);
        self.after(wait, Event::SentinelTick { sentinel: at, inc });
        for node in nodes {
            let node = node as usize - 1;
            let (own, to) = (Proc::Sentinel(at), Proc::Node(node));
            if self.is_running(to) {
                self.send(own, to, Rpc::Heartbeat { from: at, sequence, times_us });
            } else if !self.is_cut(own, to) && !self.is_cut(to, own) {
                let delay = self.latency();
                self.remind(own, delay, Rpc::NodeGone { node, first: false });
            }
        }
        self.heard(at, |heard, now| heard.tick(now, late));
        self.register_builds(at);
        self.settle_sentinel(at);
        self.push_topology(at);
    }

    /// A node that was started with another build registers again.
    fn register_builds(&mut self, at: usize) {
        if !self.plan.upgrades || !self.sentinels[at].leads() {
            return;
        }
        for known in &self.sentinels[at].topology().nodes {
            let machine = &self.machines[known.id as usize - 1];
            if machine.process.is_some() && known.level != u32::from(machine.level) {
                let node = v1::NodeInfo { level: machine.level.into(), ..known.clone() };
                let command = Command::RegisterNode(RegisterNode::new(node));
                self.with_sentinel(at, |p, now| p.propose(now, command, Asker::Nobody));
            }
        }
    }

    fn node_is_gone(&mut self, at: usize, node: usize, first: bool) {
        // Unless it runs again: then the connection is made anew.
        if self.is_running(Proc::Node(node)) {
            return;
        }
        let id = node as u64 + 1;
        if first {
            self.heard(at, |heard, now| heard.input(now, NodeId(id), detector::Input::Reset));
            let again = Rpc::NodeGone { node, first: false };
            self.remind(Proc::Sentinel(at), REFUSAL_SPACING, again);
        }
        self.heard(at, |heard, now| heard.input(now, NodeId(id), detector::Input::Refused));
    }

    /// What matters is looked at now, the rest at the observer's own time.
    fn heard(&mut self, at: usize, note: impl FnOnce(&mut Heard, Duration) -> bool) {
        if self.with_sentinel(at, |p, now| note(&mut p.heard, now.monotonic)) == Some(true) {
            self.look(at);
        }
    }

    fn look(&mut self, at: usize) {
        if let Some(seen) = self.with_sentinel(at, |p, now| p.heard.take(now.monotonic)) {
            self.tell_sentinel(at, Input::Seen(seen));
        }
    }

    // ----- the observer -----------------------------------------------------------------------

    pub(crate) fn tell_sentinel(&mut self, at: usize, input: Input) {
        let mut effects = Vec::new();
        self.with_sentinel(at, |p, now| p.observer.step(now, input, &mut effects));
        for effect in effects {
            if !matches!(effect, Effect::Share { .. }) {
                self.note(|| format!("sentinel {}: {effect:?}", at + 1));
            }
            self.perform(at, effect);
        }
        self.settle_sentinel(at);
        self.arrange_wake(at);
    }

    fn perform(&mut self, at: usize, effect: Effect) {
        match effect {
            Effect::Share { opinion, with } => {
                let unix_us = self.sentinels[at].clock.wall_us(self.now);
                let opinion = v1::SentinelOpinion { unix_us, ..opinion };
                for id in with {
                    let (opinion, answer_to) = (opinion.clone(), Some(at));
                    let to = Proc::Sentinel(id.0 as usize - 1);
                    self.send(Proc::Sentinel(at), to, Rpc::Opinion { opinion, answer_to });
                }
            }
            Effect::Order(order) => self.order_node(at, order),
            Effect::Propose(command) => {
                let replaces = matches!(command, Command::ReplaceReplica(_));
                self.totals.replaced += u64::from(replaces);
                match command.scoped().map_or(&command, |(_, inner)| inner) {
                    Command::RetireProxy(retired) => self.check_retirement(at, retired.proxy),
                    Command::SetLevel(raised) => self.check_level(raised.level),
                    Command::TakePlace(taken) => self.check_take_place(taken),
                    Command::RecoverShard(recovery) => self.check_recovery(recovery.shard),
                    Command::Reshard(_) => {
                        self.check_transfers(at);
                        self.check_undecided_move(at);
                        // As a leader does whose group is slow.
                        if self.rng.chance(20) {
                            let twin = command.clone();
                            self.with_sentinel(at, |p, now| p.propose(now, twin, Asker::Nobody));
                        }
                    }
                    _ => {}
                }
                self.with_sentinel(at, |p, now| p.propose(now, command, Asker::Nobody));
            }
            Effect::GiveWay => {
                self.with_sentinel(at, |p, now| p.group().map(|group| group.hand_over(now)));
            }
            // No operator waits.
            Effect::HandedOver { .. } => {}
        }
    }

    /// What `holdfast recover` is shown.
    pub(crate) fn remains(&mut self, at: usize, shard: ShardId) -> Option<v1::RecoverShardReply> {
        self.with_sentinel(at, |p, _| p.observer.remains(shard)).flatten()
    }

    /// Shows what a sentinel knows.
    pub(crate) fn sentinel_view<T: Default>(
        &mut self,
        at: usize,
        look: impl FnOnce(&ClusterView) -> T,
    ) -> T {
        self.with_sentinel(at, |p, _| look(p.observer.view())).unwrap_or_default()
    }

    /// The same with its metadata.
    pub(crate) fn sentinel_state<T: Default>(
        &mut self,
        at: usize,
        look: impl FnOnce(&Metadata, &ClusterView) -> T,
    ) -> T {
        self.with_sentinel(at, |p, _| look(&p.published.metadata, p.observer.view()))
            .unwrap_or_default()
    }

    /// An operator's change.
    pub(crate) fn propose_to(&mut self, at: usize, command: Command) {
        self.with_sentinel(at, |p, now| p.propose(now, command, Asker::Nobody));
        self.settle_sentinel(at);
    }

    fn order_node(&mut self, at: usize, order: NodeOrder) {
        if let Order::MoveSlots(step) = &order.order {
            self.ambush(at, order.node.0 as usize - 1, step);
        }
        if let Order::ChangeMembership(change) = &order.order {
            self.check_new_voters(order.shard.0, &change.add_voters);
            self.aim_power_cut(change);
        }
        let to = Proc::Node(order.node.0 as usize - 1);
        let patience = self.sentinels[at].clock.truly(order.patience());
        let number = self.with_sentinel(at, |p, _| {
            p.last_order += 1;
            p.orders.insert(p.last_order, order.clone());
            p.last_order
        });
        let Some(number) = number else { return };
        let running = self.is_running(to);
        // A node that does not run refuses the connection.
        let wait = if running { patience } else { self.latency() };
        self.remind(Proc::Sentinel(at), wait, Rpc::Ordered { number, reply: None });
        if running {
            self.send(Proc::Sentinel(at), to, Rpc::Order { from: at, number, order });
        }
    }

    fn arrange_wake(&mut self, at: usize) {
        let wait = self.with_sentinel(at, |p, now| {
            let due = p.observer.next_wake().max(now.monotonic + Duration::from_millis(1));
            if p.wake.is_some_and(|wake| wake <= due) {
                return None;
            }
            p.wake = Some(due);
            Some(due - now.monotonic)
        });
        if let Some(Some(wait)) = wait {
            let wait = self.sentinels[at].clock.truly(wait);
            self.remind(Proc::Sentinel(at), wait, Rpc::Wake);
        }
    }

    // ----- the metadata group -----------------------------------------------------------------

    /// Carries out what the group wants, as the sentinel's driver does.
    pub(crate) fn settle_sentinel(&mut self, at: usize) {
        let (mut news, mut answers, mut effects) = (None, Vec::new(), Vec::new());
        while self.enter_group(at) {
            self.with_sentinel(at, |p, now| {
                p.group().into_iter().for_each(|group| group.ready(now, &mut effects));
            });
            if effects.is_empty() {
                break;
            }
            for effect in effects.drain(..) {
                let sentinel = &mut self.sentinels[at];
                match effect {
                    group::Effect::Send(messages) => {
                        for message in messages {
                            let to = sentinel_of(RaftId(message.to)).0 as usize - 1;
                            let to = Proc::Sentinel(to);
                            self.send(Proc::Sentinel(at), to, Rpc::Raft(message));
                        }
                    }
                    group::Effect::Write(writes) => {
                        sentinel.disk.log.write(&writes, true).expect("memory does not fail");
                    }
                    group::Effect::SaveSnapshot(index, state) => {
                        sentinel.disk.snapshots.insert(index, state);
                    }
                    group::Effect::DropSnapshotsBefore(index) => {
                        sentinel.disk.snapshots.retain(|known, _| *known >= index);
                    }
                    group::Effect::Publish(published) => {
                        self.check_metadata(at, &published);
                        news = Some(published);
                    }
                    group::Effect::Answer(asker, result) => answers.push((asker, result)),
                    group::Effect::Introduce(introduction) => self.introduce(at, &introduction),
                    group::Effect::Lost(reason) => {
                        self.leave_group(at, &reason);
                        news = None;
                    }
                    group::Effect::Fail(reason) => panic!("{reason}"),
                }
            }
        }
        for (asker, result) in answers {
            self.proposed(at, asker, result);
        }
        if let Some(published) = news {
            self.with_sentinel(at, |p, _| p.published = published.clone());
            let settled = self.sentinels[at].waits_for().is_none();
            self.sentinels[at].wounded &= !settled;
            self.register_nodes(at);
            self.push_topology(at);
            self.tell_sentinel(at, Input::Group(published));
        }
    }

    // ----- the way into the group -------------------------------------------------------------

    /// As far as that goes now; true when the sentinel is a member.
    fn enter_group(&mut self, at: usize) -> bool {
        let (sentinels, seed) = (self.plan.sentinels, self.rng.draw());
        loop {
            let step = self.with_sentinel(at, |p, now| {
                let Part::Outside(entrance) = &mut p.part else { return None };
                let next = entrance.next(seed);
                let asks = next == Next::Wait && entrance.asks(now.monotonic);
                let asks = asks.then(|| entrance.introduction());
                p.published.waits_for = entrance.waits_for();
                Some((next, asks, now))
            });
            let Some(Some((next, asks, now))) = step else { return step.is_some() };
            if let Some(introduction) = asks {
                self.introduce(at, &introduction);
            }
            let sentinel = &mut self.sentinels[at];
            match next {
                Next::Wait => return false,
                Next::Become(place) if place.standing == Standing::Lost => {
                    sentinel.disk = Disk::empty(place);
                }
                Next::Become(place) => sentinel.disk.place = place,
                Next::Enter(own) => {
                    if sentinel.lost_id == Some(own) {
                        self.oracle.report(
                            "who forgot gets a new id",
                            format!("sentinel {} is {own} again", at + 1),
                        );
                    }
                    let group = sentinel.open_group(sentinels, now, own, seed);
                    self.note(|| format!("sentinel {} is member {own}", at + 1));
                    self.with_sentinel(at, |p, _| p.part = Part::Member(Box::new(group)));
                }
            }
        }
    }

    fn leave_group(&mut self, at: usize, reason: &str) {
        self.note(|| format!("sentinel {} gives its data up: {reason}", at + 1));
        let sentinels = self.plan.sentinels;
        let sentinel = &mut self.sentinels[at];
        sentinel.disk = Disk::empty(Place::LOST);
        let now = sentinel.now(self.now).monotonic;
        let entrance = sentinel.enter(sentinels, now);
        self.with_sentinel(at, |p, _| {
            p.part = Part::Outside(entrance);
            (p.published.leads, p.published.leader) = (false, None);
        });
    }

    fn introduce(&mut self, at: usize, introduction: &v1::SentinelIntroduction) {
        for other in (0..self.sentinels.len()).filter(|other| *other != at) {
            let (introduction, answer_to) = (introduction.clone(), Some(at));
            let rpc = Rpc::Introduction { introduction, answer_to };
            self.send(Proc::Sentinel(at), Proc::Sentinel(other), rpc);
        }
    }

    fn introduced(&mut self, at: usize, other: v1::SentinelIntroduction, answer_to: Option<usize>) {
        let Some(asker) = answer_to else {
            self.with_sentinel(at, |p, _| match &mut p.part {
                Part::Member(group) => group.answered(&other),
                Part::Outside(entrance) => entrance.hear(other),
            });
            return;
        };
        let answer = self.with_sentinel(at, |p, now| {
            let stored = p.observer.stored(RaftId(other.raft_id));
            let answer = match &mut p.part {
                Part::Member(group) => group.introduced(now, &other),
                Part::Outside(entrance) => {
                    entrance.asked(other);
                    entrance.introduction()
                }
            };
            v1::SentinelIntroduction { you_stored: answer.you_stored.max(stored), ..answer }
        });
        if let Some(introduction) = answer {
            let rpc = Rpc::Introduction { introduction, answer_to: None };
            self.send(Proc::Sentinel(at), Proc::Sentinel(asker), rpc);
        }
    }

    /// Equal logs give equal states: if not, a change that was acknowledged is forgotten.
    fn check_metadata(&mut self, at: usize, published: &Published) {
        let Published { applied_index: index, metadata, .. } = published;
        self.newest_level = self.newest_level.max(published.topology.level);
        let known = self.metadata.entry(*index).or_insert_with(|| Arc::clone(metadata));
        if known != metadata {
            let text = format!("sentinel {} has other metadata after entry {index}", at + 1);
            self.oracle.report("sentinels agree", text);
        }
    }

    /// A sentinel that is not what it should be.
    pub(crate) fn outside(&self) -> Option<String> {
        let reason = |at: usize| Some((at, self.sentinels[at].waits_for()?));
        let (at, reason) = (0..self.sentinels.len()).find_map(reason)?;
        Some(format!("sentinel {} waits for {reason}", at + 1))
    }

    fn proposed(&mut self, at: usize, asker: Asker, result: ProposeResult) {
        let Asker::Proxy { proxy, attempt } = asker else { return };
        let reply = match result {
            Ok(Outcome::ProxyRegistered { id: proxy_id, workers }) => {
                let topology = Some((*self.sentinels[at].topology()).clone());
                Some(v1::RegisterProxyReply { proxy_id, workers, topology })
            }
            _ => None,
        };
        self.send(Proc::Sentinel(at), Proc::Proxy(proxy), Rpc::Registered { attempt, reply });
    }

    /// One after the other, so that their ids are known.
    fn register_nodes(&mut self, at: usize) {
        let topology = self.sentinels[at].topology();
        let id = topology.nodes.len() + 1;
        // A node that is missing later was removed.
        let is_done = id > self.plan.nodes || self.plan.with_operator && self.healed_at.is_some();
        if topology.version == 0 || is_done || !self.sentinels[at].leads() {
            return;
        }
        let node = v1::NodeInfo {
            instance: format!("instance-{id}"),
            link_addr: format!("node:{id}"),
            peer_addr: format!("peer:{id}"),
            heartbeat_addr: format!("heartbeat:{id}"),
            control_addr: format!("control:{id}"),
            metrics_addr: format!("metrics:{id}"),
            level: self.machines[id - 1].level.into(),
            memory_bytes: if self.plan.has_instances { NODE_BYTES } else { 0 },
            memory_pool: if self.plan.has_instances { id as u64 } else { 0 },
            ..Default::default()
        };
        let command = Command::RegisterNode(RegisterNode::new(node));
        self.with_sentinel(at, |p, now| p.propose(now, command, Asker::Nobody));
        self.settle_sentinel(at);
    }

    fn push_topology(&mut self, at: usize) {
        let pushed = self.with_sentinel(at, |p, now| {
            let topology = Arc::clone(&p.published.topology);
            let newer = topology.version > p.pushed;
            if topology.version == 0 || !(newer || now.monotonic >= p.next_push) {
                return None;
            }
            p.pushed = topology.version;
            p.next_push = now.monotonic + PUSH_EVERY;
            Some(topology)
        });
        let Some(Some(topology)) = pushed else { return };
        let (nodes, proxies) = (self.machines.len(), self.proxies.len());
        for to in (0..nodes).map(Proc::Node).chain((0..proxies).map(Proc::Proxy)) {
            self.send(Proc::Sentinel(at), to, Rpc::Topology(Arc::clone(&topology)));
        }
    }
}
