//! When a process is so near its limit that the heap is trimmed at any cost, and replicas are repacked.
//!
//! What is free in the heap does not serve longer values than those that it held, nor other threads. So data whose values become
//! longer take their memory nearly twice. Trimming alone does not help while one short value is left in most pages.

use holdfast_platform::memory::Pool;
use holdfast_platform::usage::Usage;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

/// No process grows faster for long.
const BYTES_PER_MS: u64 = 500_000;
const LOOK_EVERY_MIN: Duration = Duration::from_millis(50);

/// Holes take so much that repacking would help. Until a replica has done that, or there is room again.
static HAS_HOLES: AtomicBool = AtomicBool::new(false);
/// [`Pressure::nearness`], by its place in [`Waste::ALL`] from 1 on.
static NEARNESS: AtomicU8 = AtomicU8::new(0);
/// See [`growth_bytes_max`].
static GROWTH_BYTES_MAX: AtomicU64 = AtomicU64::new(u64::MAX);
/// So much may always be under way: writes are refused for it only in bursts.
const GROWTH_BYTES_MIN: u64 = 32 << 20;
/// See [`waiting_bytes_max`].
static WAITING_BYTES_MAX: AtomicU64 = AtomicU64::new(u64::MAX);

/// See [`limit_bytes`].
static LIMIT_BYTES: AtomicU64 = AtomicU64::new(0);

/// How near to its limit a process is whose heap has many holes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Waste {
    /// Worth a follower's while.
    Notable = 1,
    /// Worth a change of the primary.
    Pressing,
    /// Worth a pause of the shard.
    Dire,
}

impl Waste {
    pub const ALL: [Self; 3] = [Self::Notable, Self::Pressing, Self::Dire];
}

/// What the executors go by.
#[inline]
pub fn waste() -> Option<Waste> {
    nearness().filter(|_| HAS_HOLES.load(Ordering::Relaxed))
}

/// What holes would call for, whether there are any or not.
#[inline]
pub fn nearness() -> Option<Waste> {
    usize::from(NEARNESS.load(Ordering::Relaxed)).checked_sub(1).map(|place| Waste::ALL[place])
}

/// What may wait in a queue that nothing holds back: any amount, unless memory is short.
pub fn waiting_bytes_max() -> u64 {
    WAITING_BYTES_MAX.load(Ordering::Relaxed)
}

/// What may be added at once, whatever `maxmemory` leaves: there is no repacking within an entry of the log.
#[inline]
pub fn growth_bytes_max() -> u64 {
    GROWTH_BYTES_MAX.load(Ordering::Relaxed)
}

/// The memory that the process may take, if that is watched.
#[inline]
pub fn limit_bytes() -> Option<u64> {
    Some(LIMIT_BYTES.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
}

/// What [`growth_bytes_max`] would be if the process held nothing but so many bytes of data.
pub fn left_beside(data_bytes: impl FnOnce() -> u64) -> Option<u64> {
    let limit = limit_bytes()?;
    let taken = data_bytes();
    Some(Level { limit, taken, resident: taken }.growth_bytes_max())
}

/// After a trimming.
pub(crate) fn note_holes(level: Level, bytes: u64) {
    HAS_HOLES.store(bytes >= (level.resident / 7).max(level.limit / 32), Ordering::Relaxed);
}

/// What is left of the holes is measured when the process grows again.
pub fn note_repacked() {
    HAS_HOLES.store(false, Ordering::Relaxed);
}

/// Bytes at one moment.
#[derive(Clone, Copy)]
pub(crate) struct Level {
    limit: u64,
    /// By all processes that share the limit.
    taken: u64,
    /// By this one.
    pub(crate) resident: u64,
}

impl Level {
    pub(crate) fn of(pool: &Pool) -> Self {
        let (limit, resident) = (pool.limit.bytes, Usage::now().resident_bytes);
        Self { limit, resident, taken: pool.unused().map_or(resident, |unused| limit - unused) }
    }

    fn thousandths(self) -> u64 {
        self.taken / (self.limit / 1000).max(1)
    }

    /// Within the last fifth.
    pub(crate) fn is_high(self) -> bool {
        self.thousandths() >= 800
    }

    pub(crate) fn publish_free(self) {
        GROWTH_BYTES_MAX.store(self.growth_bytes_max(), Ordering::Relaxed);
        crate::pool::POOL.note_free(self.limit, self.free_bytes());
    }

    /// Without a sixteenth, which is kept for what nobody counts.
    fn free_bytes(self) -> u64 {
        (self.limit / 16 * 15).saturating_sub(self.taken)
    }

    pub(crate) fn growth_bytes_max(self) -> u64 {
        self.free_bytes().max(self.limit / 32).max(GROWTH_BYTES_MIN)
    }

    /// Before half of what is left can be gone.
    pub(crate) fn next_look(self) -> Duration {
        Duration::from_millis(self.limit.saturating_sub(self.taken) / 2 / BYTES_PER_MS)
            .max(LOOK_EVERY_MIN)
    }
}

pub(crate) struct Pressure {
    /// The least that was resident since the last trimming.
    least: u64,
    /// From so many thousandths of the limit on followers are repacked. Nodes differ: while both followers of a shard are at it,
    /// its writes soon wait.
    notable_from: u64,
}

impl Pressure {
    pub(crate) fn new(random: u64) -> Self {
        Self { least: 0, notable_from: 800 + random % 40 }
    }

    /// Only if this process has grown: data that really take so much, or others, must not have it trim all the time.
    pub(crate) fn calls_for_trim(&mut self, level: Level) -> bool {
        self.least = self.least.min(level.resident);
        level.is_high() && level.resident > self.least + (self.least / 50).max(level.limit / 256)
    }

    pub(crate) fn note_trimmed(&mut self, level: Level) {
        self.least = level.resident;
    }

    /// What holes would call for.
    fn nearness(&self, level: Level) -> Option<Waste> {
        match level.thousandths() {
            920.. => Some(Waste::Dire),
            880.. => Some(Waste::Pressing),
            part => (part >= self.notable_from).then_some(Waste::Notable),
        }
    }

    /// Tells the executors and the links.
    pub(crate) fn publish(&self, level: Level) {
        let nearness = self.nearness(level);
        NEARNESS.store(nearness.map_or(0, |waste| waste as u8), Ordering::Relaxed);
        let is_short = nearness >= Some(Waste::Pressing);
        let waiting = if is_short { level.limit / 64 } else { u64::MAX };
        WAITING_BYTES_MAX.store(waiting, Ordering::Relaxed);

        LIMIT_BYTES.store(level.limit, Ordering::Relaxed);
        level.publish_free();
        if !level.is_high() {
            HAS_HOLES.store(false, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of 1000 MiB.
    fn level(taken_mib: u64, resident_mib: u64) -> Level {
        Level { limit: 1000 << 20, taken: taken_mib << 20, resident: resident_mib << 20 }
    }

    #[test]
    fn the_heap_is_trimmed_when_it_grows_near_the_limit() {
        let (mut pressure, alone) = (Pressure::new(0), |mib| level(mib, mib));
        assert!(!pressure.calls_for_trim(alone(790)) && pressure.calls_for_trim(alone(810)));
        pressure.note_trimmed(alone(805));
        assert!(!pressure.calls_for_trim(alone(815)) && pressure.calls_for_trim(alone(825)));
        assert!(alone(900).next_look() < alone(100).next_look());
    }

    #[test]
    fn others_count_towards_the_limit_but_their_growth_trims_nothing_here() {
        let mut pressure = Pressure::new(0);
        assert!(pressure.calls_for_trim(level(810, 270)));
        pressure.note_trimmed(level(810, 270));
        assert!(
            !pressure.calls_for_trim(level(900, 270)) && pressure.calls_for_trim(level(900, 280))
        );
    }

    #[test]
    fn a_burst_may_take_what_the_process_has_left_and_some_in_any_case() {
        let mib = [100, 640, 990].map(|taken| level(taken, 1).growth_bytes_max() >> 20);
        assert_eq!(mib, [837, 297, 32]);
    }

    #[test]
    fn followers_are_repacked_before_a_primary_hands_over() {
        for random in [0, 39, u64::MAX] {
            let nearness =
                [799, 841, 881, 921].map(|mib| Pressure::new(random).nearness(level(mib, 1)));
            assert_eq!((nearness[0], &nearness[1..]), (None, &Waste::ALL.map(Some)[..]));
        }
    }
}
