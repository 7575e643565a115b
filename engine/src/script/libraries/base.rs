//! The functions of Lua's own libraries that are different in Redis.

use crate::script::lua::{Error, Result, Stack, Value};
use std::ffi::c_int;
use std::sync::LazyLock;
use std::time::Instant;

/// The range of the generator as Redis uses it.
const RANDOM_MAX: u64 = i32::MAX as u64;

/// In the globals on top.
pub(super) fn replace_functions(stack: &mut Stack<'_>) {
    stack.set_function("pcall", pcall);
    stack.get_field("math");
    stack.set_function("random", random);
    stack.set_function("randomseed", |stack| {
        let seed = stack.integer_argument(1)? as u32;
        super::redis::host(stack)?.random().seed(seed);
        Ok(0)
    });
    stack.pop(1);
}

/// Only `os.clock`, of which only differences mean anything.
pub(super) fn push_os(stack: &mut Stack<'_>) {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    stack.push_table(0, 1);
    stack.set_function("clock", |stack| {
        stack.push_number(START.elapsed().as_secs_f64());
        Ok(1)
    });
}

/// An error reply arrives as its text.
fn pcall(stack: &mut Stack<'_>) -> Result<c_int> {
    if stack.argument_count() == 0 {
        return Err(Error::argument(1, "value expected"));
    }
    // SAFETY: no argument is looked at.
    let is_ok = unsafe { stack.call_arguments() };
    if !is_ok && stack.value(-1) == Value::Table {
        let has_text = matches!(stack.get_field("err"), Value::String(_) | Value::Number(_));
        if has_text {
            stack.insert(1);
        }
        stack.pop(1);
    }
    stack.reserve(1);
    stack.push_boolean(is_ok);
    stack.insert(1);
    Ok(stack.top())
}

fn random(stack: &mut Stack<'_>) -> Result<c_int> {
    let drawn = u64::from(super::redis::host(stack)?.random().next()) % RANDOM_MAX;
    let unit = drawn as f64 / RANDOM_MAX as f64;
    let (lower, upper) = match stack.argument_count() {
        0 => {
            stack.push_number(unit);
            return Ok(1);
        }
        1 => (1, stack.integer_argument(1)?),
        2 => (stack.integer_argument(1)?, stack.integer_argument(2)?),
        _ => return Err(Error::message("wrong number of arguments")),
    };
    if lower > upper {
        return Err(Error::argument(stack.argument_count(), "interval is empty"));
    }
    let count = upper.wrapping_sub(lower).wrapping_add(1);
    stack.push_number((unit * count as f64).floor() + lower as f64);
    Ok(1)
}

/// The sequence of `math.random`: that of `lrand48`, as in Redis.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u32) -> Self {
        Self(u64::from(seed) << 16 | 0x330e)
    }

    fn seed(&mut self, seed: u32) {
        *self = Self::new(seed);
    }

    fn next(&mut self) -> u32 {
        self.0 = self.0.wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) & 0xffff_ffff_ffff;
        (self.0 >> 17) as u32
    }
}
