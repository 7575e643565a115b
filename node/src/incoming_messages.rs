//! Published messages that a node has read from links and not yet handed out. They wait for links that are slower than their
//! publishers, so beyond a part of the memory their own links are not read from.

use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const MEMORY_PART: u64 = 16;

/// Bytes of one link, or of all.
#[derive(Clone, Default)]
pub(crate) struct IncomingMessages(Arc<AtomicUsize>);

struct Counted {
    frames: Bytes,
    counts: [IncomingMessages; 2],
}

impl IncomingMessages {
    /// The same frames, which count for this link and for `all` while any part of them is kept.
    pub(crate) fn count(&self, all: &Self, frames: &Bytes) -> Bytes {
        let counts = [self.clone(), all.clone()];
        for count in &counts {
            count.0.fetch_add(frames.len(), Ordering::Relaxed);
        }
        Bytes::from_owner(Counted { frames: frames.clone(), counts })
    }

    /// Whether this link has to wait, on a node with so much memory.
    pub(crate) fn are_too_many(&self, all: &Self, memory_bytes: u64) -> bool {
        self.0.load(Ordering::Relaxed) > 0
            && all.0.load(Ordering::Relaxed) as u64 > memory_bytes / MEMORY_PART
    }
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.frames
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        for count in &self.counts {
            count.0.fetch_sub(self.frames.len(), Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_links_with_messages_wait_and_only_while_those_are_kept() {
        let [all, first, second, quiet] = [(); 4].map(|()| IncomingMessages::default());
        let waiting = || [&first, &second, &quiet].map(|link| link.are_too_many(&all, 1600));
        let frames = Bytes::from(vec![0; 60]);
        let _kept = first.count(&all, &frames);
        assert_eq!(waiting(), [false; 3]);
        let part = second.count(&all, &frames).slice(1..2);
        assert_eq!(waiting(), [true, true, false]);
        drop(part);
        assert_eq!(waiting(), [false; 3]);
    }
}
