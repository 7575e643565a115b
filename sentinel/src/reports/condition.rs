//! What is wrong with a cluster, in words: what `status` says first.

use super::lifecycle;
use super::{certificates, instances, names};
use holdfast_proto::ids::InstanceId;
use holdfast_proto::instance::with_port;
use holdfast_proto::v1::{
    BackupStatus, Instance, NodeDuty, NodeHealth, ProxyInfo, ReplicaRole, ReplicaStatus, ShardInfo,
    StatusReply, Topology,
};

/// A proxy reports each second.
const PROXY_SILENCE_MS: u64 = 5_000;
/// A move is settled within milliseconds, and clients of frozen slots get errors after ten seconds.
const UNSETTLED_MS: u64 = 5_000;

/// How a cluster is, from good to bad.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// All shards serve, with all their copies.
    #[default]
    Healthy,
    /// All shards serve; something that should be there is not.
    Degraded,
    /// A shard does not serve.
    Down,
}

impl Condition {
    /// 1 and 2 are taken: the command failed, the command line is wrong.
    pub const fn exit_code(self) -> i32 {
        match self {
            Self::Healthy => 0,
            Self::Degraded => 3,
            Self::Down => 4,
        }
    }

    pub const fn word(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Down => "down",
        }
    }
}

/// What was found: the worst of it, and a sentence for each finding.
#[derive(Debug, Default)]
pub struct Report {
    pub condition: Condition,
    pub findings: Vec<String>,
}

impl Report {
    fn add(&mut self, condition: Condition, text: String) {
        self.condition = self.condition.max(condition);
        self.findings.push(text);
    }

    /// Adds what `examine` finds in one instance.
    fn add_about(&mut self, topology: &Topology, id: InstanceId, examine: impl FnOnce(&mut Self)) {
        let mut own = Self::default();
        examine(&mut own);
        for text in own.findings {
            self.add(own.condition, instances::about(topology, id, text));
        }
    }
}

/// Of a whole installation, or of one instance's view. `uris` are those that clients were given.
pub fn examine(status: &StatusReply, topology: &Topology, uris: &[String]) -> Report {
    let mut report = Report::default();
    if topology.shards.is_empty() {
        let text = match topology.version == 0 && topology.cluster_id.is_empty() {
            true => {
                "no sentinel that answers knows the cluster: it is not bootstrapped yet, or those that know it are away"
            }
            false => "no shard is placed yet: are there enough nodes?",
        };
        report.add(Condition::Down, text.to_owned());
    }
    for shard in topology.filled_shards() {
        report.add_about(topology, shard.instance(), |report| {
            examine_shard(status, topology, shard, report)
        });
    }
    for instance in &topology.instances {
        if let Some(progress) = lifecycle::progress(status, instance) {
            report.add(
                Condition::Healthy,
                format!("instance {} admits no client: {progress}", instance.name),
            );
        }
        if let Some(backups) = status.instance_backups.get(&instance.id) {
            report.add_about(topology, instance.id(), |report| examine_backups(backups, report));
        }
    }
    // An entry without addresses is that of a node that is gone.
    for node in topology.nodes.iter().filter(|node| !node.link_addr.is_empty()) {
        let seen = status.nodes.iter().find(|seen| seen.node == node.id);
        let name = names::label(topology, node.id);
        match seen {
            None => report.add(Condition::Degraded, format!("{name} was never seen")),
            Some(seen) if seen.health() != NodeHealth::Up => {
                let for_s = seen.last_seen_ms_ago / 1000;
                let text = format!("{name} is down, last seen {for_s} s ago");
                if hosts(topology, node.id) {
                    report.add(Condition::Degraded, text);
                } else {
                    // Its copies are elsewhere by now.
                    let text = format!("{text}; nothing is missing without it");
                    report.add(Condition::Healthy, text);
                }
            }
            Some(seen) if seen.follows_others => {
                let text = format!(
                    "{name} follows sentinels at other addresses: if these have moved, restart it with their new ones"
                );
                report.add(Condition::Degraded, text);
            }
            Some(seen) if seen.unreached && hosts(topology, node.id) => {
                let leads = seen.replicas.iter().any(|replica| replica.serving);
                let text = format!("no proxy reaches {name} at {}", node.link_addr);
                report.add(if leads { Condition::Down } else { Condition::Degraded }, text);
            }
            Some(seen) if seen.misses_topology => {
                let text = format!(
                    "{name} hears the sentinels and gets no changes: can it connect to their API addresses?"
                );
                report.add(Condition::Degraded, text);
            }
            Some(seen) if seen.replicas.iter().any(|replica| replica.clogged) => {
                let text = format!(
                    "{name} is low on disk space for a checkpoint: it takes no writes, and stays behind"
                );
                report.add(Condition::Degraded, text);
            }
            Some(seen) if seen.short_of_room && hosts(topology, node.id) => {
                let text = format!("{name} is low on disk space or inodes: it takes no writes");
                report.add(Condition::Degraded, text);
            }
            Some(seen) if seen.replicas.iter().any(|replica| replica.disk_hangs) => {
                report.add(Condition::Degraded, format!("the disk of {name} hangs"));
            }
            Some(seen) if seen.replicas.iter().any(|replica| replica.fails_checkpoints) => {
                let text = format!("{name} cannot write checkpoints: its output says why");
                report.add(Condition::Degraded, text);
            }
            Some(seen) if seen.takes_no_orders => {
                let text = format!(
                    "the leading sentinel cannot send commands to {name} at {}",
                    node.control_addr
                );
                report.add(Condition::Degraded, text);
            }
            Some(seen) if !seen.missed_by.is_empty() => {
                let sentinel = names::sentinel(topology, seen.missed_by[0]);
                let at = &node.heartbeat_addr;
                let text = format!("sentinel {sentinel} does not hear {name} at {at}");
                report.add(Condition::Degraded, text);
            }
            Some(_) if node.duty() != NodeDuty::Serves => {
                report.add(Condition::Healthy, format!("{name} {}", duty_text(node.duty())));
            }
            Some(_) => {}
        }
    }
    let resharded = topology.resharding.as_ref().map(|resharding| InstanceId(resharding.instance));
    let resharded = resharded.unwrap_or_else(|| topology.own_instance());
    report.add_about(topology, resharded, |report| examine_move(status, topology, report));
    examine_proxies(status, topology, uris, &mut report);
    examine_sentinels(status, topology, &mut report);
    for text in certificates::findings(&status.certificates) {
        report.add(Condition::Degraded, text);
    }
    if let Some(backups) = &status.backups {
        examine_backups(backups, &mut report);
    }
    for finding in &mut report.findings {
        *finding = names::annotate(topology, finding);
    }
    report
}

fn examine_move(status: &StatusReply, topology: &Topology, report: &mut Report) {
    let late = status.resharding.as_ref().filter(|it| it.unsettled_ms > UNSETTLED_MS);
    if let Some((late, part)) = late.zip(topology.slot_move.and_then(|open| open.transfer)) {
        let (first, last, for_s) = (part.first, part.last, late.unsettled_ms / 1000);
        let mut text =
            format!("slots {first}-{last} may be frozen: their move has not ended for {for_s} s");
        if !late.trouble.is_empty() {
            text = format!("{text}; {}", late.trouble);
        }
        report.add(Condition::Degraded, text);
    }
}

fn examine_backups(backups: &BackupStatus, report: &mut Report) {
    if backups.overdue {
        let why = match backups.trouble.as_str() {
            "" => String::new(),
            trouble => format!(": {trouble}"),
        };
        report.add(Condition::Degraded, format!("the daily backup is overdue{why}"));
    }
    if !backups.log_trouble.is_empty() {
        let text = format!("the log is not archived: {}", backups.log_trouble);
        report.add(Condition::Degraded, text);
    }
    if !backups.damage.is_empty() {
        let text = format!("the last backup that was checked is damaged: {}", backups.damage);
        report.add(Condition::Degraded, text);
    }
}

fn examine_proxies(
    status: &StatusReply,
    topology: &Topology,
    uris: &[String],
    report: &mut Report,
) {
    if topology.proxies.is_empty() {
        report.add(Condition::Down, "no proxy is registered: clients cannot connect".to_owned());
    }
    for proxy in present_proxies(topology) {
        let seen = status.proxies.iter().find(|seen| seen.proxy == proxy.id);
        if let Some(ms) = seen.map(|s| s.last_seen_ms_ago).filter(|ms| *ms > PROXY_SILENCE_MS) {
            let text = format!("proxy {} is silent for {} s", proxy.client_addr, ms / 1000);
            report.add(Condition::Degraded, text);
        }
    }
    for proxy in present_proxies(topology) {
        let seen = status.proxies.iter().filter(|seen| seen.proxy == proxy.id);
        let unbound =
            |it: &&Instance| seen.clone().any(|seen| seen.unbound_ports.contains(&it.port));
        for instance in topology.instances.iter().filter(unbound) {
            let text = format!(
                "proxy {} cannot listen at port {}: it is taken",
                proxy.client_addr, instance.port
            );
            report.add(Condition::Degraded, instances::about(topology, instance.id(), text));
        }
    }
    let own_port =
        topology.instance(topology.own_instance()).map(|it| it.port).filter(|port| *port > 0);
    let own = |uri: &String| own_port.map_or_else(|| uri.clone(), |port| with_port(uri, port));
    let uris: Vec<_> = uris.iter().map(own).collect();
    // One that was silent for long is not registered any more; clients still know its address. (A proxy may
    // call itself by another name than clients do, so one is missing only if too few have its port.)
    let port = |address: &str| address.rsplit_once(':').map(|(_, port)| port.to_owned());
    for uri in uris.iter().filter(|_| !topology.proxies.is_empty()) {
        let address = uri.rsplit_once('@').map_or(uri.as_str(), |(_, address)| address);
        let there =
            || topology.proxies.iter().filter(|proxy| port(&proxy.client_addr) == port(uri));
        let wanted = uris.iter().filter(|other| port(other) == port(uri)).count();
        if there().count() < wanted && there().all(|proxy| proxy.client_addr != address) {
            report.add(Condition::Degraded, format!("proxy {address} is not there"));
        }
    }
}

fn examine_sentinels(status: &StatusReply, topology: &Topology, report: &mut Report) {
    if status.sentinel_leader == 0 {
        let text = "the sentinels have no leader: no changes, and slower failovers";
        report.add(Condition::Degraded, text.to_owned());
    }
    for sentinel in &status.sentinels {
        let name = names::sentinel(topology, sentinel.sentinel);
        if !sentinel.seen {
            report.add(Condition::Degraded, format!("sentinel {name} does not answer"));
        } else if !sentinel.waits_for.is_empty() {
            let text = format!("sentinel {name} waits for {}", sentinel.waits_for);
            report.add(Condition::Degraded, text);
        }
    }
}

/// While clients notice nothing the cluster is healthy: the upgrade that removes the cause must not have to wait.
fn examine_pauses(primary: &ReplicaStatus, report: &mut Report) {
    let (what, cause) = match (primary.expiry_paused, primary.eviction_paused) {
        (_, true) => ("evicts not all keys that it should", "eviction"),
        (true, false) => ("frees no expired keys", "expiry"),
        (false, false) => return,
    };
    let (condition, effect) = match primary.out_of_memory {
        true => (Condition::Degraded, ", and is out of memory"),
        false => (Condition::Healthy, ""),
    };
    let id = primary.shard;
    let text = format!(
        "shard {id} {what}{effect}: an {cause} was quarantined in the last ten minutes, see `holdfast events`"
    );
    report.add(condition, text);
}

/// Whether so many of those who vote are on nodes that will not come back that the others are no majority. One of two goes on
/// with the sentinels' vote.
fn has_lost_its_voters(topology: &Topology, shard: &ShardInfo) -> bool {
    let is_there =
        |id| topology.nodes.iter().any(|node| node.id == id && !node.link_addr.is_empty());
    let voters = || shard.replicas.iter().filter(|replica| replica.role() == ReplicaRole::Voter);
    let (left, all) = (voters().filter(|replica| is_there(replica.node)).count(), voters().count());
    2 * left < all || 2 * left == all && all > 2
}

fn examine_shard(
    status: &StatusReply,
    topology: &Topology,
    shard: &ShardInfo,
    report: &mut Report,
) {
    let up = status.nodes.iter().filter(|node| node.health() == NodeHealth::Up);
    let replicas: Vec<&ReplicaStatus> =
        up.flat_map(|node| &node.replicas).filter(|replica| replica.shard == shard.id).collect();
    let Some(primary) = replicas.iter().find(|replica| replica.serving) else {
        let id = shard.id;
        let mut text = format!("shard {id} has no primary");
        if replicas.iter().any(|replica| replica.put_back) {
            text +=
                &format!(", and a replica from an old data directory: see `holdfast recover {id}`");
        }
        if let Some(heir) = shard.restoring_node() {
            text +=
                &format!(": node {heir:#} is to restore it; `holdfast events` says if it cannot");
        } else if has_lost_its_voters(topology, shard) {
            text += &format!(
                ", and has lost too many of its replicas for good: see `holdfast recover {id}`"
            );
        }
        return report.add(Condition::Down, text);
    };
    if primary.missed_moves {
        let id = shard.id;
        let text = format!(
            "shard {id} runs on data directories from before its slots moved, and lacks keys: see `holdfast recover {id}`"
        );
        return report.add(Condition::Down, text);
    }
    if primary.forgotten_move {
        let text = format!(
            "shard {} is in a move that the sentinels have forgotten, and slots may be frozen: `holdfast shard move` of one of its slots ends that",
            shard.id
        );
        report.add(Condition::Degraded, text);
    }
    if primary.refuses_writes {
        let text = format!(
            "shard {} refuses all writes: free space on its nodes' disks, or `holdfast node drain` one that is low",
            shard.id
        );
        report.add(Condition::Degraded, text);
    }
    examine_pauses(primary, report);
    // Healthy all the same: if a build is the cause, the upgrade that removes it must not have to wait.
    for odd in replicas.iter().filter(|replica| replica.outvoted) {
        let text = format!(
            "shard {}: replica {} differs from the majority, and is rebuilt within ten minutes",
            shard.id, odd.raft_id
        );
        report.add(Condition::Healthy, text);
    }
    let is_copy = |replica: &&&ReplicaStatus| {
        let member = shard.replicas.iter().find(|member| member.raft_id == replica.raft_id);
        let votes = [ReplicaRole::Voter, ReplicaRole::Leaving];
        member.is_some_and(|member| votes.contains(&member.role()))
            && replica.takes_part()
            && replica.is_up_to_date(primary.commit_index)
            // On a quiet shard it would take hours until it lacks much.
            && (replica.leader_raft_id != 0 || replica.applied_index >= primary.commit_index)
    };
    let copies = replicas.iter().filter(is_copy).count();
    let done = status.copies.iter().find(|copies| copies.shard == shard.id);
    // A leader that has just begun, or none, does not say.
    let wanted = done.map_or(shard.replicas.len(), |copies| copies.wanted as usize);
    let progress = done.map_or("", |copies| copies.progress.as_str());
    if copies < wanted {
        let mut text = format!("shard {}: {copies} of {wanted} replicas", shard.id);
        if !progress.is_empty() {
            text = format!("{text}; {progress}");
        }
        report.add(Condition::Degraded, text);
    } else if copies < shard.replicas.iter().filter(|r| r.role() == ReplicaRole::Voter).count() {
        // Until those have gone it bears fewer losses than its copies would.
        let text =
            format!("shard {}: replicas that are away still have a vote; {progress}", shard.id);
        report.add(Condition::Degraded, text);
    } else if !progress.is_empty() {
        report.add(Condition::Healthy, format!("shard {}: {progress}", shard.id));
    }
}

/// Without the entries of processes that another one has followed at the same port: these are forgotten after a minute.
pub fn present_proxies(topology: &Topology) -> impl Iterator<Item = &ProxyInfo> {
    let proxies = &topology.proxies;
    let follows = |other: &ProxyInfo, proxy: &ProxyInfo| {
        other.id > proxy.id && other.admin_addr == proxy.admin_addr && !proxy.admin_addr.is_empty()
    };
    proxies.iter().filter(move |proxy| !proxies.iter().any(|other| follows(other, proxy)))
}

/// Whether a copy of any shard is placed there.
pub fn hosts(topology: &Topology, node: u64) -> bool {
    topology.shards.iter().flat_map(|shard| &shard.replicas).any(|replica| replica.node == node)
}

pub fn duty_text(duty: NodeDuty) -> &'static str {
    match duty {
        NodeDuty::Serves => "serves",
        NodeDuty::Restarts => "is about to restart",
        NodeDuty::Drained => "is drained",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::v1::{
        ClusterSpec, Instance, Membership, NodeInfo, NodeStatus, ProxyInfo, ProxyStatus,
        ReplicaInfo, ReplicaOrigin, SentinelInfo, SentinelStatus,
    };

    fn cluster() -> (StatusReply, Topology) {
        let client_addr = "proxy:6379".to_owned();
        let proxies = vec![ProxyInfo { id: 1, client_addr, ..ProxyInfo::default() }];
        let mut topology = Topology { proxies, ..Topology::default() };
        let mut shard = ShardInfo { id: 1, ..ShardInfo::default() };
        let mut status = StatusReply { sentinel_leader: 1, ..StatusReply::default() };
        for id in 1..=3 {
            let link_addr = format!("db{id}:7001");
            topology.nodes.push(NodeInfo { id, link_addr, ..NodeInfo::default() });
            let role = ReplicaRole::Voter.into();
            shard.replicas.push(ReplicaInfo {
                raft_id: id,
                node: id,
                role,
                founding: true,
                ..Default::default()
            });
            let replica = ReplicaStatus {
                shard: 1,
                raft_id: id,
                serving: id == 1,
                commit_index: 50_000,
                applied_index: 49_990,
                leader_raft_id: 1,
                membership: Some(Membership::default()),
                ..ReplicaStatus::default()
            };
            let health = NodeHealth::Up.into();
            let replicas = vec![replica];
            let last_seen_ms_ago = 5;
            status.nodes.push(NodeStatus {
                node: id,
                health,
                replicas,
                last_seen_ms_ago,
                ..NodeStatus::default()
            });
        }
        topology.shards.push(shard);
        (status, topology)
    }

    #[test]
    fn an_installation_is_as_bad_as_its_worst_instance() {
        let (mut status, mut topology) = cluster();
        let spec = |instance, password: &str| {
            Some(ClusterSpec { instance, password: password.to_owned(), ..Default::default() })
        };
        topology.spec = spec(0, "first");
        let name = "shop".to_owned();
        topology.instances.push(Instance { id: 1, name, spec: spec(1, "a"), ..Default::default() });
        let damaged = BackupStatus { damage: "a bit".to_owned(), ..Default::default() };
        status.instance_backups.insert(1, damaged);
        let report = examine(&status, &topology, &[]);
        assert_eq!(report.condition, Condition::Degraded);
        assert!(report.findings[0].starts_with("instance shop: the last backup"), "{report:?}");

        status.instance_backups.clear();
        topology.shards.push(ShardInfo { id: 2, instance: 1, ..Default::default() });
        let report = examine(&status, &topology, &[]);
        assert_eq!(report.condition, Condition::Down);
        assert_eq!(report.findings, ["instance shop: shard 2 has no primary"]);
        status.topology = Some(topology.clone());
        let health: Vec<_> =
            instances::all(&status).iter().map(|it| (it.health, it.keys)).collect();
        assert_eq!(health, [("healthy", Some(0)), ("down", None)]);

        topology.instances[0].restore = Some(Default::default());
        let report = examine(&status, &topology, &[]);
        assert_eq!(report.condition, Condition::Healthy);
        assert!(report.findings[0].starts_with("instance shop admits no client"), "{report:?}");
    }

    #[test]
    fn what_is_missing_is_said() {
        let (mut status, mut topology) = cluster();
        let report = examine(&status, &topology, &[]);
        assert_eq!((report.condition, report.findings.len()), (Condition::Healthy, 0));

        for (node, condition) in [(0, Condition::Down), (1, Condition::Degraded)] {
            status.nodes[node].unreached = true;
            assert_eq!(examine(&status, &topology, &[]).condition, condition);
            status.nodes[node].unreached = false;
        }
        status.nodes[0].short_of_room = true;
        assert_eq!(examine(&status, &topology, &[]).condition, Condition::Degraded);
        status.nodes[0].short_of_room = false;
        status.nodes[0].replicas[0].fails_checkpoints = true;
        assert_eq!(examine(&status, &topology, &[]).condition, Condition::Degraded);
        status.nodes[0].replicas[0].fails_checkpoints = false;

        status.nodes[1].replicas[0].applied_index = 7;
        let report = examine(&status, &topology, &[]);
        assert_eq!(report.findings, ["shard 1: 2 of 3 replicas"], "it is catching up");
        status.nodes[2].replicas[0].held = true;
        let report = examine(&status, &topology, &[]);
        assert_eq!(report.findings, ["shard 1: 1 of 3 replicas"], "its machine lost power");
        status.nodes[2].replicas[0].held = false;

        status.nodes[1].health = NodeHealth::ObjectivelyDown.into();
        status.nodes[1].last_seen_ms_ago = 12_345;
        let report = examine(&status, &topology, &[]);
        assert_eq!(report.condition, Condition::Degraded);
        let expected = ["shard 1: 2 of 3 replicas", "node db2 is down, last seen 12 s ago"];
        assert_eq!(report.findings, expected);

        status.nodes[0].replicas[0].serving = false;
        let report = examine(&status, &topology, &[]);
        assert_eq!(report.condition, Condition::Down);
        assert_eq!(report.findings[0], "shard 1 has no primary");
        topology.shards[0].replicas[0].origin = Some(ReplicaOrigin::default());
        assert!(examine(&status, &topology, &[]).findings[0].contains("node db1 is to restore it"));
        topology.shards[0].term = 1;
        assert_eq!(examine(&status, &topology, &[]).findings[0], "shard 1 has no primary");
        topology.nodes.truncate(1);
        assert!(examine(&status, &topology, &[]).findings[0].ends_with("`holdfast recover 1`"));
    }

    #[test]
    fn the_last_words_of_a_dead_primary_are_not_shown_as_present() {
        let (mut status, topology) = cluster();
        status.nodes[0].replicas[0].keys = 7;
        let shown = |status: &StatusReply| {
            let json = crate::reports::status(status, &topology, &Report::default());
            let shard = &json["shards"][0];
            (shard["keys"].as_u64(), shard["replicas"][0]["serving"].as_bool())
        };
        assert_eq!(shown(&status), (Some(7), Some(true)));
        status.nodes[0].health = NodeHealth::ObjectivelyDown.into();
        assert_eq!(shown(&status), (None, Some(false)));
    }

    #[test]
    fn bad_links_and_frozen_slots_are_named() {
        let (mut status, mut topology) = cluster();
        let api_addr = "s3:26379".to_owned();
        topology.sentinels.push(SentinelInfo { id: 3, api_addr, ..Default::default() });
        topology.nodes[0].heartbeat_addr = "db1:7003".to_owned();
        status.nodes[0].missed_by.push(3);
        let transfer = Some(holdfast_proto::v1::SlotTransfer { last: 9, ..Default::default() });
        topology.slot_move.get_or_insert_default().transfer = transfer;
        status.resharding.get_or_insert_default().unsettled_ms = 6_000;
        let report = examine(&status, &topology, &[]);
        let expected = [
            "sentinel s3:26379 does not hear node db1 at db1:7003",
            "slots 0-9 may be frozen: their move has not ended for 6 s",
        ];
        assert_eq!(report.findings, expected);
        assert_eq!(report.condition, Condition::Degraded);
    }

    #[test]
    fn a_proxy_that_started_again_is_not_missed() {
        let (mut status, mut topology) = cluster();
        topology.proxies[0].admin_addr = "proxy:9100".to_owned();
        status.proxies.push(ProxyStatus {
            proxy: 1,
            last_seen_ms_ago: 30_000,
            ..Default::default()
        });
        assert_eq!(examine(&status, &topology, &[]).findings.len(), 1);
        let again = ProxyInfo { id: 2, ..topology.proxies[0].clone() };
        topology.proxies.push(again);
        status.proxies.push(ProxyStatus { proxy: 2, last_seen_ms_ago: 5, ..Default::default() });
        assert_eq!(examine(&status, &topology, &[]).condition, Condition::Healthy);
    }

    #[test]
    fn sentinels_and_proxies_are_looked_at_too() {
        let (mut status, mut topology) = cluster();
        for sentinel in 1..=3 {
            let api_addr = format!("s{sentinel}:26379");
            topology.sentinels.push(SentinelInfo { id: sentinel, api_addr, ..Default::default() });
            let (votes, seen) = (true, true);
            let own = SentinelStatus { sentinel, votes, seen, ..Default::default() };
            status.sentinels.push(own);
        }
        let uris = ["rediss://default:pw@db:6379".to_owned()];
        assert_eq!(examine(&status, &topology, &uris).condition, Condition::Healthy);
        status.sentinels[1].seen = false;
        status.sentinels[2].waits_for = "another one".to_owned();
        status.proxies.push(ProxyStatus {
            proxy: 1,
            last_seen_ms_ago: 9_500,
            ..Default::default()
        });
        let uris = [uris[0].clone(), "rediss://default:pw@db:6380".to_owned()];
        let report = examine(&status, &topology, &uris);
        assert_eq!(report.condition, Condition::Degraded);
        let expected = [
            "proxy proxy:6379 is silent for 9 s",
            "proxy db:6380 is not there",
            "sentinel s2:26379 does not answer",
            "sentinel s3:26379 waits for another one",
        ];
        assert_eq!(report.findings, expected);
        status.sentinel_leader = 0;
        let (overdue, trouble) = (true, "the disk is full".to_owned());
        status.backups = Some(BackupStatus { overdue, trouble, ..BackupStatus::default() });
        let report = examine(&status, &topology, &[]);
        let backups = "the daily backup is overdue: the disk is full";
        assert_eq!(report.findings.last().unwrap(), backups);
        assert!(report.findings.iter().any(|text| text.contains("no leader")));
    }

    #[test]
    fn a_proxy_is_missed_though_another_host_has_its_port() {
        let proxy = holdfast_proto::v1::ProxyInfo {
            client_addr: "a:6379".to_owned(),
            ..Default::default()
        };
        let topology = Topology { proxies: vec![proxy], ..Default::default() };
        let uris = ["a", "b"].map(|host| format!("rediss://default:x@{host}:6379"));
        let mut report = Report::default();
        examine_proxies(&StatusReply::default(), &topology, &uris, &mut report);
        assert_eq!(report.findings, ["proxy b:6379 is not there"]);
    }

    #[test]
    fn a_pause_of_eviction_is_named_and_degrades_once_writes_are_refused() {
        let (mut status, topology) = cluster();
        let mut examined = |eviction_paused, out_of_memory| {
            let primary = &mut status.nodes[0].replicas[0];
            (primary.eviction_paused, primary.out_of_memory) = (eviction_paused, out_of_memory);
            let report = examine(&status, &topology, &[]);
            (report.condition, report.findings.concat().contains("an eviction was quarantined"))
        };
        assert_eq!(examined(false, true), (Condition::Healthy, false));
        assert_eq!(examined(true, false), (Condition::Healthy, true));
        assert_eq!(examined(true, true), (Condition::Degraded, true));
    }

    #[test]
    fn a_follower_that_hears_nothing_is_no_copy() {
        let (mut status, topology) = cluster();
        let commit_index = status.nodes[0].replicas[0].commit_index;
        let conditions = [1, 0].map(|leader| {
            let follower = &mut status.nodes[1].replicas[0];
            (follower.applied_index, follower.leader_raft_id) = (commit_index - 1, leader);
            examine(&status, &topology, &[]).condition
        });
        assert_eq!(conditions, [Condition::Healthy, Condition::Degraded]);
    }

    #[test]
    fn a_replica_that_was_outvoted_is_named() {
        let (mut status, topology) = cluster();
        status.nodes[1].replicas[0].outvoted = true;
        let report = examine(&status, &topology, &[]);
        assert!(report.findings[0].contains("differs from the majority"), "{report:?}");
    }

    #[test]
    fn a_shard_that_refuses_writes_is_named() {
        let (mut status, topology) = cluster();
        status.nodes[0].replicas[0].refuses_writes = true;
        let report = examine(&status, &topology, &[]);
        assert_eq!(report.condition, Condition::Degraded);
        assert!(report.findings[0].contains("refuses all writes"), "{report:?}");
    }
}
