//! Settles a transaction that has stalled, whoever began it: the home is asked for its decision, and the participants are told.
//!
//! A worker's own transaction ends here too if its client could be answered at the commit.
//!
//! Only a move makes anything be tried twice. A shard goes on reporting the transaction as long as it has anything of it.

use super::rounds::outcome_of;
use crate::core::upstream::Owner;
use crate::core::{WorkerCore, respond};
use bytes::Bytes;
use holdfast_proto::frame::RecordOp;
use holdfast_proto::transaction::answer::Outcome;
use holdfast_proto::transaction::settle::Step;
use holdfast_proto::transaction::{self, Changes, Finish, Id, Ids, Settle, Stalled};
use std::collections::{BTreeMap, BTreeSet};

/// Of one worker at a time.
const RECOVERIES_MAX: usize = 4096;

/// By a number that is given once.
#[derive(Default)]
pub(super) struct Recoveries {
    all: BTreeMap<u64, Recovery>,
    names: BTreeSet<(u64, u64)>,
}

struct Recovery {
    id: Id,
    /// Of the parts that are known to be locked.
    slots: BTreeSet<u32>,
    /// Once it is known to be committed: the parts that have yet to finish.
    unfinished: Option<Vec<Changes>>,
}

fn settle(step: Step) -> Bytes {
    transaction::encode(&Settle { step: Some(step) })
}

pub(super) fn finish(id: Id, Changes { slot, changes }: Changes, is_committed: bool) -> Bytes {
    settle(Step::Finish(Finish { id: Some(id), slot, is_committed, changes }))
}

impl WorkerCore {
    /// A primary reports transactions that have stalled.
    pub(crate) fn take_stalled(&mut self, payload: &[u8]) {
        let stalled = transaction::decode::<Stalled>(payload).unwrap_or_default();
        for (id, slot) in stalled.transactions.iter().filter_map(|it| Some((it.id?, it.slot))) {
            if !self.conducts(id) {
                self.recover(id, [slot].into());
            }
        }
    }

    pub(super) fn recover(&mut self, id: Id, slots: BTreeSet<u32>) {
        let recoveries = &mut self.cross_shard.recoveries;
        if recoveries.all.len() >= RECOVERIES_MAX || !recoveries.names.insert(id.name()) {
            return;
        }
        let number = self.cross_shard.next_number();
        self.cross_shard.recoveries.all.insert(number, Recovery { id, slots, unfinished: None });
        self.send_settle(
            Owner::Recovery { number, slot: id.home },
            id.home,
            settle(Step::Resolve(id)),
        );
    }

    /// Has the participants of a committed transaction do their parts, whose replies nobody waits for.
    pub(super) fn finish_parts(&mut self, id: Id, parts: Vec<Changes>) {
        let number = self.cross_shard.next_number();
        let recovery = Recovery { id, slots: BTreeSet::new(), unfinished: Some(parts.clone()) };
        self.cross_shard.recoveries.names.insert(id.name());
        self.cross_shard.recoveries.all.insert(number, recovery);
        parts.into_iter().for_each(|part| self.finish_part(number, id, part));
    }

    fn finish_part(&mut self, number: u64, id: Id, part: Changes) {
        let slot = part.slot;
        self.send_settle(Owner::Recovery { number, slot }, slot, finish(id, part, true));
    }

    /// Ends a part of a transaction that will never commit.
    pub(super) fn release(&mut self, id: Id, slot: u32) {
        self.send_settle(
            Owner::Nobody,
            slot,
            finish(id, Changes { slot, changes: Vec::new() }, false),
        );
    }

    fn send_settle(&mut self, owner: Owner, slot: u32, body: Bytes) {
        self.submit_round(owner, (RecordOp::Settle, slot), (0, 0), body);
    }

    pub(crate) fn recovery_answered(&mut self, number: u64, slot: u32, payload: &[u8]) {
        let Some(recovery) = self.cross_shard.recoveries.all.get_mut(&number) else { return };
        let id = recovery.id;
        match (&mut recovery.unfinished, outcome_of(payload)) {
            (None, Some(Outcome::Committed(committed))) => {
                self.cross_shard.recoveries.all.remove(&number);
                return self.finish_parts(id, committed.parts);
            }
            (None, Some(_)) => {
                std::mem::take(&mut recovery.slots)
                    .into_iter()
                    .for_each(|slot| self.release(id, slot));
            }
            (Some(parts), Some(_)) => {
                parts.retain(|part| part.slot != slot);
                if !parts.is_empty() {
                    return;
                }
                self.cross_shard.finished.entry(id.home).or_default().push(id);
            }
            (Some(parts), None) if respond::is_outdated(payload) => {
                let part = parts.iter().find(|part| part.slot == slot).cloned();
                return part.into_iter().for_each(|part| self.finish_part(number, id, part));
            }
            (Some(_), None) if respond::is_poisoned(payload) => {
                tracing::error!(
                    slot,
                    "dropping a part of a committed transaction that ends primaries"
                );
                self.release(id, slot);
            }
            (_, None) => {}
        }
        self.cross_shard.recoveries.all.remove(&number);
        self.cross_shard.recoveries.names.remove(&id.name());
    }

    pub(super) fn send_forgets(&mut self) {
        for (home, ids) in std::mem::take(&mut self.cross_shard.finished) {
            self.send_settle(Owner::Nobody, home, settle(Step::Forget(Ids { ids })));
        }
    }
}
