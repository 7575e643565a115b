//! Packed values in which one record looks up very many elements.
//!
//! Each look-up goes through such a value from its front, which is fine for the few that commands have. A million of them, in one
//! command or one transaction, would be taken for a record that never ends. So the value is made a table first, and stays one.
//! That is each replica's own affair, like all encodings, and a read may do it. Scripts pay for their look-ups instead.

use super::Keys;
use crate::value::ValueMut;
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
        let (slot, hash) = self.place(key);
        let lookups = &mut self.space.lookups;
        lookups.is_wide = count > FREE;
        let of_value = lookups.by_value.entry(hash).or_default();
        *of_value += count;
        if *of_value <= PER_VALUE {
            return;
        }
        // The content stays, and no checkpoint is in the middle of a packed value: it need not be preserved.
        let Some(entry) = self.space.entry_mut(self.db, slot, hash, key) else { return };
        let is_long = entry.value().aggregate_len().is_some_and(|len| len >= LEN_MIN);
        match entry.value_mut() {
            // Integers are searched by halving.
            ValueMut::Set(set) if set.as_ints().is_some() => {}
            mut value if is_long => value.unpack(),
            _ => {}
        }
        self.account(key);
    }
}
