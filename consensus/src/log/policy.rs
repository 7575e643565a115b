//! When the entries of a group count as persisted. The groups in one log may differ in that.

use holdfast_proto::ids::ShardId;
use std::collections::BTreeMap;

/// Of one group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SyncPolicy {
    /// Synced to disk.
    #[default]
    Always,
    /// Given to the operating system, which is told to sync every second: survives the death of
    /// the process, not of the machine.
    EverySecond,
    /// Given to the operating system, which syncs when it likes, or when megabytes have gathered.
    Os,
}

/// Of all groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SyncPolicies {
    pub usual: SyncPolicy,
    pub exceptions: BTreeMap<ShardId, SyncPolicy>,
}

impl From<SyncPolicy> for SyncPolicies {
    fn from(usual: SyncPolicy) -> Self {
        Self { usual, exceptions: BTreeMap::new() }
    }
}

impl SyncPolicies {
    /// Whether this group's entries are synced before they count.
    pub(super) fn syncs(&self, shard: ShardId) -> bool {
        *self.exceptions.get(&shard).unwrap_or(&self.usual) == SyncPolicy::Always
    }

    pub(super) fn includes(&self, policy: SyncPolicy) -> bool {
        self.usual == policy || self.exceptions.values().any(|it| *it == policy)
    }
}
