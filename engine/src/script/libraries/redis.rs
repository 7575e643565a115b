//! The `redis` table of scripts and functions.

use super::log;
use crate::script::convert;
use crate::script::host::{CallError, Host};
use crate::script::lua::{Error, Result, Stack, Value};
use crate::script::number::{self, Digits};
use holdfast_proto::command::{self as table, Edition};
use holdfast_proto::sha1;
use smallvec::SmallVec;
use std::cell::RefMut;
use std::ffi::c_int;
use tracing::Level;

pub(super) fn push(stack: &mut Stack<'_>) {
    stack.push_table(0, 0);
    stack.set_function("call", call);
    stack.set_function("pcall", |stack| match call(stack) {
        Err(Error::Reply(text)) => {
            stack.push_wrapped("err", &text);
            Ok(1)
        }
        other => other,
    });
    stack.set_function("sha1hex", sha1hex);
    stack.set_function("error_reply", |stack| single_field(stack, "err"));
    stack.set_function("status_reply", |stack| single_field(stack, "ok"));
    stack.set_function("setresp", setresp);
    stack.set_function("set_repl", set_repl);
    stack.set_function("replicate_commands", |stack| answer(stack, true));
    stack.set_function("breakpoint", |stack| answer(stack, false));
    stack.set_function("debug", |_| Ok(0));
    stack.set_function("acl_check_cmd", acl_check_cmd);
    add_log(stack);
    set_numbers(
        stack,
        &[
            ("REPL_NONE", 0),
            ("REPL_AOF", 1),
            ("REPL_SLAVE", 2),
            ("REPL_REPLICA", 2),
            ("REPL_ALL", 3),
        ],
    );
}

pub(super) fn add_log(stack: &mut Stack<'_>) {
    stack.set_function("log", log);
    set_numbers(
        stack,
        &[("LOG_DEBUG", 0), ("LOG_VERBOSE", 1), ("LOG_NOTICE", 2), ("LOG_WARNING", 3)],
    );
}

/// In the table on top.
pub(super) fn set_versions(stack: &mut Stack<'_>, edition: Edition) {
    let set_text = |stack: &mut Stack<'_>, name, text: Option<&str>| {
        match text {
            Some(text) => stack.push_string(text),
            None => stack.push_nil(),
        }
        stack.set_field(name);
    };
    set_text(stack, "SERVER_NAME", edition.valkey_version().and(Some("valkey")));
    for (name, number_name, version) in [
        ("REDIS_VERSION", "REDIS_VERSION_NUM", Some(edition.redis_version())),
        ("VALKEY_VERSION", "VALKEY_VERSION_NUM", edition.valkey_version()),
    ] {
        set_text(stack, name, version);
        match version {
            Some(version) => {
                let parts = version.split('.').filter_map(|part| part.parse::<u32>().ok());
                stack.push_number(parts.fold(0, |number, part| number << 8 | part).into());
            }
            None => stack.push_nil(),
        }
        stack.set_field(number_name);
    }
}

/// A library that loads has none.
#[inline]
pub(super) fn host<'a>(stack: &Stack<'a>) -> Result<RefMut<'a, Host<'a>>> {
    RefMut::filter_map(stack.run().host.borrow_mut(), Option::as_mut)
        .map_err(|_| error("This function is not available while a library loads"))
}

/// An error of a function of the `redis` table.
#[cold]
pub(super) fn error(text: &str) -> Error {
    Error::Reply(format!("ERR {text}").into_bytes())
}

fn set_numbers(stack: &mut Stack<'_>, numbers: &[(&str, u8)]) {
    for (name, number) in numbers {
        stack.push_number((*number).into());
        stack.set_field(name);
    }
}

fn answer(stack: &mut Stack<'_>, truth: bool) -> Result<c_int> {
    stack.push_boolean(truth);
    Ok(1)
}

fn call(stack: &mut Stack<'_>) -> Result<c_int> {
    let mut host = host(stack)?;
    let is_loading = stack.run().registry.borrow().is_some();
    match with_command(stack, |args| host.call(args, is_loading))? {
        Ok(()) => {}
        Err(CallError::Refused(text)) => return Err(Error::Reply(text.into_bytes())),
        Err(CallError::Stop(stop)) => return Err(stack.run().stop(stack, stop)),
    }
    if let Some(text) = host.reply().strip_prefix(b"-") {
        let end = memchr::memchr(b'\r', text).unwrap_or(text.len());
        return Err(Error::Reply(text[..end].to_vec()));
    }
    convert::push_reply(stack, host.reply())?;
    Ok(1)
}

/// Shows `act` the arguments as a command.
#[inline]
fn with_command<R>(stack: &Stack<'_>, act: impl FnOnce(&[&[u8]]) -> R) -> Result<R> {
    if stack.argument_count() == 0 {
        return Err(error("Please specify at least one argument for this redis lib call"));
    }
    let mut numbers: SmallVec<(usize, Digits), 4> = SmallVec::new();
    let mut args: SmallVec<&[u8], 8> = SmallVec::new();
    for argument in stack.arguments() {
        match argument {
            Value::String(text) => args.push(text),
            Value::Number(number) => {
                numbers.push((args.len(), number::as_argument(number)));
                args.push(b"");
            }
            _ => return Err(error("Lua redis lib command arguments must be strings or integers")),
        }
    }
    for (at, digits) in &numbers {
        args[*at] = digits;
    }
    Ok(act(&args))
}

fn sha1hex(stack: &mut Stack<'_>) -> Result<c_int> {
    if stack.argument_count() != 1 {
        return Err(error("wrong number of arguments"));
    }
    let text = stack.string_argument(1).unwrap_or_default();
    stack.push_string(sha1::hex(text));
    Ok(1)
}

/// `redis.error_reply` and `redis.status_reply`.
fn single_field(stack: &mut Stack<'_>, field: &str) -> Result<c_int> {
    match (stack.argument_count(), stack.argument(1)) {
        (1, Value::String(text)) if field == "err" => stack.push_wrapped(field, &error_text(text)),
        (1, Value::String(text)) => stack.push_wrapped(field, text),
        _ => stack.push_wrapped("err", b"ERR wrong number or type of arguments"),
    }
    Ok(1)
}

/// An error's first word is its code; a single word is a message without one.
fn error_text(given: &[u8]) -> Vec<u8> {
    let is_break = |byte: &u8| matches!(byte, b'\r' | b'\n');
    let start = given.iter().position(|byte| !is_break(byte)).unwrap_or(given.len());
    let end = given.iter().rposition(|byte| !is_break(byte)).map_or(start, |last| last + 1);
    let text = &given[start..end];
    let text = text.strip_prefix(b"-").unwrap_or(text);
    if text.contains(&b' ') { text.to_vec() } else { [b"ERR ", text].concat() }
}

fn setresp(stack: &mut Stack<'_>) -> Result<c_int> {
    if stack.argument_count() != 1 {
        return Err(error("redis.setresp() requires one argument."));
    }
    host(stack)?.resp3 = match stack.number_argument(1) {
        Ok(2.0) => false,
        Ok(3.0) => true,
        _ => return Err(error("RESP version must be 2 or 3.")),
    };
    Ok(0)
}

/// Only checks its argument: a write that replicas did not get would part them from the primary.
fn set_repl(stack: &mut Stack<'_>) -> Result<c_int> {
    if stack.argument_count() != 1 {
        return Err(error("redis.set_repl() requires two arguments."));
    }
    // What is no number is 0.
    match stack.number_argument(1).unwrap_or(0.0) {
        0.0..=3.0 => Ok(0),
        _ => Err(error(
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        )),
    }
}

/// Whether the script's user may run a command.
fn acl_check_cmd(stack: &mut Stack<'_>) -> Result<c_int> {
    let host = host(stack)?;
    let may_run = with_command(stack, |args| {
        table::resolve(args[0], args.get(1).copied()).ok().map(|spec| host.may_run(spec, args))
    })?;
    answer(stack, may_run.ok_or_else(|| error("Invalid command passed to redis.acl_check_cmd()"))?)
}

fn log(stack: &mut Stack<'_>) -> Result<c_int> {
    if stack.argument_count() < 2 {
        return Err(error("redis.log() requires two arguments or more."));
    }
    let Value::Number(level) = stack.argument(1) else {
        return Err(error("First argument must be a number (log level)."));
    };
    let level = match number::truncate(level) {
        0 | 1 => Level::DEBUG,
        2 => Level::INFO,
        3 => Level::WARN,
        _ => return Err(error("Invalid debug level.")),
    };
    let mut line = log::Line::default();
    for position in 2..=stack.argument_count() {
        if let Ok(text) = stack.string_argument(position) {
            line.add(text);
        }
    }
    line.write(level);
    Ok(0)
}
