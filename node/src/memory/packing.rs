//! How much a state has changed since it was loaded, which tells whether it may have fragmented the heap.

use holdfast_engine::Engine;

/// Data that have changed by less than this part, or so many bytes, have left no holes to speak of.
pub(crate) const CHANGED_PART: u64 = 8;
pub(crate) const CHANGED_BYTES_MIN: u64 = 1 << 20;
/// Of the node's memory: so much may be added between two looks.
const LOOK_EVERY_PART: u64 = 128;

/// Slots that are still arriving are written in one piece: no more than this part of the node's memory.
const STAGED_PART: u64 = 16;

/// How much a state has changed, by its growth and its memory. Not all that is taken counts as growth.
#[derive(Default)]
pub(crate) struct Packing {
    /// When it was loaded.
    packed: (u64, u64),
    /// When the allocator last had to look.
    looked_at: (u64, u64),
}

impl Packing {
    /// Of one that is as dense as it gets.
    pub(crate) fn of(engine: &Engine) -> Self {
        Self { packed: (engine.growth(), engine.memory_used() as u64), looked_at: (0, 0) }
    }

    pub(crate) fn has_changed(&self, engine: &Engine) -> bool {
        let used = engine.memory_used() as u64;
        change(self.packed, (engine.growth(), used)) >= CHANGED_BYTES_MIN.max(used / CHANGED_PART)
    }

    /// To be written, on a node of so many bytes.
    pub(crate) fn has_room(engine: &Engine, node_bytes: u64) -> bool {
        engine.staged_bytes() as u64 <= node_bytes / STAGED_PART
    }

    /// Has the allocator look if that is due, and says whether it was. Its own thread may come too late: a replay makes a gigabyte in a second.
    #[inline]
    pub(crate) fn look(&mut self, now: (u64, u64), node_bytes: u64) -> bool {
        let is_due = change(self.looked_at, now) >= node_bytes / LOOK_EVERY_PART;
        if is_due {
            self.looked_at = now;
            super::look();
        }
        is_due
    }
}

/// About the bytes that were added or deleted, by growth and memory at two moments.
fn change(before: (u64, u64), now: (u64, u64)) -> u64 {
    let added = now.0.abs_diff(before.0).max(now.1.saturating_sub(before.1));
    added + before.1.saturating_sub(now.1)
}
