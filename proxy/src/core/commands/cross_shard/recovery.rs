//! Settles a transaction that has stalled, whoever began it: the home is asked for its decision, and the participants are told.
//!
//! A worker's own transaction ends here too if its client could be answered at the commit.
//!
//! Only a move makes anything be tried twice. A shard goes on reporting the transaction as long as it has anything of it.

use super::rounds::outcome_of;
use super::submit_round;
use crate::core::base::Base;
use crate::core::respond;
use crate::core::upstream::Owner;
use bytes::Bytes;
use holdfast_proto::frame::RecordOp;
use holdfast_proto::transaction::answer::Outcome;
use holdfast_proto::transaction::settle::Step;
use holdfast_proto::transaction::{self, Changes, Finish, Id, Ids, Settle};
use std::collections::{BTreeMap, BTreeSet};

/// Of one worker at a time.
const RECOVERIES_MAX: usize = 4096;

/// Those of a worker.
#[derive(Default)]
pub(crate) struct Recoveries {
    /// By a number that is given once.
    all: BTreeMap<u64, Recovery>,
    last_number: u64,
    names: BTreeSet<(u64, u64)>,
    /// Committed transactions that all participants have finished, by their homes.
    finished: BTreeMap<u32, Vec<Id>>,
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

impl Recoveries {
    pub(super) fn recover(&mut self, base: &mut Base, id: Id, slots: BTreeSet<u32>) {
        if self.all.len() >= RECOVERIES_MAX || !self.names.insert(id.name()) {
            return;
        }
        let number = self.insert(Recovery { id, slots, unfinished: None });
        send_settle(
            base,
            Owner::Recovery { number, slot: id.home },
            id.home,
            settle(Step::Resolve(id)),
        );
    }

    /// Has the participants of a committed transaction do their parts, whose replies nobody waits for.
    pub(super) fn finish_parts(&mut self, base: &mut Base, id: Id, parts: Vec<Changes>) {
        let recovery = Recovery { id, slots: BTreeSet::new(), unfinished: Some(parts.clone()) };
        self.names.insert(id.name());
        let number = self.insert(recovery);
        parts.into_iter().for_each(|part| finish_part(base, number, id, part));
    }

    fn insert(&mut self, recovery: Recovery) -> u64 {
        self.last_number += 1;
        self.all.insert(self.last_number, recovery);
        self.last_number
    }

    /// All participants have finished: the home may forget its decision.
    pub(super) fn note_finished(&mut self, id: Id) {
        self.finished.entry(id.home).or_default().push(id);
    }

    pub(crate) fn answered(&mut self, base: &mut Base, number: u64, slot: u32, payload: &[u8]) {
        let Some(recovery) = self.all.get_mut(&number) else { return };
        let id = recovery.id;
        match (&mut recovery.unfinished, outcome_of(payload)) {
            (None, Some(Outcome::Committed(committed))) => {
                self.all.remove(&number);
                return self.finish_parts(base, id, committed.parts);
            }
            (None, Some(_)) => {
                std::mem::take(&mut recovery.slots)
                    .into_iter()
                    .for_each(|slot| release(base, id, slot));
            }
            (Some(parts), Some(_)) => {
                parts.retain(|part| part.slot != slot);
                if !parts.is_empty() {
                    return;
                }
                self.note_finished(id);
            }
            (Some(parts), None) if respond::is_outdated(payload) => {
                let part = parts.iter().find(|part| part.slot == slot).cloned();
                return part.into_iter().for_each(|part| finish_part(base, number, id, part));
            }
            (Some(_), None) if respond::is_poisoned(payload) => {
                tracing::error!(
                    slot,
                    "dropping a part of a committed transaction that ends primaries"
                );
                release(base, id, slot);
            }
            (_, None) => {}
        }
        self.all.remove(&number);
        self.names.remove(&id.name());
    }

    pub(crate) fn send_forgets(&mut self, base: &mut Base) {
        for (home, ids) in std::mem::take(&mut self.finished) {
            send_settle(base, Owner::Nobody, home, settle(Step::Forget(Ids { ids })));
        }
    }
}

fn finish_part(base: &mut Base, number: u64, id: Id, part: Changes) {
    let slot = part.slot;
    send_settle(base, Owner::Recovery { number, slot }, slot, finish(id, part, true));
}

/// Ends a part of a transaction that will never commit.
pub(super) fn release(base: &mut Base, id: Id, slot: u32) {
    send_settle(
        base,
        Owner::Nobody,
        slot,
        finish(id, Changes { slot, changes: Vec::new() }, false),
    );
}

fn send_settle(base: &mut Base, owner: Owner, slot: u32, body: Bytes) {
    submit_round(base, owner, (RecordOp::Settle, slot), (0, 0), body);
}
