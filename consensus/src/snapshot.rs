//! Snapshots and checkpoints. A Raft snapshot message carries only index, term, membership and
//! where to pull from; the shell pulls the checkpoint itself, and raft hears of the snapshot only
//! when the checkpoint is durable on this replica's disk. So there is no half installed state.

use std::time::Duration;

use bytes::Bytes;
use holdfast_proto::ids::{LogIndex, RaftId, Term};
use holdfast_proto::v1;
use raft::eraftpb::{Message, MessageType};
use raft::{INVALID_ID, ProgressState, SnapshotStatus, StateRole, Storage};

use crate::convert::membership_to_wire;
use crate::error::{InstallError, StepError};
use crate::output::SnapshotToInstall;
use crate::replica::Replica;
use crate::state::{CheckpointMeta, StoredState};

/// A live follower may hold back truncation until the log is this many times `log_tail_bytes`.
const LAG_FACTOR: u64 = 4;
/// So may whoever archives the log: a store that is away for a while leaves no gap.
const ARCHIVE_FACTOR: u64 = 16;

/// A snapshot offered by a leader, kept until its checkpoint is on disk.
#[derive(Debug)]
pub(crate) struct Incoming {
    message: Message,
    on_disk: bool,
    /// What a later leader has offered meanwhile. That would wait long before it offers it again.
    next: Option<Message>,
}

impl Incoming {
    fn place(&self) -> (u64, u64) {
        let meta = self.message.get_snapshot().get_metadata();
        (meta.index, meta.term)
    }
}

impl Replica {
    pub(crate) fn step_snapshot(
        &mut self,
        now: Duration,
        message: Message,
    ) -> Result<(), StepError> {
        let meta = message.get_snapshot().get_metadata();
        let members = membership_to_wire(meta.get_conf_state());
        let own = self.cfg.raft_id.0;
        let Some((data, recovery)) = unwrap_snapshot(&message.get_snapshot().data) else {
            return Err(StepError::Invalid("snapshot without its recovery"));
        };
        if meta.index == 0 || meta.term == 0 || members.voters.is_empty() {
            return Err(StepError::Invalid("empty snapshot"));
        }
        let lists = [&members.voters, &members.learners, &members.voters_outgoing];
        if lists.iter().all(|list| !list.contains(&own)) {
            return Err(StepError::Invalid("snapshot without this replica"));
        }
        if message.term < self.raw.raft.term {
            return Ok(());
        }
        self.step_raft(heartbeat_of(&message))?;
        self.note_leader(now, MessageType::MsgSnapshot, message.from, message.term);
        let log = &self.raw.raft.raft_log;
        if meta.index <= log.committed || log.match_term(meta.index, meta.term) {
            // Nothing to install: raft acknowledges it.
            self.step_raft(message)?;
        } else if self.incoming.is_none() && meta.index == StoredState::GENESIS.0 {
            // A founder that came late. The state is the empty one: there is nothing to pull.
            self.step_raft(message)?;
        } else if self.incoming.is_none() {
            self.offered = meta.index;
            self.out.install = Some(SnapshotToInstall {
                meta: CheckpointMeta {
                    index: LogIndex(meta.index),
                    term: Term(meta.term),
                    membership: members,
                    recovery,
                },
                from: RaftId(message.from),
                data,
            });
            self.incoming = Some(Incoming { message, on_disk: false, next: None });
        } else if let Some(incoming) = &mut self.incoming
            && message.term > incoming.message.term
        {
            incoming.next = Some(message);
        }
        self.after_step();
        Ok(())
    }

    /// The checkpoint named in `Outputs::install` is durable on disk. `Outputs::restored` follows
    /// once the log says so as well; only then may the executor load it.
    pub fn install_snapshot(
        &mut self,
        _now: Duration,
        index: LogIndex,
    ) -> Result<(), InstallError> {
        match &mut self.incoming {
            Some(incoming) if incoming.place().0 == index.0 => incoming.on_disk = true,
            _ => return Err(InstallError::NotAwaited(index)),
        }
        self.retry_install();
        self.after_step();
        Ok(())
    }

    /// The checkpoint named in `Outputs::install` could not be pulled. The leader will offer one
    /// again; that of a later leader is taken at once.
    pub fn install_failed(&mut self, now: Duration, index: LogIndex) {
        let failed = self.incoming.take_if(|incoming| incoming.place().0 == index.0);
        let next = failed.and_then(|failed| failed.next);
        let next = next.filter(|offer| offer.from == self.raw.raft.leader_id);
        if let Some(offer) = next.filter(|_| !(self.held || self.is_stopped())) {
            // It was found valid when it came, and does not show that its sender still lives.
            let heard = self.heard_leader;
            let _ = self.step_snapshot(now, offer);
            self.heard_leader = heard;
        }
    }

    /// Raft takes a snapshot only from the leader of its current term. What is on disk consists of
    /// committed entries, so it is valid under any later leader.
    pub(crate) fn retry_install(&mut self) {
        let raft = &self.raw.raft;
        if raft.state != StateRole::Follower || raft.leader_id == INVALID_ID {
            return;
        }
        let (term, leader) = (raft.term, raft.leader_id);
        if let Some(mut incoming) = self.incoming.take_if(|incoming| incoming.on_disk) {
            incoming.message.term = term;
            incoming.message.from = leader;
            let _ = self.step_raft(incoming.message);
        }
    }

    /// What a checkpoint of the state at `index` must record; `index` was reported as applied and is
    /// not before the last checkpoint.
    pub fn checkpoint_meta(&self, index: LogIndex) -> Result<CheckpointMeta, InstallError> {
        let oldest = self.raw.store().checkpoint().index;
        if index < oldest || index.0 > self.applied {
            return Err(InstallError::OutOfRange(index));
        }
        let term = self.raw.store().term(index.0).map_err(|_| InstallError::OutOfRange(index))?;
        let (membership, recovery) = (self.membership_at(index.0), self.recovered_at(index.0));
        Ok(CheckpointMeta { index, term: Term(term), membership, recovery })
    }

    pub(crate) fn membership_at(&self, index: u64) -> v1::Membership {
        let place = self.memberships.partition_point(|m| m.0 <= index);
        let place = place.saturating_sub(1);
        self.memberships.get(place).map(|m| m.1.clone()).unwrap_or_default()
    }

    /// The checkpoint at `index` is durable on disk. The log records it and drops what no live
    /// follower needs, but keeps `cfg.log_tail_bytes`. `Outputs::checkpoint_recorded` says when
    /// older checkpoints may be deleted: after a restart the recorded one is loaded.
    pub fn checkpoint_taken(
        &mut self,
        _now: Duration,
        index: LogIndex,
    ) -> Result<(), InstallError> {
        // First: a snapshot that was just installed may have overtaken it.
        self.pump();
        let meta = self.checkpoint_meta(index)?;
        if self.raw.store().checkpoint().index == index {
            // Recorded, or being recorded: not for us to say that it is durable.
            return Ok(());
        }
        let place = self.memberships.partition_point(|m| m.0 <= index.0);
        self.memberships.drain(..place.saturating_sub(1));
        let place = self.recoveries.partition_point(|(from, _)| *from <= index.0);
        self.recoveries.drain(..place.saturating_sub(1));
        self.raw.mut_store().set_checkpoint(meta.clone());
        let mut write = self.new_write();
        write.checkpoint = Some(meta);
        write.sync = true;
        let (store, archived) = (self.raw.store(), self.archived.map_or(u64::MAX, |it| it.0));
        let for_archive = store.tail_start(self.tail_bytes.saturating_mul(ARCHIVE_FACTOR));
        let to = self
            .truncation_bound()
            .min(store.tail_start(self.tail_bytes))
            .min(archived.max(for_archive));
        if to > self.raw.store().truncated().0.0
            && let Ok(truncated) = self.raw.mut_store().truncate(to)
        {
            write.truncate = Some(truncated);
        }
        write.hard_state = Some(self.hard_state());
        self.push_write(write, 0, Vec::new(), None);
        Ok(())
    }

    /// Whether this entry is in the log, or committed and perhaps only in a checkpoint.
    pub fn has_entry(&self, (index, term): (LogIndex, Term)) -> bool {
        let log = &self.raw.raft.raft_log;
        index.0 <= log.committed || log.match_term(index.0, term.0)
    }

    /// The entry after which the log begins, and its last one.
    pub fn stored_range(&self) -> (LogIndex, LogIndex) {
        let truncated = self.raw.store().truncated().0;
        (truncated, truncated.max(LogIndex(self.raw.raft.raft_log.last_index())))
    }

    /// Entries after this one are wanted by whoever archives the log. `None`: nobody does.
    pub fn keep_log_after(&mut self, archived: Option<LogIndex>) {
        self.archived = archived;
    }

    /// Keeps less than `cfg.log_tail_bytes` from now on, if this is less.
    pub fn limit_log_tail(&mut self, bytes: u64) {
        self.tail_bytes = self.cfg.log_tail_bytes.min(bytes);
    }

    /// A follower may hold so much of the log back, a live one a few tails at least. Who needs a checkpoint must
    /// find all that was written while it pulled and loaded that, or it needs the next one.
    pub fn allow_lag(&mut self, bytes: u64) {
        self.lag_bytes = bytes;
    }

    /// For a disk that is short of room, on which no further checkpoint may come: of what the last one covers only a
    /// tail stays, and what live followers need. Nothing is kept for the archive.
    pub fn shorten_log(&mut self) {
        if self.is_stopped() {
            return;
        }
        self.pump();
        let store = self.raw.store();
        let mut tail_start = store.tail_start(self.tail_bytes).max(store.inherited());
        // It may be what fills the disk, and no writes come that would push it out.
        tail_start = tail_start.max(store.last_longer_than(self.tail_bytes));
        self.truncate_log(self.truncation_bound().min(tail_start));
    }

    /// The last entry that is known to be longer than `bytes`, and than the tail.
    pub fn last_long_entry(&self, bytes: u64) -> Option<LogIndex> {
        let index = self.raw.store().last_longer_than(bytes.max(self.tail_bytes));
        (index > 0).then_some(LogIndex(index))
    }

    /// Drops the log up to this entry, if the checkpoint covers it. A follower that lacks it then gets the checkpoint.
    pub fn drop_log(&mut self, to: LogIndex) {
        if self.is_stopped() {
            return;
        }
        self.pump();
        if to <= self.raw.store().checkpoint().index {
            self.truncate_log(to.0);
        }
    }

    fn truncate_log(&mut self, to: u64) {
        if to > self.raw.store().truncated().0.0
            && let Ok(truncated) = self.raw.mut_store().truncate(to)
        {
            let mut write = self.new_write();
            write.truncate = Some(truncated);
            write.hard_state = Some(self.hard_state());
            write.sync = true;
            self.push_write(write, 0, Vec::new(), None);
        }
    }

    /// Up to here neither a restart nor a follower that is waited for needs the log.
    fn truncation_bound(&self) -> u64 {
        let store = self.raw.store();
        let (mut needed, mut silent_need) = (u64::MAX, u64::MAX);
        if self.raw.raft.state == StateRole::Leader {
            for (id, pr) in self.raw.raft.prs().iter() {
                let pulls = pr.state == ProgressState::Snapshot;
                if pulls || pr.recent_active && *id != self.cfg.raft_id.0 {
                    // What it pulls may be an earlier checkpoint than it was offered last.
                    needed = needed.min(pr.matched);
                } else if *id != self.cfg.raft_id.0 && pr.matched >= store.truncated().0.0 {
                    // It may be loading its data after a restart. Once it is left behind, nothing more is kept for it.
                    silent_need = silent_need.min(pr.matched);
                }
            }
        }
        let for_followers =
            store.tail_start(self.tail_bytes.saturating_mul(LAG_FACTOR).max(self.lag_bytes));
        let for_silent = if self.lag_bytes > self.tail_bytes {
            store.tail_start(self.lag_bytes)
        } else {
            u64::MAX
        };
        store.checkpoint().index.0.min(needed.max(for_followers)).min(silent_need.max(for_silent))
    }

    /// What followers are told when they need a snapshot: where to pull the checkpoint from. Opaque
    /// here; comes out at the other end in `SnapshotToInstall::data`.
    pub fn set_snapshot_data(&mut self, data: Bytes) {
        self.raw.mut_store().set_snapshot_data(data);
    }

    /// A follower's pull of a checkpoint ended. Without this the leader offers a snapshot again
    /// after `cfg.snapshot_retry`.
    pub fn report_snapshot(&mut self, id: RaftId, ok: bool) {
        let status = if ok { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.snapshots_sent.retain(|(to, _)| *to != id.0);
        self.raw.report_snapshot(id.0, status);
        self.after_step();
    }

    pub(crate) fn note_snapshot_sent(&mut self, now: Duration, to: u64) {
        self.snapshots_sent.retain(|(id, _)| *id != to);
        self.snapshots_sent.push((to, now));
    }

    pub(crate) fn retry_snapshots(&mut self, now: Duration) {
        let due = now.saturating_sub(self.cfg.snapshot_retry);
        let mut failed = Vec::new();
        self.snapshots_sent.retain(|(to, since)| {
            if *since <= due {
                failed.push(*to);
            }
            *since > due
        });
        for to in failed {
            let stuck =
                self.raw.raft.prs().get(to).is_some_and(|pr| pr.state == ProgressState::Snapshot);
            if stuck {
                self.raw.report_snapshot(to, SnapshotStatus::Failure);
            }
        }
    }
}

/// What raft passes on with a snapshot: the shell's data, and the last recovery that the checkpoint
/// includes.
pub(crate) fn wrap_snapshot(data: &Bytes, recovery: u64) -> Bytes {
    [data, &recovery.to_be_bytes()[..]].concat().into()
}

pub(crate) fn unwrap_snapshot(wrapped: &Bytes) -> Option<(Bytes, u64)> {
    let (_, recovery) = wrapped.split_last_chunk::<8>()?;
    Some((wrapped.slice(..wrapped.len() - 8), u64::from_be_bytes(*recovery)))
}

/// Being offered a snapshot is hearing the leader, also while the checkpoint is being pulled.
fn heartbeat_of(snapshot: &Message) -> Message {
    let mut heartbeat = Message::default();
    heartbeat.set_msg_type(MessageType::MsgHeartbeat);
    heartbeat.to = snapshot.to;
    heartbeat.from = snapshot.from;
    heartbeat.term = snapshot.term;
    heartbeat
}
