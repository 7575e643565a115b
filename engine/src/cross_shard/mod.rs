//! A shard's state in transactions over shards. Proxies conduct them, and ARCHITECTURE.md has the protocol.
//!
//! The `table` of locks and decisions is replicated. A `scope` lasts while the home shard executes one transaction. The
//! rounds themselves are in `execute/participant.rs` and `execute/home.rs`.

mod scope;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use scope::{Entrance, Scope};
pub(crate) use table::{LIBRARIES, Table};

use crate::store::entry::Entry;
use crate::store::{Clock, Keyspace};
use crate::types::ValueRef;
use crate::types::packed::{IntText, Item};
use holdfast_proto::command::CommandSpec;
use holdfast_proto::slot::Slot;
use holdfast_proto::transaction::{self, Access};
use smallvec::SmallVec;
use std::borrow::Cow;

/// The patterns of one `SORT` may stand for so many keys on a cluster of several shards.
const SORTED_KEYS_MAX: usize = 1 << 20;

/// A database, a key, and how much of it a command needs.
pub(crate) type Touched<'a> = (u16, Cow<'a, [u8]>, Access);

impl Keyspace {
    /// Whether it has expired or not.
    pub(crate) fn entry(&self, db: u16, key: &[u8]) -> Option<&Entry> {
        self.dbs.get(usize::from(db))?.slot(Slot::of_key(key).index())?.entries.get(key)
    }

    /// The keys that a command would touch now, with those that the patterns of `SORT` stand for. `None`: they are too many.
    pub(crate) fn touched_by<'a>(
        &self,
        db: u16,
        spec: &CommandSpec,
        args: &[&'a [u8]],
    ) -> Option<SmallVec<Touched<'a>, 4>> {
        let named = transaction::named_keys(spec, db, args).into_iter();
        let named = named.filter(|(db, ..)| usize::from(*db) < self.dbs.len());
        let mut keys: SmallVec<Touched<'a>, 4> =
            named.map(|(db, at, access)| (db, args[at].into(), access)).collect();
        for pattern in transaction::sort_patterns(spec, args) {
            let mut add = |element: Item<'_>| {
                let key = sorted_key(pattern, element.bytes(&mut IntText::new()));
                keys.push((db, key.into(), Access::Value));
                (keys.len() <= SORTED_KEYS_MAX).then_some(())
            };
            match self.entry(db, args[1]).map(Entry::value) {
                Some(ValueRef::List(list)) => list.iter().try_for_each(add)?,
                Some(ValueRef::Set(set)) => set.iter().try_for_each(add)?,
                Some(ValueRef::ZSet(zset)) => zset.iter().try_for_each(|(item, _)| add(item))?,
                _ => {}
            }
        }
        Some(keys)
    }

    /// Whether a command that belongs to no transaction over shards has to wait for one.
    pub(crate) fn is_locked(&self, db: u16, spec: &CommandSpec, args: &[&[u8]]) -> bool {
        let table = &self.transactions;
        if !table.has_locks() {
            return false;
        }
        if transaction::is_about_all_keys(spec) {
            return spec.is_write() || table.locks_everything();
        }
        self.touched_by(db, spec, args).is_none_or(|keys| {
            keys.iter().any(|(db, key, _)| table.holder(self.key_number(*db, key)).is_some())
        })
    }

    /// Sets or deletes a key for a transaction. A guest comes and goes without anybody's being told.
    pub(crate) fn replace(&mut self, db: u16, key: &[u8], entry: Option<Entry>, is_guest: bool) {
        // At time 0 no key has expired, so it is removed as any other.
        let clock = Clock { now_ms: 0, applied_ms: 0, apply: true, script: false };
        match (entry, is_guest) {
            (Some(entry), true) => self.move_in(db, entry),
            (None, true) => self.move_out(db, key),
            (Some(entry), false) => {
                self.move_in(db, entry);
                self.keys(db, clock).modified(key);
            }
            (None, false) => drop(self.keys(db, clock).remove(key)),
        }
    }
}

/// The key that a pattern of `SORT` names for an element.
fn sorted_key(pattern: &[u8], element: &[u8]) -> Vec<u8> {
    let (prefix, postfix, _) = crate::commands::sort::split_pattern(pattern).unwrap_or_default();
    [prefix, element, postfix].concat()
}
