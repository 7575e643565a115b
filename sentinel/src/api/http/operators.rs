//! Who may use the dashboard and the API.

use std::sync::Arc;

use axum::Extension;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use holdfast_platform::clock;
use holdfast_proto::acl;
use holdfast_proto::v1::Operator;
use holdfast_proto::v1::access_change::Step;
use serde::Deserialize;
use serde_json::json as object;

use super::answer::{Answer, Body, Problem, done, json};
use super::desk::Desk;
use super::secrets::{end, secret};
use crate::metadata::access::{limit_of, limited, role};
use crate::reports;

pub(super) async fn list(Extension(desk): Extension<Arc<Desk>>) -> Answer {
    let (access, installation) = (desk.access().await?, desk.shared.installation());
    let mut shown = reports::operators(&access, clock::wall_ms());
    for (shown, operator) in shown.iter_mut().zip(&access.operators) {
        if let Some(names) = limit_of(operator, &installation) {
            shown["instances"] = names.into();
        }
    }
    Ok(json(&shown))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewOperator {
    name: String,
    role: String,
    /// Left out or 0: the token has no end.
    #[serde(default)]
    hours: u64,
    /// The names of those that it is limited to. Left out or empty: it has no limit.
    #[serde(default)]
    instances: Vec<String>,
}

/// Gives a token, which nobody will be shown again.
pub(super) async fn create(
    Extension(desk): Extension<Arc<Desk>>,
    Body(asked): Body<NewOperator>,
) -> Answer {
    let wrong = || Problem::bad(format!("there is no role '{}'", asked.role));
    let token = secret();
    let operator = Operator {
        name: asked.name.clone(),
        role: role(&asked.role).ok_or_else(wrong)?.into(),
        token_sha256: acl::hash(token.as_bytes()),
        expires_ms: end(&desk, asked.hours).await?,
        ..Default::default()
    };
    if !asked.instances.is_empty() {
        desk.catch_up().await?;
    }
    let operator =
        limited(operator, &desk.shared.installation(), &asked.instances).map_err(Problem::bad)?;
    desk.sentinels.change_access(Step::CreateOperator(operator)).await?;
    let shown = object!({ "name": asked.name, "role": asked.role, "token": token });
    Ok((StatusCode::CREATED, json(&shown)).into_response())
}

pub(super) async fn delete(
    Extension(desk): Extension<Arc<Desk>>,
    Path(name): Path<String>,
) -> Answer {
    if name == desk.caller.name {
        return Err(Problem::bad("that would lock you out: another cluster-admin has to do it"));
    }
    desk.sentinels.change_access(Step::DeleteOperator(name)).await?;
    done()
}
