//! What the core is told about time. Clients reckon moments from `TIME`, and the shards take those by most of the cluster's clocks:
//! so this machine's counts only while it agrees with them.

use crate::core::Now;
use holdfast_platform::clock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

/// An answer that took longer tells little of the time, and a smaller difference may come from that.
const PRECISION: Duration = Duration::from_millis(250);

/// From the monotonic clock to the cluster's, µs; 0: this machine's clock will do.
static DISTANCE: AtomicI64 = AtomicI64::new(0);

pub(crate) fn now() -> Now {
    let monotonic = clock::monotonic();
    let unix_us = match DISTANCE.load(Ordering::Relaxed) {
        0 => clock::wall_us(),
        distance => (monotonic.as_micros() as i64 + distance) as u64,
    };
    Now { monotonic, unix_us }
}

/// The sentinels, `asked` then, say that most clocks show `time_us`; 0: they do not know.
pub(crate) fn hear(asked: Duration, time_us: u64) {
    let own = Now { monotonic: clock::monotonic(), unix_us: clock::wall_us() };
    if let Some(distance) = distance(asked, own, time_us, DISTANCE.load(Ordering::Relaxed)) {
        DISTANCE.store(distance, Ordering::Relaxed);
    }
}

/// What [`DISTANCE`] is to be instead of `present`.
fn distance(asked: Duration, own: Now, time_us: u64, present: i64) -> Option<i64> {
    let precision_us = PRECISION.as_micros() as u64;
    if time_us == 0 || own.monotonic > asked + PRECISION {
        return None;
    }
    if own.unix_us.abs_diff(time_us) <= if present == 0 { 2 * precision_us } else { precision_us } {
        return Some(0);
    }
    let distance = time_us as i64 - own.monotonic.as_micros() as i64;
    // Time does not go to and fro with the length of each answer's way.
    (distance.abs_diff(present) > precision_us).then_some(distance)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_disagrees_with_most_is_not_believed() {
        const UNIX: u64 = 1_800_000_000_000_000;
        const RIGHT: i64 = UNIX as i64 - 1_000_000;
        let heard = |asked_ms, own_us, present| {
            let own = Now { monotonic: Duration::from_secs(1), unix_us: own_us };
            distance(Duration::from_millis(asked_ms), own, UNIX, present)
        };
        assert_eq!(heard(999, UNIX - 3_600_000_000, 0), Some(RIGHT));
        assert_eq!(heard(999, UNIX - 3_600_000_000, RIGHT + 900), None);
        assert_eq!(heard(0, UNIX + 900_000, 0), None, "the answer has waited");
        assert_eq!(heard(999, UNIX + 900, RIGHT), Some(0), "it was set right");
    }
}
