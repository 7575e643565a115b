//! Files that must be on disk when a call returns.
//!
//! After a failed write or fsync nobody knows what is on disk, and asking again may get the answer
//! that all is well although it is not. So a failure ends the process, at once and in one place: one
//! line in the log, exit code [`EXIT_CODE`]. What fails before anything was written (no such folder,
//! no permission) is an ordinary error, and a full disk is waited for ([`crate::room`]).

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Write};
use std::num::NonZeroU64;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::faults;
use crate::room;

/// What a process ends with when its disk fails.
pub const EXIT_CODE: i32 = 74;

/// Ends the process because what is on disk is unknown or cannot be written. `what` continues
/// "cannot".
pub fn fail(what: &str, error: impl Display) -> ! {
    static FAILED: AtomicBool = AtomicBool::new(false);
    if FAILED.swap(true, Ordering::SeqCst) {
        // Another thread met the same disk and is ending the process.
        loop {
            thread::park();
        }
    }
    tracing::error!("cannot {what}: {error:#}; the process ends");
    std::process::exit(exit_code(error))
}

/// The same after a failed read or removal: it may start again. A failed write or sync has ended the process itself.
pub fn fail_for_now(what: &str, error: impl Display) -> ! {
    tracing::error!("cannot {what}: {error:#}; the process ends");
    std::process::exit(1)
}

/// Supervisors start nothing again after [`EXIT_CODE`], and a lack of descriptors or of permission is not the disk's fault.
/// Libraries leave no more of an error than its text.
fn exit_code(error: impl Display) -> i32 {
    // With its causes.
    let error = format!("{error:#}");
    let lacks = [rustix::io::Errno::MFILE, rustix::io::Errno::NFILE, rustix::io::Errno::ACCESS];
    if lacks.iter().any(|lack| error.contains(&lack.to_string())) { 1 } else { EXIT_CODE }
}

/// A file being written.
#[derive(Debug)]
pub struct DurableFile {
    path: PathBuf,
    file: File,
}

impl DurableFile {
    /// Makes the file, or empties it.
    pub fn create(path: &Path) -> io::Result<Self> {
        room::guard(path);
        let file = room::insist(path, || File::create(path))?;
        Ok(Self { path: path.to_owned(), file })
    }

    /// Appends, as soon as there is room. Another failure ends the process.
    pub fn write(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let written = room::insist(&self.path, || {
                faults::before_write().and_then(|()| self.file.write(bytes))
            });
            match written {
                Ok(0) => fail(&format!("write {}", self.path.display()), "nothing is taken"),
                Ok(count) => bytes = &bytes[count..],
                Err(error) => fail(&format!("write {}", self.path.display()), error),
            }
        }
    }

    /// Appends what can be given up: an error is returned, and the file is of no use then.
    pub fn try_write(&mut self, bytes: &[u8]) -> io::Result<()> {
        faults::before_write().and_then(|()| self.file.write_all(bytes))
    }

    /// Everything written is on disk when this returns. A failure ends the process.
    pub fn sync(&self) {
        let synced = faults::before_sync().and_then(|()| self.file.sync_all());
        if let Err(error) = synced {
            fail(&format!("sync {}", self.path.display()), error);
        }
    }
}

/// Has the system forget the synced pages among the first `len` bytes of a large file that is passed through once, as
/// Redis does with its own. They would take as much memory as the data, and to get that makes other threads wait.
pub fn uncache(file: impl AsFd, len: u64) {
    // Only speed depends on it.
    let _ = rustix::fs::fadvise(file, 0, NonZeroU64::new(len), rustix::fs::Advice::DontNeed);
}

impl AsFd for DurableFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Makes the names in the folder of `path` durable. A failed sync ends the process.
pub fn sync_folder_of(path: &Path) -> io::Result<()> {
    let Some(folder) = path.parent() else { return Ok(()) };
    let file = File::open(folder)?;
    let synced = faults::before_sync().and_then(|()| file.sync_all());
    if let Err(error) = synced {
        fail(&format!("sync {}", folder.display()), error);
    }
    Ok(())
}

/// The same error, which says what file it is about.
pub fn naming(path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Replaces `path` as a whole: temporary file, fsync, rename, fsync of the folder. A full disk is waited for;
/// another failed write, or a failed sync, ends the process.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = DurableFile::create(&temporary)?;
    file.write(bytes);
    file.sync();
    room::guard(path);
    room::insist(path, || fs::rename(&temporary, path))?;
    sync_folder_of(path)
}

/// Moves files into a folder, which may be on another file system: then none has its name there, and none is removed, before
/// all are copied.
pub fn move_into(folder: &Path, files: &[PathBuf]) -> io::Result<()> {
    let target = |file: &Path| folder.join(file.file_name().unwrap_or_default());
    let part = |file: &Path| target(file).with_added_extension("part");
    let mut copied = Vec::new();
    for file in files {
        match fs::rename(file, target(file)) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                copied.push(file);
                let copy =
                    fs::copy(file, part(file)).and_then(|_| File::open(part(file))?.sync_all());
                // Each start would leave more of them.
                copy.inspect_err(|_| copied.iter().for_each(|it| drop(fs::remove_file(part(it)))))?;
            }
            moved => moved?,
        }
    }
    copied.iter().try_for_each(|file| fs::rename(part(file), target(file)))?;
    File::open(folder)?.sync_all()?;
    copied.into_iter().try_for_each(fs::remove_file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_moved_to_another_file_system() {
        let (from, to) = (tempfile::tempdir_in("/dev/shm").unwrap(), tempfile::tempdir().unwrap());
        let files = ["a", "b"].map(|name| from.path().join(name));
        files.iter().for_each(|file| fs::write(file, b"data").unwrap());
        move_into(to.path(), &files).unwrap();
        assert_eq!(fs::read_dir(from.path()).unwrap().count(), 0);
        assert_eq!(["a", "b"].map(|name| fs::read(to.path().join(name)).unwrap()), [b"data"; 2]);
    }

    #[test]
    fn a_lack_of_descriptors_is_no_failure_of_the_disk() {
        let code =
            |errno| exit_code(anyhow::Error::from(io::Error::from(errno)).context("the log"));
        assert_eq!([rustix::io::Errno::MFILE, rustix::io::Errno::IO].map(code), [1, EXIT_CODE]);
        assert_eq!(code(rustix::io::Errno::ACCESS), 1);
    }
}
