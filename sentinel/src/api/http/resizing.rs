//! Actions that move copies. With `dry_run` they only say what they would do.

use std::sync::Arc;

use axum::Extension;
use axum::extract::Path;
use axum::http::StatusCode;
use holdfast_proto::v1::{NodeDuty, SetPlanRequest};
use serde::Deserialize;

use super::answer::{Answer, Body, Problem, json};
use super::desk::Desk;
use super::jobs::accepted;
use crate::input;
use crate::reports::jobs;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Duty {
    duty: String,
    #[serde(default)]
    dry_run: bool,
}

pub(super) async fn set_duty(
    Extension(desk): Extension<Arc<Desk>>,
    Path(node): Path<u64>,
    Body(asked): Body<Duty>,
) -> Answer {
    let duty = match asked.duty.as_str() {
        "serves" => NodeDuty::Serves,
        "restarts" => NodeDuty::Restarts,
        "drained" => NodeDuty::Drained,
        _ => return Err(Problem::bad("duty is serves, restarts or drained")),
    };
    let reply = desk.sentinels.drain_node(node, duty, asked.dry_run).await?;
    let begins = !asked.dry_run && duty != NodeDuty::Serves;
    outcome(&desk, &reply.steps, &reply.obstacles, begins.then(|| jobs::of_drain(node)))
}

/// What is left out stays as it is.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Plan {
    name: String,
    #[serde(alias = "copies")]
    replicas: u32,
    databases: u32,
    memory_bytes: u64,
    /// The same as people write it: `8gb`.
    memory: Option<String>,
    persistence: String,
    dry_run: bool,
}

pub(super) async fn set_plan(
    Extension(desk): Extension<Arc<Desk>>,
    Body(Plan { name, replicas, databases, memory_bytes, memory, persistence, dry_run }): Body<
        Plan,
    >,
) -> Answer {
    let memory = memory.unwrap_or_else(|| memory_bytes.to_string());
    let memory_bytes = input::memory_limit(&memory).map_err(Problem::bad)?;
    let mode = input::persistence(&persistence).map_err(Problem::bad)?;
    let plan = SetPlanRequest {
        name,
        copies: replicas,
        databases,
        memory_bytes,
        persistence: mode.into(),
        dry_run,
        ..Default::default()
    };
    let reply = desk.sentinels.set_plan(plan).await?;
    outcome(&desk, &reply.steps, &reply.obstacles, (!dry_run).then(|| jobs::PLAN.to_owned()))
}

pub(super) fn outcome(
    desk: &Desk,
    steps: &[String],
    obstacles: &[String],
    job: Option<String>,
) -> Answer {
    let body = serde_json::json!({ "steps": steps, "obstacles": [] });
    match (obstacles, job) {
        ([], Some(job)) => Ok(accepted(desk, &job, body)),
        ([], None) => Ok(json(&body)),
        _ => Err(Problem(StatusCode::CONFLICT, obstacles.join("; "))),
    }
}
