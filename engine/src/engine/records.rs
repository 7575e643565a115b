//! Clients' records: their place in their lane, and their commands.

use super::{Engine, NO_REPLICAS, Place};
use crate::blocking::{BlockRequest, Waiter, WaiterName};
use crate::command::{self, Ctx, Registered, cost};
use crate::entry::Entry;
use crate::growth::OUT_OF_MEMORY;
use crate::growth::Scratch;
use crate::keyspace::{Clock, Keys, Keyspace};
use crate::lane::{Admission, Kept};
use crate::migration::Gate;
use crate::outcome::Outcomes;
use crate::overdue::LEFT_OUT;
use crate::overhead::Estimate;
use crate::random::Rng;
use crate::reply::{REPLY_BYTES_MAX, Reply, TOO_LONG};
use crate::script::lengths_in_dump;
use crate::value::ValueRef;
use holdfast_proto::acl;
use holdfast_proto::frame::{
    AnswerStatus, BatchHeader, OUT_OF_ROOM, RUNS_LONG, RecordHeader, RecordOp, Watch, flags,
};
use holdfast_proto::migration::IMPORT_MARK;
use holdfast_proto::resp::parse_array;
use holdfast_proto::slot::Slot;
use smallvec::SmallVec;

/// Reads among so many commands of a record are executed however long that takes, if their replies count as alike
/// (`script/queue.rs`). Such reads take about as long as their replies are, and a millisecond.
const ALIKE_READS_MAX: u32 = 1000;

const REPEATS_TOO_MUCH: &str = "EXECABORT Transaction discarded because of: \
    ERR its commands go through the same large keys too often, split it";
const REPLY_DROPPED: &str =
    "ERR The transaction was executed, but its reply was dropped: too many long ones are under way";
pub(super) const AFTER_FAILURE: &str =
    "ERR Not executed: an earlier write of the import's transaction has failed";

/// The mark and its expected value, if this is the first command of an import's transaction: see [`IMPORT_MARK`].
pub(super) fn import_mark<'a>(first: &[&'a [u8]]) -> Option<(&'a [u8], &'a [u8])> {
    let &[b"SET", key, _, b"IFEQ", expected] = first else { return None };
    key.starts_with(IMPORT_MARK.as_bytes()).then_some((key, expected))
}

impl Engine {
    /// Asks the record's lane; `true` if the record is to be executed, otherwise it is answered.
    pub(super) fn admit(&mut self, header: &RecordHeader, out: &mut Outcomes) -> bool {
        let RecordHeader { slot, worker, seq, first_unacked, tag, .. } = *header;
        let start = out.buf.len();
        if self.gate_of_slot(slot) != Gate::Open {
            out.finish(worker, tag, AnswerStatus::Moving, start);
            return false;
        }
        let status = match self.lanes.admit(slot, worker, seq, first_unacked) {
            Admission::Execute => return true,
            Admission::Kept(reply) => {
                reply.write(&mut out.buf);
                AnswerStatus::Reply
            }
            Admission::StillBlocked => {
                self.space.waiters.sent_again(WaiterName { worker, slot, seq }, tag);
                AnswerStatus::Blocked
            }
            Admission::Forgotten => {
                Reply::new(&mut out.buf, false).error("ERR the reply was already confirmed");
                AnswerStatus::Reply
            }
            Admission::Gap { next } => {
                out.buf.extend_from_slice(&next.to_le_bytes());
                AnswerStatus::Gap
            }
            // The lane's first write is still to come: it met a frozen slot, or another primary.
            Admission::SessionExpired if first_unacked == 1 && !self.lanes.is_retired(worker) => {
                out.buf.extend_from_slice(&first_unacked.to_le_bytes());
                AnswerStatus::Gap
            }
            Admission::SessionExpired => AnswerStatus::SessionExpired,
        };
        out.finish(worker, tag, status, start);
        false
    }

    /// The body of an admitted record, unless it has to come again because slots move.
    #[inline]
    pub(super) fn pass<'a>(
        &self,
        header: &RecordHeader,
        body: &'a [u8],
        out: &mut Outcomes,
    ) -> Option<&'a [u8]> {
        let body = self.migration.pass(header, body);
        if body.is_none() {
            out.finish(header.worker, header.tag, AnswerStatus::Moving, out.buf.len());
        }
        body
    }

    /// Puts off an admitted script that has to wait, or what its client sent behind one.
    pub(super) fn put_off(
        &mut self,
        header: &RecordHeader,
        body: &[u8],
        out: &mut Outcomes,
    ) -> bool {
        if self.overtakes(header, out) {
            return true;
        }
        let puts_off = self.space.scripting.queue.puts_off(header.op, body)
            || self.space.growth.is_overdrawn() && self.waits_for_room(header, body);
        if puts_off {
            answer_busy(header, out);
        }
        puts_off
    }

    /// Behind an overdraft it would be refused, or torn, though there may be room.
    #[cold]
    fn waits_for_room(&self, header: &RecordHeader, body: &[u8]) -> bool {
        let mut args = SmallVec::new();
        let needs_memory = header.op == RecordOp::Command
            && parse_array(body, &mut args).is_ok()
            && (args.first().and_then(|name| command::lookup(name, self.space.level)))
                .is_some_and(|command| command.needs_memory(&args, &self.space.scripting));
        needs_memory || crate::may_run_script(header.op, body)
    }

    /// Answers a command of a backlog that the log puts off, unless its lane has an answer.
    pub fn put_off_with_backlog(
        &mut self,
        batch: &BatchHeader,
        index: u32,
        header: &RecordHeader,
        out: &mut Outcomes,
    ) {
        self.time_ms = batch.time_ms;
        self.space.level = batch.level;
        // Also behind a gap: only this answer lets a worker drop what its client has left.
        let is_new = header.seq >= self.lanes.next(header.slot, header.worker).unwrap_or(1);
        if !is_new {
            // Its body is not looked at. It may be a suspended wait, which takes what has come meanwhile.
            self.apply(batch, index, header, &[], out);
        } else {
            answer_busy(header, out);
        }
    }

    /// Would an admitted record be executed before one that its client sent earlier? Then it is put off.
    #[inline]
    pub(super) fn overtakes(&self, header: &RecordHeader, out: &mut Outcomes) -> bool {
        let overtakes = header.after.is_some_and(|after| {
            let next = self.lanes.next(after.slot, header.worker);
            !next.is_some_and(|next| after.is_before(next))
        });
        if overtakes {
            answer_busy(header, out);
        }
        overtakes
    }

    /// Executes an admitted record, keeps its reply and answers.
    pub(super) fn execute_logged(
        &mut self,
        place: Place,
        header: &RecordHeader,
        body: &[u8],
        out: &mut Outcomes,
        position: &mut u32,
    ) {
        let RecordHeader { slot, worker, seq, tag, .. } = *header;
        self.heed_flags(header.flags);
        // A transaction cannot be put off for the sake of a script: it may have begun with other commands.
        self.space.scripting.whole =
            header.op != RecordOp::Command || header.flags & flags::LONG != 0;
        let (mut start, memory) = (out.buf.len(), self.space.memory_of(place.db));
        self.holding.begin_reply(start);
        let request = if header.flags & flags::REFUSED != 0 {
            let text = std::str::from_utf8(body).ok().filter(|text| !text.is_empty());
            Reply::new(&mut out.buf, place.resp3).error(text.unwrap_or(OUT_OF_ROOM));
            None
        } else if usize::from(place.db) >= self.space.dbs.len() {
            Reply::new(&mut out.buf, place.resp3).error("ERR DB index is out of range");
            None
        } else {
            match header.op {
                RecordOp::Command => self.execute_command(place, body, &mut out.buf),
                RecordOp::Exec => {
                    self.execute_all(place, body, &mut out.buf, position);
                    None
                }
                RecordOp::Unblock => {
                    let waited = self.unblock(slot, worker, body, out);
                    start = out.buf.len();
                    Reply::new(&mut out.buf, false).flag(waited);
                    None
                }
                _ => {
                    Reply::new(&mut out.buf, false).error("ERR only a shard may send this record");
                    None
                }
            }
        };
        *position += 1;
        if std::mem::take(&mut self.space.scripting.put_off) {
            out.buf.truncate(start);
            out.buf.extend_from_slice(RUNS_LONG);
            return out.finish(worker, tag, AnswerStatus::Busy, start);
        }
        let Some(mut request) = request else {
            self.holding.end_reply(&mut out.buf, start);
            let freed = memory.saturating_sub(self.space.memory_of(place.db));
            let kept = self.to_keep(&out.buf[start..], freed);
            self.lanes.keep(slot, worker, kept);
            return out.finish(worker, tag, AnswerStatus::Reply, start);
        };
        out.buf.truncate(start);
        let command = request.command.take().unwrap_or_else(|| body.into());
        let waiter = Waiter {
            name: WaiterName { worker, slot, seq },
            db: place.db,
            resp3: place.resp3,
            tag,
            suspended: false,
            request,
            command,
        };
        let Keyspace { waiters, growth, .. } = &mut self.space;
        if !waiters.has_room_for(&waiter, growth.room())
            || growth.tolerate(waiter.counted()).is_err()
        {
            Reply::new(&mut out.buf, place.resp3).error(OUT_OF_MEMORY);
            self.lanes.keep(slot, worker, Kept::from_bytes(&out.buf[start..]));
            return out.finish(worker, tag, AnswerStatus::Reply, start);
        }
        self.lanes.keep(slot, worker, Kept::Blocked);
        self.space.waiters.add(waiter);
        out.finish(worker, tag, AnswerStatus::Blocked, start);
    }

    /// What is kept of a reply whose command has freed so many bytes.
    #[inline]
    pub(super) fn to_keep(&self, reply: &[u8], freed: usize) -> Kept {
        self.lanes.to_keep(reply, self.holding.bounds.kept_with(reply.len(), freed))
    }

    /// Runs one command in apply mode; `Some` if it has to wait.
    pub(super) fn execute_command(
        &mut self,
        place: Place,
        body: &[u8],
        out: &mut Vec<u8>,
    ) -> Option<BlockRequest> {
        let mut args = SmallVec::new();
        if parse_array(body, &mut args).is_err() || args.is_empty() {
            Reply::new(out, place.resp3).error("ERR Protocol error: malformed request");
            return None;
        }
        self.run(place, &args, Reply::new(out, place.resp3))
    }

    fn run(&mut self, place: Place, args: &[&[u8]], mut reply: Reply<'_>) -> Option<BlockRequest> {
        let args = self.space.scripting.prepare(args);
        let Some(command) = command::lookup(args[0], self.space.level) else {
            reply.error(&command::unknown(args).to_string());
            return None;
        };
        self.space.scripting.no_replicas = place.no_replicas;
        // EXEC has looked at all of its commands before it ran the first.
        let refused = if place.in_exec { None } else { self.refusal(place, args) };
        if let Some(text) = refused {
            reply.error(text);
            return None;
        }
        // As a read it leaves due keys where they are: the state is the same whether or not it is executed.
        let is_read = place.in_exec && command.is_slow_read(args);
        let alike = command.replies_alike
            && !(is_read && (place.position >= ALIKE_READS_MAX || command.spec.name == "digest"));
        let queue = &mut self.space.scripting.queue;
        let is_optional = is_read && !(alike && queue.is_alike());
        if is_read && reply.has_no_room() || is_optional && self.overdue.is_declared() {
            reply.error(LEFT_OUT);
            queue.replied(0, alike);
            return None;
        }
        self.commands += 1;
        let rng = Rng::new(place.seed, place.index, place.position);
        let now_ms = self.time_ms;
        self.space.read_scratch =
            if is_optional { self.holding.bounds.operands } else { Scratch::ANY };
        let clock = Clock { now_ms, applied_ms: now_ms, apply: !is_read, script: false };
        let mut ctx = Ctx {
            keys: self.space.keys(place.db, clock),
            reply: reply.held_until(self.holding.end),
            rng,
            limits: &self.cfg.limits,
            in_exec: place.in_exec,
            out_of_memory: place.out_of_memory,
            blocked: None,
        };
        if is_optional {
            self.overdue.note_read();
        }
        command.run(&mut ctx, args);
        self.holding.skipped += ctx.reply.skipped();
        let (len, failed, blocked) = (ctx.reply.len(), ctx.reply.is_error(), ctx.blocked);
        if place.in_exec {
            self.space.effects.count_nested(command.spec.index, failed);
        }
        self.space.scripting.queue.replied(len, alike);
        blocked
    }

    /// The error for a command that the shard lacks something for.
    #[inline]
    pub(super) fn refusal(&self, place: Place, args: &[&[u8]]) -> Option<&'static str> {
        if !place.out_of_memory && !place.no_replicas {
            return None;
        }
        let (command, scripting) =
            (command::lookup(args[0], self.space.level)?, &self.space.scripting);
        if place.out_of_memory && command.needs_memory(args, scripting) {
            return Some(OUT_OF_MEMORY);
        }
        (place.no_replicas && command.writes(args, scripting)).then_some(NO_REPLICAS)
    }

    /// MULTI/EXEC: compares the watched versions, then runs every command.
    fn execute_all(&mut self, place: Place, body: &[u8], out: &mut Vec<u8>, position: &mut u32) {
        let start = out.len();
        if self.try_execute_all(place, body, out, position).is_none() {
            out.truncate(start);
            Reply::new(out, place.resp3).error("ERR Protocol error: malformed transaction");
        }
    }

    /// Whether a transaction with this first command is an import's, and its mark has gone on: see [`IMPORT_MARK`].
    pub(super) fn is_overtaken(&self, db: u16, first: &[&[u8]]) -> bool {
        let Some((key, expected)) = import_mark(first) else {
            return false;
        };
        let keys = self.space.dbs[usize::from(db)].slot(Slot::of_key(key).index());
        match keys.and_then(|keys| keys.entries.get(key)).map(Entry::value) {
            Some(ValueRef::Int(value)) => itoa::Buffer::new().format(value).as_bytes() != expected,
            Some(ValueRef::Str(value)) => value != expected,
            _ => true,
        }
    }

    pub(super) fn writes(&self, args: &[&[u8]]) -> bool {
        let args = acl::split_caller(args).1;
        let command = args.first().and_then(|name| command::lookup(name, self.space.level));
        command.is_some_and(|command| command.writes(args, &self.space.scripting))
    }

    /// `None` if the body is malformed (nothing was executed).
    fn try_execute_all(
        &mut self,
        mut place: Place,
        body: &[u8],
        out: &mut Vec<u8>,
        position: &mut u32,
    ) -> Option<()> {
        let (exec, start) = (ExecBody::parse(body)?, out.len());
        let unchanged = exec.watches.iter().all(|&(index, version)| match index {
            Watch::DEADLINE => self.time_ms < version,
            _ => self.space.holds(Watch { index, version }),
        });
        let mut reply = Reply::new(out, place.resp3);
        if !unchanged || exec.commands.first().is_some_and(|it| self.is_overtaken(place.db, it)) {
            reply.null_array();
            return Some(());
        }
        let refusal = |args: &SmallVec<_, _>| self.refusal(place, acl::split_caller(args).1);
        if let Some(text) = exec.commands.iter().find_map(refusal) {
            reply.error(&format!("EXECABORT Transaction discarded because of: {text}"));
            return Some(());
        }
        if !self.space.growth.allow_overdraft() && exec.has_script()
            || self.takes_too_much(place.db, &exec)
        {
            reply.error(&format!("EXECABORT Transaction discarded because of: {OUT_OF_MEMORY}"));
            return Some(());
        }
        if self.repeats_too_much(place.db, &exec) {
            reply.error(REPEATS_TOO_MUCH);
            return Some(());
        }
        self.overdue.begin();
        reply.array(exec.commands.len());
        place.in_exec = true;
        // Of the replies together. When it is used up the commands go on, and write no values.
        let mut room = REPLY_BYTES_MAX;
        let stops_at_error = self.space.level >= 34
            && exec.commands.first().is_some_and(|first| import_mark(first).is_some());
        let mut has_failed = false;
        for args in &exec.commands {
            if has_failed {
                Reply::new(out, place.resp3).error(AFTER_FAILURE);
                continue;
            }
            self.space.look_at_swelling();
            self.space.torn |= self.overdue.is_broken_off();
            if self.space.torn {
                return Some(());
            }
            let (before, skipped) = (out.len(), self.holding.skipped);
            place.position = *position;
            *position += 1;
            match self.selected(args) {
                None => {
                    self.run(place, args, Reply::new(out, place.resp3).within(room));
                }
                Some(Ok(db)) => {
                    place.db = db;
                    Reply::new(out, place.resp3).ok();
                }
                Some(Err(error)) => Reply::new(out, place.resp3).error(error),
            }
            // Only writes fail alike on all replicas.
            has_failed = stops_at_error && out.get(before) == Some(&b'-') && self.writes(args);
            let too_long = out[before..]
                .strip_prefix(b"-")
                .is_some_and(|text| text.starts_with(TOO_LONG.as_bytes()));
            let len = out.len() - before + self.holding.skipped - skipped;
            room = if too_long { 0 } else { room.saturating_sub(len) };
        }
        self.overdue.end();
        if room == 0 {
            out.truncate(start);
            Reply::new(out, place.resp3).error(TOO_LONG);
        } else if !self.space.scripting.queue.holds_reply(out.len() - start) {
            out.truncate(start);
            Reply::new(out, place.resp3).error(REPLY_DROPPED);
        }
        Some(())
    }

    /// Writes cannot be left out, so what is sure to take too long is not begun.
    fn repeats_too_much(&mut self, db: u16, exec: &ExecBody<'_>) -> bool {
        if exec.commands.len() <= 2 {
            return false;
        }
        let mut repeats = cost::Repeats::default();
        self.preview(db, exec, |keys, command, args| {
            if command.stores_combined {
                repeats.add(keys, command.spec, args);
            }
        });
        repeats.are_too_many()
    }

    /// Nor is what may run out of memory half-way for its [`overhead`](crate::overhead).
    pub(super) fn takes_too_much(&mut self, db: u16, exec: &ExecBody<'_>) -> bool {
        let room = self.space.growth.room_for_overhead();
        if exec.commands.iter().map(|args| Estimate::at_worst(args.len())).sum::<usize>() <= room {
            return false;
        }
        let (mut estimate, limits) = (Estimate::default(), self.cfg.limits.clone());
        self.preview(db, exec, |keys, command, args| {
            estimate.add(keys, command.spec, args, &limits)
        });
        estimate.bytes > room
    }

    /// Shows a transaction's commands with the data as they are before the first.
    fn preview<'a>(
        &mut self,
        mut db: u16,
        exec: &ExecBody<'a>,
        mut visit: impl FnMut(&mut Keys<'_>, &Registered, &[&'a [u8]]),
    ) {
        let clock =
            Clock { now_ms: self.time_ms, applied_ms: self.time_ms, apply: true, script: false };
        for args in &exec.commands {
            match command::lookup(args[0], self.space.level) {
                Some(command) if command.spec.arity_fits(args.len()) => {
                    visit(&mut self.space.keys(db, clock), command, args);
                }
                Some(_) => {}
                None => db = self.selected(args).and_then(Result::ok).unwrap_or(db),
            }
        }
    }

    /// SELECT, which only means something inside EXEC: elsewhere the record names the database.
    pub(super) fn selected(&self, args: &[&[u8]]) -> Option<Result<u16, &'static str>> {
        let &[name, db] = args else { return None };
        if !name.eq_ignore_ascii_case(b"select") {
            return None;
        }
        Some(match crate::num::parse_i64(db) {
            None => Err("ERR value is not an integer or out of range"),
            Some(db) => u16::try_from(db)
                .ok()
                .filter(|db| usize::from(*db) < self.space.dbs.len())
                .ok_or("ERR DB index is out of range"),
        })
    }
}

/// Shows the scripts, libraries and dumps of libraries that a record loads, and how long each is when unpacked
/// ([`Engine::loaded_code_memory`]). What a library registers is known only when it has run, and counts as growth then.
pub fn visit_loaded_code(op: RecordOp, body: &[u8], mut visit: impl FnMut(&[u8], usize)) {
    let is = command::is_option;
    let mut of_command = |args: &[&[u8]]| match args {
        [name, sub, body] if is(name, "SCRIPT") && is(sub, "LOAD") => visit(body, body.len()),
        [name, sub, .., code] if is(name, "FUNCTION") && is(sub, "LOAD") => visit(code, code.len()),
        [name, sub, dump, ..] if is(name, "FUNCTION") && is(sub, "RESTORE") => {
            visit(dump, lengths_in_dump(dump).sum());
        }
        _ => {}
    };
    let mut args = SmallVec::new();
    match op {
        RecordOp::Command if parse_array(body, &mut args).is_ok() => of_command(&args),
        RecordOp::Exec => {
            let exec = ExecBody::parse(body);
            exec.iter().flat_map(|exec| &exec.commands).for_each(|args| of_command(args));
        }
        _ => {}
    }
}

/// The record is to be sent again; its place in the lane stays free for it.
pub(super) fn answer_busy(header: &RecordHeader, out: &mut Outcomes) {
    let end = out.buf.len();
    out.finish(header.worker, header.tag, AnswerStatus::Busy, end);
}

/// The parsed body of an Exec record.
pub(super) struct ExecBody<'a> {
    pub(super) watches: SmallVec<(u32, u64), 4>,
    pub(super) commands: Vec<SmallVec<&'a [u8], 8>>,
}

impl<'a> ExecBody<'a> {
    pub(super) fn has_script(&self) -> bool {
        self.commands.iter().any(|args| {
            let name = acl::split_caller(args).1.first();
            name.is_some_and(|name| {
                ["EVAL", "EVALSHA"].iter().any(|it| command::is_option(name, it))
            })
        })
    }

    pub(super) fn parse(body: &'a [u8]) -> Option<Self> {
        let (count, mut rest) = body.split_first_chunk::<2>()?;
        let mut watches = SmallVec::new();
        for _ in 0..u16::from_le_bytes(*count) {
            let (index, after) = rest.split_first_chunk::<4>()?;
            let (version, after) = after.split_first_chunk::<8>()?;
            watches.push((u32::from_le_bytes(*index), u64::from_le_bytes(*version)));
            rest = after;
        }
        let (count, mut rest) = rest.split_first_chunk::<4>()?;
        let mut commands = Vec::new();
        for _ in 0..u32::from_le_bytes(*count) {
            let mut args = SmallVec::new();
            let used = parse_array(rest, &mut args).ok()?;
            if args.is_empty() {
                return None;
            }
            commands.push(args);
            rest = &rest[used..];
        }
        Some(Self { watches, commands })
    }
}
