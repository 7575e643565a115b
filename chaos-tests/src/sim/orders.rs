//! What the control plane says to nodes and proxies, their side of it, and faults that are orders.

use std::sync::Arc;
use std::time::Duration;

use holdfast_consensus::Role;
use holdfast_node::sim::PendingOrder;
use holdfast_proto::ids::{NodeId, ShardId};
use holdfast_proto::v1;
use holdfast_proto::v1::order_request::Order;
use holdfast_proxy::core::registration;
use holdfast_sentinel::control::observer::Input;
use holdfast_sentinel::effect::NodeOrder;

use super::links::Proxy;
use super::plan::Proc;
use super::world::{Event, World};

/// A sentinel that does not answer a proxy is given up after this long, as in the product.
const ATTEMPT: Duration = Duration::from_secs(1);
/// After a sentinel that cannot register it a proxy asks another one this soon.
const REFUSED_PAUSE: Duration = Duration::from_millis(50);
/// Between heartbeats of a proxy, as in the product.
const PROXY_BEAT: Duration = Duration::from_secs(1);

/// Well below the silence after which a proxy is retired, by whatever clock.
const SILENCE_MIN: Duration = Duration::from_secs(4);

/// What processes of the control plane tell each other.
pub(crate) enum Rpc {
    /// Of the metadata group.
    Raft(v1::RaftMessage),
    /// Answered with the receiver's own.
    Opinion {
        opinion: v1::SentinelOpinion,
        answer_to: Option<usize>,
    },
    /// Of a sentinel to another one; an answer has nobody to be answered to.
    Introduction {
        introduction: v1::SentinelIntroduction,
        answer_to: Option<usize>,
    },
    Heartbeat {
        from: usize,
        sequence: u64,
        times_us: (u64, u64),
    },
    HeartbeatReply(v1::HeartbeatReply),
    /// A node's process is gone: its socket says so.
    NodeGone {
        node: usize,
        first: bool,
    },
    Order {
        from: usize,
        number: u64,
        order: NodeOrder,
    },
    /// `None`: there was no answer in time.
    Ordered {
        number: u64,
        reply: Option<v1::OrderReply>,
    },
    ReportPrimary {
        shard: u32,
        term: u64,
        node: u64,
    },
    ReportAmnesia(v1::ReportAmnesiaRequest),
    ProxyHeartbeat {
        proxy: usize,
        proxy_id: u64,
    },
    /// The leader's answer.
    ProxyBeaten {
        proxy_id: u64,
        known: bool,
    },
    /// A proxy's time to send one.
    ProxyBeat,
    Topology(Arc<v1::Topology>),
    RegisterProxy {
        proxy: usize,
        attempt: u64,
        request: v1::RegisterProxyRequest,
    },
    /// `None`: this sentinel cannot.
    Registered {
        attempt: u64,
        reply: Option<v1::RegisterProxyReply>,
    },
    RegisterAgain {
        attempt: u64,
    },
    /// The sentinel wants to look now.
    Wake,
}

impl World {
    /// To another process; lost where a cut is.
    pub(crate) fn send(&mut self, from: Proc, to: Proc, rpc: Rpc) {
        if !self.is_cut(from, to) {
            let delay = self.latency();
            self.remind(to, delay, rpc);
        }
    }

    /// Something that this process will learn after a while.
    pub(crate) fn remind(&mut self, to: Proc, delay: Duration, rpc: Rpc) {
        let inc = self.incarnation(to);
        self.after(delay, Event::Rpc { to, inc, rpc: Box::new(rpc) });
    }

    fn tell_sentinels(&mut self, from: Proc, rpc: impl Fn() -> Rpc) {
        for at in 0..self.sentinels.len() {
            self.send(from, Proc::Sentinel(at), rpc());
        }
    }

    pub(crate) fn rpc(&mut self, to: Proc, rpc: Rpc) {
        match to {
            Proc::Node(at) => self.rpc_to_node(at, rpc),
            Proc::Proxy(at) => self.rpc_to_proxy(at, rpc),
            Proc::Sentinel(at) => self.rpc_to_sentinel(at, rpc),
        }
    }

    // ----- nodes and proxies ------------------------------------------------------------------

    /// Sentinels with a connection to a node that died learn of it from their sockets.
    pub(crate) fn node_gone(&mut self, node: usize) {
        self.tell_sentinels(Proc::Node(node), || Rpc::NodeGone { node, first: true });
    }

    /// A node tells the sentinels something; whoever leads acts on it.
    pub(crate) fn report_primary(&mut self, at: usize, shard: u32, term: u64) {
        let node = at as u64 + 1;
        self.tell_sentinels(Proc::Node(at), || Rpc::ReportPrimary { shard, term, node });
    }

    pub(crate) fn report_amnesia(&mut self, at: usize, report: v1::ReportAmnesiaRequest) {
        self.tell_sentinels(Proc::Node(at), || Rpc::ReportAmnesia(report.clone()));
    }

    pub(crate) fn rpc_to_node(&mut self, at: usize, rpc: Rpc) {
        match rpc {
            Rpc::Heartbeat { from, sequence, times_us: (time_us, earliest_us) } => {
                self.machines[at].set_clock(self.now);
                let Some(process) = &self.machines[at].process else { return };
                let sentinel = from as u64 + 1;
                let request = v1::HeartbeatRequest {
                    sentinel,
                    sequence,
                    time_us,
                    earliest_us,
                    ..Default::default()
                };
                let reply = process.heartbeat(false, &request);
                self.send(Proc::Node(at), Proc::Sentinel(from), Rpc::HeartbeatReply(reply));
            }
            Rpc::Topology(topology) if topology.version > self.machines[at].topology.version => {
                self.node_topology(at, &topology);
            }
            Rpc::Order { from, number, order } => self.take_order(at, Some((from, number)), order),
            _ => {}
        }
    }

    pub(crate) fn take_order(&mut self, at: usize, asker: Option<(usize, u64)>, order: NodeOrder) {
        self.machines[at].set_clock(self.now);
        // Who is told to campaign does not go by its own timer.
        self.machines[at].rested &= !matches!(order.order, Order::Campaign(_) | Order::VoteFor(_));
        let Some(process) = &mut self.machines[at].process else { return };
        let pending = process.order(order.shard, order.order);
        self.machines[at].orders.extend(asker.map(|(from, number)| (pending, from, number)));
        self.settle_node(at);
    }

    /// Sends the answers to orders that are there.
    pub(crate) fn poll_orders(&mut self, at: usize) {
        let mut answers = Vec::new();
        self.machines[at].orders.retain_mut(|(pending, from, number)| match pending.poll() {
            Some(reply) => {
                answers.push((*from, *number, reply));
                false
            }
            None => true,
        });
        for (from, number, reply) in answers {
            self.send(Proc::Node(at), Proc::Sentinel(from), Rpc::Ordered { number, reply });
        }
    }

    pub(crate) fn rpc_to_proxy(&mut self, at: usize, rpc: Rpc) {
        match rpc {
            Rpc::Topology(topology) if topology.version > self.proxies[at].topology.version => {
                self.proxy_topology(at, &topology);
            }
            Rpc::Registered { attempt, reply } if self.proxies[at].attempt == attempt => {
                match reply {
                    Some(reply) => self.proxy_registered(at, reply),
                    None => {
                        self.remind(Proc::Proxy(at), REFUSED_PAUSE, Rpc::RegisterAgain { attempt })
                    }
                }
            }
            Rpc::RegisterAgain { attempt } if self.proxies[at].attempt == attempt => {
                self.ask_to_register(at);
            }
            Rpc::ProxyBeat => {
                let proxy_id = self.proxies[at].registration.proxy_id();
                let beat = || Rpc::ProxyHeartbeat { proxy: at, proxy_id };
                self.tell_sentinels(Proc::Proxy(at), beat);
                for sentinel in 0..self.sentinels.len() {
                    if !self.is_cut(Proc::Proxy(at), Proc::Sentinel(sentinel)) {
                        let beaten = self.proxies[at].beaten.entry(sentinel).or_default();
                        *beaten = [self.now, beaten[0], beaten[1]];
                    }
                }
                self.remind(Proc::Proxy(at), PROXY_BEAT, Rpc::ProxyBeat);
            }
            Rpc::ProxyBeaten { proxy_id, known } => {
                self.registration(at, registration::Input::Beaten { proxy_id, known });
            }
            _ => {}
        }
    }

    /// A sentinel wants to retire a proxy, which must have been silent for long.
    pub(crate) fn check_retirement(&mut self, sentinel: usize, proxy_id: u64) {
        let is_it = |proxy: &&Proxy| proxy.running && proxy.registration.proxy_id() == proxy_id;
        let beaten = self.proxies.iter().find(is_it).and_then(|proxy| proxy.beaten.get(&sentinel));
        // The last two may be on their way, or unread after a pause too short for the sentinel to notice.
        let silence = beaten.map(|[.., at]| self.now - *at);
        let within_margin = self.plan.clocks == super::plan::Clocks::WithinMargin;
        if let Some(silence) = silence.filter(|silence| within_margin && *silence < SILENCE_MIN) {
            let text =
                format!("proxy {proxy_id} wrote to sentinel {} {silence:?} ago", sentinel + 1);
            self.oracle.report("who can be heard is not retired", text);
        }
    }

    /// A proxy that the sentinels take for another one, or for gone.
    pub(crate) fn unregistered(&self) -> Option<String> {
        let topology = self.newest_topology();
        let known = |id| topology.proxies.iter().any(|proxy| proxy.id == id);
        let missing = |proxy: &Proxy| !known(proxy.registration.proxy_id());
        let at = self.proxies.iter().position(missing).filter(|_| !self.sentinels.is_empty())?;
        Some(format!("proxy {} is not registered", at + 1))
    }

    pub(crate) fn start_proxy(&mut self, at: usize) {
        self.proxies[at].running = true;
        self.proxies[at].incarnation += 1;
        let workers = self.plan.workers as u32;
        self.register_proxy(at, v1::RegisterProxyRequest { workers, ..Default::default() });
    }

    /// Asks the sentinels until one answers, as their client does.
    pub(crate) fn register_proxy(&mut self, at: usize, request: v1::RegisterProxyRequest) {
        self.proxies[at].asking = Some(request);
        self.ask_to_register(at);
    }

    fn ask_to_register(&mut self, at: usize) {
        let proxy = &mut self.proxies[at];
        let Some(request) = proxy.asking.clone() else { return };
        proxy.attempt += 1;
        let attempt = proxy.attempt;
        if self.sentinels.is_empty() {
            let first = self.next_worker;
            self.next_worker += u64::from(request.workers);
            return self.proxy_registered(
                at,
                v1::RegisterProxyReply {
                    proxy_id: at as u64 + 1,
                    workers: (first..self.next_worker).collect(),
                    topology: Some((*self.fixed).clone()),
                },
            );
        }
        if !self.has_home() {
            return self.remind(Proc::Proxy(at), REFUSED_PAUSE, Rpc::RegisterAgain { attempt });
        }
        let to = Proc::Sentinel(self.rng.below(self.sentinels.len() as u64) as usize);
        self.send(Proc::Proxy(at), to, Rpc::RegisterProxy { proxy: at, attempt, request });
        self.remind(Proc::Proxy(at), ATTEMPT, Rpc::RegisterAgain { attempt });
    }

    // ----- faults that are orders -------------------------------------------------------------

    pub(crate) fn order_transfer(&mut self, shard: u32, node: usize) -> bool {
        let Some(raft_id) = self.replica_on(shard, node) else { return false };
        let leader = self.leader_of(shard);
        let Some(from) = leader.filter(|from| *from != node && !self.machines[*from].paused) else {
            return false;
        };
        let order = Order::TransferLeader(v1::TransferLeader { to_raft_id: raft_id });
        self.take_order(
            from,
            None,
            NodeOrder { node: NodeId(from as u64 + 1), shard: ShardId(shard), order },
        );
        true
    }

    /// The id of a shard's replica on a node.
    pub(crate) fn replica_on(&self, shard: u32, node: usize) -> Option<u64> {
        let topology = self.newest_topology();
        let info = topology.shards.iter().find(|s| s.id == shard)?;
        let replica = info.replicas.iter().find(|r| r.node == node as u64 + 1)?;
        Some(replica.raft_id)
    }

    /// The node whose replica leads a shard, in the newest term.
    pub(crate) fn leader_of(&self, shard: u32) -> Option<usize> {
        let role = |at: &usize| self.machines[*at].process.as_ref()?.role(ShardId(shard));
        let leads = |at: &usize| role(at).is_some_and(|(_, _, role)| role == Role::Leader);
        let leaders = (0..self.machines.len()).filter(leads);
        leaders.max_by_key(|at| role(at).map(|(_, term, _)| term))
    }

    /// All replicas are told to forget their leader and one to campaign, for no reason.
    pub(crate) fn wrong_order(&mut self, shard: u32, node: usize) {
        for at in 0..self.machines.len() {
            if self.machines[at].paused {
                continue;
            }
            let Some(process) = &self.machines[at].process else { continue };
            let Some(status) = process.status(ShardId(shard)) else { continue };
            let v1::ReplicaStatus { term, leader_raft_id, .. } = status;
            let forget = Order::ForgetLeader(v1::ForgetLeader {
                term,
                leader_raft_id,
                gone: self.plan.seed.is_multiple_of(2),
            });
            let campaign = Order::Campaign(v1::Campaign { term });
            let orders = [Some(forget), (at == node).then_some(campaign)];
            for order in orders.into_iter().flatten() {
                self.take_order(
                    at,
                    None,
                    NodeOrder { node: NodeId(at as u64 + 1), shard: ShardId(shard), order },
                );
            }
        }
    }

    /// An operator has a replica replaced.
    pub(crate) fn order_replacement(&mut self, shard: u32, node: usize) -> bool {
        let leads = |s: &super::sentinels::Sentinel| !s.paused && s.leads();
        let Some(leader) = self.sentinels.iter().position(leads) else { return false };
        let topology = self.sentinels[leader].topology();
        let Some(info) = topology.shards.iter().find(|s| s.id == shard) else { return false };
        let id = node as u64 + 1;
        let Some(replica) = info.replicas.iter().find(|r| r.node == id) else { return false };
        // The leader itself is not replaced while it leads.
        if info.primary_node == id {
            return false;
        }
        let (node, raft_id, reason) = (id, replica.raft_id, "by order".to_owned());
        let report =
            v1::ReportAmnesiaRequest { node, shard, raft_id, reason, ..Default::default() };
        self.tell_sentinel(leader, Input::Amnesia(report));
        true
    }
}

/// Orders under way at a node, with the sentinel that waits and its number for them.
pub(crate) type Orders = Vec<(PendingOrder, usize, u64)>;
