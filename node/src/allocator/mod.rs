//! Gives memory back to the system after a burst of writes. glibc keeps what the buffers and cached entries of the
//! burst took, which can be more than the data.

mod blocks;
mod pressure;

pub use blocks::Allocator;
pub(crate) use pressure::withheld_of;

use crate::shared::NodeShared;
use holdfast_platform::beats::Alarm;
use holdfast_platform::clock;
use holdfast_platform::usage::Usage;
use pressure::Pressure;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const PERIOD: Duration = Duration::from_secs(2);
/// So much log, or deleted data, makes it worth while.
pub(crate) const BURST_BYTES: u64 = 16 << 20;
/// Less in a period is the shards' own records. Only then: the allocator is locked while it is trimmed.
const QUIET_BYTES: u64 = 4096;
/// Every so many looks: whether the process has this much more than twice its data.
const BLOAT_ROUNDS: u64 = 16;
const BLOAT_BYTES: u64 = 64 << 20;

/// Watches until the process ends.
pub(crate) async fn run(node: Arc<NodeShared>) {
    let (mut trimmed_at, mut used_max, mut before) = (0, 0, (0, 0, 0));
    let mut alarm = Alarm::new();
    for round in 1u64.. {
        alarm.until_next(PERIOD).await;
        let (mut written, mut reads, mut used) = (0, 0, 0);
        for handle in node.shards.all() {
            written += handle.shared.counters.log_bytes.load(Ordering::Relaxed);
            used += handle.shared.used_memory.load(Ordering::Relaxed);
            reads += handle.shared.counters.reads.load(Ordering::Relaxed);
        }
        // Monitoring reads now and then.
        let is_quiet = written.abs_diff(before.0) < QUIET_BYTES && reads.abs_diff(before.1) < 100;
        used_max = used.max(used_max);
        // As of the last look: what was flushed takes a moment to be freed.
        let freed = used_max - used.max(before.2).min(used_max);
        let was_burst = freed.max(written.abs_diff(trimmed_at)) >= BURST_BYTES;
        // Short commands may need much for a moment.
        let is_bloated = || {
            let resident = Usage::now().resident_bytes;
            resident > 2 * used + BLOAT_BYTES
        };
        if is_quiet && (was_burst || round.is_multiple_of(BLOAT_ROUNDS) && is_bloated()) {
            (trimmed_at, used_max) = (written, used.max(before.2));
            tokio::task::spawn_blocking(trim);
        }
        before = (written, reads, used);
    }
}

/// For processes without data, whose heap is small but for bursts: starts a thread that gives those back.
pub fn trim_now_and_then() -> std::io::Result<()> {
    const PAUSE: Duration = Duration::from_secs(20);
    const RESIDENT_BYTES_MIN: u64 = 64 << 20;
    let run = || loop {
        std::thread::sleep(PAUSE);
        if Usage::now().resident_bytes >= RESIDENT_BYTES_MIN {
            trim();
        }
    };
    std::thread::Builder::new().name("trim".to_owned()).spawn::<_, ()>(run).map(drop)
}

/// Gives back what is free. Each part of the heap is locked meanwhile.
#[allow(unsafe_code)]
pub(crate) fn trim() {
    #[cfg(target_env = "gnu")]
    // SAFETY: it takes no pointer, touches only free memory, and may be called from any thread.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// For every kind of process, before it has threads. By default glibc follows the largest block that was ever freed,
/// and from then on keeps up to 64 MiB for each thread, which no trimming gives back.
#[allow(unsafe_code)]
pub fn tune_allocator(allocator: &'static Allocator) -> std::io::Result<()> {
    #[cfg(target_env = "gnu")]
    // SAFETY: it takes no pointer, and only sets numbers under the allocator's lock.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 4 << 20);
        libc::mallopt(libc::M_TRIM_THRESHOLD, 2 << 20);
        // Small blocks are merged when they are freed. Otherwise the next thread to need a large one merges millions.
        libc::mallopt(libc::M_MXFAST, 0);
    }
    let release = || release_now_and_then(allocator);
    std::thread::Builder::new().name("allocator".to_owned()).spawn::<_, ()>(release).map(drop)
}

/// Frees the blocks that are kept; near the limit of the memory all that is free, however busy the process is.
fn release_now_and_then(allocator: &Allocator) -> ! {
    let mut pressure = Pressure::new(holdfast_platform::memory::limit().bytes);
    let mut next_release = Duration::ZERO;
    loop {
        let (now, resident) = (clock::monotonic(), Usage::now().resident_bytes);
        if now >= next_release {
            allocator.release();
            pressure.relax();
            next_release = now + clock::until_next(PERIOD);
        }
        if pressure.calls_for_trim(resident) {
            // A container may be given more while it runs.
            pressure.set_limit(holdfast_platform::memory::limit().bytes);
        }
        if pressure.calls_for_trim(resident) {
            allocator.release();
            trim();
            pressure.note_trimmed(Usage::now().resident_bytes);
        }
        pressure.publish();
        // The others have the heap for most of the time.
        let rest = 2 * clock::monotonic().saturating_sub(now);
        std::thread::sleep(pressure.next_look(resident).min(clock::until_next(PERIOD)).max(rest));
    }
}

/// Data grow by so much between two calls of [`grow_ahead`], at most.
pub(crate) const GROWTH_BYTES: u64 = 512 << 10;

/// For a thread that is about to keep many small things. glibc extends a thread's heap by just what is asked for, a
/// system call for each page; after one large request it has the room.
pub(crate) fn grow_ahead() {
    // Not bytes: `Allocator` would keep those.
    std::hint::black_box(Vec::<u64>::with_capacity(2 * GROWTH_BYTES as usize / 8));
}
