//! A shard whose only copy is gone for good comes back from the store: its last backup, and the log after that.

use crate::checkpoint_files::Writer;
use anyhow::{Context, ensure};
use holdfast_backup::StoreConfig;
use holdfast_backup::rebuild::{ShardArchive, Vault};
use holdfast_proto::ids::{LogIndex, Term};
use holdfast_proto::v1;
use std::io::Read as _;
use std::path::Path;

const SLICE_BYTES: usize = 1024 * 1024;

/// A checkpoint that was made of what is in the store.
pub(crate) struct Restored {
    pub(crate) index: LogIndex,
    pub(crate) term: Term,
    /// The greatest in the archive, which may lie behind a gap.
    pub(crate) last_term: Term,
}

/// Writes the latest state that the store has of a shard into `folder`. Blocks, within a runtime.
pub(crate) fn run(
    config: &StoreConfig,
    cluster_id: &str,
    shard: &v1::ShardInfo,
    folder: &Path,
) -> anyhow::Result<Restored> {
    let vault = Vault::new(config)?;
    let backups = vault.runtime.block_on(vault.store.manifests(cluster_id))?;
    let backup = backups.iter().rfind(|backup| backup.part(shard.id).is_some());
    let part = backup.and_then(|backup| backup.part(shard.id));
    let slots: Vec<_> = shard.slots.iter().map(|range| (range.first, range.last)).collect();
    ensure!(
        part.is_none_or(|part| part.slots == slots),
        "its slots have moved since its last backup"
    );
    let log = vault.runtime.block_on(vault.store.log(cluster_id, shard.id))?;
    let chain = log.after_checkpoint(part);
    let end = chain.last().map(|last| (last.last, last.piece.term));
    let (index, term) = end
        .or_else(|| part.map(|part| (part.index, part.term.max(1))))
        .context("there is no backup of it")?;
    let archive = ShardArchive { objects: &vault, cluster_id, shard: shard.id };
    let replay = archive.rebuild(backup, &chain, |_, _, _| false)?;
    let is_current = replay.engine().slots_epoch() == shard.slots_epoch;
    ensure!(is_current, "its slots have moved since its log was archived");
    let (mut state, mut writer) = (replay.into_file(), Writer::create(folder, "restored")?);
    let mut slice = vec![0; SLICE_BYTES];
    while let len @ 1.. = state.read(&mut slice)? {
        writer.write(&slice[..len])?;
    }
    writer.finish(LogIndex(index))?;
    let last_term = log.end().map_or(term, |(_, last)| last.max(term));
    Ok(Restored { index: LogIndex(index), term: Term(term), last_term: Term(last_term) })
}
