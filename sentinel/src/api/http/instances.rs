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
use holdfast_proto::v1::{CreateInstanceRequest, Moment, Topology};
use serde::Deserialize;
use serde_json::json as object;
use tonic::Code;

use super::answer::{Answer, Body, Problem, json};
use super::desk::Desk;
use super::jobs::accepted;
use super::query::{is_forced, number, parameter};
use super::secrets::secret;
use crate::reports::instances::{self, Summary};
use crate::reports::lifecycle::{self, Deleted};
use crate::{input, reports};

/// Those that the caller may use. What is free or deleted tells of the others, so a limited operator is not told.
pub(super) async fn list(Extension(desk): Extension<Arc<Desk>>) -> Answer {
    let status = desk.sentinels.for_installation().status().await?;
    let topology = status.topology.as_ref().ok_or_else(Problem::no_topology)?;
    let mut all = instances::all(&status);
    all.retain(|it| topology.instance_named(&it.name).is_some_and(|id| desk.caller.may_use(id)));
    let free = (!desk.caller.is_limited()).then(|| instances::free_bytes(topology));
    let deleted = status.deleted.iter().rev().filter(|_| !desk.caller.is_limited());
    let deleted: Vec<_> = deleted.map(Deleted::of).collect();
    Ok(json(&object!({ "instances": all, "deleted": deleted, "free_bytes": free })))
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
    #[serde(default)]
    persistence: String,
    #[serde(default)]
    port: u32,
    /// The name or id of the instance that it is filled from, as it is now or as of one of the next three.
    #[serde(default)]
    from: String,
    #[serde(default)]
    backup: String,
    at_ms: Option<u64>,
    /// An entry that a search of the log has found.
    before: Option<String>,
    /// The same again, with the same name, gives the same instance.
    nonce: Option<u64>,
}

pub(super) async fn create(
    Extension(desk): Extension<Arc<Desk>>,
    Body(asked): Body<NewInstance>,
) -> Answer {
    let NewInstance {
        name,
        plan,
        memory,
        shards,
        replicas,
        persistence,
        port,
        from,
        backup,
        at_ms,
        before,
        nonce,
    } = asked;
    let moment = match (at_ms, before) {
        (None, None) => None,
        (Some(at_ms), None) => Some(Moment { at_ms, ..Default::default() }),
        (None, Some(entry)) => Some(Moment {
            before: Some(entry.parse().map_err(Problem::bad)?),
            ..Default::default()
        }),
        (Some(_), Some(_)) => return Err(Problem::bad("give `at_ms` or `before`, not both")),
    };
    let is_filled = !from.is_empty();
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
        persistence: input::persistence(&persistence).map_err(Problem::bad)?.into(),
        port,
        from,
        backup,
        moment,
        ..Default::default()
    };
    let uuid = request.uuid.clone();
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
            let status = desk.sentinels.for_installation().status().await?;
            let failure = lifecycle::jobs(&status)
                .into_iter()
                .find(|job| job.id == lifecycle::filling_id(&uuid));
            let text = failure.map_or_else(
                || format!("the instance {name} was deleted again at once"),
                |job| job.text,
            );
            Problem(StatusCode::CONFLICT, text)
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
    let uuid = view.uuid_of(view.own_instance()).unwrap_or_default();
    let shown = object!({ "name": name, "id": to_hex(uuid), "maxmemory": view.settings().maxmemory, "uris": uris });
    Ok(match is_filled {
        true => accepted(&desk, &lifecycle::filling_id(uuid), shown),
        false => (StatusCode::CREATED, json(&shown)).into_response(),
    })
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
    let own =
        Desk::of_instance(Arc::clone(&desk.shared), desk.caller.clone(), name.clone()).await?;
    let status = own.sentinels.status().await?;
    let summary = Summary::of(&status).ok_or_else(Problem::no_topology)?;
    let Summary { id, keys, .. } = &summary;
    if parameter(query, "id").is_some_and(|meant| meant != *id) {
        return Err(Problem::not_found(format!(
            "the instance {name} is another one by now, with the id {id}"
        )));
    }
    let backs_up =
        instances::needs_last_backup(&status, &summary, number(query, "backup")? != Some(0))
            .map_err(|why| {
                Problem(
                    StatusCode::CONFLICT,
                    format!("{why}: try again, or delete it without one (backup=0)"),
                )
            })?;
    if !is_forced(query)? {
        let keys = keys.map_or_else(|| "its".to_owned(), |keys| format!("its {keys}"));
        let backup = if backs_up { "after a last backup" } else { "with no last backup" };
        let text = format!(
            "{name} would be deleted with {keys} keys, {backup}, and its clients disconnected"
        );
        return Err(Problem(StatusCode::PRECONDITION_REQUIRED, text));
    }
    let view = status.topology.unwrap_or_default();
    let uuid = view.uuid_of(view.own_instance()).ok_or_else(Problem::no_topology)?;
    desk.sentinels.delete_instance(uuid.to_vec().into(), backs_up).await?;
    let shown = object!({ "name": name, "id": id, "deleted": !backs_up });
    Ok(if backs_up { accepted(&desk, &lifecycle::deletion_id(uuid), shown) } else { json(&shown) })
}
