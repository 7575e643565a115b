//! Opening a replica from what is on disk: the checkpoint that the log records, and the log.

mod filling;
mod keeping;
mod restoring;
pub(crate) mod salvage;

use crate::hosting::{OpenError, Opening};
use crate::raft::{TICK, recovery_of};
use crate::shard::{self, Executor};
use crate::shared::NodeShared;
use crate::shared::messages::{GroupParts, ShardHandle};
use crate::shared::replica::{LongEntries, Settings, ShardShared};
use crate::storage::checkpoint_disk::load_checkpoint;
use crate::storage::checkpoint_files::{self};
use crate::storage::data_dir::DataDir;
use crate::storage::loads::{self, Advice, Loads};
use crate::storage::marker::Life;
use crate::storage::owner;
use anyhow::Context;
use holdfast_backup::agent::restore::{self, Restored};
use holdfast_backup::agent::{Backups, LoadProgress};
use holdfast_backup::origin::Share;
use holdfast_consensus::log::damaged;
use holdfast_consensus::log::side_record::Decision;
use holdfast_consensus::log::{is_surely_only_voter, newest_data};
use holdfast_consensus::{LogReader, LogWrite, Replica, ReplicaConfig, StoredState};
use holdfast_engine::{CheckpointSummary, Engine, EngineConfig, LoadError};
use holdfast_memory::pool::{Admission, queue_bytes};
use holdfast_platform::clock;
use holdfast_platform::sync::Mailbox;
use holdfast_platform::sync::Turns;
use holdfast_platform::sync::lock;
use holdfast_proto::frame::BatchHeader;
use holdfast_proto::ids::{InstanceId, LogIndex, RaftId, ShardId, Term};
use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// What is left of it is most of a failover when a process ends. Reads that find it lapsed wait for a round trip.
const LEASE_MIN: Duration = Duration::from_millis(32);

/// More elections than a group holds without any sentinel hearing of one.
const TERMS_PER_RECOVERY: u64 = 100_000;

/// Is shown a replica's log for as long as that is open.
pub(crate) type LogVisitor<'a> =
    &'a mut dyn FnMut(&StoredState, &dyn LogReader) -> anyhow::Result<()>;

/// Where replicas are found and left; calls block.
pub(crate) trait ReplicaDisk: Send + Sync {
    /// For the checkpoints of a shard's replica.
    fn folder(&self, shard: ShardId) -> PathBuf;

    fn load_log(&self, shard: ShardId)
    -> anyhow::Result<(Option<StoredState>, Box<dyn LogReader>)>;

    /// See [`damaged::visit`].
    fn visit_damaged_log(
        &self,
        _: ShardId,
        _: RangeInclusive<RaftId>,
        _: LogVisitor<'_>,
    ) -> anyhow::Result<()> {
        Ok(())
    }

    /// Does `read`, which looks at a few entries of a log. See [`aside`].
    fn read_aside(&self, read: &mut (dyn FnMut() + Send)) {
        read();
    }

    /// Removes what is left of checkpoints that were not finished. Nothing may be writing one.
    fn tidy(&self, _shard: ShardId, _recorded: Option<LogIndex>) -> anyhow::Result<()> {
        Ok(())
    }

    /// See [`owner`].
    fn note_owner(&self, _shard: ShardId, _instance: InstanceId) {}

    /// Writes to the log, ahead of what is read from then on.
    fn write_log(&self, write: LogWrite) -> anyhow::Result<()>;

    /// Whether the replica may run on this log.
    fn decide(&self, shard: ShardId, raft_id: RaftId, stored: Option<&StoredState>) -> Decision;

    /// Loads the checkpoint at `index`, every byte checked.
    fn load_checkpoint(
        &self,
        shard: ShardId,
        raft_id: RaftId,
        index: LogIndex,
        config: EngineConfig,
    ) -> anyhow::Result<Engine>;

    /// Whether the checkpoint at `index` reads back as it was written.
    fn has_checkpoint(
        &self,
        shard: ShardId,
        index: LogIndex,
        config: EngineConfig,
    ) -> std::io::Result<bool>;

    /// See [`checkpoint_files::newest_whole`]; whatever the log records.
    fn newest_checkpoint(
        &self,
        _shard: ShardId,
        _least: LogIndex,
    ) -> std::io::Result<Option<(LogIndex, CheckpointSummary)>> {
        Ok(None)
    }

    /// Whether this node has a store of backups.
    fn has_store(&self) -> bool {
        false
    }

    /// Makes a checkpoint of what the store of backups has of a shard.
    fn restore(&self, _what: &Opening) -> anyhow::Result<Restored> {
        anyhow::bail!("there is no store of backups")
    }

    /// Loads a shard's part of what its instance is filled with, and makes that the checkpoint at [`StoredState::ORIGIN`].
    fn fill(
        &self,
        _: &Opening,
        _: &v1::Restore,
        _: &Share<'_>,
        _: &LoadProgress,
    ) -> anyhow::Result<Engine> {
        anyhow::bail!("there is no store of backups")
    }

    /// Removes everything of a replica. The data of an only copy are kept elsewhere first.
    fn destroy(&self, shard: ShardId) -> anyhow::Result<()>;
}

/// A thread keeps the block of the log that it has read last for as long as it lives, and the one that opens a replica goes on as
/// its executor. With long values that is megabytes for each shard, so they are read by a thread that ends, one shard at a time.
fn aside<T: Send>(disk: &dyn ReplicaDisk, read: impl FnOnce() -> T + Send) -> T {
    let (mut read, mut found) = (Some(read), None);
    disk.read_aside(&mut || found = read.take().map(|read| read()));
    found.expect("it was done")
}

/// Does `read` on a thread that ends with it, while it holds `turn`.
fn alone_on_a_thread(turn: &Mutex<()>, read: &mut (dyn FnMut() + Send)) {
    let _turn = lock(turn);
    let thread = std::thread::Builder::new().name("log-read".to_owned());
    let ran =
        std::thread::scope(|scope| thread.spawn_scoped(scope, &mut *read).map(|it| it.join()));
    match ran {
        Ok(ended) => ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        Err(_) => read(),
    }
}

/// The real one.
pub(crate) struct DataDisk {
    pub(super) data: Arc<DataDir>,
    backups: Arc<Backups>,
    pub(super) node: Arc<NodeShared>,
    pub(super) topology: watch::Receiver<Arc<v1::Topology>>,
    /// Shards of which this process has opened a replica.
    opened: Mutex<BTreeSet<ShardId>>,
    /// Shards of which it has said that they wait for their former only copy to be kept.
    waiting: Mutex<BTreeSet<ShardId>>,
    restores: Admission,
    /// When the restore of a shard was last given up for that.
    short_of_memory: Mutex<BTreeMap<ShardId, Instant>>,
    loads: Admission,
    /// Held for [`ReplicaDisk::read_aside`].
    reading: Mutex<()>,
    /// Held by who goes through the log of a replica that is removed. Those that open do not wait for that.
    going_through: Mutex<()>,
    /// When this process began.
    began: Instant,
}

impl DataDisk {
    pub(crate) fn new(
        node: &Arc<NodeShared>,
        data: &Arc<DataDir>,
        backups: &Arc<Backups>,
        topology: watch::Receiver<Arc<v1::Topology>>,
    ) -> Self {
        Self {
            data: Arc::clone(data),
            backups: Arc::clone(backups),
            node: Arc::clone(node),
            topology,
            opened: Mutex::default(),
            waiting: Mutex::default(),
            restores: Admission::new(restore::BUFFER_BYTES, Admission::PATIENCE),
            short_of_memory: Mutex::default(),
            loads: Admission::new(loads::BUFFER_BYTES, loads::PASSED_AFTER),
            reading: Mutex::default(),
            going_through: Mutex::default(),
            began: Instant::now(),
        }
    }

    fn report(&self, shard: ShardId, kind: &'static str, text: String) {
        tracing::warn!(%shard, text);
        self.node.report(shard, kind, text);
    }
}

/// Whether it is about the machine's present state, not about the data: a file that the system fails to read may be whole.
fn may_pass(error: &anyhow::Error) -> bool {
    let is_passing = |error: &std::io::Error| match error.kind() {
        std::io::ErrorKind::StorageFull => true,
        std::io::ErrorKind::NotFound => false,
        // One that names its file has the number only in its text.
        _ => error.raw_os_error().is_some() || error.to_string().contains("(os error "),
    };
    error.chain().filter_map(|cause| cause.downcast_ref()).any(is_passing)
}

impl ReplicaDisk for DataDisk {
    fn folder(&self, shard: ShardId) -> PathBuf {
        self.data.shard_dir(shard.0)
    }

    fn load_log(
        &self,
        shard: ShardId,
    ) -> anyhow::Result<(Option<StoredState>, Box<dyn LogReader>)> {
        let loaded = self.node.log.load(shard).context("the log writer stopped")?;
        loaded.with_context(|| format!("{shard}: read the log"))
    }

    fn visit_damaged_log(
        &self,
        shard: ShardId,
        replicas: RangeInclusive<RaftId>,
        visit: LogVisitor<'_>,
    ) -> anyhow::Result<()> {
        damaged::visit(&self.data.raft_dir(), shard, replicas, visit)
    }

    fn read_aside(&self, read: &mut (dyn FnMut() + Send)) {
        alone_on_a_thread(&self.reading, read);
    }

    fn tidy(&self, shard: ShardId, recorded: Option<LogIndex>) -> anyhow::Result<()> {
        checkpoint_files::remove_nameless(&self.folder(shard), recorded)
            .context("remove an unfinished checkpoint")
    }

    fn note_owner(&self, shard: ShardId, instance: InstanceId) {
        // The replica runs all the same. At worst its data are kept in vain once its instance is deleted.
        if let Err(error) = owner::note(&self.folder(shard), instance) {
            tracing::warn!(%shard, %error, "the instance of the replica is not noted on disk");
        }
    }

    fn write_log(&self, write: LogWrite) -> anyhow::Result<()> {
        self.node.log.write(vec![write]);
        Ok(())
    }

    fn decide(&self, shard: ShardId, raft_id: RaftId, stored: Option<&StoredState>) -> Decision {
        lock(&self.opened).insert(shard);
        self.node.log.decide(shard, raft_id, stored)
    }

    fn load_checkpoint(
        &self,
        shard: ShardId,
        raft_id: RaftId,
        index: LogIndex,
        config: EngineConfig,
    ) -> anyhow::Result<Engine> {
        let folder = self.folder(shard);
        let loads = Life::of_this_process().and_then(|life| Loads::of(&folder, life));
        match loads.map_or(Advice::Load, |loads| loads.advice(raft_id, self.began.elapsed())) {
            Advice::Load => {
                let _inside = self.loads.enter_blocking();
                load_checkpoint(&folder, shard, index, config)
            }
            Advice::Replace => Err(Deadly { shard, index }.into()),
            Advice::LoadIn { left, given_up } => {
                Err(Later { shard, seconds: left.as_secs() + 1, given_up }.into())
            }
        }
    }

    fn has_checkpoint(
        &self,
        shard: ShardId,
        index: LogIndex,
        _: EngineConfig,
    ) -> std::io::Result<bool> {
        checkpoint_files::is_whole(&self.folder(shard), index)
    }

    fn newest_checkpoint(
        &self,
        shard: ShardId,
        least: LogIndex,
    ) -> std::io::Result<Option<(LogIndex, CheckpointSummary)>> {
        checkpoint_files::newest_whole(&self.folder(shard), least)
    }

    fn has_store(&self) -> bool {
        self.backups.config().is_ok()
    }

    fn restore(&self, what: &Opening) -> anyhow::Result<Restored> {
        self.restore_from_store(what)
    }

    fn fill(
        &self,
        what: &Opening,
        restore: &v1::Restore,
        share: &Share<'_>,
        progress: &LoadProgress,
    ) -> anyhow::Result<Engine> {
        self.fill_from_store(what, restore, share, progress)
    }

    fn destroy(&self, shard: ShardId) -> anyhow::Result<()> {
        self.keep_only_copy(shard).with_context(|| {
            format!(
                "{shard}: its former only replica is here, and stays until its data can be kept"
            )
        })?;
        self.node.log.destroy(shard);
        let folder = self.folder(shard);
        checkpoint_files::remove_all(&folder)
            .with_context(|| format!("remove {}", folder.display()))
    }
}

/// A replica that is ready to run.
pub(crate) struct Opened {
    pub(crate) handle: ShardHandle,
    pub(crate) executor: Executor,
    /// For the consensus thread.
    pub(crate) parts: GroupParts,
}

/// A replica as found on disk.
struct Found {
    engine: Engine,
    /// The index of the state in `engine`.
    applied: LogIndex,
    /// `None`: the replica begins.
    stored: Option<StoredState>,
    reader: Box<dyn LogReader>,
    /// Cluster time of the newest entry in the log; 0: not known.
    last_entry_ms: u64,
    /// The machine lost power during this recovery, and perhaps the end of the log.
    cut_in: Option<u64>,
}

/// A checkpoint is not loaded now.
#[derive(Debug, thiserror::Error)]
#[error(
    "{shard}: loading its checkpoint has ended processes (too little memory?); it is tried again in {seconds} s, or after an orderly restart"
)]
struct Later {
    shard: ShardId,
    seconds: u64,
    /// It was [`Deadly`] to this replica, which may have had to wait for its successor since.
    given_up: bool,
}

/// It may as well have been somebody's `kill`.
#[derive(Debug, thiserror::Error)]
#[error("{shard}: the checkpoint at {index} ends every process that loads it")]
struct Deadly {
    shard: ShardId,
    index: LogIndex,
}

/// The settings of a shard's engine; the same on all its replicas and for good.
pub(crate) fn engine_config(cluster_id: &[u8; 16], spec: &v1::ClusterSpec) -> EngineConfig {
    // Without a seed, which only clusters of tests are, by something that clients can know.
    let seed = match spec.hash_seed {
        0 => cluster_id.iter().fold(0, |acc: u64, byte| acc.rotate_left(8) ^ u64::from(*byte)),
        seed => seed,
    };
    let databases = u16::try_from(spec.databases).unwrap_or(u16::MAX);
    EngineConfig {
        databases: if databases == 0 { 16 } else { databases },
        hash_seed: holdfast_proto::topology::engine_seed(seed),
        ..EngineConfig::default()
    }
}

pub(crate) fn engine_config_of(cluster_id: &[u8; 16], what: &Opening) -> EngineConfig {
    engine_config(cluster_id, &what.spec)
}

/// Whether promises were made under this id, whatever the log has.
pub(crate) fn has_run(disk: &dyn ReplicaDisk, shard: ShardId, raft_id: RaftId) -> bool {
    !matches!(disk.decide(shard, raft_id, None), Decision::Fresh)
}

/// Finds or begins a replica. Blocks on the disk.
pub(crate) fn open(
    node: &Arc<NodeShared>,
    disk: &dyn ReplicaDisk,
    what: &Opening,
    seed: u64,
    tune: fn(&mut ReplicaConfig),
) -> Result<Opened, OpenError> {
    let (shard, raft_id) = (what.shard(), what.raft_id());
    let engine_config =
        EngineConfig { level_max: node.level, ..engine_config_of(&node.cluster_id, what) };
    let recorded = disk.load_log(shard)?.0.map(|stored| stored.checkpoint.index);
    disk.tidy(shard, recorded)?;
    restoring::restore_if_due(node, disk, what)
        .with_context(|| format!("{shard}: restore it from its backups"))?;
    let put_back = raft_id <= node.put_back_up_to;
    let filled = match put_back {
        true => None,
        false => {
            filling::fill_if_due(node, disk, what, &engine_config).map_err(OpenError::NotFilled)?
        }
    };
    if !put_back {
        salvage::bring_back_if_due(disk, what)?;
    }
    let found = find(disk, &what.info, &what.replica, put_back, engine_config.clone(), filled)?;
    let mut config = ReplicaConfig { cut_in: found.cut_in, put_back, ..replica_config(what, seed) };
    let [queue_bytes, fair_queue_bytes] = [what.crowd.busy(), what.crowd.all()]
        .map(|count| queue_bytes(node.memory_bytes, count as u64));
    config.limit_queues(queue_bytes);
    tune(&mut config);
    let log_end = found.stored.as_ref().map_or(LogIndex(0), |stored| stored.last.0);
    let (stored, reader) = (found.stored, found.reader);
    let long = stored
        .as_ref()
        .and_then(|stored| LongEntries::covered(&*reader, shard, stored, node.memory_bytes));
    let replica = aside(disk, move || Replica::new(config, stored, reader));
    let replica = replica.map_err(|error| match error {
        holdfast_consensus::OpenError::Amnesia(reason) => OpenError::Amnesia(reason),
        other => anyhow::Error::new(other).context(format!("{shard}: start the replica")).into(),
    })?;
    let marker = node.checkpoints.marker(&disk.folder(shard), raft_id);
    let instance = what.info.instance();
    disk.note_owner(shard, instance);
    let links = (instance, node.links.of(instance));
    let settings =
        Settings { spec: Arc::clone(&what.spec), busy_neighbours: what.crowd.busy_neighbours() };
    let shared = Arc::new(ShardShared::new(
        shard,
        raft_id,
        links,
        settings.clone(),
        found.last_entry_ms,
        marker,
    ));
    shared.checkpoints.recorded_index.store(found.applied.0, Ordering::Relaxed);
    *lock(&shared.checkpoints.long_entries) = long;
    shared.engine.get_or_init(|| engine_config);
    if disk.has_store() && ClusterSettings::of(&what.spec).backup_log_interval > 0 {
        // Until it hears how far the archive is: it may be the next one to be asked.
        shared.archive.note_archived(LogIndex(0));
    }
    let inbox = Mailbox::new();
    let turns = Arc::new(Turns::new(inbox.clone()));
    let handle = ShardHandle { shared: Arc::clone(&shared), executor: inbox, turns };
    let executor = Executor::new(shard::Start {
        node: Arc::clone(node),
        shared,
        inbox: handle.executor.clone(),
        engine: found.engine,
        applied: found.applied,
        log_end,
        folder: disk.folder(shard),
        settings,
    });
    let persistence = what.spec.persistence();
    let recovery = what.info.recovery.clone().unwrap_or_default();
    let parts = GroupParts {
        replica,
        handle: handle.clone(),
        seed,
        persistence,
        recovery,
        queue_bytes,
        fair_queue_bytes,
    };
    Ok(Opened { handle, executor, parts })
}

/// A term that the former group of a shard which is founded anew has not passed. The sentinels may not have heard of its
/// last ones, but proxies may have, and they follow no primary of an earlier term.
fn former_terms(info: &v1::ShardInfo, origin: v1::ReplicaOrigin) -> Term {
    let recoveries = info.recovery.as_ref().map_or(0, |recovery| recovery.number);
    Term(origin.term.max(recoveries * TERMS_PER_RECOVERY))
}

/// `filled`: the state of its checkpoint, if that has just been written.
fn find(
    disk: &dyn ReplicaDisk,
    info: &v1::ShardInfo,
    replica: &v1::ReplicaInfo,
    put_back: bool,
    config: EngineConfig,
    filled: Option<Engine>,
) -> Result<Found, OpenError> {
    let (shard, raft_id) = (info.id(), RaftId(replica.raft_id));
    let (mut stored, mut reader) = disk.load_log(shard)?;
    if let Some(newer) = stored.as_ref().map(|s| s.raft_id).filter(|stored| *stored > raft_id) {
        // Ids only grow. A topology from before this replica came here must not cost its data. If it is the sentinels'
        // own, since they went on from an earlier one, they replace what they know while the others serve.
        let text =
            format!("{shard}: replica {newer} is here, and the topology still has {raft_id}");
        return Err(OpenError::Unloadable(text));
    }
    if let Some(former) = &stored
        && former.raft_id == RaftId(replica.continues)
        // If it has gone on alone too, by a decision that the sentinels have forgotten, the logs have parted for good.
        && (!is_surely_only_voter(&*reader, shard, former))
    {
        tracing::info!(%shard, former = %former.raft_id, now = %raft_id, "the replica learns again, from its own log on");
        disk.write_log(former.continued(shard, raft_id))?;
        (stored, reader) = disk.load_log(shard)?;
    }
    let origin = replica.origin.zip(stored.as_ref());
    let origin = origin.filter(|(origin, former)| {
        // One that awaited another source has offered its predecessor's log under its own id.
        let was_offered = former.raft_id.0 < origin.raft_id && former.last.0.0 == origin.last_index;
        former.raft_id.0 == origin.raft_id || was_offered
    });
    let is_refounded = origin.is_some() && !has_run(disk, shard, raft_id);
    if let Some((origin, former)) = origin {
        tracing::warn!(%shard, former = %former.raft_id, now = %raft_id, "the shard goes on from this replica alone");
        disk.write_log(former.refounded(shard, raft_id, former_terms(info, origin)))?;
        (stored, reader) = disk.load_log(shard)?;
    }
    if put_back && stored.as_ref().is_none_or(|stored| stored.raft_id != raft_id) {
        // It would begin anew, under an id that may have made promises.
        return Err(OpenError::Amnesia("its data directory is from before it came".to_owned()));
    }
    if let Some(former) = stored.take_if(|stored| stored.raft_id != raft_id) {
        tracing::info!(%shard, former = %former.raft_id, now = %raft_id, "replica was replaced");
        disk.destroy(shard)?;
    }
    let cut_in = match disk.decide(shard, raft_id, stored.as_ref()) {
        Decision::Run | Decision::Fresh => None,
        Decision::Cut(recovery) => Some(recovery),
        // The operator has taken the log as it is, and the new id has promised nothing.
        Decision::Amnesiac(_) if is_refounded => None,
        Decision::Amnesiac(reason) => return Err(OpenError::Amnesia(reason)),
    };
    // While the memory is still free.
    let (log, state) = (&mut reader, stored.as_ref());
    let last_entry_ms = aside(disk, move || last_entry_ms(&**log, shard, state));
    // A state without a checkpoint is the empty one, whose index is the founding members'.
    let recorded = stored.as_ref().map_or(LogIndex(0), |stored| stored.checkpoint.index);
    let engine = if let Some(engine) = filled {
        engine
    } else if recorded <= StoredState::GENESIS {
        Engine::new(config)
    } else {
        disk.load_checkpoint(shard, raft_id, recorded, config).map_err(|error| {
            let given_up = error.downcast_ref::<Later>().map(|later| later.given_up);
            if given_up == Some(false) {
                return OpenError::Other(error);
            }
            if given_up.is_some() || error.is::<Deadly>() || may_pass(&error) {
                return OpenError::Unloadable(format!("{error:#}"));
            }
            let newer =
                error.downcast_ref::<LoadError>().is_some_and(LoadError::needs_another_build);
            let reason = format!("{error:#}");
            if newer { OpenError::Newer(reason) } else { OpenError::Amnesia(reason) }
        })?
    };
    Ok(Found { engine, applied: recorded, stored, reader, last_entry_ms, cut_in })
}

/// The members that a replica without a log begins with; none: it joins.
fn founding_voters(info: &v1::ShardInfo, replica: &v1::ReplicaInfo) -> Vec<RaftId> {
    // Founders that have left are not listed any more: one that comes late would found a group of its own.
    if !replica.founding || (info.term > 0 && info.epoch > 1) {
        return Vec::new();
    }
    let founding = |r: &&v1::ReplicaInfo| r.founding && r.role() != v1::ReplicaRole::Learner;
    info.replicas.iter().filter(founding).map(|r| RaftId(r.raft_id)).collect()
}

fn replica_config(what: &Opening, seed: u64) -> ReplicaConfig {
    let Opening { info, replica, .. } = what;
    let founding_voters = founding_voters(info, replica);
    let raft_id = what.raft_id();
    let config = ReplicaConfig::new(what.shard(), raft_id, clock::monotonic(), seed);
    let recovery = recovery_of(info, raft_id).unwrap_or_default();
    let refounded_at = LogIndex(replica.origin.map_or(0, |origin| origin.last_index));
    let config =
        ReplicaConfig { tick: TICK, lease_min: LEASE_MIN, lease_renewal: TICK / 2, ..config };
    ReplicaConfig { founding_voters, recovery, refounded_at, ..config }
}

/// Cluster time of the newest entry in a log; 0: not known.
pub(crate) fn last_entry_ms(
    reader: &dyn LogReader,
    shard: ShardId,
    stored: Option<&StoredState>,
) -> u64 {
    let newest = stored.and_then(|stored| newest_data(reader, shard, stored));
    let header = newest.and_then(|data| BatchHeader::decode(&data).ok());
    header.map_or(0, |header| header.time_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_consensus::LogStore;
    use holdfast_consensus::log::memory::MemoryStore;

    const SHARD: ShardId = ShardId(1);

    /// A disk that fails to read checkpoints.
    struct Logs(MemoryStore);

    impl ReplicaDisk for Logs {
        fn folder(&self, _shard: ShardId) -> PathBuf {
            PathBuf::new()
        }

        fn load_log(
            &self,
            shard: ShardId,
        ) -> anyhow::Result<(Option<StoredState>, Box<dyn LogReader>)> {
            Ok((self.0.clone().load(shard)?, self.0.reader()))
        }

        fn write_log(&self, write: LogWrite) -> anyhow::Result<()> {
            Ok(self.0.clone().write(&[write], true)?)
        }

        fn decide(&self, _: ShardId, _: RaftId, _: Option<&StoredState>) -> Decision {
            Decision::Run
        }

        fn load_checkpoint(
            &self,
            _: ShardId,
            _: RaftId,
            _: LogIndex,
            _: EngineConfig,
        ) -> anyhow::Result<Engine> {
            Err(std::io::Error::from(rustix::io::Errno::IO).into())
        }

        fn has_checkpoint(
            &self,
            _: ShardId,
            _: LogIndex,
            _: EngineConfig,
        ) -> std::io::Result<bool> {
            Ok(false)
        }

        fn destroy(&self, shard: ShardId) -> anyhow::Result<()> {
            Ok(self.0.clone().destroy(shard)?)
        }
    }

    fn info(recoveries: u64) -> v1::ShardInfo {
        let recovery = Some(v1::ShardRecovery { number: recoveries, ..Default::default() });
        v1::ShardInfo { id: SHARD.0, recovery, ..Default::default() }
    }

    #[test]
    fn a_shard_that_is_founded_anew_passes_terms_that_no_sentinel_has_heard_of() {
        let term_after = |recoveries| {
            let disk = Logs(MemoryStore::new());
            disk.write_log(LogWrite { shard: SHARD, raft_id: RaftId(8), ..LogWrite::default() })
                .unwrap();
            let origin = Some(v1::ReplicaOrigin {
                raft_id: 8,
                last_index: 1,
                term: 2,
                ..Default::default()
            });
            let replica = v1::ReplicaInfo { raft_id: 9, origin, ..Default::default() };
            let found =
                find(&disk, &info(recoveries), &replica, false, EngineConfig::default(), None);
            found.unwrap().stored.unwrap().hard_state.term.0
        };
        assert!(term_after(1) > 2 + 1_000);
        assert!(term_after(2) > term_after(1) + 1_000);
    }

    #[test]
    fn a_founder_that_comes_after_others_have_left_joins() {
        let founder = |raft_id| v1::ReplicaInfo { raft_id, founding: true, ..Default::default() };
        let voters = |epoch, replicas| {
            let info =
                v1::ShardInfo { id: SHARD.0, term: 2, epoch, replicas, ..Default::default() };
            founding_voters(&info, &founder(6))
        };
        assert_eq!(voters(1, [4, 5, 6].map(founder).to_vec()), [4, 5, 6].map(RaftId));
        assert_eq!(voters(7, vec![founder(6)]), []);
    }

    /// A node may start with an old topology, or hear one from a sentinel that lags.
    #[test]
    fn a_topology_from_before_a_replica_does_not_cost_its_data() {
        let disk = Logs(MemoryStore::new());
        let write = LogWrite { shard: SHARD, raft_id: RaftId(8), ..LogWrite::default() };
        disk.0.clone().write(&[write], true).unwrap();
        let found = |raft_id| {
            let replica = v1::ReplicaInfo { raft_id, ..Default::default() };
            find(&disk, &info(0), &replica, false, EngineConfig::default(), None)
        };
        let Err(OpenError::Unloadable(refused)) = found(7) else { panic!("it is not reported") };
        assert!(refused.contains("replica r8 is here"), "{refused}");
        assert_eq!(found(8).unwrap().stored.unwrap().raft_id, RaftId(8));
        // Its successor takes the place.
        assert!(found(9).unwrap().stored.is_none());
        assert!(disk.load_log(SHARD).unwrap().0.is_none());
    }

    #[test]
    fn a_copy_that_had_gone_on_alone_does_not_learn_again_from_its_own_log() {
        let continues = |voters: &[u64]| {
            let disk = Logs(MemoryStore::new());
            let membership = v1::Membership { voters: voters.to_vec(), ..Default::default() };
            let reset =
                Some(holdfast_consensus::CheckpointMeta { membership, ..Default::default() });
            disk.write_log(LogWrite {
                shard: SHARD,
                raft_id: RaftId(1),
                reset,
                ..LogWrite::default()
            })
            .unwrap();
            let replica = v1::ReplicaInfo { raft_id: 3, continues: 1, ..Default::default() };
            find(&disk, &info(0), &replica, false, EngineConfig::default(), None)
                .unwrap()
                .stored
                .is_some()
        };
        assert!(continues(&[1, 2]) && !continues(&[1]));
    }

    #[test]
    fn a_replica_does_not_begin_anew_in_a_folder_from_before_it() {
        let disk = Logs(MemoryStore::new());
        let replica = v1::ReplicaInfo { raft_id: 9, ..Default::default() };
        let found = || find(&disk, &info(0), &replica, true, EngineConfig::default(), None);
        assert!(matches!(found(), Err(OpenError::Amnesia(_))));
        disk.write_log(LogWrite { shard: SHARD, raft_id: RaftId(8), ..LogWrite::default() })
            .unwrap();
        assert!(matches!(found(), Err(OpenError::Amnesia(_))));
        assert!(disk.load_log(SHARD).unwrap().0.is_some());
    }

    #[test]
    fn a_checkpoint_that_was_not_read_is_not_taken_for_lost() {
        let disk = Logs(MemoryStore::new());
        let checkpoint =
            holdfast_consensus::CheckpointMeta { index: LogIndex(9), ..Default::default() };
        let write = LogWrite {
            shard: SHARD,
            raft_id: RaftId(8),
            reset: Some(checkpoint),
            ..LogWrite::default()
        };
        disk.write_log(write).unwrap();
        let replica = v1::ReplicaInfo { raft_id: 8, ..Default::default() };
        let found = find(&disk, &info(0), &replica, false, EngineConfig::default(), None);
        assert!(matches!(found, Err(OpenError::Unloadable(_))));
    }

    #[test]
    fn nor_is_one_whose_description_was_not_read_either() {
        let folder = tempfile::tempdir().unwrap();
        for file in ["checkpoint-9.json", "checkpoint-9.rdb"] {
            std::fs::create_dir(folder.path().join(file)).unwrap();
        }
        let loaded = load_checkpoint(folder.path(), SHARD, LogIndex(9), EngineConfig::default());
        assert!(loaded.is_err_and(|error| may_pass(&error)));
    }
}
