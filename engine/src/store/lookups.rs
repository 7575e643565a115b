//! Packed values in which one record looks up very many elements.
//!
//! Each look-up goes through such a value from its front, which is fine for the few that commands have. A million of them, in one
//! command or one transaction, would be taken for a record that never ends. So the value is a table until the record ends, under whatever name it has
//! by then. That is each replica's own affair, like all encodings, and a read may do it.

use super::{Keys, Keyspace};
use crate::config::EngineLimits;
use crate::store::entry::Entry;
use crate::types::{PACKED_LOOKUPS_MAX, PACKED_MAX, Packing, ValueRef};
use holdfast_proto::slot::Slot;
use std::collections::BTreeMap;

/// A record or read makes so many without anything being noted: some tens of milliseconds at worst.
const FREE: usize = 16 * 1024;
/// In one value, beyond those. More than it takes to fill it, so that what is loaded in bulk stays packed.
const PER_VALUE: usize = 4 * PACKED_MAX;
/// Shorter values are gone through as fast as a table is asked.
const LEN_MIN: usize = 16;
/// Behind so many values an operand is unpacked only when it was named 128 times. With five, a record could make a table of every value.
const UNPACKED_MAX: usize = 512;
/// So many are tables at a time: some tens of megabytes. Then all are packed, and have to be looked up in as often again.
const HELD_MAX: usize = 2 * UNPACKED_MAX;

/// What the present record or read has looked up.
#[derive(Default)]
pub(crate) struct Lookups {
    count: usize,
    /// By the hash of the key.
    by_value: BTreeMap<u64, usize>,
    /// The keys of the values that were made tables, by their database.
    unpacked: BTreeMap<u16, BTreeMap<Box<[u8]>, Extent>>,
    /// How many were, and how many of those still are.
    unpackings: usize,
    held: usize,
    /// The present command has so many arguments that a value which it adds to is a table from the start.
    pub(super) is_wide: bool,
}

/// How much a value had while it was packed. The limits may have been lowered since it was made.
#[derive(Clone, Copy)]
struct Extent {
    len: usize,
    element_len: usize,
}

impl Extent {
    /// `None` for a table, and what never becomes one.
    fn of(value: ValueRef<'_>) -> Option<Self> {
        let len = value
            .aggregate_len()
            .filter(|_| matches!(value.packing(), Packing::Packed | Packing::Sorted))?;
        Some(Self { len, element_len: value.longest_element() })
    }

    fn widen(self, limits: &EngineLimits) -> EngineLimits {
        let mut wide = limits.clone();
        for (entries, value) in [
            (&mut wide.hash_max_listpack_entries, &mut wide.hash_max_listpack_value),
            (&mut wide.set_max_listpack_entries, &mut wide.set_max_listpack_value),
            (&mut wide.zset_max_listpack_entries, &mut wide.zset_max_listpack_value),
        ] {
            (*entries, *value) = (self.len.max(*entries), self.element_len.max(*value));
        }
        wide.set_max_intset_entries = wide.set_max_intset_entries.max(self.len);
        wide
    }
}

impl Lookups {
    /// A value has got another name, or database.
    pub(crate) fn follow(&mut self, from: (u16, &[u8]), to: (u16, &[u8])) {
        if let Some(extent) = self.unpacked.get_mut(&from.0).and_then(|keys| keys.remove(from.1)) {
            self.unpacked.entry(to.0).or_default().insert(to.1.into(), extent);
        }
    }

    /// Two databases have traded their contents.
    pub(super) fn swap(&mut self, a: u16, b: u16) {
        let (of_a, of_b) = (self.unpacked.remove(&a), self.unpacked.remove(&b));
        self.unpacked.extend(of_a.map(|keys| (b, keys)));
        self.unpacked.extend(of_b.map(|keys| (a, keys)));
    }
}

impl Keys<'_> {
    /// To be called before about so many elements are looked up in the hash, set or sorted set of a key.
    #[inline]
    pub(crate) fn expect_lookups(&mut self, key: &[u8], count: usize) {
        self.space.lookups.count += count;
        if self.space.lookups.count > FREE {
            self.note_lookups(key, count);
        }
    }

    /// The same for an operand of an intersection or difference, which is copied into a table if the look-ups are many.
    pub(crate) fn expect_lookups_in_operand(&mut self, key: &[u8], count: usize) {
        let is_eager = count > PACKED_LOOKUPS_MAX && self.space.lookups.unpackings < UNPACKED_MAX;
        self.expect_lookups(key, if is_eager { PACKED_MAX } else { count.min(PACKED_LOOKUPS_MAX) });
    }

    #[cold]
    fn note_lookups(&mut self, key: &[u8], count: usize) {
        self.space.lookups.is_wide = count > FREE;
        let is_slow = |value: ValueRef<'_>| {
            value.packing() == Packing::Packed && value.aggregate_len() >= Some(LEN_MIN)
        };
        let (slot, hash) = self.place(key);
        if !self.space.entry_mut(self.db, slot, hash, key).is_some_and(|it| is_slow(it.value())) {
            return;
        }
        let of_value = self.space.lookups.by_value.entry(hash).or_default();
        *of_value += count;
        if *of_value > PER_VALUE && self.space.lookups.held < HELD_MAX {
            // Or each value that is given this name would be unpacked by its first look-up.
            *of_value = 0;
            self.unpack(key);
        }
    }

    /// The content stays, and no checkpoint is in the middle of a packed value: it need not be preserved.
    pub(super) fn unpack(&mut self, key: &[u8]) {
        let (slot, hash) = self.place(key);
        let Some(entry) = self.space.entry_mut(self.db, slot, hash, key) else { return };
        if let Some(extent) = Extent::of(entry.value()) {
            entry.value_mut().unpack();
            self.space.lookups.unpacked.entry(self.db).or_default().insert(key.into(), extent);
            self.space.lookups.unpackings += 1;
            self.space.lookups.held += 1;
            self.account(key);
        }
    }
}

impl Keyspace {
    /// A record or read has ended. Tables take six times the memory: a client that may only read could fill the shard with them.
    #[inline]
    pub(crate) fn end_lookups(&mut self, limits: &EngineLimits) {
        if std::mem::take(&mut self.lookups.count) > FREE {
            self.pack_all(limits);
            self.lookups = Lookups::default();
        }
    }

    /// A command has ended.
    #[inline]
    pub(crate) fn end_command(&mut self, limits: &EngineLimits) {
        self.lookups.is_wide = false;
        if self.lookups.held >= HELD_MAX {
            self.pack_all(limits);
        }
    }

    #[cold]
    fn pack_all(&mut self, limits: &EngineLimits) {
        self.lookups.held = 0;
        for (db, keys) in std::mem::take(&mut self.lookups.unpacked) {
            keys.iter().for_each(|(key, extent)| self.pack(db, key, &extent.widen(limits)));
        }
    }

    fn pack(&mut self, db: u16, key: &[u8], limits: &EngineLimits) {
        let (slot, hash) = (Slot::of_key(key).index(), crate::store::hash::hash(self.seed, key));
        let data = &mut self.dbs[usize::from(db)];
        let Some(keys) = data.slots.get_mut(slot).and_then(Option::as_deref_mut) else { return };
        let Some(entry) = keys.entries.get_mut_hashed(hash, key) else { return };
        // The name may have another value by now, or this one far longer elements.
        if len_if_small(entry, limits).is_some() {
            data.dated.remove(entry);
            entry.value_mut().defragment(limits);
            // This accounts its memory too.
            self.index_fields(db, slot, hash, key);
        }
    }
}

/// The length of a collection that may fit into its packed form.
fn len_if_small(entry: &Entry, limits: &EngineLimits) -> Option<usize> {
    let element_max = limits
        .hash_max_listpack_value
        .max(limits.set_max_listpack_value)
        .max(limits.zset_max_listpack_value);
    let is_small = entry.accounted() <= PACKED_MAX * (2 * element_max + 256);
    entry.value().aggregate_len().filter(|len| is_small && *len <= PACKED_MAX)
}
