//! What the engine says of its memory is compared with what it has allocated: `maxmemory` protects a node only as far as that is true.

use crate::testing::heap::{HELD, PEAK};
use crate::testing::*;

/// `N*command`: for each number from 1 to N, which `$` stands for in it.
fn run_for_key(client: &mut Client, key: usize, commands: &str) {
    for command in commands.split("; ") {
        let repeated = command.split_once('*').and_then(|(n, rest)| Some((n.parse().ok()?, rest)));
        let (times, command) = repeated.unwrap_or((1usize, command));
        for number in 1..=times {
            let command = expanded(&command.replace('$', &number.to_string()), key);
            for (_, _, reply) in client.all(&command) {
                assert!(!reply.starts_with('-'), "{command}: {reply}");
            }
        }
    }
}

/// Bytes for each key: as the engine says, and really.
fn memory_of(commands: &str) -> (isize, isize) {
    const KEYS: usize = 12;
    let mut client = Client::new();
    let measure = |client: &mut Client| {
        (client.shard.out, client.shard.entry) = Default::default();
        (client.shard.engine.memory_used() as isize, HELD.get())
    };
    // What is there once for all keys comes with the first.
    run_for_key(&mut client, 0, commands);
    let before = measure(&mut client);
    (1..=KEYS).for_each(|key| run_for_key(&mut client, key, commands));
    let after = measure(&mut client);
    ((after.0 - before.0) / KEYS as isize, (after.1 - before.1) / KEYS as isize)
}

fn assert_counted(shapes: &[&str]) {
    let measured = shapes.iter().map(|shape| (shape, memory_of(shape)));
    let wrong: Vec<_> = measured.filter(|(_, (said, real))| *real > said * 5 / 4 + 32).collect();
    assert!(wrong.is_empty(), "said and real: {wrong:?}");
}

#[test]
fn strings_and_lists_take_what_they_count() {
    assert_counted(&[
        "SET k# v",
        "50*SET k#.$ v EX 100",
        "300*SET k#.$ v EX 100; 299*DEL k#.$",
        "300*APPEND k# LONG",
        "SETRANGE k# 20000 x; SET k# v",
        "SETRANGE k# 20000 x; BITOP AND k# none k#",
        "PFADD k# {300:@}",
        "RPUSH k# v",
        "20*RPUSH k# {100:LONG}",
        "20*RPUSH k# {100:LONG}; LTRIM k# 0 0",
        "20*RPUSH k# a {100:LONG}; LREM k# 0 LONG",
        "20*RPUSH k# {100:LONG}; LPOP k# 1999",
    ]);
}

#[test]
fn so_do_sets_and_hashes() {
    assert_counted(&[
        "SADD k# {500:@}; SPOP k# 499",
        "SADD k# LONG",
        "SADD k# {600:m@}",
        "SADD k# LONG {600:m@}; SREM k# {600:m@}",
        "HSET k# LONG 1",
        "HSET k# {600:@ 1}",
        "HSET k# f 1 {600:@ LONG}; HDEL k# {600:@}",
        "HSETEX k# EX 100 FIELDS 1 f v",
        "HSETEX k# EX 100 FIELDS 1 f LONG",
        "HSET k# {500:@ 1}; HEXPIRE k# 100 FIELDS 1 1",
        "HSETEX k# EX 100 FIELDS 600 {600:@ 1}",
        "600*HSETEX k# EX 10$ FIELDS 1 $ 1; 599*HDEL k# $",
        "HSET k# f LONG; 300*HEXPIRE k# 10$ FIELDS 1 f",
        "HSETEX k# EX 100 FIELDS 600 {600:@ 1}; HPERSIST k# FIELDS 600 {600:@}",
        "ZADD k# 1 LONG",
        "ZADD k# {600:@ @}",
        "ZADD k# {600:@ @}; ZREMRANGEBYRANK k# 1 -1",
        "ZADD k# {600:@ @}; ZPOPMIN k# 599",
    ]);
}

#[test]
fn so_do_streams() {
    let read = "300*XADD k# $-1 a b; XGROUP CREATE k# g 0";
    let with_group = [
        "XREADGROUP GROUP g c STREAMS k# >",
        "XREADGROUP GROUP g c STREAMS k# >; 299*XACK k# g $-1",
        "300*XREADGROUP GROUP g c$ COUNT 1 STREAMS k# >",
        "300*XGROUP CREATECONSUMER k# g c$; 299*XGROUP DELCONSUMER k# g c$",
        "XREADGROUP GROUP g c STREAMS k# >; 300*XNACK k# g FAIL IDS 1 $-1",
        "XREADGROUP GROUP g c STREAMS k# >; XREADGROUP GROUP g d CLAIM 0 STREAMS k# >",
    ];
    let with_group = with_group.map(|rest| format!("{read}; {rest}"));
    assert_counted(&with_group.each_ref().map(String::as_str));
    assert_counted(&[
        "XADD k# 1-1 a b",
        "600*XADD k# $-1 a b; XTRIM k# MAXLEN 1",
        "600*XADD k# $-1 a b; 599*XDEL k# $-1",
        "50*XGROUP CREATE k# g$ 0 MKSTREAM",
        "XADD k# 1-1 a b; 50*XGROUP CREATE k# g$ 0; 50*XREADGROUP GROUP g$ c STREAMS k# >; 50*XNACK k# g$ FAIL IDS 1 1-1",
        "XADD k# 1-1 a b; 50*XGROUP CREATE k# g$ 0; 50*XREADGROUP GROUP g$ c STREAMS k# >; 50*XNACK k# g$ FAIL IDS 1 1-1; 50*XACK k# g$ 1-1",
        "50*XGROUP CREATE k# g$ 0 MKSTREAM; 50*XGROUP DESTROY k# g$",
        "XADD k# IDMP p i * a b",
        "100*XADD k# MAXLEN 1 IDMP p$ i * a b",
        "300*XADD k# MAXLEN 1 IDMP p i$ * a b",
        "20*XADD k# MAXLEN 1 IDMPAUTO p * a $",
    ]);
}

#[test]
fn so_do_the_names_of_libraries() {
    let mut libraries = crate::script::library::Libraries::default();
    let (name, before) = (vec![b'n'; 10_000], HELD.get());
    libraries.insert(&name, &name, Vec::new(), false).unwrap();
    assert!(HELD.get() - before <= libraries.memory() as isize);
}

#[test]
fn so_do_waiters() {
    assert_counted(&[
        "20*BLPOP k#.$ 0",
        "20*BLPOP k# 100",
        "BLPOP a# b# c# d# e# f# g# h# i# j# k# l# m# n# 0",
        "XREAD BLOCK 0 STREAMS k# 0",
        "20*XREAD BLOCK 10000 STREAMS a#.$ b#.$ c#.$ 0 0 0",
    ]);
}

#[test]
fn a_long_value_is_not_held_twice_for_a_look_or_for_nothing() {
    let mut client = Client::new();
    let mut rng = crate::commands::random::Rng::new(1, 0, 0);
    let noise: String = (0..1 << 14).map(|_| format!("{:016x}", rng.next())).collect();
    run_for_key(&mut client, 0, &format!("80*RPUSH k# {noise}; SET other# v"));
    client.room = Some(1 << 20);
    let in_script = |command| format!("EVAL return\tredis.call({command},KEYS[1]) 1 k#");
    for (command, expected) in [
        ("COPY k# new#".to_owned(), "-OOM"),
        ("COPY k# other#".to_owned(), ":0"),
        ("DEBUG OBJECT k#".to_owned(), "+Value"),
        (in_script("'memory','usage'"), ":2"),
        (in_script("'object','encoding'"), "$9\r\nquicklist"),
    ] {
        let before = HELD.get();
        PEAK.set(before);
        let reply = client.run(&expanded(&command, 0));
        assert!(reply.starts_with(expected), "{command}: {reply}");
        assert!(PEAK.get() - before < 8 << 20, "{command}: {}", PEAK.get() - before);
    }
}

#[test]
fn an_error_takes_little_more_than_what_it_quotes() {
    let mut client = Client::new();
    client.run("XADD s 1 f v");
    client.run("XGROUP CREATE s g 0");
    // As text each of its bytes takes four, like one that is no UTF-8.
    let long = "\u{10F7FF}".repeat(1 << 18);
    for command in [
        "EXPIRE s 1 #",
        "PFDEBUG # s",
        "XREADGROUP GROUP # c STREAMS s >",
        "XGROUP SETID s # 0",
        "XAUTOCLAIM # g c 0 0",
        "XCLAIM s g c 0 1 #",
        "FUNCTION LOAD # code",
    ] {
        let long_command = command.replace('#', &long);
        let before = HELD.get();
        PEAK.set(before);
        assert!(client.run(&long_command).starts_with('-'), "{command}");
        let times = (PEAK.get() - before) as usize / long.len();
        assert!(times < 7, "{command}: {times} times");
    }
}

#[test]
fn a_difference_does_not_hold_all_its_small_operands() {
    let mut client = Client::new();
    let members =
        |from: usize, len| (from..from + len).map(|at| format!(" {at}")).collect::<String>();
    client.run(&format!("SADD wide{} -1", members(0, 2100)));
    (0..1000).for_each(|at| drop(client.run(&format!("SADD i{at}{}", members(at * 500, 500)))));
    let operands: String = (0..1000).rev().map(|at| format!(" i{at}")).collect();
    for command in ["SDIFFSTORE d", "ZDIFFSTORE d 1001"] {
        let before = HELD.get();
        PEAK.set(before);
        assert_eq!(client.run(&format!("{command} wide{operands}")), ":1\r\n");
        assert!(PEAK.get() - before < 8 << 20, "{command}: {}", PEAK.get() - before);
    }
}

#[test]
fn a_long_string_that_grows_counts_little_more_than_its_length() {
    for command in ["APPEND s x", "SETRANGE s 20000000 x", "SETBIT s 160000000 1"] {
        let mut client = Client::new();
        client.run("SETRANGE s 19999999 x");
        client.run(command);
        let bytes = usage_of(&mut client, "s");
        assert!((20_000_000..22_000_000).contains(&bytes), "{command}: {bytes}");
    }
}

#[test]
fn a_string_that_was_loaded_grows_to_no_more_than_one_that_had_room() {
    for len in [100, 3_000, 70_000, 600_000] {
        let growing = ["APPEND s x".to_owned(), format!("SETBIT s {} 1", 8 * len)];
        for command in growing {
            let [stayed, restarted] = [false, true].map(|restarts| {
                let mut client = Client::new();
                client.run(&format!("SETRANGE s {} x", len * 6 / 10));
                client.run(&format!("SETRANGE s {} x", len - 1));
                if restarts {
                    client.restart();
                }
                client.run(&command);
                usage_of(&mut client, "s")
            });
            assert!(
                restarted <= stayed && stayed < len * 9 / 8 + 200,
                "{len}: {stayed} {restarted}"
            );
        }
    }
}

#[test]
fn a_string_that_was_changed_in_place_is_loaded_as_it_lay() {
    for len in [5, 3_850, 70_000, 3_000_000] {
        for change in ["GET s", "SETRANGE s 0 y", "APPEND s y"] {
            let mut client = Client::new();
            client.run(&format!("SET s {}", "x".repeat(len)));
            client.run(change);
            let before = usage_of(&mut client, "s");
            client.restart();
            assert_eq!(usage_of(&mut client, "s"), before, "{len}: {change}");
        }
    }
}

#[test]
fn a_sparse_hyperloglog_that_was_loaded_is_not_doubled() {
    let mut client = Client::new();
    let elements: String = (0..800).map(|number| format!(" {number}")).collect();
    client.run(&format!("PFADD h{elements}"));
    client.restart();
    let loaded = usage_of(&mut client, "h");
    client.run("PFADD h a b c d");
    assert!(usage_of(&mut client, "h") < loaded * 5 / 4);
}

#[test]
fn nor_are_the_deadlines_of_a_hash_or_the_groups_of_a_stream() {
    for (count, command) in
        [(126, "HSETEX k EX 9999 FIELDS 1 # v"), (15, "XGROUP CREATE k # $ MKSTREAM")]
    {
        let mut client = Client::new();
        for number in 0..count {
            client.run(&command.replace('#', &number.to_string()));
        }
        client.restart();
        let loaded = usage_of(&mut client, "k");
        client.run(&command.replace('#', "new"));
        let grown = usage_of(&mut client, "k");
        assert!(grown > loaded && grown < loaded * 5 / 4, "{command}: {loaded} {grown}");
    }
}

fn usage_of(client: &mut Client, key: &str) -> usize {
    let usage = client.read(0, &format!("MEMORY USAGE {key}")).1;
    usage.trim_start_matches(':').trim().parse().unwrap()
}

#[test]
fn nor_is_a_result_built_that_has_no_room() {
    let mut client = Client::new();
    let long = "x".repeat(1 << 20);
    run_for_key(
        &mut client,
        0,
        &format!(
            "100*ZADD z# 1 ${long}; 100*SADD s# ${long}; 100*RPUSH l# {long}; 100*GEOADD g# 1 1 ${long}"
        ),
    );
    for name in 0..100 {
        client.run(&format!("SET w{name} {name}{long}"));
        client.run(&expanded(&format!("RPUSH names# {name}"), 0));
    }
    for command in [
        "ZRANGESTORE to# z# 0 -1",
        "ZUNIONSTORE to# 1 z#",
        "ZINTERSTORE to# 2 z# s#",
        "ZDIFFSTORE to# 1 s#",
        "SUNIONSTORE to# s#",
        "SINTERSTORE to# s# s#",
        "SDIFFSTORE to# s#",
        "GEOSEARCHSTORE to# g# FROMLONLAT 1 1 BYRADIUS 1 km",
        "SORT s# ALPHA LIMIT 0 1 STORE to#",
        "SORT names# BY w* ALPHA LIMIT 0 1 STORE to#",
        "SPOP s# 100",
        "LMOVEM l# to# LEFT RIGHT COUNT 100 BULK",
    ] {
        client.room = Some(1 << 20);
        let before = HELD.get();
        PEAK.set(before);
        let reply = client.run(&expanded(command, 0));
        assert!(reply.starts_with("-OOM"), "{command}: {:.100}", reply);
        assert!(PEAK.get() - before < 70 << 20, "{command}: {}", PEAK.get() - before);
    }
    client.room = None;
    client.run(&format!("SETRANGE bits {} x", 80 << 20));
    for (room_mib, is_refused) in [(90, true), (110, false)] {
        client.room = Some(room_mib << 20);
        assert_eq!(client.run("BITOP NOT bits bits").starts_with("-OOM"), is_refused);
    }
}

#[test]
fn scans_and_random_picks_copy_no_more_than_there_is_room_for() {
    let mut client = Client::new();
    let long = "x".repeat(1 << 20);
    let fill = format!("60*SADD s# ${long}; 60*HSET h# ${long} 1; 60*SET ${long} 1");
    run_for_key(&mut client, 0, &fill);
    run_for_key(&mut client, 0, &format!("5*HSET few# ${} 1", long.repeat(10)));
    for (left_mib, is_short) in [(40, true), (1000, false)] {
        client.shard.engine.bound_replies(crate::ReplyBounds::within(left_mib << 20, 1, true));
        let mut read = |command| client.read(0, &expanded(command, 0)).1;
        for command in
            ["SRANDMEMBER s# 60", "HRANDFIELD h# 30", "SRANDMEMBER s# 20", "HRANDFIELD few# 4"]
        {
            assert_eq!(read(command).starts_with("-OOM"), is_short, "{command}");
        }
        assert!(read("SRANDMEMBER s# 2").starts_with("*2"));
        assert_eq!(read("SCAN 0 COUNT 1000000").starts_with("*2\r\n$1\r\n0\r\n"), !is_short);
    }
}

#[test]
fn nor_does_the_scan_of_a_collection() {
    let mut client = Client::new();
    for part in 0..60 {
        let members: String = (0..10_000).map(|at| format!(" m{part}:{at}")).collect();
        client.run(&format!("SADD s{members}"));
    }
    for (left_mib, is_short) in [(40, true), (1000, false)] {
        client.shard.engine.bound_replies(crate::ReplyBounds::within(left_mib << 20, 1, true));
        let reply = client.read(0, "SSCAN s 0 COUNT 1000000").1;
        assert_eq!(reply.starts_with("*2\r\n$1\r\n0\r\n"), !is_short);
    }
}

#[test]
fn nor_by_a_read() {
    let mut client = Client::new();
    let long = "x".repeat(1 << 20);
    run_for_key(&mut client, 0, &format!("60*ZADD z# 1 ${long}; 60*SADD s# ${long}; SET short# x"));
    client.run(&expanded(&format!("SETRANGE long# {} x", 30 << 20), 0));
    for (left_mib, is_refused) in [(40, true), (1000, false)] {
        client.shard.engine.bound_replies(crate::ReplyBounds::within(left_mib << 20, 1, true));
        for command in [
            "ZINTERCARD 2 z# s#",
            "ZDIFF 2 z# z#",
            "SINTERCARD 2 s# s#",
            "SDIFF s# s#",
            "SORT_RO s# ALPHA LIMIT 0 0",
            "LCS short# long# LEN",
        ] {
            let before = HELD.get();
            PEAK.set(before);
            let reply = client.read(0, &expanded(command, 0)).1;
            assert_eq!(reply.starts_with("-OOM"), is_refused, "{command}: {reply:.100}");
            assert!(!is_refused || PEAK.get() - before < 40 << 20, "{command}");
        }
    }
}

#[test]
fn counts_of_deleted_keys_take_little() {
    let mut client = Client::new();
    let count = |client: &mut Client, number: u32| {
        let key = format!("{{k}}{number:500}").replace(' ', "x");
        client.run(&format!("PFADD {key} a"));
        assert_eq!(client.read(0, &format!("PFCOUNT {key}")).1, ":1\r\n");
        client.run(&format!("DEL {key}"));
    };
    count(&mut client, 0);
    let before = HELD.get();
    (1..3000).for_each(|number| count(&mut client, number));
    assert!(HELD.get() - before < 400_000, "{}", HELD.get() - before);
}

#[test]
fn a_database_takes_memory_only_for_slots_that_it_uses() {
    let mut client = Client::new();
    client.run("SET key x EX 100");
    let before = HELD.get();
    for db in 1..16 {
        assert_eq!(client.run(&format!("COPY key key DB {db}")), ":1\r\n");
    }
    assert!(HELD.get() - before < 15 * 10_000, "{}", HELD.get() - before);
}

#[test]
fn nor_is_a_payload_that_no_reply_has_room_for() {
    use crate::rdb::payload::{write, write_within};
    let (mut list, mut rng) =
        (crate::types::list::List::new(), crate::commands::random::Rng::new(1, 0, 0));
    for _ in 0..100 {
        let noise: Vec<u8> = (0..1 << 13).flat_map(|_| rng.next().to_le_bytes()).collect();
        list.push(crate::types::list::End::Back, &noise, &crate::config::EngineLimits::REDIS);
    }
    let value = crate::types::ValueRef::List(&list);
    let whole = write(value, 0, false);
    let before = HELD.get();
    PEAK.set(before);
    assert_eq!(write_within(value, 0, false, 1 << 20), Err(whole.len()));
    assert!(PEAK.get() - before < 4 << 20);
    assert!(write_within(value, 0, false, whole.len()) == Ok(whole));
}

#[test]
fn lists_of_short_nodes_are_merged_once_loaded_or_copied() {
    use crate::config::EngineLimits;
    use crate::types::list::{End, List};
    use crate::types::{Value, ValueRef};
    let limits = EngineLimits { list_max_listpack_entries: 1, ..EngineLimits::REDIS };
    let mut list = List::new();
    (0..10_000).for_each(|_| list.push(End::Back, b"x", &limits));
    let value = ValueRef::List(&list);
    let payload = crate::rdb::payload::write(value, 0, false);
    let load = || crate::rdb::payload::read(&payload, 0, &EngineLimits::REDIS).unwrap();
    for make in [&load as &dyn Fn() -> Value, &|| value.to_value()] {
        let before = HELD.get();
        let Value::List(made) = make() else { unreachable!() };
        assert!(HELD.get() - before < 10_000 * (1 + crate::memory::growth::ELEMENT) as isize);
        assert!(made.iter().eq(list.iter()));
    }
}
