//! The spare room of what grows in place.
//!
//! It goes by the length alone. A replica that has loaded a value without any then takes no more for a write than the one that
//! let it in; if it doubled the value, the replay of a write that cost nothing could kill it at each start.

use holdfast_proto::bugs::{self, Bug};

/// Before a string grows to `len` bytes. Its spare room counts towards `maxmemory`, so it is not doubled.
pub(crate) fn make_room(bytes: &mut Vec<u8>, len: usize) {
    const LONG: usize = 1 << 20;
    if len <= bytes.capacity() || bugs::active(Bug::LongStringsDouble) {
        return;
    }
    let magnitude = 1_usize << len.ilog2();
    // One that is made at a stroke may never grow again.
    let step = match len / 2 > bytes.len() {
        true => 1,
        false => (magnitude / 8).clamp(16, LONG.max(magnitude / 64)),
    };
    bytes.reserve_exact(len.next_multiple_of(step) - bytes.len());
}

/// Before a list gets one more item.
pub(crate) fn make_room_for_one<T>(list: &mut Vec<T>) {
    if list.len() == list.capacity() {
        let len = list.len() + 1;
        let step = ((1_usize << len.ilog2()) / 8).max(1);
        list.reserve_exact(len.next_multiple_of(step) - list.len());
    }
}
