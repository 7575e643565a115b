//! The jobs of the leading sentinel, which carry the requests of [`crate::jobs`] to the nodes. One [`runner`] drives all.

mod affinity;
mod archive;
pub(crate) mod backup;
mod configuration;
mod drill;
mod expiry;
mod lifecycle;
mod rebalance;
pub(crate) mod reshard;
mod runner;
mod survey;

use super::instance::{Instance, Instances};
use holdfast_proto::ids::InstanceId;
use runner::spawn;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::task::JoinSet;

/// Gives each instance its jobs, and ends those of deleted ones. Returns when the metadata group's thread has ended.
pub(crate) async fn run(instances: Arc<Instances>) {
    let mut published = instances.sentinel.group.watch();
    let mut running = BTreeMap::new();
    loop {
        let topology = Arc::clone(&published.borrow_and_update().topology);
        let jobs_of = |instance: Arc<Instance>| {
            // One that was created since is looked at in the next round.
            let is_filled = topology.uuid_of(instance.id).is_some()
                && topology.restore_of(instance.id).is_none();
            let key = (instance.id, is_filled || instance.id == InstanceId::DEFAULT);
            (key, running.remove(&key).unwrap_or_else(|| start(&instance, key.1)))
        };
        running = instances.all().into_iter().map(jobs_of).collect();
        if published.changed().await.is_err() {
            return;
        }
    }
}

/// They end when the set is dropped.
fn start(instance: &Arc<Instance>, is_filled: bool) -> JoinSet<Option<()>> {
    let mut tasks = JoinSet::new();
    match instance.id {
        InstanceId::DEFAULT => spawn::<lifecycle::PruneDeleted>(instance, &mut tasks),
        _ => spawn::<lifecycle::Lifecycle>(instance, &mut tasks),
    }
    if !is_filled {
        return tasks;
    }
    spawn::<backup::Backups>(instance, &mut tasks);
    spawn::<drill::Drills>(instance, &mut tasks);
    spawn::<archive::LogArchive>(instance, &mut tasks);
    spawn::<configuration::ConfigurationArchive>(instance, &mut tasks);
    spawn::<rebalance::Rebalance>(instance, &mut tasks);
    spawn::<affinity::AutomaticRules>(instance, &mut tasks);
    spawn::<expiry::CredentialExpiry>(instance, &mut tasks);
    tasks
}
