//! The keys in which the cluster keeps how far each slot has come in the source's stream.

use super::control::Control;
use anyhow::Context;
use holdfast_proto::slot::{SLOT_COUNT, Slot};
use std::collections::HashMap;
use std::sync::LazyLock;

/// By slot and database, where the last unit ends that was executed there.
pub(super) type Marks = HashMap<(Slot, u32), u64>;

/// Words that put a key into each slot, as its tag.
static TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let mut tags = vec![None; usize::from(SLOT_COUNT)];
    let mut missing = tags.len();
    for word in 0.. {
        let tag = &mut tags[Slot::of_key(word.to_string().as_bytes()).index()];
        if tag.is_none() {
            *tag = Some(word);
            missing -= 1;
            if missing == 0 {
                break;
            }
        }
    }
    tags.into_iter().flatten().collect()
});

/// How keys of the import itself begin.
pub(super) const OWN: &str = "holdfast:import";

/// The key that says how far a slot is.
pub(super) fn mark(slot: Slot) -> String {
    format!("{OWN}:{{{}}}", TAGS[slot.index()])
}

/// All marks that the cluster has.
pub(super) async fn read(control: &mut Control, databases: u16) -> anyhow::Result<Marks> {
    let slots = || (0..SLOT_COUNT).filter_map(Slot::new);
    let mut words = vec!["MGET".to_owned()];
    words.extend(slots().map(mark));
    let mut marks = Marks::new();
    for database in 0..u32::from(databases) {
        if control.call(database, &["DBSIZE"]).await?.as_integer() == Some(0) {
            continue;
        }
        let offsets = control.call(database, &words).await?;
        for (slot, offset) in slots().zip(offsets.as_array().context("MGET")?) {
            if let Some(offset) = offset.as_bytes() {
                marks.insert((slot, database), std::str::from_utf8(offset)?.parse()?);
            }
        }
    }
    Ok(marks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_has_a_mark() {
        for slot in (0..SLOT_COUNT).filter_map(Slot::new) {
            assert_eq!(Slot::of_key(mark(slot).as_bytes()), slot);
        }
    }
}
