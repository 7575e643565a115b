//! What the core is told about time. Clients reckon moments from `TIME`, and the shards take those by most of the cluster's clocks:
//! so this machine's counts only while it agrees with them.

use crate::core::Now;
use holdfast_platform::clock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

/// An answer that took longer tells little of the time, and a smaller difference may come from that.
const PRECISION: Duration = Duration::from_millis(250);

/// From the monotonic clock to the cluster's, µs; 0: nobody has said anything yet.
static DISTANCE: AtomicI64 = AtomicI64::new(0);

pub(crate) fn now() -> Now {
    let own = Now { monotonic: clock::monotonic(), unix_us: clock::wall_us() };
    corrected(own, DISTANCE.load(Ordering::Relaxed))
}

/// The sentinels, `asked` then, say that most clocks show `time_us`; 0: they do not know.
pub(crate) fn hear(asked: Duration, time_us: u64) {
    let present = DISTANCE.load(Ordering::Relaxed);
    if let Some(distance) = distance(asked, clock::monotonic(), time_us, present) {
        DISTANCE.store(distance, Ordering::Relaxed);
    }
}

fn corrected(own: Now, distance: i64) -> Now {
    let agreed_us = (own.monotonic.as_micros() as i64 + distance) as u64;
    let is_near = own.unix_us.abs_diff(agreed_us) <= 2 * PRECISION.as_micros() as u64;
    if distance == 0 || is_near { own } else { Now { unix_us: agreed_us, ..own } }
}

/// What [`DISTANCE`] is to be instead of `present`.
fn distance(asked: Duration, now: Duration, time_us: u64, present: i64) -> Option<i64> {
    let distance = time_us as i64 - now.as_micros() as i64;
    // Time does not go to and fro with the length of each answer's way.
    let differs = distance.abs_diff(present) > PRECISION.as_micros() as u64;
    (time_us != 0 && now <= asked + PRECISION && differs).then_some(distance)
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIX: u64 = 1_800_000_000_000_000;
    const SECOND: Duration = Duration::from_secs(1);
    const RIGHT: i64 = UNIX as i64 - 1_000_000;

    #[test]
    fn a_clock_that_disagrees_with_most_is_not_believed() {
        let shown =
            |unix_us, distance| corrected(Now { monotonic: SECOND, unix_us }, distance).unix_us;
        assert_eq!(shown(UNIX - 3_600_000_000, RIGHT), UNIX);
        assert_eq!(shown(UNIX + 900, RIGHT), UNIX + 900);
        assert_eq!(shown(7, 0), 7, "all there is");
    }

    #[test]
    fn only_a_quick_answer_that_tells_something_new_counts() {
        let heard =
            |asked_ms, present| distance(Duration::from_millis(asked_ms), SECOND, UNIX, present);
        assert_eq!(
            [heard(999, 0), heard(0, 0), heard(999, RIGHT + 900)],
            [Some(RIGHT), None, None]
        );
    }
}
