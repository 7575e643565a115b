use crate::testing::*;

#[test]
fn the_first_to_wait_is_served_first() {
    let mut client = Client::new();
    assert_eq!(client.all("BLPOP a b 0"), blocked(1));
    assert_eq!(client.all("BLPOP b 0"), blocked(2));
    client.restart();
    assert_eq!(
        client.all("RPUSH b 1 2 3"),
        [
            reply(3, ":3\r\n"),
            reply(1, "*2\r\n$1\r\nb\r\n$1\r\n1\r\n"),
            reply(2, "*2\r\n$1\r\nb\r\n$1\r\n2\r\n"),
        ]
    );
    assert_eq!(client.run("LRANGE b 0 -1"), "*1\r\n$1\r\n3\r\n");
    assert_eq!(client.shard.engine.stats().blocked_commands, 0);
}

#[test]
fn a_push_serves_as_many_as_it_has_elements_for() {
    let mut client = Client::new();
    (1..=40).for_each(|tag| assert_eq!(client.all("BLPOP k 0"), blocked(tag)));
    for (count, tags) in [(1, 1..=1), (17, 2..=18), (30, 19..=40)] {
        let answers = client.all(&format!("RPUSH k{}", " x".repeat(count)));
        assert!(answers[1..].iter().map(|(tag, ..)| *tag).eq(tags), "{answers:?}");
    }
    assert_eq!(client.run("LLEN k"), ":8\r\n");
}

#[test]
fn a_served_move_serves_the_next() {
    let mut client = Client::new();
    assert_eq!(client.all("BLMOVE a b LEFT RIGHT 0"), blocked(1));
    assert_eq!(client.all("BRPOP b 0"), blocked(2));
    assert_eq!(
        client.all("LPUSH a x"),
        [reply(3, ":1\r\n"), reply(1, "$1\r\nx\r\n"), reply(2, "*2\r\n$1\r\nb\r\n$1\r\nx\r\n"),]
    );
    assert_eq!(client.run("DBSIZE"), ":0\r\n");
}

#[test]
fn a_transaction_wakes_after_its_end() {
    let mut client = Client::new();
    assert_eq!(client.all("BLPOP k 0"), blocked(1));
    // What was pushed is gone again when the transaction ends.
    let answers = client.exec(&[], &["LPUSH k x", "DEL k"]);
    assert_eq!(answers, [reply(2, "*2\r\n:1\r\n:1\r\n")]);
    let answers = client.exec(&[], &["LPUSH k x", "LPUSH k y"]);
    assert_eq!(answers[1], reply(1, "*2\r\n$1\r\nk\r\n$1\r\ny\r\n"));
    assert_eq!(client.exec(&[], &["BLPOP none 0"])[0].2, "*1\r\n*-1\r\n");
}

#[test]
fn a_key_of_another_type_wakes_nobody() {
    let mut client = Client::new();
    assert_eq!(client.all("BZPOPMIN k 0"), blocked(1));
    assert_eq!(client.run("RPUSH k x"), ":1\r\n");
    assert_eq!(client.run("DEL k"), ":1\r\n");
    assert_eq!(client.all("ZADD k 1 m")[1].0, 1);
}

#[test]
fn a_resent_wait_goes_on_under_its_new_tag() {
    let mut client = Client::new();
    assert_eq!(client.all("BLPOP k 0"), blocked(1));
    let header = RecordHeader { tag: 77, ..client.header(RecordOp::Command, 1) };
    assert_eq!(client.send(header, &encode("BLPOP k 0")), blocked(77));
    assert_eq!(client.all("LPUSH k x")[1].0, 77);
    // The final answer is kept until the worker says that it has it, whatever it confirmed.
    let resent = RecordHeader { first_unacked: 2, ..header };
    let text = "*2\r\n$1\r\nk\r\n$1\r\nx\r\n";
    assert_eq!(client.send(resent, &encode("BLPOP k 0")), [reply(77, text)]);
    client.unblock(1, UnblockReason::Gone);
    assert!(client.send(resent, &encode("BLPOP k 0"))[0].2.starts_with("-ERR"));
}

#[test]
fn waits_end_by_time_out() {
    let mut client = Client::new();
    assert_eq!(client.all("BLPOP k 0.5"), blocked(1));
    let deadline = client.shard.engine.next_unblock_at().unwrap();
    assert_eq!(deadline, client.shard.time_ms + 500);
    assert_eq!(client.shard.engine.due_unblocks(deadline - 1, |_| true).count(), 0);
    assert_eq!(client.unblock(1, UnblockReason::Timeout), [], "too early");
    let due: Vec<_> = client.shard.engine.due_unblocks(deadline, |_| false).collect();
    assert_eq!(due, [(WorkerId(1), Slot::default(), 1)]);
    client.shard.time_ms = deadline;
    assert_eq!(client.unblock(1, UnblockReason::Timeout), [reply(1, "*-1\r\n")]);
    assert_eq!(client.run("LPUSH k x"), ":1\r\n");
    assert_eq!(client.shard.engine.next_unblock_at(), None);
}

#[test]
fn few_waiters_run_their_commands_again_in_one_entry() {
    let mut client = Client::new();
    for key in 0..20 {
        client.run(&format!("XADD {key} * f v"));
        client.run(&format!("XGROUP CREATE {key} g 0"));
        client.run(&format!("XREADGROUP GROUP g c STREAMS {key} >"));
        client.all(&format!("XREADGROUP GROUP g d BLOCK 9000 CLAIM 5000 STREAMS {key} >"));
    }
    let due_after =
        |ms| client.shard.engine.due_unblocks(client.shard.time_ms + ms, |_| true).count();
    assert_eq!([0, 6000, 10_000].map(due_after), [0, 4, 20]);
}

#[test]
fn nor_do_all_of_one_key() {
    let mut client = Client::new();
    for _ in 0..200 {
        client.run("XADD s * f v");
    }
    client.run("XGROUP CREATE s g 0");
    client.run("XREADGROUP GROUP g c STREAMS s >");
    let first = client.next;
    for _ in 0..150 {
        client.all("XREADGROUP GROUP g d BLOCK 0 MAXSIZE 1 CLAIM 5000 STREAMS s >");
    }
    client.shard.time_ms += 6000;
    let served = [0, 64, 128].map(|nth| client.unblock(first + nth, UnblockReason::Timeout));
    assert_eq!(served.each_ref().map(Vec::len), [64, 64, 22]);
    assert!(served.concat().iter().map(|answer| answer.0).eq(first..first + 150));
}

#[test]
fn and_only_one_if_its_stream_has_a_long_node() {
    let mut client = Client::new();
    client.run(&format!("XADD s * f {}", "x".repeat(3 << 20)));
    for command in ["XGROUP CREATE s g $", "XADD s * f v", "XADD s * f v"] {
        client.run(command);
    }
    client.run("XREADGROUP GROUP g c STREAMS s >");
    let first = client.next;
    for _ in 0..2 {
        client.all("XREADGROUP GROUP g d BLOCK 0 COUNT 1 CLAIM 5000 STREAMS s >");
    }
    client.shard.time_ms += 6000;
    assert_eq!([0, 1].map(|nth| client.unblock(first + nth, UnblockReason::Timeout).len()), [1, 1]);
}

#[test]
fn nor_do_many_run_together_that_have_much_pending() {
    let mut client = Client::new();
    for _ in 0..1000 {
        client.run("XADD s * f v");
    }
    client.run("XGROUP CREATE s g 0");
    client.run("XREADGROUP GROUP g c STREAMS s >");
    let first = client.next;
    for _ in 0..64 {
        client.all("XREADGROUP GROUP g d BLOCK 0 COUNT 1 CLAIM 5000 STREAMS s >");
    }
    client.shard.time_ms += 6000;
    assert!((2..64).contains(&client.unblock(first, UnblockReason::Timeout).len()));
}

#[test]
fn long_waiters_share_half_of_the_room() {
    let mut client = Client::new();
    let mut waits = |name: String| {
        // As a primary allows it.
        let left = (32usize << 20).saturating_sub(client.shard.engine.memory_used());
        client.room = Some(left as u64 + 2);
        client.all(&format!("BLPOP {name} 0"))[0].1 == AnswerStatus::Blocked
    };
    assert_eq!((0..20).filter(|it| waits(format!("{it}{}", "k".repeat(1 << 20)))).count(), 5);
    assert!(waits("short".to_owned()));
}

#[test]
fn waits_end_for_clients_that_left() {
    let mut client = Client::new();
    assert_eq!(client.all("BLPOP k 0"), blocked(1));
    assert_eq!(client.all("BLPOP k 0"), blocked(2));
    assert_eq!(client.unblock(1, UnblockReason::Gone), []);
    let error = "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";
    assert_eq!(client.unblock(2, UnblockReason::Error), [reply(2, error)]);
    assert_eq!(client.shard.engine.stats().blocked_commands, 0);
}

#[test]
fn a_wait_that_is_ended_by_order_ends_before_its_time() {
    let mut client = Client::new();
    assert_eq!(client.all("BLPOP k 0"), blocked(1));
    assert_eq!(client.all("BLPOP k 100"), blocked(2));
    assert_eq!(client.unblock(1, UnblockReason::Released), [reply(1, "*-1\r\n")]);
    assert_eq!(client.unblock(2, UnblockReason::Released), [reply(2, "*-1\r\n")]);
    assert_eq!(client.run("LPUSH k x"), ":1\r\n");
}

/// Whether a string is changed in place depends on how it is stored, which a checkpoint changes.
#[test]
fn how_a_string_is_stored_does_not_decide_who_is_served_first() {
    for (make, change) in [("APPEND k x", "SET k world1"), ("INCRBYFLOAT k 10", "INCR k")] {
        let outcome = |restart: bool| {
            let mut client = Client::new();
            client.all("BLMOVE k j LEFT LEFT 0");
            client.all("BLPOP j 0");
            let start = if make.starts_with("APPEND") { "SET k hello" } else { "SET k 1" };
            client.run(start);
            client.run(make);
            if restart {
                client.restart();
            }
            let answers = client.exec(&[], &[change, "RPUSH j a", "DEL k", "RPUSH k b"]);
            (answers, client.shard.engine.digest())
        };
        assert_eq!(outcome(false), outcome(true), "{make}, {change}");
    }
}

fn suspend(client: &mut Client, seq: u64, tag: u64) {
    let body = [&seq.to_le_bytes()[..], &[UnblockReason::Suspended as u8], &tag.to_le_bytes()];
    assert_eq!(client.own(RecordOp::Unblock, client.worker, &body.concat()), []);
}

#[test]
fn a_suspended_wait_takes_nothing_until_it_is_sent_again() {
    let mut client = Client::new();
    assert_eq!(client.all("BLPOP other k 0"), blocked(1));
    let absent =
        |client: &Client, one| client.shard.engine.waiters_of_absent(&[WorkerId(one)]).count();
    assert_eq!((absent(&client, 1), absent(&client, 2)), (0, 1));
    suspend(&mut client, 1, 1);
    assert_eq!(absent(&client, 2), 0);
    client.restart();
    assert_eq!(client.run("RPUSH k x"), ":1\r\n");
    let header = RecordHeader { tag: 77, ..client.header(RecordOp::Command, 1) };
    let answers = client.send(header, &encode("BLPOP other k 0"));
    assert_eq!(answers[1], reply(77, "*2\r\n$1\r\nk\r\n$1\r\nx\r\n"));
}

#[test]
fn a_suspension_that_was_overtaken_by_the_workers_return_is_void() {
    let mut client = Client::new();
    assert_eq!(client.all("BLPOP k 0"), blocked(1));
    let header = RecordHeader { tag: 77, ..client.header(RecordOp::Command, 1) };
    assert_eq!(client.send(header, &encode("BLPOP k 0")), blocked(77));
    suspend(&mut client, 1, 1);
    assert_eq!(client.all("LPUSH k x")[1].0, 77);
}

#[test]
fn a_wait_for_many_streams_is_run_once_when_all_change() {
    let mut client = Client::new();
    let keys: Vec<_> = (0..100).map(|number| format!("s{number}")).collect();
    let wait = format!("XREAD BLOCK 0 STREAMS {}{}", keys.join(" "), " 99-0".repeat(100));
    assert_eq!(client.all(&wait), blocked(1));
    let adds: Vec<_> = keys.iter().map(|key| format!("XADD {key} 1-1 f v")).collect();
    let before = client.shard.engine.stats().commands;
    client.exec(&[], &adds.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(client.shard.engine.stats().commands - before, 101);
    assert_eq!(client.all("XADD s50 100-0 f v")[1].0, 1);
}

#[test]
fn an_element_that_moves_to_and_fro_has_few_waiters_run_in_vain() {
    let mut client = Client::new();
    let waits = [
        "BLMOVEM a z LEFT LEFT 0 EXACTLY 2 BULK",
        "BLMOVE a b LEFT LEFT 0",
        "BLMOVE b a LEFT LEFT 0",
    ];
    for wait in waits {
        (0..600).for_each(|_| drop(client.all(wait)));
    }
    let before = client.shard.engine.stats().commands;
    let served = client.all("RPUSH a x").len() - 1;
    assert!(client.shard.engine.stats().commands - before < 120_000);
    assert!((100..1200).contains(&served), "{served}");
    for _ in 0..1000 {
        let Some((.., seq)) =
            client.shard.engine.due_unblocks(client.shard.time_ms, |_| true).next()
        else {
            break;
        };
        client.unblock(seq, UnblockReason::Timeout);
    }
    assert_eq!(client.shard.engine.stats().blocked_commands, 600, "the others are served later");
}

/// With the name copied for each call this is 3 TB of work, and does not end.
#[test]
fn a_flush_does_not_copy_the_keys_that_are_waited_for() {
    let mut client = Client::new();
    assert_eq!(client.all(&format!("BLPOP {} 0", "k".repeat(32 << 20))), blocked(1));
    let calls = "redis.call('flushdb')redis.call('swapdb',0,1)redis.call('swapdb',0,1)";
    for _ in 0..3 {
        client.run(&format!("EVAL for\ti=1,1e4\tdo\t{calls}end 0"));
    }
}

#[test]
fn names_that_are_waited_for_weigh_in_a_move_and_are_not_copied_when_their_keys_change() {
    let (mut client, long) = (Client::new(), "n".repeat(3_000));
    for number in 0..1_000 {
        client.all(&format!("BLPOP {{a}}{number}{long} 0"));
    }
    let step = holdfast_proto::v1::MoveStep { last: 16_383, ..Default::default() };
    assert!(client.shard.engine.weigh(&step).unwrap().iter().any(|slot| slot.bytes > 6_000_000));
    let waiters = &mut client.shard.engine.space.waiters;
    let peak = heap::peak_of(|| {
        (0..1_000).for_each(|it| waiters.key_changed(0, format!("{{a}}{it}{long}").as_bytes()));
    });
    assert!(waiters.ready_count() == 1_000 && peak < 200_000, "{peak}");
}

#[test]
fn a_swap_or_flush_does_not_gather_the_names_that_are_waited_for() {
    let (mut client, long) = (Client::new(), "n".repeat(3_000));
    client.exec(&[], &["SELECT 1", "SET text x", "ZADD sorted 1 x"]);
    assert_eq!(client.all("BLPOP list sorted text 0"), blocked(2));
    for key in (0..1_000).map(|number| format!("{number}{long}")) {
        client.exec(&[], &["SELECT 1", &format!("XADD {key} 1 f v")]);
        client.all(&format!("XREAD BLOCK 0 STREAMS {key} 9"));
    }
    let peak = heap::peak_of(|| assert_eq!(client.all("SWAPDB 0 1").len(), 1));
    assert!(peak < 2 << 20, "{peak}");
    client.exec(&[], &["SELECT 1", "RPUSH list x"]);
    assert_eq!(client.all("SWAPDB 0 1")[1], reply(2, "*2\r\n$4\r\nlist\r\n$1\r\nx\r\n"));
    client.run("XGROUP CREATE s g $ MKSTREAM");
    client.all("XREADGROUP GROUP g c BLOCK 0 STREAMS s >");
    assert_eq!(client.all("FLUSHDB").len(), 2);
}

#[test]
fn a_key_that_goes_ends_the_readers_of_groups_that_are_still_there() {
    let mut client = Client::new();
    client.run("XGROUP CREATE s g $ MKSTREAM");
    client.all("XREAD BLOCK 0 STREAMS s 9-9");
    for _ in 0..2 {
        client.all("XREADGROUP GROUP g c BLOCK 0 STREAMS s s > >");
    }
    assert_eq!(client.all("XADD s 1 f v").len(), 2);
    assert_eq!(client.all("DEL s").len(), 2);
    assert_eq!(client.shard.engine.stats().blocked_commands, 1);
}

#[test]
fn a_wait_that_is_resumed_has_no_others_run_again() {
    let (mut client, wait) = (Client::new(), "XREADGROUP GROUP g c BLOCK 0 STREAMS s >");
    client.run("XGROUP CREATE s g $ MKSTREAM");
    for seq in 2..52 {
        assert_eq!(client.all(wait), blocked(seq));
        suspend(&mut client, seq, seq);
    }
    let before = client.shard.engine.stats().commands;
    for seq in 2..52 {
        assert_eq!(client.send(client.header(RecordOp::Command, seq), &encode(wait)), blocked(seq));
    }
    assert_eq!(client.shard.engine.stats().commands - before, 50);
}

/// Does what a primary does for waiters whose time has come, until none is left; the answers of each entry.
fn look_again(client: &mut Client) -> Vec<Vec<Answer>> {
    std::iter::from_fn(|| {
        client.shard.time_ms += 1;
        let (.., seq) = client.shard.engine.due_unblocks(client.shard.time_ms, |_| true).next()?;
        Some(client.unblock(seq, UnblockReason::Timeout))
    })
    .collect()
}

#[test]
fn waiters_beyond_what_an_entry_serves_keep_their_order_and_lose_nothing() {
    let mut client = Client::new();
    for _ in 0..200 {
        client.all("BLPOP none k 0");
    }
    for number in 1..=50 {
        client.run(&format!("RPUSH from {}:{number}", "x".repeat(2 << 20)));
    }
    let smallest = crate::ReplyBounds::within(0, 1, true);
    client.shard.engine.bound_replies(smallest);
    let mut entries = vec![client.all("RENAME from k").split_off(1)];
    client.restart();
    client.shard.engine.bound_replies(smallest);
    entries.extend(look_again(&mut client));
    for (number, (tag, _, text)) in (1..).zip(entries.concat()) {
        assert!(tag == number && text.ends_with(&format!("x:{number}\r\n")), "{number}");
    }
    assert_eq!(entries.iter().map(Vec::len).collect::<Vec<_>>()[..4], [16, 16, 16, 2]);
    assert_eq!(client.shard.engine.stats().blocked_commands, 150);
}

#[test]
fn nor_do_readers_of_one_long_entry_whose_time_is_over_meanwhile() {
    let mut client = Client::new();
    for group in 0..35 {
        client.run(&format!("XGROUP CREATE s {group} $ MKSTREAM"));
        client.all(&format!("XREADGROUP GROUP {group} c BLOCK 900 NOACK STREAMS s >"));
        client.all("XREAD BLOCK 900 STREAMS s $");
    }
    client.shard.engine.bound_replies(crate::ReplyBounds::within(0, 1, true));
    let mut answers = client.all(&format!("XADD s * f {}", "x".repeat(1 << 20))).split_off(1);
    client.shard.time_ms += 1000;
    assert_eq!(client.shard.engine.due_unblocks(client.shard.time_ms, |_| false).count(), 0);
    answers.extend(look_again(&mut client).concat());
    assert_eq!(answers.iter().filter(|(.., text)| text.len() > 1 << 20).count(), 70);
}

#[test]
fn a_waiter_that_was_left_to_a_later_entry_waits_on_if_its_key_has_changed() {
    let mut client = Client::new();
    client.all("BLPOP k 0");
    client.all("BLPOP k 0");
    assert_eq!(client.all(&format!("RPUSH k {} y", "x".repeat(32 << 20))).len(), 2);
    client.run("SET k text");
    assert_eq!(look_again(&mut client), [[]]);
    client.run("DEL k");
    assert_eq!(client.all("RPUSH k z")[1], reply(2, "*2\r\n$1\r\nk\r\n$1\r\nz\r\n"));
}

/// Thirty waiters for fifty elements of 2 MiB, of which an entry has served the first, on the smallest node.
fn with_waiters_left_over() -> Client {
    let mut client = Client::new();
    for _ in 0..30 {
        client.all("BLPOP k 0");
    }
    for _ in 0..50 {
        client.run(&format!("RPUSH from {}", "x".repeat(2 << 20)));
    }
    client.shard.engine.bound_replies(crate::ReplyBounds::within(0, 1, true));
    assert_eq!(client.all("RENAME from k").len(), 1 + 16);
    client
}

#[test]
fn replies_with_what_was_taken_out_are_kept_beyond_others() {
    let mut client = with_waiters_left_over();
    (17..=30).for_each(|seq| suspend(&mut client, seq, seq));
    let kept_mib = |client: &Client| client.shard.engine.clients_memory() >> 20;
    assert_eq!(kept_mib(&client), 32);
    client.all("LMOVE k k LEFT RIGHT");
    assert_eq!(kept_mib(&client), 32, "its element is still there");
    client.all("LPOP k");
    assert_eq!(kept_mib(&client), 34);
}

#[test]
fn waiters_of_an_absent_worker_do_not_stay_left_over() {
    let mut client = with_waiters_left_over();
    (17..=30).for_each(|seq| suspend(&mut client, seq, seq));
    let first = client.shard.engine.due_unblocks(client.shard.time_ms, |_| false).next();
    assert_eq!(client.unblock(first.expect("it is due").2, UnblockReason::Timeout), []);
    assert_eq!(client.shard.engine.next_unblock_at(), None);
    assert_eq!(client.run("LLEN k"), ":34\r\n");
}

#[test]
fn a_time_out_does_not_wait_behind_any_number_that_are_left_over() {
    let mut client = Client::new();
    client.all("BLPOP other 1");
    for _ in 0..17_000 {
        client.all("BLPOP k 0");
    }
    client.all(&format!("RPUSH k {} y", "x".repeat(32 << 20)));
    for has_room in [false, true] {
        let mut due = client.shard.engine.due_unblocks(client.shard.time_ms + 2000, |_| has_room);
        assert!(due.any(|(.., seq)| seq == 1));
    }
}

#[test]
fn but_not_all_in_a_checkpoint_nor_when_their_node_has_filled_up() {
    let mut client = with_waiters_left_over();
    (17..=30).for_each(|seq| suspend(&mut client, seq, seq));
    client.shard.engine.bound_replies(crate::ReplyBounds::within(300 << 20, 1, true));
    client.all("LPOP k 34");
    let kept_mib = [300, 120, 80].map(|left_mib| {
        client.shard.engine.bound_replies(crate::ReplyBounds::within(left_mib << 20, 1, true));
        client.shard.engine.shed_replies();
        client.shard.engine.clients_memory() >> 20
    });
    assert_eq!(kept_mib, [100, 100, 30]);
    client.restart();
    assert_eq!(client.shard.engine.clients_memory() >> 20, 14);
}

#[test]
fn short_replies_are_kept_further_than_long_ones_but_not_without_end() {
    let mut client = Client::new();
    client.shard.engine.bound_replies(crate::ReplyBounds::within(0, 8, true));
    client.run(&format!("RPUSH k {}", "x".repeat(1000)));
    for seq in 2..16_000 {
        let header = RecordHeader { first_unacked: 1, ..client.header(RecordOp::Command, seq) };
        client.send(header, &encode("LMOVE k k LEFT RIGHT"));
    }
    assert_eq!(client.shard.engine.clients_memory() >> 20, 12);
}
