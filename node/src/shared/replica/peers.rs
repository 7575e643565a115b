//! What the consensus loop knows of the other replicas.

use holdfast_platform::sync::lock;
use holdfast_proto::ids::{LogIndex, NodeId, RaftId};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

#[derive(Default)]
pub(crate) struct Peers {
    followers: Mutex<Vec<Follower>>,
    /// By the consensus thread of a primary: the least memory that its data leave to a follower's node.
    pub(crate) followers_memory: AtomicU64,
    /// By the consensus thread of a follower: another one loads its state, says the primary.
    pub(crate) another_loads: AtomicBool,
}

impl Peers {
    pub(crate) fn publish_followers(&self, followers: Vec<Follower>) {
        *lock(&self.followers) = followers;
    }

    /// The other replicas, half a second old at most; none unless this one leads.
    pub(crate) fn followers(&self) -> Vec<Follower> {
        lock(&self.followers).clone()
    }

    pub(super) fn new() -> Self {
        Self { followers_memory: u64::MAX.into(), ..Self::default() }
    }
}

/// What a primary knows of another replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Follower {
    pub(crate) raft_id: RaftId,
    pub(crate) node: NodeId,
    pub(crate) online: bool,
    /// It could take over.
    pub(crate) is_heir: bool,
    /// The last entry known to be stored there.
    pub(crate) matched: LogIndex,
    /// For how long it has been behind without storing anything new.
    pub(crate) lag: Duration,
}
