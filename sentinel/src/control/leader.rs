//! What the sentinel that leads the group does about what it sees: failovers at once ([`Policy`]), and each second the
//! slow work: it bootstraps the cluster, retires silent proxies, recovers shards, and runs the [`Scheduler`].
//!
//! Nothing is remembered for long: each round compares what is recorded, what the heartbeats say and
//! what should be, and asks for what is missing. So any sentinel can go on where another one ended,
//! and an order or a change that got lost is asked for again.

use super::config::ObserverConfig;
use super::format_version::Levels;
use crate::effect::{Effect, NodeOrder};
use crate::failover::election::{self, Cause};
use crate::failover::policy::{self, Policy};
use crate::failover::recovery::{self, Recoveries};
use crate::failover::two_replicas::{self, Alone};
use crate::health::clocks;
use crate::health::closed::Lost;
use crate::health::verdict::Verdict;
use crate::health::view::ClusterView;
use crate::jobs::reseed;
use crate::jobs::reshard::Movers;
use crate::jobs::reshard::totals::Totals;
use crate::metadata::command::{
    Command, Found, LeaderIs, PrimaryIs, RemoveNode, RetireProxy, SetHealth,
};
use crate::schedule::operator::Operator;
use crate::schedule::{Scheduler, memory, placement};
use crate::time::Now;
use holdfast_proto::ids::{InstanceId, NodeId, ProxyId, RaftId, ShardId};
use holdfast_proto::v1;
use holdfast_proto::v1::order_request::Order;
use std::collections::BTreeMap;
use std::time::Duration;

/// Between rounds of the slow work when nothing changes.
const ROUND: Duration = Duration::from_secs(1);
/// Entries of nodes that are gone are kept for this long.
const FORGET_AFTER: Duration = Duration::from_secs(3600);
/// And no more than so many, the oldest: a node that starts on an empty folder again and again would take all places.
const GONE_KEPT_MAX: usize = 256;
/// A change that was asked for is not asked for again within this time: its entry is on the way.
const CHANGE_REPEAT: Duration = Duration::from_secs(1);

/// Lives as long as the leadership.
pub struct Leader {
    policy: Policy,
    scheduler: Scheduler,
    alone: Alone,
    levels: Levels,
    movers: Movers,
    recoveries: Recoveries,
    /// When each proxy was last heard.
    proxies: BTreeMap<ProxyId, Duration>,
    /// Changes that were asked for, and when.
    asked: Vec<(Command, Duration)>,
    /// Nodes that are gone and host nothing, and since when.
    gone: BTreeMap<NodeId, Duration>,
    last_round: Duration,
    next_round: Duration,
}

impl Leader {
    pub fn new(now: Duration) -> Self {
        Self {
            policy: Policy::default(),
            scheduler: Scheduler::default(),
            alone: Alone::default(),
            levels: Levels::default(),
            movers: Movers::default(),
            recoveries: Recoveries::default(),
            proxies: BTreeMap::new(),
            asked: Vec::new(),
            gone: BTreeMap::new(),
            last_round: now,
            next_round: now,
        }
    }

    /// Leadership is lost.
    pub fn end(self, out: &mut Vec<Effect>) {
        self.scheduler.hand_overs.abandon(out);
    }

    pub fn next_wake(&self) -> Duration {
        let hand_overs = self.scheduler.hand_overs.next_wake();
        let alone = self.alone.next_wake();
        let due = self.policy.next_wake().into_iter().chain(hand_overs).chain(alone);
        due.chain(self.movers.next_wake()).fold(self.next_round, Duration::min)
    }

    /// The metadata changed: the next step may be possible.
    pub fn look_again(&mut self, now: Duration) {
        self.next_round = self.next_round.min(now);
    }

    /// Replicas that have lost their data and are not replaced.
    pub fn lost(&self) -> Lost {
        self.scheduler.closed().lost()
    }

    /// See [`ClusterView::awaited_in_archive`].
    pub fn awaited_in_archive(&self) -> BTreeMap<RaftId, u64> {
        self.scheduler.awaited_in_archive()
    }

    /// What is being done about the shards' copies.
    pub fn copies(&self, view: &ClusterView) -> Vec<v1::ShardCopies> {
        self.scheduler.report(view)
    }

    /// How slots move.
    pub fn resharding(&self, instance: InstanceId) -> v1::ReshardingProgress {
        self.movers.progress(instance)
    }

    /// Of the moves of slots that it has led.
    pub fn move_totals(&self) -> Totals {
        self.movers.totals()
    }

    pub fn proxy_heard(&self, proxy: ProxyId) -> Option<Duration> {
        self.proxies.get(&proxy).copied()
    }

    pub fn hear_proxy(&mut self, now: Duration, proxy: ProxyId) {
        self.proxies.insert(proxy, now);
    }

    pub fn step(
        &mut self,
        now: Now,
        config: &ObserverConfig,
        view: &ClusterView,
        news: Vec<policy::Input>,
        out: &mut Vec<Effect>,
    ) {
        let mut effects = Vec::new();
        for input in news {
            self.policy.step(now.monotonic, view, input, &mut effects);
        }
        for effect in effects {
            self.carry_out(now, view, effect, out);
        }
        self.scheduler.hand_overs.repeat(now.monotonic, out);
        for step in self.alone.next(now.monotonic, view) {
            match step {
                two_replicas::Step::Record(command) => {
                    self.propose(now.monotonic, Command::GoOnAlone(command), out);
                }
                two_replicas::Step::Release(command) => {
                    self.propose(now.monotonic, Command::ReleaseReplica(command), out);
                }
                two_replicas::Step::Order(order) => out.push(Effect::Order(order)),
            }
        }
        for command in self.movers.next(now.monotonic, view, out) {
            self.propose(now.monotonic, command, out);
        }
        if now.monotonic >= self.next_round {
            self.next_round = now.monotonic + ROUND;
            self.round(now.monotonic, config, view, out);
        }
    }

    /// The answer to an order; those of a failover go to the policy.
    pub fn answered(
        &mut self,
        now: Now,
        order: NodeOrder,
        reply: Option<Box<v1::OrderReply>>,
        out: &mut Vec<Effect>,
    ) -> Option<policy::Input> {
        let NodeOrder { node, shard, .. } = order;
        let input = match order.order {
            Order::ForgetLeader(_) => election::Input::ForgetReply { node, reply },
            Order::Campaign(_) => {
                // Without an answer it may have started: wait for the outcome.
                let started = reply.is_none_or(|reply| reply.done);
                election::Input::CampaignReply { node, started }
            }
            Order::MoveSlots(step) => {
                self.movers.answered(now.monotonic, shard, (node, step), reply);
                return None;
            }
            Order::ChangeMembership(_) | Order::TransferLeader(_) | Order::WriteEmptyEntry(_) => {
                let due = self.scheduler.answered(now, &order, reply, out);
                self.next_round = due.into_iter().fold(self.next_round, Duration::min);
                return None;
            }
            // The heartbeats show what came of these, or an operator waits for the answer.
            Order::VoteFor(_) | Order::PassOver(_) | Order::SetAside(_) => return None,
        };
        Some(policy::Input::Election { shard, input })
    }

    fn carry_out(
        &mut self,
        now: Now,
        view: &ClusterView,
        effect: policy::Effect,
        out: &mut Vec<Effect>,
    ) {
        let command = match effect {
            policy::Effect::Started { shard, cause: Cause::Founding { preferred }, .. } => {
                return tracing::info!(%shard, %preferred, "a new shard gets its first primary");
            }
            policy::Effect::Started { shard, cause, old } => {
                let old = old.map_or(0, |old| old.node.0);
                return tracing::warn!(%shard, old, %cause, "failover begins");
            }
            policy::Effect::Forget { shard, node, term, leader_raft_id } => {
                let order = Order::ForgetLeader(v1::ForgetLeader {
                    term,
                    leader_raft_id: leader_raft_id.0,
                    gone: is_gone(view, shard, leader_raft_id),
                });
                return out.push(Effect::Order(NodeOrder { node, shard, order }));
            }
            policy::Effect::Campaign { shard, node, term } => {
                let order = Order::Campaign(v1::Campaign { term });
                return out.push(Effect::Order(NodeOrder { node, shard, order }));
            }
            policy::Effect::RecordPrimary { shard, primary } => Command::PrimaryIs(PrimaryIs {
                shard: shard.0,
                term: primary.term,
                node: primary.node.0,
            }),
            policy::Effect::RecordFailover { report, ago } => {
                return self.scheduler.hand_overs.note_failover(now, report, ago, out);
            }
            policy::Effect::RecordHealth { node, up, incarnation, reason } => {
                tracing::info!(%node, up, reason, "node health");
                let health = match up {
                    true => v1::NodeHealth::Up,
                    false => v1::NodeHealth::ObjectivelyDown,
                };
                let (health, reason) = (health.into(), reason.to_owned());
                Command::SetHealth(SetHealth { node: node.0, health, incarnation, reason })
            }
        };
        out.push(Effect::Propose(command));
    }

    fn propose(&mut self, now: Duration, command: Command, out: &mut Vec<Effect>) {
        self.asked.retain(|(_, at)| now < *at + CHANGE_REPEAT);
        if self.asked.iter().all(|(known, _)| *known != command) {
            self.asked.push((command.clone(), now));
            out.push(Effect::Propose(command));
        }
    }

    /// Passes on what the scheduler asks for, without the changes that are on their way already.
    fn pass_on(&mut self, now: Duration, effects: Vec<Effect>, out: &mut Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Propose(command) => self.propose(now, command, out),
                effect => out.push(effect),
            }
        }
    }

    // ----- the slow work ----------------------------------------------------------------------

    fn round(
        &mut self,
        now: Duration,
        config: &ObserverConfig,
        view: &ClusterView,
        out: &mut Vec<Effect>,
    ) {
        let topology = &*view.topology;
        if topology.version == 0 {
            let (cluster_id, spec) = (config.cluster_id.clone(), Some(config.spec.clone()));
            return self.propose(now, Command::Found(Found { cluster_id, spec }), out);
        }
        if topology.sentinel_leader != config.own.0 || topology.sentinels != config.sentinels {
            let (sentinel, sentinels) = (config.own, config.sentinels.clone());
            self.propose(now, Command::LeaderIs(LeaderIs { sentinel: sentinel.0, sentinels }), out);
        }
        if topology.shards.is_empty() {
            let placed = placement::first_shards(topology, config.founding_nodes);
            placed.into_iter().for_each(|command| self.propose(now, command, out));
        }
        if let Some(command) = memory::set_default(topology) {
            self.propose(now, command, out);
        }
        for command in clocks::changes(view) {
            self.propose(now, command, out);
        }
        self.retire_proxies(now, config.proxy_silence_max, topology, out);
        self.forget_gone(now, topology, out);
        self.scheduler.closed_mut().forget_reopened(now, view);
        // One at a time: all of one round would choose the same node.
        if let Some(restore) =
            topology.filled_shards().find_map(|shard| reseed::restore(view, shard))
        {
            self.propose(now, Command::RefoundShard(restore), out);
        }
        let (rebuilds, mut effects) = (self.recover(now, view, out), Vec::new());
        self.scheduler.round(
            now,
            view,
            rebuilds,
            self.policy.has_fresh_failover(now),
            &mut effects,
        );
        self.pass_on(now, effects, out);
        if let Some(command) = self.levels.next(now, config.level_patience, view) {
            self.propose(now, command, out);
        }
    }

    fn retire_proxies(
        &mut self,
        now: Duration,
        silence_max: Duration,
        topology: &v1::Topology,
        out: &mut Vec<Effect>,
    ) {
        // Who slept heard nobody; as with a new leader, everybody then gets the full time.
        let away = now.saturating_sub(std::mem::replace(&mut self.last_round, now));
        if away > 3 * ROUND {
            self.proxies.clear();
        } else if away > ROUND + ROUND / 4 {
            // After a nap, what was written meanwhile is still to be read.
            return;
        }
        self.proxies.retain(|id, _| topology.proxies.iter().any(|p| p.id() == *id));
        for proxy in topology.proxies.iter().map(|p| p.id) {
            if now > *self.proxies.entry(ProxyId(proxy)).or_insert(now) + silence_max {
                let reason = format!("not heard for {} s", silence_max.as_secs());
                self.propose(now, Command::RetireProxy(RetireProxy { proxy, reason }), out);
            }
        }
    }

    /// Entries of nodes whose address another one has, and that host nothing. Not at once: a node that lives
    /// can take its address back.
    fn forget_gone(&mut self, now: Duration, topology: &v1::Topology, out: &mut Vec<Effect>) {
        let hosts =
            |id: NodeId| topology.shards.iter().flat_map(|s| &s.replicas).any(|r| r.node() == id);
        let is_gone = |node: &&v1::NodeInfo| node.heartbeat_addr.is_empty() && !hosts(node.id());
        let gone: Vec<NodeId> =
            topology.nodes.iter().filter(is_gone).map(|node| node.id()).collect();
        self.gone.retain(|id, _| gone.contains(id));
        for (older, node) in gone.into_iter().enumerate() {
            let since = *self.gone.entry(node).or_insert(now);
            if now >= since + FORGET_AFTER || older >= GONE_KEPT_MAX {
                self.propose(now, Command::RemoveNode(RemoveNode { node: node.0 }), out);
            }
        }
    }

    /// Makes up for losses of power. Returns the rebuilds that the scheduler is asked for.
    fn recover(
        &mut self,
        now: Duration,
        view: &ClusterView,
        out: &mut Vec<Effect>,
    ) -> BTreeMap<ShardId, Operator> {
        let mut rebuilds = BTreeMap::new();
        self.recoveries.set_closed(self.scheduler.closed().given_up(now));
        for step in self.recoveries.plan(now, view) {
            match step {
                recovery::Step::Replace { shard, raft_id: replica, node } => {
                    let reason = match view.status(node, shard, replica) {
                        Some(status) if status.put_back => {
                            "its data directory was restored from a snapshot"
                        }
                        _ => "it lost power before everything was synced, or cannot apply the log",
                    };
                    rebuilds.insert(
                        shard,
                        Operator::Rebuild { replica, node, reason: reason.to_owned() },
                    );
                }
                recovery::Step::Recover(command) => {
                    let (shard, log_end) = (command.shard, command.floor_index);
                    tracing::warn!(%shard, log_end, "a majority lost power");
                    self.propose(now, Command::RecoverShard(command), out);
                }
            }
        }
        rebuilds
    }

    /// A replica has lost what it acknowledged.
    pub fn amnesia(
        &mut self,
        now: Duration,
        view: &ClusterView,
        report: v1::ReportAmnesiaRequest,
        out: &mut Vec<Effect>,
    ) {
        let mut effects = Vec::new();
        self.scheduler.hear_amnesia(now, view, report, &mut effects);
        self.pass_on(now, effects, out);
    }

    /// By order of an operator.
    pub fn hand_over(
        &mut self,
        now: Duration,
        view: &ClusterView,
        ticket: u64,
        shard: ShardId,
        to_node: NodeId,
        out: &mut Vec<Effect>,
    ) {
        let is_busy = self.policy.is_busy(shard);
        if let Err(reason) =
            self.scheduler.hand_over(now, view, ticket, (shard, to_node), is_busy, out)
        {
            out.push(Effect::HandedOver { ticket, result: Err(reason) });
        }
    }
}

/// Whether a quorum has seen the process of a replica end.
fn is_gone(view: &ClusterView, shard: ShardId, raft_id: RaftId) -> bool {
    let mut replicas = view.shard(shard).into_iter().flat_map(|shard| &shard.replicas);
    replicas.any(|r| {
        r.raft_id() == raft_id && view.verdict(r.node()) == Verdict::ObjectivelyDown { hard: true }
    })
}

#[cfg(test)]
#[path = "leader_tests.rs"]
mod tests;
