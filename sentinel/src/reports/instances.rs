//! The instances of an installation, one line each.

use holdfast_platform::config_file::to_hex;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::instance::DEFAULT_NAME;
use holdfast_proto::v1::{ClusterSpec, Event, NodeDuty, ShardInfo, StatusReply, Topology};
use serde::Serialize;

use super::condition::examine;
use super::replica_status;
use crate::schedule::memory;
use crate::schedule::plans::Named;

/// An instance that is created from a backup has a random password with this prefix until all its keys are loaded. Nobody is
/// told that password, so one record both locks the instance and marks it, and one record ends both.
pub const INCOMPLETE_PASSWORD_PREFIX: &str = "holdfast-incomplete-";

/// What a list says of one instance.
#[derive(Debug, Serialize)]
pub struct Summary {
    pub name: String,
    /// What its backups are stored under.
    pub id: String,
    /// Its condition, or `incomplete`.
    pub health: &'static str,
    pub plan: Option<&'static str>,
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
        Some(Self {
            name: topology.own_name().to_owned(),
            id: to_hex(topology.uuid_of(topology.own_instance())?),
            health: match is_incomplete(spec) {
                true => "incomplete",
                false => examine(view, topology, &[]).condition.word(),
            },
            plan: Named::of(spec).map(|plan| plan.name),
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

/// Whether its keys are still being loaded, or that was cut off.
pub fn is_incomplete(spec: &ClusterSpec) -> bool {
    spec.instance() != InstanceId::DEFAULT && spec.password.starts_with(INCOMPLETE_PASSWORD_PREFIX)
}

/// What to tell of such an instance.
pub fn incomplete_text(name: &str) -> String {
    format!(
        "instance {name} is incomplete and admits no client: unless its `holdfast create` is still running, run \
         `holdfast delete {name}` and create it again"
    )
}

/// How a command about the instance of this name begins.
pub fn command(name: &str) -> String {
    match name {
        DEFAULT_NAME => "holdfast".to_owned(),
        name => format!("holdfast --instance {name}"),
    }
}

/// The name and the backups' id of the instance whose deletion an event records.
pub fn deleted(event: &Event) -> Option<(&str, &str)> {
    let mut words = event.text.split(' ').filter(|_| event.kind == "instance-deleted");
    Some((words.nth(1)?, words.next_back()?))
}

/// A sentence about an instance, with its name unless the topology is that instance's own.
pub fn about(topology: &Topology, id: InstanceId, text: String) -> String {
    match topology.instance(id) {
        _ if id == topology.own_instance() => text,
        Some(instance) => format!("instance {}: {text}", instance.name),
        None => format!("a deleted instance: {text}"),
    }
}
