//! MULTI/EXEC on a primary: a transaction runs whole, however long that takes, or not at all.

use super::Place;
use super::locks::resolve;
use crate::Engine;
use crate::commands;
use crate::cross_shard::Entrance;
use crate::execute::Verdict;
use crate::memory::growth::OUT_OF_MEMORY;
use crate::session::reply::{REPLY_BYTES_MAX, Reply, TOO_LONG};
use crate::store::entry::Entry;
use crate::types::ValueRef;
use holdfast_proto::acl;
use holdfast_proto::command::Plan;
use holdfast_proto::frame::Watch;
use holdfast_proto::migration::IMPORT_MARK;
use holdfast_proto::resp::parse_array;
use holdfast_proto::slot::Slot;
use smallvec::SmallVec;

const AFTER_FAILURE: &str =
    "ERR Not executed: an earlier write of the import's transaction has failed";

impl Engine {
    /// Looks at the watched keys, then runs every command.
    pub(super) fn execute_transaction(&mut self, place: Place, body: &[u8], out: &mut Vec<u8>) {
        let mut reply = Reply::new(out, place.resp3);
        let Some(exec) = ExecBody::parse(body) else {
            return reply.error("ERR Protocol error: malformed transaction");
        };
        let is_overtaken = exec.import_mark().is_some_and(|mark| self.is_overtaken(place.db, mark));
        if !self.watches_hold(&exec) || is_overtaken {
            return reply.null_array();
        }
        if let Some(text) = self.refusal_of(place, &exec) {
            return reply.error(&discarded(text));
        }
        if self.space.scripting.own_slots {
            let mut commands = exec.commands.iter().filter_map(|args| resolve(args));
            if let Some((_, args)) = commands.find(|(spec, _)| spec.plan == Plan::Script) {
                self.expect_stray(args[1]);
            }
        }
        self.run_transaction(place, &exec, out);
    }

    pub(super) fn watches_hold(&self, exec: &ExecBody<'_>) -> bool {
        exec.watches.iter().all(|watch| match watch.index {
            Watch::DEADLINE => self.time_ms < watch.version,
            _ => self.space.is_unchanged(*watch),
        })
    }

    /// What the shard lacks for one of the commands.
    pub(super) fn refusal_of(&self, place: Place, exec: &ExecBody<'_>) -> Option<&'static str> {
        let refusal = |args: &SmallVec<_, _>| self.refusal(place, acl::split_caller(args).1);
        let is_frozen = self.space.growth.is_frozen();
        (exec.commands.iter().find_map(refusal))
            .or_else(|| (is_frozen && exec.has_script()).then_some(OUT_OF_MEMORY))
    }

    /// False if it has ended early, and what it has written must not be kept.
    pub(super) fn run_transaction(
        &mut self,
        mut place: Place,
        exec: &ExecBody<'_>,
        out: &mut Vec<u8>,
    ) -> bool {
        let (start, mark, is_frozen) =
            (out.len(), exec.import_mark(), self.space.growth.is_frozen());
        Reply::new(out, place.resp3).array(exec.commands.len());
        place.in_exec = true;
        // Of the replies together. When it is used up the commands go on, and write no values.
        let (mut room, mut has_failed) = (REPLY_BYTES_MAX, false);
        for args in &exec.commands {
            if has_failed {
                Reply::new(out, place.resp3).error(AFTER_FAILURE);
                continue;
            }
            let (before, skipped) = (out.len(), self.holding.skipped);
            let reply = Reply::new(out, place.resp3).within(room);
            let verdict = self.execute_queued(&mut place, args, reply);
            let has_strayed = self.space.undo.as_ref().is_some_and(|undo| undo.has_strayed);
            if self.space.recorder.aborted.is_some() || has_strayed {
                return false;
            }
            let error = out[before..].strip_prefix(b"-");
            let is_error = |text: &str| error.is_some_and(|it| it.starts_with(text.as_bytes()));
            // An import goes on from its failed write, and on a frozen shard what was deleted must stay deleted.
            if verdict == Verdict::Refused
                && is_error(OUT_OF_MEMORY)
                && mark.is_none()
                && !is_frozen
            {
                out.truncate(start);
                self.abort_transaction(out);
                return false;
            }
            has_failed = mark.is_some() && error.is_some() && self.writes(args);
            let len = out.len() - before + self.holding.skipped - skipped;
            room = if is_error(TOO_LONG) { 0 } else { room.saturating_sub(len) };
        }
        if room == 0 {
            out.truncate(start);
            Reply::new(out, place.resp3).error(TOO_LONG);
        }
        true
    }

    /// It has overdrawn the memory as far as that goes. Half a transaction is worse than none.
    fn abort_transaction(&mut self, out: &mut Vec<u8>) {
        let (recorder, start) = (&mut self.space.recorder, out.len());
        Reply::new(out, false).error(&discarded(OUT_OF_MEMORY));
        self.holding.skipped = 0;
        if !recorder.steps.is_empty() {
            recorder.aborted = Some(out[start..].to_vec());
        }
    }

    fn execute_queued(
        &mut self,
        place: &mut Place,
        args: &[&[u8]],
        mut reply: Reply<'_>,
    ) -> Verdict {
        place.position += 1;
        if let Some(selected) = self.selected(args) {
            match selected {
                Ok(db) => {
                    place.db = db;
                    reply.ok();
                }
                Err(error) => reply.error(error),
            }
            return Verdict::Unchanged;
        }
        // The commands of a script enter one by one.
        let plain = self.space.scope.as_ref().and_then(|_| resolve(args));
        if let Some((spec, args)) = plain.filter(|(spec, _)| spec.plan != Plan::Script) {
            match self.space.enter(place.db, spec, args) {
                None | Some(Entrance::Open) => {}
                Some(Entrance::Refused(text)) => {
                    reply.error(text);
                    return Verdict::Unchanged;
                }
                Some(Entrance::Skipped) => {
                    reply.ok();
                    return Verdict::Unchanged;
                }
                Some(Entrance::Closed) => {
                    self.space.note_stray();
                    return Verdict::Unchanged;
                }
            }
        }
        let args = self.space.scripting.prepare(args);
        let Some(command) = self.find_command(args, &mut reply) else { return Verdict::Unchanged };
        let (verdict, _) = self.call(*place, command, args, reply);
        if verdict == Verdict::Changed {
            self.space.recorder.push_call(place.call(), args);
        }
        self.space.note_progress();
        verdict
    }

    /// Whether an import's mark has gone on from the value that its transaction expects.
    fn is_overtaken(&self, db: u16, (key, expected): (&[u8], &[u8])) -> bool {
        let keys = self.space.dbs[usize::from(db)].slot(Slot::of_key(key).index());
        match keys.and_then(|keys| keys.entries.get(key)).map(Entry::value) {
            Some(ValueRef::Int(value)) => itoa::Buffer::new().format(value).as_bytes() != expected,
            Some(ValueRef::Str(value)) => value != expected,
            _ => true,
        }
    }

    fn writes(&self, args: &[&[u8]]) -> bool {
        let args = acl::split_caller(args).1;
        let command = args.first().and_then(|name| commands::lookup(name, self.space.level));
        command.is_some_and(|command| command.writes(args, &self.space.scripting))
    }

    /// SELECT, which only means something inside EXEC: elsewhere the record names the database.
    pub(super) fn selected(&self, args: &[&[u8]]) -> Option<Result<u16, &'static str>> {
        let &[name, db] = args else { return None };
        if !name.eq_ignore_ascii_case(b"select") {
            return None;
        }
        Some(match crate::types::num::parse_i64(db) {
            None => Err("ERR value is not an integer or out of range"),
            Some(db) => u16::try_from(db)
                .ok()
                .filter(|db| usize::from(*db) < self.space.dbs.len())
                .ok_or("ERR DB index is out of range"),
        })
    }
}

pub(super) fn discarded(cause: &str) -> String {
    format!("EXECABORT Transaction discarded because of: {cause}")
}

/// The parsed body of an Exec record.
pub(super) struct ExecBody<'a> {
    pub(super) watches: SmallVec<Watch, 4>,
    pub(super) commands: Vec<SmallVec<&'a [u8], 8>>,
}

impl<'a> ExecBody<'a> {
    /// The mark and its expected value, if this is an import's transaction: see [`IMPORT_MARK`].
    fn import_mark(&self) -> Option<(&'a [u8], &'a [u8])> {
        let &[b"SET", key, _, b"IFEQ", expected] = &self.commands.first()?[..] else { return None };
        key.starts_with(IMPORT_MARK.as_bytes()).then_some((key, expected))
    }

    fn has_script(&self) -> bool {
        self.commands.iter().any(|args| {
            let name = acl::split_caller(args).1.first();
            name.is_some_and(|name| {
                ["EVAL", "EVALSHA"].iter().any(|it| commands::is_option(name, it))
            })
        })
    }

    pub(super) fn parse(body: &'a [u8]) -> Option<Self> {
        let (count, mut rest) = body.split_first_chunk::<2>()?;
        let mut watches = SmallVec::new();
        for _ in 0..u16::from_le_bytes(*count) {
            let (index, after) = rest.split_first_chunk::<4>()?;
            let (version, after) = after.split_first_chunk::<8>()?;
            let (index, version) = (u32::from_le_bytes(*index), u64::from_le_bytes(*version));
            watches.push(Watch { index, version });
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
