//! A shard's part in moves of slots. The sentinels conduct them and decide who owns what; ARCHITECTURE.md has the
//! protocol.
//!
//! Replicated are what the shard owns, what it has frozen ([`steps`]) and what it has staged ([`import`]); by these
//! the [`gate`] lets requests in. The [`export`] is the business of one replica, and lost with it: the move is
//! then begun anew. Between the two runs a [`stream`].

mod export;
mod gate;
mod import;
mod section;
mod staged;
mod steps;
mod stream;
#[cfg(test)]
mod tests;
mod weigh;
#[cfg(test)]
mod weigh_tests;

pub(crate) use export::{Change, Export};
pub use gate::Gate;
pub(crate) use stream::{decode_key, encode_key};

use crate::session::blocking::Waiter;
use crate::store::{Db, Keyspace};
use holdfast_proto::migration::{SlotSet, slots};
use holdfast_proto::placement::{Placement, Subject};
use holdfast_proto::slot::Slot;
use holdfast_proto::v1;
use import::Import;

/// Why a step of a move was not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MoveError {
    #[error("the shard has seen other moves than the step assumes")]
    Stale,
    #[error("the copy was interrupted by a restart, a large flush, SWAPDB or a clock that was set")]
    Interrupted,
    #[error("the step or its data are not understood")]
    Malformed,
    #[error("the clocks of the two shards disagree")]
    Clocks,
    /// The same step will do in a moment.
    #[error("the target's time has not reached the source's yet, or a transaction has yet to end")]
    Early,
}

/// The replicated state.
pub(crate) struct Migration {
    /// Before its first move a shard gets no request for the slots of others, and need not know which they are.
    owned: SlotSet,
    /// The last move that changed them.
    epoch: u64,
    /// The last move that is known to be decided: its steps, and those of earlier ones, come too late.
    settled: u64,
    frozen: Option<Frozen>,
    import: Option<Import>,
    /// The co-location rules by which keys were last frozen or given away; `None` if none ever were.
    rules: Option<Placement>,
    /// Those that hold if the move under way is committed, if it is a step of a rule.
    next_rules: Option<Placement>,
}

impl Default for Migration {
    fn default() -> Self {
        Self {
            owned: SlotSet::all(),
            epoch: 0,
            settled: 0,
            frozen: None,
            import: None,
            rules: None,
            next_rules: None,
        }
    }
}

/// Names a move and its slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Move {
    id: u64,
    first: u32,
    last: u32,
}

impl Move {
    fn of(step: &v1::MoveStep) -> Self {
        // With a step of a rule no slot moves.
        let (first, last) =
            if step.next_rules.is_some() { (1, 0) } else { (step.first, step.last) };
        Self { id: step.id, first, last }
    }

    fn contains(self, slot: Slot) -> bool {
        (self.first..=self.last).contains(&slot.get().into())
    }

    fn slots(self) -> impl Iterator<Item = Slot> {
        slots(self.first..=self.last)
    }
}

/// Slots that neither change nor are read until the sentinels have decided whose they are.
struct Frozen {
    of: Move,
    /// The shard's time then.
    at_ms: u64,
    /// Kept apart from the others, so that nothing ends their waits.
    waiters: Vec<Waiter>,
    /// What they took before.
    waiters_memory: usize,
}

impl Frozen {
    fn new(of: Move, at_ms: u64, waiters: Vec<Waiter>) -> Self {
        let waiters_memory = waiters.iter().map(Waiter::memory).sum();
        Self { of, at_ms, waiters, waiters_memory }
    }
}

/// The keys that live in some slots. Tables go by a key's own slot, whatever a co-location rule says.
struct Selection {
    slots: SlotSet,
    rules: Placement,
    /// Only the keys that these rules place otherwise. Without the rule that changes they are in `slots`.
    next_rules: Option<Placement>,
}

fn parse_rules(text: &str) -> Result<Placement, MoveError> {
    Placement::parse(text).map_err(|_| MoveError::Malformed)
}

impl Selection {
    fn new(slots: SlotSet, rules: &str) -> Result<Self, MoveError> {
        Ok(Self { slots, rules: parse_rules(rules)?, next_rules: None })
    }

    fn of(step: &v1::MoveStep) -> Result<Self, MoveError> {
        let next_rules = step.next_rules.as_deref().map(parse_rules).transpose()?;
        Ok(Self { next_rules, ..Self::new(slots(step.first..=step.last).collect(), &step.rules)? })
    }

    fn contains(&self, db: u16, key: &[u8]) -> bool {
        match &self.next_rules {
            None => self.slots.contains(self.rules.slot_of(db, key)),
            Some(next) => {
                self.rules.pinned_slot(db, key) != next.pinned_slot(db, key)
                    && self.rules.slot_of(db, key) != next.slot_of(db, key)
            }
        }
    }

    /// The tables, by database and slot, that have keys and may have such ones.
    fn tables(&self, space: &Keyspace) -> Vec<(u16, usize)> {
        let of = |(db, data)| self.tables_in(db, data).into_iter().map(move |slot| (db, slot));
        (0..).zip(&space.dbs).flat_map(of).collect()
    }

    /// The same for one database.
    fn tables_in(&self, db: u16, data: &Db) -> Vec<usize> {
        if data.key_count() == 0 {
            return Vec::new();
        }
        let changing = self.next_rules.as_ref().map_or_default(|next| self.rules.differences(next));
        let is_elsewhere = match self.next_rules {
            None => self.rules.slot_of_database(db).is_some_and(|slot| !self.slots.contains(slot)),
            Some(_) => {
                changing.iter().all(|it| matches!(it, Subject::Database(other) if *other != db))
            }
        };
        if is_elsewhere {
            return Vec::new();
        }
        let mut staying = self.rules.rules().iter().filter(|it| !changing.contains(&&it.subject));
        let anywhere = staying.any(|rule| self.slots.contains(rule.slot));
        let slots = if anywhere { &SlotSet::all() } else { &self.slots };
        slots.iter().map(Slot::index).filter(|slot| data.slot(*slot).is_some()).collect()
    }
}

impl Migration {
    /// Whether a step belongs to a move that may still be under way.
    fn check(&self, step: &v1::MoveStep) -> Result<(), MoveError> {
        let current = step.id > self.settled && step.slots_epoch == self.epoch;
        if current { Ok(()) } else { Err(MoveError::Stale) }
    }

    /// The gate goes by them from now on.
    fn take_rules(&mut self, selection: Selection) {
        (self.rules, self.next_rules) = (Some(selection.rules), selection.next_rules);
    }
}
