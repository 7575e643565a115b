//! The Lua interpreter of one replica, and the bounds of what runs in it.

use super::api;
use super::busy::BusyScript;
use super::cache::Sha;
use super::host::{Failure, Host, Registered};
use super::kept::{InterpreterBounds, Kept};
use super::library;
use super::meter::{self, Meter, Parts, Stop};
use super::trial::{self, Turns};
use crate::config::SCRIPT_MEMORY_MAX;
use holdfast_proto::text;
use mlua::chunk::ChunkMode;
use mlua::{Error, Function, Lua, LuaOptions, MultiValue, StdLib, Table, Value};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

/// Instructions that compiling a script may take. It is not charged to the script: whether it has to be
/// compiled depends on the replica.
const COMPILE_BUDGET: u64 = 100_000_000;
/// The interpreter is made anew when it holds more than this beside compiled code after a script, or has compiled so
/// many scripts, or so many bytes, or as many [`Parts`] as one script may have.
const KEPT_MEMORY_MAX: usize = 16 * 1024 * 1024;
const KEPT_SCRIPTS_MAX: usize = 1024;
const KEPT_SOURCE_MAX: usize = 4 * 1024 * 1024;
/// In a row, to be rid of less than [`KEPT_MEMORY_MAX`].
const COLLECTIONS_MAX: usize = 7;
/// Or when compiling them took so many instructions. No record must take much longer on a replica that has none of
/// them, or it ends the processes of followers after its primary has answered it.
const KEPT_WORK_MAX: u64 = COMPILE_BUDGET + COMPILE_BUDGET / 2;
/// Compiling that takes about as long as a script needs to fill [`KEPT_MEMORY_MAX`].
const CHEAP_WORK_MAX: u64 = COMPILE_BUDGET / 20;
/// Instructions for a value that code of ours takes out of a table.
pub(super) const FETCH_COST: u64 = 8;
/// What counts for a traceback that the stack had no room for, in whatever words the binding says so.
const NO_TRACEBACK_BYTES: usize = 38;

const TIMED_OUT: &str = "ERR Script stopped: it has run for longer than script-time-max.";

/// Why code in the interpreter was stopped by code of ours. Goes through Lua as an error value.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Raised {
    /// An ordinary error: a string in Lua.
    #[error("{}", String::from_utf8_lossy(.0))]
    Text(Vec<u8>),
    /// An error reply: a table with the field `err` in Lua.
    #[error("{}", String::from_utf8_lossy(.0))]
    Reply(Vec<u8>),
    /// The budget is used up.
    #[error("script stopped")]
    Stopped,
}

impl From<Raised> for Error {
    fn from(raised: Raised) -> Self {
        Self::external(raised)
    }
}

/// The error that a Rust function had raised.
pub(super) fn raised_of(error: &Error) -> Raised {
    match error {
        Error::CallbackError { cause, .. } | Error::WithContext { cause, .. } => raised_of(cause),
        Error::ExternalError(error) => match error.downcast_ref::<Raised>() {
            Some(raised) => raised.clone(),
            None => Raised::Text(error.to_string().into_bytes()),
        },
        Error::MemoryError(_) => Raised::Text(b"not enough memory".to_vec()),
        Error::RuntimeError(text) => Raised::Text(text.clone().into_bytes()),
        other => Raised::Text(other.to_string().into_bytes()),
    }
}

/// What an error holds outside of the interpreter, whose collector is in no hurry for what it does not see.
fn bytes_of(error: &Error) -> usize {
    match error {
        Error::CallbackError { traceback, cause } => {
            let is_written = traceback.starts_with("stack traceback:");
            bytes_of(cause) + if is_written { traceback.len() } else { NO_TRACEBACK_BYTES }
        }
        other => match other.downcast_ref() {
            Some(Raised::Text(text) | Raised::Reply(text)) => text.len(),
            _ => 0,
        },
    }
}

/// An error of the library's caller, with the place of the call in front, as `luaL_error` does.
pub(super) fn error_at_caller(lua: &Lua, text: impl AsRef<[u8]>) -> Error {
    let mut message = where_called(lua).into_bytes();
    message.extend_from_slice(text.as_ref());
    Raised::Text(message).into()
}

/// The source of the sandbox's own code.
pub(super) const OWN_SOURCE: &str = "=holdfast";

/// The source of libraries, as errors name it.
const LIBRARY_SOURCE: &str = "@user_function";

fn where_called(lua: &Lua) -> String {
    // Wrappers of the sandbox are not what the script called.
    for level in 1.. {
        let place = lua.inspect_stack(level, |debug| {
            let source = debug.source();
            let own = source.source.as_deref() == Some(OWN_SOURCE);
            let line = debug.current_line();
            (own, line.map(|line| format!("{}:{line}: ", source.short_src.unwrap_or_default())))
        });
        match place {
            Some((true, _)) => {}
            Some((false, place)) => return place.unwrap_or_default(),
            None => break,
        }
    }
    String::new()
}

/// What functions of the libraries share.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) host: Arc<Mutex<Host>>,
    pub(super) meter: Arc<Meter>,
    /// Settings of the `cjson` that every script sees.
    pub(super) json: super::json::SharedConfig,
}

impl Shared {
    /// See [`Meter::charge`].
    pub(super) fn charge(&self, cost: u64) -> mlua::Result<()> {
        Ok(self.meter.charge(cost)?)
    }

    /// Counts an error that has gone through the interpreter. Gives its bytes.
    pub(super) fn count_error(&self, error: &Error) -> usize {
        let bytes = bytes_of(error);
        self.host().error_bytes += bytes;
        self.meter.saw_error();
        bytes
    }

    pub(super) fn host(&self) -> MutexGuard<'_, Host> {
        self.host.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// An interpreter with the sandbox in place.
pub(crate) struct Vm {
    lua: Lua,
    pub(super) shared: Shared,
    /// Scripts' globals.
    globals: Table,
    redis: Table,
    /// Libraries' globals, and the metatable of these, which says where they are found.
    library: Table,
    library_sees: Table,
    /// Where they are found while a library loads.
    while_loading: Table,
    xpcall: Function,
    /// Error handler: notes the error and its place with the host.
    describe: Function,
    /// Binds a function to its keys and arguments.
    bind: Function,
    /// Where compiled scripts and libraries stand in `functions`.
    compiled: BTreeMap<Sha, (usize, Parts)>,
    /// `script-memory-max`, as of the present command.
    memory_max: usize,
    /// Instructions that compiling them took.
    compiled_work: u64,
    /// Their length.
    compiled_len: usize,
    compiled_parts: usize,
    /// What was not compiled under these bounds, and how far it came: that takes as long each time.
    refused: BTreeMap<Sha, (Parts, Parts)>,
    /// Memory that no collection would free: what compiling took, and what the last one left.
    lasting_memory: usize,
    kept: Kept,
    /// The interpreter empties it when it counts what a script holds.
    functions: Table,
    /// Must not be used again.
    spoiled: bool,
    /// Instructions of the last script.
    pub(super) used: u64,
    /// The functions of the libraries that have run here, unless each call is to run its library anew.
    loaded: BTreeMap<Sha, Vec<Registered>>,
}

/// How much a script may do.
pub(super) struct Bounds {
    /// Instructions.
    pub(super) budget: u64,
    /// So many of them are kept back until it changes something.
    pub(super) promised: u64,
    /// Who knows that it runs, and may end it.
    pub(super) busy: Option<Arc<BusyScript>>,
    /// Of a trial, which gets its instructions by and by.
    pub(super) turns: Option<Box<Turns>>,
    /// Replicas may run it too: it pays for what it does, and sees nothing that an earlier script has left.
    pub(super) is_metered: bool,
}

/// What to run.
pub(super) enum Code<'a> {
    /// A script: its name and its code.
    Script(&'a Sha, &'a [u8]),
    /// A function: name and code of its library, and its own name.
    Function(&'a Sha, &'a [u8], &'a [u8]),
}

impl Vm {
    /// `seed` is the same on all replicas.
    pub(super) fn new(seed: u64) -> mlua::Result<Self> {
        let libs = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        meter::seed_interpreters_with(seed);
        let lua = Lua::new_with(libs, LuaOptions::default())?;
        let meter = Meter::of(&lua)?;
        let shared = Shared { host: Arc::default(), meter, json: Arc::default() };
        let raw = lua.create_table()?;
        api::install(&lua, &raw, &shared)?;
        let redis_of_load = api::redis_table_of_load(&lua, &shared)?;
        meter::protect(&lua, &redis_of_load)?;
        raw.set("redis_of_load", redis_of_load)?;
        let prelude = lua.load(include_str!("prelude.lua")).set_name(OWN_SOURCE);
        prelude.call::<()>(&raw)?;
        let globals: Table = raw.get("globals")?;
        lua.set_globals(globals.clone())?;
        let redis = api::redis_table(&lua, &shared)?;
        meter::protect(&lua, &redis)?;
        let vm = Self {
            globals,
            redis,
            library: raw.get("library")?,
            library_sees: raw.get("library_sees")?,
            while_loading: raw.get("while_loading")?,
            bind: raw.get("bind")?,
            xpcall: raw.get("xpcall")?,
            describe: api::describe(&lua, &shared)?,
            compiled: BTreeMap::new(),
            memory_max: SCRIPT_MEMORY_MAX,
            compiled_work: 0,
            compiled_len: 0,
            compiled_parts: 0,
            refused: BTreeMap::new(),
            lasting_memory: lua.used_memory(),
            kept: Kept::default(),
            functions: lua.create_table()?,
            spoiled: false,
            used: 0,
            loaded: BTreeMap::new(),
            lua,
            shared,
        };
        vm.shared.meter.settle(&vm.functions);
        Ok(vm)
    }

    /// Whether the process has room for its code.
    pub(super) fn fits(&mut self, bounds: InterpreterBounds) -> bool {
        self.kept.fits(self.lasting_memory, self.compiled_work > CHEAP_WORK_MAX, bounds)
    }

    /// See [`Kept::is_in_the_way`].
    pub(super) fn is_in_the_way(&mut self, bounds: InterpreterBounds) -> bool {
        self.kept.is_in_the_way(self.compiled_work > CHEAP_WORK_MAX, bounds)
    }

    pub(super) fn lasting_memory(&self) -> usize {
        self.lasting_memory
    }

    /// Readies it for the next script, with no more than `garbage_max` left behind; false: that needs a new one.
    ///
    /// Its memory differs between replicas, so that decides only where compiling again is cheap: one replica would compile
    /// for each call what another one keeps.
    pub(super) fn tidy(&mut self, garbage_max: usize) -> bool {
        let is_fit = !self.spoiled
            && self.compiled.len() + self.refused.len() < KEPT_SCRIPTS_MAX
            && self.compiled_work < KEPT_WORK_MAX
            && self.compiled_len < KEPT_SOURCE_MAX
            && self.compiled_parts < self.memory_max / Parts::BYTES;
        let memory = self.lua.used_memory() + self.shared.host().error_bytes;
        // A collection goes through all that lasts, so it waits for half as much.
        let garbage_max = garbage_max.max(self.lasting_memory / 2).min(KEPT_MEMORY_MAX);
        let garbage = memory.saturating_sub(self.lasting_memory);
        if !is_fit || garbage < garbage_max {
            return is_fit;
        }
        self.shared.host().error_bytes = 0;
        if ["KEYS", "ARGV"].iter().any(|name| self.globals.raw_set(*name, false).is_err()) {
            return false;
        }
        // Each one only halves the interpreter's own buffers.
        for _ in (0..COLLECTIONS_MAX).take_while(|_| garbage < KEPT_MEMORY_MAX) {
            if self.lua.gc_collect().is_err() {
                return false;
            }
            if self.lua.used_memory() < self.lasting_memory + garbage_max / 2 {
                return true;
            }
        }
        let is_kept = self.compiled_work > CHEAP_WORK_MAX && self.lua.gc_collect().is_ok();
        self.lasting_memory = self.lua.used_memory();
        is_kept
    }

    /// The functions that a library registers, or what is wrong with it.
    pub(super) fn register(
        &mut self,
        budget: u64,
        room: usize,
        sha: &Sha,
        code: &[u8],
    ) -> Result<Vec<library::Function>, String> {
        self.compile(sha, code, LIBRARY_SOURCE)
            .map_err(|text| format!("Error compiling function: {text}"))?;
        super::json::reset(&self.shared.json);
        let memory = memory_to_load(code.len());
        self.shared.meter.begin(budget, memory, None, None);
        self.shared.host().registering_room = Some(room);
        let registered = self.run_library(sha, code);
        self.shared.host().registering_room = None;
        let failure = self.shared.host().failure.take();
        if let Some(stop) = self.shared.meter.end() {
            self.spoiled = true;
            return Err(if stop == Stop::Memory {
                format!("Error registering functions: loading may hold {memory} bytes of memory")
            } else {
                "Error registering functions: FUNCTION LOAD timeout".to_owned()
            });
        }
        let problem = match registered {
            Ok(Some(registered)) if registered.is_empty() => {
                return Err("No functions registered".to_owned());
            }
            Ok(Some(registered)) => {
                return Ok(registered.into_iter().map(|function| function.about).collect());
            }
            Ok(None) => failure.map_or_default(|failure| failure.text),
            Err(error) => Failure::of(&raised_of(&error)).text,
        };
        Err(format!("Error registering functions: {}", text::quoted(&problem)))
    }

    /// Runs the code of a library; `None` if it failed.
    fn run_library(&mut self, sha: &Sha, code: &[u8]) -> mlua::Result<Option<Vec<Registered>>> {
        let chunk = self.compile(sha, code, LIBRARY_SOURCE).map_err(Error::runtime)?;
        self.globals.raw_set("KEYS", Value::Nil)?;
        self.globals.raw_set("ARGV", Value::Nil)?;
        self.shared.host().registering = Some(Default::default());
        self.library_sees.raw_set("__index", &self.while_loading)?;
        let result = self.xpcall.call::<MultiValue>((chunk, &self.describe));
        self.library_sees.raw_set("__index", &self.globals)?;
        let registered = self.shared.host().registering.take().unwrap_or_default();
        let ok = result?.pop_front().is_some_and(|ok| ok.as_boolean() == Some(true));
        Ok(ok.then_some(registered.functions))
    }

    /// Forgets a library with its variables. What was compiled goes too: the other libraries have their functions.
    pub(super) fn unload(&mut self, sha: &Sha) {
        self.loaded.remove(sha);
        self.compiled.clear();
        self.spoiled |= self.functions.clear().is_err();
    }

    /// A script was stopped in it, or it has failed itself.
    pub(super) fn is_spoiled(&self) -> bool {
        self.spoiled
    }

    /// For the next command.
    pub(super) fn set_memory_max(&mut self, memory_max: usize) {
        self.memory_max = memory_max;
    }

    /// For so many bytes of code. An instruction or upvalue is one part, a constant 4, a function 24. A table of digits
    /// has one for every two bytes, nested functions have eight for each.
    fn parts_max(&self, code_len: usize) -> Parts {
        Parts { emitted: (1 << 16) + code_len, held: self.memory_max / Parts::BYTES }
    }

    fn refusal(&self, sha: &Sha, max: Parts) -> Option<Parts> {
        self.refused.get(sha).filter(|(under, _)| *under == max).map(|(_, parts)| *parts)
    }

    /// Compiles a script or library, or says what is wrong with it.
    pub(super) fn compile(
        &mut self,
        sha: &Sha,
        code: &[u8],
        name: &str,
    ) -> Result<Function, String> {
        let max = self.parts_max(code.len());
        let check = |parts: Parts| match &name[1..] {
            name if parts.emitted >= max.emitted => {
                Err(format!("{name}: it compiles to too much for its length"))
            }
            name if parts.held >= max.held => {
                Err(format!("{name}: compiling it takes more than script-memory-max"))
            }
            _ => Ok(()),
        };
        if let Some(parts) = self.refusal(sha, max) {
            check(parts)?;
        }
        let place = match self.compiled.get(sha) {
            // It may have been compiled under other bounds. Which of two is met first, only compiling tells.
            Some(&(place, parts)) => match self.functions.raw_get(place) {
                Ok(Some(function)) if check(parts).is_ok() => return Ok(function),
                _ => place,
            },
            None => self.compiled.len() + 1,
        };
        let globals = if name == LIBRARY_SOURCE { &self.library } else { &self.globals };
        let chunk = self.lua.load(code).set_name(name).set_mode(ChunkMode::Text);
        let chunk = chunk.set_environment(globals.clone());
        let (meter, memory) = (&self.shared.meter, self.lua.used_memory());
        let ((function, parts), left) = meter.apart(COMPILE_BUDGET, || {
            let compile = || chunk.into_function().map_err(|error| syntax_text(&error));
            (meter.counting_parts(max, compile), meter.left())
        });
        if let Err(text) = check(parts) {
            self.refused.insert(*sha, (max, parts));
            return Err(text);
        }
        if left == 0 {
            return Err(format!("{}: it takes too long to compile", &name[1..]));
        }
        let function = function?;
        self.functions.raw_set(place, &function).map_err(|error| error.to_string())?;
        self.compiled.insert(*sha, (place, parts));
        self.compiled_work += COMPILE_BUDGET - left;
        self.compiled_len += code.len();
        self.compiled_parts += parts.lasting();
        self.lasting_memory += self.lua.used_memory().saturating_sub(memory);
        Ok(function)
    }

    /// Runs a script whose host is prepared; `reply` gets its result before anything else runs.
    pub(super) fn run(
        &mut self,
        bounds: Bounds,
        code: Code<'_>,
        keys: &[&[u8]],
        args: &[&[u8]],
        reply: impl FnOnce(&Lua, &Value),
    ) -> Result<(), Failure> {
        let function = matches!(code, Code::Function(..));
        let (Code::Script(sha, source) | Code::Function(sha, source, _)) = code;
        let Bounds { budget, promised, busy, mut turns, is_metered } = bounds;
        if is_metered {
            super::json::reset(&self.shared.json);
        }
        let order = busy.as_deref().map(BusyScript::order);
        let mut turns = turns.as_deref_mut();
        if let Some(turns) = &mut turns {
            turns.set_host(&self.shared.host);
        }
        let work = turns.as_ref().map_or(budget - promised, |_| trial::TURN);
        let memory = self.shared.host().limits.script_memory_max;
        self.shared.meter.begin(work, memory, order, turns);
        let outcome = self.try_run(code, is_metered, keys, args, reply);
        let place = self.shared.meter.place();
        self.used = self.shared.meter.used();
        if let Some(stop) = self.shared.meter.end() {
            self.spoiled = true;
            let text = match stop {
                Stop::Order if busy.is_some_and(|busy| busy.has_timed_out()) => {
                    TIMED_OUT.to_owned()
                }
                Stop::Memory | Stop::Work if !is_metered => {
                    format!(
                        "OOM Script stopped: it may hold {memory} bytes of memory (script-memory-max)."
                    )
                }
                _ => stopped_text(stop, budget, memory, function),
            };
            let text = text.into();
            return Err(Failure { text, place, stopped: Some(stop) });
        }
        // Nothing has run of what was refused, and a new interpreter would compile it again.
        self.spoiled |=
            outcome.is_err() && self.refusal(sha, self.parts_max(source.len())).is_none();
        let failure = self.shared.host().failure.take();
        match outcome {
            Ok(true) => Ok(()),
            Ok(false) => {
                Err(failure.unwrap_or_else(|| Failure::new("ERR error in error handling")))
            }
            Err(error) => Err(failure.unwrap_or_else(|| Failure::of(&raised_of(&error)))),
        }
    }

    /// Whether it ended without an error.
    fn try_run(
        &mut self,
        code: Code<'_>,
        is_metered: bool,
        keys: &[&[u8]],
        args: &[&[u8]],
        reply: impl FnOnce(&Lua, &Value),
    ) -> mlua::Result<bool> {
        let (keys, args) = (self.strings(keys)?, self.strings(args)?);
        let function = match code {
            Code::Script(sha, code) => {
                let function = self.compile(sha, code, "@user_script").map_err(Error::runtime)?;
                self.globals.raw_set("redis", &self.redis)?;
                self.globals.raw_set("KEYS", keys)?;
                self.globals.raw_set("ARGV", args)?;
                function
            }
            Code::Function(sha, code, name) => {
                let registered = match self.loaded.remove(sha) {
                    Some(registered) => Some(registered),
                    None => self.run_library(sha, code)?,
                };
                let Some(registered) = registered else { return Ok(false) };
                let found = registered.iter().find(|function| function.about.name == name);
                let found =
                    found.ok_or_else(|| Error::runtime("Function not found"))?.callback.clone();
                if !is_metered {
                    self.loaded.insert(*sha, registered);
                }
                self.globals.raw_set("redis", &self.redis)?;
                self.bind.call((found, keys, args))?
            }
        };
        let mut results: MultiValue = self.xpcall.call((function, &self.describe))?;
        let ok = results.pop_front().is_some_and(|ok| ok.as_boolean() == Some(true));
        if ok {
            reply(&self.lua, &results.pop_front().unwrap_or(Value::Nil));
        }
        if !ok {
            // Errors of memory and of error handling do not pass through the error handler.
            let mut host = self.shared.host();
            if host.failure.is_none()
                && let Some(Value::String(text)) = results.front()
            {
                host.failure = Some(Failure::of(&Raised::Text(text.as_bytes().to_vec())));
            }
        }
        Ok(ok)
    }

    fn strings(&self, items: &[&[u8]]) -> mlua::Result<Table> {
        let table = self.lua.create_table_with_capacity(items.len(), 0)?;
        for item in items {
            table.raw_push(self.lua.create_string(item)?)?;
        }
        Ok(table)
    }
}

/// What a library of so many bytes may hold while it registers its functions: all shards of a node do that at once.
fn memory_to_load(code_len: usize) -> usize {
    ((4 << 20) + 2 * code_len).min(SCRIPT_MEMORY_MAX)
}

/// The error of a script that was ended.
fn stopped_text(stop: Stop, budget: u64, memory: usize, function: bool) -> String {
    match stop {
        Stop::Work => format!(
            "ERR Script stopped after {budget} instructions (script-instructions-max); what it \
             wrote until then stays."
        ),
        Stop::Memory => format!(
            "ERR Script stopped: it may hold {memory} bytes of memory{}; what it wrote until then \
             stays.",
            if memory < SCRIPT_MEMORY_MAX { " (script-memory-max)" } else { "" }
        ),
        Stop::Order => {
            let command = if function { "FUNCTION" } else { "SCRIPT" };
            format!("ERR Script killed by user with {command} KILL.")
        }
    }
}

impl Drop for Vm {
    /// To the end, for closing an interpreter in the middle of a collection may free what finalizers
    /// still use (CVE-2024-46981).
    fn drop(&mut self) {
        // It fails if a finalizer does; ours do not.
        let _ = self.lua.gc_collect();
    }
}

/// The text of an error of the compiler.
fn syntax_text(error: &Error) -> String {
    match error {
        Error::SyntaxError { message, .. } => message.clone(),
        other => text::of(&match raised_of(other) {
            Raised::Text(text) | Raised::Reply(text) => text,
            Raised::Stopped => Vec::new(),
        })
        .into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interpreter_spares_no_record_seconds_of_compiling() {
        let mut vm = Vm::new(0).unwrap();
        let slow = format!("while true do {} end", "do break end ".repeat(10_000));
        let kept = (0..10).take_while(|number| {
            vm.compile(&[*number; 20], slow.as_bytes(), "@user_script").unwrap();
            vm.tidy(usize::MAX)
        });
        assert!((1..10).contains(&kept.count()));
        assert!(vm.lua.used_memory() < KEPT_MEMORY_MAX);
    }

    #[test]
    fn large_code_is_not_compiled_again() {
        let mut vm = Vm::new(0).unwrap();
        // With blanks, or it would compile to too much for its length.
        let large = format!("return {{ {} }}", format!("{:29}", "function() end,").repeat(140_000));
        vm.compile(&[0; 20], large.as_bytes(), "@user_script").unwrap();
        assert!(vm.lua.used_memory() > KEPT_MEMORY_MAX && vm.tidy(usize::MAX));
    }

    #[test]
    fn memory_renews_it_only_where_compiling_is_cheap() {
        for (breaks, is_kept) in [(1, false), (10_000, true)] {
            let mut vm = Vm::new(0).unwrap();
            let code = format!("while true do {} end", "do break end ".repeat(breaks));
            vm.compile(&[0; 20], code.as_bytes(), "@user_script").unwrap();
            let _held = vm.lua.create_string(vec![0; 2 * KEPT_MEMORY_MAX]).unwrap();
            assert_eq!(vm.tidy(usize::MAX), is_kept);
        }
    }

    #[test]
    fn an_interpreter_among_many_keeps_little() {
        let mut shards = [(); 8].map(|()| {
            let mut scripting = super::super::Scripting::new(100_000_000, 0);
            scripting.bounds = InterpreterBounds { share: 512 << 10, all: 4 << 20 };
            scripting
        });
        let run = |shard: &mut super::super::Scripting, name, code: &str| {
            let mut vm = shard.take_vm();
            vm.compile(&[name; 20], code.as_bytes(), "@user_script")
                .unwrap()
                .call::<()>(())
                .unwrap();
            shard.put_vm_back(vm);
            assert!(shard.vm.is_some(), "the next script of the record finds it");
            shard.end_record();
            shard.vm.as_ref().map_or(0, |vm| vm.lua.used_memory())
        };
        let garbage = "local t = {} for i = 1, 3 do t[i] = ('x'):rep(2^20 + i) end";
        assert!((1..1 << 20).contains(&run(&mut shards[0], 0, garbage)));
        let long = format!("local text = '{}'", "x".repeat(1 << 20));
        let kept = shards.each_mut().map(|shard| run(shard, 1, &long));
        assert!(kept[0] > 1 << 20, "one may have more than its share while there is room");
        assert!(kept.iter().sum::<usize>() < 7 << 20, "{kept:?}");
        // What is only loaded does not take that room.
        let mut alone = shards.into_iter().last().unwrap();
        let library = format!("#!lua name=l\n{long} redis.register_function('f', function() end)");
        alone.register_library(library.as_bytes(), false, SCRIPT_MEMORY_MAX).unwrap();
        alone.end_record();
        assert!(alone.vm.is_none());
    }

    #[test]
    fn code_that_is_not_used_makes_room() {
        let run = |shard: &mut super::super::Scripting, all| {
            shard.bounds = InterpreterBounds { share: 0, all };
            let vm = shard.take_vm();
            shard.put_vm_back(vm);
            shard.end_record();
        };
        let [mut idle, mut used, mut other] = [(); 3].map(|()| super::super::Scripting::new(1, 0));
        for shard in [&mut idle, &mut used] {
            run(shard, 1 << 40);
            shard.drop_idle_code();
        }
        run(&mut other, 0);
        run(&mut used, 1 << 40);
        idle.drop_idle_code();
        used.drop_idle_code();
        assert_eq!([&idle, &used, &other].map(|it| it.vm.is_some()), [false, true, false]);
    }

    #[test]
    fn the_texts_of_caught_errors_count_as_its_memory() {
        let mut vm = Vm::new(0).unwrap();
        let code =
            b"local s = ('x'):rep(16000) for i = 1, 1400 do pcall(cjson.encode_keep_buffer, s) end";
        vm.compile(&[0; 20], code, "@user_script").unwrap().call::<()>(()).unwrap();
        assert!(vm.lua.used_memory() < KEPT_MEMORY_MAX && !vm.tidy(usize::MAX));
    }
}
