//! How much the data may grow by what is under way.
//!
//! Whether memory is short is known to the primary, and only when a command was applied; by then many more can
//! be on their way, and some take more than their own length: `SETRANGE key 536870911 x`. So commands count
//! what they may add, and each entry of the log says how far the count may go. Every replica decides alike, for
//! both are part of the log or follow from it.
//!
//! A script or transaction must not fail half-way for what others have under way. So it may overdraw the count, and what
//! comes behind it is put off until the primary has seen what it really took. So it is with a command's [`overhead`].
//!
//! Some commands add memory and are not refused by Redis when it is short: consumers must be able to work a full shard off.
//! They overdraw as well ([`Growth::tolerate`]), and end only far beyond the limit.

use crate::config::EngineLimits;
use crate::error::CommandError;
use crate::keyspace::Keys;
use crate::overhead;
use crate::value::packed::Item;
use crate::value::stream::Stream;
use crate::value::stream::group::{Group, Groups};
use crate::value::stream::producers::Producers;
use crate::value::{Value, ValueRef};

pub(crate) const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// As the limit of an entry: memory is far beyond `maxmemory`. Nothing is added, and only scripts with `allow-oom` write.
pub const NO_GROWTH: u64 = 1;
const OVERDRAFT: u64 = 64 << 20;
const SHORT_RECORD_MAX: usize = 64 << 10;

/// What an element takes besides its text.
pub(crate) const ELEMENT: usize = 16;
/// What a key takes more when it expires.
const DEADLINE: usize = 2 * ELEMENT;
/// What an entry takes while it is pending in a group.
pub(crate) const PENDING: usize = 4 * ELEMENT;
/// What a consumer takes besides its name.
pub(crate) const CONSUMER: usize = 8 * ELEMENT;
/// What a group and a producer count besides their names, and an entry of a producer.
pub(crate) const GROUP: usize = 16 * ELEMENT;
pub(crate) const PRODUCER: usize = 12 * ELEMENT;
pub(crate) const PRODUCED: usize = 4 * ELEMENT;
/// What a node of a stream takes besides its bytes.
const STREAM_NODE: usize = 3 * ELEMENT;
const NUMBER_LEN_MAX: usize = "-9223372036854775808".len();

/// The count. Part of the replicated state and of its audits, but not of its digest: it tells how the data came about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Growth {
    /// Bytes that commands may have added since the shard began; what was deleted does not count.
    pub(crate) taken: u64,
    /// What `taken` may become in this entry; 0: anything.
    pub(crate) limit: u64,
    /// And so much more in this record.
    pub(crate) overdraft: u64,
    /// The present command's [`overhead`], which is counted when it has run.
    pub(crate) owed: usize,
    /// All that was counted so since this replica has loaded its state: only differences mean something.
    pub(crate) of_overhead: u64,
}

impl Growth {
    /// Counts bytes before they are added; false if they must not be.
    #[inline]
    pub(crate) fn take(&mut self, bytes: usize) -> bool {
        let taken = self.taken.saturating_add(bytes as u64);
        let fits = self.limit == 0 || taken <= self.limit.saturating_add(self.overdraft);
        if fits {
            self.taken = taken;
        }
        fits
    }

    /// [`Self::take`] refuses more than this.
    pub(crate) fn room(&self) -> usize {
        if self.limit == 0 {
            return usize::MAX;
        }
        self.limit.saturating_add(self.overdraft).saturating_sub(self.taken) as usize
    }

    /// As [`Self::take`], for the body of a record. A short one may overdraw, so that the rest of a burst is put off and not refused:
    /// much of it may only overwrite, or find keys evicted.
    #[inline]
    pub(crate) fn take_record(&mut self, bytes: usize) -> bool {
        if self.take(bytes) {
            return true;
        }
        let overdraws =
            bytes <= SHORT_RECORD_MAX && self.limit != NO_GROWTH && !self.is_overdrawn();
        self.taken += if overdraws { bytes as u64 } else { 0 };
        overdraws
    }

    /// The present command has taken so much [`overhead`].
    #[inline]
    pub(crate) fn owe(&mut self, bytes: usize) {
        self.owed += bytes;
    }

    /// The command has ended.
    #[inline]
    pub(crate) fn settle(&mut self) {
        let owed = std::mem::take(&mut self.owed) as u64;
        if owed > 0 {
            self.taken = self.taken.saturating_add(owed);
            self.of_overhead = self.of_overhead.wrapping_add(owed);
        }
    }

    /// A primary has measured what was added since the count was `taken_before`. The limit moves by the error of the count,
    /// so that what is overwritten needs no room, and what takes more than it seemed to does.
    #[inline]
    pub(crate) fn correct(&mut self, taken_before: u64, added: i64) {
        if self.limit > NO_GROWTH {
            let error = self.taken.wrapping_sub(taken_before) as i64 - added;
            self.limit = self.limit.saturating_add_signed(error).max(NO_GROWTH + 1);
        }
    }

    /// The count without [`Self::of_overhead`].
    #[inline]
    pub(crate) fn of_texts(&self) -> u64 {
        self.taken.wrapping_sub(self.of_overhead)
    }

    /// How much [`overhead`] a command or transaction may be expected to have.
    #[inline]
    pub(crate) fn room_for_overhead(&self) -> usize {
        // Without growth each command is refused by itself, and some are not.
        if self.limit == NO_GROWTH { usize::MAX } else { self.tolerance() }
    }

    /// A script or a transaction begins to write; false: it could not go on.
    pub(crate) fn allow_overdraft(&mut self) -> bool {
        let is_allowed = self.limit != NO_GROWTH;
        self.overdraft = if is_allowed { OVERDRAFT } else { 0 };
        is_allowed
    }

    #[inline]
    pub(crate) fn is_overdrawn(&self) -> bool {
        self.limit > NO_GROWTH && self.taken > self.limit
    }

    /// As [`Self::take`], for a command that adds more than its own length.
    pub(crate) fn add(&mut self, bytes: usize) -> Result<(), CommandError> {
        if self.take(bytes) { Ok(()) } else { Err(CommandError::Text(OUT_OF_MEMORY)) }
    }

    /// To go through a value costs something, and without a limit nobody wants to know.
    pub(crate) fn counts_copies(&self) -> bool {
        self.limit != 0
    }

    /// How much [`Self::tolerate`] would take.
    pub(crate) fn tolerance(&self) -> usize {
        match self.limit {
            0 => usize::MAX,
            NO_GROWTH => 0,
            limit => limit.saturating_add(OVERDRAFT).saturating_sub(self.taken) as usize,
        }
    }

    /// As [`Self::add`], for a command that is executed while memory is short.
    pub(crate) fn tolerate(&mut self, bytes: usize) -> Result<(), CommandError> {
        if bytes > self.tolerance() {
            return Err(CommandError::Text(OUT_OF_MEMORY));
        }
        self.taken = self.taken.saturating_add(bytes as u64);
        Ok(())
    }
}

/// What a copy of a value of any type counts.
pub(crate) fn of_copy(value: ValueRef<'_>, limits: &EngineLimits) -> usize {
    let beside = match value {
        // A replica that has restarted keeps it as a number.
        ValueRef::Str(text) if text.len() <= NUMBER_LEN_MAX => return 0,
        ValueRef::Stream(stream) => {
            let nodes = stream.log.nodes().len();
            let producers = stream.producers().map_or(0, Producers::len);
            beside_entries(stream) + producers * PRODUCER + nodes * STREAM_NODE
        }
        _ => 0,
    };
    stored_len(value, limits) + beside
}

/// Counts a collection that a command has made, and is about to store under `key`.
pub(crate) fn add_value(
    keys: &mut Keys<'_>,
    key: &[u8],
    value: &Value,
    limits: &EngineLimits,
) -> Result<(), CommandError> {
    // To look through it costs something, and without a limit nobody wants to know.
    if keys.space().growth.limit == 0 {
        return Ok(());
    }
    let freed = freed_by_storing(keys, key, limits);
    keys.space().growth.add(stored_len(value.into(), limits).saturating_sub(freed))
}

/// [`add_value`] refuses a collection whose [`content_len`] is more than this. It need not be made then.
pub(crate) fn room_for_value(keys: &mut Keys<'_>, key: &[u8], limits: &EngineLimits) -> usize {
    match keys.space().growth.room() {
        usize::MAX => usize::MAX,
        room => room.saturating_add(freed_by_storing(keys, key, limits)),
    }
}

fn freed_by_storing(keys: &mut Keys<'_>, key: &[u8], limits: &EngineLimits) -> usize {
    let former = keys.peek_live(key).map(|entry| entry.value());
    // Replicas keep strings in different ways.
    let former = former.filter(|former| former.aggregate_len().is_some());
    former.map_or(0, |former| stored_len(former, limits))
}

/// What a write may hold for a moment beside the data, by content. It is refused before it takes more, even if what it would
/// store is little: every replica would take it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scratch(usize);

impl Scratch {
    pub(crate) const ANY: Self = Self(usize::MAX);
    /// An element in a vector of its own, or in a table.
    const ELEMENT_BYTES: usize = 4 * ELEMENT;

    pub(crate) fn of_write(keys: &mut Keys<'_>) -> Self {
        const ALWAYS_BYTES: usize = 16 << 20;
        Self(keys.space().growth.tolerance().max(ALWAYS_BYTES))
    }

    pub(crate) fn of_bytes(bytes: usize) -> Self {
        Self(bytes)
    }

    /// For any other command. If all replicas execute it, such as a read in a script that writes, it must not go by what this one has left.
    pub(crate) fn of_command(keys: &mut Keys<'_>) -> Self {
        if keys.clock().apply { Self::of_write(keys) } else { keys.space().read_scratch }
    }

    /// How many elements a scan may gather, and put into its reply.
    pub(crate) fn elements_max(self) -> usize {
        (self.0 / Self::ELEMENT_BYTES).max(1)
    }

    pub(crate) fn bear_bytes(self, bytes: usize) -> Result<(), CommandError> {
        Self(self.0.saturating_sub(bytes)).check()
    }

    /// Counts an element; false once they are too many. The same in whatever order they come.
    #[inline]
    pub(crate) fn take(&mut self, element: Item<'_>) -> bool {
        self.0 = self.0.saturating_sub(Self::ELEMENT_BYTES + element.text_len());
        self.0 > 0
    }

    pub(crate) fn check(self) -> Result<(), CommandError> {
        if self.0 > 0 { Ok(()) } else { Err(CommandError::Text(OUT_OF_MEMORY)) }
    }

    /// Before these are all copied.
    pub(crate) fn bear<'a>(
        mut self,
        mut elements: impl Iterator<Item = Item<'a>>,
    ) -> Result<(), CommandError> {
        _ = self.0 == usize::MAX || elements.all(|element| self.take(element));
        self.check()
    }
}

/// The [`Scratch`] of random picks: for a large part all elements are copied, and distinct ones are held twice.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PickScratch(Scratch);

impl PickScratch {
    pub(crate) fn of(keys: &mut Keys<'_>) -> Self {
        Self(Scratch::of_command(keys))
    }

    /// Before so many are picked of `len` elements.
    pub(crate) fn bear<'a>(
        self,
        (count, are_distinct): (usize, bool),
        len: usize,
        elements: impl Iterator<Item = Item<'a>>,
    ) -> Result<(), CommandError> {
        if count > (len / 3).max(16) {
            return self.0.bear(elements);
        }
        self.0.bear_bytes(usize::from(are_distinct) * count * 2 * Scratch::ELEMENT_BYTES)?;
        if count * 3 > len { self.0.bear(elements) } else { Ok(()) }
    }

    /// Once distinct picks of so many bytes are drawn.
    pub(crate) fn bear_drawn(self, bytes: usize) -> Result<(), CommandError> {
        self.0.bear_bytes(2 * bytes)
    }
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

/// About the bytes of a stream's groups and producers, as they follow from their content alone.
pub(crate) fn beside_entries(stream: &Stream) -> usize {
    let groups = stream.groups().into_iter().flat_map(Groups::iter).map(|group| {
        let consumers: usize = group.consumers().map(|it| it.name.len() + CONSUMER).sum();
        group.name.len() + GROUP + consumers + group.pending_len() * PENDING
    });
    let producers =
        stream.producers().into_iter().flat_map(Producers::iter).map(|(name, entries)| {
            name.len() + entries.map(|(entry, _)| 2 * entry.len() + PRODUCED).sum::<usize>()
        });
    groups.chain(producers).sum()
}

fn stored_len(value: ValueRef<'_>, limits: &EngineLimits) -> usize {
    content_len(value) + overhead::of_value(value, limits)
}

/// About the bytes of a value, as they follow from its content alone.
pub(crate) fn content_len(value: ValueRef<'_>) -> usize {
    fn texts<'a>(items: impl Iterator<Item = Item<'a>>) -> usize {
        items.map(|item| item.text_len() + ELEMENT).sum()
    }
    match value {
        ValueRef::Int(_) => 0,
        ValueRef::Str(bytes) => bytes.len(),
        ValueRef::List(list) => texts(list.iter()),
        ValueRef::Set(set) => texts(set.iter()),
        ValueRef::ZSet(zset) => texts(zset.iter().map(|(member, _)| member)),
        ValueRef::Hash(hash) => texts(hash.iter().flat_map(|(field, value)| [field, value])),
        ValueRef::Stream(stream) => {
            stream.log.nodes().iter().map(|node| node.packed().byte_len()).sum()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_refused_does_not_count() {
        let mut growth = Growth { taken: 10, limit: 100, ..Growth::default() };
        assert!(growth.take(80) && !growth.take(11) && growth.take(10));
        assert_eq!(growth.taken, 100);
        growth.limit = 0;
        assert!(growth.take(usize::MAX));
    }
}
