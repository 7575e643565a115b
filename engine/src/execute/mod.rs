//! The primary's side of the log: it executes requests, and makes the entry that has replicas come to the same state.
//!
//! A plain write goes into the entry as it came, or as its short reply alone if it has changed nothing. Whatever else happened
//! becomes [effects](crate::effects).
//! A request that was answered without being executed, such as a duplicate, is left out.
//!
//! In the order of a request's way: `admission` decides whether it is executed now; this file runs a command, `transaction`
//! several, and `waiters` the blocked ones that it has woken. Meanwhile `recorder` writes the effects, and `changes` notes which
//! keys are dirty. `reads` and `snapshot_read` go past the log. `participant` and `home` are the rounds of transactions over
//! shards, `locks` keeps other requests out of those, and `stray` finds the scripts that have to become one.
//!
//! This is on the path of every write: no allocation per request, and no copy of a batch that is logged as it came.

mod admission;
mod changes;
mod home;
mod locks;
mod participant;
mod reads;
mod recorder;
mod request_kinds;
mod snapshot_read;
mod stray;
mod transaction;
mod waiters;

#[cfg(test)]
mod admission_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod transaction_tests;
#[cfg(test)]
mod waiters_tests;

pub(crate) use admission::defer;
pub(crate) use changes::{Changes, Position, Uncommitted};
pub use reads::ReadOutcome;
pub(crate) use recorder::{Recorder, Verdict, run_recorded};
pub use request_kinds::{may_run_script, reads_by_script, visit_loaded_code};
pub(crate) use stray::Strays;

use crate::Engine;
use crate::checkpoint::sections::write_waiter;
use crate::commands::random::Rng;
use crate::commands::{self, Ctx, Registered};
use crate::effects::{Call, Step};
use crate::memory::growth::OUT_OF_MEMORY;
use crate::session::blocking::{BlockRequest, Waiter, WaiterName};
use crate::session::lane::{Kept, LOST};
use crate::session::outcome::Outcomes;
use crate::session::reply::Reply;
use crate::store::hash;
use crate::store::{Clock, Keyspace};
use bytes::Bytes;
use holdfast_proto::command::Plan;
use holdfast_proto::frame::{
    AnswerStatus, BATCH_HEADER_LEN, BatchHeader, OUT_OF_ROOM, RECORD_HEADER_LEN, RecordHeader,
    RecordOp, flags, is_durable, make_durable,
};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::resp::parse_array;
use holdfast_proto::slot::Slot;
use holdfast_proto::transaction::split_peek;
use smallvec::SmallVec;
use std::ops::Range;

/// A longer reply is not logged. A client that asks for it again after a failover is told that it was lost.
const LOGGED_REPLY_BYTES_MAX: usize = 1 << 20;
/// A write that has changed nothing is logged as its reply alone, if the reply has at most this many bytes.
const VOID_REPLY_BYTES_MAX: usize = 128;
/// A request up to this length is executed while the shard is not full, however little room its batch has.
const SHORT_REQUEST_BYTES_MAX: usize = 64 << 10;
/// The recorder keeps so much room for the steps of the next request.
const STEPS_BYTES_KEPT: usize = 64 << 10;

/// Of effects that belong to no client's request.
const OWN: RecordHeader = RecordHeader {
    op: RecordOp::Effects,
    flags: 0,
    db: 0,
    slot: Slot::new(0).expect("the first slot"),
    worker: WorkerId::SHARD,
    seq: 0,
    first_unacked: 0,
    after: None,
    tag: 0,
    body_len: 0,
};

/// A batch of requests on its way to becoming a log entry.
pub struct Execution {
    requests: Bytes,
    batch: BatchHeader,
    /// Where the next request begins.
    at: usize,
    /// `None` while the entry equals `requests[..at]`.
    entry: Option<Vec<u8>>,
    /// Records in the entry.
    count: u32,
    is_out_of_memory: bool,
}

/// What the primary allows the requests of one batch.
#[derive(Clone, Copy, Debug)]
pub struct Allowance {
    /// The batch may add as many bytes as this is beyond [`Engine::growth`]; 0 means no limit. See also [`NO_GROWTH`](crate::NO_GROWTH).
    pub grow_to: u64,
    /// `maxmemory` is exceeded, and nothing can be evicted.
    pub is_out_of_memory: bool,
    /// A script that adds more than this to the log is aborted. None is begun once the batch has added half as much.
    pub effects_bytes_max: usize,
}

pub(crate) const NO_REPLICAS: &str = "NOREPLICAS Not enough good replicas to write.";

/// Where a command stands: what decides its time, its random numbers and its protocol.
#[derive(Clone, Copy, Default)]
struct Place {
    db: u16,
    resp3: bool,
    in_exec: bool,
    /// The statistics count it as a command of a transaction. Otherwise its proxy has counted it.
    is_counted: bool,
    /// The primary had no room left for commands that need memory.
    out_of_memory: bool,
    /// The primary had too few replicas for commands that write.
    no_replicas: bool,
    seed: u64,
    index: u32,
    position: u32,
}

/// How a client's request goes into the entry.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Logged {
    AsItCame,
    AsEffects,
}

impl Execution {
    /// Passes over the next request, which the caller answers.
    pub fn skip(&mut self, header: &RecordHeader) {
        self.part(self.at);
        self.at += RECORD_HEADER_LEN + header.body_len as usize;
    }

    fn log_request(&mut self, request: Range<usize>) {
        if let Some(entry) = &mut self.entry {
            entry.extend_from_slice(&self.requests[request]);
        }
        self.count += 1;
    }

    /// From `at` on the entry differs from the requests.
    fn part(&mut self, at: usize) -> &mut Vec<u8> {
        self.entry.get_or_insert_with(|| self.requests[..at].to_vec())
    }

    fn log_effects(&mut self, at: usize, header: RecordHeader, steps: &mut Vec<u8>) {
        let entry = self.part(at);
        RecordHeader { op: RecordOp::Effects, body_len: steps.len() as u32, ..header }
            .encode(entry);
        if steps.len() > entry.len().max(STEPS_BYTES_KEPT) {
            // Long steps are not held twice.
            steps.reserve_exact(entry.len());
            steps.splice(..0, entry.drain(..));
            std::mem::swap(entry, steps);
        }
        entry.append(steps);
        steps.shrink_to(STEPS_BYTES_KEPT);
        self.count += 1;
    }
}

impl Engine {
    /// Begins with `requests`, which has the form of a log entry with this header.
    pub fn begin_batch(
        &mut self,
        requests: Bytes,
        batch: BatchHeader,
        allowance: Allowance,
    ) -> Execution {
        debug_assert!(!self.is_stale(), "a stale replica executes nothing");
        let space = &mut self.space;
        space.recorder.changes = space.uncommitted.begin(self.time_ms);
        space.recorder.steps_bytes_max = allowance.effects_bytes_max;
        (self.time_ms, space.level) = (batch.time_ms, batch.level);
        space.growth.begin_batch(allowance.grow_to);
        Execution {
            requests,
            batch,
            at: BATCH_HEADER_LEN,
            entry: None,
            count: 0,
            is_out_of_memory: allowance.is_out_of_memory,
        }
    }

    /// Executes the batch's next request, and pushes its answer, then those of blocked commands that it woke. If it
    /// leaves the engine [stale](Self::is_stale), the batch must end here. The caller may refuse the request by setting
    /// [`flags::REFUSED`] and passing the error as `body`.
    pub fn execute(
        &mut self,
        execution: &mut Execution,
        header: &RecordHeader,
        body: &[u8],
        out: &mut Outcomes,
    ) {
        let request = execution.at..execution.at + RECORD_HEADER_LEN + header.body_len as usize;
        let (batch, index) = (execution.batch, execution.count);
        let (changes, effects) = (self.space.recorder.changes.position(), out.effects.len());
        self.begin_request(out);
        self.space.growth.written += body.len() as u64;
        (self.space.recorder.request_bytes, self.space.recorder.matching_steps) = (body.len(), 0);
        let logged = if header.worker == WorkerId::SHARD {
            self.execute_own(&batch, index, header, body, out)
        } else {
            let excess =
                execution.entry.as_ref().map_or(0, |it| it.len().saturating_sub(execution.at));
            self.take_turn(excess, header, body, out)
                .map(|body| self.execute_request(execution, header, body, out))
        };
        match logged {
            Some(Logged::AsItCame) => execution.log_request(request.clone()),
            Some(Logged::AsEffects) => {
                execution.log_effects(request.start, *header, &mut self.space.recorder.steps);
            }
            None => drop(execution.part(request.start)),
        }
        execution.at = request.end;
        self.space.no_touch = false;
        if self.space.recorder.aborted.take().is_some() {
            self.space.effects.clear();
            out.effects.truncate(effects);
            self.abort_since(changes);
        } else if !self.space.waiters.is_empty() {
            self.serve_waiters(batch.seed, index, &mut 1, out);
            self.record_waiter_updates();
        }
        if !self.space.recorder.steps.is_empty() {
            execution.log_effects(request.end, OWN, &mut self.space.recorder.steps);
        }
        self.space.recorder.is_on = false;
        self.end_record(out);
    }

    /// The log entry of what was executed. The engine is ahead of the log by it until [`Self::commit_batch`].
    pub fn end_batch(&mut self, mut execution: Execution) -> Bytes {
        self.space.uncommitted.push(std::mem::take(&mut self.space.recorder.changes));
        if execution.at < execution.requests.len() {
            execution.part(execution.at);
        }
        if execution.count == 0 {
            // Replicas take the time from records.
            execution.log_effects(execution.at, OWN, &mut Vec::new());
        }
        let Execution { requests, batch, entry, count, .. } = execution;
        let Some(mut entry) = entry else { return requests };
        BatchHeader { count, ..batch }.encode(&mut &mut entry[..BATCH_HEADER_LEN]);
        if is_durable(&requests) {
            make_durable(&mut entry);
        }
        // The log keeps it for a while.
        entry.shrink_to_fit();
        entry.into()
    }

    /// The oldest entry of [`Self::end_batch`] is committed.
    pub fn commit_batch(&mut self) {
        self.space.uncommitted.commit();
    }

    /// Whether an uncommitted batch has changed more than some keys: the slots of the shard, for example.
    pub fn has_sweeping_changes(&self) -> bool {
        self.space.uncommitted.has_everything()
    }

    fn begin_request(&mut self, out: &Outcomes) {
        hash::enter(self.cfg.hash_seed);
        let space = &mut self.space;
        (space.recorder.is_on, space.for_valkey) = (true, false);
        space.read_scratch = self.holding.bounds.operands;
        self.holding.begin_record(out.buf.len());
    }

    /// The primary's own records have no limits and no Lua, so replicas apply them as they are. The end of a wait is the
    /// exception: whether a command is woken by it is for the primary to say.
    fn execute_own(
        &mut self,
        batch: &BatchHeader,
        index: u32,
        header: &RecordHeader,
        body: &[u8],
        out: &mut Outcomes,
    ) -> Option<Logged> {
        use RecordOp::{Command, MoveSlots, Recover, SetClock, SetLimits, Unblock};
        if header.flags & flags::REFUSED != 0 {
            return None;
        }
        if header.op == Unblock {
            self.unblock(header.slot, WorkerId(header.tag), body, out);
            return None;
        }
        if matches!(header.op, MoveSlots | SetClock | SetLimits | Recover | Command) {
            self.space.recorder.note_everything();
            self.space.recorder.is_on = false;
        }
        self.apply_own(batch, index, header, body, out);
        self.space.recorder.is_on = true;
        Some(Logged::AsItCame)
    }

    /// Executes an admitted request, caches its reply and answers.
    fn execute_request(
        &mut self,
        execution: &Execution,
        header: &RecordHeader,
        body: &[u8],
        out: &mut Outcomes,
    ) -> Logged {
        let RecordHeader { slot, worker, tag, .. } = *header;
        let place = Place {
            db: header.db,
            resp3: header.flags & flags::RESP3 != 0,
            in_exec: false,
            is_counted: true,
            out_of_memory: execution.is_out_of_memory
                || header.flags & flags::OUT_OF_MEMORY != 0
                || !self.has_room_for(header, body),
            no_replicas: header.flags & flags::NO_REPLICAS != 0,
            seed: execution.batch.seed,
            index: execution.count,
            position: 0,
        };
        self.heed_flags(header.flags);
        if header.flags & flags::TRACK != 0 && may_run_script(header.op, body) {
            self.space.effects.track();
        }
        let (mut start, memory) = (out.buf.len(), self.space.memory_of(place.db));
        self.holding.begin_reply(start);
        let mut logged = Logged::AsEffects;
        if header.flags & flags::REFUSED != 0 {
            let text = std::str::from_utf8(body).ok().filter(|text| !text.is_empty());
            Reply::new(&mut out.buf, place.resp3).error(text.unwrap_or(OUT_OF_ROOM));
        } else if usize::from(place.db) >= self.space.dbs.len() {
            Reply::new(&mut out.buf, place.resp3).error("ERR DB index is out of range");
        } else if header.op == RecordOp::Command {
            let blocked;
            (logged, blocked) = self.execute_single(place, body, &mut out.buf);
            if let Some(request) = blocked {
                out.buf.truncate(start);
                if self.block(place, header, body, request) {
                    out.finish(worker, tag, AnswerStatus::Blocked, start);
                    return Logged::AsEffects;
                }
                Reply::new(&mut out.buf, place.resp3).error(OUT_OF_MEMORY);
            }
        } else if header.op == RecordOp::Exec {
            self.execute_transaction(place, body, &mut out.buf);
        } else if header.op.is_round() {
            self.execute_round(place, header, body, &mut out.buf);
        } else if header.op == RecordOp::Unblock {
            let has_waited = self.unblock(slot, worker, body, out);
            start = out.buf.len();
            Reply::new(&mut out.buf, false).flag(has_waited);
        } else {
            Reply::new(&mut out.buf, false).error("ERR only a shard may send this record");
        }
        if self.space.undo.is_some() {
            self.undo_if_strayed(&mut out.buf, start);
        }
        self.holding.end_reply(&mut out.buf, start);
        let recorder = &mut self.space.recorder;
        if let Some(error) = &recorder.aborted {
            recorder.steps.clear();
            out.buf.truncate(start);
            out.buf.extend_from_slice(error);
        }
        let reply = &out.buf[start..];
        if logged == Logged::AsEffects {
            recorder.push(Step::Reply(if reply.len() > LOGGED_REPLY_BYTES_MAX {
                LOST
            } else {
                reply
            }));
        }
        let kept = self.to_keep(reply, memory.saturating_sub(self.space.memory_of(place.db)));
        self.lanes.keep(slot, worker, kept);
        out.finish(worker, tag, AnswerStatus::Reply, start);
        logged
    }

    /// Whether the batch has room for a request that may add about its own length.
    #[inline]
    fn has_room_for(&self, header: &RecordHeader, body: &[u8]) -> bool {
        let growth = &self.space.growth;
        !growth.is_frozen()
            && (body.len() <= growth.room().max(SHORT_REQUEST_BYTES_MAX)
                || body.len() <= growth.tolerance() && may_run_script(header.op, body))
    }

    /// The error for a command that the shard lacks something for.
    #[inline]
    fn refusal(&self, place: Place, args: &[&[u8]]) -> Option<&'static str> {
        if !place.out_of_memory && !place.no_replicas {
            return None;
        }
        let (command, scripting) =
            (commands::lookup(args[0], self.space.level)?, &self.space.scripting);
        if place.out_of_memory && command.needs_memory(args, scripting) {
            return Some(OUT_OF_MEMORY);
        }
        (place.no_replicas && command.writes(args, scripting)).then_some(NO_REPLICAS)
    }

    /// A command outside of a transaction. It may ask to wait.
    fn execute_single(
        &mut self,
        place: Place,
        body: &[u8],
        out: &mut Vec<u8>,
    ) -> (Logged, Option<BlockRequest>) {
        let (start, mut args) = (out.len(), SmallVec::new());
        let mut reply = Reply::new(out, place.resp3);
        if parse_array(body, &mut args).is_err() || args.is_empty() {
            reply.error("ERR Protocol error: malformed request");
            return (Logged::AsEffects, None);
        }
        if let (true, args) = split_peek(&args) {
            return (Logged::AsEffects, self.peek(place.db, args, reply));
        }
        let args = self.space.scripting.prepare(&args);
        let Some(command) = self.find_command(args, &mut reply) else {
            // It may be a request for a checkpoint, which the node of every replica is to see.
            return (Logged::AsItCame, None);
        };
        if let Some(text) = self.refusal(place, args) {
            reply.error(text);
            return (Logged::AsEffects, None);
        }
        if self.space.scripting.own_slots && command.spec.plan == Plan::Script {
            self.expect_stray(args.get(1).copied().unwrap_or_default());
        }
        let (verdict, blocked) = self.call(place, command, args, reply);
        // Replicas need only the reply then, which spares them the work.
        let is_void = verdict == Verdict::Unchanged
            && out.len() - start + self.holding.skipped <= VOID_REPLY_BYTES_MAX;
        let is_plain = !command.is_scripting
            && !is_void
            && verdict != Verdict::Refused
            && blocked.is_none()
            && self.space.recorder.steps.is_empty()
            && self.space.recorder.substitute.is_none();
        if is_plain {
            return (Logged::AsItCame, None);
        }
        if verdict == Verdict::Changed {
            self.space.recorder.push_call(place.call(), args);
        }
        (Logged::AsEffects, blocked)
    }

    /// False if the shard has no memory for one more waiter.
    fn block(
        &mut self,
        place: Place,
        header: &RecordHeader,
        body: &[u8],
        mut request: BlockRequest,
    ) -> bool {
        let RecordHeader { slot, worker, seq, tag, .. } = *header;
        let command = request.command.take().unwrap_or_else(|| body.into());
        let (name, Place { db, resp3, .. }) = (WaiterName { worker, slot, seq }, place);
        let waiter = Waiter { name, db, resp3, tag, suspended: false, request, command };
        let Keyspace { waiters, growth, recorder, .. } = &mut self.space;
        if !waiters.has_room_for(&waiter, growth.room())
            || growth.tolerate(waiter.counted()).is_err()
        {
            return false;
        }
        let mut written = Vec::new();
        write_waiter(&waiter, &mut written);
        recorder.push(Step::Block { waiter: &written });
        waiters.add(waiter);
        self.lanes.keep(slot, worker, Kept::Blocked);
        true
    }

    /// Runs a waiter's command again; `Some` if it goes on waiting. Otherwise the end of its wait is recorded.
    fn execute_waiter(
        &mut self,
        place: Place,
        waiter: &Waiter,
        out: &mut Vec<u8>,
    ) -> Option<BlockRequest> {
        let (mut args, start) = (SmallVec::new(), out.len());
        parse_array(&waiter.command, &mut args).expect("it has been parsed before");
        let (is_peek, args) = split_peek(self.space.scripting.prepare(&args));
        let (command, reply) =
            (commands::lookup(args[0], self.space.level), Reply::new(out, place.resp3));
        let (verdict, blocked) = match is_peek {
            // Replicas are given its reply.
            true => (Verdict::Refused, self.peek(place.db, args, reply)),
            false => self.call(place, command.expect("it has run before"), args, reply),
        };
        let (recorder, call) = (&mut self.space.recorder, place.call());
        match (verdict, &blocked) {
            (Verdict::Changed, Some(_)) => recorder.push_call(call, args),
            (_, Some(_)) => {}
            (Verdict::Refused, None) => {
                recorder.push(Step::Unblock { waiter: waiter.name, reply: &out[start..] });
            }
            (_, None) => {
                recorder.push(Step::Serve { waiter: waiter.name, call, command: &waiter.command });
            }
        }
        blocked
    }

    fn record_waiter_updates(&mut self) {
        let Keyspace { waiters, recorder, .. } = &mut self.space;
        for order in waiters.take_updated() {
            let Some(&Waiter { name, tag, suspended, ref request, .. }) = waiters.get(order) else {
                continue;
            };
            let look_again_ms = request.look_again_ms;
            recorder.push(Step::UpdateWaiter { waiter: name, tag, suspended, look_again_ms });
        }
    }

    fn find_command(&self, args: &[&[u8]], reply: &mut Reply<'_>) -> Option<&'static Registered> {
        let command = commands::lookup(args[0], self.space.level);
        if command.is_none() {
            reply.error(&commands::unknown(args).to_string());
        }
        command
    }

    /// Runs a command. Scripts and the commands that manage them record their own steps, and count as unchanged.
    fn call(
        &mut self,
        place: Place,
        command: &Registered,
        args: &[&[u8]],
        reply: Reply<'_>,
    ) -> (Verdict, Option<BlockRequest>) {
        self.commands += 1;
        self.space.scripting.no_replicas = place.no_replicas;
        // A read of a transaction leaves expired keys where they are, so that it need not be logged.
        let is_read = place.in_exec && command.is_readonly(args);
        let now_ms = self.time_ms;
        let clock = Clock { now_ms, applied_ms: now_ms, apply: !is_read, script: false };
        let mut ctx = Ctx {
            keys: self.space.keys(place.db, clock),
            reply: reply.held_until(self.holding.end),
            rng: Rng::from_seed(place.call().seed),
            limits: &self.cfg.limits,
            in_exec: place.in_exec,
            out_of_memory: place.out_of_memory,
            blocked: None,
        };
        let verdict = if is_read || command.is_scripting {
            command.run(&mut ctx, args);
            Verdict::Unchanged
        } else {
            run_recorded(command, &mut ctx, args)
        };
        self.holding.skipped += ctx.reply.skipped();
        let (has_failed, blocked) = (ctx.reply.is_error(), ctx.blocked);
        if place.in_exec && place.is_counted {
            self.space.effects.count_nested(command.spec.index, has_failed);
            self.space.effects.read(command.spec, args);
        }
        (verdict, blocked)
    }
}

impl Place {
    fn call(self) -> Call {
        let seed = Rng::new(self.seed, self.index, self.position).seed();
        Call { db: self.db, resp3: self.resp3, seed }
    }
}
