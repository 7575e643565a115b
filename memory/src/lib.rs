//! The memory of a process: what it may take, and how that is divided and given back.
//!
//! | Module | Job |
//! | --- | --- |
//! | [`pool`] | Divides what the data leave among classes of buffers |
//! | `requests`, `long_writes` | Admit requests by what they will take of the pool |
//! | `allocator`, [`transient`] | The global allocator, which only counts and never waits |
//! | `pressure`, `bursts`, `tops` | When and how free memory goes back to the system |
//! | [`packing`] | When data have changed enough to have fragmented the heap |
//! | [`page`] | A page of a file that is written without system calls |

mod allocator;
mod bursts;
mod long_writes;
pub mod packing;
pub mod page;
pub mod pool;
mod pressure;
mod requests;
mod tops;
pub mod transient;

pub use allocator::Allocator;
pub use bursts::{Activity, trim_after_bursts};
pub use long_writes::{LONG_WRITE_BYTES, Refusal, WriteName};
pub use pressure::{
    Waste, growth_bytes_max, left_beside, limit_bytes, nearness, note_repacked, waiting_bytes_max,
    waste,
};
pub use requests::RequestAdmission;

use holdfast_platform::memory::Pool;
use holdfast_platform::sync::lock;
use holdfast_platform::{clock, random};
use long_writes::{Left, LongWrites};
use pressure::{Level, Pressure};
use std::sync::{LazyLock, Mutex, OnceLock};
use std::time::Duration;

/// So much log, or deleted data, is worth a [`trim`].
pub const BURST_BYTES: u64 = 16 << 20;

const PERIOD: Duration = Duration::from_secs(2);
/// Every so many periods the limit is read anew, and a heap without data is trimmed.
const RARE_PERIODS: u64 = 10;
/// Unless it has less.
const BARE_BYTES_MIN: u64 = 64 << 20;

/// What a process keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heap {
    /// A node's. To trim it takes long.
    WithData,
    /// Small but for bursts.
    Bare,
}

/// Gives back what is free. Each part of the heap is locked meanwhile.
pub fn trim() {
    tops::shorten();
    #[cfg(target_env = "gnu")]
    // SAFETY: it takes no pointer, touches only free memory, and may be called from any thread.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Gives the whole pages within `bytes` back to the system. What they hold afterwards is of no use.
pub fn discard(bytes: &mut [u8]) {
    let page = rustix::param::page_size();
    let Some(pages) = bytes.get_mut(bytes.as_ptr().align_offset(page)..) else { return };
    // SAFETY: the pages are borrowed, and the heap is private memory without a file, so this is like writing zeros to them. A
    // failure leaves them as they are.
    unsafe {
        libc::madvise(pages.as_mut_ptr().cast(), pages.len() / page * page, libc::MADV_DONTNEED);
    }
}

/// Resident bytes that are free, and that trimming could not give back. Each part of the heap is locked meanwhile.
fn bytes_in_holes() -> u64 {
    #[cfg(target_env = "gnu")]
    {
        // SAFETY: it takes no pointer, only reads, and may be called from any thread.
        let heap = unsafe { libc::mallinfo2() };
        holdfast_platform::memory::anonymous()
            .unwrap_or(0)
            .saturating_sub((heap.uordblks + heap.hblkhd) as u64)
    }
    #[cfg(not(target_env = "gnu"))]
    0
}

/// What this thread has got from the system since it began, by its page faults. A huge page counts like a small one.
pub fn bytes_touched() -> u64 {
    // SAFETY: all zeros are a valid value of plain numbers, and the call writes only to that.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage);
        usage
    };
    usage.ru_minflt as u64 * rustix::param::page_size() as u64
}

/// For every kind of process, before it has threads. By default glibc follows the largest block that was ever freed,
/// and from then on keeps up to 64 MiB for each thread, which no trimming gives back.
pub fn tune_allocator(allocator: &'static Allocator, heap: Heap) -> std::io::Result<()> {
    #[cfg(target_env = "gnu")]
    // SAFETY: it takes no pointer, and only sets numbers under the allocator's lock.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, tops::MMAP_BYTES as i32);
        libc::mallopt(libc::M_TRIM_THRESHOLD, tops::TRIM_BYTES as i32);
        // Small blocks are merged when they are freed. Otherwise the next thread to need a large one merges millions.
        libc::mallopt(libc::M_MXFAST, 0);
    }
    let (pool, pressure) = (Pool::find(), Pressure::new(random::number()));
    let watch = WATCH.get_or_init(|| Mutex::new(Watch { allocator, heap, pool, pressure }));
    let run = move || watch_now_and_then(watch);
    std::thread::Builder::new().name("allocator".to_owned()).spawn::<_, ()>(run).map(drop)
}

/// The heap is the process's, so this is too.
static WATCH: OnceLock<Mutex<Watch>> = OnceLock::new();

struct Watch {
    allocator: &'static Allocator,
    heap: Heap,
    pool: Pool,
    pressure: Pressure,
}

impl Watch {
    /// Near the limit of the memory it gives back all that is free, however busy the process is.
    fn look(&mut self) -> Level {
        let mut level = Level::of(&self.pool);
        if self.pressure.calls_for_trim(level) {
            self.allocator.release();
            trim();
            self.pool = Pool::find();
            level = Level::of(&self.pool);
            self.pressure.note_trimmed(level);
            if level.is_high() && self.heap == Heap::WithData {
                pressure::note_holes(level, bytes_in_holes());
            }
        }
        self.pressure.publish(level);
        level
    }

    fn end_period(&mut self, number: u64) {
        self.allocator.release();
        if number.is_multiple_of(RARE_PERIODS) {
            // A container may be given more or less while it runs.
            self.pool = Pool::find();
            if self.heap == Heap::Bare && Level::of(&self.pool).resident >= BARE_BYTES_MIN {
                trim();
            }
        }
    }
}

/// For a thread that has taken much: [`waste`] is up to date afterwards.
pub fn look() {
    if let Some(watch) = WATCH.get() {
        lock(watch).look();
    }
}

/// Before so many bytes are reserved. If that is much, the pool should not go by a measurement that is old.
fn measure_for(bytes: u64) {
    static MEASURED_AT: Mutex<Duration> = Mutex::new(Duration::ZERO);
    if limit_bytes().is_some_and(|limit| bytes >= limit / 64)
        && let Ok(mut measured_at) = MEASURED_AT.try_lock()
        && clock::monotonic() >= *measured_at + 5 * pool::POLL
    {
        *measured_at = clock::monotonic();
        Level::of(&Pool::find()).publish_free();
    }
}

/// For a write of so many bytes, which the process holds once already. `at_followers`: the least of their [`left_beside`].
pub fn admit_long_write(
    name: WriteName,
    bytes: usize,
    at_followers: u64,
) -> Result<pool::Reservation, Refusal> {
    static LONG_WRITES: LazyLock<Mutex<LongWrites>> =
        LazyLock::new(|| Mutex::new(LongWrites::new(pool::Account::new(pool::Class::Requests))));
    let left = match WATCH.get() {
        // Not by the watch, which is locked while the heap is trimmed.
        Some(_) => Left { here: Level::of(&Pool::find()).growth_bytes_max(), at_followers },
        None => return Ok(lock(&LONG_WRITES).account().reserve(0)),
    };
    lock(&LONG_WRITES).admit(clock::monotonic(), name, bytes as u64, left)
}

fn watch_now_and_then(watch: &Mutex<Watch>) -> ! {
    let (mut next_period, mut periods) = (Duration::ZERO, 0);
    loop {
        let now = clock::monotonic();
        if now >= next_period {
            (next_period, periods) = (now + clock::until_next(PERIOD), periods + 1);
            lock(watch).end_period(periods);
        }
        let level = lock(watch).look();
        // The others have the heap for most of the time.
        let rest = 2 * clock::monotonic().saturating_sub(now);
        std::thread::sleep(level.next_look().min(clock::until_next(PERIOD)).max(rest));
    }
}

/// Data grow by so much between two calls of [`grow_ahead`], at most.
pub const GROWTH_BYTES: u64 = 512 << 10;

/// For a thread that is about to keep many small things. glibc extends a thread's heap by just what is asked for, a
/// system call for each page; after one large request it has the room.
pub fn grow_ahead() {
    // Not bytes: `Allocator` would keep those.
    std::hint::black_box(Vec::<u64>::with_capacity(2 * GROWTH_BYTES as usize / 8));
}
