//! What most of the cluster's clocks show.
//!
//! Processes hear each other's clocks with the heartbeats. A clock is kept as its distance from this
//! process's monotonic clock, which nobody sets: when some clock is set, here or elsewhere, that shows with the
//! next heartbeats and moves nothing before.

use std::collections::BTreeMap;
use std::time::Duration;

/// Clocks that differ by no more agree.
pub const TOLERANCE: Duration = Duration::from_millis(500);
/// A clock that was not heard for this long has no voice.
const AGE_MAX: Duration = Duration::from_secs(5);
/// A message on its way makes a clock look slow, so the greatest distance of one or two such spans
/// counts.
const SPAN: Duration = Duration::from_secs(1);

/// The clocks of others. `K` names them.
#[derive(Clone, Debug)]
pub struct Clocks<K> {
    heard: BTreeMap<K, Heard>,
}

/// Distances are in µs, from the monotonic clock to what is shown.
#[derive(Clone, Copy, Debug)]
struct Heard {
    last: Duration,
    span_began: Duration,
    greatest: i64,
    /// Of the span before.
    former: i64,
}

impl<K: Ord> Clocks<K> {
    /// A clock showed `unix_us` when the message that has just arrived was sent.
    pub fn hear(&mut self, now: Duration, whose: K, unix_us: u64) {
        let distance = distance(now, unix_us);
        let fresh = Heard { last: now, span_began: now, greatest: distance, former: distance };
        let heard = self.heard.entry(whose).or_insert(fresh);
        if now.saturating_sub(heard.last) > AGE_MAX {
            *heard = fresh;
        }
        heard.last = now;
        if now >= heard.span_began + SPAN {
            heard.former = heard.greatest;
            (heard.span_began, heard.greatest) = (now, distance);
        }
        heard.greatest = heard.greatest.max(distance);
    }

    /// From the monotonic clock to what most of the clocks show, in µs; `own` is this machine's, if
    /// it has a voice. `None` if no majority agrees.
    pub fn majority(&self, now: Duration, own: Option<u64>) -> Option<i64> {
        let heard = self.distances(now).map(|(_, distance)| distance);
        let own = own.map(|unix_us| distance(now, unix_us));
        let mut all: Vec<i64> = heard.chain(own).collect();
        all.sort_unstable();
        let middle = *all.get(all.len().checked_sub(1)? / 2)?;
        let count = all.iter().filter(|distance| agree(**distance, middle)).count();
        (2 * count > all.len()).then_some(middle)
    }

    /// From the monotonic clock to each that has a voice, µs.
    pub fn distances(&self, now: Duration) -> impl Iterator<Item = (&K, i64)> {
        let heard = self.heard.iter().filter(move |(_, it)| now.saturating_sub(it.last) <= AGE_MAX);
        heard.map(|(whose, heard)| (whose, heard.greatest.max(heard.former)))
    }
}

/// Whether clocks at these distances agree.
pub fn agree(one: i64, other: i64) -> bool {
    one.abs_diff(other) <= TOLERANCE.as_micros() as u64
}

impl<K> Default for Clocks<K> {
    fn default() -> Self {
        Self { heard: BTreeMap::new() }
    }
}

/// From the monotonic clock to a reading, µs.
pub fn distance(now: Duration, unix_us: u64) -> i64 {
    unix_us as i64 - now.as_micros() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIX: u64 = 1_700_000_000_000_000;
    const DAY: u64 = 86_400_000_000;

    fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// What the majority shows at `now`.
    fn shown(clocks: &Clocks<u32>, now: Duration, own: u64) -> Option<u64> {
        clocks.majority(now, Some(own)).map(|us| (us + now.as_micros() as i64) as u64)
    }

    #[test]
    fn one_wrong_clock_is_outvoted_wherever_it_is() {
        let mut clocks = Clocks::default();
        clocks.hear(s(1), 1, UNIX);
        clocks.hear(s(1), 2, UNIX + 3);
        assert_eq!(shown(&clocks, s(1), UNIX + DAY), Some(UNIX + 3), "our own");
        clocks.hear(s(1), 3, UNIX + DAY);
        assert_eq!(shown(&clocks, s(1), UNIX), Some(UNIX), "another");
    }

    #[test]
    fn without_a_majority_nobody_is_believed() {
        let mut clocks = Clocks::default();
        assert_eq!(clocks.majority(s(1), None), None);
        assert_eq!(shown(&clocks, s(1), UNIX), Some(UNIX), "alone");
        clocks.hear(s(1), 1, UNIX + DAY);
        assert_eq!(shown(&clocks, s(1), UNIX), None);
    }

    #[test]
    fn delays_do_not_make_a_clock_slow() {
        let mut clocks = Clocks::default();
        for beat in 0..50 {
            let now = s(1) + Duration::from_millis(100 * beat);
            let delay = if beat % 10 == 3 { 5 } else { 90_000 };
            clocks.hear(now, 1, UNIX + now.as_micros() as u64 - delay);
        }
        assert_eq!(clocks.majority(s(6), None), Some(UNIX as i64 - 5));
    }

    #[test]
    fn a_clock_that_is_set_back_is_believed_soon_and_a_silent_one_not_for_long() {
        let mut clocks = Clocks::default();
        clocks.hear(s(1), 1, UNIX + DAY);
        for beat in 0..3 {
            clocks.hear(s(2 + beat), 1, UNIX + (2 + beat) * 1_000_000);
        }
        assert_eq!(clocks.majority(s(4), None), Some(UNIX as i64));
        assert_eq!(clocks.majority(s(10), None), None);
    }
}
