//! What clients may make the proxy hold: input that waits, and replies that they do not read.
//!
//! Whoever exceeds its part is slowed first: nothing more of it is processed until it has read. If all
//! together hold more than the budget, that goes for everyone who holds more than a little; at twice
//! the budget the client that holds most is cut off, unless the other workers can spare the excess. A client that has not authenticated has a tiny
//! part, and when there are too many of them the oldest goes.
//!
//! Each instance has such a budget on each worker. When several together hold more than one may, the same limits apply to
//! those that hold most.

use super::Clients;
use super::client::{Client, Stall};
use crate::core::index::ClientIndex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const MIB: usize = 1024 * 1024;
/// Unread replies beyond which nothing more is processed for a client; of one that has not
/// authenticated.
const UNREAD_BYTES_MAX: usize = 64 * 1024 * 1024;
const STRANGER_UNREAD_BYTES_MAX: usize = 64 * 1024;
/// While the budget is exceeded, for everybody.
const SCARCE_UNREAD_BYTES_MAX: usize = 64 * 1024;
/// Replies that are on their way to one client, as far as their size can be foreseen.
const EXPECTED_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Requests under way for one client. It begins with few, because nobody knows how long their replies
/// will be, and each reply makes it one more.
const WINDOW_FIRST: u32 = 256;
const WINDOW_MIN: u32 = 16;
const WINDOW_MAX: u32 = 16 * 1024;

/// How many requests of a client may be under way.
pub(super) struct Window {
    requests: u32,
    /// Running average of the length of replies.
    reply_bytes: u32,
}

impl Window {
    pub(super) const FIRST: Self = Self { requests: WINDOW_FIRST, reply_bytes: 0 };

    pub(super) fn note_reply(&mut self, len: usize) {
        self.requests = (self.requests + 1).min(WINDOW_MAX);
        let len = len.min(u32::MAX as usize) as u32;
        self.reply_bytes = self.reply_bytes - self.reply_bytes / 8 + len / 8;
    }

    pub(super) fn requests(&self) -> usize {
        let by_bytes = EXPECTED_BYTES_MAX as u32 / self.reply_bytes.max(1);
        self.requests.min(by_bytes.max(WINDOW_MIN)) as usize
    }
}

/// What the workers of a proxy hold beyond their parts, together. One long value must not need a machine with few cores.
#[derive(Clone, Debug, Default)]
pub struct Excess(Arc<Totals>);

/// Over the budgets of all workers and instances.
#[derive(Debug, Default)]
struct Totals {
    excess_bytes: AtomicUsize,
    /// What they hold, each rounded down, so that this seldom changes.
    held_mib: AtomicUsize,
    /// How many have a part in that.
    holders: AtomicUsize,
}

/// Replaces one summand of a total.
fn update(total: &AtomicUsize, [before, now]: [usize; 2]) {
    if now != before {
        // The addition wraps too.
        total.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
    }
}

/// Of all clients of a worker.
pub(crate) struct Budget {
    /// What they hold now.
    held: usize,
    /// Beyond it clients are slowed, beyond twice as much cut off.
    pub(crate) bytes_max: usize,
    /// So many have such a part; together they may exceed theirs by as much again.
    workers: usize,
    excess: Excess,
    /// `maxmemory-clients`, this worker's part of it: beyond it those that hold most are cut off, but for those
    /// that CLIENT NO-EVICT spares.
    pub(crate) evict_bytes: usize,
    /// Clients that have not authenticated, by generation: the oldest first.
    strangers: BTreeSet<(u32, ClientIndex)>,
    pub(crate) strangers_max: usize,
    /// Clients cut off because they held most.
    pub(crate) cut: u64,
}

impl Budget {
    pub(super) fn new() -> Self {
        Self {
            held: 0,
            bytes_max: usize::MAX / 2,
            workers: 1,
            excess: Excess::default(),
            evict_bytes: usize::MAX,
            strangers: BTreeSet::new(),
            strangers_max: usize::MAX,
            cut: 0,
        }
    }

    /// Gives it its part, as one of so many workers.
    pub(crate) fn limit(&mut self, bytes_max: usize, workers: usize, excess: Excess) {
        let held = self.held;
        self.set_held(0);
        (self.bytes_max, self.workers, self.excess) = (bytes_max, workers, excess);
        self.set_held(held);
    }

    fn set_held(&mut self, held: usize) {
        let (change, totals) = ([std::mem::replace(&mut self.held, held), held], &self.excess.0);
        update(&totals.excess_bytes, change.map(|held| held.saturating_sub(self.bytes_max)));
        update(&totals.held_mib, change.map(|held| held / MIB));
        update(&totals.holders, change.map(|held| usize::from(held >= MIB)));
    }

    fn is_overdrawn(&self) -> bool {
        let excess = || self.excess.0.excess_bytes.load(Ordering::Relaxed);
        self.held / 2 > self.bytes_max && (excess() / self.workers > self.bytes_max)
            || self.crowds_others(2)
    }

    fn is_scarce(&self) -> bool {
        self.held > self.bytes_max || self.crowds_others(1)
    }

    /// Whether several instances together hold more than so many times the proxy's budget, and this one at least the average.
    fn crowds_others(&self, times: usize) -> bool {
        if self.held < MIB {
            return false;
        }
        let held_mib = self.excess.0.held_mib.load(Ordering::Relaxed);
        let holders = self.excess.0.holders.load(Ordering::Relaxed);
        holders > self.workers
            && held_mib * MIB / self.workers / times > self.bytes_max
            && self.held / MIB * holders >= held_mib
    }

    /// Replies that this client may leave unread before nothing more is processed.
    pub(super) fn unread_max(&self, client: &Client) -> usize {
        if !client.authenticated {
            STRANGER_UNREAD_BYTES_MAX
        } else if self.is_scarce() {
            SCARCE_UNREAD_BYTES_MAX
        } else {
            UNREAD_BYTES_MAX
        }
    }

    pub(super) fn forget(&mut self, index: ClientIndex, client: &Client) {
        self.set_held(self.held - client.weight);
        self.strangers.remove(&(client.generation, index));
    }
}

impl Clients {
    /// Takes note of what a client holds now.
    pub(crate) fn weigh(&mut self, index: ClientIndex) {
        let Some(Some(client)) = self.entries.get_mut(index) else { return };
        let weight = client.held_bytes();
        let before = std::mem::replace(&mut client.weight, weight);
        self.budget.set_held(self.budget.held + weight - before);
    }

    /// A client was given what it has not asked for, as thousands of others may be within the same turn.
    pub(crate) fn pushed(&mut self, index: ClientIndex, backlog: usize) {
        self.pushes += 1;
        self.heed_backlog(index, backlog);
        self.mark(index);
        if self.budget.is_scarce() {
            self.shed();
        }
    }

    /// Cuts clients off, the one that holds most first, until what is left is bearable.
    pub(crate) fn shed(&mut self) {
        while let Some(index) = self.surplus() {
            if let Some(client) = self.get(index) {
                tracing::warn!(
                    client.addr = %client.addr,
                    bytes = client.weight,
                    "clients hold too much: the one that holds most is cut off"
                );
            }
            self.cut_off(index);
            self.budget.cut += 1;
        }
    }

    /// The client that holds most, if all together hold too much.
    fn surplus(&self) -> Option<ClientIndex> {
        let Budget { held, evict_bytes, .. } = self.budget;
        let spares_nobody = self.budget.is_overdrawn();
        if !spares_nobody && held <= evict_bytes {
            return None;
        }
        let may_go = |client: &Client| {
            !client.cut && client.weight > 0 && (spares_nobody || !client.no_evict)
        };
        let greatest = self.iter().filter(|(_, client)| may_go(client));
        greatest.max_by_key(|(_, client)| client.weight).map(|(index, _)| index)
    }

    /// Closes a connection at once and gives its memory back.
    pub(crate) fn cut_off(&mut self, index: ClientIndex) {
        if let Some(client) = self.get_mut(index) {
            client.cut = true;
            client.drop_buffers();
            let generation = client.generation;
            self.just_cut.push((index, generation));
        }
        self.mark(index);
    }

    /// A client is, or is not any more, known to be a user.
    pub(crate) fn set_authenticated(&mut self, index: ClientIndex, authenticated: bool) {
        let Some(client) = self.get_mut(index) else { return };
        client.authenticated = authenticated;
        let stranger = (client.generation, index);
        if authenticated {
            self.budget.strangers.remove(&stranger);
        } else {
            self.budget.strangers.insert(stranger);
        }
    }

    /// Clients that have authenticated.
    pub(crate) fn known(&self) -> usize {
        self.len() - self.budget.strangers.len()
    }

    /// Makes room for one more that has not authenticated: the oldest of them goes.
    pub(crate) fn admit_stranger(&mut self) {
        while self.budget.strangers.len() >= self.budget.strangers_max {
            let Some((_, index)) = self.budget.strangers.pop_first() else { return };
            self.cut_off(index);
        }
    }

    /// A client has read something: whether it goes on.
    pub(crate) fn has_read(&mut self, index: ClientIndex) -> bool {
        self.weigh(index);
        let Some(client) = self.get(index) else { return false };
        let unread = client.unread();
        if client.stall != Stall::Unread || unread > self.budget.unread_max(client) / 2 {
            return false;
        }
        let generation = client.generation;
        if let Some(client) = self.get_mut(index) {
            client.stall = Stall::None;
        }
        self.resumable.push((index, generation));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_instances_that_together_hold_too_much_the_greatest_give_way() {
        let excess = Excess::default();
        let mut budgets = [(); 4].map(|()| Budget::new());
        budgets.iter_mut().for_each(|budget| budget.limit(100 * MIB, 1, excess.clone()));
        let mut hold = |held_mib: [usize; 4]| {
            budgets.iter_mut().zip(held_mib).for_each(|(budget, mib)| budget.set_held(mib * MIB));
            budgets.each_ref().map(|it| u8::from(it.is_scarce()) + u8::from(it.is_overdrawn()))
        };
        assert_eq!(hold([90, 5, 0, 0]), [0, 0, 0, 0]);
        assert_eq!(hold([90, 5, 90, 0]), [1, 0, 1, 0]);
        assert_eq!(hold([90, 5, 90, 90]), [2, 0, 2, 2]);
        assert_eq!(hold([0, 5, 90, 0]), [0, 0, 0, 0]);
    }
}
