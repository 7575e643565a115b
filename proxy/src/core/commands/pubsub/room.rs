//! Every node keeps every name that any client is subscribed to, and `maxmemory` does not count them. So those of all
//! proxies together have a part of the smallest node's memory.

use holdfast_proto::bugs::{self, Bug};
use holdfast_proto::v1;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const MEMORY_PART: u64 = 8;
/// What a node takes for a name besides its text.
const NAME_BYTES: usize = 200;
/// The last quarter is kept for clients that have no more than this.
const MODEST_BYTES: usize = 16 << 10;

pub(crate) const NO_ROOM: &str = "OOM the nodes have no memory for more subscriptions";

/// Bytes that the workers of a proxy have registered together.
#[derive(Clone, Debug, Default)]
pub struct Registered(Arc<AtomicUsize>);

/// One worker's part of it.
pub(super) struct Room {
    all: Registered,
    own: usize,
    /// What all may take. `None`: no node has said what memory it has.
    share_bytes: Option<usize>,
}

impl Room {
    pub(super) fn new(all: Registered) -> Self {
        Self { all, own: 0, share_bytes: None }
    }

    pub(super) fn follow(&mut self, topology: &v1::Topology) {
        let nodes = || topology.nodes.iter().filter(|node| !node.link_addr.is_empty());
        let of_node = |node: &v1::NodeInfo| {
            let users = nodes().filter(|other| other.memory_pool == node.memory_pool).count();
            node.memory_bytes / users as u64
        };
        // One that has crashed is still listed when it is back.
        let proxies: BTreeSet<_> = topology.proxies.iter().map(|proxy| &proxy.admin_addr).collect();
        let smallest = nodes().map(of_node).filter(|bytes| *bytes > 0).min();
        self.share_bytes =
            smallest.map(|bytes| (bytes / MEMORY_PART) as usize / proxies.len().max(1));
    }

    pub(super) fn take(&mut self, name: &[u8]) {
        self.own += bytes_of(name);
        self.all.0.fetch_add(bytes_of(name), Ordering::Relaxed);
    }

    pub(super) fn give_back(&mut self, name: &[u8]) {
        self.own -= bytes_of(name);
        self.all.0.fetch_sub(bytes_of(name), Ordering::Relaxed);
    }

    /// Whether a client that holds so many bytes of names may bring these new ones.
    pub(super) fn fits<'a>(&self, held: usize, names: impl Iterator<Item = &'a [u8]>) -> bool {
        let more: usize = names.map(bytes_of).sum();
        let Some(share) = self.share_bytes.filter(|_| more > 0) else { return true };
        let max = if held + more <= MODEST_BYTES { share } else { share / 4 * 3 };
        self.all.0.load(Ordering::Relaxed) + more <= max || bugs::active(Bug::NodesKeepAnyChannels)
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        self.all.0.fetch_sub(self.own, Ordering::Relaxed);
    }
}

pub(crate) fn bytes_of(name: &[u8]) -> usize {
    name.len() + NAME_BYTES
}
