//! MULTI, EXEC and WATCH.

use crate::testing::*;

#[test]
fn exec_runs_all_or_nothing() {
    let mut client = Client::new();
    let answers = client.exec(&[], &["SET k 1", "INCR k", "LPUSH k x", "NOSUCH"]);
    assert!(answers[0].2.starts_with("*4\r\n+OK\r\n:2\r\n-WRONGTYPE"), "{answers:?}");
    let watch = client.watch("k");
    assert_eq!(client.exec(&[watch], &["INCR k"])[0].2, "*1\r\n:3\r\n");
    assert_eq!(client.exec(&[watch], &["INCR k"])[0].2, "*-1\r\n");
    assert_eq!(client.run("GET k"), "$1\r\n3\r\n");
}

#[test]
fn a_transaction_of_an_import_is_executed_only_at_its_mark() {
    for (key, count) in [("holdfast:import:1", 1), ("k", 3)] {
        let mut client = Client::new();
        let commands = [&format!("SET {key} 5 IFEQ 5"), "INCR n", &format!("SET {key} 9")];
        client.run(&format!("SET {key} 5"));
        client.exec(&[], &commands);
        client.exec(&[], &commands);
        client.run(&format!("DEL {key}"));
        assert_eq!(client.exec(&[], &commands)[0].2 == "*-1\r\n", count == 1);
        assert_eq!(client.run("GET n"), format!("$1\r\n{count}\r\n"));
    }
}

#[test]
fn a_transaction_of_an_import_ends_at_a_write_that_fails() {
    for (key, mark) in [("holdfast:import:1", "x"), ("k", "9")] {
        let mut client = Client::new();
        client.run(&format!("SET {key} 5"));
        let (first, last) = (format!("SET {key} x IFEQ 5"), format!("SET {key} 9"));
        let answers = client.exec(&[], &[&first, "INCR n", "LPUSH n a", &last]);
        assert!(answers[0].2.starts_with("*4\r\n+OK\r\n:1\r\n-WRONGTYPE"), "{answers:?}");
        assert_eq!(client.run(&format!("GET {key}")), format!("$1\r\n{mark}\r\n"));
    }
}

#[test]
fn select_inside_exec_lasts_to_its_end() {
    let mut client = Client::new();
    let commands = ["SET k 0", "SELECT 3", "SET k 3", "SELECT 99", "SELECT x", "GET k"];
    assert_eq!(
        client.exec(&[], &commands)[0].2,
        "*6\r\n+OK\r\n+OK\r\n+OK\r\n-ERR DB index is out of range\r\n\
         -ERR value is not an integer or out of range\r\n$1\r\n3\r\n"
    );
    assert_eq!(client.run("GET k"), "$1\r\n0\r\n");
}

#[test]
fn watches_see_every_kind_of_change() {
    for change in [
        "SET k 2",
        "DEL k",
        "RENAME k other",
        "EXPIRE k 100",
        "FLUSHALL",
        "SWAPDB 0 1",
        "APPEND k x",
    ] {
        let mut client = Client::new();
        client.run("SET k 1");
        let watch = client.watch("k");
        client.run(change);
        assert_eq!(client.exec(&[watch], &["GET k"])[0].2, "*-1\r\n", "{change}");
    }
    let mut client = Client::new();
    client.run("SET k 1 PX 50");
    let watch = client.watch("k");
    client.shard.time_ms += 100;
    client.own(RecordOp::Expire, 0, &encode("k"));
    assert_eq!(client.exec(&[watch], &["GET k"])[0].2, "*-1\r\n");
}

#[test]
fn no_busy_key_keeps_others_from_their_transactions() {
    let mut client = Client::new();
    client.run("SET busy 0");
    let busy = client.watch("busy");
    let shares = |key: &String| client.watch(key).0 as u16 == busy.0 as u16;
    let other = (0..).map(|number| format!("k{number}")).find(shares).unwrap();
    let watch = client.watch(&other);
    client.run("INCR busy");
    assert_eq!(client.exec(&[watch], &["EXISTS none"])[0].2, "*1\r\n:0\r\n");
    assert_eq!(client.exec(&[busy], &["EXISTS none"])[0].2, "*-1\r\n");
    client.run(&format!("SET {other} 1"));
    assert_eq!(client.exec(&[watch], &["EXISTS none"])[0].2, "*-1\r\n");
}

#[test]
fn a_watch_ends_with_its_keys_time() {
    let mut client = Client::new();
    client.run("SET later 1 PX 5000");
    client.run("SET k 1 PX 50");
    let watches = client.watches("none k later");
    client.shard.time_ms += 48;
    assert_eq!(client.exec(&watches, &["EXISTS k"])[0].2, "*1\r\n:1\r\n");
    assert_eq!(client.exec(&watches, &["EXISTS k"])[0].2, "*-1\r\n");
}

#[test]
fn the_reads_of_a_slow_transaction_are_all_answered() {
    let mut client = Client::new();
    client.run(&format!("SET {} 1", "a".repeat(100)));
    let slow = format!("KEYS *[{}]", "b".repeat(1 << 20));
    assert_eq!(client.exec(&[], &[&slow, &slow])[0].2, "*2\r\n*0\r\n*0\r\n");
}
