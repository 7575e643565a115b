//! The keys that a primary has changed ahead of the log's commit.
//!
//! A read of one of them is *dirty*: its reply must wait for the commit. If the commit never comes they are *stale*
//! (`apply/repair.rs`). Keys go by name alone, whatever their database, which can only make more of them dirty.

use crate::store::hash;
use foldhash::fast::FixedState;
use std::cell::{Cell, OnceCell};
use std::collections::{HashSet, VecDeque};

/// A spare buffer with more room than this is not kept for the next batch.
const SPARE_BYTES_MAX: usize = 256 << 10;

/// One key that a command has changed, or was about to.
#[derive(Clone, Copy)]
pub(crate) struct Changed {
    pub(crate) db: u16,
    pub(crate) is_removal: bool,
    /// Where its name ends in [`Changes::names`]; it begins at the end of the one before.
    end: usize,
}

/// What one batch has changed.
#[derive(Default)]
pub(crate) struct Changes {
    keys: Vec<Changed>,
    names: Vec<u8>,
    /// How often it changed more than keys can name, as a flush does.
    everything: usize,
    /// The shard's time before the batch.
    time_before_ms: u64,
    /// Of the names. Made for the first read that asks, so writes alone never pay for it.
    hashes: OnceCell<HashSet<u64, FixedState>>,
}

/// A point in [`Changes`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Position {
    keys: usize,
    everything: usize,
}

impl Changes {
    /// Repeats of the last key `since` that point are left out.
    #[inline]
    pub(super) fn add(&mut self, since: Position, db: u16, key: &[u8], is_removal: bool) {
        let is_repeat = self.keys.len() > since.keys && {
            let (last, name) = self.key(self.keys.len() - 1);
            (last.db, last.is_removal, name) == (db, is_removal, key)
        };
        if !is_repeat {
            self.names.extend_from_slice(key);
            self.keys.push(Changed { db, is_removal, end: self.names.len() });
        }
    }

    pub(super) fn add_everything(&mut self) {
        self.everything += 1;
    }

    pub(crate) fn position(&self) -> Position {
        Position { keys: self.keys.len(), everything: self.everything }
    }

    pub(crate) fn keys_since(&self, since: Position) -> impl Iterator<Item = (Changed, &[u8])> {
        (since.keys..self.keys.len()).map(|at| self.key(at))
    }

    pub(crate) fn has_everything_since(&self, since: Position) -> bool {
        self.everything > since.everything
    }

    fn key(&self, at: usize) -> (Changed, &[u8]) {
        let start = at.checked_sub(1).map_or(0, |before| self.keys[before].end);
        (self.keys[at], &self.names[start..self.keys[at].end])
    }

    fn contains(&self, seed: u64, hash: u64) -> bool {
        let hashes = self.hashes.get_or_init(|| {
            self.keys_since(Position::default()).map(|(_, name)| hash::hash(seed, name)).collect()
        });
        self.everything > 0 || hashes.contains(&hash)
    }
}

/// The batches that are executed and not committed, oldest first.
#[derive(Default)]
pub(crate) struct Uncommitted {
    batches: VecDeque<Changes>,
    spare: Changes,
    /// A read is under way, and has only looked at keys that none of the batches has changed.
    is_read_clean: Cell<bool>,
}

impl Uncommitted {
    /// For the next batch.
    pub(crate) fn begin(&mut self, time_before_ms: u64) -> Changes {
        Changes { time_before_ms, ..std::mem::take(&mut self.spare) }
    }

    pub(crate) fn push(&mut self, changes: Changes) {
        self.batches.push_back(changes);
    }

    /// The oldest is committed.
    pub(crate) fn commit(&mut self) {
        let Some(Changes { mut keys, mut names, .. }) = self.batches.pop_front() else { return };
        if names.capacity() + keys.capacity() * size_of::<Changed>() <= SPARE_BYTES_MAX {
            keys.clear();
            names.clear();
            self.spare = Changes { keys, names, ..Changes::default() };
        }
    }

    /// None of them ever will be.
    pub(crate) fn take(&mut self) -> VecDeque<Changes> {
        std::mem::take(&mut self.batches)
    }

    pub(crate) fn has_everything(&self) -> bool {
        self.batches.iter().any(|changes| changes.everything > 0)
    }

    /// The shard's time in the committed state; `None` if that is the present state.
    pub(crate) fn committed_time_ms(&self) -> Option<u64> {
        self.batches.front().map(|changes| changes.time_before_ms)
    }

    /// `is_by_keys`: the read observes nothing but the keys that it looks up.
    #[inline]
    pub(crate) fn begin_read(&self, is_by_keys: bool) {
        self.is_read_clean.set(is_by_keys && !self.batches.is_empty());
    }

    /// The key with this hash is looked up.
    #[inline]
    pub(crate) fn look_up(&self, seed: u64, hash: u64) {
        if self.is_read_clean.get() && self.batches.iter().any(|it| it.contains(seed, hash)) {
            self.is_read_clean.set(false);
        }
    }

    /// Whether the read was dirty.
    #[inline]
    pub(crate) fn end_read(&self) -> bool {
        !self.is_read_clean.take() && !self.batches.is_empty()
    }
}
