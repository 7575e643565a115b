//! Deleting one backup at an operator's request.

use crate::{BackupError, Store};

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
