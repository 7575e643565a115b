//! The proxy's page for Prometheus, with the names of redis_exporter where one fits.

use crate::control::Workers;
use crate::core::{CommandStats, Stats, cumulative_counts};
use holdfast_platform::metrics::{MetricType, Page};
use holdfast_platform::mtls::Mtls;
use holdfast_platform::tls::TlsSettings;
use holdfast_proto::command;
use std::collections::BTreeMap;
use std::fmt::Display;
use tokio::sync::Mutex;

/// The page grows with the instances and the commands that they have used, and anybody may ask for it. So one is made at a time,
/// and not on the control thread, which has to pass topologies and clients' changes on.
pub(crate) async fn page(workers: Workers, certificate: Option<TlsSettings>, mtls: Mtls) -> String {
    static TURN: Mutex<()> = Mutex::const_new(());
    let turn = TURN.lock().await;
    let parts = workers.stats().await;
    let render = move || {
        let _turn = turn;
        let mut stats = AllStats::from([(None, Stats::default())]);
        for (instance, part) in parts {
            stats.entry(instance).or_default().merge(&part);
        }
        render(&stats, certificate, &mtls)
    };
    tokio::task::spawn_blocking(render).await.unwrap_or_default()
}

fn render(stats: &AllStats, certificate: Option<TlsSettings>, mtls: &Mtls) -> String {
    let mut page = Page::default();
    page.process();
    let mut expiry = page.certificate_expiry();
    mtls.write_expiry(&mut expiry);
    if let Some(tls) = certificate {
        expiry.of(&[("use", &"clients")], tls.expiry().as_secs());
    }
    page.gauge("redis_up", "Whether the proxy serves.").is(1);
    write_stats(&mut page, stats);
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
            let below = cumulative_counts(latency, LATENCY_BUCKETS_US);
            let below: Vec<_> = below.map(|(us, count)| (us as f64 / 1e6, count)).collect();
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
