//! The slot of a key moves from shard 1 to shard 2 while clients use it.

use super::*;
use holdfast_proto::migration::{SlotSet, unstamp};

/// A resharding is under way; two keys of shard 1.
fn resharding() -> (World, ClientKey, [String; 2]) {
    let mut world =
        World::with(v1::Topology { resharding: Some(Default::default()), ..topology(2, "") });
    let client = world.client();
    (world, client, keys_of_shard(1, 2))
}

pub(super) fn commit(world: &mut World, key: &str) {
    let mut topology = (*world.core.base.topology).clone();
    let moved = SlotSet::from_iter([Slot::of_key(key.as_bytes())]);
    topology.version += 1;
    topology.shards[0].slots = SlotSet::of(&topology.shards[0].slots).without(&moved).ranges();
    topology.shards[1].slots.extend(moved.ranges());
    topology.shards.iter_mut().for_each(|shard| shard.slots_epoch = 7);
    let now = world.now();
    world.core.topology(Arc::new(topology), now);
}

/// Shard 1 refuses what it has got, and the proxy sends it again.
pub(super) fn refuse_all(world: &mut World) {
    for sent in world.received(0) {
        world.answer(0, sent.tag(), AnswerStatus::Moving, &[]);
    }
    world.pass(2, &[0, 1]);
}

/// The lane says that an outdated write was not executed.
fn confirm_void(world: &mut World) {
    let void = world.received_one(0);
    assert_ne!(void.header().flags & flags::REFUSED, 0);
    world.reply(0, &void, &format!("-{}\r\n", respond::OUTDATED));
}

fn reply_to(world: &mut World, link: usize, command: &str, reply: &str) {
    let sent = world.received_one(link);
    assert_eq!(sent.text(), command);
    world.reply(link, &sent, reply);
}

#[test]
fn a_write_follows_its_slot_with_its_seq_and_those_behind_it_wait() {
    let (mut world, client, [stays, moves]) = resharding();
    world.send(client, &format!("INCR {moves}\nINCR {stays}"));
    commit(&mut world, &moves);
    refuse_all(&mut world);
    world.send(client, &format!("GET {moves}"));
    assert!(world.received(0).is_empty());
    let again = world.received_one(1);
    let Received::Write { shard, header, body } = &again else { panic!() };
    assert_eq!((*shard, header.seq, unstamp(body).1), (ShardId(2), 1, 7));
    world.reply(1, &again, ":1\r\n");
    world.pass(2, &[0, 1]);
    reply_to(&mut world, 0, &format!("INCR {stays}"), ":2\r\n");
    reply_to(&mut world, 1, &format!("GET {moves}"), "+1\r\n");
    assert_eq!(world.told(client), ":1\r\n:2\r\n+1\r\n");
}

#[test]
fn a_write_whose_keys_have_parted_is_split_and_not_overtaken() {
    let (mut world, client, [stays, moves]) = resharding();
    world.send(client, &format!("MSET {stays} 1 {moves} 1\nSET {moves} 2"));
    commit(&mut world, &moves);
    refuse_all(&mut world);
    confirm_void(&mut world);
    reply_to(&mut world, 0, &format!("MSET {stays} 1"), "+OK\r\n");
    reply_to(&mut world, 1, &format!("MSET {moves} 1"), "+OK\r\n");
    reply_to(&mut world, 1, &format!("SET {moves} 2"), "+OK\r\n");
    assert_eq!(world.told(client), "+OK\r\n+OK\r\n");
}

#[test]
fn what_waits_for_a_moving_write_is_not_overtaken() {
    for (name, first, second) in [("PUBLISH", "one", "two"), ("HGET", "a", "b")] {
        let (mut world, client, [stays, moves]) = resharding();
        world.send(client, &format!("INCR {moves}\n{name} {stays} {first}"));
        let sent = world.received(0);
        world.reply(0, &sent[0], ":1\r\n");
        world.answer(0, sent[1].tag(), AnswerStatus::Moving, &[]);
        world.send(client, &format!("{name} {stays} {second}"));
        assert!(world.received(0).is_empty());
        world.pass(2, &[0, 1]);
        for reply in [":2\r\n", ":3\r\n"] {
            let sent = world.received_one(0);
            world.reply(0, &sent, reply);
        }
        assert_eq!(world.told(client), ":1\r\n:2\r\n:3\r\n");
    }
}

#[test]
fn it_is_not_split_if_it_was_executed_before() {
    let (mut world, client, [stays, moves]) = resharding();
    world.send(client, &format!("DEL {moves} {stays}"));
    commit(&mut world, &moves);
    let void = world.received_one(1);
    world.reply(1, &void, ":2\r\n");
    assert_eq!(world.told(client), ":2\r\n");
    assert!(world.received(1).is_empty());
}

#[test]
fn a_flush_is_repeated_if_a_slot_moves_between_its_parts() {
    let (mut world, client, [_, moves]) = resharding();
    world.send(client, "FLUSHALL");
    reply_to(&mut world, 1, "FLUSHALL", "+OK\r\n");
    commit(&mut world, &moves);
    refuse_all(&mut world);
    confirm_void(&mut world);
    reply_to(&mut world, 0, "FLUSHALL", "+OK\r\n");
    assert_eq!(world.told(client), "");
    reply_to(&mut world, 1, "FLUSHALL", "+OK\r\n");
    assert_eq!(world.told(client), "+OK\r\n");
}

#[test]
fn a_flush_is_not_repeated_in_a_database_that_was_selected_silently() {
    let mut world = World::new(2);
    let (client, [_, moves]) = (world.client(), keys_of_shard(1, 2));
    world.send(client, "FLUSHDB\nCLIENT REPLY SKIP\nSELECT 1");
    reply_to(&mut world, 1, "FLUSHDB", "+OK\r\n");
    commit(&mut world, &moves);
    refuse_all(&mut world);
    confirm_void(&mut world);
    assert!(world.received(0).is_empty() && world.received(1).is_empty());
    assert!(world.told(client).starts_with('-'));
}

#[test]
fn a_watch_of_a_key_that_moves_is_broken() {
    let (mut world, client, [stays, moves]) = resharding();
    world.send(client, &format!("WATCH {stays} {moves}"));
    let watch = world.received_one(0);
    world.answer(0, watch.tag(), AnswerStatus::WatchVersions, &[0; 24]);
    commit(&mut world, &moves);
    world.send(client, &format!("MULTI\nINCR {stays}\nEXEC"));
    assert_eq!(world.told(client), "+OK\r\n+OK\r\n+QUEUED\r\n*-1\r\n");
}

#[test]
fn an_open_transaction_follows_its_keys_unless_they_part() {
    let (mut world, client, [stays, moves]) = resharding();
    let other = world.client();
    world.send(client, &format!("MULTI\nINCR {moves}"));
    world.send(other, &format!("MULTI\nINCR {stays}\nINCR {moves}"));
    commit(&mut world, &moves);
    world.send(client, "EXEC");
    world.send(other, "EXEC");
    assert_eq!(world.received_one(1).header().op, RecordOp::Exec);
    assert!(world.received(0).is_empty());
    assert!(world.told(other).contains("once the rolling upgrade has ended"));
}

#[test]
fn a_slot_that_stays_frozen_delays_no_other_and_its_clients_are_told_in_time() {
    let (mut world, client, [stays, moves]) = resharding();
    let other = world.client();
    world.send(client, &format!("GET {moves}"));
    let sent = world.received_one(0);
    world.answer(0, sent.tag(), AnswerStatus::Moving, &[]);
    world.send(other, &format!("INCR {stays}"));
    reply_to(&mut world, 0, &format!("INCR {stays}"), ":1\r\n");
    for _ in 0..110 {
        world.pass(100, &[0, 1]);
        refuse_all(&mut world);
    }
    assert!(world.told(client).starts_with("-CLUSTERDOWN"));
}

/// A pipeline that a move has parted, so that it changes the shard with each write; the first one is on its way.
fn to_and_fro(pairs: usize) -> (World, ClientKey) {
    let (mut world, client, [stays, moves]) = resharding();
    world.send(client, &vec![format!("INCR {stays}\nINCR {moves}"); pairs].join("\n"));
    commit(&mut world, &moves);
    refuse_all(&mut world);
    (world, client)
}

#[test]
fn a_pipeline_across_moving_slots_goes_on_at_once_and_for_as_long_as_it_takes() {
    let (mut world, client) = to_and_fro(30);
    for link in [0, 1].repeat(30) {
        let sent = world.received_one(link);
        world.pass(230, &[0, 1]);
        world.reply(link, &sent, ":1\r\n");
        world.pass(1, &[0, 1]);
    }
    assert_eq!(world.told(client), ":1\r\n".repeat(60));
}

#[test]
fn all_of_a_pipeline_is_answered_a_deadline_after_its_last_step() {
    let (mut world, client) = to_and_fro(30);
    for link in [0, 1] {
        let sent = world.received_one(link);
        world.pass(3_000, &[0, 1]);
        world.reply(link, &sent, ":1\r\n");
        world.pass(1, &[0, 1]);
    }
    for (rounds, replies) in [(90, 2), (15, 58)] {
        for _ in 0..rounds {
            world.pass(100, &[0, 1]);
            refuse_all(&mut world);
        }
        assert_eq!(world.told(client).lines().count(), replies);
    }
}

#[test]
fn a_write_whose_key_has_left_its_lane_by_a_new_rule_may_be_tried_again() {
    let (mut world, client, [key, _]) = resharding();
    world.send(client, &format!("INCR {key}"));
    let mut topology = (*world.core.base.topology).clone();
    let rules = ("colocation-rules".to_owned(), "database 0 slot 16383".to_owned());
    topology.spec.as_mut().unwrap().settings.extend([rules]);
    world.core.topology(Arc::new(topology), world.now());
    refuse_all(&mut world);
    confirm_void(&mut world);
    assert!(world.told(client).starts_with("-TRYAGAIN"));
}

#[test]
fn nothing_is_sent_behind_a_command_whose_key_a_rule_is_about_to_take() {
    let (mut world, client, [stays, moves]) = resharding();
    let mut topology = (*world.core.base.topology).clone();
    topology.resharding.as_mut().unwrap().rules = Some(format!("prefix {moves}"));
    world.core.topology(Arc::new(topology), world.now());
    world.send(client, &format!("INCR {stays}\nINCR {moves}\nINCR {stays}"));
    assert_eq!(world.received(0).len(), 2);
}

#[test]
fn an_old_wait_follows_its_slot_to_a_shard_that_nobody_has_asked_since_its_failover() {
    let (mut world, client, [key, _]) = resharding();
    world.send(client, &format!("BLPOP {key} 0"));
    let sent = world.received_one(0);
    world.answer(0, sent.tag(), AnswerStatus::Blocked, b"");
    world.primary_is(2, 2, 2);
    world.pass(11_000, &[0, 1, 2]);
    commit(&mut world, &key);
    world.pass(1_000, &[0, 1, 2]);
    assert_eq!(world.told(client), "");
    reply_to(&mut world, 2, &format!("BLPOP {key} 0"), "+it\r\n");
    assert_eq!(world.told(client), "+it\r\n");
}

#[test]
fn a_wait_whose_client_has_left_is_not_sent_again_after_a_move() {
    let (mut world, client, [key, _]) = resharding();
    world.send(client, &format!("BLPOP {key} 0"));
    let now = world.now();
    world.core.client_gone(client, now);
    refuse_all(&mut world);
    assert_eq!(texts(&world.received(0))[0], "PING");
}

#[test]
fn a_primary_that_has_stepped_down_may_still_answer_a_read_whose_slots_have_parted() {
    let (mut world, reader, [stays, moves]) = resharding();
    let writer = world.client();
    world.send(reader, &format!("MGET {stays} {moves}"));
    world.send(writer, &format!("INCR {stays}"));
    let sent = world.received(0);
    commit(&mut world, &moves);
    world.refuse(0, &sent[1], 2, 0);
    world.reply(0, &sent[0], "*2\r\n+a\r\n+b\r\n");
    assert_eq!(world.told(reader), "*2\r\n+a\r\n+b\r\n");
}

#[test]
fn pairs_without_their_last_value_are_not_split() {
    let mut map = v1::Topology { resharding: Some(Default::default()), ..topology(2, "") };
    map.shards[0].slots = vec![v1::SlotRange { first: 0, last: 16383 }];
    map.shards[1].slots.clear();
    let mut world = World::with(map);
    let (client, [stays, moves]) = (world.client(), keys_of_shard(1, 2));
    world.send(client, &format!("MSET {stays} 1 {moves}"));
    commit(&mut world, &moves);
    refuse_all(&mut world);
    confirm_void(&mut world);
    assert!(world.told(client).starts_with("-ERR wrong number"));
}
