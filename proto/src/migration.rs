//! What proxies, shards and sentinels agree on so that slots can move.
//!
//! A proxy checks by its map that all keys of a request are on one shard. It *stamps* the request with that shard's
//! *slots epoch*, so a shard with the same epoch need not look at the keys again.

use crate::slot::{SLOT_COUNT, Slot};
use crate::v1;
use std::ops::RangeInclusive;

/// The error for a command that was routed by a map, or by rules, which hold no more.
pub const OUTDATED: &str = "TRYAGAIN Slots have moved; the command was not executed";

/// `CLIENT SETNAME` of restores and imports. A proxy that has stood still closes such connections unread: what they have sent may have
/// been done over others since. For the same reason none of their writes is sent to a shard once they are closed.
pub const LOADER_NAME: &str = "holdfast-loader";
/// A key of database 0 that is there until a restore, or the import of files, has finished.
pub const RESTORE_MARK: &str = "holdfast:restoring";
/// In its value, between what fills the cluster and the 16 hexadecimal digits that name the process.
pub const RESTORE_MARK_BY: &str = "; run ";
/// Likewise for the import from a running server.
///
/// Keys that begin so say how far each slot is. A transaction whose first command is `SET key value IFEQ
/// value` of such a key fails as after a `WATCH` unless that holds: so none is executed twice, however late it comes. From behaviour
/// level 34 on it ends at its first write that fails, so its last command can record that none has.
pub const IMPORT_MARK: &str = "holdfast:import";
/// That is a hash, which may stay for a while with this field and value.
pub const IMPORT_FINISHED: (&str, &str) = ("phase", "finished");

/// Whether this value of [`RESTORE_MARK`] is a restore's. A client may have a key of that name too.
pub fn is_restore_mark(value: &[u8]) -> bool {
    let names_process = |part: &[u8]| {
        let digits = part.strip_prefix(RESTORE_MARK_BY.as_bytes());
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    };
    // The value is short, and a client's may be long.
    value.len() <= 1 << 20 && value.windows(RESTORE_MARK_BY.len() + 16).any(names_process)
}

/// Bytes of a stamp.
pub const STAMP_LEN: usize = 9;
/// Neither a command, nor a transaction, nor a text ends with this byte.
const STAMP_END: u8 = 0xff;

/// What follows the body of a command, a transaction or a WATCH, unless the epoch is 0.
pub fn stamp(slots_epoch: u64) -> [u8; STAMP_LEN] {
    let mut stamp = [STAMP_END; STAMP_LEN];
    stamp[..8].copy_from_slice(&slots_epoch.to_le_bytes());
    stamp
}

/// Such a body without its stamp, and the epoch.
#[inline]
pub fn unstamp(body: &[u8]) -> (&[u8], u64) {
    match body.split_last_chunk::<STAMP_LEN>() {
        Some((body, [epoch @ .., STAMP_END])) => (body, u64::from_le_bytes(*epoch)),
        _ => (body, 0),
    }
}

/// Those of these numbers that are slots.
pub fn slots(numbers: RangeInclusive<u32>) -> impl DoubleEndedIterator<Item = Slot> {
    let last = (*numbers.end()).min(u32::from(SLOT_COUNT) - 1);
    (*numbers.start()..=last).filter_map(|number| Slot::new(number as u16))
}

/// A set of slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotSet(Box<[u64; SLOT_COUNT as usize / 64]>);

impl SlotSet {
    /// Every slot.
    pub fn all() -> Self {
        Self(Box::new([u64::MAX; _]))
    }

    /// The slots of these ranges.
    pub fn of(ranges: &[v1::SlotRange]) -> Self {
        let mut set = Self(Box::new([0; _]));
        for range in ranges {
            let (mut first, last) = (range.first, range.last.min(u32::from(SLOT_COUNT) - 1));
            while first <= last {
                let end = last.min(first | 63);
                set.0[first as usize / 64] |= (u64::MAX >> (63 - (end - first))) << (first % 64);
                first = end + 1;
            }
        }
        set
    }

    /// Whether the slot is in the set.
    #[inline]
    pub fn contains(&self, slot: Slot) -> bool {
        self.0[slot.index() / 64] & 1 << (slot.index() % 64) != 0
    }

    /// In ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Slot> {
        let words = (0..).zip(self.0.iter()).filter(|(_, word)| **word != 0);
        words.flat_map(|(at, _)| slots(at * 64..=at * 64 + 63)).filter(|slot| self.contains(*slot))
    }

    /// What is here and not in `other`.
    pub fn without(&self, other: &Self) -> Self {
        Self(Box::new(std::array::from_fn(|at| self.0[at] & !other.0[at])))
    }

    /// As few ranges as there can be, in ascending order.
    pub fn ranges(&self) -> Vec<v1::SlotRange> {
        let mut ranges: Vec<v1::SlotRange> = Vec::new();
        for (base, mut word) in (0..).step_by(64).zip(self.0.iter().copied()) {
            while word != 0 {
                let begin = word.trailing_zeros();
                let end = begin + (word >> begin).trailing_ones();
                word &= u64::MAX.unbounded_shl(end);
                let (first, last) = (base + begin, base + end - 1);
                match ranges.last_mut() {
                    Some(range) if range.last + 1 == first => range.last = last,
                    _ => ranges.push(v1::SlotRange { first, last }),
                }
            }
        }
        ranges
    }
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> Self {
        let mut set = Self(Box::new([0; _]));
        for slot in slots {
            set.0[slot.index() / 64] |= 1 << (slot.index() % 64);
        }
        set
    }
}

impl v1::SlotTransfer {
    /// How many slots go.
    pub fn slot_count(&self) -> u32 {
        (self.last + 1).saturating_sub(self.first)
    }

    /// Whether this one is among them.
    pub fn contains(&self, slot: Slot) -> bool {
        (self.first..=self.last).contains(&slot.get().into())
    }
}

impl v1::ClusterSpec {
    /// Each shard may use one of so many equal parts of `maxmemory`.
    pub fn memory_divisor(&self) -> u32 {
        if self.memory_shares > 0 { self.memory_shares } else { self.shards.max(1) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_kept_wherever_they_begin_and_end_in_a_word() {
        for (first, last) in (2..140).flat_map(|first| (first..200).map(move |last| (first, last)))
        {
            let ranges = [(0, 0), (first, last), (16_380, 16_383)]
                .map(|(first, last)| v1::SlotRange { first, last });
            let set = SlotSet::of(&ranges);
            assert_eq!(
                set,
                ranges.iter().flat_map(|range| slots(range.first..=range.last)).collect()
            );
            assert_eq!(set.ranges(), ranges);
        }
    }
}
