//! Scripts and transactions that a small node applies late are applied one by one, whatever their shards.
//!
//! Each may take hundreds of megabytes for a moment, which nothing counts. A node that has borne them as they came, one after the other, would not
//! when its shards replay them all at once; and it would replay them at each start.

use super::Executor;
use crate::allocator::growth_bytes_max;
use crate::lock::lock;
use holdfast_engine::{may_run_script, replay};
use holdfast_platform::clock;
use holdfast_proto::bugs::{self, Bug};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

/// A node that has so much left for each shard lets them go on side by side.
const AMPLE_BYTES: u64 = 512 << 20;
/// A follower that keeps up does not wait: it may have to lead at any moment.
const LATE_MS: u64 = 500;
/// A script that never ends must not hold up the other shards for as long as that takes to find out.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The memory is the process's, so this is too.
static TURNSTILE: Turnstile = Turnstile::new();

struct Turnstile {
    /// When the one that is inside went in.
    taken_at: Mutex<Option<Duration>>,
    left: Condvar,
}

/// Others wait until this is dropped, or has been held for too long.
pub(super) struct Pass<'a> {
    turnstile: &'a Turnstile,
    taken_at: Duration,
}

impl Turnstile {
    const fn new() -> Self {
        Self { taken_at: Mutex::new(None), left: Condvar::new() }
    }

    fn enter(&self, held_max: Duration) -> Pass<'_> {
        let mut taken_at = lock(&self.taken_at);
        while let Some(wait) =
            taken_at.and_then(|at| (at + held_max).checked_sub(clock::monotonic()))
        {
            let waited = self.left.wait_timeout(taken_at, wait);
            taken_at = waited.unwrap_or_else(std::sync::PoisonError::into_inner).0;
        }
        Pass { turnstile: self, taken_at: *taken_at.insert(clock::monotonic()) }
    }
}

impl Drop for Pass<'_> {
    fn drop(&mut self) {
        lock(&self.turnstile.taken_at).take_if(|at| *at == self.taken_at);
        self.turnstile.left.notify_all();
    }
}

impl Executor {
    /// Before an entry that another primary has written.
    pub(super) fn wait_for_other_shards(&self, entry: &[u8]) -> Option<Pass<'static>> {
        let shards = self.memory.shards();
        if shards == 1 || growth_bytes_max() / shards >= AMPLE_BYTES || !self.effort.is_in_turn() {
            return None;
        }
        let (batch, records) = replay::records(0, entry).ok()?;
        let moment_ms = batch.time_ms.saturating_add_signed(self.engine.clock_ahead_ms());
        let waits = clock::wall_ms().abs_diff(moment_ms) >= LATE_MS
            && records.flatten().any(|record| may_run_script(record.header.op, record.body))
            && !bugs::active(Bug::RepliesBeyondNode);
        waits.then(|| TURNSTILE.enter(WAIT_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[test]
    fn one_is_inside_at_a_time() {
        let (turnstile, is_inside) = (Turnstile::new(), AtomicBool::new(false));
        let pass_often = || {
            for _ in 0..1000 {
                let _pass = turnstile.enter(Duration::from_secs(600));
                assert!(!is_inside.swap(true, Ordering::SeqCst));
                std::thread::yield_now();
                is_inside.store(false, Ordering::SeqCst);
            }
        };
        std::thread::scope(|scope| [(); 3].map(|()| scope.spawn(pass_often)).len());
    }

    #[test]
    fn who_stays_too_long_is_passed_and_frees_nobody_elses_place() {
        let turnstile = Turnstile::new();
        let first = turnstile.enter(Duration::ZERO);
        let _second = turnstile.enter(Duration::from_millis(2));
        drop(first);
        assert!(lock(&turnstile.taken_at).is_some());
    }
}
