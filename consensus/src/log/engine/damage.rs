//! An entry that could not be read leaves a note for the next start, which may be weeks later. By then it may be gone, or
//! be needed by no replica.

use super::RaftEngineStore;
use crate::log::files::is_bad_sector;
use crate::log::{LogError, LogStore, LogWrite, readable_part};
use crate::state::{CheckpointMeta, StoredState};

impl RaftEngineStore {
    /// What `open` gives, unless that fails for a damaged entry which no replica needs: then the log without it.
    pub fn despite_needless_damage(
        open: impl Fn() -> Result<Self, LogError>,
    ) -> Result<Self, LogError> {
        let error = match open() {
            Err(error) if Self::is_damaged_entry(&error) => error,
            opened => return opened,
        };
        match open().and_then(|mut store| Ok(can_be_replayed(&mut store)?.then_some(store))) {
            Ok(Some(mut store)) => {
                drop_tails(&mut store)?;
                drop(store);
                // To read the damage has left a note again, which the first attempt takes.
                open().or_else(|_| open())
            }
            Err(other) if !Self::is_damaged_entry(&other) => Err(other),
            _ => Err(error),
        }
    }
}

fn can_be_replayed(store: &mut dyn LogStore) -> Result<bool, LogError> {
    for shard in store.shards() {
        let Some(stored) = store.load(shard)? else { continue };
        if readable_part(&*store.reader(), shard, &stored)?.last != stored.last {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The damage is behind a checkpoint. Left there, it would end every process that rewrites old files.
fn drop_tails(store: &mut dyn LogStore) -> Result<(), LogError> {
    for shard in store.shards() {
        let Some(stored) = store.load(shard)? else { continue };
        let (raft_id, start) = (stored.raft_id, (stored.checkpoint.index, stored.checkpoint.term));
        let (index, term) = stored.truncated;
        let checkpoint = CheckpointMeta { index, term, ..stored.checkpoint.clone() };
        let tail = StoredState { checkpoint, last: start, ..stored };
        // What can be read may not be archived yet.
        let is_whole = match readable_part(&*store.reader(), shard, &tail) {
            Err(LogError::Io(error)) if is_bad_sector(&error) => false,
            read => read?.last == start,
        };
        // raft-engine forgets a truncation with the file that holds it, and then copies dead entries too.
        let truncate = Some(if is_whole { (index, term) } else { start });
        store.write(&[LogWrite { shard, raft_id, truncate, ..Default::default() }], true)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use holdfast_proto::ids::{LogIndex, RaftId, ShardId, Term};

    use super::super::{RaftEngineOptions, log_files, note_damaged_entry};
    use super::*;
    use crate::log::files::BAD_SECTOR;
    use crate::state::Entry;

    const SMALL: RaftEngineOptions =
        RaftEngineOptions { file_bytes: 512 << 10, purge_bytes: 512 << 10 };
    const BUSY: ShardId = ShardId(1);
    const QUIET: ShardId = ShardId(2);
    const VICTIM: &[u8] = b"victim";

    fn open(dir: &Path) -> RaftEngineStore {
        RaftEngineStore::despite_needless_damage(|| RaftEngineStore::open(dir, &SMALL)).unwrap()
    }

    fn to(shard: ShardId) -> LogWrite {
        LogWrite { shard, raft_id: RaftId(5), ..Default::default() }
    }

    fn at(index: u64) -> Option<CheckpointMeta> {
        Some(CheckpointMeta { index: LogIndex(index), term: Term(1), ..Default::default() })
    }

    fn append(store: &mut RaftEngineStore, shard: ShardId, data: Vec<u8>) -> u64 {
        let index = store.load(shard).unwrap().unwrap().last.0.0 + 1;
        let entries = vec![Entry { index, term: 1, data: data.into(), ..Default::default() }];
        store.write(&[LogWrite { entries, ..to(shard) }], false).unwrap();
        index
    }

    /// The quiet shard's entry 2 is the victim; its checkpoint has that.
    fn founded(dir: &Path) -> RaftEngineStore {
        let mut store = open(dir);
        store.write(&[BUSY, QUIET].map(|it| LogWrite { reset: at(1), ..to(it) }), true).unwrap();
        append(&mut store, QUIET, [&[0; 75_000], VICTIM, &[0; 75_000]].concat());
        append(&mut store, QUIET, vec![1; 450_000]);
        store.write(&[LogWrite { checkpoint: at(2), ..to(QUIET) }], true).unwrap();
        store
    }

    fn write_over(store: &mut RaftEngineStore) -> Result<(), LogError> {
        let last = (0..1000).map(|_| append(store, BUSY, vec![7; 4000])).max().unwrap();
        let truncate = Some((LogIndex(last), Term(1)));
        store.write(&[LogWrite { checkpoint: at(last), truncate, ..to(BUSY) }], true).unwrap();
        store.purger()()
    }

    #[test]
    fn a_bad_sector_in_an_old_entry_ends_one_process() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = founded(dir.path());
        BAD_SECTOR.set(Some(VICTIM));
        assert!(write_over(&mut store).is_err());
        drop(store);
        let mut store = open(dir.path());
        write_over(&mut store).unwrap();
        assert_eq!(store.load(QUIET).unwrap().unwrap().last.0, LogIndex(3));
    }

    #[test]
    fn damage_in_an_entry_that_was_truncated_ends_one_process() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = founded(dir.path());
        write_over(&mut store).unwrap();
        let truncate = Some((LogIndex(2), Term(1)));
        store.write(&[LogWrite { truncate, ..to(QUIET) }], true).unwrap();
        write_over(&mut store).unwrap();
        drop(store);
        let mut damaged = 0;
        for path in log_files(dir.path()).unwrap() {
            let mut bytes = std::fs::read(&path).unwrap();
            if let Some(at) = bytes.windows(VICTIM.len()).position(|part| part == VICTIM) {
                bytes[at] ^= 1;
                std::fs::write(path, bytes).unwrap();
                damaged += 1;
            }
        }
        assert_eq!(damaged, 1);
        note_damaged_entry(dir.path(), "as by the first purge");
        let mut store = open(dir.path());
        store.purger()().unwrap();
        assert_eq!(store.load(QUIET).unwrap().unwrap().last.0, LogIndex(3));
    }
}
