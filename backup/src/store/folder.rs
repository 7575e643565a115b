//! Objects as files. An object appears under its name when it is whole and on the disk.

use super::{Failure, FolderId, Object};
use crate::archive::Piece;
use bytes::Bytes;
use holdfast_platform::{durable, random, room};
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::Semaphore;

const READ_BYTES: usize = 1024 * 1024;
/// A log on the same disk would wait behind one large sync.
const SYNC_EVERY_BYTES: u64 = 4 << 20;
/// What backups leave of a disk: a tenth, but no more than this. It may be the one that the cluster itself needs.
const LEFT_BYTES_MAX: u64 = 10 << 30;
/// What the archived log leaves besides, for backups and for nodes' logs: a third, but no more than this. Clients decide how
/// long it gets, however few data they have.
const LEFT_BY_LOG_BYTES_MAX: u64 = 2 << 30;
/// At the end of the names of files that are being written.
const PARTIAL: &str = "partial";
/// Nobody waits so long for a piece of the log to be written.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// Threads that may wait for the disk. One that hangs keeps them, also when their callers have given up, and the process
/// needs its others.
static THREADS: Semaphore = Semaphore::const_new(64);

/// Where a file is; objects have names, so they are never the root itself.
fn folder_of(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

#[derive(Clone)]
pub(super) struct Folder {
    root: PathBuf,
}

fn has_room(left: u64, total: u64, wanted: u64) -> bool {
    left >= wanted.saturating_add((total / 10).min(LEFT_BYTES_MAX))
}

fn has_room_for_log(left: u64, total: u64, wanted: u64) -> bool {
    has_room(left, total, wanted.saturating_add((total / 3).min(LEFT_BY_LOG_BYTES_MAX)))
}

/// What processes have left that ended while they wrote a file. One that is still at it fails.
fn remove_attempts(folder: &Path, is_meant: impl Fn(&Path) -> bool) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let file = entry?.path();
        if file.extension().is_some_and(|last| last == PARTIAL) && is_meant(&file) {
            fs::remove_file(file)?;
        }
    }
    Ok(())
}

/// Runs what waits for a disk.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    let permit = THREADS.acquire().await;
    let work = move || {
        let _permit = permit;
        work()
    };
    let done =
        tokio::task::spawn_blocking(work).await.unwrap_or_else(|end| Err(io::Error::other(end)));
    done.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Failure::Missing,
        _ => Failure::Other(error.to_string()),
    })
}

impl Folder {
    pub(super) fn new(root: &str) -> Self {
        Self { root: root.into() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    pub(super) async fn put(&self, name: &str, content: Vec<u8>) -> Result<(), Failure> {
        let mut upload = self.begin(name).await?;
        upload.write(content.into()).await?;
        upload.finish().await
    }

    pub(super) async fn get(&self, name: &str) -> Result<Bytes, Failure> {
        let path = self.path(name);
        blocking(move || fs::read(path).map(Bytes::from)).await
    }

    /// Begins an object, unless the disk is nearly full.
    pub(super) async fn upload(&self, name: &str, len: u64) -> Result<Upload, Failure> {
        let path = self.path(name);
        let is_log = name.rsplit('/').next().and_then(Piece::parse).is_some();
        // A piece is among very many, and has another name at each attempt.
        if !is_log {
            let folder = folder_of(&path).to_owned();
            let is_earlier = move |file: &Path| file.with_extension("").with_extension("") == path;
            // A store that cannot be listed keeps them.
            let _ = blocking(move || remove_attempts(&folder, is_earlier)).await;
        }
        let upload = self.begin(name).await?;
        let folder = folder_of(&upload.path).to_owned();
        let fits = if is_log { has_room_for_log } else { has_room };
        let look = move || Ok(room::on_disk_of(&folder).zip(room::for_files_on_disk_of(&folder)));
        match blocking(look).await? {
            Some(((left, total), (by_files, _)))
                if !fits(left, total, len) || !fits(by_files, total, 0) =>
            {
                Err(Failure::Other(format!(
                    "the disk is nearly full, of bytes or of files: {left} bytes are left; `holdfast backup prune` removes what has expired, and with `--log-before BACKUP` more"
                )))
            }
            _ => Ok(upload),
        }
    }

    /// Small objects always find room.
    async fn begin(&self, name: &str) -> Result<Upload, Failure> {
        let path = self.path(name);
        blocking(move || {
            let folder = folder_of(&path);
            fs::create_dir_all(folder).map_err(|error| {
                io::Error::other(format!("create {}: {error}", folder.display()))
            })?;
            // A name of its own: an attempt that was given up while the disk hung goes on beside the next one.
            let partial = path.with_added_extension(format!("{:x}.{PARTIAL}", random::number()));
            let file = Some(File::create(&partial)?);
            Ok(Upload { file, partial, path })
        })
        .await
    }

    pub(super) async fn read(&self, name: &str) -> Result<Pieces, Failure> {
        let path = self.path(name);
        blocking(move || File::open(path)).await.map(|file| Pieces { file: Some(file) })
    }

    pub(super) async fn folders(&self, name: &str) -> Result<Vec<String>, Failure> {
        let take = |names: &mut Vec<_>, name, file: fs::Metadata| {
            names.extend(file.is_dir().then_some(name));
        };
        self.look_through(name, take).await
    }

    pub(super) async fn fold_objects<T: Default + Send + 'static>(
        &self,
        name: &str,
        take: impl Fn(&mut T, Object) + Send + 'static,
    ) -> Result<T, Failure> {
        let take = move |found: &mut T, name: String, file: fs::Metadata| {
            if file.is_file() && !name.ends_with(PARTIAL) {
                take(found, Object { name, bytes: file.len() });
            }
        };
        self.look_through(name, take).await
    }

    async fn look_through<T: Default + Send + 'static>(
        &self,
        name: &str,
        take: impl Fn(&mut T, String, fs::Metadata) + Send + 'static,
    ) -> Result<T, Failure> {
        let path = self.path(name);
        let found = blocking(move || {
            let mut found = T::default();
            for entry in fs::read_dir(path)? {
                let entry = entry?;
                // What was removed meanwhile is not there.
                let file = match entry.metadata() {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    file => file?,
                };
                if let Ok(name) = entry.file_name().into_string() {
                    take(&mut found, name, file);
                }
            }
            Ok(found)
        });
        match found.await {
            Err(Failure::Missing) => Ok(T::default()),
            found => found,
        }
    }

    pub(super) async fn id(&self, name: &str) -> Result<FolderId, Failure> {
        let path = self.path(name);
        let folder = blocking(move || fs::metadata(path)).await?;
        Ok(FolderId { device: folder.dev(), inode: folder.ino() })
    }

    pub(super) async fn remove_abandoned(&self, name: &str) -> Result<(), Failure> {
        let path = self.path(name);
        let is_abandoned = |file: &Path| {
            let written = fs::metadata(file).and_then(|file| file.modified()).ok();
            written.and_then(|at| at.elapsed().ok()).is_some_and(|age| age > ABANDONED_AFTER)
        };
        blocking(move || remove_attempts(&path, is_abandoned)).await
    }

    pub(super) async fn delete(&self, name: &str) -> Result<(), Failure> {
        let path = self.path(name);
        blocking(move || fs::remove_file(path)).await
    }

    pub(super) async fn delete_folder(&self, name: &str) -> Result<u64, Failure> {
        let path = self.path(name);
        blocking(move || {
            let mut freed = 0;
            for entry in fs::read_dir(&path)? {
                freed += entry?.metadata()?.len();
            }
            fs::remove_dir_all(path)?;
            Ok(freed)
        })
        .await
    }
}

pub(crate) struct Upload {
    /// `None` once it is finished, or while it is written to.
    file: Option<File>,
    partial: PathBuf,
    path: PathBuf,
}

impl Upload {
    pub(super) async fn write(&mut self, bytes: Bytes) -> Result<(), Failure> {
        let Some(mut file) = self.file.take() else {
            return Err(Failure::Other("an earlier write failed".to_owned()));
        };
        let file = blocking(move || {
            file.write_all(&bytes)?;
            let len = file.stream_position()?;
            if len % SYNC_EVERY_BYTES < bytes.len() as u64 {
                file.sync_data()?;
                durable::uncache(&file, len);
            }
            Ok(file)
        })
        .await?;
        self.file = Some(file);
        Ok(())
    }

    pub(super) async fn finish(mut self) -> Result<(), Failure> {
        let file = self.file.take();
        let (partial, path) = (self.partial.clone(), self.path.clone());
        blocking(move || {
            file.ok_or_else(|| io::Error::other("an earlier write failed"))?.sync_all()?;
            fs::rename(partial, &path)?;
            File::open(folder_of(&path))?.sync_all()
        })
        .await
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let (file, partial) = (self.file.take(), std::mem::take(&mut self.partial));
        // Not on this thread, which has others to answer. It is gone if the upload was finished.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(blocking(move || {
                drop(file);
                fs::remove_file(partial)
            }));
        }
    }
}

pub(crate) struct Pieces {
    file: Option<File>,
}

impl Pieces {
    pub(super) async fn next(&mut self) -> Option<Result<Bytes, Failure>> {
        let mut file = self.file.take()?;
        let read = blocking(move || {
            let mut bytes = Vec::with_capacity(READ_BYTES);
            (&mut file).take(READ_BYTES as u64).read_to_end(&mut bytes)?;
            Ok((file, bytes))
        });
        match read.await {
            Ok((_, bytes)) if bytes.is_empty() => None,
            Ok((file, bytes)) => {
                self.file = Some(file);
                Some(Ok(bytes.into()))
            }
            Err(failure) => Some(Err(failure)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_leave_room_for_others() {
        const GIB: u64 = 1 << 30;
        assert!(has_room(12 * GIB, 1000 * GIB, GIB));
        assert!(!has_room(12 * GIB, 1000 * GIB, 3 * GIB));
        assert!(has_room(3 * GIB, 20 * GIB, GIB / 2) && !has_room(2 * GIB, 20 * GIB, GIB / 2));
        assert!(!has_room(5, 0, u64::MAX));
        assert!(has_room(GIB, 4 * GIB, 1) && !has_room_for_log(GIB, 4 * GIB, 1));
        assert!(has_room_for_log(13 * GIB, 1000 * GIB, GIB));
    }

    #[tokio::test]
    async fn what_a_killed_upload_has_left_goes_after_an_hour() {
        let root = tempfile::tempdir().unwrap();
        let names = ["old.1f.partial", "new.2e.partial", "old.log"];
        for (name, hours) in names.into_iter().zip([2, 0, 2]) {
            let file = File::create(root.path().join(name)).unwrap();
            let now = file.metadata().unwrap().modified().unwrap();
            file.set_modified(now - hours * ABANDONED_AFTER).unwrap();
        }
        Folder { root: root.path().into() }.remove_abandoned("").await.unwrap();
        assert_eq!(names.map(|name| root.path().join(name).exists()), [false, true, true]);
    }

    #[tokio::test]
    async fn two_attempts_at_one_object_do_not_mix_and_leave_nothing() {
        let root = tempfile::tempdir().unwrap();
        let folder = Folder { root: root.path().into() };
        let files = || fs::read_dir(root.path()).unwrap().count();
        let mut late = folder.upload("a.rdb", 0).await.unwrap();
        let mut next = folder.upload("a.rdb", 0).await.unwrap();
        assert_eq!(files(), 1);
        next.write("whole".into()).await.unwrap();
        late.write("late".into()).await.unwrap();
        assert!(late.finish().await.is_err());
        next.finish().await.unwrap();
        assert_eq!(folder.get("a.rdb").await.unwrap(), "whole");

        drop(folder.upload("b.rdb", 0).await.unwrap());
        assert_eq!(files(), 2, "who gives up does not wait for the disk");
        while files() > 1 {
            tokio::task::yield_now().await;
        }
    }
}
