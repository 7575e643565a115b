//! What checkpoints hold beyond Redis's data: sections, each in an auxiliary field of the file.
//!
//! The field's name says which; its value is the section's content, then the CRC-32 of the content.
//! Numbers are RDB lengths, strings RDB strings, unless said otherwise. `docs/formats.md` lists them.

use super::load::LoadError;
use crate::config::EngineLimits;
use crate::engine::Engine;
use crate::rdb::decode::{Decoder, Slice};
use crate::rdb::encode::{self, length, plain_string};
use crate::rdb::{self, opcode};
use crate::script::{Flags, Function, Libraries};
use crate::session::blocking::{BlockKind, BlockRequest, Waiter, WaiterName};
use crate::session::lane::{BlockedCommand, Kept, LOST, Lane, Replies, SHORT_REPLY};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::slot::Slot;
use std::ops::RangeInclusive;

/// Version of the sections' layout.
const SECTIONS_VERSION: u64 = 1;

/// First section of a checkpoint: version, cluster time, hash seed, number of databases, how far the clock is
/// ahead of that time, the format version, the limits of encodings, and the bytes of all writes.
pub(crate) const HEAD: &[u8] = b"holdfast-checkpoint";
/// Counters of WATCH that are not zero: count, then per counter its index and value.
pub(super) const WATCH: &[u8] = b"holdfast-watch";
/// Retired workers: count of ranges, then first and last of each.
pub(super) const RETIRED: &[u8] = b"holdfast-retired-workers";
/// Scripts: count, then per script whether SCRIPT LOAD asked for it, and its body.
pub(super) const SCRIPTS: &[u8] = b"holdfast-scripts";
/// What each of the libraries that follow has registered: to find that out by running them may take seconds for each.
pub(super) const FUNCTIONS: &[u8] = b"holdfast-functions";
/// Blocked commands in the order in which they blocked.
pub(super) const WAITERS: &[u8] = b"holdfast-waiters";
/// Which slots are owned, frozen and staged, once the shard has taken part in a move.
pub(super) const MIGRATION: &[u8] = b"holdfast-migration";
/// Locks and decisions of transactions over shards, if there are any: encoded `Updates` of `transaction.proto`.
pub(super) const TRANSACTIONS: &[u8] = b"holdfast-transactions";
/// The lanes of one slot.
pub(super) const LANES: &[u8] = b"holdfast-lanes";
/// Database, slot, and about how many keys it has: only a hint.
pub(super) const SLOT_SIZE: &[u8] = b"holdfast-slot-size";
/// Last section: how many keys and lanes there are.
pub(super) const END: &[u8] = b"holdfast-end";

/// What the last section says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) keys: u64,
    pub(super) lanes: u64,
}

/// What the first section says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) time_ms: u64,
    pub(super) clock_ahead_ms: i64,
    pub(super) level: u16,
    pub(super) hash_seed: u64,
    pub(super) databases: u16,
    pub(super) limits: EngineLimits,
    pub(super) growth: u64,
}

// ---- writing -------------------------------------------------------------------------------------

/// The file's magic, Redis's auxiliary fields, and the sections that are written at the beginning.
pub(super) fn write_head(engine: &Engine, out: &mut Vec<u8>) {
    let has_dated = engine.space.dbs.iter().any(|db| db.dated.len() > 0);
    let version = if has_dated { rdb::VERSION_FIELDS } else { rdb::VERSION };
    out.extend_from_slice(format!("REDIS{version:04}").as_bytes());
    // Redis logs these when it loads the file; the version is that of the format's first writer.
    encode::aux(b"redis-ver", b"7.0.0", out);
    encode::aux(b"redis-bits", b"64", out);
    let seconds = engine.time_ms.saturating_add_signed(engine.space.clock_ahead_ms) / 1000;
    encode::aux(b"ctime", itoa::Buffer::new().format(seconds).as_bytes(), out);
    section(HEAD, out, |out| {
        length(SECTIONS_VERSION, out);
        length(engine.time_ms, out);
        length(engine.cfg.hash_seed, out);
        length(engine.cfg.databases.into(), out);
        length(engine.space.clock_ahead_ms as u64, out);
        length(engine.space.level.into(), out);
        plain_string(&engine.cfg.limits.to_bytes(), out);
        length(engine.space.growth.written, out);
    });
    section(WATCH, out, |out| {
        let counters = engine.space.versions().iter().enumerate().filter(|(_, value)| **value != 0);
        length(counters.clone().count() as u64, out);
        for (index, &value) in counters {
            length(index as u64, out);
            length(value, out);
        }
    });
    section(RETIRED, out, |out| {
        length(engine.lanes.retired().len() as u64, out);
        for (first, last) in engine.lanes.retired() {
            length(first, out);
            length(last, out);
        }
    });
    section(SCRIPTS, out, |out| {
        let cache = &engine.space.scripting.cache;
        length(cache.len() as u64, out);
        for (body, loaded) in cache.bodies() {
            out.push(loaded.into());
            plain_string(body, out);
        }
    });
    let libraries = &engine.space.scripting.libraries;
    if libraries.len() > 0 {
        section(FUNCTIONS, out, |out| write_registered(libraries, out));
    }
    libraries.write(out);
    if !engine.migration.is_unused() {
        section(MIGRATION, out, |out| engine.migration.write(out));
    }
    if let Some(table) = engine.space.transactions.encode() {
        section(TRANSACTIONS, out, |out| plain_string(&table, out));
    }
    section(WAITERS, out, |out| {
        length(engine.space.waiters.len() as u64, out);
        for waiter in engine.space.waiters.iter() {
            write_waiter(waiter, out);
        }
    });
}

pub(super) fn write_lanes(slot: Slot, lanes: &[Lane], out: &mut Vec<u8>) {
    // What is not handed out yet is held several times, and so is a section while it is loaded.
    const LONG_REPLIES_BYTES_MAX: usize = 16 << 20;
    let mut room = LONG_REPLIES_BYTES_MAX.saturating_sub(out.len());
    section(LANES, out, |out| {
        length(slot.get().into(), out);
        length(lanes.len() as u64, out);
        for lane in lanes {
            write_lane(lane, &mut room, out);
        }
    });
}

pub(super) fn write_slot_size(slot: Slot, db: u16, keys: usize, out: &mut Vec<u8>) {
    section(SLOT_SIZE, out, |out| {
        length(db.into(), out);
        length(slot.get().into(), out);
        length(keys as u64, out);
    });
}

/// The last section and the end mark; the file's checksum follows.
pub(super) fn write_end(totals: &Totals, out: &mut Vec<u8>) {
    section(END, out, |out| {
        length(totals.keys, out);
        length(totals.lanes, out);
    });
    out.push(opcode::EOF);
}

/// An auxiliary field. It is made in its place: what a move has staged may take hundreds of megabytes.
fn section(name: &[u8], out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    out.push(opcode::AUX);
    plain_string(name, out);
    let start = out.len();
    write(out);
    let crc = crc32fast::hash(&out[start..]);
    out.extend_from_slice(&crc.to_le_bytes());
    let end = out.len();
    length((end - start) as u64, out);
    let of_length = out.len() - end;
    out[start..].rotate_right(of_length);
}

/// What each library has registered.
pub(crate) fn write_registered(libraries: &Libraries, out: &mut Vec<u8>) {
    length(libraries.len() as u64, out);
    libraries.iter().for_each(|(_, library)| write_functions(&library.functions, out));
}

pub(crate) fn write_functions(functions: &[Function], out: &mut Vec<u8>) {
    length(functions.len() as u64, out);
    for function in functions {
        plain_string(&function.name, out);
        out.extend([function.flags.0, function.description.is_some().into()]);
        if let Some(description) = &function.description {
            plain_string(description, out);
        }
    }
}

/// Long replies take their bytes off `room`; of those that do not fit it says only that their commands were executed.
pub(crate) fn write_lane(lane: &Lane, room: &mut usize, out: &mut Vec<u8>) {
    length(lane.worker.0, out);
    length(lane.next, out);
    length(lane.replies.len() as u64, out);
    for reply in &lane.replies {
        write_kept(Some(reply), room, out);
    }
    length(lane.blocked.len() as u64, out);
    for blocked in &lane.blocked {
        length(blocked.seq, out);
        write_kept(blocked.reply.as_ref(), room, out);
    }
}

const KEPT_NOTHING: u8 = 0;
const KEPT_OK: u8 = 1;
const KEPT_INT: u8 = 2;
const KEPT_BYTES: u8 = 3;
const KEPT_BLOCKED: u8 = 4;

fn write_kept(kept: Option<&Kept>, room: &mut usize, out: &mut Vec<u8>) {
    match kept {
        None => out.push(KEPT_NOTHING),
        Some(Kept::Ok) => out.push(KEPT_OK),
        Some(Kept::Int(value)) => {
            out.push(KEPT_INT);
            out.extend_from_slice(&value.to_le_bytes());
        }
        Some(Kept::Inline(len, bytes)) => {
            out.push(KEPT_BYTES);
            plain_string(&bytes[..usize::from(*len)], out);
        }
        Some(Kept::Bytes(payload)) => {
            out.push(KEPT_BYTES);
            let long = if payload.0.len() > SHORT_REPLY { payload.0.len() } else { 0 };
            let left = room.checked_sub(long);
            *room = left.unwrap_or(*room);
            plain_string(if left.is_some() { &payload.0 } else { LOST }, out);
        }
        Some(Kept::Blocked) => out.push(KEPT_BLOCKED),
    }
}

pub(crate) fn write_waiter(waiter: &Waiter, out: &mut Vec<u8>) {
    let WaiterName { worker, slot, seq } = waiter.name;
    length(worker.0, out);
    length(slot.get().into(), out);
    length(seq, out);
    length(waiter.db.into(), out);
    out.push(u8::from(waiter.resp3) | u8::from(waiter.suspended) << 1);
    length(waiter.tag, out);
    out.push(waiter.request.kind as u8);
    for at in [waiter.request.deadline_ms, waiter.request.look_again_ms] {
        length(at.map_or(0, |at| at.saturating_add(1)), out);
    }
    length(waiter.request.keys.len() as u64, out);
    for key in &waiter.request.keys {
        plain_string(key, out);
    }
    plain_string(&waiter.command, out);
}

// ---- reading -------------------------------------------------------------------------------------

/// A script's body, and whether SCRIPT LOAD asked for it.
pub(super) type ScriptBody = (Box<[u8]>, bool);

/// A section's content, checked.
pub(crate) struct Section<'a>(pub(crate) Decoder<Slice<'a>>);

impl<'a> Section<'a> {
    /// Takes the value of an auxiliary field.
    pub(super) fn open(value: &'a [u8]) -> Result<Self, LoadError> {
        let (content, crc) = value.split_last_chunk::<4>().ok_or(LoadError::Section)?;
        if crc32fast::hash(content) != u32::from_le_bytes(*crc) {
            return Err(LoadError::Section);
        }
        Ok(Self::of(content))
    }

    /// Takes content that was checked otherwise.
    pub(crate) fn of(content: &'a [u8]) -> Self {
        let mut input = Decoder::new(Slice(content));
        input.is_own = true;
        Self(input)
    }

    pub(super) fn head(mut self) -> Result<Head, LoadError> {
        let version = self.number()?;
        if version != SECTIONS_VERSION {
            return Err(LoadError::SectionsVersion(version));
        }
        Ok(Head {
            time_ms: self.number()?,
            hash_seed: self.number()?,
            databases: self.narrow()?,
            clock_ahead_ms: self.number()? as i64,
            level: self.narrow()?,
            limits: EngineLimits::from_bytes(&self.bytes()?).ok_or(LoadError::Section)?,
            growth: self.number()?,
        })
    }

    pub(super) fn totals(mut self) -> Result<Totals, LoadError> {
        Ok(Totals { keys: self.number()?, lanes: self.number()? })
    }

    /// Database, slot, number of keys.
    pub(super) fn slot_size(mut self) -> Result<(u16, Slot, u64), LoadError> {
        Ok((self.narrow()?, self.slot()?, self.number()?))
    }

    pub(super) fn watch(mut self, versions: &mut [u64]) -> Result<(), LoadError> {
        for _ in 0..self.0.count(2)? {
            let index = usize::try_from(self.number()?).map_err(|_| LoadError::Section)?;
            *versions.get_mut(index).ok_or(LoadError::Section)? = self.number()?;
        }
        Ok(())
    }

    pub(super) fn retired(mut self) -> Result<Vec<RangeInclusive<WorkerId>>, LoadError> {
        let count = self.0.count(2)?;
        (0..count).map(|_| Ok(WorkerId(self.number()?)..=WorkerId(self.number()?))).collect()
    }

    /// Bodies, and whether SCRIPT LOAD asked for them.
    pub(super) fn scripts(mut self) -> Result<Vec<ScriptBody>, LoadError> {
        let script = |section: &mut Self| {
            let loaded = section.0.byte()? != 0;
            Ok((section.bytes()?, loaded))
        };
        (0..self.0.count(2)?).map(|_| script(&mut self)).collect()
    }

    /// Of one library after the other.
    pub(crate) fn functions(mut self) -> Result<Vec<Vec<Function>>, LoadError> {
        (0..self.0.count(1)?).map(|_| self.registered()).collect()
    }

    /// Of one library.
    pub(crate) fn registered(&mut self) -> Result<Vec<Function>, LoadError> {
        (0..self.0.count(3)?).map(|_| self.function()).collect()
    }

    fn function(&mut self) -> Result<Function, LoadError> {
        let (name, flags) = (self.bytes()?.into(), Flags(self.0.byte()?));
        let description = if self.0.byte()? == 0 { None } else { Some(self.bytes()?.into()) };
        Ok(Function { name, flags, description })
    }

    pub(super) fn waiters(mut self) -> Result<Vec<Waiter>, LoadError> {
        (0..self.0.count(8)?).map(|_| self.waiter()).collect()
    }

    pub(super) fn lanes(mut self) -> Result<(Slot, Vec<Lane>), LoadError> {
        let slot = self.slot()?;
        let lanes = (0..self.0.count(4)?).map(|_| self.lane()).collect::<Result<_, _>>()?;
        Ok((slot, lanes))
    }

    pub(crate) fn lane(&mut self) -> Result<Lane, LoadError> {
        let (worker, next) = (WorkerId(self.number()?), self.number()?);
        let replies: Replies = (0..self.0.count(1)?)
            .map(|_| self.kept()?.ok_or(LoadError::Section))
            .collect::<Result<_, LoadError>>()?;
        let blocked = (0..self.0.count(2)?)
            .map(|_| Ok(BlockedCommand { seq: self.number()?, reply: self.kept()? }))
            .collect::<Result<_, LoadError>>()?;
        // Lanes number from 1, and what is kept was executed.
        if next == 0 || replies.len() as u64 >= next {
            return Err(LoadError::Section);
        }
        Ok(Lane { worker, next, replies, blocked })
    }

    fn kept(&mut self) -> Result<Option<Kept>, LoadError> {
        Ok(Some(match self.0.byte()? {
            KEPT_NOTHING => return Ok(None),
            KEPT_OK => Kept::Ok,
            KEPT_INT => {
                use crate::rdb::decode::Source;
                Kept::Int(i64::from_le_bytes(self.0.source.array()?))
            }
            KEPT_BYTES => Kept::from_bytes(self.0.string()?),
            KEPT_BLOCKED => Kept::Blocked,
            _ => return Err(LoadError::Section),
        }))
    }

    pub(crate) fn waiter(&mut self) -> Result<Waiter, LoadError> {
        let name = WaiterName {
            worker: WorkerId(self.number()?),
            slot: self.slot()?,
            seq: self.number()?,
        };
        let db = self.narrow()?;
        let flags = self.0.byte()?;
        let (resp3, suspended) = (flags & 1 != 0, flags & 2 != 0);
        let tag = self.number()?;
        let kind = *BlockKind::ALL.get(usize::from(self.0.byte()?)).ok_or(LoadError::Section)?;
        let deadline_ms = self.number()?.checked_sub(1);
        let look_again_ms = self.number()?.checked_sub(1);
        let keys = (0..self.0.count(1)?).map(|_| self.bytes().map(Into::into));
        let keys = keys.collect::<Result<_, LoadError>>()?;
        let request = BlockRequest { keys, deadline_ms, kind, look_again_ms, command: None };
        Ok(Waiter { name, db, resp3, tag, suspended, request, command: self.bytes()? })
    }

    pub(crate) fn number(&mut self) -> Result<u64, LoadError> {
        Ok(self.0.length()?)
    }

    fn narrow(&mut self) -> Result<u16, LoadError> {
        u16::try_from(self.number()?).map_err(|_| LoadError::Section)
    }

    pub(crate) fn slot(&mut self) -> Result<Slot, LoadError> {
        Slot::new(self.narrow()?).ok_or(LoadError::Section)
    }

    pub(crate) fn bytes(&mut self) -> Result<Box<[u8]>, LoadError> {
        Ok(self.0.string()?.into())
    }
}
