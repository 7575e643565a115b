//! A second heap, in a file, for an entry of the log that another process may have borne and this one cannot.
//!
//! What an entry takes depends on where its values lie, and they lie otherwise on each replica and after each load: values that grew in
//! place on the primary may here each leave a hole. No allocator is safe from that, since one value that stays keeps a page. The entry may
//! have been answered, so it cannot be set aside; and the node would be killed for it at each start.
//!
//! So in the last sixteenth of the memory such an entry gets its blocks from a mapped file, whose pages the system can take back. That is slow, and
//! the replica is repacked afterwards. A primary has no such help with its own entries: where they have fitted into its memory, others
//! have as much again to spare. Hot path: a flag of the thread for each allocation, a comparison for each block that is freed.

#![allow(unsafe_code)]

use super::{limit_bytes, surges};
use crate::lock::lock;
use crate::watchdog::this_thread;
use dlmalloc::Dlmalloc;
use holdfast_platform::memory;
use holdfast_platform::room::{self, Room};
use rustix::fs::{FallocateFlags, fallocate};
use std::alloc::Layout;
use std::cell::{Cell, RefCell};
use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::ptr::{NonNull, null_mut};
use std::sync::{Mutex, OnceLock};

/// It has that name only for a moment. A start removes what ends so.
const FILE: &str = "spill.tmp";
/// Of the memory: with less left blocks come from the file. A primary lets nothing grow beyond that.
const LEFT_PART: u64 = 16;
/// Of the memory: so much is allocated between two looks at what is left.
const LOOK_EVERY_PART: u64 = 128;
/// Of the memory: less in the file is not worth a repacking.
const NOTABLE_PART: u64 = 32;
/// The disk is taken and given back in such pieces.
const UNIT_BYTES: usize = 1 << 20;

/// The heap is the process's, so these are too.
static FOLDER: OnceLock<PathBuf> = OnceLock::new();
static SPILL: OnceLock<Spill> = OnceLock::new();
/// The threads whose present entry has spilled, by the kernel's numbers.
static THREADS: Mutex<Vec<u32>> = Mutex::new(Vec::new());

thread_local! {
    static IS_ALLOWED: Cell<bool> = const { Cell::new(false) };
    static ENTRY: Cell<Entry> = const { Cell::new(Entry::NEW) };
}

/// The one that a thread applies.
#[derive(Clone, Copy)]
struct Entry {
    /// Allocated since the last look, freed or not: a hole may serve nobody.
    bytes: u64,
    /// At that look.
    is_short: bool,
    has_spilled: bool,
}

impl Entry {
    const NEW: Self = Self { bytes: 0, is_short: false, has_spilled: false };
}

/// Where the file is made, if it is ever needed.
pub(crate) fn place_in(folder: &Path) {
    FOLDER.get_or_init(|| folder.to_owned());
}

/// This thread begins with an entry.
#[inline]
pub(crate) fn begin_entry() {
    ENTRY.set(Entry::NEW);
}

/// For a record of that entry. The thread may have to wait for the disk.
#[inline]
pub(crate) fn allow<R>(is_allowed: bool, work: impl FnOnce() -> R) -> R {
    IS_ALLOWED.set(is_allowed);
    let result = work();
    IS_ALLOWED.set(false);
    result
}

/// Whether the entry has had blocks of the file.
#[inline]
pub(crate) fn end_entry() -> bool {
    let has_spilled = ENTRY.get().has_spilled;
    if has_spilled {
        abandon_entry();
        existing().inspect(|spill| spill.flush());
    }
    has_spilled
}

/// This thread is not at its entry any more.
#[cold]
pub(crate) fn abandon_entry() {
    let own = this_thread();
    lock(&THREADS).retain(|thread| *thread != own);
}

/// Whether that thread is at an entry which has spilled, and so may go at the pace of the disk.
pub(crate) fn is_used_by(thread: u32) -> bool {
    lock(&THREADS).contains(&thread)
}

/// What the file holds, of all shards, unless that is so little that it may stay.
pub(crate) fn notable_bytes() -> Option<u64> {
    let (bytes, limit) = (lock(&existing()?.heap).bytes, limit_bytes()?);
    (bytes >= limit / NOTABLE_PART).then_some(bytes)
}

/// Gives the disk back what is free.
pub(super) fn trim() {
    existing().inspect(|spill| spill.trim());
}

#[inline]
fn existing() -> Option<&'static Spill> {
    SPILL.get()
}

/// A block of the file, if this thread is to have one.
#[inline]
pub(super) fn take(layout: Layout) -> Option<*mut u8> {
    if !IS_ALLOWED.get() {
        return None;
    }
    let (limit, mut entry) = (limit_bytes()?, ENTRY.get());
    entry.bytes = entry.bytes.saturating_add(layout.size() as u64);
    ENTRY.set(entry);
    (entry.is_short || entry.bytes >= limit / LOOK_EVERY_PART)
        .then(|| take_if_short(layout, limit))?
}

/// It allocates itself, as any thread does.
#[cold]
#[inline(never)]
fn take_if_short(layout: Layout, limit: u64) -> Option<*mut u8> {
    let mut entry = ENTRY.get();
    IS_ALLOWED.set(false);
    if entry.bytes >= limit / LOOK_EVERY_PART {
        let is_short = surges::apart(|| look(layout.size() as u64, limit)).is_some();
        entry = Entry { bytes: 0, is_short, ..entry };
    }
    let block = existing().filter(|_| entry.is_short).and_then(|spill| spill.take(layout));
    if block.is_some() && !entry.has_spilled {
        surges::apart(|| lock(&THREADS).push(this_thread()));
    }
    ENTRY.set(Entry { has_spilled: entry.has_spilled || block.is_some(), ..entry });
    IS_ALLOWED.set(true);
    block
}

/// The file, if memory is too short for so many bytes and the disk is not.
fn look(bytes: u64, limit: u64) -> Option<&'static Spill> {
    // Not for a script's garbage, which takes the same pages again and again.
    existing()
        .filter(|spill| spill.unflushed_bytes() >= limit / LOOK_EVERY_PART)
        .inspect(|spill| spill.flush());
    memory::unused().filter(|unused| *unused < bytes.saturating_add(limit / LEFT_PART))?;
    let folder = FOLDER.get()?;
    let fits = |room: &Room| bytes <= limit && room.can_spare(bytes + limit / LOOK_EVERY_PART);
    room::around(folder).filter(|room| fits(room))?;
    existing().or_else(|| {
        let spill = Spill::create(folder, limit as usize).ok()?;
        Some(SPILL.get_or_init(|| spill))
    })
}

/// Whether this block has come from [`take`].
#[inline]
pub(super) fn holds(start: *mut u8) -> bool {
    existing().is_some_and(|spill| spill.addresses.contains(&start.addr()))
}

/// # Safety
/// The block has come from [`take`] with this layout, and is not used any more.
#[cold]
pub(super) unsafe fn free(start: *mut u8, layout: Layout) {
    // SAFETY: the caller vouches for the same.
    existing().inspect(|spill| unsafe { spill.free(start, layout) });
}

/// It stays mapped for as long as the process lives.
struct Spill {
    addresses: Range<usize>,
    file: File,
    /// Nothing is allocated or freed under this lock.
    heap: Mutex<Heap>,
}

struct Heap {
    blocks: Dlmalloc<Units>,
    /// Of those in use.
    bytes: u64,
}

impl Spill {
    fn create(folder: &Path, bytes: usize) -> io::Result<Self> {
        let (path, units) = (folder.join(FILE), bytes / UNIT_BYTES);
        let mut options = OpenOptions::new();
        // Users' data: for this user's eyes.
        let file = options.read(true).write(true).create_new(true).mode(0o600).open(&path)?;
        std::fs::remove_file(path)?;
        let (access, len) = (libc::PROT_READ | libc::PROT_WRITE, units * UNIT_BYTES);
        // SAFETY: a new mapping at an address of the system's choice touches no memory that is in use. The advice changes no content.
        let start = unsafe {
            let start = libc::mmap(null_mut(), len, access, libc::MAP_SHARED, file.as_raw_fd(), 0);
            if start == libc::MAP_FAILED {
                return Err(io::Error::last_os_error());
            }
            // There is no memory for reading ahead.
            libc::madvise(start, len, libc::MADV_RANDOM);
            start.expose_provenance()
        };
        let taken = RefCell::new(vec![false; units]);
        let units = Units {
            start,
            file: file.try_clone()?,
            taken,
            segments: Cell::new(0),
            unflushed: Cell::new(0),
            is_trimmed: Cell::new(false),
        };
        let heap = Mutex::new(Heap { blocks: Dlmalloc::new_with_allocator(units), bytes: 0 });
        Ok(Self { addresses: start..start + len, file, heap })
    }

    fn take(&self, layout: Layout) -> Option<*mut u8> {
        let mut heap = lock(&self.heap);
        // SAFETY: size and alignment are those of a layout.
        let block = NonNull::new(unsafe { heap.blocks.malloc(layout.size(), layout.align()) })?;
        heap.bytes += layout.size() as u64;
        Some(block.as_ptr())
    }

    /// # Safety
    /// As [`free`].
    unsafe fn free(&self, start: *mut u8, layout: Layout) {
        let mut heap = lock(&self.heap);
        heap.bytes -= layout.size() as u64;
        // SAFETY: the caller vouches for the block.
        unsafe { heap.blocks.free(start, layout.size(), layout.align()) };
    }

    fn trim(&self) {
        let blocks = &mut lock(&self.heap).blocks;
        blocks.allocator().is_trimmed.set(true);
        // SAFETY: it touches only what is free.
        unsafe { blocks.trim(0) };
        blocks.allocator().is_trimmed.set(false);
    }

    /// By which the file has grown since it was flushed.
    fn unflushed_bytes(&self) -> u64 {
        (lock(&self.heap).blocks.allocator().unflushed.get() * UNIT_BYTES) as u64
    }

    /// The system takes back only pages that are written, and this process counts as its own those that it has touched.
    fn flush(&self) {
        lock(&self.heap).blocks.allocator().unflushed.set(0);
        if let Err(error) = self.file.sync_data() {
            // Pages that could not be written are dropped all the same, and would come back with other bytes.
            eprintln!("memory that lies in a file cannot be written ({error}): this process ends");
            holdfast_platform::faults::end_this_process();
        }
        let start = std::ptr::with_exposed_provenance_mut(self.addresses.start);
        // SAFETY: the mapping is shared, so no content changes: the next access finds its page in the file.
        unsafe { libc::madvise(start, self.addresses.len(), libc::MADV_DONTNEED) };
    }
}

/// The pieces of the mapped file.
struct Units {
    start: usize,
    file: File,
    taken: RefCell<Vec<bool>>,
    /// How many were ever given out.
    segments: Cell<u32>,
    /// Units that were taken since the last flush.
    unflushed: Cell<usize>,
    /// Just now. Otherwise nothing is given back: it would be taken again at once.
    is_trimmed: Cell<bool>,
}

impl Units {
    /// Of the segment at `start`, those that begin within `bytes` of it.
    fn give_back(&self, start: *mut u8, bytes: Range<usize>) {
        let unit = |bytes: usize| (start.addr() - self.start + bytes).div_ceil(UNIT_BYTES);
        let units = unit(bytes.start)..unit(bytes.end);
        // Where that fails, they are only used again.
        let _ = self.change(FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, &units);
        self.taken.borrow_mut()[units].fill(false);
    }

    fn change(&self, how: FallocateFlags, units: &Range<usize>) -> rustix::io::Result<()> {
        let [offset, len] = [units.start, units.len()].map(|count| (count * UNIT_BYTES) as u64);
        fallocate(&self.file, how, offset, len)
    }
}

// SAFETY: a segment is of units that no other one has, and has its place on the disk, so that a store into it does not fail.
unsafe impl dlmalloc::Allocator for Units {
    fn alloc(&self, bytes: usize) -> (*mut u8, usize, u32) {
        let (mut taken, count, mut free) = (self.taken.borrow_mut(), bytes.div_ceil(UNIT_BYTES), 0);
        let last = taken.iter().position(|is_taken| {
            free = if *is_taken { 0 } else { free + 1 };
            free == count
        });
        let units = last.map(|last| last + 1 - count..last + 1);
        let Some(units) = units.filter(|units| self.change(FallocateFlags::empty(), units).is_ok())
        else {
            return (null_mut(), 0, 0);
        };
        let start = std::ptr::with_exposed_provenance_mut(self.start + units.start * UNIT_BYTES);
        taken[units].fill(true);
        self.unflushed.set(self.unflushed.get() + count);
        // Neighbours with equal flags would be merged, and one block keep them all. The lowest bit is the library's.
        self.segments.set(self.segments.get().wrapping_add(1));
        (start, count * UNIT_BYTES, self.segments.get() << 1)
    }

    fn remap(&self, _start: *mut u8, _old: usize, _new: usize, _can_move: bool) -> *mut u8 {
        null_mut()
    }

    fn free_part(&self, start: *mut u8, old: usize, new: usize) -> bool {
        self.give_back(start, new..old);
        true
    }

    fn free(&self, start: *mut u8, bytes: usize) -> bool {
        self.give_back(start, 0..bytes);
        true
    }

    fn can_release_part(&self, _flags: u32) -> bool {
        self.is_trimmed.get()
    }

    fn allocates_zeros(&self) -> bool {
        false
    }

    fn page_size(&self) -> usize {
        rustix::param::page_size()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn garbage_does_not_make_the_file_grow() {
        let folder = tempfile::tempdir().unwrap();
        let spill = Spill::create(folder.path(), 32 << 20).unwrap();
        let layout = Layout::array::<u8>(3 << 20).unwrap();
        for _ in 0..100 {
            // SAFETY: it has just been taken.
            unsafe { spill.free(spill.take(layout).unwrap(), layout) };
        }
        assert_eq!(spill.unflushed_bytes(), 4 << 20);
    }

    #[test]
    fn blocks_keep_their_bytes_and_the_disk_gets_back_what_is_freed() {
        let folder = tempfile::tempdir().unwrap();
        let spill = Spill::create(folder.path(), 32 << 20).unwrap();
        assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
        let on_disk_mib = || (spill.file.metadata().unwrap().blocks() * 512) >> 20;
        for round in 0..3 {
            let sizes = [24, 4000, 70_000, 3 << 20].into_iter().cycle();
            let layouts = sizes.map(|size| Layout::from_size_align(size, 8 << (size % 5)).unwrap());
            let blocks: Vec<_> = layouts.map_while(|it| Some((spill.take(it)?, it))).collect();
            assert!(blocks.len() >= 24 && on_disk_mib() <= 33, "{} in {round}", blocks.len());
            // SAFETY: each block is used within its size, and given back once.
            unsafe {
                for (number, (start, layout)) in blocks.iter().enumerate() {
                    assert!(start.addr().is_multiple_of(layout.align()));
                    start.write_bytes(number as u8, layout.size());
                }
                spill.flush();
                for (number, (start, layout)) in blocks.into_iter().enumerate() {
                    let bytes = std::slice::from_raw_parts(start, layout.size());
                    assert!(bytes == vec![number as u8; layout.size()]);
                    spill.free(start, layout);
                }
            }
            spill.trim();
            assert!(lock(&spill.heap).bytes == 0 && on_disk_mib() <= 1, "{}", on_disk_mib());
        }
    }
}
