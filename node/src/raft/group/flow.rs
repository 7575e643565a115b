//! How far a replica goes ahead of its followers, its disk and its executor.

use super::{Group, Shell};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Entries proposed and not yet committed; beyond that writes gather into larger entries. One
/// entry on its way and one being written keep log, network and executor busy; more only make
/// entries smaller and every write dearer.
const IN_FLIGHT_MAX: usize = 2;
/// The same when each entry waits for a sync: a second one would only wait for the first one's.
const IN_FLIGHT_MAX_SYNCED: usize = 1;
/// When each entry waits for a sync, writes gather after a commit for half the time of a sync, but
/// no longer than this, or until most of the writers of the last entry have come again (compare
/// PostgreSQL's `commit_delay`). Otherwise the first writer to be answered would have a sync for
/// itself and all the others would wait for it.
const GATHER_MAX: Duration = Duration::from_micros(500);

/// Entries committed and not yet applied; beyond that nothing is proposed, so that a slow command
/// does not pile up entries in memory (at most this many of about 1 MiB).
const APPLY_LAG_MAX: u64 = 128;

impl Group {
    pub(super) fn may_propose(&mut self, now: Duration) -> bool {
        let max = if self.synced { IN_FLIGHT_MAX_SYNCED } else { IN_FLIGHT_MAX };
        self.serves && self.in_flight.len() < max && !self.executor_lags() && !self.gathers(now)
    }

    /// See [`GATHER_MAX`].
    pub(super) fn begin_gathering(&mut self, now: Duration, shell: &Shell) {
        let sync = Duration::from_micros(shell.node.log.stats().last_write_us());
        self.gather_until = Some(now + (sync / 2).min(GATHER_MAX));
    }

    pub(super) fn pace_replay(&mut self, now: Duration) {
        self.count_arrears(now);
        self.replica.hold_replay(self.apply_lag.must_wait(now));
    }

    pub(super) fn count_arrears(&mut self, now: Duration) {
        self.apply_lag.count(
            now,
            self.shared.progress.applied_index(),
            self.replica.unwritten_bytes(),
        );
    }

    fn gathers(&mut self, now: Duration) -> bool {
        let enough = self.pending.count() >= self.last_count - self.last_count / 4;
        if enough || self.gather_until.is_some_and(|until| now >= until) {
            self.gather_until = None;
        }
        self.gather_until.is_some()
    }

    /// If so, the executor wakes this thread when it has applied more.
    fn executor_lags(&self) -> bool {
        let shared = &self.shared;
        // Entries would go by the memory that was left before the repacking. The next tick looks again.
        if shared.progress.loads.load(Ordering::Relaxed) {
            return true;
        }
        let lag_max = if self.apply_lag.crowd_others_out() { 0 } else { APPLY_LAG_MAX };
        let lags =
            || self.given_to_executor.0.saturating_sub(shared.progress.applied_index().0) > lag_max;
        if !lags() {
            return false;
        }
        shared.progress.wake_when_applied.store(true, Ordering::SeqCst);
        // It may have applied everything just before it could see the wish.
        lags()
    }
}
