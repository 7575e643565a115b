//! Records that take many times the memory that they count.
//!
//! [`growth`](crate::growth) can count only what is the same on all replicas, and lets each shard overdraw as if it had its node to itself. What a write
//! really takes depends on how this replica stores its values: they may be packed under a limit that was lowered since. So a primary, which executes a record before
//! the others do, goes by its own measure, and breaks a transaction or a script off ([`crate::overdue`]) before that ends its node.

use crate::keyspace::Keyspace;

/// Commands from one look at the memory to the next.
const LOOK_EVERY: u32 = 16;

/// When a record that takes over twice what it counts is broken off: both have to be passed.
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
    commands: u32,
    /// Growth before it: a transaction counts its length before its first command.
    taken_before: u64,
    /// Memory at its first look.
    used_first: usize,
}

impl Swelling {
    #[inline]
    pub(crate) fn begin_record(&mut self, taken: u64) {
        (self.commands, self.taken_before) = (0, taken);
    }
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
        let (used, taken) = (self.memory(), self.growth.of_texts());
        if self.swelling.commands == LOOK_EVERY {
            self.swelling.used_first = used;
        }
        let added = used.saturating_sub(self.swelling.used_first);
        let counted = taken.saturating_sub(self.swelling.taken_before);
        self.torn |= used > bound.used_max && added > bound.added_max && added as u64 / 2 > counted;
    }
}
