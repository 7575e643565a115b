//! An interpreter with the sandbox in place, and the code that is compiled in it.

use super::cache::Sha;
use super::convert::Writer;
use super::libraries::register::{Registered, Registry};
use super::libraries::{self, Sandbox};
use super::library;
use super::lua::{Interpreter, Reference, Stack};
use super::run::{Cause, Failure, Run, note_place};
use holdfast_proto::command::Edition;
use std::collections::BTreeMap;
use std::ffi::c_int;
use std::time::{Duration, Instant};

/// Between scripts an interpreter may hold this much, and twice what the last full collection left.
const GARBAGE_BYTES_MAX: usize = 512 << 10;
/// Compiled scripts are forgotten when they take more than this part of `script-memory-max`, or than
/// [`CODE_BYTES_MIN`], which has room for the scripts of a large job queue.
const CODE_PART: usize = 32;
const CODE_BYTES_MIN: usize = 1 << 20;
/// The position of the error handler in each run.
const HANDLER: c_int = 1;

pub(super) struct Vm {
    lua: Interpreter,
    code: Compiled,
    /// What the `redis` table says about the server.
    edition: Option<Edition>,
    /// Bytes that the last full collection left.
    live_bytes: usize,
}

struct Compiled {
    sandbox: Sandbox,
    handler: Reference,
    scripts: BTreeMap<Sha, Reference>,
    /// The functions of the libraries that have run here, with their variables.
    libraries: BTreeMap<Sha, Vec<Registered>>,
}

/// What to run.
#[derive(Clone, Copy)]
pub(super) enum Code<'a> {
    Script {
        sha: &'a Sha,
        source: &'a [u8],
    },
    /// `sha` and `source` are its library's.
    Function {
        sha: &'a Sha,
        source: &'a [u8],
        name: &'a [u8],
    },
}

/// One call of a script or function.
pub(super) struct Invocation<'a> {
    pub(super) code: Code<'a>,
    pub(super) keys: &'a [&'a [u8]],
    pub(super) args: &'a [&'a [u8]],
    /// The client's protocol.
    pub(super) resp3: bool,
}

impl Vm {
    pub(super) fn new(edition: Edition) -> Self {
        let mut lua = Interpreter::new();
        let code = lua.enter(&Run::unlimited(), None, |stack| {
            stack.push_function(note_place);
            let handler = stack.keep();
            let (scripts, libraries) = Default::default();
            Compiled { sandbox: libraries::open(stack), handler, scripts, libraries }
        });
        let mut vm = Self { live_bytes: lua.memory(), lua, code, edition: None };
        vm.set_edition(edition);
        vm
    }

    pub(super) fn set_edition(&mut self, edition: Edition) {
        if self.edition.replace(edition) != Some(edition) {
            self.lua.enter(&Run::unlimited(), None, |it| self.code.sandbox.describe(it, edition));
        }
    }

    pub(super) fn compile(
        &mut self,
        run: &Run<'_>,
        sha: &Sha,
        source: &[u8],
    ) -> Result<(), Failure> {
        self.lua.enter(run, run.signal(), |stack| self.code.push_script(stack, sha, source))
    }

    /// Compiles and runs a library to learn what it registers. The flag of an error says whether it was compiled.
    pub(super) fn register(
        mut self,
        run: Run<'_>,
        source: &[u8],
        time_max: Duration,
    ) -> Result<Vec<library::Function>, (Failure, bool)> {
        let chunk = self.lua.enter(&run, run.signal(), |stack| {
            self.code.push_library(stack, source).map(|()| stack.keep())
        });
        let chunk = chunk.map_err(|failure| (failure, false))?;
        let mut run = run.until(Instant::now() + time_max);
        run.memory_max = run.memory_max.min(self.lua.memory() + memory_to_load(source.len()));
        let registered = self.lua.enter(&run, run.signal(), |stack| {
            stack.push_kept(&self.code.handler);
            stack.push_kept(&chunk);
            self.code.run_library(stack, source.len())
        });
        Ok(registered.map_err(|it| (it, true))?.into_iter().map(|it| it.about).collect())
    }

    /// Runs a script or function, and appends its result to `out`.
    pub(super) fn run(
        &mut self,
        run: &Run<'_>,
        call: &Invocation<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        self.lua.enter(run, run.signal(), |stack| {
            stack.push_kept(&self.code.handler);
            let is_ok = match call.code {
                Code::Script { sha, source } => {
                    stack.push_globals();
                    for (name, strings) in [("KEYS", call.keys), ("ARGV", call.args)] {
                        push_strings(stack, strings);
                        stack.set_field(name);
                    }
                    self.code.push_script(stack, sha, source)?;
                    stack.call(0, HANDLER)
                }
                Code::Function { sha, source, name } => {
                    self.code.push_function(stack, sha, source, name)?;
                    push_strings(stack, call.keys);
                    push_strings(stack, call.args);
                    stack.call(2, HANDLER)
                }
            };
            if is_ok {
                Writer::write(stack, call.resp3, out);
            }
            run.outcome(stack, is_ok)
        })
    }

    /// Forgets a library with its variables.
    pub(super) fn unload(&mut self, sha: &Sha) {
        let functions = self.code.libraries.remove(sha).unwrap_or_default();
        self.lua.enter(&Run::unlimited(), None, |stack| {
            functions.into_iter().for_each(|function| stack.release(function.callback));
        });
    }

    /// Frees what a script has left, if that is much: `maxmemory` does not count it, and the next script may never come.
    #[inline]
    pub(super) fn tidy(&mut self, memory_max: usize) {
        if self.lua.memory() > 2 * self.live_bytes + GARBAGE_BYTES_MAX {
            self.collect();
            // One script stays whatever its size, or each call would compile it.
            if self.live_bytes > CODE_BYTES_MIN.max(memory_max / CODE_PART)
                && self.code.scripts.len() > 1
            {
                let scripts = std::mem::take(&mut self.code.scripts);
                self.lua.enter(&Run::unlimited(), None, |stack| {
                    scripts.into_values().for_each(|script| stack.release(script));
                });
                self.collect();
            }
        }
    }

    /// Each collection only halves Lua's own buffers, so this goes on while that helps.
    #[cold]
    fn collect(&mut self) {
        loop {
            let before = self.lua.memory();
            self.lua.enter(&Run::unlimited(), None, |stack| {
                stack.push_globals();
                for name in ["KEYS", "ARGV"] {
                    stack.push_nil();
                    stack.set_field(name);
                }
                stack.collect_garbage();
            });
            self.live_bytes = self.lua.memory();
            if self.live_bytes >= before - before / 8 {
                return;
            }
        }
    }
}

impl Compiled {
    fn push_script(
        &mut self,
        stack: &mut Stack<'_>,
        sha: &Sha,
        source: &[u8],
    ) -> Result<(), Failure> {
        if let Some(script) = self.scripts.get(sha) {
            stack.push_kept(script);
            return Ok(());
        }
        let is_ok = stack.compile(source, c"@user_script");
        stack.run().outcome(stack, is_ok)?;
        stack.push_copy(-1);
        self.scripts.insert(*sha, stack.keep());
        Ok(())
    }

    /// Loads its library at the first call.
    fn push_function(
        &mut self,
        stack: &mut Stack<'_>,
        sha: &Sha,
        source: &[u8],
        name: &[u8],
    ) -> Result<(), Failure> {
        if !self.libraries.contains_key(sha) {
            self.push_library(stack, source)?;
            let functions = self.run_library(stack, source.len())?;
            self.libraries.insert(*sha, functions);
        }
        let function =
            self.libraries[sha].iter().find(|it| it.about.name.eq_ignore_ascii_case(name));
        let missing =
            || Failure { cause: Cause::Error("ERR Function not found".into()), place: None };
        stack.push_kept(&function.ok_or_else(missing)?.callback);
        Ok(())
    }

    fn push_library(&self, stack: &mut Stack<'_>, source: &[u8]) -> Result<(), Failure> {
        let is_ok = stack.compile(source, c"@user_function");
        stack.run().outcome(stack, is_ok)?;
        self.sandbox.push_library_globals(stack);
        stack.set_environment();
        Ok(())
    }

    /// Pops a compiled library and runs it.
    fn run_library(
        &self,
        stack: &mut Stack<'_>,
        source_len: usize,
    ) -> Result<Vec<Registered>, Failure> {
        let run = stack.run();
        run.registry.replace(Some(Registry::new(source_len)));
        self.sandbox.set_loading(stack, true);
        let is_ok = stack.call(0, HANDLER);
        self.sandbox.set_loading(stack, false);
        let functions = run.registry.take().map_or_default(|registry| registry.functions);
        if let Err(failure) = run.outcome(stack, is_ok) {
            functions.into_iter().for_each(|function| stack.release(function.callback));
            return Err(failure);
        }
        stack.pop(1);
        Ok(functions)
    }
}

fn push_strings(stack: &mut Stack<'_>, strings: &[&[u8]]) {
    stack.push_table(strings.len(), 0);
    // The run fails at its first step if they do not fit.
    for (index, string) in (1..).zip(strings) {
        if stack.check().is_err() {
            return;
        }
        stack.push_string(string);
        stack.set_element(index);
    }
}

/// What a library of so many bytes may hold while it registers its functions: all shards of a node do that at once.
fn memory_to_load(source_len: usize) -> usize {
    (4 << 20) + 2 * source_len
}
