//! Every node keeps every name that any client is subscribed to, and `maxmemory` does not count them. So those of all
//! proxies together have a part of the smallest node's memory.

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
        let nodes = topology.nodes.iter().filter(|node| !node.link_addr.is_empty());
        // One that has crashed is still listed when it is back.
        let proxies: BTreeSet<_> = topology.proxies.iter().map(|proxy| &proxy.admin_addr).collect();
        let smallest =
            nodes.map(|node| topology.memory_share(node)).filter(|bytes| *bytes > 0).min();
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

    /// Room for these new names of a client that holds so many bytes of others, if there is that much.
    pub(super) fn claim<'a>(
        &self,
        held: usize,
        names: impl Iterator<Item = &'a [u8]>,
    ) -> Option<Claim> {
        let more: usize = names.map(bytes_of).sum();
        let max = match self.share_bytes {
            Some(share) if more > 0 => {
                if held + more <= MODEST_BYTES {
                    share
                } else {
                    share / 4 * 3
                }
            }
            _ => usize::MAX,
        };
        let with_more = |all: usize| Some(all + more).filter(|all| *all <= max);
        self.all.0.try_update(Ordering::Relaxed, Ordering::Relaxed, with_more).ok()?;
        Some(Claim { all: self.all.clone(), bytes: more })
    }
}

/// Keeps other workers from the room while the names are taken one by one.
pub(crate) struct Claim {
    all: Registered,
    bytes: usize,
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.all.0.fetch_sub(self.bytes, Ordering::Relaxed);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_workers_do_not_get_the_same_room() {
        let all = Registered::default();
        let [one, other] =
            [(); 2].map(|()| Room { all: all.clone(), own: 0, share_bytes: Some(1 << 20) });
        let name = vec![b'c'; 500_000];
        let claim = |room: &Room| room.claim(0, [&name[..]].into_iter());
        let first = claim(&one);
        assert!(first.is_some() && claim(&other).is_none());
        drop(first);
        assert!(claim(&other).is_some());
    }
}
