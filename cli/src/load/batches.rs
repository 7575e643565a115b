//! Gathers keys into batches of one shard and one database. A backup has its keys by slot, so databases alternate in it.

use super::Key;
use std::collections::BTreeMap;

/// What one connection sends before it reads the answers. A longer key and value go alone.
const BATCH_BYTES: usize = 256 << 10;
const BATCH_KEYS: usize = 1000;
/// Of all unfinished batches. Beyond this they are sent as they are.
const OPEN_BYTES_MAX: usize = 32 << 20;

/// Keys of one shard. There is at least one.
pub(super) struct Batch {
    pub(super) database: u32,
    pub(super) keys: Vec<Key>,
}

#[derive(Default)]
pub(super) struct Batches {
    /// By the position of their shard and by database: keys, and their bytes.
    open: BTreeMap<(usize, u32), (Vec<Key>, usize)>,
    open_bytes: usize,
}

impl Batches {
    /// Returns the batches that are to be sent now.
    pub(super) fn add(&mut self, shard: usize, database: u32, key: Key) -> Vec<Batch> {
        let key_bytes = key.name.len() + key.value.len();
        if key_bytes >= BATCH_BYTES {
            return vec![Batch { database, keys: vec![key] }];
        }
        let mut due =
            if self.open_bytes + key_bytes > OPEN_BYTES_MAX { self.take_all() } else { Vec::new() };
        let (keys, bytes) = self.open.entry((shard, database)).or_default();
        if keys.len() == BATCH_KEYS || *bytes + key_bytes > BATCH_BYTES {
            self.open_bytes -= std::mem::take(bytes);
            due.push(Batch { database, keys: std::mem::take(keys) });
        }
        keys.push(key);
        *bytes += key_bytes;
        self.open_bytes += key_bytes;
        due
    }

    pub(super) fn take_all(&mut self) -> Vec<Batch> {
        let open = std::mem::take(self).open.into_iter();
        open.map(|((_, database), (keys, _))| Batch { database, keys }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(bytes: usize) -> Key {
        Key { name: Vec::new(), expires_ms: 0, value: vec![0; bytes] }
    }

    fn sizes(batches: &[Batch]) -> Vec<(u32, usize)> {
        batches.iter().map(|batch| (batch.database, batch.keys.len())).collect()
    }

    #[test]
    fn alternating_databases_fill_their_own_batches() {
        let mut batches = Batches::default();
        let due: Vec<_> =
            (0..2003).flat_map(|number| batches.add(0, number % 2, key(10))).collect();
        assert_eq!(sizes(&due), [(0, 1000), (1, 1000)]);
        assert_eq!(sizes(&batches.add(0, 1, key(BATCH_BYTES))), [(1, 1)]);
        assert_eq!(sizes(&batches.take_all()), [(0, 2), (1, 1)]);
    }

    #[test]
    fn many_databases_do_not_hold_more_than_the_limit() {
        let mut batches = Batches::default();
        let due: Vec<_> = (0..300).flat_map(|db| batches.add(0, db, key(128 << 10))).collect();
        assert_eq!((due.len(), batches.take_all().len()), (256, 44));
    }
}
