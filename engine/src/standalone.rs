//! An engine without a cluster around it, for tools, tests and benchmarks.

use crate::replay::{self, ReplayError};
use crate::{Allowance, Engine, LEVEL, Outcomes, ReadOutcome};
use bytes::Bytes;
use holdfast_proto::frame::{BatchHeader, ReadOp, RecordHeader, RecordOp};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::slot::Slot;

/// A primary that commits each batch as soon as it has executed it.
pub struct Standalone {
    pub engine: Engine,
    /// Of the next batch or read. Only the caller advances it.
    pub time_ms: u64,
    /// Of each batch; at first unlimited.
    pub allowance: Allowance,
    /// The answers and effects of the last batch.
    pub out: Outcomes,
    /// The log entry of the last batch, for a follower's [`Engine::apply_entry`].
    pub entry: Bytes,
    /// Batches so far, from which their random seeds follow.
    batches: u64,
}

impl Standalone {
    /// The worker of [`Self::header`].
    pub const WORKER: WorkerId = WorkerId(1);

    /// Begins at `time_ms`, or at the engine's own time if that is later.
    pub fn new(engine: Engine, time_ms: u64) -> Self {
        Self {
            time_ms: time_ms.max(engine.time_ms()),
            engine,
            allowance: Allowance::UNLIMITED,
            out: Outcomes::new(),
            entry: Bytes::new(),
            batches: 0,
        }
    }

    /// Answers a command, given as a RESP array: as a read if it is one, otherwise as a request. Empty if it blocks.
    pub fn call(&mut self, db: u16, command: &[u8]) -> Vec<u8> {
        let mut reply = Vec::new();
        match self.engine.read(self.time_ms, db, false, ReadOp::Command, command, &mut reply) {
            ReadOutcome::Done | ReadOutcome::Dirty | ReadOutcome::Premature => reply,
            ReadOutcome::Expired | ReadOutcome::NotReadOnly => {
                self.send(RecordHeader { db, ..self.header(RecordOp::Command) }, command).to_vec()
            }
        }
    }

    /// The next request in one lane, which confirms all earlier ones. Its tag is its `seq`.
    pub fn header(&self, op: RecordOp) -> RecordHeader {
        let (slot, worker) = (Slot::default(), Self::WORKER);
        let seq = self.engine.lane_next(slot, worker).unwrap_or(1);
        RecordHeader {
            op,
            flags: 0,
            db: 0,
            slot,
            worker,
            seq,
            first_unacked: seq,
            after: None,
            tag: seq,
            body_len: 0,
        }
    }

    /// Executes and commits one request. Returns the payload of the first answer, which is its own if it gets one.
    pub fn send(&mut self, header: RecordHeader, body: &[u8]) -> &[u8] {
        self.send_batch(&[(header, body)]);
        self.out.iter().next().map_or(&[], |(_, payload)| payload)
    }

    /// Executes and commits requests as one batch; their `body_len` is filled in. The batch ends behind a script that
    /// is aborted, which leaves the engine [stale](Engine::is_stale): it must then be repaired or replaced.
    pub fn send_batch(&mut self, requests: &[(RecordHeader, impl AsRef<[u8]>)]) {
        self.batches += 1;
        let batch = BatchHeader {
            level: LEVEL,
            count: requests.len() as u32,
            time_ms: self.time_ms,
            seed: self.batches.wrapping_mul(0x9e37_79b9_7f4a_7c15),
            grow_to: 0,
        };
        let requests = requests.iter().map(|(header, body)| {
            (RecordHeader { body_len: body.as_ref().len() as u32, ..*header }, body.as_ref())
        });
        let mut encoded = Vec::new();
        batch.encode(&mut encoded);
        for (header, body) in requests.clone() {
            header.encode(&mut encoded);
            encoded.extend_from_slice(body);
        }
        self.out.clear();
        let mut execution = self.engine.begin_batch(encoded.into(), batch, self.allowance);
        for (header, body) in requests {
            if !self.engine.is_stale() {
                self.engine.execute(&mut execution, &header, body, &mut self.out);
            }
        }
        self.entry = self.engine.end_batch(execution);
        self.engine.commit_batch();
    }
}

impl Allowance {
    pub const UNLIMITED: Self =
        Self { grow_to: 0, is_out_of_memory: false, effects_bytes_max: usize::MAX };
}

impl Engine {
    /// Applies all records of a committed log entry, as a follower does.
    pub fn apply_entry(&mut self, entry: &[u8], out: &mut Outcomes) -> Result<(), ReplayError> {
        let (batch, records) = replay::records(0, entry)?;
        for record in records {
            let record = record?;
            self.apply(&batch, record.number, &record.header, record.body, out)
                .map_err(|level| ReplayError::of_level(0, level))?;
        }
        Ok(())
    }
}
