//! Long replies to writes, or many short ones. A shard keeps them for the case that the worker asks again, until the worker's next
//! write in the slot confirms them. If none comes by itself, one without effect is sent.

use super::hold::FILLER;
use super::request::{Handle, Kind, Owner, Request};
use super::{Draft, Upstream, WRITE_COMMAND};
use crate::core::stats::NO_COMMAND;
use bytes::Bytes;
use holdfast_proto::slot::Slot;
use std::collections::BTreeMap;

/// Less may stay in a lane.
const LONG_BYTES: usize = 1024;
/// The same if so much stays in all lanes of the worker.
const CROWDED_LONG_BYTES: usize = 128;
const CROWDED_BYTES: usize = 2 * 1024 * 1024;
/// What a reply takes besides its text.
const REPLY_OVERHEAD_BYTES: usize = 16;
/// A slot without a write for this long gets one.
const PERIOD_US: u64 = 100_000;
/// Of the slots that are due, so many are served at a time.
const AT_ONCE: usize = 256;
/// And all in which so much stays: clients can leave that in thousands of slots a second.
const URGENT_BYTES: usize = 2048;
/// Or so many replies: the shards keep tiny ones whatever memory they have.
const URGENT_REPLIES: u16 = 4;

/// Slots in which the shards may keep long replies that were received.
#[derive(Default)]
pub(super) struct LongReplies {
    /// With the lane's next seq when it was looked at last, and whether it is urgent.
    slots: BTreeMap<Slot, (u64, bool)>,
    looked_us: u64,
}

impl Upstream {
    /// The final answer to a request has come.
    #[inline]
    pub(super) fn note_reply(&mut self, request: &Request, bytes: usize) {
        let write = matches!(request.kind, Kind::Write(_)) && request.worker == self.lanes.worker;
        if !write {
            return;
        }
        let (kept, total) = self.lanes.note_kept(request.slot, bytes + REPLY_OVERHEAD_BYTES);
        let bytes = usize::from(kept.bytes);
        if bytes >= if total < CROWDED_BYTES { LONG_BYTES } else { CROWDED_LONG_BYTES } {
            let next_seq = self.lanes.lane(request.slot).next_seq;
            let is_urgent = bytes >= URGENT_BYTES || (kept.replies >= URGENT_REPLIES);
            self.long_replies.slots.insert(request.slot, (next_seq, is_urgent));
        }
    }

    pub(super) fn confirm_long_replies(&mut self) {
        if self.long_replies.slots.is_empty()
            || self.now_us < self.long_replies.looked_us + PERIOD_US
        {
            return;
        }
        self.long_replies.looked_us = self.now_us;
        let mut idle = Vec::new();
        for (slot, (seen, is_urgent)) in &mut self.long_replies.slots {
            let lane = self.lanes.lane(*slot);
            let is_served = idle.len() < AT_ONCE || *is_urgent;
            if lane.next_seq == *seen && lane.unanswered.is_empty() && is_served {
                idle.push(*slot);
            }
            *seen = lane.next_seq;
        }
        for slot in idle {
            self.long_replies.slots.remove(&slot);
            self.confirm(slot);
        }
    }

    /// A new session has other lanes.
    pub(super) fn forget_long_replies(&mut self) {
        self.long_replies.slots.clear();
    }

    fn confirm(&mut self, slot: Slot) {
        let Some(shard) = self.router.shard_of(slot) else { return };
        self.submit(Draft {
            owner: Owner::Nobody,
            kind: WRITE_COMMAND,
            flags: 0,
            db: 0,
            slot,
            shard,
            depends_on: Handle::NOWHERE,
            command: NO_COMMAND,
            body: Bytes::from_static(FILLER),
        });
    }
}
