//! Scripts that come together must not hold up everybody else for the sum of their times.
//!
//! When the scripts of one log entry have worked for a while, the rest of them is put off: not executed, and the
//! worker sends them again, behind what others have sent meanwhile. How long they have worked is counted in
//! instructions, so that all replicas put off the same.
//!
//! Likewise a write that reads is put off when the replies before it in its entry are long: every replica holds them until the entry ends.
//! Replies whose length may depend on the replica cannot count for that. Of those each replica drops what is too much for it.
//! Waiters are left to a later entry in the same way.

use super::trial::FIRST;
use crate::record_kinds::{may_reply_long, may_run_script};
use holdfast_proto::frame::RecordOp;

/// Of what one script may do, if that is less than [`FIRST`].
const TURN_SHARE: u64 = 25;

const REPLIED_BYTES_MAX: usize = 64 << 20;
/// The same for replies that do not count. More, since to drop one is worse than to put its record off.
const UNCOUNTED_BYTES_MAX: usize = 4 * REPLIED_BYTES_MAX;
/// Of the replies of waiters. With those of the records, less than the smallest node holds of an entry.
const SERVED_BYTES_MAX: usize = REPLIED_BYTES_MAX / 2;
/// An entry has too few records for shorter ones to add up to much.
const LONG_REPLY_BYTES: usize = 4096;

/// What the scripts of the entry that is being applied have done.
#[derive(Debug)]
pub(crate) struct Queue {
    /// Tells the entry from the last one, whose first record may have been set aside.
    seed: u64,
    used: u64,
    /// The part of it that is the present record's.
    pub(super) of_record: u64,
    turn: u64,
    /// Bytes of long replies.
    replied: usize,
    /// Bytes of all replies to waiters.
    served: usize,
    /// Those of transactions that may have been others on another replica. Nothing of the state follows from this.
    uncounted: usize,
    /// A reply of the present record may be longer on another replica, and leave less room for those behind it.
    differs: bool,
}

impl Queue {
    pub(super) fn new(script_budget: u64) -> Self {
        Self {
            seed: 0,
            used: 0,
            of_record: 0,
            replied: 0,
            served: 0,
            uncounted: 0,
            differs: false,
            turn: (script_budget / TURN_SHARE).clamp(1, FIRST),
        }
    }

    /// A record of the entry with this seed comes.
    #[inline]
    pub(crate) fn look(&mut self, seed: u64, index: u32) {
        (self.differs, self.of_record) = (false, 0);
        if index == 0 || seed != self.seed {
            (self.seed, self.used, self.replied, self.uncounted) = (seed, 0, 0, 0);
            self.served = 0;
        }
    }

    pub(super) fn ran(&mut self, instructions: u64) {
        self.used += instructions;
        self.of_record += instructions;
    }

    /// A command has a reply of this length; `alike`: on every replica.
    #[inline]
    pub(crate) fn replied(&mut self, bytes: usize, alike: bool) {
        self.differs |= !alike;
        if bytes > LONG_REPLY_BYTES && !self.differs {
            self.replied += bytes;
        }
    }

    /// A waiter has got a reply of this length.
    pub(crate) fn served(&mut self, bytes: usize) {
        self.served += bytes;
    }

    /// Whether one more waiter is served in this entry.
    pub(crate) fn may_serve(&self) -> bool {
        self.served < SERVED_BYTES_MAX && self.replied <= REPLIED_BYTES_MAX
    }

    /// Whether the reply of the present transaction, which is so long, is held until the entry ends.
    pub(crate) fn holds_reply(&mut self, bytes: usize) -> bool {
        if self.differs && bytes > LONG_REPLY_BYTES {
            if self.uncounted > UNCOUNTED_BYTES_MAX {
                return false;
            }
            self.uncounted += bytes;
        }
        true
    }

    /// Whether the replies of this record have been as long on every replica so far.
    pub(crate) fn is_alike(&self) -> bool {
        !self.differs
    }

    /// Whether this record has to come again.
    #[inline]
    pub(crate) fn puts_off(&self, op: RecordOp, body: &[u8]) -> bool {
        self.used >= self.turn && may_run_script(op, body)
            || self.replied > REPLIED_BYTES_MAX && may_reply_long(op, body)
    }
}
