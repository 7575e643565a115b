//! The folder or bucket that backups are in.

mod bucket;
mod deadline;
mod folder;
mod shared;

pub use shared::SharedStore;

use crate::archive::{self, Complete, Piece, ShardLog, chain};
use crate::config::StoreConfig;
use crate::configuration;
use crate::error::BackupError;
use crate::manifest::{self, Manifest};
use crate::retention::Holds;
use bytes::Bytes;

/// Why the store did not do something.
#[derive(Debug)]
pub(crate) enum Failure {
    Missing,
    /// In the store's own words.
    Other(String),
}

/// An object directly in a folder.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Object {
    /// Without the folder's.
    pub name: String,
    pub bytes: u64,
}

/// Tells a folder from another one that has taken its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FolderId {
    device: u64,
    inode: u64,
}

/// Where objects are.
#[derive(Clone)]
enum Place {
    Folder(folder::Folder),
    Bucket(bucket::Bucket),
}

/// A folder or a bucket. Cheap to clone.
#[derive(Clone)]
pub struct Store {
    place: Place,
    url: String,
}

/// Calls the same on whichever place it is.
macro_rules! on {
    ($place:expr, $it:ident => $call:expr) => {
        match $place {
            Place::Folder($it) => $call,
            Place::Bucket($it) => $call,
        }
    };
}

impl Store {
    /// Nothing is sent yet: a wrong address or password shows at the first use.
    pub fn open(config: &StoreConfig) -> Result<Self, BackupError> {
        let url = config.store.trim_end_matches('/').to_owned();
        let wrong = |reason: &str| BackupError::Url { url: url.clone(), reason: reason.to_owned() };
        let place = match url.split_once("://") {
            Some(("file", path)) if path.starts_with('/') => {
                Place::Folder(folder::Folder::new(path))
            }
            Some(("file", _)) => return Err(wrong("a directory's path must begin with /")),
            Some(("s3", place)) => {
                let (name, prefix) = place.split_once('/').unwrap_or((place, ""));
                if name.is_empty() {
                    return Err(wrong("it names no bucket"));
                }
                Place::Bucket(bucket::Bucket::open(config, name, prefix)?)
            }
            _ => return Err(wrong("expected file:///directory or s3://bucket/prefix")),
        };
        Ok(Self { place, url })
    }

    /// As configured.
    pub fn url(&self) -> &str {
        &self.url
    }

    pub(crate) fn error(&self, name: &str, failure: Failure) -> BackupError {
        match failure {
            Failure::Missing => BackupError::Missing(name.to_owned()),
            Failure::Other(reason) => {
                let reason = if name.is_empty() { reason } else { format!("{reason} ({name})") };
                BackupError::Store { url: self.url.clone(), reason }
            }
        }
    }

    /// Stores a small object, whole or not at all; one of that name is replaced.
    pub async fn put(&self, name: &str, content: Vec<u8>) -> Result<(), BackupError> {
        let stored = on!(&self.place, place => place.put(name, content).await);
        stored.map_err(|failure| self.error(name, failure))
    }

    /// Reads a small object.
    pub async fn get(&self, name: &str) -> Result<Bytes, BackupError> {
        let content = on!(&self.place, place => place.get(name).await);
        content.map_err(|failure| self.error(name, failure))
    }

    /// Begins an object of about `len` bytes.
    pub(crate) async fn upload(&self, name: &str, len: u64) -> Result<Upload, BackupError> {
        let upload = match &self.place {
            Place::Folder(place) => place.upload(name, len).await.map(Upload::Folder),
            Place::Bucket(place) => place.upload(name, len).await.map(Upload::Bucket),
        };
        upload.map_err(|failure| self.error(name, failure))
    }

    /// Begins to read an object.
    pub(crate) async fn read(&self, name: &str) -> Result<Pieces, BackupError> {
        let pieces = match &self.place {
            Place::Folder(place) => place.read(name).await.map(Pieces::Folder),
            Place::Bucket(place) => place.read(name).await.map(Pieces::Bucket),
        };
        pieces.map_err(|failure| self.error(name, failure))
    }

    /// The folders directly in a folder, in order.
    async fn folders(&self, folder: &str) -> Result<Vec<String>, BackupError> {
        let names = on!(&self.place, place => place.folders(folder).await);
        let mut names = names.map_err(|failure| self.error(folder, failure))?;
        names.sort_unstable();
        Ok(names)
    }

    /// The objects directly in a folder, by name; none if there is no such folder.
    pub async fn objects(&self, folder: &str) -> Result<Vec<Object>, BackupError> {
        let mut found = self.fold_objects(folder, Vec::push).await?;
        found.sort_unstable();
        Ok(found)
    }

    /// The same, one at a time and in any order: a log has more than fit into the memory.
    pub(crate) async fn fold_objects<T: Default + Send + 'static>(
        &self,
        folder: &str,
        take: impl Fn(&mut T, Object) + Send + 'static,
    ) -> Result<T, BackupError> {
        let found = on!(&self.place, place => place.fold_objects(folder, take).await);
        found.map_err(|failure| self.error(folder, failure))
    }

    /// Of a shard's archived log. `None`: it has no folder, or that cannot be looked at.
    pub async fn log_folder_id(&self, cluster_id: &str, shard: u32) -> Option<FolderId> {
        let Place::Folder(place) = &self.place else { return None };
        place.id(&archive::folder(cluster_id, shard)).await.ok()
    }

    /// Removes what uploads of a shard's log have left whose processes were killed. A bucket shows nothing of those.
    pub async fn remove_abandoned(&self, cluster_id: &str, shard: u32) -> Result<(), BackupError> {
        let Place::Folder(place) = &self.place else { return Ok(()) };
        let folder = archive::folder(cluster_id, shard);
        place.remove_abandoned(&folder).await.map_err(|failure| self.error(&folder, failure))
    }

    /// Removes an object; it may be gone already.
    pub async fn delete(&self, name: &str) -> Result<(), BackupError> {
        match on!(&self.place, place => place.delete(name).await) {
            Ok(()) | Err(Failure::Missing) => Ok(()),
            Err(failure) => Err(self.error(name, failure)),
        }
    }

    /// The clusters that have backups here.
    pub async fn clusters(&self) -> Result<Vec<String>, BackupError> {
        self.folders("").await
    }

    /// The names of a cluster's backups, oldest first, finished or not.
    pub async fn backups(&self, cluster_id: &str) -> Result<Vec<String>, BackupError> {
        self.folders(&manifest::backups_folder(cluster_id)).await
    }

    /// What a backup consists of. [`BackupError::Missing`] if it was never finished.
    pub async fn manifest(&self, cluster_id: &str, id: &str) -> Result<Manifest, BackupError> {
        let name = manifest::manifest_name(cluster_id, id);
        let damaged = |reason| BackupError::Damaged { name: name.clone(), reason };
        let manifest = Manifest::parse(&self.get(&name).await?).map_err(damaged)?;
        if manifest.cluster_id != cluster_id || manifest.id != id {
            let (cluster, id) = (&manifest.cluster_id, &manifest.id);
            return Err(damaged(format!("it belongs to backup {id} of cluster {cluster}")));
        }
        Ok(manifest)
    }

    /// Writes a manifest, if it is valid and the backup has none: sentinels on old folders may take one up again that has ended.
    pub async fn finish_backup(&self, manifest: &Manifest) -> Result<(), BackupError> {
        // Any error is taken for none there: the store may be one that can only be written.
        if self.manifest(&manifest.cluster_id, &manifest.id).await.is_ok() {
            return Ok(());
        }
        let name = manifest::manifest_name(&manifest.cluster_id, &manifest.id);
        let text = manifest.to_json().into_bytes();
        Manifest::parse(&text).map_err(BackupError::Unfit)?;
        // Nodes whose stores are different folders have each stored a part. One that may not list cannot tell.
        if let Some(wrong) = self.missing(manifest).await.unwrap_or_default().first() {
            return Err(BackupError::Unfit(format!("{wrong}: do all nodes have the same store?")));
        }
        self.put(&name, text).await
    }

    /// Objects that are not there, or not as long as the manifest says, in words.
    pub async fn missing(&self, manifest: &Manifest) -> Result<Vec<String>, BackupError> {
        let objects = self.objects(&manifest::folder(&manifest.cluster_id, &manifest.id)).await?;
        let wrong = manifest.objects().filter_map(|listed| {
            let (name, wanted) = (manifest.name_of(listed.file), listed.stored_bytes);
            match objects.iter().find(|object| object.name == listed.file).map(|it| it.bytes) {
                Some(bytes) if bytes == wanted => None,
                Some(bytes) => Some(format!("{name} has {bytes} bytes, not {wanted}")),
                None => Some(format!("{name} is missing")),
            }
        });
        let lacks_configuration = manifest.has_configuration
            && objects.iter().all(|object| object.name != configuration::NAME);
        let name = lacks_configuration.then(|| configuration::name_in(manifest));
        Ok(wrong.chain(name.map(|name| format!("{name} is missing"))).collect())
    }

    /// All of [`Self::backups`], each with its manifest, unless that is [`BackupError::Missing`] or [`BackupError::Damaged`].
    /// One that cannot be read counts as damaged if a later one can, also between two tries: else it may be the store that fails.
    pub async fn all_manifests(
        &self,
        cluster_id: &str,
    ) -> Result<Vec<(String, Result<Manifest, BackupError>)>, BackupError> {
        let (mut all, mut newest) = (Vec::new(), None::<String>);
        for id in self.backups(cluster_id).await?.into_iter().rev() {
            let mut found = self.manifest(cluster_id, &id).await;
            if let (Err(BackupError::Store { .. }), Some(newest)) = (&found, &newest) {
                self.manifest(cluster_id, newest).await?;
                found = match self.manifest(cluster_id, &id).await {
                    Err(BackupError::Store { reason, .. }) => {
                        self.manifest(cluster_id, newest).await?;
                        let name = manifest::manifest_name(cluster_id, &id);
                        Err(BackupError::Damaged { name, reason })
                    }
                    found => found,
                };
            }
            match found {
                Ok(_) => _ = newest.get_or_insert_with(|| id.clone()),
                Err(BackupError::Missing(_) | BackupError::Damaged { .. }) => {}
                Err(error) => return Err(error),
            }
            all.push((id, found));
        }
        all.reverse();
        Ok(all)
    }

    /// The backups that are finished and understood, oldest first.
    pub async fn manifests(&self, cluster_id: &str) -> Result<Vec<Manifest>, BackupError> {
        let all = self.all_manifests(cluster_id).await?;
        let mut manifests: Vec<_> = all.into_iter().filter_map(|(_, found)| found.ok()).collect();
        manifest::sort(&mut manifests);
        Ok(manifests)
    }

    /// The shards whose log is archived.
    pub async fn log_shards(&self, cluster_id: &str) -> Result<Vec<u32>, BackupError> {
        let names = self.folders(&archive::logs_folder(cluster_id)).await?;
        Ok(names.iter().filter_map(|name| name.parse().ok()).collect())
    }

    /// What is archived of a shard's log.
    pub async fn log(&self, cluster_id: &str, shard: u32) -> Result<ShardLog, BackupError> {
        self.end_of_log(cluster_id, shard, usize::MAX).await
    }

    /// The same, as far back as this process has the memory to work with.
    pub async fn log_within_memory(
        &self,
        cluster_id: &str,
        shard: u32,
    ) -> Result<ShardLog, BackupError> {
        // Twice as many may be kept, and each is copied a few times.
        const PIECE_BYTES: u64 = 1024;
        const PIECES_MIN: u64 = 16 * 1024;
        let pieces = holdfast_platform::memory::unused().unwrap_or(u64::MAX) / PIECE_BYTES;
        self.end_of_log(cluster_id, shard, pieces.max(PIECES_MIN) as usize).await
    }

    /// The same, but only so many of the last pieces if there are twice as many.
    pub async fn end_of_log(
        &self,
        cluster_id: &str,
        shard: u32,
        pieces: usize,
    ) -> Result<ShardLog, BackupError> {
        let folder = archive::folder(cluster_id, shard);
        // Unreadable in a store that lists it, it is as if it had not been written yet.
        let (complete, failure) = match self.get(&format!("{folder}/{}", chain::COMPLETE)).await {
            Ok(text) => (serde_json::from_slice(&text).ok(), None),
            Err(BackupError::Missing(_)) => (None, None),
            Err(error) => (None, Some(error)),
        };
        let take = move |(log, lists_any): &mut (ShardLog, bool), object: Object| {
            *lists_any = true;
            log.pieces.extend(Piece::parse(&object.name));
            if log.pieces.len() / 2 >= pieces {
                log.cut_to(pieces);
            }
        };
        let (mut log, lists_any) = self.fold_objects(&folder, take).await?;
        if let Some(error) = failure.filter(|_| !lists_any) {
            return Err(error);
        }
        // Since the last cut, earlier pieces have come than some that it took.
        if log.cut_from.is_some() {
            log.cut_to(pieces);
        }
        log.pieces.sort_unstable();
        // A gateway's page reads as an empty listing, and a shard would be restored without its log.
        if complete.is_some() && !lists_any {
            let reason = "it lists nothing where an object can be read".to_owned();
            return Err(self.error(&folder, Failure::Other(reason)));
        }
        Ok(ShardLog { complete, ..log })
    }

    /// Says that nothing more came until now.
    pub async fn put_complete(
        &self,
        cluster_id: &str,
        shard: u32,
        complete: &Complete,
    ) -> Result<(), BackupError> {
        let name = format!("{}/{}", archive::folder(cluster_id, shard), chain::COMPLETE);
        let text = serde_json::to_vec(complete).expect("numbers have a JSON form");
        self.put(&name, text).await
    }

    /// Whether the listing of a backup's folder shows no manifest.
    pub(crate) async fn is_unfinished(
        &self,
        cluster_id: &str,
        id: &str,
    ) -> Result<bool, BackupError> {
        let objects = self.objects(&manifest::folder(cluster_id, id)).await?;
        Ok(objects.iter().all(|object| object.name != manifest::NAME))
    }

    /// What keeps a backup from being removed.
    pub async fn holds(&self, cluster_id: &str, id: &str) -> Result<Holds, BackupError> {
        let objects = self.objects(&manifest::folder(cluster_id, id)).await?;
        Ok(Holds::of(objects.iter().map(|object| object.name.as_str())))
    }

    /// Removes a backup, the manifest first: what is half removed is no backup any more. Returns how many
    /// bytes that freed.
    pub async fn delete_backup(&self, cluster_id: &str, id: &str) -> Result<u64, BackupError> {
        self.delete(&manifest::manifest_name(cluster_id, id)).await?;
        self.delete_folder(&manifest::folder(cluster_id, id)).await
    }

    /// With all that is below it. Returns how many bytes that freed.
    pub(crate) async fn delete_folder(&self, folder: &str) -> Result<u64, BackupError> {
        let freed = on!(&self.place, place => place.delete_folder(folder).await);
        freed.map_err(|failure| self.error(folder, failure))
    }
}

/// An object being written; dropped, it does not appear.
pub(crate) enum Upload {
    Folder(folder::Upload),
    Bucket(bucket::Upload),
}

impl Upload {
    pub(crate) async fn write(&mut self, bytes: Bytes) -> Result<(), Failure> {
        match self {
            Self::Folder(upload) => upload.write(bytes).await,
            Self::Bucket(upload) => upload.write(bytes).await,
        }
    }

    pub(crate) async fn finish(self) -> Result<(), Failure> {
        match self {
            Self::Folder(upload) => upload.finish().await,
            Self::Bucket(upload) => upload.finish().await,
        }
    }

    pub(crate) async fn abort(self) {
        match self {
            Self::Folder(upload) => drop(upload),
            Self::Bucket(upload) => upload.abort().await,
        }
    }
}

/// An object being read.
pub(crate) enum Pieces {
    Folder(folder::Pieces),
    Bucket(bucket::Pieces),
}

impl Pieces {
    /// `None` at the end.
    pub(crate) async fn next(&mut self) -> Option<Result<Bytes, Failure>> {
        match self {
            Self::Folder(pieces) => pieces.next().await,
            Self::Bucket(pieces) => pieces.next().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_unreadable_manifest_hides_no_later_backup() {
        let root = tempfile::tempdir().unwrap();
        let place = Place::Folder(folder::Folder::new(root.path().to_str().unwrap()));
        let store = Store { place, url: String::new() };
        let spoil = |name: &str| std::fs::create_dir_all(root.path().join(name)).unwrap();
        let part = manifest::ShardPart { slots: vec![(0, 16_383)], ..Default::default() };
        let (format, id, cluster_id) = (manifest::FORMAT, "2".to_owned(), "0a".to_owned());
        let good = Manifest { format, id, cluster_id, shards: vec![part], ..Default::default() };
        store.put(&manifest::manifest_name("0a", "2"), good.to_json().into()).await.unwrap();
        spoil(&manifest::manifest_name("0a", "1"));
        assert_eq!(store.manifests("0a").await.unwrap(), [good]);
        spoil(&manifest::manifest_name("0a", "3"));
        let error = store.manifests("0a").await.unwrap_err().to_string();
        assert!(error.contains("3/manifest.json"), "it may be needed: {error}");
    }

    #[tokio::test]
    async fn the_end_of_a_long_archive_is_found_with_few_of_its_pieces() {
        let root = tempfile::tempdir().unwrap();
        let place = Place::Folder(folder::Folder::new(root.path().to_str().unwrap()));
        let store = Store { place, url: String::new() };
        let folder = root.path().join(archive::folder("0a", 1));
        std::fs::create_dir_all(&folder).unwrap();
        let file = |first, last, before, term| {
            let piece =
                Piece { first, last, before, term, from_ms: 0, until_ms: 0, sets_aside: false };
            folder.join(piece.name())
        };
        let (start, term) = archive::GENESIS;
        for index in start + 1..=500 {
            std::fs::write(file(index, index, term, term), "").unwrap();
        }
        let look = async || {
            let end = store.end_of_log("0a", 1, 16).await.unwrap();
            let all = store.log("0a", 1).await.unwrap();
            assert_eq!((end.pieces.len(), end.end()), (16, all.end()));
            [end, all].map(|log| log.has_gap_after(None))
        };
        assert_eq!(look().await, [false; 2]);
        std::fs::remove_file(file(490, 490, term, term)).unwrap();
        assert_eq!(look().await, [true; 2]);
        // The shard has lost power, and gone on from long before the pieces that are kept.
        std::fs::write(file(100, 110, term, term + 1), "").unwrap();
        assert_eq!(look().await, [false; 2]);
        std::fs::remove_file(file(start + 1, start + 1, term, term)).unwrap();
        assert_eq!(look().await, [true; 2]);
    }
}
