//! A shard that `holdfast recover` reseeds from one replica, its *source*, loses nothing else until that one has been read.
//!
//! The source reopens from its disk, which may have rotted unnoticed. So it first saves what it has in memory, and the other
//! replicas leave their data untouched until it has served: if it never does, `recover` offers those.

use crate::host::RETAKE_TIMEOUT;
use crate::shared::messages::ShardHandle;
use holdfast_proto::v1;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Between looks at whether the log has recorded a checkpoint.
const RECORDED_POLL: Duration = Duration::from_millis(10);

/// Takes a checkpoint of a replica that is about to be closed, if it is a source. If that fails, its log has to do.
pub(crate) async fn save_source(topology: &v1::Topology, handle: &ShardHandle) {
    let shared = &handle.shared;
    let shard = topology.shards.iter().find(|shard| shard.id() == shared.shard);
    let origin = shard.and_then(v1::ShardInfo::unread_source).and_then(|source| source.origin);
    if origin.is_none_or(|origin| origin.raft_id != shared.raft_id.0)
        || shared.progress.stall().is_some()
        // As after a restart without a majority, where the state has just been read from the disk.
        || shared.checkpoints.is_deferred.load(Ordering::Relaxed)
    {
        return;
    }
    let taken = handle.take_checkpoint();
    let recorded = async {
        let index = taken.await.ok()?;
        while shared.checkpoints.recorded() < index {
            tokio::time::sleep(RECORDED_POLL).await;
        }
        Some(())
    };
    if !matches!(tokio::time::timeout(RETAKE_TIMEOUT, recorded).await, Ok(Some(()))) {
        tracing::warn!(shard = %shared.shard, "no fresh checkpoint: the shard is reseeded from the log");
    }
}
