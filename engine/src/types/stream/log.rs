//! The entries of a stream and what is known about them.

use super::id::StreamId;
use super::node::{Entry, Node};
use crate::apply::digest::Digest;
use crate::config::EngineLimits;
use crate::memory::allocated;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Of a node that is worth being gone through only once.
const LONG_BYTES: usize = 16 << 10;

/// How an entry's id is chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NewId {
    /// From the time.
    Auto,
    /// The first free one of these milliseconds.
    Millis(u64),
    Exactly(StreamId),
}

/// How far a stream is shortened from the front.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trim {
    pub(crate) until: TrimUntil,
    /// `~`: only whole nodes.
    pub(crate) approximate: bool,
    /// No more entries than this are removed; 0 is no limit.
    pub(crate) limit: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TrimUntil {
    /// No more entries than this are left.
    MaxLen(u64),
    /// No entry below this id is left.
    MinId(StreamId),
}

impl Trim {
    /// The limit of `~` without LIMIT: a hundred nodes, within bounds (`streamParseAddOrTrimArgsOrReply`).
    pub(crate) fn default_limit(limits: &EngineLimits) -> u64 {
        match 100 * limits.stream_node_max_entries as u64 {
            0 => 10_000,
            limit => limit.min(1_000_000),
        }
    }
}

/// The entries. Where one node ends and the next begins decides what approximate trimming removes,
/// so the nodes are part of the logical value: a function of the commands, kept exactly by copies
/// and RDB files, and in the digest.
#[derive(Clone, Debug, Default)]
pub(crate) struct Log {
    pub(super) nodes: VecDeque<Node>,
    /// Bytes of the nodes' allocations.
    nodes_memory: usize,
    /// Live entries.
    pub(super) len: u64,
    /// The greatest id ever given: new ones are greater.
    pub(crate) last_id: StreamId,
    /// The id of the first live entry; zero if there is none.
    pub(crate) first_id: StreamId,
    /// The greatest id that XDEL removed.
    pub(crate) max_deleted_id: StreamId,
    /// Entries ever added.
    pub(crate) entries_added: u64,
}

impl Log {
    /// Takes over nodes from outside; `None` if they are out of order or do not hold so many live
    /// entries.
    pub(crate) fn from_nodes(nodes: VecDeque<Node>, len: u64) -> Option<Self> {
        let mut live = 0u64;
        let mut last = None;
        for node in &nodes {
            if last.is_some_and(|last| node.first() <= last) {
                return None;
            }
            last = Some(node.last());
            live = live.checked_add(node.head().live)?;
        }
        let nodes_memory = nodes.iter().map(Node::memory).sum();
        (live == len).then(|| Self { nodes, nodes_memory, len, ..Self::default() })
    }

    /// Live entries.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    pub(crate) fn nodes(&self) -> &VecDeque<Node> {
        &self.nodes
    }

    pub(crate) fn memory(&self) -> usize {
        self.nodes_memory + allocated(self.nodes.capacity() * size_of::<Node>())
    }

    /// The id that a new entry gets; `None` if there is none greater than the last.
    pub(crate) fn next_id(&self, new: NewId, now_ms: u64) -> Option<StreamId> {
        let id = match new {
            NewId::Exactly(id) => id,
            NewId::Millis(ms) if ms == self.last_id.ms => {
                StreamId { ms, seq: self.last_id.seq.checked_add(1)? }
            }
            NewId::Millis(ms) => StreamId { ms, seq: 0 },
            NewId::Auto if now_ms > self.last_id.ms => StreamId { ms: now_ms, seq: 0 },
            NewId::Auto => self.last_id.next()?,
        };
        (id > self.last_id).then_some(id)
    }

    /// Appends an entry of alternating fields and values, with an id from [`Log::next_id`].
    pub(crate) fn append(&mut self, id: StreamId, pairs: &[&[u8]], limits: &EngineLimits) {
        self.forget_deleted_from(id);
        let bytes = pairs.iter().map(|text| text.len()).sum();
        match self.nodes.back_mut().filter(|node| !node.is_full_for(bytes, limits)) {
            Some(node) => {
                self.nodes_memory -= node.memory();
                node.append(id, pairs);
                self.nodes_memory += node.memory();
            }
            None => {
                let node = Node::new(id, pairs);
                self.nodes_memory += node.memory();
                if self.nodes.is_empty() {
                    // Most streams are small: room for four nodes would cost as much as an entry.
                    self.nodes.reserve_exact(1);
                }
                self.nodes.push_back(node);
            }
        }
        self.len += 1;
        self.entries_added = self.entries_added.wrapping_add(1);
        self.last_id = id;
        if self.len == 1 {
            self.first_id = id;
        }
    }

    /// `XSETID` may have gone back behind deleted entries, and ids must ascend.
    fn forget_deleted_from(&mut self, id: StreamId) {
        while let Some(mut node) =
            self.nodes.pop_back_if(|node| node.head().deleted > 0 && node.last() >= id)
        {
            self.nodes_memory -= node.memory();
            if node.cut_from(id) {
                self.nodes_memory += node.memory();
                self.nodes.push_back(node);
            }
        }
    }

    /// Removes entries by id; returns how many there were (XDEL).
    pub(crate) fn delete(&mut self, ids: &[StreamId]) -> u64 {
        self.delete_each(ids).into_iter().map(u64::from).sum()
    }

    /// The same; tells of each whether it was there.
    pub(crate) fn delete_each(&mut self, ids: &[StreamId]) -> Vec<bool> {
        let (mut emptied, mut first_gone) = (BTreeSet::new(), false);
        let mut delete = |id| {
            let was_there = self.delete_one(id, &mut emptied);
            if was_there {
                first_gone |= id == self.first_id;
                self.max_deleted_id = self.max_deleted_id.max(id);
            }
            was_there
        };
        let found = ids.iter().map(|id| delete(*id)).collect();
        self.drop_nodes(&emptied);
        if first_gone || self.len == 0 && !ids.is_empty() {
            self.find_first_id();
        }
        found
    }

    /// A node goes with its last entry: its place is added to `emptied`, for [`Self::drop_nodes`].
    fn delete_one(&mut self, id: StreamId, emptied: &mut BTreeSet<usize>) -> bool {
        let Some(at) = self.node_of(id).filter(|at| !emptied.contains(at)) else { return false };
        let node = &mut self.nodes[at];
        if node.head().live == 1 {
            if !node.entries().any(|entry| entry.id == id && !entry.is_deleted()) {
                return false;
            }
            self.nodes_memory -= node.memory();
            emptied.insert(at);
        } else {
            self.nodes_memory -= node.memory();
            let deleted = node.delete(id);
            self.nodes_memory += node.memory();
            if !deleted {
                return false;
            }
        }
        self.len -= 1;
        true
    }

    /// Many go in one pass: each would move those in front of it or behind it.
    fn drop_nodes(&mut self, places: &BTreeSet<usize>) {
        const FEW: usize = 64;
        if places.len() <= FEW {
            places.iter().rev().for_each(|at| drop(self.nodes.remove(*at)));
        } else {
            let (mut all, mut places) = (0.., places.iter().copied().peekable());
            self.nodes.retain(|_| all.next().is_some_and(|at| places.next_if_eq(&at).is_none()));
        }
        self.give_room_back();
    }

    fn give_room_back(&mut self) {
        let len = self.nodes.len();
        // A short stream's length goes up and down by more than its half.
        if self.nodes.capacity() > (2 * len + 64).min(4 * len + 4) {
            self.nodes.shrink_to(len + len / 4);
        }
    }

    /// Shortens the stream from the front; returns how many entries went.
    pub(crate) fn trim(&mut self, trim: Trim) -> u64 {
        let mut removed = 0;
        while let Some(node) = self.nodes.front_mut() {
            if let TrimUntil::MaxLen(max) = trim.until
                && self.len <= max
            {
                break;
            }
            let live = node.head().live;
            if trim.limit > 0 && removed + live > trim.limit {
                break;
            }
            let whole = match trim.until {
                TrimUntil::MaxLen(max) => self.len - live >= max,
                TrimUntil::MinId(min) => node.last() < min,
            };
            if whole {
                self.nodes_memory -= node.memory();
                self.nodes.pop_front();
                self.len -= live;
                removed += live;
                continue;
            }
            if !trim.approximate {
                self.nodes_memory -= node.memory();
                let len = self.len;
                let gone = node.delete_front(|id, gone| match trim.until {
                    TrimUntil::MaxLen(max) => len - gone > max,
                    TrimUntil::MinId(min) => id < min,
                });
                self.nodes_memory += node.memory();
                self.len -= gone;
                removed += gone;
            }
            break;
        }
        self.give_room_back();
        if removed > 0 || self.len == 0 {
            self.find_first_id();
        }
        removed
    }

    /// As [`Log::trim`], but only of entries that `may_go`; others stay in between. Looks at each entry, so `~`
    /// only has its limit.
    pub(crate) fn trim_some(
        &mut self,
        trim: Trim,
        mut may_go: impl FnMut(StreamId) -> bool,
    ) -> u64 {
        let (mut removed, mut emptied) = (0, BTreeSet::new());
        for at in 0..self.nodes.len() {
            let node = &self.nodes[at];
            let live = node.head().live;
            if trim.limit > 0 && removed + live > trim.limit {
                break;
            }
            let to_the_end = match trim.until {
                TrimUntil::MaxLen(max) => self.len.saturating_sub(live) >= max,
                TrimUntil::MinId(min) => node.last() < min,
            };
            let ids: Vec<_> = node.entries().filter(|e| !e.is_deleted()).map(|e| e.id).collect();
            for id in ids {
                let enough = match trim.until {
                    TrimUntil::MaxLen(max) => self.len <= max,
                    TrimUntil::MinId(min) => id >= min,
                };
                if enough {
                    break;
                }
                if may_go(id) && self.delete_one(id, &mut emptied) {
                    removed += 1;
                }
            }
            if !to_the_end {
                break;
            }
        }
        self.drop_nodes(&emptied);
        if removed > 0 {
            self.find_first_id();
        }
        removed
    }

    pub(crate) fn find_first_id(&mut self) {
        let first = self.range(StreamId::MIN, StreamId::MAX).next();
        self.first_id = first.map_or(StreamId::MIN, |entry| entry.id);
    }

    /// The id of the last live entry.
    pub(crate) fn last_live_id(&self) -> Option<StreamId> {
        self.range_back(StreamId::MIN, StreamId::MAX).next().map(|entry| entry.id)
    }

    /// Readers that wait ask this again and again, and an entry may be megabytes wide: mostly none is gone through.
    pub(crate) fn has_live_after(&self, id: StreamId) -> bool {
        id < self.last_id && self.last_live_id().is_some_and(|last| id < last)
    }

    /// The live entry with an id.
    pub(crate) fn get(&self, id: StreamId) -> Option<Entry<'_>> {
        self.range(id, id).next()
    }

    pub(crate) fn contains(&self, id: StreamId) -> bool {
        self.get(id).is_some()
    }

    /// [`Self::contains`] for many ids: a long node is gone through only once.
    pub(crate) fn finder(&self) -> impl FnMut(StreamId) -> bool {
        let mut live: BTreeMap<usize, Vec<StreamId>> = BTreeMap::new();
        move |id| {
            let Some(at) = self.node_of(id) else { return self.contains(id) };
            if self.nodes[at].packed().byte_len() < LONG_BYTES {
                return self.contains(id);
            }
            let entries = || self.nodes[at].entries().filter(|entry| !entry.is_deleted());
            let ids = live.entry(at).or_insert_with(|| entries().map(|entry| entry.id).collect());
            ids.binary_search(&id).is_ok()
        }
    }

    /// For ids that ascend: false if the entry is not there. Each node is gone through at most once; long ones, which
    /// may not be needed, are left to [`Self::finder`].
    pub(crate) fn sieve(&self) -> impl FnMut(StreamId) -> bool {
        let mut current = None;
        move |id| {
            let Some(at) = self.node_of(id) else { return false };
            if self.nodes[at].packed().byte_len() >= LONG_BYTES {
                return true;
            }
            current.take_if(|(node, _)| *node != at);
            let (_, entries) =
                current.get_or_insert_with(|| (at, self.nodes[at].entries().peekable()));
            while entries.next_if(|entry| entry.id < id).is_some() {}
            entries.peek().is_some_and(|entry| entry.id == id && !entry.is_deleted())
        }
    }

    /// Live entries with ids between two, inclusive.
    pub(crate) fn range(
        &self,
        start: StreamId,
        end: StreamId,
    ) -> impl Iterator<Item = Entry<'_>> + '_ {
        let from = self.node_of(start).unwrap_or(0);
        self.nodes
            .range(from..)
            .take_while(move |node| node.first() <= end)
            .flat_map(Node::entries)
            .skip_while(move |entry| entry.id < start)
            .take_while(move |entry| entry.id <= end)
            .filter(|entry| !entry.is_deleted())
    }

    /// As [`Log::range`], from the last to the first.
    pub(crate) fn range_back(
        &self,
        start: StreamId,
        end: StreamId,
    ) -> impl Iterator<Item = Entry<'_>> + '_ {
        let until = self.node_of(end).map_or(0, |at| at + 1);
        self.nodes
            .range(..until)
            .rev()
            .flat_map(Node::entries_back)
            .skip_while(move |entry| entry.id > end)
            .take_while(move |entry| entry.id >= start)
            .filter(|entry| !entry.is_deleted())
    }

    /// Index of the node that an entry with this id would be in.
    pub(crate) fn node_of(&self, id: StreamId) -> Option<usize> {
        self.nodes.partition_point(|node| node.first() <= id).checked_sub(1)
    }

    /// Whether an entry at or after `start` may have been removed by XDEL.
    pub(crate) fn has_gap_from(&self, start: StreamId) -> bool {
        self.len > 0 && !self.max_deleted_id.is_zero() && start <= self.max_deleted_id
    }

    /// How many entries were added up to and including `id`, if that can be told.
    pub(crate) fn count_until(&self, id: StreamId) -> Option<u64> {
        if self.entries_added == 0 {
            return Some(0);
        }
        if (self.len == 0 && id <= self.last_id) || id == self.last_id {
            return Some(self.entries_added);
        }
        if id > self.last_id || (!id.is_zero() && id < self.max_deleted_id) {
            return None;
        }
        let whole = self.max_deleted_id.is_zero() || self.max_deleted_id < self.first_id;
        let before = self.entries_added.wrapping_sub(self.len);
        match id.cmp(&self.first_id) {
            std::cmp::Ordering::Less if whole => Some(before),
            std::cmp::Ordering::Equal if whole => Some(before.wrapping_add(1)),
            _ => None,
        }
    }

    pub(super) fn digest(&self, digest: &mut Digest) {
        for id in [self.last_id, self.first_id, self.max_deleted_id] {
            digest_id(digest, id);
        }
        digest.number(self.len);
        digest.number(self.entries_added);
        digest.number(self.nodes.len() as u64);
        for node in &self.nodes {
            digest_id(digest, node.first());
            digest.bytes(node.packed().as_listpack());
        }
    }
}

pub(super) fn digest_id(digest: &mut Digest, id: StreamId) {
    digest.number(id.ms);
    digest.number(id.seq);
}
