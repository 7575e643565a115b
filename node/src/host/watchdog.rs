//! Ends the process when an executor works on one command for far longer than that can take: nothing else ends a thread.
//! The next process finds the command in the [marker](crate::storage::marker), and a primary first has it
//! [quarantined](crate::shared::attempt).
//!
//! What counts is the thread's processor time, because on a starved or paused machine everything takes long. Scripts have
//! a time limit of their own, and are only watched once they have been told to stop.
//!
//! It also notices a consensus loop or a load that hangs, which is reported to the sentinels.

use crate::shared::NodeShared;
use crate::shared::replica::{LOOKS_UNTIL_HUNG, ShardShared};
use holdfast_platform::beats::Beats;
use holdfast_platform::faults;
use holdfast_platform::threads::{processor_time, this_thread};
use holdfast_proto::ids::ShardId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::runtime::Runtime;

pub(crate) const PERIOD: Duration = Duration::from_millis(300);
/// The longest commands read or write all data of the shard. The slowest manage this much per second.
const BYTES_PER_S: u64 = 32 * 1024 * 1024;
/// For input that is decoded: one record installs all that a move has staged, and one reads its longest value. A stream can be far more compact
/// than its data, and to end this would help nobody: the move is decided.
const STAGED_BYTES_PER_S: u64 = 1024 * 1024;
const AT_LEAST: Duration = Duration::from_secs(4);
/// Timeout multiplier for entries of the log: their primary has finished them, and to give one up stalls the replica.
const APPLY_FACTOR: u32 = 8;

#[derive(Debug, Default)]
struct Watchdog(BTreeMap<ShardId, Watched>);

/// What an executor was doing when it was last seen to begin with something else.
#[derive(Debug)]
struct Watched {
    doing: Doing,
    /// Its processor time then.
    since: Duration,
    /// Looks in a row at which it loaded its state, and had hardly had a processor.
    idle_looks: u64,
}

/// A thread, and its count of steps.
type Doing = (u32, u64);
const LOADING: Doing = (0, u64::MAX);
/// Of the processor, in [`LOOKS_UNTIL_HUNG`] looks: a thread that waits may be woken now and then.
const WAITING_TAKES: Duration = Duration::from_millis(15);

impl Watchdog {
    /// How long an executor has been at the same thing. `doing` changes with each.
    fn spent(&mut self, shard: ShardId, doing: Doing, used: Duration) -> Duration {
        let begun = || Watched { doing, since: used, idle_looks: 0 };
        let watched = self.0.entry(shard).or_insert_with(begun);
        if watched.doing != doing {
            *watched = begun();
        }
        used.saturating_sub(watched.since)
    }

    /// For an executor that loads, which takes as long as it takes. Its replica soon writes no log, so nothing else would show a disk that hangs.
    fn load_hangs(&mut self, shard: ShardId, used: Duration) -> bool {
        if self.spent(shard, LOADING, used) > WAITING_TAKES {
            self.0.remove(&shard);
        }
        self.0.get_mut(&shard).is_some_and(|it| {
            it.idle_looks += 1;
            // It hangs until it gets on again, not until the waiting has added up.
            let hangs = it.idle_looks > LOOKS_UNTIL_HUNG;
            it.since =
                if hangs { it.since.max(used.saturating_sub(WAITING_TAKES / 2)) } else { it.since };
            hangs
        })
    }
}

fn allowed(shared: &ShardShared) -> Duration {
    // What was deleted may be freed in one go.
    let uncounted = shared.data.uncounted_memory.load(Ordering::Relaxed);
    let bytes = shared.data.used_bytes() + uncounted;
    let input_bytes =
        shared.data.staged_bytes.load(Ordering::Relaxed) + shared.marker.input_bytes();
    allowed_with(bytes, input_bytes)
        * if shared.marker.applying().is_some() { APPLY_FACTOR } else { 1 }
}

fn allowed_with(bytes: u64, staged_bytes: u64) -> Duration {
    AT_LEAST + Duration::from_secs(bytes / BYTES_PER_S + staged_bytes / STAGED_BYTES_PER_S)
}

/// Watches for as long as `control` lives, on a thread of its own: those of that runtime may wait for a disk that hangs.
pub(crate) fn start(node: Arc<NodeShared>, control: &Runtime) -> std::io::Result<()> {
    let own = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let beats = {
        let _within = own.enter();
        Beats::new(PERIOD)?
    };
    let ended = control.spawn(std::future::pending::<()>());
    let watch = async move {
        tokio::select! {
            () = run(node, beats) => {}
            _ = ended => {}
        }
    };
    std::thread::Builder::new().name("watchdog".to_owned()).spawn(move || own.block_on(watch))?;
    Ok(())
}

async fn run(node: Arc<NodeShared>, mut beats: Beats) {
    if cfg!(target_os = "linux") && processor_time(this_thread()).is_none() {
        tracing::warn!(
            "/proc/self/task cannot be read: a record that never ends will hold its shard for good"
        );
    }
    let mut watchdog = Watchdog::default();
    loop {
        beats.next().await;
        for handle in node.shards.watched() {
            let shared = &handle.shared;
            shared.age_status();
            let marker = &shared.marker;
            let thread = shared.execution.thread.load(Ordering::Relaxed);
            let loads = shared.progress.loads.load(Ordering::Relaxed);
            if !loads && shared.execution.is_idle.load(Ordering::Relaxed) {
                shared.progress.load_hangs.store(false, Ordering::Relaxed);
                watchdog.0.remove(&shared.shard);
                continue;
            }
            let Some(used) = processor_time(thread) else { continue };
            let hangs = loads && watchdog.load_hangs(shared.shard, used);
            shared.progress.load_hangs.store(hangs, Ordering::Relaxed);
            if loads {
                continue;
            }
            if shared.execution.script.run().is_some() && !shared.execution.script.is_killed() {
                watchdog.0.remove(&shared.shard);
                continue;
            }
            let steps = marker.steps() ^ u64::from(shared.execution.script.progress()) << 32;
            if watchdog.spent(shared.shard, (thread, steps), used) > allowed(shared) {
                tracing::error!(shard = %shared.shard, record = ?marker.applying(), "the executor does not come to an end: this process ends");
                marker.blame();
                shared.execution.attempt.abandon_and_wait();
                // An orderly end would wait for the thread.
                faults::end_this_process();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_hangs_when_its_thread_has_waited_for_seconds() {
        let mut watchdog = Watchdog::default();
        let mut looks_until_hung = |used_ms: fn(u64) -> u64| {
            (0..50)
                .find(|look| watchdog.load_hangs(ShardId(1), Duration::from_millis(used_ms(*look))))
        };
        assert_eq!(looks_until_hung(|look| 3 * look), None, "a slow disk");
        assert!(looks_until_hung(|look| 1000 + look).is_some_and(|look| look >= LOOKS_UNTIL_HUNG));
        assert_eq!(looks_until_hung(|look| 1012 + look), Some(0));
        assert_eq!(looks_until_hung(|look| 2000 + 100 * look), None);
    }

    #[test]
    fn who_stays_at_one_thing_for_too_long_is_lost() {
        let mut watchdog = Watchdog::default();
        let mut look = |shard, doing, used_s, allowed_s| {
            let second = Duration::from_secs(1);
            watchdog.spent(ShardId(shard), (1, doing), used_s * second) > allowed_s * second
        };
        assert!(!look(1, 7, 100, 4), "it was not seen to begin");
        assert!(!look(2, 7, 9, 4));
        assert!(!look(1, 7, 104, 4));
        assert!(look(1, 7, 105, 4));
        assert!(!look(1, 7, 105, 24), "a script may take longer");
        assert!(!look(1, 8, 106, 4));
        assert!(!look(2, 7, 9, 4), "it sleeps");
    }

    #[test]
    fn an_empty_shard_has_time_to_install_ten_million_keys() {
        assert!(allowed_with(0, 10_000_000 * 16) > Duration::from_secs(100));
    }
}
