//! Strings that grow in place.

use holdfast_proto::bugs::{self, Bug};

/// Before a string grows to `len` bytes. Its spare room counts towards `maxmemory`, so it is not doubled. The room goes by the
/// length alone: a replica that has loaded the string without any then takes no more for a write than the one that let it in.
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
