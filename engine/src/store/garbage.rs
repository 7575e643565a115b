//! Flushed databases and large deleted values, which are freed a part at a time so that no command waits for that.
//!
//! Their memory counts as free at once. Each command then frees as much of it as it has added, so the data and the garbage
//! together take no more than the data did, but for what one command adds.

use super::entry::Entry;
use super::{Db, Keyspace, SlotKeys};
use crate::types::Packing;

/// A smaller value is freed at once.
const LARGE_BYTES: usize = 64 << 10;
/// Between two batches, `1 / TURN_PARTS` of the garbage is freed, and at least [`TURN_BYTES_MIN`].
const TURN_PARTS: usize = 4096;
const TURN_BYTES_MIN: usize = 16 << 10;

#[derive(Default)]
pub(super) struct Garbage {
    /// The last one is freed first.
    pieces: Vec<Piece>,
    /// What the keyspace took at the last look.
    data_bytes: usize,
    /// Of the pieces together.
    bytes: usize,
}

struct Piece {
    rest: Rest,
    /// The next part.
    at: usize,
    bytes: usize,
}

enum Rest {
    Database(Box<Db>),
    Slot(Box<SlotKeys>),
    Value(Entry),
}

fn is_large(entry: &Entry) -> bool {
    entry.accounted() > LARGE_BYTES && entry.value().packing() == Packing::Table
}

impl Garbage {
    fn push(&mut self, rest: Rest, bytes: usize) {
        self.bytes += bytes;
        self.pieces.push(Piece { rest, at: 0, bytes });
    }

    fn free(&mut self, mut bytes: usize) {
        while bytes > 0
            && let Some(mut piece) = self.pieces.pop()
        {
            let mut inner = Vec::new();
            let (freed, next) = piece.free_part(&mut inner);
            bytes = bytes.saturating_sub(freed);
            let moved: usize = inner.iter().map(|(_, bytes)| bytes).sum();
            self.bytes -= piece.bytes;
            if let Some(at) = next {
                piece.bytes = piece.bytes.saturating_sub(freed + moved);
                self.bytes += piece.bytes;
                self.pieces.push(Piece { at, ..piece });
            }
            inner.into_iter().for_each(|(rest, bytes)| self.push(rest, bytes));
        }
    }
}

impl Piece {
    /// Returns about how many bytes it has freed, and the next part. What is too large for one part goes to `inner`.
    fn free_part(&mut self, inner: &mut Vec<(Rest, usize)>) -> (usize, Option<usize>) {
        match &mut self.rest {
            Rest::Database(db) => {
                let Some(slot) = db.next_occupied(self.at) else { return (self.bytes, None) };
                if let Some(keys) = db.slots.get_mut(slot).and_then(Option::take) {
                    let bytes = keys.data_bytes + keys.memory();
                    inner.push((Rest::Slot(keys), bytes));
                }
                (0, Some(slot + 1))
            }
            Rest::Slot(keys) => {
                let mut freed = 0;
                let next = keys.entries.drain_part(self.at, |entry| {
                    let bytes = entry.own_memory() + entry.accounted();
                    match is_large(&entry) {
                        true => inner.push((Rest::Value(entry), bytes)),
                        false => freed += bytes,
                    }
                });
                (freed + next.map_or_else(|| keys.memory(), |_| 0), next)
            }
            Rest::Value(entry) => {
                let len = |entry: &Entry| entry.value().aggregate_len().unwrap_or(0);
                let before = len(entry).max(1);
                let next = entry.value_mut().free_part(self.at);
                (self.bytes / before * (before - len(entry)), next)
            }
        }
    }
}

impl Keyspace {
    /// For an entry that was just removed.
    #[inline]
    pub(super) fn discard(&mut self, entry: Option<Entry>) {
        if let Some(entry) = entry.filter(is_large) {
            let bytes = entry.own_memory() + entry.accounted();
            self.add_garbage(Rest::Value(entry), bytes);
        }
    }

    pub(super) fn discard_database(&mut self, db: Db) {
        if db.keys > 0 {
            let bytes = db.memory;
            self.add_garbage(Rest::Database(Box::new(db)), bytes);
        }
    }

    fn add_garbage(&mut self, rest: Rest, bytes: usize) {
        self.garbage.data_bytes = self.garbage.data_bytes.saturating_sub(bytes);
        self.look_at_growth();
        self.garbage.push(rest, bytes);
    }

    /// After each command: frees as much as it has added.
    #[inline]
    pub(crate) fn free_garbage_for_growth(&mut self) {
        if self.has_garbage() {
            self.look_at_growth();
        }
    }

    fn look_at_growth(&mut self) {
        let data_bytes = self.memory();
        let before = std::mem::replace(&mut self.garbage.data_bytes, data_bytes);
        self.garbage.free(data_bytes.saturating_sub(before));
    }

    pub(crate) fn has_garbage(&self) -> bool {
        !self.garbage.pieces.is_empty()
    }

    /// With the flushed databases that a checkpoint still has to write.
    pub(crate) fn garbage_memory(&self) -> usize {
        let detached = self.checkpoint.iter().flat_map(|checkpoint| checkpoint.detached());
        self.garbage.bytes + detached.map(|db| db.memory).sum::<usize>()
    }

    pub(crate) fn collect_garbage(&mut self) {
        self.garbage.free(TURN_BYTES_MIN.max(self.garbage.bytes / TURN_PARTS));
    }

    pub(crate) fn collect_all_garbage(&mut self) {
        self.garbage.free(usize::MAX);
    }
}
