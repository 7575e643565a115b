//! The `redis` table, and the functions of the sandbox that are written in Rust.

use super::convert;
use super::host::{Failure, Registered};
use super::library;
use super::shebang::Flags;
use super::vm::{OWN_SOURCE, Raised, Shared, error_at_caller, raised_of};
use super::{bits, fields, json, log, meter, msgpack, strings, structs};
use holdfast_proto::command::{self as table, Edition};
use holdfast_proto::sha1;
use mlua::{Error, Function, IntoLuaMulti, Lua, MultiValue, Table, Value};
use smallvec::SmallVec;
use tracing::Level;

/// What a redis.call costs of the budget, besides its reply.
const CALL_COST: u64 = 100;
/// Each argument: it is converted, hashed and maybe stored.
const ARGUMENT_COST: u64 = 20;
/// Bytes of arguments that cost one instruction. A key is hashed twice.
const ARGUMENT_BYTES_PER_INSTRUCTION: u64 = 4;
/// Reply bytes that cost one instruction.
const REPLY_BYTES_PER_INSTRUCTION: u64 = 8;
/// What an element costs that was put in order or copied (`Keys::charge`): about 0.3 µs.
const ELEMENT_COST: u64 = 30;
/// An error of ours: the binding writes a traceback for it.
const ERROR_COST: u64 = 1000;
/// Each byte of an error. They are held until the script ends, so a budget must not pay for more than it may hold.
const ERROR_BYTE_COST: u64 = 4;
/// A traceback of so many bytes is part of [`ERROR_COST`].
const USUAL_ERROR_BYTES: usize = 2048;

const REDIS_VERSION_NUM: i64 = 0x0007_0204;

/// The low bits of the state of math.random after seeding, as in `srand48`.
const RANDOM_START: u64 = 0x330e;
/// The generator's range as Redis uses it (`REDIS_LRAND48_MAX`).
const RANDOM_MAX: u64 = i32::MAX as u64;

/// Puts the functions that the prelude asks for into `raw`.
pub(super) fn install(lua: &Lua, raw: &Table, shared: &Shared) -> mlua::Result<()> {
    let charged = shared.clone();
    raw.set("caught", lua.create_function(move |lua, args| caught(lua, &charged, args))?)?;
    raw.set("protect", lua.create_function(|lua, table: Table| meter::protect(lua, &table))?)?;
    raw.set("random", random(lua, shared)?)?;
    raw.set("randomseed", randomseed(lua, shared)?)?;
    let clock = shared.clone();
    let seconds = move |_: &Lua, ()| Ok(clock.meter.used() as f64 / 1e8);
    raw.set("clock", lua.create_function(seconds)?)?;
    raw.set("strings", strings::library(lua, shared)?)?;
    let libraries = lua.create_table()?;
    libraries.set("bit", bits::library(lua)?)?;
    libraries.set("cjson", json::library(lua, shared, &shared.json)?)?;
    libraries.set("cmsgpack", msgpack::library(lua, shared)?)?;
    libraries.set("struct", structs::library(lua, shared)?)?;
    raw.set("libraries", libraries)
}

/// The Lua value of an error that was raised in Rust; `table`: error replies stay tables.
fn caught(lua: &Lua, shared: &Shared, (error, as_table): (Value, bool)) -> mlua::Result<Value> {
    let Value::Error(error) = error else { return Ok(error) };
    let bytes = shared.count_error(&error);
    let beyond = bytes.saturating_sub(USUAL_ERROR_BYTES) as u64;
    shared.charge(ERROR_COST + ERROR_BYTE_COST * beyond)?;
    match raised_of(&error) {
        Raised::Reply(text) if as_table => convert::error_table(lua, &text),
        Raised::Reply(text) | Raised::Text(text) => Ok(Value::String(lua.create_string(text)?)),
        Raised::Stopped => Ok(Value::String(lua.create_string("script stopped")?)),
    }
}

fn random(lua: &Lua, shared: &Shared) -> mlua::Result<Function> {
    let shared = shared.clone();
    lua.create_function(move |lua, bounds: MultiValue| {
        let drawn = {
            let mut host = shared.host();
            host.random =
                host.random.wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & 0xffff_ffff_ffff;
            (host.random >> 17) % RANDOM_MAX
        };
        let unit = drawn as f64 / RANDOM_MAX as f64;
        let bound = |position| integer_arg(lua, &bounds, position, "random");
        match bounds.len() {
            0 => Ok(unit),
            1 => {
                let upper = bound(1)?;
                if upper < 1 {
                    return Err(bad_argument(lua, 1, "random", "interval is empty"));
                }
                Ok((unit * upper as f64).floor() + 1.0)
            }
            2 => {
                let (lower, upper) = (bound(1)?, bound(2)?);
                if lower > upper {
                    return Err(bad_argument(lua, 2, "random", "interval is empty"));
                }
                Ok((unit * (upper.wrapping_sub(lower).wrapping_add(1)) as f64).floor()
                    + lower as f64)
            }
            _ => Err(error_at_caller(lua, "wrong number of arguments")),
        }
    })
}

/// The state of math.random after seeding it.
pub(super) fn random_state(seed: u32) -> u64 {
    u64::from(seed) << 16 | RANDOM_START
}

fn randomseed(lua: &Lua, shared: &Shared) -> mlua::Result<Function> {
    let shared = shared.clone();
    lua.create_function(move |lua, args: MultiValue| {
        let seed = integer_arg(lua, &args, 1, "randomseed")?;
        shared.host().random = random_state(seed as u32);
        Ok(())
    })
}

// ---- arguments -----------------------------------------------------------------------------------

/// `luaL_argerror`.
pub(super) fn bad_argument(lua: &Lua, position: usize, function: &str, problem: &str) -> Error {
    error_at_caller(lua, format!("bad argument #{position} to '{function}' ({problem})"))
}

/// `luaL_typerror`: argument `position`, from 1, should have been something else.
pub(super) fn wrong_type(
    lua: &Lua,
    args: &MultiValue,
    position: usize,
    function: &str,
    expected: &str,
) -> Error {
    let found = args.get(position - 1).map_or("no value", type_name);
    bad_argument(lua, position, function, &format!("{expected} expected, got {found}"))
}

/// The arguments as a slice can be matched.
fn items(args: &MultiValue) -> SmallVec<&Value, 4> {
    args.iter().collect()
}

/// What `type` answers.
pub(super) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) | Value::Error(_) => "userdata",
        other => other.type_name(),
    }
}

/// A number, or a string that holds one.
pub(super) fn number_arg(
    lua: &Lua,
    args: &MultiValue,
    position: usize,
    function: &str,
) -> mlua::Result<f64> {
    let number = match args.get(position - 1) {
        Some(Value::Number(number)) => Some(*number),
        Some(Value::Integer(number)) => Some(*number as f64),
        Some(text @ Value::String(_)) => lua.coerce_number(text.clone())?,
        _ => None,
    };
    number.ok_or_else(|| wrong_type(lua, args, position, function, "number"))
}

/// A number cut to an integer (`luaL_checkinteger`).
pub(super) fn integer_arg(
    lua: &Lua,
    args: &MultiValue,
    position: usize,
    function: &str,
) -> mlua::Result<i64> {
    Ok(convert::truncate(number_arg(lua, args, position, function)?))
}

/// A string; numbers are converted as Lua does.
pub(super) fn string_arg(
    lua: &Lua,
    args: &MultiValue,
    position: usize,
    function: &str,
) -> mlua::Result<mlua::LuaString> {
    let text = match args.get(position - 1) {
        Some(Value::String(text)) => Some(text.clone()),
        Some(number @ (Value::Integer(_) | Value::Number(_))) => {
            lua.coerce_string(number.clone())?
        }
        _ => None,
    };
    text.ok_or_else(|| wrong_type(lua, args, position, function, "string"))
}

// ---- redis ---------------------------------------------------------------------------------------

/// An error of a function of the `redis` table.
fn reply_error(text: &str) -> Error {
    Raised::Reply(format!("ERR {text}").into_bytes()).into()
}

/// The `redis` table of scripts.
pub(super) fn redis_table(lua: &Lua, shared: &Shared) -> mlua::Result<Table> {
    let redis = lua.create_table()?;
    let host = shared.clone();
    redis.set("call", lua.create_function(move |lua, args| call(lua, &host, &args, true))?)?;
    let host = shared.clone();
    redis.set("pcall", lua.create_function(move |lua, args| call(lua, &host, &args, false))?)?;
    redis.set("sha1hex", paid_by_length(lua, shared, sha1hex)?)?;
    for (name, field) in [("error_reply", "err"), ("status_reply", "ok")] {
        let reply = move |lua: &Lua, args| single_field(lua, &args, field);
        redis.set(name, paid_by_length(lua, shared, reply)?)?;
    }
    redis.set("setresp", setresp(lua, shared)?)?;
    redis.set("set_repl", lua.create_function(set_repl)?)?;
    redis.set("replicate_commands", lua.create_function(|_, _: MultiValue| Ok(true))?)?;
    redis.set("breakpoint", lua.create_function(|_, _: MultiValue| Ok(false))?)?;
    redis.set("debug", lua.create_function(|_, _: MultiValue| Ok(()))?)?;
    let host = shared.clone();
    let check = move |_: &Lua, args: MultiValue| acl_check_cmd(&host, &args);
    redis.set("acl_check_cmd", paid_by_length(lua, shared, check)?)?;
    add_common(lua, shared, &redis)?;
    for (name, value) in
        [("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)]
    {
        redis.set(name, value)?;
    }
    Ok(redis)
}

/// A function that reads all of its arguments, which costs as much as to give them to a command.
fn paid_by_length<R: IntoLuaMulti>(
    lua: &Lua,
    shared: &Shared,
    function: impl Fn(&Lua, MultiValue) -> mlua::Result<R> + Send + 'static,
) -> mlua::Result<Function> {
    let shared = shared.clone();
    lua.create_function(move |lua, args: MultiValue| {
        let texts = args.iter().filter_map(Value::as_string);
        let bytes: u64 = texts.map(|text| text.as_bytes().len() as u64).sum();
        let cost = ARGUMENT_COST * args.len() as u64 + bytes / ARGUMENT_BYTES_PER_INSTRUCTION;
        shared.charge(CALL_COST + cost)?;
        function(lua, args)
    })
}

/// The `redis` table while a library loads.
pub(super) fn redis_table_of_load(lua: &Lua, shared: &Shared) -> mlua::Result<Table> {
    let redis = lua.create_table()?;
    let host = shared.clone();
    let register = move |_: &Lua, args: MultiValue| register_function(&host, &args);
    redis.set("register_function", lua.create_function(register)?)?;
    add_common(lua, shared, &redis)?;
    // As in Redis, a name that is not there is an error.
    let missing =
        lua.create_function(move |lua, (_, name): (Value, Value)| -> mlua::Result<()> {
            let name = lua.coerce_string(name)?.map_or_default(|name| {
                let name = name.as_bytes();
                String::from_utf8_lossy(&name[..name.len().min(16 << 10)]).into_owned()
            });
            let text = format!("Script attempted to access nonexistent global variable '{name}'");
            Err(error_at_caller(lua, text))
        })?;
    let meta = lua.create_table()?;
    meta.set("__index", missing)?;
    meter::protect(lua, &meta)?;
    redis.set_metatable(Some(meta))?;
    Ok(redis)
}

/// `redis.register_function(name, callback)` or with a table of named arguments.
fn register_function(shared: &Shared, args: &MultiValue) -> mlua::Result<()> {
    const TOO_LATE: &str = "redis.register_function can only be called on FUNCTION LOAD command";
    // Only then could errors be caught, and long arguments be copied again and again.
    if shared.host().registering.is_none() {
        return Err(reply_error(TOO_LATE));
    }
    shared.charge(CALL_COST)?;
    let (about, callback) = match items(args)[..] {
        [Value::Table(named)] => named_registration(shared, named)?,
        [_] => {
            return Err(reply_error(
                "calling redis.register_function with a single argument is only applicable to Lua \
                 table (representing named arguments).",
            ));
        }
        [name, callback] => {
            let Value::String(name) = name else {
                let text = "first argument to redis.register_function must be a string";
                return Err(reply_error(text));
            };
            let Value::Function(callback) = callback else {
                let text = "second argument to redis.register_function must be a function";
                return Err(reply_error(text));
            };
            let name = name.as_bytes().to_vec();
            let about = library::Function { name, flags: Flags::default(), description: None };
            (about, callback.clone())
        }
        _ => {
            let text = "wrong number of arguments to redis.register_function";
            return Err(reply_error(text));
        }
    };
    let word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    if about.name.is_empty() || !about.name.iter().all(word) {
        return Err(reply_error(
            "Library names can only contain letters, numbers, or underscores(_) and must be at \
             least one character long",
        ));
    }
    let mut host = shared.host();
    if let Some(room) = &mut host.registering_room {
        *room = room.checked_sub(about.len_bytes()).ok_or_else(|| {
            reply_error("The names and descriptions of the library's functions are too long")
        })?;
    }
    let Some(registered) = &mut host.registering else { return Err(reply_error(TOO_LATE)) };
    if !registered.names.insert(about.name.to_ascii_lowercase()) {
        return Err(reply_error("Function already exists in the library"));
    }
    registered.functions.push(Registered { about, callback });
    Ok(())
}

fn named_registration(
    shared: &Shared,
    named: &Table,
) -> mlua::Result<(library::Function, Function)> {
    let (mut name, mut callback, mut description) = (None, None, None);
    let mut flags = Flags::default();
    fields::each(named, |key, value| {
        let key = match key {
            Value::String(key) => key,
            Value::Integer(_) | Value::Number(_) => {
                let text = "unknown argument given to redis.register_function";
                return Err(reply_error(text));
            }
            _ => {
                let text = "named argument key given to redis.register_function is not a string";
                return Err(reply_error(text));
            }
        };
        match (&*key.as_bytes(), value) {
            (b"function_name", Value::String(value)) => name = Some(value.as_bytes().to_vec()),
            (b"function_name", value @ (Value::Integer(_) | Value::Number(_))) => {
                name = Some(lua_number_text(&value).into_bytes());
            }
            (b"function_name", _) => {
                return Err(reply_error(
                    "function_name argument given to redis.register_function must be a string",
                ));
            }
            (b"description", Value::String(value)) => {
                description = Some(value.as_bytes().to_vec());
            }
            (b"description", _) => {
                return Err(reply_error(
                    "description argument given to redis.register_function must be a string",
                ));
            }
            (b"callback", Value::Function(value)) => callback = Some(value),
            (b"callback", _) => {
                return Err(reply_error(
                    "callback argument given to redis.register_function must be a function",
                ));
            }
            (b"flags", Value::Table(list)) => {
                for flag in list.sequence_values::<Value>() {
                    shared.charge(ARGUMENT_COST)?;
                    let flag = match flag? {
                        Value::String(flag) => Flags::named(&flag.as_bytes()),
                        _ => None,
                    };
                    flags = flags.with(flag.ok_or_else(|| reply_error("unknown flag given"))?);
                }
            }
            (b"flags", _) => {
                return Err(reply_error(
                    "flags argument to redis.register_function must be a table representing \
                     function flags",
                ));
            }
            _ => {
                let text = "unknown argument given to redis.register_function";
                return Err(reply_error(text));
            }
        }
        Ok(())
    })?;
    let name = name
        .ok_or_else(|| reply_error("redis.register_function must get a function name argument"))?;
    let callback = callback
        .ok_or_else(|| reply_error("redis.register_function must get a callback argument"))?;
    Ok((library::Function { name, flags, description }, callback))
}

/// What is there while a library loads, too.
fn add_common(lua: &Lua, shared: &Shared, redis: &Table) -> mlua::Result<()> {
    redis.set("log", paid_by_length(lua, shared, log)?)?;
    for (name, value) in
        [("LOG_DEBUG", 0), ("LOG_VERBOSE", 1), ("LOG_NOTICE", 2), ("LOG_WARNING", 3)]
    {
        redis.set(name, value)?;
    }
    redis.set("REDIS_VERSION", Edition::default().redis_version())?;
    redis.set("REDIS_VERSION_NUM", REDIS_VERSION_NUM)
}

/// redis.call and redis.pcall.
fn call(lua: &Lua, shared: &Shared, args: &MultiValue, raise: bool) -> mlua::Result<Value> {
    let failed = |text: Vec<u8>| {
        if raise { Err(Raised::Reply(text).into()) } else { convert::error_table(lua, &text) }
    };
    if args.is_empty() {
        let text = b"ERR Please specify at least one argument for this redis lib call";
        return failed(text.to_vec());
    }
    shared.meter.charge(CALL_COST + ARGUMENT_COST * args.len() as u64)?;
    let mut owned: SmallVec<Argument, 8> = SmallVec::new();
    for arg in args {
        let Some(argument) = Argument::of(arg) else {
            let text = b"ERR Lua redis lib command arguments must be strings or integers";
            return failed(text.to_vec());
        };
        owned.push(argument);
    }
    let slices: SmallVec<&[u8], 8> = owned.iter().map(Argument::bytes).collect();
    let bytes: usize = slices.iter().map(|argument| argument.len()).sum();
    shared.charge(bytes as u64 / ARGUMENT_BYTES_PER_INSTRUCTION)?;
    let mut host = shared.host();
    let result = host.call(&slices, &shared.meter);
    let reply = std::mem::take(&mut host.reply);
    let elements = host.charged as u64 * ELEMENT_COST;
    drop(host);
    shared.meter.charge(reply.len() as u64 / REPLY_BYTES_PER_INSTRUCTION + elements)?;
    let value = match (result, reply.first()) {
        (Err(text), _) => failed(text),
        (Ok(()), Some(b'-')) if raise => {
            let end = memchr::memchr(b'\r', &reply).unwrap_or(reply.len());
            failed(reply[1..end].to_vec())
        }
        (Ok(()), _) => convert::to_lua(lua, &shared.meter, &reply),
    };
    shared.host().reply = reply;
    value
}

/// An argument of redis.call.
enum Argument {
    Text(mlua::BorrowedBytes),
    Number(String),
}

impl Argument {
    /// Integers are written as such, other numbers with 17 digits.
    fn of(value: &Value) -> Option<Self> {
        Some(match value {
            Value::String(text) => Self::Text(text.as_bytes()),
            Value::Integer(number) => Self::Number(number.to_string()),
            Value::Number(number) => Self::Number(number_text(*number)),
            _ => return None,
        })
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Self::Text(text) => text,
            Self::Number(text) => text.as_bytes(),
        }
    }
}

fn number_text(number: f64) -> String {
    if number == number.trunc() && number.abs() < i64::MAX as f64 / 2.0 {
        return (number as i64).to_string();
    }
    super::number::general(number, 17)
}

fn sha1hex(_: &Lua, args: MultiValue) -> mlua::Result<String> {
    let [value] = items(&args)[..] else { return Err(reply_error("wrong number of arguments")) };
    Ok(match Argument::of(value) {
        Some(Argument::Text(text)) => sha1::hex(&text),
        Some(Argument::Number(_)) => sha1::hex(lua_number_text(value).as_bytes()),
        None => sha1::hex(b""),
    })
}

/// A number as Lua makes a string of it.
fn lua_number_text(value: &Value) -> String {
    let number = match value {
        Value::Integer(number) => *number as f64,
        Value::Number(number) => *number,
        _ => 0.0,
    };
    super::number::general(number, 14)
}

/// redis.error_reply and redis.status_reply.
fn single_field(lua: &Lua, args: &MultiValue, field: &str) -> mlua::Result<Value> {
    let [Value::String(text)] = items(args)[..] else {
        return convert::error_table(lua, b"ERR wrong number or type of arguments");
    };
    let bytes = text.as_bytes();
    let shown = if field == "err" { error_text(&bytes) } else { bytes.to_vec() };
    let table = lua.create_table_with_capacity(0, 1)?;
    table.raw_set(field, lua.create_string(shown)?)?;
    Ok(Value::Table(table))
}

/// An error's first word is its code; a single word is a message without one (`luaPushErrorBuff`).
fn error_text(given: &[u8]) -> Vec<u8> {
    let is_break = |byte: &u8| matches!(byte, b'\r' | b'\n');
    let start = given.iter().position(|byte| !is_break(byte)).unwrap_or(given.len());
    let end = given.iter().rposition(|byte| !is_break(byte)).map_or(start, |last| last + 1);
    let text = &given[start..end];
    let text = text.strip_prefix(b"-").unwrap_or(text);
    if text.contains(&b' ') { text.to_vec() } else { [b"ERR ", text].concat() }
}

fn setresp(lua: &Lua, shared: &Shared) -> mlua::Result<Function> {
    let shared = shared.clone();
    lua.create_function(move |lua, args: MultiValue| {
        if args.len() != 1 {
            return Err(reply_error("redis.setresp() requires one argument."));
        }
        let version = match number_arg(lua, &args, 1, "setresp") {
            Ok(number) if number == 2.0 || number == 3.0 => number as u8,
            _ => return Err(reply_error("RESP version must be 2 or 3.")),
        };
        shared.host().resp3 = version == 3;
        Ok(())
    })
}

/// Nothing to choose: every replica runs the script.
fn set_repl(lua: &Lua, args: MultiValue) -> mlua::Result<()> {
    if args.len() != 1 {
        return Err(reply_error("redis.set_repl() requires two arguments."));
    }
    // What is no number is 0.
    match number_arg(lua, &args, 1, "set_repl").unwrap_or(0.0) {
        flags if (0.0..=3.0).contains(&flags) => Ok(()),
        _ => Err(reply_error(
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        )),
    }
}

/// Whether the script's user may run a command.
fn acl_check_cmd(shared: &Shared, args: &MultiValue) -> mlua::Result<bool> {
    if args.is_empty() {
        let text = "Please specify at least one argument for this redis lib call";
        return Err(reply_error(text));
    }
    let arguments: Option<Vec<_>> = args.iter().map(Argument::of).collect();
    let Some(arguments) = arguments else {
        let text = "Lua redis lib command arguments must be strings or integers";
        return Err(reply_error(text));
    };
    let slices: SmallVec<&[u8], 8> = arguments.iter().map(Argument::bytes).collect();
    match table::resolve(slices[0], slices.get(1).copied()) {
        Ok(spec) => Ok(shared.host().may_run(spec, &slices, &shared.meter)),
        Err(_) => Err(reply_error("Invalid command passed to redis.acl_check_cmd()")),
    }
}

fn log(lua: &Lua, args: MultiValue) -> mlua::Result<()> {
    if args.len() < 2 {
        return Err(reply_error("redis.log() requires two arguments or more."));
    }
    let (Value::Integer(_) | Value::Number(_)) = args[0] else {
        return Err(reply_error("First argument must be a number (log level)."));
    };
    let level = integer_arg(lua, &args, 1, "log")?;
    let mut line = log::Line::default();
    for position in 2..=args.len() {
        if let Ok(text) = string_arg(lua, &args, position, "log") {
            line.add(&text.as_bytes());
        }
    }
    match level {
        0 | 1 => line.write(Level::DEBUG),
        2 => line.write(Level::INFO),
        3 => line.write(Level::WARN),
        _ => return Err(reply_error("Invalid debug level.")),
    }
    Ok(())
}

// ---- errors --------------------------------------------------------------------------------------

/// The error handler of a run: notes what was raised and where, with the host.
pub(super) fn describe(lua: &Lua, shared: &Shared) -> mlua::Result<Function> {
    let shared = shared.clone();
    lua.create_function(move |lua, error: Value| {
        let mut failure = match &error {
            Value::Error(error) => {
                shared.count_error(error);
                Failure::of(&raised_of(error))
            }
            Value::Table(table) => match table.raw_get::<Value>("err")? {
                Value::String(text) => Failure::new(text.as_bytes().to_vec()),
                _ => Failure::new("ERR unknown error"),
            },
            Value::String(text) => Failure::new([b"ERR ", &text.as_bytes()[..]].concat()),
            number @ (Value::Integer(_) | Value::Number(_)) => {
                Failure::new(format!("ERR {}", lua_number_text(number)))
            }
            Value::Nil => Failure::new("ERR nil"),
            Value::Boolean(truth) => Failure::new(format!("ERR {truth}")),
            other => Failure::new(format!("ERR {}", type_name(other))),
        };
        // The function that raised the error, or if that is not in Lua, the one that called it.
        for level in 1.. {
            let found = lua.inspect_stack(level, |debug| {
                let source = debug.source();
                let name = source.source.as_deref().unwrap_or("?").to_owned();
                (source.what == "C" || name == OWN_SOURCE, name, debug.current_line())
            });
            let Some((passed_over, name, line)) = found else { break };
            if !passed_over {
                failure.place = line.map(|line| (name, line));
                break;
            }
        }
        shared.host().failure = Some(failure);
        Ok(())
    })
}
