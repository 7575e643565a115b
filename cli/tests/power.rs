//! All machines lose power: what was not synced is gone, and the cluster goes on by itself.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters;
use holdfast_chaos_tests::harness::{Cluster, ClusterOptions};
use holdfast_cli::client::Connection;
use holdfast_proto::resp::reply::Value;
use std::path::Path;
use std::time::{Duration, Instant};

/// Between two syncs of `aof-everysec`, and the time of a sync on a busy disk.
pub(crate) const UNSYNCED_MAX: Duration = Duration::from_millis(1_500);
/// From the start of the processes until every shard serves.
const SERVES_WITHIN: Duration = Duration::from_secs(30);

fn options(persistence: &str) -> ClusterOptions {
    ClusterOptions { persistence: persistence.to_owned(), ..clusters::options(2, 3) }
}

async fn call(connection: &mut Connection, words: &[&str]) -> Value {
    connection.call(words).await.expect("the connection lives")
}

/// Writes numbered keys for a while; when each was acknowledged.
pub(crate) async fn write(cluster: &Cluster, name: &str, length: Duration) -> Vec<Instant> {
    let (begun, mut acknowledged) = (Instant::now(), Vec::new());
    let mut client = cluster.connect().await.unwrap();
    while begun.elapsed() < length {
        let key = format!("{name}:{}", acknowledged.len());
        assert!(call(&mut client, &["SET", &key, "1"]).await.is_ok());
        acknowledged.push(Instant::now());
    }
    acknowledged
}

/// Which of the numbered keys are there.
pub(crate) async fn found(cluster: &Cluster, name: &str, count: usize) -> Vec<bool> {
    let mut client = cluster.connect().await.unwrap();
    let mut found = Vec::with_capacity(count);
    for number in 0..count {
        let reply = call(&mut client, &["EXISTS", &format!("{name}:{number}")]).await;
        found.push(reply == Value::Integer(1));
    }
    found
}

async fn boot(folder: &Path, options: &ClusterOptions, boot_id: &str) -> Cluster {
    let begun = Instant::now();
    let cluster = Cluster::start_after_boot(folder, options, boot_id).await.unwrap();
    let took = begun.elapsed();
    println!("{}: serves {took:?} after boot {boot_id}", options.persistence);
    assert!(took < SERVES_WITHIN, "{took:?}");
    cluster
}

async fn recoveries(cluster: &Cluster) -> Vec<String> {
    let events = cluster.access().events_after(0).await.unwrap();
    events.into_iter().filter(|e| e.kind == "shard-recovered").map(|e| e.text).collect()
}

#[tokio::test]
async fn a_power_cut_of_everything_costs_at_most_what_was_not_synced() {
    let folder = tempfile::tempdir().unwrap();
    let options = options("aof-everysec");
    let mut cluster = boot(folder.path(), &options, "0").await;
    let mut lost = 0;
    for round in 1..=2 {
        let name = format!("round{round}");
        let acknowledged = write(&cluster, &name, Duration::from_secs(3)).await;
        let cut = Instant::now();
        cluster.kill_all();
        cluster = boot(folder.path(), &options, &round.to_string()).await;
        let there = found(&cluster, &name, acknowledged.len()).await;
        for (number, (at, there)) in acknowledged.iter().zip(&there).enumerate() {
            let old = cut.duration_since(*at) > UNSYNCED_MAX;
            assert!(*there || !old, "{name}:{number} is lost, {:?} old", cut.duration_since(*at));
        }
        lost += there.iter().filter(|there| !**there).count();
        // One for each shard.
        assert_eq!(recoveries(&cluster).await.len(), 2 * round);
    }
    println!("{lost} writes were lost, as they may be");
    assert!(lost > 0, "nothing was cut, so nothing is shown");
    cluster.wait_healthy(Duration::from_secs(30)).await.unwrap();
}

#[tokio::test]
async fn with_every_write_synced_a_power_cut_costs_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let options = options("aof-always");
    let cluster = boot(folder.path(), &options, "0").await;
    let count = write(&cluster, "key", Duration::from_secs(1)).await.len();
    cluster.kill_all();
    let cluster = boot(folder.path(), &options, "1").await;
    assert!(found(&cluster, "key", count).await.into_iter().all(|there| there));
    assert_eq!(recoveries(&cluster).await, Vec::<String>::new());
}

#[tokio::test]
async fn each_instance_survives_a_power_cut_by_its_own_mode() {
    use crate::instances::{create, open, reply};
    for usual in ["none", "aof-always"] {
        let (folder, options) = (tempfile::tempdir().unwrap(), options(usual));
        let cluster = boot(folder.path(), &options, "0").await;
        crate::resharding::order(&cluster, "resize --memory 32mb").await;
        let mut instances = Vec::new();
        for (line, keys) in [
            ("cache --persistence none", "0"),
            ("books --persistence aof-always", "50"),
            ("raised --persistence rdb", "50"),
        ] {
            instances.push((create(&cluster, &format!("{line} --memory 16mb")).await, keys));
        }
        for (uri, _) in &instances {
            let mut client = open(&cluster, uri).await;
            for key in 0..50 {
                assert_eq!(reply(&mut client, &format!("SET {key} 1")).await, "OK");
            }
        }
        crate::resharding::order(&cluster, "--instance raised plan set --persistence aof-always")
            .await;
        cluster.kill_all();
        let cluster = boot(folder.path(), &options, "1").await;
        for (uri, keys) in &instances {
            assert_eq!(
                reply(&mut open(&cluster, uri).await, "DBSIZE").await,
                *keys,
                "{uri} beside {usual}"
            );
        }
        let events = clusters::run(&cluster.folder, &["--instance", "books", "events"]).await;
        assert!(
            events.status.success()
                && !String::from_utf8_lossy(&events.stdout).contains("shard-recovered")
        );
    }
}

#[tokio::test]
async fn a_cache_whose_volumes_have_failed_is_recovered_and_not_emptied() {
    let folder = tempfile::tempdir().unwrap();
    let options = options("none");
    let cluster = boot(folder.path(), &options, "0").await;
    let count = write(&cluster, "key", Duration::from_millis(300)).await.len();
    for node in cluster.names("node") {
        std::fs::write(cluster.folder.join(node).join("raft/sync-failed"), "").unwrap();
    }
    cluster.kill_all();
    let cluster = boot(folder.path(), &options, "0").await;
    assert!(found(&cluster, "key", count).await.into_iter().all(|there| there));
    assert_eq!(recoveries(&cluster).await.len(), 2);
}

#[tokio::test]
async fn a_stricter_mode_holds_when_its_order_ends_also_for_earlier_writes() {
    let folder = tempfile::tempdir().unwrap();
    let options = options("none");
    let cluster = boot(folder.path(), &options, "0").await;
    let before = write(&cluster, "before", Duration::from_millis(300)).await.len();
    crate::resharding::order(&cluster, "plan set --persistence aof-always").await;
    let after = write(&cluster, "after", Duration::from_millis(100)).await.len();
    cluster.kill_all();
    let cluster = boot(folder.path(), &options, "1").await;
    for (name, count) in [("before", before), ("after", after)] {
        assert!(found(&cluster, name, count).await.into_iter().all(|there| there), "{name}");
    }
}

#[tokio::test]
async fn without_persistence_a_power_cut_leaves_an_empty_cluster_that_serves() {
    let folder = tempfile::tempdir().unwrap();
    let options = options("none");
    let cluster = boot(folder.path(), &options, "0").await;
    write(&cluster, "key", Duration::from_millis(500)).await;
    cluster.kill_all();
    let cluster = boot(folder.path(), &options, "1").await;
    let mut client = cluster.connect().await.unwrap();
    assert_eq!(call(&mut client, &["DBSIZE"]).await, Value::Integer(0));
    write(&cluster, "new", Duration::from_millis(100)).await;
}

#[tokio::test]
async fn a_restore_does_not_succeed_across_a_power_cut() {
    restore_across_a_power_cut(&["restore"]).await;
}

#[tokio::test]
async fn nor_does_one_of_some_keys() {
    restore_across_a_power_cut(&["restore", "--only", "*"]).await;
}

async fn restore_across_a_power_cut(restore: &[&str]) {
    let folder = tempfile::tempdir().unwrap();
    let options =
        ClusterOptions { persistence: "aof-everysec".to_owned(), ..clusters::options(1, 1) };
    let cluster = boot(folder.path(), &options, "0").await;
    let mut client = cluster.connect().await.unwrap();
    for number in 0..300 {
        call(&mut client, &["SET", &number.to_string(), &"x".repeat(200_000)]).await;
    }
    let files = cluster.folder.clone();
    clusters::json(&files, &["backup", "create"]).await;
    call(&mut client, &["FLUSHALL"]).await;
    let deadline = Instant::now() + Duration::from_secs(60);
    let cutting = async {
        // The mark, and a first key.
        while matches!(call(&mut client, &["DBSIZE"]).await, Value::Integer(0 | 1)) {
            assert!(Instant::now() < deadline, "the restore stores nothing");
        }
        cluster.kill_all();
        boot(folder.path(), &options, "1").await
    };
    let (error, _cluster) = tokio::join!(clusters::refused(&files, restore), cutting);
    assert!(error.contains("may have lost writes"), "{error}");
    assert_eq!(clusters::json(&files, restore).await["keys"], 300);
}
