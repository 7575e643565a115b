//! What can be restored of a cluster: its backups, and the archived log between them.

use super::source::Source;
use super::time::ZoneArgs;
use anyhow::{anyhow, bail, ensure};
use holdfast_backup::archive::window::{
    base_for, bases, lags_behind_resharding, may_come_to, nearest, spans,
};
use holdfast_backup::archive::{Base, Entry, Heading, Part, ShardLog, Span};
use holdfast_backup::rebuild::ShardArchive;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// What has just happened is archived within a minute, if nothing else is set.
const ARCHIVED_WITHIN: Duration = Duration::from_secs(180);
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Everything that is known of one cluster.
pub(crate) struct Past {
    pub(crate) cluster_id: String,
    pub(crate) bases: Vec<Base>,
    pub(crate) logs: BTreeMap<u32, ShardLog>,
}

impl Past {
    pub(crate) async fn of(source: &Source) -> anyhow::Result<Self> {
        let clusters = source.clusters().await?;
        let [cluster_id] = clusters.as_slice() else {
            let (url, all) = (source.store.url(), clusters.join(", "));
            match clusters.is_empty() {
                true => bail!("there is nothing in {url}"),
                false => bail!("{url} has several clusters; name one with --of: {all}"),
            }
        };
        let mut logs = BTreeMap::new();
        for shard in source.store.log_shards(cluster_id).await? {
            logs.insert(shard, source.store.log(cluster_id, shard).await?);
        }
        // Without a key nothing can be restored, but all can be listed.
        if let Ok(vault) = source.vault() {
            let cluster_id = cluster_id.clone();
            let read = tokio::task::spawn_blocking(move || {
                for (&shard, log) in &mut logs {
                    ShardArchive { objects: &vault, cluster_id: &cluster_id, shard }
                        .read_founding(log);
                }
                logs
            });
            logs = read.await?;
        }
        let backups = source.store.manifests(cluster_id).await?;
        Ok(Self { cluster_id: cluster_id.clone(), bases: bases(&backups, &logs), logs })
    }

    /// Of the log of its first shard; empty: not known.
    pub(super) fn founding(&self) -> String {
        self.logs.values().next().map(|log| log.founding.clone()).unwrap_or_default()
    }

    pub(crate) fn spans(&self) -> Vec<Span> {
        spans(&self.bases)
    }

    /// Waits for the archive if the moment is a recent one.
    pub(crate) async fn leading_to(
        source: &Source,
        at_ms: u64,
        zone: &ZoneArgs,
    ) -> anyhow::Result<(Self, Base)> {
        ensure!(at_ms <= super::time::now_ms(), "{} is still to come", zone.show(at_ms));
        let (begun, mut told) = (Instant::now(), false);
        loop {
            let past = Self::of(source).await?;
            let logs = past.logs.iter().map(|(shard, log)| (*shard, log.as_of(at_ms))).collect();
            let backups: Vec<_> = past.bases.iter().filter_map(|it| it.backup.clone()).collect();
            let all = bases(&backups, &logs);
            let is_fresh = super::time::now_ms().saturating_sub(at_ms)
                < ARCHIVED_WITHIN.as_millis() as u64
                && begun.elapsed() <= ARCHIVED_WITHIN;
            let waits = is_fresh && lags_behind_resharding(&all, at_ms);
            if let Some(base) = base_for(&all, at_ms).filter(|_| !waits) {
                past.tell_of_losses_before(at_ms, zone);
                let base = base.clone();
                return Ok((past, base));
            }
            if !(waits || is_fresh && may_come_to(&past.spans(), at_ms)) {
                return Err(past.no_way_to(at_ms, zone));
            }
            if !std::mem::replace(&mut told, true) {
                eprintln!("holdfast: waiting until the log of that moment is archived");
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    pub(super) fn tell_of_losses_before(&self, at_ms: u64, zone: &ZoneArgs) {
        for (shard, log) in &self.logs {
            if let Some(until_ms) = log.lost_until_ms().filter(|ms| *ms < at_ms) {
                let until = zone.show(until_ms);
                eprintln!(
                    "holdfast: shard {shard} has lost writes, and they are NOT in this state. To get them, ask for the moment {until}"
                );
            }
        }
    }

    fn no_way_to(&self, at_ms: u64, zone: &ZoneArgs) -> anyhow::Error {
        let at = zone.show(at_ms);
        match nearest(&self.spans(), at_ms) {
            (None, None) => anyhow!("there is no backup and no log to restore {at} from"),
            (Some(ms), None) => {
                anyhow!("{at} is not archived; the last moment is {}", zone.show(ms))
            }
            (None, Some(ms)) => anyhow!("{at} is not kept; the first moment is {}", zone.show(ms)),
            (Some(before), Some(after)) => {
                let (before, after) = (zone.show(before), zone.show(after));
                anyhow!("{at} is not archived; the nearest moments are {before} and {after}")
            }
        }
    }
}

impl Source {
    /// Hands over the entries of some parts of a shard's log. To be called on a thread for blocking work.
    pub(crate) fn read_log(
        &self,
        cluster_id: &str,
        shard: u32,
        parts: &[Part],
        mut take: impl FnMut(&Heading, Entry) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let archive = ShardArchive { objects: &self.vault()?, cluster_id, shard };
        let mut take = |heading: &Heading, entry| take(heading, entry).map(|()| true);
        // One by one: to be looked at they need not follow on each other, and after a recovery they may not.
        parts.iter().try_for_each(|part| archive.read_log(&[*part], &mut take))
    }
}
