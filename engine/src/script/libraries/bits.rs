//! The `bit` library: LuaBitOp 1.0.2 on 32-bit numbers.

use crate::script::lua::{Result, Stack};
use std::ffi::c_int;

pub(super) fn push(stack: &mut Stack<'_>) {
    stack.push_table(0, 0);
    stack.set_function("tobit", |stack| unary(stack, |bits| bits));
    stack.set_function("bnot", |stack| unary(stack, |bits| !bits));
    stack.set_function("bswap", |stack| unary(stack, u32::swap_bytes));
    stack.set_function("lshift", |stack| shift(stack, |bits, by| bits << by));
    stack.set_function("rshift", |stack| shift(stack, |bits, by| bits >> by));
    stack.set_function("arshift", |stack| shift(stack, |bits, by| (bits as i32 >> by) as u32));
    stack.set_function("rol", |stack| shift(stack, u32::rotate_left));
    stack.set_function("ror", |stack| shift(stack, u32::rotate_right));
    stack.set_function("band", |stack| fold(stack, |a, b| a & b));
    stack.set_function("bor", |stack| fold(stack, |a, b| a | b));
    stack.set_function("bxor", |stack| fold(stack, |a, b| a ^ b));
    stack.set_function("tohex", tohex);
}

fn unary(stack: &mut Stack<'_>, compute: impl Fn(u32) -> u32) -> Result<c_int> {
    let result = compute(bits(stack, 1)?);
    stack.push_number(f64::from(result as i32));
    Ok(1)
}

fn shift(stack: &mut Stack<'_>, compute: impl Fn(u32, u32) -> u32) -> Result<c_int> {
    let result = compute(bits(stack, 1)?, bits(stack, 2)? & 31);
    stack.push_number(f64::from(result as i32));
    Ok(1)
}

fn fold(stack: &mut Stack<'_>, combine: impl Fn(u32, u32) -> u32) -> Result<c_int> {
    let mut result = bits(stack, 1)?;
    for position in (2..=stack.argument_count()).rev() {
        result = combine(result, bits(stack, position)?);
    }
    stack.push_number(f64::from(result as i32));
    Ok(1)
}

fn tohex(stack: &mut Stack<'_>) -> Result<c_int> {
    let value = bits(stack, 1)?;
    let digits = if stack.argument_count() < 2 { 8 } else { bits(stack, 2)? as i32 };
    let text = if digits < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    stack.push_string(&text[8 - digits.unsigned_abs().min(8) as usize..]);
    Ok(1)
}

/// The low 32 bits of an argument, rounded to the nearest integer.
fn bits(stack: &Stack<'_>, position: c_int) -> Result<u32> {
    /// 2^52 + 2^51: adding it moves the integer part into the low bits.
    const MAGIC: f64 = 6_755_399_441_055_744.0;
    Ok((stack.number_argument(position)? + MAGIC).to_bits() as u32)
}
