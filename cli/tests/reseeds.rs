//! `holdfast recover` from a replica that turns out to be unreadable.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::{json, options, run, soon};
use crate::content::call;
use crate::losses::{damage_log, lose_disks, recoverable};
use holdfast_chaos_tests::harness::Cluster;
use holdfast_proto::resp::reply::Value;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(60);
const KEYS: [&str; 3] = ["early-key", "middle-key", "late-key"];

/// Returns when every replica has applied them.
async fn write_keys(cluster: &Cluster) {
    let mut client = cluster.connect().await.unwrap();
    for key in KEYS {
        call(&mut client, &["SET", key, "1"]).await;
    }
    soon("all replicas have the keys", async || {
        let nodes = cluster.status().await.unwrap().nodes;
        nodes.iter().all(|node| node.replicas.iter().any(|it| it.keys == KEYS.len() as u64))
    })
    .await;
}

async fn recover_with_all_keys(cluster: &Cluster) {
    json(&cluster.folder, &["recover", "1", "--yes", "shard-1"]).await;
    cluster.wait_healthy(LIMIT).await.unwrap();
    let keys = call(&mut cluster.connect().await.unwrap(), &["DBSIZE"]).await;
    assert_eq!(keys, Value::Integer(KEYS.len() as i64));
}

#[tokio::test]
async fn the_last_replica_is_recovered_from_memory_when_its_log_has_rotted() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    write_keys(&cluster).await;
    lose_disks(&cluster, &["node-1".to_owned(), "node-2".to_owned()]);
    recoverable(&cluster, "1").await;
    damage_log(&cluster, "node-3", "middle-key");
    recover_with_all_keys(&cluster).await;
}

#[tokio::test]
async fn another_replica_is_offered_when_the_chosen_one_cannot_be_read() {
    let folder = tempfile::tempdir().unwrap();
    let faults = [("HOLDFAST_FAULTS", "1")];
    let cluster = Cluster::start_in(folder.path(), &options(1, 5), &faults).await.unwrap();
    write_keys(&cluster).await;
    lose_disks(&cluster, &[1, 2, 3].map(|number| format!("node-{number}")));
    let found = recoverable(&cluster, "1").await;
    let [chosen, other] = [0, 1].map(|at| found["copies"][at]["node"].as_u64().unwrap());
    let (chosen_name, other_name) =
        (cluster.node_name(chosen).await.unwrap(), cluster.node_name(other).await.unwrap());
    let log = |name: &str| {
        std::fs::read_to_string(cluster.folder.join(format!("logs/{name}.log"))).unwrap()
    };
    cluster.set_faults(&chosen_name, "frozen").unwrap();
    soon("its disk hangs", async || log(&chosen_name).contains("faults changed")).await;
    json(&cluster.folder, &["recover", "1", "--yes", "shard-1"]).await;
    soon("the other node follows the order", async || {
        ["replica was replaced", "is reseeded from"].iter().any(|it| log(&other_name).contains(it))
    })
    .await;
    lose_disks(&cluster, &[chosen_name]);

    soon("the other replica is offered", async || {
        let said = run(&cluster.folder, &["recover", "1"]).await.stdout;
        let said: serde_json::Value = serde_json::from_slice(&said).unwrap_or_default();
        said["refusal"] == "" && said["copies"][0]["node"] == other
    })
    .await;
    recover_with_all_keys(&cluster).await;
}

#[tokio::test]
async fn a_replica_that_was_restarted_is_not_waited_for_to_take_a_checkpoint() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    write_keys(&cluster).await;
    lose_disks(&cluster, &["node-2".to_owned(), "node-3".to_owned()]);
    let former = cluster.pid("node-1");
    cluster.signal("node-1", rustix::process::Signal::KILL).unwrap();
    soon("it has started again", async || {
        cluster.pid("node-1").is_some_and(|pid| Some(pid) != former)
    })
    .await;
    recoverable(&cluster, "1").await;
    recover_with_all_keys(&cluster).await;
    let log = std::fs::read_to_string(cluster.folder.join("logs/node-1.log")).unwrap();
    assert!(!log.contains("no fresh checkpoint"), "{log}");
}
