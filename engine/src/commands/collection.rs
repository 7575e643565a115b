//! What the commands of lists, hashes, sets and sorted sets share.

use super::Ctx;
use crate::commands::error::CommandError;
use crate::commands::random::Rng;
use crate::memory::scratch::PickScratch;
use crate::session::reply::{REPLY_BYTES_MAX, Reply};
use crate::store::hash;
use crate::types::num::parse_i64;
use crate::types::packed::Item;
use crate::types::pick::Candidates;
use std::collections::HashSet;
use std::ops::Range;

impl Reply<'_> {
    /// An element as it is stored.
    pub(crate) fn item(&mut self, item: Item<'_>) {
        match item {
            Item::Int(value) => self.bulk_int(value),
            Item::Bytes(bytes) => self.bulk(bytes),
        }
    }

    pub(crate) fn item_or_null(&mut self, item: Option<Item<'_>>) {
        match item {
            Some(item) => self.item(item),
            None => self.null(),
        }
    }
}

/// An integer of at least `min`; one error for everything else (`getRangeLongFromObjectOrReply`
/// with a message).
pub(super) fn at_least(min: i64, text: &[u8], error: &'static str) -> Result<usize, CommandError> {
    parse_i64(text)
        .filter(|&value| value >= min)
        .and_then(|value| usize::try_from(value).ok())
        .ok_or(CommandError::Text(error))
}

/// An optional count that must not be negative (`getPositiveLongFromObjectOrReply`).
pub(super) fn count_arg(text: &[u8]) -> Result<usize, CommandError> {
    at_least(0, text, "ERR value is out of range, must be positive")
}

/// An integer whose negation is one too (`getRangeLongFromObjectOrReply` from `-LONG_MAX`).
pub(super) fn signed_arg(text: &[u8]) -> Result<i64, CommandError> {
    match parse_i64(text) {
        Some(i64::MIN) => Err(CommandError::Text(
            "ERR value is out of range, value must between -9223372036854775807 and \
             9223372036854775807",
        )),
        Some(value) => Ok(value),
        None => Err(CommandError::NotInteger),
    }
}

/// The number of keys in front of them: at least 1. What follows is checked by the caller.
pub(super) fn numkeys_arg(text: &[u8]) -> Result<usize, CommandError> {
    at_least(1, text, "ERR numkeys should be greater than 0")
}

/// Inclusive indexes, negative ones from the end, as indexes that exist.
pub(super) fn clamp(start: i64, stop: i64, len: usize) -> Range<usize> {
    let len = len as i64;
    let start = if start < 0 { start.saturating_add(len).max(0) } else { start };
    let stop = if stop < 0 { stop.saturating_add(len) } else { stop };
    let stop = stop.min(len - 1);
    if start > stop { 0..0 } else { start as usize..stop as usize + 1 }
}

/// An index, negative ones from the end, if it exists.
pub(super) fn index_of(index: i64, len: usize) -> Option<usize> {
    let index = if index < 0 { index.checked_add(len as i64)? } else { index };
    usize::try_from(index).ok().filter(|&index| index < len)
}

/// What random picks are asked for by SRANDMEMBER, HRANDFIELD and ZRANDMEMBER.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Picks {
    /// So many different ones, or all there are.
    Distinct(usize),
    /// Exactly so many, with repeats.
    Repeated(usize),
}

/// Most picks with repeats. Their number is the client's alone, and a reply of billions of elements
/// would take all of a node's memory (in Redis it does).
const REPEATED_PICKS_MAX: usize = 1 << 24;

impl Picks {
    /// And whether they are distinct.
    pub(super) fn count(self) -> (usize, bool) {
        match self {
            Self::Distinct(count) => (count, true),
            Self::Repeated(count) => (count, false),
        }
    }

    pub(super) fn new(count: i64) -> Result<Self, CommandError> {
        let picks = count.unsigned_abs() as usize;
        match count {
            0.. => Ok(Self::Distinct(picks)),
            _ if picks <= REPEATED_PICKS_MAX => Ok(Self::Repeated(picks)),
            _ => Err(CommandError::Text("ERR value is out of range")),
        }
    }
}

/// `count [WITH...]` of HRANDFIELD and ZRANDMEMBER.
pub(super) fn picks_args(
    args: &[&[u8]],
    option: &str,
) -> Result<Option<(Picks, bool)>, CommandError> {
    let Some((count, rest)) = args.split_first() else { return Ok(None) };
    let count = signed_arg(count)?;
    match rest {
        [] => Ok(Some((Picks::new(count)?, false))),
        [with] if super::is_option(with, option) => {
            if count.unsigned_abs() > i64::MAX as u64 / 2 {
                return Err(CommandError::Text("ERR value is out of range"));
            }
            Ok(Some((Picks::new(count)?, true)))
        }
        _ => Err(CommandError::Syntax),
    }
}

impl Ctx<'_> {
    /// The reply of a scan: the next cursor and the header of `len` elements.
    pub(super) fn scan_header(&mut self, cursor: u64, len: usize) {
        self.reply.array(2);
        self.reply.bulk_unsigned(cursor);
        self.reply.array(len);
    }
}

/// Runs `step` (one bucket; returns the next cursor) from `cursor` until enough elements are found:
/// `found` says how many there are after each step. Empty buckets count too, so that a sparse table
/// cannot hold up others. Returns the cursor to go on from, 0 at the end.
pub(super) fn scan_buckets(
    mut cursor: u64,
    count: usize,
    mut step: impl FnMut(u64) -> (u64, usize),
) -> u64 {
    for _ in 0..count.saturating_mul(10) {
        let (next, found) = step(cursor);
        cursor = next;
        if cursor == 0 || found >= count {
            break;
        }
    }
    cursor
}

/// What is left of the first operand of a difference, in its order.
///
/// Much smaller operands are taken away together: a pass for each of thousands would take minutes.
pub(super) struct Remainder<T> {
    members: Vec<T>,
    name: fn(&T) -> &[u8],
    /// Of their names: all, and the longest.
    bytes: usize,
    longest: usize,
    /// What is still to be taken away, and about the memory that it takes.
    gone: HashSet<Vec<u8>, foldhash::fast::FixedState>,
    gone_bytes: usize,
}

impl<T> Remainder<T> {
    const ELEMENT_BYTES: usize = 64;

    pub(super) fn new(members: Vec<T>, name: fn(&T) -> &[u8]) -> Self {
        let gone =
            HashSet::with_hasher(foldhash::fast::FixedState::with_seed(hash::current_seed()));
        let mut all = Self { members, name, bytes: 0, longest: 0, gone, gone_bytes: 0 };
        all.retain(|_| true);
        all
    }

    /// Of those that are still looked for.
    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether an operand of so many elements and bytes is for [`Self::remove`] rather than [`Self::retain`].
    pub(super) fn dwarfs(&self, len: usize, memory: usize) -> bool {
        len < self.len() / 4 || memory < self.bytes / 4
    }

    pub(super) fn remove(&mut self, member: Item<'_>) {
        const GONE_BYTES_MIN: usize = 1 << 20;
        if member.text_len() <= self.longest && self.gone.insert(member.to_vec()) {
            self.gone_bytes += member.text_len() + Self::ELEMENT_BYTES;
        }
        // All operands together may be the whole shard.
        if self.gone_bytes > GONE_BYTES_MIN.max((self.bytes + self.len() * Self::ELEMENT_BYTES) / 4)
        {
            self.retain(|_| true);
        }
    }

    pub(super) fn retain(&mut self, stays: impl Fn(&[u8]) -> bool) {
        let Self { members, name, gone, .. } = self;
        members.retain(|it| stays(name(it)) && (gone.is_empty() || !gone.contains(name(it))));
        gone.clear();
        // Or each later pass would clear all of it again.
        gone.shrink_to_fit();
        let lens = members.iter().map(|it| name(it).len());
        (self.bytes, self.longest, self.gone_bytes) =
            (lens.clone().sum(), lens.max().unwrap_or(0), 0);
    }

    pub(super) fn finish(mut self) -> Vec<T> {
        self.retain(|_| true);
        self.members
    }
}

/// So many different random members, fewer than there are. Few are drawn one by one, many are taken
/// out of a list of all.
pub(super) fn distinct(
    count: usize,
    len: usize,
    rng: &mut Rng,
    scratch: PickScratch,
    mut draw: impl FnMut(&mut Rng) -> Vec<u8>,
    all: impl FnOnce() -> Candidates,
) -> Result<Vec<Vec<u8>>, CommandError> {
    if count.saturating_mul(3) > len {
        return Ok(all().sample(count, rng));
    }
    let mut seen =
        HashSet::with_hasher(foldhash::fast::FixedState::with_seed(hash::current_seed()));
    let (mut drawn, mut bytes) = (Vec::with_capacity(count), 0);
    while drawn.len() < count {
        let member = draw(rng);
        if seen.insert(member.clone()) {
            bytes += member.len();
            scratch.bear_drawn(bytes)?;
            drawn.push(member);
        }
    }
    Ok(drawn)
}

/// So many different random numbers below `len`, fewer than `len`.
pub(super) fn distinct_below(count: usize, len: usize, rng: &mut Rng) -> Vec<usize> {
    if count.saturating_mul(3) > len {
        let mut all: Vec<usize> = (0..len).collect();
        for at in 0..count {
            all.swap(at, at + rng.below(len - at));
        }
        all.truncate(count);
        return all;
    }
    let mut seen =
        HashSet::with_hasher(foldhash::fast::FixedState::with_seed(hash::current_seed()));
    let mut drawn = Vec::with_capacity(count);
    while drawn.len() < count {
        let number = rng.below(len);
        if seen.insert(number) {
            drawn.push(number);
        }
    }
    drawn
}

/// Whether it is quicker to list all elements once than to draw so often: a draw from a packed value goes through it.
pub(super) fn are_many_draws(draws: usize, len: usize, is_table: bool) -> bool {
    draws >= len || draws > 2 && !is_table
}

/// Has `count` picks that may repeat replied one by one, each of which tells its length: together they may be far more than the
/// value. It ends early once they are too long for a reply.
pub(super) fn repeated(count: usize, mut reply_pick: impl FnMut() -> usize) {
    let (mut picks, mut bytes) = (0, 0);
    while picks < count && bytes <= REPLY_BYTES_MAX {
        bytes += reply_pick();
        picks += 1;
    }
}
