//! The command that is to be undone, and where each shard has its part of it.

use super::past::Past;
use super::source::Source;
use anyhow::Context;
use holdfast_backup::Manifest;
use holdfast_backup::archive::Part;
use holdfast_backup::search::Command;
use holdfast_engine::replay::{Record, records};
use holdfast_proto::ids::WorkerId;
use std::collections::BTreeMap;
use std::str::FromStr;

/// The parts of one command that went to several shards are this close together.
const PARTS_WITHIN_MS: u64 = 10_000;
/// So are those of one whose keys were divided among the shards: there each part has other arguments.
const DIVIDED_WITHIN_MS: u64 = 50;
/// The commands whose keys are.
const DIVIDED: [&str; 3] = ["del", "unlink", "mset"];

/// `SHARD:INDEX:RECORD`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryName {
    shard: u32,
    index: u64,
    record: u32,
}

impl FromStr for EntryName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("'{text}' is no entry like 2:10433:0; `backup log` shows them");
        let numbers: Result<Vec<u64>, _> = text.split(':').map(str::parse).collect();
        let Ok([shard, index, record]) = numbers.as_deref() else { return Err(wrong()) };
        let small = |number: u64| u32::try_from(number).map_err(|_| wrong());
        Ok(Self { shard: small(*shard)?, index: *index, record: small(*record)? })
    }
}

/// An entry's index and the number of a record in it.
type Position = (u64, u32);

/// A command in the logs.
#[derive(Clone, Debug)]
pub(super) struct Mistake {
    /// Unix time in ms.
    pub(super) at_ms: u64,
    shard: u32,
    worker: WorkerId,
    commands: Vec<Command>,
    /// By shard, with the distance from `at_ms`.
    parts: BTreeMap<u32, (u64, Position)>,
}

impl Mistake {
    fn new(shard: u32, index: u64, at_ms: u64, record: &Record<'_>) -> Self {
        let parts = [(shard, (0, (index, record.number)))].into();
        Self { at_ms, shard, worker: record.header.worker, commands: Command::of(record), parts }
    }

    /// Looks the entry up.
    pub(super) async fn find(source: &Source, name: EntryName) -> anyhow::Result<Self> {
        let (past, source) = (Past::of(source).await?, source.clone());
        let EntryName { shard, index, record: number } = name;
        let reading = move || {
            let mut found = None;
            let has_it = |part: &Part| (part.first..=part.last).contains(&index);
            visit(&source, &past, shard, has_it, |at, at_ms, record| {
                if (at, record.number) == (index, number) {
                    found = Some(Self::new(shard, index, at_ms, record));
                }
            })?;
            found.with_context(|| format!("entry {shard}:{index}:{number} is not archived"))
        };
        tokio::task::spawn_blocking(reading).await?
    }

    /// Finds its parts in the other shards' logs. Blocks.
    pub(super) fn locate(&mut self, source: &Source, past: &Past) -> anyhow::Result<()> {
        let (own, at_ms) = (self.shard, self.at_ms);
        let is_near = |part: &Part| {
            part.piece.from_ms <= at_ms + PARTS_WITHIN_MS
                && part.piece.until_ms + PARTS_WITHIN_MS >= at_ms
        };
        for shard in past.logs.keys().copied().filter(|shard| *shard != own) {
            visit(source, past, shard, is_near, |index, at_ms, record| {
                self.consider(shard, index, at_ms, record)
            })?;
        }
        Ok(())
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
        let is_divided = || own.name() == other.name() && DIVIDED.contains(&own.name().as_str());
        if own == other || (distance <= DIVIDED_WITHIN_MS && is_divided()) {
            self.parts.insert(shard, (distance, (index, record.number)));
        }
    }

    /// Whether a shard's log ends before this record.
    pub(super) fn is_reached(&self, shard: u32, position: Position, at_ms: u64) -> bool {
        self.parts.get(&shard).map_or(at_ms > self.at_ms, |(_, part)| position >= *part)
    }

    /// A backup's moment is that of its last entry, which may be the mistake itself.
    pub(super) fn is_in(&self, backup: &Manifest) -> bool {
        backup
            .shards
            .iter()
            .any(|part| self.is_reached(part.shard, (part.index, u32::MAX), part.time_ms))
    }
}

/// Hands over the records of the wanted parts of a shard's log, each with its entry's index and moment.
fn visit(
    source: &Source,
    past: &Past,
    shard: u32,
    wanted: impl Fn(&Part) -> bool,
    mut take: impl FnMut(u64, u64, &Record<'_>),
) -> anyhow::Result<()> {
    let parts: Vec<Part> =
        past.logs.get(&shard).into_iter().flat_map(|log| log.parts()).filter(wanted).collect();
    source.read_log(&past.cluster_id, shard, &parts, |heading, entry| {
        let (batch, records) = records(entry.index, &entry.data)?;
        for record in records {
            take(
                entry.index,
                batch.time_ms.saturating_add_signed(heading.clock_ahead_ms),
                &record?,
            );
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_backup::ShardPart;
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
        let mut mistake = Mistake::new(2, 70, 100_000, &record(3, 1, &body(command)));
        for (index, (at_ms, worker, command)) in (1..).zip(others) {
            mistake.consider(1, index, *at_ms, &record(*worker, 0, &body(command)));
        }
        mistake
    }

    #[test]
    fn entries_have_three_numbers() {
        assert_eq!("2:70:1".parse(), Ok(EntryName { shard: 2, index: 70, record: 1 }));
        assert!("2:70".parse::<EntryName>().is_err() && "a:1:2".parse::<EntryName>().is_err());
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
