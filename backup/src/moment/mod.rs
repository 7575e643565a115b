//! The way to a stored state: a backup as it is, or the log that follows on one, applied up to some moment.

mod mistake;
mod past;

pub use past::Past;

use crate::Manifest;
use crate::archive::window::base_for;
use crate::archive::{Base, Part};
use crate::rebuild::{Objects, ShardArchive, Vault};
use crate::transactions::{Homes, Position};
use anyhow::{Context, ensure};
use holdfast_engine::replay::{Record, Replay};
use holdfast_proto::v1;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use mistake::Mistake;
use std::collections::BTreeMap;

/// A shard's archive may end just before it commits a transaction that another one, whose clock is up to 40 ms behind, finishes at
/// an earlier moment. The newest moment keeps clear of that.
const END_MARGIN_MS: u64 = 41;

/// Whoever has asked for a state.
pub trait Listener: Sync {
    /// In which it reads times.
    fn zone(&self) -> TimeZone;

    /// Something may be missing in the state.
    fn warn(&self, text: String);

    /// The moment is not archived yet.
    fn waits(&self) {}

    /// A moment, to the millisecond.
    fn show(&self, unix_ms: u64) -> String {
        let time = i64::try_from(unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
        let show = |time: Timestamp| {
            time.to_zoned_datetime(self.zone()).strftime("%F %T.%3f %Z").to_string()
        };
        time.map_or_else(|| format!("{unix_ms} ms"), show)
    }
}

/// Up to where the log is applied.
#[derive(Clone, Debug)]
pub(crate) enum End {
    /// What was made until then is in it; Unix time in ms.
    At(u64),
    /// The same after the clocks were set back, by shard in these parts.
    AtAgain(u64, BTreeMap<u32, Part>),
    Before(Mistake),
    /// By shard, the first record that is left out.
    Positions(BTreeMap<u32, Position>),
}

impl End {
    /// Whether a shard's log ends before this record.
    pub(crate) fn is_at(&self, shard: u32, index: u64, at_ms: u64, record: &Record<'_>) -> bool {
        let position = (index, record.number);
        match self {
            Self::At(end_ms) => at_ms > *end_ms,
            Self::AtAgain(end_ms, parts) => {
                at_ms > *end_ms
                    && !parts.get(&shard).is_some_and(|it| it.is_preceded_by(index, at_ms))
            }
            Self::Before(mistake) => mistake.is_reached(shard, position, at_ms),
            Self::Positions(ends) => position >= ends[&shard],
        }
    }
}

/// What is applied to a backup, or to empty shards.
#[derive(Clone)]
pub struct Log {
    /// By shard.
    pub parts: BTreeMap<u32, Vec<Part>>,
    pub(crate) end: End,
}

/// Ready to be read.
#[derive(Clone)]
pub struct State {
    /// For people, and to tell it from others.
    pub name: String,
    /// Unix time in ms.
    pub at_ms: u64,
    pub cluster_id: String,
    /// As manifests name it; empty: not known.
    pub founding: String,
    /// Where the way begins.
    pub backup: Option<Manifest>,
    /// `None`: it is the backup as it was stored.
    pub log: Option<Log>,
}

impl State {
    pub fn of_backup(manifest: Manifest) -> Self {
        let (name, at_ms) = (format!("backup {}", manifest.id), manifest.begun_ms);
        let (cluster_id, founding) = (manifest.cluster_id.clone(), first_founding(&manifest));
        Self { name, at_ms, cluster_id, founding, backup: Some(manifest), log: None }
    }

    /// Waits for the archive if the moment is a recent one.
    pub async fn of_moment(
        vault: &Vault,
        cluster_id: &str,
        moment: &v1::Moment,
        listener: &dyn Listener,
    ) -> anyhow::Result<Self> {
        if let Some(entry) = moment.before {
            return Self::before(vault, cluster_id, entry, listener).await;
        }
        let (at_ms, at) = (moment.at_ms, listener.show(moment.at_ms));
        let (past, base) = Past::leading_to(vault, cluster_id, at_ms, listener).await?;
        // No log may follow on its checkpoints, and then only their tails make transactions whole.
        if let Some(backup) = &base.backup
            && base.span.from_ms == base.span.until_ms
            && backup.shards.iter().any(|part| part.tail.is_some())
        {
            return Ok(Self::of_backup(backup.clone()));
        }
        let again = base.second_coming(at_ms);
        ensure!(
            again.is_empty() || moment.is_last.is_some(),
            "the clocks were set back, and have passed {at} twice. If they were ahead before that, add `--which last`; if they \
             were behind afterwards, `--which first`"
        );
        let (name, end) = match moment.is_last() {
            true => (format!("the last {at}"), End::AtAgain(at_ms, again)),
            false => (at, End::At(at_ms)),
        };
        Ok(Self::with_log(name, at_ms, &past, &base, end))
    }

    /// By the shortest way that ends before all parts of that command.
    async fn before(
        vault: &Vault,
        cluster_id: &str,
        entry: v1::LogPosition,
        listener: &dyn Listener,
    ) -> anyhow::Result<Self> {
        let (past, own) =
            (Past::read(&vault.store, Some(vault.clone()), cluster_id).await?, vault.clone());
        let mut mistake =
            tokio::task::spawn_blocking(move || Mistake::find(&own, &past, entry)).await??;
        let (past, _) = Past::leading_to(vault, cluster_id, mistake.at_ms, listener).await?;
        let vault = vault.clone();
        let locate = move || mistake.locate(&vault, &past).map(|()| (mistake, past));
        let (mistake, mut past) = tokio::task::spawn_blocking(locate).await??;
        past.bases.retain(|base| !base.backup.as_ref().is_some_and(|backup| mistake.is_in(backup)));
        let at_ms = mistake.at_ms;
        let base =
            base_for(&past.bases, at_ms).context("no backup from before that entry leads there")?;
        let name = format!("just before {}", listener.show(at_ms));
        Ok(Self::with_log(name, at_ms, &past, base, End::Before(mistake)))
    }

    /// The newest moment to which the log leads from a backup, or from the empty shards; else that backup.
    pub fn newest(past: &Past, backup: Option<Manifest>, listener: &dyn Listener) -> Option<Self> {
        let leads_on =
            |base: &&Base| base.backup == backup && base.span.until_ms > base.span.from_ms;
        let Some(base) = past.bases.iter().find(leads_on) else {
            return backup.map(Self::of_backup);
        };
        let margin_ms = if base.log.len() > 1 { END_MARGIN_MS } else { 0 };
        let at_ms = base.span.until_ms.saturating_sub(margin_ms).max(base.span.from_ms);
        past.warn_of_losses_before(at_ms, listener);
        let end = End::AtAgain(at_ms, base.second_coming(at_ms));
        Some(Self::with_log(listener.show(at_ms), at_ms, past, base, end))
    }

    fn with_log(name: String, at_ms: u64, past: &Past, base: &Base, end: End) -> Self {
        let (backup, log) = (base.backup.clone(), Some(Log { parts: base.log.clone(), end }));
        let founding = backup.as_ref().map_or_else(|| past.founding(), first_founding);
        Self { name, at_ms, cluster_id: past.cluster_id.clone(), founding, backup, log }
    }

    pub fn archive<'a>(&'a self, objects: &'a dyn Objects, shard: u32) -> ShardArchive<'a> {
        ShardArchive { objects, cluster_id: &self.cluster_id, shard }
    }

    /// Whether its logs can be decrypted, and are those of all shards. Blocks.
    pub fn check_logs(&self, objects: &dyn Objects) -> anyhow::Result<()> {
        let Some(log) = &self.log else { return Ok(()) };
        for (shard, parts) in log.parts.iter().filter(|(_, parts)| !parts.is_empty()) {
            let (had, has) =
                (self.archive(objects, *shard).heading(parts)?.shards, log.parts.len());
            // A manifest names all shards; without one only the logs themselves tell.
            ensure!(
                self.backup.is_some() || has >= had as usize,
                "the cluster had {had} shards, the store has the logs of only {has}"
            );
        }
        Ok(())
    }

    /// One shard at the end of `log`, which is this state's, with whole transactions. `count_entry` hears of its progress. Blocks.
    pub fn rebuild(
        &self,
        (objects, log): (&dyn Objects, &Log),
        shard: u32,
        homes: &mut Homes,
        mut count_entry: impl FnMut(),
    ) -> anyhow::Result<Replay> {
        let (archive, backup) = (self.archive(objects, shard), self.backup.as_ref());
        let mut replay = archive.rebuild(backup, &log.parts[&shard], |index, at_ms, record| {
            if record.number == 0 {
                count_entry();
            }
            log.end.is_at(shard, index, at_ms, record)
        })?;
        homes.settle(shard, &mut replay, |home| {
            self.archive(objects, home).skim(backup, &log.parts[&home], |index, at_ms, record| {
                log.end.is_at(home, index, at_ms, record)
            })
        })?;
        Ok(replay)
    }
}

pub fn warn_if_torn(backup: &Manifest, listener: &dyn Listener) {
    if backup.may_be_torn() {
        listener.warn(format!(
            "backup {} may hold only parts of some transactions over shards, so a key that was moving may be missing or there \
             twice. A moment of the archived log has them whole: see `holdfast backup log`",
            backup.id
        ));
    }
}

fn first_founding(backup: &Manifest) -> String {
    backup.shards.first().map(|part| part.founding.clone()).unwrap_or_default()
}
