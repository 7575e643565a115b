//! How the filling and the deletion of an instance go.

use super::jobs::{Job, State};
use crate::time::date_and_time;
use holdfast_platform::config_file::to_hex;
use holdfast_proto::v1::{DeletedInstance, Instance, NodeHealth, StatusReply};
use serde::Serialize;

/// What a list says of a deleted instance.
#[derive(Debug, Serialize)]
pub struct Deleted {
    pub name: String,
    /// What its backups are stored under.
    pub id: String,
    pub deleted_ms: u64,
    /// Then they are removed.
    pub kept_until_ms: u64,
    pub last_backup: Option<String>,
    /// Why it could not be filled, if it went for that.
    pub error: Option<String>,
}

impl Deleted {
    pub fn of(deleted: &DeletedInstance) -> Self {
        let given = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
        Self {
            name: deleted.name.clone(),
            id: to_hex(&deleted.uuid),
            deleted_ms: deleted.deleted_ms,
            kept_until_ms: deleted.kept_until_ms,
            last_backup: given(&deleted.last_backup),
            error: given(&deleted.not_restored),
        }
    }
}

/// For people; `None` if it is published.
pub fn progress(status: &StatusReply, instance: &Instance) -> Option<String> {
    let Some(restore) = &instance.restore else {
        return (instance.deleting_from > 0).then(|| "it makes its last backup".to_owned());
    };
    let source = &restore.source_name;
    Some(match &restore.origin {
        None if restore.takes_backup => format!("{source} is being backed up for it"),
        None => format!("the state of {source} is looked for in the store"),
        Some(origin) => {
            let silent = status.nodes.iter().filter(|node| node.health() != NodeHealth::Up);
            let mut awaited =
                silent.filter(|node| replicas(status, instance).any(|(_, on)| on == node.node));
            let wait = awaited
                .next()
                .map_or_default(|node| format!("; node {} does not answer", node.node));
            format!(
                "it loads {source}, as of {}: {} %{wait}",
                origin.name,
                percent(status, instance)
            )
        }
    })
}

/// The shard and the node of each.
fn replicas(status: &StatusReply, instance: &Instance) -> impl Iterator<Item = (u32, u64)> {
    let shards =
        status.topology.iter().flat_map(|it| &it.shards).filter(|it| it.instance == instance.id);
    shards.flat_map(|shard| shard.replicas.iter().map(|it| (shard.id, it.node)))
}

/// Of all its replicas together.
fn percent(status: &StatusReply, instance: &Instance) -> u64 {
    let of_replica = |shard: u32, node: u64| {
        let node =
            status.nodes.iter().find(|it| it.node == node && it.health() == NodeHealth::Up)?;
        let load = node.loads.iter().find(|load| load.shard == shard);
        let is_open = node.replicas.iter().any(|replica| replica.shard == shard);
        load.map(|it| (100 * it.done_bytes / it.total_bytes.max(1)).min(99))
            .or_else(|| is_open.then_some(100))
    };
    let parts =
        replicas(status, instance).map(|(shard, node)| of_replica(shard, node).unwrap_or(0));
    let (sum, count) = parts.fold((0, 0), |(sum, count), part| (sum + part, count + 1));
    sum / count.max(1)
}

pub fn filling_id(uuid: &[u8]) -> String {
    format!("fill-{}", to_hex(uuid))
}

pub fn deletion_id(uuid: &[u8]) -> String {
    format!("delete-{}", to_hex(uuid))
}

/// All that the status of an installation tells of.
pub fn jobs(status: &StatusReply) -> Vec<Job> {
    let mut jobs = Vec::new();
    let mut add = |id, state, text| jobs.push(Job { id, state, text });
    for instance in status.topology.iter().flat_map(|it| &it.instances) {
        let Instance { name, uuid, origin, not_deleted, .. } = instance;
        if let Some(progress) = progress(status, instance) {
            let id = if instance.restore.is_some() { filling_id(uuid) } else { deletion_id(uuid) };
            add(id, State::Running, format!("{name}: {progress}"));
        }
        if !origin.is_empty() {
            add(filling_id(uuid), State::Done, format!("{name} has the keys of {origin}"));
        }
        if !not_deleted.is_empty() {
            let text = format!(
                "{name} is not deleted, and serves again: its last backup has failed: {not_deleted}"
            );
            add(deletion_id(uuid), State::Failed, text);
        }
    }
    for DeletedInstance { name, uuid, kept_until_ms, not_restored, .. } in &status.deleted {
        let mut text = format!("{name} is deleted");
        if not_restored.is_empty() {
            text +=
                &format!("; its backups stay until {} UTC", &date_and_time(*kept_until_ms)[..16]);
        } else {
            add(
                filling_id(uuid),
                State::Failed,
                format!("{name} cannot be filled: {not_restored}"),
            );
        }
        add(deletion_id(uuid), State::Done, text);
    }
    jobs
}
