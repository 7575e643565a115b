//! `holdfast backup schedule` and `prune`.

use super::source::Source;
use super::time::now_ms;
use crate::cluster::present_spec;
use crate::cluster::{ClusterAccess, ClusterArgs};
use crate::output::say;
use anyhow::{Context, ensure};
use holdfast_backup::KeyRing;
use holdfast_backup::retention::{self, Keep};
use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::v1::BackupStatus;
use holdfast_sentinel::time::date_and_time;
use holdfast_sentinel::{input, reports};
use indicatif::HumanBytes;
use std::collections::BTreeMap;

#[derive(clap::Args)]
pub(crate) struct ScheduleArgs {
    /// An hour of each day and a time zone, like '01:00 Europe/Berlin'; 'off' for none.
    schedule: Option<String>,
    /// Keep all backups of this many days …
    #[arg(long, value_name = "COUNT")]
    keep_days: Option<u64>,
    /// … and the first one of each week for this many weeks …
    #[arg(long, value_name = "COUNT")]
    keep_weeks: Option<u64>,
    /// … and of each month for this many months.
    #[arg(long, value_name = "COUNT")]
    keep_months: Option<u64>,
}

impl ScheduleArgs {
    fn settings(&self) -> anyhow::Result<BTreeMap<String, String>> {
        let number = |number: Option<u64>| number.map(|number| number.to_string());
        let given = [
            ("backup-schedule", self.schedule.clone()),
            ("backup-keep-days", number(self.keep_days)),
            ("backup-keep-weeks", number(self.keep_weeks)),
            ("backup-keep-months", number(self.keep_months)),
        ];
        let read = |(name, typed): (&str, Option<String>)| {
            let value = input::setting(name, &typed?).map_err(anyhow::Error::msg);
            Some(value.map(|value| (name.to_owned(), value)))
        };
        given.into_iter().filter_map(read).collect()
    }
}

pub(super) async fn run(args: &ScheduleArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let access = cluster.access()?;
    let changes = args.settings()?;
    if !changes.is_empty() {
        access.set_settings(changes).await?;
    }
    show(&access, cluster).await
}

/// As the nodes do it after each backup.
pub(super) async fn prune(
    source: &Source,
    log_before: Option<&str>,
    cluster: &ClusterArgs,
) -> anyhow::Result<()> {
    let settings = ClusterSettings::of(&present_spec(cluster).await?);
    let keep = Keep {
        days: settings.backup_keep_days,
        weeks: settings.backup_keep_weeks,
        months: settings.backup_keep_months,
        moments: settings.backup_log_interval > 0,
    };
    let cluster_id = cluster.backups_id()?;
    ensure!(
        source.cluster_id.as_ref().is_none_or(|id| *id == cluster_id),
        "`prune` goes by an instance's settings, so choose it with --instance; `backup delete NAME --of ID` removes other backups"
    );
    let now_ms = cluster.access()?.client().time_ms(now_ms()).await?;
    let damage = cluster.access()?.status().await?.backups.unwrap_or_default().damage;
    ensure!(
        damage.is_empty(),
        "the last drill found damage, so an old backup may be the last good one; `holdfast backup delete` removes single ones: {damage}"
    );
    let keys = KeyRing::load(&source.key_file)?;
    let of_log = match log_before {
        Some(_) => {
            retention::prune_log_before(&source.store, &keys, &source.find(log_before).await?)
                .await?
        }
        None => 0,
    };
    let removed = retention::prune(&source.store, &keys, &cluster_id, &keep, now_ms).await?;
    let (names, bytes) = (removed.backups, removed.bytes + of_log);
    if cluster.json {
        say!("{}", serde_json::json!({ "removed": names, "freed_bytes": bytes }));
    } else {
        say!("{} backups removed, {} freed", names.len(), HumanBytes(bytes));
    }
    Ok(())
}

async fn show(access: &ClusterAccess, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let status = access.status().await?;
    let spec = status.topology.and_then(|topology| topology.spec);
    let settings = ClusterSettings::of(&spec.context("the cluster is not bootstrapped yet")?);
    let schedule = settings.backup_schedule.to_string();
    let (days, weeks, months) =
        (settings.backup_keep_days, settings.backup_keep_weeks, settings.backup_keep_months);
    if cluster.json {
        say!("{}", reports::schedule(&settings, status.backups.as_ref()));
        return Ok(());
    }
    say!("daily at   {}", if schedule.is_empty() { "no time" } else { &schedule });
    say!("kept       of {days} days all, of {weeks} weeks and {months} months the first");
    match status.backups {
        None => say!("store      none: no node's configuration names one ([backup])"),
        Some(BackupStatus { last_ms, next_ms, .. }) => {
            let time = |ms| if ms == 0 { "-".to_owned() } else { date_and_time(ms) + " UTC" };
            say!("last good  {}", time(last_ms));
            say!("next       {}", time(next_ms));
            if schedule.is_empty() && settings.backup_log_interval > 0 {
                say!(
                    "log        grows until backups are made: only they let it be pruned (or `backup-log-interval=0`)"
                );
            }
        }
    }
    Ok(())
}
