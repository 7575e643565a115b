//! The time of a shard, as its primary makes it.
//!
//! *Time* is what entries carry and what times to live, time-outs and idle times are counted in. It goes on
//! steadily and never back. The *clock*, what people read and name moments by, is ahead of it by an amount
//! that is part of the replicated state, 0 as long as no clock was wrong.
//!
//! Time follows the clock by small corrections. When the clock is set (those of most of the cluster's
//! machines were wrong, or are now), time goes on as if nothing had happened, and a record changes the
//! difference instead. So whoever holds a lock for ten seconds holds it for ten seconds.

use crate::shared::cluster_clock::CAUSE_AHEAD_MAX_MS;
use holdfast_proto::ids::Term;
use std::time::Duration;

/// A difference beyond this is no correction: the clock was set.
const CORRECTION_MAX: i64 = 2_000_000;

/// In µs, except for stamps and the clock's lead, which are in ms.
#[derive(Debug, Default)]
pub(crate) struct ShardClock {
    time: u64,
    /// When it was that time, by the monotonic clock.
    at: Duration,
    last_stamp: u64,
    /// From the monotonic clock to the time that primaries have told, this one included, and when that was heard.
    told: Option<(i64, Duration)>,
    told_in: Term,
}

impl ShardClock {
    /// This replica is the primary now. `applied_ms`: the time of the last entry; `unix_us`: the
    /// clock; `ahead_ms`: its recorded lead.
    ///
    /// When the clock is set, its node and the log learn that at different moments, which are far apart while no sentinel is
    /// heard. The difference is no time that has passed: the clock is believed only as far as the last primary's time has gone on.
    pub(crate) fn begin(&mut self, now: Duration, unix_us: u64, ahead_ms: i64, applied_ms: u64) {
        self.last_stamp = self.last_stamp.max(applied_ms);
        let shown = shown(unix_us, ahead_ms);
        let steady = self.told.take().and_then(|(distance, at)| {
            let steady = now.as_micros() as i64 + distance;
            let has_leapt =
                shown as i64 > steady + CORRECTION_MAX + drift_us(now.saturating_sub(at));
            (has_leapt).then_some(steady as u64)
        });
        self.time = steady.unwrap_or(shown).max(self.last_stamp * 1000);
        self.note(now, self.time);
        self.at = now;
    }

    /// The primary of this term has told its [`Self::time_us`].
    pub(crate) fn hear(&mut self, now: Duration, term: Term, time_us: u64) {
        // It may have begun behind the former one.
        if std::mem::replace(&mut self.told_in, term) != term {
            self.told = None;
        }
        self.note(now, time_us);
    }

    /// A message may have waited, so the latest time counts; but monotonic clocks differ in pace.
    fn note(&mut self, now: Duration, time_us: u64) {
        let former = self.told.map_or(i64::MIN, |(distance, at)| {
            distance - drift_us(now.saturating_sub(at)).min(CORRECTION_MAX / 20)
        });
        self.told = Some((former.max(time_us as i64 - now.as_micros() as i64), now));
    }

    /// Follows the clock. `Some`: it was set, and the lead to be recorded is this.
    pub(crate) fn follow(&mut self, now: Duration, unix_us: u64, ahead_ms: i64) -> Option<i64> {
        let passed = now.saturating_sub(self.at).as_micros() as u64;
        let steady = self.time + passed;
        let shown = shown(unix_us, ahead_ms);
        let behind = shown as i64 - steady as i64;
        // Monotonic clocks are not exact either.
        let was_set = behind.abs() > CORRECTION_MAX + (passed / 10) as i64;
        // A correction must not add to what an entry is ahead for the sake of a cause.
        let least = steady.min(self.last_stamp.saturating_sub(CAUSE_AHEAD_MAX_MS) * 1000);
        self.time = match behind {
            _ if was_set => steady,
            0.. => shown,
            // At half the pace until the clock has caught up: nothing that waits stands still.
            _ => shown.max(self.time + passed / 2).max(least),
        };
        self.at = now;
        self.note(now, self.time);
        was_set.then(|| (unix_us as i64 - steady as i64) / 1000)
    }

    /// The time of an entry: that of the last one, or later. Entries of one millisecond share its time;
    /// their order is the index's business. (With at least a millisecond between them a shard's time
    /// ran ahead as soon as it had more than a thousand entries per second, and keys expired early.)
    pub(crate) fn stamp(&mut self, now: Duration) -> u64 {
        self.last_stamp = self.time_ms(now).max(self.last_stamp);
        self.last_stamp
    }

    /// No entry from now on is earlier than `cause_ms`, a time of another shard's entry, so that no moment of
    /// a restore has an effect without its cause.
    pub(crate) fn not_before(&mut self, now: Duration, cause_ms: u64) {
        if cause_ms <= self.time_ms(now) + CAUSE_AHEAD_MAX_MS {
            self.last_stamp = self.last_stamp.max(cause_ms);
        }
    }

    fn time_ms(&self, now: Duration) -> u64 {
        self.time_us(now) / 1000
    }

    pub(crate) fn time_us(&self, now: Duration) -> u64 {
        (now.as_micros() as i64 + self.distance()) as u64
    }

    /// From the monotonic clock to the time, µs.
    pub(crate) fn distance(&self) -> i64 {
        self.time as i64 - self.at.as_micros() as i64
    }
}

/// By so much two monotonic clocks may come to differ.
fn drift_us(passed: Duration) -> i64 {
    passed.as_millis() as i64
}

/// The time as the clock shows it.
fn shown(unix_us: u64, ahead_ms: i64) -> u64 {
    (unix_us as i64 - ahead_ms * 1000).max(0) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIX: u64 = 1_700_000_000_000;
    const DAY: i64 = 86_400_000;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// What a clock shows `ms` after the beginning, if it is that much ahead of the right one.
    fn unix(ms: u64, ahead_ms: i64) -> u64 {
        ((UNIX + ms) as i64 + ahead_ms) as u64 * 1000
    }

    fn begun() -> ShardClock {
        let mut clock = ShardClock::default();
        clock.begin(ms(0), unix(0, 0), 0, UNIX - 5);
        clock
    }

    /// At 6,000 writes a second a key with 60 s to live was gone after 27 s.
    #[test]
    fn time_does_not_run_ahead_however_many_entries_there_are() {
        let mut clock = begun();
        for entry in 0..100_000 {
            let now = Duration::from_micros(50 * entry);
            if entry % 1000 == 0 {
                assert_eq!(clock.follow(now, UNIX * 1000 + 50 * entry, 0), None);
            }
            assert_eq!(clock.stamp(now), UNIX + entry / 20);
        }
    }

    #[test]
    fn an_effect_is_not_before_its_cause_unless_that_is_beyond_belief() {
        let mut clock = begun();
        clock.not_before(ms(0), UNIX + 30);
        assert_eq!([0, 30, 31].map(|now| clock.stamp(ms(now)) - UNIX), [30, 30, 31]);
        clock.not_before(ms(32), UNIX + 1000);
        assert_eq!(clock.stamp(ms(32)), UNIX + 32);
    }

    #[test]
    fn a_cause_and_a_correction_do_not_add_up() {
        let mut clock = begun();
        clock.not_before(ms(50), UNIX + 90);
        clock.follow(ms(50), unix(50, -20), 0);
        assert_eq!(clock.stamp(ms(50)) - clock.time_ms(ms(50)), CAUSE_AHEAD_MAX_MS);
    }

    #[test]
    fn a_clock_that_is_a_little_behind_is_waited_for_without_standing_still() {
        let mut clock = begun();
        assert_eq!(clock.stamp(ms(1000)), UNIX + 1000);
        let mut last = UNIX + 1000;
        for tick in 20..80 {
            let now = 50 * tick;
            assert_eq!(clock.follow(ms(now), unix(now, -1000), 0), None);
            let stamp = clock.stamp(ms(now));
            assert!(stamp >= last && stamp <= last + 50, "{last} {stamp}");
            last = stamp;
        }
        assert_eq!(last, UNIX + 50 * 79 - 1000, "caught up with");
    }

    #[test]
    fn a_clock_that_is_set_moves_no_time() {
        let mut clock = begun();
        assert_eq!(clock.follow(ms(50), unix(50, DAY), 0), Some(DAY));
        assert_eq!(clock.stamp(ms(60)), UNIX + 60);
        // Until the record is applied it is asked for again.
        assert_eq!(clock.follow(ms(100), unix(100, DAY), 0), Some(DAY));
        assert_eq!(clock.follow(ms(150), unix(150, DAY), DAY), None);
        assert_eq!(clock.stamp(ms(150)), UNIX + 150);
        // And back again.
        assert_eq!(clock.follow(ms(200), unix(200, 0), DAY), Some(0));
        assert_eq!(clock.follow(ms(250), unix(250, 0), 0), None);
        assert_eq!(clock.stamp(ms(250)), UNIX + 250);
    }

    /// The former primary's clock was a day ahead, and nobody else's ever was.
    #[test]
    fn a_new_primary_goes_on_from_the_last_entry_and_puts_the_clock_right() {
        let mut clock = ShardClock::default();
        let poisoned = (UNIX as i64 + DAY) as u64;
        clock.begin(ms(0), unix(0, 0), 0, poisoned);
        assert_eq!(clock.stamp(ms(1)), poisoned + 1);
        assert_eq!(clock.follow(ms(50), unix(50, 0), 0), Some(-DAY));
        assert_eq!(clock.follow(ms(100), unix(100, 0), -DAY), None);
        assert_eq!(clock.stamp(ms(100)), poisoned + 100);
    }

    #[test]
    fn who_comes_to_lead_while_the_clock_is_set_moves_no_time() {
        // Its node has heard of it first, or the log has.
        for (clock_ahead_ms, recorded_ms) in [(DAY, 0), (0, -DAY)] {
            // However long the other takes.
            for late in [50, 600_000] {
                let mut clock = ShardClock::default();
                clock.hear(ms(0), Term(1), unix(0, 0));
                clock.begin(ms(late), unix(late, clock_ahead_ms), recorded_ms, UNIX);
                assert_eq!(clock.stamp(ms(late + 10)), UNIX + late + 10);
            }
        }
    }

    #[test]
    fn nor_does_a_primary_that_leads_again() {
        let mut clock = begun();
        clock.follow(ms(50), unix(50, 0), 0);
        clock.begin(ms(60_000), unix(60_000, DAY), 0, UNIX);
        assert_eq!(clock.stamp(ms(60_000)), UNIX + 60_000);
    }

    #[test]
    fn neither_a_heartbeat_that_has_waited_nor_a_suspended_machine_holds_time_back() {
        // What it is told after ten seconds by its monotonic clock, and what time it is then.
        for (told, time) in [(100, 10_000), (DAY as u64, DAY as u64)] {
            let mut clock = ShardClock::default();
            clock.hear(ms(0), Term(1), unix(0, 0));
            clock.hear(ms(10_000), Term(1), unix(told, 0));
            clock.begin(ms(10_000), unix(time, 0), 0, UNIX);
            assert_eq!(clock.stamp(ms(10_000)), UNIX + time);
        }
    }

    #[test]
    fn it_is_the_last_primary_whose_time_goes_on() {
        let mut clock = ShardClock::default();
        clock.hear(ms(0), Term(1), unix(0, DAY));
        clock.hear(ms(50), Term(2), unix(50, 0));
        clock.begin(ms(100), unix(100, 2 * DAY), 0, UNIX);
        assert_eq!(clock.stamp(ms(100)), UNIX + 100);
    }

    #[test]
    fn time_passes_while_nobody_leads() {
        let mut clock = ShardClock::default();
        clock.begin(ms(9), unix(3_600_000, 0), 0, UNIX);
        assert_eq!(clock.stamp(ms(9)), UNIX + 3_600_000);
    }
}
