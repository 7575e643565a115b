//! Orders that take long are answered with a job, which tells how they go.

use std::sync::Arc;

use axum::Extension;
use axum::extract::Path;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use holdfast_proto::ids::InstanceId;
use holdfast_proto::v1::{BackupsReply, StatusReply};
use serde_json::Value;

use super::answer::{Answer, Problem, json};
use super::desk::Desk;
use crate::reports::jobs::{self, Job, State};
use crate::reports::lifecycle;

/// The job that is done when all instances are as planned.
const PLANS: &str = "plans";

/// The answer to an order that goes on as this job.
pub(super) fn accepted(desk: &Desk, job: &str, mut body: Value) -> Response {
    body["job"] = job.into();
    let query = match desk.instance {
        InstanceId::DEFAULT => String::new(),
        _ => format!("?instance={}", desk.name),
    };
    let location = [(header::LOCATION, format!("/api/v1/jobs/{job}{query}"))];
    (StatusCode::ACCEPTED, location, json(&body)).into_response()
}

/// The job that replaces the replicas of a removed node.
pub(super) fn of_removal(desk: &Desk) -> &'static str {
    if desk.shared.installation().instances.is_empty() { jobs::PLAN } else { PLANS }
}

pub(super) async fn list(Extension(desk): Extension<Arc<Desk>>) -> Answer {
    Ok(json(&all(&desk).await?))
}

pub(super) async fn one(Extension(desk): Extension<Arc<Desk>>, Path(id): Path<String>) -> Answer {
    let job = all(&desk).await?.into_iter().find(|job| job.id == id);
    let unknown = || Problem::not_found(format!("there is no job '{id}', or not any more"));
    Ok(json(&job.ok_or_else(unknown)?))
}

async fn all(desk: &Desk) -> Result<Vec<Job>, Problem> {
    let backups = desk.sentinels.backups().await?;
    let status = desk.catch_up().await?;
    let metadata = desk.published().metadata;
    let mut all = jobs::all(&status, &backups, metadata.events_after(0, 0));
    if desk.shared.installation().last_instance_id == 0 {
        return Ok(all);
    }
    // A node is drained when it is so for all instances. Such jobs are listed with `default`'s.
    let nodes = status.topology.iter().flat_map(|topology| &topology.nodes);
    let drains: Vec<_> = nodes.map(|node| jobs::of_drain(node.id)).collect();
    all.retain(|job| !drains.contains(&job.id));
    if desk.instance == InstanceId::DEFAULT && !desk.caller.is_limited() {
        all.extend(of_installation(&desk.sentinels.for_installation().status().await?));
    }
    Ok(all)
}

fn of_installation(status: &StatusReply) -> Vec<Job> {
    let Some(topology) = &status.topology else { return Vec::new() };
    let unfinished = |id| {
        let all = jobs::all(&status.view(id)?, &BackupsReply::default(), [].into_iter());
        let plan = all.into_iter().find(|job| job.id == jobs::PLAN && job.state != State::Done)?;
        Some(format!("{}: {}", topology.name_of(id)?, plan.text))
    };
    let left: Vec<_> = topology.instance_ids().filter_map(unfinished).collect();
    let (state, text) = match left.is_empty() {
        true => (State::Done, "all instances are as planned".to_owned()),
        false => (State::Running, left.join("; ")),
    };
    let drains = topology.nodes.iter().filter_map(|node| jobs::drain(status, topology, node));
    drains
        .chain([Job { id: PLANS.to_owned(), state, text }])
        .chain(lifecycle::jobs(status))
        .collect()
}
