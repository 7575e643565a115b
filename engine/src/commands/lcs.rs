//! LCS, the longest common subsequence of two strings.

use super::string::STRING_LEN_MAX;
use super::{Command, CommandResult, Ctx, is_option};
use crate::commands::error::CommandError;
use crate::memory::scratch::Scratch;
use crate::types::num::int_arg;
use crate::types::{StrRef, ValueRef};
use std::ops::Range;

pub(super) const COMMANDS: &[Command] = &[Command::new("lcs", lcs)];

#[derive(Default)]
struct Options {
    len: bool,
    index: bool,
    with_match_len: bool,
    match_len_min: i64,
}

/// A run of equal bytes in both strings.
struct Match {
    a: Range<usize>,
    b: Range<usize>,
}

fn lcs(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    // Both are looked up, which may be told as misses, before either is refused.
    let (a, b) = (length(ctx, args[1]), length(ctx, args[2]));
    let (a, b) = (a?, b?);
    let options = Options::parse(&args[3..])?;
    if options.len && options.index {
        return Err(CommandError::Text(
            "ERR If you want both the length and indexes, please just use IDX.",
        ));
    }
    if (a + 1).checked_mul(b + 1).is_none_or(|cells| cells * 4 > STRING_LEN_MAX) {
        return Err(CommandError::Text(
            "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
        ));
    }
    // Nothing is in common with an empty string, however long the other one is.
    let [a, b] = if a.min(b) == 0 {
        Default::default()
    } else {
        Scratch::of(&mut ctx.keys).bear_bytes(a + 3 * b + a * b / 8)?;
        [copy(ctx, args[1]), copy(ctx, args[2])]
    };
    let lengths = Lengths::new(&a, &b);
    if options.len {
        ctx.reply.count(lengths.len);
    } else if options.index {
        reply_matches(ctx, &options, &lengths, &a, &b);
    } else {
        let common: Vec<u8> = lengths
            .matches(&a, &b)
            .iter()
            .rev()
            .flat_map(|found| &a[found.a.clone()])
            .copied()
            .collect();
        ctx.reply.bulk(&common);
    }
    Ok(())
}

fn length(ctx: &mut Ctx<'_>, key: &[u8]) -> Result<usize, CommandError> {
    let value = ctx
        .keys
        .string(key)
        .map_err(|_| CommandError::Text("ERR The specified keys must contain string values"))?;
    Ok(value.map_or(0, StrRef::len))
}

/// Of a string whose [`length`] was looked up.
fn copy(ctx: &mut Ctx<'_>, key: &[u8]) -> Vec<u8> {
    match ctx.keys.peek(key) {
        Some(ValueRef::Int(number)) => number.to_string().into_bytes(),
        Some(ValueRef::Str(bytes)) => bytes.to_vec(),
        _ => Vec::new(),
    }
}

fn reply_matches(ctx: &mut Ctx<'_>, options: &Options, lengths: &Lengths, a: &[u8], b: &[u8]) {
    let matches: Vec<Match> = lengths
        .matches(a, b)
        .into_iter()
        .filter(|found| found.a.len() as i64 >= options.match_len_min)
        .collect();
    let reply = &mut ctx.reply;
    reply.map(2);
    reply.bulk(b"matches");
    reply.array(matches.len());
    for Match { a, b } in &matches {
        reply.array(if options.with_match_len { 3 } else { 2 });
        for range in [a, b] {
            reply.array(2);
            reply.count(range.start);
            reply.count(range.end - 1);
        }
        if options.with_match_len {
            reply.count(a.len());
        }
    }
    reply.bulk(b"len");
    reply.count(lengths.len);
}

impl Options {
    fn parse(args: &[&[u8]]) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            if is_option(arg, "IDX") {
                options.index = true;
            } else if is_option(arg, "LEN") {
                options.len = true;
            } else if is_option(arg, "WITHMATCHLEN") {
                options.with_match_len = true;
            } else if is_option(arg, "MINMATCHLEN") {
                let len = args.next().ok_or(CommandError::Syntax)?;
                options.match_len_min = int_arg(len)?.max(0);
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }
}

/// What the lengths of the common subsequence of every pair of prefixes come to. A table of them would take half a gigabyte for
/// strings of 11 KB.
struct Lengths {
    /// Of the whole strings.
    len: usize,
    /// For each pair of last bytes, a bit: more is left without that of the first string than without that of the second.
    drops_first: Vec<u64>,
}

impl Lengths {
    fn new(a: &[u8], b: &[u8]) -> Self {
        let mut drops_first = vec![0; (a.len() * b.len()).div_ceil(64)];
        // No length is beyond that of the shorter string, which has less than 12 KB.
        let mut row = vec![0u16; if a.is_empty() { 0 } else { b.len() }];
        let mut cell = 0;
        for x in a {
            let (mut diagonal, mut left) = (0, 0);
            for (y, len) in b.iter().zip(&mut row) {
                let above = *len;
                drops_first[cell / 64] |= u64::from(above > left) << (cell % 64);
                *len = if x == y { diagonal + 1 } else { above.max(left) };
                (diagonal, left, cell) = (above, *len, cell + 1);
            }
        }
        Self { len: row.last().copied().unwrap_or(0).into(), drops_first }
    }

    fn drops_first(&self, cell: usize) -> bool {
        self.drops_first[cell / 64] >> (cell % 64) & 1 == 1
    }

    /// Runs of one longest common subsequence, the last first: which one, of several, is Redis's
    /// choice (`lcsCommand` walks back preferring the second string).
    fn matches(&self, a: &[u8], b: &[u8]) -> Vec<Match> {
        let mut found: Vec<Match> = Vec::new();
        let (mut i, mut j) = (a.len(), b.len());
        while i > 0 && j > 0 {
            if a[i - 1] == b[j - 1] {
                (i, j) = (i - 1, j - 1);
                match found.last_mut() {
                    Some(last) if last.a.start == i + 1 && last.b.start == j + 1 => {
                        (last.a.start, last.b.start) = (i, j);
                    }
                    _ => found.push(Match { a: i..i + 1, b: j..j + 1 }),
                }
            } else if self.drops_first((i - 1) * b.len() + j - 1) {
                i -= 1;
            } else {
                j -= 1;
            }
        }
        found
    }
}
