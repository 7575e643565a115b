//! What the tasks of a sentinel share: the core behind a lock that nobody keeps while he waits, and
//! the means to carry out its effects.

use holdfast_proto::ids::{NodeId, ProxyId, SentinelId, ShardId};
use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use holdfast_platform::clock;
use holdfast_platform::mtls::grpc;
use holdfast_platform::sync::lock;
use holdfast_proto::v1;
use tokio::sync::{Notify, oneshot, watch};

use super::certificates;
use super::heartbeats::Sight;
use super::orders::{Addressee, Orders};
use super::raft::handle::MetadataGroup;
use super::reminder::Reminder;
use crate::config::Config;
use crate::control::observer::{Input, Observer, ObserverConfig};
use crate::effect::{Delivery, Effect, NodeOrder};
use crate::metadata::Command;
use crate::metadata::command::RecordFailover;
use crate::time::now;

/// What came of a planned hand-over.
type HandedOver = Result<v1::FailoverReport, String>;

/// An operator who waits for one.
struct Waiting {
    shard: ShardId,
    author: String,
    done: oneshot::Sender<HandedOver>,
}

/// Figures for `/metrics`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counters {
    pub(crate) failovers: u64,
    pub(crate) last_failover_ms: f64,
    pub(crate) transfers: u64,
    pub(crate) opinions_sent: u64,
    pub(crate) archive_gaps: u64,
}

/// One per process.
pub(crate) struct Sentinel {
    pub(crate) config: Config,
    pub(crate) cluster_id: Bytes,
    pub(crate) secret: Bytes,
    pub(crate) group: MetadataGroup,
    pub(crate) orders: Arc<Orders>,
    pub(crate) sight: Arc<Sight>,
    /// The core was told something: it may want to be woken earlier.
    pub(crate) stepped: Notify,
    pub(crate) reminder: Reminder,
    /// [`Observer::is_behind`].
    pub(crate) is_behind: watch::Sender<bool>,
    /// Held during a drill, which takes much of a node's memory.
    pub(crate) drilling: tokio::sync::Mutex<()>,
    /// As each proxy has said last.
    pub(crate) unbound_ports: Mutex<BTreeMap<ProxyId, Vec<u32>>>,
    observer: Mutex<Observer>,
    /// See [`Self::step_soon`].
    queued: Mutex<Vec<Input>>,
    operators: Mutex<BTreeMap<u64, Waiting>>,
    last_ticket: AtomicU64,
    counters: Mutex<Counters>,
}

impl Sentinel {
    pub(crate) fn new(
        config: Config,
        secret: Bytes,
        group: MetadataGroup,
        orders: Arc<Orders>,
        sight: Arc<Sight>,
    ) -> Self {
        let cluster_id = Bytes::copy_from_slice(&config.cluster_id.0);
        let observer = ObserverConfig {
            sentinels: config.sentinels(),
            founding_nodes: config.founding_nodes() as usize,
            ..ObserverConfig::new(SentinelId(config.id), cluster_id.clone(), config.spec())
        };
        Self {
            observer: Mutex::new(Observer::new(now(), observer)),
            cluster_id,
            orders,
            config,
            secret,
            group,
            sight,
            stepped: Notify::new(),
            drilling: Default::default(),
            reminder: Reminder::default(),
            is_behind: watch::Sender::new(false),
            unbound_ports: Mutex::default(),
            queued: Mutex::default(),
            operators: Mutex::default(),
            last_ticket: AtomicU64::new(0),
            counters: Mutex::default(),
        }
    }

    pub(crate) fn observer(&self) -> MutexGuard<'_, Observer> {
        lock(&self.observer)
    }

    pub(crate) fn counters(&self) -> MutexGuard<'_, Counters> {
        lock(&self.counters)
    }

    /// The same as [`Self::step`], together with what other tasks bring just now: a node's death makes hundreds of inputs.
    pub(crate) async fn step_soon(self: &Arc<Self>, inputs: impl IntoIterator<Item = Input>) {
        lock(&self.queued).extend(inputs);
        tokio::task::yield_now().await;
        self.step_after_queued(None);
    }

    /// Tells the core something and carries out what it wants.
    pub(crate) fn step(self: &Arc<Self>, input: Input) {
        self.step_after_queued(Some(input));
    }

    fn step_after_queued(self: &Arc<Self>, input: Option<Input>) {
        let mut effects = Vec::new();
        let mut observer = self.observer();
        let queued = std::mem::take(&mut *lock(&self.queued));
        observer.step_all(self.sight.now(), queued.into_iter().chain(input), &mut effects);
        let is_behind = observer.is_behind();
        self.is_behind.send_if_modified(|was| std::mem::replace(was, is_behind) != is_behind);
        drop(observer);
        effects.into_iter().for_each(|effect| self.perform(effect));
        self.stepped.notify_one();
    }

    /// A planned hand-over, by order of an operator.
    pub(crate) async fn hand_over(
        self: &Arc<Self>,
        author: String,
        shard: ShardId,
        to_node: NodeId,
    ) -> HandedOver {
        let ticket = self.last_ticket.fetch_add(1, Ordering::Relaxed);
        let (sender, done) = oneshot::channel();
        lock(&self.operators).insert(ticket, Waiting { shard, author, done: sender });
        self.step(Input::HandOver { ticket, shard, to_node });
        done.await.unwrap_or_else(|_| Err("the sentinel ends".to_owned()))
    }

    pub(crate) fn perform(self: &Arc<Self>, effect: Effect) {
        match effect {
            Effect::Share { opinion, with } => self.share(&opinion, &with),
            Effect::Order(order) => self.order(order),
            Effect::GiveWay => self.group.give_way(),
            // It is asked for again.
            Effect::Propose(command) if self.awaits_operator(&command) => {}
            Effect::Propose(command) => self.record(command),
            Effect::HandedOver { ticket, result } => {
                if let Some(operator) = lock(&self.operators).remove(&ticket) {
                    // He may have given up.
                    let _ = operator.done.send(result);
                }
            }
        }
    }

    fn share(self: &Arc<Self>, opinion: &v1::SentinelOpinion, with: &[SentinelId]) {
        for member in self.config.members.iter().filter(|m| with.contains(&SentinelId(m.id))) {
            let (sentinel, member) = (Arc::clone(self), member.clone());
            let (secret, unix_us) = (self.secret.clone(), clock::wall_us());
            let tls = certificates::own(&self.orders.mtls);
            let opinion = v1::SentinelOpinion { secret, tls, unix_us, ..opinion.clone() };
            self.counters().opinions_sent += 1;
            tokio::spawn(async move {
                if let Ok(theirs) = sentinel.orders.share_opinion(&member.api_addr, opinion).await {
                    sentinel.orders.check_answerer(&member, theirs.sentinel);
                    sentinel.sight.heard_sentinel(&theirs);
                    sentinel.step(Input::Opinion(theirs));
                }
            });
        }
    }

    fn order(self: &Arc<Self>, order: NodeOrder) {
        let sentinel = Arc::clone(self);
        tokio::spawn(async move {
            let reply = async {
                sentinel.orders.order(&sentinel.known_addressee(order.node)?, &order).await
            }
            .await;
            let delivery = reply.as_ref().err().map_or(Delivery::Arrived, delivery);
            sentinel.observer().note_delivery(clock::monotonic(), &order, delivery);
            // Those have the data of clients in them.
            if !matches!(order.order, v1::order_request::Order::MoveSlots(_)) {
                tracing::debug!(?order, ?reply, "request answered");
            }
            sentinel.step_soon([Input::Answered(order, reply.ok().map(Box::new))]).await;
        });
    }

    fn record(&self, command: Command) {
        let mut author = String::new();
        if let Command::RecordFailover(RecordFailover { report: Some(report), .. }) = &command {
            let mut counters = self.counters();
            if report.planned {
                counters.transfers += 1;
                // Only one of a shard is under way at a time.
                let operators = lock(&self.operators);
                let operator =
                    operators.values().find(|waiting| waiting.shard == ShardId(report.shard));
                author = operator.map(|waiting| waiting.author.clone()).unwrap_or_default();
            } else {
                counters.failovers += 1;
                counters.last_failover_ms = report.elected_ms;
            }
        }
        let group = self.group.clone();
        tokio::spawn(async move {
            if let Err(error) = group.propose_for(author, command).await {
                tracing::info!(%error, "change not made");
            }
        });
    }

    /// See [`Reminder::forbids`].
    pub(crate) fn awaits_operator(&self, command: &Command) -> bool {
        self.reminder.forbids(command, &self.group.published().topology)
    }

    /// Where a node takes orders.
    pub(crate) fn addressee(&self, node: NodeId) -> Option<Addressee> {
        let topology = self.group.published().topology;
        let info = topology.nodes.iter().find(|n| n.id() == node)?;
        (!info.control_addr.is_empty()).then(|| Addressee::of(info))
    }

    /// The same, for a request that fails without.
    pub(crate) fn known_addressee(&self, node: NodeId) -> Result<Addressee, tonic::Status> {
        let unknown =
            || tonic::Status::not_found(format!("the address of node {node:#} is not known"));
        self.addressee(node).ok_or_else(unknown)
    }

    /// A live node with a store for backups: one with few primaries, and after each failure the next.
    pub(crate) fn node_with_store(
        &self,
        topology: &v1::Topology,
        failures: u32,
    ) -> Option<Addressee> {
        let observer = self.observer();
        let is_able =
            |node: &&v1::NodeInfo| node.stores_backups && observer.view().is_live(node.id());
        let mut nodes: Vec<_> = topology.nodes.iter().filter(is_able).collect();
        let leads = |id| topology.shards.iter().filter(|shard| shard.primary_node == id).count();
        nodes.sort_by_key(|node| (leads(node.id), node.id));
        Some(Addressee::of(nodes[(failures as usize).checked_rem(nodes.len())?]))
    }

    /// What the cluster's clocks show; `None` while they do not agree.
    pub(crate) fn agreed_ms(&self) -> Option<u64> {
        Some(self.sight.time_us() / 1000).filter(|ms| *ms > 0)
    }

    /// The same, or else this machine's clock.
    pub(crate) fn unix_ms(&self) -> u64 {
        self.agreed_ms().unwrap_or_else(clock::wall_ms)
    }

    /// The api address of the leader of the sentinels, if it is known.
    pub(crate) fn leader_addr(&self) -> Option<String> {
        let leader = self.group.published().leader?;
        let member = self.config.members.iter().find(|m| m.id == leader.0)?;
        Some(member.api_addr.clone())
    }
}

fn delivery(error: &tonic::Status) -> Delivery {
    if error.code() == tonic::Code::DeadlineExceeded {
        return Delivery::Unanswered;
    }
    // The addressee's own refusals have neither.
    let is_astray = error.source().is_some() || error.metadata().contains_key(grpc::NODE_HEADER);
    if is_astray { Delivery::Astray } else { Delivery::Arrived }
}
