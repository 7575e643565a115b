//! Replicas that work, and would be better off on another node.
//!
//! Each check first asks about the node that the allocator would choose. Once a spare learner is there, it asks about that
//! one's, so that the move is finished or dropped.

use super::spare;
use crate::health::view::ClusterView;
use crate::metadata::replicas::{is_changing, places};
use crate::schedule::allocator::{choose, has_store, keeps_zones, suits, zone, zones};
use crate::schedule::overcommit::Overcommit;
use holdfast_proto::ids::{NodeId, RaftId, ShardId};
use holdfast_proto::v1::{ReplicaInfo, ShardInfo};

/// A follower that shares its zone with another replica, and could have one of its own.
pub(crate) fn better_zone<'a>(view: &ClusterView, shard: &'a ShardInfo) -> Option<&'a ReplicaInfo> {
    let primary = view.serving(shard.id())?.node;
    let is_shared =
        |it: &ReplicaInfo, node| zones(view, shard, Some(it.raft_id())).contains(zone(view, node));
    let replica = places(shard).find(|it| it.node() != primary && is_shared(it, it.node()))?;
    (!is_shared(replica, target(view, shard, replica)?)).then_some(replica)
}

/// A replica that could be on a node with a store for backups, if the shard has none there.
pub(super) fn for_store<'a>(view: &ClusterView, shard: &'a ShardInfo) -> Option<&'a ReplicaInfo> {
    if !view.topology.has_store() || has_store(view, shard, None) {
        return None;
    }
    places(shard)
        .find(|it| target(view, shard, it).is_some_and(|node| view.topology.stores_backups(node)))
}

/// The replica that is to leave an overcommitted node next. Two at once would choose the same node, and overcommit that.
///
/// To look for a node is costly, so that is done for one shard, which `turn` picks; without it no move begins.
pub(crate) fn relief(
    view: &ClusterView,
    overcommit: &Overcommit,
    turn: Option<u64>,
) -> Option<(ShardId, RaftId)> {
    let shards = &view.topology.shards;
    // No replica that is there moves while another one is away: that one's turn comes first.
    let movable = |shard: &ShardInfo| -> Vec<ReplicaInfo> {
        let is_away = |it: &ReplicaInfo| !view.is_live(it.node());
        let misses_one = places(shard).any(is_away);
        let movable = places(shard)
            .filter(|it| overcommit.is_overcommitted(it.node()) && is_away(it) == misses_one);
        movable.copied().collect()
    };
    let next_of = |shard: &ShardInfo| {
        let replica = movable(shard).into_iter().find(|it| target(view, shard, it).is_some())?;
        Some((shard.id(), replica.raft_id()))
    };
    let mut begun = shards.iter().filter(|shard| spare(shard).is_some()).peekable();
    if begun.peek().is_some() {
        return begun.find_map(next_of);
    }
    let turn = turn.filter(|_| !shards.iter().any(is_changing))?;
    let waiting: Vec<_> = shards.iter().filter(|shard| !movable(shard).is_empty()).collect();
    next_of(waiting[(turn as usize).checked_rem(waiting.len())?])
}

/// The node that the replica would move to, if that is in no way worse.
fn target(view: &ClusterView, shard: &ShardInfo, replica: &ReplicaInfo) -> Option<NodeId> {
    let id = replica.raft_id();
    match spare(shard).map(ReplicaInfo::node) {
        Some(node) => {
            let fits = !Overcommit::of(&view.topology).is_overcommitted(node);
            (fits && keeps_zones(view, shard, id, node)).then_some(node)
        }
        None => choose(view, shard, Some(id)).ok().filter(|node| suits(view, shard, id, *node)),
    }
}
