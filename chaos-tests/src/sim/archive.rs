//! A store of backups: any replica archives into it under the run's faults, and at the end random moments are
//! restored from it. Each must have the digest that a replica had at that moment.
//!
//! Cutting, chaining and replaying pieces is the product's code; who is asked when is decided here.

use super::world::{Event, World};
use holdfast_backup::Manifest;
use holdfast_backup::archive::{Part, ShardLog, folder};
use holdfast_backup::rebuild::{Objects, ShardArchive};
use holdfast_proto::ids::{LogIndex, ShardId};
use std::collections::BTreeMap;
use std::io::Read;
use std::time::Duration;

const EVERY: Duration = Duration::from_millis(150);
/// Restored of each shard.
const MOMENTS: usize = 6;
const INVARIANT: &str = "a restored moment is what the replicas had";

/// What is in the store.
#[derive(Default)]
pub(crate) struct Archive {
    objects: BTreeMap<String, Vec<u8>>,
    shards: BTreeMap<ShardId, Stored>,
    pub(crate) clock_was_set: bool,
}

#[derive(Default)]
struct Stored {
    log: ShardLog,
    backups: Vec<Manifest>,
    /// Where the sentinels believe that the archive ends; `None`: a new leader has the store looked at.
    known: Option<(u64, u64)>,
}

impl Objects for Archive {
    fn open(&self, name: &str) -> anyhow::Result<Box<dyn Read + '_>> {
        Ok(Box::new(self.objects[name].as_slice()))
    }
}

impl World {
    pub(crate) fn archive_logs(&mut self) {
        for shard in (1..=self.plan.shards).map(ShardId) {
            let node = self.rng.below(self.machines.len() as u64) as usize;
            // The store may go away after any piece.
            let taken = if self.rng.chance(30) { self.rng.below(3) as usize } else { usize::MAX };
            self.archive_log(node, shard, taken);
            if self.rng.chance(10) {
                self.back_up(node, shard);
            }
        }
        self.after(EVERY, Event::Archive);
    }

    fn archive_log(&mut self, node: usize, shard: ShardId, taken: usize) -> Option<()> {
        let stored = self.archive.shards.entry(shard).or_default();
        let machine = Some(&self.machines[node]).filter(|machine| !machine.paused)?;
        let end = stored.known.or_else(|| stored.log.end());
        let pieces =
            machine.process.as_ref()?.archive(shard, end, super::machine::right_ms(self.now))?;
        let mut end = None;
        for (piece, content) in pieces.into_iter().take(taken) {
            self.archive
                .objects
                .insert(format!("{}/{}", folder("", shard.0), piece.name()), content);
            stored.log.pieces.push(piece);
            end = Some((piece.last, piece.term));
        }
        // After an answer that is lost, others archive the same entries in other pieces.
        let end = end.filter(|_| self.rng.chance(80))?;
        stored.known = self.rng.chance(90).then_some(end);
        for machine in &self.machines {
            machine.set_clock(self.now);
            machine
                .process
                .iter()
                .for_each(|process| process.note_archived(shard, LogIndex(end.0)));
        }
        Some(())
    }

    fn back_up(&mut self, node: usize, shard: ShardId) -> Option<()> {
        let (part, content) = self.machines[node].process.as_ref()?.back_up(shard)?;
        let id = self.archive.objects.len().to_string();
        let backup = Manifest { id, shards: vec![part], ..Manifest::default() };
        self.archive.objects.insert(backup.object_name(&backup.shards[0]), content);
        self.archive.shards.entry(shard).or_default().backups.push(backup);
        Some(())
    }

    pub(crate) fn check_archive(&mut self) {
        for shard in (1..=self.plan.shards).map(ShardId) {
            for node in 0..self.machines.len() {
                self.archive_log(node, shard, usize::MAX);
            }
            for _ in 0..MOMENTS {
                if let Err(error) = self.restore_some_moment(shard) {
                    self.oracle.report(INVARIANT, format!("{shard}: {error:#}"));
                }
            }
        }
    }

    fn restore_some_moment(&mut self, shard: ShardId) -> anyhow::Result<()> {
        let stored = &self.archive.shards[&shard];
        let backup = stored.backups.get(self.rng.below(stored.backups.len() as u64 + 1) as usize);
        let backup = backup.filter(|backup| {
            self.oracle.stands(shard, backup.shards[0].index, backup.shards[0].term)
        });
        let chain = stored.log.after_checkpoint(backup.map(|backup| &backup.shards[0]));
        let mut states = self.oracle.states(shard);
        // Before a gap it may end with entries that were lost, in whose place the replicas have others.
        let stands = |part: &Part| self.oracle.stands(shard, part.piece.last, part.piece.term);
        let standing = chain.iter().rposition(stands).map_or(0, |last| last + 1);
        states.retain(|(index, ..)| {
            chain[..standing].iter().any(|part| (part.first..=part.last).contains(index))
        });
        if states.is_empty() {
            return Ok(());
        }
        let (index, digest, time_ms) = states[self.rng.below(states.len() as u64) as usize];
        let archive = ShardArchive { objects: &self.archive, cluster_id: "", shard: shard.0 };
        // Where the clock was set, a moment may come twice: then only an entry names a state.
        let time_ms = time_ms.filter(|_| !self.archive.clock_was_set);
        let replay = archive.rebuild(backup, &chain, |at, at_ms, _| {
            time_ms.map_or(at > index, |end_ms| at_ms > end_ms)
        })?;
        anyhow::ensure!(
            replay.engine().digest() == digest,
            "another state after entry {index}, at {time_ms:?}"
        );
        self.totals.restored += 1;
        Ok(())
    }
}
