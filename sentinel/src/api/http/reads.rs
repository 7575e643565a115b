//! What operators read.

use super::query::number;
use std::sync::Arc;

use axum::extract::RawQuery;
use axum::routing::get;
use axum::{Extension, Router};
use holdfast_platform::clock;
use holdfast_platform::config_file::to_hex;
use holdfast_proto::resp::reply::Value;
use holdfast_proto::slot::SLOT_COUNT;
use holdfast_proto::v1::{Event, OperatorRole, StatusReply, Topology};
use serde_json::json as object;

use super::answer::{Answer, Problem, json};
use super::desk::Desk;
use super::errands;
use crate::api::history::INTERVAL;
use crate::metadata::access::role_name;
use crate::raft::group::Published;
use crate::reports;
use crate::reports::condition::{examine, hosts};

/// Entries of the slow log and of the history in one answer, if nothing is said.
const ENTRIES: u64 = 200;

/// How the kinds of the events among `default`'s begin that name other instances, or operators.
const OF_THE_INSTALLATION: [&str; 2] = ["instance-", "operators"];

pub(super) fn of_the_caller() -> Router {
    Router::new().route("/me", get(me)).route("/instances", get(super::instances::list))
}

pub(super) fn of_the_installation() -> Router {
    Router::new().route("/operators", get(super::operators::list))
}

pub(super) fn for_viewers() -> Router {
    Router::new()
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

pub(super) fn for_connectors() -> Router {
    Router::new().route("/connection", get(connection)).route("/credentials", get(credentials))
}

pub(super) fn for_dba_operators() -> Router {
    Router::new()
        .route("/users", get(users))
        .route("/groups", get(groups))
        .route("/bigkeys", get(super::keys::largest))
        .route("/backups/{id}/rdb", get(super::backups::download))
}

async fn me(Extension(desk): Extension<Arc<Desk>>) -> Answer {
    let installation = desk.shared.installation();
    let usable = installation.instance_ids().filter(|id| desk.caller.may_use(*id));
    let instances: Vec<_> = usable.map(|id| object!({ "id": installation.uuid_of(id).map(to_hex), "name": installation.name_of(id) })).collect();
    Ok(json(&object!({
        "name": desk.caller.name,
        "limited": desk.caller.is_limited(),
        "instances": instances,
        "role": role_name(desk.caller.role),
        "version": env!("CARGO_PKG_VERSION"),
        "cookie": desk.shared.cookie,
        "other_dashboards": desk.shared.other_dashboards,
    })))
}

async fn status(Extension(desk): Extension<Arc<Desk>>) -> Answer {
    let (status, topology) = whole_status(&desk).await?;
    let mut value = reports::status(&status, &topology, &examine(&status, &topology, &[]));
    // A node can be removed only if no instance has a replica there.
    let installation = desk.shared.installation();
    for (shown, node) in value["nodes"].as_array_mut().into_iter().flatten().zip(&topology.nodes) {
        if hosts(&installation, node.id) {
            shown["spare"] = false.into();
        }
    }
    value["time_ms"] = clock::wall_ms().into();
    Ok(json(&value))
}

async fn whole_status(desk: &Desk) -> Result<(StatusReply, Topology), Problem> {
    let status = desk.sentinels.status().await?;
    let topology = status.topology.clone();
    Ok((status, topology.ok_or_else(Problem::no_topology)?))
}

/// `?after=ID&last=N`: of this sentinel's own history, so also without the others.
async fn events(Extension(desk): Extension<Arc<Desk>>, RawQuery(query): RawQuery) -> Answer {
    let Published { metadata, topology, .. } = desk.published();
    let last = number(query.as_deref(), "last")?.unwrap_or(ENTRIES) as usize;
    let after = number(query.as_deref(), "after")?.unwrap_or(0);
    let report = |event| reports::event(&reports::named_event(&topology, event));
    let is_shown = |event: &&Event| {
        !desk.caller.is_limited()
            || !OF_THE_INSTALLATION.iter().any(|kind| event.kind.starts_with(kind))
    };
    Ok(json(&metadata.events_after(after, last).filter(is_shown).map(report).collect::<Vec<_>>()))
}

/// `?after=TIME_MS`
async fn figures(Extension(desk): Extension<Arc<Desk>>, RawQuery(query): RawQuery) -> Answer {
    let after = number(query.as_deref(), "after")?.unwrap_or(0);
    desk.shared.history().watch(holdfast_platform::clock::monotonic());
    let points: Vec<_> = desk.shared.history().after(desk.instance, after).collect();
    Ok(json(&object!({ "interval_ms": INTERVAL.as_millis() as u64, "points": points })))
}

/// How many keys of database 0 each slot has; `null` for the slots of a shard that is down.
async fn slots(Extension(desk): Extension<Arc<Desk>>) -> Answer {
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
async fn slowlog(Extension(desk): Extension<Arc<Desk>>, RawQuery(query): RawQuery) -> Answer {
    /// Each may take 24 KB as JSON, and a sentinel has little memory.
    const ENTRIES_MAX: u64 = 1000;
    let last = number(query.as_deref(), "last")?.unwrap_or(ENTRIES).min(ENTRIES_MAX).to_string();
    let value = errands::run(&desk, &["SLOWLOG", "GET", &last]).await?;
    let whole = desk.caller.may(OperatorRole::DbaOperator);
    let entries = value.as_array().unwrap_or_default();
    Ok(json(&entries.iter().filter_map(|entry| reports::slow(entry, whole)).collect::<Vec<_>>()))
}

async fn parameters(Extension(desk): Extension<Arc<Desk>>) -> Answer {
    Ok(json(&reports::parameters(&desk.spec())))
}

async fn users(Extension(desk): Extension<Arc<Desk>>) -> Answer {
    Ok(json(&reports::users(&desk.spec())))
}

async fn groups(Extension(desk): Extension<Arc<Desk>>) -> Answer {
    Ok(json(&reports::groups(&desk.access().await?)))
}

async fn credentials(Extension(desk): Extension<Arc<Desk>>) -> Answer {
    Ok(json(&reports::credentials(&desk.access().await?, &desk.spec())))
}

/// How clients connect. The password of `default` opens everything, so it is only shown to those who may change users
/// anyway, and only as long as it is known: of one that a client set, only the hash is.
async fn connection(Extension(desk): Extension<Arc<Desk>>) -> Answer {
    let topology = desk.published().topology;
    let spec = topology.spec.clone().unwrap_or_default();
    let password = reports::known_password(&spec)
        .filter(|password| password.is_empty() || desk.caller.may(OperatorRole::DbaOperator));
    let uris: Vec<String> = reports::uris(&topology, "default", password);
    Ok(json(&object!({ "uris": uris })))
}
