//! What other plans keep apart: deadly records and backlogs while copies or slots move and power fails, and
//! damage to a majority.
//!
//! An operator comes only where a machine, a log or what a process knew of its answers was lost.

use holdfast_proto::rng::Rng;

use super::plan::{BEGIN, Fault, Plan, ms};

impl Plan {
    /// The plan of one kind, with the faults of another.
    pub fn medley(seed: u64) -> Self {
        let mut rng = Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x3ed1e);
        let (base, layer, own) = (seed % 5, seed / 5 % 4, rng.below(1 << 40));
        let mut plan = match base {
            0 => Self::moves(own),
            1 => Self::reshard(own),
            2 => Self::regroup(own),
            3 => Self::blackout(own),
            _ => Self::new(own),
        };
        plan.tame_clocks();
        plan.sentinels = 3;
        plan.think = plan.think.max(ms(30));
        if base == 4 && layer >= 2 {
            plan.add_decay(&mut rng);
        } else {
            if base == 4 {
                plan.replicas = 1 + rng.below(2) as usize;
                plan.faults.retain(|(_, fault)| !fault.costs_a_replica(true));
            }
            if layer != 3 {
                // What a spared machine has answered may be lost with it.
                let spares = layer == 1 && !plan.loses_a_disk();
                let spared = spares.then(|| rng.below(plan.nodes as u64) as usize);
                plan.add_deadly_records(&mut rng, spared);
                plan.sets_aside = plan.loses_a_disk() || plan.loses_power();
            }
            if layer >= 2 {
                plan.add_backlogs();
            }
        }
        plan.faults.sort_by_key(|(at, _)| *at);
        plan
    }

    /// Disks fail again and again, on all machines but one. In the end every log may be damaged.
    fn add_decay(&mut self, rng: &mut Rng) {
        self.replicas = if self.nodes == 4 { 5 } else { self.nodes };
        (self.nodes, self.with_operator) = (self.replicas, true);
        if self.seed.is_multiple_of(4) {
            (self.replicas, self.shards) = (2, 1);
        }
        self.length = ms(8_000 + rng.below(12_000));
        self.faults.retain(|(_, fault)| !fault.costs_a_replica(false) && !fault.cuts_power());
        let mut at = BEGIN + ms(2_000 + rng.below(2_000)) + self.loading.1;
        while at < BEGIN + self.length {
            let node = 1 + rng.below(self.nodes as u64 - 1) as usize;
            let fault = match rng.below(6) {
                0 => Fault::PowerLoss { node, down: ms(rng.below(2_000)) },
                1 => Fault::FlipCheckpoint { node, bit: rng.draw() },
                2 => Fault::Checkpoint { node },
                _ => Fault::lost_tail(node, rng.below(30)),
            };
            self.faults.push((at, fault));
            at += ms(rng.below(3_000));
        }
        if self.seed % 4 == 1 {
            // Disks of one make, or one disk under all machines.
            let at = BEGIN + self.length;
            self.faults.retain(|(_, fault)| !matches!(fault, Fault::FlipCheckpoint { .. }));
            let damage = |node| (at, Fault::FlipLog { node, back: rng.below(30) });
            self.faults.extend((0..self.nodes).map(damage));
        }
    }

    fn loses_a_disk(&self) -> bool {
        let loses = |fault: &Fault| {
            fault.costs_a_replica(true) || matches!(fault, Fault::MachineLost { .. })
        };
        self.with_operator || self.faults.iter().any(|(_, fault)| loses(fault))
    }

    fn loses_power(&self) -> bool {
        self.aimed_power_cuts > 0
            || self.ambush_percent > Some(0)
            || self.faults.iter().any(|(_, fault)| fault.cuts_power())
    }
}
