//! The data of a shard: databases, slots, keys; and the accounts that every change keeps.
//!
//! [`Keyspace`] is the store. Commands see it through [`Keys`], a view of one database at one time
//! in one mode: in *apply* mode a key whose time has come is deleted when it is looked up, in *read*
//! mode it is only treated as missing.
//!
//! A key and its value are one `entry` in a `table` of its slot. `versions` and `watches` serve WATCH; `expire`, `fields` and
//! `evict` find what a primary is to delete, and `garbage` frees what is large.

pub(crate) mod abbreviation;
mod by_slot;
pub(crate) mod entry;
pub(crate) mod evict;
pub(crate) mod expire;
mod fields;
mod garbage;
pub(crate) mod hash;
pub(crate) mod lookahead;
mod lookups;
pub(crate) mod table;
mod undo;
mod versions;
mod view;
mod watches;

#[cfg(test)]
mod evict_tests;
#[cfg(test)]
mod expire_tests;
#[cfg(test)]
mod lookups_tests;

use self::by_slot::BySlot;
use crate::checkpoint::Checkpoint;
use crate::commands::hyperloglog::Cardinalities;
use crate::commands::random::Rng;
use crate::cross_shard::{self, Scope};
use crate::execute::{Recorder, Uncommitted};
use crate::level;
use crate::memory::allocated;
use crate::memory::growth::Growth;
use crate::memory::scratch::Scratch;
use crate::migration::{Change, Export};
use crate::script::Scripting;
use crate::session::blocking::Waiters;
use crate::session::notifications::Effects;
use crate::store::entry::{Deadline, Entry, EntryRef};
use crate::store::evict::EvictionConfig;
use crate::store::lookahead::{prefetch, prefetch_both_ends};
use crate::store::table::{Keyed, Table};
use holdfast_proto::slot::{SLOT_COUNT, Slot};
use std::cell::Cell;

pub use fields::DueFields;
pub(crate) use fields::{DatedKeys, LiveHash};
pub(crate) use undo::Undo;
pub(crate) use versions::WATCH_COUNTERS;
pub(crate) use view::{Clock, Keys, NewExpiry};

/// What an empty keyspace takes.
pub(crate) const FIXED_BYTES: usize = WATCH_COUNTERS * 8;

/// Every key of the shard, and what must change together with the keys.
pub(crate) struct Keyspace {
    /// How far ahead of the entries' time the clock is that people read: not 0 once most of the cluster's
    /// clocks were set.
    pub(crate) clock_ahead_ms: i64,
    /// Format version of the entry that is being applied, or was applied last.
    pub(crate) level: u16,
    pub(crate) growth: Growth,
    pub(crate) dbs: Vec<Db>,
    seed: u64,
    /// Bumped by each modification of a key that hashes there.
    versions: Box<[u64]>,
    watches: watches::Watches,
    dates: Option<versions::Dates>,
    pub(crate) recorder: Recorder,
    pub(crate) uncommitted: Uncommitted,
    pub(crate) server: Option<std::sync::Arc<dyn crate::Server>>,
    pub(crate) transactions: cross_shard::Table,
    /// Of the transaction over shards that is being executed.
    pub(crate) scope: Option<Box<Scope>>,
    /// Of the present request, if it may have to be taken back.
    pub(crate) undo: Option<Box<Undo>>,
    /// Commands that wait for keys.
    pub(crate) waiters: Waiters,
    /// Scripts, functions and what runs them.
    pub(crate) scripting: Scripting,
    garbage: garbage::Garbage,
    /// How this replica keeps track of keys' use; not replicated.
    pub(crate) eviction: EvictionConfig,
    /// Looking a key up is no use of it: the client of the present command wants it so.
    pub(crate) no_touch: bool,
    /// The client of the present command takes the cluster for Valkey.
    pub(crate) for_valkey: bool,
    /// What the present read may hold beside its reply.
    pub(crate) read_scratch: Scratch,
    pub(crate) lookups: lookups::Lookups,
    /// Decides which uses count where frequencies are kept; not replicated.
    access_rng: Rng,
    pub(crate) stats: KeyStats,
    /// The checkpoint under way, which has a look at each entry before it changes.
    pub(crate) checkpoint: Option<Box<Checkpoint>>,
    /// Slots that are being copied to another shard. What changes all keys at once ends that.
    pub(crate) export: Option<Box<Export>>,
    /// Number of the last checkpoint, 0 before the first.
    checkpoint_number: u16,
    /// Begun since one has ended.
    pub(crate) unfinished_checkpoints: u16,
    /// What others than the client are to be told.
    pub(crate) effects: Effects,
    /// Counts of HyperLogLogs that need not be computed again; not replicated.
    pub(crate) cardinalities: Cardinalities,
    /// The search for fields that are due passes over huge names until then; not replicated.
    long_names_at_ms: u64,
}

/// Counters of this replica since it started; not replicated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyStats {
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    pub(crate) expired: u64,
    /// Fields of hashes.
    pub(crate) expired_fields: u64,
    pub(crate) evicted: u64,
    pub(crate) changed: u64,
}

/// One logical database.
#[derive(Default)]
pub(crate) struct Db {
    slots: BySlot<Option<Box<SlotKeys>>>,
    /// Bit per slot: has keys. Empty until the database is first written.
    occupied: Vec<u64>,
    /// Per slot: no key expires before this time. A hint of this replica, not replicated.
    next_expiry: BySlot<u64>,
    keys: u64,
    expires: u64,
    /// Hashes some of whose fields expire.
    pub(crate) dated: DatedKeys,
    /// Bytes of entries, values and tables.
    memory: usize,
}

/// The keys of one slot of one database.
pub(crate) struct SlotKeys {
    pub(crate) entries: Table<Entry>,
    /// The entries that have an expiry.
    pub(crate) expires: Table<EntryRef>,
    /// Bytes of the entries and their values.
    pub(crate) data_bytes: usize,
}

impl Keyspace {
    pub(crate) fn new(databases: u16, seed: u64) -> Self {
        let dbs = (0..databases.max(1)).map(|_| Db::default()).collect();
        let versions = vec![0; WATCH_COUNTERS].into_boxed_slice();

        Self {
            dbs,
            seed,
            versions,
            watches: Default::default(),
            dates: None,
            recorder: Recorder::default(),
            uncommitted: Uncommitted::default(),
            server: None,
            transactions: Default::default(),
            scope: None,
            undo: None,
            waiters: Waiters::default(),
            scripting: Scripting::default(),
            garbage: Default::default(),
            eviction: EvictionConfig::default(),
            no_touch: false,
            for_valkey: false,
            read_scratch: Scratch::ANY,
            lookups: lookups::Lookups::default(),
            access_rng: Rng::new(seed, 1, 0),
            stats: KeyStats::default(),
            checkpoint: None,
            export: None,
            checkpoint_number: 0,
            unfinished_checkpoints: 0,
            effects: Effects::default(),
            cardinalities: Cardinalities::default(),
            long_names_at_ms: 0,
            clock_ahead_ms: 0,
            level: level::LEVEL_MIN,
            growth: Growth::default(),
        }
    }

    /// Numbers the next checkpoint. After 65,535 numbers they begin anew: by then every entry
    /// has been marked by a later one, if one has ended (that marks them all).
    pub(crate) fn next_checkpoint_number(&mut self) -> u16 {
        self.unfinished_checkpoints += 1;
        if self.unfinished_checkpoints == u16::MAX {
            self.dbs.iter().flat_map(Db::iter).for_each(|(_, entry)| entry.set_checkpoint(0));
            self.unfinished_checkpoints = 1;
        }
        self.checkpoint_number = self.checkpoint_number.checked_add(1).unwrap_or(1);
        self.checkpoint_number
    }

    /// Bytes used by data, tables and counters.
    pub(crate) fn memory(&self) -> usize {
        self.dbs.iter().map(|db| db.memory + db.dated.memory()).sum::<usize>() + FIXED_BYTES
    }

    /// Of the keys of one database.
    #[inline]
    pub(crate) fn memory_of(&self, db: u16) -> usize {
        self.dbs.get(usize::from(db)).map_or(0, |db| db.memory)
    }

    pub(crate) fn seed(&self) -> u64 {
        self.seed
    }

    /// One more command of a script or transaction has ended.
    #[inline]
    pub(crate) fn note_progress(&mut self) {
        self.free_garbage_for_growth();
        if let Some(busy) = &self.scripting.busy {
            busy.note_progress();
        }
    }

    /// Where the tables of a slot are …
    #[inline]
    pub(crate) fn prefetch_pointer(&self, db: u16, slot: Slot) {
        if let Some(pointer) =
            self.dbs.get(usize::from(db)).and_then(|db| db.slots.get(slot.index()))
        {
            prefetch(pointer);
        }
    }

    /// … then these, of which the one of all keys lies in two cache lines …
    #[inline]
    pub(crate) fn prefetch_slot(&self, db: u16, slot: Slot) {
        let keys = self.dbs.get(usize::from(db)).and_then(|db| db.slot(slot.index()));
        if let Some(keys) = keys {
            prefetch_both_ends(&raw const keys.entries);
        }
    }

    /// … then the bucket of a key …
    #[inline]
    pub(crate) fn prefetch_bucket(&self, db: u16, slot: Slot, hash: u64) {
        let keys = self.dbs.get(usize::from(db)).and_then(|db| db.slot(slot.index()));
        if let Some(keys) = keys {
            keys.entries.prefetch_bucket(hash);
        }
    }

    /// … then the entry itself.
    #[inline]
    pub(crate) fn prefetch_entry(&self, db: u16, slot: Slot, hash: u64) {
        let keys = self.dbs.get(usize::from(db)).and_then(|db| db.slot(slot.index()));
        if let Some(keys) = keys {
            keys.entries.prefetch_entry(hash);
        }
    }

    /// A view of one database. In apply mode `now_ms` is the batch's time.
    pub(crate) fn keys(&mut self, db: u16, clock: Clock) -> Keys<'_> {
        Keys { space: self, db, clock, saw_due: Cell::new(false) }
    }

    fn entry_mut(&mut self, db: u16, slot: usize, hash: u64, key: &[u8]) -> Option<&mut Entry> {
        self.dbs[usize::from(db)].slot_for_lookup(slot)?.entries.get_mut_hashed(hash, key)
    }

    /// As [`Keyspace::entry_mut`], for an entry about to be changed in place.
    fn entry_to_change(
        &mut self,
        db: u16,
        slot: usize,
        hash: u64,
        key: &[u8],
    ) -> Option<&mut Entry> {
        self.note_change(db, key, Change::Altered);
        self.make_way(db, slot, key);
        let slots = self.dbs[usize::from(db)].slot_for_lookup(slot)?;
        let entry = slots.entries.get_mut_hashed(hash, key)?;
        if let Some(checkpoint) = &mut self.checkpoint {
            checkpoint.preserve(db, entry);
        }
        Some(entry)
    }

    /// See [`Checkpoint::make_way`].
    #[inline]
    fn make_way(&mut self, db: u16, slot: usize, key: &[u8]) {
        if let Some(checkpoint) = self.checkpoint.as_mut().filter(|it| it.has_open_value())
            && let Some(keys) = self.dbs[usize::from(db)].slot(slot)
            && let Some(entry) = keys.entries.get(key)
        {
            checkpoint.make_way(entry, &self.dbs);
        }
    }

    /// To be called for every change of a key, also for those that WATCH does not see.
    #[inline]
    fn note_change(&mut self, db: u16, key: &[u8], change: Change) {
        self.recorder.note_key(db, key, matches!(change, Change::Removed));
        if self.undo.is_some() {
            self.keep_for_undo(db, key);
        }
        if let Some(export) = &mut self.export {
            export.note(db, &self.dbs[usize::from(db)], key, change);
        }
    }

    /// Before a change that keys cannot name.
    fn note_everything(&mut self) {
        self.recorder.note_everything();
        if let Some(undo) = &mut self.undo {
            undo.give_up();
        }
    }

    /// Takes a key that has come with its slot.
    pub(crate) fn move_in(&mut self, db: u16, entry: Entry) {
        let (slot, hash) = self.vacate(db, entry.key());
        self.insert_entry(db, slot, hash, entry);
    }

    /// Drops a key that has left with its slot.
    pub(crate) fn move_out(&mut self, db: u16, key: &[u8]) {
        self.vacate(db, key);
    }

    /// No event tells of a move. But a watch must not hold for a key that was away and came back.
    fn vacate(&mut self, db: u16, key: &[u8]) -> (usize, u64) {
        let (slot, hash) = (Slot::of_key(key).index(), hash::hash(self.seed, key));
        self.delete_entry(db, slot, hash, key);
        self.count_change(db, hash);
        (slot, hash)
    }

    /// Adds an entry read from a file; `false` if its key is there already. If its slot is the one
    /// announced, its first key makes room for as many as were announced.
    pub(crate) fn load_entry(
        &mut self,
        db: u16,
        entry: Entry,
        announced: Option<(Slot, usize)>,
    ) -> bool {
        let slot = Slot::of_key(entry.key());
        let keys = announced.map_or(0, |(named, keys)| if named == slot { keys } else { 0 });
        let slot = slot.index();
        let hash = hash::hash(self.seed, entry.key());
        let data = &mut self.dbs[usize::from(db)];
        let slots = data.slot_or_new(slot, self.seed);
        if slots.entries.is_empty() {
            slots.entries.reserve(keys);
            let tables = slots.entries.memory();
            data.memory += tables;
        } else if slots.entries.get_hashed(hash, entry.key()).is_some() {
            return false;
        }
        self.insert_entry(db, slot, hash, entry);
        true
    }

    /// Adds an entry whose key is not there.
    pub(crate) fn insert_entry(&mut self, db: u16, slot: usize, hash: u64, mut entry: Entry) {
        self.note_change(db, entry.key(), Change::Made);
        if let Some(checkpoint) = &self.checkpoint {
            entry.set_checkpoint(checkpoint.number());
        }
        let db = &mut self.dbs[usize::from(db)];
        db.dated.add(&mut entry);
        let keys = db.slot_or_new(slot, self.seed);
        let before = keys.memory();
        let added = entry.own_memory() + entry.accounted();
        let expire_at = entry.expire_at();
        keys.insert(hash, entry);
        keys.data_bytes += added;
        let after = keys.memory();
        db.memory = db.memory + added + after - before;
        db.keys += 1;
        db.note_expiry(slot, expire_at);
        db.occupied[slot / 64] |= 1 << (slot % 64);
    }

    #[inline]
    pub(crate) fn delete_entry(&mut self, db: u16, slot: usize, hash: u64, key: &[u8]) {
        let entry = self.remove_entry(db, slot, hash, key);
        self.discard(entry);
    }

    /// Takes an entry out.
    pub(crate) fn remove_entry(
        &mut self,
        db_number: u16,
        slot: usize,
        hash: u64,
        key: &[u8],
    ) -> Option<Entry> {
        self.note_change(db_number, key, Change::Removed);
        self.make_way(db_number, slot, key);
        let db = &mut self.dbs[usize::from(db_number)];
        let keys = db.slot_mut(slot)?;
        let before = keys.memory();
        let Some(mut entry) = keys.remove(hash, key) else {
            // Looking for it may have ended a rehash.
            let after = keys.memory();
            db.memory = db.memory + after - before;
            return None;
        };
        if !self.waiters.is_empty() {
            self.waiters.key_removed(db_number, key);
        }
        if let Some(checkpoint) = &mut self.checkpoint {
            checkpoint.preserve(db_number, &entry);
        }
        let empty = keys.entries.is_empty();
        let after = if empty { 0 } else { keys.memory() };
        let removed = entry.own_memory() + entry.accounted();
        keys.data_bytes -= removed;
        debug_assert!(!empty || keys.data_bytes == 0);
        db.memory = db.memory + after - before - removed;
        db.dated.remove(&mut entry);
        db.keys -= 1;
        db.expires -= u64::from(entry.expire_at().is_some());
        if empty {
            db.drop_slot(slot);
        }
        Some(entry)
    }

    /// Sets or removes the expiry of an entry; `false` if there is no such key.
    pub(crate) fn set_entry_expiry(
        &mut self,
        db_number: u16,
        slot: usize,
        hash: u64,
        key: &[u8],
        at: Option<Deadline>,
    ) -> bool {
        self.note_change(db_number, key, Change::Altered);
        self.make_way(db_number, slot, key);
        let db = &mut self.dbs[usize::from(db_number)];
        let keys = db.slots.get_mut(slot).and_then(Option::as_deref_mut);
        let Some(keys) = keys else { return false };
        let before = keys.memory();
        let Some(entry) = keys.entries.get_mut_hashed(hash, key) else { return false };
        if let Some(checkpoint) = &mut self.checkpoint {
            checkpoint.preserve(db_number, entry);
        }
        let had_expiry = entry.expire_at().is_some();
        let old_len = entry.own_memory();
        if had_expiry && at.is_none() {
            keys.expires.remove_hashed(hash, key);
        }
        db.dated.remove(entry);
        entry.set_expire_at(at);
        db.dated.add(entry);
        let new_len = entry.own_memory();
        if !had_expiry && at.is_some() {
            let reference = entry.reference();
            keys.expires.insert_hashed(hash, reference);
        }
        let after = keys.memory();
        keys.data_bytes = keys.data_bytes + new_len - old_len;
        db.memory = db.memory + after + new_len - before - old_len;
        if had_expiry {
            db.expires -= 1;
        }
        db.note_expiry(slot, at);
        true
    }

    /// The clock was set: it is so far ahead of the shard's time from now on. Keys whose expiry was given
    /// as a moment of the clock are gone at that moment, times to live are as long as they were.
    pub(crate) fn set_clock(&mut self, ahead_ms: i64) {
        self.export = None;
        let by = ahead_ms - std::mem::replace(&mut self.clock_ahead_ms, ahead_ms);
        let moved = |at: Deadline| Deadline::moment(at.ms().saturating_add_signed(-by));
        for db in 0..self.dbs.len() {
            let mut from = 0;
            while let Some(slot) = self.dbs[db].next_occupied(from) {
                from = slot + 1;
                let keys = self.dbs[db].slot(slot).into_iter().flat_map(|keys| keys.expires.iter());
                let moments = keys.filter_map(|entry| {
                    let at = entry.expire_at();
                    at.is_moment().then(|| (entry.key().to_vec(), moved(at)))
                });
                for (key, at) in moments.collect::<Vec<_>>() {
                    let hash = hash::hash(self.seed, &key);
                    self.set_entry_expiry(db as u16, slot, hash, &key, Some(at));
                }
            }
        }
    }

    /// A key changed: invalidates watches of it and tells who tracks it.
    fn signal(&mut self, db: u16, hash: u64, key: &[u8]) {
        self.stats.changed += 1;
        self.count_change(db, hash);
        self.effects.changed(key);
    }

    /// Empties a database. Its memory counts as free at once; freeing it takes its time.
    pub(crate) fn flush(&mut self, db: u16) {
        self.note_everything();
        self.touch_watched_keys([db; 2]);
        self.export.take_if(|export| !export.note_flush(db, &self.dbs[usize::from(db)]));
        if let Some(checkpoint) = &mut self.checkpoint {
            checkpoint.settle(&self.dbs);
        }
        self.waiters.database_flushed(db);
        let data = std::mem::take(&mut self.dbs[usize::from(db)]);
        let data = match &mut self.checkpoint {
            Some(checkpoint) => checkpoint.detach(db, data),
            None => Some(data),
        };
        if let Some(data) = data {
            self.discard_database(data);
        }
    }

    /// What counts for one use of a key: the settings and a random number.
    #[inline]
    fn use_of_key(&mut self) -> (EvictionConfig, u64) {
        let random = if self.eviction.policy.is_lfu() { self.access_rng.next() } else { 0 };
        (self.eviction, random)
    }

    /// Until there are `count`.
    pub(crate) fn add_databases(&mut self, count: u16) {
        for db in self.dbs.len() as u16..count {
            self.dbs.push(Db::default());
            self.checkpoint.iter_mut().for_each(|checkpoint| checkpoint.added(db));
        }
    }

    /// Two databases trade their contents. Signalling that is the caller's part.
    pub(crate) fn swap(&mut self, a: u16, b: u16) {
        self.note_everything();
        self.touch_watched_keys([a, b]);
        self.export = None;
        if let Some(checkpoint) = &mut self.checkpoint {
            checkpoint.settle(&self.dbs);
        }
        self.dbs.swap(a.into(), b.into());
        self.lookups.swap(a, b);
        if let Some(checkpoint) = &mut self.checkpoint {
            checkpoint.swapped(a, b);
        }
    }
}

impl Db {
    pub(crate) fn key_count(&self) -> u64 {
        self.keys
    }

    pub(crate) fn expires_count(&self) -> u64 {
        self.expires
    }

    pub(crate) fn slot(&self, slot: usize) -> Option<&SlotKeys> {
        self.slots.get(slot)?.as_deref()
    }

    pub(crate) fn slot_mut(&mut self, slot: usize) -> Option<&mut SlotKeys> {
        self.slots.get_mut(slot)?.as_deref_mut()
    }

    /// The keys of a slot. Looking up goes on with an unfinished rehash too, so that data which only
    /// is read does not stay between two tables; what that frees is accounted.
    #[inline]
    fn slot_for_lookup(&mut self, slot: usize) -> Option<&mut SlotKeys> {
        let keys = self.slots.get_mut(slot)?.as_deref_mut()?;
        if keys.entries.is_rehashing() {
            let before = keys.entries.memory();
            keys.entries.step();
            self.memory = self.memory + keys.entries.memory() - before;
        }
        Some(keys)
    }

    /// A value in this slot has another size.
    fn resized(&mut self, slot: usize, before: usize, after: usize) {
        self.memory = self.memory + after - before;
        if let Some(keys) = self.slot_mut(slot) {
            keys.data_bytes = keys.data_bytes + after - before;
        }
    }

    /// The first slot at or after `from` that has keys.
    pub(crate) fn next_occupied(&self, from: usize) -> Option<usize> {
        let mut word = from / 64;
        let mut bits = *self.occupied.get(word)? & (u64::MAX << (from % 64));
        while bits == 0 {
            word += 1;
            bits = *self.occupied.get(word)?;
        }
        Some(word * 64 + bits.trailing_zeros() as usize)
    }

    /// Drops the keys of a slot without accounting: it has none left, or its database is out of use.
    pub(crate) fn drop_slot(&mut self, slot: usize) {
        self.slots.get_mut(slot).map(Option::take);
        self.occupied[slot / 64] &= !(1 << (slot % 64));
    }

    /// A random key, the same for any layout; it may be expired.
    pub(crate) fn random_key(&self, rng: &mut crate::commands::random::Rng) -> Option<Vec<u8>> {
        if self.keys == 0 {
            return None;
        }
        let mut skip = rng.below(self.keys as usize);
        let mut from = 0;
        while let Some(slot) = self.next_occupied(from) {
            let entries = &self.slot(slot)?.entries;
            if skip < entries.len() {
                return entries.pick(rng).map(|entry| entry.key().to_vec());
            }
            skip -= entries.len();
            from = slot + 1;
        }
        None
    }

    /// The slots that have keys.
    pub(crate) fn slots(&self) -> impl Iterator<Item = (usize, &SlotKeys)> {
        let slots =
            std::iter::successors(self.next_occupied(0), |slot| self.next_occupied(slot + 1));
        slots.filter_map(|slot| Some((slot, self.slot(slot)?)))
    }

    /// Every entry with its slot, in no meaningful order inside a slot.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (usize, &Entry)> {
        self.slots().flat_map(|(slot, keys)| keys.entries.iter().map(move |entry| (slot, entry)))
    }

    fn note_expiry(&mut self, slot: usize, at: Option<Deadline>) {
        if let Some(at) = at {
            self.expires += 1;
            let next = self.next_expiry.get_or_new(slot, || u64::MAX);
            *next = at.ms().min(*next);
        }
    }

    /// The first slot at or after `from` with a key that may be due.
    pub(crate) fn next_due_slot(&self, from: usize, now_ms: u64) -> Option<usize> {
        if self.expires == 0 {
            return None;
        }
        self.next_expiry.find(from, |&at| at <= now_ms)
    }

    pub(crate) fn set_next_expiry(&mut self, slot: usize, at: u64) {
        *self.next_expiry.get_or_new(slot, || u64::MAX) = at;
    }

    fn slot_or_new(&mut self, slot: usize, seed: u64) -> &mut SlotKeys {
        if self.occupied.is_empty() {
            self.occupied = vec![0; usize::from(SLOT_COUNT) / 64];
        }
        self.slots.get_or_new(slot, || None).get_or_insert_with(|| Box::new(SlotKeys::new(seed)))
    }
}

impl SlotKeys {
    fn new(seed: u64) -> Self {
        Self { entries: Table::with_seed(seed), expires: Table::with_seed(seed), data_bytes: 0 }
    }

    /// Bytes of the tables. 0 while there are no keys, so that the first insertion accounts for
    /// the structure itself.
    pub(crate) fn memory(&self) -> usize {
        let tables = self.entries.memory() + self.expires.memory();
        if self.entries.is_empty() { tables } else { tables + allocated(size_of::<Self>()) }
    }

    fn insert(&mut self, hash: u64, entry: Entry) {
        if entry.expire_at().is_some() {
            self.expires.insert_hashed(hash, entry.reference());
        }
        self.entries.insert_hashed(hash, entry);
    }

    fn remove(&mut self, hash: u64, key: &[u8]) -> Option<Entry> {
        if !self.expires.is_empty() {
            self.expires.remove_hashed(hash, key);
        }
        self.entries.remove_hashed(hash, key)
    }
}
