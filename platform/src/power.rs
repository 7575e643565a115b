//! Power cuts for tests with real processes: a test states another boot id, and at the next start each log
//! file is cut back to what it held at its last sync.
//!
//! Works only with [`crate::faults`] following a file, which a test has from the start: beside each log
//! file stands then how much of it is synced.

use crate::sync::lock;
use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

static WATCHED: AtomicBool = AtomicBool::new(false);
static BOOT_ID: Mutex<Option<String>> = Mutex::new(None);
/// The end of what was written to each log file.
static WRITTEN: Mutex<BTreeMap<PathBuf, u64>> = Mutex::new(BTreeMap::new());

/// In the folder of a log: the boot id of its last user.
const LAST_BOOT: &str = "last-boot-id";
const SYNCED: &str = ".synced";

pub(crate) fn watch() {
    WATCHED.store(true, Ordering::Relaxed);
}

pub(crate) fn state_boot_id(id: Option<&str>) {
    *lock(&BOOT_ID) = id.map(str::to_owned);
}

/// The boot id that a test has stated.
pub fn boot_id() -> Option<String> {
    lock(&BOOT_ID).clone()
}

/// Something was written to a log file, up to `end`.
#[inline]
pub fn written(path: &Path, end: impl FnOnce() -> io::Result<u64>) -> io::Result<()> {
    if WATCHED.load(Ordering::Relaxed) {
        let end = end()?;
        lock(&WRITTEN).insert(path.to_owned(), end);
    }
    Ok(())
}

/// Syncs a log file, and notes beside it how much is synced then.
pub fn sync(path: &Path, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    if !WATCHED.load(Ordering::Relaxed) {
        return sync();
    }
    // A former process may have written it. Without a write of this one no room is allocated ahead.
    let len = fs::metadata(path).map_or(0, |file| file.len());
    let end = lock(&WRITTEN).get(path).copied().unwrap_or(len);
    sync()?;
    note_synced(path, end)
}

fn note_of(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(SYNCED);
    name.into()
}

/// Notes are appended, since the process may be killed in the middle of one, and two threads may sync at once.
fn note_synced(path: &Path, end: u64) -> io::Result<()> {
    let mut notes = OpenOptions::new().create(true).append(true).open(note_of(path))?;
    notes.write_all(&end.to_le_bytes())
}

/// Before the log in `dir` is opened: after a power cut, what was not synced is gone.
pub fn lose_unsynced(dir: &Path) -> io::Result<()> {
    let Some(boot_id) = boot_id() else { return Ok(()) };
    let last = dir.join(LAST_BOOT);
    let former = fs::read_to_string(&last).ok();
    if former.is_some_and(|former| former != boot_id) {
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            if ["raftlog", "rewrite"]
                .iter()
                .any(|kind| path.extension().is_some_and(|e| e == *kind))
            {
                cut_back(&path)?;
            }
        }
    }
    fs::write(last, boot_id)
}

fn cut_back(path: &Path) -> io::Result<()> {
    let notes = fs::read(note_of(path)).unwrap_or_default();
    let synced = notes.as_chunks().0.iter().map(|end| u64::from_le_bytes(*end)).max().unwrap_or(0);
    let file = OpenOptions::new().write(true).open(path)?;
    let len = file.metadata()?.len();
    tracing::warn!(path = %path.display(), len, synced, "the power was cut");
    if len > synced {
        file.set_len(synced)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_that_ends_late_takes_nothing_back() {
        let dir = tempfile::tempdir().unwrap();
        let [log, rewrite] = ["1.raftlog", "1.rewrite"].map(|name| dir.path().join(name));
        fs::write(&log, [7; 100]).unwrap();
        for (path, end) in [(&log, 60), (&log, 40), (&rewrite, 80)] {
            note_synced(path, end).unwrap();
        }
        cut_back(&log).unwrap();
        assert_eq!(fs::read(&log).unwrap().len(), 60);
    }
}
