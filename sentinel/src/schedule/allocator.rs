//! Where another copy goes: into a zone of its own if there is one, onto a node with few copies, and only where
//! memory and disk can take it.
//!
//! The best place is chosen as if nobody were busy; if that node is, it is waited for. The second best would
//! mean to move twice.

use holdfast_proto::ids::{NodeId, RaftId};
use std::cmp::Reverse;
use std::collections::BTreeSet;

use holdfast_proto::v1;
use holdfast_proto::v1::NodeDuty;

use super::overcommit::{Overcommit, bearable_memory};
use crate::health::verdict::Verdict;
use crate::health::view::ClusterView;
use crate::metadata::replicas::places;

/// A node keeps two checkpoints, each about as large as the data.
pub(super) const DISK_PER_DATA: u64 = 2;

/// The node for another copy of a shard, perhaps `instead_of` one of its replicas; or why there is none.
pub fn choose(
    view: &ClusterView,
    shard: &v1::ShardInfo,
    instead_of: Option<RaftId>,
) -> Result<NodeId, String> {
    choose_besides(view, shard, instead_of, |_| false)
}

/// The same without some nodes.
pub fn choose_besides(
    view: &ClusterView,
    shard: &v1::ShardInfo,
    instead_of: Option<RaftId>,
    is_avoided: impl Fn(NodeId) -> bool,
) -> Result<NodeId, String> {
    let taken = zones(view, shard, instead_of);
    let may_take = |node: &&v1::NodeInfo| is_free(view, shard, node) && !is_avoided(node.id());
    let free: Vec<&v1::NodeInfo> = view.topology.nodes.iter().filter(may_take).collect();
    if free.is_empty() {
        let is_old = |node: &&v1::NodeInfo| is_too_old(view, node) && view.is_live(node.id());
        let old = view.topology.nodes.iter().find(is_old);
        let old = old.map(|node| format!(", or upgrade node {}, whose build is too old", node.id));
        return Err(format!(
            "there is no spare node for another replica: start one{}",
            old.unwrap_or_default()
        ));
    }
    let needed = size(view, shard);
    let able = free.iter().filter(|node| lacks_room(view, node, needed).is_none());
    let (overcommit, needs_store) =
        (Overcommit::of(&view.topology), !has_store(view, shard, instead_of));
    // Of equal ones the latest: it may have the address, and the machine, of the one that is lost.
    let best = able.min_by_key(|node| {
        let id = node.id();
        let flaws = (
            taken.contains(node.zone.as_str()),
            overcommit.is_full(id, shard),
            needs_store && !node.stores_backups,
        );
        (flaws, load(view, id), Reverse(id))
    });
    best.map(|node| node.id()).ok_or_else(|| {
        let lacks: Vec<_> = free.iter().filter_map(|node| lack_text(view, node, needed)).collect();
        format!("no node can take another replica of {} MiB: {}", needed >> 20, lacks.join(", "))
    })
}

/// The node that is to restore a shard from its backups. Sentinels that have started since its copies were lost do not
/// know its size; it then goes where most room is left.
pub fn choose_for_restore(view: &ClusterView, shard: &v1::ShardInfo) -> Option<NodeId> {
    let needed = size(view, shard);
    let is_unknown = needed == 0;
    let able = restorers(view, shard).filter(|node| lacks_room(view, node, needed).is_none());
    let best = able.max_by_key(|node| {
        let load = load(view, node.id());
        // A node that was started without its volume comes back with no copies of its own, and more than the backups have.
        let may_have_it = shard.restoring_node().is_some() && has_only_restored(view, node.id());
        let room = if is_unknown { room_for_restore(view, node) } else { 0 };
        (may_have_it, room, Reverse(load), node.id)
    });
    best.map(v1::NodeInfo::id)
}

/// Whether a node has registered that nobody has heard yet. It may be the one that has taken a lost one's address, and is to
/// have its copies: they would otherwise go to the neighbours.
pub fn awaits_newcomer(view: &ClusterView) -> bool {
    let is_new = |node: &v1::NodeInfo| {
        !node.heartbeat_addr.is_empty()
            && view.verdict(node.id()) == Verdict::Unknown
            && !view.hosts(node.id())
    };
    view.topology.nodes.iter().any(is_new)
}

/// If [`choose_for_restore`] finds none. The room that it asks for is generous, and the lost copy may have done with as little: so a node
/// tries where it may just fit, and that has no copy which serves. It says so if it does not.
pub fn last_resort_for_restore(view: &ClusterView, shard: &v1::ShardInfo) -> Option<NodeId> {
    let may_do = |node: &&v1::NodeInfo| {
        let others = view.topology.shards.iter().filter(|it| it.id != shard.id);
        let memory = size(view, shard) + used_by(view, node, others);
        let mut hosted =
            view.topology.shards.iter().filter(|it| it.replicas.iter().any(|r| r.node == node.id));
        !awaits_newcomer(view)
            && hosted.all(|it| it.restoring_node().is_some())
            && view.nodes.get(&node.id()).is_some_and(|known| !known.short_of_room)
            && !has_run_out_of_disk(view, shard, node.id())
            && !(1..=memory / 9 * 10).contains(&node.memory_bytes)
    };
    let able = restorers(view, shard).filter(may_do);
    able.max_by_key(|node| (room_for_restore(view, node), node.id)).map(v1::NodeInfo::id)
}

/// What nodes lack that could otherwise restore a shard, for people.
pub fn lacks_for_restore(view: &ClusterView, shard: &v1::ShardInfo) -> Vec<String> {
    let needed = size(view, shard);
    restorers(view, shard).filter_map(|node| lack_text(view, node, needed)).collect()
}

fn lack_text(view: &ClusterView, node: &v1::NodeInfo, needed: u64) -> Option<String> {
    Some(format!("node {} has not enough {}", node.id, lacks_room(view, node, needed)?))
}

fn restorers<'a>(
    view: &'a ClusterView,
    shard: &'a v1::ShardInfo,
) -> impl Iterator<Item = &'a v1::NodeInfo> {
    let nodes = view.topology.nodes.iter();
    nodes.filter(|node| can_restore(view, shard, node) && is_free(view, shard, node))
}

fn has_only_restored(view: &ClusterView, node: NodeId) -> bool {
    let replicas = view.topology.shards.iter().flat_map(|shard| &shard.replicas);
    replicas
        .filter(|it| it.node() == node)
        .all(|it| it.origin.is_some_and(|origin| origin.raft_id == 0))
}

/// Whether a node has what it takes to found a shard anew. In a cluster without backups one that has no slots needs none.
pub fn can_restore(view: &ClusterView, shard: &v1::ShardInfo, node: &v1::NodeInfo) -> bool {
    node.stores_backups || shard.slots.is_empty() && !view.topology.has_store()
}

/// Bytes of data that a node can still take, shared with the restores that it has been given and that do not show yet.
fn room_for_restore(view: &ClusterView, node: &v1::NodeInfo) -> u64 {
    let disk = view.nodes.get(&node.id()).map_or(0, |known| known.disk_left_bytes / DISK_PER_DATA);
    let room = bearable_memory(node)
        .map_or(disk, |bearable| bearable.saturating_sub(used_memory(view, node)).min(disk));
    let given = view.topology.shards.iter().filter(|it| it.restoring_node() == Some(node.id()));
    room / (given.count() as u64 + 1)
}

/// Whether one of the places of a shard but one is on a node that can archive its log and make its backups.
pub fn has_store(view: &ClusterView, shard: &v1::ShardInfo, besides: Option<RaftId>) -> bool {
    let mut others = places(shard).filter(|replica| Some(replica.raft_id()) != besides);
    others.any(|it| view.topology.stores_backups(it.node()))
}

/// The shard's place on a node that can archive its log and make its backups, if it has just one.
pub fn only_store<'a>(view: &ClusterView, shard: &'a v1::ShardInfo) -> Option<&'a v1::ReplicaInfo> {
    let needed = places(shard).find(|it| !has_store(view, shard, Some(it.raft_id())));
    needed.filter(|_| has_store(view, shard, None))
}

/// Whether a replica can move to `target` without sharing a zone that it does not share now. Otherwise it would be moved
/// back.
pub(super) fn keeps_zones(
    view: &ClusterView,
    shard: &v1::ShardInfo,
    replica: RaftId,
    target: NodeId,
) -> bool {
    let others = zones(view, shard, Some(replica));
    let is_shared = |node| others.contains(zone(view, node));
    !is_shared(target) || places(shard).any(|it| it.raft_id() == replica && is_shared(it.node()))
}

/// Whether a replica can move to `target` at no cost in memory, zones or backups.
pub(super) fn suits(
    view: &ClusterView,
    shard: &v1::ShardInfo,
    replica: RaftId,
    target: NodeId,
) -> bool {
    let keeps_store = view.topology.stores_backups(target)
        || has_store(view, shard, Some(replica)) == has_store(view, shard, None);
    keeps_store
        && keeps_zones(view, shard, replica, target)
        && !Overcommit::of(&view.topology).is_full(target, shard)
}

/// Of the places of a shard but one.
pub fn zones<'a>(
    view: &'a ClusterView,
    shard: &v1::ShardInfo,
    besides: Option<RaftId>,
) -> BTreeSet<&'a str> {
    let others = places(shard).filter(|replica| Some(replica.raft_id()) != besides);
    others.map(|replica| zone(view, replica.node())).collect()
}

pub fn zone(view: &ClusterView, node: NodeId) -> &str {
    let info = view.topology.nodes.iter().find(|info| info.id() == node);
    info.map_or("", |info| info.zone.as_str())
}

fn is_free(view: &ClusterView, shard: &v1::ShardInfo, node: &v1::NodeInfo) -> bool {
    !node.heartbeat_addr.is_empty()
        && node.duty() == NodeDuty::Serves
        && view.verdict(node.id()) == Verdict::Up
        && !is_too_old(view, node)
        && shard.replicas.iter().all(|replica| replica.node != node.id)
}

/// It would end at the first entry.
fn is_too_old(view: &ClusterView, node: &v1::NodeInfo) -> bool {
    node.level != 0 && !node.knows_level(view.topology.level)
}

/// How many copies a node has.
fn load(view: &ClusterView, node: NodeId) -> usize {
    let replicas = view.topology.shards.iter().flat_map(|shard| &shard.replicas);
    replicas.filter(|replica| replica.node() == node).count()
}

/// Bytes of a shard's data. The primary knows: a copy that is dead or behind may never hear that they were deleted.
pub fn size(view: &ClusterView, shard: &v1::ShardInfo) -> u64 {
    let primary = view.serving(shard.id());
    let knows = |r: &&v1::ReplicaInfo| primary.is_none_or(|primary| primary.node == r.node());
    let status = |r: &v1::ReplicaInfo| view.status_of(shard, r);
    let statuses = shard.replicas.iter().filter(knows).filter_map(status);
    statuses.map(|status| status.used_memory).max().unwrap_or(0)
}

/// Whether a node that was chosen for a copy has lost the room for it since. A copy that is being made takes up to half of
/// what was asked for; the margin keeps the node from being dropped and chosen by turns.
pub fn has_run_out_of_disk(view: &ClusterView, shard: &v1::ShardInfo, node: NodeId) -> bool {
    let least = size(view, shard) / 4 * 3;
    view.is_live(node) && view.nodes.get(&node).is_some_and(|known| known.disk_left_bytes < least)
}

/// What a node has too little of for so many bytes more.
pub(crate) fn lacks_room(
    view: &ClusterView,
    node: &v1::NodeInfo,
    needed: u64,
) -> Option<&'static str> {
    let known = view.nodes.get(&node.id())?;
    if known.short_of_room || known.disk_left_bytes < DISK_PER_DATA * needed {
        return Some("disk");
    }
    let exceeds = |bearable| used_memory(view, node) + needed > bearable;
    bearable_memory(node).is_some_and(exceeds).then_some("memory")
}

/// Whether it could not hold so many bytes more, even for some seconds.
pub(crate) fn would_burst(view: &ClusterView, node: &v1::NodeInfo, bytes: u64) -> bool {
    node.memory_bytes > 0 && used_memory(view, node) + bytes > node.memory_bytes / 10 * 9
}

/// By the copies on all nodes that share this one's memory, also those that are on their way there.
fn used_memory(view: &ClusterView, node: &v1::NodeInfo) -> u64 {
    used_by(view, node, view.topology.shards.iter())
}

fn used_by<'a>(
    view: &ClusterView,
    node: &v1::NodeInfo,
    shards: impl Iterator<Item = &'a v1::ShardInfo>,
) -> u64 {
    let shares = |replica: &&v1::ReplicaInfo| {
        let info = view.topology.nodes.iter().find(|info| info.id == replica.node);
        info.is_some_and(|info| info.memory_pool == node.memory_pool)
    };
    let used =
        |it: &v1::ShardInfo| it.replicas.iter().filter(shares).count() as u64 * size(view, it);
    let pool = view.topology.nodes.iter().filter(|info| info.memory_pool == node.memory_pool);
    shards.map(used).chain(pool.map(|info| info.reserved_bytes)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::view::testing::*;
    use crate::schedule::checkers::{improve::better_zone, rebuild::clogged};

    const MIB: u64 = 1 << 20;

    /// Nodes 1 to 3, whose zones are a, b and c, have the shard's copies of 100 MiB; more are free.
    fn with_spares(zones: &[&str]) -> ClusterView {
        let mut view = three_nodes();
        let all = ["a", "b", "c"].iter().chain(zones);
        topology_mut(&mut view).nodes = (1..)
            .zip(all)
            .map(|(id, zone)| v1::NodeInfo {
                id,
                heartbeat_addr: format!("db{id}:1"),
                zone: (*zone).to_owned(),
                memory_bytes: 1000 * MIB,
                memory_pool: id,
                ..Default::default()
            })
            .collect();
        for id in 1..=3 + zones.len() as u64 {
            let mut reply = reply(id);
            reply.replicas.retain(|_| id <= 3);
            reply.replicas.iter_mut().for_each(|status| status.used_memory = 100 * MIB);
            reply.disk_left_bytes = 1000 * MIB;
            view.heartbeat(ms(1000), reply);
            verdict(&mut view, id, Verdict::Up);
        }
        view
    }

    fn instead_of(view: &ClusterView, raft_id: u64) -> Result<u64, String> {
        choose(view, &view.topology.shards[0], Some(RaftId(raft_id))).map(|node| node.0)
    }

    #[test]
    fn a_copy_goes_into_a_zone_of_its_own() {
        let view = with_spares(&["a", "b", "c"]);
        assert_eq!([11, 12, 13].map(|lost| instead_of(&view, lost)), [Ok(4), Ok(5), Ok(6)]);
        assert_eq!(instead_of(&with_spares(&["a", "a"]), 13), Ok(5), "better than none");
    }

    #[test]
    fn a_node_whose_build_is_too_old_gets_nothing() {
        let mut view = with_spares(&["a", "c"]);
        let topology = topology_mut(&mut view);
        (topology.level, topology.nodes[3].level, topology.nodes[4].level) = (9, 9, 8);
        assert_eq!(instead_of(&view, 13), Ok(4));
        topology_mut(&mut view).nodes[3].level = 8;
        assert!(instead_of(&view, 13).unwrap_err().contains("upgrade node 4"));
    }

    #[test]
    fn a_node_with_a_store_is_preferred_and_none_without_relieves_one() {
        let mut view = with_spares(&["c", "c"]);
        topology_mut(&mut view).nodes[2..4].iter_mut().for_each(|node| node.stores_backups = true);
        assert_eq!(instead_of(&view, 12), Ok(5), "another copy has one");
        assert_eq!(instead_of(&view, 13), Ok(4));
        let shard = &view.topology.shards[0];
        assert_eq!([4, 5].map(|node| suits(&view, shard, RaftId(13), NodeId(node))), [true, false]);
    }

    #[test]
    fn a_node_without_room_gets_nothing() {
        let mut view = with_spares(&["c", "c"]);
        view.nodes.get_mut(&NodeId(5)).unwrap().disk_left_bytes = 199 * MIB;
        assert_eq!(instead_of(&view, 13), Ok(4));
        topology_mut(&mut view).nodes[3].memory_bytes = 120 * MIB;
        let refused = instead_of(&view, 13).unwrap_err();
        assert!(refused.contains("node 4 has not enough memory"), "{refused}");
        assert!(refused.contains("node 5 has not enough disk"), "{refused}");
        assert!(instead_of(&with_spares(&[]), 13).unwrap_err().contains("start one"));
    }

    /// A second shard, whose only copy is lost, is to be restored. Nodes 1 to 5 have a store, 1 to 3 the fuller disks.
    fn with_lost_shard() -> ClusterView {
        let mut view = with_spares(&["a", "a", "a"]);
        let topology = topology_mut(&mut view);
        topology.nodes[..5].iter_mut().for_each(|node| node.stores_backups = true);
        let replicas = vec![v1::ReplicaInfo { node: 9, raft_id: 19, ..Default::default() }];
        topology.shards.push(v1::ShardInfo { id: 2, replicas, ..Default::default() });
        (1..=3).for_each(|node| leave_disk(&mut view, node, 800));
        view
    }

    fn leave_disk(view: &mut ClusterView, node: u64, mib: u64) {
        view.nodes.get_mut(&NodeId(node)).unwrap().disk_left_bytes = mib * MIB;
    }

    fn heir(view: &ClusterView) -> u64 {
        let order = crate::jobs::reseed::restore(view, &view.topology.shards[1]);
        order.unwrap().from.unwrap().node
    }

    #[test]
    fn a_shard_of_unknown_size_is_restored_where_most_room_is() {
        let mut view = with_lost_shard();
        assert_eq!(heir(&view), 5, "node 6 has no store");
        leave_disk(&mut view, 5, 900);
        assert_eq!(heir(&view), 4);
        // Beside the first shard's copy, 480 - 100 MiB are left of its machine.
        let nodes = &mut topology_mut(&mut view).nodes;
        (nodes[3].memory_bytes, nodes[3].memory_pool) = (600 * MIB, 1);
        assert_eq!(heir(&view), 5);
        leave_disk(&mut view, 5, 700);
        assert_eq!(heir(&view), 3, "what it has already is not counted twice");
    }

    #[test]
    fn a_node_that_has_just_registered_is_waited_for() {
        let mut view = with_lost_shard();
        verdict(&mut view, 5, Verdict::Unknown);
        assert!(crate::jobs::reseed::restore(&view, &view.topology.shards[1]).is_none());
        verdict(&mut view, 5, Verdict::SubjectivelyDown);
        assert_eq!(heir(&view), 4);
    }

    #[test]
    fn restores_are_spread_and_a_second_one_avoids_nodes_with_copies_of_their_own() {
        let restoring = |node| {
            let origin = Some(v1::ReplicaOrigin::default());
            vec![v1::ReplicaInfo { node, raft_id: 20, origin, ..Default::default() }]
        };
        let mut view = with_lost_shard();
        let third = v1::ShardInfo { id: 3, replicas: restoring(5), ..Default::default() };
        topology_mut(&mut view).shards.push(third);
        assert_eq!(heir(&view), 4);
        leave_disk(&mut view, 4, 100);
        assert_eq!(heir(&view), 3);
        topology_mut(&mut view).shards[1].replicas = restoring(9);
        assert_eq!(heir(&view), 5, "it may have had both");
    }

    #[test]
    fn a_restore_is_tried_where_it_may_just_fit_if_no_node_has_the_usual_room() {
        let mut view = with_spares(&["a", "b"]);
        let topology = topology_mut(&mut view);
        topology.nodes.iter_mut().for_each(|node| node.stores_backups = true);
        let others = topology.shards[0].replicas.split_off(1);
        // It was restored once, and has served since.
        topology.shards.push(v1::ShardInfo {
            id: 2,
            replicas: others,
            term: 5,
            ..Default::default()
        });
        topology.shards[1].replicas.iter_mut().for_each(|it| it.origin = Some(Default::default()));
        for (node, mib) in [(2, 190), (3, 190), (4, 150), (5, 120)] {
            leave_disk(&mut view, node, mib);
        }
        let last_resort =
            |view: &ClusterView| last_resort_for_restore(view, &view.topology.shards[0]);
        assert_eq!(choose_for_restore(&view, &view.topology.shards[0]), None);
        assert_eq!(last_resort(&view), Some(NodeId(4)));
        topology_mut(&mut view).nodes[3].memory_bytes = 110 * MIB;
        assert_eq!(last_resort(&view), Some(NodeId(5)));
        leave_disk(&mut view, 5, 70);
        assert_eq!(last_resort(&view), None);
        let lacks = lacks_for_restore(&view, &view.topology.shards[0]);
        assert_eq!((lacks.len(), &*lacks[0]), (4, "node 2 has not enough disk"));
    }

    #[test]
    fn what_a_dead_copy_held_last_keeps_no_new_one_away() {
        let mut view = with_spares(&["c"]);
        verdict(&mut view, 3, Verdict::ObjectivelyDown { hard: true });
        view.nodes.get_mut(&NodeId(4)).unwrap().disk_left_bytes = 150 * MIB;
        assert!(instead_of(&view, 13).is_err());
        (1..=2).for_each(|node| status_mut(&mut view, node).used_memory = MIB);
        assert_eq!(instead_of(&view, 13), Ok(4));
    }

    #[test]
    fn a_clogged_copy_is_made_anew_if_that_fits_and_the_others_are_well() {
        let remade = |node, room, change: &dyn Fn(&mut ClusterView)| {
            let mut view = with_spares(&[]);
            status_mut(&mut view, node).room_if_remade = room * MIB;
            change(&mut view);
            clogged(&view, &view.topology.shards[0]).map(|replica| replica.raft_id)
        };
        assert_eq!(remade(3, 200, &|_| {}), Some(13));
        assert_eq!(remade(3, 199, &|_| {}), None);
        assert_eq!(remade(3, 0, &|view| status_mut(view, 1).used_memory = 0), None);
        assert_eq!(remade(1, 200, &|_| {}), None, "it leads");
        assert_eq!(remade(3, 200, &|view| status_mut(view, 2).fails_checkpoints = true), None);
        assert_eq!(remade(3, 200, &|view| status_mut(view, 2).disk_hangs = true), None);
        assert_eq!(remade(3, 200, &|view| verdict(view, 2, Verdict::SubjectivelyDown)), None);
    }

    #[test]
    fn nodes_that_go_or_are_away_get_nothing() {
        let mut view = with_spares(&["c", "c", "c"]);
        topology_mut(&mut view).nodes[5].duty = NodeDuty::Drained.into();
        verdict(&mut view, 5, Verdict::SubjectivelyDown);
        assert_eq!(instead_of(&view, 13), Ok(4));
    }

    #[test]
    fn two_copies_in_one_zone_are_parted_when_there_is_another() {
        let mut view = with_spares(&["c"]);
        let shard = view.topology.shards[0].clone();
        assert_eq!(better_zone(&view, &shard), None);
        topology_mut(&mut view).nodes[2].zone = "b".to_owned();
        assert_eq!(better_zone(&view, &shard).map(|r| r.raft_id), Some(12));
        let mut small = view.clone();
        let topology = topology_mut(&mut small);
        let settings = [("maxmemory".to_owned(), (500 * MIB).to_string())].into();
        topology.spec = Some(v1::ClusterSpec { settings, ..Default::default() });
        (topology.nodes[3].memory_bytes, topology.nodes[3].memory_pool) = (500 * MIB, 4);
        assert!(choose(&small, &shard, Some(RaftId(12))).is_ok());
        assert_eq!(better_zone(&small, &shard), None, "it would be crowded");
        verdict(&mut view, 4, Verdict::Unknown);
        assert_eq!(better_zone(&view, &shard), None);
    }
}
