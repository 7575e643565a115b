//! Works the transfers of a resharding off, one move at a time: weigh, begin, copy, decide, settle, end.
//!
//! It goes by what is recorded, so any sentinel can go on where another one ended: a move that is not decided and
//! not its own it aborts, one that is decided it has both shards settle.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use holdfast_proto::ids::{NodeId, ShardId};
use holdfast_proto::slot::SLOT_COUNT;
use holdfast_proto::v1;
use holdfast_proto::v1::MovePhase;
use holdfast_proto::v1::move_step::Action;

use super::copy::Copy;
use super::ending;
use super::orders::Orders;
use super::totals::Totals;
use super::weights::{self, MOVE_SLOTS_MAX};
use crate::effect::Effect;
use crate::health::view::ClusterView;
use crate::metadata::resharding::ReshardStep;

const ALL_SLOTS: RangeInclusive<u32> = 0..=SLOT_COUNT as u32 - 1;
/// Proxies hear of a resharding before its first move. One that has not may have to answer TRYAGAIN.
const NOTICE: Duration = Duration::from_millis(200);
/// After a refusal, and while something is in the way. Before a new move, as many times as there were failures.
const PAUSE: Duration = Duration::from_millis(50);
const PAUSES_MAX: u32 = 40;
/// See [`Mover::rest`].
const REST_MAX: Duration = Duration::from_millis(500);
/// Slots that are weighed in no time.
const WEIGHED_MIN: u32 = 64;
/// For the last of a log that goes with its shard.
const ARCHIVE_PATIENCE: Duration = Duration::from_secs(20);
/// The rate is measured over about this long.
const RATE_PERIOD: Duration = Duration::from_secs(2);

/// Of the leading sentinel.
#[derive(Default)]
pub struct Mover {
    /// The resharding and the move, as last seen.
    seen: (Option<u64>, Option<v1::SlotMove>),
    orders: Orders,
    /// Of the slots that are next.
    weights: Option<Vec<v1::SlotWeight>>,
    /// What their shard has of scripts and libraries, at most.
    code_bytes: u64,
    /// Twice the slots of the last move: to weigh more would only hold the source up.
    worth_weighing: Option<u32>,
    copy: Option<Copy>,
    /// By shard: the last move that it is known to have settled, and under which recovery it did.
    settled: BTreeMap<ShardId, (u64, u64)>,
    /// Shards that were seen in no move. Others may be in one that sentinels from old folders have forgotten.
    seen_idle: BTreeSet<ShardId>,
    /// Nothing is asked before.
    resume_at: Option<Duration>,
    rate_max: u64,
    /// Since when the move is as it was last seen.
    seen_since: Duration,
    /// When the last move was first seen.
    move_begun: Duration,
    /// Since when nothing is left to move.
    ends_since: Option<Duration>,
    /// Since when how many bytes were staged.
    meter: (Duration, u64),
    progress: v1::ReshardingProgress,
    totals: Totals,
}

impl Mover {
    /// When [`Mover::next`] is due, if nothing else comes first.
    pub fn next_wake(&self) -> Option<Duration> {
        self.resume_at
    }

    /// For the metrics.
    pub fn totals(&self) -> Totals {
        self.totals
    }

    /// For people who wait.
    pub fn progress(&self) -> v1::ReshardingProgress {
        self.progress.clone()
    }

    /// Gives the orders that are due; returns what is to be recorded.
    pub fn next(
        &mut self,
        now: Duration,
        view: &ClusterView,
        out: &mut Vec<Effect>,
    ) -> Option<ReshardStep> {
        self.follow(now, view);
        let job = view.topology.resharding.as_ref();
        match view.topology.slot_move {
            Some(open) if open.phase() == MovePhase::Copying => {
                self.copy(now, view, job?, open, out)
            }
            _ if self.resume_at.is_some() => None,
            Some(decided) => {
                let step = self.settle_move(now, view, decided, out);
                // One of its shards may be down for long.
                self.settle_recovered(view, out);
                step
            }
            None if self.settle_recovered(view, out) => self.begin(now, view, job?, out),
            None => None,
        }
    }

    fn follow(&mut self, now: Duration, view: &ClusterView) {
        let job = view.topology.resharding.as_ref();
        let seen = (job.map(|job| job.nonce), view.topology.slot_move);
        if seen != self.seen {
            self.orders.forget();
            self.seen_since = now;
            self.weights = None;
            self.ends_since = None;
            self.copy.take_if(|copy| {
                seen.1.is_none_or(|open| (open.id, open.transfer) != (copy.of.id, copy.of.transfer))
            });
            if self.seen.1.is_none() {
                self.move_begun = now;
            }
            let pause = self.rest(now).max(PAUSE * self.orders.failures().min(PAUSES_MAX));
            self.resume_at = seen.1.is_none().then_some(now + pause);
        }
        if seen.0.is_some() && seen.0 != self.seen.0 {
            (self.progress, self.meter) = (v1::ReshardingProgress::default(), (now, 0));
            self.resume_at = seen.1.is_none().then_some(now + NOTICE);
        }
        self.seen = seen;
        let decided = seen.1.filter(|open| open.phase() != MovePhase::Copying);
        self.progress.unsettled_ms =
            decided.map_or(0, |_| now.saturating_sub(self.seen_since).as_millis() as u64);
        let rate_max = job.map_or(0, |job| job.bytes_per_second);
        if std::mem::replace(&mut self.rate_max, rate_max) != rate_max && seen.1.is_some() {
            self.resume_at = None;
        }
        self.resume_at.take_if(|at| *at <= now);
        self.orders.follow(view);
        let measured = now.saturating_sub(self.meter.0);
        if measured >= RATE_PERIOD {
            self.progress.bytes_per_second = (self.meter.1 as f64 / measured.as_secs_f64()) as u64;
            self.meter = (now, 0);
        }
    }

    /// The pause after a move: half as long as the move took, or none if a rate sets the pace. Without it, moves can
    /// take CPU that clients need, and requests then queue up for as long as the resharding lasts.
    fn rest(&self, now: Duration) -> Duration {
        let took = now.saturating_sub(self.move_begun);
        if self.rate_max == 0 { (took / 2).min(REST_MAX) } else { Duration::ZERO }
    }

    fn begin(
        &mut self,
        now: Duration,
        view: &ClusterView,
        job: &v1::Resharding,
        out: &mut Vec<Effect>,
    ) -> Option<ReshardStep> {
        if view.is_backing_up() {
            return self.wait(now, "a backup is under way".to_owned());
        }
        let Some(next) = job.transfers.first().filter(|_| !job.aborted) else {
            return self.end(now, view, job);
        };
        if job.paused {
            self.weights = None;
            return None;
        }
        if let Some(shard) =
            [next.from(), next.to()].into_iter().find(|it| self.is_behind(view, *it))
        {
            return self
                .wait(now, format!("shard {shard:#} does not know the last move of its slots"));
        }
        if let Some((shard, status)) = self.in_unknown_move(view, next) {
            if !status.forgotten_move {
                return self.wait(
                    now,
                    format!("shard {shard:#} does not serve, or has not ended its last move"),
                );
            }
            // This move may get the id of that one, and its commit would put in what that has staged. So it only uses the id up.
            let copy = self
                .copy
                .insert(Copy::new(view, v1::SlotTransfer { last: next.first, bytes: 0, ..*next }));
            copy.fail();
            return Some(ReshardStep::BeginMove(copy.of));
        }
        let part = self.weights.as_ref().map(|weights| weights::first_part(next, weights));
        let obstacle = match &part {
            Some(part) => weights::obstacle_with(view, part, self.code_bytes),
            None => weights::obstacle(view, &v1::SlotTransfer { bytes: 0, ..*next }),
        };
        if let Some(obstacle) = obstacle {
            return self.wait(now, obstacle);
        }
        let Some(part) = part else {
            let count = self
                .worth_weighing
                .map_or(MOVE_SLOTS_MAX, |count| count.clamp(WEIGHED_MIN, MOVE_SLOTS_MAX));
            let slots = next.first..=next.last.min(next.first + count - 1);
            self.orders.ask(
                view,
                next.from(),
                slots,
                Action::Weigh(v1::WeighSlots::default()),
                out,
            );
            return None;
        };
        if self.orders.failures() == 0 {
            self.progress.trouble.clear();
        }
        self.worth_weighing = (part.last < next.last).then(|| 2 * part.slot_count());
        Some(ReshardStep::BeginMove(self.copy.insert(Copy::new(view, part)).of))
    }

    fn end(
        &mut self,
        now: Duration,
        view: &ClusterView,
        job: &v1::Resharding,
    ) -> Option<ReshardStep> {
        if now < *self.ends_since.get_or_insert(now) + ARCHIVE_PATIENCE
            && ending::awaits_archive(view)
        {
            // That is no trouble.
            return self.wait(now, String::new());
        }
        match ending::overfull(view, job).filter(|_| !job.aborted) {
            Some(reason) => self.wait(now, reason),
            None => Some(ReshardStep::End(())),
        }
    }

    /// Whether it may have missed moves, because its folders were put back. The end of another one would hide that: it would
    /// own today's slots, and keep the keys of former ones.
    fn is_behind(&self, view: &ClusterView, shard: ShardId) -> bool {
        let Some((info, (_, leader))) = view.shard(shard).zip(view.leading(shard)) else {
            return false;
        };
        // Its heartbeats tell of that a moment later.
        let has_settled = self.settled.get(&shard).is_some_and(|(id, _)| *id >= info.slots_epoch);
        leader.slots_epoch.is_some_and(|epoch| epoch < info.slots_epoch)
            && (leader.missed_moves || !has_settled)
    }

    /// A shard of the transfer that has frozen or staged slots, and not for this leader.
    fn in_unknown_move<'a>(
        &mut self,
        view: &'a ClusterView,
        transfer: &v1::SlotTransfer,
    ) -> Option<(ShardId, &'a v1::ReplicaStatus)> {
        [transfer.from(), transfer.to()].into_iter().find_map(|shard| {
            let (_, status) = view.leading(shard)?;
            // One that still replays its log may come to such steps yet.
            if view.has_heard_serving(shard) && !status.in_move {
                self.seen_idle.insert(shard);
            }
            (!self.seen_idle.contains(&shard)).then_some((shard, status))
        })
    }

    fn wait(&mut self, now: Duration, reason: String) -> Option<ReshardStep> {
        (self.progress.trouble, self.resume_at, self.weights) = (reason, Some(now + PAUSE), None);
        None
    }

    fn copy(
        &mut self,
        now: Duration,
        view: &ClusterView,
        job: &v1::Resharding,
        open: v1::SlotMove,
        out: &mut Vec<Effect>,
    ) -> Option<ReshardStep> {
        let Some(copy) = &mut self.copy else { return Some(ReshardStep::AbortMove(open.id)) };
        if copy.is_sealed() {
            return Some(ReshardStep::Commit(open.id));
        }
        // Clients may have taken the room since it began.
        let bursts = weights::burst(view, &copy.grown(view), self.code_bytes).is_some();
        if job.paused || job.aborted || view.is_backing_up() || bursts || !copy.can_go_on(view) {
            copy.fail();
            return Some(ReshardStep::AbortMove(open.id));
        }
        if self.resume_at.is_none() {
            copy.go_on(now, view, self.rate_max, &mut self.orders, out);
        }
        None
    }

    fn settle_move(
        &mut self,
        now: Duration,
        view: &ClusterView,
        decided: v1::SlotMove,
        out: &mut Vec<Effect>,
    ) -> Option<ReshardStep> {
        let part = decided.transfer?;
        let (from, to, first, last) = (part.from(), part.to(), part.first, part.last);
        let settled =
            [to, from].map(|shard| self.settle(view, shard, decided.id, first..=last, out));
        if settled != [true, true] {
            return None;
        }
        if let Some(since) = self.copy.take().and_then(|copy| copy.frozen_at) {
            self.totals.note_freeze(now.saturating_sub(since));
            let frozen_us = now.saturating_sub(since).as_micros() as u64;
            self.progress.longest_freeze_us = self.progress.longest_freeze_us.max(frozen_us);
        }
        if decided.phase() == MovePhase::Committed {
            self.orders.note_success();
        }
        Some(ReshardStep::EndMove(decided.id))
    }

    /// Whether no shard that has recovered is still to be told what it owns.
    fn settle_recovered(&mut self, view: &ClusterView, out: &mut Vec<Effect>) -> bool {
        let mut all = true;
        for shard in view.topology.shards.iter().filter(|shard| shard.recovery.is_some()) {
            all &=
                view.topology.last_move_id == 0 || self.settle(view, shard.id(), 1, ALL_SLOTS, out);
        }
        all
    }

    /// Tells a shard what it owns, unless it is known to have settled that move: then true.
    fn settle(
        &mut self,
        view: &ClusterView,
        shard: ShardId,
        id: u64,
        slots: RangeInclusive<u32>,
        out: &mut Vec<Effect>,
    ) -> bool {
        let Some(info) = view.shard(shard) else { return true };
        let recovery = info.recovery.as_ref().map_or(0, |recovery| recovery.number);
        let known = self.settled.entry(shard).or_default();
        if known.1 != recovery {
            *known = (0, recovery);
        }
        if known.0 < id {
            let leaderless = format!("shard {shard:#} has no primary");
            if view.serving(shard).is_none() {
                self.progress.trouble = leaderless;
            } else if self.progress.trouble == leaderless {
                self.progress.trouble.clear();
            }
            // One that an operator has founded anew from an outdated copy may have missed earlier moves.
            let slots = if info.recovery.is_some() { ALL_SLOTS } else { slots };
            let owned = info.slots.clone();
            self.orders.ask(view, shard, slots, Action::Settle(v1::SettleSlots { owned }), out);
        }
        known.0 >= id
    }

    /// What a node has said to a step; `None`: nothing, in time.
    pub fn answered(
        &mut self,
        now: Duration,
        shard: ShardId,
        asked: (NodeId, v1::MoveStep),
        reply: Option<Box<v1::OrderReply>>,
    ) {
        if !self.orders.end(shard, &asked) {
            return;
        }
        match reply {
            Some(reply) if reply.done => self.done(now, shard, asked.1, *reply),
            Some(reply) if reply.retry_after_us > 0 => {
                self.resume_at = Some(now + Duration::from_micros(reply.retry_after_us));
            }
            reply => {
                self.orders.note_failure(&asked.1, reply.is_some());
                let reason = reply
                    .map_or_else(|| "its primary does not answer".to_owned(), |reply| reply.reason);
                tracing::info!(%shard, reason, "a step of a move of slots failed");
                self.copy.iter_mut().for_each(Copy::fail);
                self.wait(now, format!("shard {shard:#}: {reason}"));
            }
        }
    }

    fn done(&mut self, now: Duration, shard: ShardId, step: v1::MoveStep, reply: v1::OrderReply) {
        match (step.action, &mut self.copy) {
            (Some(Action::Weigh(_)), _) => {
                self.code_bytes = reply.common_bytes.saturating_sub(reply.evaluated_bytes);
                self.weights = Some(reply.weights);
            }
            (Some(Action::Settle(_)), _) => self.settled.entry(shard).or_default().0 = step.id,
            (Some(action), Some(copy)) => {
                let len = reply.piece.as_ref().map_or(0, |piece| piece.data.len() as u64);
                self.meter.1 += len;
                self.totals.bytes += len;
                // Frozen slots are never kept waiting for the sake of a limit.
                if len > 0 && self.rate_max > 0 && copy.frozen_at.is_none() {
                    self.resume_at =
                        Some(now + Duration::from_micros(len * 1_000_000 / self.rate_max));
                }
                copy.done(now, &action, reply.piece);
            }
            _ => {}
        }
    }
}
