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

use crate::shard::Executor;
use crate::shared::messages::ToConsensus;
use crate::storage::checkpoint_disk::Scratch;
use crate::storage::long_replay::footprint;
use holdfast_engine::{CheckpointOutlet, CheckpointStep, Engine};
use holdfast_memory::packing::{CHANGED_BYTES_MIN, CHANGED_PART, Footprint, Packing};
use holdfast_memory::{self as memory, Waste};
use holdfast_platform::clock;
use holdfast_platform::sync::lock;
use holdfast_proto::v1;
use holdfast_proto::v1::order_request::Order;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Longer than a hand-over may take.
const HAND_OVER_EVERY: Duration = Duration::from_secs(2);
/// After a try that failed; and the same if the node is about to be killed.
const RETRY_AFTER: Duration = Duration::from_secs(30);
const DIRE_RETRY_AFTER: Duration = Duration::from_secs(5);
/// Written at a time.
const SLICE_BYTES: usize = 512 << 10;

#[derive(Default)]
pub(in crate::shard) struct Defrag {
    packing: Packing,
    density: Density,
    handed_over: Option<Instant>,
    /// When the last try failed, and what it had taken.
    failed: Option<(Instant, Duration)>,
    /// In place of what the allocator says, until it is done.
    pub(in crate::shard) due: Option<Waste>,
}

impl Defrag {
    /// The state is as dense as it gets.
    pub(in crate::shard) fn note_packed(&mut self, engine: &Engine) {
        self.packing = Packing::of(footprint(engine));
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

impl Executor {
    /// Between two entries, and at the end of a turn; only on the executor's own thread.
    #[inline]
    pub(in crate::shard) fn look_at_waste(&mut self) {
        // Near the memory limit, half-freed values would count as fragmentation, and other shards may need the room.
        if self.engine.has_garbage() && memory::nearness().is_some() {
            self.engine.collect_all_garbage();
        }
        let now = Footprint { growth: self.engine.growth(), used: self.shared.data.used_bytes() };
        if self.memory.defrag.packing.look(now, self.node.memory_bytes) {
            self.memory.defrag.density.note(data_bytes(&self.engine), self.memory.limit.max());
        }
        let seen = || {
            memory::waste()
                .filter(|_| self.memory.defrag.packing.has_changed(footprint(&self.engine)))
        };
        if let Some(waste) = self.memory.defrag.due.or_else(seen) {
            self.heed_waste(waste);
        } else if let Some(waste) = memory::nearness()
            && !self.shared.role.is_leader()
            && self
                .memory
                .defrag
                .density
                .is_loose(data_bytes(&self.engine), self.memory.limit.max())
        {
            self.heed_waste(waste);
        }
    }

    #[cold]
    fn heed_waste(&mut self, waste: Waste) {
        if self.stopped {
            return;
        }
        if self.shared.role.is_leader() && waste < Waste::Dire {
            if waste == Waste::Pressing && self.shared.role.is_serving() {
                self.hand_over();
            }
        } else if !self.waits_its_turn(waste) && self.may_be_repacked(waste) && self.is_committed()
        {
            self.repack();
        }
    }

    /// A follower that is at it soon takes no more entries, and two of them are a majority.
    fn waits_its_turn(&self, waste: Waste) -> bool {
        waste == Waste::Notable && self.shared.peers.another_loads.load(Ordering::Relaxed)
    }

    fn may_be_repacked(&self, waste: Waste) -> bool {
        let rest = if waste == Waste::Dire { DIRE_RETRY_AFTER } else { RETRY_AFTER };
        let has_rested = self
            .memory
            .defrag
            .failed
            .is_none_or(|(at, took)| clock::since(at) >= rest.max(4 * took));
        let fits = Packing::has_room(self.engine.staged_bytes(), self.node.memory_bytes);
        has_rested && fits
    }

    fn hand_over(&mut self) {
        if self.memory.defrag.handed_over.is_none_or(|at| clock::since(at) >= HAND_OVER_EVERY) {
            self.memory.defrag.handed_over = Some(clock::instant());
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
        self.shared.progress.loads.store(true, Ordering::Relaxed);
        match self.write_scratch() {
            Ok(scratch) => {
                if !self.load(|config| scratch.load(config)) {
                    return;
                }
                self.memory.defrag.note_packed(&self.engine);
                memory::note_repacked();
                // Before the writes that have waited are proposed: they may have the room.
                memory::look();
                self.note_memory();
                let text = format!(
                    "node {node:#} was short of memory because of fragmentation: it has defragmented its replica of \
                     shard {shard:#} by reloading it, in {:.1?}",
                    clock::since(begun)
                );
                self.node.report(shard, "repacked", text);
            }
            Err(error) => {
                self.memory.defrag.failed = Some((clock::instant(), clock::since(begun)));
                tracing::error!(%shard, %error, "the replica cannot be defragmented");
            }
        }
        self.shared.progress.loads.store(false, Ordering::Relaxed);
        self.memory.defrag.due = None;
    }

    fn write_scratch(&mut self) -> io::Result<Box<dyn Scratch>> {
        let recorded = self.shared.checkpoints.recorded();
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
