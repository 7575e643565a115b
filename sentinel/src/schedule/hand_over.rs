//! Planned transfers of leadership while they are under way, and how they are told from failovers.

use super::primaries::{Reason, Transfer};
use crate::effect::{Effect, NodeOrder};
use crate::metadata::command::{Command, PrimaryIs, RecordFailover};
use crate::metadata::state::failover_text;
use crate::time::Now;
use holdfast_proto::ids::{NodeId, ShardId};
use holdfast_proto::v1;
use holdfast_proto::v1::order_request::Order;
use std::collections::BTreeMap;
use std::time::Duration;

/// A refused hand-over is ordered again this long, as its target may catch up or be heard again: a
/// primary forgets at each check of its quorum (1 s) whom it has heard, until the next heartbeat.
const HAND_OVER_PATIENCE: Duration = Duration::from_secs(1);
const HAND_OVER_PAUSE: Duration = Duration::from_millis(100);
/// The same if the primary cannot be reached. It may be this sentinel that is cut off; then another one leads by
/// then, and the operator is sent there.
const SILENCE_PATIENCE: Duration = Duration::from_secs(3);

#[derive(Default)]
pub struct HandOvers {
    hand_overs: BTreeMap<ShardId, HandOver>,
    /// The term that each shard's last hand-over led to.
    handed_over: BTreeMap<ShardId, u64>,
}

/// A planned transfer under way.
struct HandOver {
    transfer: Transfer,
    /// Of the operator who waits for it.
    ticket: Option<u64>,
    began: Duration,
    ordered: Duration,
    /// After a refusal.
    again_at: Option<Duration>,
    /// What the policy took for a failover meanwhile, and when the old primary was last alive.
    suspected: Option<(v1::FailoverReport, Duration)>,
}

impl HandOvers {
    pub(super) fn is_empty(&self) -> bool {
        self.hand_overs.is_empty()
    }

    pub(super) fn has(&self, shard: ShardId) -> bool {
        self.hand_overs.contains_key(&shard)
    }

    pub fn next_wake(&self) -> Option<Duration> {
        self.hand_overs.values().filter_map(|hand_over| hand_over.again_at).min()
    }

    /// Orders again those that were refused.
    pub fn repeat(&mut self, now: Duration, out: &mut Vec<Effect>) {
        self.hand_overs.values_mut().for_each(|hand_over| hand_over.repeat(now, out));
    }

    /// This sentinel leads no more.
    pub fn abandon(self, out: &mut Vec<Effect>) {
        for hand_over in self.hand_overs.into_values() {
            hand_over.end(Err("another sentinel leads now".to_owned()), out);
        }
    }

    /// A hand-over from a primary whose heartbeats are late looks like a failover, and only the first record of a term
    /// counts: the old primary's answer decides which it was.
    pub fn note_failover(
        &mut self,
        now: Now,
        report: v1::FailoverReport,
        ago: Duration,
        out: &mut Vec<Effect>,
    ) {
        let shard = ShardId(report.shard);
        if self.handed_over.get(&shard) == Some(&report.term) {
            return;
        }
        if let Some(HandOver { transfer, suspected: suspected @ None, .. }) =
            self.hand_overs.get_mut(&shard)
            && (transfer.from_node.0, transfer.to_node.0) == (report.old_node, report.new_node)
        {
            *suspected = Some((report, now.monotonic.saturating_sub(ago)));
            return;
        }
        tracing::warn!("{}", failover_text(&report));
        out.push(Effect::Propose(record_failover(now, report, ago)));
    }

    pub(super) fn begin(
        &mut self,
        now: Duration,
        transfer: Transfer,
        ticket: Option<u64>,
        out: &mut Vec<Effect>,
    ) {
        let (began, ordered) = (now, now);
        let mut hand_over =
            HandOver { transfer, ticket, began, ordered, again_at: Some(now), suspected: None };
        hand_over.repeat(now, out);
        self.hand_overs.insert(transfer.shard, hand_over);
    }

    pub(super) fn answered(
        &mut self,
        now: Now,
        node: NodeId,
        shard: ShardId,
        reply: Option<Box<v1::OrderReply>>,
        out: &mut Vec<Effect>,
    ) {
        let hand_over = self.hand_overs.get_mut(&shard).filter(|h| h.transfer.from_node == node);
        let Some(hand_over) = hand_over else { return };
        let reply = reply.ok_or_else(|| "it does not answer".to_owned());
        let patience = if reply.is_ok() { HAND_OVER_PATIENCE } else { SILENCE_PATIENCE };
        let result = match reply {
            Ok(reply) if reply.done => Ok(reply.status.unwrap_or_default().term),
            _ if now.monotonic < hand_over.began + patience => {
                hand_over.again_at = Some(now.monotonic + HAND_OVER_PAUSE);
                return;
            }
            Ok(reply) => Err(reply.reason),
            Err(reason) => Err(reason),
        };
        let hand_over = self.hand_overs.remove(&shard).expect("it was found above");
        let result = result.map_err(|reason| format!("node {node:#}: {reason}")).map(|term| {
            let took = now.monotonic.saturating_sub(hand_over.ordered);
            let report = hand_over.report(term, took);
            let new = PrimaryIs { shard: shard.0, term, node: report.new_node };
            out.push(Effect::Propose(Command::PrimaryIs(new)));
            out.push(Effect::Propose(record_failover(now, report, took)));
            self.handed_over.insert(shard, term);
            report
        });
        if let Some((report, last_alive)) = hand_over.suspected {
            self.note_failover(now, report, now.monotonic.saturating_sub(last_alive), out);
        }
        hand_over.end(result, out);
    }
}

impl HandOver {
    /// Orders it, if that is due.
    fn repeat(&mut self, now: Duration, out: &mut Vec<Effect>) {
        if self.again_at.take_if(|at| *at <= now).is_some() {
            self.ordered = now;
            let Transfer { shard, from_node: node, to_raft_id, .. } = self.transfer;
            let order = Order::TransferLeader(v1::TransferLeader { to_raft_id: to_raft_id.0 });
            out.push(Effect::Order(NodeOrder { node, shard, order }));
        }
    }

    fn report(&self, term: u64, took: Duration) -> v1::FailoverReport {
        let Transfer { shard, from_node, to_node, reason, .. } = self.transfer;
        if reason == Reason::SlowDisk {
            tracing::warn!(%shard, %from_node, "primary moved away from a slow disk");
        }
        v1::FailoverReport {
            shard: shard.0,
            old_node: from_node.0,
            new_node: to_node.0,
            term,
            elected_ms: took.as_secs_f64() * 1000.0,
            planned: true,
            ..Default::default()
        }
    }

    fn end(self, result: Result<v1::FailoverReport, String>, out: &mut Vec<Effect>) {
        if let Err(reason) = &result {
            tracing::info!(shard = %self.transfer.shard, reason, "primary was not moved");
        }
        out.extend(self.ticket.map(|ticket| Effect::HandedOver { ticket, result }));
    }
}

/// `ago`: since the old primary was last alive.
fn record_failover(now: Now, report: v1::FailoverReport, ago: Duration) -> Command {
    let last_alive_ms = now.unix_ms.saturating_sub(ago.as_millis() as u64);
    Command::RecordFailover(RecordFailover { report: Some(report), last_alive_ms })
}
