//! Asks the primaries how much the keys that keep meeting hold, and orders the automatic co-location rules.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::ids::ShardId;
use holdfast_proto::placement::Placement;
use holdfast_proto::slot::Slot;
use holdfast_proto::v1;
use holdfast_proto::v1::reshard_request::Order;

use super::runner::{Job, Next};
use super::survey::{ask, record};
use crate::health::view::ClusterView;
use crate::jobs::reshard::affinity::{self, Bounds, Pace};
use crate::jobs::reshard::balancer::{AUTOMATIC, may_move_unasked};
use crate::jobs::reshard::weights::Weights;
use crate::jobs::reshard::{plan, rules};
use crate::metadata::resharding::ReshardStep;
use crate::raft::group::Published;
use crate::server::instance::Instance;

const LOOK_EVERY: Duration = Duration::from_secs(3);
/// Slots that have automatic rules are weighed at every so many looks: once a minute.
const LOOKS_PER_WEIGHING: u64 = 20;

/// Changes the rules whenever the traffic or the data call for that.
#[derive(Default)]
pub(super) struct AutomaticRules {
    pace: Pace,
    looks: u64,
}

impl Job for AutomaticRules {
    async fn step(&mut self, instance: &Arc<Instance>, _: &Published) -> Next {
        self.looks += 1;
        if let Some(now_ms) = instance.sentinel.agreed_ms().filter(|ms| self.pace.allows(*ms)) {
            match review(instance, now_ms, self.looks.is_multiple_of(LOOKS_PER_WEIGHING)).await {
                Ok(true) => self.pace.note(now_ms),
                Ok(false) => {}
                Err(reason) => tracing::debug!(reason, "the co-location rules stay as they are"),
            }
        }
        Next::After(LOOK_EVERY)
    }
}

/// Whether a change has begun.
async fn review(instance: &Instance, now_ms: u64, weighs_all: bool) -> Result<bool, String> {
    if !may_move_unasked(&instance.view(), now_ms) {
        return Ok(false);
    }
    let view = instance.view();
    let (present, settings) = (rules::present(&view.topology), view.topology.settings());
    // An operator has aborted that change, and is to say how it ends.
    if present.rules().iter().any(|rule| rule.is_partial() && !rule.is_automatic) {
        return Ok(false);
    }
    let (mut wanted, bounds) =
        (present.completed(), Bounds::of(settings.maxmemory, view.topology.shards.len()));
    let automatic = wanted.rules().iter().filter(|rule| rule.is_automatic && weighs_all);
    for slot in automatic.map(|rule| rule.slot).collect::<BTreeSet<_>>() {
        if weigh(instance, &view, &wanted, slot).await? > bounds.kept {
            wanted = affinity::dissolve(&wanted, slot);
        }
    }
    let wanted = with_habits(instance, &view, wanted, bounds).await?;
    let request = v1::ReshardRequest {
        order: Some(Order::SetRules(wanted.describe())),
        bytes_per_second: settings.rebalance_rate,
        nonce: now_ms,
        ..Default::default()
    };
    let Some(mut plan) = plan::plan(&view, &request, &Weights::default())? else {
        return Ok(false);
    };
    plan.resharding.purpose.insert_str(0, AUTOMATIC);
    record(instance, ReshardStep::Begin(plan)).await.map(|()| true)
}

/// `rules`, and those for the keys that keep meeting and fit.
pub(crate) async fn with_habits(
    instance: &Instance,
    view: &ClusterView,
    mut rules: Placement,
    bounds: Bounds,
) -> Result<Placement, String> {
    instance.traffic().obstacle(&view.topology).map_or(Ok(()), Err)?;
    let habits = instance.traffic().habits();
    for habit in habits {
        let Some((joined, slot)) = affinity::join(&rules, &habit) else { continue };
        if weigh(instance, view, &joined, slot).await? <= bounds.joined {
            rules = joined;
        } else {
            instance.traffic().note_too_large(habit);
        }
    }
    Ok(rules)
}

/// The rules that an operator's order leads to, unless a shard lacks the room for them.
pub(crate) async fn for_operator(
    instance: &Instance,
    view: &ClusterView,
    text: &str,
) -> Result<Placement, String> {
    instance.traffic().obstacle(&view.topology).map_or(Ok(()), Err)?;
    let (mut wanted, present) =
        (Placement::parse(text)?.completed(), rules::present(&view.topology));
    if view.topology.settings().rebalance_rate > 0 {
        wanted = affinity::beside_automatic(wanted, &present);
    }
    let changed = present.differences(&wanted);
    let added = wanted.rules().iter().filter(|rule| changed.contains(&&rule.subject));
    let mut coming = BTreeMap::new();
    for slot in added.map(|rule| rule.slot).collect::<BTreeSet<_>>() {
        let Some(home) = rules::owner(&view.topology, slot) else { continue };
        let bytes: &mut u64 = coming.entry(home.id).or_default();
        let parts = weigh_by_shard(instance, view, &wanted, slot).await?;
        *bytes += parts.iter().filter(|(shard, _)| *shard != home.id()).map(bytes_of).sum::<u64>();
        rules::check_room(view, home, *bytes)?;
    }
    Ok(wanted)
}

/// The bytes that a slot would have under these rules, unless that is about to change.
async fn weigh(
    instance: &Instance,
    view: &ClusterView,
    rules: &Placement,
    slot: Slot,
) -> Result<u64, String> {
    let parts = weigh_by_shard(instance, view, rules, slot).await?;
    if parts.iter().any(|(_, reply)| reply.filling) {
        return Err("a restore or import has not finished".to_owned());
    }
    Ok(parts.iter().map(bytes_of).sum())
}

fn bytes_of((_, reply): &(ShardId, v1::OrderReply)) -> u64 {
    reply.weights.iter().map(|weight| weight.bytes).sum()
}

async fn weigh_by_shard(
    instance: &Instance,
    view: &ClusterView,
    rules: &Placement,
    slot: Slot,
) -> Result<Vec<(ShardId, v1::OrderReply)>, String> {
    let silent = |shard| format!("no primary of shard {shard:#} answers: see `holdfast status`");
    let mut parts = Vec::new();
    for question in Weights::questions_about(view, slot, &rules.describe()).map_err(silent)? {
        parts.push((question.shard, ask(instance, &question).await.map_err(silent)?));
    }
    Ok(parts)
}
