//! Commands over several shards.

use super::snapshot_read::{answer, round};
use super::*;
use crate::core::respond;
use std::assert_matches;

#[test]
fn mget_puts_values_back_in_order() {
    let mut world = World::new(2);
    let (a, b) = (key_of_shard(1, 2), key_of_shard(2, 2));
    let client = world.client();
    world.send(client, &format!("MGET {b} {a} {b}"));
    answer(&mut world, 0, 0, "*1\r\n$-1\r\n");
    answer(&mut world, 1, 0, "*2\r\n$1\r\nx\r\n$1\r\ny\r\n");
    assert_eq!(world.told(client), "");
    round(&mut world, 0, "");
    assert_eq!(world.told(client), "*3\r\n$1\r\nx\r\n$-1\r\n$1\r\ny\r\n");
}

#[test]
fn counts_add_up_and_mset_is_split() {
    let mut world = World::new(2);
    let (a, b) = (key_of_shard(1, 2), key_of_shard(2, 2));
    let client = world.client();
    world.send(client, &format!("MSET {a} 1 {b} 2\nDEL {a} {b}\nGET {b}"));
    let (one, two) = (world.received(0), world.received(1));
    assert_eq!(texts(&one), [format!("MSET {a} 1"), format!("DEL {a}")]);
    let Received::Read(read) = &two[2] else { panic!() };
    assert_eq!(read.depends_on_seq, 2, "the part of DEL on that shard");
    world.reply(1, &two[1], ":1\r\n");
    world.reply(0, &one[1], ":1\r\n");
    world.reply(1, &two[0], "+OK\r\n");
    world.reply(0, &one[0], "+OK\r\n");
    assert_eq!(world.told(client), "+OK\r\n:2\r\n");
    world.send(client, &format!("MSET {a} 1 {b}"));
    world.reply(1, &two[2], "$-1\r\n");
    assert_eq!(world.told(client), "$-1\r\n-ERR wrong number of arguments for 'mset' command\r\n");
}

#[test]
fn nobody_is_told_to_try_again_what_was_executed_in_part() {
    let mut world = World::new(2);
    let (a, b) = (key_of_shard(1, 2), key_of_shard(2, 2));
    world.disconnect(0);
    let client = world.client();
    world.send(client, &format!("MSET {a} 1 {b} 2"));
    let sent = world.received_one(1);
    world.reply(1, &sent, "+OK\r\n");
    world.pass(10_100, &[1, 2]);
    assert_eq!(world.told(client), format!("-{}\r\n", respond::OUTCOME_UNKNOWN));
    world.send(client, &format!("MGET {a} {b}"));
    let sent = world.received_one(1);
    world.reply(1, &sent, "*1\r\n$1\r\n2\r\n");
    world.pass(10_100, &[1, 2]);
    assert_eq!(world.told(client), format!("-{}\r\n", respond::SHARD_DOWN));
}

#[test]
fn a_write_is_called_refused_only_if_every_shard_refused_it() {
    let mut world = World::new(2);
    let client = world.client();
    let full = "-MISCONF full\r\n";
    for (other, told) in [("+OK\r\n", "-OUTCOMEUNKNOWN"), (full, full)] {
        world.send(client, &format!("MSET {} 1 {} 2", key_of_shard(1, 2), key_of_shard(2, 2)));
        for (link, reply) in [(0, full), (1, other)] {
            let sent = world.received_one(link);
            world.reply(link, &sent, reply);
        }
        assert!(world.told(client).starts_with(told), "{other}");
    }
}

#[test]
fn keys_of_one_shard_are_not_split() {
    let mut world = World::new(2);
    let client = world.client();
    world.send(client, "DEL {foo}a {foo}b");
    let link = usize::from(Slot::of_key(b"foo").get() >= 8192);
    assert_eq!(world.received_one(link).text(), "DEL {foo}a {foo}b");
    assert!(world.received(1 - link).is_empty());
}

#[test]
fn other_commands_over_shards_are_refused_during_the_upgrade() {
    let (a, b) = (key_of_shard(1, 2), key_of_shard(2, 2));
    let command = format!("RENAME {a} {b}\nSINTERSTORE {a} {b}");
    let mut world = World::new(2);
    let client = world.client();
    world.send(client, &command);
    let error = format!("-{}\r\n", respond::NO_TRANSACTIONS);
    assert_eq!(world.told(client), error.repeat(2));
    let mut world = World::new(1);
    let client = world.client();
    world.send(client, &command);
    assert_eq!(world.received(0).len(), 2);
}

#[test]
fn keys_in_several_slots_of_one_shard_are_one_record() {
    let (other, [a, b]) = (key_of_shard(1, 2), keys_of_shard(2, 2));
    let mut world = World::new(2);
    let client = world.client();
    let commands = [
        format!("RENAME {a} {b}"),
        format!("BLMPOP 0 2 {a} {b} LEFT"),
        format!("MSETNX {b} 1 {a} 2"),
        format!("SORT {a} BY w_{{{b}}}* STORE {b}"),
        format!("SINTER {a} {b}"),
    ];
    for command in &commands {
        world.send(client, command);
        let sent = world.received_one(1);
        assert_eq!(&sent.text(), command);
        if let Received::Write { header, .. } = &sent {
            let first = if command.starts_with("MSETNX") { &b } else { &a };
            assert_eq!(header.slot, Slot::of_key(first.as_bytes()), "{command}");
        }
        world.reply(1, &sent, "*0\r\n");
        assert_eq!(world.told(client), "*0\r\n");
    }
    // What may read keys of another shard is refused.
    for command in [format!("SORT {a} BY w_*"), format!("SORT_RO {a} GET # GET w_{{{other}}}*")] {
        world.send(client, &command);
        assert_eq!(world.told(client), format!("-{}\r\n", respond::NO_TRANSACTIONS), "{command}");
    }
    world.send(client, &format!("SORT {a} BY nosort GET #"));
    assert_matches!(world.received_one(1), Received::Write { .. });
}

#[test]
fn keyless_commands_go_everywhere() {
    let mut world = World::new(2);
    let client = world.client();
    world.send(client, "FLUSHALL\nDBSIZE\nKEYS *");
    let (one, two) = (world.received(0), world.received(1));
    assert_eq!(texts(&one), ["FLUSHALL", "DBSIZE", "KEYS *"]);
    // Each shard's lane for it is one of the shard's own slots.
    assert_eq!(one[0].header().slot.get(), 0);
    assert_eq!(two[0].header().slot.get(), 8192);
    for (link, all) in [(0, &one), (1, &two)] {
        world.reply(link, &all[0], "+OK\r\n");
        world.reply(link, &all[1], ":3\r\n");
        world.reply(link, &all[2], "*1\r\n$1\r\nk\r\n");
    }
    assert_eq!(world.told(client), "+OK\r\n:6\r\n*2\r\n$1\r\nk\r\n$1\r\nk\r\n");
}

#[test]
fn one_cursor_walks_all_shards() {
    let mut world = World::new(2);
    let client = world.client();
    world.send(client, "SCAN 0 COUNT 5");
    let sent = world.received_one(0);
    assert_eq!(sent.text(), "SCAN 0 COUNT 5");
    world.reply(0, &sent, "*2\r\n$2\r\n77\r\n*1\r\n$1\r\na\r\n");
    let told = world.told(client);
    let cursor = told.split("\r\n").nth(2).unwrap().to_owned();
    world.send(client, &format!("SCAN {cursor}"));
    let sent = world.received_one(0);
    assert_eq!(sent.text(), "SCAN 77");
    world.reply(0, &sent, "*2\r\n$1\r\n0\r\n*0\r\n");
    let told = world.told(client);
    assert_ne!(told.split("\r\n").nth(2), Some("0"), "the other shard is still to come");
    let cursor = told.split("\r\n").nth(2).unwrap().to_owned();
    world.send(client, &format!("SCAN {cursor}"));
    let sent = world.received_one(1);
    assert_eq!(sent.text(), "SCAN 8192");
    world.reply(1, &sent, "*2\r\n$1\r\n0\r\n*1\r\n$1\r\nb\r\n");
    assert_eq!(world.told(client), "*2\r\n$1\r\n0\r\n*1\r\n$1\r\nb\r\n");
    world.send(client, "SCAN x");
    assert_eq!(world.told(client), "-ERR invalid cursor\r\n");
}

#[test]
fn info_speaks_for_the_shards_that_are_up() {
    let mut world = World::new(2);
    let client = world.client();
    world.send(client, "INFO keyspace memory");
    for link in 0..2 {
        let sent = world.received_one(link);
        let text = "shard:1\r\nused_memory:1024\r\ndb0:keys=2,expires=1,avg_ttl=0\r\n";
        world.reply(link, &sent, &format!("${}\r\n{text}\r\n", text.len()));
    }
    let told = world.told(client);
    assert!(told.contains("# Keyspace\r\ndb0:keys=4,expires=2,avg_ttl=0\r\n"), "{told}");
    assert!(told.contains("used_memory:2048\r\nused_memory_human:2.00K\r\n"), "{told}");
    assert!(!told.contains("# Server"));
    world.disconnect(0);
    world.disconnect(1);
    world.pass(100, &[]);
    world.send(client, "INFO");
    let told = world.told(client);
    assert!(told.contains("redis_version:7.2.4\r\n") && told.contains("role:master\r\n"), "{told}");
}
