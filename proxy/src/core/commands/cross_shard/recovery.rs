//! Settles a transaction that has stalled, whoever began it: the home is asked for its decision, and the participants are told.
//!
//! Nothing is tried twice here. A shard goes on reporting the transaction as long as it has anything of it.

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
    /// Of the parts that are known to be locked, and then of those that have yet to finish.
    slots: BTreeSet<u32>,
    is_committed: bool,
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
        self.cross_shard.recoveries.all.insert(number, Recovery { id, slots, is_committed: false });
        self.send_settle(
            Owner::Recovery { number, slot: id.home },
            id.home,
            settle(Step::Resolve(id)),
        );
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
        match (recovery.is_committed, outcome_of(payload)) {
            (false, Some(Outcome::Committed(committed))) => {
                recovery.is_committed = true;
                recovery.slots = committed.parts.iter().map(|part| part.slot).collect();
                for part in committed.parts {
                    let slot = part.slot;
                    self.send_settle(
                        Owner::Recovery { number, slot },
                        slot,
                        finish(id, part, true),
                    );
                }
                return;
            }
            (false, Some(_)) => {
                std::mem::take(&mut recovery.slots)
                    .into_iter()
                    .for_each(|slot| self.release(id, slot));
            }
            (true, Some(_)) => {
                recovery.slots.remove(&slot);
                if !recovery.slots.is_empty() {
                    return;
                }
                self.cross_shard.finished.entry(id.home).or_default().push(id);
            }
            (true, None) if respond::is_poisoned(payload) => {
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
