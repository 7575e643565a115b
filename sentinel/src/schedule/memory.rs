//! The default of `maxmemory`: what the node with the least memory can bear.
//!
//! Without a limit a cluster that is filled ends by the kernel's choice, on all nodes within seconds. So one is
//! recorded when the shards are there, as an ordinary setting: `CONFIG SET maxmemory 0` takes it away for good.

use std::collections::BTreeMap;

use holdfast_proto::ids::{NodeId, ShardId};
use holdfast_proto::v1;

use crate::metadata::command::{Command, SetSettings};

const SETTING: &str = "maxmemory";
/// In percent of a node's memory. The rest is for the log's entries on their way, checkpoints, connections, what
/// an allocator wastes, and other processes.
const DATA_PERCENT: u64 = 60;
const MIB: u64 = 1 << 20;

/// Sets the default, if nobody has set anything and all nodes have said what memory they have.
pub(crate) fn set_default(topology: &v1::Topology) -> Option<Command> {
    let spec = topology.spec.as_ref()?;
    if spec.settings.contains_key(SETTING) {
        return None;
    }
    let limit = limit(topology)? / MIB * MIB;
    let settings = BTreeMap::from([(SETTING.to_owned(), limit.to_string())]);
    (limit > 0).then_some(Command::SetSettings(SetSettings { settings }))
}

/// Bytes that all shards together may have; `None`: not known.
pub(super) fn limit(topology: &v1::Topology) -> Option<u64> {
    let copies_on = |node: &v1::NodeInfo| {
        let replicas = topology.shards.iter().flat_map(|shard| &shard.replicas);
        replicas.filter(|replica| replica.node == node.id).count() as u64
    };
    least(topology, copies_on)
}

/// The same, now and when each shard has so many copies (0: those that are ordered). Further ones go to the nodes with the fewest.
pub(super) fn limit_with(topology: &v1::Topology, copies: u32) -> Option<u64> {
    let serves = |node: &v1::NodeInfo| {
        !node.heartbeat_addr.is_empty() && node.duty() != v1::NodeDuty::Drained
    };
    let nodes = topology.nodes.iter().filter(|node| serves(node)).count().max(1) as u64;
    let copies = match (copies, &topology.spec) {
        (0, Some(spec)) => spec.replicas,
        _ => copies,
    };
    let each = (topology.shards.len() as u64 * u64::from(copies)).div_ceil(nodes);
    let grows = topology.shards.iter().any(|shard| shard.replicas.len() < copies as usize);
    let then = least(topology, |node| if grows && serves(node) { each } else { 0 });
    let is_reserved = topology.nodes.iter().any(|node| node.reserved_bytes > 0);
    limit(topology).into_iter().chain(then).min().filter(|bytes| *bytes > 0 || is_reserved)
}

/// What the nodes bear when only the shards `staying` are left, if that is less than a `maxmemory` that they bear now.
pub(crate) fn shortfall(
    topology: &v1::Topology,
    staying: &[ShardId],
    maxmemory: u64,
) -> Option<u64> {
    let mut after = topology.clone();
    after.shards.retain(|shard| staying.contains(&shard.id()));
    // Who has set more than the nodes bear as they are has decided so.
    let is_borne = limit_with(topology, 0).is_some_and(|now| maxmemory <= now);
    limit_with(&after, 0).filter(|then| is_borne && *then < maxmemory)
}

/// What the nodes bear with so many copies on each; 0 if one has not said what memory it has.
fn least(topology: &v1::Topology, copies_on: impl Fn(&v1::NodeInfo) -> u64) -> Option<u64> {
    let shards = topology.shards.len() as u64;
    let of_node = |(node, bytes): (&v1::NodeInfo, u64)| {
        let copies = copies_on(node);
        // Each copy is one shard's part of the data.
        (copies > 0).then(|| bytes.saturating_sub(node.reserved_bytes) * shards / copies)
    };
    capacities(topology).filter_map(of_node).min()
}

/// By node, the bytes for data that no instance has reserved. `None`: one that has no limit reserves all.
pub(crate) fn unreserved(installation: &v1::Topology) -> Option<BTreeMap<NodeId, u64>> {
    let mut free: BTreeMap<_, _> =
        capacities(installation).map(|(node, bytes)| (node.id(), bytes)).collect();
    for shard in &installation.shards {
        let bytes =
            Some(installation.replica_bytes_max(shard.instance())).filter(|bytes| *bytes > 0)?;
        for replica in &shard.replicas {
            free.entry(replica.node()).and_modify(|free| *free = free.saturating_sub(bytes));
        }
    }
    Some(free)
}

/// The bytes that each node has for data; 0 if it has not said what memory it has.
fn capacities(topology: &v1::Topology) -> impl Iterator<Item = (&v1::NodeInfo, u64)> {
    let (mut users, mut of_machines) = (BTreeMap::<u64, u64>::new(), BTreeMap::<u64, u64>::new());
    let machine = |node: &v1::NodeInfo| node.memory_pool >> 32;
    for node in topology.nodes.iter().filter(|node| !node.heartbeat_addr.is_empty()) {
        *users.entry(node.memory_pool).or_default() += 1;
        *of_machines.entry(machine(node)).or_default() += 1;
    }
    topology.nodes.iter().filter_map(move |node| {
        let share = node.memory_bytes / users.get(&node.memory_pool)?;
        // Containers may have been promised more than their machine has.
        let share = match node.machine_bytes {
            0 => share,
            bytes => share.min(bytes / of_machines.get(&machine(node))?),
        };
        Some((node, share * DATA_PERCENT / 100))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn topology(memory: [(u64, u64); 3], shards: &[&[u64]]) -> v1::Topology {
        let nodes = (1..).zip(memory).map(|(id, (memory_bytes, memory_pool))| v1::NodeInfo {
            id,
            heartbeat_addr: "127.0.0.1:1".to_owned(),
            memory_bytes,
            memory_pool,
            ..Default::default()
        });
        let replica = |&node: &u64| v1::ReplicaInfo { node, ..Default::default() };
        let shards = (1..).zip(shards).map(|(id, nodes)| v1::ShardInfo {
            id,
            replicas: nodes.iter().map(replica).collect(),
            ..Default::default()
        });
        v1::Topology {
            nodes: nodes.collect(),
            shards: shards.collect(),
            spec: Some(v1::ClusterSpec::default()),
            ..Default::default()
        }
    }

    fn default_of(topology: &v1::Topology) -> Option<u64> {
        let Command::SetSettings(set) = set_default(topology)? else { panic!() };
        Some(set.settings["maxmemory"].parse().unwrap())
    }

    #[test]
    fn the_smallest_node_decides() {
        let everywhere: [&[u64]; 4] = [&[1, 2, 3]; 4];
        let own = topology([(10 * GIB, 1), (20 * GIB, 2), (20 * GIB, 3)], &everywhere);
        assert_eq!(default_of(&own), Some(6 * GIB / MIB * MIB));
        // Of two shards it has one.
        let part = topology([(10 * GIB, 1), (20 * GIB, 2), (20 * GIB, 3)], &[&[1, 2], &[2, 3]]);
        assert_eq!(default_of(&part).map(|bytes| bytes.div_ceil(GIB)), Some(12));
    }

    #[test]
    fn copies_that_are_to_come_and_shards_that_are_to_go_count() {
        let mut apart =
            topology([(10 * GIB, 1), (10 * GIB, 2), (10 * GIB, 3)], &[&[1], &[2], &[3]]);
        assert_eq!(limit_with(&apart, 0), Some(18 * GIB));
        let left = [7, 6, 19, 0].map(|gib| shortfall(&apart, &[ShardId(1)], gib * GIB));
        assert_eq!(left, [Some(6 * GIB), None, None, None]);
        apart.spec.as_mut().unwrap().replicas = 3;
        assert_eq!([0, 3].map(|copies| limit_with(&apart, copies)), [Some(6 * GIB); 2]);
    }

    #[test]
    fn nodes_on_one_machine_share_its_memory() {
        let shared = topology([(30 * GIB, 1); 3], &[&[1, 2, 3]]);
        assert_eq!(default_of(&shared).map(|bytes| bytes.div_ceil(GIB)), Some(6));
    }

    #[test]
    fn so_do_containers_whose_limits_add_up_to_more() {
        let mut containers = topology([1, 2, 3].map(|group| (20 * GIB, group)), &[&[1, 2, 3]]);
        containers.nodes.iter_mut().for_each(|node| node.machine_bytes = 30 * GIB);
        assert_eq!(default_of(&containers).map(|bytes| bytes.div_ceil(GIB)), Some(6));
        containers.nodes.iter_mut().for_each(|node| node.memory_pool <<= 32);
        assert_eq!(default_of(&containers).map(|bytes| bytes.div_ceil(GIB)), Some(12));
    }

    #[test]
    fn what_was_set_stays_and_what_is_unknown_limits_nothing() {
        let mut topology = topology([(10 * GIB, 1), (0, 0), (9 * GIB, 2)], &[&[1, 2, 3]]);
        assert_eq!(default_of(&topology), None);
        topology.nodes[1].memory_bytes = GIB;
        assert!(default_of(&topology).is_some());
        let settings = &mut topology.spec.as_mut().unwrap().settings;
        settings.insert("maxmemory".to_owned(), "0".to_owned());
        assert_eq!(default_of(&topology), None);
    }
}
