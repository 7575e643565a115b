//! A drained node stays drained until an operator resumes or removes it, also when a supervisor starts it again.
//!
//! In the metadata, a restart ends the duty of a node without replicas. Sentinels of all builds must apply that record alike, so
//! the leader renews the drain with a record of its own, before it places any replica.

use std::collections::BTreeMap;

use holdfast_proto::v1::{NodeDuty, Topology};

use crate::metadata::command::{Command, SetDuty};

/// Of the leading sentinel.
#[derive(Debug, Default)]
pub(super) struct Drains {
    /// By node: the incarnation in which it was last seen drained.
    drained: BTreeMap<u64, u64>,
}

impl Drains {
    /// Drains again those whose drain a restart has ended.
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::v1::NodeInfo;

    #[test]
    fn a_restart_does_not_end_a_drain_but_an_operator_does() {
        use NodeDuty::{Drained, Serves};
        let mut drains = Drains::default();
        let mut look = |(duty, incarnation): (NodeDuty, u64)| {
            let (duty, heartbeat_addr) = (duty.into(), "db:7003".to_owned());
            let node = NodeInfo { id: 4, duty, incarnation, heartbeat_addr, ..Default::default() };
            drains.renewals(&Topology { nodes: vec![node], ..Default::default() }).len()
        };
        assert_eq!([(Drained, 1), (Serves, 2), (Serves, 2)].map(&mut look), [0, 1, 1]);
        assert_eq!([(Drained, 2), (Serves, 2), (Serves, 3)].map(&mut look), [0, 0, 0]);
    }
}
