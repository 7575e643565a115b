//! The target's side: the stream is *staged* beside the data, where no command, expiry or eviction sees it, and
//! installed at once when the move is committed.

use super::staged::StagedKeys;
use super::stream::{self, Item};
use super::{Move, MoveError, Selection};
use crate::checkpoint::LoadError;
use crate::config::EngineConfig;
use crate::engine::Engine;
use crate::script::{Function, Libraries};
use crate::session::outcome::Outcomes;
use crate::store::entry::Deadline;
use holdfast_proto::ids::WorkerId;
use holdfast_proto::transaction::update::Kind;
use holdfast_proto::v1;

/// Beyond this one of the shards has not noticed yet that the clock was set: times to live would change.
const CLOCKS_APART_MAX_MS: u64 = 5_000;

/// What has come of a stream.
pub(super) struct Import {
    pub(super) of: Move,
    /// By which the stream's times became this shard's.
    pub(super) clock_ahead_ms: i64,
    /// As it came, without the items that went into `keys`: for checkpoints.
    pub(super) stream: Vec<u8>,
    /// Of all that came.
    pub(super) len: u64,
    pub(super) keys: StagedKeys,
    /// The key of the item that is not whole yet has left `keys`.
    has_made_way: bool,
    pub(super) crc: crc32fast::Hasher,
    /// The stream is whole.
    pub(super) sealed: bool,
    /// Read while it comes: so nothing can be wrong with it, and little is left to do, when it is installed.
    items: Vec<Item>,
    read: usize,
}

impl Import {
    pub(super) fn new(of: Move, clock_ahead_ms: i64, keys: StagedKeys) -> Self {
        let (stream, len, has_made_way, crc, sealed, items, read) = Default::default();
        Self { of, clock_ahead_ms, stream, len, keys, has_made_way, crc, sealed, items, read }
    }

    pub(super) fn append(&mut self, data: &[u8], cfg: &EngineConfig) -> Result<(), LoadError> {
        self.stream.extend_from_slice(data);
        self.len += data.len() as u64;
        self.crc.update(data);
        let mut at = self.read;
        while let Some((item, len)) = stream::read(&self.stream[at..], cfg, self.clock_ahead_ms)? {
            if let Some(other) = self.keys.take(item) {
                self.items.push(other);
                self.stream.copy_within(at..at + len, self.read);
                self.read += len;
            }
            (at, self.has_made_way) = (at + len, false);
        }
        self.stream.drain(self.read..at);
        if self.stream.capacity() / 4 > self.stream.len() + data.len() {
            self.stream.shrink_to_fit();
        }
        // A long value must not be there a third time when it is read.
        if !self.has_made_way
            && let Some((db, key)) = stream::name(&self.stream[self.read..], cfg)
        {
            self.keys.remove(db, &key);
            self.has_made_way = true;
        }
        Ok(())
    }

    #[cfg(test)]
    pub(super) fn values(&self) -> impl Iterator<Item = &crate::store::entry::Entry> {
        self.keys.iter().map(|(_, entry)| entry)
    }
}

impl Engine {
    /// About what is staged. [`Engine::memory_used`] does not count it.
    pub fn staged_bytes(&self) -> usize {
        let Some(import) = &self.migration.import else { return 0 };
        import.stream.len() + import.keys.memory()
    }

    /// Of the waiters of frozen slots.
    pub(crate) fn frozen_memory(&self) -> usize {
        self.migration.frozen.as_ref().map_or(0, |frozen| frozen.waiters_memory)
    }

    /// Whether slots are staged or frozen.
    pub fn is_in_move(&self) -> bool {
        self.migration.import.is_some() || self.migration.frozen.is_some()
    }

    pub(super) fn stage(
        &mut self,
        step: &v1::MoveStep,
        piece: &v1::MovePiece,
    ) -> Result<(), MoveError> {
        self.migration.check(step)?;
        let ahead_ms = self.space.clock_ahead_ms;
        let clock_ms = self.time_ms.saturating_add_signed(ahead_ms);
        if clock_ms.abs_diff(piece.clock_ms) > CLOCKS_APART_MAX_MS {
            return Err(MoveError::Clocks);
        }
        // A key that the source has shown as expired must not come back. Nor may a flush that the source has done
        // meet the keys that were written there since.
        if piece.last && (clock_ms < piece.frozen_ms || self.space.transactions.locks_everything())
        {
            return Err(MoveError::Early);
        }
        let of = Move::of(step);
        if step.next_rules.is_some() {
            self.migration.take_rules(Selection::of(step)?);
        }
        self.migration
            .import
            .get_or_insert_with(|| Import::new(of, ahead_ms, StagedKeys::default()));
        // Once it is sealed the move may be committed: no piece that comes twice may cost what is staged.
        let import = self.migration.import.take_if(|import| {
            let is_next = !import.sealed && import.len == piece.offset;
            is_next && import.of == of && import.clock_ahead_ms == ahead_ms
        });
        let mut import = import.ok_or(MoveError::Interrupted)?;
        import.append(&piece.data, &self.cfg).map_err(|_| MoveError::Malformed)?;
        let is_cut = piece.last && import.read < import.stream.len();
        if is_cut || import.crc.clone().finalize() != piece.crc32 {
            return Err(MoveError::Malformed);
        }
        import.sealed = piece.last;
        self.migration.import = Some(import);
        Ok(())
    }

    pub(super) fn install(&mut self, import: Import, out: &mut Outcomes) {
        let clock_set_ms = self.space.clock_ahead_ms - import.clock_ahead_ms;
        for item in import.keys.into_items().chain(import.items) {
            match item {
                Item::Key(db, mut entry) => {
                    if let Some(at) = entry.expire_at().filter(|at| at.is_moment()) {
                        let at_ms = at.ms().saturating_add_signed(-clock_set_ms);
                        entry.set_expire_at(Some(Deadline::moment(at_ms)));
                    }
                    self.space.move_in(db, entry);
                }
                Item::Deleted(db, key) => self.space.move_out(db, &key),
                Item::Lane(slot, lane) => self.lanes.move_in(slot, *lane),
                Item::Waiter(waiter) => self.resume_waiting(*waiter, out),
                Item::Replies(replies) => self.space.transactions.update(Kind::Keep(*replies)),
                Item::Retired(first, last) => {
                    // Retiring looks at every lane, and mostly both shards know of the same workers.
                    if !self.lanes.retired().any(|known| known.0 <= first && last <= known.1) {
                        self.retire(WorkerId(first)..=WorkerId(last), out);
                    }
                }
                Item::Script(body, loaded) => {
                    self.space.scripting.cache.insert(&body, loaded);
                }
                Item::Libraries(codes, functions) => self.replace_libraries(&codes, functions),
            }
        }
    }

    fn replace_libraries(&mut self, codes: &[Box<[u8]>], functions: Vec<Vec<Function>>) {
        self.space.scripting.libraries = Libraries::default();
        let mut functions = functions.into_iter();
        for code in codes {
            if let Err(error) = self.space.scripting.restore_library(code, functions.next()) {
                tracing::error!(error, "a library of another shard cannot be loaded");
            }
        }
    }
}
