//! What the log carries, and what users get from a primary that executes first.

use super::shard::{Request, Shard, apply, encoded, of_words, read};
use holdfast_engine::{BusyScript, Kill, ReadOutcome, Server, replay};
use holdfast_proto::frame::{AnswerStatus, RecordOp};
use std::sync::Arc;

fn ops(entry: &[u8]) -> Vec<RecordOp> {
    replay::records(0, entry).unwrap().1.map(|record| record.unwrap().header.op).collect()
}

fn calls(entry: &[u8]) -> Vec<Vec<u8>> {
    let records = replay::records(0, entry).unwrap().1.map(Result::unwrap);
    records.flat_map(|record| replay::calls(record.body)).map(|(_, call)| call.to_vec()).collect()
}

fn eval(script: &str) -> Request {
    Request::of(RecordOp::Command, of_words(&["EVAL", script, "0"]))
}

#[test]
fn plain_writes_are_logged_as_they_came_and_scripts_as_their_writes() {
    let mut shard = Shard::new();
    shard.execute(&[Request::command("SET a 1"), Request::command("INCR a")]);
    shard.execute(&[eval("return redis.call('set', 'b', redis.call('get', 'a') + 1)")]);
    let entries = shard.commit();
    assert_eq!(ops(&entries[0]), [RecordOp::Command; 2]);
    assert_eq!(
        (ops(&entries[1]), calls(&entries[1])),
        (vec![RecordOp::Effects], vec![encoded("set b 3")])
    );
    shard.assert_equal();
}

#[test]
fn a_successor_has_the_answers_that_its_primary_gave() {
    let mut shard = Shard::new();
    let requests = [
        Request::command("BLPOP q 0"),
        eval("redis.call('rpush', 'q', 'job') return {1, 'two'}"),
        Request::transaction(&[], &[encoded("SADD s a b c"), encoded("SPOP s")]),
    ];
    let answers = shard.execute(&requests);
    assert_eq!(answers[2], (1, AnswerStatus::Reply, "*2 $1 q $3 job".to_owned()));
    let out = apply(&mut shard.replica, &shard.entries[0]);
    let text = |reply| String::from_utf8_lossy(reply).trim_end().replace("\r\n", " ");
    let again: Vec<_> = out.iter().map(|(it, reply)| (it.tag, it.status, text(reply))).collect();
    assert_eq!(again, answers);
}

#[test]
fn a_script_runs_to_its_end() {
    let mut shard = Shard::new();
    for from in (0..1_000_000).step_by(10_000) {
        let numbers: Vec<_> = (from + 1..=from + 10_000).map(|it| it.to_string()).collect();
        shard.run(&format!("RPUSH q {}", numbers.join(" ")));
    }
    assert_eq!(
        shard.eval("for i=1,500 do redis.call('lrem','q',1,i) end return redis.call('llen','q')"),
        ":999500"
    );
    assert_eq!(read(&mut shard.replica, 0, 0, "LINDEX q 0").1, "$3 501");
}

#[test]
fn a_script_that_is_killed_after_it_has_written_leaves_nothing() {
    let (mut shard, busy) = (Shard::new(), Arc::new(BusyScript::default()));
    shard.primary.report_scripts_to(Arc::clone(&busy));
    shard.run("SET a before");
    let reply = std::thread::scope(|scope| {
        scope.spawn(|| {
            while busy.progress() < 2 || busy.kill(false) != Kill::Done {
                std::thread::yield_now();
            }
        });
        shard.eval("redis.call('set', 'a', 'after') redis.call('set', 'b', 1) while true do end")
    });
    assert!(reply.starts_with("-ERR Script killed by user"), "{reply}");
    assert_eq!(read(&mut shard.replica, 0, 0, "MGET a b").1, "*2 $6 before $-1");
    shard.fail_over();
    assert!(shard.replica.is_stale() && shard.repair());
    shard.assert_equal();
}

#[test]
fn a_greedy_script_is_aborted_and_an_ordinary_error_keeps_its_writes() {
    let greedy = "for i = 1, 1e9 do redis.pcall('set', 'k' .. i, string.rep('x', 1e6)) end";
    for (room, effects_bytes_max) in [(Some(1 << 20), usize::MAX), (None, 4 << 20)] {
        let mut shard = Shard { room, effects_bytes_max, ..Shard::new() };
        assert!(shard.eval("redis.call('set', 'a', 1) error('no')").starts_with("-ERR"));
        assert!(!shard.primary.is_stale());
        let reply = shard.eval(greedy);
        assert!(reply.starts_with("-OOM Script stopped") && shard.primary.is_stale(), "{reply}");
        assert_eq!(read(&mut shard.replica, 0, 0, "KEYS *").1, "*1 $1 a");
    }
}

#[test]
fn what_a_script_overwrites_needs_no_memory() {
    let mut shard = Shard { room: Some(4 << 20), effects_bytes_max: usize::MAX, ..Shard::new() };
    let script = "local text = string.rep('x', 1e6) for i = 1, 100 do redis.call('set', 'a', text) end return 1";
    assert_eq!(shard.eval(script), ":1");
}

#[test]
fn libraries_and_interpreters_keep_their_state() {
    let mut shard = Shard::new();
    let code =
        "#!lua name=l\nlocal n = 0 redis.register_function('f', function() n = n + 1 return n end)";
    let load = Request::of(RecordOp::Command, of_words(&["FUNCTION", "LOAD", "REPLACE", code]));
    shard.send(load.clone());
    assert_eq!([shard.run("FCALL f 0"), shard.run("FCALL f 0")], [":1", ":2"]);
    shard.send(load);
    assert_eq!(shard.run("FCALL f 0"), ":1");
    shard.assert_equal();

    let both = shard.eval("math.randomseed(7) return {math.random(1e9), math.random(1e9)}");
    let first = shard.eval("math.randomseed(7) return math.random(1e9)");
    assert_eq!(format!("*2 {first} {}", shard.eval("return math.random(1e9)")), both);
    shard.eval("cjson.encode_number_precision(3)");
    assert_eq!(shard.eval("return cjson.encode(3.14159)"), "$4 3.14");
}

#[test]
fn what_a_library_keeps_survives_collections() {
    let mut shard = Shard::new();
    let code = "#!lua name=l\nlocal kept = {} redis.register_function('f', function() \
        local garbage = string.rep('x', 3e5) .. #kept \
        kept[#kept + 1] = {tostring(#kept) .. 'text'} kept[kept[#kept]] = #kept \
        for i = 1, #kept do assert(kept[i][1] == (i - 1) .. 'text' and kept[kept[i]] == i) end return #kept end)";
    shard.send(Request::of(RecordOp::Command, of_words(&["FUNCTION", "LOAD", code])));
    for count in 1..=600 {
        assert_eq!(shard.run("FCALL f 0"), format!(":{count}"));
    }
}

#[test]
fn publish_counts_its_receivers_in_transactions_and_scripts() {
    struct Listeners;
    impl Server for Listeners {
        fn receivers(&self, channel: &[u8], _: bool, _: &mut usize) -> u64 {
            channel.len() as u64
        }
        fn pubsub(&self, args: &[&[u8]], out: &mut Vec<u8>) {
            holdfast_proto::resp::encode::bulk(out, args[0]);
        }
        fn slowlog(&self, _: &[&[u8]], out: &mut Vec<u8>) {
            holdfast_proto::resp::encode::integer(out, 0);
        }
        fn edition(&self) -> holdfast_proto::command::Edition {
            Default::default()
        }
        fn status(&self) -> holdfast_engine::Status {
            Default::default()
        }
    }
    let mut shard = Shard::new();
    shard.primary.serve_in(Some(Arc::new(Listeners)));
    assert_eq!(shard.send(Request::transaction(&[], &[encoded("PUBLISH abc m")])), "*1 :3");
    assert_eq!(shard.eval("return redis.call('publish', 'ab', 'm')"), ":2");
    assert_eq!(shard.eval("return redis.call('pubsub', 'numpat')"), "$6 numpat");
}

#[test]
fn watch_fails_only_if_its_key_has_changed() {
    let mut shard = Shard::new();
    shard.run("MSET a 1 b 1");
    let watches = ["a", "b", "missing"].map(|key| shard.watch(key));
    let passes = |shard: &mut Shard| {
        watches
            .each_ref()
            .map(|it| shard.send(Request::transaction(it, &[encoded("INCR n")])) != "*-1")
    };
    shard.eval("for i = 1, 400000 do redis.call('set', 'other' .. i, 1) end");
    assert_eq!(passes(&mut shard), [true; 3]);
    shard.run("SET a 2");
    shard.watch("a");
    assert_eq!(passes(&mut shard), [false, true, true]);
    shard.run("FLUSHDB");
    assert_eq!(passes(&mut shard), [false, false, true]);
    shard.send(Request { db: 1, ..Request::command("SET missing 1") });
    assert_eq!(passes(&mut shard), [false, false, true]);
    shard.run("SWAPDB 0 1");
    assert_eq!(passes(&mut shard), [false; 3]);
}

#[test]
fn a_recovery_fails_a_watch_though_its_key_is_watched_again() {
    let mut shard = Shard::new();
    let before = shard.watch("a");
    shard.execute(&[Request { own_tag: Some(0), ..Request::of(RecordOp::Recover, Vec::new()) }]);
    shard.watch("a");
    assert_eq!(shard.send(Request::transaction(&before, &[encoded("INCR n")])), "*-1");
}

#[test]
fn a_key_that_only_an_uncommitted_time_has_expired_is_dirty() {
    let mut shard = Shard::new();
    shard.run("SET a 1 PX 10");
    shard.time_ms += 20;
    shard.execute(&[Request::command("SET b 1")]);
    let outcome =
        |shard: &mut Shard, command| read(&mut shard.primary, shard.time_ms, 0, command).0;
    let outcomes =
        ["GET a", "GET b", "GET c", "DBSIZE"].map(|command| outcome(&mut shard, command));
    assert_eq!(
        outcomes,
        [ReadOutcome::Dirty, ReadOutcome::Dirty, ReadOutcome::Done, ReadOutcome::Dirty]
    );
    shard.commit();
    assert_eq!(outcome(&mut shard, "GET a"), ReadOutcome::Done);
}

#[test]
fn a_patch_has_only_the_stale_keys_and_a_lost_flush_needs_a_reload() {
    let mut shard = Shard::new();
    shard.eval("for i = 1, 1000 do redis.call('set', 'k' .. i, string.rep('x', 1000)) end");
    shard.execute(&[Request::command("DEL k1"), Request::command("SET new 1")]);
    shard.fail_over();
    let request = shard.replica.patch_request().unwrap();
    assert!(shard.primary.make_patch(&request, usize::MAX).unwrap().len() < 20_000);
    assert!(shard.primary.make_patch(&request, 500).is_none());
    assert!(shard.repair());
    shard.assert_equal();

    shard.execute(&[Request::command("FLUSHALL")]);
    shard.fail_over();
    assert!(!shard.repair());
}
