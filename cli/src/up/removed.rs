//! Tells the nodes that an operator has removed: the sentinels would refuse them at every start.

use super::status_line::StatusLine;
use super::supervisor::Process;
use crate::cluster::ClusterAccess;
use std::path::Path;

/// Suspends the restarts of removed nodes, and resumes them if a node is known again or its data directory is emptied.
pub(super) async fn follow(
    data_dir: &Path,
    access: &ClusterAccess,
    processes: &mut [Process],
    status: &StatusLine,
) {
    let is_candidate = |process: &Process| {
        process.role == "node" && (process.has_died_lately() || process.is_suspended)
    };
    if !processes.iter().any(is_candidate) {
        return;
    }
    // Sentinels without shards have lost their metadata, and get it back from the nodes.
    let Some(topology) = access.topology().await.ok().filter(|it| !it.shards.is_empty()) else {
        return;
    };
    for process in processes.iter_mut().filter(|process| is_candidate(process)) {
        let dir = data_dir.join(&process.name);
        let is_removed =
            node_id(&dir).is_some_and(|id| topology.nodes.iter().all(|node| node.id != id));
        if is_removed && !process.is_suspended {
            status.say(&format!(
                "{} was removed from the cluster and is not started again; delete {} to have it join as a new node",
                process.name,
                dir.display()
            ));
        }
        process.is_suspended = is_removed;
    }
}

/// `None` until the node has registered.
fn node_id(dir: &Path) -> Option<u64> {
    let identity: serde_json::Value =
        serde_json::from_slice(&std::fs::read(dir.join("identity.json")).ok()?).ok()?;
    identity["node-id"].as_u64().filter(|id| *id != 0)
}
