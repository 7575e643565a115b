//! Exactly once, and in the order of each client.

use crate::testing::*;
use holdfast_proto::frame::{BatchHeader, Predecessor};

#[test]
fn a_quarantined_record_takes_its_place() {
    let mut client = Client::new();
    client.run("SET a 1");
    let header = client.header(RecordOp::Command, 2);
    let time_ms = client.shard.time_ms + 1;
    let batch = BatchHeader { level: crate::LEVEL, count: 1, time_ms, seed: 0, grow_to: 0 };
    client.shard.out.clear();
    client.shard.engine.refuse(&batch, &header, "ERR no", &mut client.shard.out);
    let answered: Vec<_> =
        client.shard.out.iter().map(|(c, text)| (c.tag, text.to_vec())).collect();
    assert_eq!(answered, [(2, b"-ERR no\r\n".to_vec())]);
    // What waits for an earlier one was never tried: it comes again, behind that one.
    let after = Some(Predecessor { slot: Slot::of_key(b"a"), seq: 2 });
    let early = RecordHeader { after, first_unacked: 2, ..client.header(RecordOp::Command, 3) };
    client.shard.out.clear();
    client.shard.engine.refuse(&batch, &early, "ERR no", &mut client.shard.out);
    let status: Vec<_> = client.shard.out.iter().map(|(completion, _)| completion.status).collect();
    assert_eq!(status, [AnswerStatus::Busy]);
    // It is not executed when it is sent again, and what follows is.
    assert_eq!(client.send(header, &encode("RPUSH k x"))[0].2, "-ERR no\r\n");
    client.next = 3;
    assert_eq!(client.run("RPUSH k y"), ":1\r\n");
}

#[test]
fn a_repeated_record_gets_the_kept_reply() {
    let mut client = Client::new();
    assert_eq!(client.run("INCR n"), ":1\r\n");
    assert_eq!(client.run("GETSET n 7"), "$1\r\n1\r\n");
    for restarted in [false, true] {
        for (seq, text) in [(1, ":1\r\n"), (2, "$1\r\n1\r\n")] {
            // The worker has not confirmed anything yet.
            let header =
                RecordHeader { first_unacked: 1, tag: 99, ..client.header(RecordOp::Command, seq) };
            let answers = client.send(header, &encode("SET n 0"));
            if seq == 2 {
                assert_eq!(answers, [reply(99, text)], "restarted: {restarted}");
            } else {
                // Record 2 said that 1 was answered.
                assert_eq!(answers[0].1, AnswerStatus::Reply);
                assert!(answers[0].2.starts_with("-ERR"), "{answers:?}");
            }
        }
        client.restart();
    }
    assert_eq!(client.run("GET n"), "$1\r\n7\r\n");
}

#[test]
fn errors_use_their_seq() {
    let mut client = Client::new();
    assert!(client.run("GET").starts_with("-ERR wrong number of arguments for 'get'"));
    assert!(client.run("NOSUCH a").starts_with("-ERR unknown command 'NOSUCH'"));
    assert_eq!(client.shard.engine.lane_next(Slot::default(), WorkerId(1)), Some(3));
}

#[test]
fn a_gap_is_refused() {
    let mut client = Client::new();
    client.run("SET k 1");
    let header = client.header(RecordOp::Command, 3);
    let answers = client.send(header, &encode("SET k 3"));
    assert_eq!(answers[0].1, AnswerStatus::Gap);
    assert_eq!(client.shard.out.buf, 2u64.to_le_bytes());
    assert_eq!(client.run("GET k"), "$1\r\n1\r\n");
}

#[test]
fn a_record_is_not_executed_before_its_clients_earlier_one() {
    let mut client = Client::new();
    let (first, second) = (Slot::of_key(b"a"), Slot::of_key(b"b"));
    let record = |slot, seq, after| {
        let header = Client::new().header(RecordOp::Command, seq);
        RecordHeader { slot, after, ..header }
    };
    let after = Some(Predecessor { slot: first, seq: 1 });
    let [earlier, later] = ["APPEND b 1", "APPEND b 2"].map(encode);
    // The first one was refused on its way; so is the second, and keeps its place.
    let busy = [(1, AnswerStatus::Busy, String::new())];
    assert_eq!(client.send(record(second, 1, after), &later), busy);
    assert_eq!(client.send(record(first, 1, None), &earlier), [reply(1, ":1\r\n")]);
    assert_eq!(client.send(record(second, 1, after), &later), [reply(1, ":2\r\n")]);
    // What was executed is answered, whatever it was to wait for.
    let missing = Some(Predecessor { slot: first, seq: 9 });
    assert_eq!(client.send(record(second, 1, missing), &later), [reply(1, ":2\r\n")]);
    assert_eq!(client.read(1, "GET b").1, "$2\r\n12\r\n");
}

#[test]
fn an_unknown_lane_begins_at_1_only() {
    let mut client = Client::new();
    let header = client.header(RecordOp::Command, 2);
    assert_eq!(client.send(header, &encode("SET k 1"))[0].1, AnswerStatus::SessionExpired);
    let overtaking = RecordHeader { first_unacked: 1, ..header };
    assert_eq!(client.send(overtaking, &encode("SET k 1"))[0].1, AnswerStatus::Gap);
    assert_eq!(client.run("SET k 1"), "+OK\r\n");
    client.own(RecordOp::RetireWorker, 0, &workers(1));
    assert_eq!(client.all("SET k 2")[0].1, AnswerStatus::SessionExpired);
    client.next = 1;
    assert_eq!(client.all("SET k 2")[0].1, AnswerStatus::SessionExpired);
    client.worker = 2;
    client.next = 1;
    assert_eq!(client.run("GET k"), "$1\r\n1\r\n");
}

#[test]
fn after_a_recovery_no_session_and_no_watched_version_holds() {
    let mut client = Client::new();
    assert_eq!(client.run("SET k 1"), "+OK\r\n");
    let (index, version) = client.watch("k");
    // It changed once more, and that is lost: the next change must not bring this version back.
    let lost = (index, version + 1);
    assert_eq!(client.all("BLPOP a 0"), blocked(2));
    let told = client.own(RecordOp::Recover, 0, &[]);
    assert_eq!(told, [(2, AnswerStatus::SessionExpired, String::new())]);
    assert_eq!(client.all("SET k 2")[0].1, AnswerStatus::SessionExpired);
    (client.worker, client.next) = (client.worker + 1, 1);
    assert_eq!(client.run("SET k 2"), "+OK\r\n");
    for watched in [(index, version), lost] {
        assert_eq!(client.exec(&[watched], &["SET k 3"])[0].2, "*-1\r\n");
    }
    client.restart();
    assert_eq!(client.run("GET k"), "$1\r\n2\r\n");
}

#[test]
fn who_waits_is_told_when_its_session_ends() {
    let mut client = Client::new();
    assert_eq!(client.all("BLPOP a 0"), blocked(1));
    assert_eq!(client.all("BLPOP b 1"), blocked(2));
    let worker = client.worker;
    let ended = |tag| (tag, AnswerStatus::SessionExpired, String::new());
    let told = client.own(RecordOp::RetireWorker, 0, &workers(worker));
    assert_eq!(told, [ended(1), ended(2)]);
    assert_eq!(client.own(RecordOp::RetireWorker, 0, &workers(worker)), []);
    // What comes now is not given to anybody.
    client.worker += 1;
    client.next = 1;
    assert_eq!(client.run("RPUSH a x"), ":1\r\n");
}

#[test]
fn writes_behind_long_replies_are_deferred() {
    use AnswerStatus::{Busy, Reply};
    let mut client = Client::new();
    client.run("SETRANGE long 20000000 x");
    assert_eq!(client.batch(&["GETEX long"; 5]), [Reply, Reply, Reply, Reply, Busy]);
    assert_eq!(client.batch(&["GETEX long"]), [Reply]);
}
