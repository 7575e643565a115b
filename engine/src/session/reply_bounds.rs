//! How much of its replies a replica holds.
//!
//! A short request can have a reply of half a gigabyte. Followers compute the replies of plain writes too, and after a restart
//! all shards of a node do so at once. How much of that a replica holds goes by what its node has left, and has no bearing on the
//! data: an error takes the place of a reply that is not held.

use crate::memory::scratch::Scratch;
use crate::session::lane::{KEPT_BYTES_MAX, KeptRoom, SHORT_REPLY};
use crate::session::reply::Reply;

const NOT_HELD: &str =
    "ERR the command was executed, but its reply is too long for the memory that its node has left";

/// Whatever is left: to lose what a command has taken out is worse than to come near the limit.
const ANSWERED_MIN: usize = 64 << 20;
/// The same for replies that are of use only if the primary fails.
const SPARE_MIN: usize = 4 << 20;
const EFFECTS_MIN: usize = 32 << 20;
const OPERANDS_MIN: usize = 32 << 20;

/// Bytes that a replica holds at most.
#[derive(Clone, Copy, Debug)]
pub struct ReplyBounds {
    /// Of one read.
    read: usize,
    /// Of one record, or of one waiter.
    record: usize,
    /// Of all records since the outcomes were cleared.
    entry: usize,
    /// Of long ones, for records that are sent again.
    kept: usize,
    /// The same with short ones, and those that have what was taken out of the data.
    pub(crate) kept_taken: usize,
    /// Beyond this, what is kept already is given up: data have come in its place.
    pub(crate) kept_borne: usize,
    /// Of what one record or read tells others.
    pub(crate) effects: usize,
    /// Of the copies from which one read makes its reply.
    pub(crate) operands: Scratch,
}

impl ReplyBounds {
    /// For one of so many shards on a node that has `left` bytes. `is_awaited`: clients get its replies, unless it fails.
    pub fn within(left: usize, shards: usize, is_awaited: bool) -> Self {
        // They are held twice, and all shards may replay at once.
        let spare = (left / 4 / shards.max(1)).max(SPARE_MIN);
        let share = |bytes: usize| (bytes.max(ANSWERED_MIN) / shards.max(1)).max(2 * SPARE_MIN);
        // Some of it is kept.
        let record = (left / 3).max(ANSWERED_MIN);
        Self {
            read: (left / 4 * 3).max(ANSWERED_MIN),
            record,
            // Requests are deferred before that.
            entry: if is_awaited { record + ANSWERED_MIN } else { spare },
            kept: spare.min(KEPT_BYTES_MAX),
            kept_taken: share(left / 2),
            kept_borne: share(left).saturating_add(SPARE_MIN),
            effects: (left / 4).max(EFFECTS_MIN),
            operands: Scratch::of_bytes((left / 4 * 3).max(OPERANDS_MIN)),
        }
    }

    /// How far kept replies may go with one of this length, whose command has freed so many bytes of the data. What was taken out
    /// is nowhere else, and takes no more memory than before.
    #[inline]
    pub(crate) fn kept_with(&self, len: usize, freed: usize) -> KeptRoom {
        let has_taken = freed > len / 2;
        let is_short = len <= SHORT_REPLY;
        KeptRoom {
            // Long ones of others do not take all the room of short ones.
            bytes: self.kept_taken + if is_short { SPARE_MIN } else { 0 },
            long_bytes: if is_short || has_taken { usize::MAX } else { self.kept },
        }
    }
}

impl Default for ReplyBounds {
    fn default() -> Self {
        Self::within(usize::MAX, 1, true)
    }
}

/// What is held of the present reply.
#[derive(Debug, Default)]
pub(crate) struct Holding {
    pub(crate) bounds: ReplyBounds,
    /// The length of the output at which the present record has had its share.
    record_end: usize,
    /// The same for the present reply: a short one is always held.
    pub(crate) end: usize,
    /// Bytes of it that were not written.
    pub(crate) skipped: usize,
}

impl Holding {
    #[inline]
    pub(crate) fn begin_record(&mut self, at: usize) {
        self.record_end = at.saturating_add(self.bounds.record).min(self.bounds.entry);
    }

    #[inline]
    pub(crate) fn begin_reply(&mut self, at: usize) {
        (self.end, self.skipped) = (self.record_end.max(at + SHORT_REPLY), 0);
    }

    #[inline]
    pub(crate) fn begin_read(&mut self, at: usize) {
        (self.end, self.skipped) = (at.saturating_add(self.bounds.read), 0);
    }

    /// Puts an error in the place of what stands from `start` on, unless that is whole.
    #[inline]
    pub(crate) fn end_reply(&mut self, out: &mut Vec<u8>, start: usize) {
        if self.skipped > 0 {
            out.truncate(start);
            Reply::new(out, false).error(NOT_HELD);
        }
    }
}
