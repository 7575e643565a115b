//! Packed values in which one record looks up very many elements.
//!
//! Each look-up goes through such a value from its front, which is fine for the few that commands have. A million of them, in one
//! command or one transaction, would be taken for a record that never ends. So the value is made a table first, and stays one.
//! That is each replica's own affair, like all encodings, and a read may do it. Scripts pay for their look-ups instead.

use super::Keys;
use crate::value::ValueRef;
use holdfast_proto::bugs::{self, Bug};
use std::collections::BTreeMap;

/// A record or read makes so many without anything being noted: some tens of milliseconds at worst.
const FREE: usize = 16 * 1024;
/// In one value, beyond those. More than it takes to fill it, so that what is loaded in bulk stays packed.
const PER_VALUE: usize = 4 * crate::value::PACKED_MAX;
/// Shorter values are gone through as fast as a table is asked.
const LEN_MIN: usize = 16;

/// What the present record or read has looked up.
#[derive(Default)]
pub(crate) struct Lookups {
    count: usize,
    /// By the hash of the key.
    by_value: BTreeMap<u64, usize>,
    /// The present command has so many arguments that a value which it adds to is a table from the start.
    pub(super) is_wide: bool,
}

impl Lookups {
    /// Another record or read begins.
    #[inline]
    pub(crate) fn reset(&mut self) {
        if std::mem::take(&mut self.count) > FREE {
            self.by_value.clear();
        }
    }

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
        self.space.lookups.count += count;
        if self.space.lookups.count > FREE && !self.clock.script {
            self.note_lookups(key, count);
        }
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
        // The content stays, and no checkpoint is in the middle of a packed value: it need not be preserved.
        if *of_value > PER_VALUE
            && let Some(entry) = self.space.entry_mut(self.db, slot, hash, key)
        {
            entry.value_mut().unpack();
            self.account(key);
        }
    }
}
