//! Actions that move slots.

use std::sync::Arc;

use axum::Extension;
use axum::http::StatusCode;
use holdfast_platform::random;
use holdfast_proto::v1::reshard_request::Order;
use holdfast_proto::v1::{ReshardReply, ReshardRequest, ShardList, SlotTransfer, Topology};
use serde::Deserialize;

use super::answer::done;
use super::answer::{Answer, Body, Problem};
use super::desk::Desk;
use super::resizing::outcome;
use crate::reports::jobs;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Resharding {
    order: Goal,
    /// At most; 0: no limit.
    #[serde(default)]
    bytes_per_second: u64,
    #[serde(default)]
    dry_run: bool,
    /// The same as that of the last resharding gives its job.
    nonce: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "lowercase")]
enum Goal {
    Add(u32),
    Remove(Vec<u32>),
    Rebalance,
    Move { first: u32, last: u32, to: u32 },
}

pub(super) async fn begin(
    Extension(desk): Extension<Arc<Desk>>,
    Body(Resharding { order, bytes_per_second, dry_run, nonce }): Body<Resharding>,
) -> Answer {
    let order = Some(match order {
        Goal::Add(count) => Order::AddShards(count),
        Goal::Remove(shards) => Order::RemoveShards(ShardList { shards }),
        Goal::Rebalance => Order::Rebalance(true),
        Goal::Move { first, last, to } => {
            Order::MoveSlots(SlotTransfer { first, last, to, ..Default::default() })
        }
    });
    let nonce = nonce.unwrap_or_else(random::number);
    let request = ReshardRequest { order, bytes_per_second, dry_run, nonce, ..Default::default() };
    let reply = send(&desk, request).await?;
    if dry_run || reply.steps.is_empty() || !reply.obstacles.is_empty() {
        return outcome(&desk, &reply.steps, &reply.obstacles, None);
    }
    let has_begun = |topology: &Topology| {
        let own = topology.instance(desk.instance);
        own.map_or(topology.last_reshard_nonce, |it| it.last_reshard_nonce) == Some(nonce)
    };
    desk.shared.applied(has_begun).await?;
    let metadata = desk.published().metadata;
    let job = metadata.events_after(0, 0).filter_map(jobs::of_resharding).last();
    outcome(&desk, &reply.steps, &[], job)
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Change {
    Paused(bool),
    BytesPerSecond(u64),
}

pub(super) async fn change(
    Extension(desk): Extension<Arc<Desk>>,
    Body(change): Body<Change>,
) -> Answer {
    let order = match change {
        Change::Paused(paused) => Order::Pause(paused),
        Change::BytesPerSecond(rate) => Order::Throttle(rate),
    };
    steer(&desk, order).await
}

pub(super) async fn abort(Extension(desk): Extension<Arc<Desk>>) -> Answer {
    steer(&desk, Order::Abort(true)).await
}

async fn steer(desk: &Desk, order: Order) -> Answer {
    send(desk, ReshardRequest { order: Some(order), ..Default::default() }).await?;
    done()
}

async fn send(desk: &Desk, request: ReshardRequest) -> Result<ReshardReply, Problem> {
    let is_taken = desk.shared.installation().check_no_other_resharding(desk.instance).is_err();
    // The leader's refusal would name that instance.
    if is_taken && desk.caller.is_limited() {
        let text = "another instance is being resharded: try again when that is over";
        return Err(Problem(StatusCode::CONFLICT, text.to_owned()));
    }
    Ok(desk.sentinels.reshard(request).await?)
}
