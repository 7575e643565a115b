//! What operators do. Each action goes to the sentinel that leads, in the operator's name.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::extract::{Path, RawQuery};
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use axum::routing::{delete, patch, post, put};
use axum::{Extension, Router};
use holdfast_platform::random;
use holdfast_proto::acl;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::networks::Networks;
use holdfast_proto::placement;
use holdfast_proto::v1::access_change::Step;
use holdfast_proto::v1::{Credential, GroupChange, PasswordRotation};
use serde::Deserialize;
use serde_json::json as object;

use super::answer::{Answer, Body, Problem, done, json};
use super::desk::Desk;
use super::query::is_forced;
use super::secrets::{end, secret};
use super::{backups, errands, instances, jobs, operators, resharding, resizing};
use crate::metadata::users::{self, permit};
use crate::schedule::dry_run;
use crate::{input, reports};

/// The settings of `default` that nodes and sentinels go by for all instances.
const OF_ALL: [&str; 3] = ["loglevel", "replace-copy-after", "replace-vote-after"];

pub(super) fn for_dba_operators() -> Router {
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

pub(super) fn for_cluster_admins() -> Router {
    Router::new()
        .route("/plan", post(resizing::set_plan))
        .route("/reshardings", post(resharding::begin))
}

pub(super) fn on_the_installation() -> Router {
    Router::new()
        .route("/nodes/{id}", delete(remove_node))
        .route("/nodes/{id}/duty", put(resizing::set_duty))
        .route("/operators", post(operators::create))
        .route("/operators/{name}", delete(operators::delete))
        .route("/instances", post(instances::create))
        .route("/instances/{name}", delete(instances::delete))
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
    Extension(desk): Extension<Arc<Desk>>,
    Body(Failover { shard, node }): Body<Failover>,
) -> Answer {
    desk.check_shard(shard)?;
    let reply = desk.sentinels.failover(shard, node).await?;
    Ok(json(&reports::hand_over(&reply.report.unwrap_or_default())))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Restart {
    shard: u32,
    node: u64,
}

async fn restart(
    Extension(desk): Extension<Arc<Desk>>,
    Body(Restart { shard, node }): Body<Restart>,
) -> Answer {
    desk.check_shard(shard)?;
    desk.sentinels.restart_replica(shard, node).await?;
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
    Extension(desk): Extension<Arc<Desk>>,
    Body(BackUp { nonce }): Body<BackUp>,
) -> Answer {
    let nonce = nonce.unwrap_or_else(random::number);
    let backup = desk.sentinels.begin_backup(nonce).await?.backup.unwrap_or_default();
    Ok(jobs::accepted(
        &desk,
        &reports::jobs::of_backup(backup.number),
        object!({ "id": backup.id }),
    ))
}

async fn set_parameters(
    Extension(desk): Extension<Arc<Desk>>,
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
        if desk.instance == InstanceId::DEFAULT
            && OF_ALL.iter().any(|it| it.eq_ignore_ascii_case(name))
        {
            desk.caller.check_unlimited(&format!("set {name}, which holds for all instances"))?;
        }
        *value = input::setting(name, value).map_err(Problem::bad)?;
    }
    if !is_forced(query.as_deref())? {
        check_allow_list(&changes, peer.ip().to_canonical())?;
    }
    desk.sentinels.set_settings(changes).await?;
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

async fn reset_slowlog(Extension(desk): Extension<Arc<Desk>>) -> Answer {
    errands::run(&desk, &["SLOWLOG", "RESET"]).await?;
    done()
}

async fn remove_node(
    Extension(desk): Extension<Arc<Desk>>,
    Path(id): Path<u64>,
    RawQuery(query): RawQuery,
) -> Answer {
    let only = dry_run::only_replica_on(&desk.shared.installation(), id);
    if let (Some(shard), false) = (only, is_forced(query.as_deref())?) {
        let text = format!(
            "this node has the only replica of shard {shard}: what is not in the backups would be lost"
        );
        return Err(Problem(StatusCode::PRECONDITION_REQUIRED, text));
    }
    desk.sentinels.remove_node(id).await?;
    Ok(jobs::accepted(&desk, jobs::of_removal(&desk), object!({})))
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
    Extension(desk): Extension<Arc<Desk>>,
    Path(name): Path<String>,
    Body(Rules { rules, enabled, new }): Body<Rules>,
) -> Answer {
    let spec = desk.spec();
    if new || !input::is_user(&spec, &name) {
        input::check_new_user(&spec, &name).map_err(Problem::bad)?;
    }
    let change = permit(&spec, &name, &rules, enabled).map_err(Problem::bad)?;
    desk.sentinels.change_users(vec![change]).await?;
    done()
}

async fn delete_user(Extension(desk): Extension<Arc<Desk>>, Path(name): Path<String>) -> Answer {
    let change = users::delete_user(&desk.spec(), &name).map_err(Problem::bad)?;
    desk.sentinels.change_users(vec![change]).await?;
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
    Extension(desk): Extension<Arc<Desk>>,
    Path(user): Path<String>,
    Body(Rotation { keep_old_hours }): Body<Rotation>,
) -> Answer {
    let password = secret();
    let rotation = PasswordRotation {
        user: user.clone(),
        password: password.clone(),
        keep_until_ms: end(&desk, keep_old_hours).await?,
    };
    desk.sentinels.change_access(Step::Rotate(rotation)).await?;
    let uris = reports::uris(&desk.published().topology, &user, Some(&password));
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
    Extension(desk): Extension<Arc<Desk>>,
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
    desk.sentinels.change_access(Step::CreateCredential(credential)).await?;
    let uris = reports::uris(&desk.published().topology, &user, Some(&password));
    let shown = object!({ "name": name, "user": user, "password": password, "uris": uris });
    Ok((StatusCode::CREATED, json(&shown)).into_response())
}

async fn delete_credential(
    Extension(desk): Extension<Arc<Desk>>,
    Path(name): Path<String>,
) -> Answer {
    desk.sentinels.change_access(Step::DeleteCredential(name)).await?;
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
    Extension(desk): Extension<Arc<Desk>>,
    Path(name): Path<String>,
    Body(Group { rules, add, remove, new }): Body<Group>,
) -> Answer {
    let spec = desk.spec();
    let [add, remove] = [add, remove].map(|typed| input::user_names(&spec, &typed));
    let change = GroupChange { name, rules, add, remove, is_new: new };
    desk.sentinels.change_access(Step::ChangeGroup(change)).await?;
    done()
}

async fn delete_group(Extension(desk): Extension<Arc<Desk>>, Path(name): Path<String>) -> Answer {
    desk.sentinels.change_access(Step::DeleteGroup(name)).await?;
    done()
}
