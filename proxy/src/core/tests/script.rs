//! Scripts: which shard runs them, and how it gets them.

use super::*;
use crate::core::respond;
use holdfast_proto::frame::flags;
use holdfast_proto::sha1;

/// A body without blanks, and its name.
const BODY: &str = "return{KEYS[1]}";

fn sha() -> String {
    sha1::hex(BODY.as_bytes())
}

fn flags_of(received: &Received) -> u8 {
    match received {
        Received::Write { header, .. } => header.flags,
        Received::Read(read) => read.flags,
    }
}

#[test]
fn a_script_goes_to_the_shard_of_its_keys_and_keeps_to_their_slot() {
    let mut world = World::new(2);
    let (a, b) = (key_of_shard(1, 2), key_of_shard(2, 2));
    let client = world.client();
    world.send(client, &format!("EVAL {BODY} 1 {b} x\nEVAL_RO {BODY} 1 {b}"));
    let sent = world.received(1);
    assert_eq!(texts(&sent), [format!("EVAL {BODY} 1 {b} x"), format!("EVAL_RO {BODY} 1 {b}")]);
    assert!(matches!(sent[0], Received::Write { .. }) && matches!(sent[1], Received::Read(_)));
    assert!(sent.iter().all(|sent| flags_of(sent) == flags::OWN_SLOTS));
    world.send(client, &format!("EVAL {BODY} 2 {a} {b}"));
    world.reply(1, &sent[0], ":1\r\n");
    world.reply(1, &sent[1], ":2\r\n");
    assert_eq!(world.told(client), format!(":1\r\n:2\r\n-{}\r\n", respond::NO_TRANSACTIONS));
    let (other, both) = (world.client(), format!("EVAL {BODY} 2 {b} {}", keys_of_shard(2, 2)[1]));
    world.send(other, &both);
    let sent = world.received_one(1);
    assert_eq!((sent.text(), flags_of(&sent)), (both, flags::OWN_SLOTS));
    world.send(client, "EVAL return{} 0");
    assert_eq!(flags_of(&world.received_one(0)), flags::OWN_SLOTS | flags::KEYLESS);
}

#[test]
fn one_shard_bounds_nothing() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, &format!("EVAL {BODY} 2 a b\nEVAL {BODY} 0"));
    let sent = world.received(0);
    assert_eq!(flags_of(&sent[0]), 0);
    assert_eq!(flags_of(&sent[1]), flags::KEYLESS);
}

#[test]
fn script_load_and_flush_go_to_all_shards() {
    let mut world = World::new(2);
    let client = world.client();
    world.send(client, &format!("SCRIPT LOAD {BODY}\nSCRIPT FLUSH\nSCRIPT EXISTS {0} {0}", sha()));
    let (one, two) = (world.received(0), world.received(1));
    assert_eq!(texts(&one), texts(&two));
    assert!(matches!(one[1], Received::Write { .. }) && matches!(one[2], Received::Read(_)));
    for (link, all) in [(0, &one), (1, &two)] {
        world.reply(link, &all[0], &format!("$40\r\n{}\r\n", sha()));
        world.reply(link, &all[1], "+OK\r\n");
        world.reply(link, &all[2], &format!("*2\r\n:{link}\r\n:0\r\n"));
    }
    let told = world.told(client);
    assert_eq!(told, format!("$40\r\n{}\r\n+OK\r\n*2\r\n:1\r\n:0\r\n", sha()));
}

#[test]
fn one_shards_error_is_the_answer_of_all() {
    let mut world = World::new(2);
    let client = world.client();
    world.send(client, "FUNCTION LOAD #!lua");
    let (one, two) = (world.received_one(0), world.received_one(1));
    world.reply(0, &one, "$1\r\nx\r\n");
    world.reply(1, &two, "-TRYAGAIN x\r\n");
    assert_eq!(world.told(client), "-TRYAGAIN x\r\n");
}

#[test]
fn the_busy_shard_answers_a_kill() {
    let mut world = World::new(2);
    let client = world.client();
    let idle = "-NOTBUSY No scripts in execution right now.\r\n";
    for (busy, answer) in
        [("+OK\r\n", "+OK\r\n"), ("-UNKILLABLE x\r\n", "-UNKILLABLE x\r\n"), (idle, idle)]
    {
        world.send(client, "SCRIPT KILL");
        let (one, two) = (world.received_one(0), world.received_one(1));
        world.reply(0, &one, idle);
        world.reply(1, &two, busy);
        assert_eq!(world.told(client), answer);
    }
}

#[test]
fn evalsha_carries_the_body_to_a_shard_that_may_not_have_it() {
    let mut world = World::new(2);
    let (a, b) = (key_of_shard(1, 2), key_of_shard(2, 2));
    let client = world.client();
    world.send(client, &format!("EVAL {BODY} 1 {a}\nEVALSHA {} 1 {a}", sha()));
    let sent = world.received(0);
    assert_eq!(sent[1].text(), format!("EVALSHA {} 1 {a}", sha()), "the shard has it already");
    // The other shard: first with the body, then without.
    world.send(client, &format!("EVALSHA {0} 1 {b}\nEVALSHA {0} 1 {b}", sha()));
    let sent = world.received(1);
    assert_eq!(texts(&sent), [format!("EVAL {BODY} 1 {b}"), format!("EVALSHA {} 1 {b}", sha())]);
}

#[test]
fn an_unknown_script_is_looked_for_on_all_shards() {
    let mut world = World::new(2);
    let b = key_of_shard(2, 2);
    let client = world.client();
    world.send(client, &format!("EVALSHA {} 1 {b} x\nGET {b}", sha()));
    let (one, two) = (world.received_one(0), world.received_one(1));
    assert_eq!(one.text(), format!("SCRIPT SHOW {}", sha()));
    assert_eq!(two.text(), one.text());
    world.reply(1, &two, "-NOSCRIPT x\r\n");
    assert!(world.received(1).is_empty(), "the client waits");
    world.reply(0, &one, &format!("${}\r\n{BODY}\r\n", BODY.len()));
    let sent = world.received(1);
    assert_eq!(texts(&sent), [format!("EVAL {BODY} 1 {b} x"), format!("GET {b}")]);
    world.reply(1, &sent[1], "$1\r\nv\r\n");
    world.reply(1, &sent[0], ":1\r\n");
    assert_eq!(world.told(client), ":1\r\n$1\r\nv\r\n");
}

#[test]
fn a_transaction_looks_again_for_a_script_that_was_not_found() {
    let mut world = World::new(1);
    let client = world.client();
    for _ in 0..2 {
        world.send(client, &format!("MULTI\nEVALSHA {} 1 a\nDISCARD", sha()));
        let asked = world.received_one(0);
        world.reply(0, &asked, "-CLUSTERDOWN\r\n");
        assert_eq!(world.told(client), "+OK\r\n+QUEUED\r\n+OK\r\n");
    }
}

#[test]
fn a_script_that_nobody_has_is_an_error_and_is_looked_for_again() {
    let mut world = World::new(2);
    let a = key_of_shard(1, 2);
    let client = world.client();
    for _ in 0..2 {
        world.send(client, &format!("EVALSHA {} 1 {a}", sha()));
        for link in 0..2 {
            let asked = world.received_one(link);
            world.reply(link, &asked, "-NOSCRIPT x\r\n");
        }
        let sent = world.received_one(0);
        assert_eq!(sent.text(), format!("EVALSHA {} 1 {a}", sha()));
        world.reply(0, &sent, "-NOSCRIPT No matching script.\r\n");
        assert_eq!(world.told(client), "-NOSCRIPT No matching script.\r\n");
    }
    // A forged answer is not believed.
    world.send(client, &format!("EVALSHA {} 1 {a}", sha()));
    let (one, two) = (world.received_one(0), world.received_one(1));
    world.reply(0, &one, "$8\r\nreturn 1\r\n");
    world.reply(1, &two, "-NOSCRIPT x\r\n");
    assert_eq!(world.received_one(0).text(), format!("EVALSHA {} 1 {a}", sha()));
}

#[test]
fn a_client_that_leaves_during_the_search_is_forgotten() {
    let mut world = World::new(2);
    let (client, other) = (world.client(), world.client());
    world.send(client, &format!("EVALSHA {} 0", sha()));
    let (one, two) = (world.received_one(0), world.received_one(1));
    let now = world.now();
    world.core.client_gone(client, now);
    world.reply(0, &one, &format!("${}\r\n{BODY}\r\n", BODY.len()));
    world.reply(1, &two, "-NOSCRIPT x\r\n");
    assert!(world.received(0).is_empty());
    world.send(other, "PING");
    assert_eq!(world.told(other), "+PONG\r\n");
}

#[test]
fn transactions_take_the_body_along() {
    let mut world = World::new(2);
    let b = key_of_shard(2, 2);
    let client = world.client();
    world.send(client, &format!("MULTI\nEVALSHA {} 1 {b}\nINCR {b}\nEXEC", sha()));
    let (one, two) = (world.received_one(0), world.received_one(1));
    assert_eq!(world.told(client), "+OK\r\n");
    world.reply(0, &one, "-NOSCRIPT x\r\n");
    world.reply(1, &two, &format!("${}\r\n{BODY}\r\n", BODY.len()));
    assert_eq!(world.told(client), "+QUEUED\r\n+QUEUED\r\n");
    let exec = world.received_one(1);
    assert_eq!(exec.header().flags, flags::OWN_SLOTS);
    let Received::Write { body, .. } = &exec else { panic!() };
    let expected = format!("$4\r\nEVAL\r\n${}\r\n{BODY}\r\n", BODY.len());
    assert!(String::from_utf8_lossy(body).contains(&expected));
    world.reply(1, &exec, "*2\r\n:1\r\n:2\r\n");
    assert_eq!(world.told(client), "*2\r\n:1\r\n:2\r\n");
}

#[test]
fn a_flush_makes_the_worker_forget() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, &format!("EVAL {BODY} 1 a\nSCRIPT FLUSH\nEVALSHA {} 1 a", sha()));
    let sent = world.received(0);
    assert_eq!(
        texts(&sent),
        [format!("EVAL {BODY} 1 a"), "SCRIPT FLUSH".to_owned(), format!("SCRIPT SHOW {}", sha())]
    );
    let Received::Read(read) = &sent[2] else { panic!() };
    assert_eq!(read.depends_on_seq, sent[1].seq(), "asked after the flush");
}

#[test]
fn a_script_that_was_put_off_is_not_run_for_a_client_that_left() {
    let mut world = World::new(1);
    let (stays, leaves) = (world.client(), world.client());
    world.send(stays, "EVAL return(1) 0");
    world.send(leaves, "EVAL return(2) 0");
    let sent = world.received(0);
    let now = world.now();
    world.core.client_gone(leaves, now);
    for script in &sent {
        world.answer(0, script.tag(), AnswerStatus::Busy, b"");
    }
    world.pass(100, &[0, 1, 2]);
    let again = world.received(0);
    assert_eq!(texts(&again), ["EVAL return(1) 0", "PING"]);
    let seqs = |all: &[Received]| all.iter().map(Received::seq).collect::<Vec<_>>();
    assert_eq!(seqs(&again), seqs(&sent));
}

#[test]
fn all_who_have_left_go_from_a_lane_that_is_held_up() {
    let mut world = World::new(1);
    let clients = [(); 5].map(|()| world.client());
    for (client, key) in clients.iter().zip(["{a}1", "{a}2", "{a}3", "{a}4", "{b}5"]) {
        world.send(*client, &format!("GETEX {key}"));
    }
    let sent = world.received(0);
    for at in [0, 1, 3, 4] {
        world.core.client_gone(clients[at], world.now());
    }
    world.pass(1100, &[0, 1, 2]);
    world.answer(0, sent[0].tag(), AnswerStatus::Busy, b"");
    world.pass(20, &[0]);
    world.disconnect(0);
    world.primary_is(1, 1, 2);
    assert_eq!(texts(&world.received(1)), ["PING", "PING", "GETEX {a}3", "PING", "GETEX {b}5"]);
}

#[test]
fn so_do_those_whose_commands_might_have_waited() {
    let mut world = World::new(1);
    let clients = [(); 3].map(|()| world.client());
    clients.iter().for_each(|client| world.send(*client, "BLMOVE a a LEFT LEFT 0"));
    let sent = world.received(0);
    clients.iter().for_each(|client| world.core.client_gone(*client, world.now()));
    world.pass(1100, &[0, 1, 2]);
    world.answer(0, sent[0].tag(), AnswerStatus::Busy, b"");
    world.pass(20, &[0]);
    world.disconnect(0);
    world.primary_is(1, 1, 2);
    assert_eq!(texts(&world.received(1)[..3]), ["PING"; 3]);
}

#[test]
fn what_is_stuck_at_a_primary_goes_to_the_next_only_for_clients_that_stay() {
    for (ticks, expected) in [(20, "GETEX a"), (36, "PING")] {
        let mut world = World::new(1);
        let [leaves, stays] = [(); 2].map(|()| world.client());
        world.send(leaves, "GETEX a");
        world.send(stays, "GETEX b");
        world.received(0);
        world.core.client_gone(leaves, world.now());
        (0..ticks).for_each(|_| world.pass(100, &[0, 1, 2]));
        world.primary_is(1, 1, 2);
        assert_eq!(texts(&world.received(1)), [expected, "GETEX b"]);
    }
}

#[test]
fn writes_for_all_shards_take_turns_and_wait_where_they_end_with_their_clients() {
    let mut world = World::new(2);
    let clients = [(); 11].map(|()| world.client());
    for (number, client) in clients.iter().enumerate() {
        world.send(*client, &format!("FUNCTION LOAD {number}"));
    }
    let sent = [0, 1].map(|link| world.received(link));
    assert_eq!(sent[0].len(), 8);
    assert!(!world.core.ends_with_hang_up(clients[8]), "a short wait costs nobody its writes");
    (0..25).for_each(|_| world.pass(100, &[0, 1, 2]));
    assert!(world.core.ends_with_hang_up(clients[8]));
    world.core.client_gone(clients[8], world.now());
    for (at, next) in [(0, "FUNCTION LOAD 9"), (1, "FUNCTION LOAD 10")] {
        (0..2).for_each(|link| world.reply(link, &sent[link][at], "$1\r\nl\r\n"));
        assert_eq!(texts(&world.received(0)), [next]);
    }
}

#[test]
fn a_long_request_for_all_shards_is_not_copied_for_each() {
    let mut world = World::new(2);
    world.core.base.settings.maxmemory = 160 << 20;
    let client = world.client();
    for (command, mib, copies) in
        [("KEYS", 17, 0), ("FLUSHALL", 17, 0), ("FUNCTION LOAD", 21, 0), ("FUNCTION LOAD", 17, 1)]
    {
        world.send(client, &format!("{command} {}", "x".repeat(mib << 20)));
        assert_eq!(world.received(1).len(), copies, "{command}");
        assert_eq!(world.told(client).contains("too long to be sent"), copies == 0, "{command}");
    }
    let mut world = World::new(2);
    let client = world.client();
    world.send(client, &format!("SLOWLOG GET {}1", "0".repeat(100)));
    assert!(world.told(client).starts_with("-ERR count"));
    world.send(client, &format!("KEYS {}\n", "x".repeat(1 << 20)).repeat(6));
    let sent = [0, 1].map(|link| world.received(link));
    assert_eq!(sent[0].len(), 4);
    let other = world.client();
    world.send(other, "DBSIZE");
    for (at, is_others) in [(0, false), (1, true)] {
        (0..2).for_each(|link| world.reply(link, &sent[link][at], "*0\r\n"));
        assert_eq!(texts(&world.received(0))[0] == "DBSIZE", is_others);
    }
}

#[test]
fn evalsha_waits_for_its_shard_as_it_was_sent() {
    let mut world = World::new(1);
    let [loads, fills, client] = [(); 3].map(|()| world.client());
    world.send(loads, &format!("EVAL_RO {BODY} 1 a"));
    world.send(fills, &format!("SET a {}", "x".repeat(2 * world.core.base.config.held_bytes_max)));
    let sent = world.received(0);
    world.send(client, &format!("EVALSHA {} 1 a", sha()));
    assert!(
        world
            .core
            .base
            .clients
            .get(client.index)
            .unwrap()
            .parked
            .as_ref()
            .is_some_and(|it| it.arg(0) == b"EVALSHA")
    );
    sent.iter().for_each(|request| world.reply(0, request, "+OK\r\n"));
    assert_eq!(world.received_one(0).text(), format!("EVAL {BODY} 1 a"));
}

#[test]
fn a_long_script_is_not_sent_to_every_shard_at_once() {
    let mut world = World::new(2);
    let (client, body) = (world.client(), "x".repeat(2 * world.core.base.config.held_bytes_max));
    let [one, other] = [1, 2].map(|shard| key_of_shard(shard, 2));
    world.send(client, &format!("EVAL_RO {body} 1 {one}\nEVAL_RO {body} 1 {other}"));
    let first = world.received_one(0);
    assert!(world.received(1).is_empty());
    world.reply(0, &first, ":1\r\n");
    let second = world.received_one(1);
    world.reply(1, &second, ":1\r\n");
    // Not for a shard that is down.
    world.send(client, &format!("EVAL_RO {body} 1 {one}\nEVAL_RO {body} 1 {other}"));
    assert!(world.received(1).is_empty());
    world.disconnect(0);
    world.pass(100, &[1, 2]);
    assert_eq!(world.received(1).len(), 1);
}

#[test]
fn who_has_long_waited_behind_a_slow_command_ends_when_it_hangs_up() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "LCS a b\nSET a 1");
    let read = world.received_one(0);
    assert!(!world.core.wants_input(client));
    (0..80).for_each(|_| world.pass(100, &[0, 1, 2]));
    assert!(!world.core.ends_with_hang_up(client), "a failover costs nobody its writes");
    (0..40).for_each(|_| world.pass(100, &[0, 1, 2]));
    assert!(world.core.ends_with_hang_up(client));
    world.reply(0, &read, "$0\r\n\r\n");
    (0..12).for_each(|_| world.pass(100, &[0, 1, 2]));
    assert!(!world.core.ends_with_hang_up(client));
}

#[test]
fn who_waits_for_a_turn_is_answered_at_its_deadline() {
    let mut world = World::new(2);
    let clients = [(); 30].map(|()| world.client());
    clients.iter().for_each(|client| world.send(*client, "FUNCTION LOAD a"));
    for request in world.received(1) {
        world.reply(1, &request, "$1\r\nl\r\n");
    }
    world.disconnect(0);
    (0..90).for_each(|_| world.pass(100, &[1, 2]));
    assert!(clients.iter().all(|client| world.told(*client).is_empty()));
    (0..30).for_each(|_| world.pass(100, &[1, 2]));
    for client in clients {
        assert!(world.told(client).starts_with('-'), "{client:?}");
    }
}

#[test]
fn what_follows_a_write_of_a_backlog_goes_with_it_and_so_does_a_wait() {
    let mut world = World::new(1);
    let (stays, leaves, waits) = (world.client(), world.client(), world.client());
    world.send(leaves, "INCR a\nINCR b\nINCR c");
    world.send(stays, "INCR d");
    world.send(waits, "BLPOP e 0");
    let sent = world.received(0);
    let now = world.now();
    world.core.client_gone(leaves, now);
    world.core.client_gone(waits, now);
    world.received(0);
    world.answer(0, sent[1].tag(), AnswerStatus::Busy, b"");
    world.answer(0, sent[4].tag(), AnswerStatus::Busy, b"");
    world.pass(20, &[0]);
    world.disconnect(0);
    world.primary_is(1, 1, 2);
    assert_eq!(texts(&world.received(1)[..5]), ["INCR a", "PING", "PING", "INCR d", "PING"]);
}

#[test]
fn a_read_that_was_put_off_ends_with_its_client_and_a_message_does_not() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "EVAL_RO return(1) 0\nPUBLISH a b");
    let sent = world.received(0);
    let now = world.now();
    world.core.client_gone(client, now);
    for read in &sent {
        world.answer(0, read.tag(), AnswerStatus::Busy, b"");
    }
    world.pass(100, &[0, 1, 2]);
    let again = world.received(0);
    assert_eq!(texts(&again), texts(&sent[1..]), "the message alone");
}

#[test]
fn a_script_that_is_too_long_to_keep_is_looked_for_once() {
    // Too long only with what it takes besides its text.
    let (mut world, body) = (World::new(1), "-".repeat((8 << 20) - 50));
    let name = holdfast_proto::sha1::to_hex(&holdfast_proto::sha1::digest(body.as_bytes()));
    let client = world.client();
    world.send(client, &format!("EVALSHA {name} 0"));
    let asked = world.received_one(0);
    world.reply(0, &asked, &format!("${}\r\n{body}\r\n", body.len()));
    assert_eq!(world.received_one(0).text(), format!("EVALSHA {name} 0"));
}

#[test]
fn functions_that_do_not_write_run_under_a_pause_of_writes() {
    let function = |name: &str, flags: &str| format!("*4\r\n+name\r\n+{name}\r\n+flags\r\n{flags}");
    let functions = function("Reads", "*1\r\n+no-writes\r\n") + &function("writes", "*0\r\n");
    let mut world = World::new(1);
    let [admin, reader, writer, queuer] = [(); 4].map(|()| world.client());
    world.send(admin, "CLIENT PAUSE 1000 WRITE");
    world.send(reader, "FCALL READS 0");
    world.send(writer, "FCALL writes 0");
    let question = world.received_one(0);
    assert_eq!(question.text(), "FUNCTION LIST");
    world.reply(0, &question, &format!("*1\r\n*2\r\n+functions\r\n*2\r\n{functions}"));
    assert_eq!(world.received_one(0).text(), "FCALL READS 0");
    world.send(queuer, "MULTI\nFCALL reads 0\nEXEC");
    assert_eq!(world.received_one(0).header().op, RecordOp::Exec);
    world.pass(1000, &[0, 1, 2]);
    assert_eq!(world.received_one(0).text(), "FCALL writes 0");
}
