//! Gives a founding replica of a restored instance the state with which its shard begins.

use super::{DataDisk, ReplicaDisk, founding_voters, has_run};
use crate::hosting::Opening;
use crate::shared::NodeShared;
use crate::storage::checkpoint_files::{self, Writer};
use anyhow::Context;
use holdfast_backup::agent::LoadProgress;
use holdfast_backup::origin::Share;
use holdfast_consensus::StoredState;
use holdfast_engine::{Engine, EngineConfig};
use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::v1;

/// Returns that state if it was made now.
///
/// A shard that has had a primary has it on a majority, which no empty replica can outvote. One that comes later gets it from there.
pub(super) fn fill_if_due(
    node: &NodeShared,
    disk: &dyn ReplicaDisk,
    what: &Opening,
    config: &EngineConfig,
) -> anyhow::Result<Option<Engine>> {
    let Some(v1::Instance { restore: Some(restore), created_ms, .. }) = &what.restored else {
        return Ok(None);
    };
    let (shard, raft_id) = (what.shard(), what.raft_id());
    let voters = founding_voters(&what.info, &what.replica);
    let is_new = disk.load_log(shard)?.0.is_none() && !has_run(disk, shard, raft_id);
    if !is_new || voters.is_empty() || what.info.term > 0 {
        node.origin_loads.keep_only(|other| other != shard);
        return Ok(None);
    }
    let settings = ClusterSettings::of(&what.spec);
    let share = Share {
        slots: &what.info.slots,
        rules: settings.colocation_rules,
        config: config.clone(),
        unix_ms: *created_ms,
        bytes_max: settings.maxmemory / u64::from(what.spec.memory_divisor()),
    };
    node.origin_loads.follow(shard, |progress| {
        let engine = disk.fill(what, restore, &share, progress)?;
        disk.write_log(StoredState::founding_from_origin(shard, raft_id, &voters))?;
        Ok(Some(engine))
    })
}

impl DataDisk {
    pub(super) fn fill_from_store(
        &self,
        what: &Opening,
        restore: &v1::Restore,
        share: &Share<'_>,
        progress: &LoadProgress,
    ) -> anyhow::Result<Engine> {
        let folder = self.folder(what.shard());
        let mut has_begun = false;
        let filled = self.watch_restore(what, || {
            has_begun = true;
            // If the process ends now, the next one finds whose this is.
            self.note_owner(what.shard(), what.info.instance());
            let mut engine = self.backups.load_origin(restore, share, progress)?;
            let mut writer = Writer::create(&folder, "restored")?;
            engine.write_checkpoint(|slice| writer.write(slice)).context("write its checkpoint")?;
            writer.finish(StoredState::ORIGIN)?;
            Ok(engine)
        });
        // Otherwise the folder has the count of loads that have ended the process.
        if filled.is_err() && has_begun {
            holdfast_memory::trim();
            checkpoint_files::remove_all(&folder)?;
        }
        filled
    }
}
