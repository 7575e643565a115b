//! The admin port: metrics, `/live`, `/ready`, and what other proxies and sentinels ask.

use crate::control::Workers;
use crate::metrics;
use crate::siblings::{self, COMMAND, COMMAND_BYTES_MAX, VERSION};
use crate::worker::NEWS_WITHIN;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path, Request};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::IntoResponse as _;
use axum::routing::post;
use bytes::BytesMut;
use holdfast_platform::config_file::same_secret;
use holdfast_platform::http;
use holdfast_platform::mtls::{Caller, Mtls, Role};
use holdfast_platform::tls::TlsSettings;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::resp::encode;
use holdfast_proto::sentinel_client::INSTANCE_HEADER;
use holdfast_proto::{instance, internal, v1};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;

/// What the pages are made of.
#[derive(Clone)]
pub(crate) struct Admin {
    pub(crate) workers: Workers,
    pub(crate) certificate: Option<TlsSettings>,
    pub(crate) mtls: Mtls,
    /// Of other proxies that pass on commands.
    pub(crate) token: String,
    /// Workers serve clients.
    pub(crate) ready: Arc<AtomicBool>,
    pub(crate) topology: watch::Receiver<Arc<v1::Topology>>,
}

impl Admin {
    pub(crate) fn pages(self) -> Router {
        let (workers, ready) = (self.workers.clone(), Arc::clone(&self.ready));
        let (certificate, mtls) = (self.certificate.clone(), self.mtls.clone());
        let metrics = move || metrics::page(workers.clone(), certificate.clone(), mtls.clone());
        http::pages(metrics, move || (!ready.load(Ordering::Relaxed)).then(String::new))
            .merge(self.for_siblings())
    }

    /// Questions of other proxies (`siblings`).
    fn for_siblings(self) -> Router {
        let Self { workers, token, topology, .. } = self;
        let authorization = format!("Bearer {token}");
        let admit = move |request: Request, next: Next| {
            let given = request.headers().get(header::AUTHORIZATION);
            let given = given.map(HeaderValue::as_bytes).unwrap_or_default();
            let caller = request.extensions().get().copied().unwrap_or(Caller::Stranger);
            let role = match request.uri().path() {
                internal::COMMANDS => Role::Sentinel,
                _ => Role::Proxy,
            };
            let admitted =
                caller.check(&[role]).is_ok() && same_secret(given, authorization.as_bytes());
            async move {
                match admitted {
                    true => next.run(request).await,
                    false => StatusCode::FORBIDDEN.into_response(),
                }
            }
        };
        let (client, known) = (workers.clone(), topology.clone());
        let commands = async move |headers: HeaderMap, body: Bytes| {
            run_commands(&client, &internal_user(known, &headers).await?, &token, &body).await
        };
        let asked = workers.clone();
        let command = async move |id: Option<Path<u32>>, body: Bytes| {
            let instance = id.map_or(InstanceId::DEFAULT, |Path(id)| InstanceId(id));
            siblings::join(&asked.carry_out(instance, &body).await)
        };
        let version = async move |body: String| {
            workers.reach(topology, body.parse().unwrap_or(0)).await;
        };
        Router::new()
            .route(COMMAND, post(command.clone()))
            .route(&format!("{COMMAND}/{{instance}}"), post(command))
            .route(VERSION, post(version))
            .route(internal::COMMANDS, post(commands))
            .layer(DefaultBodyLimit::max(COMMAND_BYTES_MAX))
            .route_layer(from_fn(admit))
    }
}

/// The login name of the cluster's own user in the instance that a request names.
async fn internal_user(
    mut topology: watch::Receiver<Arc<v1::Topology>>,
    headers: &HeaderMap,
) -> Result<String, StatusCode> {
    let name = headers.get(INSTANCE_HEADER).map(HeaderValue::to_str);
    let name = name.unwrap_or(Ok(instance::DEFAULT_NAME)).map_err(|_| StatusCode::NOT_FOUND)?;
    let heard = topology.wait_for(|topology| topology.instance_named(name).is_some());
    match tokio::time::timeout(NEWS_WITHIN, heard).await {
        Ok(Ok(_)) => Ok(instance::login(name, internal::USER)),
        _ => Err(StatusCode::NOT_FOUND),
    }
}

/// Has commands run by the cluster's own user; their replies, one after the other.
async fn run_commands(
    workers: &Workers,
    user: &str,
    token: &str,
    commands: &[u8],
) -> Result<Vec<u8>, StatusCode> {
    const PIPE_BYTES: usize = 64 * 1024;
    let (ours, theirs) = tokio::io::duplex(PIPE_BYTES);
    workers.connect(theirs);
    let (replies, mut requests) = tokio::io::split(ours);
    let mut first = BytesMut::new();
    let auth: [&[u8]; 3] = [b"AUTH", user.as_bytes(), token.as_bytes()];
    encode::command(&mut first, auth.into_iter());
    let send = async {
        requests.write_all(&first).await?;
        requests.write_all(commands).await?;
        requests.write_all(b"*1\r\n$4\r\nQUIT\r\n").await
    };
    let mut answer = Vec::new();
    let mut replies = replies.take(internal::REPLIES_BYTES_MAX as u64);
    let (_, read) = tokio::join!(send, replies.read_to_end(&mut answer));
    // Of AUTH and of QUIT; without them the proxy ends, or has too many clients.
    let inner = answer.strip_circumfix(encode::OK, encode::OK);
    match (read, inner) {
        (Ok(_), Some(inner)) => Ok(inner.to_vec()),
        _ => Err(StatusCode::SERVICE_UNAVAILABLE),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::ToShell;
    use crate::worker::ToWorker;
    use tokio::sync::mpsc;

    /// A proxy's admin port; its one worker answers commands with what it was asked.
    async fn start(token: &str) -> String {
        let (worker, mut inbox) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Some(message) = inbox.recv().await {
                if let ToWorker::Shell(_, ToShell::Ask { request, reply }) = message {
                    let _ = reply.send(request);
                }
            }
        });
        let admin = Admin {
            workers: Workers::new(vec![worker]),
            certificate: None,
            mtls: Mtls::default(),
            token: token.to_owned(),
            ready: Arc::default(),
            topology: watch::channel(Arc::default()).1,
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        tokio::spawn(http::serve_members(listener, admin.pages(), Mtls::default()));
        addr
    }

    #[tokio::test]
    async fn other_proxies_are_answered_if_they_know_the_token() {
        let addr = start("right").await;
        let proxy = v1::ProxyInfo { admin_addr: addr.clone(), ..Default::default() };
        let topology = v1::Topology { proxies: vec![proxy], ..Default::default() };
        let ask = async |token: &str, request: &Bytes| {
            let proof = siblings::Proof { token: token.to_owned(), mtls: Mtls::default() };
            let mut answers =
                siblings::ask(COMMAND, &topology, "here", &proof, request.clone()).await;
            // A refusal may be lost with the connection, since its request is not read to the end.
            answers.retain(|answer| *answer != crate::core::SILENCE);
            answers
        };
        let request = Bytes::from(vec![b'x'; 100_000]);
        assert_eq!(ask("right", &request).await, std::slice::from_ref(&request));
        assert!(ask("wrong", &request).await.is_empty());
        assert!(ask("right", &Bytes::from(vec![b'x'; COMMAND_BYTES_MAX + 1])).await.is_empty());
    }
}
