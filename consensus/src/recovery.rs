//! Going on after a majority lost what it had acknowledged.
//!
//! Where entries are acknowledged before they are synced, a power cut can take committed entries from
//! a majority at once. A replica that it hit must not vote: it could vote a leader in that lacks an
//! entry which others still have. So it is opened *held* and takes part in nothing. If the others are a
//! majority, it is replaced. If not, whoever sees them all (the sentinels) declares a *recovery*: the
//! next number, the replicas that take part (a majority, and all that can be reached), and the end of
//! the best log among theirs, the *floor*.
//!
//! - Replicas of different recoveries do not hear each other. Nothing is committed under a new number
//!   before a majority has left the old one, and whoever missed the recovery can do no harm, whatever
//!   its log says; once the group serves it is replaced.
//! - Until the recovery is over only a log that reaches the floor may lead. So the best one wins. If it
//!   disappears, another recovery has to be declared; whoever missed the first may take part if nobody
//!   has an entry beyond its floor, as then nothing was committed under it.
//! - The recovery is over for a replica when it knows an entry with the recovery's number to be
//!   committed. The leader puts that entry into the log before anything else, and serves after it.
//!
//! Nobody who takes part knows of a committed entry that the best log lacks. What commits an entry is
//! an entry of the leader's own term on a majority, and the first one of each term is synced before it
//! is acknowledged, in every mode. So among those who take part somebody's log still ends in that term
//! or a later one, and the best log has all that was committed before. (Without that sync an old
//! leader's uncommitted tail could beat it: Raft, figure 8.) The floor comes from what replicas said a
//! moment ago, though. One that has learnt of more since (it had not read its messages, or the sentinels cannot
//! reach its leader) is the first that they ask to lead. If another wins all the same, it stops when that one
//! contradicts it, and is replaced.

use std::time::Duration;

use bytes::Bytes;
use holdfast_proto::ids::{LogIndex, Term};
use raft::eraftpb::{Message, MessageType};
use raft::{INVALID_ID, StateRole};

use crate::error::ProposeError;
use crate::replica::Replica;
use crate::state::{Entry, Recovery};

impl Replica {
    /// Takes part in a recovery from now on. Does nothing if this replica is part of it already, or was put back.
    pub fn recover(&mut self, _now: Duration, recovery: Recovery) {
        if self.is_stopped() || self.cfg.put_back || recovery.number <= self.recovery.number {
            return;
        }
        // What raft still has to say is for those that it has talked to.
        self.pump();
        tracing::info!(shard = %self.cfg.shard, raft_id = %self.cfg.raft_id, number = recovery.number, held = self.held, "recovery begins");
        self.recovery = recovery;
        self.held = false;
        // The log may go on from before what was offered.
        (self.incoming, self.offered) = (None, 0);
        self.hand_over_order = None;
        // No leadership outlives it, and nobody is left to whom anything was promised.
        let term = self.raw.raft.term;
        self.raw.raft.become_follower(term, INVALID_ID);
        for write in &mut self.in_flight {
            write.forget_promises();
        }
        let mut write = self.new_write();
        write.recovery = Some(recovery);
        write.hard_state = Some(self.hard_state());
        write.sync = true;
        self.push_write(write, 0, Vec::new(), None);
        self.after_step();
    }

    /// The number of the recovery whose entry this leader is to propose, with
    /// [`Replica::propose_recovery`]; everything older is applied.
    pub fn wants_recovery(&self) -> Option<u64> {
        let leads = self.raw.raft.state == StateRole::Leader;
        let due = leads && !self.recovery_proposed && self.applied >= self.term_start;
        (due && self.is_recovering()).then_some(self.recovery.number)
    }

    /// The recovery is that of a group which an operator founded anew from this replica's data.
    pub fn is_refounded(&self) -> bool {
        let refounded_at = self.cfg.refounded_at;
        refounded_at > LogIndex(0) && self.recovery.floor.1 == refounded_at
    }

    /// Appends the entry that ends the recovery. This leader serves once it is applied.
    pub fn propose_recovery(
        &mut self,
        _now: Duration,
        data: Bytes,
    ) -> Result<(Term, LogIndex), ProposeError> {
        assert!(self.wants_recovery().is_some(), "no recovery waits for its entry");
        let mut entry = Entry::default();
        entry.data = data;
        entry.context = Bytes::copy_from_slice(&self.recovery.number.to_be_bytes());
        let place = self.propose_entry(entry)?;
        self.recovery_proposed = true;
        self.term_start = place.1.0;
        Ok(place)
    }

    /// The entry of its recovery is not known to be committed.
    pub(crate) fn is_recovering(&self) -> bool {
        self.recovered() < self.recovery.number
    }

    /// The last recovery whose entry was handed over.
    pub(crate) fn recovered(&self) -> u64 {
        self.recoveries.back().map_or(0, |(_, number)| *number)
    }

    /// The same as of an earlier index.
    pub(crate) fn recovered_at(&self, index: u64) -> u64 {
        let place = self.recoveries.partition_point(|(from, _)| *from <= index);
        place.checked_sub(1).map_or(0, |place| self.recoveries[place].1)
    }

    /// A committed entry: does it end a recovery?
    pub(crate) fn note_recovery(&mut self, entry: &Entry) {
        let Ok(number) = <[u8; 8]>::try_from(&*entry.context) else { return };
        let number = u64::from_be_bytes(number);
        if number > self.recovered() {
            self.recoveries.push_back((entry.index, number));
        }
    }

    /// Where a leader's log differs from what is committed here. Raft takes that for impossible: it would acknowledge
    /// entries that it does not have, and refuse all later ones for ever.
    pub(crate) fn contradiction(&self, append: &Message) -> Option<LogIndex> {
        let log = &self.raw.raft.raft_log;
        let entries = append.entries.iter().map(|entry| (entry.index, entry.term));
        let places = std::iter::once((append.index, append.log_term)).chain(entries);
        let (index, term) = places.take_while(|(index, _)| *index <= log.committed).last()?;
        // Term 0: it is not in the log any more.
        let differs = log.term(index).is_ok_and(|own| own != 0 && own != term);
        (differs && append.term >= self.raw.raft.term).then_some(LogIndex(index))
    }

    /// A refusal of a vote names a committed entry, from which a candidate learns of changes of the members: such as
    /// that this replica, whose log is longer, was removed. After a loss of power the candidate may lack the last
    /// committed one, and would ask for ever; so one is named that its log reaches.
    pub(crate) fn fit_refusal(&mut self, candidate: u64, last_index: u64) {
        use MessageType::{MsgRequestPreVoteResponse, MsgRequestVoteResponse};
        let raft = &mut self.raw.raft;
        if last_index < raft.raft_log.committed
            && let Ok(term @ 1..) = raft.raft_log.term(last_index)
            && let Some(refusal) = raft.msgs.last_mut().filter(|it| it.reject && it.to == candidate)
            && matches!(refusal.get_msg_type(), MsgRequestVoteResponse | MsgRequestPreVoteResponse)
        {
            (refusal.commit, refusal.commit_term) = (last_index, term);
        }
    }

    /// A log with this end may not lead yet.
    pub(crate) fn is_below_floor(&self, end: (u64, u64)) -> bool {
        let (term, index) = self.recovery.floor;
        self.is_recovering() && end < (term.0, index.0)
    }
}
