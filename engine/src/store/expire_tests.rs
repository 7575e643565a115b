//! When keys expire, and how a primary finds them.

use crate::testing::*;

#[test]
fn keys_expire_at_apply_and_reads_never_go_back() {
    let mut client = Client::new();
    client.run("SET k 1 PX 100");
    let due = client.shard.time_ms + 100;
    assert_eq!(client.read(due - 1, "GET k"), (ReadOutcome::Done, "$1\r\n1\r\n".to_owned()));
    assert_eq!(client.read(due, "GET k"), (ReadOutcome::Expired, String::new()));
    assert_eq!(client.read(due, "KEYS *"), (ReadOutcome::Expired, String::new()));
    client.shard.time_ms = due;
    client.own(RecordOp::Tick, 0, &[]);
    assert_eq!(client.read(due, "GET k"), (ReadOutcome::Done, "$-1\r\n".to_owned()));
    assert_eq!(client.shard.engine.key_count(0), 1, "reads do not delete");
    assert_eq!(client.run("GET k"), "$-1\r\n");
    assert_eq!(client.shard.engine.key_count(0), 0);
    assert_eq!(client.shard.engine.stats().expired_keys, 1);
}

/// All clocks were a day ahead, and then right.
#[test]
fn times_to_live_outlast_a_clock_that_is_set_and_moments_stay() {
    const DAY: i64 = 86_400_000;
    let mut client = Client::new();
    let set_clock = |client: &mut Client, ahead_ms: i64| {
        client.own(RecordOp::SetClock, 0, &ahead_ms.to_le_bytes());
        client.restart();
    };
    client.run("SET lock me PX 60000");
    let lock_ends = client.shard.time_ms + 60_000;
    client.run(&format!("SET moment x PXAT {}", client.shard.time_ms as i64 + DAY + 5000));
    set_clock(&mut client, DAY);
    assert_eq!(client.run("PTTL lock"), format!(":{}\r\n", lock_ends - client.shard.time_ms));
    let shown = lock_ends as i64 + DAY;
    assert_eq!(client.run("PEXPIRETIME lock"), format!(":{shown}\r\n"));
    assert!(client.run("PTTL moment").starts_with(":49"), "due in nearly 5 s by that clock");
    assert!(
        client.run("XADD s * f v").contains(&format!("{}-0", client.shard.time_ms as i64 + DAY))
    );
    client.run(&format!("PEXPIREAT lock {}", shown + 5));
    client.run("SET other me PX 60000");
    set_clock(&mut client, 0);
    assert!(
        client.run("PTTL lock").starts_with(":86"),
        "a moment by now, of the clock that was wrong"
    );
    assert!(client.run("PTTL other").starts_with(":59"));
    let due = client.shard.time_ms + 100_000;
    let mut found = Vec::new();
    client.shard.engine.due_expired(due, 1000, &mut found);
    assert_eq!(found.iter().map(|(_, _, key)| &key[..]).collect::<Vec<_>>(), [b"other"]);
}

#[test]
fn due_keys_are_found_once() {
    let mut client = Client::new();
    for key in 0..500 {
        client.run(&format!("SET key{key} x PX {}", 1000 + key));
        client.run(&format!("SET later{key} x EX 1000000"));
    }
    let now_ms = client.shard.time_ms + 10_000;
    let mut found = Vec::new();
    while client.shard.engine.due_expired(now_ms, 20, &mut found) {}
    assert_eq!(found.len(), 500);
    let mut again = Vec::new();
    client.shard.engine.due_expired(now_ms, 10_000, &mut again);
    assert_eq!(again, []);
    // Nobody deleted them: they come again.
    client.shard.engine.due_expired(now_ms + 2000, 10_000, &mut again);
    assert_eq!(again.len(), 500);
    client.shard.time_ms = now_ms;
    for (_, _, key) in found {
        let key = String::from_utf8(key).unwrap();
        client.own(RecordOp::Expire, 0, &encode(&key));
    }
    assert_eq!(
        (client.shard.engine.key_count(0), client.shard.engine.expires_count(0)),
        (500, 500)
    );
}

#[test]
fn the_search_for_expired_keys_goes_on_when_its_slot_was_emptied() {
    let mut client = Client::new();
    (0..100).for_each(|key| drop(client.run(&format!("SET {{b}}{key} v PX 5000"))));
    client.run("SET a v PX 5000");
    let (later, mut found) = (client.shard.time_ms + 9000, Vec::new());
    assert!(client.shard.engine.due_expired(later, 10, &mut found));
    (0..100).for_each(|key| drop(client.run(&format!("DEL {{b}}{key}"))));
    assert!(!client.shard.engine.due_expired(later, 10, &mut found));
    assert_eq!(found.last().unwrap().2, b"a");
}
