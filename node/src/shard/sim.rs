//! What the simulation sees of an executor, and the faults that it injects there.

use super::Executor;
use holdfast_engine::Engine;
use holdfast_memory::Waste;
use holdfast_proto::frame::{BatchHeader, RecordHeader, RecordOp};
use holdfast_proto::ids::LogIndex;

impl Executor {
    /// The memory fails: the state changes by no record of the log.
    pub(crate) fn spoil(&mut self) {
        let mut body = Vec::new();
        let command: [&[u8]; 3] = [b"set", b"spoiled", b"1"];
        holdfast_proto::resp::encode::command(&mut body, command.into_iter());
        let header = RecordHeader {
            op: RecordOp::Command,
            flags: 0,
            db: 15,
            slot: holdfast_proto::slot::Slot::default(),
            worker: holdfast_proto::ids::WorkerId::SHARD,
            seq: 0,
            first_unacked: 0,
            after: None,
            tag: 0,
            body_len: body.len() as u32,
        };
        let (level, time_ms) =
            (self.engine.level().max(holdfast_proto::level::EXECUTE_FIRST), self.engine.time_ms());
        let batch = BatchHeader { level, count: 1, time_ms, seed: 0, grow_to: 0 };
        self.engine.apply(&batch, 0, &header, &body, &mut self.outcomes).expect("a known level");
        self.outcomes.clear();
    }

    /// What it is doing has ended the process.
    pub(crate) fn blame(&self) {
        self.shared.marker.blame();
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped
    }

    /// The state and the index that it belongs to.
    pub(crate) fn state(&self) -> (&Engine, LogIndex) {
        (&self.engine, self.applied)
    }

    /// Whether [`Self::state`] is more, or something else, than the log up to its index.
    pub(crate) fn differs_from_log(&self) -> bool {
        !self.pipeline.is_empty() || self.engine.is_stale()
    }

    /// As if the heap were so.
    pub(crate) fn imagine_waste(&mut self, waste: Waste) {
        self.memory.defrag.due = Some(waste);
    }
}
