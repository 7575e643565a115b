//! Runs in which most commands have keys on several shards, and their proxies fail between the rounds.

use super::plan::{BEGIN, Cut, Fault, Plan, Proc, ms};
use super::world::World;
use holdfast_proto::rng::Rng;
use holdfast_proto::transaction::{self, Stalled};

impl Plan {
    /// The faults of other plans, half of them with moves of slots. On top, proxies die or fall silent for long enough
    /// that others settle their transactions, and nodes start again from checkpoints that have locks.
    pub fn transactions(seed: u64) -> Self {
        let mut rng = Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x7a25);
        let mut plan = match rng.below(6) {
            0 => Self::new(seed),
            1 => Self::rush(seed),
            2 => Self::deposed(seed),
            _ => Self::reshard(seed),
        };
        plan.shards = 2 + u32::from(plan.ambush_percent.is_none() && rng.chance(50));
        (plan.proxies, plan.clients, plan.across_percent) = (2, 6, 90);
        plan.think = ms(10 + rng.below(40));
        let mut at = BEGIN;
        while at < BEGIN + plan.length {
            let (proc, length) = (Proc::Proxy(rng.below(2) as usize), ms(300 + rng.below(1_500)));
            let node = rng.below(plan.nodes as u64) as usize;
            let fault = match rng.below(6) {
                0 => Fault::Kill { proc, down: length },
                1 => Fault::Pause { proc, length },
                2 => Fault::Isolate { proc, cut: Cut::Outbound, length },
                3 => Fault::CutPair { from: proc, to: Proc::Node(node), cut: Cut::Full, length },
                _ => {
                    let restart = Fault::Kill { proc: Proc::Node(node), down: ms(50) };
                    plan.faults.push((at + ms(200), restart));
                    Fault::Checkpoint { node }
                }
            };
            plan.faults.push((at, fault));
            at += ms(300 + rng.below(2_000));
        }
        plan.faults.sort_by_key(|(at, _)| *at);
        plan
    }
}

impl World {
    /// A replica that still has a lock or a decision.
    pub(crate) fn unfinished_transaction(&self) -> Option<String> {
        let topology = self.newest_topology();
        let processes = || self.machines.iter().filter_map(|machine| machine.process.as_ref());
        topology.shards.iter().find_map(|shard| {
            let mut engines = processes().filter_map(|process| process.engine(shard.id()));
            let left = engines.find_map(|(engine, _)| engine.stalled_transactions(u64::MAX))?;
            let left = transaction::decode::<Stalled>(&left);
            Some(format!("shard {} has locks or decisions: {left:?}", shard.id))
        })
    }
}
