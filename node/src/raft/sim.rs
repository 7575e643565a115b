//! What the simulation sees of a consensus loop, and where it interleaves the executors.

use super::ConsensusLoop;
use crate::shared::NodeShared;
use holdfast_consensus::{Committed, Replica};
use holdfast_proto::ids::{RaftId, ShardId};

/// A simulation's executors, which take turns between the steps of a loop as their threads would.
pub(crate) trait Interleave: std::any::Any + Send {
    fn interleave(&mut self, node: &NodeShared);
}

/// Empty in processes that are only built with the simulation.
#[derive(Default)]
pub(super) struct Probes {
    /// Lent for a turn.
    executors: Option<Box<dyn Interleave>>,
    /// For the check that no reply leaves before its commit.
    committed: Option<Vec<(ShardId, RaftId, Committed)>>,
}

impl Probes {
    pub(super) fn interleave(&mut self, node: &NodeShared) {
        if let Some(executors) = &mut self.executors {
            executors.interleave(node);
        }
    }

    pub(super) fn note_committed(
        &mut self,
        shard: ShardId,
        raft_id: RaftId,
        entries: &[Committed],
    ) {
        if let Some(history) = &mut self.committed {
            history.extend(entries.iter().map(|entry| (shard, raft_id, entry.clone())));
        }
    }
}

impl ConsensusLoop {
    pub(crate) fn executors(&mut self) -> &mut Option<Box<dyn Interleave>> {
        &mut self.shell.probes.executors
    }

    /// The entries whose commit it has learnt since this was last called; none before the first call.
    pub(crate) fn take_committed(&mut self) -> Vec<(ShardId, RaftId, Committed)> {
        self.shell.probes.committed.replace(Vec::new()).unwrap_or_default()
    }

    pub(crate) fn replica(&self, shard: ShardId) -> Option<&Replica> {
        self.groups.get(shard).map(|group| &group.replica)
    }
}
