//! The counters of changes that `WATCH` compares.
//!
//! All keys share a fixed table, so that no shard keeps anything for a watch. A change of a key counts in two counters,
//! and a watch holds while either stands still. With one, whoever shared it with a key that is written all the time
//! could never commit a transaction.

use super::Keyspace;
use super::watches::WatchedKey;
use crate::store::hash;
use crate::store::lookahead::prefetch;
use holdfast_proto::frame::Watch;
use holdfast_proto::slot::Slot;
use holdfast_proto::snapshot_read::Recency;

pub(crate) const WATCH_COUNTERS: usize = 1 << 16;
/// More changes than can be lost at once.
const VERSIONS_LOST_MAX: u64 = 1 << 40;

/// Which counters a key has: the first in the lower half, and how far the second is behind it in the upper one.
#[derive(Clone, Copy)]
struct Counters(u32);

impl Counters {
    #[inline]
    fn of(db: u16, hash: u64) -> Self {
        let mixed = (hash >> 24) ^ u64::from(db).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        // Never 0, which means one counter, nor such that the whole is `Watch::DEADLINE`.
        Self(
            u32::from(mixed as u16)
                | u32::from(((mixed >> 16) as u16).clamp(1, u16::MAX - 1)) << 16,
        )
    }

    #[inline]
    fn first(self) -> usize {
        usize::from(self.0 as u16)
    }

    #[inline]
    fn second(self) -> usize {
        usize::from((self.0 as u16).wrapping_add((self.0 >> 16) as u16))
    }
}

/// When keys have changed last, by the sum of all counters then. Only an engine that is asked keeps it.
pub(super) struct Dates {
    sum: u64,
    /// By a key's first counter. Few enough to stay in the processor's cache.
    changed: Box<[u64]>,
}

const DATES: usize = 8192;

/// Half of a [`Watch`]'s version. It comes back after 2^32 changes, and recoveries take it far from any that was told.
fn shortened(version: u64) -> u32 {
    (version as u32).wrapping_add(((version / VERSIONS_LOST_MAX) as u32).wrapping_mul(0x9e37_79b9))
}

impl Keyspace {
    /// See [`crate::store::lookahead`].
    #[inline]
    pub(crate) fn prefetch_version(&self, db: u16, hash: u64) {
        let counters = Counters::of(db, hash);
        prefetch(self.versions.as_ptr().wrapping_add(counters.first()));
        prefetch(self.versions.as_ptr().wrapping_add(counters.second()));
    }

    #[inline]
    pub(super) fn count_change(&mut self, db: u16, hash: u64) {
        let counters = Counters::of(db, hash);
        let first = &mut self.versions[counters.first()];
        *first = first.wrapping_add(1);
        let second = &mut self.versions[counters.second()];
        *second = second.wrapping_add(1);
        self.watches.remove(counters.0);
        if let Some(dates) = &mut self.dates {
            dates.sum = dates.sum.wrapping_add(2);
            dates.changed[counters.first() % DATES] = dates.sum;
        }
        if let Some(undo) = &mut self.undo {
            undo.note_count(counters.0);
        }
    }

    /// Takes back one change of the key with this number.
    pub(super) fn uncount_change(&mut self, key: u32) {
        for at in [Counters(key).first(), Counters(key).second()] {
            self.versions[at] = self.versions[at].wrapping_sub(1);
        }
        if let Some(dates) = &mut self.dates {
            dates.sum = dates.sum.wrapping_sub(2);
        }
    }

    /// A hash of database and key: the [`Watch::index`] of the key, by which it is locked too.
    pub(crate) fn key_number(&self, db: u16, key: &[u8]) -> u32 {
        Counters::of(db, hash::hash(self.seed, key)).0
    }

    /// A number that changes whenever the key does, and with some others.
    pub(crate) fn version(&self, db: u16, key: &[u8]) -> u64 {
        self.versions[Counters::of(db, hash::hash(self.seed, key)).first()]
    }

    /// How recently these keys have changed, at the latest.
    pub(crate) fn recency(&mut self, db: u16, keys: &[&[u8]]) -> Recency {
        let dates = self.dates.get_or_insert_with(|| {
            let sum = self.versions.iter().copied().fold(0, u64::wrapping_add);
            Dates { sum, changed: vec![sum; DATES].into() }
        });
        let date = |key: &&[u8]| {
            dates.changed[Counters::of(db, hash::hash(self.seed, key)).first() % DATES]
        };
        Recency { now: dates.sum, changed: keys.iter().map(date).max().unwrap_or(0) }
    }

    pub(crate) fn watch(&mut self, db: u16, key: &[u8]) -> Watch {
        let counters = Counters::of(db, hash::hash(self.seed, key));
        let first = self.versions[counters.first()];
        let second = self.versions[counters.second()];
        let version = u64::from(shortened(first)) | u64::from(shortened(second)) << 32;
        self.watches.add(counters.0, WatchedKey { db, name: key.into(), since: shortened(first) });
        Watch { index: counters.0, version }
    }

    /// As [`Self::holds`], by all that a primary knows.
    pub(crate) fn is_unchanged(&self, watch: Watch) -> bool {
        let now = shortened(self.versions[Counters(watch.index).first()]);
        self.holds(watch) || self.watches.is_unchanged(watch.index, watch.version as u32, now)
    }

    /// Before these databases are flushed or swapped: as in Redis, that changes the keys that one of them has.
    pub(super) fn touch_watched_keys(&mut self, dbs: [u16; 2]) {
        let has = |db: &u16, name: &[u8]| {
            let keys = self.dbs[usize::from(*db)].slot(Slot::of_key(name).index());
            keys.is_some_and(|keys| keys.entries.get(name).is_some())
        };
        self.watches
            .remove_where(|key| dbs.contains(&key.db) && dbs.iter().any(|db| has(db, &key.name)));
    }

    /// For a repair.
    pub(crate) fn take_counters_of(&mut self, other: &Self) {
        self.versions_mut().copy_from_slice(&other.versions);
        self.watches = Default::default();
    }

    /// Whether the key for which [`Self::watch`] gave this is surely unchanged.
    pub(crate) fn holds(&self, Watch { index, version }: Watch) -> bool {
        let counters = Counters(index);
        shortened(self.versions[counters.first()]) == version as u32
            || shortened(self.versions[counters.second()]) == (version >> 32) as u32
    }

    pub(crate) fn versions(&self) -> &[u64] {
        &self.versions
    }

    pub(crate) fn versions_mut(&mut self) -> &mut [u64] {
        self.dates = None;
        &mut self.versions
    }

    /// FLUSHDB, FLUSHALL and SWAPDB touch every key.
    pub(crate) fn bump_all(&mut self) {
        self.add_to_all_versions(1);
        self.effects.all_changed();
    }

    /// Leaves no counter at a value that anybody may know: after entries were lost it is behind what was
    /// told, and would come to that value again with other data.
    pub(crate) fn change_all_versions(&mut self) {
        self.add_to_all_versions(VERSIONS_LOST_MAX);
        self.watches = Default::default();
        self.effects.all_changed();
    }

    #[cold]
    pub(super) fn add_to_all_versions(&mut self, changes: u64) {
        for version in self.versions_mut() {
            *version = version.wrapping_add(changes);
        }
    }
}
