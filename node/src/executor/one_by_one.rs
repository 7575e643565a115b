//! Scripts and transactions that a small node replays are applied one by one, whatever their shards.
//!
//! Each may take hundreds of megabytes for a moment, which nothing counts. A node that has borne them as they came, one after the other, would not
//! when its shards replay them all at once; and it would replay them at each start.

use super::Executor;
use crate::allocator::growth_bytes_max;
use crate::lock::lock;
use holdfast_engine::{may_run_script, replay};
use holdfast_platform::clock;
use holdfast_proto::bugs::{self, Bug};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

/// A node that has so much left for each shard lets them go on side by side.
const AMPLE_BYTES: u64 = 512 << 20;
/// A follower that keeps up does not wait: it may have to lead at any moment.
const LATE_MS: u64 = 500;
/// Nor does one that has been open for so long: under a load that takes several processors it would never catch up.
const REPLAY_MAX: Duration = Duration::from_secs(300);
/// A script that never ends must not hold up the other shards for as long as that takes to find out.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The memory is the process's, so this is too.
static TURNSTILE: Turnstile = Turnstile::new();

struct Turnstile {
    tickets: Mutex<Tickets>,
    moved: Condvar,
}

/// Each has its turn: one that replays many short transactions would be back before the others have woken.
struct Tickets {
    next: u64,
    /// The one whose turn it is, and since when.
    served: (u64, Duration),
}

/// Others wait until this is dropped, or has been held for too long.
pub(super) struct Pass<'a> {
    turnstile: &'a Turnstile,
    ticket: u64,
}

impl Turnstile {
    const fn new() -> Self {
        let tickets = Mutex::new(Tickets { next: 0, served: (0, Duration::ZERO) });
        Self { tickets, moved: Condvar::new() }
    }

    fn enter(&self, held_max: Duration) -> Pass<'_> {
        let mut tickets = lock(&self.tickets);
        let ticket = tickets.next;
        tickets.next += 1;
        while tickets.served.0 < ticket {
            match (tickets.served.1 + held_max).checked_sub(clock::monotonic()) {
                Some(wait) => {
                    let waited = self.moved.wait_timeout(tickets, wait);
                    tickets = waited.unwrap_or_else(PoisonError::into_inner).0;
                }
                None => self.serve_next(&mut tickets),
            }
        }
        tickets.served.1 = clock::monotonic();
        Pass { turnstile: self, ticket }
    }

    fn serve_next(&self, tickets: &mut Tickets) {
        tickets.served = (tickets.served.0 + 1, clock::monotonic());
        self.moved.notify_all();
    }
}

impl Drop for Pass<'_> {
    fn drop(&mut self) {
        let mut tickets = lock(&self.turnstile.tickets);
        if tickets.served.0 == self.ticket {
            self.turnstile.serve_next(&mut tickets);
        }
    }
}

impl Executor {
    /// Before an entry that another primary has written.
    pub(super) fn wait_for_other_shards(&self, entry: &[u8]) -> Option<Pass<'static>> {
        let shards = self.memory.shards();
        if shards == 1 || growth_bytes_max() / shards >= AMPLE_BYTES || !self.effort.is_in_turn() {
            return None;
        }
        if clock::since(self.opened) >= REPLAY_MAX {
            return None;
        }
        let (batch, records) = replay::records(0, entry).ok()?;
        let moment_ms = batch.time_ms.saturating_add_signed(self.engine.clock_ahead_ms());
        let waits = (self.node.clock.unix_us() / 1000).abs_diff(moment_ms) >= LATE_MS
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
        assert_eq!(lock(&turnstile.tickets).served.0, 1);
    }
}
