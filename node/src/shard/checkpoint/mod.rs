//! Taking checkpoints: the executor serialises a slice between two turns, a short-lived thread
//! writes it. The engine keeps the state of the moment at which the checkpoint began.

use super::Executor;
mod outlet;
mod peaks;

use self::outlet::{Outlet, SLICE_BYTES, SLICES_QUEUED_MAX};
use self::peaks::{Peaks, Share};
use crate::shared::messages::{ToConsensus, ToExecutor};
use crate::shared::replica::ShardShared;
use crate::storage::checkpoint_disk::{CheckpointEvent, Listener, Slice, Target};
use crate::storage::checkpoint_files::CheckpointFile;
use crate::storage::marker::Saving;
use crate::storage::trial_load::Contents;
use holdfast_consensus::StoredState;
use holdfast_engine::{CheckpointOutlet, CheckpointStep, Engine};
use holdfast_platform::clock;
use holdfast_platform::room::{Earmark, Room};
use holdfast_proto::frame::{RecordHeader, RecordOp, flags};
use holdfast_proto::ids::LogIndex;
use holdfast_proto::inquiry::parse_checkpoint_request;
use holdfast_proto::parameters::SavePoints;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Between the slices of an idle executor: a checkpoint takes at most half a core.
const SLICE_PAUSE: Duration = Duration::from_micros(500);
/// After a turn that took longer a checkpoint gets a quarter of that time, up to the second figure: a turn may have been
/// long because the process stood still.
const LONG_TURN: Duration = Duration::from_millis(20);
const MAKE_UP_MAX: Duration = Duration::from_millis(500);
/// A checkpoint is due when the entries applied since the last one have this many bytes, or as many
/// as the data: replay at a restart is then about as long as the load.
const LOG_BYTES_MIN: u64 = 256 * 1024 * 1024;
/// Or when applying them has taken this long, and a second more for so many bytes of data: a short script can take as
/// long as a million writes.
const REPLAY_MAX: Duration = Duration::from_secs(10);
const DATA_BYTES_PER_S: u64 = 50 << 20;
/// Or at once after a peak of memory. If those come again and again, as in a cache under bursts, each further checkpoint waits
/// about twice as long as the last, so many times; until there has been none for the second figure.
const PEAKS_MAX: u32 = 5;
const PEAKS_FORGOTTEN: Duration = Duration::from_secs(1200);
/// The log of one replica takes no more than this part of the disk until a checkpoint is due.
const LOG_DISK_PART: u64 = 16;
/// Nor those of all replicas together more than this one.
const LOGS_DISK_PART: u64 = 8;
/// On a disk that is short of room it is due when the data have lost a quarter, or the log is longer than two
/// checkpoints; by this much at least.
const SHRUNK_BYTES_MIN: u64 = 1 << 20;
/// On any disk it is due when they have lost a half, and this much: a restart would load, and a follower that is behind
/// would have to find room for, what is long gone.
const HALVED_BYTES_MIN: u64 = 16 << 20;
/// After a first failure: the one before may just not have been recorded yet, so that none could go to make room.
const FIRST_RETRY_AFTER: Duration = Duration::from_secs(1);
/// After a further one.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// After a checkpoint that ended the process; four times as long after each further one in a row, four times.
/// The first may have been a kill from outside, and new copies wait for it.
const RETRY_AFTER_DEATH: Duration = Duration::from_secs(15);
/// A replica that is clogged for so long asks to be made anew: after a death and after failures it has tried again by then.
const CLOGGED_MAX: Duration = Duration::from_secs(20);
/// A follower that is behind, and has stored nothing for so long, gets no further.
const STUCK_AFTER: Duration = Duration::from_secs(5);
/// Beside more writers whose checkpoints were given up none is begun: each holds megabytes.
const HUNG_WRITERS_MAX: usize = 2;
/// In a row. The sentinels have then had over ten seconds to move the primary.
const TOO_SLOW_MAX: u32 = 2;

type Answer = tokio::sync::oneshot::Sender<LogIndex>;

enum State {
    Idle,
    Running {
        outlet: Outlet,
        index: LogIndex,
    },
    /// The last slice is with the writer.
    Finishing,
}

/// A client's SAVE, BGSAVE or BGREWRITEAOF.
#[derive(Clone, Copy)]
struct Request {
    /// The checkpoint is to cover this entry.
    index: LogIndex,
    /// What LASTSAVE said before.
    lastsave_unix_s: u64,
}

/// The checkpoints of one replica.
pub(super) struct CheckpointJob {
    pub(super) peaks: Peaks,
    folder: PathBuf,
    state: State,
    wanted: bool,
    /// The latest one, until a checkpoint covers it.
    request: Option<Request>,
    answers: Vec<Answer>,
    last_index: LogIndex,
    /// Of the one under way, or the last one.
    begun: Instant,
    last_duration: Option<Duration>,
    last_end: Instant,
    last_unix_s: u64,
    retry_at: Option<Instant>,
    /// Since the last one that was taken, an operator was told of one that does not load.
    told_unloadable: bool,
    /// Since then, so many were given up for their disk.
    too_slow: u32,
    /// Since when one has to wait while the log is long and the disk short of room.
    clogged_since: Option<Instant>,
    changes: u64,
    log_bytes: u64,
    /// What applying the entries since the last one has taken.
    pub(super) replay: Duration,
    /// One of them had a peak of memory.
    has_peak: bool,
    /// So many checkpoints in a row came behind one, up to [`PEAKS_MAX`].
    peak_count: u32,
    save_points: SavePoints,
    earmark: Arc<Earmark>,
    /// What the ones that failed since the last were to free.
    unsaved_log_bytes: u64,
    /// Bytes of memory when the one under way began.
    begun_bytes: u64,
    /// The same of the last one, and its length.
    last_bytes: (u64, u64),
}

impl CheckpointJob {
    /// `deaths`: how many processes in a row ended while they made one.
    pub(super) fn new(folder: PathBuf, last_index: LogIndex, deaths: u32, room: Arc<Room>) -> Self {
        let pause = deaths.checked_sub(1).map(|more| RETRY_AFTER_DEATH * 4u32.pow(more.min(4)));
        if let Some(pause) = pause {
            tracing::error!(
                deaths,
                ?pause,
                "making a checkpoint has ended the process: it has to wait"
            );
        }
        Self {
            peaks: Peaks::default(),
            folder,
            state: State::Idle,
            wanted: false,
            request: None,
            answers: Vec::new(),
            last_index,
            begun: clock::instant(),
            last_duration: None,
            last_end: clock::instant(),
            last_unix_s: clock::wall_ms() / 1000,
            retry_at: pause.map(|pause| clock::instant() + pause),
            told_unloadable: false,
            too_slow: 0,
            clogged_since: None,
            changes: 0,
            log_bytes: 0,
            replay: Duration::ZERO,
            has_peak: false,
            peak_count: 0,
            save_points: SavePoints::default(),
            earmark: Arc::new(Earmark::new(room)),
            unsaved_log_bytes: 0,
            begun_bytes: 0,
            last_bytes: (0, 0),
        }
    }

    pub(super) fn configure(&mut self, points: SavePoints) {
        self.save_points = points;
    }

    pub(super) fn want(&mut self, answer: Option<Answer>) {
        self.wanted = true;
        self.answers.extend(answer);
    }

    /// Looks whether a client's record of the entry at `index` is a [`holdfast_proto::inquiry::checkpoint_request`].
    #[inline]
    pub(super) fn note_request(&mut self, index: LogIndex, header: &RecordHeader, body: &[u8]) {
        if header.op == RecordOp::Command
            && header.flags & flags::KEYLESS != 0
            && let Some(lastsave_unix_s) = parse_checkpoint_request(body)
        {
            self.request = Some(Request { index, lastsave_unix_s });
        }
    }

    /// For a primary. A follower that gets no further may lack room for the last checkpoint, and have it for a new one.
    pub(super) fn shorten_for_followers(&mut self, shared: &ShardShared) {
        let is_any_stuck =
            || shared.peers.followers().iter().any(|follower| follower.lag >= STUCK_AFTER);
        if !self.is_running() && self.has_shrunk(shared.data.used_bytes()) && is_any_stuck() {
            self.want(None);
        }
    }

    /// An entry was applied or executed, which has taken so long.
    #[inline]
    pub(super) fn end_entry(&mut self, took: Duration, engine: &Engine) {
        self.has_peak |= self.peaks.end_entry(took, engine);
    }

    pub(super) fn is_requested(&self) -> bool {
        self.request.is_some()
    }

    /// The fields of INFO that do not always have a value.
    pub(super) fn optional_metrics(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let running_for = self.is_running().then(|| clock::since(self.begun));
        let fields = [
            ("checkpoint_requested_index", self.request.map(|it| it.index.0)),
            ("lastsave_before_request", self.request.map(|it| it.lastsave_unix_s)),
            ("checkpoint_running_s", running_for.map(|it| it.as_secs())),
            ("last_checkpoint_took_s", self.last_duration.map(|it| it.as_secs())),
        ];
        fields.into_iter().filter_map(|(name, value)| Some((name, value?)))
    }

    /// `last_index` has advanced.
    fn note_saved(&mut self) {
        self.last_unix_s = clock::wall_ms() / 1000;
        self.request.take_if(|request| request.index <= self.last_index);
    }

    /// The newest file cannot be read back: it is as if it had not been taken.
    pub(super) fn damaged(&mut self, index: LogIndex) {
        tracing::error!(%index, "a checkpoint on disk is damaged, another one is taken");
        if index == self.last_index {
            self.last_index = LogIndex(index.0.saturating_sub(1));
        }
        self.wanted = true;
    }

    /// The same if it was deleted, unless another one is coming or has come.
    pub(super) fn gone(&mut self, index: LogIndex) {
        if index == self.last_index && !self.wanted && !self.is_running() {
            self.damaged(index);
        }
    }

    /// What the newest one is a state of.
    pub(super) fn last_index(&self) -> LogIndex {
        self.last_index
    }

    /// Entries were applied.
    pub(super) fn count(&mut self, records: u64, log_bytes: u64) {
        self.changes += records;
        self.log_bytes += log_bytes;
    }

    /// See [`peaks`].
    pub(super) fn note_peak(&mut self) {
        self.has_peak = true;
    }

    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// A checkpoint from elsewhere took the place of the state.
    pub(super) fn restored(&mut self, index: LogIndex) {
        self.last_index = index;
        self.note_saved();
        // The one that they waited for was given up.
        self.wanted |= !self.answers.is_empty();
        self.count_anew();
        self.let_room_go();
    }

    /// Whether a new one would free room. Nothing else would make it due while writes are refused.
    fn has_shrunk(&self, used_memory: u64) -> bool {
        let (last_memory, _) = self.last_bytes;
        last_memory.saturating_sub(used_memory) >= SHRUNK_BYTES_MIN.max(last_memory / 4)
    }

    /// The same by the log that it replaces.
    fn frees_log(&self, used_memory: u64, room: &Room) -> bool {
        let len = self.expected_len(used_memory);
        self.log_bytes >= 2 * len + SHRUNK_BYTES_MIN && len <= room.left_for_checkpoints()
    }

    /// None is needed any more.
    fn let_room_go(&mut self) {
        self.unsaved_log_bytes = 0;
        self.earmark.set(0);
    }

    /// The length of one of so much memory: what has come since the last one counts in full, what has gone in proportion.
    fn expected_len(&self, used_memory: u64) -> u64 {
        let (last_memory, last_len) = self.last_bytes;
        let kept = u128::from(used_memory.min(last_memory));
        let kept_len = (u128::from(last_len) * kept / u128::from(last_memory.max(1))) as u64;
        kept_len.min(used_memory) + used_memory.saturating_sub(last_memory)
    }

    /// One has failed, or ended the process. If the log is long, writes must not take what becomes free, or the next one would not fit either.
    fn keep_room(&self, used_memory: u64, room: &Room) {
        let is_long = self.is_log_long(used_memory, room);
        self.earmark.set(if is_long { self.expected_len(used_memory) } else { 0 });
    }

    fn is_log_long(&self, used_memory: u64, room: &Room) -> bool {
        self.unsaved_log_bytes + self.log_bytes >= log_bytes_max(used_memory, room)
    }

    /// Only a checkpoint would free room, and it has to wait.
    fn is_clogged(&self, used_memory: u64, room: &Room) -> bool {
        self.retry_at.is_some() && room.is_short() && self.is_log_long(used_memory, room)
    }

    /// What this one holds at least: a disk that several replicas clog has room only when all are made anew.
    fn room_if_remade(&mut self, is_clogged: bool, room: &Room) -> u64 {
        self.clogged_since = is_clogged.then(|| self.clogged_since.unwrap_or_else(clock::instant));
        let held = self.last_bytes.1 + self.unsaved_log_bytes + self.log_bytes;
        let has_lasted = self.clogged_since.is_some_and(|since| clock::since(since) >= CLOGGED_MAX);
        if has_lasted { room.spare_after(held).max(held) } else { 0 }
    }

    fn count_anew(&mut self) {
        (self.changes, self.log_bytes, self.replay) = (0, 0, Duration::ZERO);
        let before =
            if clock::since(self.last_end) < PEAKS_FORGOTTEN { self.peak_count } else { 0 };
        self.peak_count =
            if std::mem::take(&mut self.has_peak) { PEAKS_MAX.min(before + 1) } else { 0 };
    }

    /// Ends a checkpoint under way; its file disappears with the writer.
    pub(super) fn abort(&mut self, engine: &mut Engine) {
        if let State::Running { .. } = std::mem::replace(&mut self.state, State::Idle) {
            engine.checkpoint_abort();
        }
    }

    /// One that still needs the engine begins anew later.
    pub(super) fn put_off(&mut self, engine: &mut Engine) {
        if matches!(self.state, State::Running { .. }) {
            self.abort(engine);
            self.wanted = true;
        }
    }

    pub(super) fn is_running(&self) -> bool {
        !matches!(self.state, State::Idle)
    }

    pub(super) fn changes(&self) -> u64 {
        self.changes
    }

    pub(super) fn last_unix_s(&self) -> u64 {
        self.last_unix_s
    }

    /// How long an executor without work may sleep while a checkpoint is under way.
    pub(super) fn wait(&self) -> Option<Duration> {
        matches!(self.state, State::Running { .. }).then_some(SLICE_PAUSE)
    }

    /// One that was taken amid an excess does not stay for a moment longer: all shards load theirs at once.
    fn note_share(&mut self, share: Share, used_memory: u64, room: &Room) {
        self.wanted |= share.has_passed(self.last_bytes.0, used_memory)
            && self.expected_len(used_memory) <= room.left_for_checkpoints();
    }

    /// Whether to begin one. While it has to wait the log grows, and must not take its room.
    fn look(&self, used_memory: u64, room: &Room) -> bool {
        if self.retry_at.is_some() {
            self.keep_room(used_memory, room);
        }
        // Each writer shares the earmark until it ends.
        Arc::strong_count(&self.earmark) <= 1 + HUNG_WRITERS_MAX && self.is_due(used_memory, room)
    }

    fn is_due(&self, used_memory: u64, room: &Room) -> bool {
        if self.retry_at.is_some_and(|at| clock::instant() < at) {
            return false;
        }
        let replay_max = REPLAY_MAX + Duration::from_secs(used_memory / DATA_BYTES_PER_S);
        let has_halved =
            self.last_bytes.0.saturating_sub(used_memory) >= HALVED_BYTES_MIN.max(used_memory);
        let hides_peak = self.has_peak
            && clock::since(self.last_end) >= replay_max * ((1 << self.peak_count) - 1)
            && self.expected_len(used_memory) <= room.left_for_checkpoints();
        // Scripts wait for LASTSAVE to change, which counts in seconds.
        let is_requested =
            self.request.is_some_and(|it| it.lastsave_unix_s != clock::wall_ms() / 1000);
        if self.wanted
            || is_requested
            || self.log_bytes >= log_bytes_max(used_memory, room)
            || self.replay >= replay_max
            || hides_peak
            || has_halved
            || (room.is_short()
                && (self.has_shrunk(used_memory) || self.frees_log(used_memory, room)))
        {
            return true;
        }
        let since = clock::since(self.last_end).as_secs();
        self.save_points.is_due(since, self.changes)
    }
}

fn log_bytes_max(used_memory: u64, room: &Room) -> u64 {
    room.share_of_a_log(
        room.at_most_for_log(LOG_BYTES_MIN.max(used_memory), LOG_DISK_PART),
        LOGS_DISK_PART,
    )
}

impl Executor {
    /// The state is that of the last checkpoint, and its memory is published.
    pub(super) fn note_loaded(&mut self) {
        let job = &mut self.checkpoint;
        let used_memory = self.shared.data.used_bytes();
        let len_bytes = self.node.checkpoints.len_bytes(&job.folder, job.last_index);
        job.last_bytes = (used_memory, len_bytes.unwrap_or(used_memory));
        self.memory.note_loaded(&self.engine);
    }

    pub(super) fn scrub(&self) {
        let (shard, job) = (self.shared.shard, &self.checkpoint);
        if job.last_index > StoredState::GENESIS
            && !job.wanted
            && !job.is_running()
            && !self.has_diverged()
        {
            self.node.checkpoints.scrub(
                &job.folder,
                shard,
                job.last_index,
                self.checkpoint_listener(),
            );
        }
    }

    /// Brings what other threads find about a checkpoint to this executor.
    fn checkpoint_listener(&self) -> Listener {
        let inbox = self.inbox.clone();
        Box::new(move |event| inbox.send(ToExecutor::CheckpointEvent(event)))
    }

    pub(super) fn take_checkpoint_event(&mut self, event: CheckpointEvent) {
        match event {
            CheckpointEvent::Ended(result) => self.end_checkpoint(result),
            CheckpointEvent::Unloadable(why) => self.end_unloadable_checkpoint(why),
            CheckpointEvent::Damaged(index) => self.checkpoint.damaged(index),
            CheckpointEvent::Gone(index) => self.checkpoint.gone(index),
        }
    }

    /// One turn's share of checkpointing.
    pub(super) fn step_checkpoint(&mut self) {
        self.publish_want_of_room();
        if let State::Running { outlet, .. } = &self.checkpoint.state {
            outlet.end_turn();
        }
        let must_wait = self.engine.is_stale() || self.guard.is_before_decision();
        self.shared.checkpoints.is_deferred.store(must_wait, Ordering::Relaxed);
        match &self.checkpoint.state {
            State::Idle if self.has_diverged() => {
                self.checkpoint.let_room_go();
                self.shared.checkpoints.is_failing.store(false, Ordering::Relaxed);
            }
            State::Idle if must_wait => {}
            State::Idle => {
                let used_memory = self.shared.data.used_bytes();
                if let Some(share) = self.share() {
                    self.checkpoint.note_share(share, used_memory, &self.node.room);
                }
                if self.checkpoint.look(used_memory, &self.node.room) && self.is_committed() {
                    self.begin_checkpoint();
                }
            }
            State::Running { outlet, .. } if outlet.hangs() => self.give_hanging_checkpoint_up(),
            State::Running { outlet, .. } if outlet.has_room() => self.take_slice(),
            State::Running { .. } | State::Finishing => {}
        }
    }

    fn publish_want_of_room(&mut self) {
        let has_diverged = self.has_diverged();
        let (job, room) = (&mut self.checkpoint, &self.node.room);
        let is_clogged = !has_diverged && job.is_clogged(self.shared.data.used_bytes(), room);
        self.shared.checkpoints.is_clogged.store(is_clogged, Ordering::Relaxed);
        self.shared
            .checkpoints
            .room_if_remade
            .store(job.room_if_remade(is_clogged, room), Ordering::Relaxed);
    }

    /// With one slice for each turn of seconds a checkpoint would never end, and the log to replay would grow for ever.
    pub(super) fn make_up_for(&mut self, turn: Duration) {
        if turn < LONG_TURN {
            return;
        }
        self.shared.marker.step();
        let until = clock::instant() + MAKE_UP_MAX.min(turn / 4);
        while let State::Running { outlet, .. } = &self.checkpoint.state
            && !outlet.hangs()
            && clock::instant() < until
        {
            if outlet.has_room() {
                self.take_slice();
            } else {
                std::thread::sleep(SLICE_PAUSE);
            }
        }
    }

    /// What a trial load of the present state has to find.
    pub(super) fn contents(&self) -> Contents {
        let databases = 0..self.engine.config().databases;
        Contents {
            key_count: databases.map(|db| self.engine.key_count(db)).sum(),
            memory_bytes: (self.engine.memory_used() + self.engine.uncounted_memory()) as u64,
        }
    }

    fn begin_checkpoint(&mut self) {
        self.checkpoint.wanted = false;
        if self.applied <= self.checkpoint.last_index {
            self.shared.checkpoints.is_failing.store(false, Ordering::Relaxed);
            for answer in self.checkpoint.answers.drain(..) {
                // The asker may have given up.
                let _ = answer.send(self.applied);
            }
            return;
        }
        let index = self.applied;
        self.checkpoint.begun = clock::instant();
        self.checkpoint.begun_bytes = self.shared.data.used_bytes();
        let (mut outlet, receiver) = Outlet::new(
            Arc::clone(&self.shared),
            self.node.memory_bytes,
            self.memory.limit.sharers(),
        );
        outlet.is_patient = self.checkpoint.too_slow >= TOO_SLOW_MAX;
        let target = Target {
            folder: self.checkpoint.folder.clone(),
            shard: self.shared.shard,
            recorded: self.shared.checkpoints.recorded(),
            expected_len: self.checkpoint.expected_len(self.checkpoint.begun_bytes),
            earmark: Arc::clone(&self.checkpoint.earmark),
            contents: self.contents(),
            marker: self.shared.marker.clone(),
        };
        match self.node.checkpoints.write(target, receiver, self.checkpoint_listener()) {
            Ok(()) => {
                self.shared.marker.set_saving(Saving::Serialise, true);
                self.engine.checkpoint_begin();
                if outlet.may_wait() {
                    self.engine.checkpoint_spill_to(outlet.clone());
                }
                self.shared.marker.set_saving(Saving::Serialise, false);
                self.checkpoint.unsaved_log_bytes += self.checkpoint.log_bytes;
                self.checkpoint.count_anew();
                self.checkpoint.state = State::Running { outlet, index };
            }
            Err(error) => self.end_checkpoint(Err(error.to_string())),
        }
    }

    fn take_slice(&mut self) {
        let mut bytes = Vec::with_capacity(SLICE_BYTES + SLICE_BYTES / 2);
        self.shared.marker.set_saving(Saving::Serialise, true);
        let step = self.engine.checkpoint_step(SLICE_BYTES, &mut bytes);
        self.shared.marker.set_saving(Saving::Serialise, false);
        let State::Running { outlet, index } = &mut self.checkpoint.state else { return };
        if bytes.len() > SLICES_QUEUED_MAX * SLICE_BYTES
            && outlet.may_wait()
            && outlet.is_short(bytes.len())
        {
            outlet.take(std::mem::take(&mut bytes));
        }
        let is_done = step == CheckpointStep::Done;
        let is_sent =
            outlet.send(Slice::Bytes(bytes)) && (!is_done || outlet.send(Slice::End(*index)));
        if outlet.hangs() {
            self.give_hanging_checkpoint_up();
        } else if !is_sent {
            // A writer that failed has hung up and sent why.
            self.checkpoint.abort(&mut self.engine);
        } else if is_done {
            self.checkpoint.state = State::Finishing;
        }
    }

    fn give_hanging_checkpoint_up(&mut self) {
        self.checkpoint.too_slow += 1;
        self.end_checkpoint(Err("commands have waited too long for its disk".to_owned()));
    }

    pub(super) fn end_unloadable_checkpoint(&mut self, why: String) {
        if !std::mem::replace(&mut self.checkpoint.told_unloadable, true) {
            let (shard, node) = (self.shared.shard, self.node.node);
            let text = format!(
                "the checkpoint of shard {shard:#} on node {node:#} would not load (a bug): {why}. The log is kept instead, and grows until that changes"
            );
            self.node.report(shard, "checkpoint-does-not-load", text);
        }
        self.end_checkpoint(Err(format!("it would not load: {why}")));
    }

    pub(super) fn end_checkpoint(&mut self, result: Result<CheckpointFile, String>) {
        self.checkpoint.abort(&mut self.engine);
        self.checkpoint.state = State::Idle;
        self.shared.checkpoints.is_failing.store(result.is_err(), Ordering::Relaxed);
        match result {
            Ok(file) => {
                self.checkpoint.last_index = self.checkpoint.last_index.max(file.index);
                self.checkpoint.last_end = clock::instant();
                self.checkpoint.last_duration = Some(clock::since(self.checkpoint.begun));
                self.checkpoint.note_saved();
                self.inform_scripts();
                (self.checkpoint.retry_at, self.checkpoint.told_unloadable) = (None, false);
                self.checkpoint.last_bytes = (self.checkpoint.begun_bytes, file.len_bytes);
                self.checkpoint.too_slow = 0;
                self.checkpoint.let_room_go();
                self.shared.marker.note_saved();
                self.shared.checkpoints.last_index.store(file.index.0, Ordering::Relaxed);
                self.shared.counters.checkpoints.fetch_add(1, Ordering::Relaxed);
                for answer in self.checkpoint.answers.drain(..) {
                    // The asker may have given up.
                    let _ = answer.send(file.index);
                }
                let shard = self.shared.shard;
                tracing::info!(%shard, index = %file.index, bytes = file.len_bytes, "checkpoint taken");
                let index = file.index;
                self.node.consensus.send(ToConsensus::CheckpointTaken { shard, index });
            }
            Err(reason) => {
                tracing::error!(shard = %self.shared.shard, reason, "a checkpoint was given up");
                self.checkpoint.wanted = true;
                let used_memory = self.shared.data.used_bytes();
                self.checkpoint.keep_room(used_memory, &self.node.room);
                // Who asked for it need not wait until it succeeds.
                self.checkpoint.answers.clear();
                let pause = self.checkpoint.retry_at.map_or(FIRST_RETRY_AFTER, |_| RETRY_AFTER);
                self.checkpoint.retry_at = Some(clock::instant() + pause);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_failures_with_a_long_log_the_room_for_the_next_one_is_kept() {
        let room = Arc::new(Room::imagined(16_000, 1000));
        let mut job = CheckpointJob::new(PathBuf::new(), LogIndex(0), 0, Arc::clone(&room));
        job.last_bytes = (6000, 2000);
        let is_short = |job: &CheckpointJob, used_memory, left| {
            job.keep_room(used_memory, &room);
            room.note_left(left);
            room.is_short()
        };
        job.count(1, 600);
        assert!(!is_short(&job, 6000, 1000));
        job.unsaved_log_bytes = 600;
        assert!(!is_short(&job, 6000, 3000), "the file is shorter than the memory");
        assert!(is_short(&job, 6001, 3000));
        assert!(!is_short(&job, 100, 1500), "the data have expired");
    }

    #[test]
    fn who_has_asked_for_one_gets_it_though_the_state_was_replaced_meanwhile() {
        let room = Arc::new(Room::imagined(16_000, 1000));
        let mut job = CheckpointJob::new(PathBuf::new(), LogIndex(0), 0, Arc::clone(&room));
        room.note_left(8000);
        job.answers.push(tokio::sync::oneshot::channel().0);
        job.restored(LogIndex(7));
        assert!(job.is_due(100, &room));
    }

    #[test]
    fn one_follows_a_peak_if_it_fits_but_not_each_peak_at_once() {
        let room = Arc::new(Room::imagined(16_000, 1000));
        let mut job = CheckpointJob::new(PathBuf::new(), LogIndex(0), 0, Arc::clone(&room));
        room.note_left(8000);
        job.note_peak();
        assert!(job.is_due(100, &room) && !job.is_due(9000, &room));
        job.count_anew();
        job.note_peak();
        // Never reached.
        job.last_end += Duration::from_secs(3600);
        assert!(!job.is_due(100, &room));
    }

    #[test]
    fn one_that_waits_after_a_death_keeps_its_room() {
        let room = Arc::new(Room::imagined(16_000, 1000));
        let mut job = CheckpointJob::new(PathBuf::new(), LogIndex(0), 1, Arc::clone(&room));
        job.count(1, 1000);
        assert!(!job.look(3000, &room));
        room.note_left(3999);
        assert!(room.is_short());
    }

    #[test]
    fn one_that_stays_clogged_says_what_a_new_copy_would_have() {
        let room = Arc::new(Room::imagined(16_000, 1000));
        let mut job = CheckpointJob::new(PathBuf::new(), LogIndex(0), 1, Arc::clone(&room));
        job.last_bytes = (3000, 3000);
        job.count(1, 1000);
        assert!(!job.look(3000, &room) && !job.is_clogged(3000, &room));
        room.note_left(2500);
        assert!(job.is_clogged(3000, &room));
        assert_eq!(job.room_if_remade(true, &room), 0);
        job.clogged_since = clock::instant().checked_sub(CLOGGED_MAX);
        assert_eq!(job.room_if_remade(true, &room), 4500);
        room.note_left(0);
        assert_eq!(job.room_if_remade(true, &room), 4000);
        assert_eq!(job.room_if_remade(false, &room), 0);
    }

    #[test]
    fn one_is_due_when_the_data_have_shrunk_and_sooner_on_a_full_disk() {
        let room = Arc::new(Room::imagined(1 << 30, 1 << 20));
        let mut job = CheckpointJob::new(PathBuf::new(), LogIndex(0), 0, Arc::clone(&room));
        job.last_bytes = (100 << 20, 20 << 20);
        assert_eq!(job.expected_len(25 << 20), 5 << 20);
        assert!(job.is_due(50 << 20, &room) && !job.is_due(51 << 20, &room));
        room.note_left(0);
        assert!(job.is_due(75 << 20, &room));
        assert!(!job.is_due(76 << 20, &room));
    }

    #[test]
    fn a_checkpoint_does_not_keep_an_excess() {
        let room = Arc::new(Room::imagined(1 << 40, 0));
        let mut job = CheckpointJob::new(PathBuf::new(), LogIndex(0), 0, Arc::clone(&room));
        (job.last_bytes, job.peak_count) = ((97 << 20, 1 << 20), PEAKS_MAX);
        let share = Share { bytes: 51 << 20, slack_bytes: 5 << 20 };
        for (used, is_due) in [(95 << 20, false), (50 << 20, true)] {
            job.note_share(share, used, &room);
            assert_eq!(job.is_due(used, &room), is_due);
        }
    }

    #[test]
    fn a_short_log_that_is_slow_to_replay_makes_one_due() {
        let room = Arc::new(Room::imagined(1 << 40, 0));
        let mut job = CheckpointJob::new(PathBuf::new(), LogIndex(0), 0, Arc::clone(&room));
        job.replay = REPLAY_MAX;
        assert!(job.is_due(1 << 20, &room));
        assert!(!job.is_due(1 << 30, &room));
        job.restored(LogIndex(1));
        assert!(!job.is_due(1 << 20, &room));
    }

    #[test]
    fn logs_share_their_disk_and_give_way_when_others_fill_it() {
        let room = Arc::new(Room::imagined(1 << 30, 64 << 20));
        let mut job = CheckpointJob::new(PathBuf::new(), LogIndex(0), 0, Arc::clone(&room));
        job.count(1, 8 << 20);
        assert!(!job.is_due(1 << 20, &room));
        room.note_logs(16);
        assert!(job.is_due(1 << 20, &room));
        room.note_logs(1);
        room.note_left(60 << 20);
        assert!(job.is_due(1 << 20, &room));
        assert!(!job.is_due(4 << 20, &room));
    }
}
