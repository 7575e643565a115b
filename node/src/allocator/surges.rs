//! What the executors of a node take for a moment, each for one record or read: a script's tables, a sorted list, a long reply.
//!
//! Each bounds that by what the node has left, but all may do so at once. So the allocator counts it, whatever the command. Together they
//! get a third of what is left, with the long answers that wait in links; beyond that one *leads* and goes on, and the others wait where they are. Nothing that is computed
//! depends on it. Hot path: one number of the thread for each allocation.

use super::{growth_bytes_max, limit_bytes};
use crate::lock::lock;
use crate::shard_shared::ShardShared;
use holdfast_platform::{clock, memory};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

/// What goes beyond a record's share is counted in such steps.
const STEP_BYTES: isize = 1 << 20;
/// No thread gets through that.
const UNCOUNTED: isize = isize::MAX / 2;
/// Longer than a script may take. A leader that stays beyond it may be waiting for one of the others.
const LEAD_MAX: Duration = Duration::from_secs(30);
/// What is left changes without a word.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// After each so many bytes a surge waits for long replies to be gone, if it does not fit beside them; so long in all.
const LARGE_BYTES: u64 = 4 << 20;
const SENT_WITHIN: Duration = Duration::from_secs(3);
/// Nobody tells when the system has got memory back.
const POLL: Duration = Duration::from_millis(5);

/// The memory is the process's, so this is too.
static SURGES: Surges = Surges::new();

thread_local! {
    /// What this thread may take before it counts again.
    static ALLOWANCE: Cell<isize> = const { Cell::new(UNCOUNTED) };
    /// What it begins a record with.
    static FIRST_ALLOWANCE: Cell<isize> = const { Cell::new(UNCOUNTED) };
    /// Nothing was drawn yet in the present [`count`].
    static IS_FIRST_STEP: Cell<bool> = const { Cell::new(false) };
    static SURGE: Cell<Surge> = const { Cell::new(Surge::NONE) };
    static SHARD: RefCell<Option<Arc<ShardShared>>> = const { RefCell::new(None) };
}

/// The calling thread works for this shard alone, and may wait. Its records have `share_bytes` that are not counted.
pub(crate) fn take_part(shard: &Arc<ShardShared>, share_bytes: usize) {
    SHARD.with_borrow_mut(|own| _ = own.get_or_insert_with(|| Arc::clone(shard)));
    FIRST_ALLOWANCE.set(share_bytes.clamp(STEP_BYTES as usize, UNCOUNTED as usize) as isize);
}

/// For as long as it lives, so many bytes wait in a link or are being written: they are about to be free.
#[derive(Default)]
pub(crate) struct Sending(u64);

impl Sending {
    /// They have become so many. Few are not worth waiting for.
    #[inline]
    pub(crate) fn grow_to(&mut self, bytes: usize) {
        let bytes = bytes as u64;
        if bytes >= LARGE_BYTES.max(self.0) {
            SURGES.sending.fetch_add(bytes - self.0, Ordering::Relaxed);
            self.0 = bytes;
        }
    }
}

impl Drop for Sending {
    #[inline]
    fn drop(&mut self) {
        if self.0 > 0 {
            SURGES.sending.fetch_sub(self.0, Ordering::Relaxed);
            // Or it could come between a look at the budget and the wait.
            let _held = lock(&SURGES.ledger);
            SURGES.changed.notify_all();
        }
    }
}

/// Whether this thread's surge has waited in vain for long answers to be gone, and the process is near its end.
pub(crate) fn is_exhausted() -> bool {
    SURGE.get().waited >= SENT_WITHIN
        && limit_bytes().zip(memory::unused()).is_some_and(|(limit, unused)| unused < limit / 16)
}

/// Counts what `work` takes, if this thread [takes part](take_part). That stays counted, with whatever follows, until it
/// [stops](stop_counting).
#[inline]
pub(crate) fn count<R>(work: impl FnOnce() -> R) -> R {
    ALLOWANCE.set(FIRST_ALLOWANCE.get());
    IS_FIRST_STEP.set(true);
    let result = work();
    ALLOWANCE.set(UNCOUNTED);
    result
}

/// Whether anything of this thread's is counted.
#[inline]
pub(crate) fn is_counting() -> bool {
    SURGE.get().bytes > 0
}

/// Stops counting, where what is left are answers that links have just been given.
#[inline]
pub(crate) fn hand_on() {
    if is_counting() {
        stop_counting();
    }
}

/// Within [`count`]: for a time in which this thread must neither wait nor come to lead.
pub(crate) fn apart<R>(work: impl FnOnce() -> R) -> R {
    let allowance = ALLOWANCE.replace(UNCOUNTED);
    let result = work();
    ALLOWANCE.set(allowance);
    result
}

/// Others go on as if this thread had taken nothing; within [`count`], also for the rest of that.
#[cold]
pub(crate) fn stop_counting() {
    ALLOWANCE.set(UNCOUNTED);
    SURGES.end(SURGE.replace(Surge::NONE));
}

/// Before an allocation.
#[inline]
pub(super) fn take(bytes: usize) {
    let left = ALLOWANCE.get().wrapping_sub_unsigned(bytes);
    ALLOWANCE.set(left);
    if left < 0 {
        draw();
    }
}

/// The most that was held at one time stays counted.
#[inline]
pub(super) fn give_back(bytes: usize) {
    ALLOWANCE.set(ALLOWANCE.get().wrapping_add_unsigned(bytes));
}

/// It may allocate itself: the allocator has done nothing yet, and does not count meanwhile.
#[cold]
#[inline(never)]
fn draw() {
    let lacking = ALLOWANCE.replace(UNCOUNTED).unsigned_abs() as u64;
    // Or it has asked for more than there is.
    if FIRST_ALLOWANCE.get() == UNCOUNTED || lacking > UNCOUNTED as u64 / 2 {
        return;
    }
    let awaits = |is_so| {
        SHARD.with_borrow(|it| {
            it.iter().for_each(|it| it.awaits_turn.store(is_so, Ordering::Relaxed))
        });
    };
    let (mut surge, budget) = (SURGE.get(), || growth_bytes_max() / 3);
    let before = surge.bytes;
    surge.goes_on = !IS_FIRST_STEP.replace(false);
    SURGES.draw(&mut surge, lacking + STEP_BYTES as u64, budget, LEAD_MAX, awaits);
    let is_large_step = before / LARGE_BYTES < surge.bytes / LARGE_BYTES;
    if let Some(limit) = limit_bytes().filter(|_| is_large_step) {
        // Others go on within their budget meanwhile.
        let is_short = || memory::unused().is_some_and(|unused| unused < lacking + limit / 8);
        let begun = clock::monotonic();
        let waited = || surge.waited + (clock::monotonic() - begun);
        while waited() < SENT_WITHIN && SURGES.sending_bytes() > 0 && is_short() {
            awaits(true);
            std::thread::sleep(POLL);
        }
        surge.waited = waited();
        awaits(false);
    }
    SURGE.set(surge);
    ALLOWANCE.set(STEP_BYTES);
}

/// Of one record or read; or of several, until their long answers have left the executor.
#[derive(Clone, Copy)]
struct Surge {
    bytes: u64,
    /// Its ticket, if it has come to lead. From then on it is in no budget, also when it has been passed.
    lead: Option<u64>,
    /// Its next step is not the first of its work.
    goes_on: bool,
    /// For long replies to be gone.
    waited: Duration,
}

impl Surge {
    const NONE: Self = Self { bytes: 0, lead: None, goes_on: false, waited: Duration::ZERO };
}

struct Surges {
    ledger: Mutex<Ledger>,
    changed: Condvar,
    /// Of all that are [`Sending`].
    sending: AtomicU64,
}

struct Ledger {
    /// Of those that do not lead.
    bytes: u64,
    /// Whose it is, and since when.
    lead: Option<(u64, Duration)>,
    /// Tickets, and whether they are for a surge's first step.
    waiting: VecDeque<(u64, bool)>,
    next_ticket: u64,
}

impl Surges {
    const fn new() -> Self {
        let ledger = Ledger { bytes: 0, lead: None, waiting: VecDeque::new(), next_ticket: 0 };
        Self { ledger: Mutex::new(ledger), changed: Condvar::new(), sending: AtomicU64::new(0) }
    }

    fn sending_bytes(&self) -> u64 {
        self.sending.load(Ordering::Relaxed)
    }

    /// Returns when `surge` may take `more`. `awaits` is told when it begins to wait, and when that is over.
    fn draw(
        &self,
        surge: &mut Surge,
        more: u64,
        budget: impl Fn() -> u64,
        lead_max: Duration,
        awaits: impl Fn(bool),
    ) {
        if surge.lead.is_some() {
            return surge.bytes += more;
        }
        let mut ledger = lock(&self.ledger);
        let ticket = ledger.next_ticket;
        ledger.next_ticket += 1;
        // A long value is taken at once and soon done with: it passes scripts, which grow step by step.
        let is_first_step = !std::mem::replace(&mut surge.goes_on, true);
        let others = ledger.waiting.iter().filter(|(_, is_first)| *is_first || !is_first_step);
        let place = others.count();
        ledger.waiting.insert(place, (ticket, is_first_step));
        let is_next = |ledger: &Ledger| ledger.waiting.front() == Some(&(ticket, is_first_step));
        loop {
            let now = clock::monotonic();
            if ledger.bytes + self.sending_bytes() + more <= budget() {
                ledger.bytes += more;
                break;
            }
            if is_next(&ledger) && ledger.lead.is_none_or(|(_, since)| now >= since + lead_max) {
                ledger.bytes -= surge.bytes;
                (ledger.lead, surge.lead) = (Some((ticket, now)), Some(ticket));
                break;
            }
            awaits(true);
            let waited = self.changed.wait_timeout(ledger, LOOK_EVERY);
            ledger = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        awaits(false);
        surge.bytes += more;
        let was_next = is_next(&ledger);
        ledger.waiting.retain(|(other, _)| *other != ticket);
        if was_next && !ledger.waiting.is_empty() {
            self.changed.notify_all();
        }
    }

    fn end(&self, surge: Surge) {
        let mut ledger = lock(&self.ledger);
        match surge.lead {
            Some(own) => _ = ledger.lead.take_if(|(ticket, _)| *ticket == own),
            None => ledger.bytes -= surge.bytes,
        }
        if !ledger.waiting.is_empty() {
            self.changed.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::ids::{RaftId, ShardId};

    const FOR_EVER: Duration = Duration::from_secs(600);

    #[test]
    fn together_they_take_their_budget_and_what_one_needs() {
        let (surges, held) = (Surges::new(), AtomicU64::new(0));
        let work = || {
            for _ in 0..20 {
                let mut surge = Surge::NONE;
                for _ in 0..50 {
                    surges.draw(&mut surge, 1, || 20, FOR_EVER, drop);
                    assert!(held.fetch_add(1, Ordering::SeqCst) < 20 + 50);
                    std::thread::yield_now();
                }
                held.fetch_sub(50, Ordering::SeqCst);
                surges.end(surge);
            }
        };
        std::thread::scope(|scope| [(); 8].map(|()| scope.spawn(work)).len());
        let ledger = lock(&surges.ledger);
        assert!(ledger.bytes == 0 && ledger.lead.is_none() && ledger.waiting.is_empty());
    }

    #[test]
    fn nobody_waits_for_a_leader_while_the_budget_lasts() {
        let surges = Surges::new();
        let never = |waits: bool| assert!(!waits);
        let [mut leader, mut script, mut value] = [Surge::NONE; 3];
        surges.draw(&mut leader, 1000, || 100, FOR_EVER, never);
        (0..75).for_each(|_| surges.draw(&mut script, 1, || 100, FOR_EVER, never));
        surges.draw(&mut value, 25, || 100, FOR_EVER, never);
        assert_eq!([leader, script, value].map(|it| it.lead.is_some()), [true, false, false]);
    }

    #[test]
    fn answers_that_wait_in_links_are_in_the_budget() {
        let (surges, mut surge) = (Surges::new(), Surge::NONE);
        surges.sending.store(90, Ordering::Relaxed);
        surges.draw(&mut surge, 20, || 100, FOR_EVER, drop);
        assert!(surge.lead.is_some());
    }

    #[test]
    fn a_long_value_leads_before_scripts_that_wait() {
        let (surges, order) = (Surges::new(), Mutex::new(Vec::new()));
        let [mut leader, mut script, value] = [Surge::NONE; 3];
        surges.draw(&mut script, 1, || 1, FOR_EVER, drop);
        surges.draw(&mut leader, 1, || 1, FOR_EVER, drop);
        std::thread::scope(|scope| {
            for (number, mut surge) in [script, value].into_iter().enumerate() {
                let (surges, order) = (&surges, &order);
                scope.spawn(move || {
                    surges.draw(&mut surge, 2, || 1, FOR_EVER, drop);
                    lock(order).push(number);
                    surges.end(surge);
                });
                while lock(&surges.ledger).waiting.len() <= number {
                    std::thread::yield_now();
                }
            }
            surges.end(leader);
        });
        assert_eq!(*lock(&order), [1, 0]);
    }

    #[test]
    fn a_leader_that_stays_is_passed_and_frees_nobody_elses_place() {
        let surges = Surges::new();
        let [mut first, mut second] = [Surge::NONE; 2];
        surges.draw(&mut first, 1, || 0, FOR_EVER, drop);
        surges.draw(&mut second, 1, || 0, Duration::from_millis(2), drop);
        surges.end(first);
        assert_eq!(lock(&surges.ledger).lead.map(|(ticket, _)| ticket), second.lead);
    }

    #[test]
    fn what_a_record_holds_at_one_time_is_counted_on_an_executors_thread() {
        let counted_mib = |times, is_freed| {
            count(|| {
                for _ in 0..times {
                    take(10 << 20);
                    give_back(if is_freed { 10 << 20 } else { 0 });
                }
            });
            let mib = SURGE.get().bytes >> 20;
            stop_counting();
            mib
        };
        assert_eq!(counted_mib(5, false), 0, "this thread must not wait");
        take_part(&Arc::new(ShardShared::new(ShardId(1), RaftId(1), 0)), 0);
        assert_eq!([counted_mib(5, false), counted_mib(5, true)], [50, 10]);
        take(10 << 20);
        assert_eq!(SURGE.get().bytes, 0);
    }
}
