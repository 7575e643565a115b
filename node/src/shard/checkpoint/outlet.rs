//! The way of a checkpoint's bytes to the thread that writes them: between two turns, or from within a command.

use crate::shared::replica::ShardShared;
use crate::storage::checkpoint_disk::Slice;
use crossbeam_channel::{Receiver, SendTimeoutError, Sender, bounded};
use holdfast_engine::CheckpointOutlet;
use holdfast_memory::pool::queue_bytes;
use holdfast_platform::clock;
use holdfast_platform::sync::lock;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Serialised per turn: about half a millisecond of work, the longest that a command waits for it.
pub(in crate::shard) const SLICE_BYTES: usize = 128 * 1024;
/// Slices that wait for the disk; beyond that the executor does not serialise.
pub(in crate::shard) const SLICES_QUEUED_MAX: usize = 16;
/// Commands wait for the disk rather than leave less than this part of the memory.
const UNUSED_PART: u64 = 4;
/// A primary waits no longer in one turn; one without an heir, for one slice. Its log may be on another disk, or fast enough, and then
/// nobody else sees that it serves nobody.
const PATIENCE: Duration = Duration::from_secs(2);
/// Nobody waits more than so many times as long for one slice: a follower may be needed for a majority.
const TRIES_MAX: u32 = 4;

#[derive(Clone)]
pub(in crate::shard) struct Outlet {
    slices: Sender<Slice>,
    shared: Arc<ShardShared>,
    /// Of the node.
    memory_bytes: u64,
    /// Fewer than [`SLICES_QUEUED_MAX`] where many shards share a small node: a backup has all of them write at once.
    slices_max: usize,
    /// To give the last ones up has not helped: this primary was not moved, and a new copy may need its checkpoint.
    pub(in crate::shard) is_patient: bool,
    waits: Arc<Mutex<Waits>>,
}

#[derive(Default)]
struct Waits {
    /// In this turn.
    spent: Duration,
    /// A slice was dropped, and so is all behind it.
    hangs: bool,
}

impl Outlet {
    pub(in crate::shard) fn new(
        shared: Arc<ShardShared>,
        memory_bytes: u64,
        shards: u64,
    ) -> (Self, Receiver<Slice>) {
        let (slices, receiver) = bounded(SLICES_QUEUED_MAX + 2);
        let slices_max =
            (queue_bytes(memory_bytes, shards) as usize / SLICE_BYTES).min(SLICES_QUEUED_MAX);
        (
            Self {
                slices,
                shared,
                memory_bytes,
                slices_max,
                is_patient: false,
                waits: Arc::default(),
            },
            receiver,
        )
    }

    /// Not in a simulation, which has no limit, and no thread to wait for.
    pub(in crate::shard) fn may_wait(&self) -> bool {
        self.memory_bytes < u64::MAX
    }

    /// For a slice and the end, without waiting.
    pub(in crate::shard) fn has_room(&self) -> bool {
        self.slices.len() < self.slices_max
    }

    pub(in crate::shard) fn hangs(&self) -> bool {
        lock(&self.waits).hangs
    }

    pub(in crate::shard) fn end_turn(&self) {
        lock(&self.waits).spent = Duration::ZERO;
    }

    /// False: it [hangs](Self::hangs), or the writer has failed and sent why.
    pub(in crate::shard) fn send(&self, mut slice: Slice) -> bool {
        let mut waits = lock(&self.waits);
        let has_heir = || self.shared.peers.followers().iter().any(|follower| follower.is_heir);
        waits.hangs |= waits.spent > PATIENCE && !self.is_patient && has_heir();
        let mut tries = 0;
        while !waits.hangs {
            let begun = clock::instant();
            let sent = self.slices.send_timeout(slice, PATIENCE);
            waits.spent += clock::since(begun);
            let Err(SendTimeoutError::Timeout(unsent)) = sent else { return sent.is_ok() };
            (slice, tries) = (unsent, tries + 1);
            let is_urgent = self.shared.role.is_leader() && !self.is_patient;
            waits.hangs = is_urgent || tries >= TRIES_MAX;
        }
        false
    }
}

impl CheckpointOutlet for Outlet {
    fn is_short(&mut self, more_bytes: usize) -> bool {
        let needed = more_bytes as u64 + self.memory_bytes / UNUSED_PART;
        holdfast_platform::memory::unused().is_some_and(|unused| unused < needed)
    }

    fn take(&mut self, bytes: Vec<u8>) {
        // The queue counts slices, not bytes. The next turn finds it if they have not all gone.
        let send = |part: &[u8]| self.send(Slice::Bytes(part.to_vec()));
        bytes.chunks(SLICE_BYTES).all(send);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::replica::Follower;
    use holdfast_proto::ids::{LogIndex, NodeId, RaftId, Term};

    #[test]
    fn a_primary_gives_up_a_checkpoint_whose_disk_hangs() {
        let shared = Arc::new(ShardShared::for_test());
        shared.role.publish_role(true, Term(1), NodeId(1));
        let (outlet, writer) = Outlet::new(shared, 1 << 30, 1);
        let (mut in_engine, (ended, end)) = (outlet.clone(), bounded(1));
        std::thread::spawn(move || {
            in_engine.take(vec![0; 40 * SLICE_BYTES]);
            ended.send(())
        });
        assert!(end.recv_timeout(10 * PATIENCE).is_ok() && outlet.hangs());
        writer.try_iter().for_each(drop);
        assert!(!outlet.send(Slice::End(LogIndex(1))), "a file with a gap never ends");
    }

    #[test]
    fn and_one_whose_disk_is_slow_if_it_has_an_heir() {
        let shared = Arc::new(ShardShared::for_test());
        let (outlet, _writer) = Outlet::new(Arc::clone(&shared), 1 << 30, 1);
        let is_sent_after = |spent| {
            lock(&outlet.waits).spent += spent;
            outlet.send(Slice::Bytes(Vec::new()))
        };
        assert!(is_sent_after(2 * PATIENCE));
        let (raft_id, node, matched) = (RaftId(2), NodeId(2), LogIndex(0));
        let follower =
            Follower { raft_id, node, online: true, is_heir: true, matched, lag: Duration::ZERO };
        shared.peers.publish_followers(vec![follower]);
        assert!(Outlet { is_patient: true, ..outlet.clone() }.send(Slice::Bytes(Vec::new())));
        outlet.end_turn();
        assert!(is_sent_after(Duration::ZERO) && !is_sent_after(2 * PATIENCE) && outlet.hangs());
    }
}
