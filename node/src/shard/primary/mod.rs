//! A primary executes a batch before the log has it. Its state is then *ahead* of the log, and whatever tells of that
//! waits in the [commit queue](holdfast_link::CommitQueue).
//!
//! The consensus loop dispatches one batch at a time, with the index that its entry will have, and proposes nothing
//! else until that entry is back. A batch whose entry is committed needs no applying. If another entry is committed in
//! its place, the state is [repaired](super::repair).

pub(super) mod audit;
pub(super) mod duties;
mod holds;
mod info;
pub(super) mod moves;
pub(super) mod quarantine;
pub(super) mod reads;
pub(super) mod server;

use super::Executor;
use crate::shared::loops::Told;
use crate::shared::messages::{Requests, ToConsensus, ToExecutor};
use crate::storage::marker::Position;
use bytes::Bytes;
use holdfast_consensus::{Committed, EntryKind};
use holdfast_engine::{
    Allowance, Engine, Execution, Lookahead, MoveError, Records, may_run_script, replay,
};
use holdfast_link::Ticket;
use holdfast_memory::{growth_bytes_max, transient};
use holdfast_platform::clock;
use holdfast_platform::sync::lock;
use holdfast_proto::frame::{BATCH_HEADER_LEN, BatchHeader, RecordHeader, flags};
use holdfast_proto::ids::{LogIndex, WorkerId};
use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// A script may log a quarter of the free memory, because an entry is held several times on its way. This is the floor
/// of that limit.
const EFFECTS_BYTES_MIN: u64 = 8 << 20;

/// Once a batch has run this long, its remaining scripts are answered `Busy`. Proxies resend those whose clients are
/// still connected, behind other clients' requests.
const LONG_BATCH: Duration = Duration::from_secs(2);

/// A batch that is executed and not known to be committed.
struct Uncommitted {
    ticket: Ticket,
    /// Its random seed tells the entry from any other.
    header: BatchHeader,
    executed_at: Instant,
    /// Published at the commit.
    audit: Option<[u8; 16]>,
    /// Answered at the commit.
    move_steps: Vec<(u64, Result<(), MoveError>)>,
}

/// The batches of a primary, from their dispatch to their commit.
#[derive(Default)]
pub(super) struct Pipeline {
    /// Requests that hand out state, and wait until that is committed.
    pub(super) awaiting_commit: Vec<ToExecutor>,
    pub(super) moves: moves::Moves,
    pub(super) quarantine: quarantine::Quarantine,
    /// Another thread takes this turn, and may hold the consensus loop.
    pub(super) is_inline: bool,
    /// Oldest first. The first follows on [`Executor::applied`].
    batches: VecDeque<Uncommitted>,
    /// Dispatched by the consensus loop, and not yet executed.
    pub(super) next: Option<Requests>,
    /// Something needs a committed state, so the next batch waits until the others are committed.
    pub(super) is_draining: bool,
    /// The next batch waits for room in the memory pool.
    pub(super) awaits_memory: bool,
    /// The last entry whose output has messages: later ones must not overtake them.
    pub(super) messages_until: LogIndex,
    /// See [`Committed::recovery`]; of the last applied entry.
    pub(super) recovery: u64,
}

impl Pipeline {
    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// The newest uncommitted entry. Once it is committed, the whole state is.
    pub(super) fn newest(&self) -> Option<Ticket> {
        self.batches.back().map(|batch| batch.ticket)
    }

    /// When the oldest uncommitted batch was executed.
    pub(super) fn waiting_since(&self) -> Option<Instant> {
        self.batches.front().map(|batch| batch.executed_at)
    }
}

impl Executor {
    /// The last entry that the state has, committed or not.
    pub(super) fn executed_index(&self) -> LogIndex {
        self.pipeline.newest().map_or(self.applied, |ticket| ticket.index)
    }

    /// Whether the state is that of [`Self::applied`], so that it may be saved or handed out. If it is only ahead, it will
    /// be after the next commit, provided that the caller asks in every turn.
    pub(super) fn is_committed(&mut self) -> bool {
        let is_stale = self.engine.is_stale();
        self.pipeline.is_draining |= !self.pipeline.is_empty() && !is_stale;
        self.pipeline.is_empty() && !is_stale
    }

    /// Executes the dispatched batch, unless a drain, a cross-shard read or a lack of memory delays it.
    pub(super) fn execute_next(&mut self) {
        if self.reads.holds.is_active() && self.pipeline.next.is_some() {
            return self.reads.holds.defer(clock::instant(), Vec::new());
        }
        if self.pipeline.is_draining || self.stopped {
            return;
        }
        let Some(requests) = self.pipeline.next.take() else { return };
        self.pipeline.awaits_memory = !self.has_memory(|executor| {
            let mut commands = Records::new(&requests.data[BATCH_HEADER_LEN..]);
            commands.all(|command| command.is_some_and(|it| executor.engine.is_cheap(it)))
        });
        if self.pipeline.awaits_memory {
            return self.pipeline.next = Some(requests);
        }
        self.note_role();
        let Ticket { term, index } = requests.ticket;
        let is_fit = self.shared.role.is_serving()
            && self.shared.role.term() == term
            && self.executed_index().0 + 1 == index.0
            && !self.engine.is_stale();
        let has_parked = self.reads.parked() > 0;
        if has_parked {
            lock(&self.shared.execution.parked_reads).extend(self.reads.repeatable());
        }
        let entry = is_fit.then(|| self.execute(&requests));
        if has_parked {
            lock(&self.shared.execution.parked_reads).clear();
        }
        let (shard, mut told) = (self.shared.shard, Told::default());
        self.node.consensus.send_quietly(ToConsensus::Executed { shard, term, entry }, &mut told);
        // Reads that waited for these writes leave with them.
        self.serve_ready_reads();
        self.flush();
        self.node.consensus.help(told);
    }

    fn execute(&mut self, Requests { ticket, data, disk_bytes }: &Requests) -> Bytes {
        let (header, records) =
            replay::records(ticket.index.0, data).expect("its own loop made it");
        self.notifier.watch_for_others(&mut self.engine);
        self.shared.marker.set_input_bytes(data.len());
        self.shared.progress.publish_level(header.level);
        self.bound_replies(true);
        self.replies.hold(Some(*ticket));
        self.replies.moment_ms = header.time_ms.saturating_add_signed(self.engine.clock_ahead_ms());
        let mut execution =
            self.engine.begin_batch(data.clone(), header, self.allowance(*disk_bytes));
        let mut lookahead = Lookahead::of_entry(&self.engine, &data[BATCH_HEADER_LEN..]);
        let (begun, mut ordinal, mut audit) = (clock::instant(), 0, None);
        let (mut clock, place) = (begun, self.pipeline.recovery << 48 | ticket.index.0);
        self.checkpoint.peaks.begin_entry(begun, &self.engine);
        // The link has checked that each record is whole.
        for replay::Record { number, header: request, body } in records.map_while(Result::ok) {
            lookahead.advance(&self.engine);
            let is_late = clock - begun > LONG_BATCH && may_run_script(request.op, body);
            let lacks_memory = request.worker != WorkerId::SHARD
                && !self.memory.admission.hold_replies(self.outcomes.buf.len());
            if is_late || lacks_memory || self.engine.is_stale() {
                execution.skip(&request);
                self.replies.busy(request.worker, request.tag);
                continue;
            }
            let before = self.statistics.before_record(&self.engine, &self.outcomes, &request);
            let at = Position { index: ticket.index, record: number };
            let is_refused = self.execute_request(&mut execution, at, &request, body);
            if self.notifier.deliver_record(
                &mut self.engine,
                &mut self.replies,
                &mut self.outcomes,
                (place, &mut ordinal),
                &request,
            ) {
                self.pipeline.messages_until = ticket.index;
            }
            self.memory.admission.end_request();
            if request.worker == WorkerId::SHARD {
                audit = self.after_own_record(&header, &request, body, is_refused).or(audit);
            } else {
                self.checkpoint.note_request(ticket.index, &request, body);
                clock =
                    self.statistics.after_request(&self.outcomes, &request, body, before, clock);
            }
            // Not earlier: an audit computes its digest in `after_own_record`, and may crash there.
            self.shared.marker.set_executing(None);
        }
        let entry = self.engine.end_batch(execution);
        let move_steps = std::mem::take(&mut self.outcomes.steps);
        let batch = Uncommitted { ticket: *ticket, header, executed_at: clock, audit, move_steps };
        self.pipeline.batches.push_back(batch);
        self.statistics.slowlog.note_ends(&self.outcomes.completions);
        self.answer_outcomes();
        self.ask_for_slow_clients();
        self.replies.hold(None);
        self.checkpoint.replay += clock - begun;
        self.checkpoint.end_entry(clock - begun, &self.engine);
        self.publish_memory();
        self.shared.progress.is_stale.store(self.engine.is_stale(), Ordering::Relaxed);
        self.note_memory();
        entry
    }

    fn allowance(&self, disk_bytes: u64) -> Allowance {
        let memory =
            growth_bytes_max().min(self.shared.peers.followers_memory.load(Ordering::Relaxed));
        // A batch can log 1.5 times the limit of one script.
        let bytes = (memory / 4).max(EFFECTS_BYTES_MIN).min(disk_bytes / 3 * 2);
        Allowance {
            grow_to: self.shared.limits.grow_to.load(Ordering::Relaxed),
            is_out_of_memory: self.shared.limits.is_out_of_memory(),
            effects_bytes_max: bytes.min(self.node.effects_bytes_max) as usize,
        }
    }

    /// Returns whether it was refused as a poison request.
    fn execute_request(
        &mut self,
        execution: &mut Execution,
        position: Position,
        header: &RecordHeader,
        body: &[u8],
    ) -> bool {
        // A request that is early would be answered without using up its `seq`, and come again.
        let is_due = |engine: &Engine| {
            header.seq == 0
                || engine.lane_next(header.slot, header.worker).unwrap_or(1) == header.seq
        };
        if !self.pipeline.quarantine.is_empty()
            && is_due(&self.engine)
            && self.pipeline.quarantine.take(header, self.engine.time_ms())
        {
            self.report_quarantined(position, header, body);
            let error = quarantine::error_for(header).as_bytes();
            let header = RecordHeader { flags: header.flags | flags::REFUSED, ..*header };
            self.engine.execute(execution, &header, error, &mut self.outcomes);
            return true;
        }
        self.shared.marker.set_executing(Some(quarantine::id_of(header)));
        if let Some(error) = self.memory.limit.refuse_code(&self.engine, header.op, body) {
            let header = RecordHeader { flags: header.flags | flags::REFUSED, ..*header };
            self.engine.execute(execution, &header, error.as_bytes(), &mut self.outcomes);
            return false;
        }
        let mut execute = || {
            super::strike(&self.engine, header, body);
            transient::count(|| self.engine.execute(execution, header, body, &mut self.outcomes));
        };
        // A thread that runs a cheap batch inline may hold the consensus loop, so no quarantine could be logged.
        match self.pipeline.is_inline {
            true => execute(),
            false => self.shared.execution.attempt.make(execute),
        }
        false
    }

    /// Takes a committed entry if it is the oldest batch that is ahead. Any other means that all of those are lost.
    pub(super) fn take_own_entry(&mut self, entry: &Committed) -> bool {
        let Some(batch) = self.pipeline.batches.pop_front() else { return false };
        let is_own = entry.kind == EntryKind::Normal
            && batch.ticket == Ticket { term: entry.term, index: entry.index }
            && BatchHeader::decode(&entry.data).is_ok_and(|it| it.seed == batch.header.seed);
        if !is_own {
            self.pipeline.batches.clear();
            self.discard_batches(entry.index);
            return false;
        }
        self.engine.commit_batch();
        self.note_length(entry);
        if let Some(digest) = batch.audit {
            self.shared.progress.publish_audit(entry.index, digest);
        }
        self.outcomes.steps = batch.move_steps;
        self.answer_move_steps();
        self.count_entry(batch.header.count, entry);
        true
    }

    /// A checkpoint has replaced the state.
    pub(super) fn forget_batches(&mut self) {
        self.pipeline.batches.clear();
    }
}
