//! When a rebalance begins unasked, and when it is given up.
//!
//! Each is followed by a backup, so there is one an hour. They come sooner while a shard is about to refuse writes beside others
//! that have room: the last one may have been for a large key that is gone. Large keys with ever new names would have all slots
//! go to and fro, so each early one doubles the pause before the next.

use holdfast_proto::v1;
use holdfast_proto::v1::reshard_request::Order;

use super::plan;
use super::weights::UNEVEN_PERCENT;
use super::weights::{self, Weights};
use crate::health::view::ClusterView;
use crate::metadata::resharding::BeginResharding;
use crate::schedule::allocator::size;

const UNEVEN_BYTES: u64 = 64 << 20;
const HOUR_MS: u64 = 3_600_000;
/// A shard with so much of its share of `maxmemory` is about to refuse writes. Uneven data are then spread however few they are.
const TIGHT_PERCENT: u64 = 80;
/// Before the first early one.
const TIGHT_PAUSE_MS: u64 = 60_000;
/// For so long an early one counts. A load that calls for them all the time gets about two an hour.
const EARLY_COUNTS_MS: u64 = 3 * HOUR_MS;
/// A plan that has got no further for so long is given up: the data have overtaken it, and while it is there no other one can begin.
const HELD_MS: u64 = 45_000;
/// So many moves of the same slots have failed, or all but the last: that need not be waited for.
const MOVES_IN_VAIN: u64 = 4;
/// Before the purpose of a resharding that nobody has asked for.
pub const AUTOMATIC: &str = "automatic ";

/// Of the leading sentinel. Its successor begins to count anew.
#[derive(Default)]
pub struct Balancer {
    /// The nonce of a plan and its next slot.
    next: Option<(u64, u32)>,
    /// When that was first seen, and the last move then.
    since: (u64, u64),
    /// For how long it has been so while both its shards served.
    held_ms: u64,
    /// When they were last seen to, unless they have not since.
    served_ms: Option<u64>,
    /// When those began that came within an hour of another resharding.
    early_ms: Vec<u64>,
}

impl Balancer {
    /// Whether the resharding that is under way is to be aborted now.
    pub fn gives_up(&mut self, view: &ClusterView, unix_ms: u64) -> bool {
        let job = view.topology.resharding.as_ref();
        let serves = |shard| view.serving(shard).is_some();
        let next = job
            .filter(|job| job.purpose.starts_with(AUTOMATIC) && !job.paused && !job.aborted)
            .and_then(|job| Some((job.nonce, job.transfers.first()?)))
            .filter(|_| !view.is_backing_up());
        let is_served = next.is_some_and(|(_, next)| serves(next.from()) && serves(next.to()));
        let next = next.map(|(nonce, next)| (nonce, next.first));
        if std::mem::replace(&mut self.next, next) != next {
            self.since = (unix_ms, view.topology.last_move_id);
            (self.held_ms, self.served_ms) = (0, None);
        }
        let before_ms = std::mem::replace(&mut self.served_ms, is_served.then_some(unix_ms));
        self.held_ms += before_ms.filter(|_| is_served).map_or(0, |it| unix_ms.abs_diff(it));
        let waits = is_served && self.held_ms >= HELD_MS && view.topology.slot_move.is_none();
        // The move itself may be what ends the primaries, and the next one follows at once.
        let fails = next.is_some()
            && unix_ms.abs_diff(self.since.0) >= HELD_MS
            && view.topology.last_move_id >= self.since.1 + MOVES_IN_VAIN;
        // Otherwise none could follow.
        (waits || fails) && is_its_hour(view, unix_ms)
    }

    /// The order for a rebalance, if one may begin. Bytes go before load, which has yet to be measured
    /// ([`super::load::is_strained`]).
    pub fn due(&self, view: &ClusterView, unix_ms: u64) -> Option<v1::ReshardRequest> {
        let (topology, settings) = (&view.topology, view.topology.settings());
        let sizes: Vec<u64> = topology.shards.iter().map(|shard| size(view, shard)).collect();
        let mean = sizes.iter().sum::<u64>().checked_div(sizes.len() as u64)?;
        let share = settings.maxmemory / sizes.len() as u64;
        let is_tight = share > 0 && sizes.iter().any(|size| *size >= share / 100 * TIGHT_PERCENT);
        let borne = (mean * UNEVEN_PERCENT / 100).max(if is_tight { 0 } else { UNEVEN_BYTES });
        let is_uneven = sizes.iter().any(|size| size.abs_diff(mean) > borne);
        let pause_ms = if is_tight && is_uneven { self.tight_pause_ms(unix_ms) } else { HOUR_MS };
        (rested_ms(view, unix_ms) >= pause_ms && may_move_unasked(view, unix_ms)).then(|| {
            v1::ReshardRequest {
                order: Some(if is_uneven {
                    Order::Rebalance(true)
                } else {
                    Order::RebalanceLoad(true)
                }),
                bytes_per_second: settings.rebalance_rate,
                nonce: unix_ms,
                ..Default::default()
            }
        })
    }

    /// What is to be recorded of the plan for that order; or what would hold it up at once, and have it given up.
    pub fn accept(
        &mut self,
        view: &ClusterView,
        weights: &Weights,
        mut plan: BeginResharding,
        unix_ms: u64,
    ) -> Result<BeginResharding, String> {
        // Those fill one shard after the other: slots that went to an empty one would take the room of what is still to come.
        if weights.filling {
            return Err("a restore or import has not finished".to_owned());
        }
        let first = plan.resharding.transfers.first().map(|first| weights.first_part(first));
        first.and_then(|first| weights::obstacle(view, &first)).map_or(Ok(()), Err)?;
        self.early_ms.retain(|ms| unix_ms.abs_diff(*ms) < EARLY_COUNTS_MS);
        self.early_ms.extend((rested_ms(view, unix_ms) < HOUR_MS).then_some(unix_ms));
        plan.resharding.purpose.insert_str(0, AUTOMATIC);
        Ok(plan)
    }

    fn tight_pause_ms(&self, unix_ms: u64) -> u64 {
        let recent = self.early_ms.iter().filter(|ms| unix_ms.abs_diff(**ms) < EARLY_COUNTS_MS);
        recent.fold(TIGHT_PAUSE_MS, |pause_ms, _| HOUR_MS.min(2 * pause_ms))
    }
}

/// Whether a resharding that nobody has ordered may begin. Repair goes first.
pub fn may_move_unasked(view: &ClusterView, unix_ms: u64) -> bool {
    let topology = &view.topology;
    topology.shards.len() > 1
        && is_its_hour(view, unix_ms)
        && plan::obstacle(view).is_none()
        && topology.nodes.iter().all(|node| plan::serves(view, node) || !view.hosts(node.id()))
        && topology.shards.iter().all(|shard| view.copies(shard) == shard.replicas.len())
}

/// Since the last resharding, either way: the clocks may have been ahead.
fn rested_ms(view: &ClusterView, unix_ms: u64) -> u64 {
    unix_ms.abs_diff(view.topology.resharded_ms)
}

fn is_its_hour(view: &ClusterView, unix_ms: u64) -> bool {
    let settings = view.topology.settings();
    let hour = (unix_ms / HOUR_MS + 24 - settings.rebalance_from_hour) % 24;
    settings.rebalance_rate > 0 && hour < settings.rebalance_hours
}
