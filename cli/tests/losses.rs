//! Disks that are gone for good, and copies of what must exist once.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::{HOLDFAST, options};
use holdfast_chaos_tests::harness::{Cluster, ClusterOptions};
use holdfast_cli::client::Connection;
use holdfast_proto::resp::reply::Value;
use holdfast_proto::v1::{ReplicaRole, SentinelStatus};
use rustix::process::Signal;

use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

const LIMIT: Duration = Duration::from_secs(60);
/// Other processes tell nobody when they are ready: they are asked so often.
const POLL: Duration = Duration::from_millis(100);
const KEYS: usize = 300;

/// Runs an operator's command.
pub(crate) fn holdfast(cluster: &Cluster, words: &[&str]) -> Output {
    let mut command = Command::new(HOLDFAST);
    command.arg("--cluster").arg(&cluster.folder).args(words);
    command.stdin(Stdio::null()).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

async fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < LIMIT, "waited in vain until {what}");
        tokio::time::sleep(POLL).await;
    }
}

/// What `recover` says, as soon as it refuses nothing.
pub(crate) async fn recoverable(cluster: &Cluster, what: &str) -> serde_json::Value {
    let begun = Instant::now();
    loop {
        let output = holdfast(cluster, &["--json", "recover", what]);
        let said: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        if said["refusal"] == "" {
            assert_eq!(said["done"], false, "nobody has said yes");
            return said;
        }
        assert!(begun.elapsed() < LIMIT, "{said} {}", text(&output.stderr));
        tokio::time::sleep(POLL).await;
    }
}

/// It is refused until every node answers.
async fn recover_sentinels(cluster: &Cluster) {
    let begun = Instant::now();
    loop {
        let output = holdfast(cluster, &["recover", "sentinels", "--yes", "sentinels"]);
        if output.status.success() {
            return;
        }
        assert!(begun.elapsed() < LIMIT, "{output:?}");
        tokio::time::sleep(POLL).await;
    }
}

/// A process that was told to stop may still create a file before it does.
pub(crate) fn remove(folder: &std::path::Path) {
    while folder.exists() {
        let _ = std::fs::remove_dir_all(folder);
    }
}

/// The disks of these processes are replaced by empty ones.
pub(crate) fn lose_disks(cluster: &Cluster, names: &[String]) {
    for name in names {
        // So that nothing is written meanwhile, and nobody starts it again.
        cluster.signal(name, Signal::STOP).unwrap();
        remove(&cluster.folder.join(name));
    }
    for name in names {
        cluster.signal(name, Signal::KILL).unwrap();
    }
}

async fn call(client: &mut Connection, words: &[&str]) -> Value {
    client.call(words).await.expect("the connection lives")
}

async fn write_keys(cluster: &Cluster) {
    let mut client = cluster.connect().await.unwrap();
    for key in 0..KEYS {
        assert!(call(&mut client, &["SET", &format!("key:{key}"), "1"]).await.is_ok());
    }
}

/// The new copies have caught up.
pub(crate) async fn all_vote(cluster: &Cluster) {
    let begun = Instant::now();
    loop {
        let topology = cluster.status().await.unwrap().topology.unwrap();
        let mut replicas = topology.shards.iter().flat_map(|shard| &shard.replicas);
        if replicas.all(|replica| replica.role() == ReplicaRole::Voter) {
            return;
        }
        assert!(begun.elapsed() < LIMIT, "{:?}", topology.shards);
        tokio::time::sleep(POLL).await;
    }
}

#[tokio::test]
async fn a_shard_goes_on_from_its_last_copy_when_an_operator_says_so() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    write_keys(&cluster).await;
    cluster.wait_healthy(LIMIT).await.unwrap();
    let refused = holdfast(&cluster, &["recover", "1", "--yes", "shard-1"]);
    assert!(!refused.status.success() && text(&refused.stderr).contains("serves"));

    lose_disks(&cluster, &["node-1".to_owned(), "node-2".to_owned()]);
    let found = recoverable(&cluster, "1").await;
    assert_eq!(found["copies"].as_array().unwrap().len(), 1, "{found}");
    let misspelt = holdfast(&cluster, &["recover", "1", "--yes", "shard-2"]);
    assert!(!misspelt.status.success(), "{misspelt:?}");
    let done = holdfast(&cluster, &["recover", "1", "--yes", "shard-1"]);
    assert!(done.status.success(), "{done:?}");

    cluster.wait_healthy(LIMIT).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    assert_eq!(call(&mut client, &["DBSIZE"]).await, Value::Integer(KEYS as i64));
    assert_eq!(call(&mut client, &["INCR", "key:0"]).await, Value::Integer(2));
    let events = cluster.access().events_after(0).await.unwrap();
    assert!(events.iter().any(|event| event.kind == "shard-refounded"));
    // All three are whole again: the one that was left may go.
    all_vote(&cluster).await;
    lose_disks(&cluster, &["node-3".to_owned()]);
    cluster.wait_healthy(LIMIT).await.unwrap();
    assert_eq!(call(&mut client, &["INCR", "key:0"]).await, Value::Integer(3));
}

/// Flips a bit of the first entry in a node's log that has `text`.
pub(crate) fn damage_log(cluster: &Cluster, name: &str, text: &str) {
    damage_in(&cluster.folder.join(name).join("raft"), text);
}

fn damage_in(folder: &Path, text: &str) {
    let files = std::fs::read_dir(folder).unwrap();
    for path in files.map(|file| file.unwrap().path()) {
        let mut bytes = std::fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(text.len()).position(|it| it == text.as_bytes()) {
            bytes[at] ^= 1;
            return std::fs::write(path, bytes).unwrap();
        }
    }
    panic!("{} does not have {text}", folder.display());
}

/// Waits until every node has noted that its log is synced so far.
async fn until_synced(cluster: &Cluster, index: usize) {
    let begun = Instant::now();
    for name in cluster.names("node") {
        let path = cluster.folder.join(name).join("raft/durable.json");
        let read = || serde_json::from_slice::<serde_json::Value>(&std::fs::read(&path).unwrap());
        while read().unwrap()["groups"]["1"]["index"].as_u64() < Some(index as u64) {
            assert!(begun.elapsed() < LIMIT);
            tokio::time::sleep(POLL).await;
        }
    }
}

#[tokio::test]
async fn a_shard_whose_logs_are_all_damaged_goes_on_from_the_longest() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    write_keys(&cluster).await;
    let damage = [("node-1", "first-mark"), ("node-2", "third-mark"), ("node-3", "second-mark")];
    let mut client = cluster.connect().await.unwrap();
    for (round, mark) in (1..).zip(["first-mark", "second-mark", "third-mark"]) {
        assert!(call(&mut client, &["SET", "mark", mark]).await.is_ok());
        // Each write is an entry. No replica is to store two marks at once.
        for _ in 0..KEYS {
            call(&mut client, &["INCR", "later"]).await;
        }
        until_synced(&cluster, KEYS * (1 + round)).await;
    }
    damage.iter().for_each(|(name, _)| cluster.signal(name, Signal::STOP).unwrap());
    damage.iter().for_each(|(name, mark)| damage_log(&cluster, name, mark));
    damage.iter().for_each(|(name, _)| cluster.signal(name, Signal::KILL).unwrap());

    let begun = Instant::now();
    // A node finds the damage only when it reads that entry.
    let is_damaged = |copy: &&serde_json::Value| copy["damaged"] == true;
    loop {
        let found = recoverable(&cluster, "1").await;
        if found["copies"].as_array().unwrap().iter().filter(is_damaged).count() == 3 {
            break;
        }
        assert!(begun.elapsed() < LIMIT, "{found}");
    }
    let other_way = text(&holdfast(&cluster, &["recover", "1", "--from-backups"]).stdout);
    assert!(other_way.contains("would be restored from its last backup"), "{other_way}");
    let done = holdfast(&cluster, &["recover", "1", "--yes", "shard-1"]);
    assert!(done.status.success() && text(&done.stdout).contains("(damaged)"), "{done:?}");

    cluster.wait_healthy(LIMIT).await.unwrap();
    all_vote(&cluster).await;
    assert_eq!(call(&mut client, &["GET", "mark"]).await, Value::Bulk("second-mark".into()));
    assert_eq!(call(&mut client, &["DBSIZE"]).await, Value::Integer(KEYS as i64 + 2));
    assert_eq!(call(&mut client, &["INCR", "key:0"]).await, Value::Integer(2));
}

#[tokio::test]
async fn an_only_copy_that_is_damaged_twice_goes_on_from_its_later_log() {
    let folder = tempfile::tempdir().unwrap();
    // Its record of what is synced then lags most.
    let options = ClusterOptions { persistence: "rdb".to_owned(), ..options(1, 1) };
    let cluster = Cluster::start(folder.path(), &options).await.unwrap();
    let name = cluster.node_name(cluster.primary(1).await.unwrap()).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    for round in 1..=2 {
        assert_eq!(call(&mut client, &["INCR", "kept"]).await, Value::Integer(round));
        assert!(call(&mut client, &["SET", "earlier", &format!("earlier-{round}")]).await.is_ok());
        for value in ["the-victim", "later", "last"] {
            assert!(call(&mut client, &["SET", "lost", value]).await.is_ok());
        }
        cluster.signal(&name, Signal::STOP).unwrap();
        damage_log(&cluster, &name, "the-victim");
        cluster.signal(&name, Signal::KILL).unwrap();
        assert_eq!(recoverable(&cluster, "1").await["copies"][0]["damaged"], true);
        let recover = || holdfast(&cluster, &["recover", "1", "--yes", "shard-1"]);
        if round == 2 {
            // It has less by then than was offered: the operator is asked again.
            damage_in(&cluster.folder.join(&name).join("raft.damaged-2"), "earlier-2");
            assert!(recover().status.success());
            recoverable(&cluster, "1").await;
        }
        let done = recover();
        assert!(done.status.success(), "{done:?}");
        cluster.wait_healthy(LIMIT).await.unwrap();
        assert_eq!(call(&mut client, &["GET", "earlier"]).await, Value::Bulk("earlier-1".into()));
        assert_eq!(call(&mut client, &["EXISTS", "lost"]).await, Value::Integer(0));
    }
    assert_eq!(call(&mut client, &["INCR", "kept"]).await, Value::Integer(3));
}

#[tokio::test]
async fn an_only_copy_outlives_the_record_of_its_log() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    let name = cluster.node_name(cluster.primary(1).await.unwrap()).await.unwrap();
    write_keys(&cluster).await;
    cluster.signal(&name, Signal::STOP).unwrap();
    std::fs::write(cluster.folder.join(&name).join("raft/durable.json"), "{").unwrap();
    // As any node has that has loaded a checkpoint: it is no shard's folder.
    std::fs::write(cluster.folder.join(&name).join("shard-1.loads"), [0; 4096]).unwrap();
    cluster.signal(&name, Signal::KILL).unwrap();
    assert_eq!(recoverable(&cluster, "1").await["copies"][0]["damaged"], true);
    let done = holdfast(&cluster, &["recover", "1", "--yes", "shard-1"]);
    assert!(done.status.success(), "{done:?}");
    cluster.wait_healthy(LIMIT).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    assert_eq!(call(&mut client, &["DBSIZE"]).await, Value::Integer(KEYS as i64));
}

#[tokio::test]
async fn a_shard_whose_logs_were_all_deleted_goes_on_from_a_checkpoint() {
    go_on_from_a_checkpoint(|log, _| std::fs::remove_file(log).unwrap()).await;
}

#[tokio::test]
async fn a_shard_whose_logs_all_end_before_a_checkpoint_goes_on_from_that() {
    go_on_from_a_checkpoint(|log, earlier| std::fs::write(log, earlier).unwrap()).await;
}

/// `spoil` is given each node's log file, and what it had before the keys were written.
async fn go_on_from_a_checkpoint(spoil: fn(&Path, &[u8])) {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    assert!(holdfast(&cluster, &["parameters", "set", "backup-log-interval=1"]).status.success());
    let mut client = cluster.connect().await.unwrap();
    assert!(call(&mut client, &["SET", "key:1", "early"]).await.is_ok());
    let nodes = cluster.names("node");
    let log = |node| cluster.folder.join(node).join("raft/0000000000000001.raftlog");
    let earlier: Vec<_> = nodes.iter().map(|node| std::fs::read(log(node)).unwrap()).collect();
    write_keys(&cluster).await;
    // One replica takes a checkpoint for it.
    assert!(holdfast(&cluster, &["backup", "create"]).status.success());
    let is_logged = |command, key: &str| {
        let said = holdfast(&cluster, &["backup", "log", "--find", command, "--key", key]);
        assert!(said.status.success(), "{said:?}");
        text(&said.stdout).contains(key)
    };
    until("the last write is archived", || is_logged("set", &format!("key:{}", KEYS - 1))).await;
    for node in &nodes {
        until("the node has noted how far its log goes", || {
            let noted = std::fs::read(log(node).with_file_name("durable.json")).unwrap();
            let noted: serde_json::Value = serde_json::from_slice(&noted).unwrap();
            noted["groups"]["1"]["index"].as_u64() > Some(KEYS as u64)
        })
        .await;
    }
    for (node, earlier) in nodes.iter().zip(&earlier) {
        cluster.signal(node, Signal::STOP).unwrap();
        spoil(&log(node), earlier);
    }
    nodes.iter().for_each(|node| cluster.signal(node, Signal::KILL).unwrap());
    until("the operator has to choose between it and the archive", || {
        text(&holdfast(&cluster, &["recover", "1"]).stderr).contains("--from-checkpoint")
    })
    .await;
    let done = holdfast(&cluster, &["recover", "1", "--from-checkpoint", "--yes", "shard-1"]);
    assert!(
        done.status.success() && text(&done.stdout).contains("first replica above"),
        "{done:?}"
    );
    cluster.wait_healthy(LIMIT).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    assert_eq!(call(&mut client, &["INCR", "key:1"]).await, Value::Integer(2));
    until("the archive goes on", || is_logged("incr", "key:1")).await;

    let cluster = Cluster::start(&cluster.kill_all(), &options(1, 3)).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    assert_eq!(call(&mut client, &["INCR", "key:1"]).await, Value::Integer(3));
    assert_eq!(call(&mut client, &["DBSIZE"]).await, Value::Integer(KEYS as i64));
}

#[tokio::test]
async fn the_sentinels_go_on_from_one_folder_when_an_operator_says_so() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    write_keys(&cluster).await;
    let refused = holdfast(&cluster, &["recover", "sentinels", "--yes", "sentinels"]);
    assert!(!refused.status.success() && text(&refused.stderr).contains("have a leader"));
    let version = cluster.status().await.unwrap().topology.unwrap().version;

    lose_disks(&cluster, &["sentinel-1".to_owned(), "sentinel-3".to_owned()]);
    recoverable(&cluster, "sentinels").await;
    recover_sentinels(&cluster).await;
    let begun = Instant::now();
    loop {
        let status = cluster.status().await.unwrap_or_default();
        let whole = |s: &&SentinelStatus| s.votes && s.seen && s.waits_for.is_empty();
        if status.sentinels.iter().filter(whole).count() == 3 {
            assert!(status.topology.unwrap().version >= version, "nothing is forgotten");
            break;
        }
        assert!(begun.elapsed() < LIMIT, "{:?}", status.sentinels);
        tokio::time::sleep(POLL).await;
    }
    lose_disks(&cluster, &["sentinel-2".to_owned()]);
    cluster.wait_healthy(LIMIT).await.unwrap();
    let status = holdfast(&cluster, &["status", "--wait", "30"]);
    assert!(status.status.success(), "{status:?}");
}

#[tokio::test]
async fn the_sentinels_go_on_from_the_nodes_when_all_their_folders_are_lost() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    write_keys(&cluster).await;
    assert!(holdfast(&cluster, &["shard", "add"]).status.success());
    let mut client = cluster.connect().await.unwrap();

    lose_disks(&cluster, &[1, 2, 3].map(|id| format!("sentinel-{id}")));
    for node in ["node-1", "node-2", "node-3"] {
        cluster.signal(node, Signal::KILL).unwrap();
    }
    recoverable(&cluster, "sentinels").await;
    assert_eq!(
        call(&mut client, &["INCR", "key:1"]).await,
        Value::Integer(2),
        "nodes serve meanwhile"
    );
    recover_sentinels(&cluster).await;
    cluster.wait_healthy(LIMIT).await.unwrap();
    assert!(holdfast(&cluster, &["shard", "remove", "2"]).status.success());
    assert_eq!(call(&mut client, &["INCR", "key:1"]).await, Value::Integer(3));

    let folder = cluster.kill_all();
    let cluster = Cluster::start(&folder, &options(1, 3)).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    assert_eq!(call(&mut client, &["DBSIZE"]).await, Value::Integer(KEYS as i64));
}

#[tokio::test]
async fn a_proxy_that_knows_more_than_all_nodes_follows_sentinels_that_were_recovered() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    let set = |setting: &str| holdfast(&cluster, &["parameters", "set", setting]).status.success();
    cluster.signal("node-1", Signal::STOP).unwrap();
    for len in 200..230 {
        assert!(set(&format!("slowlog-max-len={len}")));
    }
    lose_disks(&cluster, &cluster.names("sentinel"));
    cluster.signal("node-1", Signal::KILL).unwrap();
    recoverable(&cluster, "sentinels").await;
    assert!(!set("scripting=no"), "it would be lost");
    recover_sentinels(&cluster).await;
    assert!(set("scripting=no"));
    let begun = Instant::now();
    while client.call(&["EVAL", "return 1", "0"]).await.unwrap() == Value::Integer(1) {
        assert!(begun.elapsed() < LIMIT / 4, "the proxy goes by what it knew");
        tokio::time::sleep(POLL).await;
    }
    assert_eq!(call(&mut client, &["INCR", "key"]).await, Value::Integer(1));
}

#[tokio::test]
async fn a_group_of_sentinels_that_knows_no_shards_is_not_founded_anew() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    let names = [1, 2, 3].map(|id| format!("sentinel-{id}"));
    lose_disks(&cluster, &names);
    let begun = Instant::now();
    loop {
        let status = cluster.status().await.unwrap_or_default();
        // The one that stays must be part of it.
        let whole = |s: &&SentinelStatus| s.votes && s.seen && s.waits_for.is_empty();
        let is_founded = status.topology.is_some_and(|t| t.version > 0 && t.shards.is_empty());
        if is_founded && status.sentinels.iter().filter(whole).count() == 3 {
            break;
        }
        assert!(begun.elapsed() < LIMIT, "{:?}", status.sentinels);
        tokio::time::sleep(POLL).await;
    }
    lose_disks(&cluster, &names[1..]);
    loop {
        let output = holdfast(&cluster, &["recover", "sentinels", "--yes", "sentinels"]);
        assert!(!output.status.success() && begun.elapsed() < LIMIT, "{output:?}");
        if text(&output.stderr).contains("knows no shards") {
            break;
        }
        tokio::time::sleep(POLL).await;
    }
    assert_eq!(call(&mut client, &["INCR", "key"]).await, Value::Integer(1));
}

#[tokio::test]
async fn sentinels_that_were_given_up_and_come_back_together_join_the_new_group() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    let said = holdfast(&cluster, &["--json", "recover", "sentinels"]).stdout;
    let said: serde_json::Value = serde_json::from_slice(&said).unwrap();
    // With their leader they lack nothing.
    let leader = cluster.status().await.unwrap().topology.unwrap().sentinel_leader as usize;
    let lost = [leader, leader % 3 + 1];
    let signal = |signal| lost.map(|id| cluster.signal(&format!("sentinel-{id}"), signal).unwrap());
    let [second, third] = lost.map(|id| said["sentinels"][id - 1]["address"].as_str().unwrap());
    signal(Signal::STOP);
    let order = ["recover", "sentinels", "--yes", "sentinels", "--lost", second, "--lost", third];
    let begun = Instant::now();
    while !holdfast(&cluster, &order).status.success() {
        assert!(begun.elapsed() < LIMIT, "the last one still knows a leader");
    }
    signal(Signal::CONT);
    loop {
        let status = cluster.status().await.unwrap_or_default();
        let is_new = status.topology.is_some_and(|topology| topology.rank().refoundings == 1);
        if is_new && status.sentinels.iter().filter(|s| s.votes && s.seen).count() == 3 {
            break;
        }
        assert!(begun.elapsed() < 2 * LIMIT, "{:?}", status.sentinels);
        tokio::time::sleep(POLL).await;
    }
}

/// Of all sentinels, while none runs.
fn copy_folders(from: &Path, to: &Path) {
    for name in ["sentinel-1", "sentinel-2", "sentinel-3"] {
        let _ = std::fs::remove_dir_all(to.join(name));
        let copied = Command::new("cp").arg("-a").arg(from.join(name)).arg(to).status();
        assert!(copied.unwrap().success());
    }
}

#[tokio::test]
async fn sentinels_that_no_node_follows_any_more_ask_for_an_operator() {
    let (folder, old) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let folder = Cluster::start(folder.path(), &options(1, 3)).await.unwrap().kill_all();
    copy_folders(&folder, old.path());
    let cluster = Cluster::start(&folder, &options(1, 3)).await.unwrap();
    let recover = async |cluster: &Cluster| {
        recover_sentinels(cluster).await;
        assert!(holdfast(cluster, &["status", "--wait", "60"]).status.success());
    };
    lose_disks(&cluster, &["sentinel-1".to_owned(), "sentinel-3".to_owned()]);
    recover(&cluster).await;
    assert!(holdfast(&cluster, &["shard", "add"]).status.success());
    write_keys(&cluster).await;
    copy_folders(old.path(), &cluster.kill_all());

    let cluster = Cluster::start(&folder, &options(1, 3)).await.unwrap();
    let begun = Instant::now();
    while !text(&holdfast(&cluster, &["status"]).stdout).contains("recover sentinels") {
        assert!(begun.elapsed() < LIMIT, "the operator is not told");
    }
    let refused = holdfast(&cluster, &["parameters", "set", "scripting=no"]);
    assert!(text(&refused.stderr).contains("recover sentinels"), "{refused:?}");
    recover(&cluster).await;
    let mut client = cluster.connect().await.unwrap();
    assert_eq!(call(&mut client, &["DBSIZE"]).await, Value::Integer(KEYS as i64));
}

#[tokio::test]
async fn sentinels_whose_folders_are_put_back_learn_a_resharding_from_the_nodes() {
    let (folder, old) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    write_keys(&cluster).await;
    let folder = cluster.kill_all();
    copy_folders(&folder, old.path());
    let cluster = Cluster::start(&folder, &options(1, 3)).await.unwrap();
    write_keys(&cluster).await;
    assert!(holdfast(&cluster, &["shard", "add"]).status.success());
    let folder = cluster.kill_all();
    copy_folders(old.path(), &folder);

    let cluster = Cluster::start(&folder, &options(1, 3)).await.unwrap();
    let begun = Instant::now();
    while cluster.status().await.unwrap().topology.unwrap().shards.len() < 2 {
        assert!(begun.elapsed() < LIMIT, "the second shard is forgotten");
        tokio::time::sleep(POLL).await;
    }
    cluster.wait_healthy(LIMIT).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    for key in 0..KEYS {
        assert_eq!(call(&mut client, &["INCR", &format!("key:{key}")]).await, Value::Integer(2));
    }
}

#[tokio::test]
async fn a_sentinel_that_missed_a_resharding_learns_it_from_the_nodes() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    write_keys(&cluster).await;
    let knows_nodes = || {
        let said = holdfast(&cluster, &["--json", "recover", "sentinels"]).stdout;
        let said: serde_json::Value = serde_json::from_slice(&said).unwrap();
        said["sentinels"][0]["last_index"] == said["sentinels"][2]["last_index"]
    };
    while !knows_nodes() {}
    cluster.signal("sentinel-3", Signal::STOP).unwrap();
    let begun = Instant::now();
    while !holdfast(&cluster, &["shard", "add"]).status.success() {
        assert!(begun.elapsed() < LIMIT, "no shard is added");
    }
    let others = ["sentinel-1".to_owned(), "sentinel-2".to_owned()];
    lose_disks(&cluster, &others);
    // Or it would read what waits in its connections.
    cluster.signal("sentinel-3", Signal::KILL).unwrap();
    recoverable(&cluster, "sentinels").await;
    cluster.signal("node-2", Signal::STOP).unwrap();
    // A sentinel that is slow to answer is another reason to refuse, and is named first.
    until("the node is missed", || {
        let refused = holdfast(&cluster, &["recover", "sentinels", "--yes", "sentinels"]);
        assert!(!refused.status.success(), "{refused:?}");
        text(&refused.stderr).contains("may know more")
    })
    .await;
    cluster.signal("node-2", Signal::CONT).unwrap();
    recover_sentinels(&cluster).await;
    cluster.wait_healthy(LIMIT).await.unwrap();
    assert_eq!(cluster.status().await.unwrap().topology.unwrap().shards.len(), 2);
    let events = cluster.access().events_after(0).await.unwrap();
    assert!(events.iter().any(|event| event.text.contains("taken from the nodes")), "{events:?}");

    let folder = cluster.kill_all();
    let cluster = Cluster::start(&folder, &options(1, 3)).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    assert_eq!(call(&mut client, &["DBSIZE"]).await, Value::Integer(KEYS as i64));
}

/// Ends with the test.
struct Process(Child);

impl Process {
    fn end(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.end();
    }
}

/// Starts a node from another one's configuration on another machine (another address of the loopback).
fn copy_of_node(cluster: &Cluster, name: &str, data: &str, advertise: &str) -> Command {
    let conf = cluster.folder.join("conf");
    let text = std::fs::read_to_string(conf.join("node-1.toml")).unwrap();
    let own_data = cluster.folder.join("node-1").display().to_string();
    let data = cluster.folder.join(data).display().to_string();
    let mut text =
        text.replace(&own_data, &data).replace("-listen = \"127.0.0.1", "-listen = \"127.0.0.2");
    if !advertise.is_empty() {
        text = format!("advertise-host = \"{advertise}\"\n{text}");
    }
    let path = cluster.folder.join(name);
    std::fs::write(&path, text).unwrap();
    let mut command = Command::new(HOLDFAST);
    command.args(["node", "--config"]).arg(path).stdin(Stdio::null()).stdout(Stdio::null());
    command
}

/// How a process ends that should do so by itself.
fn end_of(mut command: Command) -> Output {
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    let begun = Instant::now();
    while child.try_wait().unwrap().is_none() {
        if begun.elapsed() > LIMIT {
            child.kill().unwrap();
        }
        std::thread::sleep(POLL);
    }
    child.wait_with_output().unwrap()
}

#[tokio::test]
async fn a_copy_of_a_node_that_lives_takes_nothing_from_it() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    write_keys(&cluster).await;
    let copied = Command::new("cp")
        .arg("-r")
        .args([cluster.folder.join("node-1"), cluster.folder.join("copied")])
        .status();
    assert!(copied.unwrap().success());
    for data in ["empty", "copied"] {
        let ended = end_of(copy_of_node(&cluster, "copy.toml", data, "127.0.0.1"));
        assert!(!ended.status.success());
        // Where sentinels are slow to answer, the copied folder is found to be an old one first.
        let said = text(&ended.stderr);
        let is_old = data == "copied" && said.contains("a later state of this data directory");
        assert!(said.contains("used twice") || is_old, "{said}");
    }
    cluster.wait_healthy(LIMIT).await.unwrap();
    let topology = cluster.status().await.unwrap().topology.unwrap();
    assert_eq!(topology.nodes.len(), 3);

    // A node of its own, which goes away for good.
    let mut fourth = Process(copy_of_node(&cluster, "fourth.toml", "fourth", "").spawn().unwrap());
    let nodes = async || cluster.status().await.unwrap().topology.unwrap().nodes;
    let begun = Instant::now();
    while nodes().await.len() < 4 {
        assert!(begun.elapsed() < LIMIT);
        tokio::time::sleep(POLL).await;
    }
    let removed = holdfast(&cluster, &["node", "remove", "4"]);
    assert!(text(&removed.stderr).contains("drain it first"), "{removed:?}");
    fourth.end();
    while !holdfast(&cluster, &["node", "remove", "4"]).status.success() {
        assert!(begun.elapsed() < LIMIT);
        tokio::time::sleep(POLL).await;
    }
    assert_eq!(nodes().await.len(), 3);
}

#[tokio::test]
async fn a_new_node_with_a_copied_host_makes_no_only_copy_gone() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    cluster.signal("node-1", Signal::STOP).unwrap();
    // As its supervisor does, also when the original has just been heard.
    let mut refusals = (0..20)
        .map(|_| text(&end_of(copy_of_node(&cluster, "copy.toml", "empty", "127.0.0.1")).stderr));
    let refusal = refusals.find(|it| !it.contains("used twice")).unwrap();
    cluster.signal("node-1", Signal::CONT).unwrap();
    assert!(refusal.contains("has the only replica of a shard"), "{refusal}");
    cluster.wait_healthy(LIMIT).await.unwrap();
}

#[tokio::test]
async fn a_copy_of_a_node_that_finds_no_sentinel_does_not_meet_the_others() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    write_keys(&cluster).await;
    let [original, copied] = ["node-1", "copied"].map(|name| cluster.folder.join(name));
    assert!(Command::new("cp").arg("-r").args([original, copied]).status().unwrap().success());
    let mut command = copy_of_node(&cluster, "copy.toml", "copied", "");
    let path = cluster.folder.join("copy.toml");
    let mut config = std::fs::read_to_string(&path).unwrap();
    for sentinel in cluster.status().await.unwrap().topology.unwrap().sentinels {
        config = config.replace(&sentinel.api_addr, "127.0.0.1:1");
    }
    std::fs::write(path, config).unwrap();
    let mut copy = Process(command.stderr(Stdio::piped()).spawn().unwrap());
    let lines = std::io::BufRead::lines(std::io::BufReader::new(copy.0.stderr.take().unwrap()));
    let is_news = |line: &String| line.contains("no sentinel");
    let first = lines.map(Result::unwrap).find(is_news).unwrap();
    assert!(first.contains("trying again"), "{first}");
}

#[tokio::test]
async fn sentinels_of_two_foundings_do_not_mix_their_logs() {
    let (folder, old) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    let names = [1, 2, 3].map(|id| format!("sentinel-{id}"));
    names.iter().for_each(|name| cluster.signal(name, Signal::STOP).unwrap());
    copy_folders(&cluster.folder, old.path());
    lose_disks(&cluster, &names);
    cluster.signal("node-1", Signal::KILL).unwrap();
    recover_sentinels(&cluster).await;
    assert!(holdfast(&cluster, &["status", "--wait", "60"]).status.success());

    let put_back = |name: &str| {
        cluster.signal(name, Signal::STOP).unwrap();
        remove(&cluster.folder.join(name));
        std::fs::rename(old.path().join(name), cluster.folder.join(name)).unwrap();
        cluster.signal(name, Signal::KILL).unwrap();
    };
    let until = async |is_it: fn(&holdfast_proto::v1::StatusReply) -> bool| {
        let begun = Instant::now();
        while !cluster.status().await.is_ok_and(|status| is_it(&status)) {
            assert!(begun.elapsed() < LIMIT, "{:?}", cluster.status().await.map(|s| s.sentinels));
            tokio::time::sleep(POLL).await;
        }
    };
    put_back("sentinel-1");
    until(|it| {
        it.sentinel_leader > 1 && it.sentinels[0].waits_for.contains("different bootstraps")
    })
    .await;
    put_back("sentinel-2");
    until(|it| (1..=2).contains(&it.sentinel_leader) && it.sentinels[0].waits_for.is_empty()).await;
    // Some heartbeats, which the third would have answered.
    tokio::time::sleep(10 * POLL).await;
    let said = holdfast(&cluster, &["--json", "recover", "sentinels"]).stdout;
    let said: serde_json::Value = serde_json::from_slice(&said).unwrap();
    let third = said["sentinels"][2]["address"].as_str().unwrap();
    assert_eq!(cluster.access().client().introduction(third).await.unwrap().leader, 0);
}

#[tokio::test]
async fn a_sentinel_whose_disk_hangs_says_so_and_lets_its_watchers_go() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_after_boot(folder.path(), &options(1, 1), "0").await.unwrap();
    assert!(holdfast(&cluster, &["status", "--wait", "60"]).status.success());
    // It begins with the first sentinel.
    let mut watched = cluster.access().client().watch_topology(None);
    watched.changed().await.unwrap();
    cluster.set_faults("sentinel-1", "full").unwrap();
    let begun = Instant::now();
    for length in 1.. {
        holdfast(&cluster, &["parameters", "set", &format!("slowlog-max-len={length}")]);
        if text(&holdfast(&cluster, &["status"]).stdout).contains("its disk") {
            break;
        }
        assert!(begun.elapsed() < LIMIT, "the operator is not told");
        tokio::time::sleep(POLL).await;
    }
    while !holdfast(&cluster, &["parameters", "set", "timeout=77"]).status.success() {
        assert!(begun.elapsed() < LIMIT, "the others do not go on");
    }
    let heard = watched.wait_for(|it| it.spec.iter().any(|it| it.settings.contains_key("timeout")));
    tokio::time::timeout(LIMIT, heard).await.expect("another sentinel tells").unwrap();
    cluster.set_faults("sentinel-1", "").unwrap();
    assert!(holdfast(&cluster, &["status", "--wait", "60"]).status.success());
}

#[tokio::test]
async fn one_of_two_copies_goes_on_while_the_file_system_of_its_primary_is_frozen() {
    let folder = tempfile::tempdir().unwrap();
    // Without syncs the consensus loop writes the log itself.
    let options = ClusterOptions { persistence: "rdb".to_owned(), ..options(1, 2) };
    let cluster = Cluster::start_after_boot(folder.path(), &options, "0").await.unwrap();
    assert!(holdfast(&cluster, &["status", "--wait", "60"]).status.success());
    write_keys(&cluster).await;
    let primary = cluster.node_name(cluster.primary(1).await.unwrap()).await.unwrap();
    cluster.set_faults(&primary, "frozen").unwrap();
    let mut client = cluster.connect().await.unwrap();
    let served = async {
        loop {
            let is_told = text(&holdfast(&cluster, &["status"]).stdout).contains("hangs");
            if call(&mut client, &["SET", "key:0", "2"]).await.is_ok() && is_told {
                break;
            }
        }
    };
    tokio::time::timeout(LIMIT, served).await.expect("the other one goes on");
    cluster.set_faults(&primary, "").unwrap();
    assert!(holdfast(&cluster, &["status", "--wait", "60"]).status.success());
    assert_eq!(call(&mut client, &["DBSIZE"]).await.as_integer(), Some(KEYS as i64));
}

#[tokio::test]
async fn the_other_of_two_copies_is_given_up_though_its_disk_has_just_frozen() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_after_boot(folder.path(), &options(1, 2), "0").await.unwrap();
    assert!(holdfast(&cluster, &["status", "--wait", "60"]).status.success());
    write_keys(&cluster).await;
    let follower = cluster.node_name(3 - cluster.primary(1).await.unwrap()).await.unwrap();
    cluster.set_faults(&follower, "frozen").unwrap();
    assert!(holdfast(&cluster, &["plan", "set", "--copies", "1"]).status.success());
    // A slow machine may have given it up for its disk first.
    until("it is left out", || {
        let events = text(&holdfast(&cluster, &["events"]).stdout);
        events.contains("replica-released") || events.contains("copy-away")
    })
    .await;
    let mut client = cluster.connect().await.unwrap();
    let served = async { while !call(&mut client, &["SET", "key:0", "2"]).await.is_ok() {} };
    tokio::time::timeout(LIMIT, served).await.expect("the primary goes on");
    assert_eq!(call(&mut client, &["DBSIZE"]).await.as_integer(), Some(KEYS as i64));
}

#[tokio::test]
async fn processes_serve_though_there_is_no_room_for_what_they_say() {
    let folder = tempfile::tempdir().unwrap();
    let logs = folder.path().join("logs");
    std::fs::create_dir(&logs).unwrap();
    let files = ["node-1", "sentinel-1", "proxy-1"].map(|name| logs.join(format!("{name}.log")));
    for file in &files {
        std::os::unix::fs::symlink("/dev/full", file).unwrap();
    }
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    assert!(holdfast(&cluster, &["status", "--wait", "60"]).status.success());
    write_keys(&cluster).await;
    let output = format!("/proc/{}/fd/2", cluster.pid("node-1").unwrap());
    assert_eq!(std::fs::read_link(output).unwrap(), Path::new("/dev/full"));
}
