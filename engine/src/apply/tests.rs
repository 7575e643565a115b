//! Replicas with different pasts do the same, at about the same cost.

use crate::store::Clock;
use crate::testing::*;
use proptest::prelude::*;

#[test]
fn a_follower_looks_only_once_where_fields_were_due_before_they_were_prolonged() {
    let mut client = Client::new();
    let fields = |value| (0..1000).map(|number| format!(" f{number}{value}")).collect::<String>();
    client.run(&format!("HSET h{}", fields(" x")));
    for at_ms in [2_000_000, 9_000_000] {
        client.run(&format!("HPEXPIREAT h {at_ms} FIELDS 1000{}", fields("")));
    }
    client.shard.time_ms = 3_000_000;
    assert_eq!(client.shard.engine.space.dbs[0].dated.earliest_ms(), Some(2_000_000));
    client.run("HRANDFIELD h");
    assert_eq!(client.shard.engine.space.dbs[0].dated.earliest_ms(), Some(9_000_000));
}

#[test]
fn a_table_that_has_shrunk_is_not_packed_by_a_restart() {
    let (mut client, long) = (Client::new(), "x".repeat(100));
    let commands = "HSET h f 1 LONG 1; HDEL h LONG; ZADD z 1 m 2 LONG; ZREM z LONG; HSET small f 1; \
        SADD s m LONG; SREM s LONG; SADD ints 1 LONG; SREM ints LONG; SADD few m; \
        HSET dated f 1 LONG 1; HDEL dated LONG; HEXPIRE dated 100 FIELDS 1 f";
    for command in commands.split("; ") {
        client.run(&command.replace("LONG", &long));
    }
    client.restart();
    let tables = ["h", "s", "ints", "dated"].map(|key| (key, "hashtable"));
    let others = [("z", "skiplist"), ("small", "listpack"), ("few", "listpack")];
    for (key, encoding) in tables.into_iter().chain(others) {
        let (_, reply) = client.read(client.shard.time_ms, &format!("OBJECT ENCODING {key}"));
        assert!(reply.contains(encoding), "{key}: {reply}");
    }
}

#[test]
fn a_replica_holds_no_more_replies_than_its_node_has_room_for() {
    let value = "x".repeat(1 << 20);
    let [short, roomy] = [0, usize::MAX].map(|left| {
        let mut client = Client::new();
        client.shard.engine.bound_replies(crate::ReplyBounds::within(left, 4, false));
        client.run(&format!("SET v {value}"));
        for _ in 0..20 {
            client.all("XREAD BLOCK 0 STREAMS s $");
        }
        let woken = client.all(&format!("XADD s 1-1 f {value}"));
        let served = woken.iter().filter(|answer| answer.2.len() > value.len()).count();
        let reply = client.exec(&[], &[&["GET v"; 70][..], &["INCR n"]].concat()).remove(0).2;
        let held = client.shard.out.buf.capacity();
        let read = client.read(client.shard.time_ms, &format!("MGET{}", " v".repeat(70))).1;
        let errors = [reply, read].map(|it| it.starts_with("-ERR the command was executed"));
        ((client.shard.engine.digest(), woken.len()), served, errors, held)
    });
    assert!(short.0 == roomy.0, "they stay equal");
    assert_eq!([(short.1, short.2), (roomy.1, roomy.2)], [(3, [true; 2]), (20, [false; 2])]);
    assert!(short.3 <= 8 << 20, "{}", short.3);
}

#[test]
fn nor_more_of_long_errors_or_of_scores() {
    let errors = ["EVAL return{err=string.rep('x',1000000)} 0"; 20];
    for commands in [&errors[..], &["ZRANDMEMBER z -1000000 WITHSCORES"]] {
        let mut client = Client::new();
        client.shard.engine.bound_replies(crate::ReplyBounds::within(0, 4, false));
        client.run("ZADD z 1.5e-300 m");
        let reply = client.exec(&[], &[commands, &["INCR n"]].concat()).remove(0).2;
        assert!(reply.starts_with("-ERR the command was executed"), "{reply:.99}");
        assert!(client.shard.out.buf.capacity() <= 8 << 20, "{}", client.shard.out.buf.capacity());
    }
}

/// Commands whose effects could depend on layout, encoding or time, if they were wrong.
fn any_command() -> impl Strategy<Value = String> {
    let key = 0u8..6;
    let member = 0u16..400;
    (0u8..26, key, member, any::<i16>()).prop_map(|(form, key, member, number)| match form {
        0 => format!("SET s{key} {number}"),
        1 => format!("APPEND s{key} {member}"),
        2 => format!("INCRBY s{key} {number}"),
        3..=5 => format!("SADD t{key} {member} {number} m{member}"),
        6 => format!("SPOP t{key}"),
        7 => format!("SPOP t{key} 5"),
        8 => format!("SREM t{key} {member} m{member}"),
        9 | 10 => format!("HSET h{key} f{member} {number} {number} {member}"),
        11 => format!("HDEL h{key} f{member}"),
        12 => format!("RPUSH l{key} {member} x{number}"),
        13 => format!("LPOP l{key}"),
        14 => format!("ZADD z{key} {number} m{member} {member} {number}"),
        15 => format!("ZPOPMIN z{key} 3"),
        16 => format!("SORT t{key} BY nosort STORE l{key}"),
        17 => format!("SDIFFSTORE t{key} t{} t0", (key + 1) % 6),
        18 => format!("ZUNIONSTORE z{key} 2 z0 t{key}"),
        19 => format!("PEXPIRE t{key} {}", number.unsigned_abs()),
        20 => format!("PEXPIRE s{key} {}", number.unsigned_abs() / 100),
        21 => format!("RENAME t{key} t{}", (key + 1) % 6),
        22 => format!("BLPOP l{key} 0"),
        23 => "RANDOMKEY".to_owned(),
        24 => format!("ZRANGESTORE z{key} z1 0 10"),
        _ => format!("DEL s{key} t{key} l{key}"),
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Tables restored from a file have another history, size and layout than tables that grew:
    /// replies and states must be equal all the same.
    #[test]
    fn a_restored_replica_stays_equal(
        commands in prop::collection::vec((any_command(), 0u8..40), 1..400),
    ) {
        let mut plain = Client::new();
        let mut restored = Client::new();
        for (command, restart) in commands {
            prop_assert_eq!(plain.all(&command), restored.all(&command), "{}", command);
            if restart == 0 {
                restored.restart();
                prop_assert_eq!(
                    plain.shard.engine.key_count(0),
                    restored.shard.engine.key_count(0)
                );
            }
        }
        prop_assert_eq!(plain.shard.engine.digest(), restored.shard.engine.digest());
        prop_assert_eq!(plain.shard.engine.growth(), restored.shard.engine.growth());
    }
}

/// Or a shard that is filled with such values could not be loaded by the nodes that have made them.
#[test]
fn no_value_takes_much_more_after_a_restart() {
    let each = |count: usize, text: &str| {
        (1..=count).map(|number| text.replace('#', &number.to_string())).collect::<String>()
    };
    let long = "x".repeat(100);
    let mut shapes = vec![
        format!("SADD k x{} {}; SREM k x", each(125, " #"), i64::MAX),
        "XGROUP CREATE k g $ MKSTREAM".to_owned(),
        "XGROUP CREATE k g $ MKSTREAM; XGROUP CREATECONSUMER k g c".to_owned(),
        "XADD k IDMP p 1 * f v".to_owned(),
        "PFADD k a b c".to_owned(),
    ];
    for count in [1, 2, 5, 33, 129, 257, 513, 1025] {
        let (numbers, pairs) = (each(count, " #"), each(count, " # 1"));
        let entries = each(count, "XADD k # f v; ");
        let read = format!("{entries}XGROUP CREATE k g 0; XREADGROUP GROUP g c STREAMS k >");
        shapes.extend([
            format!("SETRANGE k {count} x"),
            format!("RPUSH k{numbers}"),
            format!("LPUSH k{}", each(count, &format!(" {long}"))),
            format!("SADD k{numbers}"),
            format!("SADD k{numbers} {long}; SREM k {long}"),
            format!("ZADD k{}", each(count, " 1 #")),
            format!("ZADD k 1 {long}{}", each(count, " # #")),
            format!("HSET k{pairs}"),
            format!("HSET k{pairs} {long} 1"),
            format!("HSET k{pairs}; HEXPIRE k 9999 FIELDS 1 {count}"),
            format!("HSET k{pairs}; HEXPIRE k 9999 FIELDS {count}{numbers}"),
            format!("{entries}XLEN k"),
            format!("{read}; XNACK k g SILENT IDS {count}{numbers}"),
            read,
            format!("XGROUP CREATE k g $ MKSTREAM{}", each(count, "; XGROUP CREATECONSUMER k g #")),
            format!("XADD k 1 f v{}", each(count, "; XGROUP CREATE k # $")),
        ]);
    }
    let mut swollen = Vec::new();
    for shape in shapes {
        let mut client = Client::new();
        for command in shape.split("; ") {
            assert!(!client.run(command).starts_with('-'), "{command}");
        }
        client.run("COPY k copy");
        let bytes = |client: &mut Client| {
            let clock = Clock { now_ms: 0, applied_ms: 0, apply: false, script: false };
            let mut keys = client.shard.engine.space.keys(0, clock);
            [&b"k"[..], b"copy"].map(|key| {
                let entry = keys.peek_live(key).unwrap();
                entry.own_memory() + entry.accounted()
            })
        };
        let before = bytes(&mut client);
        client.restart();
        let after = bytes(&mut client);
        if (0..2).any(|at| after[at] > before[at] * 5 / 4) {
            let end = &shape[shape.len().saturating_sub(50)..];
            swollen.push(format!("{before:?} to {after:?}: {shape:.30} … {end}"));
        }
    }
    assert!(swollen.is_empty(), "{swollen:#?}");
}
