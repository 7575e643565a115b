//! Fetches what the next records of an entry will touch while the present one is applied.
//!
//! In a shard of millions of keys nearly everything that a command touches is far from the processor: its
//! lane, its slot's table, the bucket, the entry. One after the other that is four waits for memory per
//! record, more time than the command itself takes. The records of an entry are known together, so
//! the waits can overlap (the idea of Valkey 8's `dictPrefetch`). Only time depends on it: nothing here
//! changes state, and a wrong guess costs a cache line.

use crate::engine::Engine;
use crate::store::{Keys, Keyspace, hash};
use holdfast_proto::command::{self, Group, flag};
use holdfast_proto::frame::{RECORD_HEADER_LEN, RecordHeader, RecordOp};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::slot::Slot;
use smallvec::SmallVec;

/// Records between the first look at one and its turn, a power of two. Four steps lie in between, and each reads
/// only what the one before has fetched.
const DISTANCE: usize = 16;
/// Steps are this many records apart.
const STRIDE: usize = DISTANCE / 4;

/// Of one command.
const KEYS_MAX: usize = 256;

/// Of a cheap command, and of the value that it is about.
const CHEAP_BYTES_MAX: usize = 4096;

/// A command that is to be executed soon.
#[derive(Clone, Copy, Debug)]
pub struct Coming<'a> {
    pub db: u16,
    pub slot: Slot,
    /// In RESP.
    pub request: &'a [u8],
}

/// Looks at commands [`DISTANCE`] ahead of the one that is executed.
#[derive(Debug)]
pub struct Lookahead<I> {
    commands: I,
    /// They are records, with lanes.
    records: bool,
    /// The last ones that were looked at; the `n`th is at `n % DISTANCE`.
    ring: [Option<Place>; DISTANCE],
    looked: usize,
}

/// Where a coming command will look.
#[derive(Clone, Copy, Debug)]
struct Place {
    db: u16,
    slot: Slot,
    hash: u64,
}

impl<'a> Lookahead<Records<'a>> {
    /// `records`: all of an entry, behind its header.
    pub fn of_entry(engine: &Engine, records: &'a [u8]) -> Self {
        Self::new(engine, Records(records), true)
    }
}

impl<'a, I: Iterator<Item = Option<Coming<'a>>>> Lookahead<I> {
    /// Of reads. `None` stands for something that is no command.
    pub fn of_reads(engine: &Engine, reads: I) -> Self {
        Self::new(engine, reads, false)
    }

    fn new(engine: &Engine, commands: I, records: bool) -> Self {
        let mut lookahead = Self { commands, records, ring: [None; DISTANCE], looked: 0 };
        for _ in 0..DISTANCE {
            lookahead.advance(engine);
        }
        lookahead
    }

    /// To be called once before each command is executed.
    #[inline]
    pub fn advance(&mut self, engine: &Engine) {
        let place = self.commands.next().flatten().and_then(|coming| {
            let hash = hash::hash(engine.space.seed(), second_argument(coming.request)?);
            Some(Place { db: coming.db, slot: coming.slot, hash })
        });
        self.ring[self.looked % DISTANCE] = place;
        if let Some(Place { db, slot, hash }) = place {
            if self.records {
                engine.lanes.prefetch_list(slot);
                engine.space.prefetch_version(db, hash);
            }
            engine.space.prefetch_pointer(db, slot);
        }
        if let Some(Place { db, slot, .. }) = self.before(STRIDE) {
            if self.records {
                engine.lanes.prefetch(slot);
            }
            engine.space.prefetch_slot(db, slot);
        }
        if let Some(Place { db, slot, hash }) = self.before(2 * STRIDE) {
            engine.space.prefetch_bucket(db, slot, hash);
        }
        if let Some(Place { db, slot, hash }) = self.before(3 * STRIDE) {
            engine.space.prefetch_entry(db, slot, hash);
        }
        self.looked += 1;
    }

    fn before(&self, commands: usize) -> Option<Place> {
        self.looked.checked_sub(commands).and_then(|at| self.ring[at % DISTANCE])
    }
}

/// The records of an entry; `None` for those that are no command of a client.
#[derive(Clone, Debug)]
pub struct Records<'a>(&'a [u8]);

impl<'a> Records<'a> {
    /// `records`: all of an entry, behind its header.
    pub fn new(records: &'a [u8]) -> Self {
        Self(records)
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Option<Coming<'a>>;

    fn next(&mut self) -> Option<Self::Item> {
        let header = RecordHeader::decode(self.0).ok()?;
        let end = RECORD_HEADER_LEN + header.body_len as usize;
        let request = self.0.get(RECORD_HEADER_LEN..end)?;
        self.0 = &self.0[end..];
        let command = header.op == RecordOp::Command && header.worker != WorkerId::SHARD;
        Some(command.then_some(Coming { db: header.db, slot: header.slot, request }))
    }
}

impl Keys<'_> {
    #[inline]
    pub(crate) fn prefetch<'a>(&self, keys: impl ExactSizeIterator<Item = &'a [u8]>) {
        // A lone key is left to the lookahead.
        if keys.len() > 1 {
            self.space.prefetch_keys(self.db, keys, self.clock.apply);
        }
    }
}

impl Keyspace {
    /// Fetches the first keys of one command. Those of a longer one would have left the cache by their turn.
    pub(crate) fn prefetch_keys<'a>(
        &self,
        db: u16,
        keys: impl Iterator<Item = &'a [u8]>,
        with_versions: bool,
    ) {
        let place = |key| (Slot::of_key(key), hash::hash(self.seed(), key));
        let places: SmallVec<(Slot, u64), 32> = keys.take(KEYS_MAX).map(place).collect();
        for &(slot, hash) in &places {
            if with_versions {
                self.prefetch_version(db, hash);
            }
            self.prefetch_pointer(db, slot);
        }
        places.iter().for_each(|&(slot, _)| self.prefetch_slot(db, slot));
        places.iter().for_each(|&(slot, hash)| self.prefetch_bucket(db, slot, hash));
        places.iter().for_each(|&(slot, hash)| self.prefetch_entry(db, slot, hash));
    }
}

impl Engine {
    /// Whether a command surely takes microseconds: it is short, `fast`, and about one key with a small value.
    pub fn is_cheap(&self, coming: Coming<'_>) -> bool {
        let Coming { db, request, .. } = coming;
        let Some((name, key)) = name_and_key(request).filter(|_| request.len() <= CHEAP_BYTES_MAX)
        else {
            return false;
        };
        let is_fast = command::lookup(name).is_some_and(|spec| {
            // These serve whoever waits for the key, and however many.
            let wakes = spec.is_write()
                && matches!(spec.group, Group::List | Group::SortedSet | Group::Stream);
            (spec.flags.has(flag::FAST) || spec.name == "set")
                && (spec.first_key, spec.last_key) == (1, 1)
                && !wakes
                && spec.name != "move"
        });
        let entry = || {
            self.space.dbs.get(usize::from(db))?.slot(Slot::of_key(key).index())?.entries.get(key)
        };
        // One digit: a field that is named hundreds of times makes a long reply.
        let has_few_arguments = request.get(2) == Some(&b'\r');
        is_fast
            && has_few_arguments
            && entry().is_none_or(|entry| entry.own_memory() + entry.accounted() <= CHEAP_BYTES_MAX)
    }
}

fn second_argument(request: &[u8]) -> Option<&[u8]> {
    name_and_key(request).map(|(_, key)| key)
}

/// Of most commands, without a look at the rest.
#[inline]
fn name_and_key(request: &[u8]) -> Option<(&[u8], &[u8])> {
    // `*3 $3 SET $16 key…`: past the number of arguments, then past the first one.
    let start = holdfast_proto::resp::head_len(request)?;
    let (name, rest) = bulk(&request[start..])?;
    bulk(rest).map(|(key, _)| (name, key))
}

/// A bulk string at the front, and what follows it.
#[inline]
fn bulk(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (mut len, mut at) = (0usize, 1);
    while let digit @ b'0'..=b'9' = *bytes.get(at)? {
        len = len.saturating_mul(10).saturating_add(usize::from(digit - b'0'));
        at += 1;
    }
    let start = at + 2;
    let end = start.checked_add(len)?;
    Some((bytes.get(start..end)?, bytes.get(end + 2..)?))
}

/// Asks for the cache line at `address`, which need not be valid.
#[inline]
pub(crate) fn prefetch<T>(address: *const T) {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: a prefetch reads nothing that the program could see, and never faults.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(address.cast());
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}

/// The same for something that may lie in two cache lines.
#[inline]
pub(crate) fn prefetch_both_ends<T>(address: *const T) {
    prefetch(address);
    prefetch(address.wrapping_byte_add(size_of::<T>() - 1));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_is_found_and_nonsense_is_survived() {
        let set = b"*3\r\n$3\r\nSET\r\n$12\r\nkey:12345678\r\n$1\r\nv\r\n";
        assert_eq!(second_argument(set), Some(&b"key:12345678"[..]));
        for cut in 0..set.len() {
            second_argument(&set[..cut]);
        }
        assert_eq!(second_argument(b"*1\r\n$4\r\nPING\r\n"), None);
        assert_eq!(second_argument(b"*2\r\n$99999999999999999999999\r\nx"), None);
    }
}
