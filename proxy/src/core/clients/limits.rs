//! `client-output-buffer-limit`: who leaves too much unread is cut off.

use super::Clients;
use super::client::Client;
use crate::core::index::ClientIndex;
use holdfast_proto::parameters::{BufferLimit, BufferLimits};
use std::collections::BTreeSet;

/// A client that watches all commands has a limit even where normal clients have none: a quarter GiB.
const MONITOR_BYTES_MAX: usize = 256 * 1024 * 1024;

/// How much a client may leave unread.
#[derive(Clone, Copy)]
struct OutputLimit {
    /// Beyond it a client is cut off at once.
    hard_bytes: usize,
    /// Beyond it for `soft_us`, too.
    soft_bytes: usize,
    soft_us: u64,
}

/// The limits, and who is near them.
pub(crate) struct OutputLimits {
    normal: OutputLimit,
    pubsub: OutputLimit,
    /// Clients that were over the soft limit when they were last looked at.
    slow: BTreeSet<ClientIndex>,
    /// Clients cut off.
    pub(crate) cut: u64,
}

impl From<BufferLimit> for OutputLimit {
    /// A limit of 0 is none.
    fn from(limit: BufferLimit) -> Self {
        let bytes = |bytes: u64| if bytes == 0 { usize::MAX } else { bytes as usize };
        let soft_us = u64::from(limit.soft_seconds) * 1_000_000;
        Self { hard_bytes: bytes(limit.hard_bytes), soft_bytes: bytes(limit.soft_bytes), soft_us }
    }
}

impl OutputLimits {
    pub(super) fn new() -> Self {
        let limit = OutputLimit::from(BufferLimit::default());
        Self { normal: limit, pubsub: limit, slow: BTreeSet::new(), cut: 0 }
    }

    pub(crate) fn set(&mut self, limits: BufferLimits) {
        (self.normal, self.pubsub) = (limits.normal.into(), limits.pubsub.into());
    }

    fn of(&self, client: &Client) -> OutputLimit {
        if client.subscriptions.is_some() {
            return self.pubsub;
        }
        let mut limit = self.normal;
        if client.monitor && limit.hard_bytes == usize::MAX {
            limit.hard_bytes = MONITOR_BYTES_MAX;
        }
        limit
    }
}

impl Clients {
    /// So many bytes wait for a client to read them.
    pub(crate) fn heed_backlog(&mut self, index: ClientIndex, backlog: usize) {
        let Some(client) = self.get(index).filter(|client| !client.cut) else { return };
        let limit = self.output_limits.of(client);
        if backlog > limit.hard_bytes {
            self.cut_slow(index, backlog);
        } else if backlog > limit.soft_bytes {
            self.output_limits.slow.insert(index);
        }
    }

    /// Time passes for those over the soft limit.
    pub(crate) fn tick_output_limits(&mut self, now_us: u64) {
        for index in std::mem::take(&mut self.output_limits.slow) {
            let Some(client) = self.get(index).filter(|client| !client.cut) else { continue };
            let (limit, backlog) = (self.output_limits.of(client), client.output.len());
            let since_us = client.slow_since_us.unwrap_or(now_us);
            let is_slow = backlog > limit.soft_bytes;
            if is_slow && now_us > since_us + limit.soft_us {
                self.cut_slow(index, backlog);
                continue;
            }
            if is_slow {
                self.output_limits.slow.insert(index);
            }
            if let Some(client) = self.get_mut(index) {
                client.slow_since_us = is_slow.then_some(since_us);
            }
        }
    }

    fn cut_slow(&mut self, index: ClientIndex, backlog: usize) {
        if let Some(client) = self.get(index) {
            tracing::info!(client.addr = %client.addr, backlog, "reads too slowly: cut off");
        }
        self.cut_off(index);
        self.output_limits.cut += 1;
    }
}
