//! Backups as they are in the store. Sentinels have neither the store nor its keys: a node does the work.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::{Path, RawQuery};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse as _;
use holdfast_platform::clock;
use holdfast_platform::mtls::{Role, grpc};
use holdfast_proto::sentinel_client::{INSTANCE_HEADER, MESSAGE_LEN_BYTES_MAX};
use holdfast_proto::v1;
use holdfast_proto::v1::backup_store_client::BackupStoreClient;
use serde::Deserialize;
use serde_json::json as object;
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};

use super::answer::{Answer, Body, Problem, json};
use super::desk::Desk;
use super::query::is_forced;
use crate::reports;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A call may take as long as it needs while its node answers a ping this often, and as quickly.
const PING: Duration = Duration::from_secs(10);
/// After that the list is what the sentinels remember, marked as unverified. A page waits for it.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn list(Extension(desk): Extension<Arc<Desk>>) -> Answer {
    // In this order: a backup that ends in between would seem deleted.
    let recorded = desk.sentinels.backups().await?;
    let known = recorded.backups.iter().map(|backup| backup.id.clone()).collect();
    let request = v1::ListBackupsRequest { secret: desk.shared.secret.clone(), known };
    let listing = ask(&desk, request, |mut node, it| async move { node.list_backups(it).await });
    let stored = match timeout(LIST_TIMEOUT, listing).await {
        Ok(stored) => stored.map_err(|Problem(_, reason)| reason),
        Err(_) => Err("the store does not answer in time".to_owned()),
    };
    Ok(json(&reports::backups(&recorded, stored.as_ref().map_err(String::as_str))))
}

pub(super) async fn schedule(Extension(desk): Extension<Arc<Desk>>) -> Answer {
    let status = desk.sentinels.status().await?;
    let settings = status.topology.unwrap_or_default().settings();
    Ok(json(&reports::schedule(&settings, status.backups.as_ref())))
}

pub(super) async fn delete(
    Extension(desk): Extension<Arc<Desk>>,
    Path(id): Path<String>,
    RawQuery(query): RawQuery,
) -> Answer {
    if desk.sentinels.backups().await?.backups.iter().any(|it| it.id == id && it.ended_ms == 0) {
        return Err(Problem(StatusCode::CONFLICT, format!("backup {id} is still being made")));
    }
    let (secret, force) = (desk.shared.secret.clone(), is_forced(query.as_deref())?);
    let request = v1::DeleteBackupRequest { secret, backup: id.clone(), force };
    let done =
        ask(&desk, request, |mut node, it| async move { node.delete_backup(it).await }).await?;
    note(&desk, "backup-deleted", format!("backup {id} was deleted by {}", desk.caller.name));
    Ok(json(&object!({ "id": id, "deleted": true, "freed_bytes": done.freed_bytes })))
}

/// One plain RDB file, passed on as it is made. A failure on the way breaks the connection, so no part passes for the whole.
pub(super) async fn download(
    Extension(desk): Extension<Arc<Desk>>,
    Path(id): Path<String>,
) -> Answer {
    let request =
        v1::DownloadBackupRequest { secret: desk.shared.secret.clone(), backup: id.clone() };
    let mut chunks =
        ask(&desk, request, |mut node, it| async move { node.download_backup(it).await }).await?;
    // A wrong key shows here, while the answer can still say so.
    let first = chunks.message().await.map_err(|status| problem(&status))?.unwrap_or_default();
    note(&desk, "backup-downloaded", format!("backup {id} is downloaded by {}", desk.caller.name));
    let chunks = tokio_stream::once(Ok(first)).chain(chunks).map(|chunk| chunk.map(|it| it.data));
    let name = reports::percent_encode(&id);
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}.rdb\"")),
        (header::CACHE_CONTROL, "no-store".to_owned()),
    ];
    Ok((headers, axum::body::Body::from_stream(chunks)).into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Search {
    commands: Vec<String>,
    /// A glob pattern.
    #[serde(default)]
    key: Option<String>,
    /// How far back. Left out: all of the archive.
    #[serde(default)]
    hours: Option<u64>,
}

/// The last matches in the archived log, oldest first.
pub(super) async fn search(
    Extension(desk): Extension<Arc<Desk>>,
    Body(asked): Body<Search>,
) -> Answer {
    let archived_until_ms = desk.sentinels.status().await?.backups.map_or(0, |it| it.log_until_ms);
    let back_ms = asked.hours.map_or(u64::MAX, |hours| hours.saturating_mul(3_600_000));
    let request = v1::SearchLogRequest {
        secret: desk.shared.secret.clone(),
        commands: asked.commands.iter().map(|name| name.trim().to_ascii_lowercase()).collect(),
        key: asked.key,
        from_ms: clock::wall_ms().saturating_sub(back_ms),
    };
    let reply =
        ask(&desk, request, |mut node, it| async move { node.search_log(it).await }).await?;
    let found = reply.found.iter().map(|it| {
        object!({
            "entry": it.entry,
            "time_ms": it.time_ms,
            "database": it.database,
            "command": it.command,
            "user": it.user,
        })
    });
    let found: Vec<_> = found.collect();
    Ok(json(&object!({ "found": found, "archived_until_ms": archived_until_ms })))
}

/// The answer of the first node with a store that can be reached, is not busy, and is of a build with this service.
async fn ask<Q: Clone, A, F: Future<Output = Result<Response<A>, Status>>>(
    desk: &Desk,
    request: Q,
    send: impl Fn(BackupStoreClient<Channel>, Request<Q>) -> F,
) -> Result<A, Problem> {
    let (name, topology) = (desk.confirmed_name().await?, desk.shared.installation());
    let mut last = "no node with a backup store is up".to_owned();
    let is_fit = |node: &&v1::NodeInfo| node.stores_backups && node.health() == v1::NodeHealth::Up;
    for node in topology.nodes.iter().filter(is_fit) {
        let Ok(endpoint) = Endpoint::from_shared(format!("http://{}", node.control_addr)) else {
            continue;
        };
        let endpoint = endpoint
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(PING)
            .keep_alive_timeout(PING);
        let client =
            BackupStoreClient::new(grpc::connector(&desk.shared.mtls, Role::Node)(endpoint));
        let client = client.max_decoding_message_size(MESSAGE_LEN_BYTES_MAX);
        let mut request = Request::new(request.clone());
        request
            .metadata_mut()
            .insert(INSTANCE_HEADER, name.parse().expect("an instance's name is ASCII"));
        let reason = match send(client, request).await {
            Ok(answer) => return Ok(answer.into_inner()),
            Err(status) if matches!(status.code(), Code::NotFound | Code::Aborted) => {
                return Err(problem(&status));
            }
            Err(status) if status.code() == Code::Unimplemented => "it is not upgraded yet".into(),
            Err(status) => status.message().to_owned(),
        };
        last = format!("{}: {reason}", reports::names::name(&topology, node.id));
    }
    Err(Problem::unavailable(last))
}

fn problem(status: &Status) -> Problem {
    let code = match status.code() {
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Aborted => StatusCode::PRECONDITION_REQUIRED,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    Problem(code, status.message().to_owned())
}

/// Adds an event. The answer does not wait for the sentinels' leader.
fn note(desk: &Arc<Desk>, kind: &'static str, text: String) {
    let desk = Arc::clone(desk);
    tokio::spawn(async move {
        if let Err(error) = desk.sentinels.report_event(0, 0, kind, text).await {
            tracing::info!(%error, kind, "event not recorded");
        }
    });
}
