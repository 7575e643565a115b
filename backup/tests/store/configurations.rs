//! Users and settings in the store.

use super::*;
use holdfast_backup::configuration;
use holdfast_proto::v1::Configuration;

const DAY_MS: u64 = 86_400_000;

#[tokio::test]
async fn a_moment_has_the_last_change_of_its_own_founding() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("file://{}", folder.path().display());
    let (store, keys) = (Store::open(&StoreConfig::new(url, "")).unwrap(), keys("0a"));
    for (time_ms, founding) in [(9, "old"), (10, "old"), (11, "new")] {
        let (password, founding) = (format!("password {time_ms}"), founding.to_owned());
        let changed = Configuration { time_ms, password, founding, ..Default::default() };
        configuration::archive(&store, &keys, CLUSTER, &changed).await.unwrap();
    }
    let stored = std::fs::read(folder.path().join("0a0a/configuration/9-old.zst.enc")).unwrap();
    assert!(!String::from_utf8_lossy(&stored).contains("password"));
    let at = async |until_ms| {
        let found = configuration::last_archived(&store, &keys, CLUSTER, "old", until_ms).await;
        found.unwrap().map(|found| found.time_ms)
    };
    assert_eq!([at(8).await, at(9).await, at(99).await], [None, Some(9), Some(10)]);

    for day in [1, 2] {
        let backup = Manifest { id: day.to_string(), begun_ms: day * DAY_MS, ..manifest() };
        put_backup(&store, &keys, backup).await;
    }
    let keep = retention::Keep { days: 1, ..Default::default() };
    retention::prune(&store, &keys, CLUSTER, &keep, 2 * DAY_MS).await.unwrap();
    assert_eq!([at(9).await, at(2 * DAY_MS).await], [None, Some(10)]);
}

#[tokio::test]
async fn a_backup_without_one_is_told_from_a_backup_that_has_lost_it() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("file://{}", folder.path().display());
    let (store, keys) = (Store::open(&StoreConfig::new(url, "")).unwrap(), keys("0a"));
    let without = put_backup(&store, &keys, manifest()).await;
    assert_eq!(configuration::of_backup(&store, &keys, &without).await.unwrap(), None);
    let with = Manifest { has_configuration: true, ..without };
    assert!(configuration::of_backup(&store, &keys, &with).await.is_err());
    assert_eq!(store.missing(&with).await.unwrap().len(), 1);
    let stored = Configuration { password: "secret".to_owned(), ..Default::default() };
    configuration::store_in_backup(&store, &keys, &with, &stored).await.unwrap();
    assert_eq!(configuration::of_backup(&store, &keys, &with).await.unwrap(), Some(stored));
    assert!(store.missing(&with).await.unwrap().is_empty());
}
