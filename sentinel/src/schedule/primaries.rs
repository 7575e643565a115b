//! Slow corrections: primaries spread over the nodes again, and away from slow or full disks, wrong clocks and nodes
//! that no proxy reaches.
//!
//! Always by planned transfers, one at a time, and only in a cluster that has been quiet for a while.

use holdfast_proto::ids::{InstanceId, NodeId, RaftId, ShardId};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use holdfast_proto::v1;

use crate::health::verdict::Verdict;
use crate::health::view::{ClusterView, NodeView, Primary};
use crate::metadata::replicas::places;

/// At most one transfer in this time.
const MOVE_INTERVAL: Duration = Duration::from_secs(5);
/// All nodes must have been up for this long, and all primaries have stayed, before anything is moved for the sake of balance.
const QUIET_BEFORE: Duration = Duration::from_secs(10);
/// Nor for this long after an operator has moved a primary.
const OPERATOR_PAUSE: Duration = Duration::from_secs(600);
/// A replica is caught up when at most this many entries are still to be applied (as TiKV's transfer check).
const LAG_ENTRIES_MAX: u64 = 128;
/// And this many missing in its log. What two nodes report is up to 150 ms apart; the primary looks again, at the real lag.
const MISSING_ENTRIES_MAX: u64 = 1024;
/// A primary whose fsync takes longer hands over (DESIGN: elections, "no storms").
const SLOW_FSYNC: Duration = Duration::from_secs(1);

/// Where it takes longer a hand-over may fail, and leave the shard without a primary for seconds: balance is not worth that.
const BALANCE_FSYNC_MAX: Duration = Duration::from_millis(400);
/// An heir that has not taken over by then is passed over if there is another: the primary may not reach it.
const HEIR_TRIED_FOR: Duration = Duration::from_secs(3);

/// A planned hand-over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transfer {
    pub shard: ShardId,
    pub from_node: NodeId,
    pub to_node: NodeId,
    pub to_raft_id: RaftId,
    pub reason: Reason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// An operator asked.
    Planned,
    /// Other nodes lead fewer shards.
    Balance,
    /// Proxies reach other nodes, and none reaches the primary's.
    Unreached,
    /// The primary's disk is slow.
    SlowDisk,
    /// The primary's disk is nearly full.
    FullDisk,
    /// The primary cannot write a checkpoint, so no copy can be made from it.
    NoCheckpoint,
    /// The clock of the primary's machine does not agree with the others.
    WrongClock,
    /// The primary's state is not that of the majority.
    WrongState,
    /// The primary's node is to restart or is drained.
    Maintenance,
    /// Another copy takes the primary's place.
    Leaving,
    /// The leader is still applying its log, and another replica is through with it.
    Behind,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Planned => "an operator asked",
            Self::Balance => "other nodes lead fewer shards",
            Self::Unreached => "no proxy reaches it",
            Self::SlowDisk => "its disk is slow",
            Self::FullDisk => "its disk is full",
            Self::NoCheckpoint => "it cannot write checkpoints",
            Self::WrongClock => "its clock is wrong",
            Self::WrongState => "its state is not the majority's",
            Self::Maintenance => "its node is about to go",
            Self::Leaving => "another replica replaces it",
            Self::Behind => "another replica has applied the log already",
        })
    }
}

/// Why there is no transfer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoTransfer {
    #[error("there is no shard {0:#}")]
    UnknownShard(ShardId),
    #[error("shard {0:#} has no primary now")]
    NoPrimary(ShardId),
    #[error("node {node:#} is primary of shard {shard:#} already")]
    AlreadyPrimary { shard: ShardId, node: NodeId },
    #[error("node {node:#} has no replica of shard {shard:#} that could lead: {reason}")]
    Unfit { shard: ShardId, node: NodeId, reason: &'static str },
    #[error("no other replica of shard {0:#} is alive and caught up")]
    NoCandidate(ShardId),
}

/// When the last transfer was, and since when the cluster is quiet.
#[derive(Debug, Default)]
pub struct Balancer {
    last_move: Option<Duration>,
    /// The instances with a move that is less than [`MOVE_INTERVAL`] ago, and when.
    resting: BTreeMap<InstanceId, Duration>,
    quiet_since: Option<Duration>,
    paused_until: Duration,
    /// Transfers for the sake of balance since there was one.
    tries: usize,
    /// The last term in which each shard was seen to serve, and which the last transfer was to move where.
    terms: BTreeMap<ShardId, u64>,
    moved: Option<(ShardId, NodeId)>,
    /// For each shard whose primary was to be moved away from trouble on the node where it still is.
    tried: BTreeMap<(ShardId, NodeId), Tries>,
    /// When each shard that still does not serve was last to be rescued.
    rescued: BTreeMap<ShardId, Duration>,
}

#[derive(Debug)]
struct Tries {
    last_at: Duration,
    /// The node that is tried, and since when.
    heir: (NodeId, Duration),
    passed_over: Option<NodeId>,
}

impl Tries {
    fn note(&mut self, now: Duration, heir: NodeId) {
        self.last_at = now;
        if heir != self.heir.0 {
            self.heir = (heir, now);
        } else if now >= self.heir.1 + HEIR_TRIED_FOR {
            self.passed_over = Some(heir);
        }
    }
}

impl Balancer {
    /// An operator moves a primary.
    pub fn yield_to_operator(&mut self, now: Duration) {
        self.paused_until = now + OPERATOR_PAUSE;
    }

    /// A transfer that ends a failover whose winner does not come to serve.
    pub fn rescue(&mut self, now: Duration, view: &ClusterView) -> Option<Transfer> {
        self.rescued.retain(|id, _| view.shard(*id).is_some() && view.serving(*id).is_none());
        let rests = |at: Option<&Duration>| at.is_some_and(|at| now < *at + MOVE_INTERVAL);
        let last = |shard| self.rescued.get(&shard).or(self.last_move.as_ref());
        let mut due = view.topology.shards.iter().filter(|shard| !rests(last(shard.id())));
        let next = due.find_map(|shard| away_from_backlog(view, shard))?;
        // One that is refused again and again costs the others no turn.
        if self.rescued.insert(next.shard, now).is_none() {
            self.last_move = Some(now);
        }
        Some(next)
    }

    /// The next transfer, if one is due. `busy`: a failover is under way.
    pub fn next(&mut self, now: Duration, view: &ClusterView, busy: bool) -> Option<Transfer> {
        let watched = view.topology.nodes.iter().filter(|n| !n.heartbeat_addr.is_empty());
        let up = |node: &v1::NodeInfo| view.verdict(node.id()) == Verdict::Up;
        // Who has nothing is missed by nobody.
        let has_changed = self.note_terms(now, view);
        let quiet = !busy
            && !has_changed
            && watched.into_iter().all(|node| up(node) || !view.hosts(node.id()));
        self.quiet_since = quiet.then(|| self.quiet_since.unwrap_or(now));
        if busy {
            return None;
        }
        let rested = self.last_move.is_none_or(|at| now >= at + MOVE_INTERVAL);
        let settled = self
            .quiet_since
            .is_some_and(|since| now >= self.paused_until.max(since + QUIET_BEFORE));
        let waited_for = |t: &Transfer| {
            matches!(t.reason, Reason::Maintenance | Reason::Leaving | Reason::Unreached)
        };
        let name = |transfer: &Transfer| (transfer.shard, transfer.from_node);
        self.tried.retain(|&(shard, from), _| {
            view.shard(shard).is_some() && view.serving(shard).is_none_or(|it| it.node == from)
        });
        // One that is refused again and again goes last; and if it needs no rest itself, it costs the others none.
        self.resting.retain(|_, at| now < *at + MOVE_INTERVAL);
        let instance = |transfer: &Transfer| {
            view.shard(transfer.shard).map_or_default(v1::ShardInfo::instance)
        };
        // No instance stays in trouble for the rest of another.
        let others_rest =
            |it: &Transfer| !self.resting.is_empty() && !self.resting.contains_key(&instance(it));
        let due = away_from_trouble(view).filter(|it| rested || waited_for(it) || others_rest(it));
        let urgent =
            due.min_by_key(|transfer| self.tried.get(&name(transfer)).map(|it| it.last_at));
        let is_repeated = urgent.is_some_and(|it| self.tried.contains_key(&name(&it)));
        let urgent = urgent.map(|transfer| self.try_in_turn(now, view, transfer));
        let next =
            urgent.or_else(|| if settled && rested { self.balance(now, view) } else { None })?;
        if !(is_repeated && waited_for(&next)) {
            self.last_move = Some(now);
            self.resting.insert(instance(&next), now);
        }
        self.moved = Some((next.shard, next.to_node));
        Some(next)
    }

    /// The same transfer, or one to another heir if that has long been tried in vain.
    fn try_in_turn(&mut self, now: Duration, view: &ClusterView, best: Transfer) -> Transfer {
        /// After so long it is another trouble.
        const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);
        let first = || Tries { last_at: now, heir: (best.to_node, now), passed_over: None };
        let tries = self.tried.entry((best.shard, best.from_node)).or_insert_with(first);
        if now > tries.last_at + FORGOTTEN_AFTER {
            *tries = first();
        }
        let other = tries
            .passed_over
            .and_then(|node| out_of_trouble(view, view.shard(best.shard)?, Some(node)));
        let transfer = other.unwrap_or(best);
        tries.note(now, transfer.to_node);
        transfer
    }

    /// Whether a primary has changed by itself. It may have broken off a record, with more of the kind to come.
    fn note_terms(&mut self, now: Duration, view: &ClusterView) -> bool {
        self.terms.retain(|shard, _| view.shard(*shard).is_some());
        let mut has_changed = false;
        for shard in view.topology.shards.iter().map(v1::ShardInfo::id) {
            let Some(Primary { term, node }) = view.serving(shard) else { continue };
            if self.terms.insert(shard, term).is_some_and(|former| former < term) {
                // One that was refused says nothing about a later change.
                let is_recent = self.last_move.is_some_and(|at| now <= at + MOVE_INTERVAL);
                has_changed |= self.moved.take_if(|it| *it == (shard, node) && is_recent).is_none();
            }
        }
        has_changed
    }

    /// Ever more rarely if it leads nowhere: a hand-over that fails may leave its shard without a primary for seconds.
    fn balance(&mut self, now: Duration, view: &ClusterView) -> Option<Transfer> {
        const DOUBLINGS_MAX: usize = 10;
        let Some(next) = towards_balance(view) else {
            self.tries = 0;
            return None;
        };
        self.tries += 1;
        if let Some(in_vain) = self.tries.checked_sub(2 * view.topology.shards.len()) {
            self.paused_until = now + MOVE_INTERVAL * (2 << in_vain.min(DOUBLINGS_MAX));
        }
        Some(next)
    }
}

/// A transfer for an operator; `to_node` 0 means the best replica.
pub fn planned(
    view: &ClusterView,
    shard: ShardId,
    to_node: NodeId,
) -> Result<Transfer, NoTransfer> {
    let info = view.shard(shard).ok_or(NoTransfer::UnknownShard(shard))?;
    let from = view.serving(shard).ok_or(NoTransfer::NoPrimary(shard))?.node;
    if from == to_node {
        return Err(NoTransfer::AlreadyPrimary { shard, node: to_node });
    }
    let chosen = if to_node == NodeId(0) {
        best_target(view, info, from, None).ok_or(NoTransfer::NoCandidate(shard))?
    } else {
        let unfit = |reason| NoTransfer::Unfit { shard, node: to_node, reason };
        let replica = info.replicas.iter().find(|r| r.node() == to_node);
        let replica = replica.ok_or_else(|| unfit("it hosts none"))?;
        check_target(view, info, from, replica).map_err(unfit)?;
        (to_node, replica.raft_id())
    };
    let (to_node, to_raft_id) = chosen;
    Ok(Transfer { shard, from_node: from, to_node, to_raft_id, reason: Reason::Planned })
}

fn check_target(
    view: &ClusterView,
    shard: &v1::ShardInfo,
    from: NodeId,
    replica: &v1::ReplicaInfo,
) -> Result<(), &'static str> {
    if !view.is_live(replica.node()) {
        return Err("the node is down");
    }
    if replica.role() != v1::ReplicaRole::Voter {
        return Err("it does not vote yet");
    }
    let status = view.status_of(shard, replica);
    let status = status.ok_or("it has not started")?;
    if status.stands_still {
        return Err("it cannot apply the log");
    }
    if status.held {
        return Err("it may have lost entries");
    }
    let difference = view.difference(shard).filter(|difference| difference.by_majority);
    if difference.is_some_and(|difference| difference.odd.contains(&replica.raft_id())) {
        return Err("its state is not the majority's");
    }
    let primary = shard.replicas.iter().find(|r| r.node() == from);
    let primary = primary.and_then(|p| view.status(from, shard.id(), RaftId(p.raft_id)));
    let goal = primary.map_or(0, |p| p.last_index);
    if status.last_index + MISSING_ENTRIES_MAX < goal || status.needs_checkpoint {
        return Err("it has not caught up");
    }
    Ok(())
}

/// A new primary serves when it has applied its whole log, and clients wait until then.
fn has_much_to_apply(view: &ClusterView, shard: &v1::ShardInfo, replica: &v1::ReplicaInfo) -> bool {
    let status = view.status_of(shard, replica);
    let is_late = |s: &v1::ReplicaStatus| s.applies_late;
    status.is_some_and(|s| s.applied_index + LAG_ENTRIES_MAX < s.commit_index || is_late(s))
}

/// The fit replica with the most applied entries on the node that leads the fewest shards; one in trouble
/// or with much to apply only if there is no other.
fn best_target(
    view: &ClusterView,
    shard: &v1::ShardInfo,
    from: NodeId,
    passed_over: Option<NodeId>,
) -> Option<(NodeId, RaftId)> {
    let leads = primaries(view);
    let fit = shard
        .replicas
        .iter()
        .filter(|r| Some(r.node()) != passed_over)
        .filter(|r| r.node() != from && check_target(view, shard, from, r).is_ok());
    let best = fit.min_by_key(|r| {
        let applied = view.status_of(shard, r).map_or(0, |s| s.applied_index);
        let troubled = trouble(view, r.node())
            .map(|trouble| (is_left_at_once(trouble), trouble != Reason::NoCheckpoint));
        let leads = leads.get(&r.node()).copied().unwrap_or(0);
        // Where all are in trouble, a drained one with room ends that of the full ones too.
        let gives_copy = is_short(view, from) && is_drained_source(view, shard, r.node());
        let is_late = has_much_to_apply(view, shard, r);
        (troubled, !gives_copy, is_late, leads, std::cmp::Reverse(applied), r.node)
    });
    best.map(|r| (r.node(), r.raft_id()))
}

/// How many shards each live node leads.
fn primaries(view: &ClusterView) -> BTreeMap<NodeId, u32> {
    let live = view.nodes.keys().filter(|node| view.is_live(**node));
    let mut leads: BTreeMap<NodeId, u32> = live.map(|node| (*node, 0)).collect();
    for shard in &view.topology.shards {
        if let Some(primary) = view.serving(shard.id()) {
            *leads.entry(primary.node).or_default() += 1;
        }
    }
    leads
}

fn towards_balance(view: &ClusterView) -> Option<Transfer> {
    let leads = primaries(view);
    let syncs_quickly = |node| {
        view.nodes
            .get(&node)
            .is_none_or(|it| it.fsync_latency.max(it.background_sync) < BALANCE_FSYNC_MAX)
    };
    let mut moves = Vec::new();
    for shard in &view.topology.shards {
        let Some(primary) = view.serving(shard.id()) else { continue };
        for replica in &shard.replicas {
            let (most, least) = (leads.get(&primary.node)?, leads.get(&replica.node()));
            let gain = most.saturating_sub(*least.unwrap_or(most));
            // A difference of one would only move the difference.
            if gain >= 2
                && [primary.node, replica.node()].into_iter().all(syncs_quickly)
                && trouble(view, replica.node()).is_none()
                && !has_much_to_apply(view, shard, replica)
                && check_target(view, shard, primary.node, replica).is_ok()
            {
                moves.push((std::cmp::Reverse(gain), shard.id, primary.node, replica));
            }
        }
    }
    let best = moves.into_iter().min_by_key(|(gain, shard, _, r)| (*gain, *shard, r.node));
    best.map(|(_, shard, from_node, replica)| Transfer {
        shard: ShardId(shard),
        from_node,
        to_node: replica.node(),
        to_raft_id: replica.raft_id(),
        reason: Reason::Balance,
    })
}

fn away_from_trouble(view: &ClusterView) -> impl Iterator<Item = Transfer> {
    view.topology.shards.iter().filter_map(|shard| out_of_trouble(view, shard, None))
}

fn out_of_trouble(
    view: &ClusterView,
    shard: &v1::ShardInfo,
    passed_over: Option<NodeId>,
) -> Option<Transfer> {
    let from_node = view.serving(shard.id())?.node;
    let from = shard.replicas.iter().find(|r| r.node() == from_node)?;
    let odd = view.difference(shard).map_or_default(|difference| difference.odd);
    let wrong = odd.contains(&RaftId(from.raft_id)).then_some(Reason::WrongState);
    let leaves = (from.role() == v1::ReplicaRole::Leaving).then_some(Reason::Leaving);
    let reason = wrong.or(leaves).or_else(|| trouble(view, from_node))?;
    let target = best_target(view, shard, from_node, passed_over);
    let fit = |node| match reason {
        Reason::WrongState | Reason::Leaving => true,
        // A drain ends with a new copy, which only a primary with room for a checkpoint can give.
        _ if is_drained_source(view, shard, from_node) && is_short(view, node) => false,
        _ if is_drained_source(view, shard, node) && is_short(view, from_node) => true,
        // It goes, whatever is wrong with the others.
        Reason::Maintenance => trouble(view, node) != Some(Reason::Maintenance),
        // Any is better, but for one that hands over at once.
        Reason::Unreached => trouble(view, node).is_none_or(|trouble| !is_left_at_once(trouble)),
        Reason::NoCheckpoint => trouble(view, node).is_none(),
        // Clients notice these, and not that one.
        _ => trouble(view, node).is_none_or(|trouble| trouble == Reason::NoCheckpoint),
    };
    let (to_node, to_raft_id) = target.filter(|t| fit(t.0) && !odd.contains(&t.1))?;
    Some(Transfer { shard: shard.id(), from_node, to_node, to_raft_id, reason })
}

fn away_from_backlog(view: &ClusterView, shard: &v1::ShardInfo) -> Option<Transfer> {
    let (from_node, leader) = view.leading(shard.id())?;
    if leader.serving || leader.stands_still || !leader.applies_late {
        return None;
    }
    let (to, _) = view.live_voters(shard).find(|(replica, status)| {
        status.applied_index >= leader.commit_index
            && check_target(view, shard, from_node, replica).is_ok()
    })?;
    let (to_node, to_raft_id) = (to.node(), to.raft_id());
    Some(Transfer { shard: shard.id(), from_node, to_node, to_raft_id, reason: Reason::Behind })
}

/// Whether a node is drained, and could serve and give the copy that is to take its place.
fn is_drained_source(view: &ClusterView, shard: &v1::ShardInfo, node: NodeId) -> bool {
    let topology = &view.topology;
    let is_able = |known: &NodeView| {
        !known.short_of_room
            && !known.is_unreached()
            && !known.replicas.iter().any(|it| it.shard == shard.id && it.fails_checkpoints)
    };
    topology.nodes.iter().any(|it| it.id() == node && it.duty() == v1::NodeDuty::Drained)
        && view.nodes.get(&node).is_some_and(is_able)
        // One too many goes without a successor.
        && topology.spec_of(shard.instance()).is_none_or(|spec| places(shard).count() <= spec.replicas as usize)
}

fn is_short(view: &ClusterView, node: NodeId) -> bool {
    view.nodes.get(&node).is_some_and(|known| known.short_of_room)
}

/// A primary that comes to such a node does not stay there.
fn is_left_at_once(trouble: Reason) -> bool {
    matches!(trouble, Reason::Unreached | Reason::Maintenance | Reason::FullDisk)
}

/// Why a node should not lead if another can.
fn trouble(view: &ClusterView, node: NodeId) -> Option<Reason> {
    let info = view.topology.nodes.iter().find(|info| info.id() == node)?;
    if info.duty() != v1::NodeDuty::Serves {
        return Some(Reason::Maintenance);
    }
    let known = view.nodes.get(&node)?;
    if known.is_unreached() {
        return Some(Reason::Unreached);
    }
    if known.fsync_latency >= SLOW_FSYNC {
        return Some(Reason::SlowDisk);
    }
    if known.short_of_room {
        return Some(Reason::FullDisk);
    }
    if known.has_wrong_clock() {
        return Some(Reason::WrongClock);
    }
    known.replicas.iter().any(|status| status.fails_checkpoints).then_some(Reason::NoCheckpoint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::view::testing::*;

    /// Three shards, all led by node 1.
    fn unbalanced() -> ClusterView {
        let mut view = three_nodes();
        let topology = topology_mut(&mut view);
        for node in &mut topology.nodes {
            node.heartbeat_addr = "127.0.0.1:1".to_owned();
        }
        for id in [2, 3] {
            let shard = v1::ShardInfo { id, ..topology.shards[0].clone() };
            topology.shards.push(shard);
        }
        for node in view.nodes.values_mut() {
            for shard in [2, 3] {
                let status = v1::ReplicaStatus { shard, ..node.replicas[0].clone() };
                node.replicas.push(status);
            }
        }
        view
    }

    #[test]
    fn balance_waits_for_a_replica_that_has_much_to_apply() {
        let mut view = unbalanced();
        let mut lag = |node| {
            for status in &mut view.nodes.get_mut(&NodeId(node)).unwrap().replicas {
                status.commit_index = status.applied_index + LAG_ENTRIES_MAX + 1;
            }
            towards_balance(&view).map(|transfer| transfer.to_node)
        };
        assert_eq!(lag(2), Some(NodeId(3)));
        assert_eq!(lag(3), None);
    }

    #[test]
    fn balance_waits_for_a_replica_that_is_at_slow_entries() {
        let mut view = unbalanced();
        for node in [2, 3].map(NodeId) {
            let replicas = &mut view.nodes.get_mut(&node).unwrap().replicas;
            replicas.iter_mut().for_each(|status| status.applies_late = true);
        }
        assert_eq!(towards_balance(&view), None);
    }

    #[test]
    fn balance_waits_after_a_change_of_primary_that_it_has_not_ordered() {
        for (is_heir, next_s) in [(true, 15), (false, 22)] {
            let (mut view, mut balancer) = (unbalanced(), Balancer::default());
            let second = Duration::from_secs(1);
            assert_eq!(balancer.next(Duration::ZERO, &view, false), None);
            let Transfer { shard, to_node, from_node, .. } =
                balancer.next(10 * second, &view, false).unwrap();
            let node = view.nodes.get_mut(if is_heir { &to_node } else { &from_node }).unwrap();
            let status = node.replicas.iter_mut().find(|it| it.shard() == shard).unwrap();
            (status.term, status.role) = (status.term + 1, v1::RaftRole::Leader.into());
            status.serving = true;
            let next = (11..30).find(|at| balancer.next(*at * second, &view, false).is_some());
            assert_eq!(next, Some(next_s));
        }
    }

    #[test]
    fn primaries_are_spread_after_a_quiet_while_and_one_at_a_time() {
        let view = unbalanced();
        let mut balancer = Balancer::default();
        assert_eq!(balancer.next(ms(0), &view, false), None);
        assert_eq!(balancer.next(ms(9_999), &view, false), None);
        let first = balancer.next(ms(10_000), &view, false).unwrap();
        assert_eq!((first.shard.0, first.from_node.0, first.to_node.0), (1, 1, 2));
        assert_eq!(balancer.next(ms(14_999), &view, false), None);
        assert!(balancer.next(ms(15_000), &view, false).is_some());
    }

    #[test]
    fn what_an_operator_did_is_not_undone_at_once() {
        let (view, mut balancer) = (unbalanced(), Balancer::default());
        balancer.next(ms(0), &view, false);
        balancer.yield_to_operator(ms(10_000));
        assert_eq!(balancer.next(ms(609_000), &view, false), None);
        assert!(balancer.next(ms(610_000), &view, false).is_some());
    }

    #[test]
    fn a_failover_or_a_dead_node_starts_the_quiet_time_again() {
        let mut view = unbalanced();
        let mut balancer = Balancer::default();
        balancer.next(ms(0), &view, false);
        balancer.next(ms(9_000), &view, true);
        assert_eq!(balancer.next(ms(10_000), &view, false), None);
        verdict(&mut view, 3, Verdict::SubjectivelyDown);
        assert_eq!(balancer.next(ms(25_000), &view, false), None);
    }

    #[test]
    fn one_shard_is_left_where_it_is() {
        let view = three_nodes();
        assert_eq!(towards_balance(&view), None);
    }

    #[test]
    fn a_replica_that_lags_gets_nothing() {
        let mut view = unbalanced();
        for node in [2, 3] {
            for status in &mut view.nodes.get_mut(&NodeId(node)).unwrap().replicas {
                status.last_index = 0;
            }
        }
        let lead_by = |view: &mut ClusterView, entries| {
            for status in &mut view.nodes.get_mut(&NodeId(1)).unwrap().replicas {
                status.last_index = entries;
            }
        };
        lead_by(&mut view, 750);
        assert!(
            planned(&view, ShardId(1), NodeId(2)).is_ok(),
            "a busy shard's reports are so far apart"
        );
        lead_by(&mut view, 1025);
        assert_eq!(towards_balance(&view), None);
        let lag = NoTransfer::Unfit {
            shard: ShardId(1),
            node: NodeId(2),
            reason: "it has not caught up",
        };
        assert_eq!(planned(&view, ShardId(1), NodeId(2)), Err(lag));
        assert_eq!(planned(&view, ShardId(1), NodeId(0)), Err(NoTransfer::NoCandidate(ShardId(1))));
    }

    #[test]
    fn operators_are_told_what_is_wrong() {
        let view = three_nodes();
        assert_eq!(
            planned(&view, ShardId(9), NodeId(0)),
            Err(NoTransfer::UnknownShard(ShardId(9)))
        );
        let already = NoTransfer::AlreadyPrimary { shard: ShardId(1), node: NodeId(1) };
        assert_eq!(planned(&view, ShardId(1), NodeId(1)), Err(already));
        let none =
            NoTransfer::Unfit { shard: ShardId(1), node: NodeId(9), reason: "it hosts none" };
        assert_eq!(planned(&view, ShardId(1), NodeId(9)), Err(none));
        assert_eq!(planned(&view, ShardId(1), NodeId(3)).map(|t| t.to_raft_id.0), Ok(13));
    }

    #[test]
    fn a_slow_disk_is_left_at_once() {
        let mut view = three_nodes();
        view.nodes.get_mut(&NodeId(1)).unwrap().fsync_latency = SLOW_FSYNC;
        let next = Balancer::default().next(ms(0), &view, false).unwrap();
        assert_eq!((next.from_node.0, next.reason), (1, Reason::SlowDisk));
    }

    #[test]
    fn balance_waits_while_disks_are_slow() {
        let mut view = unbalanced();
        view.nodes.values_mut().for_each(|node| node.background_sync = ms(900));
        assert_eq!(towards_balance(&view), None);
    }

    #[test]
    fn a_full_disk_is_left_and_not_come_back_to() {
        let mut view = unbalanced();
        view.nodes.get_mut(&NodeId(2)).unwrap().short_of_room = true;
        assert_eq!(towards_balance(&view).map(|transfer| transfer.to_node.0), Some(3));
        view.nodes.get_mut(&NodeId(1)).unwrap().short_of_room = true;
        let next = Balancer::default().next(ms(0), &view, false).unwrap();
        assert_eq!((next.from_node.0, next.to_node.0, next.reason), (1, 3, Reason::FullDisk));
    }

    #[test]
    fn of_three_copies_a_drained_one_leads_if_both_others_are_short() {
        let mut view = three_nodes();
        topology_mut(&mut view).spec.get_or_insert_default().replicas = 3;
        topology_mut(&mut view).nodes[2].duty = v1::NodeDuty::Drained.into();
        for node in [1, 2] {
            view.nodes.get_mut(&NodeId(node)).unwrap().short_of_room = true;
        }
        assert_eq!(away_from_trouble(&view).next().map(|it| it.to_node.0), Some(3));
    }

    #[test]
    fn a_drained_node_leads_rather_than_one_without_room() {
        for (drained, short, to) in [
            (&[1][..], &[][..], Some(2)),
            (&[1], &[2], None),
            (&[1, 2], &[2], None),
            (&[2], &[1], Some(2)),
            (&[1, 2], &[1], Some(2)),
            (&[2], &[1, 2], None),
            (&[1], &[1, 2], Some(2)),
        ] {
            let mut view = three_nodes();
            topology_mut(&mut view).shards[0].replicas.truncate(2);
            topology_mut(&mut view).spec.get_or_insert_default().replicas = 2;
            for node in drained {
                topology_mut(&mut view).nodes[node - 1].duty = v1::NodeDuty::Drained.into();
            }
            for node in short {
                view.nodes.get_mut(&NodeId(*node)).unwrap().short_of_room = true;
            }
            let next = away_from_trouble(&view).next();
            assert_eq!(next.map(|it| it.to_node.0), to, "{drained:?} {short:?}");
            if drained == [1] {
                let mut fewer = view.clone();
                topology_mut(&mut fewer).spec.get_or_insert_default().replicas = 1;
                status_mut(&mut view, 1).fails_checkpoints = true;
                assert!([view, fewer].iter().all(|view| away_from_trouble(view).count() == 1));
            }
        }
    }

    #[test]
    fn a_balance_that_does_not_come_is_tried_ever_more_rarely() {
        let (mut balancer, view) = (Balancer::default(), unbalanced());
        let tries = (0..3600).filter_map(|second| balancer.next(ms(second * 1000), &view, false));
        assert!((10..20).contains(&tries.count()));
    }

    #[test]
    fn a_node_that_no_proxy_reaches_hands_over() {
        for (links, to) in [
            ([Some(0), Some(0), Some(2)], Some(3)),
            ([Some(1), Some(2), Some(2)], None),
            // No proxy runs.
            ([Some(0); 3], None),
        ] {
            let mut view = three_nodes();
            for second in 1..=5 {
                assert_eq!(away_from_trouble(&view).next(), None, "proxies may be dialing");
                for (node, links) in (1..).zip(links) {
                    view.heartbeat(ms(second * 1000), v1::HeartbeatReply { links, ..reply(node) });
                }
            }
            assert_eq!(away_from_trouble(&view).next().map(|it| it.to_node.0), to, "{links:?}");
            assert_eq!(view.nodes[&NodeId(1)].is_unlinked(), links[0] == Some(0), "{links:?}");
        }
    }

    #[test]
    fn who_cannot_write_checkpoints_leads_only_if_the_others_are_no_better() {
        let mut view = three_nodes();
        let next = |view: &ClusterView| away_from_trouble(view).next().map(|t| t.to_node.0);
        for (node, to) in [(1, Some(2)), (2, Some(3)), (3, None)] {
            status_mut(&mut view, node).fails_checkpoints = true;
            assert_eq!(next(&view), to);
        }
        for node in [1, 2] {
            view.nodes.get_mut(&NodeId(node)).unwrap().short_of_room = true;
        }
        assert_eq!(next(&view), Some(3));
    }

    #[test]
    fn a_node_that_is_to_go_hands_all_over_without_a_pause_and_gets_nothing_back() {
        let mut view = unbalanced();
        topology_mut(&mut view).nodes[0].duty = v1::NodeDuty::Restarts.into();
        let mut balancer = Balancer::default();
        for shard in 1..=3 {
            let next = balancer.next(ms(0), &view, false).unwrap();
            assert_eq!((next.shard.0, next.reason), (shard, Reason::Maintenance));
            let of = shard as usize - 1;
            view.nodes.get_mut(&NodeId(1)).unwrap().replicas[of].serving = false;
            let status = &mut view.nodes.get_mut(&next.to_node).unwrap().replicas[of];
            (status.serving, status.role) = (true, v1::RaftRole::Leader.into());
        }
        assert_eq!(balancer.next(ms(99_000), &view, false), None);
        assert_eq!(balancer.next(ms(199_000), &view, false), None);
    }

    #[test]
    fn a_hand_over_that_is_always_refused_keeps_no_other_from_being_tried() {
        let mut view = unbalanced();
        topology_mut(&mut view).nodes[0].duty = v1::NodeDuty::Restarts.into();
        let mut balancer = Balancer::default();
        let tried =
            [0, 1, 2, 3, 4].map(|n| balancer.next(ms(2000 * n), &view, false).unwrap().shard.0);
        assert_eq!(tried, [1, 2, 3, 1, 2]);
        assert_eq!(balancer.last_move, Some(ms(4000)));
    }

    #[test]
    fn an_heir_that_does_not_take_over_is_not_the_only_one_that_is_tried() {
        let (mut view, mut balancer) = (three_nodes(), Balancer::default());
        topology_mut(&mut view).nodes[0].duty = v1::NodeDuty::Restarts.into();
        let heir = |n: u64| balancer.next(ms(2000 * n), &view, false).unwrap().to_node.0;
        assert_eq!([0, 1, 2, 3, 4, 5, 6, 8, 99].map(heir), [2, 2, 2, 3, 3, 3, 2, 2, 2]);
    }

    #[test]
    fn a_node_with_a_wrong_clock_leads_only_if_no_other_can() {
        let mut view = unbalanced();
        let set = |view: &mut ClusterView, node, ms| {
            view.nodes.get_mut(&node).unwrap().clock_ahead_ms = ms;
        };
        set(&mut view, NodeId(1), -86_400_000);
        set(&mut view, NodeId(2), 501);
        let next = Balancer::default().next(ms(0), &view, false).unwrap();
        assert_eq!((next.from_node.0, next.to_node.0, next.reason), (1, 3, Reason::WrongClock));
        set(&mut view, NodeId(3), 7_000);
        assert_eq!(Balancer::default().next(ms(0), &view, false), None);
    }

    #[test]
    fn nothing_is_handed_to_who_cannot_apply_the_log() {
        let mut view = three_nodes();
        (2..=3).for_each(|node| status_mut(&mut view, node).stands_still = true);
        let shard = ShardId(SHARD);
        assert_eq!(planned(&view, shard, NodeId(0)), Err(NoTransfer::NoCandidate(shard)));
    }

    #[test]
    fn a_leader_that_is_far_from_serving_hands_over_to_who_is_ready() {
        let (mut view, mut balancer) = (three_nodes(), Balancer::default());
        let leader = status_mut(&mut view, 1);
        (leader.serving, leader.commit_index) = (false, 90_000);
        status_mut(&mut view, 3).applied_index = 90_000;
        assert_eq!(balancer.rescue(ms(0), &view), None);
        status_mut(&mut view, 1).applies_late = true;
        assert_eq!(balancer.rescue(ms(0), &view).map(|it| it.to_node), Some(NodeId(3)));
        assert_eq!([4999, 5000].map(|at| balancer.rescue(ms(at), &view).is_some()), [false, true]);
        assert_eq!(balancer.last_move, Some(ms(0)), "others have their turns meanwhile");
    }
}
