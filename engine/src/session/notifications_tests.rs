//! What others than the client are told.

use crate::testing::*;
use crate::{Effect, Watched};
use holdfast_proto::events::EventClasses;

#[test]
fn what_scripts_run_is_told_to_those_who_want_to_know() {
    let mut client = Client::new();
    let script =
        "EVAL redis.call('SELECT','3')redis.pcall('NOSUCH')return(redis.call('get','k')) 0";
    let called = |client: &mut Client, watched| {
        client.shard.engine.watch(watched);
        client.run(script);
        let effects = std::mem::take(&mut client.shard.out.effects);
        let mut read = Vec::new();
        client.read(client.shard.time_ms, &script.replace("EVAL", "EVAL_RO"));
        client.shard.engine.take_read_effects(&mut read);
        assert_eq!(effects, read);
        effects
    };
    assert_eq!(called(&mut client, Watched::default()), []);
    let told = ["SELECT 3", "get k"]
        .map(|command| Effect::Called { db: 3, command: encode(command).into() });
    assert_eq!(called(&mut client, Watched { calls: true, ..Watched::default() }), told);
}

#[test]
fn effects_are_told_to_who_watches_and_cost_nothing_else() {
    let mut c = Client::new();
    c.run("SET k 1");
    assert!(c.shard.out.effects.is_empty());
    let publications = true;
    c.shard.engine.watch(Watched {
        events: EventClasses::ALL,
        keys: true,
        publications,
        calls: false,
    });
    c.run("SET k 2 PX 5");
    let set = event(EventClasses::STRING, "set", "k");
    let expire = event(EventClasses::GENERIC, "expire", "k");
    assert_eq!(c.shard.out.effects, [changed("k"), set, expire]);
    c.exec(&[], &["PUBLISH news hello", "SPUBLISH part x"]);
    let published = |channel: &str, message: &str, sharded| Effect::Published {
        channel: channel.as_bytes().into(),
        message: message.as_bytes().into(),
        sharded,
    };
    assert_eq!(
        c.shard.out.effects,
        [published("news", "hello", false), published("part", "x", true)]
    );
    c.shard.time_ms += 10;
    c.run("DEL k");
    assert_eq!(c.shard.out.effects, [changed("k"), event(EventClasses::EXPIRED, "expired", "k")]);
    c.run("FLUSHALL");
    assert_eq!(c.shard.out.effects, [Effect::AllChanged]);
}

#[test]
fn a_bitfield_that_only_makes_room_has_no_event() {
    let mut c = Client::new();
    let empty = c.shard.engine.space.memory();
    c.shard.engine.watch(Watched { events: EventClasses::ALL, keys: true, ..Watched::default() });
    let refused = "BITFIELD k OVERFLOW FAIL SET u8 80000 300";
    let setbit = event(EventClasses::STRING, "setbit", "k");
    assert_eq!(c.run(refused), "*1\r\n$-1\r\n");
    // It is there and longer than before, which transactions and caches must know.
    assert_eq!(c.shard.out.effects, [changed("k")]);
    assert_eq!(c.run("STRLEN k"), ":10001\r\n");
    assert!(c.shard.engine.space.memory() > empty + 10_000);
    c.run(refused);
    assert!(c.shard.out.effects.is_empty());
    c.run("DEL k");
    assert_eq!(c.shard.engine.space.memory(), empty);
    // What one operation may not do, another may.
    c.run(&format!("{refused} SET u8 0 0"));
    assert_eq!(c.shard.out.effects, [changed("k"), setbit]);
}

#[test]
fn a_pfadd_that_ends_with_an_error_has_no_event() {
    let mut c = Client::new();
    // A sparse HyperLogLog that ends 255 registers before the last one.
    c.run(&format!("SET k HYLL\u{1}{}\u{7f}\0", "\0".repeat(11)));
    c.shard.engine.watch(Watched { events: EventClasses::ALL, keys: true, ..Watched::default() });
    let elements: String = (0..300).map(|number| format!(" {number}")).collect();
    let before = c.run("GET k");
    let reply = c.run(&format!("PFADD k{elements}"));
    assert_eq!(reply, "-INVALIDOBJ Corrupted HLL object detected\r\n");
    assert_eq!(c.shard.out.effects, [changed("k")]);
    let after = c.run("GET k");
    assert!(after.len() > before.len(), "the first elements were added");
}

fn changed(key: &str) -> Effect {
    Effect::Changed { key: key.as_bytes().into() }
}

fn event(class: EventClasses, event: &'static str, key: &str) -> Effect {
    Effect::Event { class, event, db: 0, key: key.as_bytes().into() }
}
