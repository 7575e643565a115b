//! Nodes that would not bear their copies if the shards filled their shares of `maxmemory`.
//!
//! A copy is placed by what its shard holds at that moment, since a further copy now is worth more than room for later. So the
//! copies of a lost node may go to its neighbours, which the system would kill once the data have grown. When there is a better
//! node, they move on, one at a time.

use std::collections::BTreeMap;

use holdfast_proto::ids::{NodeId, RaftId, ShardId};
use holdfast_proto::v1;
use holdfast_proto::v1::ReplicaRole;

use super::allocator;
use crate::health::view::ClusterView;
use crate::metadata::replicas::{is_changing, places};

/// How many further copies each node bears; less than none if it is crowded. Nodes without a limit are not in it.
#[derive(Debug, Default)]
pub struct Crowding(BTreeMap<NodeId, i64>);

impl Crowding {
    /// By the `maxmemory` and the copies that the cluster has now.
    pub fn of(topology: &v1::Topology) -> Self {
        let maxmemory = topology.spec.as_ref().and_then(|spec| spec.settings.get("maxmemory"));
        let maxmemory: u64 = maxmemory.and_then(|bytes| bytes.parse().ok()).unwrap_or(0);
        let share = maxmemory.checked_div(topology.shards.len() as u64).unwrap_or(0);
        let nodes = || topology.nodes.iter().filter(|node| !node.heartbeat_addr.is_empty());
        let pools: BTreeMap<u64, u64> = nodes().map(|node| (node.id, node.memory_pool)).collect();
        let mut copies = BTreeMap::<u64, i64>::new();
        let replicas = topology.shards.iter().flat_map(|shard| &shard.replicas);
        for pool in replicas.filter_map(|replica| pools.get(&replica.node)) {
            *copies.entry(*pool).or_default() += 1;
        }
        let left = |node: &v1::NodeInfo| {
            let borne =
                i64::try_from(allocator::bearable_memory(node)?.checked_div(share)?).ok()?;
            Some((node.id(), borne - copies.get(&node.memory_pool).unwrap_or(&0)))
        };
        Self(nodes().filter_map(left).collect())
    }

    /// Whether it has more copies than it bears, with those of nodes that share its memory.
    pub fn is_crowded(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|left| *left < 0)
    }

    /// Whether one more copy would crowd it.
    pub fn is_full(&self, node: NodeId) -> bool {
        self.0.get(&node).is_some_and(|left| *left < 1)
    }

    /// The copy that is to leave a crowded node next. Two at once would choose the same node, and crowd that.
    ///
    /// To look for a place is costly, so that is done for one shard, which `turn` picks; without that no move begins.
    pub fn relief(&self, view: &ClusterView, turn: Option<u64>) -> Option<(ShardId, RaftId)> {
        let shards = &view.topology.shards;
        if !self.0.values().any(|left| *left < 0) {
            return None;
        }
        let mut made = shards.iter().filter_map(|it| Some((it, reserve_node(it)?))).peekable();
        if made.peek().is_some() {
            return made.find_map(|(shard, target)| {
                let mut copies =
                    self.crowded_copies(view, shard).filter(|_| !self.is_crowded(target));
                let copy = copies.find(|copy| keeps_zones(view, shard, copy.raft_id(), target))?;
                Some((shard.id(), copy.raft_id()))
            });
        }
        let turn = turn.filter(|_| !shards.iter().any(is_changing))?;
        let crowded: Vec<_> =
            shards.iter().filter(|it| self.crowded_copies(view, it).next().is_some()).collect();
        let shard = crowded[(turn as usize).checked_rem(crowded.len())?];
        let copy = self.crowded_copies(view, shard).map(v1::ReplicaInfo::raft_id).find(|copy| {
            let target = allocator::choose(view, shard, Some(*copy));
            target.is_ok_and(|target| self.is_better(view, shard, *copy, target))
        })?;
        Some((shard.id(), copy))
    }

    /// Whether a copy on a crowded node gains by a move to `target`.
    pub fn is_better(
        &self,
        view: &ClusterView,
        shard: &v1::ShardInfo,
        copy: RaftId,
        target: NodeId,
    ) -> bool {
        let keeps_store = view.topology.stores_backups(target)
            || allocator::has_store(view, shard, Some(copy))
                == allocator::has_store(view, shard, None);
        !self.is_full(target) && keeps_zones(view, shard, copy, target) && keeps_store
    }

    /// No copy that is there moves while another one is away: that one's turn comes first.
    fn crowded_copies<'a>(
        &self,
        view: &ClusterView,
        shard: &'a v1::ShardInfo,
    ) -> impl Iterator<Item = &'a v1::ReplicaInfo> {
        let is_away = move |replica: &v1::ReplicaInfo| !view.is_live(replica.node());
        let misses_one = places(shard).any(is_away);
        places(shard).filter(move |it| self.is_crowded(it.node()) && is_away(it) == misses_one)
    }
}

fn reserve_node(shard: &v1::ShardInfo) -> Option<NodeId> {
    shard.replicas.iter().find(|it| it.role() == ReplicaRole::Reserve).map(v1::ReplicaInfo::node)
}

/// Otherwise the copy would be moved back for that.
pub fn keeps_zones(
    view: &ClusterView,
    shard: &v1::ShardInfo,
    copy: RaftId,
    target: NodeId,
) -> bool {
    let others = allocator::zones(view, shard, Some(copy));
    let is_shared = |node| others.contains(allocator::zone(view, node));
    !is_shared(target) || places(shard).any(|it| it.raft_id() == copy && is_shared(it.node()))
}
