//! The keys that clients of a primary watch, so that `EXEC` fails only if one of them has changed.
//!
//! The replicated [counters](super::versions) can only say that a key is surely unchanged. This table says so too where
//! other keys have moved the counters. It is the primary's own, and may forget: that can fail an `EXEC`, but never
//! let one pass. Nobody tells a shard of `UNWATCH`, so keys go when they change or when many newer ones have come.

use foldhash::fast::FixedState;
use std::collections::HashMap;

/// Of each of the two generations: about 150,000 short keys.
const GENERATION_BYTES: usize = 16 << 20;
/// What a key takes besides its name.
const KEY_BYTES: usize = 80;

pub(super) struct WatchedKey {
    pub(super) db: u16,
    pub(super) name: Box<[u8]>,
    /// The key has not changed since its first counter was at this.
    pub(super) since: u32,
}

/// By the counters of the keys.
type Generation = HashMap<u32, WatchedKey, FixedState>;

#[derive(Default)]
pub(super) struct Watches {
    new: Generation,
    old: Generation,
    new_bytes: usize,
}

impl Watches {
    pub(super) fn add(&mut self, counters: u32, key: WatchedKey) {
        let is_same = |known: &WatchedKey| (known.db, &known.name) == (key.db, &key.name);
        let key = self.remove(counters).filter(is_same).unwrap_or(key);
        if self.new_bytes >= GENERATION_BYTES {
            (self.old, self.new_bytes) = (std::mem::take(&mut self.new), 0);
        }
        self.new_bytes += key.name.len() + KEY_BYTES;
        self.new.insert(counters, key);
    }

    #[inline]
    pub(super) fn remove(&mut self, counters: u32) -> Option<WatchedKey> {
        if self.new.is_empty() && self.old.is_empty() {
            return None;
        }
        let new = self.new.remove(&counters);
        self.new_bytes -= new.as_ref().map_or(0, |key| key.name.len() + KEY_BYTES);
        new.or_else(|| self.old.remove(&counters))
    }

    pub(super) fn remove_where(&mut self, has_changed: impl Fn(&WatchedKey) -> bool) {
        self.old.retain(|_, key| !has_changed(key));
        let removed = self.new.extract_if(|_, key| has_changed(key));
        self.new_bytes -= removed.map(|(_, key)| key.name.len() + KEY_BYTES).sum::<usize>();
    }

    /// Whether the key with these counters is known to be as it was when the first of them was at `version`.
    /// That counter is at `now`; it wraps around, and a recovery makes it jump.
    pub(super) fn is_unchanged(&self, counters: u32, version: u32, now: u32) -> bool {
        let key = self.new.get(&counters).or_else(|| self.old.get(&counters));
        key.is_some_and(|key| version.wrapping_sub(key.since) <= now.wrapping_sub(key.since))
    }
}
