//! How much slots hold, and what follows from it: which of them even the shards out, and how many make one move.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use holdfast_proto::ids::ShardId;
use holdfast_proto::migration::SlotSet;
use holdfast_proto::parameters::EvictPolicy;
use holdfast_proto::slot::{SLOT_COUNT, Slot};
use holdfast_proto::v1;
use holdfast_proto::v1::move_step::Action;
use holdfast_proto::v1::order_request::Order;

use super::copy::needs_libraries;
use super::orders;
use crate::effect::NodeOrder;
use crate::health::view::ClusterView;
use crate::schedule::allocator::{lacks_room, size, would_burst};

/// Shards that are no further from the mean, in percent, are even enough.
pub(super) const EVEN_PERCENT: i64 = 5;
/// An automatic rebalance begins when one is so far from it, and by so many bytes; and not soon after the last.
pub(super) const UNEVEN_PERCENT: u64 = 20;

/// Slots, each with its source and target.
pub(super) type Moves = BTreeMap<Slot, (ShardId, ShardId)>;

/// Of one move, unless it is a single slot. Its keys are installed, and dropped, in one go: some milliseconds.
pub(super) const MOVE_SLOTS_MAX: u32 = 1024;
const MOVE_KEYS_MAX: u64 = 4096;
const MOVE_BYTES_MAX: u64 = 4 << 20;

/// Counted for each slot besides its bytes, 64 MiB for all: with little data shards get equal numbers of slots.
const SLOT_BYTES: u64 = 4096;

/// About as much as a shard keeps of scripts that came with EVAL.
const EVALUATED_BYTES_MAX: u64 = 32 << 20;

/// What the primaries have said.
pub struct Weights {
    slots: Vec<v1::SlotWeight>,
    /// [`SLOT_BYTES`], or less in a small cluster.
    slot_bytes: u64,
    /// The most that a shard holds whatever its slots are, without scripts of EVAL.
    common_bytes: u64,
    /// Those.
    evaluated_bytes: BTreeMap<ShardId, u64>,
    /// A restore or import has not finished.
    pub(super) filling: bool,
}

impl Default for Weights {
    fn default() -> Self {
        Self {
            slots: vec![v1::SlotWeight::default(); SLOT_COUNT.into()],
            slot_bytes: SLOT_BYTES,
            common_bytes: 0,
            evaluated_bytes: BTreeMap::new(),
            filling: false,
        }
    }
}

impl Weights {
    /// Before any answer. Empty slots weigh an eighth of `maxmemory` at most, or moving those would pass for evening full shards out.
    pub fn new(view: &ClusterView) -> Self {
        let slot_bytes = match view.topology.settings().maxmemory {
            0 => SLOT_BYTES,
            limit => (limit / 8 / u64::from(SLOT_COUNT)).clamp(1, SLOT_BYTES),
        };
        Self { slot_bytes, ..Self::default() }
    }

    /// What the primaries are to be asked: in parts, so that none keeps an executor for long.
    /// The error is a shard without one. `measure`: the load is wanted too.
    pub fn questions(view: &ClusterView, measure: bool) -> Result<Vec<NodeOrder>, ShardId> {
        let mut questions = Vec::new();
        for shard in &view.topology.shards {
            let primary = view.serving(shard.id()).ok_or_else(|| shard.id())?;
            for range in &shard.slots {
                for first in (range.first..=range.last).step_by(MOVE_SLOTS_MAX as usize) {
                    let slots = first..=range.last.min(first + MOVE_SLOTS_MAX - 1);
                    let step = orders::step(
                        view,
                        shard.id(),
                        slots,
                        Action::Weigh(v1::WeighSlots { measure }),
                    );
                    questions.push(NodeOrder {
                        node: primary.node,
                        shard: shard.id(),
                        order: Order::MoveSlots(step),
                    });
                }
            }
        }
        Ok(questions)
    }

    /// What they are to be asked for how much one slot would hold under other co-location rules.
    pub fn questions_about(
        view: &ClusterView,
        slot: Slot,
        rules: &str,
    ) -> Result<Vec<NodeOrder>, ShardId> {
        let question = |shard: ShardId| {
            let (number, action) = (slot.get().into(), Action::Weigh(v1::WeighSlots::default()));
            let step = orders::step(view, shard, number..=number, action);
            let order = Order::MoveSlots(v1::MoveStep {
                rules: rules.to_owned(),
                next_rules: None,
                ..step
            });
            Ok(NodeOrder { node: view.serving(shard).ok_or(shard)?.node, shard, order })
        };
        view.topology.shards.iter().map(|shard| question(shard.id())).collect()
    }

    /// Takes the answer to one of [`Weights::questions`].
    pub fn hear(&mut self, question: &NodeOrder, reply: &v1::OrderReply) {
        let Order::MoveSlots(step) = &question.order else { return };
        for (known, weight) in self.slots.iter_mut().skip(step.first as usize).zip(&reply.weights) {
            *known = *weight;
        }
        self.common_bytes =
            self.common_bytes.max(reply.common_bytes.saturating_sub(reply.evaluated_bytes));
        self.evaluated_bytes.insert(question.shard, reply.evaluated_bytes);
        self.filling |= reply.filling;
    }

    /// What a shard holds besides keys when it has the scripts of all these. They are taken to have none in common.
    pub(super) fn beside_keys(&self, shards: &BTreeSet<ShardId>) -> u64 {
        let each = || shards.iter().filter_map(|shard| self.evaluated_bytes.get(shard)).copied();
        let most = each().fold(EVALUATED_BYTES_MAX, u64::max);
        self.common_bytes + each().sum::<u64>().min(most)
    }

    pub(super) fn bytes(&self, slot: Slot) -> u64 {
        self.slots[slot.index()].bytes
    }

    /// Turns the primaries' counts of time into rates, by what the same primaries said `period` before.
    pub fn since(mut self, earlier: &Self, period: Duration) -> Self {
        for (weight, earlier) in self.slots.iter_mut().zip(&earlier.slots) {
            let busy_us = weight.busy_us.saturating_sub(earlier.busy_us);
            weight.busy_us = (busy_us as f64 / period.as_secs_f64()) as u64;
        }
        self
    }

    /// In each second, after [`Weights::since`].
    pub(super) fn busy_us(&self, slot: Slot) -> u64 {
        self.slots[slot.index()].busy_us
    }

    fn weight(&self, slot: Slot) -> i64 {
        (self.bytes(slot) + self.slot_bytes) as i64
    }

    pub(super) fn of_shard(&self, shard: &v1::ShardInfo) -> i64 {
        SlotSet::of(&shard.slots).iter().map(|slot| self.weight(slot)).sum()
    }

    /// Where slots go so that the shards `staying` weigh the same and the others have none. Only shards above the
    /// mean give, and to one taker for as long as it has room, so that ranges stay few.
    pub(super) fn spread(
        &self,
        shards: &[v1::ShardInfo],
        staying: &[ShardId],
    ) -> BTreeMap<Slot, (ShardId, ShardId)> {
        let mut load: BTreeMap<ShardId, i64> = staying.iter().map(|id| (*id, 0)).collect();
        load.extend(shards.iter().map(|shard| (shard.id(), self.of_shard(shard))));
        let mean = load.values().sum::<i64>() / staying.len().max(1) as i64;
        let mut moves = BTreeMap::new();
        for shard in shards {
            let (from, leaves) = (shard.id(), !staying.contains(&shard.id()));
            let slots: Vec<Slot> = SlotSet::of(&shard.slots).iter().collect();
            // One that is more than a shard's part is no better off elsewhere, and may fit nowhere: the others make way.
            let heaviest = slots.iter().copied().max_by_key(|slot| self.weight(*slot));
            let stays = heaviest.filter(|slot| !leaves && self.weight(*slot) > mean);
            let mut taker = None;
            for slot in slots.into_iter().rev().filter(|slot| Some(*slot) != stays) {
                let weight = self.weight(slot);
                let lightest = || staying.iter().copied().min_by_key(|id| load[id]);
                // A light slot too many is better than a range of its own for it.
                let needed = if weight < mean / 100 { 1 } else { weight / 2 };
                taker = taker.filter(|to| load[to] + needed <= mean).or_else(lightest);
                let helps = |to: &ShardId| {
                    load[&from] - weight / 2 > mean && load[to] + weight < load[&from]
                };
                let Some(to) = taker.filter(|to| leaves || helps(to)) else { continue };
                *load.entry(from).or_default() -= weight;
                *load.entry(to).or_default() += weight;
                moves.insert(slot, (from, to));
            }
        }
        moves
    }

    /// The move with which a transfer would begin.
    pub(super) fn first_part(&self, transfer: &v1::SlotTransfer) -> v1::SlotTransfer {
        first_part(transfer, &self.slots[transfer.first as usize..])
    }

    /// Slots with their sources and targets, as ranges.
    pub(super) fn transfers(
        &self,
        moves: &BTreeMap<Slot, (ShardId, ShardId)>,
    ) -> Vec<v1::SlotTransfer> {
        let mut transfers: Vec<v1::SlotTransfer> = Vec::new();
        for (&slot, &(from, to)) in moves {
            let (number, bytes) = (u32::from(slot.get()), self.bytes(slot));
            match transfers.last_mut() {
                Some(open) if (open.from(), open.to(), open.last + 1) == (from, to, number) => {
                    (open.last, open.bytes) = (number, open.bytes + bytes);
                }
                _ => transfers.push(v1::SlotTransfer {
                    from: from.0,
                    to: to.0,
                    first: number,
                    last: number,
                    bytes,
                }),
            }
        }
        transfers
    }

    /// They are carried out one by one, and one waits while its target is full. So a shard that both gives and takes is to give
    /// first, and of several such the emptiest takes first. Otherwise they go by their slots.
    pub(super) fn in_order(
        &self,
        shards: &[v1::ShardInfo],
        transfers: &[v1::SlotTransfer],
    ) -> Vec<v1::SlotTransfer> {
        let mut held: BTreeMap<ShardId, i64> =
            shards.iter().map(|shard| (shard.id(), self.bytes_of(shard) as i64)).collect();
        let mut to_give: BTreeMap<ShardId, usize> = BTreeMap::new();
        let mut to_take: BTreeMap<ShardId, VecDeque<v1::SlotTransfer>> = BTreeMap::new();
        for transfer in transfers {
            *to_give.entry(transfer.from()).or_default() += 1;
            to_take.entry(transfer.to()).or_default().push_back(*transfer);
        }
        std::iter::from_fn(|| {
            let rank = |next: &v1::SlotTransfer| {
                let gives = to_give.get(&next.to()).is_some_and(|left| *left > 0);
                (gives.then(|| held[&next.to()] + next.bytes as i64), next.first)
            };
            let queues = to_take.values_mut().filter(|queue| !queue.is_empty());
            let next = queues.min_by_key(|queue| rank(&queue[0]))?.pop_front()?;
            *to_give.entry(next.from()).or_default() -= 1;
            *held.entry(next.from()).or_default() -= next.bytes as i64;
            *held.entry(next.to()).or_default() += next.bytes as i64;
            Some(next)
        })
        .collect()
    }

    fn bytes_of(&self, shard: &v1::ShardInfo) -> u64 {
        SlotSet::of(&shard.slots).iter().map(|slot| self.bytes(slot)).sum()
    }
}

/// The next move of a transfer whose first slots have these weights.
pub(super) fn first_part(
    transfer: &v1::SlotTransfer,
    weights: &[v1::SlotWeight],
) -> v1::SlotTransfer {
    let mut part = v1::SlotTransfer { last: transfer.first, bytes: 0, ..*transfer };
    let mut keys = 0;
    for (slot, weight) in (transfer.first..=transfer.last).zip(weights) {
        keys += weight.keys;
        if slot > transfer.first
            && (keys > MOVE_KEYS_MAX || part.bytes + weight.bytes > MOVE_BYTES_MAX)
        {
            break;
        }
        (part.last, part.bytes) = (slot, part.bytes + weight.bytes);
    }
    part
}

/// It gives keys up anyway, so a resharding may cost it some.
pub(super) fn is_full_cache(view: &ClusterView) -> bool {
    let settings = view.topology.settings();
    let used: u64 = view.topology.shards.iter().map(|shard| size(view, shard)).sum();
    settings.maxmemory_policy != EvictPolicy::NoEviction && used >= settings.maxmemory / 5 * 4
}

/// Why a move has to wait.
pub(super) fn obstacle(view: &ClusterView, part: &v1::SlotTransfer) -> Option<String> {
    obstacle_with(view, part, 0)
}

/// The same if its source has `code_bytes` of scripts and libraries, which go along to a target that lacks them.
pub(super) fn obstacle_with(
    view: &ClusterView,
    part: &v1::SlotTransfer,
    code_bytes: u64,
) -> Option<String> {
    if let Some(shard) = [part.from(), part.to()].into_iter().find(|id| view.serving(*id).is_none())
    {
        return Some(format!("shard {shard:#} has no primary"));
    }
    let (target, settings) =
        (view.shard(part.to()).filter(|_| part.from != part.to)?, view.topology.settings());
    let share = settings.maxmemory / u64::from(view.topology.spec.as_ref()?.memory_divisor());
    if share > 0 && !is_full_cache(view) && size(view, target) + part.bytes > share {
        return Some(format!(
            "shard {:#} has used its share of maxmemory: `holdfast plan set --memory` raises it",
            part.to()
        ));
    }
    let lack = view.topology.nodes.iter().filter(|it| hosts(view, it, target)).find_map(|node| {
        Some(format!("node {:#} has too little {}", node.id(), lacks_room(view, node, part.bytes)?))
    });
    lack.or_else(|| burst(view, part, code_bytes))
}

fn hosts(view: &ClusterView, node: &v1::NodeInfo, shard: &v1::ShardInfo) -> bool {
    view.is_live(node.id()) && shard.replicas.iter().any(|r| r.node() == node.id())
}

/// Names a node that cannot hold a move on its way: the source's primary has it once more, and each copy of the target twice.
/// Only a single slot, or code, is larger than a move should be.
pub(super) fn burst(
    view: &ClusterView,
    part: &v1::SlotTransfer,
    code_bytes: u64,
) -> Option<String> {
    let (source, target) = (view.serving(part.from())?.node, view.shard(part.to())?);
    let bytes =
        part.bytes + if needs_libraries(view, part.from(), target) { code_bytes } else { 0 };
    let bursts = |node: &&v1::NodeInfo| {
        let sharing = view.topology.nodes.iter().filter(|it| it.memory_pool == node.memory_pool);
        let times: u64 = sharing
            .map(|it| 2 * u64::from(hosts(view, it, target)) + u64::from(it.id() == source))
            .sum();
        times > 0 && would_burst(view, node, times * bytes)
    };
    let node = view.topology.nodes.iter().filter(|_| bytes > MOVE_BYTES_MAX).find(bursts)?;
    let (id, slot, mib) = (node.id(), part.first, bytes >> 20);
    let with = if bytes > part.bytes { ", with scripts and libraries," } else { "" };
    Some(format!(
        "node {id:#} has too little memory to move slot {slot} of {mib} MiB{with} at once"
    ))
}
