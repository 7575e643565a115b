//! Deleting backups outside of their retention: one at an operator's request, or those of a deleted instance.

use crate::{BackupError, Store, archive};

/// What a deletion has done.
#[derive(Debug)]
pub struct Deleted {
    pub freed_bytes: u64,
    /// It was finished, and its cluster has no later one.
    pub was_newest: bool,
}

/// Why a backup is still there.
#[derive(Debug, thiserror::Error)]
pub enum NotDeleted {
    #[error("there is no backup {0}")]
    Unknown(String),
    /// `force` overrides it.
    #[error("{0}")]
    Protected(String),
    #[error(transparent)]
    Store(#[from] BackupError),
}

/// Without `force`, the only finished backup, a pinned one and one that this build cannot read stay.
pub async fn delete(
    store: &Store,
    cluster_id: &str,
    id: &str,
    force: bool,
) -> Result<Deleted, NotDeleted> {
    let backups = store.all_manifests(cluster_id).await?;
    let found = backups.iter().find(|(other, _)| other == id);
    let (_, manifest) = found.ok_or_else(|| NotDeleted::Unknown(id.to_owned()))?;
    let finished = backups.iter().filter(|(_, manifest)| manifest.is_ok()).count();
    let protection = match manifest {
        _ if force => None,
        Ok(_) if finished == 1 => Some(format!("{id} is the only finished backup of its cluster")),
        Err(error @ BackupError::Damaged { .. }) => {
            Some(format!("{error}; a newer build may understand it"))
        }
        _ => store.holds(cluster_id, id).await?.pinned.then(|| format!("{id} is pinned")),
    };
    if let Some(reason) = protection {
        return Err(NotDeleted::Protected(reason));
    }
    let was_newest = manifest.is_ok() && backups.iter().all(|(other, _)| other.as_str() <= id);
    Ok(Deleted { freed_bytes: store.delete_backup(cluster_id, id).await?, was_newest })
}

/// Removes what was stored unasked of an instance that is gone. Returns the backups that stay: manual, pinned and unreadable
/// ones. `None`: a restore reads from it, so nothing was removed.
pub async fn prune_deleted(
    store: &Store,
    cluster_id: &str,
    now_ms: u64,
) -> Result<Option<Vec<String>>, BackupError> {
    let (mut due, mut left) = (Vec::new(), Vec::new());
    for (id, manifest) in store.all_manifests(cluster_id).await? {
        let holds = store.holds(cluster_id, &id).await?;
        if holds.is_read(now_ms) {
            return Ok(None);
        }
        match manifest {
            Ok(manifest) if manifest.scheduled && !holds.pinned => due.push(id),
            Err(BackupError::Missing(_)) => due.push(id),
            Ok(_) | Err(BackupError::Damaged { .. }) => left.push(id),
            Err(error) => return Err(error),
        }
    }
    for id in due {
        store.delete_backup(cluster_id, &id).await?;
    }
    let folder =
        if left.is_empty() { cluster_id.to_owned() } else { archive::logs_folder(cluster_id) };
    match store.delete_folder(&folder).await {
        Ok(_) | Err(BackupError::Missing(_)) => Ok(Some(left)),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Manifest, ShardPart, StoreConfig, manifest, retention};

    #[tokio::test]
    async fn of_a_deleted_instance_only_what_an_operator_has_asked_for_stays() {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open(&StoreConfig::new(
            format!("file://{}", folder.path().display()),
            folder.path(),
        ))
        .unwrap();
        for (cluster_id, id, scheduled) in [
            ("a", "daily", true),
            ("a", "manual", false),
            ("a", "pinned", true),
            ("b", "daily", true),
            ("c", "daily", true),
        ] {
            let shards = vec![ShardPart { slots: vec![(0, 16_383)], ..Default::default() }];
            let (format, cluster_id, id) = (manifest::FORMAT, cluster_id.to_owned(), id.to_owned());
            let backup =
                Manifest { format, cluster_id, id, scheduled, shards, ..Default::default() };
            store
                .put(
                    &manifest::manifest_name(&backup.cluster_id, &backup.id),
                    backup.to_json().into(),
                )
                .await
                .unwrap();
        }
        store.put(&retention::pin_name("a", "pinned"), Vec::new()).await.unwrap();
        store.put(&format!("{}/piece", archive::folder("a", 1)), Vec::new()).await.unwrap();
        assert_eq!(prune_deleted(&store, "a", 0).await.unwrap().unwrap(), ["manual", "pinned"]);
        assert!(store.log_shards("a").await.unwrap().is_empty());
        assert_eq!(store.backups("a").await.unwrap(), ["manual", "pinned"]);
        for _ in 0..2 {
            assert!(prune_deleted(&store, "b", 0).await.unwrap().unwrap().is_empty());
            assert_eq!(store.clusters().await.unwrap(), ["a", "c"]);
        }
    }
}
