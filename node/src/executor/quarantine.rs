//! A *poison* request is one that ended the process of the primary that executed it. It never reaches the log, but its
//! proxy sends it to the next primary, which must not execute it again.
//!
//! A dying primary logs a [`RecordOp::Quarantine`] if it still can, so the request costs one failover. If it cannot,
//! its next process finds the request in the [mark](crate::mark), so the request ends no process more than twice.

use super::Executor;
use super::aside::{REFUSED, REFUSED_EXEC, describe};
use crate::mark::Place;
use crate::messages::{HostEvent, ToConsensus};
use bytes::Bytes;
use holdfast_proto::frame::{RecordHeader, RecordOp};

/// Proxies have sent a request again, or given it up, long before this.
const QUARANTINE_MS: u64 = 600_000;
const REQUESTS_MAX: usize = 64;

/// The requests that are to be refused: their ids, and the shard's time until which that holds.
#[derive(Default)]
pub(super) struct Quarantine(Vec<(u64, u64)>);

impl Quarantine {
    pub(super) fn add(&mut self, id: u64, from_ms: u64) {
        if self.0.len() == REQUESTS_MAX {
            self.0.remove(0);
        }
        self.0.push((id, from_ms.saturating_add(QUARANTINE_MS)));
    }

    /// Once is enough: the request's lane keeps the error.
    #[inline]
    fn take(&mut self, id: u64, now_ms: u64) -> bool {
        self.0.retain(|(_, until_ms)| now_ms < *until_ms);
        self.0.extract_if(.., |(known, _)| *known == id).count() > 0
    }
}

/// Names a request however often it is sent; never 0. A primary's own records are named by their kind and slot.
#[inline]
pub(super) fn id_of(header: &RecordHeader) -> u64 {
    let lane = u64::from(header.slot.get()) << 8 | header.op as u64;
    let mix =
        |sum: u64, word: u64| (sum.rotate_left(23) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    [header.worker.0, lane, header.seq].into_iter().fold(0, mix) | 1
}

impl Executor {
    /// The error for a request, if it is poison. The operator is told.
    #[inline]
    pub(super) fn refusal_of_poison(
        &mut self,
        id: u64,
        place: Place,
        header: &RecordHeader,
        body: &[u8],
    ) -> Option<&'static str> {
        // A request that is early would be answered without using up its place, and come again.
        let is_due = || {
            header.seq == 0
                || self.engine.lane_next(header.slot, header.worker).unwrap_or(1) == header.seq
        };
        if self.quarantine.0.is_empty()
            || !is_due()
            || !self.quarantine.take(id, self.engine.time_ms())
        {
            return None;
        }
        let (shard, text, record) =
            (self.shared.shard, describe(header, body), Bytes::copy_from_slice(body));
        self.node.consensus.send(ToConsensus::Tell(HostEvent::SetAside {
            shard,
            place,
            text,
            record,
        }));
        Some(if header.op == RecordOp::Exec { REFUSED_EXEC } else { REFUSED })
    }
}
