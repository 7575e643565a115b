//! What the RDB forms of all [data types](crate::types) share.
//!
//! Written are the forms of Redis 7.0: packed collections as they are stored, since both sides use
//! the same packed form, the others element by element. Read is every form since Redis 2.4.

use super::decode::{Decoder, Source};
use super::encode::StringWriter;
use super::{Error, kind};
use crate::config::EngineLimits;
use crate::types::packed::{Item, Iter};
use crate::types::set::Set;
use crate::types::{Value, ValueRef};

/// Writes the parts of a large value from `at` on (0 to begin) until `out` has `len_max` bytes, at
/// least one part. Returns where to go on, `None` at the end. The value must not change in between.
pub(crate) fn write_parts(
    value: ValueRef<'_>,
    mut at: u64,
    len_max: usize,
    strings: &mut StringWriter,
    out: &mut Vec<u8>,
) -> Option<u64> {
    loop {
        strings.spill.ease(out);
        at = value.encode_part(at, strings, out)?;
        if out.len() >= len_max {
            return Some(at);
        }
    }
}

pub(crate) fn write_item(item: Item<'_>, strings: &mut StringWriter, out: &mut Vec<u8>) {
    match item {
        Item::Int(value) => strings.int_string(value, out),
        Item::Bytes(bytes) => strings.string(bytes, out),
    }
}

/// How a collection was stored when it was written.
#[derive(Clone, Copy)]
pub(crate) enum Stored {
    Packed,
    Table,
    NotKnown,
}

/// As [`read`], for what an engine has written; `told` counts where the kind does not say. A table stays one, also if it has shrunk:
/// packed, each command on it would take many times as long here as on the primary, which is what clients wait for. And what was
/// packed stays so, also if the limits have been lowered since: tables would take up to twenty times the memory.
pub(crate) fn read_own<S: Source>(
    kind: u8,
    told: Stored,
    input: &mut Decoder<S>,
    limits: &EngineLimits,
) -> Result<Value, Error> {
    let stored = match kind {
        kind::HASH | kind::ZSET_2 => Stored::Table,
        kind::SET_INTSET | kind::HASH_LISTPACK | kind::ZSET_LISTPACK => Stored::Packed,
        _ => told,
    };
    let entries = match stored {
        Stored::Table => 0,
        Stored::Packed => crate::types::PACKED_MAX,
        _ => return read(kind, input, limits),
    };
    let limits = EngineLimits {
        hash_max_listpack_entries: entries,
        set_max_intset_entries: entries,
        set_max_listpack_entries: entries,
        zset_max_listpack_entries: entries,
        hash_max_listpack_value: usize::MAX,
        set_max_listpack_value: usize::MAX,
        zset_max_listpack_value: usize::MAX,
        ..limits.clone()
    };
    if kind == kind::SET && entries > 0 {
        return not_empty(Set::decode_packed(input, &limits)?);
    }
    read(kind, input, &limits)
}

/// Reads a value whose type byte was `kind`. A collection has at least one element.
pub(crate) fn read<S: Source>(
    kind: u8,
    input: &mut Decoder<S>,
    limits: &EngineLimits,
) -> Result<Value, Error> {
    match Value::decode(kind, input, limits) {
        Some(value) => not_empty(value?),
        None if matches!(kind, kind::MODULE_PRE_GA | kind::MODULE_2) => {
            Err(Error::NotSupported("modules"))
        }
        None => Err(Error::Corrupt(super::UNKNOWN_TYPE)),
    }
}

fn not_empty(value: Value) -> Result<Value, Error> {
    let is_empty = ValueRef::from(&value).aggregate_len() == Some(0);
    if is_empty { Err(Error::Corrupt("empty collection")) } else { Ok(value) }
}

pub(crate) const TWICE: Error = Error::Corrupt("an element stands twice");

pub(crate) fn pairs<'a>(
    mut elements: impl Iterator<Item = Item<'a>>,
    len: usize,
) -> Result<impl Iterator<Item = (Item<'a>, Item<'a>)>, Error> {
    if !len.is_multiple_of(2) {
        return Err(Error::Corrupt("a key without value"));
    }
    Ok(std::iter::from_fn(move || Some((elements.next()?, elements.next()?))))
}

/// An integer that stands in a packed form.
pub(crate) fn item_number(item: Item<'_>) -> Result<i64, Error> {
    match item {
        Item::Int(value) => Ok(value),
        Item::Bytes(_) => Err(Error::Corrupt("a text where a number belongs")),
    }
}

/// Its elements and their number.
pub(crate) fn listpack(bytes: &[u8]) -> Result<(Iter<'_>, usize), Error> {
    Iter::checked(bytes).ok_or(Error::Corrupt("listpack"))
}

/// False if they are certainly too long to stay packed, and not worth a copy. Scores do not go by `len_max`.
pub(crate) fn are_short(elements: &Iter<'_>, len_max: usize) -> bool {
    elements.clone().all(|it| !matches!(it, Item::Bytes(text) if text.len() > len_max.max(1024)))
}

#[cfg(test)]
#[path = "value_tests.rs"]
mod tests;
