//! The spare room of what grows in place.
//!
//! It goes by the length alone. A replica that has loaded a value without any then takes no more for a write than the one that
//! let it in; if it doubled the value, the replay of a write that cost nothing could kill it at each start.

/// How a string lies in memory that was changed in place. A checkpoint says so, and it is loaded alike. Otherwise the replay of
/// a record that has changed many would move them all, and leave as many holes, within one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Growable {
    /// In an allocation of its own.
    Apart,
    /// There, and [`with_room`].
    WithRoom,
}

/// Before a string grows to `len` bytes. Its spare room counts towards `maxmemory`, so it is not doubled.
pub(crate) fn make_room(bytes: &mut Vec<u8>, len: usize) {
    if len <= bytes.capacity() {
        return;
    }
    // One that is made at a stroke may never grow again.
    let capacity = if len / 2 > bytes.len() { len } else { with_room(len) };
    bytes.reserve_exact(capacity - bytes.len());
}

/// The capacity of a string that has grown to `len` bytes.
pub(crate) fn with_room(len: usize) -> usize {
    const LONG: usize = 1 << 20;
    let magnitude = 1_usize << len.max(1).ilog2();
    len.next_multiple_of((magnitude / 8).clamp(16, LONG.max(magnitude / 64)))
}

/// Before a list gets one more item.
pub(crate) fn make_room_for_one<T>(list: &mut Vec<T>) {
    if list.len() == list.capacity() {
        let len = list.len() + 1;
        let step = ((1_usize << len.ilog2()) / 8).max(1);
        list.reserve_exact(len.next_multiple_of(step) - list.len());
    }
}
