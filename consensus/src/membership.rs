//! Membership changes: what may be asked for, as which Raft entry it is proposed, and which ones are pending.

use holdfast_proto::ids::RaftId;
use holdfast_proto::v1;
use raft::eraftpb::{ConfChangeType, ConfChangeV2, EntryType};
use raft::{GetEntriesContext, Storage};

use crate::convert::{decode_change, single_change};
use crate::error::ChangeError;
use crate::replica::Replica;
use crate::state::Entry;

/// A change of a group's membership. With more than one element it goes through a joint state,
/// which the leader leaves by itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipChange {
    /// New voters; a learner among them is promoted.
    pub add_voters: Vec<RaftId>,
    /// New learners.
    pub add_learners: Vec<RaftId>,
    /// Members to remove, voters or learners.
    pub remove: Vec<RaftId>,
}

/// The Raft entry for a change of `current`, proposed by the leader `own`.
pub(crate) fn plan(
    current: &v1::Membership,
    own: RaftId,
    change: &MembershipChange,
) -> Result<ConfChangeV2, ChangeError> {
    if !current.voters_outgoing.is_empty() {
        return Err(ChangeError::Joint);
    }
    if change.remove.contains(&own) || change.add_learners.contains(&own) {
        return Err(ChangeError::RemovesLeader);
    }
    let mut all: Vec<u64> = Vec::new();
    let lists = [&change.add_voters, &change.add_learners, &change.remove];
    for id in lists.into_iter().flatten() {
        if id.0 == 0 || all.contains(&id.0) {
            return Err(ChangeError::Invalid("an id is 0 or named twice"));
        }
        all.push(id.0);
    }
    let mut singles = Vec::new();
    for id in &change.add_voters {
        if !current.voters.contains(&id.0) {
            singles.push(single_change(ConfChangeType::AddNode, id.0));
        }
    }
    for id in &change.add_learners {
        if current.voters.contains(&id.0) {
            return Err(ChangeError::Invalid("a voter cannot become a learner"));
        }
        if !current.learners.contains(&id.0) {
            singles.push(single_change(ConfChangeType::AddLearnerNode, id.0));
        }
    }
    for id in &change.remove {
        if current.voters.contains(&id.0) || current.learners.contains(&id.0) {
            singles.push(single_change(ConfChangeType::RemoveNode, id.0));
        }
    }
    if singles.is_empty() {
        return Err(ChangeError::Nothing);
    }
    let mut entry = ConfChangeV2::default();
    entry.set_changes(singles.into());
    Ok(entry)
}

fn is_change(entry: &&Entry) -> bool {
    entry.get_entry_type() != EntryType::EntryNormal
}

impl Replica {
    /// At the start: finds the changes in the part of the log that is not known to be committed.
    pub(crate) fn find_pending_changes(&mut self) -> raft::Result<()> {
        let log = &self.raw.raft.raft_log;
        let (mut next, end) = (log.committed + 1, log.last_index() + 1);
        while next < end {
            let (most, context) =
                (self.cfg.max_committed_size_per_ready, GetEntriesContext::empty(false));
            let entries = self.raw.store().entries(next, end, most, context)?;
            next = entries.last().map_or(end, |entry| entry.index + 1);
            self.note_changes(&entries);
        }
        Ok(())
    }

    /// These entries are the end of the log from now on.
    pub(crate) fn note_changes(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        let pending = self.handed_over + 1..first.index;
        self.changes.retain(|entry| pending.contains(&entry.index));
        self.changes.extend(entries.iter().filter(is_change).cloned());
    }

    /// The voters after each change that is in the log and not applied yet. Whoever leads with this log commits
    /// them, and then needs a majority of those.
    pub(crate) fn pending_memberships(&self) -> Vec<v1::Membership> {
        if self.is_replaying() {
            return Vec::new();
        }
        let handed_over =
            self.memberships.iter().filter(|(index, _)| *index > self.members_index());
        let mut pending: Vec<_> = handed_over.map(|(_, members)| members.clone()).collect();
        let taken = self.backlog.back().map_or(self.handed_over, |entry| entry.index);
        let later = self.changes.iter().filter(|entry| entry.index > taken);
        let entries = self.backlog.iter().filter(is_change).chain(later);
        for entry in entries.filter(|entry| entry.index > self.cfg.refounded_at.0) {
            let mut voters = pending.last().cloned().unwrap_or_else(|| self.membership()).voters;
            for single in decode_change(&entry.data).unwrap_or_default().get_changes() {
                voters.retain(|id| *id != single.node_id);
                if single.get_change_type() == ConfChangeType::AddNode {
                    voters.push(single.node_id);
                }
            }
            pending.push(v1::Membership { voters, ..Default::default() });
        }
        pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    fn members(voters: &[u64], learners: &[u64]) -> v1::Membership {
        v1::Membership {
            voters: voters.to_vec(),
            learners: learners.to_vec(),
            ..Default::default()
        }
    }

    #[test]
    fn refuses_what_cannot_be_applied() {
        let current = members(&[1, 2, 3], &[4]);
        let own = RaftId(1);
        let change = |voters: &[u64], learners: &[u64], remove: &[u64]| {
            let ids = |list: &[u64]| list.iter().map(|id| RaftId(*id)).collect();
            plan(
                &current,
                own,
                &MembershipChange {
                    add_voters: ids(voters),
                    add_learners: ids(learners),
                    remove: ids(remove),
                },
            )
        };
        assert_eq!(change(&[], &[], &[1]), Err(ChangeError::RemovesLeader));
        assert_eq!(change(&[2], &[], &[]), Err(ChangeError::Nothing));
        assert_matches!(change(&[5], &[], &[5]), Err(ChangeError::Invalid(_)));
        assert_matches!(change(&[], &[2], &[]), Err(ChangeError::Invalid(_)));
        assert_eq!(change(&[4], &[5], &[2]).unwrap().get_changes().len(), 3);
    }
}
