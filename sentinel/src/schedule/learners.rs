//! The learners that are being filled, and how many more may be at once. Clients are to notice nothing of that.

use crate::health::view::ClusterView;
use holdfast_proto::ids::{NodeId, RaftId, ShardId};
use holdfast_proto::v1::{self, NodeDuty, ReplicaRole};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Learners that are filled at the same time from one node, and on one node.
const FROM_ONE_MAX: usize = 1;
const ON_ONE_MAX: usize = 2;
/// A learner that takes longer has the next one begun beside it. Two are waited for twice as long, three four times: they
/// may only be slow because they share a link.
const WAITED_FOR_MAX: Duration = Duration::from_secs(600);
/// One that hears no primary, or whose disk hangs, for so long is not waited for.
const STUCK_AFTER: Duration = Duration::from_secs(30);
/// For so long after that its node is the last choice for learners of that primary's node.
const AVOIDED_FOR: Duration = Duration::from_secs(600);

/// As far as this leader has seen, as of the last [`Self::update`].
#[derive(Debug, Default)]
pub(super) struct Learners {
    filling: BTreeMap<(ShardId, RaftId), Filling>,
    /// Those that have been open. When they are not, they load their data after a restart.
    opened: BTreeSet<(ShardId, RaftId)>,
    /// From which node on which one a learner was stuck, and when last.
    avoided: BTreeMap<(NodeId, NodeId), Duration>,
}

#[derive(Clone, Copy, Debug)]
struct Filling {
    since: Duration,
    /// When nothing hindered it last.
    well_at: Duration,
}

/// Counts the learners under way by node, against the limits.
#[derive(Debug, Default)]
pub(super) struct Limits {
    from: BTreeMap<NodeId, usize>,
    on: BTreeMap<NodeId, usize>,
    /// In this round. The topology does not show that yet, so the next shard would choose the same node beside an idle one.
    begun_on: BTreeSet<NodeId>,
}

impl Learners {
    /// Counts the learners that others wait for. Not those that may never finish, and would be in the way of their own
    /// replacement too.
    pub(super) fn update(&mut self, now: Duration, view: &ClusterView) -> Limits {
        let (before, was_open) =
            (std::mem::take(&mut self.filling), std::mem::take(&mut self.opened));
        self.avoided.retain(|_, at| now < *at + AVOIDED_FOR);
        let mut awaited = Vec::new();
        for shard in &view.topology.shards {
            for replica in shard.replicas.iter().filter(|it| it.role() != ReplicaRole::Voter) {
                let (name, node) = ((shard.id(), replica.raft_id()), replica.node());
                let is_open = view.status_of(shard, replica).is_some();
                if is_open || replica.continues != 0 || was_open.contains(&name) {
                    self.opened.insert(name);
                }
                let learns = [ReplicaRole::Reserve, ReplicaRole::Learner].contains(&replica.role())
                    && view.is_live(node)
                    && !view.is_healthy(shard, replica);
                let Some(primary) = view.serving(shard.id()).filter(|_| learns) else { continue };
                let mut filling =
                    *before.get(&name).unwrap_or(&Filling { since: now, well_at: now });
                // A new one opens at once, unless its node's disk hangs.
                if self.opened.contains(&name) && !is_hindered(view, shard, replica) {
                    filling.well_at = now;
                }
                self.filling.insert(name, filling);
                if self.is_stuck(now, shard.id(), replica.raft_id()) {
                    self.avoided.insert((primary.node, node), now);
                } else if view.duty(node) != NodeDuty::Drained {
                    awaited.push((primary.node, node, filling.since));
                }
            }
        }
        let mut limits = Limits::default();
        for &(from, on, since) in &awaited {
            let others = awaited.iter().filter(|other| other.0 == from).count() - 1;
            if now < since + WAITED_FOR_MAX * (1 << others.min(10)) {
                limits.count(from, on);
            }
        }
        limits
    }

    pub(super) fn is_stuck(&self, now: Duration, shard: ShardId, raft_id: RaftId) -> bool {
        self.filling.get(&(shard, raft_id)).is_some_and(|it| now >= it.well_at + STUCK_AFTER)
    }

    /// Whether a learner of the one node on the other was stuck lately.
    pub(super) fn avoids(&self, from: NodeId, on: NodeId) -> bool {
        self.avoided.contains_key(&(from, on))
    }
}

/// Its disk hangs; or it is open and a member, and hears no leader. One that loads, or waits for its turn, is not.
fn is_hindered(view: &ClusterView, shard: &v1::ShardInfo, replica: &v1::ReplicaInfo) -> bool {
    let members = view.leading(shard.id()).and_then(|(_, leader)| leader.membership.as_ref());
    let is_member = members.is_some_and(|members| members.learners.contains(&replica.raft_id));
    view.status_of(shard, replica).is_some_and(|status| {
        status.disk_hangs || is_member && status.membership.is_some() && status.leader_raft_id == 0
    })
}

impl Limits {
    /// Counts a further learner. False if one of the nodes is busy.
    pub(super) fn begin(&mut self, from: NodeId, on: NodeId) -> bool {
        let is_free = self.from.get(&from).is_none_or(|count| *count < FROM_ONE_MAX)
            && self.on.get(&on).is_none_or(|count| *count < ON_ONE_MAX)
            && self.begun_on.insert(on);
        if is_free {
            self.count(from, on);
        }
        is_free
    }

    fn count(&mut self, from: NodeId, on: NodeId) {
        *self.from.entry(from).or_default() += 1;
        *self.on.entry(on).or_default() += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_gets_one_learner_in_a_round() {
        let mut limits = Limits::default();
        let begun =
            [(1, 4), (2, 4), (2, 5)].map(|(from, on)| limits.begin(NodeId(from), NodeId(on)));
        assert_eq!(begun, [true, false, true]);
    }

    #[test]
    fn a_node_fills_one_learner_at_a_time_and_hosts_two() {
        let mut limits = Limits::default();
        assert!(limits.begin(NodeId(1), NodeId(4)) && !limits.begin(NodeId(1), NodeId(5)));
        limits.begun_on.clear();
        assert!(limits.begin(NodeId(2), NodeId(4)));
        limits.begun_on.clear();
        assert!(!limits.begin(NodeId(3), NodeId(4)) && limits.begin(NodeId(3), NodeId(5)));
    }
}
