//! How a member whose data folder is new comes into the group, and how one learns that it is out.
//!
//! A member that does not vote, hears no leader, or leads and misses another one, tells the others each second who it is. The leader lets
//! it in, one change at a time: it adds a learner, waits until that has caught up, then has it vote and
//! removes its former self in a single joint change. Nothing is remembered: the next leader goes on from the membership.
//!
//! A member that the leader's file does not list any more is removed: it would be a vote that nobody knows to be missing.

use std::time::Duration;

use holdfast_consensus::{MembershipChange, PeerProgress, Replica};
use holdfast_proto::ids::{RaftId, SentinelId};
use holdfast_proto::v1;

use super::bootstrap::sentinel_of;

const ASK_EVERY: Duration = Duration::from_secs(1);
/// A learner has caught up when at most this many entries are missing.
const LAG_ENTRIES_MAX: u64 = 64;
/// While the sentinels restart with new files, one with a former file may lead for a moment.
const UNLISTED_FOR: Duration = Duration::from_secs(10);

/// One per member.
#[derive(Debug)]
pub(super) struct Admission {
    ask_at: Duration,
    listed: Vec<SentinelId>,
    /// Since when this one has led a group with others.
    unlisted_since: Option<Duration>,
}

impl Admission {
    pub(super) fn new(now: Duration, listed: Vec<SentinelId>) -> Self {
        Self { ask_at: now, listed, unlisted_since: None }
    }

    pub(super) fn lists(&self, sentinel: SentinelId) -> bool {
        self.listed.contains(&sentinel)
    }

    /// Of a leader, with each tick.
    pub(super) fn remove_unlisted(&mut self, now: Duration, replica: &mut Replica) {
        let mut members = if replica.is_serving() { replica.progress() } else { Vec::new() };
        let unlisted = members.iter().position(|member| !self.lists(sentinel_of(member.raft_id)));
        self.unlisted_since = unlisted.map(|_| self.unlisted_since.unwrap_or(now));
        let Some((at, since)) = unlisted.zip(self.unlisted_since) else { return };
        let remove = vec![members.swap_remove(at).raft_id];
        members.retain(|member| member.voter);
        let own = replica.config().raft_id;
        let heard = members.iter().filter(|member| member.active || member.raft_id == own).count();
        if now >= since + UNLISTED_FOR && heard > members.len() / 2 {
            change_membership(now, replica, &MembershipChange { remove, ..Default::default() });
        }
    }

    /// Whether it is time to tell the others who this member is; `settled` if there is no need.
    pub(super) fn asks(&mut self, now: Duration, settled: bool) -> bool {
        let due = !settled && now >= self.ask_at;
        if due {
            self.ask_at = now + ASK_EVERY;
        }
        due
    }

    /// The leader's answer to `other`; takes the next step of letting it in.
    pub(super) fn answer(
        now: Duration,
        replica: &mut Replica,
        other: &v1::SentinelIntroduction,
        mut answer: v1::SentinelIntroduction,
    ) -> v1::SentinelIntroduction {
        if other.standing() != v1::SentinelStanding::Member {
            return answer;
        }
        let id = RaftId(other.raft_id);
        let members = replica.progress();
        let known = members.iter().find(|member| member.raft_id == id);
        let committed = replica.status().commit_index;
        answer.you_stored = known.map_or(0, |known| known.matched.0.min(committed));
        if known.is_none() && other.last_index > 0 {
            answer.you_are_removed = true;
        } else if known.is_none_or(|known| !known.voter) {
            let step = next_step(id, known, &members, replica.status().last_index);
            answer.refusal = match step {
                Ok(Some(change)) => change_membership(now, replica, &change),
                Ok(None) => String::new(),
                Err(refusal) => refusal,
            };
        }
        answer
    }

    /// Why this member must give its data up, by what another one says.
    pub(super) fn judge(
        own: &v1::ReplicaStatus,
        other: &v1::SentinelIntroduction,
    ) -> Option<String> {
        if ![0, own.raft_id].contains(&other.you) {
            return None;
        }
        if other.you_are_removed && other.term >= own.term {
            return Some("another data directory has replaced it in the group".to_owned());
        }
        (other.you_stored > own.last_index).then(|| {
            let (last, stored) = (own.last_index, other.you_stored);
            format!("its log ends at entry {last}, and it had acknowledged entry {stored}")
        })
    }
}

fn next_step(
    id: RaftId,
    known: Option<&PeerProgress>,
    members: &[PeerProgress],
    last_index: u64,
) -> Result<Option<MembershipChange>, String> {
    let sentinel = sentinel_of(id);
    let former = members.iter().filter(|m| m.raft_id != id && sentinel_of(m.raft_id) == sentinel);
    if former.clone().any(|member| member.voter && member.active) {
        return Err(format!(
            "another process is sentinel {sentinel:#}, with another data directory: is its configuration used twice?"
        ));
    }
    Ok(match known {
        None => {
            let stray = former.filter(|member| !member.voter).map(|member| member.raft_id);
            let (add_learners, remove) = (vec![id], stray.collect());
            Some(MembershipChange { add_learners, remove, ..Default::default() })
        }
        Some(learner) => {
            let caught_up = learner.active
                && !learner.snapshot
                && learner.matched.0 > 0
                && learner.matched.0 + LAG_ENTRIES_MAX >= last_index;
            let (add_voters, remove) = (vec![id], former.map(|member| member.raft_id).collect());
            caught_up.then_some(MembershipChange { add_voters, remove, ..Default::default() })
        }
    })
}

/// Empty if it is on its way.
fn change_membership(now: Duration, replica: &mut Replica, change: &MembershipChange) -> String {
    match replica.change_membership(now, change) {
        Ok(_) => {
            let MembershipChange { add_voters: votes, add_learners: learns, remove } = change;
            tracing::info!(?votes, ?learns, ?remove, "the sentinels' group changes");
            String::new()
        }
        Err(error) => format!("the others to let it in: {error}"),
    }
}
