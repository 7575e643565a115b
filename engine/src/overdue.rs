//! Transactions that take too long.
//!
//! A transaction is one record, so its reads hold up every replica, and one of thousands of slow reads would be taken for
//! a record that never ends. No estimate knows what each read takes. But reads change nothing, so each replica may leave them
//! out when its own processor time says so: only the replies differ, and a client gets those of one replica.
//!
//! So a transaction may be answered though one of its reads never ends, and another replica or a replay may begin that one. Who
//! ends the process then has to see to it that the next leaves it out ([`Overdue::has_read`], [`Overdue::hurry`]).
//!
//! Writes cannot be left out. But a transaction can be *broken off* between two commands, by whoever is ready to lose the
//! engine for that: its state is then [torn](crate::Engine::is_torn).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// In place of the reply of such a read.
pub(crate) const LEFT_OUT: &str = "ERR not executed: the transaction takes too long";

/// Lets another thread say that a transaction is overdue. See [`Engine::heed`](crate::Engine::heed).
#[derive(Debug, Default)]
pub struct Overdue {
    /// Transactions begun so far.
    begun: AtomicU64,
    /// Those up to this one are overdue.
    until: AtomicU64,
    /// The one that is to be broken off, and the last that has come to its end.
    broken_off: AtomicU64,
    ended: AtomicU64,
    /// All are overdue, from their beginning.
    hurried: AtomicBool,
    read: AtomicBool,
    unpacked_bytes: AtomicU64,
}

impl Overdue {
    /// For an engine whose replies nobody gets.
    pub(crate) fn always() -> Self {
        Self { hurried: AtomicBool::new(true), ..Self::default() }
    }

    /// The number of the transaction that runs, or that ran last.
    pub fn transaction(&self) -> u64 {
        self.begun.load(Ordering::Acquire)
    }

    /// If that transaction still runs, its further slow reads are answered with an error. False: that was said before.
    pub fn declare(&self, transaction: u64) -> bool {
        self.until.fetch_max(transaction, Ordering::Relaxed) < transaction
    }

    /// If that transaction still runs, it ends before its next command. False: it does not run any more.
    pub fn break_off(&self, transaction: u64) -> bool {
        self.broken_off.store(transaction, Ordering::Relaxed);
        self.ended.load(Ordering::Relaxed) < transaction
    }

    /// Whether transactions are overdue from their beginning. For the engine's thread.
    pub fn hurry(&self, hurried: bool) {
        self.hurried.store(hurried, Ordering::Relaxed);
    }

    /// Whether the engine is at a transaction in which it has begun a read that it would leave out in a hurry.
    pub fn has_read(&self) -> bool {
        self.read.load(Ordering::Relaxed)
    }

    /// Of the payload that `RESTORE` is at, outside of transactions and scripts. Its time does not follow from the data that is there.
    pub fn unpacked_bytes(&self) -> u64 {
        self.unpacked_bytes.load(Ordering::Acquire)
    }

    pub(crate) fn begin_unpacking(&self, bytes: usize) -> Unpacking<'_> {
        self.unpacked_bytes.store(bytes as u64, Ordering::Release);
        Unpacking(self)
    }

    pub(crate) fn note_read(&self) {
        self.read.store(true, Ordering::Relaxed);
    }

    pub(crate) fn end(&self) {
        self.read.store(false, Ordering::Relaxed);
        self.ended.store(self.begun.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    pub(crate) fn begin(&self) {
        // Only the engine's thread begins any.
        self.begun.store(self.begun.load(Ordering::Relaxed) + 1, Ordering::Release);
    }

    pub(crate) fn is_broken_off(&self) -> bool {
        self.broken_off.load(Ordering::Relaxed) == self.begun.load(Ordering::Relaxed)
    }

    pub(crate) fn is_declared(&self) -> bool {
        let is_due = self.until.load(Ordering::Relaxed) >= self.begun.load(Ordering::Relaxed);
        is_due || self.hurried.load(Ordering::Relaxed)
    }
}

/// While this lives its payload is in [`Overdue::unpacked_bytes`].
pub(crate) struct Unpacking<'a>(&'a Overdue);

impl Drop for Unpacking<'_> {
    fn drop(&mut self) {
        self.0.unpacked_bytes.store(0, Ordering::Release);
    }
}
