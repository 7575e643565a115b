//! Data of a stock server: from its file, and from the server itself while it is written to.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::{command, json, options, ports, refused, run, soon};
use crate::content::{Redis, call, calls, content, populate, texts, until};
use holdfast_chaos_tests::harness::Cluster;
use holdfast_cli::client::Connection;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

#[tokio::test]
async fn a_file_comes_in_whole_or_not_at_all() {
    let folder = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start(folder.path(), ports(), &[]).await else { return };
    let mut source = redis.connect().await;
    populate(&mut source).await;
    call(&mut source, &["SAVE"]).await;
    let file = folder.path().join("dump.rdb");
    let cut = folder.path().join("cut.rdb");
    let bytes = std::fs::read(&file).unwrap();
    std::fs::write(&cut, &bytes[..bytes.len() - 5]).unwrap();
    let newer = folder.path().join("newer.rdb");
    std::fs::write(&newer, [b"REDIS0099", &bytes[9..]].concat()).unwrap();

    let cluster = Cluster::start(&folder.path().join("cluster"), &options(2, 1)).await.unwrap();
    let mut target = cluster.connect().await.unwrap();
    let error = refused(&cluster.folder, &["import", cut.to_str().unwrap()]).await;
    assert!(error.contains("cut.rdb") && error.contains("ends early"), "{error}");
    let error = refused(&cluster.folder, &["import", newer.to_str().unwrap()]).await;
    assert!(error.contains("version 99"), "{error}");
    assert!(content(&mut target).await.is_empty());
    json(&cluster.folder, &["import", file.to_str().unwrap()]).await;
    assert_eq!(content(&mut target).await, content(&mut source).await);
    let compared = json(&cluster.folder, &["compare", &redis.uri, "--full"]).await;
    assert_eq!(compared["different"], 0, "{compared}");
    call(&mut target, &["RPUSH", "list", "more"]).await;
    let compared = run(&cluster.folder, &["compare", &redis.uri, "--full"]).await;
    assert_eq!(compared.status.code(), Some(3));
}

#[tokio::test]
async fn keys_of_a_shard_come_together_unless_the_user_may_only_restore_one() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("dump.rdb");
    let keys = (0..3000).flat_map(|number| format!("\0\x04{number:04}\x01v").into_bytes());
    let bytes: Vec<u8> =
        (*b"REDIS0009").into_iter().chain(keys).chain([0xff]).chain([0; 8]).collect();
    std::fs::write(&file, bytes).unwrap();
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(2, 1)).await.unwrap();
    let mut target = cluster.connect().await.unwrap();
    for (rule, stats) in
        [("+mrestore", "cmdstat_mrestore:calls=4,"), ("-mrestore", "cmdstat_restore:calls=3000,")]
    {
        calls(&mut target, &format!("FLUSHALL; ACL SETUSER default {rule}")).await;
        json(&cluster.folder, &["import", file.to_str().unwrap()]).await;
        assert_eq!(call(&mut target, &["DBSIZE"]).await.as_integer(), Some(3000));
        until(&mut target, &["INFO", "commandstats"], stats).await;
    }
}

/// A live import in a process of its own.
pub(crate) struct Import(Child);

impl Import {
    pub(crate) fn start(cluster: &Cluster, words: &[&str]) -> Self {
        let folder = cluster.folder.join("work");
        std::fs::create_dir_all(&folder).unwrap();
        let path = folder.join("errors");
        let errors = std::fs::File::options().create(true).append(true).open(path).unwrap();
        let work_dir = folder.to_str().unwrap();
        let mut command =
            command(&cluster.folder, &[&["import", "--work-dir", work_dir], words].concat());
        let command = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(errors);
        Self(command.spawn().unwrap())
    }

    pub(crate) async fn finish(mut self, cluster: &Cluster) -> String {
        let finished = json(&cluster.folder, &["import", "finish"]).await;
        assert!(self.0.wait().unwrap().success());
        finished["note"].as_str().unwrap().to_owned()
    }
}

impl Drop for Import {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Where the source's stream ends now.
async fn end_of(source: &mut Connection) -> u64 {
    let info = texts(&call(source, &["INFO", "replication"]).await).remove(0);
    let offset = info.lines().find_map(|line| line.strip_prefix("master_repl_offset:"));
    offset.unwrap().trim().parse().unwrap()
}

/// Waits until the import has everything that was written so far.
pub(crate) async fn catch_up(cluster: &Cluster, import: &mut Import, source: &mut Connection) {
    reach(cluster, import, end_of(source).await).await;
}

/// Waits until the import follows, and its streams together have come so far.
pub(crate) async fn reach(cluster: &Cluster, import: &mut Import, end: u64) {
    // However slow this machine is: what counts is that it goes on.
    let (mut reached, mut moved) = (0, Instant::now());
    loop {
        if let Some(status) = import.0.try_wait().unwrap() {
            let errors = std::fs::read_to_string(cluster.folder.join("work/errors")).unwrap();
            panic!("the import ended ({status}): {errors}");
        }
        let output = run(&cluster.folder, &["import", "status"]).await;
        if output.status.success() {
            let status: Value = serde_json::from_slice(&output.stdout).unwrap();
            let offset = status["offset"].as_u64().unwrap_or_default();
            if status["phase"] == "following" && offset >= end {
                return;
            }
            if offset > reached {
                (reached, moved) = (offset, Instant::now());
            }
        }
        assert!(moved.elapsed() < Duration::from_secs(180), "the import stands still at {reached}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// A moment that no test lives to see.
const FAR: &str = "2999999999999";

/// False if the server is too old for it.
async fn expire_field(source: &mut Connection, key: &str) -> bool {
    !source.call(&["HSETEX", key, "PXAT", FAR, "FIELDS", "1", "f", "1"]).await.unwrap().is_error()
}

/// Changes that cannot be repeated or left out without being noticed, over keys in many slots.
async fn write(source: &mut Connection, round: usize) {
    let (a, b) = (format!("list:{}", round % 7), format!("list:{}", round % 5));
    let (set, counter) = (format!("set:{}", round % 3), format!("counter:{}", round % 50));
    let value = round.to_string();
    call(source, &["SELECT", if round.is_multiple_of(2) { "0" } else { "3" }]).await;
    call(source, &["INCR", &counter]).await;
    call(source, &["RPUSH", &a, &value]).await;
    call(source, &["SADD", &set, &value]).await;
    // Keys in several slots: each of these takes a dozen steps.
    if round.is_multiple_of(5) {
        call(source, &["RPOPLPUSH", &a, &b]).await;
        call(source, &["SMOVE", &set, "set:9", &value]).await;
    }
    call(source, &["SET", "session", &value, "EX", "10000"]).await;
    call(source, &["MULTI"]).await;
    call(source, &["APPEND", "text", &value]).await;
    call(source, &["HINCRBY", "hash", &counter, "2"]).await;
    call(source, &["EXEC"]).await;
    if round.is_multiple_of(40) {
        call(source, &["RENAME", "text", "text:before"]).await;
        call(source, &["DEL", "list:1", "list:2", "counter:1"]).await;
    }
    if round == 100 {
        calls(source, "MULTI; SELECT 3; INCR kept; SELECT 0; FLUSHDB; SELECT 3; INCR kept; EXEC")
            .await;
    }
    if round.is_multiple_of(50) {
        calls(source, &format!("MULTI; SELECT 3; SET m{round} 5; MOVE m{round} 1; SELECT 1")).await;
        calls(source, &format!("INCR m{round}; COPY m{round} c{round} DB 0; EXEC")).await;
    }
}

#[tokio::test]
async fn a_running_server_is_followed_exactly_whatever_breaks() {
    let folder = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start(folder.path(), ports(), &[]).await else { return };
    let mut source = redis.connect().await;
    populate(&mut source).await;
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(2, 1)).await.unwrap();
    let mut target = cluster.connect().await.unwrap();
    calls(&mut target, "SELECT 5; SET precious 1").await;
    let error = refused(&cluster.folder, &["import", &redis.uri]).await;
    assert!(error.contains("must be empty"), "{error}");
    call(&mut target, &["FLUSHALL"]).await;
    // One in the snapshot and one in the stream, in a database that is not flushed.
    call(&mut source, &["SELECT", "1"]).await;
    let has_field_expiry = expire_field(&mut source, "fields:0").await;
    let mut import = Import::start(&cluster, &[&redis.uri]);
    for round in 0..100 {
        write(&mut source, round).await;
    }
    catch_up(&cluster, &mut import, &mut source).await;
    call(&mut source, &["SELECT", "1"]).await;
    expire_field(&mut source, "fields:1").await;
    for round in 100..400 {
        match round {
            // The source's side breaks, then the cluster's, then the import itself.
            150 | 200 => drop(call(&mut source, &["CLIENT", "KILL", "TYPE", "replica"]).await),
            250 => cluster.signal("proxy-1", Signal::KILL).unwrap(),
            300 => {
                drop(import);
                import = Import::start(&cluster, &[&redis.uri]);
            }
            _ => {}
        }
        write(&mut source, round).await;
    }
    catch_up(&cluster, &mut import, &mut source).await;
    json(&cluster.folder, &["compare", &redis.uri, "--full"]).await;

    let mut target = cluster.connect().await.unwrap();
    call(&mut target, &["SET", "stray", "1"]).await;
    let error = refused(&cluster.folder, &["import", "finish"]).await;
    assert!(error.contains("names the difference"), "{error}");
    calls(&mut source, "SELECT 0; SET stray 2").await;
    import.finish(&cluster).await;
    call(&mut target, &["SELECT", "1"]).await;
    for key in ["fields:0", "fields:1"].into_iter().filter(|_| has_field_expiry) {
        let at = call(&mut target, &["HPEXPIRETIME", key, "FIELDS", "1", "f"]).await;
        assert_eq!(texts(&at), [FAR]);
    }
    let (here, there) = (content(&mut target).await, content(&mut source).await);
    assert_eq!(here.keys().collect::<Vec<_>>(), there.keys().collect::<Vec<_>>());
    assert!(here == there, "an expiry or a value is different");
    assert_eq!(texts(&call(&mut target, &["FCALL", "answer", "0"]).await), ["42"]);
}

#[tokio::test]
async fn a_server_under_load_is_followed_through_a_failover_cut_links_and_a_resharding() {
    let folder = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start(folder.path(), ports(), &[]).await else { return };
    let (mut source, mut writer) = (redis.connect().await, redis.connect().await);
    populate(&mut source).await;
    calls(&mut source, "CONFIG SET repl-diskless-sync-delay 0 repl-backlog-size 64mb").await;
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(1, 3)).await.unwrap();
    let mut import = Import::start(&cluster, &[&redis.uri]);
    reach(&cluster, &mut import, 0).await;
    let is_over = std::cell::Cell::new(false);
    let load = async {
        for round in (0..).take_while(|_| !is_over.get()) {
            write(&mut writer, round).await;
            // A debug build follows no faster.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let faults = async {
        calls(&mut source, "CLIENT KILL TYPE replica").await;
        let node = cluster.node_name(cluster.primary(1).await.unwrap()).await.unwrap();
        let former = cluster.pid(&node);
        cluster.signal(&node, Signal::KILL).unwrap();
        soon("the node restarts", async || cluster.pid(&node) != former).await;
        // It is refused until the sentinels have seen that.
        let is_added = async || run(&cluster.folder, &["shard", "add"]).await.status.success();
        soon("a shard is added", is_added).await;
        until(&mut source, &["INFO", "replication"], "connected_slaves:1").await;
        calls(&mut source, "CLIENT KILL TYPE replica").await;
        until(&mut source, &["INFO", "replication"], "connected_slaves:1").await;
        is_over.set(true);
    };
    tokio::join!(load, faults);
    catch_up(&cluster, &mut import, &mut source).await;
    import.finish(&cluster).await;
    assert_eq!(json(&cluster.folder, &["compare", &redis.uri, "--full"]).await["different"], 0);
    assert_eq!(cluster.status().await.unwrap().topology.unwrap().shards.len(), 2);
}

#[tokio::test]
async fn a_power_cut_makes_an_import_begin_anew_and_one_ends_without_its_source() {
    let folder = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start(folder.path(), ports(), &[]).await else { return };
    let mut source = redis.connect().await;
    calls(&mut source, &format!("SET session 1 PXAT {FAR}; INCR count")).await;
    let (files, mut options) = (folder.path().join("cluster"), options(1, 1));
    options.persistence = "aof-everysec".to_owned();
    let cluster = Cluster::start_after_boot(&files, &options, "0").await.unwrap();
    let mut import = Import::start(&cluster, &[&redis.uri]);
    catch_up(&cluster, &mut import, &mut source).await;
    // So the import's own state is on the disk.
    json(&cluster.folder, &["backup", "create"]).await;
    cluster.kill_all();
    let cluster = Cluster::start_after_boot(&files, &options, "1").await.unwrap();
    let error = refused(&cluster.folder, &["import", "finish"]).await;
    assert!(error.contains("may have lost writes"), "{error}");

    drop(import);
    calls(&mut source, "INCR count").await;
    // What was lost might as well be the end of the import, with clients here since.
    let mut target = cluster.connect().await.unwrap();
    calls(&mut target, "SET own 1").await;
    let error = refused(&cluster.folder, &["import", &redis.uri]).await;
    assert!(error.contains("FLUSHALL, and this command starts over"), "{error}");
    assert_eq!(texts(&call(&mut target, &["GET", "own"]).await), ["1"]);
    calls(&mut target, "FLUSHALL").await;
    let mut import = Import::start(&cluster, &[&redis.uri]);
    catch_up(&cluster, &mut import, &mut source).await;
    drop((import, redis));
    // As from the snapshot of a newer source.
    let later = FAR.parse::<u64>().unwrap() + (1 << 45);
    let hash = format!("redis.call('HSETEX', 'hash', 'PXAT', '{later}', 'FIELDS', 1, 'f', 1)");
    call(&mut target, &["EVAL", &hash, "1", "hash"]).await;
    let finished = json(&cluster.folder, &["import", "finish", "--without-source"]).await;
    assert!(finished["note"].as_str().unwrap().contains("last writes"), "{finished}");
    assert_eq!(texts(&call(&mut target, &["PEXPIRETIME", "session"]).await), [FAR]);
    let ends = "return redis.call('HPEXPIRETIME', 'hash', 'FIELDS', 1, 'f')[1]";
    assert_eq!(texts(&call(&mut target, &["EVAL", ends, "1", "hash"]).await), [FAR]);
    assert_eq!(texts(&call(&mut target, &["GET", "count"]).await), ["2"]);
    assert_eq!(texts(&call(&mut target, &["DBSIZE"]).await), ["3"]);
}

#[tokio::test]
async fn without_its_source_an_import_leaves_no_half_command_half_snapshot_or_late_expiry() {
    const FINISH: [&str; 3] = ["import", "finish", "--without-source"];
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    let mut target = cluster.connect().await.unwrap();
    let journal = "*1\r\n$4\r\n20.0\r\n*4\r\n$1\r\n0\r\n$3\r\nSET\r\n$3\r\nnew\r\n$1\r\n1\r\n";
    for (offset, keys) in [(20, "0"), (10, "1")] {
        calls(
            &mut target,
            &format!("HSET holdfast:import phase following owner gone history h offset {offset}"),
        )
        .await;
        call(&mut target, &["SET", "holdfast:import:journal", journal]).await;
        json(&cluster.folder, &FINISH).await;
        assert_eq!(texts(&call(&mut target, &["DBSIZE"]).await), [keys]);
    }

    let now_ms = holdfast_platform::clock::wall_ms();
    let [soon, far] = [now_ms + 86_400_000, (1 << 45) + 5].map(|at| at.to_string());
    let later = now_ms + 86_400_000 + (1 << 45);
    let fill =
        format!("HSET holdfast:import phase filling; SET new 1 PXAT {later}; SET own 1 PXAT {far}");
    calls(&mut target, &fill).await;
    let error = refused(&cluster.folder, &FINISH).await;
    assert!(error.contains("not loaded completely"), "{error}");
    calls(&mut target, "DEL holdfast:import").await;
    let said = String::from_utf8(run(&cluster.folder, &["doctor"]).await.stdout).unwrap();
    assert!(said.contains("1,114 years"), "{said}");
    json(&cluster.folder, &FINISH).await;
    assert_eq!(texts(&call(&mut target, &["PEXPIRETIME", "new"]).await), [soon]);
    assert_eq!(texts(&call(&mut target, &["PEXPIRETIME", "own"]).await), [far]);
}

#[tokio::test]
async fn after_a_power_cut_at_the_cut_over_nobody_is_invited_and_nothing_is_removed() {
    let folder = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start(folder.path(), ports(), &[]).await else { return };
    let mut source = redis.connect().await;
    calls(&mut source, "INCR count").await;
    let (files, mut options) = (folder.path().join("cluster"), options(1, 1));
    options.persistence = "aof-everysec".to_owned();
    let cluster = Cluster::start_after_boot(&files, &options, "0").await.unwrap();
    let mut import = Import::start(&cluster, &[&redis.uri]);
    catch_up(&cluster, &mut import, &mut source).await;
    drop(import);
    // As a process leaves it that has ended long ago, while it waited for the disks.
    let mut target = cluster.connect().await.unwrap();
    calls(&mut target, "HSET holdfast:import phase finishing heard_ms 1; SET own 1").await;
    json(&cluster.folder, &["backup", "create"]).await;
    cluster.kill_all();
    let cluster = Cluster::start_after_boot(&files, &options, "1").await.unwrap();
    let error = refused(&cluster.folder, &["import", "finish"]).await;
    assert!(error.contains("nobody does the import"), "{error}");

    assert!(Import::start(&cluster, &[&redis.uri]).0.wait().unwrap().success());
    let finished = json(&cluster.folder, &["import", "finish"]).await;
    assert!(finished["note"].as_str().unwrap().contains("lost power"), "{finished}");
    let mut target = cluster.connect().await.unwrap();
    assert_eq!(texts(&call(&mut target, &["MGET", "count", "own"]).await), ["1", "1"]);
}

#[tokio::test]
async fn a_cut_over_that_has_invited_nobody_is_taken_back() {
    let folder = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start(folder.path(), ports(), &[]).await else { return };
    let mut source = redis.connect().await;
    calls(&mut source, &format!("SET count 1 PXAT {FAR}")).await;
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(1, 1)).await.unwrap();
    assert!(run(&cluster.folder, &["parameters", "set", "scripting=no"]).await.status.success());
    catch_up(&cluster, &mut Import::start(&cluster, &[&redis.uri]), &mut source).await;
    let mut target = cluster.connect().await.unwrap();
    calls(&mut target, "HSET holdfast:import phase finishing heard_ms 1").await;
    calls(&mut source, "INCR count").await;

    let mut import = Import::start(&cluster, &[&redis.uri]);
    catch_up(&cluster, &mut import, &mut source).await;
    import.finish(&cluster).await;
    assert_eq!(content(&mut target).await, content(&mut source).await);
    assert_eq!(std::fs::read_dir(cluster.folder.join("work")).unwrap().count(), 1, "the errors");
}

#[tokio::test]
async fn a_source_may_pass_on_what_no_client_could_send() {
    let folder = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start(folder.path(), ports(), &[]).await else { return };
    let mut source = redis.connect().await;
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(1, 1)).await.unwrap();
    let mut import = Import::start(&cluster, &[&redis.uri]);
    catch_up(&cluster, &mut import, &mut source).await;
    calls(&mut source, "PFADD seen a b; PFCOUNT seen").await;
    calls(&mut source, "XADD s MAXLEN ~ 0 LIMIT 9 * f 1; XADD s * f 2; XTRIM s MAXLEN ~ 0 LIMIT 9")
        .await;
    catch_up(&cluster, &mut import, &mut source).await;
    import.finish(&cluster).await;
    let compare = ["compare", &redis.uri, "--full"];
    assert_eq!(json(&cluster.folder, &compare).await["different"], 0);
    calls(&mut source, "CLIENT UNPAUSE; CONFIG SET min-replicas-to-write 0; PFADD seen c").await;
    assert_eq!(run(&cluster.folder, &compare).await.status.code(), Some(3));
}

#[tokio::test]
async fn under_other_rules_nothing_is_done_twice() {
    let folder = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start(folder.path(), ports(), &[]).await else { return };
    let mut source = redis.connect().await;
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(1, 1)).await.unwrap();
    let mut import = Import::start(&cluster, &[&redis.uri]);
    catch_up(&cluster, &mut import, &mut source).await;
    let before = end_of(&mut source).await;
    calls(&mut source, "INCR queue:count").await;
    catch_up(&cluster, &mut import, &mut source).await;
    drop(import);
    // It has ended before it could say how far it was.
    let mut target = cluster.connect().await.unwrap();
    calls(&mut target, &format!("HSET holdfast:import offset {before} heard_ms 1")).await;
    assert!(run(&cluster.folder, &["colocation", "set", "prefix queue:"]).await.status.success());

    let mut import = Import::start(&cluster, &[&redis.uri]);
    catch_up(&cluster, &mut import, &mut source).await;
    import.finish(&cluster).await;
    assert_eq!(texts(&call(&mut target, &["GET", "queue:count"]).await), ["1"]);
}

#[tokio::test]
async fn a_load_that_was_suspended_leaves_a_cluster_in_use_alone() {
    let folder = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start(folder.path(), ports(), &[]).await else { return };
    let mut source = redis.connect().await;
    call(&mut source, &["EVAL", "for i = 1, 200000 do redis.call('SET', i, i) end", "0"]).await;
    calls(&mut source, "SAVE").await;
    let file = folder.path().join("dump.rdb").display().to_string();
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(1, 1)).await.unwrap();
    let mut target = cluster.connect().await.unwrap();
    let mut suspended = Import::start(&cluster, &[&file]);
    let pid = Pid::from_child(&suspended.0);
    until(&mut target, &["EXISTS", "holdfast:restoring"], "1").await;
    kill_process(pid, Signal::STOP).unwrap();

    calls(&mut source, "DEL 1; SAVE").await;
    let error = refused(&cluster.folder, &["import", &file]).await;
    assert!(error.contains("a part of something else"), "{error}");
    // For so long it would go on without asking.
    tokio::time::sleep(Duration::from_secs(1)).await;
    calls(&mut target, "FLUSHALL; SET own 1").await;
    kill_process(pid, Signal::CONT).unwrap();
    assert!(!suspended.0.wait().unwrap().success());
    assert_eq!(texts(&call(&mut target, &["GET", "own"]).await), ["1"]);
    let keys = call(&mut target, &["DBSIZE"]).await.as_integer().unwrap();
    assert!(keys <= 4001, "{keys}: more than the batches that were half sent");
}

#[tokio::test]
async fn evictions_are_noticed_although_a_restart_has_reset_their_count() {
    let folder = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start(folder.path(), ports(), &[]).await else { return };
    let mut source = redis.connect().await;
    let fill = "for i = 1, 60000 do redis.call('SET', i, i, 'EX', 99999) end";
    call(&mut source, &["EVAL", fill, "0"]).await;
    calls(&mut source, "SAVE").await;
    let file = folder.path().join("dump.rdb").display().to_string();
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(1, 1)).await.unwrap();
    let mut target = cluster.connect().await.unwrap();
    calls(&mut target, "CONFIG SET maxmemory-policy volatile-random maxmemory 4mb").await;
    // More than the next attempt adds.
    for _ in 0..2 {
        let error = refused(&cluster.folder, &["import", &file]).await;
        assert!(error.contains("keys were evicted"), "{error}");
    }
    // Else the replay of the log would count them again.
    json(&cluster.folder, &["backup", "create"]).await;

    let mut import = Import::start(&cluster, &[&file]);
    let pid = Pid::from_child(&import.0);
    until(&mut target, &["EXISTS", "holdfast:restoring"], "1").await;
    while call(&mut target, &["DBSIZE"]).await.as_integer() == Some(1) {}
    kill_process(pid, Signal::STOP).unwrap();
    let node = cluster.node_name(cluster.primary(1).await.unwrap()).await.unwrap();
    let former = cluster.pid(&node);
    cluster.signal(&node, Signal::KILL).unwrap();
    while cluster.pid(&node) == former {
        // Nothing tells when it has ended.
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    kill_process(pid, Signal::CONT).unwrap();
    assert!(!import.0.wait().unwrap().success());
    let errors = std::fs::read_to_string(cluster.folder.join("work/errors")).unwrap();
    assert!(errors.contains("keys are missing"), "{errors}");
}

#[tokio::test]
async fn a_command_that_found_no_room_is_not_skipped_when_the_import_is_repeated() {
    repeat_after_a_failed_command(false).await;
}

#[tokio::test]
async fn a_command_that_failed_is_not_skipped_by_an_import_that_was_killed_before_it_heard() {
    repeat_after_a_failed_command(true).await;
}

async fn repeat_after_a_failed_command(unheard: bool) {
    let folder = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start(folder.path(), ports(), &[]).await else { return };
    let mut source = redis.connect().await;
    calls(&mut source, "CONFIG SET repl-backlog-size 64mb").await;
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(1, 1)).await.unwrap();
    let mut target = cluster.connect().await.unwrap();
    calls(&mut target, "CONFIG SET maxmemory 20mb").await;
    let mut import = Import::start(&cluster, &[&redis.uri]);
    catch_up(&cluster, &mut import, &mut source).await;
    let before = end_of(&mut source).await;
    let bits: String = (1..=30).map(|n| format!("SETBIT bits {} 1; ", n * 32_000_000)).collect();
    calls(&mut source, &format!("MULTI; {bits}EXEC")).await;
    assert!(!import.0.wait().unwrap().success());
    let status = run(&cluster.folder, &["import", "status"]).await;
    assert!(String::from_utf8_lossy(&status.stdout).contains("broken"));
    assert_eq!(status.status.code(), Some(3));

    calls(&mut target, "CONFIG SET maxmemory 900mb").await;
    if unheard {
        calls(
            &mut target,
            &format!("HSET holdfast:import phase following offset {before} heard_ms 1"),
        )
        .await;
    }
    let mut import = Import::start(&cluster, &[&redis.uri]);
    catch_up(&cluster, &mut import, &mut source).await;
    assert_eq!(texts(&call(&mut target, &["BITCOUNT", "bits"]).await), ["30"]);
}

#[tokio::test]
async fn a_live_import_does_not_end_well_with_keys_that_were_evicted() {
    let folder = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start(folder.path(), ports(), &[]).await else { return };
    let mut source = redis.connect().await;
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(1, 1)).await.unwrap();
    let mut target = cluster.connect().await.unwrap();
    let evict = "CONFIG SET maxmemory-policy volatile-random maxmemory 8mb";
    calls(&mut target, evict).await;
    let error = refused(&cluster.folder, &["import", &redis.uri]).await;
    assert!(error.contains("evicts nothing"), "{error}");

    calls(&mut target, "CONFIG SET maxmemory-policy noeviction maxmemory 100mb").await;
    let mut import = Import::start(&cluster, &[&redis.uri]);
    let fill = "for i = 1, 1000 do redis.call('SET', '{a}' .. i, ('x'):rep(9000), 'EX', 99999) end";
    call(&mut source, &["EVAL", fill, "0"]).await;
    catch_up(&cluster, &mut import, &mut source).await;
    // Else the import's own writes may be refused until enough is evicted.
    let pid = Pid::from_child(&import.0);
    kill_process(pid, Signal::STOP).unwrap();
    calls(&mut target, evict).await;
    while call(&mut target, &["DBSIZE"]).await.as_integer() >= Some(1000) {
        call(&mut target, &["SET", "{a}1", "x"]).await;
    }
    calls(&mut target, "CONFIG SET maxmemory 100mb").await;
    kill_process(pid, Signal::CONT).unwrap();
    // So that the counts are equal.
    call(&mut source, &["EVAL", "for i = 1, 1000 do redis.call('APPEND', '{a}' .. i, 1) end", "0"])
        .await;
    let error = refused(&cluster.folder, &["import", "finish"]).await;
    assert!(error.contains("keys were evicted"), "{error}");
}

#[tokio::test]
async fn what_a_database_refuses_does_not_go_into_another_one() {
    let folder = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start(folder.path(), ports(), &[]).await else { return };
    let mut source = redis.connect().await;
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(1, 1)).await.unwrap();
    let mut target = cluster.connect().await.unwrap();
    let mut import = Import::start(&cluster, &[&redis.uri]);
    catch_up(&cluster, &mut import, &mut source).await;
    calls(&mut target, "ACL SETUSER default -select").await;
    calls(&mut source, "MULTI; SET a 1; SELECT 7; SET b 1; EXEC").await;
    assert!(!import.0.wait().unwrap().success());
    assert_eq!(texts(&call(&mut target, &["EXISTS", "b"]).await), ["0"]);
}

#[tokio::test]
async fn a_failover_of_the_source_does_not_choose_the_import_but_wait_counts_it() {
    let folder = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start(folder.path(), ports(), &[]).await else { return };
    let mut source = redis.connect().await;
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(1, 1)).await.unwrap();
    let mut import = Import::start(&cluster, &[&redis.uri]);
    reach(&cluster, &mut import, 0).await;
    // First while nothing has been sent yet.
    for _ in 0..2 {
        calls(&mut source, "FAILOVER TIMEOUT 2500").await;
        // It waits for the end of the failover.
        let written =
            tokio::time::timeout(Duration::from_secs(60), source.call(&["SET", "a", "1"])).await;
        assert!(!written.expect("the source waits for the import").unwrap().is_error());
        assert_eq!(texts(&call(&mut source, &["WAIT", "1", "0"]).await), ["1"]);
        calls(&mut source, "SET b 1").await;
        catch_up(&cluster, &mut import, &mut source).await;
    }
    import.finish(&cluster).await;
}

#[tokio::test]
async fn an_interrupted_finish_does_not_cut_over_later() {
    let folder = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start(folder.path(), ports(), &[]).await else { return };
    let mut source = redis.connect().await;
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(1, 1)).await.unwrap();
    let mut target = cluster.connect().await.unwrap();
    let mut import = Import::start(&cluster, &[&redis.uri]);
    reach(&cluster, &mut import, 0).await;
    kill_process(Pid::from_child(&import.0), Signal::STOP).unwrap();
    let mut finish = Import(command(&cluster.folder, &["import", "finish"]).spawn().unwrap());
    let is_wanted = ["HEXISTS", "holdfast:import", "finish"];
    until(&mut target, &is_wanted, "1").await;
    kill_process(Pid::from_child(&finish.0), Signal::INT).unwrap();
    assert!(!finish.0.wait().unwrap().success());
    assert_eq!(texts(&call(&mut target, &is_wanted).await), ["0"]);

    kill_process(Pid::from_child(&import.0), Signal::CONT).unwrap();
    calls(&mut source, "SET later 1").await;
    until(&mut target, &["EXISTS", "later"], "1").await;
    import.finish(&cluster).await;
}

#[tokio::test]
async fn a_new_snapshot_takes_the_place_of_the_libraries_of_the_former() {
    let folder = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start(folder.path(), ports(), &[]).await else { return };
    let mut source = redis.connect().await;
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(1, 1)).await.unwrap();
    let mut target = cluster.connect().await.unwrap();
    let load = |library: &str, function: &str| {
        format!(
            "FUNCTION LOAD #!lua\tname={library}\nredis.register_function('{function}',function()return\t'{library}'end)"
        )
    };
    calls(&mut target, &load("own", "g")).await;
    calls(&mut source, &load("v1", "f")).await;
    let mut import = Import::start(&cluster, &[&redis.uri]);
    reach(&cluster, &mut import, 0).await;
    // Under another history the source sends a snapshot.
    let anew = "REPLICAOF 127.0.0.1 1; REPLICAOF NO ONE; ".repeat(2);
    kill_process(Pid::from_child(&import.0), Signal::STOP).unwrap();
    calls(&mut source, &format!("{anew}FUNCTION FLUSH; {}; SET a 1", load("v2", "f"))).await;
    kill_process(Pid::from_child(&import.0), Signal::CONT).unwrap();
    until(&mut target, &["EXISTS", "a"], "1").await;
    catch_up(&cluster, &mut import, &mut source).await;
    import.finish(&cluster).await;
    assert_eq!(texts(&call(&mut target, &["FCALL", "f", "0"]).await), ["v2"]);
    assert_eq!(texts(&call(&mut target, &["FCALL", "g", "0"]).await), ["own"]);
}

#[tokio::test]
async fn a_server_without_psync_is_copied_key_by_key() {
    let folder = tempfile::tempdir().unwrap();
    let without = ["--rename-command", "PSYNC", ""];
    let Some(redis) = Redis::start(folder.path(), ports(), &without).await else { return };
    let mut source = redis.connect().await;
    populate(&mut source).await;
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(2, 1)).await.unwrap();
    let error = refused(&cluster.folder, &["import", &redis.uri]).await;
    assert!(error.contains("--scan"), "{error}");
    let error = refused(&cluster.folder, &["import", &redis.uri, "--scan"]).await;
    assert!(error.contains("notify-keyspace-events"), "{error}");
    calls(&mut source, "CONFIG SET notify-keyspace-events EA; CONFIG SET rdbcompression no").await;
    // These have to go in pieces.
    calls(&mut source, "SETRANGE long 9500000 x; COPY long dated; EXPIRE dated 9000").await;
    calls(&mut cluster.connect().await.unwrap(), "CONFIG SET proto-max-bulk-len 9mb").await;
    let mut import = Import::start(&cluster, &[&redis.uri, "--scan"]);
    reach(&cluster, &mut import, 0).await;
    // Nobody hears of this one.
    calls(&mut source, "MULTI; CLIENT KILL TYPE pubsub; DEL small; EXEC").await;
    until(&mut cluster.connect().await.unwrap(), &["TYPE", "small"], "none").await;
    reach(&cluster, &mut import, 0).await;
    for round in 0..100 {
        write(&mut source, round).await;
    }
    assert!(import.finish(&cluster).await.contains("not exact"));
    json(&cluster.folder, &["compare", &redis.uri, "--full"]).await;
}

/// Two primaries, which have the tags `b` and `a`, and a replica of the first.
async fn redis_cluster(folder: &std::path::Path) -> Option<Vec<(Redis, Connection)>> {
    let (first, mut nodes) = (ports(), Vec::new());
    for port in [first, first + 2, first + 4] {
        let (folder, bus) = (folder.join(port.to_string()), (port + 1).to_string());
        std::fs::create_dir(&folder).unwrap();
        let options = ["--cluster-enabled", "yes", "--cluster-port", &bus];
        let redis = Redis::start(&folder, port, &options).await?;
        let mut node = redis.connect().await;
        calls(&mut node, "CONFIG SET repl-diskless-sync-delay 0").await;
        // Equal epochs would be settled at some time during the failover.
        calls(&mut node, &format!("CLUSTER SET-CONFIG-EPOCH {port}")).await;
        for other in (first..port).step_by(2) {
            calls(&mut node, &format!("CLUSTER MEET 127.0.0.1 {other} {}", other + 1)).await;
        }
        nodes.push((redis, node));
    }
    calls(&mut nodes[0].1, "CLUSTER ADDSLOTSRANGE 0 8191").await;
    calls(&mut nodes[1].1, "CLUSTER ADDSLOTSRANGE 8192 16383").await;
    for (_, node) in &mut nodes {
        until(node, &["CLUSTER", "INFO"], "cluster_state:ok").await;
    }
    let primary = texts(&call(&mut nodes[0].1, &["CLUSTER", "MYID"]).await).remove(0);
    call(&mut nodes[2].1, &["CLUSTER", "REPLICATE", &primary]).await;
    until(&mut nodes[2].1, &["INFO"], "master_link_status:up").await;
    Some(nodes)
}

#[tokio::test]
async fn a_redis_cluster_is_followed_through_a_failover() {
    let folder = tempfile::tempdir().unwrap();
    let Some(mut nodes) = redis_cluster(folder.path()).await else { return };
    let ((doomed, mut first), (seed, mut second), (_heir, mut replica)) =
        (nodes.remove(0), nodes.remove(0), nodes.remove(0));
    calls(&mut first, "INCR {b}count; SET {b}kept 1 EX 10000").await;
    calls(&mut second, "SET {a}flushed 1").await;
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(3, 1)).await.unwrap();

    let id = texts(&call(&mut second, &["CLUSTER", "MYID"]).await).remove(0);
    calls(&mut first, &format!("CLUSTER SETSLOT 7 MIGRATING {id}")).await;
    let error = refused(&cluster.folder, &["import", &seed.uri]).await;
    assert!(error.contains("are moving"), "{error}");
    calls(&mut first, "CLUSTER SETSLOT 7 STABLE").await;

    let mut import = Import::start(&cluster, &[&seed.uri]);
    reach(&cluster, &mut import, 0).await;
    calls(&mut second, "FLUSHALL; RPUSH {a}list 1 2").await;
    calls(&mut first, "INCR {b}count; WAIT 2 0").await;
    drop(doomed);
    calls(&mut replica, "CLUSTER FAILOVER TAKEOVER").await;
    calls(&mut replica, "INCR {b}count").await;
    let mut target = cluster.connect().await.unwrap();
    until(&mut target, &["GET", "{b}count"], "3").await;
    reach(&cluster, &mut import, 0).await;
    calls(&mut second, "RPOPLPUSH {a}list {a}other").await;
    assert!(import.finish(&cluster).await.contains("4 keys there, 4 here"));
    assert_eq!(json(&cluster.folder, &["compare", &seed.uri, "--full"]).await["keys"], 4);
    let mut there = texts(&call(&mut target, &["KEYS", "*"]).await);
    there.sort();
    assert_eq!(there, ["{a}list", "{a}other", "{b}count", "{b}kept"]);
}

async fn keys_outlive_a_source_that_restarts_empty(how: &[&str]) {
    let (folder, port) = (tempfile::tempdir().unwrap(), ports());
    let settings = ["--notify-keyspace-events", "EA", "--repl-diskless-sync-delay", "0"];
    let Some(redis) = Redis::start(folder.path(), port, &settings).await else { return };
    calls(&mut redis.connect().await, "SET only-here 1").await;
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(1, 1)).await.unwrap();
    let (mut target, uri) = (cluster.connect().await.unwrap(), redis.uri.clone());
    let words = [&[uri.as_str()], how].concat();
    let mut import = Import::start(&cluster, &words);
    reach(&cluster, &mut import, 0).await;

    let pid = Pid::from_child(&import.0);
    kill_process(pid, Signal::STOP).unwrap();
    drop(redis);
    let _empty = Redis::start(folder.path(), port, &settings).await.unwrap();
    kill_process(pid, Signal::CONT).unwrap();
    soon("the import notices the restart", async || {
        assert_eq!(texts(&call(&mut target, &["EXISTS", "only-here"]).await), ["1"]);
        let errors = std::fs::read_to_string(cluster.folder.join("work/errors")).unwrap();
        errors.contains("has restarted")
    })
    .await;
    drop(import);
    let error = refused(&cluster.folder, &[&["import"], &words[..]].concat()).await;
    assert!(error.contains("--without-source"), "{error}");

    // Spares the wait for what that process might have had under way.
    calls(&mut target, "HSET holdfast:import heard_ms 1").await;
    json(&cluster.folder, &["import", "finish", "--without-source"]).await;
    assert_eq!(texts(&call(&mut target, &["KEYS", "*"]).await), ["only-here"]);
}

#[tokio::test]
async fn a_source_that_restarts_empty_does_not_empty_the_cluster() {
    keys_outlive_a_source_that_restarts_empty(&[]).await;
}

#[tokio::test]
async fn a_scanned_source_that_restarts_empty_does_not_empty_the_cluster() {
    keys_outlive_a_source_that_restarts_empty(&["--scan"]).await;
}
