//! Reads of very long entries.
//!
//! raft-engine holds such an entry twice while it reads, and each thread keeps the last block that it has read for as long as it
//! lives. Nor does it tell a length beforehand: that shows only when it asks the file. So each read is tried with a bound, and one
//! that meets it is refused, or done by a thread that ends with it.

use crate::log::files::{READ_BYTES_MAX, REFUSED_BYTES};
use std::cell::Cell;
use std::sync::{Mutex, PoisonError};

pub(super) const LONG_BYTES: usize = 16 << 20;

/// Held by whoever reads within a bound: two would see the same memory left.
static BOUNDED: Mutex<()> = Mutex::new(());

thread_local! {
    /// The length of the last block that was mostly other entries. Those are asked for next, so it is better kept.
    static SHARED_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// Does `read`, of whose result `bytes_of` are entries. `Err`: it needs a block of so many bytes, beyond `bytes_max`.
pub(super) fn bounded<T: Send>(
    read: impl Fn() -> raft_engine::Result<T> + Sync,
    bytes_of: impl FnOnce(&T) -> usize,
    bytes_max: fn() -> u64,
) -> Result<raft_engine::Result<T>, u64> {
    READ_BYTES_MAX.set(LONG_BYTES);
    let short = read();
    READ_BYTES_MAX.set(usize::MAX);
    let bytes = REFUSED_BYTES.take();
    if bytes == 0 || short.is_ok() {
        return Ok(short);
    }
    let _alone =
        (bytes_max() < u64::MAX).then(|| BOUNDED.lock().unwrap_or_else(PoisonError::into_inner));
    if bytes as u64 > bytes_max() {
        return Err(bytes as u64);
    }
    if bytes == SHARED_BYTES.get() {
        return Ok(read());
    }
    let found = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("log-read".to_owned());
        match thread.spawn_scoped(scope, &read) {
            Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            Err(_) => read(),
        }
    });
    if found.as_ref().is_ok_and(|found| bytes_of(found) < bytes / 8) {
        SHARED_BYTES.set(bytes);
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::files::admit_read;
    use std::thread::current;

    #[test]
    fn a_long_block_is_not_left_with_the_thread_that_asked() {
        let stays = |block, wanted| {
            let read = || Ok(admit_read(block).map(|()| current().id())?);
            bounded(read, |_| wanted, || 3 * LONG_BYTES as u64)
                .map(|reader| reader.unwrap() == current().id())
        };
        let long = 2 * LONG_BYTES;
        assert_eq!(stays(LONG_BYTES, 1), Ok(true));
        assert_eq!([stays(long, long), stays(long, long)], [Ok(false); 2]);
        assert_eq!([stays(long, 1), stays(long, 1)], [Ok(false), Ok(true)]);
        assert_eq!(stays(2 * long, 1), Err(2 * long as u64));
    }
}
