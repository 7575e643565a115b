//! What the interpreters of a process keep between scripts. `maxmemory` does not count it, a node may have dozens, and
//! libraries go to all of them. Nothing that a script sees depends on it.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Compiled code takes up to so many times its source.
const CODE_FACTOR: usize = 20;

/// Bytes of compiled code. The memory is the process's, so this is too.
static OF_ALL: AtomicUsize = AtomicUsize::new(0);
static LOADING: Mutex<()> = Mutex::new(());

/// How much interpreters may keep, bytes.
#[derive(Clone, Copy, Debug)]
pub struct InterpreterBounds {
    /// One: of garbage always, and of code when all together have too much.
    pub share: usize,
    /// All of the process, of code; twice as much of what is slow to compile.
    pub all: usize,
}

impl InterpreterBounds {
    pub(super) const NONE: Self = Self { share: usize::MAX, all: usize::MAX };

    /// All shards load the same code in the same moment. If it may not fit their shares, they take turns.
    pub(super) fn turn_to_load(self, code: &[u8]) -> Option<MutexGuard<'static, ()>> {
        (code.len() > self.share / CODE_FACTOR)
            .then(|| LOADING.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The code of one interpreter, counted until this is dropped.
#[derive(Default)]
pub(super) struct Kept(usize);

impl Kept {
    /// Whether it may stay, now that it has so many bytes.
    pub(super) fn fits(&mut self, bytes: usize, is_slow: bool, bounds: InterpreterBounds) -> bool {
        if bounds.all == usize::MAX {
            return true;
        }
        if bytes != self.0 {
            OF_ALL.fetch_add(bytes.wrapping_sub(self.0), Ordering::Relaxed);
            self.0 = bytes;
        }
        bytes <= bounds.share || OF_ALL.load(Ordering::Relaxed) >> u8::from(is_slow) <= bounds.all
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        OF_ALL.fetch_sub(self.0, Ordering::Relaxed);
    }
}
