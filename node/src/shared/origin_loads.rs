//! The replicas of new instances that this node is filling from the store of backups, for the sentinels to follow.

use holdfast_backup::agent::LoadProgress;
use holdfast_platform::sync::lock;
use holdfast_proto::ids::ShardId;
use holdfast_proto::v1;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

#[derive(Default)]
pub(crate) struct OriginLoads(Mutex<BTreeMap<ShardId, Load>>);

#[derive(Default)]
struct Load {
    progress: Arc<LoadProgress>,
    /// Of an earlier attempt; empty: none has failed.
    error: String,
}

impl OriginLoads {
    /// Does one attempt.
    pub(crate) fn follow<T>(
        &self,
        shard: ShardId,
        load: impl FnOnce(&LoadProgress) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let progress = Arc::<LoadProgress>::default();
        lock(&self.0).entry(shard).or_default().progress = Arc::clone(&progress);
        let (loaded, mut loads) = (load(&progress), lock(&self.0));
        match (&loaded, loads.get_mut(&shard)) {
            (Err(error), Some(load)) => load.error = format!("{error:#}"),
            _ => _ = loads.remove(&shard),
        }
        loaded
    }

    /// Ends and forgets all others.
    pub(crate) fn keep_only(&self, is_wanted: impl Fn(ShardId) -> bool) {
        for (_, load) in lock(&self.0).extract_if(.., |shard, _| !is_wanted(*shard)) {
            load.progress.is_cancelled.store(true, Relaxed);
        }
    }

    pub(crate) fn report(&self) -> Vec<v1::ShardLoad> {
        let report = |(shard, load): (&ShardId, &Load)| v1::ShardLoad {
            shard: shard.0,
            done_bytes: load.progress.done_bytes.load(Relaxed),
            total_bytes: load.progress.total_bytes.load(Relaxed),
            error: load.error.clone(),
        };
        lock(&self.0).iter().map(report).collect()
    }
}
