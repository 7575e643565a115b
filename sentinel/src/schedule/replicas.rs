//! How many copies each shard has, and on which nodes: the place of a node that stays away goes to a spare,
//! drained nodes are emptied, and copies come and go when an operator wants another number of them.
//!
//! Whatever the reason, a copy moves in the same steps: a reserve is made on another node, and when it has
//! caught up it takes a place ([`crate::metadata::replicas`] records that, [`super::membership`] has the group follow).
//! A reserve does not change who votes, so copying begins early and the vote moves late: a node that is back
//! before costs no more than some traffic.

use holdfast_proto::ids::{NodeId, RaftId, ShardId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_proto::v1;
use holdfast_proto::v1::{NodeDuty, ReplicaRole};

use super::allocator::{self, Traffic};
use super::drains::Drains;
use super::overcommit::{Crowding, keeps_zones};
use super::roll_call::RollCalls;
use crate::failover::recovery::memberships;
use crate::health::verdict::Verdict;
use crate::health::view::{ClusterView, is_left_out, quorum};
use crate::metadata::Command;
use crate::metadata::command::{
    AddReserve, DropReserve, GiveUpPlace, RecordEvent, ReturnPlace, SetDuty, TakePlace,
};
use crate::metadata::replicas::{
    heir_and_leaver, is_changing, is_changing_besides, only_leaver, places,
};

/// A node that said that it restarts is expected back for so long.
pub const RESTART_MAX: Duration = Duration::from_secs(600);
/// Copies move to a better zone when all nodes have been up for so long.
const QUIET_BEFORE: Duration = Duration::from_secs(60);
/// A move waits so long for a store that is slow.
const ARCHIVE_WAIT_MAX: Duration = Duration::from_secs(120);
/// The same while the shard lacks a copy.
const ARCHIVE_WAIT_SHORT: Duration = Duration::from_secs(5);
/// A leader that looks later than this has slept: it does not know how long others were away.
const SLEPT_AFTER: Duration = Duration::from_secs(3);

/// Nodes that are found down within this time have gone for one reason.
const TOGETHER: Duration = Duration::from_secs(10);

/// Of the leading sentinel.
#[derive(Debug, Default)]
pub struct Copies {
    /// Nodes that are down, and since when.
    away: BTreeMap<NodeId, Duration>,
    /// Those of them that have said that they restart.
    expected: Vec<NodeId>,
    /// Nodes that are up and about to restart, and since when.
    restarting: BTreeMap<NodeId, Duration>,
    quiet_since: Option<Duration>,
    /// The same but for crowded nodes, which may be killed again and again until they are relieved.
    calm_since: Option<Duration>,
    looked_at: Duration,
    /// Since when so many are away that nobody is replaced.
    outage_since: Option<Duration>,
    /// Those of `away` that were waited for anew at the end of one. Only once: another node may come and go for good.
    waited_anew: BTreeSet<NodeId>,
    /// Too many nodes are away, and operators have been told.
    alarmed: bool,
    /// What is being done about each shard, or waited for.
    progress: BTreeMap<ShardId, String>,
    /// For reserves: up to which entry the log is to be archived, and since when that is waited for.
    archive_waits: BTreeMap<RaftId, (u64, Duration)>,
    pub(super) learning: allocator::Learning,
    pub(super) roll_calls: RollCalls,
    drains: Drains,
}

/// Why a shard's copies are not as they should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Need {
    /// There is one too many.
    Fewer,
    /// This replica's node stays away.
    Replace { raft_id: RaftId, node: NodeId, vote_at: Duration },
    /// This replica's node is drained.
    Drain { raft_id: RaftId, node: NodeId },
    /// There is one too few.
    More,
    /// This replica shares a zone with another one, and could have its own.
    Spread { raft_id: RaftId },
    /// This replica's node is [crowded](super::overcommit), and another one would not be.
    Relieve { raft_id: RaftId },
    /// No copy is on a node that can make backups, and this one could be.
    Store { raft_id: RaftId },
}

/// What comes next for a shard.
enum Next {
    Nothing,
    Change(Box<Command>, String),
    Wait(String),
}

/// One look at the cluster.
struct Round<'a> {
    now: Duration,
    view: &'a ClusterView,
    away: &'a BTreeMap<NodeId, Duration>,
    copy_after: Duration,
    vote_after: Duration,
    /// Why nobody is replaced.
    outage: Option<String>,
    settled: bool,
    crowding: Crowding,
    relief: Option<(ShardId, RaftId)>,
    traffic: Traffic,
    learning: &'a allocator::Learning,
    roll_calls: &'a mut RollCalls,
    archive_waits: &'a mut BTreeMap<RaftId, (u64, Duration)>,
    /// Where copies are given up in this round.
    relieved: Vec<NodeId>,
}

impl Copies {
    /// Up to which entry the log is to be archived before a reserve takes its place.
    pub fn awaited_in_archive(&self) -> BTreeMap<RaftId, u64> {
        self.archive_waits.iter().map(|(reserve, (index, _))| (*reserve, *index)).collect()
    }

    /// The changes that are due.
    pub fn next(&mut self, now: Duration, view: &ClusterView) -> Vec<Command> {
        let renewals = self.drains.renewals(&view.topology);
        if !renewals.is_empty() {
            return renewals;
        }
        let settings = view.topology.settings();
        let crowding = Crowding::of(&view.topology);
        self.look(now, view, &crowding);
        let mut changes: Vec<Command> = self.end_restarts(now, view).collect();
        let lasts = |since: Option<Duration>| since.is_some_and(|it| now >= it + QUIET_BEFORE);
        let may_relieve = lasts(self.calm_since) && self.outage_since.is_none();
        let replicas = || view.topology.shards.iter().flat_map(|shard| &shard.replicas);
        self.archive_waits.retain(|id, _| {
            replicas().any(|it| it.raft_id() == *id && it.role() == ReplicaRole::Reserve)
        });
        let mut round = Round {
            now,
            view,
            away: &self.away,
            copy_after: Duration::from_secs(settings.replace_copy_after),
            vote_after: Duration::from_secs(settings.replace_vote_after),
            outage: outage(view, &self.away),
            settled: lasts(self.quiet_since),
            relief: crowding.relief(view, may_relieve.then_some(now.as_secs())),
            crowding,
            traffic: self.learning.traffic(now, view),
            learning: &self.learning,
            roll_calls: &mut self.roll_calls,
            archive_waits: &mut self.archive_waits,
            relieved: Vec::new(),
        };
        self.progress.clear();
        let mut held_up = false;
        for shard in &view.topology.shards {
            held_up |= round.outage.is_some() && round.is_missed(shard);
            match round.next(shard) {
                Next::Nothing => {}
                Next::Wait(why) => drop(self.progress.insert(shard.id(), why)),
                Next::Change(command, what) => {
                    changes.push(*command);
                    self.progress.insert(shard.id(), what);
                }
            }
        }
        if held_up && !self.alarmed {
            let outage = round.outage.unwrap_or_default();
            let text = format!(
                "{outage}: nothing is replaced until some are back, or removed with `holdfast node remove`"
            );
            tracing::error!(text);
            let (kind, shard, node) = ("many-nodes-away".to_owned(), 0, 0);
            changes.push(Command::RecordEvent(RecordEvent { kind, shard, node, text }));
        }
        self.alarmed = held_up;
        changes
    }

    /// For operators.
    pub fn report(&self, view: &ClusterView) -> Vec<v1::ShardCopies> {
        let wanted = view.topology.spec.as_ref().map_or(0, |spec| spec.replicas);
        let of_shard = |shard: &v1::ShardInfo| {
            let votes = |r: &&v1::ReplicaInfo| {
                [ReplicaRole::Voter, ReplicaRole::Leaving].contains(&r.role())
            };
            let there =
                shard.replicas.iter().filter(votes).filter(|r| view.has_caught_up(shard, r));
            v1::ShardCopies {
                shard: shard.id,
                there: there.count() as u32,
                wanted,
                progress: self.progress.get(&shard.id()).cloned().unwrap_or_default(),
            }
        };
        view.topology.shards.iter().map(of_shard).collect()
    }

    fn look(&mut self, now: Duration, view: &ClusterView, crowding: &Crowding) {
        if now > std::mem::replace(&mut self.looked_at, now) + SLEPT_AFTER {
            self.away.clear();
            (self.quiet_since, self.calm_since) = (None, None);
        }
        let nodes = || view.topology.nodes.iter().filter(|node| !node.heartbeat_addr.is_empty());
        self.away.retain(|id, _| {
            nodes().any(|node| node.id() == *id) && view.verdict(*id) != Verdict::Up
        });
        for node in nodes().filter(|node| view.verdict(node.id()).is_down()) {
            self.away.entry(node.id()).or_insert(now);
        }
        let expected = nodes().filter(|node| node.duty() == NodeDuty::Restarts).map(|it| it.id());
        let expected = expected.filter(|id| self.away.contains_key(id)).collect();
        // It registers, which ends that duty, some time before it is heard.
        for id in std::mem::replace(&mut self.expected, expected) {
            if !self.expected.contains(&id) {
                self.away.entry(id).and_modify(|since| *since = now);
            }
        }
        if outage(view, &self.away).is_some() {
            self.outage_since.get_or_insert(now);
        } else if let Some(began) = self.outage_since.take() {
            // Those that went with the first to be back may still boot.
            for (id, since) in &mut self.away {
                if *since + TOGETHER >= began && self.waited_anew.insert(*id) {
                    *since = now;
                }
            }
        }
        self.waited_anew.retain(|id| self.away.contains_key(id));
        let is_missed = |id: &NodeId| view.verdict(*id) != Verdict::Up && view.hosts(*id);
        let missed: Vec<_> = nodes().map(v1::NodeInfo::id).filter(is_missed).collect();
        self.quiet_since = missed.is_empty().then(|| self.quiet_since.unwrap_or(now));
        let calm = missed.iter().all(|id| crowding.is_crowded(*id));
        self.calm_since = calm.then(|| self.calm_since.unwrap_or(now));
    }

    /// Who said that it restarts, and did not, takes part in everything again.
    fn end_restarts(&mut self, now: Duration, view: &ClusterView) -> impl Iterator<Item = Command> {
        let restarts = |node: &&v1::NodeInfo| {
            node.duty() == NodeDuty::Restarts && view.verdict(node.id()) == Verdict::Up
        };
        let there: Vec<NodeId> =
            view.topology.nodes.iter().filter(restarts).map(|node| node.id()).collect();
        self.restarting.retain(|id, _| there.contains(id));
        for id in there {
            self.restarting.entry(id).or_insert(now);
        }
        let over = self.restarting.iter().filter(move |(_, since)| now >= **since + RESTART_MAX);
        over.map(|(node, _)| {
            let (node, duty, incarnation) = (*node, NodeDuty::Serves.into(), 0);
            Command::SetDuty(SetDuty { node: node.0, duty, incarnation })
        })
    }
}

/// Whether so much is away that it is rather the network, or the power of a building: copying everything
/// elsewhere would be worse than waiting. Of nodes that are away only those count that host something; a zone
/// of one node is just that node.
fn outage(view: &ClusterView, away: &BTreeMap<NodeId, Duration>) -> Option<String> {
    let mut zones: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for node in view.topology.nodes.iter().filter(|node| !node.heartbeat_addr.is_empty()) {
        let is_away = away.contains_key(&node.id());
        if !is_away || view.hosts(node.id()) {
            let (missing, all) = zones.entry(&node.zone).or_default();
            (*missing, *all) = (*missing + usize::from(is_away), *all + 1);
        }
    }
    let (missing, all) = zones.values().fold((0, 0), |sum, zone| (sum.0 + zone.0, sum.1 + zone.1));
    if 3 * missing > all {
        return Some(format!("{missing} of {all} nodes are away"));
    }
    let is_silent = |(_, (missing, all)): &(&&str, &(usize, usize))| missing == all && *all > 1;
    let silent = zones.iter().find(is_silent).filter(|_| zones.len() > 1)?;
    Some(format!("all nodes of zone {} are away", silent.0))
}

impl Round<'_> {
    fn next(&mut self, shard: &v1::ShardInfo) -> Next {
        let kept = self.give_back(shard).or_else(|| self.keep_leaver(shard));
        if let Some(next) = kept.or_else(|| self.give_up_unmade(shard)) {
            return next;
        }
        let reserve = shard.replicas.iter().find(|r| r.role() == ReplicaRole::Reserve);
        let need = self.need(shard, reserve);
        match (need, reserve) {
            (None, None) => self.expected(shard),
            (None | Some(Need::Fewer), Some(reserve)) => self.drop_reserve(shard, reserve, need),
            (Some(Need::Fewer), None) => self.give_up(shard),
            (Some(need), None) => self.begin(shard, need),
            (Some(need), Some(reserve)) => self.go_on(shard, need, reserve),
        }
    }

    fn node(&self, id: NodeId) -> Option<&v1::NodeInfo> {
        self.view.topology.nodes.iter().find(|node| node.id() == id)
    }

    fn is_gone(&self, id: NodeId) -> bool {
        self.node(id).is_none_or(|node| node.heartbeat_addr.is_empty())
    }

    fn duty(&self, id: NodeId) -> NodeDuty {
        self.node(id).map_or(NodeDuty::Serves, v1::NodeInfo::duty)
    }

    /// From when on a node that is away is replaced: by a reserve, and for good.
    fn patience(&self, node: NodeId) -> Option<(Duration, Duration)> {
        let since = *self.away.get(&node)?;
        Some(match self.duty(node) {
            NodeDuty::Restarts => (since + RESTART_MAX, since + RESTART_MAX),
            _ => (since + self.copy_after, since + self.vote_after.max(self.copy_after)),
        })
    }

    /// A place whose node is away for long enough.
    fn is_missed(&self, shard: &v1::ShardInfo) -> bool {
        places(shard)
            .any(|r| self.patience(r.node()).is_some_and(|(copy_at, _)| self.now >= copy_at))
    }

    fn need(&self, shard: &v1::ShardInfo, reserve: Option<&v1::ReplicaInfo>) -> Option<Need> {
        let wanted = self.view.topology.spec.as_ref().map_or(0, |spec| spec.replicas) as usize;
        // A copy that never will vote, and could not be given up, is replaced first.
        let is_unmade = |r: &v1::ReplicaInfo| {
            r.role() == ReplicaRole::Learner
                && (self.is_gone(r.node()) || self.patience(r.node()).is_some())
        };
        if places(shard).count() > wanted && wanted > 0 && !places(shard).any(is_unmade) {
            return Some(Need::Fewer);
        }
        let replace = |replica: &v1::ReplicaInfo| {
            let (raft_id, node) = (replica.raft_id, replica.node);
            if self.is_gone(NodeId(node)) {
                // Without a reserve another learner takes the place at once.
                return reserve.map(|_| Need::Replace {
                    raft_id: RaftId(raft_id),
                    node: NodeId(node),
                    vote_at: self.now,
                });
            }
            let (copy_at, vote_at) =
                self.patience(NodeId(node)).filter(|_| self.outage.is_none())?;
            (self.now >= copy_at).then_some(Need::Replace {
                raft_id: RaftId(raft_id),
                node: NodeId(node),
                vote_at,
            })
        };
        let drain = |replica: &v1::ReplicaInfo| {
            let (raft_id, node) = (replica.raft_id, replica.node);
            (self.duty(NodeId(node)) == NodeDuty::Drained)
                .then_some(Need::Drain { raft_id: RaftId(raft_id), node: NodeId(node) })
        };
        let more = || (places(shard).count() < wanted).then_some(Need::More);
        let spread = || {
            let raft_id = allocator::better_zone(self.view, shard, reserve)?.raft_id;
            (self.settled && !is_changing(shard))
                .then_some(Need::Spread { raft_id: RaftId(raft_id) })
        };
        let relieve = || {
            let (_, raft_id) = self.relief.filter(|(id, _)| *id == shard.id())?;
            Some(Need::Relieve { raft_id })
        };
        let store = || {
            let is_due = self.settled && !is_changing(shard);
            let raft_id = is_due.then(|| self.copy_for_store(shard, reserve))??;
            Some(Need::Store { raft_id })
        };
        // No voter is replaced while a learner has a place.
        let mut learners = places(shard).filter(|r| r.role() == ReplicaRole::Learner);
        let in_the_way = learners.find_map(|learner| replace(learner).or_else(|| drain(learner)));
        let lost = in_the_way.or_else(|| places(shard).find_map(replace));
        lost.or_else(|| places(shard).find_map(drain))
            .or_else(more)
            .or_else(spread)
            .or_else(relieve)
            .or_else(store)
    }

    /// The copy that is to move to a node with a store for backups, if the shard has none there.
    fn copy_for_store(
        &self,
        shard: &v1::ShardInfo,
        reserve: Option<&v1::ReplicaInfo>,
    ) -> Option<RaftId> {
        let is_possible = self.view.topology.has_store();
        if !is_possible || allocator::has_store(self.view, shard, None) {
            return None;
        }
        places(shard).map(v1::ReplicaInfo::raft_id).find(|&copy| match reserve {
            Some(reserve) => {
                self.view.topology.stores_backups(reserve.node())
                    && !self.crowding.is_crowded(reserve.node())
                    && keeps_zones(self.view, shard, copy, reserve.node())
            }
            None => allocator::choose(self.view, shard, Some(copy)).is_ok_and(|node| {
                self.view.topology.stores_backups(node)
                    && self.crowding.is_better(self.view, shard, copy, node)
            }),
        })
    }

    /// Nothing is to be done yet; a node may be waited for.
    fn expected(&self, shard: &v1::ShardInfo) -> Next {
        let away = places(shard).find_map(|r| Some((r.node, self.patience(r.node())?.0)));
        let Some((node, copy_at)) = away else { return Next::Nothing };
        Next::Wait(match &self.outage {
            Some(outage) => format!("node {node:#} is waited for: {outage}"),
            None => {
                let seconds = copy_at.saturating_sub(self.now).as_secs();
                format!("node {node:#} is away; a new replica is started in {seconds} s")
            }
        })
    }

    fn drop_reserve(
        &self,
        shard: &v1::ShardInfo,
        reserve: &v1::ReplicaInfo,
        need: Option<Need>,
    ) -> Next {
        let whole = places(shard)
            .all(|r| r.role() == ReplicaRole::Voter && self.view.has_caught_up(shard, r));
        if !whole && need.is_none() {
            return Next::Wait("a replica is catching up".to_owned());
        }
        self.let_go(shard, reserve, "all others are there")
    }

    fn let_go(&self, shard: &v1::ShardInfo, reserve: &v1::ReplicaInfo, reason: &str) -> Next {
        let (shard, expected_epoch, raft_id) = (shard.id, shard.epoch, reserve.raft_id);
        let command = DropReserve { shard, expected_epoch, raft_id, reason: reason.to_owned() };
        Next::Change(
            Box::new(Command::DropReserve(command)),
            "a learner is being removed".to_owned(),
        )
    }

    /// An heir stays away before it votes, and no other node can take its place: who was to leave stays. If the group
    /// counts the heir already the change ends as planned, and the heir is replaced like any voter.
    fn give_back(&self, shard: &v1::ShardInfo) -> Option<Next> {
        let (heir, leaver) = heir_and_leaver(shard)?;
        // It is of no use itself, but its place can be made anew on its node.
        let can_be_remade = is_left_out(shard, leaver.raft_id())
            && self.view.is_live(leaver.node())
            && self.duty(leaver.node()) == NodeDuty::Serves;
        let voters = self.settled_voters(shard).filter(|it| it.contains(&leaver.raft_id))?;
        let is_due = self.stays_away(heir.node())
            && (can_be_remade || self.view.has_caught_up(shard, leaver))
            && !voters.contains(&heir.raft_id)
            && allocator::choose(self.view, shard, Some(heir.raft_id())).is_err();
        is_due.then(|| Self::return_place(shard, heir, leaver))
    }

    /// Those who were to stay have no majority any more. Then the leaver cannot go, and none of them can be
    /// replaced: one that has failed goes instead.
    fn keep_leaver(&self, shard: &v1::ShardInfo) -> Option<Next> {
        let leaver = only_leaver(shard)?;
        // One that stands still votes all the same: it is of more use than one that does not, and is replaced afterwards.
        let only_votes = self.voters_with(shard, leaver).is_none();
        if only_votes && !self.stands_still_and_votes(shard, leaver) {
            return None;
        }
        let has_failed = |replica: &&v1::ReplicaInfo| {
            let status = self.view.status(replica.node(), shard.id(), replica.raft_id());
            self.stays_away(replica.node())
                || is_left_out(shard, replica.raft_id())
                || self.view.is_live(replica.node())
                    && status.is_none_or(|it| {
                        it.held || (it.stands_still || it.disk_hangs) && !only_votes
                    })
        };
        let failed = places(shard).find(has_failed)?;
        let is_due = places(shard).filter(|replica| !has_failed(replica)).count() < quorum(shard);
        is_due.then(|| Self::return_place(shard, failed, leaver))
    }

    fn stands_still_and_votes(&self, shard: &v1::ShardInfo, replica: &v1::ReplicaInfo) -> bool {
        let mut live = self.view.live_voters(shard);
        self.settled_voters(shard).is_some_and(|voters| voters.contains(&replica.raft_id))
            && !is_left_out(shard, replica.raft_id())
            && live.any(|(r, status)| r.raft_id == replica.raft_id && status.stands_still)
    }

    fn stays_away(&self, node: NodeId) -> bool {
        self.is_gone(node) || self.patience(node).is_some_and(|(_, vote_at)| self.now >= vote_at)
    }

    /// A copy too many that is still to be made, on a node that is gone.
    fn give_up_unmade(&self, shard: &v1::ShardInfo) -> Option<Next> {
        let is_unmade =
            |r: &&v1::ReplicaInfo| r.role() == ReplicaRole::Learner && self.is_gone(r.node());
        let v1::ReplicaInfo { raft_id, node, .. } = *places(shard).find(is_unmade)?;
        let voters = self.settled_voters(shard)?;
        // Not while one of two has the vote of the other.
        let live = self.view.live_voters(shard).filter(|(r, _)| voters.contains(&r.raft_id));
        let is_due = places(shard).count() > self.view.topology.spec.as_ref()?.replicas as usize
            && !is_changing_besides(shard, Some(raft_id))
            && !voters.contains(&raft_id)
            && live.count() > voters.len() / 2;
        let command = Command::GiveUpPlace(GiveUpPlace {
            shard: shard.id,
            expected_epoch: shard.epoch,
            raft_id,
        });
        is_due.then(|| {
            Next::Change(Box::new(command), format!("its replica on node {node} is being removed"))
        })
    }

    /// The voters of a group that serves and is not changing.
    fn settled_voters(&self, shard: &v1::ShardInfo) -> Option<&[u64]> {
        let primary = self.view.serving(shard.id())?.node;
        let primary = shard.replicas.iter().find(|replica| replica.node() == primary)?;
        let status = self.view.status(primary.node(), shard.id(), primary.raft_id())?;
        let members = status.membership.as_ref()?;
        (members.voters_outgoing.is_empty() && status.pending_memberships.is_empty())
            .then_some(&members.voters)
    }

    /// The same, if `leaver` is one of them and could stay.
    fn voters_with(&self, shard: &v1::ShardInfo, leaver: &v1::ReplicaInfo) -> Option<&[u64]> {
        let voters = self.settled_voters(shard)?;
        (voters.contains(&leaver.raft_id) && self.view.has_caught_up(shard, leaver))
            .then_some(voters)
    }

    fn return_place(
        shard: &v1::ShardInfo,
        from: &v1::ReplicaInfo,
        leaver: &v1::ReplicaInfo,
    ) -> Next {
        let command =
            ReturnPlace { shard: shard.id, expected_epoch: shard.epoch, raft_id: from.raft_id };
        let what = format!("the replica on node {} stays", leaver.node);
        Next::Change(Box::new(Command::ReturnPlace(command)), what)
    }

    /// The copy goes that is missed least.
    fn give_up(&mut self, shard: &v1::ShardInfo) -> Next {
        if is_changing(shard) || places(shard).any(|r| r.role() != ReplicaRole::Voter) {
            return Next::Wait("a replica is being added or removed".to_owned());
        }
        let primary = self.view.serving(shard.id()).map_or(0, |primary| primary.node.0);
        let status = |r: &v1::ReplicaInfo| self.view.status(r.node(), shard.id(), r.raft_id());
        let hangs = |r: &v1::ReplicaInfo| status(r).is_some_and(|status| status.disk_hangs);
        let works = |r: &v1::ReplicaInfo| self.view.has_caught_up(shard, r) && !hangs(r);
        let fit = |r: &v1::ReplicaInfo| works(r) && self.duty(r.node()) == NodeDuty::Serves;
        let zone = |node: NodeId| self.node(node).map(|node| node.zone.as_str());
        let alone = |r: &v1::ReplicaInfo| {
            !places(shard).any(|o| o.raft_id != r.raft_id && zone(NodeId(o.node)) == zone(r.node()))
        };
        let load = |node: NodeId| {
            let copies = self.view.topology.shards.iter().flat_map(places);
            let going = self.relieved.iter().filter(|relieved| **relieved == node).count();
            copies.filter(|r| r.node() == node).count() - going
        };
        let has_room = |r: &v1::ReplicaInfo| {
            self.view.nodes.get(&r.node()).is_none_or(|node| !node.short_of_room)
        };
        let is_right =
            |r: &v1::ReplicaInfo| !self.view.audits.was_outvoted(shard.id(), r.raft_id());
        let archives = |r: &v1::ReplicaInfo| {
            allocator::only_store(self.view, shard) == Some(r)
                && !self.crowding.is_crowded(r.node())
                && is_right(r)
                && has_room(r)
        };
        // The two that would stay must not keep the shard in their zone.
        let costs_zone = |r: &v1::ReplicaInfo| {
            places(shard).any(|o| archives(o) && zone(o.node()) == zone(r.node()))
                && places(shard).any(alone)
        };
        // Among equals the next node after the primary's: primaries are spread, and so is that.
        let least = places(shard).min_by_key(|r| {
            let (busiest, turn) = (Reverse(load(r.node())), r.node.wrapping_sub(primary));
            let leads = r.node == primary && !costs_zone(r);
            (fit(r), archives(r), leads, is_right(r), has_room(r), alone(r), busiest, turn)
        });
        // One that is fit hands over when it is to leave.
        let Some(least) = least.filter(|least| least.node != primary || fit(least)) else {
            return Next::Wait(
                "its primary is being removed, and transfers leadership first".to_owned(),
            );
        };
        let may_be_back = !(self.settled || self.stays_away(least.node()) || hangs(least));
        if archives(least) && may_be_back && self.duty(least.node()) != NodeDuty::Drained {
            return Next::Wait(format!("node {} is waited for: no other can archive", least.node));
        }
        // What is left must serve without it.
        let left = || places(shard).filter(|r| r.raft_id != least.raft_id);
        let needed = match self.away.contains_key(&least.node()) || self.is_gone(least.node()) {
            true => left().count() / 2 + 1,
            false => left().count(),
        };
        if left().filter(|r| works(r)).count() < needed {
            return Next::Wait("a replica will be removed when all others are up".to_owned());
        }
        let (id, expected_epoch, raft_id) = (shard.id, shard.epoch, least.raft_id);
        self.relieved.push(least.node());
        if !self.roll_calls.is_answered(self.now, self.view, shard, least.raft_id(), needed) {
            return Next::Wait(
                "a replica will be removed when the others have stored an entry".to_owned(),
            );
        }
        let command = GiveUpPlace { shard: id, expected_epoch, raft_id };
        Next::Change(
            Box::new(Command::GiveUpPlace(command)),
            format!("its replica on node {} is being removed", least.node),
        )
    }

    /// The best node on which no copy from this primary's was stuck lately.
    fn reached_site(&self, shard: &v1::ShardInfo, need: Need) -> Option<NodeId> {
        let primary = self.view.serving(shard.id())?.node;
        let is_avoided = |node| self.learning.avoids(primary, node);
        let node =
            allocator::choose_besides(self.view, shard, need.instead_of(), is_avoided).ok()?;
        let taken = allocator::zones(self.view, shard, need.instead_of());
        // There it would be dropped, and begun again.
        let is_useless = match need {
            Need::Spread { .. } => {
                taken.contains(allocator::zone(self.view, node)) || self.crowding.is_full(node)
            }
            Need::Relieve { raft_id } => !self.crowding.is_better(self.view, shard, raft_id, node),
            Need::Store { raft_id } => {
                !(self.view.topology.stores_backups(node)
                    && self.crowding.is_better(self.view, shard, raft_id, node))
            }
            _ => false,
        };
        (!is_useless).then_some(node)
    }

    /// Than this crowded node, and one that would be chosen before it.
    fn has_roomier_site(&self, shard: &v1::ShardInfo, need: Need, node: NodeId) -> bool {
        let shares_zone = |node| {
            allocator::zones(self.view, shard, need.instead_of())
                .contains(allocator::zone(self.view, node))
        };
        let is_better =
            |other| !self.crowding.is_full(other) && (!shares_zone(other) || shares_zone(node));
        self.crowding.is_crowded(node) && self.reached_site(shard, need).is_some_and(is_better)
    }

    fn begin(&mut self, shard: &v1::ShardInfo, need: Need) -> Next {
        if is_changing(shard) && !has_no_vote(shard, need.instead_of()) {
            return Next::Wait("a replica is being added or removed".to_owned());
        }
        let Some(primary) = self.view.serving(shard.id()) else {
            return Next::Wait("no primary serves from which a new replica could sync".to_owned());
        };
        let any = || allocator::choose(self.view, shard, need.instead_of());
        let target = match self.reached_site(shard, need).map_or_else(any, Ok) {
            Ok(target) => target,
            Err(reason) => return Next::Wait(reason),
        };
        if !self.traffic.begin(primary.node, target) {
            return Next::Wait(format!("node {target:#} gets a replica when others are done"));
        }
        let (id, expected_epoch, reason) = (shard.id, shard.epoch, need.text());
        let command = AddReserve { shard: id, expected_epoch, node: target.0, reason };
        Next::Change(
            Box::new(Command::AddReserve(command)),
            format!("a replica is started on node {target:#}"),
        )
    }

    fn go_on(&mut self, shard: &v1::ShardInfo, need: Need, reserve: &v1::ReplicaInfo) -> Next {
        let node = reserve.node;
        let is_away = self.patience(NodeId(node)).is_some_and(|(copy_at, _)| self.now >= copy_at);
        if is_away || self.is_gone(NodeId(node)) || self.duty(NodeId(node)) == NodeDuty::Drained {
            return self.let_go(shard, reserve, "its node is away");
        }
        let status = self.view.status(reserve.node(), shard.id(), reserve.raft_id());
        if places(shard).all(|r| self.is_gone(r.node()))
            && status.is_some_and(|status| status.membership.is_some() && status.last_index == 0)
        {
            return self.let_go(shard, reserve, "nothing is left to copy");
        }
        let caught_up = self.view.has_caught_up(shard, reserve);
        if !caught_up
            && allocator::has_run_out_of_disk(self.view, shard, reserve.node())
            && allocator::choose(self.view, shard, need.instead_of()).is_ok()
        {
            return self.let_go(shard, reserve, "its node has too little free disk space for it");
        }
        if self.learning.is_stuck(self.now, shard.id(), reserve.raft_id())
            && status.is_none_or(|status| status.last_index == 0)
            && self.reached_site(shard, need).is_some()
        {
            return self.let_go(shard, reserve, "nothing of it arrives there");
        }
        // Only one that is down: what gets on is not begun anew.
        if self.away.contains_key(&reserve.node())
            && self.has_roomier_site(shard, need, reserve.node())
        {
            return self.let_go(
                shard,
                reserve,
                "its node is down and overcommitted, and another one is not",
            );
        }
        if !caught_up {
            return Next::Wait(format!("a replica is being built on node {node:#}"));
        }
        if let Need::Replace { node: old, vote_at, .. } = need
            && self.now < vote_at
        {
            let seconds = (vote_at - self.now).as_secs();
            return Next::Wait(format!(
                "node {node:#} has a replica, and replaces node {old:#} in {seconds} s"
            ));
        }
        let learns = || places(shard).any(|r| r.role() == ReplicaRole::Learner);
        let goes_at_once =
            has_no_vote(shard, need.instead_of()) && !self.votes(shard, need.instead_of());
        if !goes_at_once && (is_changing(shard) || learns()) {
            return Next::Wait("a replica is being added or removed".to_owned());
        }
        if self.awaits_archive(shard, need, reserve) {
            return Next::Wait(format!("the replica on node {node:#} waits for the archive"));
        }
        let command = TakePlace {
            shard: shard.id,
            expected_epoch: shard.epoch,
            raft_id: reserve.raft_id,
            old_raft_id: need.instead_of().unwrap_or(RaftId(0)).0,
            reason: need.text(),
        };
        Next::Change(
            Box::new(Command::TakePlace(command)),
            format!("the replica on node {node:#} is being promoted to voter"),
        )
    }

    /// A new copy has no log from before its checkpoint, so the others archive that first: any of them may go next.
    fn awaits_archive(
        &mut self,
        shard: &v1::ShardInfo,
        need: Need,
        reserve: &v1::ReplicaInfo,
    ) -> bool {
        let view = self.view;
        let archived =
            view.archived.get(&shard.id()).filter(|_| allocator::has_store(view, shard, None));
        let status = view.status(reserve.node(), shard.id(), reserve.raft_id());
        let (Some(archived), Some(status)) = (archived, status) else { return false };
        let old = places(shard).find(|it| Some(it.raft_id()) == need.instead_of());
        let is_there = |it: &v1::ReplicaInfo| view.has_caught_up(shard, it);
        let is_last_chance = old.is_some_and(is_there) && allocator::only_store(view, shard) == old;
        let may_be_long = is_last_chance || places(shard).all(is_there);
        let first = (status.applied_index, self.now);
        let (index, since) = *self.archive_waits.entry(reserve.raft_id()).or_insert(first);
        let patience = if may_be_long { ARCHIVE_WAIT_MAX } else { ARCHIVE_WAIT_SHORT };
        *archived < index && self.now < since + patience
    }

    /// By its own word or the primary's, which the metadata may lack yet; or it is given its vote just now. It may even lead,
    /// and be the only one that can apply the log.
    fn votes(&self, shard: &v1::ShardInfo, raft_id: Option<RaftId>) -> bool {
        let primary = self.view.serving(shard.id()).map(|primary| primary.node);
        let leader = self.view.leading(shard.id()).map(|(_, status)| status);
        let votes = |replica: &v1::ReplicaInfo| {
            let status = self.view.status(replica.node(), shard.id(), replica.raft_id());
            let members = status.and_then(|status| status.membership.as_ref());
            let names = |members: &v1::Membership| members.voters.contains(&replica.raft_id);
            primary == Some(replica.node())
                || self.view.has_caught_up(shard, replica)
                || leader.into_iter().flat_map(memberships).any(names)
                || self.view.is_live(replica.node()) && members.is_some_and(names)
        };
        places(shard).filter(|replica| Some(replica.raft_id()) == raft_id).any(votes)
    }
}

/// It was to vote, and its node went away before: the change that it is part of cannot end without another one.
fn has_no_vote(shard: &v1::ShardInfo, raft_id: Option<RaftId>) -> bool {
    let replica = places(shard).find(|replica| Some(replica.raft_id()) == raft_id);
    replica.is_some_and(|replica| replica.role() == ReplicaRole::Learner)
}

impl Need {
    fn instead_of(self) -> Option<RaftId> {
        match self {
            Self::Fewer | Self::More => None,
            Self::Replace { raft_id, .. }
            | Self::Drain { raft_id, .. }
            | Self::Spread { raft_id, .. }
            | Self::Relieve { raft_id }
            | Self::Store { raft_id } => Some(raft_id),
        }
    }

    fn text(self) -> String {
        match self {
            Self::Fewer => "it has one too many".to_owned(),
            Self::Replace { node, .. } => format!("node {node:#} is away"),
            Self::Drain { node, .. } => format!("node {node:#} is drained"),
            Self::More => "it needs more replicas".to_owned(),
            Self::Spread { .. } => "two replicas share a zone".to_owned(),
            Self::Relieve { .. } => {
                "a node has more replicas than it can hold at maxmemory".to_owned()
            }
            Self::Store { .. } => "none of its nodes has a store for backups".to_owned(),
        }
    }
}

#[cfg(test)]
#[path = "replicas_tests.rs"]
mod tests;
