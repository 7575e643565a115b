//! What an executor notes about each record, whether it executes or applies it: the slow log, statistics, requests for
//! checkpoints, and the outcome of its own records.

use super::Executor;
use holdfast_consensus::Committed;
use holdfast_platform::clock;
use holdfast_proto::frame::{BatchHeader, RecordHeader, RecordOp, flags};
use holdfast_proto::ids::LogIndex;
use holdfast_proto::inquiry::parse_checkpoint_request;
use std::sync::atomic::Ordering;
use std::time::Instant;

/// How things stood before a record.
#[derive(Clone, Copy)]
pub(super) struct BeforeRecord {
    answers: usize,
    replied_bytes: usize,
    is_repeated: bool,
}

impl Executor {
    #[inline]
    pub(super) fn before_record(&self, header: &RecordHeader) -> BeforeRecord {
        BeforeRecord {
            answers: self.outcomes.completions.len(),
            replied_bytes: self.outcomes.buf.len(),
            // What is sent again is answered from its lane, in no time: only a log of everything would have it twice.
            is_repeated: self.slowlog.takes_all()
                && self.engine.lane_next(header.slot, header.worker) > Some(header.seq),
        }
    }

    /// Keeps the statistics of a client's record that began at `begun`. Returns the time.
    #[inline]
    pub(super) fn after_request(
        &mut self,
        index: LogIndex,
        header: &RecordHeader,
        body: &[u8],
        before: BeforeRecord,
        begun: Instant,
    ) -> Instant {
        let now = if header.op == RecordOp::Command {
            if header.flags & flags::KEYLESS != 0
                && let Some(lastsave_unix_s) = parse_checkpoint_request(body)
            {
                self.checkpoint.request(index, lastsave_unix_s);
            }
            let answer = self.outcomes.completions.get(before.answers);
            let request = (header.worker, header.tag);
            self.slowlog.observe_write(begun, body, request, answer, before.is_repeated)
        } else {
            clock::instant()
        };
        self.slot_usage.command(header.slot, body.len(), || now - begun);
        self.slot_usage.reply(header.slot, self.outcomes.buf.len() - before.replied_bytes);
        now
    }

    /// What one of the shard's own records means beyond the engine. Returns the digest of an audit.
    pub(super) fn after_own_record(
        &mut self,
        batch: &BatchHeader,
        header: &RecordHeader,
        body: &[u8],
        is_refused: bool,
    ) -> Option<[u8; 16]> {
        self.duties.applied(header);
        match header.op {
            RecordOp::Evict => self.memory.applied(),
            RecordOp::Audit if is_refused => self.give_up_audits(),
            RecordOp::Audit => return self.audit(body).filter(|_| !self.engine.is_stale()),
            RecordOp::Quarantine => {
                self.quarantine.add(u64::from_le_bytes(*body.first_chunk()?), batch.time_ms);
            }
            _ => {}
        }
        None
    }

    pub(super) fn count_entry(&mut self, records: u32, entry: &Committed) {
        let counters = &self.shared.counters;
        counters.writes.fetch_add(records.into(), Ordering::Relaxed);
        counters.batches.fetch_add(1, Ordering::Relaxed);
        counters.log_bytes.fetch_add(entry.data.len() as u64, Ordering::Relaxed);
        self.checkpoint.count(records.into(), entry.data.len() as u64);
    }
}
