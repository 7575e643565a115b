//! Which entries producers have added already: XADD with IDMP adds each but once.
//!
//! What is too old is forgotten when it is in the way: entries of a producer when it adds another one, and those
//! of one more producer each time, so that nothing stays for ever.

use super::id::StreamId;
use super::log::digest_id;
use crate::apply::digest::Digest;
use crate::memory::allocated;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

/// About what a producer and an entry take beyond their names, and the tree of producers.
const PRODUCER_BYTES: usize = 144;
const ENTRY_BYTES: usize = 128;
const ROOT_BYTES: usize = 240;
/// A producer with more entries has an index of them, and keeps it down to half as many. Even the smallest takes 400 bytes.
const UNINDEXED_MAX: usize = 16;

/// The producers of a stream.
#[derive(Clone, Debug)]
pub(crate) struct Producers {
    /// How long an entry is remembered.
    pub(crate) duration_s: u64,
    /// Entries remembered for each producer.
    pub(crate) entries_max: u64,
    /// Entries ever added, and how many were not because they had been.
    pub(crate) added: u64,
    pub(crate) duplicates: u64,
    by_name: BTreeMap<Box<[u8]>, Box<Producer>>,
    /// Bytes of producers and entries.
    memory: usize,
}

#[derive(Clone, Debug, Default)]
struct Producer {
    /// The oldest first.
    order: VecDeque<(Arc<[u8]>, StreamId)>,
    /// All of them, or none.
    index: BTreeMap<Arc<[u8]>, StreamId>,
}

impl Producer {
    fn get(&self, entry: &[u8]) -> Option<StreamId> {
        if !self.index.is_empty() {
            return self.index.get(entry).copied();
        }
        self.order.iter().find(|(name, _)| **name == *entry).map(|(_, id)| *id)
    }

    fn push(&mut self, entry: Arc<[u8]>, id: StreamId) {
        if self.order.is_empty() {
            self.order.reserve_exact(1);
        }
        self.order.push_back((Arc::clone(&entry), id));
        if !self.index.is_empty() {
            self.index.insert(entry, id);
        } else if self.order.len() > UNINDEXED_MAX {
            self.index = self.order.iter().cloned().collect();
        }
    }

    fn pop_if(&mut self, goes: impl FnOnce(StreamId) -> bool) -> Option<Arc<[u8]>> {
        let (entry, _) = self.order.pop_front_if(|(_, id)| goes(*id))?;
        self.index.remove(&entry);
        if self.order.len() <= UNINDEXED_MAX / 2 {
            self.index = BTreeMap::new();
        }
        if self.order.len() <= self.order.capacity() / 4 {
            self.order.shrink_to_fit();
        }
        Some(entry)
    }
}

impl Default for Producers {
    fn default() -> Self {
        Self {
            duration_s: 100,
            entries_max: 100,
            added: 0,
            duplicates: 0,
            by_name: BTreeMap::new(),
            memory: 0,
        }
    }
}

impl Producers {
    pub(crate) fn memory(&self) -> usize {
        let root = if self.by_name.is_empty() { 0 } else { ROOT_BYTES };
        allocated(size_of::<Self>()) + root + self.memory
    }

    pub(crate) fn len(&self) -> usize {
        self.by_name.len()
    }

    /// As if no entry had been added by a producer, and nobody had said how to remember them.
    pub(crate) fn is_new(&self) -> bool {
        let Self { duration_s, entries_max, added, duplicates, by_name, memory: _ } = self;
        let new = Self::default();
        by_name.is_empty()
            && (duration_s, entries_max) == (&new.duration_s, &new.entries_max)
            && (added, duplicates) == (&0, &0)
    }

    /// Entries remembered for all producers.
    pub(crate) fn entry_count(&self) -> usize {
        self.by_name.values().map(|producer| producer.order.len()).sum()
    }

    /// Producers by name, each with its entries, the oldest first.
    pub(crate) fn iter(
        &self,
    ) -> impl ExactSizeIterator<Item = (&[u8], impl ExactSizeIterator<Item = (&[u8], StreamId)>)>
    {
        self.by_name.iter().map(|(name, producer)| {
            (&**name, producer.order.iter().map(|(entry, id)| (&**entry, *id)))
        })
    }

    /// Changes what is remembered; if that is a change, all is forgotten.
    pub(crate) fn configure(&mut self, duration_s: u64, entries_max: u64) {
        if (duration_s, entries_max) != (self.duration_s, self.entries_max) {
            (self.duration_s, self.entries_max) = (duration_s, entries_max);
            self.by_name.clear();
            self.memory = 0;
        }
    }

    /// The id of an entry that the producer has added before; counts that as a duplicate.
    pub(crate) fn find(
        &mut self,
        producer: &[u8],
        entry: &[u8],
        clock_ms: u64,
    ) -> Option<StreamId> {
        self.forget_old(producer, clock_ms);
        let after = (Bound::Excluded(producer), Bound::Unbounded);
        let next =
            self.by_name.range::<[u8], _>(after).next().or_else(|| self.by_name.iter().next());
        if let Some(next) = next.map(|(name, _)| name.clone()) {
            self.forget_old(&next, clock_ms);
        }
        let id = self.by_name.get(producer)?.get(entry)?;
        self.duplicates += 1;
        Some(id)
    }

    /// Remembers a new entry.
    pub(crate) fn add(&mut self, producer: &[u8], entry: &[u8], id: StreamId) {
        self.added += 1;
        self.restore(producer, [(entry.into(), id)]);
        let remembered = self.by_name.get(producer).map_or(0, |producer| producer.order.len());
        let mut is_full = remembered as u64 > self.entries_max;
        self.forget_while(producer, |_| std::mem::take(&mut is_full));
    }

    /// Remembers entries from a file; `false` if one stood there before. The name may be long: it is looked up once for all.
    pub(crate) fn restore(
        &mut self,
        producer: &[u8],
        entries: impl IntoIterator<Item = (Box<[u8]>, StreamId)>,
    ) -> bool {
        let mut entries = entries.into_iter().peekable();
        if entries.peek().is_none() {
            return true;
        }
        if !self.by_name.contains_key(producer) {
            self.memory += allocated(producer.len()) + PRODUCER_BYTES;
            self.by_name.insert(producer.into(), Box::default());
        }
        let found = self.by_name.get_mut(producer).expect("just inserted");
        for (entry, id) in entries {
            if found.get(&entry).is_some() {
                return false;
            }
            self.memory += allocated(entry.len()) + ENTRY_BYTES;
            found.push(entry.into(), id);
        }
        true
    }

    fn forget_old(&mut self, producer: &[u8], clock_ms: u64) {
        let duration_ms = self.duration_s * 1000;
        self.forget_while(producer, |id| id.ms.saturating_add(duration_ms) <= clock_ms);
    }

    /// The oldest first.
    fn forget_while(&mut self, producer: &[u8], mut goes: impl FnMut(StreamId) -> bool) {
        let Some(found) = self.by_name.get_mut(producer) else { return };
        while let Some(entry) = found.pop_if(&mut goes) {
            self.memory -= allocated(entry.len()) + ENTRY_BYTES;
        }
        if found.order.is_empty() {
            self.by_name.remove(producer);
            self.memory -= allocated(producer.len()) + PRODUCER_BYTES;
            if self.by_name.is_empty() {
                // It would keep its first node.
                self.by_name = BTreeMap::new();
            }
        }
    }

    pub(super) fn digest(&self, digest: &mut Digest) {
        for number in [self.duration_s, self.entries_max, self.added, self.duplicates] {
            digest.number(number);
        }
        for (name, entries) in self.iter() {
            digest.bytes(name);
            digest.number(entries.len() as u64);
            for (entry, id) in entries {
                digest.bytes(entry);
                digest_id(digest, id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_remembered_for_a_time_and_up_to_a_number() {
        let mut producers = Producers::default();
        producers.configure(1, 2);
        let id = |ms| StreamId::new(ms, 0);
        for (ms, entry) in [(100, b"a"), (200, b"b"), (300, b"c")] {
            assert_eq!(producers.find(b"one", entry, ms), None);
            producers.add(b"one", entry, id(ms));
        }
        assert_eq!(producers.find(b"one", b"a", 300), None, "two are the most");
        assert_eq!(producers.find(b"one", b"b", 300), Some(id(200)));
        assert_eq!(producers.find(b"two", b"b", 300), None, "another producer's");
        assert_eq!(producers.find(b"one", b"b", 1200), None, "a second is over");
        assert_eq!(producers.entry_count(), 1);
        assert_eq!(producers.find(b"two", b"x", 5000), None);
        assert_eq!((producers.len(), producers.memory), (0, 0), "nobody asks for what is left");
        assert_eq!((producers.added, producers.duplicates), (3, 1));
    }

    #[test]
    fn entries_are_found_while_their_index_comes_and_goes() {
        let mut producers = Producers::default();
        producers.configure(1, 100);
        let mut added = Vec::new();
        // Ever more of them are remembered, then ever fewer, and more again.
        for (number, gap_ms) in [20, 300, 20].into_iter().flat_map(|gap| [gap; 60]).enumerate() {
            let now_ms = added.last().map_or(0, |(_, ms)| ms + gap_ms);
            added.push((number.to_string(), now_ms));
            producers.add(b"p", number.to_string().as_bytes(), StreamId::new(now_ms, 0));
            for (entry, ms) in &added {
                let expected = (ms + 1000 > now_ms).then(|| StreamId::new(*ms, 0));
                assert_eq!(producers.find(b"p", entry.as_bytes(), now_ms), expected);
            }
        }
    }
}
