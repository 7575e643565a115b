//! Nodes that live, and which this sentinel's orders do not reach. Only the leader gives orders, so it gives way to another
//! sentinel, whose paths may be better; `status` names the node meanwhile.

use crate::core::quorum::Verdict;
use crate::core::view::ClusterView;
use holdfast_proto::bugs::{self, Bug};
use holdfast_proto::ids::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// Orders that matter are repeated within so long.
const GAP_MAX: Duration = Duration::from_secs(15);
/// Longer than a restart of the node takes to show.
const LOST_FOR: Duration = Duration::from_secs(5);
/// Most sentinels would have called it down by then, if it were.
const UNHEARD_FOR: Duration = Duration::from_secs(10);
/// None of them may reach it, and each change of the leader holds up what is under way.
const GIVE_WAY_EVERY: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Undelivered {
    /// The first and the last order of a row that were lost.
    rows: BTreeMap<NodeId, (Duration, Duration)>,
    gave_way_at: Option<Duration>,
}

impl Undelivered {
    /// What a node misses while it is down is not lost.
    pub(crate) fn note(&mut self, now: Duration, node: NodeId, is_lost: bool) {
        self.rows.retain(|known, (_, last)| now < *last + GAP_MAX && (is_lost || *known != node));
        if is_lost {
            self.rows.entry(node).or_insert((now, now)).1 = now;
        }
    }

    pub(crate) fn is_cut_off(&self, now: Duration, node: NodeId) -> bool {
        let Some(&(first, last)) = self.rows.get(&node) else { return false };
        now < last + GAP_MAX && last >= first + LOST_FOR
    }

    /// For the leader: the node for which it gives way now.
    pub(crate) fn give_way_for(&mut self, now: Duration, view: &ClusterView) -> Option<NodeId> {
        if self.gave_way_at.is_some_and(|at| now < at + GIVE_WAY_EVERY)
            || bugs::active(Bug::CutOffSentinelLeads)
        {
            return None;
        }
        let (id, _) = view.nodes.iter().find(|(id, node)| match node.verdict {
            Verdict::Up => self.is_cut_off(now, **id),
            Verdict::SubjectivelyDown => now >= node.last_reply + UNHEARD_FOR,
            Verdict::Unknown | Verdict::ObjectivelyDown { .. } => false,
        })?;
        self.gave_way_at = Some(now);
        Some(*id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_cut_off_while_orders_keep_getting_lost() {
        let (mut lost, node, s) = (Undelivered::default(), NodeId(1), Duration::from_secs);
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
        let (mut lost, mut view) =
            (Undelivered::default(), crate::core::view::testing::three_nodes());
        let mut at = |s, verdict| {
            let node = view.nodes.get_mut(&NodeId(2)).unwrap();
            (node.verdict, node.last_reply) = (verdict, Duration::ZERO);
            lost.give_way_for(Duration::from_secs(s), &view)
        };
        assert_eq!(at(20, Verdict::ObjectivelyDown { hard: false }), None);
        let given = [9, 20, 79, 80].map(|s| at(s, Verdict::SubjectivelyDown));
        assert_eq!(given, [None, Some(NodeId(2)), None, Some(NodeId(2))]);
    }
}
