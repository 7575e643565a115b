//! Objects on their way into a store and back: a folder, and a bucket of moto's server.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use holdfast_backup::archive::{self, Complete, Piece, ShardLog};
use holdfast_backup::manifest::{self, FORMAT, Manifest, ShardPart};
use holdfast_backup::{BackupError, KeyRing, Store, StoreConfig, retention, transfer};
use std::assert_matches;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const CLUSTER: &str = "0a0a";
const BACKUP: &str = "20261217T010000Z-1";

fn keys(digits: &str) -> KeyRing {
    KeyRing::parse(&digits.repeat(32)).unwrap()
}

/// More than one segment and more than one part of an upload, and hard to compress.
fn content() -> Vec<u8> {
    let mut state = 1u64;
    let word = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 32) as u32
    };
    (0..5_000_000).map(word).flat_map(u32::to_le_bytes).collect()
}

async fn upload(
    store: &Store,
    name: &str,
    len: usize,
    source: impl Read + Send + 'static,
) -> Result<u64, BackupError> {
    let (done, len) = (Arc::new(AtomicU64::new(0)), len as u64);
    let stored = transfer::upload(
        store,
        &keys("0a"),
        name,
        transfer::Content::Checkpoint,
        len,
        source,
        Arc::clone(&done),
    )
    .await?;
    assert!(stored.bytes > 0 && stored.sha256.len() == 64);
    Ok(done.load(Ordering::Relaxed))
}

async fn read(store: &Store, keys: &KeyRing, name: &str) -> Result<Vec<u8>, String> {
    let mut object = transfer::open(store, keys, name).await.map_err(|error| error.to_string())?;
    let read = move || {
        let mut content = Vec::new();
        object.read_to_end(&mut content).map(|_| content)
    };
    let read = tokio::task::spawn_blocking(read).await.unwrap();
    read.map_err(|error| error.to_string())
}

/// Gives a little, then fails.
struct Failing(usize);

impl Read for Failing {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.0 = self.0.checked_sub(1).ok_or_else(|| io::Error::other("the disk is gone"))?;
        out.fill(7);
        Ok(out.len())
    }
}

async fn exercise(store: &Store) {
    assert!(store.clusters().await.unwrap().is_empty());
    assert!(store.backups(CLUSTER).await.unwrap().is_empty());
    let folder = manifest::folder(CLUSTER, BACKUP);
    let name = format!("{folder}/shard-1-00.rdb.zst.enc");
    let content = content();
    // In one piece and in several.
    for len in [0, content.len()] {
        let done = upload(store, &name, len, io::Cursor::new(content.clone())).await.unwrap();
        assert_eq!(done, content.len() as u64);
        assert!(read(store, &keys("0a"), &name).await.unwrap() == content);
    }
    let error = read(store, &keys("0b"), &name).await.unwrap_err();
    assert!(error.contains("backup key"), "{error}");
    let missing = read(store, &keys("0a"), &format!("{folder}/none")).await.unwrap_err();
    assert!(missing.contains("not in the store"), "{missing}");

    for len in [0, content.len()] {
        let name = format!("{folder}/shard-2");
        let failed = upload(store, &name, len, Failing(100)).await.unwrap_err();
        assert!(failed.to_string().contains("the disk is gone"), "{failed}");
        assert!(read(store, &keys("0a"), &name).await.is_err());
    }

    let unfinished = store.manifest(CLUSTER, BACKUP).await.unwrap_err();
    assert_matches!(unfinished, BackupError::Missing(_), "{unfinished}");
    let mut manifest = manifest();
    let error = store.finish_backup(&manifest).await.unwrap_err().to_string();
    assert!(error.contains("bytes, not 1"), "{error}");
    manifest.shards[0].stored_bytes = store.objects(&folder).await.unwrap()[0].bytes;
    let text = manifest.to_json().into_bytes();
    let without_slots = Manifest { shards: Vec::new(), ..manifest.clone() };
    assert!(store.finish_backup(&without_slots).await.unwrap_err().is_lasting());
    store.finish_backup(&manifest).await.unwrap();
    store.finish_backup(&Manifest { ended_ms: 9, ..manifest.clone() }).await.unwrap();
    assert_eq!(store.manifest(CLUSTER, BACKUP).await.unwrap(), manifest);
    // Another backup's manifest in its place.
    store.put(&manifest::manifest_name(CLUSTER, "other"), text).await.unwrap();
    let swapped = store.manifest(CLUSTER, "other").await.unwrap_err().to_string();
    assert!(swapped.contains("belongs to backup"), "{swapped}");
    assert_eq!(store.backups(CLUSTER).await.unwrap(), [BACKUP, "other"]);
    assert_eq!(store.clusters().await.unwrap(), [CLUSTER]);
    let objects = store.objects(&folder).await.unwrap();
    let names: Vec<_> = objects.iter().map(|object| object.name.as_str()).collect();
    assert_eq!(names, ["manifest.json", "shard-1-00.rdb.zst.enc"]);
    assert!(objects[1].bytes > content.len() as u64);
    store.put(&retention::pin_name(CLUSTER, BACKUP), Vec::new()).await.unwrap();
    assert!(store.holds(CLUSTER, BACKUP).await.unwrap().pinned);
    exercise_log(store).await;
    assert!(store.delete_backup(CLUSTER, BACKUP).await.unwrap() > content.len() as u64);
    assert_eq!(store.backups(CLUSTER).await.unwrap(), ["other"]);
}

async fn exercise_log(store: &Store) {
    assert_eq!(store.log(CLUSTER, 1).await.unwrap(), ShardLog::default());
    let piece = |first, last| Piece {
        first,
        last,
        before: 1,
        term: 1,
        from_ms: 5,
        until_ms: 9,
        sets_aside: false,
    };
    let (one, two) = (piece(2, 7), piece(8, 9));
    for piece in [one, two] {
        let name = format!("{}/{}", archive::folder(CLUSTER, 1), piece.name());
        upload(store, &name, 3, io::Cursor::new(b"log".to_vec())).await.unwrap();
    }
    let complete = Complete { index: 9, term: 1, until_ms: 20 };
    store.put_complete(CLUSTER, 1, &complete).await.unwrap();
    let log = ShardLog { pieces: vec![one, two], complete: Some(complete), ..ShardLog::default() };
    assert_eq!(store.log(CLUSTER, 1).await.unwrap(), log);
    assert_eq!(store.log_shards(CLUSTER).await.unwrap(), [1]);
}

fn manifest() -> Manifest {
    let part = ShardPart {
        shard: 1,
        slots: vec![(0, 16_383)],
        object: "shard-1-00.rdb.zst.enc".to_owned(),
        index: 1,
        term: 1,
        time_ms: 1,
        keys: 1,
        bytes: 1,
        stored_bytes: 1,
        sha256: String::new(),
        key_id: String::new(),
        founding: String::new(),
        tail: None,
    };
    Manifest {
        format: FORMAT,
        id: BACKUP.to_owned(),
        cluster_id: CLUSTER.to_owned(),
        holdfast: "0.1.0".to_owned(),
        begun_ms: 1,
        ended_ms: 2,
        scheduled: true,
        groups: Vec::new(),
        follows_loss: false,
        has_configuration: false,
        databases: 16,
        shards: vec![part],
    }
}

/// Stores a manifest with an object for its only shard.
async fn put_backup(store: &Store, keys: &KeyRing, mut backup: Manifest) -> Manifest {
    let (name, content) = (backup.object_name(&backup.shards[0]), transfer::Content::Checkpoint);
    let stored = transfer::upload(store, keys, &name, content, 1, &b"x"[..], Arc::default()).await;
    backup.shards[0].stored_bytes = stored.unwrap().bytes;
    backup.shards[0].key_id = keys.current().id();
    store.finish_backup(&backup).await.unwrap();
    backup
}

#[tokio::test]
async fn a_folder_keeps_what_it_is_given() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("file://{}/not/there/yet", folder.path().display());
    exercise(&Store::open(&StoreConfig::new(url, "")).unwrap()).await;
}

#[tokio::test]
async fn a_backup_from_the_future_does_not_push_the_others_out() {
    const DAY_MS: u64 = 86_400_000;
    let folder = tempfile::tempdir().unwrap();
    let url = format!("file://{}", folder.path().display());
    let store = Store::open(&StoreConfig::new(url, "")).unwrap();
    for (id, day) in [("old", 1), ("future", 400), ("new", 2)] {
        let backup = Manifest { id: id.to_owned(), begun_ms: day * DAY_MS, ..manifest() };
        put_backup(&store, &keys("0a"), backup).await;
    }
    let keep = retention::Keep { days: 1, weeks: 0, months: 0, moments: false };
    let removed = retention::prune(&store, &keys("0a"), CLUSTER, &keep, 2 * DAY_MS).await.unwrap();
    assert_eq!(removed.backups, ["old"]);
}

#[tokio::test]
async fn a_recent_log_keeps_its_backup_though_archiving_is_off() {
    const DAY_MS: u64 = 86_400_000;
    let folder = tempfile::tempdir().unwrap();
    let url = format!("file://{}", folder.path().display());
    let store = Store::open(&StoreConfig::new(url, "")).unwrap();
    let (from_ms, until_ms) = (DAY_MS, DAY_MS + 9);
    let piece =
        Piece { first: 1, last: 9, before: 1, term: 1, from_ms, until_ms, sets_aside: false };
    store.put(&format!("{}/{}", archive::folder(CLUSTER, 1), piece.name()), vec![0]).await.unwrap();
    let keep = retention::Keep { days: 1, ..Default::default() };
    for (day, gone) in [(1, vec![]), (2, vec![]), (3, vec!["2", "1"])] {
        let backup = Manifest { id: day.to_string(), begun_ms: day * DAY_MS, ..manifest() };
        put_backup(&store, &keys("0a"), backup).await;
        let removed =
            retention::prune(&store, &keys("0a"), CLUSTER, &keep, day * DAY_MS).await.unwrap();
        assert_eq!(removed.backups, gone);
    }
}

#[tokio::test]
async fn failed_backups_make_room_for_the_next() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("file://{}", folder.path().display());
    let store = Store::open(&StoreConfig::new(url, "")).unwrap();
    for id in ["1", "2", "3", "4", "5"] {
        store.put(&format!("{}/part", manifest::folder(CLUSTER, id)), vec![7]).await.unwrap();
    }
    let finished = Manifest { id: "1".to_owned(), ..manifest() }.to_json().into_bytes();
    store.put(&manifest::manifest_name(CLUSTER, "1"), finished).await.unwrap();
    retention::remove_failed(&store, CLUSTER, "4", 5).await.unwrap();
    assert_eq!(store.backups(CLUSTER).await.unwrap(), ["1", "4", "5"]);
}

#[tokio::test]
async fn backups_of_another_founding_are_not_pushed_out() {
    const DAY_MS: u64 = 86_400_000;
    let folder = tempfile::tempdir().unwrap();
    let url = format!("file://{}", folder.path().display());
    let store = Store::open(&StoreConfig::new(url, "")).unwrap();
    for (id, day, seed) in [("foreign", 1, 7), ("old", 2, 8), ("new", 3, 8)] {
        let mut backup = Manifest { id: id.to_owned(), begun_ms: day * DAY_MS, ..manifest() };
        backup.shards[0].founding = manifest::founding_of(seed);
        put_backup(&store, &keys("0a"), backup).await;
    }
    let keep = retention::Keep { days: 1, weeks: 0, months: 0, moments: false };
    let removed = retention::prune(&store, &keys("0a"), CLUSTER, &keep, 3 * DAY_MS).await.unwrap();
    assert_eq!(removed.backups, ["old"]);
}

#[tokio::test]
async fn the_log_before_a_backup_goes_on_request() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("file://{}", folder.path().display());
    let store = Store::open(&StoreConfig::new(url, "")).unwrap();
    let mut backup = Manifest { begun_ms: 25, ..manifest() };
    (backup.shards[0].shard, backup.shards[0].index) = (1, 25);
    let backup = put_backup(&store, &keys("0a"), backup).await;
    // The second shard was removed before the backup, or came after it.
    for (shard, last) in [(1, 20), (1, 30), (2, 20), (2, 30)] {
        let (first, from_ms, until_ms) = (last - 9, last - 9, last);
        let piece = Piece { first, last, before: 1, term: 1, from_ms, until_ms, sets_aside: false };
        let name = format!("{}/{}", archive::folder(CLUSTER, shard), piece.name());
        store.put(&name, vec![0; last as usize]).await.unwrap();
    }
    assert_eq!(retention::prune_log_before(&store, &keys("0a"), &backup).await.unwrap(), 20 + 20);
}

#[test]
fn other_places_are_refused() {
    for url in ["", "/folder", "file://folder", "s3://", "https://host/bucket"] {
        let refused = Store::open(&StoreConfig::new(url, "")).map(drop).unwrap_err();
        assert!(refused.is_lasting(), "{url}: {refused}");
    }
}

mod bucket;
mod configurations;
mod pruning;
mod requests;
