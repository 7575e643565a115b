//! Packed values in which one record looks up very many elements.
//!
//! Each look-up goes through such a value from its front, which is fine for the few that commands have. A million of them, in one
//! command or one transaction, would be taken for a record that never ends. So the value is a table until the record ends (for good, if that gives it another
//! name). That is each replica's own affair, like all encodings, and a read may do it. Scripts pay for their look-ups instead.

use super::{Keys, Keyspace};
use crate::config::EncodingLimits;
use crate::value::{PACKED_LOOKUPS_MAX, PACKED_MAX, ValueRef};
use holdfast_proto::bugs::{self, Bug};
use holdfast_proto::slot::Slot;
use std::collections::{BTreeMap, BTreeSet};

/// A record or read makes so many without anything being noted: some tens of milliseconds at worst.
const FREE: usize = 16 * 1024;
/// In one value, beyond those. More than it takes to fill it, so that what is loaded in bulk stays packed.
const PER_VALUE: usize = 4 * PACKED_MAX;
/// Shorter values are gone through as fast as a table is asked.
const LEN_MIN: usize = 16;
/// Behind so many values an operand is unpacked only when it was named 128 times. With five, a record could make a table of every value.
const UNPACKED_MAX: usize = 512;

/// What the present record or read has looked up.
#[derive(Default)]
pub(crate) struct Lookups {
    count: usize,
    /// By the hash of the key.
    by_value: BTreeMap<u64, usize>,
    /// Databases and keys of the values that were made tables.
    unpacked: BTreeSet<(u16, Box<[u8]>)>,
    /// The present command has so many arguments that a value which it adds to is a table from the start.
    pub(super) is_wide: bool,
}

impl Lookups {
    /// The command has ended.
    #[inline]
    pub(crate) fn end_command(&mut self) {
        self.is_wide = false;
    }
}

impl Keys<'_> {
    /// To be called before about so many elements are looked up in the hash, set or sorted set of a key.
    #[inline]
    pub(crate) fn expect_lookups(&mut self, key: &[u8], count: usize) {
        if self.clock.script {
            return;
        }
        self.space.lookups.count += count;
        if self.space.lookups.count > FREE {
            self.note_lookups(key, count);
        }
    }

    /// The same for an operand of an intersection or difference, which is copied into a table if the look-ups are many.
    pub(crate) fn expect_lookups_in_operand(&mut self, key: &[u8], count: usize) {
        let is_eager =
            count > PACKED_LOOKUPS_MAX && self.space.lookups.unpacked.len() < UNPACKED_MAX;
        self.expect_lookups(key, if is_eager { PACKED_MAX } else { count.min(PACKED_LOOKUPS_MAX) });
    }

    #[cold]
    fn note_lookups(&mut self, key: &[u8], count: usize) {
        if bugs::active(Bug::PackedValuesStayPacked) {
            return;
        }
        self.space.lookups.is_wide = count > FREE;
        // Integers are searched by halving.
        let is_slow = |value: ValueRef<'_>| match value {
            ValueRef::Hash(hash) => !hash.is_table() && hash.len() >= LEN_MIN,
            ValueRef::Set(set) => {
                !set.is_table() && set.as_ints().is_none() && set.len() >= LEN_MIN
            }
            ValueRef::ZSet(zset) => zset.as_packed().is_some() && zset.len() >= LEN_MIN,
            _ => false,
        };
        let (slot, hash) = self.place(key);
        if !self.space.entry_mut(self.db, slot, hash, key).is_some_and(|it| is_slow(it.value())) {
            return;
        }
        let of_value = self.space.lookups.by_value.entry(hash).or_default();
        *of_value += count;
        if *of_value > PER_VALUE {
            self.unpack(key);
        }
    }

    /// The content stays, and no checkpoint is in the middle of a packed value: it need not be preserved.
    pub(super) fn unpack(&mut self, key: &[u8]) {
        let (slot, hash) = self.place(key);
        if self.space.entry_mut(self.db, slot, hash, key).is_some_and(|it| it.value_mut().unpack())
        {
            self.space.lookups.unpacked.insert((self.db, key.into()));
            self.account(key);
        }
    }
}

impl Keyspace {
    /// A record or read has ended. Tables take six times the memory: a client that may only read could fill the shard with them.
    #[inline]
    pub(crate) fn end_lookups(&mut self, limits: &EncodingLimits) {
        if std::mem::take(&mut self.lookups.count) > FREE {
            self.lookups.by_value.clear();
            for (db, key) in std::mem::take(&mut self.lookups.unpacked) {
                self.pack(db, &key, limits);
            }
        }
    }

    fn pack(&mut self, db: u16, key: &[u8], limits: &EncodingLimits) {
        let (slot, hash) = (Slot::of_key(key).index(), crate::hash::hash(self.seed, key));
        let data = &mut self.dbs[usize::from(db)];
        let Some(keys) = data.slots.get_mut(slot).and_then(Option::as_deref_mut) else { return };
        let Some(entry) = keys.entries.get_mut_hashed(hash, key) else { return };
        // The name may have another value by now, or this one far longer elements.
        let element_max = limits
            .hash_max_listpack_value
            .max(limits.set_max_listpack_value)
            .max(limits.zset_max_listpack_value);
        let is_small = entry.accounted() <= PACKED_MAX * (2 * element_max + 256);
        if is_small && entry.value().aggregate_len().is_some_and(|len| len <= PACKED_MAX) {
            data.dated.remove(entry);
            entry.value_mut().pack(limits);
            // This accounts its memory too.
            self.index_fields(db, slot, hash, key);
        }
    }
}
