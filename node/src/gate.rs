//! Bounds how many of a node's shards do at once what takes each of them megabytes. The orders for all shards come together.

use crate::lock::lock;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

/// When nobody has got in for so long, those inside may hang: at one object of a store, say.
const STALLED_AFTER: Duration = Duration::from_secs(10);
/// Threads sleep and look again: the semaphore wakes only tasks, and these waits are rare and long.
const POLL: Duration = Duration::from_millis(10);

pub(crate) struct Gate {
    places: Semaphore,
    /// When one was taken last.
    entered: Mutex<Instant>,
    /// One more, while those are stalled.
    spare: Semaphore,
    stalled_after: Duration,
}

impl Gate {
    /// Those inside take about an eighth of the node's memory; one gets in whatever it takes.
    pub(crate) fn new(memory_bytes: u64, bytes_each: u64) -> Self {
        Self {
            places: Semaphore::new((memory_bytes / 8 / bytes_each).clamp(1, 1024) as usize),
            entered: Mutex::new(Instant::now()),
            spare: Semaphore::new(1),
            stalled_after: STALLED_AFTER,
        }
    }

    /// In the order of their coming.
    pub(crate) async fn enter(&self) -> SemaphorePermit<'_> {
        tokio::select! {
            biased;
            place = self.places.acquire() => {
                *lock(&self.entered) = Instant::now();
                place.expect("nobody closes it")
            }
            spare = self.spare_place() => spare,
        }
    }

    /// For a thread that may block, and needs no runtime. In no order.
    pub(crate) fn enter_blocking(&self) -> SemaphorePermit<'_> {
        loop {
            if let Ok(place) = self.places.try_acquire() {
                *lock(&self.entered) = Instant::now();
                return place;
            }
            let is_stalled = lock(&self.entered).elapsed() >= self.stalled_after;
            if let Some(Ok(spare)) = is_stalled.then(|| self.spare.try_acquire()) {
                return spare;
            }
            std::thread::sleep(POLL);
        }
    }

    /// The same for work that takes no memory while it hangs: whenever nobody has got in for `patience` there is one place more.
    pub(crate) fn enter_or_widen(&self, patience: Duration) -> SemaphorePermit<'_> {
        loop {
            let mut entered = lock(&self.entered);
            if self.places.available_permits() == 0 && entered.elapsed() >= patience {
                self.places.add_permits(1);
            }
            if let Ok(place) = self.places.try_acquire() {
                *entered = Instant::now();
                return place;
            }
            drop(entered);
            std::thread::sleep(POLL);
        }
    }

    async fn spare_place(&self) -> SemaphorePermit<'_> {
        let place = self.spare.acquire().await.expect("nobody closes it");
        loop {
            let stalled_at = *lock(&self.entered) + self.stalled_after;
            if Instant::now() >= stalled_at {
                return place;
            }
            tokio::time::sleep_until(stalled_at).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::timeout;

    #[tokio::test]
    async fn a_small_node_lets_one_in_at_a_time() {
        for (mib, has_second) in [(256, false), (512, false), (1024, true)] {
            let gate =
                Gate { stalled_after: 100 * STALLED_AFTER, ..Gate::new(mib << 20, 48 << 20) };
            let _first = gate.enter().await;
            assert_eq!(timeout(Duration::ZERO, gate.enter()).await.is_ok(), has_second);
        }
    }

    #[test]
    fn a_thread_passes_one_that_hangs_when_it_has_waited() {
        let gate = Gate { stalled_after: 3 * POLL, ..Gate::new(0, 1) };
        let begun = Instant::now();
        let _both = [gate.enter_blocking(), gate.enter_blocking()];
        assert!(begun.elapsed() >= gate.stalled_after);
        let _more = [(); 3].map(|()| gate.enter_or_widen(POLL));
    }

    #[tokio::test]
    async fn the_others_pass_one_that_hangs_one_by_one() {
        let gate = Gate { stalled_after: Duration::from_millis(10), ..Gate::new(0, 1) };
        let _hangs = gate.enter().await;
        for _ in 0..3 {
            let _inside = timeout(STALLED_AFTER, gate.enter()).await.unwrap();
            assert!(timeout(3 * gate.stalled_after, gate.enter()).await.is_err());
        }
    }
}
