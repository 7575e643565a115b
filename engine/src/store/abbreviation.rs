//! How the records that delete keys and fields name those with long names.
//!
//! A name may be as long as a value. If its expiry wrote it to the log again, a disk that has just room for the data could be
//! left without room for the checkpoint that frees the log, and then nothing would ever make room.
//!
//! An abbreviation is the name's beginning, its length and its hash, which all replicas of a shard agree on and no client
//! knows. Shorter names stand for themselves, so no mark is needed. If two names had one abbreviation it would stand
//! for both: only what is due expires, and eviction may take any key.

use crate::store::hash;
use crate::store::table::{Keyed, Table};
use std::borrow::Cow;

/// Of an abbreviation, and of the shortest name that has one.
const LEN: usize = 1024;
const PREFIX_LEN: usize = LEN - 16;

/// What a record  says for `name`.
pub(crate) fn abbreviate(seed: u64, name: &[u8]) -> Cow<'_, [u8]> {
    if name.len() < LEN {
        return Cow::Borrowed(name);
    }
    let [len, hash] = [name.len() as u64, hash::hash(seed, name)].map(u64::to_le_bytes);
    Cow::Owned([&name[..PREFIX_LEN], &len, &hash].concat())
}

/// A long name as a record has it.
pub(crate) struct Abbreviation<'a> {
    prefix: &'a [u8],
    len: u64,
    hash: u64,
    seed: u64,
}

impl<'a> Abbreviation<'a> {
    /// `None`: it is the name itself.
    pub(crate) fn parse(seed: u64, logged: &'a [u8]) -> Option<Self> {
        if logged.len() != LEN {
            return None;
        }
        let (rest, hash) = logged.split_last_chunk()?;
        let (prefix, len) = rest.split_last_chunk()?;
        let [len, hash] = [len, hash].map(|bytes| u64::from_le_bytes(*bytes));
        Some(Self { prefix, len, hash, seed })
    }

    /// Those of `names` that it stands for, in the same order on all replicas.
    pub(crate) fn among<'n>(&self, names: impl Iterator<Item = &'n [u8]>) -> Vec<Vec<u8>> {
        let is_meant = |name: &&[u8]| {
            name.len() as u64 == self.len
                && name.starts_with(self.prefix)
                && hash::hash(self.seed, name) == self.hash
        };
        let mut meant: Vec<_> = names.filter(is_meant).map(<[u8]>::to_vec).collect();
        meant.sort_unstable();
        meant
    }

    /// The same among the keys of a table of this shard.
    pub(crate) fn in_table<E: Keyed>(&self, table: &Table<E>) -> Vec<Vec<u8>> {
        debug_assert_eq!(table.hash(&[]), hash::hash(self.seed, &[]));
        let mut near = Vec::new();
        table.visit_candidates(self.hash, |entry| near.push(entry.key()));
        self.among(near.into_iter())
    }
}
