//! Tells the parts of this process what the installation looks like. A replica only hears of changes to its own instance.

use crate::hosting::{Crowds, replicas_on};
use crate::shared::NodeShared;
use crate::shared::messages::{ShardHandle, ToConsensus, ToExecutor};
use crate::shared::records::InternalRecord;
use crate::shared::replica::{Settings, ShardShared};
use holdfast_engine::EngineLimits;
use holdfast_platform::sync::lock;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The topology that was passed on last.
#[derive(Default)]
pub(crate) struct Spread {
    topology: Arc<v1::Topology>,
    crowds: Crowds,
}

impl Spread {
    pub(crate) fn follow(&mut self, node: &NodeShared, topology: &Arc<v1::Topology>) {
        *self = Self { topology: Arc::clone(topology), crowds: Crowds::on(topology, node.node) };
        node.room.note_logs(self.crowds.most_busy());
        node.links.set_founding(topology.founding());
        node.clock.follow(topology);
        holdfast_platform::log_filter::set(topology.settings().loglevel.directives());
        node.shards.all().iter().for_each(|handle| self.configure(handle));
        node.consensus.send(ToConsensus::Topology(Arc::clone(topology)));
        node.origin_loads.keep_only(|shard| {
            topology.shard(shard).is_some_and(|it| topology.restore_of(it.instance()).is_some())
        });
        // A last backup must have every write that was acknowledged.
        let leaving = topology.instances.iter().filter(|it| it.deleting_from > 0);
        node.links.shut_only(leaving.map(v1::Instance::id));
        // Clients that change settings wait for this.
        node.links.follow(topology.version);
    }

    /// Sends an executor its settings, if they have changed. That of a deleted instance keeps the last ones until it is closed.
    pub(crate) fn configure(&self, handle: &ShardHandle) {
        let instance = handle.shared.instance;
        let Some(spec) = self.topology.spec_of(instance) else { return };
        let busy_neighbours = self.crowds.of(instance).busy_neighbours();
        let mut told = lock(&handle.shared.settings);
        if (&*told.spec, told.busy_neighbours) != (spec, busy_neighbours) {
            *told = Settings { spec: Arc::new(spec.clone()), busy_neighbours };
            handle.executor.send(ToExecutor::Settings(told.clone()));
        }
    }
}

/// The engine's limits for each instance with a replica here. They take effect through the shards' logs.
#[derive(Default)]
pub(super) struct Limits(BTreeMap<InstanceId, (ClusterSettings, EngineLimits)>);

impl Limits {
    /// Ahead of whatever clients send once they know that the settings hold.
    pub(super) fn follow(&mut self, node: &NodeShared, topology: &v1::Topology) {
        let here: BTreeSet<_> =
            replicas_on(topology, node.node).map(|(it, _)| it.instance()).collect();
        self.0.retain(|instance, _| here.contains(instance));
        let smallest = smallest_nodes(topology);
        for instance in here {
            let (settings, limits) = self.0.entry(instance).or_default();
            if let Some(spec) = topology.spec_of(instance) {
                // The executors say what they do not understand.
                let _ = settings.take(spec);
            }
            *limits = EngineLimits::of_settings(settings, smallest.get(&instance).copied());
            if let Some(spec) = topology.spec_of(instance).filter(|_| topology.has_transactions()) {
                limits.databases_min = spec.raised_databases as u16;
            }
        }
        node.shards.all().iter().for_each(|handle| self.propose(node, &handle.shared));
    }

    /// If they have changed. Only a primary takes the record.
    pub(super) fn propose(&self, node: &NodeShared, replica: &ShardShared) {
        let Some((_, limits)) = self.0.get(&replica.instance) else { return };
        let mut newest = lock(&replica.engine_limits);
        if *limits != newest.clone().unwrap_or_default() {
            *newest = Some(limits.clone());
            let records = vec![InternalRecord::set_limits(limits)];
            node.consensus.send(ToConsensus::Internal { shard: replica.shard, records });
        }
    }
}

/// For each instance, the least [memory](v1::Topology::memory_share) of the nodes that have a replica of it.
fn smallest_nodes(topology: &v1::Topology) -> BTreeMap<InstanceId, u64> {
    let shares = topology.nodes.iter().map(|node| (node.id, topology.memory_share(node)));
    let shares: BTreeMap<_, _> = shares.filter(|(_, bytes)| *bytes > 0).collect();
    let mut smallest = BTreeMap::new();
    for shard in &topology.shards {
        for &bytes in shard.replicas.iter().filter_map(|replica| shares.get(&replica.node)) {
            let least = smallest.entry(shard.instance()).or_insert(bytes);
            *least = bytes.min(*least);
        }
    }
    smallest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_node_only_limits_the_instances_that_it_has() {
        let node = |(id, memory_bytes)| v1::NodeInfo { id, memory_bytes, ..Default::default() };
        let shard = |(instance, nodes): (u32, [u64; 2])| v1::ShardInfo {
            instance,
            replicas: nodes.map(|node| v1::ReplicaInfo { node, ..Default::default() }).into(),
            ..Default::default()
        };
        let topology = v1::Topology {
            nodes: [(1, 800), (2, 100), (3, 0)].map(node).into(),
            shards: [(0, [1, 3]), (1, [1, 3]), (1, [1, 2])].map(shard).into(),
            ..Default::default()
        };
        assert_eq!(smallest_nodes(&topology), [(InstanceId(0), 800), (InstanceId(1), 100)].into());
    }
}
