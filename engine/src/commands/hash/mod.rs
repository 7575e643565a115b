//! The hash commands.

pub(super) mod expiry;

use super::collection::{Picks, are_many_draws, picks_args, repeated, scan_buckets};
use super::scan::{ScanOptions, cursor_arg};
use super::{Command, CommandResult, Ctx};
use crate::commands::error::CommandError;
use crate::commands::random::Rng;
use crate::memory::scratch::{PickScratch, Scratch};
use crate::session::reply::Reply;
use crate::store::LiveHash;
use crate::types::hash::Hash;
use crate::types::num::{LongDouble, add_long_double, int_arg, parse_i64};
use crate::types::packed::Item;
use crate::types::pick::Candidates;
use holdfast_proto::events::EventClasses;

pub(super) const COMMANDS: &[Command] = &[
    Command::new("hdel", hdel),
    Command::new("hexists", hexists),
    Command::new("hget", hget),
    Command::new("hgetall", |ctx, args| all(ctx, args, Parts::Both)),
    Command::new("hincrby", hincrby),
    Command::new("hincrbyfloat", hincrbyfloat),
    Command::new("hkeys", |ctx, args| all(ctx, args, Parts::Fields)),
    Command::new("hlen", hlen),
    Command::new("hmget", hmget),
    Command::new("hmset", hmset),
    Command::new("hrandfield", hrandfield),
    Command::new("hscan", hscan),
    Command::new("hset", hset),
    Command::new("hsetnx", hsetnx),
    Command::new("hstrlen", hstrlen),
    Command::new("hvals", |ctx, args| all(ctx, args, Parts::Values)),
];

// ---- writing -------------------------------------------------------------------------------------

fn hset(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let added = set_pairs(ctx, args, "hset")?;
    ctx.reply.count(added);
    Ok(())
}

fn hmset(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    set_pairs(ctx, args, "hmset")?;
    ctx.reply.ok();
    Ok(())
}

/// Sets all pairs; returns how many fields are new.
fn set_pairs(ctx: &mut Ctx<'_>, args: &[&[u8]], name: &str) -> Result<usize, CommandError> {
    let (pairs, odd) = args[2..].as_chunks::<2>();
    if !odd.is_empty() {
        return Err(CommandError::Arity(name.to_owned()));
    }
    let hash = ctx.keys.hash_or_new(args[1])?;
    let added = pairs.iter().filter(|[field, value]| hash.set(field, value, ctx.limits)).count();
    ctx.keys.changed_by(args[1], EventClasses::HASH, "hset");
    Ok(added)
}

fn hsetnx(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let exists =
        hash_without_due(ctx, args[1], args[2])?.is_some_and(|hash| hash.contains(args[2]));
    if !exists {
        ctx.keys.hash_or_new(args[1])?.set(args[2], args[3], ctx.limits);
        ctx.keys.changed_by(args[1], EventClasses::HASH, "hset");
    }
    ctx.reply.flag(!exists);
    Ok(())
}

/// A hash to change. If this field of it is due, it is deleted first.
fn hash_without_due<'a>(
    ctx: &'a mut Ctx<'_>,
    key: &[u8],
    field: &[u8],
) -> Result<Option<&'a mut Hash>, CommandError> {
    let is_dated = ctx.keys.hash_mut(key)?.is_some_and(|hash| hash.is_dated());
    if is_dated {
        ctx.keys.forget_due(key, &[field]);
    }
    ctx.keys.hash_mut(key)
}

/// Sets a field that is not due; it keeps its deadline.
fn update(ctx: &mut Ctx<'_>, key: &[u8], field: &[u8], value: &[u8]) -> CommandResult {
    let hash = ctx.keys.hash_or_new(key)?;
    let deadline =
        if hash.is_dated() { hash.get_dated(field).and_then(|(_, at)| at) } else { None };
    hash.set(field, value, ctx.limits);
    if deadline.is_some() {
        hash.set_deadline(field, deadline);
    }
    Ok(())
}

fn hdel(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let mut removed = 0;
    if let Some(hash) = ctx.keys.hash_mut(args[1])? {
        removed = args[2..].iter().filter(|field| hash.remove(field)).count();
    }
    if removed > 0 {
        ctx.keys.changed_by(args[1], EventClasses::HASH, "hdel");
    }
    ctx.reply.count(removed);
    Ok(())
}

fn hincrby(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let by = int_arg(args[3])?;
    let hash = hash_without_due(ctx, args[1], args[2])?;
    let old = match hash.and_then(|hash| hash.get(args[2])) {
        None => 0,
        Some(Item::Int(value)) => value,
        Some(Item::Bytes(text)) => {
            parse_i64(text).ok_or(CommandError::Text("ERR hash value is not an integer"))?
        }
    };
    let new = old
        .checked_add(by)
        .ok_or(CommandError::Text("ERR increment or decrement would overflow"))?;
    let text = itoa::Buffer::new().format(new).to_owned();
    update(ctx, args[1], args[2], text.as_bytes())?;
    ctx.keys.changed_by(args[1], EventClasses::HASH, "hincrby");
    ctx.reply.int(new);
    Ok(())
}

fn hincrbyfloat(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let by = LongDouble::parse(args[3]).ok_or(CommandError::NotFloat)?;
    if by.is_infinite() {
        return Err(CommandError::Text("ERR value is NaN or Infinity"));
    }
    let hash = hash_without_due(ctx, args[1], args[2])?;
    let old = match hash.and_then(|hash| hash.get(args[2])) {
        None => LongDouble::parse(b"0"),
        Some(item) => LongDouble::parse(item.bytes(&mut itoa::Buffer::new())),
    };
    let old = old.ok_or(CommandError::Text("ERR hash value is not a float"))?;
    let text = add_long_double(old, args[3])?;
    update(ctx, args[1], args[2], text.as_bytes())?;
    ctx.keys.changed_by(args[1], EventClasses::HASH, "hincrbyfloat");
    ctx.reply.bulk(text.as_bytes());
    Ok(())
}

// ---- reading -------------------------------------------------------------------------------------

fn hget(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let hash = ctx.keys.live_hash(args[1])?;
    ctx.reply.item_or_null(hash.get(args[2]));
    Ok(())
}

fn hmget(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let hash = ctx.keys.live_hash(args[1])?;
    ctx.reply.array(args.len() - 2);
    for field in &args[2..] {
        ctx.reply.item_or_null(hash.get(field));
    }
    Ok(())
}

fn hexists(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let exists = ctx.keys.live_hash(args[1])?.get(args[2]).is_some();
    ctx.reply.flag(exists);
    Ok(())
}

/// Counts fields that are due too, as Redis does until it has deleted them.
fn hlen(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let len = ctx.keys.hash(args[1])?.map_or(0, Hash::len);
    ctx.reply.count(len);
    Ok(())
}

fn hstrlen(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let len = ctx.keys.live_hash(args[1])?.get(args[2]).map_or(0, |value| value.text_len());
    ctx.reply.count(len);
    Ok(())
}

/// What HKEYS, HVALS and HGETALL return.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Parts {
    Fields,
    Values,
    Both,
}

fn all(ctx: &mut Ctx<'_>, args: &[&[u8]], parts: Parts) -> CommandResult {
    let hash = ctx.keys.live_hash(args[1])?;
    let len = hash.len();
    match parts {
        Parts::Both => ctx.reply.map(len),
        Parts::Fields | Parts::Values => ctx.reply.array(len),
    }
    for (field, value) in hash.pairs() {
        if parts != Parts::Values {
            ctx.reply.item(field);
        }
        if parts != Parts::Fields {
            ctx.reply.item(value);
        }
    }
    Ok(())
}

fn hscan(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let cursor = cursor_arg(args[2])?;
    let count_max = Scratch::of(&mut ctx.keys).elements_max();
    let live = ctx.keys.live_hash(args[1])?;
    let Some(hash) = live.stored() else {
        ctx.scan_header(0, 0);
        return Ok(());
    };
    let options = ScanOptions::parse(&args[3..])?;
    if options.type_name.is_some() || options.no_scores {
        return Err(CommandError::Syntax);
    }
    let mut found = Vec::new();
    let mut visited = 0;
    let cursor = scan_buckets(cursor, options.count.min(count_max), |cursor| {
        let next = hash.scan(cursor, |field, value, deadline| {
            visited += 1;
            if live.has(deadline) && options.matches(field.bytes(&mut itoa::Buffer::new())) {
                found.push((field, value));
            }
        });
        (next, visited)
    });
    ctx.reply.array(2);
    ctx.reply.bulk_unsigned(cursor);
    ctx.reply.array(found.len() * if options.no_values { 1 } else { 2 });
    for (field, value) in found {
        ctx.reply.item(field);
        if !options.no_values {
            ctx.reply.item(value);
        }
    }
    options.end()
}

// ---- random fields -------------------------------------------------------------------------------

fn hrandfield(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let picks = picks_args(&args[2..], "WITHVALUES")?;
    ctx.keys.tighten_bounds(args[1]);
    if let Some((Picks::Repeated(count), true)) = picks {
        ctx.keys.expect_lookups(args[1], count);
    }
    let scratch = PickScratch::of(&mut ctx.keys);
    let hash = ctx.keys.live_hash(args[1])?;
    let len = hash.len();
    let Some((picks, with_values)) = picks else {
        match len {
            0 => ctx.reply.null(),
            _ => ctx.reply.bulk(&Draw::new(hash, len, 1).one(&mut ctx.rng)),
        }
        return Ok(());
    };
    scratch.bear(picks.count(), len, hash.names())?;
    let nested = with_values && ctx.reply.is_resp3();
    let width = if with_values && !nested { 2 } else { 1 };
    let write = |reply: &mut Reply<'_>, field: &[u8]| {
        if nested {
            reply.array(2);
        }
        reply.bulk(field);
        if with_values {
            reply.item_or_null(hash.get(field));
        }
    };
    match picks {
        Picks::Repeated(count) if len > 0 => {
            let draw = Draw::new(hash, len, count);
            ctx.reply.array(count * width);
            repeated(count, || {
                let field = draw.one(&mut ctx.rng);
                write(&mut ctx.reply, &field);
                field.len()
            });
        }
        Picks::Distinct(count) | Picks::Repeated(count) => {
            let fields = distinct_fields(hash, len, count, &mut ctx.rng, scratch)?;
            ctx.reply.array(fields.len() * width);
            fields.iter().for_each(|field| write(&mut ctx.reply, field));
        }
    }
    Ok(())
}

fn distinct_fields(
    hash: LiveHash<'_>,
    len: usize,
    count: usize,
    rng: &mut Rng,
    scratch: PickScratch,
) -> Result<Vec<Vec<u8>>, CommandError> {
    if len == 0 {
        return Ok(Vec::new());
    }
    if count >= len {
        return Ok(hash.pairs().map(|(field, _)| field.to_vec()).collect());
    }
    let draw = Draw::new(hash, len, count);
    super::collection::distinct(count, len, rng, scratch, |rng| draw.one(rng), || candidates(hash))
}

fn candidates(hash: LiveHash<'_>) -> Candidates {
    Candidates::new(hash.pairs().map(|(field, _)| field.to_vec()))
}

/// Draws fields of a hash that has some.
struct Draw<'a> {
    hash: LiveHash<'a>,
    /// Those that are not due, if most are, or if that is quicker: the picks are the same then.
    live: Option<Candidates>,
}

impl<'a> Draw<'a> {
    fn new(hash: LiveHash<'a>, len: usize, draws: usize) -> Self {
        let mostly_due = hash.stored().is_some_and(|hash| len * 4 < hash.len());
        let is_quicker =
            |hash: &Hash| hash.len() == len && are_many_draws(draws, len, hash.is_table());
        let is_listed = mostly_due || hash.stored().is_some_and(is_quicker);
        Self { hash, live: is_listed.then(|| candidates(hash)) }
    }

    fn one(&self, rng: &mut Rng) -> Vec<u8> {
        if let Some(live) = &self.live {
            return live.choose(rng).to_vec();
        }
        loop {
            let field = self.hash.stored().expect("the hash has fields").random(rng);
            if self.hash.get(&field).is_some() {
                return field;
            }
        }
    }
}
