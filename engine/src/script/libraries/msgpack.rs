//! The `cmsgpack` library: MessagePack as lua-cmsgpack 0.4.0 writes and reads it.

use crate::script::lua::{Error, Result, Stack, Value};
use crate::script::number;
use std::ffi::c_int;

/// Tables nested deeper are written as nil.
const PACK_DEPTH_MAX: usize = 16;
/// Input nested deeper is refused; the original runs out of Lua's stack somewhere there.
const UNPACK_DEPTH_MAX: usize = 1000;
/// Output, bytes: shared tables can make a small value large.
const OUTPUT_MAX: usize = 64 * 1024 * 1024;

pub(super) fn push(stack: &mut Stack<'_>) {
    stack.push_table(0, 0);
    stack.set_function("pack", pack);
    stack.set_function("unpack", |stack| unpack(stack, 0, 0));
    stack.set_function("unpack_one", |stack| {
        let offset = stack.optional_integer(2)?;
        unpack(stack, 1, offset.unwrap_or(0))
    });
    stack.set_function("unpack_limit", |stack| {
        let (limit, offset) = (stack.integer_argument(2)?, stack.optional_integer(3)?);
        unpack(stack, limit, offset.unwrap_or(0))
    });
    for (name, text) in [
        ("_NAME", "cmsgpack"),
        ("_VERSION", "lua-cmsgpack 0.4.0"),
        ("_COPYRIGHT", "Copyright (C) 2012, Salvatore Sanfilippo"),
        ("_DESCRIPTION", "MessagePack C implementation for Lua"),
    ] {
        stack.push_string(text);
        stack.set_field(name);
    }
}

// ---- packing -------------------------------------------------------------------------------------

fn pack(stack: &mut Stack<'_>) -> Result<c_int> {
    if stack.argument_count() == 0 {
        return Err(Error::argument(0, "MessagePack pack needs input."));
    }
    let mut packer = Packer { out: Vec::new(), len_max: OUTPUT_MAX.min(stack.run().memory_max) };
    for position in 1..=stack.argument_count() {
        stack.push_copy(position);
        packer.value(stack, 0)?;
        stack.pop(1);
    }
    stack.push_string(packer.out);
    Ok(1)
}

struct Packer {
    out: Vec<u8>,
    len_max: usize,
}

impl Packer {
    /// Appends the value on top.
    fn value(&mut self, stack: &mut Stack<'_>, depth: usize) -> Result<()> {
        let value = stack.value(-1);
        let more = if let Value::String(text) = value { text.len() } else { 0 };
        if self.out.len() + more > self.len_max {
            return Err(Error::message("the packed value is too large"));
        }
        match value {
            Value::Boolean(truth) => self.out.push(if truth { 0xc3 } else { 0xc2 }),
            Value::Number(number) => self.number(number),
            Value::String(text) => self.string(text),
            Value::Table if depth < PACK_DEPTH_MAX => self.table(stack, depth)?,
            _ => self.out.push(0xc0),
        }
        Ok(())
    }

    fn number(&mut self, number: f64) {
        let whole = number::truncate(number);
        if whole as f64 == number {
            return self.integer(whole);
        }
        let narrow = number as f32;
        if f64::from(narrow) == number {
            self.out.push(0xca);
            self.out.extend_from_slice(&narrow.to_be_bytes());
        } else {
            self.out.push(0xcb);
            self.out.extend_from_slice(&number.to_be_bytes());
        }
    }

    fn integer(&mut self, number: i64) {
        let out = &mut self.out;
        match number {
            0..=127 => out.push(number as u8),
            128..=0xff => out.extend_from_slice(&[0xcc, number as u8]),
            0x100..=0xffff => {
                out.push(0xcd);
                out.extend_from_slice(&(number as u16).to_be_bytes());
            }
            0x1_0000..=0xffff_ffff => {
                out.push(0xce);
                out.extend_from_slice(&(number as u32).to_be_bytes());
            }
            0x1_0000_0000.. => {
                out.push(0xcf);
                out.extend_from_slice(&number.to_be_bytes());
            }
            -32..=-1 => out.push(number as u8),
            -128..=-33 => out.extend_from_slice(&[0xd0, number as u8]),
            -32768..=-129 => {
                out.push(0xd1);
                out.extend_from_slice(&(number as i16).to_be_bytes());
            }
            -2_147_483_648..=-32769 => {
                out.push(0xd2);
                out.extend_from_slice(&(number as i32).to_be_bytes());
            }
            _ => {
                out.push(0xd3);
                out.extend_from_slice(&number.to_be_bytes());
            }
        }
    }

    fn string(&mut self, text: &[u8]) {
        match text.len() {
            len @ 0..=31 => self.out.push(0xa0 | len as u8),
            len @ 32..=0xff => self.out.extend_from_slice(&[0xd9, len as u8]),
            len => self.header(len, 0xda),
        }
        self.out.extend_from_slice(text);
    }

    /// `wide` and two bytes of length, or the next code and four.
    fn header(&mut self, len: usize, wide: u8) {
        if let Ok(len) = u16::try_from(len) {
            self.out.push(wide);
            self.out.extend_from_slice(&len.to_be_bytes());
        } else {
            self.out.push(wide + 1);
            self.out.extend_from_slice(&(len as u32).to_be_bytes());
        }
    }

    fn table(&mut self, stack: &mut Stack<'_>, depth: usize) -> Result<()> {
        stack.check()?;
        let (mut count, mut max, mut is_array) = (0, 0.0, true);
        stack.each_field(|stack| {
            count += 1;
            match stack.value(-2) {
                Value::Number(key) if key > 0.0 && key == key.floor() && key < 2e9 => {
                    max = key.max(max)
                }
                _ => is_array = false,
            }
            Ok(true)
        })?;
        is_array &= max == count as f64;
        match count {
            0..=15 => self.out.push(if is_array { 0x90 } else { 0x80 } | count as u8),
            _ => self.header(count, if is_array { 0xdc } else { 0xde }),
        }
        if is_array {
            for index in (1..).take(count) {
                stack.get_element(-1, index);
                self.value(stack, depth + 1)?;
                stack.pop(1);
            }
        } else {
            stack.each_field(|stack| {
                stack.push_copy(-2);
                self.value(stack, depth + 1)?;
                stack.pop(1);
                self.value(stack, depth + 1).map(|()| true)
            })?;
        }
        Ok(())
    }
}

// ---- unpacking -----------------------------------------------------------------------------------

/// Up to `limit` values from `offset` on, behind the offset of the next one. If both are 0: all values alone.
fn unpack(stack: &mut Stack<'_>, limit: i64, offset: i64) -> Result<c_int> {
    let input = stack.string_argument(1)?;
    let len = input.len();
    if offset < 0 || limit < 0 {
        let text = format!("Invalid request to unpack with offset of {offset} and limit of {len}.");
        return Err(Error::Message(text));
    }
    let Some(rest) = usize::try_from(offset).ok().and_then(|offset| input.get(offset..)) else {
        return Err(Error::Message(format!(
            "Start offset {offset} greater than input length {len}."
        )));
    };
    let is_all = limit == 0 && offset == 0;
    let (mut unpacker, mut count) = (Unpacker { rest }, 0);
    while !unpacker.rest.is_empty() && (is_all || i64::from(count) < limit) {
        if !stack.has_room_for_result() {
            return Err(Error::message("stack overflow (in function mp_decode_to_lua_type)"));
        }
        unpacker.push(stack, 0)?;
        count += 1;
    }
    if is_all {
        return Ok(count);
    }
    let left = unpacker.rest.len();
    stack.push_number(if left == 0 { -1.0 } else { (len - left) as f64 });
    stack.insert(stack.argument_count() + 1);
    Ok(count + 1)
}

struct Unpacker<'a> {
    rest: &'a [u8],
}

impl<'a> Unpacker<'a> {
    fn bytes(&mut self, len: usize) -> Result<&'a [u8]> {
        self.rest.split_off(..len).ok_or_else(|| Error::message("Missing bytes in input."))
    }

    fn unsigned(&mut self, len: usize) -> Result<u64> {
        Ok(self.bytes(len)?.iter().fold(0, |value, byte| value << 8 | u64::from(*byte)))
    }

    fn signed(&mut self, len: usize) -> Result<i64> {
        let shift = 64 - 8 * len as u32;
        Ok((self.unsigned(len)? << shift) as i64 >> shift)
    }

    fn push(&mut self, stack: &mut Stack<'_>, depth: usize) -> Result<()> {
        if depth > UNPACK_DEPTH_MAX {
            return Err(Error::message("stack overflow (in function mp_decode_to_lua_array)"));
        }
        stack.check()?;
        match self.bytes(1)?[0] {
            code @ (0x00..=0x7f | 0xe0..=0xff) => stack.push_number((code as i8).into()),
            code @ 0x80..=0x8f => self.push_map(stack, (code & 15).into(), depth)?,
            code @ 0x90..=0x9f => self.push_array(stack, (code & 15).into(), depth)?,
            code @ 0xa0..=0xbf => stack.push_string(self.bytes((code & 31).into())?),
            0xc0 => stack.push_nil(),
            code @ (0xc2 | 0xc3) => stack.push_boolean(code == 0xc3),
            0xca => stack.push_number(f32::from_bits(self.unsigned(4)? as u32).into()),
            0xcb => stack.push_number(f64::from_bits(self.unsigned(8)?)),
            code @ 0xcc..=0xce => stack.push_number(self.unsigned(1 << (code - 0xcc))? as f64),
            // Redis's library takes it for a signed number.
            0xcf => stack.push_number(self.signed(8)? as f64),
            code @ 0xd0..=0xd3 => stack.push_number(self.signed(1 << (code - 0xd0))? as f64),
            code @ 0xd9..=0xdb => {
                let len = self.unsigned(1 << (code - 0xd9))?;
                stack.push_string(self.bytes(len as usize)?);
            }
            code @ (0xdc | 0xdd) => {
                let len = self.unsigned(2 << (code - 0xdc))?;
                self.push_array(stack, len as usize, depth)?;
            }
            code @ (0xde | 0xdf) => {
                let len = self.unsigned(2 << (code - 0xde))?;
                self.push_map(stack, len as usize, depth)?;
            }
            _ => return Err(Error::message("Bad data format in input.")),
        }
        Ok(())
    }

    fn push_array(&mut self, stack: &mut Stack<'_>, len: usize, depth: usize) -> Result<()> {
        stack.reserve(3);
        stack.push_table(0, 0);
        for index in (1..).take(len) {
            self.push(stack, depth + 1)?;
            stack.set_element(index);
        }
        Ok(())
    }

    fn push_map(&mut self, stack: &mut Stack<'_>, len: usize, depth: usize) -> Result<()> {
        stack.reserve(3);
        stack.push_table(0, 0);
        for _ in 0..len {
            self.push(stack, depth + 1)?;
            self.push(stack, depth + 1)?;
            stack.set()?;
        }
        Ok(())
    }
}
