//! A [`Mover`] for each instance whose slots move or have moved.

use super::Mover;
use super::totals::Totals;
use crate::effect::Effect;
use crate::health::view::ClusterView;
use crate::metadata::Command;
use holdfast_proto::ids::{InstanceId, NodeId, ShardId};
use holdfast_proto::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Each with the topology that it last saw.
#[derive(Default)]
pub struct Movers(BTreeMap<InstanceId, (Mover, Arc<v1::Topology>)>);

impl Movers {
    /// Gives the orders that are due; returns what is to be recorded.
    pub fn next(
        &mut self,
        now: Duration,
        view: &ClusterView,
        out: &mut Vec<Effect>,
    ) -> Vec<Command> {
        let whole = &view.topology;
        // A shard that has lost its last move in a recovery settles it again.
        let moved =
            whole.shards.iter().filter(|shard| shard.slots_epoch > 0).map(v1::ShardInfo::instance);
        let moving = whole.resharding.iter().map(|resharding| InstanceId(resharding.instance));
        let concerned: BTreeSet<_> = moved.chain(moving).chain([InstanceId::DEFAULT]).collect();
        self.0.retain(|id, _| concerned.contains(id));
        let mut commands = Vec::new();
        for id in concerned {
            let (mover, topology) = self.0.entry(id).or_default();
            let step = if whole.instances.is_empty() {
                topology.clone_from(whole);
                mover.next(now, view, out)
            } else {
                if topology.version != whole.version {
                    *topology = Arc::new(whole.view(id).unwrap_or_default());
                }
                mover.next(now, &view.of_instance(Arc::clone(topology)), out)
            };
            commands.extend(step.map(|step| Command::from(step).of_instance(id)));
        }
        commands
    }

    /// See [`Mover::answered`].
    pub fn answered(
        &mut self,
        now: Duration,
        shard: ShardId,
        order: (NodeId, v1::MoveStep),
        reply: Option<Box<v1::OrderReply>>,
    ) {
        if let Some((mover, _)) =
            self.0.values_mut().find(|(_, topology)| topology.shard(shard).is_some())
        {
            mover.answered(now, shard, order, reply);
        }
    }

    pub fn next_wake(&self) -> Option<Duration> {
        self.0.values().filter_map(|(mover, _)| mover.next_wake()).min()
    }

    /// How the instance's resharding goes, or its last one went.
    pub fn progress(&self, id: InstanceId) -> v1::ReshardingProgress {
        self.0.get(&id).map_or_default(|(mover, _)| mover.progress())
    }

    /// Of all instances that exist.
    pub fn totals(&self) -> Totals {
        self.0.values().map(|(mover, _)| mover.totals()).fold(Totals::default(), Totals::plus)
    }
}
