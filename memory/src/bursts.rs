//! Gives memory back to the system when a node is quiet after a burst of writes. glibc keeps what the buffers and cached
//! entries of the burst took, which can be more than the data.

use crate::{BURST_BYTES, PERIOD, trim};
use holdfast_platform::beats::Alarm;
use holdfast_platform::usage::Usage;

/// Less in a period is the shards' own records. Only then: the allocator is locked while it is trimmed.
const QUIET_BYTES: u64 = 4096;
/// Every so many looks: whether the process has this much more than twice its data.
const BLOAT_ROUNDS: u64 = 16;
const BLOAT_BYTES: u64 = 64 << 20;

/// Of all replicas together.
#[derive(Clone, Copy, Default)]
pub struct Activity {
    /// Bytes of log, ever.
    pub written: u64,
    /// Reads, ever.
    pub reads: u64,
    /// Bytes of data, now.
    pub used: u64,
}

/// Watches until the process ends.
pub async fn trim_after_bursts(activity: impl Fn() -> Activity) {
    let (mut trimmed_at, mut used_max, mut before) = (0, 0, Activity::default());
    let mut alarm = Alarm::new();
    for round in 1..=u64::MAX {
        alarm.until_next(PERIOD).await;
        let now @ Activity { written, reads, used } = activity();
        // Monitoring reads now and then.
        let is_quiet =
            written.abs_diff(before.written) < QUIET_BYTES && reads.abs_diff(before.reads) < 100;
        used_max = used.max(used_max);
        // As of the last look: what was flushed takes a moment to be freed.
        let freed = used_max - used.max(before.used).min(used_max);
        let was_burst = freed.max(written.abs_diff(trimmed_at)) >= BURST_BYTES;
        // Short commands may need much for a moment.
        let is_bloated = || {
            let resident = Usage::now().resident_bytes;
            resident > 2 * used + BLOAT_BYTES
        };
        if is_quiet && (was_burst || round.is_multiple_of(BLOAT_ROUNDS) && is_bloated()) {
            (trimmed_at, used_max) = (written, used.max(before.used));
            tokio::task::spawn_blocking(trim);
        }
        before = now;
    }
}
