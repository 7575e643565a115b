//! `holdfast replica restart`.

use crate::cluster::ClusterArgs;
use crate::output::say;
use holdfast_sentinel::reports::names;

#[derive(clap::Subcommand)]
pub(crate) enum ReplicaCommand {
    /// Stop a replica and start it again from its disk.
    Restart {
        /// Which shard.
        shard: u32,
        /// On which node, by host or number.
        node: String,
    },
}

pub(crate) async fn run(command: &ReplicaCommand, cluster: &ClusterArgs) -> anyhow::Result<()> {
    match command {
        ReplicaCommand::Restart { shard, node } => {
            let access = cluster.widest_access()?;
            let topology = access.topology().await?;
            cluster.check_shard(&topology, *shard)?;
            let node = names::find(&topology, node).map_err(anyhow::Error::msg)?;
            access.restart_replica(*shard, node).await?;
            if cluster.json {
                say!("{}", serde_json::json!({ "shard": shard, "node": node, "restarted": true }));
            } else {
                say!("shard {shard} restarted on {}", names::name(&topology, node));
            }
        }
    }
    Ok(())
}
