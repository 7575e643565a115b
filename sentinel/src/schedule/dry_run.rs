//! What an operator's order about a node, or about what the cluster is, would do; and what is in its way.
//! An order that could not be carried out is refused at once, with what would help.

use std::time::Duration;

use holdfast_proto::ids::{NodeId, ShardId};
use holdfast_proto::parameters::{ClusterSettings, DATABASES_MAX};
use holdfast_proto::v1;
use holdfast_proto::v1::{
    DrainNodeReply, NodeDuty, PersistenceMode, ReplicaRole, SetPlanReply, SetPlanRequest,
};

use super::allocator::{choose, only_store, size, zone, zones};
use super::memory;
use super::overcommit::Overcommit;
use super::plans::Wanted;
use crate::health::verdict::Verdict;
use crate::health::view::{ClusterView, quorum};
use crate::metadata::replicas::{COPIES, places};

/// A node is to restart, to be emptied, or neither any more.
pub fn drain(view: &ClusterView, node: NodeId, duty: NodeDuty) -> DrainNodeReply {
    let mut reply = DrainNodeReply::default();
    let Some(info) = view.topology.nodes.iter().find(|info| info.id() == node) else {
        reply.obstacles.push(format!("there is no node {node:#}"));
        return reply;
    };
    if info.duty() == duty {
        return reply;
    }
    if duty == NodeDuty::Restarts && is_drained(view, node) {
        let text = format!(
            "node {node:#} is drained, which goes on after a restart: `--cancel` ends that"
        );
        reply.obstacles.push(text);
        return reply;
    }
    if duty != NodeDuty::Serves && view.verdict(node) != Verdict::Up {
        let text = format!(
            "node {node:#} is not up: if it will not come back, `holdfast node remove {node:#}` has its replicas rebuilt"
        );
        reply.obstacles.push(text);
        return reply;
    }
    for shard in &view.topology.shards {
        let replica = shard.replicas.iter().find(|r| r.node() == node);
        let Some(replica) = replica.filter(|r| r.role() != ReplicaRole::Leaving) else { continue };
        match duty {
            NodeDuty::Serves => {}
            NodeDuty::Restarts => may_pause(view, shard, node, &mut reply),
            NodeDuty::Drained => may_move(view, shard, replica, &mut reply),
        }
    }
    reply
}

/// A node may be removed when it is down, or when it is drained and its last replica has left.
pub fn removal(now: Duration, view: &ClusterView, node: NodeId) -> Result<(), String> {
    match (is_drained(view, node), view.hosts(node)) {
        _ if !view.answers(now, node) => Ok(()),
        (true, false) => Ok(()),
        (true, true) => {
            Err(format!("node {node:#} still has replicas: wait until its drain is done"))
        }
        (false, _) => Err(format!("node {node:#} runs: drain it first (`holdfast node drain`)")),
    }
}

/// A shard that would have no replica left without this node.
pub fn only_replica_on(topology: &v1::Topology, node: u64) -> Option<u32> {
    // A node that was removed is still listed while it has replicas.
    let is_there = |replica: &v1::ReplicaInfo| {
        topology.nodes.iter().any(|it| it.id == replica.node && !it.peer_addr.is_empty())
    };
    // What a learner has may be long outdated.
    let is_whole = |replica: &&v1::ReplicaInfo| {
        [ReplicaRole::Voter, ReplicaRole::Leaving].contains(&replica.role()) && is_there(replica)
    };
    let only = topology.shards.iter().find(|shard| {
        let mut whole = shard.replicas.iter().filter(is_whole).peekable();
        whole.peek().is_some() && whole.all(|replica| replica.node == node)
    });
    only.map(|shard| shard.id)
}

/// Whether an operator has drained a node; it may still have replicas.
pub fn is_drained(view: &ClusterView, node: NodeId) -> bool {
    let is_it = |info: &v1::NodeInfo| info.id() == node && info.duty() == NodeDuty::Drained;
    view.topology.nodes.iter().any(is_it)
}

/// The others must be a majority, also without those that may go at any time.
fn may_pause(view: &ClusterView, shard: &v1::ShardInfo, node: NodeId, reply: &mut DrainNodeReply) {
    let id = shard.id;
    let stays = |n: NodeId| {
        let info = view.topology.nodes.iter().find(|info| info.id() == n);
        n != node && info.is_some_and(|info| info.duty() != NodeDuty::Restarts)
    };
    let is_back = |r: &v1::ReplicaInfo| {
        let status = view.status_of(shard, r);
        let lags = |it: &v1::ReplicaStatus| it.catches_up || it.applies_late && !it.serving;
        view.is_healthy(shard, r) && !status.is_none_or(lags)
    };
    let left = places(shard).filter(|r| stays(r.node()) && is_back(r));
    let copies = places(shard).count();
    // Of two copies either may go on.
    let (left, needed) = (left.count(), if copies == 2 { 1 } else { quorum(shard) });
    if copies == 1 {
        let text = format!(
            "shard {id} has no other replica, and would not serve meanwhile: without --for-restart its replica moves first"
        );
        reply.obstacles.push(text);
    } else if left < needed {
        let text = format!(
            "shard {id} needs {needed} replicas to serve, and would have {left}: wait until the others are back"
        );
        reply.obstacles.push(text);
    } else if view.serving(ShardId(id)).is_some_and(|primary| primary.node == node) {
        reply.steps.push(format!("shard {id}: another replica becomes primary"));
    }
}

fn may_move(
    view: &ClusterView,
    shard: &v1::ShardInfo,
    replica: &v1::ReplicaInfo,
    reply: &mut DrainNodeReply,
) {
    let id = shard.id;
    if replica.role() == ReplicaRole::Reserve {
        return;
    }
    let target = match choose(view, shard, Some(replica.raft_id())) {
        Ok(target) => target,
        Err(reason) => return reply.obstacles.push(format!("shard {id}: {reason}")),
    };
    let mut after = zones(view, shard, Some(replica.raft_id()));
    after.insert(zone(view, target));
    let before = zones(view, shard, None).len();
    if after.len() < before {
        let text = format!(
            "shard {id} would be in {} zones instead of {before}: start a node in zone {} first",
            after.len(),
            zone(view, replica.node())
        );
        return reply.obstacles.push(text);
    }
    reply.steps.push(format!("shard {id}: its replica moves to node {target:#}"));
    let stores = view.topology.stores_backups(target);
    if only_store(view, shard) == Some(replica) && !stores {
        let text = format!(
            "shard {id} then has no node with `[backup]`: no backup can be made until one is started"
        );
        reply.steps.push(text);
    }
}

/// The cluster is to be another one.
pub fn plan(view: &ClusterView, order: &SetPlanRequest) -> SetPlanReply {
    let mut reply = SetPlanReply::default();
    let spec = view.topology.spec.clone().unwrap_or_default();
    let wanted = match Wanted::of(&view.topology, order) {
        Ok(wanted) => wanted,
        Err(obstacle) => return SetPlanReply { obstacles: vec![obstacle], ..reply },
    };
    reply.steps = wanted.changes(&spec);
    if wanted.copies != 0 && wanted.copies != spec.replicas {
        copies(view, spec.replicas, wanted.copies, &mut reply);
        keep_writable(&spec, wanted.copies, &mut reply);
    }
    bear_data(view, &spec, &wanted, &mut reply);
    if wanted.memory_bytes != 0 {
        let is_named = order.memory_bytes == 0;
        limit_data(view, &spec, wanted.memory_bytes, is_named, &mut reply);
    }
    if wanted.databases != 0 {
        limit_databases(view, &spec, wanted.databases, &mut reply);
    }
    if wanted.named.is_some() && !view.topology.has_store() {
        reply.steps.push("no backups are made until the nodes have a store for them".to_owned());
    }
    let (old, new) = (spec.persistence(), order.persistence());
    if new != PersistenceMode::Unspecified && new != old {
        let step = super::persistence::risk(new)
            .unwrap_or("writes are synced by a majority before they are answered");
        reply.steps.push(step.to_owned());
    }
    if reply.steps.is_empty() {
        reply.steps.push("nothing changes: the cluster has this plan already".to_owned());
    }
    reply
}

/// Each shard is to have so many copies.
fn copies(view: &ClusterView, present: u32, copies: u32, reply: &mut SetPlanReply) {
    if !COPIES.contains(&copies) {
        return reply.obstacles.push(format!("a shard has 1, 2, 3 or 5 replicas, not {copies}"));
    }
    let fit = |info: &&v1::NodeInfo| {
        info.duty() == NodeDuty::Serves && view.verdict(info.id()) == Verdict::Up
    };
    let nodes = view.topology.nodes.iter().filter(fit).count();
    if copies > present && copies as usize > nodes {
        let text = format!("{copies} replicas need {copies} nodes, and {nodes} are up: start more");
        return reply.obstacles.push(text);
    }
    let overcommit = Overcommit::of(&view.topology);
    for shard in view.topology.shards.iter().filter(|_| copies < present) {
        if let Some(copy) =
            only_store(view, shard).filter(|it| overcommit.is_overcommitted(it.node()))
        {
            reply.obstacles.push(format!(
                "only node {} can back shard {} up, and it cannot hold its replicas at maxmemory: give the other nodes `[backup]` too, or lower that",
                copy.node, shard.id
            ));
        }
        // Only a copy that votes can be given up, or one whose node is gone.
        let is_unmade = |r: &v1::ReplicaInfo| {
            r.role() == ReplicaRole::Learner && !view.is_live(r.node()) && !view.is_gone(r.node())
        };
        if places(shard).any(is_unmade) && choose(view, shard, None).is_err() {
            let id = shard.id;
            reply.obstacles.push(format!(
                "shard {id} misses a replica, which has to be made before one can go: start a node, or remove the one that is away"
            ));
        }
    }
    for shard in view.topology.shards.iter().filter(|_| copies > present) {
        let id = shard.id;
        match choose(view, shard, None) {
            Ok(node) => {
                reply.steps.push(format!("shard {id}: another replica is made on node {node:#}"))
            }
            Err(reason) => reply.obstacles.push(format!("shard {id}: {reason}")),
        }
    }
    reply.steps.push(match copies {
        1 => "a shard then stops when its node is away, and its data are lost with it".to_owned(),
        2 => "a shard then goes on when one of its nodes is away, but not when the other one goes before that is \
              back"
            .to_owned(),
        _ => format!("a shard then goes on without {} of its nodes", (copies - 1) / 2),
    });
}

/// Fewer copies than clients ask for would refuse every write.
fn keep_writable(spec: &v1::ClusterSpec, copies: u32, reply: &mut SetPlanReply) {
    let settings = ClusterSettings::of(spec);
    let wanted = settings.min_replicas_to_write;
    if copies < spec.replicas && wanted >= copies as usize && settings.min_replicas_max_lag > 0 {
        reply.obstacles.push(format!(
            "min-replicas-to-write asks for {wanted} beside the primary, so no write would be taken: lower it first"
        ));
    }
}

/// The nodes have the memory for the limit that is to hold, also with the copies that are to come.
fn bear_data(
    view: &ClusterView,
    spec: &v1::ClusterSpec,
    wanted: &Wanted,
    reply: &mut SetPlanReply,
) {
    let Some(bearable) = memory::limit_with(&view.topology, wanted.copies) else { return };
    let (present, mib) = (ClusterSettings::of(spec).maxmemory, bearable >> 20);
    // Who has set more than the nodes bear as they are has decided so.
    let is_borne = memory::limit_with(&view.topology, 0).is_some_and(|now| present <= now);
    if wanted.memory_bytes > bearable {
        let text = format!(
            "the nodes can hold {mib} MiB of data: start larger ones, and drain the smallest"
        );
        reply.obstacles.push(text);
    } else if wanted.memory_bytes == 0 && is_borne && present > bearable {
        let text = format!(
            "with {} replicas the nodes can hold {mib} MiB of data, less than maxmemory: add `--memory {mib}mb`, or start more nodes",
            wanted.copies
        );
        reply.obstacles.push(text);
    }
}

/// Clients may use so many databases.
fn limit_databases(
    view: &ClusterView,
    spec: &v1::ClusterSpec,
    count: u32,
    reply: &mut SetPlanReply,
) {
    if count > DATABASES_MAX {
        return reply.obstacles.push(format!("there can be at most {DATABASES_MAX} databases"));
    }
    if count > spec.all_databases() && !view.topology.has_transactions() {
        let text = "databases can be added once the upgrade is over: see `holdfast status`";
        return reply.obstacles.push(text.to_owned());
    }
    let present = spec.databases_for_clients(&ClusterSettings::of(spec));
    for shard in view.topology.shards.iter().filter(|_| count < present) {
        let primary = view.serving(shard.id()).map(|primary| primary.node);
        let replica = shard.replicas.iter().find(|replica| Some(replica.node()) == primary);
        let status = replica.and_then(|r| view.status_of(shard, r));
        let id = shard.id;
        reply.obstacles.push(match status.and_then(|status| status.databases_used) {
            Some(used) if used <= count => continue,
            Some(used) => format!(
                "shard {id} has keys in database {}: move or remove them, or add `--databases {used}`",
                used - 1
            ),
            None => format!(
                "shard {id} does not say which databases have keys: it needs a primary of this build"
            ),
        });
    }
}

/// All shards together may have so many bytes of data. `is_named`: by a plan's name, which alone evicts nothing.
fn limit_data(
    view: &ClusterView,
    spec: &v1::ClusterSpec,
    bytes: u64,
    is_named: bool,
    reply: &mut SetPlanReply,
) {
    // Each shard has an equal part.
    let shards = &view.topology.shards;
    let largest = shards.iter().map(|shard| size(view, shard)).max().unwrap_or(0);
    if largest * shards.len() as u64 <= bytes {
        return;
    }
    let largest = largest >> 20;
    let evicts = spec.settings.get("maxmemory-policy").is_some_and(|name| name != "noeviction");
    if evicts && is_named {
        let text = format!(
            "a shard has {largest} MiB, and would evict keys: say with `--memory` how much is to stay"
        );
        reply.obstacles.push(text);
    } else if evicts {
        reply.steps.push(format!("keys are evicted: a shard has {largest} MiB"));
    } else {
        let text = format!("a shard has {largest} MiB already, and would refuse writes");
        reply.obstacles.push(text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::view::testing::*;

    fn duty(view: &mut ClusterView, node: usize, duty: NodeDuty) {
        topology_mut(view).nodes[node - 1].duty = duty.into();
    }

    /// As [`three_nodes`], with a free node 4.
    fn with_spare(zone: &str) -> ClusterView {
        let mut view = three_nodes();
        let nodes = &mut topology_mut(&mut view).nodes;
        for (node, zone) in nodes.iter_mut().zip(["a", "b", "c"]) {
            node.zone = zone.to_owned();
        }
        let spare = v1::NodeInfo { id: 4, zone: zone.to_owned(), ..nodes[0].clone() };
        nodes.push(spare);
        view.heartbeat(ms(1000), v1::HeartbeatReply { node: 4, ..Default::default() });
        verdict(&mut view, 4, Verdict::Up);
        view
    }

    #[test]
    fn a_node_restarts_while_the_others_can_do_without_it() {
        let mut view = three_nodes();
        let reply = drain(&view, NodeId(1), NodeDuty::Restarts);
        assert_eq!((reply.obstacles.len(), reply.steps.len()), (0, 1), "{reply:?}");
        assert!(drain(&view, NodeId(2), NodeDuty::Restarts).steps.is_empty());
        status_mut(&mut view, 3).catches_up = true;
        assert_eq!(drain(&view, NodeId(2), NodeDuty::Restarts).obstacles.len(), 1);
        status_mut(&mut view, 3).catches_up = false;
        duty(&mut view, 3, NodeDuty::Restarts);
        let reply = drain(&view, NodeId(2), NodeDuty::Restarts);
        assert!(reply.obstacles[0].contains("wait until the others are back"), "{reply:?}");
        verdict(&mut view, 2, Verdict::ObjectivelyDown { hard: true });
        assert!(drain(&view, NodeId(2), NodeDuty::Restarts).obstacles[0].contains("node remove"));
        assert!(drain(&view, NodeId(9), NodeDuty::Restarts).obstacles[0].contains("no node 9"));
    }

    #[test]
    fn a_running_node_is_removed_once_its_drain_is_done() {
        let mut view = with_spare("a");
        let refusal = |view: &ClusterView, node| removal(ms(1000), view, NodeId(node)).err();
        assert!(refusal(&view, 4).unwrap().contains("drain it first"));
        duty(&mut view, 3, NodeDuty::Drained);
        duty(&mut view, 4, NodeDuty::Drained);
        assert!(refusal(&view, 3).unwrap().contains("still has replicas"));
        assert_eq!(refusal(&view, 4), None);
    }

    #[test]
    fn a_restart_does_not_end_a_drain() {
        let mut view = with_spare("a");
        duty(&mut view, 3, NodeDuty::Drained);
        assert!(drain(&view, NodeId(3), NodeDuty::Restarts).obstacles[0].contains("--cancel"));
        // Also when its last replica has left.
        duty(&mut view, 4, NodeDuty::Drained);
        assert!(is_drained(&view, NodeId(4)));
    }

    #[test]
    fn a_copy_that_cannot_be_made_is_not_given_up() {
        let mut view = three_nodes();
        verdict(&mut view, 3, Verdict::ObjectivelyDown { hard: true });
        topology_mut(&mut view).shards[0].replicas[2].role = ReplicaRole::Learner.into();
        let mut reply = SetPlanReply::default();
        copies(&view, 3, 2, &mut reply);
        assert!(reply.obstacles[0].contains("start a node"), "{reply:?}");
    }

    #[test]
    fn the_last_copy_goes_only_where_there_is_room() {
        let mut view = three_nodes();
        topology_mut(&mut view).shards[0].replicas.truncate(1);
        topology_mut(&mut view).nodes.truncate(1);
        let reply = drain(&view, NodeId(1), NodeDuty::Restarts);
        assert!(reply.obstacles[0].contains("no other replica"), "{reply:?}");
        let reply = drain(&view, NodeId(1), NodeDuty::Drained);
        assert!(reply.obstacles[0].contains("no spare node"), "{reply:?}");
    }

    #[test]
    fn a_drained_node_costs_no_zone() {
        let view = with_spare("c");
        let reply = drain(&view, NodeId(3), NodeDuty::Drained);
        assert_eq!(reply.steps, ["shard 1: its replica moves to node 4"]);
        let reply = drain(&view, NodeId(2), NodeDuty::Drained);
        assert!(reply.obstacles[0].contains("start a node in zone b"), "{reply:?}");
    }

    #[test]
    fn more_copies_need_as_many_nodes() {
        let mut view = with_spare("d");
        topology_mut(&mut view).spec = Some(v1::ClusterSpec { replicas: 3, ..Default::default() });
        let copies = |view: &ClusterView, copies| {
            plan(view, &SetPlanRequest { copies, ..Default::default() })
        };
        assert!(copies(&view, 5).obstacles[0].contains("4 are up"));
        assert!(copies(&view, 4).obstacles[0].contains("1, 2, 3 or 5"));
        assert!(copies(&view, 1).steps[1].contains("lost with it"));
        assert!(copies(&view, 3).steps[0].starts_with("nothing changes"));
        topology_mut(&mut view).spec.as_mut().unwrap().replicas = 1;
        topology_mut(&mut view).shards[0].replicas.truncate(1);
        assert_eq!(copies(&view, 3).steps[1], "shard 1: another replica is made on node 4");
    }

    #[test]
    fn fewer_copies_leave_no_choice_between_memory_and_backups() {
        let is_refused = |memory_bytes| {
            let mut view = three_nodes();
            let topology = topology_mut(&mut view);
            let settings = [("maxmemory".to_owned(), "1000".to_owned())].into();
            topology.spec = Some(v1::ClusterSpec { replicas: 3, settings, ..Default::default() });
            let node = &mut topology.nodes[2];
            (node.stores_backups, node.memory_bytes, node.memory_pool) = (true, memory_bytes, 3);
            let reply = plan(&view, &SetPlanRequest { copies: 1, ..Default::default() });
            reply.obstacles.iter().any(|it| it.contains("[backup]"))
        };
        assert_eq!([1000, 2000].map(is_refused), [true, false]);
    }

    #[test]
    fn a_follower_that_lacks_few_entries_for_long_is_not_counted_on() {
        let may_restart =
            |view: &ClusterView| drain(view, NodeId(2), NodeDuty::Restarts).obstacles.is_empty();
        let mut view = three_nodes();
        status_mut(&mut view, 3).needs_checkpoint = true;
        assert!(!may_restart(&view));
        status_mut(&mut view, 1).commit_index += 100;
        let verdicts = [2_000, 20_000].map(|at| {
            view.heartbeat(ms(at), reply(3));
            may_restart(&view)
        });
        assert_eq!(verdicts, [true, false]);
    }

    #[test]
    fn no_copy_goes_that_writes_need() {
        let mut view = three_nodes();
        let settings = [("min-replicas-to-write".to_owned(), "1".to_owned())].into();
        let spec = v1::ClusterSpec { replicas: 3, settings, ..Default::default() };
        topology_mut(&mut view).spec = Some(spec);
        let obstacles =
            |copies| plan(&view, &SetPlanRequest { copies, ..Default::default() }).obstacles;
        assert!(obstacles(2).is_empty() && obstacles(1)[0].contains("min-replicas-to-write"));
    }

    #[test]
    fn memory_is_what_nodes_have_and_data_need() {
        let mut view = three_nodes();
        for (node, pool) in topology_mut(&mut view).nodes.iter_mut().zip(1..) {
            (node.memory_bytes, node.memory_pool) = (1000 << 20, pool);
        }
        status_mut(&mut view, 1).used_memory = 100 << 20;
        let memory = |view: &ClusterView, mib: u64| {
            plan(view, &SetPlanRequest { memory_bytes: mib << 20, ..Default::default() })
        };
        assert!(memory(&view, 500).obstacles.is_empty());
        assert!(memory(&view, 700).obstacles[0].contains("can hold 600 MiB"));
        assert!(memory(&view, 50).obstacles[0].contains("refuse writes"));
        let settings = [("maxmemory-policy".to_owned(), "allkeys-lru".to_owned())].into();
        topology_mut(&mut view).spec = Some(v1::ClusterSpec { settings, ..Default::default() });
        assert!(memory(&view, 50).steps[1].contains("evicted"));
    }
}
