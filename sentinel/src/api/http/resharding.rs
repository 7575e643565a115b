//! Actions that move slots.

use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use holdfast_platform::random;
use holdfast_proto::v1::reshard_request::Order;
use holdfast_proto::v1::{ReshardRequest, ShardList, SlotTransfer};
use serde::Deserialize;

use super::Desk;
use super::admission::Caller;
use super::admission::acting;
use super::answer::done;
use super::answer::{Answer, Body};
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
    State(desk): State<Arc<Desk>>,
    Extension(caller): Extension<Caller>,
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
    let reply = acting(&desk, &caller).reshard(request).await?;
    if dry_run || reply.steps.is_empty() || !reply.obstacles.is_empty() {
        return outcome(&reply.steps, &reply.obstacles, None);
    }
    let metadata = desk.applied(|topology| topology.last_reshard_nonce == Some(nonce)).await?;
    let job = metadata.events_after(0, 0).filter_map(jobs::of_resharding).last();
    outcome(&reply.steps, &[], job)
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Change {
    Paused(bool),
    BytesPerSecond(u64),
}

pub(super) async fn change(
    State(desk): State<Arc<Desk>>,
    Extension(caller): Extension<Caller>,
    Body(change): Body<Change>,
) -> Answer {
    let order = match change {
        Change::Paused(paused) => Order::Pause(paused),
        Change::BytesPerSecond(rate) => Order::Throttle(rate),
    };
    steer(&desk, &caller, order).await
}

pub(super) async fn abort(
    State(desk): State<Arc<Desk>>,
    Extension(caller): Extension<Caller>,
) -> Answer {
    steer(&desk, &caller, Order::Abort(true)).await
}

async fn steer(desk: &Desk, caller: &Caller, order: Order) -> Answer {
    acting(desk, caller)
        .reshard(ReshardRequest { order: Some(order), ..Default::default() })
        .await?;
    done()
}
