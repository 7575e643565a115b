//! Begins a rebalance whenever one is due, and gives one up that gets no further.

use super::runner::{Job, Next};
use super::survey::{is_by_load, record, survey};
use crate::jobs::reshard::balancer::Balancer;
use crate::jobs::reshard::{load, plan};
use crate::metadata::resharding::ReshardStep;
use crate::raft::group::Published;
use crate::server::instance::Instance;
use holdfast_proto::v1;
use std::sync::Arc;
use std::time::Duration;

/// Between two looks at the sizes of the shards.
const LOOK_EVERY: Duration = Duration::from_secs(30);
/// For how long the load is measured: no burst is to move slots.
const LOAD_PERIOD: Duration = Duration::from_secs(20);

/// Empty until the first pause is over: a new leader first hears the nodes.
#[derive(Default)]
pub(super) struct Rebalance(Option<Balancer>);

impl Job for Rebalance {
    async fn step(&mut self, instance: &Arc<Instance>, _: &Published) -> Next {
        let Some((balancer, now_ms)) = self.0.as_mut().zip(instance.sentinel.agreed_ms()) else {
            self.0 = Some(Balancer::default());
            return Next::After(LOOK_EVERY);
        };
        let gives_up = balancer.gives_up(&instance.view(), now_ms);
        if gives_up {
            let aborted = record(instance, ReshardStep::Abort(())).await;
            tracing::warn!(?aborted, "the automatic rebalance makes no progress, and is aborted");
        } else if let Err(reason) = begin(instance, balancer).await {
            tracing::info!(reason, "no automatic rebalance begins");
        }
        Next::After(LOOK_EVERY)
    }
}

fn due(instance: &Instance, balancer: &Balancer) -> Option<v1::ReshardRequest> {
    let now_ms = instance.sentinel.agreed_ms()?;
    balancer.due(&instance.view(), now_ms)
}

async fn begin(instance: &Instance, balancer: &mut Balancer) -> Result<(), String> {
    let Some(request) = due(instance, balancer) else { return Ok(()) };
    let (view, weights) =
        survey(instance, is_by_load(&request).then_some(LOAD_PERIOD), None).await?;
    let is_needless = is_by_load(&request) && !load::is_strained(&view.topology.shards, &weights);
    // It may have been switched off meanwhile.
    if is_needless || due(instance, balancer).is_none() {
        return Ok(());
    }
    let Some(plan) = plan::plan(&view, &request, &weights)? else { return Ok(()) };
    let plan = balancer.accept(&view, &weights, plan, request.nonce)?;
    record(instance, ReshardStep::Begin(plan)).await
}
