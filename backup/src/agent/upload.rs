//! Stores the checkpoint of one shard, or its [tail](crate::transactions::tail).
//!
//! A request is answered at once and carried out in the background; the same request again tells how it goes. What
//! this process was doing when it died is begun anew by whoever is asked next, under another name: what an
//! upload that nobody waits for leaves behind is in the backup's directory and goes with it.

use super::{Backups, Checkpoint, Failure, Replica, archiver};
use crate::archive::Heading;
use crate::transactions::tail::TailReader;
use crate::{BackupError, KeyRing, SharedStore, manifest, retention, transfer};
use anyhow::{Context, bail, ensure};
use holdfast_memory::pool::Admission;
use holdfast_platform::config_file::to_hex;
use holdfast_platform::sync::lock;
use holdfast_platform::{clock, random};
use holdfast_proto::ids::{LogIndex, NodeId, ShardId, Term};
use holdfast_proto::v1;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tonic::Status;

/// A follower is behind by a few milliseconds; one that catches up after a restart takes longer.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(600);
/// And as long as the data takes at this rate.
const CHECKPOINT_BYTES_PER_S: u64 = 2 << 20;
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// The storing of one shard.
#[derive(Default)]
pub(super) struct Upload {
    done_bytes: Arc<AtomicU64>,
    total_bytes: AtomicU64,
    result: Mutex<Option<Result<v1::BackupPart, Failure>>>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct UploadKey {
    cluster_id: String,
    backup: String,
    shard: u32,
    is_tail: bool,
}

impl Backups {
    /// Forgets the uploads of a shard whose instance was deleted.
    pub fn forget(&self, shard: ShardId) {
        lock(&self.uploads).retain(|key, _| key.shard != shard.0);
    }

    /// Begins to store a shard, or tells how that goes.
    #[allow(clippy::result_large_err)] // Tonic's error type.
    pub fn store_shard(
        &self,
        node: NodeId,
        replica: Arc<dyn Replica>,
        uuid: &[u8],
        request: v1::StoreShardRequest,
    ) -> Result<v1::StoreShardReply, Status> {
        let store = Arc::clone(self.store()?);
        let key = UploadKey {
            cluster_id: to_hex(uuid),
            backup: request.backup,
            shard: request.shard,
            is_tail: request.tail_of.is_some(),
        };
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
        // Nobody asks about an earlier backup of this instance any more.
        uploads.retain(|it, _| it.cluster_id != key.cluster_id || it.backup == key.backup);
        let upload = Arc::new(Upload::default());
        uploads.insert(key.clone(), Arc::clone(&upload));
        let job = Job {
            store,
            cluster_id: key.cluster_id,
            node: node.0,
            backup: key.backup,
            min_index: LogIndex(request.min_index),
            slots_epoch: request.slots_epoch,
            keeps_log: request.keeps_log,
            replica,
            admission: Arc::clone(&self.uploading),
        };
        tokio::spawn(async move {
            let stored = match request.tail_of {
                None => job.store_checkpoint(&upload).await,
                Some(part) => job.store_tail(part, request.tail_until_ms).await,
            };
            let shard = job.replica.shard();
            if let Err(error) = &stored {
                tracing::warn!(%shard, backup = job.backup, "storing failed: {error:#}");
            }
            *lock(&upload.result) = Some(stored.map_err(Failure::from));
        });
        Ok(v1::StoreShardReply::default())
    }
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
    keeps_log: bool,
    replica: Arc<dyn Replica>,
}

impl Job {
    async fn store_checkpoint(&self, upload: &Upload) -> anyhow::Result<v1::BackupPart> {
        // Before any work: what is wrong with the configuration shows at once.
        let store = self.store.open()?;
        let keys = KeyRing::load(&self.store.config().key_file)?;
        self.catch_up().await?;
        let clock_ahead_ms = self.replica.state().clock_ahead_ms;
        let index = self.checkpoint().await?;
        self.replica.archive().keep_for_backup(self.keeps_log.then_some(index));
        // Or the backup would lack the keys that have gone, and count as whole.
        let slots_epoch = self.replica.state().slots_epoch;
        ensure!(
            self.slots_epoch.is_none_or(|known| known >= slots_epoch),
            "slots have moved that the sentinels do not know of"
        );
        let shard = self.replica.shard().0;
        let Checkpoint { index, len_bytes, summary, content } =
            self.replica.open_checkpoint(index)?;
        let term = self.term_at(index).await?;
        upload.total_bytes.store(len_bytes, Ordering::Relaxed);
        let (object, name) = self.new_object("rdb");
        let done = Arc::clone(&upload.done_bytes);
        // Only now, so that the shards' checkpoints are of about the same moment.
        let _inside = self.admission.enter().await;
        // Other shards do it too, just now.
        let now_ms = self.replica.state().unix_ms;
        let _ = retention::remove_failed(&store, &self.cluster_id, &self.backup, now_ms).await;
        let stored = transfer::upload(
            &store,
            &keys,
            &name,
            transfer::Content::Checkpoint,
            len_bytes,
            content,
            done,
        )
        .await;
        if let Err(BackupError::Source(error)) = &stored
            && error.kind() == std::io::ErrorKind::InvalidData
        {
            self.replica.report_damaged(index);
        }
        let stored = stored?;
        Ok(v1::BackupPart {
            shard,
            node: self.node,
            object,
            index: index.0,
            time_ms: summary.unix_ms,
            keys: summary.keys,
            len_bytes,
            stored_bytes: stored.bytes,
            sha256: stored.sha256,
            key_id: keys.current().id(),
            slots: Vec::new(),
            stored_ms: 0,
            term: term.map_or(0, |term| term.0),
            founding: self.replica.founding(),
            clock_ahead_ms,
            tail: None,
        })
    }

    async fn store_tail(
        &self,
        checkpoint: v1::BackupPart,
        until_ms: u64,
    ) -> anyhow::Result<v1::BackupPart> {
        let store = self.store.open()?;
        let keys = KeyRing::load(&self.store.config().key_file)?;
        self.catch_up().await?;
        let _inside = self.admission.enter().await;
        let mut tail = v1::BackupTail::default();
        if let Some(reader) = self.open_tail(checkpoint.clone(), until_ms).await? {
            let (object, name) = self.new_object("log");
            let (content, len) = (transfer::Content::Log, reader.len_bytes);
            let stored =
                transfer::upload(&store, &keys, &name, content, len, reader, Arc::default())
                    .await?;
            (tail.object, tail.stored_bytes, tail.key_id) =
                (object, stored.bytes, keys.current().id());
        }
        self.replica.archive().keep_for_backup(None);
        Ok(v1::BackupPart { tail: Some(tail), ..checkpoint })
    }

    async fn open_tail(
        &self,
        checkpoint: v1::BackupPart,
        until_ms: u64,
    ) -> anyhow::Result<Option<TailReader>> {
        let (replica, end) = (Arc::clone(&self.replica), (self.min_index, until_ms));
        let engine = replica.engine().context("the replica is being opened")?;
        let ahead_ms = replica.state().clock_ahead_ms;
        let heading = Heading::new(checkpoint.shard, engine.databases, engine.hash_seed, ahead_ms);
        let opened = tokio::task::spawn_blocking(move || {
            let (stored, mut reader) = replica.load_log()?;
            reader.refuse_beyond(archiver::entry_bytes_max);
            let stored = stored.context("there is no log")?;
            TailReader::open((&stored, reader), &heading, &checkpoint, end)
        });
        opened.await.context("look into the log")?
    }

    /// A name in the backup's folder, and the whole name.
    fn new_object(&self, kind: &str) -> (String, String) {
        let (shard, unique) = (self.replica.shard().0, to_hex(&random::bytes::<4>()));
        let object = format!("shard-{shard}-{unique}.{kind}.zst.enc");
        let name = format!("{}/{object}", manifest::folder(&self.cluster_id, &self.backup));
        (object, name)
    }

    /// Waits until the wanted entry is applied.
    async fn catch_up(&self) -> anyhow::Result<()> {
        let deadline = clock::monotonic() + CATCH_UP_TIMEOUT;
        while self.replica.state().applied < self.min_index {
            ensure!(clock::monotonic() < deadline, "the replica is too far behind its primary");
            ensure!(!self.replica.state().is_closed, "the replica was closed");
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// Has a checkpoint taken that contains everything up to the wanted entry.
    async fn checkpoint(&self) -> anyhow::Result<LogIndex> {
        // The first answer may be about a checkpoint that was under way already.
        for _ in 0..2 {
            let taken = self.replica.take_checkpoint();
            let bytes = self.replica.state().data_bytes;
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
        let (replica, shard) = (Arc::clone(&self.replica), self.replica.shard());
        let found = tokio::task::spawn_blocking(move || {
            let (stored, reader) = replica.load_log()?;
            anyhow::Ok(stored.and_then(|stored| archiver::term_at(shard, &stored, &*reader, index)))
        });
        found.await.context("look into the log")?
    }
}
