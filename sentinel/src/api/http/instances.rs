//! Which instances there are.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{Path, RawQuery};
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use holdfast_platform::config_file::to_hex;
use holdfast_platform::random;
use holdfast_proto::instance::DEFAULT_NAME;
use holdfast_proto::sentinel_client::ClientError;
use holdfast_proto::v1::{CreateInstanceRequest, Topology};
use serde::Deserialize;
use serde_json::json as object;
use tonic::Code;

use super::answer::{Answer, Body, Problem, json};
use super::desk::Desk;
use super::last_backup;
use super::query::{is_forced, number, parameter};
use super::secrets::secret;
use crate::reports::instances::{self, Summary};
use crate::{input, reports};

/// Those that the caller may use. What is free tells of the others, so a limited operator is not told.
pub(super) async fn list(Extension(desk): Extension<Arc<Desk>>) -> Answer {
    let status = desk.sentinels.for_installation().status().await?;
    let topology = status.topology.as_ref().ok_or_else(Problem::no_topology)?;
    let mut all = instances::all(&status);
    all.retain(|it| topology.instance_named(&it.name).is_some_and(|id| desk.caller.may_use(id)));
    let free = (!desk.caller.is_limited()).then(|| instances::free_bytes(topology));
    Ok(json(&object!({ "instances": all, "free_bytes": free })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewInstance {
    name: String,
    /// Left out: as many replicas as `default` has.
    #[serde(default)]
    plan: String,
    /// Such as `2gb`. Left out: the plan's, or what is free if that is less.
    memory: Option<String>,
    #[serde(default)]
    shards: u32,
    #[serde(default)]
    replicas: u32,
    /// The same again, with the same name, gives the same instance.
    nonce: Option<u64>,
}

pub(super) async fn create(
    Extension(desk): Extension<Arc<Desk>>,
    Body(asked): Body<NewInstance>,
) -> Answer {
    let NewInstance { name, plan, memory, shards, replicas, nonce } = asked;
    let memory_bytes =
        memory.as_deref().map_or(Ok(0), input::memory_limit).map_err(Problem::bad)?;
    // A repeated request finds its instance by the uuid's end. The beginning is always new: backups lie under the uuid, and
    // must not meet those of a deleted instance that had the same nonce.
    let nonce = nonce.unwrap_or_else(random::number).to_be_bytes();
    let request = CreateInstanceRequest {
        name: name.clone(),
        uuid: [random::bytes::<8>(), nonce].concat().into(),
        password: secret(),
        plan,
        memory_bytes,
        shards,
        replicas,
        ..Default::default()
    };
    let own = |installation: &Topology| {
        let id = installation
            .instances
            .iter()
            .find(|it| it.name == name && it.uuid.ends_with(&nonce))?
            .id();
        installation.view(id)
    };
    let refusal = match desk.sentinels.create_instance(request).await {
        Ok(id) => {
            desk.shared.applied(|topology| topology.last_instance_id >= id.0).await?;
            Problem(StatusCode::CONFLICT, format!("the instance {name} was deleted again at once"))
        }
        Err(error) if matches!(&error, ClientError::Refused(it) if it.code() == Code::AlreadyExists) =>
        {
            desk.catch_up().await?;
            error.into()
        }
        Err(error) => return Err(error.into()),
    };
    let view = own(&desk.shared.installation()).ok_or(refusal)?;
    let uris =
        reports::uris(&view, "default", view.spec.as_ref().and_then(reports::known_password));
    let id = view.uuid_of(view.own_instance()).map(to_hex);
    let shown =
        object!({ "name": name, "id": id, "maxmemory": view.settings().maxmemory, "uris": uris });
    Ok((StatusCode::CREATED, json(&shown)).into_response())
}

/// `?force=1` confirms. `backup=0` takes no last backup, and with `id=ID` no later instance of the name is hit.
pub(super) async fn delete(
    Extension(desk): Extension<Arc<Desk>>,
    Path(name): Path<String>,
    RawQuery(query): RawQuery,
) -> Answer {
    if name == DEFAULT_NAME {
        return Err(Problem::bad("the instance `default` cannot be deleted: FLUSHALL empties it"));
    }
    let query = query.as_deref();
    let desk = Arc::new(
        Desk::of_instance(Arc::clone(&desk.shared), desk.caller.clone(), name.clone()).await?,
    );
    let status = desk.sentinels.status().await?;
    let Summary { id, keys, .. } = Summary::of(&status).ok_or_else(Problem::no_topology)?;
    if parameter(query, "id").is_some_and(|meant| meant != id) {
        return Err(Problem::not_found(format!(
            "the instance {name} is another one by now, with the id {id}"
        )));
    }
    let view = status.topology.unwrap_or_default();
    let uuid = view.uuid_of(view.own_instance()).ok_or_else(Problem::no_topology)?.to_vec();
    let backs_up = number(query, "backup")? != Some(0)
        && status.backups.is_some()
        && !view.spec.as_ref().is_some_and(instances::is_incomplete);
    let without_backup = |Problem(code, reason)| {
        let text = format!(
            "nothing is deleted, as there is no last backup: {reason}. Try again, or delete it without one (backup=0)"
        );
        Problem(code, text)
    };
    if backs_up && keys.is_none() {
        return Err(without_backup(Problem(
            StatusCode::CONFLICT,
            "a shard has no primary".to_owned(),
        )));
    }
    if !is_forced(query)? {
        let keys = keys.map_or_else(|| "its".to_owned(), |keys| format!("its {keys}"));
        let backup = if backs_up { "after a last backup" } else { "with no last backup" };
        let text = format!(
            "{name} would be deleted with {keys} keys, {backup}, and its clients disconnected"
        );
        return Err(Problem(StatusCode::PRECONDITION_REQUIRED, text));
    }
    let backup =
        if backs_up { Some(last_backup::take(&desk).await.map_err(without_backup)?) } else { None };
    desk.sentinels.delete_instance(uuid.into()).await?;
    let restore = backup.as_ref().map(|_| format!("holdfast create {name} --from {id}"));
    Ok(json(
        &object!({ "name": name, "id": id, "deleted": true, "backup": backup, "restore": restore }),
    ))
}
