//! `/ready`: whether the cluster could do without another node for the sake of this one. Rolling updates go by it.

use holdfast_proto::ids::{NodeId, ShardId};
use holdfast_proto::v1::{self, ReplicaRole};

/// What a node that is not ready waits for. `status` is that of an open replica.
pub(crate) fn waits_for(
    topology: &v1::Topology,
    node: NodeId,
    status: impl Fn(ShardId) -> Option<v1::ReplicaStatus>,
) -> Option<String> {
    topology.shards.iter().find_map(|shard| {
        let replica = shard.replicas.iter().find(|replica| replica.node() == node)?;
        let status = status(shard.id()).filter(|status| status.raft_id == replica.raft_id);
        let to = match (replica.role(), status) {
            (ReplicaRole::Learner, _) => "get its vote",
            (ReplicaRole::Voter, None) => "be loaded",
            (ReplicaRole::Voter, Some(status)) if status.membership.is_none() => "be loaded",
            (ReplicaRole::Voter, Some(status)) if status.catches_up => "catch up",
            // Nobody counts on one that is in reserve, or leaves.
            _ => return None,
        };
        Some(format!("its replica of shard {} to {to}", shard.id))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_ready_when_its_copies_count() {
        let waits = |role: ReplicaRole, catches_up: Option<bool>| {
            let replica =
                v1::ReplicaInfo { raft_id: 7, node: 2, role: role.into(), ..Default::default() };
            let shard = v1::ShardInfo { id: 4, replicas: vec![replica], ..Default::default() };
            let topology = v1::Topology { shards: vec![shard], ..Default::default() };
            let membership = Some(v1::Membership::default());
            let open = v1::ReplicaStatus { raft_id: 7, membership, ..Default::default() };
            let status = |_| Some(v1::ReplicaStatus { catches_up: catches_up?, ..open.clone() });
            assert_eq!(waits_for(&topology, NodeId(3), status), None);
            waits_for(&topology, NodeId(2), status)
        };
        assert_eq!(waits(ReplicaRole::Voter, None).unwrap(), "its replica of shard 4 to be loaded");
        assert!(waits(ReplicaRole::Voter, Some(true)).unwrap().ends_with("catch up"));
        assert!(waits(ReplicaRole::Learner, Some(false)).unwrap().ends_with("get its vote"));
        assert_eq!(waits(ReplicaRole::Voter, Some(false)), None);
        assert_eq!(waits(ReplicaRole::Reserve, None), None);
    }
}
