//! A disk writes pages that are not synced in any order, so a loss of power can tear any of the last batches. raft-engine
//! looks at the entries of the very last one only: the others would later be taken for damage, which costs the whole log.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::thread;

use holdfast_proto::ids::{LogIndex, ShardId};

use super::{Entries, RaftEngineOptions, RaftEngineStore, engine_error, group_id, lock, log_files};
use crate::log::LogError;
use crate::log::files::{LAST_READ, LAST_READ_AT, number_of};

/// What raft-engine writes before the entries of a batch.
const BATCH_HEADER_LEN: u64 = 16;

impl RaftEngineStore {
    /// As [`Self::open`]; the log ends before the first torn entry behind those that are known to be `synced`
    /// ([`crate::log::side_record::SideRecord::synced_before_cut`]).
    pub fn open_after_cut(
        dir: &Path,
        options: &RaftEngineOptions,
        synced: &BTreeMap<ShardId, LogIndex>,
    ) -> Result<Self, LogError> {
        let store = Self::open(dir, options)?;
        if synced.is_empty() {
            return Ok(store);
        }
        // raft-engine keeps a thread's last batch by its place, which another one may take after the cut.
        let torn = thread::scope(|scope| {
            let search = thread::Builder::new().spawn_scoped(scope, || store.first_torn(synced))?;
            search.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        });
        let Some((path, at)) = torn? else { return Ok(store) };
        drop(store);
        tracing::warn!(file = %path.display(), at, "the log is cut before an entry that was not written whole");
        let file = File::options().write(true).open(path)?;
        file.set_len(at)?;
        file.sync_all()?;
        // Entries may be back that those which are gone had replaced.
        Self::open_after_cut(dir, options, synced)
    }

    /// Its file, and where its batch begins.
    fn first_torn(
        &self,
        synced: &BTreeMap<ShardId, LogIndex>,
    ) -> Result<Option<(PathBuf, u64)>, LogError> {
        // The others were synced before the next was begun.
        let newest = log_files(&self.dir)?.into_iter().max_by_key(|path| number_of(path));
        let number = newest.as_deref().and_then(number_of);
        let mut torn = Vec::new();
        for (shard, group) in lock(&self.groups).iter() {
            let id = group_id(*shard, group.generation);
            let Some((synced, last)) = synced.get(shard).zip(self.engine.last_index(id)) else {
                continue;
            };
            for index in (synced.0.max(group.base.checkpoint_index) + 1..=last).rev() {
                match self.engine.get_entry::<Entries>(id, index) {
                    _ if LAST_READ.get() != number => break,
                    Ok(_) => {}
                    Err(raft_engine::Error::Corruption(_)) => {
                        torn.push(LAST_READ_AT.get() - BATCH_HEADER_LEN)
                    }
                    Err(error) => return Err(engine_error(error)),
                }
            }
        }
        Ok(newest.zip(torn.into_iter().min()))
    }
}
