//! The shard's time: that of the last applied entry, and on a primary that of the next one.

use holdfast_engine::Engine;
use holdfast_proto::v1;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

#[derive(Default)]
pub(crate) struct Time {
    /// The time of the last entry in the log when the replica was opened; 0: not known.
    opened_at_ms: u64,
    cluster_time_ms: AtomicU64,
    clock_ahead_ms: AtomicI64,
    /// By the consensus thread of a primary: from [`holdfast_platform::clock::monotonic`] to the shard's time, µs.
    time_distance_us: AtomicI64,
}

impl Time {
    pub(crate) fn publish_time(&self, distance_us: i64) {
        self.time_distance_us.store(distance_us, Ordering::Release);
    }

    pub(crate) fn cluster_time_ms(&self) -> u64 {
        self.cluster_time_ms.load(Ordering::Acquire)
    }

    pub(crate) fn clock_ahead_ms(&self) -> i64 {
        self.clock_ahead_ms.load(Ordering::Acquire)
    }

    /// The time that an entry would have now. For primaries; others know that of the last entry.
    pub(crate) fn now_ms(&self) -> u64 {
        match self.time_distance_us.load(Ordering::Acquire) {
            0 => self.cluster_time_ms(),
            distance_us => {
                (holdfast_platform::clock::monotonic().as_micros() as i64 + distance_us) as u64
                    / 1000
            }
        }
    }

    /// What the clock shows at [`Self::now_ms`].
    pub(crate) fn unix_ms(&self) -> u64 {
        self.now_ms().saturating_add_signed(self.clock_ahead_ms())
    }

    pub(super) fn new(opened_at_ms: u64) -> Self {
        Self { opened_at_ms, ..Self::default() }
    }

    pub(super) fn publish_applied(&self, engine: &Engine) {
        self.cluster_time_ms.store(engine.time_ms(), Ordering::Release);
        self.clock_ahead_ms.store(engine.clock_ahead_ms(), Ordering::Release);
    }

    pub(super) fn describe(&self, status: &mut v1::ReplicaStatus) {
        status.shard_time_ms = self.opened_at_ms.max(self.cluster_time_ms());
        status.last_entry_ms = status.shard_time_ms.saturating_add_signed(self.clock_ahead_ms());
    }
}
