//! Ends the process when an executor works on one thing for far longer than that can take: it would never end, and
//! nothing else ends a thread. The next process knows what it was (`crate::mark`), and a primary first spares its followers (`crate::attempt`).
//!
//! What counts is the thread's processor time: on a starved or paused machine everything takes long. Only a script or transaction that has
//! [spilled](crate::allocator::spill), and that nobody is known to have come through, is also broken off for reading that back too long.
//!
//! Half-way there, a transaction is told to leave out its further reads ([`holdfast_engine::Overdue`]). If it has begun some and does not
//! end, the next process leaves all of them out.
//!
//! A transaction or script of the log that has not ended in time is broken off first, which costs only its replica's state (`crate::attempt`).
//!
//! It also notices a consensus loop that hangs, which is reported to the sentinels.

use crate::allocator::spill;
use crate::attempt::{Why, await_decisions};
use crate::backlog::Backlog;
use crate::mark::Mark;
use crate::shard_shared::ShardShared;
use crate::shared::NodeShared;
use holdfast_platform::beats::Beats;
use holdfast_platform::faults;
use holdfast_proto::ids::{ShardId, Term};
use holdfast_proto::level::EXECUTE_FIRST;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::runtime::Runtime;

pub(crate) const PERIOD: Duration = Duration::from_millis(300);
/// Without a tick of a consensus loop. They are counted, not timed, so that a pause of the process is one look.
pub(crate) const LOOKS_UNTIL_HUNG: u64 = 10;
/// The longest commands read or write all data of the shard. The slowest manage this much per second.
const BYTES_PER_S: u64 = 32 * 1024 * 1024;
/// One record installs all that a move has staged, and one reads its longest value. A stream can be far more compact
/// than its data, and to end this would help nobody: the move is decided.
const STAGED_BYTES_PER_S: u64 = 1024 * 1024;
const AT_LEAST: Duration = Duration::from_secs(4);
/// A script's budget ends it after some seconds.
const SCRIPT: Duration = Duration::from_secs(20);

/// For a record that reads back what it has spilled. It has most likely killed its primary, and to work at random on a file takes minutes.
const PAGING: Duration = Duration::from_secs(4);

/// What is broken off ends with the command that it is at. That may be the one which never does.
const LAST_COMMAND: Duration = Duration::from_secs(2);

/// A record that was applied before, and perhaps answered, has so many times as long: to fear it stops the shard. Not for
/// ever, since after a restart of the machine that is assumed of the whole log.
const AGAIN: u32 = 8;
/// The same for one that the primary has come through: it may just have made it, and this machine be slower.
const SETTLED: u32 = 2;
/// The same for one that this replica has applied as the primary. It is known to end, though what it works on may be stored
/// otherwise now; and if this one gives it up too, only an operator helps, by dropping an acknowledged write.
const ANSWERED: u32 = 256;

#[derive(Debug, Default)]
struct Watchdog(BTreeMap<ShardId, Watched>);

/// What an executor was doing when it was last seen to begin with something else.
#[derive(Debug)]
struct Watched {
    doing: Doing,
    /// Its processor time then, and when that was first found to take too long.
    since: Duration,
    late_since: Option<Duration>,
    /// Of the payload that it was seen to unpack.
    payload_bytes: u64,
    /// Looks in a row at which it loaded its state, and had hardly had a processor.
    idle_looks: u64,
    /// For how long it was seen to read back what it has spilled, and what its thread had read by the last look.
    paging: Duration,
    read_bytes: Option<u64>,
}

impl Watched {
    fn new(doing: Doing, since: Duration) -> Self {
        let (late_since, paging, read_bytes) = (None, Duration::ZERO, None);
        Self { doing, since, late_since, payload_bytes: 0, idle_looks: 0, paging, read_bytes }
    }
}

/// A thread, and what the mark says.
type Doing = (u32, u64);
const LOADING: Doing = (0, u64::MAX);
/// Of the processor, in [`LOOKS_UNTIL_HUNG`] looks: a thread that waits may be woken now and then.
const WAITING_TAKES: Duration = Duration::from_millis(15);

impl Watchdog {
    /// How long an executor has been at the same thing. `doing` changes with each.
    fn spent(&mut self, shard: ShardId, doing: Doing, used: Duration) -> Duration {
        let begun = || Watched::new(doing, used);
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

    /// Time for a payload, until its record has ended: like a move, a restore brings large values into an empty shard.
    fn for_payload(&mut self, shard: ShardId, bytes: u64) -> Duration {
        let Some(watched) = self.0.get_mut(&shard) else { return Duration::ZERO };
        watched.payload_bytes = watched.payload_bytes.max(bytes);
        Duration::from_secs(watched.payload_bytes / STAGED_BYTES_PER_S)
    }

    /// How long its record has read from the disk: by looks, so that a pause of the process is one. `None`: that is not held against it.
    fn paging(&mut self, shard: ShardId, read_bytes: Option<u64>) -> Duration {
        let Some(watched) = self.0.get_mut(&shard) else { return Duration::ZERO };
        match (std::mem::replace(&mut watched.read_bytes, read_bytes), read_bytes) {
            (Some(before), Some(now)) if now > before => watched.paging += PERIOD,
            (_, Some(_)) => {}
            (_, None) => watched.paging = Duration::ZERO,
        }
        watched.paging
    }

    /// It has spent too much: how long it has gone on since that was first said.
    fn late(&mut self, shard: ShardId, used: Duration) -> Duration {
        let since = self.0.get_mut(&shard).map_or(used, |it| *it.late_since.get_or_insert(used));
        used.saturating_sub(since)
    }
}

fn allowed(shared: &ShardShared) -> Duration {
    // One value is freed in one go, and nothing could be set aside for that: the flush is answered.
    let uncounted = shared.uncounted_memory.load(Ordering::Relaxed);
    let bytes = shared.used_memory.load(Ordering::Relaxed) + uncounted;
    let is_script = shared.script.is_busy() || shared.script_on_trial.is_busy();
    let script = if is_script { SCRIPT } else { Duration::ZERO };
    script + allowed_with(bytes, shared.staged_bytes.load(Ordering::Relaxed))
}

fn allowed_with(bytes: u64, staged_bytes: u64) -> Duration {
    AT_LEAST + Duration::from_secs(bytes / BYTES_PER_S + staged_bytes / STAGED_BYTES_PER_S)
}

/// For a record that is replayed on so much data, of which nobody knows whether it is a script or was answered.
pub(crate) fn allowed_in_replay(bytes: u64, record_bytes: u64) -> Duration {
    SCRIPT + allowed_with(bytes, record_bytes) * AGAIN
}

/// How long it may be at what the mark says, an entry of `term`. `reads`: that has begun reads, which may have been left out before.
fn patience(
    mark: &Mark,
    term: Term,
    backlog: &Backlog,
    allowed: Duration,
    reads: bool,
) -> Duration {
    match mark.busy() {
        Some(place) if place.index.0 <= mark.reached() && !reads => {
            let has_led = mark.led().any(|led| led == term);
            allowed * if has_led { ANSWERED } else { AGAIN }
        }
        Some(place) if backlog.is_certain(place.index) => allowed * SETTLED,
        _ => allowed,
    }
}

/// Whether no replica is known to have come through what the mark says.
fn is_untried(mark: &Mark, backlog: &Backlog) -> bool {
    mark.busy().is_some_and(|it| it.index.0 > mark.reached() && !backlog.is_certain(it.index))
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
            let Some(mark) = shared.mark.get() else { continue };
            let thread = shared.thread.load(Ordering::Relaxed);
            let Some(used) = processor_time(thread) else { continue };
            let loads = shared.loads.load(Ordering::Relaxed);
            let hangs = loads && watchdog.load_hangs(shared.shard, used);
            shared.load_hangs.store(hangs, Ordering::Relaxed);
            if loads {
                continue;
            }
            // Before the mark is read: then it is none that has begun since.
            let transaction = shared.overdue.transaction();
            let (script, reads) = (shared.script.run(), shared.overdue.has_read());
            // Where a primary executes first, only a single command has to end in time.
            let is_unmetered = shared.level() >= EXECUTE_FIRST;
            if is_unmetered && script.is_some() && !shared.script.is_killed() {
                watchdog.0.remove(&shared.shard);
                continue;
            }
            let progress = if is_unmetered { shared.script.progress().into() } else { 0 };
            let spent = watchdog.spent(shared.shard, (thread, mark.doing() ^ progress), used);
            // After the mark: then it is no earlier record's payload.
            let allowed = allowed(shared)
                + watchdog.for_payload(shared.shard, shared.overdue.unpacked_bytes());
            let spills = spill::is_used_by(thread) && is_untried(mark, &shared.backlog);
            let read_bytes = spills.then(|| read_bytes(thread)).flatten();
            // No process ends for that: a single command comes to an end, and a move must.
            if watchdog.paging(shared.shard, read_bytes) > PAGING && !is_unmetered {
                break_off(shared, transaction, script);
            }
            if spent > allowed / 2 && shared.overdue.declare(transaction) {
                continue;
            }
            let term = Term(shared.applied_term.load(Ordering::Relaxed));
            if spent <= patience(mark, term, &shared.backlog, allowed, reads) {
                continue;
            }
            let late = watchdog.late(shared.shard, used);
            if late > LAST_COMMAND
                || (late.is_zero() && (is_unmetered || !break_off(shared, transaction, script)))
            {
                tracing::error!(shard = %shared.shard, record = ?mark.busy(), "the executor does not come to an end: this process ends");
                mark.blame_for_slowness(reads);
                spare_followers(&node, shared.shard);
                // An orderly end would wait for the thread.
                faults::end_this_process();
            }
        }
    }
}

/// Whether the executor is at something that will heed it.
fn break_off(shared: &ShardShared, transaction: u64, script: Option<u32>) -> bool {
    // A transaction may be at a script.
    shared.overdue.break_off(transaction) | script.is_some_and(|run| shared.script.break_off(run))
}

/// Blocks the thread, which has nothing left to do that matters.
fn spare_followers(node: &NodeShared, stuck: ShardId) {
    let shards = node.shards.all();
    for handle in shards.iter() {
        let why = if handle.shared.shard == stuck { Why::Deadly } else { Why::Bystander };
        handle.shared.attempt.give_up(why);
    }
    await_decisions(shards.iter().map(|handle| &*handle.shared.attempt));
}

/// The number under which the kernel tells of the calling thread; 0: this system does not.
pub(crate) fn this_thread() -> u32 {
    fn ask() -> Option<u32> {
        std::fs::read_link("/proc/thread-self").ok()?.file_name()?.to_str()?.parse().ok()
    }
    thread_local!(static NUMBER: u32 = ask().unwrap_or(0));
    NUMBER.with(|number| *number)
}

pub(crate) fn processor_time(thread: u32) -> Option<Duration> {
    let exact = || of_thread(thread, "schedstat")?.split(' ').next()?.parse().ok();
    // A kernel that keeps no such statistics has no such file, or zeros in it.
    exact().filter(|ns| *ns > 0).map(Duration::from_nanos).or_else(|| coarse_time(thread))
}

fn coarse_time(thread: u32) -> Option<Duration> {
    /// `USER_HZ` is 100.
    const TICK_MS: u64 = 10;
    let text = of_thread(thread, "stat")?;
    // utime and stime, the fields 14 and 15; the second one is a name in brackets.
    let ticks = text.rsplit_once(") ")?.1.split(' ').skip(11).take(2).map(str::parse::<u64>);
    Some(Duration::from_millis(ticks.sum::<Result<u64, _>>().ok()? * TICK_MS))
}

/// From the disk itself.
fn read_bytes(thread: u32) -> Option<u64> {
    of_thread(thread, "io")?.lines().find_map(|it| it.strip_prefix("read_bytes: "))?.parse().ok()
}

fn of_thread(thread: u32, file: &str) -> Option<String> {
    std::fs::read_to_string(format!("/proc/self/task/{thread}/{file}")).ok()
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
    fn what_may_have_been_applied_before_has_longer_but_not_for_ever() {
        use holdfast_proto::ids::LogIndex;
        let (mark, backlog) = (Mark::forgetful(), Backlog::default());
        let cases = [(4, 4, false, 4), (5, 4, false, 32), (5, 4, true, 4), (4, 5, false, 8)];
        for (reached, settled, reads, seconds) in cases {
            backlog.follow(LogIndex(settled), LogIndex(5));
            mark.enter(LogIndex(5), LogIndex(reached));
            assert_eq!(
                patience(&mark, Term(3), &backlog, AT_LEAST, reads),
                Duration::from_secs(seconds)
            );
        }
    }

    #[test]
    fn what_a_primary_has_answered_may_take_minutes_in_its_replay() {
        use holdfast_proto::ids::LogIndex;
        let mark = Mark::forgetful();
        mark.lead(Term(3));
        let seconds = [(4, 3), (5, 2), (5, 3)].map(|(reached, term)| {
            mark.enter(LogIndex(5), LogIndex(reached));
            patience(&mark, Term(term), &Backlog::default(), AT_LEAST, false).as_secs()
        });
        assert_eq!(seconds, [4, 32, 1024]);
    }

    #[test]
    fn a_record_that_pages_is_timed_unless_a_replica_has_come_through_it() {
        use holdfast_proto::ids::LogIndex;
        let (mark, backlog) = (Mark::forgetful(), Backlog::default());
        let untried = [(4, 4), (5, 4), (4, 5)].map(|(reached, settled)| {
            backlog.follow(LogIndex(settled), LogIndex(5));
            mark.enter(LogIndex(5), LogIndex(reached));
            is_untried(&mark, &backlog)
        });
        assert_eq!(untried, [true, false, false]);
        let mut watchdog = Watchdog::default();
        let looks = [(1, 5), (1, 6), (1, 6), (1, 9), (2, 10), (2, 11), (2, 0)];
        let periods = looks.map(|(doing, read_bytes)| {
            watchdog.spent(ShardId(1), (1, doing), Duration::ZERO);
            watchdog.paging(ShardId(1), Some(read_bytes).filter(|it| *it > 0))
        });
        assert_eq!(periods, [0, 1, 1, 2, 0, 1, 0].map(|count| PERIOD * count));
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
    fn the_last_command_has_its_time_from_when_the_record_was_found_late() {
        let mut watchdog = Watchdog::default();
        let late = [(7, 100), (7, 130), (7, 131), (8, 132), (8, 140)].map(|(doing, used_s)| {
            let used = Duration::from_secs(used_s);
            let is_late = watchdog.spent(ShardId(1), (1, doing), used) > AT_LEAST;
            is_late.then(|| watchdog.late(ShardId(1), used).as_secs())
        });
        assert_eq!(late, [None, Some(0), Some(1), None, Some(0)]);
    }

    #[test]
    fn a_payload_gives_time_to_its_own_record() {
        let mut watchdog = Watchdog::default();
        let looks = [(1, 0), (2, 180), (2, 0), (3, 0), (3, 10)];
        let seconds = looks.map(|(doing, mib)| {
            watchdog.spent(ShardId(1), (1, doing), Duration::ZERO);
            watchdog.for_payload(ShardId(1), mib << 20).as_secs()
        });
        assert_eq!(seconds, [0, 180, 180, 0, 10]);
    }

    #[test]
    fn an_empty_shard_has_time_to_install_ten_million_keys() {
        assert!(allowed_with(0, 10_000_000 * 16) > Duration::from_secs(100));
    }

    #[test]
    fn the_kernel_tells_how_long_a_thread_has_worked() {
        let thread = this_thread();
        let before = processor_time(thread).expect("the file is there");
        let mut number = 1u64;
        while processor_time(thread).expect("still") < before + Duration::from_millis(5) {
            number = std::hint::black_box(number.wrapping_mul(3));
        }
        while coarse_time(thread).unwrap() < before + Duration::from_millis(50) {
            assert!(processor_time(thread).unwrap() < before + Duration::from_secs(1));
        }
        assert!(processor_time(thread).unwrap() >= before + Duration::from_millis(30));
    }
}
