//! `holdfast plan`: what the cluster is, and how it becomes another one while clients work.

use super::node::print;
use crate::cluster::{ClusterAccess, ClusterArgs};
use crate::output::say;
use anyhow::{Context, bail};
use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::v1::{ClusterSpec, PersistenceMode, SetPlanRequest, StatusReply};
use holdfast_sentinel::input;
use holdfast_sentinel::metadata::replicas::mode_name;
use holdfast_sentinel::reports::jobs::awaited_for_persistence;
use holdfast_sentinel::schedule::plans::{self, Named};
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

#[derive(Default, clap::Args)]
#[group(required = true, multiple = true)]
struct What {
    /// hobbyist (1 replica, 1 GiB, 5 databases, the latest backup), startup (1 replica, 4 GiB, backups of 1 day), business
    /// (2 replicas, 16 GiB, 3 days) or premium (3 replicas, all memory, 13 days). Less memory if the nodes cannot hold more.
    #[arg(conflicts_with = "replicas", value_parser = Named::find)]
    name: Option<&'static Named>,
    /// Replicas of each shard, the primary included, on as many nodes: 1, 2, 3 or 5.
    #[arg(long, alias = "copies", value_parser = count)]
    replicas: Option<u32>,
    /// What all shards together may have, such as `512mb` or `4gb`.
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    memory: Option<u64>,
    /// How many databases clients may use, up to 1,024.
    #[arg(long, value_parser = count)]
    databases: Option<u32>,
    /// When writes reach the disk: none, rdb, aof-everysec, aof-always.
    #[arg(long, value_name = "MODE", value_parser = mode)]
    persistence: Option<PersistenceMode>,
}

#[derive(clap::Args)]
struct SetArgs {
    #[command(flatten)]
    what: What,
    /// Only show what would happen, and what prevents it.
    #[arg(long)]
    dry_run: bool,
}

/// Change how much memory the data may take, if the nodes can hold it.
#[derive(clap::Args)]
pub(crate) struct ResizeArgs {
    /// What all shards together may have, such as `512mb` or `4gb`.
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    memory: u64,
    /// Only show what would happen, and what prevents it.
    #[arg(long)]
    dry_run: bool,
}

/// A node syncs its log before it goes by a stricter mode.
const MODE_PATIENCE: Duration = Duration::from_secs(30);

fn bytes(text: &str) -> Result<u64, String> {
    match input::memory_limit(text)? {
        0 => Err("a plan has a limit; `holdfast parameters set maxmemory=0` lifts it".to_owned()),
        bytes => Ok(bytes),
    }
}

pub(crate) fn count(text: &str) -> Result<u32, String> {
    let count = text.trim().parse().ok().filter(|count| *count > 0);
    count.ok_or_else(|| "give a whole number of at least 1".to_owned())
}

pub(crate) fn mode(text: &str) -> Result<PersistenceMode, String> {
    let named = holdfast_sentinel::input::persistence(text).ok().filter(|_| !text.is_empty());
    named.ok_or_else(|| "it is none, rdb, aof-everysec or aof-always".to_owned())
}

pub(crate) async fn run(args: &PlanArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let Some(PlanCommand::Set(args)) = &args.command else {
        let status = cluster.access()?.status().await?;
        let spec = status.topology.as_ref().and_then(|topology| topology.spec.clone());
        show(cluster, &status, &spec.context("the cluster is not bootstrapped yet")?);
        return Ok(());
    };
    set(args, cluster).await
}

pub(crate) async fn resize(args: &ResizeArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let what = What { memory: Some(args.memory), ..What::default() };
    set(&SetArgs { what, dry_run: args.dry_run }, cluster).await
}

async fn set(args: &SetArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let access = cluster.access()?;
    let What { name, replicas, memory, databases, persistence } = args.what;
    let wanted = SetPlanRequest {
        name: name.map_or("", |plan| plan.name).to_owned(),
        copies: replicas.unwrap_or(0),
        memory_bytes: memory.unwrap_or(0),
        databases: databases.unwrap_or(0),
        persistence: persistence.map_or(0, Into::into),
        dry_run: args.dry_run,
        ..SetPlanRequest::default()
    };
    let reply = access.client().set_plan(wanted).await?;
    print(cluster, &reply.steps, &reply.obstacles);
    if !reply.obstacles.is_empty() {
        bail!("everything stays as it is");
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
        let mut topology = status.topology.clone().unwrap_or_default();
        // Whoever answers may not have heard of it yet.
        topology.spec.get_or_insert_default().set_persistence(mode);
        let Some(node) = awaited_for_persistence(&status, &topology).next() else { return Ok(()) };
        if Instant::now() > deadline {
            bail!(
                "the plan is changed, but the node with id {node} is not known to go by it yet: it will when it runs and hears of it"
            );
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn show(cluster: &ClusterArgs, status: &StatusReply, spec: &ClusterSpec) {
    let settings = ClusterSettings::of(spec);
    let name = Named::of(spec).map(|plan| plan.name);
    let (databases, days) = (spec.databases_for_clients(&settings), plans::backup_days(&settings));
    if cluster.json {
        let value = serde_json::json!({
            "name": name,
            "replicas": spec.replicas,
            "copies": spec.replicas,
            "shards": spec.shards,
            "databases": databases,
            "memory_bytes": settings.maxmemory,
            "backup_days": days,
            "persistence": mode_name(spec.persistence()),
        });
        return say!("{value}");
    }
    say!("plan         {}", name.unwrap_or("custom"));
    say!("replicas     {}", spec.replicas);
    say!("memory       {}", plans::memory_text(settings.maxmemory));
    say!("persistence  {}", mode_name(spec.persistence()));
    say!("databases    {databases}");
    say!("backups      {}", plans::kept_text(days));
    for shard in status.copies.iter().filter(|shard| !shard.progress.is_empty()) {
        say!(
            "shard {}: {} of {} replicas; {}",
            shard.shard,
            shard.there,
            shard.wanted,
            shard.progress
        );
    }
}
