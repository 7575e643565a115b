//! What a node sends on a link beside answers, and how much at a time.

#![allow(clippy::unwrap_used)] // Helpers outside of test functions.

use crate::common::{Client, Cluster, Link, command, wait_until};
use bytes::BytesMut;
use holdfast_proto::frame::push::{Registration, Topic};
use holdfast_proto::frame::{AnswerStatus, ReadOp, ReadRequest, Request, Response};
use holdfast_proto::ids::ShardId;
use holdfast_proto::slot::Slot;
use holdfast_proto::v1::PersistenceMode;
use std::assert_matches;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(30);

/// The moment that the node tells ahead of its answer to a write whose cause was at `unix_ms`.
fn moment_of_effect(client: &mut Client<'_>, unix_ms: u64) -> u64 {
    let mut frames = BytesMut::new();
    Request::After { unix_ms }.encode(&mut frames);
    client.next_write(b"k", &[b"INCR", b"k"]).encode(&mut frames);
    let link = client.link.as_mut().unwrap();
    link.send_bytes(&frames).unwrap();
    let mut moment = 0;
    loop {
        match link.receive(PATIENCE).unwrap() {
            Response::Moment { unix_ms } => moment = unix_ms,
            Response::Answer { .. } => return moment,
            _ => {}
        }
    }
}

#[test]
fn a_write_is_not_earlier_than_its_cause_on_a_shard_whose_clock_is_ahead() {
    let cluster = Cluster::start(1, 1, PersistenceMode::AofEverysec);
    let mut client = Client::new(&cluster.topology, 1, 1);
    client.write(&[b"INCR", b"k"]);
    let tomorrow = holdfast_platform::clock::wall_ms() + 86_400_000;
    let now = moment_of_effect(&mut client, tomorrow);
    assert!((1..tomorrow).contains(&now), "a wrong clock is not believed");
    assert!(moment_of_effect(&mut client, now + 25) >= now + 25);
}

#[test]
fn a_wait_takes_nothing_while_its_worker_has_no_link() {
    let mut cluster = Cluster::prepare(1, 0, 1, PersistenceMode::AofEverysec);
    cluster.start_node(1);
    let [mut waiter, mut pusher] = [1, 2].map(|worker| Client::new(&cluster.topology, worker, 1));
    waiter.write(&[b"INCR", b"n"]);
    let (pop, mut frame) = (waiter.next_write(b"q", &[b"BLPOP", b"q", b"0"]), BytesMut::new());
    pop.encode(&mut frame);
    waiter.link.as_mut().unwrap().send_bytes(&frame).unwrap();
    waiter.write(&[b"INCR", b"n"]);
    waiter.link = None;
    wait_until("no link", PATIENCE, || cluster.metric(1, "redis_connected_clients") == 0);
    // Once through the executor, which has been told by then.
    pusher.write(&[b"INCR", b"n"]);
    pusher.write(&[b"RPUSH", b"q", b"job"]);
    assert_eq!(pusher.read(&[b"LLEN", b"q"]), ":1\r\n");

    let mut link = Link::connect(cluster.link_addr(1), 1, 1).unwrap();
    link.send_bytes(&frame).unwrap();
    wait_until("it is taken", PATIENCE, || pusher.read(&[b"LLEN", b"q"]) == ":0\r\n");
}

const READS: u64 = 300;

/// Sends one read many times.
fn pipeline<'a>(client: &'a mut Client<'_>, words: &[&[u8]]) -> &'a mut Link {
    let mut frames = BytesMut::new();
    for tag in 0..READS {
        let read = ReadRequest {
            shard: ShardId(1),
            flags: 0,
            db: 0,
            slot: Slot::of_key(b"k"),
            tag,
            depends_on_slot: Slot::default(),
            depends_on_seq: 0,
            op: ReadOp::Command,
            body: command(words),
        };
        Request::Read(read).encode(&mut frames);
    }
    let link = client.link.as_mut().unwrap();
    link.send_bytes(&frames).unwrap();
    link
}

/// They took 2.4 GB at once, for which the link was closed; then the proxy sent them again.
#[test]
fn reads_of_a_long_value_are_answered_as_the_link_takes_them() {
    let cluster = Cluster::start(1, 1, PersistenceMode::AofEverysec);
    let mut client = Client::new(&cluster.topology, 1, 1);
    client.write(&[b"SETRANGE", b"k", b"8000000", b"x"]);
    let link = pipeline(&mut client, &[b"GET", b"k"]);
    // More than fit at once, far fewer than all.
    let mut answered = 0;
    while answered < 30 {
        if let Response::Answer { tag, status, .. } = link.receive(PATIENCE).unwrap() {
            assert_eq!(tag, answered);
            assert_matches!(status, AnswerStatus::Reply | AnswerStatus::Busy);
            answered += 1;
        }
    }
    let other = Client::new(&cluster.topology, 2, 1).read(&[b"STRLEN", b"k"]);
    assert_eq!(other, ":8000001\r\n");
    assert!(cluster.metric(1, "process_resident_memory_bytes") < 1 << 30);
}

#[test]
fn a_write_does_not_wait_for_a_whole_pipeline_of_slow_reads() {
    let cluster = Cluster::start(1, 1, PersistenceMode::AofEverysec);
    let mut client = Client::new(&cluster.topology, 1, 1);
    client.write(&[b"SETRANGE", b"k", b"4999", b"x"]);
    let link = pipeline(&mut client, &[b"LCS", b"k", b"k", b"LEN"]);
    let mut answers = std::iter::repeat_with(|| link.receive(PATIENCE).unwrap()).filter_map(
        |frame| match frame {
            Response::Answer { payload, .. } => Some(payload),
            _ => None,
        },
    );
    assert_eq!(answers.next().unwrap(), ":5000\r\n");
    Client::new(&cluster.topology, 2, 1).write(&[b"DEL", b"k"]);
    assert_ne!(answers.nth(READS as usize - 2).unwrap(), ":5000\r\n");
}

#[test]
fn a_write_does_not_wait_for_a_whole_pipeline_of_questions_to_the_node() {
    let cluster = Cluster::start(1, 1, PersistenceMode::AofEverysec);
    let mut client = Client::new(&cluster.topology, 1, 1);
    let key = [b"{k}".as_slice(), &vec![b'x'; 1 << 20]].concat();
    client.write(&[b"SET", &key, b"1"]);
    let slot = Slot::of_key(&key).to_string();
    let link = pipeline(&mut client, &[b"CLUSTER", b"GETKEYSINSLOT", slot.as_bytes(), b"1"]);
    let mut lengths = std::iter::repeat_with(|| link.receive(PATIENCE).unwrap()).filter_map(
        |frame| match frame {
            Response::Answer { payload, .. } => Some(payload.len()),
            _ => None,
        },
    );
    assert!(lengths.next().unwrap() > key.len());
    Client::new(&cluster.topology, 2, 1).write(&[b"DEL", &key]);
    assert!(lengths.nth(READS as usize - 2).unwrap() < key.len());
}

#[test]
fn a_write_that_is_sent_again_is_once_in_the_slow_log() {
    let mut cluster = Cluster::prepare(1, 0, 1, PersistenceMode::AofEverysec);
    cluster.change_topology(|topology| {
        let settings = &mut topology.spec.as_mut().unwrap().settings;
        settings.insert("slowlog-log-slower-than".to_owned(), "0".to_owned());
    });
    cluster.start_node(1);
    let mut client = Client::new(&cluster.topology, 1, 1);
    let (write, mut frame) = (client.next_write(b"n", &[b"INCR", b"n"]), BytesMut::new());
    write.encode(&mut frame);
    for _ in 0..2 {
        assert_eq!(client.until_reply(&frame, write.header.tag), ":1\r\n");
    }
    let log = client.read(&[b"SLOWLOG", b"GET"]);
    assert_eq!(String::from_utf8_lossy(&log).matches("INCR").count(), 1, "{log:?}");
}

#[test]
fn a_read_of_a_key_that_is_due_is_not_overtaken() {
    let cluster = Cluster::start(1, 1, PersistenceMode::AofEverysec);
    let mut client = Client::new(&cluster.topology, 1, 1);
    let read = |tag, key: &[u8]| ReadRequest {
        shard: ShardId(1),
        flags: 0,
        db: 0,
        slot: Slot::of_key(key),
        tag,
        depends_on_slot: Slot::default(),
        depends_on_seq: 0,
        op: ReadOp::Command,
        body: command(&[b"GET", key]),
    };
    let mut frames = BytesMut::new();
    Request::Read(read(1, b"flag")).encode(&mut frames);
    Request::Read(read(2, b"data")).encode(&mut frames);
    // Now and then the primary deletes the key before a read finds it due.
    for _ in 0..20 {
        client.write(&[b"SET", b"flag", b"1", b"PX", b"3"]);
        let link = client.link.as_mut().unwrap();
        let mut is_gone = false;
        while !is_gone {
            link.send_bytes(&frames).unwrap();
            let mut tags = Vec::new();
            while tags.len() < 2 {
                if let Response::Answer { tag, payload, .. } = link.receive(PATIENCE).unwrap() {
                    is_gone |= tag == 1 && payload == "$-1\r\n";
                    tags.push(tag);
                }
            }
            assert_eq!(tags, [1, 2]);
        }
    }
}

#[test]
fn strangers_at_the_port_for_links_make_room() {
    use std::io::Read;
    let cluster = Cluster::start(1, 1, PersistenceMode::AofEverysec);
    let topology = cluster.topology.clone();
    assert_eq!(Client::new(&topology, 1, 1).write(&[b"SET", b"k", b"1"]), "+OK\r\n");
    let connect = |_| std::net::TcpStream::connect(cluster.link_addr(1)).unwrap();
    let mut silent: Vec<_> = (0..300).map(connect).collect();
    // By their time-out it would take five seconds.
    silent[0].set_read_timeout(Some(Duration::from_secs(2))).unwrap();
    assert_eq!(silent[0].read(&mut [0]).ok(), Some(0), "the oldest is sent away");
    assert_eq!(Client::new(&topology, 2, 1).write(&[b"SET", b"k", b"2"]), "+OK\r\n");
}

#[test]
fn a_link_that_is_meant_for_another_node_displaces_none() {
    let cluster = Cluster::start(1, 1, PersistenceMode::AofEverysec);
    Client::new(&cluster.topology, 1, 1).write(&[b"INCR", b"n"]);
    let mut link = Link::connect(cluster.link_addr(1), 1, 2).unwrap();
    let astray = Link::connect(cluster.link_addr(1), 7, 2);
    assert!(astray.is_err_and(|it| it.to_string().contains("this is node 1")));
    link.send(&Request::Ping { nonce: 1 }).unwrap();
    while link.receive(PATIENCE).unwrap() != (Response::Pong { nonce: 1 }) {}
}

#[test]
fn a_worker_of_another_founding_is_not_served() {
    let mut cluster = Cluster::start(1, 1, PersistenceMode::AofEverysec);
    Client::new(&cluster.topology, 1, 1).write(&[b"INCR", b"n"]);
    let addr = cluster.link_addr(1).to_owned();
    let connect = |worker, founding| Link::of_founding(&addr, 1, worker, founding);
    let mut early = connect(2, 8).unwrap();
    cluster.change_topology(|topology| topology.spec.as_mut().unwrap().hash_seed = 7);
    let is_refused = || connect(3, 8).is_err_and(|it| it.to_string().contains("another bootstrap"));
    wait_until("it is refused", PATIENCE, is_refused);
    assert!(connect(3, 7).is_ok() && connect(3, 0).is_ok());
    early.send(&Request::Ping { nonce: 1 }).unwrap();
    while let Ok(response) = early.receive(PATIENCE) {
        assert_ne!(response, Response::Pong { nonce: 1 });
    }
}

#[test]
fn a_write_that_is_slow_to_come_keeps_its_link() {
    let cluster = Cluster::start(1, 1, PersistenceMode::AofEverysec);
    let (mut client, mut frame) = (Client::new(&cluster.topology, 1, 1), BytesMut::new());
    client.write(&[b"INCR", b"n"]);
    client.next_write(b"k", &[b"SET", b"k", &[0; 100]]).encode(&mut frame);
    let link = client.link.as_mut().unwrap();
    let signs = frame.chunks(1).filter(|byte| {
        link.send_bytes(byte).unwrap();
        matches!(link.receive(Duration::from_millis(100)), Ok(Response::Pong { .. }))
    });
    assert_eq!(signs.take(3).count(), 3);
}

#[test]
fn a_link_that_is_not_read_from_for_its_messages_gets_signs_of_life() {
    let mut cluster = Cluster::prepare(1, 0, 1, PersistenceMode::AofEverysec);
    cluster.memory_mb = Some(128);
    cluster.start_node(1);
    let mut client = Client::new(&cluster.topology, 1, 1);
    client.write(&[b"INCR", b"n"]);
    // It waits for a write that never comes, until it is given up.
    let read = ReadRequest {
        shard: ShardId(1),
        flags: 0,
        db: 0,
        slot: Slot::of_key(b"k"),
        tag: 1,
        depends_on_slot: Slot::of_key(b"k"),
        depends_on_seq: 100,
        op: ReadOp::Publish,
        body: vec![0; 9 << 20].into(),
    };
    let link = client.link.as_mut().unwrap();
    link.send(&Request::Read(read)).unwrap();
    let told = std::iter::repeat_with(|| link.receive(PATIENCE).unwrap());
    let before = told.take_while(|it| !matches!(it, Response::Answer { .. }));
    assert!(before.filter(|it| matches!(it, Response::Pong { .. })).take(5).count() == 5);
}

/// Of a second worker, which listens to `c`.
fn registered_link(cluster: &Cluster, topic: Topic) -> Link {
    let (mut link, mut entries) =
        (Link::connect(cluster.link_addr(1), 1, 2).unwrap(), BytesMut::new());
    Registration { topic, name: b"c", clients: 1 }.encode(&mut entries);
    link.send(&Request::Register { number: 1, entries: entries.freeze() }).unwrap();
    while link.receive(PATIENCE).unwrap() != (Response::Registered { number: 1 }) {}
    link
}

#[test]
fn a_worker_that_pings_loses_no_message_by_reading_late() {
    let cluster = Cluster::start(1, 1, PersistenceMode::AofEverysec);
    let mut other = Client::new(&cluster.topology, 1, 1);
    other.write(&[b"INCR", b"n"]);
    let mut late = registered_link(&cluster, Topic::Channel);
    let script = "for i = 1, 200 do redis.call('publish', 'c', string.rep('c', 1e5)) end";
    std::thread::scope(|scope| {
        let publisher = scope.spawn(|| other.write(&[b"EVAL", script.as_bytes(), b"0"]));
        // The time is what is tested: over twice what the kernel otherwise allows.
        for nonce in 0..50 {
            late.send(&Request::Ping { nonce }).unwrap();
            std::thread::sleep(Duration::from_millis(100));
        }
        publisher.join().unwrap();
    });
    for _ in 0..200 {
        while !matches!(late.receive(PATIENCE).unwrap(), Response::Message { .. }) {}
    }
}

/// A worker registers and then reads slowly, while another one's script makes 90 MB for it.
fn slow_link_is_given_up(topic: Topic, script: &str) {
    let cluster = Cluster::start(1, 1, PersistenceMode::AofEverysec);
    let mut other = Client::new(&cluster.topology, 1, 1);
    other.write(&[b"INCR", b"n"]);
    let mut slow = registered_link(&cluster, topic);
    let script = format!("local long = string.rep('c', 1e6) for i = 1, 90 do {script} end");
    assert_eq!(other.write(&[b"EVAL", script.as_bytes(), b"0"]), "$-1\r\n");
    // It reads 64 KiB each time, or its kernel's silence would end the connection.
    let mut reads = 0;
    wait_until("the link to be given up", PATIENCE, || {
        reads += 1;
        !slow.skip_some()
    });
    assert!(reads < 1000, "it has got all");
    assert_eq!(other.write(&[b"INCR", b"n"]), ":2\r\n");
}

#[test]
fn a_link_that_is_too_slow_for_its_messages_is_given_up() {
    slow_link_is_given_up(Topic::Channel, "redis.call('publish', 'c', long)");
}

#[test]
fn a_link_that_is_too_slow_for_its_invalidations_is_given_up() {
    slow_link_is_given_up(Topic::Prefix, "redis.call('set', long .. i, 1)");
}

#[test]
fn a_link_whose_pings_stop_coming_is_given_up() {
    let cluster = Cluster::start(1, 1, PersistenceMode::AofEverysec);
    let mut client = Client::new(&cluster.topology, 1, 1);
    client.write(&[b"INCR", b"n"]);
    let link = client.link.as_mut().unwrap();
    link.send(&Request::Ping { nonce: 1 }).unwrap();
    let end = std::iter::repeat_with(|| link.receive(PATIENCE)).find_map(Result::err).unwrap();
    assert_eq!(end.kind(), std::io::ErrorKind::UnexpectedEof);
}

#[test]
fn writes_that_pile_up_for_one_shard_are_refused_and_hold_up_no_other() {
    let mut cluster = Cluster::prepare(1, 0, 2, PersistenceMode::AofEverysec);
    cluster.memory_mb = Some(128);
    cluster.start_node(1);
    Client::new(&cluster.topology, 2, 2).read(&[b"DBSIZE"]);
    let mut client = Client::new(&cluster.topology, 1, 1);
    client.write(&[b"INCR", b"n"]);
    let (mut frames, value) = (bytes::BytesMut::new(), vec![b'v'; 500_000]);
    client.next_write(b"n", &[b"EVAL", b"while true do end", b"1", b"n"]).encode(&mut frames);
    (0..40).for_each(|_| client.next_write(b"n", &[b"SET", b"n", &value]).encode(&mut frames));
    let read = ReadRequest {
        shard: ShardId(2),
        flags: 0,
        db: 0,
        slot: Slot::default(),
        tag: u64::MAX,
        depends_on_slot: Slot::default(),
        depends_on_seq: 0,
        op: ReadOp::Command,
        body: b"*1\r\n$6\r\nDBSIZE\r\n"[..].into(),
    };
    let link = client.link.as_mut().unwrap();
    link.send_bytes(&frames).unwrap();
    link.send(&Request::Read(read)).unwrap();
    let told = std::iter::repeat_with(|| link.receive(PATIENCE).unwrap());
    let before = told.take_while(|it| !matches!(it, Response::Answer { tag: u64::MAX, .. }));
    // With an error it would be the BUSY that a script causes after five seconds.
    let is_refusal = |it: &Response| matches!(it, Response::Answer { status: AnswerStatus::Busy, payload, .. } if payload.is_empty());
    assert!(before.filter(is_refusal).count() >= 20);
    assert!(cluster.metric(1, "holdfast_queued_write_bytes") < 10 << 20);
}
