//! Checkpoints: restart from one, bring a new replica up with one, hand over and stop.

#![allow(clippy::unwrap_used)] // Helpers outside of test functions.

use crate::common::{Client, Cluster, SECRET, wait_until};
use holdfast_proto::frame::{AnswerStatus, Response};
use holdfast_proto::v1;
use holdfast_proto::v1::PersistenceMode;
use std::time::Duration;

#[test]
fn a_restart_loads_the_checkpoint_and_the_log_after_it() {
    let mut cluster = Cluster::start(3, 1, PersistenceMode::AofAlways);
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    for i in 0..200 {
        let key = format!("key:{i}");
        client.write(&[b"SET", key.as_bytes(), b"before"]);
        client.write(&[b"APPEND", b"all", b"x"]);
    }
    let write = client.next_write(b"n", &[b"INCR", b"n"]);
    let mut resent = bytes::BytesMut::new();
    write.encode(&mut resent);
    assert_eq!(client.until_reply(&resent, write.header.tag), ":1\r\n");
    for id in 1..=3 {
        assert!(cluster.checkpoint(id, 1) > 100);
    }
    client.write(&[b"SET", b"key:0", b"after"]);
    for id in 1..=3 {
        cluster.kill(id);
    }
    for id in 1..=3 {
        cluster.start_node(id);
    }
    client.link = None;
    assert_eq!(client.read(&[b"GET", b"key:0"]), "$5\r\nafter\r\n");
    assert_eq!(client.read(&[b"GET", b"key:199"]), "$6\r\nbefore\r\n");
    assert_eq!(client.read(&[b"STRLEN", b"all"]), ":200\r\n");
    // Lanes are in the checkpoint: the old write is known.
    assert_eq!(client.until_reply(&resent, write.header.tag), ":1\r\n");
    assert!(cluster.logs().contains("checkpoint loaded"));
}

fn try_checkpoint(cluster: &Cluster, id: u64) -> bool {
    let request = v1::CheckpointRequest { secret: SECRET.to_vec().into(), shard: 1 };
    cluster.control(id, async |mut control| control.checkpoint(request).await).is_ok()
}

#[test]
fn a_checkpoint_that_would_not_load_costs_no_data() {
    let mut cluster = Cluster::start(1, 1, PersistenceMode::AofAlways);
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    client.write(&[b"SET", b"poison", b"1"]);
    client.write(&[b"SET", b"other", b"2"]);
    cluster.faults(1, "miswrite poison");
    let is_taken = try_checkpoint(&cluster, 1);
    // What is written behind it is on the disk only when the checkpoint is recorded there.
    client.write(&[b"SET", b"later", b"3"]);
    cluster.kill(1);
    cluster.start_node(1);
    client.link = None;
    assert_eq!(client.read(&[b"GET", b"other"]), "$1\r\n2\r\n");
    assert!(!is_taken);
    let name = std::fs::read(cluster.dir(1).join("data/shard-1/unloadable-key")).unwrap();
    client.write(&[b"DEL", &name]);
    assert!(try_checkpoint(&cluster, 1));
}

#[test]
fn a_checkpoint_whose_trial_ends_the_process_has_to_wait() {
    let mut cluster = Cluster::start(1, 1, PersistenceMode::AofAlways);
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    client.write(&[b"SET", b"key", b"1"]);
    cluster.faults(1, "deadly abort:trial-load");
    assert!(!try_checkpoint(&cluster, 1));
    cluster.ended(1);
    cluster.start_node(1);
    client.link = None;
    assert_eq!(client.read(&[b"GET", b"key"]), "$1\r\n1\r\n");
    assert!(cluster.log(1).contains("making a checkpoint has ended the process"));
}

fn change(
    cluster: &Cluster,
    primary: u64,
    add_voters: Vec<u64>,
    add_learners: Vec<u64>,
    remove: Vec<u64>,
) -> v1::OrderReply {
    let secret = SECRET.to_vec().into();
    let change = v1::ChangeMembership { add_voters, add_learners, remove };
    let order = Some(v1::order_request::Order::ChangeMembership(change));
    let request = v1::OrderRequest { secret, shard: 1, order };
    cluster.control(primary, async |mut client| client.order(request).await).unwrap()
}

#[test]
fn a_learner_that_was_replaced_gets_no_vote_from_a_late_order() {
    let mut cluster = Cluster::start_with_spares(2, 1, 1, PersistenceMode::AofEverysec);
    let topology = cluster.topology.clone();
    Client::new(&topology, 1, 1).write(&[b"SET", b"k", b"v"]);
    let role = v1::ReplicaRole::Learner.into();
    let learner = v1::ReplicaInfo { raft_id: 198, node: 2, role, ..Default::default() };
    cluster.change_topology(|topology| topology.shards[0].replicas.push(learner));
    assert!(change(&cluster, 1, vec![], vec![198], vec![]).done);
    let applied = "holdfast_applied_log_index";
    wait_until("it catches up", Duration::from_secs(60), || {
        cluster.metric(2, applied) >= cluster.metric(1, applied)
    });
    cluster.change_topology(|topology| topology.shards[0].replicas[1].raft_id = 199);
    // An order that removes the primary does nothing before the node has that topology.
    wait_until("it is refused for that reason", Duration::from_secs(20), || {
        change(&cluster, 1, vec![198], vec![], vec![101]).reason.contains("not in the topology")
    });
    assert!(!change(&cluster, 1, vec![198], vec![], vec![]).done);
}

/// Each of the scripts would hold the shard for five minutes.
#[test]
fn endless_scripts_do_not_keep_a_shard_from_replacing_a_lost_replica() {
    let mut cluster = Cluster::start_with_spares(4, 1, 1, PersistenceMode::AofEverysec);
    cluster.change_topology(|topology| topology.spec.as_mut().unwrap().replicas = 3);
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    client.write(&[b"SET", b"k", b"v"]);
    let primary = client.primary();
    let mut begin_script = || {
        let mut frame = bytes::BytesMut::new();
        client.next_write(b"k", &[b"EVAL", b"while true do end", b"1", b"k"]).encode(&mut frame);
        client.link.as_mut().unwrap().send_bytes(&frame).unwrap();
    };
    begin_script();
    let lost = (1..=3).find(|id| *id != primary).unwrap();
    cluster.kill(lost);
    let role = v1::ReplicaRole::Learner.into();
    let learner = v1::ReplicaInfo { raft_id: 104, node: 4, role, ..Default::default() };
    cluster.change_topology(|topology| topology.shards[0].replicas.push(learner));
    let limit = Duration::from_secs(60);
    wait_until("the learner is added", limit, || {
        change(&cluster, primary, vec![], vec![104], vec![]).done
    });
    begin_script();
    wait_until("it has a state", limit, || cluster.log(4).contains("checkpoint loaded"));
    begin_script();
    wait_until("it votes", limit, || {
        change(&cluster, primary, vec![104], vec![], vec![100 + lost]).done
    });
    let link = client.link.as_mut().unwrap();
    let error = std::iter::repeat_with(|| link.receive(limit).unwrap()).find_map(|it| match it {
        Response::Answer { status: AnswerStatus::Reply, payload, .. } => Some(payload),
        _ => None,
    });
    assert!(
        error.unwrap().starts_with(b"-ERR Script stopped: its shard has to replace a replica.")
    );
}

/// Backups and the archive ask how far the log is committed; the answer needs no lease.
#[test]
fn a_primary_says_what_it_has_served_throughout_a_hand_over_that_fails() {
    let cluster = Cluster::start(3, 1, PersistenceMode::AofEverysec);
    let mut client = Client::new(&cluster.topology, 1, 1);
    client.write(&[b"SET", b"key", b"1"]);
    let primary = client.primary();
    let target = (1..=3).find(|id| *id != primary).unwrap();
    let secret = || SECRET.to_vec().into();
    let order = v1::TransferLeader { to_raft_id: 100 + target };
    let order = Some(v1::order_request::Order::TransferLeader(order));
    let order = v1::OrderRequest { secret: secret(), shard: 1, order };
    let question = v1::ServedIndexRequest { secret: secret(), shard: 1 };
    cluster.signal(target, rustix::process::Signal::STOP);
    let reply = cluster.control(primary, async |mut client| {
        let mut ordering = client.clone();
        let ordered = tokio::spawn(async move { ordering.order(order).await });
        while !ordered.is_finished() {
            assert!(client.served_index(question.clone()).await?.into_inner().index > 0);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        ordered.await.unwrap()
    });
    cluster.signal(target, rustix::process::Signal::CONT);
    assert!(!reply.unwrap().done);
}

#[test]
fn a_new_replica_is_fetched_from_the_primary_and_replaces_a_lost_one() {
    replace_a_lost_replica(None);
}

#[test]
fn a_damaged_checkpoint_is_not_sent_but_taken_again() {
    let logs = replace_a_lost_replica(Some(|path| {
        let mut bytes = std::fs::read(path).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(path, bytes).unwrap();
    }));
    assert!(logs.contains("is damaged, another one is taken"), "{logs}");
    // The new replica never loaded it, which would have ended its process.
    assert!(!logs.contains("cannot be loaded"), "{logs}");
}

#[test]
fn a_checkpoint_that_was_deleted_is_taken_again() {
    replace_a_lost_replica(Some(|path| std::fs::remove_file(path).unwrap()));
}

#[test]
fn a_checkpoint_that_nobody_asks_for_is_missed() {
    let mut cluster = Cluster::start(1, 1, PersistenceMode::AofAlways);
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    client.write(&[b"SET", b"k", b"v"]);
    let path = cluster.checkpoint_path(1, 1, cluster.checkpoint(1, 1));
    let description = path.with_extension("json");
    std::fs::remove_file(&description).unwrap();
    std::fs::remove_file(&path).unwrap();
    wait_until("it is taken again", Duration::from_secs(30), || {
        cluster.logs().matches("checkpoint taken").count() > 1
    });
    // If that is of a later entry, the log has to record it first.
    wait_until("it is recorded", Duration::from_secs(30), || {
        client.write(&[b"INCR", b"later"]) == ":10\r\n"
    });
    cluster.kill(1);
    cluster.start_node(1);
    client.link = None;
    assert_eq!(client.read(&[b"GET", b"k"]), "$1\r\nv\r\n");
}

#[test]
fn a_node_whose_checkpoint_was_just_emptied_takes_another_before_it_ends() {
    let mut cluster = Cluster::start(1, 1, PersistenceMode::AofAlways);
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    client.write(&[b"SET", b"k", b"v"]);
    let path = cluster.checkpoint_path(1, 1, cluster.checkpoint(1, 1));
    // The log records it meanwhile.
    (0..10).for_each(|_| drop(client.write(&[b"INCR", b"later"])));
    std::fs::write(path, b"").unwrap();
    assert_eq!(cluster.terminate(1), Some(0));
    cluster.start_node(1);
    client.link = None;
    assert_eq!(client.read(&[b"GET", b"k"]), "$1\r\nv\r\n");
}

#[test]
fn a_checkpoint_that_cannot_be_read_is_taken_again() {
    replace_a_lost_replica(Some(|path| {
        // It opens, and every read fails. Its description is made to fit.
        std::fs::remove_file(path).unwrap();
        std::os::unix::fs::symlink(path.parent().unwrap().parent().unwrap(), path).unwrap();
        let description = path.with_extension("json");
        let text = std::fs::read_to_string(&description).unwrap();
        let length = text.lines().find(|line| line.contains("len-bytes")).unwrap();
        let fitting = format!("\"len-bytes\": {},", std::fs::metadata(path).unwrap().len());
        std::fs::write(description, text.replace(length, &fitting)).unwrap();
    }));
}

fn replace_a_lost_replica(damage: Option<fn(&std::path::Path)>) -> String {
    let mut cluster = Cluster::start_with_spares(4, 1, 1, PersistenceMode::AofEverysec);
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    for i in 0..1000 {
        client.write(&[b"SET", format!("key:{i}").as_bytes(), &[b'x'; 1000]]);
    }
    let primary = client.primary();
    if damage.is_some() {
        // Before it can fetch anything.
        cluster.kill(4);
    }
    let lost = (1..=3).find(|id| *id != primary).unwrap();
    cluster.kill(lost);
    let new_id = 199;
    cluster.change_topology(|topology| {
        let shard = &mut topology.shards[0];
        shard.replicas.retain(|replica| replica.node != lost);
        shard.replicas.push(v1::ReplicaInfo {
            raft_id: new_id,
            node: 4,
            role: v1::ReplicaRole::Learner as i32,
            founding: false,
            ..Default::default()
        });
    });
    let reply = change(&cluster, primary, vec![], vec![new_id], vec![]);
    assert!(reply.done, "{reply:?}");
    if let Some(damage) = damage {
        client.write(&[b"INCR", b"newer"]);
        let index = cluster.checkpoint(primary, 1);
        let path = cluster.checkpoint_path(primary, 1, index);
        damage(&path);
        cluster.start_node(4);
    }
    let applied = "holdfast_applied_log_index";
    // The primary offers a snapshot again 10 s after one that was not taken.
    wait_until("the new replica to catch up", Duration::from_secs(60), || {
        cluster.metric(4, applied) >= cluster.metric(primary, applied)
    });
    let reply = change(&cluster, primary, vec![new_id], vec![], vec![100 + lost]);
    assert!(reply.done, "{reply:?}");
    let late = change(&cluster, primary, vec![100 + lost], vec![], vec![new_id]);
    assert!(late.reason.contains("no learner"), "who was let go gets no vote: {late:?}");
    // Now the new one is half of the majority.
    let other = (1..=3).find(|id| *id != primary && *id != lost).unwrap();
    cluster.kill(other);
    assert_eq!(client.write(&[b"INCR", b"n"]), ":1\r\n");
    // Before the killed replica comes back the new one cannot win alone.
    cluster.start_node(other);
    cluster.kill(primary);
    client.link = None;
    assert_eq!(client.write(&[b"INCR", b"n"]), ":2\r\n");
    assert_eq!(client.read(&[b"STRLEN", b"key:999"]), ":1000\r\n");
    cluster.logs()
}

#[test]
fn a_replica_restarts_in_place_and_orders_are_checked() {
    let cluster = Cluster::start(3, 2, PersistenceMode::AofEverysec);
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 2);
    assert_eq!(client.write(&[b"INCR", b"n"]), ":1\r\n");
    for id in 1..=3 {
        let request = v1::NodeRestartReplicaRequest { secret: SECRET.to_vec().into(), shard: 2 };
        cluster.control(id, async |mut c| c.restart_replica(request).await).unwrap();
        assert_eq!(client.write(&[b"INCR", b"n"]), format!(":{}\r\n", id + 1));
    }
    let request = v1::CheckpointRequest { secret: b"wrong".to_vec().into(), shard: 1 };
    let refused = cluster.control(1, async |mut c| c.checkpoint(request).await).unwrap_err();
    assert_eq!(refused.code(), tonic::Code::PermissionDenied);
    let request = v1::CheckpointRequest { secret: SECRET.to_vec().into(), shard: 9 };
    let refused = cluster.control(1, async |mut c| c.checkpoint(request).await).unwrap_err();
    assert_eq!(refused.code(), tonic::Code::NotFound);
}

#[test]
fn a_planned_stop_hands_leadership_over_first() {
    let mut cluster = Cluster::start(3, 1, PersistenceMode::AofEverysec);
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    assert_eq!(client.write(&[b"INCR", b"n"]), ":1\r\n");
    let old = client.primary();
    assert_eq!(cluster.terminate(old), Some(0));
    client.link = None;
    assert_eq!(client.write(&[b"INCR", b"n"]), ":2\r\n");
    let log = cluster.log(old);
    let (_, after) = log.rsplit_once("handing leadership over").expect("it hands over");
    assert!(after.contains("role changed"), "it ended before another one led: {log}");
    assert_ne!(client.primary(), old);
    cluster.start_node(old);
    wait_until("the node to come back", Duration::from_secs(5), || {
        std::net::TcpStream::connect(cluster.link_addr(old)).is_ok()
    });
}

/// With a slice for each turn of the executor it would take 250 of these reads at least.
#[test]
fn long_commands_do_not_starve_a_checkpoint() {
    let cluster = Cluster::start(1, 1, PersistenceMode::AofEverysec);
    let mut client = Client::new(&cluster.topology, 1, 1);
    // On a busy machine each read that is sent again would only keep the next try waiting.
    client.patience = Duration::from_secs(120);
    let value: Vec<u8> = (0..8000u32).map(|i| (i.wrapping_mul(i) >> 3) as u8).collect();
    client.write(&[b"SET", b"a", &value]);
    for i in 0..1024 {
        client.write(&[b"SET", format!("key:{i}").as_bytes(), &value.repeat(8)]);
    }
    std::thread::scope(|scope| {
        let checkpoint = scope.spawn(|| cluster.checkpoint(1, 1));
        let mut reads = 0;
        while !checkpoint.is_finished() {
            assert_eq!(client.read(&[b"LCS", b"a", b"a", b"LEN"]), ":8000\r\n");
            reads += 1;
        }
        assert!(reads < 200, "{reads}");
    });
}

#[test]
fn a_primary_that_stops_passes_over_who_was_outvoted() {
    let mut cluster = Cluster::start(3, 1, PersistenceMode::AofEverysec);
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    assert_eq!(client.write(&[b"INCR", b"n"]), ":1\r\n");
    let old = client.primary();
    let outvoted = (1..=3).filter(|id| *id != old).map(|id| 100 + id).collect();
    let order = Some(v1::order_request::Order::PassOver(v1::PassOver { outvoted }));
    let request = v1::OrderRequest { secret: SECRET.to_vec().into(), shard: 1, order };
    assert!(cluster.control(old, async |mut it| it.order(request).await).unwrap().done);
    let hand_overs = |cluster: &Cluster| cluster.log(old).matches("handing leadership").count();
    let before = hand_overs(&cluster);
    assert_eq!(cluster.terminate(old), Some(0));
    assert_eq!(hand_overs(&cluster), before);
}
