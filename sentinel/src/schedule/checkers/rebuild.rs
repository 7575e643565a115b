//! Replicas that are given up at once, for empty ones.

use super::{Decision, Round, spare};
use crate::health::verdict::Verdict;
use crate::health::view::ClusterView;
use crate::metadata::replicas::places;
use crate::schedule::allocator::{self, DISK_PER_DATA};
use crate::schedule::operator::Operator;
use holdfast_proto::v1::{ReplicaInfo, ReplicaRole, ShardInfo};

/// A spare learner that is there already is [promoted](super::moves) instead.
pub(super) fn on_gone_node(round: &mut Round<'_>, shard: &ShardInfo) -> Option<Decision> {
    let view = round.view;
    let lost = places(shard).find(|replica| view.is_gone(replica.node()))?;
    if spare(shard).is_some() || allocator::awaits_newcomer(view) {
        return None;
    }
    let node = allocator::choose(view, shard, Some(lost.raft_id())).ok()?;
    let reason = format!("node {} is gone", lost.node);
    Some(Decision::Run(Operator::Rebuild { replica: lost.raft_id(), node, reason }))
}

pub(super) fn with_clogged_disk(round: &mut Round<'_>, shard: &ShardInfo) -> Option<Decision> {
    let replica = clogged(round.view, shard)?;
    let reason = "its log leaves no room for a checkpoint".to_owned();
    Some(Decision::Run(Operator::Rebuild {
        replica: replica.raft_id(),
        node: replica.node(),
        reason,
    }))
}

/// A follower whose log has taken the disk space of the checkpoint that would shorten it, if a new replica fits in its
/// place and the others could give it a checkpoint.
pub(crate) fn clogged<'a>(view: &ClusterView, shard: &'a ShardInfo) -> Option<&'a ReplicaInfo> {
    let primary = view.serving(shard.id())?.node;
    let needed = (DISK_PER_DATA * allocator::size(view, shard)).max(1);
    let clogged = shard.replicas.iter().find(|it| {
        it.node() != primary
            && view.is_live(it.node())
            && view.status_of(shard, it).is_some_and(|status| status.room_if_remade >= needed)
    })?;
    let is_well = |it: &&ReplicaInfo| {
        it.role() == ReplicaRole::Voter
            && it.raft_id != clogged.raft_id
            && view.verdict(it.node()) == Verdict::Up
            && view.is_healthy(shard, it)
            && view.status_of(shard, it).is_some_and(|status| !status.fails_checkpoints)
    };
    (places(shard).filter(is_well).count() > places(shard).count() / 2).then_some(clogged)
}
