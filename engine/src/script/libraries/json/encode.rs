//! `cjson.encode`.

use super::{Config, DEPTH_CAP, InvalidNumbers};
use crate::script::lua::{Error, Result, Stack, Value};
use crate::script::number;
use std::ffi::c_int;

/// Output, bytes: shared tables can make a small value large.
const OUTPUT_MAX: usize = 64 * 1024 * 1024;

/// For each byte: 0 if it stands for itself, or else the letter of its escape.
const ESCAPES: [u8; 256] = {
    let mut letters = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        letters[byte] = match byte as u8 {
            b'"' | b'\\' | b'/' => byte as u8,
            0x08 => b'b',
            b'\t' => b't',
            b'\n' => b'n',
            0x0c => b'f',
            b'\r' => b'r',
            0..=0x1f | 0x7f => b'u',
            _ => 0,
        };
        byte += 1;
    }
    letters
};

pub(super) fn encode(stack: &mut Stack<'_>, config: &mut Config) -> Result<c_int> {
    if stack.argument_count() != 1 {
        return Err(Error::argument(1, "expected 1 argument"));
    }
    let len_max = OUTPUT_MAX.min(stack.run().memory_max);
    let mut encoder = Encoder { config, out: Vec::with_capacity(1000), len_max };
    encoder.value(stack, 0)?;
    stack.push_string(encoder.out);
    Ok(1)
}

struct Encoder<'a> {
    config: &'a Config,
    out: Vec<u8>,
    len_max: usize,
}

impl Encoder<'_> {
    /// Appends the value on top.
    fn value(&mut self, stack: &mut Stack<'_>, depth: i32) -> Result<()> {
        self.check_len()?;
        match stack.value(-1) {
            Value::String(text) => self.string(text)?,
            Value::Number(number) => self.number(number)?,
            Value::Boolean(true) => self.out.extend_from_slice(b"true"),
            Value::Boolean(false) => self.out.extend_from_slice(b"false"),
            Value::Nil | Value::Null => self.out.extend_from_slice(b"null"),
            Value::Table => self.table(stack, depth + 1)?,
            other => return Err(cannot(other.type_name(), "type not supported")),
        }
        Ok(())
    }

    #[inline]
    fn check_len(&self) -> Result<()> {
        if self.out.len() > self.len_max {
            return Err(Error::message("Cannot serialise, the result is too large"));
        }
        Ok(())
    }

    fn number(&mut self, number: f64) -> Result<()> {
        match self.config.encode_invalid_numbers {
            InvalidNumbers::Refused if !number.is_finite() => {
                return Err(cannot("number", "must not be NaN or Inf"));
            }
            InvalidNumbers::Null if !number.is_finite() => self.out.extend_from_slice(b"null"),
            _ if number.is_nan() => self.out.extend_from_slice(b"nan"),
            _ => self.out.extend_from_slice(&number::general(number, self.config.digits as usize)),
        }
        Ok(())
    }

    fn string(&mut self, mut text: &[u8]) -> Result<()> {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        self.out.push(b'"');
        while let Some(at) = text.iter().position(|byte| ESCAPES[usize::from(*byte)] != 0) {
            // Each byte may take six.
            self.check_len()?;
            let byte = usize::from(text[at]);
            self.out.extend_from_slice(&text[..at]);
            self.out.extend_from_slice(&[b'\\', ESCAPES[byte]]);
            if ESCAPES[byte] == b'u' {
                self.out.extend_from_slice(&[b'0', b'0', DIGITS[byte >> 4], DIGITS[byte & 15]]);
            }
            text = &text[at + 1..];
        }
        self.out.extend_from_slice(text);
        self.out.push(b'"');
        Ok(())
    }

    fn table(&mut self, stack: &mut Stack<'_>, depth: i32) -> Result<()> {
        stack.check()?;
        if depth > self.config.encode_depth_max.min(DEPTH_CAP) {
            return Err(Error::Message(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        match self.array_len(stack)? {
            0 => self.object(stack, depth),
            len => self.array(stack, len, depth),
        }
    }

    /// The greatest index; 0 if there are keys that are no index, or it is better an object.
    fn array_len(&self, stack: &mut Stack<'_>) -> Result<c_int> {
        let (mut items, mut max) = (0i64, 0.0f64);
        let is_array = stack.each_field(|stack| match stack.value(-2) {
            Value::Number(index) if index >= 1.0 && index == index.floor() => {
                (items, max) = (items + 1, max.max(index));
                Ok(true)
            }
            _ => Ok(false),
        })?;
        if !is_array {
            return Ok(0);
        }
        let max = number::truncate(max);
        let Config { sparse_ratio, sparse_safe, sparse_convert, .. } = *self.config;
        if sparse_ratio > 0 && max > items * i64::from(sparse_ratio) && max > sparse_safe.into() {
            return if sparse_convert {
                Ok(0)
            } else {
                Err(cannot("table", "excessively sparse array"))
            };
        }
        Ok(max.clamp(0, c_int::MAX.into()) as c_int)
    }

    fn array(&mut self, stack: &mut Stack<'_>, len: c_int, depth: i32) -> Result<()> {
        self.out.push(b'[');
        for index in 1..=len {
            if index > 1 {
                self.out.push(b',');
            }
            stack.get_element(-1, index);
            self.value(stack, depth)?;
            stack.pop(1);
        }
        self.out.push(b']');
        Ok(())
    }

    fn object(&mut self, stack: &mut Stack<'_>, depth: i32) -> Result<()> {
        self.out.push(b'{');
        let start = self.out.len();
        stack.each_field(|stack| {
            if self.out.len() > start {
                self.out.push(b',');
            }
            match stack.value(-2) {
                Value::String(text) => self.string(text)?,
                Value::Number(number) => {
                    self.out.push(b'"');
                    self.number(number)?;
                    self.out.push(b'"');
                }
                key => return Err(cannot(key.type_name(), "table key must be a number or string")),
            }
            self.out.push(b':');
            self.value(stack, depth).map(|()| true)
        })?;
        self.out.push(b'}');
        Ok(())
    }
}

#[cold]
fn cannot(kind: &str, reason: &str) -> Error {
    Error::Message(format!("Cannot serialise {kind}: {reason}"))
}
