//! What is to be restored or downloaded: a backup as it is, or the state of a moment, for which the log that follows
//! on a backup is applied to it.

use super::mistake::{EntryName, Mistake};
use super::past::Past;
use super::source::Source;
use super::time::ZoneArgs;
use super::time::now_ms;
use crate::cluster::scope::backups_id;
use crate::progress;
use anyhow::{Context, ensure};
use holdfast_backup::archive::window::base_for;
use holdfast_backup::archive::{Base, Part};
use holdfast_backup::manifest::{are_foreign, founding_in};
use holdfast_backup::rebuild::ShardArchive;
use holdfast_backup::transactions::Homes;
use holdfast_backup::{BackupError, KeyRing, Manifest, configuration};
use holdfast_engine::rdb::{FileItem, FileReader};
use holdfast_engine::replay::Record;
use holdfast_proto::v1;
use indicatif::{HumanBytes, HumanCount, HumanDuration};
use std::collections::BTreeMap;
use std::time::Duration;

/// For estimates: what two cores restore in a second.
const BYTES_PER_SECOND: u64 = 100_000_000;
const KEYS_PER_SECOND: u64 = 200_000;
const ENTRIES_PER_SECOND: u64 = 50_000;

/// A shard's archive may end just before it commits a transaction that another one, whose clock is up to 40 ms behind, finishes at
/// an earlier moment. The newest moment keeps clear of that.
const END_MARGIN_MS: u64 = 41;

/// Which moment.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct MomentArgs {
    /// Not a backup, but everything as it was at this time, like '2026-12-17 14:05', '… 14:05:30.250 UTC' or
    /// '17 Dec 2026 14:05 +01:00'.
    #[arg(long, value_name = "TIME", conflicts_with_all = ["backup", "before"])]
    at: Option<String>,
    /// If the clocks were set back and have shown that time twice: which of the two.
    #[arg(long, requires = "at")]
    which: Option<Which>,
    /// Everything as it was just before an entry of `backup log`.
    #[arg(long, value_name = "ENTRY", conflicts_with = "backup")]
    before: Option<EntryName>,
    #[command(flatten)]
    zone: ZoneArgs,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Which {
    First,
    Last,
}

impl MomentArgs {
    pub(crate) fn is_given(&self) -> bool {
        self.at.is_some() || self.before.is_some()
    }

    /// The same, where a time without a date is the last one at which the clocks showed it. Only for what overwrites nothing.
    pub(crate) fn dated(&self) -> anyhow::Result<Self> {
        let at = self.at.as_deref().map(|at| self.zone.with_date(at, now_ms())).transpose()?;
        Ok(Self { at, ..self.clone() })
    }
}

/// Up to where the log is applied.
#[derive(Clone, Debug)]
enum End {
    /// What was made until then is in it; Unix time in ms.
    At(u64),
    /// The same after the clocks were set back, by shard in these parts.
    AtAgain(u64, BTreeMap<u32, Part>),
    Before(Mistake),
}

impl End {
    fn at_ms(&self) -> u64 {
        match self {
            Self::At(at_ms) | Self::AtAgain(at_ms, _) => *at_ms,
            Self::Before(mistake) => mistake.at_ms,
        }
    }

    /// Whether a shard's log ends before this record.
    fn is_at(&self, shard: u32, index: u64, at_ms: u64, record: &Record<'_>) -> bool {
        match self {
            Self::At(end_ms) => at_ms > *end_ms,
            Self::AtAgain(end_ms, parts) => {
                at_ms > *end_ms
                    && !parts.get(&shard).is_some_and(|it| it.is_preceded_by(index, at_ms))
            }
            Self::Before(mistake) => mistake.is_reached(shard, (index, record.number), at_ms),
        }
    }
}

/// Ready to be read.
#[derive(Clone)]
pub(crate) struct State {
    /// For people, and to tell it from others.
    pub(crate) name: String,
    /// Unix time in ms.
    pub(crate) at_ms: u64,
    cluster_id: String,
    /// As manifests name it; empty: not known.
    founding: String,
    backup: Option<Manifest>,
    /// How the log goes on.
    log: Option<(Base, End)>,
}

impl State {
    pub(crate) async fn find(
        source: &Source,
        backup: Option<&str>,
        args: &MomentArgs,
    ) -> anyhow::Result<Self> {
        let end = match (&args.at, args.before) {
            (Some(at), _) => End::At(args.zone.parse(at)?),
            (None, Some(name)) => End::Before(Mistake::find(source, name).await?),
            (None, None) => {
                let found = source.find(backup).await?;
                if backup.is_none() {
                    eprintln!(
                        "holdfast: this is the last backup, without later writes; `backup log` says how far `--at` can go"
                    );
                }
                return Ok(Self::of_backup(found));
            }
        };
        let at_ms = end.at_ms();
        let (past, base) = Past::leading_to(source, at_ms, &args.zone).await?;
        // No log may follow on its checkpoints, and then only their tails make transactions whole.
        if let (End::At(_), Some(backup)) = (&end, &base.backup)
            && base.span.from_ms == base.span.until_ms
            && backup.shards.iter().any(|part| part.tail.is_some())
        {
            return Ok(Self::of_backup(backup.clone()));
        }
        let (cluster_id, founding) = (past.cluster_id.clone(), past.founding());
        let (base, end) = match end {
            End::At(_) | End::AtAgain(..) => {
                let again = base.second_coming(at_ms);
                ensure!(
                    again.is_empty() || args.which.is_some(),
                    "the clocks were set back, and have passed {} twice. If they were ahead before that, add `--which last`; \
                     if they were behind afterwards, `--which first`",
                    args.zone.show(at_ms)
                );
                (
                    base,
                    if args.which == Some(Which::Last) { End::AtAgain(at_ms, again) } else { end },
                )
            }
            End::Before(mistake) => {
                let source = source.clone();
                tokio::task::spawn_blocking(move || way_before(&source, past, mistake)).await??
            }
        };
        let before = match end {
            End::At(_) => "",
            End::AtAgain(..) => "the last ",
            End::Before(_) => "just before ",
        };
        let name = format!("{before}{}", args.zone.show(end.at_ms()));
        Ok(Self::of_moment(name, cluster_id, founding, base, end))
    }

    /// The newest moment that can be restored into the cluster `target`. If the store is that cluster's own, its newest moment is
    /// what it has now, so the last backup is meant.
    pub(crate) async fn newest(
        source: &Source,
        args: &MomentArgs,
        target: &v1::Topology,
    ) -> anyhow::Result<Self> {
        let is_finished = |it: &Result<_, _>| !matches!(it, Err(BackupError::Missing(_)));
        let backup = match source.all().await?.iter().any(|(_, _, it)| is_finished(it)) {
            true => Some(source.find(None).await?),
            false => None,
        };
        let last = backup.clone().map(Self::of_backup);
        if let Some(last) = last.clone().filter(|last| last.is_of(target)) {
            eprintln!(
                "holdfast: this is the last backup of this very cluster, without later writes. To undo a mistake, find it with \
                 `holdfast backup log`, and give it to `--before`"
            );
            return Ok(last);
        }
        let past = Past::of(source).await?;
        let leads_on =
            |base: &&Base| base.backup == backup && base.span.until_ms > base.span.from_ms;
        let none = || format!("there is no finished backup in {}", source.store.url());
        let Some(base) = past.bases.iter().find(leads_on) else { return last.with_context(none) };
        let margin_ms = if base.log.len() > 1 { END_MARGIN_MS } else { 0 };
        let at_ms = base.span.until_ms.saturating_sub(margin_ms).max(base.span.from_ms);
        let end = End::AtAgain(at_ms, base.second_coming(at_ms));
        let (name, cluster_id) = (args.zone.show(at_ms), past.cluster_id.clone());
        let newest = Self::of_moment(name, cluster_id, past.founding(), base.clone(), end);
        ensure!(!newest.is_of(target), "{}; `holdfast backup log` names moments for --at", none());
        past.tell_of_losses_before(at_ms, &args.zone);
        Ok(newest)
    }

    fn of_moment(name: String, cluster_id: String, of_log: String, base: Base, end: End) -> Self {
        let backup = base.backup.clone();
        let founding = backup.as_ref().map_or(of_log, first_founding);
        Self { name, at_ms: end.at_ms(), cluster_id, founding, backup, log: Some((base, end)) }
    }

    pub(crate) fn of_backup(manifest: Manifest) -> Self {
        let (name, at_ms) = (format!("backup {}", manifest.id), manifest.begun_ms);
        let (cluster_id, founding) = (manifest.cluster_id.clone(), first_founding(&manifest));
        Self { name, at_ms, cluster_id, founding, backup: Some(manifest), log: None }
    }

    /// Whether it is a state of this running cluster's own instance, and not of one that had the same id before it.
    pub(crate) fn is_of(&self, cluster: &v1::Topology) -> bool {
        self.cluster_id == backups_id(cluster)
            && !are_foreign(&self.founding, &founding_in(cluster))
    }

    /// Users and settings as they were then, or the `newest` that were archived after it. `None`: the release that made it stored none.
    pub(crate) async fn configuration(
        &self,
        source: &Source,
        newest: bool,
    ) -> anyhow::Result<Option<v1::Configuration>> {
        let (store, keys) = (&source.store, KeyRing::load(&source.key_file)?);
        let stored = match &self.backup {
            Some(backup) => configuration::of_backup(store, &keys, backup).await?,
            None => None,
        };
        if self.is_backup() && !newest {
            return Ok(stored);
        }
        let founding = stored.as_ref().map_or(&self.founding, |stored| &stored.founding);
        // One that is dated in the future is from clocks that were wrong, and must not hide later changes.
        let until_ms = if newest { now_ms().max(self.at_ms) + 60_000 } else { self.at_ms };
        let changed =
            configuration::last_archived(store, &keys, &self.cluster_id, founding, until_ms)
                .await?;
        Ok(changed.into_iter().chain(stored).max_by_key(|it| it.time_ms))
    }

    /// Of what this is a state, and of when.
    pub(crate) fn identity(&self) -> String {
        format!("{}/{}", self.cluster_id, self.name)
    }

    /// Where the way begins.
    pub(crate) fn backup(&self) -> Option<&Manifest> {
        self.backup.as_ref()
    }

    /// How many shards it was stored from.
    pub(crate) fn shard_count(&self) -> usize {
        match &self.log {
            Some((base, _)) => base.log.len(),
            None => self.backup().map_or(1, |backup| backup.shards.len()),
        }
    }

    /// It is a backup as it was stored.
    pub(crate) fn is_backup(&self) -> bool {
        self.log.is_none()
    }

    /// In words: from what it is made.
    pub(crate) fn way(&self) -> String {
        let from = match &self.backup {
            Some(backup) => format!(
                "backup {} ({} keys, {})",
                backup.id,
                HumanCount(backup.keys()),
                HumanBytes(backup.bytes())
            ),
            None => "the beginning of the cluster".to_owned(),
        };
        match self.entries() {
            0 => from,
            entries => format!("{from} and up to {} log entries after it", HumanCount(entries)),
        }
    }

    fn entries(&self) -> u64 {
        self.log
            .as_ref()
            .map_or(0, |(base, end)| base.log.values().map(|parts| length(parts, end)).sum())
    }

    /// How long restoring it takes, roughly.
    pub(crate) fn duration(&self) -> HumanDuration {
        let loading = self.backup().map_or(0, |backup| {
            backup.bytes() / BYTES_PER_SECOND + backup.keys() / KEYS_PER_SECOND
        });
        HumanDuration(Duration::from_secs(1 + loading + self.entries() / ENTRIES_PER_SECOND))
    }

    /// Whether it can be decrypted and has all shards, before anything is done with it. If its log needs the bridge, that
    /// takes this process over.
    pub(crate) async fn check_keys(&self, source: &Source) -> anyhow::Result<()> {
        if let Some(backup) = &self.backup {
            source.check_keys(backup)?;
        }
        let Some((base, _)) = &self.log else {
            self.backup.iter().for_each(warn_if_torn);
            return Ok(());
        };
        for (shard, parts) in base.log.clone().into_iter().filter(|(_, parts)| !parts.is_empty()) {
            let (vault, cluster_id) = (source.vault()?, self.cluster_id.clone());
            let look = move || {
                let archive = ShardArchive { objects: &vault, cluster_id: &cluster_id, shard };
                if archive.needs_bridge(&parts)? {
                    return Err(holdfast_platform::bridge::take_over("the archive").into());
                }
                archive.heading(&parts)
            };
            let (had, has) = (tokio::task::spawn_blocking(look).await??.shards, base.log.len());
            // A manifest names all shards; without one only the logs themselves tell.
            ensure!(
                self.backup.is_some() || has >= had as usize,
                "the cluster had {had} shards, the store has the logs of only {has}"
            );
        }
        Ok(())
    }

    /// Hands over everything that is in the state, shard after shard. To be called on a thread for blocking
    /// work. Returns how many keys there were.
    pub(crate) fn read(
        &self,
        source: &Source,
        what: &str,
        mut take: impl FnMut(FileItem) -> anyhow::Result<()>,
    ) -> anyhow::Result<u64> {
        let Some((base, end)) = &self.log else {
            let backup = self.backup.as_ref().context("neither a backup nor a log")?;
            let bar = progress::bytes(what, backup.bytes());
            let keys = source.read(backup, &bar, take)?;
            bar.finish_and_clear();
            return Ok(keys);
        };
        let (mut keys, vault) = (0, source.vault()?);
        let archive = |shard| ShardArchive { objects: &vault, cluster_id: &self.cluster_id, shard };
        let mut homes = Homes::new(base.log.keys().copied());
        for (shard, parts) in &base.log {
            let bar = progress::entries(&format!("log of shard {shard}"), length(parts, end));
            let mut replay =
                archive(*shard).rebuild(self.backup(), parts, |index, at_ms, record| {
                    if record.number == 0 {
                        bar.inc(1);
                    }
                    end.is_at(*shard, index, at_ms, record)
                })?;
            homes.settle(*shard, &mut replay, |home| {
                archive(home).skim(self.backup(), &base.log[&home], |index, at_ms, record| {
                    end.is_at(home, index, at_ms, record)
                })
            })?;
            bar.finish_and_clear();
            let databases = 0..replay.engine().config().databases;
            let count = databases.map(|database| replay.engine().key_count(database)).sum();
            let bar = progress::entries(&format!("{what}: keys of shard {shard}"), count);
            let mut reader = FileReader::open(replay.into_file())?;
            while let Some(item) = reader.next_item()? {
                if matches!(item, FileItem::Key(_)) {
                    keys += 1;
                    bar.inc(1);
                }
                take(item)?;
            }
            bar.finish_and_clear();
        }
        Ok(keys)
    }
}

pub(super) fn warn_if_torn(backup: &Manifest) {
    if backup.may_be_torn() {
        eprintln!(
            "holdfast: backup {} may hold only parts of some transactions over shards, so a key that was moving may be missing or \
             there twice. A moment of the archived log has them whole: see `holdfast backup log`",
            backup.id
        );
    }
}

fn first_founding(backup: &Manifest) -> String {
    backup.shards.first().map(|part| part.founding.clone()).unwrap_or_default()
}

/// How many entries are applied, about.
fn length(parts: &[Part], end: &End) -> u64 {
    let applied = parts.iter().filter(|part| part.piece.from_ms <= end.at_ms());
    applied.map(|part| part.last + 1 - part.first).sum()
}

/// The shortest way that ends before all parts of a mistake. Blocks.
fn way_before(
    source: &Source,
    mut past: Past,
    mut mistake: Mistake,
) -> anyhow::Result<(Base, End)> {
    mistake.locate(source, &past)?;
    past.bases.retain(|base| !base.backup.as_ref().is_some_and(|backup| mistake.is_in(backup)));
    let base = base_for(&past.bases, mistake.at_ms)
        .context("no backup from before that entry leads there")?;
    Ok((base.clone(), End::Before(mistake)))
}
