//! A participant's rounds in a transaction over shards: it locks and lends keys, and later does what was decided.

use super::transaction::{ExecBody, discarded};
use super::{Place, Verdict};
use crate::Engine;
use crate::commands;
use crate::cross_shard::{LIBRARIES, Scope};
use crate::effects::Step;
use crate::memory::growth::OUT_OF_MEMORY;
use crate::migration::{decode_key, encode_key};
use crate::session::reply::Reply;
use crate::store::entry::Entry;
use crate::store::table::Keyed;
use crate::types::ValueRef;
use crate::types::num::parse_i64;
use bytes::Bytes;
use holdfast_proto::command::{self, CommandSpec, flag, key};
use holdfast_proto::frame::{RecordHeader, RecordOp, Watch};
use holdfast_proto::glob;
use holdfast_proto::ids::WorkerId;
use holdfast_proto::resp::parse_array;
use holdfast_proto::transaction::answer::Outcome;
use holdfast_proto::transaction::change::Action;
use holdfast_proto::transaction::update::Kind;
use holdfast_proto::transaction::{
    self, Access, Answer, Change, Claim, Finish, Guest, Id, Loan, Lock, Obstacle, Part, Rank,
    Replies, Settle, Stalled, Update, Updates, settle,
};
use prost::Message;
use smallvec::SmallVec;
use std::collections::BTreeSet;

/// Of one notice: the others' turn comes when these are settled.
const STALLED_MAX: usize = 1024;

pub(super) const MALFORMED: &[u8] = b"-ERR Protocol error: malformed transaction\r\n";

/// How a round ends: with an answer for the proxy, or an error for its client.
pub(super) type Round = Result<Outcome, Vec<u8>>;

pub(super) fn obstructed(obstacle: Obstacle) -> Round {
    Ok(Outcome::Obstacle(obstacle.into()))
}

fn refusal(cause: &str) -> Vec<u8> {
    format!("-{}\r\n", discarded(cause)).into()
}

impl Engine {
    /// For the workers, which settle them: the payload of an answer under [`transaction::STALLED_TAG`].
    pub fn stalled_transactions(&self, now_ms: u64) -> Option<Bytes> {
        let stalled = self.space.transactions.stalled(now_ms).take(STALLED_MAX);
        let transactions: Vec<_> = stalled.collect();
        (!transactions.is_empty()).then(|| transaction::encode(&Stalled { transactions }))
    }

    pub(super) fn execute_round(
        &mut self,
        place: Place,
        header: &RecordHeader,
        body: &[u8],
        out: &mut Vec<u8>,
    ) {
        let round = match header.op {
            RecordOp::Lock => transaction::decode(body).map(|it| self.lock(place, it)),
            RecordOp::Commit => {
                transaction::decode(body).map(|it| self.commit(place, header.worker, it))
            }
            _ => transaction::decode::<Settle>(body).and_then(|it| it.step).map(|step| {
                Ok(match step {
                    settle::Step::Finish(finish) => self.finish(place, header.worker, finish),
                    settle::Step::Resolve(id) => self.resolve(id),
                    settle::Step::Forget(all) => self.forget(all.ids),
                })
            }),
        };
        match round.unwrap_or_else(|| Err(MALFORMED.into())) {
            Ok(outcome) => transaction::put(&Answer { outcome: Some(outcome) }, out),
            Err(error) => out.extend_from_slice(&error),
        }
    }

    /// Changes the table of transactions, here and on the replicas.
    pub(super) fn update_table(&mut self, kind: Kind) {
        let mut updates = Updates { updates: vec![Update { kind: Some(kind) }] };
        self.space.recorder.push(Step::Transactions(&updates.encode_to_vec()));
        if let Some(kind) = updates.updates.pop().and_then(|it| it.kind) {
            self.space.transactions.update(kind);
        }
    }

    /// When others may settle a transaction whose coordinator has this patience.
    pub(super) fn overdue_ms(&self, patience_ms: u32) -> u64 {
        self.time_ms + 2 * u64::from(patience_ms)
    }

    fn lock(&mut self, place: Place, lock: Lock) -> Round {
        let (id, rank) = (lock.id.unwrap_or_default(), lock.rank());
        let mut exec = ExecBody::parse(&lock.commands).ok_or(MALFORMED)?;
        exec.watches =
            lock.watches.iter().map(|it| Watch { index: it.index, version: it.version }).collect();
        let mut keys = self.key_numbers(place.db, &exec);
        keys.extend(lock.claims.iter().map(|it| self.space.key_number(it.db as u16, &it.key)));
        keys.extend((rank == Rank::Libraries).then_some(LIBRARIES));
        if let Some(obstacle) = self.space.transactions.obstacle(id, rank, &keys, self.time_ms) {
            return obstructed(obstacle);
        }
        if let Some(obstacle) = self.check_round(place, &exec)? {
            return obstructed(obstacle);
        }
        if self.amplification(place.db, &exec) > self.space.growth.tolerance() {
            return Err(refusal(OUT_OF_MEMORY));
        }
        let Some(loan) = self.lend(&lock) else { return obstructed(Obstacle::TooLarge) };
        self.update_table(Kind::Lock(Part {
            id: lock.id,
            slot: lock.slot,
            slots: lock.slots.clone(),
            rank: lock.rank,
            keys,
            db: place.db.into(),
            resp3: place.resp3,
            commands: if exec.commands.is_empty() { Bytes::new() } else { lock.commands.clone() },
            is_single: lock.is_single,
            overdue_ms: self.overdue_ms(lock.patience_ms),
        }));
        Ok(Outcome::Locked(loan))
    }

    /// What keeps a shard's commands from being executed, besides locks.
    pub(super) fn check_round(
        &self,
        place: Place,
        exec: &ExecBody<'_>,
    ) -> Result<Option<Obstacle>, Vec<u8>> {
        if !self.watches_hold(exec) {
            return Ok(Some(Obstacle::Watch));
        }
        match self.refusal_of(place, exec) {
            Some(cause) => Err(refusal(cause)),
            None => Ok(None),
        }
    }

    /// About how much more than their own length the commands may add. Once they are staged, no limit can stop them.
    fn amplification(&self, db: u16, exec: &ExecBody<'_>) -> usize {
        let number = |arg: &[u8]| parse_i64(arg).map_or(0, |it| it.clamp(0, 1 << 32) as usize);
        let bytes = |db, key: &[u8]| {
            self.space.entry(db, key).map_or(0, |it| it.own_memory() + it.accounted())
        };
        let of_command = |(db, spec, args): (u16, &CommandSpec, &[&[u8]])| match spec.name {
            "setrange" => number(args[2]).saturating_sub(bytes(db, args[1])),
            "setbit" => (number(args[2]) / 8).saturating_sub(bytes(db, args[1])),
            "bitfield" => {
                // `#n` counts fields, of 64 bits at most.
                let end = |it: &&[u8]| {
                    it.strip_prefix(b"#").map_or_else(|| number(it) / 8, |it| number(it) * 8)
                };
                let types = args.windows(2).filter(|it| matches!(it[0].first(), Some(b'i' | b'u')));
                types.map(|it| end(&it[1])).max().unwrap_or(0).saturating_sub(bytes(db, args[1]))
            }
            // What is stored is made of the values that are only read.
            _ if spec.flags.has(flag::DENYOOM) => {
                let keys = command::keys(spec, args).unwrap_or_default();
                keys.iter()
                    .filter(|it| it.flags.has(key::RO))
                    .map(|it| bytes(db, args[it.index as usize]))
                    .sum()
            }
            _ => 0,
        };
        self.commands_of(db, exec).map(of_command).sum()
    }

    /// `None`: it would be too much.
    fn lend(&self, lock: &Lock) -> Option<Loan> {
        let (space, stub) = (&self.space, Scope::stub(lock.id.unwrap_or_default()));
        let is_live = |entry: &&Entry| entry.expire_at().is_none_or(|at| at.ms() > self.time_ms);
        let (mut loan, mut room) = (Loan::default(), lock.loan_bytes_max as usize);
        if lock.rank() == Rank::Everything {
            loan.other_keys = space.dbs.iter().map(|db| db.key_count()).collect();
        }
        let mut lend = |claim: Claim, entry: Option<&Entry>| {
            let db = claim.db as u16;
            let entry = match (claim.access(), entry.map(|it| (it, it.value()))) {
                (_, None)
                | (Access::Push, Some((_, ValueRef::List(_))))
                | (Access::Add, Some((_, ValueRef::Set(_)))) => Bytes::new(),
                (Access::Value, Some((entry, _))) => {
                    room = room.checked_sub(entry.own_memory() + entry.accounted())?;
                    encode_key(db, entry, space.clock_ahead_ms)
                }
                (_, Some((entry, _))) => {
                    let stub = Entry::new_text(entry.key(), &stub, entry.expire_at());
                    room = room.checked_sub(stub.own_memory())?;
                    encode_key(db, &stub, space.clock_ahead_ms)
                }
            };
            if let Some(count) = loan.other_keys.get_mut(usize::from(db)) {
                *count -= u64::from(!entry.is_empty());
            }
            loan.guests.push(Guest { claim: Some(claim), entry });
            Some(())
        };
        let mut lent = BTreeSet::new();
        // COPY and MOVE may name any database.
        let is_lent =
            |it: &&Claim| it.access() != Access::Nothing && (it.db as usize) < space.dbs.len();
        for claim in lock.claims.iter().filter(is_lent) {
            lent.insert((claim.db, &claim.key[..]));
            lend(claim.clone(), space.entry(claim.db as u16, &claim.key).filter(is_live))?;
        }
        for pattern in &lock.patterns {
            let search = glob::Search::of_data();
            let entries = space.dbs.get(pattern.db as usize)?.iter().map(|(_, entry)| entry);
            for entry in
                entries.filter(is_live).filter(|it| search.matches(&pattern.glob, it.key()))
            {
                if lent.insert((pattern.db, entry.key())) {
                    let (key, access) =
                        (Bytes::copy_from_slice(entry.key()), Access::Existence.into());
                    lend(Claim { db: pattern.db, key, access }, Some(entry))?;
                }
            }
            (!search.is_given_up()).then_some(())?;
        }
        Some(loan)
    }

    /// It is too late to refuse: other shards have done their parts.
    fn finish(&mut self, mut place: Place, sender: WorkerId, finish: Finish) -> Outcome {
        let id = finish.id.unwrap_or_default();
        let is_own = sender.0 == id.worker;
        let Some(part) =
            self.space.transactions.part(id).filter(|it| it.slot == finish.slot).cloned()
        else {
            let kept = self.space.transactions.replies(id, finish.slot).filter(|_| is_own);
            let Some(replies) = kept.map(|it| it.replies.clone()) else {
                return Outcome::Obstacle(Obstacle::Aborted.into());
            };
            let fetched = Replies { id: finish.id, slot: finish.slot, ..Replies::default() };
            self.update_table(Kind::Fetch(fetched));
            return Outcome::Finished(replies);
        };
        let mut replies = Vec::new();
        if finish.is_committed {
            let growth = self.space.growth;
            self.space.growth.begin_batch(0);
            (place.out_of_memory, place.no_replicas) = (false, false);
            (place.db, place.resp3, place.is_counted) =
                (part.db as u16, part.resp3, !part.is_single);
            if let Some(exec) = ExecBody::parse(&part.commands) {
                self.run_transaction(place, &exec, &mut replies);
            }
            finish.changes.into_iter().for_each(|change| self.make_change(place, change));
            self.space.growth = growth;
        }
        let replies = Bytes::from(replies);
        let is_awaited =
            !is_own && !replies.is_empty() && !self.lanes.is_retired(WorkerId(id.worker));
        self.update_table(match is_awaited {
            true => {
                Kind::Keep(Replies { id: finish.id, replies: replies.clone(), slot: finish.slot })
            }
            false => Kind::Release(id),
        });
        Outcome::Finished(if is_own { replies } else { Bytes::new() })
    }

    /// The same at the end of a replay, where no entry is made of it and nobody is answered.
    pub(crate) fn finish_unlogged(&mut self, finish: Finish) {
        let (id, mut out) = (finish.id.unwrap_or_default(), crate::Outcomes::new());
        self.begin_request(&out);
        self.holding.begin_reply(0);
        self.space.recorder.steps_bytes_max = usize::MAX;
        let place = Place { seed: id.number, ..Place::default() };
        self.finish(place, WorkerId(id.worker), finish);
        self.space.recorder = super::Recorder::default();
        self.end_record(&mut out);
    }

    fn make_change(&mut self, place: Place, Change { db, action }: Change) {
        let place = Place { db: db as u16, in_exec: true, is_counted: false, ..place };
        match action {
            Some(Action::Entry(entry)) => self.replace_key(place.db, &[], &entry, false),
            Some(Action::Deleted(key)) => self.replace_key(place.db, &key, &[], false),
            Some(Action::Command(bytes)) => {
                let mut args = SmallVec::new();
                let command = parse_array(&bytes, &mut args).ok().and_then(|_| args.first());
                let Some(command) = command.and_then(|it| commands::lookup(it, self.space.level))
                else {
                    return;
                };
                let (verdict, _) =
                    self.call(place, command, &args, Reply::new(&mut Vec::new(), false));
                if verdict == Verdict::Changed {
                    self.space.recorder.push_call(place.call(), &args);
                }
            }
            None => {}
        }
    }

    /// See [`Step::Replace`].
    pub(crate) fn replace_key(&mut self, db: u16, key: &[u8], entry: &[u8], is_guest: bool) {
        self.space.recorder.push(Step::Replace { db, key, entry, is_guest });
        match decode_key(entry, &self.cfg, self.space.clock_ahead_ms) {
            Some(entry) => {
                let key = entry.key().to_vec();
                self.space.replace(db, &key, Some(entry), is_guest);
            }
            None if entry.is_empty() => self.space.replace(db, key, None, is_guest),
            None => tracing::error!(db, "a key of another shard cannot be read"),
        }
    }

    fn forget(&mut self, ids: Vec<Id>) -> Outcome {
        ids.into_iter().for_each(|id| self.update_table(Kind::Forget(id)));
        Outcome::Finished(Bytes::new())
    }
}
