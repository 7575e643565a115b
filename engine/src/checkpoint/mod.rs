//! Checkpoints: the whole state at one moment, serialised a slice at a time between commands.
//!
//! The result is an RDB file that stock Redis loads; what Redis has no place for (lanes, waiters,
//! watch counters) stands in auxiliary fields, which it skips (see [`sections`]).
//!
//! # Point in time
//!
//! Each checkpoint has a number, and each entry remembers the number of the last checkpoint that it
//! is done with. The writer walks over all slots, writes every entry whose number differs, and sets
//! it. Whoever is about to change or remove an entry calls [`Checkpoint::preserve`], which does the
//! same for that entry at once; entries made during the checkpoint begin with its number and are
//! never written. So each entry that existed at the beginning is written once, with the value that
//! it had then, in whatever order. A database that is flushed is kept aside until it is written; of
//! databases that are swapped, the numbers at the beginning are remembered.
//!
//! A large value is written in parts, so that no step takes long. If it is about to change while it is
//! *open*, the rest is written first; what else is preserved meanwhile waits *aside*, for it would
//! stand in the middle of the value. Where memory is short, such bytes do not wait for the next step ([`outlet`]).
//!
//! Lanes are preserved in the same way, a slot at a time ([`lanes::LaneRecorder`]). Waiters and watch
//! counters are written when the checkpoint begins: they are small.

pub(crate) mod lanes;
mod load;
mod outlet;
pub(crate) mod sections;
mod summary;

#[cfg(test)]
mod tests;

pub use load::{KeyLoad, LoadError, TrialLoad};
pub use outlet::CheckpointOutlet;
pub(crate) use outlet::Spill;
pub use summary::CheckpointSummary;

use crate::engine::Engine;
use crate::rdb::encode::{self, StringWriter};
use crate::rdb::{self, opcode};
use crate::session::lane::Lanes;
use crate::store::entry::Entry;
use crate::store::hash;
use crate::store::table::Keyed;
use crate::store::{Db, Keyspace};
use crate::types::Packing;
use crate::types::room::Growable;
use holdfast_proto::slot::Slot;
use outlet::LOOK_EVERY_BYTES;
use sections::Totals;
use std::io;

/// Serialised at once where no command waits.
pub(crate) const SLICE_BYTES: usize = 1024 * 1024;

/// Keys of a slot are counted in advance, for the loader to size its tables, from this many on.
const COUNTED_KEYS_MIN: usize = 16;

/// Whether a checkpoint goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckpointStep {
    /// Call [`Engine::checkpoint_step`] again.
    More,
    /// The bytes handed out so far are the whole file.
    Done,
}

/// A checkpoint under way.
pub(crate) struct Checkpoint {
    /// What marks the entries that this checkpoint is done with; never 0.
    number: u16,
    /// As it was at the beginning.
    clock_ahead_ms: i64,
    /// Serialised and not yet handed out.
    pending: Vec<u8>,
    strings: StringWriter,
    /// The database that the last SELECTDB named.
    selected: Option<u16>,
    /// What is database `i` now was database `origins[i]` at the beginning.
    origins: Vec<u16>,
    /// Databases flushed since the beginning, with their number then.
    detached: Vec<(u16, Db, Position)>,
    /// By origin: it was flushed, and has nothing from the beginning any more.
    flushed: Vec<bool>,
    position: Position,
    /// Large values found in the bucket that was visited last.
    large: Vec<Large>,
    /// The large value that is being written, and how far it is.
    open: Option<(Large, u64)>,
    /// What was preserved while a value is open.
    aside: Vec<u8>,
    totals: Totals,
}

/// Says that an expiry was given as a moment of the clock. For Redis it says that the key was just used.
const MOMENT: [u8; 2] = [opcode::IDLE, 0];
/// Says that a value is a table where its kind does not tell. For Redis it says that the key is new.
const TABLE: [u8; 2] = [opcode::FREQ, 5];
/// Likewise before a string, for each kind of [`Growable`].
const APART: [u8; 2] = [opcode::FREQ, 6];
const WITH_ROOM: [u8; 2] = [opcode::FREQ, 7];

/// How far the walk over databases has come.
#[derive(Clone, Copy, Debug, Default)]
struct Position {
    slot: usize,
    db: usize,
    /// Scan cursor inside the table of (slot, db).
    cursor: u64,
}

/// Where a large value is at this moment.
struct Large {
    db: usize,
    slot: usize,
    key: Box<[u8]>,
}

impl Large {
    fn find<'a>(&self, dbs: &'a [Db]) -> Option<&'a Entry> {
        dbs.get(self.db)?.slot(self.slot)?.entries.get(&self.key)
    }
}

/// Whether it is written in parts: by its elements, or by their length.
fn is_large(entry: &Entry) -> bool {
    let value = entry.value();
    value.is_large() || (entry.accounted() > LOOK_EVERY_BYTES && value.has_parts())
}

const OPEN_IS_THERE: &str = "an open value is written out before its entry goes";

impl Engine {
    /// Begins a checkpoint of the state as it is now; one that is under way is aborted.
    ///
    /// The state holds no log index: the caller knows which entry was applied last, and keeps that
    /// beside the file.
    pub fn checkpoint_begin(&mut self) {
        self.checkpoint_abort();
        let number = self.space.next_checkpoint_number();
        let mut checkpoint = Checkpoint::new(number, &self.space);
        sections::write_head(self, &mut checkpoint.pending);
        self.space.checkpoint = Some(Box::new(checkpoint));
        self.lanes.recorder = Some(Box::default());
    }

    /// Gives the checkpoint under way somewhere to put what commands have it write, when memory is short.
    pub fn checkpoint_spill_to(&mut self, outlet: impl CheckpointOutlet + 'static) {
        if let Some(checkpoint) = &mut self.space.checkpoint {
            checkpoint.strings.spill.outlet = Some(Box::new(outlet));
        }
    }

    /// Appends about `budget_bytes` more of the checkpoint to `out`: more if a single value is
    /// larger, or if much was changed since the last step. [`CheckpointStep::Done`] if no checkpoint
    /// is under way.
    pub fn checkpoint_step(&mut self, budget_bytes: usize, out: &mut Vec<u8>) -> CheckpointStep {
        let Some(mut checkpoint) = self.space.checkpoint.take() else {
            return CheckpointStep::Done;
        };
        hash::enter(self.cfg.hash_seed);
        let done = checkpoint.walk(&mut self.space, &mut self.lanes, budget_bytes);
        checkpoint.hand_out(done, out);
        if done {
            self.space.unfinished_checkpoints = 0;
            self.lanes.recorder = None;
            return CheckpointStep::Done;
        }
        self.space.checkpoint = Some(checkpoint);
        CheckpointStep::More
    }

    /// Hands a whole checkpoint over in slices.
    pub fn write_checkpoint(
        &mut self,
        mut write: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        self.checkpoint_begin();
        let (mut step, mut written, mut bytes) = (CheckpointStep::More, Ok(()), Vec::new());
        while step == CheckpointStep::More && written.is_ok() {
            bytes.clear();
            step = self.checkpoint_step(SLICE_BYTES, &mut bytes);
            written = write(&bytes);
        }
        self.checkpoint_abort();
        written
    }

    /// Ends a checkpoint that is under way; what it has handed out is worth nothing.
    pub fn checkpoint_abort(&mut self) {
        self.space.checkpoint = None;
        self.lanes.recorder = None;
    }
}

/// A checkpoint, made at once, that has only these entries of their databases.
pub(crate) fn write_partial(engine: &Engine, entries: &[(u16, &Entry)]) -> Vec<u8> {
    let mut checkpoint = Checkpoint::new(0, &engine.space);
    sections::write_head(engine, &mut checkpoint.pending);
    for slot in (0..).map_while(Slot::new) {
        let lanes = engine.lanes.of_slot(slot);
        if !lanes.is_empty() {
            sections::write_lanes(slot, lanes, &mut checkpoint.pending);
            checkpoint.totals.lanes += lanes.len() as u64;
        }
    }
    for &(db, entry) in entries {
        // A full checkpoint may be under way, and goes by this mark.
        let mark = entry.checkpoint();
        checkpoint.write_entry(db, entry);
        entry.set_checkpoint(mark);
    }
    sections::write_end(&checkpoint.totals, &mut checkpoint.pending);
    let mut out = Vec::new();
    checkpoint.hand_out(true, &mut out);
    out
}

impl Checkpoint {
    fn new(number: u16, space: &Keyspace) -> Self {
        let mut strings = StringWriter::plain();
        strings.clock_ahead_ms = space.clock_ahead_ms;
        Self {
            number,
            clock_ahead_ms: space.clock_ahead_ms,
            pending: Vec::new(),
            strings,
            selected: None,
            origins: (0..space.dbs.len() as u16).collect(),
            detached: Vec::new(),
            flushed: vec![false; space.dbs.len()],
            position: Position::default(),
            large: Vec::new(),
            open: None,
            aside: Vec::new(),
            totals: Totals::default(),
        }
    }

    pub(crate) fn number(&self) -> u16 {
        self.number
    }

    /// Whether a large value is written in part.
    #[inline]
    pub(crate) fn has_open_value(&self) -> bool {
        self.open.is_some()
    }

    /// Before `entry` is preserved while another value is open.
    #[cold]
    pub(crate) fn make_way(&mut self, entry: &Entry, dbs: &[Db]) {
        let more_bytes = entry.own_memory() + entry.accounted();
        if entry.checkpoint() != self.number
            && !self.strings.spill.may_go_aside(self.aside.len(), more_bytes)
        {
            self.settle(dbs);
        }
    }

    /// To be called before an entry of database `db` is changed, or with one that was just removed.
    #[inline]
    pub(crate) fn preserve(&mut self, db: u16, entry: &Entry) {
        if entry.checkpoint() != self.number {
            self.preserve_now(db.into(), entry);
        }
    }

    #[cold]
    fn preserve_now(&mut self, db: usize, entry: &Entry) {
        match &self.open {
            Some((open, _)) if open.db == db && *open.key == *entry.key() => {
                self.finish_open(entry);
            }
            _ => self.write_entry(self.origins[db], entry),
        }
    }

    /// To be called before databases are flushed or swapped: nothing stays open.
    pub(crate) fn settle(&mut self, dbs: &[Db]) {
        if let Some((open, _)) = &self.open {
            self.finish_open(open.find(dbs).expect(OPEN_IS_THERE));
        }
    }

    /// Writes the rest of the open value, whose entry this is.
    fn finish_open(&mut self, entry: &Entry) {
        if let Some((_, at)) = self.open {
            self.write_open(entry, at, usize::MAX);
        }
    }

    /// There is one more database. Like a flushed one, it has nothing from the beginning.
    pub(crate) fn added(&mut self, db: u16) {
        self.origins.push(db);
        self.flushed.push(true);
    }

    /// Two databases have traded their numbers.
    pub(crate) fn swapped(&mut self, a: u16, b: u16) {
        self.origins.swap(a.into(), b.into());
        // The slot that is being walked begins anew; what is written stays so.
        (self.position.db, self.position.cursor) = (0, 0);
        self.large.clear();
    }

    /// Takes a database that is being flushed, if it may have entries that are not written; else gives it back.
    pub(crate) fn detach(&mut self, db: u16, data: Db) -> Option<Db> {
        let origin = self.origins[usize::from(db)];
        if std::mem::replace(&mut self.flushed[usize::from(origin)], true) {
            return Some(data);
        }
        self.detached.push((origin, data, Position::default()));
        None
    }

    /// Serialises until `budget` bytes are pending; `true` if nothing is left.
    fn walk(&mut self, space: &mut Keyspace, lanes: &mut Lanes, budget: usize) -> bool {
        while self.pending.len() < budget {
            if let Some((open, at)) = &self.open {
                let (entry, at) = (open.find(&space.dbs).expect(OPEN_IS_THERE), *at);
                // To find it has cost as much as its name is long.
                self.write_open(entry, at, budget.max(entry.key().len()));
                continue;
            }
            if let Some(large) = self.large.pop() {
                self.begin_large(large, &space.dbs);
                continue;
            }
            if let Some((origin, mut data, position)) = self.detached.pop() {
                self.walk_detached(origin, &mut data, position);
                continue;
            }
            let slot = self.position.slot;
            let Some(name) = u16::try_from(slot).ok().and_then(Slot::new) else {
                sections::write_end(&self.totals, &mut self.pending);
                return true;
            };
            if self.position.db == 0 && self.position.cursor == 0 {
                self.begin_slot(name, space, lanes);
            }
            self.walk_slot(&space.dbs);
        }
        false
    }

    fn begin_slot(&mut self, slot: Slot, space: &Keyspace, lanes: &mut Lanes) {
        lanes.preserve(slot);
        if let Some(recorder) = &mut lanes.recorder {
            self.totals.lanes += recorder.hand_out(&mut self.pending);
        }
        for (db, data) in space.dbs.iter().enumerate() {
            let keys = data.slot(slot.index()).map_or(0, |keys| keys.entries.len());
            let origin = self.origins[db];
            if keys >= COUNTED_KEYS_MIN && !self.flushed[usize::from(origin)] {
                sections::write_slot_size(slot, origin, keys, &mut self.pending);
            }
        }
    }

    /// One bucket of the present slot, or on to the next database or slot.
    fn walk_slot(&mut self, dbs: &[Db]) {
        let Position { slot, db, cursor } = self.position;
        let Some(data) = dbs.get(db) else {
            self.position = Position { slot: slot + 1, db: 0, cursor: 0 };
            return;
        };
        let mut large = std::mem::take(&mut self.large);
        let origin = self.origins[db];
        self.position.cursor = match data.slot(slot) {
            None => 0,
            Some(keys) => keys.entries.scan(cursor, |entry| {
                if entry.checkpoint() == self.number {
                    return;
                }
                if is_large(entry) {
                    large.push(Large { db, slot, key: entry.key().into() });
                } else {
                    self.write_entry(origin, entry);
                }
            }),
        };
        self.large = large;
        if self.position.cursor == 0 {
            self.position.db += 1;
        }
    }

    /// Databases that were flushed before it had written them.
    pub(crate) fn detached(&self) -> impl Iterator<Item = &Db> {
        self.detached.iter().map(|(_, data, _)| data)
    }

    /// One bucket of a flushed database. Slots are freed as they are done.
    fn walk_detached(&mut self, origin: u16, data: &mut Db, mut position: Position) {
        let Some(slot) = data.next_occupied(position.slot) else { return };
        position.slot = slot;
        if let Some(keys) = data.slot(slot) {
            position.cursor = keys.entries.scan(position.cursor, |entry| {
                if entry.checkpoint() != self.number {
                    self.write_entry(origin, entry);
                }
            });
        }
        if position.cursor == 0 {
            data.drop_slot(slot);
            position.slot += 1;
        }
        self.detached.push((origin, std::mem::take(data), position));
    }

    fn write_entry(&mut self, origin: u16, entry: &Entry) {
        let value = entry.value();
        self.strings.spill.is_aside = self.open.is_some();
        self.write_key(origin, entry);
        let out = if self.open.is_some() { &mut self.aside } else { &mut self.pending };
        if is_large(entry) {
            value.encode_head(&self.strings, out);
            rdb::value::write_parts(value, 0, usize::MAX, &mut self.strings, out);
        } else {
            value.encode(&mut self.strings, out);
        }
        self.strings.spill.is_aside = false;
        self.done_with(entry);
    }

    /// Everything of an entry that stands before its value.
    fn write_key(&mut self, origin: u16, entry: &Entry) {
        let out = if self.open.is_some() { &mut self.aside } else { &mut self.pending };
        if self.selected != Some(origin) {
            out.push(opcode::SELECTDB);
            encode::length(origin.into(), out);
            self.selected = Some(origin);
        }
        if let Some(at) = entry.expire_at() {
            out.push(opcode::EXPIRETIME_MS);
            let unix_ms = at.ms().saturating_add_signed(self.clock_ahead_ms);
            out.extend_from_slice(&unix_ms.to_le_bytes());
            if at.is_moment() {
                out.extend_from_slice(&MOMENT);
            }
        }
        if entry.value().rdb_kind_hides_packing() && entry.value().packing() == Packing::Table {
            out.extend_from_slice(&TABLE);
        }
        match entry.growable() {
            Some(Growable::Apart) => out.extend_from_slice(&APART),
            Some(Growable::WithRoom) => out.extend_from_slice(&WITH_ROOM),
            None => {}
        }
        out.push(entry.value().rdb_kind());
        self.strings.string(entry.key(), out);
    }

    fn done_with(&mut self, entry: &Entry) {
        entry.set_checkpoint(self.number);
        self.totals.keys += 1;
    }

    /// Opens a large value, unless it was changed (and thus written) since it was found.
    fn begin_large(&mut self, large: Large, dbs: &[Db]) {
        let Some(entry) = large.find(dbs) else { return };
        if entry.checkpoint() == self.number {
            return;
        }
        self.write_key(self.origins[large.db], entry);
        entry.value().encode_head(&self.strings, &mut self.pending);
        self.open = Some((large, 0));
        // What goes aside names its database anew.
        self.selected = None;
    }

    /// Writes on the open value, whose entry this is, until `budget` bytes are pending.
    fn write_open(&mut self, entry: &Entry, at: u64, budget: usize) {
        let value = entry.value();
        let next = rdb::value::write_parts(value, at, budget, &mut self.strings, &mut self.pending);
        if let (Some(next), Some((_, at))) = (next, &mut self.open) {
            *at = next;
            return;
        }
        self.open = None;
        self.done_with(entry);
        self.pending.extend(std::mem::take(&mut self.aside));
    }

    fn hand_out(&mut self, done: bool, out: &mut Vec<u8>) {
        let crc = self.strings.spill.let_go(&self.pending);
        if done {
            self.pending.extend_from_slice(&crc.to_le_bytes());
        }
        if out.is_empty() && self.pending.len() > out.capacity() {
            *out = std::mem::take(&mut self.pending);
        } else {
            out.append(&mut self.pending);
        }
    }
}
