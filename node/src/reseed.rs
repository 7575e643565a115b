//! A shard that `holdfast recover` reseeds from one replica, its *source*, loses nothing else until that one has been read.
//!
//! The source reopens from its disk, which may have rotted unnoticed. So it first saves what it has in memory, and the other
//! replicas leave their data untouched until it has served: if it never does, `recover` offers those.

use crate::host::RETAKE_TIMEOUT;
use crate::messages::{ShardHandle, ToExecutor};
use holdfast_proto::v1;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;

/// Why a replica that has lost nothing is reported like one that has.
#[cfg_attr(not(feature = "simulation"), expect(unreachable_pub))]
pub const AWAITS_SOURCE: &str = "its shard is reseeded from a replica that has not been read yet";
/// Between looks at whether the log has recorded a checkpoint.
const RECORDED_POLL: Duration = Duration::from_millis(10);

/// Whether `replica` would replace what its node has of the shard with data that nobody has read yet.
pub(crate) fn awaits_source(shard: &v1::ShardInfo, replica: &v1::ReplicaInfo) -> bool {
    shard.unread_source().is_some_and(|source| source.raft_id != replica.raft_id)
}

/// Takes a checkpoint of a replica that is about to be closed, if it is a source. If that fails, its log has to do.
pub(crate) async fn save_source(topology: &v1::Topology, handle: &ShardHandle) {
    let shared = &handle.shared;
    let shard = topology.shards.iter().find(|shard| shard.id() == shared.shard);
    let origin = shard.and_then(v1::ShardInfo::unread_source).and_then(|source| source.origin);
    if origin.is_none_or(|origin| origin.raft_id != shared.raft_id.0)
        || shared.stall().is_some()
        // As after a restart without a majority, where the state has just been read from the disk.
        || shared.defers_checkpoints.load(Ordering::Relaxed)
    {
        return;
    }
    let (answer, taken) = oneshot::channel();
    handle.executor.send(ToExecutor::Checkpoint(Some(answer)));
    let recorded = async {
        let index = taken.await.ok()?;
        while shared.checkpoint_recorded.load(Ordering::Relaxed) < index.0 {
            tokio::time::sleep(RECORDED_POLL).await;
        }
        Some(())
    };
    if !matches!(tokio::time::timeout(RETAKE_TIMEOUT, recorded).await, Ok(Some(()))) {
        tracing::warn!(shard = %shared.shard, "no fresh checkpoint: the shard is reseeded from the log");
    }
}
