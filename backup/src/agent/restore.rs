//! A shard whose only copy is gone for good comes back from the store: its last backup, and the log after that.
//! If that copy has turned up again and nothing has happened since, it comes back from what was kept of it.

use super::Backups;
use super::bounded::Bounded;
use crate::BackupError;
use crate::archive::ShardLog;
use crate::manifest::{self, Manifest, founding_of};
use crate::rebuild::{ShardArchive, Vault};
use crate::retention::pin_name;
use crate::seal;
use anyhow::{bail, ensure};
use holdfast_engine::replay::{Replay, ReplayError};
use holdfast_engine::{Engine, EngineConfig, LoadError};
use holdfast_platform::config_file::to_hex;
use holdfast_proto::ids::{LogIndex, Term};
use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::{placement, v1};

/// Nobody here can tell a store that is away from a file that is damaged for good.
const UNREADABLE: &str = "it cannot be restored. If a piece of the log is damaged for good, take it out of the store: the shard \
    goes on from before it. A damaged backup: `holdfast backup delete --force`";

const GO_ON: &str = "`holdfast parameters set backup-log-interval=0`. Set it back once the shard serves, or nothing is archived any more, \
    and make a backup";

/// What a restore holds besides the data: pieces on their way, and what unpacks them.
pub const BUFFER_BYTES: u64 = 32 << 20;

/// The data may have shrunk since the backup, and the node with them.
#[derive(Debug, thiserror::Error)]
#[error(
    "this node has too little memory for its last backup and the log behind that, which may have had more than the shard did in the \
     end. Give the node more until the shard is back; it tries again within a minute"
)]
pub struct NoMemory;

/// The context of an error with which [`Target::apply`] has failed to read back what it wrote.
#[derive(Debug, thiserror::Error)]
#[error("defragment the state")]
pub struct NotRepacked;

/// The replica that takes the place of the lost one.
pub struct Successor<'a> {
    pub info: &'a v1::ShardInfo,
    pub replica: &'a v1::ReplicaInfo,
    pub spec: &'a v1::ClusterSpec,
    /// Of its instance.
    pub uuid: &'a [u8],
    /// Of its engine, if that begins empty.
    pub empty: EngineConfig,
    /// How far the state goes that the node has kept of the lost replica.
    pub kept: Option<(LogIndex, Term)>,
}

/// The data directory into which a shard is restored.
pub trait Target {
    /// The state of [`Successor::kept`].
    fn load_kept(&self, config: EngineConfig) -> anyhow::Result<Engine>;

    /// Applies an entry of the archived log.
    fn apply(&mut self, replay: &mut Replay, index: u64, entry: &[u8]) -> anyhow::Result<()>;

    /// Makes a checkpoint at `index` of the result.
    fn write(&self, replay: Replay, index: LogIndex) -> std::io::Result<()>;
}

/// A checkpoint that was made of what is in the store.
pub struct Restored {
    pub index: LogIndex,
    pub term: Term,
    /// The greatest in the archive, which may lie behind a gap.
    pub last_term: Term,
    /// Why more may be missing than the last writes.
    pub lacks: Option<&'static str>,
    /// The backup that is kept because of that.
    pub pinned: Option<String>,
    /// It was made of the former only copy instead.
    pub from_kept: bool,
}

/// Writes the latest state that the store has of a shard. Blocks, within a runtime.
pub fn run(
    store: &Backups,
    what: &Successor<'_>,
    target: &mut dyn Target,
) -> anyhow::Result<Restored> {
    let (vault, cluster_id) = (Vault::new(store.config()?)?, &*to_hex(what.uuid));
    let (shard, empty) = (what.info, what.empty.clone());
    let all = vault.runtime.block_on(vault.store.all_manifests(cluster_id))?;
    let (damage, any_damage) = (damage_of_newest(&all), last_damage(&all));
    let mut backups: Vec<_> = all.into_iter().filter_map(|(_, found)| found.ok()).collect();
    let mut log = vault.runtime.block_on(vault.store.log_within_memory(cluster_id, shard.id))?;
    let archive = ShardArchive { objects: &vault, cluster_id, shard: shard.id };
    archive.keep_own(&founding_of(empty.hash_seed), &mut backups, &mut log);
    let known = Known::of(shard.id, what.replica.origin);
    known.put_in_order(&mut backups, &log);
    let (backup, chain, is_short) = archive.way_to_latest(&backups, &log);
    let part = backup.and_then(|backup| backup.part(shard.id));
    let end = chain.last().map(|last| (last.last, last.piece.term));
    let end = end.or_else(|| part.map(|part| (part.index, part.term.max(1))));
    let noted = log.complete.as_ref().map(|complete| (complete.term, complete.index));
    let is_short = is_short || noted > end.map(|(index, term)| (term, index));
    // Whoever had served in its place would have done so in a later term.
    let terms = [what.replica.origin.map(|origin| origin.term), end.map(|(_, term)| term)];
    let last_known = terms.into_iter().chain([log.end().map(|(_, term)| term)]).flatten().max();
    let kept = what
        .kept
        .map(|(index, term)| (index.0, term.0))
        .filter(|kept| last_known <= Some(kept.1) && end.is_none_or(|(index, _)| index <= kept.0));
    let reached = [part.map(|part| part.index), kept.map(|(index, _)| index)];
    ensure!(
        is_listed_far_enough(&log, reached),
        "its archived log has more pieces since the last backup than this node has the memory to list: give it more"
    );
    let end = kept.or(end);
    let archives = ClusterSettings::of(what.spec).backup_log_interval > 0;
    let is_behind = !shard.slots.is_empty() && is_behind_backup(what.replica.origin, end);
    // Nothing else tells whether the damaged one has more.
    let is_named = what.replica.origin.is_some_and(|origin| origin.backup_index > 0);
    let may_be_behind =
        end.is_none() || !is_named && kept.is_none() && (chain.is_empty() || is_short || !archives);
    let damage = damage.filter(|_| may_be_behind && !shard.slots.is_empty());
    // The one that is missed need not be the last by its name: clocks may have been ahead.
    if let Some(damage) = if is_behind { any_damage } else { damage } {
        bail!(
            "{damage}. Put a copy of that file back; or have it believed as it is, by taking its line `checksum` out; or give the \
             backup up with `holdfast backup delete --force`"
        );
    }
    ensure!(
        !(is_behind && archives),
        "the store has neither its last backup nor a log that leads there: it may not be mounted. To go on from what it has, which \
         may be nothing: {GO_ON}"
    );
    let replay = if kept.is_some() {
        Replay::new(target.load_kept(empty)?)
    } else if end.is_some() {
        let objects = Bounded::new(&vault);
        let apply = |replay: &mut Replay, index, entry: &[u8]| target.apply(replay, index, entry);
        let latest = ShardArchive { objects: &objects, ..archive }.latest(backup, &chain, apply);
        latest
            .map_err(|it| if objects.was_short.get() { NoMemory.into() } else { with_advice(it) })?
    } else {
        // An empty store may be a folder that is not mounted yet.
        ensure!(
            !backups.is_empty() || !archives || shard.slots.is_empty(),
            "the store has nothing of it. To go on without its keys: {GO_ON}"
        );
        Replay::new(Engine::new(empty))
    };
    // One that names this replica was under way when the copy was lost.
    let is_strange = |backup: &Manifest| {
        let names_it = |group: &manifest::Group| group.raft_ids.contains(&what.replica.raft_id);
        known.is_passed_by(backup) && !backup.groups.iter().any(names_it)
    };
    // With the backup that may have what is missing.
    let lacks = match end {
        None => Some(("the store has nothing of it: it goes on empty", backups.last())),
        _ if is_behind => {
            Some(("the store lacks its last backup: it goes on from an earlier state", None))
        }
        _ if replay.engine().slots_epoch() != shard.slots_epoch => Some((
            "slots have moved since it was archived: keys that came with them are missing",
            backups.last(),
        )),
        _ if is_short && kept.is_none() => Some((
            "its archived log does not lead from a backup to its end: later writes are missing, and any that a recovery gave up are back",
            None,
        )),
        _ if kept.is_none() && is_misdated(&backups) && backup != known.backup(&backups) => Some((
            "the dates of its backups contradict their logs, which decide: if the cluster was restored from a snapshot, abandoned writes are back",
            backups.iter().max_by_key(|backup| backup.begun_ms),
        )),
        _ if kept.is_none() && chain.is_empty() && backup.is_some_and(is_strange) => Some((
            "the sentinels do not know its backup: if the cluster ran on other data directories when that was made, the present writes are missing",
            known.backup(&backups),
        )),
        _ => None,
    };
    let (lacks, remedy) = lacks.unzip();
    let remedy = remedy.flatten().filter(|_| !is_behind && !shard.slots.is_empty());
    let (index, term) = end.unwrap_or((1, 1));
    write(replay, what, target, LogIndex(index))?;
    let last_term = log.end().map_or(term, |(_, last)| last.max(term));
    let (index, term, last_term) = (LogIndex(index), Term(term), Term(last_term));
    let pinned = remedy.and_then(|backup| pin(&vault, cluster_id, backup));
    Ok(Restored { index, term, last_term, lacks, pinned, from_kept: kept.is_some() })
}

/// Keeps a backup that may have keys which the shard lacks: the next one, seconds later, could push it out.
fn pin(vault: &Vault, cluster_id: &str, backup: &Manifest) -> Option<String> {
    let name = pin_name(cluster_id, &backup.id);
    // A store that takes nothing must not keep the shard away.
    let pinned = vault.runtime.block_on(vault.store.put(&name, Vec::new()));
    pinned.inspect_err(|error| tracing::warn!(%error, "a backup is not pinned")).ok()?;
    Some(backup.id.clone())
}

/// The last backup of a shard that the sentinels know. That one is of the present history, whatever other ones have left in the store.
struct Known {
    shard: u32,
    /// Term and index of its last entry.
    end: Option<(u64, u64)>,
}

impl Known {
    fn of(shard: u32, origin: Option<v1::ReplicaOrigin>) -> Self {
        let origin = origin.filter(|it| it.backup_index > 0);
        Self { shard, end: origin.map(|it| (it.backup_term, it.backup_index)) }
    }

    fn end_of(&self, backup: &Manifest) -> Option<(u64, u64)> {
        backup.part(self.shard).map(|part| (part.term, part.index))
    }

    fn backup<'a>(&self, backups: &'a [Manifest]) -> Option<&'a Manifest> {
        let same = backups.iter().filter(|it| self.end.is_some() && self.end_of(it) == self.end);
        same.max_by_key(|it| it.begun_ms)
    }

    fn is_passed_by(&self, backup: &Manifest) -> bool {
        self.end.is_some() && self.end_of(backup) > self.end
    }

    /// The oldest first, without those that were abandoned: they are further than this one, though it, or the log in an earlier
    /// term, was stored after them.
    fn put_in_order(&self, backups: &mut Vec<Manifest>, log: &ShardLog) {
        let last = log.parts().pop();
        // A log that goes further may be abandoned too, and would be taken without a word if its backups were not seen.
        let is_last = last.is_none_or(|it| Some((it.piece.term, it.last)) <= self.end);
        let known_ms = self.backup(backups).filter(|_| is_last).map_or(0, |it| it.begun_ms);
        backups.retain(|backup| {
            let term = self.end_of(backup).map_or(0, |(term, _)| term);
            let is_before_log = last.is_some_and(|it| {
                it.piece.term < term && backup.begun_ms.max(backup.ended_ms) < it.piece.until_ms
            });
            !(self.is_passed_by(backup) && (backup.begun_ms < known_ms || is_before_log))
        });
        manifest::sort(backups);
    }
}

/// What is wrong with the manifest of the last backup that was finished.
fn damage_of_newest(all: &[(String, Result<Manifest, BackupError>)]) -> Option<String> {
    let (_, newest) = all.iter().rfind(|(_, it)| !matches!(it, Err(BackupError::Missing(_))))?;
    newest.as_ref().err().map(ToString::to_string)
}

fn last_damage(all: &[(String, Result<Manifest, BackupError>)]) -> Option<String> {
    let mut errors = all.iter().filter_map(|(_, it)| it.as_ref().err());
    errors.rfind(|error| !matches!(error, BackupError::Missing(_))).map(ToString::to_string)
}

/// Whether this index and term lie before the last backup that the sentinels know. Beneath a store that is not mounted
/// may lie what was archived when it last was not.
fn is_behind_backup(origin: Option<v1::ReplicaOrigin>, end: Option<(u64, u64)>) -> bool {
    let (index, term) = end.unwrap_or_default();
    origin.is_some_and(|it| (term, index) < (it.backup_term, it.backup_index))
}

/// Whether the pieces that a listing has left out are of no use, with a backup and a kept copy that reach so far.
fn is_listed_far_enough(log: &ShardLog, [backup, kept]: [Option<u64>; 2]) -> bool {
    let Some(first) = log.cut_from.and_then(|_| log.parts().first().map(|part| part.first)) else {
        return true;
    };
    // A gap behind a backup that the listing reaches is a real one.
    backup.is_some_and(|index| first <= index + 1) || kept >= log.end().map(|(index, _)| index)
}

/// Writes the state of a shard that has no slots, and so nothing that a store could bring back.
pub fn without_slots(what: &Successor<'_>, target: &dyn Target) -> anyhow::Result<Restored> {
    let (index, term) = (LogIndex(1), Term(1));
    write(Replay::new(Engine::new(what.empty.clone())), what, target, index)?;
    Ok(Restored { index, term, last_term: term, lacks: None, pinned: None, from_kept: false })
}

fn write(
    mut replay: Replay,
    what: &Successor<'_>,
    target: &dyn Target,
    index: LogIndex,
) -> anyhow::Result<()> {
    let rules = what.spec.settings.get(placement::SETTING).map_or("", String::as_str);
    replay.adopt_slots(what.info, rules)?;
    Ok(target.write(replay, index)?)
}

fn with_advice(error: anyhow::Error) -> anyhow::Error {
    let lacks_key = format!("{error:#}").contains(seal::WRONG_KEY);
    let advice = if lacks_key {
        "it cannot be restored without the right `backup.key`"
    } else if is_too_new(&error) {
        "it cannot be restored by this build: upgrade the node"
    } else if error.is::<NotRepacked>() {
        "it cannot be restored while this node does not read back what it writes"
    } else {
        UNREADABLE
    };
    error.context(advice)
}

/// Whether a later build has written what cannot be read.
pub fn is_too_new(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        matches!(cause.downcast_ref(), Some(LoadError::Level(_) | LoadError::SectionsVersion(_)))
            || matches!(cause.downcast_ref(), Some(ReplayError::Level { .. }))
    })
}

fn is_misdated(backups: &[Manifest]) -> bool {
    backups.last().is_some_and(|last| backups.iter().any(|other| other.begun_ms > last.begun_ms))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::Piece;
    use crate::seal::SealError;

    #[test]
    fn a_listing_that_was_cut_does_if_a_backup_reaches_it_or_a_kept_copy_its_end() {
        let (before, term, from_ms, until_ms, sets_aside) = (1, 1, 1, 1, false);
        let (first, last) = (101, 200);
        let piece = Piece { first, last, before, term, from_ms, until_ms, sets_aside };
        let whole = ShardLog { pieces: vec![piece], ..ShardLog::default() };
        let cut = ShardLog { cut_from: Some(1), ..whole.clone() };
        let reached = [[None; 2], [Some(99), Some(199)], [Some(100), None], [None, Some(200)]];
        assert_eq!(reached.map(|it| is_listed_far_enough(&cut, it)), [false, false, true, true]);
        assert!(is_listed_far_enough(&whole, [None; 2]));
    }

    #[test]
    fn a_store_that_lacks_the_last_backup_does_only_with_the_log_up_to_that() {
        let origin = v1::ReplicaOrigin { backup_term: 2, backup_index: 50, ..Default::default() };
        let logs = [None, Some((49, 2)), Some((90, 1)), Some((50, 2)), Some((30, 3))];
        let is_behind = logs.map(|log| is_behind_backup(Some(origin), log));
        assert_eq!(is_behind, [true, true, true, false, false]);
        assert!(!is_behind_backup(Some(v1::ReplicaOrigin::default()), None));
    }

    /// Of backups by date and term, the dates in their order. The sentinels know the one of this term; the log has a term and a date.
    fn in_order(backups: &[(u64, u64)], known: Option<u64>, log: Option<(u64, u64)>) -> Vec<u64> {
        let backup = |&(begun_ms, term)| {
            let part = manifest::ShardPart { shard: 1, term, index: 9, ..Default::default() };
            Manifest {
                id: format!("{begun_ms}"),
                begun_ms,
                shards: vec![part],
                ..Default::default()
            }
        };
        let piece = |(term, until_ms)| Piece {
            first: 10,
            last: 20,
            before: term,
            term,
            from_ms: 1,
            until_ms,
            sets_aside: false,
        };
        let log = ShardLog { pieces: log.map(piece).into_iter().collect(), ..ShardLog::default() };
        let mut backups = backups.iter().map(backup).collect();
        Known { shard: 1, end: known.map(|term| (term, 9)) }.put_in_order(&mut backups, &log);
        backups.iter().map(|backup| backup.begun_ms).collect()
    }

    #[test]
    fn a_backup_from_before_the_cluster_was_put_back_does_not_win_by_its_log() {
        let backups = [(1, 2), (2, 8), (3, 4), (4, 5)];
        assert_eq!(in_order(&backups, Some(4), None), [1, 3, 4], "the last may be unheard of");
        assert_eq!(
            in_order(&backups, Some(4), Some((1, 1))),
            [1, 3, 4],
            "a log that was left over"
        );
        assert_eq!(in_order(&backups, Some(4), Some((8, 2))), [3, 4, 1, 2], "an abandoned log");
        assert_eq!(in_order(&backups, None, None), [3, 4, 1, 2]);
    }

    #[test]
    fn a_backup_of_a_term_that_the_later_log_has_not_reached_is_abandoned() {
        let backups = [(1, 4), (5, 8)];
        assert_eq!(in_order(&backups, Some(4), Some((6, 7))), [1]);
        assert_eq!(in_order(&backups, Some(4), Some((6, 3))), [1, 5]);
        assert_eq!(in_order(&backups, Some(8), Some((6, 7))), [1, 5]);
    }

    #[test]
    fn a_damaged_manifest_is_not_taken_for_none_unless_a_later_one_is_whole() {
        let damaged = BackupError::Damaged { name: "m".to_owned(), reason: String::new() };
        let found =
            [Err(damaged), Err(BackupError::Missing(String::new())), Ok(Manifest::default())];
        let all = found.map(|found| (String::new(), found));
        let is_damaged = [0, 1, 2, 3].map(|count| damage_of_newest(&all[..count]).is_some());
        assert_eq!(is_damaged, [false, true, true, false]);
        assert!(last_damage(&all).is_some() && last_damage(&all[1..]).is_none());
    }

    #[test]
    fn a_wrong_key_is_no_reason_to_delete_anything() {
        let advice = |error| {
            // As the reader of an object gives it.
            let error = std::io::Error::other(BackupError::Seal { name: String::new(), error });
            with_advice(anyhow::Error::from(error).context("a piece")).to_string()
        };
        let wrong = SealError::WrongKey { wanted: String::new(), given: String::new() };
        assert!(!advice(wrong).contains("delete") && advice(SealError::Damaged).contains("delete"));
    }

    #[test]
    fn nor_is_a_build_that_is_too_old() {
        let errors: [anyhow::Error; 2] =
            [LoadError::Level(99).into(), ReplayError::Level { index: 1, level: 99 }.into()];
        for error in errors {
            assert!(with_advice(error.context("a piece")).to_string().contains("upgrade"));
        }
    }
}
