//! The set commands.

use super::collection::{
    Picks, Remainder, are_many_draws, at_least, count_arg, distinct, numkeys_arg, repeated,
    scan_buckets, signed_arg,
};
use super::scan::{ScanOptions, cursor_arg};
use super::{Command, CommandResult, Ctx, is_option};
use crate::commands::error::CommandError;
use crate::commands::random::Rng;
use crate::memory::scratch::{PickScratch, Scratch};
use crate::session::reply::Reply;
use crate::types::hyperloglog;
use crate::types::packed::{IntText, Item};
use crate::types::set::Set;
use crate::types::{DataType, Value};
use holdfast_proto::events::EventClasses;

pub(super) const COMMANDS: &[Command] = &[
    Command::new("sadd", sadd),
    Command::new("scard", scard),
    Command::new("sdiff", |ctx, args| combine(ctx, &args[1..], Operation::Difference)),
    Command::new("sdiffcard", sdiffcard),
    Command::new("sdiffstore", |ctx, args| combine_store(ctx, args, Operation::Difference)),
    Command::new("sinter", |ctx, args| combine(ctx, &args[1..], Operation::Intersection)),
    Command::new("sintercard", sintercard),
    Command::new("sinterstore", |ctx, args| combine_store(ctx, args, Operation::Intersection)),
    Command::new("sismember", sismember),
    Command::new("smembers", smembers),
    Command::new("smismember", smismember),
    Command::new("smove", smove),
    Command::new("spop", spop),
    Command::new("srandmember", srandmember),
    Command::new("srem", srem),
    Command::new("sscan", sscan),
    Command::new("sunion", |ctx, args| combine(ctx, &args[1..], Operation::Union)),
    Command::new("sunioncard", sunioncard),
    Command::new("sunionstore", |ctx, args| combine_store(ctx, args, Operation::Union)),
];

// ---- members -------------------------------------------------------------------------------------

fn sadd(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let added = add_members(ctx, args[1], &args[2..])?;
    ctx.reply.count(added);
    Ok(())
}

/// Returns how many are new.
fn add_members(ctx: &mut Ctx<'_>, key: &[u8], members: &[&[u8]]) -> Result<usize, CommandError> {
    let set = ctx.keys.set_or_new(key)?;
    let added = members.iter().filter(|member| set.add(member, ctx.limits)).count();
    if added > 0 {
        ctx.keys.changed_by(key, EventClasses::SET, "sadd");
    }
    Ok(added)
}

fn srem(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let mut removed = 0;
    if let Some(set) = ctx.keys.set_mut(args[1])? {
        removed = args[2..].iter().filter(|member| set.remove(member)).count();
    }
    if removed > 0 {
        ctx.keys.changed_by(args[1], EventClasses::SET, "srem");
    }
    ctx.reply.count(removed);
    Ok(())
}

/// About what a key with a set takes besides its name and its members.
const NEW_SET_BYTES: usize = 96;

fn smove(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let (source, target, member) = (args[1], args[2], args[3]);
    if !ctx.keys.exists(source) {
        ctx.reply.int(0);
        return Ok(());
    }
    let present = ctx.keys.set_mut(source)?.is_some_and(|set| set.contains(member));
    let is_new = ctx.keys.set_mut(target)?.is_none();
    if present && source != target {
        if is_new {
            crate::memory::growth::tolerate(&mut ctx.keys, target.len() + NEW_SET_BYTES)?;
        } else {
            crate::memory::growth::tolerate_elements(&mut ctx.keys, 1)?;
        }
        if let Some(set) = ctx.keys.set_mut(source)? {
            set.remove(member);
        }
        ctx.keys.changed_by(source, EventClasses::SET, "srem");
        add_members(ctx, target, &[member])?;
    }
    ctx.reply.flag(present);
    Ok(())
}

fn scard(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let len = ctx.keys.set(args[1])?.map_or(0, Set::len);
    ctx.reply.count(len);
    Ok(())
}

fn sismember(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let present = ctx.keys.set(args[1])?.is_some_and(|set| set.contains(args[2]));
    ctx.reply.flag(present);
    Ok(())
}

fn smismember(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let set = ctx.keys.set(args[1])?;
    ctx.reply.array(args.len() - 2);
    for member in &args[2..] {
        ctx.reply.flag(set.is_some_and(|set| set.contains(member)));
    }
    Ok(())
}

fn smembers(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let set = ctx.keys.set(args[1])?;
    let len = set.map_or(0, Set::len);
    ctx.reply.set(len);
    for member in set.into_iter().flat_map(Set::iter) {
        ctx.reply.item(member);
    }
    Ok(())
}

fn sscan(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let cursor = cursor_arg(args[2])?;
    let count_max = Scratch::of(&mut ctx.keys).elements_max();
    let Some(set) = ctx.keys.set(args[1])? else {
        ctx.scan_header(0, 0);
        return Ok(());
    };
    let options = ScanOptions::parse(&args[3..])?;
    if options.type_name.is_some() || options.no_values || options.no_scores {
        return Err(CommandError::Syntax);
    }
    let mut found = Vec::new();
    let mut visited = 0;
    let cursor = scan_buckets(cursor, options.count.min(count_max), |cursor| {
        let next = set.scan(cursor, |member| {
            visited += 1;
            if options.matches(member.bytes(&mut itoa::Buffer::new())) {
                found.push(member);
            }
        });
        (next, visited)
    });
    ctx.reply.array(2);
    ctx.reply.bulk_unsigned(cursor);
    ctx.reply.array(found.len());
    found.into_iter().for_each(|member| ctx.reply.item(member));
    options.end()
}

// ---- random members ------------------------------------------------------------------------------

fn spop(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    match args {
        [_, key] => spop_one(ctx, key),
        [_, key, count] => spop_many(ctx, key, count_arg(count)?),
        _ => Err(CommandError::Syntax),
    }
}

fn spop_one(ctx: &mut Ctx<'_>, key: &[u8]) -> CommandResult {
    let Some(set) = ctx.keys.set_mut(key)? else {
        ctx.reply.null();
        return Ok(());
    };
    let member = set.random(&mut ctx.rng);
    set.remove(&member);
    ctx.keys.changed_by(key, EventClasses::SET, "spop");
    ctx.reply.bulk(&member);
    Ok(())
}

fn spop_many(ctx: &mut Ctx<'_>, key: &[u8], count: usize) -> CommandResult {
    let scratch = Scratch::of(&mut ctx.keys);
    let taken = match ctx.keys.set_mut(key)? {
        None => Vec::new(),
        Some(_) if count == 0 => Vec::new(),
        Some(set) if count >= set.len() => {
            scratch.bear(set.iter())?;
            // All of them, in an order that does not depend on the layout.
            let mut all: Vec<_> = set.iter().map(Item::to_vec).collect();
            all.sort_unstable();
            ctx.keys.notify(EventClasses::SET, "spop", key);
            ctx.keys.delete(key);
            all
        }
        Some(set) => {
            ctx.reply.set(count);
            set.take_random(count, &mut ctx.rng, |member| ctx.reply.bulk(member));
            ctx.keys.changed_by(key, EventClasses::SET, "spop");
            return Ok(());
        }
    };
    ctx.reply.set(taken.len());
    taken.iter().for_each(|member| ctx.reply.bulk(member));
    Ok(())
}

fn srandmember(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let picks = match args {
        [_, _] => None,
        [_, _, count] => Some(Picks::new(signed_arg(count)?)?),
        _ => return Err(CommandError::Syntax),
    };
    let scratch = PickScratch::of(&mut ctx.keys);
    let Some(set) = ctx.keys.set(args[1])? else {
        match picks {
            Some(_) => ctx.reply.array(0),
            None => ctx.reply.null(),
        }
        return Ok(());
    };
    let Some(picks) = picks else {
        ctx.reply.bulk(&set.random(&mut ctx.rng));
        return Ok(());
    };
    scratch.bear(picks.count(), set.len(), set.iter())?;
    reply_random(&mut ctx.reply, set, picks, &mut ctx.rng, scratch)
}

fn reply_random(
    reply: &mut Reply<'_>,
    set: &Set,
    picks: Picks,
    rng: &mut Rng,
    scratch: PickScratch,
) -> CommandResult {
    let count = match picks {
        Picks::Distinct(count) => {
            let members = if count >= set.len() {
                set.iter().map(Item::to_vec).collect()
            } else {
                distinct(count, set.len(), rng, scratch, drawing(set, count), || set.candidates())?
            };
            reply.array(members.len());
            members.iter().for_each(|member| reply.bulk(member));
            return Ok(());
        }
        Picks::Repeated(count) => count,
    };
    let draw = drawing(set, count);
    reply.array(count);
    repeated(count, || {
        let member = draw(rng);
        reply.bulk(&member);
        member.len()
    });
    Ok(())
}

/// What draws a member, so many times.
fn drawing(set: &Set, draws: usize) -> impl Fn(&mut Rng) -> Vec<u8> {
    // The same picks either way.
    let all = are_many_draws(draws, set.len(), set.is_table()).then(|| set.candidates());
    move |rng| match &all {
        Some(all) => all.choose(rng).to_vec(),
        None => set.random(rng),
    }
}

// ---- several sets --------------------------------------------------------------------------------

/// A copy of a member. Most are short enough to need no allocation.
type Member = smallvec::SmallVec<u8, 24>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

fn combine(ctx: &mut Ctx<'_>, keys: &[&[u8]], operation: Operation) -> CommandResult {
    let scratch = Scratch::of(&mut ctx.keys);
    let members = match operation {
        Operation::Union => {
            let union = union(ctx, keys, scratch)?;
            ctx.reply.set(union.len());
            union.iter().for_each(|member| ctx.reply.item(member));
            return Ok(());
        }
        Operation::Intersection => intersection(ctx, keys, scratch)?,
        Operation::Difference => difference(ctx, keys, scratch)?,
    };
    ctx.reply.set(members.len());
    members.iter().for_each(|member| ctx.reply.bulk(member));
    Ok(())
}

fn combine_store(ctx: &mut Ctx<'_>, args: &[&[u8]], operation: Operation) -> CommandResult {
    let (mut set, scratch) = (Set::new(), Scratch::of(&mut ctx.keys));
    let members = match operation {
        Operation::Union => {
            set = union(ctx, &args[2..], scratch)?;
            Vec::new()
        }
        Operation::Intersection => intersection(ctx, &args[2..], scratch)?,
        Operation::Difference => difference(ctx, &args[2..], scratch)?,
    };
    for member in members {
        set.add(&member, ctx.limits);
    }
    let len = set.len();
    if set.is_empty() {
        ctx.keys.delete(args[1]);
    } else {
        let event = match operation {
            Operation::Union => "sunionstore",
            Operation::Intersection => "sinterstore",
            Operation::Difference => "sdiffstore",
        };
        let value = Value::Set(set);
        crate::memory::growth::add_value(&mut ctx.keys, args[1], &value)?;
        ctx.keys.insert(args[1], value, None);
        ctx.keys.notify(EventClasses::SET, event, args[1]);
    }
    ctx.reply.count(len);
    Ok(())
}

/// `numkeys key [key ...] [LIMIT limit]` of the commands that count, SUNIONCARD's with APPROX.
struct Counting<'a, 'b> {
    keys: &'a [&'b [u8]],
    limit: usize,
    approximately: bool,
}

impl<'a, 'b> Counting<'a, 'b> {
    fn parse(args: &'a [&'b [u8]], operation: Operation) -> Result<Self, CommandError> {
        let too_many =
            CommandError::Text("ERR Number of keys can't be greater than number of args");
        let (keys, mut rest) = args[2..].split_at_checked(numkeys_arg(args[1])?).ok_or(too_many)?;
        let mut counting = Self { keys, limit: usize::MAX, approximately: false };
        while let Some((name, after)) = rest.split_first() {
            rest = after;
            if operation == Operation::Union && is_option(name, "APPROX") {
                counting.approximately = true;
                continue;
            }
            let Some((value, after)) = after.split_first().filter(|_| is_option(name, "LIMIT"))
            else {
                return Err(CommandError::Syntax);
            };
            rest = after;
            counting.limit = match at_least(0, value, "ERR LIMIT can't be negative")? {
                0 => usize::MAX,
                limit => limit,
            };
        }
        Ok(counting)
    }
}

fn sintercard(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let Counting { keys, limit, .. } = Counting::parse(args, Operation::Intersection)?;
    let scratch = Scratch::of(&mut ctx.keys);
    let count = intersection(ctx, keys, scratch)?.len().min(limit);
    ctx.reply.count(count);
    Ok(())
}

fn sdiffcard(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let Counting { keys, limit, .. } = Counting::parse(args, Operation::Difference)?;
    let scratch = Scratch::of(&mut ctx.keys);
    let count = difference(ctx, keys, scratch)?.len().min(limit);
    ctx.reply.count(count);
    Ok(())
}

fn sunioncard(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let Counting { keys, limit, approximately } = Counting::parse(args, Operation::Union)?;
    let scratch = Scratch::of(&mut ctx.keys);
    let count = if approximately {
        estimated_union(ctx, keys)?
    } else if let [key] = keys {
        ctx.keys.set(key)?.map_or(0, Set::len)
    } else {
        union(ctx, keys, scratch)?.len()
    };
    ctx.reply.count(count.min(limit));
    Ok(())
}

/// The members are counted as PFADD and PFCOUNT would, in 12 KiB whatever their number.
fn estimated_union(ctx: &mut Ctx<'_>, keys: &[&[u8]]) -> Result<usize, CommandError> {
    const VALID: &str = "made by adding elements";
    let mut counter = hyperloglog::empty();
    let mut adder = hyperloglog::Adder::new(usize::MAX, ctx.limits.hll_sparse_max_bytes);
    for key in keys {
        let Some(set) = ctx.keys.set(key)? else { continue };
        for member in set.iter() {
            let mut buffer = IntText::new();
            adder.add(&mut counter, member.bytes(&mut buffer)).expect(VALID);
        }
    }
    Ok(hyperloglog::count(&counter).expect(VALID) as usize)
}

/// A new set, whose encoding follows from the members of the keys alone.
fn union(ctx: &mut Ctx<'_>, keys: &[&[u8]], mut scratch: Scratch) -> Result<Set, CommandError> {
    /// In a packed result, each of which goes through all of it.
    const LOOKUPS_MAX: usize = 16 * 1024;
    let small_max = ctx.limits.set_max_intset_entries.max(ctx.limits.set_max_listpack_entries);
    let (mut union, mut added) = (Set::new(), 0);
    for key in keys {
        let Some(set) = ctx.keys.set(key)? else { continue };
        if union.is_empty() && set.len() > small_max {
            scratch.bear(set.iter())?;
            union = Set::with_room(set.len());
        }
        added += set.len();
        if added > LOOKUPS_MAX && union.as_ints().is_none() {
            union.unpack();
        }
        for member in set.iter() {
            if union.add(member.bytes(&mut IntText::new()), ctx.limits) && !scratch.take(member) {
                break;
            }
        }
        scratch.check()?;
    }
    Ok(union)
}

/// Starts from the smallest set. The type of every key is checked, even if a set is missing.
fn intersection(
    ctx: &mut Ctx<'_>,
    keys: &[&[u8]],
    scratch: Scratch,
) -> Result<Vec<Member>, CommandError> {
    let mut smallest = (usize::MAX, 0);
    for (index, key) in keys.iter().enumerate() {
        let len = ctx.keys.set(key)?.map_or(0, Set::len);
        smallest = smallest.min((len, index));
    }
    let (len, first) = smallest;
    if len == 0 {
        return Ok(Vec::new());
    }
    let mut members = members_of(ctx, keys[first], scratch)?;
    for (index, key) in keys.iter().enumerate() {
        if index == first || members.is_empty() {
            continue;
        }
        ctx.keys.expect_lookups_in_operand(key, members.len());
        if let Some(set) = ctx.keys.set(key)? {
            let set = set.for_lookups(members.len());
            members.retain(|member| set.contains(member));
        }
    }
    Ok(members)
}

fn difference(
    ctx: &mut Ctx<'_>,
    keys: &[&[u8]],
    scratch: Scratch,
) -> Result<Vec<Member>, CommandError> {
    let mut left = Remainder::new(members_of(ctx, keys[0], scratch)?, Member::as_slice);
    for key in &keys[1..] {
        ctx.keys.expect_lookups_in_operand(key, left.len());
        let Some(set) = ctx.keys.set(key)? else { continue };
        if left.dwarfs(set.len(), set.memory()) {
            set.iter().for_each(|member| left.remove(member));
        } else {
            let set = set.for_lookups(left.len());
            left.retain(|member| !set.contains(member));
        }
    }
    Ok(left.finish())
}

fn members_of(
    ctx: &mut Ctx<'_>,
    key: &[u8],
    scratch: Scratch,
) -> Result<Vec<Member>, CommandError> {
    let set = ctx.keys.set(key)?;
    scratch.bear(set.into_iter().flat_map(Set::iter))?;
    let Some(set) = set else { return Ok(Vec::new()) };
    let mut members = Vec::with_capacity(set.len());
    members.extend(set.iter().map(|member| Member::from(member.bytes(&mut IntText::new()))));
    Ok(members)
}
