//! Makes the records that a primary puts into the log by itself. `apply/own_records.rs` reads them.

use crate::{AuditPosition, DueFields, Engine, EngineLimits};
use bytes::Bytes;
use holdfast_proto::frame::{
    EVICT_VOLATILE, RECORD_HEADER_LEN, RecordHeader, RecordOp, UnblockReason,
};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::resp::encode;
use holdfast_proto::slot::Slot;
use holdfast_proto::v1;
use holdfast_proto::v1::move_step::Action;
use prost::Message;

/// Tells [`InternalRecord::sync_point`] from other ticks. The state machine ignores the tag of a tick.
const SYNC_POINT_TAG: u64 = 1;

/// A record of [`WorkerId::SHARD`].
pub struct InternalRecord(pub Bytes);

impl InternalRecord {
    pub fn tick() -> Self {
        Self::new(RecordOp::Tick, 0, Slot::default(), 0, &[])
    }

    /// A tick that every replica syncs, and with it the log before it.
    pub fn sync_point() -> Self {
        Self::new(RecordOp::Tick, 0, Slot::default(), SYNC_POINT_TAG, &[])
    }

    /// The clock is this far ahead of the shard's time from now on.
    pub fn set_clock(ahead_ms: i64) -> Self {
        Self::new(RecordOp::SetClock, 0, Slot::default(), 0, &ahead_ms.to_le_bytes())
    }

    /// Encodings and scripts have these limits from now on.
    pub fn set_limits(limits: &EngineLimits) -> Self {
        Self::new(RecordOp::SetLimits, 0, Slot::default(), 0, &limits.to_bytes())
    }

    /// A digest of about so many elements, from there on.
    pub fn audit(from: AuditPosition, elements: u32) -> Self {
        let mut body = from.to_bytes().to_vec();
        body.extend_from_slice(&elements.to_le_bytes());
        Self::new(RecordOp::Audit, 0, Slot::default(), 0, &body)
    }

    /// Ends the wait of (`worker`, `slot`, `seq`), whose time is over.
    pub fn unblock(worker: WorkerId, slot: Slot, seq: u64) -> Self {
        let mut body = [0; 9];
        body[..8].copy_from_slice(&seq.to_le_bytes());
        body[8] = UnblockReason::Timeout as u8;
        Self::new(RecordOp::Unblock, 0, slot, worker.0, &body)
    }

    /// The wait of (`worker`, `slot`, `seq`), as it was sent under `tag`, takes nothing for now.
    pub fn suspend((worker, slot, seq, tag): (WorkerId, Slot, u64, u64)) -> Self {
        let body = [&seq.to_le_bytes()[..], &[UnblockReason::Suspended as u8], &tag.to_le_bytes()];
        Self::new(RecordOp::Unblock, 0, slot, worker.0, &body.concat())
    }

    /// Deletes keys of one slot. Here and below they are named by [`Engine::name_for_log`].
    pub fn expire(db: u16, slot: Slot, keys: impl Iterator<Item: AsRef<[u8]>>) -> Self {
        Self::new(RecordOp::Expire, db, slot, 0, &array(keys))
    }

    /// Deletes fields of a hash.
    pub fn expire_fields(due: &DueFields, engine: &Engine) -> Self {
        let names = std::iter::once(&due.key[..]).chain(due.fields.iter().map(Vec::as_slice));
        let body = array(names.map(|name| engine.name_for_log(name)));
        Self::new(RecordOp::ExpireFields, due.db, due.slot, 0, &body)
    }

    /// Gives up keys of one slot.
    pub fn evict(
        db: u16,
        slot: Slot,
        keys: impl Iterator<Item: AsRef<[u8]>>,
        only_volatile: bool,
    ) -> Self {
        let tag = if only_volatile { EVICT_VOLATILE } else { 0 };
        Self::new(RecordOp::Evict, db, slot, tag, &array(keys))
    }

    /// Ends a recovery; see [`RecordOp::Recover`].
    pub fn recover() -> Self {
        Self::new(RecordOp::Recover, 0, Slot::default(), 0, &[])
    }

    /// See [`RecordOp::Quarantine`].
    pub fn quarantine(id: u64) -> Self {
        Self::new(RecordOp::Quarantine, 0, Slot::default(), 0, &id.to_le_bytes())
    }

    /// A step of a move of slots.
    pub fn move_slots(tag: u64, step: &v1::MoveStep) -> Self {
        Self::new(RecordOp::MoveSlots, 0, Slot::default(), tag, &step.encode_to_vec())
    }

    /// It names keys or fields that are to go, and is made again if it does not come into the log.
    pub fn is_deletion(&self) -> bool {
        [RecordOp::Expire, RecordOp::ExpireFields, RecordOp::Evict]
            .iter()
            .any(|op| *op as u8 == self.0[0])
    }

    /// Another shard acts on it, or WAITAOF waits for it: a loss of power must not take it back, as it may the last writes.
    pub fn is_durable(&self) -> bool {
        RecordHeader::decode(&self.0).is_ok_and(|RecordHeader { op, tag, .. }| {
            op == RecordOp::MoveSlots && !self.is_followed_by_pieces()
                || (op, tag) == (RecordOp::Tick, SYNC_POINT_TAG)
        })
    }

    /// Nobody acts on a piece of a move before the last one, whose sync covers them all.
    fn is_followed_by_pieces(&self) -> bool {
        let step = v1::MoveStep::decode(self.0.slice(RECORD_HEADER_LEN..));
        matches!(step.map(|it| it.action), Ok(Some(Action::Stage(piece))) if !piece.last)
    }

    /// Deletes all data.
    pub fn flush() -> Self {
        let mut body = Vec::new();
        encode::command(&mut body, [&b"FLUSHALL"[..]].into_iter());
        Self::new(RecordOp::Command, 0, Slot::default(), 0, &body)
    }

    pub fn retire(first: u64, last: u64) -> Self {
        let body = [first.to_le_bytes(), last.to_le_bytes()].concat();
        Self::new(RecordOp::RetireWorker, 0, Slot::default(), 0, &body)
    }

    pub fn new(op: RecordOp, db: u16, slot: Slot, tag: u64, body: &[u8]) -> Self {
        let header = RecordHeader {
            op,
            flags: 0,
            db,
            slot,
            worker: WorkerId::SHARD,
            seq: 0,
            first_unacked: 0,
            after: None,
            tag,
            body_len: body.len() as u32,
        };
        let mut record = Vec::with_capacity(RECORD_HEADER_LEN + body.len());
        header.encode(&mut record);
        record.extend_from_slice(body);
        Self(record.into())
    }
}

fn array(names: impl Iterator<Item: AsRef<[u8]>>) -> Vec<u8> {
    let (names, mut body): (Vec<_>, _) = (names.collect(), Vec::new());
    encode::command(&mut body, names.iter().map(AsRef::as_ref));
    body
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_the_pieces_of_a_move_only_the_last_is_synced() {
        let piece = |last| Action::Stage(v1::MovePiece { last, ..Default::default() });
        let actions = [
            piece(false),
            piece(true),
            Action::Freeze(Default::default()),
            Action::Settle(Default::default()),
        ];
        let steps =
            actions.map(|action| v1::MoveStep { action: Some(action), ..Default::default() });
        assert_eq!(
            steps.map(|step| InternalRecord::move_slots(1, &step).is_durable()),
            [false, true, true, true]
        );
    }
}
