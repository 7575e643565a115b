//! `holdfast list`.

use crate::cluster::ClusterArgs;
use crate::operator::inspect::status::instances_table;
use crate::output::say;
use anyhow::Context;
use holdfast_sentinel::reports::instances;
use holdfast_sentinel::reports::lifecycle::Deleted;
use holdfast_sentinel::schedule::plans::memory_text;
use holdfast_sentinel::time::date_and_time;

pub(crate) async fn run(cluster: &ClusterArgs) -> anyhow::Result<()> {
    let status = cluster.installation()?.status().await?;
    let topology = status.topology.as_ref().context("the sentinel sent no topology")?;
    let replicas = topology.spec.as_ref().context("the cluster is not bootstrapped yet")?.replicas;
    let (all, free) = (instances::all(&status), instances::free_bytes(topology));
    let deleted: Vec<_> = status.deleted.iter().rev().map(Deleted::of).collect();
    if cluster.json {
        say!("{}", serde_json::json!({ "instances": all, "deleted": deleted, "free_bytes": free }));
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
    for instance in &all {
        instance.progress.iter().for_each(|progress| say!("{}: {progress}", instance.name));
    }
    let restorable: Vec<_> = deleted.iter().filter(|it| it.error.is_none()).collect();
    if !restorable.is_empty() {
        let mut table =
            crate::output::table(["deleted", "at (UTC)", "backups until", "for `create --from`"]);
        for it in restorable {
            let minute = |ms| date_and_time(ms)[..16].to_owned();
            table.add_row([
                it.name.clone(),
                minute(it.deleted_ms),
                minute(it.kept_until_ms),
                it.id.clone(),
            ]);
        }
        say!("\n{table}");
    }
    Ok(())
}
