//! The scheduler's face to the leading sentinel.

use super::hand_over::HandOvers;
use super::membership::Changes;
use super::operator::Operator;
use super::primaries::{self, Balancer, Transfer};
use super::replicas::Replicas;
use crate::effect::{Effect, NodeOrder};
use crate::health::closed::ClosedReplicas;
use crate::health::view::ClusterView;
use crate::time::Now;
use holdfast_proto::ids::{NodeId, RaftId, ShardId};
use holdfast_proto::v1;
use holdfast_proto::v1::order_request::Order;
use std::collections::BTreeMap;
use std::time::Duration;

/// Lives as long as the leadership.
#[derive(Default)]
pub struct Scheduler {
    replicas: Replicas,
    changes: Changes,
    balancer: Balancer,
    pub hand_overs: HandOvers,
}

impl Scheduler {
    /// `requested` are the operators that a recovery asks for. During a failover no primary is moved for balance.
    pub fn round(
        &mut self,
        now: Duration,
        view: &ClusterView,
        requested: BTreeMap<ShardId, Operator>,
        is_failing_over: bool,
        out: &mut Vec<Effect>,
    ) {
        self.replicas.round(now, view, requested, out);
        self.changes.round(now, view, |shard| self.hand_overs.has(shard), out);
        let is_idle = self.hand_overs.is_empty();
        let rescue = is_idle.then(|| self.balancer.rescue(now, view)).flatten();
        if let Some(transfer) =
            rescue.or_else(|| self.balancer.next(now, view, is_failing_over || !is_idle))
        {
            let Transfer { shard, from_node: from, to_node: to, reason, .. } = transfer;
            tracing::info!(%shard, %from, %to, %reason, "primary is moved");
            self.hand_overs.begin(now, transfer, None, out);
        }
    }

    /// Takes the answer to one of its orders. Returns when that makes a round due.
    pub fn answered(
        &mut self,
        now: Now,
        order: &NodeOrder,
        reply: Option<Box<v1::OrderReply>>,
        out: &mut Vec<Effect>,
    ) -> Option<Duration> {
        let NodeOrder { node, shard, .. } = *order;
        match order.order {
            Order::ChangeMembership(_) => {
                return Some(self.changes.answered(now.monotonic, node, shard, reply.as_deref()));
            }
            Order::TransferLeader(_) => self.hand_overs.answered(now, node, shard, reply, out),
            Order::WriteEmptyEntry(_) => {
                self.replicas.controller.roll_calls.hear(shard, reply.as_deref())
            }
            _ => {}
        }
        None
    }

    /// A node refuses to run a replica.
    pub fn hear_amnesia(
        &mut self,
        now: Duration,
        view: &ClusterView,
        report: v1::ReportAmnesiaRequest,
        out: &mut Vec<Effect>,
    ) {
        self.replicas.hear_amnesia(now, view, report, out);
    }

    /// Begins the hand-over that an administrator has asked for, or says why not.
    pub fn hand_over(
        &mut self,
        now: Duration,
        view: &ClusterView,
        ticket: u64,
        (shard, to_node): (ShardId, NodeId),
        is_failing_over: bool,
        out: &mut Vec<Effect>,
    ) -> Result<(), String> {
        if is_failing_over || self.hand_overs.has(shard) {
            return Err(format!("a failover of shard {shard:#} is under way"));
        }
        let transfer =
            primaries::planned(view, shard, to_node).map_err(|error| error.to_string())?;
        self.balancer.yield_to_operator(now);
        self.hand_overs.begin(now, transfer, Some(ticket), out);
        Ok(())
    }

    pub fn closed(&self) -> &ClosedReplicas {
        &self.replicas.controller.closed
    }

    pub fn closed_mut(&mut self) -> &mut ClosedReplicas {
        &mut self.replicas.controller.closed
    }

    /// See [`ClusterView::awaited_in_archive`].
    pub fn awaited_in_archive(&self) -> BTreeMap<RaftId, u64> {
        self.replicas.archive_waits.indexes()
    }

    /// How many replicas each shard has, and what is being done about that.
    pub fn report(&self, view: &ClusterView) -> Vec<v1::ShardCopies> {
        self.replicas.report(view)
    }
}
