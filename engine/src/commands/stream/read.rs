//! XREAD and XREADGROUP, which may wait for entries.

use super::group::no_group_in;
use super::id_arg;
use crate::commands::collection::at_least;
use crate::commands::error::CommandError;
use crate::commands::{Command, CommandResult, Ctx, is_option};
use crate::memory::growth::{self, PENDING};
use crate::session::blocking::BlockKind;
use crate::session::reply::Reply;
use crate::types::num::{int_arg, parse_i64};
use crate::types::stream::StreamId;
use crate::types::stream::group::{Group, Pending};
use crate::types::stream::log::Log;
use crate::types::stream::node::Entry;
use holdfast_proto::events::EventClasses;
use holdfast_proto::resp::encode;

pub(crate) const COMMANDS: &[Command] =
    &[Command::new("xread", xread), Command::new("xreadgroup", xreadgroup)];

struct Request<'a, 'b> {
    /// At most so many entries of each stream.
    count: usize,
    allowance: Allowance,
    /// Waits until then, `Some(None)` for ever.
    block: Option<Option<u64>>,
    group: Option<(&'b [u8], &'b [u8])>,
    noack: bool,
    /// CLAIM: entries that are pending for so many milliseconds come first.
    claim_ms: Option<u64>,
    keys: &'a [&'b [u8]],
    ids: &'a [&'b [u8]],
}

/// MAXCOUNT and MAXSIZE: what the reply may have, of all streams together.
#[derive(Clone, Copy)]
struct Allowance {
    entries_max: usize,
    bytes_max: usize,
    taken: usize,
}

impl Allowance {
    const ANY: Self = Self { entries_max: usize::MAX, bytes_max: usize::MAX, taken: 0 };

    /// The first entry goes in however long it is.
    fn is_spent(&self, reply: &Reply<'_>) -> bool {
        // What the reply has no room for counts too.
        let len = reply.whole_len();
        self.taken >= self.entries_max || (self.taken > 0 && len >= self.bytes_max)
    }

    /// No more than so many further entries are taken.
    fn entries_left(&self) -> usize {
        const ENTRY_BYTES_MIN: usize = 16;
        let by_size = self.bytes_max / ENTRY_BYTES_MIN + 1;
        by_size.min(self.entries_max.saturating_sub(self.taken))
    }

    /// Counts an entry, if there is room for one.
    fn take(&mut self, reply: &Reply<'_>) -> bool {
        let has_room = !self.is_spent(reply);
        self.taken += usize::from(has_room);
        has_room
    }
}

impl<'a, 'b> Request<'a, 'b> {
    fn parse(args: &'a [&'b [u8]], ctx: &Ctx<'_>, in_group: bool) -> Result<Self, CommandError> {
        let now_ms = ctx.keys.now_ms();
        let mut request = Self {
            count: usize::MAX,
            allowance: Allowance::ANY,
            block: None,
            group: None,
            noack: false,
            claim_ms: None,
            keys: &[],
            ids: &[],
        };
        let mut at = 1;
        loop {
            let Some(&option) = args.get(at) else { return Err(CommandError::Syntax) };
            let more = args.len() - at - 1;
            if is_option(option, "BLOCK") && more > 0 {
                at += 1;
                request.block = Some(deadline(args[at], now_ms)?);
            } else if is_option(option, "COUNT") && more > 0 {
                at += 1;
                let count = int_arg(args[at])?;
                request.count = if count <= 0 { usize::MAX } else { count as usize };
            } else if is_option(option, "MAXCOUNT") && more > 0 {
                at += 1;
                request.allowance.entries_max =
                    at_least(1, args[at], "ERR MAXCOUNT must be a positive integer")?;
            } else if is_option(option, "MAXSIZE") && more > 0 {
                at += 1;
                request.allowance.bytes_max =
                    at_least(1, args[at], "ERR MAXSIZE must be a positive integer")?;
            } else if is_option(option, "CLAIM") && more > 0 {
                if !in_group {
                    return Err(CommandError::Text(
                        "ERR The CLAIM option is only supported by XREADGROUP. You called XREAD \
                         instead.",
                    ));
                }
                at += 1;
                let idle = parse_i64(args[at]);
                let idle = idle.ok_or(CommandError::Text(
                    "ERR min-idle-time is not an integer or out of range",
                ))?;
                request.claim_ms = Some(u64::try_from(idle).map_err(|_| {
                    CommandError::Text("ERR min-idle-time must be a positive integer")
                })?);
            } else if is_option(option, "STREAMS") && more > 0 {
                request.streams(&args[at + 1..], in_group)?;
                break;
            } else if is_option(option, "GROUP") && more > 1 {
                if !in_group {
                    return Err(CommandError::Text(
                        "ERR The GROUP option is only supported by XREADGROUP. You called XREAD \
                         instead.",
                    ));
                }
                // Routing and rights find keys and groups by these words.
                let is_keyword =
                    |name: &&[u8]| is_option(name, "STREAMS") || is_option(name, "GROUP");
                let misleads =
                    request.group.is_some() || args[at + 1..at + 3].iter().any(is_keyword);
                if at > 1 && misleads {
                    return Err(CommandError::Text(
                        "ERR GROUP must be given once, and as the first option if its names are keywords",
                    ));
                }
                request.group = Some((args[at + 1], args[at + 2]));
                at += 2;
            } else if is_option(option, "NOACK") {
                if !in_group {
                    return Err(CommandError::Text(
                        "ERR The NOACK option is only supported by XREADGROUP. You called XREAD \
                         instead.",
                    ));
                }
                request.noack = true;
            } else {
                return Err(CommandError::Syntax);
            }
            at += 1;
        }
        if in_group && request.group.is_none() {
            return Err(CommandError::Text("ERR Missing GROUP option for XREADGROUP"));
        }
        if request.count != usize::MAX && request.allowance.entries_max < request.count {
            return Err(CommandError::Text("ERR MAXCOUNT must be greater than or equal to COUNT"));
        }
        request.count = request.count.min(request.allowance.entries_max);
        Ok(request)
    }

    fn streams(&mut self, rest: &'a [&'b [u8]], in_group: bool) -> CommandResult {
        if !rest.len().is_multiple_of(2) {
            return Err(CommandError::Text(if in_group {
                "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' \
                 must be specified."
            } else {
                "ERR Unbalanced 'xread' list of streams: for each stream key an ID or '$' must be \
                 specified."
            }));
        }
        (self.keys, self.ids) = rest.split_at(rest.len() / 2);
        Ok(())
    }

    /// Nothing is there: waits, or says so.
    fn wait(&self, ctx: &mut Ctx<'_>, kind: BlockKind) {
        match self.block {
            Some(deadline_ms) if ctx.may_block() => ctx.block_on(self.keys, deadline_ms, kind),
            _ => ctx.reply.null_array(),
        }
    }
}

/// The timeout in milliseconds as an absolute time; 0 is never.
fn deadline(text: &[u8], now_ms: u64) -> Result<Option<u64>, CommandError> {
    let timeout = parse_i64(text)
        .ok_or(CommandError::Text("ERR timeout is not an integer or out of range"))?;
    let timeout =
        u64::try_from(timeout).map_err(|_| CommandError::Text("ERR timeout is negative"))?;
    match now_ms.checked_add(timeout) {
        _ if timeout == 0 => Ok(None),
        Some(at) if at <= i64::MAX as u64 => Ok(Some(at)),
        _ => Err(CommandError::Text("ERR timeout is out of range")),
    }
}

/// To go through a long stream thousands of times would be taken for a command that never ends, which costs a process.
fn admit_repeats(ctx: &mut Ctx<'_>, request: &Request<'_, '_>) -> CommandResult {
    const FREE_REPEATS: usize = 4;
    const REPEATED_BYTES_MAX: usize = 32 << 20;
    if request.keys.len() <= FREE_REPEATS {
        return Ok(());
    }
    // They are looked for in each stream.
    let names_len = request.group.map_or(0, |(group, consumer)| group.len() + consumer.len());
    if names_len * request.keys.len() > 8 * REPEATED_BYTES_MAX {
        return Err(CommandError::Text(
            "ERR the names of group and consumer are too long for so many streams",
        ));
    }
    let mut names = request.keys.to_vec();
    names.sort_unstable();
    let mut repeated = 0;
    for same in names.chunk_by(|a, b| a == b).filter(|same| same.len() > FREE_REPEATS) {
        let Some(stream) = ctx.keys.stream(same[0])? else { continue };
        // Entries that were deleted stay pending.
        let group = request.group.and_then(|(name, _)| stream.group(name));
        let pending = group.map_or(0, |group| group.pending_len()) * size_of::<StreamId>();
        let bytes =
            stream.log.nodes().iter().map(|node| node.packed().byte_len()).sum::<usize>() + pending;
        repeated += (same.len() - FREE_REPEATS) * bytes;
    }
    if repeated > REPEATED_BYTES_MAX {
        return Err(CommandError::Text("ERR a long stream is named too often"));
    }
    Ok(())
}

// ---- XREAD ---------------------------------------------------------------------------------------

fn xread(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let mut request = Request::parse(args, ctx, false)?;
    admit_repeats(ctx, &request)?;
    let mut after = Vec::with_capacity(request.keys.len());
    for (key, id) in request.keys.iter().zip(request.ids) {
        let stream = ctx.keys.stream(key)?;
        after.push(match *id {
            b"$" => stream.map_or(StreamId::MIN, |stream| stream.log.last_id),
            // The last entry, whichever that is.
            b"+" => {
                let last = stream.and_then(|stream| stream.log.last_live_id());
                last.and_then(StreamId::previous).unwrap_or(StreamId::MIN)
            }
            b">" => {
                return Err(CommandError::Text(
                    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP \
                     <group> <consumer> option.",
                ));
            }
            id => id_arg(id)?,
        });
    }
    let whole = ctx.reply.deferred();
    let mut served = 0;
    for (key, &after) in request.keys.iter().zip(&after) {
        if request.allowance.is_spent(&ctx.reply) {
            break;
        }
        let Some(stream) = ctx.keys.stream(key)? else { continue };
        if !stream.log.has_live_after(after) {
            continue;
        }
        let start = after.next().expect("an id after it was just seen");
        stream_header(&mut ctx.reply, key);
        let (array, before) = (ctx.reply.deferred(), request.allowance.taken);
        for entry in stream.log.range(start, StreamId::MAX).take(request.count) {
            if !request.allowance.take(&ctx.reply) {
                break;
            }
            ctx.reply.stream_entry(&entry);
        }
        ctx.reply.finish_array(array, request.allowance.taken - before);
        served += 1;
    }
    if served > 0 {
        ctx.reply.finish_map_or_array(whole, served);
        return Ok(());
    }
    request.wait(ctx, BlockKind::Stream);
    if let Some(blocked) = &mut ctx.blocked
        && request.ids.contains(&&b"$"[..])
    {
        // What `$` means is decided now, not when the command is run again.
        blocked.command = Some(with_ids(args, &after));
    }
    Ok(())
}

/// The command with its ids, which come last, written out where they are `$`.
fn with_ids(args: &[&[u8]], ids: &[StreamId]) -> Box<[u8]> {
    let (front, given) = args.split_at(args.len() - ids.len());
    let ids: Vec<String> = ids.iter().map(StreamId::to_string).collect();
    let written = given.iter().zip(&ids);
    let written = written.map(|(given, id)| if *given == b"$" { id.as_bytes() } else { given });
    let whole: Vec<&[u8]> = front.iter().copied().chain(written).collect();
    let mut command = Vec::new();
    encode::command(&mut command, whole.into_iter());
    command.into()
}

/// What stands before the entries of one stream: in RESP3 the streams are a map.
fn stream_header(reply: &mut Reply<'_>, key: &[u8]) {
    if !reply.is_resp3() {
        reply.array(2);
    }
    reply.bulk(key);
}

// ---- XREADGROUP ----------------------------------------------------------------------------------

/// What a consumer asks for.
#[derive(Clone, Copy)]
enum Wanted {
    /// Entries that nobody was given yet.
    New,
    /// What is pending for the consumer after this id.
    Pending(StreamId),
}

fn xreadgroup(ctx: &mut Ctx<'_>, args: &[&[u8]]) -> CommandResult {
    let now_ms = ctx.keys.now_ms();
    let request = Request::parse(args, ctx, true)?;
    admit_repeats(ctx, &request)?;
    let mut allowance = request.allowance;
    let (group_name, consumer_name) = request.group.expect("checked by the parser");
    let (mut wanted, mut consumers_bytes) = (Vec::with_capacity(request.keys.len()), 0);
    for (key, id) in request.keys.iter().zip(request.ids) {
        let stream = ctx.keys.stream(key)?;
        let Some(group) = stream.and_then(|stream| stream.group(group_name)) else {
            return Err(no_group_in(key, group_name, b" in XREADGROUP with GROUP option"));
        };
        consumers_bytes += growth::of_consumer(group, consumer_name);
        wanted.push(match *id {
            b">" => Wanted::New,
            b"+" => {
                return Err(CommandError::Text(
                    "ERR The + ID is meaningless in the context of XREADGROUP: you want to read \
                     the history of this consumer by specifying a proper ID, or use the > ID to \
                     get new messages. The + ID would just return an empty result set.",
                ));
            }
            b"$" => {
                return Err(CommandError::Text(
                    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read \
                     the history of this consumer by specifying a proper ID, or use the > ID to \
                     get new messages. The $ ID would just return an empty result set.",
                ));
            }
            id => match id_arg(id)? {
                StreamId::MAX => Wanted::New,
                id => Wanted::Pending(id),
            },
        });
    }
    // Only the first entry must fit: what is delivered cannot depend on the primary's memory.
    let adds_pending = !request.noack && wanted.iter().any(|it| matches!(it, Wanted::New));
    growth::tolerate(&mut ctx.keys, consumers_bytes + usize::from(adds_pending) * PENDING)?;
    let whole = ctx.reply.deferred();
    let mut served = 0;
    let mut look_again_ms = None;
    for (key, wanted) in request.keys.iter().zip(wanted) {
        if allowance.is_spent(&ctx.reply) {
            break;
        }
        let Some(stream) = ctx.keys.stream_mut(key)? else { continue };
        let (log, groups) = stream.parts();
        let mut group = groups.get_mut(group_name).expect("checked above");
        let (consumer, created) = group.see_consumer(consumer_name, now_ms);
        let mut delivery =
            Delivery { now_ms, consumer, count: request.count, allowance: &mut allowance };
        match wanted {
            Wanted::New => {
                let (claimed, next_ms) = match request.claim_ms {
                    Some(idle_ms) => delivery.claimable(log, &mut group, idle_ms),
                    None => (Vec::new(), None),
                };
                look_again_ms = look_again_ms.into_iter().chain(next_ms).min();
                let has_new = log.has_live_after(group.last_id);
                if has_new || !claimed.is_empty() {
                    stream_header(&mut ctx.reply, key);
                    delivery.entries(&mut ctx.reply, log, &mut group, &request, &claimed);
                    served += 1;
                }
            }
            Wanted::Pending(after) => {
                stream_header(&mut ctx.reply, key);
                delivery.again(&mut ctx.reply, log, &mut group, after);
                served += 1;
            }
        }
        drop(group);
        ctx.keys.account(key);
        if created {
            ctx.keys.notify(EventClasses::STREAM, "xgroup-createconsumer", key);
        }
    }
    if served > 0 {
        ctx.reply.finish_map_or_array(whole, served);
    } else {
        request.wait(ctx, BlockKind::StreamGroup);
        if let Some(blocked) = &mut ctx.blocked {
            blocked.look_again_ms = look_again_ms;
        }
    }
    Ok(())
}

/// Elements of a node from which on going through it matters.
const WIDE: usize = 4096;

fn is_behind_wide(log: &Log, id: StreamId) -> bool {
    log.node_of(id).is_some_and(|at| log.nodes()[at].packed().len_at_most() >= WIDE)
}

/// A command that waits for entries to become claimable is looked at no more often than this.
const LOOK_AGAIN_MS_MIN: u64 = 100;

impl Reply<'_> {
    /// An entry, how long it was pending, and how often it had been delivered.
    fn claimed_entry(&mut self, entry: &Entry<'_>, idle_ms: u64, deliveries: u64) {
        self.array(4);
        self.stream_id_and_pairs(entry);
        self.int(idle_ms as i64);
        self.int(deliveries as i64);
    }
}

/// Gives entries to a consumer.
struct Delivery<'a> {
    allowance: &'a mut Allowance,
    now_ms: u64,
    consumer: u32,
    count: usize,
}

impl Delivery<'_> {
    /// Entries that are pending for at least `idle_ms`, with the longest first; and when there may be others.
    fn claimable(&self, log: &Log, group: &mut Group, idle_ms: u64) -> (Vec<Pending>, Option<u64>) {
        let (mut claimable, most) = (Vec::new(), self.count.min(self.allowance.entries_left()));
        // What is delivered from now on may be claimed as much later.
        let mut next_ms = self.now_ms.saturating_add(idle_ms);
        group.visit_oldest(log, |pending| {
            let at = pending.delivered_ms.saturating_add(idle_ms);
            if at <= self.now_ms {
                claimable.push(pending);
                return claimable.len() < most;
            }
            next_ms = next_ms.min(at);
            false
        });
        (claimable, Some(next_ms.max(self.now_ms + LOOK_AGAIN_MS_MIN)))
    }

    /// Delivers the claimed entries, then new ones.
    fn entries(
        &mut self,
        reply: &mut Reply<'_>,
        log: &Log,
        group: &mut Group,
        request: &Request<'_, '_>,
        claimed: &[Pending],
    ) {
        let array = reply.deferred();
        let mut len = 0;
        for pending in claimed {
            let Some(entry) = log.get(pending.id) else { continue };
            if !self.allowance.take(reply) {
                break;
            }
            reply.claimed_entry(&entry, self.now_ms - pending.delivered_ms, pending.deliveries);
            self.set_pending(group, pending.id, Pending::one_more(pending.deliveries));
            len += 1;
        }
        let start = group.last_id.next();
        let new = start.into_iter().flat_map(|start| log.range(start, StreamId::MAX));
        for entry in new.take(self.count - len) {
            if !self.allowance.take(reply) {
                break;
            }
            group.advance(log, entry.id);
            match request.claim_ms {
                Some(_) => reply.claimed_entry(&entry, 0, 0),
                None => reply.stream_entry(&entry),
            }
            len += 1;
            if !request.noack {
                self.set_pending(group, entry.id, 1);
            }
        }
        reply.finish_array(array, len);
    }

    fn set_pending(&self, group: &mut Group, id: StreamId, deliveries: u64) {
        let Self { now_ms, consumer, .. } = *self;
        group.set_pending(Pending {
            id,
            delivered_ms: now_ms,
            deliveries,
            consumer: Some(consumer),
        });
        group.consumer_mut(consumer).active_ms = Some(now_ms);
    }

    /// What the consumer was given before; of entries that are gone, the ids.
    fn again(&mut self, reply: &mut Reply<'_>, log: &Log, group: &mut Group, after: StreamId) {
        let start = after.next().expect("the last id means new entries");
        let ids = group.consumer(self.consumer).pending_from(start, self.count);
        let (array, before) = (reply.deferred(), self.allowance.taken);
        let mut is_there = log.finder();
        for id in ids {
            if !self.allowance.take(reply) {
                break;
            }
            // What was deleted behind a wide entry would be looked for in that.
            let is_found = !is_behind_wide(log, id) || is_there(id);
            match is_found.then(|| log.get(id)).flatten() {
                Some(entry) => {
                    reply.stream_entry(&entry);
                    if let Some(pending) = group.pending(id) {
                        group.set_pending(Pending {
                            delivered_ms: self.now_ms,
                            deliveries: Pending::one_more(pending.deliveries),
                            ..pending
                        });
                    }
                }
                None => {
                    reply.array(2);
                    reply.stream_id(id);
                    reply.null_array();
                }
            }
        }
        reply.finish_array(array, self.allowance.taken - before);
    }
}
