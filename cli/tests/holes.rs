//! What deleted values leave in the heap does not take a node beyond its memory.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters;
use holdfast_chaos_tests::harness::Cluster;
use holdfast_cli::client::Connection;
use holdfast_proto::resp::reply::Value;
use rustix::process::Signal;
use std::ops::Range;
use std::time::{Duration, Instant};

const LIMIT_MIB: u64 = 310;
/// Each kind of values takes nearly what `maxmemory` is by default.
const DATA_BYTES: u64 = 170 << 20;
const SHORT_BYTES: u64 = 2000;
const LONG_BYTES: u64 = 100_000;

/// Runs a script for each of the numbers, some at a time.
async fn for_each(client: &mut Connection, numbers: Range<u64>, body: &str) {
    let script = format!("for i = tonumber(ARGV[1]), tonumber(ARGV[2]) do {body} end");
    for first in numbers.clone().step_by(500) {
        let [first, last] = [first, (first + 500).min(numbers.end) - 1].map(|it| it.to_string());
        let reply = client.call(&["EVAL", &script, "1", "{k}", &first, &last]).await.unwrap();
        assert!(!matches!(reply, Value::Error(_)), "{reply:?}");
    }
}

fn peak_mib(pid: i32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.split_whitespace().next().unwrap().parse::<u64>().unwrap() >> 10
}

/// Of several copies one is away meanwhile, and then has it all to apply at once.
async fn replace_short_values(copies: u32) {
    let folder = tempfile::tempdir().unwrap();
    let limit = LIMIT_MIB.to_string();
    let options = clusters::options(1, copies);
    let environment = [("HOLDFAST_MEMORY_MB", limit.as_str())];
    let cluster = Cluster::start_in(folder.path(), &options, &environment).await.unwrap();
    let (nodes, mut client) = (cluster.pids("node"), cluster.connect().await.unwrap());
    let (short, long) = (DATA_BYTES / SHORT_BYTES, DATA_BYTES * 2 / 3 / LONG_BYTES);
    let set = |name, bytes| format!("redis.call('SETRANGE', '{{k}}{name}' .. i, {bytes}, 'x')");
    for_each(&mut client, 0..short, &set("short", SHORT_BYTES)).await;
    // No page is free between those that stay.
    let delete = "if i % 3 > 0 then redis.call('DEL', '{k}short' .. i) end";
    for_each(&mut client, 0..short, delete).await;
    let primary = cluster.node_name(cluster.primary(1).await.unwrap()).await.unwrap();
    let away = cluster.names("node").into_iter().find(|name| *name != primary);
    away.iter().for_each(|name| cluster.signal(name, Signal::STOP).unwrap());
    for number in 0..long {
        for_each(&mut client, number..number + 1, &set("long", LONG_BYTES)).await;
    }
    away.iter().for_each(|name| cluster.signal(name, Signal::CONT).unwrap());
    let keys = client.call(&["DBSIZE"]).await.unwrap();
    assert_eq!(keys, Value::Integer((short.div_ceil(3) + long) as i64));
    cluster.wait_healthy(Duration::from_secs(30)).await.unwrap();
    assert_eq!(cluster.pids("node"), nodes);
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let events = cluster.access().events_after(0).await.unwrap();
        let peaks: Vec<_> = nodes.iter().copied().map(peak_mib).collect();
        assert!(peaks.iter().all(|peak| *peak < LIMIT_MIB), "{peaks:?}");
        // A primary without an heir may have got by without.
        if events.iter().filter(|event| event.kind == "repacked").count() >= nodes.len().min(2) {
            return println!("peaks in MiB: {peaks:?}");
        }
        assert!(Instant::now() < deadline, "too few were repacked, at {peaks:?}");
        // Events are only to be had by asking.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn long_values_in_place_of_short_ones_end_no_node() {
    replace_short_values(3).await;
}

#[tokio::test]
async fn nor_that_of_an_only_copy() {
    replace_short_values(1).await;
}

#[tokio::test]
async fn writes_that_swell_end_no_node() {
    const SETS: u64 = 20_000;
    let folder = tempfile::tempdir().unwrap();
    let limit = LIMIT_MIB.to_string();
    let environment = [("HOLDFAST_MEMORY_MB", limit.as_str())];
    let cluster =
        Cluster::start_in(folder.path(), &clusters::options(1, 3), &environment).await.unwrap();
    let (nodes, mut client) = (cluster.pids("node"), cluster.connect().await.unwrap());
    client.call(&["CONFIG", "SET", "maxmemory", "60mb"]).await.unwrap();
    for_each(&mut client, 0..500, "redis.call('SADD', '{k}numbers', i)").await;
    for_each(&mut client, 0..SETS, "redis.call('COPY', '{k}numbers', '{k}' .. i)").await;
    // So that no content tells that they are packed, and nothing is counted for it.
    client.call(&["CONFIG", "SET", "set-max-intset-entries", "1"]).await.unwrap();
    // Each makes a table of 25 KB, and nearly all are in the log before the first is executed.
    let mut writers = tokio::task::JoinSet::new();
    for first in (0..SETS).step_by(500) {
        let mut client = cluster.connect().await.unwrap();
        writers.spawn(async move {
            for number in first..first + 500 {
                client.push(&["SADD", &format!("{{k}}{number}"), "x"]);
            }
            client.flush().await.unwrap();
            let mut added = 0;
            for _ in 0..500 {
                match client.reply().await.unwrap() {
                    Value::Integer(1) => added += 1,
                    other => assert!(format!("{other:?}").contains("OOM"), "{other:?}"),
                }
            }
            added
        });
    }
    let added: u64 = writers.join_all().await.iter().sum();
    let count = "local n = 0 for i = 0, ARGV[1] - 1 do n = n + redis.call('SISMEMBER', '{k}' .. i, 'x') end return n";
    let found = client.call(&["EVAL_RO", count, "1", "{k}", &SETS.to_string()]).await.unwrap();
    assert_eq!(found, Value::Integer(added as i64));
    let peaks: Vec<_> = nodes.iter().copied().map(peak_mib).collect();
    assert!(added < 3000 && peaks.iter().all(|peak| *peak < LIMIT_MIB), "{added} added, {peaks:?}");
}
