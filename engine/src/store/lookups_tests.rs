//! Packed values in which very many elements are looked up.

use crate::apply::digest::Digest;
use crate::store::table::Keyed;
use crate::testing::*;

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
