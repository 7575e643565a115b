//! Runs code for a command: where [`BusyScript`] can stop it, and with the replies for all the ways that it can end.

use super::busy::{BusyScript, Reason};
use super::cache::Sha;
use super::convert;
use super::host::Host;
use super::library::Function;
use super::run::{Cause, Failure, Place, Run, Stop};
use super::shebang::Flags;
use super::vm::{Code, Invocation, Vm};
use crate::commands::Ctx;
use crate::store::Keyspace;
use holdfast_proto::command::Edition;
use holdfast_proto::{sha1, text};
use std::time::Duration;

/// For a library to register its functions, which holds up all shards at once. Redis allows 500 ms, but code with a
/// deadline is several times slower here.
const LOAD_TIME_MAX: Duration = Duration::from_secs(2);
/// What a buffer keeps between scripts.
const BUFFER_BYTES_KEPT: usize = 64 << 10;

/// An interpreter, with the buffers that its runs use again.
pub(super) struct Runner {
    pub(super) vm: Vm,
    command_reply: Vec<u8>,
    result: Vec<u8>,
}

/// Runs a script or function, and writes its reply. Without `flags` it is a script that says nothing about itself.
pub(super) fn run(ctx: &mut Ctx<'_>, call: &Invocation<'_>, flags: Option<Flags>, read_only: bool) {
    let is_function = matches!(call.code, Code::Function { .. });
    let now_us = ctx.keys.clock().now_ms.saturating_mul(1000);
    let time_us = &mut ctx.keys.space().scripting.time_us;
    *time_us = now_us.max(*time_us + 1);
    with_runner(ctx, is_function, |ctx, runner, busy| {
        let run = Run::new(ctx.limits.script_memory_max, busy);
        run.host.replace(Some(Host::new(
            ctx,
            call.keys,
            read_only,
            flags,
            &mut runner.command_reply,
        )));
        let outcome = runner.vm.run(&run, call, &mut runner.result);
        let (saw_due, has_written) =
            run.host.take().map_or_default(|it| (it.saw_due, it.has_written));
        drop(run);
        let stop = outcome.as_ref().err().and_then(Failure::stop);
        // The error of a script that was stopped tells nothing of its keys, and need not wait for their expiry to be logged.
        if saw_due && stop.is_none() {
            ctx.keys.note_due();
        }
        let Err(Failure { cause, place }) = outcome else {
            ctx.reply.raw(&runner.result);
            return true;
        };
        let is_aborted = stop.is_some() && has_written;
        let mut text = describe(cause, busy, is_function, ctx.limits.script_memory_max);
        if is_aborted {
            text.extend_from_slice(b" Nothing that its request wrote is kept.");
        }
        let reply = error_reply(text, call.code, place);
        if is_aborted {
            ctx.keys.space().recorder.aborted = Some(reply)
        } else {
            ctx.reply.raw(&reply)
        }
        // Libraries would remember writes that were undone, or go on holding too much.
        !is_aborted && stop != Some(Stop::Memory)
    });
}

/// Compiles a script, or returns the error for its client.
pub(super) fn compile(ctx: &mut Ctx<'_>, sha: &Sha, source: &[u8]) -> Result<(), String> {
    let mut error = None;
    with_runner(ctx, false, |ctx, runner, busy| {
        let memory_max = ctx.limits.script_memory_max;
        let Err(failure) = runner.vm.compile(&Run::new(memory_max, busy), sha, source) else {
            return true;
        };
        let stop = failure.stop();
        error = Some(match stop {
            Some(Stop::Killed) => {
                text::of(&describe(failure.cause, busy, false, memory_max)).into_owned()
            }
            _ => format!(
                "ERR Error compiling script (new function): {}",
                compile_error(failure.cause)
            ),
        });
        stop != Some(Stop::Memory)
    });
    error.map_or(Ok(()), Err)
}

/// The functions that a new library registers, or what is wrong with it.
pub(super) fn load(ctx: &mut Ctx<'_>, source: &[u8]) -> Result<Vec<Function>, String> {
    while_busy(ctx, true, |ctx, busy| {
        let run = Run::new(ctx.limits.script_memory_max, busy);
        register(run, edition(ctx.keys.space()), source, LOAD_TIME_MAX)
    })
}

/// The same for any caller. It takes an interpreter of its own, for a shard may never be asked to call the library.
pub(super) fn register(
    run: Run<'_>,
    edition: Edition,
    source: &[u8],
    time_max: Duration,
) -> Result<Vec<Function>, String> {
    let problem = match Vm::new(edition).register(run, source, time_max) {
        Ok(functions) if functions.is_empty() => return Err("No functions registered".to_owned()),
        Ok(functions) => return Ok(functions),
        Err((failure, false)) => {
            return Err(format!("Error compiling function: {}", compile_error(failure.cause)));
        }
        Err((failure, true)) => match failure.cause {
            Cause::Error(text) => text::quoted(&text).into_owned(),
            Cause::Stopped(Stop::Memory) => "it holds too much memory while it loads".to_owned(),
            Cause::Stopped(Stop::Deadline) => "FUNCTION LOAD timeout".to_owned(),
            Cause::Stopped(_) => "it was stopped".to_owned(),
        },
    };
    Err(format!("Error registering functions: {problem}"))
}

/// Lends `act` the interpreter of scripts or that of functions, which is kept if it answers true.
#[inline]
fn with_runner(
    ctx: &mut Ctx<'_>,
    is_function: bool,
    act: impl FnOnce(&mut Ctx<'_>, &mut Runner, Option<&BusyScript>) -> bool,
) {
    let edition = edition(ctx.keys.space());
    let mut runner = place_of_runner(ctx, is_function).take().unwrap_or_else(|| {
        Box::new(Runner { vm: Vm::new(edition), command_reply: Vec::new(), result: Vec::new() })
    });
    runner.vm.set_edition(edition);
    if while_busy(ctx, is_function, |ctx, busy| act(ctx, &mut runner, busy)) {
        runner.vm.tidy(ctx.limits.script_memory_max);
        for buffer in [&mut runner.command_reply, &mut runner.result] {
            buffer.clear();
            buffer.shrink_to(BUFFER_BYTES_KEPT);
        }
        *place_of_runner(ctx, is_function) = Some(runner);
    }
}

fn place_of_runner<'a>(ctx: &'a mut Ctx<'_>, is_function: bool) -> &'a mut Option<Box<Runner>> {
    let scripting = &mut ctx.keys.space().scripting;
    if is_function { &mut scripting.functions } else { &mut scripting.scripts }
}

#[inline]
fn while_busy<R>(
    ctx: &mut Ctx<'_>,
    is_function: bool,
    act: impl FnOnce(&mut Ctx<'_>, Option<&BusyScript>) -> R,
) -> R {
    let busy = ctx.keys.space().scripting.busy.clone();
    busy.iter().for_each(|busy| busy.begin(is_function));
    let result = act(ctx, busy.as_deref());
    busy.iter().for_each(|busy| busy.end());
    result
}

fn edition(space: &Keyspace) -> Edition {
    space.server.as_ref().map_or_default(|server| server.edition())
}

/// Begins with the error's code.
fn describe(
    cause: Cause,
    busy: Option<&BusyScript>,
    is_function: bool,
    memory_max: usize,
) -> Vec<u8> {
    match cause {
        Cause::Error(text) => text,
        Cause::Stopped(Stop::Refused(text)) => text.into(),
        Cause::Stopped(Stop::Memory) => format!(
            "OOM Script stopped: it may hold {memory_max} bytes of memory (script-memory-max)."
        )
        .into(),
        Cause::Stopped(Stop::Killed | Stop::Deadline) => match busy.map(BusyScript::reason) {
            Some(Reason::Time) => "ERR Script stopped: it has run for longer than script-time-max.",
            Some(Reason::NodeMemory) => "OOM Script stopped: its node is running out of memory.",
            Some(Reason::Replacement) => "ERR Script stopped: its shard has to replace a replica.",
            _ if is_function => "ERR Script killed by user with FUNCTION KILL.",
            _ => "ERR Script killed by user with SCRIPT KILL.",
        }
        .into(),
    }
}

fn error_reply(mut text: Vec<u8>, code: Code<'_>, place: Option<Place>) -> Vec<u8> {
    if let Some(Place { source, line }) = place {
        let name = match code {
            Code::Script { sha, .. } => sha1::to_hex(sha).into(),
            Code::Function { name, .. } => text::of(name),
        };
        text.extend_from_slice(format!(" script: {name}, on {source}:{line}.").as_bytes());
    }
    let mut reply = Vec::new();
    convert::error(&mut reply, &text);
    reply
}

fn compile_error(cause: Cause) -> String {
    match cause {
        Cause::Error(text) => text::of(text.strip_prefix(b"ERR ").unwrap_or(&text)).into_owned(),
        Cause::Stopped(Stop::Memory) => "compiling it takes more than script-memory-max".to_owned(),
        Cause::Stopped(_) => "it was stopped".to_owned(),
    }
}
