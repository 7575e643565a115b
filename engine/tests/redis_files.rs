//! RDB files and DUMP payloads against a real `redis-server`, in both directions.

#![allow(clippy::unwrap_used)] // Helpers of tests, outside of test functions.

use crate::common::{Local, Redis, Target, assert_same, keys, populate};
use holdfast_engine::CheckpointSummary;
use holdfast_engine::rdb::{FileItem, FileReader};
use holdfast_proto::resp::reply::Value;
use std::fs::File;
use std::path::Path;

/// Options that make the server use the big encodings for everything.
const BIG: &[&str] = &[
    "--hash-max-listpack-entries",
    "0",
    "--zset-max-listpack-entries",
    "0",
    "--set-max-intset-entries",
    "0",
    "--list-max-listpack-size",
    "3",
    "--stream-node-max-entries",
    "7",
    "--rdbcompression",
    "no",
];

#[test]
fn redis_loads_a_checkpoint() {
    let folder = tempfile::tempdir().unwrap();
    let mut local = Local::new();
    populate(&mut local);
    std::fs::write(folder.path().join("dump.rdb"), local.checkpoint()).unwrap();
    let Some(mut redis) = Redis::start(folder.path(), &["--sanitize-dump-payload", "yes"]) else {
        return;
    };
    assert_same(&mut local, &mut redis);
}

#[test]
fn a_checkpoint_says_what_it_is_at_its_ends() {
    let mut local = Local::new();
    populate(&mut local);
    let file = std::io::Cursor::new(local.checkpoint());
    let summary = CheckpointSummary::read(file).unwrap();
    let keys = (0..16).map(|db| local.engine.key_count(db)).sum::<u64>();
    assert_eq!((summary.keys, summary.unix_ms), (keys, local.engine.time_ms()));
}

#[test]
fn a_file_of_redis_loads_here() {
    for options in [&[][..], BIG] {
        let folder = tempfile::tempdir().unwrap();
        let Some(mut redis) = Redis::start(folder.path(), options) else { return };
        populate(&mut redis);
        assert_eq!(redis.run("SAVE"), Value::Simple("OK".into()));
        let mut local = Local::load(File::open(folder.path().join("dump.rdb")).unwrap());
        assert_same(&mut local, &mut redis);
    }
}

#[test]
fn dumps_restore_on_the_other_side() {
    for options in [&[][..], BIG] {
        let folder = tempfile::tempdir().unwrap();
        let Some(mut redis) = Redis::start(folder.path(), options) else { return };
        redis.run("CONFIG SET sanitize-dump-payload yes");
        populate(&mut redis);
        let mut local = Local::new();
        transfer(&mut redis, &mut local);
        assert_same(&mut local, &mut redis);
        redis.run("FLUSHALL");
        transfer(&mut local, &mut redis);
        assert_same(&mut local, &mut redis);
    }
}

/// What `files/*.rdb` hold: Redis 8.6.3 and Valkey 9.1.2 saved them after these commands. `files/*.dump` is what they
/// answered to `DUMP small`.
const SAVED: &[&str] = &[
    "HSET small a 1 b two c -3",
    "HPEXPIREAT small 33177117420123 FIELDS 2 a c",
    "HSET wide a 1 b xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx c 3",
    "HPEXPIREAT wide 33177117420123 FIELDS 1 a",
    "HPEXPIREAT wide 33177117420999 FIELDS 1 b",
    "HSET plain a 1",
    "SET string hello PXAT 33177117420123",
    "RPUSH list a 1 b",
    "SADD words a b",
    "SADD numbers 1 2 300",
    "ZADD scores 1.5 a -inf b",
    "XADD stream 5-1 f v",
    "XADD stream 5-2 f w",
    "XGROUP CREATE stream g 0",
];

fn saved() -> Local {
    let mut local = Local::new();
    for command in SAVED {
        assert!(!local.run(command).is_error(), "{command}");
    }
    local
}

/// Both have the same keys, and their fields expire at the same moments.
fn assert_same_fields(a: &mut impl Target, b: &mut impl Target) {
    assert_same(a, b);
    for command in ["HPEXPIRETIME small FIELDS 3 a b c", "HPEXPIRETIME wide FIELDS 3 a b c"] {
        assert_eq!(a.run(command), b.run(command), "{command}");
    }
}

#[test]
fn files_of_newer_servers_load_here() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/files");
    for server in ["redis-8.6", "valkey-9.1"] {
        let file = std::fs::read(folder.join(format!("{server}.rdb"))).unwrap();
        assert_same_fields(&mut saved(), &mut Local::load(&file[..]));
        // As they are imported.
        let (mut imported, mut reader) = (Local::new(), FileReader::open(&file[..]).unwrap());
        while let Some(item) = reader.next_item().unwrap() {
            let FileItem::Key(key) = item else { panic!("{server}: {item:?}") };
            let expires = key.expires_ms.unwrap_or(0).to_string();
            let restore = [b"RESTORE", key.name(), expires.as_bytes(), &key.dump(), b"ABSTTL"];
            assert!(imported.call(&restore).is_ok(), "{server}: {key:?}");
        }
        assert_same_fields(&mut saved(), &mut imported);
        let payload = std::fs::read(folder.join(format!("{server}.dump"))).unwrap();
        assert!(imported.call(&[b"RESTORE", b"small", b"0", &payload, b"REPLACE"]).is_ok());
        assert_same_fields(&mut saved(), &mut imported);
    }
}

/// Redis from 7.4 on; Valkey has a format of its own, which only its clients are offered.
#[test]
fn hashes_whose_fields_expire_go_both_ways() {
    let folder = tempfile::tempdir().unwrap();
    let Some(mut redis) = Redis::start(folder.path(), &[]) else { return };
    let is_valkey = !redis.run("DELIFEQ small x").is_error();
    if is_valkey || redis.run("HTTL small FIELDS 1 a").is_error() {
        return;
    }
    drop(redis);
    std::fs::write(folder.path().join("dump.rdb"), saved().checkpoint()).unwrap();
    let mut redis = Redis::start(folder.path(), &[]).unwrap();
    assert_same_fields(&mut saved(), &mut redis);
    let mut local = Local::new();
    transfer(&mut redis, &mut local);
    assert_same_fields(&mut local, &mut redis);
    redis.run("FLUSHALL");
    transfer(&mut local, &mut redis);
    assert_same_fields(&mut local, &mut redis);
}

fn transfer(from: &mut impl Target, to: &mut impl Target) {
    for db in ["0", "3"] {
        from.call(&[b"SELECT", db.as_bytes()]);
        to.call(&[b"SELECT", db.as_bytes()]);
        for key in keys(from) {
            let payload = from.call(&[b"DUMP", &key]);
            let expires = from.call(&[b"PEXPIRETIME", &key]).as_integer().unwrap().max(0);
            let restored = to.call(&[
                b"RESTORE",
                &key,
                expires.to_string().as_bytes(),
                payload.as_bytes().unwrap(),
                b"ABSTTL",
            ]);
            assert_eq!(restored, Value::Simple("OK".into()), "{key:?}");
        }
    }
}

#[test]
fn a_restored_entry_may_have_been_delivered_at_any_time() {
    let (mut local, at_ms) = (Local::new(), 0x0102_0304_u64);
    local.run("XADD s 1 f v");
    local.run("XGROUP CREATE s g 0");
    local.run(&format!("XCLAIM s g c 0 1 FORCE TIME {at_ms}"));
    let dump = local.run("DUMP s").as_bytes().unwrap().to_vec();
    let mut body = dump[..dump.len() - 10].to_vec();
    let at = body.windows(8).position(|bytes| bytes == at_ms.to_le_bytes()).unwrap();
    body[at..at + 8].copy_from_slice(&i64::MIN.to_le_bytes());
    assert!(local.call(&[b"RESTORE", b"r", b"0", &signed(&body)]).is_ok());
    for command in ["XPENDING r g - + 9", "XINFO STREAM r FULL", "XAUTOCLAIM r g d 0 0"] {
        assert!(!local.run(command).is_error(), "{command}");
    }
}

/// The errors of RESTORE, and in which order they are found.
#[test]
fn restore_fails_as_in_redis() {
    let folder = tempfile::tempdir().unwrap();
    let Some(mut redis) = Redis::start(folder.path(), &[]) else { return };
    let mut local = Local::new();
    redis.run("SET source hello");
    let payload = redis.run("DUMP source").as_bytes().unwrap().to_vec();
    let mut damaged = payload.clone();
    damaged[2] ^= 1;
    let mut newer = payload.clone();
    let version_at = newer.len() - 10;
    newer[version_at] = 200;
    let unknown_type = signed(&[99, 5, 1, 2]);
    // Longer than the footer: Redis would read on into that.
    let cut = signed(&[0, 40, b'h']);
    let empty_list = signed(&[1, 0]);
    let duplicate_member = signed(b"\x02\x02\x01a\x01a");
    let cases: &[&[&[u8]]] = &[
        &[b"RESTORE", b"new", b"0", &payload],
        &[b"RESTORE", b"new", b"0", &payload],
        &[b"RESTORE", b"new", b"x", b"garbage"],
        &[b"RESTORE", b"new", b"0", &payload, b"replace"],
        &[b"RESTORE", b"other", b"x", &payload],
        &[b"RESTORE", b"other", b"-1", b"garbage"],
        &[b"RESTORE", b"other", b"0", b"garbage"],
        &[b"RESTORE", b"other", b"0", b""],
        &[b"RESTORE", b"other", b"0", &damaged],
        &[b"RESTORE", b"other", b"0", &newer],
        &[b"RESTORE", b"other", b"0", &unknown_type],
        &[b"RESTORE", b"other", b"0", &cut],
        &[b"RESTORE", b"other", b"0", &empty_list],
        &[b"RESTORE", b"other", b"0", &duplicate_member],
        &[b"RESTORE", b"other", b"0", &payload, b"IDLETIME"],
        &[b"RESTORE", b"other", b"0", &payload, b"IDLETIME", b"-1"],
        &[b"RESTORE", b"other", b"0", &payload, b"IDLETIME", b"5", b"FREQ", b"5"],
        &[b"RESTORE", b"other", b"0", &payload, b"FREQ", b"256"],
        &[b"RESTORE", b"other", b"0", &payload, b"FREQ", b"x"],
        &[b"RESTORE", b"other", b"0", &payload, b"FREQ", b"7"],
        &[b"RESTORE", b"other", b"0", &payload, b"NONSENSE"],
        &[b"RESTORE", b"past", b"1", &payload, b"ABSTTL"],
        &[b"EXISTS", b"past"],
        &[b"RESTORE", b"new", b"1", &payload, b"ABSTTL", b"REPLACE"],
        &[b"EXISTS", b"new"],
        &[b"GET", b"other"],
        &[b"DUMP", b"missing"],
        &[b"RESTORE", b"few"],
        &[b"DUMP"],
    ];
    for case in cases {
        let shown: Vec<_> = case.iter().map(|arg| String::from_utf8_lossy(arg)).collect();
        assert_eq!(local.call(case), redis.call(case), "{shown:?}");
    }
}

/// A payload with a right footer.
fn signed(body: &[u8]) -> Vec<u8> {
    use holdfast_engine::rdb;
    let mut payload = body.to_vec();
    payload.extend_from_slice(&rdb::VERSION.to_le_bytes());
    let crc = rdb::crc64::update(0, &payload);
    payload.extend_from_slice(&crc.to_le_bytes());
    payload
}
