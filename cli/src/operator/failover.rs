//! `holdfast failover`: a planned hand-over.

use crate::cluster::ClusterArgs;
use crate::output::say;
use holdfast_sentinel::reports::{self, names};

#[derive(clap::Args)]
pub(crate) struct FailoverArgs {
    /// Which shard.
    shard: u32,
    /// To which node, by host or number; left out: the best one.
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
}

pub(crate) async fn run(args: &FailoverArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let access = cluster.widest_access()?;
    let topology = access.topology().await?;
    cluster.check_shard(&topology, args.shard)?;
    let to = args.to.as_deref().map_or(Ok(0), |name| names::find(&topology, name));
    let to = to.map_err(anyhow::Error::msg)?;
    let report = access.failover(args.shard, to).await?;
    if cluster.json {
        say!("{}", reports::hand_over(&report));
    } else {
        say!(
            "shard {}: {} handed over to {} in {:.1} ms (term {})",
            report.shard,
            names::name(&topology, report.old_node),
            names::name(&topology, report.new_node),
            report.elected_ms,
            report.term
        );
    }
    Ok(())
}
