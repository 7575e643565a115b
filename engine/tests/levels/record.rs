//! Makes a log that has something of everything: all families of commands with their mistakes, scripts,
//! transactions, blocked commands, what the primary adds by itself, several workers, slots that leave.

use super::grammar::{Args, Family, Generator, families};
use super::{Recording, Replica};
use holdfast_engine::{AuditPosition, DueFields, EngineLimits, LOG_FIRST, NO_GROWTH};
use holdfast_proto::frame::{BatchHeader, RecordHeader, RecordOp, UnblockReason, flags};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::resp::encode;
use holdfast_proto::rng::Rng;
use holdfast_proto::slot::{SLOT_COUNT, Slot};
use holdfast_proto::v1::move_step::Action;
use holdfast_proto::{migration, v1};
use prost::Message;
use std::fs;
use std::path::Path;

/// Commands of one log: some 150 KB.
const COMMANDS: usize = 2500;
const SEEDS: [u64; 2] = [1, 2];
/// Cluster time at the beginning: 2033.
pub(super) const TIME_MS: u64 = 2_000_000_000_000;
const WORKERS: usize = 3;
/// Entries between two outcomes.
const NOTED_EVERY: usize = 60;
/// The slots from here on are given away in the middle, after they were frozen for so many commands.
const FIRST_MOVED: u32 = 8192;
const FROZEN_FOR: usize = 30;

const SCRIPTS: &str = include_str!("../scripts/scripts.txt");

/// A checkpoint taken on the way.
pub(super) struct Checkpoint {
    pub(super) file: Vec<u8>,
    /// Where the log goes on.
    pub(super) at: usize,
    pub(super) answers: u32,
}

pub(super) fn write(folder: &Path) {
    fs::create_dir_all(folder).unwrap();
    for seed in SEEDS {
        let (log, checkpoint) = record(seed, COMMANDS);
        let path = folder.join(format!("level-{LOG_FIRST}-{seed}.log"));
        fs::write(&path, &log.bytes).unwrap();
        let head = [&(checkpoint.at as u64).to_le_bytes()[..], &checkpoint.answers.to_le_bytes()];
        let bytes = [head.concat(), checkpoint.file].concat();
        fs::write(path.with_extension("checkpoint"), bytes).unwrap();
    }
}

pub(super) fn record(seed: u64, commands: usize) -> (Recording, Checkpoint) {
    let mut primary = Primary::new(seed);
    primary.delete_long_names();
    primary.overrun();
    primary.unpack();
    let mut checkpoint = None;
    for number in 0..commands {
        primary.next_command();
        if primary.rng.one_in(3) {
            primary.end_entry();
        }
        if number % NOTED_EVERY == 0 {
            primary.do_duties();
            primary.log.note(&primary.replica.outcome());
        }
        if number == commands / 2 + FROZEN_FOR {
            let owned = vec![v1::SlotRange { first: 0, last: FIRST_MOVED - 1 }];
            primary.move_slots(Action::Settle(v1::SettleSlots { owned }), 1);
        }
        if number == commands / 2 {
            primary.end_entry();
            primary.stage();
            primary.move_slots(Action::Freeze(v1::FreezeSlots {}), 0);
            let (at, answers) = (primary.log.bytes.len(), primary.replica.answers);
            checkpoint = Some(Checkpoint { file: primary.replica.checkpoint(), at, answers });
        }
    }
    primary.end_entry();
    primary.log.note(&primary.replica.outcome());
    (primary.log, checkpoint.unwrap())
}

/// Proposes and applies.
struct Primary {
    replica: Replica,
    rng: Rng,
    families: Vec<Family>,
    scripts: Vec<&'static str>,
    time_ms: u64,
    /// The last number of each worker's lane.
    seqs: [u64; WORKERS],
    records: Vec<u8>,
    count: u32,
    grow_to: u64,
    log: Recording,
}

impl Primary {
    fn new(seed: u64) -> Self {
        Self {
            replica: Replica::new(),
            rng: Rng::new(seed),
            families: families("", |_| true),
            scripts: SCRIPTS.split("\n----\n").filter(|s| !s.trim().is_empty()).collect(),
            time_ms: TIME_MS,
            seqs: [0; WORKERS],
            records: Vec::new(),
            count: 0,
            grow_to: 0,
            log: Recording::default(),
        }
    }

    fn next_command(&mut self) {
        let (op, body) = match self.rng.index(20) {
            0 => (RecordOp::Exec, self.transaction()),
            1 | 2 => (RecordOp::Command, encoded(&self.script())),
            _ => (RecordOp::Command, encoded(&self.command())),
        };
        self.add_of_client(op, body);
    }

    fn add_of_client(&mut self, op: RecordOp, mut body: Vec<u8>) {
        let epoch = self.replica.engine.slots_epoch();
        body.extend((epoch > 0).then(|| migration::stamp(epoch)).into_iter().flatten());
        let worker = WorkerId(1 + self.rng.index(WORKERS) as u64);
        let seq = &mut self.seqs[worker.0 as usize - 1];
        *seq += 1;
        let seq = *seq;
        let flags = if worker.0 == 2 { flags::RESP3 } else { 0 };
        self.add(op, flags, worker, seq, seq, &body);
    }

    /// Each record that abbreviates, with names of slot 0.
    fn delete_long_names(&mut self) {
        let [due, victim, hash] = [1, 2, 3].map(|at| format!("{{06S}}{at:0>1100}"));
        for command in [
            format!("SET {due} v PX 1"),
            format!("SET {victim} v"),
            format!("HSETEX {hash} PX 1 FIELDS 1 {hash} v"),
        ] {
            let args = command.split(' ').map(Vec::from).collect();
            self.add_of_client(RecordOp::Command, encoded(&args));
        }
        self.end_entry();
        self.time_ms += 2;
        for (op, names) in [
            (RecordOp::Expire, vec![&due]),
            (RecordOp::Evict, vec![&victim]),
            (RecordOp::ExpireFields, vec![&hash, &hash]),
        ] {
            let logged = |name: &String| self.replica.engine.name_for_log(name.as_bytes()).to_vec();
            let body = encoded(&names.into_iter().map(logged).collect());
            self.add(op, 0, WorkerId::SHARD, 0, 0, &body);
        }
        self.end_entry();
        assert_eq!(self.replica.engine.key_count(0), 0);
    }

    /// What a full shard lets through, far beyond its limit and within it.
    fn overrun(&mut self) {
        let made = ["SADD {06S}a x y", "SADD {06S}b 1", "HSET {06S}h f v g v"];
        let adding = [
            "SMOVE {06S}a {06S}b x",
            "HEXPIRE {06S}h 9 FIELDS 1 f",
            "HGETEX {06S}h EX 9 FIELDS 1 g",
        ];
        for (commands, grow_to) in [(made, 0), (adding, NO_GROWTH), (adding, NO_GROWTH + 1)] {
            for command in commands {
                self.add_of_client(
                    RecordOp::Command,
                    encoded(&command.split(' ').map(Vec::from).collect()),
                );
            }
            self.grow_to = grow_to;
            self.end_entry();
        }
        // Without a limit not everything is counted, and the count is part of what is noted.
        self.grow_to = u64::MAX;
    }

    /// Values that cannot be packed any more count for that.
    fn unpack(&mut self) {
        let numbers = |count, text: &str| -> String {
            (0..count).map(|number| format!(" {number}{text}")).collect()
        };
        let long = "x".repeat(65);
        for command in [
            format!("SADD {{06S}}numbers{}", numbers(200, "")),
            "SADD {06S}numbers x".to_owned(),
            format!("ZADD {{06S}}scored{}", numbers(128, "").replace(' ', " 0 ")),
            "ZADD {06S}scored 0 x".to_owned(),
            "COPY {06S}scored {06S}copy".to_owned(),
            format!("HSET {{06S}}fields{}", numbers(20, " v")),
            format!("HSET {{06S}}fields 0 {long}"),
            format!("HSET {{06S}}fields 1 {long}"),
        ] {
            let args = command.split(' ').map(Vec::from).collect();
            self.add_of_client(RecordOp::Command, encoded(&args));
        }
        self.end_entry();
    }

    /// Keys come in, some of them twice, and the last one only in part. They are installed when the move is settled.
    fn stage(&mut self) {
        let mut source = Self::new(0);
        let (step, mut offset) = (v1::MoveStep { id: 1, ..Default::default() }, 0);
        for commands in [
            &["SET {06S}new 1", "SET {06S}gone 1", "HSETEX {06S}dated EX 999 FIELDS 1 f v"][..],
            &["PEXPIRE {06S}new 999999", "DEL {06S}gone", "SET {06S}zero 0"],
        ] {
            for command in commands {
                let args = command.split(' ').map(Vec::from).collect();
                source.add_of_client(RecordOp::Command, encoded(&args));
            }
            source.end_entry();
            let fetch = v1::FetchPiece {
                offset,
                len_max: if offset == 0 { 999 } else { 60 },
                libraries: false,
            };
            let piece = source.replica.engine.export(self.time_ms, &step, &fetch).unwrap();
            offset += piece.data.len() as u64;
            self.move_slots(Action::Stage(piece), 0);
        }
        assert!(self.replica.engine.staged_bytes() > 0);
    }

    fn move_slots(&mut self, action: Action, slots_epoch: u64) {
        let step = v1::MoveStep {
            id: 1,
            first: FIRST_MOVED,
            last: u32::from(SLOT_COUNT) - 1,
            slots_epoch,
            rules: format!("prefix s slot 0; prefix h slot {FIRST_MOVED}"),
            action: Some(action),
            ..Default::default()
        };
        self.add(RecordOp::MoveSlots, 0, WorkerId::SHARD, 0, 0, &step.encode_to_vec());
        self.end_entry();
        assert_eq!(self.replica.engine.slots_epoch(), slots_epoch);
        // What the frozen shard has refused has no place in its lane.
        for (worker, seq) in (1..).map(WorkerId).zip(&mut self.seqs) {
            *seq = self.replica.engine.lane_next(Slot::default(), worker).unwrap() - 1;
        }
    }

    fn command(&mut self) -> Args {
        let at = self.rng.index(self.families.len());
        let mut generator = Generator { rng: &mut self.rng, key_prefix: "", faithful: false };
        generator.command(&self.families[at])
    }

    fn script(&mut self) -> Args {
        let script = self.scripts[self.rng.index(self.scripts.len())];
        let args = ["eval", script, "2", "s1", "h1", "7", "x"];
        args.iter().map(|arg| arg.as_bytes().to_vec()).collect()
    }

    fn transaction(&mut self) -> Vec<u8> {
        let mut body = vec![0, 0, 3, 0, 0, 0];
        for _ in 0..3 {
            let command = self.command();
            body.extend_from_slice(&encoded(&command));
        }
        body
    }

    /// What time demands, and now and then more.
    fn do_duties(&mut self) {
        self.end_entry();
        self.time_ms += self.rng.index(3000) as u64;
        let waits: Vec<_> =
            self.replica.engine.due_unblocks(self.time_ms, |_| true).take(100).collect();
        for (worker, slot, seq) in waits {
            assert_eq!(slot, Slot::default());
            let body = [&seq.to_le_bytes()[..], &[UnblockReason::Timeout as u8]].concat();
            self.add(RecordOp::Unblock, 0, WorkerId::SHARD, 0, worker.0, &body);
        }
        let mut due = Vec::new();
        self.replica.engine.due_expired(self.time_ms, 1000, &mut due);
        for (db, _, key) in due.into_iter().filter(|(db, ..)| *db == 0) {
            assert_eq!(db, 0);
            self.add(RecordOp::Expire, 0, WorkerId::SHARD, 0, 0, &encoded(&vec![key]));
        }
        let mut fields = Vec::new();
        self.replica.engine.due_fields(self.time_ms, 1000, &mut fields);
        for DueFields { key, fields, .. } in fields.into_iter().filter(|due| due.db == 0) {
            let names = std::iter::once(key.to_vec()).chain(fields).collect();
            self.add(RecordOp::ExpireFields, 0, WorkerId::SHARD, 0, 0, &encoded(&names));
        }
        let (op, body) = match self.rng.index(6) {
            0 => (RecordOp::Evict, encoded(&vec![b"s2".to_vec(), b"z1".to_vec()])),
            1 => (RecordOp::SetClock, (self.rng.index(9000) as i64 - 4500).to_le_bytes().to_vec()),
            2 => (RecordOp::RetireWorker, [9u64.to_le_bytes(); 2].concat()),
            3 => (RecordOp::Tick, Vec::new()),
            4 => {
                let hash_max_listpack_entries = self.rng.index(20);
                let limits = EngineLimits {
                    hash_max_listpack_entries,
                    script_memory_max: (hash_max_listpack_entries + 1) << 23,
                    ..EngineLimits::default()
                };
                (RecordOp::SetLimits, limits.to_bytes())
            }
            _ => {
                let position = AuditPosition::default().to_bytes();
                (RecordOp::Audit, [&position[..], &500u32.to_le_bytes()].concat())
            }
        };
        self.add(op, 0, WorkerId::SHARD, 0, 0, &body);
        self.end_entry();
    }

    fn add(&mut self, op: RecordOp, flags: u8, worker: WorkerId, seq: u64, tag: u64, body: &[u8]) {
        let (slot, body_len) = (Slot::default(), body.len() as u32);
        let first_unacked = seq.saturating_sub(2);
        RecordHeader {
            op,
            flags,
            db: 0,
            slot,
            worker,
            seq,
            first_unacked,
            after: None,
            tag,
            body_len,
        }
        .encode(&mut self.records);
        self.records.extend_from_slice(body);
        self.count += 1;
    }

    fn end_entry(&mut self) {
        if self.count == 0 {
            return;
        }
        self.time_ms += self.rng.index(20) as u64;
        let (count, time_ms) = (std::mem::take(&mut self.count), self.time_ms);
        let mut entry = Vec::new();
        BatchHeader {
            level: LOG_FIRST,
            count,
            time_ms,
            seed: self.rng.draw(),
            grow_to: self.grow_to,
        }
        .encode(&mut entry);
        entry.append(&mut self.records);
        self.replica.apply(&entry);
        self.log.push(&entry);
    }
}

fn encoded(args: &Args) -> Vec<u8> {
    let mut body = Vec::new();
    encode::command(&mut body, args.iter().map(Vec::as_slice));
    body
}
