//! The rounds, on engines that each have a follower.

use crate::Gate;
use crate::testing::*;
use bytes::Bytes;
use holdfast_proto::frame::ReadHeader;
use holdfast_proto::transaction::answer::Outcome;
use holdfast_proto::transaction::settle::Step;
use holdfast_proto::transaction::{
    self, Access, Changes, Claim, Commit, Finish, Id, Loan, Lock, Obstacle, Participant, Rank,
    STRAYED, Settle,
};
use holdfast_proto::v1::SlotRange;

const ID: Id = Id { worker: 1, number: 7, home: 0 };

struct Shard {
    client: Client,
    follower: Engine,
}

impl Shard {
    fn with(commands: &[&str]) -> Self {
        let mut shard =
            Self { client: Client::new(), follower: Engine::new(EngineConfig::default()) };
        commands.iter().for_each(|command| drop(shard.run(command)));
        shard
    }

    /// The next request of the client's worker; the follower must come to the same state.
    fn send(&mut self, op: RecordOp, body: &[u8]) -> (AnswerStatus, Vec<u8>) {
        let lane =
            self.client.shard.engine.lane_next(Slot::default(), WorkerId(self.client.worker));
        self.client.send(self.client.header(op, lane.unwrap_or(1)), body);
        let Standalone { engine, entry, out, .. } = &self.client.shard;
        self.follower.apply_entry(entry, &mut Outcomes::new()).unwrap();
        assert!(!engine.is_stale() && engine.digest() == self.follower.digest());
        out.iter().next().map(|(it, payload)| (it.status, payload.to_vec())).unwrap()
    }

    fn run(&mut self, command: &str) -> String {
        String::from_utf8(self.send(RecordOp::Command, &encode(command)).1).unwrap()
    }

    fn round(&mut self, op: RecordOp, message: &impl prost::Message) -> Outcome {
        let (_, answer) = self.send(op, &transaction::encode(message));
        transaction::decode::<transaction::Answer>(&answer).unwrap().outcome.unwrap()
    }

    fn lock(&mut self, lock: Lock) -> Outcome {
        self.round(RecordOp::Lock, &Lock { patience_ms: 250, loan_bytes_max: 1 << 20, ..lock })
    }

    fn lend(&mut self, key: &'static str, access: Access, commands: &[&str]) -> Loan {
        let claims = vec![Claim { db: 0, key: key.into(), access: access.into() }];
        match self.lock(Lock { id: Some(ID), commands: exec(commands), claims, ..Lock::default() })
        {
            Outcome::Locked(loan) => loan,
            other => panic!("{other:?}"),
        }
    }

    fn commit(&mut self, command: &str, loan: Loan) -> Outcome {
        let participants = vec![Participant { loan: Some(loan), ..Participant::default() }];
        let commit =
            Commit { id: Some(ID), commands: exec(&[command]), participants, ..Commit::default() };
        self.round(RecordOp::Commit, &commit)
    }

    fn settle(&mut self, step: Step) -> Outcome {
        self.round(RecordOp::Settle, &Settle { step: Some(step) })
    }

    fn finish(&mut self, decided: Outcome) -> Outcome {
        let Outcome::Committed(mut committed) = decided else { panic!("{decided:?}") };
        let Changes { slot, changes } = committed.parts.remove(0);
        self.settle(Step::Finish(Finish { id: Some(ID), slot, is_committed: true, changes }))
    }
}

fn exec(commands: &[&str]) -> Bytes {
    let head = [&[0, 0][..], &(commands.len() as u32).to_le_bytes()].concat();
    head.into_iter().chain(commands.iter().flat_map(|command| encode(command))).collect()
}

fn obstacle(obstacle: Obstacle) -> Outcome {
    Outcome::Obstacle(obstacle.into())
}

#[test]
fn a_locked_key_is_neither_read_nor_written_until_its_part_has_finished() {
    let (mut home, mut other) = (Shard::with(&["SET a 1 EX 100"]), Shard::with(&["SET b old"]));
    let loan = other.lend("b", Access::Existence, &[]);
    let decided = home.commit("RENAME a b", loan);
    assert_eq!(home.run("EXISTS a b"), ":0\r\n");
    other.client.restart();
    let read = ReadHeader {
        flags: 0,
        db: 0,
        slot: Slot::default(),
        tag: 0,
        depends_on_slot: Slot::default(),
        depends_on_seq: 0,
        op: ReadOp::Command,
    };
    let gates =
        ["GET b", "GET c"].map(|it| other.client.shard.engine.gate_of_read(&read, &encode(it)));
    assert_eq!(gates, [Gate::Locked, Gate::Open]);
    let waits = |(command, loans)| {
        other.client.shard.engine.lacks_acknowledged_write(&read, &encode(command), loans)
    };
    assert_eq!([("DBSIZE", 1), ("DBSIZE", 0), ("GET c", 1)].map(waits), [true, false, false]);
    assert_eq!(other.send(RecordOp::Command, &encode("DEL c b")).0, AnswerStatus::Moving);
    other.finish(decided);
    assert_eq!([other.run("GET b"), other.run("TTL b")], ["$1\r\n1\r\n", ":100\r\n"]);
}

#[test]
fn of_a_list_that_gets_an_element_nothing_travels() {
    let (mut home, mut other) = (Shard::with(&["RPUSH a x"]), Shard::with(&["RPUSH b 1 2"]));
    let loan = other.lend("b", Access::Push, &[]);
    assert!(loan.guests[0].entry.is_empty());
    other.finish(home.commit("LMOVE a b LEFT RIGHT", loan));
    assert_eq!(other.run("LRANGE b 1 -1"), "*2\r\n$1\r\n2\r\n$1\r\nx\r\n");
}

#[test]
fn a_transaction_that_was_asked_after_does_not_commit_any_more() {
    let mut home = Shard::with(&[]);
    assert_eq!(home.settle(Step::Resolve(ID)), obstacle(Obstacle::Aborted));
    home.client.restart();
    assert_eq!(home.commit("SET a 1", Loan::default()), obstacle(Obstacle::Aborted));
    assert_eq!(home.run("EXISTS a"), ":0\r\n");
}

#[test]
fn a_part_that_another_worker_has_finished_runs_once_and_keeps_its_replies() {
    let (mut home, mut other) = (Shard::with(&[]), Shard::with(&[]));
    let loan = other.lend("b", Access::Nothing, &["INCR n"]);
    let decided = home.commit("INCR m", loan);
    assert!(other.client.shard.engine.stalled_transactions(u64::MAX).is_some());
    (home.client.worker, other.client.worker) = (2, 2);
    other.finish(home.settle(Step::Resolve(ID)));
    assert_eq!(other.client.shard.engine.stalled_transactions(u64::MAX), None);
    other.client.worker = 1;
    assert_eq!(other.finish(decided), Outcome::Finished("*1\r\n:1\r\n".into()));
    assert_eq!(other.run("GET n"), "$1\r\n1\r\n");
}

#[test]
fn a_lock_waits_only_for_lower_ranks_which_are_turned_away_meanwhile() {
    let mut shard = Shard::with(&[]);
    let mut lock = |number, rank: Rank, command| {
        let id = Some(Id { number, ..ID });
        shard.lock(Lock { id, rank: rank.into(), commands: exec(&[command]), ..Lock::default() })
    };
    assert_eq!(lock(1, Rank::Ordinary, "INCR a"), Outcome::Locked(Loan::default()));
    assert_eq!(lock(2, Rank::Ordinary, "INCR a"), obstacle(Obstacle::Conflict));
    assert_eq!(lock(3, Rank::Urgent, "INCR a"), obstacle(Obstacle::Wait));
    assert_eq!(lock(4, Rank::Ordinary, "INCR b"), obstacle(Obstacle::Reserved));
}

#[test]
fn a_part_that_would_overdraw_the_memory_is_refused_before_it_is_staged() {
    let mut shard = Shard::with(&[]);
    shard.client.room = Some(1 << 20);
    let lock =
        Lock { id: Some(ID), commands: exec(&["SETRANGE a 500000000 x"]), ..Lock::default() };
    let (_, answer) = shard.send(RecordOp::Lock, &transaction::encode(&lock));
    assert!(answer.starts_with(b"-EXECABORT Transaction discarded because of: OOM"));
}

#[test]
fn a_script_waits_for_any_lock_in_its_slot() {
    let mut shard = Shard::with(&[]);
    shard.lock(Lock {
        id: Some(ID),
        commands: exec(&["DEL b"]),
        slots: vec![0],
        ..Lock::default()
    });
    assert_eq!(
        shard.send(RecordOp::Command, &encode("EVAL return(1) 1 a")).0,
        AnswerStatus::Moving
    );
}

#[test]
fn a_script_that_strays_after_it_has_written_leaves_nothing() {
    let mut shard =
        Shard::with(&["RPUSH {a}list 1 2", "SETRANGE {a}raw 0 x", "SET {a}old v EX 100"]);
    shard.client.flags = flags::OWN_SLOTS;
    let script = "redis.call('lpop',KEYS[1],2);redis.call('set','{a}raw',1);redis.call('del','{a}old');\
                  redis.call('sadd','{a}new',1);redis.call('get','b')";
    assert_eq!(shard.run(&format!("EVAL {script} 1 {{a}}list")), format!("-{STRAYED}\r\n"));
    let seen = ["LLEN {a}list", "OBJECT ENCODING {a}raw", "TTL {a}old", "EXISTS {a}new"];
    assert_eq!(seen.map(|it| shard.run(it)), [":2\r\n", "$3\r\nraw\r\n", ":100\r\n", ":0\r\n"]);
}

#[test]
fn a_run_at_home_names_all_keys_that_it_lacks() {
    let mut home = Shard::with(&[]);
    let own = u32::from(Slot::of_key(b"a").get());
    let script = "EVAL redis.call('incr','a');redis.call('get','b');redis.call('del','c') 0";
    let owned = vec![SlotRange { first: own, last: own }];
    let commit = Commit { id: Some(ID), commands: exec(&[script]), owned, ..Commit::default() };
    let Outcome::Needs(needs) = home.round(RecordOp::Commit, &commit) else { panic!("it has run") };
    let needs: Vec<_> = needs.claims.iter().map(|it| (&it.key[..], it.access())).collect();
    assert_eq!(needs, [(&b"b"[..], Access::Value), (b"c", Access::Existence)]);
    assert_eq!(home.run("EXISTS a"), ":0\r\n");
}
