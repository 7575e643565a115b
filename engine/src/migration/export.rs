//! The source's side: every key once, then those that changed since, and when the slots are frozen whatever else
//! belongs to them. Changed keys travel as values, so it does not matter which commands changed them, nor how often.

use super::stream::Writer;
use super::{Frozen, Move, MoveError, Selection};
use crate::engine::Engine;
use crate::store::entry::Entry;
use crate::store::hash;
use crate::store::table::Keyed;
use crate::store::{Db, Keyspace};
use bytes::Bytes;
use holdfast_proto::slot::Slot;
use holdfast_proto::{transaction, v1};
use std::collections::btree_map::Entry::{Occupied, Vacant};
use std::collections::{BTreeMap, BTreeSet};

/// Buckets visited for one piece, however little they yield: about a millisecond.
const BUCKETS_MAX: usize = 4096;
/// Long names of changed keys may take this much together: they are in no account. With a quarter of it the slots are to be
/// frozen, with more the move is begun again.
const LONG_NAMES_BYTES_MAX: usize = 128 << 20;
const LONG_NAME_BYTES: usize = 1024;
/// A value that takes this much memory and changes again and again would only be sent in vain before the slots are frozen.
const LARGE_BYTES: usize = 8 << 20;
/// The target is told at once to drop a key that is removed, or that changes and takes this much more than its name.
const WITHDRAWN_BYTES: usize = 1024;

/// Clients can fill the slots while they move, also without their shard's growing. Most moves are shorter than this.
const WEIGHED_EVERY_BYTES: usize = 8 << 20;

/// Of the scripts that came with EVAL so much goes with a move, and as much of those of SCRIPT LOAD: the target holds it twice.
const SCRIPTS_BYTES_MAX: usize = 2 << 20;
/// What each counts besides its text.
const SCRIPT_BYTES: usize = 128;
/// A flush of more keys than this has the move begun again: that is cheaper than to send their names.
const FLUSHED_KEYS_MAX: usize = 16 * 1024;

/// A database and a key.
type Name = (u16, Box<[u8]>);

/// What is about to happen to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Made,
    Altered,
    Removed,
}

/// Of a key that is still to be sent.
struct Owed {
    /// It has changed more than once.
    again: bool,
    /// The target has nothing of that name, so it need not hear of the key's removal.
    is_new: bool,
}

/// An export under way. Not replicated.
pub(crate) struct Export {
    of: Move,
    selection: Selection,
    /// That are still to be visited, and the cursor in the last of them.
    tables: Vec<(u16, usize)>,
    cursor: u64,
    /// Keys that have changed since the export began, or since they were sent as changed. Each is there or was sent,
    /// so names that come and go take no room.
    changed: BTreeMap<Name, Owed>,
    /// Large ones of those that wait until the slots are frozen.
    busy: BTreeSet<Name>,
    /// Of the long names among them. Beyond its bound no more are noted, and no piece is made.
    long_names_bytes: usize,
    /// Keys that the target is to drop, since the writer was last almost empty; and the bytes of their long names, which count too.
    withdrawn: (usize, usize),
    /// Scripts that were sent.
    scripts: BTreeSet<[u8; 20]>,
    writer: Writer,
    /// Bytes at the front of the writer's that are handed out.
    taken: usize,
    offset: u64,
    /// The length of the stream when every key had been visited.
    first_pass: Option<u64>,
    crc: crc32fast::Hasher,
    /// Everything is in the writer.
    ended: bool,
}

impl Engine {
    /// The next piece of the stream; that at offset 0 begins it. `now_ms` is the shard's time.
    pub fn export(
        &mut self,
        now_ms: u64,
        step: &v1::MoveStep,
        fetch: &v1::FetchPiece,
    ) -> Result<v1::MovePiece, MoveError> {
        hash::enter(self.cfg.hash_seed);
        self.migration.check(step)?;
        if fetch.offset == 0 && self.space.export.as_ref().is_none_or(|known| known.of.id < step.id)
        {
            self.space.export = Some(Box::new(Export::new(step, &self.space, fetch.libraries)?));
        }
        let export = self
            .space
            .export
            .take_if(|known| (known.of.id, known.offset) == (step.id, fetch.offset));
        let mut export = export.filter(|it| !it.is_overrun()).ok_or(MoveError::Interrupted)?;
        let frozen = self.migration.frozen.as_ref().filter(|frozen| frozen.of == export.of);
        let len_max = fetch.len_max as usize;
        if export.pending() < len_max && !export.ended {
            export.write_keys(&self.space, len_max, frozen.is_some());
            if let Some(frozen) = frozen.filter(|_| export.has_all_keys()) {
                export.write_rest(self, frozen, fetch.libraries);
            }
        }
        let clock = |time_ms: u64| time_ms.saturating_add_signed(self.space.clock_ahead_ms);
        let frozen_ms = frozen.map_or(0, |frozen| clock(frozen.at_ms));
        let mut piece =
            v1::MovePiece { clock_ms: clock(now_ms), frozen_ms, ..export.take(len_max) };
        if export.writer.keys_memory >= WEIGHED_EVERY_BYTES {
            export.writer.keys_memory = 0;
            piece.slots_bytes = self.weigh(step)?.iter().map(|weight| weight.bytes).sum();
        }
        self.space.export = Some(export);
        Ok(piece)
    }
}

fn find<'a>(data: &'a Db, key: &[u8]) -> Option<&'a Entry> {
    data.slot(Slot::of_key(key).index())?.entries.get(key)
}

/// Those of `scripts` for which there is `room` when their turn comes.
fn fitting<'a, T>(
    scripts: impl Iterator<Item = (T, &'a [u8])>,
    mut room: usize,
) -> Vec<(T, &'a [u8])> {
    let fits = |(_, body): &(T, &[u8])| {
        room.checked_sub(body.len() + SCRIPT_BYTES).map(|left| room = left).is_some()
    };
    scripts.filter(fits).collect()
}

impl Export {
    fn new(step: &v1::MoveStep, space: &Keyspace, libraries: bool) -> Result<Self, MoveError> {
        let selection = Selection::of(step)?;
        let mut export = Self {
            of: Move::of(step),
            tables: selection.tables(space),
            selection,
            cursor: 0,
            changed: BTreeMap::new(),
            busy: BTreeSet::new(),
            long_names_bytes: 0,
            withdrawn: (0, 0),
            scripts: BTreeSet::new(),
            writer: Writer::new(space.clock_ahead_ms),
            taken: 0,
            offset: 0,
            first_pass: None,
            crc: crc32fast::Hasher::new(),
            ended: false,
        };
        export.write_scripts(space, libraries);
        Ok(export)
    }

    pub(super) fn id(&self) -> u64 {
        self.of.id
    }

    /// Before a key of `data`, which is database `db`, changes.
    #[cold]
    pub(crate) fn note(&mut self, db: u16, data: &Db, key: &[u8], change: Change) {
        if !self.selection.contains(db, key) || self.is_overrun() {
            return;
        }
        let name = (db, key.into());
        let entry = find(data, key);
        if self.busy.contains(&name) || change != Change::Made && entry.is_none() {
            return;
        }
        // Else the target might get what takes this value's place, under any name, while it still has this one.
        let withdraws = match change {
            // Nothing would follow.
            _ if self.ended => false,
            Change::Made => false,
            Change::Altered => entry.is_some_and(|it| {
                it.own_memory() + it.accounted() >= WITHDRAWN_BYTES + 2 * key.len()
            }),
            Change::Removed => true,
        };
        let long_bytes = key.len().saturating_sub(LONG_NAME_BYTES);
        let mut owed = match self.changed.entry(name) {
            Vacant(place) => {
                self.long_names_bytes += long_bytes;
                place.insert_entry(Owed { again: false, is_new: change == Change::Made })
            }
            Occupied(mut owed) => {
                owed.get_mut().again = true;
                owed
            }
        };
        if withdraws && !std::mem::replace(&mut owed.get_mut().is_new, true) {
            self.writer.deleted(db, key);
            self.withdrawn = (self.withdrawn.0 + 1, self.withdrawn.1 + long_bytes);
        }
        if owed.get().is_new && change == Change::Removed {
            owed.remove();
            self.long_names_bytes -= long_bytes;
        }
    }

    /// Before a database is emptied. False if the export cannot go on.
    pub(crate) fn note_flush(&mut self, db: u16, data: &Db) -> bool {
        let slots = self.selection.tables_in(db, data).into_iter();
        let tables: Vec<_> = slots.filter_map(|slot| data.slot(slot)).collect();
        if tables.iter().map(|keys| keys.entries.len()).sum::<usize>() > FLUSHED_KEYS_MAX {
            return false;
        }
        for keys in tables {
            keys.entries.for_each(|entry| self.note(db, data, entry.key(), Change::Removed));
        }
        true
    }

    /// One name alone is no reason: its key has to move some time.
    fn is_overrun(&self) -> bool {
        let (names, bytes) = self.withdrawn;
        self.long_names_bytes + bytes > LONG_NAMES_BYTES_MAX && self.changed.len().max(names) > 1
    }

    fn pending(&self) -> usize {
        self.writer.bytes.len() - self.taken
    }

    fn has_all_keys(&self) -> bool {
        self.tables.is_empty() && self.changed.is_empty()
    }

    fn write_keys(&mut self, space: &Keyspace, len: usize, is_frozen: bool) {
        self.writer.bytes.drain(..std::mem::take(&mut self.taken));
        self.withdrawn = (0, 0);
        if is_frozen {
            let busy = std::mem::take(&mut self.busy).into_iter();
            self.changed.extend(busy.map(|name| (name, Owed { again: true, is_new: false })));
        }
        for _ in 0..BUCKETS_MAX {
            if self.pending() >= len {
                return;
            }
            if let Some(&(db, slot)) = self.tables.last() {
                self.write_bucket(space, db, slot);
                continue;
            }
            let end = self.offset + self.writer.bytes.len() as u64;
            if end >= 2 * *self.first_pass.get_or_insert(end) && !is_frozen {
                return;
            }
            let Some(((db, key), owed)) = self.changed.pop_first() else { return };
            let entry = find(&space.dbs[usize::from(db)], &key);
            if owed.again
                && !is_frozen
                && entry.is_some_and(|it| it.own_memory() + it.accounted() >= LARGE_BYTES)
            {
                self.busy.insert((db, key));
                continue;
            }
            self.long_names_bytes -= key.len().saturating_sub(LONG_NAME_BYTES);
            match entry {
                Some(entry) => self.writer.key(db, entry),
                None => self.writer.deleted(db, &key),
            }
        }
    }

    fn write_bucket(&mut self, space: &Keyspace, db: u16, slot: usize) {
        self.cursor = space.dbs[usize::from(db)].slot(slot).map_or(0, |keys| {
            keys.entries.scan(self.cursor, |entry| {
                if self.selection.contains(db, entry.key()) {
                    self.writer.key(db, entry);
                    if !self.changed.is_empty()
                        && let Some(owed) = self.changed.get_mut(&(db, entry.key().into()))
                    {
                        owed.is_new = false;
                    }
                }
            })
        });
        if self.cursor == 0 {
            self.tables.pop();
        }
    }

    /// An EVALSHA that is under way follows its slot, and should find its script. A target that has `libraries` already has those of
    /// SCRIPT LOAD too, and those of EVAL may be forgotten at any time.
    fn write_scripts(&mut self, space: &Keyspace, libraries: bool) {
        let cache = &space.scripting.cache;
        let loaded =
            fitting(cache.loaded(), if libraries { usize::MAX } else { SCRIPTS_BYTES_MAX });
        let mut evaluated = fitting(cache.evaluated().rev(), SCRIPTS_BYTES_MAX);
        evaluated.reverse();
        for (scripts, is_loaded) in [(loaded, true), (evaluated, false)] {
            for (sha, body) in scripts {
                if self.scripts.insert(*sha) {
                    self.writer.script(body, is_loaded);
                }
            }
        }
    }

    fn write_rest(&mut self, engine: &Engine, frozen: &Frozen, libraries: bool) {
        self.write_scripts(&engine.space, libraries);
        if libraries {
            self.writer.libraries(&engine.space.scripting.libraries);
        }
        // Or the first write of such a worker could be executed again.
        engine.lanes.retired().for_each(|workers| self.writer.retired(workers));
        for slot in self.of.slots() {
            engine.lanes.of_slot(slot).iter().for_each(|lane| self.writer.lane(slot, lane));
        }
        let replies = engine.space.transactions.all_replies();
        for replies in replies.filter(|it| self.of.contains(transaction::slot(it.slot))) {
            self.writer.replies(replies);
        }
        for waiter in frozen.waiters.iter() {
            self.writer.waiter(waiter);
        }
        self.ended = true;
    }

    fn take(&mut self, len_max: usize) -> v1::MovePiece {
        let len = self.pending().min(len_max);
        let data = Bytes::copy_from_slice(&self.writer.bytes[self.taken..][..len]);
        let offset = self.offset;
        self.crc.update(&data);
        self.taken += len;
        self.offset += len as u64;
        // Clients that write faster than this copies are not waited for: that is why a move always ends.
        let outrun = self.first_pass.is_some_and(|first_pass| self.offset >= 2 * first_pass)
            || self.long_names_bytes > LONG_NAMES_BYTES_MAX / 4;
        v1::MovePiece {
            offset,
            data,
            crc32: self.crc.clone().finalize(),
            caught_up: outrun || (self.has_all_keys() && self.pending() == 0),
            last: self.ended && self.pending() == 0,
            ..Default::default()
        }
    }
}
