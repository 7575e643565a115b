//! Pruning leaves a backup that can be restored.

use super::*;

const DAY_MS: u64 = 86_400_000;
const ONE_DAY: retention::Keep = retention::Keep { days: 1, weeks: 0, months: 0, moments: false };

async fn daily(store: &Store, key: &str, day: u64) -> Manifest {
    let backup = Manifest { id: day.to_string(), begun_ms: day * DAY_MS, ..manifest() };
    put_backup(store, &keys(key), backup).await
}

#[tokio::test]
async fn a_backup_that_cannot_be_read_back_displaces_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("file://{}", folder.path().display());
    let (store, own) = (Store::open(&StoreConfig::new(url, "")).unwrap(), keys("0a"));
    daily(&store, "0a", 1).await;
    for (day, fault) in [(2, "is damaged"), (3, "is not in the store"), (4, "backup key")] {
        let backup = daily(&store, if day == 4 { "0b" } else { "0a" }, day).await;
        let path = folder.path().join(backup.object_name(&backup.shards[0]));
        let mut bytes = std::fs::read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        match day {
            2 => std::fs::write(&path, bytes).unwrap(),
            3 => std::fs::remove_file(&path).unwrap(),
            _ => {}
        }
        let pruned = retention::prune(&store, &own, CLUSTER, &ONE_DAY, day * DAY_MS).await;
        assert!(pruned.unwrap_err().to_string().contains(fault), "{fault}");
        assert!(retention::prune_log_before(&store, &own, &backup).await.is_err());
        assert_eq!(store.backups(CLUSTER).await.unwrap().len() as u64, day);
    }
    daily(&store, "0a", 5).await;
    let removed = retention::prune(&store, &own, CLUSTER, &ONE_DAY, 5 * DAY_MS).await.unwrap();
    assert_eq!(removed.backups, ["3", "2", "1"]);
}

#[tokio::test]
async fn the_last_backup_of_a_replaced_key_stays() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("file://{}", folder.path().display());
    let store = Store::open(&StoreConfig::new(url, "")).unwrap();
    for (day, key) in (1..).zip(["0a", "0a", "0b", "0b"]) {
        daily(&store, key, day).await;
    }
    retention::prune(&store, &keys("0b"), CLUSTER, &ONE_DAY, 4 * DAY_MS).await.unwrap();
    assert_eq!(store.backups(CLUSTER).await.unwrap(), ["2", "4"]);
    let rotated = KeyRing::parse(&format!("{}\n{}", "0b".repeat(32), "0a".repeat(32))).unwrap();
    retention::prune(&store, &rotated, CLUSTER, &ONE_DAY, 4 * DAY_MS).await.unwrap();
    assert_eq!(store.backups(CLUSTER).await.unwrap(), ["4"]);
}
