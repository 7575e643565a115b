//! The backup store as the dashboard uses it. Sentinels have neither the store nor its keys, so they ask any node that does.

use super::{Backups, verify};
use crate::deletion::{self, NotDeleted};
use crate::export::{Contents, RdbFile};
use crate::rebuild::Vault;
use crate::search::{Found, Wanted};
use crate::{BackupError, Manifest, Store};
use anyhow::ensure;
use holdfast_platform::config_file::to_hex;
use holdfast_proto::instance::DEFAULT_NAME;
use holdfast_proto::sentinel_client::INSTANCE_HEADER;
use holdfast_proto::v1;
use holdfast_proto::v1::backup_store_server::BackupStore;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

/// Bytes per message of a download.
const CHUNK_BYTES: usize = 256 * 1024;
/// Chunks made ahead of the receiver.
const CHUNKS_AHEAD: usize = 2;
/// Commands in the answer to a search.
const FOUND_MAX: usize = 100;
/// Clients go first.
const NICE: i32 = 5;

/// Downloads and searches at once: each takes a core, and the memory of one key or log entry, or of a shard that fits.
static READERS: Semaphore = Semaphore::const_new(2);

type Answer<T> = Result<Response<T>, Status>;

/// Tells whether a request's secret is the cluster's.
type Check = Box<dyn Fn(&[u8]) -> Result<(), Status> + Send + Sync>;

/// Finds the uuid of the instance with a name.
type Find = Box<dyn Fn(&str) -> Option<bytes::Bytes> + Send + Sync>;

/// The gRPC service `BackupStore`. A request is about the instance that its [`INSTANCE_HEADER`] names, or else `default`.
pub struct StoreService {
    pub backups: Arc<Backups>,
    pub check: Check,
    pub uuid_of: Find,
}

#[tonic::async_trait]
impl BackupStore for StoreService {
    async fn list_backups(
        &self,
        request: Request<v1::ListBackupsRequest>,
    ) -> Answer<v1::ListBackupsReply> {
        let (store, cluster_id) = self.store(&request.get_ref().secret, request.metadata())?;
        let request = request.into_inner();
        let ids = store.backups(&cluster_id).await.map_err(failed)?;
        let mut others = Vec::new();
        for id in ids.iter().filter(|id| !request.known.contains(id)) {
            match store.manifest(&cluster_id, id).await {
                Ok(manifest) => others.push(summary(manifest)),
                Err(BackupError::Missing(_)) => {}
                Err(error) => {
                    let (id, error) = (id.clone(), error.to_string());
                    others.push(v1::Backup { id, error, ..Default::default() });
                }
            }
        }
        Ok(Response::new(v1::ListBackupsReply { ids, others }))
    }

    async fn delete_backup(
        &self,
        request: Request<v1::DeleteBackupRequest>,
    ) -> Answer<v1::DeleteBackupReply> {
        let (store, cluster_id) = self.store(&request.get_ref().secret, request.metadata())?;
        let request = request.into_inner();
        match deletion::delete(&store, &cluster_id, &request.backup, request.force).await {
            Ok(done) => Ok(Response::new(v1::DeleteBackupReply { freed_bytes: done.freed_bytes })),
            Err(error @ NotDeleted::Unknown(_)) => Err(Status::not_found(error.to_string())),
            Err(NotDeleted::Protected(reason)) => Err(Status::aborted(reason)),
            Err(NotDeleted::Store(error)) => Err(failed(error)),
        }
    }

    type DownloadBackupStream = ReceiverStream<Result<v1::RdbChunk, Status>>;

    async fn download_backup(
        &self,
        request: Request<v1::DownloadBackupRequest>,
    ) -> Answer<Self::DownloadBackupStream> {
        let (store, cluster_id) = self.store(&request.get_ref().secret, request.metadata())?;
        let backup = request.into_inner().backup;
        // The name becomes part of a path.
        if !store.backups(&cluster_id).await.map_err(failed)?.contains(&backup) {
            return Err(Status::not_found(format!("there is no backup {backup}")));
        }
        let manifest = store.manifest(&cluster_id, &backup).await.map_err(failed)?;
        let vault = Vault::new(self.backups.config()?).map_err(failed)?;
        let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
        read_in_background(move || {
            let written = download(&vault, &manifest, Chunks(sender.clone()));
            // What this thread has freed serves no other.
            holdfast_memory::trim();
            if let Err(error) = written {
                // The receiver must not take a part for the whole, unless it has gone.
                let _ = sender.blocking_send(Err(failed(error)));
            }
        })?;
        Ok(Response::new(ReceiverStream::new(chunks)))
    }

    async fn search_log(
        &self,
        request: Request<v1::SearchLogRequest>,
    ) -> Answer<v1::SearchLogReply> {
        let (store, cluster_id) = self.store(&request.get_ref().secret, request.metadata())?;
        let v1::SearchLogRequest { commands, key, from_ms, .. } = request.into_inner();
        let mut logs = BTreeMap::new();
        for shard in store.log_shards(&cluster_id).await.map_err(failed)? {
            logs.insert(shard, store.log_within_memory(&cluster_id, shard).await.map_err(failed)?);
        }
        let vault = Vault::new(self.backups.config()?).map_err(failed)?;
        let wanted = Wanted { names: commands, key, from_ms, until_ms: u64::MAX, limit: FOUND_MAX };
        let (answer, found) = oneshot::channel();
        read_in_background(move || {
            let found = wanted.look(&vault, &cluster_id, &logs, || !answer.is_closed());
            // The asker may have given up.
            let _ = answer.send(found);
        })?;
        let found = found.await.map_err(failed)?.map_err(failed)?;
        Ok(Response::new(v1::SearchLogReply { found: found.iter().map(logged).collect() }))
    }
}

impl StoreService {
    /// The store, and the instance's folder in it.
    #[allow(clippy::result_large_err)] // Tonic's error type.
    fn store(&self, secret: &[u8], metadata: &MetadataMap) -> Result<(Store, String), Status> {
        (self.check)(secret)?;
        let name = metadata.get(INSTANCE_HEADER).map(|it| String::from_utf8_lossy(it.as_bytes()));
        let name = name.as_deref().unwrap_or(DEFAULT_NAME);
        // Another node may have heard of it.
        let unknown = || Status::unavailable(format!("this node knows no instance {name}"));
        let uuid = (self.uuid_of)(name).ok_or_else(unknown)?;
        let store = Store::open(self.backups.config()?).map_err(failed)?;
        Ok((store, to_hex(&uuid)))
    }
}

fn download(vault: &Vault, manifest: &Manifest, chunks: Chunks) -> anyhow::Result<()> {
    let (contents, id) = (Contents::open(vault, manifest)?, &manifest.id);
    ensure!(
        contents.loaded().all(verify::fits),
        "this node has too little memory to finish the backup's transactions: use `holdfast backup download {id}`"
    );
    let mut file = RdbFile::new(chunks, manifest.begun_ms);
    contents.read(|item| file.add(item))?;
    file.finish()?;
    Ok(())
}

/// On a thread of its own, which may wait for a slow receiver without holding up the node's end.
#[allow(clippy::result_large_err)] // Tonic's error type.
fn read_in_background(read: impl FnOnce() + Send + 'static) -> Result<(), Status> {
    let busy = |_| Status::unavailable("other downloads or searches are under way: try again");
    let permit = READERS.try_acquire().map_err(busy)?;
    let thread = std::thread::Builder::new().name("read-backup".to_owned());
    let work = move || {
        let _permit = permit;
        let _ = rustix::process::nice(NICE);
        read();
    };
    thread.spawn(work).map(drop).map_err(failed)
}

/// Blocks while the receiver is behind.
struct Chunks(mpsc::Sender<Result<v1::RdbChunk, Status>>);

impl io::Write for Chunks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = bytes.len().min(CHUNK_BYTES);
        let chunk = v1::RdbChunk { data: bytes[..len].to_vec().into() };
        self.0.blocking_send(Ok(chunk)).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn summary(manifest: Manifest) -> v1::Backup {
    let parts = manifest.shards.iter().map(|part| v1::BackupPart {
        shard: part.shard,
        keys: part.keys,
        len_bytes: part.bytes,
        stored_bytes: part.stored_bytes,
        ..Default::default()
    });
    v1::Backup {
        parts: parts.collect(),
        shards: manifest.shards.len() as u32,
        id: manifest.id,
        begun_ms: manifest.begun_ms,
        ended_ms: manifest.ended_ms,
        ..Default::default()
    }
}

fn logged(found: &Found) -> v1::LoggedCommand {
    v1::LoggedCommand {
        entry: found.entry(),
        time_ms: found.at_ms,
        database: found.command.database.into(),
        command: found.command.text(),
        user: found.command.user.clone(),
    }
}

fn failed(error: impl Display) -> Status {
    Status::internal(format!("{error:#}"))
}
