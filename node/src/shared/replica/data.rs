//! What the executor tells of its replica's data.

use holdfast_engine::Engine;
use holdfast_proto::v1;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

#[derive(Default)]
pub(crate) struct Data {
    pub(crate) keys: AtomicU64,
    /// No database from this one on has keys; `u64::MAX` until the executor has looked.
    databases_used: AtomicU64,
    /// Of the libraries of functions; `u64::MAX` likewise.
    libraries_checksum: AtomicU64,
    code_bytes: AtomicU64,
    last_worker: AtomicU64,
    /// After a poison record of its own, as of when it last served.
    pub(crate) expiry_paused: AtomicBool,
    pub(crate) eviction_paused: AtomicBool,
    used_memory: AtomicU64,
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
}

impl Data {
    pub(super) fn new() -> Self {
        Self {
            databases_used: u64::MAX.into(),
            libraries_checksum: u64::MAX.into(),
            ..Self::default()
        }
    }

    #[inline]
    pub(crate) fn used_bytes(&self) -> u64 {
        self.used_memory.load(Ordering::Relaxed)
    }

    /// Returns the former [`Self::used_bytes`].
    pub(crate) fn publish_memory(&self, engine: &Engine) -> u64 {
        self.staged_bytes.store(engine.staged_bytes() as u64, Ordering::Relaxed);
        self.uncounted_memory.store(engine.uncounted_memory() as u64, Ordering::Relaxed);
        let used = engine.memory_used() as u64;
        if used > self.used_memory_peak.load(Ordering::Relaxed) {
            self.used_memory_peak.store(used, Ordering::Relaxed);
        }
        self.used_memory.swap(used, Ordering::Relaxed)
    }

    /// What takes a look at every database.
    pub(crate) fn publish_contents(&self, engine: &Engine) {
        let mut databases = 0..engine.config().databases;
        self.keys.store(databases.clone().map(|db| engine.key_count(db)).sum(), Ordering::Relaxed);
        let last_used = databases.rfind(|db| engine.key_count(*db) > 0);
        self.databases_used.store(last_used.map_or(0, |db| u64::from(db) + 1), Ordering::Relaxed);
        self.libraries_checksum.store(engine.libraries_checksum().into(), Ordering::Relaxed);
        self.code_bytes.store(engine.code_memory() as u64, Ordering::Relaxed);
    }

    pub(super) fn publish_applied(&self, engine: &Engine) {
        self.last_worker.store(engine.last_worker(), Ordering::Relaxed);
        // The sentinels act on these, so they wait for the commit.
        if !engine.has_sweeping_changes() && !engine.is_stale() {
            self.in_move.store(engine.is_in_move(), Ordering::Relaxed);
            self.slots_epoch.store(engine.slots_epoch(), Ordering::Release);
        }
    }

    pub(super) fn describe(&self, status: &mut v1::ReplicaStatus) {
        status.expiry_paused = self.expiry_paused.load(Ordering::Relaxed);
        status.eviction_paused = self.eviction_paused.load(Ordering::Relaxed);
        status.last_worker = self.last_worker.load(Ordering::Relaxed);
        status.code_bytes = self.code_bytes.load(Ordering::Relaxed);
        status.in_move = self.in_move.load(Ordering::Relaxed);
        status.slots_epoch = Some(self.slots_epoch.load(Ordering::Acquire));
        status.keys = self.keys.load(Ordering::Relaxed);
        status.databases_used = self.databases_used.load(Ordering::Relaxed).try_into().ok();
        status.libraries_checksum = self.libraries_checksum.load(Ordering::Relaxed).try_into().ok();
        status.used_memory = self.used_bytes();
    }
}
