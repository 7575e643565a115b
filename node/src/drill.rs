//! The weekly proof of a backup, on an order of the sentinels.

use crate::backups::{Backups, Failure};
use crate::machine_memory;
use crate::shared::NodeShared;
use anyhow::{Context, ensure};
use holdfast_backup::rebuild::{Objects as _, Vault};
use holdfast_backup::{BackupError, ShardPart, drill};
use holdfast_engine::rdb;
use holdfast_platform::config_file::to_hex;
use tokio::sync::oneshot;
use tonic::Status;

/// Ten steps behind everything else.
const VERIFY_NICE: i32 = 10;
impl Backups {
    /// Drills a backup. Returns what is wrong with it; an error is about the store.
    pub(crate) async fn verify(&self, node: &NodeShared, backup: &str) -> Result<String, Status> {
        let vault = Vault::new(self.config()?)
            .map_err(|error| Failure::from(anyhow::Error::from(error)))?;
        let (cluster_id, backup) = (to_hex(&node.cluster_id), backup.to_owned());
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
            Err(error) if format!("{error:#}").contains(&outage) => {
                Err(Failure::from(error).into())
            }
            Err(error) => Ok(format!("{error:#}")),
        }
    }
}

fn prove(vault: &Vault, cluster_id: &str, backup: &str) -> anyhow::Result<()> {
    let manifest = vault.runtime.block_on(vault.store.manifest(cluster_id, backup))?;
    for part in &manifest.shards {
        let name = manifest.object_name(part);
        let keys = rdb::count_keys(vault.open(&name)?).with_context(|| name.clone())?;
        ensure!(keys == part.keys, "{name} has {keys} keys, not {}", part.keys);
        if fits(part) {
            let proof = drill::run(vault, &manifest, part)?;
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

/// Generously: values may be compressed in a checkpoint, and this node's replicas must not run short.
fn fits(part: &ShardPart) -> bool {
    let needed = part.bytes.saturating_mul(8).saturating_add(part.keys.saturating_mul(200));
    machine_memory::unused().is_some_and(|unused| needed < unused)
}
