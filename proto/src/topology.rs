//! Which of two topologies is the later one.
//!
//! While the sentinels keep their data, the version says it. Sentinels that have lost some (an old copy of their folders,
//! empty ones, members that were given up and have come back) count the same versions again, with other content.

use crate::ids::{NodeId, ShardId};
use crate::v1;

/// What a version leaps by when an operator founds the sentinels' group anew; so many changes are never made.
pub const REFOUNDING: u64 = 1 << 32;

/// Grows with every change of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    /// How often the sentinels' group was founded anew.
    pub refoundings: u64,
    /// Of the last move; `None`: there are no shards. Shards have acted on it for good.
    slots_epoch: Option<u64>,
    /// The start of a process raises the version, but not these two.
    last_raft_id: u64,
    /// Changes of the members of all shards with slots. Those lose their slots only by a move.
    epochs: u64,
    version: u64,
}

/// Tells clusters of one configuration apart. If all processes are started on empty folders, as when no volume is mounted, they
/// found a second one, whose nodes, replicas and terms have the same numbers: its logs would be spliced into those of the first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Founding(pub u64);

impl Founding {
    /// Both are known, and not the same.
    pub fn differs_from(self, other: Self) -> bool {
        self.0 != 0 && other.0 != 0 && self.0 != other.0
    }
}

/// The hash seed of the engines in a cluster with this seed. It is the same for all shards, so that the cursors of HSCAN and its
/// kin outlast a move.
pub fn engine_seed(cluster_seed: u64) -> u64 {
    cluster_seed.wrapping_add(0x9e37_79b9_7f4a_7c15)
}

impl v1::Topology {
    /// Not known before there are shards: sentinels without any may still go on from what the nodes know.
    pub fn founding(&self) -> Founding {
        let spec = self.spec.as_ref().filter(|_| !self.shards.is_empty());
        Founding(spec.map_or(0, |spec| spec.hash_seed))
    }

    /// Whether a process whose data belong to the founding of `former` goes on to this one.
    pub fn succeeds(&self, former: &Self) -> bool {
        self.rank() > former.rank() && !self.founding().differs_from(former.founding())
    }

    /// Whether this node can archive logs and make backups.
    pub fn stores_backups(&self, node: NodeId) -> bool {
        self.nodes.iter().any(|it| it.id() == node && it.stores_backups)
    }

    /// In logarithmic time: sentinels ask for every shard in each step.
    pub fn shard(&self, id: ShardId) -> Option<&v1::ShardInfo> {
        Some(&self.shards[self.shards.binary_search_by_key(&id.0, |shard| shard.id).ok()?])
    }

    /// Whether any node can.
    pub fn has_store(&self) -> bool {
        self.nodes.iter().any(|node| node.stores_backups)
    }

    /// Bytes of memory that a node has to itself; 0: it has not said.
    pub fn memory_share(&self, node: &v1::NodeInfo) -> u64 {
        let shares =
            |it: &&v1::NodeInfo| !it.link_addr.is_empty() && it.memory_pool == node.memory_pool;
        node.memory_bytes / self.nodes.iter().filter(shares).count().max(1) as u64
    }

    /// Nobody goes from a topology to one of a lower rank.
    pub fn rank(&self) -> Rank {
        let slots_epoch = self.shards.iter().map(|shard| shard.slots_epoch).max();
        let slots_epoch = slots_epoch.map(|epoch| epoch.max(self.deleted_slots_epoch));
        let epochs = self
            .shards
            .iter()
            .filter(|shard| !shard.slots.is_empty())
            .map(|shard| shard.epoch)
            .sum::<u64>()
            + self.deleted_epochs;
        let Self { version, last_raft_id, .. } = *self;
        Rank { refoundings: version / REFOUNDING, slots_epoch, last_raft_id, epochs, version }
    }
}

impl v1::ShardInfo {
    /// The replica that `holdfast recover` reseeds the shard from, until it has served. Its first term is above that of its origin.
    pub fn unread_source(&self) -> Option<&v1::ReplicaInfo> {
        let is_unread = |origin: v1::ReplicaOrigin| origin.raft_id != 0 && self.term <= origin.term;
        self.replicas.iter().find(|replica| replica.origin.is_some_and(is_unread))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_changes_do_not_make_up_for_a_forgotten_move() {
        let rank = |version, epochs: &[u64]| {
            let shard = |&slots_epoch| v1::ShardInfo { slots_epoch, ..Default::default() };
            v1::Topology {
                version,
                shards: epochs.iter().map(shard).collect(),
                ..Default::default()
            }
            .rank()
        };
        let ascending = [
            rank(90, &[]),
            rank(9, &[0]),
            rank(90, &[0]),
            rank(20, &[0, 15]),
            rank(REFOUNDING + 10, &[0]),
        ];
        assert!(ascending.is_sorted());
    }

    #[test]
    fn the_nodes_of_a_machine_share_its_memory() {
        let node = |(id, memory_bytes, memory_pool)| {
            let link_addr = "a:1".to_owned();
            v1::NodeInfo { id, memory_bytes, memory_pool, link_addr, ..Default::default() }
        };
        let nodes =
            [(1, 900, 1), (2, 900, 1), (3, 500, 2), (4, 100, 3), (5, 0, 4)].map(node).into();
        let topology = v1::Topology { nodes, ..Default::default() };
        let shares: Vec<_> = topology.nodes.iter().map(|it| topology.memory_share(it)).collect();
        assert_eq!(shares, [450, 450, 500, 100, 0]);
    }

    #[test]
    fn nor_for_a_copy_that_came_or_went() {
        let rank = |version, last_raft_id, epoch| {
            let shard =
                v1::ShardInfo { epoch, slots: vec![Default::default()], ..Default::default() };
            v1::Topology { version, last_raft_id, shards: vec![shard], ..Default::default() }.rank()
        };
        assert!([rank(90, 3, 1), rank(20, 3, 2), rank(10, 4, 2)].is_sorted());
    }
}
