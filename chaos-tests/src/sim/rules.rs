//! Co-location rules change while there is one shard, slots move by them, and then they change by moving keys. Some
//! proxies hear of that late, and requests that were routed before arrive afterwards.

use holdfast_engine::Engine;
use holdfast_proto::placement::{self, Placement};
use holdfast_proto::rng::Rng;
use holdfast_proto::slot::Slot;
use holdfast_proto::v1;
use holdfast_proto::v1::reshard_request::Order;
use holdfast_sentinel::jobs::reshard::weights::Weights;
use holdfast_sentinel::jobs::reshard::{plan, rules};
use holdfast_sentinel::metadata::command::{Command, SetSettings};
use holdfast_sentinel::metadata::resharding::ReshardStep;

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
        // Only one resharding runs at a time, so slots mostly leave the later ones to the rules.
        let moves = last..last + if rng.chance(70) { ms(1_500) } else { plan.length };
        plan.faults
            .retain(|(at, fault)| moves.contains(at) || !matches!(fault, Fault::Reshard { .. }));
        for at in [BEGIN, last].into_iter().chain((1..12).map(|n| last + plan.length * n / 12)) {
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
    // Keys that are in many slots without it.
    for prefix in ["counter", "list:", "queue", "account", "log", "pool", "baton", "mirror"] {
        if rng.chance(percent) {
            rules.push(format!("prefix {prefix} slot {}", slot_of_tag(rng.below(TAGS))));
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
        let (Some(leader), mut rng) = (self.leading_sentinel(), Rng::new(choice)) else {
            return false;
        };
        let rules = draw_rules(&mut rng);
        if self.newest_topology().shards.len() > 1 {
            return self.order_moves_for_rules(leader, &rules, &mut rng);
        }
        self.note(|| format!("the rules are to be: {rules}"));
        let settings = [(placement::SETTING.to_owned(), rules)].into();
        self.propose_to(leader, Command::SetSettings(SetSettings { settings }));
        true
    }

    /// Each rule takes many steps, so one is dropped and one of `drawn` is added, at most.
    fn order_moves_for_rules(&mut self, leader: usize, drawn: &str, rng: &mut Rng) -> bool {
        let plan = self.sentinel_view(leader, |view| {
            let mut wanted = rules::present(&view.topology).completed().rules().to_vec();
            if !wanted.is_empty() && rng.chance(60) {
                wanted.remove(rng.below(wanted.len() as u64) as usize);
            }
            let drawn = Placement::parse(drawn).ok()?;
            if let Some(rule) =
                drawn.rules().get(rng.below(drawn.rules().len().max(1) as u64) as usize)
            {
                wanted.retain(|it| it.subject != rule.subject);
                wanted.push(rule.clone());
            }
            let order = Some(Order::SetRules(Placement::of(wanted).ok()?.describe()));
            let request = v1::ReshardRequest { order, nonce: rng.draw(), ..Default::default() };
            plan::plan(view, &request, &Weights::default()).ok()?
        });
        let Some(plan) = plan else { return false };
        self.note(|| format!("the rules are to become: {:?}", plan.resharding.rules));
        *self.totals.faults.entry("rules that move keys").or_default() += 1;
        self.propose_to(leader, ReshardStep::Begin(plan).into());
        true
    }
}
