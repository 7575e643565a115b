//! Records on their way to the log: those of clients in chunks, and those that a primary writes itself.

use crate::shared::replica::ShardShared;
use bytes::{BufMut, Bytes, BytesMut};
use holdfast_engine::{AuditPosition, DueFields, Engine, EngineLimits};
use holdfast_link::Replies;
use holdfast_memory::pool::Reservation;
use holdfast_platform::clock;
use holdfast_proto::frame::{
    AnswerStatus, BATCH_HEADER_LEN, EVICT_VOLATILE, FrameError, RECORD_FLAGS_AT, RECORD_HEADER_LEN,
    RecordHeader, RecordOp, UnblockReason, flags,
};
use holdfast_proto::ids::{ShardId, WorkerId};
use holdfast_proto::resp::encode;
use holdfast_proto::slot::Slot;
use holdfast_proto::v1;
use prost::Message;
use std::time::{Duration, Instant};

/// A chunk is closed when it has this much: the bound of a log entry (which a single larger
/// record may exceed).
pub(crate) const CHUNK_BYTES_MAX: usize = 1024 * 1024;

pub(crate) const CHUNK_RECORDS_MAX: u32 = 8192;

/// Tells [`InternalRecord::sync_point`] from other ticks. The state machine ignores the tag of a tick.
const SYNC_POINT_TAG: u64 = 1;

/// Writes for one shard as a link handed them over: room for a batch header, then whole records.
pub(crate) struct WriteChunk {
    pub(crate) shard: ShardId,
    pub(crate) data: BytesMut,
    pub(crate) count: u32,
    pub(crate) reservations: Reservations,
}

/// Those of a chunk or a batch: mostly one, and one more for each long write.
pub(crate) type Reservations = smallvec::SmallVec<Reservation, 1>;

impl WriteChunk {
    /// Room for the header and for a first record. No more: entries are kept for a while, and most have one
    /// small record.
    pub(crate) fn begin(record_len: usize) -> BytesMut {
        let mut data = BytesMut::with_capacity(BATCH_HEADER_LEN + record_len);
        data.put_bytes(0, BATCH_HEADER_LEN);
        data
    }

    pub(crate) fn records(&self) -> &[u8] {
        &self.data[BATCH_HEADER_LEN..]
    }
}

/// A record of [`WorkerId::SHARD`].
pub(crate) struct InternalRecord(pub(crate) Vec<u8>);

impl InternalRecord {
    pub(crate) fn tick() -> Self {
        Self::new(RecordOp::Tick, 0, Slot::default(), 0, &[])
    }

    /// A tick that every replica syncs, and with it the log before it.
    pub(crate) fn sync_point() -> Self {
        Self::new(RecordOp::Tick, 0, Slot::default(), SYNC_POINT_TAG, &[])
    }

    /// The clock is this far ahead of the shard's time from now on.
    pub(crate) fn set_clock(ahead_ms: i64) -> Self {
        Self::new(RecordOp::SetClock, 0, Slot::default(), 0, &ahead_ms.to_le_bytes())
    }

    /// Encodings and scripts have these limits from now on.
    pub(crate) fn set_limits(limits: &EngineLimits) -> Self {
        Self::new(RecordOp::SetLimits, 0, Slot::default(), 0, &limits.to_bytes())
    }

    /// A digest of about so many elements, from there on.
    pub(crate) fn audit(from: AuditPosition, elements: u32) -> Self {
        let mut body = from.to_bytes().to_vec();
        body.extend_from_slice(&elements.to_le_bytes());
        Self::new(RecordOp::Audit, 0, Slot::default(), 0, &body)
    }

    /// Ends the wait of (`worker`, `slot`, `seq`), whose time is over.
    pub(crate) fn unblock(worker: WorkerId, slot: Slot, seq: u64) -> Self {
        let mut body = [0; 9];
        body[..8].copy_from_slice(&seq.to_le_bytes());
        body[8] = UnblockReason::Timeout as u8;
        Self::new(RecordOp::Unblock, 0, slot, worker.0, &body)
    }

    /// The wait of (`worker`, `slot`, `seq`), as it was sent under `tag`, takes nothing for now.
    pub(crate) fn suspend((worker, slot, seq, tag): (WorkerId, Slot, u64, u64)) -> Self {
        let body = [&seq.to_le_bytes()[..], &[UnblockReason::Suspended as u8], &tag.to_le_bytes()];
        Self::new(RecordOp::Unblock, 0, slot, worker.0, &body.concat())
    }

    /// Deletes keys of one slot. Here and below they are named by [`Engine::name_for_log`].
    pub(crate) fn expire(db: u16, slot: Slot, keys: impl Iterator<Item: AsRef<[u8]>>) -> Self {
        Self::new(RecordOp::Expire, db, slot, 0, &array(keys))
    }

    /// Deletes fields of a hash.
    pub(crate) fn expire_fields(due: &DueFields, engine: &Engine) -> Self {
        let names = std::iter::once(&due.key[..]).chain(due.fields.iter().map(Vec::as_slice));
        let body = array(names.map(|name| engine.name_for_log(name)));
        Self::new(RecordOp::ExpireFields, due.db, due.slot, 0, &body)
    }

    /// Gives up keys of one slot.
    pub(crate) fn evict(
        db: u16,
        slot: Slot,
        keys: impl Iterator<Item: AsRef<[u8]>>,
        only_volatile: bool,
    ) -> Self {
        let tag = if only_volatile { EVICT_VOLATILE } else { 0 };
        Self::new(RecordOp::Evict, db, slot, tag, &array(keys))
    }

    /// Ends a recovery; see [`RecordOp::Recover`].
    pub(crate) fn recover() -> Self {
        Self::new(RecordOp::Recover, 0, Slot::default(), 0, &[])
    }

    /// See [`RecordOp::Quarantine`].
    pub(crate) fn quarantine(id: u64) -> Self {
        Self::new(RecordOp::Quarantine, 0, Slot::default(), 0, &id.to_le_bytes())
    }

    /// A step of a move of slots.
    pub(crate) fn move_slots(tag: u64, step: &v1::MoveStep) -> Self {
        Self::new(RecordOp::MoveSlots, 0, Slot::default(), tag, &step.encode_to_vec())
    }

    /// It names keys or fields that are to go, and is made again if it does not come into the log.
    pub(crate) fn is_deletion(&self) -> bool {
        [RecordOp::Expire, RecordOp::ExpireFields, RecordOp::Evict]
            .iter()
            .any(|op| *op as u8 == self.0[0])
    }

    /// Another shard acts on it, or WAITAOF waits for it: a loss of power must not take it back, as it may the last writes.
    pub(crate) fn is_durable(&self) -> bool {
        RecordHeader::decode(&self.0).is_ok_and(|RecordHeader { op, tag, .. }| {
            op == RecordOp::MoveSlots || (op, tag) == (RecordOp::Tick, SYNC_POINT_TAG)
        })
    }

    /// Deletes all data.
    pub(crate) fn flush() -> Self {
        let mut body = Vec::new();
        encode::command(&mut body, [&b"FLUSHALL"[..]].into_iter());
        Self::new(RecordOp::Command, 0, Slot::default(), 0, &body)
    }

    pub(crate) fn retire(first: u64, last: u64) -> Self {
        let body = [first.to_le_bytes(), last.to_le_bytes()].concat();
        Self::new(RecordOp::RetireWorker, 0, Slot::default(), 0, &body)
    }

    fn new(op: RecordOp, db: u16, slot: Slot, tag: u64, body: &[u8]) -> Self {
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
        Self(record)
    }
}

/// A proposal that is not applied by then was lost with a leadership: propose again.
pub(crate) const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// From when on records count as under way. Long ones take their time, and to propose them again would only add to it.
pub(crate) fn under_way_from(records: &[InternalRecord]) -> Instant {
    const BYTES_PER_MS: usize = 2 << 10;
    let bytes: usize = records.iter().map(|record| record.0.len()).sum();
    clock::instant() + Duration::from_millis((bytes / BYTES_PER_MS) as u64)
}

pub(crate) fn may_propose(under_way: Option<Instant>) -> bool {
    under_way.is_none_or(|since| clock::since(since) > PROPOSAL_TIMEOUT)
}

fn array(names: impl Iterator<Item: AsRef<[u8]>>) -> Vec<u8> {
    let (names, mut body): (Vec<_>, _) = (names.collect(), Vec::new());
    encode::command(&mut body, names.iter().map(AsRef::as_ref));
    body
}

/// Adds a record to a chunk, as the shard can take it now.
pub(crate) fn add_record(
    shared: &ShardShared,
    record: &[u8],
    writes: &mut BytesMut,
) -> Result<(), FrameError> {
    let flags_at = writes.len() + RECORD_FLAGS_AT;
    match refused(shared, record)? {
        Some(refused) => refused.encode(writes),
        None => writes.extend_from_slice(record),
    }
    if shared.limits.is_out_of_memory() {
        writes[flags_at] |= flags::OUT_OF_MEMORY;
    }
    if shared.limits.lacks_replicas() {
        writes[flags_at] |= flags::NO_REPLICAS;
    }
    Ok(())
}

/// Appends the record that is answered with this error, in the place of another one.
pub(crate) fn put_refusal(header: &RecordHeader, error: &str, out: &mut BytesMut) {
    let flags = header.flags | flags::REFUSED;
    RecordHeader { flags, body_len: error.len() as u32, ..*header }.encode(out);
    out.extend_from_slice(error.as_bytes());
}

/// What stands for a record that the disks have no room for. It has its place in its lane already, so it must
/// be in the log.
pub(crate) fn refused(
    shared: &ShardShared,
    record: &[u8],
) -> Result<Option<RecordHeader>, FrameError> {
    if !shared.limits.is_out_of_room() {
        return Ok(None);
    }
    Ok(refusal_for_room(RecordHeader::decode(record)?))
}

/// `None`: it is no client's command, and is not refused.
fn refusal_for_room(header: RecordHeader) -> Option<RecordHeader> {
    let is_command = matches!(header.op, RecordOp::Command | RecordOp::Exec);
    let flags = header.flags | flags::REFUSED;
    (is_command && header.worker != WorkerId::SHARD).then_some(RecordHeader {
        flags,
        body_len: 0,
        ..header
    })
}

/// A log entry with all that can be [`refused`] in it so.
pub(crate) fn without_commands(entry: &[u8]) -> Bytes {
    let (batch, mut records) = entry.split_at(BATCH_HEADER_LEN);
    let mut short = BytesMut::from(batch);
    while let Ok(header) = RecordHeader::decode(records) {
        let (record, rest) = records.split_at(RECORD_HEADER_LEN + header.body_len as usize);
        match refusal_for_room(header).filter(|_| header.flags & flags::REFUSED == 0) {
            Some(refusal) => refusal.encode(&mut short),
            None => short.extend_from_slice(record),
        }
        records = rest;
    }
    short.freeze()
}

/// Answers every record of a chunk alike; used where a chunk cannot be proposed.
pub(crate) fn answer_chunk(
    replies: &mut Replies,
    mut records: &[u8],
    status: AnswerStatus,
    payload: &[u8],
) {
    while let Ok(header) = RecordHeader::decode(records) {
        let len = RECORD_HEADER_LEN + header.body_len as usize;
        replies.answer(header.worker, header.tag, status, payload);
        records = &records[len.min(records.len())..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_name_is_given_its_time_before_it_is_proposed_again() {
        let name = vec![0; 20 << 20];
        let record = InternalRecord::expire(0, Slot::default(), [&name[..]].into_iter());
        let before = clock::instant();
        assert!(under_way_from(&[record]) >= before + 10 * PROPOSAL_TIMEOUT);
        assert!(under_way_from(&[InternalRecord::tick()]) <= clock::instant());
    }
}
