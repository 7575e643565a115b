//! One process at a time uses a folder of data.

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;

const FILE: &str = "lock";

/// Held until it is dropped.
#[derive(Debug)]
pub struct FolderLock {
    /// Network file systems lock only what can be written.
    _file: File,
    /// The file may be taken for a stale one, and deleted.
    _folder: File,
}

impl FolderLock {
    /// `None`: another process has it.
    ///
    /// # Errors
    /// If the folder cannot be opened, or its file not be made.
    pub fn take(folder: &Path) -> io::Result<Option<Self>> {
        let file = OpenOptions::new().create(true).append(true).open(folder.join(FILE))?;
        let folder = File::open(folder)?;
        let is_taken = flock(&file, FlockOperation::NonBlockingLockExclusive).is_err()
            || flock(&folder, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK);
        Ok((!is_taken).then_some(Self { _file: file, _folder: folder }))
    }

    /// Whether a process has it now.
    pub fn is_held(folder: &Path) -> bool {
        [folder.join(FILE), folder.to_owned()].iter().flat_map(File::open).any(|file| {
            flock(&file, FlockOperation::NonBlockingLockShared) == Err(Errno::WOULDBLOCK)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_stays_locked_when_its_file_is_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        assert!(!FolderLock::is_held(folder));
        let _held = FolderLock::take(folder).unwrap().unwrap();
        std::fs::remove_file(folder.join(FILE)).unwrap();
        assert!(FolderLock::is_held(folder));
        assert!(FolderLock::take(folder).unwrap().is_none());
    }
}
