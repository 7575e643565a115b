//! What goes to workers that have not asked for it: messages of scripts and of other workers, invalidations, and what monitors
//! see of scripts in the log. Nothing holds it back when a link is slow, and it is not sent again when that is made anew.
//! So a node counts it, from where an executor gathers it until it is written.

use holdfast_memory::pool::{Account, Class, Reservation};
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

/// The sum of an instance's charges on a node.
pub(crate) struct Ledger {
    to_send: AtomicUsize,
    held: Account,
    /// For all other output that waits.
    pub(crate) account: Account,
}

impl Default for Ledger {
    fn default() -> Self {
        let [held, account] = [Class::Messages, Class::Replies].map(Account::new);
        Self { to_send: AtomicUsize::new(0), held, account }
    }
}

impl Ledger {
    fn open(self: &Arc<Self>) -> (Arc<Self>, Reservation) {
        (Arc::clone(self), self.held.reserve(0))
    }

    #[inline]
    pub(crate) fn sum(&self) -> Unasked {
        Unasked {
            to_send: self.to_send.load(Ordering::Relaxed),
            held: self.held.reserved() as usize,
        }
    }
}

/// Counts for as long as it lives.
#[derive(Default)]
pub(crate) struct Charge {
    bytes: Unasked,
    /// What the ledger has of `bytes.to_send`.
    noted: usize,
    /// With the reservation for `bytes.held`.
    ledger: Option<(Arc<Ledger>, Reservation)>,
}

impl Charge {
    /// For memory that no link has to itself.
    pub(crate) fn of_shared(ledger: &Arc<Ledger>, held: usize) -> Self {
        let bytes = Unasked { to_send: 0, held };
        let mut charge = Self { bytes, noted: 0, ledger: Some(ledger.open()) };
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
        if self.bytes.to_send >= self.noted + STEP_BYTES {
            self.ledger.get_or_insert_with(|| ledger.open());
            self.note();
        }
    }

    /// A shared message has been written.
    pub(crate) fn note_sent(&mut self, bytes: usize) {
        self.bytes.to_send -= bytes;
        if self.bytes.to_send + STEP_BYTES <= self.noted {
            self.note();
        }
    }

    fn note(&mut self) {
        let Some((ledger, held)) = &mut self.ledger else { return };
        let before = std::mem::replace(&mut self.noted, self.bytes.to_send);
        ledger.to_send.fetch_add(self.noted.wrapping_sub(before), Ordering::Relaxed);
        held.resize(self.bytes.held as u64);
    }
}

impl Drop for Charge {
    #[inline]
    fn drop(&mut self) {
        self.bytes = Unasked::default();
        self.note();
    }
}
