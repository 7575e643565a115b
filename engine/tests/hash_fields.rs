//! Fields of hashes that expire: random commands against a model, with time that passes and replicas that
//! are loaded from checkpoints in between.

#![allow(clippy::unwrap_used)]

use crate::common::{Local, Redis, TIME_MS, Target};
use holdfast_engine::Engine;
use holdfast_proto::resp::reply::Value;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// What stands in a hash: value and deadline.
type Model = BTreeMap<String, (i64, Option<u64>)>;

#[derive(Clone, Debug)]
enum Op {
    Set(u16, i64),
    SetUntil(u16, i64, u64),
    Increment(u16, i64),
    Expire(u16, u64),
    Persist(u16),
    Delete(u16),
    GetDelete(u16),
    /// Time passes.
    Wait(u64),
    /// The primary has due fields deleted.
    DeleteDue,
    /// The replica starts again from a checkpoint.
    Restart,
}

fn ops() -> impl Strategy<Value = Op> {
    let field = 0u16..40;
    prop_oneof![
        4 => (field.clone(), -9i64..9).prop_map(|(field, value)| Op::Set(field, value)),
        2 => (field.clone(), -9i64..9, 1u64..5000).prop_map(|(f, v, ms)| Op::SetUntil(f, v, ms)),
        2 => (field.clone(), -9i64..9).prop_map(|(field, by)| Op::Increment(field, by)),
        4 => (field.clone(), 1u64..5000).prop_map(|(field, ms)| Op::Expire(field, ms)),
        1 => field.clone().prop_map(Op::Persist),
        1 => field.clone().prop_map(Op::Delete),
        1 => field.prop_map(Op::GetDelete),
        2 => (0u64..2000).prop_map(Op::Wait),
        1 => Just(Op::DeleteDue),
        1 => Just(Op::Restart),
    ]
}

/// The only element of an array of one.
fn only(value: &Value) -> Value {
    match value.as_array() {
        Some([only]) => only.clone(),
        _ => panic!("not one element: {value:?}"),
    }
}

fn integer(value: i64) -> Value {
    Value::Integer(value)
}

fn text(value: Option<i64>) -> Value {
    value.map_or(Value::Null, |value| Value::Bulk(value.to_string().into()))
}

/// The field, unless it is due by now.
fn live(model: &mut Model, field: &str, now_ms: u64) -> Option<(i64, Option<u64>)> {
    let found = *model.get(field)?;
    found.1.is_none_or(|at| at > now_ms).then_some(found)
}

struct World {
    target: Local,
    model: Model,
}

impl World {
    fn apply(&mut self, op: Op) {
        let Self { target, model } = self;
        // A write takes a millisecond.
        let now_ms = target.time_ms + 1;
        match op {
            Op::Set(field, value) => {
                let field = format!("f{field}");
                target.run(&format!("HSET a {field} {value}"));
                model.insert(field, (value, None));
            }
            Op::SetUntil(field, value, ms) => {
                let field = format!("f{field}");
                target.run(&format!("HSETEX a PX {ms} FIELDS 1 {field} {value}"));
                model.insert(field, (value, Some(now_ms + ms)));
            }
            Op::Increment(field, by) => {
                let field = format!("f{field}");
                let (old, deadline) = live(model, &field, now_ms).unwrap_or((0, None));
                let reply = target.run(&format!("HINCRBY a {field} {by}"));
                assert_eq!(reply, integer(old + by));
                model.insert(field, (old + by, deadline));
            }
            Op::Expire(field, ms) => {
                let field = format!("f{field}");
                let found = live(model, &field, now_ms);
                let reply = target.run(&format!("HPEXPIRE a {ms} FIELDS 1 {field}"));
                assert_eq!(only(&reply), integer(if found.is_some() { 1 } else { -2 }));
                match found {
                    Some((value, _)) => drop(model.insert(field, (value, Some(now_ms + ms)))),
                    None => drop(model.remove(&field)),
                }
            }
            Op::Persist(field) => {
                let field = format!("f{field}");
                let found = live(model, &field, now_ms);
                let reply = target.run(&format!("HPERSIST a FIELDS 1 {field}"));
                let expected = match found {
                    None => -2,
                    Some((_, None)) => -1,
                    Some((_, Some(_))) => 1,
                };
                assert_eq!(only(&reply), integer(expected));
                match found {
                    Some((value, _)) => drop(model.insert(field, (value, None))),
                    None => drop(model.remove(&field)),
                }
            }
            Op::Delete(field) => {
                let field = format!("f{field}");
                let removed = model.remove(&field).is_some();
                assert_eq!(target.run(&format!("HDEL a {field}")), integer(removed.into()));
            }
            Op::GetDelete(field) => {
                let field = format!("f{field}");
                let found = live(model, &field, now_ms).map(|(value, _)| value);
                let reply = target.run(&format!("HGETDEL a FIELDS 1 {field}"));
                assert_eq!(only(&reply), text(found));
                model.remove(&field);
            }
            Op::Wait(ms) => target.time_ms += ms,
            Op::DeleteDue => {
                let now_ms = target.time_ms;
                let before = model.len();
                model.retain(|_, (_, at)| at.is_none_or(|at| at > now_ms));
                assert_eq!(target.expire_fields(), before - model.len());
            }
            Op::Restart => {
                let restarted = Local::load(&target.checkpoint()[..]);
                assert_eq!(restarted.engine.digest(), target.engine.digest());
                let time_ms = target.time_ms;
                *target = restarted;
                target.time_ms = time_ms;
            }
        }
    }

    /// Every way of reading sees what the model has.
    fn check(&mut self) {
        let Self { target, model } = self;
        assert_eq!(target.run("HLEN a"), integer(model.len() as i64));
        // What is due may have a Tick logged first, which takes a millisecond.
        target.run("HGETALL a");
        let now_ms = target.time_ms;
        let mut all: Vec<_> = target.run("HGETALL a").as_array().unwrap().to_vec();
        let mut fields = all.as_chunks_mut::<2>().0.to_vec();
        fields.sort_by_key(|[field, _]| field.as_bytes().unwrap().to_vec());
        let expected: Vec<_> = model
            .iter()
            .filter(|(_, (_, at))| at.is_none_or(|at| at > now_ms))
            .map(|(field, (value, _))| [Value::Bulk(field.clone().into()), text(Some(*value))])
            .collect();
        assert_eq!(fields, expected);
        for (field, (value, at)) in model.iter() {
            let live = at.is_none_or(|at| at > now_ms);
            assert_eq!(target.run(&format!("HGET a {field}")), text(live.then_some(*value)));
            let left = match at {
                None => -1,
                Some(at) if live => (at - now_ms) as i64,
                Some(_) => -2,
            };
            assert_eq!(only(&target.run(&format!("HPTTL a FIELDS 1 {field}"))), integer(left));
        }
        let picks = target.run("HRANDFIELD a 1000");
        assert_eq!(picks.as_array().unwrap().len(), expected.len());
        let found = target.run("HSCAN a 0 COUNT 1000 NOVALUES");
        assert_eq!(found.as_array().unwrap()[1].as_array().unwrap().len(), expected.len());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, ..ProptestConfig::default() })]

    #[test]
    fn fields_equal_a_model(ops in prop::collection::vec(ops(), 1..200), big in any::<bool>()) {
        let mut world = World { target: Local::new(), model: Model::new() };
        if big {
            // Beyond what is packed.
            let fields: String = (0..600).map(|number| format!(" g{number} 7")).collect();
            world.target.run(&format!("HSET a{fields}"));
            world.model.extend((0..600).map(|number| (format!("g{number}"), (7, None))));
        }
        for op in ops {
            world.apply(op);
            if !big {
                world.check();
            }
        }
        world.check();
    }
}

#[test]
fn a_million_fields_are_found_and_deleted_when_they_are_due() {
    let mut target = Local::new();
    for from in (0..100_000).step_by(1000) {
        let fields: String = (from..from + 1000).map(|number| format!(" f{number} x")).collect();
        target.run(&format!("HSET a{fields}"));
        let names: String = (from..from + 1000).map(|number| format!(" f{number}")).collect();
        let at = TIME_MS + 1_000_000 + from;
        target.run(&format!("HPEXPIREAT a {at} FIELDS 1000{names}"));
    }
    let without_due = |engine: &mut Engine, now_ms| {
        let mut due = Vec::new();
        engine.due_fields(now_ms, 10_000, &mut due);
        due.is_empty()
    };
    assert!(without_due(&mut target.engine, TIME_MS + 999_999));
    assert_eq!(target.engine.dated_hashes_count(0), 1);
    target.time_ms = TIME_MS + 1_000_000 + 50_000;
    let mut deleted = 0;
    while let found @ 1.. = target.expire_fields() {
        assert!(found <= 10_000);
        deleted += found;
    }
    assert_eq!(deleted, 51_000);
    assert_eq!(target.run("HLEN a"), integer(49_000));
    target.time_ms += 1_000_000;
    while target.expire_fields() > 0 {}
    assert_eq!(target.run("EXISTS a"), integer(0));
    assert_eq!(target.engine.dated_hashes_count(0), 0);
    assert_eq!(target.engine.stats().expired_fields, 100_000);
}

#[test]
fn a_huge_name_waits_its_turn_and_holds_no_other_up() {
    let mut target = Local::new();
    for (key, deadlines) in [("k".repeat(8 << 20), [100, 200]), ("short".to_owned(), [250, 300])] {
        target.run(&format!("HSET {key} f x g x"));
        for (field, after) in ["f", "g"].into_iter().zip(deadlines) {
            target.run(&format!("HPEXPIREAT {key} {} FIELDS 1 {field}", TIME_MS + 1000 + after));
        }
    }
    let deleted = [150, 400, 8100, 8200].map(|after| {
        target.time_ms = TIME_MS + 1000 + after;
        target.expire_fields()
    });
    assert_eq!(deleted, [1, 2, 0, 1]);
}

#[test]
fn a_field_that_is_as_long_as_an_abbreviation_ends_like_any() {
    let (mut target, field) = (Local::new(), "f".repeat(1024));
    target.run(&format!("HSETEX h PX 10 FIELDS 1 {field} 5"));
    target.time_ms += 2000;
    target.run(&format!("HINCRBY h {field} 1"));
    assert_eq!((target.expire_fields(), target.engine.key_count(0)), (0, 1));
}

#[test]
fn a_key_may_move_while_its_fields_expire() {
    let mut target = Local::new();
    target.run("HSETEX a PX 1000 FIELDS 2 f 1 g 2");
    // A first expiry of the key moves it in memory; it is renamed, copied to another database, replaced.
    target.run("EXPIRE a 100000");
    target.run("RENAME a b");
    target.run("COPY b b DB 1");
    target.run("SWAPDB 1 2");
    target.run("HSETEX c PX 1000 FIELDS 1 f 1");
    target.run("SET c x");
    target.run("HSETEX d PX 1000 FIELDS 1 f 1");
    target.run("FLUSHDB");
    target.run("HSETEX e PX 1000 FIELDS 1 f 1");
    target.run("PERSIST e");
    assert_eq!([0, 1, 2].map(|db| target.engine.dated_hashes_count(db)), [1, 0, 1]);
    target.time_ms += 2000;
    assert_eq!(target.expire_fields(), 3);
    assert_eq!([0, 1, 2].map(|db| target.engine.key_count(db)), [0, 0, 0]);
}

/// What wrong commands are answered, after `HSET a f 1` and `SET s x`.
const ERRORS: &[(&str, &str)] = &[
    ("HEXPIRE s 1 FIELDS 1 f", "WRONGTYPE Operation against a key holding the wrong kind of value"),
    ("HTTL s FIELDS 1 f", "WRONGTYPE Operation against a key holding the wrong kind of value"),
    ("HEXPIRE a x FIELDS 1 f", "ERR value is not an integer or out of range"),
    ("HEXPIRE a -1 FIELDS 1 f", "ERR invalid expire time, must be >= 0"),
    ("HEXPIRE a 70368744178 FIELDS 1 f", "ERR invalid expire time in 'hexpire' command"),
    ("HPEXPIREAT a 70368744177664 FIELDS 1 f", "ERR invalid expire time in 'hpexpireat' command"),
    ("HEXPIRE a 1 NX GT FIELDS 1 f", "ERR Multiple condition flags specified"),
    ("HEXPIRE a 1 FIELDS 2 f", "ERR wrong number of arguments"),
    ("HEXPIRE a 1 FIELDS 1 f g", "ERR unknown argument: g"),
    ("HEXPIRE a 1 FIELDS 0 f", "ERR Parameter `numFields` should be greater than 0"),
    ("HTTL a FIELDS 0 f", "ERR Number of fields must be a positive integer"),
    ("HTTL a FIELDS 2 f", "ERR The `numfields` parameter must match the number of arguments"),
    ("HPERSIST a f 1 f", "ERR Mandatory argument FIELDS is missing or not at the right position"),
    (
        "HGETEX a EX 1 PX 1 FIELDS 1 f",
        "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified",
    ),
    (
        "HSETEX a EX 1 KEEPTTL FIELDS 1 f 1",
        "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified",
    ),
    ("HSETEX a FXX FNX FIELDS 1 f 1", "ERR Only one of FXX or FNX arguments can be specified"),
    ("HSETEX a EX 0 FIELDS 2 f 1 g", "ERR wrong number of arguments"),
];

fn check_errors(target: &mut impl Target) {
    target.run("HSET a f 1");
    target.run("SET s x");
    for (command, error) in ERRORS {
        assert_eq!(target.run(command), Value::Error((*error).into()), "{command}");
    }
    assert_eq!(target.run("HGETALL a").as_array().unwrap().len(), 2, "nothing was changed");
}

#[test]
fn wrong_commands_change_nothing() {
    check_errors(&mut Local::new());
}

#[test]
fn a_stock_server_has_the_same_errors() {
    let folder = tempfile::tempdir().unwrap();
    let Some(mut server) = Redis::start(folder.path(), &[]) else { return };
    // 7.4 has the commands too, but says other things; Valkey always does.
    if server.run("COMMAND INFO hsetex").as_array().unwrap()[0] != Value::NullArray
        && server.run("COMMAND INFO delifeq").as_array().unwrap()[0] == Value::NullArray
    {
        check_errors(&mut server);
    }
}
