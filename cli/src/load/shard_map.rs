//! Which shard a key belongs to.

use holdfast_proto::migration::SlotSet;
use holdfast_proto::placement::{self, Placement};
use holdfast_proto::slot::SLOT_COUNT;
use holdfast_proto::v1;

/// By default all keys belong to one.
#[derive(Clone, Default)]
pub(crate) struct ShardMap {
    rules: Placement,
    /// By slot; empty if there is one shard.
    positions: Vec<usize>,
}

impl ShardMap {
    pub(crate) fn of(topology: &v1::Topology) -> anyhow::Result<Self> {
        if topology.shards.len() <= 1 {
            return Ok(Self::default());
        }
        let rules = Placement::parse(placement::text_in(topology).unwrap_or_default());
        let mut positions = vec![0; SLOT_COUNT.into()];
        for (position, shard) in topology.shards.iter().enumerate() {
            SlotSet::of(&shard.slots).iter().for_each(|slot| positions[slot.index()] = position);
        }
        Ok(Self { rules: rules.map_err(anyhow::Error::msg)?, positions })
    }

    /// Of the key's shard among those of the topology.
    pub(crate) fn position(&self, database: u32, key: &[u8]) -> usize {
        if self.positions.is_empty() {
            return 0;
        }
        self.positions[self.rules.slot_of(database as u16, key).index()]
    }
}
