//! `redis.register_function`, by which a library names its functions while it loads.

use super::redis::{add_log, error};
use crate::script::library::Function;
use crate::script::lua::{Reference, Result, Stack, Value};
use crate::script::number;
use crate::script::shebang::Flags;
use std::collections::BTreeSet;
use std::ffi::c_int;

/// Of names and descriptions of functions, beyond the length of their library.
const GENERATED_BYTES_MAX: usize = 64 * 1024;

/// What a library has registered so far.
pub(crate) struct Registry {
    pub(crate) functions: Vec<Registered>,
    /// In lower case.
    names: BTreeSet<Vec<u8>>,
    /// Of names and descriptions that it may still register.
    bytes_left: usize,
}

pub(crate) struct Registered {
    pub(crate) about: Function,
    pub(crate) callback: Reference,
}

impl Registry {
    /// For a library of this length.
    pub(crate) fn new(source_len: usize) -> Self {
        let bytes_left = source_len + GENERATED_BYTES_MAX;
        Self { functions: Vec::new(), names: BTreeSet::new(), bytes_left }
    }
}

/// The `redis` table of a library that loads.
pub(super) fn push_redis(stack: &mut Stack<'_>) {
    stack.push_table(0, 0);
    stack.set_function("register_function", register_function);
    add_log(stack);
}

/// Takes a name and a callback, or a table of named arguments.
fn register_function(stack: &mut Stack<'_>) -> Result<c_int> {
    let mut registry = stack.run().registry.borrow_mut();
    let registry = registry.as_mut().ok_or_else(|| {
        error("redis.register_function can only be called on FUNCTION LOAD command")
    })?;
    // The callback is on top afterwards.
    let about = match (stack.argument_count(), stack.argument(1), stack.argument(2)) {
        (1, Value::Table, _) => named_arguments(stack)?,
        (1, ..) => {
            return Err(error(
                "calling redis.register_function with a single argument is only applicable to Lua \
                 table (representing named arguments).",
            ));
        }
        (2, Value::String(name), Value::Function) => {
            stack.push_copy(2);
            Function { name: name.to_vec(), flags: Flags::default(), description: None }
        }
        (2, Value::String(_), _) => {
            return Err(error("second argument to redis.register_function must be a function"));
        }
        (2, ..) => return Err(error("first argument to redis.register_function must be a string")),
        _ => return Err(error("wrong number of arguments to redis.register_function")),
    };
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    if about.name.is_empty() || !about.name.iter().all(is_word) {
        return Err(error(
            "Library names can only contain letters, numbers, or underscores(_) and must be at \
             least one character long",
        ));
    }
    registry.bytes_left =
        (registry.bytes_left.checked_sub(about.len_bytes())).ok_or_else(|| {
            error("The names and descriptions of the library's functions are too long")
        })?;
    if !registry.names.insert(about.name.to_ascii_lowercase()) {
        return Err(error("Function already exists in the library"));
    }
    registry.functions.push(Registered { about, callback: stack.keep() });
    Ok(0)
}

/// Reads the table on top, and pushes its callback.
fn named_arguments(stack: &mut Stack<'_>) -> Result<Function> {
    let (mut name, mut description, mut flags) = (None, None, Flags::default());
    let must_be = |name: &str, kind: &str| {
        Err(error(&format!("{name} argument given to redis.register_function must be a {kind}")))
    };
    stack.each_field(|stack| {
        match (stack.value(-2), stack.value(-1)) {
            (Value::String(b"function_name"), Value::String(text)) => name = Some(text.to_vec()),
            (Value::String(b"function_name"), Value::Number(number)) => {
                name = Some(number::general(number, number::LUA_DIGITS).to_vec());
            }
            (Value::String(b"function_name"), _) => return must_be("function_name", "string"),
            (Value::String(b"description"), Value::String(text)) => {
                description = Some(text.to_vec())
            }
            (Value::String(b"description"), _) => return must_be("description", "string"),
            (Value::String(b"callback"), Value::Function) => {}
            (Value::String(b"callback"), _) => return must_be("callback", "function"),
            (Value::String(b"flags"), Value::Table) => flags = read_flags(stack)?,
            (Value::String(b"flags"), _) => {
                return Err(error(
                    "flags argument to redis.register_function must be a table representing \
                     function flags",
                ));
            }
            (Value::String(_) | Value::Number(_), _) => {
                return Err(error("unknown argument given to redis.register_function"));
            }
            _ => {
                return Err(error(
                    "named argument key given to redis.register_function is not a string",
                ));
            }
        }
        Ok(true)
    })?;
    let name =
        name.ok_or_else(|| error("redis.register_function must get a function name argument"))?;
    if stack.get_field("callback") != Value::Function {
        return Err(error("redis.register_function must get a callback argument"));
    }
    Ok(Function { name, flags, description })
}

/// Of the list on top.
fn read_flags(stack: &mut Stack<'_>) -> Result<Flags> {
    let mut flags = Flags::default();
    for index in 1.. {
        stack.get_element(-1, index);
        let flag = match stack.value(-1) {
            Value::Nil => break,
            Value::String(name) => Flags::named(name),
            _ => None,
        };
        flags = flags.with(flag.ok_or_else(|| error("unknown flag given"))?);
        stack.pop(1);
    }
    stack.pop(1);
    Ok(flags)
}
