//! What the threads of a node tell each other. They know these types, and none of each other's code.

use crate::hosting;
use crate::shared::records::{InternalRecord, WriteChunk};
use crate::shared::replica::{Settings, ShardShared};
use crate::storage::checkpoint_disk::CheckpointEvent;
use crate::storage::marker::Position;
use bytes::Bytes;
use holdfast_consensus::{Committed, Replica};
use holdfast_link::Ticket;
use holdfast_platform::sync::Mailbox;
use holdfast_platform::sync::Turns;
use holdfast_proto::frame::ReadHeader;
use holdfast_proto::ids::{InstanceId, LogIndex, NodeId, RaftId, ShardId, Term, WorkerId};
use holdfast_proto::v1;
use holdfast_proto::v1::order_request::Order;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::oneshot;

/// What the consensus thread is told.
pub(crate) enum ToConsensus {
    /// From a link of that instance.
    Writes(InstanceId, WriteChunk),
    /// Records that the primary's executor wants in the log.
    Internal {
        shard: ShardId,
        records: Vec<InternalRecord>,
    },
    /// The log entry of [`ToExecutor::Execute`]; `None` if nothing was executed.
    Executed {
        shard: ShardId,
        term: Term,
        entry: Option<Bytes>,
    },
    /// For another replica; for the leader if none is named.
    Repair {
        shard: ShardId,
        to: Option<RaftId>,
        message: RepairMessage,
    },
    /// A read point is wanted ([`ToExecutor::ReadPoint`] brings it).
    ReadIndex {
        shard: ShardId,
        token: u64,
    },
    Applied {
        shard: ShardId,
        index: LogIndex,
    },
    /// A worker's read that only the consensus loop can answer.
    Progress {
        shard: ShardId,
        question: ProgressQuestion,
    },
    /// An executor has something for the host.
    Tell(HostEvent),
    /// Messages of other replicas.
    Peer(Vec<(ShardId, v1::RaftMessage)>),
    /// Nothing can be sent to a node at present.
    Unreachable(NodeId),
    /// A write of the log writer is done.
    Persisted {
        shard: ShardId,
        number: u64,
    },
    /// Appended to the mailbox by the host.
    Open(Box<GroupParts>),
    /// The replica is not to run here any more; answered when it is gone.
    Close {
        shard: ShardId,
        done: oneshot::Sender<()>,
    },
    Topology(Arc<v1::Topology>),
    CheckpointTaken {
        shard: ShardId,
        index: LogIndex,
    },
    /// A checkpoint was pulled from the leader and is durable.
    Fetched {
        shard: ShardId,
        index: LogIndex,
    },
    FetchFailed {
        shard: ShardId,
        index: LogIndex,
    },
    Order {
        shard: ShardId,
        order: Order,
        asker: OrderAsker,
    },
    Stop,
}

/// See [`holdfast_proto::inquiry::PROGRESS`].
#[derive(Clone, Copy)]
pub(crate) struct ProgressQuestion {
    pub(crate) instance: InstanceId,
    pub(crate) worker: WorkerId,
    pub(crate) tag: u64,
    /// What the executor had applied when the read was due: all earlier writes of its client.
    pub(crate) applied: LogIndex,
    pub(crate) wants_sync: bool,
}

/// What the host opened, for the consensus loop to run.
pub(crate) struct GroupParts {
    pub(crate) replica: Replica,
    pub(crate) handle: ShardHandle,
    pub(crate) seed: u64,
    /// This replica's share of its node.
    pub(crate) queue_bytes: u64,
    /// The same if all replicas are busy.
    pub(crate) fair_queue_bytes: u64,
    pub(crate) persistence: v1::PersistenceMode,
    /// The shard's last one.
    pub(crate) recovery: v1::ShardRecovery,
}

/// Where the outcome of an order goes; the asker may have given up. `None`: no such replica here.
pub(crate) type OrderAsker = oneshot::Sender<Option<v1::OrderReply>>;

/// How to reach one replica's executor and what is known of it.
#[derive(Clone)]
pub(crate) struct ShardHandle {
    pub(crate) shared: Arc<ShardShared>,
    pub(crate) executor: Mailbox<ToExecutor>,
    /// The executor's: who has sent it something quietly helps.
    pub(crate) turns: Arc<Turns<ToExecutor>>,
}

impl ShardHandle {
    /// Answered with the index of a checkpoint once that is durable.
    pub(crate) fn take_checkpoint(&self) -> oneshot::Receiver<LogIndex> {
        let (answer, taken) = oneshot::channel();
        self.executor.send(ToExecutor::Checkpoint(Some(answer)));
        taken
    }

    /// Has another checkpoint take the place of the one at `index`.
    pub(crate) fn report_damaged(&self, index: LogIndex) {
        self.executor.send(ToExecutor::CheckpointEvent(CheckpointEvent::Damaged(index)));
    }
}

/// What the executor is told.
pub(crate) enum ToExecutor {
    /// Entries to apply, following on the last ones.
    Committed(Vec<Committed>),
    Execute(Requests),
    /// From that replica.
    Repair(RaftId, RepairMessage),
    Reads(ReadBatch),
    /// An order of the sentinels.
    MoveSlots(Box<v1::MoveStep>, OrderAsker),
    /// Reads parked under this token may be served once `index` is applied.
    ReadPoint {
        token: u64,
        index: LogIndex,
    },
    /// The replica became or ceased to be the primary; the shared state says which.
    RoleChanged,
    /// A proxy worker's link is gone.
    LinkLost,
    /// A checkpoint is wanted for log compaction, a lagging replica or an operator. The answer,
    /// if wanted, comes when the file is durable.
    Checkpoint(Option<oneshot::Sender<LogIndex>>),
    CheckpointEvent(CheckpointEvent),
    /// The newest checkpoint is to be read back.
    Scrub,
    /// These read tokens get no point: the leadership went.
    ReadsFailed(Vec<u64>),
    /// A checkpoint that was pulled from the leader takes the place of the state.
    Restore(LogIndex),
    /// They have changed.
    Settings(Settings),
    /// Answered with the index of a ReadIndex round, if that succeeds.
    Confirm(oneshot::Sender<LogIndex>),
    /// Digest and the index that it belongs to.
    Digest(oneshot::Sender<(Vec<u8>, LogIndex)>),
    Stop,
}

/// A batch for a primary to execute.
pub(crate) struct Requests {
    /// Where its entry will stand in the log.
    pub(crate) ticket: Ticket,
    /// In the form of a log entry.
    pub(crate) data: Bytes,
    /// How much longer its entry may be: what the disks of a majority have room for.
    pub(crate) disk_bytes: u64,
}

/// A stale replica's request for a patch, or the answer.
pub(crate) struct RepairMessage {
    pub(crate) is_answer: bool,
    pub(crate) id: u64,
    /// How far its sender has applied the log.
    pub(crate) index: LogIndex,
    /// An empty answer says that no patch can be made.
    pub(crate) body: Bytes,
}

/// Reads that came in one turn on one link.
pub(crate) struct ReadBatch {
    pub(crate) worker: WorkerId,
    /// What was received; `body` ranges lie in it.
    pub(crate) frames: Bytes,
    pub(crate) items: Vec<ReadItem>,
}

#[derive(Clone, Debug)]
pub(crate) struct ReadItem {
    pub(crate) header: ReadHeader,
    pub(crate) body: Range<u32>,
}

/// What other threads want from the host.
pub(crate) enum HostEvent {
    /// About whether a replica runs.
    Replica(hosting::Input),
    /// Close and open a replica again.
    Restart { shard: ShardId, done: RestartAsker },
    /// A replica serves as primary.
    Serving { shard: ShardId, term: Term },
    /// A replica is behind its leader's log and needs the checkpoint.
    Install { shard: ShardId, leader: NodeId, index: LogIndex, term: Term },
    /// The log records this checkpoint: older files may go.
    CheckpointRecorded { shard: ShardId, index: LogIndex },
    /// A record was answered with an error instead of being executed.
    Quarantined { shard: ShardId, position: Position, text: String, record: Bytes },
    /// For the cluster's event history.
    Report { shard: ShardId, kind: &'static str, text: String },
}

pub(crate) type RestartAsker = oneshot::Sender<Result<(), String>>;
