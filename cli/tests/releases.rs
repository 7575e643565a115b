//! What users have stored with a release opens whole in this build, or is left as it is.
//! `released/make.py` says how the archive of ea595525 was made.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::{self, HOLDFAST, soon};
use crate::content::{call, texts};
use holdfast_chaos_tests::harness::{Cluster, ClusterOptions};
use holdfast_cli::client::Connection;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The archive's ports follow this one. Whoever listens on it may use them.
const PORTS_HELD: u16 = 19_500;

/// A directory with `data` in it, and what the release has answered.
fn unpack() -> (tempfile::TempDir, Value) {
    let root = tempfile::tempdir().unwrap();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/ea595525.tar.xz");
    let status = Command::new("tar").arg("-xJf").arg(archive).arg("-C").arg(root.path()).status();
    assert!(status.unwrap().success(), "tar and xz are needed");
    let expected = fs::read(root.path().join("expected.json")).unwrap();
    (root, serde_json::from_slice(&expected).unwrap())
}

async fn assert_same_replies(connection: &mut Connection, recorded: &Value) {
    let recorded: Vec<(Vec<String>, Vec<String>)> =
        serde_json::from_value(recorded.clone()).unwrap();
    assert!(!recorded.is_empty());
    for (words, reply) in recorded {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        assert_eq!(texts(&call(connection, &words).await), reply, "{words:?}");
    }
}

#[tokio::test]
async fn a_killed_cluster_of_ea595525_opens_whole() {
    let (root, expected) = unpack();
    let mut held = None;
    soon("the ports of the archive are free", async || {
        held = TcpListener::bind(("127.0.0.1", PORTS_HELD)).ok();
        held.is_some()
    })
    .await;
    let options = ClusterOptions {
        shards: 2,
        replicas: 3,
        persistence: "aof-everysec".to_owned(),
        port: PORTS_HELD + 1,
        internal_port: PORTS_HELD + 10,
        binary: HOLDFAST.into(),
    };
    let (data, at_once) = (root.path().join("data"), [("HOLDFAST_LEVEL_PATIENCE_MS", "0")]);
    let cluster = Cluster::start_in(&data, &options, &at_once).await.unwrap();
    soon("all replicas are converted", async || {
        let logs =
            (1..=3).map(|n| fs::read_to_string(data.join(format!("logs/node-{n}.log"))).unwrap());
        logs.map(|log| log.matches("converted to the present format").count()).sum::<usize>() >= 9
    })
    .await;
    cluster.wait_healthy(Duration::from_secs(60)).await.unwrap();
    let mut connection = cluster.connect().await.unwrap();
    assert_same_replies(&mut connection, &expected["data"]).await;
    assert_same_replies(&mut connection, &expected["cluster"]).await;
    call(&mut connection, &["AUTH", "third", "password-third"]).await;
    assert_eq!(texts(&call(&mut connection, &["GET", "number:third:3"]).await), ["3"]);
    // A replica whose files did not load would have been made anew from the others.
    let topology = cluster.status().await.unwrap().topology.unwrap();
    assert_eq!((topology.shards.len(), topology.last_raft_id), (3, 9));
}

#[tokio::test]
async fn backups_and_the_archive_of_ea595525_restore_whole() {
    let (root, expected) = unpack();
    let folder = root.path().join("new");
    let cluster = Cluster::start(&folder, &clusters::options(1, 1)).await.unwrap();
    let store = format!("file://{}", root.path().join("data/backups").display());
    let key = root.path().join("data/backup.key");
    let from = ["--from", &store, "--key-file", key.to_str().unwrap()];
    let [empty, moment] = ["empty", "moment"].map(|name| expected[name].as_str().unwrap());
    clusters::json(&folder, &[&["restore", empty], &from[..]].concat()).await;
    clusters::json(&folder, &[&["restore", "--at", moment], &from[..]].concat()).await;
    assert_same_replies(&mut cluster.connect().await.unwrap(), &expected["data"]).await;
}

/// Every file and directory below `folder`, with the content of files.
fn tree(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            all.extend(tree(&path));
        }
        all.insert(path.clone(), fs::read(path).unwrap_or_default());
    }
    all
}

#[test]
fn a_data_directory_of_1f54704_is_recognised_and_left_untouched() {
    let root = tempfile::tempdir().unwrap();
    let (data, id, secret) = (root.path().join("data"), "0a".repeat(16), "0b".repeat(32));
    // As that release writes them.
    let layout = json!({
        "cluster_id": id, "secret": secret, "password": "p",
        "shards": 1, "replicas": 1, "databases": 16, "persistence": "aof-everysec",
        "sentinels": [{"api": 26400, "peer": 26401, "metrics": 26402}],
        "nodes": [{"link": 26403, "peer": 26404, "heartbeat": 26405, "control": 26406, "metrics": 26407}],
        "proxies": [{"tls": 26409, "plain": null, "admin": 26408}],
    });
    let record =
        |groups| json!({"boot_id": "b", "clean": true, "unsynced_acks": true, "groups": groups});
    let group = json!({"raft_id": 1, "index": 7, "term": 2, "lost": false});
    for (name, content) in [
        ("cluster.json", layout),
        ("sentinel-1/identity.json", json!({"cluster_id": id, "sentinel": 1})),
        ("node-1/identity.json", json!({"cluster-id": id, "node-id": 1, "instance": "i"})),
        ("node-1/raft/durable.json", record(json!({"1": group}))),
        ("node-2/identity.json", json!({"cluster-id": id, "node-id": 2, "instance": "j"})),
        ("node-2/raft/durable.json", record(json!({}))),
    ] {
        fs::create_dir_all(data.join(name).parent().unwrap()).unwrap();
        fs::write(data.join(name), content.to_string()).unwrap();
    }
    let before = tree(&data);
    let assert_refused = |words: [&str; 2], path: &Path| {
        let mut command = Command::new("timeout");
        let ended = command.args(["20", HOLDFAST]).args(words).arg(path).output().unwrap();
        let said = String::from_utf8_lossy(&ended.stderr);
        assert!(said.contains("release 1f54704") && said.contains("holdfast import"), "{said}");
        assert_eq!((ended.status.code(), &tree(&data)), (Some(1), &before), "{words:?}");
    };
    assert_refused(["up", "--data-dir"], &data);

    let own = format!("127.0.0.1:{}", clusters::ports());
    for (role, number) in [("sentinel", 1), ("node", 1), ("node", 2)] {
        let folder = data.join(format!("{role}-{number}"));
        let mut config = json!({"cluster-id": id, "secret": secret, "data-dir": folder});
        let listeners: &[&str] = if role == "node" {
            config["sentinels"] = json!([own]);
            &["link", "peer", "heartbeat", "control", "metrics"]
        } else {
            config["id"] = json!(1);
            config["cluster"] = json!({"shards": 1, "replicas": 1});
            config["members"] = json!([{"id": 1, "api-addr": own, "peer-addr": own}]);
            &["api", "peer"]
        };
        for name in listeners {
            config[format!("{name}-listen")] = json!("127.0.0.1:0");
        }
        let path = root.path().join("config.toml");
        fs::write(&path, toml::to_string(&config).unwrap()).unwrap();
        assert_refused([role, "--config"], &path);
    }
}
