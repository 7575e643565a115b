//! What only comes with time: other builds, and weeks in fast motion.
//!
//! A build is told by the highest behaviour level that it knows. The newer one is made up: it knows one more than this
//! build, and does the same under it. That real builds agree is shown by recorded logs, and by `.ci/long`.

use std::time::Duration;

use holdfast_node::sim::LEVEL;
use holdfast_proto::ids::ShardId;
use holdfast_proto::rng::Rng;

use super::plan::{BEGIN, Fault, Plan, Proc, ms};
use super::world::World;

const DAY: Duration = Duration::from_secs(24 * 3600);
/// More milliseconds than 32 bits count.
const DAYS: u32 = 56;
/// Of each day; for the rest all processes are suspended.
const WORKING_HOURS: Duration = ms(2_500);
/// Of the newer build.
pub(super) const NEXT_LEVEL: u16 = LEVEL + 1;

impl Plan {
    /// Whether some scripts run out of memory after they have written, so that their primary needs a repair.
    pub(crate) fn aborts_scripts(&self) -> bool {
        self.seed % 4 == 1 && !self.only_moves_slots() && !self.starved
    }

    /// Nodes get a newer build one after the other, and some go back, among the faults of other plans.
    pub fn upgrade(seed: u64) -> Self {
        let mut rng = Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0xb01d);
        let own = rng.below(1 << 40);
        let mut plan = if rng.chance(25) { Self::blackout(own) } else { Self::new(own) };
        (plan.sentinels, plan.upgrades) = (3, true);
        plan.tame_clocks();
        plan.length = plan.length.max(ms(10_000));
        let mut at = BEGIN + ms(rng.below(1_000));
        for node in 0..plan.nodes {
            plan.faults.push((at, Fault::Build { node, level: NEXT_LEVEL }));
            at += ms(rng.below(1_200));
        }
        // Before the level has risen, or when it is too late.
        for _ in 0..rng.below(3) {
            let (node, at) = (rng.below(plan.nodes as u64) as usize, at + ms(rng.below(5_000)));
            plan.faults.push((at - ms(rng.below(1_000)), Fault::Checkpoint { node }));
            plan.faults.push((at, Fault::Build { node, level: LEVEL }));
            plan.faults.push((at + ms(rng.below(4_000)), Fault::Build { node, level: NEXT_LEVEL }));
        }
        plan.faults.sort_by_key(|(at, _)| *at);
        plan
    }

    /// Eight weeks, with a few seconds of work and faults each day. Proxies come and go all the time.
    pub fn weeks(seed: u64) -> Self {
        let mut plan = Self::new(seed);
        let mut rng = Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x3ee5);
        (plan.sentinels, plan.clients) = (3, 2);
        plan.tame_clocks();
        (plan.think, plan.loading) = (ms(600), (ms(0), ms(5)));
        plan.faults.clear();
        for day in 0..DAYS {
            let morning = BEGIN + DAY * day;
            let (node, shard) = (rng.below(plan.nodes as u64) as usize, 1 + day % plan.shards);
            let (down, sentinel) = (ms(rng.below(600)), Proc::Sentinel(node % 3));
            let other = match rng.below(5) {
                // The last one has had the time to catch up.
                _ if day % 8 == 7 => Fault::Replace { shard, node },
                0 => Fault::Kill { proc: Proc::Node(node), down },
                1 => Fault::Kill { proc: sentinel, down },
                2 => Fault::Stop { node, down },
                3 => Fault::Transfer { shard, node },
                _ => Fault::Reset { proc: Proc::Node(node) },
            };
            let proc = Proc::Proxy(rng.below(plan.proxies as u64) as usize);
            for fault in [other, Fault::Kill { proc, down }, Fault::Checkpoint { node }] {
                plan.faults.push((morning + ms(rng.below(1_500)), fault));
            }
            plan.nights.push(morning + WORKING_HOURS..morning + DAY);
        }
        plan.length = DAY * DAYS + WORKING_HOURS;
        plan.faults.sort_by_key(|(at, _)| *at);
        plan
    }
}

impl World {
    /// A node is started again with another build.
    pub(crate) fn switch_build(&mut self, node: usize, level: u16) {
        self.kill(Proc::Node(node));
        let machine = &mut self.machines[node];
        (machine.level, machine.highest_level) = (level, machine.highest_level.max(level));
        self.start(Proc::Node(node));
    }

    /// A sentinel proposes this level. A node that has just gone back it may not have heard yet.
    pub(crate) fn check_level(&mut self, level: u32) {
        if let Some(at) = self.machines.iter().position(|it| u32::from(it.highest_level) < level) {
            let text = format!("node {} has never known level {level}", at + 1);
            self.oracle.report("the level rises when all know it", text);
        }
    }

    /// An executor has had a turn.
    pub(crate) fn check_behaviour(&mut self, at: usize, shard: ShardId) {
        let machine = &self.machines[at];
        let Some((engine, _)) = machine.process.as_ref().and_then(|it| it.engine(shard)) else {
            return;
        };
        let (level, of_cluster) = (engine.level(), self.newest_level.max(LEVEL.into()));
        if level > machine.level || u32::from(level) > of_cluster {
            let text = format!(
                "{shard}: node {} knows {}, and is at {level} in a cluster of {of_cluster}",
                at + 1,
                machine.level
            );
            self.oracle.report("entries are applied at their own level", text);
        }
    }

    /// What is still as it was before an upgrade.
    pub(crate) fn not_upgraded(&self) -> Option<String> {
        let is_due = self.plan.upgrades && self.newest_level < NEXT_LEVEL.into();
        is_due.then(|| format!("the level is still {}", self.newest_level))
    }

    /// What weeks have left behind, beyond what the present processes explain.
    pub(crate) fn piled_up(&self) -> Option<String> {
        if self.plan.nights.is_empty() {
            return None;
        }
        let (topology, workers) = (self.newest_topology(), self.plan.proxies * self.plan.workers);
        let mut counts = vec![
            ("proxies", topology.proxies.len(), self.plan.proxies),
            ("nodes", topology.nodes.len(), self.plan.nodes),
            ("ranges of retired workers", topology.retired_workers.len(), workers + 1),
        ];
        counts.extend(self.sentinels.iter().map(|it| ("snapshots of metadata", it.snapshots(), 3)));
        for machine in &self.machines {
            let checkpoints = machine.checkpoints.list().len();
            counts.push(("checkpoints on a disk", checkpoints, 3 * self.plan.shards as usize));
            let engines = topology.shards.iter().filter_map(|shard| {
                machine.process.as_ref()?.engine(shard.id()).map(|(engine, _)| engine)
            });
            for engine in engines {
                let (with_lanes, retired_ranges) = engine.sessions();
                counts.push(("workers with lanes", with_lanes, workers));
                counts.push(("ranges of retired workers in a shard", retired_ranges, workers + 1));
                counts.push((
                    "bytes kept for clients",
                    engine.clients_memory(),
                    workers * 64 * 1024,
                ));
            }
        }
        let (what, count, most) = counts.into_iter().find(|(_, count, most)| count > most)?;
        Some(format!("{count} {what} have piled up, where {most} would do"))
    }
}
