//! What a running script acts upon: the shard's keys, and redis.call.

use super::Caller;
use super::busy::BusyScript;
use super::library;
use super::meter::{Meter, Stop};
use super::shebang::Flags;
use super::vm::{Bounds, Raised};
use crate::command::{self, Ctx};
use crate::config::EngineLimits;
use crate::engine::NO_REPLICAS;
use crate::growth::OUT_OF_MEMORY;
use crate::keyspace::{Clock, Keyspace};
use crate::random::Rng;
use crate::replication::effects::Call;
use crate::replication::{Verdict, run_recorded};
use crate::reply::{Reply, TOO_LONG};
use holdfast_proto::command::{self as table, CommandSpec, flag};
use holdfast_proto::placement::Placement;
use holdfast_proto::resp::encode;
use holdfast_proto::slot::Slot;
use smallvec::SmallVec;
use std::collections::BTreeSet;
use std::sync::Arc;

const ADDS_TOO_MUCH: &str = "OOM Script stopped: it adds far more than 'maxmemory' has room for.";
const WRITES_TOO_MUCH: &str =
    "OOM Script stopped: its writes are more than one log entry can hold on this shard.";

/// Why a script ended without a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    /// Begins with the error's code.
    pub(super) text: Vec<u8>,
    /// Source and line of the code that failed.
    pub(super) place: Option<(String, usize)>,
    /// It was ended from outside.
    pub(super) stopped: Option<Stop>,
}

impl Failure {
    pub(super) fn new(text: impl Into<Vec<u8>>) -> Self {
        Self { text: text.into(), place: None, stopped: None }
    }

    pub(super) fn of(raised: &Raised) -> Self {
        match raised {
            Raised::Text(text) => Self::new([b"ERR ", &text[..]].concat()),
            Raised::Reply(text) => Self::new(text.clone()),
            Raised::Stopped => Self::new("ERR script stopped"),
        }
    }
}

/// A function that a library registered.
pub(super) struct Registered {
    pub(super) about: library::Function,
    pub(super) callback: mlua::Function,
}

/// What a library has registered so far.
#[derive(Default)]
pub(super) struct Registry {
    pub(super) functions: Vec<Registered>,
    /// In lower case.
    pub(super) names: BTreeSet<Vec<u8>>,
}

/// The state of a run.
pub(super) struct Host {
    /// The shard's data, lent for the run.
    pub(super) space: Option<Keyspace>,
    pub(super) clock: Clock,
    pub(super) limits: EngineLimits,
    pub(super) rng: Rng,
    pub(super) db: u16,
    /// What redis.setresp asked for.
    pub(super) resp3: bool,
    /// Commands that write are refused.
    pub(super) read_only: bool,
    /// Memory is short: commands that need some are refused, until the script has written. From
    /// then on it runs through, for half of it would be worse than some bytes too many.
    pub(super) out_of_memory: bool,
    /// Commands that write are refused: the shard has too few replicas.
    no_replicas: bool,
    /// The slots of the keys that the script was given, in order, if it may touch no others.
    slots: Option<SmallVec<Slot, 4>>,
    /// By which the slots of keys are found.
    rules: Option<Arc<Placement>>,
    /// Whose rights the commands need; `None` has all.
    caller: Option<Arc<Caller>>,
    /// What it may do besides, once it changes something.
    pub(super) promised: u64,
    /// It is on trial, which ends with the first change.
    on_trial: bool,
    /// Something was changed, or would have been.
    pub(super) changes: bool,
    /// Who is told when that happens.
    busy: Option<Arc<BusyScript>>,
    /// What a library has registered so far; `None` unless one loads.
    pub(super) registering: Option<Registry>,
    /// Bytes that it may still register; `None`: any number.
    pub(super) registering_room: Option<usize>,
    /// Of the errors that the interpreter may not have collected yet, over all runs.
    pub(super) error_bytes: usize,
    /// A read saw a key that is due: the result is void.
    pub(super) saw_due: bool,
    /// Elements that the last command put in order or copied.
    pub(super) charged: usize,
    pub(super) failure: Option<Failure>,
    /// Of math.random: 48 bits.
    pub(super) random: u64,
    /// The reply of the last command, in RESP.
    pub(super) reply: Vec<u8>,
    /// Commands executed.
    pub(super) commands: u64,
    /// See [`Bounds::is_metered`].
    is_metered: bool,
    /// An unmetered script has changed keys: if it is stopped now, its request is aborted.
    pub(super) has_written: bool,
    /// Why one of its commands has stopped it.
    pub(super) stopped_for: Option<&'static str>,
}

impl Default for Host {
    fn default() -> Self {
        Self {
            space: None,
            clock: Clock { now_ms: 0, applied_ms: 0, apply: false, script: true },
            limits: EngineLimits::REDIS,
            rng: Rng::new(0, 0, 0),
            db: 0,
            resp3: false,
            read_only: true,
            out_of_memory: false,
            no_replicas: false,
            slots: None,
            rules: None,
            caller: None,
            promised: 0,
            on_trial: false,
            changes: false,
            busy: None,
            registering: None,
            registering_room: None,
            error_bytes: 0,
            saw_due: false,
            charged: 0,
            failure: None,
            random: 0,
            reply: Vec::new(),
            commands: 0,
            is_metered: true,
            has_written: false,
            stopped_for: None,
        }
    }
}

/// Whether others may see a difference after it, as `CMD_MAY_REPLICATE` says.
fn may_change(spec: &CommandSpec) -> bool {
    spec.is_write() || matches!(spec.name, "publish" | "spublish" | "pfcount")
}

/// What MOVE and COPY write: by a rule that database may be on another shard.
fn key_in_other_database<'a>(spec: &CommandSpec, args: &[&'a [u8]]) -> Option<(u16, &'a [u8])> {
    let (db, key) = match spec.name {
        "move" => (args[2], args[1]),
        "copy" => {
            (args[3..].windows(2).rfind(|pair| command::is_option(pair[0], "DB"))?[1], args[2])
        }
        _ => return None,
    };
    Some((crate::num::parse_i64(db)?.try_into().ok()?, key))
}

/// The error reply that a script gets when a command is refused before it runs.
fn refused(text: &str) -> Vec<u8> {
    format!("ERR {text}").into_bytes()
}

impl Host {
    /// Makes ready for a run with these keys. `flags` are those of the script, if it declares any.
    pub(super) fn begin(
        &mut self,
        ctx: &mut Ctx<'_>,
        keys: &[&[u8]],
        read_only: bool,
        flags: Option<Flags>,
        bounds: &Bounds,
    ) {
        // One that declares itself was refused as a whole, or may use memory.
        self.out_of_memory = ctx.out_of_memory && flags.is_none();
        let flags = flags.unwrap_or_default();
        self.clock = Clock { script: true, ..ctx.keys.clock() };
        self.limits = ctx.limits.clone();
        self.rng = Rng::new(ctx.rng.next(), 0, 0);
        self.db = ctx.keys.db();
        self.resp3 = false;
        self.on_trial = bounds.turns.is_some();
        let reads = !self.clock.apply && !self.on_trial;
        self.read_only = read_only || reads || flags.has(Flags::NO_WRITES);
        (self.promised, self.changes) = (bounds.promised, false);
        self.busy.clone_from(&bounds.busy);
        self.registering = None;
        self.saw_due = false;
        self.failure = None;
        let seed = ctx.rng.next() as u32;
        // As in Redis, the sequence of unmetered scripts goes on from one to the next.
        if bounds.is_metered || self.is_metered {
            self.random = super::api::random_state(seed);
        }
        (self.is_metered, self.has_written, self.stopped_for) = (bounds.is_metered, false, None);
        self.commands = 0;
        let space = ctx.keys.space();
        self.rules = space.scripting.rules.take();
        self.slots = space.scripting.own_slots.then(|| {
            let mut slots: SmallVec<_, _> =
                keys.iter().map(|key| self.slot_of(self.db, key)).collect();
            slots.extend(self.rules.as_ref().and_then(|rules| rules.slot_of_database(self.db)));
            slots.sort_unstable();
            slots
        });
        self.no_replicas = space.scripting.no_replicas;
        self.caller = space.scripting.caller.take();

        self.space = Some(std::mem::replace(space, Keyspace::absent()));
    }

    /// Gives the data back. `stopped`: the script did not come to its end, and is not to run again for
    /// a key that is due.
    pub(super) fn end(&mut self, ctx: &mut Ctx<'_>, stopped: bool) {
        if let Some(space) = self.space.take() {
            *ctx.keys.space() = space;
        }
        if self.saw_due && !stopped {
            ctx.keys.note_due();
        }
        if self.reply.capacity() > 64 * 1024 {
            self.reply = Vec::new();
        }
    }

    /// Executes a command, if `meter` allows for what it costs; its reply is in `self.reply`. The error is the
    /// text of an error reply for a command that was not executed.
    pub(super) fn call(&mut self, args: &[&[u8]], meter: &Meter) -> Result<(), Vec<u8>> {
        self.reply.clear();
        self.charged = 0;
        let spec = self.admit(args, meter).inspect_err(|_| self.note_denial(args, meter))?;
        if let Some(space) = self.space.as_mut().filter(|_| self.clock.apply && spec.is_write())
            && space.growth.is_frozen()
            // One with `allow-oom` may still make room.
            && self.out_of_memory
        {
            return Err(OUT_OF_MEMORY.into());
        }
        if (!self.changes || self.on_trial) && may_change(spec) {
            self.begin_to_change(meter)?;
        }
        self.execute(spec, args, meter)?;
        if let Some(space) = &mut self.space {
            space.effects.called(self.db, args);
            space.effects.read(spec, args);
            if !self.on_trial {
                space.effects.count_nested(spec.index, self.reply.starts_with(b"-"));
            }
        }
        Ok(())
    }

    /// From here on a script cannot be put off any more: it may run to its end.
    fn begin_to_change(&mut self, meter: &Meter) -> Result<(), Vec<u8>> {
        self.changes = true;
        if self.on_trial {
            meter.finish();
            return Err(refused("script stopped"));
        }
        meter.grant(std::mem::take(&mut self.promised));
        if let Some(busy) = self.busy.take() {
            busy.changes();
        }
        Ok(())
    }

    fn execute(
        &mut self,
        spec: &'static CommandSpec,
        args: &[&[u8]],
        meter: &Meter,
    ) -> Result<(), Vec<u8>> {
        self.commands += 1;
        self.out_of_memory &= !spec.is_write();
        if let Some(text) = self.call_here(spec, args) {
            return text.map_err(refused);
        }
        let Some(command) = command::lookup(args[0], self.level()) else {
            let name = spec.name.replace('|', " ").to_ascii_uppercase();
            return Err(refused(&format!("{name} is not available in scripts")));
        };
        self.execute_unmetered(command, spec, args, meter)
    }

    /// Runs a command that no replica will see, unless it is recorded.
    fn execute_unmetered(
        &mut self,
        command: &command::Registered,
        spec: &'static CommandSpec,
        args: &[&[u8]],
        meter: &Meter,
    ) -> Result<(), Vec<u8>> {
        let Some(space) = &mut self.space else {
            return Err(refused("no command can be executed now"));
        };
        // A read leaves expired keys where they are, so that it need not be logged. SORT orders a set for scripts.
        let apply = self.clock.apply && !command.is_readonly(args);
        let clock = Clock { apply, script: spec.name == "sort", ..self.clock };
        let call = Call { db: self.db, resp3: self.resp3, seed: self.rng.next() };

        let room = self.limits.script_memory_max;
        let mut ctx = Ctx {
            keys: space.keys(self.db, clock),
            reply: Reply::new(&mut self.reply, self.resp3).within(room).held_until(room),
            rng: Rng::from_seed(call.seed),
            limits: &self.limits,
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

        space.note_progress();
        if verdict == Verdict::Changed {
            self.has_written |= spec.group != table::Group::Pubsub;
            space.recorder.push_call(call, args);
        }
        let is_killed = space.scripting.busy.as_ref().is_some_and(|busy| busy.is_killed());
        let is_error =
            |text: &str| self.reply.get(1..).is_some_and(|it| it.starts_with(text.as_bytes()));
        if apply && space.recorder.is_overfull() {
            self.stopped_for = Some(WRITES_TOO_MUCH);
            meter.overflow();
        } else if verdict == Verdict::Refused && is_error(OUT_OF_MEMORY) {
            self.run_out_of_memory(meter);
        } else if is_error(TOO_LONG) {
            meter.overflow();
        } else if is_killed {
            meter.obey();
        }
        Ok(())
    }

    /// Redis never refuses memory to a script that has written, so such a one is stopped as a whole. Returns the error
    /// for any other, and for one with `allow-oom` on a shard that may not grow at all: what it deletes must stay deleted.
    fn run_out_of_memory(&mut self, meter: &Meter) -> Vec<u8> {
        let may_grow = self.space.as_ref().is_some_and(|it| !it.growth.is_frozen());
        if self.has_written && may_grow {
            self.stopped_for = Some(ADDS_TOO_MUCH);
            meter.overflow();
        }
        OUT_OF_MEMORY.into()
    }

    /// A command was refused: if for want of rights, the log of such refusals is to know.
    fn note_denial(&mut self, args: &[&[u8]], meter: &Meter) {
        let spec = table::resolve(args[0], args.get(1).copied()).ok();
        let spec =
            spec.filter(|spec| spec.arity_fits(args.len()) && !spec.flags.has(flag::NOSCRIPT));
        let denied =
            spec.zip(self.caller.as_ref()).and_then(|(spec, c)| c.denies(spec, args, meter));
        if let Some(((object, name), space)) = denied.zip(self.space.as_mut()) {
            space.effects.denied(object, name);
        }
    }

    fn level(&self) -> u16 {
        self.space.as_ref().map_or(0, |space| space.level)
    }

    /// The checks of Redis's `scriptCall`, in its order.
    fn admit(&self, args: &[&[u8]], meter: &Meter) -> Result<&'static CommandSpec, Vec<u8>> {
        let subcommand = args.get(1).copied();
        let spec = table::resolve(args[0], subcommand);
        let Some(spec) = spec.ok().filter(|spec| spec.level <= self.level()) else {
            return Err(refused("Unknown Redis command called from script"));
        };
        if !spec.arity_fits(args.len()) {
            return Err(refused("Wrong number of args calling Redis command from script"));
        }
        if spec.flags.has(flag::NOSCRIPT) || self.registering.is_some() {
            return Err(refused("This Redis command is not allowed from script"));
        }
        if let Some(text) =
            self.caller.as_ref().and_then(|caller| caller.refuses(spec, args, meter))
        {
            return Err(text.into());
        }
        if self.read_only && may_change(spec) {
            return Err(refused("Write commands are not allowed from read-only scripts."));
        }
        if self.out_of_memory && spec.flags.has(flag::DENYOOM) {
            return Err(OUT_OF_MEMORY.into());
        }
        if self.no_replicas && spec.is_write() {
            return Err(NO_REPLICAS.into());
        }
        if let Some(slots) = &self.slots {
            if spec.name == "swapdb" {
                return Err(refused("SWAPDB is not allowed from scripts with several shards"));
            }
            let keys = table::keys(spec, args);
            let keys = keys.iter().flat_map(|keys| keys.iter());
            let named = keys.map(|position| (self.db, args[position.index as usize]));
            let is_own = |(db, key)| slots.binary_search(&self.slot_of(db, key)).is_ok();
            if !named.chain(key_in_other_database(spec, args)).all(is_own)
                || self.sorts_by_other_slots(slots, spec, args)
            {
                return Err(refused(
                    "Script attempted to access a non local key in a cluster node",
                ));
            }
        }
        Ok(spec)
    }

    fn sorts_by_other_slots(&self, slots: &[Slot], spec: &CommandSpec, args: &[&[u8]]) -> bool {
        let is_own = |pattern: &[u8]| {
            let slot = match &self.rules {
                Some(rules) => rules.slot_of_pattern(self.db, pattern),
                None => Slot::of_pattern(pattern),
            };
            !pattern.contains(&b'*') || slot.is_some_and(|slot| slots.binary_search(&slot).is_ok())
        };
        matches!(spec.name, "sort" | "sort_ro")
            && !table::sort_options(args).all(|(_, pattern)| is_own(pattern))
    }

    fn slot_of(&self, db: u16, key: &[u8]) -> Slot {
        self.rules.as_ref().map_or_else(|| Slot::of_key(key), |rules| rules.slot_of(db, key))
    }

    /// Whether the user for whom the script runs may run this command.
    pub(super) fn may_run(&self, spec: &CommandSpec, args: &[&[u8]], meter: &Meter) -> bool {
        self.caller.as_ref().is_none_or(|caller| caller.check(spec, args, meter).is_ok())
    }

    /// Commands that the proxy answers outside of scripts. `None`: not one of them.
    fn call_here(
        &mut self,
        spec: &'static CommandSpec,
        args: &[&[u8]],
    ) -> Option<Result<(), &'static str>> {
        let clock_ahead_ms = self.space.as_ref().map_or(0, |space| space.clock_ahead_ms);
        let clock_ms = self.clock.now_ms.saturating_add_signed(clock_ahead_ms);
        let out = &mut self.reply;
        match spec.name {
            "ping" => match args {
                [_] => encode::simple(out, "PONG"),
                [_, text] => encode::bulk(out, text),
                _ => return Some(Err("wrong number of arguments for 'ping' command")),
            },
            "echo" => encode::bulk(out, args[1]),
            "time" => {
                encode::array(out, 2);
                encode::bulk_integer(out, (clock_ms / 1000) as i64);
                encode::bulk_integer(out, (clock_ms % 1000 * 1000) as i64);
            }
            "select" => return Some(self.select(args[1])),
            "wait" => encode::integer(out, 0),
            name if name.starts_with("pubsub|") && !self.is_metered => {
                self.space.as_ref()?.server.as_ref()?.pubsub(&args[1..], out);
            }
            "lastsave" => encode::integer(out, (clock_ms / 1000) as i64),
            _ => return None,
        }
        Some(Ok(()))
    }

    fn select(&mut self, number: &[u8]) -> Result<(), &'static str> {
        let databases = self.space.as_ref().map_or(0, |space| space.dbs.len());
        let db = crate::num::parse_i64(number).ok_or("value is not an integer or out of range")?;
        self.db = u16::try_from(db)
            .ok()
            .filter(|db| usize::from(*db) < databases)
            .ok_or("DB index is out of range")?;
        encode::ok(&mut self.reply);
        Ok(())
    }
}
