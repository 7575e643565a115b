//! Which moments can be restored, and from what: the one answer that `backup list`, `restore` and everybody else
//! goes by. Times are Unix time in ms.

use super::GENESIS;
use super::chain::{Part, ShardLog};
use crate::manifest::Manifest;
use std::collections::BTreeMap;

/// Where the way to a moment begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Base {
    /// `None`: at the empty cluster, from which on the log is there.
    pub backup: Option<Manifest>,
    /// By shard, what follows.
    pub log: BTreeMap<u32, Vec<Part>>,
    /// The first and the last moment to which it leads.
    pub span: Span,
}

/// Pieces overlap by less, unless the clocks were set.
const OVERLAP_MS: u64 = 10_000;

impl Base {
    /// Shards whose clocks went past a moment and were then set back before it, each with the last part that begins before it.
    pub fn second_coming(&self, at_ms: u64) -> BTreeMap<u32, Part> {
        let of_shard = |parts: &[Part]| {
            let past = parts.iter().position(|part| part.piece.until_ms > at_ms + OVERLAP_MS)?;
            // A piece without data has no time of its own.
            let is_before = |part: &&Part| {
                [part.piece.from_ms, part.piece.until_ms].iter().any(|ms| (1..=at_ms).contains(ms))
            };
            parts[past + 1..].iter().rfind(is_before).copied()
        };
        self.log.iter().filter_map(|(shard, parts)| Some((*shard, of_shard(parts)?))).collect()
    }
}

impl Part {
    /// Whether an entry is from before this part, or was made in it before the clocks were set back.
    pub fn is_preceded_by(&self, index: u64, at_ms: u64) -> bool {
        index < self.first || index <= self.last && at_ms > self.piece.until_ms + OVERLAP_MS
    }
}

/// Moments from one to another, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    pub from_ms: u64,
    pub until_ms: u64,
}

impl Span {
    pub fn has(&self, at_ms: u64) -> bool {
        (self.from_ms..=self.until_ms).contains(&at_ms)
    }
}

/// Everything that a cluster can be restored from, the latest last.
pub fn bases(backups: &[Manifest], logs: &BTreeMap<u32, ShardLog>) -> Vec<Base> {
    let mut bases: Vec<Base> = backups.iter().map(|backup| of_backup(backup, logs)).collect();
    bases.extend(of_beginning(logs));
    bases.sort_by_key(|base| base.span);
    bases
}

fn of_backup(backup: &Manifest, logs: &BTreeMap<u32, ShardLog>) -> Base {
    let none = ShardLog::default();
    let (mut log, mut until_ms) = (BTreeMap::new(), u64::MAX);
    for part in &backup.shards {
        let archived = logs.get(&part.shard).unwrap_or(&none);
        let chain = archived.after_checkpoint(Some(part));
        until_ms = until_ms.min(archived.until_ms(&chain, part.index, part.time_ms));
        log.insert(part.shard, chain);
    }
    let from_ms = backup.moment_ms();
    // Without a log, a backup is the state of its own moments only.
    let span = Span { from_ms, until_ms: until_ms.max(from_ms) };
    Base { backup: Some(backup.clone()), log, span }
}

/// `None` unless the log is there from the first entry on.
fn of_beginning(logs: &BTreeMap<u32, ShardLog>) -> Option<Base> {
    let (index, term) = GENESIS;
    let chains = logs.iter().map(|(shard, log)| (*shard, log.after(index, Some(term))));
    let log: BTreeMap<u32, Vec<Part>> = chains.collect();
    let begins = log.values().map(|chain| Some(chain.first()?.piece.from_ms));
    let from_ms = begins.collect::<Option<Vec<u64>>>()?.into_iter().min()?;
    let until = log.iter().map(|(shard, chain)| logs[shard].until_ms(chain, index, 0));
    let until_ms = until.min().filter(|until_ms| *until_ms >= from_ms)?;
    Some(Base { backup: None, log, span: Span { from_ms, until_ms } })
}

/// The shortest way to a moment.
pub fn base_for(bases: &[Base], at_ms: u64) -> Option<&Base> {
    bases.iter().rev().find(|base| base.span.has(at_ms))
}

/// Whether the way to a moment would lead through a move of slots, since the log behind a later backup is not archived so far yet.
pub fn lags_behind_resharding(bases: &[Base], at_ms: u64) -> bool {
    let slots = |base: &Base| {
        let parts = base.backup.iter().flat_map(|backup| &backup.shards);
        parts.map(|part| (part.shard, part.slots.clone())).collect::<Vec<_>>()
    };
    let latest = bases.iter().rfind(|base| base.span.from_ms <= at_ms);
    let ways = base_for(bases, at_ms).filter(|way| way.backup.is_some()).zip(latest);
    ways.is_some_and(|(way, latest)| slots(way) != slots(latest))
}

/// All moments that can be restored, without overlaps.
pub fn spans(bases: &[Base]) -> Vec<Span> {
    let mut spans: Vec<Span> = Vec::new();
    for base in bases {
        match spans.last_mut().filter(|last| last.until_ms >= base.span.from_ms) {
            Some(last) => last.until_ms = last.until_ms.max(base.span.until_ms),
            None => spans.push(base.span),
        }
    }
    spans
}

/// Whether a log that is still being archived may come to a moment: it ends before, and later ones are bare backups.
pub fn may_come_to(spans: &[Span], at_ms: u64) -> bool {
    let (earlier, later) = spans.split_at(spans.partition_point(|span| span.until_ms < at_ms));
    !earlier.is_empty() && later.iter().all(|span| span.from_ms == span.until_ms)
}

/// The last moment before `at_ms` and the first one after it that can be restored.
pub fn nearest(spans: &[Span], at_ms: u64) -> (Option<u64>, Option<u64>) {
    let before = spans.iter().map(|span| span.until_ms).filter(|ms| *ms < at_ms).max();
    let after = spans.iter().map(|span| span.from_ms).filter(|ms| *ms > at_ms).min();
    (before, after)
}

#[cfg(test)]
mod tests {
    use super::super::chain::{Complete, Piece};
    use super::*;
    use crate::manifest::{FORMAT, ShardPart};

    fn piece(first: u64, last: u64) -> Piece {
        let (from_ms, until_ms) = (first * 10, last * 10 + 5);
        Piece { first, last, before: 1, term: 1, from_ms, until_ms, sets_aside: false }
    }

    #[test]
    fn the_log_may_come_to_a_moment_before_the_latest_backup() {
        let span = |from_ms, until_ms| Span { from_ms, until_ms };
        assert!(may_come_to(&[span(1, 5)], 7) && may_come_to(&[span(1, 5), span(9, 9)], 7));
        assert!(!may_come_to(&[span(1, 5), span(9, 12)], 7), "it has gone past it");
        assert!(!may_come_to(&[span(9, 9)], 7) && !may_come_to(&[], 7));
    }

    /// Of two shards, stored at these entries; entry N is of the moment 10 * N.
    fn backup(first: u64, second: u64) -> Manifest {
        let part = |shard, index| ShardPart {
            shard,
            slots: Vec::new(),
            object: String::new(),
            index,
            term: 1,
            time_ms: index * 10,
            keys: 0,
            bytes: 0,
            stored_bytes: 0,
            sha256: String::new(),
            key_id: String::new(),
            founding: String::new(),
            tail: None,
        };
        Manifest {
            format: FORMAT,
            id: format!("{first}"),
            cluster_id: String::new(),
            holdfast: String::new(),
            begun_ms: 0,
            ended_ms: 0,
            scheduled: true,
            groups: Vec::new(),
            follows_loss: false,
            has_configuration: false,
            databases: 16,
            shards: vec![part(1, first), part(2, second)],
        }
    }

    fn logs(first: &[(u64, u64)], second: &[(u64, u64)]) -> BTreeMap<u32, ShardLog> {
        let log = |pieces: &[(u64, u64)]| {
            let pieces = pieces.iter().map(|(first, last)| piece(*first, *last)).collect();
            ShardLog { pieces, ..ShardLog::default() }
        };
        BTreeMap::from([(1, log(first)), (2, log(second))])
    }

    fn span(from_ms: u64, until_ms: u64) -> Span {
        Span { from_ms, until_ms }
    }

    #[test]
    fn all_shards_must_have_a_moment() {
        let logs = logs(&[(2, 50), (51, 90)], &[(30, 70)]);
        let all = bases(&[backup(40, 42)], &logs);
        assert_eq!(all.len(), 1, "shard 2 has no beginning");
        assert_eq!(spans(&all), [span(420, 705)]);
        assert_eq!(base_for(&all, 419), None);
        assert_eq!(base_for(&all, 420).unwrap().log[&1].len(), 2);
        assert_eq!(nearest(&spans(&all), 10), (None, Some(420)));
        assert_eq!(nearest(&spans(&all), 900), (Some(705), None));
    }

    #[test]
    fn a_moment_comes_twice_when_the_clocks_are_set_back() {
        let again = |minutes: [(u64, u64); 3]| {
            let mut logs = logs(&[(2, 10), (11, 20), (21, 30)], &[(2, 9)]);
            for (piece, (from, until)) in logs.get_mut(&1).unwrap().pieces.iter_mut().zip(minutes) {
                (piece.from_ms, piece.until_ms) = (from * 60_000, until * 60_000);
            }
            of_backup(&backup(5, 5), &logs).second_coming(150_000).get(&1).copied()
        };
        assert_eq!(again([(0, 1), (1, 3), (3, 4)]), None);
        assert_eq!(again([(0, 1), (1, 3), (4, 0)]), None);
        let part = again([(0, 1), (61, 62), (2, 3)]).unwrap();
        assert!(part.is_preceded_by(20, 0) && part.is_preceded_by(21, 62 * 60_000));
        assert!(!part.is_preceded_by(25, 160_000) && !part.is_preceded_by(31, u64::MAX));
    }

    #[test]
    fn a_new_cluster_needs_no_backup() {
        let mut logs = logs(&[(2, 50)], &[(2, 9)]);
        logs.get_mut(&2).unwrap().complete = Some(Complete { index: 9, term: 1, until_ms: 480 });
        let all = bases(&[], &logs);
        assert_eq!((all[0].backup.is_none(), all[0].span), (true, span(20, 480)));
        let all = bases(&[backup(20, 9)], &logs);
        assert_eq!(base_for(&all, 300).unwrap().backup.as_ref().unwrap().id, "20");
        assert!(base_for(&all, 199).unwrap().backup.is_none());
        assert_eq!(spans(&all), [span(20, 480)]);
    }

    #[test]
    fn the_log_of_a_new_shard_is_waited_for() {
        let (mut after, logs) = (backup(60, 60), logs(&[(2, 90)], &[(2, 90)]));
        after.shards.push(ShardPart { shard: 3, ..after.shards[0].clone() });
        let all = bases(&[backup(40, 40), after], &logs);
        assert_eq!(
            [500, 600, 700].map(|at| lags_behind_resharding(&all, at)),
            [false, false, true]
        );
    }

    #[test]
    fn a_gap_is_closed_by_the_next_backup() {
        let logs = logs(&[(2, 50), (70, 90)], &[(2, 90)]);
        let all = bases(&[backup(75, 76)], &logs);
        assert_eq!(spans(&all), [span(20, 505), span(760, 905)]);
        assert_eq!(nearest(&spans(&all), 600), (Some(505), Some(760)));
    }

    #[test]
    fn a_backup_alone_is_one_moment() {
        let all = bases(&[backup(40, 42)], &BTreeMap::new());
        assert_eq!(spans(&all), [span(420, 420)]);
        assert_eq!(bases(&[], &BTreeMap::new()), []);
    }
}
