//! Which backups have had their time.
//!
//! Days, weeks and months are counted by the backups that there are, not by a clock: as long as no new ones come,
//! or if a clock goes wrong, nothing is removed; only the stay of those around a loss or a resharding ends by the clock. Those whose date is still to come stay, and do not count.

use crate::archive::{self, Piece};
use crate::error::BackupError;
use crate::manifest::{self, Manifest, ShardPart};
use crate::store::{Object, Store};
use crate::{KeyRing, configuration, transfer};
use std::collections::{BTreeMap, BTreeSet};

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// 1 January 1970 was a Thursday.
const DAYS_BEFORE_MONDAY: u64 = 3;
/// A backup without manifest that is older than a finished one of this age is not under way any more; nor is
/// a restore after this time.
const ABANDONED_AFTER_MS: u64 = DAY_MS;
/// A backup from before most keys of a shard went, or before a recovery, stays this long: nobody may have wanted that.
const BEFORE_LOSS_MS: u64 = 14 * DAY_MS;
/// A daily backup may begin so much later than the one of another day.
const LATE_MS: u64 = 5 * 60 * 1000;
/// The object that keeps a backup.
const PIN: &str = "pinned";
/// Before the time at which a restore began.
const READ: &str = "read-at-";

/// Of how many of the last days, weeks and months that have scheduled backups some are kept: all of a day, the
/// first of a week or month.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Keep {
    pub days: u64,
    pub weeks: u64,
    pub months: u64,
    /// The log is archived: what leads to any moment of the last `days` times 24 hours stays too.
    pub moments: bool,
}

/// What keeps a backup, whatever its age.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Holds {
    pub pinned: bool,
    /// Unix time in ms at which the last restore from it began.
    pub read_ms: Option<u64>,
}

impl Holds {
    /// From the names of the objects in its folder.
    pub fn of<'a>(names: impl IntoIterator<Item = &'a str>) -> Self {
        let mut holds = Self::default();
        for name in names {
            holds.pinned |= name == PIN;
            let read = name.strip_prefix(READ).and_then(|ms| ms.parse().ok());
            holds.read_ms = holds.read_ms.max(read);
        }
        holds
    }

    /// A restore that ends takes its mark away. One that stays means a cluster that is only partly filled, whose
    /// backups are no substitute for this one.
    pub(crate) fn hold(&self, now_ms: u64) -> bool {
        self.pinned || self.read_ms.is_some_and(|ms| now_ms < ms.saturating_add(BEFORE_LOSS_MS))
    }

    pub(crate) fn is_read(&self, now_ms: u64) -> bool {
        self.read_ms.is_some_and(|ms| now_ms < ms.saturating_add(ABANDONED_AFTER_MS))
    }
}

/// Where the mark is that keeps a backup.
pub fn pin_name(cluster_id: &str, id: &str) -> String {
    format!("{}/{PIN}", manifest::folder(cluster_id, id))
}

/// Where the mark is of a restore that began at `now_ms`.
pub fn read_name(cluster_id: &str, id: &str, now_ms: u64) -> String {
    format!("{}/{READ}{now_ms}", manifest::folder(cluster_id, id))
}

/// The scheduled backups that nothing keeps; never the newest of all.
pub fn expired<'a>(backups: &'a [Manifest], keep: &Keep, now_ms: u64) -> Vec<&'a Manifest> {
    let mut newest_first: Vec<&Manifest> = backups.iter().collect();
    newest_first.sort_by_key(|backup| std::cmp::Reverse(backup.begun_ms));
    let scheduled = || newest_first.iter().filter(|backup| backup.scheduled);
    let last = |count: u64, period: fn(&Manifest) -> u64| -> BTreeSet<u64> {
        let all: BTreeSet<u64> = scheduled().map(|backup| period(backup)).collect();
        all.into_iter().rev().take(usize::try_from(count).unwrap_or(usize::MAX)).collect()
    };
    let is_first_of = |backup: &Manifest, period: fn(&Manifest) -> u64| {
        let mut same = scheduled().filter(|other| period(other) == period(backup));
        same.next_back().is_some_and(|first| first.id == backup.id)
    };
    let (days, weeks, months) =
        (last(keep.days, day), last(keep.weeks, week), last(keep.months, month));
    let mut before_loss = before_loss(&newest_first);
    before_loss.extend(around_breaks(&newest_first, now_ms));
    let moments_ms = first_for_moments_ms(backups, keep);
    // A mistaken deletion may cause a rebalance, which hides it from `before_loss`, and that a backup, within a minute.
    let is_displaced = |backup: &Manifest, newest: &Manifest| {
        let same_slots =
            |part: &ShardPart| newest.part(part.shard).is_some_and(|it| it.slots == part.slots);
        keep.days > 0
            && backup.begun_ms + DAY_MS - LATE_MS > newest.begun_ms
            // The two may leave no room for a newer one.
            && now_ms < newest.begun_ms + DAY_MS
            && !backup.shards.iter().all(same_slots)
    };
    let is_kept = |backup: &Manifest| {
        days.contains(&day(backup))
            || is_displaced(backup, newest_first[0])
            || backup.begun_ms >= moments_ms
            || before_loss.contains(backup.id.as_str())
            || (weeks.contains(&week(backup)) && is_first_of(backup, week))
            || (months.contains(&month(backup)) && is_first_of(backup, month))
    };
    let others = newest_first.iter().skip(1).filter(|backup| backup.scheduled);
    others.copied().filter(|backup| !is_kept(backup)).collect()
}

/// For each shard that has lost most of its keys, and for the cluster, the recent backup in which it had the most, and the last
/// in which it had over twice as many as now.
fn before_loss<'a>(newest_first: &[&'a Manifest]) -> BTreeSet<&'a str> {
    let Some(newest) = newest_first.first() else { return BTreeSet::new() };
    let kept = |keys: &dyn Fn(&Manifest) -> Option<u64>| {
        let now = keys(newest).unwrap_or(0);
        let recent =
            newest_first.iter().filter(|it| it.begun_ms + BEFORE_LOSS_MS >= newest.begun_ms);
        let counts = recent.filter_map(|&it| Some((keys(it)?, it.id.as_str())));
        let fuller: Vec<_> = counts.filter(|(count, _)| now * 2 < *count).collect();
        [fuller.first(), fuller.iter().max()].map(|found| found.map(|(_, id)| *id))
    };
    let of_shards = newest.shards.iter().flat_map(|now| kept(&|it| Some(it.part(now.shard)?.keys)));
    of_shards.chain(kept(&|it| Some(it.keys()))).flatten().collect()
}

/// The last backup before each recent break in the cluster's history; and the first after it, by which that is known.
fn around_breaks<'a>(newest_first: &[&'a Manifest], now_ms: u64) -> Vec<&'a str> {
    // One may have waited for that very recovery. And the two may leave no room for a newer one.
    let is_recent = |it: &Manifest| it.begun_ms.max(it.ended_ms) + BEFORE_LOSS_MS >= now_ms;
    let pairs = newest_first.windows(2);
    let breaks = pairs.filter(|pair| is_recent(pair[0]) && pair[0].breaks_with(pair[1]));
    breaks.flatten().map(|backup| backup.id.as_str()).collect()
}

fn day(backup: &Manifest) -> u64 {
    backup.begun_ms / DAY_MS
}

fn week(backup: &Manifest) -> u64 {
    (day(backup) + DAYS_BEFORE_MONDAY) / 7
}

/// A backup's name begins with its date.
fn month(backup: &Manifest) -> u64 {
    backup.id.get(..6).and_then(|month| month.parse().ok()).unwrap_or_default()
}

/// By shard, the last entry of the archived log that no moment of the last days needs. Nothing before there are
/// backups of more days than are kept: the log leads to moments before the first one too.
pub fn needless_log(backups: &[Manifest], keep: &Keep) -> BTreeMap<u32, u64> {
    let Some(first) = log_kept_from_ms(backups, keep) else {
        return BTreeMap::new();
    };
    let mut needless = BTreeMap::new();
    let recent = backups.iter().filter(|backup| backup.begun_ms >= first);
    for part in recent.flat_map(|backup| &backup.shards) {
        let index = needless.entry(part.shard).or_insert(part.index);
        *index = part.index.min(*index);
    }
    needless
}

fn log_kept_from_ms(backups: &[Manifest], keep: &Keep) -> Option<u64> {
    let first = (first_kept_day(backups, keep)? * DAY_MS).min(first_for_moments_ms(backups, keep));
    Some(first).filter(|ms| *ms > 0)
}

/// When the last backup began that is as old as moments are to reach back, by the newest; 0: none is. Dates would not do: the
/// first backup of a day would take the log up to its own second, and so a mistake of a minute ago.
fn first_for_moments_ms(backups: &[Manifest], keep: &Keep) -> u64 {
    if !keep.moments {
        return u64::MAX;
    }
    let begun = || backups.iter().map(|backup| backup.begun_ms);
    let reach_ms = keep.days.max(1).saturating_mul(DAY_MS) - LATE_MS;
    let since_ms = begun().max().unwrap_or(0).saturating_sub(reach_ms);
    begun().filter(|ms| *ms <= since_ms).max().unwrap_or(0)
}

fn first_kept_day(backups: &[Manifest], keep: &Keep) -> Option<u64> {
    let days: BTreeSet<u64> = backups.iter().map(day).collect();
    let kept = usize::try_from(keep.days).unwrap_or(usize::MAX).max(1);
    days.iter().rev().nth(kept - 1).copied().filter(|_| days.len() > kept)
}

/// What was removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Removed {
    pub backups: Vec<String>,
    pub bytes: u64,
}

/// Removes a cluster's backups that have had their time, and what unfinished ones left behind. Nothing is removed until the
/// newest backup has been read back with these keys.
pub async fn prune(
    store: &Store,
    keys: &KeyRing,
    cluster_id: &str,
    keep: &Keep,
    now_ms: u64,
) -> Result<Removed, BackupError> {
    let (mut finished, mut unfinished, mut spared) = (Vec::new(), Vec::new(), Vec::new());
    let mut damaged = Vec::new();
    for (id, found) in store.all_manifests(cluster_id).await? {
        match found {
            Ok(manifest) if manifest.is_in_future(now_ms) => spared.push(manifest),
            Ok(manifest) => finished.push(manifest),
            // One wrong answer must not cost a backup.
            Err(BackupError::Missing(_)) => {
                if store.is_unfinished(cluster_id, &id).await? {
                    unfinished.push(id);
                }
            }
            // Not understood: a newer build's, or damaged. Somebody may still want to look at it.
            Err(_) => damaged.push(id),
        }
    }
    // Those of another founding were kept by its rules, and its log counts other entries.
    let newest = finished.iter().max_by_key(|backup| backup.begun_ms).cloned().unwrap_or_default();
    spared.extend(finished.extract_if(.., |backup| backup.is_foreign_to(&newest)));
    // The archiving may be switched off for a while, as after a loss. An error shows when the log is pruned.
    let since_ms = newest.begun_ms.saturating_sub(keep.days.saturating_mul(DAY_MS));
    let moments = keep.moments || has_log_after(store, cluster_id, since_ms).await.unwrap_or(true);
    let keep = &Keep { moments, ..*keep };
    let old =
        finished.iter().filter(|backup| backup.begun_ms + ABANDONED_AFTER_MS < newest.begun_ms);
    let old = old.map(|backup| backup.id.as_str()).max().unwrap_or_default();
    let abandoned = unfinished.iter().map(String::as_str).filter(|id| *id < old);
    let mut expired = expired(&finished, keep, now_ms);
    // If the key file was replaced and not rotated, the key that the operator has exported opens none of the later ones.
    let lacks_key = |backup: &&Manifest| backup.objects().any(|object| !keys.has(object.key_id));
    let last_of_other_key = finished.iter().filter(lacks_key).max_by_key(|backup| backup.begun_ms);
    expired.retain(|backup| Some(*backup) != last_of_other_key);
    let (needless, from_ms) = (needless_log(&finished, keep), log_kept_from_ms(&finished, keep));
    if !expired.is_empty() || from_ms.is_some() {
        prove(store, keys, &newest).await?;
    }
    let expired = expired.into_iter().map(|backup| backup.id.as_str());
    let (mut removed, mut failure) = (Removed::default(), None);
    for id in expired.chain(abandoned) {
        if !store.holds(cluster_id, id).await?.hold(now_ms) {
            match store.delete_backup(cluster_id, id).await {
                Ok(bytes) => {
                    removed.bytes += bytes;
                    removed.backups.push(id.to_owned());
                }
                // One that cannot be removed must not keep all others.
                Err(error) => failure = failure.or(Some(error)),
            }
        }
    }
    let outcome = |removed| failure.map_or(Ok(removed), Err);
    for id in finished.iter().chain(&spared).map(|backup| &backup.id).chain(&damaged) {
        // A restore reads the log after its backup too.
        if store.holds(cluster_id, id).await?.is_read(now_ms) {
            return outcome(removed);
        }
    }
    configuration::prune(store, cluster_id, from_ms.unwrap_or_default()).await?;
    for shard in store.log_shards(cluster_id).await? {
        // A shard that is in no recent backup is new, or was removed.
        let is_needless = |piece: &Piece| match needless.get(&shard) {
            Some(index) => piece.last <= *index,
            None => from_ms.is_some_and(|first| piece.from_ms.max(piece.until_ms) < first),
        };
        removed.bytes += prune_log(store, cluster_id, shard, is_needless).await?;
    }
    outcome(removed)
}

/// Reads back every object of a backup that is to take the place of what came before it.
async fn prove(store: &Store, keys: &KeyRing, backup: &Manifest) -> Result<(), BackupError> {
    let data = backup.objects().map(|object| backup.name_of(object.file));
    let configuration = backup.has_configuration.then(|| configuration::name_in(backup));
    let unproven = |error| BackupError::Unproven { id: backup.id.clone(), error: Box::new(error) };
    for name in data.chain(configuration).collect::<Vec<_>>() {
        transfer::read_through(store, keys, &name).await.map_err(unproven)?;
    }
    Ok(())
}

async fn has_log_after(store: &Store, cluster_id: &str, ms: u64) -> Result<bool, BackupError> {
    for shard in store.log_shards(cluster_id).await? {
        let look = move |found: &mut bool, object: Object| {
            *found |= Piece::parse(&object.name).is_some_and(|piece| piece.until_ms > ms);
        };
        if store.fold_objects(&archive::folder(cluster_id, shard), look).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Removes what backups have left that failed since the last finished one, now that `present` is under way: there is only one
/// at a time. [`prune`] waits for a success, for which they may leave no room.
pub async fn remove_failed(
    store: &Store,
    cluster_id: &str,
    present: &str,
    now_ms: u64,
) -> Result<(), BackupError> {
    let mut earlier = store.backups(cluster_id).await?;
    earlier.retain(|id| id.as_str() < present);
    earlier.sort_unstable();
    for id in earlier.iter().rev() {
        // One wrong answer must not cost a backup.
        let is_missing =
            matches!(store.manifest(cluster_id, id).await, Err(BackupError::Missing(_)));
        if !is_missing || !store.is_unfinished(cluster_id, id).await? {
            break;
        }
        if !store.holds(cluster_id, id).await?.hold(now_ms) {
            store.delete_backup(cluster_id, id).await?;
        }
    }
    Ok(())
}

/// Removes the archived log that leads up to a backup, whatever its age. Returns how many bytes that freed.
pub async fn prune_log_before(
    store: &Store,
    keys: &KeyRing,
    backup: &Manifest,
) -> Result<u64, BackupError> {
    prove(store, keys, backup).await?;
    let mut freed = 0;
    for shard in store.log_shards(&backup.cluster_id).await? {
        let is_needless = |piece: &Piece| match backup.part(shard) {
            Some(part) => piece.last <= part.index,
            None => piece.from_ms.max(piece.until_ms) < backup.begun_ms,
        };
        freed += prune_log(store, &backup.cluster_id, shard, is_needless).await?;
    }
    Ok(freed)
}

/// Removes pieces of the archived log of a shard. Returns how many bytes that freed.
async fn prune_log(
    store: &Store,
    cluster_id: &str,
    shard: u32,
    is_needless: impl Fn(&Piece) -> bool,
) -> Result<u64, BackupError> {
    let folder = archive::folder(cluster_id, shard);
    let mut freed = 0;
    let take = |found: &mut Vec<_>, object: Object| {
        found.extend(Piece::parse(&object.name).map(|piece| (piece, object.bytes)));
    };
    let mut pieces = store.fold_objects(&folder, take).await?;
    pieces.retain(|(piece, _)| is_needless(piece));
    // If this is broken off, what is left has no gap.
    pieces.sort_unstable();
    for (piece, bytes) in pieces {
        store.delete(&format!("{folder}/{}", piece.name())).await?;
        freed += bytes;
    }
    Ok(freed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::FORMAT;

    /// Friday, 1 January 2027, 01:00 UTC.
    const FRIDAY_MS: u64 = 1_798_765_200_000;

    fn backup(day: u64, id: &str) -> Manifest {
        Manifest {
            format: FORMAT,
            id: format!("{id}-{}", day + 1),
            cluster_id: "0a".to_owned(),
            holdfast: String::new(),
            begun_ms: FRIDAY_MS + day * DAY_MS,
            ended_ms: 0,
            scheduled: true,
            groups: Vec::new(),
            follows_loss: false,
            has_configuration: false,
            databases: 16,
            shards: Vec::new(),
        }
    }

    /// One each day of January and February 2027.
    fn two_months() -> Vec<Manifest> {
        let january = (0..31).map(|day| backup(day, &format!("202701{:02}T010000Z", day + 1)));
        let february =
            (0..28).map(|day| backup(31 + day, &format!("202702{:02}T010000Z", day + 1)));
        january.chain(february).collect()
    }

    fn kept(backups: &[Manifest], keep: Keep) -> Vec<String> {
        let now_ms = backups.iter().map(|backup| backup.begun_ms).max().unwrap();
        let gone = expired(backups, &keep, now_ms);
        let kept = backups.iter().filter(|backup| !gone.contains(backup));
        kept.map(|backup| backup.id[4..8].to_owned()).collect()
    }

    #[test]
    fn days_weeks_and_months_are_kept() {
        let mut backups = two_months();
        let keep = Keep { days: 3, weeks: 2, months: 2, moments: false };
        // 28 February is a Sunday: its week began on the 22nd, the one before on the 15th.
        let expected = ["0101", "0201", "0215", "0222", "0226", "0227", "0228"];
        assert_eq!(kept(&backups, keep), expected);
        // What is kept once is kept the next day too, when the others are gone.
        let gone: Vec<String> =
            expired(&backups, &keep, 0).iter().map(|backup| backup.id.clone()).collect();
        backups.retain(|backup| !gone.contains(&backup.id));
        assert_eq!(kept(&backups, keep), expected);
        assert_eq!(
            kept(&two_months(), Keep { days: 1, weeks: 0, months: 0, moments: false }),
            ["0228"]
        );
    }

    #[test]
    fn the_last_one_and_what_somebody_asked_for_stay() {
        let nothing = Keep { days: 0, weeks: 0, months: 0, moments: false };
        let mut backups = two_months();
        assert_eq!(kept(&backups, nothing), ["0228"]);
        backups[7].scheduled = false;
        assert_eq!(kept(&backups, nothing), ["0108", "0228"]);
    }

    #[test]
    fn the_backup_after_a_rebalance_does_not_displace_the_daily_one() {
        let (mut backups, keep) = (two_months(), Keep { days: 1, ..Keep::default() });
        // Ten minutes after midnight.
        backups[1].begun_ms -= 50 * 60 * 1000;
        assert_eq!(kept(&backups[..2], keep), ["0102"], "a store may have room for two only");
        for (backup, last) in backups.iter_mut().zip([9, 7, 7]) {
            backup.shards.push(ShardPart {
                shard: 1,
                slots: vec![(0, last)],
                ..ShardPart::default()
            });
        }
        assert_eq!(kept(&backups[..2], keep), ["0101", "0102"]);
        assert_eq!(kept(&backups[..3], keep), ["0103"]);
        assert_eq!(expired(&backups[..2], &keep, backups[1].begun_ms + DAY_MS), [&backups[0]]);
    }

    #[test]
    fn the_last_one_before_a_loss_stays_for_two_weeks() {
        let mut backups = two_months();
        for (day, backup) in backups.iter_mut().enumerate() {
            let keys = if day < 10 {
                500
            } else if day < 20 {
                5
            } else {
                2
            };
            backup.shards.push(ShardPart { shard: 1, keys, ..ShardPart::default() });
        }
        let nothing = Keep { days: 0, weeks: 0, months: 0, moments: false };
        assert_eq!(kept(&backups[..24], nothing), ["0110", "0120", "0124"]);
        assert_eq!(kept(&backups[..25], nothing), ["0120", "0125"]);
        backups[10].shards[0].shard = 2;
        assert_eq!(kept(&backups[..11], nothing), ["0110", "0111"], "the shard was removed");
    }

    #[test]
    fn the_last_one_before_a_recovery_or_an_earlier_state_stays_for_two_weeks() {
        let (mut recovered, mut put_back) = (two_months(), two_months());
        for (day, backup) in recovered.iter_mut().enumerate() {
            // A loss of power, a move, a restore, and a move again.
            let (recoveries, raft_id) = match day {
                ..3 => (0, 1),
                3..6 => (1, 1),
                6..10 => (1, 2),
                10..12 => (2, 3),
                _ => (2, 4),
            };
            backup.groups =
                vec![crate::manifest::Group { shard: 1, recoveries, raft_ids: vec![raft_id] }];
        }
        for (day, backup) in put_back.iter_mut().enumerate().take(30).skip(10) {
            backup.id = format!("202701{}T010000Z-{}", day + 1, day - 3);
        }
        let keep = Keep { days: 1, ..Keep::default() };
        let mut removed = recovered.clone();
        removed[10..].iter_mut().for_each(|backup| backup.groups[0].shard = 2);
        assert_eq!(
            kept(&removed[..12], keep).len(),
            1,
            "who scales daily has no room for two more each time"
        );
        removed[10].follows_loss = true;
        assert_eq!(kept(&removed[..12], keep), ["0110", "0111", "0112"], "restored, then removed");
        for all in [recovered, put_back] {
            assert_eq!(expired(&all[9..11], &keep, FRIDAY_MS + 25 * DAY_MS), [&all[9]]);
            // Pruned after each, as it happens.
            let mut left = Vec::new();
            for (day, backup) in all.into_iter().enumerate().take(30) {
                left.push(backup);
                let stay = kept(&left, keep);
                left.retain(|backup| stay.contains(&backup.id[4..8].to_owned()));
                match day {
                    10 => assert_eq!(stay, ["0110", "0111"]),
                    24 => assert_eq!(stay, ["0110", "0111", "0125"]),
                    9 | 25.. => assert_eq!(stay.len(), 1),
                    _ => {}
                }
            }
        }
    }

    #[test]
    fn the_log_is_kept_for_as_many_days_as_backups() {
        let part = |index| ShardPart {
            shard: 1,
            slots: Vec::new(),
            object: String::new(),
            index,
            term: 1,
            time_ms: 0,
            keys: 0,
            bytes: 0,
            stored_bytes: 0,
            sha256: String::new(),
            key_id: String::new(),
            founding: String::new(),
            tail: None,
        };
        let mut backups = two_months();
        for (number, backup) in (1..).zip(&mut backups) {
            backup.shards.push(part(number * 100));
        }
        let needless = |backups: &[Manifest], days| {
            needless_log(backups, &Keep { days, weeks: 0, months: 0, moments: false })
                .get(&1)
                .copied()
        };
        assert_eq!(needless(&backups, 3), Some(5700));
        assert_eq!(needless(&backups[..3], 3), None, "moments before the first backup count too");
        assert_eq!(needless(&backups[..4], 3), Some(200));
        assert_eq!(needless(&backups, 0), Some(5900));
    }

    #[test]
    fn moments_reach_back_whole_days_whenever_the_last_backup_was_made() {
        let mut backups = two_months();
        for (number, backup) in (1..).zip(&mut backups) {
            backup.shards.push(ShardPart { shard: 1, index: number * 100, ..ShardPart::default() });
        }
        let keep = Keep { days: 1, moments: true, ..Keep::default() };
        let left = |backups: &[Manifest]| {
            (kept(backups, keep), needless_log(backups, &keep).get(&1).copied())
        };
        let from = |days: &[&str], index| (days.iter().map(|&day| day.into()).collect(), index);
        assert_eq!(left(&backups), from(&["0227", "0228"], Some(5800)));
        backups[57].begun_ms += 10_000;
        assert_eq!(left(&backups), from(&["0227", "0228"], Some(5800)), "one was a little late");
        // At 23:00 of one day, and at 01:00 of the next.
        backups[57].begun_ms += 22 * DAY_MS / 24;
        assert_eq!(left(&backups), from(&["0226", "0227", "0228"], Some(5700)));
        assert_eq!(left(&backups[57..]), from(&["0227", "0228"], None));
    }

    #[test]
    fn a_mark_holds_a_backup_and_that_of_an_unfinished_restore_for_two_weeks() {
        let holds = |names: &[&str]| Holds::of(names.iter().copied()).hold(15 * DAY_MS);
        assert!(!holds(&["manifest.json", "read-at-77"]));
        assert!(holds(&["manifest.json", "pinned"]));
        assert!(holds(&["read-at-77", &format!("read-at-{}", DAY_MS + 1)]));
    }
}
