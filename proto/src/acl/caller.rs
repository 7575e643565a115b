//! A command that a shard executes on behalf of a user who may not do everything.
//!
//! The commands that a script calls are checked where it runs, on every replica alike, so the record
//! says what its user may do: three words in front of the command. A client cannot send them, because
//! proxies know no command of that name.
//!
//! Likewise two words in front of all that say by which co-location rules the script's keys are found.

use crate::resp::{encode, head_len};
use bytes::{BufMut, Bytes, BytesMut};

/// The word before name and permissions. (A client's words are text, by custom.)
const ON_BEHALF: &[u8] = b"\0on-behalf";
/// The word before the rules.
const UNDER_RULES: &[u8] = b"\0rules";

/// Whom a command is executed for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caller<'a> {
    pub name: &'a [u8],
    /// As [`super::User::permissions`] gives them.
    pub permissions: &'a [u8],
}

impl Caller<'_> {
    /// The command (a RESP array of `len` bulk strings) with this caller in front.
    pub fn wrap(&self, raw: &[u8], len: usize) -> Bytes {
        prefix(&[ON_BEHALF, self.name, self.permissions], raw, len)
    }
}

/// A command, with or without a caller, with these co-location rules in front.
pub fn wrap_in_rules(rules: &str, raw: &[u8]) -> Bytes {
    let digits = raw.iter().skip(1).take_while(|byte| byte.is_ascii_digit());
    let len = digits.fold(0, |len, digit| len * 10 + usize::from(digit - b'0'));
    prefix(&[UNDER_RULES, rules.as_bytes()], raw, len)
}

fn prefix(words: &[&[u8]], raw: &[u8], len: usize) -> Bytes {
    let head = head_len(raw).unwrap_or(0);
    let room = raw.len() + words.iter().map(|word| word.len()).sum::<usize>() + 64;
    let mut out = BytesMut::with_capacity(room);
    encode::array(&mut out, len + words.len());
    for word in words {
        encode::bulk(&mut out, word);
    }
    out.put_slice(&raw[head..]);
    out.freeze()
}

/// The co-location rules in front of a command, if there are any, and the rest.
#[inline]
pub fn split_rules<'a, 'b>(args: &'b [&'a [u8]]) -> (Option<&'a [u8]>, &'b [&'a [u8]]) {
    match args {
        [first, rules, rest @ ..] if *first == UNDER_RULES && !rest.is_empty() => {
            (Some(rules), rest)
        }
        _ => (None, args),
    }
}

/// The caller in front of a command, if there is one, and the command itself.
pub fn split_caller<'a, 'b>(args: &'b [&'a [u8]]) -> (Option<Caller<'a>>, &'b [&'a [u8]]) {
    let (_, args) = split_rules(args);
    match args {
        [first, name, permissions, command @ ..] if *first == ON_BEHALF && !command.is_empty() => {
            (Some(Caller { name, permissions }), command)
        }
        _ => (None, args),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::{Decoded, Limits, decode_request, parse_array};
    use smallvec::SmallVec;
    use std::assert_matches;

    #[test]
    fn no_command_is_smuggled_behind_lines_without_a_line_feed() {
        let inner = b"\n$3\r\nDEL\r\n$1\r\na\r\n$1\r\nb\r\n$1\r\nc";
        let command: [&[u8]; 4] = [b"EVAL", b"return 1", b"0", inner];
        let mut sent = b"*4\rX".to_vec();
        for word in command {
            sent.extend([format!("${}\rX", word.len()).as_bytes(), word, b"Y\xff"].concat());
        }
        let mut canonical = Vec::new();
        encode::command(&mut canonical, command.iter().copied());
        let decoded = decode_request(&mut BytesMut::from(&sent[..]), &Limits::AUTHENTICATED);
        assert_matches!(decoded, Ok(Decoded::Request(request)) if request.raw == canonical);
        let caller = Caller { name: b"joe", permissions: b"~a* -@all +eval" };
        for wrapped in [caller.wrap(&sent, 4), wrap_in_rules("rules", &sent)] {
            let mut args: SmallVec<&[u8], 8> = SmallVec::new();
            parse_array(&wrapped, &mut args).unwrap();
            assert_eq!(split_caller(&args).1, command);
        }
    }

    #[test]
    fn a_caller_goes_in_front_and_comes_off_again() {
        let command: [&[u8]; 3] = [b"EVAL", b"return '\n'", b"0"];
        let mut raw = Vec::new();
        encode::command(&mut raw, command.iter().copied());
        let caller = Caller { name: b"joe", permissions: b"~a* -@all +eval" };
        let wrapped = caller.wrap(&raw, command.len());
        let mut args: SmallVec<&[u8], 8> = SmallVec::new();
        assert_eq!(parse_array(&wrapped, &mut args).unwrap(), wrapped.len());
        assert_eq!(split_caller(&args), (Some(caller), &command[..]));
        assert_eq!(split_caller(&command), (None, &command[..]));
        assert_eq!(split_caller(&args[..3]), (None, &args[..3]), "nothing to execute");
    }
}
