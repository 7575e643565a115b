//! The core of an instance without clients can lie dormant: no links, no ticks, no metadata. It keeps its session, so the
//! shards get no further lanes when it wakes.

use super::WorkerCore;
use super::index::ClientIndex;

impl WorkerCore {
    /// Whether there is no client, and nothing that one has left behind needs links or ticks.
    pub(crate) fn is_unused(&self) -> bool {
        self.base.clients.len() == 0
            && self.base.clients.pause.is_none()
            && self.base.upstream.unanswered().0 == 0
            && self.cross_shard.numbers().is_empty()
    }

    /// The shell has dropped all links of an unused core, or is about to make them. That says nothing about the nodes.
    pub(crate) fn reset_links(&mut self) {
        self.base.upstream.reset_links();
    }

    /// The instance is deleted: all clients are closed at once.
    pub(crate) fn cut_off_all(&mut self) {
        let indexes: Vec<ClientIndex> = self.base.clients.iter().map(|(index, _)| index).collect();
        for index in indexes {
            self.base.clients.cut_off(index);
        }
        self.settle();
    }
}
