//! `rate-limit` and `user-rate-limits`: commands beyond a rate wait, in the order in which they came.
//!
//! Each limit is one number that all workers of the proxy share (the generic cell rate algorithm): until when its
//! allowance is spent. Without limits nothing shared is touched.
//!
//! What was booked for a client that has left is given back, and those behind it move up.
//!
//! What the worker answers itself has an allowance too, for all clients together. While that is spent, whoever has had a part
//! in it, or asks for something costly, waits in a queue, where it is let go if it hangs up.

use super::WorkerCore;
use super::clients::Stall;
use super::index::ClientIndex;
use holdfast_proto::bugs::{self, Bug};
use holdfast_proto::resp::RawRequest;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError, Weak};

const SECOND_NS: u64 = 1_000_000_000;
/// Steps of local commands that clients may cause in a microsecond: about half of the worker's time.
const LOCAL_STEPS_PER_US: usize = 200;
/// Steps for each byte by which a reply that is made here is longer than its command.
pub(super) const STEPS_PER_REPLY_BYTE: usize = 4;
/// Steps for going on with a client that has waited, so that a tick ends whatever those do.
const STEPS_PER_TURN: usize = 10_000;
/// The allowance of so long may be used at once.
const LOCAL_BURST_US: u64 = 100_000;
/// They owe no more, however many have asked one thing and left.
const LOCAL_DEBT_US_MAX: u64 = 1_000_000;
/// Who owes so little does not wait for others' debt: a client library asks for an `INFO` or two when it connects.
const LOCAL_TRIFLE_US: u64 = 500;

/// Between two looks for the bookings of clients that have left.
const REVIEW_EVERY_US: u64 = 1_000_000;

/// Where the workers of a proxy find each other's limits.
#[derive(Clone, Default)]
pub struct SharedLimits(Arc<Mutex<BTreeMap<String, Weak<Limit>>>>);

impl SharedLimits {
    /// `user` is empty for the limit of all together.
    fn limit(&self, user: &str, per_second: u64) -> Arc<Limit> {
        let mut limits = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        limits.retain(|_, limit| limit.strong_count() > 0);
        let known = limits.entry(format!("{user}={per_second}")).or_default();
        known.upgrade().unwrap_or_else(|| {
            let limit = Arc::new(Limit {
                cost_ns: SECOND_NS / per_second,
                spent_until_ns: AtomicU64::new(0),
            });
            *known = Arc::downgrade(&limit);
            limit
        })
    }
}

struct Limit {
    cost_ns: u64,
    spent_until_ns: AtomicU64,
}

impl Limit {
    /// Books one command, and says when it may run. A second's allowance may be used at once.
    fn book(&self, now_us: u64) -> u64 {
        let after = |before: u64| before.max(now_us * 1000) + self.cost_ns;
        let before = self.spent_until_ns.update(Relaxed, Relaxed, after);
        after(before).saturating_sub(SECOND_NS) / 1000
    }

    /// A command that was booked will not run.
    fn give_back(&self) {
        self.spent_until_ns.update(Relaxed, Relaxed, |until| until.saturating_sub(self.cost_ns));
    }

    /// When a command may run behind which so many are booked.
    fn due_us(&self, behind: u64) -> u64 {
        self.spent_until_ns.load(Relaxed).saturating_sub(SECOND_NS + behind * self.cost_ns) / 1000
    }
}

/// The limits at which a command is booked: that of all, and that of its user.
type Booking = [Option<Arc<Limit>>; 2];

/// The limits as one worker heeds them.
#[derive(Default)]
pub(super) struct Rates {
    shared: SharedLimits,
    of_all: Option<Arc<Limit>>,
    by_user: BTreeMap<String, Arc<Limit>>,
    /// Until when, who, and its generation.
    waiting: BTreeMap<(u64, ClientIndex, u32), Booking>,
    reviewed_us: u64,
    /// The time of the allowance for local commands. It passes only by ticks, so not while the worker is stuck in such commands,
    /// however much longer than their steps they take on this machine.
    local_now_us: u64,
    ticked_us: u64,
    /// Until when that allowance is spent.
    local_spent_until_us: u64,
    /// All that was ever booked of it.
    local_booked_us: u64,
    /// The queue has half of it for certain, whatever those spend who never wait: until when that half is spent.
    queue_spent_until_us: u64,
    /// Who waits for that, and its generation.
    local_waiting: VecDeque<(ClientIndex, u32)>,
}

impl Rates {
    fn is_in_debt(&self) -> bool {
        self.local_spent_until_us > self.local_now_us + LOCAL_BURST_US
    }
}

impl WorkerCore {
    /// Has this worker count together with the others of its proxy.
    pub fn share_limits(&mut self, shared: SharedLimits) {
        self.rates.shared = shared;
        self.take_rates();
    }

    /// The limits have changed: nobody goes on waiting for an old one.
    pub(super) fn take_rates(&mut self) {
        let (rates, of_all) = (&mut self.rates, self.settings.rate_limit);
        rates.of_all = (of_all > 0).then(|| rates.shared.limit("", of_all));
        let by_user = self.settings.user_rate_limits.iter();
        rates.by_user =
            by_user.map(|(user, rate)| (user.to_owned(), rates.shared.limit(user, rate))).collect();
        self.release_throttled(u64::MAX);
    }

    /// Runs a new request now, or when its turn has come.
    #[inline]
    pub(super) fn dispatch_in_turn(&mut self, index: ClientIndex, request: RawRequest) {
        let limited = self.rates.of_all.is_some() || !self.rates.by_user.is_empty();
        let is_short = self.rates.is_in_debt() || !self.rates.local_waiting.is_empty();
        if limited && self.throttle(index) || is_short && self.queue_for_local_work(index, &request)
        {
            return self.clients.park(index, request, Stall::Throttled);
        }
        self.dispatch(index, request);
    }

    fn throttle(&mut self, index: ClientIndex) -> bool {
        let Some(client) = self.clients.get(index) else { return false };
        // Strangers must not spend the allowance of others, and operators must get through.
        if !client.authenticated || client.account.is_internal() {
            return false;
        }
        let limits = [self.rates.of_all.as_ref(), self.rates.by_user.get(&client.account.name)];
        let due_us =
            limits.iter().flatten().map(|limit| limit.book(self.now_us)).max().unwrap_or(0);
        if due_us > self.now_us {
            let booking = limits.map(Option::<&_>::cloned);
            self.rates.waiting.insert((due_us, index, client.generation), booking);
        }
        due_us > self.now_us
    }

    /// Or thousands who connect, ask and leave would have spent the allowance of the next minutes.
    pub(super) fn review_bookings(&mut self) {
        let rates = &mut self.rates;
        if self.now_us < rates.reviewed_us + REVIEW_EVERY_US || bugs::active(Bug::DepartedKeepTurn)
        {
            return;
        }
        rates.reviewed_us = self.now_us;
        rates
            .local_waiting
            .retain(|&(index, generation)| self.clients.of_generation(index, generation).is_some());
        rates.waiting.retain(|&(_, index, generation), booking| {
            let is_there = self.clients.of_generation(index, generation).is_some();
            if !is_there {
                booking.iter().flatten().for_each(|limit| limit.give_back());
            }
            is_there
        });
        // Also for what other workers have given back. From the last on, each takes the latest turn that is left.
        let mut behind: BTreeMap<*const Limit, u64> = BTreeMap::new();
        let move_up = |((due_us, index, generation), booking): (_, Booking)| {
            let turns = booking.iter().flatten().map(|limit| {
                let count = behind.entry(Arc::as_ptr(limit)).or_default();
                *count += 1;
                limit.due_us(*count - 1)
            });
            ((turns.max().unwrap_or(due_us).min(due_us), index, generation), booking)
        };
        rates.waiting = std::mem::take(&mut rates.waiting).into_iter().rev().map(move_up).collect();
    }

    fn queue_for_local_work(&mut self, index: ClientIndex, request: &RawRequest) -> bool {
        let Some(client) = self.clients.get(index) else { return false };
        let owes = client.spent_until_us > self.rates.local_now_us + LOCAL_TRIFLE_US;
        let may_cost = || match &client.transaction {
            Some(transaction) => {
                request.arg(0).eq_ignore_ascii_case(b"exec")
                    && transaction.not_for_the_record().any(may_be_costly)
            }
            None => may_be_costly(request),
        };
        let waits = (owes || client.authenticated && may_cost()) && !client.account.is_internal();
        if waits {
            self.rates.local_waiting.push_back((index, client.generation));
        }
        waits
    }

    /// Counts steps as in `local_work`, for the client and for all. What it sends next may have to wait.
    pub(super) fn book_local_work(&mut self, index: ClientIndex, steps: usize) {
        let Some(client) = self.clients.get_mut(index) else { return };
        let (cost_us, now_us) = ((steps / LOCAL_STEPS_PER_US) as u64, self.rates.local_now_us);
        client.spent_until_us = client.spent_until_us.max(now_us) + cost_us;
        self.rates.local_booked_us += cost_us;
        let of_all = self.rates.local_spent_until_us.max(now_us) + cost_us;
        self.rates.local_spent_until_us = of_all.min(now_us + LOCAL_DEBT_US_MAX);
    }

    /// An error was made here, or a stranger was answered: thousands of those can wait to be accepted.
    pub(super) fn book_refusal(&mut self, index: ClientIndex) {
        let is_known = self.clients.get(index).is_some_and(|client| client.authenticated);
        self.book_local_work(index, if is_known { 1000 } else { 10_000 });
    }

    /// A local command has run.
    pub(super) fn charge_local_work(&mut self, index: ClientIndex) {
        let steps = std::mem::take(&mut self.local_work);
        self.book_local_work(index, steps);
    }

    pub(super) fn release_throttled(&mut self, until_us: u64) {
        let mut due = Vec::new();
        while let Some((&(due_us, index, generation), _)) = self.rates.waiting.first_key_value()
            && due_us <= until_us
        {
            self.rates.waiting.pop_first();
            due.push((index, generation));
        }
        self.clients.unstall(due);
    }

    /// At each tick: those in the queue go on, one by one, for as long as the allowance lasts.
    pub(super) fn pay_local_debt(&mut self) {
        let passed_us = self.now_us - std::mem::replace(&mut self.rates.ticked_us, self.now_us);
        self.rates.queue_spent_until_us =
            self.rates.queue_spent_until_us.max(self.rates.local_now_us);
        self.rates.local_now_us += passed_us.min(Self::TICK.as_micros() as u64);
        let now_us = self.rates.local_now_us;
        while (!self.rates.is_in_debt() || self.rates.queue_spent_until_us < now_us)
            && let Some((index, generation)) = self.rates.local_waiting.pop_front()
        {
            if self.clients.of_generation(index, generation).is_some() {
                let before_us = self.rates.local_booked_us;
                self.book_local_work(index, STEPS_PER_TURN);
                self.clients.unstall(vec![(index, generation)]);
                self.settle();
                let rates = &mut self.rates;
                let until_us = rates.queue_spent_until_us + 2 * (rates.local_booked_us - before_us);
                rates.queue_spent_until_us = until_us.min(now_us + LOCAL_DEBT_US_MAX);
            }
        }
    }
}

/// Whether a single one can take milliseconds of the worker. Hundreds of clients that owe nothing yet could send one each.
fn may_be_costly(request: &RawRequest) -> bool {
    let is = |at, words: &[&str]| {
        at < request.len()
            && words.iter().any(|it| request.arg(at).eq_ignore_ascii_case(it.as_bytes()))
    };
    is(0, &["command", "config", "latency", "slowlog"])
        || is(0, &["info"]) && request.len() > 1
        || is(0, &["acl"]) && !is(1, &["whoami"])
        || is(0, &["client", "cluster"]) && is(1, &["list", "kill", "slot-stats"])
}
