//! `holdfast doctor`: what is likely to go wrong, and what to do about it.

use crate::client::{Connection, Endpoint};
use crate::cluster::{ClusterArgs, ClusterFile};
use crate::load::fill::MARK;
use crate::output::say;
use anyhow::Context;
use holdfast_platform::mtls::Mode;
use holdfast_platform::{clock, tls};
use holdfast_proto::ids::InstanceId;
use holdfast_proto::migration::{IMPORT_FINISHED, IMPORT_MARK, is_restore_mark};
use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::v1::{AccessReply, ClusterSpec, NodeHealth, StatusReply, Topology};
use holdfast_sentinel::reports;
use holdfast_sentinel::reports::condition::{Condition, examine};
use holdfast_sentinel::schedule::overcommit::Overcommit;
use indicatif::HumanBytes;
use std::collections::BTreeSet;
use std::time::Duration;

const DAY_MS: u64 = 86_400_000;
/// Beyond it a peak no longer fits.
const MEMORY_PART: f64 = 0.9;
/// A pause that ends sooner is likely to be meant.
const PAUSE_MAX: Duration = Duration::from_secs(60);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// One finding: what is so, and what to do.
#[derive(Debug, PartialEq, Eq)]
struct Advice {
    finding: String,
    remedy: String,
}

fn advice(finding: impl Into<String>, remedy: impl Into<String>) -> Advice {
    Advice { finding: finding.into(), remedy: remedy.into() }
}

/// Exit code 0: nothing was found; 3: something was.
pub(crate) async fn run(cluster: &ClusterArgs) -> anyhow::Result<()> {
    let (file, access) = (cluster.file()?, cluster.installation()?);
    let status = access.status().await?;
    let topology = status.topology.clone().context("the sentinel sent no topology")?;
    let own = status.view(InstanceId::DEFAULT).context("the sentinel sent no topology")?;
    let spec = topology.spec.clone().unwrap_or_default();
    let report = examine(&status, &topology, access.uris());
    // Of a healthy cluster they are news, and nothing to be mended.
    let findings = report.findings.into_iter().filter(|_| report.condition != Condition::Healthy);
    let mut found: Vec<Advice> = findings
        .map(|finding| advice(finding, "see `holdfast events`, and docs/troubleshooting.md"))
        .collect();
    found.extend(examine_places(&topology));
    found.extend(examine_paths(
        &topology,
        file.internal_tls.as_ref().map_or(Mode::Off, |tls| tls.mode),
    ));
    found.extend(examine_memory(&own, &spec));
    found.extend(examine_crowding(&topology));
    found.extend(examine_min_replicas(&spec));
    found.extend(examine_libraries(&own, &topology));
    found.extend(examine_access(&access.client().access().await?, &spec, clock::wall_ms()));
    found.extend(examine_backups(access.backups().await?.backups, &file, clock::wall_ms()));
    match cluster.own_endpoints() {
        Ok(proxies) => {
            for proxy in &proxies {
                found.extend(examine_proxy(proxy).await);
            }
        }
        Err(error) => {
            found.push(advice(format!("no proxy can be tried: {error:#}"), "see the cluster file"))
        }
    }
    if report.condition != Condition::Down {
        // Why no proxy takes a connection has been said.
        found.extend(examine_service(cluster.connect_all().await.unwrap_or_default()).await);
    }
    for view in topology.instances.iter().filter_map(|instance| status.view(instance.id())) {
        found.extend(examine_instance(&view, cluster, &file).await?);
    }
    if cluster.json {
        let found = found.iter().map(|Advice { finding, remedy }| {
            serde_json::json!({ "finding": finding, "remedy": remedy })
        });
        say!("{}", serde_json::Value::from(found.collect::<Vec<_>>()));
    } else if found.is_empty() {
        say!("nothing to do: replicas, memory, clocks, certificates, backups and access are fine");
    }
    for Advice { finding, remedy } in found.iter().filter(|_| !cluster.json) {
        say!("{finding}\n    {remedy}");
    }
    if !found.is_empty() {
        std::process::exit(3);
    }
    Ok(())
}

/// The checks of one keyspace, for an instance other than `default`.
async fn examine_instance(
    view: &StatusReply,
    cluster: &ClusterArgs,
    file: &ClusterFile,
) -> anyhow::Result<Vec<Advice>> {
    let topology = view.topology.clone().unwrap_or_default();
    let (cluster, spec) =
        (cluster.about_view(&topology), topology.spec.clone().unwrap_or_default());
    if topology.instances.iter().any(|instance| !instance.is_published()) {
        return Ok(Vec::new());
    }
    let mut found = examine_memory(view, &spec);
    found.extend(examine_min_replicas(&spec));
    found.extend(examine_libraries(view, &topology));
    found.extend(examine_access(&AccessReply::default(), &spec, clock::wall_ms()));
    if file.backup.is_some() {
        found.extend(examine_backups(
            cluster.access()?.backups().await?.backups,
            file,
            clock::wall_ms(),
        ));
    }
    if examine(view, &topology, &[]).condition != Condition::Down {
        found.extend(examine_service(cluster.connect_all().await.unwrap_or_default()).await);
    }
    let (name, command) = (cluster.instance_name(), cluster.command() + " ");
    let named = |it: Advice| {
        advice(format!("instance {name}: {}", it.finding), it.remedy.replace("holdfast ", &command))
    };
    Ok(found.into_iter().map(named).collect())
}

/// Whether one failure can take too much.
fn examine_places(topology: &Topology) -> Vec<Advice> {
    let mut found = Vec::new();
    let zone = |id: u64| topology.nodes.iter().find(|node| node.id == id).map(|node| &node.zone);
    let zones: BTreeSet<&String> =
        topology.nodes.iter().map(|node| &node.zone).filter(|zone| !zone.is_empty()).collect();
    for shard in &topology.shards {
        let used: BTreeSet<_> =
            shard.replicas.iter().filter_map(|replica| zone(replica.node)).collect();
        if shard.replicas.len() > 1 && used.len() == 1 && zones.len() > 1 {
            let text = format!("all replicas of shard {} are in one zone", shard.id);
            found.push(advice(text, "add nodes in the other zones: `zone` in their files"));
        }
    }
    // Another instance has the replicas that were chosen for it.
    if topology
        .shards
        .iter()
        .any(|shard| shard.instance() == InstanceId::DEFAULT && shard.replicas.len() < 3)
    {
        let text = "with fewer than three replicas a shard is unavailable when one is lost";
        found.push(advice(text, "production clusters have three: `--replicas 3`"));
    }
    if topology.sentinels.len() < 3 {
        let text = "with fewer than three sentinels none coordinates failovers when one is lost";
        found.push(advice(text, "production clusters have three, on different machines"));
    }
    for node in topology.nodes.iter().filter(|node| node.clock_ahead_ms != 0) {
        let text = format!("the clock of {} is wrong", reports::names::name(topology, node.id));
        found.push(advice(text, "let all machines keep time by NTP"));
    }
    found
}

/// Between machines, TLS is also what notices damaged bytes.
fn examine_paths(topology: &Topology, mode: Mode) -> Option<Advice> {
    let hosts = topology.nodes.iter().filter_map(|node| node.link_addr.rsplit_once(':'));
    let hosts: BTreeSet<&str> = hosts.map(|(host, _)| host).collect();
    (mode == Mode::Off && hosts.len() > 1).then(|| {
        advice(
            "there is no TLS inside the cluster: writes can be read on the network, and damaged by it",
            "docs/security.md: Turn it on in a running cluster",
        )
    })
}

/// A shard that has lost its last writes may have lost a `FUNCTION LOAD` with them.
fn examine_libraries(status: &StatusReply, topology: &Topology) -> Option<Advice> {
    let up = status.nodes.iter().filter(|node| node.health() == NodeHealth::Up);
    let has_slots = |id| topology.shards.iter().any(|it| it.id == id && !it.slots.is_empty());
    let primaries =
        up.flat_map(|node| &node.replicas).filter(|it| it.serving && has_slots(it.shard));
    let mut known: Vec<_> =
        primaries.filter_map(|it| Some((it.shard, it.libraries_checksum?))).collect();
    known.sort_unstable();
    let &(first, checksum) = known.first()?;
    let (other, _) = known.iter().find(|(_, other)| *other != checksum)?;
    Some(advice(
        format!("shards {first} and {other} have different libraries of functions"),
        "unless one is being loaded: `FUNCTION FLUSH`, then load all of them again",
    ))
}

fn examine_memory(status: &StatusReply, spec: &ClusterSpec) -> Vec<Advice> {
    let limit =
        spec.settings.get("maxmemory").and_then(|bytes| bytes.parse::<u64>().ok()).unwrap_or(0);
    if limit == 0 {
        let text = "maxmemory has no limit: the system kills a node that uses too much";
        return vec![advice(text, "holdfast parameters set maxmemory=BYTES")];
    }
    let up = status.nodes.iter().filter(|node| node.health() == NodeHealth::Up);
    let primaries = up.flat_map(|node| &node.replicas).filter(|replica| replica.serving);
    let used: u64 = primaries.clone().map(|replica| replica.used_memory).sum();
    let code: u64 = primaries.map(|replica| replica.code_bytes).sum();
    let mut found = Vec::new();
    if code > limit / 2 {
        let text = format!(
            "scripts and libraries take {} of {}: each shard has all of them",
            HumanBytes(code),
            HumanBytes(limit)
        );
        found.push(advice(
            text,
            "raise maxmemory, or `SCRIPT FLUSH` and `FUNCTION DELETE` what is not needed",
        ));
    }
    // What code takes beyond its quarter does not count.
    let used = used.saturating_sub(code.saturating_sub(limit / 4));
    let evicts = spec.settings.get("maxmemory-policy").is_some_and(|policy| policy != "noeviction");
    if used as f64 > MEMORY_PART * limit as f64 && !evicts {
        let text = format!(
            "{} of {} are used: {}",
            HumanBytes(used),
            HumanBytes(limit),
            if used < limit { "soon writes will be refused" } else { "writes are refused" }
        );
        let remedy = "`holdfast bigkeys` shows what takes it; raise maxmemory, or choose a maxmemory-policy that evicts";
        found.push(advice(text, remedy));
    }
    found
}

fn examine_crowding(topology: &Topology) -> Option<Advice> {
    let overcommit = Overcommit::of(topology);
    let crowded = topology.nodes.iter().filter(|node| overcommit.is_overcommitted(node.id()));
    let nodes: Vec<String> = crowded.map(|node| reports::names::label(topology, node.id)).collect();
    let text = format!(
        "{} could not hold its replicas if the data grew to maxmemory: the system would kill it",
        nodes.join(" and ")
    );
    let remedy = "lower maxmemory, or give it more memory, or start a node in its zone with memory of its own: replicas \
     move there after a quiet minute, or by `holdfast node drain`";
    (!nodes.is_empty()).then(|| advice(text, remedy))
}

fn examine_min_replicas(spec: &ClusterSpec) -> Option<Advice> {
    let settings = ClusterSettings::of(spec);
    let (wanted, copies) = (settings.min_replicas_to_write, spec.replicas as usize);
    (wanted >= copies.max(1) && settings.min_replicas_max_lag > 0).then(|| {
        let text = format!(
            "all writes are refused: min-replicas-to-write asks for {wanted} beside the primary, and shards have {copies} with it"
        );
        advice(text, "holdfast parameters set min-replicas-to-write=0")
    })
}

fn examine_access(access: &AccessReply, spec: &ClusterSpec, now_ms: u64) -> Vec<Advice> {
    let mut found = Vec::new();
    if reports::known_password(spec) == Some("") {
        let text = "clients need no password";
        found.push(advice(text, "holdfast auth rotate --at-once"));
    }
    let ends = access.operators.iter().filter(|operator| {
        operator.expires_ms > now_ms && operator.expires_ms < now_ms + 7 * DAY_MS
    });
    for operator in ends {
        let days = (operator.expires_ms - now_ms) / DAY_MS;
        let text = format!("the token of operator {} ends in {days} days", operator.name);
        found.push(advice(text, "make a new one: `holdfast operators delete` and `create`"));
    }
    found
}

fn examine_backups(
    backups: Vec<holdfast_proto::v1::Backup>,
    file: &ClusterFile,
    now_ms: u64,
) -> Option<Advice> {
    if file.backup.is_none() {
        let text = "there is no store for backups";
        return Some(advice(text, "see docs/backups.md"));
    }
    let good = backups.iter().filter(|backup| backup.ended_ms != 0 && backup.error.is_empty());
    match good.map(|backup| backup.begun_ms).max() {
        None => Some(advice("there is no backup", "holdfast backup create")),
        Some(last) if last + 2 * DAY_MS < now_ms => {
            let text = format!("the last backup is {} days old", (now_ms - last) / DAY_MS);
            Some(advice(text, "holdfast backup create, each day"))
        }
        Some(_) => None,
    }
}

/// Can clients connect, and for how much longer is the certificate good?
async fn examine_proxy(proxy: &Endpoint) -> Option<Advice> {
    let shown = format!("{}:{}", proxy.uri.host, proxy.uri.port);
    let days = tokio::time::timeout(ANSWER_TIMEOUT, certificate_days(proxy)).await;
    match days {
        Err(_) => Some(advice(format!("proxy {shown} does not answer"), "is it running?")),
        Ok(Err(error)) => {
            let text = format!("clients cannot connect to {shown}: {error:#}");
            Some(advice(text, "docs/security.md: The proxies' certificate"))
        }
        Ok(Ok(Some(days))) if days < 21 => {
            let text = format!("the certificate of {shown} ends in {days} days");
            Some(advice(text, "docs/security.md: The proxies' certificate"))
        }
        Ok(Ok(_)) => None,
    }
}

/// What only a client sees: the sentinels know nothing of pauses and keys.
async fn examine_service(mut proxies: Vec<Connection>) -> Option<Advice> {
    const UNPAUSE: &str = "if that is not meant: `CLIENT UNPAUSE`";
    for proxy in &mut proxies {
        let asked = tokio::time::timeout(ANSWER_TIMEOUT, proxy.call(&["INFO", "clients"])).await;
        let Ok(info) = asked else {
            return Some(advice("a proxy answers no commands: are clients paused?", UNPAUSE));
        };
        let Ok(info) = info else { continue };
        let text = String::from_utf8_lossy(info.as_bytes().unwrap_or_default());
        let left_ms = text
            .lines()
            .find_map(|line| line.strip_prefix("paused_timeout_milliseconds:")?.parse().ok());
        if let Some(left) = left_ms.map(Duration::from_millis).filter(|left| *left > PAUSE_MAX) {
            let text = format!("writes are paused for {} more seconds", left.as_secs());
            return Some(advice(text, UNPAUSE));
        }
    }
    let mark = tokio::time::timeout(ANSWER_TIMEOUT, proxies.first_mut()?.call(&["GET", MARK]));
    if mark.await.ok()?.ok()?.as_bytes().is_some_and(is_restore_mark) {
        return Some(advice(
            format!("a restore or import has not finished, keys may be missing (`GET {MARK}`)"),
            "unless it is still running: give the same command again. That goes on, or says why it must not",
        ));
    }
    let (field, finished) = IMPORT_FINISHED;
    let ask = ["HGET", IMPORT_MARK, field];
    let phase = tokio::time::timeout(ANSWER_TIMEOUT, proxies.first_mut()?.call(&ask)).await;
    let phase = phase.ok()?.ok()?;
    if !phase.is_error() && phase.as_bytes().is_some_and(|phase| phase != finished.as_bytes()) {
        return Some(advice(
            "an import from a running server has not finished, and no rebalance begins by itself until then",
            "see `holdfast import status`; if it has stopped and its source is gone, `holdfast import finish --without-source`",
        ));
    }
    tokio::time::timeout(ANSWER_TIMEOUT, find_delayed_key(proxies.first_mut()?)).await.ok()??;
    Some(advice(
        "keys have over 1,114 years to live, as during an import from a running server",
        "if they are from one: `holdfast import finish --without-source`",
    ))
}

/// Among some of database 0.
async fn find_delayed_key(proxy: &mut Connection) -> Option<()> {
    const SAMPLES: usize = 32;
    let now_ms = holdfast_platform::clock::wall_ms();
    for _ in 0..SAMPLES {
        let key = proxy.call(&["RANDOMKEY"]).await.ok()?;
        let ends = proxy.call(&[b"PEXPIRETIME", key.as_bytes()?]).await.ok()?.as_integer()?;
        if u64::try_from(ends).is_ok_and(|at_ms| crate::import::undelayed(at_ms, now_ms) != at_ms) {
            return Some(());
        }
    }
    None
}

/// `None`: it speaks plain text.
async fn certificate_days(proxy: &Endpoint) -> anyhow::Result<Option<i64>> {
    let stream = proxy.stream().await?;
    let Some(certificate) = stream.certificate() else { return Ok(None) };
    let end = tls::end_of(certificate)?;
    Ok(Some((end.as_secs() as i64 - (clock::wall_ms() / 1000) as i64) / 86_400))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::v1::{Backup, NodeInfo, ReplicaInfo, ShardInfo};

    #[test]
    fn machines_that_talk_without_tls_are_found() {
        let is_found = |addrs: [&str; 2], mode| {
            let nodes =
                addrs.map(|addr| NodeInfo { link_addr: addr.into(), ..NodeInfo::default() });
            examine_paths(&Topology { nodes: nodes.into(), ..Topology::default() }, mode).is_some()
        };
        assert!(is_found(["a:1", "b:1"], Mode::Off));
        assert!(!is_found(["a:1", "b:1"], Mode::Require) && !is_found(["a:1", "a:2"], Mode::Off));
    }

    #[test]
    fn copies_in_one_zone_are_found() {
        let node = |id, zone: &str| NodeInfo { id, zone: zone.to_owned(), ..NodeInfo::default() };
        let replica = |node| ReplicaInfo { node, ..ReplicaInfo::default() };
        let shard = |nodes: [u64; 3]| ShardInfo {
            id: 1,
            replicas: nodes.map(replica).to_vec(),
            ..ShardInfo::default()
        };
        let mut topology = Topology {
            nodes: vec![node(1, "a"), node(2, "a"), node(3, "a"), node(4, "b")],
            shards: vec![shard([1, 2, 3])],
            sentinels: vec![Default::default(); 3],
            ..Topology::default()
        };
        let found = examine_places(&topology);
        assert_eq!(found.len(), 1);
        assert!(found[0].finding.contains("one zone"), "{found:?}");
        topology.shards = vec![shard([1, 2, 4])];
        assert_eq!(examine_places(&topology), []);
    }

    #[test]
    fn shards_with_other_libraries_are_named() {
        use holdfast_proto::v1::{NodeStatus, ReplicaStatus};
        let shard = |id| ShardInfo { id, slots: vec![Default::default()], ..ShardInfo::default() };
        let topology = Topology { shards: [1, 2, 3].map(shard).into(), ..Topology::default() };
        let found =
            |checksums: [Option<u32>; 4]| {
                let replicas = (1..).zip(checksums).map(|(shard, libraries_checksum)| {
                    ReplicaStatus { shard, serving: true, libraries_checksum, ..Default::default() }
                });
                let (replicas, health) = (replicas.collect(), NodeHealth::Up.into());
                let nodes = vec![NodeStatus { replicas, health, ..Default::default() }];
                examine_libraries(&StatusReply { nodes, ..Default::default() }, &topology)
            };
        assert_eq!(found([Some(7), None, Some(7), Some(0)]), None);
        assert!(found([Some(7), Some(7), Some(8), None]).unwrap().finding.contains("1 and 3"));
    }

    #[test]
    fn more_replicas_for_a_write_than_there_are_is_found() {
        let found = |wanted: &str| {
            let mut spec = ClusterSpec { replicas: 3, ..ClusterSpec::default() };
            spec.settings.insert("min-replicas-to-write".to_owned(), wanted.to_owned());
            examine_min_replicas(&spec).is_some()
        };
        assert_eq!(["0", "2", "3"].map(found), [false, false, true]);
    }

    #[test]
    fn old_backups_and_none_are_found() {
        let text =
            "cluster-id = \"00\"\nsecret = \"00\"\nsentinels = []\nuris = []\nca-cert = \"/ca\"\n";
        let mut file: ClusterFile = toml::from_str(text).unwrap();
        assert!(examine_backups(vec![], &file, 0).unwrap().finding.contains("no store"));
        file.backup = Some(holdfast_backup::StoreConfig::new("file:///b", "/key"));
        let made = |begun_ms| vec![Backup { begun_ms, ended_ms: 1, ..Backup::default() }];
        assert!(examine_backups(vec![], &file, 0).is_some());
        assert!(examine_backups(made(0), &file, 3 * DAY_MS).unwrap().finding.contains("3 days"));
        assert_eq!(examine_backups(made(2 * DAY_MS), &file, 3 * DAY_MS), None);
    }
}
