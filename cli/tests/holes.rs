//! Nothing takes a node beyond its memory: not what deleted values leave in the heap, nor what short commands make.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters;
use crate::content::{Redis, texts};
use holdfast_chaos_tests::harness::Cluster;
use holdfast_cli::client::Connection;
use holdfast_engine::rdb::{crc64, kind};
use holdfast_proto::resp::reply::Value;
use holdfast_proto::slot::Slot;
use rustix::process::Signal;
use std::assert_matches;
use std::ops::Range;
use std::path::Path;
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

/// Says how many keys that leaves.
async fn replace_short_values_one_by_one(
    client: &mut Connection,
    half_way: impl FnOnce(),
) -> Value {
    let (short, long) = (DATA_BYTES / SHORT_BYTES, DATA_BYTES * 2 / 3 / LONG_BYTES);
    let set = |name, bytes| format!("redis.call('SETRANGE', '{{k}}{name}' .. i, {bytes}, 'x')");
    for_each(client, 0..short, &set("short", SHORT_BYTES)).await;
    // No page is free between those that stay.
    for_each(client, 0..short, "if i % 3 > 0 then redis.call('DEL', '{k}short' .. i) end").await;
    half_way();
    for number in 0..long {
        for_each(client, number..number + 1, &set("long", LONG_BYTES)).await;
    }
    Value::Integer((short.div_ceil(3) + long) as i64)
}

/// Of several copies one is away meanwhile, and then has it all to apply at once.
async fn replace_short_values(copies: u32) {
    let folder = tempfile::tempdir().unwrap();
    let limit = LIMIT_MIB.to_string();
    let options = clusters::options(1, copies);
    let environment = [("HOLDFAST_MEMORY_MB", limit.as_str())];
    let cluster = Cluster::start_in(folder.path(), &options, &environment).await.unwrap();
    let (nodes, mut client) = (cluster.pids("node"), cluster.connect().await.unwrap());
    cluster.wait_healthy(Duration::from_secs(30)).await.unwrap();
    let primary = cluster.node_name(cluster.primary(1).await.unwrap()).await.unwrap();
    let away = cluster.names("node").into_iter().find(|name| *name != primary);
    let signal = |signal| away.iter().for_each(|name| cluster.signal(name, signal).unwrap());
    let keys = replace_short_values_one_by_one(&mut client, || signal(Signal::STOP)).await;
    signal(Signal::CONT);
    assert_eq!(client.call(&["DBSIZE"]).await.unwrap(), keys);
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

/// Of one copy, on a node of [`LIMIT_MIB`].
async fn small_cluster(folder: &Path, shards: u32) -> Cluster {
    let limit = LIMIT_MIB.to_string();
    let environment = [("HOLDFAST_MEMORY_MB", limit.as_str())];
    Cluster::start_in(folder, &clusters::options(shards, 1), &environment).await.unwrap()
}

/// As an operator may.
async fn let_scripts_hold_much(cluster: &Cluster) {
    let mut client = cluster.connect().await.unwrap();
    let hold = "local t = {} for i = 1, 70 do t[i] = ('x'):rep(1e6) .. i end";
    let mut is_refused = async || client.call(&["EVAL_RO", hold, "0"]).await.unwrap().is_error();
    let deadline = Instant::now() + Duration::from_secs(60);
    let set = ["parameters", "set", "script-memory-max=128mb"];
    crate::backups::json_or_nothing(&cluster.folder, &set).await;
    while is_refused().await {
        assert!(Instant::now() < deadline, "the bound does not go by the setting");
    }
}

#[tokio::test]
async fn short_requests_with_long_results_end_no_node() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = small_cluster(folder.path(), 1).await;
    let (node, mut client) = (cluster.pids("node")[0], cluster.connect().await.unwrap());
    let long = "x".repeat(1 << 20);
    let script = "return#redis.call('MGET',unpack(ARGV))";
    // The first ones are small, or a slow machine would take them for records that never end.
    for (command, expected, mib) in [
        ("CONFIG SET maxmemory 30mb".to_owned(), "OK", 140),
        (format!("SET v1 {long}"), "OK", 140),
        (format!("RPUSH l{}", " 1".repeat(110)), "110", 140),
        ("SORT l BY v* ALPHA STORE sorted".to_owned(), "110", 140),
        ("SORT l GET v* STORE sorted".to_owned(), "OOM", 140),
        ("LLEN sorted".to_owned(), "110", 140),
        ("SETRANGE a 5400 x".to_owned(), "5401", 140),
        ("LCS a a LEN".to_owned(), "5401", 140),
        (format!("SADD s {long}"), "1", 140),
        (format!("HSET h {long} 1"), "1", 140),
        ("SRANDMEMBER s -400".to_owned(), "too long", LIMIT_MIB),
        ("HRANDFIELD h -400".to_owned(), "too long", LIMIT_MIB),
        (format!("EVAL {script} 0{}", " v1".repeat(400)), "it may hold", LIMIT_MIB),
    ] {
        let words: Vec<&str> = command.split(' ').collect();
        let reply = format!("{:?}", client.call(&words).await.unwrap());
        let (name, peak) = (&command[..command.len().min(30)], peak_mib(node));
        println!("{name}: {peak} MiB");
        assert!(reply.contains(expected) && peak < mib, "{name}: {reply:.99}, {peak} MiB");
    }
}

fn rdb_length(len: u32) -> Vec<u8> {
    [&[0x80][..], &len.to_be_bytes()].concat()
}

/// A string of about that length, compressed 88 times.
fn rdb_zeros(len: u32) -> Vec<u8> {
    let runs = len / 264;
    let packed = [&[0, 0][..], &[0xe0, 0xff, 0].repeat(runs as usize)].concat();
    [vec![0xc3], rdb_length(packed.len() as u32), rdb_length(1 + runs * 264), packed].concat()
}

#[tokio::test]
async fn payloads_that_swell_end_no_node() {
    const NUMBERS: u32 = 7_000_000;
    let folder = tempfile::tempdir().unwrap();
    let cluster = small_cluster(folder.path(), 1).await;
    let (node, mut client) = (cluster.pids("node")[0], cluster.connect().await.unwrap());
    let mut numbers = rdb_length(NUMBERS);
    for number in 0..NUMBERS {
        numbers.push(0xc2);
        numbers.extend_from_slice(&number.to_le_bytes());
    }
    for (name, head, value) in [
        ("string", &[kind::STRING][..], rdb_zeros(400 << 20)),
        ("member", &[kind::SET, 1], rdb_zeros(150 << 20)),
        ("numbers", &[kind::SET], numbers),
    ] {
        let mut payload = [head, &value, &[9, 0]].concat();
        payload.extend(crc64::update(0, &payload).to_le_bytes());
        let reply = client.call(&[b"RESTORE", name.as_bytes(), b"0", &payload]).await;
        let (reply, peak) = (format!("{:?}", reply.unwrap()), peak_mib(node));
        println!("{name}: {peak} MiB");
        assert!(reply.contains("OOM") && peak < LIMIT_MIB, "{name}: {reply}, {peak} MiB");
    }
}

/// Takes so many megabytes for a while, and counts its runs in its key.
fn holding_script(megabytes: u32) -> String {
    format!(
        "local held, text = {{}}, string.rep('x', 1000000) \
        for i = 1, {megabytes} do held[i] = text .. i end \
        for i = 1, 3000000 do end \
        return redis.call('INCR', KEYS[1])"
    )
}

#[tokio::test]
async fn what_took_much_memory_is_not_replayed() {
    let huge_pages = std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled");
    if huge_pages.is_ok_and(|it| it.contains("[always]")) {
        return eprintln!("skipped: page faults do not tell of memory here");
    }
    let folder = tempfile::tempdir().unwrap();
    let cluster = small_cluster(folder.path(), 1).await;
    let script = "redis.call('SETRANGE', KEYS[1], 60000000, 'x') redis.call('BITOP', 'NOT', KEYS[1], KEYS[1]) redis.call('DEL', KEYS[1])";
    a_checkpoint_follows(&cluster, script).await;
}

#[tokio::test]
async fn nor_what_changed_very_many_keys() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = small_cluster(folder.path(), 1).await;
    let change = "redis.call('SETRANGE', '{k}' .. i, 3900, 'x')";
    for_each(&mut cluster.connect().await.unwrap(), 0..12_000, change).await;
    a_checkpoint_follows(&cluster, &format!("for i = 0, 11999 do {change} end")).await;
}

async fn a_checkpoint_follows(cluster: &Cluster, script: &str) {
    let mut client = cluster.connect().await.unwrap();
    let replica = async || cluster.status().await.unwrap().nodes.pop()?.replicas.pop();
    let before = replica().await.unwrap().applied_index;
    client.call(&["EVAL", script, "1", "k"]).await.unwrap();
    let deadline = Instant::now() + Duration::from_secs(30);
    // Only to be had by asking.
    while replica().await.is_none_or(|it| it.checkpoint_index <= before) {
        assert!(Instant::now() < deadline, "no checkpoint has followed");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Each shard gets the scripts, one shard after the other, and then they all replay them.
async fn replay_on_each_shard(shards: u32, scripts: &[&str]) {
    let folder = tempfile::tempdir().unwrap();
    let cluster = small_cluster(folder.path(), shards).await;
    let_scripts_hold_much(&cluster).await;
    let mut client = cluster.connect().await.unwrap();
    let shard_of = |key: &String| u32::from(Slot::of_key(key.as_bytes()).get()) * shards / 16384;
    let key_of = |shard| (0..).map(|it: u32| it.to_string()).find(|key| shard_of(key) == shard);
    let keys: Vec<String> = (0..shards).filter_map(key_of).collect();
    for key in &keys {
        // A checkpoint takes the place of the first round at once, of the second only later.
        for script in scripts.repeat(2) {
            let reply = client.call(&["EVAL", script, "1", key]).await.unwrap();
            assert!(!matches!(reply, Value::Error(_)), "{reply:?}");
        }
    }
    let options = cluster.options().clone();
    cluster.kill_all();
    // What is newer is not taken for a replay.
    tokio::time::sleep(Duration::from_millis(500)).await;
    let limit = LIMIT_MIB.to_string();
    let environment = [("HOLDFAST_MEMORY_MB", limit.as_str())];
    let cluster = Cluster::start_in(folder.path(), &options, &environment).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    for key in &keys {
        assert_matches!(client.call(&["INCR", key]).await.unwrap(), Value::Integer(2..));
    }
    let peak = peak_mib(cluster.pids("node")[0]);
    assert!(peak < LIMIT_MIB, "{peak}");
}

#[tokio::test]
async fn a_restart_after_large_scripts_on_all_shards_ends_no_node() {
    replay_on_each_shard(6, &[&holding_script(70)]).await;
}

#[tokio::test]
async fn nor_one_after_each_was_beyond_its_share() {
    let take = "redis.call('SETRANGE', KEYS[1], 60000000, 'x')";
    let free = "redis.call('DEL', KEYS[1]) redis.call('INCR', KEYS[1])";
    replay_on_each_shard(6, &[take, free]).await;
}

#[tokio::test]
async fn a_value_that_is_too_long_for_one_write_is_imported_in_pieces() {
    let folder = tempfile::tempdir().unwrap();
    let redis = Redis::start(folder.path(), clusters::ports(), &["--rdbcompression", "no"]).await;
    let Some(redis) = redis else { return };
    let mut source = redis.connect().await;
    // 100 MiB that nothing shortens on their way.
    let noise =
        (0..1u64 << 17).flat_map(|at| (at * at).wrapping_mul(u64::MAX / 3 + 12345).to_be_bytes());
    let value = noise.collect::<Vec<u8>>().repeat(100);
    source.call(&[&b"SET"[..], b"long", &value]).await.unwrap();
    source
        .call(&[&b"SET"[..], b"dated", &value[..9 << 20], b"PXAT", b"4000000000000"])
        .await
        .unwrap();
    source.call(&["SAVE"]).await.unwrap();
    let cluster = small_cluster(&folder.path().join("cluster"), 1).await;
    let mut client = cluster.connect().await.unwrap();
    let file = folder.path().join("dump.rdb");
    clusters::json(&cluster.folder, &["import", file.to_str().unwrap()]).await;
    for words in
        [&["BITCOUNT", "long"][..], &["DBSIZE"], &["TTL", "long"], &["PEXPIRETIME", "dated"]]
    {
        assert_eq!(client.call(words).await.unwrap(), source.call(words).await.unwrap());
    }
    let peak = peak_mib(cluster.pids("node")[0]);
    assert!(peak < LIMIT_MIB, "{peak}");
}

#[tokio::test]
async fn long_names_that_would_be_copied_again_and_again_end_no_node() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = small_cluster(folder.path(), 1).await;
    let [mut client, mut subscriber] =
        [cluster.connect().await.unwrap(), cluster.connect().await.unwrap()];
    let fill = format!("redis.call('SETRANGE', '{{k}}' .. i, {LONG_BYTES}, 'x')");
    for number in 0..DATA_BYTES * 2 / 3 / LONG_BYTES {
        for_each(&mut client, number..number + 1, &fill).await;
    }
    client.call(&["CONFIG", "SET", "notify-keyspace-events", "KEm"]).await.unwrap();
    subscriber.call(&["PSUBSCRIBE", "*"]).await.unwrap();
    let name = "x".repeat(40 << 20);
    assert_matches!(client.call(&["PUBSUB", "NUMSUB", &name]).await.unwrap(), Value::Error(_));
    assert!(!matches!(client.call(&["GET", &name]).await.unwrap(), Value::Error(_)));
    let peak = peak_mib(cluster.pids("node")[0]);
    assert!(peak < LIMIT_MIB, "{peak} MiB");
}

const SHARDS: usize = 12;

fn key_of(shard: usize) -> String {
    let mut keys = (0..).map(|number: u32| number.to_string());
    keys.find(|key| (2 * Slot::of_key(key.as_bytes()).index() * SHARDS) >> 14 == 2 * shard + 1)
        .unwrap()
}

#[tokio::test]
async fn long_replies_of_writes_on_many_shards_end_no_node() {
    const BYTES: usize = 12 << 20;
    let folder = tempfile::tempdir().unwrap();
    let cluster = small_cluster(folder.path(), SHARDS as u32).await;
    let mut clients = Vec::new();
    for key in (0..SHARDS).map(key_of) {
        let mut client = cluster.connect().await.unwrap();
        let reply = client.call(&["SETRANGE", &key, &(BYTES - 1).to_string(), "x"]).await.unwrap();
        assert_eq!(reply, Value::Integer(BYTES as i64));
        (0..5).for_each(|_| client.push(&["GETEX", &key, "PERSIST"]));
        clients.push(client);
    }
    let mut readers = tokio::task::JoinSet::new();
    for mut client in clients {
        readers.spawn(async move {
            client.flush().await.unwrap();
            for _ in 0..5 {
                match client.reply().await.unwrap() {
                    Value::Bulk(value) => assert!(value.len() == BYTES && value.ends_with(b"x")),
                    // A slow machine does not get through all before their deadline.
                    other => assert_matches!(other, Value::Error(_), "{other:?}"),
                }
            }
        });
    }
    readers.join_all().await;
    let peak = peak_mib(cluster.pids("node")[0]);
    assert!(peak < LIMIT_MIB, "{peak} MiB");
}

#[tokio::test]
async fn waiters_get_all_that_one_write_brings_them() {
    const WAITERS: usize = 45;
    let folder = tempfile::tempdir().unwrap();
    let cluster = small_cluster(folder.path(), 1).await;
    let (mut writer, element) = (cluster.connect().await.unwrap(), "x".repeat(2 << 20));
    let mut waiters = tokio::task::JoinSet::new();
    for _ in 0..WAITERS {
        let mut client = cluster.connect().await.unwrap();
        waiters
            .spawn(async move { client.call(&["XREAD", "BLOCK", "0", "STREAMS", "s", "0"]).await });
    }
    let all_wait = format!("blocked_clients:{WAITERS}");
    while !texts(&writer.call(&["INFO", "clients"]).await.unwrap())[0].contains(&all_wait) {
        tokio::task::yield_now().await;
    }
    writer.call(&["XADD", "s", "*", "f", &element]).await.unwrap();
    for reply in waiters.join_all().await {
        assert_matches!(reply.unwrap(), Value::Array(_));
    }
}

#[tokio::test]
async fn large_scripts_of_many_shards_end_no_node() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = small_cluster(folder.path(), SHARDS as u32).await;
    let_scripts_hold_much(&cluster).await;
    let node = cluster.pids("node")[0];
    let hold =
        "local t = {} for i = 1, 400 do t[i] = ('x'):rep(1e5) .. i end for i = 1, 1e7 do end";
    let count = "redis.call('INCR', KEYS[1])";
    // Before its first write, and after it.
    for (script, expected) in
        [(format!("{hold} return {count}"), 1), (format!("local n = {count} {hold} return n"), 2)]
    {
        let mut clients = Vec::new();
        for shard in 0..SHARDS {
            let mut client = cluster.connect().await.unwrap();
            client.push(&["EVAL", &script, "1", &key_of(shard)]);
            clients.push(client);
        }
        for client in &mut clients {
            client.flush().await.unwrap();
        }
        for client in &mut clients {
            // Some are stopped for memory, and a slow machine does not get through all before their deadline.
            let reply = client.reply().await.unwrap();
            let is_counted = matches!(reply, Value::Integer(count) if count <= expected);
            assert!(
                is_counted || matches!(&reply, Value::Error(text) if !text.starts_with(b"ERR")),
                "{reply:?}"
            );
        }
        let peak = peak_mib(node);
        // Nothing enforces the limit here, and what is freed is given back at the allocator's pace. All at once take 500.
        assert!(peak < LIMIT_MIB + 80, "{script}: {peak} MiB");
    }
}

#[tokio::test]
async fn many_calls_of_a_long_script_are_replayed_on_a_smaller_node() {
    const CALLS: i64 = 600;
    let folder = tempfile::tempdir().unwrap();
    let roomy = Cluster::start(folder.path(), &clusters::options(1, 1)).await.unwrap();
    let mut client = roomy.connect().await.unwrap();
    // As dense as code may be, and nearly as long as what an interpreter keeps.
    let closures = format!("{:28}", "function() end,").repeat(145_000);
    let script =
        format!("local function f() return {{{closures}}} end return redis.call('INCR', KEYS[1])");
    let name = texts(&client.call(&["SCRIPT", "LOAD", &script]).await.unwrap()).remove(0);
    for count in 1..=CALLS {
        client.call(&["EVAL", "return redis.call('INCR', KEYS[1])", "1", "between"]).await.unwrap();
        assert_eq!(
            client.call(&["EVALSHA", &name, "1", "n"]).await.unwrap(),
            Value::Integer(count)
        );
    }
    let (options, limit) = (roomy.options().clone(), 120.to_string());
    roomy.kill_all();
    let small = Cluster::start_in(folder.path(), &options, &[("HOLDFAST_MEMORY_MB", &limit)])
        .await
        .unwrap();
    crate::backups::until_it_serves(&small, "other").await;
    let count = small.connect().await.unwrap().call(&["INCRBY", "n", "0"]).await.unwrap();
    assert_eq!(count, Value::Integer(CALLS));
}

/// Leaves more holes than a node of [`LIMIT_MIB`] has room for.
async fn replace_short_values_at_once(cluster: &Cluster) {
    let mut client = cluster.connect().await.unwrap();
    let (short, long) = (DATA_BYTES / SHORT_BYTES, DATA_BYTES * 2 / 3 / LONG_BYTES);
    let set = |name, bytes| format!("redis.call('SETRANGE', '{{k}}{name}' .. i, {bytes}, i)");
    for_each(&mut client, 0..short, &set("short", SHORT_BYTES)).await;
    let replace = format!(
        "for i = 0, {short} do if i % 3 > 0 then redis.call('DEL', '{{k}}short' .. i) end end for i = 0, {long} do {} end",
        set("long", LONG_BYTES)
    );
    assert_eq!(client.call(&["EVAL", &replace, "1", "{k}"]).await.unwrap(), Value::Null);
}

async fn until_repacked(cluster: &Cluster, copies: usize) {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let events = cluster.access().events_after(0).await.unwrap();
        let count = |kind| events.iter().filter(|event| event.kind == kind).count();
        if count("repacked") >= copies {
            return;
        }
        assert!(Instant::now() < deadline, "{events:?}");
        // Events are only to be had by asking.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn an_answered_script_whose_holes_do_not_fit_is_replayed_and_defragmented() {
    let folder = tempfile::tempdir().unwrap();
    let roomy = Cluster::start(folder.path(), &clusters::options(1, 3)).await.unwrap();
    // One has never applied it, and cannot know whether it was answered.
    roomy.wait_healthy(Duration::from_secs(30)).await.unwrap();
    let primary = roomy.node_name(roomy.primary(1).await.unwrap()).await.unwrap();
    let away = roomy.names("node").into_iter().find(|name| *name != primary).unwrap();
    roomy.signal(&away, Signal::STOP).unwrap();
    replace_short_values_at_once(&roomy).await;
    let (options, limit) = (roomy.options().clone(), LIMIT_MIB.to_string());
    roomy.kill_all();
    let small = Cluster::start_in(folder.path(), &options, &[("HOLDFAST_MEMORY_MB", &limit)])
        .await
        .unwrap();
    until_repacked(&small, 3).await;
    let check = format!(
        "assert(redis.call('GETRANGE', '{{k}}long' .. i, {LONG_BYTES} - 1, -1) == '\\0' .. i)"
    );
    for_each(&mut small.connect().await.unwrap(), 0..DATA_BYTES * 2 / 3 / LONG_BYTES, &check).await;
}

#[tokio::test]
async fn an_only_copy_is_restored_from_a_log_that_leaves_holes() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = small_cluster(folder.path(), 1).await;
    let mut client = cluster.connect().await.unwrap();
    crate::backups::json_or_nothing(
        &cluster.folder,
        &["parameters", "set", "backup-log-interval=1"],
    )
    .await;
    clusters::json(&cluster.folder, &["backup", "create"]).await;
    let keys = replace_short_values_one_by_one(&mut client, || ()).await;
    crate::backups::archived(&cluster, "{k}short0").await;
    crate::losses::lose_disks(&cluster, &["node-1".to_owned()]);
    crate::backups::until_it_serves(&cluster, "{k}short0").await;
    assert_eq!(client.call(&["DBSIZE"]).await.unwrap(), keys);
    let peak = peak_mib(cluster.pids("node")[0]);
    assert!(peak < LIMIT_MIB, "{peak}");
}

#[tokio::test]
async fn a_restore_that_does_not_fit_is_given_up_and_names_memory() {
    const SMALL_MIB: u64 = 128;
    let folder = tempfile::tempdir().unwrap();
    let roomy = Cluster::start(folder.path(), &clusters::options(1, 1)).await.unwrap();
    let (mut client, keys) = (roomy.connect().await.unwrap(), DATA_BYTES / SHORT_BYTES);
    let set = format!("redis.call('SETRANGE', '{{k}}' .. i, {SHORT_BYTES}, i)");
    for_each(&mut client, 0..keys, &set).await;
    let often = ["parameters", "set", "backup-log-interval=1"];
    crate::backups::json_or_nothing(&roomy.folder, &often).await;
    clusters::json(&roomy.folder, &["backup", "create"]).await;
    assert!(client.call(&["FLUSHALL"]).await.unwrap().is_ok());
    crate::backups::archived(&roomy, "last").await;
    let options = roomy.options().clone();
    roomy.kill_all();

    let limit = SMALL_MIB.to_string();
    let small = Cluster::start_in(folder.path(), &options, &[("HOLDFAST_MEMORY_MB", &limit)])
        .await
        .unwrap();
    crate::losses::lose_disks(&small, &["node-1".to_owned()]);
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let events = small.access().events_after(0).await.unwrap_or_default();
        if events.iter().any(|event| event.text.contains("too little memory for its last backup")) {
            break;
        }
        assert!(Instant::now() < deadline, "{events:?}");
        // Events are only to be had by asking.
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    small.kill_all();

    let roomy = Cluster::start(folder.path(), &options).await.unwrap();
    let keys = roomy.connect().await.unwrap().call(&["KEYS", "*"]).await.unwrap();
    assert_eq!(texts(&keys), ["last"]);
}
