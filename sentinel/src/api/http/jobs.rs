//! Orders that take long are answered with a job, which tells how they go.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use serde_json::Value;

use super::Desk;
use super::answer::{Answer, Problem, json};
use crate::reports::jobs::{self, Job};

/// The answer to an order that goes on as this job.
pub(super) fn accepted(job: &str, mut body: Value) -> Response {
    body["job"] = job.into();
    let location = [(header::LOCATION, format!("/api/v1/jobs/{job}"))];
    (StatusCode::ACCEPTED, location, json(&body)).into_response()
}

pub(super) async fn list(State(desk): State<Arc<Desk>>) -> Answer {
    Ok(json(&all(&desk).await?))
}

pub(super) async fn one(State(desk): State<Arc<Desk>>, Path(id): Path<String>) -> Answer {
    let job = all(&desk).await?.into_iter().find(|job| job.id == id);
    let unknown =
        || Problem(StatusCode::NOT_FOUND, format!("there is no job '{id}', or not any more"));
    Ok(json(&job.ok_or_else(unknown)?))
}

async fn all(desk: &Desk) -> Result<Vec<Job>, Problem> {
    let backups = desk.sentinels.backups().await?;
    let status = desk.catch_up().await?;
    let metadata = desk.published().metadata;
    Ok(jobs::all(&status, &backups, metadata.events_after(0, 0)))
}
