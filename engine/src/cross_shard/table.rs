//! What a shard keeps of transactions over shards: the locks of its parts in them, and its decisions as their home.

use foldhash::fast::FixedState;
use holdfast_proto::frame::Watch;
use holdfast_proto::ids::WorkerId;
use holdfast_proto::slot::Slot;
use holdfast_proto::transaction::update::Kind;
use holdfast_proto::transaction::{
    self, Decision, Id, Obstacle, Part, Rank, Replies, StalledAt, Update, Updates,
};
use prost::Message;
use std::collections::{BTreeMap, HashMap};

/// In place of a key's number, for the libraries of functions. No key has it.
pub(crate) const LIBRARIES: u32 = Watch::DEADLINE;

/// Replies that their own workers have not fetched. Those that gave up never do.
const REPLIES_MAX: usize = 4096;

/// Lower ranks are turned away for so long after a higher one has last asked.
const RESERVED_MS: u64 = 200;

/// The rank of a move of slots, above all others.
const MOVE: i32 = i32::MAX;

/// See [`Id::name`].
type Name = (u64, u64);

#[derive(Default)]
pub(crate) struct Table {
    parts: BTreeMap<Name, Part>,
    /// Of the parts' keys, by their numbers. Two keys with one number only wait for each other.
    holders: HashMap<u32, Name, FixedState>,
    everything: Option<Name>,
    /// The parts without commands, whose clients are answered before they finish: how many had come before each.
    lenders: BTreeMap<Name, u64>,
    lenders_so_far: u64,
    /// By transaction and slot. They move with that slot, perhaps to another participant.
    replies: BTreeMap<(Name, u32), Replies>,
    decisions: BTreeMap<Name, Decision>,
    /// By worker: the highest number that was aborted without its knowing.
    fences: BTreeMap<u64, u64>,
    bytes: usize,
    /// A rank that waits for locks to end, and until when. The primary's own.
    reserved: (i32, u64),
}

impl Table {
    /// The one way to change the replicated state.
    pub(crate) fn update(&mut self, update: Kind) {
        let name = |id: &Option<Id>| id.unwrap_or_default().name();
        match update {
            Kind::Lock(part) => {
                let name = name(&part.id);
                self.release(name);
                self.holders.extend(part.keys.iter().map(|key| (*key, name)));
                if part.rank() == Rank::Everything {
                    self.everything = Some(name);
                }
                if part.commands.is_empty() {
                    self.lenders.insert(name, self.lenders_so_far);
                    self.lenders_so_far += 1;
                }
                self.bytes += part.encoded_len();
                self.parts.insert(name, part);
            }
            Kind::Release(id) => self.release(id.name()),
            Kind::Keep(replies) => {
                let key = (name(&replies.id), replies.slot);
                if self.parts.get(&key.0).is_some_and(|part| part.slot == replies.slot) {
                    self.release(key.0);
                }
                if self.replies.len() >= REPLIES_MAX {
                    self.bytes -= self.replies.pop_first().map_or(0, |(_, it)| it.encoded_len());
                }
                self.bytes += replies.encoded_len();
                self.bytes -= self.replies.insert(key, replies).map_or(0, |it| it.encoded_len());
            }
            Kind::Fetch(Replies { id, slot, .. }) => {
                self.bytes -=
                    self.replies.remove(&(name(&id), slot)).map_or(0, |it| it.encoded_len());
            }
            Kind::Decide(decision) => {
                self.bytes += decision.encoded_len();
                self.decisions.insert(name(&decision.id), decision);
            }
            Kind::Forget(id) => {
                self.bytes -= self.decisions.remove(&id.name()).map_or(0, |it| it.encoded_len());
            }
            Kind::Fence(id) => {
                let fence = self.fences.entry(id.worker).or_default();
                *fence = id.number.max(*fence);
            }
        }
    }

    fn release(&mut self, name: Name) {
        let Some(part) = self.parts.remove(&name) else { return };
        self.bytes -= part.encoded_len();
        self.lenders.remove(&name);
        self.everything.take_if(|holder| *holder == name);
        for key in &part.keys {
            self.holders.remove(key);
        }
    }

    /// A retired worker commits nothing, and asks for nothing.
    pub(crate) fn forget_workers(&mut self, is_retired: impl Fn(WorkerId) -> bool) {
        self.fences.retain(|worker, _| !is_retired(WorkerId(*worker)));
        let gone = self.replies.extract_if(.., |((worker, _), _), _| is_retired(WorkerId(*worker)));
        self.bytes -= gone.map(|(_, it)| it.encoded_len()).sum::<usize>();
    }

    /// The updates that rebuild it; `None` if it is empty.
    pub(crate) fn encode(&self) -> Option<Vec<u8>> {
        let fence = |(&worker, &number)| Kind::Fence(Id { worker, number, home: 0 });
        let kinds = (self.parts.values().cloned().map(Kind::Lock))
            .chain(self.replies.values().cloned().map(Kind::Keep))
            .chain(self.decisions.values().cloned().map(Kind::Decide))
            .chain(self.fences.iter().map(fence));
        let updates: Vec<Update> = kinds.map(|kind| Update { kind: Some(kind) }).collect();
        (!updates.is_empty()).then(|| Updates { updates }.encode_to_vec())
    }

    /// Takes encoded [`Updates`].
    pub(crate) fn load(&mut self, bytes: &[u8]) -> Result<(), prost::DecodeError> {
        let updates = Updates::decode(bytes)?.updates.into_iter();
        updates.filter_map(|update| update.kind).for_each(|kind| self.update(kind));
        Ok(())
    }

    pub(crate) fn memory(&self) -> usize {
        self.bytes + self.holders.len() * size_of::<(u32, Name)>()
    }

    #[inline]
    pub(crate) fn has_locks(&self) -> bool {
        !self.parts.is_empty()
    }

    pub(crate) fn lenders_so_far(&self) -> u64 {
        self.lenders_so_far
    }

    /// Whether one of the first `count` lenders has yet to finish.
    pub(crate) fn has_lender_among(&self, count: u64) -> bool {
        self.lenders.values().any(|before| *before < count)
    }

    pub(crate) fn locks_everything(&self) -> bool {
        self.everything.is_some()
    }

    pub(crate) fn locks_some_of(&self, slot: Slot) -> bool {
        self.locks_everything()
            || self.parts.values().any(|part| part.slots.contains(&slot.get().into()))
    }

    /// Of the key with this number.
    pub(crate) fn holder(&self, key: u32) -> Option<Name> {
        self.everything.or_else(|| self.holders.get(&key).copied())
    }

    pub(crate) fn part(&self, id: Id) -> Option<&Part> {
        self.parts.get(&id.name())
    }

    pub(crate) fn replies(&self, id: Id, slot: u32) -> Option<&Replies> {
        self.replies.get(&(id.name(), slot))
    }

    pub(crate) fn all_replies(&self) -> impl Iterator<Item = &Replies> {
        self.replies.values()
    }

    /// These slots have left.
    pub(crate) fn drop_replies(&mut self, has_left: impl Fn(Slot) -> bool) {
        let gone = self.replies.extract_if(.., |(_, slot), _| has_left(transaction::slot(*slot)));
        self.bytes -= gone.map(|(_, it)| it.encoded_len()).sum::<usize>();
    }

    pub(crate) fn decision(&self, id: Id) -> Option<&Decision> {
        self.decisions.get(&id.name())
    }

    pub(crate) fn parts(&self) -> impl Iterator<Item = &Part> {
        self.parts.values()
    }

    pub(crate) fn decisions(&self) -> impl Iterator<Item = &Decision> {
        self.decisions.values()
    }

    pub(crate) fn is_fenced(&self, id: Id) -> bool {
        self.fences.get(&id.worker).is_some_and(|fence| id.number <= *fence)
    }

    /// Why these keys cannot be locked now.
    pub(crate) fn obstacle(
        &mut self,
        id: Id,
        rank: Rank,
        keys: &[u32],
        now_ms: u64,
    ) -> Option<Obstacle> {
        if now_ms < self.reserved.1 && (rank as i32) < self.reserved.0 {
            return Some(Obstacle::Reserved);
        }
        let mut holders: Vec<Name> = match rank {
            Rank::Everything => self.parts.keys().copied().collect(),
            _ => keys.iter().filter_map(|key| self.holder(*key)).collect(),
        };
        holders.retain(|holder| *holder != id.name());
        // One that has stalled may not end for long, and the shard's other transactions go on meanwhile.
        let yields = |part: &Part| part.rank() < rank && now_ms < part.overdue_ms;
        if holders.is_empty() {
            self.end_reservation(rank as i32);
            None
        } else if holders.iter().all(|holder| yields(&self.parts[holder])) {
            self.reserved = (rank as i32, now_ms + RESERVED_MS);
            Some(Obstacle::Wait)
        } else {
            Some(Obstacle::Conflict)
        }
    }

    /// Whether slots may leave the shard: it holds no lock, and no decision that is looked for under one of them. If
    /// not, new transactions are turned away for a moment.
    pub(crate) fn lets_go(&mut self, leaves: impl Fn(Slot) -> bool, now_ms: u64) -> bool {
        let is_needed = |it: &&Decision| leaves(transaction::slot(it.id.unwrap_or_default().home));
        let decisions = self.decisions.values().filter(is_needed).map(|it| it.overdue_ms);
        match decisions.chain(self.parts.values().map(|it| it.overdue_ms)).min() {
            None => self.end_reservation(MOVE),
            Some(overdue_ms) => {
                if now_ms < overdue_ms {
                    self.reserved = (MOVE, now_ms + RESERVED_MS);
                }
                return false;
            }
        }
        true
    }

    pub(crate) fn is_reserved_for_move(&self, now_ms: u64) -> bool {
        self.reserved.0 == MOVE && now_ms < self.reserved.1
    }

    fn end_reservation(&mut self, rank: i32) {
        if self.reserved.0 <= rank {
            self.reserved = (0, 0);
        }
    }

    /// The transactions whose coordinators should have been done here by now.
    pub(crate) fn stalled(&self, now_ms: u64) -> impl Iterator<Item = StalledAt> {
        let parts = self.parts.values().map(|it| (it.id, it.slot, it.overdue_ms));
        let decisions = self.decisions.values();
        let decisions = decisions.map(|it| (it.id, it.id.unwrap_or_default().home, it.overdue_ms));
        let overdue = parts.chain(decisions).filter(move |(.., at_ms)| *at_ms <= now_ms);
        overdue.map(|(id, slot, _)| StalledAt { id, slot })
    }
}
