//! Whole clusters of real processes: what a user sees first, and what must never go wrong.

use crate::clusters::{HOLDFAST, options, run, soon};
use holdfast_chaos_tests::failover::{self, FailoverOptions};
use holdfast_chaos_tests::harness::{Cluster, ClusterOptions};
use holdfast_cli::client::Connection;
use holdfast_proto::resp::reply::Value;
use std::process::Command;
use std::time::Duration;

async fn text(connection: &mut Connection, words: &[&str]) -> String {
    match connection.call(words).await.expect("the connection lives") {
        Value::Simple(text) | Value::Bulk(text) | Value::Error(text) => {
            String::from_utf8_lossy(&text).into_owned()
        }
        Value::Integer(number) => number.to_string(),
        other => format!("{other:?}"),
    }
}

#[tokio::test]
async fn writes_survive_kills_of_primaries_exactly_once() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(2, 3)).await.unwrap();
    let options = FailoverOptions {
        kills: 4,
        planned: false,
        writers: 4,
        blocked: true,
        pause: Duration::from_millis(200),
    };
    let report = failover::run(&cluster, &options).await.unwrap();
    assert_eq!((report.errors, report.lost, report.doubled), (0, 0, 0), "{report:?}");
    assert!(report.writes > 100 && report.popped > 0 && report.transactions > 0, "{report:?}");
}

#[tokio::test]
async fn planned_failovers_are_invisible() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    let options = FailoverOptions {
        kills: 4,
        planned: true,
        writers: 4,
        blocked: false,
        pause: Duration::from_millis(200),
    };
    let report = failover::run(&cluster, &options).await.unwrap();
    assert_eq!((report.errors, report.lost, report.doubled), (0, 0, 0), "{report:?}");
}

#[tokio::test]
async fn everything_acknowledged_survives_a_kill_of_all_processes() {
    for mode in ["aof-always", "aof-everysec"] {
        let folder = tempfile::tempdir().unwrap();
        let options = ClusterOptions { persistence: mode.to_owned(), ..options(2, 3) };
        let cluster = Cluster::start(folder.path(), &options).await.unwrap();
        let mut client = cluster.connect().await.unwrap();
        for key in 0..500 {
            let reply = text(&mut client, &["SET", &format!("key:{key}"), &key.to_string()]).await;
            assert_eq!(reply, "OK");
        }
        drop(client);
        cluster.kill_all();
        let cluster = Cluster::start(folder.path(), &options).await.unwrap();
        let mut client = cluster.connect().await.unwrap();
        for key in 0..500 {
            let reply = text(&mut client, &["GET", &format!("key:{key}")]).await;
            assert_eq!(reply, key.to_string(), "key:{key} in {mode}");
        }
    }
}

#[tokio::test]
async fn redis_cli_works_through_tls() {
    if Command::new("redis-cli").arg("--version").output().is_err() {
        eprintln!("skipped: redis-cli is not installed");
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let options = ClusterOptions { persistence: "none".to_owned(), ..options(2, 3) };
    let cluster = Cluster::start(folder.path(), &options).await.unwrap();
    let uri = cluster.uri().to_owned();
    let ca = cluster.ca_cert().to_owned();
    let run = move |words: &[&str]| {
        let output = Command::new("redis-cli")
            .args(["-u", &uri, "--cacert"])
            .arg(&ca)
            .arg("--no-auth-warning")
            .args(words)
            .output()
            .unwrap();
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    };
    let replies = tokio::task::spawn_blocking(move || {
        [
            run(&["SET", "a", "1"]),
            run(&["INCR", "a"]),
            run(&["MSET", "x", "1", "y", "2", "z", "3"]),
            run(&["MGET", "x", "y", "z"]),
            run(&["DBSIZE"]),
            run(&["NOSUCH", "thing"]),
            run(&["-3", "HSET", "h", "f", "v"]),
        ]
    })
    .await
    .unwrap();
    assert_eq!(replies[..2], ["OK", "2"]);
    assert_eq!(replies[2..5], ["OK", "1\n2\n3", "4"]);
    assert!(replies[5].starts_with("ERR unknown command 'NOSUCH'"), "{}", replies[5]);
    assert_eq!(replies[6], "1");
}

#[tokio::test]
async fn processes_tell_systemd_and_meet_at_local_sockets() {
    let folder = tempfile::tempdir().unwrap();
    let name = folder.path().join("notify");
    let systemd = tokio::net::UnixDatagram::bind(&name).unwrap();
    let variables = [("NOTIFY_SOCKET", name.to_str().unwrap())];
    let cluster = Cluster::start_in(folder.path(), &crate::clusters::options(1, 3), &variables)
        .await
        .unwrap();
    // Three sentinels, three nodes and a proxy.
    for _ in 0..7 {
        let mut said = [0; 7];
        tokio::time::timeout(Duration::from_secs(60), systemd.recv(&mut said))
            .await
            .unwrap()
            .unwrap();
        assert_eq!(&said, b"READY=1");
    }
    cluster.connect().await.unwrap().call(&["SET", "k", "v"]).await.unwrap();
    let own = format!("{}/sockets/", cluster.folder.file_name().unwrap().display());
    let sockets = std::fs::read_to_string("/proc/net/unix").unwrap();
    assert!(sockets.matches(&own).count() > 6, "only the listeners are there: {sockets}");
}

#[tokio::test]
async fn every_copy_frees_what_was_flushed() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &crate::clusters::options(1, 3)).await.unwrap();
    let holds_it = |node| {
        let statm =
            std::fs::read_to_string(format!("/proc/{}/statm", cluster.pid(node).unwrap())).unwrap();
        statm.split(' ').nth(1).unwrap().parse::<usize>().unwrap() * rustix::param::page_size()
            > 150_000_000
    };
    let mut client = cluster.connect().await.unwrap();
    // The result of BITOP is written, whereas zeros may take no memory.
    client.call(&["SETRANGE", "k", "160000000", "x"]).await.unwrap();
    for (command, expected) in [(&["BITOP", "NOT", "k", "k"][..], true), (&["FLUSHALL"], false)] {
        client.call(command).await.unwrap();
        let began = std::time::Instant::now();
        while ["node-1", "node-2", "node-3"].map(holds_it) != [expected; 3] {
            assert!(began.elapsed() < Duration::from_secs(60), "after {command:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

#[tokio::test]
async fn doctor_tells_of_a_long_pause_and_of_a_restore_that_was_cut_off() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    let signs = ["writes are paused", "are clients paused", "has not finished"];
    let mut found_after = async |words: &[&str]| {
        assert!(["OK", "0", "1"].contains(&&*text(&mut client, words).await));
        let said = String::from_utf8(run(&cluster.folder, &["doctor"]).await.stdout).unwrap();
        signs.map(|sign| said.contains(sign))
    };
    assert_eq!(found_after(&["SET", "key", "1"]).await, [false; 3]);
    assert_eq!(found_after(&["CLIENT", "PAUSE", "999999", "WRITE"]).await, [true, false, false]);
    assert_eq!(found_after(&["CLIENT", "PAUSE", "999999", "ALL"]).await, [false, true, false]);
    assert_eq!(found_after(&["CLIENT", "UNPAUSE"]).await, [false; 3]);
    for (phase, is_told) in [("broken", true), ("finished", false)] {
        let found = found_after(&["HSET", "holdfast:import", "phase", phase]).await;
        assert_eq!(found, [false, false, is_told]);
    }
    for (value, is_told) in [("a client's", false), ("backup; run 0123456789abcdef", true)] {
        let found = found_after(&["SET", "holdfast:restoring", value]).await;
        assert_eq!(found, [false, false, is_told]);
    }
}

#[tokio::test]
async fn processes_are_started_again_whatever_became_of_their_program_and_logs() {
    use std::os::unix::fs::{PermissionsExt as _, symlink};
    let root = tempfile::tempdir().unwrap();
    let [data, link, new, mark] =
        ["data", "holdfast", "new", "mark"].map(|it| root.path().join(it));
    let script = format!("#!/bin/sh\ntouch {}\nexec {HOLDFAST} \"$@\"\n", mark.display());
    std::fs::write(&new, script).unwrap();
    std::fs::set_permissions(&new, std::fs::Permissions::from_mode(0o700)).unwrap();
    symlink(HOLDFAST, &link).unwrap();
    let options = ClusterOptions { binary: link.clone(), ..options(1, 1) };
    let cluster = Cluster::start(&data, &options).await.unwrap();
    let restart = async |what| {
        let old = cluster.pid("proxy-1").unwrap();
        cluster.signal("proxy-1", rustix::process::Signal::KILL).unwrap();
        let is_new = || cluster.pid("proxy-1").is_some_and(|pid| pid != old);
        soon(what, async || is_new() && cluster.access().is_serving().await).await;
    };

    std::fs::remove_file(&link).unwrap();
    symlink(&new, &link).unwrap();
    std::fs::remove_dir_all(data.join("logs")).unwrap();
    restart("with a new build, and no folder for logs").await;
    assert!(mark.exists() && data.join("logs/proxy-1.log").exists());

    std::fs::remove_file(&link).unwrap();
    std::fs::remove_dir_all(data.join("logs")).unwrap();
    std::fs::write(data.join("logs"), "").unwrap();
    restart("with no program, and no place for logs").await;
}
