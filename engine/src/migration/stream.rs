//! What travels with slots: a sequence of items, each `len: u64`, a kind, and fields as checkpoints have them. A
//! later item about a key replaces an earlier one. Times are those of the clock, which shards have in common.

use crate::checkpoint::LoadError;
use crate::checkpoint::sections::{Section, write_lane, write_registered, write_waiter};
use crate::config::EngineConfig;
use crate::rdb::encode::{StringWriter, length, plain_string};
use crate::rdb::value::Stored;
use crate::rdb::{self, kind};
use crate::script::{Function, Libraries};
use crate::session::blocking::Waiter;
use crate::session::lane::{KEPT_BYTES_MAX, Lane};
use crate::store::entry::{Deadline, Entry};
use crate::store::evict::Access;
use crate::store::table::Keyed;
use crate::types::Packing;
use bytes::Bytes;
use holdfast_proto::slot::Slot;
use holdfast_proto::transaction::Replies;
use prost::Message;

const KEY: u8 = 1;
const DELETED: u8 = 2;
const LANE: u8 = 3;
const WAITER: u8 = 4;
const RETIRED: u8 = 5;
const SCRIPT: u8 = 6;
const LIBRARIES: u8 = 7;
const REPLIES: u8 = 8;

/// Kinds of expiry.
const NEVER: u8 = 0;
const AFTER: u8 = 1;
const MOMENT: u8 = 2;

/// Before a kind of value that does not say so itself.
const PACKED: u8 = 0xff;

/// An item as the target keeps it.
pub(super) enum Item {
    Key(u16, Entry),
    Deleted(u16, Box<[u8]>),
    Lane(Slot, Box<Lane>),
    Waiter(Box<Waiter>),
    /// Of a part of a transaction over shards.
    Replies(Box<Replies>),
    /// First and last worker.
    Retired(u64, u64),
    /// A body, and whether SCRIPT LOAD asked for it.
    Script(Box<[u8]>, bool),
    /// The code of all that there are, and what each has registered.
    Libraries(Vec<Box<[u8]>>, Vec<Vec<Function>>),
}

/// Appends items.
pub(super) struct Writer {
    pub(super) bytes: Vec<u8>,
    /// Of the keys that were written, as the shard holds them.
    pub(super) keys_memory: usize,
    strings: StringWriter,
    /// For the long replies of all lanes: the target holds them twice, and cannot give them up before the end.
    kept_room: usize,
}

impl Writer {
    pub(super) fn new(clock_ahead_ms: i64) -> Self {
        let mut strings = StringWriter::plain();
        strings.clock_ahead_ms = clock_ahead_ms;
        Self { bytes: Vec::new(), keys_memory: 0, strings, kept_room: KEPT_BYTES_MAX }
    }

    fn item(&mut self, kind: u8, write: impl FnOnce(&mut Vec<u8>, &mut StringWriter)) {
        let start = self.bytes.len() + 8;
        self.bytes.resize(start, 0);
        self.bytes.push(kind);
        write(&mut self.bytes, &mut self.strings);
        let len = (self.bytes.len() - start) as u64;
        self.bytes[start - 8..start].copy_from_slice(&len.to_le_bytes());
    }

    pub(super) fn key(&mut self, db: u16, entry: &Entry) {
        self.keys_memory += entry.own_memory() + entry.accounted();
        let marks =
            entry.value().rdb_kind_hides_packing() && entry.value().packing() != Packing::Table;
        self.item(KEY, |out, strings| {
            length(db.into(), out);
            plain_string(entry.key(), out);
            match entry.expire_at() {
                None => out.push(NEVER),
                Some(at) => {
                    out.push(if at.is_moment() { MOMENT } else { AFTER });
                    length(at.ms().saturating_add_signed(strings.clock_ahead_ms), out);
                }
            }
            length(entry.access().shifted(strings.clock_ahead_ms).0.into(), out);
            out.extend(marks.then_some(PACKED));
            out.push(entry.value().rdb_kind());
            entry.value().encode(strings, out);
            // The times of consumer groups are written as the shard has them.
            if entry.value().has_shard_times() {
                length(strings.clock_ahead_ms as u64, out);
            }
        });
    }

    pub(super) fn deleted(&mut self, db: u16, key: &[u8]) {
        self.item(DELETED, |out, _| {
            length(db.into(), out);
            plain_string(key, out);
        });
    }

    pub(super) fn lane(&mut self, slot: Slot, lane: &Lane) {
        let mut room = self.kept_room;
        self.item(LANE, |out, _| {
            length(slot.get().into(), out);
            write_lane(lane, &mut room, out);
        });
        self.kept_room = room;
    }

    pub(super) fn waiter(&mut self, waiter: &Waiter) {
        self.item(WAITER, |out, strings| {
            write_waiter(&shifted(waiter.clone(), strings.clock_ahead_ms), out);
        });
    }

    pub(super) fn replies(&mut self, replies: &Replies) {
        self.item(REPLIES, |out, _| plain_string(&replies.encode_to_vec(), out));
    }

    pub(super) fn retired(&mut self, (first, last): (u64, u64)) {
        self.item(RETIRED, |out, _| {
            length(first, out);
            length(last, out);
        });
    }

    pub(super) fn script(&mut self, body: &[u8], loaded: bool) {
        self.item(SCRIPT, |out, _| {
            plain_string(body, out);
            out.push(loaded.into());
        });
    }

    pub(super) fn libraries(&mut self, libraries: &Libraries) {
        self.item(LIBRARIES, |out, _| {
            length(libraries.len() as u64, out);
            libraries.iter().for_each(|(_, library)| plain_string(&library.code, out));
            write_registered(libraries, out);
        });
    }
}

/// One key as an item, for a transaction over shards.
pub(crate) fn encode_key(db: u16, entry: &Entry, clock_ahead_ms: i64) -> Bytes {
    let mut writer = Writer::new(clock_ahead_ms);
    writer.key(db, entry);
    writer.bytes.into()
}

/// See [`encode_key`].
pub(crate) fn decode_key(bytes: &[u8], cfg: &EngineConfig, clock_ahead_ms: i64) -> Option<Entry> {
    match read(bytes, cfg, clock_ahead_ms).ok()?? {
        (Item::Key(_, entry), _) => Some(entry),
        _ => None,
    }
}

/// The item at the front and its length; `None` if it is not whole yet.
pub(super) fn read(
    bytes: &[u8],
    cfg: &EngineConfig,
    clock_ahead_ms: i64,
) -> Result<Option<(Item, usize)>, LoadError> {
    read_as(bytes, cfg, clock_ahead_ms, Stored::NotKnown)
}

/// The same for what this shard has written itself: tables stay tables, whatever the limits are by now.
pub(super) fn read_own(
    bytes: &[u8],
    cfg: &EngineConfig,
) -> Result<Option<(Item, usize)>, LoadError> {
    read_as(bytes, cfg, 0, Stored::Table)
}

fn read_as(
    bytes: &[u8],
    cfg: &EngineConfig,
    clock_ahead_ms: i64,
    unmarked: Stored,
) -> Result<Option<(Item, usize)>, LoadError> {
    let Some((len, rest)) = bytes.split_first_chunk::<8>() else { return Ok(None) };
    let Some(content) = rest.get(..u64::from_le_bytes(*len) as usize) else { return Ok(None) };
    let mut input = Section::of(content);
    input.0.clock_ahead_ms = clock_ahead_ms;
    let item = match input.0.byte()? {
        KEY => Item::Key(database(&mut input, cfg)?, entry(&mut input, cfg, unmarked)?),
        DELETED => Item::Deleted(database(&mut input, cfg)?, input.bytes()?),
        LANE => Item::Lane(input.slot()?, Box::new(input.lane()?)),
        WAITER => Item::Waiter(Box::new(shifted(input.waiter()?, -clock_ahead_ms))),
        REPLIES => Item::Replies(Box::new(
            Replies::decode(&*input.bytes()?).map_err(|_| LoadError::Section)?,
        )),
        RETIRED => Item::Retired(input.number()?, input.number()?),
        SCRIPT => Item::Script(input.bytes()?, input.0.byte()? != 0),
        LIBRARIES => Item::Libraries(
            (0..input.0.count(1)?).map(|_| input.bytes()).collect::<Result<_, _>>()?,
            input.functions()?,
        ),
        _ => return Err(LoadError::Section),
    };
    Ok(Some((item, 8 + content.len())))
}

/// Database and key of the item at the front, if it is about one and that much of it is there.
pub(super) fn name(bytes: &[u8], cfg: &EngineConfig) -> Option<(u16, Box<[u8]>)> {
    let mut input = Section::of(bytes.get(8..)?);
    input.0.byte().ok().filter(|kind| matches!(*kind, KEY | DELETED))?;
    Some((database(&mut input, cfg).ok()?, input.bytes().ok()?))
}

fn database(input: &mut Section<'_>, cfg: &EngineConfig) -> Result<u16, LoadError> {
    let db = input.number()?;
    u16::try_from(db).ok().filter(|db| *db < cfg.databases).ok_or(LoadError::DatabaseOutOfRange(db))
}

fn entry(
    input: &mut Section<'_>,
    cfg: &EngineConfig,
    unmarked: Stored,
) -> Result<Entry, LoadError> {
    let (key, by_ms) = (input.bytes()?, -input.0.clock_ahead_ms);
    let expire_at = match input.0.byte()? {
        NEVER => None,
        AFTER => Some(Deadline::after(input.number()?.saturating_add_signed(by_ms))),
        MOMENT => Some(Deadline::moment(input.number()?.saturating_add_signed(by_ms))),
        _ => return Err(LoadError::Section),
    };
    let access = Access(input.number()? as u32).shifted(by_ms);
    let (stored, kind) = match input.0.byte()? {
        PACKED => (Stored::Packed, input.0.byte()?),
        kind @ (kind::SET | kind::HASH_METADATA) => (unmarked, kind),
        kind => (Stored::NotKnown, kind),
    };
    let mut entry = match kind {
        kind::STRING => Entry::new_string(&key, input.0.string()?, expire_at),
        kind => {
            // All replicas of the target read the same, so none is slower than its primary.
            let value = rdb::value::read_own(kind, stored, &mut input.0, &cfg.limits)?;
            let mut entry = Entry::new(&key, value, expire_at);
            if entry.value().has_shard_times() {
                entry.value_mut().shift_times(by_ms.saturating_add(input.number()? as i64));
                entry.account();
            }
            entry
        }
    };
    entry.set_access(access);
    Ok(entry)
}

fn shifted(mut waiter: Waiter, by_ms: i64) -> Waiter {
    waiter.request.shift(by_ms);
    waiter
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::lane::Kept;
    use holdfast_proto::ids::WorkerId;

    #[test]
    fn the_long_replies_of_all_lanes_of_a_move_share_one_bound() {
        let replies = [Kept::from_bytes(&vec![b'x'; KEPT_BYTES_MAX / 4])].into();
        let lane = Lane { worker: WorkerId(1), next: 2, replies, blocked: Default::default() };
        let mut writer = Writer::new(0);
        (0..6).for_each(|slot| writer.lane(Slot::new(slot).unwrap(), &lane));
        assert_eq!(writer.bytes.len() >> 20, KEPT_BYTES_MAX >> 20);
    }
}
