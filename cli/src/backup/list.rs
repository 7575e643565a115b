//! `holdfast backup list`, `show`, `pin` and `delete`.

use super::source::{Source, check_one_owner};
use crate::cluster::ClusterArgs;
use crate::output::say;
use crate::output::table;
use anyhow::bail;
use holdfast_backup::deletion::{self, Deleted, NotDeleted};
use holdfast_backup::retention::pin_name;
use holdfast_backup::{BackupError, Manifest, ShardPart};
use holdfast_sentinel::time::date_and_time;
use indicatif::{HumanBytes, HumanCount};

pub(super) async fn list(source: &Source, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let backups = source.all().await?;
    if cluster.json {
        let value: Vec<_> = backups
            .iter()
            .map(|(cluster_id, id, manifest)| match manifest {
                Ok(manifest) => overview(manifest),
                Err(BackupError::Damaged { reason, .. }) => serde_json::json!({
                    "id": id, "cluster_id": cluster_id, "finished": false, "damage": reason,
                }),
                Err(_) => serde_json::json!({
                    "id": id, "cluster_id": cluster_id, "finished": false,
                }),
            })
            .collect();
        say!("{}", serde_json::Value::from(value));
        return Ok(());
    }
    if backups.is_empty() {
        say!("there are no backups in {}", source.store.url());
        return Ok(());
    }
    let mut rows = table(["backup", "time (UTC)", "keys", "data", "stored", "shards"]);
    for (_, id, manifest) in &backups {
        match manifest {
            Ok(manifest) => rows.add_row([
                id.clone(),
                date_and_time(manifest.begun_ms),
                HumanCount(manifest.keys()).to_string(),
                HumanBytes(manifest.bytes()).to_string(),
                HumanBytes(manifest.stored_bytes()).to_string(),
                manifest.shards.len().to_string(),
            ]),
            Err(BackupError::Damaged { .. }) => rows.add_row([id.as_str(), "damaged"]),
            Err(_) => rows.add_row([id.as_str(), "under way, or never finished"]),
        };
    }
    say!("{rows}");
    Ok(())
}

fn overview(manifest: &Manifest) -> serde_json::Value {
    serde_json::json!({
        "id": manifest.id,
        "cluster_id": manifest.cluster_id,
        "finished": true,
        "begun_ms": manifest.begun_ms,
        "ended_ms": manifest.ended_ms,
        "keys": manifest.keys(),
        "bytes": manifest.bytes(),
        "stored_bytes": manifest.stored_bytes(),
        "scheduled": manifest.scheduled,
        "shards": manifest.shards.len(),
        "may_be_torn": manifest.may_be_torn(),
    })
}

pub(super) fn show(manifest: &Manifest, cluster: &ClusterArgs) -> anyhow::Result<()> {
    if cluster.json {
        say!("{}", serde_json::to_string(manifest)?);
        return Ok(());
    }
    say!("backup     {}", manifest.id);
    say!("cluster    {}, holdfast {}", manifest.cluster_id, manifest.holdfast);
    say!("begun      {} UTC", date_and_time(manifest.begun_ms));
    say!("ended      {} UTC", date_and_time(manifest.ended_ms));
    say!("keys       {}", HumanCount(manifest.keys()));
    let held =
        if manifest.has_configuration { "held" } else { "not held: an earlier release made it" };
    say!("config     users and settings are {held}");
    let (data, stored) = (HumanBytes(manifest.bytes()), HumanBytes(manifest.stored_bytes()));
    say!("size       {data}, {stored} in the store\n");
    let mut rows = table(["shard", "state at (UTC)", "keys", "stored", "key", "object"]);
    for part in &manifest.shards {
        let ShardPart { shard, time_ms, keys, stored_bytes, key_id, object, .. } = part;
        rows.add_row([
            shard.to_string(),
            date_and_time(*time_ms),
            HumanCount(*keys).to_string(),
            HumanBytes(*stored_bytes).to_string(),
            key_id.clone(),
            object.clone(),
        ]);
    }
    say!("{rows}");
    holdfast_backup::moment::warn_if_torn(manifest, &super::time::ZoneArgs::default());
    Ok(())
}

pub(super) async fn pin(
    source: &Source,
    id: &str,
    pinned: bool,
    cluster: &ClusterArgs,
) -> anyhow::Result<()> {
    let manifest = source.find(Some(id)).await?;
    let name = pin_name(&manifest.cluster_id, id);
    match pinned {
        true => source.store.put(&name, Vec::new()).await?,
        false => source.store.delete(&name).await?,
    }
    if cluster.json {
        say!("{}", serde_json::json!({ "id": id, "pinned": pinned }));
    } else if pinned {
        say!("backup {id} stays until it is deleted");
    } else {
        say!("backup {id} expires under the retention policy");
    }
    Ok(())
}

pub(super) async fn delete(
    source: &Source,
    id: &str,
    force: bool,
    cluster: &ClusterArgs,
) -> anyhow::Result<()> {
    let mut backups = source.all().await?;
    backups.retain(|(_, other, _)| other == id);
    check_one_owner(id, backups.iter().map(|(owner, ..)| owner.as_str()))?;
    let Some((cluster_id, ..)) = backups.first() else {
        bail!("there is no backup {id} in {}", source.store.url());
    };
    let Deleted { freed_bytes: freed, was_newest } =
        match deletion::delete(&source.store, cluster_id, id, force).await {
            Err(NotDeleted::Protected(reason)) => {
                bail!("{reason}; --force deletes it all the same")
            }
            deleted => deleted?,
        };
    if cluster.json {
        say!("{}", serde_json::json!({ "id": id, "deleted": true, "freed_bytes": freed }));
    } else {
        say!("backup {id} deleted, {} freed", HumanBytes(freed));
        if was_newest {
            say!(
                "It was the last one. If its cluster runs, `holdfast backup create` makes another; until then a check may find it missing."
            );
        }
    }
    Ok(())
}
