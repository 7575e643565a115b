//! What goes to workers that have not asked for it: messages of scripts and of other workers, invalidations, and what monitors
//! see of scripts in the log. Nothing holds it back when a link is slow, and it is not sent again when that is made anew.
//! So a node counts it, from where an executor gathers it until it is written.

use holdfast_memory::pool::{Account, Class};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A [`Ledger`] hears of a [`Charge`] in such steps: most never have as much.
const STEP_BYTES: usize = 16 << 10;

/// Bytes of output that workers have not asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unasked {
    /// A message that links share counts for each of them.
    pub to_send: usize,
    /// It counts once.
    pub held: usize,
}

/// The sum of a node's charges.
pub(crate) struct Ledger {
    to_send: AtomicUsize,
    held: AtomicUsize,
    /// For all output that waits, asked for or not.
    pub(crate) account: Account,
}

impl Default for Ledger {
    fn default() -> Self {
        let (to_send, held) = Default::default();
        Self { to_send, held, account: Account::new(Class::Replies) }
    }
}

impl Ledger {
    #[inline]
    pub(crate) fn sum(&self) -> Unasked {
        let [to_send, held] = [&self.to_send, &self.held].map(|it| it.load(Ordering::Relaxed));
        Unasked { to_send, held }
    }
}

/// Counts for as long as it lives.
#[derive(Default)]
pub(crate) struct Charge {
    bytes: Unasked,
    /// What the ledger has of it.
    noted: Unasked,
    ledger: Option<Arc<Ledger>>,
}

impl Charge {
    /// For memory that no link has to itself.
    pub(crate) fn of_shared(ledger: &Arc<Ledger>, held: usize) -> Self {
        let bytes = Unasked { to_send: 0, held };
        let mut charge =
            Self { bytes, noted: Unasked::default(), ledger: Some(Arc::clone(ledger)) };
        charge.note();
        charge
    }

    #[inline]
    pub(crate) fn bytes(&self) -> Unasked {
        self.bytes
    }

    #[inline]
    pub(crate) fn add(&mut self, ledger: &Arc<Ledger>, more: Unasked) {
        self.bytes.to_send += more.to_send;
        self.bytes.held += more.held;
        if self.bytes.to_send >= self.noted.to_send + STEP_BYTES {
            self.ledger.get_or_insert_with(|| Arc::clone(ledger));
            self.note();
        }
    }

    /// A shared message has been written.
    pub(crate) fn note_sent(&mut self, bytes: usize) {
        self.bytes.to_send -= bytes;
        if self.bytes.to_send + STEP_BYTES <= self.noted.to_send {
            self.note();
        }
    }

    fn note(&mut self) {
        let Some(ledger) = &self.ledger else { return };
        let (now, before) = (self.bytes, std::mem::replace(&mut self.noted, self.bytes));
        ledger.to_send.fetch_add(now.to_send.wrapping_sub(before.to_send), Ordering::Relaxed);
        ledger.held.fetch_add(now.held.wrapping_sub(before.held), Ordering::Relaxed);
    }
}

impl Drop for Charge {
    #[inline]
    fn drop(&mut self) {
        self.bytes = Unasked::default();
        self.note();
    }
}
