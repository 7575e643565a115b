//! The time that a shell passes to the cores.

use holdfast_platform::clock;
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
