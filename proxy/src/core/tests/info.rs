//! The numbers of INFO.

use super::*;
use holdfast_proto::frame::push::{NestedCalls, push_nested_calls};

/// INFO of a cluster whose shards answer with these fields.
fn info(world: &mut World, section: &str, shards: &[&str]) -> String {
    let client = world.client();
    world.send(client, &format!("INFO {section}"));
    for (link, fields) in shards.iter().enumerate() {
        world.reply_info(link, fields);
    }
    world.told(client)
}

#[test]
fn resident_memory_is_the_primaries_share_of_their_nodes_or_left_out() {
    let first =
        "used_memory:100 used_memory_peak:300 node_used_memory:400 node_resident_memory:800";
    let second =
        "used_memory:100 used_memory_peak:100 node_used_memory:100 node_resident_memory:150";
    let told = info(&mut World::new(2), "memory", &[first, second]);
    for line in ["used_memory_rss:350", "mem_fragmentation_ratio:1.75", "used_memory_peak:400"] {
        assert!(told.contains(&format!("{line}\r\n")), "{line}: {told}");
    }
    let told = info(&mut World::new(2), "memory", &[first, "used_memory:100"]);
    assert!(!told.contains("rss") && !told.contains("frag"), "{told}");
}

#[test]
fn commandstats_count_each_call_once_wherever_it_runs() {
    let mut world = World::new(2);
    let client = world.client();
    world.send(client, "DBSIZE");
    for link in 0..2 {
        let part = world.received_one(link);
        world.reply(link, &part, ":0\r\n");
    }
    world.send(client, &format!("MULTI\nPING\nEXEC\nBLPOP {} 1", key_of_shard(1, 2)));
    let pop = world.received_one(0);
    world.answer(0, pop.tag(), AnswerStatus::Blocked, b"");
    world.pass(1000, &[0, 1, 2]);
    world.reply(0, &pop, "*-1\r\n");
    world.received(0);
    let (command, mut frame) =
        (holdfast_proto::command::lookup(b"incr").unwrap().index, Vec::new());
    let unknown = NestedCalls { command: 60_000, calls: 1, failed: 0 };
    push_nested_calls(
        &mut frame,
        [NestedCalls { command, calls: 5, failed: 2 }, unknown].into_iter(),
    );
    world.core.link_data(0.into(), &mut frame[..].into(), world.now()).unwrap();

    let told = info(&mut world, "commandstats", &["", ""]);
    for line in [
        "dbsize:calls=1,",
        "multi:calls=1,",
        "ping:calls=1,",
        "blpop:calls=1,usec=0,",
        "incr:calls=5,usec=0,usec_per_call=0.00,rejected_calls=0,failed_calls=2",
    ] {
        assert!(told.contains(&format!("cmdstat_{line}")), "{line}: {told}");
    }
}

#[test]
fn rates_are_those_of_all_workers() {
    let mut world = World::of_worker(topology(1, ""), 0, 2);
    let per_second = Traffic { commands: 7, input_bytes: 2048, output_bytes: 512 };
    world.core.set_others_stats(Stats { per_second, ..Stats::default() });
    let told = info(&mut world, "stats", &[""]);
    for line in ["ops_per_sec:7", "input_kbps:2.00", "output_kbps:0.50"] {
        assert!(told.contains(&format!("instantaneous_{line}\r\n")), "{line}: {told}");
    }
}
