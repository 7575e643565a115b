//! What the primary puts into the log by itself: ends of waits, expired keys, the passing of time.

use super::audit::Audits;
use crate::shard::Executor;

use crate::shared::NodeShared;
use crate::shared::messages::ToConsensus;
use crate::shared::records::{InternalRecord, PROPOSAL_TIMEOUT, may_propose, under_way_from};
use crate::shared::replica::{Follower, ShardShared};
use holdfast_engine::{EngineLimits, NAMES_BYTES_MAX};
use holdfast_memory::{growth_bytes_max, pool};
use holdfast_platform::clock;
use holdfast_platform::sync::lock;
use holdfast_proto::frame::{AnswerStatus, RecordHeader, RecordOp};
use holdfast_proto::transaction::STALLED_TAG;

use holdfast_proto::ids::LogIndex;
use holdfast_proto::slot::Slot;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Waits ended by one proposal.
const UNBLOCKS_MAX: usize = 1024;
/// Waits suspended by one proposal: about a megabyte.
const SUSPENSIONS_MAX: usize = 16 * 1024;
/// Keys looked at by one turn of the expiry cycle, times `active-expire-effort`; with ten turns per second a
/// shard keeps up with 200,000 keys falling due per second.
const EXPIRE_BUDGET: usize = 20_000;
/// Fields of hashes deleted by one turn.
const EXPIRE_FIELDS: usize = 20_000;
/// After so long some waiters that are left over are served however busy the links are.
const LEFT_OVER_MAX: Duration = Duration::from_secs(1);
/// Writes are refused when there were too few replicas for this long: a new primary has not heard of all at
/// first, and what it knows of them is up to half a second old.
const SHORTAGE_MIN: Duration = Duration::from_secs(1);

/// Which of the primary's own records are under way. None is proposed twice at a time.
#[derive(Default)]
pub(crate) struct Duties {
    pub(in crate::shard) audits: Audits,
    tick: Option<Instant>,
    unblock: Option<Instant>,
    /// All waiters that were due were left over, and their links had no room.
    unblock_after: Option<Instant>,
    /// Since when waiters have been due all the time, or were last late.
    due_since: Option<Instant>,
    suspend: Option<Instant>,
    expire: Option<Instant>,
    limits: Option<Instant>,
    /// Since when there are too few replicas.
    short_since: Option<Instant>,
    /// What was applied at the last look, if the log had more, and since when that is so.
    stuck_at: Option<(LogIndex, Instant)>,
}

impl Duties {
    fn watch_log(&mut self, applied: LogIndex, last: LogIndex) {
        let former = self.stuck_at.filter(|(index, _)| *index == applied);
        self.stuck_at =
            (last > applied).then(|| former.unwrap_or_else(|| (applied, clock::instant())));
    }

    /// Nothing gets committed. What was proposed is not lost then: it would be executed as often as it is proposed.
    pub(in crate::shard) fn is_stalled(&self, applied: LogIndex) -> bool {
        self.stuck_at
            .is_some_and(|(at, since)| at == applied && clock::since(since) > PROPOSAL_TIMEOUT / 2)
    }

    /// A record of the shard's own was applied.
    pub(crate) fn applied(&mut self, header: &RecordHeader) {
        match header.op {
            RecordOp::Tick => self.tick = None,
            RecordOp::Unblock => (self.unblock, self.suspend) = (None, None),
            RecordOp::Expire | RecordOp::ExpireFields => self.expire = None,
            RecordOp::SetLimits => self.limits = None,
            _ => {}
        }
    }

    /// What was under way may be lost with the leadership.
    pub(in crate::shard) fn forget_proposals(&mut self) {
        *self = Self { audits: std::mem::take(&mut self.audits), ..Self::default() };
    }

    pub(crate) fn want_tick(
        &mut self,
        node: &NodeShared,
        shared: &ShardShared,
        tick: InternalRecord,
    ) {
        if may_propose(self.tick) {
            self.tick = Some(clock::instant());
            node.consensus.send(ToConsensus::Internal { shard: shared.shard, records: vec![tick] });
        }
    }
}

impl Executor {
    pub(in crate::shard) fn unblock_is_due(&self) -> bool {
        self.primary
            && may_propose(self.duties.unblock)
            && !self.duties.is_stalled(self.applied)
            && self.engine.next_unblock_at().is_some_and(|at| at <= self.shared.time.now_ms())
            && self.duties.unblock_after.is_none_or(|at| at <= clock::instant())
    }

    pub(in crate::shard) fn do_duties(&mut self) {
        self.publish_figures();
        self.statistics.configure(&self.settings);
        self.give_up_old_reads();
        self.notifier.forget_absent_readers(&mut self.engine, &self.replies);
        self.count_replicas();
        self.bound_buffers();
        self.engine.shed_replies();
        self.notifier.end_period();
        if !self.shared.role.is_serving() {
            return;
        }
        self.duties.watch_log(self.applied, self.shared.last_index());
        if self.duties.is_stalled(self.applied) {
            return;
        }
        self.report_stalled_transactions();
        self.checkpoint.shorten_for_followers(&self.shared);
        self.duties.audits.propose(&self.node, &self.shared);
        if may_propose(self.duties.suspend) {
            self.suspend_waiters_of_absent();
        }
        let now_ms = self.shared.time.now_ms().max(self.engine.time_ms());
        let mut records = Vec::new();
        if may_propose(self.duties.unblock) {
            self.collect_unblocks(now_ms, &mut records);
        }
        let (pauses, shared) = (&self.pipeline.quarantine, &self.shared);
        let is_expiry_paused = pauses.is_expiry_paused(now_ms);
        shared.data.expiry_paused.store(is_expiry_paused, Ordering::Relaxed);
        shared.data.eviction_paused.store(pauses.is_eviction_paused(now_ms), Ordering::Relaxed);
        let is_paused = is_expiry_paused || self.shared.links.subscribers.is_paused();
        if may_propose(self.duties.expire) && !is_paused {
            self.collect_expired(now_ms, &mut records);
        }
        // Mostly it is in the log already: the host brings it there with the new settings.
        let newest = lock(&self.shared.engine_limits);
        let limits =
            newest.clone().unwrap_or_else(|| EngineLimits::of_settings(&self.settings, None));
        if may_propose(self.duties.limits) && self.engine.config().limits != limits {
            self.duties.limits = Some(clock::instant());
            records.push(InternalRecord::set_limits(&limits));
        }
        if !records.is_empty() {
            let shard = self.shared.shard;
            self.node.consensus.send(ToConsensus::Internal { shard, records });
        }
    }

    /// Any worker can settle them, and their own may be gone.
    fn report_stalled_transactions(&mut self) {
        let Some(stalled) = self.engine.stalled_transactions(self.shared.time.now_ms()) else {
            return;
        };
        self.replies.refresh(&self.shared.links);
        for worker in self.replies.workers() {
            self.replies.answer(worker, STALLED_TAG, AnswerStatus::Reply, &stalled);
        }
    }

    /// A worker that comes back sends all its waits again, whether it has lost the link or never had one.
    pub(in crate::shard) fn suspend_waiters_of_absent(&mut self) {
        if !self.shared.role.is_serving() {
            return;
        }
        self.replies.refresh(&self.shared.links);
        let present = self.replies.workers();
        let waiters = self.engine.waiters_of_absent(&present).take(SUSPENSIONS_MAX);
        let records: Vec<_> = waiters.map(InternalRecord::suspend).collect();
        if !records.is_empty() {
            self.duties.suspend = Some(clock::instant());
            self.node.consensus.send(ToConsensus::Internal { shard: self.shared.shard, records });
        }
    }

    /// `min-replicas-to-write`.
    fn count_replicas(&mut self) {
        let wanted = self.settings.min_replicas_to_write;
        let lag_max = Duration::from_secs(self.settings.min_replicas_max_lag.into());
        let is_good = |follower: &&Follower| follower.online && follower.lag <= lag_max;
        // Either of them being 0 turns it off.
        let is_short = wanted > 0
            && !lag_max.is_zero()
            && self.shared.role.is_serving()
            && self.shared.peers.followers().iter().filter(is_good).count() < wanted;
        let since = self.duties.short_since.unwrap_or_else(clock::instant);
        self.duties.short_since = is_short.then_some(since);
        self.shared.limits.set_lacks_replicas(is_short && clock::since(since) >= SHORTAGE_MIN);
    }

    fn collect_unblocks(&mut self, now_ms: u64, records: &mut Vec<InternalRecord>) {
        if self.engine.next_unblock_at().is_none_or(|at| at > now_ms) {
            self.duties.due_since = None;
            return;
        }
        let is_late =
            self.duties.due_since.take_if(|at| clock::since(*at) > LEFT_OVER_MAX).is_some();
        self.duties.due_since.get_or_insert_with(clock::instant);
        self.replies.refresh(&self.shared.links);
        let with_room = self
            .replies
            .workers_with_room(growth_bytes_max() as usize / 4, is_late.then(clock::monotonic));
        let has_room = |worker| with_room.contains(&worker);
        let due: Vec<_> = self.engine.due_unblocks(now_ms, has_room).take(UNBLOCKS_MAX).collect();
        if due.is_empty() {
            self.duties.unblock_after = Some(clock::instant() + 5 * pool::POLL);
        } else {
            self.duties.unblock = Some(clock::instant());
        }
        records.extend(due.into_iter().map(|(w, slot, seq)| InternalRecord::unblock(w, slot, seq)));
    }

    fn collect_expired(&mut self, now_ms: u64, records: &mut Vec<InternalRecord>) {
        let mut due: Vec<(u16, Slot, Vec<u8>)> = Vec::new();
        let budget = EXPIRE_BUDGET * self.settings.active_expire_effort;
        self.engine.due_expired(now_ms, budget, &mut due);
        let mut fields = Vec::new();
        if due.iter().map(|(_, _, key)| key.len()).sum::<usize>() < NAMES_BYTES_MAX {
            self.engine.due_fields(now_ms, EXPIRE_FIELDS, &mut fields);
        }
        if due.is_empty() && fields.is_empty() {
            return;
        }
        // One record per run of keys of the same database and slot: a record has one of each.
        due.sort_unstable_by_key(|due| (due.0, due.1));
        let groups = due.chunk_by(|a, b| (a.0, a.1) == (b.0, b.1));
        records.extend(groups.map(|group| {
            let keys = group.iter().map(|(_, _, key)| self.engine.name_for_log(key));
            InternalRecord::expire(group[0].0, group[0].1, keys)
        }));
        records.extend(fields.iter().map(|due| InternalRecord::expire_fields(due, &self.engine)));
        self.duties.expire = Some(under_way_from(records));
    }
}
