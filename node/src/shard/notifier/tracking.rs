//! Client tracking at the primary: which workers read which keys, and telling them of changes.
//!
//! An invalidation stands in a link's output before the answer to the write that caused it, and
//! behind the answers to the reads that it is about. The memory is the replica's own and ends with
//! its leadership; the workers have their clients forget everything when a primary changes.

use holdfast_engine::{Effect, Engine};
use holdfast_link::{Replies, Ticket};
use holdfast_memory::growth_bytes_max;
use holdfast_memory::pool::{Account, Class, Reservation};
use holdfast_platform::names::{Aging, PREFIX_STEPS_MAX};
use holdfast_proto::command;
use holdfast_proto::frame::RecordHeader;
use holdfast_proto::frame::push::{push_invalidate, push_tracked};
use holdfast_proto::ids::WorkerId;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};

/// Of the names and readers of tracked keys together; `tracking-table-max-keys` bounds only their number.
const NAMES_BYTES_MAX: usize = 64 << 20;

/// What a key takes besides its name.
const KEY_BYTES: usize = 80;
/// So much of one record is told however little memory is left: to have all forgotten takes nearly as much.
const FEW_NAMES_BYTES: usize = 4096;

type Readers = SmallVec<WorkerId, 2>;

/// What counts of a key besides [`KEY_BYTES`].
fn bytes_of(key: &[u8], readers: &Readers) -> usize {
    key.len() + if readers.spilled() { readers.capacity() * size_of::<WorkerId>() } else { 0 }
}

pub(crate) struct Tracked {
    keys: Aging<Box<[u8]>, Readers>,
    bytes: usize,
    /// All that may be among the readers.
    workers: Vec<WorkerId>,
    reservation: Reservation,
}

impl Default for Tracked {
    fn default() -> Self {
        Self::new(&Account::new(Class::Tracking))
    }
}

impl Tracked {
    fn new(account: &Account) -> Self {
        Self {
            keys: Aging::default(),
            bytes: 0,
            workers: Vec::new(),
            reservation: account.reserve(0),
        }
    }

    /// After keys have come or gone.
    fn reserve(&mut self) {
        self.reservation.resize((self.bytes + self.len() * KEY_BYTES) as u64);
    }

    pub(in crate::shard) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(in crate::shard) fn len(&self) -> usize {
        self.keys.len()
    }

    pub(in crate::shard) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(super) fn add(&mut self, key: &[u8], worker: WorkerId) {
        let readers = self.keys.touch(key.into());
        if !readers.contains(&worker) {
            self.bytes -= if readers.is_empty() { 0 } else { bytes_of(key, readers) };
            readers.push(worker);
            self.bytes += bytes_of(key, readers);
        }
        if !self.workers.contains(&worker) {
            self.workers.push(worker);
        }
    }

    /// Forgets what others than these have read. The keys are looked through only when one has gone.
    fn keep_readers(&mut self, present: &[WorkerId]) {
        if self.workers.extract_if(.., |worker| !present.contains(worker)).count() == 0 {
            return;
        }
        self.keys.retain(|key, readers| {
            readers.retain(|worker| present.contains(worker));
            if readers.is_empty() {
                self.bytes -= bytes_of(key, readers);
            }
            !readers.is_empty()
        });
        self.reserve();
    }

    fn remove(&mut self, key: &[u8]) -> Readers {
        let Some(readers) = self.keys.remove(key) else { return Readers::new() };
        self.bytes -= bytes_of(key, &readers);
        self.reserve();
        readers
    }

    /// Gives a key up if there are too many. `keys_max` 0: any number. Each of the `shards` has an equal
    /// share of the pool's class, since one node may lead all.
    fn surplus(&mut self, keys_max: usize, shards: u64) -> Option<(Box<[u8]>, Readers)> {
        self.reserve();
        let account = self.reservation.account();
        let fits = account.reserved() <= account.class_allowance() / shards;
        if fits && self.bytes <= NAMES_BYTES_MAX && (keys_max == 0 || self.len() <= keys_max) {
            return None;
        }
        self.keys.pop_old().inspect(|(key, readers)| self.bytes -= bytes_of(key, readers))
    }
}

/// What a script has read, each key once; `None` if it was not to name them.
pub(super) fn keys_read(effects: &[Effect]) -> Option<Vec<&[u8]>> {
    let keys = effects.iter().filter_map(|effect| match effect {
        Effect::Read { key } => Some(&key[..]),
        _ => None,
    });
    effects.contains(&Effect::Tracked).then(|| Vec::from_iter(BTreeSet::from_iter(keys)))
}

/// Names keys to a worker, ahead of the answer to its request. Empty for a worker that does not know that frame, and goes
/// by the keys that a script declares.
pub(super) fn tracked_frame(
    replies: &mut Replies,
    keys: &[&[u8]],
    (worker, tag): (WorkerId, u64),
) -> Vec<u8> {
    let mut frame = Vec::new();
    if replies.wants_tracked_keys(worker) {
        push_tracked(&mut frame, tag, keys);
    }
    frame
}

impl super::Notifier {
    /// A tracked read other than a script was served. Its worker finds the same keys in it.
    pub(in crate::shard) fn remember_reader(
        &mut self,
        engine: &mut Engine,
        replies: &mut Replies,
        newest: Option<Ticket>,
        worker: WorkerId,
        body: &[u8],
    ) {
        let args = crate::shard::resp::args_of(body);
        let Some(&name) = args.first() else { return };
        let Ok(spec) = command::resolve(name, args.get(1).copied()) else { return };
        let Ok(positions) = command::keys(spec, &args) else { return };
        for position in positions.iter() {
            self.tracked.add(args[position.index as usize], worker);
        }
        self.forget_surplus(engine, replies, newest);
    }

    /// A tracked script or transaction was executed. Its changes invalidate only what it had read before them.
    pub(super) fn deliver_tracked(
        &mut self,
        engine: &mut Engine,
        replies: &mut Replies,
        effects: &[Effect],
        record: &RecordHeader,
    ) {
        let (mut changed, mut has_changed_all) = (BTreeSet::new(), false);
        let (mut outdated, mut current) = (BTreeSet::new(), BTreeSet::new());
        for effect in effects.iter().rev() {
            match effect {
                Effect::AllChanged => has_changed_all = true,
                Effect::Changed { key } => _ = changed.insert(&key[..]),
                Effect::Read { key } if has_changed_all || changed.contains(&key[..]) => {
                    _ = outdated.insert(&key[..])
                }
                Effect::Read { key } => _ = current.insert(&key[..]),
                _ => {}
            }
        }
        let request = (record.worker, record.tag);
        self.remember_reads(replies, outdated, request);
        self.deliver_invalidations(replies, effects, request);
        self.remember_reads(replies, current, request);
        self.forget_surplus(engine, replies, replies.holding());
    }

    fn remember_reads(
        &mut self,
        replies: &mut Replies,
        keys: BTreeSet<&[u8]>,
        (worker, tag): (WorkerId, u64),
    ) {
        let keys = Vec::from_iter(keys);
        keys.iter().for_each(|key| self.tracked.add(key, worker));
        let frame = tracked_frame(replies, &keys, (worker, tag));
        let Some(out) = replies.output(worker) else { return };
        out.extend_from_slice(&frame);
        replies.count_unasked(worker, frame.len());
    }

    /// After keys were added. `newest`: the last uncommitted entry.
    pub(super) fn forget_surplus(
        &mut self,
        engine: &mut Engine,
        replies: &mut Replies,
        newest: Option<Ticket>,
    ) {
        let (keys_max, shards) = self.tracking_limits;
        let holding = replies.holding();
        while let Some((key, readers)) = self.tracked.surplus(keys_max, shards) {
            // Behind the answers to the reads of that key.
            replies.hold(newest);
            readers.iter().for_each(|&worker| self.invalidate(replies, worker, 0, &[&key]));
        }
        replies.hold(holding);
        self.watch_for_others(engine);
    }

    /// A worker that has lost its link has had its clients forget everything.
    pub(in crate::shard) fn forget_absent_readers(
        &mut self,
        engine: &mut Engine,
        replies: &Replies,
    ) {
        if !self.tracked.is_empty() {
            self.tracked.keep_readers(&replies.workers());
            self.watch_for_others(engine);
        }
    }

    /// Tells the workers which of their keys changed; `cause` is the worker and the tag of the record.
    pub(in crate::shard) fn deliver_invalidations(
        &mut self,
        replies: &mut Replies,
        effects: &[Effect],
        cause: (WorkerId, u64),
    ) {
        // Each worker has its own tags.
        let cause = |worker| if worker == cause.0 { cause.1 } else { 0 };
        let mut told: BTreeMap<WorkerId, Vec<&[u8]>> = BTreeMap::new();
        let (mut all, mut steps) = (false, 0);
        for effect in effects {
            // As with messages, the record is not to blame for how long this takes.
            self.shared.marker.step();
            match effect {
                Effect::Changed { .. } if steps > PREFIX_STEPS_MAX => all = true,
                Effect::AllChanged => all = true,
                Effect::Changed { key } => {
                    let readers = self.tracked.remove(key);
                    let mut receivers = SmallVec::new();
                    self.shared.links.subscribers.prefix_receivers(key, &mut steps, &mut receivers);
                    for worker in readers.into_iter().chain(receivers) {
                        let keys = told.entry(worker).or_default();
                        if keys.last() != Some(&&key[..]) {
                            keys.push(key);
                        }
                    }
                }
                _ => {}
            }
        }
        // Each worker gets a copy.
        let bytes: usize = told.values().flatten().map(|key| key.len()).sum();
        let held = bytes + replies.unasked().held;
        if all || (bytes > FEW_NAMES_BYTES && held as u64 > growth_bytes_max() / 4) {
            self.tracked.clear();
            replies.refresh(&self.shared.links);
            for worker in replies.workers() {
                self.invalidate(replies, worker, cause(worker), &[]);
            }
            return;
        }
        for (worker, keys) in told {
            self.invalidate(replies, worker, cause(worker), &keys);
        }
    }

    pub(super) fn invalidate(
        &self,
        replies: &mut Replies,
        worker: WorkerId,
        cause: u64,
        keys: &[&[u8]],
    ) {
        replies.refresh(&self.shared.links);
        let Some(out) = replies.output(worker) else { return };
        let start = out.len();
        push_invalidate(out, cause, keys);
        let bytes = out.len() - start;
        replies.count_unasked(worker, bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_memory::pool::Pool;

    /// In a pool whose class has so many bytes.
    fn tracked_within(bytes: u64) -> Tracked {
        Tracked::new(&Pool::for_test(16 * bytes, 0).account(Class::Tracking))
    }

    #[test]
    fn keys_are_bounded_in_number_and_in_bytes() {
        let mut tracked = tracked_within(1 << 30);
        for (byte, worker) in (0..10).chain(0..2).zip(1..) {
            tracked.add(&vec![byte; NAMES_BYTES_MAX / 8], WorkerId(worker));
        }
        let given_up = [(0, 1), (3, 1), (3, 64)].map(|(keys_max, shards)| {
            std::iter::from_fn(|| tracked.surplus(keys_max, shards)).count()
        });
        assert_eq!(given_up, [2, 5, 2]);
    }

    #[test]
    fn readers_count_too() {
        let mut tracked = tracked_within(500);
        (1..=64).for_each(|worker| tracked.add(b"key", WorkerId(worker)));
        assert!(tracked.surplus(0, 1).is_some());
        assert_eq!(tracked.bytes, 0);
    }

    #[test]
    fn what_only_absent_workers_have_read_is_forgotten() {
        let mut tracked = Tracked::default();
        for (key, worker) in [("own", 1), ("shared", 1), ("shared", 2), ("other", 2)] {
            tracked.add(key.as_bytes(), WorkerId(worker));
        }
        tracked.keep_readers(&[WorkerId(2), WorkerId(3)]);
        assert_eq!((tracked.len(), tracked.bytes), (2, "sharedother".len()));
        assert_eq!(tracked.remove(b"shared")[..], [WorkerId(2)]);
        tracked.keep_readers(&[]);
        assert_eq!((tracked.len(), tracked.bytes), (0, 0));
    }
}
