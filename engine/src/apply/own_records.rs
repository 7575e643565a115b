//! Records that the shard itself puts into its log: expiry, eviction, the clock, retired workers.

use crate::Engine;
use crate::commands::random::Rng;
use crate::config::EngineLimits;
use crate::effects::Call;
use crate::session::outcome::Outcomes;
use crate::session::reply::Reply;
use crate::store::Clock;
use crate::store::abbreviation::{Abbreviation, abbreviate};
use holdfast_proto::events::EventClasses;
use holdfast_proto::frame::{AnswerStatus, BatchHeader, EVICT_VOLATILE, RecordHeader, RecordOp};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::resp::parse_array;
use smallvec::SmallVec;
use std::borrow::Cow;
use std::ops::RangeInclusive;

type Names<'a> = SmallVec<Cow<'a, [u8]>, 1>;

impl Engine {
    /// Executes a record that the shard's primary made by itself.
    pub(crate) fn apply_own(
        &mut self,
        batch: &BatchHeader,
        index: u32,
        header: &RecordHeader,
        body: &[u8],
        out: &mut Outcomes,
    ) {
        match header.op {
            // Audits and quarantines are for the node. The end of a wait is logged as effects.
            RecordOp::Tick
            | RecordOp::Audit
            | RecordOp::SetAside
            | RecordOp::Quarantine
            | RecordOp::Unblock
            | RecordOp::Exec
            | RecordOp::Lock
            | RecordOp::Commit
            | RecordOp::Settle
            | RecordOp::Effects => {}
            RecordOp::SetClock => {
                if let Some(ahead_ms) = body.first_chunk::<8>() {
                    self.space.set_clock(i64::from_le_bytes(*ahead_ms));
                }
            }
            RecordOp::SetLimits => {
                if let Some(limits) = EngineLimits::from_bytes(body) {
                    self.cfg.databases = self.cfg.databases.max(limits.databases_min);
                    self.space.add_databases(self.cfg.databases);
                    self.cfg.limits = limits;
                }
            }
            RecordOp::MoveSlots => {
                let result = self.take_step(body, out);
                out.steps.push((header.tag, result));
            }
            // The next owner may have the keys already, and will tell of their end.
            RecordOp::Expire | RecordOp::ExpireFields if self.is_frozen(header.slot) => {}
            RecordOp::Expire | RecordOp::Evict => self.delete_keys(header, body),
            RecordOp::ExpireFields => self.delete_fields(header, body),
            RecordOp::RetireWorker => {
                if let Some((first, last)) = body.split_first_chunk::<8>()
                    && let Some(last) = last.first_chunk::<8>()
                {
                    let [first, last] = [first, last].map(|id| WorkerId(u64::from_le_bytes(*id)));
                    self.retire(first..=last, out);
                }
            }
            RecordOp::Recover => {
                // Workers and watching clients may go by answers to what is lost.
                for worker in self.lanes.workers() {
                    self.end_waits_of(worker, out);
                }
                self.lanes.retire_all();
                self.space.change_all_versions();
            }
            RecordOp::Command => {
                let call = Call {
                    db: header.db,
                    resp3: false,
                    seed: Rng::new(batch.seed, index, 0).seed(),
                };
                self.apply_call(call, body, true, Reply::new(&mut Vec::new(), false));
            }
        }
    }

    pub(crate) fn retire(&mut self, workers: RangeInclusive<WorkerId>, out: &mut Outcomes) {
        if workers.is_empty() {
            return;
        }
        // Who waits has a lane.
        for worker in self.lanes.workers().into_iter().filter(|it| workers.contains(&it.number())) {
            self.end_waits_of(worker, out);
        }
        self.lanes.retire(workers);
        self.space.transactions.forget_workers(|worker| self.lanes.is_retired(worker));
    }

    fn end_waits_of(&mut self, worker: WorkerId, out: &mut Outcomes) {
        for waiter in self.space.waiters.remove_worker(worker) {
            // A proxy that was only cut off still has the client, and asks again under another id;
            // without an answer it would wait for ever.
            let end = out.buf.len();
            out.finish(worker, waiter.tag, AnswerStatus::SessionExpired, end);
        }
    }

    /// What an Expire, Evict or ExpireFields record is to say for this key or field: a long name is abbreviated.
    pub fn name_for_log<'a>(&self, name: &'a [u8]) -> Cow<'a, [u8]> {
        abbreviate(self.space.seed(), name)
    }

    /// The keys that such a record means by `logged`.
    fn keys_meant<'a>(&self, header: &RecordHeader, logged: &'a [u8]) -> Names<'a> {
        let Some(long) = Abbreviation::parse(self.space.seed(), logged) else {
            return SmallVec::from([Cow::Borrowed(logged)]);
        };
        let keys = self.space.dbs[usize::from(header.db)].slot(header.slot.index());
        keys.into_iter().flat_map(|keys| long.in_table(&keys.entries)).map(Cow::Owned).collect()
    }

    /// Expire deletes what is due by the batch's time, Evict whatever is named: with [`EVICT_VOLATILE`] only what
    /// still has a time to live.
    fn delete_keys(&mut self, header: &RecordHeader, body: &[u8]) {
        let mut keys = SmallVec::new();
        if parse_array(body, &mut keys).is_err() || usize::from(header.db) >= self.space.dbs.len() {
            return;
        }
        let clock =
            Clock { now_ms: self.time_ms, applied_ms: self.time_ms, apply: true, script: false };
        let only_volatile = header.tag == EVICT_VOLATILE;
        let keys: Names<'_> = keys.iter().flat_map(|key| self.keys_meant(header, key)).collect();
        for key in &keys {
            let mut view = self.space.keys(header.db, clock);
            // Looking a due key up deletes it.
            if header.op == RecordOp::Expire {
                view.exists(key);
            } else if !(only_volatile && matches!(view.expire_at(key), Some(None)))
                && view.remove(key)
            {
                view.notify(EventClasses::EVICTED, "evicted", key);
                self.space.stats.evicted += 1;
            }
        }
    }

    /// Deletes the named fields of a hash that are due by the batch's time.
    fn delete_fields(&mut self, header: &RecordHeader, body: &[u8]) {
        let mut names = SmallVec::new();
        let valid = parse_array(body, &mut names).is_ok();
        let Some((key, fields)) = names.split_first().filter(|_| valid) else { return };
        if usize::from(header.db) < self.space.dbs.len() {
            let now_ms = self.time_ms;
            let clock = Clock { now_ms, applied_ms: now_ms, apply: true, script: false };
            // Nobody used the key.
            self.space.no_touch = true;
            for key in self.keys_meant(header, key) {
                self.space.keys(header.db, clock).forget_named(&key, fields, true);
            }
        }
    }
}
