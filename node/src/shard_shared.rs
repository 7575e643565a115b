//! What the consensus loop and the executor of a replica publish for other threads.

use crate::archive::PieceSize;
use crate::attempt::Attempt;
use crate::backlog::Backlog;
use crate::links::CommitQueue;
use crate::lock::lock;
use crate::mark::{Mark, Place, UNKNOWN};
use bytes::Bytes;
use holdfast_consensus::{LogReader, StoredState};
use holdfast_engine::{BusyScript, Engine, EngineConfig, Overdue};
use holdfast_proto::ids::{LogIndex, NodeId, RaftId, ShardId, Term, WorkerId};
use holdfast_proto::v1;
use std::collections::BTreeSet;
use std::sync::atomic::{
    AtomicBool, AtomicI64, AtomicU16, AtomicU32, AtomicU64, AtomicUsize, Ordering, fence,
};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

/// Longer than sentinels need for anything: the log is not archived any more.
const ARCHIVE_SILENCE_MAX: Duration = Duration::from_secs(3600);

/// See [`ShardShared::long_entries`].
#[derive(Clone, Copy)]
pub(crate) struct LongEntries {
    pub(crate) last: LogIndex,
    /// Of the longest.
    pub(crate) bytes: u64,
}

impl LongEntries {
    /// A long entry is this part of its node's memory.
    pub(crate) const PART: u64 = 16;

    /// Those that an earlier process has left in the log before the checkpoint. Later ones are seen when they are replayed.
    pub(crate) fn covered(
        log: &dyn LogReader,
        shard: ShardId,
        stored: &StoredState,
        memory_bytes: u64,
    ) -> Option<Self> {
        let (last, bytes) = log.long_entries(shard)?;
        let last = last.min(stored.checkpoint.index);
        (last > stored.truncated.0 && bytes >= memory_bytes / Self::PART)
            .then_some(Self { last, bytes })
    }

    /// Whether a node of so much memory, with so much data, could still hold one three times.
    pub(crate) fn are_borne(self, memory_bytes: u64, data_bytes: u64) -> bool {
        data_bytes + 3 * self.bytes <= memory_bytes - memory_bytes / 10
    }
}

/// One replica as the consensus thread and the executor publish it.
pub(crate) struct ShardShared {
    pub(crate) shard: ShardId,
    pub(crate) raft_id: RaftId,
    /// By the consensus thread: this replica is the leader (serving or not yet).
    leader: AtomicBool,
    /// By the consensus thread: leader, and an entry of its own term is applied.
    serving: AtomicBool,
    term: AtomicU64,
    /// The last one in which it led.
    term_led: AtomicU64,
    /// Node of the leader that this replica knows; 0: none.
    leader_node: AtomicU64,
    /// The time of the last entry in the log when the replica was opened; 0: not known.
    opened_at_ms: u64,
    /// The lease is valid while [`holdfast_platform::clock::monotonic`] is below this; 0: no lease.
    lease_until_us: AtomicU64,
    /// By the executor.
    applied_index: AtomicU64,
    /// By the executor: the last entry that it has begun to apply, in any life of this replica.
    reached: AtomicU64,
    standstill: Mutex<Option<Standstill>>,
    pub(crate) backlog: Backlog,
    pub(crate) attempt: Arc<Attempt>,
    pub(crate) commit_queue: Arc<CommitQueue>,
    /// By the executor: see [`Engine::is_stale`].
    pub(crate) is_stale: AtomicBool,
    /// By the executor: the workers and tags of reads that were parked when its batch began. A long script keeps it
    /// from answering them.
    pub(crate) parked_reads: Mutex<Vec<(WorkerId, u64)>>,
    /// By the executor: `script-time-max`.
    pub(crate) script_time_max_ms: AtomicU64,
    /// By the executor.
    pub(crate) mark: OnceLock<Mark>,
    /// How the kernel calls the thread that it runs on now.
    pub(crate) thread: AtomicU32,
    /// By the executor: it loads a checkpoint, which takes as long as it takes.
    pub(crate) loads: AtomicBool,
    /// By the executor: it waits for those of other shards.
    pub(crate) awaits_turn: AtomicBool,
    /// By the executor: those wait for it, also between its entries.
    pub(crate) has_turn: AtomicBool,
    /// By the consensus thread of a follower: so does another one, says the primary.
    pub(crate) another_loads: AtomicBool,
    /// By the consensus thread of a primary: the least memory that its data leave to a follower's node.
    pub(crate) followers_memory: AtomicU64,
    /// By the watchdog: its own load has waited for seconds.
    pub(crate) load_hangs: AtomicBool,
    /// By the executor: it needs a checkpoint, and the last attempt has failed.
    pub(crate) fails_checkpoints: AtomicBool,
    /// The recorded one was gone when the host looked last.
    pub(crate) misses_checkpoint: AtomicBool,
    /// By the executor: the disk is short of room, its log is long, and a checkpoint has to wait.
    pub(crate) is_clogged: AtomicBool,
    /// By the executor: see [`v1::ReplicaStatus::room_if_remade`].
    pub(crate) room_if_remade: AtomicU64,
    cluster_time_ms: AtomicU64,
    clock_ahead_ms: AtomicI64,
    level: AtomicU16,
    /// By the executor: no later entry than this one is of the log-first format; 0 if the log has none.
    pub(crate) last_log_first: AtomicU64,
    /// By the consensus thread of a primary: from [`holdfast_platform::clock::monotonic`] to the shard's time, µs.
    time_distance_us: AtomicI64,
    pub(crate) keys: AtomicU64,
    /// No database from this one on has keys; `u64::MAX` until the executor has looked.
    pub(crate) databases_used: AtomicU64,
    /// Of the libraries of functions; `u64::MAX` likewise.
    pub(crate) libraries_checksum: AtomicU64,
    pub(crate) code_bytes: AtomicU64,
    pub(crate) last_worker: AtomicU64,
    /// Of [`crate::pauses`], as of when it last served.
    pub(crate) expiry_paused: AtomicBool,
    pub(crate) eviction_paused: AtomicBool,
    pub(crate) used_memory: AtomicU64,
    /// The most that it has been since this replica was opened.
    pub(crate) used_memory_peak: AtomicU64,
    /// See [`Engine::uncounted_memory`].
    pub(crate) uncounted_memory: AtomicU64,
    /// Of slots that are on their way here.
    pub(crate) staged_bytes: AtomicU64,
    /// By the executor: it has frozen or staged slots.
    pub(crate) in_move: AtomicBool,
    /// The last move that has changed its slots; published before the applied index.
    pub(crate) slots_epoch: AtomicU64,
    pub(crate) checkpoint_index: AtomicU64,
    /// By the host: the last checkpoint that the log records.
    pub(crate) checkpoint_recorded: AtomicU64,
    /// No checkpoint begins until a leader has confirmed what this replica has applied.
    pub(crate) defers_checkpoints: AtomicBool,
    /// With what its engine was made.
    pub(crate) engine: OnceLock<EngineConfig>,
    /// Up to where the log is archived, and when that was last heard.
    archived: Mutex<Option<(LogIndex, Duration)>>,
    pub(crate) piece_size: PieceSize,
    /// The damaged entry at which archiving has failed last; 0: none.
    pub(crate) unarchivable: AtomicU64,
    /// Entries in the log that the node may not bear to read again, as far as the executor has met them.
    pub(crate) long_entries: Mutex<Option<LongEntries>>,
    pub(crate) listings: Mutex<crate::archive::Listings>,
    /// By the executor, for metrics.
    pub(crate) counters: Counters,
    /// Bytes of writes that wait for the consensus thread: the link server stops reading above a
    /// bound.
    pub(crate) queued_bytes: AtomicUsize,
    /// By the executor: reads came since the consensus thread last looked.
    pub(crate) reads_came: AtomicBool,
    /// By the consensus thread: it waits for the executor to catch up.
    pub(crate) wake_when_applied: AtomicBool,
    /// By the executor: commands that need memory are to be refused.
    out_of_memory: AtomicBool,
    /// By the executor: [`holdfast_proto::frame::BatchHeader::grow_to`] of what is proposed now.
    pub(crate) grow_to: AtomicU64,
    /// By the executor and the links: bytes of scripts and libraries that may still be loaded.
    pub(crate) code_room: AtomicUsize,
    /// By the same: the SHA-1 of code that is loaded or on its way, and so needs no room.
    pub(crate) known_code: Mutex<BTreeSet<[u8; 20]>>,
    /// By the consensus thread of a primary: writes are to be refused, for they have no place on the disks.
    out_of_room: AtomicBool,
    /// The script that the executor runs, which may be ended from outside.
    pub(crate) script: Arc<BusyScript>,
    /// The same for the one that it tries beside its other work.
    pub(crate) script_on_trial: Arc<BusyScript>,
    /// By the watchdog: the executor's transaction takes too long.
    pub(crate) overdue: Arc<Overdue>,
    /// The host has closed it: nothing here changes for long any more.
    pub(crate) closed: AtomicBool,
    /// By the consensus thread: the log entry that only an operator can decide about; 0: none.
    pub(crate) undecided: AtomicU64,
    /// By the executor: the term of the entry that it applies.
    pub(crate) applied_term: AtomicU64,
    /// How often the watchdog has looked since the consensus loop last published a status.
    looks_at_status: AtomicU64,
    /// By the consensus thread: that script has run for a tick at least.
    pub(crate) long_script: AtomicBool,
    status: Mutex<v1::ReplicaStatus>,
    /// The last audit.
    audit: Mutex<(LogIndex, [u8; 16])>,
    followers: Mutex<Vec<Follower>>,
    /// By the executor: commands that write are to be refused.
    lacks_replicas: AtomicBool,
}

/// An executor that does not go on before it is decided about a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Standstill {
    pub(crate) place: Place,
    /// The last committed entry that it has looked at: no decision is among them.
    pub(crate) seen: LogIndex,
    /// Its state is wrong: whatever is decided, only another replica can go on.
    pub(crate) lost: bool,
    /// What it fears is not the shard's own.
    pub(crate) of_clients: bool,
}

/// What a primary knows of another replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Follower {
    pub(crate) raft_id: RaftId,
    pub(crate) node: NodeId,
    pub(crate) online: bool,
    /// It could take over.
    pub(crate) is_heir: bool,
    /// The last entry known to be stored there.
    pub(crate) matched: LogIndex,
    /// For how long it has been behind without storing anything new.
    pub(crate) lag: Duration,
}

/// Counters of one replica since the process started.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) writes: AtomicU64,
    pub(crate) reads: AtomicU64,
    pub(crate) batches: AtomicU64,
    pub(crate) hits: AtomicU64,
    pub(crate) misses: AtomicU64,
    pub(crate) expired: AtomicU64,
    pub(crate) evicted: AtomicU64,
    pub(crate) expires: AtomicU64,
    pub(crate) memory_max: AtomicU64,
    pub(crate) slow: AtomicU64,
    pub(crate) parked: AtomicU64,
    pub(crate) checkpoints: AtomicU64,
    pub(crate) repairs: AtomicU64,
    /// Of applied entries.
    pub(crate) log_bytes: AtomicU64,
}

impl ShardShared {
    pub(crate) fn new(shard: ShardId, raft_id: RaftId, opened_at_ms: u64) -> Self {
        Self {
            shard,
            raft_id,
            opened_at_ms,
            leader: AtomicBool::new(false),
            serving: AtomicBool::new(false),
            term: AtomicU64::new(0),
            term_led: AtomicU64::new(0),
            leader_node: AtomicU64::new(0),
            lease_until_us: AtomicU64::new(0),
            applied_index: AtomicU64::new(0),
            reached: AtomicU64::new(UNKNOWN),
            standstill: Mutex::default(),
            backlog: Backlog::default(),
            attempt: Arc::default(),
            commit_queue: Arc::default(),
            is_stale: AtomicBool::new(false),
            parked_reads: Mutex::default(),
            script_time_max_ms: AtomicU64::new(0),
            mark: OnceLock::new(),
            thread: AtomicU32::new(0),
            loads: AtomicBool::new(false),
            awaits_turn: AtomicBool::new(false),
            has_turn: AtomicBool::new(false),
            another_loads: AtomicBool::new(false),
            followers_memory: AtomicU64::new(u64::MAX),
            load_hangs: AtomicBool::new(false),
            fails_checkpoints: AtomicBool::new(false),
            misses_checkpoint: AtomicBool::new(false),
            is_clogged: AtomicBool::new(false),
            room_if_remade: AtomicU64::new(0),
            cluster_time_ms: AtomicU64::new(0),
            clock_ahead_ms: AtomicI64::new(0),
            level: AtomicU16::new(0),
            last_log_first: AtomicU64::new(0),
            time_distance_us: AtomicI64::new(0),
            keys: AtomicU64::new(0),
            databases_used: AtomicU64::new(u64::MAX),
            libraries_checksum: AtomicU64::new(u64::MAX),
            code_bytes: AtomicU64::new(0),
            last_worker: AtomicU64::new(0),
            expiry_paused: AtomicBool::new(false),
            eviction_paused: AtomicBool::new(false),
            used_memory: AtomicU64::new(0),
            used_memory_peak: AtomicU64::new(0),
            uncounted_memory: AtomicU64::new(0),
            staged_bytes: AtomicU64::new(0),
            in_move: AtomicBool::new(false),
            slots_epoch: AtomicU64::new(0),
            checkpoint_index: AtomicU64::new(0),
            checkpoint_recorded: AtomicU64::new(0),
            defers_checkpoints: AtomicBool::new(false),
            engine: OnceLock::new(),
            archived: Mutex::default(),
            piece_size: PieceSize::default(),
            unarchivable: AtomicU64::new(0),
            long_entries: Mutex::default(),
            listings: Mutex::default(),
            counters: Counters::default(),
            queued_bytes: AtomicUsize::new(0),
            reads_came: AtomicBool::new(false),
            wake_when_applied: AtomicBool::new(false),
            out_of_memory: AtomicBool::new(false),
            grow_to: AtomicU64::new(0),
            code_room: AtomicUsize::new(usize::MAX),
            known_code: Mutex::default(),
            out_of_room: AtomicBool::new(false),
            script: Arc::default(),
            overdue: Arc::default(),
            closed: AtomicBool::new(false),
            script_on_trial: Arc::default(),
            undecided: AtomicU64::new(0),
            applied_term: AtomicU64::new(0),
            looks_at_status: AtomicU64::new(0),
            long_script: AtomicBool::new(false),
            status: Mutex::new(v1::ReplicaStatus::default()),
            audit: Mutex::default(),
            followers: Mutex::default(),
            lacks_replicas: AtomicBool::new(false),
        }
    }

    /// The executor begins with an entry. Returns the last one that it had begun before.
    pub(crate) fn begin_entry(&self, index: LogIndex) -> LogIndex {
        let before = self.reached.load(Ordering::Relaxed);
        if before < index.0 {
            self.reached.store(index.0, Ordering::Relaxed);
        }
        LogIndex(before)
    }

    /// Whether the answers to the entry just applied may leave. A leader that does not serve yet may still
    /// come to an entry which says that a record is not to be executed. (Who wrote it was told by
    /// [`ShardShared::reached`] that this replica had not begun with that record, and leads no more: of two
    /// threads that each write and then read what the other writes, one sees it.)
    pub(crate) fn may_answer(&self) -> bool {
        fence(Ordering::SeqCst);
        self.is_serving()
    }

    /// The last entry that was ever begun here.
    pub(crate) fn reached(&self) -> LogIndex {
        fence(Ordering::SeqCst);
        LogIndex(self.reached.load(Ordering::Relaxed))
    }

    /// As the last process left it, or [`UNKNOWN`].
    pub(crate) fn publish_reached(&self, reached: u64) {
        self.reached.store(reached, Ordering::Relaxed);
    }

    /// If it is not known what the last process had begun: it can be no more than the log holds. The next process
    /// knows that then; the log may be longer when it begins.
    pub(crate) fn assume_reached(&self, last: LogIndex) {
        let unknown = self.reached.load(Ordering::Relaxed) == UNKNOWN;
        if unknown {
            self.reached.store(last.0, Ordering::Relaxed);
            if let Some(mark) = self.mark.get() {
                mark.reach(last);
            }
        }
    }

    pub(crate) fn publish_standstill(&self, standstill: Option<Standstill>) {
        *lock(&self.standstill) = standstill;
    }

    pub(crate) fn standstill(&self) -> Option<Standstill> {
        *lock(&self.standstill)
    }

    pub(crate) fn set_out_of_memory(&self, out: bool) {
        self.out_of_memory.store(out, Ordering::Relaxed);
    }

    /// Takes so many bytes of the room for a script or library, unless the same has it already: all processes of an application load
    /// theirs when they start. False: there is none.
    pub(crate) fn admit_code(&self, code: &[u8], bytes: usize) -> bool {
        /// To name longer code would hold the links up.
        const NAMED_BYTES_MAX: usize = 4 << 20;
        let name = (code.len() <= NAMED_BYTES_MAX).then(|| holdfast_proto::sha1::digest(code));
        let mut known = lock(&self.known_code);
        let take = |room: usize| room.checked_sub(bytes);
        let fits = name.is_some_and(|name| known.contains(&name))
            || self.code_room.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok();
        known.extend(name.filter(|_| fits));
        fits
    }

    pub(crate) fn is_out_of_memory(&self) -> bool {
        self.out_of_memory.load(Ordering::Relaxed)
    }

    pub(crate) fn set_out_of_room(&self, out: bool) {
        self.out_of_room.store(out, Ordering::SeqCst);
    }

    pub(crate) fn is_out_of_room(&self) -> bool {
        self.out_of_room.load(Ordering::SeqCst)
    }

    pub(crate) fn publish_role(&self, leader: bool, term: Term, leader_node: NodeId) {
        if leader {
            self.term_led.store(term.0, Ordering::Release);
        }
        self.term.store(term.0, Ordering::Release);
        self.leader_node.store(leader_node.0, Ordering::Release);
        self.leader.store(leader, Ordering::Release);
    }

    pub(crate) fn publish_serving(&self, serving: bool) {
        self.serving.store(serving, Ordering::Release);
    }

    pub(crate) fn publish_lease(&self, until: Option<Duration>) {
        let micros = until.map_or(0, |until| until.as_micros() as u64);
        self.lease_until_us.store(micros, Ordering::Release);
    }

    pub(crate) fn publish_applied(&self, index: LogIndex, engine: &Engine) {
        self.cluster_time_ms.store(engine.time_ms(), Ordering::Release);
        self.clock_ahead_ms.store(engine.clock_ahead_ms(), Ordering::Release);
        self.publish_level(engine.level());
        // Sequentially consistent with `wake_when_applied`.
        self.applied_index.store(index.0, Ordering::SeqCst);
    }

    pub(crate) fn publish_level(&self, level: u16) {
        self.level.store(level, Ordering::Release);
    }

    pub(crate) fn publish_time(&self, distance_us: i64) {
        self.time_distance_us.store(distance_us, Ordering::Release);
    }

    pub(crate) fn publish_audit(&self, index: LogIndex, digest: [u8; 16]) {
        *lock(&self.audit) = (index, digest);
    }

    pub(crate) fn publish_status(&self, status: v1::ReplicaStatus) {
        *lock(&self.status) = status;
        self.looks_at_status.store(0, Ordering::Relaxed);
    }

    /// By the watchdog, once in its period.
    pub(crate) fn age_status(&self) {
        self.looks_at_status.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn publish_followers(&self, followers: Vec<Follower>) {
        *lock(&self.followers) = followers;
    }

    /// The other replicas, half a second old at most; none unless this one leads.
    pub(crate) fn followers(&self) -> Vec<Follower> {
        lock(&self.followers).clone()
    }

    pub(crate) fn set_lacks_replicas(&self, lacks: bool) {
        self.lacks_replicas.store(lacks, Ordering::Relaxed);
    }

    pub(crate) fn lacks_replicas(&self) -> bool {
        self.lacks_replicas.load(Ordering::Relaxed)
    }

    /// As backups name it; empty while the replica is being opened.
    pub(crate) fn founding(&self) -> String {
        let seed = self.engine.get().map(|engine| engine.hash_seed);
        seed.map(holdfast_backup::manifest::founding_of).unwrap_or_default()
    }

    /// The log is archived up to this entry.
    pub(crate) fn note_archived(&self, index: LogIndex) {
        *lock(&self.archived) = Some((index, holdfast_platform::clock::monotonic()));
    }

    /// The log is still wanted, by somebody who does not know how far it is archived: a new leader, while the store fails.
    pub(crate) fn renew_archived(&self, now: Duration) {
        if let Some((_, at)) = &mut *lock(&self.archived) {
            *at = now;
        }
    }

    /// What whoever archives the log has already; `None`: nobody does any more.
    pub(crate) fn archived(&self, now: Duration) -> Option<LogIndex> {
        let noted = *lock(&self.archived);
        noted.filter(|(_, at)| now < *at + ARCHIVE_SILENCE_MAX).map(|(index, _)| index)
    }

    /// Of its log, as of the last tick.
    pub(crate) fn last_index(&self) -> LogIndex {
        LogIndex(lock(&self.status).last_index)
    }

    /// As of the last tick, with the executor's figures as of now.
    pub(crate) fn status(&self) -> v1::ReplicaStatus {
        let mut status = lock(&self.status).clone();
        // A loop that waits in a write of its own cannot say so, and what it said last is long over.
        if self.looks_at_status.load(Ordering::Relaxed) >= crate::watchdog::LOOKS_UNTIL_HUNG {
            (status.disk_hangs, status.serving) = (true, false);
        }
        status.disk_hangs |= self.load_hangs.load(Ordering::Relaxed);
        status.shard = self.shard.0;
        status.raft_id = self.raft_id.0;
        status.applied_index = self.applied_index().0;
        status.stands_still = self.standstill().is_some();
        status.undecided_index = self.undecided.load(Ordering::Relaxed);
        status.checkpoint_index = self.checkpoint_index.load(Ordering::Relaxed);
        status.fails_checkpoints = self.fails_checkpoints.load(Ordering::Relaxed);
        status.clogged = self.is_clogged.load(Ordering::Relaxed);
        status.refuses_writes = self.is_out_of_room();
        status.out_of_memory = self.is_out_of_memory();
        status.expiry_paused = self.expiry_paused.load(Ordering::Relaxed);
        status.eviction_paused = self.eviction_paused.load(Ordering::Relaxed);
        status.last_worker = self.last_worker.load(Ordering::Relaxed);
        status.code_bytes = self.code_bytes.load(Ordering::Relaxed);
        status.room_if_remade = self.room_if_remade.load(Ordering::Relaxed);
        status.in_move = self.in_move.load(Ordering::Relaxed);
        status.slots_epoch = Some(self.slots_epoch.load(Ordering::Acquire));
        status.keys = self.keys.load(Ordering::Relaxed);
        status.databases_used = self.databases_used.load(Ordering::Relaxed).try_into().ok();
        status.libraries_checksum = self.libraries_checksum.load(Ordering::Relaxed).try_into().ok();
        status.used_memory = self.used_memory.load(Ordering::Relaxed);
        status.log_bytes = self.counters.log_bytes.load(Ordering::Relaxed);
        let (index, digest) = *lock(&self.audit);
        if index > LogIndex(0) {
            (status.digest_index, status.digest) = (index.0, Bytes::copy_from_slice(&digest));
        }
        let time_ms = self.opened_at_ms.max(self.cluster_time_ms());
        status.shard_time_ms = time_ms;
        status.last_entry_ms = time_ms.saturating_add_signed(self.clock_ahead_ms());
        status
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.leader.load(Ordering::Acquire)
    }

    /// Takes writes off [`Self::queued_bytes`]. They may have been counted for the replica that was here before; links only add meanwhile.
    pub(crate) fn unqueue(&self, bytes: usize) {
        let queued = self.queued_bytes.load(Ordering::Relaxed);
        self.queued_bytes.fetch_sub(bytes.min(queued), Ordering::Relaxed);
    }

    pub(crate) fn is_serving(&self) -> bool {
        self.serving.load(Ordering::Acquire)
    }

    pub(crate) fn term(&self) -> Term {
        Term(self.term.load(Ordering::Acquire))
    }

    /// Whose messages an executor hands out: it may not have heard yet that another replica leads.
    pub(crate) fn term_led(&self) -> Term {
        Term(self.term_led.load(Ordering::Acquire))
    }

    pub(crate) fn leader_node(&self) -> NodeId {
        NodeId(self.leader_node.load(Ordering::Acquire))
    }

    pub(crate) fn applied_index(&self) -> LogIndex {
        LogIndex(self.applied_index.load(Ordering::SeqCst))
    }

    pub(crate) fn cluster_time_ms(&self) -> u64 {
        self.cluster_time_ms.load(Ordering::Acquire)
    }

    /// The behaviour level of the last entry.
    pub(crate) fn level(&self) -> u16 {
        self.level.load(Ordering::Acquire)
    }

    pub(crate) fn clock_ahead_ms(&self) -> i64 {
        self.clock_ahead_ms.load(Ordering::Acquire)
    }

    /// The time that an entry would have now. For primaries; others know that of the last entry.
    pub(crate) fn now_ms(&self) -> u64 {
        match self.time_distance_us.load(Ordering::Acquire) {
            0 => self.cluster_time_ms(),
            distance_us => {
                (holdfast_platform::clock::monotonic().as_micros() as i64 + distance_us) as u64
                    / 1000
            }
        }
    }

    /// Whether a read may be served on the lease at `now`: a valid lease of a serving leader. The
    /// state that the executor holds then contains every write acknowledged before `now`.
    pub(crate) fn lease_holds(&self, now: Duration) -> bool {
        let until = self.lease_until_us.load(Ordering::Acquire);
        self.is_serving() && (now.as_micros() as u64) < until
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mark::Life;

    /// A replica that dies before it has applied anything: its log grows in its next life before it comes to that.
    #[test]
    fn what_a_process_had_begun_at_most_is_known_to_the_next() {
        let folder = tempfile::tempdir().unwrap();
        for log_end in [1, 4] {
            let mark = Mark::of_folder(folder.path()).unwrap();
            mark.open(RaftId(5), Life { boot: 7, build: 5 }, LogIndex(0));
            let shared = ShardShared::new(ShardId(1), RaftId(5), 0);
            shared.publish_reached(mark.reached());
            shared.mark.get_or_init(|| mark);
            shared.assume_reached(LogIndex(log_end));
            assert_eq!(shared.reached(), LogIndex(1));
        }
    }

    #[test]
    fn the_log_is_kept_for_an_archive_whose_end_is_not_known_any_more() {
        let (shared, half) = (ShardShared::new(ShardId(1), RaftId(1), 0), ARCHIVE_SILENCE_MAX / 2);
        shared.note_archived(LogIndex(7));
        let now = holdfast_platform::clock::monotonic();
        shared.renew_archived(now + half);
        let kept = [2, 3].map(|halves| shared.archived(now + half * halves));
        assert_eq!(kept, [Some(LogIndex(7)), None]);
    }

    #[test]
    fn a_deposed_primary_does_not_speak_in_its_successors_term() {
        let shared = ShardShared::new(ShardId(1), RaftId(1), 0);
        shared.publish_role(true, Term(2), NodeId(1));
        shared.publish_role(false, Term(3), NodeId(2));
        assert_eq!((shared.term_led(), shared.term()), (Term(2), Term(3)));
    }
}
