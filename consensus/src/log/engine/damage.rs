//! An entry that could not be read leaves a note for the next start, which may be weeks later. By then it may be gone, or
//! be needed by no replica.

use super::RaftEngineStore;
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
        if readable_part(&*store.reader(), shard, &tail)?.last != start {
            let write = LogWrite { shard, raft_id, truncate: Some(start), ..Default::default() };
            store.write(&[write], true)?;
        }
    }
    Ok(())
}
