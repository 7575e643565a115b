//! A log that is applied outside of an executor: the archive of a lost copy, or the log of a former one.
//!
//! The replica that wrote it has been repacked on the way. Without the same, a node of its size would be killed at each try.

use crate::storage::checkpoint_disk::Scratch;
use crate::storage::checkpoint_files::Writer;
use anyhow::Context;
use holdfast_backup::agent::restore::NotRepacked;
use holdfast_engine::Engine;
use holdfast_engine::replay::Replay;
use holdfast_memory as memory;
use holdfast_memory::packing::{Footprint, Packing};
use holdfast_platform::bridge;
use holdfast_proto::ids::ShardId;
use std::path::Path;

pub(crate) struct LongReplay<'a> {
    /// For a file of the state's size.
    folder: &'a Path,
    shard: ShardId,
    /// From the first entry on.
    packing: Option<Packing>,
}

impl<'a> LongReplay<'a> {
    pub(crate) fn new(folder: &'a Path, shard: ShardId) -> Self {
        Self { folder, shard, packing: None }
    }

    pub(crate) fn apply(
        &mut self,
        replay: &mut Replay,
        index: u64,
        entry: &[u8],
    ) -> anyhow::Result<()> {
        let packing = self.packing.get_or_insert_with(|| Packing::of(footprint(replay.engine())));
        replay.apply(index, entry, |_, _| false).inspect_err(|error| {
            if error.needs_bridge() {
                tracing::error!("{}", bridge::take_over("a log that is replayed"));
            }
        })?;
        let Some(limit) = memory::limit_bytes() else { return Ok(()) };
        let engine = replay.engine();
        packing.look(footprint(engine), limit);
        let is_due = memory::waste().is_some() && packing.has_changed(footprint(engine));
        if is_due && Packing::has_room(engine.staged_bytes(), limit) {
            self.repack(replay).context(NotRepacked)?;
            self.packing = None;
        }
        Ok(())
    }

    fn repack(&self, replay: &mut Replay) -> anyhow::Result<()> {
        let shard = self.shard;
        tracing::warn!(%shard, "deleted values have fragmented the memory: the state is defragmented");
        let written = std::fs::create_dir_all(self.folder)
            .and_then(|()| Writer::create(self.folder, &format!("repacked-{shard}")))
            .and_then(|mut writer| replay.write_file(|slice| writer.write(slice)).map(|()| writer));
        // The memory may do all the same, and the disk for the final state.
        let Ok(writer) = written.inspect_err(
            |error| tracing::error!(%shard, %error, "the state cannot be defragmented"),
        ) else {
            return Ok(());
        };
        replay.reload(|config| {
            memory::trim();
            Scratch::load(&writer, config)
        })?;
        memory::note_repacked();
        memory::look();
        Ok(())
    }
}

pub(crate) fn footprint(engine: &Engine) -> Footprint {
    Footprint { growth: engine.growth(), used: engine.memory_used() as u64 }
}
