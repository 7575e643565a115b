//! What a running script acts upon: the shard's keys, through `redis.call`.

use super::caller::Caller;
use super::libraries::Random;
use super::run::Stop;
use super::server_commands;
use super::shebang::Flags;
use crate::commands::random::Rng;
use crate::commands::{self, Ctx, Registered};
use crate::config::EngineLimits;
use crate::cross_shard::{Entrance, Touched};
use crate::effects::Call;
use crate::execute::NO_REPLICAS;
use crate::execute::{Verdict, run_recorded};
use crate::memory::growth::OUT_OF_MEMORY;
use crate::session::reply::{Reply, TOO_LONG};
use crate::store::{Clock, Keyspace};
use holdfast_proto::acl;
use holdfast_proto::command::{self as table, CommandSpec, flag};
use holdfast_proto::frame::push::Denied;
use holdfast_proto::placement::Placement;
use holdfast_proto::resp::encode;
use holdfast_proto::slot::Slot;
use holdfast_proto::transaction::{STRAYED, is_about_all_keys};
use smallvec::SmallVec;
use std::sync::Arc;

const ADDS_TOO_MUCH: &str = "OOM Script stopped: it adds far more than 'maxmemory' has room for.";
const WRITES_TOO_MUCH: &str =
    "OOM Script stopped: its writes are more than one log entry can hold on this shard.";

pub(super) struct Host<'a> {
    space: &'a mut Keyspace,
    limits: &'a EngineLimits,
    clock: Clock,
    rng: Rng,
    db: u16,
    /// What `redis.setresp` asked for.
    pub(super) resp3: bool,
    /// Commands that write are refused.
    read_only: bool,
    /// Memory is short: commands that need some are refused, until the script has written. From
    /// then on it runs through, for half of it would be worse than some bytes too many.
    out_of_memory: bool,
    /// The slots of the keys that the script was given, in order, if it may touch no others.
    slots: Option<SmallVec<Slot, 4>>,
    /// By which the slots of keys are found.
    rules: Option<Arc<Placement>>,
    /// Whose rights the commands need; `None` has all.
    caller: Option<Arc<Caller>>,
    /// The reply of the last command, in RESP.
    reply: &'a mut Vec<u8>,
    /// A read saw a key that is due: the result is void.
    pub(super) saw_due: bool,
    /// It has changed keys: if it is stopped now, its request is aborted.
    pub(super) has_written: bool,
}

/// Why a command has no reply.
pub(super) enum CallError {
    /// It was not executed; with the text of the error.
    Refused(String),
    /// It ends the script.
    Stop(Stop),
}

impl<'a> Host<'a> {
    /// For a run with these keys. `flags` are those of the script, if it declares any.
    pub(super) fn new(
        ctx: &'a mut Ctx<'_>,
        keys: &[&[u8]],
        read_only: bool,
        flags: Option<Flags>,
        reply: &'a mut Vec<u8>,
    ) -> Self {
        let (clock, db) = (ctx.keys.clock(), ctx.keys.db());
        let space = ctx.keys.space();
        let mut host = Self {
            limits: ctx.limits,
            clock,
            rng: Rng::new(ctx.rng.next(), 0, 0),
            db,
            resp3: false,
            read_only: read_only
                || !clock.apply
                || flags.is_some_and(|it| it.has(Flags::NO_WRITES)),
            // One that declares itself was refused as a whole, or may use memory.
            out_of_memory: ctx.out_of_memory && flags.is_none(),
            slots: None,
            rules: space.scripting.rules.take(),
            caller: space.scripting.caller.take(),
            space,
            reply,
            saw_due: false,
            has_written: false,
        };
        if host.space.scripting.own_slots {
            let mut slots: SmallVec<_, _> = keys.iter().map(|key| host.slot_of(db, key)).collect();
            slots.extend(host.rules.as_ref().and_then(|rules| rules.slot_of_database(db)));
            slots.sort_unstable();
            host.slots = Some(slots);
        }
        host
    }

    /// Executes a command, whose reply is [`Self::reply`] then. `is_loading`: a library is, and may call none.
    pub(super) fn call(&mut self, args: &[&[u8]], is_loading: bool) -> Result<(), CallError> {
        self.reply.clear();
        let spec = self.admit(args, is_loading)?;
        if !self.enter(spec, args)? {
            encode::ok(self.reply);
            return Ok(());
        }
        self.out_of_memory &= !spec.is_write();
        if spec.name == "select" {
            self.select(args[1])?;
        } else if !server_commands::answer(
            self.space, self.clock, spec, args, self.resp3, self.reply,
        ) {
            let command = commands::lookup(args[0], self.space.level).ok_or_else(|| {
                let name = spec.name.replace('|', " ").to_ascii_uppercase();
                refused(&format!("{name} is not available in scripts"))
            })?;
            self.execute(command, spec, args)?;
        }
        self.space.effects.called(self.db, args);
        self.space.effects.read(spec, args);
        self.space.effects.count_nested(spec.index, self.reply.starts_with(b"-"));
        Ok(())
    }

    pub(super) fn reply(&self) -> &[u8] {
        self.reply
    }

    /// As in Redis, the sequence goes on from one script to the next.
    pub(super) fn random(&mut self) -> &mut Random {
        self.space.scripting.random.get_or_insert_with(|| Random::new(self.rng.next() as u32))
    }

    /// Whether the user for whom the script runs may run this command.
    pub(super) fn may_run(&self, spec: &CommandSpec, args: &[&[u8]]) -> bool {
        let busy = self.space.scripting.busy.as_deref();
        self.caller.as_ref().is_none_or(|caller| caller.check(spec, args, busy).is_ok())
    }

    /// Runs a command, and records it for the replicas if it changes something.
    fn execute(
        &mut self,
        command: &Registered,
        spec: &CommandSpec,
        args: &[&[u8]],
    ) -> Result<(), CallError> {
        // A read leaves expired keys where they are, so that it need not be logged. SORT orders a set for scripts.
        let apply = self.clock.apply && !command.is_readonly(args);
        let clock = Clock { apply, script: spec.name == "sort", ..self.clock };
        let call = Call { db: self.db, resp3: self.resp3, seed: self.rng.next() };
        let len_max = self.limits.script_memory_max;
        let mut ctx = Ctx {
            keys: self.space.keys(self.db, clock),
            reply: Reply::new(self.reply, self.resp3).within(len_max).held_until(len_max),
            rng: Rng::from_seed(call.seed),
            limits: self.limits,
            in_exec: true,
            out_of_memory: false,
            blocked: None,
        };
        let verdict = if apply {
            run_recorded(command, &mut ctx, args)
        } else {
            command.run(&mut ctx, args);
            Verdict::Unchanged
        };
        self.saw_due |= ctx.keys.saw_due();
        self.space.note_progress();
        if verdict == Verdict::Changed {
            self.has_written |= spec.group != table::Group::Pubsub;
            self.space.recorder.push_call(call, args);
        }
        let error = self.reply.strip_prefix(b"-").unwrap_or_default();
        // Redis never refuses memory to a script that has written, so such a one is stopped as a whole. Not so on a shard
        // that may not grow at all: what a script with `allow-oom` deletes there must stay deleted.
        let adds_too_much = error.starts_with(OUT_OF_MEMORY.as_bytes())
            && self.has_written
            && !self.space.growth.is_frozen();
        if apply && self.space.recorder.is_overfull() {
            Err(CallError::Stop(Stop::Refused(WRITES_TOO_MUCH)))
        } else if adds_too_much {
            Err(CallError::Stop(Stop::Refused(ADDS_TOO_MUCH)))
        } else if error.starts_with(TOO_LONG.as_bytes()) {
            Err(CallError::Stop(Stop::Memory))
        } else {
            Ok(())
        }
    }

    /// Redis's checks, in its order.
    fn admit(
        &mut self,
        args: &[&[u8]],
        is_loading: bool,
    ) -> Result<&'static CommandSpec, CallError> {
        let spec = table::resolve(args[0], args.get(1).copied());
        let Some(spec) = spec.ok().filter(|spec| spec.exists_at(self.space.level)) else {
            return Err(refused("Unknown Redis command called from script"));
        };
        if !spec.arity_fits(args.len()) {
            return Err(refused("Wrong number of args calling Redis command from script"));
        }
        if spec.flags.has(flag::NOSCRIPT) || is_loading {
            return Err(refused("This Redis command is not allowed from script"));
        }
        self.check_rights(spec, args).map_err(CallError::Refused)?;
        if self.read_only && may_change(spec) {
            return Err(refused("Write commands are not allowed from read-only scripts."));
        }
        if self.space.scripting.no_replicas && spec.is_write() {
            return Err(CallError::Refused(NO_REPLICAS.into()));
        }
        // On a shard that may not grow at all, a first write of any kind could leave the script stuck half-way.
        if self.out_of_memory
            && (spec.flags.has(flag::DENYOOM) || spec.is_write() && self.space.growth.is_frozen())
        {
            return Err(CallError::Refused(OUT_OF_MEMORY.into()));
        }
        Ok(spec)
    }

    /// Whether the shard has what a command needs; false if the command is only taken as done.
    fn enter(&mut self, spec: &CommandSpec, args: &[&[u8]]) -> Result<bool, CallError> {
        match self.space.enter(self.db, spec, args) {
            Some(Entrance::Open) => Ok(true),
            Some(Entrance::Skipped) => Ok(false),
            Some(Entrance::Refused(text)) => Err(CallError::Refused(text.into())),
            None if self.keeps_to_its_slots(spec, args) => Ok(true),
            None | Some(Entrance::Closed) => {
                self.space.note_stray();
                Err(CallError::Stop(Stop::Refused(STRAYED)))
            }
        }
    }

    /// Whether a command touches only keys that are surely this shard's, and that no transaction has locked.
    fn keeps_to_its_slots(&self, spec: &CommandSpec, args: &[&[u8]]) -> bool {
        let Some(slots) = &self.slots else { return true };
        let is_own =
            |(db, key, _): &Touched<'_>| slots.binary_search(&self.slot_of(*db, key)).is_ok();
        let has_all_keys = || {
            let of_database = self.rules.as_ref().and_then(|rules| rules.slot_of_database(self.db));
            !matches!(spec.name, "flushall" | "swapdb")
                && of_database.is_some_and(|it| slots.contains(&it))
        };
        (!is_about_all_keys(spec) || has_all_keys())
            && self
                .space
                .touched_by(self.db, spec, args)
                .is_some_and(|keys| keys.iter().all(is_own))
            && !self.space.is_locked(self.db, spec, args)
    }

    fn slot_of(&self, db: u16, key: &[u8]) -> Slot {
        self.rules.as_ref().map_or_else(|| Slot::of_key(key), |rules| rules.slot_of(db, key))
    }

    /// A denial goes into the ACL log.
    fn check_rights(&mut self, spec: &'static CommandSpec, args: &[&[u8]]) -> Result<(), String> {
        let Some(caller) = &self.caller else { return Ok(()) };
        if let Err(denied) = caller.check(spec, args, self.space.scripting.busy.as_deref()) {
            let (object, name) = match denied {
                acl::Denied::Command => (Denied::Command, spec.name.as_bytes()),
                acl::Denied::Key(at) => (Denied::Key, args[at as usize]),
                acl::Denied::Channel(at) => (Denied::Channel, args[at as usize]),
            };
            self.space.effects.denied(object, name);
            return Err(caller.refusal(denied, spec));
        }
        Ok(caller.check_sort(spec, args)?)
    }

    fn select(&mut self, number: &[u8]) -> Result<(), CallError> {
        let db = crate::types::num::parse_i64(number)
            .ok_or_else(|| refused("value is not an integer or out of range"))?;
        self.db = u16::try_from(db)
            .ok()
            .filter(|db| usize::from(*db) < self.space.dbs.len())
            .ok_or_else(|| refused("DB index is out of range"))?;
        encode::ok(self.reply);
        Ok(())
    }
}

/// Whether others may see a difference after it.
fn may_change(spec: &CommandSpec) -> bool {
    spec.is_write() || matches!(spec.name, "publish" | "spublish" | "pfcount")
}

#[cold]
fn refused(text: &str) -> CallError {
    CallError::Refused(format!("ERR {text}"))
}
