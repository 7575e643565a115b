//! Adds a voter, or moves one to another node. Whatever the reason, the steps are the same: a spare learner is added,
//! and promoted when it has caught up.

use super::{CHANGING, Decision, Round, drop_learner, improve, spare};
use crate::health::quorum::memberships;
use crate::health::view::ClusterView;
use crate::metadata::replicas::{is_changing, places};
use crate::schedule::allocator::{self, choose, has_store, suits, zone, zones};
use crate::schedule::operator::Operator;
use holdfast_proto::ids::{NodeId, RaftId};
use holdfast_proto::v1::{Membership, NodeDuty, ReplicaInfo, ReplicaRole, ShardInfo};
use std::collections::BTreeMap;
use std::time::Duration;

/// A move waits so long for a store that is slow.
const ARCHIVE_WAIT_MAX: Duration = Duration::from_secs(120);
/// The same while the shard lacks a replica.
const ARCHIVE_WAIT_SHORT: Duration = Duration::from_secs(5);

/// For spare learners: up to which entry the log is to be archived, and since when that is waited for.
#[derive(Debug, Default)]
pub(crate) struct ArchiveWaits(BTreeMap<RaftId, (u64, Duration)>);

/// Why a shard needs a new voter.
#[derive(Clone, Copy)]
enum Need<'a> {
    /// The replica's node stays away, and loses its vote at that time.
    Away(&'a ReplicaInfo, Duration),
    Drained(&'a ReplicaInfo),
    /// The shard has too few.
    More,
    Zone(&'a ReplicaInfo),
    Memory(&'a ReplicaInfo),
    Store(&'a ReplicaInfo),
}

pub(super) fn next_step(round: &mut Round<'_>, shard: &ShardInfo) -> Option<Decision> {
    let is_whole = || {
        places(shard).all(|it| it.role() == ReplicaRole::Voter && round.view.is_healthy(shard, it))
    };
    Some(match (round.need(shard), spare(shard)) {
        (Some(need), None) => round.add_learner(shard, need),
        (Some(need), Some(learner)) => match round.reason_to_drop(shard, need, learner) {
            Some(reason) => drop_learner(learner, reason),
            None => round.promote(shard, need, learner),
        },
        (None, Some(learner)) if is_whole() => drop_learner(learner, "all others are there"),
        (None, Some(_)) => Decision::Wait("a replica is catching up".to_owned()),
        (None, None) => Decision::Wait(round.awaited_node(shard)?),
    })
}

impl Round<'_> {
    /// The most urgent one.
    fn need<'a>(&self, shard: &'a ShardInfo) -> Option<Need<'a>> {
        let view = self.view;
        let away = |replica: &'a ReplicaInfo| {
            let node = replica.node();
            if self.is_gone(node) {
                // Without a spare learner it is rebuilt.
                return spare(shard).map(|_| Need::Away(replica, self.now));
            }
            let is_due = self.absences.is_overdue(node) && self.absences.outage().is_none();
            self.absences
                .deadlines(node)
                .filter(|_| is_due)
                .map(|it| Need::Away(replica, it.swap_at))
        };
        let drained = |replica: &'a ReplicaInfo| {
            (view.duty(replica.node()) == NodeDuty::Drained).then_some(Need::Drained(replica))
        };
        let may_improve = self.absences.is_quiet() && !is_changing(shard);
        let relieved = |it: &&ReplicaInfo| self.relief == Some((shard.id(), it.raft_id()));
        // No voter can be replaced while a learner is to vote.
        places(shard)
            .filter(|it| it.role() == ReplicaRole::Learner)
            .find_map(|learner| away(learner).or_else(|| drained(learner)))
            .or_else(|| places(shard).find_map(away))
            .or_else(|| places(shard).find_map(drained))
            .or_else(|| (places(shard).count() < view.replicas_wanted(shard)).then_some(Need::More))
            .or_else(|| may_improve.then(|| improve::better_zone(view, shard))?.map(Need::Zone))
            .or_else(|| places(shard).find(relieved).map(Need::Memory))
            .or_else(|| may_improve.then(|| improve::for_store(view, shard))?.map(Need::Store))
    }

    fn awaited_node(&self, shard: &ShardInfo) -> Option<String> {
        let (node, deadlines) =
            places(shard).find_map(|it| Some((it.node, self.absences.deadlines(it.node())?)))?;
        let seconds = deadlines.add_at.saturating_sub(self.now).as_secs();
        Some(match self.absences.outage() {
            Some(outage) => format!("node {node} is waited for: {outage}"),
            None => format!("node {node} is away; a new replica is started in {seconds} s"),
        })
    }

    fn add_learner(&self, shard: &ShardInfo, need: Need<'_>) -> Decision {
        if is_changing(shard) && need.unfilled().is_none() {
            return Decision::Wait(CHANGING.to_owned());
        }
        let any = || choose(self.view, shard, need.instead_of());
        match self.reachable_node(shard, need).map_or_else(any, Ok) {
            Ok(node) => Decision::Run(Operator::AddLearner { node, reason: need.reason() }),
            Err(reason) => Decision::Wait(reason),
        }
    }

    /// The best node on which no learner of this primary's node was stuck lately.
    fn reachable_node(&self, shard: &ShardInfo, need: Need<'_>) -> Option<NodeId> {
        let view = self.view;
        let primary = view.serving(shard.id())?.node;
        let is_avoided = |node| self.learners.avoids(primary, node);
        let node = allocator::choose_besides(view, shard, need.instead_of(), is_avoided).ok()?;
        // Otherwise the learner would be dropped there, and added again.
        let meets_need = match need {
            Need::Zone(_) => {
                !shares_zone(view, shard, need, node) && !self.overcommit.is_full(node, shard)
            }
            Need::Memory(old) => suits(view, shard, old.raft_id(), node),
            Need::Store(old) => {
                view.topology.stores_backups(node) && suits(view, shard, old.raft_id(), node)
            }
            _ => true,
        };
        meets_need.then_some(node)
    }

    fn reason_to_drop(
        &self,
        shard: &ShardInfo,
        need: Need<'_>,
        learner: &ReplicaInfo,
    ) -> Option<&'static str> {
        let (view, node) = (self.view, learner.node());
        let status = view.status_of(shard, learner);
        let is_roomier = |other| {
            !self.overcommit.is_full(other, shard)
                && (!shares_zone(view, shard, need, other) || shares_zone(view, shard, need, node))
        };
        if self.absences.is_overdue(node)
            || self.is_gone(node)
            || view.duty(node) == NodeDuty::Drained
        {
            Some("its node is away")
        } else if places(shard).all(|it| self.is_gone(it.node()))
            && status.is_some_and(|status| status.membership.is_some() && status.last_index == 0)
        {
            Some("nothing is left to copy")
        } else if !view.is_healthy(shard, learner)
            && allocator::has_run_out_of_disk(view, shard, node)
            && choose(view, shard, need.instead_of()).is_ok()
        {
            Some("its node has too little free disk space for it")
        } else if self.learners.is_stuck(self.now, shard.id(), learner.raft_id())
            && status.is_none_or(|status| status.last_index == 0)
            && self.reachable_node(shard, need).is_some()
        {
            Some("nothing of it arrives there")
        } else if self.absences.is_away(node)
            && self.overcommit.is_overcommitted(node)
            && self.reachable_node(shard, need).is_some_and(is_roomier)
        {
            Some("its node is down and overcommitted, and another one is not")
        } else {
            None
        }
    }

    fn promote(&mut self, shard: &ShardInfo, need: Need<'_>, learner: &ReplicaInfo) -> Decision {
        let node = learner.node;
        if !self.view.is_healthy(shard, learner) {
            return Decision::Wait(format!("a replica is being built on node {node}"));
        }
        if let Need::Away(old, swap_at) = need
            && self.now < swap_at
        {
            let (old, seconds) = (old.node, (swap_at - self.now).as_secs());
            return Decision::Wait(format!(
                "node {node} has a replica, and replaces node {old} in {seconds} s"
            ));
        }
        let is_busy =
            is_changing(shard) || places(shard).any(|it| it.role() == ReplicaRole::Learner);
        if is_busy && need.unfilled().is_none_or(|old| may_vote(self.view, shard, old)) {
            return Decision::Wait(CHANGING.to_owned());
        }
        if self.awaits_archive(shard, need, learner) {
            return Decision::Wait(format!("the replica on node {node} waits for the archive"));
        }
        Decision::Run(Operator::Promote {
            learner: *learner,
            instead_of: need.instead_of(),
            reason: need.reason(),
        })
    }

    /// A new replica has no log from before its checkpoint, so the others archive that first: any of them may go next.
    fn awaits_archive(&mut self, shard: &ShardInfo, need: Need<'_>, learner: &ReplicaInfo) -> bool {
        let view = self.view;
        let archived = view.archived.get(&shard.id()).filter(|_| has_store(view, shard, None));
        let (Some(archived), Some(status)) = (archived, view.status_of(shard, learner)) else {
            return false;
        };
        let is_healthy = |it: &ReplicaInfo| view.is_healthy(shard, it);
        let is_last_chance =
            need.old().is_some_and(is_healthy) && allocator::only_store(view, shard) == need.old();
        let may_be_long = is_last_chance || places(shard).all(is_healthy);
        let patience = if may_be_long { ARCHIVE_WAIT_MAX } else { ARCHIVE_WAIT_SHORT };
        let first = (status.applied_index, self.now);
        let (index, since) = *self.archive_waits.0.entry(learner.raft_id()).or_insert(first);
        *archived < index && self.now < since + patience
    }
}

fn shares_zone(view: &ClusterView, shard: &ShardInfo, need: Need<'_>, node: NodeId) -> bool {
    zones(view, shard, need.instead_of()).contains(zone(view, node))
}

/// Whether a learner votes by its own word or the primary's, which the metadata may lack yet, or is given its vote just
/// now. It may even lead, and be the only one that can apply the log.
fn may_vote(view: &ClusterView, shard: &ShardInfo, learner: &ReplicaInfo) -> bool {
    let names_it = |members: &Membership| members.voters.contains(&learner.raft_id);
    let own = view.status_of(shard, learner).and_then(|status| status.membership.as_ref());
    view.serving(shard.id()).is_some_and(|primary| primary.node == learner.node())
        || view.is_healthy(shard, learner)
        || view.leading(shard.id()).is_some_and(|(_, leader)| memberships(leader).any(names_it))
        || view.is_live(learner.node()) && own.is_some_and(names_it)
}

impl<'a> Need<'a> {
    /// The replica that is to be replaced.
    fn old(self) -> Option<&'a ReplicaInfo> {
        match self {
            Self::More => None,
            Self::Away(old, _)
            | Self::Drained(old)
            | Self::Zone(old)
            | Self::Memory(old)
            | Self::Store(old) => Some(old),
        }
    }

    fn instead_of(self) -> Option<RaftId> {
        self.old().map(ReplicaInfo::raft_id)
    }

    /// The old replica, if it never got its vote. The change that it is part of cannot end without another one.
    fn unfilled(self) -> Option<&'a ReplicaInfo> {
        self.old().filter(|old| old.role() == ReplicaRole::Learner)
    }

    fn reason(self) -> String {
        match self {
            Self::Away(old, _) => format!("node {} is away", old.node),
            Self::Drained(old) => format!("node {} is drained", old.node),
            Self::More => "it needs more replicas".to_owned(),
            Self::Zone(_) => "two replicas share a zone".to_owned(),
            Self::Memory(_) => "a node has more replicas than it can hold at maxmemory".to_owned(),
            Self::Store(_) => "none of its nodes has a store for backups".to_owned(),
        }
    }
}

impl ArchiveWaits {
    pub(crate) fn forget_ended(&mut self, view: &ClusterView) {
        let spares = || view.topology.shards.iter().filter_map(spare);
        self.0.retain(|id, _| spares().any(|learner| learner.raft_id() == *id));
    }

    pub(crate) fn indexes(&self) -> BTreeMap<RaftId, u64> {
        self.0.iter().map(|(learner, (index, _))| (*learner, *index)).collect()
    }
}
