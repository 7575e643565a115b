//! What a simulated node gives to the store of backups, and takes from it.

use super::SimNode;
use crate::host::open::ReplicaDisk as _;
use anyhow::Context;
use holdfast_backup::agent::archiver::{follow, term_at, write_piece};
use holdfast_backup::archive::{Heading, Piece};
use holdfast_backup::origin::{self, Share};
use holdfast_backup::rebuild::Objects;
use holdfast_backup::{Manifest, ShardPart};
use holdfast_engine::{CheckpointSummary, Engine};
use holdfast_platform::sync::lock;
use holdfast_proto::ids::{LogIndex, ShardId, Term};
use holdfast_proto::v1;
use std::collections::BTreeMap;
use std::io::{Cursor, Read};
use std::sync::{Arc, Mutex};

/// Small, so that an order makes several pieces.
const PIECE_BYTES: u64 = 2_000;

/// Backups of one shard each, by their ids, from which instances are filled; clones share them.
#[derive(Clone, Default)]
pub struct SimBackups(Arc<Mutex<BTreeMap<String, Stored>>>);

struct Stored {
    manifest: Manifest,
    checkpoint: Vec<u8>,
}

impl Objects for Stored {
    fn open(&self, _: &str) -> anyhow::Result<Box<dyn Read + '_>> {
        Ok(Box::new(&self.checkpoint[..]))
    }
}

impl SimBackups {
    /// Takes what [`SimNode::back_up`] gives.
    pub fn add(&self, id: &str, (part, checkpoint): (ShardPart, Vec<u8>)) {
        let manifest = Manifest { id: id.to_owned(), shards: vec![part], ..Manifest::default() };
        lock(&self.0).insert(id.to_owned(), Stored { manifest, checkpoint });
    }

    /// As a node finds it.
    pub fn find_origin(&self, id: &str) -> anyhow::Result<v1::Origin> {
        let all = lock(&self.0);
        let stored = all.get(id).context("there is no such backup")?;
        origin::pin(
            stored,
            &holdfast_backup::moment::State::of_backup(stored.manifest.clone()),
            false,
        )
    }

    pub(super) fn load(&self, restore: &v1::Restore, share: &Share<'_>) -> anyhow::Result<Engine> {
        let (all, origin) = (lock(&self.0), restore.origin.as_ref().context("no origin")?);
        let stored = &all[&origin.backup];
        let state =
            origin::state_of(
                "",
                origin,
                Some(stored.manifest.clone()),
                |_| Ok(Default::default()),
            )?;
        share.load(stored, &state, origin)
    }
}

impl SimNode {
    /// The pieces between `archived` (index and term) and what the replica has applied; `None` if it cannot tell.
    pub fn archive(
        &self,
        shard: ShardId,
        archived: Option<(u64, u64)>,
        until_ms: u64,
    ) -> Option<Vec<(Piece, Vec<u8>)>> {
        let shared = &self.executors.hosted.get(&shard)?.shared;
        let (stored, reader) = self.disk.load_log(shard).ok()?;
        let (stored, last) = (stored?, shared.progress.applied_index());
        let archived = archived.map(|(index, term)| (LogIndex(index), Term(term)));
        let (mut before, _) = follow(shard, &stored, &*reader, archived)?;
        let engine = shared.engine.get()?;
        let heading =
            Heading::new(shard.0, engine.databases, engine.hash_seed, shared.time.clock_ahead_ms());
        let mut pieces = Vec::new();
        while before.0 < last {
            let (mut found, first, end) =
                (Vec::new(), LogIndex(before.0.0 + 1), LogIndex(last.0 + 1));
            reader.entries(shard, first, end, PIECE_BYTES, &mut found).ok()?;
            let mut content = Vec::new();
            let piece = write_piece(&mut content, &heading, found, before, last, until_ms).ok()?;
            before = (LogIndex(piece.last), Term(piece.term));
            pieces.push((piece, content));
        }
        Some(pieces)
    }

    /// Has the replica keep its log after what is archived.
    pub fn note_archived(&self, shard: ShardId, index: LogIndex) {
        if let Some(hosted) = self.executors.hosted.get(&shard) {
            hosted.shared.archive.note_archived(index);
        }
    }

    /// The replica's newest checkpoint, as part of a backup.
    pub fn back_up(&self, shard: ShardId) -> Option<(ShardPart, Vec<u8>)> {
        let (stored, reader) = self.disk.load_log(shard).ok()?;
        let index = stored.as_ref()?.checkpoint.index;
        let bytes = self.serve_checkpoint(shard, index)?;
        let part = ShardPart {
            shard: shard.0,
            index: index.0,
            term: term_at(shard, &stored?, &*reader, index)?.0,
            time_ms: CheckpointSummary::read(Cursor::new(&bytes)).ok()?.unix_ms,
            ..ShardPart::default()
        };
        Some((part, bytes))
    }
}
