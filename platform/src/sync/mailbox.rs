//! A many-to-one queue between threads that is emptied in one go.
//!
//! The receiver takes everything that waits with one lock and one swap, and a sender wakes it only
//! when it sleeps: under load nobody makes a system call for a hand-over, and batches form by
//! themselves. Senders are never blocked; what bounds each queue is said where it is filled.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

pub struct Mailbox<T>(Arc<Shared<T>>);

struct Shared<T> {
    state: Mutex<State<T>>,
    filled: Condvar,
}

struct State<T> {
    items: Vec<T>,
    asleep: bool,
    /// It is to look up although nothing may have come.
    called: bool,
    closed: bool,
}

impl<T> Clone for Mailbox<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Default for Mailbox<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Mailbox<T> {
    pub fn new() -> Self {
        let state =
            Mutex::new(State { items: Vec::new(), asleep: false, called: false, closed: false });
        Self(Arc::new(Shared { state, filled: Condvar::new() }))
    }

    pub fn send(&self, item: T) {
        let mut state = self.lock();
        if !state.closed {
            state.items.push(item);
            self.wake(state);
        }
    }

    /// Sends without waking: the receiver finds it the next time it looks, which it does at least
    /// once per timer period.
    pub fn send_quietly(&self, item: T) {
        let mut state = self.lock();
        if !state.closed {
            state.items.push(item);
        }
    }

    /// The receiver is gone. What waits or still comes is dropped, so that nobody waits for an answer to it.
    pub fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        let items = std::mem::take(&mut state.items);
        // In this order: they may send something when they go.
        drop(state);
        drop(items);
    }

    /// Wakes the receiver for what was sent quietly, or to have it look at its deadline again.
    pub fn call(&self) {
        let mut state = self.lock();
        state.called = true;
        self.wake(state);
    }

    /// Sleeps until something waits or the receiver is called, and no longer than until `deadline`.
    pub(super) fn wait(&self, deadline: Instant) {
        let mut state = self.lock();
        while state.items.is_empty() && !state.called {
            state.asleep = true;
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            let waited = self.0.filled.wait_timeout(state, left);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        (state.asleep, state.called) = (false, false);
    }

    /// Takes what waits, in order, into `out`, which must be empty, without sleeping.
    pub fn take(&self, out: &mut Vec<T>) {
        self.take_if(out, |_| true);
    }

    /// The same if all that waits is `wanted`; says whether it was.
    pub(super) fn take_if(&self, out: &mut Vec<T>, wanted: impl FnOnce(&[T]) -> bool) -> bool {
        debug_assert!(out.is_empty(), "the last batch was not handled");
        let items = &mut self.lock().items;
        let wanted = wanted(items);
        if wanted {
            std::mem::swap(items, out);
        }
        wanted
    }

    /// Takes some items out, which their receiver will then never see.
    pub fn extract(&self, mut wanted: impl FnMut(&T) -> bool) -> Vec<T> {
        self.lock().items.extract_if(.., |item| wanted(item)).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.lock().items.is_empty()
    }

    /// The receiver sleeps.
    #[cfg(test)]
    pub(super) fn is_awaited(&self) -> bool {
        self.lock().asleep
    }

    fn wake(&self, mut state: MutexGuard<'_, State<T>>) {
        let asleep = std::mem::take(&mut state.asleep);
        drop(state);
        if asleep {
            self.0.filled.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        super::lock(&self.0.state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn nobody_waits_for_a_receiver_that_is_gone() {
        let (mailbox, (answer, answers)) = (Mailbox::new(), std::sync::mpsc::channel::<()>());
        mailbox.send(answer.clone());
        mailbox.close();
        mailbox.send_quietly(answer.clone());
        mailbox.send(answer);
        assert_eq!(answers.try_recv(), Err(std::sync::mpsc::TryRecvError::Disconnected));
    }

    #[test]
    fn everything_that_waits_comes_at_once_and_in_order() {
        let mailbox = Mailbox::new();
        mailbox.send(1);
        mailbox.send_quietly(2);
        mailbox.send(3);
        mailbox.send(4);
        let mut got = Vec::new();
        mailbox.take(&mut got);
        assert_eq!(got, [1, 2, 3, 4]);
    }

    #[test]
    fn an_empty_mailbox_waits_no_longer_than_the_deadline() {
        let mailbox = Mailbox::<u8>::new();
        let mut got = Vec::new();
        mailbox.wait(Instant::now() + Duration::from_millis(5));
        mailbox.take(&mut got);
        assert!(got.is_empty());
    }

    #[test]
    fn a_receiver_that_is_called_looks_up() {
        let mailbox = Mailbox::<u8>::new();
        let far = Instant::now() + Duration::from_secs(60);
        mailbox.call();
        mailbox.wait(far);
        assert!(Instant::now() < far);
    }

    #[test]
    fn a_sleeping_receiver_is_woken() {
        let mailbox = Mailbox::new();
        let sender = mailbox.clone();
        let thread = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(10));
            sender.send(7);
        });
        let mut got = Vec::new();
        mailbox.wait(Instant::now() + Duration::from_secs(3600));
        mailbox.take(&mut got);
        assert_eq!(got, [7]);
        thread.join().unwrap();
    }
}
