//! Nodes whose data folders are put back from copies.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::{json, options};
use crate::losses::{all_vote, holdfast, recoverable, remove};
use holdfast_chaos_tests::harness::Cluster;
use holdfast_proto::resp::reply::Value;
use holdfast_proto::v1::StatusReply;
use rustix::process::Signal;
use std::assert_matches;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const LIMIT: Duration = Duration::from_secs(60);
/// Other processes tell nobody when they are ready: they are asked so often.
const POLL: Duration = Duration::from_millis(100);
const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];

/// As a snapshot of its disk would.
fn copy(cluster: &Cluster, name: &str, to: &Path) {
    cluster.signal(name, Signal::STOP).unwrap();
    let mut cp = Command::new("cp");
    cp.arg("-a").arg(cluster.folder.join(name)).arg(to);
    // A process that was told to stop may still rename a file before it does.
    assert!((0..3).any(|_| cp.status().unwrap().success()));
    cluster.signal(name, Signal::CONT).unwrap();
}

fn put_back(cluster: &Cluster, names: &[&str], from: &Path) {
    for name in names {
        cluster.signal(name, Signal::STOP).unwrap();
        remove(&cluster.folder.join(name));
        std::fs::rename(from.join(name), cluster.folder.join(name)).unwrap();
    }
    for name in names {
        cluster.signal(name, Signal::KILL).unwrap();
    }
}

/// Whatever follows it is left out, such as a checksum.
fn read_json(path: &Path) -> serde_json::Value {
    let bytes = std::fs::read(path).unwrap_or_default();
    let first = serde_json::Deserializer::from_slice(&bytes).into_iter().next();
    first.and_then(Result::ok).unwrap_or_default()
}

/// Counts until all sentinels have heard of a later state than the copy's; how far.
async fn outgrow(cluster: &Cluster, copy: &Path) -> i64 {
    let age = read_json(&copy.join("age.json"))["age"].as_u64().unwrap_or(0);
    let identity = read_json(&copy.join("identity.json"));
    let instance = identity["instance"].as_str().unwrap();
    let begun = Instant::now();
    let mut count = increment(cluster).await;
    for sentinel in cluster.names("sentinel") {
        let ages = cluster.folder.join(sentinel).join("ages");
        while read_json(&ages)["ages"][instance].as_u64() <= Some(age) {
            assert!(begun.elapsed() < LIMIT, "the folder does not age");
            count = increment(cluster).await;
            tokio::time::sleep(POLL).await;
        }
    }
    count
}

async fn increment(cluster: &Cluster) -> i64 {
    match cluster.connect().await.unwrap().call(&["INCR", "count"]).await.unwrap() {
        Value::Integer(count) => count,
        other => panic!("{other:?}"),
    }
}

async fn until(cluster: &Cluster, holds: impl Fn(&StatusReply) -> bool) {
    let begun = Instant::now();
    while !cluster.status().await.is_ok_and(|status| holds(&status)) {
        assert!(begun.elapsed() < LIMIT, "{:?}", cluster.status().await.map(|it| it.nodes));
        tokio::time::sleep(POLL).await;
    }
}

async fn await_proxy(cluster: &Cluster) {
    let begun = Instant::now();
    while let Err(error) = cluster.connect().await {
        assert!(begun.elapsed() < LIMIT, "{error:#}");
        tokio::time::sleep(POLL).await;
    }
}

fn put_back_count(status: &StatusReply) -> usize {
    status.nodes.iter().flat_map(|node| &node.replicas).filter(|it| it.put_back).count()
}

#[tokio::test]
async fn an_old_folder_does_not_elect_a_replica_that_lags() {
    let (folder, old) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    increment(&cluster).await;
    cluster.wait_healthy(LIMIT).await.unwrap();
    copy(&cluster, "node-1", old.path());
    cluster.signal("node-2", Signal::STOP).unwrap();
    let count = outgrow(&cluster, &old.path().join("node-1")).await;

    cluster.signal("node-3", Signal::STOP).unwrap();
    put_back(&cluster, &["node-1"], old.path());
    until(&cluster, |status| put_back_count(status) == 1).await;
    // Or it would read what waits in its connections.
    cluster.signal("node-2", Signal::KILL).unwrap();
    // For the whole hold deadline, which is many elections long.
    let read = cluster.connect().await.unwrap().call(&["GET", "count"]).await.unwrap();
    assert_matches!(read, Value::Error(_), "{read:?}, and it was {count}");
    assert!(!holdfast(&cluster, &["recover", "1", "--yes", "shard-1"]).status.success());

    cluster.signal("node-3", Signal::CONT).unwrap();
    cluster.wait_healthy(LIMIT).await.unwrap();
    assert_eq!(increment(&cluster).await, count + 1);
}

#[tokio::test]
async fn a_shard_goes_on_from_folders_of_before_a_move_when_an_operator_says_so() {
    let (folder, old) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let cluster = Cluster::start(folder.path(), &options(2, 3)).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    // In the slots 3300 and 7365 of the first shard.
    assert!(client.call(&["MSET", "b", "1", "c", "1"]).await.unwrap().is_ok());
    cluster.wait_healthy(LIMIT).await.unwrap();
    NODES.iter().for_each(|name| copy(&cluster, name, old.path()));
    cluster.wait_healthy(LIMIT).await.unwrap();
    let moved = holdfast(&cluster, &["shard", "move", "7365", "--to", "2"]);
    assert!(moved.status.success(), "{moved:?}");
    for name in NODES {
        outgrow(&cluster, &old.path().join(name)).await;
    }

    put_back(&cluster, &NODES, old.path());
    until(&cluster, |status| put_back_count(status) == 6).await;
    let status = holdfast(&cluster, &["status"]);
    assert!(String::from_utf8_lossy(&status.stdout).contains("old data directory"), "{status:?}");
    for shard in ["1", "2"] {
        recoverable(&cluster, shard).await;
        let done = holdfast(&cluster, &["recover", shard, "--yes", &format!("shard-{shard}")]);
        assert!(done.status.success(), "{done:?}");
    }
    cluster.wait_healthy(LIMIT).await.unwrap();
    all_vote(&cluster).await;
    assert_eq!(client.call(&["INCR", "b"]).await.unwrap(), Value::Integer(2));
    assert!(client.call(&["MSET", "b", "3", "c", "3"]).await.unwrap().is_ok());
    assert_eq!(client.call(&["DBSIZE"]).await.unwrap(), Value::Integer(2), "no key is there twice");
}

#[tokio::test]
async fn backups_of_another_founding_do_not_replace_an_only_copy() {
    let (folder, lost) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    for _ in 0..100 {
        increment(&cluster).await;
    }
    json(&cluster.folder, &["backup", "create"]).await;

    let stateful = [cluster.names("node"), cluster.names("sentinel")].concat();
    let all = [stateful.clone(), cluster.names("proxy")].concat();
    all.iter().for_each(|name| cluster.signal(name, Signal::STOP).unwrap());
    for name in &stateful {
        std::fs::rename(cluster.folder.join(name), lost.path().join(name)).unwrap();
    }
    all.iter().for_each(|name| cluster.signal(name, Signal::KILL).unwrap());
    await_proxy(&cluster).await;
    crate::backups::until_it_serves(&cluster, "founded").await;
    assert_eq!(increment(&cluster).await, 1);
    json(&cluster.folder, &["backup", "create"]).await;

    crate::losses::lose_disks(&cluster, &["node-1".to_owned()]);
    crate::backups::until_it_serves(&cluster, "restored").await;
    assert_eq!(increment(&cluster).await, 2);
}

#[tokio::test]
async fn a_cluster_that_was_founded_again_without_its_volumes_leaves_the_first_one_whole() {
    const SENTINELS: [&str; 3] = ["sentinel-1", "sentinel-2", "sentinel-3"];
    let (folder, volumes) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    let proxies = cluster.names("proxy");
    let signal = |names: &[&str], signal| {
        names.iter().for_each(|name| cluster.signal(name, signal).unwrap());
    };
    let proxies: Vec<&str> = proxies.iter().map(String::as_str).collect();
    assert_eq!(increment(&cluster).await, 1);
    cluster.wait_healthy(LIMIT).await.unwrap();

    let all = [&NODES[..], &SENTINELS, &proxies].concat();
    signal(&all, Signal::STOP);
    for name in [NODES, SENTINELS].concat() {
        std::fs::rename(cluster.folder.join(name), volumes.path().join(name)).unwrap();
    }
    signal(&all, Signal::KILL);
    await_proxy(&cluster).await;
    cluster.wait_healthy(LIMIT).await.unwrap();
    // Its log is the longer one.
    for count in 1..=100 {
        assert_eq!(increment(&cluster).await, count);
    }

    let of_second = cluster.pids("proxy");
    put_back(&cluster, &SENTINELS, volumes.path());
    for name in NODES {
        put_back(&cluster, &[name], volumes.path());
        // Long enough for an election, and for a log to be overwritten.
        tokio::time::sleep(Duration::from_secs(3)).await;
    }
    until(&cluster, |_| cluster.pids("proxy").iter().all(|pid| !of_second.contains(pid))).await;
    await_proxy(&cluster).await;
    cluster.wait_healthy(LIMIT).await.unwrap();
    all_vote(&cluster).await;
    assert_eq!(increment(&cluster).await, 2);
}
