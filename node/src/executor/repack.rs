//! Repacking: a replica writes its state to a file, drops it, and loads that file.
//!
//! Holes that short values have left in the heap take no long ones, and no page can be given back while one value is left in
//! it. All replicas would be killed for that at the same entry, and again at each replay of the log.
//!
//! Collections that have shrunk keep room too, up to several times what they take when they are loaded. That is counted, but only by
//! who has it: a primary that has restarted lets in more than its followers can hold.
//!
//! The file is no checkpoint: nobody else learns of it, so it may be made between any two entries. To everybody else the
//! executor is slow for a while. Followers go first, one at a time if there is room for that. A primary hands over to one that is through, and
//! is a follower then; one that cannot lets its clients wait.

use super::Executor;
use crate::allocator::{self, Waste};
use crate::checkpoint_disk::Scratch;
use crate::lock::lock;
use crate::messages::{HostEvent, ToConsensus};
use holdfast_engine::{CheckpointOutlet, CheckpointStep, Engine};
use holdfast_platform::clock;
use holdfast_proto::ids::LogIndex;
use holdfast_proto::v1;
use holdfast_proto::v1::order_request::Order;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Data that have changed by less than this part, or so many bytes, have left no holes to speak of.
const CHANGED_PART: u64 = 8;
const CHANGED_BYTES_MIN: u64 = 1 << 20;
/// Of the node's memory: so much may be added between two looks.
const LOOK_EVERY_PART: u64 = 128;
/// Longer than a hand-over may take.
const HAND_OVER_EVERY: Duration = Duration::from_secs(2);
/// After a try that failed; and the same if the node is about to be killed.
const RETRY_AFTER: Duration = Duration::from_secs(30);
const DIRE_RETRY_AFTER: Duration = Duration::from_secs(5);
/// Slots that are still arriving are written in one piece: no more than this part of the node's memory.
const STAGED_PART: u64 = 16;
/// Written at a time.
const SLICE_BYTES: usize = 512 << 10;

/// How much a state has changed, by its growth and its memory. Not all that is taken counts as growth.
#[derive(Default)]
pub(crate) struct Packing {
    /// When it was loaded.
    packed: (u64, u64),
    /// When the allocator last had to look.
    looked_at: (u64, u64),
}

impl Packing {
    /// Of one that is as dense as it gets.
    pub(crate) fn of(engine: &Engine) -> Self {
        Self { packed: (engine.growth(), engine.memory_used() as u64), looked_at: (0, 0) }
    }

    pub(crate) fn has_changed(&self, engine: &Engine) -> bool {
        let used = engine.memory_used() as u64;
        change(self.packed, (engine.growth(), used)) >= CHANGED_BYTES_MIN.max(used / CHANGED_PART)
    }

    /// To be written, on a node of so many bytes.
    pub(crate) fn has_room(engine: &Engine, node_bytes: u64) -> bool {
        engine.staged_bytes() as u64 <= node_bytes / STAGED_PART
    }

    /// Has the allocator look if that is due, and says whether it was. Its own thread may come too late: a replay makes a gigabyte in a second.
    #[inline]
    pub(crate) fn look(&mut self, now: (u64, u64), node_bytes: u64) -> bool {
        let is_due = change(self.looked_at, now) >= node_bytes / LOOK_EVERY_PART;
        if is_due {
            self.looked_at = now;
            allocator::look();
        }
        is_due
    }
}

#[derive(Default)]
pub(super) struct Repack {
    packing: Packing,
    density: Density,
    handed_over: Option<Instant>,
    /// When the last try failed, and what it had taken.
    failed: Option<(Instant, Duration)>,
    /// In place of what the allocator says, until it is done.
    due: Option<Waste>,
}

impl Repack {
    /// The state is as dense as it gets.
    pub(super) fn note_packed(&mut self, engine: &Engine) {
        self.packing = Packing::of(engine);
        self.density.note_loaded(data_bytes(engine));
    }
}

/// Loading does not shrink what clients hold, and a primary may bear that beyond its share.
fn data_bytes(engine: &Engine) -> u64 {
    engine.memory_used().saturating_sub(engine.clients_memory()) as u64
}

/// Tells when a follower takes notably more than its primary would let in.
#[derive(Default)]
struct Density {
    /// Of `maxmemory`.
    share: Option<usize>,
    /// The data may really take so much: they did when they were loaded, or the share has fallen below them.
    bytes: u64,
    /// Loading has shown that. Otherwise it is the least since the share has changed.
    is_known: bool,
}

impl Density {
    fn note(&mut self, used: u64, share: Option<usize>) {
        if self.share != share {
            // What was loose stays so, however often the limit is set.
            let most = self.share.map_or(used, |former| self.bytes.max(former as u64));
            *self = Self { share, bytes: used.min(most), is_known: false };
        } else if !self.is_known {
            self.bytes = self.bytes.min(used);
        }
    }

    /// So bursts that the primary lets in, too, cost one repacking and not one each.
    fn note_loaded(&mut self, used: u64) {
        (self.bytes, self.is_known) = (used, true);
    }

    fn is_loose(&mut self, used: u64, share: Option<usize>) -> bool {
        self.note(used, share);
        share.map(|share| self.bytes.max(share as u64)).is_some_and(|dense| {
            used.saturating_sub(dense) >= CHANGED_BYTES_MIN.max(dense / CHANGED_PART)
        })
    }
}

/// About the bytes that were added or deleted, by growth and memory at two moments.
fn change(before: (u64, u64), now: (u64, u64)) -> u64 {
    let added = now.0.abs_diff(before.0).max(now.1.saturating_sub(before.1));
    added + before.1.saturating_sub(now.1)
}

impl Executor {
    /// As if the heap were so.
    #[cfg(feature = "simulation")]
    pub(crate) fn imagine_waste(&mut self, waste: Waste) {
        self.repack.due = Some(waste);
    }

    /// Between two entries, and at the end of a turn; only on the executor's own thread.
    #[inline]
    pub(super) fn look_at_waste(&mut self) {
        let now = (self.engine.growth(), self.shared.used_memory.load(Ordering::Relaxed));
        if self.repack.packing.look(now, self.node.memory_bytes) {
            self.repack.density.note(data_bytes(&self.engine), self.memory.max());
        }
        let seen = || allocator::waste().filter(|_| self.repack.packing.has_changed(&self.engine));
        if let Some(waste) = self.repack.due.or_else(seen) {
            self.heed_waste(waste);
        } else if let Some(waste) = allocator::nearness()
            && !self.shared.is_leader()
            && self.repack.density.is_loose(data_bytes(&self.engine), self.memory.max())
        {
            self.heed_waste(waste);
        }
    }

    #[cold]
    fn heed_waste(&mut self, waste: Waste) {
        if self.stopped {
            return;
        }
        if self.shared.is_leader() && waste < Waste::Dire {
            if waste == Waste::Pressing && self.shared.is_serving() {
                self.hand_over();
            }
        } else if !self.waits_its_turn(waste) && self.may_be_repacked(waste) && self.is_committed()
        {
            self.repack();
        }
    }

    /// A follower that is at it soon takes no more entries, and two of them are a majority.
    fn waits_its_turn(&self, waste: Waste) -> bool {
        waste == Waste::Notable && self.shared.another_loads.load(Ordering::Relaxed)
    }

    fn may_be_repacked(&self, waste: Waste) -> bool {
        let rest = if waste == Waste::Dire { DIRE_RETRY_AFTER } else { RETRY_AFTER };
        let has_rested =
            self.repack.failed.is_none_or(|(at, took)| clock::since(at) >= rest.max(4 * took));
        let fits = Packing::has_room(&self.engine, self.node.memory_bytes);
        has_rested && fits
    }

    fn hand_over(&mut self) {
        if self.repack.handed_over.is_none_or(|at| clock::since(at) >= HAND_OVER_EVERY) {
            self.repack.handed_over = Some(clock::instant());
            // The next look shows what has come of it.
            let (asker, _) = tokio::sync::oneshot::channel();
            let order = Order::TransferLeader(v1::TransferLeader::default());
            self.node.consensus.send(ToConsensus::Order { shard: self.shared.shard, order, asker });
        }
    }

    fn repack(&mut self) {
        let (shard, node, begun) = (self.shared.shard, self.node.node, clock::instant());
        tracing::warn!(%shard, "deleted values have fragmented the memory: the replica is defragmented");
        self.flush();
        self.shared.loads.store(true, Ordering::Relaxed);
        match self.write_scratch() {
            Ok(scratch) => {
                if !self.load(|config| scratch.load(config)) {
                    return;
                }
                self.repack.note_packed(&self.engine);
                allocator::note_repacked();
                // Before the writes that have waited are proposed: they may have the room.
                allocator::look();
                self.note_memory();
                let text = format!(
                    "node {node:#} was short of memory because of fragmentation: it has defragmented its replica of \
                     shard {shard:#} by reloading it, in {:.1?}",
                    clock::since(begun)
                );
                let report = HostEvent::Report { shard, kind: "repacked", text };
                self.node.consensus.send(ToConsensus::Tell(report));
            }
            Err(error) => {
                self.repack.failed = Some((clock::instant(), clock::since(begun)));
                tracing::error!(%shard, %error, "the replica cannot be defragmented");
            }
        }
        self.shared.loads.store(false, Ordering::Relaxed);
        self.repack.due = None;
    }

    fn write_scratch(&mut self) -> io::Result<Box<dyn Scratch>> {
        let recorded = LogIndex(self.shared.checkpoint_recorded.load(Ordering::Relaxed));
        let (folder, len) = (self.checkpoint.folder(), self.engine.memory_used() as u64);
        let scratch = self.node.checkpoints.scratch(folder, recorded, len)?;
        let mut outlet = ScratchOutlet(Arc::new(Mutex::new(Ok(scratch))));
        self.checkpoint.put_off(&mut self.engine);
        self.engine.checkpoint_begin();
        self.engine.checkpoint_spill_to(outlet.clone());
        let mut step = CheckpointStep::More;
        while step == CheckpointStep::More && lock(&outlet.0).is_ok() {
            let mut bytes = Vec::new();
            step = self.engine.checkpoint_step(SLICE_BYTES, &mut bytes);
            outlet.take(bytes);
        }
        self.engine.checkpoint_abort();
        let scratch =
            std::mem::replace(&mut *lock(&outlet.0), Err(io::ErrorKind::BrokenPipe.into()))?;
        scratch.try_load(self.contents())?;
        Ok(scratch)
    }
}

/// The file, or why it was given up.
#[derive(Clone)]
struct ScratchOutlet(Arc<Mutex<io::Result<Box<dyn Scratch>>>>);

impl CheckpointOutlet for ScratchOutlet {
    fn is_short(&mut self, _more_bytes: usize) -> bool {
        true
    }

    fn take(&mut self, bytes: Vec<u8>) {
        let mut file = lock(&self.0);
        if let Ok(scratch) = &mut *file
            && let Err(error) = scratch.write(&bytes)
        {
            *file = Err(error);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of each of these sizes in turn. All in MiB.
    fn loose<const N: usize>(density: &mut Density, share: usize, used: [u64; N]) -> [bool; N] {
        used.map(|used| density.is_loose(used << 20, Some(share << 20)))
    }

    #[test]
    fn a_follower_far_beyond_its_share_is_loose_unless_its_data_take_that() {
        let mut density = Density::default();
        assert!(!density.is_loose(1 << 40, None));
        assert_eq!(loose(&mut density, 160, [0, 179, 180]), [false, false, true]);
        density.note_loaded(176 << 20);
        assert_eq!(loose(&mut density, 160, [150, 197, 198]), [false, false, true], "a burst");
        // The shard is split.
        assert_eq!(loose(&mut density, 80, [160, 179, 70, 90]), [false, false, false, true]);
        assert_eq!(loose(&mut density, 79, [90]), [true]);
    }
}
