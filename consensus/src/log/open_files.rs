//! Files of the log that somebody deletes, or replaces by a copy, while they are open are put back.
//!
//! To who looks for room they may look like files of messages. The process would go on writing into what has no name any
//! more, and all of it would be gone at its end. Until then it can still read them.

use holdfast_platform::sync::lock;
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use holdfast_platform::{durable, random, room};
use raft_engine::env::{DefaultFileSystem, FileSystem, Handle as _, Permission};

pub(super) type File = <DefaultFileSystem as FileSystem>::Handle;

/// A start removes what is left under this name.
const COPY: &str = "put-back.tmp";

/// raft-engine holds this file before it opens any other, and leaves it empty. See [`Folder`].
const LOCK: &str = "LOCK";

/// One file of the log, whichever descriptor it has now.
pub(super) struct OpenFile {
    pub(super) path: PathBuf,
    permission: Permission,
    file: Mutex<Arc<File>>,
    /// See [`identity`]; `None`: it is not known.
    identity: Mutex<Option<(u64, u64)>>,
    /// How often it was synced since space was last preallocated in it.
    pub(super) syncs: AtomicU32,
}

/// Device and inode of what has this name.
fn identity(path: &Path) -> io::Result<(u64, u64)> {
    fs::metadata(path).map(|file| (file.dev(), file.ino()))
}

/// By what an open log knows its folder, and copies that were made of it since: a log that is moved to another disk
/// must be written there. Any other folder has another log under the same names, which is left alone.
struct Folder {
    lock: PathBuf,
    identity: Option<(u64, u64)>,
    /// What was written into the lock.
    token: String,
}

impl Folder {
    fn mark(lock: PathBuf) -> Self {
        let token = format!("{:016x}", random::number());
        // Without room for it copies are not known.
        let _ = fs::write(&lock, &token);
        Self { identity: identity(&lock).ok(), lock, token }
    }

    fn is_anothers(&self) -> bool {
        identity(&self.lock).is_ok_and(|found| Some(found) != self.identity)
            && fs::read(&self.lock).is_ok_and(|found| found != self.token.as_bytes())
    }
}

impl OpenFile {
    /// For reading and syncing: a copy that takes its place has all that was written, and is synced.
    pub(super) fn get(&self) -> Arc<File> {
        Arc::clone(&lock(&self.file))
    }

    /// No copy is made meanwhile.
    pub(super) fn change<T>(&self, change: impl FnOnce(&Arc<File>) -> T) -> T {
        change(&lock(&self.file))
    }

    fn has_lost_its_name(&self) -> bool {
        match identity(&self.path) {
            Ok(named) => lock(&self.identity).is_some_and(|own| own != named),
            // Who removes the whole folder means it.
            Err(error) => {
                error.kind() == ErrorKind::NotFound && self.path.parent().is_some_and(Path::exists)
            }
        }
    }

    fn put_back(&self) -> io::Result<()> {
        room::guard(&self.path);
        // A copy that fails would take the last room of the log, again and again.
        let needed = 2 * self.get().file_size()? as u64;
        let disk = self.path.parent().and_then(room::on_disk_of);
        if disk.is_some_and(|(left, _)| left < needed) {
            return Err(ErrorKind::StorageFull.into());
        }
        let (mut file, temporary) = (lock(&self.file), self.path.with_file_name(COPY));
        let copy_and_rename = || {
            let mut copy = fs::File::create(&temporary)?;
            let reader = DefaultFileSystem.new_reader(Arc::clone(&file))?;
            io::copy(&mut io::BufReader::with_capacity(1 << 20, reader), &mut copy)?;
            copy.sync_all()?;
            // Once it has the name, nothing may keep it from being the one that is written.
            let opened = DefaultFileSystem.open(&temporary, self.permission)?;
            fs::rename(&temporary, &self.path).map(|()| opened)
        };
        *file = Arc::new(copy_and_rename().inspect_err(|_| drop(fs::remove_file(&temporary)))?);
        *lock(&self.identity) = identity(&self.path).ok();
        durable::sync_folder_of(&self.path)
    }
}

/// Those that a log has open, and has not deleted itself.
#[derive(Default)]
pub(super) struct OpenFiles {
    all: Mutex<BTreeMap<PathBuf, Weak<OpenFile>>>,
    folder: OnceLock<Folder>,
}

impl OpenFiles {
    pub(super) fn add(&self, path: &Path, permission: Permission, file: File) -> Arc<OpenFile> {
        self.folder.get_or_init(|| Folder::mark(path.with_file_name(LOCK)));
        let (path, file) = (path.to_owned(), Mutex::new(Arc::new(file)));
        let identity = Mutex::new(identity(&path).ok());
        let file = Arc::new(OpenFile {
            path: path.clone(),
            permission,
            file,
            identity,
            syncs: AtomicU32::new(0),
        });
        lock(&self.all).insert(path, Arc::downgrade(&file));
        file
    }

    /// Before the log removes its name.
    pub(super) fn forget(&self, path: &Path) {
        lock(&self.all).remove(path);
    }

    /// What fails, as for want of room, is tried again at the next call.
    pub(super) fn put_back_deleted(&self) {
        if self.folder.get().is_some_and(Folder::is_anothers) {
            return;
        }
        let all = lock(&self.all);
        let files = all.values().filter_map(Weak::upgrade);
        for file in files.filter(|file| file.has_lost_its_name()) {
            let path = file.path.display();
            match file.put_back() {
                Ok(()) => tracing::error!(
                    "{path} was deleted or replaced, and is recreated: it holds data"
                ),
                Err(error) => tracing::error!(
                    "{path} was deleted or replaced, and cannot be recreated ({error}): what it holds is \
                     lost when this process ends"
                ),
            }
        }
    }
}
