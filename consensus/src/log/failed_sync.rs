//! After a failed sync Linux takes the pages for written. The next process would read them from the cache, sync without an
//! error, and go on behind what the disk never got; or they are dropped, as by a loss of power. So it is told.
//!
//! A file system that takes no such note any more has to be mounted anew, which shows too ([`holdfast_platform::mounts`]).

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use holdfast_platform::durable::{self, DurableFile};
use holdfast_platform::{faults, power};

/// An empty file beside the log.
const NOTE: &str = "sync-failed";

#[cfg(test)]
thread_local! {
    /// The files that this thread has synced.
    pub(super) static SYNCED: std::cell::RefCell<Vec<PathBuf>> = const { std::cell::RefCell::new(Vec::new()) };
}

/// Syncs the log's file `path`, or ends the process.
pub(super) fn sync_or_end(path: &Path, sync: impl FnOnce() -> io::Result<()>) {
    #[cfg(test)]
    SYNCED.with_borrow_mut(|synced| synced.push(path.to_owned()));
    let noting = || sync().inspect_err(|_| drop(File::create(path.with_file_name(NOTE))));
    if let Err(error) = faults::before_sync().and_then(|()| power::sync(path, noting)) {
        durable::fail("sync the log", error);
    }
}

pub(super) fn is_noted(dir: &Path) -> io::Result<bool> {
    dir.join(NOTE).try_exists()
}

/// When the files are written anew, and the record knows.
pub(super) fn forget(dir: &Path) -> io::Result<()> {
    fs::remove_file(dir.join(NOTE))
}

/// Puts copies in place of the newest file of each kind. Older ones were synced before the next was begun.
pub(super) fn write_anew(mut files: Vec<PathBuf>) -> io::Result<()> {
    files.sort_by(|a, b| (a.extension(), b).cmp(&(b.extension(), a)));
    files.dedup_by(|a, b| a.extension() == b.extension());
    for path in files {
        tracing::warn!(file = %path.display(), "a sync has failed: the file is rewritten");
        let temporary = path.with_extension("tmp");
        let (mut old, mut new) = (File::open(&path)?, DurableFile::create(&temporary)?);
        // Not by the system's copy, which may share the blocks that were never written.
        let mut part = vec![0; 1 << 20];
        // ext4 refuses to read such blocks once they have left the cache.
        let fail = |error| {
            let what = format!(
                "read {} after a failed sync (unmount its volume and mount it again)",
                path.display()
            );
            durable::fail(&what, error)
        };
        while let len @ 1.. = old.read(&mut part).unwrap_or_else(fail) {
            new.write(&part[..len]);
        }
        new.sync();
        fs::rename(temporary, &path)?;
        durable::sync_folder_of(&path)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::engine::{RaftEngineOptions, RaftEngineStore};
    use crate::log::policy::SyncPolicy;
    use crate::log::side_record::{Decision, SideRecord};
    use crate::log::{LogStore, LogWrite};
    use holdfast_proto::ids::{RaftId, ShardId};
    use std::os::unix::fs::MetadataExt as _;

    /// What becomes of a replica whose process was killed, and whether its file is written anew.
    fn restart(meanwhile: impl FnOnce(&Path)) -> (Decision, bool) {
        let (folder, shard, raft_id) = (tempfile::tempdir().unwrap(), ShardId(1), RaftId(7));
        let start = || {
            let mut store =
                RaftEngineStore::open(folder.path(), &RaftEngineOptions::default()).unwrap();
            (SideRecord::open(folder.path(), "boot", SyncPolicy::Os, &mut store).unwrap(), store)
        };
        let first =
            LogWrite { shard, raft_id, reset: Some(Default::default()), ..Default::default() };
        start().1.write(&[first], true).unwrap();
        drop(start());
        let old = File::open(folder.path().join("0000000000000001.raftlog")).unwrap();
        meanwhile(folder.path());
        let (side, mut store) = start();
        assert!(!is_noted(folder.path()).unwrap());
        (
            side.decide(shard, raft_id, store.load(shard).unwrap().as_ref()),
            old.metadata().unwrap().nlink() == 0,
        )
    }

    #[test]
    fn nothing_is_built_on_pages_whose_sync_has_failed() {
        assert_eq!(restart(|_| {}), (Decision::Run, false));
        assert_eq!(restart(|dir| fs::write(dir.join(NOTE), "").unwrap()), (Decision::Cut(0), true));
    }

    #[test]
    fn a_volume_that_was_mounted_anew_has_lost_power() {
        let mut is_told = false;
        let (decision, _) = restart(|dir| {
            is_told = dir.join("mounting").exists();
            fs::write(dir.join("mounting"), "boot 0").unwrap();
        });
        // Not every file system tells.
        assert_eq!(decision, if is_told { Decision::Cut(0) } else { Decision::Run });
    }
}
