//! What `holdfast status` says.

use holdfast_platform::config_file::to_hex;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::v1::{
    ClusterSpec, NodeDuty, NodeHealth, NodeInfo, NodeStatus, PersistenceMode, ReplicaInfo,
    ReplicaRole, ReplicaStatus, SentinelStatus, ShardInfo, StatusReply, Topology,
};
use serde_json::{Value, json};

use super::condition::{self, Report};
use super::{certificates, instances, names};
use crate::schedule::plans;

/// The whole picture.
pub fn status(status: &StatusReply, topology: &Topology, report: &Report) -> Value {
    let sentinel = |sentinel: &SentinelStatus| {
        json!({
            "id": sentinel.sentinel,
            "address": names::sentinel(topology, sentinel.sentinel),
            "state": sentinel_state(sentinel, status.sentinel_leader),
            "waits_for": sentinel.waits_for,
        })
    };
    let mut value = json!({
        "condition": report.condition.word(),
        "findings": report.findings,
        "cluster_id": to_hex(&topology.cluster_id),
        "version": topology.version,
        "level": topology.level,
        "resharding": super::resharding::Progress::of(status).map(|progress| progress.to_json()),
        "cross_shard": status.traffic.as_ref().map(super::traffic::json),
        "spec": spec(&topology.spec.clone().unwrap_or_default()),
        "sentinel_leader": status.sentinel_leader,
        "last_backup_ms": status.backups.as_ref().map(|backups| backups.last_ms),
        "log_until_ms": status.backups.as_ref().map(|backups| backups.log_until_ms),
        "sentinels": status.sentinels.iter().map(sentinel).collect::<Vec<_>>(),
        "nodes": topology.nodes.iter().map(|n| node(status, topology, n)).collect::<Vec<_>>(),
        "shards": topology.shards.iter().map(|s| shard(status, topology, s)).collect::<Vec<_>>(),
        "proxies": proxies(status, topology),
        "internal_tls": status.certificates.iter().map(certificates::json).collect::<Vec<_>>(),
    });
    if topology.own_instance() != InstanceId::DEFAULT {
        value["instance"] = topology.own_name().into();
    } else if !topology.instances.is_empty() {
        value["instances"] = json!(instances::all(status));
    }
    value
}

fn spec(spec: &ClusterSpec) -> Value {
    let persistence = match spec.persistence() {
        PersistenceMode::Unspecified | PersistenceMode::None => "none",
        PersistenceMode::Rdb => "rdb",
        PersistenceMode::AofEverysec => "aof-everysec",
        PersistenceMode::AofAlways => "aof-always",
    };
    let settings = ClusterSettings::of(spec);
    json!({
        "shards": spec.shards,
        "replicas": spec.replicas,
        "plan": plans::Named::of(spec).map(|plan| plan.name),
        "databases": spec.databases_for_clients(&settings),
        "backup_days": plans::backup_days(&settings),
        "persistence": persistence,
        "maxmemory": settings.maxmemory,
    })
}

fn node(status: &StatusReply, topology: &Topology, node: &NodeInfo) -> Value {
    let seen = node_status(status, node.id);
    let used = seen.map(|seen| seen.replicas.iter().map(|r| r.used_memory).sum::<u64>());
    json!({
        "id": node.id,
        "name": names::name(topology, node.id),
        "address": node.link_addr,
        "zone": node.zone,
        "health": seen.map_or("unknown", |seen| health_text(seen.health())),
        "last_seen_ms_ago": seen.map(|seen| seen.last_seen_ms_ago),
        "used_memory": used,
        "memory": node.memory_bytes,
        "clock_ahead_ms": node.clock_ahead_ms,
        // Another one has its address, or an operator removed it.
        "gone": node.link_addr.is_empty(),
        "spare": !condition::hosts(topology, node.id),
        "duty": match node.duty() {
            NodeDuty::Serves => "serves",
            NodeDuty::Restarts => "restarts",
            NodeDuty::Drained => "drained",
        },
    })
}

fn shard(status: &StatusReply, topology: &Topology, shard: &ShardInfo) -> Value {
    let replica = |replica: &ReplicaInfo| {
        let state = replica_status(status, replica.node, shard.id);
        json!({
            "node": replica.node,
            "name": names::name(topology, replica.node),
            "raft_id": replica.raft_id,
            "role": role_text(shard, replica, state),
            "serving": state.is_some_and(|state| state.serving),
            "term": state.map(|state| state.term),
            "last_index": state.map(|state| state.last_index),
            "applied_index": state.map(|state| state.applied_index),
            "keys": state.map(|state| state.keys),
            "used_memory": state.map(|state| state.used_memory),
        })
    };
    let copies = status.copies.iter().find(|copies| copies.shard == shard.id);
    let mut states = shard.replicas.iter().filter_map(|r| replica_status(status, r.node, shard.id));
    let primary = states.find(|state| state.serving);
    let mut value = json!({
        "id": shard.id,
        "primary_node": shard.primary_node,
        "keys": primary.map(|primary| primary.keys),
        "term": shard.term,
        "slots": slots_text(shard),
        "copies": copies.map(|copies| copies.there),
        "copies_wanted": copies.map(|copies| copies.wanted),
        "progress": copies.map(|copies| copies.progress.as_str()),
        "replicas": shard.replicas.iter().map(replica).collect::<Vec<_>>(),
    });
    if let Some(instance) = topology.instance(shard.instance()) {
        value["instance"] = instance.name.as_str().into();
    }
    value
}

fn proxies(status: &StatusReply, topology: &Topology) -> Vec<Value> {
    let proxy = |proxy: &holdfast_proto::v1::ProxyInfo| {
        let seen = status.proxies.iter().find(|seen| seen.proxy == proxy.id);
        json!({
            "id": proxy.id,
            "address": proxy.client_addr,
            "tls": proxy.tls,
            "last_seen_ms_ago": seen.map(|seen| seen.last_seen_ms_ago),
        })
    };
    condition::present_proxies(topology).map(proxy).collect()
}

fn node_status(status: &StatusReply, node: u64) -> Option<&NodeStatus> {
    status.nodes.iter().find(|status| status.node == node)
}

/// What a node says of its replica of a shard; `None` while it is down, when its last words may no longer hold.
pub fn replica_status(status: &StatusReply, node: u64, shard: u32) -> Option<&ReplicaStatus> {
    let node = node_status(status, node).filter(|node| node.health() == NodeHealth::Up)?;
    node.replicas.iter().find(|replica| replica.shard == shard)
}

pub fn sentinel_state(sentinel: &SentinelStatus, leader: u64) -> &'static str {
    match sentinel {
        sentinel if !sentinel.seen => "silent",
        sentinel if !sentinel.waits_for.is_empty() => "waits",
        sentinel if sentinel.sentinel == leader => "leads",
        _ => "votes",
    }
}

pub fn role_text(
    shard: &ShardInfo,
    replica: &ReplicaInfo,
    state: Option<&ReplicaStatus>,
) -> String {
    let is_primary = shard.primary_node == replica.node;
    let role = match replica.role() {
        _ if is_primary => "primary",
        ReplicaRole::Reserve => "reserve",
        ReplicaRole::Learner => "replica (learns)",
        ReplicaRole::Leaving => "replica (leaves)",
        _ => "replica",
    };
    match state {
        None => format!("{role} (not seen)"),
        Some(state) if is_primary && !state.serving => format!("{role} (not serving)"),
        Some(_) => role.to_owned(),
    }
}

pub fn slots_text(shard: &ShardInfo) -> String {
    let ranges: Vec<String> =
        shard.slots.iter().map(|range| format!("{}-{}", range.first, range.last)).collect();
    ranges.join(",")
}

pub fn health_text(health: NodeHealth) -> &'static str {
    match health {
        NodeHealth::Unspecified => "unknown",
        NodeHealth::Up => "up",
        NodeHealth::SubjectivelyDown => "subjectively down",
        NodeHealth::ObjectivelyDown => "objectively down",
    }
}
