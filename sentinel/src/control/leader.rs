//! What the sentinel that leads the group does about what it sees: failovers at once ([`Policy`]), and
//! each second the slow work: it founds the cluster, places shards, retires silent proxies, replaces
//! lost replicas, repairs memberships, spreads primaries.
//!
//! Nothing is remembered for long: each round compares what is recorded, what the heartbeats say and
//! what should be, and asks for what is missing. So any sentinel can go on where another one ended,
//! and an order or a change that got lost is asked for again.

use holdfast_proto::ids::{NodeId, ProxyId, RaftId, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_proto::v1;
use holdfast_proto::v1::order_request::Order;

use super::config::ObserverConfig;
use super::format_version::Levels;
use crate::effect::{Effect, NodeOrder};
use crate::failover::election::{self, Cause};
use crate::failover::policy::{self, Policy};
use crate::failover::recovery::{self, Recoveries};
use crate::failover::two_replicas::{self, Alone};
use crate::health::clocks;
use crate::health::verdict::Verdict;
use crate::health::view::ClusterView;
use crate::jobs::reseed::{Lost, Remains};
use crate::jobs::reshard::Mover;
use crate::jobs::reshard::totals::Totals;
use crate::metadata::command::{
    Command, CreateShards, Found, LeaderIs, PlacedShard, PrimaryIs, PromoteReplica, RecordEvent,
    RecordFailover, ReleaseReplica, RemoveNode, ReplaceReplica, RetireProxy, SetHealth,
};
use crate::metadata::replicas::{check_intact, places};
use crate::metadata::state::failover_text;
use crate::schedule::allocator::{self, Traffic};
use crate::schedule::membership::{self, Step};
use crate::schedule::memory;
use crate::schedule::placement::{Site, place};
use crate::schedule::primaries::{self, Balancer, Reason, Transfer};
use crate::schedule::replicas::Copies;
use crate::time::Now;

/// Between rounds of the slow work when nothing changes.
const ROUND: Duration = Duration::from_secs(1);
/// Between the steps of a repair: two heartbeats, which show what the last step changed.
const REPAIR_ROUND: Duration = Duration::from_millis(200);
/// Between two replicas of a shard that are rebuilt because their states are wrong.
const REBUILD_PAUSE: Duration = Duration::from_secs(600);
/// Entries of nodes that are gone are kept for this long.
const FORGET_AFTER: Duration = Duration::from_secs(3600);
/// And no more than so many, the oldest: a node that starts on an empty folder again and again would take all places.
const GONE_KEPT_MAX: usize = 256;
/// A replica counts as closed for so long after its node has said so, which it does every 5 s.
const CLOSED_FOR: Duration = Duration::from_secs(15);
/// For so long a recovery waits for a replica that may open after all, and may have writes that no other has. A checkpoint
/// that has ended processes is tried again after a minute.
const MAY_OPEN_FOR: Duration = Duration::from_secs(90);
/// A change that was asked for is not asked for again within this time: its entry is on the way.
const CHANGE_REPEAT: Duration = Duration::from_secs(1);
/// A refused hand-over is ordered again this long, as its target may catch up or be heard again: a
/// primary forgets at each check of its quorum (1 s) whom it has heard, until the next heartbeat.
const HAND_OVER_PATIENCE: Duration = Duration::from_secs(1);
const HAND_OVER_PAUSE: Duration = Duration::from_millis(100);
/// The same if the primary cannot be reached. It may be this sentinel that is cut off; then another one leads by
/// then, and the operator is sent there.
const SILENCE_PATIENCE: Duration = Duration::from_secs(3);

/// Lives as long as the leadership.
pub struct Leader {
    policy: Policy,
    balancer: Balancer,
    alone: Alone,
    copies: Copies,
    levels: Levels,
    mover: Mover,
    recoveries: Recoveries,
    /// When each proxy was last heard.
    proxies: BTreeMap<ProxyId, Duration>,
    hand_overs: BTreeMap<ShardId, HandOver>,
    /// The term that each shard's last hand-over led to.
    handed_over: BTreeMap<ShardId, u64>,
    /// Shards whose membership is being changed or was just changed, and until when they are left alone.
    repairs: BTreeMap<ShardId, Duration>,
    /// Changes that were asked for, and when.
    asked: Vec<(Command, Duration)>,
    /// Replicas that cannot be replaced without an operator, who has been told.
    hopeless: BTreeSet<RaftId>,
    /// Replicas that their nodes do not run, and want replaced.
    closed: BTreeMap<RaftId, Closed>,
    /// Shards of which a replica was rebuilt because its state was wrong: when, and which.
    rebuilt: BTreeMap<ShardId, (Duration, RaftId)>,
    /// Nodes that are gone and host nothing, and since when.
    gone: BTreeMap<NodeId, Duration>,
    last_round: Duration,
    next_round: Duration,
}

/// What a node said last of a replica that does not run.
struct Closed {
    since: Duration,
    said: Duration,
    /// Otherwise its data are lost.
    may_open: bool,
    remains: Remains,
}

/// A planned transfer under way.
struct HandOver {
    transfer: Transfer,
    /// Of the operator who waits for it.
    ticket: Option<u64>,
    began: Duration,
    ordered: Duration,
    /// After a refusal.
    again_at: Option<Duration>,
    /// What the policy took for a failover meanwhile, and when the old primary was last alive.
    suspected: Option<(v1::FailoverReport, Duration)>,
}

impl Leader {
    pub fn new(now: Duration) -> Self {
        Self {
            policy: Policy::default(),
            balancer: Balancer::default(),
            alone: Alone::default(),
            copies: Copies::default(),
            levels: Levels::default(),
            mover: Mover::default(),
            recoveries: Recoveries::default(),
            proxies: BTreeMap::new(),
            hand_overs: BTreeMap::new(),
            handed_over: BTreeMap::new(),
            repairs: BTreeMap::new(),
            asked: Vec::new(),
            hopeless: BTreeSet::new(),
            closed: BTreeMap::new(),
            rebuilt: BTreeMap::new(),
            gone: BTreeMap::new(),
            last_round: now,
            next_round: now,
        }
    }

    /// Leadership is lost.
    pub fn end(self, out: &mut Vec<Effect>) {
        for hand_over in self.hand_overs.into_values() {
            hand_over.end(Err("another sentinel leads now".to_owned()), out);
        }
    }

    pub fn next_wake(&self) -> Duration {
        let hand_overs = self.hand_overs.values().filter_map(|h| h.again_at);
        let alone = self.alone.next_wake();
        let due = self.policy.next_wake().into_iter().chain(hand_overs).chain(alone);
        due.chain(self.mover.next_wake()).fold(self.next_round, Duration::min)
    }

    /// The metadata changed: the next step may be possible.
    pub fn look_again(&mut self, now: Duration) {
        self.next_round = self.next_round.min(now);
    }

    /// Replicas that have lost their data and are not replaced.
    pub fn lost(&self) -> Lost {
        let lost = self.closed.iter().filter(|(_, closed)| !closed.may_open);
        lost.map(|(id, closed)| (*id, closed.remains)).collect()
    }

    /// See [`ClusterView::awaited_in_archive`].
    pub fn awaited_in_archive(&self) -> BTreeMap<RaftId, u64> {
        self.copies.awaited_in_archive()
    }

    /// What is being done about the shards' copies.
    pub fn copies(&self, view: &ClusterView) -> Vec<v1::ShardCopies> {
        self.copies.report(view)
    }

    /// How slots move.
    pub fn resharding(&self) -> v1::ReshardingProgress {
        self.mover.progress()
    }

    /// Of the moves of slots that it has led.
    pub fn move_totals(&self) -> Totals {
        self.mover.totals()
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
        for hand_over in self.hand_overs.values_mut() {
            hand_over.repeat(now.monotonic, out);
        }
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
        if let Some(step) = self.mover.next(now.monotonic, view, out) {
            self.propose(now.monotonic, step.into(), out);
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
        let NodeOrder { node, shard, order } = order;
        let input = match order {
            Order::ForgetLeader(_) => election::Input::ForgetReply { node, reply },
            Order::Campaign(_) => {
                // Without an answer it may have started: wait for the outcome.
                let started = reply.is_none_or(|reply| reply.done);
                election::Input::CampaignReply { node, started }
            }
            // What came of it shows in the heartbeats.
            Order::VoteFor(_) => return None,
            // Each round repeats it.
            Order::PassOver(_) => return None,
            Order::WriteEmptyEntry(_) => {
                self.copies.roll_calls.hear(shard, reply.as_deref());
                return None;
            }
            Order::MoveSlots(step) => {
                self.mover.answered(now.monotonic, shard, (node, step), reply);
                return None;
            }
            Order::TransferLeader(_) => {
                self.transferred(now, node, shard, reply, out);
                return None;
            }
            // The operator waits for it himself.
            Order::SetAside(_) => return None,
            Order::ChangeMembership(_) => {
                let answer = reply.as_ref().map_or("none", |reply| match reply.done {
                    true => "done",
                    false => &reply.reason,
                });
                tracing::info!(%shard, %node, answer, "membership change answered");
                let pause = match reply {
                    Some(reply) if reply.done => REPAIR_ROUND,
                    _ => ROUND,
                };
                let until = now.monotonic + pause;
                self.repairs.insert(shard, until);
                self.next_round = self.next_round.min(until);
                return None;
            }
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
                return self.note_failover(now, report, ago, out);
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

    /// A hand-over from a primary whose heartbeats are late looks like a failover, and only the first record of a term
    /// counts: the old primary's answer decides which it was.
    fn note_failover(
        &mut self,
        now: Now,
        report: v1::FailoverReport,
        ago: Duration,
        out: &mut Vec<Effect>,
    ) {
        let shard = ShardId(report.shard);
        if self.handed_over.get(&shard) == Some(&report.term) {
            return;
        }
        if let Some(HandOver { transfer, suspected: suspected @ None, .. }) =
            self.hand_overs.get_mut(&shard)
            && (transfer.from_node.0, transfer.to_node.0) == (report.old_node, report.new_node)
        {
            *suspected = Some((report, now.monotonic.saturating_sub(ago)));
            return;
        }
        tracing::warn!("{}", failover_text(&report));
        out.push(Effect::Propose(record_failover(now, report, ago)));
    }

    fn propose(&mut self, now: Duration, command: Command, out: &mut Vec<Effect>) {
        self.asked.retain(|(_, at)| now < *at + CHANGE_REPEAT);
        if self.asked.iter().all(|(known, _)| *known != command) {
            self.asked.push((command.clone(), now));
            out.push(Effect::Propose(command));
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
            let placed = place_shards(topology, config.founding_nodes);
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
        self.forget_closed(now, view);
        // One at a time: all of one round would choose the same node.
        if let Some(restore) =
            topology.shards.iter().find_map(|shard| crate::jobs::reseed::restore(view, shard))
        {
            self.propose(now, Command::RefoundShard(restore), out);
        }
        for (shard, lost, node) in replicas_of_gone(view, self.copies.learning.traffic(now, view)) {
            let reason = format!("node {} is gone", lost.node);
            if view.serving(shard.id()).is_some() && is_served_without(view, shard, lost.raft_id())
            {
                self.copies.learning.note_begun(now, node);
            }
            self.replace(now, view, shard, RaftId(lost.raft_id), node, reason, out);
        }
        for shard in &topology.shards {
            if let Some(copy) = crate::schedule::allocator::clogged(view, shard) {
                let reason = "its log leaves no room for a checkpoint".to_owned();
                self.replace(now, view, shard, copy.raft_id(), copy.node(), reason, out);
            }
        }
        for command in self.copies.next(now, view) {
            self.propose(now, command, out);
        }
        out.extend(self.copies.roll_calls.take_orders().into_iter().map(Effect::Order));
        self.rebuild_different(now, view, out);
        self.recover(now, view, out);
        self.repair(now, view, out);
        if let Some(command) = self.levels.next(now, config.level_patience, view) {
            self.propose(now, command, out);
        }
        let busy = self.policy.has_fresh_failover(now) || !self.hand_overs.is_empty();
        let rescue = self.hand_overs.is_empty().then(|| self.balancer.rescue(now, view)).flatten();
        if let Some(transfer) = rescue.or_else(|| self.balancer.next(now, view, busy)) {
            let Transfer { shard, from_node: from, to_node: to, reason, .. } = transfer;
            tracing::info!(%shard, %from, %to, %reason, "primary is moved");
            self.begin_hand_over(now, transfer, None, out);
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

    /// A node may be back on its right folder, or have loaded a checkpoint after all.
    fn forget_closed(&mut self, now: Duration, view: &ClusterView) {
        self.closed.retain(|raft_id, closed| {
            let is_back = |shard| runs(view, shard, *raft_id) || view.is_put_back(shard, *raft_id);
            now < closed.said + CLOSED_FOR && !view.topology.shards.iter().any(is_back)
        });
    }

    /// Makes up for losses of power.
    fn recover(&mut self, now: Duration, view: &ClusterView, out: &mut Vec<Effect>) {
        let is_awaited = |closed: &Closed| closed.may_open && now < closed.since + MAY_OPEN_FOR;
        let closed = self.closed.iter().filter(|(_, closed)| !is_awaited(closed));
        self.recoveries.set_closed(closed.map(|(raft_id, _)| *raft_id).collect());
        for step in self.recoveries.plan(now, view) {
            match step {
                recovery::Step::Replace { shard, raft_id, node } => {
                    let reason = match view.status(node, shard, raft_id) {
                        Some(status) if status.put_back => {
                            "its data directory was restored from a snapshot"
                        }
                        _ => "it lost power before everything was synced, or cannot apply the log",
                    };
                    let reason = reason.to_owned();
                    if let Some(shard) = view.shard(shard) {
                        self.replace(now, view, shard, raft_id, node, reason, out);
                    }
                }
                recovery::Step::Recover(command) => {
                    let (shard, log_end) = (command.shard, command.floor_index);
                    tracing::warn!(%shard, log_end, "a majority lost power");
                    self.propose(now, Command::RecoverShard(command), out);
                }
            }
        }
    }

    fn repair(&mut self, now: Duration, view: &ClusterView, out: &mut Vec<Effect>) {
        self.repairs.retain(|_, until| now < *until);
        for step in membership::plan(view) {
            match step {
                Step::Promote { shard, epoch, raft_id } => {
                    let promote = PromoteReplica {
                        shard: shard.0,
                        expected_epoch: epoch,
                        raft_id: raft_id.0,
                    };
                    self.propose(now, Command::PromoteReplica(promote), out);
                }
                Step::Release { shard, epoch, raft_id } => {
                    let release = ReleaseReplica {
                        shard: shard.0,
                        expected_epoch: epoch,
                        raft_id: raft_id.0,
                    };
                    self.propose(now, Command::ReleaseReplica(release), out);
                }
                Step::Change { shard, .. }
                    if self.repairs.contains_key(&shard)
                        || self.hand_overs.contains_key(&shard) => {}
                Step::Change { shard, node, change } => {
                    let v1::ChangeMembership { add_voters: votes, add_learners: learns, remove } =
                        &change;
                    tracing::info!(%shard, %node, ?votes, ?learns, ?remove, "membership change");
                    let order = Order::ChangeMembership(change);
                    let order = NodeOrder { node, shard, order };
                    self.repairs.insert(shard, now + order.patience() + ROUND);
                    out.push(Effect::Order(order));
                }
            }
        }
    }

    /// Replaces replicas whose state is not that of the majority, one at a time and rarely: if a build is wrong
    /// and not a replica, that does not help.
    fn rebuild_different(&mut self, now: Duration, view: &ClusterView, out: &mut Vec<Effect>) {
        self.rebuilt.retain(|_, (at, _)| now < *at + REBUILD_PAUSE);
        for shard in &view.topology.shards {
            let Some(difference) = view.difference(shard) else { continue };
            // One that leads hands over first.
            let primary = view.serving(shard.id()).map_or(0, |primary| primary.node.0);
            let is_odd =
                |r: &&v1::ReplicaInfo| r.node != primary && difference.odd.contains(&r.raft_id());
            let Some(odd) = shard.replicas.iter().find(is_odd) else { continue };
            let waits = places(shard).count() > 2 && !is_served_without(view, shard, odd.raft_id());
            let right = if difference.by_majority { "the majority's" } else { "the primary's" };
            let reason = format!("its state is not {right}");
            if let Some(&(_, rebuilt)) = self.rebuilt.get(&shard.id())
                && !waits
                && (rebuilt, v1::ReplicaRole::Voter) == (odd.raft_id(), odd.role())
            {
                // The change was lost, or another one came first.
                self.replace(now, view, shard, rebuilt, odd.node(), reason.clone(), out);
            }
            if waits || self.rebuilt.contains_key(&shard.id()) {
                if difference.by_majority {
                    let outvoted = difference.odd.iter().map(|id| id.0).collect();
                    let order = Order::PassOver(v1::PassOver { outvoted });
                    out.push(Effect::Order(NodeOrder {
                        node: NodeId(primary),
                        shard: shard.id(),
                        order,
                    }));
                }
                continue;
            }
            self.rebuilt.insert(shard.id(), (now, odd.raft_id()));
            let text = format!(
                "the state of replica {:#} of shard {:#} on node {:#} is not {right} after log entry {}",
                odd.raft_id, shard.id, odd.node, difference.index
            );
            tracing::error!(text);
            let kind = "replicas-differ".to_owned();
            let event = RecordEvent { kind, shard: shard.id, node: odd.node, text };
            self.propose(now, Command::RecordEvent(event), out);
            self.replace(now, view, shard, RaftId(odd.raft_id), NodeId(odd.node), reason, out);
        }
    }

    /// A replica has lost what it acknowledged: another raft id takes its place on the same node.
    pub fn amnesia(
        &mut self,
        now: Duration,
        view: &ClusterView,
        report: v1::ReportAmnesiaRequest,
        out: &mut Vec<Effect>,
    ) {
        let is_it = |r: &v1::ReplicaInfo| r.raft_id == report.raft_id && r.node == report.node;
        let shard =
            view.shard(ShardId(report.shard)).filter(|shard| shard.replicas.iter().any(is_it));
        if let Some(shard) = shard {
            let v1::ReportAmnesiaRequest { raft_id, node, reason, may_open, remains, .. } = report;
            let since = self.closed.get(&RaftId(raft_id)).map_or(now, |closed| closed.since);
            let remains = match remains {
                Some(copy) => Remains::Copy(v1::ShardCopy { raft_id, node, ..copy }),
                None if report.examining => Remains::NotKnownYet,
                None => Remains::Nothing,
            };
            self.closed.insert(RaftId(raft_id), Closed { since, said: now, may_open, remains });
            self.replace(now, view, shard, RaftId(raft_id), NodeId(node), reason, out);
        }
    }

    #[allow(clippy::too_many_arguments)]
    fn replace(
        &mut self,
        now: Duration,
        view: &ClusterView,
        info: &v1::ShardInfo,
        old_raft_id: RaftId,
        node: NodeId,
        reason: String,
        out: &mut Vec<Effect>,
    ) {
        let (shard, expected_epoch) = (info.id, info.epoch);
        let replica = info.replicas.iter().find(|replica| replica.raft_id() == old_raft_id);
        if replica.is_some_and(|replica| replica.role() == v1::ReplicaRole::Leaving) {
            // Nobody takes its place but who is there for it.
            return;
        }
        if let Some(alone) = two_replicas::without(now, view, info, old_raft_id.0) {
            return self.propose(now, Command::GoOnAlone(alone), out);
        }
        // A learner too: it may be what is left of a voter, or have its vote already.
        let waits = !is_served_without(view, info, old_raft_id);
        let (mut known, lost) = (info.clone(), self.lost());
        for other in known.replicas.iter_mut().filter(|r| waits && r.raft_id() != old_raft_id) {
            let is_lost = view.is_gone(other.node()) || lost.contains_key(&other.raft_id());
            if is_lost && other.role() == v1::ReplicaRole::Voter {
                other.set_role(v1::ReplicaRole::Learner);
                other.set_vote_from(v1::VoteFrom::Lost);
            }
        }
        let command = match check_intact(&known, old_raft_id.0) {
            // Nobody could teach its successor, and its data may turn up again: as the last ones.
            Ok(()) if waits => return,
            Ok(()) => Command::ReplaceReplica(ReplaceReplica {
                shard,
                expected_epoch,
                old_raft_id: old_raft_id.0,
                node: node.0,
                reason,
            }),
            Err(rejection) if self.hopeless.insert(old_raft_id) => {
                tracing::error!(%shard, %rejection, "an operator must decide");
                let (kind, text) = ("data-loss-possible".to_owned(), rejection.to_string());
                Command::RecordEvent(RecordEvent { kind, shard, node: node.0, text })
            }
            Err(_) => return,
        };
        self.propose(now, command, out);
    }

    // ----- hand-overs -------------------------------------------------------------------------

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
        let planned = if self.policy.is_busy(shard) || self.hand_overs.contains_key(&shard) {
            Err(format!("a failover of shard {shard:#} is under way"))
        } else {
            primaries::planned(view, shard, to_node).map_err(|error| error.to_string())
        };
        match planned {
            Ok(transfer) => {
                self.balancer.yield_to_operator(now);
                self.begin_hand_over(now, transfer, Some(ticket), out);
            }
            Err(reason) => out.push(Effect::HandedOver { ticket, result: Err(reason) }),
        }
    }

    fn begin_hand_over(
        &mut self,
        now: Duration,
        transfer: Transfer,
        ticket: Option<u64>,
        out: &mut Vec<Effect>,
    ) {
        let (began, ordered) = (now, now);
        let mut hand_over =
            HandOver { transfer, ticket, began, ordered, again_at: Some(now), suspected: None };
        hand_over.repeat(now, out);
        self.hand_overs.insert(transfer.shard, hand_over);
    }

    fn transferred(
        &mut self,
        now: Now,
        node: NodeId,
        shard: ShardId,
        reply: Option<Box<v1::OrderReply>>,
        out: &mut Vec<Effect>,
    ) {
        let hand_over = self.hand_overs.get_mut(&shard).filter(|h| h.transfer.from_node == node);
        let Some(hand_over) = hand_over else { return };
        let reply = reply.ok_or_else(|| "it does not answer".to_owned());
        let patience = if reply.is_ok() { HAND_OVER_PATIENCE } else { SILENCE_PATIENCE };
        let result = match reply {
            Ok(reply) if reply.done => Ok(reply.status.unwrap_or_default().term),
            _ if now.monotonic < hand_over.began + patience => {
                hand_over.again_at = Some(now.monotonic + HAND_OVER_PAUSE);
                return;
            }
            Ok(reply) => Err(reply.reason),
            Err(reason) => Err(reason),
        };
        let hand_over = self.hand_overs.remove(&shard).expect("it was found above");
        let result = result.map_err(|reason| format!("node {node:#}: {reason}")).map(|term| {
            let took = now.monotonic.saturating_sub(hand_over.ordered);
            let report = hand_over.report(term, took);
            let new = PrimaryIs { shard: shard.0, term, node: report.new_node };
            out.push(Effect::Propose(Command::PrimaryIs(new)));
            out.push(Effect::Propose(record_failover(now, report, took)));
            self.handed_over.insert(shard, term);
            report
        });
        if let Some((report, last_alive)) = hand_over.suspected {
            self.note_failover(now, report, now.monotonic.saturating_sub(last_alive), out);
        }
        hand_over.end(result, out);
    }
}

impl HandOver {
    /// Orders it, if that is due.
    fn repeat(&mut self, now: Duration, out: &mut Vec<Effect>) {
        if self.again_at.take_if(|at| *at <= now).is_some() {
            self.ordered = now;
            let Transfer { shard, from_node: node, to_raft_id, .. } = self.transfer;
            let order = Order::TransferLeader(v1::TransferLeader { to_raft_id: to_raft_id.0 });
            out.push(Effect::Order(NodeOrder { node, shard, order }));
        }
    }

    fn report(&self, term: u64, took: Duration) -> v1::FailoverReport {
        let Transfer { shard, from_node, to_node, reason, .. } = self.transfer;
        if reason == Reason::SlowDisk {
            tracing::warn!(%shard, %from_node, "primary moved away from a slow disk");
        }
        v1::FailoverReport {
            shard: shard.0,
            old_node: from_node.0,
            new_node: to_node.0,
            term,
            elected_ms: took.as_secs_f64() * 1000.0,
            planned: true,
            ..Default::default()
        }
    }

    fn end(self, result: Result<v1::FailoverReport, String>, out: &mut Vec<Effect>) {
        if let Err(reason) = &result {
            tracing::info!(shard = %self.transfer.shard, reason, "primary was not moved");
        }
        out.extend(self.ticket.map(|ticket| Effect::HandedOver { ticket, result }));
    }
}

/// Whether the shard serves, and a majority of its primary's group runs besides this replica. Only then is it known that the
/// others have everything: a primary says that it serves for a second or two after it has lost them.
fn is_served_without(view: &ClusterView, shard: &v1::ShardInfo, raft_id: RaftId) -> bool {
    let Some(primary) = view.serving(shard.id()) else { return false };
    let leader = shard.replicas.iter().find(|replica| replica.node() == primary.node);
    let status = leader.and_then(|leader| view.status(primary.node, shard.id(), leader.raft_id()));
    status.is_some_and(|status| {
        // Its disk may not take what it lacks, and then no successor could be added.
        let is_stuck = |id| {
            let replica = shard.replicas.iter().find(|replica| replica.raft_id() == id);
            let own = replica.and_then(|replica| view.status(replica.node(), shard.id(), id));
            own.is_some_and(|own| own.clogged && own.last_index < status.last_index)
        };
        let is_left = |id| id != raft_id && runs(view, shard, id) && !is_stuck(id);
        status.membership.is_some()
            && recovery::memberships(status).all(|members| recovery::is_majority(members, is_left))
    })
}

/// One that is still being opened has no membership.
fn runs(view: &ClusterView, shard: &v1::ShardInfo, raft_id: RaftId) -> bool {
    let replica = shard.replicas.iter().find(|r| r.raft_id() == raft_id && view.is_live(r.node()));
    let status = replica.and_then(|replica| view.status(replica.node(), shard.id(), raft_id));
    status.is_some_and(|status| status.membership.is_some() && !status.held)
}

/// Whether a quorum has seen the process of a replica end.
fn is_gone(view: &ClusterView, shard: ShardId, raft_id: RaftId) -> bool {
    let mut replicas = view.shard(shard).into_iter().flat_map(|shard| &shard.replicas);
    replicas.any(|r| {
        r.raft_id() == raft_id && view.verdict(r.node()) == Verdict::ObjectivelyDown { hard: true }
    })
}

/// `ago`: since the old primary was last alive.
fn record_failover(now: Now, report: v1::FailoverReport, ago: Duration) -> Command {
    let last_alive_ms = now.unix_ms.saturating_sub(ago.as_millis() as u64);
    Command::RecordFailover(RecordFailover { report: Some(report), last_alive_ms })
}

/// Once enough nodes are there.
fn place_shards(topology: &v1::Topology, founding_nodes: usize) -> Option<Command> {
    let spec = topology.spec.clone().unwrap_or_default();
    let usable = topology.nodes.iter().filter(|n| n.health() == v1::NodeHealth::Up);
    let sites: Vec<Site> = usable.map(|n| Site { node: n.id(), zone: n.zone.clone() }).collect();
    if sites.len() < founding_nodes {
        return None;
    }
    let placed = place(&sites, spec.shards, spec.replicas)?;
    let shards = placed
        .into_iter()
        .map(|nodes| PlacedShard { nodes: nodes.iter().map(|node| node.0).collect() })
        .collect();
    Some(Command::CreateShards(CreateShards { shards }))
}

/// Replicas of nodes whose data folders are gone, each with the node that is to have a new one. Where a reserve
/// is there already, it takes the place ([`Copies`]).
fn replicas_of_gone(
    view: &ClusterView,
    mut traffic: Traffic,
) -> impl Iterator<Item = (&v1::ShardInfo, &v1::ReplicaInfo, NodeId)> {
    view.topology.shards.iter().filter_map(move |shard| {
        let lost = places(shard).find(|r| view.is_gone(r.node()));
        let lost = lost.filter(|_| !allocator::awaits_newcomer(view))?;
        let has_reserve = shard.replicas.iter().any(|r| r.role() == v1::ReplicaRole::Reserve);
        let node = allocator::choose(view, shard, Some(RaftId(lost.raft_id)))
            .ok()
            .filter(|_| !has_reserve)?;
        // No copy is begun for the others, so they take nobody's turn.
        let source =
            view.serving(shard.id()).filter(|_| is_served_without(view, shard, lost.raft_id()));
        source
            .is_none_or(|primary| traffic.begin(primary.node, node))
            .then_some((shard, lost, node))
    })
}

#[cfg(test)]
#[path = "leader_tests.rs"]
mod tests;
