//! Exactly-once: what each proxy worker has had executed in each slot.
//!
//! A *lane* is (slot, worker). Its records are numbered 1, 2, 3… and executed in that order, each
//! once: a record that comes again gets the reply that was kept, one that comes too early is
//! refused. Lanes are replicated state.

use crate::checkpoint::lanes::LaneRecorder;
use crate::store::lookahead::prefetch_both_ends;
use holdfast_proto::ids::WorkerId;
use holdfast_proto::ranges::Ranges;
use holdfast_proto::slot::{SLOT_COUNT, Slot};
use smallvec::SmallVec;
use std::collections::{BTreeSet, VecDeque};
use std::iter::Sum;
use std::ops::{AddAssign, RangeInclusive, SubAssign};

/// Kept replies of one shard together. Workers confirm long ones at once, so this is reached only with clients
/// that have as much under way at a time.
pub(crate) const KEPT_BYTES_MAX: usize = 64 << 20;
/// Replies up to here are always held, and kept much further than longer ones.
pub(crate) const SHORT_REPLY: usize = 1024;
/// Up to here they are kept whatever there is: to say that one is lost takes nearly as much.
const TINY_REPLY: usize = 128;

/// In place of a reply that is not kept.
pub(crate) const LOST: &[u8] =
    b"-ERR The command was executed, but its reply was lost with the primary\r\n";

/// A reply kept for the case that its record is sent again. The common ones take no memory of
/// their own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Kept {
    Ok,
    Int(i64),
    /// A short encoded reply, such as a null or a score: its length, then its bytes.
    Inline(u8, [u8; INLINE_BYTES]),
    /// Any other reply, encoded. (Doubly boxed: lanes have many of these and most are `Ok`.)
    Bytes(Box<Payload>),
    /// The command blocked; its state is in [`Lane::blocked`].
    Blocked,
}

/// What fits beside the tag and the length.
const INLINE_BYTES: usize = 14;
const _: () = assert!(size_of::<Kept>() == INLINE_BYTES + 2);

/// An encoded reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Payload(pub(crate) Box<[u8]>);

impl Kept {
    pub(crate) fn from_bytes(reply: &[u8]) -> Self {
        if reply == b"+OK\r\n" {
            return Self::Ok;
        }
        let int = reply.strip_circumfix(b":", b"\r\n");
        match int.and_then(crate::types::num::parse_i64) {
            Some(value) => Self::Int(value),
            None if reply.len() <= INLINE_BYTES => {
                let mut bytes = [0; INLINE_BYTES];
                bytes[..reply.len()].copy_from_slice(reply);
                Self::Inline(reply.len() as u8, bytes)
            }
            None => Self::Bytes(Box::new(Payload(reply.into()))),
        }
    }

    /// Appends the reply in RESP.
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Ok => out.extend_from_slice(b"+OK\r\n"),
            Self::Int(value) => {
                out.push(b':');
                out.extend_from_slice(itoa::Buffer::new().format(*value).as_bytes());
                out.extend_from_slice(b"\r\n");
            }
            Self::Inline(len, bytes) => out.extend_from_slice(&bytes[..usize::from(*len)]),
            Self::Bytes(payload) => out.extend_from_slice(&payload.0),
            Self::Blocked => {}
        }
    }

    fn memory(&self) -> KeptBytes {
        match self {
            Self::Bytes(payload) => KeptBytes::of_payload(payload.0.len()),
            _ => KeptBytes { all: size_of::<Self>(), ..KeptBytes::default() },
        }
    }
}

/// What kept replies take.
#[derive(Clone, Copy, Debug, Default)]
struct KeptBytes {
    all: usize,
    /// Without tiny ones. Each lane may have some for good, and they must not leave others no room.
    bounded: usize,
    /// Without short ones, of which each worker may leave megabytes for good.
    long: usize,
}

impl KeptBytes {
    fn of_payload(len: usize) -> Self {
        let all = size_of::<Kept>() + size_of::<Payload>() + 16 + len;
        let beyond = |len_max| if len > len_max { all } else { 0 };
        Self { all, bounded: beyond(TINY_REPLY), long: beyond(SHORT_REPLY) }
    }
}

/// How far kept replies may go with one more.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeptRoom {
    /// All but tiny ones.
    pub(crate) bytes: usize,
    /// The long ones among them.
    pub(crate) long_bytes: usize,
}

impl AddAssign for KeptBytes {
    fn add_assign(&mut self, more: Self) {
        self.all += more.all;
        self.bounded += more.bounded;
        self.long += more.long;
    }
}

impl SubAssign for KeptBytes {
    fn sub_assign(&mut self, less: Self) {
        self.all -= less.all;
        self.bounded -= less.bounded;
        self.long -= less.long;
    }
}

impl Sum for KeptBytes {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        let mut sum = Self::default();
        parts.for_each(|part| sum += part);
        sum
    }
}

/// Replies of consecutive records. Most lanes have one record under way or none, and need no memory
/// beside their own.
pub(crate) type Replies = SmallVec<Kept, 1>;

/// A command that blocked and whose end the worker has not confirmed yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BlockedCommand {
    pub(crate) seq: u64,
    /// `None` while it waits.
    pub(crate) reply: Option<Kept>,
}

/// The record of one worker in one slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Lane {
    pub(crate) worker: WorkerId,
    /// The seq to be executed next.
    pub(crate) next: u64,
    /// Replies of `next - replies.len() .. next`.
    pub(crate) replies: Replies,
    /// By their seq.
    pub(crate) blocked: VecDeque<BlockedCommand>,
}

/// What a record with some seq means to its lane.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// Execute it, then call [`Lanes::keep`].
    Execute,
    /// It was executed; answer this.
    Kept(Kept),
    /// It was executed, blocked, and still waits.
    StillBlocked,
    /// It was executed and the worker has confirmed the answer: nothing is known any more.
    Forgotten,
    /// A record before it is missing; `next` is the one expected.
    Gap { next: u64 },
    /// The lane is unknown or the worker is retired.
    SessionExpired,
}

/// All lanes of the shard.
#[derive(Default)]
pub(crate) struct Lanes {
    /// One list per slot, ordered by worker; empty until the first lane is made.
    slots: Vec<Vec<Lane>>,
    /// The [numbers](WorkerId::number) of workers that may not come back.
    retired: Ranges,
    /// The highest number that has had a lane.
    last_worker: u64,
    count: usize,
    kept: KeptBytes,
    /// Of the checkpoint under way.
    pub(crate) recorder: Option<Box<LaneRecorder>>,
}

impl Lanes {
    /// Decides what to do with record `seq`, and forgets replies that the worker has confirmed.
    pub(crate) fn admit(
        &mut self,
        slot: Slot,
        worker: WorkerId,
        seq: u64,
        first_unacked: u64,
    ) -> Admission {
        self.preserve(slot);
        if !self.exists_or_new(slot, worker, seq) {
            return Admission::SessionExpired;
        }
        let lane = self.lane_mut(slot, worker).expect("the lane exists");
        let freed = lane.confirm(first_unacked);
        let admission = match seq.cmp(&lane.next) {
            std::cmp::Ordering::Equal => Admission::Execute,
            std::cmp::Ordering::Greater => Admission::Gap { next: lane.next },
            std::cmp::Ordering::Less => lane.repeated(seq),
        };
        self.kept -= freed;
        admission
    }

    /// What is kept of a reply. If there is no room for it, only that the command was executed: a client is told so if
    /// the primary dies before the reply has left.
    #[inline]
    pub(crate) fn to_keep(&self, reply: &[u8], room: KeptRoom) -> Kept {
        let more = KeptBytes::of_payload(reply.len());
        let fits = more.bounded == 0
            || (self.kept.bounded + more.bounded <= room.bytes
                && self.kept.long + more.long <= room.long_bytes);
        Kept::from_bytes(if fits { reply } else { LOST })
    }

    /// Keeps of long replies only that their commands were executed, if they take over `borne`: until they take `bytes_max`.
    pub(crate) fn shed(&mut self, borne: usize, bytes_max: usize) {
        if self.kept.bounded <= borne {
            return;
        }
        // The longest first: few clients lose theirs then.
        for len_max in [1 << 20, 32 << 10, SHORT_REPLY, TINY_REPLY] {
            self.shed_beyond(len_max, bytes_max);
        }
    }

    fn shed_beyond(&mut self, len_max: usize, bytes_max: usize) {
        let replies = self.slots.iter_mut().flatten().flat_map(|lane| {
            let blocked = lane.blocked.iter_mut().filter_map(|blocked| blocked.reply.as_mut());
            lane.replies.iter_mut().chain(blocked)
        });
        for reply in replies.filter(|it| matches!(it, Kept::Bytes(it) if it.0.len() > len_max)) {
            if self.kept.bounded <= bytes_max {
                break;
            }
            self.kept -= std::mem::replace(reply, Kept::from_bytes(LOST)).memory();
            self.kept += reply.memory();
        }
    }

    /// Keeps the reply of the record that was just executed.
    pub(crate) fn keep(&mut self, slot: Slot, worker: WorkerId, reply: Kept) {
        let memory = reply.memory();
        let lane = self.lane_mut(slot, worker).expect("the record was admitted to its lane");
        if reply == Kept::Blocked {
            lane.blocked.push_back(BlockedCommand { seq: lane.next, reply: None });
        }
        lane.next += 1;
        lane.replies.push(reply);
        self.kept += memory;
    }

    /// Keeps the final reply of a command that had blocked.
    pub(crate) fn unblocked(&mut self, slot: Slot, worker: WorkerId, seq: u64, reply: Kept) {
        self.preserve(slot);
        let memory = reply.memory();
        let Some(lane) = self.lane_mut(slot, worker) else { return };
        if let Some(at) = lane.find_blocked(seq) {
            lane.blocked[at].reply = Some(reply);
            self.kept += memory;
        }
    }

    /// Forgets a command that had blocked; `true` if it was known.
    pub(crate) fn forget_blocked(&mut self, slot: Slot, worker: WorkerId, seq: u64) -> bool {
        self.preserve(slot);
        let Some(lane) = self.lane_mut(slot, worker) else { return false };
        let Some(at) = lane.find_blocked(seq) else {
            return false;
        };
        let memory =
            lane.blocked.remove(at).and_then(|it| Some(it.reply?.memory())).unwrap_or_default();
        // Nothing counts the room, and each slot has a lane.
        if lane.blocked.capacity() > 4 * lane.blocked.len().max(1) {
            lane.blocked.shrink_to_fit();
        }
        self.kept -= memory;
        true
    }

    /// The next seq of a lane, `None` if there is no such lane.
    pub(crate) fn next(&self, slot: Slot, worker: WorkerId) -> Option<u64> {
        self.lane(slot, worker).map(|lane| lane.next)
    }

    /// Drops every lane of the workers with these numbers and refuses them from now on.
    pub(crate) fn retire(&mut self, workers: RangeInclusive<WorkerId>) {
        self.retired.insert(workers.start().0, workers.end().0);
        self.drop_lanes(&workers);
    }

    /// The same for all that have lanes, in one pass: there may be hundreds, with a lane in each slot.
    pub(crate) fn retire_all(&mut self) {
        for worker in self.workers().into_iter().map(WorkerId::number) {
            self.retired.insert(worker.0, worker.0);
        }
        self.drop_lanes(&(WorkerId(0)..=WorkerId(u64::MAX)));
    }

    fn drop_lanes(&mut self, workers: &RangeInclusive<WorkerId>) {
        for (slot, lanes) in self.slots.iter_mut().enumerate() {
            let goes = |lane: &Lane| workers.contains(&lane.worker.number());
            if !lanes.iter().any(goes) {
                continue;
            }
            if let Some(recorder) = &mut self.recorder {
                let slot = Slot::new(slot as u16).expect("there are as many lists as slots");
                recorder.preserve(slot, lanes);
            }
            for lane in lanes.extract_if(.., |lane| goes(lane)) {
                self.count -= 1;
                self.kept -= lane.kept_memory();
            }
        }
    }

    /// Every lane with its slot, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Slot, &Lane)> {
        self.slots.iter().enumerate().flat_map(|(slot, lanes)| {
            let slot = Slot::new(slot as u16).expect("there are as many lists as slots");
            lanes.iter().map(move |lane| (slot, lane))
        })
    }

    /// Those that have lanes.
    pub(crate) fn workers(&self) -> BTreeSet<WorkerId> {
        self.slots.iter().flatten().map(|lane| lane.worker).collect()
    }

    pub(crate) fn retired(&self) -> impl ExactSizeIterator<Item = (u64, u64)> {
        self.retired.iter()
    }

    /// The highest id that has had a lane or is retired.
    pub(crate) fn last_worker(&self) -> u64 {
        self.retired.iter().last().map_or(0, |(_, last)| last).max(self.last_worker)
    }

    /// The lanes of one slot.
    pub(crate) fn of_slot(&self, slot: Slot) -> &[Lane] {
        self.slots.get(slot.index()).map_or(&[], Vec::as_slice)
    }

    /// Takes a lane that has come with its slot.
    pub(crate) fn move_in(&mut self, slot: Slot, lane: Lane) {
        if !self.is_retired(lane.worker) {
            self.preserve(slot);
            self.restore(slot, lane);
        }
    }

    pub(crate) fn is_retired(&self, worker: WorkerId) -> bool {
        self.retired.contains(worker.number().0)
    }

    /// Drops the lanes of a slot that has left.
    pub(crate) fn move_out(&mut self, slot: Slot) {
        self.preserve(slot);
        for lane in std::mem::take(self.slot_mut(slot)) {
            self.count -= 1;
            self.kept -= lane.kept_memory();
        }
    }

    /// For a repair. Worker ids that were seen here stay used.
    pub(crate) fn take_all_of(&mut self, other: Self) {
        *self = Self { last_worker: self.last_worker.max(other.last_worker), ..other };
    }

    /// Puts back a lane from a checkpoint.
    pub(crate) fn restore(&mut self, slot: Slot, lane: Lane) {
        let kept = lane.kept_memory();
        self.last_worker = self.last_worker.max(lane.worker.number().0);
        let lanes = self.slot_mut(slot);
        if let Err(at) = lanes.binary_search_by_key(&lane.worker, |lane| lane.worker) {
            lanes.reserve_exact(1);
            lanes.insert(at, lane);
            self.count += 1;
            self.kept += kept;
        }
    }

    /// Lets the checkpoint under way have the lanes of a slot as they are, before they change.
    #[inline]
    pub(crate) fn preserve(&mut self, slot: Slot) {
        if let Some(recorder) = &mut self.recorder {
            let lanes = self.slots.get(slot.index()).map_or(&[][..], Vec::as_slice);
            recorder.preserve(slot, lanes);
        }
    }

    /// See [`crate::store::lookahead`]: where the lanes of a slot are …
    #[inline]
    pub(crate) fn prefetch_list(&self, slot: Slot) {
        prefetch_both_ends(self.slots.as_ptr().wrapping_add(slot.index()));
    }

    /// … then the first of them.
    #[inline]
    pub(crate) fn prefetch(&self, slot: Slot) {
        if let Some(lanes) = self.slots.get(slot.index()) {
            prefetch_both_ends(lanes.as_ptr());
        }
    }

    /// Approximate bytes.
    pub(crate) fn memory(&self) -> usize {
        self.slots.len() * size_of::<Vec<Lane>>()
            + self.count * (size_of::<Lane>() + 16)
            + self.kept.all
    }

    /// The part of it that is replies.
    pub(crate) fn kept_bytes(&self) -> usize {
        self.kept.all
    }

    fn lane(&self, slot: Slot, worker: WorkerId) -> Option<&Lane> {
        let lanes = self.slots.get(slot.index())?;
        let at = lanes.binary_search_by_key(&worker, |lane| lane.worker).ok()?;
        Some(&lanes[at])
    }

    fn lane_mut(&mut self, slot: Slot, worker: WorkerId) -> Option<&mut Lane> {
        let lanes = self.slots.get_mut(slot.index())?;
        let at = lanes.binary_search_by_key(&worker, |lane| lane.worker).ok()?;
        Some(&mut lanes[at])
    }

    /// Makes a lane that begins; `false` if there is none and none may begin.
    fn exists_or_new(&mut self, slot: Slot, worker: WorkerId, seq: u64) -> bool {
        if self.lane(slot, worker).is_none() {
            if seq != 1 || self.is_retired(worker) {
                return false;
            }
            let lane = Lane { worker, next: 1, replies: Replies::new(), blocked: VecDeque::new() };
            self.restore(slot, lane);
        }
        true
    }

    fn slot_mut(&mut self, slot: Slot) -> &mut Vec<Lane> {
        if self.slots.is_empty() {
            self.slots.resize_with(usize::from(SLOT_COUNT), Vec::new);
        }
        &mut self.slots[slot.index()]
    }
}

impl Lane {
    /// Forgets the replies below `first_unacked`; returns their bytes. While less than half of a
    /// long row is confirmed it stays, so that moving the rest costs constant time on average.
    fn confirm(&mut self, first_unacked: u64) -> KeptBytes {
        let first = self.next - self.replies.len() as u64;
        let confirmed = first_unacked.saturating_sub(first).min(self.replies.len() as u64) as usize;
        if confirmed * 2 < self.replies.len() || confirmed == 0 {
            return KeptBytes::default();
        }
        let freed = self.replies.drain(..confirmed).map(|reply| reply.memory()).sum();
        if self.replies.is_empty() && self.replies.spilled() {
            // Or every lane that once had two records under way would cost another miss of the cache for good.
            self.replies = Replies::new();
        } else if self.replies.capacity() > 64.max(8 * self.replies.len()) {
            self.replies.shrink_to_fit();
        }
        freed
    }

    fn find_blocked(&self, seq: u64) -> Option<usize> {
        self.blocked.binary_search_by_key(&seq, |blocked| blocked.seq).ok()
    }

    fn repeated(&self, seq: u64) -> Admission {
        if let Some(at) = self.find_blocked(seq) {
            return self.blocked[at].reply.clone().map_or(Admission::StillBlocked, Admission::Kept);
        }
        let first = self.next - self.replies.len() as u64;
        match seq.checked_sub(first).and_then(|at| self.replies.get(at as usize)) {
            None | Some(Kept::Blocked) => Admission::Forgotten,
            Some(reply) => Admission::Kept(reply.clone()),
        }
    }

    fn kept_memory(&self) -> KeptBytes {
        let blocked = self.blocked.iter().filter_map(|blocked| blocked.reply.as_ref());
        self.replies.iter().chain(blocked).map(Kept::memory).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn room_for_long(long_bytes: usize) -> KeptRoom {
        KeptRoom { bytes: 2 * long_bytes, long_bytes }
    }

    #[test]
    fn a_lane_does_not_keep_the_room_of_a_burst() {
        let (mut lanes, slot, worker) = (Lanes::default(), Slot::default(), WorkerId(1));
        let lane = Lane { worker, next: 1, replies: Replies::new(), blocked: VecDeque::new() };
        lanes.slots = vec![vec![lane]];
        (0..1000).for_each(|_| lanes.keep(slot, worker, Kept::Blocked));
        (1..1000).for_each(|seq| assert!(lanes.forget_blocked(slot, worker, seq)));
        let lane = lanes.lane_mut(slot, worker).unwrap();
        lane.confirm(1000);
        assert!(lane.blocked.capacity() <= 4 && lane.replies.capacity() <= 4);
    }

    #[test]
    fn the_last_worker_is_one_that_has_written_or_is_retired() {
        let mut lanes = Lanes::default();
        lanes.retire(WorkerId(1)..=WorkerId(5));
        assert_eq!(lanes.last_worker(), 5);
        for worker in [9, 7] {
            assert_eq!(lanes.admit(Slot::default(), WorkerId(worker), 1, 1), Admission::Execute);
        }
        assert_eq!(lanes.last_worker(), 9);
    }

    #[test]
    fn workers_with_one_number_have_lanes_of_their_own_and_are_retired_together() {
        let (mut lanes, slot) = (Lanes::default(), Slot::default());
        let [first, second, other] =
            [(7, 1), (7, 2), (8, 0)].map(|(id, random)| WorkerId(id).with_nonce(random));
        for worker in [first, second, other] {
            assert_eq!(lanes.admit(slot, worker, 1, 1), Admission::Execute);
            lanes.keep(slot, worker, Kept::from_bytes(b"+OK\r\n"));
        }
        assert_eq!(lanes.last_worker(), 8);
        lanes.retire(WorkerId(1)..=WorkerId(7));
        assert_eq!(lanes.workers(), [other].into());
        assert_eq!(lanes.admit(slot, second, 1, 1), Admission::SessionExpired);
    }

    #[test]
    fn kept_replies_have_a_budget() {
        let (mut lanes, worker, slot) = (Lanes::default(), WorkerId(7), Slot::default());
        let long = |lanes: &mut Lanes, seq| {
            assert_eq!(lanes.admit(slot, worker, seq, 1), Admission::Execute);
            let kept =
                lanes.to_keep(&vec![b'x'; KEPT_BYTES_MAX / 4], room_for_long(KEPT_BYTES_MAX));
            lanes.keep(slot, worker, kept);
        };
        (1..=10).for_each(|seq| long(&mut lanes, seq));
        assert!(lanes.memory() < KEPT_BYTES_MAX * 11 / 10, "{}", lanes.memory());
        let Admission::Kept(Kept::Bytes(reply)) = lanes.admit(slot, worker, 10, 1) else {
            panic!()
        };
        assert!(reply.0.starts_with(b"-ERR The command was executed"));
        // All are confirmed: there is room for long ones again.
        assert_eq!(lanes.admit(slot, worker, 11, 11), Admission::Execute);
        assert_eq!((lanes.kept.all, lanes.kept.bounded, lanes.kept.long), (0, 0, 0));
    }

    #[test]
    fn tiny_replies_that_rest_in_lanes_leave_others_their_room() {
        let (mut lanes, slot) = (Lanes::default(), Slot::default());
        for worker in (1..=100).map(WorkerId) {
            assert_eq!(lanes.admit(slot, worker, 1, 1), Admission::Execute);
            lanes.keep(slot, worker, lanes.to_keep(&[b'x'; 100], room_for_long(0)));
        }
        assert!(lanes.kept_bytes() > 10_000);
        let long = [b'x'; 2000];
        assert_eq!(lanes.to_keep(&long, room_for_long(4000)), Kept::from_bytes(&long));
    }

    #[test]
    fn short_replies_that_rest_in_lanes_leave_long_ones_their_room() {
        let (mut lanes, slot, room) = (Lanes::default(), Slot::default(), room_for_long(50_000));
        let long = [b'x'; 2000];
        for worker in (1..=1000).map(WorkerId) {
            if worker.0 == 100 {
                assert_eq!(lanes.to_keep(&long, room), Kept::from_bytes(&long));
            }
            assert_eq!(lanes.admit(slot, worker, 1, 1), Admission::Execute);
            lanes.keep(slot, worker, lanes.to_keep(&[b'x'; 500], room));
        }
        assert_eq!(lanes.to_keep(&long, room), Kept::from_bytes(LOST));
        assert!(lanes.kept.bounded <= room.bytes, "or what is admitted has others shed");
    }
}
