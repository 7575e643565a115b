//! Keeps the shards of a node from making long replies, or other large allocations, all at once.
//!
//! What a request takes is only known afterwards. So an executor reserves what its requests have taken lately, and they
//! wait unexecuted while the pool has no room for that. Shards whose requests take little reserve nothing.

use crate::pool::{Account, Expected};
use crate::transient::{self, Gauge};
use holdfast_platform::clock;
use std::time::Duration;

/// One more executor is admitted after so long if there is memory for it, because the others may be in slow commands, or their links slow.
const PATIENCE: Duration = Duration::from_secs(1);
/// A batch reserves its replies from here on.
const LONG_REPLIES_BYTES: usize = 1 << 20;
/// A peak is expected again for so long.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);

pub struct RequestAdmission {
    /// Of all executors of the node.
    account: Account,
    gauge: Gauge,
    /// The most that a recent request has taken, and when.
    peak: (u64, Duration),
    /// Shared with the consensus loop, which corrects it during a long script.
    reservation: Expected,
    has_reservation: bool,
    waiting_since: Option<Duration>,
}

impl RequestAdmission {
    pub fn new(account: Account, gauge: Gauge, reservation: Expected) -> Self {
        Self {
            account,
            gauge,
            peak: Default::default(),
            reservation,
            has_reservation: false,
            waiting_since: None,
        }
    }

    /// Whether requests may be executed until the next [`Self::release`], on a shard with so much data.
    #[inline]
    pub fn admit(&mut self, data_bytes: u64) -> bool {
        // A long value may be read at any time, however long ago it was written or loaded.
        let bytes = self.peak.0.max(transient::largest_block().min(data_bytes));
        bytes == 0 || self.has_reservation || self.reserve(bytes)
    }

    /// After a request. Returns whether it has taken much.
    #[inline]
    pub fn end_request(&mut self) -> bool {
        let bytes = self.gauge.take();
        if bytes > self.peak.0 / 2 {
            self.peak = (bytes.max(self.peak.0), clock::monotonic());
        }
        bytes > 0
    }

    /// The present batch has made so many bytes of replies. Returns whether it may go on.
    #[inline]
    pub fn hold_replies(&mut self, bytes: usize) -> bool {
        if bytes < LONG_REPLIES_BYTES {
            return true;
        }
        self.reservation.set(Some(self.account.reserve(bytes as u64 + self.peak.0)));
        self.has_reservation = true;
        !self.account.is_overdrawn(0)
    }

    /// The replies have been handed on, and have reservations of their own.
    #[inline]
    pub fn release(&mut self) {
        if std::mem::take(&mut self.has_reservation) {
            self.reservation.set(None);
        }
    }

    fn reserve(&mut self, bytes: u64) -> bool {
        let now = clock::monotonic();
        if now >= self.peak.1 + REMEMBERED_FOR {
            self.peak.0 = 0;
        }
        crate::measure_for(bytes);
        let since = self.waiting_since.unwrap_or(now);
        let reservation = self.account.try_admit(bytes, since, PATIENCE);
        self.has_reservation = reservation.is_some();
        self.waiting_since = reservation.is_none().then_some(since);
        self.reservation.set(reservation);
        self.has_reservation
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pool::{Class, Pool};

    #[test]
    fn shards_with_large_requests_take_turns_and_others_never_wait() {
        let account = Pool::for_test(3200, 1000).account(Class::Replies);
        let [mut first, mut second, mut small] = [150, 150, 0].map(|bytes| RequestAdmission {
            peak: (bytes, clock::monotonic()),
            ..RequestAdmission::new(account.clone(), Gauge::default(), Expected::default())
        });
        assert!(first.admit(0) && !second.admit(0) && small.admit(0) && first.admit(0));
        first.release();
        assert!(second.admit(0) && !first.admit(0));
        // It is in a long script that holds little.
        second.reservation.correct(0);
        assert!(first.admit(0));
    }
}
