//! Transactions over shards in logs that end somewhere: which rounds a record is, and what the homes had decided by the end.

use super::replay::Record;
use crate::Engine;
use crate::effects::{self, Step};
use holdfast_proto::frame::RecordOp;
use holdfast_proto::transaction::update::Kind;
use holdfast_proto::transaction::{Change, Finish, Id, Part, Updates};
use prost::Message;
use std::collections::BTreeMap;

/// What a shard has done for a transaction. Each round begins when the one before it has ended on all shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Round {
    Lock,
    Commit,
    /// A participant's part has ended, executed or not.
    Finish,
    Forget,
}

impl Record<'_> {
    /// The transactions over shards that it brings forward.
    pub fn rounds(&self) -> impl Iterator<Item = (Id, Round)> {
        let updates = self.updates().filter_map(|updates| Updates::decode(updates).ok());
        let kinds: Vec<Kind> = updates.flat_map(|it| it.updates).filter_map(|it| it.kind).collect();
        let is_at_home = kinds.iter().any(|it| matches!(it, Kind::Decide(_) | Kind::Forget(_)));
        kinds.into_iter().filter_map(move |kind| match kind {
            Kind::Lock(part) => Some((part.id?, Round::Lock)),
            Kind::Decide(decision) => Some((decision.id?, Round::Commit)),
            // The home's own lock ends with its Commit.
            Kind::Release(id) => (!is_at_home).then_some((id, Round::Finish)),
            Kind::Keep(replies) => Some((replies.id?, Round::Finish)),
            Kind::Forget(id) => Some((id, Round::Forget)),
            Kind::Fence(_) | Kind::Fetch(_) => None,
        })
    }

    /// Its changes of the table of transactions, encoded.
    pub(super) fn updates(&self) -> impl Iterator<Item = &[u8]> {
        let body = if self.header.op == RecordOp::Effects { self.body } else { &[] };
        effects::steps(body).filter_map(|step| match step {
            Step::Transactions(updates) => Some(updates),
            _ => None,
        })
    }
}

/// What participants are to do, gathered from the states of their homes.
#[derive(Default)]
pub struct Decisions(BTreeMap<PartName, Vec<Change>>);

/// A transaction's name, and the slot of one of its participants.
type PartName = ((u64, u64), u32);

impl Decisions {
    /// Adds those of one shard.
    pub fn learn(&mut self, home: &Engine) {
        for decision in home.space.transactions.decisions() {
            let name = decision.id.unwrap_or_default().name();
            self.0.extend(decision.parts.iter().map(|it| ((name, it.slot), it.changes.clone())));
        }
    }

    /// Whether there is one for each part that a shard has left.
    pub fn cover(&self, participant: &Engine) -> bool {
        participant.space.transactions.parts().all(|part| self.of(part).is_some())
    }

    /// Executes the parts that have one, and drops the others.
    pub(super) fn settle(&self, participant: &mut Engine) {
        let finish = |part: &Part| Finish {
            id: part.id,
            slot: part.slot,
            is_committed: self.of(part).is_some(),
            changes: self.of(part).cloned().unwrap_or_default(),
        };
        let all: Vec<Finish> = participant.space.transactions.parts().map(finish).collect();
        all.into_iter().for_each(|finish| participant.finish_unlogged(finish));
    }

    fn of(&self, part: &Part) -> Option<&Vec<Change>> {
        self.0.get(&(part.id?.name(), part.slot))
    }
}
