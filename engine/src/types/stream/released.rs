//! Pending entries that were given back to their group (XNACK), in the order in which that happened.

use super::id::StreamId;
use std::collections::BTreeMap;

/// About what an entry takes in both maps.
const ENTRY_BYTES: usize = 80;
/// What the first nodes of both take.
const ROOTS_BYTES: usize = 512;

/// A queue from which any entry can be taken. Only the order is part of the value, the numbers are not.
#[derive(Clone, Default)]
pub(crate) struct Released {
    ids: BTreeMap<u64, StreamId>,
    positions: BTreeMap<StreamId, u64>,
}

impl Released {
    /// Puts an entry at the end, also if it was there before.
    pub(super) fn push(&mut self, id: StreamId) {
        self.remove(id);
        let position = self.ids.last_key_value().map_or(0, |(last, _)| last + 1);
        self.ids.insert(position, id);
        self.positions.insert(id, position);
    }

    pub(super) fn remove(&mut self, id: StreamId) {
        if let Some(position) = self.positions.remove(&id) {
            self.ids.remove(&position);
        }
        // An empty map keeps its first node.
        if self.ids.is_empty() {
            *self = Self::default();
        }
    }

    /// Says only which of two entries is ahead.
    pub(super) fn position(&self, id: StreamId) -> u64 {
        self.positions[&id]
    }

    /// The one that was given back first comes first.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = StreamId> {
        self.ids.values().copied()
    }

    pub(super) fn memory(&self) -> usize {
        self.ids.len() * ENTRY_BYTES + self.roots_memory()
    }

    fn roots_memory(&self) -> usize {
        if self.ids.is_empty() { 0 } else { ROOTS_BYTES }
    }
}
