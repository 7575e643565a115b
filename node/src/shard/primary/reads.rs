//! Reads: served on the lease, or after a round that confirms the leadership; parked while they
//! must wait for something.
//!
//! A read whose point in time is confirmed once (lease valid, or a ReadIndex round begun after it
//! came) may be served from any later applied state: everything acknowledged before that point is
//! in it. So a parked read is never confirmed a second time.

use crate::shard::Executor;
use crate::shard::notifier::ReadKeys;
use crate::shared::messages::{ReadBatch, ReadItem, ToConsensus};
use crate::shared::records::InternalRecord;
use bytes::Bytes;
use holdfast_engine::{Coming, Effect, Engine, Gate, Lookahead, ReadOutcome, reads_by_script};
use holdfast_link::{Ticket, abandon_answer, begin_answer, finish_answer};
use holdfast_memory::{growth_bytes_max, transient};
use holdfast_platform::{clock, faults};
use holdfast_proto::frame::push::{SlowClient, push_slow};
use holdfast_proto::frame::{AnswerStatus, ReadHeader, ReadOp, flags};
use holdfast_proto::ids::{LogIndex, Term, WorkerId};
use holdfast_proto::resp::encode;
use holdfast_proto::snapshot_read::{Question, Step, Trailer, Version};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// A parked read that nothing releases for this long is answered Busy: the proxy sends it again.
/// The write that it depends on was then refused or lost.
const PARKED_MAX: Duration = Duration::from_secs(5);
/// Reads go on while disks hang, or are full: they wait behind one that needs a log entry for so long only.
const BEHIND_MAX: Duration = Duration::from_millis(500);
/// A turn in which one read took longer has no room for scripts any more: they come again, behind what others have
/// sent meanwhile, or not at all if their clients have left. A worker whose reads together took longer lets writes and
/// other workers go first.
const LONG_READ: Duration = Duration::from_millis(20);
/// No read of a worker is executed while so much waits to be written to it: a few short requests can ask for
/// gigabytes.
const BACKLOG_BYTES_MAX: usize = 64 << 20;
/// Messages wait for the next turn when those of this one have taken so many steps of matching: some 40 ms.
const MATCHING_STEPS_MAX: usize = 8 << 20;

/// Reads that wait.
#[derive(Default)]
pub(crate) struct Reads {
    pub(in crate::shard) holds: super::holds::Holds,
    next_token: u64,
    /// In which those came that are parked.
    term: Term,
    /// For the answer of a round, by token (ascending).
    rounds: VecDeque<(u64, Vec<Parked>)>,
    /// Who only wants to know the index of a round, by token.
    askers: BTreeMap<u64, oneshot::Sender<LogIndex>>,
    /// One has taken long in this turn.
    long_turn: bool,
    /// Workers whose reads have had their time in this turn, however often the others are looked at in it.
    spent: Vec<WorkerId>,
    /// For an index to be applied, for a write of their client, or for the cluster time.
    waiting: Vec<(Condition, Parked)>,
    /// Workers with reads that wait for [`Condition::Room`]. Their later ones wait behind these.
    crowded: Vec<WorkerId>,
    /// Likewise for [`Condition::Time`] and [`Condition::Unlocked`]: or a client's later read could see an older state than its earlier one.
    timed: Vec<WorkerId>,
    /// One has waited for [`BEHIND_MAX`]: nobody waits behind those.
    time_stands: bool,
    /// A message waits for [`Condition::Room`], and all later ones behind it.
    messages_wait: bool,
    /// Workers with a held read, and the commit that its answer waits for. If that never comes the read is repeated,
    /// and would see a later state than the reads that its client has sent behind it. So those wait too.
    dirty: Vec<(WorkerId, Ticket)>,
    /// What messages have taken in this turn.
    matching_steps: usize,
}

struct Parked {
    worker: WorkerId,
    header: ReadHeader,
    body: Bytes,
    since: Instant,
    history: History,
}

/// What a read keeps between its attempts.
#[derive(Default)]
struct History {
    /// At the first; see [`holdfast_engine::Engine::loans_so_far`].
    loans_before: Option<u64>,
    premature: Option<Box<Premature>>,
}

/// What a script has left that met a key as it expired ([`ReadOutcome::Premature`]). It waits for [`Condition::Time`].
struct Premature {
    reply: Vec<u8>,
    effects: Vec<Effect>,
    /// For the slow log.
    took: Duration,
}

#[derive(Clone, Copy)]
enum Condition {
    Applied(LogIndex),
    /// The lane of the read's `depends_on_slot` is past `depends_on_seq`.
    Written,
    /// The cluster time is at least this: a key is due that no entry has made expired yet.
    Time(u64),
    /// No earlier read of its worker waits for the time. It goes by when it came, so that keys which are due meanwhile
    /// do not make it wait again.
    Behind(u64),
    /// A move of slots is settled. Reads wait for that here, where they keep their order.
    Settled,
    /// A transaction over shards has released its keys.
    Unlocked,
    /// The worker has taken earlier answers, and others have had their turn.
    Room,
}

enum Served {
    Yes,
    Later(Condition),
}

impl Reads {
    pub(in crate::shard) fn wait_for_room(&self) -> bool {
        !self.crowded.is_empty() || self.messages_wait
    }

    pub(in crate::shard) fn begin_turn(&mut self) {
        (self.long_turn, self.matching_steps) = (false, 0);
        self.spent.clear();
    }

    /// The worker's reads have taken long.
    fn crowd(&mut self, worker: WorkerId) {
        if !self.crowded.contains(&worker) {
            self.crowded.push(worker);
        }
        if !self.spent.contains(&worker) {
            self.spent.push(worker);
        }
    }

    /// A validation ends the hold that the time may be waiting for, and its first round has had its place.
    fn is_behind(&self, worker: WorkerId, read: &ReadHeader, body: &[u8]) -> bool {
        let validates = || trailer_of(read, body).is_some_and(|it| it.step == Step::Validate);
        let is_first = read.flags & flags::FIRST != 0;
        self.timed.contains(&worker) && !self.time_stands && !is_first && !validates()
    }

    /// If not, its script runs again.
    fn has_room_for(&self, new: &Premature) -> bool {
        let kept = self.waiting.iter().filter_map(|(_, read)| read.history.premature.as_deref());
        let bytes: usize =
            kept.chain([new]).map(|it| it.reply.len() + size_of_val(&it.effects[..])).sum();
        bytes as u64 <= growth_bytes_max() / 8
    }

    fn holds_message(&self) -> bool {
        let parked = self.rounds.iter().flat_map(|(_, reads)| reads);
        let mut all = parked.chain(self.waiting.iter().map(|(_, read)| read));
        all.any(|read| read.header.op == ReadOp::Publish)
    }

    /// The workers and tags of those that can be sent again without harm.
    pub(in crate::shard) fn repeatable(&self) -> impl Iterator<Item = (WorkerId, u64)> {
        let parked = self.rounds.iter().flat_map(|(_, reads)| reads);
        let all = parked.chain(self.waiting.iter().map(|(_, read)| read));
        all.filter(|read| read.header.op != ReadOp::Publish)
            .map(|read| (read.worker, read.header.tag))
    }

    pub(crate) fn parked(&self) -> usize {
        self.waiting.len() + self.rounds.iter().map(|(_, reads)| reads.len()).sum::<usize>()
    }
}

impl Executor {
    pub(in crate::shard) fn take_reads(&mut self, batch: ReadBatch) {
        if !self.shared.role.is_leader() {
            let (term, leader) = (self.shared.role.term(), self.shared.role.leader_node());
            for item in &batch.items {
                self.replies.not_primary(batch.worker, item.header.tag, term, leader);
            }
            return;
        }
        self.refuse_parked_if_deposed();
        // The lease is renewed only while reads come that can use it.
        self.shared.role.reads_came.store(self.settings.lease_reads, Ordering::Relaxed);
        self.shared.counters.reads.fetch_add(batch.items.len() as u64, Ordering::Relaxed);
        let has_lease =
            self.settings.lease_reads && self.shared.role.lease_holds(clock::monotonic());
        if has_lease {
            self.confirm_parked();
        }
        // A message must not overtake one that waits: whoever reads a channel sees an order.
        let publishes = |item: &ReadItem| item.header.op == ReadOp::Publish;
        let in_order = !batch.items.iter().any(publishes) || !self.reads.holds_message();
        if !in_order || !has_lease {
            return self.park_for_round(batch);
        }
        self.notifier.watch_for_others(&mut self.engine);
        let now_ms = self.engine.time_ms().max(self.shared.time.now_ms());
        let mut clock = clock::instant();
        let yield_at = clock + LONG_READ;
        let body_of =
            |item: &ReadItem| &batch.frames[item.body.start as usize..item.body.end as usize];
        let coming = batch.items.iter().map(|item| {
            let ReadHeader { op, db, slot, .. } = item.header;
            (op == ReadOp::Command).then(|| Coming { db, slot, request: body_of(item) })
        });
        let mut lookahead = Lookahead::of_reads(&self.engine, coming);
        for item in &batch.items {
            lookahead.advance(&self.engine);
            let body = body_of(item);
            if self.reads.long_turn && item.header.op == ReadOp::Command && reads_by_script(body) {
                self.replies.answer(batch.worker, item.header.tag, AnswerStatus::Busy, &[]);
                continue;
            }
            let mut history = History::default();
            if let Served::Later(condition) =
                self.serve(batch.worker, &item.header, body, now_ms, &mut history)
            {
                history.premature.iter_mut().for_each(|it| it.took = clock::since(clock));
                let body = batch.frames.slice_ref(body);
                let parked = Parked {
                    worker: batch.worker,
                    header: item.header,
                    body,
                    since: clock,
                    history,
                };
                self.park(condition, parked);
                continue;
            }
            if item.header.op != ReadOp::NameSlow {
                let begun = clock;
                clock =
                    self.statistics.slowlog.observe(begun, body, (batch.worker, item.header.tag));
                if clock > yield_at {
                    self.reads.long_turn |= clock.saturating_duration_since(begun) > LONG_READ;
                    self.reads.crowd(batch.worker);
                }
            }
        }
        self.ask_for_slow_clients();
        self.flush();
    }

    /// The lease does for reads that came while it had lapsed. They go first, or a client's later read could see an
    /// older state than its earlier one.
    fn confirm_parked(&mut self) {
        let at_once = Condition::Applied(LogIndex(0));
        let Reads { rounds, waiting, .. } = &mut self.reads;
        waiting.extend(rounds.drain(..).flat_map(|(_, reads)| reads).map(|read| (at_once, read)));
        let mut any = false;
        for (condition, _) in
            waiting.iter_mut().filter(|(condition, _)| matches!(condition, Condition::Applied(_)))
        {
            (*condition, any) = (at_once, true);
        }
        if any {
            self.serve_ready_reads();
        }
    }

    fn park_for_round(&mut self, batch: ReadBatch) {
        let since = clock::instant();
        let park = |item: ReadItem| Parked {
            worker: batch.worker,
            header: item.header,
            body: batch.frames.slice(item.body.start as usize..item.body.end as usize),
            since,
            history: History::default(),
        };
        self.reads.next_token += 1;
        let token = self.reads.next_token;
        self.reads.rounds.push_back((token, batch.items.into_iter().map(park).collect()));
        self.node.consensus.send(ToConsensus::ReadIndex { shard: self.shared.shard, token });
    }

    pub(in crate::shard) fn confirm(&mut self, answer: oneshot::Sender<LogIndex>) {
        self.reads.next_token += 1;
        let token = self.reads.next_token;
        self.reads.askers.retain(|_, asker| !asker.is_closed());
        self.reads.askers.insert(token, answer);
        self.node.consensus.send(ToConsensus::ReadIndex { shard: self.shared.shard, token });
    }

    pub(in crate::shard) fn take_read_point(&mut self, token: u64, index: LogIndex) {
        if let Some(asker) = self.reads.askers.remove(&token) {
            // It may have given up.
            let _ = asker.send(index);
        }
        let Some(at) = self.reads.rounds.iter().position(|(t, _)| *t == token) else { return };
        let Some((_, reads)) = self.reads.rounds.remove(at) else { return };
        let condition = Condition::Applied(index);
        self.reads.waiting.extend(reads.into_iter().map(|read| (condition, read)));
        self.serve_ready_reads();
    }

    /// Serves the parked reads whose condition holds now. Called after each apply.
    pub(in crate::shard) fn serve_ready_reads(&mut self) {
        self.reads.crowded.clone_from(&self.reads.spent);
        self.reads.timed.clear();
        (self.reads.time_stands, self.reads.messages_wait) = (false, false);
        if self.reads.waiting.is_empty() {
            return;
        }
        self.refuse_parked_if_deposed();
        let wall_ms = self.shared.time.now_ms().max(self.engine.time_ms());
        let yield_at = clock::instant() + LONG_READ;
        for (condition, mut parked) in std::mem::take(&mut self.reads.waiting) {
            let now_ms = match condition {
                Condition::Applied(index) if index > self.applied => None,
                // As of the applied time nothing can be due and not expired: no second wait.
                Condition::Time(at) if at <= self.engine.time_ms() => Some(self.engine.time_ms()),
                Condition::Time(at) if at <= wall_ms => None,
                Condition::Behind(at) if at <= wall_ms => Some(at.max(self.engine.time_ms())),
                // The others, and those that wait for a time from which the clock was set back.
                _ => {
                    parked.history.premature = None;
                    Some(wall_ms)
                }
            };
            let Some(now_ms) = now_ms else {
                self.park(condition, parked);
                continue;
            };
            let (begun, took) =
                (clock::instant(), parked.history.premature.as_ref().map_or_default(|it| it.took));
            if let Served::Later(condition) =
                self.serve(parked.worker, &parked.header, &parked.body, now_ms, &mut parked.history)
            {
                parked.history.premature.iter_mut().for_each(|it| it.took = clock::since(begun));
                self.park(condition, parked);
            } else if parked.header.op != ReadOp::NameSlow {
                let request = (parked.worker, parked.header.tag);
                let begun = begun.checked_sub(took).unwrap_or(begun);
                if self.statistics.slowlog.observe(begun, &parked.body, request) > yield_at {
                    self.reads.crowd(parked.worker);
                }
            }
        }
        self.ask_for_slow_clients();
    }

    /// The news of that may still be in the mailbox.
    fn refuse_parked_if_deposed(&mut self) {
        let term = self.shared.role.term();
        if std::mem::replace(&mut self.reads.term, term) != term || !self.shared.role.is_leader() {
            self.refuse_parked();
        }
    }

    fn park(&mut self, condition: Condition, parked: Parked) {
        if let Condition::Time(_) = condition {
            self.duties.want_tick(&self.node, &self.shared, InternalRecord::tick());
        }
        if let Condition::Time(_) | Condition::Unlocked = condition {
            self.reads.time_stands |= clock::since(parked.since) >= BEHIND_MAX;
            if !self.reads.timed.contains(&parked.worker) {
                self.reads.timed.push(parked.worker);
            }
        }
        self.reads.waiting.push((condition, parked));
    }

    /// Whether the slots are here that a read looks at, and the lane that it waits for.
    #[inline]
    fn gate(&self, read: &ReadHeader, body: &[u8]) -> Gate {
        let lane = match read.depends_on_seq {
            0 => Gate::Open,
            _ => self.engine.gate_of_slot(read.depends_on_slot),
        };
        // INFO and its kin are wanted most when a move is stuck.
        let is_about_node =
            || read.flags & flags::KEYLESS != 0 && super::info::NodeCommand::parse(body).is_some();
        match self.engine.gate_of_read(read, body) {
            Gate::Open => lane,
            _ if is_about_node() => lane,
            keys => keys.max(lane),
        }
    }

    fn is_crowded(&mut self, worker: WorkerId) -> bool {
        if self.reads.crowded.contains(&worker) {
            return true;
        }
        let crowded = self.replies.backlog(worker) > BACKLOG_BYTES_MAX;
        self.reads.crowded.extend(crowded.then_some(worker));
        crowded
    }

    /// Answers one read, unless it must wait.
    #[inline]
    fn serve(
        &mut self,
        worker: WorkerId,
        read: &ReadHeader,
        body: &[u8],
        now_ms: u64,
        history: &mut History,
    ) -> Served {
        if self.engine.is_stale() {
            self.replies.busy(worker, read.tag);
            return Served::Yes;
        }
        let is_provisional = trailer_of(read, body).is_some_and(|it| it.step.is_provisional());
        let ticket = self.commit_awaited_by(worker, read).filter(|_| !is_provisional);
        self.replies.hold(ticket);
        let served = self.answer_read(worker, read, body, now_ms, history);
        if let (Served::Yes, Some(ticket), false) =
            (&served, self.replies.holding(), is_provisional)
        {
            self.replies.note_held_read(worker, read.tag);
            if read.op == ReadOp::Publish {
                self.pipeline.messages_until = self.pipeline.messages_until.max(ticket.index);
            } else if !self
                .reads
                .dirty
                .iter()
                .any(|(of, it)| *of == worker && it.term == ticket.term && it.index >= ticket.index)
            {
                self.reads.dirty.retain(|(of, _)| *of != worker);
                self.reads.dirty.push((worker, ticket));
            }
        }
        self.replies.hold(None);
        if self.memory.admission.end_request() {
            self.flush();
        } else if self.replies.has_much_for(worker) {
            self.replies.flush();
        }
        served
    }

    /// The commit that the answer to a read has to wait for, whatever keys it looks at.
    #[inline]
    fn commit_awaited_by(&mut self, worker: WorkerId, read: &ReadHeader) -> Option<Ticket> {
        let newest = self.pipeline.newest()?;
        let follows_messages =
            read.op == ReadOp::Publish && self.pipeline.messages_until > self.applied;
        if read.depends_on_seq > 0 || follows_messages {
            return Some(newest);
        }
        self.reads.dirty.retain(|(_, it)| it.term == newest.term && it.index > self.applied);
        let (_, ticket) = self.reads.dirty.iter().find(|(of, _)| *of == worker)?;
        let hangs =
            || self.pipeline.waiting_since().is_some_and(|at| clock::since(at) > BEHIND_MAX);
        (read.flags & flags::FIRST == 0 && !hangs()).then_some(*ticket)
    }

    /// Moves the answer that begins at `start` of a worker's output behind the newest commit. Returns where it begins then.
    fn hold_dirty_answer(&mut self, worker: WorkerId, start: usize) -> usize {
        let Some(newest) = self.pipeline.newest() else { return start };

        if self.replies.holding() == Some(newest) {
            return start;
        }
        let answer = self.replies.output(worker).map(|out| out.split_off(start));
        self.replies.hold(Some(newest));
        let Some((out, answer)) = self.replies.output(worker).zip(answer) else { return start };
        out.extend_from_slice(&answer);
        out.len() - answer.len()
    }

    fn answer_read(
        &mut self,
        worker: WorkerId,
        read: &ReadHeader,
        body: &[u8],
        now_ms: u64,
        history: &mut History,
    ) -> Served {
        self.shared.marker.step();
        let loans_before = *history.loans_before.get_or_insert_with(|| self.engine.loans_so_far());
        if self.engine.lacks_acknowledged_write(read, body, loans_before) {
            return Served::Later(Condition::Unlocked);
        }
        let premature = &mut history.premature;
        let kept = premature.take();
        match self.gate(read, body) {
            // A premature reply is older than the lock.
            Gate::Locked if kept.is_none() => return Served::Later(Condition::Unlocked),
            Gate::Open | Gate::Locked => {}
            Gate::Later => return Served::Later(Condition::Settled),
            Gate::Closed => {
                self.replies.answer(worker, read.tag, AnswerStatus::Moving, &[]);
                return Served::Yes;
            }
        }
        if let Some(kept) = kept {
            self.answer_late(worker, read.tag, &kept);
            return Served::Yes;
        }
        let waits = read.depends_on_seq > 0;
        if waits && !is_written(&self.engine, worker, read) {
            return Served::Later(Condition::Written);
        }
        if read.op == ReadOp::Publish {
            let has_had_turn = self.reads.matching_steps > MATCHING_STEPS_MAX;
            if self.reads.messages_wait
                || has_had_turn
                || self.notifier.are_messages_piling_up(&self.replies)
            {
                self.reads.messages_wait = true;
                return Served::Later(Condition::Room);
            }
            let before = self.notifier.matching_steps();
            self.notifier.publish_message(&self.engine, &mut self.replies, worker, read, body);
            self.reads.matching_steps += self.notifier.matching_steps() - before;
            return Served::Yes;
        }
        if read.op == ReadOp::NameSlow {
            if let Some(client) = SlowClient::decode(body) {
                self.statistics.slowlog.name(&client);
            }
            self.replies.answer(worker, read.tag, AnswerStatus::Reply, encode::OK);
            return Served::Yes;
        }
        if read.op == ReadOp::Command
            && let Some(command) = super::info::NodeCommand::parse(body)
        {
            if !command.is_short() && self.is_crowded(worker) {
                return Served::Later(Condition::Room);
            }
            self.answer_node_command(worker, read, &command);
            return Served::Yes;
        }
        if self.reads.is_behind(worker, read, body) {
            return Served::Later(Condition::Behind(now_ms));
        }
        if self.is_crowded(worker) {
            return Served::Later(Condition::Room);
        }
        let coming = Coming { db: read.db, slot: read.slot, request: body };
        if !self.has_memory(|it| read.op == ReadOp::Command && it.engine.is_cheap(coming)) {
            self.reads.crowd(worker);
            return Served::Later(Condition::Room);
        }
        let Some(out) = self.replies.output(worker) else { return Served::Yes };
        let mut start = begin_answer(out, read.tag);
        let payload_at = out.len();
        let resp3 = read.flags & flags::RESP3 != 0;
        faults::strike(body, || true);
        self.engine.heed_flags(read.flags);
        let is_tracked = read.flags & flags::TRACK != 0;
        // Broadcasting clients need the keys of a script whose answer is late.
        let names_keys =
            (is_tracked || self.shared.links.subscribers.any_prefix()) && reads_by_script(body);
        if names_keys {
            self.engine.track_next_read();
        }
        let begun = self.statistics.slots.is_on().then(|| (clock::instant(), out.len()));
        let outcome =
            transient::count(|| self.engine.read(now_ms, read.db, resp3, read.op, body, out));
        if let (
            Some((begun, replied)),
            ReadOutcome::Done | ReadOutcome::Dirty | ReadOutcome::Premature,
        ) = (begun, outcome)
        {
            self.statistics.slots.command(read.slot, body, || clock::since(begun));
            self.statistics.slots.reply(read.slot, out.len() - replied);
        }
        match outcome {
            ReadOutcome::Expired => {
                abandon_answer(out, start);
                return Served::Later(Condition::Time(now_ms));
            }
            ReadOutcome::Premature => {
                let (reply, mut effects) = (out[payload_at..].to_vec(), Vec::new());
                abandon_answer(out, start);
                self.engine.take_read_effects(&mut effects);
                let new = Premature { reply, effects, took: Duration::ZERO };
                *premature = self.reads.has_room_for(&new).then(|| Box::new(new));
                self.notifier.deliver_nested_calls(&mut self.engine, &mut self.replies, worker);
                return Served::Later(Condition::Time(now_ms));
            }
            ReadOutcome::NotReadOnly => {
                out.extend_from_slice(b"-ERR a write was sent as a read\r\n");
                finish_answer(out, start, AnswerStatus::Reply);
            }
            ReadOutcome::Done | ReadOutcome::Dirty => {
                let status = match read.op {
                    ReadOp::Command | ReadOp::Publish | ReadOp::NameSlow | ReadOp::Snapshot => {
                        AnswerStatus::Reply
                    }
                    ReadOp::WatchVersions => AnswerStatus::WatchVersions,
                };
                let trailer = trailer_of(read, body);
                if let Some(trailer) = trailer {
                    Version::bind_to_term(&mut out[payload_at..], self.reads.term);
                    self.reads.holds.note(clock::instant(), worker, trailer);
                }
                finish_answer(out, start, status);
                if trailer.is_some_and(|it| it.step.is_provisional()) {
                    // Waiting for a commit would outlast the holds on the other shards. Only its events wait.
                    self.replies.hold(self.pipeline.newest());
                } else if outcome == ReadOutcome::Dirty {
                    start = self.hold_dirty_answer(worker, start);
                }
                // First: whatever tells workers something may hand the output on, and `start` with it.
                if self.engine.has_read_effects() {
                    let mut effects = Vec::new();
                    self.engine.take_read_effects(&mut effects);
                    let tracking = match is_tracked && names_keys {
                        true => ReadKeys::Remember { newest: self.pipeline.newest() },
                        false => ReadKeys::Ignore,
                    };
                    let (engine, replies) = (&mut self.engine, &mut self.replies);
                    self.notifier.deliver_read_effects(
                        engine,
                        replies,
                        &effects,
                        tracking,
                        (worker, read.tag),
                        start,
                    );
                }
                self.notifier.deliver_nested_calls(&mut self.engine, &mut self.replies, worker);
                if is_tracked && !names_keys {
                    self.notifier.remember_reader(
                        &mut self.engine,
                        &mut self.replies,
                        self.pipeline.newest(),
                        worker,
                        body,
                    );
                }
            }
        }

        Served::Yes
    }

    /// An entry has reached the time of a premature reply, which goes behind that entry's commit.
    fn answer_late(&mut self, worker: WorkerId, tag: u64, premature: &Premature) {
        self.replies.hold(self.pipeline.newest());
        let Some(out) = self.replies.output(worker) else { return };
        let start = begin_answer(out, tag);
        out.extend_from_slice(&premature.reply);
        finish_answer(out, start, AnswerStatus::Reply);
        let (engine, replies, effects) = (&mut self.engine, &mut self.replies, &premature.effects);
        self.notifier.deliver_read_effects(
            engine,
            replies,
            effects,
            ReadKeys::Invalidate,
            (worker, tag),
            start,
        );
    }

    /// Tells workers which of their requests the slow log has, behind the answers to them.
    pub(in crate::shard) fn ask_for_slow_clients(&mut self) {
        let holding = self.replies.holding();
        for (worker, tag, entry) in self.statistics.slowlog.take_unnamed() {
            self.replies.hold(holding.or_else(|| self.pipeline.newest()));
            if self.primary
                && self.replies.wants_slow(worker)
                && let Some(out) = self.replies.output(worker)
            {
                push_slow(out, tag, entry);
            }
        }
        self.replies.hold(holding);
    }

    /// The rounds of these tokens have no answer.
    pub(in crate::shard) fn refuse_rounds(&mut self, tokens: &[u64]) {
        let (term, leader) = (self.shared.role.term(), self.shared.role.leader_node());
        let rounds = std::mem::take(&mut self.reads.rounds);
        let (failed, kept) = rounds.into_iter().partition(|(token, _)| tokens.contains(token));
        self.reads.rounds = kept;
        let failed: VecDeque<(u64, Vec<Parked>)> = failed;
        for read in failed.into_iter().flat_map(|(_, reads)| reads) {
            self.replies.not_primary(read.worker, read.header.tag, term, leader);
        }
    }

    /// Leadership is gone: whatever waits goes to the new primary.
    pub(in crate::shard) fn refuse_parked(&mut self) {
        let (term, leader) = (self.shared.role.term(), self.shared.role.leader_node());
        let rounds = std::mem::take(&mut self.reads.rounds);
        let waiting = std::mem::take(&mut self.reads.waiting);
        self.reads.timed.clear();
        let parked = rounds.into_iter().flat_map(|(_, reads)| reads);
        for read in parked.chain(waiting.into_iter().map(|(_, read)| read)) {
            self.replies.not_primary(read.worker, read.header.tag, term, leader);
        }
    }

    pub(in crate::shard) fn give_up_old_reads(&mut self) {
        let replies = &mut self.replies;
        // Those behind one that waited for room go with it: they keep their order, and the proxy drops those of
        // clients that have left.
        let mut sent_back = BTreeSet::new();
        self.reads.waiting.retain(|(condition, read)| {
            let is_old = clock::since(read.since) >= PARKED_MAX || sent_back.contains(&read.worker);
            // A message would come again behind later ones, and be dropped for that.
            let goes =
                matches!(condition, Condition::Room) && is_old && read.header.op != ReadOp::Publish;
            if goes {
                sent_back.insert(read.worker);
                replies.answer(read.worker, read.header.tag, AnswerStatus::Busy, &[]);
            }
            !goes
        });
        let mut keep = |read: &Parked, status| {
            let keep = clock::since(read.since) < PARKED_MAX;
            if !keep {
                replies.answer(read.worker, read.header.tag, status, &[]);
            }
            keep
        };
        self.reads.waiting.retain(|(condition, read)| match condition {
            Condition::Settled | Condition::Unlocked => keep(read, AnswerStatus::Moving),
            Condition::Room => true,
            _ => keep(read, AnswerStatus::Busy),
        });
        self.reads.rounds.retain_mut(|(_, reads)| {
            reads.retain(|read| keep(read, AnswerStatus::Busy));
            !reads.is_empty()
        });
        if !self.reads.timed.is_empty() {
            self.serve_ready_reads();
        }
    }
}

/// Of a step of a read over several shards.
#[inline]
fn trailer_of(read: &ReadHeader, body: &[u8]) -> Option<Trailer> {
    Some((read.op == ReadOp::Snapshot).then(|| Question::decode(body))??.trailer)
}

fn is_written(engine: &Engine, worker: WorkerId, read: &ReadHeader) -> bool {
    engine.lane_next(read.depends_on_slot, worker).is_some_and(|next| next > read.depends_on_seq)
}
