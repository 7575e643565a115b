//! Nodes that live, and which this sentinel does not hear, or its orders do not reach. Only the leader gives orders, so it gives
//! way to another sentinel, whose paths may be better; `status` names the node meanwhile.

use super::verdict::Verdict;
use super::view::ClusterView;
use holdfast_proto::ids::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// Orders that matter are repeated within so long.
const GAP_MAX: Duration = Duration::from_secs(15);
/// The longest that a leader stays for the sake of its slow work, in pauses: beyond the ten minutes of the slowest.
const STAY_MAX: u32 = 16;
/// Leadership that goes round has passed so many others at most when it is back.
const OTHERS_MAX: u32 = 6;

pub(crate) struct Undelivered {
    /// See [`crate::control::observer::ObserverConfig::link_patience`].
    patience: Duration,
    /// The first and the last order of a row that were lost.
    rows: BTreeMap<NodeId, (Duration, Duration)>,
    gave_way_at: Option<Duration>,
    /// Nodes for whose lost orders it has given way. It may be that no sentinel reaches them, and what a leader waits for
    /// begins anew with each: so each time that its turn comes again it stays for longer.
    stays: BTreeMap<NodeId, Stay>,
}

#[derive(Clone, Copy)]
struct Stay {
    left_at: Duration,
    next: Duration,
}

impl Undelivered {
    pub(crate) fn new(patience: Duration) -> Self {
        Self { patience, rows: BTreeMap::new(), gave_way_at: None, stays: BTreeMap::new() }
    }

    /// Each change of the leader holds up what is under way.
    fn pause(&self) -> Duration {
        6 * self.patience
    }

    /// What a node misses while it is down is not lost.
    pub(crate) fn note(&mut self, now: Duration, node: NodeId, is_lost: bool) {
        self.rows.retain(|known, (_, last)| now < *last + GAP_MAX && (is_lost || *known != node));
        if is_lost {
            self.rows.entry(node).or_insert((now, now)).1 = now;
        }
    }

    pub(crate) fn is_cut_off(&self, now: Duration, node: NodeId) -> bool {
        let Some(&(first, last)) = self.rows.get(&node) else { return false };
        now < last + GAP_MAX && last >= first + self.patience / 2
    }

    /// For the leader: the node for which it gives way now. A new one knows few opinions yet, so that a dead node is only
    /// subjectively down: another sentinel must say that it hears it.
    pub(crate) fn give_way_for(
        &mut self,
        now: Duration,
        leads_since: Duration,
        view: &ClusterView,
        is_heard: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        if self.gave_way_at.is_some_and(|at| now < at + self.pause()) {
            return None;
        }
        self.stays.retain(|_, stay| leads_since < stay.left_at + OTHERS_MAX * stay.next);
        let stay = |id| self.stays.get(id).map_or(Duration::ZERO, |stay| stay.next);
        let (id, _) = view.nodes.iter().find(|(id, node)| match node.verdict {
            Verdict::Up => self.is_cut_off(now, **id) && now >= leads_since + stay(*id),
            Verdict::SubjectivelyDown => now >= node.last_reply + self.patience && is_heard(**id),
            Verdict::Unknown | Verdict::ObjectivelyDown { .. } => false,
        })?;
        self.gave_way_at = Some(now);
        self.stay_longer(now);
        Some(*id)
    }

    fn stay_longer(&mut self, now: Duration) {
        let (least, most) = (self.pause(), STAY_MAX * self.pause());
        for id in self.rows.keys() {
            let next = self.stays.get(id).map_or(least, |stay| most.min(4 * stay.next));
            self.stays.insert(*id, Stay { left_at: now, next });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::view::testing::three_nodes;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_node_is_cut_off_while_orders_keep_getting_lost() {
        let (mut lost, node) = (Undelivered::new(s(10)), NodeId(1));
        let mut after = |at, is_lost| {
            lost.note(s(at), node, is_lost);
            lost.is_cut_off(s(at), node)
        };
        assert_eq!([after(1, true), after(6, true)], [false, true]);
        assert_eq!([after(30, true), after(35, true)], [false, true]);
        assert!(!after(36, false));
    }

    #[test]
    fn a_leader_gives_way_for_a_node_that_only_others_hear() {
        let (mut lost, mut view) = (Undelivered::new(s(10)), three_nodes());
        let mut at = |second, verdict, is_heard| {
            let node = view.nodes.get_mut(&NodeId(2)).unwrap();
            (node.verdict, node.last_reply) = (verdict, Duration::ZERO);
            lost.give_way_for(s(second), s(0), &view, |_| is_heard)
        };
        assert_eq!(at(20, Verdict::ObjectivelyDown { hard: false }, true), None);
        assert_eq!(at(20, Verdict::SubjectivelyDown, false), None, "it may be dead");
        let given = [9, 20, 79, 80].map(|second| at(second, Verdict::SubjectivelyDown, true));
        assert_eq!(given, [None, Some(NodeId(2)), None, Some(NodeId(2))]);
    }

    #[test]
    fn leaders_stay_for_longer_if_none_reaches_a_node() {
        let (mut sentinels, view) = ([(); 3].map(|()| Undelivered::new(s(10))), three_nodes());
        let (mut terms, mut since) = (Vec::new(), 0);
        for second in 0..4000 {
            let leader = &mut sentinels[terms.len() % 3];
            leader.note(s(second), NodeId(2), true);
            if leader.give_way_for(s(second), s(since), &view, |_| true).is_some() {
                terms.push(second - std::mem::replace(&mut since, second));
            }
        }
        assert_eq!(terms, [5, 6, 6, 60, 60, 60, 240, 240, 240, 960, 960, 960]);
        // Much later it is another matter.
        (50_000..=50_005).for_each(|second| sentinels[0].note(s(second), NodeId(2), true));
        assert!(sentinels[0].give_way_for(s(50_005), s(50_000), &view, |_| true).is_some());
    }
}
