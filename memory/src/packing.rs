//! How much a state has changed since it was loaded, which tells whether it may have fragmented the heap.

/// Data that have changed by less than this part, or so many bytes, have left no holes to speak of.
pub const CHANGED_PART: u64 = 8;
pub const CHANGED_BYTES_MIN: u64 = 1 << 20;
/// Of the node's memory: so much may be added between two looks.
const LOOK_EVERY_PART: u64 = 128;

/// Slots that are still arriving are written in one piece: no more than this part of the node's memory.
const STAGED_PART: u64 = 16;

/// Bytes of a state at one moment. Not all that is taken counts as growth.
#[derive(Clone, Copy, Default)]
pub struct Footprint {
    /// All that was ever added.
    pub growth: u64,
    pub used: u64,
}

/// How much a state has changed.
#[derive(Default)]
pub struct Packing {
    /// When it was loaded.
    packed: Footprint,
    /// When the allocator last had to look.
    looked_at: Footprint,
}

impl Packing {
    /// Of one that is as dense as it gets.
    pub fn of(packed: Footprint) -> Self {
        Self { packed, looked_at: Footprint::default() }
    }

    pub fn has_changed(&self, now: Footprint) -> bool {
        change(self.packed, now) >= CHANGED_BYTES_MIN.max(now.used / CHANGED_PART)
    }

    /// Whether a state with so many bytes of arriving slots can be written on a node of so many bytes.
    pub fn has_room(staged_bytes: usize, node_bytes: u64) -> bool {
        staged_bytes as u64 <= node_bytes / STAGED_PART
    }

    /// Has the allocator look if that is due, and says whether it was. Its own thread may come too late: a replay makes a gigabyte in a second.
    #[inline]
    pub fn look(&mut self, now: Footprint, node_bytes: u64) -> bool {
        let is_due = change(self.looked_at, now) >= node_bytes / LOOK_EVERY_PART;
        if is_due {
            self.looked_at = now;
            crate::look();
        }
        is_due
    }
}

/// About the bytes that were added or deleted between two moments.
fn change(before: Footprint, now: Footprint) -> u64 {
    let added = now.growth.abs_diff(before.growth).max(now.used.saturating_sub(before.used));
    added + before.used.saturating_sub(now.used)
}
