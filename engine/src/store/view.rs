//! The data as a command sees them: one database, at one time, in one mode.

use super::Keyspace;
use crate::commands::error::CommandError;
use crate::migration::Change;
use crate::store::entry::{Deadline, Entry};
use crate::store::evict::Access;
use crate::store::hash;
use crate::store::table::Keyed;
use crate::types::{StrRef, Value, ValueMut, ValueRef};
use holdfast_proto::events::EventClasses;
use holdfast_proto::slot::Slot;
use std::cell::Cell;

/// Which time a view of the keys has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Clock {
    /// Keys that expire at or before this are missing.
    pub(crate) now_ms: u64,
    /// Time of the last applied batch.
    pub(crate) applied_ms: u64,
    /// Apply mode: expired keys are deleted.
    pub(crate) apply: bool,
    /// A script looks. Only `SORT` cares: as in Redis, it orders a set then.
    pub(crate) script: bool,
}

/// One database as a command sees it.
pub(crate) struct Keys<'a> {
    pub(super) space: &'a mut Keyspace,
    pub(super) db: u16,
    pub(super) clock: Clock,
    /// A read saw a key that is due by the clock but not by the applied time.
    pub(super) saw_due: Cell<bool>,
}

impl Keys<'_> {
    pub(crate) fn db(&self) -> u16 {
        self.db
    }

    /// Switches the view to another database, which exists.
    pub(crate) fn set_db(&mut self, db: u16) {
        debug_assert!(usize::from(db) < self.space.dbs.len());
        self.db = db;
    }

    pub(crate) fn database_count(&self) -> usize {
        self.space.dbs.len()
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.clock.now_ms
    }

    /// How far ahead of the shard's time the clock is that people read.
    pub(crate) fn clock_ahead_ms(&self) -> i64 {
        self.space.clock_ahead_ms
    }

    /// What the clock shows, in ms since the Unix epoch.
    pub(crate) fn clock_ms(&self) -> u64 {
        self.clock.now_ms.saturating_add_signed(self.space.clock_ahead_ms)
    }

    pub(crate) fn saw_due(&self) -> bool {
        self.saw_due.get()
    }

    pub(crate) fn note_due(&mut self) {
        self.saw_due.set(true);
    }

    pub(crate) fn clock(&self) -> Clock {
        self.clock
    }

    /// From here on expired keys are only treated as missing, and the command must change nothing.
    pub(crate) fn only_read(&mut self) {
        self.clock.apply = false;
    }

    /// The whole store, for commands about databases.
    pub(crate) fn space(&mut self) -> &mut Keyspace {
        self.space
    }

    // ---- looking up ----------------------------------------------------------------------------

    /// Where a key lives: its slot and its hash.
    #[inline]
    pub(super) fn place(&self, key: &[u8]) -> (usize, u64) {
        let hash = hash::hash(self.space.seed, key);
        self.space.uncommitted.look_up(self.space.seed, hash);
        (Slot::of_key(key).index(), hash)
    }

    /// The entry of a live key, which counts as a use of it (unless the client has it otherwise).
    fn find(&mut self, key: &[u8]) -> Option<&mut Entry> {
        let now_s = (self.clock.now_ms / 1000) as u32;
        let (config, random) = self.space.use_of_key();
        let no_touch = self.space.no_touch;
        let entry = self.find_unused(key)?;
        if !no_touch {
            entry.set_access(entry.access().touched(now_s, &config, random));
        }
        Some(entry)
    }

    /// As [`Keys::find`], but does not count as a use.
    fn find_unused(&mut self, key: &[u8]) -> Option<&mut Entry> {
        let (slot, hash) = self.place(key);
        let entry: *mut Entry = self.space.entry_mut(self.db, slot, hash, key)?;
        // SAFETY: `entry` points into the keyspace, which `self` borrows mutably and which is not
        // touched before the reference is returned. (The borrow checker rejects a conditional
        // return of a borrow that the other branch must give up.)
        let expire_at = unsafe { (*entry).expire_at() }.map(Deadline::ms);
        if expire_at.is_some_and(|at| at <= self.clock.now_ms) {
            self.expired(slot, hash, key, expire_at.unwrap_or(0));
            return None;
        }
        // SAFETY: as above; nothing was changed since.
        Some(unsafe { &mut *entry })
    }

    /// As [`Keys::find`], for an entry about to be changed in place.
    fn find_to_change(&mut self, key: &[u8]) -> Option<&mut Entry> {
        self.space.note_change(self.db, key, Change::Altered);
        if self.space.checkpoint.is_some() {
            let (slot, _) = self.place(key);
            self.space.make_way(self.db, slot, key);
        }
        let entry: *mut Entry = self.find(key)?;
        // SAFETY: as in `find`; the checkpoint is apart from the entries, and only reads this one.
        unsafe {
            if let Some(checkpoint) = &mut self.space.checkpoint {
                checkpoint.preserve(self.db, &*entry);
            }
            Some(&mut *entry)
        }
    }

    fn expired(&mut self, slot: usize, hash: u64, key: &[u8], at: u64) {
        if self.clock.apply {
            self.space.delete_entry(self.db, slot, hash, key);
            self.space.signal(self.db, hash, key);
            self.space.stats.expired += 1;
            self.notify(EventClasses::EXPIRED, "expired", key);
        } else if at > self.clock.applied_ms {
            self.saw_due.set(true);
        }
    }

    /// A key's value, counted as a hit or a miss (Redis's `lookupKeyRead`).
    pub(crate) fn get(&mut self, key: &[u8]) -> Option<ValueRef<'_>> {
        let Some(entry) = self.find(key) else {
            self.space.stats.misses += 1;
            self.notify(EventClasses::KEY_MISS, "keymiss", key);
            return None;
        };
        let entry: *const Entry = entry;
        self.space.stats.hits += 1;
        // SAFETY: as in `find`: only a counter was touched since.
        Some(unsafe { &*entry }.value())
    }

    /// A key's value to change in place. After the change, call [`Keys::modified`].
    pub(crate) fn get_mut(&mut self, key: &[u8]) -> Option<ValueMut<'_>> {
        debug_assert!(self.clock.apply, "reads must not change data");
        self.find_to_change(key).map(Entry::value_mut)
    }

    /// Whether a key exists, counted as a hit or a miss, without touching its access time (Redis's
    /// `lookupKeyRead` with `LOOKUP_NOTOUCH`: TYPE, TTL).
    pub(crate) fn look(&mut self, key: &[u8]) -> bool {
        let found = self.find_unused(key).is_some();
        if found {
            self.space.stats.hits += 1;
        } else {
            self.space.stats.misses += 1;
            self.notify(EventClasses::KEY_MISS, "keymiss", key);
        }
        found
    }

    /// A key's value without counting (OBJECT and internal checks).
    pub(crate) fn peek(&mut self, key: &[u8]) -> Option<ValueRef<'_>> {
        self.find_unused(key).map(|entry| entry.value())
    }

    /// The entry of a live key. Unlike all other lookups this one never deletes a key that is due.
    pub(crate) fn peek_live(&mut self, key: &[u8]) -> Option<&Entry> {
        let (slot, hash) = self.place(key);
        let keys = self.space.dbs[usize::from(self.db)].slot(slot)?;
        let entry = keys.entries.get_hashed(hash, key)?;
        match entry.expire_at().map(Deadline::ms) {
            Some(at) if at <= self.clock.now_ms => {
                if !self.clock.apply && at > self.clock.applied_ms {
                    self.saw_due.set(true);
                }
                None
            }
            _ => Some(entry),
        }
    }

    /// The whole entry, without counting and without touching its access time.
    pub(crate) fn peek_entry(&mut self, key: &[u8]) -> Option<&Entry> {
        self.peek(key)?;
        let slot = Slot::of_key(key).index();
        self.space.dbs[usize::from(self.db)].slot(slot)?.entries.get(key)
    }

    pub(crate) fn exists(&mut self, key: &[u8]) -> bool {
        self.find_unused(key).is_some()
    }

    /// `None`: no such key. `Some(None)`: a key without expiry.
    pub(crate) fn expire_at(&mut self, key: &[u8]) -> Option<Option<Deadline>> {
        self.find_unused(key).map(|entry| entry.expire_at())
    }

    pub(crate) fn string(&mut self, key: &[u8]) -> Result<Option<StrRef<'_>>, CommandError> {
        match self.get(key) {
            None => Ok(None),
            Some(ValueRef::Int(value)) => Ok(Some(StrRef::Int(value))),
            Some(ValueRef::Str(bytes)) => Ok(Some(StrRef::Bytes(bytes))),
            Some(_) => Err(CommandError::WrongType),
        }
    }

    // ---- changing ------------------------------------------------------------------------------

    /// To be called after a value obtained from a `*_mut` method was changed: accounts its memory,
    /// deletes the key if the value became empty, invalidates watches of the key and wakes commands
    /// that wait for it (Redis's `signalModifiedKey`). Cheap, but not free: once per key and command.
    /// `true` if the key was deleted.
    pub(crate) fn modified(&mut self, key: &[u8]) -> bool {
        let (slot, hash) = self.place(key);
        self.space.signal(self.db, hash, key);
        let Some(entry) = self.space.entry_mut(self.db, slot, hash, key) else { return false };
        if entry.value().aggregate_len() == Some(0) {
            self.space.delete_entry(self.db, slot, hash, key);
            return true;
        }
        if entry.is_accounted() {
            let has_dated = entry.dated_hash().is_some();
            let before = entry.accounted();
            let after = entry.account();
            self.space.dbs[usize::from(self.db)].resized(slot, before, after);
            if has_dated {
                self.space.index_fields(self.db, slot, hash, key);
            }
        }
        self.wake(key);
        false
    }

    /// [`Keys::modified`], and the events of it: what was done, and `del` if that left the value
    /// empty and so deleted the key.
    pub(crate) fn changed_by(&mut self, key: &[u8], class: EventClasses, event: &'static str) {
        let deleted = self.modified(key);
        self.notify(class, event, key);
        if deleted {
            self.notify(EventClasses::GENERIC, "del", key);
        }
    }

    /// [`Keys::insert`], where Redis deletes the old value first: the key counts as new.
    pub(crate) fn replace(&mut self, key: &[u8], value: Value, expire_at: Option<Deadline>) {
        self.insert_quietly(key, value, expire_at);
        self.notify(EventClasses::NEW, "new", key);
    }

    /// The same for an entry of that key. What is known about the use of the old one is dropped.
    pub(crate) fn replace_entry(&mut self, key: &[u8], entry: Entry) {
        let (slot, hash) = self.place(key);
        let old = self.space.remove_entry(self.db, slot, hash, key);
        self.space.discard(old);
        self.insert_new_hashed(slot, hash, entry);
        self.notify(EventClasses::NEW, "new", key);
    }

    /// The expiry of what is there before a key is set, for [`Keys::notify_added`]. Looks only if
    /// somebody wants to know, and changes nothing.
    fn before_adding(&mut self, key: &[u8]) -> Option<Option<Deadline>> {
        let watched = self.space.effects.watched.events;
        if !watched.intersects(EventClasses::NEW.with(EventClasses::EXPIRED)) {
            return Some(None);
        }
        let (slot, hash) = self.place(key);
        self.space.entry_mut(self.db, slot, hash, key).map(|entry| entry.expire_at())
    }

    /// Emits `new` for a key that was set, unless it was there.
    fn notify_added(&mut self, key: &[u8], before: Option<Option<Deadline>>) {
        match before {
            Some(at) if at.is_none_or(|at| at.ms() > self.clock.now_ms) => return,
            Some(_) => self.notify(EventClasses::EXPIRED, "expired", key),
            None => {}
        }
        self.notify(EventClasses::NEW, "new", key);
    }

    /// As [`Keys::modified`], for changes that nobody waits for: wakes nobody.
    pub(crate) fn modified_quietly(&mut self, key: &[u8]) {
        let (slot, hash) = self.place(key);
        self.space.signal(self.db, hash, key);
        self.account_hashed(slot, hash, key);
    }

    /// To be called after a change that does not count as a modification of the key (consumer groups):
    /// only accounts its memory.
    pub(crate) fn account(&mut self, key: &[u8]) {
        let (slot, hash) = self.place(key);
        self.account_hashed(slot, hash, key);
    }

    /// Has the commands look again that wait for a key.
    pub(crate) fn wake(&mut self, key: &[u8]) {
        if !self.space.waiters.is_empty() {
            self.space.waiters.key_changed(self.db, key);
        }
    }

    fn account_hashed(&mut self, slot: usize, hash: u64, key: &[u8]) {
        let Some(entry) = self.space.entry_mut(self.db, slot, hash, key) else { return };
        if entry.is_accounted() {
            let has_dated = entry.dated_hash().is_some();
            let before = entry.accounted();
            let after = entry.account();
            self.space.dbs[usize::from(self.db)].resized(slot, before, after);
            if has_dated {
                self.space.index_fields(self.db, slot, hash, key);
            }
        }
    }

    /// Sets a key to a value, whatever it was. Signals the modification.
    pub(crate) fn insert(&mut self, key: &[u8], value: Value, expire_at: Option<Deadline>) {
        let before = self.before_adding(key);
        self.insert_quietly(key, value, expire_at);
        self.notify_added(key, before);
    }

    fn insert_quietly(&mut self, key: &[u8], value: Value, expire_at: Option<Deadline>) {
        let access = self.remove_quietly(key);
        let mut entry = Entry::new(key, value, expire_at);
        entry.set_access(access);
        self.insert_new(entry);
    }

    /// Sets a key to a string, whatever it was; replaces in place where possible. Signals the
    /// modification.
    pub(crate) fn insert_string(&mut self, key: &[u8], bytes: &[u8], expire: NewExpiry) {
        let before = self.before_adding(key);
        self.insert_string_quietly(key, bytes, expire);
        self.notify_added(key, before);
    }

    fn insert_string_quietly(&mut self, key: &[u8], bytes: &[u8], expire: NewExpiry) {
        let (slot, hash) = self.place(key);
        let now_ms = self.clock.now_ms;
        let (config, random) = self.space.use_of_key();
        let Some(entry) = self.space.entry_to_change(self.db, slot, hash, key) else {
            let expire_at = if let NewExpiry::At(at) = expire { Some(at) } else { None };
            return self.insert_new_hashed(slot, hash, Entry::new_string(key, bytes, expire_at));
        };
        let old = entry.expire_at();
        let expire_at = match expire {
            NewExpiry::Keep => old.filter(|at| at.ms() > now_ms),
            NewExpiry::Never => None,
            NewExpiry::At(at) => Some(at),
        };
        if entry.try_overwrite(bytes) {
            entry.set_access(entry.access().touched((now_ms / 1000) as u32, &config, random));
            if old != expire_at {
                self.space.set_entry_expiry(self.db, slot, hash, key, expire_at);
            }
            self.space.signal(self.db, hash, key);
            // As for a new entry: which of the two happens depends on how the old value is stored.
            self.wake(key);
            return;
        }
        let access = entry.access().touched((now_ms / 1000) as u32, &config, random);
        self.space.delete_entry(self.db, slot, hash, key);
        let mut entry = Entry::new_string(key, bytes, expire_at);
        entry.set_access(access);
        self.insert_new_hashed(slot, hash, entry);
    }

    /// Sets a key to a string that is not encoded as a number, keeping the expiry: OBJECT ENCODING
    /// shows what INCRBYFLOAT stores as text. Signals the modification.
    pub(crate) fn insert_text(&mut self, key: &[u8], bytes: &[u8]) {
        let expire_at = self.expire_at(key).flatten();
        let before = self.before_adding(key);
        let access = self.remove_quietly(key);
        let mut entry = Entry::new_text(key, bytes, expire_at);
        entry.set_access(access);
        self.insert_new(entry);
        self.notify_added(key, before);
    }

    /// A string value as a growable buffer, created empty if the key is missing. After the change,
    /// call [`Keys::modified`].
    pub(crate) fn string_mut(&mut self, key: &[u8]) -> Result<&mut Vec<u8>, CommandError> {
        if let Some(raw) = self.find_to_change(key).and_then(Entry::raw_mut) {
            let raw: *mut Vec<u8> = raw;
            // SAFETY: as in `find`: nothing was touched since.
            return Ok(unsafe { &mut *raw });
        }
        let (bytes, expire_at) = match self.peek(key) {
            None => (Vec::new(), None),
            Some(ValueRef::Int(value)) => {
                let text = itoa::Buffer::new().format(value).as_bytes().to_vec();
                (text, self.expire_at(key).flatten())
            }
            Some(ValueRef::Str(bytes)) => (bytes.to_vec(), self.expire_at(key).flatten()),
            Some(_) => return Err(CommandError::WrongType),
        };
        let before = self.before_adding(key);
        let access = self.remove_quietly(key);
        let (slot, hash) = self.place(key);
        let mut entry = Entry::new_raw(key, bytes, expire_at);
        entry.set_access(access);
        self.space.insert_entry(self.db, slot, hash, entry);
        self.notify_added(key, before);
        let entry = self.find_to_change(key).expect("the key was just inserted");
        Ok(entry.raw_mut().expect("the entry is raw"))
    }

    /// Before a collection is added to: creates it if the key is missing.
    #[inline]
    pub(crate) fn prepare_collection(&mut self, key: &[u8], empty: impl FnOnce() -> Value) {
        if self.get_mut(key).is_none() {
            self.insert_new(Entry::new(key, empty(), None));
            self.notify(EventClasses::NEW, "new", key);
        }
        if self.space.lookups.is_wide {
            self.unpack(key);
        }
    }

    /// Sets what is known about a key's use.
    pub(crate) fn restore_access(
        &mut self,
        key: &[u8],
        idle_s: Option<u32>,
        frequency: Option<u8>,
    ) {
        let now_s = (self.clock.now_ms / 1000) as u32;
        if let Some(entry) = self.find_unused(key) {
            entry.set_access(Access::restored(now_s, idle_s, frequency));
        }
    }

    /// Changes the number of a key whose value is [`ValueRef::Int`], keeping its expiry. Signals
    /// the modification.
    pub(crate) fn set_int(&mut self, key: &[u8], value: i64) {
        if let Some(entry) = self.find_to_change(key) {
            entry.set_int(value);
        }
        let (_, hash) = self.place(key);
        self.space.signal(self.db, hash, key);
        self.wake(key);
    }

    /// Deletes a key; `true` if it was there. Signals the modification.
    pub(crate) fn remove(&mut self, key: &[u8]) -> bool {
        let entry = self.take_entry(key);
        let was_there = entry.is_some();
        self.space.discard(entry);
        was_there
    }

    /// [`Keys::remove`], and the event `del` of it.
    pub(crate) fn delete(&mut self, key: &[u8]) -> bool {
        let removed = self.remove(key);
        if removed {
            self.notify(EventClasses::GENERIC, "del", key);
        }
        removed
    }

    /// Takes a key out: its value and expiry. Signals the modification.
    pub(crate) fn take(&mut self, key: &[u8]) -> Option<(Value, Option<Deadline>)> {
        let entry = self.take_entry(key)?;
        let expire_at = entry.expire_at();
        Some((entry.into_value(), expire_at))
    }

    fn take_entry(&mut self, key: &[u8]) -> Option<Entry> {
        self.find(key)?;
        let (slot, hash) = self.place(key);
        let entry = self.space.remove_entry(self.db, slot, hash, key)?;
        self.space.signal(self.db, hash, key);
        Some(entry)
    }

    /// Sets or removes the expiry of a key; `false` if there is no such key. Signals the
    /// modification.
    pub(crate) fn set_expire_at(&mut self, key: &[u8], at: Option<Deadline>) -> bool {
        if self.find(key).is_none() {
            return false;
        }
        let (slot, hash) = self.place(key);
        self.space.signal(self.db, hash, key);
        self.space.set_entry_expiry(self.db, slot, hash, key, at)
    }

    /// Emits a keyspace event (Redis's `notifyKeyspaceEvent`), to be called where Redis does. Costs
    /// one comparison while nobody wants events of the class.
    #[inline]
    pub(crate) fn notify(&mut self, class: EventClasses, event: &'static str, key: &[u8]) {
        self.space.effects.event(class, event, self.db, key);
    }

    /// Publishes a message of a transaction or script, which is delivered with its reply. Returns how many clients
    /// receive it, which only a primary that executes it knows.
    pub(crate) fn publish(&mut self, channel: &[u8], message: &[u8], sharded: bool) -> u64 {
        self.space.effects.published(channel, message, sharded);
        let server = self.space.server.as_ref().filter(|_| self.space.recorder.is_on);
        server.map_or(0, |server| {
            server.receivers(channel, sharded, &mut self.space.recorder.matching_steps)
        })
    }

    /// Removes what is in the way of a new entry; returns what is known about the key's use.
    fn remove_quietly(&mut self, key: &[u8]) -> Access {
        let (slot, hash) = self.place(key);
        let old = self.space.remove_entry(self.db, slot, hash, key);
        let now_s = (self.clock.now_ms / 1000) as u32;
        let access = old.as_ref().map_or_else(|| Access::NEW.at(now_s), Entry::access);
        self.space.discard(old);
        access
    }

    fn insert_new(&mut self, entry: Entry) {
        let (slot, hash) = self.place(entry.key());
        self.insert_new_hashed(slot, hash, entry);
    }

    fn insert_new_hashed(&mut self, slot: usize, hash: u64, mut entry: Entry) {
        entry.set_access(entry.access().at((self.clock.now_ms / 1000) as u32));
        if !self.space.waiters.is_empty() {
            self.space.waiters.key_changed(self.db, entry.key());
        }
        self.space.signal(self.db, hash, entry.key());
        self.space.insert_entry(self.db, slot, hash, entry);
    }
}

/// What setting a string does to the key's expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NewExpiry {
    Never,
    Keep,
    At(Deadline),
}
