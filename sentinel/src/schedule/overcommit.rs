//! Nodes that could not hold their replicas if the shards filled their shares of `maxmemory`.
//!
//! A replica is placed by what its shard holds at that moment, since a further replica now is worth more than free memory
//! later. So those of a lost node may go to its neighbours, which the system would kill once the data have grown.

use holdfast_proto::ids::NodeId;
use holdfast_proto::v1;
use std::collections::BTreeMap;

/// Of a machine's memory, in percent, that replicas may take. What a cluster is given by default is less.
const MEMORY_PERCENT: u64 = 80;

/// How many further replicas each node can hold; negative if it is overcommitted. Nodes without a limit are not in it.
#[derive(Debug, Default)]
pub struct Overcommit(BTreeMap<NodeId, i64>);

impl Overcommit {
    /// By the `maxmemory` and the replicas that the cluster has now.
    pub fn of(topology: &v1::Topology) -> Self {
        let maxmemory = topology.spec.as_ref().and_then(|spec| spec.settings.get("maxmemory"));
        let maxmemory: u64 = maxmemory.and_then(|bytes| bytes.parse().ok()).unwrap_or(0);
        let share = maxmemory.checked_div(topology.shards.len() as u64).unwrap_or(0);
        let nodes = || topology.nodes.iter().filter(|node| !node.heartbeat_addr.is_empty());
        let pools: BTreeMap<u64, u64> = nodes().map(|node| (node.id, node.memory_pool)).collect();
        let mut counts = BTreeMap::<u64, i64>::new();
        let replicas = topology.shards.iter().flat_map(|shard| &shard.replicas);
        for pool in replicas.filter_map(|replica| pools.get(&replica.node)) {
            *counts.entry(*pool).or_default() += 1;
        }
        let left = |node: &v1::NodeInfo| {
            let most = i64::try_from(bearable_memory(node)?.checked_div(share)?).ok()?;
            Some((node.id(), most - counts.get(&node.memory_pool).unwrap_or(&0)))
        };
        Self(nodes().filter_map(left).collect())
    }

    /// Whether it has more replicas than it can hold, with those of nodes that share its memory.
    pub fn is_overcommitted(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|left| *left < 0)
    }

    /// Whether one more replica would overcommit it.
    pub fn is_full(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|left| *left < 1)
    }
}

/// `None`: the node does not know its machine's.
pub(super) fn bearable_memory(node: &v1::NodeInfo) -> Option<u64> {
    (node.memory_bytes > 0).then_some(node.memory_bytes / 100 * MEMORY_PERCENT)
}
