//! `holdfast node drain` and `node remove`.

use crate::cluster::{ClusterAccess, ClusterArgs};
use crate::output::say;
use anyhow::{Context, bail};
use holdfast_proto::v1::{NodeDuty, StatusReply};
use holdfast_sentinel::reports::{jobs, names};
use holdfast_sentinel::schedule::dry_run;
use std::time::Duration;

#[derive(clap::Subcommand)]
pub(crate) enum NodeCommand {
    /// Move a node's replicas to other nodes, so that it can be removed; or only its primaries, for a
    /// restart. Clients notice nothing.
    Drain(DrainArgs),
    /// Take a node out of the cluster for good: one that is drained, or one that is down and will not come back. The
    /// replicas that it still has are rebuilt on other nodes.
    Remove {
        /// By host, address or number.
        node: String,
        /// Also if it has the only replica of a shard: what is not in the backups is lost.
        #[arg(long)]
        force: bool,
    },
}

#[derive(clap::Args)]
pub(crate) struct DrainArgs {
    /// By host, address or number.
    node: String,
    /// It will be back within ten minutes: its replicas stay, other nodes lead, and nothing is replaced.
    #[arg(long)]
    for_restart: bool,
    /// Cancel the drain and return the node to service.
    #[arg(long, conflicts_with = "for_restart")]
    cancel: bool,
    /// Only show what would happen, and what prevents it.
    #[arg(long)]
    dry_run: bool,
    /// Do not wait until it is done.
    #[arg(long)]
    no_wait: bool,
}

/// Between two looks at how it goes.
const LOOK_PAUSE: Duration = Duration::from_millis(300);

pub(crate) async fn run(command: &NodeCommand, cluster: &ClusterArgs) -> anyhow::Result<()> {
    match command {
        NodeCommand::Drain(args) => drain(args, cluster).await,
        NodeCommand::Remove { node, force } => {
            let access = cluster.installation()?;
            let topology = access.topology().await?;
            let id = names::find(&topology, node).map_err(anyhow::Error::msg)?;
            if let Some(shard) = dry_run::only_replica_on(&topology, id).filter(|_| !force) {
                bail!(
                    "{node} has the only replica of shard {shard}: start it, or discard it with --force"
                );
            }
            access.client().remove_node(id).await?;
            if cluster.json {
                say!("{}", serde_json::json!({ "node": id, "removed": true }));
            } else {
                say!("{} is removed", names::name(&topology, id));
            }
            Ok(())
        }
    }
}

async fn drain(args: &DrainArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let access = cluster.installation()?;
    let topology = access.topology().await?;
    let node = names::find(&topology, &args.node).map_err(anyhow::Error::msg)?;
    let duty = match (args.cancel, args.for_restart) {
        (true, _) => NodeDuty::Serves,
        (_, true) => NodeDuty::Restarts,
        _ => NodeDuty::Drained,
    };
    let reply = access.client().drain_node(node, duty, args.dry_run).await?;
    print(cluster, &reply.steps, &reply.obstacles);
    let name = names::name(&topology, node);
    if !reply.obstacles.is_empty() {
        bail!("{name} stays as it is");
    }
    if args.dry_run || args.no_wait || args.cancel {
        return Ok(());
    }
    wait(&access, cluster, node, duty).await?;
    if !cluster.json {
        match duty {
            NodeDuty::Restarts => say!("{name} leads nothing: restart it within ten minutes"),
            _ => say!("{name} has no replicas: `holdfast node remove {}`, then stop it", args.node),
        }
    }
    Ok(())
}

/// What an order does, and what is in its way.
pub(super) fn print(cluster: &ClusterArgs, steps: &[String], obstacles: &[String]) {
    if cluster.json {
        return say!("{}", serde_json::json!({ "steps": steps, "obstacles": obstacles }));
    }
    let lines = if obstacles.is_empty() { steps } else { obstacles };
    lines.iter().for_each(|line| say!("{line}"));
}

/// Until the node leads nothing, or has nothing. It goes on if nobody waits.
async fn wait(
    access: &ClusterAccess,
    cluster: &ClusterArgs,
    node: u64,
    duty: NodeDuty,
) -> anyhow::Result<()> {
    let mut told: Vec<String> = Vec::new();
    loop {
        let status = access.status().await?;
        if is_done(&status, node, duty)? {
            return Ok(());
        }
        let progress: Vec<String> = status
            .copies
            .iter()
            .filter(|shard| !shard.progress.is_empty())
            .map(|shard| format!("shard {}: {}", shard.shard, shard.progress))
            .collect();
        if !cluster.json && progress != told {
            progress.iter().filter(|line| !told.contains(line)).for_each(|line| say!("{line}"));
        }
        told = progress;
        tokio::time::sleep(LOOK_PAUSE).await;
    }
}

fn is_done(status: &StatusReply, node: u64, duty: NodeDuty) -> anyhow::Result<bool> {
    let topology = status.topology.as_ref().context("the sentinels know no topology")?;
    let info = topology.nodes.iter().find(|info| info.id == node);
    let info = info.context("the node is not there any more")?;
    if info.duty() != duty {
        let mut replicas = topology.shards.iter().flat_map(|shard| &shard.replicas);
        if duty == NodeDuty::Drained && replicas.any(|replica| replica.node == node) {
            bail!("the drain was cancelled, and the node has replicas");
        }
        // It has restarted already.
        return Ok(true);
    }
    Ok(jobs::drain(status, topology, info).context("the node is not drained")?.state
        == jobs::State::Done)
}
