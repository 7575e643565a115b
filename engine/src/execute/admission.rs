//! Whether a client's request is executed now, answered from its lane, or deferred to a later batch.

use crate::Engine;
use crate::commands;
use crate::may_run_script;
use crate::migration::Gate;
use crate::session::blocking::WaiterName;
use crate::session::lane::Admission;
use crate::session::outcome::Outcomes;
use crate::session::reply::Reply;
use holdfast_proto::frame::{AnswerStatus, RecordHeader, RecordOp, flags};
use holdfast_proto::resp::parse_array;
use smallvec::SmallVec;

/// Once an entry is this much longer than its requests, further scripts and transactions are deferred.
const ENTRY_BYTES_ENOUGH: usize = 8 << 20;
/// Once a batch has replies of this length, which are held until it commits, further commands are deferred.
const REPLY_BYTES_ENOUGH: usize = 64 << 20;

impl Engine {
    /// The body of a request that is to be executed now. Any other is answered, and leaves no trace. `entry_excess`: by how
    /// much the batch's entry is longer than its requests so far.
    pub(crate) fn take_turn<'a>(
        &mut self,
        entry_excess: usize,
        header: &RecordHeader,
        body: &'a [u8],
        out: &mut Outcomes,
    ) -> Option<&'a [u8]> {
        // Admission makes the lane, of which replicas would know nothing if the request were deferred.
        let begins_lane = header.seq == 1
            && self.lanes.next(header.slot, header.worker).is_none()
            && !self.lanes.is_retired(header.worker)
            && self.gate_of_slot(header.slot) == Gate::Open;
        if !begins_lane && !self.admit(header, out) {
            return None;
        }
        let is_free = |body: &&[u8]| {
            header.flags & flags::REFUSED != 0 || !self.is_write_locked(header, body)
        };
        let Some(body) = self.migration.pass(header, body).filter(is_free) else {
            out.finish(header.worker, header.tag, AnswerStatus::Moving, out.buf.len());
            return None;
        };
        let excess_max = ENTRY_BYTES_ENOUGH.min(self.space.recorder.steps_bytes_max / 2);
        let is_deferred = self.overtakes(header)
            || entry_excess > excess_max && may_run_script(header.op, body)
            || out.buf.len() > REPLY_BYTES_ENOUGH && header.is_command()
            || self.space.growth.is_used_up_for(body.len()) && self.may_need_memory(header, body);
        if is_deferred {
            defer(header, out);
            return None;
        }
        (!begins_lane || self.admit(header, out)).then_some(body)
    }

    /// Asks the record's lane; `true` if the record is to be executed, otherwise it is answered.
    pub(crate) fn admit(&mut self, header: &RecordHeader, out: &mut Outcomes) -> bool {
        let RecordHeader { slot, worker, seq, first_unacked, tag, .. } = *header;
        let start = out.buf.len();
        if self.gate_of_slot(slot) != Gate::Open {
            out.finish(worker, tag, AnswerStatus::Moving, start);
            return false;
        }
        let status = match self.lanes.admit(slot, worker, seq, first_unacked) {
            Admission::Execute => return true,
            Admission::Kept(reply) => {
                reply.write(&mut out.buf);
                AnswerStatus::Reply
            }
            Admission::StillBlocked => {
                self.space.waiters.sent_again(WaiterName { worker, slot, seq }, tag);
                AnswerStatus::Blocked
            }
            Admission::Forgotten => {
                Reply::new(&mut out.buf, false).error("ERR the reply was already confirmed");
                AnswerStatus::Reply
            }
            Admission::Gap { next } => {
                out.buf.extend_from_slice(&next.to_le_bytes());
                AnswerStatus::Gap
            }
            // The lane's first write is still to come: it met a frozen slot, or another primary.
            Admission::SessionExpired if first_unacked == 1 && !self.lanes.is_retired(worker) => {
                out.buf.extend_from_slice(&first_unacked.to_le_bytes());
                AnswerStatus::Gap
            }
            Admission::SessionExpired => AnswerStatus::SessionExpired,
        };
        out.finish(worker, tag, status, start);
        false
    }

    /// Whether a request would be executed before one that its client sent earlier.
    #[inline]
    pub(crate) fn overtakes(&self, header: &RecordHeader) -> bool {
        header.after.is_some_and(|after| {
            let next = self.lanes.next(after.slot, header.worker);
            !next.is_some_and(|next| after.is_before(next))
        })
    }

    #[cold]
    fn may_need_memory(&self, header: &RecordHeader, body: &[u8]) -> bool {
        let mut args = SmallVec::new();
        let needs_memory = header.op == RecordOp::Command
            && parse_array(body, &mut args).is_ok()
            && (args.first().and_then(|name| commands::lookup(name, self.space.level)))
                .is_some_and(|command| command.needs_memory(&args, &self.space.scripting));
        needs_memory || may_run_script(header.op, body)
    }
}

/// The request is to be sent again; its place in the lane stays free for it.
pub(crate) fn defer(header: &RecordHeader, out: &mut Outcomes) {
    out.finish(header.worker, header.tag, AnswerStatus::Busy, out.buf.len());
}
