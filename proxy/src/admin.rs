//! The admin port: metrics (names of redis_exporter where one fits), `/live`, `/ready`, and what other proxies
//! and sentinels ask.

use crate::control::Workers;
use crate::core::{CommandStats, Stats};
use crate::siblings::{self, COMMAND, COMMAND_BYTES_MAX, VERSION};

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Request};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn};
use axum::response::IntoResponse as _;
use axum::routing::post;
use bytes::BytesMut;
use holdfast_platform::config_file::same_secret;
use holdfast_platform::http;
use holdfast_platform::metrics::Page;
use holdfast_platform::mtls::{Caller, Mtls, Role};
use holdfast_platform::tls::TlsSettings;
use holdfast_proto::resp::encode;
use holdfast_proto::{command, internal, v1};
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
        let metrics = move || metrics(workers.clone(), certificate.clone(), mtls.clone());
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
                COMMAND | VERSION => Role::Proxy,
                _ => Role::Sentinel,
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
        let (asked, client, opener) = (workers.clone(), workers.clone(), token);
        let commands = async move |body: Bytes| run_commands(&client, &opener, &body).await;
        let command = async move |body: Bytes| siblings::join(&asked.carry_out(&body).await);
        let version = async move |body: String| {
            workers.reach(topology, body.parse().unwrap_or(0)).await;
        };
        Router::new()
            .route(COMMAND, post(command))
            .route(VERSION, post(version))
            .route(internal::COMMANDS, post(commands))
            .layer(DefaultBodyLimit::max(COMMAND_BYTES_MAX))
            .route_layer(from_fn(admit))
    }
}

/// Has commands run by the cluster's own user; their replies, one after the other.
async fn run_commands(
    workers: &Workers,
    token: &str,
    commands: &[u8],
) -> Result<Vec<u8>, StatusCode> {
    const PIPE_BYTES: usize = 64 * 1024;
    let (ours, theirs) = tokio::io::duplex(PIPE_BYTES);
    workers.connect(theirs);
    let (replies, mut requests) = tokio::io::split(ours);
    let mut first = BytesMut::new();
    let auth: [&[u8]; 3] = [b"AUTH", internal::USER.as_bytes(), token.as_bytes()];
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

async fn metrics(workers: Workers, certificate: Option<TlsSettings>, mtls: Mtls) -> String {
    let stats = workers.stats().await;
    let mut page = Page::default();
    page.process();
    let mut expiry = page.certificate_expiry();
    mtls.write_expiry(&mut expiry);
    if let Some(tls) = certificate {
        expiry.of(&[("use", &"clients")], tls.expiry().as_secs());
    }
    page.gauge("redis_up", "Whether the proxy serves.").is(1);
    write_stats(&mut page, &stats);
    page.finish()
}

fn write_stats(page: &mut Page, stats: &Stats) {
    page.gauge("redis_connected_clients", "Client connections.").is(stats.clients);
    page.gauge("redis_max_clients", "Most client connections.").is(stats.clients_max);
    page.gauge("redis_blocked_clients", "Clients in a blocking command.").is(stats.clients_blocked);
    page.counter("redis_connections_received_total", "Connections accepted.")
        .is(stats.connections_received);
    page.counter("redis_rejected_connections_total", "Connections refused for maxclients.")
        .is(stats.connections_rejected);
    page.counter("redis_commands_processed_total", "Commands.").is(stats.commands);
    page.counter("redis_net_input_bytes_total", "Bytes from clients.").is(stats.net_input_bytes);
    page.counter("redis_net_output_bytes_total", "Bytes to clients.").is(stats.net_output_bytes);
    page.counter("redis_acl_access_denied_auth_total", "Failed authentications.")
        .is(stats.auth_failures);
    page.counter("holdfast_proxy_protocol_errors_total", "Protocol errors.")
        .is(stats.protocol_errors);
    page.gauge("holdfast_proxy_requests_unanswered", "Requests sent to or waiting for shards.")
        .is(stats.requests_unanswered);
    page.gauge("holdfast_proxy_requests_held", "Requests waiting for a shard without a primary.")
        .is(stats.requests_held);
    page.counter("holdfast_proxy_requests_resent_total", "Requests sent again after a failover.")
        .is(stats.requests_resent);
    page.counter("holdfast_proxy_cross_shard_transactions_total", "Transactions over shards.")
        .is(stats.cross_shard_transactions);
    page.counter("holdfast_proxy_snapshot_retries_total", "Multi-shard reads that were retried.")
        .is(stats.snapshot_retries);
    page.counter(
        "holdfast_proxy_requests_failed_total",
        "Requests that got an error because no primary came in time.",
    )
    .is(stats.requests_failed);
    write_commands(page, stats);
    // Scripts make up their errors, and a scrape fails on a series that comes twice.
    let mut by_label = std::collections::BTreeMap::<String, u64>::new();
    for (error, count) in &stats.errors {
        let label = error.chars().filter(|c| c.is_ascii_alphanumeric()).collect();
        *by_label.entry(label).or_default() += count;
    }
    let mut errors = page.counter("redis_errors_total", "Error replies.");
    for (error, count) in by_label {
        errors.of(&[("err", &error)], count);
    }
    write_latencies(page, stats);
}

fn write_latencies(page: &mut Page, stats: &Stats) {
    let help = "From a command's arrival to its reply.";
    let mut metric = page.histogram("holdfast_proxy_request_duration_seconds", help);
    let known = command::all().zip(&stats.latencies).zip(&stats.by_command);
    for ((spec, latency), numbers) in known {
        let Some(latency) = latency else { continue };
        let below = LATENCY_BUCKETS_US.map(|us| (us as f64 / 1e6, latency.count_between(0, us)));
        metric.distribution(
            &[("cmd", &spec.name)],
            &below,
            latency.len(),
            numbers.usec as f64 / 1e6,
        );
    }
}

fn write_commands(page: &mut Page, stats: &Stats) {
    let mut per_command = |name, help, value: fn(&CommandStats) -> f64| {
        let mut metric = page.counter(name, help);
        for (spec, numbers) in command::all().zip(&stats.by_command) {
            if numbers.calls + numbers.rejected > 0 {
                metric.of(&[("cmd", &spec.name)], value(numbers));
            }
        }
    };
    per_command("redis_commands_total", "Calls per command.", |of| of.calls as f64);
    per_command("redis_commands_duration_seconds_total", "Time per command.", |of| {
        of.usec as f64 / 1e6
    });
    per_command("redis_commands_failed_calls_total", "Failed calls per command.", |of| {
        of.failed as f64
    });
}

/// Upper bounds of the histogram's buckets, microseconds.
const LATENCY_BUCKETS_US: [u64; 16] = [
    100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000, 500_000,
    1_000_000, 2_000_000, 5_000_000, 10_000_000,
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::ToWorker;
    use tokio::sync::mpsc;

    /// A proxy's admin port; its one worker answers commands with what it was asked.
    async fn start(token: &str) -> String {
        let (worker, mut inbox) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Some(message) = inbox.recv().await {
                if let ToWorker::Ask { request, reply } = message {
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
