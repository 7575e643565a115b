//! The keys that have come with a move, each once, however often it was sent.

use super::stream::{self, Item, Writer};
use crate::checkpoint::LoadError;
use crate::config::EngineConfig;
use crate::rdb::encode::length;
use crate::store::entry::Entry;
use crate::store::table::Keyed;
use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

struct ByName(Entry);

impl Borrow<[u8]> for ByName {
    fn borrow(&self) -> &[u8] {
        self.0.key()
    }
}

impl Ord for ByName {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.key().cmp(other.0.key())
    }
}

impl PartialOrd for ByName {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ByName {
    fn eq(&self, other: &Self) -> bool {
        self.0.key() == other.0.key()
    }
}

impl Eq for ByName {}

#[derive(Default)]
pub(super) struct StagedKeys {
    dbs: BTreeMap<u16, BTreeSet<ByName>>,
    memory: usize,
}

fn memory_of(entry: &Entry) -> usize {
    entry.own_memory() + entry.accounted()
}

impl StagedKeys {
    pub(super) fn memory(&self) -> usize {
        self.memory
    }

    /// Gives back what is not about a key.
    pub(super) fn take(&mut self, item: Item) -> Option<Item> {
        match item {
            Item::Key(db, entry) => {
                self.memory += memory_of(&entry);
                let former = self.dbs.entry(db).or_default().replace(ByName(entry));
                self.memory -= former.map_or(0, |former| memory_of(&former.0));
            }
            Item::Deleted(db, key) => self.remove(db, &key),
            other => return Some(other),
        }
        None
    }

    pub(super) fn remove(&mut self, db: u16, key: &[u8]) {
        let former = self.dbs.get_mut(&db).and_then(|keys| keys.take(key));
        self.memory -= former.map_or(0, |former| memory_of(&former.0));
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u16, &Entry)> {
        self.dbs.iter().flat_map(|(db, keys)| keys.iter().map(|key| (*db, &key.0)))
    }

    pub(super) fn into_items(self) -> impl Iterator<Item = Item> {
        let items = |(db, keys): (u16, BTreeSet<ByName>)| {
            keys.into_iter().map(move |key| Item::Key(db, key.0))
        };
        self.dbs.into_iter().flat_map(items)
    }

    /// A string of items, with the times of this shard.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let (start, mut writer) = (out.len(), Writer::new(0));
        writer.bytes = std::mem::take(out);
        self.iter().for_each(|(db, entry)| writer.key(db, entry));
        *out = writer.bytes;
        let end = out.len();
        length((end - start) as u64, out);
        let of_length = out.len() - end;
        out[start..].rotate_right(of_length);
    }

    /// From the content of that string.
    pub(super) fn read(mut bytes: &[u8], cfg: &EngineConfig) -> Result<Self, LoadError> {
        let mut keys = Self::default();
        while !bytes.is_empty() {
            let (item, len) = stream::read_own(bytes, cfg)?.ok_or(LoadError::Section)?;
            if keys.take(item).is_some() {
                return Err(LoadError::Section);
            }
            bytes = &bytes[len..];
        }
        Ok(keys)
    }
}
