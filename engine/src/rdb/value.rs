//! Values of keys, written and read.
//!
//! Written are the forms of Redis 7.0: packed collections as they are stored, since both sides use
//! the same packed form, the others element by element. Read is every form since Redis 2.4.

use super::decode::{Decoder, Source, parse_double};
use super::encode::{StringWriter, double, length};
use super::intset::Intset;
use super::ziplist::Ziplist;
use super::zipmap::Zipmap;
use super::{Error, container, fields, kind, stream};
use crate::config::EngineLimits;
use crate::growth::{ELEMENT, IN_ORDER, IN_TABLE};
use crate::value::hash::Hash;
use crate::value::list::{End, List};
use crate::value::packed::{Item, Iter, Packed};
use crate::value::seen::Seen;
use crate::value::set::Set;
use crate::value::zset::{Inserted, ZSet};
use crate::value::{Value, ValueRef};
use std::borrow::Cow;
use std::ops::Range;

/// The type byte under which a value is written.
pub(crate) fn kind_of(value: ValueRef<'_>) -> u8 {
    match value {
        ValueRef::Int(_) | ValueRef::Str(_) => kind::STRING,
        ValueRef::List(_) => kind::LIST_QUICKLIST_2,
        ValueRef::Set(set) => match set.as_ints() {
            Some(_) => kind::SET_INTSET,
            // The packed form came with version 11.
            None => kind::SET,
        },
        ValueRef::ZSet(zset) => match zset.as_packed() {
            Some(_) => kind::ZSET_LISTPACK,
            None => kind::ZSET_2,
        },
        ValueRef::Hash(hash) if hash.is_dated() => kind::HASH_METADATA,
        ValueRef::Hash(hash) => match hash.as_packed() {
            Some(_) => kind::HASH_LISTPACK,
            None => kind::HASH,
        },
        ValueRef::Stream(stream) => stream::kind_of(stream),
    }
}

/// From this many elements on a value that is not packed is written in parts. A part is a few of them.
const LARGE_LEN: usize = 1024;
const _: () = assert!(crate::value::PACKED_MAX <= LARGE_LEN, "a read may unpack an open value");
/// Likewise for lists: nodes.
const LARGE_NODES: usize = 64;
/// Likewise for strings: bytes. Also the size of a part.
const LARGE_BYTES: usize = 64 * 1024;
/// Elements of a sorted set in one part.
const PART_LEN: usize = 64;

/// Whether writing a value at once would take noticeably long.
pub(crate) fn is_large(value: ValueRef<'_>) -> bool {
    match value {
        ValueRef::Int(_) => false,
        ValueRef::Str(bytes) => bytes.len() > LARGE_BYTES,
        ValueRef::List(list) => list.packs(0..usize::MAX).len() > LARGE_NODES,
        ValueRef::Set(set) => kind_of(value) == kind::SET && set.len() > LARGE_LEN,
        ValueRef::ZSet(zset) => kind_of(value) == kind::ZSET_2 && zset.len() > LARGE_LEN,
        ValueRef::Hash(hash) => kind_of(value) != kind::HASH_LISTPACK && hash.len() > LARGE_LEN,
        ValueRef::Stream(stream) => stream.log.nodes().len() > LARGE_NODES,
    }
}

/// Whether a collection can be written in parts however few elements it has: no read changes their order.
pub(crate) fn has_parts(value: ValueRef<'_>) -> bool {
    match value {
        ValueRef::Int(_) | ValueRef::Str(_) => false,
        ValueRef::List(_) | ValueRef::Stream(_) => true,
        ValueRef::Set(set) => set.is_table(),
        ValueRef::ZSet(_) => kind_of(value) == kind::ZSET_2,
        ValueRef::Hash(hash) => hash.is_table(),
    }
}

/// Writes what stands before the parts of a large value: how many bytes, nodes or elements.
pub(crate) fn write_head(value: ValueRef<'_>, strings: &StringWriter, out: &mut Vec<u8>) {
    let len = match value {
        ValueRef::Hash(hash) if hash.is_dated() => return fields::write_head(hash, strings, out),
        ValueRef::Str(bytes) => bytes.len(),
        ValueRef::List(list) => list.packs(0..usize::MAX).len(),
        ValueRef::Stream(stream) => stream.log.nodes().len(),
        _ => value.aggregate_len().unwrap_or(0),
    };
    length(len as u64, out);
}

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
        at = write_part(value, at, strings, out)?;
        if out.len() >= len_max {
            return Some(at);
        }
    }
}

fn write_part(
    value: ValueRef<'_>,
    at: u64,
    strings: &mut StringWriter,
    out: &mut Vec<u8>,
) -> Option<u64> {
    let from = at as usize;
    match value {
        ValueRef::Int(_) => None,
        ValueRef::Str(bytes) => {
            let to = bytes.len().min(from + LARGE_BYTES);
            out.extend_from_slice(&bytes[from..to]);
            (to < bytes.len()).then_some(to as u64)
        }
        ValueRef::List(list) => {
            for packed in list.packs(from..from + 1) {
                write_node(packed, strings, out);
            }
            (from + 1 < list.packs(0..usize::MAX).len()).then_some(at + 1)
        }
        ValueRef::ZSet(zset) => {
            let to = zset.len().min(from + PART_LEN);
            write_scored(zset, from..to, strings, out);
            (to < zset.len()).then_some(to as u64)
        }
        // Scans of a table that does not change visit everything exactly once.
        ValueRef::Set(set) => {
            let next = set.scan(at, |member| write_item(member, strings, out));
            (next != 0).then_some(next)
        }
        ValueRef::Hash(hash) => {
            let is_dated = hash.is_dated();
            let next = hash.scan(at, |field, value, deadline| {
                if is_dated {
                    return fields::write_field((field, value, deadline), strings, out);
                }
                write_item(field, strings, out);
                write_item(value, strings, out);
            });
            (next != 0).then_some(next)
        }
        ValueRef::Stream(stream) => match stream.log.nodes().get(from) {
            Some(node) => {
                stream::write_node(node, strings, out);
                Some(at + 1)
            }
            None => {
                stream::write_tail(stream, strings, out);
                None
            }
        },
    }
}

/// Writes a value without its type byte.
pub(crate) fn write(value: ValueRef<'_>, strings: &mut StringWriter, out: &mut Vec<u8>) {
    match value {
        ValueRef::Int(value) => strings.int_string(value, out),
        ValueRef::Str(bytes) => strings.string(bytes, out),
        ValueRef::List(list) => write_list(list, strings, out),
        ValueRef::Set(set) => write_set(set, strings, out),
        ValueRef::ZSet(zset) => write_zset(zset, strings, out),
        ValueRef::Hash(hash) => write_hash(hash, strings, out),
        ValueRef::Stream(stream) => stream::write(stream, strings, out),
    }
}

fn write_list(list: &List, strings: &mut StringWriter, out: &mut Vec<u8>) {
    let packs = list.packs(0..usize::MAX);
    length(packs.len() as u64, out);
    for packed in packs {
        write_node(packed, strings, out);
    }
}

fn write_node(packed: &Packed, strings: &mut StringWriter, out: &mut Vec<u8>) {
    length(container::PACKED, out);
    strings.string(packed.as_listpack(), out);
}

fn write_set(set: &Set, strings: &mut StringWriter, out: &mut Vec<u8>) {
    if let Some(ints) = set.as_ints() {
        let mut blob = Vec::with_capacity(8 + ints.raw().len());
        blob.extend_from_slice(&(ints.width() as u32).to_le_bytes());
        blob.extend_from_slice(&(ints.len() as u32).to_le_bytes());
        blob.extend_from_slice(ints.raw());
        return strings.string(&blob, out);
    }
    length(set.len() as u64, out);
    for member in set.iter() {
        write_item(member, strings, out);
    }
}

fn write_zset(zset: &ZSet, strings: &mut StringWriter, out: &mut Vec<u8>) {
    if let Some(packed) = zset.as_packed() {
        return strings.string(packed.as_listpack(), out);
    }
    length(zset.len() as u64, out);
    write_scored(zset, 0..zset.len(), strings, out);
}

fn write_scored(zset: &ZSet, ranks: Range<usize>, strings: &mut StringWriter, out: &mut Vec<u8>) {
    zset.visit(ranks, false, |member, score| {
        write_item(member, strings, out);
        double(score, out);
    });
}

fn write_hash(hash: &Hash, strings: &mut StringWriter, out: &mut Vec<u8>) {
    if let Some(packed) = hash.as_packed() {
        return strings.string(packed.as_listpack(), out);
    }
    if hash.is_dated() {
        fields::write_head(hash, strings, out);
        return hash.iter_dated().for_each(|field| fields::write_field(field, strings, out));
    }
    length(hash.len() as u64, out);
    for (field, value) in hash.iter() {
        write_item(field, strings, out);
        write_item(value, strings, out);
    }
}

pub(super) fn write_item(item: Item<'_>, strings: &mut StringWriter, out: &mut Vec<u8>) {
    match item {
        Item::Int(value) => strings.int_string(value, out),
        Item::Bytes(bytes) => strings.string(bytes, out),
    }
}

/// Whether a value is a table, and is written under a kind that packed ones have too.
pub(crate) fn is_hidden_table(value: ValueRef<'_>) -> bool {
    match value {
        ValueRef::Set(set) => set.is_table(),
        ValueRef::Hash(hash) => hash.is_dated() && hash.is_table(),
        _ => false,
    }
}

/// Whether a value is packed, and is written under a kind that tables have too.
pub(crate) fn is_hidden_packed(value: ValueRef<'_>) -> bool {
    [kind::SET, kind::HASH_METADATA].contains(&kind_of(value)) && !is_hidden_table(value)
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
        Stored::Packed => crate::value::PACKED_MAX,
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
        // As an intset each number would take as much as the largest.
        let set = read_set(Set::packed(), kind, input, &limits)?;
        return if set.is_empty() { Err(EMPTY) } else { Ok(Value::Set(set)) };
    }
    read(kind, input, &limits)
}

const EMPTY: Error = Error::Corrupt("empty collection");

/// Reads a value whose type byte was `kind`. Unless it is a stream, it has at least one element.
pub(crate) fn read<S: Source>(
    kind: u8,
    input: &mut Decoder<S>,
    limits: &EngineLimits,
) -> Result<Value, Error> {
    let value = match kind {
        kind::STRING => {
            return Ok(match input.string_value()? {
                Cow::Borrowed(bytes) => Value::from_bytes(bytes),
                Cow::Owned(long) => Value::Str(long),
            });
        }
        kind::LIST | kind::LIST_ZIPLIST | kind::LIST_QUICKLIST | kind::LIST_QUICKLIST_2 => {
            Value::List(read_list(kind, input, limits)?)
        }
        kind::SET | kind::SET_INTSET | kind::SET_LISTPACK => {
            Value::Set(read_set(Set::new(), kind, input, limits)?)
        }
        kind::ZSET | kind::ZSET_2 | kind::ZSET_ZIPLIST | kind::ZSET_LISTPACK => {
            Value::ZSet(read_zset(kind, input, limits)?)
        }
        kind::HASH | kind::HASH_ZIPMAP | kind::HASH_ZIPLIST | kind::HASH_LISTPACK => {
            Value::Hash(read_hash(kind, input, limits)?)
        }
        kind::HASH_METADATA_PRE_GA
        | kind::HASH_LISTPACK_EX_PRE_GA
        | kind::HASH_METADATA
        | kind::HASH_LISTPACK_EX
        | kind::HASH_VALKEY => Value::Hash(fields::read(kind, input, limits)?),
        kind::MODULE_PRE_GA | kind::MODULE_2 => return Err(Error::NotSupported("modules")),
        kind::STREAM_LISTPACKS
        | kind::STREAM_LISTPACKS_2
        | kind::STREAM_LISTPACKS_3
        | kind::STREAM_LISTPACKS_4
        | kind::STREAM_LISTPACKS_5 => {
            return Ok(Value::Stream(Box::new(stream::read(kind, input)?)));
        }
        _ => return Err(Error::Corrupt("unknown type of value")),
    };
    let len = match &value {
        Value::List(list) => list.len(),
        Value::Set(set) => set.len(),
        Value::ZSet(zset) => zset.len(),
        Value::Hash(hash) => hash.len(),
        Value::Int(_) | Value::Str(_) | Value::Stream(_) => 1,
    };
    if len == 0 { Err(EMPTY) } else { Ok(value) }
}

fn read_list<S: Source>(
    kind: u8,
    input: &mut Decoder<S>,
    limits: &EngineLimits,
) -> Result<List, Error> {
    let mut list = List::new();
    match kind {
        kind::LIST => {
            for _ in 0..input.count(1)? {
                list.push(End::Back, input.string()?, limits);
            }
        }
        kind::LIST_ZIPLIST => push_ziplist(&mut list, input.string()?, limits)?,
        kind::LIST_QUICKLIST => {
            for _ in 0..input.count(1)? {
                push_ziplist(&mut list, input.string()?, limits)?;
            }
        }
        _ => {
            for _ in 0..input.elements(2, ELEMENT)? {
                match input.length()? {
                    container::PLAIN => list.push(End::Back, input.string()?, limits),
                    container::PACKED => append_node(&mut list, &input.listpack_node()?, limits)?,
                    _ => return Err(Error::Corrupt("unknown container of a list")),
                }
            }
        }
    }
    Ok(list)
}

/// A node that no server makes is taken apart: each command would walk through all of it.
fn append_node(list: &mut List, node: &[u8], limits: &EngineLimits) -> Result<(), Error> {
    let (elements, len) = listpack(node)?;
    if len < usize::from(u16::MAX) && (len <= 64 || node.len() <= 128 << 10) {
        list.append_packed(elements.to_packed());
        return Ok(());
    }
    for element in elements {
        list.push(End::Back, element.bytes(&mut itoa::Buffer::new()), limits);
    }
    Ok(())
}

fn push_ziplist(list: &mut List, bytes: &[u8], limits: &EngineLimits) -> Result<(), Error> {
    for element in Ziplist::parse(bytes)?.iter() {
        list.push(End::Back, element.bytes(&mut itoa::Buffer::new()), limits);
    }
    Ok(())
}

fn read_set<S: Source>(
    mut set: Set,
    kind: u8,
    input: &mut Decoder<S>,
    limits: &EngineLimits,
) -> Result<Set, Error> {
    let mut seen = Seen::new();
    let mut add = |member: &[u8]| set.load(member, &mut seen, limits).then_some(()).ok_or(TWICE);
    let mut digits = itoa::Buffer::new();
    match kind {
        kind::SET => {
            for _ in 0..input.elements(1, IN_TABLE)? {
                add(input.string()?)?;
            }
        }
        kind::SET_INTSET => {
            let (bytes, mut room) = input.packed_string()?;
            let values = Intset::parse(bytes)?;
            room.take_elements(values.iter().count(), IN_TABLE)?;
            for value in values.iter() {
                add(digits.format(value).as_bytes())?;
            }
        }
        _ => {
            let (bytes, mut room) = input.packed_string()?;
            let (members, len) = listpack(bytes)?;
            room.take_elements(len, IN_TABLE)?;
            for member in members {
                add(member.bytes(&mut digits))?;
            }
        }
    }
    Ok(set)
}

pub(super) const TWICE: Error = Error::Corrupt("an element stands twice");

fn read_zset<S: Source>(
    kind: u8,
    input: &mut Decoder<S>,
    limits: &EngineLimits,
) -> Result<ZSet, Error> {
    let mut zset = ZSet::new();
    let mut member = Vec::new();
    match kind {
        kind::ZSET | kind::ZSET_2 => {
            for _ in 0..input.elements(2, IN_ORDER)? {
                input.string_into(&mut member)?;
                let score =
                    if kind == kind::ZSET { input.text_double()? } else { input.double()? };
                add_scored(&mut zset, &member, score, limits)?;
            }
        }
        kind::ZSET_ZIPLIST => {
            let (bytes, mut room) = input.packed_string()?;
            let list = Ziplist::parse(bytes)?;
            room.take_elements(list.len() / 2, IN_ORDER)?;
            for (member, score) in pairs(list.iter(), list.len())? {
                let score = score_of(score)?;
                add_scored(&mut zset, member.bytes(&mut itoa::Buffer::new()), score, limits)?;
            }
        }
        _ => {
            let (bytes, mut room) = input.packed_string()?;
            let (elements, len) = listpack(bytes)?;
            if len / 2 <= limits.zset_max_listpack_entries
                && are_short(&elements, limits.zset_max_listpack_value)
                && let Some(zset) = ZSet::from_packed(elements.to_packed(), limits)
            {
                return Ok(zset);
            }
            // Damaged, or too large for this engine's limits: the slow way tells.
            room.take_elements(len / 2, IN_ORDER)?;
            for (member, score) in pairs(elements, len)? {
                let score = score_of(score)?;
                add_scored(&mut zset, member.bytes(&mut itoa::Buffer::new()), score, limits)?;
            }
        }
    }
    Ok(zset)
}

fn add_scored(
    zset: &mut ZSet,
    member: &[u8],
    score: f64,
    limits: &EngineLimits,
) -> Result<(), Error> {
    if score.is_nan() {
        return Err(Error::Corrupt("a score is not a number"));
    }
    match zset.insert(member, score, limits) {
        Inserted::Added => Ok(()),
        Inserted::Moved | Inserted::Same => Err(TWICE),
    }
}

fn score_of(element: Item<'_>) -> Result<f64, Error> {
    match element {
        Item::Int(value) => Ok(value as f64),
        // Whatever a packed set would have taken.
        Item::Bytes(text) => {
            parse_double(text).or_else(|error| crate::num::parse_f64(text).ok_or(error))
        }
    }
}

fn read_hash<S: Source>(
    kind: u8,
    input: &mut Decoder<S>,
    limits: &EngineLimits,
) -> Result<Hash, Error> {
    let mut hash = Hash::new();
    match kind {
        kind::HASH => {
            let mut field = Vec::new();
            for _ in 0..input.elements(2, IN_TABLE)? {
                input.string_into(&mut field)?;
                set_field(&mut hash, &field, input.string()?, limits)?;
            }
        }
        kind::HASH_ZIPMAP => {
            let (bytes, mut room) = input.packed_string()?;
            let map = Zipmap::parse(bytes)?;
            room.take_elements(map.iter().count(), IN_TABLE)?;
            for (field, value) in map.iter() {
                set_field(&mut hash, field, value, limits)?;
            }
        }
        kind::HASH_ZIPLIST => {
            let (bytes, mut room) = input.packed_string()?;
            let list = Ziplist::parse(bytes)?;
            room.take_elements(list.len() / 2, IN_TABLE)?;
            set_pairs(&mut hash, pairs(list.iter(), list.len())?, limits)?;
        }
        _ => {
            let (bytes, mut room) = input.packed_string()?;
            let (elements, len) = listpack(bytes)?;
            if len / 2 <= limits.hash_max_listpack_entries
                && are_short(&elements, limits.hash_max_listpack_value)
                && let Some(hash) = Hash::from_packed(elements.to_packed(), limits)
            {
                return Ok(hash);
            }
            // Damaged, or too large for this engine's limits: the slow way tells.
            room.take_elements(len / 2, IN_TABLE)?;
            set_pairs(&mut hash, pairs(elements, len)?, limits)?;
        }
    }
    Ok(hash)
}

fn set_pairs<'a>(
    hash: &mut Hash,
    pairs: impl Iterator<Item = (Item<'a>, Item<'a>)>,
    limits: &EngineLimits,
) -> Result<(), Error> {
    let (mut field_digits, mut value_digits) = (itoa::Buffer::new(), itoa::Buffer::new());
    for (field, value) in pairs {
        let (field, value) = (field.bytes(&mut field_digits), value.bytes(&mut value_digits));
        set_field(hash, field, value, limits)?;
    }
    Ok(())
}

fn set_field(
    hash: &mut Hash,
    field: &[u8],
    value: &[u8],
    limits: &EngineLimits,
) -> Result<(), Error> {
    if hash.set(field, value, limits) { Ok(()) } else { Err(TWICE) }
}

fn pairs<'a>(
    mut elements: impl Iterator<Item = Item<'a>>,
    len: usize,
) -> Result<impl Iterator<Item = (Item<'a>, Item<'a>)>, Error> {
    if !len.is_multiple_of(2) {
        return Err(Error::Corrupt("a key without value"));
    }
    Ok(std::iter::from_fn(move || Some((elements.next()?, elements.next()?))))
}

/// An integer that stands in a packed form.
pub(super) fn item_number(item: Item<'_>) -> Result<i64, Error> {
    match item {
        Item::Int(value) => Ok(value),
        Item::Bytes(_) => Err(Error::Corrupt("a text where a number belongs")),
    }
}

/// Its elements and their number.
pub(super) fn listpack(bytes: &[u8]) -> Result<(Iter<'_>, usize), Error> {
    Iter::checked(bytes).ok_or(Error::Corrupt("listpack"))
}

/// False if they are certainly too long to stay packed, and not worth a copy. Scores do not go by `len_max`.
fn are_short(elements: &Iter<'_>, len_max: usize) -> bool {
    elements.clone().all(|it| !matches!(it, Item::Bytes(text) if text.len() > len_max.max(1024)))
}

#[cfg(test)]
#[path = "value_tests.rs"]
mod tests;
