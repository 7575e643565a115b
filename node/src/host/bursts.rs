//! Gives memory back to the system when a node is quiet after a burst of writes. glibc keeps what the buffers and cached
//! entries of the burst took, which can be more than the data.

use crate::memory::{BURST_BYTES, PERIOD, trim};
use crate::shared::NodeShared;
use holdfast_platform::beats::Alarm;
use holdfast_platform::usage::Usage;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Less in a period is the shards' own records. Only then: the allocator is locked while it is trimmed.
const QUIET_BYTES: u64 = 4096;
/// Every so many looks: whether the process has this much more than twice its data.
const BLOAT_ROUNDS: u64 = 16;
const BLOAT_BYTES: u64 = 64 << 20;

/// Watches until the process ends.
pub(crate) async fn run(node: Arc<NodeShared>) {
    let (mut trimmed_at, mut used_max, mut before) = (0, 0, (0, 0, 0));
    let mut alarm = Alarm::new();
    for round in 1..=u64::MAX {
        alarm.until_next(PERIOD).await;
        let (mut written, mut reads, mut used) = (0, 0, 0);
        for handle in node.shards.all() {
            written += handle.shared.counters.log_bytes.load(Ordering::Relaxed);
            used += handle.shared.data.used_bytes();
            reads += handle.shared.counters.reads.load(Ordering::Relaxed);
        }
        // Monitoring reads now and then.
        let is_quiet = written.abs_diff(before.0) < QUIET_BYTES && reads.abs_diff(before.1) < 100;
        used_max = used.max(used_max);
        // As of the last look: what was flushed takes a moment to be freed.
        let freed = used_max - used.max(before.2).min(used_max);
        let was_burst = freed.max(written.abs_diff(trimmed_at)) >= BURST_BYTES;
        // Short commands may need much for a moment.
        let is_bloated = || {
            let resident = Usage::now().resident_bytes;
            resident > 2 * used + BLOAT_BYTES
        };
        if is_quiet && (was_burst || round.is_multiple_of(BLOAT_ROUNDS) && is_bloated()) {
            (trimmed_at, used_max) = (written, used.max(before.2));
            tokio::task::spawn_blocking(trim);
        }
        before = (written, reads, used);
    }
}
