//! A replica's side of the log: it repeats what its primary did.
//!
//! Nothing here runs Lua, reads a clock, checks a limit or refuses a record. The primary has decided all that.
//!
//! `own_records` are those that a shard makes itself, `repair` brings a deposed primary back to the log, `audit` compares
//! replicas by `digest`s, `replay` applies a log outside of any replica, and `unfinished` ends the transactions over shards
//! that such a log leaves open.

pub(crate) mod audit;
pub(crate) mod digest;
mod own_records;
pub(crate) mod repair;
pub mod replay;
mod unfinished;

#[cfg(test)]
mod tests;

use crate::Engine;
use crate::checkpoint::sections::Section;
use crate::commands::random::Rng;
use crate::commands::{self, Ctx};
use crate::effects::{self, Call, Step};
use crate::execute::defer;
use crate::level::{self, UnsupportedLevel};
use crate::session::blocking::WaiterName;
use crate::session::lane::Kept;
use crate::session::outcome::Outcomes;
use crate::session::reply::Reply;
use crate::store::Clock;
use crate::store::hash;
use holdfast_proto::acl;
use holdfast_proto::frame::{AnswerStatus, BatchHeader, RecordHeader, RecordOp, flags};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::migration::unstamp;
use holdfast_proto::resp::parse_array;
use smallvec::SmallVec;

impl Engine {
    /// Applies record number `index` of a committed entry. It pushes the answers that the primary gave, which a successor
    /// may still owe. The only error is a format version that this build does not apply; nothing is changed then.
    pub fn apply(
        &mut self,
        batch: &BatchHeader,
        index: u32,
        header: &RecordHeader,
        body: &[u8],
        out: &mut Outcomes,
    ) -> Result<(), UnsupportedLevel> {
        level::check_entry(batch.level, self.cfg.level_max)?;
        hash::enter(self.cfg.hash_seed);
        let space = &mut self.space;
        (self.time_ms, space.level, space.for_valkey) = (batch.time_ms, batch.level, false);
        space.growth.begin_batch(0);
        space.growth.written += body.len() as u64;
        space.no_touch = header.flags & flags::NO_TOUCH != 0;
        self.holding.begin_record(out.buf.len());
        let is_clients = header.worker != WorkerId::SHARD;
        // A repair replaces all lanes, waiters and scripts, so a stale replica only keeps its keys up to date.
        if is_clients && !self.is_stale() {
            self.lanes.admit(header.slot, header.worker, header.seq, header.first_unacked);
        }
        match header.op {
            RecordOp::Effects => {
                effects::steps(body).for_each(|step| self.apply_step(header, step, out));
            }
            RecordOp::Command if is_clients => {
                let (resp3, seed) =
                    (header.flags & flags::RESP3 != 0, Rng::new(batch.seed, index, 0).seed());
                let start = out.buf.len();
                let freed =
                    self.apply_answered(Call { db: header.db, resp3, seed }, unstamp(body).0, out);
                self.answer_client(header, start, freed, out);
            }
            op => {
                if op == RecordOp::MoveSlots && self.is_stale() {
                    self.give_up_repair();
                } else {
                    self.apply_own(batch, index, header, body, out);
                }
            }
        }
        self.space.no_touch = false;
        self.space.waiters.forget_wakeups();
        self.end_record(out);
        Ok(())
    }

    /// Answers a quarantined record with an error instead of applying it. It takes its place in its lane.
    pub fn refuse(
        &mut self,
        batch: &BatchHeader,
        header: &RecordHeader,
        error: &str,
        out: &mut Outcomes,
    ) {
        (self.time_ms, self.space.level) = (batch.time_ms, batch.level);
        if header.worker == WorkerId::SHARD || !self.admit(header, out) {
            return;
        }
        if self.overtakes(header) {
            return defer(header, out);
        }
        let start = out.buf.len();
        Reply::new(&mut out.buf, false).error(error);
        self.lanes.keep(header.slot, header.worker, Kept::from_bytes(&out.buf[start..]));
        out.finish(header.worker, header.tag, AnswerStatus::Reply, start);
    }

    fn apply_step(&mut self, header: &RecordHeader, step: Step<'_>, out: &mut Outcomes) {
        let start = out.buf.len();
        match step {
            Step::Call { call, command } => {
                self.apply_call(
                    call,
                    command,
                    true,
                    Reply::new(&mut out.buf, call.resp3).held_until(0),
                );
                out.buf.truncate(start);
                self.space.note_progress();
            }
            Step::Serve { waiter, call, command } => {
                self.holding.begin_record(start);
                let freed = self.apply_answered(call, command, out);
                self.end_wait(waiter, start, freed, out);
            }
            Step::Delete { db, key } if self.has_db(db) => self.space.replace(db, key, None, false),
            Step::Replace { db, key, entry, is_guest } if self.has_db(db) => {
                self.replace_key(db, key, entry, is_guest);
            }
            Step::Delete { .. } | Step::Replace { .. } => {}
            _ if self.is_stale() => {}
            Step::Transactions(updates) => {
                let loaded = self.space.transactions.load(updates);
                debug_assert!(loaded.is_ok(), "a primary writes only whole updates");
            }
            Step::CacheScript { is_loaded, body } => {
                self.space.scripting.cache.insert(body, is_loaded);
            }
            Step::ShrinkScripts => self.space.scripting.cache.make_room(),
            Step::FlushScripts => self.space.scripting.flush_scripts(),
            Step::AddLibrary { code, functions } => {
                let functions = Section::of(functions).registered().unwrap_or_default();
                // Its primary has removed whatever was in its way.
                let _ = self.space.scripting.restore_library(code, Some(functions));
            }
            Step::RemoveLibrary { name } => self.space.scripting.remove_library(name),
            Step::Block { waiter } => {
                let waiter =
                    Section::of(waiter).waiter().ok().filter(|_| self.is_next_in_lane(header));
                let Some(waiter) = waiter else { return };
                self.space.waiters.add(waiter);
                self.lanes.keep(header.slot, header.worker, Kept::Blocked);
                out.finish(header.worker, header.tag, AnswerStatus::Blocked, start);
            }
            Step::UpdateWaiter { waiter, tag, suspended, look_again_ms } => {
                self.space.waiters.update(waiter, tag, suspended, look_again_ms);
            }
            Step::Unblock { waiter, reply } => {
                out.buf.extend_from_slice(reply);
                self.end_wait(waiter, start, 0, out);
            }
            Step::Forget { waiter } => {
                self.space.waiters.remove_named(waiter);
                self.lanes.forget_blocked(waiter.slot, waiter.worker, waiter.seq);
            }
            Step::Reply(reply) => {
                out.buf.extend_from_slice(reply);
                self.answer_client(header, start, 0, out);
            }
        }
    }

    /// Runs a command whose reply is cached. Returns how many bytes of the data it has freed.
    fn apply_answered(&mut self, call: Call, command: &[u8], out: &mut Outcomes) -> usize {
        let (start, memory) = (out.buf.len(), self.space.memory_of(call.db));
        self.holding.begin_reply(start);
        let reply = Reply::new(&mut out.buf, call.resp3).held_until(self.holding.end);
        self.holding.skipped = self.apply_call(call, command, false, reply);
        self.holding.end_reply(&mut out.buf, start);
        memory.saturating_sub(self.space.memory_of(call.db))
    }

    /// Returns how many bytes of the reply were not held.
    fn apply_call(
        &mut self,
        call: Call,
        command: &[u8],
        in_exec: bool,
        mut reply: Reply<'_>,
    ) -> usize {
        let mut args = SmallVec::new();
        let args = parse_array(command, &mut args).map_or(&[][..], |_| acl::split_caller(&args).1);
        let command = args.first().and_then(|name| commands::lookup(name, self.space.level));
        // Scripts are logged as their effects.
        let command = command.filter(|it| {
            !it.is_scripting && it.spec.arity_fits(args.len()) && self.has_db(call.db)
        });
        let Some(command) = command else {
            reply
                .error(&commands::unknown(if args.is_empty() { &[b""] } else { args }).to_string());
            return 0;
        };
        self.spread_staleness(command.spec, args);
        self.commands += 1;
        let now_ms = self.time_ms;
        let clock = Clock { now_ms, applied_ms: now_ms, apply: true, script: false };
        let mut ctx = Ctx {
            keys: self.space.keys(call.db, clock),
            reply,
            rng: Rng::from_seed(call.seed),
            limits: &self.cfg.limits,
            in_exec,
            out_of_memory: false,
            blocked: None,
        };
        let result = command.perform(&mut ctx, args);
        command.finish(&mut ctx, result);
        ctx.reply.skipped()
    }

    fn has_db(&self, db: u16) -> bool {
        usize::from(db) < self.space.dbs.len()
    }

    /// Always, unless the lanes are stale or the log is replayed without some record.
    #[inline]
    fn is_next_in_lane(&self, header: &RecordHeader) -> bool {
        !self.is_stale() && self.lanes.next(header.slot, header.worker) == Some(header.seq)
    }

    fn answer_client(
        &mut self,
        header: &RecordHeader,
        start: usize,
        freed: usize,
        out: &mut Outcomes,
    ) {
        if !self.is_next_in_lane(header) {
            return out.buf.truncate(start);
        }
        let kept = self.to_keep(&out.buf[start..], freed);
        self.lanes.keep(header.slot, header.worker, kept);
        out.finish(header.worker, header.tag, AnswerStatus::Reply, start);
    }

    fn end_wait(&mut self, name: WaiterName, start: usize, freed: usize, out: &mut Outcomes) {
        match self.space.waiters.remove_named(name).filter(|_| !self.is_stale()) {
            Some(waiter) => self.answer_waiter(&waiter, start, freed, out),
            None => out.buf.truncate(start),
        }
    }
}
