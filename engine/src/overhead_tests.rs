//! What writes take beyond their texts is counted, on all replicas alike.

use super::*;
use std::fmt::Write;

/// `{N:text}`: the text for each number below N, which `@` stands for in it.
pub(super) fn expanded(command: &str, key: usize) -> String {
    // In one slot: each slot's first key brings a table, but there are only so many slots.
    let command = command.replace('#', &format!("{{t}}{key}")).replace("LONG", &"x".repeat(65));
    let Some((front, rest)) = command.split_once(" {") else { return command };
    let (count, text) = rest[..rest.len() - 1].split_once(':').unwrap();
    (0..count.parse().unwrap()).fold(front.to_owned(), |mut all, number: usize| {
        write!(all, " {}", text.replace('@', &number.to_string())).unwrap();
        all
    })
}

fn for_keys(client: &mut Client, count: usize, commands: &str) {
    for key in 0..count {
        for command in commands.split("; ").filter(|command| !command.is_empty()) {
            let reply = client.run(&expanded(command, key));
            assert!(!reply.starts_with('-'), "{command}: {reply}");
        }
    }
}

/// A script counts only the arguments of its commands.
fn in_script(command: &str, count: usize) -> String {
    let quoted = |arg: &str| format!("'{}'", arg.replace("1000000", "'..i..'"));
    let args: Vec<_> = expanded(command, 1_000_000).split(' ').map(quoted).collect();
    format!("EVAL for\ti=0,{}\tdo\tredis.call({})end 0", count - 1, args.join(","))
}

#[test]
fn no_write_takes_much_more_than_it_counts() {
    const KEYS: usize = 20;
    let cases = [
        ("SADD k# {500:@}", "SADD k# x"),
        ("SADD k# {512:@}", "SADD k# 512"),
        ("SADD k# {128:m@}", "SADD k# x"),
        ("SADD k# {100:m@}", "SADD k# LONG"),
        ("SADD k# x {127:@}; SREM k# x; SADD k# 127", "SADD k# 128"),
        ("SADD k# {500:@}; SADD from# x y", "SMOVE from# k# x"),
        ("SADD k# LONG", "SADD k# {100:@}"),
        ("HSET k# {512:@ 1}", "HSET k# x 1"),
        ("HSET k# {512:@ 1}", "HSETNX k# x 1"),
        ("HSET k# {512:@ 1}", "HINCRBY k# x 1"),
        ("HSET k# {500:@ 1}", "HSET k# 1 LONG"),
        ("HSET k# {500:@ 1}", "HINCRBYFLOAT k# 1 1e70"),
        ("HSET k# {500:@ 1}", "HSETEX k# PXAT 1 FIELDS 1 LONG 1"),
        ("HSET k# {500:@ 1}", "HEXPIRE k# 100 FIELDS 1 1"),
        ("HSET k# {500:@ 1}", "HGETEX k# EX 100 FIELDS 1 1"),
        ("HSET k# {500:@ 1}", "HSETEX k# EX 100 FIELDS 1 1 1"),
        ("HSET k# {600:@ 1}", "HEXPIRE k# 100 FIELDS 1 1"),
        ("ZADD k# {128:1 @}", "ZADD k# 1 x"),
        ("ZADD k# {100:1 @}", "ZINCRBY k# 1 LONG"),
        ("ZADD k# {128:1 @}", "GEOADD k# 1 1 x"),
        ("ZADD k# {200:1 @}", "COPY k# to#"),
        ("ZADD k# {200:1 @}", "ZUNIONSTORE to# 1 k#"),
        ("SADD k# {200:m@}", "SUNIONSTORE to# k#"),
        ("PFADD dense 1; PFDEBUG TODENSE dense", "PFMERGE k# dense"),
        ("PFADD k# 1", "PFDEBUG TODENSE k#"),
        ("XADD k# 1-1 a b", "XGROUP CREATE k# g 0"),
        ("XADD k# 1-1 a b", "XADD k# IDMP p i * a b"),
        ("XGROUP CREATE k# g 0 MKSTREAM", "XGROUP CREATECONSUMER k# g c"),
        ("RPUSH from# 1 2", "LMOVE from# k# LEFT LEFT"),
        ("", "SET k# v"),
        ("", "SET k# v EX 100"),
        ("", "INCR k#"),
        ("", "APPEND k# v"),
        ("", "SETBIT k# 1 1"),
        ("", "MSET {20:k#.@ v}"),
        ("", "PFADD k#"),
        ("", "RPUSH k# v"),
        ("", "SADD k# v"),
        ("", "SADD k# LONG"),
        ("", "HSET k# f v"),
        ("", "HSETEX k# EX 100 FIELDS 1 f v"),
        ("", "ZADD k# 1 LONG"),
        ("", "XADD k# * a b"),
        ("", "XGROUP CREATE k# g 0 MKSTREAM"),
    ];
    let mut uncounted = Vec::new();
    for (made, write) in cases {
        let mut client = Client::new();
        for_keys(&mut client, KEYS, made);
        client.run("SET {t} first");
        let script = in_script(write, KEYS);
        client.run(&format!("SCRIPT LOAD {}", script.split(' ').nth(1).unwrap()));
        let (used, growth) = (client.engine.memory_used(), client.engine.growth());
        assert!(!client.run(&script).starts_with('-'), "{write}");
        let taken = client.engine.memory_used().saturating_sub(used) / KEYS;
        let counted = (client.engine.growth() - growth) as usize / KEYS;
        if taken > counted * 5 / 2 {
            uncounted.push(format!("{write} after {made}: {taken} for {counted}"));
        }
    }
    assert!(uncounted.is_empty(), "{uncounted:#?}");
}

#[test]
fn what_changes_nothing_in_size_counts_only_its_text() {
    let cases = [
        ("SET k v", "SET k w"),
        ("HSET k {512:@ 1}", "HSET k 1 2"),
        ("HSET k a LONG {300:@ 1}", "HSET k a LONG"),
        ("SADD k x {300:@}", "SADD k x"),
        ("ZADD k {128:1 @}", "ZADD k 2 1"),
    ];
    for (made, write) in cases {
        let mut client = Client::new();
        for_keys(&mut client, 1, made);
        let before = client.engine.growth();
        for_keys(&mut client, 1, write);
        let len = encode(&expanded(write, 0)).len();
        assert_eq!(client.engine.growth() - before, len as u64, "{write}");
    }
}

#[test]
fn what_comes_behind_conversions_is_put_off_not_refused() {
    let mut client = Client::new();
    for_keys(&mut client, 3, "SADD k# {500:@}");
    client.grow_to = client.engine.growth() + 20_000;
    for_keys(&mut client, 2, "SADD k# x");
    assert_eq!(client.all("SADD k{t}2 x")[0].1, AnswerStatus::Busy);
}

#[test]
fn so_is_the_rest_of_a_burst_of_short_writes() {
    let mut client = Client::new();
    client.grow_to = 10;
    assert!(client.run(&format!("SET k {}", "x".repeat(70_000))).starts_with("-OOM"));
    for_keys(&mut client, 1, "SET k v");
    assert_eq!(client.all("SET k w")[0].1, AnswerStatus::Busy);
}

/// So many conversions take more than may be overdrawn.
const MANY: usize = 5000;

/// Runs these commands for each of [`MANY`] sets of packed numbers, with a megabyte of room; the reply, and what was counted.
fn in_transaction(commands: &str) -> (String, u64) {
    let mut client = Client::new();
    for_keys(&mut client, 1, "SADD numbers {500:@}");
    for_keys(&mut client, MANY, "COPY numbers k#");
    let before = client.engine.growth();
    client.grow_to = before + (1 << 20);
    let all: Vec<_> =
        (0..MANY).flat_map(|key| commands.split("; ").map(move |it| expanded(it, key))).collect();
    let reply = client.exec(&[], &all.iter().map(String::as_str).collect::<Vec<_>>()).remove(0).2;
    (reply, client.engine.growth() - before)
}

#[test]
fn a_transaction_that_would_take_too_much_is_not_begun() {
    let (reply, counted) = in_transaction("SADD k# x");
    assert!(reply.starts_with("-EXECABORT") && reply.contains("OOM") && counted < 1 << 20);
    assert!(in_transaction("PFMERGE a#; PFMERGE b#").0.starts_with("-EXECABORT"));
    let in_two_steps = "SADD k# {10:100@}; SADD k# {10:200@}";
    assert!(in_transaction(in_two_steps).0.starts_with("-EXECABORT"));
    assert!(!in_transaction("SADD k{t}0 x#").0.contains("OOM"), "one value is converted once");
    assert!(!in_transaction("SADD k# 500").0.contains("OOM"), "they stay packed");
}

#[test]
fn one_that_hides_it_ends_with_its_overdraft() {
    let (reply, counted) = in_transaction("RENAME k# to#; SADD to# x");
    assert!(reply.ends_with("'maxmemory'.\r\n") && counted < 66 << 20, "{counted}");
}

#[test]
fn nor_is_a_command_with_too_many_elements_begun() {
    let mut client = Client::new();
    let command = expanded("ZADD k {1500000:0 @}", 0);
    client.grow_to = encode(&command).len() as u64;
    assert!(client.run(&command).starts_with("-OOM"));
    assert_eq!(client.engine.key_count(0), 0);
}

#[test]
fn a_payload_counts_once() {
    let mut rng = crate::random::Rng::new(1, 0, 0);
    let noise: Vec<u8> = (0..1 << 17).flat_map(|_| rng.next().to_le_bytes()).collect();
    let payload = crate::rdb::payload::write(crate::value::ValueRef::Str(&noise), 0, false);
    let (mut client, mut body) = (Client::new(), Vec::new());
    client.grow_to = 3 << 19;
    holdfast_proto::resp::encode::command(
        &mut body,
        [&b"RESTORE"[..], b"k", b"0", &payload].into_iter(),
    );
    let header = client.header(RecordOp::Command, client.next);
    assert_eq!(client.send(header, &body).remove(0).2, "+OK\r\n");
    assert!(payload.len() > noise.len() * 3 / 4 && client.engine.growth() >= noise.len() as u64);
}
