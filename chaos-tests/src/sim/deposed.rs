//! Primaries that execute what the log never commits, and have to be repaired.

use super::plan::{BEGIN, Cut, Fault, Plan, Proc};
use holdfast_proto::rng::Rng;
use std::time::Duration;

impl Plan {
    /// One node after the other is cut off from the others for longer than an election takes, while proxies still
    /// reach it. A third of the faults of another plan come on top.
    pub fn deposed(seed: u64) -> Self {
        let mut rng = Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0xde90);
        let mut plan = if seed.is_multiple_of(3) { Self::messages(seed) } else { Self::new(seed) };
        plan.faults.retain(|_| rng.chance(33));
        plan.length = plan.length.max(Duration::from_secs(8));
        let (mut at, mut node) = (BEGIN + Duration::from_millis(500), 0);
        while at < BEGIN + plan.length {
            let length = Duration::from_millis(1500 + rng.below(1000));
            for other in (0..plan.nodes).filter(|other| *other != node) {
                let (from, to) = (Proc::Node(node), Proc::Node(other));
                plan.faults.push((at, Fault::CutPair { from, to, cut: Cut::Full, length }));
            }
            // The next cut may fall into this one's repair.
            at += length + Duration::from_millis(rng.below(300));
            node = (node + 1) % plan.nodes;
        }
        plan.faults.sort_by_key(|(at, _)| *at);
        plan
    }
}
