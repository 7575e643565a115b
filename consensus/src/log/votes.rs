//! The last term and vote of each group, a second time beside the log.
//!
//! A log store takes a damaged last record for one that was never finished, and cuts it. If that was a vote, the
//! replica would vote again in the same term. So a vote is noted here after the log has synced it and before any message
//! tells of it: a log that knows less than this file was damaged.
//!
//! The file is overwritten in place, with one sync and without need of room. Only terms and votes come here, so
//! writes of entries do not wait for it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use holdfast_platform::{durable, faults, room};
use holdfast_proto::ids::{RaftId, ShardId, Term};

use super::{LogError, LogReader, LogStore, LogSyncer, LogWrite, Purger};
use crate::state::{HardState, StoredState};

const FILE: &str = "votes";
/// Shard, raft id, term, vote and a check, of 8 bytes each; padded, so that none lies in two sectors.
const SLOT_BYTES: usize = 64;
/// For 128 groups. With more the file grows.
const FILE_BYTES: usize = 128 * SLOT_BYTES;

/// What a replica may have told others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    pub raft_id: RaftId,
    pub term: Term,
    /// 0: nobody yet.
    pub given_to: RaftId,
}

impl Vote {
    /// Whether a log with this hard state has it, or has gone beyond it.
    pub(super) fn is_in(&self, stored: &HardState) -> bool {
        let same = [RaftId(0), stored.vote].contains(&self.given_to);
        stored.term > self.term || (stored.term == self.term && same)
    }
}

/// Of one data directory; shared by its clones. By default it is only kept in memory.
#[derive(Clone, Debug, Default)]
pub(super) struct Votes(Arc<Mutex<Noted>>);

#[derive(Debug, Default)]
struct Noted {
    file: Option<(PathBuf, File)>,
    groups: BTreeMap<ShardId, Vote>,
    /// Slots of the file that may hold something.
    used: usize,
}

impl Votes {
    /// Makes the file if there is none.
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        let path = dir.join(FILE);
        if !path.try_exists()? {
            durable::replace(&path, &[0; FILE_BYTES])?;
        }
        let bytes = fs::read(&path).map_err(|error| durable::naming(&path, error))?;
        let slots = bytes.as_chunks().0;
        let used = slots.iter().rposition(|slot| decode(slot).is_some()).map_or(0, |at| at + 1);
        let groups = slots.iter().filter_map(decode).collect();
        let file = File::options().write(true).open(&path)?;
        Ok(Self(Arc::new(Mutex::new(Noted { file: Some((path, file)), groups, used }))))
    }

    pub(super) fn get(&self, shard: ShardId) -> Option<Vote> {
        self.noted().groups.get(&shard).copied()
    }

    /// The file follows with the next vote; until then it names an id that never runs again.
    pub(super) fn forget(&self, shard: ShardId) {
        self.noted().groups.remove(&shard);
    }

    /// After `batch` was written. Waits for the disk if a term or a vote in it is new.
    pub(super) fn note(&self, batch: &[LogWrite]) -> io::Result<()> {
        if !batch.iter().any(|write| write.sync) {
            return Ok(());
        }
        let mut noted = self.noted();
        let mut changed = false;
        for write in batch.iter().filter(|write| write.sync) {
            let Some(HardState { term, vote: given_to, .. }) = write.hard_state else { continue };
            let vote = Vote { raft_id: write.raft_id, term, given_to };
            changed |= noted.groups.insert(write.shard, vote) != Some(vote);
        }
        if changed { noted.save() } else { Ok(()) }
    }

    fn noted(&self) -> MutexGuard<'_, Noted> {
        self.0.lock().expect("no panic while locked")
    }
}

impl Noted {
    fn save(&mut self) -> io::Result<()> {
        let Some((path, file)) = &self.file else { return Ok(()) };
        let mut bytes: Vec<u8> = self.groups.iter().flat_map(encode).collect();
        bytes.resize(self.used.max(self.groups.len()) * SLOT_BYTES, 0);
        self.used = self.groups.len();
        room::insist(path, || file.write_all_at(&bytes, 0))?;
        faults::before_sync().and_then(|()| file.sync_data())
    }
}

fn encode((shard, vote): (&ShardId, &Vote)) -> [u8; SLOT_BYTES] {
    let words = [shard.0.into(), vote.raft_id.0, vote.term.0, vote.given_to.0];
    let mut slot = [0; SLOT_BYTES];
    for (place, word) in slot.chunks_mut(8).zip(words.into_iter().chain([check(words)])) {
        place.copy_from_slice(&word.to_le_bytes());
    }
    slot
}

/// `None`: it is free, or torn. The log still has that vote.
fn decode(slot: &[u8; SLOT_BYTES]) -> Option<(ShardId, Vote)> {
    let word = |at: usize| u64::from_le_bytes(slot.as_chunks().0[at]);
    let words @ [shard, raft_id, term, given_to] = [0, 1, 2, 3].map(word);
    let vote = Vote { raft_id: RaftId(raft_id), term: Term(term), given_to: RaftId(given_to) };
    (word(4) == check(words)).then_some((ShardId(u32::try_from(shard).ok()?), vote))
}

/// FNV-1a, which is not 0 for zeros.
fn check(words: [u64; 4]) -> u64 {
    let bytes = words.into_iter().flat_map(u64::to_le_bytes);
    bytes.fold(0xcbf2_9ce4_8422_2325, |sum, byte| {
        (sum ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// A store whose writes are done when their votes are noted.
pub(super) struct Noting<S> {
    pub(super) store: S,
    pub(super) votes: Votes,
}

impl<S: LogStore> LogStore for Noting<S> {
    fn load(&mut self, shard: ShardId) -> Result<Option<StoredState>, LogError> {
        self.store.load(shard)
    }
    fn shards(&mut self) -> Vec<ShardId> {
        self.store.shards()
    }
    fn write(&mut self, batch: &[LogWrite], sync: bool) -> Result<(), LogError> {
        self.store.write(batch, sync)?;
        Ok(self.votes.note(batch)?)
    }
    fn has_to_wait(&self) -> bool {
        self.store.has_to_wait()
    }
    fn destroy(&mut self, shard: ShardId) -> Result<(), LogError> {
        self.store.destroy(shard)
    }
    fn reader(&self) -> Box<dyn LogReader> {
        self.store.reader()
    }
    fn syncer(&self) -> Option<Box<dyn LogSyncer>> {
        self.store.syncer()
    }
    fn purger(&self) -> Purger {
        self.store.purger()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(shard: u32, term: u64, sync: bool) -> LogWrite {
        let hard_state = HardState { term: Term(term), vote: RaftId(2), ..Default::default() };
        let (shard, raft_id, hard_state) = (ShardId(shard), RaftId(7), Some(hard_state));
        LogWrite { shard, raft_id, hard_state, sync, ..Default::default() }
    }

    fn terms(dir: &Path) -> [Option<u64>; 3] {
        let votes = Votes::open(dir).unwrap();
        [1, 2, 3].map(|shard| votes.get(ShardId(shard)).map(|vote| vote.term.0))
    }

    #[test]
    fn the_file_has_what_was_synced_and_nothing_that_is_torn_or_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        let votes = Votes::open(dir.path()).unwrap();
        votes.note(&[write(1, 4, true), write(2, 5, true), write(3, 6, true)]).unwrap();
        votes.note(&[write(1, 9, false)]).unwrap();
        assert_eq!(terms(dir.path()), [Some(4), Some(5), Some(6)]);
        let votes = Votes::open(dir.path()).unwrap();
        votes.forget(ShardId(1));
        votes.note(&[write(3, 7, true)]).unwrap();
        assert_eq!(terms(dir.path()), [None, Some(5), Some(7)]);
        let mut bytes = fs::read(dir.path().join(FILE)).unwrap();
        assert_eq!(bytes.len(), FILE_BYTES);
        bytes[17] ^= 1;
        fs::write(dir.path().join(FILE), bytes).unwrap();
        assert_eq!(terms(dir.path()), [None, None, Some(7)]);
    }
}
