//! Records on their way to the log: those of clients in chunks, and those that a primary writes itself.

use crate::shared::replica::ShardShared;
use bytes::{BufMut, Bytes, BytesMut};
use holdfast_link::Replies;
use holdfast_memory::pool::Reservation;
use holdfast_platform::clock;
use holdfast_proto::frame::{
    AnswerStatus, BATCH_HEADER_LEN, FrameError, RECORD_FLAGS_AT, RECORD_HEADER_LEN, RecordHeader,
    flags,
};
use holdfast_proto::ids::ShardId;
use std::time::{Duration, Instant};

pub(crate) use holdfast_engine::InternalRecord;

/// A chunk is closed when it has this much: the bound of a log entry (which a single larger
/// record may exceed).
pub(crate) const CHUNK_BYTES_MAX: usize = 1024 * 1024;

pub(crate) const CHUNK_RECORDS_MAX: u32 = 8192;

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
    let flags = header.flags | flags::REFUSED;
    header.is_command().then_some(RecordHeader { flags, body_len: 0, ..header })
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
    use holdfast_proto::slot::Slot;

    #[test]
    fn a_long_name_is_given_its_time_before_it_is_proposed_again() {
        let name = vec![0; 20 << 20];
        let record = InternalRecord::expire(0, Slot::default(), [&name[..]].into_iter());
        let before = clock::instant();
        assert!(under_way_from(&[record]) >= before + 10 * PROPOSAL_TIMEOUT);
        assert!(under_way_from(&[InternalRecord::tick()]) <= clock::instant());
    }
}
