//! The executor: one thread that owns the engine of one replica.
//!
//! On a primary it executes batches ([`primary`]), serves reads, and proposes what time demands (expiry, ends of
//! waits). On a [`follower`] it applies committed batches. Everything it is told comes through one mailbox; answers leave
//! once per turn. A few cheap commands are executed by the thread that brings them ([`running`]).

mod checkpoint;

mod follower;
mod memory;
mod notifier;
mod poison;
mod primary;
mod repair;
mod resp;
mod running;
#[cfg(feature = "simulation")]
mod sim;
mod statistics;

use crate::shared::NodeShared;
use crate::shared::messages::{HostEvent, ToExecutor};
use crate::shared::replica::{Settings, ShardShared};
use crate::storage::marker::Position;
use checkpoint::CheckpointJob;
use holdfast_consensus::Committed;
use holdfast_engine::{Engine, EngineConfig, Outcomes};
use holdfast_link::{self as link, Replies};
use holdfast_memory::BURST_BYTES;
use holdfast_memory::{GROWTH_BYTES, grow_ahead, pool, trim};
use holdfast_platform::sync::Mailbox;
use holdfast_platform::{clock, faults};
use holdfast_proto::frame::{BatchHeader, RecordHeader, RecordOp};
use holdfast_proto::ids::LogIndex;
use holdfast_proto::parameters::ClusterSettings;
use memory::Memory;
use notifier::Notifier;
use poison::Guard;
use primary::duties::Duties;
use primary::reads::Reads;
use primary::{Pipeline, moves, quarantine};
use repair::Repair;
use statistics::Statistics;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Executors run scripts, whose values nest deeper than the default of 2 MiB is meant for.
pub(crate) const EXECUTOR_STACK_BYTES: usize = 8 * 1024 * 1024;

/// How often a primary looks for due keys and waits, and parked reads are looked through.
pub(crate) const DUTY_PERIOD: Duration = Duration::from_millis(100);
/// The same without anything that could fall due.
const IDLE_DUTY_PERIOD: Duration = Duration::from_secs(1);

/// Between two parts of flushed data that an idle executor frees.
const GARBAGE_PAUSE: Duration = Duration::from_millis(1);

/// What an executor starts with.
pub(crate) struct Start {
    pub(crate) node: Arc<NodeShared>,
    pub(crate) shared: Arc<ShardShared>,
    pub(crate) inbox: Mailbox<ToExecutor>,
    pub(crate) engine: Engine,
    /// The index of the state in `engine`.
    pub(crate) applied: LogIndex,
    /// The last entry on the disk, committed or not.
    pub(crate) log_end: LogIndex,
    pub(crate) folder: PathBuf,
    pub(crate) settings: Settings,
}

pub(crate) struct Executor {
    node: Arc<NodeShared>,
    shared: Arc<ShardShared>,
    inbox: Mailbox<ToExecutor>,
    engine: Engine,
    /// The last committed entry that the state has.
    applied: LogIndex,
    /// Whether answers go out: the role as of the last [`ToExecutor::RoleChanged`] or batch.
    primary: bool,
    stopped: bool,
    settings: ClusterSettings,
    /// What the engine has answered to the present entry.
    outcomes: Outcomes,
    replies: Replies,
    notifier: Notifier,
    pipeline: Pipeline,
    reads: Reads,
    duties: Duties,
    memory: Memory,
    guard: Guard,
    repair: Repair,
    checkpoint: CheckpointJob,
    statistics: Statistics,
}

impl Executor {
    pub(crate) fn new(start: Start) -> Self {
        let Start { node, shared, inbox, engine, applied, log_end, folder, settings } = start;
        let marker = &shared.marker;
        let mut pipeline = Pipeline::default();
        if let Some(id) = marker.take_poison_request() {
            pipeline
                .quarantine
                .add(id, clock::wall_ms().saturating_add_signed(-engine.clock_ahead_ms()));
        }
        let mut executor = Self {
            primary: false,
            stopped: false,
            settings: ClusterSettings::default(),
            outcomes: Outcomes::new(),
            replies: Replies::with_commit_queue(Arc::clone(&shared.commit_queue)),
            notifier: Notifier::new(Arc::clone(&shared)),
            pipeline,
            reads: Reads::default(),
            duties: Duties::default(),
            memory: Memory::new(node.executing.clone(), &shared.execution, log_end),
            guard: Guard::new(marker.clone()),
            repair: Repair::default(),
            checkpoint: CheckpointJob::new(
                folder,
                applied,
                marker.failed_saves(),
                Arc::clone(&node.room),
            ),
            statistics: Statistics::default(),
            node,
            shared,
            inbox,
            engine,
            applied,
        };
        executor.take_settings(&settings);
        executor.reconfigure_engine();
        executor.publish();
        executor.note_loaded();
        executor
    }

    /// Handles what came, then does what time demands.
    pub(crate) fn turn(&mut self, inputs: &mut Vec<ToExecutor>, next_duty: &mut Instant) {
        self.bound_replies(self.primary);
        self.shared.marker.step();
        let begun = self.checkpoint.is_running().then(clock::instant);
        self.reads.begin_turn();
        self.replies.refresh(&self.shared.links);
        let told = !inputs.is_empty();
        for input in inputs.drain(..) {
            if self.reads.holds.is_active() {
                self.handle_held(input);
            } else {
                self.handle(input);
            }
        }
        self.expire_holds();
        self.execute_next();
        let now = clock::instant();
        if told {
            *next_duty = (*next_duty).min(now + DUTY_PERIOD);
        }
        if now >= *next_duty || self.unblock_is_due() {
            self.do_duties();
            *next_duty = now + if self.is_idle() { IDLE_DUTY_PERIOD } else { DUTY_PERIOD };
        }
        if self.reads.wait_for_room() {
            self.serve_ready_reads();
        }
        self.keep_within_memory();
        let was_draining = std::mem::take(&mut self.pipeline.is_draining);
        if !self.stopped {
            self.look_at_repairs();
            std::mem::take(&mut self.pipeline.awaiting_commit)
                .into_iter()
                .for_each(|it| self.handle(it));
        }
        if !self.stopped {
            self.step_checkpoint();
        }
        self.flush();
        if let Some(begun) = begun.filter(|_| !self.stopped) {
            self.make_up_for(clock::since(begun));
        }
        self.engine.collect_garbage();
        self.look_at_waste();
        if was_draining {
            self.execute_next();
        }
    }

    /// Hands the replies on, and with them the memory that was reserved for making them.
    #[inline]
    fn flush(&mut self) {
        self.replies.flush();
        self.memory.admission.release();
    }

    /// Whether requests may be executed now, as far as memory goes. `are_cheap` is only asked if there is little.
    #[inline]
    fn has_memory(&mut self, are_cheap: impl FnOnce(&Self) -> bool) -> bool {
        self.pipeline.is_inline
            || self.memory.admission.admit(self.shared.data.used_bytes())
            || are_cheap(self)
    }

    /// Nothing falls due with time alone.
    fn is_idle(&self) -> bool {
        let expires = self.shared.counters.expires.load(Ordering::Relaxed);
        let has_duties = self.primary && (expires > 0 || self.memory.limit.is_evicting())
            || self.checkpoint.is_requested();
        self.reads.parked() == 0 && !has_duties && !self.repair.is_active()
    }

    /// When the next turn is due if nothing comes before.
    pub(crate) fn deadline(&self, next_duty: Instant) -> Instant {
        let now = clock::instant();
        let next_duty = self.reads.holds.deadline().map_or(next_duty, |end| end.min(next_duty));
        if let Some(wait) =
            self.checkpoint.wait().or_else(|| self.engine.has_garbage().then_some(GARBAGE_PAUSE))
        {
            return next_duty.min(now + wait);
        }
        if self.reads.wait_for_room() || self.pipeline.awaits_memory {
            return now + pool::POLL;
        }
        if self.primary
            && let Some(at_ms) = self.engine.next_unblock_at()
        {
            let wait =
                Duration::from_millis(at_ms.saturating_sub(self.shared.time.now_ms()).max(1));
            return next_duty.min(now + wait);
        }
        next_duty
    }

    fn handle(&mut self, input: ToExecutor) {
        let hands_out_state = match &input {
            ToExecutor::MoveSlots(step, _) => {
                moves::is_fetch(step) && self.shared.role.is_serving()
            }
            input => matches!(input, ToExecutor::Digest(_)),
        };
        if hands_out_state && !self.is_committed() {
            return self.pipeline.awaiting_commit.push(input);
        }
        match input {
            ToExecutor::Committed(entries) => self.apply(entries),
            ToExecutor::Execute(requests) => self.pipeline.next = Some(requests),
            ToExecutor::Repair(from, message) => self.take_repair_message(from, message),
            ToExecutor::Reads(batch) => self.take_reads(batch),
            ToExecutor::MoveSlots(step, asker) => self.take_move_step(&step, asker),
            ToExecutor::ReadPoint { token, index } => self.take_read_point(token, index),
            ToExecutor::Confirm(answer) => self.confirm(answer),
            ToExecutor::RoleChanged => self.take_role(),
            ToExecutor::LinkLost => self.suspend_waiters_of_absent(),
            ToExecutor::Checkpoint(answer) => self.checkpoint.want(answer),
            ToExecutor::CheckpointEvent(event) => self.take_checkpoint_event(event),
            ToExecutor::Scrub => self.scrub(),
            ToExecutor::ReadsFailed(tokens) => self.refuse_rounds(&tokens),
            ToExecutor::Restore(index) => self.restore(index),
            ToExecutor::Settings(settings) => self.take_settings(&settings),
            ToExecutor::Digest(answer) => {
                // The asker may have given up.
                let _ = answer.send((self.engine.digest().to_vec(), self.applied));
            }
            ToExecutor::Stop => self.stopped = true,
        }
    }

    #[cold]
    fn report_quarantined(&self, position: Position, header: &RecordHeader, body: &[u8]) {
        let (shard, text) = (self.shared.shard, quarantine::describe(header, body));
        let record = bytes::Bytes::copy_from_slice(body);
        self.node.tell_host(HostEvent::Quarantined { shard, position, text, record });
    }

    /// What one of the shard's own records means beyond the engine. Returns the digest of an audit.
    fn after_own_record(
        &mut self,
        batch: &BatchHeader,
        header: &RecordHeader,
        body: &[u8],
        is_refused: bool,
    ) -> Option<[u8; 16]> {
        self.duties.applied(header);
        match header.op {
            RecordOp::Evict => self.memory.limit.applied(),
            RecordOp::Audit if is_refused => self.duties.audits.give_up(&self.shared),
            RecordOp::Audit => {
                return self
                    .duties
                    .audits
                    .audit(&mut self.engine, body)
                    .filter(|_| !self.engine.is_stale());
            }
            RecordOp::Quarantine => {
                self.pipeline
                    .quarantine
                    .add(u64::from_le_bytes(*body.first_chunk()?), batch.time_ms);
            }
            _ => {}
        }
        None
    }

    fn count_entry(&mut self, records: u32, entry: &Committed) {
        let counters = &self.shared.counters;
        counters.writes.fetch_add(records.into(), Ordering::Relaxed);
        counters.batches.fetch_add(1, Ordering::Relaxed);
        counters.log_bytes.fetch_add(entry.data.len() as u64, Ordering::Relaxed);
        self.checkpoint.count(records.into(), entry.data.len() as u64);
    }

    fn answer_outcomes(&mut self) {
        if self.primary && !self.outcomes.completions.is_empty() && self.shared.role.is_serving() {
            self.replies.answer_all(&mut self.outcomes);
        }
        self.outcomes.clear();
        link::empty(&mut self.outcomes.buf, self.replies.share_bytes.unwrap_or(usize::MAX));
    }

    fn note_role(&mut self) {
        let primary = self.shared.role.is_leader();
        if primary != self.primary {
            self.primary = primary;
            self.notifier.follow_role(&mut self.engine, primary);
            self.engine.drop_interpreters();
        }
    }

    fn take_role(&mut self) {
        self.note_role();
        if !self.primary {
            self.refuse_parked();
            self.refuse_move_steps();
            self.duties.forget_proposals();
            self.memory.limit.applied();
        }
    }

    /// Puts what is loaded in the engine's place. False: the process ends.
    fn load(&mut self, load: impl FnOnce(EngineConfig) -> anyhow::Result<Engine>) -> bool {
        let config = self.engine.config().clone();
        // First: the node may have no memory for both.
        self.engine = Engine::new(config.clone());
        if self.shared.data.used_bytes() >= BURST_BYTES {
            trim();
        }
        match load(config) {
            Ok(engine) => {
                self.engine = engine;
                self.reconfigure_engine();
                self.notifier.watch(&mut self.engine);
                true
            }
            Err(error) => {
                self.stopped = true;
                self.node.stop.fatal(format!("{error:#}"));
                false
            }
        }
    }

    fn take_settings(&mut self, Settings { spec, busy_neighbours }: &Settings) {
        for parameter in self.settings.take(spec) {
            tracing::error!(
                parameter,
                "the value makes no sense to this version: it stays as it was"
            );
        }
        self.statistics.configure(&self.settings);
        let script_time_max_ms = u64::from(self.settings.script_time_max) * 1000;
        self.shared.execution.script_time_max_ms.store(script_time_max_ms, Ordering::Relaxed);

        self.checkpoint.configure(self.settings.save_points(spec.persistence()));
        self.configure_memory(spec.memory_divisor(), *busy_neighbours);
        self.inform_scripts();
        self.notifier.configure(&mut self.engine, &self.settings, self.memory.limit.shards());
    }

    /// Publishes what others read without asking.
    fn publish(&mut self) {
        self.publish_memory();
        self.shared.publish_applied(self.applied, &self.engine);
    }

    /// It also says how long a command may take.
    fn publish_memory(&self) {
        let before = self.shared.data.publish_memory(&self.engine);
        if self.shared.data.used_bytes() / GROWTH_BYTES > before / GROWTH_BYTES {
            grow_ahead();
        }
    }

    fn publish_figures(&mut self) {
        let databases = 0..self.engine.config().databases;
        let shared = &self.shared;
        shared.data.publish_contents(&self.engine);
        let expires = databases.map(|db| self.engine.expires_count(db)).sum();
        shared.counters.expires.store(expires, Ordering::Relaxed);
        shared.counters.memory_max.store(self.memory.limit.max_bytes(), Ordering::Relaxed);
        let stats = self.engine.stats();
        shared.counters.hits.store(stats.keyspace_hits, Ordering::Relaxed);
        shared.counters.misses.store(stats.keyspace_misses, Ordering::Relaxed);
        shared.counters.expired.store(stats.expired_keys, Ordering::Relaxed);
        shared.counters.evicted.store(stats.evicted_keys, Ordering::Relaxed);
        shared.counters.slow.store(self.statistics.slowlog.total(), Ordering::Relaxed);
        shared.counters.parked.store(self.reads.parked() as u64, Ordering::Relaxed);
    }
}

/// Crashes if a test has made this record poison, unless it is a duplicate.
#[inline]
fn strike(engine: &Engine, header: &RecordHeader, body: &[u8]) {
    faults::strike(body, || {
        engine.lane_next(header.slot, header.worker).unwrap_or(1) == header.seq
            || matches!(header.op, RecordOp::Expire | RecordOp::Evict)
    });
}
