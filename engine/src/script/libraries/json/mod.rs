//! The `cjson` library: JSON as lua-cjson 2.1.0 writes and reads it, its limits and texts included.

mod decode;
mod encode;

use super::quoted;
use crate::script::lua::{Error, Result, Stack, Value};
use std::ffi::c_int;
use std::ops::RangeInclusive;

/// Deepest nesting that any setting allows: values are written and read recursively.
const DEPTH_CAP: i32 = 1000;

/// The settings of one `cjson` table. As in Redis, they outlast the script that made them.
#[derive(Clone, Copy, Debug)]
struct Config {
    sparse_convert: bool,
    sparse_ratio: i32,
    sparse_safe: i32,
    encode_depth_max: i32,
    decode_depth_max: i32,
    keep_buffer: bool,
    digits: i32,
    encode_invalid_numbers: InvalidNumbers,
    decode_invalid_numbers: bool,
}

/// What becomes of NaN and the infinities.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InvalidNumbers {
    Refused,
    Written,
    Null,
}

const DEFAULT: Config = Config {
    sparse_convert: false,
    sparse_ratio: 2,
    sparse_safe: 10,
    encode_depth_max: 1000,
    decode_depth_max: 1000,
    keep_buffer: true,
    digits: 14,
    encode_invalid_numbers: InvalidNumbers::Refused,
    decode_invalid_numbers: true,
};

pub(super) fn push(stack: &mut Stack<'_>) {
    stack.push_closures(DEFAULT, |stack, config| {
        stack.set_closure("encode", config, encode::encode);
        stack.set_closure("decode", config, decode::decode);
        stack.set_closure("encode_sparse_array", config, |stack, config| {
            at_most(stack, 3)?;
            flag(stack, &mut config.sparse_convert)?;
            integer(stack, 2, &mut config.sparse_ratio, 0..=i32::MAX)?;
            integer(stack, 3, &mut config.sparse_safe, 0..=i32::MAX).and(Ok(3))
        });
        stack.set_closure("encode_max_depth", config, |stack, config| {
            at_most(stack, 1)?;
            integer(stack, 1, &mut config.encode_depth_max, 1..=i32::MAX)
        });
        stack.set_closure("decode_max_depth", config, |stack, config| {
            at_most(stack, 1)?;
            integer(stack, 1, &mut config.decode_depth_max, 1..=i32::MAX)
        });
        stack.set_closure("encode_number_precision", config, |stack, config| {
            at_most(stack, 1)?;
            integer(stack, 1, &mut config.digits, 1..=14)
        });
        stack.set_closure("encode_keep_buffer", config, |stack, config| {
            at_most(stack, 1)?;
            flag(stack, &mut config.keep_buffer)
        });
        stack.set_closure("decode_invalid_numbers", config, |stack, config| {
            at_most(stack, 1)?;
            flag(stack, &mut config.decode_invalid_numbers)
        });
        stack.set_closure("encode_invalid_numbers", config, encode_invalid_numbers);
    });
    stack.set_function("new", |stack| {
        push(stack);
        Ok(1)
    });
    stack.push_null();
    stack.set_field("null");
    for (name, text) in [("_NAME", "cjson"), ("_VERSION", "2.1.0")] {
        stack.push_string(text);
        stack.set_field(name);
    }
}

fn encode_invalid_numbers(stack: &mut Stack<'_>, config: &mut Config) -> Result<c_int> {
    at_most(stack, 1)?;
    let setting = &mut config.encode_invalid_numbers;
    *setting = match stack.argument(1) {
        Value::String(b"null") => InvalidNumbers::Null,
        _ => match switch(stack)? {
            Some(true) => InvalidNumbers::Written,
            Some(false) => InvalidNumbers::Refused,
            None => *setting,
        },
    };
    match *setting {
        InvalidNumbers::Null => stack.push_string("null"),
        other => stack.push_boolean(other == InvalidNumbers::Written),
    }
    Ok(1)
}

fn at_most(stack: &Stack<'_>, count: c_int) -> Result<()> {
    let fits = stack.argument_count() <= count;
    if fits { Ok(()) } else { Err(Error::argument(count + 1, "found too many arguments")) }
}

/// Changes a setting if the first argument says so, and pushes it.
fn flag(stack: &mut Stack<'_>, setting: &mut bool) -> Result<c_int> {
    *setting = switch(stack)?.unwrap_or(*setting);
    stack.push_boolean(*setting);
    Ok(1)
}

fn switch(stack: &mut Stack<'_>) -> Result<Option<bool>> {
    match stack.argument(1) {
        Value::Absent | Value::Nil => Ok(None),
        Value::Boolean(is_on) => Ok(Some(is_on)),
        _ => match stack.string_argument(1)? {
            b"off" => Ok(Some(false)),
            b"on" => Ok(Some(true)),
            other => Err(Error::argument(1, format!("invalid option '{}'", quoted(other)))),
        },
    }
}

/// Changes a setting if the argument at `position` says so, and pushes it.
fn integer(
    stack: &mut Stack<'_>,
    position: c_int,
    setting: &mut i32,
    range: RangeInclusive<i32>,
) -> Result<c_int> {
    if let Some(value) = stack.optional_integer(position)? {
        *setting = i32::try_from(value).ok().filter(|it| range.contains(it)).ok_or_else(|| {
            Error::argument(
                1,
                format!("expected integer between {} and {}", range.start(), range.end()),
            )
        })?;
    }
    stack.push_number((*setting).into());
    Ok(1)
}
