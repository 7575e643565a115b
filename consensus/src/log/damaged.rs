//! A log that cannot be read is given up as a whole, so that its replicas are replaced. Its files stay in
//! `raft.damaged-<number>/`: if no other copy has more, a shard goes on from what can be read there (`holdfast recover`).

use crate::log::engine::{RaftEngineOptions, RaftEngineStore};
use crate::log::side_record::{SideRecord, boot_id};
use crate::{LogError, LogReader, LogStore, StoredState};
use holdfast_platform::room::Room;
use holdfast_platform::sync::lock;
use holdfast_proto::ids::{RaftId, ShardId};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

/// Opens the log in `folder`, or an empty one in place of a damaged one. It is not given up for an entry that no
/// replica needs. On a node with an only copy an operator decides about other damage than an entry's.
pub fn open_store(
    folder: &Path,
    room: &Room,
    has_other_copies: bool,
) -> Result<RaftEngineStore, LogError> {
    let synced = SideRecord::synced_before_cut(folder, &boot_id()?);
    let open = || {
        let mut store =
            RaftEngineStore::open_after_cut(folder, &RaftEngineOptions::for_disk(room), &synced)?;
        stored_replicas(&mut store).map(|_| store)
    };
    let opened = RaftEngineStore::despite_needless_damage(open);
    let error = match opened {
        Err(error @ LogError::Corrupt(_)) if has_other_copies => error,
        Err(error) if RaftEngineStore::is_damaged_entry(&error) => error,
        opened => return opened,
    };
    let number = given_up(folder)?.last_key_value().map_or(1, |(last, _)| last + 1);
    let aside = folder.with_extension(format!("damaged-{number}"));
    if !SideRecord::condemn_all(folder, &aside)? {
        return Err(error);
    }
    tracing::error!(%error, kept_in = %aside.display(), "the log is given up: its replicas are rebuilt");
    RaftEngineStore::give_up(folder, &aside, &error)?;
    open()
}

/// By their numbers. Operators delete some.
fn given_up(folder: &Path) -> std::io::Result<BTreeMap<u64, PathBuf>> {
    let number = |path: &Path| path.extension()?.to_str()?.strip_prefix("damaged-")?.parse().ok();
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(folder.parent().unwrap_or(folder))? {
        let path = entry?.path();
        found.extend(number(&path).map(|number| (number, path)));
    }
    Ok(found)
}

/// Shows the latest of these replicas of a shard that logs have which were given up beside `folder`.
pub fn visit<E: From<LogError>>(
    folder: &Path,
    shard: ShardId,
    replicas: RangeInclusive<RaftId>,
    mut visit: impl FnMut(&StoredState, &dyn LogReader) -> Result<(), E>,
) -> Result<(), E> {
    /// A log can be open only once.
    static OPEN: Mutex<()> = Mutex::new(());
    let _alone = lock(&OPEN);
    let mut latest: Option<(StoredState, RaftEngineStore)> = None;
    for aside in given_up(folder).map_err(LogError::from)?.into_values().rev() {
        // None can be later. Older logs are those of failing disks, and may not be read at all.
        if latest.as_ref().is_some_and(|(known, _)| known.raft_id == *replicas.end()) {
            break;
        }
        let Some(mut store) = RaftEngineStore::open_given_up(&aside)? else { continue };
        if let Some(stored) = store.load(shard)?.filter(|it| replicas.contains(&it.raft_id))
            && latest.as_ref().is_none_or(|(known, _)| known.raft_id < stored.raft_id)
        {
            latest = Some((stored, store));
        }
    }
    latest.map_or(Ok(()), |(stored, store)| visit(&stored, &*store.reader()))
}

/// The replicas that a log store has something of.
pub fn stored_replicas(store: &mut dyn LogStore) -> Result<BTreeMap<ShardId, RaftId>, LogError> {
    let mut stored = BTreeMap::new();
    for shard in store.shards() {
        stored.extend(store.load(shard)?.map(|state| (shard, state.raft_id)));
    }
    Ok(stored)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::policy::SyncPolicy;
    use crate::state::{CheckpointMeta, Entry};
    use crate::{LogWrite, log::readable_part};
    use holdfast_proto::ids::{LogIndex, Term};

    const SHARD: ShardId = ShardId(1);
    const REPLICA: RaftId = RaftId(7);

    /// Entries 2 to 6 and a checkpoint at 3. A read has found one of them damaged.
    fn damaged_at(victim: u64) -> (tempfile::TempDir, PathBuf, std::sync::Arc<Room>) {
        let root = tempfile::tempdir().unwrap();
        let (folder, room) = (root.path().join("raft"), Room::of_folder(root.path(), 0).unwrap());
        let mut store = open_store(&folder, &room, false).unwrap();
        SideRecord::open(&folder, "boot", SyncPolicy::Always, &mut store).unwrap();
        let at =
            |index| CheckpointMeta { index: LogIndex(index), term: Term(1), ..Default::default() };
        let write = LogWrite { shard: SHARD, raft_id: REPLICA, ..Default::default() };
        store.write(&[LogWrite { reset: Some(at(1)), ..write.clone() }], true).unwrap();
        for index in 2..=6 {
            let data = format!("entry {index}").into();
            let entries = vec![Entry { index, term: 1, data, ..Default::default() }];
            store.write(&[LogWrite { entries, ..write.clone() }], true).unwrap();
        }
        store.write(&[LogWrite { checkpoint: Some(at(3)), ..write }], true).unwrap();
        let path = folder.join("0000000000000001.raftlog");
        let (mut bytes, text) = (std::fs::read(&path).unwrap(), format!("entry {victim}"));
        let at = bytes.windows(text.len()).position(|part| part == text.as_bytes()).unwrap();
        bytes[at] ^= 1;
        std::fs::write(path, bytes).unwrap();
        let (low, high) = (LogIndex(victim), LogIndex(victim + 1));
        assert!(store.reader().entries(SHARD, low, high, 100, &mut Vec::new()).is_err());
        (root, folder, room)
    }

    #[test]
    fn a_log_is_kept_whose_damage_no_replica_needs() {
        for (has_other_copies, is_note_torn) in [(false, false), (true, false), (true, true)] {
            let (_root, folder, room) = damaged_at(2);
            if is_note_torn {
                std::fs::write(folder.join("damage"), "").unwrap();
            }
            let mut store = open_store(&folder, &room, has_other_copies).unwrap();
            let stored = store.load(SHARD).unwrap().unwrap();
            assert_eq!((stored.truncated.0, stored.last.0), (LogIndex(3), LogIndex(6)));
        }
    }

    #[test]
    fn what_lies_before_the_damage_can_be_read_again_and_again() {
        for victim in [5, 6] {
            let (_root, folder, room) = damaged_at(victim);
            for _ in 0..2 {
                assert_eq!(open_store(&folder, &room, false).unwrap().shards(), []);
                let mut last = None;
                let mut look = |stored: &StoredState, log: &dyn LogReader| {
                    last = Some(readable_part(log, SHARD, stored)?.last);
                    Ok(())
                };
                visit::<LogError>(&folder, SHARD, REPLICA..=REPLICA, &mut look).unwrap();
                assert_eq!(last, Some((LogIndex(victim - 1), Term(1))));
                let (number, aside) = given_up(&folder).unwrap().pop_last().unwrap();
                std::fs::rename(aside, folder.with_extension(format!("damaged-{}", number + 1)))
                    .unwrap();
            }
            assert_eq!(given_up(&folder).unwrap().len(), 1);
        }
    }

    #[test]
    fn a_loss_of_power_may_tear_any_entry_that_was_not_synced() {
        use crate::log::side_record::SyncedTo;
        let (os, always) = (SyncPolicy::Os, SyncPolicy::Always);
        for (policy, synced, is_cut, last) in [
            (os, 4, true, 4),
            (os, 5, true, 6),
            (os, 4, false, 6),
            (always, 4, true, 4),
            (always, 4, false, 6),
        ] {
            let (_root, folder, room) = damaged_at(5);
            // Nobody has read it yet.
            std::fs::remove_file(folder.join("damage")).unwrap();
            let boot = if is_cut { "earlier".to_owned() } else { boot_id().unwrap() };
            let mut store = open_store(&folder, &room, false).unwrap();
            let mut side = SideRecord::open(&folder, &boot, policy, &mut store).unwrap();
            let to = SyncedTo { raft_id: REPLICA, index: LogIndex(synced), term: Term(1) };
            side.update(&[(SHARD, to)].into()).unwrap();
            drop(store);
            let stored = open_store(&folder, &room, false).unwrap().load(SHARD).unwrap().unwrap();
            assert_eq!(stored.last.0, LogIndex(last), "{synced}, {is_cut}");
        }
    }
}
