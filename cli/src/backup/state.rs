//! What is to be restored or downloaded, as an operator names it and is told of it.

use super::source::Source;
use super::time::{ZoneArgs, now_ms};
use crate::cluster::scope::backups_id;
use crate::progress;
use anyhow::{Context, ensure};
use holdfast_backup::archive::Part;
use holdfast_backup::manifest::{are_foreign, founding_in};
use holdfast_backup::moment::{State, warn_if_torn};
use holdfast_backup::transactions::Homes;
use holdfast_backup::{BackupError, KeyRing, configuration};
use holdfast_engine::rdb::{FileItem, FileReader};
use holdfast_proto::v1;
use indicatif::{HumanBytes, HumanCount, HumanDuration};
use std::time::Duration;

/// For estimates: what two cores restore in a second.
const BYTES_PER_SECOND: u64 = 100_000_000;
const KEYS_PER_SECOND: u64 = 200_000;
const ENTRIES_PER_SECOND: u64 = 50_000;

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
    before: Option<v1::LogPosition>,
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

    pub(crate) fn parse(&self) -> anyhow::Result<Option<v1::Moment>> {
        let at_ms = self.at.as_deref().map_or(Ok(0), |at| self.zone.parse(at))?;
        let is_last = self.which.map(|which| which == Which::Last);
        Ok(self.is_given().then_some(v1::Moment { at_ms, is_last, before: self.before }))
    }
}

pub(super) async fn find(
    source: &Source,
    backup: Option<&str>,
    args: &MomentArgs,
) -> anyhow::Result<State> {
    if let Some(moment) = args.parse()? {
        let cluster_id = source.only_cluster().await?;
        return State::of_moment(&source.vault()?, &cluster_id, &moment, &args.zone).await;
    }
    let found = source.find(backup).await?;
    if backup.is_none() {
        eprintln!(
            "holdfast: this is the last backup, without later writes; `backup log` says how far `--at` can go"
        );
    }
    Ok(State::of_backup(found))
}

/// The newest moment that can be restored into the cluster `target`. If the store is that cluster's own, its newest moment is
/// what it has now, so the last backup is meant.
pub(super) async fn newest(
    source: &Source,
    args: &MomentArgs,
    target: &v1::Topology,
) -> anyhow::Result<State> {
    let is_finished = |it: &Result<_, _>| !matches!(it, Err(BackupError::Missing(_)));
    let backup = match source.all().await?.iter().any(|(_, _, it)| is_finished(it)) {
        true => Some(source.find(None).await?),
        false => None,
    };
    if let Some(last) = backup.clone().map(State::of_backup).filter(|last| is_of(last, target)) {
        eprintln!(
            "holdfast: this is the last backup of this very cluster, without later writes. To undo a mistake, find it with \
             `holdfast backup log`, and give it to `--before`"
        );
        return Ok(last);
    }
    let none = || format!("there is no finished backup in {}", source.store.url());
    let newest = State::newest(&source.past().await?, backup, &args.zone).with_context(none)?;
    ensure!(!is_of(&newest, target), "{}; `holdfast backup log` names moments for --at", none());
    Ok(newest)
}

/// Whether it is a state of this running cluster's own instance, and not of one that had the same id before it.
pub(super) fn is_of(state: &State, cluster: &v1::Topology) -> bool {
    state.cluster_id == backups_id(cluster) && !are_foreign(&state.founding, &founding_in(cluster))
}

/// Users and settings as they were then, or the `newest` that were archived after it. `None`: the release that made it stored none.
pub(super) async fn configuration(
    state: &State,
    source: &Source,
    newest: bool,
) -> anyhow::Result<Option<v1::Configuration>> {
    let (store, keys) = (&source.store, KeyRing::load(&source.key_file)?);
    let stored = match &state.backup {
        Some(backup) => configuration::of_backup(store, &keys, backup).await?,
        None => None,
    };
    if state.log.is_none() && !newest {
        return Ok(stored);
    }
    let founding = stored.as_ref().map_or(&state.founding, |stored| &stored.founding);
    // One that is dated in the future is from clocks that were wrong, and must not hide later changes.
    let until_ms = if newest { now_ms().max(state.at_ms) + 60_000 } else { state.at_ms };
    let changed =
        configuration::last_archived(store, &keys, &state.cluster_id, founding, until_ms).await?;
    Ok(changed.into_iter().chain(stored).max_by_key(|it| it.time_ms))
}

/// Of what this is a state, and of when.
pub(super) fn identity(state: &State) -> String {
    format!("{}/{}", state.cluster_id, state.name)
}

/// In words: from what it is made.
pub(super) fn way(state: &State) -> String {
    let from = match &state.backup {
        Some(backup) => format!(
            "backup {} ({} keys, {})",
            backup.id,
            HumanCount(backup.keys()),
            HumanBytes(backup.bytes())
        ),
        None => "the beginning of the cluster".to_owned(),
    };
    match entries(state) {
        0 => from,
        entries => format!("{from} and up to {} log entries after it", HumanCount(entries)),
    }
}

/// How long restoring it takes, roughly.
pub(super) fn duration(state: &State) -> HumanDuration {
    let loading = state
        .backup
        .as_ref()
        .map_or(0, |backup| backup.bytes() / BYTES_PER_SECOND + backup.keys() / KEYS_PER_SECOND);
    HumanDuration(Duration::from_secs(1 + loading + entries(state) / ENTRIES_PER_SECOND))
}

/// Whether it can be decrypted and has all shards, before anything is done with it. If its log needs the bridge, that
/// takes this process over.
pub(super) async fn check_keys(state: &State, source: &Source) -> anyhow::Result<()> {
    if let Some(backup) = &state.backup {
        source.check_keys(backup)?;
    }
    let Some(log) = state.log.clone() else {
        state.backup.iter().for_each(|backup| warn_if_torn(backup, &ZoneArgs::default()));
        return Ok(());
    };
    let (vault, state) = (source.vault()?, state.clone());
    let check = move || {
        for (shard, parts) in &log.parts {
            if state.archive(&vault, *shard).needs_bridge(parts)? {
                return Err(holdfast_platform::bridge::take_over("the archive").into());
            }
        }
        state.check_logs(&vault)
    };
    tokio::task::spawn_blocking(check).await?
}

/// Hands over everything that is in the state, shard after shard. To be called on a thread for blocking
/// work. Returns how many keys there were.
pub(super) fn read(
    state: &State,
    source: &Source,
    what: &str,
    mut take: impl FnMut(FileItem) -> anyhow::Result<()>,
) -> anyhow::Result<u64> {
    let Some(log) = &state.log else {
        let backup = state.backup.as_ref().context("neither a backup nor a log")?;
        let bar = progress::bytes(what, backup.bytes());
        let keys = source.read(backup, &bar, take)?;
        bar.finish_and_clear();
        return Ok(keys);
    };
    let (mut keys, vault) = (0, source.vault()?);
    let mut homes = Homes::new(log.parts.keys().copied());
    for (shard, parts) in &log.parts {
        let bar = progress::entries(&format!("log of shard {shard}"), length(parts, state.at_ms));
        let replay = state.rebuild((&vault, log), *shard, &mut homes, || bar.inc(1))?;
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

fn entries(state: &State) -> u64 {
    state
        .log
        .iter()
        .flat_map(|log| log.parts.values())
        .map(|parts| length(parts, state.at_ms))
        .sum()
}

/// How many entries are applied, about.
fn length(parts: &[Part], at_ms: u64) -> u64 {
    let applied = parts.iter().filter(|part| part.piece.from_ms <= at_ms);
    applied.map(|part| part.last + 1 - part.first).sum()
}
