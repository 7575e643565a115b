//! What an order about shards would do, and what is in its way.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_proto::ids::{NodeId, ShardId};
use holdfast_proto::migration::{self, SlotSet};
use holdfast_proto::placement::{self, Placement};
use holdfast_proto::slot::{SLOT_COUNT, Slot};
use holdfast_proto::v1;
use holdfast_proto::v1::reshard_request::Order;

use super::weights::{EVEN_PERCENT, Moves, Weights, is_full_cache};
use super::{load, rules};
use crate::health::verdict::Verdict;
use crate::health::view::ClusterView;
use crate::metadata::command::PlacedShard;
use crate::metadata::resharding::{BeginResharding, ReshardStep, last_shard_id};
use crate::schedule::placement::{Site, place_beside};

const SHARDS_MAX: usize = 64;

/// What is to be recorded for an order about the resharding under way; `None`: it asks for a new one.
pub fn steering(order: &Order) -> Option<ReshardStep> {
    match order {
        Order::Pause(pause) => Some(ReshardStep::Pause(*pause)),
        Order::Abort(_) => Some(ReshardStep::Abort(())),
        Order::Throttle(rate) => Some(ReshardStep::Throttle(*rate)),
        _ => None,
    }
}

/// Why no resharding can begin now.
pub fn obstacle(view: &ClusterView) -> Option<String> {
    let topology = &view.topology;
    if topology.shards.is_empty() {
        return Some("the cluster has no shards yet: it waits for its nodes".to_owned());
    }
    if let Some(job) = &topology.resharding {
        return Some(format!(
            "another resharding is under way ({}): wait with `holdfast shard watch`, or `holdfast shard abort`",
            job.purpose
        ));
    }
    None
}

/// The plan for an order, or why there is none. `Ok(None)`: nothing is to be done.
pub fn plan(
    view: &ClusterView,
    request: &v1::ReshardRequest,
    weights: &Weights,
) -> Result<Option<BeginResharding>, String> {
    obstacle(view).map_or(Ok(()), Err)?;
    let (shards, last_shard_id) = (&view.topology.shards, last_shard_id(&view.topology));
    let mut staying: Vec<ShardId> = shards.iter().map(|shard| shard.id()).collect();
    let mut added = Vec::new();
    let (purpose, moves) = match &request.order {
        Some(Order::AddShards(count)) => {
            added = place(view, *count)?;
            staying.extend((last_shard_id + 1..=last_shard_id + count).map(ShardId));
            (
                format!("from {} to {} shards", shards.len(), staying.len()),
                weights.spread(shards, &staying),
            )
        }
        Some(Order::RemoveShards(list)) => {
            list.shards.iter().try_for_each(|id| check_exists(view, ShardId(*id)))?;
            staying.retain(|id| !list.shards.contains(&id.0));
            if staying.is_empty() {
                return Err("the last shard cannot be removed: its slots would have nowhere to go"
                    .to_owned());
            }
            let maxmemory = view.topology.settings().maxmemory;
            if let Some(bytes) =
                crate::schedule::memory::shortfall(&view.topology, &staying, maxmemory)
            {
                return Err(format!(
                    "the nodes of the other shards can hold {0} MiB of data, less than maxmemory: lower it first with `holdfast resize --memory {0}mb`",
                    bytes >> 20
                ));
            }
            (
                format!("from {} shards to {}", shards.len(), staying.len()),
                weights.spread(shards, &staying),
            )
        }
        Some(Order::Rebalance(_)) if is_even(shards, weights) => return Ok(None),
        Some(Order::Rebalance(_)) => ("rebalance".to_owned(), weights.spread(shards, &staying)),
        Some(Order::RebalanceLoad(_)) => {
            ("rebalance by load".to_owned(), load::spread(shards, weights))
        }
        Some(Order::MoveSlots(wanted)) => {
            (format!("slots to shard {:#}", wanted.to()), chosen(view, wanted)?)
        }
        Some(Order::SetRules(text)) => {
            return change_rules(view, request, Placement::parse(text)?.completed());
        }
        _ => return Err("this build does not know the request".to_owned()),
    };
    let transfers = weights.in_order(shards, &weights.transfers(&moves));
    let resharding = v1::Resharding {
        slots: moves.len() as u32,
        bytes: transfers.iter().map(|transfer| transfer.bytes).sum(),
        bytes_per_second: request.bytes_per_second,
        memory_shares: memory_shares(view, &moves, weights)?,
        nonce: request.nonce,
        transfers,
        purpose,
        ..Default::default()
    };
    let last_move_id = view.topology.last_move_id;
    Ok((!moves.is_empty()).then_some(BeginResharding {
        resharding,
        added,
        last_shard_id,
        last_move_id,
        ..Default::default()
    }))
}

fn change_rules(
    view: &ClusterView,
    request: &v1::ReshardRequest,
    wanted: Placement,
) -> Result<Option<BeginResharding>, String> {
    let topology = &view.topology;
    let transfers = rules::transfers(topology, &wanted);
    let resharding = v1::Resharding {
        slots: transfers.iter().map(v1::SlotTransfer::slot_count).sum(),
        bytes_per_second: request.bytes_per_second,
        memory_shares: topology.spec.as_ref().map_or(1, v1::ClusterSpec::memory_divisor),
        nonce: request.nonce,
        transfers,
        purpose: "change of co-location rules".to_owned(),
        rules: Some(wanted.describe()),
        ..Default::default()
    };
    Ok((wanted != rules::present(topology)).then(|| BeginResharding {
        resharding,
        last_shard_id: last_shard_id(topology),
        last_move_id: topology.last_move_id,
        former_rules: Some(placement::text_in(topology).unwrap_or_default().to_owned()),
        ..Default::default()
    }))
}

fn check_exists(view: &ClusterView, shard: ShardId) -> Result<(), String> {
    view.shard(shard).map(drop).ok_or_else(|| format!("there is no shard {shard:#}"))
}

fn place(view: &ClusterView, count: u32) -> Result<Vec<PlacedShard>, String> {
    let topology = &view.topology;
    let room = SHARDS_MAX.saturating_sub(topology.shards.len());
    if !(1..=room).contains(&(count as usize)) {
        return Err(format!(
            "a cluster has {SHARDS_MAX} shards at most: up to {room} can be added, not {count}"
        ));
    }
    let fit = topology.nodes.iter().filter(|node| serves(view, node));
    let sites: Vec<Site> =
        fit.map(|node| Site { node: node.id(), zone: node.zone.clone() }).collect();
    let nodes =
        |shard: &v1::ShardInfo| shard.replicas.iter().map(|replica| replica.node()).collect();
    let present: Vec<Vec<NodeId>> = topology.shards.iter().map(nodes).collect();
    let copies = topology.spec.as_ref().map_or(0, |spec| spec.replicas);
    let placed = place_beside(&sites, &present, count, copies).ok_or_else(|| {
        format!("{copies} replicas need {copies} nodes, and {} are up: start more", sites.len())
    })?;
    let stores = |id: &NodeId| topology.stores_backups(*id);
    let is_backed_up = |nodes: &Vec<NodeId>| nodes.iter().any(stores);
    if let Some(nodes) = placed.iter().find(|nodes| !is_backed_up(nodes))
        && present.iter().all(is_backed_up)
    {
        return Err(format!(
            "a new shard would be only on nodes without `[backup]`, and no backup could be made any more: give node {:#} that section first",
            nodes[0]
        ));
    }
    Ok(placed
        .into_iter()
        .map(|nodes| PlacedShard { nodes: nodes.iter().map(|node| node.0).collect() })
        .collect())
}

pub(super) fn serves(view: &ClusterView, node: &v1::NodeInfo) -> bool {
    node.duty() == v1::NodeDuty::Serves
        && view.verdict(node.id()) == Verdict::Up
        && view.is_live(node.id())
}

/// Every slot with its shard.
fn owners(view: &ClusterView) -> impl Iterator<Item = (Slot, ShardId)> {
    view.topology.shards.iter().flat_map(|shard| {
        SlotSet::of(&shard.slots).iter().map(|slot| (slot, shard.id())).collect::<Vec<_>>()
    })
}

fn chosen(view: &ClusterView, wanted: &v1::SlotTransfer) -> Result<Moves, String> {
    check_exists(view, wanted.to())?;
    if wanted.first > wanted.last || wanted.last >= SLOT_COUNT.into() {
        return Err(format!(
            "{}-{} is no range of the slots 0-{}",
            wanted.first,
            wanted.last,
            SLOT_COUNT - 1
        ));
    }
    let moving = owners(view).filter(|(slot, from)| wanted.contains(*slot) && *from != wanted.to());
    Ok(moving.map(|(slot, from)| (slot, (from, wanted.to()))).collect())
}

fn is_even(shards: &[v1::ShardInfo], weights: &Weights) -> bool {
    let loads: Vec<i64> = shards.iter().map(|shard| weights.of_shard(shard)).collect();
    let mean = loads.iter().sum::<i64>() / loads.len() as i64;
    loads.iter().all(|load| (load - mean).abs() * 100 <= mean * EVEN_PERCENT)
}

/// How many shards will share `maxmemory`, if none of them will refuse writes for that, or evict much.
fn memory_shares(view: &ClusterView, moves: &Moves, weights: &Weights) -> Result<u32, String> {
    let mut after: BTreeMap<ShardId, u64> = BTreeMap::new();
    for (slot, owner) in owners(view) {
        *after.entry(moves.get(&slot).map_or(owner, |(_, to)| *to)).or_default() +=
            weights.bytes(slot);
    }
    let settings = view.topology.settings();
    let share = settings.maxmemory / after.len().max(1) as u64;
    let before = view.topology.shards.iter().filter(|shard| !shard.slots.is_empty()).count();
    let divisor = view.topology.spec.as_ref().map_or(1, v1::ClusterSpec::memory_divisor);
    let overfull = after.iter().find_map(|(&shard, keys)| {
        let sources = moves.values().filter(|(_, to)| *to == shard).map(|(from, _)| *from);
        let givers: BTreeSet<ShardId> = sources.chain([shard]).collect();
        // One that is too full already must not keep the others from being evened out.
        if givers.len() == 1 && after.len() <= divisor as usize {
            return None;
        }
        // It counts only where things get worse: the share shrinks, or stays while the shard gains slots.
        let counts = after.len() + usize::from(givers.len() > 1) > before;
        let common = if counts { weights.beside_keys(&givers) } else { 0 };
        // No plan is quite even.
        let slack = if is_full_cache(view) { share.saturating_sub(common) / 10 } else { 0 };
        (share > 0 && keys + common > share + slack).then_some((shard, keys + common, common))
    });
    let Some((shard, bytes, common)) = overfull else { return Ok(after.len() as u32) };
    let [bytes, common, share] = [bytes, common, share].map(|it| it as f64 / f64::from(1 << 20));
    let of_which = match common > share / 10.0 {
        true => format!(" ({common:.1} of scripts, libraries and tables that it has or may get)"),
        false => String::new(),
    };
    Err(format!(
        "shard {shard:#} would hold {bytes:.1} MiB{of_which}, and its share of maxmemory would be {share:.1}: raise it first with `holdfast plan set --memory`"
    ))
}

/// Whether a plan that was made earlier still fits into the shards' memory.
pub fn check_memory(
    view: &ClusterView,
    plan: &BeginResharding,
    weights: &Weights,
) -> Result<(), String> {
    if plan.resharding.rules.is_some() {
        return Ok(());
    }
    let moves = plan.resharding.transfers.iter().flat_map(|part| {
        migration::slots(part.first..=part.last).map(|slot| (slot, (part.from(), part.to())))
    });
    memory_shares(view, &moves.collect(), weights).map(drop)
}

/// A plan in words.
pub fn describe(view: &ClusterView, plan: &BeginResharding) -> Vec<String> {
    let wanted = plan.rules.as_ref().or(plan.resharding.rules.as_ref());
    let wanted = wanted.and_then(|text| Placement::parse(text).ok());
    let mut steps =
        wanted.map_or_default(|it| rules::describe(&rules::present(&view.topology), &it));
    if plan.resharding.rules.is_some() {
        steps.extend(steps.is_empty().then(|| "no key changes its slot".to_owned()));
        return steps;
    }
    for (id, placed) in (plan.last_shard_id + 1..).zip(&plan.added) {
        let nodes: Vec<String> = placed.nodes.iter().map(u64::to_string).collect();
        steps.push(format!("shard {id} is created on node(s) {}", nodes.join(", ")));
    }
    steps.extend(plan.resharding.transfers.iter().map(
        |v1::SlotTransfer { from, to, first, last, bytes }| {
            format!(
                "slots {first}-{last} with about {} MiB move from shard {from} to shard {to}",
                bytes >> 20
            )
        },
    ));
    if view.topology.shards.len() == 1 {
        steps.push("commands, transactions and scripts with keys on two shards then take three commits instead of one: see docs/multi-key.md".to_owned());
    }
    steps
}
