//! What an import finds out before it begins, and what it brings besides keys.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::{json, options, ports, refused, run, soon};
use crate::content::{Redis, call, calls, content, populate, texts, until};
use crate::imports::{Import, catch_up, reach};
use holdfast_chaos_tests::harness::Cluster;
use holdfast_cli::client::Connection;
use serde_json::Value;
use std::fs;

/// The obstacles and the notes of `import --check`.
async fn check(cluster: &Cluster, words: &[&str]) -> (Vec<String>, String) {
    let output = run(&cluster.folder, &[&["import", "--check"], words].concat()).await;
    let found: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    let list = |name: &str| -> Vec<String> { serde_json::from_value(found[name].clone()).unwrap() };
    assert_eq!(output.status.code(), Some(if list("obstacles").is_empty() { 0 } else { 3 }));
    (list("obstacles"), list("notes").join("\n"))
}

pub(crate) fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in: {text}");
    }
}

async fn order(cluster: &Cluster, line: &str) {
    let output = run(&cluster.folder, &line.split(' ').collect::<Vec<_>>()).await;
    assert!(output.status.success(), "{line}: {output:?}");
}

async fn log_in(cluster: &Cluster, user: &str, password: &str) -> Option<Connection> {
    let mut client = cluster.connect().await.unwrap();
    client.call(&["AUTH", user, password]).await.unwrap().is_ok().then_some(client)
}

#[tokio::test]
async fn all_obstacles_come_at_once_and_their_cures_lead_to_an_import() {
    let folder = tempfile::tempdir().unwrap();
    let settings = ["--databases", "32", "--repl-diskless-sync-delay", "0"];
    let Some(redis) = Redis::start(folder.path(), ports(), &settings).await else { return };
    let mut source = redis.connect().await;
    calls(&mut source, "SETRANGE large 9000000 x; SELECT 20; SET late 1").await;
    calls(&mut source, "CONFIG SET maxmemory-policy volatile-lru slowlog-max-len 7 timeout 900")
        .await;
    calls(
        &mut source,
        "ACL SETUSER app on >secret ~app:* +get +set; ACL SETUSER open on nopass +@all",
    )
    .await;
    calls(&mut source, "ACL SETUSER both on >theirs; CONFIG SET requirepass old").await;
    let uri = redis.uri.replace("//", "//:old@");
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(2, 1)).await.unwrap();
    let mut target = cluster.connect().await.unwrap();
    calls(
        &mut target,
        "SET own 1; ACL SETUSER both on >ours; CONFIG SET maxmemory 8mb timeout 800",
    )
    .await;

    assert_has(
        &check(&cluster, &[&redis.uri]).await.0.join(" "),
        &["USER:PASSWORD", "must be empty"],
    );
    calls(&mut source, "ACL SETUSER weak on >w ~* +@all -psync -client|pause").await;
    let weak = check(&cluster, &[&redis.uri.replace("//", "//weak:w@")]).await.0.join(" ");
    assert_has(&weak, &["+psync", "+client|pause"]);
    let (obstacles, notes) = check(&cluster, &[&uri]).await;
    assert_eq!(obstacles.len(), 3, "{obstacles:?}");
    assert_has(&obstacles.join(" "), &["plan set --databases 21", "resize --memory", "FLUSHALL"]);
    assert_has(&notes, &["maxmemory-policy=volatile-lru", "timeout stays 800", "--user open"]);
    assert_has(&refused(&cluster.folder, &["import", &uri]).await, &[&obstacles[0], &obstacles[2]]);
    assert!(log_in(&cluster, "app", "secret").await.is_none());

    order(&cluster, "plan set --databases 21").await;
    calls(&mut target, "FLUSHALL; CONFIG SET maxmemory 200mb").await;
    assert_eq!(check(&cluster, &[&uri]).await.0, [""; 0]);
    let mut import = Import::start(&cluster, &[&uri]);
    reach(&cluster, &mut import, 0).await;
    calls(&mut source, "INCR late").await;
    catch_up(&cluster, &mut import, &mut source).await;
    assert_has(&import.finish(&cluster).await, &["min-replicas-to-write 0"]);

    assert_eq!(json(&cluster.folder, &["compare", &uri, "--full"]).await["keys"], 2);
    until(&mut target, &["CONFIG", "GET", "maxmemory-policy"], "volatile-lru").await;
    for (name, value) in [("slowlog-max-len", "7"), ("timeout", "800"), ("databases", "21")] {
        assert_eq!(texts(&call(&mut target, &["CONFIG", "GET", name]).await), [name, value]);
    }
    let mut app = log_in(&cluster, "app", "secret").await.unwrap();
    calls(&mut app, "SET app:1 1").await;
    assert!(app.call(&["GET", "large"]).await.unwrap().is_error());
    for (user, password, gets_in) in [
        ("default", "old", true),
        ("both", "ours", true),
        ("both", "theirs", false),
        ("open", "", false),
    ] {
        assert_eq!(log_in(&cluster, user, password).await.is_some(), gets_in, "{user} {password}");
    }
    // As after the minute for which writes only wait.
    calls(&mut source, "CLIENT UNPAUSE").await;
    assert_has(&format!("{:?}", source.call(&["INCR", "late"]).await), &["NOREPLICAS"]);

    // The added databases are in new shards and in backups, and outlast a restart.
    order(&cluster, "parameters set max-databases=0").await;
    order(&cluster, "shard add").await;
    let mut backup = Value::Null;
    soon("the backup after the resharding makes way", async || {
        let made = run(&cluster.folder, &["backup", "create"]).await;
        backup = serde_json::from_slice(&made.stdout).unwrap_or_default();
        made.status.success()
    })
    .await;
    let options = cluster.options().clone();
    let cluster = Cluster::start(&cluster.kill_all(), &options).await.unwrap();
    let mut target = cluster.connect().await.unwrap();
    calls(&mut target, "SELECT 20").await;
    assert_eq!(texts(&call(&mut target, &["GETDEL", "late"]).await), ["2"]);
    json(&cluster.folder, &["restore", backup["id"].as_str().unwrap(), "--only", "late"]).await;
    assert_eq!(texts(&call(&mut target, &["GET", "late"]).await), ["2"]);
}

#[tokio::test]
async fn users_and_settings_come_from_files_as_they_were_copied_off_a_server() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).display().to_string();
    fs::create_dir(path("conf.d")).unwrap();
    for (name, text) in [
        ("dump.rdb", "REDIS0017\0\x01k\x01v"),
        (
            "redis.conf",
            "\u{feff}# Don't\r\n  MAXMEMORY-POLICY \"allkeys-lfu\"\r\nrename-command KEYS \"\"\r\n\
             masterauth hidden\r\nsave 60 1\r\ninclude /etc/nowhere/conf.d/*.conf\r\naclfile /etc/nowhere/users.acl\r\n\
             client-output-buffer-limit normal 1gb 0 0\r\nclient-output-buffer-limit pubsub 1mb 0 0\r\n",
        ),
        ("conf.d/a.conf", "hash-max-ziplist-entries 9\nzset-max-listpack-entries 99999\n"),
        (
            "users.acl",
            "user default on >weak ~* +@read\n\nuser app on >secret ~* alldbs +get +keys +json.get (~b +set +vadd +keys)\nuser fenced on >x ~* +@all db=1\n",
        ),
    ] {
        let end: &[u8] = if name == "dump.rdb" { b"\xff\0\0\0\0\0\0\0\0" } else { b"" };
        fs::write(path(name), [text.as_bytes(), end].concat()).unwrap();
    }
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(1, 1)).await.unwrap();
    let words = [&path("dump.rdb"), "--source-config", &path("redis.conf")];
    let (_, notes) = check(&cluster, &words).await;
    let left = ["-keys", "save=60 1", "entries=99999", "+json.get", "db=1", "is restricted"];
    assert_has(&notes, &left);
    assert!(!notes.contains("hidden"), "{notes}");

    json(&cluster.folder, &[&["import"], &words[..]].concat()).await;
    let mut target = cluster.connect().await.unwrap();
    until(&mut target, &["CONFIG", "GET", "*"], "maxmemory-policy allkeys-lfu").await;
    let settings = texts(&call(&mut target, &["CONFIG", "GET", "*"]).await).join(" ");
    assert_has(&settings, &["listpack-entries 9 ", "normal 1073741824 0 0", "pubsub 1048576 0 0"]);
    let mut app = log_in(&cluster, "app", "secret").await.unwrap();
    assert_eq!(texts(&call(&mut app, &["GET", "k"]).await), ["v"]);
    calls(&mut app, "SET b 1").await;
    assert!(app.call(&["KEYS", "*"]).await.unwrap().is_error());
    assert!(log_in(&cluster, "default", "weak").await.is_none());
    assert!(log_in(&cluster, "fenced", "x").await.is_none());

    fs::remove_file(path("users.acl")).unwrap();
    assert_has(&check(&cluster, &words).await.0.join(" "), &["--source-acl"]);
}

/// Only Redis 8.8 has both types: `.ci/newer-servers`.
#[tokio::test]
async fn keys_of_other_types_are_named_or_skipped() {
    let folder = tempfile::tempdir().unwrap();
    let settings = ["--notify-keyspace-events", "EA", "--repl-diskless-sync-delay", "0"];
    let Some(redis) = Redis::start(folder.path(), ports(), &settings).await else { return };
    let mut source = redis.connect().await;
    if source
        .call(&["ARSET", "array", "0", "1", "2.5", "a", &"long".repeat(20)])
        .await
        .unwrap()
        .is_error()
    {
        return eprintln!("skipped: this server has no arrays");
    }
    calls(&mut source, "ARINSERT ring 7; VADD vectors VALUES 2 1 0 a; SET plain 1; SAVE").await;
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(1, 1)).await.unwrap();
    let mut target = cluster.connect().await.unwrap();
    let file = folder.path().join("dump.rdb").display().to_string();
    for way in [&[&*file][..], &[&redis.uri], &[&redis.uri, "--scan"]] {
        let error = refused(&cluster.folder, &[&["import"], way].concat()).await;
        assert_has(&error, &["array", "\"vectors\" in database 0", "--skip-unsupported"]);
        let words = [way, &["--skip-unsupported"]].concat();
        if way[0] == file {
            json(&cluster.folder, &[&["import"], &words[..]].concat()).await;
        } else {
            let mut import = Import::start(&cluster, &words);
            reach(&cluster, &mut import, 0).await;
            calls(&mut source, "ARINSERT ring 8; VADD vectors VALUES 2 0 1 b; INCR plain").await;
            import.finish(&cluster).await;
            calls(&mut source, "CLIENT UNPAUSE; CONFIG SET min-replicas-to-write 0").await;
        }
        let compare = ["compare", &redis.uri, "--full", "--skip-unsupported"];
        assert_eq!(json(&cluster.folder, &compare).await["different"], 0);
        let strict = run(&cluster.folder, &compare[..3]).await;
        assert_has(&String::from_utf8_lossy(&strict.stdout), &["\"different\":3"]);
        calls(&mut target, "FLUSHALL").await;
    }
}

/// Moves a running Holdfast into a new cluster, as docs/upgrades.md says.
pub(crate) async fn move_holdfast(source: &mut Connection, uri: &str, ca: &str, cluster: &Cluster) {
    let mut target = cluster.connect().await.unwrap();
    calls(source, "ACL SETUSER app on >secret ~* +get; CONFIG SET slowlog-max-len 7").await;
    let words = [uri, "--source-cacert", ca];
    assert_has(&check(cluster, &words).await.0.join(" "), &["notify-keyspace-events EA"]);
    calls(source, "CONFIG SET notify-keyspace-events EA").await;
    let mut import = Import::start(cluster, &words);
    reach(cluster, &mut import, 0).await;
    calls(source, "RPUSH list later; DEL small").await;
    soon("the changes arrive", async || {
        call(&mut target, &["EXISTS", "small"]).await.as_integer() == Some(0)
    })
    .await;
    import.finish(cluster).await;
    let compared = json(&cluster.folder, &[&["compare", "--full"], &words[..]].concat()).await;
    assert_eq!(compared["different"], 0);
    assert_eq!(content(&mut target).await, content(source).await);
    assert_eq!(texts(&call(&mut target, &["FCALL", "answer", "0"]).await), ["42"]);
    assert!(log_in(cluster, "app", "secret").await.is_some());
    until(&mut target, &["CONFIG", "GET", "slowlog-max-len"], "7").await;
}

#[tokio::test]
async fn another_holdfast_is_a_source() {
    let folder = tempfile::tempdir().unwrap();
    let old = Cluster::start(&folder.path().join("old"), &options(2, 1)).await.unwrap();
    let new = Cluster::start(&folder.path().join("new"), &options(1, 1)).await.unwrap();
    let (mut source, ca) = (old.connect().await.unwrap(), old.ca_cert().to_str().unwrap());
    let error = refused(&old.folder, &["import", old.uri(), "--source-cacert", ca]).await;
    assert_has(&error, &["this cluster itself"]);
    populate(&mut source).await;
    move_holdfast(&mut source, old.uri(), ca, &new).await;
    calls(&mut source, "CLIENT UNPAUSE").await;
    until(&mut source, &["DEL", "nothing"], "NOREPLICAS").await;
}
