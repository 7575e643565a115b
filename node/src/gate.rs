//! Bounds how many of a node's shards do at once what takes each of them megabytes. The orders for all shards come together.

use tokio::sync::{Semaphore, SemaphorePermit};

pub(crate) struct Gate(Semaphore);

impl Gate {
    /// Those inside take about an eighth of the node's memory; one gets in whatever it takes.
    pub(crate) fn new(memory_bytes: u64, bytes_each: u64) -> Self {
        Self(Semaphore::new((memory_bytes / 8 / bytes_each).clamp(1, 1024) as usize))
    }

    /// In the order of their coming.
    pub(crate) async fn enter(&self) -> SemaphorePermit<'_> {
        self.0.acquire().await.expect("nobody closes it")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test]
    async fn a_small_node_lets_one_in_at_a_time() {
        for (mib, has_second) in [(256, false), (512, false), (1024, true)] {
            let gate = Gate::new(mib << 20, 48 << 20);
            let _first = gate.enter().await;
            assert_eq!(
                tokio::time::timeout(Duration::ZERO, gate.enter()).await.is_ok(),
                has_second
            );
        }
    }
}
