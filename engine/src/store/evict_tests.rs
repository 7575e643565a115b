use crate::testing::*;
use crate::{EvictPolicy, EvictionConfig, Victim};

#[test]
fn eviction_prefers_what_was_not_used() {
    let mut client = Client::new();
    for key in 0..200 {
        client.run(&format!("SET key{key} x"));
    }
    client.run("SET volatile x EX 1000000");
    client.shard.time_ms += 100_000;
    for key in 100..200 {
        client.run(&format!("GET key{key}"));
    }
    let now_ms = client.shard.time_ms;
    let choose = |client: &mut Client, policy, bytes, count| {
        client.shard.engine.set_eviction(EvictionConfig { policy, ..EvictionConfig::default() });
        let mut victims = Vec::new();
        let freed =
            client.shard.engine.choose_victims(now_ms, bytes, count, |_, _| false, &mut victims);
        (freed, victims)
    };
    let (freed, victims) = choose(&mut client, EvictPolicy::AllKeysLru, usize::MAX, 80);
    let used = |victim: &&Victim| {
        let text = std::str::from_utf8(&victim.key).unwrap();
        text.strip_prefix("key").is_some_and(|number| number.parse::<u32>().unwrap() >= 100)
    };
    let wrong = victims.iter().filter(used).count();
    assert!(victims.len() == 80 && wrong < 8, "{wrong} of {}", victims.len());
    assert!(freed >= 80 * 32);
    let distinct: std::collections::BTreeSet<_> = victims.iter().collect();
    assert_eq!(distinct.len(), victims.len());
    let (_, all) = choose(&mut client, EvictPolicy::AllKeysRandom, usize::MAX, 1000);
    assert!(all.len() > 150, "{} of 201 keys", all.len());
    let (freed, few) = choose(&mut client, EvictPolicy::AllKeysRandom, 100, 1000);
    assert!(freed >= 100 && few.len() < 5);
    for policy in [EvictPolicy::VolatileLru, EvictPolicy::VolatileTtl, EvictPolicy::VolatileLfu] {
        let (_, victims) = choose(&mut client, policy, 1, 1);
        assert_eq!(victims[0].key, b"volatile");
    }
    client.own(RecordOp::Evict, 0, &encode("volatile nothing"));
    assert_eq!(client.shard.engine.stats().evicted_keys, 1);
    assert_eq!(choose(&mut client, EvictPolicy::VolatileTtl, 1, 1), (0, Vec::new()));
    assert_eq!(choose(&mut client, EvictPolicy::NoEviction, 1, 1), (0, Vec::new()));
}

#[test]
fn a_victim_that_has_lost_its_time_to_live_stays() {
    let mut client = Client::new();
    for command in ["SET a 1 EX 100", "SET b 1 EX 100", "PERSIST a"] {
        client.run(command);
    }
    client.own(RecordOp::Evict, holdfast_proto::frame::EVICT_VOLATILE, &encode("a b"));
    assert_eq!(client.run("MGET a b"), "*2\r\n$1\r\n1\r\n$-1\r\n");
}

#[test]
fn frequencies_and_idle_times_are_shown_by_the_policy() {
    let mut client = Client::new();
    client.run("SET key x");
    client.shard.time_ms += 50_000;
    assert_eq!(client.run("OBJECT IDLETIME key"), ":50\r\n");
    assert!(client.run("OBJECT FREQ key").starts_with("-ERR An LFU maxmemory policy is not"));
    let policy = EvictPolicy::VolatileLfu;
    client.shard.engine.set_eviction(EvictionConfig { policy, ..EvictionConfig::default() });
    assert_eq!(client.run("OBJECT FREQ key"), ":5\r\n");
    assert!(client.run("OBJECT IDLETIME key").starts_with("-ERR An LFU maxmemory policy is sel"));
    for _ in 0..300 {
        client.run("GET key");
    }
    let frequency: u32 = client.run("OBJECT FREQ key")[1..].trim().parse().unwrap();
    assert!((8..20).contains(&frequency), "{frequency}");
    client.run("SET key another-value-of-another-length-that-moves-the-entry");
    assert_eq!(client.run("OBJECT FREQ key"), format!(":{frequency}\r\n"));
    // Nor is it forgotten when another encoding takes the entry's place.
    client.run("SET key 1");
    client.run("INCRBYFLOAT key 0.5");
    client.run("APPEND key x");
    let kept: u32 = client.run("OBJECT FREQ key")[1..].trim().parse().unwrap();
    assert!((frequency..frequency + 3).contains(&kept), "{kept}");
}

#[test]
fn evaluated_scripts_make_room_while_memory_is_short() {
    let mut client = Client::new();
    let empty = client.shard.engine.memory_used();
    let evaluate = |client: &mut Client, number| {
        assert_eq!(
            client.run(&format!("EVAL return(1)--{number}{} 0", "x".repeat(100_000))),
            ":1\r\n"
        );
        client.shard.engine.memory_used() - empty
    };
    assert!((0..60).map(|number| evaluate(&mut client, number)).max() > Some(6_000_000));
    client.flags = flags::OUT_OF_MEMORY;
    let kept = (60..70).map(|number| evaluate(&mut client, number)).collect::<Vec<_>>();
    assert!(kept[0] < 4_000_000 && (1_000_000..1_600_000).contains(&kept[9]), "{kept:?}");
}

#[test]
fn looking_a_key_up_is_a_use_unless_the_client_says_otherwise() {
    let mut client = Client::new();
    let mut idle_after = |flags: u8, command: &str| {
        client.flags = 0;
        client.run("SET key x");
        client.shard.time_ms += 100_000;
        client.flags = flags;
        client.run(command);
        client.flags = 0;
        client.run("OBJECT IDLETIME key")
    };
    assert_eq!(idle_after(0, "GET key"), ":0\r\n");
    assert_eq!(idle_after(0, "EXISTS key"), ":100\r\n");
    assert_eq!(idle_after(0, "TOUCH key"), ":0\r\n");
    for command in ["GET key", "APPEND key x", "EVAL return(redis.call('GET','key')) 0"] {
        assert_eq!(idle_after(flags::NO_TOUCH, command), ":100\r\n", "{command}");
    }
    assert_eq!(idle_after(flags::NO_TOUCH, "TOUCH key"), ":0\r\n");
    // A read has the flags of its own frame, and the next record its own.
    client.shard.time_ms += 100_000;
    let mut out = Vec::new();
    client.shard.engine.heed_flags(flags::NO_TOUCH);
    let (time_ms, body) = (client.shard.time_ms, encode("GET key"));
    client.shard.engine.read(time_ms, 0, false, ReadOp::Command, &body, &mut out);
    assert_eq!(client.run("OBJECT IDLETIME key"), ":100\r\n");
    client.run("GET key");
    assert_eq!(client.run("OBJECT IDLETIME key"), ":0\r\n");
}

/// No replica takes an entry of over a gigabyte.
#[test]
fn long_names_are_given_up_a_few_at_a_time() {
    let mut client = Client::new();
    let long = "k".repeat(1 << 20);
    (0..12).for_each(|key| drop(client.run(&format!("SET {{b}}{key}{long} v PX 5000"))));
    let mut all = std::collections::BTreeSet::new();
    for turn in 0..3 {
        let mut found = Vec::new();
        client.shard.engine.due_expired(
            client.shard.time_ms + 9000 + 61_000 * turn,
            20_000,
            &mut found,
        );
        assert!((1..=4).contains(&found.len()), "{}", found.len());
        all.extend(found);
    }
    assert!(all.len() > 4, "the search goes on");
    let policy = holdfast_proto::parameters::EvictPolicy::AllKeysRandom;
    client.shard.engine.set_eviction(crate::EvictionConfig { policy, ..Default::default() });
    let mut victims = Vec::new();
    client.shard.engine.choose_victims(
        client.shard.time_ms,
        usize::MAX,
        1024,
        |_, _| false,
        &mut victims,
    );
    assert_eq!(victims.len(), 4);
}

/// Applies a record that names these as the primary would, and returns the length of its body.
fn delete(client: &mut Client, op: RecordOp, names: &[&str]) -> usize {
    let engine = &client.shard.engine;
    let logged: Vec<_> = names.iter().map(|name| engine.name_for_log(name.as_bytes())).collect();
    let (mut body, slot) = (Vec::new(), Slot::of_key(names[0].as_bytes()));
    holdfast_proto::resp::encode::command(&mut body, logged.iter().map(AsRef::as_ref));
    let header = RecordHeader { worker: WorkerId::SHARD, slot, ..client.header(op, 0) };
    client.send(header, &body);
    body.len()
}

#[test]
fn long_names_are_abbreviated_in_the_log() {
    for len in [1023, 1024, 1025, 20_000] {
        let mut client = Client::new();
        // They differ only at the end, and their tables grow meanwhile.
        let names: Vec<_> = (0..100).map(|at| format!("{{a}}{at:0>0$}", len - 3)).collect();
        for (count, name) in (1..).zip(&names) {
            client.run(&format!("SET {name} v PX 1000"));
            assert!(delete(&mut client, RecordOp::Evict, &[name]) < 1100);
            assert_eq!(client.shard.engine.key_count(0), count - 1);
            client.run(&format!("SET {name} v PX 1000"));
        }
        delete(&mut client, RecordOp::Expire, &[&names[7]]);
        assert_eq!(client.shard.engine.key_count(0), 100, "it is not due");
        client.restart();
        client.shard.time_ms += 1000;
        delete(&mut client, RecordOp::Expire, &[&names[7], &names[8], &names[7]]);
        assert_eq!(client.shard.engine.key_count(0), 98);
    }
}

#[test]
fn long_fields_of_long_keys_expire_in_any_encoding() {
    for hash_max_listpack_value in [64, 1 << 20] {
        let mut client = Client::new();
        let limits = crate::EngineLimits { hash_max_listpack_value, ..Default::default() };
        client.own(RecordOp::SetLimits, 0, &limits.to_bytes());
        let [key, due, other, kept] = [1, 2, 3, 4].map(|at| format!("{at:0>5000}"));
        client.run(&format!("HSETEX {key} PX 1000 FIELDS 3 {due} v {other} v short v"));
        client.run(&format!("HSET {key} {kept} v"));
        client.shard.time_ms += 1000;
        assert!(delete(&mut client, RecordOp::ExpireFields, &[&key, &due, &kept, "short"]) < 3200);
        assert_eq!(client.shard.engine.space.stats.expired_fields, 2);
        assert_eq!(client.run(&format!("HKEYS {key}")), format!("*1\r\n$5000\r\n{kept}\r\n"));
    }
}

#[test]
fn a_long_name_that_is_not_abbreviated_is_understood() {
    let (mut client, name) = (Client::new(), "k".repeat(5000));
    client.run(&format!("SET {name} v"));
    client.own(RecordOp::Evict, 0, &encode(&name));
    assert_eq!(client.shard.engine.key_count(0), 0);
}

#[test]
fn a_huge_name_that_eviction_meets_goes_first() {
    let mut client = Client::new();
    client.run("SET {b}a v PX 5000");
    client.run(&format!("SET {{b}}{} v PX 9000", "k".repeat(crate::NAMES_BYTES_MAX)));
    let policy = holdfast_proto::parameters::EvictPolicy::VolatileTtl;
    client.shard.engine.set_eviction(crate::EvictionConfig {
        policy,
        samples: 64,
        ..Default::default()
    });
    let mut victims = Vec::new();
    client.shard.engine.choose_victims(client.shard.time_ms, 1, 1024, |_, _| false, &mut victims);
    assert_eq!(victims[0].key.len(), 3 + crate::NAMES_BYTES_MAX);
}

#[test]
fn keys_of_a_crowded_slot_are_sampled_like_all_others() {
    let mut client = Client::new();
    (0..3000).for_each(|key| drop(client.run(&format!("SET {{cold}}{key} v"))));
    client.shard.time_ms += 100_000;
    (0..300).for_each(|key| drop(client.run(&format!("SET hot{key} v"))));
    let policy = EvictPolicy::AllKeysLru;
    client.shard.engine.set_eviction(EvictionConfig { policy, ..Default::default() });
    let mut victims = Vec::new();
    client.shard.engine.choose_victims(
        client.shard.time_ms,
        usize::MAX,
        200,
        |_, _| false,
        &mut victims,
    );
    assert_eq!(victims.iter().filter(|victim| victim.key.starts_with(b"{cold}")).count(), 200);
}

#[test]
fn a_crowded_slot_does_not_keep_the_search_for_expired_keys() {
    let mut client = Client::new();
    (0..1000).for_each(|key| drop(client.run(&format!("SET {{b}}{key} v EX {}", 5 + key))));
    client.run("SET a v EX 5");
    let mut found = Vec::new();
    for second in 20..40 {
        client.shard.engine.due_expired(client.shard.time_ms + 1000 * second, 100, &mut found);
    }
    assert!(found.iter().any(|(_, _, key)| key == b"a"));
}

#[test]
fn a_reader_leaves_no_script_behind_and_nobody_a_huge_one() {
    let mut client = Client::new();
    let cached = |client: &Client| client.shard.engine.space.scripting.cache.len();
    assert_eq!(client.exec(&[], &["EVAL_RO return(1) 0"])[0].2, "*1\r\n:1\r\n");
    assert_eq!(client.run(&format!("EVAL return(2)--{} 0", "x".repeat(32 << 20))), ":2\r\n");
    assert_eq!(cached(&client), 0);
    client.exec(&[], &["EVAL return(1) 0"]);
    assert_eq!(cached(&client), 1);
}
