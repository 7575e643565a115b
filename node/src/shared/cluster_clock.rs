//! What time it is for this node: what most of the cluster's clocks show, not what its machine's does.
//!
//! The sentinels tell with each heartbeat. Between them, and if none comes any more, time goes on with the
//! monotonic clock. Until the first one the machine's clock is all there is.

use holdfast_platform::clock;
use holdfast_platform::clocks::{self, Clocks};
use holdfast_platform::sync::lock;
use holdfast_proto::v1;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

/// An entry's time goes ahead of its primary's clock by no more than this for the sake of a cause on another shard.
pub(crate) const CAUSE_AHEAD_MAX_MS: u64 = 40;

/// Five heartbeats.
const SILENCE: Duration = Duration::from_millis(500);
/// Who has said nothing for longer does not count as heard.
const HEARD_FOR: Duration = Duration::from_secs(5);

/// Who tells of another machine's clock.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Witness {
    Sentinel(u64),
    Voter(u64),
}

/// One per process.
#[derive(Default)]
pub(crate) struct ClusterClock {
    /// What each sentinel says that most clocks show.
    said: Mutex<Clocks<u64>>,
    /// When the last one was heard, and when the last silence ended.
    heard: Mutex<(Duration, Duration)>,
    /// From the monotonic clock to the cluster's, µs; 0: nobody has said anything yet.
    distance: AtomicI64,
    /// When that was last confirmed.
    agreed_at: Mutex<Duration>,
    /// The same to the earliest clock that each has told of, while no majority was known; and when.
    earliest: Mutex<BTreeMap<Witness, (i64, Duration)>>,
    /// When each sentinel's last heartbeat came, with a time or without.
    heartbeats: Mutex<BTreeMap<u64, Duration>>,
    /// There are sentinels, which will tell of a majority.
    has_sentinels: AtomicBool,
    /// See [`Self::cause_ms`].
    cause_ms: AtomicU64,
}

impl ClusterClock {
    pub(crate) fn hear_heartbeat(&self, heartbeat: &v1::HeartbeatRequest) {
        self.hear(heartbeat.sentinel, heartbeat.time_us);
        self.hear_witness(Witness::Sentinel(heartbeat.sentinel), heartbeat.earliest_us);
        let now = clock::monotonic();
        lock(&self.heartbeats).insert(heartbeat.sentinel, now);
        if heartbeat.earliest_us != 0 {
            // No majority may be there for long, and a clock that was behind is set right meanwhile.
            lock(&self.earliest).retain(|_, (_, at)| now <= *at + HEARD_FOR);
        }
    }

    /// Of whichever sentinel has answered; from now on each tells with its heartbeats.
    pub(crate) fn hear_registration(&self, reply: &v1::RegisterNodeReply) {
        self.hear(0, reply.time_us);
        self.hear_witness(Witness::Sentinel(0), reply.earliest_us);
    }

    /// Whoever is elected has heard another machine by then, also before any sentinel runs.
    pub(crate) fn hear_vote(&self, vote: &v1::RaftMessage) {
        self.hear_witness(Witness::Voter(vote.from), vote.unix_us);
    }

    fn hear_witness(&self, witness: Witness, unix_us: u64) {
        if unix_us != 0 && !self.knows_majority() {
            let now = clock::monotonic();
            lock(&self.earliest).insert(witness, (clocks::distance(now, unix_us), now));
        }
    }

    /// How many sentinels were heard in the last seconds.
    pub(crate) fn sentinels_heard(&self) -> usize {
        let now = clock::monotonic();
        let beating = lock(&self.heartbeats).values().filter(|at| now <= **at + HEARD_FOR).count();
        // Also the one that has answered the registration.
        beating.max(lock(&self.said).distances(now).count())
    }

    fn knows_majority(&self) -> bool {
        self.distance.load(Ordering::Relaxed) != 0
    }

    pub(crate) fn follow(&self, topology: &v1::Topology) {
        self.has_sentinels.store(!topology.sentinels.is_empty(), Ordering::Relaxed);
    }

    /// Whether it is only this machine's so far, or what a majority showed before a silence. No shard's clock is set by that:
    /// its log may know better.
    pub(crate) fn awaits_majority(&self) -> bool {
        let is_current = clock::monotonic() <= *lock(&self.agreed_at) + 2 * SILENCE;
        self.has_sentinels.load(Ordering::Relaxed) && !(self.knows_majority() && is_current)
    }

    /// `time_us`: what most clocks show as a sentinel reckons it; 0 if there is no majority.
    pub(crate) fn hear(&self, sentinel: u64, time_us: u64) {
        if time_us == 0 {
            return;
        }
        let now = clock::monotonic();
        if self.is_stale(now, time_us) {
            return;
        }
        let mut said = lock(&self.said);
        said.hear(now, sentinel, time_us);
        if let Some(distance) = said.majority(now, None) {
            self.distance.store(distance, Ordering::Relaxed);
            // What was said seconds ago has a voice too.
            if clocks::agree(clocks::distance(now, time_us), distance) {
                *lock(&self.agreed_at) = now;
            }
        }
    }

    /// Heartbeats that have waited for a paused process, or behind a cut, look like a clock that was set back.
    fn is_stale(&self, now: Duration, time_us: u64) -> bool {
        let (last, resumed) = &mut *lock(&self.heard);
        let was_silent = now > std::mem::replace(last, now) + SILENCE;
        if was_silent && self.knows_majority() {
            *resumed = now;
        }
        let is_behind = time_us + (SILENCE.as_micros() as u64) < self.unix_us();
        !resumed.is_zero() && now < *resumed + SILENCE && is_behind
    }

    /// Microseconds since the Unix epoch.
    pub(crate) fn unix_us(&self) -> u64 {
        match self.distance.load(Ordering::Relaxed) {
            0 => clock::wall_us(),
            distance => (clock::monotonic().as_micros() as i64 + distance) as u64,
        }
    }

    /// The same, but until a majority has agreed the earliest that any clock shows. For the time that has passed while
    /// nobody led: keys that expire by it never come back.
    pub(crate) fn surely_reached_us(&self) -> u64 {
        if self.knows_majority() {
            return self.unix_us();
        }
        let shown = |(distance, _): &(i64, Duration)| {
            (clock::monotonic().as_micros() as i64 + distance) as u64
        };
        lock(&self.earliest).values().map(shown).fold(clock::wall_us(), u64::min)
    }

    /// A proxy has seen the state of this moment, on whatever shard.
    pub(crate) fn note_cause(&self, unix_ms: u64) {
        // Links have several threads.
        self.cause_ms.update(Ordering::Relaxed, Ordering::Relaxed, |before| {
            let believable = self.unix_us() / 1000 + CAUSE_AHEAD_MAX_MS;
            // The one before is beyond belief too when the clock was set back since.
            [unix_ms, before].into_iter().filter(|ms| *ms <= believable).max().unwrap_or(0)
        });
    }

    /// The latest moment of anything that may have caused the writes which came so far.
    pub(crate) fn cause_ms(&self) -> u64 {
        self.cause_ms.load(Ordering::Relaxed)
    }

    /// How far this machine's clock is ahead of the cluster's, ms.
    pub(crate) fn machine_ahead_ms(&self) -> i64 {
        match self.distance.load(Ordering::Relaxed) {
            0 => 0,
            distance => (clocks::distance(clock::monotonic(), clock::wall_us()) - distance) / 1000,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNIX: u64 = 1_700_000_000_000_000;
    const HOUR: u64 = 3_600_000_000;

    fn at(s: u64, wall_us: u64) {
        clock::set_virtual(Duration::from_secs(s), wall_us);
    }

    #[test]
    fn a_machine_whose_clock_is_wrong_uses_the_majoritys() {
        let clock = ClusterClock::default();
        at(10, UNIX + HOUR);
        assert_eq!((clock.unix_us(), clock.machine_ahead_ms()), (UNIX + HOUR, 0), "all there is");
        clock.hear(1, 0);
        assert_eq!(clock.unix_us(), UNIX + HOUR, "no majority");
        clock.hear(1, UNIX);
        assert_eq!((clock.unix_us(), clock.machine_ahead_ms()), (UNIX, 3_600_000));
        at(12, UNIX - HOUR);
        assert_eq!(clock.unix_us(), UNIX + 2_000_000, "it goes on, whatever the machine shows");
        assert_eq!(clock.machine_ahead_ms(), -3_602_000);
    }

    #[test]
    fn what_a_majority_showed_before_a_silence_sets_no_shards_clock() {
        let clock = ClusterClock { has_sentinels: true.into(), ..ClusterClock::default() };
        at(10, UNIX);
        clock.hear(1, UNIX + HOUR);
        assert!(!clock.awaits_majority());
        at(20, UNIX);
        assert!(clock.awaits_majority());
        clock.hear(1, UNIX);
        assert!(clock.awaits_majority(), "that one may have waited");
        at(21, UNIX);
        clock.hear(1, UNIX + HOUR + 11_000_000);
        assert!(!clock.awaits_majority());
        // It is set back during a short silence.
        for ms in [24_000, 24_300, 24_600] {
            clock::set_virtual(Duration::from_millis(ms), UNIX);
            clock.hear(1, UNIX + ms * 1000);
            assert!(clock.awaits_majority(), "{ms}");
        }
    }

    #[test]
    fn heartbeats_that_waited_through_a_pause_set_no_clock_back() {
        let clock = ClusterClock::default();
        at(10, UNIX);
        clock.hear(1, UNIX);
        at(20, UNIX);
        clock.hear(1, UNIX + 100_000);
        assert_eq!(clock.unix_us(), UNIX + 10_000_000);
        for beat in 1..=30 {
            clock::set_virtual(Duration::from_millis(20_000 + 100 * beat), UNIX);
            clock.hear(1, UNIX + 100_000 * beat);
        }
        assert_eq!(clock.unix_us(), UNIX + 3_000_000, "it really was set back");
    }

    #[test]
    fn one_sentinel_with_a_wrong_clock_moves_nothing() {
        let clock = ClusterClock::default();
        at(10, UNIX);
        for (sentinel, time_us) in [(1, UNIX), (2, UNIX + HOUR), (3, UNIX)] {
            clock.hear(sentinel, time_us);
        }
        assert_eq!(clock.unix_us(), UNIX);
    }

    #[test]
    fn sentinels_that_tell_no_time_are_heard_and_outdate_what_others_have_said() {
        let clock = ClusterClock::default();
        at(10, UNIX);
        clock.hear_vote(&v1::RaftMessage { unix_us: UNIX - HOUR, ..Default::default() });
        let earliest_us = UNIX + 20_000_000;
        at(30, earliest_us);
        assert_eq!(clock.surely_reached_us(), earliest_us - HOUR);
        for sentinel in 1..=3 {
            clock.hear_heartbeat(&v1::HeartbeatRequest {
                sentinel,
                earliest_us,
                ..Default::default()
            });
        }
        assert_eq!((clock.sentinels_heard(), clock.surely_reached_us()), (3, earliest_us));
    }

    #[test]
    fn without_a_majority_only_the_earliest_clock_lets_time_pass() {
        let clock = ClusterClock::default();
        at(10, UNIX + HOUR);
        let earliest_us = UNIX + 5;
        clock.hear_registration(&v1::RegisterNodeReply { earliest_us, ..Default::default() });
        assert_eq!(clock.surely_reached_us(), earliest_us);
        clock.hear_heartbeat(&v1::HeartbeatRequest { earliest_us: UNIX, ..Default::default() });
        assert_eq!((clock.surely_reached_us(), clock.unix_us()), (UNIX, UNIX + HOUR));
        clock.hear_vote(&v1::RaftMessage { unix_us: UNIX - 5, ..Default::default() });
        assert_eq!(clock.surely_reached_us(), UNIX - 5);
        clock.hear(1, UNIX + HOUR);
        assert_eq!(clock.surely_reached_us(), UNIX + HOUR);
    }
}
