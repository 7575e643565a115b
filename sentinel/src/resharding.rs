//! Asks the primaries what their slots hold, for the plans of operators and of the automatic rebalance.

use std::sync::Arc;
use std::time::Duration;

use holdfast_platform::clock;
use holdfast_proto::ids::ShardId;
use holdfast_proto::v1;
use holdfast_proto::v1::reshard_request::Order;
use tokio::time::Instant;

use crate::backups::unix_ms;
use crate::core::metadata::resharding::{BeginResharding, ReshardStep};
use crate::core::resharding::balancer::Balancer;
use crate::core::resharding::weights::Weights;
use crate::core::resharding::{load, plan};
use crate::core::view::ClusterView;
use crate::shared::Sentinel;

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
        let (view, weights) = survey(sentinel, None).await?;
        let mut plan = sentinel.drafts().find(clock::monotonic(), &view, id)?;
        plan::check_memory(&view, &plan, &weights)?;
        plan.resharding.nonce = request.nonce;
        return Ok(Some(plan));
    }
    let (view, weights) = survey(sentinel, is_by_load(request).then_some(GLANCE)).await?;
    let plan = plan::plan(&view, request, &weights)?;
    if let Some(plan) = plan.as_ref().filter(|_| request.dry_run) {
        sentinel.drafts().keep(clock::monotonic(), &view, plan.clone());
    }
    Ok(plan)
}

fn is_by_load(request: &v1::ReshardRequest) -> bool {
    matches!(request.order, Some(Order::RebalanceLoad(_)))
}

/// What a plan is made of; with a `period`, the load during it too.
async fn survey(
    sentinel: &Sentinel,
    period: Option<Duration>,
) -> Result<(ClusterView, Weights), String> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let view = sentinel.observer().view().clone();
        plan::obstacle(&view).map_or(Ok(()), Err)?;
        let weights = match period {
            Some(period) => measure(sentinel, &view, period).await,
            None => weigh(sentinel, &view, false).await,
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
    let earlier = weigh(sentinel, view, true).await?;
    tokio::time::sleep(period).await;
    let period = begun.elapsed();
    Ok(weigh(sentinel, view, false).await?.since(&earlier, period))
}

/// The error is a shard that does not tell.
async fn weigh(sentinel: &Sentinel, view: &ClusterView, measure: bool) -> Result<Weights, ShardId> {
    let mut weights = Weights::new(view);
    for question in Weights::questions(view, measure)? {
        let addr = sentinel.addressee(question.node).ok_or(question.shard)?;
        let reply = sentinel.orders.order(&addr, &question).await.ok().filter(|reply| reply.done);
        weights.hear(&question, &reply.ok_or(question.shard)?);
    }
    Ok(weights)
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

fn leader_time_ms(sentinel: &Sentinel) -> Option<u64> {
    unix_ms(sentinel).filter(|_| sentinel.group.published().leads)
}

fn due(sentinel: &Sentinel, balancer: &Balancer) -> Option<v1::ReshardRequest> {
    let now_ms = leader_time_ms(sentinel)?;
    balancer.due(sentinel.observer().view(), now_ms)
}

async fn begin(sentinel: &Sentinel, balancer: &mut Balancer) -> Result<(), String> {
    let Some(request) = due(sentinel, balancer) else { return Ok(()) };
    let (view, weights) = survey(sentinel, is_by_load(&request).then_some(LONG_LOOK)).await?;
    let is_needless = is_by_load(&request) && !load::is_strained(&view.topology.shards, &weights);
    // It may have been switched off meanwhile.
    if is_needless || due(sentinel, balancer).is_none() {
        return Ok(());
    }
    let Some(plan) = plan::plan(&view, &request, &weights)? else { return Ok(()) };
    let plan = balancer.accept(&view, &weights, plan, request.nonce)?;
    record(sentinel, ReshardStep::Begin(plan)).await
}

async fn record(sentinel: &Sentinel, step: ReshardStep) -> Result<(), String> {
    let command = step.into();
    if sentinel.awaits_operator(&command) {
        return Ok(());
    }
    let recorded = sentinel.group.propose(command).await;
    recorded.map(drop).map_err(|error| error.to_string())
}
