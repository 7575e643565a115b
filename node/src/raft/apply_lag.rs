//! What a follower's executor has been given and has not applied. One that is slower than its primary would gather
//! entries until its node runs out of memory; so it takes no more for a while, and lags in its log instead.
//!
//! Each replica may hold a few entries of any length, which is too much where dozens share a small node. So they reserve it in
//! the memory pool, and keep to their shares while that has no room.

use holdfast_memory::pool::{Account, Reservation};
use holdfast_proto::ids::LogIndex;
use std::collections::VecDeque;
use std::time::Duration;

/// An executor that does not get on gets so many shares, up to so many bytes.
const STUCK_SHARES: usize = 4;
const STUCK_BYTES_MAX: usize = 256 << 20;
/// Longer than a busy machine keeps a thread waiting.
const STUCK_AFTER: Duration = Duration::from_secs(2);
/// Longer than a script may take. Other replicas wait no longer for an executor that is at one entry, or loads.
const COUNTED_FOR: Duration = Duration::from_secs(30);
/// So many are taken however long they are, unless the node is full: what is dropped has to be sent again.
const ENTRIES_MIN: u64 = 4;
/// Likewise so many bytes, however small the share is.
const BYTES_MIN: usize = 4 << 20;

pub(crate) struct ApplyLag {
    /// This replica's share of its node.
    share_bytes: usize,
    /// The same while the node is full.
    fair_bytes: usize,
    /// The last entry of each batch, and its bytes.
    batches: VecDeque<(LogIndex, usize)>,
    bytes: usize,
    /// Of entries that the disk has not taken yet.
    unwritten_bytes: usize,
    /// What the executor had applied at the last look, and since when it has had more to do than that.
    progress: (LogIndex, Duration),
    /// Of the last entries that were left, until they are asked for again.
    left_bytes: Option<usize>,
    /// Since when this replica has waited for the others, and has had nothing to do.
    idle_since: Option<Duration>,
    /// For what it holds and is about to give back.
    reservation: Reservation,
}

impl ApplyLag {
    pub(crate) fn new(share_bytes: u64, account: &Account) -> Self {
        Self {
            share_bytes: share_bytes as usize,
            fair_bytes: share_bytes as usize,
            batches: VecDeque::new(),
            bytes: 0,
            unwritten_bytes: 0,
            progress: Default::default(),
            left_bytes: None,
            idle_since: None,
            reservation: account.reserve(0),
        }
    }

    /// For a replica whose share counts on others being idle.
    pub(super) fn with_fair_share(self, bytes: u64) -> Self {
        Self { fair_bytes: bytes as usize, ..self }
    }

    pub(super) fn add(&mut self, now: Duration, last: LogIndex, bytes: usize, applied: LogIndex) {
        self.forget(now, applied);
        self.batches.push_back((last, bytes));
        self.bytes += bytes;
        self.idle_since = None;
    }

    /// Tells the other replicas what this one holds. They do not wait for an executor that may never get on.
    pub(super) fn count(&mut self, now: Duration, applied: LogIndex, unwritten_bytes: usize) {
        self.forget(now, applied);
        self.unwritten_bytes = unwritten_bytes;
        let gets_on = now < self.progress.1 + COUNTED_FOR;
        // One slow script must not hold up all shards of its node.
        let is_slow = now >= self.progress.1 + STUCK_AFTER;
        let slow_bytes_max = self.reservation.account().class_allowance() / 4 * 3;
        let bytes = (self.bytes as u64).min(if is_slow { slow_bytes_max } else { u64::MAX });
        self.reservation.resize(unwritten_bytes as u64 + if gets_on { bytes } else { 0 });
    }

    fn is_node_full(&self) -> bool {
        self.reservation.account().is_class_full()
    }

    /// Whether a primary is to wait for its executor: it could keep the node full for as long as clients write.
    pub(super) fn crowd_others_out(&self) -> bool {
        self.bytes > self.fair_bytes && self.is_node_full()
    }

    /// Whether more than a share has to wait. Not for long while the node is just full, or busy shards could starve this one.
    pub(super) fn must_wait(&mut self, now: Duration) -> bool {
        if !self.is_node_full() {
            self.idle_since = None;
            return false;
        }
        let is_overdue = self.batches.is_empty()
            && self.unwritten_bytes == 0
            && now >= *self.idle_since.get_or_insert(now) + STUCK_AFTER;
        let account = self.reservation.account();
        !is_overdue || account.class_reserved() / 5 * 4 > account.class_allowance()
    }

    /// [`Self::are_too_large`], for entries that have come.
    pub(super) fn leave(&mut self, now: Duration, applied: LogIndex, bytes: usize) -> bool {
        let are_left = self.are_too_large(now, applied, bytes);
        if are_left {
            self.left_bytes.get_or_insert(bytes);
        }
        are_left
    }

    /// Once, when entries that were left would be taken. Their leader would wait as long as they could be under way.
    pub(super) fn asks_again(&mut self, now: Duration, applied: LogIndex) -> bool {
        let asks = self.left_bytes.is_some_and(|bytes| !self.are_too_large(now, applied, bytes));
        self.left_bytes.take_if(|_| asks).is_some()
    }

    /// Whether to leave `more_bytes`.
    fn are_too_large(&mut self, now: Duration, applied: LogIndex, more_bytes: usize) -> bool {
        self.forget(now, applied);
        let is_stuck = now >= self.progress.1 + STUCK_AFTER;
        if self.must_wait(now) {
            return self.bytes + self.unwritten_bytes + more_bytes > self.fair_bytes;
        }
        let stuck_bytes_max = STUCK_BYTES_MAX.min(STUCK_SHARES * self.share_bytes);
        self.bytes > BYTES_MIN.max(if is_stuck { stuck_bytes_max } else { self.share_bytes })
            && self.batches.back().is_some_and(|(last, _)| last.0 > applied.0 + ENTRIES_MIN)
    }

    fn forget(&mut self, now: Duration, applied: LogIndex) {
        if applied != self.progress.0 || self.batches.is_empty() {
            self.progress = (applied, now);
        }
        while let Some(&(_, bytes)) = self.batches.front().filter(|(last, _)| *last <= applied) {
            self.bytes -= bytes;
            self.batches.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_memory::pool::{Class, Pool};

    /// Its replicas may hold 64 MiB together.
    fn full_node() -> &'static Pool {
        Pool::for_test(1 << 30, 0)
    }

    /// Entries of a megabyte.
    fn of_entries(count: u64, share_bytes: u64) -> ApplyLag {
        filled(ApplyLag::new(share_bytes, &Account::new(Class::Replication)), count)
    }

    fn filled(mut arrears: ApplyLag, count: u64) -> ApplyLag {
        (1..=count)
            .for_each(|index| arrears.add(Duration::ZERO, LogIndex(index), 1 << 20, LogIndex(0)));
        arrears.count(Duration::ZERO, LogIndex(0), 0);
        arrears
    }

    #[test]
    fn one_slow_executor_does_not_fill_its_node() {
        let of_node = full_node();
        let mut slow = filled(ApplyLag::new(512 << 10, &of_node.account(Class::Replication)), 100);
        assert!(slow.is_node_full());
        slow.count(STUCK_AFTER, LogIndex(0), 0);
        assert!(!slow.is_node_full());
    }

    #[test]
    fn followers_of_a_full_node_keep_to_their_share() {
        let of_node = full_node();
        let with =
            |count| filled(ApplyLag::new(512 << 10, &of_node.account(Class::Replication)), count);
        let is_refused = |count, more| with(count).are_too_large(Duration::ZERO, LogIndex(0), more);
        assert!(!is_refused(4, 7 << 20) && is_refused(5, 1));
        let mut others = [with(40), with(40)];
        assert!(!is_refused(0, 512 << 10) && is_refused(0, 7 << 20) && is_refused(1, 1));
        others[0].count(STUCK_AFTER, LogIndex(0), 0);
        assert!(is_refused(0, 7 << 20), "it is at a slow script");
        others[0].count(2 * COUNTED_FOR, LogIndex(0), 0);
        assert!(!is_refused(4, 7 << 20), "it may never get on");
        others[1].count(STUCK_AFTER, LogIndex(40), 70 << 20);
        assert!(is_refused(0, 7 << 20));
        drop(others);
        assert_eq!(of_node.account(Class::Replication).class_reserved(), 0);
    }

    #[test]
    fn busy_shards_do_not_keep_another_one_waiting_for_long() {
        let of_node = full_node();
        let with =
            |count| filled(ApplyLag::new(512 << 10, &of_node.account(Class::Replication)), count);
        let (busy, mut idle) = (with(70), with(0));
        assert!(busy.crowd_others_out() && !idle.crowd_others_out());
        assert!(idle.leave(Duration::ZERO, LogIndex(0), 1 << 20));
        let asks = [STUCK_AFTER / 2, STUCK_AFTER, STUCK_AFTER]
            .map(|now| idle.asks_again(now, LogIndex(0)));
        assert_eq!(asks, [false, true, false]);
        assert!(!idle.leave(STUCK_AFTER, LogIndex(0), 1 << 20));
        let _more = with(11);
        assert!(idle.must_wait(STUCK_AFTER));
    }

    #[test]
    fn arrears_keep_within_a_small_machine_while_the_executor_gets_on() {
        let mut arrears = of_entries(30, 16 << 20);
        for applied in 0..20 {
            let now = Duration::from_secs(applied);
            assert_eq!(arrears.are_too_large(now, LogIndex(applied), 0), applied < 14, "{applied}");
        }
    }
}
