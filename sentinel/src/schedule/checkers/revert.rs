//! Takes back the decision that a voter leaves, when those that were to stay cannot carry the shard.

use super::{Decision, Round};
use crate::health::replica::Health;
use crate::health::view::{is_left_out, quorum};
use crate::metadata::replicas::{heir_and_leaver, only_leaver, places};
use crate::schedule::allocator;
use crate::schedule::operator::Operator;
use holdfast_proto::v1::{NodeDuty, ReplicaInfo, ShardInfo};

/// The successor stays away before it votes, and no other node can take its place. If the group counts it already, the
/// change ends as planned, and the successor is replaced like any voter.
pub(super) fn absent_successor(round: &mut Round<'_>, shard: &ShardInfo) -> Option<Decision> {
    let view = round.view;
    let (successor, leaver) = heir_and_leaver(shard)?;
    let voters = round.settled_voters(shard)?;
    // A leaver that has missed a recovery never votes again, but can be rebuilt on its node.
    let can_be_rebuilt = is_left_out(shard, leaver.raft_id())
        && view.is_live(leaver.node())
        && view.duty(leaver.node()) == NodeDuty::Serves;
    let is_due = round.stays_away(successor.node())
        && voters.contains(&leaver.raft_id)
        && !voters.contains(&successor.raft_id)
        && (can_be_rebuilt || view.is_healthy(shard, leaver))
        && allocator::choose(view, shard, Some(successor.raft_id())).is_err();
    is_due.then(|| revert(successor, leaver))
}

/// Those that were to stay are no majority any more. Then the leaver cannot go, and none of them can be replaced: one
/// that has failed goes instead.
pub(super) fn lost_majority(round: &mut Round<'_>, shard: &ShardInfo) -> Option<Decision> {
    let view = round.view;
    let leaver = only_leaver(shard)?;
    // A leaver that cannot apply the log still stores it and votes. That is of more use than a replica that does neither,
    // and it is rebuilt afterwards.
    let health = view.health(shard, leaver.raft_id());
    if !matches!(health, Health::Healthy | Health::Stalled)
        || view.status_of(shard, leaver)?.disk_hangs
        || !round.settled_voters(shard)?.contains(&leaver.raft_id)
    {
        return None;
    }
    let has_failed = |replica: &&ReplicaInfo| match view.health(shard, replica.raft_id()) {
        _ if round.stays_away(replica.node()) || is_left_out(shard, replica.raft_id()) => true,
        Health::Loading => view.status_of(shard, replica).is_none_or(|status| status.held),
        Health::Untrusted => true,
        Health::Stalled => health == Health::Healthy,
        _ => false,
    };
    let failed = places(shard).find(has_failed)?;
    let is_due = places(shard).filter(|replica| !has_failed(replica)).count() < quorum(shard);
    is_due.then(|| revert(failed, leaver))
}

fn revert(failed: &ReplicaInfo, leaver: &ReplicaInfo) -> Decision {
    Decision::Run(Operator::Revert { failed: failed.raft_id(), stays_on: leaver.node() })
}
