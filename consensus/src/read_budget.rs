//! Bounds what the leaders of all groups of a process have read from the disk for followers, and not sent yet.
//!
//! Each reads one entry at least, however long, and a follower that returns answers all of them in the same moment.

use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Clones share it. The default has no bound.
#[derive(Clone, Debug)]
pub struct ReadBudget {
    taken: Arc<AtomicU64>,
    bytes_max: u64,
}

impl ReadBudget {
    /// The last read may go beyond `bytes_max`.
    pub fn new(bytes_max: u64) -> Self {
        Self { taken: Arc::default(), bytes_max }
    }

    pub(crate) fn is_used_up(&self) -> bool {
        self.taken.load(Ordering::Relaxed) >= self.bytes_max
    }

    /// Takes `bytes` for as long as somebody holds `data`, wherever its message ends.
    pub(crate) fn charge(&self, bytes: u64, data: &mut Bytes) {
        self.taken.fetch_add(bytes, Ordering::Relaxed);
        *data = Bytes::from_owner(Charged {
            data: std::mem::take(data),
            bytes,
            taken: Arc::clone(&self.taken),
        });
    }
}

impl Default for ReadBudget {
    fn default() -> Self {
        Self::new(u64::MAX)
    }
}

struct Charged {
    data: Bytes,
    bytes: u64,
    taken: Arc<AtomicU64>,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Drop for Charged {
    fn drop(&mut self) {
        self.taken.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
