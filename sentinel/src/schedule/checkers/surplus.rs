//! A shard with more replicas than it is to have.

use super::{CHANGING, Decision, Round, drop_learner, spare};
use crate::health::replica::Health;
use crate::health::view::ClusterView;
use crate::metadata::replicas::{is_changing, is_changing_besides, places};
use crate::schedule::allocator::{only_store, zone};
use crate::schedule::controller::OTHERS_ARE_DOWN;
use crate::schedule::operator::Operator;
use holdfast_proto::ids::NodeId;
use holdfast_proto::v1::{NodeDuty, ReplicaInfo, ReplicaRole, ShardInfo};
use std::cmp::Reverse;

/// A surplus replica that was still to be filled, on a node that is gone.
pub(super) fn unfilled_learner(round: &mut Round<'_>, shard: &ShardInfo) -> Option<Decision> {
    let replica =
        *places(shard).find(|it| it.role() == ReplicaRole::Learner && round.is_gone(it.node()))?;
    let is_due = has_surplus(round.view, shard)
        && !is_changing_besides(shard, Some(replica.raft_id))
        && !round.settled_voters(shard)?.contains(&replica.raft_id);
    is_due.then_some(Decision::Run(Operator::Remove { replica, witnesses: 0 }))
}

/// Removes the voter that is missed least.
pub(super) fn voter(round: &mut Round<'_>, shard: &ShardInfo) -> Option<Decision> {
    let view = round.view;
    let is_absent =
        |it: &ReplicaInfo| round.is_gone(it.node()) || round.absences.is_away(it.node());
    // A learner that never will vote, and could not be removed, is replaced first.
    if !has_surplus(round.view, shard)
        || places(shard).any(|it| it.role() == ReplicaRole::Learner && is_absent(it))
    {
        return None;
    }
    if let Some(learner) = spare(shard) {
        return Some(drop_learner(learner, "all others are there"));
    }
    let wait = |text: &str| Some(Decision::Wait(text.to_owned()));
    if is_changing(shard) || places(shard).any(|it| it.role() != ReplicaRole::Voter) {
        return wait(CHANGING);
    }
    let primary = view.serving(shard.id()).map_or(NodeId(0), |primary| primary.node);
    let replica = *least_missed(round, shard, primary)?;
    let node = replica.node();
    // A primary that is fit hands over once it is to leave.
    if node == primary && !is_fit(round, shard, &replica) {
        return wait("its primary is being removed, and transfers leadership first");
    }
    let hangs = view.status_of(shard, &replica).is_some_and(|status| status.disk_hangs);
    let may_be_back = !(round.absences.is_quiet() || round.stays_away(node) || hangs);
    if archives(round, shard, &replica) && may_be_back && view.duty(node) != NodeDuty::Drained {
        return wait(&format!("node {node:#} is waited for: no other can archive"));
    }
    // A replica that works is given up only if all others do.
    let others = || places(shard).filter(|it| it.raft_id != replica.raft_id);
    let witnesses = if is_absent(&replica) { others().count() / 2 + 1 } else { others().count() };
    if others().filter(|it| view.is_healthy(shard, it)).count() < witnesses {
        return wait(OTHERS_ARE_DOWN);
    }
    round.shrinking.push(node);
    Some(Decision::Run(Operator::Remove { replica, witnesses }))
}

pub(super) fn has_surplus(view: &ClusterView, shard: &ShardInfo) -> bool {
    (1..places(shard).count()).contains(&view.replicas_wanted(shard))
}

fn least_missed<'a>(
    round: &Round<'_>,
    shard: &'a ShardInfo,
    primary: NodeId,
) -> Option<&'a ReplicaInfo> {
    let view = round.view;
    let share_zone =
        |one: &ReplicaInfo, other: &ReplicaInfo| zone(view, one.node()) == zone(view, other.node());
    let has_own_zone =
        |one: &ReplicaInfo| places(shard).filter(|it| share_zone(one, it)).count() == 1;
    // Whether to keep this replica beside the one that archives would leave the shard in fewer zones than it could have.
    let costs_zone = |one: &ReplicaInfo| {
        places(shard).any(|it| archives(round, shard, it) && share_zone(one, it))
            && places(shard).any(has_own_zone)
    };
    let load = |node: NodeId| {
        let replicas = view.topology.shards.iter().flat_map(places);
        replicas.filter(|it| it.node() == node).count()
            - round.shrinking.iter().filter(|it| **it == node).count()
    };
    places(shard).min_by_key(|it| {
        (
            is_fit(round, shard, it),
            archives(round, shard, it),
            it.node() == primary && !costs_zone(it),
            !view.audits.was_outvoted(shard.id(), it.raft_id()),
            has_disk_space(round, it),
            has_own_zone(it),
            Reverse(load(it.node())),
            // Among equals the next node after the primary's: primaries are spread, and so is that.
            it.node.wrapping_sub(primary.0),
        )
    })
}

fn is_fit(round: &Round<'_>, shard: &ShardInfo, replica: &ReplicaInfo) -> bool {
    round.view.health(shard, replica.raft_id()) == Health::Healthy
        && round.view.duty(replica.node()) == NodeDuty::Serves
}

/// Whether it is the only one that can archive the log and make backups, and can go on with that.
fn archives(round: &Round<'_>, shard: &ShardInfo, replica: &ReplicaInfo) -> bool {
    only_store(round.view, shard) == Some(replica)
        && !round.overcommit.is_overcommitted(replica.node())
        && !round.view.audits.was_outvoted(shard.id(), replica.raft_id())
        && has_disk_space(round, replica)
}

fn has_disk_space(round: &Round<'_>, replica: &ReplicaInfo) -> bool {
    round.view.nodes.get(&replica.node()).is_none_or(|node| !node.short_of_room)
}
