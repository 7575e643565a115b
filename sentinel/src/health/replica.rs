//! The health of one replica, as its node last reported it.

use super::view::{ClusterView, is_left_out};
use holdfast_proto::ids::RaftId;
use holdfast_proto::v1;

/// A replica has caught up when at most this many entries are missing.
const LAG_ENTRIES_MAX: u64 = 1024;

/// From worst to best, so that "at least lagging" is a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// The shard does not list it, or its node was removed.
    Gone,
    /// Its node is down.
    Unreachable,
    /// Its node is up, and has not opened it.
    Loading,
    /// It may have lost acknowledged entries, or missed a recovery. It never votes again.
    Untrusted,
    /// It votes, but cannot apply the log, or its disk hangs.
    Stalled,
    /// It lacks much of what the primary has committed, or no primary serves.
    Lagging,
    Healthy,
}

impl ClusterView {
    pub fn health(&self, shard: &v1::ShardInfo, raft_id: RaftId) -> Health {
        let replica = shard.replicas.iter().find(|replica| replica.raft_id() == raft_id);
        let Some(replica) = replica.filter(|replica| !self.is_gone(replica.node())) else {
            return Health::Gone;
        };
        if !self.is_live(replica.node()) {
            return Health::Unreachable;
        }
        let Some(status) = self.status_of(shard, replica).filter(|it| it.membership.is_some())
        else {
            return Health::Loading;
        };
        if status.held || is_left_out(shard, raft_id) {
            return Health::Untrusted;
        }
        if status.stands_still || status.disk_hangs {
            return Health::Stalled;
        }
        // A replica in another recovery than the primary does not hear it, however long its log is.
        let follows = |primary: &v1::ReplicaStatus| {
            status.recovery == primary.recovery
                && status.applied_index > 0
                && status.applied_index + LAG_ENTRIES_MAX >= primary.commit_index
                && !status.needs_checkpoint
                && !self.stays_behind(shard, replica)
        };
        if self.primary_status(shard).is_some_and(follows) {
            Health::Healthy
        } else {
            Health::Lagging
        }
    }

    pub fn is_healthy(&self, shard: &v1::ShardInfo, replica: &v1::ReplicaInfo) -> bool {
        self.health(shard, replica.raft_id()) == Health::Healthy
    }

    /// Whether a replica's disk is too full to follow, and it lacks more than its primary may have committed between
    /// two heartbeats.
    pub fn stays_behind(&self, shard: &v1::ShardInfo, replica: &v1::ReplicaInfo) -> bool {
        let own = self.status_of(shard, replica).filter(|own| own.clogged);
        own.zip(self.primary_status(shard)).is_some_and(|(own, primary)| {
            primary.commit_index > own.last_index + v1::ReplicaStatus::KEEPS_UP_WITHIN
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::verdict::Verdict;
    use crate::health::view::testing::*;

    #[test]
    fn the_worst_that_is_known_of_a_replica_is_its_health() {
        let mut view = three_nodes();
        let mut after = |change: fn(&mut ClusterView)| {
            change(&mut view);
            view.health(&view.topology.shards[0], RaftId(12))
        };
        assert_eq!(after(|_| {}), Health::Healthy);
        assert_eq!(after(|view| status_mut(view, 1).commit_index += 1024), Health::Healthy);
        assert_eq!(after(|view| status_mut(view, 1).commit_index += 1), Health::Lagging);
        assert_eq!(after(|view| status_mut(view, 2).disk_hangs = true), Health::Stalled);
        assert_eq!(after(|view| status_mut(view, 2).held = true), Health::Untrusted);
        assert_eq!(after(|view| status_mut(view, 2).membership = None), Health::Loading);
        assert_eq!(
            after(|view| verdict(view, 2, Verdict::ObjectivelyDown { hard: true })),
            Health::Unreachable
        );
        assert_eq!(after(|view| topology_mut(view).nodes[1].heartbeat_addr.clear()), Health::Gone);
    }
}
