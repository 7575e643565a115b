//! Hashes some of whose fields expire: who has them, and how such a hash looks at one time.

use super::{Clock, Keys, Keyspace};
use crate::commands::error::CommandError;
use crate::store::abbreviation::Abbreviation;
use crate::store::entry::{Entry, EntryRef};
use crate::store::expire::NAMES_BYTES_MAX;
use crate::store::hash;
use crate::store::table::Keyed;
use crate::types::bounds::NEVER;
use crate::types::hash::Hash;
use crate::types::packed::Item;
use holdfast_proto::events::EventClasses;
use holdfast_proto::slot::Slot;
use std::cell::Cell;
use std::collections::BTreeSet;

/// Bytes that a key in the index takes: 16 in a node of a B-tree that is two thirds full.
const INDEXED_BYTES: usize = 24;

/// The keys of a database that hold such hashes, by a time before which none of their fields is due.
#[derive(Debug, Default)]
pub(crate) struct DatedKeys(BTreeSet<(u64, EntryRef)>);

impl DatedKeys {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// No field is due before.
    #[cfg(test)]
    pub(crate) fn earliest_ms(&self) -> Option<u64> {
        self.0.first().map(|(at_ms, _)| *at_ms)
    }

    pub(super) fn memory(&self) -> usize {
        self.0.len() * INDEXED_BYTES
    }

    /// Takes note of a key that is new, or was moved in memory.
    pub(super) fn add(&mut self, entry: &mut Entry) {
        let reference = entry.reference();
        let Some(hash) = entry.dated_hash() else { return };
        let earliest_ms = hash.earliest_ms();
        if earliest_ms != NEVER {
            self.0.insert((earliest_ms, reference));
        }
        hash.set_indexed_ms(earliest_ms);
    }

    /// Forgets a key that goes, or will be moved in memory.
    pub(super) fn remove(&mut self, entry: &mut Entry) {
        let reference = entry.reference();
        if let Some(hash) = entry.dated_hash() {
            self.0.remove(&(hash.indexed_ms(), reference));
        }
    }

    /// Keys with fields that may be due and names below `name_max` bytes, until these have taken `room` bytes.
    fn due(&self, now_ms: u64, limit: usize, name_max: usize, mut room: usize) -> Vec<Box<[u8]>> {
        let due = self.0.iter().take_while(|(at, _)| *at <= now_ms);
        let due = due.filter(|(_, entry)| entry.key().len() < name_max).take(limit);
        let fits = |key: &&[u8]| {
            let has_room = room > 0;
            room = room.saturating_sub(key.len());
            has_room
        };
        due.map(|(_, entry)| entry.key()).take_while(fits).map(Box::from).collect()
    }
}

/// Fields of one hash that are due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueFields {
    pub db: u16,
    pub slot: Slot,
    pub key: Box<[u8]>,
    pub fields: Vec<Vec<u8>>,
}

/// Names of fields in one [`DueFields`] take no more bytes than this, unless it is one field.
const DUE_BYTES_MAX: usize = 1 << 20;
/// A field whose name is longer together with its key's fits into no log entry. It stays, and reads do not see it.
const PAIR_BYTES_MAX: usize = 768 << 20;

/// A name is copied and hashed again for each deadline. After one of this length or more, such names are passed over for a
/// second for each time that it has this length.
const LONG_NAME_BYTES: usize = 1 << 20;

impl Keyspace {
    /// A hash was changed: its place in the index, and whether it needs one.
    pub(super) fn index_fields(&mut self, db: u16, slot: usize, hash: u64, key: &[u8]) {
        let db = &mut self.dbs[usize::from(db)];
        let Some(keys) = db.slots.get_mut(slot).and_then(Option::as_deref_mut) else { return };
        let Some(entry) = keys.entries.get_mut_hashed(hash, key) else { return };
        let accounted = entry.accounted();
        db.dated.remove(entry);
        db.dated.add(entry);
        let after = entry.account();
        db.resized(slot, accounted, after);
    }

    /// Finds about `limit` fields that are due, for the primary to propose.
    pub(crate) fn due_fields(&mut self, now_ms: u64, limit: usize, due: &mut Vec<DueFields>) {
        let (mut left, mut room) = (limit, NAMES_BYTES_MAX);
        let name_max = if now_ms < self.long_names_at_ms { LONG_NAME_BYTES } else { usize::MAX };
        for db in 0..self.dbs.len() as u16 {
            for key in self.dbs[usize::from(db)].dated.due(now_ms, left, name_max, room) {
                if left == 0 || room == 0 {
                    return;
                }
                if key.len() >= LONG_NAME_BYTES {
                    let pause_ms = (key.len() / LONG_NAME_BYTES) as u64 * 1000;
                    self.long_names_at_ms = self.long_names_at_ms.max(now_ms) + pause_ms;
                }
                let fields = self.due_fields_of(db, &key, now_ms, left);
                left = left.saturating_sub(fields.len().max(1));
                if !fields.is_empty() {
                    room =
                        room.saturating_sub(key.len() + fields.iter().map(Vec::len).sum::<usize>());
                    due.push(DueFields { db, slot: Slot::of_key(&key), key, fields });
                }
            }
        }
    }

    fn due_fields_of(&mut self, db: u16, key: &[u8], now_ms: u64, limit: usize) -> Vec<Vec<u8>> {
        let (slot, hash) = (Slot::of_key(key).index(), hash::hash(self.seed, key));
        let mut fields = Vec::new();
        let entry = self.entry_mut(db, slot, hash, key);
        let Some(value) = entry.and_then(Entry::dated_hash) else { return fields };
        value.look_for_due(now_ms, limit);
        let mut bytes = 0;
        value.visit_due(now_ms, |field, _| {
            if key.len() + field.text_len() > PAIR_BYTES_MAX {
                return true;
            }
            fields.push(field.to_vec());
            bytes += field.text_len();
            fields.len() < limit && bytes < DUE_BYTES_MAX
        });
        self.index_fields(db, slot, hash, key);
        fields
    }
}

impl Keys<'_> {
    /// Deletes those of a command's fields that are due; `true` if any was.
    pub(crate) fn forget_due(&mut self, key: &[u8], fields: &[&[u8]]) -> bool {
        self.forget_named(key, fields, false)
    }

    /// The same for fields that are named as in a record of the shard's own, if they `are_abbreviated`.
    pub(crate) fn forget_named(
        &mut self,
        key: &[u8],
        fields: &[&[u8]],
        are_abbreviated: bool,
    ) -> bool {
        let (now_ms, seed) = (self.clock.now_ms, self.space.seed);
        let Ok(Some(hash)) = self.hash_mut(key) else { return false };
        if !hash.is_dated() {
            return false;
        }
        let mut forgotten = 0;
        let mut forget = |hash: &mut Hash, field: &[u8]| {
            let deadline = hash.get_dated(field).and_then(|(_, deadline)| deadline);
            if deadline.is_some_and(|at| at <= now_ms) {
                hash.remove(field);
                forgotten += 1;
            }
        };
        for field in fields {
            match Abbreviation::parse(seed, field).filter(|_| are_abbreviated) {
                Some(long) => hash.fields_meant_by(&long).iter().for_each(|it| forget(hash, it)),
                None => forget(hash, field),
            }
        }
        if forgotten > 0 {
            self.space.stats.expired_fields += forgotten;
            self.changed_by(key, EventClasses::HASH, "hexpired");
        }
        forgotten > 0
    }

    /// To be called before the fields of a hash are counted by a command that does not look at all of them.
    /// Only the primary searches for due fields, so elsewhere the bounds may be far too early: a record that was quick
    /// there would take hundreds of times as long on the followers, and in each replay.
    pub(crate) fn tighten_bounds(&mut self, key: &[u8]) {
        let (db, now_ms) = (self.db, self.clock.now_ms);
        if !self.clock.apply || self.space.dbs[usize::from(db)].dated.len() == 0 {
            return;
        }
        let (slot, hash) = self.place(key);
        let value = self.space.entry_mut(db, slot, hash, key).and_then(Entry::dated_hash);
        if let Some(value) = value.filter(|value| value.earliest_ms() <= now_ms) {
            value.look_for_due(now_ms, usize::MAX);
            self.space.index_fields(db, slot, hash, key);
        }
    }

    /// A hash to be read, counted as a hit or a miss; WRONGTYPE for another type.
    #[inline]
    pub(crate) fn live_hash(&mut self, key: &[u8]) -> Result<LiveHash<'_>, CommandError> {
        let hash = self.hash(key)?.map(std::ptr::from_ref);
        // SAFETY: as in `find`: the hash lives in the keyspace, which the result borrows, and only a cell
        // beside it changes.
        let hash = hash.map(|hash| unsafe { &*hash });
        Ok(LiveHash { hash, clock: self.clock, saw_due: &self.saw_due })
    }
}

/// A hash as a command sees it that reads: fields that are due are not there, though nobody has deleted
/// them. A key that is missing is a hash without fields.
#[derive(Clone, Copy)]
pub(crate) struct LiveHash<'a> {
    hash: Option<&'a Hash>,
    clock: Clock,
    saw_due: &'a Cell<bool>,
}

impl<'a> LiveHash<'a> {
    /// The hash itself; `None`: the key is missing.
    pub(crate) fn stored(&self) -> Option<&'a Hash> {
        self.hash
    }

    /// Whether a field with this deadline is there. A look at one that is due only by a clock ahead of the log
    /// has to be repeated, as [`Keys::saw_due`] says.
    #[inline]
    pub(crate) fn has(&self, deadline_ms: Option<u64>) -> bool {
        let Some(at) = deadline_ms.filter(|at| *at <= self.clock.now_ms) else { return true };
        if !self.clock.apply && at > self.clock.applied_ms {
            self.saw_due.set(true);
        }
        false
    }

    #[inline]
    pub(crate) fn get(&self, field: &[u8]) -> Option<Item<'a>> {
        self.get_dated(field).map(|(value, _)| value)
    }

    /// A field's value and deadline.
    #[inline]
    pub(crate) fn get_dated(&self, field: &[u8]) -> Option<(Item<'a>, Option<u64>)> {
        self.hash?.get_dated(field).filter(|(_, deadline)| self.has(*deadline))
    }

    /// Number of fields.
    pub(crate) fn len(&self) -> usize {
        let Some(hash) = self.hash else { return 0 };
        let mut due = 0;
        if hash.is_dated() {
            hash.visit_due(self.clock.now_ms, |_, at| {
                due += usize::from(!self.has(Some(at)));
                true
            });
        }
        hash.len() - due
    }

    /// Of the fields, in any order.
    pub(crate) fn names(self) -> impl Iterator<Item = Item<'a>> {
        let fields = self.hash.into_iter().flat_map(|hash| hash.iter_dated());
        fields.filter(move |(_, _, at)| self.has(*at)).map(|(field, ..)| field)
    }

    /// Fields and values, as they are stored.
    pub(crate) fn pairs(self) -> impl Iterator<Item = (Item<'a>, Item<'a>)> {
        let fields = self.hash.into_iter().flat_map(Hash::iter_dated);
        fields.filter(move |(_, _, at)| self.has(*at)).map(|(field, value, _)| (field, value))
    }
}
