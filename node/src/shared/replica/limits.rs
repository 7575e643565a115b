//! Why a primary's links refuse writes, or mark them for the engine to refuse.

use holdfast_platform::sync::lock;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

#[derive(Default)]
pub(crate) struct Limits {
    /// By the executor: commands that need memory are to be refused.
    out_of_memory: AtomicBool,
    /// By the executor: [`holdfast_proto::frame::BatchHeader::grow_to`] of what is proposed now.
    pub(crate) grow_to: AtomicU64,
    /// By the executor and the links: bytes of scripts and libraries that may still be loaded.
    pub(crate) code_room: AtomicUsize,
    /// By the same: the SHA-1 of code that is loaded or on its way, and so needs no room.
    pub(crate) known_code: Mutex<BTreeSet<[u8; 20]>>,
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

    /// Takes so many bytes of the room for a script or library, unless the same has it already: all processes of an application load
    /// theirs when they start. False: there is none.
    pub(crate) fn admit_code(&self, code: &[u8], bytes: usize) -> bool {
        /// To name longer code would hold the links up.
        const NAMED_BYTES_MAX: usize = 4 << 20;
        let name = (code.len() <= NAMED_BYTES_MAX).then(|| holdfast_proto::sha1::digest(code));
        let mut known = lock(&self.known_code);
        let take = |room: usize| room.checked_sub(bytes);
        let fits = name.is_some_and(|name| known.contains(&name))
            || self.code_room.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok();
        known.extend(name.filter(|_| fits));
        fits
    }

    pub(super) fn new() -> Self {
        Self { code_room: usize::MAX.into(), ..Self::default() }
    }
}
