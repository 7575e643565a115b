//! What the interpreters of a process keep between scripts. `maxmemory` does not count it, a node may have dozens, and
//! libraries go to all of them. Nothing that a script sees depends on it.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Bytes of compiled code. The memory is the process's, so this is too.
static OF_ALL: AtomicUsize = AtomicUsize::new(0);
/// How often code has not fitted.
static REFUSALS: AtomicUsize = AtomicUsize::new(0);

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
}

/// What becomes of an interpreter whose code does not fit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CodeRoom {
    /// The last one did fit.
    #[default]
    Enough,
    /// It was dropped, and the next script is compiled again.
    Lacking,
    /// It stays all the same ([`Engine::borrow_code_room`](crate::Engine::borrow_code_room)).
    Borrowed,
}

/// The code of one interpreter, counted until this is dropped.
#[derive(Default)]
pub(super) struct Kept {
    bytes: usize,
    /// [`REFUSALS`] at the last look, unless it was used since.
    idle_since: Option<usize>,
}

impl Kept {
    /// Whether it may stay, now that it has so many bytes.
    pub(super) fn fits(&mut self, bytes: usize, is_slow: bool, bounds: InterpreterBounds) -> bool {
        if bounds.all == usize::MAX {
            return true;
        }
        if bytes != self.bytes {
            OF_ALL.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
        }
        (self.bytes, self.idle_since) = (bytes, None);
        let fits = self.has_room(is_slow, bounds);
        if !fits {
            // Or what is only borrowed would push the others out.
            OF_ALL.fetch_sub(std::mem::take(&mut self.bytes), Ordering::Relaxed);
            REFUSALS.fetch_add(1, Ordering::Relaxed);
        }
        fits
    }

    fn has_room(&self, is_slow: bool, bounds: InterpreterBounds) -> bool {
        self.bytes <= bounds.share
            || OF_ALL.load(Ordering::Relaxed) >> u8::from(is_slow) <= bounds.all
    }

    /// Now and then. Whether it has not been used since the last look, and data or other code need its room.
    pub(super) fn is_in_the_way(&mut self, is_slow: bool, bounds: InterpreterBounds) -> bool {
        let refusals = REFUSALS.load(Ordering::Relaxed);
        let before = self.idle_since.replace(refusals);
        before.is_some_and(|before| before != refusals || !self.has_room(is_slow, bounds))
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        OF_ALL.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
