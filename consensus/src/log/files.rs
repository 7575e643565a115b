//! The files of raft-engine: its own, but a failed write or sync ends the process with one line
//! instead of a panic, a full disk is waited for, and tests can make both happen.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io::{Error, ErrorKind, Read, Result, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use raft_engine::env::{DefaultFileSystem, FileSystem, Handle, Permission, WriteExt};

use super::failed_sync::sync_or_end;
use super::open_files::{OpenFile, OpenFiles};
use holdfast_platform::durable;
use holdfast_platform::faults::{self, Point};
use holdfast_platform::power;
use holdfast_platform::room;

type Writer = <DefaultFileSystem as FileSystem>::Writer;

/// The extension of files that entries are appended to.
pub(super) const APPENDED: &str = "raftlog";

/// Preallocated space is zero-filled if the log was synced at least once per this many bytes since the last allocation.
static ZEROS: [u8; 32 << 10] = [0; _];
/// What raft-engine allocates at a time. It asks for more only to write it at once.
const ZEROED_BYTES_MAX: usize = 2 << 20;

thread_local! {
    /// The [`number_of`] the file that this thread has read from last: raft-engine does not tell where an entry is.
    pub(super) static LAST_READ: Cell<Option<u64>> = const { Cell::new(None) };
    /// And from where in it.
    pub(super) static LAST_READ_AT: Cell<u64> = const { Cell::new(0) };
    /// This thread's reads of more bytes at once fail.
    pub(super) static READ_BYTES_MAX: Cell<usize> = const { Cell::new(usize::MAX) };
    /// Of the last one that did.
    pub(super) static REFUSED_BYTES: Cell<usize> = const { Cell::new(0) };
}

pub(super) fn admit_read(bytes: usize) -> Result<()> {
    if bytes <= READ_BYTES_MAX.get() {
        return Ok(());
    }
    REFUSED_BYTES.set(bytes);
    Err(ErrorKind::OutOfMemory.into())
}

#[cfg(test)]
thread_local! {
    /// This thread's reads of these bytes fail.
    pub(super) static BAD_SECTOR: Cell<Option<&'static [u8]>> = const { Cell::new(None) };
}

/// `EIO`. File systems with checksums say so of any damage.
pub(super) const BAD_SECTOR_ERROR: i32 = 5;

pub(super) fn is_bad_sector(error: &Error) -> bool {
    error.raw_os_error() == Some(BAD_SECTOR_ERROR)
}

/// Of a file that entries are appended to.
pub(super) fn number_of(path: &Path) -> Option<u64> {
    path.extension().filter(|end| *end == APPENDED)?;
    path.file_stem()?.to_str()?.parse().ok()
}

#[derive(Default)]
pub(super) struct LogFiles {
    /// Where the next entries go in the file that they are appended to.
    pub(super) end: Arc<AtomicU64>,
    /// While it opens the log, raft-engine takes any error for a torn write, and would cut off all behind it.
    read_failed: Arc<AtomicBool>,
    /// It has tried to cut a damaged end off a file that is not the newest, which is no error of the system.
    pub(super) old_one_cut: Arc<AtomicBool>,
    pub(super) open: Arc<OpenFiles>,
    /// The file that entries are appended to.
    newest: Mutex<Option<Arc<LogHandle>>>,
    /// It opens all files before it reads or makes any, but passes over one that it fails to look at.
    unopened: Mutex<BTreeSet<PathBuf>>,
}

impl LogFiles {
    /// For a folder that has these.
    pub(super) fn expecting(mut paths: Vec<PathBuf>) -> Self {
        let is_number =
            |stem: &str| stem.len() == 16 && stem.bytes().all(|byte| byte.is_ascii_digit());
        paths.retain(|path| path.file_stem().and_then(|stem| stem.to_str()).is_some_and(is_number));
        Self { unopened: Mutex::new(paths.into_iter().collect()), ..Self::default() }
    }

    fn unopened(&self) -> MutexGuard<'_, BTreeSet<PathBuf>> {
        self.unopened.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn check_all_open(&self) -> Result<()> {
        let missed = |path: &PathBuf| {
            Err(Error::other(format!("{} could not be looked at", path.display())))
        };
        self.unopened().first().map_or(Ok(()), missed)
    }
}

/// The library goes by the beginning and the end of a name: it would append to a copy that somebody has put beside a file.
/// It panics at a name that is no text.
pub(super) fn check_names(dir: &Path) -> Result<()> {
    let misleads = |name: &str| {
        let (stem, ending) = name.rsplit_once('.').unwrap_or_default();
        let is_numbered = stem.get(..16).is_some_and(|number| number.parse::<u64>().is_ok());
        is_numbered && stem.len() > 16 && matches!(ending, "raftlog" | "rewrite")
    };
    // What is wrong with the folder itself is told when the log is opened.
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_name().to_str().is_none_or(misleads) {
            let path = entry.path();
            return Err(Error::other(format!(
                "{} is not a file of the log, and could be taken for one: move it out of that directory",
                path.display()
            )));
        }
    }
    Ok(())
}

pub(super) struct LogHandle {
    file: Arc<OpenFile>,
    read_failed: Arc<AtomicBool>,
    /// [`LogFiles::old_one_cut`], for such a file.
    old_one_cut: Option<Arc<AtomicBool>>,
}

pub(super) struct LogFileReader {
    reader: <DefaultFileSystem as FileSystem>::Reader,
    failed: Arc<AtomicBool>,
}

pub(super) struct LogFileWriter {
    file: Arc<OpenFile>,
    position: u64,
    /// [`LogFiles::end`], for such a file.
    end: Option<Arc<AtomicU64>>,
}

impl LogFileWriter {
    /// Does something at its position, which that may move.
    fn change<T>(&mut self, change: impl FnOnce(&mut Writer) -> Result<T>) -> Result<T> {
        self.file.change(|file| {
            let mut writer = DefaultFileSystem.new_writer(Arc::clone(file))?;
            writer.seek(SeekFrom::Start(self.position))?;
            let done = change(&mut writer)?;
            self.position = writer.stream_position()?;
            Ok(done)
        })
    }

    fn note_end(&self, end: u64) {
        if let Some(noted) = &self.end {
            noted.store(end, Ordering::Relaxed);
        }
    }
}

/// The error of the call that has just failed: raft-engine keeps only its kind, which most have none of.
fn with_number(error: Error) -> Error {
    Some(Error::last_os_error()).filter(|last| last.kind() == error.kind()).unwrap_or(error)
}

impl FileSystem for LogFiles {
    type Handle = LogHandle;
    type Reader = LogFileReader;
    type Writer = LogFileWriter;

    fn create<P: AsRef<Path>>(&self, path: P) -> Result<LogHandle> {
        self.check_all_open()?;
        room::guard(path.as_ref());
        let file =
            room::insist(path.as_ref(), || DefaultFileSystem.create(&path).map_err(with_number))?;
        Ok(LogHandle {
            file: self.open.add(path.as_ref(), Permission::ReadWrite, file),
            read_failed: Arc::clone(&self.read_failed),
            old_one_cut: None,
        })
    }

    fn open<P: AsRef<Path>>(&self, path: P, perm: Permission) -> Result<LogHandle> {
        let file = DefaultFileSystem.open(&path, perm).map_err(with_number)?;
        self.unopened().remove(path.as_ref());
        Ok(LogHandle {
            file: self.open.add(path.as_ref(), perm, file),
            read_failed: Arc::clone(&self.read_failed),
            old_one_cut: (perm == Permission::ReadOnly).then(|| Arc::clone(&self.old_one_cut)),
        })
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> Result<()> {
        room::guard(path.as_ref());
        // A term and vote in that file are not copied if they were written again since, synced or not.
        let newest = self.newest.lock().unwrap_or_else(PoisonError::into_inner).clone();
        newest.map_or(Ok(()), |newest| newest.sync())?;
        self.open.forget(path.as_ref());
        match DefaultFileSystem.delete(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            deleted => deleted,
        }
    }

    fn rename<P: AsRef<Path>>(&self, src_path: P, dst_path: P) -> Result<()> {
        self.open.forget(src_path.as_ref());
        DefaultFileSystem.rename(src_path, dst_path)
    }

    fn new_reader(&self, handle: Arc<LogHandle>) -> Result<LogFileReader> {
        self.check_all_open()?;
        LAST_READ.set(number_of(&handle.file.path));
        let reader = DefaultFileSystem.new_reader(handle.file.get())?;
        Ok(LogFileReader { reader, failed: Arc::clone(&self.read_failed) })
    }

    fn new_writer(&self, handle: Arc<LogHandle>) -> Result<LogFileWriter> {
        let file = Arc::clone(&handle.file);
        let appended = file.path.extension().is_some_and(|end| end == APPENDED);
        let end = appended.then(|| Arc::clone(&self.end));
        if appended {
            *self.newest.lock().unwrap_or_else(PoisonError::into_inner) = Some(handle);
        }
        Ok(LogFileWriter { file, position: 0, end })
    }
}

impl Handle for LogHandle {
    fn truncate(&self, offset: usize) -> Result<()> {
        if self.read_failed.load(Ordering::Relaxed) {
            return Err(Error::other(format!(
                "{} could not be read; it is left as it is",
                self.file.path.display()
            )));
        }
        if let Some(tried) = &self.old_one_cut {
            tried.store(true, Ordering::Relaxed);
        }
        self.file.change(|file| Handle::truncate(&**file, offset))
    }

    fn file_size(&self) -> Result<usize> {
        self.file.get().file_size()
    }

    fn sync(&self) -> Result<()> {
        sync_or_end(&self.file.path, || self.file.get().sync().map_err(with_number));
        self.file.syncs.fetch_add(1, Ordering::Relaxed);
        faults::reach(Point::AfterFsync);
        Ok(())
    }
}

impl Write for LogFileWriter {
    fn write(&mut self, bytes: &[u8]) -> Result<usize> {
        let file = Arc::clone(&self.file);
        let written = room::insist(&file.path, || match faults::before_write() {
            Ok(()) => self.change(|writer| writer.write(bytes).map_err(with_number)),
            // A disk fills up in the middle of a write.
            Err(full) => {
                self.change(|writer| writer.write(&bytes[..bytes.len() / 2]).and(Err(full)))
            }
        });
        match written {
            Ok(count) => {
                power::written(&file.path, || Ok(self.position))?;
                self.note_end(self.position);
                // A copy from one rewritten file to another counts as soon as it is there, and only the last batch is
                // looked at after a loss of power: a torn one before it would stand for entries that were synced long ago.
                if self.end.is_none() && LAST_READ.get().is_none() {
                    sync_or_end(&file.path, || file.get().sync().map_err(with_number));
                }
                faults::reach(Point::AfterAppend);
                Ok(count)
            }
            Err(error) => durable::fail("write the log", error),
        }
    }

    fn flush(&mut self) -> Result<()> {
        Ok(())
    }
}

impl Seek for LogFileWriter {
    fn seek(&mut self, to: SeekFrom) -> Result<u64> {
        let end = self.change(|writer| writer.seek(to))?;
        self.note_end(end);
        Ok(end)
    }
}

impl WriteExt for LogFileWriter {
    fn truncate(&mut self, offset: usize) -> Result<()> {
        self.change(|writer| writer.truncate(offset))
    }

    /// A sync of blocks that were only allocated also has to record that they are written, which doubles its time. So where
    /// syncs are frequent the blocks are written once in advance, as PostgreSQL does with its log.
    fn allocate(&mut self, offset: usize, size: usize) -> Result<()> {
        self.change(|writer| writer.allocate(offset, size))?;
        let syncs = self.file.syncs.swap(0, Ordering::Relaxed) as usize;
        if size > syncs.min(ZEROED_BYTES_MAX / ZEROS.len()) * ZEROS.len() {
            return Ok(());
        }
        self.file.change(|file| {
            let mut writer = DefaultFileSystem.new_writer(Arc::clone(file))?;
            writer.seek(SeekFrom::Start(offset as u64))?;
            (0..size / ZEROS.len()).try_for_each(|_| writer.write_all(&ZEROS))
        })
    }
}

impl Read for LogFileReader {
    fn read(&mut self, bytes: &mut [u8]) -> Result<usize> {
        admit_read(bytes.len())?;
        let read = self.reader.read(bytes).map_err(with_number);
        #[cfg(test)]
        let read = match BAD_SECTOR.get() {
            Some(bad) if bytes.windows(bad.len()).any(|part| part == bad) => {
                Err(Error::from_raw_os_error(BAD_SECTOR_ERROR))
            }
            _ => read,
        };
        read.inspect_err(|_| self.failed.store(true, Ordering::Relaxed))
    }
}

impl Seek for LogFileReader {
    fn seek(&mut self, to: SeekFrom) -> Result<u64> {
        self.reader.seek(to).inspect(|at| LAST_READ_AT.set(*at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    #[test]
    fn new_room_is_written_in_advance_only_behind_frequent_syncs() {
        let (folder, files) = (tempfile::tempdir().unwrap(), LogFiles::default());
        let (path, room) = (folder.path().join("log"), 2 * ZEROS.len());
        let handle = Arc::new(files.create(&path).unwrap());
        let mut writer = files.new_writer(Arc::clone(&handle)).unwrap();
        for (syncs, byte) in [(1, 7), (2, 0), (0, 7)] {
            // Allocating alone leaves these as they are.
            std::fs::write(&path, vec![7; 10 + room + 10]).unwrap();
            (0..syncs).for_each(|_| handle.sync().unwrap());
            writer.allocate(10, room).unwrap();
            assert!(
                std::fs::read(&path).unwrap()
                    == [vec![7; 10], vec![byte; room], vec![7; 10]].concat(),
                "{syncs}"
            );
            assert_eq!(writer.position, 0);
        }
    }

    #[test]
    fn nothing_is_cut_off_after_a_read_has_failed() {
        let (folder, files) = (tempfile::tempdir().unwrap(), LogFiles::default());
        let log = files.create(folder.path().join("log")).unwrap();
        log.truncate(100).unwrap();
        let unreadable = Arc::new(files.open(folder.path(), Permission::ReadOnly).unwrap());
        let error = files.new_reader(unreadable).unwrap().read(&mut [0]).unwrap_err();
        assert!(error.raw_os_error().is_some(), "{error:?}");
        assert!(log.truncate(0).is_err());
        assert_eq!(log.file_size().unwrap(), 100);
    }

    #[test]
    fn a_copy_beside_a_file_is_not_taken_for_it() {
        let folder = tempfile::tempdir().unwrap();
        let with = |name: &str| {
            std::fs::write(folder.path().join(name), "").unwrap();
            check_names(folder.path()).is_ok()
        };
        let harmless = ["0000000000000001.raftlog", "0000000000000001.raftlog.bak", "copy.raftlog"];
        assert_eq!(harmless.map(with), [true; 3]);
        assert!(!with("0000000000000001 (1).raftlog"));
    }

    #[test]
    fn a_log_is_not_opened_without_one_of_its_files() {
        let folder = tempfile::tempdir().unwrap();
        let open = |expected: &str| {
            let dir = folder.path().display().to_string();
            let config = raft_engine::Config { dir, ..Default::default() };
            let files = LogFiles::expecting(vec![folder.path().join(expected)]);
            raft_engine::Engine::open_with_file_system(config, Arc::new(files)).map(drop)
        };
        assert_matches!(open("0000000000000001.raftlog"), Err(raft_engine::Error::Io(_)));
        open("copy.raftlog").unwrap();
        open("0000000000000001.raftlog").unwrap();
        assert_matches!(open("0000000000000002.raftlog"), Err(raft_engine::Error::Io(_)));
    }

    fn take_synced() -> Vec<PathBuf> {
        crate::log::failed_sync::SYNCED.take()
    }

    fn begin(files: &LogFiles, path: &Path) -> LogFileWriter {
        files.new_writer(Arc::new(files.create(path).unwrap())).unwrap()
    }

    #[test]
    fn the_newest_file_is_synced_when_an_old_one_goes() {
        let (folder, files) = (tempfile::tempdir().unwrap(), LogFiles::default());
        let [old, newest, rewritten] =
            ["0000000000000001.raftlog", "0000000000000002.raftlog", "0000000000000001.rewrite"]
                .map(|name| folder.path().join(name));
        for path in [&old, &newest, &rewritten] {
            begin(&files, path).write_all(b"vote").unwrap();
        }
        take_synced();
        files.delete(&old).unwrap();
        assert_eq!(take_synced(), [newest]);
    }

    #[test]
    fn each_batch_that_is_copied_a_second_time_is_synced() {
        let (folder, files) = (tempfile::tempdir().unwrap(), LogFiles::default());
        let [appended, rewritten, copy] =
            ["0000000000000001.raftlog", "0000000000000001.rewrite", "0000000000000002.rewrite"]
                .map(|name| folder.path().join(name));
        let mut writer = begin(&files, &copy);
        let syncs = [appended, rewritten].map(|source| {
            files.new_reader(Arc::new(files.create(source).unwrap())).unwrap();
            take_synced();
            (0..2).for_each(|_| writer.write_all(b"batch").unwrap());
            take_synced().len()
        });
        assert_eq!(syncs, [0, 2]);
    }
}
