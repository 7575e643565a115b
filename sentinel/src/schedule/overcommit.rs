//! Nodes that could not hold their replicas if the shards filled their shares of `maxmemory`.
//!
//! A replica is placed by what its shard holds at that moment, since a further replica now is worth more than free memory
//! later. So those of a lost node may go to its neighbours, which the system would kill once the data have grown.

use holdfast_proto::ids::{InstanceId, NodeId};
use holdfast_proto::v1;
use std::collections::BTreeMap;

/// Of a machine's memory, in percent, that replicas may take. What a cluster is given by default is less.
const MEMORY_PERCENT: u64 = 80;

/// Nodes without a limit are not in it.
#[derive(Debug, Default)]
pub struct Overcommit {
    /// By node: the bytes that are left when all replicas in its memory are full.
    left: BTreeMap<NodeId, i128>,
    /// By instance: the part of `maxmemory` that each of its replicas holds then.
    shares: BTreeMap<InstanceId, i128>,
}

impl Overcommit {
    /// By the `maxmemory` and the replicas that the instances have now.
    pub fn of(topology: &v1::Topology) -> Self {
        let mut shares = BTreeMap::<InstanceId, i128>::new();
        topology.shards.iter().for_each(|shard| *shares.entry(shard.instance()).or_default() += 1);
        for (instance, share) in &mut shares {
            let maxmemory =
                topology.spec_of(*instance).and_then(|spec| spec.settings.get("maxmemory"));
            *share = maxmemory.and_then(|bytes| bytes.parse().ok()).unwrap_or(0) / *share;
        }
        let nodes = || topology.nodes.iter().filter(|node| !node.heartbeat_addr.is_empty());
        let pools: BTreeMap<u64, u64> = nodes().map(|node| (node.id, node.memory_pool)).collect();
        let mut taken = BTreeMap::<u64, i128>::new();
        nodes().for_each(|node| {
            *taken.entry(node.memory_pool).or_default() += i128::from(node.reserved_bytes)
        });
        for shard in &topology.shards {
            for pool in shard.replicas.iter().filter_map(|replica| pools.get(&replica.node)) {
                *taken.entry(*pool).or_default() += shares[&shard.instance()];
            }
        }
        let left = |node: &v1::NodeInfo| {
            Some((node.id(), i128::from(bearable_memory(node)?) - taken[&node.memory_pool]))
        };
        Self { left: nodes().filter_map(left).collect(), shares }
    }

    /// Whether it has more replicas than it can hold, with those of nodes that share its memory.
    pub fn is_overcommitted(&self, node: NodeId) -> bool {
        self.left.get(&node).is_some_and(|left| *left < 0)
    }

    /// Whether one more replica of this shard would overcommit it.
    pub fn is_full(&self, node: NodeId, shard: &v1::ShardInfo) -> bool {
        self.left
            .get(&node)
            .is_some_and(|left| left < self.shares.get(&shard.instance()).unwrap_or(&0))
    }
}

/// `None`: the node does not know its machine's.
pub(super) fn bearable_memory(node: &v1::NodeInfo) -> Option<u64> {
    (node.memory_bytes > 0).then_some(node.memory_bytes / 100 * MEMORY_PERCENT)
}
