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
use crate::raft::group::Published;
use holdfast_proto::ids::InstanceId;
use runner::spawn;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Gives each instance its jobs, and ends those of deleted ones. Returns when the metadata group's thread has ended.
pub(crate) async fn run(instances: Arc<Instances>) {
    let mut published = instances.sentinel.group.watch();
    let (mut running, mut seen) = (BTreeMap::new(), Published::default());
    loop {
        let group = published.borrow_and_update().clone();
        let (topology, term) = (&group.topology, group.leads.then_some(group.term));
        let jobs_of = |instance: Arc<Instance>| {
            // One that was created since is looked at in the next round.
            let is_filled = topology.uuid_of(instance.id).is_some()
                && topology.restore_of(instance.id).is_none();
            let key = (instance.id, is_filled || instance.id == InstanceId::DEFAULT);
            let (leadership, tasks) =
                running.remove(&key).unwrap_or_else(|| start(&instance, key.1));
            leadership.send_if_modified(|known| {
                std::mem::replace(known, term) != term
                    || term.is_some() && group.metadata.has_news_for(instance.id, &seen.metadata)
            });
            (key, (leadership, tasks))
        };
        running = instances.all().into_iter().map(jobs_of).collect();
        seen = group;
        if published.changed().await.is_err() {
            return;
        }
    }
}

/// They end when the set is dropped.
fn start(
    instance: &Arc<Instance>,
    is_filled: bool,
) -> (watch::Sender<Option<u64>>, JoinSet<Option<()>>) {
    let own = match instance.id {
        InstanceId::DEFAULT => spawn::<lifecycle::PruneDeleted>,
        _ => spawn::<lifecycle::Lifecycle>,
    };
    let of_filled = [
        spawn::<backup::Backups>,
        spawn::<drill::Drills>,
        spawn::<archive::LogArchive>,
        spawn::<configuration::ConfigurationArchive>,
        spawn::<rebalance::Rebalance>,
        spawn::<affinity::AutomaticRules>,
        spawn::<expiry::CredentialExpiry>,
    ];
    let ((sender, leadership), mut tasks) = (watch::channel(None), JoinSet::new());
    for spawn in of_filled.into_iter().filter(|_| is_filled).chain([own]) {
        spawn(instance, &leadership, &mut tasks);
    }
    (sender, tasks)
}
