//! What a replica does on an order: elections, hand-overs, changes of the membership.

use super::{Replica, TRANSFER_LAG_MAX, Transfer};
use crate::error::{CampaignError, ChangeError, ForgetError, ProposeError, TransferError};
use crate::membership::{self, MembershipChange};
use crate::state::Entry;
use holdfast_proto::ids::{LogIndex, RaftId, Term};
use raft::eraftpb::{ConfChangeV2, EntryType, Message};
use raft::{INVALID_ID, StateRole};
use std::time::Duration;

impl Replica {
    /// Obeys the sentinels' order to forget a leader that they take for dead, so that this replica
    /// can vote before its election timeout. Refused while the leader may hold a lease.
    pub fn forget_leader(
        &mut self,
        now: Duration,
        term: Term,
        leader: RaftId,
    ) -> Result<(), ForgetError> {
        let raft = &self.raw.raft;
        if raft.state == StateRole::Leader {
            return Err(ForgetError::Leading);
        }
        let known = RaftId(raft.leader_id);
        if raft.term != term.0 || (known != leader && known.0 != INVALID_ID) {
            return Err(ForgetError::Mismatch { term: Term(raft.term), leader: known });
        }
        if let Some(retry_after) = self.vote_refused_for(now) {
            return Err(ForgetError::Veto { retry_after });
        }
        self.raw.raft.leader_id = INVALID_ID;
        self.after_step();
        Ok(())
    }

    /// The process of this leader is said to have ended: of the refusal of votes only that is left which its lease
    /// needs. If it lives after all, that costs an election at most.
    pub fn leader_is_gone(&mut self, term: Term, leader: RaftId) {
        if (self.raw.raft.term, self.raw.raft.leader_id) == (term.0, leader.0) {
            self.heard_leader = None;
        }
    }

    /// Starts an election with pre-vote. Voters that still remember a leader ignore it: see
    /// [`Replica::forget_leader`].
    pub fn campaign(&mut self, now: Duration) -> Result<(), CampaignError> {
        if self.raw.raft.state == StateRole::Leader {
            return Err(CampaignError::Leading);
        }
        self.pump();
        self.may_campaign(now)?;
        let before = self.raw.raft.term;
        let _ = self.raw.campaign();
        let started = self.raw.raft.state != StateRole::Follower || self.raw.raft.term != before;
        self.raw.raft.election_elapsed = 0;
        self.draw_election_timeout();
        self.after_step();
        if started { Ok(()) } else { Err(CampaignError::MembershipPending) }
    }

    /// Hands leadership to `to`. Refuses proposals until it happened or was aborted after
    /// `cfg.transfer_timeout`; the lease ends now (see `lease.rs`).
    pub fn transfer_leader(&mut self, now: Duration, to: RaftId) -> Result<(), TransferError> {
        if self.stopped || self.raw.raft.state != StateRole::Leader {
            return Err(TransferError::NotLeader);
        }
        if to == self.cfg.raft_id {
            return Err(TransferError::Itself);
        }
        if self.transfer.is_some() {
            return Err(TransferError::InProgress);
        }
        if self.raw.raft.has_pending_conf() {
            return Err(TransferError::MembershipPending);
        }
        let target = self.progress().into_iter().find(|p| p.raft_id == to);
        let Some(target) = target.filter(|p| p.voter) else {
            return Err(TransferError::NotVoter(to));
        };
        let why = if !target.active {
            "not heard recently"
        } else if target.snapshot {
            "needs a snapshot"
        } else if target.matched.0 + TRANSFER_LAG_MAX < self.raw.raft.raft_log.last_index() {
            "too far behind"
        } else {
            ""
        };
        if !why.is_empty() {
            return Err(TransferError::NotReady { to, why });
        }
        self.rounds.bar(Term(self.raw.raft.term), LogIndex(self.log_end().1));
        self.transfer = Some(Transfer { to, abort_at: now + self.transfer_timeout(now) });
        self.raw.transfer_leader(to.0);
        self.after_step();
        Ok(())
    }

    /// On slow disks the target's vote takes longer, and comes to depose a leader that has gone on. So where its own
    /// was slow, or a hand-over has timed out, the next has nearly all the time that raft gives it.
    fn transfer_timeout(&self, now: Duration) -> Duration {
        const REMEMBERED: Duration = Duration::from_secs(60);
        let longest = self.cfg.tick * self.cfg.election_ticks.saturating_sub(1) as u32;
        let failed = self.transfer_failed_at.is_some_and(|at| now < at + REMEMBERED);
        if failed || 2 * self.vote_written.1 >= self.cfg.transfer_timeout {
            self.cfg.transfer_timeout.max(longest)
        } else {
            self.cfg.transfer_timeout
        }
    }

    /// What an order to take over says of the log's end; the lease is barred for as long as it could be obeyed.
    pub(crate) fn order_leaves(&mut self) -> LogIndex {
        let end = LogIndex(self.log_end().1);
        self.rounds.bar(Term(self.raw.raft.term), end);
        end
    }

    /// The leader has gone on since it gave this order.
    pub(super) fn is_late(&self, order: &Message) -> bool {
        self.log_end().1 > order.index
    }

    /// After a hand-over that failed. If nobody writes, an empty entry makes its orders late.
    pub(super) fn regain_lease(&mut self) {
        let barred = self.rounds.barred_up_to(Term(self.raw.raft.term));
        let Some(end) = barred.filter(|_| self.transfer.is_none()) else { return };
        if self.raw.raft.raft_log.committed > end.0 {
            self.rounds.lift_bar();
        } else if self.log_end().1 == end.0
            && self.serving
            && self.in_flight.is_empty()
            && !self.keeps_next_index
        {
            // The next tick tries again.
            let _ = self.propose_entry(Entry::default());
        }
    }

    /// Proposes an entry without data: who applies it can store.
    pub fn propose_nothing(&mut self) -> Result<(), ProposeError> {
        self.check_leads()?;
        if !self.serving || self.raw.raft.has_pending_conf() {
            return Err(ProposeError::Busy);
        }
        self.propose_entry(Entry::default()).map(drop)
    }

    /// Proposes a membership change: its place. It took effect if a membership entry is committed
    /// at that very (term, index).
    pub fn change_membership(
        &mut self,
        _now: Duration,
        change: &MembershipChange,
    ) -> Result<(Term, LogIndex), ChangeError> {
        self.check_leads().map_err(|e| match e {
            ProposeError::NotLeader { term, leader } => ChangeError::NotLeader { term, leader },
            _ => ChangeError::Busy,
        })?;
        let entry = membership::plan(&self.membership(), self.cfg.raft_id, change)?;
        self.propose_change(&entry)
    }

    fn propose_change(&mut self, change: &ConfChangeV2) -> Result<(Term, LogIndex), ChangeError> {
        if self.raw.raft.has_pending_conf() {
            return Err(ChangeError::Pending);
        }
        let mut entry = Entry::default();
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        entry.data =
            protobuf::Message::write_to_bytes(change).expect("a change is a few integers").into();
        let place = self.propose_entry(entry).map_err(|_| ChangeError::Busy)?;
        // Raft replaces a change it does not like by an empty entry and says nothing.
        let kept = self.raw.raft.raft_log.unstable_entries().last();
        match kept {
            Some(e) if e.get_entry_type() == EntryType::EntryConfChangeV2 => Ok(place),
            _ => Err(ChangeError::Pending),
        }
    }

    /// Raft may never leave a joint state by itself if the leader changed before the entry that
    /// enters it was applied.
    pub(super) fn leave_joint(&mut self) {
        let joint = !self.membership().voters_outgoing.is_empty();
        if joint && !self.raw.raft.has_pending_conf() && self.transfer.is_none() {
            let _ = self.propose_change(&ConfChangeV2::default());
        }
    }
}
