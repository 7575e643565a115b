//! From one shard to three and back while clients work and processes die: no error, nothing lost or doubled.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::{json, options, run};
use crate::content::{call, content, populate, texts};
use crate::spares::until;
use holdfast_chaos_tests::harness::Cluster;
use holdfast_cli::client::Connection;
use holdfast_proto::resp::reply::Value;
use rustix::process::Signal;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

/// Enough for every move to take some along.
const COUNTERS: usize = 48;
/// Between two rounds of a client: the machine is for the cluster, too.
const BREATH: Duration = Duration::from_millis(5);

pub(crate) async fn order(cluster: &Cluster, words: &str) {
    let output = run(&cluster.folder, &words.split(' ').collect::<Vec<_>>()).await;
    assert!(output.status.success(), "{words}: {output:?}");
}

async fn assert_refused(cluster: &Cluster, words: &str, reason: &str) {
    let output = run(&cluster.folder, &words.split(' ').collect::<Vec<_>>()).await;
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(!output.status.success() && said.contains(reason), "{words}: {said}");
}

pub(crate) async fn client(cluster: &Cluster, database: &str) -> Connection {
    let mut client = cluster.connect().await.unwrap();
    call(&mut client, &["SELECT", database]).await;
    client
}

/// Sends the commands at once; all that is in their replies.
pub(crate) async fn pipeline(client: &mut Connection, commands: &[String]) -> Vec<String> {
    commands.iter().for_each(|command| client.push(&command.split(' ').collect::<Vec<_>>()));
    client.flush().await.unwrap();
    let mut replies = Vec::new();
    for _ in commands {
        replies.extend(texts(&client.reply().await.unwrap()));
    }
    replies
}

/// Each write is executed once, and seen by the read behind it.
async fn count(cluster: &Cluster, stop: &Cell<bool>) {
    let mut client = client(cluster, "5").await;
    let commands: Vec<_> =
        (0..COUNTERS).flat_map(|n| [format!("INCR n{n}"), format!("GET n{n}")]).collect();
    for round in (1..).take_while(|_| !stop.get()) {
        assert_eq!(pipeline(&mut client, &commands).await, vec![round.to_string(); 2 * COUNTERS]);
        tokio::time::sleep(BREATH).await;
    }
}

/// Commands that the proxy splits are split anew.
async fn split(cluster: &Cluster, stop: &Cell<bool>) {
    let mut client = client(cluster, "6").await;
    let keys: Vec<_> = (0..COUNTERS).map(|n| format!("k{n}")).collect();
    for round in (1..).take_while(|_| !stop.get()) {
        let pairs: String = keys.iter().map(|key| format!(" {key} {round}")).collect();
        assert_eq!(pipeline(&mut client, &[format!("MSET{pairs}")]).await, ["OK"]);
        assert_eq!(
            pipeline(&mut client, &[format!("MGET {}", keys.join(" "))]).await,
            vec![round.to_string(); COUNTERS]
        );
        assert_eq!(
            pipeline(&mut client, &[format!("DEL {}", keys.join(" "))]).await,
            [COUNTERS.to_string()]
        );
        tokio::time::sleep(BREATH).await;
    }
}

/// No key is counted twice or missed, and every shard has the functions.
async fn survey(cluster: &Cluster, stop: &Cell<bool>) {
    let mut client = client(cluster, "0").await;
    let keys: BTreeSet<_> = texts(&call(&mut client, &["KEYS", "*"]).await).into_iter().collect();
    while !stop.get() {
        let (mut found, mut cursor) = (BTreeSet::new(), "0".to_owned());
        while found.is_empty() || cursor != "0" {
            let mut reply = texts(&call(&mut client, &["SCAN", &cursor, "COUNT", "30"]).await);
            cursor = reply.remove(0);
            found.extend(reply);
            assert_eq!(call(&mut client, &["DBSIZE"]).await, Value::Integer(keys.len() as i64));
            assert_eq!(
                call(&mut client, &["FCALL", "answer", "1", &cursor]).await,
                Value::Integer(42)
            );
            tokio::time::sleep(BREATH).await;
        }
        assert_eq!(found, keys);
    }
}

async fn grow(cluster: &Cluster) {
    assert_refused(cluster, "shard remove 1", "the last shard").await;
    assert_refused(cluster, "shard add --count 64", "64 shards at most").await;
    assert_refused(cluster, "shard pause", "no resharding").await;
    order(cluster, "shard add --dry-run").await;
    // So slowly that nothing has moved when it is aborted.
    order(cluster, "shard add --rate 1 --no-wait").await;
    assert_refused(cluster, "rebalance", "another resharding").await;
    order(cluster, "shard abort").await;
    until(cluster, |topology| topology.shards.len() == 1).await;

    order(cluster, "shard add --count 2 --rate 1 --no-wait").await;
    order(cluster, "shard pause").await;
    assert_eq!(status(cluster).await["resharding"]["paused"], true);
    order(cluster, "shard throttle 100kb").await;
    order(cluster, "shard resume").await;
    until(cluster, |topology| topology.shards[0].slots_epoch > 0).await;
    let source = cluster.node_name(cluster.primary(1).await.unwrap()).await.unwrap();
    cluster.signal(&source, Signal::KILL).unwrap();
    order(cluster, "shard watch").await;
}

async fn status(cluster: &Cluster) -> serde_json::Value {
    json(&cluster.folder, &["status", "--wait", "60"]).await
}

/// The first shard goes too, so every slot has moved in the end.
async fn shrink(cluster: &Cluster) {
    let before = cluster.status().await.unwrap();
    order(cluster, "shard remove 1 3 --rate 200kb --no-wait").await;
    let last_move_id = before.topology.unwrap().last_move_id;
    until(cluster, |topology| topology.last_move_id > last_move_id + 1).await;
    cluster.signal(&format!("sentinel-{}", before.sentinel_leader), Signal::KILL).unwrap();
    order(cluster, "shard watch").await;
}

#[tokio::test]
async fn shards_come_and_go_under_load() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    let rules = run(&cluster.folder, &["colocation", "set", "database 3; prefix string:1"]).await;
    assert!(rules.status.success(), "{rules:?}");
    let (mut main, mut waiter) = (client(&cluster, "0").await, client(&cluster, "0").await);
    populate(&mut main).await;
    let before = content(&mut main).await;
    waiter.push(&["BLPOP", "jobs", "0"]);
    waiter.flush().await.unwrap();

    let stop = Cell::new(false);
    let operate = async {
        grow(&cluster).await;
        cluster.wait_healthy(Duration::from_secs(60)).await.unwrap();
        assert_eq!(status(&cluster).await["spec"]["shards"], 3);
        shrink(&cluster).await;
        stop.set(true);
    };
    tokio::join!(operate, count(&cluster, &stop), split(&cluster, &stop), survey(&cluster, &stop));

    assert_eq!(status(&cluster).await["spec"]["shards"], 1);
    assert_eq!(content(&mut main).await, before);
    call(&mut main, &["RPUSH", "jobs", "first"]).await;
    assert_eq!(texts(&waiter.reply().await.unwrap()), ["jobs", "first"]);
    // On one shard any keys go together again.
    call(&mut main, &["RENAME", "list", "hash"]).await;
}

#[tokio::test]
async fn a_dry_run_shows_what_is_kept_together_and_its_plan_is_carried_out_until_it_expires() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    let mut client = client(&cluster, "0").await;
    call(&mut client, &["RPUSH", "queue:{a}", "1", "2"]).await;
    call(&mut client, &["RPOPLPUSH", "queue:{a}", "queue:{b}"]).await;
    pipeline(&mut client, &vec!["SMOVE queue:{a}1 queue:{b}1 x".to_owned(); 100]).await;
    let dry_run = async || json(&cluster.folder, &["shard", "add", "--dry-run"]).await;
    let apply =
        |plan: &serde_json::Value| format!("shard apply {}", plan["plan"].as_str().unwrap());
    let keeps_them = |plan: &serde_json::Value| {
        plan["steps"][0].as_str().unwrap().contains("prefix queue: are kept together")
    };
    crate::clusters::soon("the proxy has told of them", async || keeps_them(&dry_run().await))
        .await;
    let plan = dry_run().await;
    assert_eq!(plan["cross_slot"]["commands"][0]["command"], "SMOVE");
    assert!(run(&cluster.folder, &["colocation", "set", "prefix other:"]).await.status.success());
    let fresh = dry_run().await;
    assert_refused(&cluster, &apply(&plan), "has expired").await;
    order(&cluster, &apply(&fresh)).await;
    assert_eq!(status(&cluster).await["spec"]["shards"], 2);
    let commands = ["RPOPLPUSH queue:{a} queue:{b}", "LLEN queue:{b}"].map(str::to_owned);
    assert_eq!(pipeline(&mut client, &commands).await, ["1", "2"]);
    assert_eq!(json(&cluster.folder, &["colocation", "show"]).await[1]["automatic"], true);

    // Both keys are on the first shard, in the slots 3300 and 7365.
    let load = async {
        for key in ["b", "c"].into_iter().cycle() {
            call(&mut client, &["EVAL_RO", "for i = 1, 100000 do end", "1", key]).await;
        }
    };
    tokio::select! {
        () = load => {}
        () = order(&cluster, "rebalance --by-load") => {}
    }
    // A rename between two shards is a transaction, and no longer one command.
    let mut client = cluster.connect().await.unwrap();
    call(&mut client, &["SET", "b", "1"]).await;
    call(&mut client, &["RENAME", "b", "c"]).await;
    let stats = call(&mut client, &["INFO", "stats"]).await;
    assert!(
        String::from_utf8_lossy(stats.as_bytes().unwrap()).contains("cross_shard_transactions:1")
    );
}

#[tokio::test]
async fn rules_come_and_go_while_their_keys_are_in_use() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(3, 1)).await.unwrap();
    order(&cluster, "parameters set rebalance-rate=0").await;
    let (mut main, mut waiter) = (client(&cluster, "0").await, client(&cluster, "0").await);
    populate(&mut main).await;
    let before = content(&mut main).await;
    waiter.push(&["BLPOP", "jobs", "0"]);
    waiter.flush().await.unwrap();
    let stop = Cell::new(false);
    let operate = async {
        for rules in ["prefix n; prefix j slot 0", "database 0; prefix k", ""] {
            let set = run(&cluster.folder, &["colocation", "set", rules]).await;
            assert!(set.status.success(), "{set:?}");
            assert_eq!(content(&mut main).await, before, "{rules}");
        }
        stop.set(true);
    };
    tokio::join!(operate, count(&cluster, &stop), split(&cluster, &stop), survey(&cluster, &stop));
    call(&mut main, &["RPUSH", "jobs", "first"]).await;
    assert_eq!(texts(&waiter.reply().await.unwrap()), ["jobs", "first"]);

    for number in 0..30 {
        call(&mut main, &["SETRANGE", &format!("big:{number}"), "1000000", "x"]).await;
    }
    order(&cluster, "parameters set maxmemory=72mb").await;
    let set = run(&cluster.folder, &["colocation", "set", "prefix big:"]).await;
    assert!(String::from_utf8_lossy(&set.stderr).contains("share of maxmemory is 24"), "{set:?}");
}

#[tokio::test]
async fn keys_that_keep_meeting_are_placed_together_and_a_caches_are_not() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(3, 1)).await.unwrap();
    let mut client = client(&cluster, "0").await;
    call(&mut client, &["RPUSH", "waiting", "job"]).await;
    let commands = [
        "RPOPLPUSH waiting running",
        "RPOPLPUSH running waiting",
        "MSET user:1 x user:2 x user:3 x user:4 x",
    ]
    .map(str::to_owned);
    let slot_of =
        async |key| call(&mut cluster.connect().await.unwrap(), &["CLUSTER", "KEYSLOT", key]).await;
    let deadline = std::time::Instant::now() + Duration::from_secs(120);
    while slot_of("waiting").await != slot_of("running").await {
        assert!(std::time::Instant::now() < deadline, "{}", status(&cluster).await);
        for _ in 0..20 {
            assert_eq!(pipeline(&mut client, &commands).await, ["job", "job", "OK"]);
        }
    }
    let crossing = &status(&cluster).await["cross_shard"];
    assert!(crossing["share"].as_f64().unwrap() > 0.5, "{crossing}");
    assert_eq!(crossing["causes"][0]["prefixes"], serde_json::json!(["running", "waiting"]));
    order(&cluster, "shard watch").await;
    let rules = json(&cluster.folder, &["colocation", "show"]).await;
    assert_eq!(
        Vec::from_iter(rules.as_array().unwrap().iter().map(|it| &it["prefix"])),
        ["running", "waiting"]
    );
    assert_eq!(pipeline(&mut client, &commands).await, ["job", "job", "OK"]);
}
