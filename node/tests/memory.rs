//! `maxmemory` under write load, with real processes.

#![allow(clippy::unwrap_used)] // Helpers outside of test functions.

use crate::common::{Client, Cluster, wait_until};
use bytes::BytesMut;
use holdfast_proto::frame::{AnswerStatus, Response};
use holdfast_proto::v1::PersistenceMode;
use std::time::Duration;

const MIB: u64 = 1 << 20;
const LIMIT: u64 = 24 * MIB;
/// Writes under way at a time.
const PIPELINE: usize = 200;

fn limit(cluster: &mut Cluster, policy: &str) {
    let settings = [("maxmemory", LIMIT.to_string()), ("maxmemory-policy", policy.to_owned())];
    cluster.change_topology(|topology| {
        let spec = topology.spec.as_mut().unwrap();
        spec.shards = 1;
        spec.settings.extend(settings.map(|(name, value)| (name.to_owned(), value)));
    });
}

/// Sends `count` SETs of 1000 bytes, many at a time; the answers that are not OK.
fn load(client: &mut Client<'_>, first: usize, count: usize, expire: bool) -> Vec<String> {
    let value = vec![b'x'; 1000];
    let mut refused = Vec::new();
    for batch in (first..first + count).collect::<Vec<_>>().chunks(PIPELINE) {
        let mut frames = BytesMut::new();
        let mut last = 0;
        for number in batch {
            let key = format!("key:{number}").into_bytes();
            let mut args = vec![b"SET".as_slice(), key.as_slice(), value.as_slice()];
            if expire {
                args.extend([b"EX".as_slice(), b"10000".as_slice()]);
            }
            let write = client.next_write(&key, &args);
            write.encode(&mut frames);
            last = write.header.tag;
        }
        refused.extend(answers(client, &frames, last, batch.len()));
    }
    refused
}

/// Sends writes to the primary and takes all answers: those that are not OK.
fn answers(client: &mut Client<'_>, frames: &[u8], last: u64, count: usize) -> Vec<String> {
    let link = client.link.as_mut().unwrap();
    link.send_bytes(frames).unwrap();
    let first = last + 1 - count as u64;
    let mut refused = Vec::new();
    let mut left = count;
    while left > 0 {
        match link.receive(Duration::from_secs(10)).unwrap() {
            Response::Answer { tag, status: AnswerStatus::Reply, payload } if tag >= first => {
                left -= 1;
                if payload != "+OK\r\n" {
                    refused.push(String::from_utf8(payload.to_vec()).unwrap());
                }
            }
            Response::PrimaryIs { .. } | Response::Follows { .. } => {}
            Response::Pong { .. } => {}
            other => panic!("{other:?}"),
        }
    }
    refused
}

#[test]
fn a_primary_keeps_within_the_limit_under_load() {
    let mut cluster = Cluster::start(3, 1, PersistenceMode::AofEverysec);
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    for (round, policy) in ["allkeys-lru", "allkeys-lfu", "volatile-ttl"].iter().enumerate() {
        limit(&mut cluster, policy);
        assert_eq!(client.write(&[b"FLUSHALL", b"SYNC"]), "+OK\r\n");
        let mut greatest = 0;
        for part in 0..12 {
            let first = (round * 12 + part) * 4000;
            assert_eq!(load(&mut client, first, 4000, true), [] as [&str; 0], "{policy}");
            greatest = greatest.max(cluster.metric(client.primary(), "redis_memory_used_bytes"));
        }
        assert!(greatest > LIMIT * 9 / 10, "{policy}: only {greatest} bytes were used");
        assert!(greatest < LIMIT * 105 / 100, "{policy}: {greatest} bytes were used");
        wait_until("the evictions to be counted", Duration::from_secs(10), || {
            cluster.metric(client.primary(), "redis_evicted_keys_total")
                > 20_000 * (round as u64 + 1)
        });
    }
    // Every replica has given up the same keys.
    wait_until("the replicas to agree", Duration::from_secs(10), || {
        let keys = cluster.metric(1, "redis_db_keys");
        keys > 0 && (2..=3).all(|id| cluster.metric(id, "redis_db_keys") == keys)
    });
}

#[test]
fn keys_are_not_given_up_again_for_each_second_that_nothing_is_committed() {
    let mut cluster = Cluster::start(3, 1, PersistenceMode::AofAlways);
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    limit(&mut cluster, "allkeys-random");
    assert_eq!(client.write(&[b"FLUSHALL", b"SYNC"]), "+OK\r\n");
    assert_eq!(load(&mut client, 0, 10_000, false), [] as [&str; 0]);
    let primary = client.primary();
    let followers = || (1..=3).filter(|id| *id != primary);
    followers().for_each(|id| cluster.faults(id, "frozen"));
    let lower = cluster.metric(primary, "redis_memory_used_bytes") - 400_000;
    cluster.change_topology(|topology| {
        topology.spec.as_mut().unwrap().settings.insert("maxmemory".to_owned(), lower.to_string());
    });
    // Nothing is to happen meanwhile.
    std::thread::sleep(Duration::from_secs(6));
    followers().for_each(|id| cluster.faults(id, ""));
    assert_eq!(client.write(&[b"DEL", b"none"]), ":0\r\n");
    let evicted = || cluster.metric(client.primary(), "redis_evicted_keys_total");
    wait_until("keys to be given up", Duration::from_secs(10), || evicted() > 0);
    assert!(evicted() < 1500, "{} keys for 400 kB", evicted());
}

#[test]
fn without_eviction_what_needs_memory_is_refused() {
    let mut cluster = Cluster::start(3, 1, PersistenceMode::AofEverysec);
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    for policy in ["noeviction", "volatile-lru"] {
        limit(&mut cluster, policy);
        assert_eq!(client.write(&[b"FLUSHALL", b"SYNC"]), "+OK\r\n");
        let refused = load(&mut client, 0, 30_000, false);
        assert!(refused.len() > 2000, "{policy}: {} refused", refused.len());
        let error = "-OOM command not allowed when used memory > 'maxmemory'.\r\n";
        assert!(refused.iter().all(|answer| answer == error), "{policy}: {}", refused[0]);
        let used = cluster.metric(client.primary(), "redis_memory_used_bytes");
        assert!(used < LIMIT * 105 / 100, "{policy}: {used} bytes were used");
        assert_eq!(client.write(&[b"INCR", b"counter"]), error);
        let script = b"return redis.call('INCR', 'counter')".as_slice();
        let reply = client.write(&[b"EVAL", script, b"0"]);
        assert!(reply.starts_with(b"-OOM command not allowed"), "{reply:?}");
        let frees = b"redis.call('DEL', 'key:1000') return redis.call('SET', 'room', 1)".as_slice();
        assert_eq!(client.write(&[b"EVAL", frees, b"0"]), "+OK\r\n");
        // What frees memory works, and then everything does.
        assert_eq!(client.read(&[b"EXISTS", b"key:1"]), ":1\r\n");
        for number in 0..1000 {
            let key = format!("key:{number}");
            assert_eq!(client.write(&[b"DEL", key.as_bytes()]), ":1\r\n");
        }
        wait_until("writes to be accepted", Duration::from_secs(5), || {
            client.write(&[b"INCR", b"counter"]).starts_with(b":")
        });
    }
}

/// Writes that take more than their own length, many at once.
#[test]
fn what_is_under_way_keeps_within_the_limit_too() {
    let mut cluster = Cluster::start(3, 1, PersistenceMode::AofEverysec);
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    limit(&mut cluster, "noeviction");
    wait_until("the limit to hold", Duration::from_secs(10), || {
        let reply = client.write(&[b"SETRANGE", b"{k}", b"30000000", b"x"]);
        client.write(&[b"DEL", b"{k}"]);
        reply.starts_with(b"-OOM ")
    });
    let grown: &[(&[u8], &[u8], &[u8])] = &[
        (b"SETRANGE", b"536870911", b"x"),
        (b"SETBIT", b"4294967295", b"1"),
        (b"SETRANGE", b"10000000", b"x"),
        (b"SETRANGE", b"10000000", b"x"),
        (b"SETRANGE", b"10000000", b"x"),
        (b"SETRANGE", b"10000000", b"x"),
    ];
    let mut frames = BytesMut::new();
    let mut last = 0;
    for (number, (command, offset, value)) in grown.iter().enumerate() {
        let key = format!("{{k}}{number}").into_bytes();
        let write = client.next_write(&key, &[command, &key, offset, value]);
        write.encode(&mut frames);
        last = write.header.tag;
    }
    let answers = answers(&mut client, &frames, last, grown.len());
    let refused = answers.iter().filter(|answer| answer.starts_with("-OOM ")).count();
    assert_eq!((refused, answers.len()), (4, 6), "{answers:?}");
    for id in 1..=3 {
        let used = cluster.metric(id, "redis_memory_used_bytes");
        assert!(used < LIMIT, "{used} bytes on node {id}");
    }
    // Copies of what is there, by a script that adds them one after the other.
    let copies = b"for i = 1, 50 do redis.call('COPY', '{k}2', '{k}copy' .. i) end".as_slice();
    let reply = client.write(&[b"EVAL", copies, b"1", b"{k}"]);
    assert!(reply.starts_with(b"-OOM "), "{reply:?}");
}

#[test]
fn loaded_scripts_do_not_push_the_keys_out() {
    let mut cluster = Cluster::start(1, 1, PersistenceMode::AofEverysec);
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    limit(&mut cluster, "allkeys-lru");
    wait_until("the limit to hold", Duration::from_secs(10), || {
        client.write(&[b"DEL", b"long"]);
        client.write(&[b"SETRANGE", b"long", b"40000000", b"x"]).starts_with(b"-OOM ")
    });
    client.write(&[b"SET", b"k", b"v"]);
    let comment = "-".repeat(1_000_000);
    let script = |number: usize| format!("return {number} {comment}").into_bytes();
    let loads = (0..30).map(|number| client.write(&[b"SCRIPT", b"LOAD", &script(number)]));
    assert_eq!(loads.filter(|reply| reply.starts_with(b"-OOM scripts")).count(), 24);
    assert!(client.write(&[b"SCRIPT", b"LOAD", &script(0)]).starts_with(b"$40"), "it is there");
    let library = format!("#!lua name=l\nredis.register_function('f', function() end) {comment}");
    let load_library = [b"FUNCTION", b"LOAD".as_slice(), library.as_bytes()];
    assert!(client.write(&load_library).starts_with(b"-OOM scripts"));
    assert_eq!(client.read(&[b"EXISTS", b"k"]), ":1\r\n");
    assert_eq!(client.write(&[b"EVAL", &script(99), b"0"]), ":99\r\n");
    client.write(&[b"SCRIPT", b"FLUSH"]);
    assert_eq!(client.write(&load_library), "$1\r\nl\r\n");
}

#[test]
fn code_beyond_its_part_costs_no_keys() {
    let mut cluster = Cluster::start(1, 1, PersistenceMode::AofEverysec);
    let topology = cluster.topology.clone();
    let mut client = Client::new(&topology, 1, 1);
    let script = |number: usize| format!("return {number} {}", "-".repeat(1_000_000)).into_bytes();
    for number in 0..30 {
        assert!(client.write(&[b"SCRIPT", b"LOAD", &script(number)]).starts_with(b"$40"));
    }
    limit(&mut cluster, "allkeys-lru");
    let mut numbers = 30..;
    wait_until("the limit to hold", Duration::from_secs(10), || {
        client.write(&[b"SCRIPT", b"LOAD", &script(numbers.next().unwrap())]).starts_with(b"-OOM ")
    });
    assert_eq!(load(&mut client, 0, 5000, false), [""; 0]);
    assert_eq!(client.read(&[b"DBSIZE"]), ":5000\r\n");
}
