//! Commands that concern several shards: split, sent, and their replies made into one.
//!
//! The parts are independent requests, each exactly once by itself; the whole is not atomic over shards. On a cluster of
//! one shard nothing is split. Writes of keys and functions come here only during a rolling upgrade, until the shards take
//! part in [transactions](super::cross_shard).

use super::local::Gather;
use super::scan::{self, ScanStep};
use super::snapshot_read::{NO_ROOM, SHORT_BYTES};
use super::turns::{Turn, Turns};
use super::{Resolved, tracking, transaction};
use crate::core::base::Base;
use crate::core::index::{ClientIndex, ShardIndex};
use crate::core::respond;
use crate::core::upstream::{
    Asker, Draft, Handle, Owner, READ_COMMAND, REQUEST_OVERHEAD_BYTES, WRITE_COMMAND,
};
use bytes::{Bytes, BytesMut};
use holdfast_proto::frame::flags;
use holdfast_proto::resp::reply::{self, Value};
use holdfast_proto::resp::{RawRequest, ReplyScanner, encode};
use holdfast_proto::slot::Slot;
use slab::Slab;
use std::ops::RangeInclusive;

/// What the copies of a request for all shards may take together, by the worker's budget.
const COPIES_BYTES: RangeInclusive<usize> = 4 << 20..=32 << 20;
/// Each shard has room for a library of 1 MiB.
const CODE_BYTES_MIN: usize = 1025 << 10;
pub(super) const TOO_LONG_FOR_ALL: &str =
    "ERR the command is too long to be sent to so many shards (maxmemory, client-bytes-max)";

/// Commands that can be split.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Spread {
    /// MGET: values in the order of the keys.
    Values,
    /// MSET: pairs.
    Pairs,
    /// DEL, UNLINK, EXISTS, TOUCH: the numbers add up.
    Count,
    /// KEYS: the lists are joined.
    Keys,
    /// DBSIZE.
    Sum,
    /// FLUSHALL, FLUSHDB, SWAPDB: all must say OK.
    All,
    /// SCRIPT LOAD, FUNCTION LOAD: every shard gives the same answer.
    Same,
    /// SCRIPT EXISTS: 1 where any shard says so.
    AnyOf,
    /// SCRIPT KILL, FUNCTION KILL, FUNCTION STATS: what the shard with a busy script says.
    Kill,
    Scan,
    RandomKey,
}

impl Spread {
    /// It is split by its keys; the others are about all that a shard has.
    pub(super) fn has_keys(self) -> bool {
        matches!(self, Self::Values | Self::Pairs | Self::Count)
    }
}

/// What goes to one shard: that shard, the slot of the lane, the command, flags.
pub(super) type Part = (ShardIndex, Slot, Bytes, u8);

/// One split command.
struct Scatter {
    client: ClientIndex,
    generation: u32,
    /// The client's reply, or the position of a command in its transaction.
    place: ReplyPlace,
    merge: Merge,
    /// The replies, by part.
    parts: Vec<Bytes>,
    waiting: usize,
    write: bool,
    /// See [`super::turns`].
    turn: Option<Turn>,
    /// The request, if it reads for a client with tracking; and whether its keys were to be remembered.
    tracked: Option<(Bytes, bool)>,
    /// A command about all slots, which is repeated as a whole if some move between its parts.
    whole: Option<(Resolved, Spread, RawRequest)>,
    /// What a shard has answered before it was repeated: the second time a library "exists already".
    answered: Option<Bytes>,
}

impl Scatter {
    fn bytes(&self) -> usize {
        self.parts.iter().map(Bytes::len).sum()
    }
}

#[derive(Clone, Copy)]
pub(crate) enum ReplyPlace {
    Reply(u32),
    Queued(u32),
    /// Of another split command: its index, and the part whose keys a move has parted.
    Part(u32, u32),
}

/// How the parts become one reply.
enum Merge {
    /// Per part, the positions of its values.
    Values(Vec<Vec<u32>>),
    Sum,
    Ok,
    Join,
    OneOf,
    Same,
    AnyOf,
    Kill,
    /// SCAN on one of several shards: the cursor is made one over all of them.
    Cursor(ScanStep),
    Gather(Gather, RawRequest),
}

/// The shards' answers to a command about the whole cluster. Its reply needs the worker's own numbers too.
pub(crate) struct Gathered {
    pub(super) client: ClientIndex,
    pub(super) place: ReplyPlace,
    pub(super) gather: Gather,
    pub(super) request: RawRequest,
    pub(super) parts: Vec<Bytes>,
}

/// What the parts of a command have become.
enum Merged {
    Reply(Bytes),
    Gathered(Gathered),
}

/// The split commands of a worker.
#[derive(Default)]
pub(crate) struct Scatters {
    slab: Slab<Scatter>,
    pub(crate) turns: Turns,
    /// Of the parts that have come.
    bytes: usize,
}

fn turn_for(resolved: Resolved, merge: &Merge, parts: &[Part]) -> Option<Turn> {
    let (_, _, body, extra) = parts.first()?;
    let is_for_all = extra & flags::KEYLESS != 0
        && !matches!(merge, Merge::Kill | Merge::Cursor(_) | Merge::Gather(..));
    let bytes = parts.len() * (body.len() + REQUEST_OVERHEAD_BYTES);
    is_for_all.then(|| Turn { is_write: resolved.spec.is_logged(), bytes })
}

impl Scatters {
    /// Splits a client's command and sends the parts, or has the client wait.
    pub(super) fn begin(
        &mut self,
        base: &mut Base,
        index: ClientIndex,
        resolved: Resolved,
        spread: Spread,
        request: RawRequest,
    ) {
        let (merge, parts) = match split(base, index, resolved, spread, &request) {
            Ok(split) => split,
            Err(text) => return base.reject(index, resolved.index, text),
        };
        let full = parts.iter().find(|(shard, ..)| base.upstream.has_no_room(*shard));
        if let Some(&(shard, ..)) = full.filter(|_| spread.has_keys() || spread == Spread::Scan) {
            return base.park_for_shard(index, shard, request);
        }
        if let Some(turn) = turn_for(resolved, &merge, &parts)
            && !self.turns.admit(turn)
            && !parts.iter().any(|(shard, ..)| base.is_overdue(index, *shard))
        {
            return self.turns.wait_for_turn(base, index, request, turn);
        }
        if let Some(scatter) = self.scatter(base, index, resolved, merge, parts, None) {
            self.keep_request(base, scatter, resolved, spread, request);
        }
    }

    /// Splits a command anew whose client waits for its reply; the error is what it is told instead.
    pub(super) fn scatter_again(
        &mut self,
        base: &mut Base,
        asker: Asker,
        place: ReplyPlace,
        resolved: Resolved,
        spread: Spread,
        request: &RawRequest,
    ) -> Result<u32, &'static str> {
        // A later command may have been executed, if this proxy had not heard of the resharding in time.
        let client = base.clients.of_generation(asker.client, asker.generation);
        client.filter(|client| client.is_last_reply(asker.reply)).ok_or(respond::OUTDATED)?;
        let split = split(base, asker.client, resolved, spread, request)?;
        let scatter = self
            .send_parts(base, asker.client, Some(asker), place, resolved, split)
            .ok_or(respond::OUTDATED)?;
        self.keep_request(base, scatter, resolved, spread, request.clone());
        Ok(scatter)
    }

    fn keep_request(
        &mut self,
        base: &Base,
        scatter: u32,
        resolved: Resolved,
        spread: Spread,
        request: RawRequest,
    ) {
        let scatter = scatter as usize;
        if !spread.has_keys() {
            self.slab[scatter].whole = Some((resolved, spread, request));
        } else if let client = self.slab[scatter].client
            && base.clients.get(client).is_some_and(|client| client.tracking.is_some())
            && resolved.spec.is_readonly()
        {
            self.slab[scatter].tracked = Some((request.raw, tracking::tracks_now(base, client)));
        }
    }

    fn scatter(
        &mut self,
        base: &mut Base,
        index: ClientIndex,
        resolved: Resolved,
        merge: Merge,
        parts: Vec<Part>,
        queued: Option<u32>,
    ) -> Option<u32> {
        if queued.is_none() && parts.iter().any(|(shard, ..)| base.is_overdue(index, *shard)) {
            base.reject(index, resolved.index, respond::SHARD_DOWN);
            return None;
        }
        base.stats.commands += 1;
        let write = resolved.spec.is_logged();
        let client = base.clients.get_mut(index)?;
        let generation = client.generation;
        let place = match queued {
            Some(position) => ReplyPlace::Queued(position),
            None => {
                let reply = client.expect_reply();
                if !write {
                    client.remember_read(None, reply);
                }
                ReplyPlace::Reply(reply)
            }
        };
        let asker = match place {
            ReplyPlace::Reply(reply) => Some(Asker { client: index, generation, reply }),
            _ => None,
        };
        self.send_parts(base, index, asker, place, resolved, (merge, parts))
    }

    fn send_parts(
        &mut self,
        base: &mut Base,
        index: ClientIndex,
        asker: Option<Asker>,
        place: ReplyPlace,
        resolved: Resolved,
        (merge, parts): (Merge, Vec<Part>),
    ) -> Option<u32> {
        let (client, write) = (base.clients.get(index)?, resolved.spec.is_logged());
        let (generation, db) = (client.generation, client.db);
        let client_flags = client.frame_flags(base.settings.compatibility);
        let turn = turn_for(resolved, &merge, &parts);
        if let Some(turn) = turn {
            self.turns.begin(turn);
        }
        let scatter = self.slab.insert(Scatter {
            client: index,
            generation,
            place,
            merge,
            parts: vec![Bytes::new(); parts.len()],
            waiting: parts.len(),
            write,
            turn,
            tracked: None,
            whole: None,
            answered: None,
        }) as u32;
        for (part, (shard, slot, body, extra)) in parts.into_iter().enumerate() {
            let client = base.clients.get(index);
            let depends_on = client.map_or(Handle::NOWHERE, |client| client.last_write(shard));
            let handle = base.upstream.submit(Draft {
                owner: Owner::Scatter { index: scatter, part: part as u32, asker },
                kind: if write { WRITE_COMMAND } else { READ_COMMAND },
                flags: client_flags | extra,
                db,
                slot,
                shard,
                depends_on,
                command: resolved.index,
                body,
            });
            if write && let Some(client) = base.clients.get_mut(index) {
                client.remember_write(shard, handle);
            }
        }
        Some(scatter)
    }

    /// A part of a split command is answered; the last one answers the client, unless that is left to the caller.
    pub(crate) fn deliver_part(
        &mut self,
        base: &mut Base,
        index: u32,
        part: u32,
        payload: Bytes,
    ) -> Option<Gathered> {
        let scatter = self.slab.get_mut(index as usize)?;
        scatter.waiting -= 1;
        // What the others keep counts, so that one of any size can end.
        let refused = scatter.waiting > 0
            && !scatter.write
            && payload.len() > SHORT_BYTES
            && self.bytes - scatter.bytes() > base.clients.budget.bytes_max;
        let payload = if refused { Bytes::from_static(NO_ROOM) } else { payload };
        self.bytes += payload.len();
        self.bytes -= std::mem::replace(&mut scatter.parts[part as usize], payload).len();
        if scatter.waiting > 0 {
            return None;
        }
        let scatter = self.slab.remove(index as usize);
        self.bytes -= scatter.bytes();
        let turn = scatter.turn;
        let gathered = self.finish_scatter(base, scatter);
        if let Some(turn) = turn {
            self.turns.end_turn(base, turn);
        }
        gathered
    }

    fn finish_scatter(&mut self, base: &mut Base, scatter: Scatter) -> Option<Gathered> {
        let (client, generation) = (scatter.client, scatter.generation);
        if base.clients.of_generation(client, generation).is_none() {
            if let ReplyPlace::Part(outer, part) = scatter.place {
                self.deliver_part(base, outer, part, Bytes::new());
            }
            return None;
        }
        if self.repeat(base, &scatter) {
            return None;
        }
        let (place, tracked) = (scatter.place, scatter.tracked.clone());
        match merge(base, scatter) {
            Merged::Reply(reply) => self.answer(base, client, place, reply),
            Merged::Gathered(gathered) => return Some(gathered),
        }
        if let (Some((raw, is_remembered)), ReplyPlace::Reply(reply)) = (tracked, place)
            && let asker = (Asker { client, generation, reply })
            && (is_remembered || tracking::is_overtaken(base, asker))
        {
            tracking::invalidate_read(base, asker, &raw);
        }
        None
    }

    /// Puts the reply to a split command into its place.
    pub(super) fn answer(
        &mut self,
        base: &mut Base,
        client: ClientIndex,
        place: ReplyPlace,
        merged: Bytes,
    ) {
        match place {
            ReplyPlace::Reply(reply) => base.clients.answer(client, reply, &merged),
            ReplyPlace::Queued(position) => {
                transaction::answer_queued(base, client, position, &merged)
            }
            // Only a command with keys is split again, so the outer one gathers nothing.
            ReplyPlace::Part(outer, part) => drop(self.deliver_part(base, outer, part, merged)),
        }
    }

    /// Sends a command about all slots again if one of its parts was outdated.
    fn repeat(&mut self, base: &mut Base, scatter: &Scatter) -> bool {
        let (Some((resolved, spread, request)), ReplyPlace::Reply(reply)) =
            (&scatter.whole, scatter.place)
        else {
            return false;
        };
        if resolved.spec.name == "swapdb"
            || !scatter.parts.iter().any(|part| respond::is_outdated(part))
        {
            return false;
        }
        let asker = Asker { client: scatter.client, generation: scatter.generation, reply };
        let Ok(again) = self.scatter_again(base, asker, scatter.place, *resolved, *spread, request)
        else {
            return false;
        };
        let mut answers =
            scatter.answered.iter().chain(&scatter.parts).filter(|part| !is_unexecuted(part));
        self.slab[again as usize].answered =
            answers.next().filter(|_| *spread == Spread::Same).cloned();
        true
    }

    /// A command about the whole cluster goes to the shards that are up, so that one that is
    /// down does not make INFO wait. False: none is up.
    pub(super) fn ask_shards(
        &mut self,
        base: &mut Base,
        index: ClientIndex,
        resolved: Resolved,
        gather: Gather,
        request: &RawRequest,
        queued: Option<u32>,
    ) -> bool {
        let body = gather.question(request);
        let parts: Vec<_> = base
            .upstream
            .map()
            .shards_up()
            .into_iter()
            .map(|shard| {
                (shard, base.upstream.map().keyless_slot(shard), body.clone(), flags::KEYLESS)
            })
            .collect();
        if parts.is_empty() {
            return false;
        }
        self.scatter(base, index, resolved, Merge::Gather(gather, request.clone()), parts, queued);
        true
    }
}

/// Whether a command for several shards is a transaction. Scripts are cached by their content, so in any order.
pub(super) fn writes_across(base: &Base, resolved: Resolved) -> bool {
    resolved.spec.is_logged()
        && !resolved.spec.name.starts_with("script|")
        && base.topology.has_transactions()
}

pub(super) fn fits_all_shards(
    base: &Base,
    index: ClientIndex,
    resolved: Resolved,
    request: &RawRequest,
) -> bool {
    let shards = base.upstream.map().serving_shards().len();
    // A restore brings back what the cluster has had, one library at a time.
    request.raw.len() * shards <= copies_bytes_max(base, resolved, shards)
        || base.clients.get(index).is_some_and(|client| client.account.is_internal())
}

/// Of a request for all shards: this worker holds a copy for each, and so does a node that has them all.
fn copies_bytes_max(base: &Base, resolved: Resolved, shards: usize) -> usize {
    let of_worker = base.clients.budget.bytes_max;
    if matches!(resolved.spec.name, "script|load" | "function|load" | "function|restore") {
        // So much of it the shards have for code.
        let room = Some(base.settings.maxmemory as usize / 4).filter(|bytes| *bytes > 0);
        let of_proxy = of_worker.saturating_mul(base.config.worker_count.max(1) as usize);
        room.unwrap_or(usize::MAX)
            .min(of_proxy)
            .max(*COPIES_BYTES.end())
            .max(shards * CODE_BYTES_MIN)
    } else {
        of_worker.clamp(*COPIES_BYTES.start(), *COPIES_BYTES.end())
    }
}

/// The parts of a command by the present map.
fn split(
    base: &Base,
    index: ClientIndex,
    resolved: Resolved,
    spread: Spread,
    request: &RawRequest,
) -> Result<(Merge, Vec<Part>), &'static str> {
    let (db, swaps) = (base.db_of(index), resolved.spec.name == "swapdb");
    let merge = match spread {
        _ if swaps && base.locator().pins_one_of(&[request.arg(1), request.arg(2)]) => {
            return Err(respond::SWAPDB_PINNED);
        }
        // It could not be repeated.
        _ if swaps && base.topology.resharding.is_some() => {
            return Err(respond::SWAPDB_RESHARDING);
        }
        Spread::Values | Spread::Pairs | Spread::Count => {
            return split_keys(base, db, spread, request);
        }
        Spread::Scan => {
            return scan::scan(base, db, request)
                .map(|(step, part)| (Merge::Cursor(step), vec![part]));
        }
        Spread::Keys => Merge::Join,
        Spread::Sum => Merge::Sum,
        Spread::All => Merge::Ok,
        Spread::Same => Merge::Same,
        Spread::AnyOf => Merge::AnyOf,
        Spread::Kill => Merge::Kill,
        Spread::RandomKey => Merge::OneOf,
    };
    let map = base.upstream.map();
    if !fits_all_shards(base, index, resolved, request) {
        return Err(TOO_LONG_FOR_ALL);
    }
    let part = |&shard| (shard, map.keyless_slot(shard), request.raw.clone(), flags::KEYLESS);
    Ok((merge, map.serving_shards().iter().map(part).collect()))
}

/// One part per shard that owns some of the keys.
fn split_keys(
    base: &Base,
    db: u16,
    spread: Spread,
    request: &RawRequest,
) -> Result<(Merge, Vec<Part>), &'static str> {
    // Sent whole while there was one shard, which would have said so.
    if spread == Spread::Pairs && request.len().is_multiple_of(2) {
        return Err("ERR wrong number of arguments for 'mset' command");
    }
    let step = if spread == Spread::Pairs { 2 } else { 1 };
    let mut groups: Vec<(ShardIndex, Slot, Vec<u32>)> = Vec::new();
    for position in (1..request.len()).step_by(step) {
        let slot = base.settings.colocation_rules.slot_of(db, request.arg(position));
        let shard = base.upstream.map().shard_of(slot).ok_or(respond::SLOT_NOT_SERVED)?;
        match groups.iter_mut().find(|(known, ..)| *known == shard) {
            Some((.., positions)) => positions.push(position as u32),
            None => groups.push((shard, slot, vec![position as u32])),
        }
    }

    let bodies = groups
        .iter()
        .map(|(shard, slot, positions)| {
            let mut body = BytesMut::new();
            encode::array(&mut body, 1 + positions.len() * step);
            encode::bulk(&mut body, request.arg(0));
            for &position in positions {
                for offset in 0..step {
                    encode::bulk(&mut body, request.arg(position as usize + offset));
                }
            }
            (*shard, *slot, body.freeze(), 0)
        })
        .collect();
    let merge = match spread {
        Spread::Values => {
            Merge::Values(groups.into_iter().map(|(.., positions)| positions).collect())
        }
        Spread::Pairs => Merge::Ok,
        _ => Merge::Sum,
    };
    Ok((merge, bodies))
}

fn merge(base: &mut Base, scatter: Scatter) -> Merged {
    let all_executed = || {
        scatter.parts.iter().all(|part| part.first() != Some(&b'-') || part.starts_with(b"-ERR"))
    };
    if let Some(answer) = scatter.answered.filter(|_| all_executed()) {
        return Merged::Reply(answer);
    }
    if let Some(refusal) = scatter.parts.iter().find(|part| *part == NO_ROOM) {
        return Merged::Reply(refusal.clone());
    }
    if !matches!(scatter.merge, Merge::Gather(..) | Merge::Kill)
        && let Some(error) = scatter.parts.iter().find(|part| part.first() == Some(&b'-'))
    {
        if scatter.write && is_unexecuted(error) && !scatter.parts.iter().all(is_unexecuted) {
            // Clients send it again after that word, and some of it has been executed.
            return Merged::Reply(respond::error_bytes(respond::OUTCOME_UNKNOWN));
        }
        let is_refusal =
            |part: &Bytes| part.starts_with(b"-") && !part.starts_with(b"-OUTCOMEUNKNOWN");
        let is_split = scatter.write && matches!(scatter.merge, Merge::Ok | Merge::Sum);
        if is_split && is_refusal(error) && !scatter.parts.iter().all(is_refusal) {
            // OOM and MISCONF say that nothing was changed.
            return Merged::Reply(
                [&b"-OUTCOMEUNKNOWN Only some of the shards refused it: "[..], &error[1..]]
                    .concat()
                    .into(),
            );
        }
        return Merged::Reply(error.clone());
    }
    Merged::Reply(match scatter.merge {
        Merge::Values(positions) => merge_values(&positions, &scatter.parts),
        Merge::Sum => merge_sum(&scatter.parts),
        Merge::Ok => Bytes::from_static(encode::OK),
        Merge::Same => scatter.parts[0].clone(),
        Merge::AnyOf => merge_any(&scatter.parts),
        Merge::Kill => {
            let shows_function = |part: &[u8]| {
                let running =
                    part.get(4..).and_then(|it| it.strip_prefix(b"$14\r\nrunning_script\r\n"));
                matches!(running, Some([b'*' | b'%', ..]))
            };
            let found =
                scatter.parts.iter().find(|part| part.starts_with(b"+") || shows_function(part));
            let failed = scatter
                .parts
                .iter()
                .find(|part| part.starts_with(b"-") && !part.starts_with(b"-NOTBUSY"));
            found.or(failed).unwrap_or(&scatter.parts[0]).clone()
        }
        Merge::Join => merge_join(&scatter.parts),
        Merge::OneOf => {
            let found: Vec<&Bytes> = scatter
                .parts
                .iter()
                .filter(|part| !matches!(part.as_ref(), b"$-1\r\n" | b"_\r\n"))
                .collect();
            let count = found.len() as u64;
            match count {
                0 => scatter.parts[0].clone(),
                _ => found[base.rng.below(count) as usize].clone(),
            }
        }
        Merge::Cursor(step) => scan::scanned(base, &step, &scatter.parts[0])
            .unwrap_or_else(|| scatter.parts[0].clone()),
        Merge::Gather(gather, request) => {
            let Scatter { client, place, parts, .. } = scatter;
            return Merged::Gathered(Gathered { client, place, gather, request, parts });
        }
    })
}

/// The header's number and where the elements begin, of an array or set.
fn aggregate(part: &[u8]) -> Option<(usize, usize)> {
    if !matches!(part.first(), Some(b'*' | b'~')) {
        return None;
    }
    let end = memchr::memchr(b'\r', part)?;
    let count = std::str::from_utf8(&part[1..end]).ok()?.parse().ok()?;
    Some((count, end + 2))
}

/// Puts the values of MGET's parts back into the order of the keys, without looking into them.
pub(super) fn merge_values(positions: &[Vec<u32>], parts: &[Bytes]) -> Bytes {
    let count = positions.iter().map(Vec::len).sum();
    let mut values: Vec<&[u8]> = vec![b"$-1\r\n"; count];
    let mut len = 16;
    for (positions, part) in positions.iter().zip(parts) {
        let Some((_, mut at)) = aggregate(part) else { continue };
        for &position in positions {
            let Ok(Some(size)) = ReplyScanner::default().scan(&part[at..]) else { break };
            // Keys are at 1, 2, 3 … in the request.
            values[position as usize - 1] = &part[at..at + size];
            at += size;
            len += size;
        }
    }
    let mut out = BytesMut::with_capacity(len);
    encode::array(&mut out, count);
    for value in values {
        out.extend_from_slice(value);
    }
    out.freeze()
}

pub(super) fn merge_sum(parts: &[Bytes]) -> Bytes {
    let sum = parts
        .iter()
        .filter_map(|part| match reply::parse(part) {
            Ok(Value::Integer(number)) => Some(number),
            _ => None,
        })
        .sum();
    let mut out = BytesMut::new();
    encode::integer(&mut out, sum);
    out.freeze()
}

/// Arrays of flags: 1 where any part has a 1.
pub(super) fn merge_any(parts: &[Bytes]) -> Bytes {
    let mut flags: Vec<i64> = Vec::new();
    for part in parts {
        let Ok(value) = reply::parse(part) else { continue };
        let elements = value.as_array().unwrap_or_default();
        flags.resize(flags.len().max(elements.len()), 0);
        for (flag, element) in flags.iter_mut().zip(elements) {
            *flag |= element.as_integer().unwrap_or(0);
        }
    }
    let mut out = BytesMut::new();
    encode::array(&mut out, flags.len());
    for flag in flags {
        encode::integer(&mut out, flag);
    }
    out.freeze()
}

pub(crate) fn merge_join<P: AsRef<[u8]>>(parts: &[P]) -> Bytes {
    let parts = || parts.iter().map(AsRef::as_ref);
    let lists: Vec<_> = parts().filter_map(|part| Some((aggregate(part)?, part))).collect();
    let count = lists.iter().map(|((count, _), _)| count).sum();
    let len: usize = parts().map(<[u8]>::len).sum();
    let mut out = BytesMut::with_capacity(len + 16);
    encode::array(&mut out, count);
    for ((_, at), part) in lists {
        out.extend_from_slice(&part[at..]);
    }
    out.freeze()
}

/// An error after which clients send the command again.
fn is_unexecuted(part: &Bytes) -> bool {
    part.starts_with(b"-CLUSTERDOWN") || respond::is_outdated(part)
}

#[cfg(test)]
impl Scatters {
    pub(crate) fn is_empty(&self) -> bool {
        self.slab.is_empty()
    }
}
