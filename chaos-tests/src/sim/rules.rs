//! Co-location rules change while there is one shard, and then slots move by them. Some proxies hear of that late, and
//! requests that were routed before arrive afterwards.

use holdfast_engine::Engine;
use holdfast_proto::placement::{self, Placement};
use holdfast_proto::rng::Rng;
use holdfast_proto::slot::Slot;
use holdfast_proto::v1;
use holdfast_sentinel::core::metadata::command::{Command, SetSettings};

use super::clients::TAGS;
use super::plan::{BEGIN, Cut, Fault, Plan, Proc, ms};
use super::resharding::slot_of_tag;
use super::world::World;

impl Plan {
    /// [`Plan::reshard`], with rules.
    pub fn rules(seed: u64) -> Self {
        let mut plan = Self::reshard(seed);
        let mut rng = Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0xc010);
        (plan.shards, plan.proxies) = (1, 2);
        let last = BEGIN + ms(500);
        plan.faults.retain(|(at, fault)| *at > last || !matches!(fault, Fault::Reshard { .. }));
        for at in [BEGIN, last, last + plan.length / 2] {
            plan.faults.push((at, Fault::Rules { choice: rng.draw() }));
        }
        let (from, length) = (Proc::Proxy(0), ms(500 + rng.below(7_000)));
        let unreached: Vec<Proc> = match rng.below(4) {
            0 => Vec::new(),
            1 => (0..plan.nodes).map(Proc::Node).collect(),
            _ => (0..plan.sentinels).map(Proc::Sentinel).collect(),
        };
        for to in unreached {
            plan.faults.push((last - ms(100), Fault::CutPair { from, to, cut: Cut::Full, length }));
        }
        plan.faults.sort_by_key(|(at, _)| *at);
        plan
    }
}

/// They take keys from the slot of their tag to that of another one, which is what moves most.
fn draw_rules(rng: &mut Rng) -> String {
    let percent = [0, 30, 30, 70][rng.below(4) as usize];
    let mut rules = Vec::new();
    for kind in ["list", "counter", "register", "expiring", "queue", "bag"] {
        for tag in 0..TAGS {
            if rng.chance(percent) {
                let slot = slot_of_tag(rng.below(TAGS));
                rules.push(format!("prefix {kind}:{{t{tag}}} slot {slot}"));
            }
        }
    }
    if rng.chance(15) {
        rules.push(format!("database 0 slot {}", slot_of_tag(rng.below(TAGS))));
    }
    rules.join("; ")
}

/// Where the keys of a replica belong, by the rules of a topology.
pub(super) fn slots_of_keys(
    engine: &Engine,
    topology: &v1::Topology,
) -> impl Iterator<Item = Slot> {
    let rules = Placement::parse(placement::text_in(topology).unwrap_or_default());
    let rules = rules.expect("the sentinels have checked them");
    let keys =
        engine.slot_sizes(0).flat_map(|(slot, count)| engine.keys_in_slot(0, slot as u16, count));
    keys.map(move |key| rules.slot_of(0, key))
}

impl World {
    pub(crate) fn order_rules(&mut self, choice: u64) -> bool {
        let has_one_shard = self.newest_topology().shards.len() == 1;
        let Some(leader) = self.leading_sentinel().filter(|_| has_one_shard) else { return false };
        let rules = draw_rules(&mut Rng::new(choice));
        self.note(|| format!("the rules are to be: {rules}"));
        let settings = [(placement::SETTING.to_owned(), rules)].into();
        self.propose_to(leader, Command::SetSettings(SetSettings { settings }));
        true
    }
}
