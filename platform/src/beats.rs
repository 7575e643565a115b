//! A periodic timer for tasks that run in an idle process too.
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

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_millis(20);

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
