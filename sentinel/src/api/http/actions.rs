//! What operators do. Each action goes to the sentinel that leads, in the operator's name.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::extract::{Path, RawQuery, State};
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use axum::routing::{delete, patch, post, put};
use axum::{Extension, Router};
use holdfast_platform::config_file::to_hex;
use holdfast_platform::{clock, random};
use holdfast_proto::acl;
use holdfast_proto::networks::Networks;
use holdfast_proto::placement;
use holdfast_proto::v1::access_change::Step;
use holdfast_proto::v1::{Credential, GroupChange, Operator, PasswordRotation};
use serde::Deserialize;
use serde_json::json as object;

use super::Desk;
use super::admission::{Caller, acting};
use super::answer::{Answer, Body, Problem, done, json};
use super::query::is_forced;
use super::{backups, errands, jobs, resharding, resizing};
use crate::metadata::access::role;
use crate::metadata::users::{self, permit};
use crate::schedule::dry_run;
use crate::{input, reports};

const HOUR_MS: u64 = 3_600_000;

pub(super) fn for_dba_operators() -> Router<Arc<Desk>> {
    Router::new()
        .route("/failovers", post(failover))
        .route("/restarts", post(restart))
        .route("/backups", post(back_up))
        .route("/backups/{id}", delete(backups::delete))
        .route("/log-searches", post(backups::search))
        .route("/resharding", patch(resharding::change).delete(resharding::abort))
        .route("/parameters", post(set_parameters))
        .route("/slowlog", delete(reset_slowlog))
        .route("/users/{name}", put(set_user).delete(delete_user))
        .route("/users/{name}/password", post(rotate))
        .route("/groups/{name}", post(change_group).delete(delete_group))
        .route("/credentials", post(create_credential))
        .route("/credentials/{name}", delete(delete_credential))
}

pub(super) fn for_cluster_admins() -> Router<Arc<Desk>> {
    Router::new()
        .route("/nodes/{id}", delete(remove_node))
        .route("/nodes/{id}/duty", put(resizing::set_duty))
        .route("/plan", post(resizing::set_plan))
        .route("/reshardings", post(resharding::begin))
        .route("/operators", post(create_operator))
        .route("/operators/{name}", delete(delete_operator))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Failover {
    shard: u32,
    /// 0: the best.
    #[serde(default)]
    node: u64,
}

async fn failover(
    State(desk): State<Arc<Desk>>,
    Extension(caller): Extension<Caller>,
    Body(Failover { shard, node }): Body<Failover>,
) -> Answer {
    let reply = acting(&desk, &caller).failover(shard, node).await?;
    Ok(json(&reports::hand_over(&reply.report.unwrap_or_default())))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Restart {
    shard: u32,
    node: u64,
}

async fn restart(
    State(desk): State<Arc<Desk>>,
    Extension(caller): Extension<Caller>,
    Body(Restart { shard, node }): Body<Restart>,
) -> Answer {
    acting(&desk, &caller).restart_replica(shard, node).await?;
    done()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BackUp {
    /// The same again gives the same backup.
    #[serde(default)]
    nonce: Option<u64>,
}

async fn back_up(
    State(desk): State<Arc<Desk>>,
    Extension(caller): Extension<Caller>,
    Body(BackUp { nonce }): Body<BackUp>,
) -> Answer {
    let nonce = nonce.unwrap_or_else(random::number);
    let backup = acting(&desk, &caller).begin_backup(nonce).await?.backup.unwrap_or_default();
    Ok(jobs::accepted(&reports::jobs::of_backup(backup.number), object!({ "id": backup.id })))
}

async fn set_parameters(
    State(desk): State<Arc<Desk>>,
    Extension(caller): Extension<Caller>,
    Extension(peer): Extension<SocketAddr>,
    RawQuery(query): RawQuery,
    Body(mut changes): Body<BTreeMap<String, String>>,
) -> Answer {
    if changes.keys().any(|name| name.eq_ignore_ascii_case(placement::SETTING)) {
        let text =
            "rules of co-location are changed by `holdfast colocation`, which moves their keys";
        return Err(Problem::bad(text));
    }
    for (name, value) in &mut changes {
        *value = input::setting(name, value).map_err(Problem::bad)?;
    }
    if !is_forced(query.as_deref())? {
        check_allow_list(&changes, peer.ip().to_canonical())?;
    }
    acting(&desk, &caller).set_settings(changes).await?;
    done()
}

/// A list without the caller is more often a slip than meant, and it disconnects clients at once.
fn check_allow_list(changes: &BTreeMap<String, String>, caller: IpAddr) -> Result<(), Problem> {
    for (_, list) in changes.iter().filter(|(name, _)| name.eq_ignore_ascii_case("allow-list")) {
        if !Networks::parse(list).map_err(Problem::bad)?.admits(caller) {
            let text = format!(
                "your address ({caller}) is not in this allow-list: add it, or force the change"
            );
            return Err(Problem(StatusCode::PRECONDITION_REQUIRED, text));
        }
    }
    Ok(())
}

async fn reset_slowlog(State(desk): State<Arc<Desk>>) -> Answer {
    errands::run(&desk, &["SLOWLOG", "RESET"]).await?;
    done()
}

async fn remove_node(
    State(desk): State<Arc<Desk>>,
    Extension(caller): Extension<Caller>,
    Path(id): Path<u64>,
    RawQuery(query): RawQuery,
) -> Answer {
    let only = dry_run::only_replica_on(&desk.group.published().topology, id);
    if let (Some(shard), false) = (only, is_forced(query.as_deref())?) {
        let text = format!(
            "this node has the only replica of shard {shard}: what is not in the backups would be lost"
        );
        return Err(Problem(StatusCode::PRECONDITION_REQUIRED, text));
    }
    acting(&desk, &caller).remove_node(id).await?;
    Ok(jobs::accepted(reports::jobs::PLAN, object!({})))
}

// ----- users --------------------------------------------------------------------------------------

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rules {
    /// As of ACL SETUSER: all that the user may do. Passwords stay.
    rules: String,
    /// Left out: as it is; a new user is enabled.
    #[serde(default)]
    enabled: Option<bool>,
    /// Refuses the request if there is such a user.
    #[serde(default)]
    new: bool,
}

async fn set_user(
    State(desk): State<Arc<Desk>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Body(Rules { rules, enabled, new }): Body<Rules>,
) -> Answer {
    let spec = desk.spec();
    if new || !input::is_user(&spec, &name) {
        input::check_new_user(&spec, &name).map_err(Problem::bad)?;
    }
    let change = permit(&spec, &name, &rules, enabled).map_err(Problem::bad)?;
    acting(&desk, &caller).change_users(vec![change]).await?;
    done()
}

async fn delete_user(
    State(desk): State<Arc<Desk>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Answer {
    let change = users::delete_user(&desk.spec(), &name).map_err(Problem::bad)?;
    acting(&desk, &caller).change_users(vec![change]).await?;
    done()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rotation {
    /// For how long the old password holds too.
    keep_old_hours: u64,
}

/// Gives a new password, which nobody will be shown again by the cluster.
async fn rotate(
    State(desk): State<Arc<Desk>>,
    Extension(caller): Extension<Caller>,
    Path(user): Path<String>,
    Body(Rotation { keep_old_hours }): Body<Rotation>,
) -> Answer {
    let password = secret();
    let rotation = PasswordRotation {
        user: user.clone(),
        password: password.clone(),
        keep_until_ms: end(&desk, keep_old_hours).await?,
    };
    acting(&desk, &caller).change_access(Step::Rotate(rotation)).await?;
    let uris = reports::uris(&desk.group.published().topology, &user, Some(&password));
    Ok(json(&object!({ "user": user, "password": password, "uris": uris })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewCredential {
    name: String,
    /// Left out: see [`input::credential_user`].
    #[serde(default)]
    user: Option<String>,
    /// Left out or 0: it has no end.
    #[serde(default)]
    hours: u64,
}

async fn create_credential(
    State(desk): State<Arc<Desk>>,
    Extension(caller): Extension<Caller>,
    Body(NewCredential { name, user, hours }): Body<NewCredential>,
) -> Answer {
    let user =
        input::credential_user(&desk.spec(), &name, user.as_deref()).map_err(Problem::bad)?;
    let password = secret();
    let credential = Credential {
        name: name.clone(),
        user: user.clone(),
        password_sha256: acl::hash(password.as_bytes()),
        expires_ms: end(&desk, hours).await?,
        ..Default::default()
    };
    acting(&desk, &caller).change_access(Step::CreateCredential(credential)).await?;
    let uris = reports::uris(&desk.group.published().topology, &user, Some(&password));
    let shown = object!({ "name": name, "user": user, "password": password, "uris": uris });
    Ok((StatusCode::CREATED, json(&shown)).into_response())
}

async fn delete_credential(
    State(desk): State<Arc<Desk>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Answer {
    acting(&desk, &caller).change_access(Step::DeleteCredential(name)).await?;
    done()
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Group {
    rules: Option<String>,
    add: Vec<String>,
    remove: Vec<String>,
    /// Refuses the request if there is such a group.
    new: bool,
}

async fn change_group(
    State(desk): State<Arc<Desk>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Body(Group { rules, add, remove, new }): Body<Group>,
) -> Answer {
    let spec = desk.spec();
    let [add, remove] = [add, remove].map(|typed| input::user_names(&spec, &typed));
    let change = GroupChange { name, rules, add, remove, is_new: new };
    acting(&desk, &caller).change_access(Step::ChangeGroup(change)).await?;
    done()
}

async fn delete_group(
    State(desk): State<Arc<Desk>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Answer {
    acting(&desk, &caller).change_access(Step::DeleteGroup(name)).await?;
    done()
}

// ----- operators ----------------------------------------------------------------------------------

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewOperator {
    name: String,
    role: String,
    /// Left out or 0: the token has no end.
    #[serde(default)]
    hours: u64,
}

/// Gives a token, which nobody will be shown again.
async fn create_operator(
    State(desk): State<Arc<Desk>>,
    Extension(caller): Extension<Caller>,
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
    acting(&desk, &caller).change_access(Step::CreateOperator(operator)).await?;
    let shown = object!({ "name": asked.name, "role": asked.role, "token": token });
    Ok((StatusCode::CREATED, json(&shown)).into_response())
}

async fn delete_operator(
    State(desk): State<Arc<Desk>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> Answer {
    if name == caller.name {
        return Err(Problem::bad("that would lock you out: another cluster-admin has to do it"));
    }
    acting(&desk, &caller).change_access(Step::DeleteOperator(name)).await?;
    done()
}

/// 32 random bytes as hexadecimal digits.
fn secret() -> String {
    to_hex(&random::bytes::<32>())
}

/// So many hours from now; 0 stays 0.
async fn end(desk: &Desk, hours: u64) -> Result<u64, Problem> {
    /// A century. Browsers cannot show every date.
    const HOURS_MAX: u64 = 876_000;
    match hours {
        0 => Ok(0),
        1..=HOURS_MAX => Ok(desk.sentinels.time_ms(clock::wall_ms()).await? + hours * HOUR_MS),
        _ => Err(Problem::bad(format!("at most {HOURS_MAX} hours"))),
    }
}
