//! A replica that has executed what the log will never have is *stale* (`engine/src/apply/repair.rs`). That happens to
//! a deposed primary, and to one that has aborted a script.
//!
//! It goes on storing the log and voting. It asks the leader for a patch, applies the log exactly as far as the leader
//! had, and installs it. Where that does not work out it reloads its checkpoint and log instead.

use super::Executor;
use crate::hosting;
use crate::shared::messages::{HostEvent, RepairMessage, ToConsensus};
use bytes::Bytes;
use holdfast_consensus::Committed;
use holdfast_platform::clock;
use holdfast_proto::ids::{LogIndex, NodeId, RaftId};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The leader makes a patch between two batches, at several hundred megabytes a second.
const PATCH_BYTES_MAX: usize = 256 << 20;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Each patch may leave keys that became stale while it was on its way.
const ROUNDS_MAX: u32 = 4;
/// A hand-over that has not happened by then has failed.
const HAND_OVER_TIMEOUT: Duration = Duration::from_millis(1500);

/// The repair of this replica, and those for which it is asked.
#[derive(Default)]
pub(super) struct Repair {
    stale_since: Option<Instant>,
    rounds: u32,
    round: Option<Round>,
    /// Committed entries that may lie beyond the patch that is awaited.
    deferred: Vec<Committed>,
    /// Of other replicas, until this one has applied as much as they have.
    requests: Vec<(Instant, RaftId, RepairMessage)>,
}

struct Round {
    /// Tells its answer from those to earlier requests, even of an earlier process.
    id: u64,
    asked_at: Instant,
    request: Bytes,
    /// With the index of its state.
    patch: Option<(LogIndex, Bytes)>,
}

impl Repair {
    pub(super) fn is_active(&self) -> bool {
        self.stale_since.is_some() || !self.requests.is_empty()
    }

    /// The entries that may be applied now.
    pub(super) fn admit(&mut self, mut entries: Vec<Committed>) -> Vec<Committed> {
        let awaits_patch = self.round.as_ref().is_some_and(|round| round.patch.is_none());
        if !awaits_patch && self.deferred.is_empty() {
            return entries;
        }
        self.deferred.append(&mut entries);
        if awaits_patch { Vec::new() } else { std::mem::take(&mut self.deferred) }
    }
}

impl Executor {
    /// The log has another entry at `index` than this replica had executed.
    pub(super) fn discard_batches(&mut self, index: LogIndex) {
        tracing::info!(shard = %self.shared.shard, %index, "executed writes were not committed");
        self.engine.discard_batches();
        self.shared.progress.is_stale.store(true, Ordering::Relaxed);
    }

    pub(super) fn take_repair_message(&mut self, from: RaftId, message: RepairMessage) {
        if !message.is_answer {
            return self.repair.requests.push((clock::instant(), from, message));
        }
        let Some(round) = self.repair.round.as_mut().filter(|it| it.id == message.id) else {
            return;
        };
        if message.body.is_empty() {
            return self.reload("the leader cannot make a patch");
        }
        round.patch = Some((message.index, message.body));
        self.install_patch_if_due();
        self.apply(Vec::new());
    }

    /// After each entry.
    #[inline]
    pub(super) fn install_patch_if_due(&mut self) {
        let is_due =
            |round: &mut Round| round.patch.as_ref().is_some_and(|it| it.0 == self.applied);
        let Some(Round { request, patch: Some((_, patch)), .. }) =
            self.repair.round.take_if(is_due)
        else {
            return;
        };
        self.checkpoint.put_off(&mut self.engine);
        self.shared.marker.step();
        if let Err(error) = self.engine.install_patch(&request, &patch) {
            tracing::error!(shard = %self.shared.shard, %error, "a patch does not load");
            return self.reload("its patch does not load");
        }
        if !self.engine.is_stale() {
            let (shard, bytes, rounds) = (self.shared.shard, patch.len(), self.repair.rounds);
            let took = self.repair.stale_since.map(clock::since).unwrap_or_default();
            tracing::info!(%shard, bytes, rounds, ?took, "the replica is repaired");
            self.shared.counters.repairs.fetch_add(1, Ordering::Relaxed);
            self.end_repair();
        }
    }

    /// The state is what the log says.
    pub(super) fn end_repair(&mut self) {
        (self.repair.stale_since, self.repair.rounds, self.repair.round) = (None, 0, None);
        self.shared.progress.is_stale.store(false, Ordering::Relaxed);
    }

    /// In each turn.
    pub(super) fn look_at_repairs(&mut self) {
        self.answer_repair_requests();
        if !self.engine.is_stale() {
            return;
        }
        let stale_since = *self.repair.stale_since.get_or_insert_with(clock::instant);
        let is_late = |round: &mut Round| {
            round.patch.is_none() && clock::since(round.asked_at) > ANSWER_TIMEOUT
        };
        if self.repair.round.take_if(is_late).is_some() {
            // A leader that has logged nothing meanwhile is busy, with a script perhaps, and answers later.
            self.repair.rounds -= u32::from(self.repair.deferred.is_empty());
            self.apply(Vec::new());
        }
        if !self.pipeline.is_empty() || self.stopped {
            // What it executed before it aborted a script is still to be committed.
        } else if self.shared.role.is_leader() {
            let has_successor =
                self.shared.peers.followers().iter().any(|follower| follower.is_heir);
            if !has_successor || clock::since(stale_since) > HAND_OVER_TIMEOUT {
                self.reload("it leads, and no other replica takes over");
            }
        } else if self.repair.round.is_none() && self.shared.role.leader_node() != NodeId(0) {
            self.ask_for_patch();
        }
    }

    fn ask_for_patch(&mut self) {
        self.repair.rounds += 1;
        let request = self.engine.patch_request().filter(|_| self.repair.rounds <= ROUNDS_MAX);
        let Some(request) = request.map(Bytes::from) else {
            return self.reload("more than some keys differ from the log");
        };
        let id = clock::monotonic().as_nanos() as u64 + u64::from(self.repair.rounds);
        let message =
            RepairMessage { is_answer: false, id, index: self.applied, body: request.clone() };
        self.repair.round = Some(Round { id, asked_at: clock::instant(), request, patch: None });
        self.node.consensus.send(ToConsensus::Repair {
            shard: self.shared.shard,
            to: None,
            message,
        });
    }

    fn answer_repair_requests(&mut self) {
        for (since, from, request) in std::mem::take(&mut self.repair.requests) {
            if request.index <= self.applied && !self.has_diverged() && self.is_committed() {
                self.shared.marker.step();
                let patch = self.engine.make_patch(&request.body, PATCH_BYTES_MAX);
                let (index, body) = (self.applied, patch.unwrap_or_default().into());
                let message = RepairMessage { is_answer: true, index, body, ..request };
                let (shard, to) = (self.shared.shard, Some(from));
                self.node.consensus.send(ToConsensus::Repair { shard, to, message });
            } else if clock::since(since) < ANSWER_TIMEOUT {
                self.repair.requests.push((since, from, request));
            }
        }
    }

    /// Has the host open the replica anew.
    pub(super) fn reload(&mut self, reason: &str) {
        let (shard, raft_id) = (self.shared.shard, self.shared.raft_id);
        tracing::warn!(%shard, reason, "the replica reloads its checkpoint and log");
        self.stopped = true;
        let told = hosting::Input::BeginAgain { shard, raft_id, hand_over: true };
        self.node.tell_host(HostEvent::Replica(told));
    }
}
