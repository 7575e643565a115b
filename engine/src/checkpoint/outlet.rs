//! A large value that is about to change is serialised whole, within the command, and so are a stream's pending entries. A node
//! that is full has no memory for that.

use crate::rdb::crc64;
use std::fmt;

/// The outlet is asked each time so much more has gathered.
pub(super) const LOOK_EVERY_BYTES: usize = 1 << 20;

/// Takes bytes of a checkpoint between its steps, or within one.
pub trait CheckpointOutlet: Send {
    /// Whether memory would be short with so many bytes more.
    fn is_short(&mut self, more_bytes: usize) -> bool;

    /// They follow on all that was handed out so far. It waits until there is room for them.
    fn take(&mut self, bytes: Vec<u8>);
}

/// The way out for the bytes of a checkpoint. Without an outlet it only sums them.
#[derive(Default)]
pub(crate) struct Spill {
    pub(super) outlet: Option<Box<dyn CheckpointOutlet>>,
    /// What is being written goes aside, and cannot leave.
    pub(super) is_aside: bool,
    /// Covers everything that has left.
    crc: u64,
    /// What was pending, and aside, when the outlet was asked last.
    looked_at: usize,
    aside_looked_at: usize,
    /// Of a payload: beyond so many bytes only its length is of use.
    pub(crate) held_max: Option<usize>,
    /// Bytes that were thrown away for that.
    pub(crate) dropped: usize,
}

impl Spill {
    /// Has the outlet take what is pending, if that is much and memory is short.
    #[inline]
    pub(crate) fn ease(&mut self, pending: &mut Vec<u8>) {
        if pending.len() >= self.looked_at + LOOK_EVERY_BYTES && !self.is_aside {
            self.look(pending);
        }
    }

    #[cold]
    fn look(&mut self, pending: &mut Vec<u8>) {
        if self.held_max.is_some_and(|max| self.dropped + pending.len() > max) {
            self.dropped += std::mem::take(pending).len();
        }
        self.looked_at = pending.len();
        if let Some(mut outlet) = self.outlet.take() {
            if outlet.is_short(0) {
                self.let_go(pending);
                outlet.take(std::mem::take(pending));
            }
            self.outlet = Some(outlet);
        }
    }

    /// These bytes leave; the checksum of all that have.
    pub(super) fn let_go(&mut self, pending: &[u8]) -> u64 {
        (self.crc, self.looked_at) = (crc64::update(self.crc, pending), 0);
        self.crc
    }

    /// Whether there is memory for so many bytes more behind those that wait aside.
    pub(super) fn may_go_aside(&mut self, aside_bytes: usize, more_bytes: usize) -> bool {
        self.aside_looked_at = self.aside_looked_at.min(aside_bytes);
        if aside_bytes + more_bytes < self.aside_looked_at + LOOK_EVERY_BYTES {
            return true;
        }
        self.aside_looked_at = aside_bytes;
        !self.outlet.as_mut().is_some_and(|outlet| outlet.is_short(more_bytes))
    }
}

impl fmt::Debug for Spill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Spill").field("crc", &self.crc).finish_non_exhaustive()
    }
}
