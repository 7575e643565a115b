//! What an instance that is not published needs next: to be filled from the store of backups, or to make its last backup.

use crate::health::view::{ClusterView, quorum};
use crate::metadata::backups::{BackupChange, BackupStep, BeginBackup};
use crate::metadata::command::{AdvanceInstance, InstanceStep};
use crate::metadata::replicas::places;
use crate::metadata::{Command, Metadata};
use holdfast_proto::ids::{InstanceId, NodeId};
use holdfast_proto::v1;
use std::time::Duration;

/// Enough for a machine to start again.
const NODE_AWAITED_FOR: Duration = Duration::from_mins(10);

#[derive(Debug, PartialEq)]
pub enum Step {
    Propose(Command),
    /// A node is to be asked, and its answer to be [recorded](advance).
    FindOrigin(v1::Restore),
}

/// `view` is that of the installation.
pub fn next(
    metadata: &Metadata,
    view: &ClusterView,
    instance: &v1::Instance,
    now_ms: u64,
) -> Option<Step> {
    let step = match &instance.restore {
        Some(v1::Restore { origin: Some(_), .. }) => outcome_of_loads(view, instance.id())?,
        Some(restore) if !restore.takes_backup => return Some(Step::FindOrigin(restore.clone())),
        Some(restore) => {
            let topology = metadata.topology()?;
            let source =
                topology.instance_ids().find(|id| topology.uuid_of(*id) == Some(&restore.source));
            match source.map(|source| backup(metadata, source, nonce(instance), now_ms)) {
                Some(Backup::Due(of, backup)) => return Some(begin(of, backup)),
                Some(Backup::Awaited) => return None,
                Some(Backup::Made(backup)) => {
                    return Some(Step::FindOrigin(v1::Restore { backup, ..restore.clone() }));
                }
                Some(Backup::Failed(why)) => InstanceStep::NotFilled(format!(
                    "the backup of {} has failed: {why}",
                    restore.source_name
                )),
                None => InstanceStep::NotFilled(format!(
                    "{} was deleted meanwhile: try again",
                    restore.source_name
                )),
            }
        }
        None if instance.deleting_from == 0 || may_be_written_to(view, instance) => return None,
        None => match backup(metadata, instance.id(), nonce(instance), now_ms) {
            Backup::Due(of, backup) => return Some(begin(of, backup)),
            Backup::Awaited => return None,
            Backup::Made(backup) => InstanceStep::BackedUp(backup),
            Backup::Failed(why) => InstanceStep::NotBackedUp(why),
        },
    };
    Some(Step::Propose(advance(instance, step)))
}

pub fn advance(instance: &v1::Instance, step: InstanceStep) -> Command {
    let (uuid, deleting_from) = (instance.uuid.clone(), instance.deleting_from);
    Command::AdvanceInstance(AdvanceInstance { uuid, deleting_from, step: Some(step) })
}

/// A deleted instance whose backups have had their time, and from which none is being filled.
pub fn expired(metadata: &Metadata, now_ms: u64) -> Option<&v1::DeletedInstance> {
    let topology = metadata.topology()?;
    metadata.deleted().iter().find(|it| it.kept_until_ms <= now_ms && !is_read(topology, &it.uuid))
}

/// Whether an instance is being filled from the backups under this uuid.
pub fn is_read(installation: &v1::Topology, uuid: &[u8]) -> bool {
    installation.instances.iter().filter_map(|it| it.restore.as_ref()).any(|it| it.source == uuid)
}

enum Backup {
    Due(InstanceId, BeginBackup),
    Awaited,
    Made(String),
    Failed(String),
}

fn backup(metadata: &Metadata, of: InstanceId, nonce: u64, now_ms: u64) -> Backup {
    let none = Default::default();
    let backups = metadata.backups_of(of).unwrap_or(&none);
    match backups.by_nonce(nonce) {
        Some(backup) if backup.ended_ms == 0 => Backup::Awaited,
        Some(backup) if backup.error.is_empty() => Backup::Made(backup.id.clone()),
        Some(backup) => Backup::Failed(backup.error.clone()),
        None if backups.under_way().is_some() => Backup::Awaited,
        None => Backup::Due(of, backups.for_job(nonce, now_ms)),
    }
}

fn begin(of: InstanceId, backup: BeginBackup) -> Step {
    Step::Propose(
        Command::Backup(BackupChange { step: Some(BackupStep::Begin(backup)) }).of_instance(of),
    )
}

/// By which any leader knows the backup that this restore or deletion waits for.
fn nonce(instance: &v1::Instance) -> u64 {
    let first = instance.uuid.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
    first.wrapping_add(instance.deleting_from)
}

fn shards_of(view: &ClusterView, id: InstanceId) -> impl Iterator<Item = &v1::ShardInfo> {
    view.topology.shards.iter().filter(move |shard| shard.instance() == id)
}

/// Whether a live node of an instance that is being deleted has yet to close its links.
fn may_be_written_to(view: &ClusterView, instance: &v1::Instance) -> bool {
    let nodes =
        shards_of(view, instance.id()).flat_map(|shard| &shard.replicas).map(v1::ReplicaInfo::node);
    view.topology.version < instance.deleting_from
        || nodes
            .filter(|node| view.is_live(*node))
            .any(|node| view.nodes[&node].topology_version < instance.deleting_from)
}

/// It is filled when all shards serve and no replica is still at it, and cannot be when a shard lacks a majority for good.
fn outcome_of_loads(view: &ClusterView, id: InstanceId) -> Option<InstanceStep> {
    let mut is_filled = shards_of(view, id).next().is_some();
    for shard in shards_of(view, id) {
        let load_on = |replica: &v1::ReplicaInfo| {
            let node = view.nodes.get(&replica.node()).filter(|_| view.is_live(replica.node()))?;
            node.loads.iter().find(|load| load.shard == shard.id)
        };
        let failure = |replica: &v1::ReplicaInfo| match load_on(replica) {
            Some(load) if !load.error.is_empty() => Some(load.error.clone()),
            _ => is_lost(view, replica.node()).then(|| format!("node {} is gone", replica.node)),
        };
        let (serves, mut failures) =
            (view.serving(shard.id()).is_some(), Vec::from_iter(places(shard).filter_map(failure)));
        if !serves && places(shard).count() - failures.len() < quorum(shard) {
            return failures.pop().map(InstanceStep::NotFilled);
        }
        is_filled &= serves && places(shard).filter_map(load_on).all(|load| !load.error.is_empty());
    }
    is_filled.then_some(InstanceStep::Filled(true))
}

fn is_lost(view: &ClusterView, node: NodeId) -> bool {
    let now = view.nodes.values().map(|it| it.last_reply).max().unwrap_or_default();
    let is_long_silent =
        view.nodes.get(&node).is_some_and(|it| it.last_reply + NODE_AWAITED_FOR < now);
    view.is_gone(node) || is_long_silent && view.verdict(node).is_down()
}

#[cfg(test)]
#[path = "lifecycle_tests.rs"]
mod tests;
