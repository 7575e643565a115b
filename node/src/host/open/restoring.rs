//! Gives the replica of a shard that has lost all others its data from the store of backups.

use super::{DataDisk, ReplicaDisk, engine_config_of, former_terms, has_run};
use crate::hosting::Opening;
use crate::shared::NodeShared;
use crate::storage::checkpoint_disk::load_checkpoint;
use crate::storage::kept::{self, Kept};
use crate::storage::loads::{Advice, Loads, RESTORING};
use crate::storage::long_replay::LongReplay;
use crate::storage::marker::Life;
use anyhow::Context;
use holdfast_backup::agent::restore::{self, NoMemory, Restored, Successor, Target};
use holdfast_consensus::StoredState;
use holdfast_engine::replay::Replay;
use holdfast_engine::{Engine, EngineConfig};
use holdfast_platform::clock;
use holdfast_platform::sync::lock;
use holdfast_proto::ids::{LogIndex, ShardId, Term};
use std::path::Path;
use std::time::{Duration, Instant};

/// After a restore that had too little memory. Each try leaves the node's other shards without any for a moment.
const RESTORE_AGAIN_AFTER: Duration = Duration::from_secs(50);

/// Gives a replica that goes on from no other one's data those of the backups, once.
pub(super) fn restore_if_due(
    node: &NodeShared,
    disk: &dyn ReplicaDisk,
    what: &Opening,
) -> anyhow::Result<()> {
    let Some(origin) = what.replica.origin.filter(|origin| origin.raft_id == 0) else {
        return Ok(());
    };
    let (shard, raft_id) = (what.shard(), what.raft_id());
    match disk.load_log(shard)?.0 {
        Some(stored) if stored.raft_id >= raft_id => return Ok(()),
        Some(_) => disk.destroy(shard)?,
        None if has_run(disk, shard, raft_id) => return Ok(()),
        None => {}
    }
    let Restored { index, term, last_term, lacks, pinned, from_kept } = disk.restore(what)?;
    if from_kept {
        let text = format!(
            "nothing had replaced the only replica of shard {shard:#}: it goes on from what was kept, and nothing is lost that the replica had"
        );
        node.report(shard, "only-copy-back", text);
    }
    if let Some(why) = lacks {
        let pinned = match pinned {
            Some(id) => format!("{id} is pinned for that, until `holdfast backup unpin`"),
            None => "`holdfast backup pin` it before the next one pushes it out".to_owned(),
        };
        let text = format!(
            "shard {shard:#} is restored, but {why}. `holdfast restore BACKUP --only '*'` adds the keys that an earlier backup has ({pinned}); \
             `holdfast doctor` tells if it lacks libraries of functions"
        );
        node.report(shard, "shard-lacks-keys", text);
    }
    tracing::warn!(%shard, %index, from_kept, "the shard is restored");
    let mut state = StoredState::founding(raft_id, &[raft_id]);
    (state.checkpoint.index, state.checkpoint.term) = (index, term);
    (state.hard_state.commit, state.hard_state.term) = (index, last_term);
    let mut write = state.refounded(shard, raft_id, former_terms(&what.info, origin));
    write.reset = write.checkpoint.take();
    disk.write_log(write)
}

impl DataDisk {
    pub(super) fn restore_from_store(&self, what: &Opening) -> anyhow::Result<Restored> {
        let (shard, folder) = (what.shard(), self.folder(what.shard()));
        let (Opening { info, replica, spec, uuid, .. }, empty) =
            (what, engine_config_of(&self.node.cluster_id, what));
        let mut successor = Successor { info, replica, spec, uuid, empty, kept: None };
        let replay = LongReplay::new(&folder, shard);
        let mut target = Directory { shard, folder: &folder, kept: None, replay };
        if !self.has_store() && info.slots.is_empty() {
            return restore::without_slots(&successor, &target);
        }
        let is_recent = |at: &Instant| at.elapsed() < RESTORE_AGAIN_AFTER;
        if lock(&self.short_of_memory).get(&shard).is_some_and(is_recent) {
            return Err(NoMemory.into());
        }
        let term = Term(what.replica.origin.map_or(0, |origin| origin.term));
        self.backups.config()?;
        target.kept =
            Kept::find(&self.data.kept_dir(), shard, term).context("read the directory `kept`")?;
        successor.kept = target.kept.as_ref().map(|kept| (kept.index, kept.term));
        let restored =
            self.watch_restore(what, || restore::run(&self.backups, &successor, &mut target));
        // If it is empty: nothing else would remove it once the shard has gone elsewhere.
        let _ = std::fs::remove_dir(&folder);
        if restored.as_ref().is_err_and(anyhow::Error::is::<NoMemory>) {
            holdfast_memory::trim();
            lock(&self.short_of_memory).insert(shard, clock::instant());
        }
        restored
    }

    /// Runs a load from the store when it has its turn, unless it has ended processes before: one value may be too much between
    /// two looks at the memory.
    pub(super) fn watch_restore<T>(
        &self,
        what: &Opening,
        restore: impl FnOnce() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let (_inside, folder) = (self.restores.enter_blocking(), self.folder(what.shard()));
        std::fs::create_dir_all(&folder)?;
        let tries = Loads::of(&folder.join(RESTORING), Life::of_this_process()?)?;
        anyhow::ensure!(
            tries.advice(what.raft_id(), self.began.elapsed()) == Advice::Load,
            "its restore has ended processes (too little memory?); an orderly restart tries at once"
        );
        let restored = tries.watch(restore);
        crate::storage::loads::remove(&folder.join(RESTORING));
        restored
    }
}

/// The directory of the replica that is restored.
struct Directory<'a> {
    shard: ShardId,
    folder: &'a Path,
    kept: Option<Kept>,
    replay: LongReplay<'a>,
}

impl Target for Directory<'_> {
    fn load_kept(&self, config: EngineConfig) -> anyhow::Result<Engine> {
        let kept = self.kept.as_ref().context("nothing was kept")?;
        load_checkpoint(&kept.folder, self.shard, kept.index, config)
    }

    fn apply(&mut self, replay: &mut Replay, index: u64, entry: &[u8]) -> anyhow::Result<()> {
        self.replay.apply(replay, index, entry)
    }

    fn write(&self, replay: Replay, index: LogIndex) -> std::io::Result<()> {
        kept::write_state(replay, self.folder, index)
    }
}
