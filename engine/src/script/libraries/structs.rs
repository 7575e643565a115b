//! The `struct` library: packs values into bytes by a format, after Roberto Ierusalimschy's
//! struct 0.2 as Redis bundles it.

use crate::script::lua::{Error, Result, Stack, Value};
use crate::script::number;
use std::ffi::c_int;

/// Widest integer, bytes.
const INTEGER_MAX: usize = 32;
/// Alignment that `!` alone stands for: that of a double.
const NATIVE_ALIGN: usize = 8;

pub(super) fn push(stack: &mut Stack<'_>) {
    stack.push_table(0, 3);
    stack.set_function("pack", pack);
    stack.set_function("unpack", unpack);
    stack.set_function("size", size);
}

/// Reads a format. It ends at its first zero byte, as a C string does.
struct Format<'a> {
    rest: &'a [u8],
    big_endian: bool,
    align: usize,
}

impl<'a> Format<'a> {
    fn new(text: &'a [u8]) -> Self {
        let end = memchr::memchr(0, text).unwrap_or(text.len());
        Self { rest: &text[..end], big_endian: false, align: 1 }
    }

    /// The next option and the size of its value; 0 where it has none of its own.
    fn next(&mut self) -> Result<Option<(u8, usize)>> {
        let Some((&option, rest)) = self.rest.split_first() else { return Ok(None) };
        self.rest = rest;
        let size = match option {
            b'B' | b'b' | b'x' => 1,
            b'H' | b'h' => 2,
            b'L' | b'l' | b'T' | b'd' => 8,
            b'f' => 4,
            b'c' => self.number(1)?,
            b'i' | b'I' => {
                let size = self.number(4)?;
                if size > INTEGER_MAX {
                    let text =
                        format!("integral size {size} is larger than limit of {INTEGER_MAX}");
                    return Err(Error::message(text));
                }
                size
            }
            _ => 0,
        };
        Ok(Some((option, size)))
    }

    fn number(&mut self, default: usize) -> Result<usize> {
        let digits = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        if digits == 0 {
            return Ok(default);
        }
        let (number, rest) = self.rest.split_at(digits);
        self.rest = rest;
        let number = std::str::from_utf8(number).ok().and_then(|text| text.parse::<i32>().ok());
        let number = number.and_then(|number| usize::try_from(number).ok());
        number.ok_or_else(|| Error::message("integral size overflow"))
    }

    /// Bytes that align a value of this size at `position`.
    fn padding(&self, position: usize, option: u8, size: usize) -> usize {
        if size == 0 || option == b'c' {
            return 0;
        }
        let size = size.min(self.align);
        size.wrapping_sub(position & size.wrapping_sub(1)) & size.wrapping_sub(1)
    }

    fn control(&mut self, option: u8) -> Result<()> {
        match option {
            b' ' => {}
            b'>' => self.big_endian = true,
            b'<' => self.big_endian = false,
            b'!' => {
                let align = self.number(NATIVE_ALIGN)?;
                if !align.is_power_of_two() {
                    let text = format!("alignment {align} is not a power of 2");
                    return Err(Error::message(text));
                }
                self.align = align;
            }
            other => {
                let problem = format!("invalid format option '{}'", char::from(other));
                return Err(Error::argument(1, problem));
            }
        }
        Ok(())
    }

    /// Little-endian bytes in the order asked for.
    fn ordered(&self, bytes: &mut [u8]) {
        if self.big_endian {
            bytes.reverse();
        }
    }
}

fn pack(stack: &mut Stack<'_>) -> Result<c_int> {
    let mut format = Format::new(stack.string_argument(1)?);
    let mut out = Vec::new();
    let mut position = 2;
    while let Some((option, size)) = format.next()? {
        let padding = format.padding(out.len(), option, size);
        out.resize(out.len() + padding, 0);
        if out.len() > stack.run().memory_max {
            return Err(Error::message("the result is too long"));
        }
        stack.check()?;
        match option {
            b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                let number = given_number(stack, position)?;
                let value =
                    if number < 0.0 { number::truncate(number) as u64 } else { number as u64 };
                let mut bytes = [0; INTEGER_MAX];
                bytes[..8].copy_from_slice(&value.to_le_bytes());
                format.ordered(&mut bytes[..size]);
                out.extend_from_slice(&bytes[..size]);
                position += 1;
            }
            b'x' => out.push(0),
            b'f' => {
                let mut bytes = (given_number(stack, position)? as f32).to_le_bytes();
                format.ordered(&mut bytes);
                out.extend_from_slice(&bytes);
                position += 1;
            }
            b'd' => {
                let mut bytes = given_number(stack, position)?.to_le_bytes();
                format.ordered(&mut bytes);
                out.extend_from_slice(&bytes);
                position += 1;
            }
            b'c' | b's' => {
                let string = given(stack, position, "string")
                    .and_then(|()| stack.string_argument(position))?;
                position += 1;
                let size = if size == 0 { string.len() } else { size };
                let Some(part) = string.get(..size) else {
                    return Err(Error::argument(position, "string too short"));
                };
                if out.len() + size > stack.run().memory_max {
                    return Err(Error::message("the result is too long"));
                }
                out.extend_from_slice(part);
                if option == b's' {
                    out.push(0);
                }
            }
            other => format.control(other)?,
        }
    }
    stack.push_string(out);
    Ok(1)
}

/// The original takes a missing argument for nil.
fn given(stack: &Stack<'_>, position: c_int, expected: &str) -> Result<()> {
    match stack.argument(position) {
        Value::Absent => Err(Error::argument(position, format!("{expected} expected, got nil"))),
        _ => Ok(()),
    }
}

fn given_number(stack: &Stack<'_>, position: c_int) -> Result<f64> {
    given(stack, position, "number").and_then(|()| stack.number_argument(position))
}

fn unpack(stack: &mut Stack<'_>) -> Result<c_int> {
    let mut format = Format::new(stack.string_argument(1)?);
    let data = stack.string_argument(2)?;
    let start = stack.optional_integer(3)?.unwrap_or(1);
    // A negative offset is a huge one in the original.
    if start == 0 {
        return Err(Error::argument(3, "offset must be 1 or greater"));
    }
    let too_short = || Error::argument(2, "data string too short");
    let mut at = usize::try_from(start - 1).map_err(|_| too_short())?;

    while let Some((option, size)) = format.next()? {
        at = at.saturating_add(format.padding(at, option, size));
        stack.check()?;
        let field = at.checked_add(size).and_then(|end| data.get(at..end)).ok_or_else(too_short)?;
        if !stack.has_room_for_result() {
            return Err(Error::message("stack overflow (too many results)"));
        }
        let mut used = size;
        match option {
            b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                let signed = option.is_ascii_lowercase();
                stack.push_number(integer(field, format.big_endian, signed));
            }
            b'x' => {}
            b'f' => {
                let mut bytes: [u8; 4] = field.try_into().expect("four bytes");
                format.ordered(&mut bytes);
                stack.push_number(f32::from_le_bytes(bytes).into());
            }
            b'd' => {
                let mut bytes: [u8; 8] = field.try_into().expect("eight bytes");
                format.ordered(&mut bytes);
                stack.push_number(f64::from_le_bytes(bytes));
            }
            b'c' => {
                let mut field = field;
                if size == 0 {
                    let previous = (stack.top() > stack.argument_count()).then(|| stack.value(-1));
                    let length = match previous {
                        Some(Value::Number(length)) => Some(length),
                        Some(Value::String(text)) => {
                            str::from_utf8(text).ok().and_then(|it| it.trim().parse().ok())
                        }
                        _ => None,
                    };
                    let length = length
                        .ok_or_else(|| Error::message("format 'c0' needs a previous size"))?;
                    stack.pop(1);
                    used = if length >= 0.0 { length as usize } else { usize::MAX };
                    let end = at.checked_add(used);
                    field = end.and_then(|end| data.get(at..end)).ok_or_else(too_short)?;
                }
                stack.push_string(field);
            }
            b's' => {
                let Some(len) = memchr::memchr(0, &data[at..]) else {
                    return Err(Error::message("unfinished string in data"));
                };
                stack.push_string(&data[at..at + len]);
                used = len + 1;
            }
            other => format.control(other)?,
        }
        at += used;
    }
    stack.push_number((at + 1) as f64);
    Ok(stack.top() - stack.argument_count())
}

fn integer(field: &[u8], big_endian: bool, signed: bool) -> f64 {
    let shift_in = |value: u64, byte: &u8| value << 8 | u64::from(*byte);
    let value = if big_endian {
        field.iter().fold(0, shift_in)
    } else {
        field.iter().rev().fold(0, shift_in)
    };
    if !signed {
        return value as f64;
    }
    // Beyond eight bytes the shift wraps, as it does on x86 in the original.
    let mask = u64::MAX.wrapping_shl((field.len() as u32 * 8).wrapping_sub(1));
    (if value & mask != 0 { value | mask } else { value }) as i64 as f64
}

fn size(stack: &mut Stack<'_>) -> Result<c_int> {
    let mut format = Format::new(stack.string_argument(1)?);
    let mut position = 0usize;
    while let Some((option, size)) = format.next()? {
        position = position.saturating_add(format.padding(position, option, size));
        let problem = match option {
            b's' => "option 's' has no fixed size",
            b'c' if size == 0 => "option 'c0' has no fixed size",
            _ => "",
        };
        if !problem.is_empty() {
            return Err(Error::argument(1, problem));
        }
        if !option.is_ascii_alphanumeric() {
            format.control(option)?;
        }
        position = position.saturating_add(size);
    }
    stack.push_number(position as f64);
    Ok(1)
}
