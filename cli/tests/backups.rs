//! Backups of whole clusters of real processes: into the store, back, and into a stock server.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::{json, options, ports, refused, run};
use crate::content::{Redis, call, content, populate, texts};
use holdfast_backup::StoreConfig;
use holdfast_backup::drill::{self, Proof};
use holdfast_backup::rebuild::Vault;
use holdfast_chaos_tests::harness::Cluster;
use holdfast_proto::v1::ReplicaInfo;
use rustix::process::Signal;
use serde_json::Value;
use std::cell::Cell;
use std::path::Path;
use std::time::{Duration, Instant};

#[tokio::test]
async fn a_backup_comes_back_into_other_shards_and_into_redis() {
    let folder = tempfile::tempdir().unwrap();
    let old = Cluster::start(&folder.path().join("old"), &options(2, 3)).await.unwrap();
    let mut client = old.connect().await.unwrap();
    populate(&mut client).await;
    let before = content(&mut client).await;
    // The last write is in it, although followers store the backup.
    let backup = json(&old.folder, &["backup", "create"]).await;
    call(&mut client, &["FLUSHALL"]).await;
    assert_eq!(backup["keys"], before.len());
    let (id, store) = (backup["id"].as_str().unwrap(), old.folder.join("backups"));
    let listed = json(&old.folder, &["backup", "list"]).await;
    assert_eq!((&listed[0]["id"], &listed[0]["finished"]), (&backup["id"], &Value::Bool(true)));

    let rdb = folder.path().join("dump.rdb");
    json(&old.folder, &["backup", "download", "--output", rdb.to_str().unwrap()]).await;
    if let Some(redis) = Redis::start(folder.path(), ports(), &[]).await {
        let mut connection = redis.connect().await;
        assert_eq!(content(&mut connection).await, before);
        assert_eq!(texts(&call(&mut connection, &["FCALL", "answer", "0"]).await), ["42"]);
    }

    let new = Cluster::start(&folder.path().join("new"), &options(3, 1)).await.unwrap();
    let from = format!("file://{}", store.display());
    let key = old.folder.join("backup.key");
    let restore = ["restore", id, "--from", &from, "--key-file", key.to_str().unwrap()];
    let own_key = new.folder.join("backup.key");
    let wrong_key = ["restore", id, "--from", &from, "--key-file", own_key.to_str().unwrap()];
    let error = refused(&new.folder, &wrong_key).await;
    assert!(error.contains("was encrypted with the backup key"), "{error}");
    let mut client = new.connect().await.unwrap();
    assert!(content(&mut client).await.is_empty(), "nothing was begun");
    json(&new.folder, &restore).await;
    assert_eq!(content(&mut client).await, before);
    assert_eq!(texts(&call(&mut client, &["FCALL", "answer", "0"]).await), ["42"]);
    let error = refused(&new.folder, &restore).await;
    assert!(error.contains("must be empty"), "{error}");

    // One damaged manifest does not stand in the way of the others.
    let cluster_id = listed[0]["cluster_id"].as_str().unwrap();
    let damaged = store.join(holdfast_backup::manifest::manifest_name(cluster_id, "9-newer"));
    std::fs::create_dir(damaged.parent().unwrap()).unwrap();
    std::fs::write(damaged, "{").unwrap();
    assert!(json(&old.folder, &["backup", "list"]).await[1]["damage"].is_string());
    assert!(refused(&old.folder, &["backup", "check"]).await.contains("is damaged"));
    assert!(refused(&old.folder, &["backup", "verify"]).await.contains("name another"));
    json(&old.folder, &["backup", "delete", "9-newer", "--force"]).await;

    let error = refused(&old.folder, &["backup", "delete", id]).await;
    assert!(error.contains("--force"), "{error}");
    json(&old.folder, &["backup", "delete", id, "--force"]).await;
    assert_eq!(json(&old.folder, &["backup", "list"]).await, Value::Array(Vec::new()));
}

/// The archive is a second behind.
pub(crate) async fn find(folder: &Path, words: &[&str]) -> Value {
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        let log = json(folder, &[&["backup", "log"], words].concat()).await;
        if log["found"].as_array().is_some_and(|found| !found.is_empty()) {
            return log;
        }
        assert!(Instant::now() < deadline, "not archived: {log}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test]
async fn an_accidental_flushall_is_not_final() {
    let folder = tempfile::tempdir().unwrap();
    let old = Cluster::start(&folder.path().join("old"), &options(2, 3)).await.unwrap();
    json_or_nothing(&old.folder, &["parameters", "set", "backup-log-interval=1"]).await;
    let mut client = old.connect().await.unwrap();
    populate(&mut client).await;
    let backup = json(&old.folder, &["backup", "create"]).await;
    for number in 0..500 {
        call(&mut client, &["SET", &format!("later:{number}"), "1"]).await;
        call(&mut client, &["RPUSH", "list", "more"]).await;
        call(&mut client, &["DEL", &format!("string:{number}")]).await;
    }
    let before = content(&mut client).await;
    call(&mut client, &["FLUSHALL"]).await;
    call(&mut client, &["SET", "after", "1"]).await;
    let after = content(&mut client).await;

    // Both shards have their part of it; it is one mistake.
    let log = find(&old.folder, &["--find", "FLUSHALL,FLUSHDB", "--key", "later:*"]).await;
    assert_eq!(log["found"].as_array().unwrap().len(), 1, "{log}");
    let entry = log["found"][0]["entry"].as_str().unwrap().to_owned();
    let found = find(&old.folder, &["--find", "set", "--key", "after"]).await;
    let now = found["found"][0]["time_ms"].as_u64().unwrap();

    let new = Cluster::start(&folder.path().join("new"), &options(3, 1)).await.unwrap();
    let (from, key) =
        (format!("file://{}/backups", old.folder.display()), old.folder.join("backup.key"));
    let store = ["--from", &from, "--key-file", key.to_str().unwrap()];
    let restored =
        json(&new.folder, &[&["restore", "--before", &entry], &store[..]].concat()).await;
    assert_eq!(restored["id"], backup["id"], "where the way began");
    let mut other = new.connect().await.unwrap();
    assert!(content(&mut other).await == before, "as it was before the mistake");
    assert_eq!(texts(&call(&mut other, &["FCALL", "answer", "0"]).await), ["42"]);

    // What was lost, into the cluster that goes on.
    let only = ["restore", "--before", &entry, "--only", "later:*"];
    assert_eq!(json(&old.folder, &only).await["keys"], 500);
    assert_eq!(texts(&call(&mut client, &["DBSIZE"]).await), ["501"]);

    // All of it, in the place of what there is.
    let error =
        refused(&old.folder, &["restore", "--before", &entry, "--replace", "nonsense"]).await;
    assert!(error.contains("this cluster's id"), "{error}");
    let id = json(&old.folder, &["status"]).await["cluster_id"].as_str().unwrap()[..8].to_owned();
    json(&old.folder, &["restore", "--before", &entry, "--replace", &id]).await;
    assert!(content(&mut client).await == before);
    // The clocks of two shards differ by a little.
    let at = jiff::Timestamp::from_millisecond(now as i64 + 100).unwrap().to_string();
    json(&old.folder, &["restore", "--at", &at, "--replace", &id]).await;
    assert_eq!(content(&mut client).await, after);

    let error = refused(&old.folder, &["restore", "--at", "2020-01-01 00:00"]).await;
    assert!(error.contains("the first moment is"), "{error}");
}

/// `parameters set` says nothing.
pub(crate) async fn json_or_nothing(folder: &Path, words: &[&str]) {
    let output = run(folder, words).await;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test]
async fn a_backup_goes_on_when_its_sentinel_and_its_node_die() {
    use rustix::process::Signal;
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    for number in 0..100 {
        call(&mut client, &["SET", &number.to_string(), &"x".repeat(200_000)]).await;
    }
    cluster.wait_healthy(Duration::from_secs(30)).await.unwrap();
    let topology = cluster.access().topology().await.unwrap();
    let leader = format!("sentinel-{}", topology.sentinel_leader);
    let shard = &topology.shards[0];
    let followers = shard.replicas.iter().map(|replica| replica.node);
    // The one that is asked first. Found now: without their leader, sentinels may tell an old topology.
    let follower = followers.filter(|node| *node != shard.primary_node).min().unwrap();
    let name = cluster.node_name(follower).await.unwrap();
    let words = ["backup", "create"];
    let creating = json(&cluster.folder, &words);
    let killing = async {
        while cluster.access().backups().await.unwrap().backups.is_empty() {
            tokio::task::yield_now().await;
        }
        cluster.signal(&leader, Signal::KILL).unwrap();
        cluster.signal(&name, Signal::KILL).unwrap();
    };
    let (backup, ()) = tokio::join!(creating, killing);
    assert_eq!(backup["keys"], 100);
    let shown = json(&cluster.folder, &["backup", "show"]).await;
    assert_eq!(shown["id"], backup["id"]);
}

#[tokio::test]
async fn a_restore_goes_on_when_its_proxy_dies() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    for number in 0..200 {
        call(&mut client, &["SET", &number.to_string(), &"x".repeat(200_000)]).await;
    }
    json(&cluster.folder, &["backup", "create"]).await;
    call(&mut client, &["FLUSHALL"]).await;
    let words = ["restore"];
    let restoring = json(&cluster.folder, &words);
    let killing = async {
        while texts(&call(&mut client, &["DBSIZE"]).await) == ["0"] {
            tokio::task::yield_now().await;
        }
        cluster.signal("proxy-1", rustix::process::Signal::KILL).unwrap();
    };
    let (restored, ()) = tokio::join!(restoring, killing);
    assert_eq!(restored["keys"], 200);
    let mut client = cluster.connect().await.unwrap();
    assert_eq!(texts(&call(&mut client, &["DBSIZE"]).await), ["200"]);
}

#[tokio::test]
async fn what_cannot_be_stored_is_told() {
    let folder = tempfile::tempdir().unwrap();
    // Before the cluster begins to archive its log there.
    let store = folder.path().join("backups");
    std::fs::write(&store, "a file where a folder should be").unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    let error = refused(&cluster.folder, &["backup", "create"]).await;
    assert!(error.contains("failed: shard 1") && error.contains("backups"), "{error}");
    std::fs::remove_file(&store).unwrap();
    // Nothing of the failed one is in the way.
    let backup = json(&cluster.folder, &["backup", "create"]).await;
    assert_eq!(backup["shards"], 1);
    assert_eq!(json(&cluster.folder, &["backup", "check"]).await["backups"], 1);
    assert_eq!(json(&cluster.folder, &["backup", "verify"]).await["whole"], true);

    let shown = json(&cluster.folder, &["backup", "show"]).await;
    let folder = store.join(shown["cluster_id"].as_str().unwrap()).join("full");
    let object = folder.join(backup["id"].as_str().unwrap());
    let object = object.join(shown["shards"][0]["object"].as_str().unwrap());
    let whole = std::fs::read(&object).unwrap();
    let mut damaged = whole.clone();
    damaged[whole.len() / 2] ^= 1;
    std::fs::write(&object, damaged).unwrap();
    json(&cluster.folder, &["backup", "check"]).await;
    let error = refused(&cluster.folder, &["backup", "verify"]).await;
    assert!(error.contains("is damaged"), "{error}");
    std::fs::write(&object, &whole[1..]).unwrap();
    let error = refused(&cluster.folder, &["backup", "check"]).await;
    assert!(error.contains("bytes, not"), "{error}");
}

/// Writes a key and waits until it is archived. Returns its entry.
pub(crate) async fn archived(cluster: &Cluster, key: &str) -> String {
    call(&mut cluster.connect().await.unwrap(), &["SET", key, "1"]).await;
    let log = find(&cluster.folder, &["--find", "set", "--key", key]).await;
    log["found"][0]["entry"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn the_only_copy_of_a_shard_comes_back_by_itself() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    json_or_nothing(&cluster.folder, &["parameters", "set", "backup-log-interval=1"]).await;
    let mut client = cluster.connect().await.unwrap();
    populate(&mut client).await;
    // From the log alone, then from a backup and a log with different keys.
    for round in ["first", "second"] {
        archived(&cluster, round).await;
        let before = content(&mut client).await;
        crate::losses::lose_disks(&cluster, &["node-1".to_owned()]);
        let deadline = Instant::now() + Duration::from_secs(120);
        while client.call(&["SET", round, "1"]).await.unwrap().is_error() {
            assert!(Instant::now() < deadline, "{:?}", cluster.access().events_after(0).await);
        }
        assert!(content(&mut client).await == before);
        json(&cluster.folder, &["backup", "create"]).await;
        json(&cluster.folder, &["backup", "key", "rotate"]).await;
    }
    let keys = json(&cluster.folder, &["backup", "key", "export"]).await;
    json(&cluster.folder, &["snapshot", "now.rdb"]).await;
    assert!(cluster.folder.join("now.rdb").exists());
    assert_eq!(
        json(&cluster.folder, &["backup", "show"]).await["shards"][0]["key_id"],
        keys["current"]
    );
    archived(&cluster, "third").await;
    for backup in json(&cluster.folder, &["backup", "list"]).await.as_array().unwrap() {
        let drilled =
            json(&cluster.folder, &["backup", "drill", backup["id"].as_str().unwrap()]).await;
        assert_eq!(drilled["compared"], 1, "{drilled}");
    }
    let error = refused(&cluster.folder, &["backup", "create", "--limit", "3"]).await;
    assert!(error.contains("3 manual backups"), "{error}");
}

#[tokio::test]
async fn a_new_copy_leaves_no_gap_in_the_archive() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 2)).await.unwrap();
    let archive_every = async |seconds: u32| {
        let setting = format!("backup-log-interval={seconds}");
        json_or_nothing(&cluster.folder, &["parameters", "set", &setting]).await;
    };
    archive_every(1).await;
    archived(&cluster, "first").await;
    archive_every(600).await;
    let replicas =
        async || cluster.status().await.unwrap().topology.unwrap().shards.remove(0).replicas;
    let (before, primary) = (replicas().await, cluster.primary(1).await.unwrap());
    let lost = before.iter().find(|replica| replica.node != primary).unwrap();
    crate::losses::lose_disks(&cluster, &[cluster.node_name(lost.node).await.unwrap()]);
    let is_new = |replica: &ReplicaInfo| before.iter().all(|old| old.raft_id != replica.raft_id);
    let deadline = Instant::now() + Duration::from_secs(120);
    while !replicas().await.iter().any(is_new) {
        assert!(Instant::now() < deadline);
        until_it_serves(&cluster, "between").await;
    }
    crate::losses::all_vote(&cluster).await;
    archive_every(1).await;
    archived(&cluster, "second").await;
    archived(&cluster, "third").await;
    let events = cluster.access().events_after(0).await.unwrap();
    assert!(events.iter().all(|event| event.kind != "log-archive-gap"), "{events:?}");
}

#[tokio::test]
async fn a_node_that_starts_with_an_empty_store_archives_what_it_has_again() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    json_or_nothing(&cluster.folder, &["parameters", "set", "backup-log-interval=1"]).await;
    archived(&cluster, "first").await;
    // By now the sentinels know of the first.
    archived(&cluster, "second").await;
    cluster.signal("node-1", Signal::STOP).unwrap();
    let store = cluster.folder.join("backups");
    crate::losses::remove(&store);
    std::fs::create_dir_all(&store).unwrap();
    cluster.signal("node-1", Signal::KILL).unwrap();
    until_it_serves(&cluster, "third").await;
    find(&cluster.folder, &["--find", "set", "--key", "first"]).await;
}

#[tokio::test]
async fn a_shard_that_has_lost_all_of_three_copies_is_restored_when_an_operator_says_so() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    json_or_nothing(&cluster.folder, &["parameters", "set", "backup-log-interval=1"]).await;
    let mut client = cluster.connect().await.unwrap();
    populate(&mut client).await;
    json(&cluster.folder, &["backup", "create"]).await;
    archived(&cluster, "last").await;
    let before = content(&mut client).await;

    crate::losses::lose_disks(&cluster, &[1, 2, 3].map(|node| format!("node-{node}")));
    assert_eq!(crate::losses::recoverable(&cluster, "1").await["from_backups"], true);
    // Places are given to the new nodes meanwhile, and an order for the former ones is refused.
    let deadline = Instant::now() + Duration::from_secs(120);
    let sentinels = cluster.access().client();
    let epoch = sentinels.recover_shard(1, 0).await.unwrap().restore_epoch;
    let order = ["recover", "1", "--yes", "shard-1"];
    while !crate::losses::holdfast(&cluster, &order).status.success() {
        assert!(Instant::now() < deadline);
    }
    assert!(sentinels.restore_shard(1, epoch.max(1)).await.unwrap().done, "asked again");
    until_it_serves(&cluster, "last").await;
    assert!(content(&mut client).await == before);
    while cluster.status().await.unwrap().topology.unwrap().shards[0].replicas.len() < 3 {
        assert!(Instant::now() < deadline, "{:?}", cluster.access().events_after(0).await);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    crate::losses::all_vote(&cluster).await;
}

#[tokio::test]
async fn a_restore_does_not_bring_back_what_a_recovery_has_given_up() {
    use crate::losses::{holdfast, lose_disks, recoverable};
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 3)).await.unwrap();
    let recover = async || {
        recoverable(&cluster, "1").await;
        let deadline = Instant::now() + Duration::from_secs(120);
        while !holdfast(&cluster, &["recover", "1", "--yes", "shard-1"]).status.success() {
            assert!(Instant::now() < deadline);
        }
    };
    json_or_nothing(&cluster.folder, &["parameters", "set", "backup-log-interval=1"]).await;
    archived(&cluster, "first").await;
    // So the archive does not show where the two histories part, and no new backup is made.
    json_or_nothing(&cluster.folder, &["parameters", "set", "backup-log-interval=3600"]).await;
    cluster.wait_healthy(Duration::from_secs(60)).await.unwrap();
    cluster.signal("node-3", Signal::STOP).unwrap();
    let mut client = cluster.connect().await.unwrap();
    for _ in 0..200 {
        call(&mut client, &["INCR", "given-up"]).await;
    }
    json(&cluster.folder, &["backup", "create"]).await;
    lose_disks(&cluster, &["node-1".to_owned(), "node-2".to_owned()]);
    cluster.signal("node-3", Signal::KILL).unwrap();
    recover().await;
    until_it_serves(&cluster, "later").await;
    json_or_nothing(&cluster.folder, &["parameters", "set", "backup-log-interval=1"]).await;
    archived(&cluster, "last").await;
    let before = content(&mut client).await;

    lose_disks(&cluster, &[1, 2, 3].map(|node| format!("node-{node}")));
    recover().await;
    until_it_serves(&cluster, "first").await;
    assert!(content(&mut client).await == before);
}

/// Node 1 is started again on the folder `other`, which may not exist; the one that it had is `aside` then.
fn change_folder(cluster: &Cluster, aside: &Path, other: &Path) {
    let folder = cluster.folder.join("node-1");
    cluster.signal("node-1", Signal::STOP).unwrap();
    std::fs::rename(&folder, aside).unwrap();
    if other.exists() {
        std::fs::rename(other, &folder).unwrap();
    }
    cluster.signal("node-1", Signal::KILL).unwrap();
}

/// Waits for an event, and returns its text.
pub(crate) async fn event(cluster: &Cluster, kind: &str) -> String {
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        let events = cluster.access().events_after(0).await.unwrap();
        if let Some(event) = events.iter().find(|event| event.kind == kind) {
            return event.text.clone();
        }
        assert!(Instant::now() < deadline, "no {kind}: {events:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

pub(crate) async fn until_it_serves(cluster: &Cluster, key: &str) {
    let mut client = cluster.connect().await.unwrap();
    let deadline = Instant::now() + Duration::from_secs(120);
    while client.call(&["SET", key, "1"]).await.unwrap().is_error() {
        assert!(Instant::now() < deadline, "{:?}", cluster.access().events_after(0).await);
    }
}

#[tokio::test]
async fn an_only_copy_that_was_not_mounted_is_kept_when_its_shard_went_on_without_it() {
    let folder = tempfile::tempdir().unwrap();
    let (volume, empty) = (folder.path().join("volume"), folder.path().join("empty"));
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(1, 1)).await.unwrap();
    json_or_nothing(&cluster.folder, &["parameters", "set", "backup-log-interval=0"]).await;
    let mut client = cluster.connect().await.unwrap();
    call(&mut client, &["SET", "in a checkpoint", "1"]).await;
    json(&cluster.folder, &["backup", "create"]).await;
    populate(&mut client).await;
    let before = content(&mut client).await;
    change_folder(&cluster, &volume, &empty);
    until_it_serves(&cluster, "meanwhile").await;
    json(&cluster.folder, &["backup", "create"]).await;
    change_folder(&cluster, &empty, &volume);
    let text = event(&cluster, "only-copy-kept").await;
    until_it_serves(&cluster, "afterwards").await;
    assert_eq!(texts(&call(&mut client, &["GET", "meanwhile"]).await), ["1"]);

    let file = text.split([' ', ',']).find(|word| word.ends_with(".rdb")).unwrap();
    call(&mut client, &["FLUSHALL"]).await;
    call(&mut client, &["FUNCTION", "FLUSH"]).await;
    json(&cluster.folder, &["import", cluster.folder.join(file).to_str().unwrap()]).await;
    assert!(content(&mut client).await == before);
}

#[tokio::test]
async fn one_of_three_copies_that_was_not_mounted_is_kept_when_its_shard_was_restored() {
    use crate::losses::{holdfast, lose_disks, recoverable};
    let folder = tempfile::tempdir().unwrap();
    let (volume, empty) = (folder.path().join("volume"), folder.path().join("empty"));
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(1, 3)).await.unwrap();
    json_or_nothing(&cluster.folder, &["parameters", "set", "backup-log-interval=0"]).await;
    let mut client = cluster.connect().await.unwrap();
    call(&mut client, &["SET", "in a backup", "1"]).await;
    json(&cluster.folder, &["backup", "create"]).await;
    cluster.wait_healthy(Duration::from_secs(60)).await.unwrap();
    cluster.signal("node-1", Signal::STOP).unwrap();
    lose_disks(&cluster, &["node-2".to_owned(), "node-3".to_owned()]);
    change_folder(&cluster, &volume, &empty);
    recoverable(&cluster, "1").await;
    let deadline = Instant::now() + Duration::from_secs(120);
    while !holdfast(&cluster, &["recover", "1", "--yes", "shard-1"]).status.success() {
        assert!(Instant::now() < deadline);
    }
    until_it_serves(&cluster, "meanwhile").await;
    cluster.wait_healthy(Duration::from_secs(60)).await.unwrap();
    change_folder(&cluster, &empty, &volume);
    let text = event(&cluster, "only-copy-kept").await;
    let file = text.split([' ', ',']).find(|word| word.ends_with(".rdb")).unwrap();
    assert!(cluster.folder.join(file).exists(), "{text}");
}

#[tokio::test]
async fn an_only_copy_that_comes_back_damaged_does_not_hold_its_shard_up() {
    let folder = tempfile::tempdir().unwrap();
    let (volume, empty) = (folder.path().join("volume"), folder.path().join("empty"));
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(1, 1)).await.unwrap();
    json_or_nothing(&cluster.folder, &["parameters", "set", "backup-log-interval=0"]).await;
    let mut client = cluster.connect().await.unwrap();
    call(&mut client, &["SET", "in a checkpoint", "1"]).await;
    json(&cluster.folder, &["backup", "create"]).await;
    call(&mut client, &["SET", "in the log", "1"]).await;
    change_folder(&cluster, &volume, &empty);
    until_it_serves(&cluster, "meanwhile").await;
    for file in std::fs::read_dir(volume.join("shard-1")).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_some_and(|end| end == "rdb") {
            std::fs::write(&path, vec![0; path.metadata().unwrap().len() as usize]).unwrap();
        }
    }
    change_folder(&cluster, &empty, &volume);
    let text = event(&cluster, "only-copy-kept").await;
    let kept = cluster.folder.join(text.rsplit(' ').next().unwrap());
    assert!(text.contains("cannot be read") && kept.read_dir().unwrap().count() > 0, "{text}");
    until_it_serves(&cluster, "afterwards").await;
    assert_eq!(texts(&call(&mut client, &["GET", "in a checkpoint"]).await), ["1"]);
}

#[tokio::test]
async fn an_only_copy_that_was_not_mounted_goes_on_if_nothing_took_its_place() {
    let folder = tempfile::tempdir().unwrap();
    let (volume, empty) = (folder.path().join("volume"), folder.path().join("empty"));
    let cluster = Cluster::start(&folder.path().join("cluster"), &options(1, 1)).await.unwrap();
    json_or_nothing(&cluster.folder, &["parameters", "set", "backup-log-interval=3600"]).await;
    let mut client = cluster.connect().await.unwrap();
    call(&mut client, &["SET", "afterwards", "1"]).await;
    populate(&mut client).await;
    let before = content(&mut client).await;
    // The store is not there either, so the restore waits.
    cluster.signal("node-1", Signal::STOP).unwrap();
    crate::losses::remove(&cluster.folder.join("backups"));
    change_folder(&cluster, &volume, &empty);
    event(&cluster, "shard-restoring").await;
    change_folder(&cluster, &empty, &volume);
    event(&cluster, "only-copy-back").await;
    until_it_serves(&cluster, "afterwards").await;
    assert!(content(&mut client).await == before);
}

#[tokio::test]
async fn only_copies_come_back_although_slots_have_moved_since_their_backup() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(2, 1)).await.unwrap();
    json_or_nothing(&cluster.folder, &["parameters", "set", "backup-log-interval=0"]).await;
    // Or a backup follows the move.
    json_or_nothing(&cluster.folder, &["backup", "schedule", "off"]).await;
    let mut client = cluster.connect().await.unwrap();
    // Slots 3300, 7365 and 15495.
    call(&mut client, &["MSET", "b", "moves", "c", "stays", "a", "stays"]).await;
    let backup = json(&cluster.folder, &["backup", "create"]).await;
    json_or_nothing(&cluster.folder, &["shard", "move", "3300-3300", "--to", "2"]).await;
    crate::losses::lose_disks(&cluster, &["node-1".to_owned()]);
    let deadline = Instant::now() + Duration::from_secs(120);
    while client.call(&["MSET", "{a}1", "", "{b}1", "", "{c}1", ""]).await.unwrap().is_error() {
        assert!(Instant::now() < deadline, "{:?}", cluster.access().events_after(0).await);
    }
    let id = backup["id"].as_str().unwrap();
    // Or the next scheduled backup could be the end of those keys.
    let text = event(&cluster, "shard-lacks-keys").await;
    assert!(text.contains(&format!("{id} is pinned")), "{text}");
    json(&cluster.folder, &["backup", "create"]).await;
    assert!(refused(&cluster.folder, &["backup", "delete", id]).await.contains("is pinned"));
    json(&cluster.folder, &["restore", id, "--only", "b"]).await;
    assert_eq!(call(&mut client, &["EXISTS", "a", "b", "c"]).await.as_integer(), Some(3));
    assert_eq!(
        call(&mut client, &["DBSIZE"]).await.as_integer(),
        Some(6),
        "no shard has another's key"
    );
}

#[tokio::test]
async fn a_checkpoint_that_is_left_of_a_lost_log_is_not_taken_for_the_backup() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    call(&mut client, &["SET", "a", "1"]).await;
    json(&cluster.folder, &["backup", "create"]).await;
    let node = cluster.node_name(cluster.primary(1).await.unwrap()).await.unwrap();
    let shard = cluster.folder.join(node).join("shard-1");
    let mut files = std::fs::read_dir(&shard).unwrap().map(|file| file.unwrap().path());
    let taken = files.find(|path| path.extension().is_some_and(|end| end == "rdb")).unwrap();
    std::fs::copy(&taken, shard.join("checkpoint-9999.rdb")).unwrap();
    let description = std::fs::read(taken.with_extension("json")).unwrap();
    let mut description: Value = serde_json::from_slice(&description).unwrap();
    description["index"] = 9999.into();
    std::fs::write(shard.join("checkpoint-9999.json"), description.to_string()).unwrap();
    call(&mut client, &["SET", "b", "1"]).await;
    assert_eq!(json(&cluster.folder, &["backup", "create"]).await["keys"], 2);
}

/// The first is due at once; `sentinel/src/metadata/backups.rs` tests the weeks.
#[tokio::test]
async fn a_node_drills_a_backup_unasked() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    json_or_nothing(&cluster.folder, &["parameters", "set", "backup-log-interval=1"]).await;
    archived(&cluster, "key").await;
    json(&cluster.folder, &["backup", "create"]).await;
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        let events = cluster.access().events_after(0).await.unwrap();
        if events.iter().any(|event| event.kind == "backup-verified") {
            break;
        }
        assert!(Instant::now() < deadline, "{events:?}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drill_gives_up_wherever_memory_runs_short_or_its_log_is_pruned() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    json_or_nothing(&cluster.folder, &["parameters", "set", "backup-log-interval=1"]).await;
    archived(&cluster, "before").await;
    let backup = json(&cluster.folder, &["backup", "create"]).await;
    archived(&cluster, "behind").await;
    let store = format!("file://{}", cluster.folder.join("backups").display());
    let vault = Vault::new(&StoreConfig::new(store, cluster.folder.join("backup.key"))).unwrap();
    let id = hex::encode(cluster.access().topology().await.unwrap().cluster_id);
    let backup = vault.store.manifest(&id, backup["id"].as_str().unwrap()).await.unwrap();
    let looks = Cell::new(0);
    let drill = |short_at| {
        looks.set(0);
        let has_room = || looks.replace(looks.get() + 1) != short_at;
        tokio::task::block_in_place(|| drill::run(&vault, &backup, &backup.shards[0], &has_room))
            .unwrap()
    };
    assert_eq!(drill(usize::MAX), Proof::Compared);
    let all = looks.get();
    for short_at in [0, all / 4, all / 2, all - 1] {
        assert_eq!(drill(short_at), Proof::TooLarge, "at {short_at} of {all}");
    }
    let store = cluster.kill_all().join("backups").join(id);
    let (log, away) = (store.join("log"), store.join("away"));
    for pruned_at in (0..all).step_by(all / 32 + 1) {
        looks.set(0);
        let has_room = || {
            if looks.replace(looks.get() + 1) == pruned_at {
                std::fs::rename(&log, &away).unwrap();
            }
            true
        };
        tokio::task::block_in_place(|| drill::run(&vault, &backup, &backup.shards[0], &has_room))
            .unwrap();
        std::fs::rename(&away, &log).unwrap();
    }
}

#[tokio::test]
async fn what_cannot_be_restored_whole_is_not_restored() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(2, 1)).await.unwrap();
    let set =
        async |setting| json_or_nothing(&cluster.folder, &["parameters", "set", setting]).await;
    set("backup-log-interval=1").await;
    let mut client = cluster.connect().await.unwrap();
    for number in 0..200 {
        call(&mut client, &["SET", &number.to_string(), &"x".repeat(100_000)]).await;
    }
    // On shard 1.
    let entry = archived(&cluster, "b").await;
    json(&cluster.folder, &["backup", "verify", "--before", &entry]).await;
    call(&mut client, &["FLUSHALL"]).await;
    set("maxmemory=4mb").await;
    for policy in ["noeviction", "allkeys-random"] {
        call(&mut client, &["CONFIG", "SET", "maxmemory-policy", policy]).await;
        let error = refused(&cluster.folder, &["restore", "--before", &entry]).await;
        assert!(error.contains("maxmemory") && error.contains("emptied again"), "{error}");
        assert_eq!(texts(&call(&mut client, &["DBSIZE"]).await), ["0"]);
    }
    let some = run(&cluster.folder, &["restore", "--before", &entry, "--only", "*"]).await;
    let said = String::from_utf8_lossy(&some.stderr);
    assert!(some.status.success() && said.contains("were evicted meanwhile"), "{said}");

    let id = hex::encode(cluster.access().topology().await.unwrap().cluster_id);
    let folder = cluster.kill_all();
    crate::losses::remove(&folder.join(format!("backups/{id}/log/2")));
    let error = refused(&folder, &["backup", "download", "--before", &entry]).await;
    assert!(error.contains("had 2 shards"), "{error}");
    std::fs::create_dir(folder.join("backups/another")).unwrap();
    let from = format!("file://{}/backups", folder.display());
    let error = refused(&folder, &["backup", "download", "--from", &from]).await;
    assert!(error.contains("several clusters"), "{error}");
}

#[tokio::test]
async fn what_one_shard_has_no_room_for_replaces_nothing_and_a_full_cluster_is_replaced() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(2, 1)).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    call(&mut client, &["SET", "small", "1"]).await;
    let small = json(&cluster.folder, &["backup", "create"]).await;
    for number in 0..60 {
        call(
            &mut client,
            &["SET", &format!("{{holdfast:restoring}}{number}"), &"x".repeat(100_000)],
        )
        .await;
    }
    call(&mut client, &["SET", "holdfast:restoring", "cut off; run 0123456789abcdef"]).await;
    let large = json(&cluster.folder, &["backup", "create"]).await;
    json_or_nothing(&cluster.folder, &["parameters", "set", "maxmemory=8mb"]).await;
    let deadline = Instant::now() + Duration::from_secs(60);
    while !format!("{:?}", client.call(&["APPEND", "holdfast:restoring", ""]).await).contains("OOM")
    {
        assert!(Instant::now() < deadline);
    }
    let status = json(&cluster.folder, &["status"]).await;
    let [small, large, id] =
        [&small["id"], &large["id"], &status["cluster_id"]].map(|it| it.as_str().unwrap());
    let error = refused(&cluster.folder, &["restore", "--replace", id, large]).await;
    assert!(error.contains("would get") && error.contains("not pruned for 14 days"), "{error}");
    let objects = std::fs::read_dir(cluster.folder.join(format!("backups/{id}/full/{large}")));
    assert!(
        objects.unwrap().any(|it| it
            .unwrap()
            .file_name()
            .to_string_lossy()
            .starts_with("read-at-"))
    );
    assert_eq!(texts(&call(&mut client, &["DBSIZE"]).await), ["62"]);
    let error = refused(&cluster.folder, &["restore", "--only", "*", "--overwrite", large]).await;
    assert!(error.contains("not pruned for 14 days"), "{error}");
    json(&cluster.folder, &["restore", "--replace", id, small]).await;
    assert_eq!(texts(&call(&mut client, &["DBSIZE"]).await), ["1"]);
}

#[tokio::test]
async fn a_cluster_is_not_replaced_under_a_live_import() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    let backup = json(&cluster.folder, &["backup", "create"]).await;
    let status = json(&cluster.folder, &["status"]).await;
    let [backup, id] = [&backup["id"], &status["cluster_id"]].map(|it| it.as_str().unwrap());
    call(&mut client, &["HSET", "holdfast:import", "phase", "following"]).await;
    for how in [["--replace", id], ["--only", "*"]] {
        let error = refused(&cluster.folder, &["restore", how[0], how[1], backup]).await;
        assert!(error.contains("has not finished"), "{error}");
    }
    assert_eq!(texts(&call(&mut client, &["DBSIZE"]).await), ["1"]);
    call(&mut client, &["HSET", "holdfast:import", "phase", "finished"]).await;
    json(&cluster.folder, &["restore", "--replace", id, backup]).await;
    assert_eq!(texts(&call(&mut client, &["DBSIZE"]).await), ["0"]);
}

#[tokio::test]
async fn no_setting_makes_a_restore_stop_halfway() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    populate(&mut client).await;
    call(&mut client, &["SET", "for ever", "1", "PXAT", &i64::MAX.to_string()]).await;
    let keys = call(&mut client, &["DBSIZE"]).await;
    let backup = json(&cluster.folder, &["backup", "create"]).await;
    let status = json(&cluster.folder, &["status"]).await;
    let [id, cluster_id] = [&backup["id"], &status["cluster_id"]].map(|it| it.as_str().unwrap());
    let restore = ["restore", "--keep-ttl", "--replace", cluster_id, id];
    assert!(refused(&cluster.folder, &restore[..4]).await.contains("needs a backup's name"));
    for (len, said) in
        [("1mb", "would refuse large values"), ("512mb", "all keys are restored, but not")]
    {
        let limit = format!("proto-max-bulk-len={len}");
        json_or_nothing(&cluster.folder, &["parameters", "set", "scripting=no", &limit]).await;
        let error = refused(&cluster.folder, &restore).await;
        assert!(error.contains(said), "{error}");
        assert_eq!(call(&mut client, &["DBSIZE"]).await, keys);
    }
}

#[tokio::test]
async fn neither_a_plan_nor_the_rules_of_users_stop_a_restore() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    call(&mut client, &["SELECT", "3"]).await;
    call(&mut client, &["SET", "key", "then"]).await;
    let backup = json(&cluster.folder, &["backup", "create"]).await;
    call(&mut client, &["SET", "key", "now"]).await;
    json_or_nothing(&cluster.folder, &["parameters", "set", "max-databases=1"]).await;
    call(&mut client, &["ACL", "SETUSER", "default", "-flushall", "-restore"]).await;
    let status = json(&cluster.folder, &["status"]).await;
    let [id, cluster_id] = [&backup["id"], &status["cluster_id"]].map(|it| it.as_str().unwrap());
    json(&cluster.folder, &["restore", "--replace", cluster_id, id]).await;
    assert_eq!(texts(&call(&mut client, &["GET", "key"]).await), ["then"]);
}

/// `INFO` leaves such a shard out.
#[tokio::test]
async fn a_shard_without_a_primary_is_not_taken_for_an_empty_one() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(folder.path(), &options(1, 1)).await.unwrap();
    let mut client = cluster.connect().await.unwrap();
    call(&mut client, &["SELECT", "3"]).await;
    call(&mut client, &["SET", "key", "then"]).await;
    json(&cluster.folder, &["backup", "create"]).await;
    call(&mut client, &["SET", "key", "now"]).await;
    cluster.signal("node-1", Signal::STOP).unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    while texts(&call(&mut client, &["INFO", "keyspace"]).await)[0].contains("keys=") {
        assert!(Instant::now() < deadline);
    }
    let resuming = async {
        // Nothing shows that the restore is counting. If it has not begun yet, the test only proves less.
        tokio::time::sleep(Duration::from_secs(4)).await;
        cluster.signal("node-1", Signal::CONT).unwrap();
    };
    let (error, ()) = tokio::join!(refused(&cluster.folder, &["restore"]), resuming);
    assert!(error.contains("has 1 keys already"), "{error}");
    assert_eq!(texts(&call(&mut client, &["GET", "key"]).await), ["now"]);
}

/// It would be taken for an old one, and removed.
#[tokio::test]
async fn a_wrong_clock_of_the_leading_sentinel_does_not_date_a_backup() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_after_boot(folder.path(), &options(1, 3), "0").await.unwrap();
    let first = json(&cluster.folder, &["backup", "create"]).await;
    let leader = cluster.status().await.unwrap().topology.unwrap().sentinel_leader;
    cluster.inject(&format!("sentinel-{leader}"), "clock-offset-ms -86400000\n").unwrap();
    let second = json(&cluster.folder, &["backup", "create"]).await;
    // Ids begin with the time, and end with a count.
    assert!(first["id"].as_str() < second["id"].as_str(), "{first} {second}");
}
