//! One transaction over shards, as its proxy conducts it: `Lock` at the participants, `Commit` at the home, `Finish` at the
//! participants.
//!
//! Until `Commit` is sent the proxy may abort by itself. From then on only the home knows. Whatever is given up here is left
//! to [`super::recovery`], which the shards ask for.

use super::plan::{Lessons, Plan, Work};
use super::recovery::release;
use super::{CrossShard, Ended, Purpose, submit_round};
use crate::core::base::Base;
use crate::core::commands::exec_body::encode_exec;
use crate::core::commands::tracking;
use crate::core::index::ShardIndex;
use crate::core::respond;
use crate::core::upstream::{Asker, Owner};
use bytes::{Bytes, BytesMut};
use holdfast_proto::frame::{RecordOp, flags};
use holdfast_proto::resp::encode;
use holdfast_proto::transaction::answer::Outcome;
use holdfast_proto::transaction::{
    self, Answer, Changes, Commit, Committed, Id, Loan, Lock, Obstacle, Participant, Rank,
    VALUES_BYTES_MAX, Watch,
};
use holdfast_proto::v1;
use std::collections::BTreeSet;

/// For all locks to come. It doubles every second time that it was not enough though the shards were there, up to 8 s.
/// If the proxy stops, its keys stay locked for twice as long.
const PATIENCE_MS: u32 = 250;
const DOUBLINGS_MAX: u32 = 5;
/// After so many conflicts, or runs that lacked keys, a transaction's locks are urgent.
const SETBACKS_BEFORE_URGENT: u32 = 3;
/// The pause after a conflict is random, and doubles up to this.
const PAUSE_US_MAX: u64 = 64_000;
/// A transaction that keeps losing while all shards are there is given up after so many hold deadlines.
const DEADLINES_MAX: u64 = 6;
/// A script may find so many times that it needs keys which follow from those that it has.
const RUNS_MAX: u32 = 1_000;
/// A shard that would lend more than this becomes the home instead, once.
const LIGHT_LOAN_BYTES: usize = 64 << 10;

const STAYED_LOCKED: &str =
    "TRYAGAIN Keys on several shards stayed locked; the command was not executed";
const TOO_DEEP: &str =
    "ERR The script goes from key to key on other shards too often; nothing was executed";
const REPLY_LOST: &str =
    "ERR the transaction was executed, but a shard has no primary or has lost its reply";
const TORN: &str = "OUTCOMEUNKNOWN A shard's part of this write has ended its primary; the other parts were executed";
const DISCARDED: &[u8] = b"-EXECABORT Transaction discarded because of: ";

pub(super) struct Transaction {
    asker: Asker,
    purpose: Purpose,
    work: Work,
    lessons: Lessons,
    /// The home is where it stays, however much the others lend.
    is_home_fixed: bool,
    plan: Plan,
    /// Under which the plan was made.
    layout: u64,
    /// Of the present attempt.
    id: Id,
    /// The slots that name the parts which may be locked under that id.
    locked: BTreeSet<u32>,
    loans_bytes: usize,
    phase: Phase,
    phase_us: u64,
    /// From when its hold deadline counts.
    begun_us: u64,
    setbacks: u32,
    timeouts: u32,
    runs: u32,
}

enum Phase {
    /// Its client's earlier commands are not all answered.
    Behind,
    Queued,
    Paused {
        until_us: u64,
    },
    Locking {
        /// By part; `None` until it has locked.
        loans: Vec<Option<Loan>>,
        unanswered: usize,
        /// Parts that are asked again at the next tick.
        waiting: Vec<usize>,
        /// The attempt has failed, and ends when all have answered.
        setback: Option<Setback>,
    },
    Committing,
    Finishing {
        /// By part.
        replies: Vec<Bytes>,
        changes: Vec<Changes>,
        unanswered: usize,
        /// Some part may not have finished.
        is_open: bool,
    },
}

/// Why an attempt ends.
enum Setback {
    /// Another is made soon.
    Again,
    /// Likewise, but it has lost against another transaction.
    Conflict,
    /// That shard is to be the home.
    Heavy(ShardIndex),
    /// The client is told this.
    Reply(Bytes),
}

impl Transaction {
    fn rank(&self) -> Rank {
        let is_urgent = self.setbacks + self.runs >= SETBACKS_BEFORE_URGENT;
        self.plan.rank.max(if is_urgent { Rank::Urgent } else { Rank::Ordinary })
    }

    fn patience_ms(&self) -> u32 {
        PATIENCE_MS << (self.timeouts / 2).min(DOUBLINGS_MAX)
    }

    fn changed_watch(&self) -> Setback {
        let mut reply = BytesMut::new();
        encode::null_array(&mut reply, self.work.flags & flags::RESP3 != 0);
        Setback::Reply(reply.freeze())
    }

    fn setback_by(&self, obstacle: Obstacle) -> Setback {
        match obstacle {
            Obstacle::Aborted | Obstacle::Reserved => Setback::Again,
            Obstacle::Conflict | Obstacle::Wait => Setback::Conflict,
            Obstacle::Watch => self.changed_watch(),
            Obstacle::TooLarge => failure(transaction::TOO_LARGE),
        }
    }

    fn lock(&self, part: usize) -> Lock {
        let of = &self.plan.parts[part];
        let is_home = part == 0;
        let loan_bytes_max = if self.is_home_fixed { VALUES_BYTES_MAX } else { LIGHT_LOAN_BYTES };
        Lock {
            id: Some(self.id),
            slot: of.slot,
            slots: of.slots.clone(),
            rank: self.rank().into(),
            patience_ms: self.patience_ms(),
            watches: of
                .watches
                .iter()
                .map(|it| Watch { index: it.index, version: it.version })
                .collect(),
            commands: if is_home { encode_exec(std::iter::empty(), &[]) } else { of.body(&[]) },
            is_single: self.work.is_single,
            claims: if is_home { of.all_claims(self.work.db) } else { of.claims.clone() },
            patterns: if is_home { Vec::new() } else { self.lessons.patterns.clone() },
            loan_bytes_max: loan_bytes_max as u32,
        }
    }
}

fn failure(error: &str) -> Setback {
    Setback::Reply(respond::error_bytes(error))
}

pub(super) fn outcome_of(payload: &[u8]) -> Option<Outcome> {
    transaction::decode::<Answer>(payload)?.outcome
}

fn obstacle(number: i32) -> Obstacle {
    Obstacle::try_from(number).unwrap_or_default()
}

impl CrossShard {
    pub(super) fn begin_transaction(
        &mut self,
        base: &mut Base,
        asker: Asker,
        purpose: Purpose,
        work: Work,
        home: Option<ShardIndex>,
    ) {
        let lessons = Lessons::with_home(home);
        let plan = match Plan::new(&base.locator(), &work, &lessons) {
            Ok(plan) => plan,
            Err(error) => {
                return self.deliver_across(
                    base,
                    asker,
                    purpose,
                    work,
                    base.now_us,
                    respond::error_bytes(error),
                );
            }
        };
        let held_us = base.clients.get(asker.client).and_then(|client| client.held_since_us);
        let number = self.next_number();
        let transaction = Transaction {
            asker,
            purpose,
            work,
            lessons,
            is_home_fixed: home.is_some(),
            plan,
            layout: self.layout,
            id: Id::default(),
            locked: BTreeSet::new(),
            loans_bytes: 0,
            phase: Phase::Behind,
            phase_us: base.now_us,
            begun_us: held_us.unwrap_or(base.now_us),
            setbacks: 0,
            timeouts: 0,
            runs: 0,
        };
        base.stats.cross_shard_transactions += 1;
        self.transactions.insert(number, transaction);
        self.queue_if_first(base, number);
    }

    /// Whether this worker is still at work on that attempt.
    pub(super) fn conducts(&self, base: &Base, id: Id) -> bool {
        id.worker == base.upstream.worker().0 && self.transactions.values().any(|it| it.id == id)
    }

    fn transaction(&mut self, number: u64) -> &mut Transaction {
        self.transactions.get_mut(&number).expect("it ends after its last answer")
    }

    fn enter(&mut self, base: &Base, number: u64, phase: Phase) {
        let now_us = base.now_us;
        let transaction = self.transaction(number);
        (transaction.phase, transaction.phase_us) = (phase, now_us);
    }

    fn queue_if_first(&mut self, base: &mut Base, number: u64) {
        let transaction = &self.transactions[&number];
        let client =
            base.clients.of_generation(transaction.asker.client, transaction.asker.generation);
        if client.is_some_and(|client| !client.is_first_reply(transaction.asker.reply)) {
            return base.upstream.hurry_up();
        }
        let keys = std::mem::take(&mut self.transaction(number).plan.keys);
        self.enter(base, number, Phase::Queued);
        if self.queue.join(number, keys) {
            self.attempt(base, number);
        }
    }

    /// Those behind it begin later: each may end at once, and there may be thousands.
    fn leave_queue(&mut self, base: &Base, number: u64) {
        for next in self.queue.leave(number) {
            self.enter(base, next, Phase::Paused { until_us: 0 });
            self.ready.push(next);
        }
    }

    /// Begins one whose turn has come; false if there is none.
    pub(crate) fn begin_ready_transaction(&mut self, base: &mut Base) -> bool {
        let Some(number) = self.ready.pop() else { return false };
        let transaction = self.transactions.get(&number);
        if transaction.is_some_and(|it| matches!(it.phase, Phase::Paused { .. })) {
            self.attempt(base, number);
        }
        true
    }

    /// Begins with the locks, if the shards are there.
    fn attempt(&mut self, base: &mut Base, number: u64) {
        let (layout, transaction) = (self.layout, &self.transactions[&number]);
        if !base.clients.is_connected(transaction.asker) {
            return self.set_back(base, number, failure(respond::SHARD_DOWN));
        }
        if transaction.work.layout != layout && !transaction.work.watches.is_empty() {
            return self.set_back(base, number, transaction.changed_watch());
        }
        if transaction.layout != layout && !self.plan_again(base, number) {
            return;
        }
        let transaction = &self.transactions[&number];
        // The others' keys are not locked for a shard that will not answer.
        let is_away =
            |shard| base.upstream.map().is_down(shard) || base.upstream.has_no_room(shard);
        if transaction.plan.parts.iter().any(|part| is_away(part.shard)) {
            self.leave_queue(base, number);
            return self.set_back(base, number, Setback::Again);
        }
        if transaction.locked.is_empty() {
            let (worker, home) = (base.upstream.worker().0, transaction.plan.parts[0].slot);
            let id = Id { worker, number: self.next_number(), home };
            self.transaction(number).id = id;
        }
        let transaction = self.transaction(number);
        // The home checks its own keys when it commits, unless the transaction must not lose any more.
        let first = usize::from(transaction.rank() == Rank::Ordinary);
        let count = transaction.plan.parts.len();
        let loans = (0..count).map(|part| (part < first).then(Loan::default)).collect();
        let (unanswered, waiting) = (count - first, Vec::new());
        self.enter(base, number, Phase::Locking { loans, unanswered, waiting, setback: None });
        (first..count).for_each(|part| self.send_lock(base, number, part));
        self.end_locking(base, number);
    }

    /// False: there is no plan, and the transaction has ended.
    fn plan_again(&mut self, base: &mut Base, number: u64) -> bool {
        let (layout, transaction) = (self.layout, &self.transactions[&number]);
        match Plan::new(&base.locator(), &transaction.work, &transaction.lessons) {
            Ok(plan) => {
                let transaction = self.transaction(number);
                (transaction.plan, transaction.layout) = (plan, layout);
                true
            }
            Err(error) => {
                self.set_back(base, number, failure(error));
                false
            }
        }
    }

    fn send_own(&self, base: &mut Base, number: u64, part: usize, op: RecordOp, body: Bytes) {
        let transaction = &self.transactions[&number];
        let (slot, work) = (transaction.plan.parts[part].slot, &transaction.work);
        // So that the ACL log hears of what its scripts may not do.
        let asker = (op == RecordOp::Commit).then_some(transaction.asker);
        let owner = Owner::Transaction { number, part: part as u32, asker };
        submit_round(base, owner, (op, slot), (work.db, work.flags), body);
    }

    fn send_lock(&mut self, base: &mut Base, number: u64, part: usize) {
        let transaction = self.transaction(number);
        let lock = transaction.lock(part);
        transaction.locked.insert(lock.slot);
        self.send_own(base, number, part, RecordOp::Lock, transaction::encode(&lock));
    }

    /// A shard has answered a round, or was given up.
    pub(crate) fn round_answered(
        &mut self,
        base: &mut Base,
        number: u64,
        part: usize,
        payload: &[u8],
    ) {
        match self.transaction(number).phase {
            Phase::Locking { .. } => self.lock_answered(base, number, part, payload),
            Phase::Committing => self.commit_answered(base, number, payload),
            _ => self.finish_answered(base, number, part, payload),
        }
    }

    fn lock_answered(&mut self, base: &mut Base, number: u64, part: usize, payload: &[u8]) {
        let (all_bytes, bytes_max) = (self.loans_bytes, base.clients.budget.bytes_max);
        let transaction = self.transaction(number);
        // What the others keep counts, so that one of any size can end.
        let is_crowded =
            payload.len() > LIGHT_LOAN_BYTES && all_bytes - transaction.loans_bytes > bytes_max;
        let answer = match outcome_of(payload) {
            Some(Outcome::Locked(_)) if is_crowded => Err(Setback::Again),
            Some(Outcome::Locked(_))
                if transaction.loans_bytes + payload.len() > VALUES_BYTES_MAX =>
            {
                Err(failure(transaction::TOO_LARGE))
            }
            Some(Outcome::Locked(loan)) => Ok(Some(loan)),
            Some(Outcome::Obstacle(it)) => match obstacle(it) {
                Obstacle::Wait => Ok(None),
                Obstacle::TooLarge if !transaction.is_home_fixed => {
                    Err(Setback::Heavy(transaction.plan.parts[part].shard))
                }
                other => Err(transaction.setback_by(other)),
            },
            _ if respond::is_outdated(payload) => Err(Setback::Again),
            // Whether it has locked is unknown, but nothing is executed.
            _ if payload.starts_with(b"-OUTCOMEUNKNOWN") => Err(failure(respond::SHARD_DOWN)),
            _ if respond::is_lost(payload) => Err(Setback::Again),
            _ => Err(Setback::Reply(Bytes::copy_from_slice(payload))),
        };
        let Phase::Locking { loans, unanswered, waiting, setback } = &mut transaction.phase else {
            return;
        };
        *unanswered -= 1;
        match answer {
            Ok(Some(loan)) => {
                loans[part] = Some(loan);
                transaction.loans_bytes += payload.len();
                self.loans_bytes += payload.len();
            }
            Ok(None) => {
                waiting.push(part);
                base.upstream.hurry_up();
            }
            Err(_) if matches!(setback, Some(Setback::Reply(_))) => {}
            Err(why) => *setback = Some(why),
        }
        self.end_locking(base, number);
    }

    fn end_locking(&mut self, base: &mut Base, number: u64) {
        let layout = self.layout;
        let transaction = self.transaction(number);
        let Phase::Locking { loans, unanswered, waiting, setback } = &mut transaction.phase else {
            return;
        };
        if transaction.layout != layout {
            setback.get_or_insert(Setback::Again);
        }
        if let Some(setback) = setback.take_if(|_| *unanswered == 0) {
            self.set_back(base, number, setback);
        } else if setback.is_some() {
            // Nobody is kept waiting for a shard that is slow.
            let parts = transaction.plan.parts.iter().zip(loans);
            let held: Vec<u32> =
                parts.filter(|(_, loan)| loan.is_some()).map(|(it, _)| it.slot).collect();
            let held: Vec<u32> =
                held.into_iter().filter(|slot| transaction.locked.remove(slot)).collect();
            let id = transaction.id;
            held.into_iter().for_each(|slot| release(base, id, slot));
        } else if *unanswered == 0 && waiting.is_empty() {
            let loans = std::mem::take(loans);
            self.send_commit(base, number, loans);
        }
    }

    fn send_commit(&mut self, base: &mut Base, number: u64, loans: Vec<Option<Loan>>) {
        let transaction = &self.transactions[&number];
        let (plan, has_everything) = (&transaction.plan, transaction.plan.rank == Rank::Everything);
        let owned = |shard: ShardIndex, is_needed: bool| -> Vec<v1::SlotRange> {
            let id = base.upstream.map().id_of(shard).0;
            let info = base.topology.shards.iter().find(|info| info.id == id && is_needed);
            info.map_or_default(|info| info.slots.clone())
        };
        let participants = plan.parts.iter().zip(loans).skip(1).map(|(part, loan)| Participant {
            slot: part.slot,
            loan,
            owned: owned(part.shard, plan.is_open && has_everything),
        });
        let home = &plan.parts[0];
        let commit = Commit {
            id: Some(transaction.id),
            patience_ms: transaction.patience_ms(),
            commands: home.body(&home.watches),
            is_single: transaction.work.is_single,
            participants: participants.collect(),
            owned: owned(home.shard, plan.is_open),
            rules: if plan.is_open {
                base.settings.colocation_rules.describe()
            } else {
                String::new()
            },
            has_everything,
            patterns: transaction.lessons.patterns.clone(),
        };
        self.enter(base, number, Phase::Committing);
        self.send_own(base, number, 0, RecordOp::Commit, transaction::encode(&commit));
    }

    fn commit_answered(&mut self, base: &mut Base, number: u64, payload: &[u8]) {
        self.return_loans(number);
        let (now_us, layout) = (base.now_us, self.layout);
        let transaction = self.transaction(number);
        let setback = match outcome_of(payload) {
            Some(Outcome::Committed(committed)) => {
                return self.send_finishes(base, number, committed);
            }
            Some(Outcome::Needs(_)) if transaction.runs >= RUNS_MAX => failure(TOO_DEEP),
            Some(Outcome::Needs(needs)) => {
                transaction.lessons.learn(needs);
                (transaction.runs, transaction.begun_us) = (transaction.runs + 1, now_us);
                (transaction.lessons.home, transaction.is_home_fixed) =
                    (Some(transaction.plan.parts[0].shard), true);
                // Its locks stay, or what it has learned might not hold any more.
                if transaction.layout == layout {
                    return if self.plan_again(base, number) {
                        self.attempt(base, number)
                    };
                }
                Setback::Again
            }
            Some(Outcome::Obstacle(it)) => transaction.setback_by(obstacle(it)),
            _ if respond::is_outdated(payload) => Setback::Again,
            // It was refused behind a script, which would hold up the question after its fate too.
            _ if payload.starts_with(b"-BUSY ") => Setback::Reply(Bytes::copy_from_slice(payload)),
            _ => {
                // Only the home knows what has happened.
                let (id, locked) = (transaction.id, std::mem::take(&mut transaction.locked));
                if !locked.is_empty() {
                    self.recoveries.recover(base, id, locked);
                }
                Setback::Reply(Bytes::copy_from_slice(payload))
            }
        };
        self.set_back(base, number, setback);
    }

    fn send_finishes(
        &mut self,
        base: &mut Base,
        number: u64,
        Committed { reply, parts: changes }: Committed,
    ) {
        let transaction = self.transaction(number);
        transaction.locked.clear();
        let count = transaction.plan.parts.len();
        let mut replies = vec![Bytes::new(); count];
        replies[0] = reply;
        // Whoever could tell that the participants have not finished waits for their locks.
        if count > 1 && transaction.plan.has_all_replies_at_home() {
            let id = transaction.id;
            self.recoveries.finish_parts(base, id, changes);
            return self.answer_transaction(base, number, &replies);
        }
        self.enter(
            base,
            number,
            Phase::Finishing { replies, changes, unanswered: count - 1, is_open: false },
        );
        (1..count).for_each(|part| self.send_finish(base, number, part));
        self.end_finishing(base, number);
    }

    fn send_finish(&mut self, base: &mut Base, number: u64, part: usize) {
        let transaction = self.transaction(number);
        let Phase::Finishing { changes, .. } = &transaction.phase else { return };
        let body = super::recovery::finish(transaction.id, changes[part - 1].clone(), true);
        self.send_own(base, number, part, RecordOp::Settle, body);
    }

    fn finish_answered(&mut self, base: &mut Base, number: u64, part: usize, payload: &[u8]) {
        if respond::is_outdated(payload) {
            return self.send_finish(base, number, part);
        }
        let transaction = self.transaction(number);
        let Phase::Finishing { replies, unanswered, is_open, .. } = &mut transaction.phase else {
            return;
        };
        *unanswered -= 1;
        match outcome_of(payload) {
            Some(Outcome::Finished(reply)) => replies[part] = reply,
            Some(_) => {}
            None => {
                *is_open = true;
                if respond::is_poisoned(payload) {
                    replies[part] = respond::error_bytes(TORN);
                }
            }
        }
        self.end_finishing(base, number);
    }

    fn end_finishing(&mut self, base: &mut Base, number: u64) {
        let transaction = &self.transactions[&number];
        let Phase::Finishing { replies, unanswered: 0, is_open, .. } = &transaction.phase else {
            return;
        };
        if replies.len() > 1 && !is_open {
            self.recoveries.note_finished(transaction.id);
        }
        self.answer_transaction(base, number, &replies.clone());
    }

    /// It is committed. A part that has not finished keeps its keys locked, so none of it is missed.
    fn answer_transaction(&mut self, base: &mut Base, number: u64, replies: &[Bytes]) {
        let transaction = &self.transactions[&number];
        let reply = transaction.plan.reply(&transaction.work, replies);
        // An error in the place of an array is about the whole.
        let error = replies.iter().find(|reply| reply.starts_with(b"-")).cloned();
        let written = transaction.plan.parts.iter().map(|part| part.shard);
        if let Some(client) =
            base.clients.of_generation(transaction.asker.client, transaction.asker.generation)
        {
            written.for_each(|shard| client.written_shards.insert(shard));
        }
        self.end_transaction(
            base,
            number,
            error.or(reply).unwrap_or_else(|| respond::error_bytes(REPLY_LOST)),
        );
    }

    /// The present attempt has not committed, and never will.
    fn set_back(&mut self, base: &mut Base, number: u64, setback: Setback) {
        self.return_loans(number);
        let transaction = self.transaction(number);
        let (id, locked) = (transaction.id, std::mem::take(&mut transaction.locked));
        locked.into_iter().for_each(|slot| release(base, id, slot));
        let (now_us, deadline_us) = (base.now_us, base.config.hold_deadline_us);
        let transaction = self.transaction(number);
        match setback {
            Setback::Reply(reply) => return self.end_transaction(base, number, reply),
            Setback::Heavy(home) => {
                (transaction.lessons.home, transaction.is_home_fixed) = (Some(home), true);
                return if self.plan_again(base, number) {
                    self.attempt(base, number)
                };
            }
            Setback::Conflict => transaction.setbacks += 1,
            Setback::Again => {}
        }
        let waited_us = now_us - transaction.begun_us;
        // Any shard may be the home of the transaction that has its keys. Short outages do not add up.
        let begun_us = transaction.begun_us;
        let is_overdue = |shard: &ShardIndex| base.upstream.is_overdue(*shard, begun_us);
        if waited_us >= DEADLINES_MAX * deadline_us
            || base.upstream.map().serving_shards().iter().any(is_overdue)
        {
            return self.give_up_transaction(base, number);
        }
        let until_us = now_us + base.rng.below((waited_us / 2).clamp(2_000, PAUSE_US_MAX));
        self.enter(base, number, Phase::Paused { until_us });
        base.upstream.hurry_up();
    }

    fn give_up_transaction(&mut self, base: &mut Base, number: u64) {
        let Transaction { plan, asker, begun_us, .. } = &self.transactions[&number];
        let is_down = plan.parts.iter().any(|part| base.upstream.map().is_down(part.shard));
        if let Some(client) = base.clients.of_generation(asker.client, asker.generation) {
            client.held_since_us.get_or_insert(*begun_us);
        }
        let error = if is_down { respond::SHARD_DOWN } else { STAYED_LOCKED };
        self.end_transaction(base, number, respond::error_bytes(error));
    }

    fn return_loans(&mut self, number: u64) {
        self.loans_bytes -= std::mem::take(&mut self.transaction(number).loans_bytes);
    }

    fn end_transaction(&mut self, base: &mut Base, number: u64, reply: Bytes) {
        self.leave_queue(base, number);
        let Some(ended) = self.transactions.remove(&number) else { return };
        // One command is refused as it would be by itself.
        let cause = reply.strip_prefix(DISCARDED).filter(|_| ended.work.is_single);
        let unwrapped = cause.map(|cause| [b"-", cause].concat());
        let reply = unwrapped.map_or(reply, Bytes::from);
        self.deliver_across(base, ended.asker, ended.purpose, ended.work, ended.begun_us, reply);
    }

    fn deliver_across(
        &mut self,
        base: &mut Base,
        asker: Asker,
        purpose: Purpose,
        work: Work,
        begun_us: u64,
        reply: Bytes,
    ) {
        let command = match purpose {
            Purpose::Client(command) => command,
            Purpose::Snapshot(read) => return self.ended.push_back(Ended::Read { read, reply }),
            Purpose::Wait => return self.waits.pop_answered(base, asker, &reply),
        };
        base.stats.count_answer(command, base.now_us - begun_us, &reply);
        if !base.clients.is_connected(asker) {
            return;
        }
        if !work.is_single {
            return self.ended.push_back(Ended::Exec { asker, commands: work.commands, reply });
        }
        base.clients.answer(asker.client, asker.reply, &reply);
        // No primary has noted the reader.
        tracking::invalidate_commands(base, asker, &work.commands);
    }

    /// Ends a transaction's pause, or its patience.
    pub(crate) fn tick_transaction(&mut self, base: &mut Base, number: u64) {
        let now_us = base.now_us;
        let Some(transaction) = self.transactions.get_mut(&number) else { return };
        let is_late = now_us >= transaction.phase_us + u64::from(transaction.patience_ms()) * 1000;
        match &mut transaction.phase {
            Phase::Behind => self.queue_if_first(base, number),
            Phase::Paused { until_us } if now_us >= *until_us => {
                // The others' keys are not its own to keep while it waits for one that has stalled.
                if transaction.setbacks > 2 * SETBACKS_BEFORE_URGENT {
                    self.leave_queue(base, number);
                }
                self.attempt(base, number);
            }
            Phase::Paused { .. } => base.upstream.hurry_up(),
            Phase::Locking { setback: setback @ None, unanswered, .. } if is_late => {
                // As long as it holds no lock, nobody waits for it, and a new attempt would only lose its place.
                if transaction.runs > 0 || transaction.locked.len() > *unanswered {
                    *setback = Some(Setback::Again);
                }
                transaction.phase_us = now_us;
                let is_away =
                    transaction.plan.parts.iter().any(|it| base.upstream.map().is_down(it.shard));
                transaction.timeouts += u32::from(!is_away && !base.upstream.has_respite());
                self.leave_queue(base, number);
                self.end_locking(base, number);
            }
            Phase::Locking { setback: None, unanswered, waiting, .. } => {
                let waiting = std::mem::take(waiting);
                *unanswered += waiting.len();
                waiting.into_iter().for_each(|part| self.send_lock(base, number, part));
            }
            Phase::Locking { .. } | Phase::Committing | Phase::Finishing { .. } if is_late => {
                self.leave_queue(base, number);
            }
            _ => {}
        }
    }
}
