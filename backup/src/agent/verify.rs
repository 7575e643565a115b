//! The weekly proof of a backup, on an order of the sentinels.

use super::watched_reader::WatchedReader;
use super::{Backups, Failure};
use crate::drill::{self, Proof};
use crate::rebuild::{Objects as _, Vault};
use crate::{BackupError, Manifest, ShardPart};
use anyhow::{Context, ensure};
use holdfast_engine::rdb;
use holdfast_platform::config_file::to_hex;
use holdfast_platform::{clock, memory};
use std::cell::Cell;
use std::io::{self, Read};
use std::time::Duration;
use tokio::sync::oneshot;
use tonic::Status;

/// Ten steps behind everything else.
const VERIFY_NICE: i32 = 10;
/// Between two looks at the memory, in which a drill takes some megabytes.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// A drill leaves an eighth of the node's memory unused, or so much.
const RESERVE_BYTES_MAX: u64 = 512 << 20;

impl Backups {
    /// Drills a backup. Returns what is wrong with it; an error is about the store, or about this build.
    pub async fn verify(&self, uuid: &[u8], backup: &str) -> Result<String, Status> {
        let vault = Vault::new(self.config()?)
            .map_err(|error| Failure::from(anyhow::Error::from(error)))?;
        let (cluster_id, backup) = (to_hex(uuid), backup.to_owned());
        let outage =
            BackupError::Store { url: vault.store.url().to_owned(), reason: String::new() }
                .to_string();
        let (answer, damage) = oneshot::channel();
        let reading = move || {
            // Whatever else runs on this machine goes first.
            let _ = rustix::process::nice(VERIFY_NICE);
            // The asker may have given up.
            let _ = answer.send(prove(&vault, &cluster_id, &backup));
        };
        let thread = std::thread::Builder::new().name("verify-backup".to_owned());
        thread.spawn(reading).map_err(|error| Status::internal(error.to_string()))?;
        let damage = damage.await.map_err(|_| Status::internal("the thread ended by a panic"))?;
        match damage {
            Ok(()) => Ok(String::new()),
            // It comes wrapped in errors of readers, some of which keep only its text.
            Err(error)
                if format!("{error:#}").contains(&outage) || super::restore::is_too_new(&error) =>
            {
                Err(Failure::from(error).into())
            }
            Err(error) => Ok(format!("{error:#}")),
        }
    }
}

fn prove(vault: &Vault, cluster_id: &str, backup: &str) -> anyhow::Result<()> {
    let read = || vault.runtime.block_on(vault.store.manifest(cluster_id, backup));
    let proof = prove_parts(vault, &read()?);
    // Its successor may have come meanwhile. The sentinels ask again, for the newest.
    if proof.is_err() && matches!(read(), Err(BackupError::Missing(_))) {
        let reason = "the backup was removed during its drill".to_owned();
        return Err(BackupError::Store { url: vault.store.url().to_owned(), reason }.into());
    }
    proof
}

fn prove_parts(vault: &Vault, manifest: &Manifest) -> anyhow::Result<()> {
    let backup = &manifest.id;
    for part in &manifest.shards {
        let name = manifest.object_name(part);
        let keys = count_keys(vault.open(&name)?, memory::unused).with_context(|| name.clone())?;
        if let Some(keys) = keys {
            ensure!(keys == part.keys, "{name} has {keys} keys, not {}", part.keys);
        }
        if let Some(tail) = part.tail_object() {
            let name = manifest.name_of(tail.file);
            io::copy(&mut vault.open(&name)?, &mut io::sink()).context(name)?;
        }
        let proof = if keys.is_some() && fits(part) {
            drill::run(vault, manifest, part, &has_room())?
        } else {
            Proof::TooLarge
        };
        // What this thread has freed serves no other.
        holdfast_memory::trim();
        if proof != Proof::TooLarge {
            tracing::info!(backup, shard = part.shard, ?proof, "drilled");
        } else {
            tracing::warn!(
                backup,
                shard = part.shard,
                "only read through: too little memory for a drill"
            );
        }
    }
    Ok(())
}

/// `None`: a value is too large for the memory that is left, and the rest was only read.
fn count_keys(file: impl Read, unused: impl Fn() -> Option<u64>) -> anyhow::Result<Option<u64>> {
    // A value is made of its bytes, and so held twice.
    let unused_min = unused().map_or(0, |unused| unused / 3 * 2);
    let is_short = || unused().is_some_and(|unused| unused < unused_min);
    let mut file = WatchedReader::new(file, is_short);
    match (rdb::count_keys(&mut file), file.rest_if_short()) {
        (Err(_), Some(mut rest)) => Ok(io::copy(&mut rest, &mut io::sink()).map(|_| None)?),
        (keys, _) => Ok(Some(keys?)),
    }
}

/// Generously: values may be compressed in a checkpoint, and this node's replicas must not run short.
pub(super) fn fits(part: &ShardPart) -> bool {
    let needed = part.bytes.saturating_mul(8).saturating_add(part.keys.saturating_mul(200));
    memory::unused().is_some_and(|unused| needed < unused)
}

fn has_room() -> impl Fn() -> bool {
    let reserve = (memory::limit().bytes / 8).min(RESERVE_BYTES_MAX);
    let next_look = Cell::new(Duration::ZERO);
    move || {
        let now = clock::monotonic();
        if now < next_look.get() {
            return true;
        }
        next_look.set(now + LOOK_EVERY);
        memory::unused().is_some_and(|unused| unused > reserve)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_takes_much_of_the_memory_is_only_read() {
        // One string of 4 MiB, without a checksum.
        let head = b"REDIS0009\0\x01k\x80\0\x40\0\0";
        let file = [&head[..], &vec![7; 4 << 20], b"\xff", &[0; 8]].concat();
        let counted = |start: u64| {
            let (unused, mut rest) = (Cell::new(start), &file[..]);
            let keys = count_keys(&mut rest, || Some(unused.replace(unused.get() - (64 << 10))));
            (keys.unwrap(), rest.len())
        };
        assert_eq!([counted(100 << 20), counted(8 << 20)], [(Some(1), 0), (None, 0)]);
    }
}
