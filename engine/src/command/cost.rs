//! What commands cost a script: instructions of the interpreter, of which a core executes about a hundred
//! million in a second.
//!
//! A script may call a command as often as it likes, and what it calls counts as much as what it does itself.
//! Most commands take as long as their arguments and their reply, which are charged where they are
//! converted. Here are the others: they look at more than they tell. The figures are from
//! `bench/engine-vs-redis`, rounded up, and follow from content alone, so that all replicas count alike.

use super::is_option;
use super::stream::{id_arg, references_option, trim_of};
use crate::config::EngineLimits;
use crate::growth;
use crate::hyperloglog as hll;
use crate::keyspace::Keys;
use crate::num::parse_i64;
use crate::value::packed::Item;
use crate::value::stream::log::{Log, Trim, TrimUntil};
use crate::value::stream::{References, Stream, StreamId};
use crate::value::{Aggregate, PACKED_MAX, ValueRef};
use holdfast_proto::command::{self as table, CommandSpec, Group};
use std::collections::BTreeMap;

const SECOND: u64 = 100_000_000;

/// Instructions for what a command looks at in the values of its keys.
struct Rate {
    /// For a kibibyte of a string.
    kib: u64,
    /// For an element.
    element: u64,
}

const fn rate(kib: u64, element: u64) -> Option<Rate> {
    Some(Rate { kib, element })
}

fn rate_of(command: &str) -> Option<Rate> {
    match command {
        "bitcount" | "bitpos" | "digest" | "delex" | "delifeq" | "set" => rate(8, 0),
        "bitop" => rate(30, 0),
        "copy" => rate(10, 20),
        "getdel" | "getex" | "getset" | "append" => rate(4, 0),
        "pfadd" | "pfcount" | "pfmerge" => rate(300, 0),
        "lindex" | "lrange" | "lset" => rate(0, 1),
        "linsert" | "lpos" | "lrem" | "ltrim" => rate(0, 3),
        "sdiff" | "sdiffcard" | "sdiffstore" | "sinter" | "sintercard" | "sinterstore"
        | "sunion" | "sunioncard" | "sunionstore" => rate(0, 20),
        "zdiff" | "zdiffstore" | "zinter" | "zintercard" | "zinterstore" | "zunion"
        | "zunionstore" | "zrangestore" => rate(0, 50),
        "geosearch"
        | "geosearchstore"
        | "georadius"
        | "georadiusbymember"
        | "georadius_ro"
        | "georadiusbymember_ro" => rate(0, 30),
        "sort" | "sort_ro" => rate(0, 30),
        "xautoclaim" | "xclaim" | "xinfo|stream" | "xpending" | "xtrim" | "xgroup|destroy" => {
            rate(1, 1)
        }
        _ => None,
    }
}

/// What a call costs beside its arguments and its reply. Looks, and changes nothing.
pub(crate) fn of(keys: &mut Keys<'_>, spec: &CommandSpec, args: &[&[u8]]) -> u64 {
    match spec.name {
        "lcs" => return of_lcs(keys, args),
        "scan" => return of_scan_step(args).min(keys.count() * 5),
        "lindex" | "lrange" | "lset" | "ltrim" => {
            return of_list_places(keys, spec, args).unwrap_or(0);
        }
        "keys" => return keys.count() * 5,
        // Zeros up to the place that is written to.
        "setrange" => return end_of_growth(keys, args, 1) / 128,
        "setbit" => return end_of_growth(keys, args, 8) / 128,
        "copy" => {
            if let Some(ValueRef::Stream(stream)) = keys.peek_live(args[1]).map(|it| it.value()) {
                let nodes = stream.log.nodes().iter().map(|node| node.packed().byte_len() / 100);
                return (nodes.sum::<usize>() + growth::beside_entries(stream) / 4) as u64
                    + stream.log.len() * 20;
            }
        }
        "pfselftest" => return 2_000_000,
        // Every key that anybody waits for is looked at.
        "swapdb" | "flushdb" | "flushall" => {
            let fixed = if spec.name == "swapdb" { 3_000 } else { 30_000 };
            return fixed + keys.space().waiters.key_count() as u64 * 200;
        }
        // Numbers of thousands of digits.
        "incrbyfloat" => return string_len(keys, args[1]).min(5_000) * 20,
        // Shorter ones compare nothing.
        "set" if args.len() < 5 => return 0,
        // Each entry is looked for in all groups.
        "xadd" | "xtrim" if args[2..].iter().any(|arg| references_option(arg).is_some()) => {
            return match keys.peek_live(args[1]).map(|entry| entry.value()) {
                Some(ValueRef::Stream(stream)) => stream.log.len() * 20,
                _ => 0,
            };
        }
        _ => {}
    }
    let Some(rate) = rate_of(spec.name) else { return 0 };
    let Ok(found) = table::keys(spec, args) else { return 0 };
    let of_each = |key: &[u8]| of_key(keys, &rate, key) + of_long_elements(keys, &rate, key);
    found.iter().map(|position| args[position.index as usize]).map(of_each).sum()
}

/// What a call costs besides: next to nothing, unless its values are of an unusual shape.
pub(crate) fn of_shape(keys: &mut Keys<'_>, spec: &CommandSpec, args: &[&[u8]]) -> u64 {
    match spec.name {
        // They are asked of a copy.
        "object|encoding" | "object|refcount" | "memory|usage"
            if keys.clock().shows_content_only() =>
        {
            of_content(keys, args[2])
        }
        "dump" | "hvals" => of_content(keys, args[1]),
        "lcs" => string_len(keys, args[1]) + string_len(keys, args[2]),
        "bitfield" => end_of_fields(args).saturating_sub(string_len(keys, args[1])) / 128,
        // A field is made anew with its deadline.
        "hexpire" | "hexpireat" | "hpexpire" | "hpexpireat" | "hpersist" => {
            let Some(ValueRef::Hash(hash)) = value_of(keys, args[1]) else { return 0 };
            args.iter()
                .filter_map(|field| hash.get(field))
                .map(|it| it.text_len() as u64 / 16)
                .sum()
        }
        "incrbyfloat" | "hincrbyfloat" | "increx" => {
            let stored = match (value_of(keys, args[1]), args.get(2)) {
                (Some(ValueRef::Str(text)), _) => of_float(text),
                (Some(ValueRef::Hash(hash)), Some(field)) => {
                    hash.get(field).map_or(0, |it| of_float(it.bytes(&mut itoa::Buffer::new())))
                }
                _ => 0,
            };
            let first = if spec.name == "hincrbyfloat" { 3 } else { 2 };
            stored + args[first..].iter().map(|arg| of_float(arg)).sum::<u64>()
        }
        "xgroup|create" | "xgroup|destroy" => group_count(keys, args[2]) * 4,
        "xdelex" | "xackdel" => group_count(keys, args[1]) * args.len() as u64,
        "xgroup|createconsumer" | "xgroup|delconsumer" => of_group(keys, args[2], args[3]),
        "xpending" | "xautoclaim" => of_group(keys, args[1], args[2]),
        "xreadgroup" if args.iter().any(|arg| is_option(arg, "CLAIM")) => {
            // Options come in any order.
            let groups = args.windows(2).filter(|pair| is_option(pair[0], "GROUP"));
            let pairs = groups.flat_map(|pair| args.iter().map(|key| (*key, pair[1])));
            pairs.take(2 * args.len()).map(|(key, group)| of_group(keys, key, group) * 5).sum()
        }
        // Their timeouts.
        "blmpop" | "bzmpop" => of_float(args[1]),
        "blmove" | "blmovem" => args.get(5).map_or(0, |arg| of_float(arg)),
        "blpop" | "brpop" | "brpoplpush" | "bzpopmax" | "bzpopmin" => {
            of_float(args[args.len() - 1])
        }
        _ => 0,
    }
}

/// What a call costs besides: to go through a value that may be packed, once for each element that
/// it names. Whether it is may differ between replicas.
pub(crate) fn of_packed(
    keys: &mut Keys<'_>,
    spec: &CommandSpec,
    args: &[&[u8]],
    limits: &EngineLimits,
) -> u64 {
    /// So many elements are passed for the price of the call.
    const FREE: usize = 16;
    /// Of an element, moved for an instruction.
    const BYTES: usize = 256;
    let is_of_elements = matches!(
        spec.group,
        Group::Hash | Group::Set | Group::SortedSet | Group::Geo | Group::Stream
    );
    if !is_of_elements
        || spec.first_key != 1
        || matches!(spec.name, "hlen" | "scard" | "zcard" | "xlen")
    {
        return 0;
    }
    let searched = if spec.name == "geosearchstore" { args[2] } else { args[1] };
    let (len, rate, bytes_max) = match value_of(keys, searched) {
        Some(ValueRef::Hash(hash)) => (hash.len(), 2, limits.hash_max_listpack_value),
        Some(ValueRef::Set(set)) => (set.len(), 1, limits.set_max_listpack_value),
        Some(ValueRef::ZSet(zset)) => (zset.len(), 8, limits.zset_max_listpack_value),
        // Nodes are the same everywhere; those at the ends stand for all.
        Some(ValueRef::Stream(stream)) if spec.name != "xadd" => {
            let nodes = stream.log.nodes();
            let ends = nodes.front().into_iter().chain(nodes.back());
            return ends.map(|node| node.packed().byte_len() as u64 / 4).max().unwrap_or(0);
        }
        _ => return 0,
    };
    if len > PACKED_MAX {
        return 0;
    }
    let (rate, looks) = match spec.name {
        "hrandfield" | "spop" | "srandmember" | "zrandmember" => (20, 1),
        "hset" | "hmset" | "zadd" => (rate, (args.len() - 2).div_ceil(2)),
        "hdel" | "hmget" | "sadd" | "smismember" | "srem" | "zmscore" | "zrem" => {
            (rate, args.len() - 2)
        }
        // Several looks for each field behind `FIELDS n`.
        _ if spec.group == Group::Hash => (rate, args.len().saturating_sub(3).max(1)),
        _ => (rate, places_named(spec.name, args).max(1)),
    };
    (len.saturating_sub(FREE) * (rate + bytes_max / BYTES) * looks) as u64
}

fn places_named(command: &str, args: &[&[u8]]) -> usize {
    match command {
        "geoadd" => (args.len() - 2) / 3,
        "geohash" | "geopos" => args.len() - 2,
        "geosearch" | "geosearchstore" => {
            args.iter().filter(|arg| is_option(arg, "FROMMEMBER")).count()
        }
        _ => 0,
    }
}

/// For its buckets; the keys in them are charged when they are found.
fn of_scan_step(args: &[&[u8]]) -> u64 {
    let counts = args.windows(2).filter(|pair| is_option(pair[0], "COUNT"));
    let count = counts.filter_map(|pair| parse_i64(pair[1])).fold(10, i64::max);
    count.unsigned_abs().saturating_mul(100)
}

/// The way from the nearer end of a list, and what LTRIM removes.
fn of_list_places(keys: &mut Keys<'_>, spec: &CommandSpec, args: &[&[u8]]) -> Option<u64> {
    /// Elements of a node that may have to be passed.
    const NODE: i64 = 2_000;
    let ValueRef::List(list) = value_of(keys, args[1])? else { return None };
    let len = list.len() as i64;
    let place = |arg| parse_i64(arg).map(|at| if at < 0 { at + len } else { at }.clamp(0, len));
    let first = place(args[2])?;
    let cost = match spec.name {
        "ltrim" => 3 * len.min(NODE + first + len - place(args[3])?),
        _ => len.min(NODE + first.min(len - first)),
    };
    Some(cost as u64)
}

fn value_of<'a>(keys: &'a mut Keys<'_>, key: &[u8]) -> Option<ValueRef<'a>> {
    keys.peek_live(key).map(|entry| entry.value())
}

fn stream_of<'a>(keys: &'a mut Keys<'_>, key: &[u8]) -> Option<&'a Stream> {
    let ValueRef::Stream(stream) = value_of(keys, key)? else { return None };
    Some(stream)
}

/// To copy a value.
fn of_content(keys: &mut Keys<'_>, key: &[u8]) -> u64 {
    let beside = stream_of(keys, key).map_or(0, growth::beside_entries);
    let bytes = value_of(keys, key).map_or(0, growth::content_len);
    // In steps that are longer than a number, which one replica may keep as text.
    (bytes / 32 * 4 + beside / 4) as u64
}

pub(super) fn group_count(keys: &mut Keys<'_>, key: &[u8]) -> u64 {
    stream_of(keys, key).and_then(Stream::groups).map_or(0, |groups| groups.len() as u64)
}

/// To go through what a group of consumers has.
fn of_group(keys: &mut Keys<'_>, key: &[u8], name: &[u8]) -> u64 {
    let group = stream_of(keys, key).and_then(|stream| stream.group(name));
    group.map_or(0, |group| (group.consumer_count() + group.pending_len()) as u64)
}

/// A number with hundreds of digits, or an exponent of that many, is worked out digit by digit.
fn of_float(text: &[u8]) -> u64 {
    const DIGITS: usize = 300;
    let is_long = text.len() > DIGITS || {
        let exponent = text.iter().rposition(|byte| b"eEpP".contains(byte));
        let exponent =
            exponent.and_then(|at| str::from_utf8(&text[at + 1..]).ok()?.parse::<isize>().ok());
        exponent.is_some_and(|exponent| exponent.unsigned_abs() > DIGITS)
    };
    if is_long { 30_000 } else { 0 }
}

/// About the last byte that a BITFIELD writes.
fn end_of_fields(args: &[&[u8]]) -> u64 {
    let writes = args.windows(3).filter(|it| is_option(it[0], "SET") || is_option(it[0], "INCRBY"));
    let bits = writes.filter_map(|write| match write[2].strip_prefix(b"#") {
        Some(place) => parse_i64(place)?.checked_mul(parse_i64(write[1].get(1..)?)?),
        None => parse_i64(write[2]),
    });
    // What is further out is refused.
    bits.filter_map(|bits| u32::try_from(bits).ok()).max().map_or(0, |bits| u64::from(bits / 8))
}

/// Commands that hash, sort or copy elements take longer than their rate says if those are long.
fn of_long_elements(keys: &mut Keys<'_>, rate: &Rate, key: &[u8]) -> u64 {
    /// What the rates allow for.
    const ORDINARY_BYTES: usize = 512;
    if rate.element < 20 {
        return 0;
    }
    let Some(entry) = keys.peek_live(key) else { return 0 };
    let value = entry.value();
    let allowed = value.aggregate_len().unwrap_or(0) * ORDINARY_BYTES;
    let lengths = |item: Item<'_>| item.text_len();
    // What the value takes on this replica only saves the look: no element is much longer than its memory.
    let bytes: usize = match value {
        ValueRef::List(list) if list.memory() > allowed / 2 => list.iter().map(lengths).sum(),
        ValueRef::Set(set) if set.memory() > allowed / 2 => set.iter().map(lengths).sum(),
        ValueRef::ZSet(zset) if zset.memory() > allowed / 2 => {
            zset.iter().map(|(member, _)| member.text_len()).sum()
        }
        ValueRef::Hash(hash) if hash.memory() > allowed / 2 => {
            hash.iter().map(|(field, value)| field.text_len() + value.text_len()).sum()
        }
        _ => 0,
    };
    bytes.saturating_sub(allowed) as u64 / 4
}

fn of_key(keys: &mut Keys<'_>, rate: &Rate, key: &[u8]) -> u64 {
    match keys.peek_live(key).map_or(ValueRef::Int(0), |entry| entry.value()) {
        ValueRef::Int(_) | ValueRef::Str(_) => (string_len(keys, key) * rate.kib) >> 10,
        ValueRef::Stream(stream) => stream.log.len() * rate.element,
        value => value.aggregate_len().unwrap_or(0) as u64 * rate.element,
    }
}

/// Whether a command looks through the values of any number of keys.
pub(super) fn combines(spec: &CommandSpec) -> bool {
    rate_of(spec.name).is_some() && (spec.last_key < 0 || spec.flags.has(table::flag::MOVABLEKEYS))
}

/// Whether such a command names large values so often that it takes a second more than to look through each twice.
/// It would be taken for one that never ends, which costs a process.
pub(super) fn repeats_too_much(keys: &mut Keys<'_>, spec: &CommandSpec, args: &[&[u8]]) -> bool {
    let (Some(rate), Ok(found)) = (rate_of(spec.name), table::keys(spec, args)) else {
        return false;
    };
    let mut names: Vec<&[u8]> =
        found.iter().map(|position| args[position.index as usize]).collect();
    names.sort_unstable();
    let repeated = names.chunk_by(|a, b| a == b).filter(|same| same.len() > 2);
    repeated.map(|same| (same.len() as u64 - 2) * of_look(keys, &rate, same[0])).sum::<u64>()
        > SECOND
}

/// Whether a command looks for elements in the value of its first key, which may be packed.
pub(super) fn looks_up_elements(spec: &CommandSpec) -> bool {
    matches!(spec.group, Group::Hash | Group::Set | Group::SortedSet | Group::Geo)
        && spec.first_key == 1
        && spec.last_key == 1
        && !spec.flags.has(table::flag::MOVABLEKEYS)
        && !matches!(spec.name, "hlen" | "scard" | "zcard")
}

/// Whether a command names so many more ids than the nodes of its stream have entries that it takes a second more.
/// Each is looked for from the front of its node.
#[inline]
pub(super) fn names_too_many_ids(keys: &mut Keys<'_>, spec: &CommandSpec, args: &[&[u8]]) -> bool {
    const FEW: usize = 16;
    args.len() > FEW && names_ids(spec) && of_ids(keys, args, true) > SECOND
}

fn names_ids(spec: &CommandSpec) -> bool {
    matches!(spec.name, "xackdel" | "xclaim" | "xdel" | "xdelex" | "xnack")
}

/// To find the ids among the arguments; `surplus`: only those beyond the entries of their node.
fn of_ids(keys: &mut Keys<'_>, args: &[&[u8]], surplus: bool) -> u64 {
    let Some(log) = stream_of(keys, args[1]).map(|stream| &stream.log) else { return 0 };
    let mut counts = BTreeMap::new();
    for at in args[2..].iter().filter_map(|arg| log.node_of(id_arg(arg).ok()?)) {
        *counts.entry(at).or_insert(0u64) += 1;
    }
    // A node goes with its last entry, and the ids that are left are looked for in the one before: its place, and the longest way.
    let (mut cost, mut fallback) = (0, (usize::MAX, 0));
    for (at, count) in counts {
        let (head, own) = (log.nodes()[at].head(), log.nodes()[at].packed().len_at_most() as u64);
        let before = match at.checked_sub(1) {
            Some(before) if before == fallback.0 => fallback.1,
            Some(before) => log.nodes()[before].packed().len_at_most() as u64,
            None => 0,
        };
        let left = count.saturating_sub(head.live);
        let within = if surplus { count.saturating_sub(head.live + head.deleted) } else { count };
        cost += within * own + left * before.saturating_sub(own);
        fallback = (at, if count >= head.live { own.max(before) } else { own });
    }
    cost
}

/// To find an id: an instruction for each element of its node. Those of wide ones are not counted one by one.
pub(super) fn of_way(log: &Log, id: StreamId) -> usize {
    log.node_of(id).map_or(0, |at| log.nodes()[at].packed().len_at_most())
}

/// What a call costs besides: what it goes through without telling of it.
pub(crate) fn of_lookups(
    keys: &mut Keys<'_>,
    spec: &CommandSpec,
    args: &[&[u8]],
    limits: &EngineLimits,
) -> u64 {
    match spec.name {
        _ if names_ids(spec) => of_ids(keys, args, false),
        "xadd" | "xtrim" => of_trim(keys, spec, args, limits).unwrap_or(0),
        // Compressed, and made anew element by element.
        "dump" => 16 * of_content(keys, args[1]) + 100 * len_of(keys, args[1]),
        "object|encoding" | "object|refcount" | "memory|usage"
            if keys.clock().shows_content_only() =>
        {
            100 * len_of(keys, args[2])
        }
        "hrandfield" | "zrandmember"
            if args.len() > 3 || spec.name == "zrandmember" && args.len() > 2 =>
        {
            let (len, count) = (len_of(keys, args[1]), parse_i64(args[2]).unwrap_or(0));
            let picks =
                if count < 0 { count.unsigned_abs().min(1 << 24) } else { len.min(count as u64) };
            if len <= PACKED_MAX as u64 { picks * len.saturating_sub(16) } else { 0 }
        }
        "xinfo|stream" => group_count(keys, args[2]) * 10,
        // They are worked out with 80 bits, in software.
        "incrbyfloat" | "hincrbyfloat" => 1_000 + 2 * of_shape(keys, spec, args),
        // A small value is put in order.
        "hscan" | "sscan" => 60 * small_len_of(keys, args[1]),
        // A packed result is gone through for each member.
        "sdiffstore" | "sinterstore" | "sunion" | "sunionstore" => {
            args[1..].iter().map(|key| 80 * small_len_of(keys, key)).sum()
        }
        // Each score that is passed is parsed.
        _ if spec.group == Group::SortedSet => of_packed(keys, spec, args, limits),
        _ => of_registers(keys, spec, args),
    }
}

fn len_of(keys: &mut Keys<'_>, key: &[u8]) -> u64 {
    value_of(keys, key).and_then(|value| value.aggregate_len()).unwrap_or(0) as u64
}

/// 0 unless the value may be packed.
fn small_len_of(keys: &mut Keys<'_>, key: &[u8]) -> u64 {
    Some(len_of(keys, key)).filter(|len| *len <= PACKED_MAX as u64).unwrap_or(0)
}

/// The first node is gone through, and each entry that may go is looked for in all groups, the new one too.
fn of_trim(
    keys: &mut Keys<'_>,
    spec: &CommandSpec,
    args: &[&[u8]],
    limits: &EngineLimits,
) -> Option<u64> {
    let (trim, references) = trim_of(args, spec.name == "xadd", limits)?;
    let groups = group_count(keys, args[1]);
    let log = &stream_of(keys, args[1])?.log;
    let len = log.len() + 1;
    let entries = match (trim, references) {
        (_, References::Keep) => 0,
        (Trim { until: TrimUntil::MaxLen(max), .. }, References::Delete) => len.saturating_sub(max),
        (Trim { limit: limit @ 1.., .. }, References::Delete) => len.min(limit),
        _ => len,
    };
    let is_short = matches!(trim.until, TrimUntil::MaxLen(max) if len <= max);
    let first = log.nodes().front().filter(|_| !trim.approximate && !is_short);
    Some(entries * groups * 3 + first.map_or(0, |node| 3 * node.packed().len_at_most() as u64))
}

/// What a reply costs besides its bytes: each value is written, read and made one of Lua's.
pub(crate) fn of_reply(spec: &CommandSpec, args: &[&[u8]], reply: &[u8]) -> u64 {
    // Pending entries are each looked for in their node.
    let looks_up = spec.name == "xreadgroup"
        && (args.iter().any(|arg| is_option(arg, "CLAIM"))
            || args
                .iter()
                .rev()
                .take_while(|arg| !is_option(arg, "STREAMS"))
                .any(|arg| id_arg(arg).is_ok()));
    let (mut rest, mut values) = (reply, 0u64);
    while let Some(end) = memchr::memchr(b'\n', rest) {
        let bytes = match &rest[..end] {
            [b'$' | b'=', len @ .., b'\r'] => {
                parse_i64(len).and_then(|len| usize::try_from(len).ok())
            }
            _ => None,
        };
        rest = rest.get(end + 1 + bytes.map_or(0, |len| len + 2)..).unwrap_or_default();
        values += 1;
    }
    // The first is part of the call.
    values.saturating_sub(1) * if looks_up { 150 } else { 40 }
}

/// To go through the registers of a HyperLogLog, however short its value is.
fn of_registers(keys: &mut Keys<'_>, spec: &CommandSpec, args: &[&[u8]]) -> u64 {
    /// Once through all of them.
    const PASS: u64 = 2_000;
    let mut sparse_len = |key| match value_of(keys, key) {
        Some(ValueRef::Str(value)) if hll::is_valid(value) && hll::is_sparse(value) => {
            value.len() as u64
        }
        _ => 0,
    };
    match spec.name {
        "pfadd" if args.len() > 2 => {
            let (len, count) = (sparse_len(args[1]), args.len() as u64 - 2);
            let is_dense = len == 0 && value_of(keys, args[1]).is_some();
            // It may grow to the usual limit.
            if is_dense { 0 } else { count * (len + count.min(1_500)) / 4 }
        }
        "pfcount" if args.len() > 2 => {
            PASS + args[1..].iter().map(|key| 2 * sparse_len(key)).sum::<u64>()
        }
        "pfmerge" => 3 * PASS + args[1..].iter().map(|key| 10 * sparse_len(key)).sum::<u64>(),
        "pfdebug" => 10 * PASS + 10 * sparse_len(args[2]),
        _ => 0,
    }
}

/// To look through a value once.
fn of_look(keys: &mut Keys<'_>, rate: &Rate, key: &[u8]) -> u64 {
    of_key(keys, rate, key) + of_long_elements(keys, rate, key)
}

/// The same for the writes of a transaction together, by the data before it. Only those count that look through a
/// whole value for certain: a thousand `LREM`s on a long list may take no time.
#[derive(Default)]
pub(crate) struct Repeats<'a> {
    /// How often each key of each database is looked through by each command, and what that costs.
    looks: BTreeMap<(u16, &'a [u8], &'static str), (u32, u64)>,
    beyond_twice: u64,
}

impl<'a> Repeats<'a> {
    pub(super) fn counts(spec: &CommandSpec) -> bool {
        matches!(spec.name, "bitop" | "copy" | "pfmerge" | "sort")
            || matches!(spec.name.get(1..), Some("unionstore" | "interstore" | "diffstore"))
    }

    /// For a command that [`Self::counts`].
    pub(crate) fn add(&mut self, keys: &mut Keys<'_>, spec: &CommandSpec, args: &[&'a [u8]]) {
        let found = table::keys(spec, args);
        let (Some(rate), Ok(found)) = (rate_of(spec.name), found) else { return };
        let db = keys.db();
        let named = found.iter().map(|position| args[position.index as usize]);
        let known = &mut self.looks;
        let mut costs = named.map(|key| {
            let (_, cost) =
                known.entry((db, key, spec.name)).or_insert_with(|| (0, of_look(keys, &rate, key)));
            (*cost, key)
        });
        let sources: Vec<_> = match spec.name {
            "copy" | "sort" => costs.take(1).collect(),
            "sdiffstore" | "zdiffstore" => costs.nth(1).into_iter().collect(),
            "sinterstore" | "zinterstore" => costs.skip(1).min().into_iter().collect(),
            _ => costs.skip(1).collect(),
        };
        for (cost, key) in sources {
            let (looks, _) = self.looks.entry((db, key, spec.name)).or_default();
            *looks += 1;
            self.beyond_twice += if *looks > 2 { cost } else { 0 };
        }
    }

    pub(crate) fn are_too_many(&self) -> bool {
        self.beyond_twice > 4 * SECOND
    }
}

fn string_len(keys: &mut Keys<'_>, key: &[u8]) -> u64 {
    match keys.peek_live(key).map(|entry| entry.value()) {
        // Another replica may keep it as text.
        Some(ValueRef::Int(number)) => itoa::Buffer::new().format(number).len() as u64,
        Some(ValueRef::Str(bytes)) => bytes.len() as u64,
        _ => 0,
    }
}

/// A table with a cell for each pair of bytes.
fn of_lcs(keys: &mut Keys<'_>, args: &[&[u8]]) -> u64 {
    string_len(keys, args[1]).saturating_mul(string_len(keys, args[2])) / 4
}

fn end_of_growth(keys: &mut Keys<'_>, args: &[&[u8]], per_byte: u64) -> u64 {
    let offset = parse_i64(args[2]).and_then(|offset| u64::try_from(offset).ok()).unwrap_or(0);
    // What is further out is refused.
    if offset / per_byte >= super::string::STRING_LEN_MAX as u64 {
        return 0;
    }
    (offset / per_byte).saturating_sub(string_len(keys, args[1]))
}
