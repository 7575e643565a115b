//! What the nodes know of the cluster, for sentinels that have lost some of it or all.
//!
//! Sentinels whose folders are all empty cannot tell that the cluster is not new, and found an empty one. A node that
//! starts tells them otherwise. They do not go on from that by themselves: users and passwords would be those of the
//! founding again. Until an operator says so, nodes and proxies work as they do when no sentinel answers.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use holdfast_proto::v1;
use tokio::task::JoinSet;

use crate::orders::Orders;

/// For whoever starts meanwhile.
pub(crate) const FORGOTTEN: &str = "all sentinels have lost their data: `holdfast recover sentinels` has them go on from the nodes'";

/// The newest topology that a node has brought to a cluster without shards.
#[derive(Default)]
pub(crate) struct Reminder(Mutex<Option<v1::Topology>>);

impl Reminder {
    /// True for the first one.
    pub(crate) fn keep(&self, brought: v1::Topology) -> bool {
        let mut kept = self.lock();
        let first = kept.is_none();
        if kept.as_ref().is_none_or(|kept| kept.version < brought.version) {
            *kept = Some(brought);
        }
        first
    }

    /// What a cluster like `own` has forgotten.
    pub(crate) fn beside(&self, own: &v1::Topology) -> Option<v1::Topology> {
        self.lock().clone().filter(|_| own.shards.is_empty())
    }

    fn lock(&self) -> MutexGuard<'_, Option<v1::Topology>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What came of asking the nodes.
#[derive(Default)]
pub(crate) struct Inquiry {
    /// `None`: nobody has answered.
    pub(crate) newest: Option<v1::Topology>,
    /// Control addresses.
    answered: BTreeSet<String>,
}

impl Inquiry {
    /// Asks the nodes of `start`, and those that their answers name.
    pub(crate) async fn make(orders: &Arc<Orders>, start: &v1::Topology) -> Self {
        let (mut found, mut asked) = (Self::default(), BTreeSet::new());
        loop {
            let mut answers = JoinSet::new();
            for node in &found.newest.as_ref().unwrap_or(start).nodes {
                let (orders, addr) = (Arc::clone(orders), node.control_addr.clone());
                if !addr.is_empty() && asked.insert(addr.clone()) {
                    answers.spawn(async move { (orders.known_topology(&addr).await, addr) });
                }
            }
            if answers.is_empty() {
                return found;
            }
            for (answer, addr) in answers.join_all().await {
                let Some(heard) = answer.ok().filter(|t| t.cluster_id == start.cluster_id) else {
                    continue;
                };
                found.answered.insert(addr);
                if found.newest.as_ref().is_none_or(|newest| newest.version < heard.version) {
                    found.newest = Some(heard);
                }
            }
        }
    }

    /// The topology to go on from. A node that is silent may know a newer one, unless it is `lost` anyway.
    pub(crate) fn verdict(self, lost: &[String]) -> Result<v1::Topology, String> {
        let newest = self.newest.ok_or("no node answers: start them")?;
        let is_silent = |node: &&v1::NodeInfo| {
            !node.control_addr.is_empty()
                && !self.answered.contains(&node.control_addr)
                && !lost.contains(&node.link_addr)
        };
        let silent: Vec<&str> =
            newest.nodes.iter().filter(is_silent).map(|node| node.link_addr.as_str()).collect();
        match silent.first() {
            None => Ok(newest),
            Some(first) => Err(format!(
                "a node that does not answer may know more: start {}. If its disk is gone for good: --lost {first}",
                silent.join(" and ")
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_has_answered_or_is_given_up() {
        let node = |name: &str| v1::NodeInfo {
            link_addr: format!("{name}:1"),
            control_addr: format!("{name}:4"),
            ..Default::default()
        };
        let nodes = vec![node("a"), node("b"), v1::NodeInfo::default()];
        let inquiry = || Inquiry {
            newest: Some(v1::Topology { nodes: nodes.clone(), ..Default::default() }),
            answered: ["a:4".to_owned()].into(),
        };
        assert!(inquiry().verdict(&[]).unwrap_err().ends_with("--lost b:1"));
        assert!(inquiry().verdict(&["b:1".to_owned()]).is_ok());
        assert!(Inquiry::default().verdict(&[]).is_err());
    }
}
