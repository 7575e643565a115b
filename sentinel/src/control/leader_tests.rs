//! One round or one answer in, exact effects out. The view: shard 1 on nodes 1, 2, 3, led by node 1 in
//! term 5.

use holdfast_proto::ids::SentinelId;
use std::assert_matches;
use std::sync::Arc;

use super::*;
use crate::health::verdict::Verdict;
use crate::health::view::Primary;
use crate::health::view::testing::*;

fn now(at: u64) -> Now {
    Now { monotonic: ms(at), unix_ms: 1_000_000 + at }
}

fn config() -> ObserverConfig {
    let spec = v1::ClusterSpec { shards: 1, replicas: 3, ..Default::default() };
    ObserverConfig::new(SentinelId(1), vec![7; 16].into(), spec)
}

/// As [`three_nodes`], with nothing left to do.
fn settled() -> ClusterView {
    let mut view = three_nodes();
    let topology = topology_mut(&mut view);
    topology.sentinel_leader = 1;
    for node in &mut topology.nodes {
        node.heartbeat_addr = format!("node:{}", node.id);
    }
    view
}

fn step(leader: &mut Leader, at: u64, view: &ClusterView) -> Vec<Effect> {
    let mut out = Vec::new();
    leader.step(now(at), &config(), view, vec![policy::Input::Wake], &mut out);
    out
}

fn answer(
    leader: &mut Leader,
    at: u64,
    order: &Effect,
    reply: Option<v1::OrderReply>,
) -> Vec<Effect> {
    let Effect::Order(order) = order else { panic!("{order:?}") };
    let mut out = Vec::new();
    assert!(leader.answered(now(at), order.clone(), reply.map(Box::new), &mut out).is_none());
    out
}

fn done(term: u64) -> Option<v1::OrderReply> {
    let status = Some(v1::ReplicaStatus { term, ..Default::default() });
    Some(v1::OrderReply { done: true, status, ..Default::default() })
}

fn refused(reason: &str) -> Option<v1::OrderReply> {
    Some(v1::OrderReply { reason: reason.to_owned(), ..Default::default() })
}

fn hand_over(leader: &mut Leader, at: u64, view: &ClusterView, to_node: u64) -> Vec<Effect> {
    let mut out = Vec::new();
    leader.hand_over(ms(at), view, 77, ShardId(SHARD), NodeId(to_node), &mut out);
    out
}

fn replaced(effects: &[Effect]) -> Vec<(u64, u64)> {
    let replaced = effects.iter().filter_map(|effect| match effect {
        Effect::Propose(Command::ReplaceReplica(r)) => Some((r.old_raft_id, r.node)),
        _ => None,
    });
    replaced.collect()
}

#[test]
fn a_cluster_is_founded_and_its_shards_are_placed_once_all_nodes_are_there() {
    let mut leader = Leader::new(ms(0));
    let mut view = ClusterView::default();
    let effects = step(&mut leader, 0, &view);
    assert_matches!(effects[..], [Effect::Propose(Command::Found(_))], "{effects:?}");
    assert_eq!(step(&mut leader, 500, &view), [], "its entry is on the way");

    let mut topology = v1::Topology::clone(&settled().topology);
    let nodes = std::mem::take(&mut topology.nodes);
    topology.shards.clear();
    topology.spec = Some(config().spec);
    for count in 0..=3 {
        topology.nodes = nodes[..count].to_vec();
        topology.version += 1;
        view.topology = Arc::new(topology.clone());
        leader.look_again(ms(600));
        let effects = step(&mut leader, 600, &view);
        let placed = matches!(effects[..], [Effect::Propose(Command::CreateShards(_))]);
        assert_eq!(placed, count == 3, "{effects:?}");
    }
}

#[test]
fn a_settled_cluster_is_left_alone() {
    let view = settled();
    let mut leader = Leader::new(ms(1000));
    for at in [1000, 2000, 3000] {
        assert_eq!(step(&mut leader, at, &view), []);
        assert_eq!(leader.next_wake(), ms(at + 1000));
    }
}

#[test]
fn a_replica_of_a_lost_node_goes_to_the_latest_free_one() {
    let mut view = settled();
    let lost = &mut topology_mut(&mut view).nodes[1];
    lost.heartbeat_addr.clear();
    assert_eq!(replaced(&step(&mut Leader::new(ms(1000)), 1000, &view)), [], "nobody is free");
    for id in [4, 5] {
        let node = v1::NodeInfo { id, heartbeat_addr: format!("node:{id}"), ..Default::default() };
        topology_mut(&mut view).nodes.push(node);
        view.heartbeat(ms(1000), v1::HeartbeatReply { node: id, ..Default::default() });
        verdict(&mut view, id, Verdict::Up);
    }
    assert_eq!(replaced(&step(&mut Leader::new(ms(1000)), 1000, &view)), [(12, 5)]);
    verdict(&mut view, 5, Verdict::Unknown);
    assert_eq!(replaced(&step(&mut Leader::new(ms(1000)), 1000, &view)), [], "it is waited for");
    verdict(&mut view, 5, Verdict::SubjectivelyDown);
    assert_eq!(replaced(&step(&mut Leader::new(ms(1000)), 1000, &view)), [(12, 4)]);
}

#[test]
fn a_second_lost_replica_is_an_operators_business_and_he_is_told_once() {
    let mut view = settled();
    let mut leader = Leader::new(ms(1000));
    let mut report = |at, view: &ClusterView, node: u64| {
        let (shard, raft_id) = (SHARD, node + 10);
        let report = v1::ReportAmnesiaRequest { shard, raft_id, node, ..Default::default() };
        let mut out = Vec::new();
        leader.amnesia(ms(at), view, report, &mut out);
        out
    };
    assert_eq!(replaced(&report(1000, &view, 2)), [(12, 2)]);
    assert_eq!(report(1000, &view, 9), [], "a replica that is not known");
    topology_mut(&mut view).shards[0].replicas[1].role = v1::ReplicaRole::Learner.into();
    let effects = report(1000, &view, 3);
    let [Effect::Propose(Command::RecordEvent(event))] = &effects[..] else {
        panic!("{effects:?}")
    };
    assert_eq!(event.kind, "data-loss-possible");
    assert_eq!(report(9000, &view, 3), []);
}

#[test]
fn a_voter_is_replaced_only_while_the_others_serve() {
    let mut view = settled();
    let mut leader = Leader::new(ms(1000));
    let report = |leader: &mut Leader, view: &ClusterView, node: u64, may_open| {
        let (shard, raft_id) = (SHARD, node + 10);
        let report =
            v1::ReportAmnesiaRequest { shard, raft_id, node, may_open, ..Default::default() };
        let mut out = Vec::new();
        leader.amnesia(ms(1000), view, report, &mut out);
        out
    };
    verdict(&mut view, 3, Verdict::ObjectivelyDown { hard: true });
    assert_eq!(report(&mut leader, &view, 2, true), [], "the primary has not noticed yet");
    assert!(leader.lost().is_empty());
    verdict(&mut view, 3, Verdict::Up);
    verdict(&mut view, 1, Verdict::ObjectivelyDown { hard: true });
    assert_eq!(report(&mut leader, &view, 2, false), []);
    let effects = report(&mut leader, &view, 3, false);
    assert_matches!(effects[..], [Effect::Propose(Command::RecordEvent(_))], "{effects:?}");
    assert_eq!(leader.lost().len(), 2);
    step(&mut leader, 17_000, &view);
    assert!(leader.lost().is_empty(), "their nodes do not say so any more");
}

#[test]
fn no_voter_is_given_up_while_another_cannot_follow() {
    for (lacks, expected) in [(0, 1), (1, 0)] {
        let (mut view, mut out) = (settled(), Vec::new());
        let third = status_mut(&mut view, 3);
        (third.clogged, third.last_index) = (true, third.last_index - lacks);
        let report =
            v1::ReportAmnesiaRequest { shard: SHARD, raft_id: 12, node: 2, ..Default::default() };
        Leader::new(ms(1000)).amnesia(ms(1000), &view, report, &mut out);
        assert_eq!(replaced(&out).len(), expected);
    }
}

#[test]
fn nor_does_that_shard_keep_others_of_its_primary_from_getting_their_copies() {
    let mut view = settled();
    let topology = topology_mut(&mut view);
    topology.nodes[1].heartbeat_addr.clear();
    topology.nodes.push(v1::NodeInfo {
        id: 4,
        heartbeat_addr: "node:4".into(),
        ..Default::default()
    });
    topology.shards.push(v1::ShardInfo { id: 2, ..topology.shards[0].clone() });
    for node in view.nodes.values_mut() {
        node.replicas.push(v1::ReplicaStatus { shard: 2, ..node.replicas[0].clone() });
    }
    view.heartbeat(ms(1000), v1::HeartbeatReply { node: 4, ..Default::default() });
    verdict(&mut view, 4, Verdict::Up);
    let third = status_mut(&mut view, 3);
    (third.clogged, third.last_index) = (true, third.last_index - 1);
    assert_eq!(replaced(&step(&mut Leader::new(ms(1000)), 1000, &view)), [(12, 4)]);
}

#[test]
fn a_recovery_waits_for_a_copy_that_may_open() {
    let recovers_at_s = |may_open| {
        let (mut view, mut leader) = (settled(), Leader::new(ms(1000)));
        view.nodes.get_mut(&NodeId(1)).unwrap().replicas.clear();
        status_mut(&mut view, 2).held = true;
        (1..200).step_by(5).find(|s| {
            let (shard, raft_id, node) = (SHARD, 11, 1);
            let report =
                v1::ReportAmnesiaRequest { shard, raft_id, node, may_open, ..Default::default() };
            leader.amnesia(ms(s * 1000), &view, report, &mut Vec::new());
            let recovers = |e: &Effect| matches!(e, Effect::Propose(Command::RecoverShard(_)));
            step(&mut leader, s * 1000, &view).iter().any(recovers)
        })
    };
    assert_eq!((recovers_at_s(false), recovers_at_s(true)), (Some(11), Some(91)));
}

#[test]
fn nor_is_a_learner_replaced_without_them_or_a_voter_that_half_of_a_change_needs() {
    let is_replaced = |view: &ClusterView| {
        let report =
            v1::ReportAmnesiaRequest { shard: SHARD, raft_id: 12, node: 2, ..Default::default() };
        let mut out = Vec::new();
        Leader::new(ms(1000)).amnesia(ms(1000), view, report, &mut out);
        !replaced(&out).is_empty()
    };
    let mut view = settled();
    status_mut(&mut view, 1).membership.as_mut().unwrap().voters_outgoing = vec![11, 12, 14];
    assert!(!is_replaced(&view));
    let mut view = settled();
    topology_mut(&mut view).shards[0].replicas[1].set_role(v1::ReplicaRole::Learner);
    assert!(is_replaced(&view));
    verdict(&mut view, 1, Verdict::ObjectivelyDown { hard: true });
    assert!(!is_replaced(&view));
}

#[test]
fn a_silent_proxy_is_retired() {
    let mut view = settled();
    let proxy = |id| v1::ProxyInfo { id, ..Default::default() };
    topology_mut(&mut view).proxies = vec![proxy(1), proxy(2)];
    let mut leader = Leader::new(ms(0));
    for at in 0..=60 {
        assert_eq!(step(&mut leader, at * 1000, &view), [], "after {at} s");
        leader.hear_proxy(ms(at * 1000), ProxyId(2));
    }
    let effects = step(&mut leader, 61_000, &view);
    let retired = |effect: &Effect| match effect {
        Effect::Propose(Command::RetireProxy(command)) => command.proxy,
        other => panic!("{other:?}"),
    };
    assert_eq!(effects.iter().map(retired).collect::<Vec<_>>(), [1]);
}

#[test]
fn a_leader_that_slept_takes_no_proxy_for_silent() {
    let mut view = settled();
    topology_mut(&mut view).proxies = vec![v1::ProxyInfo { id: 1, ..Default::default() }];
    let mut leader = Leader::new(ms(0));
    step(&mut leader, 0, &view);
    assert_eq!(step(&mut leader, 90_000, &view), []);
}

#[test]
fn a_late_round_retires_nobody() {
    let mut view = settled();
    topology_mut(&mut view).proxies = vec![v1::ProxyInfo { id: 1, ..Default::default() }];
    let mut leader = Leader::new(ms(0));
    for at in 0..=59 {
        step(&mut leader, at * 1000, &view);
    }
    assert_eq!(step(&mut leader, 61_500, &view), []);
    let effects = step(&mut leader, 62_500, &view);
    assert_matches!(effects[..], [Effect::Propose(Command::RetireProxy(_))], "{effects:?}");
}

#[test]
fn a_membership_is_changed_once_and_again_when_the_order_was_lost() {
    let mut view = settled();
    let replica = &mut topology_mut(&mut view).shards[0].replicas[1];
    (replica.raft_id, replica.role) = (14, v1::ReplicaRole::Learner.into());
    let mut leader = Leader::new(ms(1000));
    let effects = step(&mut leader, 1000, &view);
    let [Effect::Order(NodeOrder { node: NodeId(1), shard: ShardId(SHARD), order })] = &effects[..]
    else {
        panic!("{effects:?}")
    };
    let add = v1::ChangeMembership { add_learners: vec![14], ..Default::default() };
    assert_eq!(*order, Order::ChangeMembership(add));
    assert_eq!(step(&mut leader, 2000, &view), [], "it is under way");
    assert_eq!(answer(&mut leader, 2500, &effects[0], None), []);
    assert_eq!(step(&mut leader, 3500, &view), effects);
    answer(&mut leader, 3600, &effects[0], done(5));
    assert_eq!(leader.next_wake(), ms(3800), "the next step as soon as heartbeats show this one");
}

#[test]
fn a_refused_hand_over_is_ordered_again_for_a_while() {
    let view = settled();
    let mut leader = Leader::new(ms(1000));
    let order = hand_over(&mut leader, 1000, &view, 2);
    let transfer = Order::TransferLeader(v1::TransferLeader { to_raft_id: 12 });
    assert_eq!(
        order,
        [Effect::Order(NodeOrder { node: NodeId(1), shard: ShardId(SHARD), order: transfer })]
    );
    assert_eq!(answer(&mut leader, 1001, &order[0], refused("not heard recently")), []);
    assert_eq!(step(&mut leader, 1050, &view), []);
    assert_eq!(step(&mut leader, 1101, &view), order);
    let effects = answer(&mut leader, 1104, &order[0], done(6));
    let [
        Effect::Propose(Command::PrimaryIs(new)),
        Effect::Propose(Command::RecordFailover(record)),
        Effect::HandedOver { ticket: 77, result: Ok(report) },
    ] = &effects[..]
    else {
        panic!("{effects:?}")
    };
    assert_eq!(*new, PrimaryIs { shard: SHARD, term: 6, node: 2 });
    assert_eq!((record.report, record.last_alive_ms), (Some(*report), 1_001_101));
    assert_eq!((report.old_node, report.elected_ms, report.planned), (1, 3.0, true));
}

#[test]
fn an_operator_is_told_why_a_hand_over_failed() {
    let view = settled();
    let failed = |effects: Vec<Effect>| match &effects[..] {
        [Effect::HandedOver { ticket: 77, result: Err(reason) }] => reason.clone(),
        other => panic!("{other:?}"),
    };
    let mut leader = Leader::new(ms(1000));
    assert!(failed(hand_over(&mut leader, 1000, &view, 1)).contains("primary of shard 1 already"));
    let order = hand_over(&mut leader, 1000, &view, 2);
    assert!(failed(hand_over(&mut leader, 1000, &view, 3)).contains("under way"));
    let reason = failed(answer(&mut leader, 2000, &order[0], refused("too far behind")));
    assert_eq!(reason, "node 1: too far behind");
    let order = hand_over(&mut leader, 3000, &view, 2);
    assert!(failed(answer(&mut leader, 8000, &order[0], None)).contains("does not answer"));
    hand_over(&mut leader, 9000, &view, 2);
    let mut out = Vec::new();
    leader.end(&mut out);
    assert!(failed(out).contains("another sentinel"));
}

#[test]
fn answers_of_a_failover_go_to_the_policy() {
    let mut view = settled();
    verdict(&mut view, 1, Verdict::ObjectivelyDown { hard: true });
    let mut leader = Leader::new(ms(1030));
    let effects = step(&mut leader, 1030, &view);
    let orders = effects.into_iter().filter_map(|effect| match effect {
        Effect::Order(order) => Some(order),
        _ => None,
    });
    let mut out = Vec::new();
    for order in orders {
        let mut status = view.nodes[&order.node].replicas[0].clone();
        status.leader_raft_id = 0;
        let reply = v1::OrderReply { done: true, status: Some(status), ..Default::default() };
        let news = leader.answered(now(1040), order, Some(Box::new(reply)), &mut out);
        leader.step(now(1040), &config(), &view, news.into_iter().collect(), &mut out);
    }
    let campaign = Order::Campaign(v1::Campaign { term: 5 });
    assert_eq!(
        out,
        [Effect::Order(NodeOrder { node: NodeId(2), shard: ShardId(SHARD), order: campaign })]
    );
    view.primary_reported(ShardId(SHARD), Primary { term: 6, node: NodeId(2) });
    let effects = step(&mut leader, 1060, &view);
    assert_matches!(effects[0], Effect::Propose(Command::PrimaryIs(PrimaryIs { term: 6, .. })));
}

#[test]
fn a_replica_with_another_state_is_rebuilt_and_a_primary_hands_over_first() {
    for odd in [2, 1] {
        let mut view = settled();
        let reply_of = |node| {
            let mut reply = reply(node);
            let digest: &[u8] = if node == odd { b"odd" } else { b"right" };
            let status = &mut reply.replicas[0];
            (status.digest_index, status.digest) = (40, bytes::Bytes::from_static(digest));
            reply
        };
        for node in 1..=3 {
            view.heartbeat(ms(1000), reply_of(node));
        }
        let mut leader = Leader::new(ms(0));
        let effects = step(&mut leader, 1000, &view);
        let told = |effect: &Effect| matches!(effect, Effect::Propose(Command::RecordEvent(e)) if e.kind == "replicas-differ");
        if odd == 1 {
            assert_matches!(effects[..], [Effect::Order(_)], "{effects:?}");
            continue;
        }
        assert!(crate::schedule::primaries::planned(&view, ShardId(1), NodeId(2)).is_err());
        assert_eq!(replaced(&effects), [(12, 2)]);
        assert!(effects.iter().any(told), "{effects:?}");
        for node in 1..=3 {
            view.heartbeat(ms(9000), reply_of(node));
        }
        let effects = step(&mut leader, 9000, &view);
        assert_eq!(replaced(&effects), [(12, 2)], "it is still there");
        assert!(!effects.iter().any(told), "{effects:?}");
        let order = Order::PassOver(v1::PassOver { outvoted: vec![12] });
        let order = Effect::Order(NodeOrder { node: NodeId(1), shard: ShardId(SHARD), order });
        assert!(effects.contains(&order), "{effects:?}");
    }
}

/// The term of each failover that is recorded, and whether it was planned.
fn failovers(effects: &[Effect]) -> Vec<(u64, bool)> {
    let reports = effects.iter().filter_map(|effect| match effect {
        Effect::Propose(Command::RecordFailover(record)) => record.report,
        _ => None,
    });
    reports.map(|report| (report.term, report.planned)).collect()
}

#[test]
fn a_hand_over_from_a_primary_with_late_heartbeats_is_no_failover() {
    for answer_first in [false, true] {
        let mut view = settled();
        let mut leader = Leader::new(ms(1000));
        let mut effects = step(&mut leader, 1000, &view);
        let order = hand_over(&mut leader, 1300, &view, 2);
        if answer_first {
            effects.extend(answer(&mut leader, 1305, &order[0], done(6)));
        }
        view.primary_reported(ShardId(SHARD), Primary { term: 6, node: NodeId(2) });
        effects.extend(step(&mut leader, 1310, &view));
        if !answer_first {
            effects.extend(answer(&mut leader, 1320, &order[0], done(6)));
        }
        assert_eq!(failovers(&effects), [(6, true)], "answer first: {answer_first}");
    }
}

#[test]
fn a_primary_that_is_lost_during_a_hand_over_is_a_failover() {
    let mut view = settled();
    let mut leader = Leader::new(ms(1000));
    let mut effects = step(&mut leader, 1000, &view);
    let order = hand_over(&mut leader, 1300, &view, 2);
    view.primary_reported(ShardId(SHARD), Primary { term: 6, node: NodeId(2) });
    effects.extend(step(&mut leader, 1900, &view));
    effects.extend(answer(&mut leader, 6300, &order[0], None));
    assert_eq!(failovers(&effects), [(6, false)]);
}

#[test]
fn a_copy_that_opens_on_another_old_folder_is_not_lost() {
    let (mut view, mut leader) = (settled(), Leader::new(ms(1000)));
    verdict(&mut view, 1, Verdict::ObjectivelyDown { hard: true });
    let report =
        v1::ReportAmnesiaRequest { shard: SHARD, raft_id: 12, node: 2, ..Default::default() };
    leader.amnesia(ms(1000), &view, report, &mut Vec::new());
    assert_eq!(leader.lost().len(), 1);
    let status = status_mut(&mut view, 2);
    (status.held, status.put_back) = (true, true);
    step(&mut leader, 3000, &view);
    assert!(leader.lost().is_empty());
}

#[test]
fn nodes_that_come_and_go_do_not_take_all_places() {
    let mut view = settled();
    let gone =
        (0..=GONE_KEPT_MAX as u64).map(|n| v1::NodeInfo { id: 10 + n, ..Default::default() });
    topology_mut(&mut view).nodes.extend(gone);
    let mut out = Vec::new();
    Leader::new(ms(0)).forget_gone(ms(1000), &view.topology, &mut out);
    let newest = Command::RemoveNode(RemoveNode { node: 10 + GONE_KEPT_MAX as u64 });
    assert_matches!(&out[..], [Effect::Propose(command)] if *command == newest, "{out:?}");
}

#[test]
fn lost_only_copies_are_placed_one_after_the_other() {
    let mut view = settled();
    let topology = topology_mut(&mut view);
    topology.level = 2;
    topology.nodes.iter_mut().for_each(|node| node.stores_backups = true);
    for id in [2, 3] {
        let lost = v1::ReplicaInfo { node: 9, raft_id: u64::from(id) * 10, ..Default::default() };
        topology.shards.push(v1::ShardInfo { id, replicas: vec![lost], ..Default::default() });
    }
    let restored = |view: &ClusterView| -> Vec<(u32, u64)> {
        let effects = step(&mut Leader::new(ms(1000)), 1000, view);
        let orders = effects.iter().filter_map(|effect| match effect {
            Effect::Propose(Command::RefoundShard(it)) => Some((it.shard, it.from?.node)),
            _ => None,
        });
        orders.collect()
    };
    let first = restored(&view);
    let [(2, heir)] = first[..] else { panic!("{first:?}") };
    topology_mut(&mut view).shards[1].replicas[0].node = heir;
    let second = restored(&view);
    assert_matches!(second[..], [(3, node)] if node != heir, "{second:?}");
}
