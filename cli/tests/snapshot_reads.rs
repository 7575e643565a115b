//! Reads over several shards answer what one shard would.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::options;
use crate::resharding::{client, order, pipeline};
use holdfast_chaos_tests::harness::{Cluster, ClusterOptions};
use holdfast_cli::client::Connection;
use holdfast_proto::resp::reply::Value;
use rustix::process::Signal;
use std::cell::Cell;

/// Of two shards the first has the tag `{b}`, the second `{a}`.
const WRITES: &str = "SADD {a}s 1 2 3; SADD {b}s 2 3 4; ZADD {a}z 1 x 2 y; ZADD {b}z 0.5 y inf z; \
    SET {a}t ohmytext; SET {b}t mynewtext EX 10000; SET {b}n 12; PFADD {a}p 1 2 3; PFADD {b}p 3 4; \
    XADD {a}x 1-1 f v; XADD {b}x 2-1 g w; HSET {b}h f v";
const READS: &str = "MGET {a}t {b}none {b}t {a}s {a}t; EXISTS {a}t {b}t {b}t {a}none; TOUCH {a}t {b}t; \
    SINTER {a}s {b}s; SUNION {b}s {a}s {b}s; SDIFF {a}s {b}s {b}none; SINTERCARD 2 {a}s {b}s LIMIT 1; \
    ZUNION 3 {a}z {b}z {b}s WEIGHTS 2 3 1 WITHSCORES; ZINTER 2 {a}z {b}z AGGREGATE MAX WITHSCORES; \
    ZDIFF 2 {b}z {a}z; ZINTERCARD 2 {a}z {b}z; LCS {a}t {b}t IDX; LCS {a}t {b}n; PFCOUNT {a}p {b}p; \
    XREAD COUNT 1 STREAMS {a}x {b}x 0 0; XREAD STREAMS {a}x {b}x $ $; SUNION {a}none {b}none; \
    SINTER {a}s {b}h; PFCOUNT {a}p {b}t; ZUNION 2 {a}z {b}z WEIGHTS 1";

async fn replies(client: &mut Connection, commands: &str) -> Vec<Value> {
    let mut replies = Vec::new();
    for command in commands.split("; ") {
        replies.push(client.call(&command.split(' ').collect::<Vec<_>>()).await.unwrap());
    }
    replies
}

/// One after the other, so that the first is equal to the second or one ahead.
async fn write_in_turn(cluster: &Cluster, stop: &Cell<bool>) {
    let mut client = client(cluster, "1").await;
    while !stop.get() {
        replies(&mut client, "INCR {a}; INCR {b}").await;
    }
}

/// Keeps a key changing, so that a read hardly ends without a hold.
async fn churn(cluster: &Cluster, key: &str, stop: &Cell<bool>) {
    let mut client = client(cluster, "1").await;
    while !stop.get() {
        client.call(&["INCR", key]).await.unwrap();
    }
}

async fn read_both(cluster: &Cluster, stop: &Cell<bool>) {
    let mut client = client(cluster, "1").await;
    // The writes make one shard answer later than the other.
    let commands = ["INCR {b}hot", "MGET {a} {b} {a}hot {b}hot"].map(str::to_owned);
    while !stop.get() {
        let replies = pipeline(&mut client, &commands).await;
        let [a, b] = [1, 2].map(|at| replies[at].parse::<i64>().expect(&replies[at]));
        assert!(a == b || a == b + 1, "these never were at once: {a} and {b}");
    }
}

#[tokio::test]
async fn reads_over_shards_see_one_instant() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    let mut main = client(&cluster, "1").await;
    replies(&mut main, "MSET {a} 0 {b} 0").await;
    replies(&mut main, WRITES).await;
    let of_one_shard = replies(&mut main, READS).await;
    let stop = Cell::new(false);
    let operate = async {
        order(&cluster, "shard add").await;
        let stats = replies(&mut main, "RENAMENX {a}t {b}t; INFO stats").await.remove(1);
        let stats = String::from_utf8_lossy(stats.as_bytes().unwrap());
        assert!(!stats.contains("cross_shard_transactions:0"), "they have parted");
        assert_eq!(replies(&mut main, READS).await, of_one_shard);
        order(&cluster, "shard move 15495 --to 1").await;
        order(&cluster, "shard move 3300 --to 2").await;
        let primary = cluster.node_name(cluster.primary(2).await.unwrap()).await.unwrap();
        cluster.signal(&primary, Signal::KILL).unwrap();
        assert_eq!(replies(&mut main, READS).await, of_one_shard);
        stop.set(true);
    };
    tokio::join!(
        operate,
        write_in_turn(&cluster, &stop),
        churn(&cluster, "{a}hot", &stop),
        churn(&cluster, "{b}hot", &stop),
        read_both(&cluster, &stop)
    );
    let last = "DEL {a}s; SINTER {a}s {b}s; SETRANGE {a}t 34000000 x; LCS {a}t {b}t";
    let last = replies(&mut main, last).await;
    assert_eq!(last[1], Value::Array(Vec::new()), "no copy outlives its command");
    assert!(last[3].as_bytes().unwrap().ends_with(b"a common hash tag or co-location rule"));
}

#[tokio::test]
async fn reads_over_shards_end_while_commits_take_longer_than_a_hold() {
    let folder = tempfile::tempdir().unwrap();
    let options = ClusterOptions { persistence: "aof-always".to_owned(), ..options(2, 1) };
    let cluster = Cluster::start_after_boot(folder.path(), &options, "1").await.unwrap();
    cluster.names("node").iter().for_each(|node| cluster.inject(node, "slow-sync 150").unwrap());
    let stop = Cell::new(false);
    let read = async {
        let mut client = client(&cluster, "1").await;
        replies(&mut client, "INCR {a}hot; INCR {b}hot").await;
        for reply in replies(&mut client, &["MGET {a}hot {b}hot"; 5].join("; ")).await {
            assert!(matches!(reply, Value::Array(_)), "{reply:?}");
        }
        stop.set(true);
    };
    let churn = |key| churn(&cluster, key, &stop);
    tokio::join!(read, churn("{a}hot"), churn("{a}hot"), churn("{b}hot"), churn("{b}hot"));
}
