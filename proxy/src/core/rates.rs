//! `rate-limit` and `user-rate-limits`: commands beyond a rate wait, in the order in which they came.
//!
//! Each limit is one number that all workers of the proxy share (the generic cell rate algorithm): until when its
//! allowance is spent. Without limits nothing shared is touched.
//!
//! What was booked for a client that has left is given back, and those behind it move up.

use super::base::Base;
use super::index::ClientIndex;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError, Weak};

const SECOND_NS: u64 = 1_000_000_000;

/// Between two looks for the bookings of clients that have left.
const REVIEW_EVERY_US: u64 = 1_000_000;

/// Where the workers of a proxy find each other's limits.
#[derive(Clone, Default)]
pub struct SharedLimits(Arc<Mutex<BTreeMap<String, Weak<Limit>>>>);

impl SharedLimits {
    /// `user` is empty for the limit of all together.
    fn limit(&self, user: &str, per_second: u64) -> Arc<Limit> {
        let mut limits = self.0.lock().unwrap_or_else(PoisonError::into_inner);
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

    fn forget_unused(&self) {
        let mut limits = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        limits.retain(|_, limit| limit.strong_count() > 0);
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
}

impl Rates {
    /// Has this worker count together with the others of its proxy.
    pub(super) fn share(&mut self, base: &mut Base, shared: SharedLimits) {
        self.shared = shared;
        self.take_rates(base);
    }

    /// The limits have changed: nobody goes on waiting for an old one.
    pub(super) fn take_rates(&mut self, base: &mut Base) {
        let of_all = base.settings.rate_limit;
        self.of_all = (of_all > 0).then(|| self.shared.limit("", of_all));
        let by_user = base.settings.user_rate_limits.iter();
        self.by_user =
            by_user.map(|(user, rate)| (user.to_owned(), self.shared.limit(user, rate))).collect();
        self.shared.forget_unused();
        self.release_throttled(base, u64::MAX);
    }

    #[inline]
    pub(super) fn is_limited(&self) -> bool {
        self.of_all.is_some() || !self.by_user.is_empty()
    }

    /// Whether a command that waits may run by then.
    #[inline]
    pub(super) fn is_due_within(&self, base: &Base, time: std::time::Duration) -> bool {
        self.waiting
            .first_key_value()
            .is_some_and(|((due_us, ..), _)| *due_us < base.now_us + time.as_micros() as u64)
    }

    /// Books a command, and says whether it has to wait.
    pub(super) fn throttle(&mut self, base: &Base, index: ClientIndex) -> bool {
        let Some(client) = base.clients.get(index) else { return false };
        // Strangers must not spend the allowance of others, and operators must get through.
        if !client.authenticated || client.account.is_internal() {
            return false;
        }
        let limits = [self.of_all.as_ref(), self.by_user.get(&client.account.name)];
        let due_us =
            limits.iter().flatten().map(|limit| limit.book(base.now_us)).max().unwrap_or(0);
        if due_us > base.now_us {
            let booking = limits.map(Option::<&_>::cloned);
            self.waiting.insert((due_us, index, client.generation), booking);
        }
        due_us > base.now_us
    }

    /// Or thousands who connect, ask and leave would have spent the allowance of the next minutes.
    pub(super) fn review_bookings(&mut self, base: &mut Base) {
        if base.now_us < self.reviewed_us + REVIEW_EVERY_US {
            return;
        }
        self.reviewed_us = base.now_us;
        base.allowance.forget_departed(&mut base.clients);
        self.waiting.retain(|&(_, index, generation), booking| {
            let is_there = base.clients.of_generation(index, generation).is_some();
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
        self.waiting = std::mem::take(&mut self.waiting).into_iter().rev().map(move_up).collect();
    }

    pub(super) fn release_throttled(&mut self, base: &mut Base, until_us: u64) {
        let mut due = Vec::new();
        while let Some((&(due_us, index, generation), _)) = self.waiting.first_key_value()
            && due_us <= until_us
        {
            self.waiting.pop_first();
            due.push((index, generation));
        }
        base.clients.unstall(due);
    }
}
