//! Brings an engine back to the log after it has executed what was never committed.
//!
//! The keys that such batches changed are *stale*. The engine goes on applying the log, and a command that names a stale
//! key makes its other keys stale too. A *patch* from another replica has those keys as of one log index, and all state
//! that is not keys. So the work depends on the size of those keys, and not on that of the data.

use crate::Engine;
use crate::checkpoint::{self, LoadError};
use crate::execute::{Changes, Position};
use crate::store::hash;
use crate::store::table::Keyed;
use holdfast_proto::command::{self as table, CommandSpec};
use holdfast_proto::resp::{encode, parse_array};
use holdfast_proto::slot::Slot;
use smallvec::SmallVec;
use std::collections::BTreeSet;

/// With more names than this, a reload is as quick as a repair.
const NAMES_BYTES_MAX: usize = 32 << 20;

/// What differs from the state that the log leads to, besides lanes, waiters, scripts, locks and WATCH counters.
#[derive(Default)]
pub(crate) struct Stale {
    /// In any database.
    keys: BTreeSet<Box<[u8]>>,
    names_bytes: usize,
    /// More than keys can name.
    is_everything: bool,
}

impl Stale {
    fn add(&mut self, key: &[u8]) {
        if !self.is_everything && !self.keys.contains(key) {
            self.keys.insert(key.into());
            self.names_bytes += key.len() + size_of::<Box<[u8]>>();
            self.is_everything = self.names_bytes > NAMES_BYTES_MAX;
        }
    }

    fn add_changes(&mut self, changes: &Changes, since: Position) {
        self.is_everything |= changes.has_everything_since(since);
        changes.keys_since(since).for_each(|(_, key)| self.add(key));
    }
}

impl Engine {
    /// Whether the state differs from what the log leads to. Nothing of it may then be shown, saved or compared.
    #[inline]
    pub fn is_stale(&self) -> bool {
        self.stale.is_some()
    }

    /// None of the uncommitted batches will be committed.
    pub fn discard_batches(&mut self) {
        let stale = self.stale.get_or_insert_default();
        for changes in self.space.uncommitted.take() {
            stale.add_changes(&changes, Position::default());
        }
        self.space.export = None;
    }

    /// The present request is aborted: the log will not have what it changed.
    pub(crate) fn abort_since(&mut self, since: Position) {
        self.stale.get_or_insert_default().add_changes(&self.space.recorder.changes, since);
        self.space.waiters.forget_wakeups();
        self.space.export = None;
    }

    pub(crate) fn give_up_repair(&mut self) {
        self.stale.get_or_insert_default().is_everything = true;
    }

    /// Before a command is applied: what it writes may follow from a stale key.
    #[inline]
    pub(crate) fn spread_staleness(&mut self, spec: &'static CommandSpec, args: &[&[u8]]) {
        let Some(stale) = &mut self.stale else { return };
        let spec = args.get(1).and_then(|name| table::lookup_sub(spec, name)).unwrap_or(spec);
        let positions = table::keys(spec, args);
        let keys = || positions.iter().flat_map(|it| it.iter()).map(|it| args[it.index as usize]);
        // The patterns of SORT read keys that it does not name.
        let reads_any = spec.name == "sort" && table::sort_options(args).next().is_some();
        if reads_any || keys().any(|key| stale.keys.contains(key)) {
            keys().for_each(|key| stale.add(key));
        }
    }

    /// What to ask another replica's [`Self::make_patch`] for. `None`: only a reload helps.
    pub fn patch_request(&self) -> Option<Vec<u8>> {
        let stale =
            self.stale.as_ref().filter(|stale| !stale.is_everything && !self.is_in_move())?;
        let mut request = Vec::new();
        encode::command(&mut request, stale.keys.iter().map(|key| &**key));
        Some(request)
    }

    /// The requested keys and all state that is not keys, of an engine that is neither stale nor ahead of the log.
    /// `None`: they take more than `bytes_max`, or slots are moving.
    pub fn make_patch(&self, request: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
        debug_assert!(!self.is_stale() && self.space.uncommitted.committed_time_ms().is_none());
        hash::enter(self.cfg.hash_seed);
        let keys = keys_of(request).filter(|_| !self.is_in_move())?;
        let dbs = || (0..).zip(&self.space.dbs).filter(|(_, db)| db.key_count() > 0);
        let entries = dbs().flat_map(|(number, db)| {
            let entry = |key: &&[u8]| db.slot(Slot::of_key(key).index())?.entries.get(key);
            keys.iter().filter_map(entry).map(move |entry| (number, entry))
        });
        let entries: Vec<_> = entries.collect();
        let bytes: usize = entries.iter().map(|(_, it)| it.own_memory() + it.accounted()).sum();
        (bytes <= bytes_max).then(|| checkpoint::write_partial(self, &entries))
    }

    /// Installs the answer to `request`, once the log is applied as far as its maker had. The engine stays stale if
    /// further keys have become so since it asked.
    pub fn install_patch(&mut self, request: &[u8], patch: &[u8]) -> Result<(), LoadError> {
        let mut other = Self::load(self.cfg.clone(), patch)?;
        self.checkpoint_abort();
        let (seed, mut stale) = (self.cfg.hash_seed, self.stale.take().unwrap_or_default());
        for key in keys_of(request).unwrap_or_default() {
            let (slot, hash) = (Slot::of_key(key).index(), hash::hash(seed, key));
            for db in 0..self.space.dbs.len() as u16 {
                self.space.remove_entry(db, slot, hash, key);
                if let Some(entry) = other.space.remove_entry(db, slot, hash, key) {
                    debug_assert_eq!(entry.key(), key);
                    self.space.insert_entry(db, slot, hash, entry);
                }
            }
            stale.keys.remove(key);
        }
        self.space.take_counters_of(&other.space);
        self.space.scripting.take_code_of(&mut other.space.scripting);
        self.space.waiters = std::mem::take(&mut other.space.waiters);
        self.space.transactions = std::mem::take(&mut other.space.transactions);
        self.lanes.take_all_of(other.lanes);
        (self.time_ms, self.space.level) = (other.time_ms, other.space.level);
        self.stale = (stale.is_everything || !stale.keys.is_empty()).then_some(stale);
        Ok(())
    }
}

fn keys_of(request: &[u8]) -> Option<SmallVec<&[u8], 8>> {
    let mut keys = SmallVec::new();
    (request == b"*0\r\n" || parse_array(request, &mut keys).is_ok()).then_some(keys)
}
