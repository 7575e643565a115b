//! Holding, sending again, giving up.

use super::*;
use crate::core::respond::{ENDS_PRIMARIES, OUTCOME_UNKNOWN, SHARD_DOWN};
use holdfast_proto::frame::Predecessor;

/// Error words after which some client library sends the command again by itself.
const RENEW: Action = Action::RenewSession { expired: WorkerId(9) };

const RETRIED: &[&str] =
    &["LOADING", "READONLY", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN", "NOREPLICAS", "UNBLOCKED"];

#[test]
fn only_what_surely_did_not_run_is_retried_by_clients() {
    let word = |text: &'static str| text.split(' ').next().unwrap();
    assert!(RETRIED.contains(&word(SHARD_DOWN)));
    assert!(!RETRIED.contains(&word(OUTCOME_UNKNOWN)));
}

#[test]
fn a_pipeline_keeps_its_order_and_its_lane_across_a_failover() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "SET a 1\nINCR a\nGET b\nINCR a");
    let sent = world.received(0);
    assert_eq!(texts(&sent), ["SET a 1", "INCR a", "GET b", "INCR a"]);
    assert_eq!(sent.iter().map(Received::seq).collect::<Vec<_>>(), [1, 2, 0, 3]);
    world.reply(0, &sent[0], "+OK\r\n");
    world.disconnect(0);
    assert_eq!(world.told(client), "+OK\r\n");
    // A command that comes while there is no primary waits behind the others.
    world.send(client, "INCR a");
    assert!(world.received(1).is_empty());
    world.primary_is(1, 1, 2);
    let again = world.received(1);
    assert_eq!(texts(&again), ["INCR a", "GET b", "INCR a", "INCR a"]);
    assert_eq!(again.iter().map(Received::seq).collect::<Vec<_>>(), [2, 0, 3, 4]);
    assert_eq!(again[0].header().first_unacked, 2);
    // Answers out of order reach the client in order.
    world.reply(1, &again[3], ":4\r\n");
    world.reply(1, &again[2], ":3\r\n");
    assert_eq!(world.told(client), "");
    world.reply(1, &again[0], ":2\r\n");
    assert_eq!(world.told(client), ":2\r\n");
    world.reply(1, &again[1], "$1\r\n2\r\n");
    assert_eq!(world.told(client), "$1\r\n2\r\n:3\r\n:4\r\n");
    let over = world.take_actions().into_iter().find_map(|action| match action {
        Action::OutageOver { shard, term, outage } => Some((shard, term, outage)),
        _ => None,
    });
    let (shard, term, outage) = over.expect("the outage is reported");
    assert_eq!((shard, term), (ShardId(1), Term(2)));
    assert_eq!((outage.held, outage.retried, outage.failed), (4, 3, 0));
}

#[test]
fn a_write_does_not_overtake_an_earlier_read_of_its_slot() {
    let mut world = World::new(1);
    let (client, other) = (world.client(), world.client());
    world.send(client, "GET a\nINCR b\nINCR a\nGET a");
    world.send(other, "INCR a");
    let sent = world.received(0);
    assert_eq!(texts(&sent), ["GET a", "INCR b", "INCR a"], "the second is the other client's");
    assert_eq!(sent[2].header().slot, Slot::of_key(b"a"));
    world.reply(0, &sent[1], ":1\r\n");
    assert!(world.received(0).is_empty());
    // Through a failover too: only the answer to the read lets the write go.
    world.disconnect(0);
    world.primary_is(1, 1, 2);
    let again = world.received(1);
    assert_eq!(texts(&again), ["GET a", "INCR a"]);
    world.reply(1, &again[0], "$1\r\n7\r\n");
    let rest = world.received(1);
    assert_eq!(texts(&rest), ["INCR a", "GET a"]);
    world.reply(1, &rest[0], ":9\r\n");
    world.reply(1, &rest[1], "$1\r\n9\r\n");
    assert_eq!(world.told(client), "$1\r\n7\r\n:1\r\n:9\r\n$1\r\n9\r\n");
}

#[test]
fn a_newer_primary_takes_over_while_the_old_link_still_stands() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "INCR a");
    let old = world.received_one(0);
    world.primary_is(2, 1, 5);
    let new = world.received_one(2);
    assert_eq!(new.seq(), 1);
    // The old primary's late answer is not taken: the new one will answer.
    world.reply(0, &old, ":1\r\n");
    assert_eq!(world.told(client), "");
    world.reply(2, &new, ":1\r\n");
    assert_eq!(world.told(client), ":1\r\n");
    // Older knowledge changes nothing.
    world.primary_is(0, 1, 4);
    world.send(client, "INCR a");
    assert_eq!(world.received_one(2).seq(), 2);
}

#[test]
fn refused_requests_follow_the_hint() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "INCR a\nINCR a\nGET b");
    let sent = world.received(0);
    world.refuse(0, &sent[0], 7, 3);
    assert_eq!(texts(&world.received(2)), ["INCR a", "INCR a", "GET b"]);
    // The other refusals are about an earlier sending.
    world.refuse(0, &sent[1], 7, 3);
    world.refuse(0, &sent[2], 7, 3);
    assert!(world.received(2).is_empty());
}

#[test]
fn without_a_hint_requests_wait_for_the_announcement() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "INCR a");
    let sent = world.received_one(0);
    world.refuse(0, &sent, 2, 0);
    world.pass(100, &[0, 1, 2]);
    assert!(world.received(1).is_empty());
    world.primary_is(1, 1, 3);
    let again = world.received_one(1);
    world.reply(1, &again, ":1\r\n");
    assert_eq!(world.told(client), ":1\r\n");
}

#[test]
fn a_gap_is_closed_in_order() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "INCR a\nINCR a\nINCR a");
    let sent = world.received(0);
    world.answer(0, sent[0].tag(), AnswerStatus::Busy, b"");
    world.gap(0, &sent[1], 1);
    world.gap(0, &sent[2], 1);
    // New ones do not overtake.
    world.send(client, "INCR a");
    assert!(world.received(0).is_empty());
    world.pass(20, &[0]);
    let again = world.received(0);
    assert_eq!(again.iter().map(Received::seq).collect::<Vec<_>>(), [1, 2, 3, 4]);
}

/// A shard may refuse some for a moment: none is executed before what its client sent earlier.
#[test]
fn commands_name_the_write_before_them_in_whatever_lane() {
    let mut world = World::new(1);
    let (client, other) = (world.client(), world.client());
    let after = |slot: &[u8], seq| Some(Predecessor { slot: Slot::of_key(slot), seq });
    world.send(client, "MSET a 1 b 1\nSET b 2\nSET b 3\nRENAME c b\nGET b");
    let sent = world.received(0);
    let named: Vec<_> = sent[..4].iter().map(|sent| sent.header().after).collect();
    assert_eq!(named, [None, after(b"a", 1), None, after(b"b", 2)]);
    let Received::Read(read) = &sent[4] else { panic!("a read") };
    assert_eq!((read.depends_on_slot, read.depends_on_seq), (Slot::of_key(b"c"), 1));
    // Others do not wait.
    world.send(other, "SET a 3\nGET b");
    let theirs = world.received(0);
    assert_eq!(theirs[0].header().after, None);
    // Sent again, they say the same.
    for sent in &sent[..4] {
        world.answer(0, sent.tag(), AnswerStatus::Busy, b"");
    }
    world.pass(20, &[0]);
    let again = world.received(0);
    let named_again: Vec<_> = again.iter().map(|sent| sent.header().after).collect();
    assert_eq!(named_again, named);
    for (at, sent) in again.iter().enumerate() {
        world.reply(0, sent, &format!(":{at}\r\n"));
    }
    world.send(client, "SET z 1");
    assert_eq!(world.received_one(0).header().after, None, "the one before it is answered");
}

/// It never gets a place in its lane, so what follows it looks to what was before it.
#[test]
fn a_write_that_disks_have_no_room_for_is_looked_past() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "SET a 1");
    let first = world.received_one(0);
    world.answer(0, first.tag(), AnswerStatus::Busy, b"");
    world.push(0, Response::OutOfRoom { shard: ShardId(1), out: true });
    world.send(client, "SET b 1\nSET c 1\nGET a");
    world.pass(20, &[0]);
    let sent = world.received(0);
    assert_eq!(texts(&sent), ["SET a 1", "GET a"]);
    let Received::Read(read) = &sent[1] else { panic!("a read") };
    assert_eq!((read.depends_on_slot, read.depends_on_seq), (Slot::of_key(b"a"), 1));
}

#[test]
fn past_the_deadline_errors_say_what_is_known() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "INCR a\nGET b");
    let sent = world.received(0);
    world.disconnect(0);
    world.send(client, "INCR a");
    world.pass(9_900, &[1, 2]);
    assert_eq!(world.told(client), "");
    world.pass(200, &[1, 2]);
    let told = world.told(client);
    assert_eq!(told, format!("-{OUTCOME_UNKNOWN}\r\n-{SHARD_DOWN}\r\n-{SHARD_DOWN}\r\n"));
    // The first one's place in the lane is filled by a command without effect, so that the lane
    // goes on; what was never sent has no place.
    world.send(client, "INCR a");
    world.primary_is(1, 1, 2);
    let again = world.received(1);
    assert_eq!(texts(&again), ["PING", "INCR a"]);
    assert_eq!(again.iter().map(Received::seq).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(sent[0].seq(), 1);
    world.reply(1, &again[0], "+PONG\r\n");
    world.reply(1, &again[1], ":1\r\n");
    assert_eq!(world.told(client), ":1\r\n");
}

#[test]
fn a_proxy_that_has_stood_still_looks_before_it_gives_up() {
    let mut world = World::new(1);
    let client = world.client();
    world.pass(100, &[0, 1, 2]);
    world.send(client, "INCR a");
    world.disconnect(0);
    world.pass(6_000, &[1, 2]);
    world.now_ms += 5_000;
    world.pass(2_900, &[1, 2]);
    assert_eq!(world.told(client), "");
    // Not for good.
    world.now_ms += 2_000;
    world.pass(20, &[1, 2]);
    assert_eq!(world.told(client), format!("-{OUTCOME_UNKNOWN}\r\n"));
}

#[test]
fn a_proxy_that_has_stood_still_does_not_execute_what_a_loader_has_sent() {
    let mut world = World::new(1);
    let (loader, other) = (world.client(), world.client());
    world.send(loader, &format!("CLIENT SETNAME {}", holdfast_proto::migration::LOADER_NAME));
    world.pass(5_000, &[0, 1, 2]);
    assert!(!world.is_closing(loader));
    world.now_ms += 4_000;
    world.send(loader, "INCR a");
    world.send(other, "INCR b");
    assert_eq!(texts(&world.received(0)), ["INCR b"]);
    assert_eq!([loader, other].map(|client| world.is_closing(client)), [true, false]);
}

#[test]
fn the_writes_of_a_loader_are_not_sent_again_after_a_standstill_or_its_end() {
    for has_left in [false, true] {
        let mut world = World::new(1);
        let (loader, other) = (world.client(), world.client());
        world.pass(100, &[0, 1, 2]);
        world.send(loader, &format!("CLIENT SETNAME {}", holdfast_proto::migration::LOADER_NAME));
        world.send(loader, "INCR a\nFLUSHALL");
        world.send(other, "INCR b");
        assert_eq!(world.received(0).len(), 3);
        match has_left {
            true => world.core.client_gone(loader, world.now()),
            false => world.now_ms += 4_000,
        }
        world.primary_is(1, 1, 2);
        assert_eq!(texts(&world.received(1)), ["PING", "PING", "INCR b"]);
    }
}

#[test]
fn no_write_of_a_client_that_has_left_is_sent_again_without_the_one_before() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "SET a 1\nSET a 2");
    let sent = world.received(0);
    world.core.client_gone(client, world.now());
    world.answer(0, sent[0].tag(), AnswerStatus::Busy, b"");
    world.gap(0, &sent[1], 1);
    world.primary_is(1, 1, 2);
    assert_eq!(texts(&world.received(1)), ["PING", "PING"]);
}

#[test]
fn a_former_primary_does_not_tell_what_the_shard_has_lost() {
    let mut world = World::new(1);
    let (first, second) = (world.client(), world.client());
    world.send(first, "SET a 1");
    world.send(second, "EVAL x 1 b\nSET a 2");
    let sent = world.received(0);
    world.answer(0, sent[0].tag(), AnswerStatus::Busy, b"");
    world.answer(0, sent[1].tag(), AnswerStatus::Busy, b"");
    world.primary_is(1, 1, 2);
    let again = world.received(1);
    world.reply(1, &again[0], "+OK\r\n");
    world.gap(0, &sent[2], 1);
    assert!(!world.take_actions().contains(&RENEW));
}

/// It leads and cannot commit, or its executor has long to go.
#[test]
fn a_primary_that_never_comes_to_serve_does_not_put_off_the_deadline() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "INCR a");
    for _ in 0..99 {
        for sent in world.received(0) {
            world.refuse(0, &sent, 2, 1);
        }
        world.pass(100, &[0, 1, 2]);
    }
    assert_eq!(world.told(client), "");
    world.pass(200, &[0, 1, 2]);
    assert_eq!(world.told(client), format!("-{OUTCOME_UNKNOWN}\r\n"));
}

#[test]
fn primaries_that_come_and_go_do_not_put_off_the_deadline() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "INCR a");
    world.received_one(0);
    for term in 2..12 {
        assert_eq!(world.told(client), "");
        let link = term as usize % 3;
        world.primary_is(link, 1, term);
        assert_eq!(world.received(link).len(), 1);
        world.pass(1_000, &[0, 1, 2]);
    }
    world.pass(100, &[0, 1, 2]);
    assert_eq!(world.told(client), format!("-{OUTCOME_UNKNOWN}\r\n"));
}

/// There is no room for what they send, or too much of theirs is under way: the deadline is one all the same.
#[test]
fn clients_that_are_held_back_are_answered_at_the_deadline() {
    let mut world = World::new(1);
    for _ in 0..11 {
        let greedy = world.client();
        world.send(greedy, &format!("SET a {}", "x".repeat(100_000)));
    }
    let quick = world.client();
    world.send(quick, &"GET a\n".repeat(1000));
    assert_eq!(world.received(0).len(), 11, "there is no room for more");
    world.disconnect(0);
    world.pass(1_000, &[1, 2]);
    let late = world.client();
    world.send(late, "SET a 1\nSET a 2\nGET a");
    let errors = |count: usize| format!("-{SHARD_DOWN}\r\n").repeat(count);
    world.pass(9_100, &[1, 2]);
    assert_eq!(world.told(quick), errors(1000));
    assert_eq!(world.told(late), "");
    world.pass(1_000, &[1, 2]);
    assert_eq!(world.told(late), errors(3));
    // What comes later waits for its own time.
    world.send(late, &"GET a\n".repeat(600));
    world.pass(9_900, &[1, 2]);
    assert_eq!(world.told(late), "");
    world.pass(200, &[1, 2]);
    assert_eq!(world.told(late), errors(600));
    world.send(late, "GET a");
    world.primary_is(1, 1, 2);
    let sent = world.received(1);
    world.reply(1, sent.last().unwrap(), "$-1\r\n");
    assert_eq!(world.told(late), "$-1\r\n");
}

#[test]
fn a_read_that_may_end_primaries_is_not_sent_to_a_third() {
    let mut world = World::new(1);
    let (client, other) = (world.client(), world.client());
    world.send(client, "KEYS *\nINCR b");
    world.send(other, "GET a");
    assert_eq!(texts(&world.received(0)), ["KEYS *", "GET a"]);
    world.disconnect(0);
    world.primary_is(1, 1, 2);
    let again = world.received(1);
    assert_eq!(texts(&again), ["KEYS *", "GET a"]);
    world.reply(1, &again[1], "$-1\r\n");
    world.send(other, "GET a");
    // The link alone proves nothing.
    world.disconnect(1);
    world.connect(1);
    world.primary_is(1, 1, 2);
    assert_eq!(texts(&world.received(1)), ["KEYS *", "GET a"]);
    world.disconnect(1);
    assert_eq!(world.told(client), "");
    world.primary_is(2, 1, 3);
    assert_eq!(world.told(client), format!("-{ENDS_PRIMARIES}\r\n"));
    assert_eq!(texts(&world.received(2)), ["GET a", "INCR b"]);
    assert!(!RETRIED.contains(&ENDS_PRIMARIES.split(' ').next().unwrap()));
}

#[test]
fn nor_if_an_ended_node_is_back_before_the_election() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "KEYS *");
    for link in [0, 1] {
        assert_eq!(texts(&world.received(link)), ["KEYS *"]);
        world.disconnect(link);
        world.connect(link);
        world.pass(400, &[0, 1, 2]);
        assert_eq!(texts(&world.received(link)), ["KEYS *"]);
        world.primary_is(link + 1, 1, link as u64 + 2);
    }
    assert_eq!(world.told(client), format!("-{ENDS_PRIMARIES}\r\n"));
}

#[test]
fn a_read_is_not_blamed_for_a_broken_link_and_a_hand_over() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "KEYS *");
    for link in [0, 1] {
        world.disconnect(link);
        world.connect(link);
        world.primary_is(link, 1, link as u64 + 1);
        world.primary_is(link + 1, 1, link as u64 + 2);
        assert_eq!(texts(&world.received(link + 1)), ["KEYS *"]);
    }
}

/// The sentinels never heard of the last term, and have the shard founded anew in an earlier one.
#[test]
fn a_primary_that_was_removed_is_not_waited_for_whatever_its_term() {
    let mut world = World::new(1);
    let client = world.client();
    world.primary_is(0, 1, 7);
    world.disconnect(0);
    let mut without = v1::Topology { version: 2, ..topology(1, "") };
    without.nodes[0].link_addr.clear();
    without.shards[0].replicas.retain(|replica| replica.node == 2);
    (without.shards[0].primary_node, without.shards[0].term) = (2, 4);
    world.core.topology(Arc::new(without), world.now());
    world.primary_is(1, 1, 4);
    world.send(client, "INCR a");
    world.pass(400, &[1, 2]);
    let probe = world.received_one(1);
    world.reply(1, &probe, ":1\r\n");
    assert_eq!(world.told(client), ":1\r\n");
    world.send(client, "INCR b");
    assert_eq!(texts(&world.received(1)).last().unwrap(), "INCR b");
}

#[test]
fn a_read_is_not_blamed_for_a_primary_that_was_cut_off() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "GET a");
    world.disconnect(0);
    world.primary_is(1, 1, 2);
    assert_eq!(texts(&world.received(1)), ["GET a"]);
    world.core.link_timed_out(1.into(), world.now());
    world.disconnect(1);
    world.primary_is(2, 1, 3);
    assert_eq!(texts(&world.received(2)), ["GET a"]);
}

#[test]
fn a_read_that_silences_every_primary_is_given_up_in_the_end() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "GET a");
    for round in 0..6 {
        assert_eq!(world.told(client), "");
        let (link, next) = (round % 3, (round + 1) % 3);
        assert!(texts(&world.received(link)).contains(&"GET a".to_owned()));
        world.core.link_timed_out(link.into(), world.now());
        world.disconnect(link);
        world.primary_is(next, 1, round as u64 + 2);
        world.connect(link);
    }
    assert_eq!(world.told(client), format!("-{ENDS_PRIMARIES}\r\n"));
}

#[test]
fn a_dead_shard_does_not_delay_the_others() {
    let mut world = World::new(2);
    let (dead, live) = (key_of_shard(1, 2), key_of_shard(2, 2));
    world.disconnect(0);
    let one = world.client();
    let two = world.client();
    world.send(one, &format!("INCR {dead}"));
    world.send(two, &format!("INCR {live}"));
    let sent = world.received_one(1);
    world.reply(1, &sent, ":1\r\n");
    assert_eq!(world.told(two), ":1\r\n");
    assert_eq!(world.told(one), "");
}

#[test]
fn a_silent_primary_is_not_given_up_but_its_requests_expire() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "INCR a");
    let sent = world.received_one(0);
    world.pass(5_000, &[1, 2]);
    assert!(world.received(1).is_empty() && world.received(2).is_empty());
    // It was only paused: its answer counts.
    world.reply(0, &sent, ":1\r\n");
    assert_eq!(world.told(client), ":1\r\n");
    world.send(client, "INCR a");
    world.received_one(0);
    world.pass(11_100, &[1, 2]);
    assert_eq!(world.told(client), format!("-{OUTCOME_UNKNOWN}\r\n"));
}

#[test]
fn a_slow_command_on_a_live_primary_has_no_deadline() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "KEYS *");
    let sent = world.received_one(0);
    world.pass(60_000, &[0]);
    world.reply(0, &sent, "*0\r\n");
    assert_eq!(world.told(client), "*0\r\n");
}

#[test]
fn a_worker_id_that_is_given_again_does_not_lead_to_the_former_lanes() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "INCR a");
    let first = world.received_one(0).header();
    world.answer(0, first.tag, AnswerStatus::SessionExpired, b"");
    assert!(world.take_actions().contains(&RENEW));
    world.core.new_session(WorkerId(9), world.now());
    world.pass(600, &[0]);
    world.connect(0);
    let second = world.received_one(0).header();
    assert_eq!((second.seq, second.worker.number()), (1, first.worker.number()));
    assert_ne!(second.worker, first.worker);
}

#[test]
fn an_expired_session_is_renewed() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "INCR a\nINCR b");
    let sent = world.received(0);
    world.take_actions();
    world.answer(0, sent[0].tag(), AnswerStatus::SessionExpired, b"");
    assert!(world.take_actions().contains(&RENEW));
    world.send(client, "INCR c");
    assert!(world.received(0).is_empty(), "nothing is sent without a session");
    let now = world.now();
    world.core.new_session(WorkerId(10), now);
    world.pass(600, &[0]);
    assert_eq!(world.core.worker().number(), WorkerId(10));
    world.connect(0);
    // The first was refused at its only sending, so it did not run and is sent again; what became of the second is not
    // known.
    let again = world.received(0);
    assert_eq!(texts(&again), ["INCR a", "INCR c"]);
    for request in &again {
        assert_eq!((request.header().worker.number(), request.seq()), (WorkerId(10), 1));
        world.reply(0, request, ":1\r\n");
    }
    assert_eq!(world.told(client), format!(":1\r\n-{OUTCOME_UNKNOWN}\r\n:1\r\n"));
}

#[test]
fn a_write_that_ends_with_its_session_lets_nothing_overtake_an_earlier_one() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "INCR a\nINCR b\nGET a");
    let sent = world.received(0);
    world.answer(0, sent[0].tag(), AnswerStatus::SessionExpired, b"");
    let now = world.now();
    world.core.new_session(WorkerId(10), now);
    world.pass(600, &[0]);
    world.connect(0);
    let again = world.received(0);
    assert_eq!(texts(&again), ["INCR a", "GET a"]);
    let Received::Read(read) = &again[1] else { panic!("a read") };
    assert_eq!((read.depends_on_slot, read.depends_on_seq), (Slot::of_key(b"a"), 1));
}

#[test]
fn the_end_of_a_wait_does_not_outlive_its_session() {
    let mut world = World::new(1);
    let (leaves, stays) = (world.client(), world.client());
    [leaves, stays].into_iter().for_each(|client| world.send(client, "BLPOP q 0"));
    for sent in world.received(0) {
        world.answer(0, sent.tag(), AnswerStatus::SessionExpired, b"");
    }
    let now = world.now();
    world.core.client_gone(leaves, now);
    world.core.new_session(WorkerId(10), now);
    world.pass(600, &[0]);
    world.connect(0);
    let again = world.received_one(0);
    assert_eq!((again.text().as_str(), again.seq()), ("BLPOP q 0", 1));
}

#[test]
fn a_blocked_command_is_asked_again_when_its_session_ends() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "BLPOP q 0");
    let sent = world.received_one(0);
    world.answer(0, sent.tag(), AnswerStatus::Blocked, b"");
    world.take_actions();
    world.answer(0, sent.tag(), AnswerStatus::SessionExpired, b"");
    assert!(world.take_actions().contains(&RENEW));
    let now = world.now();
    world.core.new_session(WorkerId(10), now);
    world.pass(600, &[0]);
    world.connect(0);
    let again = world.received_one(0);
    assert_eq!(
        (again.text().as_str(), again.header().worker.number()),
        ("BLPOP q 0", WorkerId(10))
    );
    world.reply(0, &again, "*2\r\n$1\r\nq\r\n$1\r\nx\r\n");
    assert_eq!(world.told(client), "*2\r\n$1\r\nq\r\n$1\r\nx\r\n");
}

#[test]
fn a_wait_from_a_former_session_leaves_no_hole_in_its_new_lane() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "BLPOP q 0");
    let sent = world.received_one(0);
    world.answer(0, sent.tag(), AnswerStatus::Blocked, b"");
    world.answer(0, sent.tag(), AnswerStatus::SessionExpired, b"");
    let now = world.now();
    world.core.new_session(WorkerId(10), now);
    world.pass(600, &[0]);
    world.connect(0);
    assert_eq!(world.received_one(0).seq(), 1);
    world.disconnect(0);
    let now = world.now();
    world.core.client_gone(client, now);
    world.connect(1);
    world.primary_is(1, 1, 2);
    assert_eq!(world.received(1).iter().map(Received::seq).collect::<Vec<_>>(), [1, 2]);
}

#[test]
fn full_disks_of_a_former_term_refuse_no_writes() {
    let mut world = World::new(1);
    let client = world.client();
    // The sentinels are quicker than the link.
    let mut topology = (*world.core.base.topology).clone();
    topology.version += 1;
    topology.shards[0].term += 1;
    let (term, now) = (topology.shards[0].term, world.now());
    world.core.topology(Arc::new(topology), now);
    world.push(0, Response::OutOfRoom { shard: ShardId(1), out: true });
    world.primary_is(0, 1, term);
    world.send(client, "INCR a");
    assert_eq!(texts(&world.received(0)), ["INCR a"]);
}

#[test]
fn a_full_hold_queue_stops_reading() {
    let mut world = World::new(1);
    world.disconnect(0);
    let client = world.client();
    let big = "x".repeat(400_000);
    for _ in 0..4 {
        world.send(client, &format!("SET a {big}"));
    }
    world.send(client, "PING");
    assert!(!world.core.wants_input(client));
    world.connect(0);
    let sent = world.received(0);
    assert_eq!(sent.len(), 3, "the bound lets the one through that passes it");
    for request in &sent {
        world.reply(0, request, "+OK\r\n");
    }
    let rest = world.received_one(0);
    world.reply(0, &rest, "+OK\r\n");
    assert_eq!(world.told(client), "+OK\r\n+OK\r\n+OK\r\n+OK\r\n+PONG\r\n");
    assert!(world.core.wants_input(client));
}

#[test]
fn reads_name_the_write_they_depend_on() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "SET a 1\nGET a");
    let sent = world.received(0);
    let Received::Read(read) = &sent[1] else { panic!() };
    assert_eq!((read.depends_on_slot, read.depends_on_seq), (Slot::of_key(b"a"), 1));
    let other = world.client();
    world.send(other, "GET a");
    let Received::Read(read) = world.received_one(0) else { panic!() };
    assert_eq!(read.depends_on_seq, 0);
    world.reply(0, &sent[0], "+OK\r\n");
    world.send(client, "GET a");
    let Received::Read(read) = world.received_one(0) else { panic!() };
    assert_eq!(read.depends_on_seq, 0, "the write is answered");
}

#[test]
fn a_long_reply_is_confirmed_without_another_write() {
    let mut world = World::new(1);
    let client = world.client();
    let long = format!("$2000\r\n{}\r\n", "x".repeat(2000));
    world.send(client, "SPOP a\nSPOP b");
    let sent = world.received(0);
    world.reply(0, &sent[0], &long);
    world.reply(0, &sent[1], "$1\r\nx\r\n");
    world.pass(300, &[0, 1, 2]);
    let confirms = world.received_one(0);
    assert_eq!((confirms.text().as_str(), confirms.seq()), ("PING", 2));
    assert_eq!(confirms.header().slot, Slot::of_key(b"a"));
    assert_eq!(confirms.header().first_unacked, 2);
    world.reply(0, &confirms, "+PONG\r\n");
    world.pass(300, &[0, 1, 2]);
    assert!(world.received(0).is_empty(), "once is enough");
}

#[test]
fn many_short_replies_of_one_slot_are_confirmed_too() {
    let mut world = World::new(1);
    let client = world.client();
    let reply = format!("$600\r\n{}\r\n", "x".repeat(600));
    for (commands, confirms) in [("SPOP a", 0), ("SPOP a", 0), ("SPOP a\nSPOP a", 1)] {
        world.send(client, commands);
        for request in world.received(0) {
            world.reply(0, &request, &reply);
        }
        world.pass(300, &[0, 1, 2]);
        assert_eq!(world.received(0).len(), confirms, "{commands}");
    }
}

#[test]
fn what_stays_unconfirmed_in_all_slots_together_is_bounded() {
    let mut world = World::new(1);
    let client = world.client();
    let reply = format!("$900\r\n{}\r\n", "x".repeat(900));
    let mut slots = std::collections::BTreeSet::new();
    for key in
        (0..3000).map(|n| n.to_string()).filter(|key| slots.insert(Slot::of_key(key.as_bytes())))
    {
        world.send(client, &format!("SPOP {key}"));
        let request = world.received_one(0);
        world.reply(0, &request, &reply);
    }
    world.pass(300, &[0, 1, 2]);
    assert!(!world.received(0).is_empty());
}

#[test]
fn while_disks_are_full_writes_end_before_they_have_a_place_in_their_lane() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "INCR a");
    let before = world.received_one(0);
    world.push(0, Response::OutOfRoom { shard: ShardId(1), out: true });
    world.send(client, "INCR a\nGET b\nMULTI\nINCR a\nEXEC");
    let get = world.received_one(0);
    assert_eq!(get.text(), "GET b");
    world.reply(0, &before, ":1\r\n");
    // EXEC waits for the read.
    world.reply(0, &get, "$-1\r\n");
    let told = world.told(client);
    assert!(told.starts_with(":1\r\n-MISCONF "), "{told}");
    assert_eq!((told.matches("MISCONF").count(), world.received(0).len()), (2, 0), "{told}");
    world.push(0, Response::OutOfRoom { shard: ShardId(1), out: false });
    world.send(client, "INCR a");
    assert_eq!(world.received_one(0).seq(), 2);
    // Whoever leads next says how its disks are.
    world.push(0, Response::OutOfRoom { shard: ShardId(1), out: true });
    world.primary_is(1, 1, 2);
    assert_eq!(texts(&world.received(1)).last().unwrap(), "INCR a");
}

/// Sent before the proxy heard that there is no room: the log may not take it for as long as the disks are full.
#[test]
fn a_write_that_full_disks_hold_up_has_a_deadline_too() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "INCR a\nKEYS *");
    let sent = world.received(0);
    world.push(0, Response::OutOfRoom { shard: ShardId(1), out: true });
    world.pass(10_100, &[0, 1, 2]);
    assert_eq!(world.told(client), format!("-{OUTCOME_UNKNOWN}\r\n"));
    // Reads go on, however long they take.
    world.reply(0, &sent[1], "*0\r\n");
    assert_eq!(world.told(client), "*0\r\n");
}

#[test]
fn writes_that_are_refused_behind_one_that_is_held_up_leave_nothing() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "INCR a");
    world.received(0);
    world.push(0, Response::OutOfRoom { shard: ShardId(1), out: true });
    world.pass(10_100, &[0, 1, 2]);
    for _ in 0..3000 {
        world.send(client, "INCR b");
        assert!(world.told(client).contains("MISCONF"));
    }
    world.pass(100, &[0, 1, 2]);
    assert_eq!(world.core.base.upstream.skipped_count(), 1, "its next write looks past the last");
}

#[test]
fn transactions_wait_for_room_too() {
    let mut world = World::new(1);
    let clients = [(); 20].map(|()| world.client());
    for client in clients {
        world.send(client, &format!("MULTI\nSET a {}\nEXEC", "x".repeat(100_000)));
    }
    assert_eq!(world.received(0).len(), 11, "there is no room for more");
    world.disconnect(0);
    world.pass(10_200, &[1, 2]);
    world.send(clients[19], "DISCARD");
    let ended = format!("+OK\r\n+QUEUED\r\n-{SHARD_DOWN}\r\n-ERR DISCARD without MULTI\r\n");
    assert_eq!(world.told(clients[19]), ended);
}

#[test]
fn a_link_that_stays_silent_is_made_anew() {
    let mut world = World::new(1);
    let mut closed_after = |milliseconds| {
        world.pass(milliseconds, &[1, 2]);
        let is_close = |action: &&Action| matches!(action, Action::CloseLink { .. });
        world.take_actions().iter().filter(is_close).count()
    };
    assert_eq!([12_000, 4_000].map(&mut closed_after), [0, 1]);
}

#[test]
fn an_answer_that_is_slow_to_come_keeps_its_link() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "GET a");
    let (tag, reply) = (world.received_one(0).tag(), format!("+{}\r\n", "x".repeat(40)));
    let (mut frame, mut buffer) = (BytesMut::new(), BytesMut::new());
    Response::Answer { tag, status: AnswerStatus::Reply, payload: reply.clone().into() }
        .encode(&mut frame);
    for byte in frame {
        world.pass(500, &[1, 2]);
        buffer.extend_from_slice(&[byte]);
        let now = world.now();
        world.core.link_data(0.into(), &mut buffer, now).unwrap();
    }
    assert_eq!(world.told(client), reply);
    assert!(!world.take_actions().iter().any(|it| matches!(it, Action::CloseLink { .. })));
}

#[test]
fn slots_of_a_shard_that_is_down_are_not_reported_as_empty() {
    let mut world = World::new(2);
    let client = world.client();
    world.disconnect(1);
    world.send(client, "CLUSTER SLOT-STATS SLOTSRANGE 8191 8192");
    let asked = world.received_one(0);
    world.reply(0, &asked, "*2\r\n:8191\r\n:5\r\n");
    assert_eq!(world.told(client), "*1\r\n*2\r\n:8191\r\n*2\r\n$9\r\nkey-count\r\n:5\r\n");
}
