//! Room for long entries of the log.
//!
//! A few of them fill a disk between two looks at it, and a log that waits for room in the middle of an entry cannot write what
//! would free some. So their room is *claimed* before they are taken.

use super::Room;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// What no claim gets, on all but tiny disks: for votes, and the records that let the log shrink.
const KEPT_BYTES: u64 = 4 << 20;

/// Bytes that the last look at the disk may not have seen.
#[derive(Debug, Default)]
pub(super) struct Claims {
    since_look: AtomicU64,
    before_look: AtomicU64,
    /// See [`Room::while_log_is_copied`].
    copied: AtomicU64,
    /// How many [`Lack`]s there are.
    lacks: AtomicU64,
}

/// A replica gets no further because a claim has failed. While this lives the folder is short of room, however much is left.
#[derive(Debug)]
pub struct Lack(Arc<Room>);

impl Lack {
    /// It counts at once.
    pub fn new(room: Arc<Room>) -> Self {
        room.claims.lacks.fetch_add(1, Ordering::Relaxed);
        Self(room)
    }
}

impl Drop for Lack {
    fn drop(&mut self) {
        self.0.claims.lacks.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Room {
    /// Claims room for entries, that of the reserve if need be. False: they do not fit, and must not go to the log.
    pub fn claim(&self, bytes: u64) -> bool {
        // Counted first, so that of two at once one sees the other.
        self.claims.since_look.fetch_add(bytes, Ordering::SeqCst);
        let fits = self.could_claim(0);
        if !fits {
            self.claims.take_back(bytes);
        }
        fits
    }

    /// Whether a [`claim`](Self::claim) would succeed now.
    pub fn could_claim(&self, bytes: u64) -> bool {
        let Some((left, short_below)) = self.of_log_disk() else { return true };
        let reserve = match self.log_disk.get() {
            Some(_) => 0,
            // Who holds the lock may be waiting for the disk.
            None => self.reserve.try_lock().map_or(self.reserve_wanted, |bytes| *bytes),
        };
        self.claimed() + bytes + KEPT_BYTES.min(short_below / 4) <= left.saturating_add(reserve)
    }

    /// The longest entry that should be made now. It leaves as much again, for a checkpoint or a copy of it.
    pub fn longest_entry(&self) -> u64 {
        let longest = |(left, short_below): (u64, u64)| {
            left.saturating_sub(self.claimed() + short_below / 2) / 2
        };
        self.of_log_disk().map_or(u64::MAX, longest)
    }

    /// Of what is left on the disk of the log. Some of it may be written already.
    pub fn claimed(&self) -> u64 {
        let Claims { since_look, before_look, copied, .. } = &self.claims;
        [since_look, before_look, copied].iter().map(|bytes| bytes.load(Ordering::SeqCst)).sum()
    }

    /// After each [`look`](Self::look), before which so many bytes waited for the log. The latest claims may not have got that
    /// far, and count until the next.
    pub fn settle_claims(&self, waiting: u64) {
        let latest = self.claims.since_look.load(Ordering::SeqCst);
        self.claims.before_look.store(latest.max(waiting), Ordering::SeqCst);
        self.claims.take_back(latest);
    }

    /// No entry gets the room that the log needs to copy what is alive in its old files.
    pub fn while_log_is_copied<T>(&self, bytes: u64, copy: impl FnOnce() -> T) -> T {
        self.claims.copied.fetch_add(bytes, Ordering::SeqCst);
        let copied = copy();
        self.claims.copied.fetch_sub(bytes, Ordering::SeqCst);
        copied
    }

    /// What is left there, and below what it is short of room; `None`: the file system does not say.
    fn of_log_disk(&self) -> Option<(u64, u64)> {
        let apart = self.log_disk.get().map(|log| (log.left(), log.short_below));
        apart.or_else(|| (self.total > 0).then(|| (self.left(), self.short_below)))
    }
}

impl Claims {
    pub(super) fn has_lack(&self) -> bool {
        self.lacks.load(Ordering::Relaxed) > 0
    }

    /// A look may have come between a claim and its failure; it then counts until the next.
    fn take_back(&self, bytes: u64) {
        let less = |claimed: u64| Some(claimed.saturating_sub(bytes));
        let _ = self.since_look.try_update(Ordering::SeqCst, Ordering::SeqCst, less);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_is_claimed_until_a_look_has_seen_it_taken() {
        let room = Room::imagined(1000, 100);
        assert!(room.claim(600) && !room.claim(376) && room.claim(50));
        assert_eq!(room.longest_entry(), 150);
        for (waiting, claimed) in [(0, 650), (600, 600), (0, 0)] {
            room.settle_claims(waiting);
            assert_eq!(room.claimed(), claimed);
        }
        assert!(!room.while_log_is_copied(1, || room.claim(975)) && room.claim(975));
    }

    #[test]
    fn a_disk_that_does_not_tell_its_size_takes_everything() {
        let room = Room::imagined(0, 0);
        assert!(room.claim(1 << 30) && room.longest_entry() == u64::MAX);
    }
}
