//! Replies into Lua values and back, as Redis converts them.

use super::lua::{Error, Result, Stack, Value};
use super::number;
use holdfast_proto::resp::encode;

/// Deepest nesting of a result, below what readers of replies accept
/// ([`NESTING_MAX`](holdfast_proto::resp::reply::NESTING_MAX)); Redis has a bound too, farther away.
const DEPTH_MAX: usize = 120;
/// Largest result, bytes: shared tables can make a small value large.
const RESULT_MAX: usize = 64 * 1024 * 1024;
const TOO_LARGE: &str = "ERR the result of the script is too large";

/// Pushes one reply in RESP, which comes from a command of ours and is well formed.
pub(super) fn push_reply(stack: &mut Stack<'_>, reply: &[u8]) -> Result<()> {
    Parser { rest: reply }.push(stack)
}

struct Parser<'a> {
    rest: &'a [u8],
}

impl<'a> Parser<'a> {
    fn push(&mut self, stack: &mut Stack<'_>) -> Result<()> {
        // Values may take fifteen times the memory of the reply.
        stack.check()?;
        match self.rest.split_off_first() {
            Some(b':') => stack.push_number(self.number() as f64),
            Some(b'$') => match usize::try_from(self.number()) {
                Ok(len) => stack.push_string(self.bytes(len)),
                Err(_) => stack.push_boolean(false),
            },
            Some(b'+') => stack.push_wrapped("ok", self.line()),
            Some(b'-') => stack.push_wrapped("err", self.line()),
            Some(b'(') => stack.push_wrapped("big_number", self.line()),
            Some(b'*') => match usize::try_from(self.number()) {
                Ok(len) => self.push_array(stack, len)?,
                Err(_) => stack.push_boolean(false),
            },
            Some(b'%') => self.push_pairs(stack, true)?,
            Some(b'~') => self.push_pairs(stack, false)?,
            Some(b'#') => stack.push_boolean(self.line() == b"t"),
            Some(b',') => {
                let text = std::str::from_utf8(self.line()).ok();
                stack.push_table(0, 1);
                stack.push_number(text.and_then(|text| text.parse().ok()).unwrap_or(f64::NAN));
                stack.set_field("double");
            }
            Some(b'=') => {
                let len = usize::try_from(self.number()).unwrap_or(0);
                let bytes = self.bytes(len);
                let (format, text) = bytes.split_at_checked(4).unwrap_or((b"txt:", bytes));
                stack.push_table(0, 1);
                stack.push_wrapped("string", text);
                stack.push_string(&format[..3]);
                stack.set_field("format");
                stack.set_field("verbatim_string");
            }
            _ => {
                self.line();
                stack.push_nil();
            }
        }
        Ok(())
    }

    fn push_array(&mut self, stack: &mut Stack<'_>, len: usize) -> Result<()> {
        stack.reserve(8);
        stack.push_table(len, 0);
        for index in (1..).take(len) {
            self.push(stack)?;
            stack.set_element(index);
        }
        Ok(())
    }

    fn push_pairs(&mut self, stack: &mut Stack<'_>, is_map: bool) -> Result<()> {
        stack.reserve(8);
        stack.push_table(0, 1);
        stack.push_table(0, 0);
        for _ in 0..self.number() {
            self.push(stack)?;
            if is_map {
                self.push(stack)?
            } else {
                stack.push_boolean(true)
            }
            stack.set()?;
        }
        stack.set_field(if is_map { "map" } else { "set" });
        Ok(())
    }

    fn line(&mut self) -> &'a [u8] {
        let end = self.rest.iter().position(|byte| *byte == b'\r');
        self.bytes(end.unwrap_or(self.rest.len()))
    }

    /// `-1` for null.
    fn number(&mut self) -> i64 {
        crate::types::num::parse_i64(self.line()).unwrap_or(-1)
    }

    fn bytes(&mut self, len: usize) -> &'a [u8] {
        let (bytes, rest) = self.rest.split_at_checked(len).unwrap_or((self.rest, b""));
        self.rest = rest.get(2..).unwrap_or_default();
        bytes
    }
}

/// Makes a reply of a script's result.
pub(super) struct Writer<'a> {
    out: &'a mut Vec<u8>,
    /// The client's protocol.
    resp3: bool,
    /// What the script asked for with `redis.setresp`: booleans are booleans.
    script_resp3: bool,
    memory_max: usize,
}

impl Writer<'_> {
    /// Fills the empty `out` with the reply for the value on top. It is of no use if the run is stopped meanwhile.
    pub(super) fn write(stack: &mut Stack<'_>, resp3: bool, out: &mut Vec<u8>) {
        let run = stack.run();
        let script_resp3 = run.host.borrow().as_ref().is_some_and(|host| host.resp3);
        let mut writer = Writer { out, resp3, script_resp3, memory_max: run.memory_max };
        if writer.value(stack, 0).is_err() {
            out.clear();
            encode::error(out, TOO_LARGE);
        }
    }

    fn value(&mut self, stack: &mut Stack<'_>, depth: usize) -> Result<()> {
        stack.check()?;
        self.fit(0, RESULT_MAX)?;
        match stack.value(-1) {
            Value::String(text) => {
                // One string may be longer than a result, but not beside so much else.
                self.fit(text.len(), 2 * RESULT_MAX)?;
                encode::bulk(self.out, text);
            }
            Value::Boolean(truth) if self.script_resp3 => {
                encode::boolean(self.out, truth, self.resp3);
            }
            Value::Boolean(true) => encode::integer(self.out, 1),
            Value::Number(number) => encode::integer(self.out, number::truncate(number)),
            Value::Table if depth >= DEPTH_MAX => {
                encode::error(self.out, "ERR reached lua stack limit");
            }
            Value::Table => self.table(stack, depth + 1)?,
            _ => encode::null(self.out, self.resp3),
        }
        Ok(())
    }

    fn fit(&self, more: usize, bytes_max: usize) -> Result<()> {
        let fits = self.out.len() + more <= bytes_max.min(self.memory_max);
        if fits { Ok(()) } else { Err(Error::Bare(TOO_LARGE)) }
    }

    fn table(&mut self, stack: &mut Stack<'_>, depth: usize) -> Result<()> {
        stack.reserve(4);
        for name in ["err", "ok", "double", "map", "set", "big_number", "verbatim_string"] {
            let is_written = self.field(stack, name, depth)?;
            stack.pop(1);
            if is_written {
                return Ok(());
            }
        }
        // Elements up to the first nil.
        let (start, mut count) = (self.out.len(), 0);
        loop {
            stack.get_element(-1, count + 1);
            if stack.value(-1) == Value::Nil {
                break;
            }
            self.value(stack, depth)?;
            stack.pop(1);
            count += 1;
        }
        stack.pop(1);
        self.put_in_front(start, |out| encode::array(out, count as usize));
        Ok(())
    }

    /// Pushes a field by which a table can stand for another type of reply. Returns whether it does.
    fn field(&mut self, stack: &mut Stack<'_>, name: &str, depth: usize) -> Result<bool> {
        match (stack.get_field(name), name) {
            (Value::String(text), "err") => error(self.out, text),
            (Value::String(text), "ok") => line(self.out, b'+', text),
            (Value::Number(number), "double") => encode::double(self.out, number, self.resp3),
            (Value::Table, "map" | "set") => self.pairs(stack, depth, name == "map")?,
            (Value::String(digits), "big_number") => {
                let digits: Vec<u8> = on_one_line(digits).collect();
                encode::big_number(self.out, &digits, self.resp3);
            }
            (Value::Table, "verbatim_string") => return Ok(self.verbatim(stack)),
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn verbatim(&mut self, stack: &mut Stack<'_>) -> bool {
        let format = match stack.get_field("format") {
            Value::String(format) => Some(<[u8; 3]>::try_from(format).unwrap_or(*b"txt")),
            _ => None,
        };
        stack.pop(1);
        let is_written = match (format, stack.get_field("string")) {
            (Some(format), Value::String(text)) => {
                encode::verbatim(self.out, &format, text, self.resp3);
                true
            }
            _ => false,
        };
        stack.pop(1);
        is_written
    }

    fn pairs(&mut self, stack: &mut Stack<'_>, depth: usize, is_map: bool) -> Result<()> {
        let (start, mut count, resp3) = (self.out.len(), 0, self.resp3);
        stack.each_field(|stack| {
            stack.push_copy(-2);
            self.value(stack, depth)?;
            stack.pop(1);
            if is_map {
                self.value(stack, depth)?;
            }
            count += 1;
            Ok(true)
        })?;
        self.put_in_front(start, |out| {
            if is_map { encode::map(out, count, resp3) } else { encode::set(out, count, resp3) }
        });
        Ok(())
    }

    /// The number of elements comes before them, but is known only afterwards.
    fn put_in_front(&mut self, start: usize, header: impl FnOnce(&mut Vec<u8>)) {
        let end = self.out.len();
        header(self.out);
        let header_len = self.out.len() - end;
        self.out[start..].rotate_right(header_len);
    }
}

/// An error reply of any bytes.
pub(super) fn error(out: &mut Vec<u8>, text: &[u8]) {
    let end = text.iter().rposition(|byte| !matches!(byte, b'\r' | b'\n')).map_or(0, |at| at + 1);
    line(out, b'-', &text[..end]);
}

fn line(out: &mut Vec<u8>, kind: u8, text: &[u8]) {
    out.push(kind);
    out.extend(on_one_line(text));
    out.extend_from_slice(b"\r\n");
}

fn on_one_line(text: &[u8]) -> impl Iterator<Item = u8> {
    text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte })
}
