//! Has a node archive users and settings after they have changed: a restore after a total loss must not bring back the
//! passwords of the last full backup.

use super::runner::{Job, Next};
use crate::raft::group::Published;
use crate::server::instance::Instance;
use holdfast_proto::v1;
use std::sync::Arc;
use std::time::Duration;

/// Between two attempts, unless the log is archived more often. Changes that come faster share an object.
const PAUSE: Duration = Duration::from_secs(5);

/// What backups hold of the metadata.
pub(crate) fn of(group: &Published, time_ms: u64) -> v1::Configuration {
    let v1::ClusterSpec { password, users, settings, instance, .. } =
        group.topology.spec.clone().unwrap_or_default();
    let access = group.metadata.access();
    v1::Configuration {
        time_ms,
        password,
        users,
        settings,
        operators: if instance == 0 { access.operators().to_vec() } else { Vec::new() },
        credentials: access.credentials().to_vec(),
        groups: access.groups.clone(),
        ..Default::default()
    }
}

#[derive(Default)]
pub(super) struct ConfigurationArchive {
    /// Without its time.
    archived: Option<v1::Configuration>,
    failures: u32,
}

impl Job for ConfigurationArchive {
    async fn step(&mut self, instance: &Arc<Instance>, group: &Published) -> Next {
        let topology = &group.topology;
        let interval = Duration::from_secs(topology.settings().backup_log_interval);
        let archives = topology.has_store() && !topology.shards.is_empty() && !interval.is_zero();
        let present = archives.then(|| of(group, 0));
        if present.is_none() || present == self.archived {
            self.archived = present;
            return Next::OnChange;
        }
        match archive(instance, group, self.failures).await {
            Ok(()) => *self = Self { archived: present, failures: 0 },
            Err(reason) => {
                // A store that is away is in the status already, for the log's sake.
                if self.failures % 100 == 2 {
                    tracing::warn!(reason, "users and settings are not archived");
                }
                self.failures += 1;
            }
        }
        Next::After(PAUSE.min(interval))
    }
}

/// After each failure another node is asked.
async fn archive(instance: &Instance, group: &Published, failures: u32) -> Result<(), String> {
    let node = instance
        .sentinel
        .node_with_store(&group.topology, failures)
        .ok_or("no node with a store is up")?;
    let changed = of(group, instance.sentinel.unix_ms());
    let archived =
        instance.sentinel.orders.archive_configuration(&node, instance.id, changed).await;
    archived.map(drop).map_err(|status| status.message().to_owned())
}
