//! What the unit tests of whole engines share.

pub(crate) mod heap;

pub(crate) use crate::{
    CheckpointStep, Engine, EngineConfig, EngineLimits, Outcomes, ReadOutcome, Standalone,
};
pub(crate) use holdfast_proto::frame::{
    AnswerStatus, ReadOp, RecordHeader, RecordOp, UnblockReason, flags,
};
pub(crate) use holdfast_proto::ids::WorkerId;
pub(crate) use holdfast_proto::slot::Slot;
use std::fmt::Write;

/// Proxy workers and their engine under test.
pub(crate) struct Client {
    pub(crate) shard: Standalone,
    /// How much the data may grow by each batch; 0: not at all.
    pub(crate) room: Option<u64>,
    pub(crate) worker: u64,
    pub(crate) next: u64,
    pub(crate) flags: u8,
}

pub(crate) type Answer = (u64, AnswerStatus, String);

impl Client {
    pub(crate) fn new() -> Self {
        Self {
            shard: Standalone::new(Engine::new(EngineConfig::default()), 1_000_000),
            room: Some(u64::MAX / 2),
            worker: 1,
            next: 1,
            flags: 0,
        }
    }

    pub(crate) fn header(&self, op: RecordOp, seq: u64) -> RecordHeader {
        let (flags, worker) = (self.flags, WorkerId(self.worker));
        RecordHeader { flags, worker, seq, first_unacked: seq, tag: seq, ..self.shard.header(op) }
    }

    pub(crate) fn send(&mut self, header: RecordHeader, body: &[u8]) -> Vec<Answer> {
        self.begin_batch();
        self.shard.send(header, body);
        self.shard
            .out
            .iter()
            .map(|(completion, payload)| {
                let text = String::from_utf8_lossy(payload).into_owned();
                (completion.tag, completion.status, text)
            })
            .collect()
    }

    pub(crate) fn begin_batch(&mut self) {
        self.shard.time_ms += 1;
        self.shard.allowance.grow_to = match self.room {
            None => 0,
            Some(0) => crate::NO_GROWTH,
            Some(room) => self.shard.engine.growth() + room,
        };
    }

    /// Sends the next commands of the lane as one batch; how each was answered.
    pub(crate) fn batch(&mut self, commands: &[&str]) -> Vec<AnswerStatus> {
        let request =
            |(seq, command): (u64, &&str)| (self.header(RecordOp::Command, seq), encode(command));
        let requests: Vec<_> = (self.next..).zip(commands).map(request).collect();
        self.begin_batch();
        self.shard.send_batch(&requests);
        self.next = self.shard.header(RecordOp::Command).seq;
        self.shard.out.iter().map(|(completion, _)| completion.status).collect()
    }

    /// As [`Self::run`], for arguments of any bytes.
    pub(crate) fn words(&mut self, words: &[&[u8]]) -> String {
        let (header, mut body) = (self.header(RecordOp::Command, self.next), Vec::new());
        holdfast_proto::resp::encode::command(&mut body, words.iter().copied());
        self.next += 1;
        self.send(header, &body).remove(0).2
    }

    /// Sends the next command of the lane; all answers.
    pub(crate) fn all(&mut self, command: &str) -> Vec<Answer> {
        let header = self.header(RecordOp::Command, self.next);
        self.next += 1;
        self.send(header, &encode(command))
    }

    /// Sends the next command of the lane, which only answers itself.
    pub(crate) fn run(&mut self, command: &str) -> String {
        let mut answers = self.all(command);
        assert_eq!(answers.len(), 1, "{answers:?}");
        answers.remove(0).2
    }

    pub(crate) fn exec(&mut self, watches: &[(u32, u64)], commands: &[&str]) -> Vec<Answer> {
        let mut body = (watches.len() as u16).to_le_bytes().to_vec();
        for (index, version) in watches {
            body.extend_from_slice(&index.to_le_bytes());
            body.extend_from_slice(&version.to_le_bytes());
        }
        body.extend_from_slice(&(commands.len() as u32).to_le_bytes());
        for command in commands {
            body.extend_from_slice(&encode(command));
        }
        let header = self.header(RecordOp::Exec, self.next);
        self.next += 1;
        self.send(header, &body)
    }

    pub(crate) fn watch(&mut self, key: &str) -> (u32, u64) {
        self.watches(key)[0]
    }

    pub(crate) fn watches(&mut self, key: &str) -> Vec<(u32, u64)> {
        let mut out = Vec::new();
        let body = encode(key);
        let outcome = self.shard.engine.read(
            self.shard.time_ms,
            0,
            false,
            ReadOp::WatchVersions,
            &body,
            &mut out,
        );
        assert_eq!(outcome, ReadOutcome::Done);
        let number = |(index, version): (&[u8], &[u8])| {
            (
                u32::from_le_bytes(index.try_into().unwrap()),
                u64::from_le_bytes(version.try_into().unwrap()),
            )
        };
        out.chunks(12).map(|watch| number(watch.split_at(4))).collect()
    }

    pub(crate) fn read(&mut self, now_ms: u64, command: &str) -> (ReadOutcome, String) {
        let mut out = Vec::new();
        let body = encode(command);
        let outcome = self.shard.engine.read(now_ms, 0, false, ReadOp::Command, &body, &mut out);
        (outcome, String::from_utf8(out).unwrap())
    }

    /// A record of the primary itself.
    pub(crate) fn own(&mut self, op: RecordOp, tag: u64, body: &[u8]) -> Vec<Answer> {
        let header = RecordHeader { worker: WorkerId::SHARD, seq: 0, tag, ..self.header(op, 0) };
        self.send(header, body)
    }

    pub(crate) fn unblock(&mut self, seq: u64, reason: UnblockReason) -> Vec<Answer> {
        let mut body = seq.to_le_bytes().to_vec();
        body.push(reason as u8);
        self.own(RecordOp::Unblock, self.worker, &body)
    }

    /// Goes on with an engine loaded from a checkpoint of this one.
    pub(crate) fn restart(&mut self) {
        let mut file = Vec::new();
        self.shard.engine.checkpoint_begin();
        while self.shard.engine.checkpoint_step(1 << 20, &mut file) == CheckpointStep::More {}
        let before = self.shard.engine.digest();
        self.shard.engine = Engine::load(EngineConfig::default(), file.as_slice()).unwrap();
        assert_eq!(self.shard.engine.digest(), before);
    }
}

pub(crate) fn encode(command: &str) -> Vec<u8> {
    let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
    let mut raw = Vec::new();
    holdfast_proto::resp::encode::command(&mut raw, args.into_iter());
    raw
}

pub(crate) fn reply(tag: u64, text: &str) -> Answer {
    (tag, AnswerStatus::Reply, text.to_owned())
}

pub(crate) fn blocked(tag: u64) -> Vec<Answer> {
    vec![(tag, AnswerStatus::Blocked, String::new())]
}

/// The body of a record that retires one worker.
pub(crate) fn workers(one: u64) -> Vec<u8> {
    [one.to_le_bytes(), one.to_le_bytes()].concat()
}

/// `{N:text}`: the text for each number below N, which `@` stands for in it.
pub(crate) fn expanded(command: &str, key: usize) -> String {
    // In one slot: each slot's first key brings a table, but there are only so many slots.
    let command = command.replace('#', &format!("{{t}}{key}")).replace("LONG", &"x".repeat(65));
    let Some((front, rest)) = command.split_once(" {") else { return command };
    let (count, text) = rest[..rest.len() - 1].split_once(':').unwrap();
    (0..count.parse().unwrap()).fold(front.to_owned(), |mut all, number: usize| {
        write!(all, " {}", text.replace('@', &number.to_string())).unwrap();
        all
    })
}
