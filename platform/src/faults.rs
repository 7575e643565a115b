//! Faults that tests inject into a running process: failing, full and slow disks, death at a chosen
//! step of a write, clocks that are wrong.
//!
//! Release builds have none of them ([`AVAILABLE`]). In other builds they are off, and cost no more than a relaxed load,
//! unless the environment asks for them:
//!
//! | variable | meaning |
//! | --- | --- |
//! | `HOLDFAST_FAULTS=1` | read the file `faults` in the data folder, again whenever it changes |
//! | `HOLDFAST_FAILPOINT=POINT:N` | SIGKILL itself when it passes POINT for the Nth time |
//! | `HOLDFAST_DEADLY=HOW:TEXT` | applying a record that contains TEXT ends the process: HOW is `panic`, `abort`, `overflow` (of the stack), `kill` (by a signal) or `loop` (it never ends) |
//! | `HOLDFAST_CLOCK_OFFSET_MS=N` | wall clock ahead (or behind, if negative) by N ms |
//! | `HOLDFAST_CLOCK_RATE_PPM=N` | wall clock and lease clock run N millionths too fast (or slow) |
//! | `HOLDFAST_BOOT_ID=TEXT` | the machine's boot id |
//! | `HOLDFAST_MEMORY_MB=N` | it goes by a limit of N MiB, which nothing enforces |
//!
//! A variable holds for all processes that inherit it; the file is for one process and takes effect
//! within [`POLL`]. Each of its lines is a fault, an empty or missing file means none:
//!
//! ```text
//! fail-sync                  each fsync fails with EIO
//! full                       each write fails with ENOSPC, one of the log after its first half, until it is over
//! frozen                     each write waits until it is over, as on a frozen file system
//! slow-sync 300              each fsync takes 300 ms longer
//! failpoint after-fsync:100  as the variable, counted from when the line is read
//! deadly abort:poison        as the variable
//! miswrite poison            checkpoints have a wrong kind of value for the key of this short name, as by a bug
//! clock-offset-ms -5000
//! clock-rate-ppm 500
//! boot-id 2                  as the variable
//! ```
//!
//! With a boot id and the file, a process that starts under another boot id than the last one on the same
//! folder finds its log cut back to the last sync: the machine lost power. Both must be stated from the
//! first start on.

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use crate::power;

/// Whether this build can inject faults. Not tied to the feature `simulation`: building the whole workspace turns that
/// on for every binary.
pub const AVAILABLE: bool = cfg!(any(debug_assertions, feature = "fault-injection"));

/// How often the file is looked at.
pub const POLL: Duration = Duration::from_millis(20);

/// The name of the file in the data folder.
pub const FILE: &str = "faults";

/// A step in the life of a write at which the process can be made to die.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Point {
    /// The primary has the writes but has not proposed them.
    BeforePropose = 1,
    /// The entries are in the log's file, not synced.
    AfterAppend,
    /// The log was synced; nobody was told.
    AfterFsync,
    /// Entries are known to be committed; the executor was not told.
    AfterCommit,
    /// They are applied; no answer has left.
    AfterApply,
    /// Answers were given to the socket.
    AfterReply,
}

impl FromStr for Point {
    type Err = ();

    fn from_str(name: &str) -> Result<Self, ()> {
        Ok(match name {
            "before-propose" => Self::BeforePropose,
            "after-append" => Self::AfterAppend,
            "after-fsync" => Self::AfterFsync,
            "after-commit" => Self::AfterCommit,
            "after-apply" => Self::AfterApply,
            "after-reply" => Self::AfterReply,
            _ => return Err(()),
        })
    }
}

/// How a deadly record ends the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Death {
    Panic,
    Abort,
    Overflow,
    Kill,
    /// It does not, and goes on for ever.
    Loop,
    /// It does not, and takes a quarter of a second of a processor.
    Slow,
}

/// What a thread panics with when it applies a deadly record.
#[derive(Debug)]
pub struct Struck;

static DEADLY: AtomicBool = AtomicBool::new(false);
static DEADLY_TEXT: Mutex<Option<(Death, String)>> = Mutex::new(None);
static MISWRITTEN: Mutex<Option<String>> = Mutex::new(None);
static POINT: AtomicU8 = AtomicU8::new(0);
static PASSES_LEFT: AtomicU64 = AtomicU64::new(0);
static FAIL_SYNC: AtomicBool = AtomicBool::new(false);
static FULL: AtomicBool = AtomicBool::new(false);
static FROZEN: AtomicBool = AtomicBool::new(false);
static SLOW_SYNC_MS: AtomicU64 = AtomicU64::new(0);
static CLOCK_WRONG: AtomicBool = AtomicBool::new(false);
static OFFSET_MS: AtomicI64 = AtomicI64::new(0);
static RATE: Mutex<Rate> = Mutex::new(Rate { since: None, gained_ns: 0, ppm: 0 });

/// A clock that gains `ppm` millionths since a moment of the true one.
struct Rate {
    since: Option<Duration>,
    /// Gained before `since`.
    gained_ns: i64,
    ppm: i64,
}

impl Rate {
    fn gained_ns(&self, now: Duration) -> i64 {
        let since = self.since.unwrap_or(now);
        let passed = now.saturating_sub(since).as_nanos() as i128;
        self.gained_ns + (passed * i128::from(self.ppm) / 1_000_000) as i64
    }
}

/// What a `faults` file or the environment asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Faults {
    fail_sync: bool,
    full: bool,
    frozen: bool,
    slow_sync_ms: u64,
    failpoint: Option<(Point, u64)>,
    deadly: Option<(Death, String)>,
    miswritten: Option<String>,
    clock_offset_ms: i64,
    clock_rate_ppm: i64,
    boot_id: Option<String>,
}

impl Faults {
    fn parse(text: &str) -> Result<Self, String> {
        let mut faults = Self::default();
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
            faults.add(line).ok_or_else(|| format!("{line:?} is not a fault"))?;
        }
        Ok(faults)
    }

    fn add(&mut self, line: &str) -> Option<()> {
        match line.split_once(' ').map_or((line, ""), |(name, value)| (name, value.trim())) {
            ("fail-sync", "") => self.fail_sync = true,
            ("full", "") => self.full = true,
            ("frozen", "") => self.frozen = true,
            ("slow-sync", ms) => self.slow_sync_ms = ms.parse().ok()?,
            ("failpoint", point) => self.failpoint = Some(parse_failpoint(point)?),
            ("deadly", record) => self.deadly = Some(parse_deadly(record)?),
            ("miswrite", key) if !key.is_empty() => self.miswritten = Some(key.to_owned()),
            ("clock-offset-ms", ms) => self.clock_offset_ms = ms.parse().ok()?,
            ("clock-rate-ppm", ppm) => self.clock_rate_ppm = ppm.parse().ok()?,
            ("boot-id", id) if !id.is_empty() => self.boot_id = Some(id.to_owned()),
            _ => return None,
        }
        Some(())
    }

    fn from_env() -> Result<Self, String> {
        let mut faults = Self::default();
        let variables = [
            ("HOLDFAST_FAILPOINT", "failpoint"),
            ("HOLDFAST_DEADLY", "deadly"),
            ("HOLDFAST_CLOCK_OFFSET_MS", "clock-offset-ms"),
            ("HOLDFAST_CLOCK_RATE_PPM", "clock-rate-ppm"),
            ("HOLDFAST_BOOT_ID", "boot-id"),
        ];
        for (variable, name) in variables {
            if let Some(value) = requested(variable) {
                let wrong = || format!("{variable}: {value:?} is not understood");
                faults.add(&format!("{name} {value}")).ok_or_else(wrong)?;
            }
        }
        Ok(faults)
    }

    fn install(&self, now: Duration) {
        FAIL_SYNC.store(self.fail_sync, Ordering::Relaxed);
        FULL.store(self.full, Ordering::Relaxed);
        FROZEN.store(self.frozen, Ordering::Relaxed);
        if self.boot_id.is_some() {
            power::state_boot_id(self.boot_id.as_deref());
        }
        SLOW_SYNC_MS.store(self.slow_sync_ms, Ordering::Relaxed);
        let (point, passes) = self.failpoint.map_or((0, 0), |(point, n)| (point as u8, n));
        PASSES_LEFT.store(passes, Ordering::Relaxed);
        POINT.store(point, Ordering::Relaxed);
        make_deadly(self.deadly.clone());
        MISWRITTEN.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&self.miswritten);
        OFFSET_MS.store(self.clock_offset_ms, Ordering::Relaxed);
        let mut rate = RATE.lock().unwrap_or_else(PoisonError::into_inner);
        // The lease clock never jumps: what it gained so far stays.
        let gained_ns = rate.gained_ns(now);
        *rate = Rate { since: Some(now), gained_ns, ppm: self.clock_rate_ppm };
        let wrong = self.clock_offset_ms != 0 || self.clock_rate_ppm != 0 || gained_ns != 0;
        CLOCK_WRONG.store(wrong, Ordering::Relaxed);
    }
}

/// Known before [`start`]: the allocator asks first.
pub(crate) fn memory_limit() -> Option<u64> {
    requested("HOLDFAST_MEMORY_MB")?.parse::<u64>().ok()?.checked_mul(1 << 20)
}

/// How long all nodes must have known a format version before the cluster uses it.
pub fn level_patience() -> Option<Duration> {
    requested("HOLDFAST_LEVEL_PATIENCE_MS")?.parse().ok().map(Duration::from_millis)
}

/// The only way from outside the process to a fault.
fn requested(variable: &str) -> Option<String> {
    AVAILABLE.then(|| std::env::var(variable).ok()).flatten()
}

fn parse_failpoint(text: &str) -> Option<(Point, u64)> {
    let (name, count) = text.split_once(':')?;
    let count: u64 = count.parse().ok()?;
    (count > 0).then_some((name.parse().ok()?, count))
}

fn parse_deadly(text: &str) -> Option<(Death, String)> {
    let (how, text) = text.split_once(':')?;
    let how = match how {
        "panic" => Death::Panic,
        "abort" => Death::Abort,
        "overflow" => Death::Overflow,
        "kill" => Death::Kill,
        "loop" => Death::Loop,
        "slow" => Death::Slow,
        _ => return None,
    };
    (!text.is_empty()).then(|| (how, text.to_owned()))
}

/// Reads the environment and, if that asks for it, follows the file in `data_dir`, which a proxy does not
/// have. Called once at the start; an error says which variable is not understood.
pub fn start(data_dir: Option<&Path>) -> Result<(), String> {
    let env = Faults::from_env()?;
    if env != Faults::default() {
        tracing::warn!(?env, "this process injects faults, as its environment asks for");
        env.install(crate::clock::true_monotonic());
    }
    let asked = requested("HOLDFAST_FAULTS").is_some_and(|value| value == "1");
    let Some(data_dir) = data_dir.filter(|_| asked) else { return Ok(()) };
    power::watch();
    let path = data_dir.join(FILE);
    tracing::warn!(path = %path.display(), "this process injects the faults that a file names");
    let mut follower = Follower { path, text: String::new() };
    follower.look();
    let follow = move || loop {
        thread::sleep(POLL);
        follower.look();
    };
    let spawned = thread::Builder::new().name("faults".to_owned()).spawn(follow);
    spawned.map(drop).map_err(|error| error.to_string())
}

/// Beside [`FILE`]: what the process has read there last, for tests to wait for.
pub const ECHO_FILE: &str = "faults.echo";

struct Follower {
    path: PathBuf,
    text: String,
}

impl Follower {
    fn look(&mut self) {
        let text = std::fs::read_to_string(&self.path).unwrap_or_default();
        if text == self.text {
            return;
        }
        match Faults::parse(&text) {
            Ok(faults) => {
                tracing::warn!(?faults, "faults changed");
                faults.install(crate::clock::true_monotonic());
            }
            // Perhaps half written.
            Err(error) => tracing::warn!(error, "the file of faults is not understood"),
        }
        let _ = std::fs::write(self.path.with_file_name(ECHO_FILE), &text);
        self.text = text;
    }
}

/// The process dies here if this is the chosen point.
#[inline]
pub fn reach(point: Point) {
    if POINT.load(Ordering::Relaxed) == point as u8 {
        reached(point);
    }
}

#[cold]
fn reached(point: Point) {
    if PASSES_LEFT.fetch_sub(1, Ordering::Relaxed) != 1 {
        return;
    }
    tracing::error!(?point, "killed by a fail point");
    end_this_process();
}

/// As by `kill -9`: no thread is waited for.
pub fn end_this_process() -> ! {
    let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL);
    // The first process of a container does not get its own signals.
    std::process::exit(128 + rustix::process::Signal::KILL.as_raw())
}

thread_local! {
    static SPARED: Cell<bool> = const { Cell::new(false) };
}

/// Deadly records do nothing on this thread.
pub fn spare_this_thread(spared: bool) {
    SPARED.set(spared);
}

/// From now on records that contain this text are deadly; `None`: no record is.
pub fn make_deadly(record: Option<(Death, String)>) {
    let mut text = DEADLY_TEXT.lock().unwrap_or_else(PoisonError::into_inner);
    DEADLY.store(record.is_some(), Ordering::Relaxed);
    *text = record;
}

/// A record is about to be applied. `is_executed`: not only answered again.
#[inline]
pub fn strike(record: &[u8], is_executed: impl FnOnce() -> bool) {
    if DEADLY.load(Ordering::Relaxed) && is_executed() {
        strike_if_deadly(record);
    }
}

#[cold]
fn strike_if_deadly(record: &[u8]) {
    let deadly = DEADLY_TEXT.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let Some((how, text)) = deadly else { return };
    let is_it = record.windows(text.len()).any(|part| part == text.as_bytes());
    if SPARED.get() || !is_it {
        return;
    }
    match how {
        Death::Panic => std::panic::panic_any(Struck),
        Death::Abort => std::process::abort(),
        Death::Overflow => drop(overflow(0)),
        Death::Kill => end_this_process(),
        Death::Slow => {
            let end = crate::clock::processor_time() + Duration::from_millis(250);
            while crate::clock::processor_time() < end {
                std::hint::spin_loop();
            }
        }
        Death::Loop => loop {
            std::hint::spin_loop();
        },
    }
}

/// Uses up the stack.
#[allow(unconditional_recursion)]
fn overflow(depth: u64) -> [u64; 64] {
    let below = overflow(std::hint::black_box(depth + 1));
    std::hint::black_box(below)
}

/// A part of a checkpoint is about to be written.
pub fn miswrite(part: &mut [u8]) {
    let Some(key) = &*MISWRITTEN.lock().unwrap_or_else(PoisonError::into_inner) else { return };
    // The kind, the length of the name, the name.
    if let Some(at) = part.windows(2 + key.len()).position(|it| &it[2..] == key.as_bytes()) {
        part[at] = 99;
    }
}

/// The disk is to be full.
pub fn is_full() -> bool {
    FULL.load(Ordering::Relaxed)
}

/// Before a write: waits while the disk is to be frozen; an error if it is to be full.
pub fn before_write() -> io::Result<()> {
    while FROZEN.load(Ordering::Relaxed) {
        // The fault asked for.
        thread::sleep(POLL);
    }
    if is_full() {
        return Err(rustix::io::Errno::NOSPC.into());
    }
    Ok(())
}

/// Before a sync: takes its time, or is an error, if it is to.
pub fn before_sync() -> io::Result<()> {
    let slow = SLOW_SYNC_MS.load(Ordering::Relaxed);
    if slow > 0 {
        // The fault asked for.
        thread::sleep(Duration::from_millis(slow));
    }
    if FAIL_SYNC.load(Ordering::Relaxed) {
        return Err(rustix::io::Errno::IO.into());
    }
    Ok(())
}

/// What the lease clock shows when the true one shows `now`.
pub(crate) fn monotonic(now: Duration) -> Duration {
    if !CLOCK_WRONG.load(Ordering::Relaxed) {
        return now;
    }
    let gained = RATE.lock().unwrap_or_else(PoisonError::into_inner).gained_ns(now);
    let nanos = now.as_nanos() as i128 + i128::from(gained);
    Duration::from_nanos(nanos.max(0) as u64)
}

/// How far the wall clock is off, microseconds.
pub(crate) fn wall_offset_us(now: impl FnOnce() -> Duration) -> i64 {
    if !CLOCK_WRONG.load(Ordering::Relaxed) {
        return 0;
    }
    let gained = RATE.lock().unwrap_or_else(PoisonError::into_inner).gained_ns(now());
    OFFSET_MS.load(Ordering::Relaxed) * 1000 + gained / 1000
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs itself again with the variables set. For a release's half: `cargo test --release -p holdfast-platform`.
    #[test]
    fn only_builds_for_tests_heed_the_environment() {
        const NAME: &str = "faults::tests::only_builds_for_tests_heed_the_environment";
        if std::env::var_os("HOLDFAST_DEADLY").is_none() {
            let variables = [
                ("HOLDFAST_DEADLY", "panic:x"),
                ("HOLDFAST_MEMORY_MB", "1"),
                ("HOLDFAST_FAULTS", "1"),
            ];
            let mut again = std::process::Command::new(std::env::current_exe().unwrap());
            let output = again.args(["--exact", NAME]).envs(variables).output().unwrap();
            let said = String::from_utf8_lossy(&output.stdout);
            assert!(said.contains(" 1 passed"), "{said}");
            return;
        }
        let data_dir = tempfile::tempdir().unwrap();
        start(None).unwrap();
        let strikes = std::panic::catch_unwind(|| strike(b"x", || true)).is_err();
        std::fs::write(data_dir.path().join(FILE), "full").unwrap();
        start(Some(data_dir.path())).unwrap();
        let is_for_tests = cfg!(any(debug_assertions, feature = "fault-injection"));
        assert_eq!([strikes, is_full(), memory_limit().is_some()], [is_for_tests; 3]);
    }

    #[test]
    fn a_file_names_faults_and_nonsense_is_refused() {
        let text = "fail-sync\n\n full\nfrozen\nslow-sync 300\nfailpoint after-fsync:7\ndeadly loop:a b\nmiswrite k\n\
                    clock-offset-ms -5000\nclock-rate-ppm 500\nboot-id 2\n";
        let want = Faults {
            fail_sync: true,
            full: true,
            frozen: true,
            slow_sync_ms: 300,
            failpoint: Some((Point::AfterFsync, 7)),
            deadly: Some((Death::Loop, "a b".to_owned())),
            miswritten: Some("k".to_owned()),
            clock_offset_ms: -5000,
            clock_rate_ppm: 500,
            boot_id: Some("2".to_owned()),
        };
        assert_eq!(Faults::parse(text), Ok(want));
        assert_eq!(Faults::parse(""), Ok(Faults::default()));
        for wrong in [
            "fail-sync 1",
            "slow-sync x",
            "failpoint nowhere:1",
            "failpoint after-fsync:0",
            "deadly abort",
        ] {
            assert!(Faults::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_fast_clock_gains_and_keeps_what_it_gained() {
        let second = Duration::from_secs(1);
        let fast = Rate { since: Some(second), gained_ns: 0, ppm: 500 };
        assert_eq!(fast.gained_ns(second * 3), 1_000_000);
        let right = Rate { since: Some(second * 3), gained_ns: fast.gained_ns(second * 3), ppm: 0 };
        assert_eq!(right.gained_ns(second * 9), 1_000_000);
    }
}
