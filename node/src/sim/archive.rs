//! What a simulated node gives to the store of backups.

use super::SimNode;
use crate::host::open::ReplicaDisk as _;
use holdfast_backup::ShardPart;
use holdfast_backup::agent::archiver::{follow, term_at, write_piece};
use holdfast_backup::archive::{Heading, Piece};
use holdfast_engine::CheckpointSummary;
use holdfast_proto::ids::{LogIndex, ShardId, Term};

/// Small, so that an order makes several pieces.
const PIECE_BYTES: u64 = 2_000;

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
            time_ms: CheckpointSummary::read(std::io::Cursor::new(&bytes)).ok()?.unix_ms,
            ..ShardPart::default()
        };
        Some((part, bytes))
    }
}
