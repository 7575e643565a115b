//! Among how many replicas a node divides its queues, buffers and disk.

use super::replicas_on;
use holdfast_proto::ids::{InstanceId, NodeId};
use holdfast_proto::v1;
use std::collections::BTreeMap;

/// The shards of one instance are busy together, while most instances are idle. So of the other instances' replicas only so many
/// count: a guess, which leaves an instance of one shard an eighth of the node. If more are busy, the memory pool and the free
/// disk space hold them back.
const BUSY_NEIGHBOURS_MAX: usize = 7;

/// The replicas on a node, as one instance sees them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Crowd {
    own: usize,
    others: usize,
}

impl Crowd {
    pub(crate) fn all(self) -> usize {
        self.own + self.others
    }

    /// Replicas of other instances that are expected to be busy.
    pub(crate) fn busy_neighbours(self) -> usize {
        self.others.min(BUSY_NEIGHBOURS_MAX)
    }

    /// Those, and the instance's own.
    pub(crate) fn busy(self) -> usize {
        self.own + self.busy_neighbours()
    }
}

/// The [`Crowd`] of each instance.
#[derive(Default)]
pub(crate) struct Crowds {
    counts: BTreeMap<InstanceId, usize>,
    all: usize,
}

impl Crowds {
    pub(crate) fn on(topology: &v1::Topology, node: NodeId) -> Self {
        let mut crowds = Self::default();
        for (shard, _) in replicas_on(topology, node) {
            *crowds.counts.entry(shard.instance()).or_default() += 1;
            crowds.all += 1;
        }
        crowds
    }

    pub(crate) fn of(&self, instance: InstanceId) -> Crowd {
        let own = self.counts.get(&instance).copied().unwrap_or(0);
        Crowd { own, others: self.all - own }
    }

    /// The greatest [`Crowd::busy`].
    pub(crate) fn most_busy(&self) -> usize {
        self.counts.keys().map(|instance| self.of(*instance).busy()).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn crowds(instances: impl Iterator<Item = u32>) -> Crowds {
        let replicas = vec![v1::ReplicaInfo { node: 1, ..Default::default() }];
        let shard =
            |instance| v1::ShardInfo { instance, replicas: replicas.clone(), ..Default::default() };
        let shards = instances.map(shard).collect();
        Crowds::on(&v1::Topology { shards, ..Default::default() }, NodeId(1))
    }

    #[test]
    fn all_shards_of_an_instance_count_and_few_of_the_others() {
        let alone = crowds([0; 20].into_iter());
        assert_eq!((alone.of(InstanceId(0)).busy(), alone.most_busy()), (20, 20));
        let many = crowds([0, 0, 0].into_iter().chain(1..=200));
        let crowd = many.of(InstanceId(9));
        assert_eq!((crowd.busy(), crowd.all(), many.most_busy()), (8, 203, 10));
    }
}
