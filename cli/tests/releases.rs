//! What users have stored with a release opens whole in this build, or is left as it is.
//! `released/make.py` says how the archive of ea595525 was made.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::{self, HOLDFAST, soon};
use crate::content::{call, populate, texts};
use crate::import_checks::move_holdfast;
use holdfast_chaos_tests::harness::{Cluster, ClusterOptions};
use holdfast_cli::client::{ClientTls, Connection, Uri};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::cell::Cell;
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

/// A program that `.ci/long` builds and names in this variable.
fn built(variable: &str) -> String {
    std::env::var(variable).unwrap_or_else(|_| panic!("{variable} is not set"))
}

/// The bridge converts at once instead of after ten minutes.
const AT_ONCE: (&str, &str) = ("HOLDFAST_LEVEL_PATIENCE_MS", "0");

async fn await_conversion(data: &Path, replicas: usize) {
    soon("all replicas are converted", async || {
        let logs = (1..=3).map(|n| fs::read_to_string(data.join(format!("logs/node-{n}.log"))));
        logs.map(|log| log.unwrap().matches("converted to the present format").count())
            .sum::<usize>()
            >= replicas
    })
    .await;
}

#[tokio::test]
#[ignore = "needs the bridge: .ci/long"]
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
    let data = root.path().join("data");
    // The second start has no bridge.
    for bridge in [built("HOLDFAST_TEST_BRIDGE"), String::new()] {
        let environment = [("HOLDFAST_BRIDGE", &bridge[..]), AT_ONCE];
        let cluster = Cluster::start_in(&data, &options, &environment).await.unwrap();
        await_conversion(&data, 9).await;
        cluster.wait_healthy(Duration::from_secs(60)).await.unwrap();
        let mut connection = cluster.connect().await.unwrap();
        assert_same_replies(&mut connection, &expected["data"]).await;
        assert_same_replies(&mut connection, &expected["cluster"]).await;
        call(&mut connection, &["AUTH", "third", "password-third"]).await;
        assert_eq!(texts(&call(&mut connection, &["GET", "number:third:3"]).await), ["3"]);
        // A replica whose files did not load would have been made anew from the others.
        let topology = cluster.status().await.unwrap().topology.unwrap();
        assert_eq!((topology.shards.len(), topology.last_raft_id), (3, 9));
        let listed = clusters::json(&data, &["list"]).await;
        let [only] = &listed["instances"].as_array().unwrap()[..] else { panic!("{listed}") };
        assert_eq!((&only["name"], &only["shards"]), (&json!("default"), &json!(3)));
        assert_eq!(
            only["id"],
            hex::encode(&topology.cluster_id),
            "its backups stay where they are"
        );
    }
}

/// Counts by a command and by a script until `stop`. It reconnects when its proxy restarts, as clients do.
async fn count(cluster: &Cluster, key: &str, stop: &Cell<bool>) {
    let requests = [&["INCR", key][..], &["EVAL", "return redis.call('incr', KEYS[1])", "1", key]];
    let mut counted = 0;
    while !stop.get() {
        if let Ok(mut connection) = cluster.connect().await {
            while !stop.get()
                && let Ok(reply) = connection.call(requests[counted % 2]).await
            {
                counted += 1;
                assert_eq!(texts(&reply), [counted.to_string()]);
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(counted > 100);
}

#[tokio::test]
#[ignore = "needs the release and the bridge: .ci/long"]
async fn a_running_cluster_of_ea595525_is_upgraded_without_a_clients_error() {
    let root = tempfile::tempdir().unwrap();
    let (data, installed) = (root.path().join("data"), root.path().join("holdfast"));
    let install = |program: &str, path: &Path| {
        assert!(Command::new("install").arg(program).arg(path).status().unwrap().success());
    };
    install(&built("HOLDFAST_TEST_RELEASE"), &installed);
    let options = ClusterOptions { binary: installed.clone(), ..clusters::options(2, 3) };
    let cluster = Cluster::start_in(&data, &options, &[AT_ONCE]).await.unwrap();
    let stop = Cell::new(false);
    let upgrade = async {
        let bridge = root.path().join("holdfast-bridge");
        install(HOLDFAST, &installed);
        install(&built("HOLDFAST_TEST_BRIDGE"), &bridge);
        clusters::json(&data, &["upgrade"]).await;
        await_conversion(&data, 6).await;
        fs::remove_file(bridge).unwrap();
        clusters::json(&data, &["upgrade"]).await;
        stop.set(true);
    };
    tokio::join!(upgrade, count(&cluster, "{a}", &stop), count(&cluster, "{b}", &stop));
    let status = cluster.status().await.unwrap();
    assert_eq!(status.topology.unwrap().last_raft_id, 6, "no replica was made anew");
}

/// `up` of the release 1f54704.
struct Format1(std::process::Child);

impl Drop for Format1 {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}

#[tokio::test]
#[ignore = "needs that release: .ci/long"]
async fn a_data_directory_of_1f54704_is_imported_whole() {
    let (root, port) = (tempfile::tempdir().unwrap(), clusters::ports());
    let (uri, ca) =
        (format!("rediss://default:old@127.0.0.1:{port}"), root.path().join("old/tls/ca.crt"));
    let start = async || {
        let flags = format!(
            "up --data-dir old --password old --no-status --port {port} --internal-port {}",
            port + 1
        );
        let mut up = Command::new(built("HOLDFAST_TEST_FORMAT_1"));
        let up = Format1(up.args(flags.split(' ')).current_dir(root.path()).spawn().unwrap());
        let connect = async || {
            let tls = ClientTls::new(Some(&ca), false).ok()?;
            let mut client = Connection::open(&Uri::parse(&uri).unwrap(), Some(&tls)).await.ok()?;
            client.call(&["DBSIZE"]).await.ok()?.as_integer().map(|_| client)
        };
        soon("the release serves", async || connect().await.is_some()).await;
        (up, connect().await.unwrap())
    };
    let (first, mut source) = start().await;
    populate(&mut source).await;
    drop(first);
    let (_again, mut source) = start().await;
    assert_eq!(texts(&call(&mut source, &["LLEN", "list"]).await), ["800"]);
    let cluster = Cluster::start(&root.path().join("new"), &clusters::options(1, 1)).await.unwrap();
    move_holdfast(&mut source, &uri, ca.to_str().unwrap(), &cluster).await;
}

/// A new cluster, and a command that restores into it from the store of ea595525.
async fn restoring(root: &Path) -> (Cluster, impl Fn(&[&str]) -> Command) {
    let (folder, old) = (root.join("new"), root.join("data"));
    let cluster = Cluster::start(&folder, &clusters::options(1, 1)).await.unwrap();
    let restore = move |words: &[&str]| {
        let mut command = clusters::command(&folder, &[&["restore"], words].concat());
        command.arg("--from").arg(format!("file://{}", old.join("backups").display()));
        command.arg("--key-file").arg(old.join("backup.key"));
        command
    };
    (cluster, restore)
}

#[tokio::test]
#[ignore = "needs the bridge: .ci/long"]
async fn the_archive_of_ea595525_restores_whole() {
    let (root, expected) = unpack();
    let (cluster, restore) = restoring(root.path()).await;
    let mut command = restore(&["--at", expected["moment"].as_str().unwrap()]);
    let ended = command.env("HOLDFAST_BRIDGE", built("HOLDFAST_TEST_BRIDGE")).output().unwrap();
    assert!(ended.status.success(), "{ended:?}");
    assert_same_replies(&mut cluster.connect().await.unwrap(), &expected["data"]).await;
}

#[tokio::test]
async fn a_backup_of_ea595525_needs_no_bridge_and_its_archive_asks_for_it() {
    let (root, expected) = unpack();
    let (cluster, restore) = restoring(root.path()).await;
    let ended = restore(&["--at", expected["moment"].as_str().unwrap()]).output().unwrap();
    assert!(String::from_utf8_lossy(&ended.stderr).contains("deploy/build-bridge"), "{ended:?}");
    let mut connection = cluster.connect().await.unwrap();
    assert_eq!(
        (ended.status.code(), texts(&call(&mut connection, &["DBSIZE"]).await)),
        (Some(1), vec!["0".to_owned()])
    );
    // The archive's last backup, made after the second of its three eras.
    let ended = restore(&["20270108T142317Z-3"]).output().unwrap();
    assert!(ended.status.success(), "{ended:?}");
    let data = expected["data"].as_array().unwrap().iter();
    let of_era = |read: &&Value| read[0][0] == "SELECT" || read[0].to_string().contains("first");
    assert_same_replies(&mut connection, &data.filter(of_era).cloned().collect()).await;
}

#[test]
fn a_data_directory_of_ea595525_is_left_to_the_bridge() {
    let (root, _) = unpack();
    let (data, config) = (root.path().join("data"), root.path().join("node.toml"));
    let mut node = json!({"cluster-id": "0a".repeat(16), "secret": "0b".repeat(32), "data-dir": data.join("node-1")});
    node["sentinels"] = json!([format!("127.0.0.1:{}", clusters::ports())]);
    for name in ["link", "peer", "heartbeat", "control", "metrics"] {
        node[format!("{name}-listen")] = json!("127.0.0.1:0");
    }
    fs::write(&config, toml::to_string(&node).unwrap()).unwrap();
    let before = tree(&data);
    let run = |words: &[&str], path: &Path, bridge: &str| {
        let mut command = Command::new("timeout");
        command.args(["20", HOLDFAST]).args(words).arg(path).env("HOLDFAST_BRIDGE", bridge);
        let ended = command.output().unwrap();
        assert_eq!(tree(&data), before, "{words:?}");
        (ended.status.code(), String::from_utf8([ended.stdout, ended.stderr].concat()).unwrap())
    };
    // This build in the bridge's place must not start itself for ever.
    for (words, path, bridge) in [
        (["up", "--data-dir"], &data, ""),
        (["node", "--config"], &config, ""),
        (["node", "--config"], &config, HOLDFAST),
    ] {
        let (code, said) = run(&words, path, bridge);
        assert!(code == Some(1) && said.contains("deploy/build-bridge"), "{said}");
    }
    let (_, said) = run(&["node", "--config"], &config, "/bin/echo");
    assert!(said.starts_with(&format!("node --config {}\n", config.display())), "{said}");
    assert_eq!(run(&["up", "--needs-bridge", "--data-dir"], &data, "").1, "true\n");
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
