//! The engine: applies records of the log and answers reads.

use crate::audit::digest_entry;
use crate::blocking::{BlockKind, BlockRequest, Waiter, WaiterName};
use crate::command::{self, Ctx};
use crate::config::{EncodingLimits, EngineConfig};
use crate::digest::Digest;
use crate::effect::{Effect, Watched};
use crate::evict::{self, EvictionConfig, Victim};
use crate::expire::ExpiryCycle;
use crate::growth::OUT_OF_MEMORY;
use crate::hash;
use crate::keyspace::{Clock, DueFields, Keyspace};
use crate::lane::{Admission, Kept, Lanes};
use crate::migration::{Gate, Migration};
use crate::outcome::Outcomes;
use crate::random::Rng;
use crate::reply::{REPLY_BYTES_MAX, Reply, TOO_LONG};
use crate::script::BusyScript;
use crate::value::ValueRef;
use holdfast_proto::acl;
use holdfast_proto::events::EventClasses;
use holdfast_proto::frame::{
    AnswerStatus, BatchHeader, OUT_OF_ROOM, RUNS_LONG, ReadOp, RecordHeader, RecordOp,
    UnblockReason, flags,
};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::parameters::EvictPolicy;
use holdfast_proto::resp::parse_array;
use holdfast_proto::slot::Slot;
use smallvec::SmallVec;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The state of one shard replica.
pub struct Engine {
    pub(crate) cfg: EngineConfig,
    pub(crate) space: Keyspace,
    pub(crate) lanes: Lanes,
    pub(crate) migration: Migration,
    /// Cluster time of the last applied batch, milliseconds since the Unix epoch.
    pub(crate) time_ms: u64,
    commands: u64,
    /// Random numbers of reads; not replicated.
    read_rng: Rng,
    /// Where the search for due keys goes on; not replicated.
    expiry_cycle: ExpiryCycle,
    /// Where commands are evaluated on values of several shards; empty between them.
    pub(crate) scratch: Option<Box<Self>>,
}

/// How a read ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// The reply was appended.
    Done,
    /// The read saw a key that is due by `now_ms` but not by the applied time. A replica whose
    /// cluster time is behind could still show it later, so the caller gets a cluster time of at
    /// least `now_ms` applied (a Tick record) and reads again. Nothing was appended.
    Expired,
    /// The command may write; it has to go through the log. Nothing was appended.
    NotReadOnly,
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
    pub scripts: u64,
    pub scripts_bytes: u64,
    pub functions: u64,
    pub libraries: u64,
    pub libraries_bytes: u64,
}

/// Slots of flushed databases that each search for due keys frees: a whole database is gone after
/// some hundred searches, or as many records as it had slots.
const GARBAGE_SLOTS: usize = 64;

pub(crate) const NO_REPLICAS: &str = "NOREPLICAS Not enough good replicas to write.";

/// Where a command stands: what decides its time, its random numbers and its protocol.
#[derive(Clone, Copy)]
struct Place {
    db: u16,
    resp3: bool,
    in_exec: bool,
    /// The primary had no room left for commands that need memory.
    out_of_memory: bool,
    /// The primary had too few replicas for commands that write.
    no_replicas: bool,
    seed: u64,
    index: u32,
    position: u32,
}

impl Engine {
    pub fn new(cfg: EngineConfig) -> Self {
        let space = Keyspace::new(cfg.databases, cfg.hash_seed, cfg.script_budget);
        let read_rng = Rng::new(cfg.hash_seed, 0, 0);
        Self {
            cfg,
            space,
            lanes: Lanes::default(),
            migration: Migration::default(),
            time_ms: 0,
            commands: 0,
            read_rng,
            expiry_cycle: ExpiryCycle::default(),
            scratch: None,
        }
    }

    pub fn config(&self) -> &EngineConfig {
        &self.cfg
    }

    /// Applies record number `index` of a batch, and pushes the record's own answer (if it has a
    /// worker to answer), then those of blocked commands that it woke.
    pub fn apply(
        &mut self,
        batch: &BatchHeader,
        index: u32,
        header: &RecordHeader,
        body: &[u8],
        out: &mut Outcomes,
    ) {
        hash::enter(self.cfg.hash_seed);
        self.time_ms = batch.time_ms;
        self.space.level = batch.level;
        self.space.growth.limit = batch.grow_to;
        // What the last read asked for is nothing to records.
        self.space.for_valkey = false;
        self.space.scripting.queue.look(batch.seed, index);
        let mut position = 0;
        if header.worker == WorkerId::SHARD {
            self.apply_own(batch, index, header, body, out);
        } else if self.admit(header, out)
            && let Some(body) = self.pass(header, body, out)
            && !self.put_off(header, body, out)
        {
            let place = Place {
                db: header.db,
                resp3: header.flags & flags::RESP3 != 0,
                in_exec: false,
                out_of_memory: header.flags & flags::OUT_OF_MEMORY != 0
                    || !self.space.growth.take(body.len()),
                no_replicas: header.flags & flags::NO_REPLICAS != 0,
                seed: batch.seed,
                index,
                position: 0,
            };
            self.execute(place, header, body, out, &mut position);
        }
        self.space.no_touch = false;
        if !self.space.waiters.is_empty() {
            self.serve_waiters(batch.seed, index, &mut position, out);
        }
        if !self.space.effects.list.is_empty() {
            out.effects.append(&mut self.space.effects.list);
        }
    }

    /// Answers a record with an error instead of executing it. It takes its place in its lane. Commands that
    /// wait are answered so, too, in whatever slot: one of them may be what it would have woken, and what ended
    /// the processes. It would do so again with the next record that wakes it.
    pub fn refuse(
        &mut self,
        batch: &BatchHeader,
        header: &RecordHeader,
        error: &str,
        out: &mut Outcomes,
    ) {
        self.time_ms = batch.time_ms;
        self.space.level = batch.level;
        if header.worker != WorkerId::SHARD
            && self.admit(header, out)
            // With the whole entry, a record may be refused that was not even tried: it waits for an earlier one.
            && !self.overtakes(header, out)
        {
            let start = out.buf.len();
            Reply::new(&mut out.buf, false).error(error);
            self.lanes.keep(header.slot, header.worker, Kept::from_bytes(&out.buf[start..]));
            out.finish(header.worker, header.tag, AnswerStatus::Reply, start);
        }
        for waiter in self.space.waiters.remove_everyone() {
            let start = out.buf.len();
            Reply::new(&mut out.buf, waiter.resp3).error(error);
            self.answer_waiter(&waiter, start, out);
        }
    }

    /// From now on [`Outcomes::effects`] and [`Engine::take_read_effects`] tell of these.
    pub fn watch(&mut self, watched: Watched) {
        self.space.effects.watched = watched;
    }

    /// Did the last read have effects?
    pub fn has_read_effects(&self) -> bool {
        !self.space.effects.list.is_empty()
    }

    /// Moves the effects of reads (`keymiss` events, what scripts did) to `out`.
    pub fn take_read_effects(&mut self, out: &mut Vec<Effect>) {
        out.append(&mut self.space.effects.list);
    }

    /// Executes a read-only command, or tells the versions of watched keys, and appends the reply.
    /// `now_ms` is the greater of [`Engine::time_ms`] and the wall clock.
    pub fn read(
        &mut self,
        now_ms: u64,
        db: u16,
        resp3: bool,
        op: ReadOp,
        body: &[u8],
        out: &mut Vec<u8>,
    ) -> ReadOutcome {
        hash::enter(self.cfg.hash_seed);
        let mut args = SmallVec::new();
        if parse_array(body, &mut args).is_err() || args.is_empty() {
            Reply::new(out, resp3).error("ERR Protocol error: malformed request");
            return ReadOutcome::Done;
        }
        if usize::from(db) >= self.space.dbs.len() {
            Reply::new(out, resp3).error("ERR DB index is out of range");
            return ReadOutcome::Done;
        }
        match op {
            ReadOp::Command => self.read_command(now_ms, db, resp3, &args, out),
            ReadOp::Snapshot => self.read_for_snapshot(now_ms, db, resp3, body, out),
            ReadOp::WatchVersions => self.watch_versions(now_ms, db, &args, out),
            // Messages are handed out by the node; the engine knows no subscribers.
            ReadOp::Publish | ReadOp::NameSlow => ReadOutcome::NotReadOnly,
        }
    }

    fn read_command(
        &mut self,
        now_ms: u64,
        db: u16,
        resp3: bool,
        args: &[&[u8]],
        out: &mut Vec<u8>,
    ) -> ReadOutcome {
        let (caller, args) = acl::split_caller(args);
        self.space.scripting.run_for(caller);
        let Some(command) = command::lookup(args[0], self.space.level) else {
            Reply::new(out, resp3).error(&command::unknown(args).to_string());
            return ReadOutcome::Done;
        };
        if !command.is_readonly(args) {
            return ReadOutcome::NotReadOnly;
        }
        self.commands += 1;
        let clock = Clock {
            now_ms: now_ms.max(self.time_ms),
            applied_ms: self.time_ms,
            apply: false,
            script: false,
        };
        let start = out.len();
        let mut ctx = Ctx {
            keys: self.space.keys(db, clock),
            reply: Reply::new(out, resp3),
            rng: Rng::new(self.read_rng.next(), 0, 0),
            limits: &self.cfg.limits,
            in_exec: false,
            out_of_memory: false,
            blocked: None,
        };
        command.run(&mut ctx, args);
        if ctx.keys.saw_due() {
            out.truncate(start);
            self.space.effects.list.clear();
            return ReadOutcome::Expired;
        }
        if ctx.blocked.is_some() {
            // XREAD with BLOCK: only a record can wait.
            out.truncate(start);
            return ReadOutcome::NotReadOnly;
        }
        ReadOutcome::Done
    }

    fn watch_versions(
        &mut self,
        now_ms: u64,
        db: u16,
        keys: &[&[u8]],
        out: &mut Vec<u8>,
    ) -> ReadOutcome {
        let clock = Clock { now_ms, applied_ms: self.time_ms, apply: false, script: false };
        let start = out.len();
        for key in keys {
            // A key that is due must be deleted first: its deletion would change the version.
            let mut view = self.space.keys(db, clock);
            view.peek(key);
            if view.saw_due() {
                out.truncate(start);
                return ReadOutcome::Expired;
            }
            let (index, version) = self.space.version(db, key);
            out.extend_from_slice(&index.to_le_bytes());
            out.extend_from_slice(&version.to_le_bytes());
        }
        ReadOutcome::Done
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

    /// Cluster time of the last applied batch.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// The behaviour level of the last applied batch.
    pub fn level(&self) -> u16 {
        self.space.level
    }

    /// Bytes that commands may have added to the data since the shard began: [`BatchHeader::grow_to`] is about
    /// this count.
    pub fn growth(&self) -> u64 {
        self.space.growth.taken
    }

    /// How far ahead of [`Engine::time_ms`] the clock is that people read.
    pub fn clock_ahead_ms(&self) -> i64 {
        self.space.clock_ahead_ms
    }

    /// Blocked commands whose time is over: the primary proposes an Unblock record for each.
    pub fn due_unblocks(&self, now_ms: u64, limit: usize, due: &mut Vec<(WorkerId, Slot, u64)>) {
        let names = self.space.waiters.due(now_ms).take(limit);
        due.extend(names.map(|name| (name.worker, name.slot, name.seq)));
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
        self.space.collect_garbage(GARBAGE_SLOTS);
        self.expiry_cycle.run(&mut self.space, now_ms, budget, due)
    }

    /// About `limit` fields of hashes that are due, for the primary to propose ExpireFields records. Those that
    /// are not deleted are found again by the next call.
    pub fn due_fields(&mut self, now_ms: u64, limit: usize, due: &mut Vec<DueFields>) {
        hash::enter(self.cfg.hash_seed);
        self.space.due_fields(now_ms, limit, due);
    }

    /// From now on `busy` tells what script runs, and may end one that only reads.
    pub fn report_scripts_to(&mut self, busy: Arc<BusyScript>) {
        self.space.scripting.busy = Some(busy);
    }

    /// How keys' use is followed from now on. Not replicated: each replica may do as it likes.
    pub fn set_eviction(&mut self, config: EvictionConfig) {
        self.space.eviction = config;
    }

    /// Chooses keys to give up that free about `bytes` together, `count` at most, by the policy of
    /// [`Engine::set_eviction`], for the primary to propose Evict records. Adds to `victims` and
    /// returns about how many bytes they free: 0 if no key may go.
    pub fn choose_victims(
        &mut self,
        now_ms: u64,
        bytes: usize,
        count: usize,
        victims: &mut Vec<Victim>,
    ) -> usize {
        hash::enter(self.cfg.hash_seed);
        let config = self.space.eviction;
        if config.policy == EvictPolicy::NoEviction {
            return 0;
        }
        let want = (bytes, count);
        evict::choose(&self.space, &config, now_ms, want, &mut self.read_rng, victims)
    }

    /// Bytes of data and of the records kept beside it. In constant time.
    pub fn memory_used(&self) -> usize {
        self.space.memory()
            + self.lanes.memory()
            + self.space.waiters.memory()
            + self.space.scripting.memory()
    }

    pub fn key_count(&self, db: u16) -> u64 {
        self.space.dbs.get(usize::from(db)).map_or(0, |db| db.key_count())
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
        keys.map_or_else(Vec::new, |keys| {
            keys.entries.iter().take(limit).map(crate::table::Keyed::key).collect()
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
    }

    // ---- records ---------------------------------------------------------------------------------

    /// Asks the record's lane; `true` if the record is to be executed, otherwise it is answered.
    fn admit(&mut self, header: &RecordHeader, out: &mut Outcomes) -> bool {
        let RecordHeader { slot, worker, seq, first_unacked, tag, .. } = *header;
        let start = out.buf.len();
        if self.gate_of_slot(slot) != Gate::Open {
            out.finish(worker, tag, AnswerStatus::Moving, start);
            return false;
        }
        let status = match self.lanes.admit(slot, worker, seq, first_unacked) {
            Admission::Execute => return true,
            Admission::Kept(reply) => {
                reply.write(&mut out.buf);
                AnswerStatus::Reply
            }
            Admission::StillBlocked => {
                self.space.waiters.set_tag(WaiterName { worker, slot, seq }, tag);
                AnswerStatus::Blocked
            }
            Admission::Forgotten => {
                Reply::new(&mut out.buf, false).error("ERR the reply was already confirmed");
                AnswerStatus::Reply
            }
            Admission::Gap { next } => {
                out.buf.extend_from_slice(&next.to_le_bytes());
                AnswerStatus::Gap
            }
            // The lane's first write is still to come: it met a frozen slot, or another primary.
            Admission::SessionExpired
                if first_unacked == 1
                    && self.space.level >= 2
                    && !self.lanes.is_retired(worker) =>
            {
                out.buf.extend_from_slice(&first_unacked.to_le_bytes());
                AnswerStatus::Gap
            }
            Admission::SessionExpired => AnswerStatus::SessionExpired,
        };
        out.finish(worker, tag, status, start);
        false
    }

    /// The body of an admitted record, unless it has to come again because slots move.
    #[inline]
    fn pass<'a>(
        &self,
        header: &RecordHeader,
        body: &'a [u8],
        out: &mut Outcomes,
    ) -> Option<&'a [u8]> {
        let body = self.migration.pass(header, body);
        if body.is_none() {
            out.finish(header.worker, header.tag, AnswerStatus::Moving, out.buf.len());
        }
        body
    }

    /// Puts off an admitted script that has to wait, or what its client sent behind one.
    fn put_off(&mut self, header: &RecordHeader, body: &[u8], out: &mut Outcomes) -> bool {
        if self.overtakes(header, out) {
            return true;
        }
        let puts_off = self.space.scripting.queue.puts_off(header.op, body);
        if puts_off {
            answer_busy(header, out);
        }
        puts_off
    }

    /// Would an admitted record be executed before one that its client sent earlier? Then it is put off.
    #[inline]
    fn overtakes(&self, header: &RecordHeader, out: &mut Outcomes) -> bool {
        let overtakes = header.after.is_some_and(|after| {
            let next = self.lanes.next(after.slot, header.worker);
            !next.is_some_and(|next| after.is_before(next))
        });
        if overtakes {
            answer_busy(header, out);
        }
        overtakes
    }

    /// Executes an admitted record, keeps its reply and answers.
    fn execute(
        &mut self,
        place: Place,
        header: &RecordHeader,
        body: &[u8],
        out: &mut Outcomes,
        position: &mut u32,
    ) {
        let RecordHeader { slot, worker, seq, tag, .. } = *header;
        self.heed_flags(header.flags);
        // A transaction cannot be put off for the sake of a script: it may have begun with other commands.
        self.space.scripting.whole =
            header.op != RecordOp::Command || header.flags & flags::LONG != 0;
        let mut start = out.buf.len();
        let request = if header.flags & flags::REFUSED != 0 {
            let text = std::str::from_utf8(body).ok().filter(|text| !text.is_empty());
            Reply::new(&mut out.buf, place.resp3).error(text.unwrap_or(OUT_OF_ROOM));
            None
        } else if usize::from(place.db) >= self.space.dbs.len() {
            Reply::new(&mut out.buf, place.resp3).error("ERR DB index is out of range");
            None
        } else {
            match header.op {
                RecordOp::Command => self.execute_command(place, body, &mut out.buf),
                RecordOp::Exec => {
                    self.execute_all(place, body, &mut out.buf, position);
                    None
                }
                RecordOp::Unblock => {
                    let waited = self.unblock(slot, worker, body, out);
                    start = out.buf.len();
                    Reply::new(&mut out.buf, false).flag(waited);
                    None
                }
                _ => {
                    Reply::new(&mut out.buf, false).error("ERR only a shard may send this record");
                    None
                }
            }
        };
        *position += 1;
        if std::mem::take(&mut self.space.scripting.put_off) {
            out.buf.truncate(start);
            out.buf.extend_from_slice(RUNS_LONG);
            return out.finish(worker, tag, AnswerStatus::Busy, start);
        }
        let Some(mut request) = request else {
            self.lanes.keep(slot, worker, Kept::from_bytes(&out.buf[start..]));
            return out.finish(worker, tag, AnswerStatus::Reply, start);
        };
        out.buf.truncate(start);
        self.lanes.keep(slot, worker, Kept::Blocked);
        let command = request.command.take().unwrap_or_else(|| body.into());
        self.space.waiters.add(Waiter {
            name: WaiterName { worker, slot, seq },
            db: place.db,
            resp3: place.resp3,
            tag,
            request,
            command,
        });
        out.finish(worker, tag, AnswerStatus::Blocked, start);
    }

    /// Runs one command in apply mode; `Some` if it has to wait.
    fn execute_command(
        &mut self,
        place: Place,
        body: &[u8],
        out: &mut Vec<u8>,
    ) -> Option<BlockRequest> {
        let mut args = SmallVec::new();
        if parse_array(body, &mut args).is_err() || args.is_empty() {
            Reply::new(out, place.resp3).error("ERR Protocol error: malformed request");
            return None;
        }
        self.run(place, &args, Reply::new(out, place.resp3))
    }

    fn run(&mut self, place: Place, args: &[&[u8]], mut reply: Reply<'_>) -> Option<BlockRequest> {
        let (caller, args) = acl::split_caller(args);
        self.space.scripting.run_for(caller);
        let Some(command) = command::lookup(args[0], self.space.level) else {
            reply.error(&command::unknown(args).to_string());
            return None;
        };
        self.space.scripting.no_replicas = place.no_replicas;
        // EXEC has looked at all of its commands before it ran the first.
        let refused = if place.in_exec { None } else { self.refusal(place, args) };
        if let Some(text) = refused {
            reply.error(text);
            return None;
        }
        self.commands += 1;
        let clock =
            Clock { now_ms: self.time_ms, applied_ms: self.time_ms, apply: true, script: false };
        let mut ctx = Ctx {
            keys: self.space.keys(place.db, clock),
            reply,
            rng: Rng::new(place.seed, place.index, place.position),
            limits: &self.cfg.limits,
            in_exec: place.in_exec,
            out_of_memory: place.out_of_memory,
            blocked: None,
        };
        command.run(&mut ctx, args);
        ctx.blocked
    }

    /// The error for a command that the shard lacks something for.
    #[inline]
    fn refusal(&self, place: Place, args: &[&[u8]]) -> Option<&'static str> {
        if !place.out_of_memory && !place.no_replicas {
            return None;
        }
        let (command, scripting) =
            (command::lookup(args[0], self.space.level)?, &self.space.scripting);
        if place.out_of_memory && command.needs_memory(args, scripting) {
            return Some(OUT_OF_MEMORY);
        }
        (place.no_replicas && command.writes(args, scripting)).then_some(NO_REPLICAS)
    }

    /// MULTI/EXEC: compares the watched versions, then runs every command.
    fn execute_all(&mut self, place: Place, body: &[u8], out: &mut Vec<u8>, position: &mut u32) {
        let start = out.len();
        if self.try_execute_all(place, body, out, position).is_none() {
            out.truncate(start);
            Reply::new(out, place.resp3).error("ERR Protocol error: malformed transaction");
        }
    }

    /// `None` if the body is malformed (nothing was executed).
    fn try_execute_all(
        &mut self,
        mut place: Place,
        body: &[u8],
        out: &mut Vec<u8>,
        position: &mut u32,
    ) -> Option<()> {
        let (exec, start) = (ExecBody::parse(body)?, out.len());
        let unchanged = exec
            .watches
            .iter()
            .all(|&(index, version)| self.space.version_at(index) == Some(version));
        let mut reply = Reply::new(out, place.resp3);
        if !unchanged {
            reply.null_array();
            return Some(());
        }
        let refusal = |args: &SmallVec<_>| self.refusal(place, acl::split_caller(args).1);
        if let Some(text) = exec.commands.iter().find_map(refusal) {
            reply.error(&format!("EXECABORT Transaction discarded because of: {text}"));
            return Some(());
        }
        reply.array(exec.commands.len());
        place.in_exec = true;
        // Of the replies together. When it is used up the commands go on, and write no values.
        let mut room = REPLY_BYTES_MAX;
        for args in &exec.commands {
            let before = out.len();
            place.position = *position;
            *position += 1;
            match self.selected(args) {
                None => {
                    self.run(place, args, Reply::new(out, place.resp3).within(room));
                }
                Some(Ok(db)) => {
                    place.db = db;
                    Reply::new(out, place.resp3).ok();
                }
                Some(Err(error)) => Reply::new(out, place.resp3).error(error),
            }
            let too_long = out[before..]
                .strip_prefix(b"-")
                .is_some_and(|text| text.starts_with(TOO_LONG.as_bytes()));
            room = if too_long { 0 } else { room.saturating_sub(out.len() - before) };
        }
        if room == 0 {
            out.truncate(start);
            Reply::new(out, place.resp3).error(TOO_LONG);
        }
        Some(())
    }

    /// SELECT, which only means something inside EXEC: elsewhere the record names the database.
    fn selected(&self, args: &[&[u8]]) -> Option<Result<u16, &'static str>> {
        let &[name, db] = args else { return None };
        if !name.eq_ignore_ascii_case(b"select") {
            return None;
        }
        Some(match crate::num::parse_i64(db) {
            None => Err("ERR value is not an integer or out of range"),
            Some(db) => u16::try_from(db)
                .ok()
                .filter(|db| usize::from(*db) < self.space.dbs.len())
                .ok_or("ERR DB index is out of range"),
        })
    }

    /// Executes a record that the shard's primary made by itself.
    fn apply_own(
        &mut self,
        batch: &BatchHeader,
        index: u32,
        header: &RecordHeader,
        body: &[u8],
        out: &mut Outcomes,
    ) {
        match header.op {
            // Whoever applies an audit takes the digest afterwards, and whoever applies entries heeds what is
            // set aside.
            RecordOp::Tick | RecordOp::Audit | RecordOp::SetAside => {}
            RecordOp::SetClock => {
                if let Some(ahead_ms) = body.first_chunk::<8>() {
                    self.space.set_clock(i64::from_le_bytes(*ahead_ms));
                }
            }
            RecordOp::SetLimits => {
                if let Some(limits) = body.first_chunk() {
                    self.cfg.limits = EncodingLimits::from_bytes(limits);
                }
            }
            RecordOp::Unblock => {
                self.unblock(header.slot, WorkerId(header.tag), body, out);
            }
            RecordOp::MoveSlots => {
                let result = self.take_step(body, out);
                out.steps.push((header.tag, result));
            }
            // The next owner may have the keys already, and will tell of their end.
            RecordOp::Expire | RecordOp::ExpireFields if self.is_frozen(header.slot) => {}
            RecordOp::Expire | RecordOp::Evict => self.delete_keys(header, body),
            RecordOp::ExpireFields => self.delete_fields(header, body),
            RecordOp::RetireWorker => {
                if let Some((first, last)) = body.split_first_chunk::<8>()
                    && let Some(last) = last.first_chunk::<8>()
                {
                    let [first, last] = [first, last].map(|id| WorkerId(u64::from_le_bytes(*id)));
                    self.retire(first..=last, out);
                }
            }
            RecordOp::Recover => {
                // Workers and watching clients may go by answers to what is lost.
                for worker in self.lanes.workers() {
                    self.retire(worker..=worker, out);
                }
                self.space.change_all_versions();
            }
            RecordOp::Command | RecordOp::Exec => {
                let start = out.buf.len();
                let place = Place {
                    db: header.db,
                    resp3: false,
                    in_exec: true,
                    out_of_memory: false,
                    no_replicas: false,
                    seed: batch.seed,
                    index,
                    position: 0,
                };
                if usize::from(place.db) < self.space.dbs.len() {
                    self.execute_command(place, body, &mut out.buf);
                }
                out.buf.truncate(start);
            }
        }
    }

    pub(crate) fn retire(&mut self, workers: RangeInclusive<WorkerId>, out: &mut Outcomes) {
        if workers.is_empty() {
            return;
        }
        // Who waits has a lane.
        for worker in self.lanes.workers().range(workers.clone()) {
            for waiter in self.space.waiters.remove_worker(*worker) {
                // A proxy that was only cut off still has the client, and asks again under another id;
                // without an answer it would wait for ever.
                let end = out.buf.len();
                out.finish(*worker, waiter.tag, AnswerStatus::SessionExpired, end);
            }
        }
        self.lanes.retire(workers);
    }

    /// Expire deletes what is due by the batch's time, Evict whatever is named.
    fn delete_keys(&mut self, header: &RecordHeader, body: &[u8]) {
        let mut keys = SmallVec::new();
        if parse_array(body, &mut keys).is_err() || usize::from(header.db) >= self.space.dbs.len() {
            return;
        }
        let clock =
            Clock { now_ms: self.time_ms, applied_ms: self.time_ms, apply: true, script: false };
        for key in keys {
            let mut view = self.space.keys(header.db, clock);
            // Looking a due key up deletes it.
            if header.op == RecordOp::Expire {
                view.exists(key);
            } else if view.remove(key) {
                view.notify(EventClasses::EVICTED, "evicted", key);
                self.space.stats.evicted += 1;
            }
        }
    }

    /// Deletes the named fields of a hash that are due by the batch's time.
    fn delete_fields(&mut self, header: &RecordHeader, body: &[u8]) {
        let mut names = SmallVec::new();
        let valid = parse_array(body, &mut names).is_ok();
        let Some((key, fields)) = names.split_first().filter(|_| valid) else { return };
        if usize::from(header.db) < self.space.dbs.len() {
            let now_ms = self.time_ms;
            let clock = Clock { now_ms, applied_ms: now_ms, apply: true, script: false };
            // Nobody used the key.
            self.space.no_touch = true;
            self.space.keys(header.db, clock).forget_due(key, fields);
        }
    }

    /// Ends the wait of a blocked command and answers it (unless its client is gone); whether it
    /// waited.
    fn unblock(&mut self, slot: Slot, worker: WorkerId, body: &[u8], out: &mut Outcomes) -> bool {
        let parsed = body.first_chunk::<8>().zip(body.get(8));
        let Some((seq, reason)) = parsed else {
            return false;
        };
        let seq = u64::from_le_bytes(*seq);
        let name = WaiterName { worker, slot, seq };
        let waiter = match self.space.waiters.find(name) {
            Some(order) if *reason == UnblockReason::Timeout as u8 => {
                // A time-out proposed too early (by a primary whose clock ran ahead) is void.
                let request = self.space.waiters.get(order).map(|waiter| &waiter.request);
                let is_due = |at: Option<u64>| at.is_some_and(|at| at <= self.time_ms);
                let over = is_due(request.and_then(|request| request.deadline_ms));
                if !over && is_due(request.and_then(|request| request.look_again_ms)) {
                    self.space.waiters.look_again(order);
                }
                if over { self.space.waiters.remove(order) } else { None }
            }
            Some(order) => self.space.waiters.remove(order),
            None => None,
        };
        let waited = waiter.is_some();
        if *reason == UnblockReason::Gone as u8 {
            self.lanes.forget_blocked(slot, worker, seq);
        } else if let Some(waiter) = waiter {
            let start = out.buf.len();
            let mut reply = Reply::new(&mut out.buf, waiter.resp3);
            if *reason == UnblockReason::Error as u8 {
                reply.error("UNBLOCKED client unblocked via CLIENT UNBLOCK");
            } else {
                reply.null_array();
            }
            self.answer_waiter(&waiter, start, out);
        }
        waited
    }

    // ---- waiters ---------------------------------------------------------------------------------

    /// Runs the commands again that wait for keys changed by this record, until nothing changes.
    fn serve_waiters(&mut self, seed: u64, index: u32, position: &mut u32, out: &mut Outcomes) {
        while let Some(place) = self.space.waiters.take_ready() {
            for order in self.space.waiters.waiting_for(&place) {
                let kind = self.kind_of(&place);
                self.serve(order, kind, seed, index, position, out);
            }
        }
    }

    /// Which waits the key can end now.
    fn kind_of(&mut self, (db, key): &(u16, Box<[u8]>)) -> Option<BlockKind> {
        let clock =
            Clock { now_ms: self.time_ms, applied_ms: self.time_ms, apply: true, script: false };
        match self.space.keys(*db, clock).peek(key)? {
            ValueRef::List(_) => Some(BlockKind::List),
            ValueRef::ZSet(_) => Some(BlockKind::ZSet),
            ValueRef::Stream(_) => Some(BlockKind::Stream),
            _ => None,
        }
    }

    fn serve(
        &mut self,
        order: u64,
        kind: Option<BlockKind>,
        seed: u64,
        index: u32,
        position: &mut u32,
        out: &mut Outcomes,
    ) {
        let Some(waiter) = self.space.waiters.get(order) else { return };
        let wanted = waiter.request.kind;
        if Some(wanted) != kind && wanted != BlockKind::StreamGroup {
            return;
        }
        let waiter = waiter.clone();
        *position += 1;
        let place = Place {
            db: waiter.db,
            resp3: waiter.resp3,
            in_exec: false,
            out_of_memory: false,
            no_replicas: false,
            seed,
            index,
            position: *position,
        };
        let start = out.buf.len();
        if let Some(request) = self.execute_command(place, &waiter.command, &mut out.buf) {
            if request.look_again_ms != waiter.request.look_again_ms {
                self.space.waiters.set_look_again(order, request.look_again_ms);
            }
            return out.buf.truncate(start);
        }
        self.space.waiters.remove(order);
        self.answer_waiter(&waiter, start, out);
    }

    /// Keeps and sends the final reply of a blocked command, which stands from `start` on.
    pub(crate) fn answer_waiter(&mut self, waiter: &Waiter, start: usize, out: &mut Outcomes) {
        let WaiterName { worker, slot, seq } = waiter.name;
        self.lanes.unblocked(slot, worker, seq, Kept::from_bytes(&out.buf[start..]));
        out.finish(worker, waiter.tag, AnswerStatus::Reply, start);
    }
}

/// The record is to be sent again; its place in the lane stays free for it.
fn answer_busy(header: &RecordHeader, out: &mut Outcomes) {
    let end = out.buf.len();
    out.finish(header.worker, header.tag, AnswerStatus::Busy, end);
}

/// The parsed body of an Exec record.
struct ExecBody<'a> {
    watches: SmallVec<[(u32, u64); 4]>,
    commands: Vec<SmallVec<[&'a [u8]; 8]>>,
}

impl<'a> ExecBody<'a> {
    fn parse(body: &'a [u8]) -> Option<Self> {
        let (count, mut rest) = body.split_first_chunk::<2>()?;
        let mut watches = SmallVec::new();
        for _ in 0..u16::from_le_bytes(*count) {
            let (index, after) = rest.split_first_chunk::<4>()?;
            let (version, after) = after.split_first_chunk::<8>()?;
            watches.push((u32::from_le_bytes(*index), u64::from_le_bytes(*version)));
            rest = after;
        }
        let (count, mut rest) = rest.split_first_chunk::<4>()?;
        let mut commands = Vec::new();
        for _ in 0..u32::from_le_bytes(*count) {
            let mut args = SmallVec::new();
            let used = parse_array(rest, &mut args).ok()?;
            if args.is_empty() {
                return None;
            }
            commands.push(args);
            rest = &rest[used..];
        }
        Some(Self { watches, commands })
    }
}

#[cfg(test)]
#[path = "engine_tests.rs"]
mod tests;
