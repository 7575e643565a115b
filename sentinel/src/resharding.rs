//! Asks the primaries what their slots hold, for the plans of operators and of the automatic rebalance.

use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::ids::ShardId;
use holdfast_proto::v1;
use tokio::time::Instant;

use crate::backups::unix_ms;
use crate::core::metadata::resharding::{BeginResharding, ReshardStep};
use crate::core::resharding::plan;
use crate::core::resharding::weights::Weights;
use crate::core::view::ClusterView;
use crate::shared::Sentinel;

/// Between two looks at the sizes of the shards.
const LOOK_EVERY: Duration = Duration::from_secs(30);

/// A plan waits for a hand-over or a failover to end, and looks so often whether it has.
const PATIENCE: Duration = Duration::from_secs(5);
const ASK_EVERY: Duration = Duration::from_millis(100);

/// See [`plan::plan`].
pub(crate) async fn make_plan(
    sentinel: &Sentinel,
    request: &v1::ReshardRequest,
) -> Result<Option<BeginResharding>, String> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let view = sentinel.observer().view().clone();
        plan::obstacle(&view).map_or(Ok(()), Err)?;
        match weigh(sentinel, &view).await {
            Ok(weights) => return plan::plan(&view, request, &weights),
            Err(_) if Instant::now() < deadline => tokio::time::sleep(ASK_EVERY).await,
            Err(shard) => {
                return Err(format!(
                    "no primary of shard {shard:#} answers: see `holdfast status`"
                ));
            }
        }
    }
}

/// The error is a shard that does not tell.
async fn weigh(sentinel: &Sentinel, view: &ClusterView) -> Result<Weights, ShardId> {
    let mut weights = Weights::default();
    for question in Weights::questions(view)? {
        let addr = sentinel.control_addr(question.node).unwrap_or_default();
        let reply = sentinel.orders.order(&addr, &question).await.ok().filter(|reply| reply.done);
        weights.hear(&question, &reply.ok_or(question.shard)?.weights);
    }
    Ok(weights)
}

/// Begins a rebalance whenever one is due.
pub(crate) async fn run(sentinel: Arc<Sentinel>) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let now_ms = unix_ms(&sentinel).filter(|_| sentinel.group.published().leads);
        let due = now_ms.and_then(|now_ms| plan::automatic(sentinel.observer().view(), now_ms));
        if let Some(request) = due
            && let Err(reason) = begin(&sentinel, &request).await
        {
            tracing::info!(reason, "the shards are uneven, and no rebalance begins");
        }
    }
}

async fn begin(sentinel: &Sentinel, request: &v1::ReshardRequest) -> Result<(), String> {
    let Some(plan) = make_plan(sentinel, request).await? else { return Ok(()) };
    let recorded = sentinel.group.propose(ReshardStep::Begin(plan).into()).await;
    recorded.map(drop).map_err(|error| error.to_string())
}
