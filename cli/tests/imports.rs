//! Data of a stock server: from its file, and from the server itself while it is written to.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::{command, json, options, ports, refused, run};
use crate::content::{Redis, call, content, populate, texts};
use holdfast_chaos_tests::harness::Cluster;
use holdfast_cli::client::Connection;
use rustix::process::Signal;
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

/// A live import in a process of its own.
struct Import(Child);

impl Import {
    fn start(cluster: &Cluster, uri: &str) -> Self {
        let folder = cluster.folder.join("work");
        std::fs::create_dir_all(&folder).unwrap();
        let path = folder.join("errors");
        let errors = std::fs::File::options().create(true).append(true).open(path).unwrap();
        let work_dir = folder.to_str().unwrap();
        let mut command = command(&cluster.folder, &["import", uri, "--work-dir", work_dir]);
        let command = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(errors);
        Self(command.spawn().unwrap())
    }

    fn kill(mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

/// Where the source's stream ends now.
async fn end_of(source: &mut Connection) -> u64 {
    let info = texts(&call(source, &["INFO", "replication"]).await).remove(0);
    let offset = info.lines().find_map(|line| line.strip_prefix("master_repl_offset:"));
    offset.unwrap().trim().parse().unwrap()
}

/// Waits until the import has everything that was written so far.
async fn catch_up(cluster: &Cluster, import: &mut Import, source: &mut Connection) {
    let end = end_of(source).await;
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
        call(source, &["FLUSHDB"]).await;
    }
}

#[tokio::test]
async fn a_running_server_is_followed_exactly_whatever_breaks() {
    let folder = tempfile::tempdir().unwrap();
    let Some(redis) = Redis::start(folder.path(), ports(), &[]).await else { return };
    let mut source = redis.connect().await;
    populate(&mut source).await;
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(2, 1)).await.unwrap();
    let mut import = Import::start(&cluster, &redis.uri);
    for round in 0..100 {
        write(&mut source, round).await;
    }
    catch_up(&cluster, &mut import, &mut source).await;
    for round in 100..400 {
        match round {
            // The source's side breaks, then the cluster's, then the import itself.
            150 | 200 => drop(call(&mut source, &["CLIENT", "KILL", "TYPE", "replica"]).await),
            250 => cluster.signal("proxy-1", Signal::KILL).unwrap(),
            300 => {
                import.kill();
                import = Import::start(&cluster, &redis.uri);
            }
            _ => {}
        }
        write(&mut source, round).await;
    }
    catch_up(&cluster, &mut import, &mut source).await;
    json(&cluster.folder, &["compare", &redis.uri, "--full"]).await;

    let finished = json(&cluster.folder, &["import", "finish"]).await;
    assert_eq!(finished["finished"], true);
    assert!(import.0.wait().unwrap().success());
    let mut target = cluster.connect().await.unwrap();
    let (here, there) = (content(&mut target).await, content(&mut source).await);
    assert_eq!(here.keys().collect::<Vec<_>>(), there.keys().collect::<Vec<_>>());
    assert!(here == there, "an expiry or a value is different");
    assert_eq!(texts(&call(&mut target, &["FCALL", "answer", "0"]).await), ["42"]);
}
