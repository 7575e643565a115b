//! What follows from what replicas say of themselves.

use crate::v1::ReplicaStatus;

impl ReplicaStatus {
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
