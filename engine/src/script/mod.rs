//! Scripting: EVAL and its kin, functions, on Lua 5.1.
//!
//! What is replicated is small: the *cache* of script bodies by their SHA-1 and the function
//! *libraries* by name ([`Scripting`]). A primary runs scripts without a budget, and logs their writes.
//!
//! Before [`EXECUTE_FIRST`](crate::EXECUTE_FIRST) every replica runs each script, which is then *metered*. The
//! interpreter ([`vm::Vm`]) carries nothing from one such script to the next, and these keep it deterministic:
//! - Time, random numbers and the database are those of the record.
//! - Each run has a budget of instructions and of memory ([`meter::Meter`]), counted by the interpreter
//!   in units that are the same on all replicas. Library functions are charged to it by what they do. A
//!   script that has used it up is stopped with an error; what it has written stays, as in Redis. Until it changes
//!   something it gets a small part of the budget, and goes on trial when that is not enough (`trial`).
//! - Addresses are not visible: objects have numbers, in the order in which they are shown or used as keys.
//!   Weak tables keep what they hold, finalizers do not exist, `collectgarbage` tells nothing.
//! - Commands that show the order of a table or an encoding (SMEMBERS, HGETALL, scans, KEYS, DUMP, OBJECT …)
//!   show what follows from the content alone: a replica that was restored stores it in another way. The
//!   budget pays for sorting and copying.
//! - A library is run anew for each FCALL: what it keeps in variables of its own does not last.
//!
//! In reading order: `command` has the commands, `cache` and `library` the replicated state, `vm` runs
//! code under its `meter`, `trial` what runs long, `host` executes redis.call, `convert` turns replies into Lua
//! values and back, `api` is the `redis` table, `prelude.lua` the sandbox; the other files are the libraries.

mod api;
mod bits;
mod busy;
mod cache;
pub(crate) mod command;
mod convert;
mod fields;
mod host;
mod json;
mod kept;
pub(crate) mod library;
mod log;
mod meter;
mod msgpack;
mod number;
mod pattern;

mod shebang;
mod strings;
mod structs;
mod trial;
mod vm;

use holdfast_proto::acl;
use holdfast_proto::command::CommandSpec;
use holdfast_proto::frame::push::Denied;
use holdfast_proto::placement::Placement;
use holdfast_proto::sha1;
use holdfast_proto::text;
pub(crate) use shebang::Flags;
use std::sync::Arc;

pub use busy::{BusyScript, Kill};
pub(crate) use cache::Cache;
pub use kept::{CodeRoom, InterpreterBounds};
pub(crate) use library::{Function, Libraries, lengths_in_dump};
use meter::Meter;

use trial::{FIRST, Turns};
pub use trial::{Lender, Lent, Trial};
use vm::Bounds;

/// Of names and descriptions of functions, beyond the length of their library.
const GENERATED_BYTES_MAX: usize = 64 * 1024;
/// Part of the budget that loading a library may use: it only registers functions.
const LOAD_SHARE: u64 = 10;
/// A budget that would last for centuries.
const UNMETERED: u64 = 1 << 60;

/// The flags in the first line of a script, if it has one that makes sense.
fn declared(body: &[u8]) -> Option<Flags> {
    shebang::of_script(body).ok().and_then(|(flags, _)| flags)
}

/// The user for whom a script runs.
struct Caller {
    name: String,
    permissions: Box<[u8]>,
    user: acl::User,
}

impl Caller {
    fn new(caller: acl::Caller<'_>) -> Self {
        // Rules that this build does not understand allow nothing.
        let user = std::str::from_utf8(caller.permissions)
            .ok()
            .and_then(|rules| acl::User::parse(rules).ok())
            .unwrap_or_default();
        let name = String::from_utf8_lossy(caller.name).into_owned();
        Self { name, permissions: caller.permissions.into(), user }
    }

    /// Scripts pay for the patterns of their user.
    fn check(&self, spec: &CommandSpec, args: &[&[u8]], meter: &Meter) -> Result<(), acl::Denied> {
        const STEPS_PER_INSTRUCTION: u64 = 2;
        let mut pay = |steps| meter.charge(steps as u64 / STEPS_PER_INSTRUCTION).is_ok();
        self.user.check_paying(spec, args, &mut pay)
    }

    /// What of a command the user may not use.
    fn denies<'a>(
        &self,
        spec: &'static CommandSpec,
        args: &[&'a [u8]],
        meter: &Meter,
    ) -> Option<(Denied, &'a [u8])> {
        Some(match self.check(spec, args, meter).err()? {
            acl::Denied::Command => (Denied::Command, spec.name.as_bytes()),
            acl::Denied::Key(at) => (Denied::Key, args[at as usize]),
            acl::Denied::Channel(at) => (Denied::Channel, args[at as usize]),
        })
    }

    /// The reason why the user may not run a command, if it may not.
    fn refuses(&self, spec: &CommandSpec, args: &[&[u8]], meter: &Meter) -> Option<String> {
        if let Err(denied) = self.check(spec, args, meter) {
            let reason = denied.text(&self.name, spec);
            return Some(format!("ERR ACL failure in script: {reason}"));
        }
        self.user.check_sort(spec, args).err().map(str::to_owned)
    }
}

/// The state of scripting on a shard.
pub(crate) struct Scripting {
    pub(crate) cache: Cache,
    pub(crate) libraries: Libraries,
    /// Scripts of the record or read that is being executed may touch only keys of the slots that their own keys
    /// are in. With several shards, what a script wrote to a key of another one could be lost.
    pub(crate) own_slots: bool,
    /// The shard has too few replicas for commands that write.
    pub(crate) no_replicas: bool,
    /// For whom the command is executed; `None` may do everything.
    caller: Option<Arc<Caller>>,
    /// The last one, who often is the next one too. Not replicated.
    last_caller: Option<Arc<Caller>>,
    /// The co-location rules that came with the command, and the last ones, with their text.
    rules: Option<Arc<Placement>>,
    last_rules: Option<(Box<[u8]>, Arc<Placement>)>,
    /// Instructions that a script may run.
    budget: u64,
    /// The record's script may use all of it: it was on trial, or is part of a transaction.
    pub(crate) whole: bool,
    /// The last script was ended before it had changed anything, and could do more.
    pub(crate) put_off: bool,
    /// Of the script that goes on trial now.
    turns: Option<Box<Turns>>,

    /// Of the interpreters' hashes.
    seed: u64,
    /// Who is told what runs.
    pub(crate) busy: Option<Arc<BusyScript>>,
    /// Not replicated; `None` until the first script.
    vm: Option<Box<vm::Vm>>,
    /// Where a primary's libraries keep their variables from one call to the next.
    function_vm: Option<Box<vm::Vm>>,
    /// Nor are these.
    pub(crate) bounds: InterpreterBounds,
    pub(crate) code_room: CodeRoom,
    /// In the present record or read.
    has_run: bool,
    /// Likewise: a library, which may never be called on this shard.
    has_loaded_much: bool,
}

impl Scripting {
    /// `budget`: instructions that a script may run; `seed` is secret and the same on all replicas.
    pub(crate) fn new(budget: u64, seed: u64) -> Self {
        Self {
            cache: Cache::default(),
            libraries: Libraries::default(),
            own_slots: false,
            no_replicas: false,
            caller: None,
            last_caller: None,
            rules: None,
            last_rules: None,
            budget,
            whole: false,
            put_off: false,
            turns: None,

            seed,
            busy: None,
            vm: None,
            function_vm: None,
            bounds: InterpreterBounds::NONE,
            code_room: CodeRoom::Enough,
            has_run: false,
            has_loaded_much: false,
        }
    }

    /// Takes off the next command for whom it is executed, and under which rules.
    #[inline]
    pub(crate) fn prepare<'a, 'b>(&mut self, args: &'b [&'a [u8]]) -> &'b [&'a [u8]] {
        self.rules = acl::split_rules(args).0.map(|text| self.know_rules(text));
        let (caller, args) = acl::split_caller(args);
        self.caller = caller.map(|caller| self.know(caller));
        args
    }

    #[cold]
    fn know_rules(&mut self, text: &[u8]) -> Arc<Placement> {
        self.last_rules.take_if(|(known, _)| **known != *text);
        let (_, rules) = self.last_rules.get_or_insert_with(|| {
            let rules = Placement::parse(&String::from_utf8_lossy(text)).unwrap_or_default();
            (text.into(), Arc::new(rules))
        });
        Arc::clone(rules)
    }

    #[cold]
    fn know(&mut self, caller: acl::Caller<'_>) -> Arc<Caller> {
        let is_same = |known: &&Arc<Caller>| {
            *known.permissions == *caller.permissions && known.name.as_bytes() == caller.name
        };
        if let Some(known) = self.last_caller.as_ref().filter(is_same) {
            return Arc::clone(known);
        }
        let known = Arc::new(Caller::new(caller));
        self.last_caller = Some(Arc::clone(&known));
        known
    }

    /// What the next script may do. `logged`: it stands in the log, where those of a transaction share one budget.
    fn bounds(&mut self, logged: bool, executes_first: bool) -> Bounds {
        if executes_first && self.turns.is_none() {
            let (budget, busy) = (UNMETERED, self.busy.clone());
            return Bounds { budget, promised: 0, busy, turns: None, is_metered: false };
        }
        let used = 0;
        let (budget, turns) = (self.budget.saturating_sub(used), self.turns.take());
        let busy = turns.as_ref().map_or_else(|| self.busy.clone(), |turns| Some(turns.busy()));
        let is_tried = logged && !self.whole;
        let promised = if is_tried { budget.saturating_sub(FIRST) } else { 0 };
        Bounds { budget, promised, busy, turns, is_metered: true }
    }

    /// Does this call run a script or function that declares itself, and not as one that may run
    /// while memory is short?
    pub(crate) fn needs_memory(&self, command: &str, args: &[&[u8]]) -> bool {
        let flags = self.declared(command, args);
        flags.is_some_and(|flags| !flags.has(Flags::ALLOW_OOM) && !flags.has(Flags::NO_WRITES))
    }

    /// Does this call run one that declares itself, and not as one that only reads?
    pub(crate) fn may_write(&self, command: &str, args: &[&[u8]]) -> bool {
        self.declared(command, args).is_some_and(|flags| !flags.has(Flags::NO_WRITES))
    }

    /// What the script or function of this call declares itself to be. (A script without a first line of flags
    /// may begin whatever the shard lacks: its commands are looked at one by one.)
    fn declared(&self, command: &str, args: &[&[u8]]) -> Option<Flags> {
        let name = args.get(1)?;
        match command {
            "eval" => declared(name),
            "evalsha" => {
                let sha = sha1::from_hex(name);
                sha.and_then(|sha| self.cache.get(&sha)).and_then(|body| declared(&body))
            }
            "fcall" => self.libraries.function(name).map(|(_, function)| function.flags),
            _ => None,
        }
    }

    /// Runs a library that may be added, and gives its name and functions; the error is the text of the reply.
    fn register_library(
        &mut self,
        code: &[u8],
        replace: bool,
        memory_max: usize,
    ) -> Result<(Vec<u8>, Vec<Function>), String> {
        let (name, body) = shebang::of_library(code)?;
        if !replace && self.libraries.get(&name).is_some() {
            let name = text::quoted(&name);
            return Err(format!("Library '{name}' already exists"));
        }
        let mut vm = self.take_vm();
        let before = vm.lasting_memory();
        vm.set_memory_max(memory_max);
        let room = code.len() + GENERATED_BYTES_MAX;
        let registered = vm.register(self.budget / LOAD_SHARE, room, &sha1::digest(code), body);
        self.has_loaded_much |= vm.lasting_memory().saturating_sub(before) > self.bounds.share;
        self.put_vm_back(vm);
        Ok((name, registered?))
    }

    /// Adds a library that was accepted before. It is run only if it is not known what it registers.
    pub(crate) fn restore_library(
        &mut self,
        code: &[u8],
        functions: Option<Vec<Function>>,
    ) -> Result<(), String> {
        let (name, functions) = match functions {
            Some(known) => (shebang::of_library(code)?.0, known),
            None => self.register_library(code, false, crate::config::SCRIPT_MEMORY_MAX)?,
        };
        self.libraries.insert(&name, code, functions, false)
    }

    pub(crate) fn flush_scripts(&mut self) {
        self.cache.clear();
        self.vm = None;
    }

    /// Its variables go with it.
    pub(crate) fn remove_library(&mut self, name: &[u8]) {
        if let Some((vm, library)) = self.function_vm.as_mut().zip(self.libraries.get(name)) {
            vm.unload(&library.sha);
        }
        self.libraries.remove(name);
    }

    /// For a repair.
    pub(crate) fn take_code_of(&mut self, other: &mut Self) {
        self.cache = std::mem::take(&mut other.cache);
        self.libraries = std::mem::take(&mut other.libraries);
        self.function_vm = None;
    }

    /// The interpreter, a new one if the last is used up. To be put back.
    fn take_vm(&mut self) -> Box<vm::Vm> {
        self.vm.take().unwrap_or_else(|| self.new_vm())
    }

    fn new_vm(&self) -> Box<vm::Vm> {
        Box::new(vm::Vm::new(self.seed).expect("a new interpreter has what the sandbox needs"))
    }

    /// What a script has left goes at once: the next one may never come.
    fn put_vm_back(&mut self, mut vm: Box<vm::Vm>) {
        self.vm = vm.tidy(self.bounds.share).then_some(vm);
        self.has_run = true;
    }

    /// Code for which the process has no room goes only now, or a transaction would take one replica many times as long as another.
    #[inline]
    pub(crate) fn end_record(&mut self) {
        if std::mem::take(&mut self.has_run) {
            let has_loaded_much = std::mem::take(&mut self.has_loaded_much);
            let is_borrowed = self.code_room == CodeRoom::Borrowed;
            if has_loaded_much && !is_borrowed {
                (self.vm, self.code_room) = (None, CodeRoom::Lacking);
            } else {
                self.look_at_code_room(is_borrowed);
            }
        }
    }

    pub(crate) fn look_at_code_room(&mut self, may_borrow: bool) {
        self.code_room = match self.vm.as_mut().is_none_or(|vm| vm.fits(self.bounds)) {
            // The next script may be a longer one.
            _ if may_borrow => CodeRoom::Borrowed,
            true => CodeRoom::Enough,
            false => {
                self.vm = None;
                CodeRoom::Lacking
            }
        };
    }

    pub(crate) fn drop_idle_code(&mut self) {
        self.vm.take_if(|vm| vm.is_in_the_way(self.bounds));
    }

    /// Approximate bytes. Without the interpreter, as in Redis: no eviction would make it smaller.
    pub(crate) fn memory(&self) -> usize {
        self.cache.memory() + self.libraries.memory()
    }
}
