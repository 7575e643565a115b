//! The log writer thread: one write and at most one sync for everything that all replicas of the
//! process want written, however many they are.
//!
//! Where nothing is synced before it counts, a write is a copy into the system's memory, cheaper than waking the
//! thread: then the caller does it itself ([`LogWriterHandle::write_now`]), unless the disk might make it wait.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use holdfast_proto::ids::{LogIndex, RaftId, ShardId, Term};

use super::policy::{SyncPolicies, SyncPolicy};
use super::side_record::{Decision, SideRecord, SyncedTo};
use super::{LogError, LogReader, LogStore, LogSyncer, LogWrite, Purger};
use crate::state::StoredState;
use holdfast_platform::durable;
use holdfast_platform::sync::lock;

/// Payload gathered for one write; more waits for the next.
const GATHER_BYTES_MAX: usize = 8 << 20;

/// After so many bytes the log is synced, due or not. A full file is synced before the next one is begun, and all
/// writes wait for what is left to do then.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

/// How often space is given back.
const PURGE_EVERY: Duration = Duration::from_secs(10);

/// What a caller writes itself: the copy takes less than 100 µs.
pub(super) const NOW_BYTES_MAX: usize = 256 << 10;
/// A write that took longer has waited for the disk; the next ones are the thread's, until one is quick again.
const SLOW: Duration = Duration::from_millis(5);

/// Options of the writer thread.
#[derive(Clone, Debug)]
pub struct LogWriterConfig {
    pub policies: SyncPolicies,
    /// Time between syncs under [`SyncPolicy::EverySecond`], and between updates of the side record;
    /// default 1 s.
    pub sync_interval: Duration,
}

impl LogWriterConfig {
    pub fn new(policies: impl Into<SyncPolicies>) -> Self {
        Self { policies: policies.into(), sync_interval: Duration::from_secs(1) }
    }
}

enum Job {
    Write(Vec<LogWrite>),
    /// The answer is sent once the group is gone.
    Destroy(ShardId, Sender<()>),
    Load(ShardId, Sender<Loaded>),
    Follow(SyncPolicies),
    Sync(Sender<()>),
    Stop,
}

/// To the thread that syncs every second.
enum ToSyncer {
    /// Answered when it goes by these.
    Follow(SyncPolicies, Sender<()>),
    /// Another [`UNSYNCED_BYTES_MAX`] were written.
    Much,
    Stop,
}

/// What is stored of a group, and how to read its entries.
pub type Loaded = Result<(Option<StoredState>, Box<dyn LogReader>), LogError>;

type OnPersisted = Box<dyn FnMut(&[(ShardId, u64)]) + Send>;
/// The record of one machine's logs, for all who note or ask something. `None`: none is kept.
pub type SharedSideRecord = Arc<Mutex<Option<SideRecord>>>;
type Tails = Arc<Mutex<BTreeMap<ShardId, SyncedTo>>>;
/// Does writes at once if that takes no time worth mentioning; false: it did nothing.
pub type WriteNow = Arc<dyn Fn(&[LogWrite]) -> bool + Send + Sync>;

/// What the writer measured. Cheap to read from any thread.
#[derive(Debug, Default)]
pub struct LogWriterStats {
    last_write_us: AtomicU64,
    last_sync_us: AtomicU64,
    writes: AtomicU64,
    bytes: AtomicU64,
    queued_bytes: AtomicUsize,
    policies: Mutex<SyncPolicies>,
}

impl LogWriterStats {
    /// How long the last write (with its sync, if any) took, microseconds.
    pub fn last_write_us(&self) -> u64 {
        self.last_write_us.load(Ordering::Relaxed)
    }

    /// How long the last sync beside the writes took, microseconds; 0 unless there is one every second.
    pub fn last_sync_us(&self) -> u64 {
        self.last_sync_us.load(Ordering::Relaxed)
    }

    /// Writes so far; each one covers everything that waited.
    pub fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    /// Whether all that is written now, and all that was before, counts as persisted by these policies.
    pub fn goes_by(&self, policies: &SyncPolicies) -> bool {
        *lock(&self.policies) == *policies
    }

    /// Payload of entries that wait for the thread, or are being written by it.
    pub fn queued_bytes(&self) -> u64 {
        self.queued_bytes.load(Ordering::Relaxed) as u64
    }

    /// Payload of entries written so far.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

/// The threads; ends them when closed.
pub struct LogWriter {
    handle: LogWriterHandle,
    writer: JoinHandle<()>,
    /// It ends when the sender is dropped.
    purger: (Sender<()>, JoinHandle<()>),
    pen: SharedPen,
    syncer: JoinHandle<Box<dyn LogSyncer>>,
    side: SharedSideRecord,
    tails: Tails,
    to_syncer: Sender<ToSyncer>,
}

/// Hands writes to the thread. Cheap to clone; never blocks.
#[derive(Clone)]
pub struct LogWriterHandle {
    jobs: Sender<Job>,
    /// Jobs that are not done.
    outstanding: Arc<AtomicUsize>,
    write_now: WriteNow,
    side: SharedSideRecord,
    stats: Arc<LogWriterStats>,
}

impl fmt::Debug for LogWriterHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LogWriterHandle")
    }
}

impl LogWriterHandle {
    /// Queues writes, in order.
    pub fn write(&self, writes: Vec<LogWrite>) {
        if !writes.is_empty() {
            self.stats.queued_bytes.fetch_add(writes.iter().map(payload).sum(), Ordering::Relaxed);
            self.send(Job::Write(writes));
        }
    }

    /// Writes on the calling thread, if everything queued before is done and this does not have to wait for the
    /// disk. False: it did nothing.
    pub fn write_now(&self, writes: &[LogWrite]) -> bool {
        let bytes: usize = writes.iter().map(payload).sum();
        let waits = bytes > NOW_BYTES_MAX || writes.iter().any(|write| write.sync);
        !waits && self.outstanding.load(Ordering::Acquire) == 0 && (self.write_now)(writes)
    }

    /// Forgets a group for good, after the writes queued before, and waits for it.
    pub fn destroy(&self, shard: ShardId) {
        let (done, wait) = crossbeam_channel::bounded(1);
        self.send(Job::Destroy(shard, done));
        let _ = wait.recv();
    }

    /// From now on entries count as persisted by these policies.
    pub fn follow(&self, policies: SyncPolicies) {
        self.send(Job::Follow(policies));
    }

    /// Syncs everything handed over before, whatever the policy; waits for it.
    pub fn sync(&self) {
        let (done, synced) = crossbeam_channel::bounded(1);
        self.send(Job::Sync(done));
        // The writer may have ended, and has synced then.
        let _ = synced.recv();
    }

    /// Notes in the side record that the replica of a shard has lost entries that it acknowledged:
    /// it must not run again. Waits for the disk.
    pub fn condemn(&self, shard: ShardId, raft_id: RaftId) {
        if let Some(side) = &mut *self.side.lock().expect("no panic while locked") {
            or_end(side.condemn(shard, raft_id), "record a loss");
        }
    }

    /// See [`SideRecord::is_cut_within_boot`].
    pub fn is_cut_within_boot(&self) -> bool {
        let side = self.side.lock().expect("no panic while locked");
        side.as_ref().is_some_and(SideRecord::is_cut_within_boot)
    }

    /// Whether a replica may run on what [`LogWriterHandle::load`] found.
    pub fn decide(
        &self,
        shard: ShardId,
        raft_id: RaftId,
        stored: Option<&StoredState>,
    ) -> Decision {
        let side = self.side.lock().expect("no panic while locked");
        side.as_ref().map_or(Decision::Run, |side| side.decide(shard, raft_id, stored))
    }

    /// What is stored of a group, after everything handed over before; waits for it. `None`: the
    /// writer has ended.
    pub fn load(&self, shard: ShardId) -> Option<Loaded> {
        let (reply, loaded) = crossbeam_channel::bounded(1);
        self.send(Job::Load(shard, reply));
        loaded.recv().ok()
    }

    pub fn stats(&self) -> &LogWriterStats {
        &self.stats
    }

    fn send(&self, job: Job) {
        self.outstanding.fetch_add(1, Ordering::Relaxed);
        // The thread ends only after `close`; whatever comes later has nobody to answer to.
        let _ = self.jobs.send(job);
    }
}

/// The queue of a handle without threads: whoever simulates the writer takes the writes from it.
pub struct LogQueue {
    queue: Receiver<Job>,
    outstanding: Arc<AtomicUsize>,
    stats: Arc<LogWriterStats>,
}

impl LogQueue {
    /// A handle whose writes wait in the queue, but for those that `write_now` does. Its `load` and `destroy`
    /// would wait for ever.
    pub fn detached(side: SharedSideRecord, write_now: WriteNow) -> (LogWriterHandle, Self) {
        let (jobs, queue) = crossbeam_channel::unbounded();
        let stats = Arc::new(LogWriterStats::default());
        let outstanding = Arc::new(AtomicUsize::new(0));
        let handle = LogWriterHandle {
            jobs,
            outstanding: Arc::clone(&outstanding),
            write_now,
            side,
            stats: Arc::clone(&stats),
        };
        (handle, Self { queue, outstanding, stats })
    }

    /// Appends the writes that were queued, in order. Whoever takes them sees to it that nothing overtakes them.
    pub fn take(&self, writes: &mut Vec<LogWrite>) {
        for job in self.queue.try_iter() {
            self.outstanding.fetch_sub(1, Ordering::Release);
            if let Job::Write(batch) = job {
                writes.extend(batch);
            }
        }
    }

    /// What [`LogWriterStats::last_write_us`] says from now on.
    pub fn note_write(&self, took: Duration) {
        self.stats.last_write_us.store(took.as_micros() as u64, Ordering::Relaxed);
    }
}

impl LogWriter {
    /// Starts the threads. `on_persisted` is called on the writer thread with (shard, number) of
    /// the last write of each shard that is done; it must not wait for the log.
    /// A failed write or sync ends the process.
    pub fn start(
        store: Box<dyn LogStore>,
        side: Option<SideRecord>,
        cfg: LogWriterConfig,
        on_persisted: impl FnMut(&[(ShardId, u64)]) + Send + 'static,
    ) -> io::Result<Self> {
        let (jobs, queue) = crossbeam_channel::unbounded();
        let (to_syncer, orders) = crossbeam_channel::unbounded();
        let tails = Tails::default();
        let stats = Arc::new(LogWriterStats::default());
        lock(&stats.policies).clone_from(&cfg.policies);
        let side = Arc::new(Mutex::new(side));
        let purger = start_purger(store.purger())?;
        let log_syncer = store.syncer().unwrap_or_else(|| Box::new(NoSyncer));
        let outstanding = Arc::new(AtomicUsize::new(0));
        let syncing = Arc::new(AtomicBool::new(false));
        let pen = Pen {
            store,
            policies: cfg.policies.clone(),
            tails: Arc::clone(&tails),
            side: Arc::clone(&side),
            stats: Arc::clone(&stats),
            to_syncer: to_syncer.clone(),
        };
        let pen = Arc::new(Mutex::new(Some(pen)));
        let writer = Writer {
            pen: Arc::clone(&pen),
            queue,
            outstanding: Arc::clone(&outstanding),
            on_persisted: Box::new(on_persisted),
            persisted: Vec::new(),
        };
        let (at_hand, is_syncing) = (Arc::clone(&pen), Arc::clone(&syncing));
        let write_now: WriteNow =
            Arc::new(move |writes| write_at_hand(&at_hand, &is_syncing, writes));
        let syncer = Syncer {
            cfg,
            syncing,
            syncer: log_syncer,
            tails: Arc::clone(&tails),
            side: Arc::clone(&side),
            stats: Arc::clone(&stats),
            synced: 0,
            orders,
        };
        let writer =
            thread::Builder::new().name("log-writer".into()).spawn(move || writer.run())?;
        let syncer =
            thread::Builder::new().name("log-syncer".into()).spawn(move || syncer.run())?;
        Ok(Self {
            handle: LogWriterHandle {
                jobs,
                outstanding,
                write_now,
                side: Arc::clone(&side),
                stats,
            },
            writer,
            purger,
            pen,
            syncer,
            side,
            tails,
            to_syncer,
        })
    }

    pub fn handle(&self) -> LogWriterHandle {
        self.handle.clone()
    }

    /// Writes what is queued, syncs, and records that the process ended cleanly.
    pub fn close(self) {
        drop(self.purger.0);
        self.purger.1.join().expect("the purger does not panic");
        self.handle.send(Job::Stop);
        self.writer.join().expect("the writer does not panic");
        let pen = self.pen.lock().expect("no panic while locked").take();
        let mut store = pen.expect("it is there until now").store;
        let _ = self.to_syncer.send(ToSyncer::Stop);
        let mut syncer = self.syncer.join().expect("the syncer does not panic");
        or_end(store.write(&[], true), "sync the log");
        or_end(syncer.sync(), "sync the log");
        let side = self.side.lock().expect("no panic while locked").take();
        if let Some(mut side) = side {
            let tails = self.tails.lock().expect("no panic while locked").clone();
            or_end(side.update(&tails), "record what is synced");
            or_end(side.close(), "record the clean end");
        }
    }
}

fn start_purger(purge: Purger) -> io::Result<(Sender<()>, JoinHandle<()>)> {
    let (stop, stopped) = crossbeam_channel::bounded(0);
    let thread = thread::Builder::new().name("log-purger".into()).spawn(move || {
        while stopped.recv_timeout(PURGE_EVERY) == Err(RecvTimeoutError::Timeout) {
            purge().unwrap_or_else(|error| durable::fail_for_now("purge the log", error));
        }
    })?;
    Ok((stop, thread))
}

struct Writer {
    pen: SharedPen,
    queue: Receiver<Job>,
    outstanding: Arc<AtomicUsize>,
    on_persisted: OnPersisted,
    persisted: Vec<(ShardId, u64)>,
}

impl Writer {
    fn run(mut self) {
        let mut batch = Vec::new();
        loop {
            let control = match self.queue.recv() {
                Ok(Job::Write(writes)) => {
                    batch.extend(writes);
                    let (jobs, control) = self.gather(&mut batch);
                    self.write(&mut batch, jobs);
                    control
                }
                Ok(control) => Some(control),
                Err(_) => return,
            };
            if let Some(control) = control {
                let goes_on = self.pen(|pen| pen.control(control));
                self.outstanding.fetch_sub(1, Ordering::Release);
                if !goes_on {
                    return;
                }
            }
        }
    }

    fn pen<T>(&self, act: impl FnOnce(&mut Pen) -> T) -> T {
        let mut pen = self.pen.lock().expect("no panic while locked");
        act(pen.as_mut().expect("taken when this thread has ended"))
    }

    /// Everything else that waits, up to a limit or to a job that is not a write. Says how many jobs were
    /// writes, with the one that began `batch`.
    fn gather(&self, batch: &mut Vec<LogWrite>) -> (usize, Option<Job>) {
        let mut bytes: usize = batch.iter().map(payload).sum();
        let mut jobs = 1;
        while bytes < GATHER_BYTES_MAX {
            match self.queue.try_recv() {
                Ok(Job::Write(writes)) => {
                    bytes += writes.iter().map(payload).sum::<usize>();
                    batch.extend(writes);
                    jobs += 1;
                }
                Ok(control) => return (jobs, Some(control)),
                Err(_) => break,
            }
        }
        (jobs, None)
    }

    fn write(&mut self, batch: &mut Vec<LogWrite>, jobs: usize) {
        self.pen(|pen| {
            pen.write(batch);
            pen.stats.queued_bytes.fetch_sub(batch.iter().map(payload).sum(), Ordering::Relaxed);
        });
        self.outstanding.fetch_sub(jobs, Ordering::Release);
        self.persisted.clear();
        for write in batch.drain(..) {
            match self.persisted.iter_mut().find(|p| p.0 == write.shard) {
                Some(persisted) => persisted.1 = write.number,
                None => self.persisted.push((write.shard, write.number)),
            }
        }
        (self.on_persisted)(&self.persisted);
    }
}

/// `None` when the writer is closed.
type SharedPen = Arc<Mutex<Option<Pen>>>;

/// Whoever holds it writes.
struct Pen {
    store: Box<dyn LogStore>,
    policies: SyncPolicies,
    tails: Tails,
    side: SharedSideRecord,
    stats: Arc<LogWriterStats>,
    to_syncer: Sender<ToSyncer>,
}

/// Writes if nobody else does and nothing suggests that the disk makes it wait. (A write waits behind a sync of the
/// same file on some file systems.)
fn write_at_hand(pen: &Mutex<Option<Pen>>, syncing: &AtomicBool, writes: &[LogWrite]) -> bool {
    if syncing.load(Ordering::Relaxed) {
        return false;
    }
    let Ok(mut pen) = pen.try_lock() else { return false };
    let Some(pen) = &mut *pen else { return false };
    let slow = pen.stats.last_write_us() > SLOW.as_micros() as u64;
    if writes.iter().any(|write| pen.policies.syncs(write.shard)) || slow || pen.store.has_to_wait()
    {
        return false;
    }
    pen.write(writes);
    true
}

impl Pen {
    fn write(&mut self, batch: &[LogWrite]) {
        let start = Instant::now();
        // A commit index alone is never waited for.
        let sync =
            batch.iter().any(|w| self.policies.syncs(w.shard) && (!w.entries.is_empty() || w.sync));
        or_end(self.store.write(batch, sync), "write the log");
        {
            let mut tails = self.tails.lock().expect("no panic while locked");
            for write in batch {
                note_tail(&mut tails, write);
            }
        }
        if batch.iter().any(|w| w.reset.is_some()) {
            self.record_new_groups(batch);
        }
        let stats = &self.stats;
        let bytes: usize = batch.iter().map(payload).sum();
        let before = stats.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        let is_much = before % UNSYNCED_BYTES_MAX + bytes as u64 >= UNSYNCED_BYTES_MAX;
        if is_much && !sync && self.to_syncer.is_empty() {
            // It ends after the last write.
            let _ = self.to_syncer.send(ToSyncer::Much);
        }
        stats.writes.fetch_add(1, Ordering::Relaxed);
        let micros = start.elapsed().as_micros() as u64;
        stats.last_write_us.store(micros, Ordering::Relaxed);
    }

    /// A group is in the side record before anything of it can be acknowledged; such a write is
    /// always synced.
    fn record_new_groups(&self, batch: &[LogWrite]) {
        let mut tails = BTreeMap::new();
        for write in batch.iter().filter(|w| w.reset.is_some()) {
            note_tail(&mut tails, write);
        }
        if let Some(side) = &mut *self.side.lock().expect("no panic while locked") {
            or_end(side.update(&tails), "record what is synced");
        }
    }

    /// The side record never says that more is on the disk than there is: it is the first to become weaker, and
    /// the last to become stronger.
    fn follow(&mut self, policies: SyncPolicies) {
        if self.policies == policies {
            return;
        }
        if policies.includes(SyncPolicy::Always) {
            self.sync_all();
        }
        let (done, followed) = crossbeam_channel::bounded(1);
        // Nothing is written until it follows, so it takes nothing for synced that is not.
        let _ = self.to_syncer.send(ToSyncer::Follow(policies.clone(), done));
        let _ = followed.recv();
        if let Some(side) = &mut *self.side.lock().expect("no panic while locked") {
            or_end(side.follow(&policies), "record the new policy");
        }
        lock(&self.stats.policies).clone_from(&policies);
        self.policies = policies;
    }

    fn sync_all(&mut self) {
        or_end(self.store.write(&[], true), "sync the log");
        if let Some(mut syncer) = self.store.syncer() {
            or_end(syncer.sync(), "sync the log");
        }
    }

    /// False: the writer is to end.
    fn control(&mut self, job: Job) -> bool {
        match job {
            Job::Destroy(shard, done) => self.destroy(shard, &done),
            Job::Load(shard, reply) => self.load(shard, &reply),
            Job::Follow(policies) => self.follow(policies),
            Job::Sync(done) => {
                self.sync_all();
                let _ = done.send(());
            }
            Job::Write(writes) => self.write(&writes),
            Job::Stop => return false,
        }
        true
    }

    fn load(&mut self, shard: ShardId, reply: &Sender<Loaded>) {
        let reader = self.store.reader();
        let loaded = self.store.load(shard).map(|stored| (stored, reader));
        // The asker may have given up.
        let _ = reply.send(loaded);
    }

    fn destroy(&mut self, shard: ShardId, done: &Sender<()>) {
        or_end(self.store.destroy(shard), "remove a log");
        self.tails.lock().expect("no panic while locked").remove(&shard);
        if let Some(side) = &mut *self.side.lock().expect("no panic while locked") {
            or_end(side.forget(shard), "forget a log");
        }
        let _ = done.send(());
    }
}

fn payload(write: &LogWrite) -> usize {
    write.entries.iter().map(|e| e.data.len()).sum()
}

fn note_tail(tails: &mut BTreeMap<ShardId, SyncedTo>, write: &LogWrite) {
    let last = match (write.entries.last(), &write.reset) {
        (Some(entry), _) => (LogIndex(entry.index), Term(entry.term)),
        (None, Some(meta)) => (meta.index, meta.term),
        (None, None) => return,
    };
    tails.insert(write.shard, SyncedTo { raft_id: write.raft_id, index: last.0, term: last.1 });
}

struct Syncer {
    cfg: LogWriterConfig,
    /// A sync is under way.
    syncing: Arc<AtomicBool>,
    syncer: Box<dyn LogSyncer>,
    tails: Tails,
    side: SharedSideRecord,
    stats: Arc<LogWriterStats>,
    /// Writes that the last sync covered.
    synced: u64,
    orders: Receiver<ToSyncer>,
}

impl Syncer {
    fn run(mut self) -> Box<dyn LogSyncer> {
        let mut due = Instant::now() + self.cfg.sync_interval;
        loop {
            match self.orders.recv_deadline(due) {
                Ok(ToSyncer::Much) if Instant::now() < due => self.sync_files(),
                Ok(ToSyncer::Much) | Err(RecvTimeoutError::Timeout) => {
                    // Not from its end: what is written meanwhile waits for the next one.
                    due = Instant::now() + self.cfg.sync_interval;
                    self.sync();
                }
                Ok(ToSyncer::Follow(policies, done)) => {
                    (self.cfg.policies, self.synced) = (policies, 0);
                    self.stats.last_sync_us.store(0, Ordering::Relaxed);
                    let _ = done.send(());
                }
                _ => return self.syncer,
            }
        }
    }

    fn sync_files(&mut self) {
        self.syncing.store(true, Ordering::Relaxed);
        or_end(self.syncer.sync(), "sync the log");
        self.syncing.store(false, Ordering::Relaxed);
    }

    fn sync(&mut self) {
        let writes = self.stats.writes();
        if writes == self.synced {
            return;
        }
        self.synced = writes;
        // What was written before the sync began is synced when it ends.
        let mut tails = self.tails.lock().expect("no panic while locked").clone();
        if self.cfg.policies.includes(SyncPolicy::EverySecond) {
            let start = Instant::now();
            self.sync_files();
            self.stats.last_sync_us.store(start.elapsed().as_micros() as u64, Ordering::Relaxed);
        } else {
            // Of the others nothing is known to be synced.
            tails.retain(|shard, _| self.cfg.policies.syncs(*shard));
        }
        if let Some(side) = &mut *self.side.lock().expect("no panic while locked") {
            or_end(side.update(&tails), "record what is synced");
        }
    }
}

struct NoSyncer;

impl LogSyncer for NoSyncer {
    fn sync(&mut self) -> Result<(), LogError> {
        Ok(())
    }
}

/// What is on disk after a failed write or sync is unknown: the process must end, and never try
/// again.
fn or_end<T>(result: Result<T, LogError>, what: &str) -> T {
    match result {
        Ok(value) => value,
        Err(error) => durable::fail(what, error),
    }
}
