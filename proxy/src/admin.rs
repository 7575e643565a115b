//! The admin port: metrics (names of redis_exporter where one fits), `/live`, `/ready`, and what other proxies
//! and sentinels ask.

use crate::control::Workers;
use crate::core::{CommandStats, Stats};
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
use holdfast_platform::metrics::{MetricType, Page};
use holdfast_platform::mtls::{Caller, Mtls, Role};
use holdfast_platform::tls::TlsSettings;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::resp::encode;
use holdfast_proto::sentinel_client::INSTANCE_HEADER;
use holdfast_proto::{command, instance, internal, v1};
use std::collections::BTreeMap;
use std::fmt::Display;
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

/// By the instance's name; `None` is `default`.
type AllStats = BTreeMap<Option<String>, Stats>;
type Label<'a> = (&'a str, &'a dyn Display);

/// Samples of `default` have no label `cache`.
fn labels<'a>(instance: &'a Option<String>, other: Option<Label<'a>>) -> Vec<Label<'a>> {
    instance.iter().map(|name| ("cache", name as &dyn Display)).chain(other).collect()
}

fn write_stats(page: &mut Page, all: &AllStats) {
    let mut write = |name: &str, help, value: fn(&Stats) -> u64| {
        let kind = if name.ends_with("_total") { MetricType::COUNTER } else { MetricType::GAUGE };
        let mut metric = page.metric(name, kind, help);
        for (instance, stats) in all {
            metric.of(&labels(instance, None), value(stats));
        }
    };
    write("redis_connected_clients", "Client connections.", |it| it.clients as u64);
    write("redis_max_clients", "Most client connections.", |it| it.clients_max as u64);
    write("redis_blocked_clients", "Clients in a blocking command.", |it| {
        it.clients_blocked as u64
    });
    write("redis_connections_received_total", "Connections accepted.", |it| {
        it.connections_received
    });
    write("redis_rejected_connections_total", "Connections refused for maxclients.", |it| {
        it.connections_rejected
    });
    write("redis_commands_processed_total", "Commands.", |it| it.commands);
    write("redis_net_input_bytes_total", "Bytes from clients.", |it| it.net_input_bytes);
    write("redis_net_output_bytes_total", "Bytes to clients.", |it| it.net_output_bytes);
    write("redis_acl_access_denied_auth_total", "Failed authentications.", |it| it.auth_failures);
    write("holdfast_proxy_protocol_errors_total", "Protocol errors.", |it| it.protocol_errors);
    write("holdfast_proxy_requests_unanswered", "Requests sent to or waiting for shards.", |it| {
        it.requests_unanswered as u64
    });
    write(
        "holdfast_proxy_requests_held",
        "Requests waiting for a shard without a primary.",
        |it| it.requests_held as u64,
    );
    write("holdfast_proxy_requests_resent_total", "Requests sent again after a failover.", |it| {
        it.requests_resent
    });
    write("holdfast_proxy_cross_shard_transactions_total", "Transactions over shards.", |it| {
        it.cross_shard_transactions
    });
    write("holdfast_proxy_snapshot_retries_total", "Multi-shard reads that were retried.", |it| {
        it.snapshot_retries
    });
    write(
        "holdfast_proxy_requests_failed_total",
        "Requests that got an error because no primary came in time.",
        |it| it.requests_failed,
    );
    write_commands(page, all);
    write_errors(page, all);
    write_latencies(page, all);
}

fn write_errors(page: &mut Page, all: &AllStats) {
    let mut metric = page.counter("redis_errors_total", "Error replies.");
    for (instance, stats) in all {
        // Scripts make up their errors, and a scrape fails on a series that comes twice.
        let mut by_label = BTreeMap::<String, u64>::new();
        for (error, count) in &stats.errors {
            let label = error.chars().filter(|c| c.is_ascii_alphanumeric()).collect();
            *by_label.entry(label).or_default() += count;
        }
        for (error, count) in by_label {
            metric.of(&labels(instance, Some(("err", &error))), count);
        }
    }
}

fn write_latencies(page: &mut Page, all: &AllStats) {
    let help = "From a command's arrival to its reply.";
    let mut metric = page.histogram("holdfast_proxy_request_duration_seconds", help);
    for (instance, stats) in all {
        let known = command::all().zip(&stats.latencies).zip(&stats.by_command);
        for ((spec, latency), numbers) in known {
            let Some(latency) = latency else { continue };
            let below =
                LATENCY_BUCKETS_US.map(|us| (us as f64 / 1e6, latency.count_between(0, us)));
            let labels = labels(instance, Some(("cmd", &spec.name)));
            metric.distribution(&labels, &below, latency.len(), numbers.usec as f64 / 1e6);
        }
    }
}

fn write_commands(page: &mut Page, all: &AllStats) {
    let mut per_command = |name, help, value: fn(&CommandStats) -> f64| {
        let mut metric = page.counter(name, help);
        for (instance, stats) in all {
            for (spec, numbers) in command::all().zip(&stats.by_command) {
                if numbers.calls + numbers.rejected > 0 {
                    metric.of(&labels(instance, Some(("cmd", &spec.name))), value(numbers));
                }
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
