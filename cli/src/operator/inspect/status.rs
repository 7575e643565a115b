//! `holdfast status`.

use crate::cluster::ClusterArgs;
use crate::cluster::scope::backups_id;
use crate::output::say;
use anyhow::{Context, bail};
use comfy_table::Table;
use holdfast_platform::config_file::to_hex;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::v1::{NodeDuty, NodeInfo, NodeStatus, StatusReply, Topology};
use holdfast_sentinel::reports::condition::{self, Condition, Report};
use holdfast_sentinel::reports::instances::{self, Summary};
use holdfast_sentinel::reports::{
    self, health_text, names, replica_status, role_text, sentinel_state, slots_text,
};
use holdfast_sentinel::schedule::plans::memory_text;
use indicatif::HumanBytes;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

#[derive(clap::Args, Debug)]
pub(crate) struct StatusArgs {
    /// Wait up to this many seconds until every shard has a primary that serves; exit code 1 if
    /// that does not happen, 0 if it does.
    #[arg(long, value_name = "SECONDS")]
    wait: Option<u64>,
}

/// Between two looks at the cluster.
const WAIT_PAUSE: Duration = Duration::from_millis(100);

pub(crate) async fn run(args: &StatusArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let access = cluster.widest_access()?;
    if let Some(seconds) = args.wait {
        let deadline = Instant::now() + Duration::from_secs(seconds);
        while !access.shards_serve().await {
            if Instant::now() >= deadline {
                // If no sentinel answers, that is the thing to say.
                access.status().await?;
                bail!("not every shard has a primary after {seconds} s");
            }
            tokio::time::sleep(WAIT_PAUSE).await;
        }
    }
    let status = access.status().await?;
    let topology = status.topology.as_ref().context("the sentinel sent no topology")?;
    let report = condition::examine(&status, topology, access.uris());
    if cluster.json {
        say!("{}", reports::status(&status, topology, &report));
    } else {
        print_tables(&status, topology, &report);
    }
    // Who waited has what he waited for.
    if args.wait.is_none() && report.condition != Condition::Healthy {
        std::process::exit(report.condition.exit_code());
    }
    Ok(())
}

fn print_tables(status: &StatusReply, topology: &Topology, report: &Report) {
    match report.condition {
        Condition::Healthy => {
            say!("healthy: all {} shards serve, no replica is missing", topology.shards.len())
        }
        condition => say!("{}:", condition.word()),
    }
    for finding in &report.findings {
        say!("  {finding}");
    }
    if let Some(progress) = reports::resharding::Progress::of(status) {
        say!("resharding {progress}");
    }
    if let Some(summary) = status.traffic.as_ref().and_then(reports::traffic::summary) {
        say!("{summary}");
    }
    say!("\n{}\n", nodes_table(status, topology));
    if topology.own_instance() == InstanceId::DEFAULT && !topology.instances.is_empty() {
        say!("{}\n", instances_table(&instances::all(status)));
    }
    say!("{}\n", shards_table(status, topology));
    say!("{}\n", proxies_table(status, topology));
    say!("{}\n", sentinels_table(status, topology));
    if let Some(backups) = &status.backups {
        let [backup, drill] =
            [backups.last_ms, backups.verified_ms].map(|ms| age_text(ms, now_ms()));
        say!("last backup: {backup}; last drill: {drill}\n");
    }
    if !topology.cluster_id.is_empty() {
        say!("internal TLS: {}\n", reports::certificates::summary(&status.certificates));
        say!("cluster {}, version {}", to_hex(&topology.cluster_id), topology.version);
    }
    if topology.own_instance() != InstanceId::DEFAULT {
        say!("instance {}, backups under {}", topology.own_name(), backups_id(topology));
    }
}

pub(crate) fn instances_table(all: &[Summary]) -> Table {
    let mut table = crate::output::table([
        "instance", "health", "plan", "shards", "replicas", "used", "reserved", "keys",
    ]);
    for instance in all {
        table.add_row([
            instance.name.clone(),
            instance.health.to_owned(),
            instance.plan.unwrap_or("custom").to_owned(),
            instance.shards.to_string(),
            instance.replicas.to_string(),
            instance.used_memory.map_or_default(|bytes| HumanBytes(bytes).to_string()),
            memory_text(instance.maxmemory),
            instance.keys.map_or_default(|keys| keys.to_string()),
        ]);
    }
    table
}

fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    now.as_millis() as u64
}

fn age_text(then_ms: u64, now_ms: u64) -> String {
    let minutes = now_ms.saturating_sub(then_ms) / 60_000;
    match minutes {
        _ if then_ms == 0 => "none yet".to_owned(),
        0..120 => format!("{minutes} minutes ago"),
        120..2880 => format!("{} hours ago", minutes / 60),
        _ => format!("{} days ago", minutes / 1440),
    }
}

fn proxies_table(status: &StatusReply, topology: &Topology) -> Table {
    let mut proxies = crate::output::table(["proxy", "seen"]);
    for proxy in condition::present_proxies(topology) {
        let seen = status.proxies.iter().find(|seen| seen.proxy == proxy.id);
        let seen = seen.map(|seen| format!("{} ms ago", seen.last_seen_ms_ago));
        proxies.add_row([proxy.client_addr.clone(), seen.unwrap_or_default()]);
    }
    proxies
}

fn sentinels_table(status: &StatusReply, topology: &Topology) -> Table {
    let mut sentinels = crate::output::table(["sentinel", "state"]);
    for sentinel in &status.sentinels {
        let state = sentinel_state(sentinel, status.sentinel_leader);
        sentinels.add_row([names::sentinel(topology, sentinel.sentinel), state.to_owned()]);
    }
    sentinels
}

fn nodes_table(status: &StatusReply, topology: &Topology) -> Table {
    let mut nodes =
        crate::output::table(["node", "id", "zone", "health", "replicas", "seen", "memory"]);
    for node in topology.nodes.iter().filter(|node| !node.link_addr.is_empty()) {
        let seen = node_status(status, node.id);
        let replicas = seen.map_or(&[][..], |seen| &seen.replicas);
        let memory: u64 = replicas.iter().map(|replica| replica.used_memory).sum();
        nodes.add_row([
            names::name(topology, node.id),
            node.id.to_string(),
            node.zone.clone(),
            seen.map_or("unknown", |seen| health_text(seen.health())).to_owned(),
            copies_text(topology, node),
            seen.map_or_else(
                || "never".to_owned(),
                |seen| format!("{} ms ago", seen.last_seen_ms_ago),
            ),
            format!("{:.1} MiB", memory as f64 / 1_048_576.0),
        ]);
    }
    nodes
}

/// How many copies a node has, and what else is to be known of it.
fn copies_text(topology: &Topology, node: &NodeInfo) -> String {
    let replicas = topology.shards.iter().flat_map(|shard| &shard.replicas);
    let copies = match replicas.filter(|replica| replica.node == node.id).count() {
        0 => "spare".to_owned(),
        copies => copies.to_string(),
    };
    match node.duty() {
        NodeDuty::Serves => copies,
        duty => format!("{copies}, {}", condition::duty_text(duty)),
    }
}

fn shards_table(status: &StatusReply, topology: &Topology) -> Table {
    let mut shards = crate::output::table(["shard", "slots", "node", "role", "missing", "keys"]);
    for shard in &topology.shards {
        let last = shard.replicas.iter().filter_map(|r| replica_status(status, r.node, shard.id));
        let newest = last.map(|state| state.last_index).max().unwrap_or_default();
        for (at, replica) in shard.replicas.iter().enumerate() {
            let state = replica_status(status, replica.node, shard.id);
            let first = |text: String| if at == 0 { text } else { String::new() };
            shards.add_row([
                first(match topology.instance(shard.instance()) {
                    Some(instance) => format!("{} ({})", shard.id, instance.name),
                    None => shard.id.to_string(),
                }),
                first(slots_text(shard)),
                names::name(topology, replica.node),
                role_text(shard, replica, state),
                state.map_or_default(|s| {
                    format!("{} entries", newest.saturating_sub(s.applied_index))
                }),
                state.map_or_default(|s| s.keys.to_string()),
            ]);
        }
    }
    shards
}

fn node_status(status: &StatusReply, node: u64) -> Option<&NodeStatus> {
    status.nodes.iter().find(|status| status.node == node)
}
