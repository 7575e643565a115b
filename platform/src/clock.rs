//! The clocks of the shells. Cores never read them; they are told. With the feature `simulation` a thread may
//! run on virtual time.

use crate::faults;
use rustix::time::{ClockId, clock_gettime};
use std::time::{Duration, Instant};

/// Monotonic time that also counts while the machine sleeps (CLOCK_BOOTTIME): leases hang on it.
pub fn monotonic() -> Duration {
    match virtual_time() {
        Some(time) => time.monotonic,
        None => faults::monotonic(true_monotonic()),
    }
}

/// Milliseconds since the Unix epoch, by the machine's clock.
pub fn wall_ms() -> u64 {
    wall_us() / 1000
}

/// Microseconds since the Unix epoch, by the machine's clock.
pub fn wall_us() -> u64 {
    if let Some(time) = virtual_time() {
        return time.wall_us;
    }
    let us = read(ClockId::Realtime).as_micros() as u64;
    us.saturating_add_signed(faults::wall_offset_us(true_monotonic))
}

/// For measuring how much time passed, within one thread or between threads.
pub fn instant() -> Instant {
    match virtual_time() {
        Some(time) => time.origin + time.monotonic,
        None => Instant::now(),
    }
}

/// How much time passed since `instant`.
pub fn since(instant: Instant) -> Duration {
    self::instant().saturating_duration_since(instant)
}

/// Until the next multiple of `period` on the machine's clock. Timers that go by it fall due together, in all
/// processes: most of what an idle machine's wake-up costs is that the processor was asleep.
pub fn until_next(period: Duration) -> Duration {
    let passed = (u128::from(wall_us()) % period.as_micros().max(1)) as u64;
    period - Duration::from_micros(passed)
}

/// How long the calling thread has had a processor.
pub fn processor_time() -> Duration {
    read(ClockId::ThreadCPUTime)
}

pub(crate) fn true_monotonic() -> Duration {
    read(ClockId::Boottime)
}

fn read(clock: ClockId) -> Duration {
    let now = clock_gettime(clock);
    Duration::new(now.tv_sec.unsigned_abs(), now.tv_nsec.unsigned_abs() as u32)
}

#[derive(Clone, Copy)]
struct Virtual {
    monotonic: Duration,
    wall_us: u64,
    /// What [`instant`] counts from.
    origin: Instant,
}

#[cfg(feature = "simulation")]
thread_local! {
    static VIRTUAL: std::cell::Cell<Option<Virtual>> = const { std::cell::Cell::new(None) };
}

/// Sets this thread's clocks; they stand still until the next call.
#[cfg(feature = "simulation")]
pub fn set_virtual(monotonic: Duration, wall_us: u64) {
    let origin = VIRTUAL.get().map_or_else(Instant::now, |time| time.origin);
    VIRTUAL.set(Some(Virtual { monotonic, wall_us, origin }));
}

#[cfg(feature = "simulation")]
fn virtual_time() -> Option<Virtual> {
    VIRTUAL.get()
}

#[cfg(not(feature = "simulation"))]
const fn virtual_time() -> Option<Virtual> {
    None
}
