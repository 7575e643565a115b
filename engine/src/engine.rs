//! The state of a replica, and what its node asks about it between batches.

use crate::apply::audit::digest_entry;
use crate::apply::digest::Digest;
use crate::apply::repair::Stale;
use crate::commands::random::Rng;
use crate::config::EngineConfig;
use crate::execute::Strays;
use crate::migration::Migration;
use crate::script::BusyScript;
use crate::session::lane::{Kept, Lanes};
use crate::session::notifications::Watched;
use crate::session::outcome::Outcomes;
use crate::session::reply_bounds::{Holding, ReplyBounds};
use crate::store::evict::{self, EvictionConfig, Victim};
use crate::store::expire::ExpiryCycle;
use crate::store::hash;
use crate::store::{DueFields, Keyspace};
use holdfast_proto::frame::flags;
use holdfast_proto::frame::push::NestedCalls;
use holdfast_proto::ids::WorkerId;
use holdfast_proto::parameters::EvictPolicy;
use holdfast_proto::slot::Slot;
use std::sync::Arc;

/// The state of one shard replica.
pub struct Engine {
    pub(crate) cfg: EngineConfig,
    pub(crate) space: Keyspace,
    pub(crate) lanes: Lanes,
    pub(crate) holding: Holding,
    pub(crate) migration: Migration,
    /// Cluster time of the last applied batch, milliseconds since the Unix epoch.
    pub(crate) time_ms: u64,
    pub(crate) commands: u64,
    /// Random numbers of reads; not replicated.
    pub(crate) read_rng: Rng,
    /// Where the search for due keys goes on; not replicated.
    expiry_cycle: ExpiryCycle,
    /// Where commands are evaluated on values of several shards; empty between them.
    pub(crate) scratch: Option<Box<Self>>,
    pub(crate) stale: Option<Stale>,
    pub(crate) strays: Strays,
}

/// Counters of this replica since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    pub keyspace_hits: u64,
    pub keyspace_misses: u64,
    pub expired_keys: u64,
    /// Fields of hashes.
    pub expired_fields: u64,
    pub evicted_keys: u64,
    /// Commands executed, those inside EXEC included.
    pub commands: u64,
    pub blocked_commands: u64,
    /// Keys that they wait for.
    pub awaited_keys: u64,
    /// Those of them that XREADGROUP waits for.
    pub keys_awaited_by_groups: u64,
    pub blocked_with_timeout: u64,
    pub scripts: u64,
    pub scripts_bytes: u64,
    pub functions: u64,
    pub libraries: u64,
    pub libraries_bytes: u64,
}

impl Engine {
    pub fn new(cfg: EngineConfig) -> Self {
        let space = Keyspace::new(cfg.databases, cfg.hash_seed);
        let read_rng = Rng::new(cfg.hash_seed, 0, 0);
        Self {
            cfg,
            space,
            lanes: Lanes::default(),
            holding: Holding::default(),
            migration: Migration::default(),
            time_ms: 0,
            commands: 0,
            read_rng,
            expiry_cycle: ExpiryCycle::default(),
            scratch: None,
            stale: None,
            strays: Strays::default(),
        }
    }

    pub fn config(&self) -> &EngineConfig {
        &self.cfg
    }

    #[inline]
    pub(crate) fn end_record(&mut self, out: &mut Outcomes) {
        self.space.end_lookups(&self.cfg.limits);
        self.space.free_garbage_for_growth();
        if !self.space.effects.list.is_empty() {
            self.space.effects.move_to(&mut out.effects);
        }
    }

    /// What is cached of a reply whose command has freed so many bytes.
    #[inline]
    pub(crate) fn to_keep(&self, reply: &[u8], freed: usize) -> Kept {
        self.lanes.to_keep(reply, self.holding.bounds.kept_with(reply.len(), freed))
    }

    /// From now on [`Outcomes::effects`] and [`Engine::take_read_effects`] tell of these.
    pub fn watch(&mut self, watched: Watched) {
        self.space.effects.watched = watched;
    }

    /// What scripts and transactions have run since this was last called.
    pub fn take_nested_calls(&mut self) -> std::vec::Drain<'_, NestedCalls> {
        self.space.effects.nested_calls.drain(..)
    }

    /// Says how the next read is to be done, by the flags of its frame: which keys its scripts may touch, and
    /// whether looking keys up counts as using them. (Records say it themselves.)
    pub fn heed_flags(&mut self, frame_flags: u8) {
        self.space.no_touch = frame_flags & flags::NO_TOUCH != 0;
        self.space.for_valkey = frame_flags & flags::VALKEY != 0;
        self.space.scripting.own_slots = frame_flags & flags::OWN_SLOTS != 0;
    }

    /// The seq that a lane expects next: everything below is applied. `None` if the lane is not
    /// known (nothing of it was applied).
    pub fn lane_next(&self, slot: Slot, worker: WorkerId) -> Option<u64> {
        self.lanes.next(slot, worker)
    }

    /// The highest id of a worker that has had a lane or is retired; 0: there is none.
    pub fn last_worker(&self) -> u64 {
        self.lanes.last_worker()
    }

    /// How many workers have lanes, and how many ranges of retired ones are remembered. Visits every slot.
    pub fn sessions(&self) -> (usize, usize) {
        (self.lanes.workers().len(), self.lanes.retired().len())
    }

    /// Cluster time of the last applied batch.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// For what is executed from now on. Nothing of the replicated state follows from it.
    pub fn bound_replies(&mut self, bounds: ReplyBounds) {
        self.holding.bounds = bounds;
        self.space.effects.bound(bounds.effects);
    }

    /// Now and then: gives up cached replies that its node has no room for any more. Their proxy may be gone.
    pub fn shed_replies(&mut self) {
        self.lanes.shed(self.holding.bounds.kept_borne, self.holding.bounds.kept_taken / 2);
    }

    /// The format version of the last applied batch.
    pub fn level(&self) -> u16 {
        self.space.level
    }

    /// Bytes of all writes since the shard began, which deletions do not lower. Each replica has its own count.
    pub fn growth(&self) -> u64 {
        self.space.growth.written
    }

    /// How far ahead of [`Engine::time_ms`] the clock is that people read.
    pub fn clock_ahead_ms(&self) -> i64 {
        self.space.clock_ahead_ms
    }

    /// Blocked commands whose time is over: the primary proposes an Unblock record for each. So it does for those that an
    /// entry had no room to serve, if their worker `has_room` for replies.
    pub fn due_unblocks(
        &self,
        now_ms: u64,
        has_room: impl FnMut(WorkerId) -> bool,
    ) -> impl Iterator<Item = (WorkerId, Slot, u64)> {
        self.space.waiters.due(now_ms, has_room).map(|name| (name.worker, name.slot, name.seq))
    }

    /// Blocked commands of other workers than these which may still take something: worker, slot, seq and tag. The
    /// primary proposes to suspend them.
    pub fn waiters_of_absent(
        &self,
        present: &[WorkerId],
    ) -> impl Iterator<Item = (WorkerId, Slot, u64, u64)> {
        let waiters = self.space.waiters.of_absent(present);
        waiters.map(|waiter| (waiter.name.worker, waiter.name.slot, waiter.name.seq, waiter.tag))
    }

    /// When the next blocked command times out.
    pub fn next_unblock_at(&self) -> Option<u64> {
        self.space.waiters.next_deadline()
    }

    /// Keys that are due, for the primary to propose Expire records; goes on where the last call
    /// stopped. Looks at no more than `budget` keys with an expiry (at least one bucket); `true` if
    /// there may be more. A key that is not deleted comes again a second later.
    pub fn due_expired(
        &mut self,
        now_ms: u64,
        budget: usize,
        due: &mut Vec<(u16, Slot, Vec<u8>)>,
    ) -> bool {
        self.expiry_cycle.run(&mut self.space, now_ms, budget, due)
    }

    /// Frees a part of what was flushed or deleted. Every replica must call it while it [`Engine::has_garbage`].
    pub fn collect_garbage(&mut self) {
        self.space.collect_garbage();
    }

    pub fn collect_all_garbage(&mut self) {
        self.space.collect_all_garbage();
    }

    /// Bytes that [`Engine::memory_used`] does not count, and that are still to be gone through: flushed data, and the
    /// waiters of frozen slots.
    pub fn uncounted_memory(&self) -> usize {
        self.space.garbage_memory() + self.frozen_memory()
    }

    /// Whether flushed data still take memory.
    pub fn has_garbage(&self) -> bool {
        self.space.has_garbage()
    }

    /// About `limit` fields of hashes that are due, for the primary to propose ExpireFields records. Those that
    /// are not deleted are found again by the next call, or a later one if their key has a huge name.
    pub fn due_fields(&mut self, now_ms: u64, limit: usize, due: &mut Vec<DueFields>) {
        hash::enter(self.cfg.hash_seed);
        self.space.due_fields(now_ms, limit, due);
    }

    /// From now on `busy` tells what script runs, and may end one that only reads.
    pub fn report_scripts_to(&mut self, busy: Arc<BusyScript>) {
        self.space.scripting.busy = Some(busy);
    }

    /// When the replica becomes the primary, or stops being it.
    pub fn drop_interpreters(&mut self) {
        self.space.scripting.drop_interpreters();
    }

    /// Gives a primary's scripts and transactions the process to ask.
    pub fn serve_in(&mut self, server: Option<Arc<dyn crate::Server>>) {
        self.space.server = server;
    }

    /// Equal where the same libraries of functions are loaded.
    pub fn libraries_checksum(&self) -> u32 {
        self.space.scripting.libraries.checksum()
    }

    /// The part of [`Engine::memory_used`] that scripts and libraries take.
    pub fn code_memory(&self) -> usize {
        self.space.scripting.memory()
    }

    /// How keys' use is followed from now on. Not replicated: each replica may do as it likes.
    pub fn set_eviction(&mut self, config: EvictionConfig) {
        self.space.eviction = config;
    }

    /// Chooses keys to give up that free about `bytes` together, `count` at most, by the policy of
    /// [`Engine::set_eviction`], for the primary to propose Evict records. Adds to `victims` and
    /// returns about how many bytes they free: 0 if no key may go. `is_spared`: the keys of this database and slot stay.
    pub fn choose_victims(
        &mut self,
        now_ms: u64,
        bytes: usize,
        count: usize,
        is_spared: impl Fn(u16, Slot) -> bool,
        victims: &mut Vec<Victim>,
    ) -> usize {
        hash::enter(self.cfg.hash_seed);
        let config = self.space.eviction;
        if config.policy == EvictPolicy::NoEviction {
            return 0;
        }
        let want = (bytes, count);
        evict::choose(&self.space, &config, now_ms, want, is_spared, &mut self.read_rng, victims)
    }

    /// Bytes of data and of the records kept beside it. In constant time.
    pub fn memory_used(&self) -> usize {
        self.space.memory()
            + self.lanes.memory()
            + self.space.waiters.memory()
            + self.space.transactions.memory()
            + self.space.scripting.memory()
    }

    /// The part of it that goes with clients: commands that wait, transactions under way, and replies that are not confirmed yet.
    pub fn clients_memory(&self) -> usize {
        self.lanes.kept_bytes() + self.space.waiters.memory() + self.space.transactions.memory()
    }

    /// The part of it that is scripts of SCRIPT LOAD, and libraries: no eviction frees it.
    pub fn loaded_code_memory(&self) -> usize {
        self.space.scripting.cache.loaded_memory() + self.space.scripting.libraries.memory()
    }

    /// The SHA-1 of each of these.
    pub fn code_names(&self) -> impl Iterator<Item = [u8; 20]> {
        let libraries = self.space.scripting.libraries.iter().map(|(_, library)| library.sha);
        libraries.chain(self.space.scripting.cache.loaded_names().copied())
    }

    pub fn key_count(&self, db: u16) -> u64 {
        self.space.dbs.get(usize::from(db)).map_or(0, |db| db.key_count())
    }

    /// How often a key was changed, on this replica. Only differences mean anything.
    pub fn key_changes(&self) -> u64 {
        self.space.stats.changed
    }

    /// Keys of one hash slot of a database.
    pub fn count_keys_in_slot(&self, db: u16, slot: u16) -> usize {
        let keys = self.space.dbs.get(usize::from(db)).and_then(|db| db.slot(usize::from(slot)));
        keys.map_or(0, |keys| keys.entries.len())
    }

    /// The hash slots of a database that have keys, with their number.
    pub fn slot_sizes(&self, db: u16) -> impl Iterator<Item = (usize, usize)> {
        let db = self.space.dbs.get(usize::from(db));
        db.into_iter().flat_map(|db| {
            let slots =
                std::iter::successors(db.next_occupied(0), |slot| db.next_occupied(slot + 1));
            slots.map(|slot| (slot, db.slot(slot).map_or(0, |keys| keys.entries.len())))
        })
    }

    /// At most `limit` keys of one hash slot of a database, in no order.
    pub fn keys_in_slot(&self, db: u16, slot: u16, limit: usize) -> Vec<&[u8]> {
        let keys = self.space.dbs.get(usize::from(db)).and_then(|db| db.slot(usize::from(slot)));
        keys.map_or_default(|keys| {
            keys.entries.iter().take(limit).map(crate::store::table::Keyed::key).collect()
        })
    }

    /// Keys that have an expiry.
    pub fn expires_count(&self, db: u16) -> u64 {
        self.space.dbs.get(usize::from(db)).map_or(0, |db| db.expires_count())
    }

    /// Hashes some of whose fields have one.
    pub fn dated_hashes_count(&self, db: u16) -> u64 {
        self.space.dbs.get(usize::from(db)).map_or(0, |db| db.dated.len() as u64)
    }

    pub fn stats(&self) -> Stats {
        let keys = self.space.stats;
        Stats {
            keyspace_hits: keys.hits,
            keyspace_misses: keys.misses,
            expired_keys: keys.expired,
            expired_fields: keys.expired_fields,
            evicted_keys: keys.evicted,
            commands: self.commands,
            blocked_commands: self.space.waiters.len() as u64,
            awaited_keys: self.space.waiters.key_count() as u64,
            keys_awaited_by_groups: self.space.waiters.group_key_count() as u64,
            blocked_with_timeout: self.space.waiters.count_with_timeout() as u64,
            scripts: self.space.scripting.cache.len() as u64,
            scripts_bytes: self.space.scripting.cache.memory() as u64,
            functions: self.space.scripting.libraries.function_count() as u64,
            libraries: self.space.scripting.libraries.len() as u64,
            libraries_bytes: self.space.scripting.libraries.memory() as u64,
        }
    }

    /// A digest of the logical state: data, expiry times, watch versions, lanes and waiters. Equal
    /// on all replicas that applied the same log. Visits everything: for tests and audits.
    pub fn digest(&self) -> [u8; 16] {
        let mut digest = Digest::new();
        for (db, data) in self.space.dbs.iter().enumerate() {
            digest.number(db as u64);
            digest.unordered(data.iter(), |digest, (_, entry)| {
                digest_entry(digest, entry, false);
            });
        }
        self.digest_rest(&mut digest);
        digest.finish()
    }

    /// Everything but keys.
    pub(crate) fn digest_rest(&self, digest: &mut Digest) {
        // Most counters of a small shard are zero: skipping them makes this several times faster.
        for (row, versions) in self.space.versions().chunks(64).enumerate() {
            if versions.iter().fold(0, |any, version| any | version) != 0 {
                digest.number(row as u64);
                versions.iter().for_each(|&version| digest.number(version));
            }
        }
        for (slot, lane) in self.lanes.iter() {
            digest.number(u64::from(slot.get()));
            digest.number(lane.worker.0);
            digest.number(lane.next);
        }
        for (first, last) in self.lanes.retired() {
            digest.number(first);
            digest.number(last);
        }
        for waiter in self.space.waiters.iter() {
            digest.number(waiter.name.worker.0);
            digest.number(u64::from(waiter.name.slot.get()));
            digest.number(waiter.name.seq);
            if waiter.suspended {
                digest.number(1);
            }
        }
        for sha in self.space.scripting.cache.names() {
            digest.bytes(sha);
        }
        for (name, library) in self.space.scripting.libraries.iter() {
            digest.bytes(name);
            digest.bytes(&library.code);
        }
        digest.number(self.time_ms);
        digest.number(self.space.clock_ahead_ms as u64);
        digest.number(self.space.level.into());
        digest.bytes(&self.cfg.limits.to_bytes());
        self.migration.digest(digest);
        if let Some(table) = self.space.transactions.encode() {
            digest.bytes(&table);
        }
    }
}
