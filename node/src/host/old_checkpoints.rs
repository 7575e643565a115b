//! When checkpoints go that the log does not need. It is asked again and again, not only when one is recorded: a shard
//! without writes takes no further one, and while the disk is short of room no shard has writes.

use crate::shared::replica::ShardShared;
use crate::storage::checkpoint_files;
use holdfast_platform::room::Room;
use holdfast_proto::ids::{LogIndex, ShardId};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;

/// A spare checkpoint stays while there is room for another one and so much log, or for a quarter of the disk.
const LOG_BYTES: u64 = 1 << 30;
const DISK_PART: u64 = 4;

/// Of all replicas of a node.
#[derive(Default)]
pub(crate) struct OldCheckpoints {
    /// What is done, so that no folder is read in vain: before which one they were removed, and whether a spare one stayed.
    removed: BTreeMap<ShardId, (LogIndex, bool)>,
}

impl OldCheckpoints {
    /// The replica was closed: what its folder has is not known any more.
    pub(crate) fn forget(&mut self, shard: ShardId) {
        self.removed.remove(&shard);
    }

    /// Removes what is due.
    pub(crate) fn remove(
        &mut self,
        replica: &ShardShared,
        folder: &Path,
        room: &Room,
    ) -> io::Result<()> {
        // It may not have opened its file yet, and would end the node without it.
        if replica.progress.loads.load(Ordering::Relaxed) {
            return Ok(());
        }
        let recorded = replica.checkpoints.recorded();
        let data_bytes = replica.data.used_bytes();
        let keeps_spare = room.can_spare(room.at_most(data_bytes + LOG_BYTES, DISK_PART));
        let is_done = |(before, has_spare): &(LogIndex, bool)| {
            *before == recorded && (keeps_spare || !has_spare)
        };
        if !self.removed.get(&replica.shard).is_some_and(is_done) {
            checkpoint_files::remove_old(folder, recorded, usize::from(keeps_spare))?;
            self.removed.insert(replica.shard, (recorded, keeps_spare));
        }
        Ok(())
    }
}

/// Before a replica runs: removes what its last process has finished and not recorded, if the next one may need the room.
/// Later it could not be told from one that is about to be recorded.
pub(crate) fn remove_unrecorded(folder: &Path, recorded: LogIndex, room: &Room) -> io::Result<()> {
    let files = checkpoint_files::list(folder)?;
    // Otherwise they may be of a former copy, whose damaged log an operator can still choose.
    if !files.iter().any(|file| file.index == recorded) {
        return Ok(());
    }
    let is_in_the_way = |len_bytes: u64| !room.can_spare(2 * len_bytes);
    let unrecorded = files.iter().filter(|it| it.index > recorded && is_in_the_way(it.len_bytes));
    for file in unrecorded {
        tracing::info!(index = %file.index, "removing a checkpoint that was not recorded");
        checkpoint_files::remove(folder, file.index)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder_with(indexes: &[u64]) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        for index in indexes {
            let mut writer = checkpoint_files::Writer::create(folder.path(), "taken").unwrap();
            writer.write(&[0; 1000]).unwrap();
            writer.finish(LogIndex(*index)).unwrap();
        }
        folder
    }

    fn left_in(folder: &Path) -> Vec<u64> {
        checkpoint_files::list(folder).unwrap().iter().map(|file| file.index.0).collect()
    }

    #[test]
    fn a_spare_checkpoint_goes_when_others_fill_the_disk_but_not_during_a_load() {
        let (folder, room) = (folder_with(&[3, 5, 9]), Room::imagined(1 << 20, 0));
        let replica = ShardShared::for_test();
        replica.checkpoints.recorded_index.store(9, Ordering::Relaxed);
        let mut old = OldCheckpoints::default();
        let mut left = |loads, room_bytes| {
            replica.progress.loads.store(loads, Ordering::Relaxed);
            room.note_left(room_bytes);
            old.remove(&replica, folder.path(), &room).unwrap();
            left_in(folder.path())
        };
        assert_eq!(left(true, 0), [9, 5, 3]);
        assert_eq!(left(false, 1 << 20), [9, 5]);
        assert_eq!(left(false, 1000), [9]);
    }

    #[test]
    fn a_checkpoint_that_was_never_recorded_makes_room_for_the_next() {
        let (folder, room) = (folder_with(&[5, 9]), Room::imagined(1 << 20, 0));
        let left = |recorded, room_bytes| {
            room.note_left(room_bytes);
            remove_unrecorded(folder.path(), LogIndex(recorded), &room).unwrap();
            left_in(folder.path())
        };
        assert_eq!(left(5, 1 << 20), [9, 5]);
        assert_eq!(left(1, 0), [9, 5], "a former copy's");
        assert_eq!(left(9, 0), [9, 5]);
        assert_eq!(left(5, 1500), [5]);
    }
}
