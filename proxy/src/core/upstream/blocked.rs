//! Blocking commands: their shard keeps them until there is something to take, or until it is told
//! that nobody waits any more.

use super::request::{Handle, Kind, Owner, Progress, Request};
use super::{Draft, REQUEST_OVERHEAD_BYTES, Upstream};
use crate::core::index::{LinkIndex, RequestIndex, ShardIndex};
use crate::core::stats::NO_COMMAND;
use bytes::{BufMut, Bytes, BytesMut};
use holdfast_proto::command;
use holdfast_proto::frame::{RecordOp, UnblockReason};
use holdfast_proto::resp::parse_array;
use holdfast_proto::slot::Slot;
use holdfast_proto::transaction::split_peek;
use smallvec::SmallVec;

impl Upstream {
    /// The shard keeps the request and will answer later, says the node of `link`.
    pub(super) fn note_blocked(&mut self, index: RequestIndex, link: LinkIndex) {
        if self.requests.get(index).owner == Owner::Nobody {
            // Its client left; the record that ends the wait is behind it in the lane.
            self.take_out(index);
            return;
        }
        let shard = self.requests.get(index).shard;
        // A later primary has suspended it for want of a link, until it comes again.
        let is_late = self.is_former_primary(shard, link);
        let request = self.requests.get_mut(index);
        request.progress = if is_late { Progress::Waiting } else { Progress::Blocked };
        if !std::mem::replace(&mut request.was_blocked, true) {
            self.router.shards[shard].blocked_bytes += blocked_bytes(request);
        }
        // It may wait for hours: the buffer that it came in with others must not.
        request.body = Bytes::copy_from_slice(&request.body);
        let (slot, seq, ends) = (request.slot, request.seq, request.wait_ends);
        self.leave_lane(index);
        self.offer_room(shard);
        if let Some(reason) = ends {
            self.submit_unblock(shard, slot, seq, reason);
        }
    }

    /// Whether a command of this length may begin to wait. Short ones are bounded by the number of clients.
    pub(crate) fn may_wait(&self, shard: ShardIndex, len: usize) -> bool {
        const SHORT_BYTES: usize = 4096;
        len <= SHORT_BYTES || self.router.shards[shard].blocked_bytes < self.config.held_bytes_max
    }

    /// Tells the shard that the reply of a command that had blocked arrived.
    pub(super) fn release_kept_reply(&mut self, request: &Request) {
        if request.worker == self.lanes.worker {
            self.submit_unblock(request.shard, request.slot, request.seq, UnblockReason::Gone);
        }
    }

    /// It may have blocked without this worker's hearing of it, and would take an element for nobody.
    pub(super) fn unblock_given_up(&mut self, request: &Request) {
        if may_block(request) {
            self.release_kept_reply(request);
        }
    }

    /// The request is to come again. If its client has left it could take an element before its wait is ended.
    pub(super) fn drop_if_abandoned_wait(&mut self, index: RequestIndex) {
        let request = self.requests.get(index);
        if request.owner == Owner::Nobody && !request.was_blocked && may_block(request) {
            self.replace_by_filler(index);
        }
    }

    fn submit_unblock(&mut self, shard: ShardIndex, slot: Slot, seq: u64, reason: UnblockReason) {
        let mut body = BytesMut::with_capacity(9);
        body.put_u64_le(seq);
        body.put_u8(reason as u8);
        self.submit(Draft {
            owner: Owner::Nobody,
            kind: Kind::Write(RecordOp::Unblock),
            flags: 0,
            db: 0,
            slot,
            shard,
            depends_on: Handle::NOWHERE,
            command: NO_COMMAND,
            body: body.freeze(),
        });
    }

    /// Ends the wait of a blocked command by order (CLIENT UNBLOCK): its answer comes as usual.
    pub(crate) fn unblock(&mut self, handle: Handle, reason: UnblockReason) -> bool {
        let Some(request) = self.requests.resolve(handle) else { return false };
        if !request.was_blocked {
            return false;
        }
        let (shard, slot, seq) = (request.shard, request.slot, request.seq);
        // If its session ends first, it begins anew.
        self.requests.get_mut(handle.index).wait_ends = Some(reason);
        self.submit_unblock(shard, slot, seq, reason);
        true
    }

    /// Ends the wait of a blocking command. One that is not known to wait yet may have taken an element,
    /// which must not be lost: its answer is waited for.
    pub(crate) fn unblock_now_or_when_blocked(&mut self, handle: Handle, reason: UnblockReason) {
        if self.requests.resolve(handle).is_some() && !self.unblock(handle, reason) {
            self.requests.get_mut(handle.index).wait_ends = Some(reason);
        }
    }

    /// Whether a blocking command waits: at its shard for an element, or here for a primary.
    pub(crate) fn is_waiting(&self, handle: Handle) -> bool {
        self.requests.resolve(handle).is_some_and(|it| it.was_blocked || it.attempts == 0)
    }

    /// A blocking command that is under way may take what is there. If it blocks, the next record of its lane ends that.
    pub(crate) fn forbid_waiting(&mut self, handle: Handle) {
        let Some(request) = self.requests.resolve(handle).filter(|it| !it.is_expendable) else {
            return;
        };
        let (worker, shard, slot, seq) = (request.worker, request.shard, request.slot, request.seq);
        self.requests.get_mut(handle.index).is_expendable = true;
        if worker == self.lanes.worker {
            self.submit_unblock(shard, slot, seq, UnblockReason::Gone);
        }
    }

    /// The command, while it is not answered.
    pub(crate) fn body_of(&self, handle: Handle) -> Option<bytes::Bytes> {
        self.requests.resolve(handle).map(|request| request.body.clone())
    }

    /// The client of a blocking command left: nothing may be taken for it from now on.
    pub(crate) fn abandon_blocked(&mut self, handle: Handle) {
        let Some(request) = self.requests.resolve(handle) else { return };
        if request.attempts == 0 {
            self.take_out(handle.index);
        } else if request.was_blocked {
            let request = self.take_out(handle.index);
            self.release_kept_reply(&request);
        } else {
            // Whether it has blocked is not known yet. The next record of its lane ends the wait,
            // if there is one.
            let (worker, shard, slot, seq) =
                (request.worker, request.shard, request.slot, request.seq);
            self.requests.get_mut(handle.index).owner = Owner::Nobody;
            if worker == self.lanes.worker {
                self.submit_unblock(shard, slot, seq, UnblockReason::Gone);
            }
        }
    }
}

/// What a request counts for among those that have blocked.
pub(super) fn blocked_bytes(request: &Request) -> usize {
    if request.was_blocked { request.body.len() + REQUEST_OVERHEAD_BYTES } else { 0 }
}

pub(crate) fn may_block(request: &Request) -> bool {
    let mut args = SmallVec::<&[u8], 8>::new();
    let spec = parse_array(&request.body, &mut args)
        .ok()
        .and_then(|_| command::lookup(split_peek(&args).1.first()?));
    request.kind == Kind::Write(RecordOp::Command) && spec.is_some_and(|spec| spec.is_blocking())
}
