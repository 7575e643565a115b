//! An operator who comes when all faults are over, and does what docs/troubleshooting.md says.

use std::time::Duration;

use holdfast_proto::v1;
use holdfast_sentinel::health::view::is_left_out;
use holdfast_sentinel::jobs::reseed;
use holdfast_sentinel::metadata::Command;
use holdfast_sentinel::metadata::command::RemoveNode;

use super::oracle::Loss;
use super::world::World;

/// The cluster is left to itself for so long.
const OPERATOR_AFTER: Duration = Duration::from_secs(5);

impl World {
    /// Gives a lost machine up and takes what `recover` offers, as far as the plan may make that necessary.
    pub(crate) fn operate(&mut self) {
        let is_due = self.healed_at.is_some_and(|at| self.now > at + OPERATOR_AFTER);
        let Some(leader) = self.leading_sentinel().filter(|_| is_due) else { return };
        let topology = self.newest_topology();
        for shard in &topology.shards {
            if self.plan.with_operator {
                self.give_machine_up(leader, &topology, shard);
                self.found_anew(leader, shard);
            }
            if self.plan.sets_aside {
                self.give_record_up(leader, shard);
            }
        }
    }

    fn give_machine_up(&mut self, leader: usize, topology: &v1::Topology, shard: &v1::ShardInfo) {
        let is_lost = |node: &u64| self.machines[*node as usize - 1].lost;
        if let Some(node) = shard.replicas.iter().map(|replica| replica.node).find(is_lost) {
            self.propose_to(leader, Command::RemoveNode(RemoveNode { node }));
        }
        if self.machines.iter().any(|machine| machine.lost)
            && topology.spec.as_ref().is_some_and(|spec| spec.replicas > 3)
        {
            self.order_copies(3);
        }
    }

    fn found_anew(&mut self, leader: usize, shard: &v1::ShardInfo) {
        // Once must be enough.
        if shard.replicas.iter().any(|replica| replica.origin.is_some()) {
            return;
        }
        let offer = self.remains(leader, shard.id()).filter(|remains| remains.refusal.is_empty());
        let Some(from) = offer.and_then(|remains| remains.copies.first().copied()) else { return };
        if let Some(command) =
            self.sentinel_view(leader, |view| Some(reseed::command(view, shard, from)))
        {
            self.note(|| format!("an operator orders {command:?}"));
            // What only the others had may be lost, however old.
            self.oracle.power_lost(Duration::ZERO);
            *self.totals.faults.entry("founded anew").or_default() += 1;
            self.propose_to(leader, Command::RefoundShard(command));
        }
    }

    fn give_record_up(&mut self, leader: usize, shard: &v1::ShardInfo) {
        let index = self.remains(leader, shard.id()).map_or(0, |remains| remains.undecided_index);
        if let Some(order) =
            self.sentinel_view(leader, |view| reseed::set_aside(view, shard.id(), index))
        {
            self.note(|| format!("an operator orders {order:?}"));
            *self.totals.faults.entry("record given up").or_default() += 1;
            let spared = self.machines.iter().find(|machine| machine.spared);
            let status = spared.and_then(|machine| machine.process.as_ref()?.status(shard.id()));
            // It may have answered, and a loss of power keeps it from saying so: the operator was warned.
            if status.is_some_and(|status| status.held || is_left_out(shard, status.raft_id())) {
                let (from, recovered) = (Duration::ZERO, self.now);
                self.oracle.losses.push(Loss { shard: shard.id(), from, recovered, entries: 0 });
            }
            self.take_order(order.node.0 as usize - 1, None, order);
        }
    }
}
