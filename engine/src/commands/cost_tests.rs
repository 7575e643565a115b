//! What commands may cost in time and memory, and what the differential tests cannot compare.

use crate::session::reply::TOO_LONG;
use crate::store::table::Keyed;
use crate::testing::*;
use std::sync::Arc;

#[test]
fn a_read_gives_a_pattern_up_that_would_take_minutes() {
    let mut client = Client::new();
    let name = "a".repeat(200);
    for command in ["SET {} 1", "SADD set {}", "HSET hash {} 1", "ZADD zset 1 {}"] {
        client.run(&command.replace("{}", &name));
    }
    let pattern = format!("*[{}]", "b".repeat(1 << 20));
    let refused = format!("-{}\r\n", holdfast_proto::glob::TOO_SLOW);
    for command in
        ["KEYS", "SCAN 0 MATCH", "SSCAN set 0 MATCH", "HSCAN hash 0 MATCH", "ZSCAN zset 0 MATCH"]
    {
        assert_eq!(client.read(0, &format!("{command} {pattern}")).1, refused, "{command}");
        assert!(client.read(0, &format!("{command} *[ab]")).1.contains(&name), "{command}");
    }
}

#[test]
fn only_fast_commands_on_small_values_are_cheap() {
    let mut client = Client::new();
    let members: String = (0..2000).map(|number| format!(" m{number}")).collect();
    for command in [&format!("SADD big{members}"), "SETRANGE long 100000 x", "HSET small f v"] {
        client.run(command);
    }
    let is_cheap = |command: &str| {
        let mut request = Vec::new();
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        holdfast_proto::resp::encode::command(&mut request, words.into_iter());
        client.shard.engine.is_cheap(crate::Coming {
            db: 0,
            slot: Slot::default(),
            request: &request,
        })
    };
    for command in ["SET new 1", "get new", "HGET small f", "SET small 1"] {
        assert!(is_cheap(command), "{command}");
    }
    for command in [
        "SET big 1",
        "GET long",
        "MGET new long",
        "SETRANGE new 9 x",
        "RPUSH new 1",
        "KEYS *",
        "MOVE small 1",
        "HMGET small f f f f f f f f",
        "EVAL 1 0",
    ] {
        assert!(!is_cheap(command), "{command}");
    }
}

#[test]
fn a_short_command_cannot_ask_for_gigabytes() {
    let mut client = Client::new();
    client.run("SETRANGE big 67108864 x");
    client.run(&format!("RPUSH names{}", " g".repeat(9)));
    let many = format!("MGET{}", " big".repeat(9));
    let refusal = format!("-{TOO_LONG}\r\n");
    // Not assert_eq: it would print them.
    assert!(client.read(0, &many).1 == refusal);
    let commands = [&["GET big"; 9][..], &["INCR n"]].concat();
    assert!(client.exec(&[], &commands)[0].2 == refusal);
    assert_eq!(client.run("INCR n"), ":2\r\n", "the transaction was whole");
    let member = "m".repeat(1 << 20);
    for (add, pick) in [
        (format!("SADD s {member}"), "SRANDMEMBER s"),
        (format!("HSET h {member} v"), "HRANDFIELD h"),
        (format!("ZADD z 1 {member}"), "ZRANDMEMBER z"),
    ] {
        client.run(&add);
        assert!(client.run(&format!("{pick} -1000000")) == refusal, "{pick}");
    }
    for sort in ["BY nosort GET bi* STORE out", "BY bi* ALPHA"] {
        assert!(client.run(&format!("SORT names {sort}")).contains("too long together"), "{sort}");
    }
}

#[test]
fn memory_returns_to_where_it_was() {
    let mut client = Client::new();
    let empty = client.shard.engine.space.memory();
    for round in 0..4 {
        // In one slot: its table grows and shrinks, and lookups finish what growing began.
        let tag = if round % 2 == 0 { "" } else { "{t}" };
        for key in 0..300 {
            client.run(&format!("SET {tag}s{key} {}", "x".repeat(key * 7)));
            client.run(&format!("APPEND {tag}s{key} tail"));
            // Any step of these may be the one that ends a rehash.
            (0..key % 5).for_each(|_| drop(client.run(&format!("GET {tag}s0"))));
            client.run(&format!("COPY {tag}s{key} {tag}a{key}"));
            client.run(&format!("SETBIT {tag}b{key} 1 1"));
            client.run(&format!("RPUSH {tag}l{} element{key}", key % 7));
            client.run(&format!("HSET {tag}h{} f{key} {}", key % 5, "y".repeat(key)));
            client.run(&format!("SADD {tag}t{} {key}", key % 3));
            client.run(&format!("ZADD {tag}z{} {key} m{key}", key % 3));
            client.run(&format!("EXPIRE {tag}s{key} 1000"));
            client.run(&format!("SET {tag}s{key} short KEEPTTL"));
            client.run(&format!("PERSIST {tag}s{}", key / 2));
        }
        assert!(client.shard.engine.space.memory() > empty + 30_000);
        if round == 0 {
            client.run("FLUSHALL");
        } else {
            let mut keys = Vec::new();
            for (_, entry) in client.shard.engine.space.dbs[0].iter() {
                keys.push(String::from_utf8(entry.key().to_vec()).unwrap());
            }
            for key in keys {
                client.run(&format!("DEL {key}"));
            }
        }
        assert_eq!(client.shard.engine.space.memory(), empty, "round {round}");
        assert_eq!(client.shard.engine.expires_count(0), 0);
    }
}

#[test]
fn a_wide_entry_is_counted_once() {
    let mut client = Client::new();
    // Counted for each element, this takes hours.
    let fields = " f v".repeat(500_000);
    assert_eq!(client.run(&format!("XADD s 1-1{fields}")), "$3\r\n1-1\r\n");
    assert!(client.run("XRANGE s - +").starts_with("*1\r\n*2\r\n$3\r\n1-1\r\n*1000000\r\n"));
}

#[test]
fn the_names_that_sort_makes_have_a_bound() {
    let mut client = Client::new();
    client.run(&format!("RPUSH list{}", " 1".repeat(1000)));
    let pattern = "x".repeat(1 << 20);
    for option in ["BY", "GET"] {
        let (_, reply) = client.read(0, &format!("SORT_RO list {option} *{pattern}"));
        assert!(reply.starts_with("-ERR the names"), "{option}");
    }
    assert_eq!(client.run(&format!("SORT list GET *{pattern} LIMIT 0 1")), "*1\r\n$-1\r\n");
}

/// It would fill terabytes with zeros.
#[test]
fn bitop_clears_what_short_strings_lack_only_once() {
    let mut client = Client::new();
    client.run("SETRANGE long 33554432 x");
    client.run(&format!("BITOP AND joined long{}", " none".repeat(300_000)));
    assert_eq!(client.run("STRLEN joined"), client.run("STRLEN long"));
    assert_eq!(client.run("BITCOUNT joined"), client.run("BITCOUNT none"));
}

#[test]
fn xreadgroup_reads_no_other_keys_and_groups_than_it_seems_to() {
    let mut client = Client::new();
    client.run("XGROUP CREATE s g 0 MKSTREAM");
    for (options, is_refused) in [
        ("GROUP g streams", false),
        ("NOACK GROUP g c", false),
        ("NOACK GROUP g streams NOACK NOACK", true),
        ("GROUP a c GROUP b c GROUP g c", true),
    ] {
        let reply = client.run(&format!("XREADGROUP {options} STREAMS s >"));
        assert_eq!(reply.starts_with('-'), is_refused, "{options}: {reply}");
    }
}

#[test]
fn an_offset_out_of_range_is_an_error_that_a_script_can_catch() {
    for command in ["setbit", "setrange"] {
        let script = format!("redis.pcall('{command}','k','9999999999999',1)return(7)");
        assert_eq!(Client::new().run(&format!("EVAL {script} 0")), ":7\r\n");
    }
}

#[test]
fn what_is_flushed_counts_until_it_is_freed() {
    for in_checkpoint in [false, true] {
        let mut client = Client::new();
        client.run(&format!("SET k {}", "x".repeat(10_000)));
        if in_checkpoint {
            client.shard.engine.checkpoint_begin();
        }
        client.run("FLUSHALL");
        assert!(client.shard.engine.uncounted_memory() > 10_000);
        client.shard.engine.collect_garbage();
        assert_eq!(client.shard.engine.uncounted_memory() > 0, in_checkpoint);
    }
}

#[test]
fn what_is_flushed_is_freed_as_fast_as_the_data_grow_again() {
    let mut client = Client::new();
    let fill = |client: &mut Client, keys| {
        (0..keys).for_each(|key| drop(client.run(&format!("SET {key} {}", "x".repeat(100)))))
    };
    fill(&mut client, 20_000);
    client.run("FLUSHALL");
    for (keys, is_left) in [(5000, true), (25_000, false)] {
        fill(&mut client, keys);
        assert_eq!(client.shard.engine.has_garbage(), is_left);
    }
}

#[test]
fn a_large_value_is_freed_in_parts_however_it_goes() {
    for add in ["SADD k", "HSET k", "ZADD k"] {
        for end in ["UNLINK k", "DEL k", "SET k v", "RENAME other k", "PEXPIREAT k 1", "FLUSHDB"] {
            let mut client = Client::new();
            client.run("SET other v");
            client.run(&(0..40_000).fold(add.to_owned(), |line, n| line + &format!(" {n}")));
            let bytes = client.shard.engine.memory_used();
            client.run(end);
            let freed = bytes - client.shard.engine.memory_used();
            let (engine, mut turns) = (&mut client.shard.engine, 0);
            assert!(engine.uncounted_memory() > freed / 2, "{add}, {end}");
            while engine.has_garbage() {
                engine.collect_garbage();
                turns += 1;
            }
            assert!(turns > 3 && engine.uncounted_memory() == 0, "{add}, {end}: {turns}");
        }
    }
}

#[test]
fn a_script_that_replaces_a_large_value_again_and_again_leaves_one_to_be_freed() {
    let mut client = Client::new();
    client.run(&(0..10_000).fold("SADD k".to_owned(), |line, n| line + &format!(" m{n}")));
    let bytes = client.shard.engine.memory_used();
    let script = "redis.call('SUNIONSTORE','{k}2','k')".repeat(20) + "return(7)";
    assert_eq!(client.run(&format!("EVAL {script} 0")), ":7\r\n");
    assert!(client.shard.engine.uncounted_memory() < 2 * bytes);
}

#[test]
fn what_a_script_has_deleted_is_freed_while_it_stores_other_data() {
    let mut client = Client::new();
    for key in ["a", "b"] {
        client.run(&(0..10_000).fold(format!("SADD {key}"), |line, n| line + &format!(" m{n}")));
    }
    // At its end the data have not grown.
    let script =
        "redis.call('DEL','a')redis.call('SETRANGE','s',2e6,'x')redis.call('DEL','s')return(7)";
    assert_eq!(client.run(&format!("EVAL {script} 0")), ":7\r\n");
    assert!(!client.shard.engine.has_garbage());
}

/// With the member hashed for each operand this is 3 TB of work, and does not end.
#[test]
fn a_long_member_is_not_looked_for_in_each_small_operand() {
    let mut client = Client::new();
    client.run(&format!("ZADD a 1 {}", "m".repeat(30 << 20)));
    client.run(&format!("ZADD b 1 {}", "m".repeat(65)));
    assert_eq!(client.run(&format!("ZDIFFSTORE d 100001 a{}", " b".repeat(100_000))), ":1\r\n");
}

#[test]
fn a_large_key_may_be_named_any_number_of_times() {
    let mut client = Client::new();
    client.run(&format!("SADD wide {}", "m".repeat(1 << 20)));
    assert_eq!(client.run(&format!("SINTERCARD 500{}", " wide".repeat(500))), ":1\r\n");
}

#[test]
fn so_may_the_ids_of_a_stream() {
    let mut client = Client::new();
    client.run(&format!("XADD s 5-1{}", " f v".repeat(30_000)));
    assert_eq!(client.run(&format!("XDEL s{}", " 6-1".repeat(2000))), ":0\r\n");
}

#[test]
fn the_names_that_a_group_looks_for_have_a_bound() {
    let (name, [keys, ids]) = ("g".repeat(1 << 20), [" none", " >"].map(|it| it.repeat(300)));
    let reply = Client::new().run(&format!("XREADGROUP GROUP {name} c STREAMS{keys}{ids}"));
    assert!(reply.contains("too long"));
}

#[test]
fn joining_a_payload_shows_the_watchdog_progress() {
    let (mut client, busy) = (Client::new(), Arc::new(crate::BusyScript::default()));
    let payload =
        crate::rdb::payload::write(crate::types::ValueRef::Str(b"a long value"), 0, false);
    client.words(&[b"RPUSH", b"k", &payload[..3], &payload[3..9]]);
    client.shard.engine.report_scripts_to(Arc::clone(&busy));
    assert_eq!(
        client.words(&[b"RESTORE", b"k", b"0", &payload[9..], b"REPLACE", b"JOIN"]),
        "+OK\r\n"
    );
    assert_eq!(busy.progress(), 2);
}

#[test]
fn a_payload_may_come_in_pieces() {
    let payload =
        crate::rdb::payload::write(crate::types::ValueRef::Str(b"a long value"), 0, false);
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
