//! Clients' keys that are named like those with which restores and imports mark their work.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::{json, options, ports, run, soon};
use crate::content::{Redis, call, calls, content};
use crate::imports::{Import, catch_up};
use holdfast_chaos_tests::harness::Cluster;
use holdfast_cli::client::Connection;

const NAMES: [&str; 7] = [
    "holdfast:important",
    "holdfast:import",
    "holdfast:import:users",
    "holdfast:import:1",
    "holdfast:import:journal",
    "holdfast:import:{0}",
    "holdfast:restoring",
];

/// Appends to a list of each name, in two databases.
async fn write(client: &mut Connection) {
    for database in ["1", "0"] {
        call(client, &["SELECT", database]).await;
        for name in NAMES {
            call(client, &["RPUSH", name, database]).await;
        }
    }
}

#[tokio::test]
async fn any_name_survives_a_restore() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(2, 1)).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    write(&mut client).await;
    let before = content(&mut client).await;
    let backup = json(&cluster.folder, &["backup", "create"]).await;
    let status = json(&cluster.folder, &["status"]).await;
    let [backup, id] = [&backup["id"], &status["cluster_id"]].map(|it| it.as_str().unwrap());
    for how in [&[][..], &["--only", "holdfast:*"], &["--replace", id]] {
        if !how.contains(&"--replace") {
            call(&mut client, &["FLUSHALL"]).await;
        }
        let restored = json(&cluster.folder, &[&["restore", backup], how].concat()).await;
        assert_eq!(restored["keys"], before.len(), "{how:?}");
        assert_eq!(content(&mut client).await, before, "{how:?}");
    }
}

#[tokio::test]
async fn any_name_survives_an_import_and_is_compared() {
    let folder = tempfile::tempdir().unwrap();
    let settings = ["--notify-keyspace-events", "EA", "--repl-diskless-sync-delay", "0"];
    let Some(redis) = Redis::start(folder.path(), ports(), &settings).await else { return };
    let mut source = redis.connect().await;
    write(&mut source).await;
    call(&mut source, &["SAVE"]).await;
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(2, 1)).await.unwrap();
    let mut target = cluster.connect().await.unwrap();
    let compare = ["compare", &redis.uri, "--full"];

    json(&cluster.folder, &["import", folder.path().join("dump.rdb").to_str().unwrap()]).await;
    assert_eq!(content(&mut target).await, content(&mut source).await);
    assert_eq!(json(&cluster.folder, &compare).await["keys"], 2 * NAMES.len());

    let mut backups = Vec::new();
    for how in [&[][..], &["--scan"]] {
        call(&mut target, &["FLUSHALL"]).await;
        let mut import = Import::start(&cluster, &[&[redis.uri.as_str()], how].concat());
        let follows = async || {
            let status = run(&cluster.folder, &["import", "status"]).await;
            String::from_utf8_lossy(&status.stdout).contains("following")
        };
        soon("the import follows", follows).await;
        write(&mut source).await;
        if how.is_empty() {
            catch_up(&cluster, &mut import, &mut source).await;
            let backup = json(&cluster.folder, &["backup", "create"]).await;
            backups.push((backup, content(&mut source).await));
        }
        assert_eq!(json(&cluster.folder, &compare).await["different"], 0);
        import.finish(&cluster).await;
        calls(&mut source, "CLIENT UNPAUSE; CONFIG SET min-replicas-to-write 0").await;
        assert_eq!(content(&mut target).await, content(&mut source).await, "{how:?}");
    }

    // One that was made during the import has the clients' keys, and none of the import's.
    let (backup, then) = backups.remove(0);
    call(&mut target, &["FLUSHALL"]).await;
    json(&cluster.folder, &["restore", backup["id"].as_str().unwrap()]).await;
    assert_eq!(content(&mut target).await, then);
}
