//! The memory pool of the process: what it has beside its data, divided among classes of buffers.
//!
//! Whoever holds a buffer holds a [`Reservation`] for it, on an [`Account`] of the buffer's class. Only admission asks
//! whether there is room. Work that was admitted or committed reserves unconditionally, and so never waits.
//!
//! Each class of buffers that requests wait for is guaranteed a minimum, and may borrow a third of what the others leave.
//! The other classes are *capped*: nothing is set aside for them, and their holders shed or stop reading at the cap. So a
//! slow follower or subscriber never makes a request wait.

use holdfast_platform::clock;
use holdfast_platform::sync::lock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Nobody announces free memory, so whoever waits for it looks this often.
pub const POLL: Duration = Duration::from_millis(2);
/// The same for background work.
const BACKGROUND_POLL: Duration = Duration::from_millis(10);
/// The part of the free memory that one class may take. Buffers are copied on their way, and data grow meanwhile.
const BORROWED_PART: u64 = 3;
/// A caller waits so many times longer when memory is short, so that slow work can end first. It does not wait for ever,
/// because it may be the eviction or deletion that frees memory.
const PATIENCES_WITHOUT_MEMORY: u32 = 5;
/// The part of the memory that a capped class may take, unless that depends on what is free.
const CAPPED_PART: u64 = 16;

/// It has no limit until a node starts or the allocator's thread measures one, and so none in a simulation.
pub(crate) static POOL: Pool = Pool::new();

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Writes and messages, from their link until they are committed or delivered.
    Requests,
    /// Committed entries that are not applied or not stored yet.
    Replication,
    /// What a request takes while it is executed, and its reply until it is sent.
    Replies,
    /// Loads, transfers and backups of checkpoints.
    Background,
    /// Capped: entries that leaders have read from the disk for followers, until they are sent.
    CatchUp,
    /// Capped: where the log's entries are in its files.
    LogIndex,
    /// Capped: the keys that tracking clients have read.
    Tracking,
    /// Capped: messages and invalidations, until they are written to their links.
    Messages,
}

impl Class {
    const ALL: [Self; 8] = [
        Self::Requests,
        Self::Replication,
        Self::Replies,
        Self::Background,
        Self::CatchUp,
        Self::LogIndex,
        Self::Tracking,
        Self::Messages,
    ];

    /// Together 5/32 of the memory, which has to fit into what `maxmemory` leaves.
    fn guaranteed_bytes(self, memory_bytes: u64) -> u64 {
        match self {
            Self::Replication => memory_bytes / 16,
            Self::Requests | Self::Replies | Self::Background => memory_bytes / 32,
            Self::CatchUp | Self::LogIndex | Self::Tracking | Self::Messages => 0,
        }
    }

    /// What it may hold just now in this process.
    pub fn allowance(self) -> u64 {
        POOL.allowance(self)
    }
}

/// The bound of one replica's queues and reused buffers, in a node with so much memory and so many replicas.
pub fn queue_bytes(memory_bytes: u64, replicas: u64) -> u64 {
    (Class::Replication.guaranteed_bytes(memory_bytes) / replicas).clamp(256 << 10, 256 << 20)
}

/// What may wait for one other node: as much as new entries and those of [`Class::CatchUp`] take together.
///
/// This is no reservation. The queue only refers to entries, which all followers share, and drops messages when it is full.
pub fn peer_queue_bytes(memory_bytes: u64) -> u64 {
    Class::Replication.guaranteed_bytes(memory_bytes) + memory_bytes / CAPPED_PART
}

/// For a node that starts. Until its free memory is measured, each class has its minimum.
pub fn begin(memory_bytes: u64) {
    if POOL.memory_bytes.load(Ordering::Relaxed) == u64::MAX {
        POOL.note_free(memory_bytes, 0);
    }
}

pub struct Pool {
    memory_bytes: AtomicU64,
    /// For all classes together.
    capacity: AtomicU64,
    reserved: [AtomicU64; Class::ALL.len()],
}

impl Pool {
    const fn new() -> Self {
        let reserved = [const { AtomicU64::new(0) }; _];
        Self {
            memory_bytes: AtomicU64::new(u64::MAX),
            capacity: AtomicU64::new(u64::MAX),
            reserved,
        }
    }

    /// A pool apart from the process's. It is never freed.
    pub fn for_test(memory_bytes: u64, free_bytes: u64) -> &'static Self {
        let pool = Box::leak(Box::new(Self::new()));
        pool.note_free(memory_bytes, free_bytes);
        pool
    }

    /// A measurement. What is reserved is taken to be resident, and so not among the free bytes.
    pub(crate) fn note_free(&self, memory_bytes: u64, free_bytes: u64) {
        let reserved: u64 = Class::ALL.into_iter().map(|class| self.reserved(class)).sum();
        self.memory_bytes.store(memory_bytes, Ordering::Relaxed);
        self.capacity.store(free_bytes.saturating_add(reserved), Ordering::Relaxed);
    }

    pub fn account(&'static self, class: Class) -> Account {
        let (reserved, admitted_at) = Default::default();
        Account(Arc::new(Balance { pool: self, class, reserved, admitted_at }))
    }

    fn reserved(&self, class: Class) -> u64 {
        self.reserved[class as usize].load(Ordering::Relaxed)
    }

    fn guaranteed(&self, class: Class) -> u64 {
        class.guaranteed_bytes(self.memory_bytes.load(Ordering::Relaxed))
    }

    /// What the other classes neither hold nor are guaranteed.
    fn left_to(&self, class: Class) -> u64 {
        let others = Class::ALL.into_iter().filter(|other| *other != class);
        let taken: u64 = others.map(|it| self.reserved(it).max(self.guaranteed(it))).sum();
        self.capacity.load(Ordering::Relaxed).saturating_sub(taken)
    }

    fn allowance(&self, class: Class) -> u64 {
        match class {
            Class::CatchUp | Class::LogIndex | Class::Tracking => {
                self.memory_bytes.load(Ordering::Relaxed) / CAPPED_PART
            }
            // They are lost beyond it, so they get much of what is free.
            Class::Messages => crate::growth_bytes_max() / 2,
            _ => self.guaranteed(class).max(self.left_to(class) / BORROWED_PART),
        }
    }
}

/// What one link, replica or kind of work has reserved. Clones share it.
#[derive(Clone)]
pub struct Account(Arc<Balance>);

struct Balance {
    pool: &'static Pool,
    class: Class,
    reserved: AtomicU64,
    /// Of the last `Account::try_admit` that succeeded. Its lock makes the look and the reservation one step.
    admitted_at: Mutex<Duration>,
}

impl std::fmt::Debug for Account {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes of {:?}", self.reserved(), self.0.class)
    }
}

impl Account {
    pub fn new(class: Class) -> Self {
        POOL.account(class)
    }

    pub fn reserved(&self) -> u64 {
        self.0.reserved.load(Ordering::Relaxed)
    }

    /// What its whole class may hold just now.
    pub fn class_allowance(&self) -> u64 {
        self.0.pool.allowance(self.0.class)
    }

    /// What its whole class holds.
    pub fn class_reserved(&self) -> u64 {
        self.0.pool.reserved(self.0.class)
    }

    /// Whether its class holds more than it may.
    pub fn is_class_full(&self) -> bool {
        self.class_reserved() > self.class_allowance()
    }

    /// Whether it has to wait: it holds more than `least_bytes`, and its class is full.
    #[inline]
    pub fn is_overdrawn(&self, least_bytes: u64) -> bool {
        self.reserved() > least_bytes && self.is_class_full()
    }

    /// Reserves whether there is room or not.
    #[inline]
    pub fn reserve(&self, bytes: u64) -> Reservation {
        let mut reservation = Reservation { account: self.clone(), bytes: 0 };
        reservation.resize(bytes);
        reservation
    }

    /// Reserves if there is room. An account that holds nothing may go beyond its class's allowance, or large work would
    /// never run. So may one caller whenever nobody was admitted for `patience`, because the others may hang. If the memory
    /// seems not to be there, it waits [`PATIENCES_WITHOUT_MEMORY`] times as long.
    pub(crate) fn try_admit(
        &self,
        bytes: u64,
        waiting_since: Duration,
        patience: Duration,
    ) -> Option<Reservation> {
        let Balance { pool, class, .. } = *self.0;
        let (mut admitted_at, now) = (lock(&self.0.admitted_at), clock::monotonic());
        let held = pool.reserved(class);
        let is_there = || held <= pool.guaranteed(class) || held + bytes <= pool.left_to(class);
        let has_waited = |times: u32| now >= waiting_since.max(*admitted_at) + times * patience;
        let is_admitted = held + bytes <= pool.allowance(class)
            || (self.reserved() == 0 || has_waited(1)) && is_there()
            || has_waited(PATIENCES_WITHOUT_MEMORY);
        is_admitted.then(|| {
            *admitted_at = now;
            self.reserve(bytes)
        })
    }
}

/// A reservation for what a request is expected to take, which another thread can correct while the request runs.
#[derive(Clone, Default)]
pub struct Expected(Arc<Mutex<Option<Reservation>>>);

impl Expected {
    pub(crate) fn set(&self, reservation: Option<Reservation>) {
        *lock(&self.0) = reservation;
    }

    pub fn correct(&self, bytes: u64) {
        if let Some(reservation) = &mut *lock(&self.0) {
            reservation.resize(bytes);
        }
    }
}

/// Counts until it is dropped.
pub struct Reservation {
    account: Account,
    bytes: u64,
}

impl Reservation {
    #[inline]
    pub fn resize(&mut self, bytes: u64) {
        let more = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        if more != 0 {
            let Balance { pool, class, reserved, .. } = &*self.account.0;
            reserved.fetch_add(more, Ordering::Relaxed);
            pool.reserved[*class as usize].fetch_add(more, Ordering::Relaxed);
        }
    }

    pub fn account(&self) -> &Account {
        &self.account
    }

    /// The same bytes, which keep this reservation for as long as any part of them lives.
    pub fn attach(self, bytes: bytes::Bytes) -> bytes::Bytes {
        struct Reserved {
            bytes: bytes::Bytes,
            _reservation: Reservation,
        }
        impl AsRef<[u8]> for Reserved {
            fn as_ref(&self) -> &[u8] {
                &self.bytes
            }
        }
        bytes::Bytes::from_owner(Reserved { bytes, _reservation: self })
    }
}

impl Drop for Reservation {
    #[inline]
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// Admits one kind of background work. The requests for all shards of a node come together.
pub struct Admission {
    account: Account,
    bytes_each: u64,
    /// See `Account::try_admit`.
    patience: Duration,
    /// Tasks are admitted in the order of their coming.
    queue: tokio::sync::Mutex<()>,
}

impl Admission {
    /// For work that may hang at one object of a store.
    pub const PATIENCE: Duration = Duration::from_secs(10);

    pub fn new(bytes_each: u64, patience: Duration) -> Self {
        let account = Account::new(Class::Background);
        Self { account, bytes_each, patience, queue: Default::default() }
    }

    pub async fn enter(&self) -> Reservation {
        let (_first, since) = (self.queue.lock().await, clock::monotonic());
        loop {
            match self.account.try_admit(self.bytes_each, since, self.patience) {
                Some(reservation) => return reservation,
                None => tokio::time::sleep(BACKGROUND_POLL).await,
            }
        }
    }

    /// For a thread without a runtime. In no order.
    pub fn enter_blocking(&self) -> Reservation {
        let since = clock::monotonic();
        loop {
            match self.account.try_admit(self.bytes_each, since, self.patience) {
                Some(reservation) => return reservation,
                None => std::thread::sleep(BACKGROUND_POLL),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(account: &Account, bytes: u64) -> Option<Reservation> {
        account.try_admit(bytes, clock::monotonic(), Duration::from_secs(600))
    }

    #[test]
    fn a_class_keeps_its_minimum_whatever_the_others_hold() {
        let pool = Pool::for_test(3200, 1000);
        let [replies, replication] =
            [Class::Replies, Class::Replication].map(|it| pool.account(it));
        let _flood = replies.reserve(5000);
        let admitted: Vec<_> = std::iter::from_fn(|| admit(&replication, 50)).collect();
        assert_eq!((admitted.len(), replication.reserved()), (4, 200));
        drop(admitted);
        assert_eq!(replication.class_reserved(), 0);
    }

    #[test]
    fn a_class_borrows_a_part_of_what_is_free() {
        let pool = Pool::for_test(3200, 1900);
        let account = pool.account(Class::Background);
        assert_eq!(account.class_allowance(), 500);
        let _held = account.reserve(400);
        pool.note_free(3200, 1500);
        assert_eq!(account.class_allowance(), 500, "the reservation has become resident");
        pool.note_free(3200, 0);
        assert_eq!(account.class_allowance(), 100);
    }

    #[test]
    fn a_capped_class_does_not_borrow_and_costs_the_others_only_what_it_holds() {
        let pool = Pool::for_test(3200, 1900);
        let [index, replies] = [Class::LogIndex, Class::Replies].map(|it| pool.account(it));
        assert_eq!((index.class_allowance(), replies.class_allowance()), (200, 500));
        let _held = index.reserve(300);
        assert!(index.is_class_full());
        assert_eq!(replies.class_allowance(), 400);
    }

    #[test]
    fn large_work_runs_alone_and_work_that_hangs_is_passed() {
        let pool = Pool::for_test(3200, 1900);
        let [executors, links] = [(); 2].map(|()| pool.account(Class::Replies));
        let first = admit(&executors, 1000);
        assert!(first.is_some() && admit(&executors, 1000).is_none());
        let is_admitted = |bytes, patiences_waited: u32| {
            *lock(&executors.0.admitted_at) = Duration::ZERO;
            let patience = clock::monotonic() / patiences_waited;
            executors.try_admit(bytes, Duration::ZERO, patience).is_some()
        };
        assert!(
            is_admitted(500, 1)
                && !is_admitted(501, 1)
                && is_admitted(501, PATIENCES_WITHOUT_MEMORY)
        );
        drop(first);
        let _unsent = links.reserve(600);
        assert!(admit(&executors, 1000).is_none() && admit(&executors, 900).is_some());
    }

    #[test]
    fn only_accounts_that_hold_something_wait_and_only_while_its_bytes_live() {
        let pool = Pool::for_test(3200, 0);
        let [first, second, quiet] = [(); 3].map(|()| pool.account(Class::Requests));
        let waiting = || [&first, &second, &quiet].map(|link| link.is_overdrawn(0));
        let _kept = first.reserve(60);
        assert_eq!(waiting(), [false; 3]);
        let part = second.reserve(60).attach(vec![0; 60].into()).slice(1..2);
        assert_eq!(waiting(), [true, true, false]);
        drop(part);
        assert_eq!(waiting(), [false; 3]);
    }
}
