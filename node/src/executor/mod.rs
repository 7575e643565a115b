//! The executor: one thread that owns the engine of one replica.
//!
//! On a primary it executes batches ([`primary`]), serves reads, and proposes what time demands (expiry, ends of
//! waits). On a follower it applies committed batches. Everything it is told comes through one mailbox; answers leave
//! once per turn. A few cheap commands are executed by the thread that brings them ([`running`]).

mod aside;
mod audit;
mod backlog;
mod bookkeeping;
mod checkpoint;
mod duties;
mod holds;
mod info;
mod memory;
mod moves;
mod one_by_one;
mod outlet;
mod peaks;
mod primary;
mod publish;
mod quarantine;
mod reads;
mod repack;
mod repair;
mod running;
mod server;
mod slot_usage;
mod slowlog;
mod swelling;
mod tracking;
mod trials;

use crate::allocator::bursts::BURST_BYTES;
use crate::allocator::{GROWTH_BYTES, grow_ahead, spill, surges, trim};
use crate::core::hosting;
use crate::links::{self, Replies};
use crate::loops::Told;
use crate::mailbox::Mailbox;
use crate::mark::{Mark, Place};
use crate::messages::{HostEvent, ToConsensus, ToExecutor};
use crate::shard_shared::ShardShared;
use crate::shared::NodeShared;
use aside::{Aside, Kept, Treatment};
use audit::Audits;
use backlog::Effort;
use checkpoint::CheckpointJob;
use duties::Duties;
use holdfast_consensus::{Committed, EntryKind, StoredState};
use holdfast_engine::{Engine, EngineConfig, EngineLimits, Lookahead, Outcomes, Watched};
use holdfast_platform::clock;
use holdfast_platform::faults::{self, Point};
use holdfast_proto::events::EventClasses;
use holdfast_proto::frame::{
    BATCH_HEADER_LEN, BatchHeader, RECORD_HEADER_LEN, RecordHeader, RecordOp, is_executed,
    sets_aside,
};
use holdfast_proto::glob::Allowance;
use holdfast_proto::ids::{LogIndex, WorkerId};
use holdfast_proto::level::{LEVEL_MIN, describe_unknown};
use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::v1;
use holds::Holds;
use memory::MemoryLimit;
use moves::Moves;
use one_by_one::{OwnTurn, Replay};
use peaks::Peaks;
use primary::Ahead;
use quarantine::Quarantine;
use reads::Reads;
pub(crate) use repack::Packing;
use repack::Repack;
use repair::Repair;
use slot_usage::SlotUsage;
use slowlog::Slowlog;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use swelling::Swelling;
use tracking::Tracked;
use trials::Trials;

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
    pub(crate) spec: Arc<v1::ClusterSpec>,
}

pub(crate) struct Executor {
    node: Arc<NodeShared>,
    shared: Arc<ShardShared>,
    inbox: Mailbox<ToExecutor>,
    engine: Engine,
    /// The last committed entry that the state has.
    applied: LogIndex,
    ahead: Ahead,
    /// Requests that hand out state, and wait until that is committed.
    awaiting_commit: Vec<ToExecutor>,
    repair: Repair,
    quarantine: Quarantine,
    mark: Mark,
    aside: Aside,
    effort: Effort,
    replay: Option<Replay>,
    own_turn: Option<OwnTurn>,
    /// While it stands still before an entry.
    kept: Option<Kept>,
    /// The state is not what the log says, and does not change any more.
    lost: bool,
    /// It has stopped within a record: nothing may look at the state any more.
    torn: bool,
    /// Whether answers go out: the role as of the last [`ToExecutor::RoleChanged`] or batch.
    primary: bool,
    replies: Replies,
    outcomes: Outcomes,
    reads: Reads,
    holds: Holds,
    trials: Trials,
    moves: Moves,
    duties: Duties,
    audits: Audits,
    memory: MemoryLimit,
    slowlog: Slowlog,
    slot_usage: SlotUsage,
    checkpoint: CheckpointJob,
    peaks: Peaks,
    repack: Repack,
    swelling: Swelling,
    settings: ClusterSettings,
    /// `notify-keyspace-events`, as far as anybody can hear of them.
    events: EventClasses,
    /// Of encodings, by the settings; the log has them when the primary has seen to it.
    limits: EngineLimits,
    /// Who read what, for client tracking.
    tracked: Tracked,
    /// For subscribers' patterns, until the next duties.
    matching: Allowance,
    pile: publish::Pile,
    /// See [`Mark::hurried_until`].
    hurried_until: LogIndex,
    /// What the engine reports.
    watched: Watched,
    stopped: bool,
}

impl Executor {
    pub(crate) fn new(start: Start) -> Self {
        let Start { node, shared, inbox, engine, applied, log_end, folder, spec } = start;
        let mark = node.checkpoints.mark(&folder, shared.raft_id, applied);
        shared.publish_reached(mark.reached());
        shared.mark.get_or_init(|| mark.clone());
        let mut quarantine = Quarantine::default();
        if let Some(id) = mark.take_poison() {
            quarantine.add(id, clock::wall_ms().saturating_add_signed(-engine.clock_ahead_ms()));
        }
        let mut executor = Self {
            ahead: Ahead::default(),
            awaiting_commit: Vec::new(),
            repair: Repair::default(),
            quarantine,
            replies: Replies::with_commit_queue(Arc::clone(&shared.commit_queue)),
            checkpoint: CheckpointJob::new(
                folder,
                applied,
                mark.failed_saves(),
                Arc::clone(&node.room),
            ),
            aside: Self::open_mark(&mark, applied),
            effort: Effort::new(log_end),
            replay: Some(Replay::new(log_end)),
            own_turn: None,
            hurried_until: mark.hurried_until(applied, log_end),
            mark,
            kept: None,
            lost: false,
            torn: false,
            node,
            shared,
            inbox,
            engine,
            applied,
            primary: false,

            outcomes: Outcomes::new(),
            reads: Reads::default(),
            holds: Holds::default(),
            trials: Trials::default(),
            moves: Moves::default(),
            duties: Duties::default(),
            audits: Audits::default(),
            memory: MemoryLimit::default(),
            peaks: Peaks::default(),
            repack: Repack::default(),
            swelling: Swelling::default(),
            slowlog: Slowlog::default(),
            slot_usage: SlotUsage::default(),
            settings: ClusterSettings::default(),
            events: EventClasses::default(),
            limits: EngineLimits::default(),
            tracked: Tracked::default(),
            matching: Allowance::default(),
            pile: publish::Pile::default(),
            watched: Watched::default(),
            stopped: false,
        };
        executor.take_settings(&spec);
        executor.reconfigure_engine();
        executor.publish();
        executor.note_loaded();
        executor
    }

    /// Handles what came, then does what time demands.
    pub(crate) fn turn(&mut self, inputs: &mut Vec<ToExecutor>, next_duty: &mut Instant) {
        self.bound_replies(self.primary);
        surges::take_part(&self.shared, self.uncounted_surge_bytes());
        self.mark.turn();
        self.effort.begin_turn();
        let begun = self.checkpoint.is_running().then(clock::instant);
        self.reads.begin_turn();
        self.replies.refresh(&self.node.links);
        let told = !inputs.is_empty();
        for input in &*inputs {
            if let ToExecutor::Committed(entries) = input {
                self.look_ahead(entries);
            }
        }
        for input in inputs.drain(..) {
            if self.holds.is_active() {
                self.handle_held(input);
            } else {
                self.handle(input);
            }
        }
        self.expire_holds();
        self.execute_next();
        self.end_own_turn();
        surges::hand_on();
        if self.torn {
            // No message leaves: its record may be refused with the one that was broken off. Proxies ask the next primary again.
            return;
        }
        self.effort.end_turn();
        self.settle();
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
        let was_draining = std::mem::take(&mut self.ahead.is_draining);
        if !self.stopped {
            self.look_at_repairs();
            std::mem::take(&mut self.awaiting_commit).into_iter().for_each(|it| self.handle(it));
        }
        if !self.stopped {
            self.step_checkpoint();
        }
        self.replies.flush();
        surges::hand_on();
        if let Some(begun) = begun.filter(|_| !self.stopped) {
            self.make_up_for(clock::since(begun));
        }
        self.engine.collect_garbage();
        self.try_script();
        self.look_at_waste();
        if was_draining {
            self.effort.begin_turn();
            self.execute_next();
            self.effort.end_turn();
        }
    }

    fn uncounted_surge_bytes(&self) -> usize {
        hosting::queue_bytes(self.node.memory_bytes, self.memory.shards()) as usize
    }

    /// After a record or read. Long answers stay counted until links have them, or all shards would make theirs before any is sent.
    #[inline]
    fn end_surge(&mut self, is_awaited: bool) {
        let held_bytes = || self.outcomes.buf.len() + self.replies.gathered_bytes();
        if surges::is_counting() && !(is_awaited && held_bytes() > self.uncounted_surge_bytes()) {
            surges::stop_counting();
        }
    }

    fn hand_on_long_answers(&mut self) {
        if surges::is_counting() {
            self.replies.flush();
            surges::hand_on();
        }
    }

    /// Nothing falls due with time alone.
    fn is_idle(&self) -> bool {
        let expires = self.shared.counters.expires.load(Ordering::Relaxed);
        let has_duties = self.primary && (expires > 0 || self.memory.is_evicting())
            || self.checkpoint.is_requested();
        self.reads.parked() == 0
            && self.trials.is_empty()
            && !has_duties
            && !self.repair.is_active()
    }

    /// When the next turn is due if nothing comes before.
    pub(crate) fn deadline(&self, next_duty: Instant) -> Instant {
        let now = clock::instant();
        if self.trials.is_running() {
            return now;
        }
        let next_duty = self.holds.deadline().map_or(next_duty, |end| end.min(next_duty));
        let next_duty = self.own_turn.as_ref().map_or(next_duty, |it| it.idle_until.min(next_duty));
        if let Some(wait) =
            self.checkpoint.wait().or_else(|| self.engine.has_garbage().then_some(GARBAGE_PAUSE))
        {
            return next_duty.min(now + wait);
        }
        if self.reads.wait_for_room() {
            return now + reads::ROOM_PERIOD;
        }
        if self.primary
            && let Some(at_ms) = self.engine.next_unblock_at()
        {
            let wait = Duration::from_millis(at_ms.saturating_sub(self.shared.now_ms()).max(1));
            return next_duty.min(now + wait);
        }
        next_duty
    }

    /// The memory fails: the state changes by no record of the log.
    #[cfg(feature = "simulation")]
    pub(crate) fn spoil(&mut self) {
        let mut body = Vec::new();
        let command: [&[u8]; 3] = [b"set", b"spoiled", b"1"];
        holdfast_proto::resp::encode::command(&mut body, command.into_iter());
        let header = RecordHeader {
            op: RecordOp::Command,
            flags: 0,
            db: 15,
            slot: holdfast_proto::slot::Slot::default(),
            worker: WorkerId::SHARD,
            seq: 0,
            first_unacked: 0,
            after: None,
            tag: 0,
            body_len: body.len() as u32,
        };
        let (level, time_ms) = (self.engine.level(), self.engine.time_ms());
        let batch = BatchHeader { level, count: 1, time_ms, seed: 0, grow_to: 0 };
        self.engine.apply(&batch, 0, &header, &body, &mut self.outcomes);
        self.outcomes.clear();
    }

    /// What it is doing has ended the process.
    #[cfg(feature = "simulation")]
    pub(crate) fn blame(&self) {
        self.mark.blame();
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped
    }

    /// The state and the index that it belongs to.
    #[cfg(feature = "simulation")]
    pub(crate) fn state(&self) -> (&Engine, LogIndex) {
        (&self.engine, self.applied)
    }

    /// Whether [`Self::state`] is more, or something else, than the log up to its index.
    #[cfg(feature = "simulation")]
    pub(crate) fn differs_from_log(&self) -> bool {
        !self.ahead.is_empty() || self.engine.is_stale()
    }

    fn handle(&mut self, input: ToExecutor) {
        if self.torn {
            return;
        }
        let hands_out_state = match &input {
            ToExecutor::MoveSlots(step, _) => moves::is_fetch(step) && self.shared.is_serving(),
            input => matches!(input, ToExecutor::Digest(_)),
        };
        if hands_out_state && !self.is_committed() {
            return self.awaiting_commit.push(input);
        }
        match input {
            ToExecutor::Committed(entries) => self.apply(entries),
            ToExecutor::Execute(requests) => self.ahead.next = Some(requests),
            ToExecutor::Repair(from, message) => self.take_repair_message(from, message),
            ToExecutor::Reads(batch) => self.take_reads(batch),
            ToExecutor::LongScript(record) => self.take_long_script(record),
            ToExecutor::MoveSlots(step, asker) => self.take_move_step(&step, asker),
            ToExecutor::ReadPoint { token, index } => self.take_read_point(token, index),
            ToExecutor::Confirm(answer) => self.confirm(answer),
            ToExecutor::RoleChanged => self.take_role(),
            ToExecutor::LinkLost => self.suspend_waiters_of_absent(),
            ToExecutor::Checkpoint(answer) => self.checkpoint.want(answer),
            ToExecutor::CheckpointEnded(result) => self.end_checkpoint(result),
            ToExecutor::CheckpointUnloadable(why) => self.end_unloadable_checkpoint(why),
            ToExecutor::CheckpointDamaged(index) => {
                self.effort.trust_what_was_found();
                self.checkpoint.damaged(index);
            }
            ToExecutor::CheckpointGone(index) => self.checkpoint.gone(index),
            ToExecutor::Scrub => self.scrub(),
            ToExecutor::ReadsFailed(tokens) => self.refuse_rounds(&tokens),
            ToExecutor::Restore(index) => self.restore(index),
            ToExecutor::Settings(spec) => self.take_settings(&spec),
            ToExecutor::Digest(answer) => {
                // The asker may have given up.
                let _ = answer.send((self.engine.digest().to_vec(), self.applied));
            }
            ToExecutor::Stop => self.stopped = true,
        }
    }

    fn apply(&mut self, entries: Vec<Committed>) {
        self.note_role();
        if self.primary {
            self.watch_for_others();
        }
        // More may have come in the turn in which it stopped, and is not what follows on its state.
        if self.lost || self.stopped {
            return;
        }
        let begun = clock::instant();
        let entries = self.repair.admit(entries);
        let mut entries = self.take_up(entries).into_iter();
        while let Some(entry) = entries.next() {
            if entry.index <= self.applied {
                continue;
            }
            let used_before = self.engine.has_garbage().then(|| self.engine.memory_used());
            self.ahead.recovery = entry.recovery;
            match self.aside.treatment_of(&entry) {
                _ if self.take_own_entry(&entry) => {}
                Treatment::Plain => self.apply_entry(&entry, Treatment::Plain),
                Treatment::Not(place) => {
                    self.stand_still(place, entry, entries);
                    break;
                }
                treatment => self.apply_with_care(&entry, treatment),
            }
            self.let_other_shards_go(entry.index);
            if self.stopped || self.lost {
                return;
            }
            self.applied = entry.index;
            self.install_patch_if_due();
            if surges::is_counting() {
                // Other shards may be waiting for its long answers to be gone.
                self.publish();
                self.note_memory();
                self.hand_on_long_answers();
            }
            // A replay has few turns: it would hold what was flushed, and all that has taken its place.
            if let Some(before) = used_before {
                self.engine.collect_garbage_for(self.engine.memory_used().saturating_sub(before));
            }
            // The next record has as long as it had on the primary, where it may have come in a turn of its own.
            if entries.len() > 0 {
                self.publish_memory();
                self.look_for_passed_excess();
                if self.effort.is_in_turn() {
                    self.look_at_waste();
                }
                if self.stopped {
                    return;
                }
            }
        }
        self.checkpoint.replay += clock::since(begun);
        self.look_for_passed_excess();
        self.publish();
        // Who has made room may use it as soon as the answer is there.
        self.note_memory();
        self.serve_ready_reads();
        faults::reach(Point::AfterApply);
        // Answers do not wait for what else is in this turn.
        self.replies.flush();
        surges::hand_on();
        // The consensus thread need not know at once, except before it can serve.
        if self.engine.is_stale() && self.shared.is_leader() {
            // It would begin to serve.
            return;
        }
        let shard = self.shared.shard;
        let applied = ToConsensus::Applied { shard, index: self.applied };
        let awaited = self.shared.wake_when_applied.swap(false, Ordering::SeqCst);
        if awaited || (self.primary && !self.shared.is_serving()) {
            self.node.consensus.send(applied);
        } else {
            self.node.consensus.send_quietly(applied, &mut Told::default());
        }
    }

    fn apply_entry(&mut self, entry: &Committed, treatment: Treatment) {
        if entry.kind != EntryKind::Normal {
            return;
        }
        if !is_executed(&entry.data) {
            self.shared.last_log_first.store(entry.index.0, Ordering::Relaxed);
        }
        if sets_aside(&entry.data) {
            return self.heed(entry);
        }
        let is_awaited = self.primary && entry.term == self.shared.term();
        self.wait_for_other_shards(&entry.data, is_awaited);
        self.note_length(entry);
        let reached = self.shared.begin_entry(entry.index);
        self.shared.applied_term.store(entry.term.0, Ordering::Relaxed);
        self.mark.enter(entry.index, reached);
        let is_late =
            !is_awaited && self.effort.is_far_behind(entry.index, || self.shared.last_index());
        self.shared.overdue.hurry(is_late || entry.index <= self.hurried_until);
        let Ok(batch) = BatchHeader::decode(&entry.data) else {
            return self.stop_at(entry.index, "its header is not understood");
        };
        if !(LEVEL_MIN..=self.node.level).contains(&batch.level) {
            let why = format!("it has {}", describe_unknown(batch.level));
            return self.stop_at(entry.index, &why);
        }
        self.replies.moment_ms = batch.time_ms.saturating_add_signed(self.engine.clock_ahead_ms());
        let mut at = BATCH_HEADER_LEN;
        let (mut ordinal, mut audited) = (0, None);
        let is_in_rest = self.aside.is_in_rest(entry.index);
        let entered = clock::instant();
        let mut clock = entered;
        self.peaks.begin_entry(entered, &self.engine);
        let is_open = |index| self.shared.backlog.is_open(index);
        let long_from = self.effort.begin_entry(entered, entry.index, is_open);
        // Whether another process has answered it is often not known here.
        let may_spill = !is_awaited && long_from.is_some();
        // What a primary has executed may have been answered: nothing of it is deferred or aborted.
        let long_from = long_from.filter(|_| !is_executed(&entry.data));
        // A thread that must not wait may hold the consensus loop, which could decide nothing.
        let goes_first = self.primary && long_from.is_some();
        let may_swell = self.bound_swelling(entry.term, goes_first);
        spill::begin_entry();
        self.bound_replies(is_awaited);
        self.memory.note_entry(batch.grow_to);
        let mut lookahead = Lookahead::of_entry(&self.engine, &entry.data[at..]);
        for position in 0..batch.count {
            lookahead.advance(&self.engine);
            let Ok(header) = RecordHeader::decode(&entry.data[at..]) else {
                return self.stop_at(entry.index, "a record in it is not understood");
            };
            at += RECORD_HEADER_LEN;
            let end = at + header.body_len as usize;
            let Some(body) = entry.data.get(at..end) else {
                return self.stop_at(entry.index, "a record in it is not whole");
            };
            at = end;
            let place = Place { index: entry.index, record: position };
            self.mark.record(position);
            let is_long = long_from.is_some_and(|from| clock >= from) && header.is_command();
            if is_long {
                self.look_up(place);
                clock = clock::instant();
            }
            if !is_awaited {
                self.wait_for_code_room(header.op, body);
            }
            if may_swell && header.is_command() {
                self.look_at_swelling(clock, place);
            }
            let before = self.before_record(&header);
            if treatment.refuses(position) {
                self.refuse(&batch, place, &header, body);
            } else if is_in_rest && header.worker != WorkerId::SHARD {
                self.refuse_with_rest(&batch, &header);
            } else if self.aside.is_put_off(place) && header.is_command() {
                self.engine.put_off_with_backlog(&batch, position, &header, &mut self.outcomes);
            } else {
                let mut tears = false;
                let mut execute = || {
                    // Effects quote what their script has computed; a fault is about what a client has sent.
                    tears = header.op != RecordOp::Effects
                        && faults::strike(body, || {
                            let next = self.engine.lane_next(header.slot, header.worker);
                            next.unwrap_or(1) == header.seq
                                || matches!(header.op, RecordOp::Expire | RecordOp::Evict)
                        });
                    let out = &mut self.outcomes;
                    let apply = || self.engine.apply(&batch, position, &header, body, out);
                    surges::count(|| spill::allow(may_spill, apply));
                };
                let is_attempt = goes_first && header.is_command();
                self.effort.spend_on(is_long, || match is_attempt {
                    true => self.shared.attempt.make(execute),
                    false => execute(),
                });
                if tears || self.engine.is_torn() {
                    return self.break_off(place, is_attempt);
                }
            }
            self.deliver_nested_calls(header.worker);
            if !self.outcomes.effects.is_empty() {
                self.deliver_effects(entry.place(), &mut ordinal, &header);
            }
            self.end_surge(is_awaited);
            if header.worker == WorkerId::SHARD {
                let is_refused = treatment.refuses(position);
                audited = self.after_own_record(&batch, &header, body, is_refused).or(audited);
            } else {
                clock = self.after_request(entry.index, &header, body, before, clock);
            }
        }
        if let Some(digest) = audited {
            self.shared.publish_audit(entry.index, digest);
        }
        self.engine.bound_swelling(None);
        self.effort.end_entry(clock - entered);
        if self.peaks.end_entry(clock - entered, &self.engine) {
            self.checkpoint.note_peak();
        }
        let has_spilled = spill::end_entry();
        if has_spilled {
            self.end_unless_data_fit(entry.index);
        }
        if long_from.is_some_and(|from| clock >= from) {
            self.doubt(entry.index);
        }
        // What ends the process from here on is no record's fault alone; and some may be answered.
        self.mark.record(Place::ALL);
        self.mark.reach(reached.max(entry.index));
        self.slowlog.note_ends(&self.outcomes.completions);
        self.answer_move_steps();
        self.answer_outcomes();
        self.end_surge(is_awaited);
        self.ask_for_slow_clients();
        self.mark.leave(entry.index);
        if has_spilled {
            self.note_spill(entry.index);
        }
        self.count_entry(batch.count, entry);
    }

    fn answer_outcomes(&mut self) {
        if self.primary && !self.outcomes.completions.is_empty() && self.shared.may_answer() {
            self.replies.answer_all(&mut self.outcomes);
        }
        self.outcomes.clear();
        links::empty(&mut self.outcomes.buf, self.replies.share_bytes.unwrap_or(usize::MAX));
    }

    /// Executing something else than the other replicas would be worse than stopping. The process and its
    /// other replicas go on.
    fn stop_at(&mut self, index: LogIndex, why: &str) {
        self.stopped = true;
        self.mark.leave(index);
        let (shard, raft_id) = (self.shared.shard, self.shared.raft_id);
        let reason = format!("log entry {index} cannot be applied: {why}");
        let told = hosting::Input::Unreadable { shard, raft_id, reason };
        self.node.consensus.send(ToConsensus::Tell(HostEvent::Replica(told)));
    }

    fn note_role(&mut self) {
        let primary = self.shared.is_leader();
        if primary != self.primary {
            self.primary = primary;
            self.watch();
        }
    }

    /// Tells the engine what to gather: nothing on a replica that does not answer.
    fn watch(&mut self) {
        if !self.primary {
            self.tracked.clear();
        }
        let subscribers = &self.node.links.subscribers;
        let keys = !self.tracked.is_empty() || subscribers.any_prefix();
        let calls = subscribers.any_monitor();
        let watched = Watched { events: self.events, keys, publications: true, calls };
        self.watched = if self.primary { watched } else { Watched::default() };
        self.engine.watch(self.watched);
    }

    fn take_role(&mut self) {
        self.note_role();
        if !self.primary {
            self.refuse_parked();
            self.refuse_trials();
            self.refuse_move_steps();
            self.duties.forget_proposals();
            self.memory.applied();
        }
    }

    /// Loads the checkpoint that took the place of the log. Nobody waits for this replica
    /// meanwhile: it is far behind.
    fn restore(&mut self, index: LogIndex) {
        self.checkpoint.abort(&mut self.engine);
        self.shared.loads.store(true, Ordering::Relaxed);
        let (node, shard) = (Arc::clone(&self.node), self.shared.shard);
        let folder = self.checkpoint.folder().to_owned();
        let is_loaded = self.load(|config| match index {
            StoredState::GENESIS => Ok(Engine::new(config)),
            _ => node.checkpoints.load(&folder, shard, index, config),
        });
        if !is_loaded {
            return;
        }
        self.shared.loads.store(false, Ordering::Relaxed);
        self.applied = index;
        self.forget_before(index);
        self.forget_batches();
        self.end_repair();
        self.checkpoint.restored(index);
        self.publish();
        self.note_loaded();
        self.node.consensus.send(ToConsensus::Applied { shard, index });
    }

    /// Puts what is loaded in the engine's place. False: the process ends.
    fn load(&mut self, load: impl FnOnce(EngineConfig) -> anyhow::Result<Engine>) -> bool {
        let config = self.engine.config().clone();
        // First: the node may have no memory for both.
        self.engine = Engine::new(config.clone());
        if self.shared.used_memory.load(Ordering::Relaxed) >= BURST_BYTES {
            trim();
        }
        match load(config) {
            Ok(engine) => {
                self.engine = engine;
                self.reconfigure_engine();
                self.watch();
                true
            }
            Err(error) => {
                self.stopped = true;
                self.node.stop.fatal(format!("{error:#}"));
                false
            }
        }
    }

    fn take_settings(&mut self, spec: &v1::ClusterSpec) {
        for parameter in self.settings.take(spec) {
            tracing::error!(
                parameter,
                "the value makes no sense to this version: it stays as it was"
            );
        }
        self.slowlog.configure(&self.settings);
        let script_time_max_ms = u64::from(self.settings.script_time_max) * 1000;
        self.shared.script_time_max_ms.store(script_time_max_ms, Ordering::Relaxed);
        self.slot_usage.enable(clock::instant(), self.settings.cluster_slot_stats_enabled);
        self.checkpoint.configure(self.settings.save_points(spec.persistence()));
        self.configure_memory(spec.memory_divisor());
        self.limits = EngineLimits::of_settings(&self.settings, None);
        self.events = self.settings.notify_keyspace_events.effective();
        self.watch();
    }

    /// Publishes what others read without asking.
    fn publish(&mut self) {
        self.publish_memory();
        self.shared.last_worker.store(self.engine.last_worker(), Ordering::Relaxed);
        // The sentinels act on these, so they wait for the commit.
        if !self.engine.has_sweeping_changes() && !self.engine.is_stale() {
            self.shared.in_move.store(self.engine.is_in_move(), Ordering::Relaxed);
            self.shared.slots_epoch.store(self.engine.slots_epoch(), Ordering::Release);
        }
        self.shared.publish_applied(self.applied, &self.engine);
    }

    /// It also says how long a command may take.
    fn publish_memory(&self) {
        self.shared.staged_bytes.store(self.engine.staged_bytes() as u64, Ordering::Relaxed);
        self.shared
            .uncounted_memory
            .store(self.engine.uncounted_memory() as u64, Ordering::Relaxed);
        let used = self.engine.memory_used() as u64;
        if used > self.shared.used_memory_peak.load(Ordering::Relaxed) {
            self.shared.used_memory_peak.store(used, Ordering::Relaxed);
        }
        if used / GROWTH_BYTES
            > self.shared.used_memory.swap(used, Ordering::Relaxed) / GROWTH_BYTES
        {
            grow_ahead();
        }
    }

    fn publish_figures(&mut self) {
        let databases = 0..self.engine.config().databases;
        let shared = &self.shared;
        let keys = databases.clone().map(|db| self.engine.key_count(db)).sum();
        shared.keys.store(keys, Ordering::Relaxed);
        let last_used = databases.clone().rfind(|db| self.engine.key_count(*db) > 0);
        shared.databases_used.store(last_used.map_or(0, |db| u64::from(db) + 1), Ordering::Relaxed);
        shared.libraries_checksum.store(self.engine.libraries_checksum().into(), Ordering::Relaxed);
        shared.code_bytes.store(self.engine.code_memory() as u64, Ordering::Relaxed);
        let expires = databases.map(|db| self.engine.expires_count(db)).sum();
        shared.counters.expires.store(expires, Ordering::Relaxed);
        shared.counters.memory_max.store(self.memory.max_bytes(), Ordering::Relaxed);
        let stats = self.engine.stats();
        shared.counters.hits.store(stats.keyspace_hits, Ordering::Relaxed);
        shared.counters.misses.store(stats.keyspace_misses, Ordering::Relaxed);
        shared.counters.expired.store(stats.expired_keys, Ordering::Relaxed);
        shared.counters.evicted.store(stats.evicted_keys, Ordering::Relaxed);
        shared.counters.slow.store(self.slowlog.total(), Ordering::Relaxed);
        shared.counters.parked.store(self.reads.parked() as u64, Ordering::Relaxed);
    }
}
