//! XDELEX and XACKDEL: deleting entries with regard to the groups that have still to read or confirm them; and
//! XNACK, which gives entries back to their group.

use super::group::no_group;
use super::{id_args, quoted, references_option};
use crate::commands::collection::at_least;
use crate::commands::error::CommandError;
use crate::commands::{Command, CommandResult, Ctx, is_option};
use crate::memory::growth::{self, PENDING};
use crate::types::ValueRef;
use crate::types::num::{int_arg, parse_i64};
use crate::types::stream::group::Pending;
use crate::types::stream::{References, StreamId};
use holdfast_proto::events::EventClasses;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("xackdel", xackdel),
    Command::new("xdelex", xdelex),
    Command::new("xnack", xnack),
];

/// Answers for an entry.
const NO_ENTRY: i64 = -1;
const DELETED: i64 = 1;
const STAYS: i64 = 2;

/// `numids id [id ...]` at the front of `args`: the ids, and what follows.
#[allow(clippy::type_complexity)] // Two slices of arguments: a name would say less.
fn counted<'a, 'b>(args: &'a [&'b [u8]]) -> Result<(&'a [&'b [u8]], &'a [&'b [u8]]), CommandError> {
    let (count, rest) = args.split_first().ok_or(CommandError::Syntax)?;
    let count = parse_i64(count)
        .filter(|&count| count > 0)
        .ok_or(CommandError::Text("ERR Number of IDs must be a positive integer"))?;
    rest.split_at_checked(count as usize)
        .ok_or(CommandError::Text("ERR The `numids` parameter must match the number of arguments"))
}

/// `[KEEPREF | DELREF | ACKED] IDS numids id [id ...]`, in any order.
fn parse<'a, 'b>(args: &'a [&'b [u8]]) -> Result<(References, &'a [&'b [u8]]), CommandError> {
    let mut references = None;
    let mut ids: &[&[u8]] = &[];
    let mut rest = args;
    while let Some((option, after)) = rest.split_first() {
        rest = after;
        if let (Some(given), None) = (references_option(option), references) {
            references = Some(given);
            continue;
        }
        if !is_option(option, "IDS") || after.is_empty() {
            return Err(CommandError::Syntax);
        }
        (ids, rest) = counted(after)?;
    }
    if ids.is_empty() {
        return Err(CommandError::Text("ERR IDS option is required"));
    }
    Ok((references.unwrap_or(References::Keep), ids))
}

/// Each id is looked for in all groups. Seconds of that would be taken for a command that never ends, which costs a process.
fn admit(ctx: &mut Ctx<'_>, key: &[u8], references: References, ids: usize) -> CommandResult {
    const LOOKS_MAX: usize = 20_000_000;
    let looks = !matches!(references, References::Keep);
    let groups = match ctx.keys.peek_live(key).map(|entry| entry.value()) {
        Some(ValueRef::Stream(stream)) => stream.groups().map_or(0, |groups| groups.len()),
        _ => 0,
    };
    if looks && groups * ids > LOOKS_MAX {
        return Err(CommandError::Text("ERR too many IDs for a stream with so many groups"));
    }
    Ok(())
}

fn xdelex(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    ctx.keys.stream_mut(args[1])?;
    let (references, ids) = parse(&args[2..])?;
    admit(ctx, args[1], references, ids.len())?;
    let Some(stream) = ctx.keys.stream_mut(args[1])? else {
        reply_missing(ctx, ids.len());
        return Ok(());
    };
    let len = stream.log.len();
    let answers = stream.delete(&id_args(ids)?, references, None);
    let deleted = stream.log.len() < len;
    finish(ctx, args[1], deleted, &answers);
    Ok(())
}

/// Each entry is confirmed; it counts as deleted even if that had happened before.
fn xackdel(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    ctx.keys.stream_mut(args[1])?;
    let (references, ids) = parse(&args[3..])?;
    admit(ctx, args[1], references, ids.len())?;
    let stream = ctx.keys.stream_mut(args[1])?;
    let place = stream.as_ref().and_then(|stream| stream.groups()?.place_of(args[2]).ok());
    let Some((stream, place)) = stream.zip(place) else {
        reply_missing(ctx, ids.len());
        return Ok(());
    };
    let len = stream.log.len();
    let answers = stream.delete(&id_args(ids)?, references, Some(place));
    let deleted = stream.log.len() < len;
    finish(ctx, args[1], deleted, &answers);
    Ok(())
}

fn reply_missing(ctx: &mut Ctx<'_>, count: usize) {
    ctx.reply.array(count);
    (0..count).for_each(|_| ctx.reply.int(NO_ENTRY));
}

fn finish(ctx: &mut Ctx<'_>, key: &[u8], deleted: bool, answers: &[Option<bool>]) {
    if deleted {
        ctx.keys.modified_quietly(key);
        ctx.keys.notify(EventClasses::STREAM, "xdel", key);
    } else {
        ctx.keys.account(key);
    }
    ctx.reply.array(answers.len());
    for answer in answers {
        ctx.reply.int(answer.map_or(STAYS, |was_there| if was_there { DELETED } else { NO_ENTRY }));
    }
}

/// What XNACK does to the number of deliveries.
#[derive(Clone, Copy)]
enum Failure {
    /// It was none.
    Silent,
    /// It counts.
    Fail,
    /// It was the last.
    Fatal,
}

/// `SILENT | FAIL | FATAL`, then `IDS numids id [id ...] [RETRYCOUNT count] [FORCE]` in any order.
struct Release {
    failure: Failure,
    ids: Vec<StreamId>,
    retry_count: Option<u64>,
    force: bool,
}

impl Release {
    fn parse(args: &[&[u8]]) -> Result<Self, CommandError> {
        use CommandError::Text;
        let modes =
            [("SILENT", Failure::Silent), ("FAIL", Failure::Fail), ("FATAL", Failure::Fatal)];
        let mode = modes.into_iter().find(|(name, _)| is_option(args[0], name));
        let (_, failure) = mode.ok_or(Text("ERR mode must be SILENT, FAIL, or FATAL"))?;
        let (mut ids, mut retry_count, mut force) = (None, None, false);
        let mut rest = &args[1..];
        loop {
            match rest {
                [] => break,
                [option, after @ ..] if is_option(option, "FORCE") => (force, rest) = (true, after),
                [option, count, after @ ..] if is_option(option, "IDS") => {
                    let count = at_least(1, count, "ERR numids must be a positive integer")?;
                    let split = after.split_at_checked(count);
                    let (given, after) =
                        split.ok_or(Text("ERR number of IDs doesn't match numids"))?;
                    (ids, rest) = (Some(given), after);
                }
                [option, count, after @ ..] if is_option(option, "RETRYCOUNT") => {
                    let count = u64::try_from(int_arg(count)?);
                    let count =
                        count.map_err(|_| Text("ERR Invalid RETRYCOUNT value, must be >= 0"))?;
                    (retry_count, rest) = (Some(count), after);
                }
                [option, ..] => {
                    return Err(CommandError::quoting(&[
                        b"ERR Unrecognized XNACK option '",
                        quoted(option),
                        b"'",
                    ]));
                }
            }
        }
        let ids = id_args(ids.ok_or(Text("ERR syntax error, expected IDS keyword"))?)?;
        Ok(Self { failure, ids, retry_count, force })
    }

    fn deliveries(&self, before: u64) -> u64 {
        self.retry_count.unwrap_or_else(|| match self.failure {
            Failure::Silent => before.saturating_sub(1),
            Failure::Fail => before,
            Failure::Fatal => i64::MAX as u64,
        })
    }
}

/// XNACK key group ...: the entries have no consumer afterwards, and whoever claims gets them first.
fn xnack(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    if ctx.keys.stream_mut(args[1])?.is_none_or(|stream| stream.group(args[2]).is_none()) {
        return Err(no_group(args[1], args[2]));
    }
    let release = Release::parse(&args[3..])?;
    // An entry that is given back takes about twice the memory.
    growth::tolerate(&mut ctx.keys, release.ids.len() * PENDING)?;
    let (log, groups) = ctx.keys.stream_mut(args[1])?.expect("just seen").parts();
    let mut group = groups.get_mut(args[2]).expect("just seen");
    let mut released = 0;
    for &id in &release.ids {
        let known = group.pending(id).map(|pending| pending.deliveries);
        let Some(before) = known.or_else(|| (release.force && log.contains(id)).then_some(0))
        else {
            continue;
        };
        let deliveries = release.deliveries(before);
        group.set_pending(Pending { id, delivered_ms: 0, deliveries, consumer: None });
        released += 1;
    }
    drop(group);
    ctx.keys.account(args[1]);
    if released > 0 {
        ctx.keys.wake(args[1]);
    }
    ctx.reply.int(released);
    Ok(())
}
