//! When the ticks of a Raft group fall due.
//!
//! Elections need the ticks of different processes apart. An idle machine needs them together: most of what a wake-up
//! costs is that the processor was asleep. So at rest ticks wait for the next *beat*, which is the same instant in all
//! processes ([`crate::clock::until_next`]), and afterwards they go on where they would have been.

use std::time::{Duration, Instant};

/// Between two beats: as between the sentinels' heartbeats, for which every process wakes anyway.
pub const BEAT: Duration = Duration::from_millis(100);

/// See the module.
#[derive(Debug)]
pub struct Ticks {
    period: Duration,
    next: Instant,
    /// The beat that the next tick waits for.
    resting_until: Option<Instant>,
}

impl Ticks {
    /// One in each `period`, from `first` on.
    pub fn new(first: Instant, period: Duration) -> Self {
        Self { period, next: first, resting_until: None }
    }

    /// When [`Ticks::take`] has the next one.
    pub fn due(&self) -> Instant {
        self.resting_until.unwrap_or(self.next)
    }

    /// How many are due. Those that a pause has swallowed are not: what was sent meanwhile is still to be read.
    pub fn take(&mut self, now: Instant) -> u32 {
        if now < self.due() {
            return 0;
        }
        let Some(beat) = self.resting_until.take() else {
            self.next = now + self.period;
            return 1;
        };
        let waited = (beat - self.next).as_nanos() / self.period.as_nanos();
        self.skip_to(now);
        1 + waited as u32
    }

    /// Has the next tick wait for a beat, of which one is `until_beat` from now.
    pub fn rest(&mut self, now: Instant, until_beat: Duration) {
        let beat = now + until_beat;
        if self.resting_until.is_none() && now < self.next {
            self.resting_until = Some(if beat < self.next { beat + BEAT } else { beat });
        }
    }

    /// Ends the rest, if there is one.
    pub fn rouse(&mut self, now: Instant) {
        if self.resting_until.take().is_some() && self.next <= now {
            self.skip_to(now);
        }
    }

    /// By whole periods: beats, and messages that end a rest, come to all processes at once.
    fn skip_to(&mut self, now: Instant) {
        let begun = (now - self.next).as_nanos() % self.period.as_nanos();
        self.next = now + (self.period - Duration::from_nanos(begun as u64));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn at_rest_as_many_come_on_the_beats_and_afterwards_apart_again() {
        for (period, own) in [(50, 1), (50, 37), (100, 1), (100, 99)] {
            let start = Instant::now();
            let mut ticks = Ticks::new(start + ms(own), ms(period));
            let (mut now, mut count) = (start, 0);
            for beat in 1..=10 {
                ticks.rest(now, BEAT);
                now = start + BEAT * beat;
                assert_eq!((ticks.due(), ticks.take(now - ms(1))), (now, 0));
                count += ticks.take(now);
            }
            assert_eq!((u64::from(count), ticks.due()), (1000 / period, now + ms(own)));
            ticks.rest(now, BEAT);
            ticks.rouse(now + ms(own));
            assert_eq!(ticks.due(), now + ms(own + period));
        }
    }

    #[test]
    fn a_pause_is_not_made_up_for() {
        let start = Instant::now();
        let mut ticks = Ticks::new(start, ms(50));
        assert_eq!((ticks.take(start + ms(5000)), ticks.take(start + ms(5049))), (1, 0));
        ticks.rest(start + ms(5000), BEAT);
        assert_eq!((ticks.take(start + ms(9000)), ticks.take(start + ms(9000))), (2, 0));
    }
}
