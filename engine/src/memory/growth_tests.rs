//! What a primary does when memory is short.

use crate::testing::*;

fn for_keys(client: &mut Client, count: usize, commands: &str) {
    for key in 0..count {
        for command in commands.split("; ").filter(|command| !command.is_empty()) {
            let reply = client.run(&expanded(command, key));
            assert!(!reply.starts_with('-'), "{command}: {reply}");
        }
    }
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
    assert_eq!(client.shard.engine.key_count(0), 0);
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
fn a_result_counts_less_what_it_replaces_and_a_transaction_may_overdraw() {
    let mut client = Client::new();
    client.run(&format!("SADD all {}", "x".repeat(1000)));
    client.room = Some(500);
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
    client.room = Some(0);
    let before = client.shard.engine.memory_used() - client.shard.engine.clients_memory();
    for command in ADDING.into_iter().chain(["BLPOP empty 0"]) {
        assert!(client.run(command).starts_with("-OOM"), "{command}");
    }
    assert_eq!(client.shard.engine.memory_used() - client.shard.engine.clients_memory(), before);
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
    client.room = Some(1);
    for command in ADDING {
        assert!(!client.run(command).starts_with('-'), "{command}");
    }
    assert_eq!(client.all("BLPOP empty 0")[0].1, AnswerStatus::Blocked);
}

#[test]
fn a_script_does_not_fail_half_way_for_want_of_room() {
    let mut client = Client::new();
    client.run(&format!("RPUSH a {0} {0}", "x".repeat(1000)));
    let shift = "EVAL return(redis.call('RPUSH','b',redis.call('LPOP','a'))) 0";
    client.room = Some(0);
    assert!(client.run(shift).starts_with("-OOM"));
    assert!(client.exec(&[], &["LPOP a", shift])[0].2.starts_with("-EXECABORT"));
    let script = "#!lua flags=allow-oom\nreturn redis.call('DEL','none')";
    let body = format!("*3\r\n$4\r\nEVAL\r\n${}\r\n{script}\r\n$1\r\n0\r\n", script.len());
    let header = client.header(RecordOp::Command, client.next);
    client.next += 1;
    assert_eq!(client.send(header, body.as_bytes())[0].2, ":0\r\n");
    client.room = Some(500);
    assert_eq!(client.run(shift), ":1\r\n");
    assert_eq!(client.run(shift), ":2\r\n");
}

#[test]
fn what_libraries_register_counts_as_they_are_loaded() {
    let mut client = Client::new();

    let library = |name: &str| {
        let each = format!("redis.register_function('{name}' .. i, function() end)");
        format!("#!lua name={name}\nfor i = 1, 100 do {each} end").into_bytes()
    };
    let loaded = [("a", 30_000), ("b", 30_000), ("c", 10_000)].map(|(name, room)| {
        client.room = Some(room);
        client.words(&[b"FUNCTION", b"LOAD", &library(name)]).starts_with("-OOM")
    });
    assert_eq!(loaded, [false, false, true]);
    let again = client.words(&[b"FUNCTION", b"LOAD", b"REPLACE", &library("a")]);
    assert_eq!(again, "$1\r\na\r\n");

    let dump = client.shard.engine.space.scripting.libraries.dump();
    client.run("FUNCTION FLUSH");
    client.room = Some(30_000);
    assert!(client.words(&[b"FUNCTION", b"RESTORE", &dump]).starts_with("-OOM"));
    assert_eq!(client.shard.engine.loaded_code_memory(), 0);
}

#[test]
fn what_comes_behind_a_batch_s_room_is_deferred_not_refused() {
    use AnswerStatus::{Busy, Reply};
    let mut client = Client::new();
    for_keys(&mut client, 3, "SADD k# {500:@}");
    // Each makes a table of 25 KB of packed numbers.
    client.room = Some(30_000);
    assert_eq!(
        client.batch(&["SADD k{t}0 x", "SADD k{t}1 x", "DEL none", "SADD k{t}2 x"]),
        [Reply, Reply, Reply, Busy]
    );
    assert_eq!(client.run("SADD k{t}2 x"), ":1\r\n");
    // A long request waits for its own batch.
    client.room = Some(150_000);
    let [a, b] = ["a", "b"].map(|key| format!("SET {key} {}", "x".repeat(100_000)));
    assert_eq!(client.batch(&[&a, &b]), [Reply, Busy]);
    assert_eq!(client.run(&b), "+OK\r\n");
}

#[test]
fn what_is_overwritten_or_deleted_needs_no_room() {
    let (mut client, set) = (Client::new(), format!("SET k {}", "x".repeat(100_000)));
    client.run(&set);
    client.room = Some(150_000);
    assert_eq!(client.batch(&[&set, &set, "DEL k", &set, &set]), [AnswerStatus::Reply; 5]);
    assert_eq!(client.shard.out.buf, b"+OK\r\n+OK\r\n:1\r\n+OK\r\n+OK\r\n");
}

#[test]
fn a_key_that_moves_to_another_database_frees_nothing() {
    let mut client = Client::new();
    client.run("SETRANGE k 1000000 x");
    client.room = Some(100_000);
    client.batch(&["MOVE k 1", "SETRANGE k 500000 x"]);
    assert!(client.shard.out.buf.starts_with(b":1\r\n-OOM"));
}

#[test]
fn what_would_take_more_than_there_is_changes_nothing() {
    let mut client = Client::new();
    client.run("SETRANGE big 2000000 x");
    client.run(&format!("XGROUP CREATE s {} $ MKSTREAM", "g".repeat(2 << 20)));
    client.room = Some(1 << 20);
    let (long, changes) =
        (format!("SET k {}", "x".repeat(2 << 20)), client.shard.engine.key_changes());
    for command in [
        &long,
        "SETRANGE k 2000000 x",
        "SETBIT k 16000000 1",
        "COPY big k",
        "COPY s k",
        "BITOP NOT k big",
    ] {
        assert!(client.run(command).starts_with("-OOM"), "{command:.30}");
    }
    // Its text would fit.
    let command = expanded("ZADD k {1500000:0 @}", 0);
    client.room = Some(encode(&command).len() as u64);
    assert!(client.run(&command).starts_with("-OOM"));
    assert_eq!((client.shard.engine.key_count(0), client.shard.engine.key_changes()), (2, changes));
}

#[test]
fn a_transaction_that_stays_below_the_limit_runs_whole() {
    let mut client = Client::new();
    client.room = Some(1 << 20);
    let commands = ["SETRANGE k 30000000 x", "DEL k"].repeat(5);
    assert_eq!(
        client.exec(&[], &commands)[0].2,
        format!("*10\r\n{}", ":30000001\r\n:1\r\n".repeat(5))
    );
}

#[test]
fn one_that_goes_far_beyond_it_leaves_nothing() {
    let (mut client, mut follower) = (Client::new(), Engine::new(EngineConfig::default()));
    client.room = Some(1 << 20);
    for (first, has_written) in [("EXISTS k", false), ("SET k v", true)] {
        let reply = client.exec(&[], &[first, "SETRANGE a 100000000 x", "INCR n"]).remove(0).2;
        assert!(reply.starts_with("-EXECABORT") && reply.contains("OOM"), "{reply}");
        follower.apply_entry(&client.shard.entry, &mut Outcomes::new()).unwrap();
        assert_eq!((follower.key_count(0), client.shard.engine.is_stale()), (0, has_written));
    }
}

#[test]
fn a_payload_counts_once() {
    let mut rng = crate::commands::random::Rng::new(1, 0, 0);
    let noise: Vec<u8> = (0..1 << 17).flat_map(|_| rng.next().to_le_bytes()).collect();
    let payload = crate::rdb::payload::write(crate::types::ValueRef::Str(&noise), 0, false);
    let mut client = Client::new();
    client.room = Some(3 << 19);
    assert_eq!(client.words(&[b"RESTORE", b"k", b"0", &payload]), "+OK\r\n");
}

#[test]
fn a_payload_that_would_not_fit_is_not_unpacked() {
    let mut set = crate::types::set::Set::new();
    for number in 100_000..400_000 {
        set.add(number.to_string().as_bytes(), &EngineLimits::REDIS);
    }
    // It has 1.5 MB, and is estimated at 9.6 MB: its own length gives it no more room.
    let payload = crate::rdb::payload::write(crate::types::ValueRef::Set(&set), 0, false);
    let mut client = Client { room: Some(8_000_000), ..Client::new() };
    let peak = heap::peak_of(|| {
        assert!(client.words(&[b"RESTORE", b"k", b"0", &payload]).starts_with("-OOM"))
    });
    assert!(peak < 8_000_000, "{peak}");
}
