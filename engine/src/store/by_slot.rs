//! Something for each slot of a database, in pages that are made when they are first written.
//!
//! A shard has only a part of the slots, mostly neighbours, and a node may have dozens of shards with sixteen databases each.
//! `maxmemory` does not count this.

use holdfast_proto::slot::SLOT_COUNT;

const PAGE_LEN: usize = 256;

pub(super) struct BySlot<T> {
    /// Empty until the first write.
    pages: Vec<Option<Box<[T; PAGE_LEN]>>>,
}

impl<T> Default for BySlot<T> {
    fn default() -> Self {
        Self { pages: Vec::new() }
    }
}

impl<T> BySlot<T> {
    /// Finding it does not read it.
    #[inline]
    pub(super) fn get(&self, slot: usize) -> Option<&T> {
        Some(&self.pages.get(slot / PAGE_LEN)?.as_deref()?[slot % PAGE_LEN])
    }

    #[inline]
    pub(super) fn get_mut(&mut self, slot: usize) -> Option<&mut T> {
        Some(&mut self.pages.get_mut(slot / PAGE_LEN)?.as_deref_mut()?[slot % PAGE_LEN])
    }

    /// A new page is filled with what `unused` gives.
    #[inline]
    pub(super) fn get_or_new(&mut self, slot: usize, unused: impl Fn() -> T) -> &mut T {
        if self.pages.is_empty() {
            self.pages.resize_with(usize::from(SLOT_COUNT) / PAGE_LEN, || None);
        }
        let new = || Box::new(std::array::from_fn(|_| unused()));
        &mut self.pages[slot / PAGE_LEN].get_or_insert_with(new)[slot % PAGE_LEN]
    }

    /// The first slot at or after `from` that is wanted, of those that have a page.
    pub(super) fn find(&self, from: usize, is_wanted: impl Fn(&T) -> bool) -> Option<usize> {
        self.pages.iter().enumerate().skip(from / PAGE_LEN).find_map(|(number, page)| {
            let first = from.max(number * PAGE_LEN);
            Some(first + page.as_deref()?[first % PAGE_LEN..].iter().position(&is_wanted)?)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_found_across_pages_and_gaps() {
        let (mut marks, marked) = (BySlot::default(), [0, 255, 256, 300, 9000, 16_383]);
        assert_eq!((marks.get(0), marks.find(0, |_| true)), (None, None));
        marked.iter().for_each(|slot| *marks.get_or_new(*slot, || false) = true);
        for from in 0..=usize::from(SLOT_COUNT) {
            assert_eq!(marks.find(from, |it| *it), marked.into_iter().find(|slot| *slot >= from));
            assert_eq!(marks.get(from) == Some(&true), marked.contains(&from));
        }
    }
}
