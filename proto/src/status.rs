//! What follows from what replicas say of themselves, and from what is recorded of a shard.

use crate::ids::NodeId;
use crate::v1::{ReplicaStatus, ShardCopy, ShardInfo};

impl ShardCopy {
    /// Nothing but a checkpoint is left of it. Its term was in the log, so it has that of the founding, in which no primary is elected.
    pub fn is_checkpoint_alone(&self) -> bool {
        self.last_term == 1 && self.last_index > 1
    }
}

impl ShardInfo {
    /// The node that was told to restore it from its backups, until a primary has been recorded since.
    pub fn restoring_node(&self) -> Option<NodeId> {
        let is_open = |term| self.primary_node == 0 && self.term <= term;
        let heir = self.replicas.iter().find(|replica| {
            replica.origin.is_some_and(|origin| origin.raft_id == 0 && is_open(origin.term))
        });
        heir.map(|replica| NodeId(replica.node))
    }
}

impl ReplicaStatus {
    /// A replica without room stays behind when it lacks more entries than this, for nodes and sentinels alike. One more or
    /// less does not matter: the replica that takes over gets the rest first.
    pub const KEEPS_UP_WITHIN: u64 = 128;

    /// Whether the shard can do without another replica for the sake of this one. One that lost power, for
    /// instance, runs and answers, and is no help before it is replaced; nor is one that is still being opened, and
    /// does not know yet who the members are.
    pub fn takes_part(&self) -> bool {
        self.membership.is_some() && !self.held && !self.recovering && !self.stands_still
    }

    /// Whether it could serve in a moment, if the primary has committed so much. Few entries may take minutes.
    pub fn is_up_to_date(&self, commit_index: u64) -> bool {
        /// Some hundred milliseconds of a busy shard.
        const LAG_ENTRIES_MAX: u64 = 10_000;
        self.applied_index + LAG_ENTRIES_MAX >= commit_index
            && (self.serving || !self.applies_late)
            && !self.needs_checkpoint
            && !self.catches_up
    }
}
