//! What a write takes beyond the texts that it brings:  that counts as [`growth`](crate::growth) too.
//!
//! `SADD key x` makes a table of 25 KB of 500 packed numbers. How a value is stored is each replica's own affair, so this goes
//! by content alone: what could be packed before a command, and cannot after it, counts as if it had been converted.
//!
//! A command counts it when it has run ([`Growth::owe`](crate::growth::Growth::owe)), so only what it has really added. That may
//! overdraw the count, and what comes behind it is put off. What could overdraw it by too much is not begun ([`Estimate`]).

use crate::command::is_option;
use crate::config::EngineLimits;
use crate::keyspace::Keys;
use crate::value::hash::Hash;
use crate::value::packed::Item;
use crate::value::set::Set;
use crate::value::zset::ZSet;
use crate::value::{PACKED_MAX, ValueRef};
use holdfast_proto::command::{CommandSpec, Group, flag};
use std::collections::BTreeMap;

/// What a key with a string takes.
pub(crate) const KEY: usize = 48;
/// What a value of another type takes while it is small.
pub(crate) const COLLECTION: usize = 48;
/// What a stream, a consumer or an entry of a producer may take besides, and what a group may: the first ones bring their trees.
pub(crate) const STREAM_PART: usize = 320;
pub(crate) const GROUP: usize = 512;
/// What an element takes in a set or hash that is a table, and in such a sorted set.
pub(crate) const IN_TABLE: usize = 32;
pub(crate) const IN_ORDER: usize = 48;
/// What the table itself takes.
const TABLE: usize = 256;
/// No command makes more of the elements that a value has already.
const CONVERSION_MAX: usize = 2 * (TABLE + PACKED_MAX * IN_ORDER);
/// Nor of one of its arguments.
const ARGUMENT_MAX: usize = KEY + COLLECTION;
/// A HyperLogLog in its dense form.
pub(crate) const DENSE: usize = 12 << 10;
/// What an element adds to its sparse form.
const SPARSE: usize = 3;

/// A set, hash or sorted set before a command adds to it.
#[derive(Clone, Copy)]
pub(crate) struct Before {
    len: usize,
    per_element: usize,
    /// Beyond each of these lengths it may be converted.
    packed_lens: [usize; 2],
    /// It gets its first element that cannot be packed.
    is_unpacked: bool,
}

impl Before {
    /// `texts`: the members, or fields and values, that it gets.
    #[inline]
    pub(crate) fn of<'a>(
        value: ValueRef<'_>,
        mut texts: impl Iterator<Item = &'a [u8]>,
        limits: &EngineLimits,
    ) -> Self {
        let len = value.aggregate_len().unwrap_or(0);
        let Some(Packing { per_element, packed_lens, text_max }) = Packing::of(value, limits)
        else {
            return Self { len, per_element: 0, packed_lens: [usize::MAX; 2], is_unpacked: false };
        };
        let is_foreign = |item: Item<'_>| {
            if len > packed_lens[0] {
                !matches!(item.canonical(), Item::Int(_))
            } else {
                item.text_len() > text_max
            }
        };
        let is_unpacked = len <= packed_lens[0].max(packed_lens[1])
            && texts.any(|text| is_foreign(Item::Bytes(text)))
            && !has_any(value, is_foreign);
        Self { len, per_element, packed_lens, is_unpacked }
    }

    /// What it has taken by now, with so many elements.
    #[inline]
    pub(crate) fn grown_to(self, len: usize) -> usize {
        let outgrown = self.packed_lens.iter().any(|&max| self.len <= max && len > max);
        let converted =
            if self.is_unpacked || outgrown { TABLE + self.len * self.per_element } else { 0 };
        // Also of a short value: to know that it is packed one would have to go through it.
        converted + len.saturating_sub(self.len) * self.per_element
    }
}

/// When values of a type are packed.
struct Packing {
    per_element: usize,
    /// With so many elements of any kind, or numbers.
    packed_lens: [usize; 2],
    text_max: usize,
}

impl Packing {
    #[inline]
    fn of(value: ValueRef<'_>, limits: &EngineLimits) -> Option<Self> {
        let (per_element, packed_lens, text_max) = match value {
            ValueRef::Set(_) => (
                IN_TABLE,
                [limits.set_max_listpack_entries, limits.set_max_intset_entries],
                limits.set_max_listpack_value,
            ),
            ValueRef::Hash(_) => {
                (IN_TABLE, [limits.hash_max_listpack_entries; 2], limits.hash_max_listpack_value)
            }
            ValueRef::ZSet(_) => {
                (IN_ORDER, [limits.zset_max_listpack_entries; 2], limits.zset_max_listpack_value)
            }
            _ => return None,
        };
        Some(Self { per_element, packed_lens, text_max })
    }
}

fn has_any(value: ValueRef<'_>, is_such: impl Fn(Item<'_>) -> bool) -> bool {
    match value {
        ValueRef::Set(set) => set.iter().any(is_such),
        ValueRef::Hash(hash) => hash.iter().any(|(field, value)| is_such(field) || is_such(value)),
        ValueRef::ZSet(zset) => zset.iter().any(|(member, _)| is_such(member)),
        _ => false,
    }
}

/// What a whole value takes beyond its [`content_len`](crate::growth::content_len).
pub(crate) fn of_value(value: ValueRef<'_>, limits: &EngineLimits) -> usize {
    let Some(Packing { per_element, packed_lens, text_max }) = Packing::of(value, limits) else {
        return 0;
    };
    let len = value.aggregate_len().unwrap_or(0);
    let is_table = len > packed_lens[0] || has_any(value, |item| item.text_len() > text_max);
    // A field and its value count as two elements there.
    let counted = crate::growth::ELEMENT * if matches!(value, ValueRef::Hash(_)) { 2 } else { 1 };
    if is_table { TABLE + len * (per_element - counted) } else { 0 }
}

/// What a hash takes for having deadlines at all: while it is packed, each of its fields has room for one.
pub(crate) fn of_deadlines(keys: &mut Keys<'_>, key: &[u8]) -> usize {
    match keys.peek_live(key).map(|entry| entry.value()) {
        Some(ValueRef::Hash(hash)) if hash.has_deadlines() => for_deadlines(hash.len()),
        _ => 0,
    }
}

fn for_deadlines(fields: usize) -> usize {
    TABLE + fields.min(PACKED_MAX) * size_of::<u64>()
}

/// What commands may take, by the data before the first of them. It takes each element that they name for a new one.
#[derive(Default)]
pub(crate) struct Estimate<'a> {
    pub(crate) bytes: usize,
    /// By database and key.
    values: BTreeMap<(u16, &'a [u8]), Expected>,
}

/// What the commands so far make of one value.
#[derive(Default)]
struct Expected {
    added: usize,
    /// Each of these is counted once.
    is_converted: bool,
    is_dated: bool,
}

impl<'a> Estimate<'a> {
    /// Without a look at the data.
    #[inline]
    pub(crate) fn at_worst(arguments: usize) -> usize {
        CONVERSION_MAX + arguments * ARGUMENT_MAX
    }

    /// The command's arity is checked.
    pub(crate) fn add(
        &mut self,
        keys: &mut Keys<'_>,
        spec: &CommandSpec,
        args: &[&'a [u8]],
        limits: &EngineLimits,
    ) {
        let (set, hash, zset) = (Set::new(), Hash::new(), ZSet::new());
        let (set, hash, zset) = (ValueRef::Set(&set), ValueRef::Hash(&hash), ValueRef::ZSet(&zset));
        let &[_, key, ref rest @ ..] = args else { return };
        match (spec.name, rest) {
            ("sadd", _) => self.add_to(keys, (key, set), rest, rest.len(), limits),
            ("smove", [to, member @ ..]) => self.add_to(keys, (to, set), member, 1, limits),
            ("zadd" | "zincrby", _) => self.add_to(keys, (key, zset), rest, rest.len() / 2, limits),
            ("geoadd", _) => self.add_to(keys, (key, zset), rest, rest.len() / 3, limits),
            ("hset" | "hmset" | "hsetnx" | "hincrby" | "hincrbyfloat", _) => {
                self.add_to(keys, (key, hash), rest, rest.len() / 2, limits);
            }
            ("hsetex", _) => {
                self.add_to(keys, (key, hash), rest, rest.len() / 2, limits);
                self.add_deadlines(keys, key);
            }
            ("hexpire" | "hpexpire" | "hexpireat" | "hpexpireat" | "hgetex", _) => {
                self.add_deadlines(keys, key);
            }
            ("pfadd", _) => self.add_to_hyperloglog(keys, key, rest.len() * SPARSE, limits),
            ("pfmerge", _) => self.add_to_hyperloglog(keys, key, DENSE, limits),
            ("pfdebug", [key]) => self.add_to_hyperloglog(keys, key, DENSE, limits),
            ("xadd", _) => {
                self.value(keys, key, KEY + COLLECTION + STREAM_PART);
                let is_producer =
                    |arg: &&[u8]| is_option(arg, "IDMP") || is_option(arg, "IDMPAUTO");
                self.bytes += STREAM_PART * usize::from(rest.iter().any(is_producer));
            }
            ("xgroup", [stream, ..])
                if is_option(key, "CREATE") || is_option(key, "CREATECONSUMER") =>
            {
                self.value(keys, stream, KEY + STREAM_PART);
                self.bytes += GROUP;
            }
            ("mset" | "msetnx" | "msetex", _) => {
                // Not noted one by one: that would take as much as they do.
                let names = args[1 + usize::from(spec.name == "msetex")..].iter().step_by(2);
                self.bytes += KEY * names.filter(|name| keys.peek_live(name).is_none()).count();
            }
            _ if !spec.flags.has(flag::DENYOOM) => {}
            _ => {
                let is_string = matches!(spec.group, Group::String | Group::Bitmap);
                self.value(keys, key, if is_string { KEY } else { KEY + COLLECTION });
            }
        }
    }

    /// Counts so much if the key is new.
    fn value(&mut self, keys: &mut Keys<'_>, key: &'a [u8], bytes: usize) -> &mut Expected {
        self.values.entry((keys.db(), key)).or_insert_with(|| {
            self.bytes += if keys.peek_live(key).is_none() { bytes } else { 0 };
            Expected::default()
        })
    }

    /// `empty`: a value of the type that the command adds to.
    fn add_to(
        &mut self,
        keys: &mut Keys<'_>,
        (key, empty): (&'a [u8], ValueRef<'_>),
        texts: &[&[u8]],
        count: usize,
        limits: &EngineLimits,
    ) {
        let expected = self.value(keys, key, KEY + COLLECTION);
        let value = keys.peek_live(key).map_or(empty, |entry| entry.value());
        // It is gone through for the first text that converts it, and not for millions more.
        let texts = if expected.is_converted { &[] } else { texts };
        let mut before = Before::of(value, texts.iter().copied(), limits);
        before.len += expected.added;
        expected.is_converted |= before.is_unpacked;
        expected.added += count;
        self.bytes += before.grown_to(before.len + count);
    }

    fn add_deadlines(&mut self, keys: &mut Keys<'_>, key: &'a [u8]) {
        let expected = self.value(keys, key, 0);
        if !std::mem::replace(&mut expected.is_dated, true) && of_deadlines(keys, key) == 0 {
            let len = keys.peek_live(key).and_then(|entry| entry.value().aggregate_len());
            self.bytes += for_deadlines(len.unwrap_or(0) + expected.added);
        }
    }

    fn add_to_hyperloglog(
        &mut self,
        keys: &mut Keys<'_>,
        key: &'a [u8],
        bytes: usize,
        limits: &EngineLimits,
    ) {
        let expected = self.value(keys, key, KEY);
        let len = match keys.peek_live(key).map(|entry| entry.value()) {
            // Another text may be a number on another replica.
            Some(ValueRef::Str(text)) if text.starts_with(b"HYLL") => text.len() + expected.added,
            _ => expected.added,
        };
        let grown = if len + bytes > limits.hll_sparse_max_bytes { DENSE } else { len + bytes };
        let more = grown.saturating_sub(len);
        expected.added += more;
        self.bytes += more;
    }
}
