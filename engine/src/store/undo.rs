//! Takes back what a request has done to keys, when a script finds that it needs those of another shard.
//!
//! Keys are copied before their first change, as far as there is room. Without the copies the request is aborted, and the
//! primary repaired.

use super::Keyspace;
use super::entry::Entry;
use super::hash;
use super::table::Keyed;
use crate::types::ValueRef;
use foldhash::fast::FixedState;
use holdfast_proto::slot::Slot;
use std::collections::HashMap;

/// What a copy takes besides its key and entry.
const IMAGE_BYTES: usize = 64;

/// A database, a key, and its entry if it existed.
type Image = (u16, Box<[u8]>, Option<Entry>);

#[derive(Default)]
pub(crate) struct Undo {
    /// By a hash of database and key.
    images: HashMap<u64, Image, FixedState>,
    /// Numbers of keys, once for each change that WATCH has counted.
    counted: Vec<u32>,
    /// Bytes; `None` once something was not kept.
    room: Option<usize>,
    /// The request has touched what its shard does not have.
    pub(crate) has_strayed: bool,
}

impl Undo {
    pub(crate) fn within(bytes: usize) -> Box<Self> {
        Box::new(Self { room: Some(bytes), ..Self::default() })
    }

    pub(super) fn give_up(&mut self) {
        (self.images, self.counted, self.room) = Default::default();
    }

    pub(super) fn note_count(&mut self, key: u32) {
        if self.take_room(size_of::<u32>()) {
            self.counted.push(key);
        }
    }

    fn take_room(&mut self, bytes: usize) -> bool {
        self.room = self.room.and_then(|room| room.checked_sub(bytes));
        self.room.is_some()
    }

    fn keep(&mut self, space: &Keyspace, db: u16, key: &[u8]) {
        let hash = hash::hash(space.seed.wrapping_add(db.into()), key);
        if let Some((known_db, known, _)) = self.images.get(&hash) {
            if (*known_db, &**known) != (db, key) {
                self.give_up();
            }
            return;
        }
        let entry = space.entry(db, key);
        let bytes = entry.map_or(0, |it| it.own_memory() + it.accounted());
        if self.take_room(bytes + key.len() + IMAGE_BYTES) {
            self.images.insert(hash, (db, key.into(), entry.map(copy)));
        }
    }
}

impl Keyspace {
    /// Before a key changes.
    #[cold]
    pub(super) fn keep_for_undo(&mut self, db: u16, key: &[u8]) {
        if let Some(mut undo) = self.undo.take_if(|undo| undo.room.is_some()) {
            undo.keep(self, db, key);
            self.undo = Some(undo);
        }
    }

    /// The present request cannot go on with what its shard has.
    pub(crate) fn note_stray(&mut self) {
        if let Some(undo) = &mut self.undo {
            undo.has_strayed = true;
        }
    }

    /// Makes the keys what they were when `undo` began; false if that cannot be done.
    pub(crate) fn take_back(&mut self, undo: Undo) -> bool {
        if undo.room.is_none() {
            return false;
        }
        for (db, key, entry) in undo.images.into_values() {
            let (slot, hash) = (Slot::of_key(&key).index(), hash::hash(self.seed, &key));
            self.remove_entry(db, slot, hash, &key);
            if let Some(entry) = entry {
                self.insert_entry(db, slot, hash, entry);
            }
        }
        undo.counted.into_iter().for_each(|key| self.uncount_change(key));
        // They go by those counters.
        self.cardinalities = Default::default();
        self.waiters.forget_wakeups();
        true
    }
}

/// With its encoding, which a checkpoint would keep too.
fn copy(entry: &Entry) -> Entry {
    let (key, expire_at) = (entry.key(), entry.expire_at());
    let mut copy = match entry.value() {
        ValueRef::Str(bytes) if entry.is_accounted() => {
            Entry::new_raw(key, bytes.to_vec(), expire_at)
        }
        ValueRef::Str(bytes) => Entry::new_text(key, bytes, expire_at),
        value => Entry::new(key, value.to_value(), expire_at),
    };
    copy.set_access(entry.access());
    copy
}
