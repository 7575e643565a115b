//! The comparison of replicas while they work. The primary puts an audit into the log each second, as long as
//! something changed since the last time round; every replica publishes the digest, its heartbeats carry it to the
//! sentinels, and they compare.

use super::Executor;
use super::duties::may_propose;
use crate::messages::ToConsensus;
use crate::records::InternalRecord;
use holdfast_engine::AuditPosition;
use holdfast_platform::{clock, faults};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_secs(1);
/// After an audit that has met long elements the next one waits so many times as long, up to [`PAUSE_MAX`].
const PAUSE_FACTOR: u32 = 100;
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// Looked at by one audit: half a millisecond.
const ELEMENTS: u32 = 4000;

/// How far the primary is.
#[derive(Default)]
pub(super) struct Audits {
    next: AuditPosition,
    last: Option<Instant>,
    /// How long the last one took.
    took: Duration,
    proposed: Option<Instant>,
    /// Records applied when this round began, and audits since.
    began_at: u64,
    own: u64,
    /// One has ended processes, and the next round would.
    given_up: bool,
}

impl Executor {
    pub(super) fn propose_audit(&mut self) {
        let writes = self.shared.counters.writes.load(Ordering::Relaxed);
        let audits = &mut self.audits;
        let first = audits.next == AuditPosition::default();
        let changed = writes > audits.began_at + audits.own;
        let due = audits.last.is_none_or(|last| clock::since(last) >= pause_after(audits.took));
        if audits.given_up || !due || (first && !changed) || !may_propose(audits.proposed) {
            return;
        }
        if first {
            (audits.began_at, audits.own) = (writes, 0);
        }
        audits.last = Some(clock::instant());
        audits.proposed = audits.last;
        let records = vec![InternalRecord::audit(audits.next, ELEMENTS)];
        let shard = self.shared.shard;
        self.node.consensus.send(ToConsensus::Internal { shard, records });
    }

    /// For an audit that is set aside.
    pub(super) fn give_up_audits(&mut self) {
        tracing::error!(shard = %self.shared.shard, "replicas are not compared until this one restarts");
        self.audits.given_up = true;
    }

    /// The digest is to be published when the entry ends. Audits that have waited may share one, and of the digests for one
    /// index the sentinels would hear the first from one replica and the last from another.
    pub(super) fn audit(&mut self, body: &[u8]) -> Option<[u8; 16]> {
        let from = AuditPosition::from_bytes(body);
        let elements = body.get(12..).and_then(<[u8]>::first_chunk::<4>);
        let (from, elements) = from.zip(elements)?;
        faults::strike(b"audit", || true);
        let begun = clock::instant();
        let (digest, next) = self.engine.audit(from, u32::from_le_bytes(*elements) as usize);
        self.audits.took = clock::since(begun);
        self.audits.next = next.unwrap_or_default();
        self.audits.own += 1;
        self.audits.proposed = None;
        Some(digest)
    }
}

fn pause_after(took: Duration) -> Duration {
    (took * PAUSE_FACTOR).clamp(PERIOD, PAUSE_MAX)
}
