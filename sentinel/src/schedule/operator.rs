//! The changes to a shard's replicas that checkers can ask for.

use crate::metadata::command::{
    AddReserve, Command, DropReserve, GiveUpPlace, ReplaceReplica, ReturnPlace, TakePlace,
};
use holdfast_proto::ids::{NodeId, RaftId};
use holdfast_proto::v1::{ReplicaInfo, ShardInfo};

/// One step, after which the shard could do without the next. The metadata record it, and then
/// [`membership`](super::membership) brings the Raft group in line. Each `reason` is for the history.
#[derive(Clone, Debug, PartialEq)]
pub enum Operator {
    /// Gives up a replica whose data are lost or cannot be trusted, for an empty learner on `node`.
    Rebuild {
        replica: RaftId,
        node: NodeId,
        reason: String,
    },
    /// Adds a spare learner, which changes no vote.
    AddLearner {
        node: NodeId,
        reason: String,
    },
    DropLearner {
        learner: RaftId,
        reason: &'static str,
    },
    /// Has a spare learner that has caught up become a voter, perhaps `instead_of` another replica.
    Promote {
        learner: ReplicaInfo,
        instead_of: Option<RaftId>,
        reason: String,
    },
    /// Removes a surplus replica, once `witnesses` of the others have shown that they can still store an entry.
    Remove {
        replica: ReplicaInfo,
        witnesses: usize,
    },
    /// Has the replica that was leaving stay, and one that has failed leave in its place.
    Revert {
        failed: RaftId,
        stays_on: NodeId,
    },
}

impl Operator {
    /// The command names the shard's epoch, so it has no effect if anything else has changed the shard first.
    pub(super) fn command(self, shard: &ShardInfo) -> Command {
        let (shard, expected_epoch) = (shard.id, shard.epoch);
        match self {
            Self::Rebuild { replica: RaftId(old_raft_id), node: NodeId(node), reason } => {
                Command::ReplaceReplica(ReplaceReplica {
                    shard,
                    expected_epoch,
                    old_raft_id,
                    node,
                    reason,
                })
            }
            Self::AddLearner { node: NodeId(node), reason } => {
                Command::AddReserve(AddReserve { shard, expected_epoch, node, reason })
            }
            Self::DropLearner { learner: RaftId(raft_id), reason } => {
                Command::DropReserve(DropReserve {
                    shard,
                    expected_epoch,
                    raft_id,
                    reason: reason.to_owned(),
                })
            }
            Self::Promote { learner: ReplicaInfo { raft_id, .. }, instead_of, reason } => {
                let old_raft_id = instead_of.map_or(0, |old| old.0);
                Command::TakePlace(TakePlace {
                    shard,
                    expected_epoch,
                    raft_id,
                    old_raft_id,
                    reason,
                })
            }
            Self::Remove { replica: ReplicaInfo { raft_id, .. }, .. } => {
                Command::GiveUpPlace(GiveUpPlace { shard, expected_epoch, raft_id })
            }
            Self::Revert { failed: RaftId(raft_id), .. } => {
                Command::ReturnPlace(ReturnPlace { shard, expected_epoch, raft_id })
            }
        }
    }

    /// What `status` says of the shard meanwhile.
    pub(super) fn progress(&self) -> String {
        match self {
            Self::Rebuild { node, .. } | Self::AddLearner { node, .. } => {
                format!("a replica is started on node {node:#}")
            }
            Self::DropLearner { .. } => "a learner is being removed".to_owned(),
            Self::Promote { learner, .. } => {
                format!("the replica on node {} is being promoted to voter", learner.node)
            }
            Self::Remove { replica, .. } => {
                format!("its replica on node {} is being removed", replica.node)
            }
            Self::Revert { stays_on, .. } => format!("the replica on node {stays_on:#} stays"),
        }
    }
}
