//! One command in, the exact change out; and properties over random commands.

use std::assert_matches;
use std::collections::BTreeSet;

use holdfast_proto::v1;
use prost::Message;

use super::command::*;
use super::limits::{EVENTS_MAX, SPEC_LEN_MAX};
use super::replicas::{check_intact, places};
use super::shards::even_slots;
use super::state::*;
use super::{Outcome, Rejection};
use crate::time::date_and_time;

fn apply(state: &mut Metadata, command: Command) -> Result<Outcome, Rejection> {
    state.apply(&LogRecord { time_ms: 1000, command: Some(command), ..Default::default() })
}

fn found(shards: u32, replicas: u32) -> Command {
    let spec = v1::ClusterSpec { shards, replicas, databases: 16, ..Default::default() };
    Command::Found(Found { cluster_id: vec![1; 16].into(), spec: Some(spec) })
}

fn node(instance: &str, port: u16, incarnation: u64) -> v1::NodeInfo {
    let addr = |offset: u16| format!("127.0.0.1:{}", port + offset);
    v1::NodeInfo {
        instance: instance.to_owned(),
        link_addr: addr(0),
        peer_addr: addr(1),
        heartbeat_addr: addr(2),
        control_addr: addr(3),
        incarnation,
        ..Default::default()
    }
}

fn register(info: v1::NodeInfo) -> Command {
    Command::RegisterNode(RegisterNode::new(info))
}

fn create(nodes: &[&[u64]]) -> Command {
    let shards = nodes.iter().map(|nodes| PlacedShard { nodes: nodes.to_vec() });
    Command::CreateShards(CreateShards { shards: shards.collect() })
}

fn primary(shard: u32, term: u64, node: u64) -> Command {
    Command::PrimaryIs(PrimaryIs { shard, term, node })
}

fn replace(expected_epoch: u64, old_raft_id: u64, node: u64) -> Command {
    let reason = "its disk is empty".to_owned();
    Command::ReplaceReplica(ReplaceReplica { shard: 1, expected_epoch, old_raft_id, node, reason })
}

fn proxy(workers: u32) -> Command {
    Command::RegisterProxy(RegisterProxy { workers, ..Default::default() })
}

fn retire(proxy: u64) -> Command {
    Command::RetireProxy(RetireProxy { proxy, reason: "silent".to_owned() })
}

/// Two shards on three nodes.
fn cluster() -> Metadata {
    let mut state = Metadata::default();
    apply(&mut state, found(2, 3)).unwrap();
    for (instance, port) in [("a", 1000), ("b", 2000), ("c", 3000)] {
        apply(&mut state, register(node(instance, port, 1))).unwrap();
    }
    apply(&mut state, create(&[&[1, 2, 3], &[2, 3, 1]])).unwrap();
    state
}

fn shard(state: &Metadata, id: u32) -> &v1::ShardInfo {
    state.topology().unwrap().shards.iter().find(|s| s.id == id).unwrap()
}

fn kinds(state: &Metadata) -> Vec<&str> {
    state.events_after(0, 0).map(|e| e.kind.as_str()).collect()
}

#[test]
fn a_cluster_is_founded_once() {
    let mut state = Metadata::default();
    assert_eq!(apply(&mut state, proxy(1)), Err(Rejection::NotFounded));
    assert_eq!(apply(&mut state, found(2, 3)), Ok(Outcome::Done));
    assert_eq!(apply(&mut state, found(2, 3)), Err(Rejection::AlreadyFounded));
    let other = Found { cluster_id: vec![2; 16].into(), spec: None };
    assert_eq!(apply(&mut state, Command::Found(other)), Err(Rejection::AnotherCluster));
    assert_eq!(state.version(), 1);
}

#[test]
fn slots_are_divided_evenly_and_completely() {
    for count in [1, 2, 3, 5, 7, 100, 16384] {
        let mut next = 0;
        for at in 0..count {
            let range = even_slots(at, count);
            assert_eq!(range.first, next);
            let len = range.last + 1 - range.first;
            assert!((16384 / count..=16384 / count + 1).contains(&len));
            next = range.last + 1;
        }
        assert_eq!(next, 16384);
    }
}

#[test]
fn a_node_that_registers_again_keeps_its_id() {
    let mut state = cluster();
    let again = register(node("b", 2500, 2));
    assert_eq!(apply(&mut state, again), Ok(Outcome::NodeRegistered { id: 2 }));
    let info = &state.topology().unwrap().nodes[1];
    assert_eq!((info.link_addr.as_str(), info.incarnation), ("127.0.0.1:2500", 2));
    assert_eq!(state.topology().unwrap().nodes.len(), 3);
    assert_eq!(kinds(&state).last(), Some(&"node-started"));
}

#[test]
fn a_copied_data_directory_is_refused() {
    let mut state = cluster();
    let mut clone = node("x", 4000, 1);
    clone.id = 2;
    let error = apply(&mut state, register(clone)).unwrap_err();
    assert_matches!(error, Rejection::WrongInstance { id: 2, .. });
    let mut stranger = node("x", 4000, 1);
    stranger.id = 9;
    assert_eq!(apply(&mut state, register(stranger)), Err(Rejection::UnknownNode(9)));
}

#[test]
fn an_older_process_does_not_overwrite_a_newer_one() {
    let mut state = cluster();
    apply(&mut state, register(node("a", 1000, 5))).unwrap();
    let stale = Rejection::StaleIncarnation { node: 1, given: 4, actual: 5 };
    assert_eq!(apply(&mut state, register(node("a", 1000, 4))), Err(stale));
}

#[test]
fn an_emptied_directory_at_a_known_address_is_a_new_node() {
    let mut state = cluster();
    let outcome = apply(&mut state, register(node("new", 2000, 7)));
    assert_eq!(outcome, Ok(Outcome::NodeRegistered { id: 4 }));
    let former = &state.topology().unwrap().nodes[1];
    assert_eq!(former.health(), v1::NodeHealth::ObjectivelyDown);
    assert_eq!(former.heartbeat_addr, "");
    assert_eq!(kinds(&state).last(), Some(&"node-replaced"));
}

#[test]
fn shards_are_created_once_on_known_distinct_nodes() {
    let mut state = cluster();
    assert_eq!(apply(&mut state, create(&[&[1, 2, 3], &[1, 2, 3]])), Err(Rejection::ShardsExist));
    let raft_ids: Vec<u64> =
        (1..=2).flat_map(|id| shard(&state, id).replicas.iter().map(|r| r.raft_id)).collect();
    assert_eq!(raft_ids, [1, 2, 3, 4, 5, 6]);

    let mut state = Metadata::default();
    apply(&mut state, found(1, 2)).unwrap();
    apply(&mut state, register(node("a", 1000, 1))).unwrap();
    assert_eq!(apply(&mut state, create(&[&[1, 2]])), Err(Rejection::UnknownNode(2)));
    assert_matches!(apply(&mut state, create(&[&[1, 1]])), Err(Rejection::Invalid(_)));
    assert_matches!(apply(&mut state, create(&[&[1]])), Err(Rejection::Invalid(_)));
}

#[test]
fn the_greatest_term_is_primary() {
    let mut state = cluster();
    assert_eq!(apply(&mut state, primary(1, 5, 2)), Ok(Outcome::Done));
    assert_eq!(apply(&mut state, primary(1, 5, 2)), Ok(Outcome::Unchanged));
    let stale = |given| Err(Rejection::StaleTerm { shard: 1, given, actual: 5 });
    assert_eq!(apply(&mut state, primary(1, 4, 1)), stale(4));
    assert_eq!(apply(&mut state, primary(1, 5, 1)), stale(5), "two winners of one term");
    assert_matches!(apply(&mut state, primary(1, 6, 99)), Err(Rejection::Invalid(_)));
    assert_eq!((shard(&state, 1).primary_node, shard(&state, 1).term), (2, 5));
}

#[test]
fn a_plan_made_for_an_older_epoch_does_nothing() {
    let mut state = cluster();
    let first = apply(&mut state, replace(1, 2, 2));
    assert_eq!(first, Ok(Outcome::ReplicaAdded { raft_id: 7 }));
    let before = state.clone();
    let stale = Rejection::StaleEpoch { shard: 1, expected: 1, actual: 2 };
    assert_eq!(apply(&mut state, replace(1, 3, 3)), Err(stale));
    assert_eq!(state, before);
}

#[test]
fn a_second_lost_replica_of_three_may_be_data_loss() {
    let mut state = cluster();
    apply(&mut state, replace(1, 2, 2)).unwrap();
    let error = apply(&mut state, replace(2, 3, 3)).unwrap_err();
    assert!(error.to_string().starts_with("DATA-LOSS-POSSIBLE"), "{error}");
    // Once the first one votes again, the next may go.
    let promote = PromoteReplica { shard: 1, expected_epoch: 2, raft_id: 7 };
    apply(&mut state, Command::PromoteReplica(promote)).unwrap();
    assert_eq!(apply(&mut state, replace(3, 3, 3)), Ok(Outcome::ReplicaAdded { raft_id: 8 }));
    let replicas: Vec<u64> = shard(&state, 1).replicas.iter().map(|r| r.raft_id).collect();
    assert_eq!(replicas, [1, 7, 8]);
}

#[test]
fn a_lost_learner_is_replaced_without_a_majority() {
    let mut state = cluster();
    apply(&mut state, replace(1, 2, 2)).unwrap();
    assert_eq!(apply(&mut state, replace(2, 7, 2)), Ok(Outcome::ReplicaAdded { raft_id: 8 }));
}

/// A reserve of shard 1 on node 4, and another node 5.
fn with_reserve() -> Metadata {
    let mut state = cluster();
    apply(&mut state, register(node("d", 4000, 1))).unwrap();
    apply(&mut state, register(node("e", 5000, 1))).unwrap();
    let add = AddReserve { shard: 1, expected_epoch: 1, node: 4, reason: String::new() };
    assert_eq!(
        apply(&mut state, Command::AddReserve(add)),
        Ok(Outcome::ReplicaAdded { raft_id: 7 })
    );
    state
}

fn copies(copies: u32) -> Command {
    Command::SetPlan(SetPlan { copies, persistence: 0 })
}

fn take_place(expected_epoch: u64, old_raft_id: u64) -> Command {
    let (shard, raft_id, reason) = (1, 7, String::new());
    Command::TakePlace(TakePlace { shard, expected_epoch, raft_id, old_raft_id, reason })
}

#[test]
fn a_copy_moves_without_a_moment_in_which_one_is_missing() {
    let mut state = with_reserve();
    apply(&mut state, take_place(2, 2)).unwrap();
    let roles = |state: &Metadata| -> Vec<(u64, v1::ReplicaRole)> {
        shard(state, 1).replicas.iter().map(|r| (r.raft_id, r.role())).collect()
    };
    use v1::ReplicaRole::{Learner, Leaving, Voter};
    assert_eq!(roles(&state), [(1, Voter), (2, Leaving), (3, Voter), (7, Learner)]);
    let release = |expected_epoch, raft_id| {
        Command::ReleaseReplica(ReleaseReplica { shard: 1, expected_epoch, raft_id })
    };
    // Replica 1 loses its data: 2 and 3 have them, or 7 and 3.
    assert!(check_intact(shard(&state, 1), 1).is_ok());
    assert!(apply(&mut state, release(3, 3)).is_err(), "it does not leave");
    let promote = PromoteReplica { shard: 1, expected_epoch: 3, raft_id: 7 };
    apply(&mut state, Command::PromoteReplica(promote)).unwrap();
    apply(&mut state, release(4, 2)).unwrap();
    assert_eq!(roles(&state), [(1, Voter), (3, Voter), (7, Voter)]);
}

#[test]
fn who_takes_a_lost_place_leaves_nobody_behind_who_could_count() {
    let mut state = with_reserve();
    // Another node has the address of node 2, so its data are gone.
    apply(&mut state, register(node("new", 2000, 1))).unwrap();
    apply(&mut state, take_place(2, 2)).unwrap();
    let lost = check_intact(shard(&state, 1), 1);
    assert_matches!(lost, Err(Rejection::TooFewIntact { intact: 1, .. }), "{lost:?}");
}

#[test]
fn contrary_orders_about_copies_wait_for_each_other() {
    let mut state = with_reserve();
    apply(&mut state, copies(5)).unwrap();
    apply(&mut state, take_place(2, 0)).unwrap();
    apply(&mut state, copies(1)).unwrap();
    let fewer = GiveUpPlace { shard: 1, expected_epoch: 3, raft_id: 2 };
    let refused = apply(&mut state, Command::GiveUpPlace(fewer)).unwrap_err().to_string();
    assert!(refused.contains("being added or removed"), "{refused}");
    let many = apply(&mut state, copies(4));
    assert_matches!(many, Err(Rejection::Invalid(_)));
}

#[test]
fn a_restart_ends_what_was_said_of_it() {
    use v1::NodeDuty::{Drained, Restarts, Serves};
    let mut state = cluster();
    let set = |node, duty: v1::NodeDuty, incarnation| {
        Command::SetDuty(SetDuty { node, duty: duty.into(), incarnation })
    };
    let stale = apply(&mut state, set(1, Restarts, 7));
    assert_matches!(stale, Err(Rejection::StaleIncarnation { .. }), "{stale:?}");
    apply(&mut state, set(1, Restarts, 1)).unwrap();
    apply(&mut state, set(2, Drained, 0)).unwrap();
    apply(&mut state, register(node("a", 1000, 2))).unwrap();
    apply(&mut state, register(node("b", 2000, 2))).unwrap();
    let nodes = &state.topology().unwrap().nodes;
    assert_eq!((nodes[0].duty(), nodes[1].duty()), (Serves, Drained), "it has copies still");
}

#[test]
fn a_lone_voter_recovers() {
    let mut state = cluster();
    let replicas = &mut state.topology_mut().unwrap().shards[0].replicas;
    replicas.truncate(2);
    replicas[1].role = v1::ReplicaRole::Learner.into();
    let alone =
        RecoverShard { shard: 1, expected_epoch: 1, participants: vec![1], ..Default::default() };
    apply(&mut state, Command::RecoverShard(alone)).unwrap();
}

#[test]
fn a_recovery_needs_a_majority_and_names_who_is_left_out() {
    let mut state = cluster();
    let recover = |expected_epoch, participants: &[u64], begun| {
        Command::RecoverShard(RecoverShard {
            shard: 1,
            expected_epoch,
            participants: participants.to_vec(),
            floor_term: 4,
            floor_index: 77,
            last_entry_ms: 1_709_210_096_789,
            begun,
            lossless: false,
        })
    };
    for few in [&[1][..], &[1, 9], &[1, 2, 9]] {
        assert_matches!(apply(&mut state, recover(1, few, false)), Err(Rejection::Invalid(_)));
    }
    assert_eq!(apply(&mut state, recover(1, &[1, 3], false)), Ok(Outcome::Done));
    let event = state.events_after(0, 1).next().unwrap();
    assert!(event.text.contains("after 2024-02-29 12:34:56.789 UTC"), "{}", event.text);
    let again = apply(&mut state, recover(1, &[1, 3], false));
    assert_matches!(again, Err(Rejection::StaleEpoch { .. }));
    let mut left_out = |begun| {
        let (number, epoch) = (shard(&state, 1).recovery.clone().unwrap(), shard(&state, 1).epoch);
        apply(&mut state, recover(epoch, &[1, 3], begun)).unwrap();
        (number.number, number.left_out, number.outdated)
    };
    assert_eq!(left_out(false), (1, vec![2], vec![]));
    assert_eq!(left_out(true), (2, vec![2], vec![]));
    assert_eq!(left_out(false), (3, vec![2], vec![2]));
    assert_eq!(left_out(false), (4, vec![2], vec![2]), "for good");
}

#[test]
fn users_and_settings_fit_into_a_message_or_are_refused() {
    let mut state = cluster();
    let user = |name: String, len: usize| {
        let rules = format!("on nopass ~{} &* +@all", "k".repeat(len));
        Command::ChangeUsers(ChangeUsers {
            changes: vec![v1::UserChange { name, expected: String::new(), rules }],
        })
    };
    let mut count = 0;
    let refused = loop {
        assert!(count * 60_000 <= SPEC_LEN_MAX, "too many were accepted");
        match apply(&mut state, user(format!("user-{count}"), 60_000)) {
            Ok(_) => count += 1,
            Err(refused) => break refused,
        }
    };
    assert_matches!(refused, Rejection::SpecTooLong { .. }, "{refused}");
    assert_eq!(count, SPEC_LEN_MAX / 60_050, "as many as fit");
    let spec = state.topology().unwrap().spec.as_ref().unwrap();
    assert_eq!(spec.users.len(), count, "nothing of it is there");
    assert_eq!(apply(&mut state, user("small".to_owned(), 10)), Ok(Outcome::Done));
}

#[test]
fn what_others_say_is_kept_at_a_bearable_length() {
    let mut state = cluster();
    let long = "ü".repeat(100_000);
    let event = RecordEvent { kind: long.clone(), text: long.clone(), ..Default::default() };
    apply(&mut state, Command::RecordEvent(event)).unwrap();
    let event = state.events_after(0, 1).next().unwrap();
    assert!(event.text.len() <= 1024 && event.kind.len() <= 1024 && event.text.ends_with('…'));
    let zone = v1::NodeInfo { zone: long, ..node("z", 9000, 1) };
    assert_matches!(apply(&mut state, register(zone)), Err(Rejection::Invalid(_)));
}

#[test]
fn a_shard_is_founded_anew_with_one_voter_and_new_ids() {
    let mut state = cluster();
    let from =
        v1::ShardCopy { raft_id: 2, node: 2, last_term: 4, last_index: 40, ..Default::default() };
    let refound = |epoch, from| {
        Command::RefoundShard(RefoundShard { shard: 1, expected_epoch: epoch, from, term: 9 })
    };
    let stale = apply(&mut state, refound(7, Some(from)));
    assert_matches!(stale, Err(Rejection::StaleEpoch { .. }), "{stale:?}");
    let elsewhere = v1::ShardCopy { node: 3, ..from };
    assert!(apply(&mut state, refound(1, Some(elsewhere))).is_err());
    assert_eq!(apply(&mut state, refound(1, Some(from))), Ok(Outcome::Done));
    let shard = &state.topology().unwrap().shards[0];
    let voters = shard.replicas.iter().filter(|r| r.role() == v1::ReplicaRole::Voter);
    let voters: Vec<(u64, Option<u64>)> =
        voters.map(|r| (r.node, r.origin.map(|origin| origin.raft_id))).collect();
    assert_eq!(voters, [(2, Some(2))]);
    assert!(shard.replicas.iter().all(|r| r.raft_id > 6), "ids are not used again");
    assert_eq!(shard.recovery.as_ref().unwrap().number, 1);
}

#[test]
fn a_removed_node_is_forgotten_when_it_hosts_nothing() {
    let mut state = cluster();
    let remove = |node| Command::RemoveNode(RemoveNode { node });
    assert_eq!(apply(&mut state, remove(1)), Ok(Outcome::Done));
    let nodes = |state: &Metadata| state.topology().unwrap().nodes.clone();
    assert!(nodes(&state)[0].peer_addr.is_empty(), "its copies are to be made elsewhere first");
    assert_eq!(apply(&mut state, remove(1)), Ok(Outcome::Unchanged));
    apply(&mut state, register(node("spare", 9000, 1))).unwrap();
    assert_eq!(apply(&mut state, remove(4)), Ok(Outcome::Done));
    assert_eq!(nodes(&state).len(), 3);
    assert_eq!(apply(&mut state, remove(4)), Err(Rejection::UnknownNode(4)));
}

/// As after a copy of its configuration ran elsewhere.
#[test]
fn a_node_takes_its_address_back() {
    let mut state = cluster();
    let own = state.topology().unwrap().nodes[0].clone();
    let copy = v1::NodeInfo { id: 0, instance: "copy".to_owned(), ..own.clone() };
    apply(&mut state, register(copy)).unwrap();
    assert!(state.topology().unwrap().nodes[0].peer_addr.is_empty());
    apply(&mut state, register(own.clone())).unwrap();
    let nodes = &state.topology().unwrap().nodes;
    assert_eq!((&nodes[0].peer_addr, nodes[3].peer_addr.as_str()), (&own.peer_addr, ""));
}

#[test]
fn nodes_that_take_turns_at_one_address_never_make_each_other_gone() {
    let mut state = cluster();
    let nodes = state.topology().unwrap().nodes.clone();
    let mover = v1::NodeInfo { peer_addr: nodes[0].peer_addr.clone(), ..nodes[1].clone() };
    for (node, other) in [(&mover, 0), (&nodes[0], 1), (&mover, 0)] {
        apply(&mut state, register(node.clone())).unwrap();
        assert_eq!(state.topology().unwrap().nodes[other], super::displaced(&nodes[other]));
    }
}

#[test]
fn a_node_that_was_gone_makes_no_older_one_gone() {
    let mut state = cluster();
    let nodes = state.topology().unwrap().nodes.clone();
    let scratch = v1::NodeInfo { id: 0, instance: "scratch".to_owned(), ..nodes[1].clone() };
    apply(&mut state, register(scratch)).unwrap();
    let back = v1::NodeInfo { peer_addr: nodes[0].peer_addr.clone(), ..nodes[1].clone() };
    apply(&mut state, register(back)).unwrap();
    assert_eq!(state.topology().unwrap().nodes[0], super::displaced(&nodes[0]));
}

#[test]
fn times_are_for_people() {
    assert_eq!(date_and_time(0), "1970-01-01 00:00:00.000");
    assert_eq!(date_and_time(1_709_210_096_789), "2024-02-29 12:34:56.789");
    assert_eq!(date_and_time(u64::MAX), "18446744073709551615 ms");
}

fn retired(state: &Metadata) -> Vec<(u64, u64)> {
    let retired = &state.topology().unwrap().retired_workers;
    retired.iter().map(|range| (range.first, range.last)).collect()
}

/// Each round is a bad hour: a proxy and a node restart, and a shard changes its primary.
#[test]
fn a_year_of_restarts_leaves_the_metadata_as_long_as_half_a_year() {
    let mut state = cluster();
    let mut age = |hours: std::ops::Range<u64>| {
        for hour in hours {
            apply(&mut state, proxy(4)).unwrap();
            // The first proxy stays for ever.
            if hour > 1 {
                apply(&mut state, retire(hour)).unwrap();
            }
            apply(&mut state, register(node("a", 1000, hour + 1))).unwrap();
            apply(&mut state, primary(1, hour, 1 + hour % 3)).unwrap();
        }
        prost::Message::encoded_len(&state)
    };
    let (half, whole) = (age(1..4380), age(4380..8760));
    // Numbers get longer.
    assert!(whole < half + half / 20, "{half} bytes, then {whole}");
}

#[test]
fn worker_ids_are_never_given_twice() {
    // They begin above 62, which is `worker_id_at` the time of the records.
    let mut state = cluster();
    let workers = |state: &mut Metadata, count| match apply(state, proxy(count)) {
        Ok(Outcome::ProxyRegistered { workers, .. }) => workers,
        other => panic!("{other:?}"),
    };
    assert_eq!(workers(&mut state, 2), [63, 64]);
    assert_eq!(workers(&mut state, 1), [65]);
    assert_eq!(workers(&mut state, 2), [66, 67]);
    apply(&mut state, retire(2)).unwrap();
    assert_eq!(retired(&state), [(1, 62), (65, 65)]);
    apply(&mut state, retire(1)).unwrap();
    assert_eq!(retired(&state), [(1, 65)]);
    apply(&mut state, retire(3)).unwrap();
    assert_eq!(retired(&state), [(1, 67)]);
    assert_eq!(workers(&mut state, 1), [68]);
    assert_matches!(apply(&mut state, proxy(0)), Err(Rejection::Invalid(_)));
}

#[test]
fn nor_are_they_by_sentinels_on_old_folders() {
    let mut old = Metadata::default();
    apply(&mut old, found(1, 1)).unwrap();
    apply(&mut old, register(node("a", 1000, 1))).unwrap();
    apply(&mut old, create(&[&[1]])).unwrap();
    let given = [60_000, 61_000].map(|time_ms| {
        let record = LogRecord { time_ms, command: Some(proxy(2)), ..Default::default() };
        match old.clone().apply(&record) {
            Ok(Outcome::ProxyRegistered { workers, .. }) => workers,
            other => panic!("{other:?}"),
        }
    });
    assert!(given[0][1] < given[1][0], "{given:?}");
}

#[test]
fn a_proxy_that_needs_another_worker_id_stays_the_same_proxy() {
    // They begin above 62, which is `worker_id_at` the time of the records.
    let mut state = cluster();
    let renew = |proxy, keeps: &[u64], workers| {
        let keeps = keeps.to_vec();
        Command::RegisterProxy(RegisterProxy { proxy, keeps, workers, ..Default::default() })
    };
    apply(&mut state, proxy(2)).unwrap();
    apply(&mut state, proxy(1)).unwrap();
    let registered =
        |id, workers: &[u64]| Ok(Outcome::ProxyRegistered { id, workers: workers.to_vec() });
    assert_eq!(apply(&mut state, renew(2, &[], 1)), registered(2, &[66]));
    // The answer got lost and it asks again.
    assert_eq!(apply(&mut state, renew(2, &[], 1)), registered(2, &[67]));
    let topology = state.topology().unwrap();
    assert_eq!((topology.proxies.len(), &topology.proxies[1].workers[..]), (2, &[67][..]));
    assert_eq!(retired(&state), [(1, 62), (65, 66)]);
    // Once retired, what it kept is not given back to it.
    apply(&mut state, retire(1)).unwrap();
    assert_eq!(apply(&mut state, renew(1, &[63, 64], 0)), registered(3, &[]));
    assert_eq!(retired(&state), [(1, 66)]);
}

#[test]
fn a_late_verdict_about_a_former_process_is_stale() {
    let mut state = cluster();
    apply(&mut state, register(node("a", 1000, 5))).unwrap();
    let health = v1::NodeHealth::ObjectivelyDown.into();
    let down = |incarnation| {
        Command::SetHealth(SetHealth { node: 1, health, incarnation, reason: String::new() })
    };
    let stale = Rejection::StaleIncarnation { node: 1, given: 1, actual: 5 };
    assert_eq!(apply(&mut state, down(1)), Err(stale));
    assert_eq!(apply(&mut state, down(5)), Ok(Outcome::Done));
    assert_eq!(apply(&mut state, down(5)), Ok(Outcome::Unchanged));
}

#[test]
fn settings_change_and_the_password_stays_out_of_the_history() {
    let mut state = cluster();
    let settings = [("requirepass", "s3cret"), ("timeout", "30")];
    let settings = settings.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
    apply(&mut state, Command::SetSettings(SetSettings { settings })).unwrap();
    let spec = state.topology().unwrap().spec.as_ref().unwrap();
    assert_eq!(spec.password, "s3cret");
    assert_eq!(spec.settings.get("timeout").map(String::as_str), Some("30"));
    assert!(!spec.settings.contains_key("requirepass"));
    assert!(state.events_after(0, 0).all(|e| !e.text.contains("s3cret")));
}

#[test]
fn wrong_settings_change_nothing() {
    let mut state = cluster();
    let set = |pairs: &[(&str, &str)]| {
        let settings = pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        Command::SetSettings(SetSettings { settings })
    };
    let before = state.clone();
    for wrong in [
        &[("timeout", "30"), ("hz", "many")][..],
        &[("no-such-parameter", "1")],
        &[("databases", "3")],
    ] {
        assert_matches!(apply(&mut state, set(wrong)), Err(Rejection::Invalid(_)), "{wrong:?}");
        assert_eq!(state, before);
    }
    apply(&mut state, set(&[("maxmemory", "1GB"), ("min-slaves-to-write", "1")])).unwrap();
    let spec = state.topology().unwrap().spec.as_ref().unwrap();
    assert_eq!(spec.settings.get("maxmemory").map(String::as_str), Some("1073741824"));
    assert_eq!(spec.settings.get("min-replicas-to-write").map(String::as_str), Some("1"));
}

#[test]
fn a_change_of_users_that_is_repeated_is_made_once() {
    let mut state = cluster();
    let (name, rules) = ("joe".to_owned(), "on nopass (~a +get)".to_owned());
    let changes = vec![v1::UserChange { name, expected: String::new(), rules }];
    for outcome in [Outcome::Done, Outcome::Unchanged] {
        let command = Command::ChangeUsers(ChangeUsers { changes: changes.clone() });
        assert_eq!(apply(&mut state, command), Ok(outcome));
    }
}

#[test]
fn users_change_only_from_what_was_expected() {
    let mut state = cluster();
    let change = |name: &str, expected: &str, rules: &str| v1::UserChange {
        name: name.to_owned(),
        expected: expected.to_owned(),
        rules: rules.to_owned(),
    };
    let users = |changes: Vec<v1::UserChange>| Command::ChangeUsers(ChangeUsers { changes });
    let (old, new) = ("on nopass ~* +get", "on nopass ~* +set");
    assert_eq!(apply(&mut state, users(vec![change("joe", "", old)])), Ok(Outcome::Done));
    let stale = Err(Rejection::StaleUser("joe".to_owned()));
    let both = vec![change("ann", "", old), change("joe", "", new)];
    assert_eq!(apply(&mut state, users(both)), stale, "all of them or none");
    assert_eq!(state.topology().unwrap().spec.as_ref().unwrap().users.len(), 1);
    assert_eq!(apply(&mut state, users(vec![change("joe", old, new)])), Ok(Outcome::Done));
    let wrong = vec![change("joe", new, "on +nosuchcommand")];
    assert_matches!(apply(&mut state, users(wrong)), Err(Rejection::Invalid(_)));
    assert_eq!(apply(&mut state, users(vec![change("joe", new, "")])), Ok(Outcome::Done));
    assert!(state.topology().unwrap().spec.as_ref().unwrap().users.is_empty());
    let texts: Vec<&str> = state.events_after(0, 0).map(|e| e.text.as_str()).collect();
    assert!(texts.contains(&"users changed: joe") && texts.iter().all(|t| !t.contains("nopass")));
}

#[test]
fn requirepass_replaces_the_passwords_of_a_changed_default_user() {
    let mut state = cluster();
    let rules = "on sanitize-payload #30c952fab122c3f9759f02a6d95c3758b246b4fee239957b2d4fee46e26170c4 ~a* resetchannels -@all +get";
    let change = v1::UserChange {
        name: "default".to_owned(),
        expected: String::new(),
        rules: rules.to_owned(),
    };
    apply(&mut state, Command::ChangeUsers(ChangeUsers { changes: vec![change] })).unwrap();
    let settings = [("requirepass".to_owned(), "new".to_owned())].into();
    apply(&mut state, Command::SetSettings(SetSettings { settings })).unwrap();
    let spec = state.topology().unwrap().spec.as_ref().unwrap();
    let user = holdfast_proto::acl::User::parse(&spec.users["default"]).unwrap();
    assert!(user.accepts(b"new") && !user.accepts(b"pw"));
    assert!(spec.users["default"].ends_with(" ~a* resetchannels -@all +get"));
}

#[test]
fn a_failover_is_recorded_once_and_amended_by_the_proxies() {
    let mut state = cluster();
    let report = v1::FailoverReport {
        shard: 1,
        old_node: 1,
        new_node: 2,
        term: 6,
        detected_ms: 30.0,
        elected_ms: 290.0,
        ..Default::default()
    };
    let record =
        Command::RecordFailover(RecordFailover { report: Some(report), last_alive_ms: 50_000 });
    let version = state.version();
    assert_eq!(apply(&mut state, record.clone()), Ok(Outcome::Done));
    assert_eq!(apply(&mut state, record), Ok(Outcome::Unchanged));
    for (first_reply_unix_ms, held) in [(50_320, 5), (50_310, 7), (50_400, 0)] {
        let seen = v1::ProxyFailoverReport {
            shard: 1,
            term: 6,
            first_reply_unix_ms,
            held,
            ..Default::default()
        };
        apply(&mut state, Command::AmendFailover(AmendFailover { seen: Some(seen) })).unwrap();
    }
    let event = state.events_after(0, 1).next().unwrap().clone();
    let report = event.failover.unwrap();
    assert_eq!((event.time_ms, report.first_reply_ms, report.requests_held), (50_290, 310.0, 12));
    assert_eq!(state.version(), version, "history is no topology");
}

#[test]
fn a_reply_that_nobody_waited_for_does_not_lengthen_a_failover() {
    let mut state = cluster();
    let report = v1::FailoverReport { shard: 1, term: 6, elected_ms: 109.0, ..Default::default() };
    let record = RecordFailover { report: Some(report), last_alive_ms: 50_000 };
    apply(&mut state, Command::RecordFailover(record)).unwrap();
    let first_reply_unix_ms = 54_088;
    let seen =
        v1::ProxyFailoverReport { shard: 1, term: 6, first_reply_unix_ms, ..Default::default() };
    apply(&mut state, Command::AmendFailover(AmendFailover { seen: Some(seen) })).unwrap();
    assert_eq!(state.events_after(0, 1).next().unwrap().failover, Some(report));
}

#[test]
fn one_crash_is_one_event_though_the_next_process_registers_before_it_answers() {
    use v1::NodeHealth::{ObjectivelyDown, Up};
    let set_health = |health: v1::NodeHealth, incarnation, reason: &str| {
        let (health, reason) = (health.into(), reason.to_owned());
        Command::SetHealth(SetHealth { node: 1, health, incarnation, reason })
    };
    let mut state = cluster();
    let before = state.last_event_id();
    apply(&mut state, set_health(ObjectivelyDown, 1, "its process is gone")).unwrap();
    apply(&mut state, register(node("a", 1000, 2))).unwrap();
    apply(&mut state, set_health(ObjectivelyDown, 2, SetHealth::STARTING)).unwrap();
    assert_eq!(state.topology().unwrap().nodes[0].health(), ObjectivelyDown);
    apply(&mut state, set_health(Up, 2, "it answers")).unwrap();
    let kinds: Vec<&str> = state.events_after(before, 0).map(|it| it.kind.as_str()).collect();
    assert_eq!(kinds, ["node-down", "node-started", "node-up"]);
}

#[test]
fn the_history_is_bounded_and_its_ids_go_on() {
    let mut state = cluster();
    let before = state.last_event_id();
    for _ in 0..2 * EVENTS_MAX {
        apply(&mut state, Command::RecordEvent(RecordEvent::default())).unwrap();
    }
    let ids: Vec<u64> = state.events_after(0, 0).map(|e| e.id).collect();
    assert!(ids.len() <= EVENTS_MAX);
    assert_eq!(ids.last(), Some(&(before + 2 * EVENTS_MAX as u64)));
    assert!(ids.windows(2).all(|pair| pair[0] + 1 == pair[1]));
    let last = *ids.last().unwrap();
    assert_eq!(state.events_after(last - 3, 0).count(), 3);
    assert_eq!(state.events_after(0, 2).map(|e| e.id).collect::<Vec<_>>(), [last - 1, last]);
}

mod properties {
    use proptest::prelude::*;

    use super::*;

    fn any_command() -> impl Strategy<Value = Command> {
        prop_oneof![
            (1..6_u16, 1..4_u64).prop_map(|(n, i)| register(node(&n.to_string(), n * 1000, i))),
            (1..4_u16, 6..9_u16).prop_map(|(n, i)| register(node(&i.to_string(), n * 1000, 1))),
            Just(create(&[&[1, 2, 3], &[2, 3, 1]])),
            (1..4_u32, 0..9_u64, 0..6_u64).prop_map(|(s, t, n)| primary(s, t, n)),
            (0..5_u64, 0..12_u64, 0..6_u64).prop_map(|(e, r, n)| replace(e, r, n)),
            (1..3_u32, 0..5_u64, 0..12_u64).prop_map(|(shard, expected_epoch, raft_id)| {
                Command::PromoteReplica(PromoteReplica { shard, expected_epoch, raft_id })
            }),
            (0..4_u32).prop_map(proxy),
            (0..5_u64).prop_map(retire),
            (0..4_u64, 0..4_u64, 0..4_i32).prop_map(|(node, incarnation, health)| {
                Command::SetHealth(SetHealth { node, health, incarnation, reason: String::new() })
            }),
            Just(found(2, 3)),
            copies_command(),
        ]
    }

    fn copies_command() -> impl Strategy<Value = Command> {
        let any = (0..9_u8, 1..3_u32, 1..9_u64, 0..14_u64, 0..14_u64);
        any.prop_map(|(kind, shard, expected_epoch, raft_id, old_raft_id)| {
            let (node, reason) = (old_raft_id % 6, String::new());
            match kind {
                0 | 1 => Command::AddReserve(AddReserve { shard, expected_epoch, node, reason }),
                2 => Command::DropReserve(DropReserve { shard, expected_epoch, raft_id, reason }),
                3 | 4 => Command::TakePlace(TakePlace {
                    shard,
                    expected_epoch,
                    raft_id,
                    old_raft_id,
                    reason,
                }),
                5 => Command::GiveUpPlace(GiveUpPlace { shard, expected_epoch, raft_id }),
                6 => Command::ReleaseReplica(ReleaseReplica { shard, expected_epoch, raft_id }),
                7 => Command::ReturnPlace(ReturnPlace { shard, expected_epoch, raft_id }),
                _ => copies(1 + raft_id as u32 % 5),
            }
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]

        #[test]
        fn whatever_is_proposed_the_metadata_stays_sound(
            commands in proptest::collection::vec(any_command(), 1..80)
        ) {
            let mut state = Metadata::default();
            apply(&mut state, found(2, 3)).unwrap();
            let (mut raft_ids, mut workers) = (BTreeSet::new(), BTreeSet::new());
            for command in commands {
                let before = state.clone();
                let outcome = apply(&mut state, command);
                let (old, new) = (before.topology().unwrap(), state.topology().unwrap());
                match outcome {
                    // A rejected command changes nothing.
                    Err(_) | Ok(Outcome::Unchanged) => prop_assert_eq!(&before, &state),
                    Ok(outcome) => {
                        if let Outcome::ProxyRegistered { workers: given, .. } = &outcome {
                            for worker in given {
                                prop_assert!(workers.insert(*worker), "worker id given twice");
                                let is_in =
                                    |r: &v1::WorkerRange| (r.first..=r.last).contains(worker);
                                prop_assert!(!new.retired_workers.iter().any(is_in));
                            }
                        }
                        if let Outcome::ReplicaAdded { raft_id } = outcome {
                            prop_assert!(raft_ids.insert(raft_id), "raft id given twice");
                        }
                        prop_assert!(new.version >= old.version);
                        prop_assert_eq!(new.version > old.version, new != old);
                    }
                }
                for shard in &new.shards {
                    raft_ids.extend(shard.replicas.iter().map(|r| r.raft_id));
                    let nodes: BTreeSet<u64> = shard.replicas.iter().map(|r| r.node).collect();
                    prop_assert_eq!(nodes.len(), shard.replicas.len(), "one replica per node");
                    // Those who have the data, whether the group has followed the last change or not.
                    let has = |role, from: Option<v1::VoteFrom>| {
                        let of = shard.replicas.iter().filter(move |r| r.role() == role);
                        of.filter(|r| from.is_none_or(|from| r.vote_from() == from)).count()
                    };
                    let voters = has(v1::ReplicaRole::Voter, None);
                    let heirs = has(v1::ReplicaRole::Learner, Some(v1::VoteFrom::Leaving));
                    let added = has(v1::ReplicaRole::Learner, Some(v1::VoteFrom::Nobody));
                    let leaving = has(v1::ReplicaRole::Leaving, None);
                    prop_assert!(heirs <= leaving, "{shard:?}");
                    let intact = voters + leaving.max(heirs + added);
                    prop_assert!(intact > places(shard).count() / 2, "intact majority: {shard:?}");
                }
            }
            // A snapshot is the state.
            let copy = Metadata::decode_snapshot(&state.encode_snapshot()).unwrap();
            prop_assert_eq!(copy, state);
        }
    }

    #[test]
    fn log_records_survive_the_disk() {
        let record = LogRecord { time_ms: 7, command: Some(found(2, 3)), ..Default::default() };
        assert_eq!(LogRecord::decode(&record.encode_to_vec()[..]).unwrap(), record);
    }
}

#[test]
fn an_empty_cluster_goes_on_from_a_nodes_topology_and_gives_no_id_again() {
    let founded = || {
        let mut state = Metadata::default();
        apply(&mut state, found(1, 1)).unwrap();
        state
    };
    let proxy = || Command::RegisterProxy(RegisterProxy { workers: 2, ..Default::default() });
    let mut lost = founded();
    for command in [register(node("a", 1000, 1)), create(&[&[1]]), proxy()] {
        apply(&mut lost, command).unwrap();
    }
    let heard = lost.topology().unwrap().clone();
    let recall = || Command::Recall(Box::new(heard.clone()));
    assert_eq!(apply(&mut lost, recall()), Ok(Outcome::Unchanged));

    let mut crowded = founded();
    apply(&mut crowded, register(node("new", 2000, 1))).unwrap();
    assert!(apply(&mut crowded, recall()).is_err(), "two nodes would be number 1");

    let mut state = founded();
    apply(&mut state, recall()).unwrap();
    assert!(state.version() > heard.version);
    assert_eq!(state.topology().unwrap().shards, heard.shards);
    assert!(state.backups.wanted_after([].into_iter(), true, 1 << 40).is_some(), "none is known");
    let back = v1::NodeInfo { id: 1, ..node("a", 1000, 2) };
    assert_eq!(apply(&mut state, register(back)), Ok(Outcome::NodeRegistered { id: 1 }));
    let new = apply(&mut state, register(node("b", 2000, 1)));
    assert_matches!(new, Ok(Outcome::NodeRegistered { id: 2.. }));
    let Ok(Outcome::ProxyRegistered { id: 2.., workers }) = apply(&mut state, proxy()) else {
        panic!()
    };
    assert!(workers[0] > 2);
}

#[test]
fn worker_ids_go_on_above_a_floor() {
    let mut state = Metadata::default();
    apply(&mut state, found(1, 1)).unwrap();
    for (id, floor, worker) in [(1, 70_000, 70_001), (2, 70_000, 70_002), (3, 0, 70_003)] {
        let command =
            Command::RegisterProxy(RegisterProxy { workers: 1, floor, ..Default::default() });
        assert_eq!(
            apply(&mut state, command),
            Ok(Outcome::ProxyRegistered { id, workers: vec![worker] })
        );
    }
    assert_eq!(state.events_after(0, 0).filter(|it| it.kind == "worker-ids-skipped").count(), 1);
}
