//! Nodes and copies change while a queue of jobs runs: no job is lost, done twice, or refused.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::{HOLDFAST, options};
use holdfast_chaos_tests::harness::Cluster;
use holdfast_cli::client::Connection;
use holdfast_proto::resp::reply::Value;
use holdfast_proto::v1::{ReplicaRole, Topology};
use rustix::process::Signal;
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const LIMIT: Duration = Duration::from_secs(120);

/// Runs an operator's command.
fn holdfast(cluster: &Cluster, words: &[&str]) -> Output {
    let mut command = Command::new(HOLDFAST);
    command.arg("--cluster").arg(&cluster.folder).args(words);
    command.stdin(Stdio::null()).output().unwrap()
}

/// The same, when it must do what it is told.
fn order(cluster: &Cluster, words: &[&str]) {
    let output = holdfast(cluster, words);
    assert!(output.status.success(), "{words:?}: {output:?}");
}

fn refusal(cluster: &Cluster, words: &[&str]) -> String {
    let output = holdfast(cluster, words);
    assert!(!output.status.success(), "{words:?}: {output:?}");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

/// A further node, on another machine (another address of the loopback). Ends with the test.
struct Spare(Child);

impl Spare {
    /// `host`: the last number of its address.
    fn start(cluster: &Cluster, host: u8) -> Self {
        let conf = cluster.folder.join("conf");
        let text = std::fs::read_to_string(conf.join("node-1.toml")).unwrap();
        let own = cluster.folder.join("node-1").display().to_string();
        let data = cluster.folder.join(format!("spare-{host}")).display().to_string();
        let text = text
            .replace(&own, &data)
            .replace("-listen = \"127.0.0.1", &format!("-listen = \"127.0.0.{host}"));
        let path = cluster.folder.join(format!("spare-{host}.toml"));
        std::fs::write(&path, text).unwrap();
        let mut command = Command::new(HOLDFAST);
        command.args(["node", "--config"]).arg(path).stdin(Stdio::null()).stdout(Stdio::null());
        Self(command.stderr(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Spare {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

async fn cluster(folder: &std::path::Path, copies: usize) -> (Cluster, Spare) {
    let cluster = Cluster::start(folder, &options(1, copies as u32)).await.unwrap();
    order(&cluster, &["parameters", "set", "replace-copy-after=1", "replace-vote-after=2"]);
    let spare = Spare::start(&cluster, 2);
    until(&cluster, |topology| topology.nodes.len() == copies + 1).await;
    (cluster, spare)
}

pub(crate) async fn until(cluster: &Cluster, wanted: impl Fn(&Topology) -> bool) {
    let begun = Instant::now();
    loop {
        let status = cluster.status().await.unwrap_or_default();
        if status.topology.as_ref().is_some_and(&wanted) {
            return;
        }
        assert!(begun.elapsed() < LIMIT, "{:?} {:?}", status.copies, status.topology);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Every place of the shard has a replica that votes, and none is on this node.
fn is_whole(topology: &Topology, copies: usize, without: u64) -> bool {
    topology.shards.iter().all(|shard| {
        shard.replicas.len() == copies
            && shard.replicas.iter().all(|r| r.role() == ReplicaRole::Voter && r.node != without)
    })
}

async fn call(client: &mut Connection, words: &[&str]) -> Value {
    let value = client.call(words).await.expect("the connection lives");
    assert!(!matches!(value, Value::Error(_)), "{:?}: {value:?}", &words[..words.len().min(2)]);
    value
}

/// Jobs come at one end and are done at the other, until told to stop; then each must have been done once, in
/// order.
async fn run_queue(cluster: &Cluster, stop: &AtomicBool) {
    let mut producer = cluster.connect().await.unwrap();
    let mut worker = cluster.connect().await.unwrap();
    let mut jobs = 0;
    while !stop.load(Ordering::Relaxed) {
        call(&mut producer, &["RPUSH", "jobs", &jobs.to_string()]).await;
        jobs += 1;
        call(&mut worker, &["LMOVE", "jobs", "done", "LEFT", "RIGHT"]).await;
        // The machine is for the cluster, too.
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    let Value::Array(done) = call(&mut worker, &["LRANGE", "done", "0", "-1"]).await else {
        panic!("no list")
    };
    let expected: Vec<Value> = (0..jobs).map(|job| Value::Bulk(job.to_string().into())).collect();
    assert_eq!(done, expected);
    assert_eq!(call(&mut worker, &["LLEN", "jobs"]).await, Value::Integer(0));
}

/// One of two copies hears and says nothing for a while: the other goes on without it.
async fn two_copies_bear_a_silent_one(cluster: &Cluster) {
    order(cluster, &["plan", "set", "business"]);
    until(cluster, |topology| is_whole(topology, 2, 0)).await;
    let topology = cluster.status().await.unwrap().topology.unwrap();
    let mut silent = None;
    for replica in &topology.shards[0].replicas {
        // The spare is not the cluster's own process.
        silent = cluster.node_name(replica.node).await.ok().or(silent);
    }
    let silent = silent.expect("a node of the cluster has a copy");
    cluster.signal(&silent, Signal::STOP).unwrap();
    until(cluster, |topology| !is_whole(topology, 2, 0)).await;
    cluster.signal(&silent, Signal::CONT).unwrap();
    until(cluster, |topology| is_whole(topology, 2, 0)).await;
}

#[tokio::test]
async fn a_spare_takes_over_from_a_machine_that_is_gone() {
    lose_the_primarys_machine(3).await;
}

#[tokio::test]
async fn a_spare_takes_over_from_one_of_two_copies() {
    lose_the_primarys_machine(2).await;
}

#[tokio::test]
async fn a_new_shard_that_is_lost_needs_no_store_to_be_given_up() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    let path = cluster.folder.join("conf/node-1.toml");
    let mut config: toml::Table = std::fs::read_to_string(&path).unwrap().parse().unwrap();
    config.remove("backup").unwrap();
    std::fs::write(&path, config.to_string()).unwrap();
    cluster.signal("node-1", Signal::KILL).unwrap();
    let spare = Spare::start(&cluster, 2);
    until(&cluster, |it| it.nodes.iter().filter(|node| !node.stores_backups).count() == 2).await;
    cluster.wait_healthy(LIMIT).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    for key in 0..100 {
        call(&mut client, &["SET", &key.to_string(), "v"]).await;
    }
    // So slowly that nothing moves.
    order(&cluster, &["shard", "add", "--rate", "1", "--no-wait"]);
    until(&cluster, |it| it.shards.iter().any(|shard| shard.primary_node == 2)).await;
    drop(spare);
    // It is refused while the node may only be slow.
    let begun = Instant::now();
    while !holdfast(&cluster, &["node", "remove", "2", "--force"]).status.success() {
        assert!(begun.elapsed() < LIMIT);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    until(&cluster, |it| it.shards.iter().all(|shard| shard.primary_node == 1)).await;
    order(&cluster, &["shard", "abort"]);
    until(&cluster, |topology| topology.shards.len() == 1).await;
    assert_eq!(call(&mut client, &["DBSIZE"]).await, Value::Integer(100));
}

#[tokio::test]
async fn an_only_copy_that_missed_a_change_of_the_policy_evicts_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let (cluster, spare) = cluster(folder.path(), 1).await;
    let mut client = cluster.connect().await.unwrap();
    let mut set = async |limit, policy| {
        call(&mut client, &["CONFIG", "SET", "maxmemory", limit, "maxmemory-policy", policy]).await
    };
    set("2mb", "allkeys-lru").await;
    let (kept, heard) = ("node-1/topology", "node-1/topology-heard");
    // A node tells nobody when it has written these.
    let until_in = async |file: &str, text: &str| {
        let begun = Instant::now();
        let read = || std::fs::read(cluster.folder.join(file)).unwrap_or_default();
        while !String::from_utf8_lossy(&read()).contains(text) {
            assert!(begun.elapsed() < LIMIT / 4, "{file} has no {text:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    until_in(kept, "allkeys-lru").await;
    cluster.signal("node-1", Signal::STOP).unwrap();
    set("100mb", "noeviction").await;
    until_in("spare-2/topology", "noeviction").await;
    for name in &cluster.names("sentinel") {
        cluster.signal(name, Signal::STOP).unwrap();
    }
    cluster.signal("node-1", Signal::KILL).unwrap();
    until_in(heard, "noeviction").await;
    // Nobody can tell it a second time.
    drop(spare);
    let value = "v".repeat(50_000);
    for key in 0..200 {
        if key == 100 {
            cluster.signal("node-1", Signal::KILL).unwrap();
        }
        call(&mut client, &["SET", &key.to_string(), &value]).await;
    }
    assert_eq!(call(&mut client, &["DBSIZE"]).await, Value::Integer(200));
    for name in &cluster.names("sentinel") {
        cluster.signal(name, Signal::CONT).unwrap();
    }
    until(&cluster, |_| !cluster.folder.join(heard).exists()).await;
}

async fn lose_the_primarys_machine(copies: usize) {
    let folder = tempfile::tempdir().unwrap();
    let (cluster, _spare) = cluster(folder.path(), copies).await;
    let stop = AtomicBool::new(false);
    let lose = async {
        let lost = cluster.primary(1).await.unwrap();
        let name = cluster.node_name(lost).await.unwrap();
        // Its configuration too, so that nobody starts it again.
        cluster.signal(&name, Signal::STOP).unwrap();
        super::losses::remove(&cluster.folder.join(&name));
        std::fs::remove_file(cluster.folder.join("conf").join(format!("{name}.toml"))).unwrap();
        cluster.signal(&name, Signal::KILL).unwrap();
        until(&cluster, |topology| is_whole(topology, copies, lost)).await;
        stop.store(true, Ordering::Relaxed);
        lost
    };
    let (lost, ()) = tokio::join!(lose, run_queue(&cluster, &stop));
    let status = holdfast(&cluster, &["status"]);
    assert_eq!(status.status.code(), Some(0), "nothing is missing: {status:?}");
    // It is refused while the node may only be slow.
    let begun = Instant::now();
    while !holdfast(&cluster, &["node", "remove", &lost.to_string()]).status.success() {
        assert!(begun.elapsed() < LIMIT);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    until(&cluster, |topology| topology.nodes.len() == copies).await;
}

#[tokio::test]
async fn nodes_are_drained_and_copies_come_and_go() {
    let folder = tempfile::tempdir().unwrap();
    let (cluster, _spare) = cluster(folder.path(), 3).await;
    let stop = AtomicBool::new(false);
    let change = async {
        assert!(refusal(&cluster, &["plan", "set", "--copies", "5"]).contains("need 5 nodes"));
        let drained = cluster.primary(1).await.unwrap();
        let name = drained.to_string();
        order(&cluster, &["node", "drain", &name, "--dry-run"]);
        // Not by the command, which would wait on this thread while the queue is to run.
        order(&cluster, &["node", "drain", &name, "--no-wait"]);
        until(&cluster, |topology| is_whole(topology, 3, drained)).await;
        assert!(refusal(&cluster, &["node", "drain", "4"]).contains("no spare node"));
        order(&cluster, &["plan", "set", "--copies", "1"]);
        until(&cluster, |topology| is_whole(topology, 1, drained)).await;
        two_copies_bear_a_silent_one(&cluster).await;
        order(&cluster, &["plan", "set", "--copies", "1"]);
        until(&cluster, |topology| is_whole(topology, 1, drained)).await;
        let last = cluster.primary(1).await.unwrap().to_string();
        let refused = refusal(&cluster, &["node", "drain", &last, "--for-restart"]);
        assert!(refused.contains("no other replica"), "{refused}");
        order(&cluster, &["node", "drain", &name, "--cancel"]);
        order(&cluster, &["plan", "set", "--copies", "3", "--persistence", "aof-always"]);
        until(&cluster, |topology| is_whole(topology, 3, 0)).await;
        stop.store(true, Ordering::Relaxed);
    };
    tokio::join!(change, run_queue(&cluster, &stop));
}

/// Both copies of a shard are on them: neither may wait for the other to go first.
#[tokio::test]
async fn two_nodes_are_drained_at_once() {
    let folder = tempfile::tempdir().unwrap();
    let (cluster, _spare) = cluster(folder.path(), 2).await;
    let _second = Spare::start(&cluster, 3);
    until(&cluster, |topology| topology.nodes.len() == 4).await;
    let stop = AtomicBool::new(false);
    let drain = async {
        for node in ["1", "2"] {
            // It is refused until the sentinels have heard from a spare that is free.
            let begun = Instant::now();
            while !holdfast(&cluster, &["node", "drain", node, "--no-wait"]).status.success() {
                assert!(begun.elapsed() < LIMIT);
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        until(&cluster, |topology| is_whole(topology, 2, 1) && is_whole(topology, 2, 2)).await;
        stop.store(true, Ordering::Relaxed);
    };
    tokio::join!(drain, run_queue(&cluster, &stop));
}
