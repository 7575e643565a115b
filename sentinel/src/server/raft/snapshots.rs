//! Snapshots of the metadata on disk: one small file, named by the index of its last entry.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use holdfast_platform::durable;
use holdfast_proto::ids::LogIndex;

use crate::metadata::Metadata;
use crate::raft::cipher::{Cipher, ReadError};

const PREFIX: &str = "metadata-";
const SUFFIX: &str = ".snapshot";

pub(crate) struct Snapshots {
    dir: PathBuf,
    /// Those that the log may need, in case somebody deletes their files.
    needed: BTreeMap<LogIndex, Vec<u8>>,
}

impl Snapshots {
    pub(crate) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), needed: BTreeMap::new() }
    }

    /// Whether a file is one of them.
    pub(crate) fn is_one(name: &OsStr) -> bool {
        name.to_str().is_some_and(|name| name.starts_with(PREFIX) && name.ends_with(SUFFIX))
    }

    /// Durable when it returns; a failed write or sync ends the process.
    pub(crate) fn save(&mut self, index: LogIndex, state: &[u8]) -> io::Result<()> {
        self.needed.insert(index, state.to_vec());
        durable::replace(&self.path(index), state)
    }

    /// As [`Snapshots::load`], for the one that the log begins with.
    pub(crate) fn load_needed(&mut self, index: LogIndex, cipher: &Cipher) -> io::Result<Metadata> {
        let metadata = self.load(index, cipher)?;
        self.needed.insert(index, fs::read(self.path(index))?);
        Ok(metadata)
    }

    /// Writes those again that are needed and were deleted or cut short: the sentinel would not start without them.
    pub(crate) fn put_back(&self) -> io::Result<()> {
        for (index, state) in &self.needed {
            let path = self.path(*index);
            let is_there = path.try_exists()? && fs::metadata(&path)?.len() == state.len() as u64;
            if !is_there {
                durable::replace(&path, state)?;
                tracing::warn!(path = %path.display(), "a snapshot was deleted or truncated, and is recreated");
            }
        }
        Ok(())
    }

    pub(crate) fn load(&self, index: LogIndex, cipher: &Cipher) -> io::Result<Metadata> {
        let path = self.path(index);
        let named = |e: io::Error| io::Error::new(e.kind(), format!("{}: {e}", path.display()));
        let bytes = fs::read(&path).map_err(named)?;
        // No snapshot is empty, but that would be read as the state before the founding.
        let read = if bytes.is_empty() { Err(ReadError::Damaged) } else { cipher.read(&bytes) };
        let read = read.and_then(|state: Metadata| state.check_level().map(|()| state));
        read.map_err(|error| {
            named(match error {
                // A mistake in the configuration, or the wrong build, must not make the sentinel give up its data.
                ReadError::UnknownKey | ReadError::Level(_) => io::Error::other(error),
                _ => io::Error::new(io::ErrorKind::InvalidData, error),
            })
        })
    }

    /// Deletes those that the log no longer needs.
    pub(crate) fn drop_before(&mut self, index: LogIndex) -> io::Result<()> {
        self.needed.retain(|needed, _| *needed >= index);
        for entry in fs::read_dir(&self.dir)? {
            let path = entry?.path();
            let name = path.file_name().and_then(|n| n.to_str()).unwrap_or_default();
            let number = name.strip_circumfix(PREFIX, SUFFIX);
            if number.and_then(|n| n.parse().ok()).is_some_and(|n: u64| n < index.0) {
                fs::remove_file(&path)?;
            }
        }
        Ok(())
    }

    fn path(&self, index: LogIndex) -> PathBuf {
        self.dir.join(format!("{PREFIX}{}{SUFFIX}", index.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A newer one may just have come from the leader.
    #[test]
    fn what_is_saved_is_loaded_and_only_older_ones_go() {
        let dir = tempfile::tempdir().unwrap();
        let mut snapshots = Snapshots::new(dir.path());
        let state = Metadata::default();
        for index in [3, 9, 12] {
            snapshots.save(LogIndex(index), &state.encode_snapshot()).unwrap();
        }
        assert_eq!(snapshots.load(LogIndex(9), &Cipher::default()).unwrap(), state);
        snapshots.drop_before(LogIndex(9)).unwrap();
        let left =
            [3, 9, 12].map(|index| snapshots.load(LogIndex(index), &Cipher::default()).is_ok());
        assert_eq!(left, [false, true, true]);
    }

    #[test]
    fn a_snapshot_of_a_level_before_the_release_is_refused_and_not_taken_for_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let (mut snapshots, mut state) = (Snapshots::new(dir.path()), Metadata::default());
        state.set_topology_for_test(holdfast_proto::v1::Topology {
            level: 32,
            ..Default::default()
        });
        snapshots.save(LogIndex(9), &state.encode_snapshot()).unwrap();
        let error = snapshots.load(LogIndex(9), &Cipher::default()).unwrap_err();
        assert!(error.to_string().contains("format version 32"), "{error}");
        assert_eq!(error.kind(), io::ErrorKind::Other);
    }

    #[test]
    fn a_snapshot_that_was_emptied_is_damaged_until_it_is_put_back() {
        let dir = tempfile::tempdir().unwrap();
        let (mut snapshots, index) = (Snapshots::new(dir.path()), LogIndex(9));
        snapshots.save(index, &Metadata::default().encode_snapshot()).unwrap();
        fs::write(snapshots.path(index), "").unwrap();
        let error = snapshots.load(index, &Cipher::default()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        snapshots.put_back().unwrap();
        snapshots.load(index, &Cipher::default()).unwrap();
    }

    #[test]
    fn a_snapshot_that_was_deleted_is_put_back() {
        let (dir, state) = (tempfile::tempdir().unwrap(), Metadata::default().encode_snapshot());
        Snapshots::new(dir.path()).save(LogIndex(9), &state).unwrap();
        let mut snapshots = Snapshots::new(dir.path());
        snapshots.load_needed(LogIndex(9), &Cipher::default()).unwrap();
        for index in [3, 12] {
            snapshots.save(LogIndex(index), &state).unwrap();
        }
        snapshots.drop_before(LogIndex(9)).unwrap();
        for index in [9, 12] {
            fs::remove_file(snapshots.path(LogIndex(index))).unwrap();
        }
        snapshots.put_back().unwrap();
        assert_eq!([3, 9, 12].map(|at| snapshots.path(LogIndex(at)).exists()), [false, true, true]);
    }
}
