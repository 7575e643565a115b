//! Which copy moves or goes: by memory, by stores for backups, and after a roll call.

use super::*;
use std::assert_matches;

#[test]
fn copies_leave_a_crowded_node_one_at_a_time() {
    let mut cluster = cluster(2);
    let topology = topology_mut(&mut cluster.view);
    // Each of two shards may have 500: node 3 and the spares bear one copy.
    topology.spec.as_mut().unwrap().settings.insert("maxmemory".to_owned(), "1000".to_owned());
    for (node, memory_bytes) in topology.nodes.iter_mut().zip([2000, 2000, 1000, 1000, 1000]) {
        (node.memory_bytes, node.memory_pool) = (memory_bytes, node.id);
    }
    let other = v1::ShardInfo { id: 2, ..topology.shards[0].clone() };
    topology.shards.push(other);
    let (at, begun) = cluster.until(300).unwrap();
    assert!(at > 60 && matches!(&begun, Command::AddReserve(add) if add.node == 5), "{begun:?}");
    cluster.apply(begun).unwrap();
    let relief = |view: &ClusterView| improve::relief(view, &Overcommit::of(&view.topology), None);
    assert_eq!(relief(&cluster.view), Some((ShardId(1), RaftId(13))));
    cluster.catches_up(5);
    let (_, taken) = cluster.until(400).unwrap();
    assert_matches!(&taken, Command::TakePlace(take) if take.old_raft_id == 13, "{taken:?}");
    cluster.apply(taken).unwrap();
    let next = improve::relief(&cluster.view, &Overcommit::of(&cluster.view.topology), Some(1));
    assert_eq!(next, None, "node 3 still has both, but one is leaving");
}

#[test]
fn no_copy_moves_to_where_it_is_as_crowded_or_shares_a_zone() {
    for (spare_bytes, zone, moves) in [(2000, "d", true), (1000, "d", false), (2000, "a", false)] {
        let mut cluster = cluster(1);
        let topology = topology_mut(&mut cluster.view);
        topology.spec.as_mut().unwrap().settings.insert("maxmemory".to_owned(), "1000".to_owned());
        let nodes = [(2000, "a"), (2000, "b"), (1000, "c"), (spare_bytes, zone)];
        for (node, (bytes, zone)) in topology.nodes.iter_mut().zip(nodes) {
            (node.memory_bytes, node.memory_pool, node.zone) = (bytes, node.id, zone.to_owned());
        }
        assert_eq!(cluster.until(300).is_some(), moves, "{spare_bytes} in {zone}");
    }
}

/// The shard may have 1,000 bytes; nodes of 1,000 do not bear that, those of 2,000 do.
fn with_memory(bytes: &[u64]) -> Cluster {
    let mut cluster = cluster(bytes.len() as u64 - 3);
    let topology = topology_mut(&mut cluster.view);
    topology.spec.as_mut().unwrap().settings.insert("maxmemory".to_owned(), "1000".to_owned());
    for (node, bytes) in topology.nodes.iter_mut().zip(bytes) {
        (node.memory_bytes, node.memory_pool) = (*bytes, node.id);
    }
    cluster
}

#[test]
fn a_crowded_node_that_is_killed_again_and_again_is_relieved() {
    let is_relieved = |killed| {
        let mut cluster = with_memory(&[2000, 2000, 1000, 2000]);
        (0..20).any(|round| {
            cluster.down(killed);
            let begun = cluster.until(10 * round + 5);
            cluster.up(killed);
            matches!(
                begun.or_else(|| cluster.until(10 * round + 10)),
                Some((_, Command::AddReserve(_)))
            )
        })
    };
    assert_eq!([3, 2].map(is_relieved), [true, false]);
}

#[test]
fn a_reserve_whose_crowded_node_is_killed_makes_way_for_one_that_fits() {
    let mut cluster = with_memory(&[2000, 2000, 2000, 1000, 2000]);
    cluster.duty(3, NodeDuty::Drained);
    cluster.down(5);
    let (_, begun) = cluster.until(1).unwrap();
    cluster.apply(begun).unwrap();
    cluster.up(5);
    assert_eq!(cluster.until(10), None, "it may still get through");
    cluster.down(4);
    let (_, dropped) = cluster.until(11).expect("it goes");
    cluster.apply(dropped).unwrap();
    let (_, begun) = cluster.until(12).expect("another reserve");
    assert_matches!(&begun, Command::AddReserve(add) if add.node == 5, "{begun:?}");
}

#[test]
fn the_last_copy_that_can_archive_stays_though_another_one_leads() {
    let mut cluster = cluster(0);
    let topology = topology_mut(&mut cluster.view);
    topology.spec.as_mut().unwrap().replicas = 1;
    topology.nodes[1].stores_backups = true;
    let (_, fewer) = cluster.until(1).unwrap();
    cluster.apply(fewer).unwrap();
    cluster.members(&[11, 12], &[]);
    cluster.release(13);
    let (_, fewer) = cluster.until(2).unwrap();
    cluster.apply(fewer).unwrap();
    let next = crate::schedule::primaries::Balancer::default().next(ms(0), &cluster.view, false);
    assert_eq!(next.map(|transfer| transfer.to_node), Some(NodeId(2)));
}

#[test]
fn a_primary_in_the_zone_of_that_copy_goes_before_another_zone_does() {
    let mut cluster = cluster(0);
    let topology = topology_mut(&mut cluster.view);
    topology.spec.as_mut().unwrap().replicas = 2;
    topology.nodes[1].stores_backups = true;
    topology.nodes[2].zone = "other".to_owned();
    let (_, fewer) = cluster.until(1).unwrap();
    assert_matches!(&fewer, Command::GiveUpPlace(place) if place.raft_id == 11, "{fewer:?}");
}

#[test]
fn that_copy_is_waited_for_until_its_node_stays_away() {
    let mut cluster = cluster(0);
    let topology = topology_mut(&mut cluster.view);
    topology.spec.as_mut().unwrap().replicas = 2;
    topology.nodes[1].stores_backups = true;
    cluster.down(2);
    let (at, fewer) = cluster.until(300).unwrap();
    assert!(at > 100 && matches!(&fewer, Command::GiveUpPlace(place) if place.raft_id == 12));
}

#[test]
fn no_copy_goes_before_the_others_have_stored_an_entry() {
    // Node 2 is the first choice; 1 leads.
    for frozen in [1, 3] {
        let mut cluster = cluster(0);
        topology_mut(&mut cluster.view).spec.as_mut().unwrap().replicas = 1;
        cluster.frozen = vec![frozen];
        assert_eq!(cluster.until(60), None);
        cluster.frozen.clear();
        cluster.write_entry();
        assert_matches!(cluster.until(61), Some((_, Command::GiveUpPlace(_))));
    }
}

#[test]
fn a_shard_without_a_store_gets_a_copy_on_a_node_with_one() {
    let mut cluster = cluster(2);
    topology_mut(&mut cluster.view).nodes[3].stores_backups = true;
    let (_, begun) = cluster.until(100).unwrap();
    assert_matches!(&begun, Command::AddReserve(add) if add.node == 4, "{begun:?}");
    cluster.apply(begun).unwrap();
    cluster.catches_up(4);
    assert_matches!(cluster.until(101), Some((_, Command::TakePlace(_))));
}

#[test]
fn neither_entries_of_clients_nor_old_answers_count_for_a_roll_call() {
    let mut cluster = cluster(0);
    topology_mut(&mut cluster.view).spec.as_mut().unwrap().replicas = 1;
    assert_eq!(cluster.round(ms(0)).0, []);
    cluster.write_entry();
    assert_eq!(cluster.round(ms(1)).0, [], "its own is not written");
    cluster.frozen = vec![3];
    assert_eq!(cluster.until(2), None);
    // The slow one has it now; the primary had it long ago.
    cluster.frozen = vec![1];
    cluster.write_entry();
    assert_eq!(cluster.until(10), None);
}

#[test]
fn a_copy_keeps_its_place_until_what_its_heir_lacks_is_archived() {
    let mut cluster = cluster(1);
    topology_mut(&mut cluster.view).nodes.iter_mut().for_each(|node| node.stores_backups = true);
    cluster.duty(3, NodeDuty::Drained);
    let (_, begun) = cluster.until(1).unwrap();
    cluster.apply(begun).unwrap();
    cluster.catches_up(4);
    status_mut(&mut cluster.view, 4).applied_index = 40;
    cluster.view.archived.insert(ShardId(SHARD), 39);
    assert_eq!(cluster.until(10), None);
    cluster.view.archived.insert(ShardId(SHARD), 40);
    status_mut(&mut cluster.view, 4).applied_index = 45;
    assert_matches!(cluster.until(11), Some((_, Command::TakePlace(_))));
}

/// Node 4 has made its copy, and lacks entries that are not archived.
fn with_unarchived_log(order: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = cluster(1);
    topology_mut(&mut cluster.view).nodes.iter_mut().for_each(|node| node.stores_backups = true);
    order(&mut cluster);
    let (_, begun) = cluster.until(1).unwrap();
    cluster.apply(begun).unwrap();
    cluster.catches_up(4);
    status_mut(&mut cluster.view, 4).applied_index = 40;
    cluster.view.archived.insert(ShardId(SHARD), 39);
    cluster
}

#[test]
fn a_further_copy_votes_when_what_it_lacks_is_archived() {
    let mut cluster = with_unarchived_log(|cluster| {
        topology_mut(&mut cluster.view).spec.as_mut().unwrap().replicas = 5;
    });
    assert_eq!(cluster.until(60), None);
    cluster.view.archived.insert(ShardId(SHARD), 40);
    assert_matches!(cluster.until(61), Some((_, Command::TakePlace(_))));
}

#[test]
fn a_shard_that_lacks_a_copy_waits_for_the_archive_only_shortly() {
    let mut cluster = with_unarchived_log(|cluster| cluster.duty(3, NodeDuty::Drained));
    cluster.down(3);
    assert_eq!(cluster.until(4), None);
    assert_eq!(cluster.replicas.archive_waits.indexes().into_values().collect::<Vec<_>>(), [40]);
    assert_matches!(cluster.until(8), Some((_, Command::TakePlace(_))));
}
