//! `holdfast list`.

use crate::cluster::ClusterArgs;
use crate::operator::inspect::status::instances_table;
use crate::output::say;
use anyhow::Context;
use holdfast_sentinel::reports::instances;
use holdfast_sentinel::schedule::plans::memory_text;

pub(crate) async fn run(cluster: &ClusterArgs) -> anyhow::Result<()> {
    let status = cluster.installation()?.status().await?;
    let topology = status.topology.as_ref().context("the sentinel sent no topology")?;
    let replicas = topology.spec.as_ref().context("the cluster is not bootstrapped yet")?.replicas;
    let (all, free) = (instances::all(&status), instances::free_bytes(topology));
    if cluster.json {
        say!("{}", serde_json::json!({ "instances": all, "free_bytes": free }));
        return Ok(());
    }
    say!("{}\n", instances_table(&all));
    match free {
        0 => say!("free: nothing; `holdfast resize --memory SIZE` makes `default` smaller"),
        bytes => say!(
            "free: {} for an instance of one shard and {replicas} replicas",
            memory_text(bytes)
        ),
    }
    for instance in &topology.instances {
        if instance.spec.as_ref().is_some_and(instances::is_incomplete) {
            say!("{}", instances::incomplete_text(&instance.name));
        }
    }
    Ok(())
}
