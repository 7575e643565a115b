use super::*;

#[test]
fn eviction_prefers_what_was_not_used() {
    let mut client = Client::new();
    for key in 0..200 {
        client.run(&format!("SET key{key} x"));
    }
    client.run("SET volatile x EX 1000000");
    client.time_ms += 100_000;
    for key in 100..200 {
        client.run(&format!("GET key{key}"));
    }
    let now_ms = client.time_ms;
    let choose = |client: &mut Client, policy, bytes, count| {
        client.engine.set_eviction(EvictionConfig { policy, ..EvictionConfig::default() });
        let mut victims = Vec::new();
        let freed = client.engine.choose_victims(now_ms, bytes, count, |_, _| false, &mut victims);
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
    assert_eq!(client.engine.stats().evicted_keys, 1);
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
    client.time_ms += 50_000;
    assert_eq!(client.run("OBJECT IDLETIME key"), ":50\r\n");
    assert!(client.run("OBJECT FREQ key").starts_with("-ERR An LFU maxmemory policy is not"));
    let policy = EvictPolicy::VolatileLfu;
    client.engine.set_eviction(EvictionConfig { policy, ..EvictionConfig::default() });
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
fn without_memory_commands_that_need_some_are_refused() {
    let mut client = Client::new();
    client.run("SET key x");
    client.flags = flags::OUT_OF_MEMORY;
    let error = "-OOM command not allowed when used memory > 'maxmemory'.\r\n";
    assert_eq!(client.run("SET other x"), error);
    assert_eq!(client.run("LPUSH list x"), error);
    assert_eq!(client.run("DEL key"), ":1\r\n");
    assert_eq!(client.engine.key_count(0), 0);
}

#[test]
fn evaluated_scripts_make_room_while_memory_is_short() {
    let mut client = Client::new();
    let empty = client.engine.memory_used();
    let evaluate = |client: &mut Client, number| {
        assert_eq!(
            client.run(&format!("EVAL return(1)--{number}{} 0", "x".repeat(100_000))),
            ":1\r\n"
        );
        client.engine.memory_used() - empty
    };
    assert!((0..60).map(|number| evaluate(&mut client, number)).max() > Some(6_000_000));
    client.flags = flags::OUT_OF_MEMORY;
    let kept = (60..70).map(|number| evaluate(&mut client, number)).collect::<Vec<_>>();
    assert!(kept[0] < 4_000_000 && (1_000_000..1_600_000).contains(&kept[9]), "{kept:?}");
}

#[test]
fn a_transaction_without_memory_is_refused_for_a_script_that_declares_itself() {
    let mut client = Client::new();
    client.flags = flags::OUT_OF_MEMORY;
    let aborted = "-EXECABORT Transaction discarded because of: OOM command not allowed when used \
                   memory > 'maxmemory'.\r\n";
    let mut exec = |commands: &[&str]| client.exec(&[], commands).remove(0).2;
    assert_eq!(exec(&["DEL x", "EVAL #!lua\nreturn(1) 0"]), aborted);
    let allowed = "EVAL #!lua\tflags=allow-oom\nreturn(redis.call('INCR','x')) 0";
    assert_eq!(exec(&[allowed]), "*1\r\n:1\r\n");
    // One without flags is judged by its commands, of which none had written before.
    let reply = exec(&["DEL x", "EVAL return(redis.call('INCR','x')) 0"]);
    assert!(reply.starts_with("*2\r\n:1\r\n-OOM command not allowed when used memory"), "{reply}");
    let reply = exec(&["EVAL redis.call('DEL','y')return(redis.call('INCR','x')) 0"]);
    assert_eq!(reply, "*1\r\n:1\r\n");
}

#[test]
fn looking_a_key_up_is_a_use_unless_the_client_says_otherwise() {
    let mut client = Client::new();
    let mut idle_after = |flags: u8, command: &str| {
        client.flags = 0;
        client.run("SET key x");
        client.time_ms += 100_000;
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
    client.time_ms += 100_000;
    let mut out = Vec::new();
    client.engine.heed_flags(flags::NO_TOUCH);
    let (time_ms, body) = (client.time_ms, encode("GET key"));
    client.engine.read(time_ms, 0, false, ReadOp::Command, &body, &mut out);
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
        client.engine.due_expired(client.time_ms + 9000 + 61_000 * turn, 20_000, &mut found);
        assert!((1..=4).contains(&found.len()), "{}", found.len());
        all.extend(found);
    }
    assert!(all.len() > 4, "the search goes on");
    let policy = holdfast_proto::parameters::EvictPolicy::AllKeysRandom;
    client.engine.set_eviction(crate::EvictionConfig { policy, ..Default::default() });
    let mut victims = Vec::new();
    client.engine.choose_victims(client.time_ms, usize::MAX, 1024, |_, _| false, &mut victims);
    assert_eq!(victims.len(), 4);
}

/// Applies a record that names these as the primary would, and returns the length of its body.
fn delete(client: &mut Client, op: RecordOp, names: &[&str]) -> usize {
    let engine = &client.engine;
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
            assert_eq!(client.engine.key_count(0), count - 1);
            client.run(&format!("SET {name} v PX 1000"));
        }
        delete(&mut client, RecordOp::Expire, &[&names[7]]);
        assert_eq!(client.engine.key_count(0), 100, "it is not due");
        client.restart();
        client.time_ms += 1000;
        delete(&mut client, RecordOp::Expire, &[&names[7], &names[8], &names[7]]);
        assert_eq!(client.engine.key_count(0), 98);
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
        client.time_ms += 1000;
        assert!(delete(&mut client, RecordOp::ExpireFields, &[&key, &due, &kept, "short"]) < 3200);
        assert_eq!(client.engine.space.stats.expired_fields, 2);
        assert_eq!(client.run(&format!("HKEYS {key}")), format!("*1\r\n$5000\r\n{kept}\r\n"));
    }
}

#[test]
fn a_long_name_that_is_not_abbreviated_is_understood() {
    let (mut client, name) = (Client::new(), "k".repeat(5000));
    client.run(&format!("SET {name} v"));
    client.own(RecordOp::Evict, 0, &encode(&name));
    assert_eq!(client.engine.key_count(0), 0);
}

#[test]
fn a_huge_name_that_eviction_meets_goes_first() {
    let mut client = Client::new();
    client.run("SET {b}a v PX 5000");
    client.run(&format!("SET {{b}}{} v PX 9000", "k".repeat(crate::NAMES_BYTES_MAX)));
    let policy = holdfast_proto::parameters::EvictPolicy::VolatileTtl;
    client.engine.set_eviction(crate::EvictionConfig { policy, samples: 64, ..Default::default() });
    let mut victims = Vec::new();
    client.engine.choose_victims(client.time_ms, 1, 1024, |_, _| false, &mut victims);
    assert_eq!(victims[0].key.len(), 3 + crate::NAMES_BYTES_MAX);
}

#[test]
fn keys_of_a_crowded_slot_are_sampled_like_all_others() {
    let mut client = Client::new();
    (0..3000).for_each(|key| drop(client.run(&format!("SET {{cold}}{key} v"))));
    client.time_ms += 100_000;
    (0..300).for_each(|key| drop(client.run(&format!("SET hot{key} v"))));
    let policy = EvictPolicy::AllKeysLru;
    client.engine.set_eviction(EvictionConfig { policy, ..Default::default() });
    let mut victims = Vec::new();
    client.engine.choose_victims(client.time_ms, usize::MAX, 200, |_, _| false, &mut victims);
    assert_eq!(victims.iter().filter(|victim| victim.key.starts_with(b"{cold}")).count(), 200);
}

#[test]
fn a_crowded_slot_does_not_keep_the_search_for_expired_keys() {
    let mut client = Client::new();
    (0..1000).for_each(|key| drop(client.run(&format!("SET {{b}}{key} v EX {}", 5 + key))));
    client.run("SET a v EX 5");
    let mut found = Vec::new();
    for second in 20..40 {
        client.engine.due_expired(client.time_ms + 1000 * second, 100, &mut found);
    }
    assert!(found.iter().any(|(_, _, key)| key == b"a"));
}

#[test]
fn a_script_is_not_torn_for_what_is_under_way() {
    let mut client = Client::new();
    client.run(&format!("RPUSH a {0} {0}", "x".repeat(1000)));
    let shift = "EVAL return(redis.call('RPUSH','b',redis.call('LPOP','a'))) 0";
    client.grow_to = crate::NO_GROWTH;
    assert!(client.run(shift).starts_with("-OOM"));
    assert!(client.exec(&[], &["LPOP a", shift])[0].2.starts_with("-EXECABORT"));
    let script = "#!lua flags=allow-oom\nreturn redis.call('DEL','none')";
    let body = format!("*3\r\n$4\r\nEVAL\r\n${}\r\n{script}\r\n$1\r\n0\r\n", script.len());
    let header = client.header(RecordOp::Command, client.next);
    client.next += 1;
    assert_eq!(client.send(header, body.as_bytes())[0].2, ":0\r\n");
    client.grow_to = client.engine.growth() + 500;
    assert_eq!(client.run(shift), ":1\r\n");
    for behind in [shift, "SET k v"] {
        assert_eq!(client.all(behind)[0].1, AnswerStatus::Busy);
        client.next -= 1;
    }
    assert_eq!(client.run("DEL k"), ":0\r\n");
    client.grow_to = client.engine.growth() + 500;
    assert_eq!(client.run(shift), ":2\r\n");
}

#[test]
fn what_libraries_register_counts_as_they_are_loaded() {
    let mut client = Client::new();
    let load = |client: &mut Client, words: &[&[u8]]| {
        let (header, mut body) = (client.header(RecordOp::Command, client.next), Vec::new());
        holdfast_proto::resp::encode::command(&mut body, words.iter().copied());
        client.next += 1;
        client.send(header, &body).remove(0).2
    };
    let library = |name: &str| {
        let each = format!("redis.register_function('{name}' .. i, function() end)");
        format!("#!lua name={name}\nfor i = 1, 100 do {each} end").into_bytes()
    };
    client.grow_to = client.engine.growth() + 60_000;
    let loaded = ["a", "b", "c"].map(|it| load(&mut client, &[b"FUNCTION", b"LOAD", &library(it)]));
    assert_eq!(loaded.map(|reply| reply.starts_with("-OOM")), [false, false, true]);
    let again = load(&mut client, &[b"FUNCTION", b"LOAD", b"REPLACE", &library("a")]);
    assert_eq!(again, "$1\r\na\r\n");

    let dump = client.engine.space.scripting.libraries.dump();
    client.run("FUNCTION FLUSH");
    client.grow_to = client.engine.growth() + 30_000;
    assert!(load(&mut client, &[b"FUNCTION", b"RESTORE", &dump]).starts_with("-OOM"));
    assert_eq!(client.engine.loaded_code_memory(), 0);
}

#[test]
fn a_result_counts_less_what_it_replaces_and_a_transaction_may_overdraw() {
    let mut client = Client::new();
    client.run(&format!("SADD all {}", "x".repeat(1000)));
    client.grow_to = client.engine.growth() + 500;
    assert_eq!(client.run("SUNIONSTORE all all today"), ":1\r\n");
    assert!(client.run("SUNIONSTORE new all").starts_with("-OOM"));
    assert_eq!(client.exec(&[], &["SUNIONSTORE new all", "DEL all"])[0].2, "*2\r\n:1\r\n:1\r\n");
}

#[test]
fn what_is_let_through_a_full_shard_ends_far_beyond_the_limit() {
    const ADDING: [&str; 16] = [
        "XREADGROUP GROUP g known COUNT 1 STREAMS x >",
        "XREADGROUP GROUP g reader STREAMS x 0",
        "XCLAIM x g claimer 0 1-1",
        "XCLAIM x g known 0 1-2 FORCE",
        "XAUTOCLAIM x g sweeper 0 0",
        "XNACK x g FAIL IDS 1 1-3 FORCE",
        "XNACK x g FAIL IDS 1 1-1",
        "EXPIRE s 100",
        "GETEX k EX 100",
        "RENAME k longer",
        "RENAME a b",
        "MOVE s 1",
        "SMOVE s new a",
        "SMOVE s numbers b",
        "HEXPIRE h 100 FIELDS 1 f",
        "HGETEX h EX 100 FIELDS 1 f",
    ];
    let mut client = Client::new();
    for command in ["XADD x 1-1 a b", "XADD x 1-2 a b", "XADD x 1-3 a b", "XGROUP CREATE x g 0"] {
        client.run(command);
    }
    for command in [ADDING[0], "SET k v", "SET {o}ther v", "SADD s a b", "RPUSH list job"] {
        client.run(command);
    }
    client.run("SADD numbers 1 2");
    client.run("HSET h f v");
    client.run("SET dated v EX 100");
    client.run("SET a v");
    client.grow_to = crate::NO_GROWTH;
    let before = client.engine.memory_used() - client.engine.clients_memory();
    for command in ADDING.into_iter().chain(["BLPOP empty 0"]) {
        assert!(client.run(command).starts_with("-OOM"), "{command}");
    }
    assert_eq!(client.engine.memory_used() - client.engine.clients_memory(), before);
    for command in [
        "XREADGROUP GROUP g known STREAMS x 0",
        "RENAME {o}ther o",
        "BLPOP list 0",
        "EXPIRE dated 5",
        "GETEX dated EX 5",
        "EXPIRE o 0",
    ] {
        assert!(!client.run(command).starts_with('-'), "{command}");
    }
    // Merely full.
    client.grow_to = client.engine.growth();
    for command in ADDING {
        assert!(!client.run(command).starts_with('-'), "{command}");
    }
    assert_eq!(client.all("BLPOP empty 0")[0].1, AnswerStatus::Blocked);
}

#[test]
fn a_group_is_given_no_more_entries_than_may_be_pending() {
    let mut client = Client::new();
    for id in 1..=10 {
        client.run(&format!("XADD x 1-{id} a b"));
    }
    client.run("XGROUP CREATE x g 0");
    client.run("XGROUP CREATECONSUMER x g c");
    client.grow_to = 2;
    client.engine.space.growth.taken = 2 + (64 << 20) - 3 * crate::growth::PENDING as u64;
    client.run("XREADGROUP GROUP g c STREAMS x >");
    assert!(client.run("XPENDING x g").starts_with("*4\r\n:3\r\n"));
    assert!(client.run("XREADGROUP GROUP g c STREAMS x >").starts_with("-OOM"));
}

#[test]
fn the_scripts_of_a_transaction_share_one_budget() {
    let mut client = Client::new();
    client.engine = Engine::new(EngineConfig { script_budget: 100_000, ..EngineConfig::default() });
    let (endless, short) = ("EVAL while(1)do\tend 0", "EVAL return(1) 0");
    let replies = client.exec(&[], &[short, endless, endless, short, "INCR n"]).remove(0).2;
    let starts: Vec<&str> = replies.lines().map(|line| &line[..line.len().min(15)]).collect();
    assert_eq!(starts, ["*5", ":1", "-ERR Script sto", "-ERR Script not", "-ERR Script not", ":1"]);
    assert_eq!(client.run(short), ":1\r\n");
}

#[test]
fn a_reader_leaves_no_script_behind_and_nobody_a_huge_one() {
    let mut client = Client::new();
    let cached = |client: &Client| client.engine.space.scripting.cache.len();
    assert_eq!(client.exec(&[], &["EVAL_RO return(1) 0"])[0].2, "*1\r\n:1\r\n");
    assert_eq!(client.run(&format!("EVAL return(2)--{} 0", "x".repeat(32 << 20))), ":2\r\n");
    assert_eq!(cached(&client), 0);
    client.exec(&[], &["EVAL return(1) 0"]);
    assert_eq!(cached(&client), 1);
}
