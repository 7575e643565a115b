//! XINFO.

use super::group::{no_group_of, subcommand_syntax};
use crate::commands::error::CommandError;
use crate::commands::object::{check_subcommand, help};
use crate::commands::{Command, CommandResult, Ctx, is_option};
use crate::session::reply::Reply;
use crate::types::num::int_arg;
use crate::types::stream::group::{Consumer, Group, Groups};
use crate::types::stream::log::Log;
use crate::types::stream::{Stream, StreamId};

pub(crate) const COMMANDS: &[Command] = &[Command::new("xinfo", xinfo)];

fn xinfo(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    check_subcommand("xinfo", args)?;
    if is_option(args[1], "HELP") {
        return help(ctx, "XINFO", XINFO_HELP);
    }
    let now_ms = ctx.keys.now_ms();
    let clock_ahead_ms = ctx.keys.clock_ahead_ms();
    let stream = ctx.keys.stream(args[2])?.ok_or(CommandError::NoSuchKey)?;
    if is_option(args[1], "CONSUMERS") {
        let group = stream.group(args[3]).ok_or_else(|| no_group_of(args[2], args[3]))?;
        ctx.reply.array(group.consumer_count());
        group.consumers().for_each(|consumer| consumer_line(&mut ctx.reply, consumer, now_ms));
    } else if is_option(args[1], "GROUPS") {
        ctx.reply.array(stream.groups().map_or(0, Groups::len));
        for group in stream.groups().into_iter().flat_map(Groups::iter) {
            group_line(&mut ctx.reply, &stream.log, group);
        }
    } else {
        match full_option(args)? {
            None => summary(&mut ctx.reply, stream),
            Some(count) => full(&mut ctx.reply, stream, count, clock_ahead_ms),
        }
    }
    Ok(())
}

/// `[FULL [COUNT count]]`: `None` without FULL.
fn full_option(args: &[&[u8]]) -> Result<Option<usize>, CommandError> {
    const DEFAULT: usize = 10;
    match args[3..] {
        [] => Ok(None),
        [full] if is_option(full, "FULL") => Ok(Some(DEFAULT)),
        [full, count, value] if is_option(full, "FULL") && is_option(count, "COUNT") => {
            Ok(Some(match int_arg(value)? {
                0 => usize::MAX,
                count => usize::try_from(count).unwrap_or(DEFAULT),
            }))
        }
        _ => Err(subcommand_syntax(args)),
    }
}

fn label(reply: &mut Reply<'_>, name: &str) {
    reply.bulk(name.as_bytes());
}

fn consumer_line(reply: &mut Reply<'_>, consumer: &Consumer, now_ms: u64) {
    let since = |at: u64| super::group::since(at, now_ms).max(0);
    reply.map(4);
    label(reply, "name");
    reply.bulk(&consumer.name);
    label(reply, "pending");
    reply.count(consumer.pending_len());
    label(reply, "idle");
    reply.int(since(consumer.seen_ms));
    label(reply, "inactive");
    reply.int(consumer.active_ms.map_or(-1, since));
}

fn group_line(reply: &mut Reply<'_>, log: &Log, group: &Group) {
    reply.map(6);
    label(reply, "name");
    reply.bulk(&group.name);
    label(reply, "consumers");
    reply.count(group.consumer_count());
    label(reply, "pending");
    reply.count(group.pending_len());
    progress(reply, log, group);
}

fn progress(reply: &mut Reply<'_>, log: &Log, group: &Group) {
    let int_or_null = |reply: &mut Reply<'_>, value: Option<i64>| match value {
        Some(value) => reply.int(value),
        None => reply.null(),
    };
    label(reply, "last-delivered-id");
    reply.stream_id(group.last_id);
    label(reply, "entries-read");
    int_or_null(reply, group.entries_read.map(|count| count as i64));
    label(reply, "lag");
    int_or_null(reply, group.lag(log));
}

/// What both forms of XINFO STREAM begin with.
fn head(reply: &mut Reply<'_>, stream: &Stream, fields: usize) {
    let log = &stream.log;
    let producers = stream.producers();
    reply.map(fields + if producers.is_some() { 6 } else { 0 });
    label(reply, "length");
    reply.int(log.len() as i64);
    label(reply, "radix-tree-keys");
    reply.count(log.nodes().len());
    // There is no such tree: one node for each key, and the root.
    label(reply, "radix-tree-nodes");
    reply.count(log.nodes().len() + 1);
    label(reply, "last-generated-id");
    reply.stream_id(log.last_id);
    label(reply, "max-deleted-entry-id");
    reply.stream_id(log.max_deleted_id);
    label(reply, "entries-added");
    reply.int(log.entries_added as i64);
    label(reply, "recorded-first-entry-id");
    reply.stream_id(log.first_id);
    let Some(producers) = producers else { return };
    let numbers = [
        ("idmp-duration", producers.duration_s),
        ("idmp-maxsize", producers.entries_max),
        ("pids-tracked", producers.len() as u64),
        ("iids-tracked", producers.entry_count() as u64),
        ("iids-added", producers.added),
        ("iids-duplicates", producers.duplicates),
    ];
    for (name, number) in numbers {
        label(reply, name);
        reply.int(number as i64);
    }
}

fn summary(reply: &mut Reply<'_>, stream: &Stream) {
    head(reply, stream, 10);
    label(reply, "groups");
    reply.count(stream.groups().map_or(0, Groups::len));
    let log = &stream.log;
    label(reply, "first-entry");
    match log.range(StreamId::MIN, StreamId::MAX).next() {
        Some(entry) => reply.stream_entry(&entry),
        None => reply.null(),
    }
    label(reply, "last-entry");
    match log.range_back(StreamId::MIN, StreamId::MAX).next() {
        Some(entry) => reply.stream_entry(&entry),
        None => reply.null(),
    }
}

fn full(reply: &mut Reply<'_>, stream: &Stream, count: usize, clock_ahead_ms: i64) {
    head(reply, stream, 9);
    label(reply, "entries");
    reply.stream_entries(stream.log.range(StreamId::MIN, StreamId::MAX).take(count));
    label(reply, "groups");
    reply.array(stream.groups().map_or(0, Groups::len));
    for group in stream.groups().into_iter().flat_map(Groups::iter) {
        full_group(reply, &stream.log, group, count, clock_ahead_ms);
    }
}

fn full_group(reply: &mut Reply<'_>, log: &Log, group: &Group, count: usize, clock_ahead_ms: i64) {
    let shown = |at_ms: u64| (at_ms as i64).wrapping_add(clock_ahead_ms);
    let released = group.released().len();
    reply.map(7 + usize::from(released > 0));
    label(reply, "name");
    reply.bulk(&group.name);
    progress(reply, log, group);
    label(reply, "pel-count");
    reply.count(group.pending_len());
    if released > 0 {
        label(reply, "nacked-count");
        reply.count(released);
    }
    label(reply, "pending");
    reply.array(group.pending_len().min(count));
    let mut left = count;
    group.visit_pending(StreamId::MIN, |pending| {
        if left == 0 {
            return false;
        }
        left -= 1;
        reply.array(4);
        reply.stream_id(pending.id);
        reply.bulk(group.owner(pending));
        reply.int(shown(pending.delivered_ms));
        reply.int(pending.deliveries as i64);
        true
    });
    label(reply, "consumers");
    reply.array(group.consumer_count());
    for consumer in group.consumers() {
        reply.map(5);
        label(reply, "name");
        reply.bulk(&consumer.name);
        label(reply, "seen-time");
        reply.int(shown(consumer.seen_ms));
        label(reply, "active-time");
        reply.int(consumer.active_ms.map_or(-1, shown));
        label(reply, "pel-count");
        reply.count(consumer.pending_len());
        label(reply, "pending");
        let ids = consumer.pending_from(StreamId::MIN, count);
        reply.array(ids.len());
        for pending in ids.into_iter().filter_map(|id| group.pending(id)) {
            reply.array(3);
            reply.stream_id(pending.id);
            reply.int(shown(pending.delivered_ms));
            reply.int(pending.deliveries as i64);
        }
    }
}

const XINFO_HELP: &[&str] = &[
    "CONSUMERS <key> <groupname>",
    "    Show consumers of <groupname>.",
    "GROUPS <key>",
    "    Show the stream consumer groups.",
    "STREAM <key> [FULL [COUNT <count>]",
    "    Show information about the stream.",
];
