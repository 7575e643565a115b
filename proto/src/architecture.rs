//! All nodes of a cluster run on one processor architecture.
//!
//! Every replica executes every script, and Lua's arithmetic and conversions are those of C: `%` beyond 2^53, the sign of NaN and
//! out-of-range casts differ between x86-64 and ARM, so replicas on both would diverge.

use crate::v1;

/// A node would be the first of its architecture in the cluster.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this node runs on {own}, and the cluster's nodes on {others}: replicas would diverge, because scripts give different \
     results there. Start it on {others}; to change the architecture, restore a backup into a new cluster"
)]
pub struct OtherArchitecture {
    own: String,
    others: String,
}

impl v1::Topology {
    /// Whether `node` may register. Nodes that name no architecture count for none.
    pub fn check_architecture(&self, node: &v1::NodeInfo) -> Result<(), OtherArchitecture> {
        let own = &node.architecture;
        let members = self.nodes.iter().filter(|it| !it.peer_addr.is_empty());
        let (itself, others): (Vec<_>, Vec<_>) =
            members.partition(|it| it.instance == node.instance);
        // A member that names its architecture for the first time has been upgraded in place: refusing it would cost a replica.
        let is_unchanged =
            itself.iter().any(|it| it.architecture.is_empty() || it.architecture == *own);
        if own.is_empty() || is_unchanged || others.iter().any(|it| it.architecture == *own) {
            return Ok(());
        }
        match others.iter().find(|it| !it.architecture.is_empty()) {
            Some(other) => {
                Err(OtherArchitecture { own: own.clone(), others: other.architecture.clone() })
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(instance: usize, architecture: &str) -> v1::NodeInfo {
        v1::NodeInfo {
            instance: instance.to_string(),
            peer_addr: format!("host-{instance}:1"),
            architecture: architecture.to_owned(),
            ..Default::default()
        }
    }

    fn cluster(architectures: &[&str]) -> v1::Topology {
        let nodes = architectures.iter().enumerate().map(|(at, name)| node(at, name)).collect();
        v1::Topology { nodes, ..Default::default() }
    }

    #[test]
    fn a_node_of_another_architecture_is_refused() {
        let mut cluster = cluster(&["x86_64", "x86_64"]);
        let (new, moved) = (node(7, "aarch64"), node(0, "aarch64"));
        assert_eq!(cluster.check_architecture(&node(7, "x86_64")), Ok(()));
        assert!(cluster.check_architecture(&new).is_err());
        assert!(cluster.check_architecture(&moved).is_err());
        cluster.nodes[1].peer_addr.clear();
        assert_eq!(cluster.check_architecture(&moved), Ok(()), "the other node was removed");
    }

    #[test]
    fn nodes_that_named_no_architecture_are_upgraded_and_rolled_back() {
        let cluster = cluster(&["", "x86_64", "aarch64"]);
        for member in [node(0, "riscv64"), node(1, "x86_64"), node(2, "aarch64"), node(1, "")] {
            assert_eq!(cluster.check_architecture(&member), Ok(()));
        }
    }
}
