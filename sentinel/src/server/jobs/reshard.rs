//! Turns an operator's request about shards or co-location rules into a plan.

use super::affinity;
use super::survey::{ASK_EVERY, PATIENCE, is_by_load, survey};
use crate::health::view::ClusterView;
use crate::jobs::reshard::affinity::Bounds;
use crate::jobs::reshard::balancer::AUTOMATIC;
use crate::jobs::reshard::weights::Weights;
use crate::jobs::reshard::{plan, rules};
use crate::metadata::resharding::BeginResharding;
use crate::server::instance::Instance;
use holdfast_platform::clock;
use holdfast_proto::v1::reshard_request::Order;
use holdfast_proto::{placement, v1};
use std::time::Duration;
use tokio::time::Instant;

/// For how long the load is measured while an operator waits.
const GLANCE: Duration = Duration::from_secs(2);

/// For an operator. See [`plan::plan`].
pub(crate) async fn make_plan(
    instance: &Instance,
    request: &v1::ReshardRequest,
) -> Result<Option<BeginResharding>, String> {
    if let Some(Order::ApplyPlan(id)) = request.order {
        let view = idle_view(instance).await?;
        let mut plan = instance.drafts().find(clock::monotonic(), &view, id)?;
        let (view, weights) = survey(instance, None, plan.rules.as_deref()).await?;
        plan::check_memory(&view, &plan, &weights)?;
        plan.resharding.nonce = request.nonce;
        return Ok(Some(plan));
    }
    let view = idle_view(instance).await?;
    if let Some(Order::SetRules(text)) = &request.order {
        let order =
            Some(Order::SetRules(affinity::for_operator(instance, &view, text).await?.describe()));
        return plan::plan(
            &view,
            &v1::ReshardRequest { order, ..request.clone() },
            &Weights::default(),
        );
    }
    let rules = rules_for_split(instance, &view, request).await;
    let former_rules =
        rules.as_ref().map(|_| placement::text_in(&view.topology).unwrap_or_default().to_owned());
    let (view, weights) =
        survey(instance, is_by_load(request).then_some(GLANCE), rules.as_deref()).await?;
    if rules.is_some() && view.topology.shards.len() > 1 {
        return Err("shards have been added meanwhile".to_owned());
    }
    let plan = plan::plan(&view, request, &weights)?.map(|plan| BeginResharding {
        rules,
        former_rules,
        ..plan
    });
    if let Some(plan) = plan.as_ref().filter(|_| request.dry_run) {
        instance.drafts().keep(clock::monotonic(), &view, plan.clone());
    }
    Ok(plan)
}

/// The view once a resharding can begin. An automatic change of rules is short, so it is waited for.
async fn idle_view(instance: &Instance) -> Result<ClusterView, String> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let view = instance.view();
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
    instance: &Instance,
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
        affinity::with_habits(instance, view, present.clone().completed(), bounds).await.ok()?;
    (wanted != present).then(|| wanted.describe())
}
