//! Plans, and what the metadata make of them. The mover is the simulation's to test.

use std::assert_matches;
use std::time::Duration;

use holdfast_proto::ids::NodeId;
use holdfast_proto::v1;
use holdfast_proto::v1::reshard_request::Order;

use super::balancer::Balancer;
use super::drafts::Drafts;
use super::ending;
use super::load;
use super::plan::plan;
use super::weights::{Weights, first_part, obstacle};
use crate::effect::{Effect, NodeOrder};
use crate::health::view::ClusterView;
use crate::health::view::testing::{status_mut, three_nodes, topology_mut};
use crate::metadata::resharding::{BeginResharding, ReshardStep};
use crate::metadata::shards::even_slots;
use crate::metadata::{LogRecord, Metadata};

const MIB: u64 = 1 << 20;

fn cluster(shards: u32) -> ClusterView {
    let mut view = three_nodes();
    let topology = topology_mut(&mut view);
    let shard = |id| v1::ShardInfo {
        id,
        slots: vec![even_slots(id - 1, shards)],
        ..topology.shards[0].clone()
    };
    topology.shards = (1..=shards).map(shard).collect();
    topology.spec = Some(v1::ClusterSpec { shards, replicas: 3, ..Default::default() });
    for node in view.nodes.values_mut() {
        node.replicas = (1..=shards)
            .map(|shard| v1::ReplicaStatus { shard, ..node.replicas[0].clone() })
            .collect();
    }
    view
}

fn set(view: &mut ClusterView, name: &str, value: u64) {
    topology_mut(view).spec.as_mut().unwrap().settings.insert(name.to_owned(), value.to_string());
}

/// The first slots have so many bytes each, the others none.
fn planned(
    view: &ClusterView,
    order: Order,
    first: &[u64],
) -> Result<Option<BeginResharding>, String> {
    let mut weights = Weights::new(view);
    let first: Vec<_> =
        first.iter().map(|&bytes| v1::SlotWeight { bytes, keys: 1, busy_us: 0 }).collect();
    let common_bytes =
        view.leading(view.topology.shards[0].id()).map_or(0, |(_, it)| it.code_bytes);
    let reply = v1::OrderReply { weights: first, common_bytes, ..Default::default() };
    weights.hear(&Weights::questions(view, false).unwrap()[0], &reply);
    plan(view, &v1::ReshardRequest { order: Some(order), ..Default::default() }, &weights)
}

fn transfers(view: &ClusterView, order: Order, first: &[u64]) -> Vec<(u32, u32, u32)> {
    let job = planned(view, order, first).unwrap().unwrap_or_default().resharding;
    job.transfers
        .iter()
        .map(|transfer| (transfer.from, transfer.to, transfer.slot_count()))
        .collect()
}

#[test]
fn a_piece_that_has_waited_shows_the_sources_clock_of_now() {
    use crate::effect::{Effect, NodeOrder};
    use v1::move_step::Action;
    let (view, second) = (cluster(2), Duration::from_secs(1));
    let transfer = v1::SlotTransfer { from: 1, to: 2, ..Default::default() };
    let mut copy = super::copy::Copy::new(&view, transfer);
    let piece = v1::MovePiece { clock_ms: 50_000, ..Default::default() };
    copy.done(second, &Action::Fetch(Default::default()), Some(piece));
    let mut out = Vec::new();
    copy.go_on(9 * second, &view, 0, &mut Default::default(), &mut out);
    let Effect::Order(NodeOrder { order: v1::order_request::Order::MoveSlots(step), .. }) = &out[0]
    else {
        panic!("{out:?}")
    };
    assert_matches!(&step.action, Some(Action::Stage(piece)) if piece.clock_ms == 58_000);
}

#[test]
fn a_shard_that_was_restored_without_libraries_gets_them_with_a_move() {
    use v1::move_step::Action;
    let are_fetched = |origin, checksums: [u32; 2]| {
        let mut view = cluster(2);
        topology_mut(&mut view).shards[1].replicas[1].origin = origin;
        let statuses = &mut view.nodes.get_mut(&NodeId(1)).unwrap().replicas;
        statuses.iter_mut().zip(checksums).for_each(|(it, sum)| it.libraries_checksum = Some(sum));
        let transfer = v1::SlotTransfer { from: 1, to: 2, ..Default::default() };
        let (mut copy, mut out) = (super::copy::Copy::new(&view, transfer), Vec::new());
        copy.go_on(Duration::ZERO, &view, 0, &mut Default::default(), &mut out);
        let Effect::Order(NodeOrder { order: v1::order_request::Order::MoveSlots(step), .. }) =
            &out[0]
        else {
            panic!("{out:?}")
        };
        matches!(&step.action, Some(Action::Fetch(fetch)) if fetch.libraries)
    };
    let restored = Some(v1::ReplicaOrigin::default());
    assert!(are_fetched(restored, [7, 0]));
    assert!(!are_fetched(restored, [7, 7]) && !are_fetched(restored, [0, 0]));
    assert!(!are_fetched(None, [7, 0]));
}

#[test]
fn a_move_is_followed_by_a_rest_unless_a_rate_is_given() {
    let rest_ms = |took_ms, bytes_per_second| {
        let (mut view, mut mover) = (cluster(2), super::Mover::default());
        let begun = Duration::from_secs(10);
        let ended = begun + Duration::from_millis(took_ms);
        topology_mut(&mut view).resharding =
            Some(v1::Resharding { bytes_per_second, paused: true, ..Default::default() });
        topology_mut(&mut view).resharding.as_mut().unwrap().transfers.push(Default::default());
        for (now, slot_move) in [(begun, Some(v1::SlotMove::default())), (ended, None)] {
            topology_mut(&mut view).slot_move = slot_move;
            mover.next(now, &view, &mut Vec::new());
        }
        mover.next_wake().map_or(0, |at| (at - ended).as_millis())
    };
    assert_eq!([rest_ms(300, 0), rest_ms(60_000, 0), rest_ms(300, MIB)], [150, 500, 0]);
}

#[test]
fn no_more_slots_move_than_must() {
    assert_eq!(transfers(&cluster(2), Order::AddShards(2), &[]), [(1, 3, 4096), (2, 4, 4096)]);
    assert_eq!(
        transfers(&cluster(2), Order::RemoveShards(v1::ShardList { shards: vec![1] }), &[]),
        [(1, 2, 8192)]
    );
    assert_eq!(transfers(&cluster(2), Order::Rebalance(true), &[MIB]), []);
}

#[test]
fn a_rebalance_goes_by_bytes() {
    let plan = planned(&cluster(2), Order::Rebalance(true), &[100 * MIB; 100]).unwrap().unwrap();
    assert_eq!(plan.resharding.bytes, 5_000 * MIB);
    // One huge slot stays where it is.
    assert_eq!(transfers(&cluster(2), Order::Rebalance(true), &[1_000 * MIB]), [(1, 2, 8191)]);
}

#[test]
fn more_shards_need_room_for_more_copies_of_the_scripts() {
    let mut view = cluster(1);
    set(&mut view, "maxmemory", 32 * MIB);
    status_mut(&mut view, 1).code_bytes = 7 * MIB;
    let add = |more| planned(&view, Order::AddShards(more), &[2 * MIB]);
    assert!(add(2).is_ok());
    assert!(add(3).unwrap_err().contains("9.0 MiB (7.0 of scripts"));
}

#[test]
fn a_new_shard_gets_the_scripts_of_all_that_give_it_slots() {
    let mut view = cluster(3);
    set(&mut view, "maxmemory", 36 * MIB);
    let fits = |bytes| {
        let mut weights = Weights::default();
        let reply =
            v1::OrderReply { common_bytes: bytes, evaluated_bytes: bytes, ..Default::default() };
        Weights::questions(&view, false).unwrap().iter().for_each(|it| weights.hear(it, &reply));
        let request = v1::ReshardRequest { order: Some(Order::AddShards(1)), ..Default::default() };
        plan(&view, &request, &weights).is_ok()
    };
    assert!(fits(2 * MIB) && !fits(4 * MIB));
}

#[test]
fn a_target_evicts_for_a_move_only_if_the_whole_cache_is_nearly_full() {
    let part = v1::SlotTransfer { from: 2, to: 1, bytes: 4 * MIB, ..Default::default() };
    let mut view = cluster(2);
    set(&mut view, "maxmemory", 100 * MIB);
    let settings = &mut topology_mut(&mut view).spec.as_mut().unwrap().settings;
    settings.insert("maxmemory-policy".to_owned(), "allkeys-lru".to_owned());
    view.nodes.values_mut().for_each(|node| node.disk_left_bytes = 1_000 * MIB);
    status_mut(&mut view, 1).used_memory = 48 * MIB;
    let waits = [20, 45].map(|other| {
        view.nodes.get_mut(&NodeId(1)).unwrap().replicas[1].used_memory = other * MIB;
        obstacle(&view, &part).is_some()
    });
    assert_eq!(waits, [true, false]);
}

#[test]
fn a_shard_that_gives_and_takes_gives_first() {
    let (view, mut weights) = (cluster(3), Weights::default());
    let slot = v1::SlotWeight { bytes: 20_000, keys: 1, busy_us: 0 };
    let reply = v1::OrderReply { weights: vec![slot; 1024], ..Default::default() };
    let questions = Weights::questions(&view, false).unwrap();
    questions.iter().filter(|it| it.shard.0 < 3).for_each(|it| weights.hear(it, &reply));
    let order = |planned: &[(u32, u32, u64)]| -> Vec<u32> {
        let transfer =
            |(first, &(from, to, bytes))| v1::SlotTransfer { from, to, first, last: first, bytes };
        let planned: Vec<_> = (0..).zip(planned).map(transfer).collect();
        weights.in_order(&view.topology.shards, &planned).iter().map(|it| it.first).collect()
    };
    assert_eq!(order(&[(3, 2, 1), (2, 3, 22 * MIB), (1, 3, 21 * MIB)]), [1, 0, 2]);
    assert_eq!(order(&[(1, 2, 50 * MIB), (2, 3, 50 * MIB)]), [1, 0]);
    assert_eq!(order(&[(1, 3, MIB), (1, 2, MIB), (1, 4, MIB), (1, 3, MIB)]), [0, 1, 2, 3]);
}

#[test]
fn empty_slots_do_not_outweigh_the_data_of_a_small_cluster() {
    let mut view = cluster(3);
    set(&mut view, "maxmemory", 90 * MIB);
    let plan = planned(&view, Order::Rebalance(true), &[MIB; 30]).unwrap().unwrap();
    assert!(plan.resharding.bytes >= 15 * MIB, "{}", plan.resharding.bytes);
}

#[test]
fn a_shard_that_is_too_full_already_stops_only_plans_that_make_it_worse() {
    let mut view = cluster(3);
    set(&mut view, "maxmemory", 90 * MIB);
    let is_planned = |order| planned(&view, order, &[31 * MIB]).is_ok_and(|plan| plan.is_some());
    let to = |to| {
        Order::MoveSlots(v1::SlotTransfer { first: 8000, last: 9000, to, ..Default::default() })
    };
    let orders = [Order::Rebalance(true), to(3), to(1), Order::AddShards(1)];
    assert_eq!(orders.map(is_planned), [true, true, false, false]);
    let beside = planned(&view, Order::Rebalance(true), &[5 * MIB, 5 * MIB, 31 * MIB]);
    assert_eq!(beside.unwrap().unwrap().resharding.bytes, 10 * MIB, "the large one stays");
}

#[test]
fn no_shard_is_added_that_would_end_the_backups() {
    let mut view = cluster(1);
    let topology = topology_mut(&mut view);
    topology.spec.as_mut().unwrap().replicas = 1;
    topology.shards[0].replicas.truncate(1);
    topology.nodes[0].stores_backups = true;
    assert!(planned(&view, Order::AddShards(1), &[]).unwrap_err().contains("give node 2"));
    topology_mut(&mut view).nodes[1].stores_backups = true;
    assert!(planned(&view, Order::AddShards(1), &[]).is_ok());
}

#[test]
fn what_cannot_work_is_refused() {
    let refusal =
        |view: &ClusterView| planned(view, Order::AddShards(1), &[600 * MIB]).unwrap_err();
    let mut view = cluster(1);
    set(&mut view, "maxmemory", 1_000 * MIB);
    assert!(refusal(&view).contains("share of maxmemory"));
    view.nodes.remove(&NodeId(3));
    assert!(refusal(&view).contains("3 replicas need 3 nodes"));
}

#[test]
fn a_move_waits_for_a_target_that_is_full_and_says_why() {
    let part = v1::SlotTransfer { from: 2, to: 1, bytes: 4 * MIB, ..Default::default() };
    let mut view = cluster(2);
    view.nodes.values_mut().for_each(|node| node.disk_left_bytes = 1_000 * MIB);
    status_mut(&mut view, 1).used_memory = 48 * MIB;
    set(&mut view, "maxmemory", 100 * MIB);
    assert!(obstacle(&view, &part).unwrap().contains("share of maxmemory"));
    set(&mut view, "maxmemory", 104 * MIB);
    assert_eq!(obstacle(&view, &part), None);
    topology_mut(&mut view).nodes[1].memory_bytes = 50 * MIB;
    assert_eq!(obstacle(&view, &part).unwrap(), "node 2 has too little memory");
    view.nodes.get_mut(&NodeId(1)).unwrap().disk_left_bytes = MIB;
    assert_eq!(obstacle(&view, &part).unwrap(), "node 1 has too little disk");
}

#[test]
fn a_move_waits_for_a_shard_that_has_missed_earlier_ones() {
    let waits = |epoch| {
        let mut view = cluster(2);
        view.nodes.values_mut().for_each(|node| node.disk_left_bytes = 1_000 * MIB);
        status_mut(&mut view, 1).slots_epoch = Some(epoch);
        let topology = topology_mut(&mut view);
        (topology.shards[0].slots_epoch, topology.last_move_id) = (5, 5);
        let transfers = vec![v1::SlotTransfer { from: 1, to: 2, last: 9, ..Default::default() }];
        topology.resharding = Some(v1::Resharding { transfers, ..Default::default() });
        let (mut mover, mut out) = (super::Mover::default(), Vec::new());
        for seconds in [0, 60] {
            mover.next(Duration::from_secs(seconds), &view, &mut out);
        }
        out.is_empty() && mover.progress().trouble.contains("does not know the last move")
    };
    assert_eq!([0, 5].map(waits), [true, false]);
}

#[test]
fn the_id_of_a_forgotten_move_is_used_up_before_slots_move() {
    let mut view = cluster(2);
    view.nodes.values_mut().for_each(|node| node.disk_left_bytes = 1_000 * MIB);
    let transfers = vec![v1::SlotTransfer { from: 1, to: 2, last: 9, ..Default::default() }];
    topology_mut(&mut view).resharding = Some(v1::Resharding { transfers, ..Default::default() });
    status_mut(&mut view, 1).in_move = true;
    let (mut mover, mut out) = (super::Mover::default(), Vec::new());
    let mut next =
        |seconds, view: &ClusterView| mover.next(Duration::from_secs(seconds), view, &mut out);
    assert_eq!([next(0, &view), next(1, &view)], [None, None]);
    status_mut(&mut view, 1).forgotten_move = true;
    let Some(ReshardStep::BeginMove(begun)) = next(4, &view) else { panic!("none begins") };
    let topology = topology_mut(&mut view);
    topology.last_move_id = begun.id;
    topology.slot_move = Some(v1::SlotMove { phase: v1::MovePhase::Copying.into(), ..begun });
    assert_eq!(next(5, &view), Some(ReshardStep::AbortMove(begun.id)));
    assert!(out.is_empty());
}

#[test]
fn a_large_slot_waits_for_nodes_that_can_hold_it_on_its_way() {
    let mut view = cluster(2);
    view.nodes.values_mut().for_each(|node| node.disk_left_bytes = 9_000 * MIB);
    for node in &mut topology_mut(&mut view).nodes {
        (node.memory_bytes, node.memory_pool) = (512 * MIB, node.id as _);
    }
    status_mut(&mut view, 1).used_memory = 180 * MIB;
    let part = |mib| v1::SlotTransfer { from: 1, to: 2, bytes: mib * MIB, ..Default::default() };
    assert_eq!(obstacle(&view, &part(80)), None);
    let reason = "node 1 has too little memory to move slot 0 of 120 MiB at once";
    assert_eq!(obstacle(&view, &part(120)).unwrap(), reason);
    let with_code = |view: &ClusterView| super::weights::obstacle_with(view, &part(1), 120 * MIB);
    assert_eq!(with_code(&view), None);
    topology_mut(&mut view).shards[1].slots.clear();
    assert!(with_code(&view).unwrap().contains("121 MiB, with scripts"));
}

#[test]
fn a_move_is_small_but_has_a_slot() {
    let transfer = v1::SlotTransfer { first: 10, last: 99, ..Default::default() };
    let last =
        |bytes, keys| first_part(&transfer, &[v1::SlotWeight { bytes, keys, busy_us: 0 }; 50]).last;
    assert_eq!([last(MIB, 1), last(1, 2_000), last(100 * MIB, 1), last(0, 0)], [13, 11, 10, 59]);
}

#[test]
fn an_automatic_rebalance_waits_for_its_hours_and_for_calm() {
    let is_due = |view: &ClusterView, hour: u64| {
        Balancer::default()
            .due(view, (24 + hour) * 3_600_000)
            .is_some_and(|due| due.order == Some(Order::Rebalance(true)))
    };
    let mut view = cluster(2);
    assert!(!is_due(&view, 0));
    status_mut(&mut view, 1).used_memory = 1_000 * MIB;
    set(&mut view, "rebalance-from-hour", 23);
    set(&mut view, "rebalance-hours", 2);
    assert_eq!([22, 23, 0, 1].map(|hour| is_due(&view, hour)), [false, true, true, false]);
    for (resharded_hour, due) in [(24, false), (24 * 400, true)] {
        topology_mut(&mut view).resharded_ms = resharded_hour * 3_600_000;
        assert_eq!(is_due(&view, 0), due, "the clocks may have been ahead");
    }
    let mut off = view.clone();
    set(&mut off, "rebalance-rate", 0);
    assert!(!is_due(&off, 0));
    view.nodes.remove(&NodeId(3));
    assert!(!is_due(&view, 0));
}

/// Two shards with so many MiB, of 100 each.
fn filled(mib: [u64; 2]) -> ClusterView {
    let mut view = cluster(2);
    set(&mut view, "maxmemory", 200 * MIB);
    for status in view.nodes.values_mut().flat_map(|node| &mut node.replicas) {
        status.used_memory = mib[status.shard as usize - 1] * MIB;
    }
    view
}

/// A rebalance from shard 1 to shard 2.
fn begun(
    balancer: &mut Balancer,
    view: &ClusterView,
    unix_ms: u64,
) -> Result<v1::Resharding, String> {
    let transfers = vec![v1::SlotTransfer { from: 1, to: 2, first: 0, last: 99, bytes: 0 }];
    let resharding = v1::Resharding { transfers, ..Default::default() };
    let plan = BeginResharding { resharding, ..Default::default() };
    balancer.accept(view, &Weights::default(), plan, unix_ms).map(|plan| plan.resharding)
}

#[test]
fn a_shard_that_is_nearly_full_beside_an_empty_one_does_not_wait_for_an_hour() {
    let due = |mib, seconds: u64| {
        Balancer::default().due(&filled(mib), seconds * 1_000).and_then(|due| due.order)
    };
    assert_eq!([due([85, 0], 30), due([75, 0], 90), due([100, 90], 90)], [None, None, None]);
    assert_eq!(due([85, 0], 90), Some(Order::Rebalance(true)));
}

#[test]
fn shards_that_are_being_filled_one_by_one_are_left_alone() {
    let view = filled([85, 0]);
    let begins = |filling| {
        let mut weights = Weights::default();
        for question in Weights::questions(&view, false).unwrap() {
            let filling = filling && question.shard.0 == 1;
            weights.hear(&question, &v1::OrderReply { filling, ..Default::default() });
        }
        Balancer::default().accept(&view, &weights, BeginResharding::default(), 0).is_ok()
    };
    assert_eq!([true, false].map(begins), [false, true]);
}

#[test]
fn early_rebalances_come_less_and_less_often() {
    let (mut balancer, mut view, mut minutes) = (Balancer::default(), filled([85, 0]), Vec::new());
    for minute in 0..24 * 60 {
        if balancer.due(&view, minute * 60_000).is_some() {
            begun(&mut balancer, &view, minute * 60_000).unwrap();
            topology_mut(&mut view).resharded_ms = minute * 60_000;
            minutes.push(minute);
        }
    }
    assert_eq!(minutes[..7], [1, 3, 7, 15, 31, 63, 123]);
    assert!(minutes.len() <= 54, "{minutes:?}");
}

#[test]
fn an_automatic_rebalance_that_is_held_up_makes_way_for_another() {
    let mut view = filled([85, 0]);
    let job = begun(&mut Balancer::default(), &view, 0).unwrap();
    assert!(begun(&mut Balancer::default(), &filled([200, 101]), 0).is_err(), "its target is full");
    let mut looks = |job: v1::Resharding, slots_each_time: u32| {
        topology_mut(&mut view).resharding = Some(job);
        let mut balancer = Balancer::default();
        [0, 30_000, 60_000].map(|ms| {
            topology_mut(&mut view).resharding.as_mut().unwrap().transfers[0].first +=
                slots_each_time;
            balancer.gives_up(&view, ms)
        })
    };
    assert_eq!(looks(job.clone(), 0), [false, false, true]);
    assert_eq!(looks(job.clone(), 1), [false; 3]);
    assert_eq!(looks(v1::Resharding { paused: true, ..job.clone() }, 0), [false; 3]);
    assert_eq!(looks(v1::Resharding { purpose: "rebalance".to_owned(), ..job }, 0), [false; 3]);
}

#[test]
fn outages_do_not_count_against_an_automatic_rebalance_nor_save_it() {
    let mut view = filled([85, 0]);
    topology_mut(&mut view).resharding = begun(&mut Balancer::default(), &view, 0).ok();
    let mut balancer = Balancer::default();
    let looks = [(0, true), (30, true), (31, false), (200, true), (210, true), (220, true)];
    let given_up = looks.map(|(seconds, serves)| {
        let nodes = (!serves).then(|| std::mem::take(&mut view.nodes));
        let gives_up = balancer.gives_up(&view, seconds * 1000);
        view.nodes.extend(nodes.into_iter().flatten());
        gives_up
    });
    assert_eq!(given_up, [false, false, false, false, false, true]);
}

#[test]
fn an_automatic_rebalance_whose_moves_keep_failing_is_given_up() {
    for moves_each_time in [0, 2] {
        let mut view = filled([85, 0]);
        topology_mut(&mut view).resharding = begun(&mut Balancer::default(), &view, 0).ok();
        topology_mut(&mut view).slot_move = Some(v1::SlotMove::default());
        let mut balancer = Balancer::default();
        let given_up = [0, 30_000, 60_000].map(|ms| {
            topology_mut(&mut view).last_move_id += moves_each_time;
            balancer.gives_up(&view, ms)
        });
        assert_eq!(given_up, [false, false, moves_each_time > 0]);
    }
}

#[test]
fn a_large_move_ends_when_clients_take_its_room() {
    let mut view = cluster(2);
    view.nodes.values_mut().for_each(|node| node.disk_left_bytes = 9_000 * MIB);
    for node in &mut topology_mut(&mut view).nodes {
        (node.memory_bytes, node.memory_pool) = (512 * MIB, node.id as _);
    }
    let transfers = vec![v1::SlotTransfer { from: 1, to: 2, ..Default::default() }];
    topology_mut(&mut view).resharding = Some(v1::Resharding { transfers, ..Default::default() });
    let (mut mover, mut out, now) = (super::Mover::default(), Vec::new(), Duration::from_secs(60));
    mover.next(Duration::ZERO, &view, &mut out);
    mover.next(now, &view, &mut out);
    let Some(Effect::Order(NodeOrder {
        node,
        shard,
        order: v1::order_request::Order::MoveSlots(step),
    })) = out.pop()
    else {
        panic!("nothing is weighed")
    };
    let weights = vec![v1::SlotWeight { bytes: 80 * MIB, ..Default::default() }];
    let reply = v1::OrderReply { done: true, weights, ..Default::default() };
    mover.answered(now, shard, (node, step), Some(Box::new(reply)));
    let Some(ReshardStep::BeginMove(begun)) = mover.next(now, &view, &mut out) else {
        panic!("none begins")
    };
    let topology = topology_mut(&mut view);
    topology.last_move_id = begun.id;
    topology.slot_move = Some(v1::SlotMove { phase: v1::MovePhase::Copying.into(), ..begun });
    assert_eq!(mover.next(now, &view, &mut out), None);
    status_mut(&mut view, 1).used_memory = 100 * MIB;
    assert_eq!(mover.next(now, &view, &mut out), Some(ReshardStep::AbortMove(begun.id)));
}

#[test]
fn a_move_counts_what_its_source_has_weighed_meanwhile() {
    use v1::move_step::Action;
    let view = cluster(2);
    let transfer = v1::SlotTransfer { from: 1, to: 2, bytes: 20, ..Default::default() };
    let mut copy = super::copy::Copy::new(&view, transfer);
    let counted = [0, 200, 0].map(|slots_bytes| {
        let piece = v1::MovePiece { slots_bytes, ..Default::default() };
        copy.done(Duration::ZERO, &Action::Fetch(Default::default()), Some(piece));
        copy.grown(&view).bytes
    });
    assert_eq!(counted, [20, 200, 200]);
}

#[test]
fn a_move_is_decided_once_and_shares_of_memory_shrink_last() {
    use ReshardStep::{AbortMove, Begin, BeginMove, Commit, End, EndMove};
    let view = cluster(1);
    let plan = planned(&view, Order::AddShards(1), &[]).unwrap().unwrap();
    let begin =
        |id| BeginMove(v1::SlotMove { id, transfer: Some(plan.resharding.transfers[0]), phase: 0 });
    let mut metadata = Metadata::default();
    metadata.set_topology_for_test((*view.topology).clone());
    // Whether it is accepted, the target's epoch, the shares.
    let script = [
        (Begin(plan.clone()), (true, 0, 1)),
        (begin(1), (true, 0, 1)),
        (EndMove(1), (false, 0, 1)),
        (AbortMove(1), (true, 0, 1)),
        (Commit(1), (false, 0, 1)),
        (begin(2), (false, 0, 1)),
        (EndMove(1), (true, 0, 1)),
        (begin(2), (true, 0, 1)),
        (Commit(1), (false, 0, 1)),
        (Commit(2), (true, 2, 1)),
        (Commit(2), (false, 2, 1)),
        (AbortMove(2), (false, 2, 1)),
        (End(()), (false, 2, 1)),
        (EndMove(2), (true, 2, 1)),
        (End(()), (true, 2, 2)),
        (Begin(plan.clone()), (false, 2, 2)),
    ];
    for (line, (step, expected)) in script.into_iter().enumerate() {
        let accepted =
            metadata.apply(&LogRecord { command: Some(step.into()), ..Default::default() }).is_ok();
        let topology = metadata.topology().unwrap();
        let shares = topology.spec.as_ref().unwrap().memory_divisor();
        assert_eq!((accepted, topology.shards[1].slots_epoch, shares), expected, "line {line}");
    }
}

#[test]
fn a_commit_that_was_overruled_does_not_come_back_with_the_last_sentinel() {
    use ReshardStep::{AbortMove, Begin, BeginMove, Commit, EndMove};
    let view = cluster(1);
    let plan = planned(&view, Order::AddShards(1), &[]).unwrap().unwrap();
    let begin = v1::SlotMove { id: 1, transfer: Some(plan.resharding.transfers[0]), phase: 0 };
    let after = |steps: Vec<ReshardStep>, heard| {
        let mut metadata = Metadata::default();
        metadata.set_topology_for_test((*view.topology).clone());
        let steps = [Begin(plan.clone()), BeginMove(begin)].into_iter().chain(steps);
        let record =
            |step: ReshardStep| LogRecord { command: Some(step.into()), ..Default::default() };
        metadata.replay_and_adopt(&steps.map(record).collect::<Vec<_>>(), heard);
        metadata.topology().cloned()
    };
    for (heard, epoch) in
        [(vec![], 1), (vec![AbortMove(1)], 0), (vec![AbortMove(1), EndMove(1)], 0)]
    {
        let topology = after(vec![Commit(1)], after(heard, None)).unwrap();
        assert_eq!(topology.shards[1].slots_epoch, epoch);
    }
}

#[test]
fn a_shard_that_is_recovered_during_a_move_drops_what_it_has_given_away_before() {
    let mut view = cluster(2);
    let topology = topology_mut(&mut view);
    let transfer =
        Some(v1::SlotTransfer { from: 1, to: 2, first: 7, last: 9, ..Default::default() });
    let phase = v1::MovePhase::Committed.into();
    (topology.slot_move, topology.last_move_id) =
        (Some(v1::SlotMove { id: 5, transfer, phase }), 5);
    topology.shards[0].recovery = Some(v1::ShardRecovery { number: 1, ..Default::default() });
    let mut out = Vec::new();
    super::Mover::default().next(Duration::ZERO, &view, &mut out);
    let slots = out.iter().map(|effect| match effect {
        Effect::Order(NodeOrder { order: v1::order_request::Order::MoveSlots(step), .. }) => {
            step.first..=step.last
        }
        other => panic!("{other:?}"),
    });
    assert_eq!(slots.collect::<Vec<_>>(), [7..=9, 0..=16383]);
}

#[test]
fn a_recovered_shard_learns_its_slots_while_a_move_of_others_cannot_end() {
    let mut view = cluster(3);
    view.nodes.values_mut().for_each(|node| node.replicas.retain(|replica| replica.shard == 3));
    let topology = topology_mut(&mut view);
    let transfer =
        Some(v1::SlotTransfer { from: 1, to: 2, first: 7, last: 9, ..Default::default() });
    let phase = v1::MovePhase::Aborted.into();
    (topology.slot_move, topology.last_move_id) =
        (Some(v1::SlotMove { id: 5, transfer, phase }), 5);
    topology.shards[2].recovery = Some(v1::ShardRecovery { number: 1, ..Default::default() });
    let mut out = Vec::new();
    super::Mover::default().next(Duration::ZERO, &view, &mut out);
    assert_matches!(&out[..], [Effect::Order(order)] if order.shard.0 == 3, "{out:?}");
}

#[test]
fn a_rebalance_by_load_moves_few_slots_and_only_where_it_helps() {
    let view = cluster(2);
    let questions = Weights::questions(&view, true).unwrap();
    // Of the first slots of each shard.
    let moved = |one: &[u64], two: &[u64]| {
        let mut weights = Weights::default();
        for (question, loads) in [(&questions[0], one), (&questions[8], two)] {
            let weight = |&busy_us| v1::SlotWeight { busy_us, ..Default::default() };
            let reply = v1::OrderReply {
                weights: loads.iter().map(weight).collect(),
                ..Default::default()
            };
            weights.hear(question, &reply);
        }
        Vec::from_iter(load::spread(&view.topology.shards, &weights).keys().map(|slot| slot.get()))
    };
    assert_eq!(moved(&[10_000, 40_000, 30_000, 20_000], &[]), [0, 1]);
    assert_eq!(moved(&[90_000, 1_000], &[]), [1], "a hot slot is relieved of its neighbours");
    assert!(moved(&[1_000; 115], &[85_000]).is_empty(), "15 % above the mean");
    assert!(moved(&[100; 4], &[]).is_empty(), "noise");
}

#[test]
fn a_plan_outlives_a_failover_but_no_move_no_node_and_no_hour() {
    let (view, mut drafts) = (cluster(1), Drafts::default());
    drafts.keep(Duration::ZERO, &view, planned(&view, Order::AddShards(1), &[]).unwrap().unwrap());
    let holds = |seconds, change: fn(&mut ClusterView)| {
        let mut view = view.clone();
        change(&mut view);
        drafts.find(Duration::from_secs(seconds), &view, 0).is_ok()
    };
    assert!(holds(1, |view| topology_mut(view).shards[0].primary_node = 2));
    assert!(!holds(1, |view| topology_mut(view).last_move_id += 1));
    assert!(!holds(1, |view| drop(view.nodes.remove(&NodeId(3)))));
    assert!(!holds(3601, |_| ()));
}

#[test]
fn the_end_waits_for_a_shard_that_has_outgrown_its_share() {
    let (mut view, job) = (cluster(1), v1::Resharding { memory_shares: 4, ..Default::default() });
    set(&mut view, "maxmemory", 100 * MIB);
    let waits = [25, 60, 100].map(|used| {
        status_mut(&mut view, 1).used_memory = used * MIB;
        ending::overfull(&view, &job).is_some()
    });
    assert_eq!(waits, [false, true, false]);
    status_mut(&mut view, 1).serving = false;
    assert!(ending::overfull(&view, &job).is_some(), "its size is not known");
}

#[test]
fn the_end_waits_where_only_the_copies_of_scripts_have_filled_the_cluster() {
    let (mut view, job) = (cluster(4), v1::Resharding { memory_shares: 4, ..Default::default() });
    topology_mut(&mut view).spec.as_mut().unwrap().memory_shares = 1;
    set(&mut view, "maxmemory", 32 * MIB);
    let waits = [0, 7].map(|code| {
        for replica in &mut view.nodes.get_mut(&NodeId(1)).unwrap().replicas {
            (replica.used_memory, replica.code_bytes) = (12 * MIB, code * MIB);
        }
        ending::overfull(&view, &job).is_some()
    });
    assert_eq!(waits, [false, true]);
}

#[test]
fn the_end_waits_for_the_log_of_a_shard_that_goes() {
    let mut view = cluster(2);
    let topology = topology_mut(&mut view);
    topology.resharding = Some(v1::Resharding::default());
    topology.shards[1].slots.clear();
    assert!(!ending::awaits_archive(&view));
    topology_mut(&mut view).nodes[0].stores_backups = true;
    assert!(ending::awaits_archive(&view));
    view.ended_logs.insert(view.topology.shards[1].id());
    assert!(!ending::awaits_archive(&view));
}
