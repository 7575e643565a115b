//! Has a node archive users and settings after they have changed, while this sentinel leads: a restore after a total loss must not
//! bring back the passwords of the last full backup.

use std::sync::Arc;
use std::time::Duration;

use holdfast_platform::clock;
use holdfast_proto::v1;
use tokio::time::sleep;

use super::backup::{reader, unix_ms};
use crate::raft::group::Published;
use crate::server::orders::Addressee;
use crate::server::shared::Sentinel;

/// Between two attempts, unless the log is archived more often. Changes that come faster share an object.
const PAUSE: Duration = Duration::from_secs(5);

/// What backups hold of the metadata.
pub(crate) fn of(group: &Published, time_ms: u64) -> v1::Configuration {
    let v1::ClusterSpec { password, users, settings, .. } =
        group.topology.spec.clone().unwrap_or_default();
    let access = group.metadata.access();
    v1::Configuration {
        time_ms,
        password,
        users,
        settings,
        operators: access.operators().to_vec(),
        credentials: access.credentials().to_vec(),
        groups: access.groups.clone(),
        ..Default::default()
    }
}

/// Runs until the metadata group's thread has ended.
pub(crate) async fn run(sentinel: Arc<Sentinel>) {
    let mut published = sentinel.group.watch();
    // Without its time.
    let mut archived = None;
    let mut failures = 0;
    loop {
        let group = published.borrow_and_update().clone();
        let interval = Duration::from_secs(group.topology.settings().backup_log_interval);
        let archives = group.leads
            && group.topology.has_store()
            && !group.topology.shards.is_empty()
            && !interval.is_zero();
        let present = archives.then(|| of(&group, 0));
        if present.is_none() || present == archived {
            // Another leader may archive a later one meanwhile.
            archived = present;
            if published.changed().await.is_err() {
                return;
            }
            continue;
        }
        match archive(&sentinel, &group, failures).await {
            Ok(()) => (archived, failures) = (present, 0),
            Err(reason) => {
                // A store that is away is in the status already, for the log's sake.
                if failures % 100 == 2 {
                    tracing::warn!(reason, "users and settings are not archived");
                }
                failures += 1;
            }
        }
        sleep(PAUSE.min(interval)).await;
    }
}

/// After each failure another node is asked.
async fn archive(sentinel: &Sentinel, group: &Published, failures: u32) -> Result<(), String> {
    let node = reader(sentinel.observer().view(), &group.topology, failures).map(Addressee::of);
    let node = node.ok_or("no node with a store is up")?;
    let changed = of(group, unix_ms(sentinel).unwrap_or_else(clock::wall_ms));
    let archived = sentinel.orders.archive_configuration(&node, changed).await;
    archived.map(drop).map_err(|status| status.message().to_owned())
}
