//! Which shard owns a slot, and which node is the shard's primary.
//!
//! Knowledge comes from the metadata, from primaries that announce themselves and from refusals;
//! the greater Raft term wins, whoever told it.

use super::request::List;
use crate::core::index::{ClientIndex, ShardIndex};
use holdfast_proto::ids::{NodeId, ShardId, Term};
use holdfast_proto::slot::{SLOT_COUNT, Slot};
use holdfast_proto::v1;
use holdfast_proto::v1::ReplicaRole;
use index_vec::IndexVec;

/// No shard serves the slot.
const UNSERVED: u16 = u16::MAX;

/// What is known about the primary of one shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Primary {
    pub(crate) term: Term,
    /// `None`: the one of `term`, or an older one, is gone and its successor is not known yet.
    pub(crate) node: Option<NodeId>,
}

/// One shard as a proxy worker sees it.
pub(crate) struct Shard {
    pub(crate) id: ShardId,
    pub(crate) primary: Primary,
    /// Nodes with a data replica.
    pub(crate) replicas: Vec<NodeId>,
    /// The smallest slot that it owns.
    first_slot: Option<Slot>,
    /// The last move that changed its slots.
    pub(super) slots_epoch: u64,
    /// When requests are sent again that a move has held up.
    pub(super) retry_at_us: Option<u64>,
    /// Unanswered requests in the order in which they are to be executed.
    pub(crate) list: List,
    /// Requests in `list`, and the bytes they hold.
    pub(crate) unanswered: usize,
    pub(crate) unanswered_bytes: usize,
    /// Of those, in commands that have blocked. They may stay for hours, so others do not wait for their room.
    pub(crate) blocked_bytes: usize,
    /// Nothing is sent before this time (the primary's queues were full).
    pub(crate) paused_until_us: Option<u64>,
    /// Since when the primary refuses writes because the disks are full.
    pub(crate) out_of_room_since_us: Option<u64>,
    /// Since when there is no primary to ask, as far as is known.
    pub(crate) down_since_us: Option<u64>,
    /// Last time one request was sent to a guessed node, while no primary is known.
    pub(crate) probed_us: u64,
    pub(crate) probe_turn: usize,
    /// Clients that may not go on before there is room for another request, and since when.
    pub(crate) stalled_clients: Vec<((ClientIndex, u32), u64)>,
    /// Some of them may have requests for other shards.
    pub(crate) stalls_others: bool,
    /// Term of the last primary whose link broke.
    pub(crate) lost_term: Term,
    pub(crate) outage: Outage,
    /// When the outage began, and the term of the primary that it began with.
    pub(crate) outage_since_us: u64,
    pub(crate) outage_term: Term,
}

impl Shard {
    /// The primary is gone, silent, or does not serve.
    pub(super) fn miss_primary(&mut self, now_us: u64) {
        if !self.outage.open {
            self.outage = Outage { open: true, held: self.unanswered as u64, ..Outage::default() };
            self.outage_since_us = now_us;
            self.outage_term = self.primary.term;
        }
        self.down_since_us.get_or_insert(now_us);
    }

    /// Since when no primary has answered; hold deadlines count from here. A new primary ends that with its first
    /// answer and not before: it may never come to serve.
    pub(super) fn silent_since_us(&self) -> Option<u64> {
        if self.outage.open { Some(self.outage_since_us) } else { self.down_since_us }
    }
}

/// Numbers of the present or last outage of a shard, for the failover report.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub struct Outage {
    /// An outage is going on or its first reply is still to come.
    pub open: bool,
    /// Requests that were unanswered when the primary went, or came while there was none.
    pub held: u64,
    /// Requests sent again to the new primary.
    pub retried: u64,
    /// Requests that got an error because they waited too long.
    pub failed: u64,
}

/// The worker's copy of the cluster's map.
pub(crate) struct Router {
    slots: Vec<u16>,
    pub(super) shards: IndexVec<ShardIndex, Shard>,
    /// Indexes of the shards that own at least one slot, in the order of their ids.
    serving: Vec<ShardIndex>,
    pub(crate) version: u64,
    /// The last move that changed the map.
    pub(crate) epoch: u64,
}

impl Router {
    pub(crate) fn new() -> Self {
        Self {
            slots: vec![UNSERVED; SLOT_COUNT as usize],
            shards: IndexVec::new(),
            serving: Vec::new(),
            version: 0,
            epoch: 0,
        }
    }

    /// What a node says as primary of a shard.
    pub(super) fn note_room(&mut self, now_us: u64, shard: ShardId, from: NodeId, out: bool) {
        if let Some(index) = self.index_of(shard)
            && self.shards[index].primary.node == Some(from)
        {
            self.shards[index].out_of_room_since_us = out.then_some(now_us);
        }
    }

    /// Index of the shard that serves a slot.
    pub(crate) fn shard_of(&self, slot: Slot) -> Option<ShardIndex> {
        let index = self.slots[slot.index()];
        (index != UNSERVED).then_some(ShardIndex::from_raw(index))
    }

    pub(crate) fn index_of(&self, id: ShardId) -> Option<ShardIndex> {
        self.shards.position(|shard| shard.id == id)
    }

    /// Indexes of the shards that own at least one slot, in the order of their ids.
    pub(crate) fn serving_shards(&self) -> &[ShardIndex] {
        &self.serving
    }

    /// Of these, the ones that have a primary as far as is known.
    pub(crate) fn shards_up(&self) -> Vec<ShardIndex> {
        self.serving.iter().copied().filter(|shard| !self.is_down(*shard)).collect()
    }

    /// Whether the shard is known to have no primary that answers.
    pub(crate) fn is_down(&self, shard: ShardIndex) -> bool {
        self.shards[shard].down_since_us.is_some()
    }

    /// Is there more than one shard, so that keys may be apart?
    pub(crate) fn has_several_shards(&self) -> bool {
        self.serving.len() > 1
    }

    /// The slot whose lane a command without a key uses on a shard: one of the shard's own.
    pub(crate) fn keyless_slot(&self, shard: ShardIndex) -> Slot {
        self.shards[shard].first_slot.unwrap_or_default()
    }

    /// Replicas of the least copied shard.
    pub(crate) fn replicas_min(&self) -> usize {
        self.serving.iter().map(|shard| self.shards[*shard].replicas.len()).min().unwrap_or(0)
    }

    pub(crate) fn id_of(&self, shard: ShardIndex) -> ShardId {
        self.shards[shard].id
    }

    /// The first slot after this one that has another owner.
    pub(crate) fn end_of_run(&self, slot: Slot) -> Option<Slot> {
        let rest = &self.slots[slot.index()..];
        Slot::new(slot.get() + rest.iter().position(|owner| *owner != rest[0])? as u16)
    }

    fn note_owners(&mut self) {
        for shard in &mut self.shards {
            shard.first_slot = None;
        }
        for (slot, &index) in (0..).zip(&self.slots) {
            if let Some(shard) = self.shards.get_mut(ShardIndex::from_raw(index)) {
                shard.first_slot = shard.first_slot.or_else(|| Slot::new(slot));
            }
        }
        let serving = |index: &ShardIndex| self.shards[*index].first_slot.is_some();
        self.serving = self.shards.indices().filter(serving).collect();
        self.serving.sort_by_key(|&index| self.shards[index].id);
    }

    /// Takes over shards and slots of newer metadata. Shards are never forgotten: requests refer
    /// to them by index. Returns those whose slots have moved.
    pub(super) fn update(&mut self, topology: &v1::Topology) -> Vec<ShardIndex> {
        let mut changed = Vec::new();
        if topology.version < self.version {
            return changed;
        }
        self.version = topology.version;
        let before = std::mem::replace(&mut self.slots, vec![UNSERVED; SLOT_COUNT as usize]);
        for info in &topology.shards {
            let index = self.index_or_insert(ShardId(info.id));
            let shard = &mut self.shards[index];
            shard.replicas = data_replicas(info);
            if std::mem::replace(&mut shard.slots_epoch, info.slots_epoch) != info.slots_epoch {
                changed.push(index);
            }
            self.epoch = self.epoch.max(info.slots_epoch);
            for range in &info.slots {
                let last = range.last.min(u32::from(SLOT_COUNT) - 1);
                if let Some(slots) = self.slots.get_mut(range.first as usize..=last as usize) {
                    slots.fill(index.raw());
                }
            }
        }
        if before != self.slots {
            self.note_former_owners(&before, &mut changed);
            self.note_owners();
        }
        changed
    }

    /// They may be gone from the topology by now.
    fn note_former_owners(&self, before: &[u16], changed: &mut Vec<ShardIndex>) {
        for (slot, &former) in before.iter().enumerate() {
            let shard = ShardIndex::from_raw(former);
            if former != self.slots[slot] && former != UNSERVED && !changed.contains(&shard) {
                changed.push(shard);
            }
        }
    }

    fn index_or_insert(&mut self, id: ShardId) -> ShardIndex {
        if let Some(index) = self.index_of(id) {
            return index;
        }
        self.shards.push(Shard {
            id,
            primary: Primary { term: Term(0), node: None },
            replicas: Vec::new(),
            first_slot: None,
            slots_epoch: 0,
            retry_at_us: None,
            list: List::EMPTY,
            unanswered: 0,
            unanswered_bytes: 0,
            blocked_bytes: 0,
            paused_until_us: None,
            out_of_room_since_us: None,
            down_since_us: None,
            probed_us: 0,
            probe_turn: 0,
            stalled_clients: Vec::new(),
            stalls_others: false,
            lost_term: Term(0),
            outage: Outage::default(),
            outage_since_us: 0,
            outage_term: Term(0),
        })
    }
}

fn data_replicas(info: &v1::ShardInfo) -> Vec<NodeId> {
    info.replicas
        .iter()
        .filter(|replica| replica.role() != ReplicaRole::Reserve)
        .map(|replica| NodeId(replica.node))
        .collect()
}
