//! Clients whose requests hardly get on.
//!
//! What a client has sent before it left is executed, as by Redis, so its end is not looked for while some of that waits.
//! But thousands that have left behind slow commands would then hold their shard for as long as they like.

use super::{Client, Clients, Stall};

/// In a second; the slowest disks give more.
const REPLIES_MIN: u32 = 10;
/// No failover takes as long.
const SLOW_SECONDS_MAX: u8 = 10;

#[derive(Debug, Default)]
pub(super) struct Pace {
    /// A second ago.
    first_reply: u32,
    /// Taken from its input since then.
    requests: u32,
    /// Less the fast ones, since all that it had sent was last under way.
    slow_seconds: u8,
}

impl Pace {
    pub(super) fn count_request(&mut self) {
        self.requests = self.requests.saturating_add(1);
    }
}

impl Client {
    /// It has waited so long that the rest of what it has sent goes with it, if it leaves.
    pub(crate) fn crawls(&self) -> bool {
        self.pace.slow_seconds >= SLOW_SECONDS_MAX
    }
}

impl Clients {
    /// Once a second.
    pub(crate) fn measure_paces(&mut self) {
        for client in self.entries.iter_mut().flatten() {
            let pace = &mut client.pace;
            let replies = client.first_reply.wrapping_sub(pace.first_reply);
            pace.first_reply = client.first_reply;
            let requests = std::mem::take(&mut pace.requests);
            pace.slow_seconds = match client.stall {
                Stall::None if !client.input_ended => 0,
                // It takes nobody's time.
                Stall::Unread | Stall::Paused => pace.slow_seconds,
                // Replies that the proxy makes itself are not counted in `replies`.
                Stall::Throttled if requests >= REPLIES_MIN => pace.slow_seconds.saturating_sub(1),
                _ if client.blocked.is_some() => pace.slow_seconds,
                _ if replies >= REPLIES_MIN => pace.slow_seconds.saturating_sub(1),
                _ => (pace.slow_seconds + 1).min(2 * SLOW_SECONDS_MAX),
            };
        }
    }
}
