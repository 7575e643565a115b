//! `redis.log`. The log is mostly on the disk that has the data, so lines are short and few.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use tracing::Level;

const LINE_BYTES_MAX: usize = 1024;
/// The scripts of a process may write this many lines in a period.
const LINES_MAX: u32 = 1000;
const PERIOD: Duration = Duration::from_secs(60);

static ALLOWANCE: Mutex<Allowance> = Mutex::new(Allowance { since: None, lines: 0 });

struct Allowance {
    since: Option<Instant>,
    lines: u32,
}

impl Allowance {
    /// How many more may follow this line; `None`: not even this one.
    fn take(&mut self, now: Instant) -> Option<u32> {
        if self.since.is_none_or(|since| now >= since + PERIOD) {
            *self = Self { since: Some(now), lines: 0 };
        }
        self.lines = self.lines.saturating_add(1);
        LINES_MAX.checked_sub(self.lines)
    }
}

/// The beginning of a call's arguments, each behind a space.
#[derive(Default)]
pub(super) struct Line(Vec<u8>);

impl Line {
    pub(super) fn add(&mut self, part: &[u8]) {
        let room = LINE_BYTES_MAX + 1 - self.0.len();
        self.0.extend(b" ".iter().chain(part).take(room));
    }

    pub(super) fn write(&self, level: Level) {
        if level > tracing::level_filters::LevelFilter::current() {
            return;
        }
        let left = ALLOWANCE.lock().unwrap_or_else(PoisonError::into_inner).take(Instant::now());
        let Some(left) = left else { return };
        let text = String::from_utf8_lossy(self.0.get(1..).unwrap_or_default());
        match level {
            Level::WARN => tracing::warn!(target: "holdfast::script", "{text}"),
            Level::INFO => tracing::info!(target: "holdfast::script", "{text}"),
            _ => tracing::debug!(target: "holdfast::script", "{text}"),
        }
        if left == 0 {
            tracing::warn!(target: "holdfast::script", "scripts log too much: the rest of this minute is left out");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_short_and_few() {
        let mut line = Line::default();
        [&b"a"[..], b"", &[b'x'; 5000], b"b"].into_iter().for_each(|part| line.add(part));
        assert!(line.0.starts_with(b" a  xx") && line.0.len() == 1 + LINE_BYTES_MAX);

        let (mut allowance, begun) = (Allowance { since: None, lines: 0 }, Instant::now());
        assert_eq!((0..5000).filter_map(|_| allowance.take(begun)).count(), LINES_MAX as usize);
        assert!(allowance.take(begun + PERIOD).is_some());
    }
}
