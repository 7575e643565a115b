use super::*;
use crate::checkpoint::CheckpointStep;
use crate::config::EngineLimits;
use crate::effect::Effect;
use crate::keyspace::Clock;
use crate::reply::TOO_LONG;
use crate::{Standalone, visit_loaded_code};
use holdfast_proto::events::EventClasses;
use holdfast_proto::frame::{
    AnswerStatus, BatchHeader, Predecessor, ReadOp, RecordHeader, RecordOp, UnblockReason,
};
use proptest::prelude::*;

#[path = "cost_tests.rs"]
mod costs;
#[path = "eviction_tests.rs"]
mod eviction;
#[path = "growth_tests.rs"]
mod growth;
#[path = "heap_tests.rs"]
pub(crate) mod heap;
#[path = "replica_tests.rs"]
mod replicas;
#[path = "stream_tests.rs"]
mod streams;
#[path = "waiter_tests.rs"]
mod waiters;

/// Proxy workers and their engine under test.
struct Client {
    shard: Standalone,
    /// How much the data may grow by each batch; 0: not at all.
    room: Option<u64>,
    worker: u64,
    next: u64,
    flags: u8,
}

type Answer = (u64, AnswerStatus, String);

impl Client {
    fn new() -> Self {
        Self {
            shard: Standalone::new(Engine::new(EngineConfig::default()), 1_000_000),
            room: Some(u64::MAX / 2),
            worker: 1,
            next: 1,
            flags: 0,
        }
    }

    fn header(&self, op: RecordOp, seq: u64) -> RecordHeader {
        let (flags, worker) = (self.flags, WorkerId(self.worker));
        RecordHeader { flags, worker, seq, first_unacked: seq, tag: seq, ..self.shard.header(op) }
    }

    fn send(&mut self, header: RecordHeader, body: &[u8]) -> Vec<Answer> {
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

    fn begin_batch(&mut self) {
        self.shard.time_ms += 1;
        self.shard.allowance.grow_to = match self.room {
            None => 0,
            Some(0) => crate::NO_GROWTH,
            Some(room) => self.shard.engine.growth() + room,
        };
    }

    /// Sends the next commands of the lane as one batch; how each was answered.
    fn batch(&mut self, commands: &[&str]) -> Vec<AnswerStatus> {
        let request =
            |(seq, command): (u64, &&str)| (self.header(RecordOp::Command, seq), encode(command));
        let requests: Vec<_> = (self.next..).zip(commands).map(request).collect();
        self.begin_batch();
        self.shard.send_batch(&requests);
        self.next = self.shard.header(RecordOp::Command).seq;
        self.shard.out.iter().map(|(completion, _)| completion.status).collect()
    }

    /// As [`Self::run`], for arguments of any bytes.
    fn words(&mut self, words: &[&[u8]]) -> String {
        let (header, mut body) = (self.header(RecordOp::Command, self.next), Vec::new());
        holdfast_proto::resp::encode::command(&mut body, words.iter().copied());
        self.next += 1;
        self.send(header, &body).remove(0).2
    }

    /// Sends the next command of the lane; all answers.
    fn all(&mut self, command: &str) -> Vec<Answer> {
        let header = self.header(RecordOp::Command, self.next);
        self.next += 1;
        self.send(header, &encode(command))
    }

    /// Sends the next command of the lane, which only answers itself.
    fn run(&mut self, command: &str) -> String {
        let mut answers = self.all(command);
        assert_eq!(answers.len(), 1, "{answers:?}");
        answers.remove(0).2
    }

    fn exec(&mut self, watches: &[(u32, u64)], commands: &[&str]) -> Vec<Answer> {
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

    fn watch(&mut self, key: &str) -> (u32, u64) {
        self.watches(key)[0]
    }

    fn watches(&mut self, key: &str) -> Vec<(u32, u64)> {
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

    fn read(&mut self, now_ms: u64, command: &str) -> (ReadOutcome, String) {
        let mut out = Vec::new();
        let body = encode(command);
        let outcome = self.shard.engine.read(now_ms, 0, false, ReadOp::Command, &body, &mut out);
        (outcome, String::from_utf8(out).unwrap())
    }

    /// A record of the primary itself.
    fn own(&mut self, op: RecordOp, tag: u64, body: &[u8]) -> Vec<Answer> {
        let header = RecordHeader { worker: WorkerId::SHARD, seq: 0, tag, ..self.header(op, 0) };
        self.send(header, body)
    }

    fn unblock(&mut self, seq: u64, reason: UnblockReason) -> Vec<Answer> {
        let mut body = seq.to_le_bytes().to_vec();
        body.push(reason as u8);
        self.own(RecordOp::Unblock, self.worker, &body)
    }

    /// Goes on with an engine loaded from a checkpoint of this one.
    fn restart(&mut self) {
        let mut file = Vec::new();
        self.shard.engine.checkpoint_begin();
        while self.shard.engine.checkpoint_step(1 << 20, &mut file) == CheckpointStep::More {}
        let before = self.shard.engine.digest();
        self.shard.engine = Engine::load(EngineConfig::default(), file.as_slice()).unwrap();
        assert_eq!(self.shard.engine.digest(), before);
    }
}

fn encode(command: &str) -> Vec<u8> {
    let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
    let mut raw = Vec::new();
    holdfast_proto::resp::encode::command(&mut raw, args.into_iter());
    raw
}

fn reply(tag: u64, text: &str) -> Answer {
    (tag, AnswerStatus::Reply, text.to_owned())
}

fn blocked(tag: u64) -> Vec<Answer> {
    vec![(tag, AnswerStatus::Blocked, String::new())]
}

#[test]
fn a_quarantined_record_takes_its_place() {
    let mut client = Client::new();
    client.run("SET a 1");
    let header = client.header(RecordOp::Command, 2);
    let time_ms = client.shard.time_ms + 1;
    let batch = BatchHeader { level: crate::LEVEL, count: 1, time_ms, seed: 0, grow_to: 0 };
    client.shard.out.clear();
    client.shard.engine.refuse(&batch, &header, "ERR no", &mut client.shard.out);
    let answered: Vec<_> =
        client.shard.out.iter().map(|(c, text)| (c.tag, text.to_vec())).collect();
    assert_eq!(answered, [(2, b"-ERR no\r\n".to_vec())]);
    // What waits for an earlier one was never tried: it comes again, behind that one.
    let after = Some(Predecessor { slot: Slot::of_key(b"a"), seq: 2 });
    let early = RecordHeader { after, first_unacked: 2, ..client.header(RecordOp::Command, 3) };
    client.shard.out.clear();
    client.shard.engine.refuse(&batch, &early, "ERR no", &mut client.shard.out);
    let status: Vec<_> = client.shard.out.iter().map(|(completion, _)| completion.status).collect();
    assert_eq!(status, [AnswerStatus::Busy]);
    // It is not executed when it is sent again, and what follows is.
    assert_eq!(client.send(header, &encode("RPUSH k x"))[0].2, "-ERR no\r\n");
    client.next = 3;
    assert_eq!(client.run("RPUSH k y"), ":1\r\n");
}

#[test]
fn sets_and_gets() {
    let mut client = Client::new();
    assert_eq!(client.run("SET k hello"), "+OK\r\n");
    assert_eq!(client.run("GET k"), "$5\r\nhello\r\n");
    assert_eq!(client.run("set k 12"), "+OK\r\n");
    assert_eq!(client.run("get k"), "$2\r\n12\r\n");
    assert_eq!(client.shard.engine.key_count(0), 1);
}

// ---- lanes -----------------------------------------------------------------------------------------

#[test]
fn a_repeated_record_gets_the_kept_reply() {
    let mut client = Client::new();
    assert_eq!(client.run("INCR n"), ":1\r\n");
    assert_eq!(client.run("GETSET n 7"), "$1\r\n1\r\n");
    for restarted in [false, true] {
        for (seq, text) in [(1, ":1\r\n"), (2, "$1\r\n1\r\n")] {
            // The worker has not confirmed anything yet.
            let header =
                RecordHeader { first_unacked: 1, tag: 99, ..client.header(RecordOp::Command, seq) };
            let answers = client.send(header, &encode("SET n 0"));
            if seq == 2 {
                assert_eq!(answers, [reply(99, text)], "restarted: {restarted}");
            } else {
                // Record 2 said that 1 was answered.
                assert_eq!(answers[0].1, AnswerStatus::Reply);
                assert!(answers[0].2.starts_with("-ERR"), "{answers:?}");
            }
        }
        client.restart();
    }
    assert_eq!(client.run("GET n"), "$1\r\n7\r\n");
}

#[test]
fn errors_use_their_seq() {
    let mut client = Client::new();
    assert!(client.run("GET").starts_with("-ERR wrong number of arguments for 'get'"));
    assert!(client.run("NOSUCH a").starts_with("-ERR unknown command 'NOSUCH'"));
    assert_eq!(client.shard.engine.lane_next(Slot::default(), WorkerId(1)), Some(3));
}

#[test]
fn a_gap_is_refused() {
    let mut client = Client::new();
    client.run("SET k 1");
    let header = client.header(RecordOp::Command, 3);
    let answers = client.send(header, &encode("SET k 3"));
    assert_eq!(answers[0].1, AnswerStatus::Gap);
    assert_eq!(client.shard.out.buf, 2u64.to_le_bytes());
    assert_eq!(client.run("GET k"), "$1\r\n1\r\n");
}

#[test]
fn a_checkpoint_is_whole_after_any_number_that_were_given_up() {
    let mut client = Client::new();
    client.shard.engine.checkpoint_begin();
    client.run("SET k v");
    client.shard.engine.checkpoint_abort();
    for _ in 1..u16::MAX {
        client.shard.engine.space.next_checkpoint_number();
    }
    client.restart();
    assert_eq!(client.run("EXISTS k"), ":1\r\n");
}

#[test]
fn a_record_is_not_executed_before_its_clients_earlier_one() {
    let mut client = Client::new();
    let (first, second) = (Slot::of_key(b"a"), Slot::of_key(b"b"));
    let record = |slot, seq, after| {
        let header = Client::new().header(RecordOp::Command, seq);
        RecordHeader { slot, after, ..header }
    };
    let after = Some(Predecessor { slot: first, seq: 1 });
    let [earlier, later] = ["APPEND b 1", "APPEND b 2"].map(encode);
    // The first one was refused on its way; so is the second, and keeps its place.
    let busy = [(1, AnswerStatus::Busy, String::new())];
    assert_eq!(client.send(record(second, 1, after), &later), busy);
    assert_eq!(client.send(record(first, 1, None), &earlier), [reply(1, ":1\r\n")]);
    assert_eq!(client.send(record(second, 1, after), &later), [reply(1, ":2\r\n")]);
    // What was executed is answered, whatever it was to wait for.
    let missing = Some(Predecessor { slot: first, seq: 9 });
    assert_eq!(client.send(record(second, 1, missing), &later), [reply(1, ":2\r\n")]);
    assert_eq!(client.read(1, "GET b").1, "$2\r\n12\r\n");
}

/// The body of a record that retires one worker.
fn workers(one: u64) -> Vec<u8> {
    [one.to_le_bytes(), one.to_le_bytes()].concat()
}

#[test]
fn an_unknown_lane_begins_at_1_only() {
    let mut client = Client::new();
    let header = client.header(RecordOp::Command, 2);
    assert_eq!(client.send(header, &encode("SET k 1"))[0].1, AnswerStatus::SessionExpired);
    let overtaking = RecordHeader { first_unacked: 1, ..header };
    assert_eq!(client.send(overtaking, &encode("SET k 1"))[0].1, AnswerStatus::Gap);
    assert_eq!(client.run("SET k 1"), "+OK\r\n");
    client.own(RecordOp::RetireWorker, 0, &workers(1));
    assert_eq!(client.all("SET k 2")[0].1, AnswerStatus::SessionExpired);
    client.next = 1;
    assert_eq!(client.all("SET k 2")[0].1, AnswerStatus::SessionExpired);
    client.worker = 2;
    client.next = 1;
    assert_eq!(client.run("GET k"), "$1\r\n1\r\n");
}

// ---- transactions ------------------------------------------------------------------------------------

#[test]
fn exec_runs_all_or_nothing() {
    let mut client = Client::new();
    let answers = client.exec(&[], &["SET k 1", "INCR k", "LPUSH k x", "NOSUCH"]);
    assert!(answers[0].2.starts_with("*4\r\n+OK\r\n:2\r\n-WRONGTYPE"), "{answers:?}");
    let watch = client.watch("k");
    assert_eq!(client.exec(&[watch], &["INCR k"])[0].2, "*1\r\n:3\r\n");
    assert_eq!(client.exec(&[watch], &["INCR k"])[0].2, "*-1\r\n");
    assert_eq!(client.run("GET k"), "$1\r\n3\r\n");
}

#[test]
fn a_transaction_of_an_import_is_executed_only_at_its_mark() {
    for (key, count) in [("holdfast:import:1", 1), ("k", 3)] {
        let mut client = Client::new();
        let commands = [&format!("SET {key} 5 IFEQ 5"), "INCR n", &format!("SET {key} 9")];
        client.run(&format!("SET {key} 5"));
        client.exec(&[], &commands);
        client.exec(&[], &commands);
        client.run(&format!("DEL {key}"));
        assert_eq!(client.exec(&[], &commands)[0].2 == "*-1\r\n", count == 1);
        assert_eq!(client.run("GET n"), format!("$1\r\n{count}\r\n"));
    }
}

#[test]
fn a_transaction_of_an_import_ends_at_a_write_that_fails() {
    for (key, mark) in [("holdfast:import:1", "x"), ("k", "9")] {
        let mut client = Client::new();
        client.run(&format!("SET {key} 5"));
        let (first, last) = (format!("SET {key} x IFEQ 5"), format!("SET {key} 9"));
        let answers = client.exec(&[], &[&first, "INCR n", "LPUSH n a", &last]);
        assert!(answers[0].2.starts_with("*4\r\n+OK\r\n:1\r\n-WRONGTYPE"), "{answers:?}");
        assert_eq!(client.run(&format!("GET {key}")), format!("$1\r\n{mark}\r\n"));
    }
}

#[test]
fn select_inside_exec_lasts_to_its_end() {
    let mut client = Client::new();
    let commands = ["SET k 0", "SELECT 3", "SET k 3", "SELECT 99", "SELECT x", "GET k"];
    assert_eq!(
        client.exec(&[], &commands)[0].2,
        "*6\r\n+OK\r\n+OK\r\n+OK\r\n-ERR DB index is out of range\r\n\
         -ERR value is not an integer or out of range\r\n$1\r\n3\r\n"
    );
    assert_eq!(client.run("GET k"), "$1\r\n0\r\n");
}

#[test]
fn watches_see_every_kind_of_change() {
    for change in [
        "SET k 2",
        "DEL k",
        "RENAME k other",
        "EXPIRE k 100",
        "FLUSHALL",
        "SWAPDB 0 1",
        "APPEND k x",
    ] {
        let mut client = Client::new();
        client.run("SET k 1");
        let watch = client.watch("k");
        client.run(change);
        assert_eq!(client.exec(&[watch], &["GET k"])[0].2, "*-1\r\n", "{change}");
    }
    let mut client = Client::new();
    client.run("SET k 1 PX 50");
    let watch = client.watch("k");
    client.shard.time_ms += 100;
    client.own(RecordOp::Expire, 0, &encode("k"));
    assert_eq!(client.exec(&[watch], &["GET k"])[0].2, "*-1\r\n");
}

#[test]
fn no_busy_key_keeps_others_from_their_transactions() {
    let mut client = Client::new();
    client.run("SET busy 0");
    let busy = client.watch("busy");
    let shares = |key: &String| client.watch(key).0 as u16 == busy.0 as u16;
    let other = (0..).map(|number| format!("k{number}")).find(shares).unwrap();
    let watch = client.watch(&other);
    client.run("INCR busy");
    assert_eq!(client.exec(&[watch], &["EXISTS none"])[0].2, "*1\r\n:0\r\n");
    assert_eq!(client.exec(&[busy], &["EXISTS none"])[0].2, "*-1\r\n");
    client.run(&format!("SET {other} 1"));
    assert_eq!(client.exec(&[watch], &["EXISTS none"])[0].2, "*-1\r\n");
}

#[test]
fn a_watch_ends_with_its_keys_time() {
    let mut client = Client::new();
    client.run("SET later 1 PX 5000");
    client.run("SET k 1 PX 50");
    let watches = client.watches("none k later");
    client.shard.time_ms += 48;
    assert_eq!(client.exec(&watches, &["EXISTS k"])[0].2, "*1\r\n:1\r\n");
    assert_eq!(client.exec(&watches, &["EXISTS k"])[0].2, "*-1\r\n");
}

// ---- expiry ------------------------------------------------------------------------------------------

#[test]
fn keys_expire_at_apply_and_reads_never_go_back() {
    let mut client = Client::new();
    client.run("SET k 1 PX 100");
    let due = client.shard.time_ms + 100;
    assert_eq!(client.read(due - 1, "GET k"), (ReadOutcome::Done, "$1\r\n1\r\n".to_owned()));
    assert_eq!(client.read(due, "GET k"), (ReadOutcome::Expired, String::new()));
    assert_eq!(client.read(due, "KEYS *"), (ReadOutcome::Expired, String::new()));
    client.shard.time_ms = due;
    client.own(RecordOp::Tick, 0, &[]);
    assert_eq!(client.read(due, "GET k"), (ReadOutcome::Done, "$-1\r\n".to_owned()));
    assert_eq!(client.shard.engine.key_count(0), 1, "reads do not delete");
    assert_eq!(client.run("GET k"), "$-1\r\n");
    assert_eq!(client.shard.engine.key_count(0), 0);
    assert_eq!(client.shard.engine.stats().expired_keys, 1);
}

/// All clocks were a day ahead, and then right.
#[test]
fn times_to_live_outlast_a_clock_that_is_set_and_moments_stay() {
    const DAY: i64 = 86_400_000;
    let mut client = Client::new();
    let set_clock = |client: &mut Client, ahead_ms: i64| {
        client.own(RecordOp::SetClock, 0, &ahead_ms.to_le_bytes());
        client.restart();
    };
    client.run("SET lock me PX 60000");
    let lock_ends = client.shard.time_ms + 60_000;
    client.run(&format!("SET moment x PXAT {}", client.shard.time_ms as i64 + DAY + 5000));
    set_clock(&mut client, DAY);
    assert_eq!(client.run("PTTL lock"), format!(":{}\r\n", lock_ends - client.shard.time_ms));
    let shown = lock_ends as i64 + DAY;
    assert_eq!(client.run("PEXPIRETIME lock"), format!(":{shown}\r\n"));
    assert!(client.run("PTTL moment").starts_with(":49"), "due in nearly 5 s by that clock");
    assert!(
        client.run("XADD s * f v").contains(&format!("{}-0", client.shard.time_ms as i64 + DAY))
    );
    client.run(&format!("PEXPIREAT lock {}", shown + 5));
    client.run("SET other me PX 60000");
    set_clock(&mut client, 0);
    assert!(
        client.run("PTTL lock").starts_with(":86"),
        "a moment by now, of the clock that was wrong"
    );
    assert!(client.run("PTTL other").starts_with(":59"));
    let due = client.shard.time_ms + 100_000;
    let mut found = Vec::new();
    client.shard.engine.due_expired(due, 1000, &mut found);
    assert_eq!(found.iter().map(|(_, _, key)| &key[..]).collect::<Vec<_>>(), [b"other"]);
}

/// Trimming goes by whole nodes, so the limits come from the log and outlast restarts.
#[test]
fn limits_of_encodings_are_replicated() {
    let mut client = Client::new();
    let limits = EngineLimits {
        hash_max_listpack_entries: 2,
        stream_node_max_entries: 2,
        ..EngineLimits::REDIS
    };
    client.own(RecordOp::SetLimits, 0, &limits.to_bytes());
    client.restart();
    client.run("HSET h a 1 b 2 c 3");
    assert_eq!(client.run("OBJECT ENCODING h"), "$9\r\nhashtable\r\n");
    for entry in 1..6 {
        client.run(&format!("XADD x {entry} f v"));
    }
    // Whole nodes go.
    assert_eq!(client.run("XTRIM x MAXLEN ~ 2"), ":2\r\n");
}

#[test]
fn what_scripts_run_is_told_to_those_who_want_to_know() {
    let mut client = Client::new();
    let script =
        "EVAL redis.call('SELECT','3')redis.pcall('NOSUCH')return(redis.call('get','k')) 0";
    let called = |client: &mut Client, watched| {
        client.shard.engine.watch(watched);
        client.run(script);
        let effects = std::mem::take(&mut client.shard.out.effects);
        let mut read = Vec::new();
        client.read(client.shard.time_ms, &script.replace("EVAL", "EVAL_RO"));
        client.shard.engine.take_read_effects(&mut read);
        assert_eq!(effects, read);
        effects
    };
    assert_eq!(called(&mut client, Watched::default()), []);
    let told = ["SELECT 3", "get k"]
        .map(|command| Effect::Called { db: 3, command: encode(command).into() });
    assert_eq!(called(&mut client, Watched { calls: true, ..Watched::default() }), told);
}

#[test]
fn due_keys_are_found_once() {
    let mut client = Client::new();
    for key in 0..500 {
        client.run(&format!("SET key{key} x PX {}", 1000 + key));
        client.run(&format!("SET later{key} x EX 1000000"));
    }
    let now_ms = client.shard.time_ms + 10_000;
    let mut found = Vec::new();
    while client.shard.engine.due_expired(now_ms, 20, &mut found) {}
    assert_eq!(found.len(), 500);
    let mut again = Vec::new();
    client.shard.engine.due_expired(now_ms, 10_000, &mut again);
    assert_eq!(again, []);
    // Nobody deleted them: they come again.
    client.shard.engine.due_expired(now_ms + 2000, 10_000, &mut again);
    assert_eq!(again.len(), 500);
    client.shard.time_ms = now_ms;
    for (_, _, key) in found {
        let key = String::from_utf8(key).unwrap();
        client.own(RecordOp::Expire, 0, &encode(&key));
    }
    assert_eq!(
        (client.shard.engine.key_count(0), client.shard.engine.expires_count(0)),
        (500, 500)
    );
}

#[test]
fn the_search_for_expired_keys_goes_on_when_its_slot_was_emptied() {
    let mut client = Client::new();
    (0..100).for_each(|key| drop(client.run(&format!("SET {{b}}{key} v PX 5000"))));
    client.run("SET a v PX 5000");
    let (later, mut found) = (client.shard.time_ms + 9000, Vec::new());
    assert!(client.shard.engine.due_expired(later, 10, &mut found));
    (0..100).for_each(|key| drop(client.run(&format!("DEL {{b}}{key}"))));
    assert!(!client.shard.engine.due_expired(later, 10, &mut found));
    assert_eq!(found.last().unwrap().2, b"a");
}

#[test]
fn a_read_refuses_writes() {
    let mut client = Client::new();
    assert_eq!(client.read(0, "SET k 1").0, ReadOutcome::NotReadOnly);
    assert_eq!(client.read(0, "GETEX k").0, ReadOutcome::NotReadOnly);
    assert_eq!(client.read(0, "OBJECT ENCODING k").0, ReadOutcome::Done);
}

#[test]
fn after_a_recovery_no_session_and_no_watched_version_holds() {
    let mut client = Client::new();
    assert_eq!(client.run("SET k 1"), "+OK\r\n");
    let (index, version) = client.watch("k");
    // It changed once more, and that is lost: the next change must not bring this version back.
    let lost = (index, version + 1);
    assert_eq!(client.all("BLPOP a 0"), blocked(2));
    let told = client.own(RecordOp::Recover, 0, &[]);
    assert_eq!(told, [(2, AnswerStatus::SessionExpired, String::new())]);
    assert_eq!(client.all("SET k 2")[0].1, AnswerStatus::SessionExpired);
    (client.worker, client.next) = (client.worker + 1, 1);
    assert_eq!(client.run("SET k 2"), "+OK\r\n");
    for watched in [(index, version), lost] {
        assert_eq!(client.exec(&[watched], &["SET k 3"])[0].2, "*-1\r\n");
    }
    client.restart();
    assert_eq!(client.run("GET k"), "$1\r\n2\r\n");
}

// ---- blocking ----------------------------------------------------------------------------------------

#[test]
fn who_waits_is_told_when_its_session_ends() {
    let mut client = Client::new();
    assert_eq!(client.all("BLPOP a 0"), blocked(1));
    assert_eq!(client.all("BLPOP b 1"), blocked(2));
    let worker = client.worker;
    let ended = |tag| (tag, AnswerStatus::SessionExpired, String::new());
    let told = client.own(RecordOp::RetireWorker, 0, &workers(worker));
    assert_eq!(told, [ended(1), ended(2)]);
    assert_eq!(client.own(RecordOp::RetireWorker, 0, &workers(worker)), []);
    // What comes now is not given to anybody.
    client.worker += 1;
    client.next = 1;
    assert_eq!(client.run("RPUSH a x"), ":1\r\n");
}

#[test]
fn code_that_a_transaction_loads_is_seen_before_the_log() {
    let commands = [
        "SET script load",
        "script load 12345",
        "EVAL 12345 0",
        "FUNCTION RESTORE 12",
        "FUNCTION LOAD 12",
        "FUNCTION LOAD REPLACE 123",
    ];
    let mut body = vec![0, 0, commands.len() as u8, 0, 0, 0];
    commands.iter().for_each(|command| body.extend_from_slice(&encode(command)));
    body.extend_from_slice(&holdfast_proto::migration::stamp(1));
    let mut seen = Vec::new();
    visit_loaded_code(RecordOp::Exec, &body, |code, bytes| seen.push((code.len(), bytes)));
    assert_eq!(seen, [(5, 5), (2, 0), (2, 2), (3, 3)]);
}

#[test]
fn a_dump_of_libraries_counts_as_it_will_be_unpacked() {
    let mut dump = Vec::new();
    for _ in 0..2 {
        dump.push(crate::rdb::opcode::FUNCTION_2);
        crate::rdb::encode::StringWriter::compressing().string(&[b'-'; 100_000], &mut dump);
    }
    dump.extend_from_slice(&[0; crate::rdb::DUMP_FOOTER_LEN]);
    assert!(dump.len() < 10_000);
    let (words, mut body, mut seen) =
        ([b"FUNCTION", &b"RESTORE"[..], &dump, b"FLUSH"], Vec::new(), 0);
    holdfast_proto::resp::encode::command(&mut body, words.into_iter());
    visit_loaded_code(RecordOp::Command, &body, |_, bytes| seen += bytes);
    assert_eq!(seen, 200_000);
}

#[test]
fn a_payload_may_come_in_pieces() {
    let payload =
        crate::rdb::payload::write(crate::value::ValueRef::Str(b"a long value"), 0, false);
    let mut client = Client::new();
    let mut run = |words: &[&[u8]]| client.words(words);
    run(&[b"RPUSH", b"k", &payload[..3], &payload[3..9]]);
    assert!(
        run(&[b"RESTORE", b"k", b"0", &payload[10..], b"REPLACE", b"JOIN"]).contains("checksum")
    );
    assert_eq!(run(&[b"RESTORE", b"k", b"0", &payload[9..], b"REPLACE", b"JOIN"]), "+OK\r\n");
    assert_eq!(run(&[b"GET", b"k"]), "$12\r\na long value\r\n");
    // Pieces end anywhere, also within the footer.
    for at in 0..=payload.len() {
        run(&[b"RPUSH", b"j", &payload[..at / 2], b"", &payload[at / 2..at]]);
        assert_eq!(run(&[b"RESTORE", b"j", b"0", &payload[at..], b"REPLACE", b"JOIN"]), "+OK\r\n");
        assert_eq!(run(&[b"GETDEL", b"j"]), "$12\r\na long value\r\n");
    }
    // They are used up while the value is made, whatever comes of it.
    let mut damaged = vec![99, 9, 0];
    damaged.extend(crate::rdb::crc64::update(0, &damaged).to_le_bytes());
    run(&[b"RPUSH", b"j", &damaged]);
    assert!(run(&[b"RESTORE", b"j", b"0", b"", b"REPLACE", b"JOIN"]).contains("Bad data"));
    assert_eq!(run(&[b"EXISTS", b"j"]), ":0\r\n");
}

// ---- accounts and determinism --------------------------------------------------------------------------

#[test]
fn effects_are_told_to_who_watches_and_cost_nothing_else() {
    let mut c = Client::new();
    c.run("SET k 1");
    assert!(c.shard.out.effects.is_empty());
    let publications = true;
    c.shard.engine.watch(Watched {
        events: EventClasses::ALL,
        keys: true,
        publications,
        calls: false,
    });
    c.run("SET k 2 PX 5");
    let set = event(EventClasses::STRING, "set", "k");
    let expire = event(EventClasses::GENERIC, "expire", "k");
    assert_eq!(c.shard.out.effects, [changed("k"), set, expire]);
    c.exec(&[], &["PUBLISH news hello", "SPUBLISH part x"]);
    let published = |channel: &str, message: &str, sharded| Effect::Published {
        channel: channel.as_bytes().into(),
        message: message.as_bytes().into(),
        sharded,
    };
    assert_eq!(
        c.shard.out.effects,
        [published("news", "hello", false), published("part", "x", true)]
    );
    c.shard.time_ms += 10;
    c.run("DEL k");
    assert_eq!(c.shard.out.effects, [changed("k"), event(EventClasses::EXPIRED, "expired", "k")]);
    c.run("FLUSHALL");
    assert_eq!(c.shard.out.effects, [Effect::AllChanged]);
}

#[test]
fn a_bitfield_that_only_makes_room_has_no_event() {
    let mut c = Client::new();
    let empty = c.shard.engine.space.memory();
    c.shard.engine.watch(Watched { events: EventClasses::ALL, keys: true, ..Watched::default() });
    let refused = "BITFIELD k OVERFLOW FAIL SET u8 80000 300";
    let setbit = event(EventClasses::STRING, "setbit", "k");
    assert_eq!(c.run(refused), "*1\r\n$-1\r\n");
    // It is there and longer than before, which transactions and caches must know.
    assert_eq!(c.shard.out.effects, [changed("k")]);
    assert_eq!(c.run("STRLEN k"), ":10001\r\n");
    assert!(c.shard.engine.space.memory() > empty + 10_000);
    c.run(refused);
    assert!(c.shard.out.effects.is_empty());
    c.run("DEL k");
    assert_eq!(c.shard.engine.space.memory(), empty);
    // What one operation may not do, another may.
    c.run(&format!("{refused} SET u8 0 0"));
    assert_eq!(c.shard.out.effects, [changed("k"), setbit]);
}

#[test]
fn a_pfadd_that_ends_with_an_error_has_no_event() {
    let mut c = Client::new();
    // A sparse HyperLogLog that ends 255 registers before the last one.
    c.run(&format!("SET k HYLL\u{1}{}\u{7f}\0", "\0".repeat(11)));
    c.shard.engine.watch(Watched { events: EventClasses::ALL, keys: true, ..Watched::default() });
    let elements: String = (0..300).map(|number| format!(" {number}")).collect();
    let before = c.run("GET k");
    let reply = c.run(&format!("PFADD k{elements}"));
    assert_eq!(reply, "-INVALIDOBJ Corrupted HLL object detected\r\n");
    assert_eq!(c.shard.out.effects, [changed("k")]);
    let after = c.run("GET k");
    assert!(after.len() > before.len(), "the first elements were added");
}

fn changed(key: &str) -> Effect {
    Effect::Changed { key: key.as_bytes().into() }
}

fn event(class: EventClasses, event: &'static str, key: &str) -> Effect {
    Effect::Event { class, event, db: 0, key: key.as_bytes().into() }
}

#[test]
fn without_replicas_commands_that_write_are_refused() {
    let mut client = Client::new();
    client.run("SET key x");
    client.flags = flags::NO_REPLICAS;
    let error = "-NOREPLICAS Not enough good replicas to write.\r\n";
    assert_eq!((client.run("DEL key"), client.run("SET key y")), (error.into(), error.into()));
    assert_eq!(client.run("EVAL return(redis.call('GET','key')) 0"), "$1\r\nx\r\n");
    let refused = client.run("EVAL return(redis.call('DEL','key')) 0");
    assert!(refused.starts_with("-NOREPLICAS Not enough good replicas to write."), "{refused}");
    // One that declares itself is refused as a whole.
    assert_eq!(client.run("EVAL #!lua\nreturn(1) 0"), error);
    assert_eq!(client.run("EVAL #!lua\tflags=no-writes\nreturn(1) 0"), ":1\r\n");
    let mut exec = |commands: &[&str]| client.exec(&[], commands).remove(0).2;
    let aborted = format!("-EXECABORT Transaction discarded because of: {}", &error[1..]);
    assert_eq!(exec(&["GET key", "SET key y"]), aborted);
    assert_eq!(exec(&["GET key"]), "*1\r\n$1\r\nx\r\n");
}

#[test]
fn a_loaded_key_is_idle_since_its_checkpoint() {
    let mut client = Client::new();
    client.run("SET k v");
    client.restart();
    client.shard.time_ms += 7000;
    assert_eq!(client.run("OBJECT IDLETIME k"), ":7\r\n");
}

#[test]
fn debug_object_tells_of_a_value_as_redis_does() {
    let mut client = Client::new();
    client.run("SET s x");
    client.run("SET i 12");
    client.run("HSET h f v");
    let told = |encoding: &str, refcount: i64, length: usize| {
        format!(
            "+Value at:0x0 refcount:{refcount} encoding:{encoding} serializedlength:{length} \
             lru:1000 lru_seconds_idle:0\r\n"
        )
    };
    assert_eq!(client.run("DEBUG OBJECT s"), told("embstr", 1, 2));
    assert_eq!(client.run("DEBUG OBJECT i"), told("int", i32::MAX.into(), 2));
    assert_eq!(client.run("DEBUG OBJECT h"), told("listpack", 1, 14));
    assert_eq!(client.run("DEBUG OBJECT none"), "-ERR no such key\r\n");
}

/// As a stock server: a set has no order to keep, so it is stored in that of its members, or against it.
#[test]
fn a_set_is_stored_in_the_order_asked_for() {
    let mut client = Client::new();
    client.run("SADD s 1 2 3 10 a b");
    client.run("SORT s BY nosort DESC LIMIT 0 2 STORE d");
    assert_eq!(client.run("LRANGE d 0 -1"), "*2\r\n$1\r\nb\r\n$1\r\na\r\n");
    client.run("SORT s BY nosort STORE d");
    assert_eq!(client.run("LRANGE d 0 1"), "*2\r\n$1\r\n1\r\n$2\r\n10\r\n");
}

/// A script has a set in another order than its follower would, and so looks up other keys.
#[test]
fn a_sort_in_a_script_deletes_no_expired_key_that_a_follower_keeps() {
    let (mut client, mut follower) = (Client::new(), Engine::new(EngineConfig::default()));
    let sort = "EVAL return(redis.call('sort','s','by','nosort','limit',0,1,'get','w*')) 0";
    for command in ["SADD s 2 10", "SET w2 x PX 1", "SET w10 x PX 1", sort] {
        client.run(command);
        follower.apply_entry(&client.shard.entry, &mut Outcomes::new()).unwrap();
    }
    assert_eq!(client.shard.engine.digest(), follower.digest());
}

#[test]
fn the_slots_and_what_is_common_weigh_what_maxmemory_counts() {
    let mut client = Client::new();
    for key in 0..5000 {
        client.run(&format!("SET {key} x EX 1000"));
    }
    client.run(&format!("EVAL return--{} 0", "x".repeat(100_000)));
    let step = holdfast_proto::v1::MoveStep { last: 16_383, ..Default::default() };
    let engine = &client.shard.engine;
    let slots: u64 = engine.weigh(&step).unwrap().iter().map(|slot| slot.bytes).sum();
    let counted = engine.memory_used() - engine.clients_memory();
    assert!(counted.abs_diff(slots as usize + engine.common_memory()) < 5000, "{counted} {slots}");
}

#[test]
fn a_slot_weighs_its_few_large_values_among_many_small_ones() {
    let mut client = Client::new();
    for key in 0..1000 {
        client.run(&format!("SET {{q}}{key} x"));
    }
    client.run("SETRANGE {q}1 5000000 x");
    let slot = Slot::of_key(b"q").get().into();
    let step = holdfast_proto::v1::MoveStep { first: slot, last: slot, ..Default::default() };
    let megabytes =
        |client: &Client| client.shard.engine.weigh(&step).unwrap()[0].bytes / 1_000_000;
    assert!((5..=7).contains(&megabytes(&client)), "{}", megabytes(&client));
    client.run("DEL {q}1");
    assert_eq!(megabytes(&client), 0);
}

#[test]
fn a_shard_tells_of_the_marks_of_restores_and_imports() {
    let mut client = Client::new();
    for (command, expected) in [
        ("SET holdfast:other 1", false),
        ("SET holdfast:restoring mine", false),
        (
            r"EVAL redis.call('SET',KEYS[1],';\032run\0320123456789abcdef') 1 holdfast:restoring",
            true,
        ),
        ("FLUSHALL", false),
        ("HSET holdfast:import phase filling", true),
        ("HSET holdfast:import phase finished", false),
    ] {
        client.run(command);
        assert_eq!(client.shard.engine.is_being_filled(), expected, "{command}");
    }
}
