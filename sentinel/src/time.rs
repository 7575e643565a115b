//! The time that a shell passes to the cores, and how it is shown.

use holdfast_platform::clock;
use jiff::Timestamp;
use std::time::Duration;

/// The clocks as a shell reads them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// All that lasts is measured by this one.
    pub monotonic: Duration,
    /// The wall clock; where something is recorded, the cluster's ([`crate::health::heard::Heard::now`]).
    pub unix_ms: u64,
}

pub(crate) fn now() -> Now {
    Now { monotonic: clock::monotonic(), unix_ms: clock::wall_ms() }
}

/// `YYYY-MM-DD hh:mm:ss.mmm` in UTC.
pub fn date_and_time(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.map_or_else(|| format!("{unix_ms} ms"), |time| time.strftime("%F %T.%3f").to_string())
}
