//! MULTI, EXEC, WATCH.

use super::*;
use crate::core::respond;
use holdfast_proto::frame::{ReadOp, RecordOp};

/// The commands in the body of an EXEC record, and how many watches it has.
fn exec_body(request: &Received) -> (u16, Vec<String>) {
    let Received::Write { header, body, .. } = request else { panic!("not a write") };
    assert_eq!(header.op, RecordOp::Exec);
    let watches = u16::from_le_bytes([body[0], body[1]]);
    let mut at = 2 + 12 * watches as usize;
    let count = u32::from_le_bytes(body[at..at + 4].try_into().unwrap());
    at += 4;
    let mut commands = Vec::new();
    for _ in 0..count {
        let mut args = smallvec::SmallVec::new();
        at += holdfast_proto::resp::parse_array(&body[at..], &mut args).unwrap();
        let words: Vec<_> = args.iter().map(|arg| String::from_utf8_lossy(arg)).collect();
        commands.push(words.join(" "));
    }
    assert_eq!(at, body.len());
    (watches, commands)
}

#[test]
fn the_replies_of_a_pipelined_transaction_leave_together() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "MULTI\nSET a 1\nEXEC\nBLPOP list 0");
    assert!(world.core.is_client_output_held(client));
    let sent = world.received(0);
    world.reply(0, &sent[0], "*1\r\n+OK\r\n");
    assert!(!world.core.is_client_output_held(client));
    assert_eq!(world.told(client), "+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n");
}

#[test]
fn a_transaction_that_is_refused_holds_no_later_reply() {
    let mut world = World::new(1);
    let client = world.client();
    for commands in ["MULTI\nNOSUCH", "SET a 1\nEXEC"] {
        world.send(client, commands);
        world.told(client);
    }
    world.send(client, "ECHO abc\nBLPOP list 0");
    assert!(!world.core.is_client_output_held(client));
}

#[test]
fn no_other_reply_waits_for_a_transaction() {
    for commands in ["PING\nMULTI\nSET a 1\nEXEC", "MULTI\nSET a 1", "MULTI\nEXEC\nBLPOP list 0"] {
        let mut world = World::new(1);
        let client = world.client();
        world.send(client, commands);
        assert!(!world.core.is_client_output_held(client), "{commands}");
    }
}

#[test]
fn a_transaction_is_one_record() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "MULTI\nSET a 1\nGET b\nEXEC\nGET a");
    let sent = world.received(0);
    assert_eq!(exec_body(&sent[0]), (0, vec!["SET a 1".to_owned(), "GET b".to_owned()]));
    assert_eq!(world.told(client), "+OK\r\n+QUEUED\r\n+QUEUED\r\n");
    world.reply(0, &sent[0], "*2\r\n+OK\r\n$-1\r\n");
    assert_eq!(world.told(client), "*2\r\n+OK\r\n$-1\r\n");
}

#[test]
fn mistakes_abort_it() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "MULTI\nSET a\nEXEC\nMULTI\nNOSUCH x\nEXEC\nMULTI\nMULTI\nDISCARD\nEXEC");
    let told = world.told(client);
    let lines: Vec<_> = told.split("\r\n").collect();
    assert_eq!(lines[1], "-ERR wrong number of arguments for 'set' command");
    assert_eq!(lines[2], format!("-{}", respond::EXECABORT));
    assert_eq!(lines[4], "-ERR unknown command 'NOSUCH', with args beginning with: 'x' ");
    assert_eq!(lines[5], format!("-{}", respond::EXECABORT));
    assert_eq!(lines[7], format!("-{}", respond::NESTED_MULTI));
    assert_eq!(lines[8], "+OK");
    assert_eq!(lines[9], format!("-{}", respond::EXEC_WITHOUT_MULTI));
    assert!(world.received(0).is_empty());
}

/// Pipelines of redis-py are transactions, and people put INFO into them.
#[test]
fn what_only_nodes_know_is_asked_before() {
    let mut world = World::new(2);
    let client = world.client();
    let key = key_of_shard(1, 2);
    world
        .send(client, &format!("MULTI\nSLOWLOG LEN\nSLOWLOG HELP\nSET {key} 1\nSLOWLOG LEN\nEXEC"));
    assert!(world.told(client).ends_with("+QUEUED\r\n"));
    let (one, two) = (world.received(0), world.received(1));
    assert_eq!(texts(&one), ["SLOWLOG LEN", "SLOWLOG LEN"]);
    for at in 0..2 {
        world.reply(0, &one[at], ":1\r\n");
        world.reply(1, &two[at], ":2\r\n");
    }
    let exec = world.received_one(0);
    assert_eq!(exec_body(&exec).1, [format!("SET {key} 1")]);
    world.reply(0, &exec, "*1\r\n+OK\r\n");
    let told = world.told(client);
    assert!(told.starts_with("*4\r\n:3\r\n*"), "{told}");
    assert!(told.ends_with("+OK\r\n:3\r\n"), "{told}");
}

#[test]
fn local_commands_take_part() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "MULTI\nPING\nSET a 1\nECHO hi\nEXEC");
    let sent = world.received_one(0);
    assert_eq!(exec_body(&sent).1, ["SET a 1"]);
    world.told(client);
    world.reply(0, &sent, "*1\r\n+OK\r\n");
    assert_eq!(world.told(client), "*3\r\n+PONG\r\n+OK\r\n$2\r\nhi\r\n");
}

#[test]
fn only_local_commands_need_no_shard() {
    let mut world = World::new(2);
    let client = world.client();
    world.send(client, "MULTI\nPING\nEXEC\nMULTI\nEXEC");
    assert_eq!(world.told(client), "+OK\r\n+QUEUED\r\n*1\r\n+PONG\r\n+OK\r\n*0\r\n");
    assert!(world.received(0).is_empty());
}

#[test]
fn select_is_part_of_the_record_and_lasts() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "MULTI\nSELECT 3\nSET a 1\nEXEC\nGET a");
    let sent = world.received_one(0);
    assert_eq!(exec_body(&sent).1, ["SELECT 3", "SET a 1"]);
    assert_eq!(sent.header().db, 0);
    world.reply(0, &sent, "*2\r\n+OK\r\n+OK\r\n");
    let Received::Read(read) = world.received_one(0) else { panic!() };
    assert_eq!(read.db, 3);
}

#[test]
fn watched_versions_travel_with_exec() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "WATCH a b\nMULTI\nINCR a\nEXEC");
    let sent = world.received(0);
    assert_eq!(sent.len(), 1, "EXEC waits for the versions");
    let Received::Read(read) = &sent[0] else { panic!() };
    assert_eq!((read.op, sent[0].text().as_str()), (ReadOp::WatchVersions, "a b"));
    let mut payload = Vec::new();
    for (index, version) in [(5u32, 6u64), (45, 8)] {
        payload.put_u32_le(index);
        payload.put_u64_le(version);
    }
    world.answer(0, sent[0].tag(), AnswerStatus::WatchVersions, &payload);
    let exec = world.received_one(0);
    assert_eq!(exec_body(&exec), (2, vec!["INCR a".to_owned()]));
    world.reply(0, &exec, "*-1\r\n");
    assert_eq!(world.told(client), "+OK\r\n+OK\r\n+QUEUED\r\n*-1\r\n");
    // They count once.
    world.send(client, "MULTI\nINCR a\nEXEC");
    assert_eq!(exec_body(&world.received_one(0)).0, 0);
}

#[test]
fn a_key_that_is_watched_again_counts_once_with_its_first_version() {
    let mut world = World::new(1);
    let client = world.client();
    let watches = |version: u64, deadline: u64| {
        [&5u32.to_le_bytes()[..], &version.to_le_bytes(), &[0xff; 4], &deadline.to_le_bytes()]
            .concat()
    };
    for (version, deadline) in [(6, 900), (7, 800), (8, 1000)] {
        world.send(client, "WATCH a");
        let tag = world.received_one(0).tag();
        world.answer(0, tag, AnswerStatus::WatchVersions, &watches(version, deadline));
    }
    world.send(client, "MULTI\nINCR a\nEXEC");
    let exec = world.received_one(0);
    assert_eq!(exec_body(&exec).0, 2);
    let Received::Write { body, .. } = &exec else { panic!() };
    assert_eq!(body[2..26], watches(6, 800));
}

#[test]
fn no_transaction_goes_unguarded_behind_a_watch_that_has_failed() {
    let one = key_of_shard(1, 2);
    let mut world = World::new(2);
    let client = world.client();
    let transaction = format!("MULTI\nINCR {one}\nEXEC");
    world.send(client, &format!("WATCH {one}\n{transaction}"));
    let sent = world.received_one(0);
    world.reply(0, &sent, "-CLUSTERDOWN\r\n");
    assert_eq!(world.told(client), "-CLUSTERDOWN\r\n+OK\r\n+QUEUED\r\n*-1\r\n");

    assert!(world.received(0).is_empty());
}

#[test]
fn unwatch_inside_multi_changes_nothing() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "WATCH a");
    let sent = world.received_one(0);
    world.answer(0, sent.tag(), AnswerStatus::WatchVersions, &[0; 12]);
    world.send(client, "MULTI\nUNWATCH\nEXEC");
    let exec = world.received_one(0);
    assert_eq!(exec_body(&exec), (1, vec![]));
    world.told(client);
    world.reply(0, &exec, "*0\r\n");
    assert_eq!(world.told(client), "*1\r\n+OK\r\n");
}

#[test]
fn it_is_one_record_for_all_slots_of_a_shard() {
    let [a, b] = keys_of_shard(2, 2);
    let mut world = World::new(2);
    let client = world.client();
    world.send(client, &format!("WATCH {b} {a}"));
    let watch = world.received_one(1);
    world.answer(1, watch.tag(), AnswerStatus::WatchVersions, &[[0; 12], [1; 12]].concat());
    world.send(client, &format!("MULTI\nSET {a} 1\nRENAME {b} {a}\nEXEC"));
    let exec = world.received_one(1);
    let commands = vec![format!("SET {a} 1"), format!("RENAME {b} {a}")];
    assert_eq!((exec.header().slot, exec_body(&exec)), (Slot::of_key(a.as_bytes()), (2, commands)));
}

#[test]
fn over_several_shards_it_is_refused_during_the_upgrade() {
    let (one, two) = (key_of_shard(1, 2), key_of_shard(2, 2));
    let commands = format!("MULTI\nSET {one} 1\nSET {two} 1\nEXEC");
    let mut world = World::new(2);
    let client = world.client();
    world.send(client, &commands);
    assert_eq!(
        world.told(client),
        format!("+OK\r\n+QUEUED\r\n+QUEUED\r\n-EXECABORT {}\r\n", &respond::NO_TRANSACTIONS[4..])
    );
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, &commands);
    assert_eq!(exec_body(&world.received_one(0)).1.len(), 2);
}

/// Only nodes know the subscribers: one is asked before the record goes.
#[test]
fn exec_waits_for_what_a_node_tells_of_subscribers() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "MULTI\nSET a 1\nPUBSUB NUMSUB x\nPING\nPUBSUB NUMPAT\nEXEC\nGET a");
    assert_eq!(world.told(client), "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n");
    let asked = world.received(0);
    assert_eq!(texts(&asked), ["PUBSUB NUMSUB x", "PUBSUB NUMPAT"]);
    world.reply(0, &asked[1], ":7\r\n");
    assert!(world.received(0).is_empty());
    world.reply(0, &asked[0], "*2\r\n$1\r\nx\r\n:3\r\n");
    let sent = world.received(0);
    assert_eq!(exec_body(&sent[0]), (0, vec!["SET a 1".to_owned()]));
    world.reply(0, &sent[0], "*1\r\n+OK\r\n");
    let read = world.received_one(0);
    world.reply(0, &read, "$1\r\n1\r\n");
    let told = "*4\r\n+OK\r\n*2\r\n$1\r\nx\r\n:3\r\n+PONG\r\n:7\r\n$1\r\n1\r\n";
    assert_eq!(world.told(client), told);
    // Without a record, and with nobody to ask but the proxy itself.
    world.send(client, "MULTI\nPUBSUB CHANNELS\nEXEC\nMULTI\nPUBSUB HELP\nDISCARD");
    let asked = world.received_one(0);
    world.reply(0, &asked, "*0\r\n");
    let told = world.told(client);
    assert_eq!(told, "+OK\r\n+QUEUED\r\n*1\r\n*0\r\n+OK\r\n+QUEUED\r\n+OK\r\n");
    // An aborted transaction asks nobody.
    world.send(client, "MULTI\nPUBSUB CHANNELS\nNOSUCH\nEXEC");
    assert!(world.received(0).is_empty());
    assert!(world.told(client).ends_with(&format!("-{}\r\n", respond::EXECABORT)));
}

#[test]
fn without_shards_a_transaction_without_keys_is_not_served() {
    let mut world = World::with(v1::Topology { shards: Vec::new(), ..topology(1, "") });
    let client = world.client();
    world.send(client, "MULTI\nPUBLISH c m\nEXEC");
    let told = format!("+OK\r\n+QUEUED\r\n-{}\r\n", respond::SLOT_NOT_SERVED);
    assert_eq!(world.told(client), told);
}

#[test]
fn a_select_holds_if_only_the_reply_to_its_transaction_is_missing() {
    for (answer, db) in [
        ("*-1", "db=0"),
        ("-ERR the command was executed, but its reply is too long", "db=1"),
        ("-ERR The transaction was executed, but its reply was dropped", "db=1"),
    ] {
        let mut world = World::new(1);
        let client = world.client();
        world.send(client, "MULTI\nSELECT 1\nGET a\nEXEC\nCLIENT INFO");
        let record = world.received_one(0);
        world.reply(0, &record, &format!("{answer}\r\n"));
        assert!(world.told(client).contains(db), "{answer}");
    }
}

#[test]
fn nothing_runs_behind_an_exec_that_fails_to_change_its_connection() {
    for (queued, closes) in [
        ("SELECT 1", true),
        ("HELLO 3", true),
        ("AUTH default x", true),
        ("CLIENT TRACKING on", true),
        ("CLIENT REPLY OFF", true),
        ("SUBSCRIBE news", true),
        ("SELECT 1\nSELECT 0", false),
        ("PING", false),
    ] {
        for error in ["-CLUSTERDOWN", "-OUTCOMEUNKNOWN"] {
            let mut world = World::new(1);
            let client = world.client();
            let pipeline = format!("MULTI\n{queued}\nSET a 1\nEXEC\nSET b 1");
            if error == "-CLUSTERDOWN" {
                world.disconnect(0);
                world.send(client, &pipeline);
            } else {
                world.send(client, &pipeline);
                world.disconnect(0);
            }
            world.pass(10_500, &[1, 2]);
            let told = world.told(client);
            let after_exec = told.split_once(error).expect(&told).1;
            assert_eq!(world.is_closing(client), closes, "{queued}: {told}");
            if closes {
                assert_eq!(after_exec.lines().count(), 1, "{queued}: {told}");
                world.primary_is(1, 1, 2);
                assert!(!texts(&world.received(1)).contains(&"SET b 1".to_owned()));
            }
        }
    }
}

#[test]
fn a_transaction_that_is_discarded_as_in_redis_leaves_its_connection_as_it_was() {
    for answer in ["*-1\r\n", "-EXECABORT Transaction discarded because of: OOM\r\n"] {
        let mut world = World::new(1);
        let client = world.client();
        world.send(client, "MULTI\nSELECT 1\nSET a 1\nEXEC\nSET b 1");
        let record = world.received_one(0);
        world.reply(0, &record, answer);
        assert_eq!(world.received_one(0).header().db, 0);
    }
}
