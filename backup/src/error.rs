//! What can go wrong with a backup, in words for the operator.

use crate::seal::SealError;
use std::path::PathBuf;

/// Why a backup cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("the store {url:?} is not understood: {reason}")]
    Url { url: String, reason: String },
    #[error("{path}: {reason}")]
    File { path: PathBuf, reason: String },
    /// The store's own words.
    #[error("the store {url}: {reason}")]
    Store { url: String, reason: String },
    #[error("{0} is not in the store")]
    Missing(String),
    #[error("{name}: {error}")]
    Seal { name: String, error: SealError },
    #[error("{name} is damaged: {reason}")]
    Damaged { name: String, reason: String },
    /// A manifest that is not written.
    #[error("the backup is damaged: {0}")]
    Unfit(String),
    /// The backup that was to take the place of older ones.
    #[error("backup {id} cannot be read back, so nothing older is removed: {error}")]
    Unproven { id: String, error: Box<Self> },
    /// What was to be stored could not be read.
    #[error("{0}")]
    Source(std::io::Error),
}

impl BackupError {
    /// Trying again later will not help.
    pub fn is_lasting(&self) -> bool {
        matches!(self, Self::Url { .. } | Self::File { .. } | Self::Unfit(_))
    }
}
