//! `holdfast backup check`, `verify` and `drill`: whether what is stored can be restored.

use super::source::Source;
use super::state;
use crate::cluster::ClusterArgs;
use crate::output::say;
use anyhow::bail;
use holdfast_backup::drill::{self, Proof};
use holdfast_backup::moment::State;
use indicatif::HumanCount;

pub(super) async fn verify(
    source: Source,
    state: State,
    cluster: &ClusterArgs,
) -> anyhow::Result<()> {
    state::check_keys(&state, &source).await?;
    let (name, way) = (state.name.clone(), state::way(&state));
    let reading = move || state::read(&state, &source, "reading", |_| Ok(()));
    let keys = tokio::task::spawn_blocking(reading).await??;
    if cluster.json {
        say!("{}", serde_json::json!({ "state": name, "keys": keys, "whole": true }));
    } else {
        say!("{name}: intact, {} keys, from {way}", HumanCount(keys));
    }
    Ok(())
}

pub(super) async fn drill(
    source: &Source,
    backup: Option<&str>,
    cluster: &ClusterArgs,
) -> anyhow::Result<()> {
    let (backup, vault) = (source.find(backup).await?, source.vault()?);
    source.check_keys(&backup)?;
    let id = backup.id.clone();
    let drilling = move || {
        backup
            .shards
            .iter()
            .map(|part| drill::run(&vault, &backup, part, &|| true))
            .collect::<anyhow::Result<Vec<_>>>()
    };
    let proofs = tokio::task::spawn_blocking(drilling).await??;
    let (shards, compared) =
        (proofs.len(), proofs.iter().filter(|proof| **proof == Proof::Compared).count());
    if cluster.json {
        say!("{}", serde_json::json!({ "id": id, "shards": shards, "compared": compared }));
    } else {
        say!(
            "backup {id}: all {shards} shards load; the archived log reaches {compared} of them, with equal digests"
        );
    }
    Ok(())
}

pub(super) async fn check(source: &Source, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let (mut backups, mut wrong) = (0, Vec::new());
    for (_, _, manifest) in source.all().await? {
        match manifest {
            Ok(manifest) => wrong.extend(source.store.missing(&manifest).await?),
            Err(holdfast_backup::BackupError::Missing(_)) => continue,
            Err(error) => wrong.push(error.to_string()),
        }
        backups += 1;
    }
    if cluster.json {
        say!("{}", serde_json::json!({ "backups": backups, "wrong": wrong }));
    } else if wrong.is_empty() {
        say!("{backups} backups, all objects are there");
    }
    match wrong.as_slice() {
        [] => Ok(()),
        wrong => bail!("{}", wrong.join("\n")),
    }
}
