//! Where an executor's checkpoints go to and come from: files, or the disk of the simulation.

use crate::checkpoint_files::{self, CheckedReader, CheckpointFile, Writer};
use crate::loads::Loads;
use crate::lock::lock;
use crate::mailbox::Mailbox;
use crate::mark::{Life, Mark};
use crate::messages::ToExecutor;
use anyhow::Context;
use crossbeam_channel::Receiver;
use holdfast_engine::{CheckpointSummary, Engine, EngineConfig};
use holdfast_platform::room::Earmark;
use holdfast_proto::ids::{LogIndex, RaftId, ShardId};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Instant;

/// Where a checkpoint goes.
pub(crate) struct Target {
    pub(crate) folder: PathBuf,
    pub(crate) shard: ShardId,
    /// The last one that the log records: what is older may go if room is needed.
    pub(crate) recorded: LogIndex,
    pub(crate) expected_len: u64,
    /// Is kept at what is still to be written.
    pub(crate) earmark: Arc<Earmark>,
}

/// A part of a checkpoint on its way to the disk.
pub(crate) enum Slice {
    Bytes(Vec<u8>),
    /// The last one: what the checkpoint is a state of.
    End(LogIndex),
}

/// Where checkpoints are written to and loaded from, and what an executor is doing is marked.
pub(crate) trait CheckpointDisk: Send + Sync {
    /// Writes the slices to come; `inbox` is told how it ended, unless they end without
    /// [`Slice::End`].
    fn write(
        &self,
        target: Target,
        slices: Receiver<Slice>,
        inbox: Mailbox<ToExecutor>,
    ) -> std::io::Result<()>;

    /// Loads the checkpoint at `index`, every byte checked.
    fn load(
        &self,
        folder: &Path,
        shard: ShardId,
        index: LogIndex,
        config: EngineConfig,
    ) -> anyhow::Result<Engine>;

    /// Reads the checkpoint at `index` back; `inbox` is told if it is damaged or gone.
    fn scrub(&self, folder: &Path, shard: ShardId, index: LogIndex, inbox: Mailbox<ToExecutor>);

    /// The length of the checkpoint at `index`, if that is known.
    fn len_bytes(&self, _folder: &Path, _index: LogIndex) -> Option<u64> {
        None
    }

    /// The mark of a replica that goes on after `applied`.
    fn mark(&self, folder: &Path, raft_id: RaftId, applied: LogIndex) -> Mark;
}

/// The real one: files, each written by a thread of its own.
pub(crate) struct Files;

impl CheckpointDisk for Files {
    fn write(
        &self,
        target: Target,
        slices: Receiver<Slice>,
        inbox: Mailbox<ToExecutor>,
    ) -> std::io::Result<()> {
        let thread = std::thread::Builder::new().name(format!("checkpoint-{}", target.shard));
        thread.spawn(move || write_slices(&target, &slices, &inbox)).map(drop)
    }

    fn load(
        &self,
        folder: &Path,
        shard: ShardId,
        index: LogIndex,
        config: EngineConfig,
    ) -> anyhow::Result<Engine> {
        load_checkpoint(folder, shard, index, config)
    }

    fn scrub(&self, folder: &Path, shard: ShardId, index: LogIndex, inbox: Mailbox<ToExecutor>) {
        /// The logs are on the same disk.
        static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
        let folder = folder.to_owned();
        let scrub = move || {
            let _turn = lock(&ONE_AT_A_TIME);
            match checkpoint_files::is_sound(&folder, index) {
                Ok(true) => {}
                Ok(false) => inbox.send(ToExecutor::CheckpointDamaged(index)),
                Err(error) => tracing::warn!(%shard, %error, "a checkpoint cannot be opened"),
            }
        };
        if let Err(error) = std::thread::Builder::new().name(format!("scrub-{shard}")).spawn(scrub)
        {
            tracing::warn!(%shard, %error, "a checkpoint is not read back this time");
        }
    }

    fn len_bytes(&self, folder: &Path, index: LogIndex) -> Option<u64> {
        let file = std::fs::metadata(checkpoint_files::rdb_path(folder, index));
        file.ok().map(|file| file.len())
    }

    fn mark(&self, folder: &Path, raft_id: RaftId, applied: LogIndex) -> Mark {
        let found = Life::of_this_process().and_then(|life| Ok((Mark::of_folder(folder)?, life)));
        let (mark, life) = found.unwrap_or_else(|error| {
            tracing::warn!(%error, "if a record ends this process, the next one will not know which");
            (Mark::forgetful(), Life::default())
        });
        mark.open(raft_id, life, applied);
        mark
    }
}

fn write_slices(target: &Target, slices: &Receiver<Slice>, inbox: &Mailbox<ToExecutor>) {
    match try_write(target, slices) {
        Ok(Some(file)) => inbox.send(ToExecutor::CheckpointEnded(Ok(file))),
        Ok(None) => target.earmark.set(0),
        Err(error) => inbox.send(ToExecutor::CheckpointEnded(Err(error.to_string()))),
    }
}

/// `None`: the executor gave the checkpoint up.
fn try_write(target: &Target, slices: &Receiver<Slice>) -> std::io::Result<Option<CheckpointFile>> {
    let privileged_bytes =
        checkpoint_files::make_room(&target.folder, target.recorded, target.expected_len)?;
    let mut writer = Writer::create(&target.folder, "taken")?;
    writer.privileged_bytes = privileged_bytes;
    while let Ok(slice) = slices.recv() {
        target.earmark.set(target.expected_len.saturating_sub(writer.len_bytes()));
        match slice {
            Slice::Bytes(bytes) => writer.write(&bytes)?,
            Slice::End(index) => return writer.finish(index).map(Some),
        }
    }
    Ok(None)
}

/// Loads the checkpoint at `index`, every byte checked.
pub(crate) fn load_checkpoint(
    folder: &Path,
    shard: ShardId,
    index: LogIndex,
    config: EngineConfig,
) -> anyhow::Result<Engine> {
    let file = checkpoint_files::list(folder)?.into_iter().find(|file| file.index == index);
    let file = file.with_context(|| format!("{shard}: there is no whole checkpoint at {index}"));
    file.and_then(|file| load_described(folder, shard, file, config.clone())).or_else(|error| {
        // It may be the description that is damaged. The checkpoint has a checksum of its own.
        let Ok(Some(file)) = checkpoint_files::misdescribed(folder, index) else {
            return Err(error);
        };
        // Any RDB file would load.
        if CheckpointSummary::read(std::fs::File::open(checkpoint_files::rdb_path(folder, index))?).is_err() {
            return Err(error);
        }
        let engine = load_described(folder, shard, file, config).map_err(|_| error)?;
        let described = checkpoint_files::describe(folder, file);
        tracing::warn!(%shard, %index, ?described, "the checkpoint is whole, and is described again");
        Ok(engine)
    })
}

fn load_described(
    folder: &Path,
    shard: ShardId,
    file: CheckpointFile,
    config: EngineConfig,
) -> anyhow::Result<Engine> {
    let (begun, index) = (Instant::now(), file.index);
    let load = || load_file(folder, &file, config);
    let engine = match Life::of_this_process().and_then(|life| Loads::of(folder, life)) {
        Ok(loads) => loads.watch(load),
        Err(error) => {
            tracing::warn!(%shard, %error, "if the checkpoint ends this process, the next one will not know");
            load()
        }
    };
    let engine = engine.with_context(|| format!("{shard}: load the checkpoint at {index}"))?;
    let ms = begun.elapsed().as_millis() as u64;
    tracing::info!(%shard, %index, bytes = file.len_bytes, ms, "checkpoint loaded");
    Ok(engine)
}

fn load_file(folder: &Path, file: &CheckpointFile, config: EngineConfig) -> anyhow::Result<Engine> {
    let mut reader = CheckedReader::open(folder, file)?;
    let engine = Engine::load(config, Growing(&mut reader))?;
    reader.verify()?;
    Ok(engine)
}

/// What is read through it will be kept.
struct Growing<R>(R);

impl<R: Read> Read for Growing<R> {
    fn read(&mut self, out: &mut [u8]) -> std::io::Result<usize> {
        crate::allocator::grow_ahead();
        self.0.read(out)
    }
}
