//! What commands may cost in time and memory.

use super::*;
use crate::table::Keyed;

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
fn what_is_flushed_is_freed_as_fast_as_is_asked() {
    let mut client = Client::new();
    (0..20_000).for_each(|key| drop(client.run(&format!("SET {key} {}", "x".repeat(100)))));
    client.run("FLUSHALL");
    let bytes = client.shard.engine.uncounted_memory();
    for (part, is_left) in [(4, true), (1, false)] {
        client.shard.engine.collect_garbage_for(bytes / part);
        assert_eq!(client.shard.engine.has_garbage(), is_left);
    }
}

/// A hash, a set and a sorted set that are packed, and as long as that allows.
fn with_packed_values() -> Client {
    let mut client = Client::new();
    let list = |count, before| (0..count).map(|at| format!("{before} m{at}")).collect::<String>();
    client.run(&(0..512).fold("HSET h".to_owned(), |line, at| line + &format!(" f{at} v")));
    client.run(&format!("SADD s{}", list(128, "")));
    client.run(&format!("ZADD z{}", list(128, " 1.5")));
    client
}

fn is_packed(client: &mut Client, key: &str) -> bool {
    client.run(&format!("OBJECT ENCODING {key}")).contains("listpack")
}

#[test]
fn very_many_lookups_do_not_each_go_through_a_packed_value() {
    for (key, command, each, last) in [
        ("h", "HMGET h", " f511", "$1\r\nv\r\n"),
        ("h", "HDEL h", " none", ":0\r\n"),
        ("h", "HSET h", " f511 v", ":0\r\n"),
        ("h", "HTTL h FIELDS 20000", " f511", ":-1\r\n"),
        ("s", "SMISMEMBER s", " m127", ":1\r\n"),
        ("z", "ZADD z", " 2 m127 1.5 m127", ":0\r\n"),
        ("z", "GEOPOS z", " none", "*-1\r\n"),
    ] {
        let (mut client, untouched) = (with_packed_values(), with_packed_values());
        assert!(is_packed(&mut client, key));
        let command = format!("{command}{}", each.repeat(20_000));
        let reply = client.exec(&[], &[&command, &format!("OBJECT ENCODING {key}")]).remove(0).2;
        assert!(reply.contains(last) && !reply.contains("listpack"), "{}", &command[..20]);
        assert!(is_packed(&mut client, key));
        client.read(0, &command);
        let memory = |client: &Client| client.shard.engine.space.memory();
        assert!(is_packed(&mut client, key) && memory(&client) < memory(&untouched) + 1000);
        let content = |client: &Client| {
            let (_, entry) = client.shard.engine.space.dbs[0]
                .iter()
                .find(|(_, it)| it.key() == key.as_bytes())
                .unwrap();
            let mut digest = Digest::new();
            entry.value().digest(&mut digest);
            digest
        };
        assert_eq!(content(&client), content(&untouched));
        let empty = Client::new().shard.engine.space.memory();
        client.run("DEL h s z");
        assert_eq!(client.shard.engine.space.memory(), empty);
    }
    let mut client = with_packed_values();
    let wide = format!("HSET new{}", " f v".repeat(20_000));
    let looks = ["OBJECT ENCODING new", "OBJECT ENCODING z"];
    let commands = [&[wide.as_str()][..], &["ZINCRBY z 1 m5"; 10_000], &looks].concat();
    assert!(!client.exec(&[], &commands)[0].2.contains("listpack"));
    assert!(is_packed(&mut client, "new") && is_packed(&mut client, "z"));
}

#[test]
fn nor_does_each_frommember_of_a_search() {
    for search in ["GEOSEARCH z", "GEOSEARCHSTORE d z"] {
        let mut client = with_packed_values();
        let command = format!("{search}{} BYRADIUS 1 m", " FROMMEMBER m127".repeat(20_000));
        let reply = client.exec(&[], &[&command, "OBJECT ENCODING z"]).remove(0).2;
        assert!(!reply.contains("ERR") && !reply.contains("listpack"), "{search}: {reply}");
        assert!(is_packed(&mut client, "z"));
    }
}

/// Or a record that was cheap where the value is a table takes minutes on another replica, and in a replay.
#[test]
fn a_packed_operand_is_not_unpacked_again_for_each_command() {
    for (key, command, count) in [
        ("s", "SDIFFSTORE d s s", 0),
        ("s", "SINTERSTORE d s s", 128),
        ("z", "ZDIFFSTORE d 2 s z", 0),
        ("z", "ZINTERSTORE d 2 s z", 128),
    ] {
        let (mut client, look) = (with_packed_values(), format!("OBJECT ENCODING {key}"));
        let reply = client.exec(&[], &[&[command; 30][..], &[&look]].concat()).remove(0).2;
        assert!(
            reply.contains(&format!(":{count}\r\n").repeat(30)) && !reply.contains("listpack"),
            "{command}"
        );
        assert!(is_packed(&mut client, key));
    }
}

#[test]
fn a_value_is_packed_again_under_the_name_that_its_record_has_given_it() {
    let lookups = format!("SMISMEMBER s{}", " none".repeat(20_000));
    for (moves, back, name) in [
        (&["RENAME s t", "RENAME t u"][..], "PING", "u"),
        (&["SWAPDB 0 1"], "SWAPDB 0 1", "s"),
        (&["SWAPDB 0 0"], "PING", "s"),
        (&["MOVE s 2", "SWAPDB 1 2"], "SWAPDB 0 1", "s"),
    ] {
        let mut client = with_packed_values();
        let commands = [&[lookups.as_str(), "OBJECT ENCODING s"], moves].concat();
        assert!(client.exec(&[], &commands).remove(0).2.contains("hashtable"));
        client.run(back);
        assert!(is_packed(&mut client, name), "{moves:?}");
    }
}

#[test]
fn a_value_is_packed_again_though_the_limits_were_lowered() {
    for (key, lookups) in [("h", "HMGET"), ("s", "SMISMEMBER"), ("z", "ZMSCORE")] {
        let mut client = with_packed_values();
        client.shard.engine.cfg.limits = EngineLimits {
            hash_max_listpack_value: 1,
            set_max_listpack_entries: 8,
            zset_max_listpack_entries: 8,
            ..EngineLimits::REDIS
        };
        client.read(0, &format!("{lookups} {key}{}", " none".repeat(20_000)));
        assert!(is_packed(&mut client, key), "{key}");
    }
}

#[test]
fn a_record_unpacks_only_so_many_operands() {
    let mut client = with_packed_values();
    (0..600).for_each(|at| drop(client.run(&format!("COPY s {at}"))));
    let reads = (0..600).map(|at| format!("SINTERCARD 6 s{}", format!(" {at}").repeat(5)));
    let commands: Vec<_> =
        reads.chain((0..600).map(|at| format!("OBJECT ENCODING {at}"))).collect();
    let reply =
        client.exec(&[], &commands.iter().map(String::as_str).collect::<Vec<_>>()).remove(0).2;
    assert_eq!(reply.matches("hashtable").count(), 512);
}

#[test]
fn a_name_that_was_looked_up_in_unpacks_no_other_value() {
    let mut client = with_packed_values();
    client.run("COPY s t");
    let lookups = format!("SMISMEMBER s{}", " none".repeat(20_000));
    let commands = [&lookups, "RENAME t s", "SISMEMBER s none", "OBJECT ENCODING s"];
    assert!(client.exec(&[], &commands).remove(0).2.contains("listpack"));
}

#[test]
fn a_record_holds_only_so_many_tables_at_a_time() {
    let mut client = with_packed_values();
    (0..1100).for_each(|at| drop(client.run(&format!("COPY s {at}"))));
    let reads = (0..1100).map(|at| format!("SINTERCARD 200 s{}", format!(" {at}").repeat(199)));
    let commands: Vec<_> =
        reads.chain((0..1100).map(|at| format!("OBJECT ENCODING {at}"))).collect();
    let reply =
        client.exec(&[], &commands.iter().map(String::as_str).collect::<Vec<_>>()).remove(0).2;
    assert!((1..200).contains(&reply.matches("hashtable").count()));
}

#[test]
fn values_that_a_long_transaction_fills_stay_packed() {
    let mut client = Client::new();
    let commands: Vec<_> = (0..20_000).map(|at| format!("HSET h{} f{at} v", at / 500)).collect();
    client.exec(&[], &commands.iter().map(String::as_str).collect::<Vec<_>>());
    (0..10_000).for_each(|_| drop(client.run("HGET h39 none")));
    assert!(is_packed(&mut client, "h39"));
}

#[test]
fn a_value_with_deadlines_is_unpacked_during_a_checkpoint() {
    let mut client = with_packed_values();
    client.run("HPEXPIRE h 100 FIELDS 1 f7");
    client.shard.engine.checkpoint_begin();
    client.read(0, &format!("HMGET h{}", " f1".repeat(20_000)));
    while client.shard.engine.checkpoint_step(1000, &mut Vec::new()) == CheckpointStep::More {}
    assert!(is_packed(&mut client, "h"));
    let mut due = Vec::new();
    client.shard.engine.space.due_fields(client.shard.time_ms + 100, 10, &mut due);
    assert_eq!(due.len(), 1);
    assert_eq!(due[0].fields, [b"f7"]);
    client.run("DEL h s z");
    assert_eq!(client.shard.engine.space.memory(), Client::new().shard.engine.space.memory());
}

#[test]
fn what_is_combined_with_packed_values_leaves_them_packed() {
    let mut client = with_packed_values();
    client.run("SREM s m7");
    for (command, count) in [
        ("SINTERCARD 3 s s s", 127),
        ("SDIFFCARD 2 s s", 0),
        ("ZINTERCARD 3 z s z", 127),
        ("ZDIFFSTORE d 2 z s", 1),
    ] {
        assert_eq!(client.run(command), format!(":{count}\r\n"), "{command}");
    }
    client.run("ZINTERSTORE d 3 z s z");
    assert_eq!(client.run("ZSCORE d m5"), "$1\r\n4\r\n");
    assert!(is_packed(&mut client, "s") && is_packed(&mut client, "z"));
}

#[test]
fn the_lookups_of_sort_have_a_bound() {
    let mut client = with_packed_values();
    client.run("RENAME h h_a");
    client.run(&format!("RPUSH l{}", " a".repeat(10_000)));
    let mut sort =
        |get: &str, times| client.run(&format!("SORT l BY x{} STORE d", get.repeat(times)));
    assert_eq!(sort(" GET h_*->f0", 13), ":130000\r\n");
    assert!(sort(" GET h_*->f0", 14).contains("too long together"));
    assert!(sort(" GET none_*", 500).contains("too many GET patterns"));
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
fn the_reads_of_a_slow_transaction_are_all_answered() {
    let mut client = Client::new();
    client.run(&format!("SET {} 1", "a".repeat(100)));
    let slow = format!("KEYS *[{}]", "b".repeat(1 << 20));
    assert_eq!(client.exec(&[], &[&slow, &slow])[0].2, "*2\r\n*0\r\n*0\r\n");
}

#[test]
fn writes_behind_long_replies_are_deferred() {
    use AnswerStatus::{Busy, Reply};
    let mut client = Client::new();
    client.run("SETRANGE long 20000000 x");
    assert_eq!(client.batch(&["GETEX long"; 5]), [Reply, Reply, Reply, Reply, Busy]);
    assert_eq!(client.batch(&["GETEX long"]), [Reply]);
}

#[test]
fn joining_a_payload_shows_the_watchdog_progress() {
    let (mut client, busy) = (Client::new(), Arc::new(crate::BusyScript::default()));
    let payload =
        crate::rdb::payload::write(crate::value::ValueRef::Str(b"a long value"), 0, false);
    client.words(&[b"RPUSH", b"k", &payload[..3], &payload[3..9]]);
    client.shard.engine.report_scripts_to(Arc::clone(&busy));
    assert_eq!(
        client.words(&[b"RESTORE", b"k", b"0", &payload[9..], b"REPLACE", b"JOIN"]),
        "+OK\r\n"
    );
    assert_eq!(busy.progress(), 2);
}
