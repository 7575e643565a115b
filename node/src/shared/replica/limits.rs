//! Why a primary's links refuse writes, or mark them for the engine to refuse.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

#[derive(Default)]
pub(crate) struct Limits {
    /// By the executor: commands that need memory are to be refused.
    out_of_memory: AtomicBool,
    /// By the executor: [`holdfast_proto::frame::BatchHeader::grow_to`] of what is proposed now.
    pub(crate) grow_to: AtomicU64,
    /// By the consensus thread of a primary: writes are to be refused, for they have no place on the disks.
    out_of_room: AtomicBool,
    /// By the executor: commands that write are to be refused.
    lacks_replicas: AtomicBool,
}

impl Limits {
    pub(crate) fn set_out_of_memory(&self, out: bool) {
        self.out_of_memory.store(out, Ordering::Relaxed);
    }

    pub(crate) fn is_out_of_memory(&self) -> bool {
        self.out_of_memory.load(Ordering::Relaxed)
    }

    pub(crate) fn set_out_of_room(&self, out: bool) {
        self.out_of_room.store(out, Ordering::SeqCst);
    }

    pub(crate) fn is_out_of_room(&self) -> bool {
        self.out_of_room.load(Ordering::SeqCst)
    }

    pub(crate) fn set_lacks_replicas(&self, lacks: bool) {
        self.lacks_replicas.store(lacks, Ordering::Relaxed);
    }

    pub(crate) fn lacks_replicas(&self) -> bool {
        self.lacks_replicas.load(Ordering::Relaxed)
    }
}
