//! What an executor notes about each request: the slow log, and what its slot has cost.

pub(super) mod slot_usage;
pub(super) mod slowlog;

use holdfast_engine::{Engine, Outcomes};
use holdfast_platform::clock;
use holdfast_proto::frame::{RecordHeader, RecordOp};
use holdfast_proto::parameters::ClusterSettings;
use slot_usage::SlotUsage;
use slowlog::Slowlog;

use std::time::Instant;

/// How things stood before a record.
#[derive(Clone, Copy)]
pub(super) struct BeforeRecord {
    answers: usize,
    replied_bytes: usize,
    is_repeated: bool,
}

#[derive(Default)]
pub(super) struct Statistics {
    pub(super) slowlog: Slowlog,
    pub(super) slots: SlotUsage,
}

impl Statistics {
    /// Also called now and then, which ends a measurement of slots that nobody needs any more.
    pub(super) fn configure(&mut self, settings: &ClusterSettings) {
        self.slowlog.configure(settings);
        self.slots.enable(clock::instant(), settings.cluster_slot_stats_enabled);
    }

    #[inline]
    pub(super) fn before_record(
        &self,
        engine: &Engine,
        outcomes: &Outcomes,
        header: &RecordHeader,
    ) -> BeforeRecord {
        BeforeRecord {
            answers: outcomes.completions.len(),
            replied_bytes: outcomes.buf.len(),
            // What is sent again is answered from its lane, in no time: only a log of everything would have it twice.
            is_repeated: self.slowlog.takes_all()
                && engine.lane_next(header.slot, header.worker) > Some(header.seq),
        }
    }

    /// Keeps the statistics of a client's record that began at `begun`. Returns the time.
    #[inline]
    pub(super) fn after_request(
        &mut self,
        outcomes: &Outcomes,
        header: &RecordHeader,
        body: &[u8],
        before: BeforeRecord,
        begun: Instant,
    ) -> Instant {
        let now = if matches!(header.op, RecordOp::Command | RecordOp::Exec | RecordOp::Commit) {
            let answer = outcomes.completions.get(before.answers);
            let request = (header.worker, header.tag);
            self.slowlog.observe_write(
                begun,
                (header.op, body),
                request,
                answer,
                before.is_repeated,
            )
        } else {
            clock::instant()
        };
        self.slots.command(header.slot, body, || now - begun);
        self.slots.reply(header.slot, outcomes.buf.len() - before.replied_bytes);
        now
    }
}
