//! How much a primary lets the data grow by one batch.
//!
//! The node compares the memory with `maxmemory` between batches, and grants each batch some room. What a write has taken is
//! measured when it has run. Only a command that may take far more than its own length, such as `SETRANGE key 536870911 x`,
//! asks beforehand, and is refused before it changes anything. Once the room is used up, requests that need more are deferred
//! to a later batch.
//!
//! Two kinds of work may overdraw the room: scripts and transactions, which must not fail half-way, and the commands that
//! Redis executes on a full server though they add a little, so that consumers can work it off.
//!
//! A follower has no limit, and a command that was refused is not logged.

use crate::commands::error::CommandError;
use crate::store::Keys;
use crate::types::stream::group::Group;
use crate::types::{Value, ValueRef};

pub(crate) const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// As [`Allowance::grow_to`](crate::Allowance): memory is far beyond `maxmemory`. Nothing is added, and only scripts with
/// `allow-oom` write.
pub const NO_GROWTH: u64 = 1;
/// How far the room may be overdrawn.
const OVERDRAFT_BYTES: i64 = 64 << 20;

/// About what an element of a list takes besides its text; one of a set or hash that is a table; one of a sorted set.
pub(crate) const ELEMENT: usize = 16;
pub(crate) const IN_TABLE: usize = 32;
pub(crate) const IN_ORDER: usize = 48;
/// What a key takes more when it expires.
const DEADLINE: usize = 2 * ELEMENT;
/// What an entry takes while it is pending in a group.
pub(crate) const PENDING: usize = 4 * ELEMENT;
/// What a consumer, a group and a producer take besides their names, and an entry of a producer.
pub(crate) const CONSUMER: usize = 8 * ELEMENT;
pub(crate) const GROUP: usize = 16 * ELEMENT;
pub(crate) const PRODUCER: usize = 12 * ELEMENT;
pub(crate) const PRODUCED: usize = 4 * ELEMENT;

/// The memory limit of the batch that is being executed. Not replicated.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Growth {
    /// Bytes of all requests and records since the shard began. Deletions do not lower it.
    pub(crate) written: u64,
    limit: Limit,
    /// Bytes that the batch has added to the data; negative if it has freed more.
    added: i64,
    /// The present command belongs to a script or transaction.
    is_nested: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Limit {
    #[default]
    None,
    /// Bytes that the batch may add.
    Room(i64),
    /// See [`NO_GROWTH`].
    Frozen,
}

impl Growth {
    /// See [`Allowance::grow_to`](crate::Allowance).
    #[inline]
    pub(crate) fn begin_batch(&mut self, grow_to: u64) {
        let limit = match grow_to {
            0 => Limit::None,
            NO_GROWTH => Limit::Frozen,
            _ => Limit::Room(grow_to.saturating_sub(self.written).min(1 << 62) as i64),
        };
        *self = Self { written: self.written, limit, ..Self::default() };
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.limit == Limit::Frozen
    }

    /// Whether a later batch may have room for so many bytes, though this one has not.
    #[inline]
    pub(crate) fn is_used_up_for(&self, bytes: usize) -> bool {
        matches!(self.limit, Limit::Room(room) if self.added > 0 && self.added + bytes as i64 > room)
    }

    /// Returns what [`Self::end_command`] wants.
    #[inline]
    pub(crate) fn begin_command(&mut self, is_nested: bool) -> i64 {
        self.is_nested = is_nested;
        self.added
    }

    /// What the command has really added takes the place of what it had asked for.
    #[inline]
    pub(crate) fn end_command(&mut self, added_before: i64, measured: i64) {
        (self.added, self.is_nested) = (added_before + measured, false);
    }

    /// [`Self::add`] refuses more than this.
    #[inline]
    pub(crate) fn room(&self) -> usize {
        self.left(if self.is_nested { OVERDRAFT_BYTES } else { 0 })
    }

    /// [`Self::tolerate`] refuses more than this.
    #[inline]
    pub(crate) fn tolerance(&self) -> usize {
        self.left(OVERDRAFT_BYTES)
    }

    /// Asks for bytes before they are added.
    pub(crate) fn add(&mut self, bytes: usize) -> Result<(), CommandError> {
        self.take(bytes, self.room())
    }

    /// The same for a command that is executed while memory is short.
    pub(crate) fn tolerate(&mut self, bytes: usize) -> Result<(), CommandError> {
        self.take(bytes, self.tolerance())
    }

    #[inline]
    fn left(&self, overdraft: i64) -> usize {
        match self.limit {
            Limit::None => usize::MAX,
            Limit::Room(room) => (room + overdraft - self.added).max(0) as usize,
            Limit::Frozen => 0,
        }
    }

    fn take(&mut self, bytes: usize, left: usize) -> Result<(), CommandError> {
        if bytes > left {
            return Err(CommandError::Text(OUT_OF_MEMORY));
        }
        self.added = self.added.saturating_add_unsigned(bytes as u64);
        Ok(())
    }
}

/// Asks for the memory of a collection that a command has made, and is about to store under `key`.
pub(crate) fn add_value(
    keys: &mut Keys<'_>,
    key: &[u8],
    value: &Value,
) -> Result<(), CommandError> {
    let bytes = ValueRef::from(value).memory().saturating_sub(freed_by_storing(keys, key));
    keys.space().growth.add(bytes)
}

/// [`add_value`] refuses a collection that takes more than this. It need not be made then.
pub(crate) fn room_for_value(keys: &mut Keys<'_>, key: &[u8]) -> usize {
    keys.space().growth.room().saturating_add(freed_by_storing(keys, key))
}

fn freed_by_storing(keys: &mut Keys<'_>, key: &[u8]) -> usize {
    keys.peek_live(key).map_or(0, |entry| entry.value().memory())
}

/// See [`Growth::tolerate`].
pub(crate) fn tolerate(keys: &mut Keys<'_>, bytes: usize) -> Result<(), CommandError> {
    keys.space().growth.tolerate(bytes)
}

/// The same for so many elements, which may have their collection stored in a way that takes much more.
pub(crate) fn tolerate_elements(keys: &mut Keys<'_>, count: usize) -> Result<(), CommandError> {
    tolerate(keys, count * ELEMENT)
}

/// The same for a key that is about to get a deadline. Short keys take two thirds more with their first one.
pub(crate) fn tolerate_deadline(keys: &mut Keys<'_>, is_first: bool) -> Result<(), CommandError> {
    if is_first { tolerate(keys, DEADLINE) } else { Ok(()) }
}

/// What a key counts if it leaves for the table of another slot or database. Its place may stay empty: a crowd of keys that goes
/// through one table after the other leaves each with five times the room that it needs.
pub(crate) fn of_leaving(leaves: bool) -> usize {
    if leaves { 2 * ELEMENT } else { 0 }
}

/// What a group grows by when it sees this consumer.
pub(crate) fn of_consumer(group: &Group, name: &[u8]) -> usize {
    if group.find_consumer(name).is_some() { 0 } else { name.len() + CONSUMER }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_command_takes_replaces_what_it_asked_for() {
        let mut growth = Growth { written: 10, ..Growth::default() };
        growth.begin_batch(110);
        let before = growth.begin_command(false);
        assert!(growth.add(80).is_ok() && growth.add(21).is_err());
        assert_eq!(growth.room(), 20);
        growth.end_command(before, 30);
        assert_eq!(growth.room(), 70);
        assert!(growth.is_used_up_for(71) && !growth.is_used_up_for(70));
    }
}
