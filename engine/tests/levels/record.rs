//! Makes a log that has something of everything: all families of commands with their mistakes, scripts,
//! transactions, blocked commands, what the primary adds by itself, several workers, slots that leave.

use super::grammar::{Args, Family, Generator, families};
use super::{Recording, Replica};
use holdfast_engine::{AuditPosition, DueFields, EngineLimits, LEVEL, NO_GROWTH, Standalone};
use holdfast_proto::frame::{RecordHeader, RecordOp, UnblockReason, flags};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::resp::encode;
use holdfast_proto::rng::Rng;
use holdfast_proto::slot::{SLOT_COUNT, Slot};
use holdfast_proto::v1::move_step::Action;
use holdfast_proto::{migration, v1};
use prost::Message;
use std::fs;
use std::path::Path;

/// Commands of one log: some 800 KB.
const COMMANDS: usize = 3200;
/// Cluster time at the beginning: 2033.
pub(super) const TIME_MS: u64 = 2_000_000_000_000;
const WORKERS: usize = 3;
/// Entries between two outcomes.
const NOTED_EVERY: usize = 60;
/// The slots from here on are given away in the middle, after they were frozen for so many commands.
const FIRST_MOVED: u32 = 8192;
const FROZEN_FOR: usize = 30;

/// `#` stands for a small number, `_` for a space within an argument.
const SCRIPTING: &[&str] = &[
    "SCRIPT LOAD return_#",
    "SCRIPT FLUSH",
    "FUNCTION DELETE l#",
    "FCALL f# 1 s1",
    "FCALL f# 1 s2",
    "PUBLISH news #",
    "BLPOP q# q# 0",
    "BLMOVE q# q# LEFT RIGHT #",
    "BZPOPMIN p# #",
    "RPUSH q# # #",
    "ZADD p# # m#",
    "SET short# # PX #",
    "APPEND short# x",
    "SUNIONSTORE short# short# short#",
];

/// A checkpoint taken on the way.
pub(super) struct Checkpoint {
    pub(super) file: Vec<u8>,
    /// Where the log goes on.
    pub(super) at: usize,
    pub(super) answers: u32,
}

pub(super) fn write(folder: &Path) {
    fs::create_dir_all(folder).unwrap();
    let (log, checkpoint) = record(1, COMMANDS);
    let path = folder.join(format!("level-{LEVEL}.log"));
    fs::write(&path, &log.bytes).unwrap();
    let head = [&(checkpoint.at as u64).to_le_bytes()[..], &checkpoint.answers.to_le_bytes()];
    let bytes = [head.concat(), checkpoint.file].concat();
    fs::write(path.with_extension("checkpoint"), bytes).unwrap();
}

pub(super) fn record(seed: u64, commands: usize) -> (Recording, Checkpoint) {
    let mut primary = Primary::new(seed);
    primary.delete_long_names();
    primary.overrun();
    primary.unpack();
    primary.refuse_with_expired_keys();
    let mut checkpoint = None;
    for number in 0..commands {
        primary.next_command();
        if primary.rng.one_in(3) {
            primary.end_entry();
        }
        if number % NOTED_EVERY == 0 {
            primary.do_duties();
            primary.note_outcome();
        }
        if number == commands / 2 + FROZEN_FOR {
            let owned = vec![v1::SlotRange { first: 0, last: FIRST_MOVED - 1 }];
            primary.move_slots(Action::Settle(v1::SettleSlots { owned }), 1);
        }
        if number == commands / 2 {
            primary.add_of_client(
                RecordOp::Command,
                encoded(&["BLPOP", "{06S}q", "0"].map(Vec::from).into()),
            );
            primary.end_entry();
            primary.stage();
            primary.move_slots(Action::Freeze(v1::FreezeSlots {}), 0);
            let (at, answers) = (primary.log.bytes.len(), primary.replica.answers);
            checkpoint = Some(Checkpoint { file: primary.replica.checkpoint(), at, answers });
        }
    }
    primary.end_entry();
    primary.note_outcome();
    (primary.log, checkpoint.unwrap())
}

/// Executes, and has a follower apply each entry. What the follower makes of them is recorded.
struct Primary {
    shard: Standalone,
    replica: Replica,
    rng: Rng,
    families: Vec<Family>,
    /// The last number of each worker's lane.
    seqs: [u64; WORKERS],
    requests: Vec<(RecordHeader, Vec<u8>)>,
    /// How much the data may grow by each entry.
    room: u64,
    log: Recording,
}

impl Primary {
    fn new(seed: u64) -> Self {
        Self {
            shard: Standalone::new(Replica::new().engine, TIME_MS),
            replica: Replica::new(),
            rng: Rng::new(seed),
            families: families("", |_| true),
            seqs: [0; WORKERS],
            requests: Vec::new(),
            room: u64::MAX / 2,
            log: Recording::default(),
        }
    }

    fn next_command(&mut self) {
        let (op, body) = match self.rng.index(40) {
            0..3 => (RecordOp::Exec, self.transaction()),
            3..7 => (RecordOp::Command, encoded(&self.script())),
            7..12 => (RecordOp::Command, encoded(&self.scripting())),
            12 => (RecordOp::Command, encoded(&self.library())),
            13 => return self.end_a_wait(),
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
        self.shard.time_ms += 2;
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
        for (commands, room) in [(made, self.room), (adding, 0), (adding, 1)] {
            for command in commands {
                self.add_of_client(
                    RecordOp::Command,
                    encoded(&command.split(' ').map(Vec::from).collect()),
                );
            }
            self.end_entry_within(room);
        }
    }

    /// The removals of a refused command are logged.
    fn refuse_with_expired_keys(&mut self) {
        for (command, room) in
            [("SET {06S}due v PX 1", self.room), ("SETRANGE {06S}due 99999 x", 999)]
        {
            self.shard.time_ms += 2;
            let args = command.split(' ').map(Vec::from).collect();
            self.add_of_client(RecordOp::Command, encoded(&args));
            self.end_entry_within(room);
        }
        assert!(self.shard.out.buf.starts_with(b"-OOM"));
    }

    /// Or suspends it.
    fn end_a_wait(&mut self) {
        use UnblockReason::{Error, Gone, Suspended};
        self.end_entry();
        let waiters: Vec<_> = self.shard.engine.waiters_of_absent(&[]).collect();
        let Some(&(worker, _, seq, tag)) = waiters.get(self.rng.index(waiters.len() + 1)) else {
            return;
        };
        let reason = [Error, Gone, Suspended][self.rng.index(3)];
        let body = [&seq.to_le_bytes()[..], &[reason as u8], &tag.to_le_bytes()].concat();
        self.add(RecordOp::Unblock, 0, WorkerId::SHARD, 0, worker.0, &body);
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
            let piece = source.shard.engine.export(self.shard.time_ms, &step, &fetch).unwrap();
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
    }

    fn command(&mut self) -> Args {
        let at = self.rng.index(self.families.len());
        let mut generator = Generator { rng: &mut self.rng, key_prefix: "", faithful: false };
        generator.command(&self.families[at])
    }

    /// Passes its arguments on as commands, so that its effects are of all families.
    fn script(&mut self) -> Args {
        const SCRIPT: &str = "local at, last = 1 while at <= #ARGV do local count = tonumber(ARGV[at]) \
            last = redis.pcall(unpack(ARGV, at + 1, at + count)) at = at + count + 1 end return last";
        let mut args = vec!["EVAL".into(), SCRIPT.into(), "0".into()];
        for _ in 0..=self.rng.index(3) {
            let command = self.command();
            args.push(command.len().to_string().into());
            args.extend(command);
        }
        args
    }

    fn scripting(&mut self) -> Args {
        let command = SCRIPTING[self.rng.index(SCRIPTING.len())];
        let mut fill = |letter| match letter {
            b'#' => b'1' + self.rng.index(3) as u8,
            b'_' => b' ',
            other => other,
        };
        command.split(' ').map(|word| word.bytes().map(&mut fill).collect()).collect()
    }

    fn library(&mut self) -> Args {
        let number = 1 + self.rng.index(3);
        let code = format!(
            "#!lua name=l{number}\nredis.register_function('f{number}', \
             function(keys) return redis.call('append', keys[1], {number}) end)"
        );
        ["FUNCTION", "LOAD", "REPLACE", &code].map(Vec::from).into()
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
        self.shard.time_ms += self.rng.index(3000) as u64;
        let waits: Vec<_> =
            self.shard.engine.due_unblocks(self.shard.time_ms, |_| true).take(100).collect();
        for (worker, slot, seq) in waits {
            assert_eq!(slot, Slot::default());
            let body = [&seq.to_le_bytes()[..], &[UnblockReason::Timeout as u8]].concat();
            self.add(RecordOp::Unblock, 0, WorkerId::SHARD, 0, worker.0, &body);
        }
        let mut due = Vec::new();
        self.shard.engine.due_expired(self.shard.time_ms, 1000, &mut due);
        for (db, _, key) in due.into_iter().filter(|(db, ..)| *db == 0) {
            assert_eq!(db, 0);
            self.add(RecordOp::Expire, 0, WorkerId::SHARD, 0, 0, &encoded(&vec![key]));
        }
        let mut fields = Vec::new();
        self.shard.engine.due_fields(self.shard.time_ms, 1000, &mut fields);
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
        let header = RecordHeader {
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
        };
        self.requests.push((header, body.to_vec()));
    }

    fn end_entry(&mut self) {
        let room = if self.rng.one_in(20) { self.rng.index(200) as u64 } else { self.room };
        // A script that runs out of memory half-way would leave the primary stale.
        let is_plain = |(header, body): &(RecordHeader, Vec<u8>)| {
            header.op == RecordOp::Command && !holdfast_engine::may_run_script(header.op, body)
        };
        let may_be_short = self.log.bytes.len() > 50_000 && self.requests.iter().all(is_plain);
        self.end_entry_within(if may_be_short { room } else { self.room });
    }

    fn end_entry_within(&mut self, room: u64) {
        if self.requests.is_empty() {
            return;
        }
        self.shard.time_ms += self.rng.index(20) as u64;
        self.shard.allowance.grow_to =
            if room == 0 { NO_GROWTH } else { self.shard.engine.growth() + room };
        self.shard.send_batch(&std::mem::take(&mut self.requests));
        self.replica.apply(&self.shard.entry);
        self.log.push(&self.shard.entry);
        // A request that was deferred or met a frozen slot has no place in its lane.
        for (worker, seq) in (1..).map(WorkerId).zip(&mut self.seqs) {
            *seq = self.shard.engine.lane_next(Slot::default(), worker).unwrap_or(1) - 1;
        }
    }

    fn note_outcome(&mut self) {
        assert_eq!(self.shard.engine.digest(), self.replica.engine.digest());
        self.log.note(&self.replica.outcome());
    }
}

fn encoded(args: &Args) -> Vec<u8> {
    let mut body = Vec::new();
    encode::command(&mut body, args.iter().map(Vec::as_slice));
    body
}
