//! Steps on their way to primaries: one for each shard at most.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use holdfast_proto::ids::{NodeId, ShardId};
use holdfast_proto::v1::move_step::Action;
use holdfast_proto::v1::order_request::Order;
use holdfast_proto::{placement, v1};

use crate::effect::{Effect, NodeOrder};
use crate::health::view::ClusterView;

/// For an answer. Slots may be frozen meanwhile.
const PATIENCE_S: u32 = 2;
/// It doubles with each failure in a row: a very large value takes its time.
const PATIENCE_DOUBLINGS_MAX: u32 = 4;
/// Any outage makes failures. It doubles further only for pieces that were not staged even in that time.
const FURTHER_DOUBLINGS_MAX: u32 = 4;

/// A step of the last move, as the topology has it.
pub(super) fn step(
    view: &ClusterView,
    shard: ShardId,
    slots: RangeInclusive<u32>,
    action: Action,
) -> v1::MoveStep {
    let rules = view.topology.spec.as_ref().and_then(|spec| spec.settings.get(placement::SETTING));
    v1::MoveStep {
        id: view.topology.last_move_id,
        slots_epoch: view.shard(shard).map_or(0, |shard| shard.slots_epoch),
        first: *slots.start(),
        last: *slots.end(),
        rules: rules.cloned().unwrap_or_default(),
        next_rules: crate::metadata::rules::after_step(&view.topology, *slots.end())
            .filter(|_| !matches!(action, Action::Settle(_))),
        patience_s: PATIENCE_S,
        action: Some(action),
    }
}

#[derive(Default)]
pub(crate) struct Orders {
    /// By shard: the node that was asked, and what.
    asked: BTreeMap<ShardId, (NodeId, v1::MoveStep)>,
    /// Since the last move that succeeded.
    failures: u32,
    further_doublings: u32,
}

impl Orders {
    pub(super) fn is_idle(&self, shard: ShardId) -> bool {
        !self.asked.contains_key(&shard)
    }

    /// Unless the shard has no primary, or has yet to answer.
    pub(super) fn ask(
        &mut self,
        view: &ClusterView,
        shard: ShardId,
        slots: RangeInclusive<u32>,
        action: Action,
        out: &mut Vec<Effect>,
    ) {
        let Some(primary) = view.serving(shard).filter(|_| self.is_idle(shard)) else { return };
        let mut step = step(view, shard, slots, action);
        if !matches!(step.action, Some(Action::Settle(_))) {
            step.patience_s <<= self.failures.min(PATIENCE_DOUBLINGS_MAX) + self.further_doublings;
        }
        self.asked.insert(shard, (primary.node, step.clone()));
        out.push(Effect::Order(NodeOrder {
            node: primary.node,
            shard,
            order: Order::MoveSlots(step),
        }));
    }

    /// An answer has come; whether it is still waited for.
    pub(super) fn end(&mut self, shard: ShardId, asked: &(NodeId, v1::MoveStep)) -> bool {
        self.asked.get(&shard) == Some(asked) && self.asked.remove(&shard).is_some()
    }

    pub(super) fn failures(&self) -> u32 {
        self.failures
    }

    pub(super) fn note_failure(&mut self, step: &v1::MoveStep, was_answered: bool) {
        self.failures = self.failures.saturating_add(1);
        let had_time = step.patience_s >= PATIENCE_S << PATIENCE_DOUBLINGS_MAX;
        if had_time && !was_answered && matches!(step.action, Some(Action::Stage(_))) {
            self.further_doublings = FURTHER_DOUBLINGS_MAX.min(self.further_doublings + 1);
        }
    }

    pub(super) fn note_success(&mut self) {
        (self.failures, self.further_doublings) = (0, 0);
    }

    /// Does not wait for nodes that lead no more.
    pub(super) fn follow(&mut self, view: &ClusterView) {
        self.asked.retain(|shard, (node, _)| view.serving(*shard).is_some_and(|p| p.node == *node));
    }

    pub(super) fn forget(&mut self) {
        self.asked.clear();
    }
}
