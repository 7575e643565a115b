//! The store, for as long as this node has memory for what is made of it. Its other shards would end with it.

use super::restore::NoMemory;
use super::watched_reader::WatchedReader;
use crate::rebuild::{Objects, Vault};
use holdfast_memory as memory;
use holdfast_platform::memory::Pool;
use std::cell::Cell;
use std::io::Read;

/// A restore is given up with less of the node's memory left than a 32nd, or so much.
const RESERVE_BYTES_MAX: u64 = 64 << 20;

pub(super) struct Bounded<'a> {
    vault: &'a Vault,
    pool: Pool,
    /// Of the data at the last look.
    seen_bytes: Cell<u64>,
    pub(super) was_short: Cell<bool>,
}

impl<'a> Bounded<'a> {
    pub(super) fn new(vault: &'a Vault) -> Self {
        Self { vault, pool: Pool::find(), seen_bytes: Cell::new(0), was_short: Cell::new(false) }
    }

    fn reserve_bytes(&self) -> u64 {
        (self.pool.limit.bytes / 32).min(RESERVE_BYTES_MAX)
    }

    fn is_short(&self) -> bool {
        let is_short =
            || self.pool.unused_at_most().is_some_and(|unused| unused < self.reserve_bytes());
        if is_short() {
            memory::trim();
            self.was_short.set(is_short());
        }
        self.was_short.get()
    }
}

impl Objects for Bounded<'_> {
    fn open(&self, name: &str) -> anyhow::Result<Box<dyn Read + '_>> {
        Ok(Box::new(WatchedReader::new(self.vault.open(name)?, || self.is_short())))
    }

    fn admit(&self, data_bytes: u64) -> anyhow::Result<()> {
        if data_bytes.abs_diff(self.seen_bytes.get()) < self.reserve_bytes() / 4 {
            return Ok(());
        }
        self.seen_bytes.set(data_bytes);
        anyhow::ensure!(!self.is_short(), NoMemory);
        Ok(())
    }
}
