//! Which of its own records a shard does not make for a while, because one like them was set aside: the same keys would be
//! found at once, and end the same processes.
//!
//! Each replica notes that when it comes to such a record, in a file of its own: the next process may begin from a later checkpoint.
//! Times are the shard's.

use crate::page::{Page, WORDS};
use holdfast_proto::slot::Slot;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

/// The name of the file in a replica's folder.
const FILE: &str = "pauses";
const PAUSE_MS: u64 = 10 * 60 * 1000;
/// So many evictions were set aside within a pause: what is deadly is not confined to some slots.
const DEADLY_EVICTIONS_MAX: usize = 3;

// Where the numbers stand.
/// The time of the last expiry that was set aside.
const EXPIRY: usize = 0;
/// Pairs for evictions: the time, and database and slot.
const EVICTIONS: usize = 2;

/// See the module's description.
pub(crate) struct Pauses(Page);

/// The keys that no eviction takes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Spared {
    /// Others make the room, so that writes go on.
    Slots(BTreeSet<(u16, Slot)>),
    All,
}

impl Spared {
    pub(crate) fn contains(&self, db: u16, slot: Slot) -> bool {
        match self {
            Self::Slots(slots) => slots.contains(&(db, slot)),
            Self::All => true,
        }
    }
}

impl Pauses {
    /// As the last process left them, if the disk has room for the file.
    pub(crate) fn of_folder(folder: &Path) -> Self {
        let page = Page::of_file(&folder.join(FILE)).ok();
        page.map_or_else(Self::forgetful, Self)
    }

    /// Such as are forgotten with the process.
    pub(crate) fn forgetful() -> Self {
        Self(Page::anonymous().expect("the system has a page of memory"))
    }

    /// An expiry of this time was set aside. Clients do not see expired keys all the same.
    pub(crate) fn pause_expiry(&self, time_ms: u64) {
        self.0[EXPIRY].store(time_ms, Relaxed);
    }

    pub(crate) fn is_expiry_paused(&self, now_ms: u64) -> bool {
        self.holds(EXPIRY, now_ms)
    }

    /// An eviction of this time was set aside. It takes the place of the oldest one.
    pub(crate) fn spare(&self, db: u16, slot: Slot, time_ms: u64) {
        let place = u64::from(db) << u16::BITS | u64::from(slot.get());
        let age = |at: &usize| {
            let since_ms = self.0[*at].load(Relaxed);
            // A replay comes to the same one again.
            (self.0[at + 1].load(Relaxed) != place, self.holds(*at, time_ms), since_ms)
        };
        if let Some(at) = evictions().min_by_key(age) {
            self.0[at + 1].store(place, Relaxed);
            self.0[at].store(time_ms, Relaxed);
        }
    }

    /// For some slots, or for all.
    pub(crate) fn is_eviction_paused(&self, now_ms: u64) -> bool {
        evictions().any(|at| self.holds(at, now_ms))
    }

    pub(crate) fn spared(&self, now_ms: u64) -> Spared {
        let (mut slots, mut times) = (BTreeSet::new(), BTreeSet::new());
        for at in evictions().filter(|at| self.holds(*at, now_ms)) {
            let place = self.0[at + 1].load(Relaxed);
            slots.extend(Slot::new(place as u16).map(|slot| ((place >> u16::BITS) as u16, slot)));
            // The records of one entry have one time.
            times.insert(self.0[at].load(Relaxed));
        }
        if times.len() < DEADLY_EVICTIONS_MAX { Spared::Slots(slots) } else { Spared::All }
    }

    /// One that is yet to begin is of another history of the shard.
    fn holds(&self, at: usize, now_ms: u64) -> bool {
        let since_ms = self.0[at].load(Relaxed);
        since_ms > 0 && now_ms.checked_sub(since_ms).is_some_and(|ago_ms| ago_ms < PAUSE_MS)
    }
}

fn evictions() -> impl Iterator<Item = usize> {
    (EVICTIONS..WORDS).step_by(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot(number: u16) -> Slot {
        Slot::new(number).unwrap()
    }

    #[test]
    fn pauses_outlast_the_process_and_end_after_their_time() {
        let folder = tempfile::tempdir().unwrap();
        let next_process = || Pauses::of_folder(folder.path());
        next_process().pause_expiry(1000);
        next_process().spare(0, slot(0), 2000);
        next_process().spare(3, slot(16_383), 3000);
        let pauses = next_process();
        let paused =
            [999, 1000, 999 + PAUSE_MS, 1000 + PAUSE_MS].map(|at| pauses.is_expiry_paused(at));
        assert_eq!(paused, [false, true, true, false]);
        assert_eq!(pauses.spared(3000), Spared::Slots([(0, slot(0)), (3, slot(16_383))].into()));
        assert_eq!(pauses.spared(2000 + PAUSE_MS), Spared::Slots([(3, slot(16_383))].into()));
    }

    #[test]
    fn the_third_deadly_eviction_pauses_all() {
        let pauses = Pauses::forgetful();
        (1..100).for_each(|number| pauses.spare(0, slot(number), 1000));
        pauses.spare(0, slot(100), 2000);
        assert!(
            pauses.spared(3000).contains(0, slot(1)) && !pauses.spared(3000).contains(1, slot(1))
        );
        pauses.spare(0, slot(101), 3000);
        assert_eq!(pauses.spared(3000), Spared::All);
        assert_ne!(pauses.spared(1000 + PAUSE_MS), Spared::All);
    }
}
