//! The commands, one file or folder per family, and the table that dispatches to them.
//!
//! # How a family file is written
//!
//! A handler is a function of the context and the arguments (`args[0]` is the command's name). The
//! table's arity is already checked. It appends exactly one RESP value to `ctx.reply`, or returns
//! an error, which becomes the reply (whatever it had written before is dropped, what it changed is
//! not: check everything first). `ctx.keys` and `ctx.reply` are separate fields, so that a borrowed
//! value can be written out:
//!
//! ```ignore
//! pub(super) const COMMANDS: &[Command] =
//!     &[Command::new("llen", llen), Command::new("rpush", rpush), Command::new("blpop", blpop)];
//!
//! fn llen(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
//!     let len = ctx.keys.list(args[1])?.map_or(0, List::len);
//!     ctx.reply.count(len);
//!     Ok(())
//! }
//!
//! fn rpush(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
//!     let list = ctx.keys.list_or_new(args[1])?;     // WRONGTYPE for another type
//!     for element in &args[2..] {
//!         list.push_back(element);
//!     }
//!     let len = list.len();
//!     ctx.keys.modified(args[1]);                    // accounts, deletes if empty, wakes waiters
//!     ctx.reply.count(len);
//!     Ok(())
//! }
//!
//! fn blpop(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
//!     let (&timeout, keys) = args[1..].split_last().expect("the arity is checked");
//!     let deadline_ms = ctx.deadline_arg(timeout)?;
//!     for key in keys { /* serve and return if the key has elements */ }
//!     if !ctx.may_block() {
//!         ctx.reply.null_array();                    // inside MULTI: as if it had timed out
//!         return Ok(());
//!     }
//!     ctx.block_on(keys, deadline_ms, BlockKind::List);   // no reply now; run again when ready
//!     Ok(())
//! }
//! ```
//!
//! Rules: effects depend on logical values only, never on layout or encoding; random choices come
//! from `ctx.rng` over an order that does not depend on layout (`Table::random`, sorted members);
//! `ctx.keys.now_ms()` is the time. One `modified` per changed key, and `ctx.keys.notify` with the
//! event where Redis calls `notifyKeyspaceEvent` (in its order: tests compare the sequences). A command that only reads must
//! not call `*_mut`: it may run on the read path.

use self::error::CommandError;
use self::random::Rng;
use crate::config::EngineLimits;
use crate::memory::growth::{IN_ORDER, OUT_OF_MEMORY};
use crate::script::Scripting;
use crate::session::blocking::{BlockKind, BlockRequest};
use crate::session::reply::{Reply, TOO_LONG};
use crate::store::Keys;
use crate::types::PACKED_MAX;
use crate::types::num;
use holdfast_proto::command::{self as table, CommandSpec, flag};
use std::sync::OnceLock;

mod bitfield;
mod bitmap;
mod collection;
mod compare;
mod database;
mod dump;
pub(crate) mod error;
mod expiry;
mod geo;
mod hash;
pub(crate) mod hyperloglog;
mod increx;
mod keys;
mod lcs;
mod list;
mod object;
mod pop;
mod pubsub;
pub(crate) mod random;
pub(crate) mod scan;
mod set;
pub(crate) mod sort;
mod stream;
mod string;
mod zset;

#[cfg(test)]
mod cost_tests;

/// What a handler returns; the error is the reply.
pub(crate) type CommandResult = Result<(), CommandError>;

type Handler = fn(&mut Ctx<'_>, &[&[u8]]) -> CommandResult;

/// One command of a family.
pub(crate) struct Command {
    /// In lower case.
    name: &'static str,
    run: Handler,
}

impl Command {
    pub(crate) const fn new(name: &'static str, run: Handler) -> Self {
        Self { name, run }
    }
}

/// What a handler works with.
pub(crate) struct Ctx<'a> {
    pub(crate) keys: Keys<'a>,
    pub(crate) reply: Reply<'a>,
    pub(crate) rng: Rng,
    pub(crate) limits: &'a EngineLimits,
    /// Inside EXEC, where nothing blocks.
    pub(crate) in_exec: bool,
    /// The record says that memory is short: what a script may do then is up to the script.
    pub(crate) out_of_memory: bool,
    /// Set by [`Ctx::block_on`].
    pub(crate) blocked: Option<BlockRequest>,
}

impl Ctx<'_> {
    /// Whether the command may wait. If not, it answers at once as if its time were over.
    pub(crate) fn may_block(&self) -> bool {
        !self.in_exec
    }

    /// Makes the command wait until one of `keys` changes, then it is run again. The handler
    /// returns without a reply.
    pub(crate) fn block_on(&mut self, keys: &[&[u8]], deadline_ms: Option<u64>, kind: BlockKind) {
        let keys = keys.iter().map(|&key| key.into()).collect();
        self.blocked =
            Some(BlockRequest { keys, deadline_ms, kind, look_again_ms: None, command: None });
    }

    /// The timeout argument of a blocking command, in seconds, as an absolute time; 0 is never.
    pub(crate) fn deadline_arg(&self, text: &[u8]) -> Result<Option<u64>, CommandError> {
        const NOT_A_FLOAT: CommandError =
            CommandError::Text("ERR timeout is not a float or out of range");
        let seconds = num::LongDouble::parse(text).ok_or(NOT_A_FLOAT)?.to_f64();
        let millis = (seconds * 1000.0).ceil();
        if millis > i64::MAX as f64 {
            return Err(CommandError::Text("ERR timeout is out of range"));
        }
        if seconds < 0.0 {
            return Err(CommandError::Text("ERR timeout is negative"));
        }
        let deadline = self.keys.now_ms().checked_add(millis as u64);
        match deadline {
            _ if millis == 0.0 => Ok(None),
            Some(deadline) if deadline <= i64::MAX as u64 => Ok(Some(deadline)),
            _ => Err(CommandError::Text("ERR timeout is out of range")),
        }
    }
}

/// Whether `arg` is this option, whatever its case. `option` is in upper case.
pub(crate) fn is_option(arg: &[u8], option: &str) -> bool {
    arg.eq_ignore_ascii_case(option.as_bytes())
}

/// A command as dispatch knows it.
pub(crate) struct Registered {
    run: Handler,
    pub(crate) spec: &'static CommandSpec,
    /// Never changes data; may run on the read path.
    readonly: bool,
    /// It looks for elements in the value of its first key, which may be packed.
    looks_up_elements: bool,
    /// It may change other databases than its own.
    pub(crate) spans_databases: bool,
    /// It runs or manages scripts or functions.
    pub(crate) is_scripting: bool,
    /// As a read it observes nothing but the keys that it looks up.
    pub(crate) reads_by_keys: bool,
}

impl Registered {
    /// May not be executed while memory is short.
    pub(crate) fn needs_memory(&self, args: &[&[u8]], scripting: &Scripting) -> bool {
        let sub = args.get(1).and_then(|name| table::lookup_sub(self.spec, name));
        sub.unwrap_or(self.spec).flags.has(flag::DENYOOM)
            || scripting.needs_memory(self.spec.name, args)
    }

    /// Changes data, or is a script that declares that it may.
    pub(crate) fn writes(&self, args: &[&[u8]], scripting: &Scripting) -> bool {
        let sub = args.get(1).and_then(|name| table::lookup_sub(self.spec, name));
        sub.unwrap_or(self.spec).is_write() || scripting.may_write(self.spec.name, args)
    }

    /// Whether this call never changes data and may run on the read path.
    #[inline]
    pub(crate) fn is_readonly(&self, args: &[&[u8]]) -> bool {
        self.readonly || !self.spec.subcommands.is_empty() && self.is_readonly_sub(args)
    }

    fn is_readonly_sub(&self, args: &[&[u8]]) -> bool {
        let sub = args.get(1).and_then(|name| table::lookup_sub(self.spec, name));
        sub.is_none_or(|sub| !sub.is_logged())
    }

    /// Whether the arguments alone need more memory than there is. Those of a request were looked at as a whole, but many short
    /// ones take several times their length.
    #[inline]
    fn takes_too_much(&self, ctx: &mut Ctx<'_>, args: &[&[u8]]) -> bool {
        if !ctx.in_exec && args.len() <= PACKED_MAX || !self.spec.flags.has(flag::DENYOOM) {
            return false;
        }
        let bytes: usize = args.iter().map(|arg| arg.len() + IN_ORDER).sum();
        bytes > ctx.keys.space().growth.tolerance()
    }

    /// Runs the command; its reply, be it an error, is written.
    pub(crate) fn run(&self, ctx: &mut Ctx<'_>, args: &[&[u8]]) {
        let result = self.refusal(ctx, args).map_or_else(|| self.perform(ctx, args), Err);
        self.finish(ctx, result);
    }

    /// Why the command is not to be performed.
    #[inline]
    pub(crate) fn refusal(&self, ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Option<CommandError> {
        if !self.spec.arity_fits(args.len()) {
            Some(CommandError::Arity(self.spec.name.to_owned()))
        } else {
            self.takes_too_much(ctx, args).then_some(CommandError::Text(OUT_OF_MEMORY))
        }
    }

    /// For a command without a [refusal](Self::refusal). To be [finished](Self::finish).
    #[inline]
    pub(crate) fn perform(&self, ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
        if self.looks_up_elements {
            ctx.keys.expect_lookups(args[1], args.len() - 1);
        }
        (self.run)(ctx, args)
    }

    /// Makes an error the reply.
    #[inline]
    pub(crate) fn finish(&self, ctx: &mut Ctx<'_>, result: CommandResult) {
        ctx.keys.space().end_command(ctx.limits);
        if let Err(error) = result {
            ctx.blocked = None;
            ctx.reply.reset();
            match error {
                CommandError::Bytes(text) => {
                    // A script's error is copied four times.
                    ctx.reply.error_bytes(&text[..text.len().min(64 << 10)]);
                }
                error => ctx.reply.error(&error.to_string()),
            }
        } else if ctx.reply.is_too_long() {
            ctx.reply.reset();
            ctx.reply.error(TOO_LONG);
        }
    }
}

fn looks_up_elements(spec: &CommandSpec) -> bool {
    use table::Group::{Geo, Hash, Set, SortedSet};
    matches!(spec.group, Hash | Set | SortedSet | Geo)
        && spec.first_key == 1
        && spec.last_key == 1
        && !spec.flags.has(flag::MOVABLEKEYS)
        && !matches!(spec.name, "hlen" | "scard" | "zcard")
}

/// Finds a command by its name in any case, if it exists in this format version.
pub(crate) fn lookup(name: &[u8], level: u16) -> Option<&'static Registered> {
    static REGISTRY: OnceLock<Registry> = OnceLock::new();
    REGISTRY.get_or_init(Registry::new).find(name).filter(|command| command.spec.exists_at(level))
}

/// The error for a name that [`lookup`] does not know.
pub(crate) fn unknown(args: &[&[u8]]) -> CommandError {
    let excluded = table::lookup(args[0]).and_then(table::support_error);
    CommandError::Owned(
        excluded
            .unwrap_or_else(|| table::unknown_command_error(args[0], args[1..].iter().copied())),
    )
}

const FAMILIES: &[&[Command]] = &[
    string::COMMANDS,
    lcs::COMMANDS,
    compare::COMMANDS,
    increx::COMMANDS,
    expiry::COMMANDS,
    keys::COMMANDS,
    object::COMMANDS,
    pubsub::COMMANDS,
    database::COMMANDS,
    scan::COMMANDS,
    sort::COMMANDS,
    list::COMMANDS,
    hash::COMMANDS,
    hash::expiry::COMMANDS,
    set::COMMANDS,
    zset::COMMANDS,
    dump::COMMANDS,
    bitmap::COMMANDS,
    bitfield::COMMANDS,
    hyperloglog::COMMANDS,
    geo::COMMANDS,
    zset::combine::COMMANDS,
    zset::range::COMMANDS,
    stream::COMMANDS,
    stream::read::COMMANDS,
    stream::delete::COMMANDS,
    stream::group::COMMANDS,
    stream::info::COMMANDS,
    crate::script::command::COMMANDS,
];

/// Longest name that is packed into one `u128`. The few longer ones are in a list.
const NAME_LEN_MAX: usize = 16;
/// Places of the registry, a power of two far above the number of commands.
const REGISTRY_LEN: usize = 1024;

/// An open-addressing table from packed names to commands.
struct Registry {
    places: Box<[(u128, Option<Registered>)]>,
    /// Commands whose names are too long for it.
    long: Vec<Registered>,
}

impl Registry {
    fn new() -> Self {
        let mut places = Vec::new();
        places.resize_with(REGISTRY_LEN, || (0, None));
        let mut registry = Self { places: places.into_boxed_slice(), long: Vec::new() };
        for command in FAMILIES.iter().copied().flatten() {
            registry.add(command);
        }
        registry
    }

    fn add(&mut self, command: &Command) {
        let spec =
            table::lookup(command.name.as_bytes()).expect("every family's command has a spec");
        let is_scripting = spec.group == table::Group::Scripting;
        let command = Registered {
            looks_up_elements: looks_up_elements(spec),
            spans_databases: matches!(spec.name, "copy" | "flushall" | "move" | "swapdb"),
            is_scripting,
            reads_by_keys: !is_scripting && !spec.key_specs.is_empty(),
            run: command.run,
            spec,
            readonly: is_readonly(spec),
        };
        let Some(packed) = pack(spec.name.as_bytes()) else { return self.long.push(command) };
        let mut at = place(packed);
        while self.places[at].1.is_some() {
            at = (at + 1) % REGISTRY_LEN;
        }
        self.places[at] = (packed, Some(command));
    }

    #[inline]
    fn find(&self, name: &[u8]) -> Option<&Registered> {
        let Some(packed) = pack(name) else {
            let same =
                |command: &&Registered| command.spec.name.as_bytes().eq_ignore_ascii_case(name);
            return self.long.iter().find(same);
        };
        let mut at = place(packed);
        loop {
            let (found, command) = &self.places[at];
            let command = command.as_ref()?;
            if *found == packed {
                return Some(command);
            }
            at = (at + 1) % REGISTRY_LEN;
        }
    }
}

/// Whether the command never changes data. A container is read-only if all its subcommands are.
fn is_readonly(spec: &CommandSpec) -> bool {
    !spec.is_logged() && spec.subcommands.iter().all(|sub| !sub.is_logged())
}

/// A name in lower case as a number; `None` if it is too long or empty.
#[inline]
fn pack(name: &[u8]) -> Option<u128> {
    if name.len() > NAME_LEN_MAX || name.is_empty() {
        return None;
    }
    let mut bytes = [0u8; NAME_LEN_MAX];
    bytes[..name.len()].copy_from_slice(name);
    bytes.make_ascii_lowercase();
    Some(u128::from_le_bytes(bytes))
}

#[inline]
fn place(packed: u128) -> usize {
    let folded = crate::store::hash::mix(
        packed as u64 ^ 0x9e37_79b9_7f4a_7c15,
        (packed >> 64) as u64 ^ 0xd1b5_4a32_d192_ed03,
    );
    folded as usize % REGISTRY_LEN
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::command::Plan;

    #[test]
    fn every_command_of_the_table_that_shards_answer_is_here() {
        for spec in table::all() {
            let of_the_proxy = matches!(
                spec.plan,
                Plan::Proxy
                    | Plan::GatherInfo
                    | Plan::GatherSlowlog
                    | Plan::Subscription
                    | Plan::Introspection
                    | Plan::Multi
                    | Plan::Exec
                    | Plan::Discard
                    | Plan::Watch
                    | Plan::Unwatch
            );
            let found = lookup(spec.name.to_ascii_uppercase().as_bytes(), crate::LEVEL).is_some();
            if spec.refused.is_some() {
                assert!(!found, "{} is refused", spec.name);
            } else {
                assert!(found || of_the_proxy, "{} has no handler", spec.name);
            }
        }
    }
}
