//! Requests and reads as a whole.

use crate::testing::*;
use crate::visit_loaded_code;

#[test]
fn sets_and_gets() {
    let mut client = Client::new();
    assert_eq!(client.run("SET k hello"), "+OK\r\n");
    assert_eq!(client.run("GET k"), "$5\r\nhello\r\n");
    assert_eq!(client.run("set k 12"), "+OK\r\n");
    assert_eq!(client.run("get k"), "$2\r\n12\r\n");
    assert_eq!(client.shard.engine.key_count(0), 1);
}

#[test]
fn a_checkpoint_is_whole_after_any_number_that_were_given_up() {
    let mut client = Client::new();
    client.shard.engine.checkpoint_begin();
    client.run("SET k v");
    client.shard.engine.checkpoint_abort();
    for _ in 1..u16::MAX {
        client.shard.engine.space.next_checkpoint_number();
    }
    client.restart();
    assert_eq!(client.run("EXISTS k"), ":1\r\n");
}

/// Trimming goes by whole nodes, so the limits come from the log and outlast restarts.
#[test]
fn databases_are_added_for_good_also_during_a_checkpoint() {
    let mut client = Client::new();
    let set_min = |client: &mut Client, databases_min| {
        let limits = EngineLimits { databases_min, ..EngineLimits::REDIS };
        client.own(RecordOp::SetLimits, 0, &limits.to_bytes());
    };
    client.run("SET old 1");
    assert!(client.run("MOVE old 20").starts_with("-ERR"));
    client.shard.engine.checkpoint_begin();
    set_min(&mut client, 21);
    assert_eq!(client.run("MOVE old 20"), ":1\r\n");
    (0..2000).for_each(|number| drop(client.run(&format!("SET {{a}}{number} 1"))));
    client.run("SWAPDB 0 19");
    client.run("FLUSHDB");
    let mut file = Vec::new();
    while client.shard.engine.checkpoint_step(1 << 20, &mut file) == crate::CheckpointStep::More {}
    let before = crate::Engine::load(crate::EngineConfig::default(), &file[..]).unwrap();
    assert_eq!((before.config().databases, before.key_count(0)), (16, 1));
    set_min(&mut client, 0);
    client.restart();
    assert_eq!([19, 20].map(|db| client.shard.engine.key_count(db)), [2000, 1]);
}

#[test]
fn limits_of_encodings_are_replicated() {
    let mut client = Client::new();
    let limits = EngineLimits {
        hash_max_listpack_entries: 2,
        stream_node_max_entries: 2,
        ..EngineLimits::REDIS
    };
    client.own(RecordOp::SetLimits, 0, &limits.to_bytes());
    client.restart();
    client.run("HSET h a 1 b 2 c 3");
    assert_eq!(client.run("OBJECT ENCODING h"), "$9\r\nhashtable\r\n");
    for entry in 1..6 {
        client.run(&format!("XADD x {entry} f v"));
    }
    // Whole nodes go.
    assert_eq!(client.run("XTRIM x MAXLEN ~ 2"), ":2\r\n");
}

#[test]
fn a_read_refuses_writes() {
    let mut client = Client::new();
    assert_eq!(client.read(0, "SET k 1").0, ReadOutcome::NotReadOnly);
    assert_eq!(client.read(0, "GETEX k").0, ReadOutcome::NotReadOnly);
    assert_eq!(client.read(0, "OBJECT ENCODING k").0, ReadOutcome::Done);
}

#[test]
fn code_that_a_transaction_loads_is_seen_before_the_log() {
    let commands = [
        "SET script load",
        "script load 12345",
        "EVAL 12345 0",
        "FUNCTION RESTORE 12",
        "FUNCTION LOAD 12",
        "FUNCTION LOAD REPLACE 123",
    ];
    let mut body = vec![0, 0, commands.len() as u8, 0, 0, 0];
    commands.iter().for_each(|command| body.extend_from_slice(&encode(command)));
    body.extend_from_slice(&holdfast_proto::migration::stamp(1));
    let mut seen = Vec::new();
    visit_loaded_code(RecordOp::Exec, &body, |code, bytes| seen.push((code.len(), bytes)));
    assert_eq!(seen, [(5, 5), (2, 0), (2, 2), (3, 3)]);
}

#[test]
fn a_dump_of_libraries_counts_as_it_will_be_unpacked() {
    let mut dump = Vec::new();
    for _ in 0..2 {
        dump.push(crate::rdb::opcode::FUNCTION_2);
        crate::rdb::encode::StringWriter::compressing().string(&[b'-'; 100_000], &mut dump);
    }
    dump.extend_from_slice(&[0; crate::rdb::DUMP_FOOTER_LEN]);
    assert!(dump.len() < 10_000);
    let (words, mut body, mut seen) =
        ([b"FUNCTION", &b"RESTORE"[..], &dump, b"FLUSH"], Vec::new(), 0);
    holdfast_proto::resp::encode::command(&mut body, words.into_iter());
    visit_loaded_code(RecordOp::Command, &body, |_, bytes| seen += bytes);
    assert_eq!(seen, 200_000);
}

#[test]
fn without_replicas_commands_that_write_are_refused() {
    let mut client = Client::new();
    client.run("SET key x");
    client.flags = flags::NO_REPLICAS;
    let error = "-NOREPLICAS Not enough good replicas to write.\r\n";
    assert_eq!((client.run("DEL key"), client.run("SET key y")), (error.into(), error.into()));
    assert_eq!(client.run("EVAL return(redis.call('GET','key')) 0"), "$1\r\nx\r\n");
    let refused = client.run("EVAL return(redis.call('DEL','key')) 0");
    assert!(refused.starts_with("-NOREPLICAS Not enough good replicas to write."), "{refused}");
    // One that declares itself is refused as a whole.
    assert_eq!(client.run("EVAL #!lua\nreturn(1) 0"), error);
    assert_eq!(client.run("EVAL #!lua\tflags=no-writes\nreturn(1) 0"), ":1\r\n");
    let mut exec = |commands: &[&str]| client.exec(&[], commands).remove(0).2;
    let aborted = format!("-EXECABORT Transaction discarded because of: {}", &error[1..]);
    assert_eq!(exec(&["GET key", "SET key y"]), aborted);
    assert_eq!(exec(&["GET key"]), "*1\r\n$1\r\nx\r\n");
}

#[test]
fn a_write_that_changes_nothing_is_logged_as_its_short_reply() {
    let mut client = Client::new();
    let mut is_logged = |command: &str| {
        client.run(command);
        let request = encode(command);
        client.shard.entry.windows(request.len()).any(|bytes| bytes == request)
    };
    for command in ["SET lock a NX", "DEL lock", "PFADD visitors a b"] {
        assert_eq!([(); 2].map(|()| is_logged(command)), [true, false], "{command}");
    }
    assert!(is_logged("SETRANGE long 1000 x") && is_logged("SET long y NX GET"));
}
