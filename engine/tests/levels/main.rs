//! Every build applies what was logged under an earlier format version as the build that logged it did: the logs in
//! `recorded/` are replayed, and state and answers must be what they were when they were recorded.
//!
//! `HOLDFAST_RECORD_LEVEL=N cargo test -p holdfast-engine --test levels` records the present version N anew, which is
//! right only as long as no release knows it.

#![allow(clippy::unwrap_used)]

#[allow(dead_code)]
#[path = "../differential/grammar.rs"]
mod grammar;
mod record;

/// What the grammar asks for.
mod target {
    /// Moments are random, but the same in each recording.
    pub(crate) fn wall_clock_ms() -> u64 {
        super::record::TIME_MS
    }
}

use holdfast_engine::{
    AuditPosition, CheckpointStep, EXECUTE_FIRST, Engine, EngineConfig, LEVEL, Outcomes, Standalone,
};
use holdfast_proto::frame::{BATCH_HEADER_LEN, BatchHeader, RecordOp, split_record};
use holdfast_proto::resp::encode;
use std::fs;
use std::path::{Path, PathBuf};

/// Scripts nest deeper than a test's stack is meant for.
const STACK_BYTES: usize = 64 << 20;

/// A shard's log with what came of it. In the file: the length of an entry (u32), the entry; after some entries 0
/// and the [`Outcome`] so far.
#[derive(Default)]
struct Recording {
    bytes: Vec<u8>,
}

/// Digests of the state, of a part of it and of all answers.
type Outcome = [u8; 36];

/// An engine and what it answered.
struct Replica {
    engine: Engine,
    answers: u32,
    out: Outcomes,
}

impl Replica {
    fn new() -> Self {
        Self::of(Engine::new(EngineConfig { hash_seed: 11, ..EngineConfig::default() }), 0)
    }

    fn of(engine: Engine, answers: u32) -> Self {
        Self { engine, answers, out: Outcomes::new() }
    }

    /// Applies a log entry, as an executor does.
    fn apply(&mut self, entry: &[u8]) {
        let batch = BatchHeader::decode(entry).unwrap();
        let mut rest = bytes::Bytes::copy_from_slice(&entry[BATCH_HEADER_LEN..]);
        for position in 0..batch.count {
            let (header, body) = split_record(&mut rest).unwrap();
            self.engine.apply(&batch, position, &header, &body, &mut self.out).unwrap();
            if header.op == RecordOp::Audit {
                self.answered(&self.engine.audit(AuditPosition::default(), 500).0.clone());
            }
        }
        let mut answers = Vec::new();
        for (completion, payload) in self.out.iter() {
            answers.push((completion.worker.0, completion.tag, completion.status as u8));
            // A big collection tells its elements in the order of its table, which a checkpoint does not keep.
            let mut lines: Vec<_> = payload.split(|byte| *byte == b'\n').collect();
            lines.sort_unstable();
            let lines = [&self.answers.to_le_bytes()[..], &lines.concat()].concat();
            self.answers = crc32fast::hash(&lines);
        }
        self.answered(format!("{answers:?}").as_bytes());
        self.out.clear();
    }

    fn answered(&mut self, bytes: &[u8]) {
        self.answers = crc32fast::hash(&[&self.answers.to_le_bytes()[..], bytes].concat());
    }

    fn outcome(&self) -> Outcome {
        let mut outcome = [0; 36];
        outcome[..16].copy_from_slice(&self.engine.digest());
        let (part, _) = self.engine.audit(AuditPosition::default(), usize::MAX);
        outcome[16..32].copy_from_slice(&part);
        outcome[32..].copy_from_slice(&self.answers.to_le_bytes());
        outcome
    }

    fn checkpoint(&mut self) -> Vec<u8> {
        let mut file = Vec::new();
        self.engine.checkpoint_begin();
        while self.engine.checkpoint_step(1 << 20, &mut file) == CheckpointStep::More {}
        file
    }
}

impl Recording {
    fn push(&mut self, entry: &[u8]) {
        self.bytes.extend_from_slice(&(entry.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(entry);
    }

    fn note(&mut self, outcome: &Outcome) {
        self.bytes.extend_from_slice(&0u32.to_le_bytes());
        self.bytes.extend_from_slice(outcome);
    }

    /// Applies everything from byte `at` on; returns how many outcomes were compared.
    fn replay(&self, name: &str, replica: &mut Replica, at: usize) -> usize {
        let (mut rest, mut entries, mut compared) = (&self.bytes[at..], 0, 0);
        while let Some((len, after)) = rest.split_first_chunk::<4>() {
            let len = u32::from_le_bytes(*len) as usize;
            if len == 0 {
                let (expected, after) = after.split_first_chunk::<36>().unwrap();
                let found = replica.outcome();
                let parts = [("state", 0..16), ("audit", 16..32), ("answers", 32..36)];
                for (what, part) in parts {
                    let same = found[part.clone()] == expected[part];
                    assert!(same, "{name}: another {what} after entry {entries} than recorded");
                }
                (rest, compared) = (after, compared + 1);
                continue;
            }
            replica.apply(&after[..len]);
            (rest, entries) = (&after[len..], entries + 1);
        }
        compared
    }
}

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/levels/recorded")
}

/// A checkpoint, and where its log goes on. In the file: that place (u64), the digest of the answers so far (u32), RDB.
fn load(path: &Path) -> (Replica, usize) {
    let file = fs::read(path).unwrap();
    let (at, file) = file.split_first_chunk::<8>().unwrap();
    let (answers, file) = file.split_first_chunk::<4>().unwrap();
    let engine = Engine::load(EngineConfig::default(), file).unwrap();
    (Replica::of(engine, u32::from_le_bytes(*answers)), u64::from_le_bytes(*at) as usize)
}

fn on_large_stack(test: impl FnOnce() + Send + 'static) {
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(test).unwrap().join().unwrap();
}

#[test]
fn recorded_logs_give_the_same_states_and_answers() {
    on_large_stack(|| {
        if std::env::var("HOLDFAST_RECORD_LEVEL").is_ok_and(|level| level == LEVEL.to_string()) {
            record::write(&folder());
        }
        for earlier in EXECUTE_FIRST..=LEVEL {
            assert!(
                folder().join(format!("level-{earlier}.log")).exists(),
                "level {earlier} is not recorded"
            );
        }
        let files = fs::read_dir(folder()).unwrap();
        let logs = files.map(|file| file.unwrap().path());
        for path in logs.filter(|path| path.extension().is_some_and(|kind| kind == "log")) {
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            let log = Recording { bytes: fs::read(&path).unwrap() };
            assert!(log.replay(&name, &mut Replica::new(), 0) >= 10, "{name} is not whole");
            // From a checkpoint that the recording build wrote in the middle.
            let (mut replica, at) = load(&path.with_extension("checkpoint"));
            assert!(
                log.replay(&name, &mut replica, at) >= 5,
                "{name}: no checkpoint in the middle"
            );
        }
    });
}

/// The digests are those of the engines that wrote the files. They cover keys, lanes, waiters, scripts and libraries.
#[test]
fn checkpoints_from_before_the_oldest_entry_format_load_whole() {
    for (name, digest) in [
        ("33-1", 0x9d32c7c53937093b656c9888731e397e),
        ("33-2", 0xfaab6882611e42753b780a2ca8db3170),
        ("34-1", 0x0b87ed5580182474d9e5282f60154ad3),
        ("34-2", 0x06d94c2ecc87c3bccf0b0cfa94b98408),
        ("34-3", 0x76dc1a2f4ce76747d94fb72aba99ea9d),
    ] {
        let engine = load(&folder().join(format!("level-{name}.checkpoint"))).0.engine;
        assert_eq!(u128::from_le_bytes(engine.digest()), digest, "{name}");
    }
}

#[test]
fn the_code_and_waiters_of_an_old_checkpoint_go_on_working() {
    let mut shard = Standalone::new(load(&folder().join("level-34-3.checkpoint")).0.engine, 0);
    let mut answers = |command: &str| {
        let mut body = Vec::new();
        encode::command(
            &mut body,
            command.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter(),
        );
        shard.send(shard.header(RecordOp::Command), &body);
        String::from_utf8_lossy(&shard.out.buf).trim_end().replace("\r\n", " ")
    };
    assert_eq!(answers("EVALSHA 59b6ab2fbe0ee4b25733de0f62e6cda4899ef8e9 0"), ":7");
    assert_eq!(answers("FCALL f 0"), ":8");
    assert_eq!(answers("RPUSH q x"), ":1 *2 $1 q $1 x");
    assert_eq!(answers("XADD s 2-2 f v"), "$3 2-2 *1 *2 $1 s *1 *2 $3 2-2 *2 $1 f $1 v");
}

/// What the recorder makes is worth replaying, and this build agrees with itself.
#[test]
fn a_recording_replays() {
    on_large_stack(|| {
        let (log, checkpoint) = record::record(5, 1500);
        assert!(log.replay("log", &mut Replica::new(), 0) > 5);
        let engine = Engine::load(EngineConfig::default(), &checkpoint.file[..]).unwrap();
        let mut replica = Replica::of(engine, checkpoint.answers);
        assert!(log.replay("checkpoint", &mut replica, checkpoint.at) > 2);
        let commands = replica.engine.stats().commands;
        assert!(commands > 300, "{commands} from the middle on");
    });
}
