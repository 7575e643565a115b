//! A restore for practice: the backup before and the log since must give the state that a backup has.
//!
//! The two states come from different objects, and mostly from different replicas. Equal digests prove both backups,
//! the log between them, and the code that restores.

use crate::archive::Part;
use crate::rebuild::{Objects, ShardArchive, Vault};
use crate::{Manifest, ShardPart};
use anyhow::ensure;
use holdfast_engine::replay::ReplayError;
use std::cell::Cell;
use std::io::{self, Read};

/// How far a drill could go with a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// It was given up for want of memory.
    TooLarge,
    /// An engine loads it. No archived log leads there.
    Loaded,
    /// The log leads to a state with the same digest.
    Compared,
}

/// Drills one shard of a backup, with one engine in memory at a time. Blocks.
///
/// `has_room` is asked at each read and each record: the shard may have been much larger before the backup than in it.
pub fn run(
    vault: &Vault,
    backup: &Manifest,
    part: &ShardPart,
    has_room: &dyn Fn() -> bool,
) -> anyhow::Result<Proof> {
    let watched = Watched { vault, has_room, is_given_up: Cell::new(false) };
    let proof = prove(&watched, backup, part);
    if watched.is_given_up.get() { Ok(Proof::TooLarge) } else { proof }
}

fn prove(watched: &Watched<'_>, backup: &Manifest, part: &ShardPart) -> anyhow::Result<Proof> {
    let (vault, cluster_id, shard) = (watched.vault, backup.cluster_id.as_str(), part.shard);
    let archive = ShardArchive { objects: watched, cluster_id, shard };
    let digest = archive.load(backup)?.digest();
    let mut backups = vault.runtime.block_on(vault.store.manifests(cluster_id))?;
    let mut log = vault.runtime.block_on(vault.store.log_within_memory(cluster_id, shard))?;
    archive.keep_own(&part.founding, &mut backups, &mut log);
    let before = backups
        .iter()
        .rfind(|before| before.part(shard).is_some_and(|before| before.index < part.index));
    let chain = log.after_checkpoint(before.and_then(|before| before.part(shard)));
    if chain.last().is_none_or(|last| last.last < part.index) {
        return Ok(Proof::Loaded);
    }
    let replay =
        archive.rebuild(before, &chain, |index, _, _| index > part.index || !watched.goes_on());
    let replay = match replay {
        Err(error) if error.downcast_ref().is_some_and(is_refusal) => return Ok(Proof::Loaded),
        Err(_) if is_pruned(vault, backup, before, shard, &chain)? => return Ok(Proof::Loaded),
        replay => replay?,
    };
    ensure!(
        replay.engine().digest() == digest,
        "the archived log of shard {shard} leads to another state than backup {} has",
        backup.id
    );
    Ok(Proof::Compared)
}

/// Whether the way to a backup has been pruned since it was listed: the very backup that is drilled sets that off.
fn is_pruned(
    vault: &Vault,
    backup: &Manifest,
    before: Option<&Manifest>,
    shard: u32,
    chain: &[Part],
) -> anyhow::Result<bool> {
    let backups = vault.runtime.block_on(vault.store.manifests(&backup.cluster_id))?;
    let log = vault.runtime.block_on(vault.store.log_within_memory(&backup.cluster_id, shard))?;
    Ok(before.is_some_and(|before| backups.iter().all(|it| it.id != before.id))
        || chain.first().is_some_and(|first| !log.pieces.contains(&first.piece)))
}

/// A log that is whole, and that no restore would go through, is no damage.
fn is_refusal(error: &ReplayError) -> bool {
    !matches!(error, ReplayError::Unreadable { .. })
}

/// A store whose objects break off once there is no room.
struct Watched<'a> {
    vault: &'a Vault,
    has_room: &'a dyn Fn() -> bool,
    is_given_up: Cell<bool>,
}

impl Watched<'_> {
    fn goes_on(&self) -> bool {
        if !(self.has_room)() {
            self.is_given_up.set(true);
        }
        !self.is_given_up.get()
    }
}

impl Objects for Watched<'_> {
    fn open(&self, name: &str) -> anyhow::Result<Box<dyn Read + '_>> {
        Ok(Box::new(WatchedObject { object: self.vault.open(name)?, watched: self }))
    }
}

struct WatchedObject<'a> {
    object: Box<dyn Read + 'a>,
    watched: &'a Watched<'a>,
}

impl Read for WatchedObject<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if !self.watched.goes_on() {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        self.object.read(out)
    }
}
