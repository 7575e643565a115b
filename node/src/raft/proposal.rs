//! What becomes a log entry.

use crate::shared::records::{CHUNK_BYTES_MAX, InternalRecord, Reservations, WriteChunk};
use bytes::Bytes;
use holdfast_proto::frame::{
    BATCH_HEADER_LEN, BatchHeader, RecordHeader, is_durable, make_durable,
};
use holdfast_proto::ids::{ShardId, WorkerId};
use std::collections::VecDeque;

/// What waits to be proposed for one shard, in order of arrival.
#[derive(Default)]
pub(crate) struct Pending {
    chunks: VecDeque<WriteChunk>,
    /// Records in all of them.
    count: u32,
}

/// A log entry's payload.
pub(crate) struct NextEntry {
    pub(crate) data: Bytes,
    pub(crate) count: u32,
    pub(crate) reservations: Reservations,
}

impl Pending {
    pub(crate) fn push(&mut self, chunk: WriteChunk) {
        self.count += chunk.count;
        self.chunks.push_back(chunk);
    }

    pub(crate) fn push_internal(&mut self, shard: ShardId, records: &[InternalRecord]) {
        let len = records.iter().map(|record| record.0.len()).sum();
        let mut data = WriteChunk::begin(len);
        for record in records {
            data.extend_from_slice(&record.0);
        }
        if records.iter().any(InternalRecord::is_durable) {
            make_durable(&mut data);
        }
        self.push(WriteChunk {
            shard,
            data,
            count: records.len() as u32,
            reservations: Reservations::new(),
        });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// How many records wait.
    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    /// Everything, not to be proposed.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = WriteChunk> {
        self.count = 0;
        self.chunks.drain(..)
    }

    /// The writes of clients, not to be proposed. The shard's own records stay.
    pub(crate) fn take_clients(&mut self) -> VecDeque<WriteChunk> {
        let is_own = |chunk: &WriteChunk| {
            RecordHeader::decode(chunk.records()).is_ok_and(|it| it.worker == WorkerId::SHARD)
        };
        let (own, of_clients) = self.chunks.drain(..).partition(is_own);
        self.chunks = own;
        self.count = self.chunks.iter().map(|chunk| chunk.count).sum();
        of_clients
    }

    /// The next entry, under this header but for its count: as many chunks as fit in [`CHUNK_BYTES_MAX`], at
    /// least one. A chunk that goes alone is not copied.
    pub(crate) fn next_entry(&mut self, header: BatchHeader) -> Option<NextEntry> {
        let mut chunk = self.chunks.pop_front()?;
        let mut len = chunk.data.len();
        let mut more = 0;
        for next in &self.chunks {
            if len + next.records().len() > CHUNK_BYTES_MAX {
                break;
            }
            len += next.records().len();
            more += 1;
        }
        let durable = self.chunks.iter().take(more).chain([&chunk]).any(|c| is_durable(&c.data));
        if more > 0 {
            chunk.data.reserve(len - chunk.data.len());
            for next in self.chunks.drain(..more) {
                chunk.data.extend_from_slice(next.records());
                chunk.count += next.count;
                chunk.reservations.extend(next.reservations);
            }
        }
        BatchHeader { count: chunk.count, ..header }
            .encode(&mut &mut chunk.data[..BATCH_HEADER_LEN]);
        if durable {
            make_durable(&mut chunk.data);
        }
        self.count -= chunk.count;
        Some(NextEntry {
            data: chunk.data.freeze(),
            count: chunk.count,
            reservations: chunk.reservations,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::{Buf, BufMut};
    use holdfast_proto::frame::{RecordOp, split_record};
    use holdfast_proto::slot::Slot;

    #[test]
    fn what_waits_becomes_one_entry_in_order() {
        let mut pending = Pending::default();
        let shard = ShardId(1);
        pending.push_internal(shard, &[InternalRecord::tick(), InternalRecord::retire(9, 12)]);
        let keys: [&[u8]; 2] = [b"a", b"bc"];
        let slot = Slot::of_key(b"a");
        pending.push_internal(shard, &[InternalRecord::expire(3, slot, keys.into_iter())]);
        let header = BatchHeader { level: 2, count: 0, time_ms: 77, seed: 5, grow_to: 9 };
        let NextEntry { data: mut entry, count, .. } = pending.next_entry(header).unwrap();
        assert!(pending.is_empty());
        assert_eq!((count, pending.count()), (3, 0));
        let header = BatchHeader::decode(&entry).unwrap();
        assert_eq!(header, BatchHeader { level: 2, count: 3, time_ms: 77, seed: 5, grow_to: 9 });
        entry.advance(BATCH_HEADER_LEN);
        let ops: Vec<RecordOp> = (0..3).map(|_| split_record(&mut entry).unwrap().0.op).collect();
        assert_eq!(ops, [RecordOp::Tick, RecordOp::RetireWorker, RecordOp::Expire]);
        assert!(entry.is_empty());
    }

    #[test]
    fn an_entry_has_a_bound_but_takes_one_chunk_of_any_size() {
        let mut pending = Pending::default();
        for _ in 0..3 {
            let mut data = WriteChunk::begin(0);
            data.put_bytes(0, CHUNK_BYTES_MAX * 2 / 3);
            pending.push(WriteChunk {
                shard: ShardId(1),
                data,
                count: 1,
                reservations: Reservations::new(),
            });
        }
        let header = BatchHeader { level: 1, count: 0, time_ms: 1, seed: 1, grow_to: 0 };
        for _ in 0..3 {
            let entry = pending.next_entry(header).unwrap();
            assert_eq!(BatchHeader::decode(&entry.data).unwrap().count, 1);
        }
        assert!(pending.next_entry(header).is_none());
    }

    #[test]
    fn a_small_write_holds_little_memory() {
        let data = WriteChunk::begin(100);
        assert!(data.capacity() < 200, "{} bytes for 100", data.capacity());
    }
}
