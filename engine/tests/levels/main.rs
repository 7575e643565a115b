//! Every build applies what was logged under an earlier behaviour level as that level did: the logs in
//! `recorded/` are replayed, and state and answers must be what they were when they were recorded.
//!
//! `HOLDFAST_RECORD_LEVEL=N  cargo test -p holdfast-engine --test levels` records the present level N anew, which is
//! right only as long as no release knows it .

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
    AuditPosition, CheckpointStep, Engine, EngineConfig, LEVEL_MIN, LOG_FIRST, Outcomes,
};
use holdfast_proto::frame::{BATCH_HEADER_LEN, BatchHeader, RecordOp, split_record};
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
            self.engine.apply(&batch, position, &header, &body, &mut self.out);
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

fn on_large_stack(test: impl FnOnce() + Send + 'static) {
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(test).unwrap().join().unwrap();
}

#[test]
fn recorded_logs_give_the_same_states_and_answers() {
    on_large_stack(|| {
        if std::env::var("HOLDFAST_RECORD_LEVEL").is_ok_and(|level| level == LOG_FIRST.to_string())
        {
            record::write(&folder());
        }
        for earlier in LEVEL_MIN..=LOG_FIRST {
            assert!(
                folder().join(format!("level-{earlier}-1.log")).exists(),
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
            let file = fs::read(path.with_extension("checkpoint")).unwrap();
            let (at, file) = file.split_first_chunk::<8>().unwrap();
            let (answers, file) = file.split_first_chunk::<4>().unwrap();
            let engine = Engine::load(EngineConfig::default(), file).unwrap();
            let mut replica = Replica::of(engine, u32::from_le_bytes(*answers));
            let at = u64::from_le_bytes(*at) as usize;
            assert!(
                log.replay(&name, &mut replica, at) >= 5,
                "{name}: no checkpoint in the middle"
            );
        }
    });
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
        assert!(replica.engine.stats().commands > 600, "from the middle on");
    });
}
