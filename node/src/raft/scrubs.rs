//! When a replica's checkpoint is read back. Only while the replica runs can a damaged one be made anew from memory.

use std::time::Duration;

const PERIOD: Duration = Duration::from_secs(24 * 3600);
/// A group that has no leader for so long may be founded anew from this replica's files, which costs the others theirs.
const OUTAGE: Duration = Duration::from_secs(3);

pub(super) struct Scrubs {
    regular: Duration,
    in_outage: Option<Duration>,
    is_led: bool,
}

impl Scrubs {
    /// Of a replica that has just loaded its checkpoint. `seed` keeps those of a node apart.
    pub(super) fn new(now: Duration, seed: u64) -> Self {
        let earlier = Duration::from_secs(seed % (PERIOD / 2).as_secs());
        Self { regular: now + PERIOD - earlier, in_outage: None, is_led: false }
    }

    /// Whether the replica knows of a leader.
    pub(super) fn follow(&mut self, now: Duration, is_led: bool) {
        if std::mem::replace(&mut self.is_led, is_led) != is_led {
            self.in_outage = (!is_led).then_some(now + OUTAGE);
        }
    }

    pub(super) fn is_due(&mut self, now: Duration) -> bool {
        let is_regular = now >= self.regular;
        if is_regular {
            self.regular = now + PERIOD;
        }
        self.in_outage.take_if(|at| now >= *at).is_some() || is_regular
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn once_a_day_and_once_in_an_outage() {
        let mut scrubs = Scrubs::new(Duration::ZERO, 400);
        let due = (0..200_000).filter(|second| {
            let now = Duration::from_secs(*second);
            scrubs.follow(now, !matches!(second, 0..10 | 20..22 | 100..200));
            scrubs.is_due(now)
        });
        assert_eq!(due.collect::<Vec<_>>(), [103, 86_000, 172_400]);
    }
}
