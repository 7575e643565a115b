//! Checkers compare one shard with what it should be, and name the next step. They change nothing themselves.

pub(super) mod divergence;
pub(super) mod improve;
mod moves;
pub(super) mod rebuild;
mod revert;
mod surplus;

pub(super) use moves::ArchiveWaits;

use super::learners::Learners;
use super::operator::Operator;
use super::overcommit::Overcommit;
use crate::health::absence::Absences;
use crate::health::view::ClusterView;
use holdfast_proto::ids::{NodeId, RaftId, ShardId};
use holdfast_proto::v1::{ReplicaInfo, ReplicaRole, ShardInfo};
use std::time::Duration;

pub(super) type Checker = fn(&mut Round<'_>, &ShardInfo) -> Option<Decision>;

/// For replicas that are of no use any more. All shards get these first, since the nodes fill few learners at a time.
pub(super) const URGENT: &[Checker] = &[rebuild::on_gone_node, rebuild::with_clogged_disk];

/// By priority.
pub(super) const ORDINARY: &[Checker] = &[
    revert::absent_successor,
    revert::lost_majority,
    surplus::unfilled_learner,
    surplus::voter,
    moves::next_step,
];

const CHANGING: &str = "a replica is being added or removed";

pub(super) enum Decision {
    Run(Operator),
    /// What the shard waits for, for people. No later checker is asked.
    Wait(String),
}

/// What checkers know in one look at the cluster.
pub(super) struct Round<'a> {
    pub(super) now: Duration,
    pub(super) view: &'a ClusterView,
    pub(super) absences: &'a Absences,
    pub(super) learners: &'a Learners,
    pub(super) overcommit: Overcommit,
    /// See [`improve::relief`].
    pub(super) relief: Option<(ShardId, RaftId)>,
    pub(super) archive_waits: &'a mut ArchiveWaits,
    /// Nodes that lose a surplus replica in this round.
    pub(super) shrinking: Vec<NodeId>,
}

impl Round<'_> {
    fn is_gone(&self, node: NodeId) -> bool {
        self.view.node(node).is_none() || self.view.is_gone(node)
    }

    /// Gone, or away for so long that its votes move.
    fn stays_away(&self, node: NodeId) -> bool {
        self.is_gone(node) || self.absences.deadlines(node).is_some_and(|it| self.now >= it.swap_at)
    }

    /// The voters of a group that serves and is not changing.
    fn settled_voters(&self, shard: &ShardInfo) -> Option<&[u64]> {
        let primary = self.view.primary_status(shard)?;
        let members = primary.membership.as_ref()?;
        (members.voters_outgoing.is_empty() && primary.pending_memberships.is_empty())
            .then_some(&members.voters)
    }
}

/// The learner that is not meant to vote yet. The metadata call it a reserve.
fn spare(shard: &ShardInfo) -> Option<&ReplicaInfo> {
    shard.replicas.iter().find(|replica| replica.role() == ReplicaRole::Reserve)
}

fn drop_learner(learner: &ReplicaInfo, reason: &'static str) -> Decision {
    Decision::Run(Operator::DropLearner { learner: learner.raft_id(), reason })
}
