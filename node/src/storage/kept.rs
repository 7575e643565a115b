//! The data of an only copy are not deleted because its shard went on without them.
//!
//! A node that is started on an empty folder, as when its volume is not mounted, counts as lost, and its shards are
//! restored from the backups. When the right folder is back, it may have writes that exist nowhere else. They are kept
//! as a checkpoint in `kept/shard-<id>-term-<term>/`, which is a plain RDB file. Only an operator removes it.
//! So is any former copy while most of the shard's voters are away, which may never return, and one from before its shard was
//! restored.

use crate::storage::checkpoint_files::{self, Writer};
use crate::storage::long_replay::LongReplay;
use holdfast_consensus::log::{has_data, visit_after_checkpoint};
use holdfast_consensus::{LogReader, StoredState};
use holdfast_engine::Engine;
use holdfast_engine::replay::Replay;
use holdfast_proto::frame::sets_aside;
use holdfast_proto::ids::{LogIndex, ShardId, Term};
use std::fs;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

const SLICE_BYTES: usize = 1024 * 1024;

/// A replica's state at the end of its log.
pub(crate) struct Kept {
    pub(crate) folder: PathBuf,
    pub(crate) index: LogIndex,
    pub(crate) term: Term,
}

impl Kept {
    /// Applies the log to `engine`, the state at its checkpoint, and writes the result below `all`. `None`: there are no
    /// keys, as in a shard that was removed. Unless it `may_be_last`, it is only for operators, who have chosen the backups:
    /// it is not [found](Self::find).
    pub(crate) fn make(
        all: &Path,
        shard: ShardId,
        stored: &StoredState,
        log: &dyn LogReader,
        engine: Engine,
        may_be_last: bool,
    ) -> anyhow::Result<Option<Self>> {
        let mut replay = Replay::new(engine);
        replay.alone = true;
        visit_after_checkpoint(log, shard, stored, |entry| {
            if has_data(entry) && sets_aside(&entry.data) {
                replay.look_ahead(&entry.data);
            }
            anyhow::Ok(())
        })?;
        let mut long = LongReplay::new(all, shard);
        visit_after_checkpoint(log, shard, stored, |entry| {
            if has_data(entry) {
                long.apply(&mut replay, entry.index, &entry.data)?;
            }
            anyhow::Ok(())
        })?;
        let engine = replay.engine();
        if (0..engine.config().databases).all(|db| engine.key_count(db) == 0) {
            return Ok(None);
        }
        let (index, term) = stored.last;
        let folder = all.join(format!(
            "{}{}{}",
            prefix(shard),
            term.0,
            if may_be_last { "" } else { "-former" }
        ));
        write_state(replay, &folder, index)?;
        // The log goes next: the names of the new folders must be on the disk by then.
        holdfast_platform::durable::sync_folder_of(&folder)?;
        holdfast_platform::durable::sync_folder_of(all)?;
        Ok(Some(Self { folder, index, term }))
    }

    /// The latest of a shard below `all`, of this term at least. Earlier ones are not read: they may be damaged.
    pub(crate) fn find(all: &Path, shard: ShardId, least: Term) -> io::Result<Option<Self>> {
        if !all.try_exists()? {
            return Ok(None);
        }
        let term_of = |folder: &Path| {
            folder.file_name()?.to_str()?.strip_prefix(&prefix(shard))?.parse().ok()
        };
        let mut found = Vec::new();
        for entry in fs::read_dir(all)? {
            let folder = entry?.path();
            if let Some(term) = term_of(&folder).filter(|term| *term >= least.0)
                && let Some(file) = checkpoint_files::list(&folder)?.first()
            {
                found.push(Self { folder, index: file.index, term: Term(term) });
            }
        }
        Ok(found.into_iter().max_by_key(|kept| kept.term))
    }

    pub(crate) fn file(&self) -> PathBuf {
        checkpoint_files::rdb_path(&self.folder, self.index)
    }
}

/// Moves the folder of a replica that cannot be read below `all`, and says where.
pub(crate) fn put_aside(all: &Path, stored: &StoredState, folder: &Path) -> io::Result<PathBuf> {
    let aside = all.join(format!("damaged-replica-{:#}", stored.raft_id));
    // A process that ended before the log was removed may have done it.
    if !aside.try_exists()? {
        fs::create_dir_all(folder)?;
        fs::create_dir_all(all)?;
        fs::rename(folder, &aside)?;
    }
    holdfast_platform::durable::sync_folder_of(&aside)?;
    holdfast_platform::durable::sync_folder_of(all)?;
    Ok(aside)
}

/// Makes a checkpoint at `index` of what was replayed.
pub(crate) fn write_state(replay: Replay, folder: &Path, index: LogIndex) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    let (mut state, mut writer) = (replay.into_file(), Writer::create(folder, "restored")?);
    let mut slice = vec![0; SLICE_BYTES];
    while let len @ 1.. = state.read(&mut slice)? {
        writer.write(&slice[..len])?;
    }
    writer.finish(index).map(drop)
}

fn prefix(shard: ShardId) -> String {
    format!("shard-{}-term-", shard.0)
}
