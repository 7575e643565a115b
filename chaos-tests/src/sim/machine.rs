//! Clocks, and the machine that a node runs on: its disk with a log that knows what is synced.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use holdfast_consensus::LogWrite;
use holdfast_consensus::log::memory::MemoryStore;
use holdfast_consensus::log::policy::SyncPolicy;
use holdfast_consensus::log::side_record::{SideRecord, SyncedTo};
use holdfast_consensus::log::writer::SharedSideRecord;
use holdfast_consensus::log::{LogError, LogStore};
use holdfast_node::sim::{Part, Room, SimCheckpoints, SimNode};
use holdfast_platform::faults;
use holdfast_proto::ids::{LogIndex, RaftId, ShardId};
use holdfast_proto::rng::Rng;
use holdfast_proto::v1;

/// The wall clock at the beginning of every run: 2026-01-01, in microseconds.
const WALL_ORIGIN_US: i64 = 1_767_225_600_000_000;

/// The right time, in ms since the Unix epoch.
pub(crate) fn right_ms(now: Duration) -> u64 {
    (WALL_ORIGIN_US / 1000) as u64 + now.as_millis() as u64
}

/// What a disk holds, and below which rest its node is short of room.
pub(crate) const ROOM: u64 = 1 << 40;
pub(crate) const SHORT_BELOW: u64 = 100_000;

/// A machine's clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    /// True time of the last change of speed, and the monotonic clock then.
    since: Duration,
    base: Duration,
    pub(crate) per_mille: u64,
    /// What the wall clock showed at the beginning, had it not been set since.
    wall_us: i64,
}

impl Clock {
    pub(crate) fn new(rng: &mut Rng, per_mille: u64) -> Self {
        Self {
            since: Duration::ZERO,
            base: Duration::from_millis(1_000 + rng.below(1_000_000)),
            per_mille,
            wall_us: WALL_ORIGIN_US + rng.below(400_000) as i64 - 200_000,
        }
    }

    pub(crate) fn monotonic(&self, now: Duration) -> Duration {
        let passed = (now - self.since).as_nanos() as u64;
        self.base + Duration::from_nanos(passed / 1000 * self.per_mille + passed % 1000)
    }

    /// Kept at the right speed from outside, but not at the right time.
    pub(crate) fn wall_us(&self, now: Duration) -> u64 {
        (self.wall_us + now.as_micros() as i64) as u64
    }

    /// How long `span` of this clock truly takes, rounded up.
    pub(crate) fn truly(&self, span: Duration) -> Duration {
        Duration::from_nanos((span.as_nanos() as u64).div_ceil(self.per_mille) * 1000)
    }

    pub(crate) fn set_rate(&mut self, now: Duration, per_mille: u64) {
        self.base = self.monotonic(now);
        self.since = now;
        self.per_mille = per_mille;
    }

    /// The machine learns what time it is.
    pub(crate) fn set_right(&mut self) {
        self.wall_us = WALL_ORIGIN_US;
    }

    pub(crate) fn set_wall(&mut self, by_s: i64) {
        self.wall_us += by_s * 1_000_000;
    }
}

/// A machine with a node process on it, or without.
pub(crate) struct Machine {
    pub(crate) process: Option<SimNode>,
    /// Of the process; changes when it ends, so that nothing reaches its successor by mistake.
    pub(crate) incarnation: u64,
    pub(crate) paused: bool,
    /// The behaviour level that its build knows, and the highest that any has known here.
    pub(crate) level: u16,
    pub(crate) highest_level: u16,
    /// Orders that it has not answered yet.
    pub(crate) orders: super::orders::Orders,
    pub(crate) clock: Clock,
    pub(crate) store: MemoryStore,
    pub(crate) checkpoints: SimCheckpoints,
    /// When each part takes its next turn, and the number of that appointment.
    pub(crate) turns: BTreeMap<Part, (Duration, u64)>,
    pub(crate) queued: VecDeque<LogWrite>,
    pub(crate) writing: Vec<LogWrite>,
    pub(crate) write_began: Duration,
    pub(crate) checkpoint_work_due: bool,
    pub(crate) stalled_until: Duration,
    /// Somebody else fills the disk; what is left says `room`.
    pub(crate) full_until: Duration,
    pub(crate) room: Arc<Room>,
    /// Unfinished files of processes that died, until the next one removes them.
    leftovers: u64,
    pub(crate) sync_fails: bool,
    /// A message of some leader came then.
    pub(crate) heard_leader_at: Duration,
    /// A leader last told it to take over then.
    pub(crate) handed_over_at: Option<Duration>,
    /// The last pause ended then; `rested`: a leader had been heard just before it, and nobody has
    /// ordered a campaign since.
    pub(crate) resumed_at: Duration,
    pub(crate) rested: bool,
    /// Deadly records do nothing to its process.
    pub(crate) spared: bool,
    /// Faults that keep it from starting.
    pub(crate) down: u32,
    /// It never starts again.
    pub(crate) lost: bool,
    /// Its last process ended then.
    pub(crate) ended_at: Duration,
    /// What is known to be synced of each group, in a file of its own.
    pub(crate) side: SharedSideRecord,
    /// Where damaged logs end. The log writer records only what it has written, so never these.
    damaged: BTreeMap<ShardId, SyncedTo>,
    /// How often the machine lost power.
    boots: u64,
    /// When everything written was synced last.
    pub(crate) synced_at: Duration,
    /// Something happened to its disk that may cost a replica what it had promised.
    pub(crate) may_forget: bool,
    /// Replicas with this id or a lower one have been on a later state of its disk.
    pub(crate) put_back_up_to: RaftId,
    /// What its process was last told; kept in the data directory.
    pub(crate) topology: Arc<v1::Topology>,
}

impl Machine {
    pub(crate) fn new(clock: Clock, level: u16) -> Self {
        Self {
            level,
            highest_level: level,
            process: None,
            incarnation: 0,
            paused: false,
            orders: Vec::new(),
            clock,
            store: MemoryStore::new(),
            checkpoints: SimCheckpoints::default(),
            turns: BTreeMap::new(),
            queued: VecDeque::new(),
            writing: Vec::new(),
            write_began: Duration::ZERO,
            checkpoint_work_due: false,
            stalled_until: Duration::ZERO,
            full_until: Duration::ZERO,
            room: Arc::new(Room::imagined(ROOM, SHORT_BELOW)),
            leftovers: 0,
            sync_fails: false,
            heard_leader_at: Duration::ZERO,
            handed_over_at: None,
            resumed_at: Duration::ZERO,
            rested: false,
            spared: false,
            down: 0,
            lost: false,
            ended_at: Duration::ZERO,
            side: Arc::new(Mutex::new(Some(SideRecord::default()))),
            damaged: BTreeMap::new(),
            boots: 0,
            synced_at: Duration::ZERO,
            may_forget: false,
            put_back_up_to: RaftId(0),
            topology: Arc::default(),
        }
    }

    /// Whether there is room for a write of the log; if so, it is taken.
    pub(crate) fn takes_room(&self, now: Duration, bytes: u64) -> bool {
        if now >= self.full_until {
            return true;
        }
        let left = self.room.left().checked_sub(bytes);
        self.room.note_left(left.unwrap_or(0));
        left.is_some()
    }

    /// Nothing is being written or waits to be, and nothing is wrong with the disk.
    pub(crate) fn disk_is_free(&self, now: Duration) -> bool {
        let idle = self.queued.is_empty() && self.writing.is_empty();
        idle && now >= self.stalled_until.max(self.full_until) && !self.sync_fails
    }

    /// What a process does first: unfinished files go.
    pub(crate) fn remove_leftovers(&mut self) {
        self.room.note_left(self.room.left() + std::mem::take(&mut self.leftovers));
    }

    /// Sets the clocks of the node code to this machine's, and whether it is spared by deadly records.
    pub(crate) fn set_clock(&self, now: Duration) {
        holdfast_node::sim::set_clock(self.clock.monotonic(now), self.clock.wall_us(now));
        faults::spare_this_thread(self.spared);
    }

    fn with_side<T>(&self, act: impl FnOnce(&mut SideRecord) -> Result<T, LogError>) -> T {
        let mut side = self.side.lock().expect("no panic while locked");
        act(side.as_mut().expect("there is always one")).expect("memory does not fail")
    }

    /// A process begins to use the disk.
    pub(crate) fn begin_record(&mut self, synced: bool) {
        let policy = if synced { SyncPolicy::Always } else { SyncPolicy::EverySecond };
        let boot = self.boots.to_string();
        let mut store = self.store.clone();
        self.with_side(|side| side.begin(&boot, policy, &mut store));
    }

    /// Notes what is synced now, as the log writer does.
    pub(crate) fn note_synced(&mut self) {
        let mut synced = self.log_ends();
        synced.retain(|shard, end| self.damaged.get(shard) != Some(end));
        self.with_side(|side| side.update(&synced));
    }

    /// After a write, before it is reported as done.
    pub(crate) fn note_votes(&self, batch: &[LogWrite]) {
        self.with_side(|side| side.note_votes(batch));
    }

    fn log_ends(&mut self) -> BTreeMap<ShardId, SyncedTo> {
        let mut synced = BTreeMap::new();
        for shard in self.store.shards() {
            if let Ok(Some(stored)) = self.store.load(shard) {
                let (raft_id, (index, term)) = (stored.raft_id, stored.last);
                synced.insert(shard, SyncedTo { raft_id, index, term });
            }
        }
        synced
    }

    /// Something of this shard's log is on its way to the disk.
    pub(crate) fn is_writing(&self, shard: ShardId) -> bool {
        self.queued.iter().chain(&self.writing).any(|write| write.shard == shard)
    }

    /// The process was asked to end: it writes and syncs what is left.
    pub(crate) fn end_cleanly(&mut self, now: Duration) {
        let rest: Vec<LogWrite> = self.writing.drain(..).chain(self.queued.drain(..)).collect();
        self.store.write(&rest, true).expect("memory does not fail");
        self.synced_at = now;
        self.note_synced();
        self.with_side(SideRecord::close);
    }

    /// The process ends. Of the log write under way the first parts may have been done.
    pub(crate) fn end_process(&mut self, rng: &mut Rng) -> Option<SimNode> {
        self.incarnation += 1;
        self.paused = false;
        self.turns.clear();
        self.orders.clear();
        self.rested = false;
        self.queued.clear();
        self.leftovers += self.checkpoints.abandon_jobs();
        self.checkpoint_work_due = false;
        let done = rng.below(self.writing.len() as u64 + 1) as usize;
        let mut partly: Vec<LogWrite> = self.writing.drain(..).take(done).collect();
        for write in &mut partly {
            write.sync = false;
        }
        self.store.write(&partly, false).expect("memory does not fail");
        self.process.take()
    }

    /// The machine dies: of the writes that are not synced only the first few survive.
    pub(crate) fn lose_power(&mut self, rng: &mut Rng, synced: bool) {
        let kept = rng.below(self.store.unsynced() as u64 + 1) as usize;
        self.store.crash(kept);
        self.checkpoints.forget_marks();
        self.boots += 1;
        self.may_forget |= !synced;
    }

    /// The logs are some entries shorter, and nothing on the disk tells. That the next process hears it from the
    /// sentinels is taken for granted.
    pub(crate) fn put_back(&mut self, back: u64) {
        self.may_forget = true;
        self.put_back_up_to = self.put_back_up_to.max(RaftId(self.topology.last_raft_id));
        for shard in self.store.shards() {
            if let Ok(Some(stored)) = self.store.load(shard) {
                let from = stored.last.0.0.saturating_sub(back).max(stored.checkpoint.index.0 + 1);
                self.store.lose_tail(shard, LogIndex(from));
                self.with_side(|side| side.forget(shard));
                self.put_back_up_to = self.put_back_up_to.max(stored.raft_id);
            }
        }
    }

    /// A record of a log is damaged, some entries from its end: reading stops there. It is one that
    /// was recorded as synced, or lies before the last vote, however new that is. Other records of the last second
    /// cannot be told from a write that was never finished.
    pub(crate) fn damage_log(&mut self, back: u64) {
        self.may_forget = true;
        for shard in self.store.shards() {
            if let Ok(Some(stored)) = self.store.load(shard) {
                let synced = self.with_side(|side| Ok(side.synced(shard)));
                let synced = synced.map_or(0, |synced| synced.index.0);
                let from = stored.last.0.0.saturating_sub(back);
                let before = self.store.entries(shard).range(..from).next_back().map(|e| e.1.term);
                let vote = self.with_side(|side| Ok(side.vote(shard)));
                let takes_vote = vote.is_some_and(|vote| {
                    vote.raft_id == stored.raft_id
                        && vote.term.0 > before.unwrap_or(stored.truncated.1.0)
                });
                let from = if takes_vote { from } else { from.min(synced) };
                self.store.lose_tail(shard, LogIndex(from));
            }
        }
        self.damaged = self.log_ends();
    }
}
