//! A replica as backups see it.

use crate::shared::messages::{ShardHandle, ToExecutor};
use crate::storage::checkpoint_files::{self, CheckedReader};
use anyhow::Context;
use holdfast_backup::agent::{ArchiveProgress, Checkpoint, Replica, ReplicaState};
use holdfast_consensus::log::writer::LogWriterHandle;
use holdfast_consensus::{LogReader, StoredState};
use holdfast_engine::{CheckpointSummary, EngineConfig};
use holdfast_proto::ids::{LogIndex, ShardId};
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;

/// A leader without a majority has given up by then.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct BackedUp {
    pub(super) handle: ShardHandle,
    pub(super) log: LogWriterHandle,
    pub(super) folder: PathBuf,
}

impl Replica for BackedUp {
    fn shard(&self) -> ShardId {
        self.handle.shared.shard
    }

    fn state(&self) -> ReplicaState {
        let shared = &self.handle.shared;
        ReplicaState {
            applied: shared.progress.applied_index(),
            is_leader: shared.role.is_leader(),
            is_closed: shared.closed.load(Ordering::Relaxed),
            slots_epoch: shared.data.slots_epoch.load(Ordering::Acquire),
            data_bytes: shared.data.used_bytes(),
            clock_ahead_ms: shared.time.clock_ahead_ms(),
            unix_ms: shared.time.unix_ms(),
        }
    }

    fn engine(&self) -> Option<&EngineConfig> {
        self.handle.shared.engine.get()
    }

    fn archive(&self) -> &ArchiveProgress {
        &self.handle.shared.archive
    }

    fn load_log(&self) -> anyhow::Result<(Option<StoredState>, Box<dyn LogReader>)> {
        Ok(self.log.load(self.shard()).context("the log writer stopped")??)
    }

    fn take_checkpoint(&self) -> oneshot::Receiver<LogIndex> {
        self.handle.take_checkpoint()
    }

    fn open_checkpoint(&self, index: LogIndex) -> anyhow::Result<Checkpoint> {
        let files = checkpoint_files::list(&self.folder).context("look for the checkpoint")?;
        // Any other may be left of a log that was lost, however high its index.
        let own = [index.0, self.handle.shared.checkpoints.last_index.load(Ordering::Relaxed)];
        let file =
            files.into_iter().find(|file| file.index >= index && own.contains(&file.index.0));
        let file = file.context("the checkpoint is gone already")?;
        let path = checkpoint_files::rdb_path(&self.folder, file.index);
        let read = || anyhow::Ok(CheckpointSummary::read(std::fs::File::open(&path)?)?);
        let summary = read().with_context(|| format!("read {}", path.display()))?;
        let content = CheckedReader::open(&self.folder, &file).context("open the checkpoint")?;
        Ok(Checkpoint {
            index: file.index,
            len_bytes: file.len_bytes,
            summary,
            content: Box::new(content),
        })
    }

    fn report_damaged(&self, index: LogIndex) {
        self.handle.report_damaged(index);
    }
}

/// An entry up to which the log has every write that was acknowledged before the question, and the clock's time then.
/// By a round: a primary whose hand-over failed may have no lease for the rest of its term.
pub(super) async fn served_index(handle: &ShardHandle) -> Option<(LogIndex, u64)> {
    let shared = Some(&handle.shared).filter(|shared| shared.role.is_serving())?;
    let unix_ms = shared.time.unix_ms();
    let (answer, confirmed) = oneshot::channel();
    handle.executor.send(ToExecutor::Confirm(answer));
    Some((tokio::time::timeout(ROUND_TIMEOUT, confirmed).await.ok()?.ok()?, unix_ms))
}
