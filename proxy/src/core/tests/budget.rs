//! What clients can make the proxy hold.

use super::*;

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// Sends bytes as they are, as far as the core wants them.
fn pour(world: &mut World, client: ClientKey, bytes: &[u8]) -> usize {
    let mut sent = 0;
    while sent < bytes.len() && world.core.wants_input(client) {
        let chunk = BytesMut::from(&bytes[sent..bytes.len().min(sent + 16 * KIB)]);
        sent += chunk.len();
        let now = world.now();
        world.core.client_data(client, chunk, now);
    }
    sent
}

fn unread(world: &mut World, client: ClientKey) -> usize {
    world.core.client_output(client).map_or(0, |(output, _)| output.len())
}

/// The client reads everything that is there.
fn read_all(world: &mut World, client: ClientKey) -> usize {
    let len = unread(world, client);
    world.core.client_output(client).unwrap().0.clear();
    world.core.client_written(client, len);
    len
}

#[test]
fn a_stranger_who_never_reads_costs_little() {
    let mut world = World::with(topology(1, "secret"));
    let stranger = world.client();
    let noise = b"x\r\n".repeat(MIB);
    let taken = pour(&mut world, stranger, &noise);
    assert!(taken < 200 * KIB, "{taken} bytes were taken");
    assert!(unread(&mut world, stranger) < 80 * KIB);
    // Who reads goes on.
    assert!(read_all(&mut world, stranger) > 60 * KIB);
    assert!(unread(&mut world, stranger) > 0);
    assert!(world.core.client_output(stranger).is_some());
    let quick = world.client();
    world.send(quick, "AUTH secret\nPING");
    assert_eq!(world.told(quick), "+OK\r\n+PONG\r\n");
}

#[test]
fn silent_strangers_lock_nobody_out() {
    let mut world = World::with(topology(1, "secret"));
    let user = world.client();
    world.send(user, "AUTH secret");
    let strangers: Vec<ClientKey> = (0..50).map(|_| world.client()).collect();
    let gone = |world: &mut World, client| world.core.client_output(client).is_none();
    assert!(strangers[..40].iter().all(|&client| gone(&mut world, client)));
    assert!(!strangers[40..].iter().any(|&client| gone(&mut world, client)));
    assert!(!gone(&mut world, user));
    let now = world.now();
    for client in strangers {
        world.core.client_gone(client, now);
    }
    assert_eq!(world.core.stats().clients, 1);
}

/// A pipeline of GETs: how many go out depends on how long the replies are.
#[test]
fn long_replies_are_fetched_by_and_by() {
    let mut world = World::new(1);
    let client = world.client();
    let request = b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n";
    pour(&mut world, client, &request.repeat(4000));
    let reply = format!("${}\r\n{}\r\n", 200 * KIB, "x".repeat(200 * KIB));
    let mut answered = 0;
    let mut most = 0;
    for _ in 0..40 {
        let sent = world.received(0);
        most = most.max(sent.len());
        for request in &sent {
            world.reply(0, request, &reply);
        }
        answered += sent.len();
        assert!(unread(&mut world, client) < 120 * MIB);
        read_all(&mut world, client);
    }
    assert!(most <= 256, "{most} at once");
    assert!(answered > 1000, "only {answered} in 40 rounds");
    // Short ones again: the window opens.
    let other = world.client();
    pour(&mut world, other, &request.repeat(2000));
    let (mut answered, mut rounds) = (0, 0);
    while answered < 2000 && rounds < 10 {
        let sent = world.received(0);
        for request in &sent {
            world.reply(0, request, "$1\r\nx\r\n");
        }
        answered += sent.len();
        rounds += 1;
    }
    assert_eq!(world.told(other).matches('$').count(), 2000, "after {rounds} rounds");
}

#[test]
fn the_client_that_holds_most_goes_when_all_hold_too_much() {
    let mut world = World::new(1);
    let reply = format!("${}\r\n{}\r\n", 10 * MIB, "x".repeat(10 * MIB));
    let clients: Vec<ClientKey> = (0..10).map(|_| world.client()).collect();
    let fetch = |world: &mut World, client, count: usize| {
        world.send(client, &"GET a\n".repeat(count));
        for request in world.received(0) {
            world.reply(0, &request, &reply);
        }
    };
    // The budget is 128 MiB: from there on nobody gets more who has something unread.
    for (at, &client) in clients.iter().enumerate() {
        fetch(&mut world, client, 1 + at / 2);
    }
    world.send(clients[0], "GET a");
    assert!(world.received(0).is_empty());
    let fresh = world.client();
    world.send(fresh, "PING");
    assert_eq!(world.told(fresh), "+PONG\r\n");
    // At 256 MiB the greatest was cut off: the last but one, while the last got its replies.
    assert_eq!(world.core.stats().clients_cut, 1);
    let gone: Vec<bool> =
        clients.iter().map(|&client| world.core.client_output(client).is_none()).collect();
    assert_eq!(gone.iter().position(|gone| *gone), Some(8), "{gone:?}");
    assert!(!gone[9]);
}

#[test]
fn short_requests_cannot_ask_for_gigabytes_or_minutes() {
    let prefixes: String = (10_000..12_000).map(|number| format!(" PREFIX {number}")).collect();
    for (commands, error) in [
        (format!("CLIENT SETNAME {}", "n".repeat(2 * KIB)), "cannot be longer"),
        (format!("COMMAND DOCS{}", " get".repeat(2000)), "more names"),
        (format!("CONFIG GET *[{}]", "#".repeat(64 * KIB)), "takes too long"),
        (format!("CONFIG GET{}", " *#".repeat(2000)), "at most 1024 patterns"),
        (format!("COMMAND LIST FILTERBY PATTERN [{}]", "#".repeat(256 * KIB)), "takes too long"),
        (format!("CLIENT TRACKING ON BCAST{prefixes}"), "at most 1024 prefixes"),
    ] {
        let mut world = World::new(1);
        let client = world.client();
        world.send(client, &commands);
        assert!(world.told(client).contains(error), "{error}");
    }
}

#[test]
fn questions_in_a_transaction_count_with_their_answers() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, &format!("MULTI{}", "\nPUBSUB NUMPAT".repeat(5000)));
    assert!(world.core.client_output(client).is_none(), "it is cut off");
}

#[test]
fn long_answers_to_questions_in_a_transaction_count_as_they_come() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, &format!("MULTI{}\nEXEC", "\nPUBSUB CHANNELS".repeat(20)));
    let answer = format!("+{}\r\n", "c".repeat(1024 * KIB));
    for asked in &world.received(0)[..10] {
        world.reply(0, asked, &answer);
    }
    let (_, client) = world.core.base.clients.iter().next().unwrap();
    assert!(client.transaction.as_ref().unwrap().len_bytes() > 10 * answer.len());
}

#[test]
fn a_pause_can_be_ended_over_a_new_connection() {
    let mut world = World::with(topology(1, "secret"));
    let (first, second) = (world.client(), world.client());
    world.send(first, "AUTH secret\nCLIENT PAUSE 9000000000 ALL");
    world.send(second, "AUTH secret");
    assert_eq!(world.told(second), "+OK\r\n");
}

/// Answers what has come after so long, round after round: how many requests each had.
fn rounds(world: &mut World, each_ms: u64, count: usize) -> Vec<usize> {
    let round = |_| {
        let sent = world.received(0);
        world.pass(each_ms * sent.len() as u64, &[0, 1, 2]);
        sent.iter().for_each(|request| world.reply(0, request, ":1\r\n"));
        sent.len()
    };
    (0..count).map(round).collect()
}

#[test]
fn scripts_that_carry_long_rules_go_one_by_one() {
    let rules = format!("on nopass ~{} +@all", "a".repeat(4000));
    for script in ["FCALL f 0\n", "MULTI\nFCALL f 0\nEXEC\n"] {
        let mut world = World::with(super::acl::with_users(&[("joe", &rules)]));
        let client = world.client();
        world.send(client, &format!("AUTH joe x\n{}", script.repeat(200)));
        assert_eq!(rounds(&mut world, 500, 3), [8, 1, 1], "{script}");
    }
}

#[test]
fn slow_writes_go_one_by_one_and_end_with_their_client() {
    let wide = format!("XADD s *{}\n", " f v".repeat(600));
    for write in [
        "SUNIONSTORE out a b\n",
        "MULTI\nSET k v\nLCS a b\nEXEC\n",
        "XDEL s 1\n",
        "SWAPDB 1 2\n",
        &wide,
    ] {
        let mut world = World::new(1);
        let (client, other) = (world.client(), world.client());
        world.send(client, &write.repeat(200));
        assert_eq!(rounds(&mut world, 500, 3), [8, 1, 1], "{write}");
        world.send(other, "INCR n");
        world.core.client_gone(client, world.now());
        assert_eq!(rounds(&mut world, 500, 2), [2, 0], "{write}");
    }
}

#[test]
fn writes_that_might_be_slow_and_are_not_go_many_at_a_time() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, &"LREM list 1 x\n".repeat(200));
    let sent = rounds(&mut world, 0, 8);
    assert_eq!((sent[0], sent[1], sent.iter().sum()), (8, 32, 200), "{sent:?}");
    assert_eq!(world.told(client), ":1\r\n".repeat(200));
    // Others are not counted, however long they take.
    world.send(client, &"SET k v\nDEL k\nMULTI\nINCR n\nGET n\nEXEC\n".repeat(30));
    assert_eq!(rounds(&mut world, 10, 1), [90]);
}

#[test]
fn a_split_write_that_is_dropped_with_its_client_leaves_nothing_behind() {
    let mut world = World::new(2);
    let client = world.client();
    world.send(client, &format!("DEL {} {}", key_of_shard(1, 2), key_of_shard(2, 2)));
    let parts = [0, 1].map(|link| world.received_one(link));
    world.core.client_gone(client, world.now());
    world.answer(0, parts[0].tag(), AnswerStatus::Busy, b"");
    world.reply(1, &parts[1], ":1\r\n");
    assert!(world.core.scatters.is_empty());
}

#[test]
fn a_write_for_all_shards_is_not_dropped_with_its_client() {
    let mut world = World::new(2);
    let client = world.client();
    world.send(client, "SWAPDB 0 1");
    let parts = [0, 1].map(|link| world.received_one(link));
    world.core.client_gone(client, world.now());
    world.answer(0, parts[0].tag(), AnswerStatus::Busy, b"");
    world.pass(20, &[0, 1]);
    assert_eq!(texts(&world.received(0)), ["SWAPDB 0 1"]);
}

#[test]
fn a_client_whose_writes_hold_a_shard_up_ends_when_it_hangs_up() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "INCR a");
    for (waited_ms, ends) in [(2_000, false), (2_000, true)] {
        let sent = world.received_one(0);
        world.pass(waited_ms, &[0, 1, 2]);
        world.answer(0, sent.tag(), AnswerStatus::Busy, b"");
        assert_eq!(world.core.ends_with_hang_up(client), ends);
        world.pass(20, &[0, 1, 2]);
    }
}

#[test]
fn reads_of_several_shards_that_were_put_off_end_with_their_client() {
    let both = format!("MGET {} {}", key_of_shard(1, 2), key_of_shard(2, 2));
    for command in ["KEYS *", &both] {
        let mut world = World::new(2);
        let client = world.client();
        world.send(client, command);
        let parts = [0, 1].map(|link| world.received_one(link));
        world.core.client_gone(client, world.now());
        for (link, part) in parts.iter().enumerate() {
            world.answer(link, part.tag(), AnswerStatus::Busy, b"");
        }
        world.pass(100, &[0, 1, 2]);
        assert!(world.received(0).is_empty() && world.received(1).is_empty(), "{command}");
        assert!(world.core.scatters.is_empty());
    }
}

#[test]
fn a_client_that_leaves_in_a_pause_is_heard_leaving() {
    let mut world = World::new(1);
    let (admin, client) = (world.client(), world.client());
    world.send(admin, "CLIENT PAUSE 10000 WRITE");
    world.send(client, "INCR a");
    assert_eq!(world.core.stats().clients_blocked, 1);
    assert!(world.core.wants_input(client));
    assert!(pour(&mut world, client, &b"PING\r\n".repeat(100 * KIB)) < 100 * KIB);
}

/// All of it would be processed in one turn when the element comes.
#[test]
fn little_is_read_behind_a_command_that_waits_for_an_element() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "BLPOP list 0");
    let pop = world.received_one(0);
    world.answer(0, pop.tag(), AnswerStatus::Blocked, b"");
    assert!(pour(&mut world, client, &b"PING\r\n".repeat(100 * KIB)) < 100 * KIB);
}

#[test]
fn long_commands_that_wait_take_no_room_from_others() {
    let mut world = World::new(1);
    let long = format!("BLPOP {} 0", "k".repeat(600 * KIB));
    let [first, second, third, other] = [(); 4].map(|()| world.client());
    world.send(first, &long);
    world.send(second, &long);
    world.send(other, "GET a");
    let waits = world.received(0);
    assert_eq!(waits.len(), 2, "there is no room while they are on their way");
    waits.iter().for_each(|wait| world.answer(0, wait.tag(), AnswerStatus::Blocked, b""));
    let get = world.received_one(0);
    world.reply(0, &get, "$-1\r\n");
    world.send(third, &long);
    assert!(world.told(third).starts_with("-OOM"));
    world.send(other, "BLPOP a 0");
    assert_eq!(texts(&world.received(0)), ["BLPOP a 0"]);
    world.core.client_gone(first, world.now());
    world.send(third, &long);
    assert_eq!(world.told(third), "");
}

#[test]
fn local_commands_whose_replies_are_dropped_take_turns_with_others() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, &format!("CLIENT REPLY OFF\n{}CLIENT REPLY ON", "COMMAND\n".repeat(500)));
    let at_once = world.core.stats().commands;
    assert!(at_once < 450, "{at_once}");
    world.pass(2000, &[0, 1, 2]);
    assert_eq!(world.told(client), "+OK\r\n");
}

#[test]
fn many_clients_share_an_allowance_for_costly_local_commands() {
    for costly in ["LATENCY HISTOGRAM x\n", "INFO latencystats\n"] {
        let mut world = World::new(1);
        (0..200).for_each(|command| world.core.base.stats.count_answer(command, 1000, b"+OK"));
        let clients = [(); 95].map(|()| world.client());
        clients.iter().for_each(|client| world.send(*client, &costly.repeat(50)));
        let at_once = world.core.stats().commands;
        assert!(at_once < 120, "{at_once} of {costly}");
        assert!(world.is_throttled(clients[94]));
        world.pass(2000, &[0, 1, 2]);
        let later = world.core.stats().commands - at_once;
        assert!((50..220).contains(&later), "{later} of {costly}");

        let before = world.core.stats().commands;
        let ordinary = world.client();
        world.send(ordinary, "INFO\nPING");
        assert_eq!(world.core.stats().commands, before + 2, "it does not wait for them");

        // Nothing is left of their debt a second after they have gone, nor of that of many who each ask once.
        clients.iter().for_each(|client| world.core.client_gone(*client, world.now()));
        for _ in 0..300 {
            let client = world.client();
            world.core.base.allowance.book_local_work(
                &mut world.core.base.clients,
                client.index,
                2_000_000,
            );
            world.core.client_gone(client, world.now());
        }
        world.pass(1000, &[0, 1, 2]);
        let client = world.client();
        world.send(client, "LATENCY HISTOGRAM x\nPING");
        assert!(world.told(client).ends_with("+PONG\r\n"));
    }
}

#[test]
fn long_local_replies_and_refusals_take_turns() {
    let transaction = format!("MULTI\n{}EXEC\n", "COMMAND\n".repeat(30));
    let of_users = [("COMMAND\n", 200, true), (&transaction, 1, true)];
    let of_strangers =
        [("AUTH a b\n", 3000, false), ("GET a\n", 3000, false), ("RESET\n", 3000, false)];
    for (command, times, is_user) in of_users.into_iter().chain(of_strangers) {
        let mut world = World::with(topology(1, "secret"));
        let clients = [(); 90].map(|()| {
            let client = world.client();
            if is_user {
                world.send(client, "AUTH secret");
            }
            world.send(client, &command.repeat(times));
            read_all(&mut world, client);
            // On a slow machine that has taken longer than its steps say.
            world.now_ms += 10;
            client
        });
        let at_once = world.core.stats().commands as usize;
        assert!(times == 1 || at_once < 90 * times / 8, "{at_once} of {command}");
        assert!(world.is_throttled(clients[89]), "{command}");
        let ordinary = world.client();
        world.send(ordinary, "AUTH secret\nHELLO 2\nPING");
        assert!(world.told(ordinary).ends_with("+PONG\r\n"));
    }
}

#[test]
fn blank_lines_and_commands_without_replies_take_turns() {
    let pings = format!("AUTH secret\r\nCLIENT REPLY OFF\r\n{}", "PING\r\n".repeat(5000));
    for flood in ["\n".repeat(60_000), "*0\r\n".repeat(15_000), pings] {
        let mut world = World::with(topology(1, "secret"));
        let clients = [(); 40].map(|()| {
            let client = world.client();
            world.core.client_data(client, flood.as_bytes().into(), world.now());
            client
        });
        assert!(world.is_throttled(clients[39]), "{:?}", &flood[..20]);
        let ordinary = world.client();
        world.send(ordinary, "AUTH secret");
        world.core.client_data(ordinary, "\r\nPING\r\n\r\n".into(), world.now());
        world.send(ordinary, "PING");
        assert!(world.told(ordinary).ends_with("+PONG\r\n+PONG\r\n"));
        world.pass(100, &[0, 1, 2]);
        assert!(world.is_throttled(clients[39]), "few go on at a time");
        world.pass(5000, &[0, 1, 2]);
        assert!(!world.is_throttled(clients[39]), "who stays goes on");
    }
}

#[test]
fn records_that_bring_no_requests_take_turns() {
    let mut world = World::new(1);
    let (tiny, honest, blocked) = (world.client(), world.client(), world.client());
    world.send(blocked, "BLPOP nothing 0");
    world.core.client_data(blocked, "PING\r\n".into(), world.now());
    for _ in 0..1000 {
        world.core.client_data(honest, "PING\r\n".repeat(256).as_bytes().into(), world.now());
        world.told(honest);
        for client in [tiny, honest, blocked] {
            if world.core.wants_input(client) {
                world.core.client_records(client, 256);
            }
        }
    }
    assert!(!world.core.wants_input(tiny) && world.is_throttled(tiny));
    assert!(!world.core.wants_input(blocked));
    assert!(world.core.wants_input(honest));
    world.pass(1000, &[0, 1, 2]);
    assert!(world.core.wants_input(tiny), "who stays goes on");
}

#[test]
fn the_records_of_a_long_value_are_free() {
    let mut world = World::new(1);
    let (others, client) = (world.client(), world.client());
    world.core.base.allowance.book_local_work(
        &mut world.core.base.clients,
        others.index,
        usize::MAX / 2,
    );
    world.core.client_data(
        client,
        "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$9000000\r\n".into(),
        world.now(),
    );
    for _ in 0..20 {
        world.core.client_data(client, BytesMut::zeroed(256 * 1200), world.now());
        world.core.client_records(client, 256);
        assert!(world.core.wants_input(client));
    }
}

#[test]
fn strangers_do_not_take_turns_for_longer_than_they_may_be_silent() {
    let mut world = World::with(topology(1, "secret"));
    let strangers = [(); 10].map(|()| world.client());
    for _ in 0..330 {
        for stranger in strangers {
            while world.core.wants_input(stranger) {
                world.core.client_data(stranger, "\n".into(), world.now());
                world.core.client_records(stranger, 256);
            }
        }
        world.pass(100, &[0, 1, 2]);
    }
    let stays = |it: &ClientKey| world.core.client_output(*it).is_some_and(|(_, closes)| !closes);
    assert_eq!(strangers.iter().copied().filter(stays).count(), 0);
}

#[test]
fn a_worker_may_use_what_the_others_do_not() {
    let shared = crate::core::Excess::default();
    let mut worlds = [(); 4].map(|()| {
        let mut world = World::new(1);
        world.core.base.clients.budget.limit(1 << 20, 4, shared.clone());
        world
    });
    let stays = worlds.each_mut().map(|world| {
        let client = world.client();
        world.core.client_data(
            client,
            "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$9000000\r\n".into(),
            world.now(),
        );
        world.core.client_data(client, BytesMut::zeroed(5 << 19), world.now());
        world.pass(10, &[0, 1, 2]);
        world.core.client_output(client).is_some()
    });
    assert_eq!(stays, [true, true, false, false]);
}

#[test]
fn who_never_waits_for_the_allowance_does_not_keep_the_queue_from_it() {
    let mut world = World::new(1);
    let (others, client) = (world.client(), world.client());
    world.core.base.allowance.book_local_work(
        &mut world.core.base.clients,
        others.index,
        usize::MAX / 2,
    );
    world.send(client, "CONFIG GET timeout");
    assert_eq!(world.told(client), "");
    world.pass(20, &[0, 1, 2]);
    assert!(world.told(client).contains("timeout"));
}

#[test]
fn the_local_commands_of_a_transaction_share_one_allowance() {
    for (slow, times) in [
        (format!("COMMAND LIST FILTERBY PATTERN *[{}]x\n", "b".repeat(2000)), 20),
        (format!("ACL SETUSER u{} wrong\n", " +@read".repeat(900)), 20),
        ("CLIENT LIST ID 0\n".to_owned(), 100_000),
        ("LATENCY HISTOGRAM x\n".to_owned(), 4000),
    ] {
        let mut world = World::new(1);
        let [client, ..] = [(); 90].map(|()| world.client());
        world.send(client, &format!("MULTI\n{}EXEC", slow.repeat(times)));
        assert!(world.told(client).ends_with("the transaction takes too long\r\n"), "{slow}");
    }
}

#[test]
fn a_client_asks_the_other_workers_one_thing_at_a_time() {
    let mut world = World::of_worker(topology(1, ""), 0, 2);
    let client = world.client();
    world.send(client, &"CLIENT LIST\n".repeat(10));
    assert_eq!(world.core.workers_asks.len(), 1);
}

#[test]
fn changes_of_clients_that_have_left_do_not_pile_up() {
    let mut world = World::new(1);
    for number in 0..300 {
        let client = world.client();
        world.send(client, &format!("ACL SETUSER u{number} on"));
        assert_eq!(world.told(client).contains("too many changes"), number >= 256);
        world.core.client_gone(client, world.now());
    }
}

#[test]
fn what_a_killed_client_had_waiting_is_not_executed() {
    let mut world = World::new(1);
    let (admin, client) = (world.client(), world.client());
    world.send(admin, "CLIENT PAUSE 100 WRITE");
    world.send(client, "INCR a");
    world.send(admin, "CLIENT KILL SKIPME yes");
    world.pass(200, &[0, 1, 2]);
    assert!(world.received(0).is_empty());
}

#[test]
fn a_long_reply_that_was_read_leaves_no_buffer() {
    for unread in [0, 100] {
        let mut world = World::new(1);
        let client = world.client();
        world.send(client, &format!("ECHO {}", "x".repeat(1 << 20)));
        let (output, _) = world.core.client_output(client).unwrap();
        let written = output.len() - unread;
        bytes::Buf::advance(output, written);
        world.core.client_written(client, written);
        let (output, _) = world.core.client_output(client).unwrap();
        assert!(output.len() == unread && !output.try_reclaim(100_000), "{unread}");
    }
}

#[test]
fn a_long_request_that_is_processed_leaves_no_buffer() {
    for (len, rest) in [(MIB, ""), (MIB, "*"), (60 * KIB, "*")] {
        let mut world = World::new(1);
        let client = world.client();
        let echo = format!("*2\r\n$4\r\nECHO\r\n${len}\r\n{}\r\n{rest}", "x".repeat(len));
        assert_eq!(pour(&mut world, client, echo.as_bytes()), echo.len());
        let input = &mut world.core.base.clients.get_mut(client.index).unwrap().input;
        assert!(*input == rest && !input.try_reclaim(20_000), "{len} {rest}");
    }
}

#[test]
fn a_transaction_of_short_commands_counts_with_what_it_takes() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, &format!("MULTI{}", "\nGET a".repeat(1000)));
    read_all(&mut world, client);
    assert!(world.core.base.clients.get(client.index).unwrap().held_bytes() > 150_000);
}

#[test]
fn so_do_watched_keys() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, &format!("WATCH{}", " a".repeat(10_000)));
    let tag = world.received_one(0).tag();
    let watches = (0..10_000u32).flat_map(|index| [index, 0, 0]).flat_map(u32::to_le_bytes);
    world.answer(0, tag, AnswerStatus::WatchVersions, &watches.collect::<Vec<_>>());
    read_all(&mut world, client);
    assert!(world.core.base.clients.get(client.index).unwrap().held_bytes() > 150_000);
}

#[test]
fn and_prefixes_that_others_track_too() {
    let mut world = World::new(1);
    let prefixes: String = (1000..2000).map(|number| format!(" PREFIX {number}")).collect();
    for client in [world.client(), world.client()] {
        world.send(client, &format!("CLIENT TRACKING ON BCAST{prefixes}"));
        assert!(world.core.base.clients.get(client.index).unwrap().held_bytes() > 150_000);
    }
}

#[test]
fn a_request_behind_a_long_one_does_not_hold_its_buffer() {
    let mut world = World::new(1);
    let client = world.client();
    let mut input = BytesMut::from(&*format!("*1\r\n${MIB}\r\n{}\r\n", "x".repeat(MIB)));
    input.extend_from_slice(b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n");
    input.extend_from_slice(b"?");
    let mut beside = input.split_off(input.len() - 1);
    beside.clear();
    world.core.process_requests(client.index, &mut input);
    drop(input);
    assert!(beside.try_reclaim(MIB), "nobody else has it");
    assert_eq!(world.received_one(0).text(), "GET a");
}

#[test]
fn inline_commands_of_many_words_take_turns_or_end_a_stranger() {
    let line = format!("{}\n", "a ".repeat(32_000));
    let mut world = World::with(topology(1, "secret"));
    let [stranger, user] = [world.client(), world.client()];
    pour(&mut world, stranger, line.as_bytes());
    assert!(world.is_closing(stranger));
    world.send(user, "AUTH secret");
    assert!(pour(&mut world, user, line.repeat(100).as_bytes()) < 50 * line.len());
}

#[test]
fn transactions_that_come_to_nothing_take_turns() {
    let script = format!("--{}", "x".repeat(MIB));
    let sha = holdfast_proto::sha1::digest(script.as_bytes());
    let sha: String = sha.iter().map(|byte| format!("{byte:02x}")).collect();
    let copies = format!("MULTI\nEVALSHA {sha} 1 k\nDISCARD\n").repeat(500);
    let unheard = format!("CLIENT REPLY OFF\n{}", "MULTI\nDISCARD\n".repeat(60_000));
    for input in [copies, unheard] {
        let mut world = World::new(1);
        let client = world.client();
        world.send(client, &format!("MULTI\nEVAL {script} 1 k\nDISCARD"));
        pour(&mut world, client, input.as_bytes());
        assert!(world.is_throttled(client), "it waits for its turn");
    }
}

#[test]
fn what_stays_in_many_lanes_is_confirmed_in_all_at_once() {
    for (len, replies) in [(1000, 3), (100, 10)] {
        let mut world = World::new(1);
        let reply = format!("+{}\r\n", "x".repeat(len));
        let client = world.client();
        for key in 0..600 {
            world.send(client, &format!("GETEX {key} PERSIST\n").repeat(replies));
            for request in world.received(0) {
                world.reply(0, &request, &reply);
            }
            read_all(&mut world, client);
        }
        world.pass(150, &[0, 1, 2]);
        assert!(world.received(0).len() > 550, "replies of {len} bytes");
    }
}

#[test]
fn a_command_has_no_more_arguments_than_the_proxy_has_memory_for() {
    let mut world = World::new(1);
    let most =
        world.core.base.config.client_bytes_max * world.core.base.config.worker_count as usize / 64;
    let replies = [most, most + 1].map(|count| {
        let client = world.client();
        world.core.client_data(client, format!("*{count}\r\n").as_bytes().into(), world.now());
        world.told(client)
    });
    assert!(replies[0].is_empty() && replies[1].contains("more arguments"), "{replies:?}");
}

#[test]
fn what_a_transaction_leaves_to_the_worker_counts_until_it_is_answered() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, &format!("MULTI\nSET k v\nECHO {}\nEXEC", "x".repeat(100_000)));
    world.told(client);
    assert!(world.core.base.clients.get(client.index).unwrap().held_bytes() > 100_000);
}
