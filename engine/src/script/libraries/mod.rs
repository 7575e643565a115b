//! What scripts see: Lua's harmless libraries, those that Redis adds, and globals that no script can change.

mod base;
mod bits;
mod json;
mod log;
mod msgpack;
mod redis;
pub(super) mod register;
mod structs;

use super::lua::{Error, Reference, Result, Stack, Value};
pub(super) use base::Random;
use holdfast_proto::command::Edition;
use std::ffi::c_int;

/// Of Lua's base library. They reach files, the process, finalizers or the globals of other functions.
const REMOVED: [&str; 6] = ["dofile", "getfenv", "loadfile", "newproxy", "print", "setfenv"];
/// A name is quoted in an error up to this length.
const QUOTED_BYTES_MAX: usize = 16 << 10;

/// The tables of an interpreter that change between runs.
pub(super) struct Sandbox {
    /// The globals of libraries. It is empty, and its metatable says what is seen through it.
    library_globals: Reference,
    library_metatable: Reference,
    /// What a library sees while it loads: only `redis`, with few functions.
    loading_globals: Reference,
}

/// Turns the globals of a new interpreter into the sandbox.
pub(super) fn open(stack: &mut Stack<'_>) -> Sandbox {
    stack.push_globals();
    for name in REMOVED {
        stack.push_nil();
        stack.set_field(name);
    }
    base::replace_functions(stack);
    let added = [
        ("bit", bits::push as fn(&mut Stack<'_>)),
        ("cjson", json::push),
        ("cmsgpack", msgpack::push),
        ("os", base::push_os),
        ("redis", redis::push),
        ("struct", structs::push),
    ];
    for (name, push) in added {
        push(stack);
        stack.protect();
        stack.set_field(name);
    }
    for name in ["coroutine", "math", "string", "table"] {
        stack.get_field(name);
        stack.protect();
        stack.pop(1);
    }
    stack.push_string_metatable();
    stack.protect();
    stack.pop(1);
    seal(stack);

    stack.push_table(0, 1);
    register::push_redis(stack);
    seal(stack);
    stack.set_field("redis");
    seal(stack);
    let loading_globals = stack.keep();

    stack.push_table(0, 0);
    stack.push_table(0, 1);
    stack.protect();
    stack.push_copy(-1);
    let library_metatable = stack.keep();
    stack.set_metatable();
    stack.protect();
    Sandbox { library_globals: stack.keep(), library_metatable, loading_globals }
}

impl Sandbox {
    pub(super) fn push_library_globals(&self, stack: &mut Stack<'_>) {
        stack.push_kept(&self.library_globals);
    }

    /// Chooses what libraries see.
    pub(super) fn set_loading(&self, stack: &mut Stack<'_>, is_loading: bool) {
        stack.push_kept(&self.library_metatable);
        if is_loading {
            stack.push_kept(&self.loading_globals)
        } else {
            stack.push_globals()
        }
        stack.set_field("__index");
        stack.pop(1);
    }

    /// Makes both `redis` tables say what `INFO` says. Valkey has them under the name `server` too.
    pub(super) fn describe(&self, stack: &mut Stack<'_>, edition: Edition) {
        stack.push_globals();
        stack.push_kept(&self.loading_globals);
        for _ in 0..2 {
            stack.get_field("redis");
            redis::set_versions(stack, edition);
            if edition != Edition::Valkey {
                stack.pop(1);
                stack.push_nil();
            }
            stack.set_field("server");
            stack.pop(1);
        }
    }
}

/// Protects the table on top, and makes it an error to ask it for what it lacks.
fn seal(stack: &mut Stack<'_>) {
    stack.push_table(0, 1);
    stack.set_function("__index", missing);
    stack.protect();
    stack.set_metatable();
    stack.protect();
}

fn missing(stack: &mut Stack<'_>) -> Result<c_int> {
    if !matches!(stack.argument(2), Value::String(_) | Value::Number(_)) {
        return Err(Error::message(
            "Second argument to luaProtectedTableError must be a string or number",
        ));
    }
    let name = quoted(stack.string_argument(2)?);
    Err(Error::Message(format!("Script attempted to access nonexistent global variable '{name}'")))
}

fn quoted(text: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(&text[..text.len().min(QUOTED_BYTES_MAX)])
}
