//! `cjson.decode`. Values are built on Lua's stack, and a string without escapes is copied only once.

use super::{Config, DEPTH_CAP};
use crate::script::lua::{Error, Result, Stack};
use crate::script::number;
use std::ffi::c_int;

pub(super) fn decode(stack: &mut Stack<'_>, config: &mut Config) -> Result<c_int> {
    if stack.argument_count() != 1 {
        return Err(Error::argument(1, "expected 1 argument"));
    }
    let input = stack.string_argument(1)?;
    if let [0, _, ..] | [_, 0, ..] = input {
        return Err(Error::message("JSON parser does not support UTF-16 or UTF-32"));
    }
    let mut decoder = Decoder { config, input, at: 0, depth: 0, unescaped: Vec::new() };
    let token = decoder.next(stack);
    decoder.value(stack, token)?;
    let token = decoder.next(stack);
    match token.kind {
        Kind::End => Ok(1),
        _ => Err(expected("the end", &token)),
    }
}

struct Token {
    kind: Kind,
    /// Where it begins.
    at: usize,
}

enum Kind {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    String,
    Number,
    Boolean,
    Null,
    Colon,
    Comma,
    End,
    Error(&'static str),
}

impl Kind {
    fn name(&self) -> &'static str {
        match self {
            Self::ObjectBegin => "T_OBJ_BEGIN",
            Self::ObjectEnd => "T_OBJ_END",
            Self::ArrayBegin => "T_ARR_BEGIN",
            Self::ArrayEnd => "T_ARR_END",
            Self::String => "T_STRING",
            Self::Number => "T_NUMBER",
            Self::Boolean => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::Colon => "T_COLON",
            Self::Comma => "T_COMMA",
            Self::End => "T_END",
            Self::Error(problem) => problem,
        }
    }
}

struct Decoder<'a> {
    config: &'a Config,
    input: &'a [u8],
    at: usize,
    depth: i32,
    /// The present string, if it has escapes.
    unescaped: Vec<u8>,
}

impl Decoder<'_> {
    /// The byte at an offset from here; 0 behind the end, as behind a C string.
    fn peek(&self, offset: usize) -> u8 {
        self.input.get(self.at + offset).copied().unwrap_or(0)
    }

    /// The value of a string, number, boolean or null is pushed.
    #[inline]
    fn next(&mut self, stack: &mut Stack<'_>) -> Token {
        while matches!(self.peek(0), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        let at = self.at;
        let kind = match self.peek(0) {
            0 => return Token { kind: Kind::End, at },
            b'{' => Kind::ObjectBegin,
            b'}' => Kind::ObjectEnd,
            b'[' => Kind::ArrayBegin,
            b']' => Kind::ArrayEnd,
            b',' => Kind::Comma,
            b':' => Kind::Colon,
            b'"' => return self.string(stack),
            b'-' | b'0'..=b'9' => {
                if !self.config.decode_invalid_numbers && self.is_invalid_number() {
                    return Token { kind: Kind::Error("invalid number"), at };
                }
                return self.number(stack);
            }
            _ if self.input[at..].starts_with(b"true") => {
                self.at += 4;
                stack.push_boolean(true);
                return Token { kind: Kind::Boolean, at };
            }
            _ if self.input[at..].starts_with(b"false") => {
                self.at += 5;
                stack.push_boolean(false);
                return Token { kind: Kind::Boolean, at };
            }
            _ if self.input[at..].starts_with(b"null") => {
                self.at += 4;
                stack.push_null();
                return Token { kind: Kind::Null, at };
            }
            b'+' | b'i' | b'I' | b'n' | b'N'
                if self.config.decode_invalid_numbers && self.is_invalid_number() =>
            {
                return self.number(stack);
            }
            _ => return Token { kind: Kind::Error("invalid token"), at },
        };
        self.at += 1;
        Token { kind, at }
    }

    /// What strtod reads and JSON does not know.
    fn is_invalid_number(&self) -> bool {
        if self.peek(0) == b'+' {
            return true;
        }
        let start = self.at + usize::from(self.peek(0) == b'-');
        let rest = &self.input[start..];
        match rest.first() {
            Some(b'0') => {
                matches!(rest.get(1), Some(b'x' | b'X' | b'0'..=b'9'))
            }
            Some(byte) if *byte <= b'9' => false,
            _ => rest
                .get(..3)
                .is_some_and(|s| s.eq_ignore_ascii_case(b"inf") || s.eq_ignore_ascii_case(b"nan")),
        }
    }

    fn number(&mut self, stack: &mut Stack<'_>) -> Token {
        let at = self.at;
        match number::parse_prefix(&self.input[at..]) {
            Some((number, len)) => {
                self.at += len;
                stack.push_number(number);
                Token { kind: Kind::Number, at }
            }
            None => Token { kind: Kind::Error("invalid number"), at },
        }
    }

    fn string(&mut self, stack: &mut Stack<'_>) -> Token {
        let at = self.at;
        self.at += 1;
        self.unescaped.clear();
        loop {
            let rest = &self.input[self.at..];
            let end = rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | 0));
            let plain = &rest[..end.unwrap_or(rest.len())];
            self.at += plain.len();
            match self.peek(0) {
                0 => return Token { kind: Kind::Error("unexpected end of string"), at: self.at },
                b'"' if self.unescaped.is_empty() => break stack.push_string(plain),
                b'"' => {
                    self.unescaped.extend_from_slice(plain);
                    break stack.push_string(&self.unescaped);
                }
                _ => {
                    self.unescaped.extend_from_slice(plain);
                    if let Err(problem) = self.escape() {
                        return Token { kind: Kind::Error(problem), at: self.at };
                    }
                }
            }
        }
        self.at += 1;
        Token { kind: Kind::String, at }
    }

    fn escape(&mut self) -> std::result::Result<(), &'static str> {
        let byte = match self.peek(1) {
            b'u' => return self.unicode().ok_or("invalid unicode escape code"),
            byte @ (b'"' | b'\\' | b'/') => byte,
            b'b' => 0x08,
            b'f' => 0x0c,
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            _ => return Err("invalid escape code"),
        };
        self.unescaped.push(byte);
        self.at += 2;
        Ok(())
    }

    /// `\uXXXX`, or two of them for a character beyond 16 bits.
    fn unicode(&mut self) -> Option<()> {
        let high = self.hex4(2)?;
        let (code, len) = if high & 0xf800 == 0xd800 {
            let pair = high & 0x400 == 0 && self.peek(6) == b'\\' && self.peek(7) == b'u';
            let low = self.hex4(8).filter(|low| pair && low & 0xfc00 == 0xdc00)?;
            (((high & 0x3ff) << 10 | low & 0x3ff) + 0x1_0000, 12)
        } else {
            (high, 6)
        };
        let mut buffer = [0; 4];
        self.unescaped.extend_from_slice(char::from_u32(code)?.encode_utf8(&mut buffer).as_bytes());
        self.at += len;
        Some(())
    }

    fn hex4(&self, offset: usize) -> Option<u32> {
        (0..4).try_fold(0, |code, i| {
            Some(code << 4 | char::from(self.peek(offset + i)).to_digit(16)?)
        })
    }

    /// Leaves the value that begins with `token` on top.
    #[inline]
    fn value(&mut self, stack: &mut Stack<'_>, token: Token) -> Result<()> {
        match token.kind {
            Kind::String | Kind::Number | Kind::Boolean | Kind::Null => Ok(()),
            Kind::ObjectBegin => self.object(stack),
            Kind::ArrayBegin => self.array(stack),
            _ => Err(expected("value", &token)),
        }
    }

    /// Pushes the table of an object or array.
    fn descend(&mut self, stack: &mut Stack<'_>) -> Result<()> {
        self.depth += 1;
        if self.depth > self.config.decode_depth_max.min(DEPTH_CAP) {
            let (depth, at) = (self.depth, self.at);
            let text = format!("Found too many nested data structures ({depth}) at character {at}");
            return Err(Error::Message(text));
        }
        stack.reserve(4);
        // Room made beforehand would change the order of `pairs` from that in Redis.
        stack.push_table(0, 0);
        Ok(())
    }

    fn object(&mut self, stack: &mut Stack<'_>) -> Result<()> {
        self.descend(stack)?;
        let mut token = self.next(stack);
        if !matches!(token.kind, Kind::ObjectEnd) {
            loop {
                stack.check()?;
                if !matches!(token.kind, Kind::String) {
                    return Err(expected("object key string", &token));
                }
                token = self.next(stack);
                if !matches!(token.kind, Kind::Colon) {
                    return Err(expected("colon", &token));
                }
                token = self.next(stack);
                self.value(stack, token)?;
                stack.set()?;
                token = self.next(stack);
                match token.kind {
                    Kind::ObjectEnd => break,
                    Kind::Comma => token = self.next(stack),
                    _ => return Err(expected("comma or object end", &token)),
                }
            }
        }
        self.depth -= 1;
        Ok(())
    }

    fn array(&mut self, stack: &mut Stack<'_>) -> Result<()> {
        self.descend(stack)?;
        let mut token = self.next(stack);
        if !matches!(token.kind, Kind::ArrayEnd) {
            for index in 1.. {
                stack.check()?;
                self.value(stack, token)?;
                stack.set_element(index);
                token = self.next(stack);
                match token.kind {
                    Kind::ArrayEnd => break,
                    Kind::Comma => token = self.next(stack),
                    _ => return Err(expected("comma or array end", &token)),
                }
            }
        }
        self.depth -= 1;
        Ok(())
    }
}

#[cold]
fn expected(what: &str, found: &Token) -> Error {
    let (name, character) = (found.kind.name(), found.at + 1);
    Error::Message(format!("Expected {what} but found {name} at character {character}"))
}
