//! What operators read.

use super::query::number;
use std::sync::Arc;

use axum::extract::{RawQuery, State};
use axum::routing::get;
use axum::{Extension, Router};
use holdfast_platform::clock;
use holdfast_proto::resp::reply::Value;
use holdfast_proto::slot::SLOT_COUNT;
use holdfast_proto::v1::{OperatorRole, StatusReply, Topology};
use serde_json::json as object;

use super::Desk;
use super::admission::Caller;
use super::answer::{Answer, Problem, json};
use super::errands;
use crate::api::history::INTERVAL;
use crate::metadata::access::role_name;
use crate::raft::group::Published;
use crate::reports;
use crate::reports::condition::examine;

/// Entries of the slow log and of the history in one answer, if nothing is said.
const ENTRIES: u64 = 200;

pub(super) fn for_viewers() -> Router<Arc<Desk>> {
    Router::new()
        .route("/me", get(me))
        .route("/status", get(status))
        .route("/events", get(events))
        .route("/figures", get(figures))
        .route("/slots", get(slots))
        .route("/keyslot", get(super::keys::slot))
        .route("/slowlog", get(slowlog))
        .route("/parameters", get(parameters))
        .route("/backups", get(super::backups::list))
        .route("/backups/schedule", get(super::backups::schedule))
        .route("/jobs", get(super::jobs::list))
        .route("/jobs/{id}", get(super::jobs::one))
}

pub(super) fn for_connectors() -> Router<Arc<Desk>> {
    Router::new().route("/connection", get(connection)).route("/credentials", get(credentials))
}

pub(super) fn for_dba_operators() -> Router<Arc<Desk>> {
    Router::new()
        .route("/users", get(users))
        .route("/operators", get(operators))
        .route("/groups", get(groups))
        .route("/bigkeys", get(super::keys::largest))
        .route("/backups/{id}/rdb", get(super::backups::download))
}

async fn me(State(desk): State<Arc<Desk>>, Extension(caller): Extension<Caller>) -> Answer {
    Ok(json(&object!({
        "name": caller.name,
        "role": role_name(caller.role),
        "version": env!("CARGO_PKG_VERSION"),
        "cookie": desk.cookie,
        "other_dashboards": desk.other_dashboards,
    })))
}

async fn status(State(desk): State<Arc<Desk>>) -> Answer {
    let (status, topology) = whole_status(&desk).await?;
    let mut value = reports::status(&status, &topology, &examine(&status, &topology, &[]));
    value["time_ms"] = clock::wall_ms().into();
    Ok(json(&value))
}

async fn whole_status(desk: &Desk) -> Result<(StatusReply, Topology), Problem> {
    let status = desk.sentinels.status().await?;
    let topology = status.topology.clone();
    let missing = || Problem::unavailable("the sentinel sent no topology");
    Ok((status, topology.ok_or_else(missing)?))
}

/// `?after=ID&last=N`: of this sentinel's own history, so also without the others.
async fn events(State(desk): State<Arc<Desk>>, RawQuery(query): RawQuery) -> Answer {
    let Published { metadata, topology, .. } = desk.published();
    let last = number(query.as_deref(), "last")?.unwrap_or(ENTRIES) as usize;
    let after = number(query.as_deref(), "after")?.unwrap_or(0);
    let report = |event| reports::event(&reports::named_event(&topology, event));
    Ok(json(&metadata.events_after(after, last).map(report).collect::<Vec<_>>()))
}

/// `?after=TIME_MS`
async fn figures(State(desk): State<Arc<Desk>>, RawQuery(query): RawQuery) -> Answer {
    let after = number(query.as_deref(), "after")?.unwrap_or(0);
    desk.history().watch(holdfast_platform::clock::monotonic());
    let points: Vec<_> = desk.history().after(after).cloned().collect();
    Ok(json(&object!({ "interval_ms": INTERVAL.as_millis() as u64, "points": points })))
}

/// How many keys of database 0 each slot has; `null` for the slots of a shard that is down.
async fn slots(State(desk): State<Arc<Desk>>) -> Answer {
    let command = ["CLUSTER", "SLOT-STATS", "SLOTSRANGE", "0", "16383"];
    let value = errands::run(&desk, &command).await?;
    let counted = |row: &Value| {
        let [slot, metrics] = row.as_array()? else { return None };
        Some((slot.as_integer()? as usize, metrics.as_array()?.get(1)?.as_integer()?))
    };
    let mut keys = vec![None; SLOT_COUNT.into()];
    for (slot, count) in value.as_array().unwrap_or_default().iter().filter_map(counted) {
        if let Some(keys) = keys.get_mut(slot) {
            *keys = Some(count);
        }
    }
    Ok(json(&object!({ "keys": keys })))
}

/// Newest first. Arguments may be customers' data: viewers only see which command it was.
async fn slowlog(
    State(desk): State<Arc<Desk>>,
    Extension(caller): Extension<Caller>,
    RawQuery(query): RawQuery,
) -> Answer {
    /// Each may take 24 KB as JSON, and a sentinel has little memory.
    const ENTRIES_MAX: u64 = 1000;
    let last = number(query.as_deref(), "last")?.unwrap_or(ENTRIES).min(ENTRIES_MAX).to_string();
    let value = errands::run(&desk, &["SLOWLOG", "GET", &last]).await?;
    let whole = caller.may(OperatorRole::DbaOperator);
    let entries = value.as_array().unwrap_or_default();
    Ok(json(&entries.iter().filter_map(|entry| reports::slow(entry, whole)).collect::<Vec<_>>()))
}

async fn parameters(State(desk): State<Arc<Desk>>) -> Answer {
    Ok(json(&reports::parameters(&desk.spec())))
}

async fn users(State(desk): State<Arc<Desk>>) -> Answer {
    Ok(json(&reports::users(&desk.spec())))
}

async fn groups(State(desk): State<Arc<Desk>>) -> Answer {
    Ok(json(&reports::groups(&desk.access().await?)))
}

async fn operators(State(desk): State<Arc<Desk>>) -> Answer {
    Ok(json(&reports::operators(&desk.access().await?, clock::wall_ms())))
}

async fn credentials(State(desk): State<Arc<Desk>>) -> Answer {
    Ok(json(&reports::credentials(&desk.access().await?, &desk.spec())))
}

/// How clients connect. The password of `default` opens everything, so it is only shown to those who may change users
/// anyway, and only as long as it is known: of one that a client set, only the hash is.
async fn connection(State(desk): State<Arc<Desk>>, Extension(caller): Extension<Caller>) -> Answer {
    let topology = desk.group.published().topology;
    let spec = topology.spec.clone().unwrap_or_default();
    let password = reports::known_password(&spec)
        .filter(|password| password.is_empty() || caller.may(OperatorRole::DbaOperator));
    let uris: Vec<String> = reports::uris(&topology, "default", password);
    Ok(json(&object!({ "uris": uris })))
}
