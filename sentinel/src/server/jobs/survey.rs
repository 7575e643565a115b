//! Asks the primaries what their slots hold and how busy they are, for the plans of a resharding.

use crate::effect::NodeOrder;
use crate::health::view::ClusterView;
use crate::jobs::reshard::plan;
use crate::jobs::reshard::weights::Weights;
use crate::metadata::Command;
use crate::metadata::resharding::ReshardStep;
use crate::server::instance::Instance;
use holdfast_proto::ids::ShardId;
use holdfast_proto::v1;
use holdfast_proto::v1::reshard_request::Order;
use std::time::Duration;
use tokio::time::Instant;

/// A plan waits for a hand-over or a failover to end, and looks so often whether it has.
pub(super) const PATIENCE: Duration = Duration::from_secs(5);
pub(super) const ASK_EVERY: Duration = Duration::from_millis(100);

pub(super) fn is_by_load(request: &v1::ReshardRequest) -> bool {
    matches!(request.order, Some(Order::RebalanceLoad(_)))
}

/// What a plan is made of; with a `period`, the load during it too. `rules` are to hold instead of the present ones.
pub(super) async fn survey(
    instance: &Instance,
    period: Option<Duration>,
    rules: Option<&str>,
) -> Result<(ClusterView, Weights), String> {
    instance.sentinel.group.published().topology.check_no_other_resharding(instance.id)?;
    let deadline = Instant::now() + PATIENCE;
    loop {
        let view = instance.view();
        plan::obstacle(&view).map_or(Ok(()), Err)?;
        let weights = match period {
            Some(period) => measure(instance, &view, period).await,
            None => weigh(instance, &view, false, rules).await,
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
    instance: &Instance,
    view: &ClusterView,
    period: Duration,
) -> Result<Weights, ShardId> {
    let begun = Instant::now();
    let earlier = weigh(instance, view, true, None).await?;
    tokio::time::sleep(period).await;
    let period = begun.elapsed();
    Ok(weigh(instance, view, false, None).await?.since(&earlier, period))
}

/// The error is a shard that does not tell.
async fn weigh(
    instance: &Instance,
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
        weights.hear(&question, &ask(instance, &question).await?);
    }
    Ok(weights)
}

pub(super) async fn ask(
    instance: &Instance,
    question: &NodeOrder,
) -> Result<v1::OrderReply, ShardId> {
    let addr = instance.sentinel.addressee(question.node).ok_or(question.shard)?;
    let reply =
        instance.sentinel.orders.order(&addr, question).await.ok().filter(|reply| reply.done);
    reply.ok_or(question.shard)
}

pub(super) async fn record(instance: &Instance, step: ReshardStep) -> Result<(), String> {
    let command = Command::from(step).of_instance(instance.id);
    if instance.sentinel.awaits_operator(&command) {
        return Ok(());
    }
    let recorded = instance.sentinel.group.propose(command).await;
    recorded.map(drop).map_err(|error| error.to_string())
}
