//! The instances of an installation, one line each.

use holdfast_platform::config_file::to_hex;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::instance::DEFAULT_NAME;
pub use holdfast_proto::instance::command;
use holdfast_proto::v1::{NodeDuty, ShardInfo, StatusReply, Topology};
use serde::Serialize;

use super::condition::examine;
use super::{lifecycle, replica_status};
use crate::metadata::replicas::mode_name;
use crate::schedule::memory;
use crate::schedule::plans::Named;

const FILLING: &str = "filling";

/// What a list says of one instance.
#[derive(Debug, Serialize)]
pub struct Summary {
    pub name: String,
    /// What its backups are stored under.
    pub id: String,
    /// Its condition, `filling` or `deleting`.
    pub health: &'static str,
    /// For people, how either goes.
    pub progress: Option<String>,
    /// Why the last attempt to delete it has failed.
    pub not_deleted: Option<String>,
    pub port: Option<u32>,
    pub plan: Option<&'static str>,
    pub persistence: &'static str,
    pub shards: usize,
    pub replicas: u32,
    /// `None` while a shard has no primary.
    pub keys: Option<u64>,
    /// Likewise.
    pub used_memory: Option<u64>,
    /// What it reserves; 0: it has no limit.
    pub maxmemory: u64,
}

impl Summary {
    /// Of the instance whose view this is.
    pub fn of(view: &StatusReply) -> Option<Self> {
        let topology = view.topology.as_ref()?;
        let spec = topology.spec.as_ref()?;
        let primary = |shard: &ShardInfo| {
            let nodes = shard.replicas.iter().map(|replica| replica.node);
            nodes.filter_map(|node| replica_status(view, node, shard.id)).find(|it| it.serving)
        };
        let primaries = || topology.shards.iter().map(primary);
        let own = topology.instance(topology.own_instance());
        Some(Self {
            name: topology.own_name().to_owned(),
            id: to_hex(topology.uuid_of(topology.own_instance())?),
            health: match own {
                Some(own) if own.restore.is_some() => FILLING,
                Some(own) if own.deleting_from > 0 => "deleting",
                _ => examine(view, topology, &[]).condition.word(),
            },
            progress: own.and_then(|own| lifecycle::progress(view, own)),
            not_deleted: own.map(|own| own.not_deleted.clone()).filter(|why| !why.is_empty()),
            port: own.map(|own| own.port).filter(|port| *port > 0),
            plan: Named::of(spec).map(|plan| plan.name),
            persistence: mode_name(spec.persistence()),
            shards: topology.shards.len(),
            replicas: spec.replicas,
            keys: primaries().map(|it| Some(it?.keys)).sum(),
            used_memory: primaries().map(|it| Some(it?.used_memory)).sum(),
            maxmemory: topology.settings().maxmemory,
        })
    }
}

/// All of an installation: `default`, then the others by name.
pub fn all(status: &StatusReply) -> Vec<Summary> {
    let ids = status.topology.iter().flat_map(Topology::instance_ids);
    let mut all: Vec<_> = ids.filter_map(|id| Summary::of(&status.view(id)?)).collect();
    all.sort_by_key(|it| (it.name != DEFAULT_NAME, it.name.clone()));
    all
}

/// The most memory that a new instance of one shard with as many replicas as `default` can get while all nodes are up.
pub fn free_bytes(installation: &Topology) -> u64 {
    let unreserved = memory::unreserved(installation).unwrap_or_default();
    let nodes = installation.nodes.iter().filter(|node| node.duty() == NodeDuty::Serves);
    let mut free: Vec<_> = nodes.filter_map(|node| unreserved.get(&node.id())).collect();
    free.sort_unstable();
    let replicas = installation.spec.as_ref().map_or(1, |spec| spec.replicas.max(1));
    free.into_iter().nth_back(replicas as usize - 1).map_or(0, |bytes| bytes >> 20 << 20)
}

/// Whether the instance of this view makes a last backup before it is deleted, if that is `wanted`. The error is for people.
pub fn needs_last_backup(
    view: &StatusReply,
    summary: &Summary,
    wanted: bool,
) -> Result<bool, String> {
    let is_needed = wanted && view.backups.is_some() && summary.health != FILLING;
    if is_needed && summary.keys.is_none() {
        return Err(format!(
            "a shard of {} has no primary, so there can be no last backup",
            summary.name
        ));
    }
    Ok(is_needed)
}

/// A sentence about an instance, with its name unless the topology is that instance's own.
pub fn about(topology: &Topology, id: InstanceId, text: String) -> String {
    match topology.instance(id) {
        _ if id == topology.own_instance() => text,
        Some(instance) => format!("instance {}: {text}", instance.name),
        None => format!("a deleted instance: {text}"),
    }
}
