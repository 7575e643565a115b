//! Reads: commands that change nothing and are not in the log.

use crate::Engine;
use crate::commands::random::Rng;
use crate::commands::{self, Ctx};
use crate::session::notifications::Effect;
use crate::session::reply::Reply;
use crate::store::Clock;
use crate::store::hash;
use holdfast_proto::command::Plan;
use holdfast_proto::frame::{ReadOp, Watch};
use holdfast_proto::resp::parse_array;
use smallvec::SmallVec;

/// How a read ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// The reply was appended.
    Done,
    /// The reply was appended, but tells of batches that are not committed. It must not leave before they are.
    Dirty,
    /// The read saw a key that is due by `now_ms` but not by the applied time. A replica whose
    /// cluster time is behind could still show it later, so the caller gets a cluster time of at
    /// least `now_ms` applied (a Tick record) and reads again. Nothing was appended.
    Expired,
    /// The same of a script, which must not run twice: libraries have variables. The reply was appended, but must not
    /// leave before a cluster time of `now_ms` is committed.
    Premature,
    /// The command may write; it has to go through the log. Nothing was appended.
    NotReadOnly,
}

impl Engine {
    /// Did the last read have effects?
    pub fn has_read_effects(&self) -> bool {
        !self.space.effects.list.is_empty()
    }

    /// Moves the effects of reads (`keymiss` events, what scripts did) to `out`.
    pub fn take_read_effects(&mut self, out: &mut Vec<Effect>) {
        self.space.effects.move_to(out);
    }

    /// Has the next read, which is a script, name the keys that it reads among its effects.
    pub fn track_next_read(&mut self) {
        self.space.effects.track();
    }

    /// Executes a read-only command, or tells the versions of watched keys, and appends the reply.
    /// `now_ms` is the greater of [`Engine::time_ms`] and the wall clock.
    pub fn read(
        &mut self,
        now_ms: u64,
        db: u16,
        resp3: bool,
        op: ReadOp,
        body: &[u8],
        out: &mut Vec<u8>,
    ) -> ReadOutcome {
        hash::enter(self.cfg.hash_seed);
        self.space.read_scratch = self.holding.bounds.operands;
        let mut args = SmallVec::new();
        if parse_array(body, &mut args).is_err() || args.is_empty() {
            Reply::new(out, resp3).error("ERR Protocol error: malformed request");
            return ReadOutcome::Done;
        }
        if usize::from(db) >= self.space.dbs.len() {
            Reply::new(out, resp3).error("ERR DB index is out of range");
            return ReadOutcome::Done;
        }
        let outcome = match op {
            ReadOp::Command => self.read_command(now_ms, db, resp3, &args, out),
            ReadOp::Snapshot => self.read_for_snapshot(now_ms, db, resp3, body, out),
            ReadOp::WatchVersions => self.watch_versions(now_ms, db, &args, out),
            // Messages are handed out by the node; the engine knows no subscribers.
            ReadOp::Publish | ReadOp::NameSlow => ReadOutcome::NotReadOnly,
        };
        let is_dirty = self.space.uncommitted.end_read();
        if is_dirty && outcome == ReadOutcome::Done { ReadOutcome::Dirty } else { outcome }
    }

    fn read_command(
        &mut self,
        now_ms: u64,
        db: u16,
        resp3: bool,
        args: &[&[u8]],
        out: &mut Vec<u8>,
    ) -> ReadOutcome {
        let args = self.space.scripting.prepare(args);
        let Some(command) = commands::lookup(args[0], self.space.level) else {
            Reply::new(out, resp3).error(&commands::unknown(args).to_string());
            return ReadOutcome::Done;
        };
        if !command.is_readonly(args) {
            return ReadOutcome::NotReadOnly;
        }
        self.commands += 1;
        self.space.uncommitted.begin_read(command.reads_by_keys);
        let clock = Clock {
            now_ms: now_ms.max(self.time_ms),
            applied_ms: self.space.uncommitted.committed_time_ms().unwrap_or(self.time_ms),
            apply: false,
            script: false,
        };
        let start = out.len();
        self.holding.begin_read(start);
        let mut ctx = Ctx {
            keys: self.space.keys(db, clock),
            reply: Reply::new(out, resp3).held_until(self.holding.end),
            rng: Rng::new(self.read_rng.next(), 0, 0),
            limits: &self.cfg.limits,
            in_exec: false,
            out_of_memory: false,
            blocked: None,
        };
        command.run(&mut ctx, args);
        self.holding.skipped = ctx.reply.skipped();
        let (saw_due, is_blocked) = (ctx.keys.saw_due(), ctx.blocked.is_some());
        self.space.end_lookups(&self.cfg.limits);
        let is_premature = saw_due && clock.now_ms > self.time_ms;
        if saw_due && !is_premature {
            // An entry has reached that time, but may never be committed.
            self.space.uncommitted.begin_read(false);
        } else if is_premature && command.spec.plan != Plan::Script {
            out.truncate(start);
            self.space.effects.clear();
            self.space.effects.nested_calls.clear();
            return ReadOutcome::Expired;
        }
        if is_blocked {
            // XREAD with BLOCK: only a record can wait.
            out.truncate(start);
            return ReadOutcome::NotReadOnly;
        }
        self.holding.end_reply(out, start);
        if is_premature { ReadOutcome::Premature } else { ReadOutcome::Done }
    }

    fn watch_versions(
        &mut self,
        now_ms: u64,
        db: u16,
        keys: &[&[u8]],
        out: &mut Vec<u8>,
    ) -> ReadOutcome {
        let clock = Clock { now_ms, applied_ms: self.time_ms, apply: false, script: false };
        let (start, mut deadline_ms) = (out.len(), u64::MAX);
        for key in keys {
            // A key that is due must be deleted first: its deletion would change the version.
            let mut view = self.space.keys(db, clock);
            view.peek(key);
            if view.saw_due() {
                out.truncate(start);
                return ReadOutcome::Expired;
            }
            let expiry = view.peek_live(key).and_then(|entry| entry.expire_at());
            deadline_ms = expiry.map_or(deadline_ms, |at| at.ms().min(deadline_ms));
            let Watch { index, version } = self.space.watch(db, key);
            out.extend_from_slice(&index.to_le_bytes());
            out.extend_from_slice(&version.to_le_bytes());
        }
        if deadline_ms < u64::MAX {
            out.extend_from_slice(&Watch::DEADLINE.to_le_bytes());
            out.extend_from_slice(&deadline_ms.to_le_bytes());
        }
        ReadOutcome::Done
    }
}
