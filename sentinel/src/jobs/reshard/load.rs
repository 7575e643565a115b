//! Balance by load: the busiest slots move first, so few move and the shards' sizes hardly change.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use holdfast_proto::ids::ShardId;
use holdfast_proto::migration::SlotSet;
use holdfast_proto::v1;

use super::weights::Weights;
use super::weights::{EVEN_PERCENT, Moves, UNEVEN_PERCENT};

/// Of one plan: each may become a range of its own in every map.
const SLOTS_MAX: usize = 512;
/// Microseconds a second. Below this the figures of a shard are noise.
const NOTICEABLE_US: u64 = 1_000;
/// Nothing moves unasked for a shard that spends less than a quarter of its time in commands.
const STRAINED_US: u64 = 250_000;

fn loads(shards: &[v1::ShardInfo], weights: &Weights) -> BTreeMap<ShardId, u64> {
    let load = |slots| SlotSet::of(slots).iter().map(|slot| weights.busy_us(slot)).sum();
    shards.iter().map(|shard| (shard.id(), load(&shard.slots))).collect()
}

/// Whether the load is a reason for an automatic rebalance.
pub fn is_strained(shards: &[v1::ShardInfo], weights: &Weights) -> bool {
    loads(shards, weights).values().any(|load| *load >= STRAINED_US)
}

/// Only shards far above the mean give, until they are near it.
pub(super) fn spread(shards: &[v1::ShardInfo], weights: &Weights) -> Moves {
    let mut loads = loads(shards, weights);
    let mean = loads.values().sum::<u64>() / shards.len().max(1) as u64;
    let margin = mean * EVEN_PERCENT as u64 / 100;
    let too_much = NOTICEABLE_US.max(mean + mean * UNEVEN_PERCENT / 100);
    let mut candidates = Vec::new();
    for shard in shards.iter().filter(|shard| loads[&shard.id()] > too_much) {
        let slots = SlotSet::of(&shard.slots);
        candidates.extend(slots.iter().map(|slot| (weights.busy_us(slot), slot, shard.id())));
    }
    candidates.retain(|(load, ..)| *load > 0);
    candidates.sort_by_key(|(load, ..)| Reverse(*load));
    let mut moves = Moves::new();
    for (load, slot, from) in candidates {
        let Some(to) = loads.keys().copied().min_by_key(|id| loads[id]) else { break };
        // A slot that is most of its shard's load would only take the trouble along.
        let helps = loads[&from] > mean + margin && loads[&to] + load + margin < loads[&from];
        if helps && moves.len() < SLOTS_MAX {
            *loads.entry(from).or_default() -= load;
            *loads.entry(to).or_default() += load;
            moves.insert(slot, (from, to));
        }
    }
    moves
}
