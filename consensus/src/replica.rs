//! The core: one replica, driven by its shell.
//!
//! The shell calls the verbs (`tick`, `step`, `propose`, …) with the monotonic time, then
//! [`Replica::ready`] once per turn and does what [`Outputs`] says. Nothing here blocks, except
//! that entries which a lagging follower needs are read through [`LogReader`].
//!
//! **Time.** `now` must have been read *after* the message was taken from its queue and *before*
//! anything in the outputs is sent. With an older `now` for a received heartbeat, the promise not
//! to vote would end before the lease that the heartbeat's answer confirms.

mod messages;
mod orders;

use holdfast_proto::rng::Rng;
use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use holdfast_proto::ids::{LogIndex, RaftId, Term};
use holdfast_proto::v1;
use raft::eraftpb::{Message, MessageType};
use raft::{INVALID_ID, ProgressState, RawNode, StateRole};

use crate::config::ReplicaConfig;
use crate::convert::membership_to_wire;
use crate::effects::{InFlight, QUIET_TICKS};
use crate::error::{OpenError, ProposeError, TransferError};
use crate::lease::Rounds;
use crate::log::LogReader;
use crate::output::{Outputs, Role, RoleChange};
use crate::replay::Replay;
use crate::snapshot::Incoming;
use crate::state::{Entry, HardState, Recovery, StoredState};
use crate::storage::GroupStorage;

/// A hand-over waits until the target misses at most this many entries.
const TRANSFER_LAG_MAX: u64 = 1024;

/// A disk hangs when it has stalled for this many times `disk_stall`.
const HANG_FACTOR: u32 = 3;
/// A slow disk. One that is given a value of some hundred megabytes is busy, not stalled, and another leader's would
/// be as well.
const DISK_BYTES_PER_S: u64 = 64 << 20;

/// Ticks between the campaigns of the first voter of a new group.
const FOUNDING_TICKS: u32 = 3;

/// One member of one Raft group.
pub struct Replica {
    pub(crate) cfg: ReplicaConfig,
    pub(crate) raw: RawNode<GroupStorage>,
    rng: Rng,
    /// Gathered until the next `ready`.
    pub(crate) out: Outputs,

    pub(crate) last_tick: Duration,
    /// The end of the log, and for how many ticks it has been there.
    pub(crate) quiet: (u64, u32),
    pub(crate) lease_wanted: bool,
    /// When the current leader was last heard, or the start; `None` in the first run of a replica, and when that
    /// leader is said to be gone.
    pub(crate) heard_leader: Option<Duration>,
    /// Until then a leader may hold a lease that this replica confirmed.
    promised_until: Duration,
    pub(crate) seen: RoleChange,
    /// The leader of `seen.term`, once known. Two different ones would be a broken election.
    leader_of_term: RaftId,
    /// The election timeout in force, in ticks.
    election_timeout: usize,

    /// First entry of this leader's own term, or the later one that ends a recovery: it serves when
    /// that is applied.
    pub(crate) term_start: u64,
    serving: bool,
    transfer: Option<Transfer>,
    pub(crate) rounds: Rounds,

    pub(crate) write_number: u64,
    pub(crate) in_flight: VecDeque<InFlight>,
    /// The hard state that is stored.
    pub(crate) durable: HardState,
    /// The commit index that is synced, whatever the persistence mode.
    pub(crate) synced_commit: LogIndex,
    /// The hard state in the newest write.
    pub(crate) written: HardState,

    /// Committed entries not handed over yet: a membership change waits until its commit is durable.
    pub(crate) backlog: VecDeque<Entry>,
    /// Last entry handed to the executor.
    pub(crate) handed_over: u64,
    /// The same when the executor last stood still.
    pub(crate) stood_still_at: u64,
    /// Last entry that the executor reported as applied; `applied <= handed_over`.
    pub(crate) applied: u64,
    /// Memberships by the index from which they hold, ascending; the first one holds at the
    /// recorded checkpoint.
    pub(crate) memberships: VecDeque<(u64, v1::Membership)>,
    /// The log's membership entries that were not committed at the start or came since; those that are handed
    /// over may be missing.
    pub(crate) changes: Vec<Entry>,

    /// See [`crate::recovery`].
    pub(crate) recovery: Recovery,
    /// Takes part in nothing.
    pub(crate) held: bool,
    /// Recoveries by the index of the entry that ended them, ascending; the first one is as of the
    /// recorded checkpoint.
    pub(crate) recoveries: VecDeque<(u64, u64)>,
    /// In this leader's own term.
    pub(crate) recovery_proposed: bool,

    /// Ticks until this replica, the first voter of a group that was just founded, campaigns
    /// again. `None`: it is not, or there was a leader.
    founding_campaign: Option<u32>,

    pub(crate) replay: Option<Replay>,

    /// The leader's order to take over, waiting for writes.
    pub(crate) hand_over_order: Option<Message>,

    pub(crate) incoming: Option<Incoming>,
    /// Index of the last checkpoint that a leader has offered instead of entries.
    pub(crate) offered: u64,
    /// Followers being sent a snapshot, and since when.
    pub(crate) snapshots_sent: Vec<(u64, Duration)>,
    /// The last long append to each follower: to whom, behind which index, and until when it is not sent again.
    pub(crate) long_appends: Vec<((u64, u64), Duration)>,
    /// The end of what is archived of the log.
    pub(crate) archived: Option<LogIndex>,
    /// `cfg.log_tail_bytes`, or less where the disk has no room for that.
    pub(crate) tail_bytes: u64,
    /// When a term or vote was last stored, and how long that took, in whole ticks: on most disks none. The others'
    /// disks are taken to be as slow.
    pub(crate) vote_written: (Duration, Duration),
    /// When a hand-over timed out last.
    transfer_failed_at: Option<Duration>,
    /// See [`Replica::keep_next_index`].
    keeps_next_index: bool,
    /// See [`Replica::allow_lag`].
    pub(crate) lag_bytes: u64,
    stopped: bool,
}

#[derive(Debug)]
struct Transfer {
    to: RaftId,
    abort_at: Duration,
}

/// What a leader knows of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerProgress {
    pub raft_id: RaftId,
    /// The last entry known to be stored there.
    pub matched: LogIndex,
    /// Heard since the last check of the quorum (about one election timeout).
    pub active: bool,
    /// Being sent a snapshot.
    pub snapshot: bool,
    pub voter: bool,
}

impl Replica {
    /// A replica over what is stored of it; `None` starts a founding member or a joining replica,
    /// whose first output is a synced write. `cfg.start` is `now`.
    pub fn new(
        cfg: ReplicaConfig,
        stored: Option<StoredState>,
        reader: Box<dyn LogReader>,
    ) -> Result<Self, OpenError> {
        check_config(&cfg)?;
        let fresh = stored.is_none();
        let stored = match stored {
            Some(stored) => stored,
            None if cfg.founding_voters.is_empty() => StoredState::joining(cfg.raft_id),
            None => StoredState::founding(cfg.raft_id, &cfg.founding_voters),
        };
        check_stored(&cfg, &stored)?;
        let mut hard_state = stored.hard_state;
        // The stored commit index lags; a checkpoint is made of committed entries.
        hard_state.commit = hard_state.commit.max(stored.checkpoint.index);
        let storage = GroupStorage::new(&cfg, &stored, hard_state, reader);
        let checkpoint = stored.checkpoint;
        let raw = RawNode::new(
            &cfg.raft_config(checkpoint.index.0),
            storage,
            &crate::effects::logger(cfg.shard),
        )?;
        let mut replica = Self {
            rng: Rng::new(cfg.seed ^ cfg.raft_id.0.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
            out: Outputs::default(),
            last_tick: cfg.start,
            quiet: (0, 0),
            lease_wanted: true,
            heard_leader: Some(cfg.start),
            promised_until: cfg.start + cfg.vote_refusal(),
            seen: RoleChange { term: hard_state.term, ..Default::default() },
            leader_of_term: RaftId(0),
            election_timeout: 0,
            term_start: u64::MAX,
            serving: false,
            transfer: None,
            rounds: Rounds::default(),
            // Grows from one incarnation to the next of the same process: a late report of a write
            // of the former one is then no report of ours.
            write_number: cfg.start.as_micros() as u64,
            in_flight: VecDeque::new(),
            durable: hard_state,
            synced_commit: checkpoint.index,
            written: hard_state,
            backlog: VecDeque::new(),
            handed_over: checkpoint.index.0,
            stood_still_at: 0,
            applied: checkpoint.index.0,
            memberships: VecDeque::from([(checkpoint.index.0, checkpoint.membership.clone())]),
            changes: Vec::new(),
            recovery: if fresh { cfg.recovery } else { stored.recovery },
            held: cfg.put_back || cfg.cut_in.is_some_and(|cut_in| stored.recovery.number <= cut_in),
            recoveries: VecDeque::from([(checkpoint.index.0, checkpoint.recovery)]),
            recovery_proposed: false,
            founding_campaign: None,
            replay: Replay::new(checkpoint.index.0, hard_state.commit.0),
            hand_over_order: None,
            incoming: None,
            offered: 0,
            snapshots_sent: Vec::new(),
            long_appends: Vec::new(),
            archived: None,
            tail_bytes: cfg.log_tail_bytes,
            vote_written: Default::default(),
            transfer_failed_at: None,
            keeps_next_index: false,
            lag_bytes: 0,
            stopped: false,
            raw,
            cfg,
        };
        replica.find_pending_changes()?;
        replica.draw_election_timeout();
        if fresh {
            let first = replica.cfg.founding_voters.iter().min();
            replica.founding_campaign = (first == Some(&replica.cfg.raft_id)).then_some(0);
            // It never ran before, so it confirmed no lease.
            (replica.heard_leader, replica.promised_until) = (None, Duration::ZERO);
            replica.write_initial(checkpoint, hard_state);
        }
        replica.recover(replica.cfg.start, replica.cfg.recovery);
        replica.after_step();
        Ok(replica)
    }

    /// Periodic work, every `cfg.tick`. A tick that comes too early is ignored, so that a process
    /// that was paused does not run the ticks it missed in a burst and start an election at once.
    pub fn tick(&mut self, now: Duration) {
        let early = now < self.last_tick + self.cfg.tick / 2;
        if self.held || self.is_replaying() {
            // Only what is committed already is handed over.
            return;
        }
        if self.stopped || (early) {
            return;
        }
        self.advance(now);
    }

    /// Whether nothing goes on but heartbeats, and no election is near: ticks may then come late, and several at once.
    pub fn is_at_rest(&self) -> bool {
        let raft = &self.raw.raft;
        let (last, ticks) = self.quiet;
        let is_led = raft.state == StateRole::Leader
            || (raft.leader_id != INVALID_ID
                && raft.election_elapsed * 2 < self.cfg.election_ticks);
        ticks >= QUIET_TICKS
            && last == raft.raft_log.last_index()
            && last == self.applied_index().0
            && is_led
            && self.transfer.is_none()
            && !(self.held || self.stopped || self.is_replaying())
    }

    /// After a tick: makes up for one that was left out at rest. It never begins an election.
    pub fn make_up_tick(&mut self, now: Duration) {
        if self.is_at_rest() {
            self.advance(now);
        }
    }

    fn advance(&mut self, now: Duration) {
        self.last_tick = now;
        let last = self.raw.raft.raft_log.last_index();
        self.quiet = (last, if last == self.quiet.0 { self.quiet.1.saturating_add(1) } else { 0 });
        // Raft's tick may campaign: nothing that was stepped before may still be unprocessed.
        self.pump();
        let elapsed = self.raw.raft.election_elapsed;
        let leads = self.raw.raft.state == StateRole::Leader;
        let may_campaign = self.may_campaign(now).is_ok();
        if leads || may_campaign || elapsed + 1 < self.election_timeout {
            self.raw.tick();
            if self.raw.raft.election_elapsed < elapsed {
                self.draw_election_timeout();
            }
        } else {
            // Until then Raft ignores requests for votes, and the shortest timeout ends a tick before.
            self.raw.raft.election_elapsed = elapsed.max(self.cfg.election_ticks);
        }
        let alone = self.raw.raft.state == StateRole::Follower && self.is_alone();
        if may_campaign && !leads && (alone || self.founding_campaign_due()) {
            let _ = self.raw.campaign();
        }
        self.after_step();
        if self.raw.raft.state == StateRole::Leader {
            self.tick_leader(now);
        }
        self.retry_install();
        self.flush_commit();
        self.after_step();
    }

    /// A group that was just founded need not wait for an election timeout: its first voter asks
    /// again and again. Being a pre-vote that disturbs nobody.
    fn founding_campaign_due(&mut self) -> bool {
        let raft = &self.raw.raft;
        if raft.leader_id != INVALID_ID || raft.term != StoredState::GENESIS_TERM.0 {
            self.founding_campaign = None;
        }
        let Some(ticks) = &mut self.founding_campaign else {
            return false;
        };
        let due = *ticks == 0;
        *ticks = if due { FOUNDING_TICKS } else { *ticks - 1 };
        due
    }

    fn tick_leader(&mut self, now: Duration) {
        if let Some(transfer) = &self.transfer
            && now >= transfer.abort_at
        {
            tracing::info!(shard = %self.cfg.shard, to = %transfer.to, "leadership transfer timed out");
            self.raw.raft.abort_leader_transfer();
            (self.transfer, self.transfer_failed_at) = (None, Some(now));
        }
        self.regain_lease();
        self.retry_snapshots(now);
        self.leave_joint();
        // Its first writes may be behind the votes of other groups.
        let (voted_at, took) = self.vote_written;
        let behind_votes = if now < voted_at + 8 * took { 2 * took } else { Duration::ZERO };
        if self.waits_for_disk(self.cfg.disk_stall + behind_votes) && self.transfer.is_none() {
            self.flee_stalled_disk(now);
        }
    }

    /// Whether a write was so much overdue at the last tick.
    fn waits_for_disk(&self, patience: Duration) -> bool {
        let bytes: usize = self.in_flight.iter().map(InFlight::bytes).sum();
        let patience = patience + Duration::from_secs(bytes as u64 / DISK_BYTES_PER_S);
        let now = self.last_tick;
        self.in_flight.front().is_some_and(|write| now >= write.since(now) + patience)
    }

    /// A stalled log stops a leader from applying what the majority has stored (raft 0.7 applies
    /// only what is persisted locally), so it hands leadership away. That works without its disk.
    fn flee_stalled_disk(&mut self, now: Duration) {
        let voters: Vec<_> = self.progress().into_iter().filter(|p| p.voter).collect();
        let own = self.cfg.raft_id;
        let fit = || voters.iter().filter(|p| p.raft_id != own && p.active && !p.snapshot);
        let Some(best) = fit().max_by_key(|p| p.matched) else { return };
        tracing::warn!(shard = %self.cfg.shard, to = %best.raft_id, "log write stalls, handing leadership over");
        // A change of the members does not end without this disk, and none is handed over: the others have to elect.
        if self.transfer_leader(now, best.raft_id) == Err(TransferError::MembershipPending)
            && self.waits_for_disk(self.cfg.disk_stall * HANG_FACTOR)
            && self.raw.raft.prs().has_quorum(&fit().map(|p| p.raft_id.0).collect())
        {
            let term = self.raw.raft.term;
            self.raw.raft.become_follower(term, INVALID_ID);
            self.observe();
        }
    }

    /// A disk that is full or stalls must not fill the memory with what it does not take.
    fn is_written_slowly(&self) -> bool {
        self.unwritten_bytes() as u64 >= self.cfg.max_uncommitted_size
    }

    /// Of the entries whose writes are not reported as done.
    pub fn unwritten_bytes(&self) -> usize {
        self.in_flight.iter().map(InFlight::bytes).sum()
    }

    fn is_alone(&self) -> bool {
        self.raw.raft.promotable() && self.raw.raft.prs().is_singleton()
    }

    /// Appends `data` (not empty) to the log if this replica leads: its place. Committed and applied
    /// only if that very (term, index) appears in `Outputs::committed`.
    pub fn propose(
        &mut self,
        _now: Duration,
        data: Bytes,
    ) -> Result<(Term, LogIndex), ProposeError> {
        assert!(!data.is_empty(), "an entry without data is a term's first");
        self.check_leads()?;
        if self.is_recovering() {
            return Err(ProposeError::Recovering);
        }
        // Until it serves, Raft takes any entry of the log for a change.
        let changes = self.serving && self.raw.raft.has_pending_conf();
        if changes && self.cfg.changes_hold_proposals {
            return Err(ProposeError::Busy);
        }
        let mut entry = Entry::default();
        entry.data = data;
        self.propose_entry(entry)
    }

    /// The index that [`Self::propose`] would give an entry now. With [`Self::keep_next_index`] it stays that until the caller
    /// proposes something. During a change of the membership there is none, because Raft ends that with an entry of its own.
    pub fn next_index(&self) -> Result<LogIndex, ProposeError> {
        self.check_leads()?;
        if self.is_recovering() {
            return Err(ProposeError::Recovering);
        }
        let is_joint = *self.raw.raft.prs().conf().auto_leave();
        if !self.serving || self.raw.raft.has_pending_conf() || is_joint {
            return Err(ProposeError::Busy);
        }
        Ok(LogIndex(self.raw.raft.raft_log.last_index() + 1))
    }

    /// Whether the caller is making the entry for [`Self::next_index`]. Ticks add no entry meanwhile.
    pub fn keep_next_index(&mut self, keeps: bool) {
        self.keeps_next_index = keeps;
    }

    /// As [`Self::propose`], for an entry without which the executors cannot go on, not even to the end of a recovery.
    pub fn propose_remedy(
        &mut self,
        _now: Duration,
        data: Bytes,
    ) -> Result<(Term, LogIndex), ProposeError> {
        self.check_leads()?;
        let mut entry = Entry::default();
        entry.data = data;
        self.propose_entry(entry)
    }

    /// The first entry of this leader's own term, or the later one that ends a recovery.
    pub fn own_entry(&self) -> LogIndex {
        LogIndex(self.term_start)
    }

    fn check_leads(&self) -> Result<(), ProposeError> {
        if self.stopped || self.raw.raft.state != StateRole::Leader {
            return Err(ProposeError::NotLeader { term: self.seen.term, leader: self.seen.leader });
        }
        if let Some(to) = self.raw.raft.lead_transferee {
            return Err(ProposeError::Transferring { to: RaftId(to) });
        }
        Ok(())
    }

    pub(crate) fn propose_entry(&mut self, entry: Entry) -> Result<(Term, LogIndex), ProposeError> {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.cfg.raft_id.0;
        message.set_entries(vec![entry].into());
        match self.raw.raft.step(message) {
            Ok(()) => Ok((Term(self.raw.raft.term), LogIndex(self.raw.raft.raft_log.last_index()))),
            Err(_) => Err(ProposeError::Busy),
        }
    }

    /// Asks for a point from which a read is linearizable: `token` comes back in `Outputs::reads`
    /// from a ReadIndex round sent after this call, or in `reads_failed`. Leader only.
    pub fn request_read(&mut self, _now: Duration, token: u64) {
        if self.stopped || self.raw.raft.state != StateRole::Leader {
            self.out.reads_failed.push(token);
        } else {
            self.rounds.wait(token);
        }
    }

    /// Local reads are linearizable while `now` is before this. `None` unless this replica leads,
    /// an entry of its own term is applied, and no hand-over can still succeed.
    pub fn lease_until(&self) -> Option<Duration> {
        let handing_over = self.transfer.is_some();
        if self.serving && !handing_over { self.rounds.lease_until() } else { None }
    }

    /// All writes up to `number` are done under the sync policy (synced if they said `sync`).
    pub fn persisted(&mut self, _now: Duration, number: u64) {
        self.on_persisted(number);
        if self.in_flight.is_empty()
            && let Some(order) = self.hand_over_order.take()
            && !self.is_late(&order)
        {
            self.pump();
            // Raft ignores it if the term has passed.
            let _ = self.step_raft(order);
        }
        self.after_step();
    }

    /// The executor has applied everything handed over up to `index`.
    pub fn applied(&mut self, _now: Duration, index: LogIndex) {
        assert!(index.0 <= self.handed_over, "applied {index}, handed over {}", self.handed_over);
        self.applied = self.applied.max(index.0);
        self.update_serving();
    }

    /// A message to `id` was dropped or its connection broke: stop sending ahead into a hole.
    pub fn report_unreachable(&mut self, id: RaftId) {
        self.raw.report_unreachable(id.0);
        // Not at once: the queue that had no room for it has none yet.
        let soon = self.last_tick + self.cfg.tick * self.cfg.heartbeat_ticks as u32;
        for (_, until) in self.long_appends.iter_mut().filter(|((to, _), _)| *to == id.0) {
            *until = soon.min(*until);
        }
        self.after_step();
    }

    /// Gathers what is to be done, at the end of `out`. Call after any of the above; cheap when
    /// there is nothing.
    pub fn ready(&mut self, now: Duration, out: &mut Outputs) {
        let renews = self.lease_renewal_at().is_some_and(|at| now >= at);
        if (renews || self.rounds.has_waiting()) && !self.stopped {
            self.start_round(now);
        }
        self.after_step();
        self.pump();
        self.rounds.measure(now);
        for write in &mut self.in_flight {
            write.issued(now);
        }
        self.out.move_to(out);
    }

    /// When [`Replica::ready`] is due for the sake of the lease.
    pub fn lease_renewal_at(&self) -> Option<Duration> {
        let keeps = self.lease_wanted && self.serving && self.transfer.is_none() && !self.stopped;
        (keeps && self.raw.raft.commit_to_current_term()).then(|| self.rounds.renewal_at(&self.cfg))
    }

    /// Raft drops a round silently before the leader has committed in its term: then reads wait.
    fn start_round(&mut self, now: Duration) {
        if self.raw.raft.state == StateRole::Leader && self.raw.raft.commit_to_current_term() {
            let ctx = self.rounds.start(now, self.seen.term, &self.cfg);
            self.raw.read_index(ctx);
        }
    }

    /// Role, indexes and membership.
    pub fn status(&self) -> v1::ReplicaStatus {
        let log = &self.raw.raft.raft_log;
        v1::ReplicaStatus {
            shard: self.cfg.shard.0,
            raft_id: self.cfg.raft_id.0,
            role: v1::RaftRole::from(self.seen.role) as i32,
            term: self.raw.raft.term,
            leader_raft_id: self.raw.raft.leader_id,
            last_term: log.last_term(),
            last_index: log.last_index(),
            commit_index: log.committed,
            applied_index: self.applied,
            serving: self.serving,
            checkpoint_index: self.raw.store().checkpoint().index.0,
            membership: Some(self.membership_at(self.members_index())),
            replays: self.is_replaying(),
            pending_memberships: self.pending_memberships(),
            recovery: self.recovery.number,
            held: self.held,
            put_back: self.cfg.put_back,
            disk_hangs: self.waits_for_disk(HANG_FACTOR * self.cfg.disk_stall),
            needs_checkpoint: log.committed < self.offered,
            recovering: self.is_recovering(),
            ..Default::default()
        }
    }

    /// The membership in force (as of the last entry handed over).
    pub fn membership(&self) -> v1::Membership {
        membership_to_wire(&self.raw.raft.prs().conf().to_conf_state())
    }

    /// What this leader knows of the members, itself included; empty on others.
    pub fn progress(&self) -> Vec<PeerProgress> {
        if self.raw.raft.state != StateRole::Leader {
            return Vec::new();
        }
        let prs = self.raw.raft.prs();
        let mut all: Vec<_> = prs
            .iter()
            .map(|(id, pr)| PeerProgress {
                raft_id: RaftId(*id),
                matched: LogIndex(pr.matched),
                active: pr.recent_active || *id == self.cfg.raft_id.0,
                snapshot: pr.state == ProgressState::Snapshot,
                voter: prs.conf().voters().contains(*id),
            })
            .collect();
        all.sort_by_key(|p| p.raft_id);
        all
    }

    /// The options this replica runs with.
    pub fn config(&self) -> &ReplicaConfig {
        &self.cfg
    }

    /// Whether a leader is to keep its lease (it does from the start). Without reads nobody needs
    /// one, and the rounds that renew it are most of what an idle group costs; the first read then
    /// waits for a round.
    pub fn want_lease(&mut self, wanted: bool) {
        self.lease_wanted = wanted;
    }

    /// Role, term and known leader.
    pub fn role(&self) -> RoleChange {
        self.seen
    }

    /// Leader with an entry of its own term applied.
    pub fn is_serving(&self) -> bool {
        self.serving
    }

    /// Last entry that the executor reported as applied.
    pub fn applied_index(&self) -> LogIndex {
        LogIndex(self.applied)
    }

    // ----- helpers of every verb ---------------------------------------------------------------

    /// After anything that may have changed raft's state: role, invariants, timeouts, effects.
    pub(crate) fn after_step(&mut self) {
        self.observe();
        // The crate draws election timeouts from the thread's generator. It reads the value only in
        // `tick`, so ours is always in force.
        let timeout = self.election_timeout;
        self.raw.raft.set_randomized_election_timeout(timeout);
    }

    pub(crate) fn observe(&mut self) {
        let raft = &self.raw.raft;
        let now = RoleChange {
            role: match raft.state {
                StateRole::Leader => Role::Leader,
                StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
                StateRole::Follower if raft.promotable() => Role::Follower,
                StateRole::Follower => Role::Learner,
            },
            term: Term(raft.term),
            leader: RaftId(raft.leader_id),
        };
        if now == self.seen {
            return;
        }
        assert!(now.term >= self.seen.term, "term went back");
        if now.term > self.seen.term {
            self.leader_of_term = RaftId(0);
        }
        if now.leader.0 != INVALID_ID {
            assert!(
                self.leader_of_term.0 == 0 || self.leader_of_term == now.leader,
                "two leaders in {}: {} and {}",
                now.term,
                self.leader_of_term,
                now.leader
            );
            self.leader_of_term = now.leader;
        }
        let was_leader = self.seen.role == Role::Leader;
        if was_leader && (now.role != Role::Leader || now.term != self.seen.term) {
            self.rounds.clear(&mut self.out.reads_failed);
            self.transfer = None;
            self.snapshots_sent.clear();
            self.long_appends.clear();
            self.term_start = u64::MAX;
        }
        if now.role == Role::Leader && (!was_leader || now.term != self.seen.term) {
            self.term_start = self.raw.raft.raft_log.last_index();
            self.recovery_proposed = false;
            (self.incoming, self.offered) = (None, 0);
        }
        self.seen = now;
        self.out.role = Some(now);
        self.draw_election_timeout();
        self.update_serving();
    }

    pub(crate) fn update_serving(&mut self) {
        let own = self.applied >= self.term_start;
        let serving = self.seen.role == Role::Leader && own && !self.is_recovering();
        if serving != self.serving {
            self.serving = serving;
            self.out.serving = Some(serving);
        }
    }

    /// A new election timeout in [n, 2n) ticks, from the seed.
    fn draw_election_timeout(&mut self) {
        let n = self.cfg.election_ticks;
        self.election_timeout = n + self.rng.index(n);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped
    }
}

fn check_config(cfg: &ReplicaConfig) -> Result<(), OpenError> {
    if cfg.raft_id.0 == 0 {
        return Err(OpenError::Config("raft id 0 is nobody"));
    }
    if cfg.tick.is_zero() || cfg.heartbeat_ticks == 0 {
        return Err(OpenError::Config("tick and heartbeat must not be zero"));
    }
    if cfg.lease_renewal.is_zero() || cfg.lease_min > cfg.lease {
        return Err(OpenError::Config(
            "a lease needs a period, and its shortest must not exceed its longest",
        ));
    }
    if cfg.election_ticks <= 2 * cfg.heartbeat_ticks {
        return Err(OpenError::Config("the election timeout must be over two heartbeats"));
    }
    // Otherwise raft's own elections would run into the refusal of votes.
    if cfg.tick * cfg.election_ticks as u32 <= cfg.vote_refusal() {
        return Err(OpenError::Config(
            "the election timeout must be longer than lease and drift margin",
        ));
    }
    let founding = &cfg.founding_voters;
    if !founding.is_empty() && !founding.contains(&cfg.raft_id) {
        return Err(OpenError::Config("not among the initial voters"));
    }
    Ok(())
}

/// Raft aborts the process on a state that contradicts itself: find out before.
fn check_stored(cfg: &ReplicaConfig, stored: &StoredState) -> Result<(), OpenError> {
    if stored.raft_id != cfg.raft_id {
        return Err(OpenError::WrongReplica { stored: stored.raft_id, configured: cfg.raft_id });
    }
    stored.contradiction().map_or(Ok(()), |what| Err(OpenError::Amnesia(what)))
}
