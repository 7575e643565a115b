//! Commands that wait for keys (BLPOP and its kin), as replicated state.
//!
//! A *waiter* keeps the command as it came. When one of its keys changes, the command is executed
//! again at the end of the record that changed it; if it does not block this time, that was its
//! answer. Waiters of a key are served in the order in which they blocked. Those for whose replies an entry has no room
//! are *left over*, for records which the primary proposes.
//!
//! While its worker has no link to the primary a waiter is *suspended*: if the proxy is dead, what it took would be lost.

use holdfast_proto::ids::WorkerId;
use holdfast_proto::slot::Slot;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

/// A database, and the name of a key in it. Names are shared: those that are waited for may take as much as the data,
/// and one record can change them all.
pub(crate) type WaitedKey = (u16, Arc<[u8]>);

/// Which type of key can end a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BlockKind {
    List,
    ZSet,
    /// XREAD.
    Stream,
    /// XREADGROUP, which also ends (with an error) when the key goes or gets another type.
    StreamGroup,
}

impl BlockKind {
    /// By the numbers that checkpoints have for them.
    pub(crate) const ALL: [Self; 4] = [Self::List, Self::ZSet, Self::Stream, Self::StreamGroup];

    /// Whether such a command only reads what it waited for, so that others can have the same.
    pub(crate) fn leaves_elements(self) -> bool {
        matches!(self, Self::Stream | Self::StreamGroup)
    }
}

/// What a handler asks for when it cannot be served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BlockRequest {
    pub(crate) keys: Vec<Arc<[u8]>>,
    /// Cluster time at which the wait ends; `None` waits for ever.
    pub(crate) deadline_ms: Option<u64>,
    pub(crate) kind: BlockKind,
    /// Cluster time at which it may be served though none of its keys has changed.
    pub(crate) look_again_ms: Option<u64>,
    /// What is to be run again, if not the command as it came: a RESP array.
    pub(crate) command: Option<Box<[u8]>>,
}

/// As the time to be looked at again: one for all, so that they keep their order.
const LEFT_OVER: u64 = 0;

impl BlockRequest {
    /// What it waits for has come in time, but the entry had no room for its reply.
    pub(crate) fn is_left_over(&self) -> bool {
        self.look_again_ms == Some(LEFT_OVER)
    }

    /// Whether it ends with a time-out now.
    pub(crate) fn is_over(&self, now_ms: u64) -> bool {
        self.deadline_ms.is_some_and(|at| at <= now_ms) && !self.is_left_over()
    }

    /// For a shard whose clock is ahead by so much.
    pub(crate) fn shift(&mut self, by_ms: i64) {
        let look_again_ms = self.look_again_ms.as_mut().filter(|at| **at != LEFT_OVER);
        for at in self.deadline_ms.iter_mut().chain(look_again_ms) {
            *at = at.saturating_add_signed(by_ms);
        }
    }

    /// When the primary has to do something about it.
    fn wake_ms(&self) -> Option<u64> {
        self.deadline_ms.into_iter().chain(self.look_again_ms).min()
    }
}

/// Names a waiter: the record that blocked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WaiterName {
    pub(crate) worker: WorkerId,
    pub(crate) slot: Slot,
    pub(crate) seq: u64,
}

/// A command that waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Waiter {
    pub(crate) name: WaiterName,
    pub(crate) db: u16,
    pub(crate) resp3: bool,
    pub(crate) tag: u64,
    /// It is passed over until it is sent again.
    pub(crate) suspended: bool,
    pub(crate) request: BlockRequest,
    /// The command as a RESP array.
    pub(crate) command: Box<[u8]>,
}

impl Waiter {
    /// It has the names of its keys twice, and a checkpoint or a move holds them once more.
    pub(crate) fn memory(&self) -> usize {
        let of_key = |len| len + size_of::<OfKey>();
        self.counted() + self.request.keys.iter().map(|key| of_key(key.len())).sum::<usize>()
    }

    /// What its texts take, if they are long.
    fn long_bytes(&self) -> usize {
        const SHORT_BYTES: usize = 4 << 10;
        if self.command.len() <= SHORT_BYTES { 0 } else { 3 * self.command.len() }
    }

    /// What it asks of the [memory limit](crate::memory::growth).
    pub(crate) fn counted(&self) -> usize {
        self.command.len() * 2 + 256 + self.request.keys.len() * 256
    }
}

/// Those of one key.
#[derive(Debug, Default)]
struct OfKey {
    orders: BTreeSet<u64>,
    /// So many of them read for a group, and end when the key goes.
    group_readers: u32,
    /// It is known to be among those that have changed: to look that up compares its name, which may be long.
    is_ready: bool,
}

/// All waiters of the shard.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    /// By the order in which they blocked.
    waiters: BTreeMap<u64, Waiter>,
    by_name: BTreeMap<WaiterName, u64>,
    by_key: BTreeMap<WaitedKey, OfKey>,
    deadlines: BTreeSet<(u64, u64)>,
    /// Keys with [`OfKey::group_readers`].
    group_keys: usize,
    /// Waiters with a time-out.
    with_timeout: usize,
    next_order: u64,
    /// Approximate bytes.
    memory: usize,
    /// The sum of [`Waiter::long_bytes`].
    long_bytes: usize,
    /// Keys that changed during the current record and that somebody waits for, without repeats.
    ready: VecDeque<WaitedKey>,
    /// The same, to be looked up.
    is_ready: BTreeSet<WaitedKey>,
    /// Databases that the current record has swapped or flushed.
    replaced: BTreeSet<u16>,
    resumed: Option<u64>,
    /// Those that the current record runs again because their time has come, in the order in which they blocked.
    looking: Vec<u64>,
    /// Those whose tag, suspension or time to be looked at the current record has changed.
    updated: BTreeSet<u64>,
}

impl Waiters {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.waiters.len()
    }

    /// Keys that anybody waits for.
    pub(crate) fn key_count(&self) -> usize {
        self.by_key.len()
    }

    /// Keys whose deletion ends a wait.
    pub(crate) fn group_key_count(&self) -> usize {
        self.group_keys
    }

    pub(crate) fn count_with_timeout(&self) -> usize {
        self.with_timeout
    }

    /// In the order in which they blocked.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Waiter> {
        self.waiters.values()
    }

    pub(crate) fn add(&mut self, waiter: Waiter) {
        let order = self.next_order;
        self.next_order += 1;
        for key in &waiter.request.keys {
            let of_key = self.by_key.entry((waiter.db, key.clone())).or_default();
            if of_key.orders.insert(order) && waiter.request.kind == BlockKind::StreamGroup {
                self.group_keys += usize::from(of_key.group_readers == 0);
                of_key.group_readers += 1;
            }
        }
        if let Some(at) = waiter.request.wake_ms() {
            self.deadlines.insert((at, order));
        }
        self.with_timeout += usize::from(waiter.request.deadline_ms.is_some());
        self.by_name.insert(waiter.name, order);
        self.memory += waiter.memory();
        self.long_bytes += waiter.long_bytes();
        self.waiters.insert(order, waiter);
    }

    /// One that is to be looked at soon, but not by this record.
    pub(crate) fn add_left_over(&mut self, mut waiter: Waiter) {
        waiter.request.look_again_ms = Some(LEFT_OVER);
        self.add(waiter);
    }

    pub(crate) fn get(&self, order: u64) -> Option<&Waiter> {
        self.waiters.get(&order)
    }

    pub(crate) fn find(&self, name: WaiterName) -> Option<u64> {
        self.by_name.get(&name).copied()
    }

    /// The command has come again.
    pub(crate) fn sent_again(&mut self, name: WaiterName, tag: u64) {
        let Some(waiter) = self.named_mut(name) else { return };
        waiter.tag = tag;
        if std::mem::take(&mut waiter.suspended) {
            self.resumed = self.find(name);
        }
    }

    /// The waiter whose suspension the current record has ended. It alone may have missed something.
    pub(crate) fn take_resumed(&mut self) -> Option<u64> {
        self.resumed.take()
    }

    /// Does nothing if the command has come again since it had this tag.
    pub(crate) fn suspend(&mut self, name: WaiterName, tag: u64) {
        if let Some(waiter) = self.named_mut(name).filter(|waiter| waiter.tag == tag) {
            waiter.suspended = true;
        }
    }

    fn named_mut(&mut self, name: WaiterName) -> Option<&mut Waiter> {
        let order = self.find(name)?;
        self.updated.insert(order);
        self.waiters.get_mut(&order)
    }

    pub(crate) fn take_updated(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.updated)
    }

    /// Repeats what the primary has changed about a waiter.
    pub(crate) fn update(
        &mut self,
        name: WaiterName,
        tag: u64,
        suspended: bool,
        look_again_ms: Option<u64>,
    ) {
        let Some(order) = self.find(name) else { return };
        self.set_look_again(order, look_again_ms);
        if let Some(waiter) = self.waiters.get_mut(&order) {
            (waiter.tag, waiter.suspended) = (tag, suspended);
        }
    }

    pub(crate) fn remove_named(&mut self, name: WaiterName) -> Option<Waiter> {
        self.remove(self.find(name)?)
    }

    /// For a replica: the log says whom a record has woken.
    #[inline]
    pub(crate) fn forget_wakeups(&mut self) {
        if !self.is_empty() {
            while self.take_ready().is_some() {}
            self.replaced.clear();
            self.updated.clear();
        }
    }

    /// Those of other workers than these that are not suspended. Those of the present ones are not looked at.
    pub(crate) fn of_absent(&self, present: &[WorkerId]) -> impl Iterator<Item = &Waiter> {
        let from = |worker| WaiterName { worker: WorkerId(worker), slot: Slot::default(), seq: 0 };
        let next = move |id| self.by_name.range(from(id)..).next().map(|(name, _)| name.worker);
        std::iter::successors(next(0), move |worker| next(worker.0.checked_add(1)?))
            .filter(|worker| !present.contains(worker))
            .flat_map(move |worker| {
                self.by_name.range(from(worker.0)..).take_while(move |(it, _)| it.worker == worker)
            })
            .filter_map(|(_, order)| self.waiters.get(order))
            .filter(|waiter| !waiter.suspended)
    }

    pub(crate) fn remove(&mut self, order: u64) -> Option<Waiter> {
        let waiter = self.waiters.remove(&order)?;
        self.with_timeout -= usize::from(waiter.request.deadline_ms.is_some());
        for key in &waiter.request.keys {
            let place = (waiter.db, key.clone());
            if let Some(of_key) = self.by_key.get_mut(&place) {
                if of_key.orders.remove(&order) && waiter.request.kind == BlockKind::StreamGroup {
                    of_key.group_readers -= 1;
                    self.group_keys -= usize::from(of_key.group_readers == 0);
                }
                if of_key.orders.is_empty() {
                    self.by_key.remove(&place);
                }
            }
        }
        if let Some(at) = waiter.request.wake_ms() {
            self.deadlines.remove(&(at, order));
        }
        self.by_name.remove(&waiter.name);
        self.memory -= waiter.memory();
        self.long_bytes -= waiter.long_bytes();
        if self.waiters.is_empty() {
            self.ready.clear();
            self.is_ready.clear();
            self.replaced.clear();
            self.updated.clear();
        }
        Some(waiter)
    }

    /// A waiter was not served, and is to be looked at again at this time.
    pub(crate) fn set_look_again(&mut self, order: u64, look_again_ms: Option<u64>) {
        let Some(waiter) = self.waiters.get_mut(&order) else { return };
        if let Some(at) = waiter.request.wake_ms() {
            self.deadlines.remove(&(at, order));
        }
        waiter.request.look_again_ms = look_again_ms;
        self.updated.insert(order);
        if let Some(at) = waiter.request.wake_ms() {
            self.deadlines.insert((at, order));
        }
    }

    /// See [`BlockRequest::is_left_over`].
    pub(crate) fn leave_over(&mut self, order: u64) {
        if self.get(order).is_some_and(|waiter| !waiter.request.is_left_over()) {
            self.set_look_again(order, Some(LEFT_OVER));
        }
    }

    /// Some waiters whose time to be looked at has come, in the slot of this one.
    pub(crate) fn to_look_again(&self, with: WaiterName, now_ms: u64) -> Vec<u64> {
        const TOGETHER_MAX: usize = 64;
        let is_due = |order: &u64| {
            let Waiter { name, request, .. } = &self.waiters[order];
            // Any number can read the same entries, and another worker's link may be full.
            let reads = request.kind.leaves_elements();
            name.slot == with.slot
                && request.look_again_ms.is_some_and(|at| at <= now_ms)
                && !(reads && request.is_left_over() && name.worker != with.worker)
        };
        self.deadlines.iter().take(TOGETHER_MAX).map(|(_, order)| *order).filter(is_due).collect()
    }

    /// Has these looked at again, and no others of their keys. Those can be thousands.
    pub(crate) fn look_again_at(&mut self, orders: BTreeSet<u64>) {
        orders.iter().for_each(|order| self.set_look_again(*order, None));
        self.looking.extend(orders);
    }

    /// Whether one more may wait while the shard has so much `room`. Long ones share half of it: they may stay for good,
    /// and a checkpoint holds them all once more.
    pub(crate) fn has_room_for(&self, waiter: &Waiter, room: usize) -> bool {
        const ALWAYS_BYTES: usize = 8 << 20;
        waiter.long_bytes() == 0 || self.long_bytes + waiter.long_bytes() <= room.max(ALWAYS_BYTES)
    }

    pub(crate) fn take_looking(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.looking)
    }

    /// Removes all waiters of a worker; returns them in the order in which they blocked.
    pub(crate) fn remove_worker(&mut self, worker: WorkerId) -> Vec<Waiter> {
        self.remove_where(|waiter| waiter.name.worker == worker)
    }

    /// Removes some; returns them in the order in which they blocked.
    pub(crate) fn remove_where(&mut self, wanted: impl Fn(&Waiter) -> bool) -> Vec<Waiter> {
        let found = self.waiters.iter().filter(|(_, waiter)| wanted(waiter));
        let orders: Vec<u64> = found.map(|(&order, _)| order).collect();
        orders.into_iter().filter_map(|order| self.remove(order)).collect()
    }

    /// Notes that a key changed.
    pub(crate) fn key_changed(&mut self, db: u16, key: &[u8]) {
        if let Some((place, _)) = self.by_key.get_key_value(&(db, Arc::from(key)))
            && self.is_ready.insert(place.clone())
        {
            self.ready.push_back(place.clone());
        }
    }

    /// Notes that a key is gone, which matters only to commands that end then.
    pub(crate) fn key_removed(&mut self, db: u16, key: &[u8]) {
        let place = (db, Arc::from(key));
        if self.by_key.get(&place).is_some_and(|of_key| of_key.group_readers > 0) {
            self.key_changed(db, key);
        }
    }

    /// As [`Waiters::key_removed`] for every key of a database.
    pub(crate) fn database_flushed(&mut self, db: u16) {
        if !self.is_empty() {
            self.replaced.insert(db);
        }
    }

    /// Every key of two databases that somebody waits for is looked at again: SWAPDB.
    pub(crate) fn databases_changed(&mut self, dbs: [u16; 2]) {
        if !self.is_empty() {
            self.replaced.extend(dbs);
        }
    }

    /// The databases that the current record has swapped or flushed.
    pub(crate) fn take_replaced(&mut self) -> BTreeSet<u16> {
        std::mem::take(&mut self.replaced)
    }

    /// The next key of such a database, `after` this one, that may end a wait by what it is now.
    pub(crate) fn next_to_look_at(
        &self,
        db: u16,
        after: Option<WaitedKey>,
        kind_of: impl Fn(&[u8]) -> Option<BlockKind>,
    ) -> Option<WaitedKey> {
        let from = after.map_or_else(|| Bound::Included((db, Arc::default())), Bound::Excluded);
        let keys = self.by_key.range((from, Bound::Unbounded));
        let found = keys.take_while(|(place, _)| place.0 == db).find(|(place, of_key)| {
            let is_wanted =
                |kind| of_key.orders.iter().any(|it| self.waiters[it].request.kind == kind);
            of_key.group_readers > 0 || kind_of(&place.1).is_some_and(is_wanted)
        });
        found.map(|(place, _)| place.clone())
    }

    pub(crate) fn ready_count(&self) -> usize {
        self.ready.len()
    }

    pub(crate) fn take_ready(&mut self) -> Option<WaitedKey> {
        self.ready.pop_front().inspect(|place| {
            self.is_ready.remove(place);
            if let Some(of_key) = self.by_key.get_mut(place) {
                of_key.is_ready = false;
            }
        })
    }

    /// The first `count` who wait for a key, `from` this order on.
    pub(crate) fn waiting_for(&self, place: &WaitedKey, from: u64, count: usize) -> Vec<u64> {
        let orders = self.by_key.get(place).into_iter().flat_map(|it| it.orders.range(from..));
        orders.take(count).copied().collect()
    }

    pub(crate) fn has_group_readers(&self, place: &WaitedKey) -> bool {
        self.by_key.get(place).is_some_and(|of_key| of_key.group_readers > 0)
    }

    pub(crate) fn next_deadline(&self) -> Option<u64> {
        self.deadlines.first().map(|&(deadline, _)| deadline)
    }

    /// The first waiters that have to be woken by `now_ms`. Few of them run their commands again: that may take long,
    /// and nothing that a shard proposes itself can be deferred, nor overtaken by the news that a client has left.
    /// Those that are left over stay so unless their worker `has_room`, or they are suspended and will get no reply.
    pub(crate) fn due(
        &self,
        now_ms: u64,
        mut has_room: impl FnMut(WorkerId) -> bool,
    ) -> impl Iterator<Item = WaiterName> {
        const LOOKED_AT_MAX: usize = 16 * 1024;
        const RUN_AGAIN_MAX: usize = 4;
        /// Time-outs do not wait behind so many others.
        const PASSED_MAX: usize = 1024;
        let waiter = |(_, order): &(u64, u64)| self.waiters.get(order);
        let behind_left_over = (LEFT_OVER + 1, 0);
        let left_over = self.deadlines.range(..behind_left_over).take(LOOKED_AT_MAX);
        let left_over = left_over
            .filter_map(waiter)
            .filter(move |waiter| (waiter.suspended) || has_room(waiter.name.worker));
        let others = self.deadlines.range(behind_left_over..).take(LOOKED_AT_MAX);
        let others = others.take_while(move |(at, _)| *at <= now_ms).filter_map(waiter);
        let mut run_again = 0;
        left_over
            .take(RUN_AGAIN_MAX)
            .chain(others)
            .map(move |waiter| {
                let runs = !waiter.request.is_over(now_ms);
                run_again += usize::from(runs);
                (waiter.name, if runs { run_again } else { 0 })
            })
            .take_while(|(_, nth)| *nth <= PASSED_MAX)
            .filter(|(_, nth)| *nth <= RUN_AGAIN_MAX)
            .map(|(name, _)| name)
    }

    /// Approximate bytes.
    pub(crate) fn memory(&self) -> usize {
        self.memory
    }
}
