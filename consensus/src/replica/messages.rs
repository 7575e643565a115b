//! What a replica does with the messages of other members, and when it may vote or stand for election.

use super::Replica;
use crate::convert::message_from_wire;
use crate::error::{CampaignError, StepError};
use crate::lease;
use holdfast_proto::ids::{LogIndex, RaftId};
use holdfast_proto::v1;
use raft::eraftpb::{Message, MessageType};
use raft::{INVALID_ID, StateRole};
use std::time::Duration;

impl Replica {
    /// A message from another member. Errors but for [`StepError::is_final`] ones mean that it was
    /// dropped and need no action.
    pub fn step(&mut self, now: Duration, message: v1::RaftMessage) -> Result<(), StepError> {
        if self.stopped {
            return Err(StepError::Stopped);
        }
        if self.held || message.recovery != self.recovery.number {
            return Err(StepError::OtherRecovery);
        }
        if self.is_replaying() {
            self.pump();
            if self.is_replaying() {
                return Err(StepError::Replaying);
            }
        }
        if message.asks_again {
            self.long_appends.retain(|((to, _), _)| *to != message.from);
        }
        let message = message_from_wire(message)?;
        if message.to != self.cfg.raft_id.0 {
            return Err(StepError::Invalid("for another replica"));
        }
        if message.from == INVALID_ID || message.from == self.cfg.raft_id.0 || message.term == 0 {
            return Err(StepError::Invalid("no sender or no term"));
        }
        let (kind, from, term) = (message.get_msg_type(), message.from, message.term);
        match kind {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                if !self.may_vote(now, &message) {
                    return Ok(());
                }
            }
            MessageType::MsgHeartbeat => {
                self.check_not_amnesiac(&message)?;
                self.promise(now, &message);
            }
            // As if it were lost: the leader sends it again.
            MessageType::MsgAppend if !message.entries.is_empty() && self.is_written_slowly() => {
                return Err(StepError::Invalid("too much waits for the disk"));
            }
            MessageType::MsgAppend if self.is_recovering() || self.cfg.yields_to_leader => {
                if let Some(index) = self.contradiction(&message) {
                    self.stopped = true;
                    return Err(StepError::Contradicted(index));
                }
            }
            MessageType::MsgAppendResponse
                if message.index > self.raw.raft.raft_log.last_index() =>
            {
                return Err(StepError::Invalid("acknowledges what was never sent"));
            }
            MessageType::MsgAppendResponse if message.reject => {
                self.long_appends.retain(|(sent, _)| *sent != (from, message.index));
            }
            MessageType::MsgTimeoutNow
                if self.is_below_floor(self.log_end()) || self.is_late(&message) =>
            {
                return Ok(());
            }
            // A campaign with writes outstanding could win before they are persisted.
            MessageType::MsgTimeoutNow if !self.in_flight.is_empty() => {
                self.hand_over_order = Some(message);
                return Ok(());
            }
            MessageType::MsgAppend
            | MessageType::MsgAppendResponse
            | MessageType::MsgHeartbeatResponse
            | MessageType::MsgRequestVoteResponse
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgTimeoutNow => {}
            MessageType::MsgSnapshot => return self.step_snapshot(now, message),
            // Local kinds, and those by which followers would forward proposals and reads.
            _ => return Err(StepError::Invalid("not accepted from the network")),
        }
        if kind == MessageType::MsgTimeoutNow {
            self.pump();
        }
        let index = message.index;
        // It would be read from the disk only to be thrown away, and keep other groups from reading.
        let is_repetition =
            kind == MessageType::MsgHeartbeatResponse && self.is_probe_under_way(from);
        self.raw.store().refuse_reads_to_send(is_repetition);
        let stepped = self.step_raft(message);
        self.raw.store().refuse_reads_to_send(false);
        stepped?;
        if matches!(kind, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote) {
            self.fit_refusal(from, index);
        }
        self.note_leader(now, kind, from, term);
        self.after_step();
        Ok(())
    }

    pub(crate) fn step_raft(&mut self, message: Message) -> Result<(), StepError> {
        let from = RaftId(message.from);
        match self.raw.step(message) {
            Ok(()) => Ok(()),
            Err(raft::Error::StepPeerNotFound) => Err(StepError::UnknownPeer(from)),
            Err(_) => Err(StepError::Invalid("refused by raft")),
        }
    }

    pub(crate) fn note_leader(&mut self, now: Duration, kind: MessageType, from: u64, term: u64) {
        let leads = matches!(
            kind,
            MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot
        );
        if leads && term == self.raw.raft.term && self.raw.raft.leader_id == from {
            self.heard_leader = self.heard_leader.max(Some(now));
        }
    }

    /// The answer to a heartbeat with a context confirms a lease.
    fn promise(&mut self, now: Duration, heartbeat: &Message) {
        if !heartbeat.context.is_empty() && heartbeat.term >= self.raw.raft.term {
            let asked = lease::asked(&heartbeat.context).unwrap_or(self.cfg.lease);
            self.promised_until =
                self.promised_until.max(now + self.cfg.promise(asked.min(self.cfg.lease)));
        }
    }

    /// Raft would abort the process when a leader commits beyond our log. It can only happen if we
    /// lost entries that we had acknowledged.
    fn check_not_amnesiac(&mut self, heartbeat: &Message) -> Result<(), StepError> {
        let last = self.raw.raft.raft_log.last_index();
        if heartbeat.term < self.raw.raft.term || heartbeat.commit <= last {
            return Ok(());
        }
        self.stopped = true;
        Err(StepError::Amnesia { commit: LogIndex(heartbeat.commit), last: LogIndex(last) })
    }

    /// Until the vote refusal window closes, a leader may hold a lease that this replica confirmed.
    /// The only exception is the election of a planned hand-over: its leader gave the lease up
    /// before it began, for as long as that election can be won.
    fn may_vote(&self, now: Duration, request: &Message) -> bool {
        let hand_over = request.get_msg_type() == MessageType::MsgRequestVote
            && request.context == raft::CAMPAIGN_TRANSFER;
        let heard = !hand_over && self.vote_refused_for(now).is_some();
        !heard && !self.is_below_floor((request.log_term, request.index))
    }

    /// Term and index of the last entry.
    pub(crate) fn log_end(&self) -> (u64, u64) {
        let log = &self.raw.raft.raft_log;
        (log.last_term(), log.last_index())
    }

    /// How much longer votes are refused.
    pub(super) fn vote_refused_for(&self, now: Duration) -> Option<Duration> {
        let loyal_until =
            self.heard_leader.map_or(Duration::ZERO, |at| at + self.cfg.vote_refusal());
        let until = loyal_until.max(self.promised_until);
        (now < until).then(|| until - now)
    }

    pub(super) fn may_campaign(&self, now: Duration) -> Result<(), CampaignError> {
        if self.stopped {
            return Err(CampaignError::Stopped);
        }
        if self.held {
            return Err(CampaignError::Held);
        }
        if self.is_replaying() {
            return Err(CampaignError::Replaying);
        }
        if self.is_below_floor(self.log_end()) {
            return Err(CampaignError::BelowFloor);
        }
        if !self.raw.raft.promotable() {
            return Err(CampaignError::NotVoter);
        }
        if let Some(retry_after) = self.vote_refused_for(now)
            && !self.is_alone()
        {
            return Err(CampaignError::Veto { retry_after });
        }
        // Raft asserts that a winner's log is persisted, and a disk that stalls should not lead.
        if !self.in_flight.is_empty() {
            return Err(CampaignError::WritesOutstanding);
        }
        // Those of the voters are: to begin anew would throw their votes away.
        let (at, took) = self.vote_written;
        if self.raw.raft.state == StateRole::Candidate && now < at + 3 * took {
            return Err(CampaignError::WritesOutstanding);
        }
        Ok(())
    }
}
