//! The checkpoints of a simulated machine: files in memory, written when the simulation says so.

use crate::storage::checkpoint_disk::{
    CheckpointDisk, CheckpointEvent, Listener, Scratch, Slice, Target,
};
use crate::storage::checkpoint_files::CheckpointFile;
use crate::storage::marker::{Life, Marker};
use anyhow::Context;
use crossbeam_channel::Receiver;
use holdfast_engine::{Engine, EngineConfig};
use holdfast_platform::room::Room;
use holdfast_platform::sync::lock;
use holdfast_proto::ids::{LogIndex, RaftId, ShardId};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};

/// The checkpoints on a machine's disk; clones share them.
#[derive(Clone, Default)]
pub struct SimCheckpoints {
    pub(super) files: Arc<Mutex<BTreeMap<(ShardId, LogIndex), SimFile>>>,
    jobs: Arc<Mutex<Vec<Job>>>,
    /// What the executors were doing.
    pub(super) marks: Arc<Mutex<BTreeMap<RaftId, Marker>>>,
    /// The behaviour level of the build that loads them; `None`: this one's.
    pub(super) level: Option<u16>,
}

#[derive(Clone)]
pub(super) struct SimFile {
    pub(super) bytes: Vec<u8>,
    pub(super) crc32: u32,
}

/// A checkpoint being written.
struct Job {
    shard: ShardId,
    slices: Receiver<Slice>,
    listener: Listener,
    bytes: Vec<u8>,
}

impl SimCheckpoints {
    /// What is on the disk.
    pub fn list(&self) -> Vec<(ShardId, LogIndex, usize)> {
        lock(&self.files).iter().map(|(at, file)| (at.0, at.1, file.bytes.len())).collect()
    }

    /// Flips a bit of a file; it stays unnoticed until the file is read.
    pub fn flip(&self, shard: ShardId, index: LogIndex, bit: u64) {
        if let Some(file) = lock(&self.files).get_mut(&(shard, index))
            && !file.bytes.is_empty()
        {
            let at = (bit / 8) as usize % file.bytes.len();
            file.bytes[at] ^= 1 << (bit % 8);
        }
    }

    pub(super) fn read(&self, shard: ShardId, index: LogIndex) -> Option<SimFile> {
        lock(&self.files).get(&(shard, index)).cloned()
    }

    /// A pulled checkpoint becomes durable.
    pub fn save(&self, shard: ShardId, index: LogIndex, bytes: Vec<u8>) {
        let crc32 = crc32fast::hash(&bytes);
        lock(&self.files).insert((shard, index), SimFile { bytes, crc32 });
    }

    /// All that are older than the recorded one. The product keeps a spare one while it has room, which would hide
    /// that one is removed too early.
    pub(super) fn remove_old(&self, shard: ShardId, recorded: LogIndex) {
        lock(&self.files).retain(|at, _| at.0 != shard || at.1 >= recorded);
    }

    pub(super) fn remove_all(&self, shard: ShardId) {
        lock(&self.files).retain(|at, _| at.0 != shard);
        // A file that is being written goes with its folder.
        lock(&self.jobs).retain(|job| job.shard != shard);
    }

    /// The process died: what was being written is of no use any more, but takes so many bytes.
    pub fn abandon_jobs(&self) -> u64 {
        lock(&self.jobs).drain(..).map(|job| job.bytes.len() as u64).sum()
    }

    /// The machine lost power: what executors were doing is forgotten.
    pub fn forget_marks(&self) {
        lock(&self.marks).clear();
    }

    /// Checkpoints being written.
    pub fn is_writing(&self) -> bool {
        !lock(&self.jobs).is_empty()
    }

    /// The disk's share: takes the slices that wait, ends what is whole, and gives up what does not fit.
    /// True if one ended.
    pub fn work(&self, room: &Room) -> bool {
        let mut jobs = lock(&self.jobs);
        let before = jobs.len();
        jobs.retain_mut(|job| {
            loop {
                match job.slices.try_recv() {
                    Ok(Slice::Bytes(bytes)) if room.left_for_checkpoints() < bytes.len() as u64 => {
                        room.note_left(room.left() + job.bytes.len() as u64);
                        let failed = Err("no space left on device".to_owned());
                        (job.listener)(CheckpointEvent::Ended(failed));
                        return false;
                    }
                    Ok(Slice::Bytes(bytes)) => {
                        room.note_left(room.left() - bytes.len() as u64);
                        job.bytes.extend_from_slice(&bytes);
                    }
                    Ok(Slice::End(index)) => {
                        let bytes = std::mem::take(&mut job.bytes);
                        let (len_bytes, crc32) = (bytes.len() as u64, crc32fast::hash(&bytes));
                        lock(&self.files).insert((job.shard, index), SimFile { bytes, crc32 });
                        let file = CheckpointFile { index, len_bytes, crc32 };
                        (job.listener)(CheckpointEvent::Ended(Ok(file)));
                        return false;
                    }
                    Err(crossbeam_channel::TryRecvError::Empty) => return true,
                    Err(crossbeam_channel::TryRecvError::Disconnected) => return false,
                }
            }
        });
        jobs.len() < before
    }
}

impl Scratch for Vec<u8> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.extend_from_slice(bytes);
        Ok(())
    }

    fn load(&self, config: EngineConfig) -> anyhow::Result<Engine> {
        // The running build has just written it.
        Ok(Engine::load(EngineConfig { level_max: u16::MAX, ..config }, &self[..])?)
    }
}

impl CheckpointDisk for SimCheckpoints {
    fn scratch(&self, _: &Path, _: LogIndex, _: u64) -> std::io::Result<Box<dyn Scratch>> {
        Ok(Box::new(Vec::new()))
    }

    fn write(
        &self,
        target: Target,
        slices: Receiver<Slice>,
        listener: Listener,
    ) -> std::io::Result<()> {
        lock(&self.jobs).push(Job { shard: target.shard, slices, listener, bytes: Vec::new() });
        Ok(())
    }

    fn load(
        &self,
        _folder: &Path,
        shard: ShardId,
        index: LogIndex,
        config: EngineConfig,
    ) -> anyhow::Result<Engine> {
        let files = lock(&self.files);
        let file = files.get(&(shard, index));
        let file = file.with_context(|| format!("{shard}: no whole checkpoint at {index}"))?;
        anyhow::ensure!(crc32fast::hash(&file.bytes) == file.crc32, "the checkpoint is damaged");
        let level_max = self.level.unwrap_or(config.level_max);
        Ok(Engine::load(EngineConfig { level_max, ..config }, &file.bytes[..])?)
    }

    fn scrub(&self, _folder: &Path, shard: ShardId, index: LogIndex, listener: Listener) {
        if self.read(shard, index).is_some_and(|file| crc32fast::hash(&file.bytes) != file.crc32) {
            listener(CheckpointEvent::Damaged(index));
        }
    }

    fn marker(&self, _folder: &Path, raft_id: RaftId) -> Marker {
        let marker = lock(&self.marks).entry(raft_id).or_insert_with(Marker::in_memory).clone();
        marker.open(raft_id, Life::default());
        marker
    }
}
