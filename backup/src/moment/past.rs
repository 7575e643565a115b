//! What can be restored of an instance: its backups, and the archived log between them.

use super::Listener;
use crate::Store;
use crate::archive::window::{
    base_for, bases, lags_behind_resharding, may_come_to, nearest, spans,
};
use crate::archive::{Base, ShardLog, Span};
use crate::rebuild::{ShardArchive, Vault};
use anyhow::{anyhow, ensure};
use holdfast_platform::clock::wall_ms;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// What has just happened is archived within a minute, if nothing else is set.
const ARCHIVED_WITHIN: Duration = Duration::from_secs(180);
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Everything that a store has of one instance.
pub struct Past {
    pub cluster_id: String,
    pub bases: Vec<Base>,
    pub logs: BTreeMap<u32, ShardLog>,
}

impl Past {
    /// Without a `vault` nothing can be restored, but all can be listed.
    pub async fn read(
        store: &Store,
        vault: Option<Vault>,
        cluster_id: &str,
    ) -> anyhow::Result<Self> {
        let mut logs = BTreeMap::new();
        for shard in store.log_shards(cluster_id).await? {
            logs.insert(shard, store.log(cluster_id, shard).await?);
        }
        if let Some(vault) = vault {
            let cluster_id = cluster_id.to_owned();
            let read = tokio::task::spawn_blocking(move || {
                for (&shard, log) in &mut logs {
                    ShardArchive { objects: &vault, cluster_id: &cluster_id, shard }
                        .read_founding(log);
                }
                logs
            });
            logs = read.await?;
        }
        let backups = store.manifests(cluster_id).await?;
        Ok(Self { cluster_id: cluster_id.to_owned(), bases: bases(&backups, &logs), logs })
    }

    /// Of the log of its first shard; empty: not known.
    pub(super) fn founding(&self) -> String {
        self.logs.values().next().map(|log| log.founding.clone()).unwrap_or_default()
    }

    pub fn spans(&self) -> Vec<Span> {
        spans(&self.bases)
    }

    /// Waits for the archive if the moment is a recent one.
    pub(super) async fn leading_to(
        vault: &Vault,
        cluster_id: &str,
        at_ms: u64,
        listener: &dyn Listener,
    ) -> anyhow::Result<(Self, Base)> {
        ensure!(at_ms <= wall_ms(), "{} is still to come", listener.show(at_ms));
        let (begun, mut told) = (Instant::now(), false);
        loop {
            let past = Self::read(&vault.store, Some(vault.clone()), cluster_id).await?;
            let logs = past.logs.iter().map(|(shard, log)| (*shard, log.as_of(at_ms))).collect();
            let backups: Vec<_> = past.bases.iter().filter_map(|it| it.backup.clone()).collect();
            let all = bases(&backups, &logs);
            let is_fresh = wall_ms().saturating_sub(at_ms) < ARCHIVED_WITHIN.as_millis() as u64
                && begun.elapsed() <= ARCHIVED_WITHIN;
            let waits = is_fresh && lags_behind_resharding(&all, at_ms);
            if let Some(base) = base_for(&all, at_ms).filter(|_| !waits) {
                past.warn_of_losses_before(at_ms, listener);
                let base = base.clone();
                return Ok((past, base));
            }
            if !(waits || is_fresh && may_come_to(&past.spans(), at_ms)) {
                return Err(past.no_way_to(at_ms, listener));
            }
            if !std::mem::replace(&mut told, true) {
                listener.waits();
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    pub(super) fn warn_of_losses_before(&self, at_ms: u64, listener: &dyn Listener) {
        for (shard, log) in &self.logs {
            if let Some(until_ms) = log.lost_until_ms().filter(|ms| *ms < at_ms) {
                let until = listener.show(until_ms);
                listener.warn(format!(
                    "shard {shard} has lost writes, and they are NOT in this state. To get them, ask for the moment {until}"
                ));
            }
        }
    }

    fn no_way_to(&self, at_ms: u64, listener: &dyn Listener) -> anyhow::Error {
        let show = |ms| listener.show(ms);
        let at = show(at_ms);
        match nearest(&self.spans(), at_ms) {
            (None, None) => anyhow!("there is no backup and no log to restore {at} from"),
            (Some(ms), None) => anyhow!("{at} is not archived; the last moment is {}", show(ms)),
            (None, Some(ms)) => anyhow!("{at} is not kept; the first moment is {}", show(ms)),
            (Some(before), Some(after)) => {
                let (before, after) = (show(before), show(after));
                anyhow!("{at} is not archived; the nearest moments are {before} and {after}")
            }
        }
    }
}
