//! Records that take many times the memory that they count.
//!
//! [`growth`](crate::growth) can count only what is the same on all replicas. What a write really takes depends on how this one
//! stores its values: `SADD key x` makes a table of 25 KB of 500 packed numbers. So a primary, which executes a record before
//! the others do, goes by its own measure, and breaks a transaction or a script off ([`crate::overdue`]) before that ends its node.

use crate::keyspace::Keyspace;

/// Commands from one look at the memory to the next.
const LOOK_EVERY: u32 = 16;

/// When a record that takes clearly more than it counts is broken off: both have to be passed.
#[derive(Clone, Copy, Debug)]
pub struct SwellingBound {
    /// Bytes that the record has added.
    pub added_max: usize,
    /// Bytes of all data.
    pub used_max: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Swelling {
    pub(crate) bound: Option<SwellingBound>,
    /// Of this record.
    pub(crate) commands: u32,
    /// Memory and growth at its first look.
    first: (usize, u64),
}

impl Keyspace {
    /// Before each command of a transaction or script in the log. Tears the state if the record has to end.
    #[inline]
    pub(crate) fn look_at_swelling(&mut self) {
        let Some(bound) = self.swelling.bound else { return };
        self.swelling.commands += 1;
        if !self.swelling.commands.is_multiple_of(LOOK_EVERY) {
            return;
        }
        let (used, taken) = (self.memory(), self.growth.taken);
        if self.swelling.commands == LOOK_EVERY {
            self.swelling.first = (used, taken);
        }
        let added = used.saturating_sub(self.swelling.first.0);
        let counted = taken.saturating_sub(self.swelling.first.1);
        self.torn |= used > bound.used_max
            && added > bound.added_max
            && added as u64 > counted + counted / 8;
    }
}
