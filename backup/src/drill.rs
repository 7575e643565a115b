//! A restore for practice: the backup before and the log since must give the state that a backup has.
//!
//! The two states come from different objects, and mostly from different replicas. Equal digests prove both backups,
//! the log between them, and the code that restores.

use crate::rebuild::{ShardArchive, Vault};
use crate::{Manifest, ShardPart};
use anyhow::ensure;
use holdfast_engine::replay::ReplayError;

/// How far a drill could go with a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// An engine loads it. No archived log leads there.
    Loaded,
    /// The log leads to a state with the same digest.
    Compared,
}

/// Drills one shard of a backup, with one engine in memory at a time. Blocks.
pub fn run(vault: &Vault, backup: &Manifest, part: &ShardPart) -> anyhow::Result<Proof> {
    let (cluster_id, shard) = (backup.cluster_id.as_str(), part.shard);
    let archive = ShardArchive { objects: vault, cluster_id, shard };
    let digest = archive.load(backup)?.digest();
    let mut backups = vault.runtime.block_on(vault.store.manifests(cluster_id))?;
    let mut log = vault.runtime.block_on(vault.store.log(cluster_id, shard))?;
    archive.keep_own(&part.founding, &mut backups, &mut log);
    let before = backups
        .iter()
        .rfind(|before| before.part(shard).is_some_and(|before| before.index < part.index));
    let chain = log.after_checkpoint(before.and_then(|before| before.part(shard)));
    if chain.last().is_none_or(|last| last.last < part.index) {
        return Ok(Proof::Loaded);
    }
    let replay = match archive.rebuild(before, &chain, |index, _, _| index > part.index) {
        Err(error) if error.downcast_ref().is_some_and(is_refusal) => return Ok(Proof::Loaded),
        replay => replay?,
    };
    ensure!(
        replay.engine().digest() == digest,
        "the archived log of shard {shard} leads to another state than backup {} has",
        backup.id
    );
    Ok(Proof::Compared)
}

/// A log that is whole, and that no restore would go through, is no damage.
fn is_refusal(error: &ReplayError) -> bool {
    !matches!(error, ReplayError::Unreadable { .. })
}
