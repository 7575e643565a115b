//! Where an executor's checkpoints go to and come from: files, or the disk of the simulation.

use crate::storage::checkpoint_files::{self, CheckedReader, CheckpointFile, Writer};
use crate::storage::loads::Loads;
use crate::storage::marker::{Life, Marker, Saving};
use crate::storage::trial_load::{self, Contents, Verdict};
use anyhow::Context;
use bytes::{Buf as _, Bytes};
use crossbeam_channel::Receiver;
use holdfast_engine::{CheckpointSummary, Engine, EngineConfig};
use holdfast_platform::faults;
use holdfast_platform::room::Earmark;
use holdfast_platform::sync::lock;
use holdfast_proto::ids::{LogIndex, RaftId, ShardId};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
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
    pub(crate) contents: Contents,
    pub(crate) marker: Marker,
}

/// A part of a checkpoint on its way to the disk.
pub(crate) enum Slice {
    Bytes(Vec<u8>),
    /// The last one: what the checkpoint is a state of.
    End(LogIndex),
}

/// What is found about a checkpoint outside of its executor.
pub(crate) enum CheckpointEvent {
    Ended(Result<CheckpointFile, String>),
    /// It was given up because it would not load, for this reason.
    Unloadable(String),
    /// The file of this checkpoint is not what was written: another one must take its place.
    Damaged(LogIndex),
    /// The file of the recorded checkpoint is not there. Said again and again.
    Gone(LogIndex),
}

pub(crate) type Listener = Box<dyn Fn(CheckpointEvent) + Send>;

/// A state on its way back into memory. Dropped, it is gone.
pub(crate) trait Scratch: Send {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<()>;

    /// Before the state is dropped: an error if what was written would not load.
    fn try_load(&self, _contents: Contents) -> std::io::Result<()> {
        Ok(())
    }

    fn load(&self, config: EngineConfig) -> anyhow::Result<Engine>;
}

impl Scratch for Writer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        Self::write(self, bytes)
    }

    fn try_load(&self, contents: Contents) -> std::io::Result<()> {
        match trial_load::run(self.read_back()?, contents, holdfast_platform::memory::unused) {
            Verdict::Unloadable(_) => Err(std::io::Error::other("it would not load")),
            Verdict::Loads | Verdict::Untried => Ok(()),
        }
    }

    fn load(&self, config: EngineConfig) -> anyhow::Result<Engine> {
        let file = self.read_back().context("open the state being defragmented")?;
        Engine::load(config, Growing(file)).context("load the state being defragmented")
    }
}

/// Where checkpoints are written to and loaded from, and what an executor is doing is marked.
pub(crate) trait CheckpointDisk: Send + Sync {
    /// Writes the slices to come; `listener` is told how it ended, unless they end without
    /// [`Slice::End`].
    fn write(
        &self,
        target: Target,
        slices: Receiver<Slice>,
        listener: Listener,
    ) -> std::io::Result<()>;

    /// Loads the checkpoint at `index`, every byte checked.
    fn load(
        &self,
        folder: &Path,
        shard: ShardId,
        index: LogIndex,
        config: EngineConfig,
    ) -> anyhow::Result<Engine>;

    /// For about so many bytes. Checkpoints before the `recorded` one may go if room is needed.
    fn scratch(
        &self,
        folder: &Path,
        recorded: LogIndex,
        expected_len: u64,
    ) -> std::io::Result<Box<dyn Scratch>>;

    /// Reads the checkpoint at `index` back; `listener` is told if it is damaged or gone.
    fn scrub(&self, folder: &Path, shard: ShardId, index: LogIndex, listener: Listener);

    /// The length of the checkpoint at `index`, if that is known.
    fn len_bytes(&self, _folder: &Path, _index: LogIndex) -> Option<u64> {
        None
    }

    /// The crash marker of a replica that begins to run.
    fn marker(&self, folder: &Path, raft_id: RaftId) -> Marker;
}

/// The real one: files, each written by a thread of its own.
pub(crate) struct Files;

impl CheckpointDisk for Files {
    fn write(
        &self,
        target: Target,
        slices: Receiver<Slice>,
        listener: Listener,
    ) -> std::io::Result<()> {
        let thread = std::thread::Builder::new().name(format!("checkpoint-{}", target.shard));
        thread.spawn(move || write_slices(&target, &slices, &listener)).map(drop)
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

    fn scratch(
        &self,
        folder: &Path,
        recorded: LogIndex,
        expected_len: u64,
    ) -> std::io::Result<Box<dyn Scratch>> {
        checkpoint_files::make_room(folder, recorded, expected_len)?;
        Ok(Box::new(Writer::create(folder, "repacked")?))
    }

    fn scrub(&self, folder: &Path, shard: ShardId, index: LogIndex, listener: Listener) {
        /// The logs are on the same disk.
        static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
        let folder = folder.to_owned();
        let scrub = move || {
            let _turn = lock(&ONE_AT_A_TIME);
            match checkpoint_files::is_sound(&folder, index) {
                Ok(true) => {}
                Ok(false) => listener(CheckpointEvent::Damaged(index)),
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

    fn marker(&self, folder: &Path, raft_id: RaftId) -> Marker {
        let found = Life::of_this_process().and_then(|life| Ok((Marker::of_folder(folder)?, life)));
        let (marker, life) = found.unwrap_or_else(|error| {
            tracing::warn!(%error, "if a record ends this process, the next one will not know which");
            (Marker::in_memory(), Life::default())
        });
        marker.open(raft_id, life);
        marker
    }
}

fn write_slices(target: &Target, slices: &Receiver<Slice>, listener: &Listener) {
    match try_write(target, slices) {
        Ok(file) => listener(CheckpointEvent::Ended(Ok(file))),
        Err(Failure::Aborted) => target.earmark.set(0),
        Err(Failure::Disk(why)) => listener(CheckpointEvent::Ended(Err(why.to_string()))),
        Err(Failure::Unloadable(why)) => listener(CheckpointEvent::Unloadable(why)),
    }
}

/// Why no checkpoint has come of the slices.
enum Failure {
    /// The executor gave it up.
    Aborted,
    Disk(std::io::Error),
    Unloadable(String),
}

fn try_write(target: &Target, slices: &Receiver<Slice>) -> Result<CheckpointFile, Failure> {
    let writer = begin_file(target).map_err(Failure::Disk)?;
    let mut passing = Passing { target, slices, writer, unread: Bytes::new(), end: None };
    let verdict = trial_load::run(&mut passing, target.contents, holdfast_platform::memory::unused);
    target.marker.set_saving(Saving::TrialLoad, false);
    match verdict {
        Verdict::Unloadable(found) if !matches!(passing.end, Some(Err(_))) => {
            return Err(Failure::Unloadable(found.explain(&target.folder)));
        }
        Verdict::Untried => {
            tracing::info!(shard = %target.shard, "memory is too short to load this checkpoint on trial");
        }
        Verdict::Loads | Verdict::Unloadable(_) => {}
    }
    loop {
        match passing.end {
            Some(end) => return passing.writer.finish(end?).map_err(Failure::Disk),
            None => passing.write_next(),
        }
    }
}

fn begin_file(target: &Target) -> std::io::Result<Writer> {
    /// The thread of one that was given up may still be at its file.
    static BEGUN: AtomicU64 = AtomicU64::new(0);
    let privileged_bytes =
        checkpoint_files::make_room(&target.folder, target.recorded, target.expected_len)?;
    let kind = format!("taken-{}", BEGUN.fetch_add(1, Ordering::Relaxed));
    let mut writer = Writer::create(&target.folder, &kind)?;
    writer.privileged_bytes = privileged_bytes;
    Ok(writer)
}

/// Slices on their way into a file, which can be read as they pass.
struct Passing<'a> {
    target: &'a Target,
    slices: &'a Receiver<Slice>,
    writer: Writer,
    unread: Bytes,
    end: Option<Result<LogIndex, Failure>>,
}

impl Passing<'_> {
    fn write_next(&mut self) {
        let slice = self.slices.recv();
        self.target.earmark.set(self.target.expected_len.saturating_sub(self.writer.len_bytes()));
        match slice {
            Ok(Slice::Bytes(mut bytes)) => {
                faults::miswrite(&mut bytes);
                match self.writer.write(&bytes) {
                    Ok(()) => self.unread = bytes.into(),
                    Err(error) => self.end = Some(Err(Failure::Disk(error))),
                }
            }
            Ok(Slice::End(index)) => self.end = Some(Ok(index)),
            Err(_) => self.end = Some(Err(Failure::Aborted)),
        }
    }
}

impl Read for Passing<'_> {
    fn read(&mut self, out: &mut [u8]) -> std::io::Result<usize> {
        // A kill that comes while it waits is not the loader's doing.
        self.target.marker.set_saving(Saving::TrialLoad, false);
        while self.unread.is_empty() && self.end.is_none() {
            self.write_next();
        }
        self.target.marker.set_saving(Saving::TrialLoad, true);
        faults::strike(b"trial-load", || true);
        let len = out.len().min(self.unread.len());
        self.unread.copy_to_slice(&mut out[..len]);
        Ok(len)
    }
}

/// Loads the checkpoint at `index`, every byte checked.
pub(crate) fn load_checkpoint(
    folder: &Path,
    shard: ShardId,
    index: LogIndex,
    config: EngineConfig,
) -> anyhow::Result<Engine> {
    let file = checkpoint_files::list(folder).map_err(anyhow::Error::from).and_then(|files| {
        let file = files.into_iter().find(|file| file.index == index);
        file.with_context(|| format!("{shard}: there is no whole checkpoint at {index}"))
    });
    file.and_then(|file| load_described(folder, shard, file, config.clone())).or_else(|error| {
        // It may be the description that is damaged. The checkpoint has a checksum of its own.
        let file = match checkpoint_files::misdescribed(folder, index) {
            Ok(Some(file)) => file,
            Err(unread) if unread.kind() != std::io::ErrorKind::NotFound => return Err(unread.into()),
            _ => return Err(error),
        };
        // Any RDB file would load.
        if let Err(unread) = CheckpointSummary::read(std::fs::File::open(checkpoint_files::rdb_path(folder, index))?) {
            let unread = anyhow::Error::from(unread);
            let mut causes = unread.chain().filter_map(|cause| cause.downcast_ref::<std::io::Error>());
            // To seek before the start of a short file is invalid; any other refusal of the system may pass.
            let may_pass = causes.any(|it| it.raw_os_error().is_some() && it.kind() != std::io::ErrorKind::InvalidInput);
            return Err(if may_pass { unread } else { error });
        }
        let engine = load_described(folder, shard, file, config)?;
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
        holdfast_memory::grow_ahead();
        self.0.read(out)
    }
}
