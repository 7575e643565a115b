//! What a node does with the store of backups when the sentinels ask for it. It sees the node only as a [`Replica`].
//!
//! | Module | Job |
//! | --- | --- |
//! | `upload` | Stores a shard's checkpoint, and its tail |
//! | [`archiver`], `progress` | Stores its log |
//! | `settings` | Stores users and settings |
//! | `verify` | Drills a backup |
//! | [`restore`] | Brings back a shard whose only replica is lost |
//! | `instances` | Fills a new instance's replica, and prunes what a deleted one has left |
//! | `service` | Lists, deletes, downloads and searches for the dashboard |

pub mod archiver;
mod bounded;
mod instances;
mod progress;
pub mod restore;
mod service;
mod settings;
mod upload;
mod verify;
mod watched_reader;

pub use instances::Progress as LoadProgress;
pub use progress::ArchiveProgress;
pub use service::StoreService;

use crate::manifest::{self, FORMAT, Manifest, ShardPart, Tail};
use crate::retention::{self, Keep};
use crate::transactions::tail::Lost;
use crate::{BackupError, KeyRing, SharedStore, Store, StoreConfig, configuration};
use holdfast_consensus::{LogReader, StoredState};
use holdfast_engine::{CheckpointSummary, EngineConfig};
use holdfast_memory::pool::Admission;
use holdfast_platform::config_file::to_hex;
use holdfast_proto::ids::{LogIndex, ShardId};
use holdfast_proto::v1;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use tokio::sync::oneshot;
use tonic::Status;
use upload::{Upload, UploadKey};

/// A running replica, as far as backups need it.
pub trait Replica: Send + Sync + 'static {
    fn shard(&self) -> ShardId;

    /// As it is now.
    fn state(&self) -> ReplicaState;

    /// `None` while it is being opened.
    fn engine(&self) -> Option<&EngineConfig>;

    /// The replica keeps the log that is not archived.
    fn archive(&self) -> &ArchiveProgress;

    /// Blocks.
    fn load_log(&self) -> anyhow::Result<(Option<StoredState>, Box<dyn LogReader>)>;

    /// Answered with the index of a checkpoint once that is durable.
    fn take_checkpoint(&self) -> oneshot::Receiver<LogIndex>;

    /// The checkpoint at `index`, or the one that has taken its place since.
    fn open_checkpoint(&self, index: LogIndex) -> anyhow::Result<Checkpoint>;

    /// The checkpoint at `index` has not read back as it was written.
    fn report_damaged(&self, index: LogIndex);

    /// The cluster's bootstrap as backups name it; empty while the replica is being opened.
    fn founding(&self) -> String {
        self.engine().map(|engine| manifest::founding_of(engine.hash_seed)).unwrap_or_default()
    }
}

/// See [`Replica::state`].
pub struct ReplicaState {
    pub applied: LogIndex,
    pub is_leader: bool,
    pub is_closed: bool,
    /// The last move that has changed its slots.
    pub slots_epoch: u64,
    pub data_bytes: u64,
    /// How far the clock is ahead of the shard's time.
    pub clock_ahead_ms: i64,
    /// What that clock shows.
    pub unix_ms: u64,
}

/// An open checkpoint, which may be removed from its directory meanwhile.
pub struct Checkpoint {
    pub index: LogIndex,
    pub len_bytes: u64,
    pub summary: CheckpointSummary,
    /// Fails with [`std::io::ErrorKind::InvalidData`] if it is damaged.
    pub content: Box<dyn Read + Send>,
}

/// What this node stores, and where.
///
/// Each request is about one instance, named by its `uuid`; that of `default` is the cluster's id. In the store it is the name of
/// a folder that has all the instance's objects and no others, and the rest of this crate calls it `cluster_id`.
pub struct Backups {
    store: Option<Arc<SharedStore>>,
    /// See [`configuration::CLIENT_CA_FILE`].
    client_ca_file: Option<PathBuf>,
    uploads: Mutex<BTreeMap<UploadKey, Arc<Upload>>>,
    archiving: Admission,
    uploading: Arc<Admission>,
}

#[derive(Clone)]
struct Failure {
    reason: String,
    /// This node will not do better next time.
    lasting: bool,
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        let lasting = error.downcast_ref::<BackupError>().is_some_and(BackupError::is_lasting)
            || error.is::<Lost>();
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
    /// The clients' CA lies beside the node's `secret_file`.
    pub fn new(config: Option<StoreConfig>, secret_file: Option<&Path>) -> Self {
        /// With the parts that are on their way to a bucket.
        const UPLOAD_BYTES: u64 = 32 << 20;
        Self {
            store: config.map(|config| Arc::new(SharedStore::new(config))),
            client_ca_file: secret_file.map(|it| it.with_file_name(configuration::CLIENT_CA_FILE)),
            uploads: Mutex::default(),
            // A piece is held twice: compressed, which at worst saves nothing, and as the parts of its upload.
            archiving: Admission::new(2 * crate::archive::PIECE_BYTES, Admission::PATIENCE),
            uploading: Arc::new(Admission::new(UPLOAD_BYTES, Admission::PATIENCE)),
        }
    }

    pub fn config(&self) -> Result<&StoreConfig, Status> {
        Ok(self.store()?.config())
    }

    fn store(&self) -> Result<&Arc<SharedStore>, Status> {
        let missing = "its configuration names no store for backups ([backup])";
        self.store.as_ref().ok_or_else(|| Status::failed_precondition(missing))
    }

    /// Ends a backup. Those that have expired by `now_ms` are removed in the background, and `report` is given the kind and the text
    /// of an event about that. `topology` is the instance's view.
    pub async fn store_manifest(
        &self,
        topology: &v1::Topology,
        mut request: v1::StoreManifestRequest,
        now_ms: u64,
        report: impl FnOnce(&'static str, String) + Send + 'static,
    ) -> Result<(), Status> {
        let backup = request.backup.take().ok_or_else(|| Status::invalid_argument("no backup"))?;
        let manifest = manifest_of(&folder_of(topology), topology, backup, &request);
        let configuration = request.configuration.map(|it| self.complete(topology, it));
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
        if let Some(v1::KeepBackups { days, weeks, months, moments }) = request.keep {
            let keep = Keep { days, weeks, months, moments };
            tokio::spawn(prune(store, keys, manifest.cluster_id, keep, now_ms, report));
        }
        Ok(())
    }
}

/// That of the instance with this view.
fn folder_of(view: &v1::Topology) -> String {
    to_hex(view.uuid_of(view.own_instance()).expect("a view has its own instance"))
}

async fn prune(
    store: Store,
    keys: KeyRing,
    cluster_id: String,
    keep: Keep,
    now_ms: u64,
    report: impl FnOnce(&'static str, String),
) {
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
    report(kind, text);
}

fn manifest_of(
    cluster_id: &str,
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
        cluster_id: cluster_id.to_owned(),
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
        tail: part.tail.map(
            |v1::BackupTail { object, stored_bytes, key_id, is_lost }| match is_lost {
                true => Tail::Lost,
                false if object.is_empty() => Tail::Empty,
                false => Tail::Stored { object, stored_bytes, key_id },
            },
        ),
    }
}
