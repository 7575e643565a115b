//! Replicas whose state the [audits](crate::health::audits) have found to differ from the others'.

use super::surplus::has_surplus;
use crate::effect::{Effect, NodeOrder};
use crate::health::quorum::{self, Loss};
use crate::health::replica::Health;
use crate::health::view::ClusterView;
use crate::metadata::command::{Command, RecordEvent};
use crate::metadata::replicas::places;
use crate::schedule::operator::Operator;
use holdfast_proto::ids::{RaftId, ShardId};
use holdfast_proto::v1::order_request::Order;
use holdfast_proto::v1::{PassOver, ReplicaRole, ShardInfo};
use std::collections::BTreeMap;
use std::time::Duration;

/// Between two rebuilds in one shard: they do not help if a bug makes the replicas differ.
const PAUSE: Duration = Duration::from_secs(600);

/// By shard: which replica was rebuilt last, and when.
#[derive(Debug, Default)]
pub(crate) struct Divergence(BTreeMap<ShardId, (RaftId, Duration)>);

impl Divergence {
    /// While a follower that differs cannot be rebuilt, its primary is told not to hand over to it. A primary that differs
    /// hands over first.
    pub(crate) fn check(
        &mut self,
        now: Duration,
        view: &ClusterView,
        shard: &ShardInfo,
        out: &mut Vec<Effect>,
    ) -> Option<Operator> {
        let difference = view.difference(shard)?;
        let primary = view.serving(shard.id())?.node;
        let mut followers = shard.replicas.iter().filter(|it| it.node() != primary);
        let odd = followers.find(|it| difference.odd.contains(&it.raft_id()))?;
        let (replica, node) = (odd.raft_id(), odd.node());
        let is_dispensable = places(shard).count() <= 2
            || quorum::survives(view, shard, Loss::Silent(replica), Health::Stalled);
        let right = if difference.by_majority { "the majority's" } else { "the primary's" };
        let rebuild =
            Operator::Rebuild { replica, node, reason: format!("its state is not {right}") };
        // A shard that is to shrink removes an outvoted replica instead. Of two replicas neither is outvoted.
        let is_removed =
            has_surplus(view, shard) && difference.by_majority && places(shard).count() > 2;
        let rebuild = (!is_removed).then_some(rebuild);
        self.0.retain(|_, (_, at)| now < *at + PAUSE);
        let last = self.0.get(&shard.id()).map(|(last, _)| *last);
        if is_dispensable && last.is_none() {
            self.0.insert(shard.id(), (replica, now));
            let text = format!(
                "the state of replica {replica:#} of shard {} on node {node:#} is not {right} after log entry {}",
                shard.id, difference.index
            );
            tracing::error!(text);
            let event = RecordEvent {
                kind: "replicas-differ".to_owned(),
                shard: shard.id,
                node: node.0,
                text,
            };
            out.push(Effect::Propose(Command::RecordEvent(event)));
            return rebuild;
        }
        if difference.by_majority {
            let outvoted = difference.odd.iter().map(|id| id.0).collect();
            let order = Order::PassOver(PassOver { outvoted });
            out.push(Effect::Order(NodeOrder { node: primary, shard: shard.id(), order }));
        }
        // The same one again: the command was lost, or another one came first.
        rebuild
            .filter(|_| is_dispensable && last == Some(replica) && odd.role() == ReplicaRole::Voter)
    }
}
