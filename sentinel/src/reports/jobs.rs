//! Long work. A job is no record of its own but a view of the metadata, so any sentinel tells of it, whoever began it.

use holdfast_proto::v1::{
    BackupsReply, Event, NodeDuty, NodeHealth, NodeInfo, ReplicaRole, StatusReply, Topology,
};
use serde::Serialize;

use super::resharding::Progress;
use super::{condition, names};

/// The job that gives the shards the copies and the persistence of the plan.
pub const PLAN: &str = "plan";

/// Something that goes on after its order was answered.
#[derive(Debug, Serialize)]
pub struct Job {
    pub id: String,
    pub state: State,
    /// How it goes or went, for people.
    pub text: String,
}

/// Where a job stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Running,
    Paused,
    Done,
    Aborted,
    Failed,
}

/// The id of a backup's job.
pub fn of_backup(number: u64) -> String {
    format!("backup-{number}")
}

/// The id of the job that drains a node.
pub fn of_drain(node: u64) -> String {
    format!("drain-{node}")
}

/// The id of the resharding that begins with this event, if one does.
pub fn of_resharding(event: &Event) -> Option<String> {
    (event.kind == "resharding-begun").then(|| format!("resharding-{}", event.id))
}

/// All that are remembered. `history` is oldest first.
pub fn all<'a>(
    status: &StatusReply,
    backups: &BackupsReply,
    history: impl Iterator<Item = &'a Event>,
) -> Vec<Job> {
    let Some(topology) = &status.topology else { return Vec::new() };
    let mut jobs = vec![plan(status, topology)];
    jobs.extend(topology.nodes.iter().filter_map(|node| drain(status, topology, node)));
    jobs.extend(reshardings(status, history));
    jobs.extend(backups.backups.iter().map(|backup| {
        let stored =
            format!("{}: {} of {} shards stored", backup.id, backup.parts.len(), backup.shards);
        let (state, text) = match (backup.ended_ms, backup.error.as_str()) {
            (0, _) => (State::Running, stored),
            (_, "") => (State::Done, stored),
            (_, error) => (State::Failed, error.to_owned()),
        };
        Job { id: of_backup(backup.number), state, text }
    }));
    jobs
}

fn plan(status: &StatusReply, topology: &Topology) -> Job {
    let wanted = topology.spec.as_ref().map_or(0, |spec| spec.replicas);
    let shards = topology.shards.iter().filter_map(|shard| {
        let copies = status.copies.iter().find(|copies| copies.shard == shard.id);
        match copies.map_or((0, ""), |copies| (copies.there, copies.progress.as_str())) {
            (there, "") if there == wanted => None,
            (there, "") => Some(format!("shard {}: {there} of {wanted} replicas", shard.id)),
            (_, progress) => Some(format!("shard {}: {progress}", shard.id)),
        }
    });
    let nodes = awaited_for_persistence(status, topology).map(|node| {
        format!("{} is not known to go by the persistence mode", names::name(topology, node))
    });
    let left: Vec<String> = shards.chain(nodes).collect();
    let (state, text) = match left.is_empty() {
        true => (State::Done, "the cluster is as planned".to_owned()),
        false => (State::Running, left.join("; ")),
    };
    Job { id: PLAN.to_owned(), state, text }
}

/// The nodes that are not known to go by the cluster's persistence mode, and could answer writes by another one. One that is
/// away hears of it from the others when it is back, unless it can serve a shard without any that knows.
pub fn awaited_for_persistence<'a>(
    status: &'a StatusReply,
    topology: &'a Topology,
) -> impl Iterator<Item = u64> + 'a {
    let mode = topology.spec.as_ref().map_or(0, |spec| spec.persistence);
    let knows = move |node| status.nodes.iter().any(|it| it.node == node && it.persistence == mode);
    let may_serve = move |node| {
        topology.shards.iter().any(|shard| {
            let votes = [ReplicaRole::Voter, ReplicaRole::Leaving];
            let voters = || shard.replicas.iter().filter(|it| votes.contains(&it.role()));
            // Which of them are a majority then depends on how far the group has followed.
            let changes = voters().any(|it| it.role() == ReplicaRole::Leaving);
            let unaware = voters().filter(|it| !knows(it.node)).count();
            voters().any(|it| it.node == node) && (changes || 2 * unaware > voters().count())
        })
    };
    let behind = status.nodes.iter().filter(move |node| node.persistence != mode);
    behind.filter(move |it| it.health() == NodeHealth::Up || may_serve(it.node)).map(|it| it.node)
}

/// `None`: the node is not being drained, or not any more.
pub fn drain(status: &StatusReply, topology: &Topology, node: &NodeInfo) -> Option<Job> {
    let seen = status.nodes.iter().find(|seen| seen.node == node.id);
    let leads = seen.is_none_or(|seen| seen.replicas.iter().any(|replica| replica.serving));
    let (state, what) = match node.duty() {
        NodeDuty::Serves => return None,
        NodeDuty::Restarts if leads => (State::Running, "hands its primaries over"),
        NodeDuty::Restarts => (State::Done, "leads nothing"),
        NodeDuty::Drained if condition::hosts(topology, node.id) => {
            (State::Running, "moves its replicas away")
        }
        NodeDuty::Drained => (State::Done, "has no replicas"),
    };
    Some(Job {
        id: of_drain(node.id),
        state,
        text: format!("{} {what}", names::name(topology, node.id)),
    })
}

/// There is one at a time, so an end belongs to the beginning before it.
fn reshardings<'a>(status: &StatusReply, history: impl Iterator<Item = &'a Event>) -> Vec<Job> {
    let mut jobs = Vec::new();
    for event in history {
        jobs.extend(of_resharding(event).map(|id| Job {
            id,
            state: State::Running,
            text: event.text.clone(),
        }));
        let state = match event.kind.as_str() {
            "resharding-done" => State::Done,
            "resharding-aborted" => State::Aborted,
            _ => continue,
        };
        if let Some(job) = jobs.last_mut() {
            (job.state, job.text) = (state, event.text.clone());
        }
    }
    let open = jobs.last_mut().filter(|job| job.state == State::Running);
    if let Some((job, progress)) = open.zip(Progress::of(status)) {
        job.state = if progress.paused { State::Paused } else { State::Running };
        job.text = progress.to_string();
    }
    jobs
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::v1::{ClusterSpec, NodeStatus, PersistenceMode, ReplicaInfo, ShardInfo};

    #[test]
    fn a_mode_does_not_hold_while_a_majority_is_away_that_has_not_heard_of_it() {
        let (always, role) = (PersistenceMode::AofAlways.into(), ReplicaRole::Voter.into());
        let replicas = (1..=3).map(|node| ReplicaInfo { node, role, ..Default::default() });
        let topology = Topology {
            spec: Some(ClusterSpec { persistence: always, ..Default::default() }),
            shards: vec![ShardInfo { replicas: replicas.collect(), ..Default::default() }],
            ..Default::default()
        };
        let awaited = |knowing: u64, health: NodeHealth| -> Vec<u64> {
            let nodes = (1..=3).map(|node| {
                let persistence = if node <= knowing { always } else { 0 };
                NodeStatus { node, health: health.into(), persistence, ..Default::default() }
            });
            let status = StatusReply { nodes: nodes.collect(), ..Default::default() };
            awaited_for_persistence(&status, &topology).collect()
        };
        assert_eq!(awaited(2, NodeHealth::Up), [3]);
        assert_eq!(awaited(2, NodeHealth::ObjectivelyDown), [0; 0]);
        assert_eq!(awaited(1, NodeHealth::ObjectivelyDown), [2, 3]);
    }
}
