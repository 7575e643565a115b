//! Turns of a loop, taken by its own thread or by one that brings it work.
//!
//! To wake a thread costs more than most turns do, and whoever waits for what comes of it waits for that too. So a
//! thread that has received something for the loop takes the turn itself ([`Turns::help`]), unless another one is
//! at it: that one looks again before it leaves. The loop's own thread does what is due with time, what others
//! sent without helping, and what is too much for helpers.

use super::Mailbox;
use crate::clock;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// Turns in a row on a thread that has other things to do.
const HELP_TURNS_MAX: usize = 3;

/// The same deadline comes out so differently when it is worked out from two clocks.
const JITTER: Duration = Duration::from_micros(50);

pub trait Turn: Send {
    type Input: Send;

    /// Handles what came, leaving `inputs` empty, and does what is due. True: that was the last turn.
    fn turn(&mut self, inputs: &mut Vec<Self::Input>) -> bool;

    /// Whether a thread that has other things to do may take the turn for these.
    fn is_cheap(&self, _inputs: &[Self::Input]) -> bool {
        true
    }

    /// The turn of such a thread.
    fn cheap_turn(&mut self, inputs: &mut Vec<Self::Input>) -> bool {
        self.turn(inputs)
    }

    /// When the next turn is due if nothing comes.
    fn deadline(&self) -> Instant;
}

pub struct Turns<I: Send> {
    inbox: Mailbox<I>,
    /// Empty before the loop begins, and when it is over.
    seat: Mutex<Option<Seat<I>>>,
}

struct Seat<I: Send> {
    worker: Box<dyn Turn<Input = I>>,
    /// Empty between turns; kept for its memory.
    inputs: Vec<I>,
    /// Its own thread looks up by itself then.
    thread_sleeps_until: Instant,
}

impl<I: Send> Turns<I> {
    /// Of a loop that is told things through `inbox`.
    pub fn new(inbox: Mailbox<I>) -> Self {
        Self { inbox, seat: Mutex::new(None) }
    }

    /// Runs the loop until its last turn. The calling thread is its own.
    pub fn run(&self, worker: impl Turn<Input = I> + 'static) {
        let worker = Box::new(worker);
        let thread_sleeps_until = worker.deadline();
        *self.seat() = Some(Seat { worker, inputs: Vec::new(), thread_sleeps_until });
        loop {
            let mut seat = self.seat();
            // A helper may have taken the last turn.
            let Some(taken) = &mut *seat else { return };
            if taken.turn(&self.inbox) {
                return *seat = None;
            }
            taken.thread_sleeps_until = taken.worker.deadline();
            let deadline = taken.thread_sleeps_until;
            drop(seat);
            self.inbox.wait(deadline);
        }
    }

    /// After the last turn: see [`Mailbox::close`].
    pub fn close(&self) {
        self.inbox.close();
    }

    /// Has what was sent quietly handled, on this thread if nobody else is at it. A turn may help another
    /// loop, but not its own.
    pub fn help(&self) {
        for _ in 0..HELP_TURNS_MAX {
            // Whoever has the seat looks again after having left it. (A turn that panicked leaves it for ever: the
            // loop's own thread ends the process then.)
            let Ok(mut seat) = self.seat.try_lock() else { return };
            let Some(taken) = &mut *seat else { return };
            if !self.inbox.take_if(&mut taken.inputs, |inputs| taken.worker.is_cheap(inputs)) {
                break;
            }
            if !taken.inputs.is_empty() && taken.worker.cheap_turn(&mut taken.inputs) {
                *seat = None;
                break;
            }
            let sooner = taken.worker.deadline() + JITTER < taken.thread_sleeps_until;
            drop(seat);
            if sooner {
                break;
            }
            if self.inbox.is_empty() {
                return;
            }
        }
        self.inbox.call();
    }

    fn seat(&self) -> MutexGuard<'_, Option<Seat<I>>> {
        self.seat.lock().expect("no turn has panicked")
    }
}

impl<I: Send> Seat<I> {
    fn turn(&mut self, inbox: &Mailbox<I>) -> bool {
        inbox.take(&mut self.inputs);
        // In this order: a deadline that has passed may be given as the present moment.
        let deadline = self.worker.deadline();
        let idle = self.inputs.is_empty() && clock::instant() < deadline;
        !idle && self.worker.turn(&mut self.inputs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::mpsc::{Receiver, Sender, channel};
    use std::thread::{self, ThreadId};

    /// Tells what it was told, and on which thread.
    struct Teller {
        told: Sender<Told>,
        deadline: Instant,
    }

    const STOP: u32 = 0;
    /// The next turn is due at once.
    const HURRY: u32 = 1;
    /// Something due.
    const DUE: u32 = 2;
    /// Not for helpers.
    const DEAR: u32 = 3;

    impl Turn for Teller {
        type Input = u32;

        fn turn(&mut self, inputs: &mut Vec<u32>) -> bool {
            let me = thread::current().id();
            if Instant::now() >= self.deadline {
                self.deadline = Instant::now() + Duration::from_secs(3600);
                self.told.send((DUE, me)).unwrap();
            }
            inputs.drain(..).any(|input| {
                if input == HURRY {
                    self.deadline = Instant::now();
                }
                self.told.send((input, me)).unwrap();
                input == STOP
            })
        }

        fn is_cheap(&self, inputs: &[u32]) -> bool {
            !inputs.contains(&DEAR)
        }

        fn deadline(&self) -> Instant {
            // As the consensus loop says it.
            self.deadline.max(Instant::now())
        }
    }

    type Told = (u32, ThreadId);
    type Running = (Mailbox<u32>, Arc<Turns<u32>>, Receiver<Told>, thread::JoinHandle<()>);

    fn start() -> Running {
        let (told, heard) = channel();
        let inbox = Mailbox::new();
        let turns = Arc::new(Turns::new(inbox.clone()));
        let own = Arc::clone(&turns);
        let deadline = Instant::now() + Duration::from_secs(3600);
        let thread = thread::spawn(move || own.run(Teller { told, deadline }));
        inbox.send(7);
        assert_eq!(heard.recv().unwrap(), (7, thread.thread().id()), "it runs");
        (inbox, turns, heard, thread)
    }

    #[test]
    fn a_helper_takes_the_turn_and_the_thread_what_is_due() {
        let (inbox, turns, heard, thread) = start();
        let (own, me) = (thread.thread().id(), thread::current().id());
        while !inbox.is_awaited() {
            thread::yield_now();
        }
        inbox.send_quietly(8);
        turns.help();
        assert_eq!(heard.recv().unwrap(), (8, me));
        inbox.send_quietly(HURRY);
        turns.help();
        assert_eq!(heard.recv().unwrap(), (HURRY, me));
        assert_eq!(
            heard.recv().unwrap(),
            (DUE, own),
            "it was told that its deadline is another one"
        );
        while !inbox.is_awaited() {
            thread::yield_now();
        }
        inbox.send_quietly(DEAR);
        turns.help();
        assert_eq!(heard.recv().unwrap(), (DEAR, own));
        inbox.send_quietly(STOP);
        turns.help();
        thread.join().unwrap();
        assert!(heard.recv().is_ok() && heard.recv().is_err(), "the loop is gone");
    }

    #[test]
    fn nothing_that_helpers_bring_is_forgotten() {
        let (inbox, turns, heard, thread) = start();
        let helpers: Vec<_> = (0..4)
            .map(|helper| {
                let (inbox, turns) = (inbox.clone(), Arc::clone(&turns));
                thread::spawn(move || {
                    for number in 0..2000 {
                        inbox.send_quietly(10 + helper * 2000 + number);
                        turns.help();
                    }
                })
            })
            .collect();
        helpers.into_iter().for_each(|helper| helper.join().unwrap());
        // Nobody helps any more, and the deadline is far.
        let mut numbers: Vec<u32> = (0..8000).map(|_| heard.recv().unwrap().0).collect();
        let in_order = |helper: u32| {
            let own = numbers.iter().filter(|number| (*number - 10) / 2000 == helper);
            own.is_sorted()
        };
        assert!((0..4).all(in_order));
        numbers.sort_unstable();
        assert!(numbers.into_iter().eq(10..8010));
        inbox.send(STOP);
        thread.join().unwrap();
    }
}
