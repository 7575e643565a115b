//! Asks the primaries what their slots hold, for the plans of operators and of the automatic rebalance.

use std::sync::Arc;
use std::time::Duration;

use holdfast_platform::clock;
use holdfast_proto::ids::ShardId;
use holdfast_proto::v1::reshard_request::Order;
use holdfast_proto::{placement, v1};
use tokio::time::Instant;

use super::affinity;
use super::backup::unix_ms;
use crate::effect::NodeOrder;
use crate::health::view::ClusterView;
use crate::jobs::reshard::affinity::Bounds;
use crate::jobs::reshard::balancer::{AUTOMATIC, Balancer};
use crate::jobs::reshard::weights::Weights;
use crate::jobs::reshard::{load, plan, rules};
use crate::metadata::resharding::{BeginResharding, ReshardStep};
use crate::server::shared::Sentinel;

/// Between two looks at the sizes of the shards.
const LOOK_EVERY: Duration = Duration::from_secs(30);

/// A plan waits for a hand-over or a failover to end, and looks so often whether it has.
const PATIENCE: Duration = Duration::from_secs(5);
const ASK_EVERY: Duration = Duration::from_millis(100);

/// For how long the load is measured while an operator waits, and otherwise: no burst is to move slots.
const GLANCE: Duration = Duration::from_secs(2);
const LONG_LOOK: Duration = Duration::from_secs(20);

/// For an operator. See [`plan::plan`].
pub(crate) async fn make_plan(
    sentinel: &Sentinel,
    request: &v1::ReshardRequest,
) -> Result<Option<BeginResharding>, String> {
    if let Some(Order::ApplyPlan(id)) = request.order {
        let view = idle_view(sentinel).await?;
        let mut plan = sentinel.drafts().find(clock::monotonic(), &view, id)?;
        let (view, weights) = survey(sentinel, None, plan.rules.as_deref()).await?;
        plan::check_memory(&view, &plan, &weights)?;
        plan.resharding.nonce = request.nonce;
        return Ok(Some(plan));
    }
    let view = idle_view(sentinel).await?;
    if let Some(Order::SetRules(text)) = &request.order {
        let order =
            Some(Order::SetRules(affinity::for_operator(sentinel, &view, text).await?.describe()));
        return plan::plan(
            &view,
            &v1::ReshardRequest { order, ..request.clone() },
            &Weights::default(),
        );
    }
    let rules = rules_for_split(sentinel, &view, request).await;
    let former_rules =
        rules.as_ref().map(|_| placement::text_in(&view.topology).unwrap_or_default().to_owned());
    let (view, weights) =
        survey(sentinel, is_by_load(request).then_some(GLANCE), rules.as_deref()).await?;
    if rules.is_some() && view.topology.shards.len() > 1 {
        return Err("shards have been added meanwhile".to_owned());
    }
    let plan = plan::plan(&view, request, &weights)?.map(|plan| BeginResharding {
        rules,
        former_rules,
        ..plan
    });
    if let Some(plan) = plan.as_ref().filter(|_| request.dry_run) {
        sentinel.drafts().keep(clock::monotonic(), &view, plan.clone());
    }
    Ok(plan)
}

/// The view once a resharding can begin. An automatic change of rules is short, so it is waited for.
async fn idle_view(sentinel: &Sentinel) -> Result<ClusterView, String> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let view = sentinel.observer().view().clone();
        let is_short =
            |job: &v1::Resharding| job.rules.is_some() && job.purpose.starts_with(AUTOMATIC);
        if !view.topology.resharding.as_ref().is_some_and(is_short) || Instant::now() >= deadline {
            return plan::obstacle(&view).map_or(Ok(view), Err);
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

/// The co-location rules that keep keys together which the first split would part. What fails here is made up for later.
async fn rules_for_split(
    sentinel: &Sentinel,
    view: &ClusterView,
    request: &v1::ReshardRequest,
) -> Option<String> {
    let (settings, present) = (view.topology.settings(), rules::present(&view.topology));
    let Some(Order::AddShards(count)) = request.order else { return None };
    if view.topology.shards.len() > 1 || settings.rebalance_rate == 0 {
        return None;
    }
    let bounds = Bounds::of(settings.maxmemory, 1 + count as usize);
    let wanted =
        affinity::with_habits(sentinel, view, present.clone().completed(), bounds).await.ok()?;
    (wanted != present).then(|| wanted.describe())
}

fn is_by_load(request: &v1::ReshardRequest) -> bool {
    matches!(request.order, Some(Order::RebalanceLoad(_)))
}

/// What a plan is made of; with a `period`, the load during it too. `rules` are to hold instead of the present ones.
async fn survey(
    sentinel: &Sentinel,
    period: Option<Duration>,
    rules: Option<&str>,
) -> Result<(ClusterView, Weights), String> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let view = sentinel.observer().view().clone();
        plan::obstacle(&view).map_or(Ok(()), Err)?;
        let weights = match period {
            Some(period) => measure(sentinel, &view, period).await,
            None => weigh(sentinel, &view, false, rules).await,
        };
        match weights {
            Ok(weights) => return Ok((view, weights)),
            Err(_) if Instant::now() < deadline => tokio::time::sleep(ASK_EVERY).await,
            Err(shard) => {
                return Err(format!(
                    "no primary of shard {shard:#} answers: it is down, or busy with a script; see `holdfast status`"
                ));
            }
        }
    }
}

async fn measure(
    sentinel: &Sentinel,
    view: &ClusterView,
    period: Duration,
) -> Result<Weights, ShardId> {
    let begun = Instant::now();
    let earlier = weigh(sentinel, view, true, None).await?;
    tokio::time::sleep(period).await;
    let period = begun.elapsed();
    Ok(weigh(sentinel, view, false, None).await?.since(&earlier, period))
}

/// The error is a shard that does not tell.
async fn weigh(
    sentinel: &Sentinel,
    view: &ClusterView,
    measure: bool,
    rules: Option<&str>,
) -> Result<Weights, ShardId> {
    let mut weights = Weights::new(view);
    for mut question in Weights::questions(view, measure)? {
        if let (Some(rules), v1::order_request::Order::MoveSlots(step)) =
            (rules, &mut question.order)
        {
            rules.clone_into(&mut step.rules);
        }
        weights.hear(&question, &ask(sentinel, &question).await?);
    }
    Ok(weights)
}

pub(crate) async fn ask(
    sentinel: &Sentinel,
    question: &NodeOrder,
) -> Result<v1::OrderReply, ShardId> {
    let addr = sentinel.addressee(question.node).ok_or(question.shard)?;
    let reply = sentinel.orders.order(&addr, question).await.ok().filter(|reply| reply.done);
    reply.ok_or(question.shard)
}

/// Begins a rebalance whenever one is due, and gives one up that gets no further.
pub(crate) async fn run(sentinel: Arc<Sentinel>) {
    let mut balancer = Balancer::default();
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let Some(now_ms) = leader_time_ms(&sentinel) else {
            balancer = Balancer::default();
            continue;
        };
        let gives_up = balancer.gives_up(sentinel.observer().view(), now_ms);
        if gives_up {
            let aborted = record(&sentinel, ReshardStep::Abort(())).await;
            tracing::warn!(?aborted, "the automatic rebalance makes no progress, and is aborted");
        } else if let Err(reason) = begin(&sentinel, &mut balancer).await {
            tracing::info!(reason, "no automatic rebalance begins");
        }
    }
}

pub(crate) fn leader_time_ms(sentinel: &Sentinel) -> Option<u64> {
    unix_ms(sentinel).filter(|_| sentinel.group.published().leads)
}

fn due(sentinel: &Sentinel, balancer: &Balancer) -> Option<v1::ReshardRequest> {
    let now_ms = leader_time_ms(sentinel)?;
    balancer.due(sentinel.observer().view(), now_ms)
}

async fn begin(sentinel: &Sentinel, balancer: &mut Balancer) -> Result<(), String> {
    let Some(request) = due(sentinel, balancer) else { return Ok(()) };
    let (view, weights) = survey(sentinel, is_by_load(&request).then_some(LONG_LOOK), None).await?;
    let is_needless = is_by_load(&request) && !load::is_strained(&view.topology.shards, &weights);
    // It may have been switched off meanwhile.
    if is_needless || due(sentinel, balancer).is_none() {
        return Ok(());
    }
    let Some(plan) = plan::plan(&view, &request, &weights)? else { return Ok(()) };
    let plan = balancer.accept(&view, &weights, plan, request.nonce)?;
    record(sentinel, ReshardStep::Begin(plan)).await
}

pub(crate) async fn record(sentinel: &Sentinel, step: ReshardStep) -> Result<(), String> {
    let command = step.into();
    if sentinel.awaits_operator(&command) {
        return Ok(());
    }
    let recorded = sentinel.group.propose(command).await;
    recorded.map(drop).map_err(|error| error.to_string())
}
