//! One replica on the consensus thread: what waits for it, and what its outputs set in motion.

mod disk_space;
mod execution;
mod flow;
mod orders;
mod progress;
mod stall;

use super::Shell;
use super::apply_lag::ApplyLag;
use super::catch_up::CatchUp;
use super::proposal::Pending;
use super::scrubs::Scrubs;
use super::shard_clock::ShardClock;
use super::transferees::Transferees;
use crate::hosting;
use crate::shared::messages::{GroupParts, HostEvent, OrderAsker, ShardHandle, ToExecutor};
use crate::shared::records::{InternalRecord, Reservations, WriteChunk, answer_chunk};
use crate::shared::replica::{Follower, ShardShared};
use bytes::Bytes;
use disk_space::Disks;
use execution::Executing;
use holdfast_consensus::deputy;
use holdfast_consensus::kind::{HEARTBEAT, HEARTBEAT_RESPONSE, VOTE_RESPONSE};
use holdfast_consensus::log::index::IndexShare;
use holdfast_consensus::pacing::Pacing;
use holdfast_consensus::{Committed, Outputs, Recovery, Replica, Role, RoleChange};
use holdfast_link::{Replies, not_primary_payload};
use holdfast_memory::pool::{Account, Class};
use holdfast_platform::clock;
use holdfast_platform::faults::{self, Point};
use holdfast_platform::room::Room;
use holdfast_proto::frame::{AnswerStatus, BATCH_HEADER_LEN, BatchHeader, Response, is_durable};
use holdfast_proto::ids::{LogIndex, NodeId, RaftId, ShardId, Term};
use holdfast_proto::ranges::Ranges;
use holdfast_proto::rng::Rng;
use holdfast_proto::v1;
use orders::Awaited;
use progress::SyncPoints;
use stall::Stalls;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Later its state has had a life of its own, and a difference is no sign that its source was wrong.
const COPY_TOLD_FOR: Duration = Duration::from_secs(60);
/// Committed entries, and their bytes, that may wait on a replica which does not lead: its executor is woken for
/// many at once, and at each tick. A replica that is elected has to apply them first, which takes a millisecond or
/// two.
const UNAPPLIED_MAX: usize = 64;
const UNAPPLIED_BYTES_MAX: usize = 256 * 1024;

/// A new primary has better things to do than to drop lanes: it starts after 10 s.
const RETIRE_AFTER_TICKS: u32 = 200;
/// The lease is given up after a second without reads.
const LEASE_TICKS: u32 = 20;
/// Half a second.
const FOLLOWERS_EVERY_TICKS: u32 = 10;
/// Workers retired with one tick. Each costs a look at every slot.
const RETIRE_AT_ONCE: usize = 16;

/// A record that is not applied by then was lost with a leadership.
const CLOCK_RETRY: Duration = Duration::from_secs(1);

/// Workers whose lanes the shards drop.
pub(crate) fn retired(topology: &v1::Topology) -> Ranges {
    topology.retired_workers.iter().map(|range| (range.first, range.last)).collect()
}

pub(crate) struct Group {
    pub(crate) replica: Replica,
    /// That of `handle`.
    shared: Arc<ShardShared>,
    handle: ShardHandle,
    pending: Pending,
    pacing: Pacing,
    pub(super) transferees: Transferees,
    /// Entries of ours that are not committed yet, oldest first. Their writers are told when the
    /// leadership goes before that.
    in_flight: VecDeque<(LogIndex, Bytes, Reservations)>,
    executing: Executing,
    term: Term,
    leads: bool,
    serves: bool,
    clock: ShardClock,
    /// When a record was proposed that says how far the clock is ahead.
    clock_asked: Option<Duration>,
    seeds: Rng,
    ticks_serving: u32,
    /// Workers whose retirement was proposed since we lead.
    retiring: Ranges,
    /// The last entry that the executor was given.
    given_to_executor: LogIndex,
    /// Of those, entries and bytes for which it was not woken yet.
    unapplied: (usize, usize),
    apply_lag: ApplyLag,
    /// Those of the loop that it has had, or goes without.
    pub(super) ticks: u64,
    /// Each entry is synced before it counts as persisted.
    synced: bool,
    sync_points: SyncPoints,
    /// Nothing is to survive a loss of power.
    volatile: bool,
    /// The number of the last recovery that is known to lose nothing.
    lossless: Option<u64>,
    /// How many voters the shard is planned to have.
    planned_voters: usize,
    /// Records in our latest entry.
    last_count: u32,
    /// Writes gather until then; `None`: they do not.
    gather_until: Option<Duration>,
    /// How far the others were, and since when.
    followers: BTreeMap<RaftId, (LogIndex, Duration)>,
    ticks_without_reads: u32,
    /// Ticks until the others' progress is published again.
    followers_in: u32,
    stalls: Stalls,
    /// The process ends when this quarantine record is committed. Nothing is proposed behind it.
    last_entry: Option<LogIndex>,
    scrubs: Scrubs,
    /// Who has offered it a checkpoint last.
    offered_by: RaftId,
    /// Whose checkpoint it has taken, and when: audits need to know.
    copy_of: Option<(RaftId, Duration)>,
    catch_up: CatchUp,
    /// Orders that are done when something happens.
    awaited: Vec<(Awaited, OrderAsker)>,
    disks: Disks,
    pub(super) index_share: IndexShare,
    /// Members that are given up, whose votes this one has, and what they would say.
    absent: Vec<RaftId>,
    answers: Vec<v1::RaftMessage>,
    /// When [`Self::go_on`] is next due. Between ticks the loop skips the groups that are not due.
    pub(super) due_at: Option<Duration>,
}

impl Group {
    pub(crate) fn new(parts: GroupParts) -> Self {
        Self {
            replica: parts.replica,
            shared: Arc::clone(&parts.handle.shared),
            handle: parts.handle,
            pending: Pending::default(),
            pacing: Pacing::default(),
            transferees: Transferees::default(),
            in_flight: VecDeque::new(),
            executing: Executing::default(),
            term: Term(0),
            leads: false,
            serves: false,
            clock: ShardClock::default(),
            clock_asked: None,
            seeds: Rng::new(parts.seed),
            ticks: 0,
            ticks_serving: 0,
            retiring: Ranges::default(),
            given_to_executor: LogIndex(0),
            unapplied: (0, 0),
            apply_lag: ApplyLag::new(parts.queue_bytes, &Account::new(Class::Replication))
                .with_fair_share(parts.fair_queue_bytes),
            synced: parts.persistence == v1::PersistenceMode::AofAlways,
            volatile: parts.persistence == v1::PersistenceMode::None,
            lossless: parts.recovery.lossless.then_some(parts.recovery.number),
            sync_points: SyncPoints::default(),
            planned_voters: 0,
            last_count: 0,
            gather_until: None,
            followers: BTreeMap::new(),
            ticks_without_reads: 0,
            followers_in: 0,
            stalls: Stalls::default(),
            last_entry: None,
            offered_by: RaftId(0),
            copy_of: None,
            scrubs: Scrubs::new(clock::monotonic(), parts.seed),
            catch_up: CatchUp::new(clock::monotonic()),
            awaited: Vec::new(),
            disks: Disks::default(),
            index_share: IndexShare::default(),
            absent: Vec::new(),
            answers: Vec::new(),
            due_at: Some(Duration::ZERO),
        }
    }

    pub(crate) fn shard(&self) -> ShardId {
        self.shared.shard
    }

    /// Writes of a link. A leader that does not serve yet keeps them: it will in a moment.
    pub(crate) fn take_writes(&mut self, shell: &mut Shell, chunk: WriteChunk) {
        if self.leads {
            self.pending.push(chunk);
        } else {
            let payload = self.not_primary();
            answer_chunk(
                shell.replies(self.shared.instance),
                chunk.records(),
                AnswerStatus::NotPrimary,
                &payload,
            );
        }
    }

    pub(crate) fn take_internal(&mut self, records: &[InternalRecord]) {
        // The executor asks again if the leadership went in between.
        if self.serves {
            self.pending.push_internal(self.shared.shard, records);
        }
    }

    /// Goes by what the topology says of its shard and instance, and takes part in the recovery that it names.
    pub(crate) fn follow(&mut self, now: Duration, topology: &v1::Topology) {
        let spec = topology.spec_of(self.shared.instance);
        if let Some(mode) = spec.map(v1::ClusterSpec::persistence) {
            self.synced = mode == v1::PersistenceMode::AofAlways;
            self.volatile = mode == v1::PersistenceMode::None;
        }
        self.planned_voters = spec.map_or(0, |spec| spec.replicas as usize);
        let Some(shard) = topology.shard(self.shard()) else { return };
        let lossless = shard.recovery.as_ref().filter(|recovery| recovery.lossless);
        self.lossless = self.lossless.max(lossless.map(|recovery| recovery.number));
        if let Some(recovery) = recovery_of(shard, self.shared.raft_id) {
            self.replica.recover(now, recovery);
        }
    }

    /// The first leader after a loss ends all sessions before it serves: their workers may go by answers
    /// to what is lost.
    fn end_recovery(&mut self, now: Duration, shell: &Shell) {
        let Some(number) = self.replica.wants_recovery() else { return };
        let mut records = vec![InternalRecord::recover()];
        if self.volatile
            && self.lossless != Some(number)
            && !self.replica.is_refounded()
            && !shell.log.is_cut_within_boot()
        {
            records.push(InternalRecord::flush());
        }
        let mut own = Pending::default();
        own.push_internal(self.shard(), &records);
        self.begin_time(shell);
        let time_ms = self.clock.stamp(now);
        let level = shell.level.max(self.shared.progress.level());
        let header = BatchHeader { level, count: 0, time_ms, seed: self.seeds.draw(), grow_to: 0 };
        let Some(entry) = own.next_entry(header) else { return };
        match self.replica.propose_recovery(now, entry.data) {
            Ok(_) => tracing::warn!(shard = %self.shard(), "the shard goes on after a loss"),
            Err(error) => tracing::warn!(shard = %self.shard(), %error, "the shard waits"),
        }
    }

    /// One message of another replica.
    pub(crate) fn step(&mut self, now: Duration, shell: &Shell, message: v1::RaftMessage) {
        let Some(message) = self.take_repair(message) else { return };
        let shard = self.shard();
        let (term, from) = (Term(message.term), RaftId(message.from));
        if message.kind == HEARTBEAT && term == self.term && !self.leads {
            self.shared.peers.another_loads.store(message.loads, Ordering::Relaxed);
            if message.settled > 0 {
                self.stalls.end();
            }
            if message.time_us > 0 {
                self.clock.hear(clock::monotonic(), term, message.time_us);
            }
        }
        if message.kind == VOTE_RESPONSE {
            shell.node.clock.hear_vote(&message);
        }
        self.disks.hear(now, &message);
        self.pacing.hear(&message);
        if message.kind == HEARTBEAT_RESPONSE {
            self.stalls.hear(now, &message);
            self.transferees.hear(now, from, message.loads);
            self.transferees.hear_memory(now, from, message.memory_beside_data);
            self.publish_followers_memory(now);
        }
        let shared = &self.shared;
        let bytes = message.entries.iter().map(|entry| entry.data.len()).sum();
        if !message.entries.is_empty()
            && message.term == self.term.0
            && (self.apply_lag.leave(now, shared.progress.applied_index(), bytes)
                || self.stays_behind(&message, &shell.node.room))
            && shared.progress.stall().is_none()
        {
            // As if it were lost: the leader sends it again.
            return;
        }
        if !self.claim_room(now, &message, &shell.node.room) {
            // Likewise.
            return;
        }
        match self.replica.step(now, message) {
            Ok(()) => {}
            Err(error) if error.is_final() => {
                let raft_id = self.shared.raft_id;
                shell.log.condemn(shard, raft_id);
                let lost = hosting::Input::Amnesia { raft_id, reason: error.to_string() };
                shell.event(HostEvent::Replica(lost));
            }
            Err(error) => tracing::debug!(%shard, %error, "message refused"),
        }
    }

    /// For `count` ticks, of which the replica gets one.
    pub(crate) fn tick(&mut self, now: Duration, count: u32, shell: &Shell, retired: &Ranges) {
        self.replica.keep_next_index(self.executing.has_batch());
        self.replica.tick(now);
        self.fit_log(now, &shell.node.room);
        self.publish_followers_memory(now);
        self.drop_entries_beyond_memory(now, shell);
        self.drop_entries_beyond_index(now, shell);
        if self.shared.progress.stall().is_some() {
            self.replica.stand_still();
        }
        if self.scrubs.is_due(now) {
            self.handle.executor.send(ToExecutor::Scrub);
        }
        if self.leads {
            self.pacing.follow(self.shared.raft_id, &self.replica.membership());
            self.look_at_followers(now, count, shell);
            self.look_at_disks(now, shell);
            self.look_at_reads();
            self.look_at_stall(now, shell);
        }
        self.leave_if_loading(now);
        self.wake_executor();
        self.look_at_execution(now, shell);
        if self.serves {
            // Not the beginning of this turn: the process may have been paused since.
            self.follow_clock(clock::monotonic(), shell);
            self.retire(count, retired);
        }
        if !self.catch_up.is_over() {
            self.catch_up.look(now, &self.replica.status());
        }
        self.publish_status();
        self.tick_awaited();
    }

    /// Everything older is applied: our entries go on from its time.
    fn begin_time(&mut self, shell: &Shell) {
        let shared = &self.shared;
        let unix_us = shell.node.clock.surely_reached_us();
        let (ahead_ms, applied_ms) = (shared.time.clock_ahead_ms(), shared.time.cluster_time_ms());
        self.clock.begin(clock::monotonic(), unix_us, ahead_ms, applied_ms);
        self.clock_asked = None;
        shared.time.publish_time(self.clock.distance());
    }

    fn follow_clock(&mut self, now: Duration, shell: &Shell) {
        let shared = &self.shared;
        let before_ms = shared.time.clock_ahead_ms();
        let is_trusted = !shell.node.clock.awaits_majority();
        let was_set =
            self.clock.follow(now, shell.node.clock.unix_us(), before_ms).filter(|_| is_trusted);
        shared.time.publish_time(self.clock.distance());
        let Some(ahead_ms) = was_set else { return self.clock_asked = None };
        if self.clock_asked.is_some_and(|at| now < at + CLOCK_RETRY) {
            return;
        }
        self.clock_asked = Some(now);
        let (shard, by_s) = (shared.shard, (ahead_ms - before_ms) as f64 / 1000.0);
        let text = format!(
            "most of the cluster's clocks were set by {by_s:+} s; times to live are not affected"
        );
        tracing::warn!(%shard, text);
        shell.event(HostEvent::Report { shard, kind: "clock-set", text });
        self.take_internal(&[InternalRecord::set_clock(ahead_ms)]);
    }

    /// The lease is kept while reads come, and for a second after.
    fn look_at_reads(&mut self) {
        if self.shared.role.reads_came.swap(false, Ordering::Relaxed) {
            self.ticks_without_reads = 0;
        } else {
            self.ticks_without_reads = self.ticks_without_reads.saturating_add(1);
        }
        self.replica.want_lease(self.ticks_without_reads < LEASE_TICKS);
    }

    /// Publishes how far the others are, for INFO and metrics.
    fn look_at_followers(&mut self, now: Duration, ticks: u32, shell: &Shell) {
        if self.followers_in >= ticks {
            self.followers_in -= ticks;
            return;
        }
        self.followers_in = FOLLOWERS_EVERY_TICKS - 1;
        let shared = &self.shared;
        let last = LogIndex(self.replica.status().last_index);
        let others = self.replica.progress();
        let others = others.iter().filter(|peer| peer.raft_id != shared.raft_id);
        let former = std::mem::take(&mut self.followers);
        let mut published = Vec::new();
        for peer in others {
            let since = match former.get(&peer.raft_id) {
                Some((matched, since)) if *matched == peer.matched && peer.matched < last => *since,
                _ => now,
            };
            self.followers.insert(peer.raft_id, (peer.matched, since));
            published.push(Follower {
                raft_id: peer.raft_id,
                node: shell.node_of(shared.shard, peer.raft_id),
                online: peer.active && !peer.snapshot,
                is_heir: self.is_heir(peer),
                matched: peer.matched,
                lag: now.saturating_sub(since),
            });
        }
        shared.peers.publish_followers(published);
        // Those who take the places of replicas that cannot apply the log get a state from after that.
        let needed = self.stalls.last_poison(now).filter(|_| self.serves);
        if needed.is_some_and(|poison| self.replica.status().checkpoint_index < poison.0) {
            self.handle.executor.send(ToExecutor::Checkpoint(None));
        }
    }

    /// Every primary proposes all retirements anew: they do nothing the second time.
    fn retire(&mut self, ticks: u32, retired: &Ranges) {
        self.ticks_serving = self.ticks_serving.saturating_add(ticks);
        if self.ticks_serving < RETIRE_AFTER_TICKS {
            return;
        }
        let new: Vec<(u64, u64)> = retired.without(&self.retiring).take(RETIRE_AT_ONCE).collect();
        if !new.is_empty() {
            new.iter().for_each(|(first, last)| self.retiring.insert(*first, *last));
            let records: Vec<_> =
                new.into_iter().map(|(first, last)| InternalRecord::retire(first, last)).collect();
            self.take_internal(&records);
        }
    }

    /// Proposes what waits and carries out what the replica wants, but for messages and writes: the shell has
    /// them leave when all groups have gone on.
    pub(crate) fn go_on(&mut self, now: Duration, shell: &mut Shell, out: &mut Outputs) {
        self.look_at_attempt(now, shell);
        if self.replica.is_replaying() {
            self.pace_replay(now);
        }
        self.answer_if_busy(now, shell);
        self.leave_if_stale(now);
        self.propose(now, shell);
        loop {
            self.replica.ready(now, out);
            self.pacing.pace(now, &mut out.messages);
            if out.is_empty() {
                break;
            }
            let was_in_flight = !self.in_flight.is_empty();
            self.carry_out(now, shell, out);
            for answer in std::mem::take(&mut self.answers) {
                // It may be too late, as any message.
                let _ = self.replica.step(now, answer);
            }
            if self.synced && was_in_flight && self.in_flight.is_empty() {
                self.begin_gathering(now, shell);
            }
            self.propose(now, shell);
        }
        self.count_arrears(now);
        if self.replica.is_replaying() {
            self.shared.progress.wake_when_applied.store(true, Ordering::SeqCst);
            if self.shared.progress.stall().is_some() {
                self.replica.stand_still();
            }
        }
        self.shared.role.publish_lease(self.replica.lease_until());
        if !self.awaited.is_empty() {
            self.end_changes();
        }
        self.due_at = self.wake_at();
    }

    fn propose(&mut self, now: Duration, shell: &mut Shell) {
        if self.last_entry.is_some() {
            return;
        }
        if self.leads && !self.serves {
            self.end_recovery(now, shell);
        }
        self.dispatch_batch(now, shell);
    }

    /// The next entry gets no earlier time than what its writers have seen on other shards.
    fn stamp_after_causes(&mut self, now: Duration, shell: &Shell) {
        let ahead_ms = self.shared.time.clock_ahead_ms();
        self.clock.not_before(now, shell.node.clock.cause_ms().saturating_add_signed(-ahead_ms));
    }

    /// Nothing is written or read.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.replica.is_at_rest()
            && !self.executing.has_batch()
            && (!self.leads || self.ticks_without_reads >= LEASE_TICKS)
    }

    /// Before a message, which may be its leader's: that one's lease relies on it counting from now, the loop's tick `ticks`.
    pub(super) fn skip_missed_ticks(&mut self, ticks: u64) {
        if !self.leads {
            self.ticks = ticks;
        }
    }

    pub(super) fn touch(&mut self) {
        self.due_at = Some(Duration::ZERO);
    }

    pub(super) fn is_due(&self, now: Duration) -> bool {
        self.due_at.is_some_and(|at| at <= now)
    }

    /// When this group wants another turn, if nothing else happens.
    fn wake_at(&self) -> Option<Duration> {
        let gathered = self.gather_until.filter(|_| self.serves && !self.pending.is_empty());
        [gathered, self.pacing.wake_at(), self.replica.lease_renewal_at()]
            .into_iter()
            .flatten()
            .min()
    }

    fn next_entry(&mut self, now: Duration, shell: &Shell) -> Option<(Bytes, Reservations)> {
        if self.pending.is_empty() {
            return None;
        }
        let time_ms = self.clock.stamp(now);
        // Another primary may have known of a higher one already.
        let level = shell.level.max(self.shared.progress.level());
        let (seed, grow_to) =
            (self.seeds.draw(), self.shared.limits.grow_to.load(Ordering::Relaxed));
        let entry =
            self.pending.next_entry(BatchHeader { level, count: 0, time_ms, seed, grow_to })?;
        self.last_count = entry.count;
        Some((self.fit_entry(now, &shell.node.room, entry.data), entry.reservations))
    }

    /// Carries out the replica's outputs in their order of duties.
    fn carry_out(&mut self, now: Duration, shell: &mut Shell, out: &mut Outputs) {
        let shard = self.shard();
        // Whoever gets these messages may lead at once, while this thread waits for a processor: what this
        // replica may do no longer ends before they leave.
        if let Some(role) = out.role.take() {
            self.take_role(shell, role);
            shell.let_executors_run();
        }
        self.shared.role.publish_lease(self.replica.lease_until());
        for message in &mut out.messages {
            match message.kind {
                HEARTBEAT if self.serves => {
                    // Builds that also know older format versions take no checkpoint beyond this.
                    message.settled = self.shared.progress.applied_index().0;
                    message.spares_short = self.spares_short();
                    message.time_us = self.clock.time_us(clock::monotonic());
                    message.loads = self.transferees.another_loads(RaftId(message.to));
                }
                HEARTBEAT_RESPONSE => {
                    self.shared.progress.stall().inspect(|it| stall::report(*it, message));
                    // Neither could serve if it were handed the shard.
                    message.loads =
                        self.shared.progress.loads.load(Ordering::Relaxed) || self.is_stale();
                    message.memory_beside_data =
                        holdfast_memory::left_beside(|| shell.data_bytes()).unwrap_or(0);
                    let applied = self.shared.progress.applied_index();
                    message.asks_again = self.apply_lag.asks_again(now, applied);
                    self.disks.tell(&shell.node.room, message);
                }
                VOTE_RESPONSE => {
                    message.unix_us = shell.node.clock.unix_us();
                    self.disks.tell(&shell.node.room, message);
                }
                _ => {}
            }
        }
        if !self.absent.is_empty() {
            let is_absent = |m: &mut v1::RaftMessage| self.absent.contains(&RaftId(m.to));
            let unsent = out.messages.extract_if(.., is_absent);
            self.answers.extend(unsent.filter_map(|message| deputy::answer(&message)));
        }
        shell.send(shard, &mut out.messages);
        shell.let_executors_run();
        for write in &mut out.writes {
            write.sync |= write.entries.iter().any(|entry| is_durable(&entry.data));
        }
        shell.writes.append(&mut out.writes);
        if let Some(meta) = out.restored.take() {
            self.handle.executor.send(ToExecutor::Restore(meta.index));
            shell.let_executors_run();
        }
        if !out.committed.is_empty() {
            #[cfg(feature = "simulation")]
            shell.probes.note_committed(shard, self.shared.raft_id, &out.committed);
            self.take_committed(now, std::mem::take(&mut out.committed));
            shell.let_executors_run();
        }
        if let Some(serving) = out.serving.take() {
            self.take_serving(shell, serving);
            shell.let_executors_run();
        }
        for (token, index) in out.reads.drain(..) {
            self.handle.executor.send(ToExecutor::ReadPoint { token, index });
            shell.let_executors_run();
        }
        if !out.reads_failed.is_empty() {
            let failed = std::mem::take(&mut out.reads_failed);
            self.handle.executor.send(ToExecutor::ReadsFailed(failed));
        }
        if let Some(install) = out.install.take() {
            self.offered_by = install.from;
            let leader = shell.node_of(shard, install.from);
            let (index, term) = (install.meta.index, install.meta.term);
            shell.event(HostEvent::Install { shard, leader, index, term });
        }
        if std::mem::take(&mut out.checkpoint_wanted) {
            self.handle.executor.send(ToExecutor::Checkpoint(None));
        }
        if let Some(index) = out.checkpoint_recorded.take() {
            // Not by the host, which may be waiting for the room of the former one.
            self.shared.checkpoints.recorded_index.store(index.0, Ordering::Relaxed);
            shell.event(HostEvent::CheckpointRecorded { shard, index });
        }
        out.membership = None;
    }

    fn take_committed(&mut self, now: Duration, committed: Vec<Committed>) {
        let last = committed.last().map_or(LogIndex(0), |entry| entry.index);
        if !self.awaited.is_empty() {
            for entry in &committed {
                self.note_committed(entry);
            }
        }
        self.sync_points.note_committed(&committed);
        while self.in_flight.front().is_some_and(|(index, ..)| *index <= last) {
            self.in_flight.pop_front();
        }
        faults::reach(Point::AfterCommit);
        if self.serves {
            self.shared.commit_queue.commit(self.executing.before_batch(last));
        }
        self.given_to_executor = last;
        let bytes = committed.iter().map(|entry| entry.data.len()).sum();
        // A stalled executor drops them.
        if self.shared.progress.stall().is_none() {
            self.apply_lag.add(now, last, bytes, self.shared.progress.applied_index());
        }
        self.unapplied = (self.unapplied.0 + committed.len(), self.unapplied.1 + bytes);
        self.handle.executor.send_quietly(ToExecutor::Committed(committed));
        let (entries, bytes) = self.unapplied;
        let many = entries >= UNAPPLIED_MAX || bytes >= UNAPPLIED_BYTES_MAX;
        if self.leads || many || self.replica.is_replaying() {
            self.wake_executor();
        }
    }

    /// For what it was given quietly.
    fn wake_executor(&mut self) {
        if std::mem::take(&mut self.unapplied).0 > 0 {
            self.handle.turns.help();
        }
    }

    fn take_role(&mut self, shell: &mut Shell, role: RoleChange) {
        let shard = self.shard();
        let leader = shell.node_of(shard, role.leader);
        let leads = role.role == Role::Leader;
        // Also when it went and came back within one turn.
        let lost = self.leads && (!leads || role.term != self.term);
        self.term = role.term;
        self.scrubs.follow(clock::monotonic(), role.leader != RaftId(0));
        self.shared.peers.another_loads.store(false, Ordering::Relaxed);
        self.shared.role.publish_role(leads, role.term, leader);
        shell.let_executors_run();
        if lost {
            self.lose_leadership(shell);
        }
        if leads != self.leads {
            tracing::info!(%shard, term = %role.term, leads, %leader, "role changed");
        }
        self.leads = leads;
        self.publish_status();
        if role.leader != RaftId(0) && !leads {
            self.end_awaited(|awaited| match awaited {
                Awaited::Transfer { to, asked_in, .. } if *asked_in < role.term => {
                    let other = || format!("replica {} was elected", role.leader);
                    Some(if *to == role.leader { Ok(()) } else { Err(other()) })
                }
                _ => None,
            });
        }
        self.handle.executor.send(ToExecutor::RoleChanged);
    }

    fn take_serving(&mut self, shell: &mut Shell, serving: bool) {
        self.serves = serving;
        if serving {
            self.begin_time(shell);
            self.shared.commit_queue.open(self.term);
            (self.retiring, self.ticks_serving) = (Ranges::default(), 0);
        }
        let (shard, term, node) = (self.shard(), self.term, shell.node.node);
        let announcement = Response::PrimaryIs { shard, term, node };
        if serving {
            // Ahead of whatever the executor hands out from now on: proxies drop messages of a node that
            // they do not know as the primary.
            self.shared.links.broadcast(&announcement);
        }
        self.shared.role.publish_lease(self.replica.lease_until());
        self.shared.role.publish_serving(serving);
        shell.let_executors_run();
        self.publish_status();
        self.handle.executor.send(ToExecutor::RoleChanged);
        if serving {
            // For links that were opened in between.
            self.shared.links.broadcast(&announcement);
            shell.event(HostEvent::Serving { shard, term });
            tracing::info!(%shard, %term, "serving as primary");
        }
    }

    /// Tells every writer that waits to turn to the new primary; what was proposed may still be
    /// committed, and is then found as done by its lane and seq.
    fn lose_leadership(&mut self, shell: &mut Shell) {
        self.serves = false;
        self.shared.progress.undecided.store(0, Ordering::Relaxed);
        self.followers.clear();
        self.pacing = Pacing::default();
        self.shared.peers.publish_followers(Vec::new());
        self.shared.role.publish_serving(false);
        shell.let_executors_run();
        self.shared.limits.set_out_of_room(false);
        self.shared.role.publish_lease(None);
        let payload = self.not_primary();
        self.shared.commit_queue.close(payload);
        let status = AnswerStatus::NotPrimary;
        let proposed = self.in_flight.drain(..).map(|(_, entry, _)| entry);
        let proposed = proposed.chain(self.executing.end());
        for entry in proposed {
            answer_chunk(
                shell.replies(self.shared.instance),
                &entry[BATCH_HEADER_LEN..],
                status,
                &payload,
            );
        }
        for chunk in self.pending.drain() {
            answer_chunk(shell.replies(self.shared.instance), chunk.records(), status, &payload);
        }
    }

    /// The replica leaves this thread.
    pub(crate) fn close(&mut self, shell: &mut Shell) {
        self.lose_leadership(shell);
        self.shared.role.publish_role(false, self.term, NodeId(0));
        self.handle.executor.send(ToExecutor::RoleChanged);
        self.handle.executor.send(ToExecutor::Stop);
    }

    pub(crate) fn checkpoint_taken(&mut self, now: Duration, index: LogIndex, room: &Room) {
        // Writes go before what is archived.
        let archived = self.shared.archive.archived(now).filter(|_| !room.is_short());
        self.replica.keep_log_after(archived);
        if let Err(error) = self.replica.checkpoint_taken(now, index) {
            tracing::debug!(shard = %self.shard(), %index, %error, "checkpoint not recorded");
        }
    }

    /// The checkpoint that the replica awaited is durable here.
    pub(crate) fn fetched(&mut self, now: Duration, index: LogIndex) {
        match self.replica.install_snapshot(now, index) {
            Ok(()) => self.copy_of = Some((self.offered_by, now)),
            Err(error) => {
                tracing::info!(shard = %self.shard(), %index, %error, "checkpoint not installed");
            }
        }
    }

    fn publish_status(&self) {
        let mut status = self.replica.status();
        let copy_of = self.copy_of.filter(|(_, at)| clock::monotonic() < *at + COPY_TOLD_FOR);
        status.copy_of = copy_of.map_or(0, |(source, _)| source.0);
        status.catches_up = !status.serving && !self.catch_up.is_over();
        self.shared.publish_status(status);
    }

    fn not_primary(&self) -> [u8; 16] {
        not_primary_payload(self.shared.role.term(), self.shared.role.leader_node())
    }
}

/// The last recovery of a shard, if this replica takes part in it.
pub(crate) fn recovery_of(shard: &v1::ShardInfo, raft_id: RaftId) -> Option<Recovery> {
    let listed = shard.replicas.iter().any(|replica| replica.raft_id == raft_id.0);
    let recovery = shard.recovery.as_ref().filter(|_| listed)?;
    (!recovery.left_out.contains(&raft_id.0)).then(|| recovery.into())
}

pub(crate) fn refuse_chunk(replies: &mut Replies, chunk: &WriteChunk) {
    let payload = not_primary_payload(Term(0), NodeId(0));
    answer_chunk(replies, chunk.records(), AnswerStatus::NotPrimary, &payload);
}
