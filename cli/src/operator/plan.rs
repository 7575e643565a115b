//! `holdfast plan`: what the cluster is, and how it becomes another one while clients work.

use super::node::print;
use crate::cluster::{ClusterAccess, ClusterArgs};
use crate::output::say;
use anyhow::{Context, bail};
use holdfast_proto::parameters::{ClusterSettings, Kind};
use holdfast_proto::v1::{ClusterSpec, NodeHealth, PersistenceMode, SetPlanRequest, StatusReply};
use holdfast_sentinel::core::metadata::copies::mode_name;
use std::time::{Duration, Instant};

#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct PlanArgs {
    #[command(subcommand)]
    command: Option<PlanCommand>,
}

#[derive(clap::Subcommand)]
enum PlanCommand {
    /// Change it. What is not named stays as it is.
    Set(SetArgs),
}

#[derive(clap::Args)]
#[group(required = true, multiple = true)]
struct What {
    /// hobbyist and startup: one copy; business: two, of which either goes on when the other is away; premium:
    /// three. They keep daily backups for 0, 1, 3 and 13 days.
    #[arg(conflicts_with = "copies")]
    name: Option<Name>,
    /// Copies of each shard, on as many nodes: 1, 2, 3 or 5.
    #[arg(long)]
    copies: Option<u32>,
    /// What all shards together may have: bytes, or `4gb`.
    #[arg(long, value_name = "BYTES", value_parser = bytes)]
    memory: Option<u64>,
    /// When writes reach the disk: none, rdb, aof-everysec, aof-always.
    #[arg(long, value_name = "MODE", value_parser = mode)]
    persistence: Option<PersistenceMode>,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Name {
    Hobbyist,
    Startup,
    Business,
    Premium,
}

impl Name {
    /// The settings that give a cluster this plan's backups.
    fn backups(self, spec: &ClusterSpec) -> Vec<(&'static str, String)> {
        let days = match self {
            Self::Hobbyist => {
                return vec![
                    ("backup-schedule", String::new()),
                    ("backup-log-interval", "0".to_owned()),
                ];
            }
            Self::Startup => 1,
            Self::Business => 3,
            Self::Premium => 13,
        };
        let mut settings = vec![("backup-keep-days", days.to_string())];
        if spec.settings.get("backup-schedule").is_some_and(String::is_empty) {
            let default = ClusterSettings::default();
            settings.push(("backup-schedule", default.backup_schedule.to_string()));
            settings.push(("backup-log-interval", default.backup_log_interval.to_string()));
        }
        settings
    }

    fn copies(self) -> u32 {
        match self {
            Self::Hobbyist | Self::Startup => 1,
            Self::Business => 2,
            Self::Premium => 3,
        }
    }
}

#[derive(clap::Args)]
struct SetArgs {
    #[command(flatten)]
    what: What,
    /// Only say what would happen, and what is in the way.
    #[arg(long)]
    dry_run: bool,
}

/// Change how much memory the data may take, if the nodes can bear it.
#[derive(clap::Args)]
pub(crate) struct ResizeArgs {
    /// What all shards together may have: bytes, or `4gb`.
    #[arg(long, value_name = "BYTES", value_parser = bytes)]
    memory: u64,
    /// Only say what would happen, and what is in the way.
    #[arg(long)]
    dry_run: bool,
}

/// A node syncs its log before it goes by a stricter mode.
const MODE_PATIENCE: Duration = Duration::from_secs(30);

fn bytes(text: &str) -> Result<u64, String> {
    let checked = Kind::Memory(1, i64::MAX as u64).check(text, "0").map_err(|e| e.to_string())?;
    checked.parse().map_err(|_| format!("'{text}' is no number of bytes"))
}

fn mode(text: &str) -> Result<PersistenceMode, String> {
    use PersistenceMode::{AofAlways, AofEverysec, None, Rdb};
    let found = [None, Rdb, AofEverysec, AofAlways].into_iter().find(|m| mode_name(*m) == text);
    found.ok_or_else(|| "it is none, rdb, aof-everysec or aof-always".to_owned())
}

pub(super) async fn run(args: &PlanArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let Some(PlanCommand::Set(args)) = &args.command else {
        let status = cluster.access()?.status().await?;
        let spec = status.topology.as_ref().and_then(|topology| topology.spec.clone());
        show(cluster, &status, &spec.context("the cluster is not founded yet")?);
        return Ok(());
    };
    set(args, cluster).await
}

pub(super) async fn resize(args: &ResizeArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let what = What { name: None, copies: None, memory: Some(args.memory), persistence: None };
    set(&SetArgs { what, dry_run: args.dry_run }, cluster).await
}

async fn set(args: &SetArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let access = cluster.access()?;
    let What { name, copies, memory, persistence } = args.what;
    let copies = copies.or_else(|| name.map(Name::copies));
    let wanted = SetPlanRequest {
        copies: copies.unwrap_or(0),
        memory_bytes: memory.unwrap_or(0),
        persistence: persistence.map_or(0, Into::into),
        dry_run: args.dry_run,
        ..SetPlanRequest::default()
    };
    let backups = match name {
        Some(name) => name.backups(&super::parameters::present(cluster).await?),
        None => Vec::new(),
    };
    let mut reply = access.client().set_plan(wanted).await?;
    reply.steps.extend(backups.iter().map(|(name, value)| format!("{name} becomes {value:?}")));
    print(cluster, &reply.steps, &reply.obstacles);
    if !reply.obstacles.is_empty() {
        bail!("everything stays as it is");
    }
    if !args.dry_run && !backups.is_empty() {
        access
            .set_settings(backups.into_iter().map(|(name, value)| (name.to_owned(), value)))
            .await?;
    }
    match persistence.filter(|_| !args.dry_run) {
        Some(mode) => wait_for_mode(&access, mode).await,
        None => Ok(()),
    }
}

/// Whoever asked for more safety has it when the command ends.
async fn wait_for_mode(access: &ClusterAccess, mode: PersistenceMode) -> anyhow::Result<()> {
    let deadline = Instant::now() + MODE_PATIENCE;
    loop {
        let status = access.status().await?;
        let up = status.nodes.iter().filter(|node| node.health() == NodeHealth::Up);
        let lags = up.into_iter().find(|node| node.persistence() != mode);
        let Some(lags) = lags else { return Ok(()) };
        if Instant::now() > deadline {
            bail!("node {} does not go by it yet: it will as soon as it can", lags.node);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn show(cluster: &ClusterArgs, status: &StatusReply, spec: &ClusterSpec) {
    let memory = spec.settings.get("maxmemory").map_or("0", String::as_str);
    if cluster.json {
        let value = serde_json::json!({
            "copies": spec.replicas,
            "shards": spec.shards,
            "databases": spec.databases,
            "memory_bytes": memory.parse::<u64>().ok(),
            "persistence": mode_name(spec.persistence()),
        });
        return say!("{value}");
    }
    let memory = match memory.parse::<u64>() {
        Ok(0) | Err(_) => "no limit".to_owned(),
        Ok(bytes) => format!("{} MiB", bytes >> 20),
    };
    say!("copies       {}", spec.replicas);
    say!("memory       {memory}");
    say!("persistence  {}", mode_name(spec.persistence()));
    say!("databases    {}", spec.databases);
    for shard in status.copies.iter().filter(|shard| !shard.progress.is_empty()) {
        say!(
            "shard {}: {} of {} copies; {}",
            shard.shard,
            shard.there,
            shard.wanted,
            shard.progress
        );
    }
}
