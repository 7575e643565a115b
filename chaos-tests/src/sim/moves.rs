//! Operators' orders about nodes and copies, machines that are lost for good, and what must hold while copies
//! move.

use std::time::Duration;

use holdfast_proto::ids::{NodeId, ShardId};
use holdfast_proto::rng::Rng;
use holdfast_proto::v1;
use holdfast_proto::v1::{NodeDuty, ReplicaRole};
use holdfast_sentinel::health::view::ClusterView;
use holdfast_sentinel::metadata::Command;
use holdfast_sentinel::metadata::command::{SetDuty, SetPlan, TakePlace};
use holdfast_sentinel::schedule::dry_run;

use super::plan::{BEGIN, Clocks, Fault, Plan, Proc, ms};
use super::world::World;

/// A node that does not run for so long is known to be away.
const SURELY_AWAY: Duration = Duration::from_secs(1);

impl Plan {
    /// For a plan that is made from another: what was drawn for wild clocks goes.
    pub(super) fn tame_clocks(&mut self) {
        if std::mem::replace(&mut self.clocks, Clocks::WithinMargin) == Clocks::Wild {
            self.faults.retain(|(_, fault)| !matches!(fault, Fault::ClockRate { .. }));
        }
    }

    /// Nodes are drained, lost for good, or away in numbers, and copies come and go, among the faults of other
    /// plans or alone.
    pub fn moves(seed: u64) -> Self {
        let mut plan = if seed.is_multiple_of(3) { Self::rush(seed) } else { Self::new(seed) };
        let mut rng = Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x30fe5);
        // The faults that it has may name any of its nodes.
        plan.nodes = plan.nodes.max(4 + rng.below(3) as usize);
        (plan.replicas, plan.sentinels) = (3, 3);
        plan.shards = 1 + rng.below(2) as u32;
        plan.tame_clocks();
        plan.length = ms(6_000 + rng.below(9_000));
        plan.patience_s = Some((1 + rng.below(2), 2 + rng.below(3)));
        if rng.chance(30) {
            plan.faults.clear();
        }
        // With fewer copies than three, or one of them gone for good, no other may be lost.
        let synced = plan.synced;
        let cuts_power = |fault: &Fault| {
            matches!(fault, Fault::PowerLossEverywhere { .. } | Fault::SyncError { .. })
        };
        plan.faults.retain(|(_, f)| !f.costs_a_replica(synced) && (synced || !cuts_power(f)));
        let loses = rng.chance(50);
        if loses {
            let node = rng.below(plan.nodes as u64) as usize;
            plan.faults.push((BEGIN + ms(rng.below(4_000)), Fault::MachineLost { node }));
        } else if rng.chance(40) {
            plan.add_outage(&mut rng);
        } else if rng.chance(50) {
            plan.replicas = 2;
        }
        let (mut at, end) = (BEGIN + ms(rng.below(1_500)), BEGIN + plan.length);
        while at < end {
            let node = rng.below(plan.nodes as u64) as usize;
            let fault = match rng.below(6) {
                0 | 1 => Fault::Drain { node, duty: NodeDuty::Drained },
                2 => Fault::Drain { node, duty: NodeDuty::Restarts },
                3 => Fault::Drain { node, duty: NodeDuty::Serves },
                _ if loses => Fault::Transfer { shard: 1, node },
                _ => Fault::Copies { copies: [1, 2, 3, 5][rng.below(4) as usize] },
            };
            plan.faults.push((at, fault));
            at += ms(rng.below(3_000));
        }
        plan.faults.sort_by_key(|(at, _)| *at);
        plan
    }

    /// Two of five nodes are away at once, and for longer than one alone would be waited for.
    fn add_outage(&mut self, rng: &mut Rng) {
        (self.nodes, self.shards) = (5, 2);
        let (at, first) = (BEGIN + ms(rng.below(3_000)), rng.below(5));
        for next in 0..2 {
            let proc = Proc::Node(((first + next) % 5) as usize);
            self.faults.push((at, Fault::Kill { proc, down: ms(6_000 + rng.below(3_000)) }));
        }
    }
}

impl World {
    pub(crate) fn leading_sentinel(&self) -> Option<usize> {
        self.sentinels.iter().position(|sentinel| !sentinel.paused && sentinel.leads())
    }

    /// An operator asks the leading sentinel, which refuses what cannot be done.
    fn order(&mut self, obstacles: impl Fn(&ClusterView) -> Vec<String>, command: Command) -> bool {
        let Some(leader) = self.leading_sentinel() else { return false };
        let refused = self.sentinel_view(leader, |view| !obstacles(view).is_empty());
        if refused {
            return false;
        }
        self.propose_to(leader, command);
        true
    }

    pub(crate) fn order_drain(&mut self, node: usize, duty: NodeDuty) -> bool {
        let id = node as u64 + 1;
        let command = SetDuty { node: id, duty: duty.into(), incarnation: 0 };
        self.order(
            |view| dry_run::drain(view, NodeId(id), duty).obstacles,
            Command::SetDuty(command),
        )
    }

    pub(crate) fn order_copies(&mut self, copies: u32) -> bool {
        let command = Command::SetPlan(SetPlan { copies, persistence: 0 });
        let wanted = v1::SetPlanRequest { copies, ..Default::default() };
        let home = self.plan.home;
        let obstacles = |view: &ClusterView| {
            view.topology.view(home).map_or_default(|own| {
                dry_run::plan(&view.of_instance(own.into()), &wanted).obstacles
            })
        };
        self.order(obstacles, command.of_instance(home))
    }

    /// The machine never comes back. One at a time, and not one that is expected back.
    pub(crate) fn lose_machine(&mut self, node: usize) -> bool {
        let topology = self.newest_topology();
        let info = topology.nodes.iter().find(|info| info.id == node as u64 + 1);
        let is_expected = info.is_none_or(|info| info.duty() == NodeDuty::Restarts);
        if is_expected || topology.shards.is_empty() || self.machines.iter().any(|m| m.lost) {
            return false;
        }
        self.kill(Proc::Node(node));
        self.hold_down(Proc::Node(node));
        self.machines[node].lost = true;
        true
    }

    /// Somebody is to take the place of another one.
    pub(crate) fn check_take_place(&mut self, command: &TakePlace) {
        let topology = self.newest_topology();
        let replicas = || topology.shards.iter().flat_map(|shard| &shard.replicas);
        let away = |at: &usize| {
            let machine = &self.machines[*at];
            machine.process.is_none() && self.now > machine.ended_at + SURELY_AWAY
        };
        let hosts = |at: &usize| replicas().any(|replica| replica.node == *at as u64 + 1);
        let old = replicas().find(|replica| replica.raft_id == command.old_raft_id);
        let Some(old) = old.map(|old| old.node as usize - 1).filter(|at| away(at)) else { return };
        let all = (0..self.machines.len()).filter(|at| !away(at) || hosts(at)).count();
        let missing = (0..self.machines.len()).filter(|at| away(at) && hosts(at)).count();
        let is_drained = topology.nodes[old].duty() == NodeDuty::Drained;
        if 3 * missing > all && !is_drained {
            let text = format!("node {} is replaced while {missing} of {all} are away", old + 1);
            self.oracle.report("an outage is no reason to copy everything", text);
        }
    }

    /// A sentinel orders that these vote.
    pub(crate) fn check_new_voters(&mut self, shard: u32, voters: &[u64]) {
        let empty = voters.iter().find(|raft_id| {
            let has_it = |at: usize| {
                let process = self.machines[at].process.as_ref()?;
                let runs = process.replicas().any(|(_, id)| id.0 == **raft_id);
                let (_, applied) = process.engine(ShardId(shard)).filter(|_| runs)?;
                Some(applied.0)
            };
            (0..self.machines.len()).find_map(has_it) == Some(0)
        });
        if let Some(raft_id) = empty {
            let text = format!("replica {raft_id} of shard {shard} is to vote, and has nothing");
            self.oracle.report("a vote needs a copy", text);
        }
    }

    /// At the end operators take their orders back, and every shard has the copies that it is to have.
    pub(crate) fn unmoved(&mut self) -> Option<String> {
        let topology = self.newest_topology();
        let drained = topology.nodes.iter().find(|node| node.duty() != NodeDuty::Serves);
        if let Some(node) = drained {
            let command = SetDuty { node: node.id, duty: 0, incarnation: 0 };
            if let Some(leader) = self.leading_sentinel() {
                self.propose_to(leader, Command::SetDuty(command));
            }
            return Some(format!("node {} is drained", node.id));
        }
        let wanted = |shard: &v1::ShardInfo| {
            topology.spec_of(shard.instance()).map_or(0, |spec| spec.replicas) as usize
        };
        let wrong = |shard: &&v1::ShardInfo| {
            let whole = |r: &v1::ReplicaInfo| r.role() == ReplicaRole::Voter;
            shard.replicas.len() != wanted(shard) || !shard.replicas.iter().all(whole)
        };
        let wrong = topology.shards.iter().find(wrong).filter(|_| !self.sentinels.is_empty())?;
        let replicas: Vec<_> = wrong.replicas.iter().map(|r| (r.raft_id, r.role())).collect();
        let (shard, wanted, why) = (wrong.id, wanted(wrong), self.unequal().unwrap_or_default());
        Some(format!(
            "shard {shard} is to have {wanted} copies: {replicas:?}, {:?}; {why}",
            wrong.recovery
        ))
    }
}
