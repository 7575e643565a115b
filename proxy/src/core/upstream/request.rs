//! Every request that is not answered yet, and the two orders it stands in.
//!
//! A request lives from the moment it is routed until its final answer. It is linked into the list
//! of its shard (the order in which requests are sent, and sent again after a failover) and, if it
//! is a write that was sent, into the list of its lane (the order of `seq`). Window and hold queue
//! are the same list: holding means nothing but marking its requests as not sent.
//!
//! Hot path: entries are reused, nothing here allocates once the slab has grown.

use super::lane::Lanes;
use crate::core::index::{ClientIndex, RequestIndex, ShardIndex};
use bytes::Bytes;
use holdfast_proto::frame::{Predecessor, ReadOp, RecordOp, UnblockReason};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::slot::Slot;
use index_vec::IndexVec;
use std::collections::BTreeMap;

/// "No entry" in the links of the lists.
pub(crate) const NONE: RequestIndex = RequestIndex::from_raw_unchecked(u32::MAX);

/// A reference that notices when the entry has been reused for another request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Handle {
    pub(crate) index: RequestIndex,
    birth: u64,
}

impl Handle {
    /// Refers to no request.
    pub(crate) const NOWHERE: Self = Self { index: NONE, birth: 0 };
}

/// Item `reply` of the reply queue of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Asker {
    pub(crate) client: ClientIndex,
    pub(crate) generation: u32,
    pub(crate) reply: u32,
}

/// Who waits for the answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Owner {
    /// The client left or was answered with an error, or the proxy itself asked.
    Nobody,
    Client(Asker),
    /// A question after the body of a script.
    Lookup {
        index: u32,
    },
    /// A question of an inquiry.
    Inquiry {
        id: u64,
    },
    /// A command queued in a client's transaction that EXEC waits for.
    Queued {
        client: ClientIndex,
        generation: u32,
        position: u32,
    },
    /// One part of a round of a read over several shards.
    Snapshot {
        index: u32,
        part: u32,
        asker: Asker,
    },
    /// A round of a transaction over shards.
    Transaction {
        number: u64,
        part: u32,
        /// Only of the round that executes the client's scripts.
        asker: Option<Asker>,
    },
    /// A step in settling one that has stalled, at the shard of this slot.
    Recovery {
        number: u64,
        slot: u32,
    },
    /// One key of a command that may wait for keys of several shards.
    Wait {
        round: u32,
        part: u32,
        asker: Asker,
    },
    /// One part of a command that went to several shards.
    Scatter {
        index: u32,
        part: u32,
        /// `None`: the command is part of a transaction.
        asker: Option<Asker>,
    },
}

impl Owner {
    /// The client that gets an answer made of this one.
    pub(crate) fn asker(self) -> Option<Asker> {
        match self {
            Self::Client(asker) | Self::Snapshot { asker, .. } | Self::Wait { asker, .. } => {
                Some(asker)
            }
            Self::Scatter { asker, .. } | Self::Transaction { asker, .. } => asker,
            Self::Nobody
            | Self::Recovery { .. }
            | Self::Lookup { .. }
            | Self::Inquiry { .. }
            | Self::Queued { .. } => None,
        }
    }
}

/// What is asked of the shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Read(ReadOp),
    Write(RecordOp),
}

/// Where a request stands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Progress {
    /// To be sent when its shard can take it. If it was sent before, `attempts` is not 0.
    Waiting,
    /// Sent to the present primary.
    Sent,
    /// Answered "blocked": the shard keeps it and will answer under the same tag.
    Blocked,
}

/// One unanswered request.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) owner: Owner,
    pub(crate) kind: Kind,
    pub(crate) progress: Progress,
    /// Flags of the record or read frame.
    pub(crate) flags: u8,
    pub(crate) db: u16,
    pub(crate) slot: Slot,
    /// Index of the shard in the router.
    pub(crate) shard: ShardIndex,
    /// How often it was sent. 0 means that it surely was not executed.
    pub(crate) attempts: u32,
    /// The node that has it now remembers what this script or transaction has read.
    pub(crate) is_tracked: bool,
    /// Its client's input has ended, and it is stuck at a primary or may block. If the shard defers it or loses its
    /// primary it is not sent again, and the rest of the client's pipeline is dropped.
    pub(crate) is_expendable: bool,
    /// Its primary's link broke while it was there: how much that counts against it; 0: it did not.
    pub(crate) lost: u8,
    /// Of a read or a long script: the sum of these, for the primaries that were replaced after that.
    pub(crate) outlived: u8,
    /// Position in its lane; given when it is sent for the first time. 0 for reads.
    pub(crate) seq: u64,
    /// The session under which `seq` was given.
    pub(crate) worker: WorkerId,
    /// The client's last write to the shard before this request, which is not executed before that one.
    pub(crate) depends_on: Handle,
    /// When the client's bytes were read, in microseconds of the core's clock.
    pub(crate) received_us: u64,
    /// Which command, for statistics.
    pub(crate) command: u16,
    /// It stands in the list of its lane.
    pub(crate) in_lane: bool,
    /// Has it been answered "blocked" ever: its kept reply is to be released by a record.
    pub(crate) was_blocked: bool,
    /// If it blocks, its wait is to be ended for this reason.
    pub(crate) wait_ends: Option<UnblockReason>,
    /// The shard refused it because the session expired, at its first sending.
    pub(crate) refused_unexecuted: bool,
    /// Slots have moved so that it must not be executed as it is.
    pub(crate) outdated: bool,
    /// It is not sent because the write before it is at another shard.
    pub(crate) held_back: bool,
    pub(crate) body: Bytes,
}

struct Entry {
    request: Option<Request>,
    /// Value of `generation` when the entry was taken.
    birth: u64,
    /// Grows with each sending and each reuse; part of the tag, so that an answer to an older
    /// sending is told from one to the present sending.
    generation: u32,
    shard_links: Links,
    lane_links: Links,
}

/// Neighbours in one of the two lists; `next` also links free entries.
#[derive(Clone, Copy)]
struct Links {
    previous: RequestIndex,
    next: RequestIndex,
}

const UNLINKED: Links = Links { previous: NONE, next: NONE };

/// Ends of a list of requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct List {
    pub(crate) head: RequestIndex,
    pub(crate) tail: RequestIndex,
}

impl List {
    pub(crate) const EMPTY: Self = Self { head: NONE, tail: NONE };

    pub(crate) fn is_empty(&self) -> bool {
        self.head == NONE
    }
}

/// The slab of requests.
pub(crate) struct Requests {
    entries: IndexVec<RequestIndex, Entry>,
    free: RequestIndex,
    len: usize,
    /// Writes that ended before they had a place in their lane, each with the unanswered one before it: who was
    /// to wait for the first waits for the second.
    skipped: BTreeMap<Handle, Handle>,
}

impl Requests {
    pub(crate) fn new() -> Self {
        Self { entries: IndexVec::new(), free: NONE, len: 0, skipped: BTreeMap::new() }
    }

    /// How many requests are not answered.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn insert(&mut self, request: Request) -> RequestIndex {
        self.len += 1;
        if self.free == NONE {
            return self.entries.push(Entry {
                request: Some(request),
                birth: 0,
                generation: 0,
                shard_links: UNLINKED,
                lane_links: UNLINKED,
            });
        }
        let index = self.free;
        let entry = &mut self.entries[index];
        self.free = entry.shard_links.next;
        entry.generation = entry.generation.wrapping_add(1);
        entry.birth += 1;
        entry.shard_links = UNLINKED;
        entry.lane_links = UNLINKED;
        entry.request = Some(request);
        index
    }

    /// Takes a request out of the slab. It must not be linked in any list.
    pub(crate) fn remove(&mut self, index: RequestIndex) -> Request {
        let entry = &mut self.entries[index];
        let request = entry.request.take().expect("a linked entry holds a request");
        // Answers to any sending of it are late from now on.
        entry.generation = entry.generation.wrapping_add(1);
        entry.shard_links = Links { previous: NONE, next: self.free };
        self.free = index;
        self.len -= 1;
        request
    }

    pub(crate) fn get(&self, index: RequestIndex) -> &Request {
        self.entries[index].request.as_ref().expect("a linked entry holds a request")
    }

    pub(crate) fn get_mut(&mut self, index: RequestIndex) -> &mut Request {
        self.entries[index].request.as_mut().expect("a linked entry holds a request")
    }

    pub(crate) fn handle(&self, index: RequestIndex) -> Handle {
        Handle { index, birth: self.entries[index].birth }
    }

    /// The request that a handle was made for, if it is still unanswered.
    pub(crate) fn resolve(&self, handle: Handle) -> Option<&Request> {
        let entry = self.entries.get(handle.index)?;
        if entry.birth != handle.birth { None } else { entry.request.as_ref() }
    }

    /// A tag for a new sending; answers to earlier sendings no longer match.
    pub(crate) fn renew_tag(&mut self, index: RequestIndex) -> u64 {
        let entry = &mut self.entries[index];
        entry.generation = entry.generation.wrapping_add(1);
        u64::from(entry.generation) << 32 | u64::from(index.raw())
    }

    /// The entry that a tag names, if it is the tag of its latest sending.
    pub(crate) fn of_tag(&self, tag: u64) -> Option<RequestIndex> {
        let index = RequestIndex::from_raw(tag as u32);
        let entry = self.entries.get(index)?;
        let current = entry.generation == (tag >> 32) as u32 && entry.request.is_some();
        current.then_some(index)
    }

    /// The write that must be executed before a request, if any is unanswered: the last one that its client sent
    /// to the shard before it. That one in turn waits for those before it.
    pub(crate) fn before(&self, request: &Request) -> Option<&Request> {
        self.resolve(self.unskipped(request.depends_on))
    }

    fn unskipped(&self, mut handle: Handle) -> Handle {
        // The one before a skipped write may end with its session later.
        while let Some(before) = self.skipped.get(&handle) {
            handle = *before;
        }
        handle
    }

    /// What the record of a write says of the one before it. In one lane the order needs no word.
    pub(crate) fn predecessor(&self, write: &Request) -> Option<Predecessor> {
        let before = self.before(write)?;
        let apart = before.in_lane && before.slot != write.slot && before.worker == write.worker;
        apart.then_some(Predecessor { slot: before.slot, seq: before.seq as u32 })
    }

    /// A write ends that has no place in its lane.
    pub(crate) fn skip(&mut self, index: RequestIndex) {
        let before = self.unskipped(self.get(index).depends_on);
        if self.resolve(before).is_some() {
            self.skipped.insert(self.handle(index), before);
        }
    }

    /// Forgets skipped writes that nobody needs to look past any more. `last_writes`: of all clients.
    pub(crate) fn forget_skipped(&mut self, last_writes: impl Iterator<Item = Handle>) {
        /// With so few it is not worth looking who names them.
        const FEW: usize = 1024;
        let end = |skipped: Handle| (skipped, self.unskipped(skipped));
        let is_needed = |(_, before): &(Handle, Handle)| self.resolve(*before).is_some();
        self.skipped = if self.skipped.len() <= FEW {
            self.skipped.keys().copied().map(end).filter(is_needed).collect()
        } else {
            let requests = self.entries.iter().filter_map(|entry| entry.request.as_ref());
            let named = requests.map(|request| request.depends_on).chain(last_writes);
            named.filter(|it| self.skipped.contains_key(it)).map(end).filter(is_needed).collect()
        };
    }

    pub(crate) fn next_in_shard(&self, index: RequestIndex) -> RequestIndex {
        self.entries[index].shard_links.next
    }

    pub(crate) fn push_to_shard(&mut self, list: &mut List, index: RequestIndex) {
        push(&mut self.entries, list, index, |entry| &mut entry.shard_links);
    }

    pub(crate) fn unlink_from_shard(&mut self, list: &mut List, index: RequestIndex) {
        unlink(&mut self.entries, list, index, |entry| &mut entry.shard_links);
    }

    pub(crate) fn push_to_lane(&mut self, list: &mut List, index: RequestIndex) {
        push(&mut self.entries, list, index, |entry| &mut entry.lane_links);
    }

    pub(crate) fn unlink_from_lane(&mut self, list: &mut List, index: RequestIndex) {
        unlink(&mut self.entries, list, index, |entry| &mut entry.lane_links);
    }

    /// The smallest unanswered seq of a lane.
    pub(crate) fn first_unacked(&self, lanes: &Lanes, slot: Slot) -> u64 {
        let lane = lanes.lane(slot);
        if lane.unanswered.is_empty() { lane.next_seq } else { self.get(lane.unanswered.head).seq }
    }
}

fn push(
    entries: &mut IndexVec<RequestIndex, Entry>,
    list: &mut List,
    index: RequestIndex,
    links: impl Fn(&mut Entry) -> &mut Links,
) {
    *links(&mut entries[index]) = Links { previous: list.tail, next: NONE };
    if list.tail == NONE {
        list.head = index;
    } else {
        links(&mut entries[list.tail]).next = index;
    }
    list.tail = index;
}

fn unlink(
    entries: &mut IndexVec<RequestIndex, Entry>,
    list: &mut List,
    index: RequestIndex,
    links: impl Fn(&mut Entry) -> &mut Links,
) {
    let Links { previous, next } = std::mem::replace(links(&mut entries[index]), UNLINKED);
    if previous == NONE {
        list.head = next;
    } else {
        links(&mut entries[previous]).next = next;
    }
    if next == NONE {
        list.tail = previous;
    } else {
        links(&mut entries[next]).previous = previous;
    }
}

#[cfg(test)]
impl Requests {
    pub(crate) fn skipped_count(&self) -> usize {
        self.skipped.len()
    }
}
