//! Keeps the duties that operators have given nodes true.

use crate::health::absence::RESTART_MAX;
use crate::health::verdict::Verdict;
use crate::health::view::ClusterView;
use crate::metadata::command::{Command, SetDuty};
use holdfast_proto::ids::NodeId;
use holdfast_proto::v1::{NodeDuty, NodeInfo, Topology};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Debug, Default)]
pub(super) struct Duties {
    /// By node: the incarnation in which it was last seen drained.
    drained: BTreeMap<u64, u64>,
    /// Nodes that are up and have announced a restart, and since when.
    restarting: BTreeMap<NodeId, Duration>,
}

impl Duties {
    /// A node stays drained until an operator resumes or removes it, also when a supervisor starts it again. In the
    /// metadata a restart ends the duty of a node without replicas, and sentinels of all builds must apply that record
    /// alike. So the leader renews the drain with a record of its own.
    pub(super) fn renewals(&mut self, topology: &Topology) -> Vec<Command> {
        let (before, mut renewals) = (std::mem::take(&mut self.drained), Vec::new());
        for node in topology.nodes.iter().filter(|node| !node.heartbeat_addr.is_empty()) {
            let (id, incarnation) = (node.id, node.incarnation);
            if node.duty() == NodeDuty::Drained {
                self.drained.insert(id, incarnation);
            } else if let Some(&former) = before.get(&id).filter(|it| **it != incarnation) {
                // Kept until the renewal is recorded: a proposal may get lost.
                self.drained.insert(id, former);
                let duty = NodeDuty::Drained.into();
                renewals.push(Command::SetDuty(SetDuty { node: id, duty, incarnation }));
            }
        }
        renewals
    }

    /// A node that has announced a restart, and never did it, takes part in everything again.
    pub(super) fn end_restarts(&mut self, now: Duration, view: &ClusterView) -> Vec<Command> {
        let waits =
            |id: &NodeId| view.duty(*id) == NodeDuty::Restarts && view.verdict(*id) == Verdict::Up;
        let waiting = view.topology.nodes.iter().map(NodeInfo::id).filter(waits);
        self.restarting =
            waiting.map(|id| (id, *self.restarting.get(&id).unwrap_or(&now))).collect();
        let over = self.restarting.iter().filter(|(_, since)| now >= **since + RESTART_MAX);
        let (duty, incarnation) = (NodeDuty::Serves.into(), 0);
        over.map(|(node, _)| Command::SetDuty(SetDuty { node: node.0, duty, incarnation }))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_does_not_end_a_drain_but_an_operator_does() {
        use NodeDuty::{Drained, Serves};
        let mut drains = Duties::default();
        let mut look = |(duty, incarnation): (NodeDuty, u64)| {
            let (duty, heartbeat_addr) = (duty.into(), "db:7003".to_owned());
            let node = NodeInfo { id: 4, duty, incarnation, heartbeat_addr, ..Default::default() };
            drains.renewals(&Topology { nodes: vec![node], ..Default::default() }).len()
        };
        assert_eq!([(Drained, 1), (Serves, 2), (Serves, 2)].map(&mut look), [0, 1, 1]);
        assert_eq!([(Drained, 2), (Serves, 2), (Serves, 3)].map(&mut look), [0, 0, 0]);
    }
}
