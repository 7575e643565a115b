//! The command that is to be undone, and where each shard has its part of it.

use super::past::Past;
use crate::Manifest;
use crate::archive::Part;
use crate::rebuild::{Objects, ShardArchive};
use crate::search::Command;
use crate::transactions::{Position, Rounds};
use anyhow::{Context, bail};
use holdfast_engine::replay::{Record, Round, records};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::{level, transaction, v1};
use std::collections::BTreeMap;

/// The moments of two shards' entries differ by less, unless a clock was set.
const SKEW_MS: u64 = 2_000;
/// The parts of one command that was scattered over the shards are this close together.
const PARTS_WITHIN_MS: u64 = 10_000;
/// So are those of one whose keys were divided among them: there each part has other arguments.
const DIVIDED_WITHIN_MS: u64 = 50;

/// A command in the logs.
#[derive(Clone, Debug)]
pub(crate) struct Mistake {
    /// Unix time in ms.
    pub(super) at_ms: u64,
    shard: u32,
    worker: WorkerId,
    commands: Vec<Command>,
    /// Its entry's format version has no transactions over shards: a proxy sent each shard its part by itself.
    may_be_scattered: bool,
    /// It is a participant's part of this transaction, which has taken effect with its `Commit`.
    finishes: Option<transaction::Id>,
    /// By shard, with the distance from `at_ms`.
    parts: BTreeMap<u32, (u64, Position)>,
    /// Where shards end earlier than by their parts or the clock, so that other transactions are whole too.
    ends: BTreeMap<u32, Position>,
}

/// Where and when a record was logged.
#[derive(Clone, Copy)]
struct Place {
    shard: u32,
    index: u64,
    at_ms: u64,
    level: u16,
}

impl Mistake {
    fn new(Place { shard, index, at_ms, level }: Place, record: &Record<'_>) -> Self {
        let commands = Command::of(record);
        // A part that was aborted has no commands.
        let finish =
            record.rounds().find(|(_, round)| *round == Round::Finish && !commands.is_empty());
        Self {
            at_ms,
            shard,
            worker: record.header.worker,
            commands,
            may_be_scattered: !level::has_transactions(level),
            finishes: finish.map(|(id, _)| id),
            parts: [(shard, (0, (index, record.number)))].into(),
            ends: BTreeMap::new(),
        }
    }

    /// Looks the entry up. Blocks.
    pub(super) fn find(
        objects: &dyn Objects,
        past: &Past,
        name: v1::LogPosition,
    ) -> anyhow::Result<Self> {
        let v1::LogPosition { shard, index, record: number } = name;
        let mut found = None;
        let has_it =
            |(of, part): &(u32, Part)| *of == shard && (part.first..=part.last).contains(&index);
        visit(objects, past, all_parts(past).filter(has_it), |place, record| {
            if (place.index, record.number) == (index, number) {
                found = Some(Self::new(place, record));
            }
        })?;
        found.with_context(|| format!("entry {shard}:{index}:{number} is not archived"))
    }

    /// Finds where the other shards' logs end. Blocks.
    pub(super) fn locate(&mut self, objects: &dyn Objects, past: &Past) -> anyhow::Result<()> {
        if let Some(id) = self.finishes {
            *self = self.commit_of(id, objects, past)?;
        }
        let (own, at_ms) = (self.shard, self.at_ms);
        let near = |ms| all_parts(past).filter(move |(_, part)| distance_ms(part, at_ms) <= ms);
        if self.may_be_scattered {
            let others = near(PARTS_WITHIN_MS).filter(|(shard, _)| *shard != own);
            return visit(objects, past, others, |place, record| {
                self.consider(place.shard, place.index, place.at_ms, record);
            });
        }
        let mut rounds = Rounds::default();
        visit(objects, past, near(SKEW_MS), |place, record| {
            if place.at_ms.abs_diff(at_ms) <= SKEW_MS {
                rounds.note(place.shard, place.index, place.at_ms, record);
            }
        })?;
        self.ends =
            rounds.earlier_ends(|shard, position, at_ms| self.is_reached(shard, position, at_ms));
        Ok(())
    }

    /// It is mostly a millisecond earlier, but a participant may have been down for long.
    fn commit_of(
        &self,
        id: transaction::Id,
        objects: &dyn Objects,
        past: &Past,
    ) -> anyhow::Result<Self> {
        let may_have_it = |(shard, part): &(u32, Part)| {
            *shard != self.shard && part.piece.from_ms <= self.at_ms + SKEW_MS
        };
        let mut parts: Vec<_> = all_parts(past).filter(may_have_it).collect();
        parts.sort_by_key(|(_, part)| distance_ms(part, self.at_ms));
        for part in parts {
            let mut found = None;
            visit(objects, past, [part], |place, record| {
                if record.rounds().any(|round| round == (id, Round::Commit)) {
                    found = Some(Self::new(place, record));
                }
            })?;
            if let Some(found) = found {
                return Ok(found);
            }
        }
        bail!("that entry ends a transaction over shards whose beginning is not archived")
    }

    /// Of several records that look like its part the nearest is: the same command may have been given before.
    fn consider(&mut self, shard: u32, index: u64, at_ms: u64, record: &Record<'_>) {
        let distance = at_ms.abs_diff(self.at_ms);
        let nearest = self.parts.get(&shard).map_or(PARTS_WITHIN_MS, |(distance, _)| *distance);
        if record.header.worker != self.worker || distance >= nearest {
            return;
        }
        let others = Command::of(record);
        let ([own], [other]) = (self.commands.as_slice(), others.as_slice()) else { return };
        if own == other || (distance <= DIVIDED_WITHIN_MS && own.is_divided_like(other)) {
            self.parts.insert(shard, (distance, (index, record.number)));
        }
    }

    /// Whether a shard's log ends before this record.
    pub(super) fn is_reached(&self, shard: u32, position: Position, at_ms: u64) -> bool {
        let end = self.ends.get(&shard).or_else(|| self.parts.get(&shard).map(|(_, part)| part));
        end.map_or(at_ms > self.at_ms, |end| position >= *end)
    }

    /// A backup's moment is that of its last entry, which may be the mistake itself.
    pub(super) fn is_in(&self, backup: &Manifest) -> bool {
        backup
            .shards
            .iter()
            .any(|part| self.is_reached(part.shard, (part.index, u32::MAX), part.time_ms))
    }
}

/// Of all shards, each with its shard.
fn all_parts(past: &Past) -> impl Iterator<Item = (u32, Part)> {
    past.logs.iter().flat_map(|(shard, log)| log.parts().into_iter().map(|part| (*shard, part)))
}

/// 0 if the part has that moment.
fn distance_ms(part: &Part, at_ms: u64) -> u64 {
    part.piece.from_ms.saturating_sub(at_ms).max(at_ms.saturating_sub(part.piece.until_ms))
}

/// Hands over the records of these parts.
fn visit(
    objects: &dyn Objects,
    past: &Past,
    parts: impl IntoIterator<Item = (u32, Part)>,
    mut take: impl FnMut(Place, &Record<'_>),
) -> anyhow::Result<()> {
    // One by one: to be looked at they need not follow on each other, and after a recovery they may not.
    parts.into_iter().try_for_each(|(shard, part)| {
        let archive = ShardArchive { objects, cluster_id: &past.cluster_id, shard };
        archive.read_log(&[part], |heading, entry| {
            let (batch, records) = records(entry.index, &entry.data)?;
            let at_ms = batch.time_ms.saturating_add_signed(heading.clock_ahead_ms);
            for record in records {
                take(Place { shard, index: entry.index, at_ms, level: batch.level }, &record?);
            }
            Ok(true)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ShardPart;
    use holdfast_proto::frame::{RecordHeader, RecordOp};
    use holdfast_proto::resp::encode;
    use holdfast_proto::slot::Slot;

    fn body(command: &str) -> Vec<u8> {
        let (mut body, words) = (Vec::new(), command.split(' ').map(str::as_bytes));
        encode::command(&mut body, words.collect::<Vec<_>>().into_iter());
        body
    }

    fn record(worker: u64, number: u32, body: &[u8]) -> Record<'_> {
        let header = RecordHeader {
            op: RecordOp::Command,
            flags: 0,
            db: 0,
            slot: Slot::default(),
            worker: WorkerId(worker),
            seq: 1,
            first_unacked: 1,
            after: None,
            tag: 0,
            body_len: body.len() as u32,
        };
        Record { number, header, body }
    }

    /// Record 1 of entry 70 of shard 2, and entries from 1 on of shard 1: moment, worker, command.
    fn mistake(command: &str, others: &[(u64, u64, &str)]) -> Mistake {
        let place = Place { shard: 2, index: 70, at_ms: 100_000, level: level::EXECUTE_FIRST };
        let mut mistake = Mistake::new(place, &record(3, 1, &body(command)));
        for (index, (at_ms, worker, command)) in (1..).zip(others) {
            mistake.consider(1, index, *at_ms, &record(*worker, 0, &body(command)));
        }
        mistake
    }

    #[test]
    fn entries_have_three_numbers() {
        assert_eq!("2:70:1".parse(), Ok(v1::LogPosition { shard: 2, index: 70, record: 1 }));
        assert!(["2:70", "a:1:2"].iter().all(|text| text.parse::<v1::LogPosition>().is_err()));
    }

    #[test]
    fn each_shard_ends_just_before_its_own_part() {
        let flush = mistake(
            "flushall",
            &[(95_000, 3, "flushall"), (100_001, 4, "flushall"), (100_002, 3, "flushall")],
        );
        assert!(!flush.is_reached(2, (70, 0), 100_000) && flush.is_reached(2, (70, 1), 100_000));
        assert!(!flush.is_reached(1, (2, 0), 100_001) && flush.is_reached(1, (3, 0), 100_002));
        // Without a part, by the clock.
        assert!(!flush.is_reached(3, (9, 0), 100_000) && flush.is_reached(3, (9, 0), 100_001));
    }

    #[test]
    fn a_command_whose_keys_were_divided_is_undone_too() {
        let is_part =
            |own, at_ms, other| mistake(own, &[(at_ms, 3, other)]).is_reached(1, (1, 0), at_ms);
        assert!(is_part("del a b", 99_960, "del c"));
        assert!(!is_part("del a b", 99_900, "del c"));
        assert!(!is_part("set a 1", 99_960, "set c 1"));
    }

    #[test]
    fn a_backup_that_ends_with_the_mistake_has_it() {
        let backup = |index| Manifest {
            shards: vec![ShardPart { shard: 2, index, time_ms: 100_000, ..Default::default() }],
            ..Default::default()
        };
        let flush = mistake("flushall", &[]);
        assert!(flush.is_in(&backup(70)) && !flush.is_in(&backup(69)));
    }
}
