//! The executors of a simulated node. They take turns of their own, or between the steps of a consensus loop's turn,
//! as their threads do.

use super::History;
use super::hosted::Hosted;
use crate::shared::NodeShared;
use crate::shared::messages::ToExecutor;
use holdfast_proto::ids::ShardId;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

#[derive(Default)]
pub(crate) struct Executors {
    pub(super) hosted: BTreeMap<ShardId, Hosted>,
    pub(super) history: Vec<History>,
    /// While a consensus loop has them: each bit, from the lowest on, says whether one with input takes a turn.
    pub(super) chances: u64,
    /// Those that have.
    pub(super) interleaved: Vec<ShardId>,
}

impl Executors {
    pub(super) fn has_input(&self, shard: ShardId) -> bool {
        self.hosted.get(&shard).is_some_and(|h| !h.inbox.is_empty() && !h.executor.is_stopped())
    }

    pub(super) fn turn(&mut self, shard: ShardId, node: &NodeShared) {
        let Some(hosted) = self.hosted.get_mut(&shard) else { return };
        if hosted.executor.is_stopped() {
            return;
        }
        let mut inputs = Vec::new();
        hosted.inbox.take(&mut inputs);
        hosted.held.append(&mut inputs);
        if hosted.is_paused(&node.stop) {
            return;
        }
        let mut inputs = std::mem::take(&mut hosted.held);
        let raft_id = hosted.raft_id;
        for input in &inputs {
            match input {
                ToExecutor::Committed(entries) => {
                    let applied = |entry| History::Applied { shard, raft_id, entry };
                    self.history.extend(entries.iter().cloned().map(applied));
                }
                ToExecutor::Restore(index) => {
                    self.history.push(History::Loaded { shard, raft_id, index: *index });
                }
                _ => {}
            }
        }
        let repairs = |hosted: &Hosted| hosted.shared.counters.repairs.load(Ordering::Relaxed);
        let before = repairs(hosted);
        hosted.turn(&mut inputs, &node.stop, node.incarnation % 4 == 1);
        self.history.extend((before..repairs(hosted)).map(|_| History::Repaired));
    }
}

impl crate::raft::sim::Interleave for Executors {
    /// A consensus loop is between two steps.
    fn interleave(&mut self, node: &NodeShared) {
        let ready: Vec<_> = self.hosted.keys().copied().filter(|it| self.has_input(*it)).collect();
        for shard in ready {
            if self.chances & 1 == 1 && node.stop.reason().is_none() {
                self.turn(shard, node);
                self.interleaved.push(shard);
            }
            self.chances = self.chances.rotate_right(1);
        }
    }
}
