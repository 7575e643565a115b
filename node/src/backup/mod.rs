//! Storing checkpoints outside of the cluster, on orders of the sentinels.
//!
//! An order is answered at once and carried out in the background; the same order again tells how it goes. What
//! this process was doing when it died is begun anew by whoever is asked next, under another name: what an
//! upload that nobody waits for leaves behind is in the backup's folder and goes with it.

pub(crate) mod archive;
pub(crate) mod drill;
pub(crate) mod restore;
pub(crate) mod settings;
mod watched_reader;

use crate::shared::NodeShared;
use crate::shared::messages::{HostEvent, ShardHandle, ToExecutor};
use crate::storage::checkpoint_disk::CheckpointEvent;
use crate::storage::checkpoint_files::{self, CheckedReader};
use anyhow::{Context, bail, ensure};
use holdfast_backup::manifest::{self, FORMAT, Manifest, ShardPart};
use holdfast_backup::retention::{self, Keep};
use holdfast_backup::{
    BackupError, KeyRing, SharedStore, Store, StoreConfig, configuration, transfer,
};
use holdfast_consensus::log::writer::LogWriterHandle;
use holdfast_engine::CheckpointSummary;
use holdfast_memory::pool::Admission;
use holdfast_platform::config_file::to_hex;
use holdfast_platform::sync::lock;
use holdfast_platform::{clock, random};
use holdfast_proto::ids::{LogIndex, ShardId, Term};
use holdfast_proto::v1;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

/// A follower is behind by a few milliseconds; one that catches up after a restart takes longer.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(600);
/// And as long as the data takes at this rate.
const CHECKPOINT_BYTES_PER_S: u64 = 2 << 20;
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// A leader without a majority has given up by then.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);

/// What this node stores, and where.
pub(crate) struct Backups {
    store: Option<Arc<SharedStore>>,
    /// See [`configuration::CLIENT_CA_FILE`].
    pub(crate) client_ca_file: Option<PathBuf>,
    /// By backup and shard.
    uploads: Mutex<BTreeMap<(String, u32), Arc<Upload>>>,
    pub(crate) archiving: Admission,
    uploading: Arc<Admission>,
}

/// The storing of one shard.
#[derive(Default)]
struct Upload {
    done_bytes: Arc<AtomicU64>,
    total_bytes: AtomicU64,
    result: Mutex<Option<Result<v1::BackupPart, Failure>>>,
}

#[derive(Clone)]
pub(crate) struct Failure {
    reason: String,
    /// This node will not do better next time.
    lasting: bool,
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        let lasting = error.downcast_ref::<BackupError>().is_some_and(BackupError::is_lasting);
        Self { reason: format!("{error:#}"), lasting }
    }
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        match failure.lasting {
            true => Self::failed_precondition(failure.reason),
            false => Self::unavailable(failure.reason),
        }
    }
}

impl Backups {
    pub(crate) fn new(config: Option<StoreConfig>, secret_file: Option<&Path>) -> Self {
        /// With the parts that are on their way to a bucket.
        const UPLOAD_BYTES: u64 = 32 << 20;
        Self {
            store: config.map(|config| Arc::new(SharedStore::new(config))),
            client_ca_file: secret_file.map(|it| it.with_file_name(configuration::CLIENT_CA_FILE)),
            uploads: Mutex::default(),
            // A piece is held as entries, as content, and in parts.
            archiving: Admission::new(
                3 * holdfast_backup::archive::PIECE_BYTES,
                Admission::PATIENCE,
            ),
            uploading: Arc::new(Admission::new(UPLOAD_BYTES, Admission::PATIENCE)),
        }
    }

    pub(crate) fn config(&self) -> Result<&StoreConfig, Status> {
        Ok(self.store()?.config())
    }

    pub(crate) fn store(&self) -> Result<&Arc<SharedStore>, Status> {
        let missing = "its configuration names no store for backups ([backup])";
        self.store.as_ref().ok_or_else(|| Status::failed_precondition(missing))
    }

    /// Begins to store a shard, or tells how that goes.
    #[allow(clippy::result_large_err)] // Tonic's error type.
    pub(crate) fn store_shard(
        &self,
        node: &Arc<NodeShared>,
        handle: ShardHandle,
        folder: PathBuf,
        request: v1::StoreShardRequest,
    ) -> Result<v1::StoreShardReply, Status> {
        let store = Arc::clone(self.store()?);
        let key = (request.backup, request.shard);
        let mut uploads = lock(&self.uploads);
        if let Some(upload) = uploads.get(&key) {
            let result = lock(&upload.result).clone();
            let part = match result {
                // The next order is a new attempt.
                Some(Err(failure)) => {
                    uploads.remove(&key);
                    return Err(failure.into());
                }
                Some(Ok(part)) => Some(part),
                None => None,
            };
            let done_bytes = upload.done_bytes.load(Ordering::Relaxed);
            let total_bytes = upload.total_bytes.load(Ordering::Relaxed);
            return Ok(v1::StoreShardReply { done_bytes, total_bytes, part });
        }
        // Nobody asks about an earlier backup any more.
        uploads.retain(|(backup, _), _| *backup == key.0);
        let upload = Arc::new(Upload::default());
        uploads.insert(key.clone(), Arc::clone(&upload));
        let job = Job {
            store,
            cluster_id: to_hex(&node.cluster_id),
            node: node.node.0,
            backup: key.0,
            min_index: LogIndex(request.min_index),
            slots_epoch: request.slots_epoch,
            handle,
            log: node.log.clone(),
            folder,
            admission: Arc::clone(&self.uploading),
        };
        tokio::spawn(async move {
            let stored = job.run(&upload).await;
            let shard = job.handle.shared.shard;
            if let Err(error) = &stored {
                tracing::warn!(%shard, backup = job.backup, "storing failed: {error:#}");
            }
            *lock(&upload.result) = Some(stored.map_err(Failure::from));
        });
        Ok(v1::StoreShardReply::default())
    }

    /// Ends a backup. What has had its time by that is removed in the background.
    pub(crate) async fn store_manifest(
        &self,
        node: &Arc<NodeShared>,
        manifest: Manifest,
        configuration: Option<v1::Configuration>,
        keep: Option<v1::KeepBackups>,
        events: &mpsc::UnboundedSender<HostEvent>,
    ) -> Result<(), Status> {
        let shared = self.store()?;
        let stored = async {
            let store = shared.open()?;
            let keys = KeyRing::load(&shared.config().key_file)?;
            // A backup that has ended stays as it is, although the order may come again.
            if let Some(configuration) = &configuration
                && store.manifest(&manifest.cluster_id, &manifest.id).await.is_err()
            {
                configuration::store_in_backup(&store, &keys, &manifest, configuration).await?;
            }
            store.finish_backup(&manifest).await.map(|()| (store, keys))
        };
        let (store, keys) =
            stored.await.map_err(|error| Failure::from(anyhow::Error::from(error)))?;
        if let Some(v1::KeepBackups { days, weeks, months, moments }) = keep {
            let keep = Keep { days, weeks, months, moments };
            tokio::spawn(prune(Arc::clone(node), store, keys, keep, events.clone()));
        }
        Ok(())
    }
}

async fn prune(
    node: Arc<NodeShared>,
    store: Store,
    keys: KeyRing,
    keep: Keep,
    events: mpsc::UnboundedSender<HostEvent>,
) {
    let (cluster_id, now_ms) = (to_hex(&node.cluster_id), node.clock.unix_us() / 1000);
    let (kind, text) = match retention::prune(&store, &keys, &cluster_id, &keep, now_ms).await {
        Ok(removed) if removed.backups.is_empty() => return,
        Ok(removed) => {
            let (names, bytes) = (removed.backups.join(", "), removed.bytes);
            let text = format!(
                "backups that have had their time were removed: {names}; {bytes} bytes freed"
            );
            ("backups-removed", text)
        }
        Err(error) => {
            tracing::warn!(%error, "old backups are not removed");
            let text = format!("the store grows; the next backup tries again to prune it: {error}");
            ("backups-not-removed", text)
        }
    };
    // Without a host the node is gone.
    let _ = events.send(HostEvent::Report { shard: ShardId::default(), kind, text });
}

/// An entry up to which the log has every write that was acknowledged before the question, and the clock's time then.
/// By a round: a primary whose hand-over failed may have no lease for the rest of its term.
pub(crate) async fn served_index(handle: &ShardHandle) -> Option<(LogIndex, u64)> {
    let shared = Some(&handle.shared).filter(|shared| shared.role.is_serving())?;
    let unix_ms = shared.time.now_ms().saturating_add_signed(shared.time.clock_ahead_ms());
    let (answer, confirmed) = oneshot::channel();
    handle.executor.send(ToExecutor::Confirm(answer));
    Some((tokio::time::timeout(ROUND_TIMEOUT, confirmed).await.ok()?.ok()?, unix_ms))
}

/// One shard's way into the store.
struct Job {
    admission: Arc<Admission>,
    store: Arc<SharedStore>,
    cluster_id: String,
    node: u64,
    backup: String,
    min_index: LogIndex,
    /// Of the shard, as the sentinels know it.
    slots_epoch: Option<u64>,
    handle: ShardHandle,
    log: LogWriterHandle,
    folder: PathBuf,
}

impl Job {
    async fn run(&self, upload: &Upload) -> anyhow::Result<v1::BackupPart> {
        // Before any work: what is wrong with the configuration shows at once.
        let store = self.store.open()?;
        let keys = KeyRing::load(&self.store.config().key_file)?;
        let index = self.checkpoint().await?;
        // Or the backup would lack the keys that have gone, and count as whole.
        let slots_epoch = self.handle.shared.data.slots_epoch.load(Ordering::Acquire);
        ensure!(
            self.slots_epoch.is_none_or(|known| known >= slots_epoch),
            "slots have moved that the sentinels do not know of"
        );
        let shard = self.handle.shared.shard.0;
        let files = checkpoint_files::list(&self.folder).context("look for the checkpoint")?;
        // Any other may be left of a log that was lost, however high its index.
        let own =
            [index, LogIndex(self.handle.shared.checkpoints.last_index.load(Ordering::Relaxed))];
        let file = files.into_iter().find(|file| file.index >= index && own.contains(&file.index));
        let file = file.context("the checkpoint is gone already")?;
        let summary = self.summary(file.index)?;
        let term = self.term_at(file.index).await?;
        // Open from here on, it may be removed from the folder.
        let source = CheckedReader::open(&self.folder, &file).context("open the checkpoint")?;
        upload.total_bytes.store(file.len_bytes, Ordering::Relaxed);
        let unique = to_hex(&random::bytes::<4>());
        let object = format!("shard-{shard}-{unique}.rdb.zst.enc");
        let name = format!("{}/{object}", manifest::folder(&self.cluster_id, &self.backup));
        let done = Arc::clone(&upload.done_bytes);
        // Only now, so that the shards' checkpoints are of about the same moment.
        let _inside = self.admission.enter().await;
        // Other shards do it too, just now.
        let now_ms = self
            .handle
            .shared
            .time
            .now_ms()
            .saturating_add_signed(self.handle.shared.time.clock_ahead_ms());
        let _ = retention::remove_failed(&store, &self.cluster_id, &self.backup, now_ms).await;
        let stored = transfer::upload(
            &store,
            &keys,
            &name,
            transfer::Content::Checkpoint,
            file.len_bytes,
            source,
            done,
        )
        .await;
        if let Err(BackupError::Source(error)) = &stored
            && error.kind() == std::io::ErrorKind::InvalidData
        {
            self.handle
                .executor
                .send(ToExecutor::CheckpointEvent(CheckpointEvent::Damaged(file.index)));
        }
        let stored = stored?;
        Ok(v1::BackupPart {
            shard,
            node: self.node,
            object,
            index: file.index.0,
            time_ms: summary.unix_ms,
            keys: summary.keys,
            len_bytes: file.len_bytes,
            stored_bytes: stored.bytes,
            sha256: stored.sha256,
            key_id: keys.current().id(),
            slots: Vec::new(),
            stored_ms: 0,
            term: term.map_or(0, |term| term.0),
            founding: self.handle.shared.founding(),
        })
    }

    /// Has a checkpoint taken that contains everything up to the wanted entry.
    async fn checkpoint(&self) -> anyhow::Result<LogIndex> {
        let deadline = clock::monotonic() + CATCH_UP_TIMEOUT;
        while self.handle.shared.progress.applied_index() < self.min_index {
            ensure!(clock::monotonic() < deadline, "the replica is too far behind its primary");
            ensure!(!self.handle.shared.closed.load(Ordering::Relaxed), "the replica was closed");
            tokio::time::sleep(LOOK_EVERY).await;
        }
        // The first answer may be about a checkpoint that was under way already.
        for _ in 0..2 {
            let (answer, taken) = oneshot::channel();
            self.handle.executor.send(ToExecutor::Checkpoint(Some(answer)));
            let bytes = self.handle.shared.data.used_bytes();
            let patience = CHECKPOINT_TIMEOUT + Duration::from_secs(bytes / CHECKPOINT_BYTES_PER_S);
            let taken = tokio::time::timeout(patience, taken).await;
            let index =
                taken.context("no checkpoint in time")?.context("the replica was closed")?;
            if index >= self.min_index {
                return Ok(index);
            }
        }
        bail!("the checkpoint is older than what was asked for")
    }

    /// With it, what was archived of the log is known to follow on this very state.
    async fn term_at(&self, index: LogIndex) -> anyhow::Result<Option<Term>> {
        let (log, shard) = (self.log.clone(), self.handle.shared.shard);
        let found = tokio::task::spawn_blocking(move || {
            let (stored, reader) = log.load(shard).context("the log writer stopped")??;
            anyhow::Ok(stored.and_then(|stored| archive::term_at(shard, &stored, &*reader, index)))
        });
        found.await.context("look into the log")?
    }

    fn summary(&self, index: LogIndex) -> anyhow::Result<CheckpointSummary> {
        let path = checkpoint_files::rdb_path(&self.folder, index);
        read_summary(&path).with_context(|| format!("read {}", path.display()))
    }
}

fn read_summary(path: &Path) -> anyhow::Result<CheckpointSummary> {
    Ok(CheckpointSummary::read(std::fs::File::open(path)?)?)
}

pub(crate) fn manifest_of(
    node: &NodeShared,
    topology: &v1::Topology,
    backup: v1::Backup,
    request: &v1::StoreManifestRequest,
) -> Manifest {
    let groups = topology.shards.iter().map(|shard| manifest::Group {
        shard: shard.id,
        recoveries: shard.recovery.as_ref().map_or(0, |recovery| recovery.number),
        raft_ids: shard.replicas.iter().map(|replica| replica.raft_id).collect(),
    });
    let ended_ms = backup.parts.iter().map(|part| part.stored_ms).max().unwrap_or_default();
    let mut shards: Vec<ShardPart> = backup.parts.into_iter().map(shard_part).collect();
    shards.sort_by_key(|part| part.shard);
    Manifest {
        format: FORMAT,
        id: backup.id,
        cluster_id: to_hex(&node.cluster_id),
        holdfast: env!("CARGO_PKG_VERSION").to_owned(),
        begun_ms: backup.begun_ms,
        ended_ms,
        scheduled: backup.due_ms != 0,
        groups: groups.collect(),
        follows_loss: request.follows_loss,
        has_configuration: request.configuration.is_some(),
        databases: request.databases,
        shards,
    }
}

fn shard_part(part: v1::BackupPart) -> ShardPart {
    ShardPart {
        shard: part.shard,
        slots: part.slots.iter().map(|range| (range.first, range.last)).collect(),
        object: part.object,
        index: part.index,
        term: part.term,
        time_ms: part.time_ms,
        keys: part.keys,
        bytes: part.len_bytes,
        stored_bytes: part.stored_bytes,
        sha256: part.sha256,
        key_id: part.key_id,
        founding: part.founding,
    }
}
