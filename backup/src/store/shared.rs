//! One client of a store for the life of a process, with its connections and the credentials of its role.

use super::Store;
use crate::{BackupError, StoreConfig};
use std::sync::{Mutex, PoisonError};

/// Opens a store at its first use, and again when its credentials file or its CA file has changed.
pub struct SharedStore {
    config: StoreConfig,
    opened: Mutex<Option<Opened>>,
}

struct Opened {
    store: Store,
    /// The contents of the two files at that time.
    files: [Option<Vec<u8>>; 2],
}

impl SharedStore {
    pub fn new(config: StoreConfig) -> Self {
        Self { config, opened: Mutex::default() }
    }

    pub fn config(&self) -> &StoreConfig {
        &self.config
    }

    /// Fails as [`Store::open`] does.
    pub fn open(&self) -> Result<Store, BackupError> {
        let files = [&self.config.credentials_file, &self.config.ca_file]
            .map(|path| std::fs::read(path.as_ref()?).ok());
        let mut opened = self.opened.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(opened) = opened.as_ref().filter(|opened| opened.files == files) {
            return Ok(opened.store.clone());
        }
        let store = Store::open(&self.config)?;
        *opened = Some(Opened { store: store.clone(), files });
        Ok(store)
    }
}
