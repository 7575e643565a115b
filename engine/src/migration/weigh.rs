//! How much each slot holds, estimated from a few keys of each table.

use super::{Move, MoveError, Selection};
use crate::engine::Engine;
use crate::table::Keyed;
use holdfast_proto::v1;

/// Keys looked at in each table.
const SAMPLES: usize = 8;
/// What a key takes in its table.
const TABLE_BYTES: usize = 12;

impl Engine {
    /// The weight of each slot of the step.
    pub fn weigh(&self, step: &v1::MoveStep) -> Result<Vec<v1::SlotWeight>, MoveError> {
        let selection = Selection::of(step)?;
        let mut weights = vec![v1::SlotWeight::default(); Move::of(step).slots().count()];
        for (db, table) in selection.tables(&self.space) {
            let Some(keys) = self.space.dbs[usize::from(db)].slot(table) else { continue };
            let len = keys.entries.len();
            for (number, entry) in keys.entries.iter().take(SAMPLES).enumerate() {
                let stands_for = (len - number).div_ceil(SAMPLES);
                let slot = selection.rules.slot_of(db, entry.key());
                if selection.slots.contains(slot) {
                    let weight = &mut weights[slot.index() - step.first as usize];
                    let bytes = entry.own_memory() + entry.accounted() + TABLE_BYTES;
                    weight.keys += stands_for as u64;
                    weight.bytes += (stands_for * bytes) as u64;
                }
            }
        }
        Ok(weights)
    }
}
