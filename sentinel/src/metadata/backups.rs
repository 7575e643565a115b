//! What the metadata know of backups: the one under way, whatever becomes of the sentinel that leads, and
//! the last ones. What is in the store is the store's to tell.

pub use super::stored::backup_change::Step as BackupStep;
pub use super::stored::{BackupChange, Backups, BeginBackup, EndBackup, StorePart, VerifiedBackup};
use holdfast_proto::parameters::Schedule;
use holdfast_proto::v1;
use jiff::Timestamp;

use super::Rejection;

/// Backups remembered here.
const BACKUPS_MAX: usize = 32;
/// After a scheduled backup failed once; after the second time twice as long, and so on.
const RETRY_AFTER_MS: u64 = 30 * 60 * 1000;
const HOUR_MS: u64 = 60 * 60 * 1000;
/// A daily backup that is this old has had no successor.
const OVERDUE_AFTER_MS: u64 = 26 * HOUR_MS;
/// How often a backup is read through; after one that was damaged, the next one is.
const VERIFY_EVERY_MS: u64 = 7 * 24 * HOUR_MS;

/// What the history says of a change: kind and text.
type Note = Option<(&'static str, String)>;

impl Backups {
    /// The last ones, oldest first.
    pub fn all(&self) -> &[v1::Backup] {
        &self.backups
    }

    pub fn under_way(&self) -> Option<&v1::Backup> {
        self.backups.last().filter(|backup| backup.ended_ms == 0)
    }

    /// The end of the oldest remembered backup that retention has surely left; 0: there is none.
    pub fn kept_from_ms(&self, keep_days: u64) -> u64 {
        let good =
            || self.backups.iter().filter(|backup| backup.ended_ms != 0 && backup.error.is_empty());
        // The store is pruned when a backup ends.
        let Some(last) = good().next_back() else { return 0 };
        let since_ms = last.ended_ms.saturating_sub(keep_days * 24 * HOUR_MS);
        good().find(|backup| backup.begun_ms >= since_ms).unwrap_or(last).ended_ms
    }

    pub fn by_nonce(&self, nonce: u64) -> Option<&v1::Backup> {
        self.backups.iter().find(|backup| backup.nonce == nonce)
    }

    /// What was due before is not made up for: the cluster is new, or has another schedule.
    pub(super) fn schedule_from(&mut self, time_ms: u64) {
        self.scheduled_until_ms = time_ms;
    }

    /// The scheduled backup that is to begin now. A leader after another names the same one.
    pub fn due(&self, now_ms: u64, schedule: &Schedule) -> Option<BeginBackup> {
        self.wanted(schedule.last_due_ms(now_ms)?, now_ms)
    }

    /// The backup that is to follow the last of these moments; 0 is none. One that is still to come is from when the
    /// clocks were ahead, and must not hide others. `is_kept`: one is to follow a resharding, whatever its date.
    pub fn wanted_after(
        &self,
        gaps_ms: impl Iterator<Item = u64>,
        is_kept: bool,
        now_ms: u64,
    ) -> Option<BeginBackup> {
        let dated_ms = gaps_ms
            .filter(|ms| *ms > 0 && !is_to_come(*ms, now_ms))
            .max()
            .filter(|ms| !self.is_done(*ms, now_ms));
        let is_owed = is_kept && self.owed_from > 0;
        // Due at the first moment that is not done.
        self.wanted(dated_ms.or_else(|| is_owed.then_some(self.scheduled_until_ms + 1))?, now_ms)
    }

    /// One for what happened at `due_ms`, even if that is dated before the last scheduled one, or is still to come.
    pub fn wanted_whatever_is_done(&self, due_ms: u64, now_ms: u64) -> Option<BeginBackup> {
        let is_misdated = is_to_come(due_ms, now_ms) || self.is_done(due_ms, now_ms);
        self.wanted(if is_misdated { self.scheduled_until_ms + 1 } else { due_ms }, now_ms)
    }

    /// One that another job needs now, and that is pruned like a scheduled one.
    pub fn for_job(&self, nonce: u64, now_ms: u64) -> BeginBackup {
        BeginBackup { nonce, due_ms: now_ms.max(self.scheduled_until_ms + 1) }
    }

    pub fn next_number(&self) -> u64 {
        self.last_number + 1
    }

    /// Whether one with this number or a later one has succeeded.
    pub fn has_good_from(&self, number: u64) -> bool {
        self.backups.iter().any(|it| it.number >= number && it.ended_ms != 0 && it.error.is_empty())
    }

    /// Term and index of the last entry that a shard has in the last good one.
    pub(super) fn last_entry(&self, shard: u32) -> Option<(u64, u64)> {
        let good = self.backups.iter().rfind(|it| it.ended_ms != 0 && it.error.is_empty())?;
        good.parts.iter().find(|part| part.shard == shard).map(|part| (part.term, part.index))
    }

    /// Begins one and lets it succeed.
    #[cfg(test)]
    pub(crate) fn make_for_test(&mut self, begin: BeginBackup, time_ms: u64) {
        let end = EndBackup { number: self.next_number(), error: String::new() };
        for step in [BackupStep::Begin(begin), BackupStep::End(end)] {
            let change = BackupChange { step: Some(step) };
            self.apply(time_ms, &[v1::ShardInfo::default()], &change).unwrap();
        }
    }

    /// Whether one may follow a gap in the archive now. Where writes outrun the line to the store gaps never end, and backups
    /// one after the other would take that line, and fill the store: after a few in a day each waits twice as long as the last.
    /// `followed_ms`: when those were due.
    pub fn may_follow_gap(&self, followed_ms: &[u64], now_ms: u64) -> bool {
        const AT_ONCE: usize = 6;
        const PAUSE_MS: u64 = 2 * 60 * 1000;
        let is_recent = |it: &&v1::Backup| {
            (1..=now_ms).contains(&it.ended_ms) && now_ms < it.ended_ms + 24 * HOUR_MS
        };
        let counts = |it: &&v1::Backup| it.error.is_empty() && (followed_ms.contains(&it.due_ms));
        let made = || self.backups.iter().filter(is_recent).filter(counts);
        let Some((last, more)) = made().next_back().zip(made().count().checked_sub(AT_ONCE)) else {
            return true;
        };
        now_ms >= last.ended_ms + (PAUSE_MS << more).min(4 * HOUR_MS)
    }

    /// A resharding has ended, or the sentinels have forgotten their backups.
    pub(super) fn owe(&mut self) {
        self.owed_from = self.next_number();
    }

    /// The backup that was due at `due_ms`, unless there is a later one or another attempt has just failed.
    pub fn wanted(&self, due_ms: u64, now_ms: u64) -> Option<BeginBackup> {
        if self.under_way().is_some() || self.is_done(due_ms, now_ms) {
            return None;
        }
        let attempts = || self.backups.iter().filter(|backup| backup.due_ms == due_ms);
        let count = attempts().count() as u64;
        let rested = |last: &v1::Backup| now_ms >= last.ended_ms + count * RETRY_AFTER_MS;
        // Earlier attempts may be forgotten. With a known nonce nothing would begin.
        let nonce = (due_ms + count..).find(|nonce| self.by_nonce(*nonce).is_none())?;
        attempts().next_back().is_none_or(rested).then_some(BeginBackup { nonce, due_ms })
    }

    /// Since when a backup is wanted in place of one that a drill has found damaged; 0: none is.
    pub fn replacement_due_ms(&self, now_ms: u64) -> u64 {
        // What damages every backup must not fill the store.
        let due_ms = self.verified_ms.max(self.last_good_ms + 4 * HOUR_MS);
        let is_wanted = self.is_damaged() && self.last_good_ms < self.verified_ms;
        if is_wanted && due_ms <= now_ms { due_ms } else { 0 }
    }

    /// A clock that was far ahead for a while does not end the schedule.
    fn is_done(&self, due_ms: u64, now_ms: u64) -> bool {
        (due_ms..now_ms.saturating_add(24 * HOUR_MS)).contains(&self.scheduled_until_ms)
    }

    /// The backup that is to be read through now.
    pub fn unverified(&self, now_ms: u64) -> Option<&v1::Backup> {
        let good = |backup: &&v1::Backup| backup.ended_ms != 0 && backup.error.is_empty();
        let last = self.backups.iter().rfind(good)?;
        let is_due = match self.damage.is_empty() {
            true => now_ms >= self.verified_ms.saturating_add(VERIFY_EVERY_MS),
            false => last.ended_ms > self.verified_ms,
        };
        let is_due = is_due || is_to_come(self.verified_ms, now_ms);
        (is_due && self.under_way().is_none()).then_some(last)
    }

    /// What the last drill found.
    pub fn is_damaged(&self) -> bool {
        !self.damage.is_empty()
    }

    pub fn verified_ms(&self) -> u64 {
        self.verified_ms
    }

    /// When the last good one began; 0: there is none.
    pub fn last_good_ms(&self) -> u64 {
        self.last_good_ms
    }

    /// For people.
    pub fn status(&self, now_ms: u64, schedule: &Schedule) -> v1::BackupStatus {
        let next_ms = schedule.next_due_ms(now_ms).unwrap_or_default();
        let since_ms = self.last_good_ms.max(self.scheduled_until_ms);
        let ended = self.backups.iter().rfind(|backup| backup.ended_ms != 0);
        v1::BackupStatus {
            last_ms: self.last_good_ms,
            next_ms,
            overdue: next_ms > 0 && now_ms > since_ms.saturating_add(OVERDUE_AFTER_MS),
            trouble: ended.map(|backup| backup.error.clone()).unwrap_or_default(),
            verified_ms: self.verified_ms,
            damage: self.damage.clone(),
            ..v1::BackupStatus::default()
        }
    }

    /// Applies a change made at `time_ms` to a cluster with these shards.
    pub(super) fn apply(
        &mut self,
        time_ms: u64,
        shards: &[v1::ShardInfo],
        change: &BackupChange,
    ) -> Result<Note, Rejection> {
        match &change.step {
            None => Ok(None),
            Some(BackupStep::Begin(begin)) => self.begin(time_ms, shards.len(), begin),
            Some(BackupStep::Store(stored)) => {
                let backup = self.number(stored.number)?;
                let Some(part) = &stored.part else { return Ok(None) };
                if backup.parts.iter().all(|known| known.shard != part.shard) {
                    let slots = shards.iter().find(|shard| shard.id == part.shard);
                    let slots = slots.map(|shard| shard.slots.clone()).unwrap_or_default();
                    let part = v1::BackupPart { slots, stored_ms: time_ms, ..part.clone() };
                    backup.parts.push(part);
                    // Empty shards may have been added since it began.
                    backup.shards = backup.shards.max(backup.parts.len() as u32);
                }
                Ok(None)
            }
            Some(BackupStep::Verify(VerifiedBackup { id, damage })) => {
                self.verified_ms = time_ms;
                self.damage.clone_from(damage);
                Ok(Some(match damage.as_str() {
                    "" => ("backup-verified", format!("backup {id} was verified: it is intact")),
                    _ => ("backup-damaged", format!("backup {id} cannot be restored: {damage}")),
                }))
            }
            Some(BackupStep::End(end)) => {
                let backup = self.number(end.number)?;
                backup.ended_ms = time_ms;
                backup.error.clone_from(&end.error);
                let (note, begun_ms, due_ms) = (end_note(backup), backup.begun_ms, backup.due_ms);
                if end.error.is_empty() {
                    self.last_good_ms = begun_ms;
                    if end.number >= self.owed_from {
                        self.owed_from = 0;
                    }
                    if due_ms != 0 {
                        self.scheduled_until_ms = due_ms;
                    }
                }
                Ok(Some(note))
            }
        }
    }

    fn begin(
        &mut self,
        time_ms: u64,
        shards: usize,
        begin: &BeginBackup,
    ) -> Result<Note, Rejection> {
        let BeginBackup { nonce, due_ms } = *begin;
        if self.by_nonce(nonce).is_some() || (due_ms != 0 && self.is_done(due_ms, time_ms)) {
            return Ok(None);
        }
        if let Some(backup) = self.under_way() {
            return Err(Rejection::Invalid(format!("backup {} is under way", backup.id)));
        }
        if shards == 0 {
            return Err(Rejection::Invalid("the cluster has no shards yet".to_owned()));
        }
        self.last_number += 1;
        if self.backups.len() >= BACKUPS_MAX {
            self.backups.remove(0);
        }
        let id = format!("{}-{}", compact_time(time_ms), self.last_number);
        self.backups.push(v1::Backup {
            id: id.clone(),
            number: self.last_number,
            nonce,
            begun_ms: time_ms,
            shards: shards as u32,
            due_ms,
            ..v1::Backup::default()
        });
        let why = if due_ms == 0 { "" } else { ", as scheduled" };
        Ok(Some(("backup-begun", format!("backup {id} begun{why}"))))
    }

    fn number(&mut self, number: u64) -> Result<&mut v1::Backup, Rejection> {
        let under_way = self.backups.last_mut().filter(|backup| backup.ended_ms == 0);
        let backup = under_way.filter(|backup| backup.number == number);
        backup.ok_or_else(|| Rejection::Invalid(format!("backup {number} is not under way")))
    }
}

/// Whether a moment of the past is dated by clocks that were ahead.
fn is_to_come(time_ms: u64, now_ms: u64) -> bool {
    time_ms > now_ms.saturating_add(60_000)
}

fn end_note(backup: &v1::Backup) -> (&'static str, String) {
    let id = &backup.id;
    if !backup.error.is_empty() {
        return ("backup-failed", format!("backup {id} failed: {}", backup.error));
    }
    let stored: u64 = backup.parts.iter().map(|part| part.stored_bytes).sum();
    let keys: u64 = backup.parts.iter().map(|part| part.keys).sum();
    ("backup-stored", format!("backup {id} stored: {keys} keys in {stored} bytes"))
}

/// `YYYYMMDDThhmmssZ`: sorts by time and is a name in every store.
fn compact_time(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.map_or_else(|| unix_ms.to_string(), |time| time.strftime("%Y%m%dT%H%M%SZ").to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-17 01:00:00 UTC.
    const TIME_MS: u64 = 1_797_469_200_000;

    fn shards() -> Vec<v1::ShardInfo> {
        let slots = |first, last| vec![v1::SlotRange { first, last }];
        let shard = |id, slots| v1::ShardInfo { id, slots, ..v1::ShardInfo::default() };
        vec![shard(1, slots(0, 99)), shard(2, slots(100, 16_383))]
    }

    fn apply(backups: &mut Backups, step: BackupStep) -> Result<Note, Rejection> {
        backups.apply(TIME_MS, &shards(), &BackupChange { step: Some(step) })
    }

    fn begin(nonce: u64) -> BackupStep {
        BackupStep::Begin(BeginBackup { nonce, due_ms: 0 })
    }

    fn store(number: u64, shard: u32, object: &str) -> BackupStep {
        let part = v1::BackupPart { shard, object: object.to_owned(), ..Default::default() };
        BackupStep::Store(StorePart { number, part: Some(part) })
    }

    #[test]
    fn a_request_that_comes_twice_begins_one_backup() {
        let mut backups = Backups::default();
        assert!(apply(&mut backups, begin(7)).unwrap().is_some());
        assert!(apply(&mut backups, begin(7)).unwrap().is_none());
        assert_eq!(backups.all().len(), 1);
        assert_eq!(backups.under_way().unwrap().id, "20261217T010000Z-1");
        let refused = apply(&mut backups, begin(8)).unwrap_err().to_string();
        assert!(refused.contains("20261217T010000Z-1 is under way"), "{refused}");
    }

    #[test]
    fn the_first_copy_of_a_shard_counts_and_an_end_is_final() {
        let mut backups = Backups::default();
        apply(&mut backups, begin(7)).unwrap();
        apply(&mut backups, store(1, 2, "a")).unwrap();
        apply(&mut backups, store(1, 2, "b")).unwrap();
        let parts = &backups.under_way().unwrap().parts;
        assert_eq!((parts.len(), parts[0].object.as_str()), (1, "a"));
        assert_eq!(parts[0].slots, shards()[1].slots);
        let end = |error: &str| BackupStep::End(EndBackup { number: 1, error: error.to_owned() });
        let note = apply(&mut backups, end("the disk is full")).unwrap().unwrap();
        assert!(note.1.contains("the disk is full"));
        assert!(apply(&mut backups, end("")).is_err());
        assert!(apply(&mut backups, store(1, 1, "c")).is_err(), "a late upload");
        assert!(apply(&mut backups, begin(8)).is_ok());
    }

    const DAY_MS: u64 = 24 * HOUR_MS;

    #[test]
    fn gaps_that_never_end_are_followed_by_a_few_backups_a_day() {
        let (mut backups, mut begun) = (Backups::default(), Vec::new());
        for now_ms in (TIME_MS..TIME_MS + 3 * DAY_MS).step_by(120_000) {
            let wanted = backups.wanted_after([now_ms].into_iter(), true, now_ms);
            if let Some(begin) = wanted.filter(|_| backups.may_follow_gap(&begun, now_ms)) {
                let change = BackupChange { step: Some(BackupStep::Begin(begin)) };
                backups.apply(now_ms, &shards(), &change).unwrap();
                end(&mut backups, now_ms, "");
                begun.push(now_ms);
            }
        }
        assert!(begun[5] < TIME_MS + HOUR_MS / 4 && (20..50).contains(&begun.len()), "{begun:?}");
    }

    #[test]
    fn the_first_gap_of_a_day_is_followed_by_a_backup_however_many_reshardings_were() {
        let mut backups = Backups::default();
        for now_ms in (TIME_MS..).step_by(120_000).take(14) {
            let begin = backups.wanted_after([now_ms].into_iter(), true, now_ms).unwrap();
            backups.make_for_test(begin, now_ms);
        }
        assert!(backups.may_follow_gap(&[], TIME_MS + HOUR_MS));
    }

    /// Ends the backup under way a minute after `now_ms`.
    fn end(backups: &mut Backups, now_ms: u64, error: &str) {
        let number = backups.under_way().unwrap().number;
        let step = BackupStep::End(EndBackup { number, error: error.to_owned() });
        let change = BackupChange { step: Some(step) };
        backups.apply(now_ms + 60_000, &shards(), &change).unwrap();
    }

    #[test]
    fn a_scheduled_backup_is_made_once_and_made_up_if_it_was_missed() {
        let daily = Schedule::parse("01:00").unwrap();
        let mut backups = Backups::default();
        backups.schedule_from(TIME_MS - 1000);
        let begin_due = |backups: &mut Backups, now_ms| {
            let change =
                BackupChange { step: Some(BackupStep::Begin(backups.due(now_ms, &daily)?)) };
            // Another leader may say the same.
            backups.apply(now_ms, &shards(), &change).unwrap().unwrap();
            assert_eq!(backups.apply(now_ms, &shards(), &change).unwrap(), None);
            backups.under_way().map(|backup| backup.due_ms)
        };
        assert_eq!(begin_due(&mut backups, TIME_MS - 1), None, "the cluster is new");
        assert_eq!(begin_due(&mut backups, TIME_MS), Some(TIME_MS));
        end(&mut backups, TIME_MS, "");
        assert_eq!(begin_due(&mut backups, TIME_MS + DAY_MS - 1), None);
        // A leader that did not know yet that it was done.
        let late = BeginBackup { nonce: TIME_MS + 9, due_ms: TIME_MS };
        assert_eq!(apply(&mut backups, BackupStep::Begin(late)).unwrap(), None);
        // Nobody was there for two days and a half: one is made up.
        let now_ms = TIME_MS + 5 * DAY_MS / 2;
        assert!(backups.status(now_ms, &daily).overdue);
        assert_eq!(begin_due(&mut backups, now_ms), Some(TIME_MS + 2 * DAY_MS));
        end(&mut backups, now_ms, "");
        assert_eq!(begin_due(&mut backups, now_ms + 120_000), None);
        assert!(!backups.status(now_ms + 120_000, &daily).overdue);
    }

    #[test]
    fn a_scheduled_backup_that_failed_is_tried_again_later() {
        let daily = Schedule::parse("01:00").unwrap();
        let mut backups = Backups::default();
        let mut begun = Vec::new();
        for minute in 0..300 {
            let now_ms = TIME_MS + minute * 60_000;
            if let Some(begin) = backups.due(now_ms, &daily) {
                begun.push(minute);
                let change = BackupChange { step: Some(BackupStep::Begin(begin)) };
                backups.apply(now_ms, &shards(), &change).unwrap().unwrap();
                end(&mut backups, now_ms, "the store is away");
            }
        }
        assert_eq!(begun, [0, 31, 92, 183]);
        let status = backups.status(TIME_MS + 300 * 60_000, &daily);
        assert_eq!((status.last_ms, status.trouble.as_str()), (0, "the store is away"));
        assert_eq!(status.next_ms, TIME_MS + DAY_MS);
    }

    #[test]
    fn a_clock_that_was_far_ahead_does_not_end_the_schedule() {
        let daily = Schedule::parse("01:00").unwrap();
        let mut backups = Backups::default();
        backups.schedule_from(TIME_MS + 400 * DAY_MS);
        assert!(backups.due(TIME_MS + 1000, &daily).is_some());
    }

    #[test]
    fn a_resharding_from_when_the_clocks_were_ahead_hides_no_gap() {
        let due_ms = |gaps_ms: [u64; 2]| {
            Backups::default().wanted_after(gaps_ms.into_iter(), true, TIME_MS).map(|it| it.due_ms)
        };
        assert_eq!(due_ms([TIME_MS + 400 * DAY_MS, TIME_MS - 5]), Some(TIME_MS - 5));
        assert_eq!(due_ms([TIME_MS + 400 * DAY_MS, 0]), None);
    }

    fn make(backups: &mut Backups, begin: BeginBackup, now_ms: u64, error: &str) {
        let change = BackupChange { step: Some(BackupStep::Begin(begin)) };
        backups.apply(now_ms, &shards(), &change).unwrap().expect("it begins");
        end(backups, now_ms, error);
    }

    #[test]
    fn one_backup_follows_a_resharding_whatever_its_date() {
        for resharded_ms in [TIME_MS - DAY_MS, TIME_MS + 5, TIME_MS + DAY_MS] {
            let mut backups = Backups::default();
            backups.schedule_from(TIME_MS);
            backups.owe();
            let wanted = |backups: &Backups, minutes: u64| {
                backups.wanted_after([resharded_ms].into_iter(), true, TIME_MS + minutes * 60_000)
            };
            let first = wanted(&backups, 1).unwrap();
            make(&mut backups, first, TIME_MS + 60_000, "the store is away");
            assert_eq!(wanted(&backups, 3), None);
            let second = wanted(&backups, 40).unwrap();
            make(&mut backups, second, TIME_MS + 40 * 60_000, "");
            assert_eq!(wanted(&backups, 200), None);
        }
    }

    #[test]
    fn a_scheduled_backup_is_tried_again_when_its_first_attempt_is_forgotten() {
        let mut backups = Backups::default();
        for hour in [0, 1] {
            let begin = backups.wanted(TIME_MS, TIME_MS + hour * HOUR_MS).unwrap();
            make(&mut backups, begin, TIME_MS + hour * HOUR_MS, "the key is away");
        }
        for nonce in 1..BACKUPS_MAX as u64 {
            make(
                &mut backups,
                BeginBackup { nonce, due_ms: 0 },
                TIME_MS + HOUR_MS,
                "the key is away",
            );
        }
        let begin = backups.wanted(TIME_MS, TIME_MS + 5 * HOUR_MS).unwrap();
        make(&mut backups, begin, TIME_MS + 5 * HOUR_MS, "");
    }

    #[test]
    fn a_backup_is_read_through_each_week_and_the_one_after_a_damaged_one() {
        let mut backups = Backups::default();
        assert_eq!(backups.unverified(TIME_MS), None, "there is none");
        let make = |backups: &mut Backups, now_ms: u64| {
            let change = BackupChange { step: Some(begin(now_ms)) };
            backups.apply(now_ms, &shards(), &change).unwrap();
            assert_eq!(backups.unverified(now_ms), None, "it is under way");
            end(backups, now_ms, "");
        };
        let verify = |backups: &mut Backups, now_ms, damage: &str| {
            let (id, damage) = (String::new(), damage.to_owned());
            let step = Some(BackupStep::Verify(VerifiedBackup { id, damage }));
            backups.apply(now_ms, &shards(), &BackupChange { step }).unwrap();
        };
        let is_due = |backups: &Backups, now_ms| backups.unverified(now_ms).is_some();
        make(&mut backups, TIME_MS);
        assert!(is_due(&backups, TIME_MS + 60_000));
        verify(&mut backups, TIME_MS + 100 * DAY_MS, "");
        assert!(is_due(&backups, TIME_MS + 60_000), "the clocks were ahead");
        verify(&mut backups, TIME_MS + HOUR_MS, "");
        make(&mut backups, TIME_MS + DAY_MS);
        assert!(!is_due(&backups, TIME_MS + 2 * DAY_MS));
        let next_ms = TIME_MS + HOUR_MS + 7 * DAY_MS;
        assert!(is_due(&backups, next_ms));
        verify(&mut backups, next_ms, "shard 1 is missing");
        assert!(!is_due(&backups, next_ms + DAY_MS), "the same one again tells nothing new");
        make(&mut backups, next_ms + 2 * DAY_MS);
        assert!(is_due(&backups, next_ms + 3 * DAY_MS));
    }

    #[test]
    fn restorable_time_begins_with_a_good_backup_that_is_kept() {
        let at = |hour| hour * HOUR_MS;
        let backups =
            [(1, ""), (30, "failed"), (40, ""), (50, "")].map(|(hour, error)| v1::Backup {
                begun_ms: at(hour),
                ended_ms: at(hour + 1),
                error: error.to_owned(),
                ..Default::default()
            });
        let backups = Backups { backups: backups.into(), ..Default::default() };
        assert_eq!([0, 1, 3].map(|days| backups.kept_from_ms(days)), [51, 41, 2].map(at));
    }

    #[test]
    fn a_damaged_backup_is_replaced_but_not_again_and_again() {
        let due = |made: u64, damage: &str| {
            let (last_good_ms, damage) = (made * HOUR_MS, damage.to_owned());
            let verified_ms = 10 * HOUR_MS;
            let backups = Backups { last_good_ms, verified_ms, damage, ..Backups::default() };
            [12, 20].map(|now| backups.replacement_due_ms(now * HOUR_MS) / HOUR_MS)
        };
        assert_eq!(
            [due(1, ""), due(1, "cut"), due(9, "cut"), due(11, "cut")],
            [[0, 0], [10, 10], [0, 13], [0, 0]]
        );
    }
}
