//! What survives a restart.

use holdfast_proto::ids::{LogIndex, RaftId, ShardId, Term};
use holdfast_proto::v1;

use crate::log::LogWrite;

/// A log entry as the raft crate holds it. Its data are reference counted.
pub use raft::eraftpb::Entry;

/// Term, vote and commit index. Term and vote are synced before any message that depends on them;
/// the commit index may lag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    pub term: Term,
    /// 0: no vote in this term.
    pub vote: RaftId,
    pub commit: LogIndex,
}

/// Index, term and membership of a checkpoint.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CheckpointMeta {
    /// The last entry whose effects are in the checkpoint.
    pub index: LogIndex,
    /// That entry's term.
    pub term: Term,
    /// The membership as of that entry.
    pub membership: v1::Membership,
    /// The last recovery whose entry is in the checkpoint.
    pub recovery: u64,
}

/// The last recovery that a replica takes part in; see [`crate::recovery`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// Counts the recoveries of the group; 0: none.
    pub number: u64,
    /// Only a log that ends here or later may lead until the recovery's entry is committed.
    pub floor: (Term, LogIndex),
}

impl From<&v1::ShardRecovery> for Recovery {
    fn from(declared: &v1::ShardRecovery) -> Self {
        let floor = (Term(declared.floor_term), LogIndex(declared.floor_index));
        Self { number: declared.number, floor }
    }
}

/// What a log store holds of one group.
#[derive(Clone, Debug, PartialEq)]
pub struct StoredState {
    pub raft_id: RaftId,
    pub hard_state: HardState,
    /// The newest checkpoint that is durable. Its index is [`StoredState::GENESIS`] in a founding
    /// group without one (the state is empty) and 0 in a replica that has not joined yet.
    /// The executor starts from this very checkpoint.
    pub checkpoint: CheckpointMeta,
    /// Index and term of the last entry that was removed from the front of the log:
    /// `truncated <= checkpoint.index`.
    pub truncated: (LogIndex, Term),
    /// Index and term of the last entry: `last >= truncated`.
    pub last: (LogIndex, Term),
    pub recovery: Recovery,
}

impl StoredState {
    /// A founding group starts as if entry 1 had been removed after a checkpoint. So every replica
    /// that joins later is behind the log's start and receives a snapshot, which tells it the
    /// membership.
    pub const GENESIS: LogIndex = LogIndex(1);
    /// The term of that entry, and the first term of a group.
    pub const GENESIS_TERM: Term = Term(1);

    /// The state of a founding member.
    pub fn founding(raft_id: RaftId, voters: &[RaftId]) -> Self {
        let genesis = (Self::GENESIS, Self::GENESIS_TERM);
        Self {
            raft_id,
            hard_state: HardState {
                term: Self::GENESIS_TERM,
                vote: RaftId(0),
                commit: Self::GENESIS,
            },
            checkpoint: CheckpointMeta {
                index: Self::GENESIS,
                term: Self::GENESIS_TERM,
                membership: v1::Membership {
                    voters: voters.iter().map(|id| id.0).collect(),
                    ..Default::default()
                },
                recovery: 0,
            },
            truncated: genesis,
            last: genesis,
            recovery: Recovery::default(),
        }
    }

    /// The index of the state with which the shard of a restored instance begins. No entry there has so early a term.
    pub const ORIGIN: LogIndex = LogIndex(Self::GENESIS.0 + 1);

    /// The first write of a founding member that begins with a checkpoint at [`Self::ORIGIN`].
    pub fn founding_from_origin(shard: ShardId, raft_id: RaftId, voters: &[RaftId]) -> LogWrite {
        let Self { checkpoint, hard_state, .. } = Self::founding(raft_id, voters);
        LogWrite {
            shard,
            raft_id,
            reset: Some(CheckpointMeta { index: Self::ORIGIN, ..checkpoint }),
            hard_state: Some(HardState { commit: Self::ORIGIN, ..hard_state }),
            sync: true,
            ..Default::default()
        }
    }

    /// In what it contradicts itself, for people.
    pub fn contradiction(&self) -> Option<String> {
        let (last, last_term) = self.last;
        let (HardState { term, commit, .. }, recorded) = (self.hard_state, self.checkpoint.index);
        if commit > last {
            Some(format!("commit index {commit} is beyond the log's end {last}"))
        } else if recorded > last {
            Some(format!("checkpoint {recorded} is beyond the log's end {last}"))
        } else if self.truncated.0 > recorded {
            Some(format!(
                "the log starts after {}, the checkpoint is at {recorded}",
                self.truncated.0
            ))
        } else if term < last_term {
            Some(format!("{term} is stored, but the last entry is of {last_term}"))
        } else {
            None
        }
    }

    /// The write that makes these data those of `raft_id`, the only voter of its group: a majority of the
    /// former group is gone for good. Its term is above `term`, which that is known to have reached.
    pub fn refounded(&self, shard: ShardId, raft_id: RaftId, term: Term) -> LogWrite {
        let term = Term(self.hard_state.term.0.max(term.0) + 1);
        let membership = v1::Membership { voters: vec![raft_id.0], ..Default::default() };
        LogWrite {
            shard,
            raft_id,
            checkpoint: Some(CheckpointMeta { membership, ..self.checkpoint.clone() }),
            hard_state: Some(HardState { term, vote: RaftId(0), ..self.hard_state }),
            sync: true,
            ..Default::default()
        }
    }

    /// The write that makes these data those of `raft_id`, a learner that takes this voter's place: it goes on
    /// from this log, whose end raft corrects, and has promised nothing.
    pub fn continued(&self, shard: ShardId, raft_id: RaftId) -> LogWrite {
        LogWrite {
            shard,
            raft_id,
            checkpoint: Some(self.checkpoint.clone()),
            hard_state: Some(HardState { vote: RaftId(0), ..self.hard_state }),
            sync: true,
            ..Default::default()
        }
    }

    /// The state of a replica that joins an existing group.
    pub fn joining(raft_id: RaftId) -> Self {
        Self {
            raft_id,
            hard_state: HardState::default(),
            checkpoint: CheckpointMeta::default(),
            truncated: Default::default(),
            last: Default::default(),
            recovery: Recovery::default(),
        }
    }
}
