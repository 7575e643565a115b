//! A cluster's users, settings and clients' CA in the store: one object in each backup, and one after each change between them.
//! Each is whole by itself, a [`Configuration`] in protobuf's encoding, compressed and encrypted like a checkpoint.

use crate::manifest::{self, Manifest};
use crate::transfer::{self, Content};
use crate::{BackupError, KeyRing, Store};
use holdfast_proto::v1::Configuration;
use prost::Message as _;
use std::collections::BTreeSet;
use std::io::{Cursor, Read as _};

/// The file beside a node's secret that is [`Configuration::client_ca`].
pub const CLIENT_CA_FILE: &str = "client-ca.pem";
/// Of the object in a backup's folder.
pub(crate) const NAME: &str = "configuration.zst.enc";
const EXTENSION: &str = ".zst.enc";

/// An object that was stored after a change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Change {
    time_ms: u64,
    /// A cluster that is bootstrapped again under the same id must not hide its predecessor's users.
    founding: String,
}

impl Change {
    fn parse(object: &str) -> Option<Self> {
        let (time_ms, founding) = object.strip_suffix(EXTENSION)?.split_once('-')?;
        Some(Self { time_ms: time_ms.parse().ok()?, founding: founding.to_owned() })
    }

    fn name(&self, cluster_id: &str) -> String {
        format!("{}/{}-{}{EXTENSION}", folder(cluster_id), self.time_ms, self.founding)
    }
}

/// Stores the configuration of a backup, before its manifest.
pub async fn store_in_backup(
    store: &Store,
    keys: &KeyRing,
    backup: &Manifest,
    configuration: &Configuration,
) -> Result<(), BackupError> {
    write(store, keys, &name_in(backup), configuration).await
}

/// Stores it after a change.
pub async fn archive(
    store: &Store,
    keys: &KeyRing,
    cluster_id: &str,
    configuration: &Configuration,
) -> Result<(), BackupError> {
    let change =
        Change { time_ms: configuration.time_ms, founding: configuration.founding.clone() };
    write(store, keys, &change.name(cluster_id), configuration).await
}

/// As it was when a backup was made; `None`: the release that made it stored none.
pub async fn of_backup(
    store: &Store,
    keys: &KeyRing,
    backup: &Manifest,
) -> Result<Option<Configuration>, BackupError> {
    if !backup.has_configuration {
        return Ok(None);
    }
    read(store, keys, &name_in(backup)).await.map(Some)
}

/// As it was after the last change of this founding up to `until_ms`, if one is archived.
pub async fn last_archived(
    store: &Store,
    keys: &KeyRing,
    cluster_id: &str,
    founding: &str,
    until_ms: u64,
) -> Result<Option<Configuration>, BackupError> {
    let changes = changes(store, cluster_id).await?;
    match changes.iter().rfind(|it| it.founding == founding && it.time_ms <= until_ms) {
        Some(change) => read(store, keys, &change.name(cluster_id)).await.map(Some),
        None => Ok(None),
    }
}

/// Removes the changes that no moment from `from_ms` on needs.
pub(crate) async fn prune(
    store: &Store,
    cluster_id: &str,
    from_ms: u64,
) -> Result<(), BackupError> {
    let (changes, mut seen) = (changes(store, cluster_id).await?, BTreeSet::new());
    for change in changes.iter().rev().filter(|change| change.time_ms < from_ms) {
        // The last one before that moment still holds at it.
        if !seen.insert(&change.founding) {
            store.delete(&change.name(cluster_id)).await?;
        }
    }
    Ok(())
}

/// Oldest first.
async fn changes(store: &Store, cluster_id: &str) -> Result<Vec<Change>, BackupError> {
    let objects = store.objects(&folder(cluster_id)).await?;
    let mut changes: Vec<_> = objects.iter().filter_map(|it| Change::parse(&it.name)).collect();
    changes.sort_unstable();
    Ok(changes)
}

fn folder(cluster_id: &str) -> String {
    format!("{cluster_id}/configuration")
}

pub(crate) fn name_in(backup: &Manifest) -> String {
    format!("{}/{NAME}", manifest::folder(&backup.cluster_id, &backup.id))
}

async fn write(
    store: &Store,
    keys: &KeyRing,
    name: &str,
    configuration: &Configuration,
) -> Result<(), BackupError> {
    let bytes = configuration.encode_to_vec();
    let (len, source) = (bytes.len() as u64, Cursor::new(bytes));
    transfer::upload(store, keys, name, Content::Log, len, source, Default::default()).await?;
    Ok(())
}

async fn read(store: &Store, keys: &KeyRing, name: &str) -> Result<Configuration, BackupError> {
    let mut object = transfer::open(store, keys, name).await?;
    let reading = tokio::task::spawn_blocking(move || {
        let mut bytes = Vec::new();
        object.read_to_end(&mut bytes).map(|_| bytes)
    });
    let bytes = reading.await.unwrap_or_else(|panic| Err(std::io::Error::other(panic)));
    Configuration::decode(&bytes.map_err(BackupError::Source)?[..])
        .map_err(|error| BackupError::Damaged { name: name.to_owned(), reason: error.to_string() })
}
