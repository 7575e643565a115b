//! Commands that wait at their shard.

use super::*;
use holdfast_proto::frame::{RecordOp, UnblockReason};

#[test]
fn a_blocked_command_survives_a_failover() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "BLPOP q 0\nPING");
    let sent = world.received_one(0);
    world.answer(0, sent.tag(), AnswerStatus::Blocked, b"");
    world.pass(20_000, &[0, 1, 2]);
    assert_eq!(world.told(client), "", "what follows a blocking command waits");
    world.disconnect(0);
    world.primary_is(1, 1, 2);
    let again = world.received_one(1);
    assert_eq!((again.text().as_str(), again.seq()), ("BLPOP q 0", 1));
    assert_eq!(again.header().first_unacked, 1);
    world.answer(1, again.tag(), AnswerStatus::Blocked, b"");
    // Other writes of the lane acknowledge beyond it.
    let other = world.client();
    world.send(other, "LPUSH q x");
    let push = world.received_one(1);
    assert_eq!((push.seq(), push.header().first_unacked), (2, 2));
    world.reply(1, &again, "*2\r\n$1\r\nq\r\n$1\r\nx\r\n");
    assert_eq!(world.told(client), "*2\r\n$1\r\nq\r\n$1\r\nx\r\n+PONG\r\n");
    // The kept reply is released.
    let release = world.received_one(1).header();
    assert_eq!((release.op, release.seq), (RecordOp::Unblock, 3));
}

#[test]
fn the_reply_is_released_of_a_wait_that_was_not_heard_of() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "BLPOP q 1");
    world.received_one(0);
    world.disconnect(0);
    world.primary_is(1, 1, 2);
    let again = world.received_one(1);
    world.reply(1, &again, "*-1\r\n");
    assert_eq!(world.received_one(1).header().op, RecordOp::Unblock);
}

#[test]
fn a_blocking_command_that_is_given_up_waits_no_more() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "BLPOP q 0");
    world.received_one(0);
    world.disconnect(0);
    world.pass(11_000, &[1, 2]);
    assert!(world.told(client).starts_with("-OUTCOMEUNKNOWN"));
    world.primary_is(1, 1, 2);
    assert_eq!(world.received(1).last().unwrap().header().op, RecordOp::Unblock);
}

#[test]
fn a_blocked_client_that_leaves_is_taken_off_the_queue() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "BLPOP q 0");
    let sent = world.received_one(0);
    world.answer(0, sent.tag(), AnswerStatus::Blocked, b"");
    let now = world.now();
    world.core.client_gone(client, now);
    let Received::Write { header, body, .. } = world.received_one(0) else { panic!() };
    assert_eq!((header.op, header.seq), (RecordOp::Unblock, 2));
    assert_eq!(&body[..8], 1u64.to_le_bytes());
    assert_eq!(body[8], UnblockReason::Gone as u8);
}

#[test]
fn a_client_that_leaves_before_blocked_is_known_is_taken_off_too() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "BLPOP q 0");
    world.received_one(0);
    let now = world.now();
    world.core.client_gone(client, now);
    // At once: what is pushed from now on is not for it.
    let Received::Write { header, body, .. } = world.received_one(0) else { panic!() };
    assert_eq!((header.op, header.seq, body[8]), (RecordOp::Unblock, 2, UnblockReason::Gone as u8));
    assert_eq!(&body[..8], 1u64.to_le_bytes());
    // Both are sent again if the primary dies, in order.
    world.disconnect(0);
    world.primary_is(1, 1, 2);
    let again = world.received(1);
    assert_eq!(again.iter().map(Received::seq).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(again[0].text(), "PING", "it would take what others have pushed meanwhile");
    world.answer(1, again[0].tag(), AnswerStatus::Blocked, b"");
    world.reply(1, &again[1], ":1\r\n");
    assert_eq!(world.core.stats().requests_unanswered, 0);
}

#[test]
fn client_unblock_reaches_the_shard() {
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, "CLIENT ID");
    let id = world.told(client).trim_start_matches(':').trim().to_owned();
    world.send(client, "BLPOP q 0");
    let sent = world.received_one(0);
    world.answer(0, sent.tag(), AnswerStatus::Blocked, b"");
    let other = world.client();
    world.send(other, &format!("CLIENT UNBLOCK {id} ERROR\nCLIENT UNBLOCK 1"));
    assert_eq!(world.told(other), ":1\r\n:0\r\n");
    let Received::Write { body, .. } = world.received_one(0) else { panic!() };
    assert_eq!(body[8], UnblockReason::Error as u8);
    world.reply(0, &sent, "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n");
    assert!(world.told(client).starts_with("-UNBLOCKED"));
    world.received(0);
    // As if its time were over, which it is not.
    world.send(client, "BLPOP q 0");
    let sent = world.received_one(0);
    world.answer(0, sent.tag(), AnswerStatus::Blocked, b"");
    world.send(other, &format!("CLIENT UNBLOCK {id}"));
    let Received::Write { body, .. } = world.received_one(0) else { panic!() };
    assert_eq!(body[8], UnblockReason::Released as u8);
}

#[test]
fn a_wait_of_which_a_former_primary_tells_is_sent_to_the_next_one() {
    let mut world = World::new(1);
    let client = world.client();
    world.disconnect(1);
    world.send(client, "BLPOP q 0");
    let sent = world.received_one(0);
    let mut topology = (*world.core.base.topology).clone();
    topology.version += 1;
    (topology.shards[0].term, topology.shards[0].primary_node) = (2, 2);
    world.core.topology(Arc::new(topology), world.now());
    world.answer(0, sent.tag(), AnswerStatus::Blocked, b"");
    world.connect(1);
    assert_eq!(texts(&world.received(1)), ["BLPOP q 0"]);
}

#[test]
fn an_order_to_end_a_wait_holds_in_the_next_session() {
    let mut world = World::new(1);
    let (client, other) = (world.client(), world.client());
    world.send(client, "CLIENT ID");
    let id = world.told(client).trim_start_matches(':').trim().to_owned();
    world.send(client, "BLPOP q 0");
    let sent = world.received_one(0);
    world.answer(0, sent.tag(), AnswerStatus::Blocked, b"");
    world.answer(0, sent.tag(), AnswerStatus::SessionExpired, b"");
    world.send(other, &format!("CLIENT UNBLOCK {id} ERROR"));
    assert_eq!(world.told(other), ":1\r\n");
    world.core.new_session(WorkerId(10), world.now());
    world.pass(600, &[0]);
    world.connect(0);
    let again = world.received_one(0);
    world.answer(0, again.tag(), AnswerStatus::Blocked, b"");
    let Received::Write { body, .. } = world.received_one(0) else { panic!() };
    assert_eq!(body[8], UnblockReason::Error as u8);
}
