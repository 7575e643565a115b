//! Shards of two copies: the sentinels are the third vote.
//!
//! Neither copy is a majority without the other. When one is away, has lost its data or its disk hangs, the sentinels decide,
//! on record, that the other goes on without it; whoever was given up learns again. So one node may be lost
//! as with three copies, and no third one stores anything (`consensus/src/deputy.rs` says why that is safe).

use holdfast_proto::ids::{NodeId, RaftId, ShardId};
use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_proto::v1;
use holdfast_proto::v1::ReplicaRole;
use holdfast_proto::v1::order_request::Order;

use crate::effect::NodeOrder;
use crate::health::view::{ClusterView, HEARD_WITHIN, is_left_out};
use crate::metadata::command::{GoOnAlone, ReleaseReplica};
use crate::metadata::replicas::{only_leaver, other_of_two, outvotes_unlisted, places};

/// A process that died may be back by then. The other copy would not lead earlier anyway: a lease may hold.
const PATIENCE: Duration = Duration::from_millis(300);
/// The node of one lives, and loads it. The other one leads for about a second without it.
const LOADING_PATIENCE: Duration = Duration::from_millis(600);
/// Both are there, and do not elect: they cannot hear each other. Twice their own election timeout, and more.
const APART_PATIENCE: Duration = Duration::from_secs(5);
/// Between two orders that may have been refused, or lost.
const AGAIN: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    Record(GoOnAlone),
    /// The other one was to leave anyway, which the group cannot decide without it.
    Release(ReleaseReplica),
    Order(NodeOrder),
}

/// Of the leading sentinel.
#[derive(Debug, Default)]
pub struct Alone {
    /// Shards that miss a copy, since when, and how long it is waited for.
    since: BTreeMap<ShardId, (Duration, Duration)>,
    ordered: BTreeMap<ShardId, Duration>,
}

impl Alone {
    /// When there may be something to do.
    pub fn next_wake(&self) -> Option<Duration> {
        let due = self.since.iter().map(|(shard, (since, patience))| {
            let again = self.ordered.get(shard).map_or(Duration::ZERO, |at| *at + AGAIN);
            again.max(*since + *patience)
        });
        due.min()
    }

    pub fn next(&mut self, now: Duration, view: &ClusterView) -> Vec<Step> {
        let missing: BTreeMap<u32, Missing> = view
            .topology
            .filled_shards()
            .filter_map(|shard| Some((shard.id, missing(now, view, shard)?)))
            .collect();
        self.since.retain(|shard, _| missing.contains_key(&shard.0));
        self.ordered.retain(|shard, _| missing.contains_key(&shard.0));
        let mut steps = Vec::new();
        for (shard, missing) in missing {
            let (since, patience) =
                self.since.entry(ShardId(shard)).or_insert((now, missing.patience));
            *patience = missing.patience;
            let rests = self.ordered.get(&ShardId(shard)).is_some_and(|at| now < *at + AGAIN);
            if rests || now < *since + *patience {
                continue;
            }
            self.ordered.insert(ShardId(shard), now);
            steps.push(missing.step);
        }
        steps
    }
}

struct Missing {
    /// It may be back before.
    patience: Duration,
    step: Step,
}

/// What would have the shard go on, if its other copy is missing.
fn missing(now: Duration, view: &ClusterView, shard: &v1::ShardInfo) -> Option<Missing> {
    let voters = || shard.replicas.iter().filter(|r| r.role() == ReplicaRole::Voter);
    let order = |node, order| Step::Order(NodeOrder { node, shard: shard.id(), order });
    let is_useless = |replica: &v1::ReplicaInfo| {
        let status = view.status_of(shard, replica);
        status.is_some_and(|status| status.put_back || status.disk_hangs)
            // Since they were three. Not even a third one could be added beside it.
            || view.stays_behind(shard, replica)
    };
    // Nobody watches a node that is gone, so nobody finds it down.
    let has_failed = |r: &&v1::ReplicaInfo| {
        view.verdict(r.node()).is_down() || view.is_gone(r.node()) || is_useless(r)
    };
    let away = voters().find(has_failed);
    if let Some(leaver) = only_leaver(shard).filter(has_failed)
        && is_last_other_voter(now, view, shard, leaver)
    {
        let (shard, expected_epoch, raft_id) = (shard.id, shard.epoch, leaver.raft_id);
        let step = Step::Release(ReleaseReplica { shard, expected_epoch, raft_id });
        return Some(Missing { patience: PATIENCE, step });
    }
    // What is committed is on both, so either would do; the longer log may spare clients a repetition.
    let end = |replica: &&v1::ReplicaInfo| {
        let status = view.status_of(shard, replica);
        status.map(|status| (status.last_term, status.last_index))
    };
    let is_apart = || view.serving(shard.id()).is_none() && !only_applies(view, shard);
    let apart = || voters().min_by_key(end).filter(|_| is_apart());
    // Its node says so itself: to be unheard by this sentinel alone is not enough.
    let is_loading = |replica: &&v1::ReplicaInfo| {
        let node = view.nodes.get(&replica.node()).filter(|node| node.incarnation != 0);
        end(replica).is_none() && node.is_some_and(|node| now < node.last_reply + HEARD_WITHIN)
    };
    let loads = || voters().find(is_loading).filter(|_| view.serving(shard.id()).is_some());
    let lost = away.map(|lost| (lost, PATIENCE));
    let lost = lost.or_else(|| Some((loads()?, LOADING_PATIENCE)));
    let lost = lost.or_else(|| Some((apart()?, APART_PATIENCE)));
    if let Some((lost, patience)) = lost.filter(|_| voters().count() == 2) {
        let (left, status) = intact(now, view, shard, RaftId(lost.raft_id))?;
        let leads = status.role() == v1::RaftRole::Leader;
        let step = if leads || status.leader_raft_id == 0 {
            let data_lost =
                is_left_out(shard, lost.raft_id()) || view.is_put_back(shard, lost.raft_id());
            Step::Record(command(shard, left.raft_id(), data_lost))
        } else {
            // It refuses while a lease may hold, or while it hears that leader itself.
            let (term, leader_raft_id) = (status.term, status.leader_raft_id);
            order(
                NodeId(left.node),
                Order::ForgetLeader(v1::ForgetLeader { term, leader_raft_id, gone: false }),
            )
        };
        return Some(Missing { patience, step });
    }
    // It is decided; the group still counts the other one.
    let left = voters().next().filter(|_| outvotes_unlisted(shard) && voters().count() == 1)?;
    let status = view
        .status(NodeId(left.node), shard.id(), RaftId(left.raft_id))
        .filter(|_| view.is_live(NodeId(left.node)))?;
    let members = &status.membership.as_ref()?.voters;
    let listed = |id: &u64| shard.replicas.iter().any(|replica| replica.raft_id == *id);
    let lost: Vec<u64> = members.iter().copied().filter(|id| !listed(id)).collect();
    let counts = members.len() == 2 && members.contains(&left.raft_id) && lost.len() == 1;
    let step = order(NodeId(left.node), Order::VoteFor(v1::VoteFor { lost }));
    counts.then_some(Missing { patience: Duration::ZERO, step })
}

/// Whether its leader has yet to apply its log, and is followed by the other one, which may come to serve sooner.
fn only_applies(view: &ClusterView, shard: &v1::ShardInfo) -> bool {
    view.leading(shard.id()).is_some_and(|(_, leader)| {
        let follows =
            |it: &v1::ReplicaStatus| (it.term, it.leader_raft_id) == (leader.term, leader.raft_id);
        leader.applied_index < leader.commit_index
            && !leader.stands_still
            && view.live_voters(shard).filter(|(_, status)| follows(status)).count() == 2
    })
}

/// The copy that has everything besides `lost`, of a shard that consists of these two.
fn intact<'a>(
    now: Duration,
    view: &'a ClusterView,
    shard: &'a v1::ShardInfo,
    lost: RaftId,
) -> Option<(&'a v1::ReplicaInfo, &'a v1::ReplicaStatus)> {
    let left = other_of_two(shard, lost.0)?;
    let status = view.status(NodeId(left.node), shard.id(), RaftId(left.raft_id))?;
    let are_both = |members: &v1::Membership| {
        members.voters.len() == 2
            && members.voters_outgoing.is_empty()
            && [lost, RaftId(left.raft_id)].iter().all(|id| members.voters.contains(&id.0))
    };
    // A third voter may have come and gone since it last heard its primary, and has acknowledged writes in its place.
    let both =
        are_both(status.membership.as_ref()?) && (status.pending_memberships.iter().all(are_both));
    (both && is_fit(now, view, shard, left.node(), status)).then_some((left, status))
}

fn is_fit(
    now: Duration,
    view: &ClusterView,
    shard: &v1::ShardInfo,
    node: NodeId,
    status: &v1::ReplicaStatus,
) -> bool {
    let last = shard.recovery.as_ref().map_or(0, |recovery| recovery.number);
    let fit = !status.held && !status.disk_hangs && !status.recovering && status.recovery == last;
    let heard = view.nodes.get(&node).is_some_and(|it| now < it.last_reply + HEARD_WITHIN);
    fit && heard && view.is_live(node)
}

/// Whether the shard's one place is its last primary's, whose group still counts `leaver` and nobody else. A former
/// follower would not do: the other one may have answered a record that is deadly here.
fn is_last_other_voter(
    now: Duration,
    view: &ClusterView,
    shard: &v1::ShardInfo,
    leaver: &v1::ReplicaInfo,
) -> bool {
    let Some(left) = places(shard).next().filter(|_| places(shard).count() == 1) else {
        return false;
    };
    let Some(status) = view.status_of(shard, left) else { return false };
    let has_no_others = |members: &v1::Membership| {
        members.voters.contains(&left.raft_id)
            && members.voters.iter().all(|id| [left.raft_id, leaver.raft_id].contains(id))
            && members.voters_outgoing.is_empty()
    };
    let members = status.membership.as_ref();
    members.is_some_and(|members| members.voters.len() == 2 && has_no_others(members))
        && status.pending_memberships.iter().all(has_no_others)
        && (shard.primary_node, shard.term) == (left.node, status.term)
        && !status.stands_still
        && is_fit(now, view, shard, left.node(), status)
}

/// To go on without a replica that has lost its data, if that is possible.
pub fn without(
    now: Duration,
    view: &ClusterView,
    shard: &v1::ShardInfo,
    lost: u64,
) -> Option<GoOnAlone> {
    let (left, _) = intact(now, view, shard, RaftId(lost))?;
    Some(command(shard, RaftId(left.raft_id), true))
}

fn command(shard: &v1::ShardInfo, raft_id: RaftId, data_lost: bool) -> GoOnAlone {
    GoOnAlone { shard: shard.id, expected_epoch: shard.epoch, raft_id: raft_id.0, data_lost }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::verdict::Verdict;
    use crate::health::view::testing::*;
    use std::assert_matches;

    /// Shard 1 with two copies, on nodes 1, which leads, and 2.
    fn two_copies() -> ClusterView {
        let mut view = three_nodes();
        topology_mut(&mut view).shards[0].replicas.truncate(2);
        for node in 1..=2 {
            status_mut(&mut view, node).membership =
                Some(v1::Membership { voters: vec![11, 12], ..Default::default() });
        }
        view
    }

    /// What is due while both nodes are heard, as far as they live.
    fn next(alone: &mut Alone, at: u64, view: &mut ClusterView) -> Vec<Step> {
        view.nodes.values_mut().for_each(|node| node.last_reply = ms(at));
        alone.next(ms(at), view)
    }

    fn down(view: &mut ClusterView, node: u64) {
        verdict(view, node, Verdict::ObjectivelyDown { hard: true });
    }

    #[test]
    fn a_primary_goes_on_without_a_standby_that_has_no_room_to_catch_up() {
        for (lacks, is_given_up) in [(5, false), (500, true)] {
            let (mut alone, mut view) = (Alone::default(), two_copies());
            status_mut(&mut view, 2).clogged = true;
            status_mut(&mut view, 1).commit_index = status_mut(&mut view, 2).last_index + lacks;
            assert_eq!(next(&mut alone, 1000, &mut view), []);
            let goes_on =
                GoOnAlone { shard: SHARD, expected_epoch: 1, raft_id: 11, data_lost: false };
            assert_eq!(next(&mut alone, 1300, &mut view) == [Step::Record(goes_on)], is_given_up);
            let shard = &view.topology.shards[0];
            assert_eq!(view.is_healthy(shard, &shard.replicas[1]), !is_given_up);
        }
    }

    #[test]
    fn the_last_but_one_copy_leaves_though_its_disk_hangs() {
        let leaving = |primary_node| {
            let mut view = two_copies();
            let term = status_mut(&mut view, 1).term;
            let shard = &mut topology_mut(&mut view).shards[0];
            shard.replicas[1].role = ReplicaRole::Leaving.into();
            (shard.primary_node, shard.term) = (primary_node, term);
            let alone = v1::Membership { voters: vec![11], ..Default::default() };
            status_mut(&mut view, 1).pending_memberships = vec![alone];
            status_mut(&mut view, 2).disk_hangs = true;
            view
        };
        let due = |view: &mut ClusterView| {
            let mut alone = Alone::default();
            [1000, 1300].map(|at| next(&mut alone, at, view)).concat()
        };
        assert_eq!(due(&mut leaving(2)), [], "it has not served last");
        let mut view = leaving(1);
        let release = ReleaseReplica { shard: SHARD, expected_epoch: 1, raft_id: 12 };
        assert_eq!(due(&mut view), [Step::Release(release)]);
        topology_mut(&mut view).shards[0].replicas.truncate(1);
        let order = Order::VoteFor(v1::VoteFor { lost: vec![12] });
        let order = NodeOrder { node: NodeId(1), shard: ShardId(SHARD), order };
        assert_eq!(due(&mut view).first(), Some(&Step::Order(order)));

        let mut view = leaving(1);
        status_mut(&mut view, 1).pending_memberships[0].voters = vec![12];
        assert_eq!(due(&mut view), [], "the other one may be alone already");
    }

    #[test]
    fn a_primary_goes_on_when_its_standby_stays_away() {
        let (mut alone, mut view) = (Alone::default(), two_copies());
        assert_eq!(next(&mut alone, 1000, &mut view), []);
        down(&mut view, 2);
        assert_eq!(next(&mut alone, 1000, &mut view), []);
        assert_eq!(alone.next_wake(), Some(ms(1300)));
        let decided = GoOnAlone { shard: SHARD, expected_epoch: 1, raft_id: 11, data_lost: false };
        assert_eq!(next(&mut alone, 1300, &mut view), [Step::Record(decided)]);
        assert_eq!(next(&mut alone, 1350, &mut view), [], "its entry is on the way");
    }

    #[test]
    fn a_primary_does_not_wait_for_a_standby_that_loads_its_data_again() {
        let (mut alone, mut view) = (Alone::default(), two_copies());
        let standby = view.nodes.get_mut(&NodeId(2)).unwrap();
        (standby.replicas, standby.incarnation) = (Vec::new(), 0);
        assert_eq!([0, 900].map(|at| next(&mut alone, at, &mut view)), [[], []], "it is unheard");
        view.nodes.get_mut(&NodeId(2)).unwrap().incarnation = 1;
        assert_eq!(next(&mut alone, 1000, &mut view), []);
        assert_eq!(next(&mut alone, 1599, &mut view), []);
        let decided = GoOnAlone { shard: SHARD, expected_epoch: 1, raft_id: 11, data_lost: false };
        assert_eq!(next(&mut alone, 1600, &mut view), [Step::Record(decided)]);
    }

    #[test]
    fn a_standby_first_forgets_its_primary_and_then_has_both_votes() {
        let (mut alone, mut view) = (Alone::default(), two_copies());
        down(&mut view, 1);
        next(&mut alone, 1000, &mut view);
        let forget =
            Order::ForgetLeader(v1::ForgetLeader { term: 5, leader_raft_id: 11, gone: false });
        let forget =
            Step::Order(NodeOrder { node: NodeId(2), shard: ShardId(SHARD), order: forget });
        assert_eq!(next(&mut alone, 1300, &mut view), [forget]);
        status_mut(&mut view, 2).leader_raft_id = 0;
        assert_matches!(next(&mut alone, 1400, &mut view)[..], [Step::Record(_)]);
        let other = &mut topology_mut(&mut view).shards[0].replicas[0];
        (other.raft_id, other.role) = (15, ReplicaRole::Learner.into());
        let vote = Order::VoteFor(v1::VoteFor { lost: vec![11] });
        let vote = Step::Order(NodeOrder { node: NodeId(2), shard: ShardId(SHARD), order: vote });
        assert_eq!(next(&mut alone, 1500, &mut view), [vote]);
        status_mut(&mut view, 2).membership.as_mut().unwrap().voters = vec![12];
        assert_eq!(next(&mut alone, 1600, &mut view), []);
    }

    #[test]
    fn two_that_do_not_hear_each_other_are_parted() {
        let mut view = two_copies();
        status_mut(&mut view, 1).serving = false;
        status_mut(&mut view, 1).role = v1::RaftRole::Follower.into();
        status_mut(&mut view, 2).last_index = 60;
        (1..=2).for_each(|node| status_mut(&mut view, node).leader_raft_id = 0);
        let mut alone = Alone::default();
        assert_eq!(next(&mut alone, 1000, &mut view), []);
        assert_eq!(next(&mut alone, 5999, &mut view), []);
        let decided = GoOnAlone { shard: SHARD, expected_epoch: 1, raft_id: 12, data_lost: false };
        assert_eq!(next(&mut alone, 6000, &mut view), [Step::Record(decided)]);

        let recovery = v1::ShardRecovery { left_out: vec![11], ..Default::default() };
        topology_mut(&mut view).shards[0].recovery = Some(recovery);
        let anew = GoOnAlone { data_lost: true, ..decided };
        assert_eq!(next(&mut alone, 6100, &mut view), [Step::Record(anew)], "its log is of no use");
    }

    #[test]
    fn not_so_while_their_leader_applies_its_log() {
        let (mut view, mut alone) = (two_copies(), Alone::default());
        let leader = status_mut(&mut view, 1);
        (leader.serving, leader.applied_index) = (false, 7);
        status_mut(&mut view, 2).last_index = 49;
        assert_eq!([1000, 60_000].map(|at| next(&mut alone, at, &mut view)), [[], []]);
    }

    #[test]
    fn a_node_that_was_removed_is_the_one_to_go_on_without() {
        let mut view = two_copies();
        topology_mut(&mut view).nodes[1].heartbeat_addr.clear();
        verdict(&mut view, 2, Verdict::Unknown);
        let left = status_mut(&mut view, 1);
        (left.serving, left.leader_raft_id) = (false, 0);
        status_mut(&mut view, 2).last_index = 60;
        let mut alone = Alone::default();
        next(&mut alone, 1000, &mut view);
        let decided = GoOnAlone { shard: SHARD, expected_epoch: 1, raft_id: 11, data_lost: false };
        assert_eq!(next(&mut alone, 1300, &mut view), [Step::Record(decided)]);
    }

    #[test]
    fn what_was_last_heard_long_ago_may_not_hold_any_more() {
        let mut view = two_copies();
        down(&mut view, 2);
        let mut alone = Alone::default();
        next(&mut alone, 1000, &mut view);
        assert_eq!(alone.next(ms(1500), &view), []);
        assert_eq!(next(&mut alone, 1600, &mut view), []);
        assert_eq!(next(&mut alone, 1900, &mut view).len(), 1);
    }

    #[test]
    fn who_may_have_lost_something_or_is_one_of_others_goes_nowhere() {
        let spoil: [fn(&mut ClusterView); 6] = [
            |view| {
                let voters = vec![11, 12, 13];
                let pending = v1::Membership { voters, ..Default::default() };
                status_mut(view, 1).pending_memberships.push(pending);
            },
            |view| status_mut(view, 1).disk_hangs = true,
            |view| status_mut(view, 1).held = true,
            |view| status_mut(view, 1).membership.as_mut().unwrap().voters = vec![11, 12, 13],
            |view| topology_mut(view).shards[0].replicas[0].role = ReplicaRole::Leaving.into(),
            |view| down(view, 1),
        ];
        for spoil in spoil {
            let mut view = two_copies();
            down(&mut view, 2);
            spoil(&mut view);
            let mut alone = Alone::default();
            next(&mut alone, 1000, &mut view);
            assert_eq!(next(&mut alone, 9000, &mut view), []);
            assert_eq!(without(ms(9000), &view, &view.topology.shards[0], 12), None);
        }
    }

    #[test]
    fn one_that_was_put_back_is_made_anew_whatever_its_log_has() {
        let (mut alone, mut view) = (Alone::default(), two_copies());
        let old = status_mut(&mut view, 2);
        (old.held, old.put_back, old.last_index) = (true, true, 60);
        next(&mut alone, 1000, &mut view);
        let decided = GoOnAlone { shard: SHARD, expected_epoch: 1, raft_id: 11, data_lost: true };
        assert_eq!(next(&mut alone, 1300, &mut view), [Step::Record(decided)]);
    }

    #[test]
    fn one_whose_disk_hangs_is_the_one_to_go_on_without() {
        let (mut alone, mut view) = (Alone::default(), two_copies());
        status_mut(&mut view, 2).disk_hangs = true;
        next(&mut alone, 1000, &mut view);
        let decided = GoOnAlone { shard: SHARD, expected_epoch: 1, raft_id: 11, data_lost: false };
        assert_eq!(next(&mut alone, 1300, &mut view), [Step::Record(decided)]);
    }
}
