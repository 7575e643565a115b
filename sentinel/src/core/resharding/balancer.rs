//! When a rebalance begins unasked, and when it is given up.
//!
//! Each is followed by a backup, so there is one an hour. Two kinds come sooner, since writes may be refused meanwhile: one
//! that takes back what was done for a large key which is gone, and one in place of a plan that the data have overtaken.

use std::collections::BTreeMap;

use holdfast_proto::ids::ShardId;
use holdfast_proto::migration::SlotSet;
use holdfast_proto::slot::SLOT_COUNT;
use holdfast_proto::v1;
use holdfast_proto::v1::reshard_request::Order;

use super::plan::{self, UNEVEN_PERCENT};
use super::weights::{self, Weights};
use crate::core::metadata::resharding::BeginResharding;
use crate::core::sites::size;
use crate::core::view::ClusterView;

const UNEVEN_BYTES: u64 = 64 << 20;
const HOUR_MS: u64 = 3_600_000;
/// A shard with so much of its share of `maxmemory` is about to refuse writes. Uneven data are then spread however few they are.
const TIGHT_PERCENT: u64 = 80;
/// Instead of an hour, if it has notably more than its part of the slots.
const TIGHT_PAUSE_MS: u64 = 60_000;
/// A plan whose target has been tight, and has taken nothing, for so long is given up: while it is there, no other one can begin.
const HELD_MS: u64 = 45_000;
/// For so long afterwards another one needs no pause.
const OWED_FOR_MS: u64 = 600_000;
/// Before the purpose of a resharding that nobody has asked for.
const AUTOMATIC: &str = "automatic ";

/// Of the leading sentinel. Its successor knows nothing of this, and is only more patient for that.
#[derive(Default)]
pub struct Balancer {
    /// The nonce of a plan and its next slot, and since when that is so.
    held: Option<((u64, u32), u64)>,
    /// When one was last given up.
    gave_up_ms: Option<u64>,
    /// None has begun in its place yet.
    owes_one: bool,
}

impl Balancer {
    /// Whether the resharding that is under way is to be aborted now: only if another one may begin in its place.
    pub fn gives_up(&mut self, view: &ClusterView, unix_ms: u64) -> bool {
        let job = view.topology.resharding.as_ref();
        let next = job
            .filter(|job| job.purpose.starts_with(AUTOMATIC) && !job.paused && !job.aborted)
            .and_then(|job| Some((job.nonce, job.transfers.first()?)))
            .filter(|(_, next)| !view.backing_up && is_tight(view, next.to()))
            .map(|(nonce, next)| (nonce, next.first));
        if self.held.map(|(held, _)| held) != next {
            self.held = next.map(|next| (next, unix_ms));
        }
        let gives_up = self.held.is_some_and(|(_, since_ms)| unix_ms.abs_diff(since_ms) >= HELD_MS)
            && view.topology.slot_move.is_none()
            && is_its_hour(view, unix_ms)
            && !self.gave_up_within(HOUR_MS, unix_ms);
        if gives_up {
            (self.gave_up_ms, self.owes_one) = (Some(unix_ms), true);
        }
        gives_up
    }

    fn gave_up_within(&self, span_ms: u64, unix_ms: u64) -> bool {
        self.gave_up_ms.is_some_and(|ms| unix_ms.abs_diff(ms) < span_ms)
    }

    /// The order for a rebalance, if one may begin. Repair goes before balance, and bytes before load, which has
    /// yet to be measured ([`super::load::is_strained`]).
    pub fn due(&self, view: &ClusterView, unix_ms: u64) -> Option<v1::ReshardRequest> {
        let (topology, settings) = (&view.topology, view.topology.settings());
        let sizes: Vec<u64> = topology.shards.iter().map(|shard| size(view, shard)).collect();
        let mean = sizes.iter().sum::<u64>().checked_div(sizes.len() as u64)?;
        let tight = topology.shards.iter().filter(|shard| is_tight(view, shard.id()));
        let tight_slots = tight.map(slot_count).max();
        let many_slots = equal_slots(view) * (100 + UNEVEN_PERCENT) / 100;
        let borne =
            (mean * UNEVEN_PERCENT / 100).max(if tight_slots.is_some() { 0 } else { UNEVEN_BYTES });
        let is_uneven = sizes.iter().any(|size| size.abs_diff(mean) > borne);
        let may_take_back = is_uneven
            && tight_slots > Some(many_slots)
            && unix_ms.abs_diff(topology.resharded_ms) >= TIGHT_PAUSE_MS;
        let is_allowed =
            is_its_hour(view, unix_ms) && (self.has_rested(view, unix_ms) || may_take_back);
        let is_calm = plan::obstacle(view).is_none()
            && topology.nodes.iter().all(|node| plan::serves(view, node) || !view.hosts(node.id()))
            && topology.shards.iter().all(|shard| view.copies(shard) == shard.replicas.len());
        (is_allowed && is_calm && sizes.len() > 1).then(|| v1::ReshardRequest {
            order: Some(if is_uneven {
                Order::Rebalance(true)
            } else {
                Order::RebalanceLoad(true)
            }),
            bytes_per_second: settings.rebalance_rate,
            nonce: unix_ms,
            ..Default::default()
        })
    }

    /// What is to be recorded of the plan for that order, if anything.
    pub fn accept(
        &mut self,
        view: &ClusterView,
        weights: &Weights,
        mut plan: BeginResharding,
        unix_ms: u64,
    ) -> Option<BeginResharding> {
        let transfers = &plan.resharding.transfers;
        let first = weights.first_part(transfers.first()?);
        // It would be given up, and begun again each hour.
        let is_held = is_tight(view, first.to()) && weights::obstacle(view, &first).is_some();
        if is_held || !(self.has_rested(view, unix_ms) || evens_slots(view, transfers)) {
            return None;
        }
        self.owes_one = false;
        plan.resharding.purpose.insert_str(0, AUTOMATIC);
        Some(plan)
    }

    fn has_rested(&self, view: &ClusterView, unix_ms: u64) -> bool {
        // Either way: the clocks may have been ahead.
        self.owes_one && self.gave_up_within(OWED_FOR_MS, unix_ms)
            || unix_ms.abs_diff(view.topology.resharded_ms) >= HOUR_MS
    }
}

fn is_its_hour(view: &ClusterView, unix_ms: u64) -> bool {
    let settings = view.topology.settings();
    let hour = (unix_ms / HOUR_MS + 24 - settings.rebalance_from_hour) % 24;
    settings.rebalance_rate > 0 && hour < settings.rebalance_hours
}

fn is_tight(view: &ClusterView, shard: ShardId) -> bool {
    let share = view.topology.settings().maxmemory / view.topology.shards.len().max(1) as u64;
    share > 0 && view.shard(shard).is_some_and(|it| size(view, it) >= share / 100 * TIGHT_PERCENT)
}

fn slot_count(shard: &v1::ShardInfo) -> u64 {
    SlotSet::of(&shard.slots).iter().count() as u64
}

fn equal_slots(view: &ClusterView) -> u64 {
    u64::from(SLOT_COUNT) / view.topology.shards.len().max(1) as u64
}

/// Whether they halve what the shard with the most slots has too many. That cannot go on for long; but large keys with ever new
/// names, which come to that shard, would have all slots go to and fro.
fn evens_slots(view: &ClusterView, transfers: &[v1::SlotTransfer]) -> bool {
    let shards = view.topology.shards.iter();
    let mut counts: BTreeMap<u32, u64> = shards.map(|it| (it.id, slot_count(it))).collect();
    let surplus = |counts: &BTreeMap<u32, u64>| {
        counts.values().max().map_or(0, |most| most.saturating_sub(equal_slots(view)))
    };
    let before = surplus(&counts);
    for transfer in transfers {
        *counts.entry(transfer.from).or_default() -= u64::from(transfer.slot_count());
        *counts.entry(transfer.to).or_default() += u64::from(transfer.slot_count());
    }
    surplus(&counts) <= before / 2
}
