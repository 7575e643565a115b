//! The comparison of replicas while they work. The primary puts an audit into the log at most once a second, as long as
//! something changed since the last time round; every replica publishes the digest, its heartbeats carry it to the
//! sentinels, and they compare.

use crate::shared::NodeShared;
use crate::shared::messages::ToConsensus;
use crate::shared::records::{InternalRecord, may_propose};
use crate::shared::replica::ShardShared;
use holdfast_engine::{AuditPosition, Engine};
use holdfast_platform::{clock, faults};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_secs(1);
/// The next audit waits so many times as long as the last one took, for each shard of the node, up to [`PAUSE_MAX`].
const PAUSE_FACTOR: u32 = 100;
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// Looked at by one audit: half a millisecond.
const ELEMENTS: u32 = 4000;

/// How far the primary is.
#[derive(Default)]
pub(in crate::shard) struct Audits {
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

impl Audits {
    pub(in crate::shard) fn propose(&mut self, node: &NodeShared, shared: &ShardShared) {
        let writes = shared.counters.writes.load(Ordering::Relaxed);

        let first = self.next == AuditPosition::default();
        let changed = writes > self.began_at + self.own;
        let pause = || pause_after(self.took * node.shards.count() as u32);
        let due = self
            .last
            .is_none_or(|last| clock::since(last) >= PERIOD && clock::since(last) >= pause());
        if self.given_up || !due || (first && !changed) || !may_propose(self.proposed) {
            return;
        }
        if first {
            (self.began_at, self.own) = (writes, 0);
        }
        self.last = Some(clock::instant());
        self.proposed = self.last;
        let records = vec![InternalRecord::audit(self.next, ELEMENTS)];
        let shard = shared.shard;
        node.consensus.send(ToConsensus::Internal { shard, records });
    }

    /// For an audit that is quarantined.
    pub(in crate::shard) fn give_up(&mut self, shared: &ShardShared) {
        tracing::error!(shard = %shared.shard, "replicas are not compared until this one restarts");
        self.given_up = true;
    }

    /// The digest is to be published when the entry ends. Audits that have waited may share one, and of the digests for one
    /// index the sentinels would hear the first from one replica and the last from another.
    pub(in crate::shard) fn audit(&mut self, engine: &mut Engine, body: &[u8]) -> Option<[u8; 16]> {
        let from = AuditPosition::from_bytes(body);
        let elements = body.get(12..).and_then(<[u8]>::first_chunk::<4>);
        let (from, elements) = from.zip(elements)?;
        faults::strike(b"audit", || true);
        let begun = clock::instant();
        let (digest, next) = engine.audit(from, u32::from_le_bytes(*elements) as usize);
        self.took = clock::since(begun);
        self.next = next.unwrap_or_default();
        self.own += 1;
        self.proposed = None;
        Some(digest)
    }
}

fn pause_after(took: Duration) -> Duration {
    (took * PAUSE_FACTOR).clamp(PERIOD, PAUSE_MAX)
}
