//! Scripting: EVAL and its kin, and functions, on Lua 5.1.
//!
//! What is replicated is small: the *cache* of script bodies by their SHA-1, and the function *libraries* by name. Only a
//! primary has interpreters. It records the writes of a script's commands for the log, and a follower repeats those.
//!
//! A script runs until it ends, is killed ([`BusyScript`]) or exceeds a limit. One that is stopped after it has
//! written aborts its request.
//!
//! In reading order: `command` has the commands, `cache` and `library` the replicated state, and `execute` runs code in a
//! `vm`. Its `libraries` are what scripts see; `redis.call` goes to the `host`, and `convert` turns replies into Lua
//! values and back. `lua` is the binding to the interpreter.

mod busy;
mod cache;
mod caller;
pub(crate) mod command;
mod convert;
mod execute;
mod host;
mod libraries;
pub(crate) mod library;
mod lua;
mod number;
mod run;
mod server_commands;
mod shebang;
mod stats;
mod vm;

pub use busy::{BusyScript, Kill};
pub(crate) use cache::Cache;
use caller::Caller;
use holdfast_proto::command::Edition;
use holdfast_proto::placement::Placement;
use holdfast_proto::{acl, sha1};
pub(crate) use library::{Function, Libraries, lengths_in_dump};
pub(crate) use shebang::Flags;
use std::sync::Arc;
use std::time::Duration;

/// For loading a library that has been accepted before, perhaps by a faster machine.
const RESTORE_TIME_MAX: Duration = Duration::from_secs(30);

/// The state of scripting on a shard.
#[derive(Default)]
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
    /// Who is told what runs.
    pub(crate) busy: Option<Arc<BusyScript>>,
    /// The interpreter of scripts, from the first one on.
    scripts: Option<Box<execute::Runner>>,
    /// That of functions, where libraries keep their variables from one call to the next.
    functions: Option<Box<execute::Runner>>,
    random: Option<libraries::Random>,
    /// What `TIME` says in the present script, in the shard's time. No two scripts get the same, because rate limiters
    /// make names of it, and a whole batch has one millisecond.
    time_us: u64,
}

impl Scripting {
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
        self.last_caller.take_if(|known| !known.is(caller));
        Arc::clone(self.last_caller.get_or_insert_with(|| Arc::new(Caller::new(caller))))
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
            "eval" => flags_of(name),
            "evalsha" => {
                let sha = sha1::from_hex(name);
                sha.and_then(|sha| self.cache.get(&sha)).and_then(|body| flags_of(&body))
            }
            "fcall" => self.libraries.function(name).map(|(_, function)| function.flags),
            _ => None,
        }
    }

    /// Adds a library that was accepted before. It is run only if it is not known what it registers.
    pub(crate) fn restore_library(
        &mut self,
        code: &[u8],
        functions: Option<Vec<Function>>,
    ) -> Result<(), String> {
        let (name, source) = shebang::of_library(code)?;
        let functions = match functions {
            Some(known) => known,
            None => {
                let run = run::Run::new(crate::config::SCRIPT_MEMORY_MAX, None);
                execute::register(run, Edition::default(), source, RESTORE_TIME_MAX)?
            }
        };
        self.libraries.insert(&name, code, functions, false)
    }

    /// Another primary runs the scripts in between, so what these have kept would be outdated.
    pub(crate) fn drop_interpreters(&mut self) {
        (self.scripts, self.functions, self.random) = (None, None, None);
    }

    pub(crate) fn flush_scripts(&mut self) {
        self.cache.clear();
        self.scripts = None;
    }

    /// On a follower, which has no use for what libraries kept while it was the primary.
    pub(crate) fn remove_library(&mut self, name: &[u8]) {
        self.libraries.remove(name);
        self.functions = None;
    }

    /// For a repair.
    pub(crate) fn take_code_of(&mut self, other: &mut Self) {
        self.cache = std::mem::take(&mut other.cache);
        self.libraries = std::mem::take(&mut other.libraries);
        self.functions = None;
    }

    /// Approximate bytes. Without the interpreter, as in Redis: no eviction would make it smaller.
    pub(crate) fn memory(&self) -> usize {
        self.cache.memory() + self.libraries.memory()
    }
}

/// The flags in the first line of a script, if it has one that makes sense.
fn flags_of(body: &[u8]) -> Option<Flags> {
    shebang::of_script(body).ok().and_then(|(flags, _)| flags)
}
