//! Records that end every process which applies them: the cluster goes on without them.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::{HOLDFAST, options};
use holdfast_chaos_tests::harness::Cluster;
use holdfast_cli::client::Connection;
use holdfast_proto::resp::reply::Value;
use holdfast_proto::slot::Slot;
use holdfast_proto::v1;
use rustix::process::Signal;
use std::assert_matches;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Ten on a machine that does nothing else.
const SERVES_WITHIN: Duration = Duration::from_secs(60);
const KEYS: usize = 50;

async fn call(connection: &mut Connection, words: &[&str]) -> Value {
    connection.call(words).await.expect("the connection lives")
}

fn make_deadly(cluster: &Cluster, how: &str) {
    for node in cluster.names("node") {
        cluster.inject(&node, &format!("deadly {how}:deadly-{how}\n")).unwrap();
    }
}

/// The answer to a read, however often its shard gives up waiting for a primary.
async fn ask(cluster: &Cluster, words: &[&str]) -> Value {
    let begun = Instant::now();
    loop {
        let mut client = cluster.connect().await.unwrap();
        let answer = call(&mut client, words).await;
        let outage = matches!(&answer, Value::Error(text) if text.starts_with(b"CLUSTERDOWN"));
        if !outage {
            return answer;
        }
        // The watchdog goes by the processor's time, of which a busy machine gives a node a tenth.
        assert!(begun.elapsed() < 3 * SERVES_WITHIN, "{answer:?}");
    }
}

/// Sends a deadly record, between others, and finds everything but it. Returns whether its client was told.
async fn survive(cluster: &Cluster, how: &str, round: i64) -> bool {
    make_deadly(cluster, how);
    let begun = Instant::now();
    let value = format!("deadly-{how}");
    let mut client = cluster.connect().await.unwrap();
    let answer = call(&mut client, &["SET", "{x}victim", &value]).await;
    let Value::Error(text) = &answer else { panic!("{how}: {answer:?}") };
    // The hold deadline may pass on a slow machine; then nobody says what came of it.
    let told = text.starts_with(b"ERR This command was not executed");
    assert!(told || text.starts_with(b"OUTCOMEUNKNOWN"), "{how}: {answer:?}");
    ask(cluster, &["EXISTS", "{x}victim"]).await;
    let took = begun.elapsed();
    let mut client = cluster.connect().await.unwrap();
    let counted = call(&mut client, &["INCR", "{x}counter"]).await;
    assert_eq!(counted, Value::Integer(round), "{how}");
    println!("{how}: serves after {took:?}, client told: {told}");
    assert!(took < SERVES_WITHIN, "{how}: {took:?}");
    assert_eq!(ask(cluster, &["EXISTS", "{x}victim"]).await, Value::Integer(0), "{how}");
    for key in 0..KEYS {
        let found = ask(cluster, &["GET", &format!("key:{key}")]).await;
        assert_eq!(found.as_bytes(), Some(key.to_string().as_bytes()), "{how}: key:{key}");
    }
    told
}

/// What the events say, each thing once: a node that was not answered in time tells it again.
async fn set_aside(cluster: &Cluster) -> BTreeSet<String> {
    let events = cluster.access().events_after(0).await.unwrap();
    events.into_iter().filter(|e| e.kind == "record-set-aside").map(|e| e.text).collect()
}

async fn fill(cluster: &Cluster) {
    let mut client = cluster.connect().await.unwrap();
    for key in 0..KEYS {
        let answer = call(&mut client, &["SET", &format!("key:{key}"), &key.to_string()]).await;
        assert!(answer.is_ok());
    }
}

#[tokio::test]
async fn no_record_takes_a_shard_away() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_after_boot(folder.path(), &options(2, 3), "0").await.unwrap();
    fill(&cluster).await;
    let mut told = 0;
    for (how, round) in ["panic", "abort", "overflow", "kill", "loop"].into_iter().zip(1..) {
        told += usize::from(survive(&cluster, how, round).await);
    }
    let events = set_aside(&cluster).await;
    // A request that its proxy has given up is not refused by anybody.
    let named = events.iter().filter(|text| text.contains("SET with 2 arguments")).count();
    assert!((told.max(1)..=5).contains(&named), "{told} told: {events:?}");
    assert!(events.iter().all(|text| !text.contains("deadly")), "no data: {events:?}");
    cluster.wait_healthy(Duration::from_secs(60)).await.unwrap();
}

#[tokio::test]
async fn what_never_ends_or_panics_costs_only_the_primary() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_after_boot(folder.path(), &options(1, 3), "0").await.unwrap();
    fill(&cluster).await;
    for (how, round) in ["loop", "panic"].into_iter().zip(1..) {
        cluster.wait_healthy(SERVES_WITHIN).await.unwrap();
        make_deadly(&cluster, how);
        let (before, deadly) = (cluster.pids("node"), format!("deadly-{how}"));
        let mut client = cluster.connect().await.unwrap();
        // Not a cheap command, which would hang the thread that fills the log.
        client.push(&["SUNIONSTORE", "victim", &deadly]);
        client.push(&["INCR", "behind"]);
        client.flush().await.unwrap();
        assert!(client.reply().await.unwrap().is_error(), "{how}");
        let behind = client.reply().await.unwrap();
        // On a busy machine the proxy gives up waiting; and with a second one so soon, all behind it is refused.
        assert!(behind.is_error() || behind == Value::Integer(1), "{how}: {behind:?}");
        ask(&cluster, &["DEL", "behind"]).await;
        let begun = Instant::now();
        while cluster.pids("node") == before || set_aside(&cluster).await.len() < round {
            assert!(
                begun.elapsed() < SERVES_WITHIN,
                "{how}: no process has ended, or no event tells"
            );
            // Another one may serve before either.
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        cluster.wait_healthy(SERVES_WITHIN).await.unwrap();
        let survivors = cluster.pids("node").iter().filter(|pid| before.contains(pid)).count();
        assert_eq!(survivors, 2, "{how}");
    }
}

/// Nobody else would notice that its executor never comes to the order to stop.
#[tokio::test]
async fn a_replica_that_restarts_within_a_record_that_never_ends_comes_back() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_after_boot(folder.path(), &options(1, 1), "0").await.unwrap();
    fill(&cluster).await;
    make_deadly(&cluster, "loop");
    let (mut client, node) = (cluster.connect().await.unwrap(), cluster.primary(1).await.unwrap());
    let sent = client.call(&["SUNIONSTORE", "victim", "deadly-loop"]);
    assert!(tokio::time::timeout(Duration::from_secs(1), sent).await.is_err());
    // It fails when the process ends.
    let _ = cluster.access().restart_replica(1, node).await;
    assert_eq!(ask(&cluster, &["DBSIZE"]).await, Value::Integer(KEYS as i64));
}

#[tokio::test]
async fn a_single_copy_goes_on_as_well() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_after_boot(folder.path(), &options(2, 1), "0").await.unwrap();
    fill(&cluster).await;
    survive(&cluster, "abort", 1).await;
    survive(&cluster, "panic", 2).await;
    assert_eq!(set_aside(&cluster).await.len(), 2);
}

#[tokio::test]
async fn two_copies_go_on_though_their_primary_was_given_up() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_after_boot(folder.path(), &options(1, 2), "0").await.unwrap();
    fill(&cluster).await;
    make_deadly(&cluster, "panic");
    let primary = cluster.node_name(cluster.primary(1).await.unwrap()).await.unwrap();
    let (former, begun) = (cluster.pid(&primary), Instant::now());
    let mut client = cluster.connect().await.unwrap();
    tokio::spawn(async move { client.call(&["SET", "victim", "deadly-panic"]).await });
    while [None, former].contains(&cluster.pid(&primary))
        || cluster.signal(&primary, Signal::STOP).is_err()
    {
        assert!(begun.elapsed() < SERVES_WITHIN, "it was not started again");
        // The supervisor tells nobody of a new process.
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    crate::backups::event(&cluster, "copy-away").await;
    cluster.signal(&primary, Signal::CONT).unwrap();
    assert_eq!(ask(&cluster, &["DBSIZE"]).await, Value::Integer(KEYS as i64));
}

#[tokio::test]
async fn many_deadly_records_in_the_log_cost_no_more_deaths_than_a_few() {
    survive_many("RPUSH").await;
}

/// Not a cheap command, so the primary decides; the proxy sends the others again to the next one.
#[tokio::test]
async fn many_deadly_records_end_no_primary_after_the_other() {
    survive_many("SUNIONSTORE").await;
}

async fn survive_many(command: &str) {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_after_boot(folder.path(), &options(1, 3), "0").await.unwrap();
    fill(&cluster).await;
    make_deadly(&cluster, "loop");
    for _ in 0..12 {
        let mut client = cluster.connect().await.unwrap();
        // Each gets an entry of its own, and its client leaves.
        let words = [command, "victim", "deadly-loop"];
        let sent = client.call(&words);
        assert!(tokio::time::timeout(Duration::from_millis(100), sent).await.is_err());
    }
    // It stands behind them in their lane, and may be refused with them.
    let begun = Instant::now();
    while ask(&cluster, &["PERSIST", "victim"]).await.is_error() {
        assert!(begun.elapsed() < 3 * SERVES_WITHIN);
    }
    assert_eq!(ask(&cluster, &["EXISTS", "victim"]).await, Value::Integer(0));
    assert_eq!(ask(&cluster, &["DBSIZE"]).await, Value::Integer(KEYS as i64));
    cluster.wait_healthy(SERVES_WITHIN).await.unwrap();
    let events = set_aside(&cluster).await;
    let named = events.iter().filter_map(|text| text.split_once("(entry ")?.1.split_once(')'));
    assert!(named.map(|(entry, _)| entry).collect::<BTreeSet<_>>().len() <= 3, "{events:?}");
}

/// It takes longer than the watchdog allows one command.
#[tokio::test]
async fn a_slow_transaction_is_executed_whole_and_ends_no_process() {
    const WRITES: i64 = 24;
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    ask(&cluster, &["MSET", "a", &"a".repeat(3000), "b", &"b".repeat(3000)]).await;
    let (pids, mut client) = (cluster.pids("node"), cluster.connect().await.unwrap());
    let begun = Instant::now();
    call(&mut client, &["LCS", "a", "b", "LEN"]).await;
    let reads = 1 + 250_000 / begun.elapsed().as_micros();
    call(&mut client, &["MULTI"]).await;
    for _ in 0..WRITES {
        for _ in 0..reads {
            call(&mut client, &["LCS", "a", "b", "LEN"]).await;
        }
        call(&mut client, &["INCR", "n"]).await;
    }
    // On a busy machine the proxy gives up waiting.
    if let Value::Array(replies) = call(&mut client, &["EXEC"]).await {
        assert!(!replies.iter().any(Value::is_error), "{replies:?}");
    }
    assert_eq!(ask(&cluster, &["INCRBY", "n", "0"]).await, Value::Integer(WRITES));
    assert_eq!(cluster.pids("node"), pids);
}

/// From the start: a replay would meet records that were harmless before.
async fn start_with_deadly(folder: &std::path::Path, how: &str) -> Cluster {
    let environment = [("HOLDFAST_FAULTS", "1"), ("HOLDFAST_DEADLY", how)];
    Cluster::start_in(folder, &options(1, 3), &environment).await.unwrap()
}

/// Sends `words` until a record that the shard has made by itself is set aside. After that no node ends any more.
async fn own_record_is_deadly_once(cluster: &Cluster, words: &[&str]) {
    let begun = Instant::now();
    while set_aside(cluster).await.is_empty() {
        assert!(begun.elapsed() < 2 * SERVES_WITHIN);
        // The answer may be lost with the primary.
        call(&mut cluster.connect().await.unwrap(), words).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    cluster.wait_healthy(Duration::from_secs(60)).await.unwrap();
    let pids = cluster.pids("node");
    for _ in 0..3 {
        assert!(!ask(cluster, words).await.is_error());
        // Such a record is due each second.
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(cluster.pids("node"), pids);
}

/// Whether expiry and eviction pause, as the primary tells the sentinels.
async fn pauses(cluster: &Cluster) -> (bool, bool) {
    let status = cluster.status().await.unwrap();
    let replicas = || status.nodes.iter().flat_map(|node| &node.replicas);
    (replicas().any(|it| it.expiry_paused), replicas().any(|it| it.eviction_paused))
}

/// Only its expiry or eviction has the key's whole name.
async fn set_poison(cluster: &Cluster, ttl_ms: &str) {
    let script = "redis.call('SET', 'poi' .. 'son', 1, 'PX', ARGV[1])";
    let reply = ask(cluster, &["EVAL", script, "0", ttl_ms]).await;
    assert!(!reply.is_error(), "{reply:?}");
}

/// Such as one that meets a value whose digest never ends.
#[tokio::test]
async fn a_deadly_comparison_of_replicas_is_set_aside_and_not_begun_again() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = start_with_deadly(folder.path(), "abort:audit").await;
    // Replicas are compared when something has changed.
    own_record_is_deadly_once(&cluster, &["INCR", "changed"]).await;
}

#[tokio::test]
async fn a_deadly_expiry_is_set_aside_and_not_begun_again_at_once() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = start_with_deadly(folder.path(), "abort:poison").await;
    set_poison(&cluster, "500").await;
    own_record_is_deadly_once(&cluster, &["INCR", "changed"]).await;
    assert_eq!(pauses(&cluster).await, (true, false));
}

#[tokio::test]
async fn a_deadly_eviction_is_set_aside_and_other_keys_make_the_room() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = start_with_deadly(folder.path(), "abort:poison").await;
    let limit = ["CONFIG", "SET", "maxmemory", "4mb", "maxmemory-policy", "volatile-ttl"];
    assert!(ask(&cluster, &limit).await.is_ok());
    set_poison(&cluster, "1000000").await;
    let script =
        "redis.call('SET', 'k' .. redis.call('INCR', 'n'), ('v'):rep(1000000), 'EX', 5000)";
    own_record_is_deadly_once(&cluster, &["EVAL", script, "0"]).await;
    assert_eq!(pauses(&cluster).await, (false, true));
}

#[tokio::test]
async fn a_record_is_not_blamed_for_the_patterns_of_subscribers() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    let pids = cluster.pids("node");
    let patterns: Vec<String> = (0..20_000).map(|at| format!("news:*user{at}")).collect();
    let words: Vec<&str> =
        ["PSUBSCRIBE"].into_iter().chain(patterns.iter().map(String::as_str)).collect();
    let mut subscriber = cluster.connect().await.unwrap();
    call(&mut subscriber, &words).await;
    // Each message alone is quick. All together would take minutes, and the proxy may give up waiting.
    let script = "redis.call('SET', 'a', 1) for i = 1, 50000 do redis.call('PUBLISH', 'news:of:somebody', i) end";
    call(&mut cluster.connect().await.unwrap(), &["EVAL", script, "0"]).await;
    assert_eq!(ask(&cluster, &["INCR", "a"]).await, Value::Integer(2));
    assert_eq!(cluster.pids("node"), pids);
}

#[tokio::test]
async fn writes_go_between_messages_that_are_slow_to_match() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    let patterns: Vec<String> = (0..2000).map(|at| format!("*aaaaaaaaaaaaaaaab{at}")).collect();
    let words: Vec<&str> =
        ["PSUBSCRIBE"].into_iter().chain(patterns.iter().map(String::as_str)).collect();
    let mut subscriber = cluster.connect().await.unwrap();
    call(&mut subscriber, &words).await;
    let (mut publisher, channel) = (cluster.connect().await.unwrap(), "a".repeat(100));
    const MESSAGES: usize = 200;
    (0..MESSAGES).for_each(|_| publisher.push(&["PUBLISH", &channel, "x"]));
    publisher.push(&["PUBLISH", "last", "x"]);
    let mut listener = cluster.connect().await.unwrap();
    call(&mut listener, &["SUBSCRIBE", "last"]).await;
    publisher.flush().await.unwrap();
    // With the first answer the shard has taken up all of them.
    publisher.reply().await.unwrap();
    tokio::select! {
        biased;
        _ = listener.reply() => panic!("all messages went first"),
        count = ask(&cluster, &["INCR", "a"]) => assert_eq!(count, Value::Integer(1)),
    }
}

/// Once it is in their log it would end all of them, at each start.
#[tokio::test]
async fn a_change_that_ends_sentinels_does_not_get_into_their_log() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_after_boot(folder.path(), &options(2, 3), "0").await.unwrap();
    fill(&cluster).await;
    for sentinel in cluster.names("sentinel") {
        cluster.inject(&sentinel, "deadly abort:deadly\n").unwrap();
    }
    let before = cluster.pids("sentinel");
    let user = ["ACL", "SETUSER", "deadly", "on"];
    let mut client = cluster.connect().await.unwrap();
    assert!(!call(&mut client, &user).await.is_ok());
    assert_ne!(cluster.pids("sentinel"), before, "no sentinel has ended");
    let begun = Instant::now();
    while !ask(&cluster, &["ACL", "SETUSER", "harmless", "on"]).await.is_ok() {
        assert!(begun.elapsed() < SERVES_WITHIN);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    println!("sentinels take changes again after {:?}", begun.elapsed());
    let unknown = ask(&cluster, &["ACL", "GETUSER", "deadly"]).await;
    assert_matches!(unknown, Value::Null | Value::NullArray, "{unknown:?}");
}

/// The one that executed it and told the client is gone; all others would end with it.
#[tokio::test]
async fn an_operator_decides_about_a_record_that_may_have_been_answered() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_after_boot(folder.path(), &options(2, 3), "0").await.unwrap();
    fill(&cluster).await;
    cluster.wait_healthy(Duration::from_secs(60)).await.unwrap();
    let shard = shard_of(&cluster, "{x}victim").await;
    let primary = cluster.node_name(cluster.primary(shard).await.unwrap()).await.unwrap();
    for node in cluster.names("node").into_iter().filter(|node| *node != primary) {
        cluster.inject(&node, "deadly abort:deadly\n").unwrap();
    }
    let mut client = cluster.connect().await.unwrap();
    assert!(call(&mut client, &["SET", "{x}victim", "deadly"]).await.is_ok());
    cluster.signal(&primary, Signal::STOP).unwrap();
    let begun = Instant::now();
    let index = loop {
        assert!(begun.elapsed() < 2 * SERVES_WITHIN, "nothing to decide");
        let found = cluster.access().client().recover_shard(shard, 0).await;
        match found.map_or(0, |found| found.undecided_index) {
            0 => tokio::time::sleep(Duration::from_millis(200)).await,
            index => break index,
        }
    };
    println!("log entry {index} is undecided after {:?}", begun.elapsed());
    let recover = |name: &str| {
        let mut command = std::process::Command::new(HOLDFAST);
        command.arg("--cluster").arg(folder.path());
        command.args(["recover", &shard.to_string(), "--yes", name]).output().unwrap()
    };
    assert!(!recover("shard-7").status.success(), "another name");
    let output = recover(&format!("shard-{shard}"));
    assert!(output.status.success(), "{output:?}");
    assert_eq!(ask(&cluster, &["EXISTS", "{x}victim"]).await, Value::Integer(0));
    // Who had executed it takes over what the others have.
    cluster.signal(&primary, Signal::CONT).unwrap();
    cluster.wait_healthy(Duration::from_secs(60)).await.unwrap();
    assert_eq!(ask(&cluster, &["EXISTS", "{x}victim"]).await, Value::Integer(0));
}

async fn shard_of(cluster: &Cluster, key: &str) -> u32 {
    let slot = u32::from(Slot::of_key(key.as_bytes()).get());
    let topology = cluster.status().await.unwrap().topology.unwrap();
    let owns = |shard: &&v1::ShardInfo| {
        shard.slots.iter().any(|range| (range.first..=range.last).contains(&slot))
    };
    topology.shards.iter().find(owns).unwrap().id
}
