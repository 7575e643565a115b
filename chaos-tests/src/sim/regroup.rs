//! Power fails while the voters of a shard change.
//!
//! A change takes milliseconds, so chance alone meets one in a seed of tens of thousands: here the cuts are aimed
//! at the sentinels' orders. Where every machine comes back with its disk, no operator may be needed. Where one does
//! not, `holdfast node remove` and `holdfast recover` must be enough.

use std::time::Duration;

use holdfast_proto::ids::ShardId;
use holdfast_proto::rng::Rng;
use holdfast_proto::v1;
use holdfast_proto::v1::{NodeDuty, ReplicaRole};
use holdfast_sentinel::metadata::replicas::places;

use super::plan::{BEGIN, Fault, Plan, ms};
use super::world::World;

/// Far more than the losses of power in any plan.
const RECOVERIES_MAX: u64 = 200;

impl Plan {
    /// Copies come, go and move, mostly in a cluster that does not sync, and machines lose power when the voters change.
    pub fn regroup(seed: u64) -> Self {
        let mut plan = Self::new(seed);
        let mut rng = Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x9e60);
        plan.nodes = plan.nodes.max(4 + rng.below(2) as usize);
        plan.replicas = 1 + rng.below(3) as usize;
        (plan.shards, plan.sentinels, plan.synced) = (1, 3, matches!(seed % 16, 5 | 7));
        if plan.nodes == 5 && seed.is_multiple_of(7) {
            plan.replicas = 5;
        }
        plan.tame_clocks();
        (plan.clients, plan.think) = (2, ms(100 + rng.below(300)));
        plan.length = ms(10_000 + rng.below(20_000));
        plan.patience_s = Some(if rng.chance(30) { (2, 4) } else { (300, 600) });
        plan.aimed_power_cuts = 1 + rng.below(3);
        plan.with_operator = seed % 4 == 3;
        let with_others = rng.chance(30);
        plan.faults.retain(|(_, fault)| with_others && !fault.costs_a_replica(false));
        let (mut at, end) = (BEGIN + ms(rng.below(1_500)), BEGIN + plan.length);
        while at < end {
            let node = rng.below(plan.nodes as u64) as usize;
            let fault = match rng.below(8) {
                0..=2 => Fault::Drain { node, duty: NodeDuty::Drained },
                3 | 4 => Fault::Drain { node, duty: NodeDuty::Serves },
                5 => Fault::PowerLoss { node, down: ms(rng.below(1_000)) },
                _ => Fault::Copies { copies: [1, 2, 3, 5][rng.below(4) as usize] },
            };
            plan.faults.push((at, fault));
            at += ms(rng.below(3_000));
        }
        if seed % 8 == 4 {
            plan.ambush_percent = Some(0);
            plan.add_reshardings(&mut rng, 1_500);
        }
        plan.faults.sort_by_key(|(at, _)| *at);
        plan
    }
}

impl World {
    /// A sentinel orders this change: some or all machines may lose power before it is through, and one may be
    /// back only when nobody waits for it any more.
    pub(crate) fn aim_power_cut(&mut self, change: &v1::ChangeMembership) {
        let percent = if change.add_learners.is_empty() { 60 } else { 10 };
        if self.plan.aimed_power_cuts == 0 || !self.rng.chance(percent) {
            return;
        }
        self.plan.aimed_power_cuts -= 1;
        // A joint change takes two rounds of the log.
        let delay = self.rng.between(ms(0), 4 * (self.plan.latency.1 + self.plan.write.1));
        if self.plan.with_operator && self.plan.aimed_power_cuts == 0 {
            self.lose_one(delay);
        }
        let everywhere = self.rng.chance(60);
        for node in 0..self.machines.len() {
            if everywhere || self.rng.chance(50) {
                let late = if self.rng.chance(25) { 11_000 + self.rng.below(4_000) } else { 0 };
                let down = ms(late + self.rng.below(1_500));
                self.soon(delay, Fault::PowerLoss { node, down });
            }
        }
    }

    /// One of the replicas, unless it may be the only one that has anything.
    fn lose_one(&mut self, delay: Duration) {
        let topology = self.newest_topology();
        let replicas = &topology.shards[0].replicas;
        let has_data = |role| [ReplicaRole::Voter, ReplicaRole::Leaving].contains(&role);
        if replicas.iter().filter(|replica| has_data(replica.role())).count() < 2 {
            return;
        }
        let node = replicas[self.rng.below(replicas.len() as u64) as usize].node as usize - 1;
        if places(&topology.shards[0]).all(|replica| replica.node == node as u64 + 1) {
            return;
        }
        let fault = match self.rng.chance(50) {
            true => Fault::MachineLost { node },
            false => Fault::lost_tail(node, self.rng.below(30)),
        };
        self.soon(delay, fault);
    }

    fn last_recovery(&self, shard: ShardId) -> v1::ShardRecovery {
        let topology = self.newest_topology();
        let info = topology.shards.iter().find(|info| info.id() == shard);
        info.and_then(|info| info.recovery.clone()).unwrap_or_default()
    }

    /// A sentinel declares one more recovery of a shard.
    pub(crate) fn check_recovery(&mut self, shard: u32) {
        if self.last_recovery(ShardId(shard)).number > RECOVERIES_MAX {
            let why = self.unequal().unwrap_or_default();
            self.oracle.report("a recovery comes to an end", why);
        }
    }

    /// The recovery with this number has cost committed entries.
    pub(crate) fn check_loss(&mut self, shard: ShardId, number: u64) {
        let last = self.last_recovery(shard);
        if last.number == number && last.lossless {
            self.oracle.report("a loss is told", format!("{shard}: {last:?}"));
        }
    }
}
