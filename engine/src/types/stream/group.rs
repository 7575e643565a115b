//! Consumer groups: who was given which entries and has not confirmed them.

use super::id::StreamId;
use super::log::{Log, digest_id};
use super::released::Released;
use crate::apply::digest::{Digest, Summary};
use crate::memory::allocated;
use crate::types::ordered::Ordered;

/// To renumber the owners of so many pending entries costs about as much as to delete one consumer.
const PENDING_PER_GAP: usize = 32;
/// To go through so many pending entries beside the log costs about as much as to look one up in a full node.
const PENDING_PER_LOOKUP: usize = 64;

/// An entry that was delivered and not confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pending {
    pub(crate) id: StreamId,
    /// When it was last delivered, milliseconds since the Unix epoch.
    pub(crate) delivered_ms: u64,
    /// How often it was delivered.
    pub(crate) deliveries: u64,
    /// To whom: an index into the group's consumers. `None`: it was given back.
    pub(crate) consumer: Option<u32>,
}

impl Pending {
    /// The count after one more delivery. It stays at the number by which XNACK marks an entry as hopeless.
    pub(crate) fn one_more(deliveries: u64) -> u64 {
        deliveries.wrapping_add(u64::from(deliveries != i64::MAX as u64))
    }
}

/// Those that were given back come first, in that order; then the others by their times of delivery.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(C, packed)]
struct Turn {
    is_owned: bool,
    at: u64,
    id: StreamId,
}

fn remove_turn(turns: &mut Ordered<Turn>, turn: Turn) {
    let rank = turns.partition_point(|other| *other < turn);
    if turns.get(rank) == Some(turn) {
        turns.remove_at(rank);
    }
}

/// One member of a group.
pub(crate) struct Consumer {
    pub(crate) name: Box<[u8]>,
    /// When it last asked for something.
    pub(crate) seen_ms: u64,
    /// When it last got something.
    pub(crate) active_ms: Option<u64>,
    /// What is pending for it.
    pending: Ordered<StreamId>,
}

/// A consumer group.
pub(crate) struct Group {
    pub(crate) name: Box<[u8]>,
    /// The last entry delivered to anyone.
    pub(crate) last_id: StreamId,
    /// How many entries were delivered; `None` if that is not known.
    pub(crate) entries_read: Option<u64>,
    pending: Ordered<Pending>,
    /// Those of them that have no consumer.
    released: Released,
    /// The order in which they are claimed, once somebody has asked for it, without deleted ones that were passed. Not part of
    /// the value.
    turns: Option<Ordered<Turn>>,
    /// [`Groups::setbacks`] when that was last used.
    setbacks: u64,
    /// The first of those that were passed to which the log has not come yet.
    first_ahead: Option<StreamId>,
    /// Indexes stay until [`Self::close_gaps`].
    consumers: Vec<Option<Consumer>>,
    /// Indexes of the consumers in the order of their names, then those of the gaps.
    by_name: Vec<u32>,
    /// Bytes of the consumers' names and pending entries.
    consumers_memory: usize,
}

impl Consumer {
    fn memory(&self) -> usize {
        allocated(self.name.len()) + self.pending.memory()
    }

    pub(crate) fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// Ids of pending entries from `start` on, at most `count`.
    pub(crate) fn pending_from(&self, start: StreamId, count: usize) -> Vec<StreamId> {
        let from = self.pending.partition_point(|id| *id < start);
        let mut found = Vec::new();
        self.pending.visit(from, from.saturating_add(count), |id| {
            found.push(id);
            true
        });
        found
    }
}

impl Group {
    pub(crate) fn new(name: &[u8], last_id: StreamId, entries_read: Option<u64>) -> Self {
        Self {
            name: name.into(),
            last_id,
            entries_read,
            pending: Ordered::new(),
            released: Released::default(),
            turns: None,
            setbacks: 0,
            first_ahead: None,
            consumers: Vec::new(),
            by_name: Vec::new(),
            consumers_memory: 0,
        }
    }

    pub(crate) fn memory(&self) -> usize {
        allocated(self.name.len())
            + self.pending.memory()
            + self.released.memory()
            + self.turns.as_ref().map_or(0, Ordered::memory)
            + allocated(self.consumers.capacity() * size_of::<Option<Consumer>>())
            + allocated(self.by_name.capacity() * size_of::<u32>())
            + self.consumers_memory
    }

    // ---- consumers -----------------------------------------------------------------------------

    pub(crate) fn consumer_count(&self) -> usize {
        let is_used = |&index: &u32| self.consumers[index as usize].is_some();
        match self.by_name.last().is_none_or(is_used) {
            true => self.by_name.len(),
            false => self.by_name.partition_point(is_used),
        }
    }

    /// In the order of their names.
    fn indexes(&self) -> &[u32] {
        &self.by_name[..self.consumer_count()]
    }

    /// In the order of their names.
    pub(crate) fn consumers(&self) -> impl Iterator<Item = &Consumer> {
        self.indexes().iter().map(|&index| self.consumer(index))
    }

    pub(crate) fn consumer(&self, index: u32) -> &Consumer {
        self.consumers[index as usize].as_ref().expect("an index names a consumer")
    }

    /// For its times; what is pending changes through the group.
    pub(crate) fn consumer_mut(&mut self, index: u32) -> &mut Consumer {
        self.consumers[index as usize].as_mut().expect("an index names a consumer")
    }

    pub(crate) fn find_consumer(&self, name: &[u8]) -> Option<u32> {
        self.place_of(name).ok().map(|at| self.by_name[at])
    }

    fn place_of(&self, name: &[u8]) -> Result<usize, usize> {
        self.indexes().binary_search_by(|&index| (*self.consumer(index).name).cmp(name))
    }

    /// Makes a consumer; `None` if the name is taken.
    pub(crate) fn create_consumer(&mut self, name: &[u8], seen_ms: u64) -> Option<u32> {
        let Err(place) = self.place_of(name) else { return None };
        Some(self.insert_consumer(place, name, seen_ms))
    }

    /// Makes a consumer from a file, where they may stand in any order: to put each in its place would move all others.
    /// None is found by its name until [`Self::sort_consumers`].
    pub(crate) fn load_consumer(&mut self, name: &[u8], seen_ms: u64) -> u32 {
        self.insert_consumer(self.consumer_count(), name, seen_ms)
    }

    /// False: a name stands twice.
    pub(crate) fn sort_consumers(&mut self) -> bool {
        let count = self.consumer_count();
        let mut by_name = std::mem::take(&mut self.by_name);
        by_name[..count].sort_unstable_by_key(|&index| &self.consumer(index).name);
        self.by_name = by_name;
        self.consumers().is_sorted_by(|a, b| a.name < b.name)
    }

    fn insert_consumer(&mut self, place: usize, name: &[u8], seen_ms: u64) -> u32 {
        let consumer =
            Consumer { name: name.into(), seen_ms, active_ms: None, pending: Ordered::new() };
        self.consumers_memory += consumer.memory();
        let count = self.consumer_count();
        if count == self.by_name.len() {
            self.consumers.push(None);
            self.by_name.push(count as u32);
        }
        let free = self.by_name[count];
        self.by_name[place..=count].rotate_right(1);
        self.consumers[free as usize] = Some(consumer);
        free
    }

    /// Gives the room of deleted consumers back, once that is most of it: a replica that has loaded its checkpoint does not
    /// have it, and as a primary would let in more than the others can hold.
    fn close_gaps(&mut self) {
        let count = self.consumer_count();
        if self.consumers.len() <= 2 * count + self.pending.len() / PENDING_PER_GAP {
            return;
        }
        let mut renumbered = vec![0; self.consumers.len()];
        // As much as loading leaves, so that both need more at the same moment.
        let mut consumers =
            Vec::with_capacity(if count > 0 { count.next_power_of_two() } else { 0 });
        for (new, &old) in (0..).zip(&self.by_name[..count]) {
            renumbered[old as usize] = new;
            consumers.push(self.consumers[old as usize].take());
        }
        self.consumers = consumers;
        self.by_name = (0..count as u32).collect();
        self.pending.change_all(|pending| {
            pending.consumer = pending.consumer.map(|old| renumbered[old as usize]);
        });
    }

    /// The consumer of this name, seen now, and whether it had to be made.
    pub(crate) fn see_consumer(&mut self, name: &[u8], now_ms: u64) -> (u32, bool) {
        match self.find_consumer(name) {
            Some(index) => {
                self.consumer_mut(index).seen_ms = now_ms;
                (index, false)
            }
            None => (self.create_consumer(name, now_ms).expect("the name is free"), true),
        }
    }

    /// Removes a consumer and what is pending for it; returns how many entries that was, `None` if
    /// there is no such consumer.
    pub(crate) fn delete_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let place = self.place_of(name).ok()?;
        let (index, count) = (self.by_name[place], self.consumer_count());
        self.by_name[place..count].rotate_left(1);
        let consumer = self.consumers[index as usize].take()?;
        self.consumers_memory -= consumer.memory();
        consumer.pending.visit(0, usize::MAX, |id| {
            if let Some(rank) = self.rank_of(id) {
                let pending = self.pending.remove_at(rank);
                self.forget_turn(pending);
            }
            true
        });
        Some(consumer.pending_len())
    }

    // ---- pending entries -----------------------------------------------------------------------

    pub(crate) fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// Entries that were given back, in that order.
    pub(crate) fn released(&self) -> impl ExactSizeIterator<Item = StreamId> {
        self.released.iter()
    }

    /// The name of an entry's consumer; empty if it has none.
    pub(crate) fn owner(&self, pending: Pending) -> &[u8] {
        pending.consumer.map_or(&[], |index| &self.consumer(index).name)
    }

    fn rank_of(&self, id: StreamId) -> Option<usize> {
        let rank = self.pending.partition_point(|pending| pending.id < id);
        self.pending.get(rank).filter(|pending| pending.id == id).map(|_| rank)
    }

    pub(crate) fn pending(&self, id: StreamId) -> Option<Pending> {
        self.rank_of(id).and_then(|rank| self.pending.get(rank))
    }

    pub(crate) fn first_pending(&self) -> Option<Pending> {
        self.pending.get(0)
    }

    pub(crate) fn last_pending(&self) -> Option<Pending> {
        self.pending.get(self.pending.len().checked_sub(1)?)
    }

    /// Calls `visit` with the pending entries from `start` on until it returns false.
    pub(crate) fn visit_pending(&self, start: StreamId, visit: impl FnMut(Pending) -> bool) {
        let from = self.pending.partition_point(|pending| pending.id < start);
        self.pending.visit(from, usize::MAX, visit);
    }

    /// The first pending entry at or after `start`.
    pub(crate) fn next_pending(&self, start: StreamId) -> Option<Pending> {
        self.pending.get(self.pending.partition_point(|pending| pending.id < start))
    }

    /// Entries that were given back, then those that are pending longest, until `visit` says that it is enough. Those that
    /// are not in the log are passed only once: any number of waiters may ask again and again.
    pub(crate) fn visit_oldest(&mut self, log: &Log, mut visit: impl FnMut(Pending) -> bool) {
        if self.first_ahead.take_if(|id| *id <= log.last_id).is_some() {
            self.turns = None;
        }
        let mut turns = self.turns.take().unwrap_or_else(|| {
            // To sort them first would take twice the memory.
            let mut turns = Ordered::new();
            self.pending.visit(0, usize::MAX, |pending| {
                let turn = self.turn_of(pending);
                turns.insert_at(turns.partition_point(|other| *other < turn), turn);
                true
            });
            turns
        });
        let many = PENDING_PER_LOOKUP + self.pending.len() / PENDING_PER_LOOKUP;
        let (mut rank, mut is_live) = (0, log.finder());
        for deleted_max in [many, usize::MAX] {
            let mut deleted = Vec::new();
            turns.visit(rank, usize::MAX, |Turn { id, .. }| {
                rank += 1;
                if is_live(id) {
                    return self.pending(id).is_none_or(&mut visit);
                }
                if id > log.last_id {
                    self.first_ahead = Some(self.first_ahead.map_or(id, |first| first.min(id)));
                }
                deleted.push(rank - 1);
                deleted.len() < deleted_max
            });
            deleted.iter().rev().for_each(|rank| _ = turns.remove_at(*rank));
            rank -= deleted.len();
            if deleted.len() < deleted_max {
                break;
            }
            // Those before `rank` are live, and stay.
            self.sift(&mut turns, log);
        }
        self.turns = Some(turns);
    }

    /// Passes deleted entries in the order of their ids: in that of their turns each takes a node of the log.
    fn sift(&mut self, turns: &mut Ordered<Turn>, log: &Log) {
        let ahead = log.last_id.next().and_then(|id| self.next_pending(id));
        self.first_ahead = ahead.map(|pending| pending.id);
        let mut may_be_live = log.sieve();
        self.pending.visit(0, usize::MAX, |pending| {
            if !may_be_live(pending.id) {
                remove_turn(turns, self.turn_of(pending));
            }
            true
        });
    }

    #[cfg(test)]
    pub(crate) fn turn_count(&self) -> usize {
        self.turns.as_ref().map_or(0, Ordered::len)
    }

    fn turn_of(&self, Pending { id, delivered_ms, consumer, .. }: Pending) -> Turn {
        let at = if consumer.is_some() { delivered_ms } else { self.released.position(id) };
        Turn { is_owned: consumer.is_some(), at, id }
    }

    /// While it is still among the released ones, if it is one.
    fn forget_turn(&mut self, pending: Pending) {
        let turn = self.turn_of(pending);
        if let Some(turns) = &mut self.turns {
            remove_turn(turns, turn);
        }
    }

    /// Makes an entry pending, or changes what is known about it, its consumer included.
    pub(crate) fn set_pending(&mut self, new: Pending) {
        let rank = self.pending.partition_point(|pending| pending.id < new.id);
        let old = self.pending.get(rank).filter(|pending| pending.id == new.id);
        match old {
            Some(_) => self.pending.replace_at(rank, new),
            None => self.pending.insert_at(rank, new),
        }
        if let Some(old) = old {
            self.forget_turn(old);
        }
        self.link(old, new);
        let turn = self.turn_of(new);
        if let Some(turns) = &mut self.turns {
            turns.insert_at(turns.partition_point(|other| *other < turn), turn);
        }
    }

    fn link(&mut self, old: Option<Pending>, new: Pending) {
        if new.consumer.is_some() && old.is_some_and(|old| old.consumer == new.consumer) {
            return;
        }
        if let Some(old) = old {
            self.unlink(old.consumer, new.id);
        }
        let Some(consumer) = new.consumer else { return self.released.push(new.id) };
        let consumer =
            self.consumers[consumer as usize].as_mut().expect("an index names a consumer");
        self.consumers_memory -= consumer.pending.memory();
        let rank = consumer.pending.partition_point(|id| *id < new.id);
        consumer.pending.insert_at(rank, new.id);
        self.consumers_memory += consumer.pending.memory();
    }

    /// Confirms an entry; `false` if it was not pending.
    pub(crate) fn remove_pending(&mut self, id: StreamId) -> bool {
        let Some(rank) = self.rank_of(id) else { return false };
        let pending = self.pending.remove_at(rank);
        self.forget_turn(pending);
        self.unlink(pending.consumer, id);
        true
    }

    fn unlink(&mut self, consumer: Option<u32>, id: StreamId) {
        let Some(consumer) = consumer else { return self.released.remove(id) };
        let consumer =
            self.consumers[consumer as usize].as_mut().expect("an index names a consumer");
        self.consumers_memory -= consumer.pending.memory();
        let rank = consumer.pending.partition_point(|other| *other < id);
        if consumer.pending.get(rank) == Some(id) {
            consumer.pending.remove_at(rank);
        }
        self.consumers_memory += consumer.pending.memory();
    }

    // ---- progress ------------------------------------------------------------------------------

    /// Notes that an entry was delivered. The counter goes on by one if it is known and nothing is
    /// missing between the last entry delivered and this one.
    pub(crate) fn advance(&mut self, log: &Log, id: StreamId) {
        if id <= self.last_id {
            return;
        }
        match self.entries_read {
            Some(count) if self.last_id >= log.first_id && !log.has_gap_from(self.last_id) => {
                // A file may claim any count; the last number is the one that says "not known".
                self.entries_read = count.checked_add(1).filter(|&count| count != u64::MAX);
            }
            _ if log.entries_added > 0 => {
                self.entries_read = log.count_until(id).filter(|&count| count != u64::MAX)
            }
            _ => {}
        }
        self.last_id = id;
    }

    /// How many entries are still to be delivered, if that can be told. As since Redis 7.2.7: before,
    /// entries that were deleted or trimmed away unread went on counting.
    pub(crate) fn lag(&self, log: &Log) -> Option<i64> {
        if log.entries_added == 0 || log.len() == 0 {
            return Some(0);
        }
        if self.last_id.max(log.max_deleted_id) < log.first_id {
            return Some(log.len() as i64);
        }
        // Clients may claim any counts, so the difference may wrap around.
        let read = match self.entries_read {
            Some(count) if !log.has_gap_from(self.last_id) => count,
            _ => log.count_until(self.last_id)?,
        };
        Some(log.entries_added.wrapping_sub(read) as i64)
    }

    fn digest(&self, digest: &mut Digest) {
        digest.bytes(&self.name);
        digest_id(digest, self.last_id);
        digest.number(self.entries_read.unwrap_or(u64::MAX));
        digest.number(self.pending.len() as u64);
        // A name may be long, and own any number of entries.
        let mut owners = vec![None; self.consumers.len() + 1];
        self.pending.visit(0, usize::MAX, |pending| {
            digest_id(digest, pending.id);
            digest.number(pending.delivered_ms);
            digest.number(pending.deliveries);
            let owner = &mut owners[pending.consumer.map_or(0, |index| index as usize + 1)];
            digest.summary(*owner.get_or_insert_with(|| Summary::of(self.owner(pending))));
            true
        });
        self.released().for_each(|id| digest_id(digest, id));
        digest.number(self.consumer_count() as u64);
        for consumer in self.consumers() {
            digest.bytes(&consumer.name);
            digest.number(consumer.seen_ms);
            digest.number(consumer.active_ms.unwrap_or(u64::MAX));
        }
    }
}

impl Clone for Group {
    fn clone(&self) -> Self {
        let mut copy = Self::new(&self.name, self.last_id, self.entries_read);
        let mut indexes = vec![0; self.consumers.len()];
        for &own in self.indexes() {
            let consumer = self.consumer(own);
            let (index, _) = copy.see_consumer(&consumer.name, consumer.seen_ms);
            indexes[own as usize] = index;
            copy.consumer_mut(index).active_ms = consumer.active_ms;
        }
        self.pending.visit(0, usize::MAX, |pending| {
            let consumer = pending.consumer.map(|own| indexes[own as usize]);
            copy.set_pending(Pending { consumer, ..pending });
            true
        });
        copy.released = self.released.clone();
        copy
    }
}

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Group({:?}, {} pending)", self.name.escape_ascii(), self.pending.len())
    }
}

/// The groups of a stream in the order of their names, and their memory.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    list: Vec<Group>,
    /// Bytes of the groups beyond the list.
    memory: usize,
    /// How often entries may have come back that were not in the log. Not part of the value.
    setbacks: u64,
}

impl Groups {
    /// The stream comes into a shard whose time is so far ahead of the last one's.
    pub(super) fn shift_times(&mut self, by_ms: i64) {
        let shifted = |ms: u64| ms.saturating_add_signed(by_ms);
        for group in &mut self.list {
            for rank in 0..group.pending.len() {
                if let Some(pending) = group.pending.get(rank) {
                    group.set_pending(Pending {
                        delivered_ms: shifted(pending.delivered_ms),
                        ..pending
                    });
                }
            }
            for consumer in group.consumers.iter_mut().flatten() {
                consumer.seen_ms = shifted(consumer.seen_ms);
                // In a checkpoint the latest time stands for none.
                consumer.active_ms = consumer.active_ms.map(|ms| shifted(ms).min(u64::MAX - 1));
            }
        }
        self.memory = self.list.iter().map(Group::memory).sum();
    }
}

impl Clone for Groups {
    fn clone(&self) -> Self {
        let list = self.list.clone();
        // Copies take as much as they need, not as much as the original has grown to.
        let memory = list.iter().map(Group::memory).sum();
        Self { list, memory, setbacks: 0 }
    }
}

impl Groups {
    /// For just so many.
    pub(crate) fn with_room(groups: usize) -> Self {
        Self { list: Vec::with_capacity(groups), ..Self::default() }
    }

    pub(crate) fn memory(&self) -> usize {
        self.memory + allocated(self.list.capacity() * size_of::<Group>())
    }

    pub(crate) fn len(&self) -> usize {
        self.list.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Group> {
        self.list.iter()
    }

    /// Where the group is, or would be. That holds until one comes or goes.
    pub(crate) fn place_of(&self, name: &[u8]) -> Result<usize, usize> {
        self.list.binary_search_by(|group| (*group.name).cmp(name))
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<&Group> {
        self.place_of(name).ok().map(|at| &self.list[at])
    }

    pub(crate) fn get_mut(&mut self, name: &[u8]) -> Option<GroupMut<'_>> {
        Some(self.at_mut(self.place_of(name).ok()?))
    }

    /// By [its place](Self::place_of), for what would compare a long name again and again.
    pub(super) fn at_mut(&mut self, at: usize) -> GroupMut<'_> {
        let group = &mut self.list[at];
        let before = group.memory();
        if std::mem::replace(&mut group.setbacks, self.setbacks) != self.setbacks {
            group.turns = None;
        }
        GroupMut { before, group, total: &mut self.memory }
    }

    /// The log may get entries that are pending already.
    pub(super) fn note_setback(&mut self) {
        self.setbacks += 1;
    }

    /// Adds a group; `false` if the name is taken.
    pub(crate) fn insert(&mut self, group: Group) -> bool {
        let Err(at) = self.place_of(&group.name) else { return false };
        self.memory += group.memory();
        crate::types::room::make_room_for_one(&mut self.list);
        self.list.insert(at, group);
        true
    }

    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        let Ok(at) = self.place_of(name) else { return false };
        self.memory -= self.list.remove(at).memory();
        if self.list.len() <= self.list.capacity() / 4 {
            self.list.shrink_to_fit();
        }
        true
    }

    /// Whether any group has still to read an entry, or to confirm it.
    pub(crate) fn refer_to(&self, id: StreamId) -> bool {
        self.list.iter().any(|group| group.last_id < id || group.pending(id).is_some())
    }

    /// The entry is pending for nobody any more.
    pub(crate) fn forget(&mut self, id: StreamId) {
        for group in &mut self.list {
            let before = group.memory();
            if group.remove_pending(id) {
                group.close_gaps();
                self.memory = self.memory + group.memory() - before;
            }
        }
    }

    pub(super) fn digest(&self, digest: &mut Digest) {
        digest.number(self.list.len() as u64);
        self.list.iter().for_each(|group| group.digest(digest));
    }
}

/// A group to be changed, whose memory is accounted when that is done. The index of a consumer holds until then.
pub(crate) struct GroupMut<'a> {
    group: &'a mut Group,
    total: &'a mut usize,
    before: usize,
}

impl std::ops::Deref for GroupMut<'_> {
    type Target = Group;

    fn deref(&self) -> &Group {
        self.group
    }
}

impl std::ops::DerefMut for GroupMut<'_> {
    fn deref_mut(&mut self) -> &mut Group {
        self.group
    }
}

impl Drop for GroupMut<'_> {
    fn drop(&mut self) {
        self.group.close_gaps();
        *self.total = *self.total + self.group.memory() - self.before;
    }
}
