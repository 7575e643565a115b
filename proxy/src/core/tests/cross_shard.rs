//! What a worker does in a transaction over shards when some of them do not answer.

use super::*;
use holdfast_proto::frame::BUSY_SCRIPT;
use holdfast_proto::transaction::answer::Outcome;
use holdfast_proto::transaction::settle::Step;
use holdfast_proto::transaction::{
    self, Answer, Changes, Committed, Id, Loan, Settle, Stalled, StalledAt,
};
use std::assert_matches;

fn three_shards() -> (World, ClientKey, [String; 3]) {
    let mut world = World::with(v1::Topology { level: 36, ..topology(3, "") });
    let client = world.client();
    (world, client, [1, 2, 3].map(|shard| key_of_shard(shard, 3)))
}

fn answer(world: &mut World, link: usize, request: &Received, outcome: Outcome) {
    let payload = transaction::encode(&Answer { outcome: Some(outcome) });
    world.answer(link, request.tag(), AnswerStatus::Reply, &payload);
}

fn step_of(request: &Received) -> Step {
    let Received::Write { body, .. } = request else { panic!("{request:?}") };
    transaction::decode::<Settle>(body).unwrap().step.unwrap()
}

#[test]
fn a_shard_that_does_not_answer_keeps_no_other_locked_and_nothing_is_executed() {
    let (mut world, client, [a, b, c]) = three_shards();
    world.send(client, &format!("MSET {a} 1 {b} 2 {c} 3"));
    let lock = world.received_one(1);
    answer(&mut world, 1, &lock, Outcome::Locked(Loan::default()));
    world.pass(300, &[0, 1]);
    assert_matches!(step_of(&world.received_one(1)), Step::Finish(it) if !it.is_committed);
    world.pass(13_000, &[0, 1]);
    assert_eq!(world.told(client), format!("-{}\r\n", respond::SHARD_DOWN));
    assert!(world.received(0).is_empty());
}

#[test]
fn a_lock_that_comes_late_is_used_if_no_other_was_held_meanwhile() {
    let (mut world, client, [a, b, _]) = three_shards();
    world.send(client, &format!("MSET {a} 1 {b} 2"));
    let lock = world.received_one(1);
    world.pass(3_000, &[0, 1, 2]);
    answer(&mut world, 1, &lock, Outcome::Locked(Loan::default()));
    assert_eq!(world.received_one(0).header().op, RecordOp::Commit);
}

#[test]
fn a_client_does_not_wait_for_a_shard_that_has_only_lent_a_key() {
    let (mut world, client, [a, b, _]) = three_shards();
    world.send(client, &format!("RENAME {a} {b}"));
    let lock = world.received_one(1);
    answer(&mut world, 1, &lock, Outcome::Locked(Loan::default()));
    let parts = vec![Changes { slot: lock.header().slot.get().into(), changes: Vec::new() }];
    let commit = world.received_one(0);
    answer(
        &mut world,
        0,
        &commit,
        Outcome::Committed(Committed { reply: "*1\r\n+OK\r\n".into(), parts }),
    );
    assert_eq!(world.told(client), "+OK\r\n");
    assert_matches!(step_of(&world.received_one(1)), Step::Finish(it) if it.is_committed);
}

#[test]
fn after_a_commit_that_is_not_answered_only_the_home_may_abort() {
    let (mut world, client, [a, b, _]) = three_shards();
    world.send(client, &format!("MSET {a} 1 {b} 2"));
    let lock = world.received_one(1);
    answer(&mut world, 1, &lock, Outcome::Locked(Loan::default()));
    assert_eq!(world.received_one(0).header().op, RecordOp::Commit);
    world.pass(13_000, &[1, 2]);
    assert!(world.told(client).starts_with("-OUTCOMEUNKNOWN"));
    assert!(world.received(1).is_empty());
}

#[test]
fn a_home_that_is_busy_with_a_script_keeps_no_other_shard_locked() {
    let (mut world, client, [a, b, _]) = three_shards();
    world.send(client, &format!("MSET {a} 1 {b} 2"));
    let lock = world.received_one(1);
    answer(&mut world, 1, &lock, Outcome::Locked(Loan::default()));
    let commit = world.received_one(0);
    world.answer(0, commit.tag(), AnswerStatus::Busy, BUSY_SCRIPT.as_bytes());
    assert_eq!(world.told(client), format!("-{BUSY_SCRIPT}\r\n"));
    assert_matches!(step_of(&world.received_one(1)), Step::Finish(it) if !it.is_committed);
}

#[test]
fn a_stalled_transaction_of_another_worker_is_finished_as_its_home_has_decided() {
    let (mut world, _, [_, b, _]) = three_shards();
    let (id, slot) =
        (Id { worker: 99, number: 1, home: 0 }, Slot::of_key(b.as_bytes()).get().into());
    let stalled =
        transaction::encode(&Stalled { transactions: vec![StalledAt { id: Some(id), slot }] });
    world.answer(1, transaction::STALLED_TAG, AnswerStatus::Reply, &stalled);
    let resolve = world.received_one(0);
    assert_eq!(step_of(&resolve), Step::Resolve(id));
    let parts = vec![Changes { slot, changes: Vec::new() }];
    answer(
        &mut world,
        0,
        &resolve,
        Outcome::Committed(Committed { parts, ..Committed::default() }),
    );
    let finish = world.received_one(1);
    assert_matches!(step_of(&finish), Step::Finish(it) if it.is_committed);
    world.pass(100, &[0, 1, 2]);
    assert!(world.received(0).is_empty(), "the decision is still needed");
    answer(&mut world, 1, &finish, Outcome::Finished(Bytes::new()));
    world.pass(100, &[0, 1, 2]);
    assert_matches!(step_of(&world.received_one(0)), Step::Forget(it) if it.ids == [id]);
}

#[test]
fn a_round_does_not_queue_behind_a_write_that_may_wait_for_its_lock() {
    let (mut world, client, [a, b, _]) = three_shards();
    let other = world.client();
    world.send(other, "SCRIPT LOAD x");
    let (taken, _) = (world.received_one(1).header().slot, world.received(0));
    world.send(client, &format!("RENAME {a} {b}"));
    assert_ne!(world.received_one(1).header().slot, taken);
}
