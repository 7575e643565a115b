//! Timers for tasks that run in an idle process too.
//!
//! The runtime's own timers wake a thread twice for one period (their wheel has levels), and again to set the next one.
//! These wake it once, and at the same instant in all processes of a machine ([`clock::until_next`]).

use crate::clock;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use std::io;
use std::time::{Duration, Instant};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;

/// Falls due once in each period. Beats that are missed are skipped.
#[derive(Debug)]
pub struct Beats {
    /// Is read like a pipe: how many periods have passed.
    timer: Receiver,
    period: Duration,
    due: Instant,
}

impl Beats {
    /// Within a runtime. It takes a file descriptor, so it is made when the process starts.
    pub fn new(period: Duration) -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        let spec = |time| Timespec::try_from(time).map_err(io::Error::other);
        let first = clock::until_next(period);
        let times = Itimerspec { it_interval: spec(period)?, it_value: spec(first)? };
        timerfd_settime(&timer, TimerfdTimerFlags::empty(), &times)?;
        // Afterwards, or a pause between the two would count as lateness of every beat.
        let due = Instant::now() + first;
        Ok(Self { timer: Receiver::from_owned_fd_unchecked(timer)?, period, due })
    }

    /// Waits for the next beat, and returns how late it is. Nothing is lost if this is given up.
    pub async fn next(&mut self) -> Duration {
        // With room to spare, by which the runtime knows that there is nothing more to read.
        let mut bytes = [0; 16];
        let read = self.timer.read(&mut bytes).await;
        // It fails only when the runtime ends, and this task with it.
        let (Ok(8), Some(count)) = (read, bytes.first_chunk()) else {
            return std::future::pending().await;
        };
        let late = self.due.elapsed();
        self.due += self.period * u32::try_from(u64::from_ne_bytes(*count)).unwrap_or(u32::MAX);
        late
    }
}

/// Sleeps of any length that wake a thread once each.
#[derive(Debug)]
pub struct Alarm {
    /// Without a file descriptor the runtime's timers do.
    timer: Option<Receiver>,
}

impl Alarm {
    /// Within a runtime.
    #[allow(clippy::new_without_default)] // It needs one.
    pub fn new() -> Self {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags).ok();
        Self { timer: timer.and_then(|timer| Receiver::from_owned_fd_unchecked(timer).ok()) }
    }

    /// Nothing is left over if this is given up.
    pub async fn sleep(&mut self, length: Duration) {
        // Zero would stop the timer.
        let once = Timespec::try_from(length.max(Duration::from_nanos(1)))
            .map(|it_value| Itimerspec { it_interval: Timespec::default(), it_value });
        if let (Some(timer), Ok(once)) = (&mut self.timer, once)
            && timerfd_settime(&*timer, TimerfdTimerFlags::empty(), &once).is_ok()
            && timer.read(&mut [0; 16]).await.is_ok()
        {
            return;
        }
        tokio::time::sleep(length).await;
    }

    /// Until the next multiple of `period` ([`clock::until_next`]).
    pub async fn until_next(&mut self, period: Duration) {
        self.sleep(clock::until_next(period)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_millis(20);

    #[tokio::test]
    async fn a_sleep_that_was_given_up_does_not_end_the_next_one() {
        let mut alarm = Alarm::new();
        let _ = tokio::time::timeout(Duration::ZERO, alarm.sleep(PERIOD)).await;
        // Until that is due.
        tokio::time::sleep(2 * PERIOD).await;
        let begun = Instant::now();
        alarm.sleep(PERIOD).await;
        assert!(begun.elapsed() >= PERIOD);
        alarm.sleep(Duration::ZERO).await;
    }

    #[tokio::test]
    async fn after_a_pause_one_beat_says_how_late_it_is_and_the_others_are_skipped() {
        let mut beats = Beats::new(PERIOD).unwrap();
        // The pause is what is tested.
        std::thread::sleep(10 * PERIOD);
        let resumed = Instant::now();
        assert!(beats.next().await >= 9 * PERIOD);
        for _ in 0..3 {
            assert!(beats.next().await <= resumed.elapsed() + PERIOD);
        }
        assert!(resumed.elapsed() >= 2 * PERIOD);
    }
}
