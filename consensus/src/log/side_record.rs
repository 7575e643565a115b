//! The amnesia rule: may this replica run on what is on disk, or may it have lost entries that it
//! acknowledged?
//!
//! A small file beside the log records the boot id of the machine, whether the process ended
//! cleanly, the sync policies, and for each group the last entry known to be synced. A replica that
//! may have lost something must not vote: it could vote a leader in that lacks an acknowledged entry.
//! One that only lost the unsynced end of its log to a power cut is held: the group may go on from it if
//! a majority is (see [`crate::recovery`]). One that lost more never runs again. (A log store that
//! cuts a damaged tail does so without a word, so a shorter log than recorded is found here.)
//! Entries are recorded once a second; terms and votes at once, in [`super::votes`].

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use holdfast_proto::ids::{LogIndex, RaftId, ShardId, Term};
use serde::{Deserialize, Serialize};

use super::policy::{SyncPolicies, SyncPolicy};
use super::votes::{Noting, Vote, Votes};
use super::{LogError, LogStore, LogWrite, failed_sync};
use crate::state::StoredState;
use holdfast_platform::{durable, mounts, power};

const FILE: &str = "durable.json";

/// The last entry of a group that is known to be synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SyncedTo {
    pub raft_id: RaftId,
    pub index: LogIndex,
    pub term: Term,
}

/// What to do with a replica found on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Run on what is stored.
    Run,
    /// Nothing was ever stored here under this raft id: a founding or a joining replica.
    Fresh,
    /// Run on what is stored, as [`crate::ReplicaConfig::cut_in`] says: the end of the log may be missing
    /// since a power cut in this recovery.
    Cut(u64),
    /// It must not run; the reason, for people.
    Amnesiac(String),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Record {
    boot_id: String,
    clean: bool,
    /// Entries were acknowledged before they were synced.
    unsynced_acks: bool,
    /// The groups of which the opposite is true.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    exceptions: BTreeSet<u32>,
    groups: BTreeMap<u32, GroupRecord>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct GroupRecord {
    raft_id: u64,
    index: u64,
    term: u64,
    /// Acknowledged entries are lost: the leader knew of some that are not there. Stays until the group
    /// is forgotten, also across further restarts.
    lost: bool,
    /// The machine went down while acknowledged entries may not have been synced. The replica took part
    /// in this recovery then; a later one makes up for it.
    cut_in: Option<u64>,
}

/// The record of one data directory.
#[derive(Debug, Default)]
pub struct SideRecord {
    /// `None`: it is only kept in memory.
    path: Option<PathBuf>,
    record: Record,
    /// There was no record although logs may exist.
    missing: bool,
    cut_within_boot: bool,
    votes: Votes,
}

impl SideRecord {
    /// Reads the record of `dir` and notes that a process runs under `policies` from now on. `boot_id` is
    /// [`boot_id`], `log` what the record is about.
    pub fn open(
        dir: &Path,
        boot_id: &str,
        policies: impl Into<SyncPolicies>,
        log: &mut dyn LogStore,
    ) -> Result<Self, LogError> {
        fs::create_dir_all(dir)?;
        let mut side = Self::read(dir)?;
        side.votes = Votes::open(dir)?;
        side.begin(boot_id, policies, log)?;
        if failed_sync::is_noted(dir)? {
            failed_sync::forget(dir)?;
        }
        mounts::note(dir, boot_id)?;
        Ok(side)
    }

    /// Before [`Self::open`]: how far the logs were synced, if entries behind that may be torn, acknowledged or not. Else none.
    pub fn synced_before_cut(dir: &Path, boot_id: &str) -> BTreeMap<ShardId, LogIndex> {
        // An error shows when it is opened.
        let cut = Self::read(dir).ok().filter(|side| side.has_lost_unsynced(boot_id));
        let groups = cut.into_iter().flat_map(|side| side.record.groups);
        groups.map(|(shard, group)| (ShardId(shard), LogIndex(group.index))).collect()
    }

    fn has_lost_unsynced(&self, boot_id: &str) -> bool {
        let Record { clean, boot_id: former, .. } = &self.record;
        let dir = self.path.as_deref().and_then(Path::parent);
        let volume_failed = dir.is_some_and(|dir| {
            mounts::has_changed(dir, boot_id) || failed_sync::is_noted(dir).unwrap_or(true)
        });
        !self.missing && !clean && (former != boot_id || volume_failed)
    }

    /// Whether `dir` has one that is not damaged. An error of the system shows when it is opened.
    pub fn exists(dir: &Path) -> bool {
        Self::read(dir).map_or_else(|error| matches!(error, LogError::Io(_)), |side| !side.missing)
    }

    /// The groups that the record of `dir` knows of; none if it cannot be read.
    pub fn groups(dir: &Path) -> Vec<ShardId> {
        Self::read(dir)
            .into_iter()
            .flat_map(|side| side.record.groups.into_keys())
            .map(ShardId)
            .collect()
    }

    fn read(dir: &Path) -> Result<Self, LogError> {
        let path = dir.join(FILE);
        let (record, missing) = match fs::read(&path) {
            Ok(bytes) => {
                let record: Record = serde_json::from_slice(&bytes)
                    .map_err(|e| LogError::Corrupt(format!("{}: {e}", path.display())))?;
                (record, false)
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => (Record::default(), true),
            Err(error) => return Err(durable::naming(&path, error).into()),
        };
        Ok(Self { path: Some(path), record, missing, ..Self::default() })
    }

    /// A process runs from now on; [`SideRecord::open`] says so by itself. Simulated machines keep their
    /// record between two processes.
    pub fn begin(
        &mut self,
        boot_id: &str,
        policies: impl Into<SyncPolicies>,
        log: &mut dyn LogStore,
    ) -> Result<(), LogError> {
        // The last process may have ended between a write and its sync. This one goes by all that it finds: it records the
        // groups, acknowledges their entries and removes old checkpoints.
        match log.syncer() {
            Some(mut syncer) => syncer.sync()?,
            None => log.write(&[], true)?,
        }
        let has_lost_unsynced = self.has_lost_unsynced(boot_id);
        let record = &mut self.record;
        let had_unsynced_acks = record.unsynced_acks || !record.exceptions.is_empty();
        self.cut_within_boot = has_lost_unsynced && had_unsynced_acks && record.boot_id == boot_id;
        for (shard, group) in &mut record.groups {
            if has_lost_unsynced && record.unsynced_acks != record.exceptions.contains(shard) {
                let stored = log.load(ShardId(*shard))?;
                // A log that goes on under a new id is recorded under that only when its end is recorded next.
                if let Some(renamed) = stored.as_ref().filter(|it| it.raft_id.0 > group.raft_id) {
                    *group = GroupRecord { raft_id: renamed.raft_id.0, ..GroupRecord::default() };
                }
                group.cut_in = Some(stored.map_or(0, |stored| stored.recovery.number));
            }
        }
        // The last process may have ended between a group's first write and its record. A loss of power must find it.
        for shard in log.shards().into_iter().filter(|_| !self.missing) {
            if !record.groups.contains_key(&shard.0)
                && let Some(stored) = log.load(shard)?
            {
                let group = GroupRecord { raft_id: stored.raft_id.0, ..GroupRecord::default() };
                record.groups.insert(shard.0, group);
            }
        }
        boot_id.clone_into(&mut record.boot_id);
        record.clean = false;
        self.follow(&policies.into())
    }

    /// Whether this process has found its logs cut though the machine has run on. Nothing may be missing then: a volume can be
    /// mounted anew in good order after a process was killed.
    pub fn is_cut_within_boot(&self) -> bool {
        self.cut_within_boot
    }

    /// The process goes by other policies from now on.
    pub fn follow(&mut self, policies: &SyncPolicies) -> Result<(), LogError> {
        let usually_syncs = policies.usual == SyncPolicy::Always;
        let others =
            policies.exceptions.keys().filter(|shard| policies.syncs(**shard) != usually_syncs);
        self.record.unsynced_acks = !usually_syncs;
        self.record.exceptions = others.map(|shard| shard.0).collect();
        self.save()
    }

    /// Whether the replica `raft_id` of `shard` may run on `stored`.
    pub fn decide(
        &self,
        shard: ShardId,
        raft_id: RaftId,
        stored: Option<&StoredState>,
    ) -> Decision {
        let recorded = self.record.groups.get(&shard.0);
        // What this process has recorded of a shard, it has begun itself: nothing is gone then.
        let gone = self.missing && recorded.is_none();
        let known = recorded.filter(|group| group.raft_id == raft_id.0);
        let stored = stored.filter(|stored| stored.raft_id == raft_id);
        let amnesiac = |why: &str| Decision::Amnesiac(why.to_owned());
        let voted = self.vote(shard).filter(|vote| vote.raft_id == raft_id);
        if let Some((vote, stored)) = voted.zip(stored)
            && !vote.is_in(&stored.hard_state)
        {
            return amnesiac(&format!("the log lacks what was promised in {}", vote.term));
        }
        match (known, stored) {
            // Where entries are not synced, the record may still be of its predecessor.
            (None, None) if voted.is_some() => amnesiac("the log is gone"),
            (None, None) => Decision::Fresh,
            (None, Some(_)) if gone => amnesiac("the record of synced entries is gone"),
            (None, Some(_)) => Decision::Run,
            (Some(_), None) => amnesiac("the log is gone"),
            (Some(known), Some(_)) if known.lost => amnesiac("acknowledged entries were lost"),
            (Some(known), Some(stored)) => {
                let last = (stored.last.1.0, stored.last.0.0);
                if last < (known.term, known.index) {
                    Decision::Amnesiac(format!(
                        "the log ends at {} of {}, entry {} of {} was synced",
                        stored.last.0,
                        stored.last.1,
                        LogIndex(known.index),
                        Term(known.term),
                    ))
                } else {
                    let cut_in = known.cut_in.filter(|cut_in| stored.recovery.number <= *cut_in);
                    cut_in.map_or(Decision::Run, Decision::Cut)
                }
            }
        }
    }

    /// Records what is synced by now. Writes the file only if something changed.
    pub fn update(&mut self, groups: &BTreeMap<ShardId, SyncedTo>) -> Result<(), LogError> {
        let mut changed = false;
        for (shard, synced) in groups {
            let old = self.record.groups.get(&shard.0).copied();
            let same_id = old.filter(|old| old.raft_id == synced.raft_id.0);
            let new = GroupRecord {
                raft_id: synced.raft_id.0,
                index: synced.index.0,
                term: synced.term.0,
                lost: same_id.is_some_and(|old| old.lost),
                cut_in: same_id.and_then(|old| old.cut_in),
            };
            if old != Some(new) {
                self.record.groups.insert(shard.0, new);
                changed = true;
            }
        }
        if changed { self.save() } else { Ok(()) }
    }

    /// The last entry of a group that is known to be synced.
    pub fn synced(&self, shard: ShardId) -> Option<SyncedTo> {
        let group = self.record.groups.get(&shard.0)?;
        let (raft_id, index, term) =
            (RaftId(group.raft_id), LogIndex(group.index), Term(group.term));
        Some(SyncedTo { raft_id, index, term })
    }

    /// Notes the terms and votes of a batch that was written, before anybody is told of them.
    pub fn note_votes(&self, batch: &[LogWrite]) -> Result<(), LogError> {
        Ok(self.votes.note(batch)?)
    }

    /// A store that does so with each write.
    pub fn noting_votes<S: LogStore>(&self, store: S) -> impl LogStore + use<S> {
        Noting { store, votes: self.votes.clone() }
    }

    /// The last one that was noted of a group.
    pub fn vote(&self, shard: ShardId) -> Option<Vote> {
        self.votes.get(shard)
    }

    /// Notes that a replica has lost entries that it acknowledged, for good.
    pub fn condemn(&mut self, shard: ShardId, raft_id: RaftId) -> Result<(), LogError> {
        match self.record.groups.get_mut(&shard.0) {
            // Its log may still be recorded under a former id.
            Some(group) => (group.raft_id, group.lost) = (raft_id.0, true),
            None => return Ok(()),
        }
        self.save()
    }

    /// The same for all replicas of a folder whose log cannot be read. The record as it was is kept in the new folder
    /// `aside`. False: there is none to say who they were.
    pub fn condemn_all(dir: &Path, aside: &Path) -> Result<bool, LogError> {
        let mut side = Self::read(dir)?;
        if side.missing {
            return Ok(false);
        }
        fs::create_dir(aside)?;
        fs::copy(dir.join(FILE), aside.join(FILE))?;
        side.record.groups.values_mut().for_each(|group| group.lost = true);
        side.save().map(|()| true)
    }

    /// In place of a record that is gone or damaged: nobody knows whether the replicas in `log` have all that they acknowledged.
    pub fn condemn_found(dir: &Path, log: &mut dyn LogStore) -> Result<(), LogError> {
        let mut side = Self { path: Some(dir.join(FILE)), ..Self::default() };
        for shard in log.shards() {
            let Some(StoredState { raft_id, last: (index, term), .. }) = log.load(shard)? else {
                continue;
            };
            let (raft_id, index, term) = (raft_id.0, index.0, term.0);
            let group = GroupRecord { raft_id, index, term, lost: true, cut_in: None };
            side.record.groups.insert(shard.0, group);
        }
        side.save()
    }

    /// Forgets a group: its replica was removed for good.
    pub fn forget(&mut self, shard: ShardId) -> Result<(), LogError> {
        self.votes.forget(shard);
        match self.record.groups.remove(&shard.0) {
            Some(_) => self.save(),
            None => Ok(()),
        }
    }

    /// The process ends and everything is synced.
    pub fn close(&mut self) -> Result<(), LogError> {
        self.record.clean = true;
        self.save()
    }

    fn save(&self) -> Result<(), LogError> {
        let Some(path) = &self.path else { return Ok(()) };
        let bytes = serde_json::to_vec(&self.record)
            .map_err(|e| LogError::Corrupt(format!("record of synced entries: {e}")))?;
        durable::replace(path, &bytes)?;
        Ok(())
    }
}

/// Changes with each boot of the machine.
pub fn boot_id() -> Result<String, LogError> {
    if let Some(stated) = power::boot_id() {
        return Ok(stated);
    }
    if !cfg!(target_os = "linux") {
        // Only for trying it out: every restart counts as one of the machine.
        return Ok(format!("unknown-{}", std::process::id()));
    }
    read_boot_id(Path::new("/proc/sys/kernel/random/boot_id"))
}

/// Without it a crash would pass for a loss of power, which empties a shard without persistence, or the other way round.
fn read_boot_id(path: &Path) -> Result<String, LogError> {
    let reason = match fs::read_to_string(path) {
        Ok(id) if !id.trim().is_empty() => return Ok(id.trim().to_owned()),
        Ok(_) => "it is empty".to_owned(),
        Err(error) => error.to_string(),
    };
    // Not of a kind that tells of a damaged log.
    Err(LogError::Io(std::io::Error::other(format!(
        "{} cannot be read, which tells a loss of power from a crash: do not hide it (systemd's ProcSubset=pid does): {reason}",
        path.display()
    ))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::memory::MemoryStore;
    use crate::state::Recovery;
    use std::assert_matches;

    const SHARD: ShardId = ShardId(1);

    #[test]
    fn a_boot_id_that_is_hidden_is_not_made_up() {
        for hidden in ["/dev/null", "/proc/no/such/file"] {
            let Err(LogError::Io(error)) = read_boot_id(Path::new(hidden)) else {
                panic!("{hidden}")
            };
            assert_eq!(error.kind(), std::io::ErrorKind::Other);
        }
    }

    fn stored(index: u64, term: u64) -> StoredState {
        StoredState {
            last: (LogIndex(index), Term(term)),
            ..StoredState::founding(RaftId(7), &[RaftId(7)])
        }
    }

    fn synced(index: u64, term: u64) -> BTreeMap<ShardId, SyncedTo> {
        BTreeMap::from([(
            SHARD,
            SyncedTo { raft_id: RaftId(7), index: LogIndex(index), term: Term(term) },
        )])
    }

    fn open(dir: &Path, boot_id: &str, policy: SyncPolicy, log: &MemoryStore) -> SideRecord {
        SideRecord::open(dir, boot_id, policy, &mut log.clone()).unwrap()
    }

    #[test]
    fn a_shorter_log_than_recorded_is_amnesia() {
        let (dir, log) = (tempfile::tempdir().unwrap(), MemoryStore::new());
        let mut side = open(dir.path(), "a", SyncPolicy::Always, &log);
        assert_eq!(side.decide(SHARD, RaftId(7), None), Decision::Fresh);
        side.update(&synced(10, 3)).unwrap();
        drop(side);
        let side = open(dir.path(), "b", SyncPolicy::Always, &log);
        let run = |index, term| side.decide(SHARD, RaftId(7), Some(&stored(index, term)));
        assert_eq!(run(10, 3), Decision::Run);
        assert_eq!(run(5, 4), Decision::Run, "overwritten by a later leader");
        assert_matches!(run(9, 3), Decision::Amnesiac(_));
        let emptied = side.decide(SHARD, RaftId(7), None);
        assert_matches!(emptied, Decision::Amnesiac(_), "an emptied directory");
        // The replacement of that replica has another id.
        assert_eq!(side.decide(SHARD, RaftId(8), None), Decision::Fresh);
    }

    #[test]
    fn death_of_the_machine_holds_a_replica_only_with_unsynced_acknowledgements() {
        let (dir, log) = (tempfile::tempdir().unwrap(), MemoryStore::new());
        let policy = SyncPolicy::EverySecond;
        let decide = |side: &SideRecord| side.decide(SHARD, RaftId(7), Some(&stored(12, 3)));
        let mut side = open(dir.path(), "a", policy, &log);
        side.update(&synced(10, 3)).unwrap();
        drop(side);
        let mut side = open(dir.path(), "a", policy, &log);
        assert_eq!(decide(&side), Decision::Run, "process died");
        side.close().unwrap();
        let side = open(dir.path(), "b", policy, &log);
        assert_eq!(decide(&side), Decision::Run, "clean stop");
        drop(side);
        let side = open(dir.path(), "c", policy, &log);
        assert_eq!(decide(&side), Decision::Cut(0), "power loss");
        let short = side.decide(SHARD, RaftId(7), Some(&stored(9, 3)));
        assert_matches!(short, Decision::Amnesiac(_), "more than the unsynced end is missing");
        drop(side);
        let mut side = open(dir.path(), "c", policy, &log);
        assert_eq!(decide(&side), Decision::Cut(0), "and it stays");
        side.forget(SHARD).unwrap();
        assert_eq!(decide(&side), Decision::Run);
        side.update(&synced(12, 3)).unwrap();
        side.condemn(SHARD, RaftId(7)).unwrap();
        assert_matches!(decide(&side), Decision::Amnesiac(_), "the leader knew");
    }

    #[test]
    fn a_replica_is_held_by_its_own_policy_and_not_by_those_of_others() {
        use SyncPolicy::{Always, EverySecond, Os};
        for (usual, own, decision) in [
            (Always, Os, Decision::Cut(0)),
            (EverySecond, Os, Decision::Cut(0)),
            (Os, Always, Decision::Run),
        ] {
            let (dir, log) = (tempfile::tempdir().unwrap(), MemoryStore::new());
            let mut side = open(dir.path(), "a", usual, &log);
            side.follow(&SyncPolicies { usual, exceptions: [(SHARD, own)].into() }).unwrap();
            side.update(&synced(10, 3)).unwrap();
            let side = open(dir.path(), "b", usual, &log);
            assert_eq!(side.decide(SHARD, RaftId(7), Some(&stored(12, 3))), decision);
        }
    }

    /// An operator lets the shard go on from this replica alone, under another id.
    #[test]
    fn a_new_id_for_a_log_of_the_first_process_needs_no_record() {
        let (dir, log) = (tempfile::tempdir().unwrap(), MemoryStore::new());
        let mut side = open(dir.path(), "a", SyncPolicy::Always, &log);
        let renamed = StoredState { raft_id: RaftId(8), ..stored(10, 3) };
        let decide = |side: &SideRecord| side.decide(SHARD, RaftId(8), Some(&renamed));
        assert_matches!(decide(&side), Decision::Amnesiac(_), "whose log is this?");
        side.update(&synced(10, 3)).unwrap();
        assert_eq!(decide(&side), Decision::Run);
        side.condemn(SHARD, RaftId(8)).unwrap();
        assert_matches!(decide(&side), Decision::Amnesiac(_));
    }

    #[test]
    fn what_a_process_finds_in_the_log_outlasts_a_loss_of_power() {
        let (dir, mut log) = (tempfile::tempdir().unwrap(), MemoryStore::new());
        open(dir.path(), "a", SyncPolicy::Always, &log);
        let reset = Some(stored(1, 1).checkpoint);
        let write = LogWrite { shard: SHARD, raft_id: RaftId(7), reset, ..LogWrite::default() };
        // Killed before the sync.
        log.write(&[write], false).unwrap();
        open(dir.path(), "a", SyncPolicy::Always, &log);
        log.crash(0);
        let side = open(dir.path(), "b", SyncPolicy::Always, &log);
        assert_eq!(side.decide(SHARD, RaftId(7), log.load(SHARD).unwrap().as_ref()), Decision::Run);
    }

    #[test]
    fn a_recovery_makes_up_for_the_power_cuts_before_it_only() {
        let (dir, mut log) = (tempfile::tempdir().unwrap(), MemoryStore::new());
        let policy = SyncPolicy::EverySecond;
        let mut recover = |number| {
            let recovery = Recovery { number, ..Default::default() };
            let write = LogWrite { shard: SHARD, recovery: Some(recovery), ..Default::default() };
            log.write(&[write], true).unwrap();
            (StoredState { recovery, ..stored(12, 3) }, log.clone())
        };
        let (before, log) = recover(1);
        let mut side = open(dir.path(), "a", policy, &log);
        side.update(&synced(12, 3)).unwrap();
        drop(side);
        let side = open(dir.path(), "b", policy, &log);
        assert_eq!(side.decide(SHARD, RaftId(7), Some(&before)), Decision::Cut(1));
        let (recovered, log) = recover(2);
        assert_eq!(side.decide(SHARD, RaftId(7), Some(&recovered)), Decision::Run);
        drop(side);
        let side = open(dir.path(), "b", policy, &log);
        assert_eq!(side.decide(SHARD, RaftId(7), Some(&recovered)), Decision::Run, "process died");
        drop(side);
        let side = open(dir.path(), "c", policy, &log);
        assert_eq!(side.decide(SHARD, RaftId(7), Some(&recovered)), Decision::Cut(2), "once more");
    }

    #[test]
    fn a_power_cut_holds_a_replica_that_has_just_got_a_new_id() {
        let (dir, mut log) = (tempfile::tempdir().unwrap(), MemoryStore::new());
        let policy = SyncPolicy::EverySecond;
        open(dir.path(), "a", policy, &log).update(&synced(10, 3)).unwrap();
        let former = stored(10, 3);
        let reset = Some(former.checkpoint.clone());
        let first = LogWrite { shard: SHARD, raft_id: RaftId(7), reset, ..Default::default() };
        log.write(&[first, former.continued(SHARD, RaftId(8))], true).unwrap();
        let (side, renamed) = (open(dir.path(), "b", policy, &log), log.load(SHARD).unwrap());
        assert_eq!(side.decide(SHARD, RaftId(8), renamed.as_ref()), Decision::Cut(0));
    }
}
