//! A primary and a replica without a network.

use bytes::{BufMut, Bytes};
use holdfast_engine::{Allowance, Engine, EngineConfig, LEVEL, Outcomes, ReadOutcome, replay};
use holdfast_proto::frame::{AnswerStatus, BatchHeader, ReadOp, RecordHeader, RecordOp};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::resp::encode;
use holdfast_proto::slot::Slot;
use std::collections::VecDeque;

pub(crate) const WORKER: WorkerId = WorkerId(1);

#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) op: RecordOp,
    pub(crate) flags: u8,
    pub(crate) db: u16,
    pub(crate) body: Vec<u8>,
    /// One of the shard's own, with this tag.
    pub(crate) own_tag: Option<u64>,
}

pub(crate) fn encoded(command: &str) -> Vec<u8> {
    of_words(&command.split(' ').collect::<Vec<_>>())
}

pub(crate) fn of_words(words: &[&str]) -> Vec<u8> {
    let mut body = Vec::new();
    encode::command(&mut body, words.iter().map(|word| word.as_bytes()));
    body
}

impl Request {
    pub(crate) fn of(op: RecordOp, body: Vec<u8>) -> Self {
        Self { op, flags: 0, db: 0, body, own_tag: None }
    }

    pub(crate) fn command(command: &str) -> Self {
        Self::of(RecordOp::Command, encoded(command))
    }

    /// `watches` is the answer to a WATCH.
    pub(crate) fn transaction(watches: &[u8], commands: &[Vec<u8>]) -> Self {
        let mut body = Vec::new();
        body.put_u16_le((watches.len() / 12) as u16);
        body.extend_from_slice(watches);
        body.put_u32_le(commands.len() as u32);
        body.extend(commands.concat());
        Self::of(RecordOp::Exec, body)
    }
}

pub(crate) struct Shard {
    pub(crate) primary: Engine,
    pub(crate) replica: Engine,
    /// Executed and not committed.
    pub(crate) entries: VecDeque<Bytes>,
    pub(crate) time_ms: u64,
    /// How much the data may grow by each batch.
    pub(crate) room: Option<u64>,
    pub(crate) effects_bytes_max: usize,
    pub(crate) batches: u64,
}

impl Shard {
    pub(crate) fn new() -> Self {
        Self {
            primary: Engine::new(EngineConfig::default()),
            replica: Engine::new(EngineConfig::default()),
            entries: VecDeque::new(),
            time_ms: 1_000_000,
            room: None,
            effects_bytes_max: 64 << 20,
            batches: 0,
        }
    }

    /// The seq that the next request gets, which is its tag too.
    pub(crate) fn next_seq(&self) -> u64 {
        self.primary.lane_next(Slot::default(), WORKER).unwrap_or(1)
    }

    /// Executes one batch, and returns its answers with their tags.
    pub(crate) fn execute(&mut self, requests: &[Request]) -> Vec<(u64, AnswerStatus, String)> {
        self.batches += 1;
        let (count, time_ms) = (requests.len() as u32, self.time_ms);
        let seed = self.batches.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let batch = BatchHeader { level: LEVEL, count, time_ms, seed, grow_to: 0 };
        let (mut data, mut seq) = (Vec::new(), self.next_seq());
        batch.encode(&mut data);
        for Request { op, flags, db, body, own_tag } in requests.iter().cloned() {
            let (worker, tag) = own_tag.map_or((WORKER, seq), |tag| (WorkerId::SHARD, tag));
            let (slot, first_unacked, body_len) =
                (Slot::default(), 1.max(seq.saturating_sub(20)), body.len() as u32);
            RecordHeader {
                op,
                flags,
                db,
                slot,
                worker,
                seq,
                first_unacked,
                after: None,
                tag,
                body_len,
            }
            .encode(&mut data);
            data.extend(body);
            seq += u64::from(own_tag.is_none());
        }
        let (data, mut out) = (Bytes::from(data), Outcomes::new());
        let grow_to = self.room.map_or(0, |room| self.primary.growth() + room);
        let allowance = Allowance {
            grow_to,
            is_out_of_memory: false,
            effects_bytes_max: self.effects_bytes_max,
        };
        let mut execution = self.primary.begin_batch(data.clone(), batch, allowance);
        for record in replay::records(0, &data).unwrap().1.map(Result::unwrap) {
            if !self.primary.is_stale() {
                self.primary.execute(&mut execution, &record.header, record.body, &mut out);
            }
        }
        self.entries.push_back(self.primary.end_batch(execution));
        out.iter().map(|(it, reply)| (it.tag, it.status, text(reply))).collect()
    }

    /// Commits all entries, and returns them.
    pub(crate) fn commit(&mut self) -> Vec<Bytes> {
        for entry in &self.entries {
            self.primary.commit_batch();
            apply(&mut self.replica, entry);
        }
        self.entries.drain(..).collect()
    }

    /// Executes and commits one request, and returns its reply.
    pub(crate) fn send(&mut self, request: Request) -> String {
        let answers = self.execute(&[request]);
        self.commit();
        answers.into_iter().next().expect("each request is answered").2
    }

    pub(crate) fn run(&mut self, command: &str) -> String {
        self.send(Request::command(command))
    }

    pub(crate) fn eval(&mut self, script: &str) -> String {
        self.send(Request::of(RecordOp::Command, of_words(&["EVAL", script, "0"])))
    }

    pub(crate) fn watch(&mut self, keys: &str) -> Vec<u8> {
        let (mut out, keys) = (Vec::new(), encoded(keys));
        self.primary.read(self.time_ms, 0, false, ReadOp::WatchVersions, &keys, &mut out);
        out
    }

    /// The replica takes over, and the primary's uncommitted batches are lost.
    pub(crate) fn fail_over(&mut self) {
        if !std::mem::take(&mut self.entries).is_empty() {
            self.primary.discard_batches();
        }
        std::mem::swap(&mut self.primary, &mut self.replica);
    }

    /// One round of the replica's repair. False if it has to reload.
    pub(crate) fn repair(&mut self) -> bool {
        let Some(request) = self.replica.patch_request() else { return false };
        let patch = self.primary.make_patch(&request, usize::MAX).unwrap();
        self.replica.install_patch(&request, &patch).unwrap();
        true
    }

    #[track_caller]
    pub(crate) fn assert_equal(&self) {
        assert!(!self.replica.is_stale());
        assert_eq!(self.primary.digest(), self.replica.digest());
    }
}

pub(crate) fn apply(engine: &mut Engine, entry: &[u8]) -> Outcomes {
    let mut out = Outcomes::new();
    engine.apply_entry(entry, &mut out).unwrap();
    out
}

pub(crate) fn read(
    engine: &mut Engine,
    now_ms: u64,
    db: u16,
    command: &str,
) -> (ReadOutcome, String) {
    let mut out = Vec::new();
    let outcome = engine.read(now_ms, db, false, ReadOp::Command, &encoded(command), &mut out);
    (outcome, text(&out))
}

/// RESP on one line.
fn text(reply: &[u8]) -> String {
    String::from_utf8_lossy(reply).trim_end().replace("\r\n", " ")
}
