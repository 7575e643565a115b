//! Reads over several shards.

use super::moves::{commit, refuse_all};
use super::*;
use holdfast_proto::snapshot_read::{Question, Recency, Step, Trailer, Version};

fn two_shards() -> (World, ClientKey, [String; 2]) {
    let mut world = World::new(2);
    let client = world.client();
    (world, client, [1, 2].map(|shard| key_of_shard(shard, 2)))
}

/// Answers the one question that a node has got.
pub(super) fn answer(world: &mut World, link: usize, changes: u64, content: &str) -> Trailer {
    let Received::Read(read) = world.received_one(link) else { panic!("a write") };
    let mut payload = Vec::new();
    Version { changes, ..Version::default() }.encode(&mut payload);
    payload.extend(content.bytes());
    world.answer(link, read.tag, AnswerStatus::Reply, &payload);
    Question::decode(&read.body).unwrap().trailer
}

/// Only the second shard changes.
pub(super) fn round(world: &mut World, changes: u64, content: &str) -> Trailer {
    answer(world, 0, 0, content);
    answer(world, 1, changes, content)
}

#[test]
fn a_change_between_the_rounds_repeats_the_read_and_nothing_overtakes_it() {
    let (mut world, client, [a, b]) = two_shards();
    world.send(client, &format!("MGET {a} {b}\nGET {a}"));
    round(&mut world, 1, "*1\r\n+old\r\n");
    assert_eq!(round(&mut world, 2, "").step, Step::Validate);
    round(&mut world, 2, "*1\r\n+new\r\n");
    assert_eq!(world.told(client), "");
    round(&mut world, 2, "");
    assert_eq!(world.told(client), "*2\r\n+new\r\n+new\r\n");
    assert_eq!(world.received_one(0).text(), format!("GET {a}"));
}

#[test]
fn keys_that_are_older_than_the_shards_last_answers_need_no_second_round() {
    let mut world = World::with(v1::Topology { level: 36, ..topology(2, "") });
    let (client, [a, b]) = (world.client(), [1, 2].map(|shard| key_of_shard(shard, 2)));
    for (now, changed, is_enough) in [(5, 0, false), (9, 5, true), (20, 10, false)] {
        world.send(client, &format!("MGET {a} {b}"));
        let mut content = Vec::new();
        Recency { now, changed }.encode(&mut content);
        round(&mut world, 0, &format!("{}*1\r\n+x\r\n", String::from_utf8(content).unwrap()));
        if !is_enough {
            assert_eq!(round(&mut world, 0, "").step, Step::Validate);
        }
        assert_eq!(world.told(client), "*2\r\n+x\r\n+x\r\n");
    }
}

#[test]
fn conflicts_lead_to_holds_and_at_last_to_an_error() {
    let (mut world, client, [a, b]) = two_shards();
    world.send(client, &format!("EXISTS {a} {b}"));
    let holds = [(); 32].map(|()| {
        let trailer = round(&mut world, 1, ":1\r\n");
        round(&mut world, 2, "");
        trailer.hold_ms
    });
    assert_eq!((&holds[..4], holds[31]), (&[0, 0, 2, 4][..], 128));
    assert!(world.told(client).starts_with("-TRYAGAIN"));
    assert!(world.core.snapshot_reads.is_empty());
}

#[test]
fn a_new_primary_validates_what_the_old_one_has_read() {
    let (mut world, client, [a, b]) = two_shards();
    world.send(client, &format!("EXISTS {a} {b}"));
    round(&mut world, 5, ":1\r\n");
    world.disconnect(1);
    world.primary_is(2, 2, 2);
    answer(&mut world, 0, 0, "");
    answer(&mut world, 2, 5, "");
    assert_eq!(world.told(client), ":2\r\n");
}

#[test]
fn a_shard_without_a_primary_is_waited_for_once() {
    let (mut world, client, [a, b]) = two_shards();
    world.send(client, &format!("EXISTS {a} {b}"));
    round(&mut world, 1, ":1\r\n");
    answer(&mut world, 1, 2, "");
    world.disconnect(0);
    world.pass(10_100, &[1, 2]);
    assert_eq!(world.told(client), format!("-{}\r\n", respond::SHARD_DOWN));
}

#[test]
fn a_read_whose_keys_part_under_way_becomes_a_snapshot() {
    let (mut world, client, _) = two_shards();
    let [stays, moves] = keys_of_shard(1, 2);
    world.send(client, &format!("SINTER {stays} {moves}"));
    commit(&mut world, &moves);
    refuse_all(&mut world);
    assert_eq!(round(&mut world, 1, "value ").step, Step::Fetch);
    round(&mut world, 1, "");
    let Received::Read(read) = world.received_one(0) else { panic!("a write") };
    assert_eq!(Question::decode(&read.body).unwrap().values, b"value value ");
    world.answer(0, read.tag, AnswerStatus::Reply, b"*0\r\n");
    assert_eq!(world.told(client), "*0\r\n");
}

#[test]
fn what_writes_waits_or_makes_up_keys_is_no_snapshot() {
    let (mut world, client, [a, b]) = two_shards();
    world.send(client, &format!("SINTERSTORE {a} {b}\nXREAD BLOCK 1 STREAMS {a} {b} 0 0"));
    world.send(client, &format!("SORT_RO {a} BY w*"));
    assert_eq!(world.told(client), format!("-{}\r\n", respond::NO_TRANSACTIONS).repeat(3));
}

#[test]
fn what_reads_keep_between_their_rounds_is_bounded() {
    let (mut world, first, [a, b]) = two_shards();
    world.core.base.clients.budget.limit(100_000, 1, Default::default());
    let (second, long) = (world.client(), format!("*1\r\n$60000\r\n{}\r\n", "x".repeat(60_000)));
    world.send(first, &format!("MGET {a} {b}"));
    round(&mut world, 1, &long);
    let _validations = [0, 1].map(|link| world.received_one(link));
    world.send(second, &format!("MGET {a} {b}"));
    round(&mut world, 1, &long);
    assert!(world.told(second).starts_with("-TRYAGAIN Too many"));
    assert_eq!(world.core.snapshot_reads.bytes(), 2 * long.len());
}

#[test]
fn what_split_reads_keep_for_a_slow_shard_is_bounded() {
    let (mut world, first, _) = two_shards();
    world.core.base.clients.budget.limit(50_000, 1, Default::default());
    let (second, long) = (world.client(), format!("*1\r\n$60000\r\n{}\r\n", "x".repeat(60_000)));
    for client in [first, second] {
        world.send(client, "KEYS *");
        let part = world.received_one(0);
        world.reply(0, &part, &long);
    }
    for part in world.received(1) {
        world.reply(1, &part, "*0\r\n");
    }
    assert_eq!(world.told(first), long);
    assert!(world.told(second).starts_with("-TRYAGAIN Too many"));
}
