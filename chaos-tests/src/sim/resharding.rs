//! Shards come and go and slots move, among the faults of other plans and faults that are aimed at single steps.

use std::time::Duration;

use holdfast_proto::ids::InstanceId;
use holdfast_proto::migration::{SlotSet, slots};
use holdfast_proto::rng::Rng;
use holdfast_proto::slot::Slot;
use holdfast_proto::v1;
use holdfast_proto::v1::move_step::Action;
use holdfast_proto::v1::reshard_request::Order;
use holdfast_sentinel::jobs::reshard::plan;
use holdfast_sentinel::jobs::reshard::weights::Weights;
use holdfast_sentinel::metadata::Command;
use holdfast_sentinel::metadata::resharding::ReshardStep;

use super::clients::TAGS;
use super::plan::{BEGIN, Cut, Fault, Plan, Proc, ms};
use super::rules::slots_of_keys;
use super::world::World;

const SHARDS_MAX: usize = 3;

impl Plan {
    /// An operator who is never content with where the slots are.
    pub fn reshard(seed: u64) -> Self {
        let mut plan = match seed % 8 {
            2 => Self::moves(seed),
            0 | 1 => Self::new(seed),
            3..=5 => Self::rush(seed),
            6 => Self::messages(seed / 8),
            _ => Self::blackout(seed / 8),
        };
        let mut rng = Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x5107);
        plan.sentinels = 3;
        plan.tame_clocks();
        plan.shards = 1 + rng.below(2) as u32;
        plan.length = ms(5_000 + rng.below(4_000));
        plan.loading = (ms(0), ms(5));
        plan.ambush_percent = Some([0, 3, 10, 25][rng.below(4) as usize]);
        if rng.chance(50) && plan.patience_s.is_none() {
            plan.faults.clear();
        }
        if seed % 8 == 5 {
            plan.tear_reads(&mut rng);
        }
        plan.add_reshardings(&mut rng, 400);
        plan
    }

    /// Orders from the beginning to the end, at most so far apart.
    pub(super) fn add_reshardings(&mut self, rng: &mut Rng, apart_ms: u64) {
        let mut at = ms(1_000);
        while at < BEGIN + self.length {
            self.faults.push((at, Fault::Reshard { choice: rng.draw() }));
            at += ms(rng.below(apart_ms));
        }
        self.faults.sort_by_key(|(at, _)| *at);
    }

    /// One proxy's reads reach one shard much later than the other, while the other proxy's clients write to both.
    fn tear_reads(&mut self, rng: &mut Rng) {
        (self.shards, self.proxies, self.readers) = (2, 2, 2);
        for number in 0..8 {
            let (from, to) =
                (Proc::Proxy(number % 2), Proc::Node(rng.below(self.nodes as u64) as usize));
            let cut = Fault::CutPair { from, to, cut: Cut::Full, length: ms(300) };
            self.faults.push((BEGIN + ms(500) * number as u32, cut));
        }
    }

    /// Nothing fails.
    pub(crate) fn only_moves_slots(&self) -> bool {
        let is_order = |(_, fault): &(_, Fault)| matches!(fault, Fault::Reshard { .. });
        self.ambush_percent == Some(0) && self.loss == 0 && self.faults.iter().all(is_order)
    }
}

pub(super) fn slot_of_tag(tag: u64) -> u32 {
    Slot::of_key(format!("{{t{tag}}}").as_bytes()).get().into()
}

/// Mostly about slots that clients use.
fn draw_order(rng: &mut Rng, topology: &v1::Topology) -> Option<Order> {
    let shards = &topology.shards;
    let shard = shards.get(rng.below(shards.len().max(1) as u64) as usize)?.id;
    let slot = slot_of_tag(rng.below(TAGS));
    Some(match (&topology.resharding, rng.below(20)) {
        (Some(job), _) if job.paused => Order::Pause(false),
        (Some(_), 0) => Order::Pause(true),
        (Some(_), 1) => Order::Abort(true),
        (Some(_), 2) => Order::Throttle(0),
        (Some(_), _) => return None,
        (None, draw) if shards.len() == 1 || (draw < 2 && shards.len() < SHARDS_MAX) => {
            Order::AddShards(1)
        }
        (None, 2 | 3) => Order::RemoveShards(v1::ShardList { shards: vec![shard] }),
        (None, 4) => Order::Rebalance(true),
        (None, _) => Order::MoveSlots(v1::SlotTransfer {
            to: shard,
            first: slot,
            last: slot,
            ..Default::default()
        }),
    })
}

impl World {
    pub(crate) fn order_resharding(&mut self, instance: InstanceId, choice: u64) -> bool {
        let (Some(leader), mut rng) = (self.leading_sentinel(), Rng::new(choice)) else {
            return false;
        };
        let step = self.sentinel_view(leader, |view| {
            let view = &view.of_instance(view.topology.view(instance)?.into());
            let order = draw_order(&mut rng, &view.topology)?;
            plan::steering(&order).or_else(|| {
                // Slowly, there are many pieces and much changes between them.
                let bytes_per_second = if rng.chance(50) { 5_000 + rng.below(20_000) } else { 0 };
                let request = v1::ReshardRequest {
                    order: Some(order),
                    bytes_per_second,
                    nonce: choice,
                    ..Default::default()
                };
                plan::plan(view, &request, &Weights::default()).ok()?.map(ReshardStep::Begin)
            })
        });
        let Some(step) = step else { return false };
        self.propose_to(leader, Command::from(step).of_instance(instance));
        true
    }

    /// A sentinel sends a step to a node: now and then something happens to one of them, just before it is taken or
    /// just after.
    pub(crate) fn ambush(&mut self, sentinel: usize, node: usize, step: &v1::MoveStep) {
        let name = match &step.action {
            Some(Action::Freeze(_)) => "move: freeze",
            Some(Action::Stage(piece)) if piece.last => "move: seal",
            Some(Action::Settle(_)) if step.slots_epoch == step.id => "move: settle a commit",
            Some(Action::Settle(_)) => "move: settle an abort",
            _ if self.rng.chance(80) => return,
            _ => "move: copy",
        };
        self.note(|| {
            format!("{name} {} of slots {}-{} to node {}", step.id, step.first, step.last, node + 1)
        });
        if !(0..TAGS).any(|tag| (step.first..=step.last).contains(&slot_of_tag(tag))) {
            return;
        }
        *self.totals.faults.entry(name).or_default() += 1;
        if self.rng.chance(self.plan.ambush_percent.unwrap_or(0)) {
            let delay =
                self.rng.between(Duration::ZERO, 4 * self.plan.latency.1 + 2 * self.plan.write.1);
            self.strike(delay, sentinel, node);
        }
    }

    fn strike(&mut self, delay: Duration, sentinel: usize, node: usize) {
        let length = ms(self.rng.below(1_500));
        let proc = if self.rng.chance(60) { Proc::Node(node) } else { Proc::Sentinel(sentinel) };
        let proxy = Proc::Proxy(self.rng.below(self.plan.proxies as u64) as usize);
        // What only a lost machine had, and one without power, is for an operator to give up.
        let costs = |fault: &Fault| {
            fault.costs_a_replica(self.plan.synced) || matches!(fault, Fault::MachineLost { .. })
        };
        let loses_replica = self.plan.faults.iter().any(|(_, fault)| costs(fault));
        match self.rng.below(if self.plan.synced { 9 } else { 13 }) {
            0 => self.soon(delay, Fault::Pause { proc, length }),
            1 => self.soon(delay, Fault::Isolate { proc, cut: Cut::Full, length }),
            2 => self.soon(delay, Fault::Isolate { proc, cut: Cut::Outbound, length }),
            3 => self.soon(delay, Fault::Isolate { proc: proxy, cut: Cut::Inbound, length }),
            4 | 9.. if !loses_replica => {
                self.soon(delay, Fault::PowerLossEverywhere { down: length / 4 })
            }
            // The proxy goes on with an outdated map.
            5 => {
                for from in (0..self.plan.sentinels).map(Proc::Sentinel) {
                    self.soon(delay, Fault::CutPair { from, to: proxy, cut: Cut::Full, length });
                }
            }
            6 => {
                self.soon(delay, Fault::Checkpoint { node });
                self.soon(delay + ms(100), Fault::Kill { proc: Proc::Node(node), down: length });
            }
            _ => self.soon(delay, Fault::Kill { proc, down: length }),
        }
    }

    /// What is still to move is its source's.
    pub(crate) fn check_transfers(&mut self, sentinel: usize) {
        let topology = self.sentinels[sentinel].topology();
        let is_owned = |transfer: &&v1::SlotTransfer| {
            topology.shards.iter().filter(|shard| shard.id == transfer.from).any(|source| {
                let owned = SlotSet::of(&source.slots);
                slots(transfer.first..=transfer.last).all(|slot| owned.contains(slot))
            })
        };
        let mut transfers = topology
            .resharding
            .iter()
            .filter(|job| job.rules.is_none())
            .flat_map(|job| job.transfers.first());
        if let Some(wrong) = transfers.find(|transfer| !is_owned(transfer)) {
            self.oracle.report("a shard gives only what it owns", format!("{wrong:?} is next"));
        }
    }

    /// A sentinel is about to decide: until the target has heard of that, it has no key of the source.
    pub(crate) fn check_undecided_move(&mut self, sentinel: usize) {
        let topology = self.sentinels[sentinel].topology();
        let open = topology.slot_move.filter(|open| open.phase() == v1::MovePhase::Copying);
        let Some(part) = open.and_then(|open| open.transfer) else { return };
        let owned_by_source =
            topology.shards.iter().find(|shard| shard.id == part.from && part.from != part.to);
        let owned_by_source = SlotSet::of(owned_by_source.map_or(&[], |shard| &shard.slots));
        let Some(target) = topology.shards.iter().find(|shard| shard.id == part.to) else { return };
        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        let has_keys =
            processes.filter_map(|process| process.engine(target.id())).any(|(engine, _)| {
                engine.slots_epoch() == target.slots_epoch
                    && slots_of_keys(engine, &topology).any(|slot| owned_by_source.contains(slot))
            });
        if has_keys {
            self.oracle
                .report("only a commit moves keys", format!("the target has keys of {part:?}"));
        }
    }

    /// At the end every resharding is done, and each replica has what the sentinels say and nothing else.
    pub(crate) fn unresharded(&mut self) -> Option<String> {
        let topology = self.newest_topology();
        if let Some(job) = &topology.resharding {
            if let Some(leader) = self.leading_sentinel().filter(|_| job.paused) {
                self.propose_to(
                    leader,
                    Command::from(ReshardStep::Pause(false)).of_instance(InstanceId(job.instance)),
                );
            }
            return Some(format!("slots still move: {:?} of {job:?}", topology.slot_move));
        }
        let processes = || self.machines.iter().filter_map(|machine| machine.process.as_ref());
        topology.shards.iter().filter(|shard| shard.slots_epoch > 0).find_map(|shard| {
            let owned = SlotSet::of(&shard.slots);
            let mut engines = processes().filter_map(|process| process.engine(shard.id()));
            let right = engines.all(|(engine, _)| {
                engine.slots_epoch() == shard.slots_epoch
                    && slots_of_keys(engine, &topology).all(|slot| owned.contains(slot))
            });
            (!right)
                .then(|| format!("a replica of shard {} has other slots than it owns", shard.id))
        })
    }
}
