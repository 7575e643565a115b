//! The worker's side of the exactly-once lanes: one counter per hash slot.
//!
//! A lane is (worker id, slot). Its `seq` is given when a write is sent for the first time, never
//! when it is queued: a request that waits for a primary and gives up leaves no hole.

use super::request::List;
use holdfast_proto::ids::WorkerId;
use holdfast_proto::slot::{SLOT_COUNT, Slot};

/// One lane: 16 bytes, so all 16,384 of a worker take 256 KiB.
#[derive(Clone, Copy)]
pub(crate) struct Lane {
    /// The seq of the next write.
    pub(crate) next_seq: u64,
    /// Sent writes without an answer, in the order of their seq. Blocked ones are not among them.
    pub(crate) unanswered: List,
}

/// About what the shard keeps of a lane's answered writes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Kept {
    pub(crate) bytes: u16,
    pub(crate) replies: u16,
}

/// All lanes of the present session.
pub(crate) struct Lanes {
    /// The session: given by the sentinels, replaced when a shard says that it expired.
    pub(crate) worker: WorkerId,
    lanes: Vec<Lane>,
    kept: Vec<Kept>,
    /// The bytes of all.
    kept_total: usize,
}

impl Lanes {
    pub(crate) fn new(worker: WorkerId) -> Self {
        let lane = Lane { next_seq: 1, unanswered: List::EMPTY };
        let count = SLOT_COUNT as usize;
        Self { worker, lanes: vec![lane; count], kept: vec![Kept::default(); count], kept_total: 0 }
    }

    pub(crate) fn lane(&self, slot: Slot) -> &Lane {
        &self.lanes[slot.index()]
    }

    pub(crate) fn lane_mut(&mut self, slot: Slot) -> &mut Lane {
        &mut self.lanes[slot.index()]
    }

    /// Takes the next seq of a lane.
    pub(crate) fn take_seq(&mut self, slot: Slot) -> u64 {
        let lane = self.lane_mut(slot);
        let seq = lane.next_seq;
        lane.next_seq += 1;
        if lane.unanswered.is_empty() {
            // This write confirms all others.
            self.kept_total -= usize::from(std::mem::take(&mut self.kept[slot.index()]).bytes);
        }
        seq
    }

    /// The shard keeps a reply of so many bytes until it is confirmed. Returns what it keeps of the lane, and the bytes of all lanes.
    pub(crate) fn note_kept(&mut self, slot: Slot, bytes: usize) -> (Kept, usize) {
        let kept = &mut self.kept[slot.index()];
        let before = kept.bytes;
        kept.bytes = before.saturating_add(u16::try_from(bytes).unwrap_or(u16::MAX));
        kept.replies = kept.replies.saturating_add(1);
        self.kept_total += usize::from(kept.bytes - before);
        (*kept, self.kept_total)
    }
}
