//! What slots weigh in a move.

use crate::testing::*;

#[test]
fn the_slots_and_what_is_common_weigh_what_maxmemory_counts() {
    let mut client = Client::new();
    for key in 0..5000 {
        client.run(&format!("SET {key} x EX 1000"));
    }
    client.run(&format!("EVAL return--{} 0", "x".repeat(100_000)));
    let step = holdfast_proto::v1::MoveStep { last: 16_383, ..Default::default() };
    let engine = &client.shard.engine;
    let slots: u64 = engine.weigh(&step).unwrap().iter().map(|slot| slot.bytes).sum();
    let counted = engine.memory_used() - engine.clients_memory();
    assert!(counted.abs_diff(slots as usize + engine.common_memory()) < 5000, "{counted} {slots}");
}

#[test]
fn a_slot_weighs_its_few_large_values_among_many_small_ones() {
    let mut client = Client::new();
    for key in 0..1000 {
        client.run(&format!("SET {{q}}{key} x"));
    }
    client.run("SETRANGE {q}1 5000000 x");
    let slot = Slot::of_key(b"q").get().into();
    let step = holdfast_proto::v1::MoveStep { first: slot, last: slot, ..Default::default() };
    let megabytes =
        |client: &Client| client.shard.engine.weigh(&step).unwrap()[0].bytes / 1_000_000;
    assert!((5..=7).contains(&megabytes(&client)), "{}", megabytes(&client));
    client.run("DEL {q}1");
    assert_eq!(megabytes(&client), 0);
}

#[test]
fn a_shard_tells_of_the_marks_of_restores_and_imports() {
    let mut client = Client::new();
    for (command, expected) in [
        ("SET holdfast:other 1", false),
        ("SET holdfast:restoring mine", false),
        (
            r"EVAL redis.call('SET',KEYS[1],';\032run\0320123456789abcdef') 1 holdfast:restoring",
            true,
        ),
        ("FLUSHALL", false),
        ("HSET holdfast:import phase filling", true),
        ("HSET holdfast:import phase finished", false),
    ] {
        client.run(command);
        assert_eq!(client.shard.engine.is_being_filled(), expected, "{command}");
    }
}
