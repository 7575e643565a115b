//! Two engines, and the slot of the tag `{m}` on its way from one to the other.

use super::MoveError;
use crate::{CheckpointStep, Engine, EngineConfig, Standalone, Watched};
use holdfast_proto::events::EventClasses;
use holdfast_proto::frame::{AnswerStatus, ReadOp, RecordHeader, RecordOp, UnblockReason};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::migration::{SlotSet, stamp};
use holdfast_proto::resp::encode;
use holdfast_proto::slot::Slot;
use holdfast_proto::snapshot_read::{Step, Trailer};
use holdfast_proto::transaction::update::Kind;
use holdfast_proto::transaction::{Id, Replies};
use holdfast_proto::v1;
use holdfast_proto::v1::move_step::Action;
use prost::Message;

const FREEZE: Action = Action::Freeze(v1::FreezeSlots {});

fn slot() -> Slot {
    Slot::of_key(b"{m}")
}

fn step(action: Action) -> v1::MoveStep {
    let slot = slot().get().into();
    v1::MoveStep { id: 1, first: slot, last: slot, action: Some(action), ..Default::default() }
}

struct Shard {
    primary: Standalone,
    db: u16,
}

impl Shard {
    fn new(hash_seed: u64) -> Self {
        let engine = Engine::new(EngineConfig { hash_seed, ..EngineConfig::default() });
        Self { primary: Standalone::new(engine, 1_700_000_000_000), db: 0 }
    }

    fn apply(&mut self, op: RecordOp, worker: WorkerId, slot: Slot, body: &[u8]) {
        let seq = self.primary.engine.lane_next(slot, worker).unwrap_or(1);
        let header = RecordHeader {
            op,
            flags: 0,
            db: self.db,
            slot,
            worker,
            seq,
            first_unacked: 1,
            after: None,
            tag: seq,
            body_len: 0,
        };
        self.primary.send(header, body);
    }

    /// The words of all answers to the last record.
    fn answers(&self) -> String {
        let words = self.primary.out.iter().map(|(completion, payload)| match completion.status {
            AnswerStatus::Reply => String::from_utf8_lossy(payload).trim().replace("\r\n", " "),
            status => format!("{status:?}"),
        });
        words.collect::<Vec<_>>().join(", ")
    }

    /// As from a proxy whose map has this epoch.
    fn run_at(&mut self, epoch: u64, command: &str) -> String {
        let (words, mut body) =
            (command.split(' ').map(str::as_bytes).collect::<Vec<_>>(), Vec::new());
        encode::command(&mut body, words.iter().copied());
        body.extend(stamp(epoch));
        let key = words.iter().find(|word| word.starts_with(b"{"));
        self.apply(
            RecordOp::Command,
            WorkerId(1),
            key.map_or_else(Slot::default, |key| Slot::of_key(key)),
            &body,
        );
        self.answers()
    }

    fn run(&mut self, command: &str) -> String {
        self.run_at(self.primary.engine.slots_epoch(), command)
    }

    fn take(&mut self, step: &v1::MoveStep) -> Result<(), MoveError> {
        self.apply(RecordOp::MoveSlots, WorkerId::SHARD, Slot::default(), &step.encode_to_vec());
        self.primary.out.steps[0].1
    }

    fn settle(&mut self, slots_epoch: u64, owns: bool) {
        let owned = SlotSet::all().without(&(!owns).then(slot).into_iter().collect()).ranges();
        self.take(&v1::MoveStep { slots_epoch, ..step(Action::Settle(v1::SettleSlots { owned })) })
            .unwrap();
    }

    fn restart(&mut self) {
        let (mut file, digest) = (Vec::new(), self.primary.engine.digest());
        self.primary.engine.checkpoint_begin();
        while self.primary.engine.checkpoint_step(1 << 20, &mut file) == CheckpointStep::More {}
        self.primary.engine = Engine::load(EngineConfig::default(), &file[..]).unwrap();
        assert_eq!(self.primary.engine.digest(), digest);
    }
}

struct Pair {
    source: Shard,
    target: Shard,
    /// The last that was fetched.
    piece: v1::MovePiece,
    /// At first less than most items.
    piece_len: u32,
    target_is_new: bool,
}

impl Pair {
    fn with(commands: &[&str]) -> Self {
        let mut pair = Self {
            source: Shard::new(1),
            target: Shard::new(2),
            piece: Default::default(),
            piece_len: 20,
            target_is_new: true,
        };
        pair.write(commands);
        pair
    }

    fn write(&mut self, commands: &[&str]) {
        commands
            .iter()
            .for_each(|command| assert!(!self.source.run(command).starts_with('-'), "{command}"));
    }

    /// One piece.
    fn carry(&mut self) -> Result<(), MoveError> {
        let offset = self.piece.offset + self.piece.data.len() as u64;
        let fetch =
            v1::FetchPiece { offset, len_max: self.piece_len, libraries: self.target_is_new };
        self.piece = self.source.primary.engine.export(
            self.source.primary.time_ms,
            &step(Action::Fetch(fetch)),
            &fetch,
        )?;
        self.stage()
    }

    fn stage(&mut self) -> Result<(), MoveError> {
        self.target.take(&step(Action::Stage(self.piece.clone())))
    }

    fn copy(&mut self) {
        while !self.piece.caught_up {
            self.carry().unwrap();
        }
    }

    fn seal(&mut self) -> Result<(), MoveError> {
        self.source.take(&step(FREEZE))?;
        while !self.piece.last {
            self.carry()?;
        }
        Ok(())
    }

    fn commit(&mut self) {
        self.source.restart();
        self.target.restart();
        self.source.settle(1, false);
        self.target.settle(1, true);
    }
}

#[test]
fn what_is_staged_is_counted_until_it_is_installed() {
    let mut pair = Pair::with(&[&format!("SET {{m}}a {}", "x".repeat(1000))]);
    pair.copy();
    pair.seal().unwrap();
    pair.target.restart();
    assert!(pair.target.primary.engine.staged_bytes() > 1000);
    pair.commit();
    assert_eq!(pair.target.primary.engine.staged_bytes(), 0);
}

#[test]
fn what_changes_during_the_copy_arrives_and_nothing_shows_before_the_commit() {
    let mut pair = Pair::with(&[
        "MSET {m}a 1 {m}gone 1 {m}ttl 1 {s} 1",
        "XADD {m}x 1-1 f v",
        "XGROUP CREATE {m}x g 0",
    ]);
    pair.copy();
    pair.write(&[
        "INCR {m}a",
        "DEL {m}gone",
        "PEXPIRE {m}ttl 500",
        "COPY {s} {m}new",
        "XREADGROUP GROUP g c STREAMS {m}x >",
    ]);
    let questions = ["MGET {m}a {m}gone {m}new", "PTTL {m}ttl", "XINFO STREAM {m}x FULL"];
    let before = questions.map(|question| pair.source.run(question));
    pair.seal().unwrap();
    assert_eq!(["DBSIZE", "GET {m}a"].map(|c| pair.target.run(c)), [":0", "Moving"]);
    assert_eq!(
        ["INCR {s}", "INCR {m}a", "COPY {s} {m}b"].map(|c| pair.source.run(c)),
        [":2", "Moving", "Moving"]
    );
    pair.commit();
    assert_eq!(questions.map(|question| pair.target.run(question)), before);
    assert_eq!(
        ["INCR {s}", "INCR {m}a", "COPY {s} {m}b"].map(|c| pair.source.run_at(0, c)),
        [":3", "Moving", "Moving"]
    );
    assert_eq!(pair.source.run("DBSIZE"), ":1");
}

#[test]
fn what_was_packed_under_higher_limits_stays_so_through_restarts_and_moves() {
    let mut pair = Pair::with(&[
        "HSET {m}h f 1 g 2",
        "ZADD {m}z 1 m 2 n",
        "SADD {m}s m n",
        "SADD {m}i 1 2",
        "HSET {m}d f 1 g 2",
        "HEXPIRE {m}d 100 FIELDS 1 f",
    ]);
    let encodings = |shard: &mut Shard| {
        ["h", "z", "s", "i", "d"].map(|key| {
            let (mut body, mut reply, key) = (Vec::new(), Vec::new(), format!("{{m}}{key}"));
            encode::command(&mut body, ["OBJECT", "ENCODING", &key].map(str::as_bytes).into_iter());
            let op = holdfast_proto::frame::ReadOp::Command;
            shard.primary.engine.read(shard.primary.time_ms, 0, false, op, &body, &mut reply);
            String::from_utf8(reply).unwrap()
        })
    };
    let packed = encodings(&mut pair.source);
    assert!(packed.iter().all(|it| it.contains("listpack") || it.contains("intset")), "{packed:?}");
    let lowest = [0; crate::config::LIMITS_LEN];
    for shard in [&mut pair.source, &mut pair.target] {
        shard.apply(RecordOp::SetLimits, WorkerId::SHARD, Slot::default(), &lowest);
    }
    pair.source.restart();
    assert_eq!(encodings(&mut pair.source), packed);
    pair.seal().unwrap();
    pair.commit();
    assert_eq!(encodings(&mut pair.target), packed);
}

/// A follower installs them, and runs no Lua.
#[test]
fn libraries_arrive_without_being_run() {
    let mut pair = Pair::with(&[]);
    let function =
        crate::script::Function { name: b"f".into(), flags: Default::default(), description: None };
    let scripting = &mut pair.source.primary.engine.space.scripting;
    scripting.restore_library(b"#!lua name=broken\nerror()", Some(vec![function])).unwrap();
    pair.seal().unwrap();
    pair.target.settle(1, true);
    assert!(pair.target.primary.engine.space.scripting.libraries.function(b"f").is_some());
}

#[test]
fn times_are_right_on_a_shard_whose_time_is_another() {
    let mut pair =
        Pair::with(&["SET {m}a 1 PX 9000", "HSETEX {m}h PX 9000 FIELDS 1 f v", "BLPOP {m}l 9"]);
    pair.write(&[
        "XADD {m}x 1-1 f v",
        "XGROUP CREATE {m}x g 0",
        "XREADGROUP GROUP g c STREAMS {m}x >",
    ]);
    pair.source.primary.time_ms += 4_000;
    pair.target.primary.time_ms = pair.source.primary.time_ms - 3_600_000;
    pair.target.apply(RecordOp::SetClock, WorkerId::SHARD, slot(), &3_600_000_i64.to_le_bytes());
    let questions =
        ["PTTL {m}a", "PEXPIRETIME {m}a", "HPTTL {m}h FIELDS 1 f", "XINFO STREAM {m}x FULL"];
    let before = questions.map(|question| pair.source.run(question));
    pair.seal().unwrap();
    pair.commit();
    assert_eq!(questions.map(|question| pair.target.run(question)), before);
    assert_eq!(
        pair.target.primary.engine.next_unblock_at(),
        Some(pair.target.primary.time_ms + 5_000)
    );
    let idle = pair.target.primary.engine.space.dbs[0]
        .iter()
        .map(|(_, entry)| entry.access().idle_s((pair.target.primary.time_ms / 1000) as u32));
    assert_eq!(idle.max(), Some(4));
}

#[test]
fn a_target_whose_clock_is_behind_seals_later_or_never() {
    let mut pair = Pair::with(&["SET {m}a 1"]);
    pair.target.primary.time_ms -= 1;
    assert_eq!(pair.seal(), Err(MoveError::Early));
    pair.target.primary.time_ms += 1;
    assert_eq!(pair.stage(), Ok(()));
    let mut pair = Pair::with(&["SET {m}a 1"]);
    pair.target.primary.time_ms -= 60_000;
    assert_eq!(pair.carry(), Err(MoveError::Clocks));
}

#[test]
fn waiters_keep_their_order_and_those_with_keys_on_both_sides_are_told() {
    let mut pair = Pair::with(&["BRPOP {m}l 0", "BLMOVE {s} {m}l LEFT LEFT 0", "BLPOP {m}l 0"]);
    pair.seal().unwrap();
    assert!(pair.source.answers().starts_with("-TRYAGAIN"));
    pair.commit();
    assert_eq!(pair.target.run("RPUSH {m}l a b"), ":2, *2 $4 {m}l $1 b, *2 $4 {m}l $1 a");
    assert_eq!(pair.source.run("RPUSH {s} a"), ":1");
}

#[test]
fn the_replies_that_a_transaction_has_not_fetched_move_with_their_slot() {
    let mut pair = Pair::with(&["SET {m}a 1"]);
    let id = Some(Id { worker: 1, number: 7, home: 0 });
    let [stays, moves] =
        [0, slot().get().into()].map(|slot| Replies { id, slot, replies: ":1\r\n".into() });
    for replies in [&stays, &moves] {
        pair.source.primary.engine.space.transactions.update(Kind::Keep(replies.clone()));
    }
    pair.seal().unwrap();
    pair.commit();
    for (shard, replies) in [(&pair.source, &stays), (&pair.target, &moves)] {
        let kept: Vec<_> = shard.primary.engine.space.transactions.all_replies().collect();
        assert_eq!(kept, [replies]);
    }
}

#[test]
fn a_step_of_a_rule_moves_its_keys_and_no_others_and_holds_only_them_up() {
    let next = format!("prefix q slot {}", slot().get());
    let of_rule = |action| v1::MoveStep {
        first: 0,
        last: 8000,
        next_rules: Some(format!("{next} for 0-8000")),
        ..step(action)
    };
    let [moves, stays] = ["q{b}", "{b}q"];
    let mut pair = Pair::with(&[]);
    for key in [moves, stays, "q{a}"] {
        pair.source.apply(
            RecordOp::Command,
            WorkerId(1),
            Slot::of_key(key.as_bytes()),
            &crate::testing::encode(&format!("SET {key} 1")),
        );
    }
    pair.source.take(&of_rule(FREEZE)).unwrap();
    let fetch = v1::FetchPiece { offset: 0, len_max: 1 << 20, libraries: false };
    let piece = pair.source.primary.engine.export(
        pair.source.primary.time_ms,
        &of_rule(Action::Fetch(fetch)),
        &fetch,
    );
    pair.target.take(&of_rule(Action::Stage(piece.unwrap()))).unwrap();
    pair.source.restart();
    pair.target.restart();
    let incr = |shard: &mut Shard, key: &str, slot, epoch| {
        let body = [crate::testing::encode(&format!("INCR {key}")), stamp(epoch).into()].concat();
        shard.apply(
            RecordOp::Command,
            WorkerId(epoch + 2 + u64::from(key == stays) * 2),
            slot,
            &body,
        );
        shard.answers()
    };
    assert_eq!(
        [moves, stays].map(|key| incr(&mut pair.source, key, Slot::of_key(b"b"), 0)),
        ["Moving", ":2"]
    );
    assert_eq!(incr(&mut pair.target, moves, slot(), 1), "Moving");
    let theirs: SlotSet = [slot()].into_iter().collect();
    for (shard, owned) in
        [(&mut pair.source, SlotSet::all().without(&theirs)), (&mut pair.target, theirs)]
    {
        let settle = of_rule(Action::Settle(v1::SettleSlots { owned: owned.ranges() }));
        let rules = settle.next_rules.clone().unwrap();
        shard.take(&v1::MoveStep { slots_epoch: 1, rules, next_rules: None, ..settle }).unwrap();
    }
    assert_eq!(incr(&mut pair.source, moves, Slot::of_key(b"b"), 0), "Moving");
    assert_eq!(incr(&mut pair.target, moves, slot(), 1), ":2");
    assert_eq!(pair.source.run("DBSIZE"), ":2");
}

#[test]
fn a_reader_for_a_group_hears_that_its_stream_was_evicted_while_it_was_frozen() {
    let waits = [
        "XGROUP CREATE {m}x g $ MKSTREAM",
        "EXPIRE {m}x 100",
        "XREADGROUP GROUP g c BLOCK 0 STREAMS {m}x >",
    ];
    let mut pair = Pair::with(&waits);
    pair.seal().unwrap();
    let key = b"*1\r\n$4\r\n{m}x\r\n";
    pair.source.apply(RecordOp::Evict, WorkerId::SHARD, Slot::of_key(b"{m}x"), key);
    pair.source.settle(0, true);
    assert_eq!(pair.source.answers(), "", "the step itself runs no waiter");
    let (worker, slot, seq) = pair
        .source
        .primary
        .engine
        .due_unblocks(pair.source.primary.time_ms, |_| true)
        .next()
        .unwrap();
    let body = [&seq.to_le_bytes()[..], &[UnblockReason::Timeout as u8]].concat();
    pair.source.apply(RecordOp::Unblock, worker, slot, &body);
    assert!(pair.source.answers().contains("-NOGROUP"), "{}", pair.source.answers());

    let mut pair = Pair::with(&waits);
    pair.seal().unwrap();
    pair.commit();
    assert!(pair.target.run("XADD {m}x 1 f v").contains(", *1"), "otherwise it waits on");
}

#[test]
fn an_abort_leaves_all_as_it_was_and_late_steps_do_nothing() {
    let mut pair = Pair::with(&["SET {m}a 1", "BLPOP {m}l 0"]);
    pair.seal().unwrap();
    pair.source.settle(0, true);
    pair.target.settle(0, false);
    assert_eq!(
        (pair.source.take(&step(FREEZE)), pair.stage()),
        (Err(MoveError::Stale), Err(MoveError::Stale))
    );
    assert_eq!(pair.source.run("RPUSH {m}l a"), ":1, *2 $4 {m}l $1 a");
    assert_eq!([pair.source.run("DBSIZE"), pair.target.run("DBSIZE")], [":1", ":0"]);
}

#[test]
fn a_worker_that_the_source_has_retired_writes_nothing_at_the_target() {
    let mut pair = Pair::with(&["SET {m}a 1"]);
    let workers = [1_u64, 1].map(u64::to_le_bytes).concat();
    pair.source.apply(RecordOp::RetireWorker, WorkerId::SHARD, slot(), &workers);
    pair.seal().unwrap();
    pair.commit();
    assert_eq!(pair.target.run("INCR {m}a"), "SessionExpired");
}

#[test]
fn no_event_tells_of_a_move_and_what_is_staged_does_not_expire() {
    let mut pair = Pair::with(&["SET {m}a 1 PX 100"]);
    let events = EventClasses::ALL.with(EventClasses::NEW).with(EventClasses::KEYEVENT);
    for shard in [&mut pair.source, &mut pair.target] {
        shard.primary.engine.watch(Watched { events, keys: true, ..Watched::default() });
    }
    let expired = |shard: &mut Shard| {
        let mut due = Vec::new();
        shard.primary.engine.due_expired(shard.primary.time_ms + 1_000, 100_000, &mut due);
        due.len()
    };
    pair.seal().unwrap();
    assert_eq!((expired(&mut pair.target), pair.target.primary.out.effects.len()), (0, 0));
    pair.source.settle(1, false);
    pair.target.settle(1, true);
    assert_eq!([&pair.source, &pair.target].map(|shard| shard.primary.out.effects.len()), [0, 0]);
    assert_eq!([expired(&mut pair.source), expired(&mut pair.target)], [0, 1]);
    pair.target.run("DEL {m}a");
    assert!(!pair.target.primary.out.effects.is_empty(), "somebody was watching");
}

#[test]
fn a_piece_that_comes_twice_costs_nothing_that_is_sealed() {
    let mut pair = Pair::with(&["SET {m}a 1"]);
    pair.seal().unwrap();
    assert_eq!(pair.stage(), Err(MoveError::Interrupted));
    pair.commit();
    assert_eq!(pair.target.run("INCR {m}a"), ":2");
}

#[test]
fn long_names_that_pile_up_end_the_copy() {
    let mut pair = Pair::with(&["SET {m}a 1"]);
    pair.copy();
    let name = "x".repeat(8 << 20);
    let set = |pair: &mut Pair, numbers: std::ops::Range<u32>| {
        numbers.for_each(|number| pair.write(&[&format!("SET {{m}}{number}{name} 1")]));
    };
    set(&mut pair, 0..6);
    assert!(pair.carry().is_ok() && pair.piece.caught_up, "they are not waited for");
    set(&mut pair, 6..19);
    assert_eq!(pair.carry(), Err(MoveError::Interrupted));
}

#[test]
fn long_names_are_held_once_by_the_target_and_the_source() {
    use crate::testing::heap::peak_of;
    let (mut pair, name, value) = (Pair::with(&[]), "n".repeat(440_000), "v".repeat(70_000));
    (0..64).for_each(|number| pair.write(&[&format!("SET {{m}}{number}{name} {value}")]));
    pair.piece_len = 1 << 20;
    let peak = peak_of(|| pair.seal().unwrap());
    let len = pair.target.primary.engine.migration.import.as_ref().unwrap().len;
    assert!(peak < len as usize * 3 / 2, "{peak}");
    assert!(peak_of(|| pair.source.settle(1, false)) < 16 << 20);
}

#[test]
fn names_that_come_and_go_do_not_travel() {
    let mut pair = Pair::with(&["SET {m}a 1"]);
    pair.copy();
    pair.write(&["SADD {m}brief 1", "SREM {m}brief 1", "HDEL {m}brief f"]);
    pair.write(&["SET {m}brief2 1", "DEL {m}brief2 {m}brief3"]);
    pair.seal().unwrap();
    let stream = &pair.target.primary.engine.migration.import.as_ref().unwrap().stream;
    assert!(!String::from_utf8_lossy(stream).contains("brief"));
}

#[test]
fn only_a_target_without_slots_gets_more_than_a_few_megabytes_of_scripts() {
    for is_new in [false, true] {
        let mut pair = Pair::with(&[]);
        (pair.piece_len, pair.target_is_new) = (1 << 20, is_new);
        let cache = &mut pair.source.primary.engine.space.scripting.cache;
        let mut insert = |number: u8| cache.insert(&vec![number; 1_000_000], number < 8);
        let names: Vec<_> = (0..16).map(&mut insert).collect();
        pair.seal().unwrap();
        pair.target.settle(1, true);
        let has = |name: &&_| pair.target.primary.engine.space.scripting.cache.contains(name);
        assert_eq!(names[..8].iter().filter(has).count(), if is_new { 8 } else { 2 });
        assert!(names[8..].iter().filter(has).eq(&names[14..]), "the newest of EVAL");
    }
}

#[test]
fn a_key_that_is_made_and_removed_during_the_copy_is_gone_whenever_it_was_sent() {
    for pieces in 0..40 {
        for removal in ["DEL {m}0 {m}1 {m}2 {m}3 {m}4 {m}5 {m}6 {m}7", "FLUSHALL"] {
            let keys: String = (0..20).map(|number| format!(" {{m}}old{number} 1")).collect();
            let mut pair = Pair::with(&[&format!("MSET{keys}")]);
            pair.carry().unwrap();
            (0..8).for_each(|number| pair.write(&[&format!("SET {{m}}{number} 1")]));
            (0..pieces).for_each(|_| pair.carry().unwrap());
            pair.write(&[removal, "SET {m}last 1"]);
            let count = pair.source.run("DBSIZE");
            pair.seal().unwrap();
            pair.commit();
            assert_eq!(pair.target.run("DBSIZE"), count, "{removal} after {pieces}");
        }
    }
}

#[test]
fn what_changes_many_keys_at_once_ends_the_copy() {
    let keys: String = (0..20_000).map(|number| format!(" {{m}}{number} 1")).collect();
    for command in ["FLUSHALL", "SWAPDB 0 1"] {
        let mut pair = Pair::with(&[&format!("MSET{keys}")]);
        pair.carry().unwrap();
        pair.write(&[command]);
        assert_eq!(pair.seal(), Err(MoveError::Interrupted), "{command}");
    }
}

#[test]
fn a_copy_ends_under_writes_that_outrun_it() {
    let mut pair = Pair::with(&["SET {m}a 1"]);
    let caught_up = (0..100).any(|round| {
        pair.carry().unwrap();
        pair.write(&[&format!("MSET {{m}}a{round} 1 {{m}}b{round} 1")]);
        pair.piece.caught_up
    });
    assert!(caught_up);
}

#[test]
fn a_large_value_that_keeps_changing_travels_twice_and_is_held_once() {
    const LEN: usize = 9 << 20;
    let mut pair = Pair::with(&[&format!("SETRANGE {{m}}a {LEN} x"), "SET {m}b 1"]);
    pair.piece_len = 1 << 20;
    while !pair.piece.caught_up {
        pair.carry().unwrap();
        pair.write(&["SETBIT {m}a 0 1", "APPEND {m}a y", "INCR {m}b"]);
    }
    let len = pair.source.run("STRLEN {m}a");
    pair.seal().unwrap();
    let import = pair.target.primary.engine.migration.import.as_ref().unwrap();
    assert_eq!((import.len as usize / LEN, import.stream.capacity() / LEN), (2, 0));
    assert_eq!(
        import.values().filter(|entry| entry.own_memory() + entry.accounted() >= LEN).count(),
        1
    );
    // What is staged is in a checkpoint's buffer once.
    let mut slice = Vec::new();
    pair.target.primary.engine.checkpoint_begin();
    pair.target.primary.engine.checkpoint_step(1, &mut slice);
    assert_eq!(slice.capacity() / LEN, 1);
    pair.commit();
    assert_eq!(pair.target.run("STRLEN {m}a"), len);
}

#[test]
fn small_keys_that_are_sent_again_and_again_are_held_once() {
    let mut pair = Pair::with(&[]);
    pair.piece_len = 7000;
    let fill = |pair: &mut Pair, with: &str| {
        (0..100).for_each(|key| pair.write(&[&format!("SET {{m}}{key} {}", with.repeat(1000))]));
    };
    fill(&mut pair, "a");
    while !pair.piece.caught_up {
        pair.carry().unwrap();
        pair.target.restart();
        (0..100).for_each(|key| pair.write(&[&format!("EXPIRE {{m}}{key} 99")]));
    }
    fill(&mut pair, "b");
    pair.write(&["DEL {m}7"]);
    pair.seal().unwrap();
    let import = pair.target.primary.engine.migration.import.as_ref().unwrap();
    assert_eq!((import.values().count() + 50) / 100, 1);
    assert_eq!(pair.target.primary.engine.staged_bytes() / 99_000, 1);
    pair.commit();
    assert_eq!(pair.target.primary.engine.key_count(0), 99);
    assert_eq!(pair.target.run("GETRANGE {m}0 0 1"), "$2 bb");
}

#[test]
fn a_value_leaves_the_target_before_what_takes_its_place_arrives() {
    const LEN: usize = 100_000;
    let grow = format!("SETRANGE {{m}}a {LEN} x");
    for commands in [&["RENAME {m}z {m}a"][..], &["SET {m}z short", &grow]] {
        let mut pair = Pair::with(&[&format!("SETRANGE {{m}}z {LEN} x")]);
        pair.piece_len = 1000;
        pair.copy();
        pair.write(commands);
        pair.source.take(&step(FREEZE)).unwrap();
        while !pair.piece.last {
            pair.carry().unwrap();
            assert!(pair.target.primary.engine.staged_bytes() < LEN * 3 / 2, "{commands:?}");
        }
        pair.commit();
        assert_eq!(pair.target.primary.engine.key_count(0), commands.len() as u64);
        assert_eq!(pair.target.run("STRLEN {m}a"), ":100001");
    }
}

#[test]
fn the_first_piece_of_what_has_grown_says_what_the_slots_weigh() {
    let mut pair = Pair::with(&["SET {m}a 1", "SETRANGE {s} 20000000 x"]);
    pair.copy();
    assert_eq!(pair.piece.slots_bytes, 0);
    pair.write(&["DEL {s}", "SETRANGE {m}b 20000000 x"]);
    pair.source.take(&step(FREEZE)).unwrap();
    pair.carry().unwrap();
    assert!(pair.piece.slots_bytes > 20_000_000, "{}", pair.piece.slots_bytes);
}

#[test]
fn a_staged_table_stays_one_in_a_checkpoint_though_the_limits_have_risen() {
    let members: String = (0..200).map(|number| format!(" m{number}")).collect();
    let mut pair = Pair::with(&[&format!("SADD {{m}}long{members}"), "SADD {m}short m"]);
    pair.seal().unwrap();
    pair.target.primary.engine.cfg.limits.set_max_listpack_entries = 256;
    pair.commit();
    assert_eq!(pair.target.primary.engine.cfg.limits.set_max_listpack_entries, 256);
    assert_eq!(pair.target.run("OBJECT ENCODING {m}long"), "$9 hashtable");
    assert_eq!(pair.target.run("OBJECT ENCODING {m}short"), "$8 listpack");
}

#[test]
fn a_value_that_hops_through_the_databases_is_staged_once() {
    const LEN: usize = 20 << 20;
    let mut pair = Pair::with(&[]);
    pair.piece_len = 1 << 20;
    for db in 0..4 {
        pair.source.db = db;
        pair.write(&["SET {m}tiny 1"]);
    }
    pair.write(&[&format!("SETRANGE {{m}}a {LEN} x")]);
    while !pair.piece.caught_up {
        pair.carry().unwrap();
        assert!(pair.target.primary.engine.staged_bytes() < LEN * 3 / 2);
        // Whenever it has just begun to travel.
        let db = pair.source.db;
        if db > 0 && pair.piece.offset as usize >= usize::from(3 - db) * LEN + (1 << 20) {
            pair.write(&[&format!("MOVE {{m}}a {}", db - 1)]);
            pair.source.db -= 1;
        }
    }
    pair.seal().unwrap();
    pair.commit();
    assert_eq!([0, 1, 2, 3].map(|db| pair.target.primary.engine.key_count(db)), [2, 1, 1, 1]);
}

#[test]
fn long_names_that_are_withdrawn_faster_than_they_travel_end_the_copy() {
    let (mut pair, name) = (Pair::with(&[]), "x".repeat(8 << 20));
    (0..18).for_each(|number| pair.write(&[&format!("SET {{m}}{number}{name} 1")]));
    pair.carry().unwrap();
    pair.write(&["FLUSHALL"]);
    assert_eq!(pair.carry(), Err(MoveError::Interrupted));
}

#[test]
fn nothing_is_withdrawn_behind_the_end_of_the_stream() {
    let mut pair = Pair::with(&["SETRANGE {m}a 5000 x"]);
    pair.source.take(&step(FREEZE)).unwrap();
    pair.carry().unwrap();
    let space = &mut pair.source.primary.engine.space;
    space.export.as_mut().unwrap().note(0, &space.dbs[0], b"{m}a", super::Change::Altered);
    pair.seal().unwrap();
    pair.commit();
    assert_eq!(pair.target.run("STRLEN {m}a"), ":5001");
}

#[test]
fn a_version_outlives_a_restart_but_no_write_expiry_or_move() {
    let version = |shard: &mut Shard| {
        let (mut body, mut out) = (b"*2\r\n$4\r\nMGET\r\n$3\r\n{m}\r\n".to_vec(), Vec::new());
        Trailer { reader: 0, hold_ms: 0, step: Step::Validate }.encode(&mut body);
        shard.primary.engine.read(
            shard.primary.time_ms,
            0,
            false,
            ReadOp::Snapshot,
            &body,
            &mut out,
        );
        out
    };
    let mut shard = Shard::new(1);
    shard.run("SET {m} 1");
    let mut seen = vec![version(&mut shard)];
    shard.restart();
    assert_eq!(version(&mut shard), seen[0]);
    shard.run("SET {m} 1 PX 5");
    seen.push(version(&mut shard));
    shard.primary.time_ms += 5;
    assert_eq!(version(&mut shard), b"", "the log has to reach that time first");
    shard.run("SET {other} 1");
    seen.push(version(&mut shard));
    shard.settle(1, true);
    seen.push(version(&mut shard));
    assert!(seen.windows(2).all(|pair| pair[0] != pair[1]), "{seen:?}");
}

#[test]
fn a_proxy_that_has_missed_a_rule_does_not_reach_the_keys_that_leave_by_it() {
    let rules = format!("prefix {{s}}ruled slot {}", slot().get());
    let ruled = |action| v1::MoveStep { rules: rules.clone(), ..step(action) };
    let mut source = Shard::new(1);
    source.run("BLPOP {s}ruled:queue 0");
    let check = |source: &mut Shard| {
        source.restart();
        assert_eq!(source.run_at(0, "SET {s}ruled 1"), "Moving");
        assert_eq!(source.run_at(0, "SET {s}other 1"), "+OK");
    };
    source.take(&ruled(FREEZE)).unwrap();
    assert!(source.answers().starts_with("-TRYAGAIN"), "its only key has not parted from any");
    check(&mut source);
    let owned = SlotSet::all().without(&[slot()].into_iter().collect()).ranges();
    let settle = ruled(Action::Settle(v1::SettleSlots { owned }));
    source.take(&v1::MoveStep { slots_epoch: 1, ..settle }).unwrap();
    check(&mut source);
}

#[test]
fn a_restored_shard_drops_the_keys_that_a_later_rule_puts_elsewhere() {
    let mut shard = Shard::new(1);
    shard.run("MSET {m}ruled 1 {m}other 1");
    let slots = [slot()].into_iter().collect::<SlotSet>().ranges();
    let rules = format!("prefix {{m}}ruled slot {}", slot().get() + 1);
    shard
        .primary
        .engine
        .adopt_slots(&v1::ShardInfo { slots, ..Default::default() }, &rules)
        .unwrap();
    assert_eq!(shard.primary.engine.key_count(0), 1);
    assert_eq!(shard.run("SETNX {m}other 2"), ":0");
}
