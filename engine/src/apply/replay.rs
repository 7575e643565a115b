//! A log applied outside of a replica, to have the state of some moment again.

pub use super::unfinished::{Decisions, Round};

use crate::checkpoint::{CheckpointStep, SLICE_BYTES};
use crate::effects::{self, Step};
use crate::level::{self, UnsupportedLevel};
use crate::{Engine, EngineConfig, MoveError, Outcomes, ReplyBounds};
use holdfast_proto::frame::{
    BATCH_HEADER_LEN, BatchHeader, RECORD_HEADER_LEN, RecordHeader, RecordOp, SetAside, sets_aside,
};
use holdfast_proto::ids::LogIndex;
use holdfast_proto::v1;
use std::collections::BTreeMap;
use std::io::{self, Read};

/// Stands for all records of an entry.
const ALL: u32 = u32::MAX;
/// Nobody reads it: the sessions of clients are not restored.
const REFUSED: &str = "ERR not executed";

/// Why an entry cannot be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplayError {
    #[error("log entry {index} has {}", holdfast_proto::level::describe_unknown(*level))]
    Level { index: u64, level: u16 },
    #[error("log entry {index} is not understood")]
    Unreadable { index: u64 },
    /// The logs of two shards, each cut at one moment, may both have a slot, or neither.
    #[error(
        "slots moved between shards at log entry {index}: choose a moment before the resharding, or one after the \
         backup that followed it"
    )]
    Resharded { index: u64 },
}

impl ReplayError {
    /// The entry is from before format version 35, and the bridge release applies it.
    pub fn needs_bridge(self) -> bool {
        matches!(self, Self::Level { level, .. } if holdfast_proto::level::needs_bridge(level))
    }

    pub(crate) fn of_level(index: u64, UnsupportedLevel(level): UnsupportedLevel) -> Self {
        Self::Level { index, level }
    }
}

/// A record of the log on its own.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    /// Its number in its entry.
    pub number: u32,
    pub header: RecordHeader,
    pub body: &'a [u8],
}

/// The records of a log entry, and what is said of all of them. Nothing of an entry that only sets another one's
/// record aside.
pub fn records(
    index: u64,
    entry: &[u8],
) -> Result<(BatchHeader, impl Iterator<Item = Result<Record<'_>, ReplayError>>), ReplayError> {
    let unreadable = ReplayError::Unreadable { index };
    let batch = BatchHeader::decode(entry).map_err(|_| unreadable)?;
    let count = if sets_aside(entry) { 0 } else { batch.count };
    let mut at = BATCH_HEADER_LEN;
    let records = (0..count).map(move |number| {
        let header = RecordHeader::decode(&entry[at..]).map_err(|_| unreadable)?;
        let begin = at + RECORD_HEADER_LEN;
        at = begin + header.body_len as usize;
        let body = entry.get(begin..at);
        // What follows is not understood either.
        at = at.min(entry.len());
        Ok(Record { number, header, body: body.ok_or(unreadable)? })
    });
    Ok((batch, records))
}

/// The commands in the body of an `Effects` record, each with its database, as RESP arrays.
pub fn calls(body: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    effects::steps(body).filter_map(|step| match step {
        Step::Call { call, command } | Step::Serve { call, command, .. } => {
            Some((call.db, command))
        }
        _ => None,
    })
}

/// An engine on its way through a log.
pub struct Replay {
    engine: Engine,
    outcomes: Outcomes,
    /// Records that are not to be executed, by entry.
    aside: BTreeMap<LogIndex, u32>,
    /// It goes through moves of slots: the state will not be put together with other shards'.
    pub alone: bool,
    /// It follows only the clock and the table of transactions over shards, and touches no key.
    pub skims: bool,
}

impl Replay {
    pub fn new(engine: Engine) -> Self {
        Self {
            engine: unobserved(engine),
            outcomes: Outcomes::new(),
            aside: BTreeMap::new(),
            alone: false,
            skims: false,
        }
    }

    /// Learns what an entry says about earlier ones. Before those are applied: their records have ended the
    /// processes that tried to apply them. With a second record of one entry, all of that entry is refused.
    pub fn look_ahead(&mut self, entry: &[u8]) {
        let Some(SetAside { index, record }) = SetAside::of_entry(entry) else { return };
        let known = self.aside.entry(index).or_insert(record);
        if *known != record {
            *known = ALL;
        }
    }

    /// What clocks showed when an entry with this header was made, Unix time in ms.
    pub fn moment_ms(&self, batch: &BatchHeader) -> u64 {
        batch.time_ms.saturating_add_signed(self.engine.clock_ahead_ms())
    }

    /// Applies an entry up to the first record that `stop` names with its moment. True if there was one.
    pub fn apply(
        &mut self,
        index: u64,
        entry: &[u8],
        mut stop: impl FnMut(u64, &Record<'_>) -> bool,
    ) -> Result<bool, ReplayError> {
        let (batch, records) = records(index, entry)?;
        let unsupported = |level| ReplayError::of_level(index, level);
        level::check_entry(batch.level, self.engine.cfg.level_max).map_err(unsupported)?;
        let aside = self.aside.get(&LogIndex(index)).copied();
        for record in records {
            let record = record?;
            if stop(self.moment_ms(&batch), &record) {
                return Ok(true);
            }
            let Record { number, header, body } = record;
            let slots_epoch = self.engine.slots_epoch();
            if aside.is_some_and(|aside| aside == number || aside == ALL) {
                self.engine.refuse(&batch, &header, REFUSED, &mut self.outcomes);
            } else if self.skims && header.op != RecordOp::SetClock {
                for updates in record.updates() {
                    let loaded = self.engine.space.transactions.load(updates);
                    loaded.map_err(|_| ReplayError::Unreadable { index })?;
                }
            } else {
                self.engine
                    .apply(&batch, number, &header, body, &mut self.outcomes)
                    .map_err(unsupported)?;
            }
            self.outcomes.clear();
            self.engine.collect_garbage();
            let moves = self.engine.has_frozen_slots() || self.engine.slots_epoch() != slots_epoch;
            if moves && !self.alone {
                return Err(ReplayError::Resharded { index });
            }
        }
        Ok(false)
    }

    /// Whether the shard has locked its part of a transaction over shards, and not finished it.
    pub fn has_parts(&self) -> bool {
        self.engine.space.transactions.has_locks()
    }

    /// At the end of the log: executes the parts that were decided, and drops the others.
    pub fn settle(&mut self, decisions: &Decisions) {
        decisions.settle(&mut self.engine);
    }

    /// Makes the state that of a shard with these slots, under these co-location rules.
    pub fn adopt_slots(&mut self, shard: &v1::ShardInfo, rules: &str) -> Result<(), MoveError> {
        crate::store::hash::enter(self.engine.cfg.hash_seed);
        self.engine.adopt_slots(shard, rules)
    }

    pub fn engine(&self) -> &Engine {
        &self.engine
    }

    /// The state as a file that [`FileReader`](crate::rdb::FileReader) reads.
    pub fn into_file(mut self) -> impl Read {
        self.engine.checkpoint_begin();
        StateFile { engine: self.engine, bytes: Vec::new(), at: 0, done: false }
    }

    /// The same, but its keys are freed as they are read.
    pub fn drain_into_file(mut self) -> impl Read {
        self.engine.checkpoint_begin();
        (0..self.engine.cfg.databases).for_each(|db| self.engine.space.flush(db));
        StateFile { engine: self.engine, bytes: Vec::new(), at: 0, done: false }
    }

    /// Between two entries: hands that file over in slices, and keeps the state.
    pub fn write_file(&mut self, write: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        self.engine.write_checkpoint(write)
    }

    /// Drops the state, and goes on with the one that `load` then makes of such a file.
    pub fn reload<E>(
        &mut self,
        load: impl FnOnce(EngineConfig) -> Result<Engine, E>,
    ) -> Result<(), E> {
        let config = self.engine.config().clone();
        self.engine = Engine::new(config.clone());
        self.engine = unobserved(load(config)?);
        Ok(())
    }
}

fn unobserved(mut engine: Engine) -> Engine {
    engine.bound_replies(ReplyBounds::within(0, 1, false));
    engine
}

/// An engine that is read like a file.
struct StateFile {
    engine: Engine,
    bytes: Vec<u8>,
    at: usize,
    done: bool,
}

impl Read for StateFile {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.at == self.bytes.len() && !self.done {
            (self.at, self.bytes) = (0, std::mem::take(&mut self.bytes));
            self.bytes.clear();
            let step = self.engine.checkpoint_step(SLICE_BYTES, &mut self.bytes);
            self.done = step == CheckpointStep::Done;
        }
        let rest = &self.bytes[self.at..];
        let len = rest.len().min(out.len());
        out[..len].copy_from_slice(&rest[..len]);
        self.at += len;
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rdb::{FileItem, FileReader};
    use crate::{EXECUTE_FIRST, LEVEL};
    use bytes::{BufMut as _, BytesMut};
    use holdfast_proto::ids::WorkerId;
    use holdfast_proto::resp::encode;
    use holdfast_proto::slot::Slot;

    /// One entry of these commands, each as the next of its worker.
    fn entry(time_ms: u64, seq: u64, commands: &[&str]) -> Vec<u8> {
        let mut entry = BytesMut::new();
        let count = commands.len() as u32;
        BatchHeader { level: LEVEL, count, time_ms, seed: 1, grow_to: 0 }.encode(&mut entry);
        for (seq, command) in (seq..).zip(commands) {
            let mut body = Vec::new();
            encode::command(
                &mut body,
                command.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter(),
            );
            let header = RecordHeader {
                op: RecordOp::Command,
                flags: 0,
                db: 0,
                slot: Slot::of_key(b"a"),
                worker: WorkerId(1),
                seq,
                first_unacked: seq,
                after: None,
                tag: 0,
                body_len: body.len() as u32,
            };
            header.encode(&mut entry);
            entry.put_slice(&body);
        }
        entry.to_vec()
    }

    fn keys(replay: Replay) -> Vec<String> {
        let mut reader = FileReader::open(replay.into_file()).unwrap();
        let mut keys = Vec::new();
        while let Some(item) = reader.next_item().unwrap() {
            if let FileItem::Key(key) = item {
                keys.push(String::from_utf8(key.name().to_vec()).unwrap());
            }
        }
        keys.sort();
        keys
    }

    fn replay() -> Replay {
        Replay::new(Engine::new(EngineConfig::default()))
    }

    #[test]
    fn a_log_is_applied_up_to_a_record() {
        let mut replay = replay();
        let go_on = |_: u64, _: &Record<'_>| false;
        let first = entry(1000, 1, &["SET a{a} 1", "SET b{a} 1"]);
        assert_eq!(replay.apply(2, &first, go_on), Ok(false));
        let second = entry(2000, 3, &["SET c{a} 1", "FLUSHALL", "SET d{a} 1"]);
        let flush = |at_ms: u64, record: &Record<'_>| at_ms == 2000 && record.number == 1;
        assert_eq!(replay.apply(3, &second, flush), Ok(true));
        assert_eq!(keys(replay), ["a{a}", "b{a}", "c{a}"]);
    }

    #[test]
    fn what_was_set_aside_is_not_executed() {
        let mut replay = replay();
        let aside = SetAside { index: LogIndex(2), record: 1 }.entry(LEVEL, 1000);
        replay.look_ahead(&aside);
        let go_on = |_: u64, _: &Record<'_>| false;
        let deadly = entry(1000, 1, &["SET a{a} 1", "SET b{a} 1", "SET c{a} 1"]);
        assert_eq!(replay.apply(2, &deadly, go_on), Ok(false));
        assert_eq!(replay.apply(3, &aside, go_on), Ok(false));
        assert_eq!(keys(replay), ["a{a}", "c{a}"]);
    }

    #[test]
    fn what_is_not_understood_is_named() {
        let mut replay = replay();
        let go_on = |_: u64, _: &Record<'_>| false;
        let whole = entry(1000, 1, &["SET a{a} 1"]);
        let unreadable = Err(ReplayError::Unreadable { index: 2 });
        for len in 0..whole.len() {
            assert_eq!(replay.apply(2, &whole[..len], go_on), unreadable, "{len}");
        }
        for level in [EXECUTE_FIRST - 1, LEVEL + 1] {
            let mut unknown = whole.clone();
            unknown[2..4].copy_from_slice(&level.to_le_bytes());
            let error = replay.apply(2, &unknown, go_on).unwrap_err();
            assert_eq!(
                (error, error.needs_bridge()),
                (ReplayError::Level { index: 2, level }, level < LEVEL)
            );
            let mut follower = Engine::new(EngineConfig::default());
            assert!(follower.apply_entry(&unknown, &mut Outcomes::new()).is_err());
            assert_eq!((follower.key_count(0), follower.time_ms()), (0, 0));
        }
    }
}
