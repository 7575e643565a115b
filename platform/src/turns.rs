//! Handshakes leave their thread to established connections.
//!
//! Anybody can have one computed, and a hello with thousands of extensions takes 2 ms. A few hundred of those in a runtime's queue
//! would hold heartbeats up for longer than an election waits.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::ready;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// Enough for a dozen ordinary handshakes, so that they also get through on a busy thread.
const AT_A_STRETCH: Duration = Duration::from_millis(5);

thread_local! {
    static TURN: Arc<Semaphore> = Arc::new(Semaphore::new(1));
    /// Since the others last had the thread.
    static SPENT: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Does `work` step by step. After some milliseconds of such steps the runtime sees to everything else first.
pub async fn take<T>(work: impl Future<Output = T>) -> T {
    let next_turn = || TURN.with(Arc::clone).acquire_owned();
    let (mut work, mut waiting) = (pin!(work), pin!(next_turn()));
    poll_fn(|cx| {
        let turn = ready!(waiting.as_mut().poll(cx));
        waiting.set(next_turn());
        let begun = Instant::now();
        let step = work.as_mut().poll(cx);
        let spent = SPENT.take() + begun.elapsed();
        if spent < AT_A_STRETCH {
            SPENT.set(spent);
        } else {
            tokio::spawn(async move {
                tokio::task::yield_now().await;
                drop(turn);
            });
        }
        step
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[tokio::test]
    async fn others_do_not_wait_for_all_handshakes() {
        let done = Arc::new(AtomicUsize::new(0));
        let costly = |done: Arc<AtomicUsize>| async move {
            // A step of its own, as when the rest of a hello comes late.
            tokio::task::yield_now().await;
            let begun = Instant::now();
            while begun.elapsed() < AT_A_STRETCH {}
            done.fetch_add(1, Ordering::Relaxed);
        };
        let flood: Vec<_> =
            (0..20).map(|_| tokio::spawn(take(costly(Arc::clone(&done))))).collect();
        let mut seen = 0;
        while seen < flood.len() {
            tokio::task::yield_now().await;
            let now = done.load(Ordering::Relaxed);
            assert!(now - seen <= 2, "{seen} to {now} at a stretch");
            seen = now;
        }
    }
}
