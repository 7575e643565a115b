//! `holdfast backup create`: asks the sentinels for a backup and waits for it.

use super::source::{Source, StoreArgs};
use super::time::ZoneArgs;
use crate::cluster::ClusterArgs;
use crate::output::say;
use crate::progress;
use anyhow::{Context, bail, ensure};
use holdfast_backup::moment::warn_if_torn;
use holdfast_platform::random;
use holdfast_proto::v1::{Backup, BackupsReply};
use indicatif::{HumanBytes, HumanCount};
use std::time::{Duration, Instant};

/// Between two questions: a sixteenth of the time so far, within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// The work goes on without whoever waits for it; this is only about asking.
const SILENCE_MAX: Duration = Duration::from_secs(60);

#[derive(clap::Args)]
pub(crate) struct CreateArgs {
    /// Refuse if the store has this many manual backups: they are never pruned automatically.
    #[arg(long, value_name = "COUNT", default_value_t = 30)]
    limit: usize,
}

impl CreateArgs {
    pub(super) async fn check_limit(&self, cluster: &ClusterArgs) -> anyhow::Result<()> {
        // Only the nodes need to reach the store.
        let Ok(source) = Source::open(&StoreArgs::default(), cluster) else { return Ok(()) };
        let backups = source.store.manifests(&cluster.backups_id()?).await.unwrap_or_default();
        let count = backups.iter().filter(|backup| !backup.scheduled).count();
        ensure!(
            count < self.limit,
            "the store has {count} manual backups: delete one, or raise --limit"
        );
        Ok(())
    }
}

pub(super) async fn run(args: &CreateArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    args.check_limit(cluster).await?;
    let backup = make(cluster).await?;
    report(&backup, cluster);
    if let Ok(source) = Source::open(&StoreArgs::default(), cluster)
        && let Ok(manifest) = source.find(Some(&backup.id)).await
    {
        warn_if_torn(&manifest, &ZoneArgs::default());
    }
    Ok(())
}

/// Has a backup made and waits for it.
pub(crate) async fn make(cluster: &ClusterArgs) -> anyhow::Result<Backup> {
    let access = cluster.access()?;
    let begun = access.begin_backup(random::number()).await?;
    let bar = progress::bytes(&begun.id, 0);
    let (asked, mut heard, mut told) = (Instant::now(), Instant::now(), Vec::new());
    let backup = loop {
        tokio::time::sleep((asked.elapsed() / 16).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        let reply = match access.backups().await {
            Ok(reply) => reply,
            // Another sentinel takes over.
            Err(_) if heard.elapsed() < SILENCE_MAX => continue,
            Err(error) => return Err(error).context("the backup may still be under way"),
        };
        heard = Instant::now();
        let backup = reply.backups.iter().find(|backup| backup.number == begun.number);
        let backup = backup.context("the sentinels do not know of the backup any more")?;
        if backup.ended_ms != 0 {
            break backup.clone();
        }
        for trouble in reply.progress.iter().map(|shard| &shard.trouble) {
            if !trouble.is_empty() && !told.contains(trouble) {
                bar.suspend(|| eprintln!("holdfast: {trouble}; trying again"));
                told.push(trouble.clone());
            }
        }
        bar.set_length(total_bytes(backup, &reply));
        bar.set_position(done_bytes(backup, &reply));
    };
    bar.finish_and_clear();
    if !backup.error.is_empty() {
        bail!("backup {} failed: {}", backup.id, backup.error);
    }
    Ok(backup)
}

fn report(backup: &Backup, cluster: &ClusterArgs) {
    let keys: u64 = backup.parts.iter().map(|part| part.keys).sum();
    let bytes: u64 = backup.parts.iter().map(|part| part.len_bytes).sum();
    let stored: u64 = backup.parts.iter().map(|part| part.stored_bytes).sum();
    let took_ms = backup.ended_ms.saturating_sub(backup.begun_ms);
    if cluster.json {
        let value = serde_json::json!({
            "id": backup.id,
            "begun_ms": backup.begun_ms,
            "ended_ms": backup.ended_ms,
            "shards": backup.shards,
            "keys": keys,
            "bytes": bytes,
            "stored_bytes": stored,
        });
        return say!("{value}");
    }
    say!(
        "backup {}: {} keys, {} stored, in {:.1} s",
        backup.id,
        HumanCount(keys),
        HumanBytes(stored),
        took_ms as f64 / 1000.0
    );
}

fn done_bytes(backup: &Backup, reply: &BackupsReply) -> u64 {
    let stored: u64 = backup.parts.iter().map(|part| part.len_bytes).sum();
    stored + reply.progress.iter().map(|shard| shard.done_bytes).sum::<u64>()
}

/// As far as it is known: a shard whose checkpoint is being taken counts from later on.
fn total_bytes(backup: &Backup, reply: &BackupsReply) -> u64 {
    let stored: u64 = backup.parts.iter().map(|part| part.len_bytes).sum();
    stored + reply.progress.iter().map(|shard| shard.total_bytes).sum::<u64>()
}
