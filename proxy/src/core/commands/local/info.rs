//! INFO and SLOWLOG: commands that speak for all shards. The shards that are up are asked, and
//! their answers and the proxy's own numbers become one.

use super::cluster::cluster_node_id;
use super::connection::{help, unknown_subcommand};
use super::latency::steps_for_latencies;
use super::memory::{info_memory, memory_stats};
use super::persistence::{info_persistence, lastsave};
use super::shard_info::{ShardNumbers, info_request};
use super::{Gather, command, is_word, number, slot_stats};
use crate::core::base::Base;
use crate::core::commands::scatter::Gathered;
use crate::core::commands::{Resolved, transaction};
use crate::core::index::ClientIndex;
use crate::core::metrics::Metrics;
use crate::core::stats::CommandStats;
use crate::core::{Stats, WorkerCore, respond};
use bytes::{Bytes, BytesMut};
use holdfast_proto::command::Edition;
use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::resp::reply::{self, Value};
use holdfast_proto::resp::{RawRequest, ReplyScanner, encode};
use holdfast_proto::text;
use std::collections::BTreeMap;
use std::fmt::Write;

/// SLOWLOG GET without a count.
const SLOWLOG_GET_DEFAULT: usize = 10;

impl WorkerCore {
    /// Begins a command that needs every shard's numbers.
    pub(crate) fn gather(
        &mut self,
        index: ClientIndex,
        resolved: Resolved,
        gather: Gather,
        request: &RawRequest,
        queued: Option<u32>,
    ) {
        let answer_here = match gather {
            Gather::Slowlog => wrong_slowlog(request),
            Gather::SlotStats => {
                slot_stats::wrong(request, self.base.settings.cluster_slot_stats_enabled)
            }
            Gather::Info | Gather::MemoryStats | Gather::LastSave => None,
        };
        if let Some(answer) = answer_here {
            return answer_at_once(&mut self.base, index, queued, &answer);
        }
        let steps = match gather {
            Gather::Info if Wanted::read(request).has_latencies() => {
                steps_for_latencies(&self.base, &self.metrics)
            }
            Gather::SlotStats => 500_000,
            Gather::Info | Gather::MemoryStats | Gather::LastSave | Gather::Slowlog => 0,
        };
        // In advance: when the shards have answered, all of a pipeline is under way.
        let steps = 10_000 + 4 * self.base.clients.len() + steps;
        self.base.allowance.book_local_work(&mut self.base.clients, index, steps);
        if !self.scatters.ask_shards(&mut self.base, index, resolved, gather, request, queued) {
            let reply = self.merge_gather(index, gather, request, &[]);
            answer_at_once(&mut self.base, index, queued, &reply);
        }
    }

    /// All shards that were asked have answered.
    pub(crate) fn finish_gather(&mut self, gathered: Gathered) {
        let Gathered { client, place, gather, request, parts } = gathered;
        let reply = self.merge_gather(client, gather, &request, &parts);
        self.scatters.answer(&mut self.base, client, place, reply);
    }

    fn merge_gather(
        &mut self,
        index: ClientIndex,
        gather: Gather,
        request: &RawRequest,
        parts: &[Bytes],
    ) -> Bytes {
        let mut out = BytesMut::new();
        match gather {
            Gather::Info => {
                let resp3 = self.base.clients.get(index).is_some_and(|client| client.resp3);
                let wanted = Wanted::read(request);
                let stats = self.stats_of_proxy(wanted.has_latencies());
                let text =
                    info(&self.base, &self.metrics, &wanted, &stats, &ShardNumbers::read(parts));
                encode::verbatim(&mut out, b"txt", text.as_bytes(), resp3);
            }
            Gather::MemoryStats => {
                let resp3 = self.base.clients.get(index).is_some_and(|client| client.resp3);
                let stats = self.stats_of_proxy(false);
                memory_stats(&stats, &ShardNumbers::read(parts), resp3, &mut out);
            }
            Gather::LastSave => lastsave(&self.base, &ShardNumbers::read(parts), &mut out),
            Gather::SlotStats => {
                let resp3 = self.base.clients.get(index).is_some_and(|client| client.resp3);
                let map = self.base.upstream.map();
                let up = map.shards_up();
                if parts.iter().filter(|part| part.starts_with(b"*")).count() < up.len() {
                    // One has come back or failed meanwhile, and the parts do not tell which.
                    return respond::error_bytes(respond::SHARD_DOWN);
                }
                slot_stats::merge(
                    request,
                    parts,
                    |slot| map.shard_of(slot).is_some_and(|shard| up.contains(&shard)),
                    self.base.settings.cluster_slot_stats_enabled,
                    resp3,
                    &mut out,
                );
            }
            Gather::Slowlog => merge_slowlog(request, parts, &mut out),
        }
        out.freeze()
    }
}

fn answer_at_once(base: &mut Base, index: ClientIndex, queued: Option<u32>, answer: &[u8]) {
    match queued {
        Some(position) => transaction::answer_queued(base, index, position, answer),
        None => base.reply_with(index, |out| out.extend_from_slice(answer)),
    }
}

fn info(
    base: &Base,
    metrics: &Metrics,
    wanted: &Wanted,
    stats: &Stats,
    shards: &ShardNumbers,
) -> String {
    let mut text = String::new();
    let mut section = |name: &str, by_default: bool, body: String| {
        if wanted.has(name, by_default) {
            if !text.is_empty() {
                text.push_str("\r\n");
            }
            text.push_str("# ");
            text.push_str(&title(name));
            text.push_str("\r\n");
            text.push_str(&body);
        }
    };
    section("server", true, info_server(base, metrics));
    section("clients", true, info_clients(base, stats, shards));
    section("memory", true, info_memory(base, stats, shards));
    section("persistence", true, info_persistence(base, shards));
    section("stats", true, info_stats(stats, shards));
    section("replication", true, info_replication(base, shards));
    section("cpu", true, info_cpu(metrics));
    section("modules", true, String::new());
    section("commandstats", false, info_commandstats(stats));
    section("errorstats", true, info_errorstats(stats));
    section("latencystats", false, info_latencystats(stats, &base.settings));
    section("cluster", true, "cluster_enabled:0\r\n".to_owned());
    section("keyspace", true, shards.keyspace(base.settings.compatibility));
    section("proxy", false, info_proxy(base, stats));
    section("raft", false, info_raft(shards));
    text
}

fn info_server(base: &Base, metrics: &Metrics) -> String {
    let uptime_s = (base.now_us - metrics.started_us()) / 1_000_000;
    let port = match base.config.tls_port {
        0 => base.config.plain_port,
        port => port,
    };
    let valkey = base.settings.compatibility.valkey_version();
    lines(&[
        ("redis_version", base.settings.compatibility.redis_version().to_owned()),
        ("redis_git_sha1", "00000000".to_owned()),
        ("redis_git_dirty", "0".to_owned()),
        ("redis_build_id", "0".to_owned()),
        ("redis_mode", "standalone".to_owned()),
        ("server_name", valkey.map_or("holdfast", |_| "valkey").to_owned()),
        ("valkey_version", valkey.unwrap_or_default().to_owned()),
        ("holdfast_version", env!("CARGO_PKG_VERSION").to_owned()),
        ("os", std::env::consts::OS.to_owned()),
        ("arch_bits", usize::BITS.to_string()),
        ("multiplexing_api", "epoll".to_owned()),
        ("monotonic_clock", "POSIX clock_gettime".to_owned()),
        ("atomicvar_api", "c11-builtin".to_owned()),
        ("gcc_version", "0.0.0".to_owned()),
        ("process_id", base.config.process_id.to_string()),
        ("process_supervised", "no".to_owned()),
        ("run_id", cluster_node_id(base)),
        ("tcp_port", port.to_string()),
        ("server_time_usec", base.unix_us.to_string()),
        ("uptime_in_seconds", uptime_s.to_string()),
        ("uptime_in_days", (uptime_s / 86400).to_string()),
        ("hz", "10".to_owned()),
        ("configured_hz", "10".to_owned()),
        ("lru_clock", ((base.unix_us / 1_000_000) & 0xff_ffff).to_string()),
        ("executable", "holdfast".to_owned()),
        ("config_file", String::new()),
        ("io_threads_active", "0".to_owned()),
        ("listener0", format!("name=tcp,bind=*,port={port}")),
    ])
}

fn info_clients(base: &Base, stats: &Stats, shards: &ShardNumbers) -> String {
    let blocked = (stats.clients_blocked as u64).max(shards.sum("blocked_clients"));
    let connected = stats.clients;
    let (paused, pause_us) = match base.clients.pause {
        Some((until_us, writes_only)) if base.now_us < until_us => {
            (if writes_only { "write" } else { "all" }, until_us - base.now_us)
        }
        _ => ("none", 0),
    };
    lines(&[
        ("connected_clients", connected.to_string()),
        ("cluster_connections", "0".to_owned()),
        ("maxclients", base.clients_max().to_string()),
        ("client_recent_max_input_buffer", stats.input_bytes_max.to_string()),
        ("client_recent_max_output_buffer", stats.output_bytes_max.to_string()),
        ("blocked_clients", blocked.to_string()),
        ("tracking_clients", stats.tracking_clients.to_string()),
        ("pubsub_clients", stats.clients_subscribed.to_string()),
        ("watching_clients", stats.clients_watching.to_string()),
        ("total_watched_keys", stats.watched_keys.to_string()),
        ("clients_in_timeout_table", shards.sum("blocked_with_timeout").to_string()),
        ("total_blocking_keys", shards.sum("blocking_keys").to_string()),
        ("total_blocking_keys_on_nokey", shards.sum("blocking_keys_on_nokey").to_string()),
        ("paused_reason", if pause_us > 0 { "client_pause" } else { "none" }.to_owned()),
        ("paused_actions", paused.to_owned()),
        ("paused_timeout_milliseconds", (pause_us / 1000).to_string()),
    ])
}

/// A constant zero counts what does not exist here. What exists and is not measured is left out.
fn info_stats(stats: &Stats, shards: &ShardNumbers) -> String {
    let kibibytes = |bytes: u64| format!("{:.2}", bytes as f64 / 1024.0);
    lines(&[
        ("total_connections_received", stats.connections_received.to_string()),
        ("total_commands_processed", stats.commands.to_string()),
        ("instantaneous_ops_per_sec", stats.per_second.commands.to_string()),
        ("total_net_input_bytes", stats.net_input_bytes.to_string()),
        ("total_net_output_bytes", stats.net_output_bytes.to_string()),
        ("instantaneous_input_kbps", kibibytes(stats.per_second.input_bytes)),
        ("instantaneous_output_kbps", kibibytes(stats.per_second.output_bytes)),
        ("rejected_connections", stats.connections_rejected.to_string()),
        ("evicted_clients", stats.clients_cut.to_string()),
        ("expired_keys", shards.sum("expired_keys").to_string()),
        ("expired_subkeys", shards.sum("expired_fields").to_string()),
        ("evicted_keys", shards.sum("evicted_keys").to_string()),
        ("keyspace_hits", shards.sum("keyspace_hits").to_string()),
        ("keyspace_misses", shards.sum("keyspace_misses").to_string()),
        // Every node knows of all subscriptions.
        ("pubsub_channels", shards.most("pubsub_channels").to_string()),
        ("pubsub_patterns", shards.most("pubsub_patterns").to_string()),
        ("pubsubshard_channels", shards.most("pubsubshard_channels").to_string()),
        ("latest_fork_usec", "0".to_owned()),
        ("total_forks", "0".to_owned()),
        ("migrate_cached_sockets", "0".to_owned()),
        ("slave_expires_tracked_keys", "0".to_owned()),
        ("tracking_total_keys", stats.tracking_keys.to_string()),
        ("tracking_total_items", stats.tracking_items.to_string()),
        ("tracking_total_prefixes", stats.tracking_prefixes.to_string()),
        ("unexpected_error_replies", "0".to_owned()),
        ("io_threaded_reads_processed", "0".to_owned()),
        ("io_threaded_writes_processed", "0".to_owned()),
        ("client_output_buffer_limit_disconnections", stats.slow_clients_cut.to_string()),
        ("acl_access_denied_auth", stats.auth_failures.to_string()),
        ("acl_access_denied_cmd", stats.denied_commands.to_string()),
        ("acl_access_denied_key", stats.denied_keys.to_string()),
        ("acl_access_denied_channel", stats.denied_channels.to_string()),
        ("cross_shard_transactions", stats.cross_shard_transactions.to_string()),
        ("total_error_replies", stats.errors.values().sum::<u64>().to_string()),
        ("total_reads_processed", shards.sum("commands_read").to_string()),
        ("total_writes_processed", shards.sum("commands_written").to_string()),
    ])
}

/// How many copies the least copied shard has. None is named by address: a client that went
/// looking for a replica would find none that may answer it.
fn info_replication(base: &Base, shards: &ShardNumbers) -> String {
    let id = cluster_node_id(base);
    lines(&[
        ("role", "master".to_owned()),
        ("connected_slaves", shards.least("replicas_online").to_string()),
        ("master_failover_state", "no-failover".to_owned()),
        ("master_replid", id),
        ("master_replid2", "0".repeat(40)),
        ("master_repl_offset", shards.sum("applied_index").to_string()),
        ("second_repl_offset", "-1".to_owned()),
        ("repl_backlog_active", "0".to_owned()),
        ("repl_backlog_first_byte_offset", "0".to_owned()),
        ("repl_backlog_histlen", "0".to_owned()),
    ])
}

/// Of this proxy's process.
fn info_cpu(metrics: &Metrics) -> String {
    let seconds = |us: u64| format!("{}.{:06}", us / 1_000_000, us % 1_000_000);
    lines(&[
        ("used_cpu_sys", seconds(metrics.usage().cpu_sys_us)),
        ("used_cpu_user", seconds(metrics.usage().cpu_user_us)),
        ("used_cpu_sys_children", seconds(0)),
        ("used_cpu_user_children", seconds(0)),
    ])
}

/// What only a Holdfast proxy can tell.
fn info_proxy(base: &Base, stats: &Stats) -> String {
    let worker = base.upstream.worker().number().0;
    lines(&[
        ("worker", worker.to_string()),
        ("requests_unanswered", stats.requests_unanswered.to_string()),
        ("requests_held", stats.requests_held.to_string()),
        ("requests_resent", stats.requests_resent.to_string()),
        ("requests_failed", stats.requests_failed.to_string()),
        ("topology_version", base.upstream.map().version.to_string()),
    ])
}

fn info_raft(shards: &ShardNumbers) -> String {
    let mut text = String::new();
    for shard in &shards.shards {
        let field = |name: &str| shard.fields.get(name).map_or("", String::as_str);
        let _ = write!(
            text,
            "shard{}:node={},term={},applied_index={},keys={},used_memory={},replicas_online={}\r\n",
            field("shard"),
            field("node"),
            field("term"),
            field("applied_index"),
            field("keys"),
            field("used_memory"),
            field("replicas_online"),
        );
        for (name, value) in shard.replicas() {
            let _ = write!(text, "shard{}_{name}:{value}\r\n", field("shard"));
        }
    }
    text
}

impl Gather {
    /// The command that each shard is sent.
    pub(in crate::core::commands) fn question(self, request: &RawRequest) -> Bytes {
        match self {
            Self::Info | Self::MemoryStats | Self::LastSave => info_request(&[]),
            Self::SlotStats => Bytes::from_static(b"*2\r\n$7\r\nCLUSTER\r\n$10\r\nSLOT-STATS\r\n"),
            Self::Slowlog => request.raw.clone(),
        }
    }
}

fn info_commandstats(stats: &Stats) -> String {
    let mut text = String::new();
    // Writing to a String cannot fail.
    let mut line = |name: &str, stats: &CommandStats| {
        let per_call = stats.usec as f64 / stats.calls.max(1) as f64;
        let _ = write!(
            text,
            "cmdstat_{name}:calls={},usec={},usec_per_call={per_call:.2},rejected_calls={},failed_calls={}\r\n",
            stats.calls, stats.usec, stats.rejected, stats.failed
        );
    };
    for (index, numbers) in stats.by_command.iter().enumerate() {
        let Some(name) = command::name_of(index as u16) else { continue };
        let own = |sub: &str| sub.strip_prefix(name).is_some_and(|rest| rest.starts_with('|'));
        let has_subcommands = stats.subcommands.keys().any(|sub| own(sub));
        if numbers.calls + numbers.rejected > 0 && !has_subcommands {
            line(name, numbers);
        }
    }
    for (name, numbers) in &stats.subcommands {
        line(name, numbers);
    }
    text
}

fn info_errorstats(stats: &Stats) -> String {
    stats.errors.iter().fold(String::new(), |mut text, (word, count)| {
        let _ = write!(text, "errorstat_{word}:count={count}\r\n");
        text
    })
}

/// Percentiles by command, as `latency-tracking-info-percentiles` names them.
fn info_latencystats(stats: &Stats, settings: &ClusterSettings) -> String {
    let mut text = String::new();
    if !settings.latency_tracking {
        return text;
    }
    for (index, latency) in stats.latencies.iter().enumerate() {
        let (Some(name), Some(latency)) = (command::name_of(index as u16), latency) else {
            continue;
        };
        let _ = write!(text, "latency_percentiles_usec_{name}:");
        for (at, percentile) in settings.latency_tracking_info_percentiles.iter().enumerate() {
            let value = latency.value_at_quantile(percentile / 100.0);
            let comma = if at > 0 { "," } else { "" };
            let _ = write!(text, "{comma}p{percentile}={value}.000");
        }
        text.push_str("\r\n");
    }
    text
}

pub(super) fn lines(fields: &[(&str, String)]) -> String {
    fields.iter().fold(String::new(), |mut text, (name, value)| {
        let _ = write!(text, "{name}:{value}\r\n");
        text
    })
}

fn title(section: &str) -> String {
    match section {
        "cpu" => "CPU".to_owned(),
        other => {
            let (first, rest) = other.split_at(1);
            first.to_ascii_uppercase() + rest
        }
    }
}

/// As Redis shows byte counts to people: `1.50M`.
pub(super) fn human(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["K", "M", "G", "T", "P"];
    if bytes < 1024 {
        return format!("{bytes}B");
    }
    let mut value = bytes as f64 / 1024.0;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    format!("{value:.2}{}", UNITS[unit])
}

/// Which sections INFO was asked for.
struct Wanted {
    names: Vec<String>,
    default: bool,
    everything: bool,
}

impl Wanted {
    fn read(request: &RawRequest) -> Self {
        let names: Vec<String> = request
            .iter()
            .skip(1)
            .map(|name| String::from_utf8_lossy(name).to_ascii_lowercase())
            .collect();
        let has = |name: &str| names.iter().any(|other| other == name);
        Self {
            default: names.is_empty() || has("default"),
            everything: has("all") || has("everything"),
            names,
        }
    }

    fn has_latencies(&self) -> bool {
        self.has("latencystats", false)
    }

    fn has(&self, name: &str, by_default: bool) -> bool {
        self.everything
            || (self.default && by_default)
            || self.names.iter().any(|other| other == name)
    }
}

impl ShardNumbers {
    /// `db0:keys=…` lines, added up over the shards.
    fn keyspace(&self, edition: Edition) -> String {
        let mut databases: BTreeMap<u32, [u64; 3]> = BTreeMap::new();
        for (name, value) in self.shards.iter().flat_map(|shard| &shard.fields) {
            let Some(db) = name.strip_prefix("db").and_then(|db| db.parse().ok()) else { continue };
            let sums = databases.entry(db).or_default();
            for pair in value.split(',') {
                match pair.split_once('=') {
                    Some(("keys", count)) => sums[0] += count.parse().unwrap_or(0),
                    Some(("expires", count)) => sums[1] += count.parse().unwrap_or(0),
                    Some(("subexpiry", count)) => sums[2] += count.parse().unwrap_or(0),
                    _ => {}
                }
            }
        }
        databases.iter().filter(|(_, sums)| sums[0] > 0).fold(
            String::new(),
            |mut text, (db, [keys, expires, dated])| {
                let _ = write!(text, "db{db}:keys={keys},expires={expires},avg_ttl=0");
                let _ = match edition {
                    Edition::Redis72 => write!(text, "\r\n"),
                    Edition::Redis74 | Edition::Redis8 => write!(text, ",subexpiry={dated}\r\n"),
                    Edition::Valkey => write!(text, ",keys_with_volatile_items={dated}\r\n"),
                };
                text
            },
        )
    }
}

/// The answer to a SLOWLOG that no shard needs to be asked for.
fn wrong_slowlog(request: &RawRequest) -> Option<BytesMut> {
    let mut out = BytesMut::new();
    if request.len() == 2 && is_word(request.arg(1), "help") {
        help(&mut out, SLOWLOG_HELP);
    } else if !["get", "len", "reset"].iter().any(|word| is_word(request.arg(1), word)) {
        unknown_subcommand("slowlog", request, &mut out);
    } else if request.len() > if is_word(request.arg(1), "get") { 3 } else { 2 } {
        let sub = text::quoted(request.arg(1));
        let text = "ERR unknown subcommand or wrong number of arguments for";
        encode::error(&mut out, &format!("{text} '{sub}'. Try SLOWLOG HELP."));
    } else if request.len() == 3 && request.arg(2).len() > "-9223372036854775808".len() {
        // It would be copied for each shard.
        encode::error(&mut out, "ERR count should be greater than or equal to -1");
    } else {
        return None;
    }
    Some(out)
}

/// One slow log of all shards: entries by time, newest first.
fn merge_slowlog(request: &RawRequest, parts: &[Bytes], out: &mut BytesMut) {
    if is_word(request.arg(1), "reset") {
        return encode::ok(out);
    }
    if is_word(request.arg(1), "len") {
        let sum = parts.iter().filter_map(|part| match reply::parse(part) {
            Ok(Value::Integer(length)) => Some(length),
            _ => None,
        });
        return encode::integer(out, sum.sum());
    }
    if let Some(error) = parts.iter().find(|part| part.first() == Some(&b'-')) {
        return out.extend_from_slice(error);
    }
    let limit = match request.len() {
        3 => number::<i64>(request.arg(2)).map_or(0, |n| usize::try_from(n).unwrap_or(usize::MAX)),
        _ => SLOWLOG_GET_DEFAULT,
    };
    let mut entries: Vec<(i64, i64, Bytes)> = parts.iter().flat_map(slowlog_entries).collect();
    entries.sort_by_key(|(time_s, id, _)| std::cmp::Reverse((*time_s, *id)));
    entries.truncate(limit);
    encode::array(out, entries.len());
    for (_, _, raw) in entries {
        out.extend_from_slice(&raw);
    }
}

/// The entries of one shard: time, id and the raw element.
fn slowlog_entries(part: &Bytes) -> Vec<(i64, i64, Bytes)> {
    let mut entries = Vec::new();
    let Some(line_end) = memchr::memchr(b'\n', part) else { return entries };
    let mut at = line_end + 1;
    while let Ok(Some(len)) = ReplyScanner::default().scan(&part[at..]) {
        let raw = part.slice(at..at + len);
        if let Ok(Value::Array(fields)) = reply::parse(&raw)
            && let [Value::Integer(id), Value::Integer(time_s), ..] = fields[..]
        {
            entries.push((time_s, id, raw));
        }
        at += len;
        if at >= part.len() {
            break;
        }
    }
    entries
}

const SLOWLOG_HELP: &[&str] = &[
    "SLOWLOG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "GET [<count>]",
    "    Return top <count> entries from the slowlog (default: 10, -1 mean all).",
    "    Entries are made of:",
    "    id, timestamp, time in microseconds, arguments array, client IP and port,",
    "    client name",
    "LEN",
    "    Return the length of the slowlog.",
    "RESET",
    "    Reset the slowlog.",
    "HELP",
    "    Prints this help.",
];
