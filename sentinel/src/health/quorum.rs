//! Whether a shard's Raft group keeps its majority without one of its members.

use super::replica::Health;
use super::view::ClusterView;
use holdfast_proto::ids::RaftId;
use holdfast_proto::v1;

/// How a group loses a replica.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Loss {
    /// It stops answering, and the group still counts it among its voters.
    Silent(RaftId),
    /// The group stops counting it.
    Removed(RaftId),
}

/// Whether the shard serves, and replicas of at least this health are a majority after the loss. That must hold in the
/// primary's membership and in each one that waits in its log.
///
/// That a primary serves proves nothing: it says so for a second or two after it has lost its followers.
pub(crate) fn survives(
    view: &ClusterView,
    shard: &v1::ShardInfo,
    loss: Loss,
    least: Health,
) -> bool {
    let Some(primary) = view.primary_status(shard).filter(|it| it.membership.is_some()) else {
        return false;
    };
    let (Loss::Silent(lost) | Loss::Removed(lost)) = loss;
    // A voter whose disk is full may not store the entries that it lacks. Beside a silent voter nothing would commit then,
    // not even the change that adds a successor. A removal is not held up by it: the full one is replaced afterwards.
    let is_full = |id| {
        let replica = shard.replicas.iter().find(|replica| replica.raft_id() == id);
        let status = replica.and_then(|replica| view.status_of(shard, replica));
        matches!(loss, Loss::Silent(_))
            && status.is_some_and(|status| status.clogged && status.last_index < primary.last_index)
    };
    let counts = |id| id != lost && view.health(shard, id) >= least && !is_full(id);
    memberships(primary).cloned().all(|mut members| {
        if matches!(loss, Loss::Removed(_)) {
            members.voters.retain(|id| *id != lost.0);
            members.voters_outgoing.retain(|id| *id != lost.0);
        }
        is_majority(&members, counts)
    })
}

/// Whose votes a leader with this replica's log needs, one after the other.
pub(crate) fn memberships(status: &v1::ReplicaStatus) -> impl Iterator<Item = &v1::Membership> {
    status.membership.iter().chain(&status.pending_memberships)
}

/// Of both sets in a joint state.
pub(crate) fn all_voters(members: &v1::Membership) -> impl Iterator<Item = RaftId> {
    members.voters.iter().chain(&members.voters_outgoing).map(|id| RaftId(*id))
}

pub(crate) fn is_member(members: &v1::Membership, raft_id: u64) -> bool {
    members.voters.contains(&raft_id) || members.voters_outgoing.contains(&raft_id)
}

/// Of both sets in a joint state.
pub(crate) fn is_majority(members: &v1::Membership, is_in: impl Fn(RaftId) -> bool) -> bool {
    let majority = |voters: &[u64]| {
        voters.is_empty()
            || voters.iter().filter(|id| is_in(RaftId(**id))).count() > voters.len() / 2
    };
    majority(&members.voters) && majority(&members.voters_outgoing)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::view::testing::*;

    #[test]
    fn a_removed_voter_needs_fewer_others_than_a_silent_one() {
        let mut view = three_nodes();
        status_mut(&mut view, 1).membership.as_mut().unwrap().voters = vec![11, 12];
        let survives = |loss| survives(&view, &view.topology.shards[0], loss, Health::Healthy);
        assert!(survives(Loss::Removed(RaftId(12))));
        assert!(!survives(Loss::Silent(RaftId(12))));
    }

    #[test]
    fn a_full_disk_holds_up_a_rebuild_and_no_removal() {
        let mut view = three_nodes();
        let full = status_mut(&mut view, 2);
        (full.clogged, full.last_index) = (true, full.last_index - 1);
        let survives = |loss| survives(&view, &view.topology.shards[0], loss, Health::Stalled);
        assert!(survives(Loss::Removed(RaftId(13))) && !survives(Loss::Silent(RaftId(13))));
    }

    #[test]
    fn the_others_count_by_their_health_in_every_membership_of_the_log() {
        let survives = |view: &ClusterView, least| {
            survives(view, &view.topology.shards[0], Loss::Silent(RaftId(13)), least)
        };
        let mut view = three_nodes();
        status_mut(&mut view, 2).disk_hangs = true;
        assert!(survives(&view, Health::Stalled) && !survives(&view, Health::Healthy));
        let next = v1::Membership { voters: vec![11, 13, 14], ..Default::default() };
        status_mut(&mut view, 1).pending_memberships.push(next);
        assert!(!survives(&view, Health::Stalled));
    }
}
