//! What becomes of replicas whose machine lost power, and with it perhaps entries that they had
//! acknowledged (`consensus/src/recovery.rs` says what they do meanwhile: nothing).
//!
//! While the others serve the shard, such a replica is replaced; so is one that stands still before a record which
//! others could apply. That one still votes, so it is replaced only when no other is. When the others cannot be a majority
//! the shard recovers: from the best log among those that come back, all of them if they come within
//! [`PATIENCE`], a majority otherwise. Whoever comes later is replaced as soon as the shard serves.
//! So that it can, those who take part are also a majority of the voters that the best log still has in store.
//!
//! A replica whose folder was put back is replaced likewise, but takes part in no recovery: what it lacks has no bound.

use holdfast_proto::ids::{NodeId, RaftId, ShardId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_proto::v1;

use crate::health::quorum::{all_voters, is_majority, is_member, memberships};
use crate::health::view::{ClusterView, HEARD_WITHIN};
use crate::metadata::command::RecoverShard;

/// For how long a recovery waits for voters that may still come.
const PATIENCE: Duration = Duration::from_secs(10);
/// Others that still serve after this long have a majority: a leader without one gives up after one to
/// two seconds.
const SETTLED: Duration = Duration::from_secs(3);

/// A node that is not heard for less does not make the wait begin anew.
const HICCUP: Duration = Duration::from_secs(2);

/// The next step for one shard.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// The others do without this replica: put a new one in its place.
    Replace {
        shard: ShardId,
        raft_id: RaftId,
        node: NodeId,
    },
    Recover(RecoverShard),
}

/// Remembers since when each shard has had replicas that take no part.
#[derive(Debug, Default)]
pub struct Recoveries {
    since: BTreeMap<ShardId, Wait>,
    closed: BTreeSet<RaftId>,
}

#[derive(Debug)]
struct Wait {
    /// Of the recovery that the shard was in.
    number: u64,
    since: Duration,
    /// When the shard could last have recovered, had it waited long enough.
    able_at: Option<Duration>,
}

impl Recoveries {
    /// Replicas that their nodes do not run. They are replaced only when the shard serves, so no election may count on them.
    pub fn set_closed(&mut self, closed: BTreeSet<RaftId>) {
        self.closed = closed;
    }

    /// The next step of every shard that needs one.
    pub fn plan(&mut self, now: Duration, view: &ClusterView) -> Vec<Step> {
        let shards = &view.topology.shards;
        self.since.retain(|id, _| shards.iter().any(|shard| shard.id() == *id));
        shards.iter().filter_map(|shard| self.next_step(now, view, shard)).collect()
    }

    fn next_step(
        &mut self,
        now: Duration,
        view: &ClusterView,
        shard: &v1::ShardInfo,
    ) -> Option<Step> {
        let group = Group::new(view, shard);
        // Who stands still votes all the same, and may be needed for that. Its time counts from when another one serves.
        let (live, all) =
            (view.live_voters(shard).count(), crate::metadata::replicas::places(shard).count());
        let can_spare = group.is_served() && (live >= all || 2 * live > all + 2);
        let still = |status: &v1::ReplicaStatus| {
            // A copy that is being made may meet another such record; nobody needs it as it is.
            let learns = group.is_served()
                && (!votes(status) && group.learns(status.raft_id())
                    || group.has_lost_its_vote(status.raft_id()));
            status.stands_still && (learns || group.is_whole() && can_spare)
        };
        let idle =
            |status: &&v1::ReplicaStatus| status.held || group.is_late(status) || still(status);
        // Who leaves anyway is not replaced, but its vote may be missed.
        let serving = group.is_served();
        let stays = |status: &&v1::ReplicaStatus| !serving || !group.leaves(status.raft_id());
        // Learners first: a voter may have to wait until one of them has its vote.
        let idle =
            group.present().filter(stays).filter(idle).min_by_key(|it| !group.learns(it.raft_id()));
        if idle.is_none() && (serving || !group.present().any(|status| status.recovering)) {
            self.since.remove(&shard.id());
            return None;
        }
        let number = group.last.number;
        let begin = || Wait { number, since: now, able_at: None };
        let wait = self.since.entry(shard.id()).or_insert_with(begin);
        // Who is missing is waited for from when the others could do without it.
        let is_unable = !serving && group.cannot_recover(&self.closed);
        if wait.number != number || is_unable && wait.able_at.is_none_or(|at| now > at + HICCUP) {
            *wait = begin();
        } else if !serving && !is_unable {
            wait.able_at = Some(now);
        }
        let waited = now.saturating_sub(wait.since);
        if !serving {
            let step = group.recover(waited >= PATIENCE && !is_unable, &self.closed);
            return step;
        }
        let raft_id = idle.filter(|_| waited >= SETTLED)?.raft_id;
        let node = shard.replicas.iter().find(|replica| replica.raft_id == raft_id)?.node;
        Some(Step::Replace { shard: shard.id(), raft_id: RaftId(raft_id), node: NodeId(node) })
    }
}

/// One shard as the sentinels see it now.
struct Group<'a> {
    view: &'a ClusterView,
    shard: &'a v1::ShardInfo,
    last: v1::ShardRecovery,
}

fn end(status: &v1::ReplicaStatus) -> (u64, u64) {
    (status.last_term, status.last_index)
}

impl<'a> Group<'a> {
    fn new(view: &'a ClusterView, shard: &'a v1::ShardInfo) -> Self {
        Self { view, shard, last: shard.recovery.clone().unwrap_or_default() }
    }

    /// Of a replica that runs and can be reached. One that is still being opened says nothing of its log
    /// yet, not even a membership.
    fn status(&self, raft_id: RaftId) -> Option<&'a v1::ReplicaStatus> {
        let replica = self.shard.replicas.iter().find(|r| r.raft_id() == raft_id)?;
        // If only others hear it, its log has gone on since it last told us.
        let heard =
            |replica: &v1::ReplicaInfo| Some(self.view.nodes.get(&replica.node())?.last_reply);
        let latest = self.shard.replicas.iter().filter_map(heard).max()?;
        let live = self.view.is_live(replica.node()) && latest < heard(replica)? + HEARD_WITHIN;
        let status = self.view.status(replica.node(), self.shard.id(), raft_id);
        status.filter(|status| live && status.membership.is_some())
    }

    /// A replica was last heard before another one came back: the same loss of power may have hit both.
    fn has_stale_status(&self) -> bool {
        let node = |replica: &v1::ReplicaInfo| self.view.nodes.get(&replica.node());
        let present = || {
            let replicas = self.shard.replicas.iter();
            replicas.filter(|replica| self.status(replica.raft_id()).is_some()).filter_map(node)
        };
        let last_start = present().map(|node| node.incarnation_since).max();
        present().any(|node| Some(node.last_reply) < last_start)
    }

    /// No replica is being replaced.
    fn is_whole(&self) -> bool {
        let roles = [v1::ReplicaRole::Voter, v1::ReplicaRole::Reserve];
        self.shard.replicas.iter().all(|replica| roles.contains(&replica.role()))
    }

    fn role(&self, raft_id: RaftId) -> Option<v1::ReplicaRole> {
        self.shard.replicas.iter().find(|r| r.raft_id() == raft_id).map(v1::ReplicaInfo::role)
    }

    fn learns(&self, raft_id: RaftId) -> bool {
        matches!(self.role(raft_id), Some(v1::ReplicaRole::Learner | v1::ReplicaRole::Reserve))
    }

    /// It was to leave and stays after all, but the group had let it go already: it has to learn again.
    fn has_lost_its_vote(&self, raft_id: RaftId) -> bool {
        let is_out = |(_, leader): (NodeId, &v1::ReplicaStatus)| {
            let learns = |members: &v1::Membership| members.learners.contains(&raft_id.0);
            leader.membership.is_some() && memberships(leader).all(learns)
        };
        self.role(raft_id) == Some(v1::ReplicaRole::Voter)
            && self.view.leading(self.shard.id()).is_some_and(is_out)
    }

    fn leaves(&self, raft_id: RaftId) -> bool {
        self.role(raft_id) == Some(v1::ReplicaRole::Leaving)
    }

    fn present(&self) -> impl Iterator<Item = &'a v1::ReplicaStatus> {
        self.shard.replicas.iter().filter_map(|replica| self.status(replica.raft_id()))
    }

    /// By a primary that is part of the last recovery.
    fn is_served(&self) -> bool {
        let primary = self.view.serving(self.shard.id());
        let served_by =
            |replica: &&v1::ReplicaInfo| primary.is_some_and(|p| p.node == replica.node());
        let replica = self.shard.replicas.iter().find(served_by);
        let status = replica.and_then(|replica| self.status(replica.raft_id()));
        status.is_some_and(|status| !self.is_late(status))
    }

    /// It did not take part in the last recovery, or has not heard of it yet.
    fn is_late(&self, status: &v1::ReplicaStatus) -> bool {
        status.recovery < self.last.number
    }

    /// One of the shard's, on a node that is not gone for good.
    fn exists(&self, raft_id: RaftId) -> bool {
        let replica = self.shard.replicas.iter().find(|replica| replica.raft_id() == raft_id);
        replica.is_some_and(|replica| !self.view.is_gone(replica.node()))
    }

    /// There, or may still come, and would vote then.
    fn may_vote(&self, raft_id: RaftId) -> bool {
        let takes_part = self.exists(raft_id) && !self.last.left_out.contains(&raft_id.0);
        // One that has not heard of the last recovery will, and is held no more then.
        let votes =
            |status: &v1::ReplicaStatus| !status.held || self.is_late(status) && !status.put_back;
        takes_part && self.status(raft_id).is_none_or(votes)
    }

    /// The same, and its log is not below the floor of a recovery that is not over.
    fn may_lead(&self, raft_id: RaftId, patient: bool) -> bool {
        let floor = (self.last.floor_term, self.last.floor_index);
        // Only a floor that has led to nothing is given up with its log. Otherwise who is away may have acknowledged
        // writes, and no majority is known to have lost power.
        let is_awaited = !patient || self.last.number == 0 || self.has_begun();
        self.may_vote(raft_id)
            && self.status(raft_id).map_or(is_awaited, |status| {
                let over = !status.recovering && !self.is_late(status);
                // It may know of its removal while the others do not.
                let stands = status.replays
                    || memberships(status).any(|members| is_member(members, raft_id.0));
                stands && (over || end(status) >= floor)
            })
    }

    /// Somebody has an entry of a leader of the last recovery. If one was committed, it is on a majority,
    /// so somebody here has it.
    fn has_begun(&self) -> bool {
        let floor = (self.last.floor_term, self.last.floor_index);
        // A learner's log had no say in the floor.
        let is_old = |status: &v1::ReplicaStatus| !votes(status) && status.last_term == floor.0;
        // Nor had that of a voter which knew of its removal, whatever its term.
        let is_removed = |status: &v1::ReplicaStatus| {
            let is_out = !memberships(status).any(|members| is_member(members, status.raft_id));
            is_out && status.recovering && !status.replays && !self.learns(status.raft_id())
        };
        let begun = |status: &v1::ReplicaStatus| {
            !self.is_late(status) && end(status) > floor && !is_old(status) && !is_removed(status)
        };
        self.last.number > 0 && self.present().any(begun)
    }

    /// Whoever missed the last recovery may take part in the next one if nothing came of the last: its log
    /// could contradict that.
    fn is_fit(&self, raft_id: RaftId) -> bool {
        if self.status(raft_id).is_some_and(|status| status.put_back) {
            return false;
        }
        let raft_id = &raft_id.0;
        let outdated = self.last.outdated.contains(raft_id);
        !self.last.left_out.contains(raft_id) || !(outdated || self.has_begun())
    }

    /// One of two copies that is to go on alone has the other's vote, though its group still counts that one.
    fn without_given_up(&self, mut members: v1::Membership) -> v1::Membership {
        let is_pair = members.voters.len() == 2 && members.voters_outgoing.is_empty();
        if is_pair && crate::metadata::replicas::outvotes_unlisted(self.shard) {
            members.voters.retain(|id| self.shard.replicas.iter().any(|r| r.raft_id == *id));
        }
        members
    }

    /// It has all that it ever acknowledged, and no loss is still to be made up for.
    fn has_kept_all(&self, status: &v1::ReplicaStatus) -> bool {
        let over = !status.recovering && !self.is_late(status);
        let floor = (self.last.floor_term, self.last.floor_index);
        !status.held && (over || self.last.lossless && end(status) >= floor)
    }

    /// Nobody has lost power since these began to recover from this floor: to declare it again would only end
    /// their election.
    fn is_declared(&self, participants: &[u64], floor: (u64, u64)) -> bool {
        let is_same = |id| participants.contains(id) != self.last.left_out.contains(id);
        floor == (self.last.floor_term, self.last.floor_index)
            && self.shard.replicas.iter().all(|replica| is_same(&replica.raft_id))
            && participants.iter().all(|id| self.may_vote(RaftId(*id)))
    }

    /// The voter with the best log, and the memberships that it knows of.
    fn best(&self) -> Option<(&'a v1::ReplicaStatus, Vec<v1::Membership>)> {
        let voters = self.present().filter(|it| self.is_fit(it.raft_id()) && votes(it));
        let best = voters.max_by_key(|status| (end(status), knowledge(status)))?;
        let stages = memberships(best).map(|members| self.without_given_up(members.clone()));
        Some((best, stages.collect()))
    }

    /// Whether these members may elect a leader as they are, once those are back who are away.
    fn may_elect(
        &self,
        members: &v1::Membership,
        patient: bool,
        closed: &BTreeSet<RaftId>,
    ) -> bool {
        all_voters(members).any(|candidate| {
            // Who knows of its own removal does not stand, and still votes for nobody with a shorter log.
            let knows_more = |id| {
                self.status(id)
                    .zip(self.status(candidate))
                    .is_some_and(|(it, other)| end(it) > end(other))
            };
            let grants = |id| self.may_vote(id) && !closed.contains(&id) && !knows_more(id);
            self.may_lead(candidate, patient) && is_majority(members, grants)
        })
    }

    /// However long it has waited: no majority is back, or none is known to have lost power.
    fn cannot_recover(&self, closed: &BTreeSet<RaftId>) -> bool {
        let is_back = |id| self.status(id).is_some() && self.is_fit(id);
        // One that its node is opening, or fails to, has its own time.
        let opens = |r: &&v1::ReplicaInfo| {
            self.view.is_live(r.node()) && self.status(r.raft_id()).is_none()
        };
        let opening = self.shard.replicas.iter().filter(opens).map(v1::ReplicaInfo::raft_id);
        let closed = &closed.iter().copied().chain(opening).collect();
        self.best().is_none_or(|(_, stages)| {
            !stages.iter().all(|members| is_majority(members, is_back))
                || stages.first().is_some_and(|members| self.may_elect(members, true, closed))
        })
    }

    fn recover(&self, patient: bool, closed: &BTreeSet<RaftId>) -> Option<Step> {
        let fit = || self.present().filter(|status| self.is_fit(status.raft_id()));
        let (best, stages) = self.best()?;
        let members = stages.first()?;
        let elect = self.may_elect(members, patient, closed);
        let awaited = |id| self.exists(id) && self.status(id).is_none();
        let complete = !stages.iter().flat_map(all_voters).any(awaited);
        if elect || !(complete || patient) || self.has_stale_status() {
            return None;
        }
        let is_enough = |ids: &[u64]| {
            stages.iter().all(|members| is_majority(members, |id| ids.contains(&id.0)))
        };
        let has_say = |id: RaftId| self.role(id) != Some(v1::ReplicaRole::Reserve);
        let (ahead, others): (Vec<_>, Vec<_>) = fit()
            .filter(|status| has_say(status.raft_id()))
            .partition(|status| is_ahead(status, best));
        // What it says of the members is as old as its replay: it may turn out to be the best voter.
        if !patient && !ahead.is_empty() {
            return None;
        }
        let mut participants: Vec<u64> = others.iter().map(|status| status.raft_id).collect();
        if !is_enough(&participants) {
            // Where its vote is needed, nobody with less than its log is elected.
            let ahead = ahead.iter().map(|status| status.raft_id);
            participants.extend(ahead.filter(|id| is_member(members, *id)));
        }
        participants.sort_unstable();
        let is_left_out =
            |r: &v1::ReplicaInfo| has_say(r.raft_id()) && !participants.contains(&r.raft_id);
        let may_lack = |id| {
            !fit().any(|it| it.raft_id() == id && self.has_kept_all(it) && end(it) <= end(best))
        };
        let lossless = !stages.iter().any(|members| is_majority(members, may_lack));
        // Only the end of a replay shows who votes and whether anything is lost; nobody leads before it anyway.
        let replays = best.replays || ahead.iter().any(|status| status.replays);
        let is_unsure = replays && self.shard.replicas.iter().any(is_left_out)
            || others.iter().any(|status| !status.held && (status.replays || best.replays));
        if !is_enough(&participants) || is_unsure || self.is_declared(&participants, end(best)) {
            return None;
        }
        let (floor_term, floor_index) = end(best);
        Some(Step::Recover(RecoverShard {
            shard: self.shard.id,
            expected_epoch: self.shard.epoch,
            participants,
            floor_term,
            floor_index,
            last_entry_ms: best.last_entry_ms,
            begun: self.has_begun(),
            lossless,
        }))
    }
}

/// A replica that missed a recovery which came to something, or was put back: it can never vote again.
pub(crate) fn is_outdated(view: &ClusterView, shard: &v1::ShardInfo, raft_id: RaftId) -> bool {
    !Group::new(view, shard).is_fit(raft_id)
}

/// Whether a replica is a voter as far as it knows itself.
fn votes(status: &v1::ReplicaStatus) -> bool {
    status.membership.as_ref().is_some_and(|members| is_member(members, status.raft_id))
}

/// Among equal logs: the greater, the newer is what it says of the members.
pub(crate) fn knowledge(status: &v1::ReplicaStatus) -> (bool, u64) {
    (!status.replays, status.commit_index)
}

/// It may know of a committed entry that the `best` voter lacks, and must not follow that one then.
fn is_ahead(status: &v1::ReplicaStatus, best: &v1::ReplicaStatus) -> bool {
    let same = if status.last_term == best.last_term { best.last_index } else { best.commit_index };
    end(status) > end(best) && status.commit_index > same
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::verdict::Verdict;
    use crate::health::view::testing::*;
    use std::assert_matches;

    /// Nodes 1 and 2 lost power, with logs up to these indexes; node 3 did not, and has less.
    fn cut(first: u64, second: u64) -> ClusterView {
        let mut view = three_nodes();
        for (node, last_index) in [(1, first), (2, second), (3, 40)] {
            let status = status_mut(&mut view, node);
            status.role = v1::RaftRole::Follower.into();
            (status.leader_raft_id, status.serving) = (0, false);
            (status.held, status.last_index) = (node < 3, last_index);
            status.last_entry_ms = last_index * 100;
        }
        view
    }

    fn recover(participants: &[u64], last_index: u64) -> Step {
        Step::Recover(RecoverShard {
            shard: SHARD,
            expected_epoch: 1,
            participants: participants.to_vec(),
            floor_term: 5,
            floor_index: last_index,
            last_entry_ms: last_index * 100,
            begun: false,
            lossless: false,
        })
    }

    fn lossless(step: Step) -> Step {
        let Step::Recover(command) = step else { panic!("{step:?}") };
        Step::Recover(RecoverShard { lossless: true, ..command })
    }

    #[test]
    fn a_majority_without_power_recovers_from_the_best_log_as_soon_as_all_are_there() {
        let mut recoveries = Recoveries::default();
        assert_eq!(recoveries.plan(ms(0), &three_nodes()), []);
        assert_eq!(recoveries.plan(ms(0), &cut(45, 48)), [recover(&[11, 12, 13], 48)]);
        assert_eq!(recoveries.plan(ms(0), &cut(35, 30)), [recover(&[11, 12, 13], 40)]);
    }

    #[test]
    fn a_copy_that_was_to_go_on_alone_recovers_alone() {
        let mut view = cut(45, 48);
        let replicas = &mut topology_mut(&mut view).shards[0].replicas;
        replicas.truncate(2);
        (replicas[1].raft_id, replicas[1].role) = (14, v1::ReplicaRole::Learner.into());
        status_mut(&mut view, 1).membership.as_mut().unwrap().voters = vec![11, 12];
        assert_eq!(Recoveries::default().plan(ms(0), &view), [recover(&[11], 45)]);
        // The other one was to leave.
        topology_mut(&mut view).shards[0].replicas.truncate(1);
        assert_eq!(Recoveries::default().plan(ms(0), &view), [recover(&[11], 45)]);
    }

    #[test]
    fn a_leaving_copy_without_power_is_recovered_while_its_vote_is_needed() {
        let mut view = cut(45, 48);
        let replicas = &mut topology_mut(&mut view).shards[0].replicas;
        replicas.truncate(2);
        replicas[0].role = v1::ReplicaRole::Leaving.into();
        let staying = status_mut(&mut view, 2);
        (staying.held, staying.membership.as_mut().unwrap().voters) = (false, vec![11, 12]);
        assert_eq!(Recoveries::default().plan(ms(0), &view), [lossless(recover(&[11, 12], 48))]);
    }

    #[test]
    fn no_election_counts_on_a_replica_that_its_node_does_not_run() {
        let (mut recoveries, mut view) = (Recoveries::default(), cut(45, 48));
        view.nodes.get_mut(&NodeId(1)).unwrap().replicas.clear();
        assert_eq!(recoveries.plan(ms(0), &view), []);
        assert_eq!(recoveries.plan(ms(10_000), &view), [], "it may be being opened");
        recoveries.set_closed([RaftId(11)].into());
        assert_eq!(recoveries.plan(ms(10_000), &view), [recover(&[12, 13], 48)]);
    }

    #[test]
    fn who_is_missing_is_waited_for_and_a_majority_is_needed() {
        let (mut recoveries, mut view) = (Recoveries::default(), cut(45, 48));
        down(&mut view, 3);
        assert_eq!(recoveries.plan(ms(0), &view), []);
        assert_eq!(recoveries.plan(ms(9_999), &view), []);
        assert_eq!(recoveries.plan(ms(10_000), &view), [recover(&[11, 12], 48)]);
        down(&mut view, 2);
        assert_eq!(recoveries.plan(ms(60_000), &view), []);
    }

    #[test]
    fn the_last_one_is_waited_for_from_when_a_majority_is_back() {
        let (mut recoveries, mut two) = (Recoveries::default(), cut(45, 48));
        down(&mut two, 3);
        let mut one = two.clone();
        down(&mut one, 2);
        assert_eq!([0, 15_000].map(|at| recoveries.plan(ms(at), &one)), [[], []]);
        // One that is not heard for a moment costs no time.
        for (at, view) in [(20_000, &two), (20_600, &one), (24_999, &two)] {
            assert_eq!(recoveries.plan(ms(at), view), []);
        }
        assert_eq!(recoveries.plan(ms(25_000), &two), [recover(&[11, 12], 48)]);
    }

    #[test]
    fn a_replica_that_is_still_being_opened_may_have_the_best_log() {
        let (mut recoveries, mut view) = (Recoveries::default(), cut(45, 48));
        status_mut(&mut view, 2).membership = None;
        assert_eq!(recoveries.plan(ms(0), &view), []);
    }

    #[test]
    fn a_new_voter_with_the_best_log_is_waited_for_while_it_replays() {
        let (mut recoveries, mut view) = (Recoveries::default(), cut(45, 48));
        let new = status_mut(&mut view, 2);
        let members = new.membership.replace(v1::Membership::default());
        new.commit_index = 47;
        assert_eq!(recoveries.plan(ms(0), &view), []);
        assert_eq!(recoveries.plan(PATIENCE, &view), [recover(&[11, 13], 45)], "without it");

        let mut needed = view.clone();
        down(&mut needed, 3);
        assert_eq!(recoveries.plan(PATIENCE, &needed), [recover(&[11, 12], 45)]);

        let mut uninformed = view.clone();
        status_mut(&mut uninformed, 2).commit_index = 30;
        assert_eq!(Recoveries::default().plan(ms(0), &uninformed), [recover(&[11, 12, 13], 45)]);

        status_mut(&mut view, 2).membership = members;
        assert_eq!(Recoveries::default().plan(ms(0), &view), [recover(&[11, 12, 13], 48)]);
    }

    #[test]
    fn a_learner_takes_part_unless_it_knows_more_than_the_voters() {
        let mut view = cut(45, 48);
        let replicas = &mut topology_mut(&mut view).shards[0].replicas;
        replicas.truncate(2);
        replicas[1].role = v1::ReplicaRole::Learner.into();
        for node in 1..=2 {
            status_mut(&mut view, node).membership.as_mut().unwrap().voters = vec![11];
        }
        let mut recoveries = Recoveries::default();
        assert_eq!(recoveries.plan(ms(0), &view), []);
        assert_eq!(recoveries.plan(PATIENCE, &view), [recover(&[11], 45)]);
        // The entry that gives it a vote may be among the last of the best log.
        status_mut(&mut view, 2).commit_index = 44;
        assert_eq!(Recoveries::default().plan(ms(0), &view), [recover(&[11, 12], 45)]);
    }

    #[test]
    fn what_a_node_said_before_this_sentinel_lost_it_makes_no_floor() {
        let (mut recoveries, mut view) = (Recoveries::default(), cut(45, 48));
        view.nodes.get_mut(&NodeId(3)).unwrap().last_reply -= HEARD_WITHIN;
        assert_eq!(recoveries.plan(ms(0), &view), []);
        assert_eq!(recoveries.plan(PATIENCE, &view), [recover(&[11, 12], 48)]);
    }

    #[test]
    fn a_node_is_heard_again_after_another_one_came_back_without_power() {
        let mut view = cut(45, 48);
        let first = view.nodes.get_mut(&NodeId(1)).unwrap();
        let back = first.last_reply + ms(100);
        (first.incarnation_since, first.last_reply) = (back, back);
        assert_eq!(Recoveries::default().plan(back, &view), []);
        view.nodes.values_mut().for_each(|node| node.last_reply = back);
        assert_eq!(Recoveries::default().plan(back, &view), [recover(&[11, 12, 13], 48)]);
    }

    #[test]
    fn a_node_that_was_removed_is_not_waited_for() {
        let mut view = cut(45, 48);
        status_mut(&mut view, 2).held = false;
        topology_mut(&mut view).nodes[2].heartbeat_addr.clear();
        assert_eq!(Recoveries::default().plan(ms(0), &view), [recover(&[11, 12], 48)]);
    }

    #[test]
    fn while_the_others_serve_it_is_replaced() {
        let (mut recoveries, mut view) = (Recoveries::default(), three_nodes());
        status_mut(&mut view, 2).held = true;
        assert_eq!(recoveries.plan(ms(0), &view), []);
        assert_eq!(recoveries.plan(ms(2_999), &view), []);
        let replace = Step::Replace { shard: ShardId(SHARD), raft_id: RaftId(12), node: NodeId(2) };
        assert_eq!(recoveries.plan(ms(3_000), &view), [replace]);
    }

    #[test]
    fn who_cannot_apply_what_others_could_is_replaced_one_at_a_time() {
        let (mut recoveries, mut view) = (Recoveries::default(), three_nodes());
        for node in 2..=3 {
            status_mut(&mut view, node).stands_still = true;
        }
        assert_eq!(recoveries.plan(ms(0), &view), []);
        let replace = |raft_id, node| Step::Replace { shard: ShardId(SHARD), raft_id, node };
        assert_eq!(recoveries.plan(ms(3_000), &view), [replace(RaftId(12), NodeId(2))]);
        let shard = &mut topology_mut(&mut view).shards[0];
        (shard.replicas[1].raft_id, shard.replicas[1].role) = (14, v1::ReplicaRole::Learner.into());
        assert_eq!(recoveries.plan(ms(3_100), &view), []);
        topology_mut(&mut view).shards[0].replicas[1].role = v1::ReplicaRole::Voter.into();
        let successor = status_mut(&mut view, 2);
        (successor.raft_id, successor.stands_still) = (14, false);
        assert_eq!(recoveries.plan(ms(9_000), &view), []);
        assert_eq!(recoveries.plan(ms(12_000), &view), [replace(RaftId(13), NodeId(3))]);
    }

    #[test]
    fn who_stands_still_stays_while_its_vote_is_needed() {
        let (mut recoveries, mut view) = (Recoveries::default(), three_nodes());
        status_mut(&mut view, 2).stands_still = true;
        down(&mut view, 3);
        assert_eq!(recoveries.plan(ms(0), &view), []);
        assert_eq!(recoveries.plan(ms(60_000), &view), []);
    }

    #[test]
    fn a_learner_that_stands_still_is_made_anew() {
        let (mut recoveries, mut view) = (Recoveries::default(), three_nodes());
        topology_mut(&mut view).shards[0].replicas[1].role = v1::ReplicaRole::Learner.into();
        let status = status_mut(&mut view, 2);
        (status.stands_still, status.membership) = (true, Some(v1::Membership::default()));
        assert_eq!(recoveries.plan(ms(0), &view), []);
        assert_matches!(
            recoveries.plan(SETTLED, &view)[..],
            [Step::Replace { node: NodeId(2), .. }]
        );
    }

    #[test]
    fn a_copy_that_has_to_learn_again_and_stands_still_is_made_anew() {
        let (mut recoveries, mut view) = (Recoveries::default(), three_nodes());
        topology_mut(&mut view).shards[0].replicas[2].role = v1::ReplicaRole::Leaving.into();
        status_mut(&mut view, 2).stands_still = true;
        assert_eq!(recoveries.plan(ms(0), &view), []);
        assert_eq!(recoveries.plan(SETTLED, &view), [], "its vote is needed");
        let members = status_mut(&mut view, 1).membership.as_mut().unwrap();
        (members.voters, members.learners) = (vec![11, 13], vec![12]);
        assert_eq!(recoveries.plan(SETTLED, &view), []);
        assert_matches!(
            recoveries.plan(2 * SETTLED, &view)[..],
            [Step::Replace { node: NodeId(2), .. }]
        );
    }

    #[test]
    fn a_voter_that_cannot_be_replaced_yet_holds_no_learner_up() {
        let (mut recoveries, mut view) = (Recoveries::default(), three_nodes());
        topology_mut(&mut view).shards[0].replicas[2].role = v1::ReplicaRole::Learner.into();
        status_mut(&mut view, 2).held = true;
        assert_eq!(recoveries.plan(ms(0), &view), []);
        status_mut(&mut view, 3).held = true;
        assert_matches!(
            recoveries.plan(SETTLED, &view)[..],
            [Step::Replace { node: NodeId(3), .. }]
        );
    }

    #[test]
    fn a_shard_that_stands_still_is_not_recovered() {
        let (mut recoveries, mut view) = (Recoveries::default(), three_nodes());
        for node in 1..=3 {
            let status = status_mut(&mut view, node);
            (status.stands_still, status.serving) = (true, false);
        }
        assert_eq!(recoveries.plan(ms(0), &view), []);
        assert_eq!(recoveries.plan(ms(60_000), &view), []);
    }

    #[test]
    fn a_minority_without_power_leaves_the_election_to_the_others() {
        let (mut recoveries, mut view) = (Recoveries::default(), cut(45, 48));
        status_mut(&mut view, 2).held = false;
        assert_eq!(recoveries.plan(ms(0), &view), []);
        down(&mut view, 3);
        assert_eq!(recoveries.plan(ms(60_000), &view), [], "node 3 may have what node 1 lost");
    }

    /// After a first recovery, declared with a floor at index 48; these were left out.
    fn recovering(left_out: &[u64]) -> ClusterView {
        let mut view = cut(45, 48);
        topology_mut(&mut view).shards[0].recovery = Some(v1::ShardRecovery {
            number: 1,
            floor_term: 5,
            floor_index: 48,
            left_out: left_out.to_vec(),
            outdated: vec![],
            lossless: false,
        });
        for node in 1..=3 {
            let status = status_mut(&mut view, node);
            if !left_out.contains(&status.raft_id) {
                (status.held, status.recovering, status.recovery) = (false, true, 1);
            }
        }
        view
    }

    #[test]
    fn the_longer_log_of_a_learner_is_not_the_beginning_of_a_recovery() {
        let mut view = recovering(&[13]);
        topology_mut(&mut view).shards[0].replicas[0].role = v1::ReplicaRole::Learner.into();
        let learner = status_mut(&mut view, 1);
        (learner.membership, learner.last_index) = (Some(v1::Membership::default()), 49);
        let outdated = |view: &ClusterView| is_outdated(view, &view.topology.shards[0], RaftId(13));
        assert!(!outdated(&view));
        status_mut(&mut view, 1).last_term = 6;
        assert!(outdated(&view));
    }

    #[test]
    fn the_later_term_of_a_removed_voter_is_not_the_beginning_of_a_recovery() {
        let mut view = recovering(&[13]);
        let removed = status_mut(&mut view, 1);
        (removed.last_term, removed.last_index) = (6, 49);
        removed.membership.as_mut().unwrap().voters = vec![12, 13];
        let late = status_mut(&mut view, 3);
        (late.held, late.last_term, late.last_index) = (true, 6, 50);
        late.membership.as_mut().unwrap().voters = vec![12, 13];
        let steps = Recoveries::default().plan(ms(0), &view);
        let [Step::Recover(again)] = &steps[..] else { panic!("{steps:?}") };
        assert_eq!((again.floor_term, again.floor_index, again.begun), (6, 50, false));
    }

    fn down(view: &mut ClusterView, node: u64) {
        verdict(view, node, Verdict::ObjectivelyDown { hard: true });
    }

    #[test]
    fn a_recovery_is_not_declared_again_while_its_best_log_may_come() {
        let (mut recoveries, mut view) = (Recoveries::default(), recovering(&[]));
        for node in 1..=2 {
            // These have not heard of it yet.
            let status = status_mut(&mut view, node);
            (status.held, status.recovering, status.recovery) = (true, false, 0);
        }
        assert_eq!(recoveries.plan(ms(0), &view), []);
        view = recovering(&[]);
        assert_eq!(recoveries.plan(ms(50_000), &view), [], "the replicas elect");
        let mut recoveries = Recoveries::default();
        down(&mut view, 2);
        assert_eq!(recoveries.plan(ms(60_000), &view), []);
        assert_eq!(recoveries.plan(ms(69_999), &view), []);
        assert_eq!(recoveries.plan(ms(70_000), &view), [recover(&[11, 13], 45)]);
    }

    #[test]
    fn a_minority_without_power_waits_also_if_the_third_has_never_caught_up() {
        let (mut recoveries, mut view) = (Recoveries::default(), recovering(&[]));
        let first = status_mut(&mut view, 1);
        (first.held, first.recovering, first.last_term, first.last_index) = (true, false, 6, 60);
        down(&mut view, 2);
        assert_eq!(recoveries.plan(ms(0), &view), []);
        assert_eq!(recoveries.plan(2 * PATIENCE, &view), [], "node 2 may have what node 1 lost");
        topology_mut(&mut view).nodes[1].heartbeat_addr.clear();
        assert_matches!(recoveries.plan(2 * PATIENCE, &view)[..], [Step::Recover(_)]);
    }

    #[test]
    fn power_may_be_cut_again_during_a_recovery() {
        let (mut recoveries, mut view) = (Recoveries::default(), recovering(&[]));
        for node in 1..=2 {
            status_mut(&mut view, node).held = true;
        }
        assert_eq!(recoveries.plan(ms(0), &view), [recover(&[11, 12, 13], 48)]);
    }

    #[test]
    fn who_missed_a_recovery_takes_part_in_the_next_only_if_nothing_came_of_the_first() {
        // Node 1 comes late, and node 2, whose log was the best, is gone.
        let (mut recoveries, mut view) = (Recoveries::default(), recovering(&[11]));
        down(&mut view, 2);
        assert_eq!(recoveries.plan(ms(0), &view), []);
        assert_eq!(recoveries.plan(ms(10_000), &view), [recover(&[11, 13], 45)]);
        // Node 3 has an entry of a leader of the recovery.
        let third = status_mut(&mut view, 3);
        (third.last_term, third.last_index) = (6, 49);
        assert_eq!(recoveries.plan(ms(20_000), &view), [], "that needs node 2");
    }

    #[test]
    fn who_missed_a_recovery_is_replaced_once_the_shard_serves() {
        let (mut recoveries, mut view) = (Recoveries::default(), recovering(&[11]));
        let primary = status_mut(&mut view, 2);
        (primary.role, primary.serving) = (v1::RaftRole::Leader.into(), true);
        assert_eq!(recoveries.plan(ms(0), &view), []);
        let replace = Step::Replace { shard: ShardId(SHARD), raft_id: RaftId(11), node: NodeId(1) };
        assert_eq!(recoveries.plan(ms(3_000), &view), [replace]);
    }

    #[test]
    fn a_replica_that_was_put_back_makes_no_majority() {
        let mut view = cut(45, 48);
        status_mut(&mut view, 2).put_back = true;
        let mut recoveries = Recoveries::default();
        assert_eq!(recoveries.plan(ms(0), &view), [recover(&[11, 13], 45)]);
        verdict(&mut view, 1, Verdict::ObjectivelyDown { hard: true });
        status_mut(&mut view, 3).held = true;
        assert_eq!(recoveries.plan(2 * PATIENCE, &view), []);
    }

    #[test]
    fn nobody_is_left_out_whose_vote_the_best_log_will_need() {
        for (now, then, needed) in [
            (vec![12], vec![12, 13], true),
            (vec![11, 12], vec![12, 13], true),
            (vec![11, 12, 13], vec![12, 13], true),
            (vec![11, 12], vec![11, 12, 13], false),
        ] {
            let (mut recoveries, mut view) = (Recoveries::default(), cut(45, 48));
            let best = status_mut(&mut view, 2);
            best.membership.as_mut().unwrap().voters = now;
            best.pending_memberships = vec![v1::Membership { voters: then, ..Default::default() }];
            let mut without = view.clone();
            down(&mut without, 3);
            assert_eq!(recoveries.plan(ms(0), &without), []);
            assert_eq!(recoveries.plan(100 * PATIENCE, &without).is_empty(), needed);
            assert_eq!(recoveries.plan(100 * PATIENCE, &view), [recover(&[11, 12, 13], 48)]);
        }
    }

    #[test]
    fn nobody_is_left_out_before_the_replay_has_shown_who_votes() {
        let (mut recoveries, mut view) = (Recoveries::default(), cut(45, 48));
        status_mut(&mut view, 2).replays = true;
        assert_eq!(
            recoveries.plan(ms(0), &view),
            [],
            "node 3 has kept its power, and may have everything"
        );
        status_mut(&mut view, 3).held = true;
        assert_eq!(recoveries.plan(ms(0), &view), [recover(&[11, 12, 13], 48)]);
        down(&mut view, 3);
        assert_eq!(recoveries.plan(PATIENCE, &view), []);
        status_mut(&mut view, 2).replays = false;
        assert_eq!(recoveries.plan(PATIENCE, &view), [recover(&[11, 12], 48)]);
    }

    #[test]
    fn an_outgoing_voter_with_the_best_log_is_left_to_be_elected() {
        let mut view = recovering(&[]);
        let members = status_mut(&mut view, 2).membership.as_mut().unwrap();
        (members.voters, members.voters_outgoing) = (vec![11, 13], vec![11, 12]);
        assert_eq!(Recoveries::default().plan(ms(0), &view), []);
    }

    #[test]
    fn the_floor_is_lowered_if_the_best_log_turns_out_to_be_a_removed_voters() {
        let mut view = recovering(&[]);
        status_mut(&mut view, 2).membership.as_mut().unwrap().voters = vec![11, 13];
        let mut recoveries = Recoveries::default();
        recoveries.plan(ms(0), &view);
        let steps = recoveries.plan(PATIENCE, &view);
        assert_matches!(steps[..], [Step::Recover(RecoverShard { floor_index: 45, .. })]);
    }
}
