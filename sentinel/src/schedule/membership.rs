//! Brings the Raft membership of a shard to what the metadata says.
//!
//! The metadata decides who should be a replica (a lost one was replaced by a learner with a new
//! raft id); the group's own membership follows, one change at a time: add the learner, wait until
//! it has caught up, then let it vote and remove the lost one in a single joint change. Declarative:
//! whichever sentinel leads looks at both sides and takes the next step, so any of them may die.

use holdfast_proto::ids::{NodeId, RaftId, ShardId};
use holdfast_proto::v1;
use holdfast_proto::v1::ReplicaRole;

use crate::effect::{Effect, NodeOrder};
use crate::health::quorum::{self, Loss};
use crate::health::replica::Health;
use crate::health::verdict::Verdict;
use crate::health::view::{ClusterView, Primary};
use crate::metadata::command::{Command, PromoteReplica, ReleaseReplica};
use holdfast_proto::v1::order_request::Order;
use std::collections::BTreeMap;
use std::time::Duration;

/// After a change: two heartbeats, which show what it changed.
const PAUSE: Duration = Duration::from_millis(200);
/// After a change that was refused or not answered.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Shards whose membership is being changed or was just changed, and until when they are left alone.
#[derive(Debug, Default)]
pub(super) struct Changes(BTreeMap<ShardId, Duration>);

impl Changes {
    /// Takes the next step for every shard. A group that `is_busy` is ordered nothing.
    pub(super) fn round(
        &mut self,
        now: Duration,
        view: &ClusterView,
        is_busy: impl Fn(ShardId) -> bool,
        out: &mut Vec<Effect>,
    ) {
        self.0.retain(|_, until| now < *until);
        for step in plan(view) {
            out.push(match step {
                Step::Promote {
                    shard: ShardId(shard),
                    epoch: expected_epoch,
                    raft_id: RaftId(raft_id),
                } => Effect::Propose(Command::PromoteReplica(PromoteReplica {
                    shard,
                    expected_epoch,
                    raft_id,
                })),
                Step::Release {
                    shard: ShardId(shard),
                    epoch: expected_epoch,
                    raft_id: RaftId(raft_id),
                } => Effect::Propose(Command::ReleaseReplica(ReleaseReplica {
                    shard,
                    expected_epoch,
                    raft_id,
                })),
                Step::Change { shard, .. } if self.0.contains_key(&shard) || is_busy(shard) => {
                    continue;
                }
                Step::Change { shard, node, change } => {
                    let v1::ChangeMembership { add_voters: votes, add_learners: learns, remove } =
                        &change;
                    tracing::info!(%shard, %node, ?votes, ?learns, ?remove, "membership change");
                    let order = NodeOrder { node, shard, order: Order::ChangeMembership(change) };
                    self.0.insert(shard, now + order.patience() + RETRY_PAUSE);
                    Effect::Order(order)
                }
            });
        }
    }

    /// Returns when the shard's next step is due.
    pub(super) fn answered(
        &mut self,
        now: Duration,
        node: NodeId,
        shard: ShardId,
        reply: Option<&v1::OrderReply>,
    ) -> Duration {
        let (answer, pause) = match reply {
            Some(reply) if reply.done => ("done", PAUSE),
            Some(reply) => (reply.reason.as_str(), RETRY_PAUSE),
            None => ("none", RETRY_PAUSE),
        };
        tracing::info!(%shard, %node, answer, "membership change answered");
        self.0.insert(shard, now + pause);
        now + pause
    }
}

/// The next step for one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Order the primary on `node` to change the group's membership.
    Change { shard: ShardId, node: NodeId, change: v1::ChangeMembership },
    /// The learner votes already: record it.
    Promote { shard: ShardId, epoch: u64, raft_id: RaftId },
    /// The group has let it go: record that.
    Release { shard: ShardId, epoch: u64, raft_id: RaftId },
}

/// The next step of every shard that needs one.
pub fn plan(view: &ClusterView) -> Vec<Step> {
    view.topology.shards.iter().filter_map(|shard| next_step(view, shard)).collect()
}

fn next_step(view: &ClusterView, shard: &v1::ShardInfo) -> Option<Step> {
    let Some(Primary { node: primary, .. }) = view.serving(shard.id()) else {
        return call_witness(view, shard);
    };
    let primary_raft_id = shard.replicas.iter().find(|r| r.node() == primary)?.raft_id;
    let leader = view.status(primary, shard.id(), RaftId(primary_raft_id))?;
    let membership = leader.membership.as_ref()?;
    // A joint configuration is left by the group itself; until then nothing may change.
    if !membership.voters_outgoing.is_empty() || membership.voters.is_empty() {
        return None;
    }
    let change = |add_learners, add_voters, remove| Step::Change {
        shard: shard.id(),
        node: primary,
        change: v1::ChangeMembership { add_voters, add_learners, remove },
    };
    let stays = |r: &&v1::ReplicaInfo| r.role() != ReplicaRole::Leaving;
    let staying: Vec<u64> = shard.replicas.iter().filter(stays).map(|r| r.raft_id).collect();
    // A leader cannot remove itself: it hands over first.
    let goes = |id: &u64| !staying.contains(id) && *id != primary_raft_id;
    // Of two voters one is given up: until the group is smaller every change needs its vote.
    let listed = |id: &u64| shard.replicas.iter().any(|r| r.raft_id == *id);
    if membership.voters.len() == 2
        && let Some(lost) = membership.voters.iter().copied().find(|id| !listed(id))
    {
        return Some(change(vec![], vec![], vec![lost]));
    }
    // Learners are taught one after the other, so those that get nowhere come last: that may never end.
    let mut in_turn: Vec<_> = shard.replicas.iter().filter(stays).collect();
    in_turn.sort_by_key(|r| {
        !membership.voters.contains(&r.raft_id) && gets_nowhere(view, shard, membership, r)
    });
    for replica in in_turn {
        let raft_id = replica.raft_id;
        if membership.voters.contains(&raft_id) {
            if replica.role() == ReplicaRole::Learner {
                return Some(Step::Promote {
                    shard: shard.id(),
                    epoch: shard.epoch,
                    raft_id: RaftId(raft_id),
                });
            }
            continue;
        }
        if !membership.learners.contains(&raft_id) {
            return Some(change(vec![raft_id], vec![], vec![]));
        }
        if replica.role() == ReplicaRole::Reserve {
            continue;
        }
        let caught_up = view.is_healthy(shard, replica);
        // Its node may never come back: the reserve that is to take its place does not wait for it.
        if !caught_up && let Some(reserve) = unknown_reserve(shard, membership) {
            return Some(change(vec![reserve], vec![], vec![]));
        }
        return caught_up.then(|| {
            // The voter that this learner stands for goes in the same step, so the group never needs more
            // votes than before.
            let going = membership.voters.iter().copied().filter(goes);
            let old = match replica.vote_from() {
                v1::VoteFrom::Nobody => None,
                v1::VoteFrom::Leaving => going.max_by_key(listed),
                v1::VoteFrom::Lost => going.min_by_key(listed),
            };
            change(vec![], vec![raft_id], old.into_iter().collect())
        });
    }
    let members = || membership.voters.iter().chain(&membership.learners);
    let mut strays = members().copied().filter(goes);
    if let Some(stray) = strays
        .find(|stray| quorum::survives(view, shard, Loss::Removed(RaftId(*stray)), Health::Stalled))
    {
        return Some(change(vec![], vec![], vec![stray]));
    }
    let released = |r: &&v1::ReplicaInfo| !stays(r) && !members().any(|id| *id == r.raft_id);
    // What a primary said before this sentinel ceased to hear it may be from before the leaver came.
    let is_heard = view.verdict(primary) == Verdict::Up;
    let released = shard.replicas.iter().find(released).filter(|_| is_heard)?.raft_id;
    Some(Step::Release { shard: shard.id(), epoch: shard.epoch, raft_id: RaftId(released) })
}

/// Its node is away; or it is a member, and does not run, hears no leader, or has no room.
fn gets_nowhere(
    view: &ClusterView,
    shard: &v1::ShardInfo,
    membership: &v1::Membership,
    learner: &v1::ReplicaInfo,
) -> bool {
    let status = view.status_of(shard, learner);
    let is_hindered = status
        .is_none_or(|it| it.leader_raft_id == 0 || it.stands_still || it.clogged || it.disk_hangs)
        || view.nodes.get(&learner.node()).is_some_and(|node| node.short_of_room);
    !view.is_live(learner.node())
        || is_hindered
            && membership.learners.contains(&learner.raft_id)
            && !view.is_healthy(shard, learner)
}

/// The one of two copies that went on alone stands still before a record, which the other may have answered. That one
/// tells as a learner whether it has; if it can apply the record it gets a vote, to lead. Its former id stays a voter until
/// somebody serves: the leader must not think that it has asked everybody.
fn call_witness(view: &ClusterView, shard: &v1::ShardInfo) -> Option<Step> {
    let (node, leader) = view.leading(shard.id()).filter(|(_, leader)| leader.stands_still)?;
    let members = leader.membership.as_ref()?;
    let witness = shard.replicas.iter().find(|r| members.voters.contains(&r.continues))?;
    if members.voters.len() != 2 || !leader.pending_memberships.is_empty() {
        return None;
    }
    let status = view.status_of(shard, witness)?;
    let can_apply = view.is_live(witness.node())
        && !(status.held || status.stands_still)
        && status.recovery == leader.recovery
        && status.applied_index == leader.last_index;
    let mut change = v1::ChangeMembership::default();
    match members.learners.contains(&witness.raft_id) {
        false => change.add_learners.push(witness.raft_id),
        true if can_apply => change.add_voters.push(witness.raft_id),
        true => return None,
    }
    Some(Step::Change { shard: shard.id(), node, change })
}

/// A reserve that the group does not send its log to yet.
fn unknown_reserve(shard: &v1::ShardInfo, membership: &v1::Membership) -> Option<u64> {
    let reserves = shard.replicas.iter().filter(|r| r.role() == ReplicaRole::Reserve);
    reserves.map(|reserve| reserve.raft_id).find(|id| !membership.learners.contains(id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::view::testing::*;
    use std::assert_matches;

    /// Replica 12 on node 2 lost its data; 14 takes its place.
    fn replaced() -> ClusterView {
        let mut view = three_nodes();
        let shard = &mut topology_mut(&mut view).shards[0];
        shard.epoch = 2;
        shard.replicas[1].raft_id = 14;
        shard.replicas[1].role = v1::ReplicaRole::Learner.into();
        view
    }

    fn membership(view: &mut ClusterView, voters: &[u64], learners: &[u64]) {
        status_mut(view, 1).membership = Some(v1::Membership {
            voters: voters.to_vec(),
            learners: learners.to_vec(),
            ..Default::default()
        });
    }

    fn change(add_learners: &[u64], add_voters: &[u64], remove: &[u64]) -> Step {
        let change = v1::ChangeMembership {
            add_learners: add_learners.to_vec(),
            add_voters: add_voters.to_vec(),
            remove: remove.to_vec(),
        };
        Step::Change { shard: ShardId(SHARD), node: NodeId(1), change }
    }

    #[test]
    fn a_learner_that_stays_away_does_not_keep_its_reserve_out() {
        let mut view = replaced();
        let role = ReplicaRole::Reserve.into();
        let reserve = v1::ReplicaInfo { raft_id: 15, node: 4, role, ..Default::default() };
        topology_mut(&mut view).shards[0].replicas.push(reserve);
        membership(&mut view, &[11, 12, 13], &[14]);
        let steps = plan(&view);
        assert_matches!(&steps[..], [Step::Change { change, .. }] if change.add_learners == [15]);
    }

    #[test]
    fn a_copy_that_was_given_up_is_asked_about_a_deadly_record_and_leads_if_it_can() {
        let mut view = replaced();
        let replicas = &mut topology_mut(&mut view).shards[0].replicas;
        replicas.truncate(2);
        replicas[1].continues = 12;
        membership(&mut view, &[11, 12], &[]);
        let leader = status_mut(&mut view, 1);
        (leader.serving, leader.stands_still, leader.last_index) = (false, true, 500);
        let witness = status_mut(&mut view, 2);
        (witness.raft_id, witness.applied_index) = (14, 499);
        assert_eq!(plan(&view), [change(&[14], &[], &[])]);
        membership(&mut view, &[11, 12], &[14]);
        assert_eq!(plan(&view), []);
        status_mut(&mut view, 2).applied_index = 500;
        assert_eq!(plan(&view), [change(&[], &[14], &[])]);
    }

    #[test]
    fn a_healthy_shard_needs_nothing() {
        assert_eq!(plan(&three_nodes()), []);
    }

    #[test]
    fn a_replacement_goes_through_learner_and_joint_change_to_promotion() {
        let mut view = replaced();
        assert_eq!(plan(&view), [change(&[14], &[], &[])]);

        membership(&mut view, &[11, 12, 13], &[14]);
        assert_eq!(plan(&view), [], "the learner has not been heard of");

        let status = status_mut(&mut view, 2);
        (status.raft_id, status.applied_index) = (14, 0);
        assert_eq!(plan(&view), [], "it is empty");
        status_mut(&mut view, 2).applied_index = 40;
        status_mut(&mut view, 2).held = true;
        assert_eq!(plan(&view), [], "it has lost power");
        status_mut(&mut view, 2).held = false;
        status_mut(&mut view, 2).stands_still = true;
        assert_eq!(plan(&view), [], "it cannot apply the log");
        status_mut(&mut view, 2).stands_still = false;
        assert_eq!(plan(&view), [change(&[], &[14], &[12])]);

        membership(&mut view, &[11, 14, 13], &[]);
        let promote = Step::Promote { shard: ShardId(SHARD), epoch: 2, raft_id: RaftId(14) };
        assert_eq!(plan(&view), [promote]);
        topology_mut(&mut view).shards[0].replicas[1].role = v1::ReplicaRole::Voter.into();
        assert_eq!(plan(&view), []);
    }

    #[test]
    fn nothing_happens_during_a_joint_change_or_without_a_primary() {
        let mut view = replaced();
        let joint = status_mut(&mut view, 1).membership.as_mut().unwrap();
        joint.voters_outgoing = vec![11, 12, 13];
        assert_eq!(plan(&view), []);
        let mut view = replaced();
        status_mut(&mut view, 1).serving = false;
        assert_eq!(plan(&view), []);
    }

    /// Node 4 has a copy that takes the place of the one on `node`, which lives.
    fn moved(node: u64) -> ClusterView {
        let mut view = three_nodes();
        let shard = &mut topology_mut(&mut view).shards[0];
        shard.replicas[node as usize - 1].role = ReplicaRole::Leaving.into();
        shard.replicas.push(v1::ReplicaInfo {
            raft_id: 14,
            node: 4,
            role: ReplicaRole::Learner.into(),
            vote_from: v1::VoteFrom::Leaving.into(),
            ..Default::default()
        });
        let mut reply = reply(4);
        reply.replicas[0].role = v1::RaftRole::Learner.into();
        view.heartbeat(ms(1000), reply);
        view
    }

    #[test]
    fn who_leaves_votes_until_another_one_does() {
        let mut view = moved(2);
        assert_eq!(plan(&view), [change(&[14], &[], &[])]);
        membership(&mut view, &[11, 12, 13], &[14]);
        assert_eq!(plan(&view), [change(&[], &[14], &[12])]);
        membership(&mut view, &[11, 14, 13], &[]);
        let promote = Step::Promote { shard: ShardId(SHARD), epoch: 1, raft_id: RaftId(14) };
        assert_eq!(plan(&view), [promote]);
        topology_mut(&mut view).shards[0].replicas[3].role = ReplicaRole::Voter.into();
        let release = Step::Release { shard: ShardId(SHARD), epoch: 1, raft_id: RaftId(12) };
        assert_eq!(plan(&view), [release]);
        verdict(&mut view, 1, Verdict::SubjectivelyDown);
        assert_eq!(plan(&view), [], "its word may be of any age");
    }

    #[test]
    fn a_primary_that_leaves_goes_last() {
        let mut view = moved(1);
        membership(&mut view, &[11, 12, 13], &[14]);
        assert_eq!(plan(&view), [change(&[], &[14], &[])], "it cannot remove itself");
        membership(&mut view, &[11, 12, 13, 14], &[]);
        topology_mut(&mut view).shards[0].replicas[3].role = ReplicaRole::Voter.into();
        assert_eq!(plan(&view), [], "until it has handed over");
        let members = status_mut(&mut view, 1).membership.clone();
        (status_mut(&mut view, 1).serving, status_mut(&mut view, 2).serving) = (false, true);
        status_mut(&mut view, 2).role = v1::RaftRole::Leader.into();
        status_mut(&mut view, 2).term = 6;
        status_mut(&mut view, 2).membership = members;
        let Some(Step::Change { node: NodeId(2), change, .. }) = plan(&view).pop() else {
            panic!()
        };
        assert_eq!(change.remove, [11]);
    }

    #[test]
    fn a_reserve_learns_and_no_more() {
        let mut view = moved(2);
        let replicas = &mut topology_mut(&mut view).shards[0].replicas;
        replicas[1].role = ReplicaRole::Voter.into();
        replicas[3].role = ReplicaRole::Reserve.into();
        assert_eq!(plan(&view), [change(&[14], &[], &[])]);
        membership(&mut view, &[11, 12, 13], &[14]);
        assert_eq!(plan(&view), []);
    }

    #[test]
    fn the_last_but_one_copy_goes_only_while_the_last_lives() {
        let mut view = three_nodes();
        let replicas = &mut topology_mut(&mut view).shards[0].replicas;
        replicas.truncate(2);
        replicas[1].role = ReplicaRole::Leaving.into();
        membership(&mut view, &[11, 12], &[]);
        assert_eq!(plan(&view), [change(&[], &[], &[12])]);
    }

    #[test]
    fn a_third_copy_leaves_only_while_both_others_take_part() {
        let mut view = three_nodes();
        topology_mut(&mut view).shards[0].replicas[2].role = ReplicaRole::Leaving.into();
        assert_eq!(plan(&view), [change(&[], &[], &[13])]);
        let mut held = view.clone();
        status_mut(&mut held, 2).held = true;
        assert_eq!(plan(&held), []);
        let mut outdated = view.clone();
        let recovery = v1::ShardRecovery { left_out: vec![12], ..Default::default() };
        topology_mut(&mut outdated).shards[0].recovery = Some(recovery);
        assert_eq!(plan(&outdated), []);
        verdict(&mut view, 2, crate::health::verdict::Verdict::ObjectivelyDown { hard: true });
        assert_eq!(plan(&view), []);
    }

    #[test]
    fn a_stray_member_is_removed() {
        let mut view = three_nodes();
        membership(&mut view, &[11, 12, 13], &[20]);
        assert_eq!(plan(&view), [change(&[], &[], &[20])]);
    }

    #[test]
    fn who_was_left_out_of_a_recovery_gets_no_vote_by_what_was_said_before() {
        let mut view = moved(2);
        membership(&mut view, &[11, 12, 13], &[14]);
        let recovery = v1::ShardRecovery { number: 1, left_out: vec![14], ..Default::default() };
        topology_mut(&mut view).shards[0].recovery = Some(recovery);
        assert_eq!(plan(&view), []);
    }

    #[test]
    fn a_learner_on_a_lost_node_does_not_keep_the_next_one_waiting() {
        let mut view = three_nodes();
        for replica in &mut topology_mut(&mut view).shards[0].replicas[1..] {
            replica.role = ReplicaRole::Learner.into();
        }
        verdict(&mut view, 2, crate::health::verdict::Verdict::ObjectivelyDown { hard: true });
        membership(&mut view, &[11], &[12]);
        assert_eq!(plan(&view), [change(&[13], &[], &[])]);
    }

    #[test]
    fn nor_does_one_that_hears_no_leader() {
        let mut view = three_nodes();
        for replica in &mut topology_mut(&mut view).shards[0].replicas[1..] {
            replica.role = ReplicaRole::Learner.into();
        }
        membership(&mut view, &[11], &[12]);
        status_mut(&mut view, 2).applied_index = 0;
        assert_eq!(plan(&view), []);
        status_mut(&mut view, 2).disk_hangs = true;
        assert_eq!(plan(&view), [change(&[13], &[], &[])]);
        status_mut(&mut view, 2).disk_hangs = false;
        status_mut(&mut view, 2).leader_raft_id = 0;
        assert_eq!(plan(&view), [change(&[13], &[], &[])]);
        membership(&mut view, &[11], &[12, 13]);
        assert_matches!(&plan(&view)[..], [Step::Change { change, .. }] if change.add_voters == [13]
        );
    }

    #[test]
    fn a_lost_voter_goes_before_one_that_leaves_and_is_needed() {
        let mut view = three_nodes();
        let replicas = &mut topology_mut(&mut view).shards[0].replicas;
        replicas.truncate(2);
        replicas[1].role = ReplicaRole::Leaving.into();
        assert_eq!(plan(&view), [change(&[], &[], &[13])]);
    }
}
