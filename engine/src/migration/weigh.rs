//! How much each slot holds. Only what part of a table a co-location rule takes is estimated, from a few keys.

use super::{Move, MoveError, Selection};
use crate::engine::Engine;
use crate::store::FIXED_BYTES;
use crate::store::entry::Entry;
use crate::store::hash;
use crate::store::table::Keyed;
use crate::types::ValueRef;
use crate::types::packed::Item;
use holdfast_proto::migration::{IMPORT_FINISHED, IMPORT_MARK, RESTORE_MARK, is_restore_mark};
use holdfast_proto::slot::Slot;
use holdfast_proto::v1;

/// Keys looked at in each table.
const SAMPLES: usize = 8;
/// A step of a rule looks through so many other keys in the time that it takes to move one.
const PASSED_PER_MOVED: u64 = 16;

impl Engine {
    /// The weight of each slot of the step, with the commands that wait in it.
    pub fn weigh(&self, step: &v1::MoveStep) -> Result<Vec<v1::SlotWeight>, MoveError> {
        let selection = Selection::of(step)?;
        let mut weights = vec![v1::SlotWeight::default(); selection.slots.iter().count()];
        for (db, table) in selection.tables(&self.space) {
            let Some(keys) = self.space.dbs[usize::from(db)].slot(table) else { continue };
            let len = keys.entries.len();
            let samples = || keys.entries.iter().take(SAMPLES);
            let size = |entry: &Entry| entry.own_memory() + entry.accounted();
            let sampled: usize = samples().map(size).sum();
            for (number, entry) in samples().enumerate() {
                let stands_for = (len - number).div_ceil(SAMPLES);
                let slot = match selection.next_rules {
                    None => selection.rules.slot_of(db, entry.key()).index(),
                    Some(_) => table.max(step.first as usize).min(step.last as usize),
                };
                let at = slot.checked_sub(step.first as usize);
                let Some(weight) = at.and_then(|at| weights.get_mut(at)) else { continue };
                if selection.contains(db, entry.key()) {
                    let bytes = (keys.data_bytes + keys.memory()) as u128;
                    weight.keys += stands_for as u64;
                    weight.bytes += (bytes * size(entry) as u128 / sampled as u128) as u64;
                } else if number == 0 {
                    weight.keys += len as u64 / PASSED_PER_MOVED;
                }
            }
        }
        for waiter in self.space.waiters.iter().filter(|it| Move::of(step).contains(it.name.slot)) {
            weights[waiter.name.slot.index() - step.first as usize].bytes += waiter.memory() as u64;
        }
        Ok(weights)
    }

    /// Whether it has the mark of a restore or import that has not finished.
    pub fn is_being_filled(&self) -> bool {
        let find = |mark: &str| {
            let key = mark.as_bytes();
            let keys = self.space.dbs[0].slot(Slot::of_key(key).index())?;
            keys.entries.get_hashed(hash::hash(self.space.seed(), key), key).map(Entry::value)
        };
        let (field, finished) = IMPORT_FINISHED;
        matches!(find(RESTORE_MARK), Some(ValueRef::Str(value)) if is_restore_mark(value))
            || matches!(find(IMPORT_MARK), Some(ValueRef::Hash(state))
                if state.get(field.as_bytes()).is_some_and(|phase| phase != Item::of(finished.as_bytes())))
    }

    /// The part of [`Engine::memory_used`] that a shard has whatever its slots are, and passes on to those that it gives any.
    pub fn common_memory(&self) -> usize {
        FIXED_BYTES + self.lanes.memory() - self.lanes.kept_bytes() + self.code_memory()
    }
}
