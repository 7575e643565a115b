//! The script that an engine runs now, as other threads see it: the one thing that reaches into a running engine from
//! outside. Only primaries run scripts, so any can be stopped.

use super::library::Libraries;
use super::lua::INTERRUPT;
use super::stats::FunctionStats;
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

const IDLE: u8 = 0;
const SCRIPT: u8 = 1;
const FUNCTION: u8 = 2;
const KILLED: u8 = INTERRUPT;

/// What runs now. See [`Engine::report_scripts_to`](crate::Engine::report_scripts_to).
#[derive(Debug, Default)]
pub struct BusyScript {
    state: AtomicU8,
    /// Scripts begun so far.
    runs: AtomicU32,
    /// Commands of scripts and transactions that have ended.
    progress: AtomicU32,
    /// A [`Reason`].
    reason: AtomicU8,
    /// As of the last call of a function.
    stats: Mutex<FunctionStats>,
}

/// Why a script was killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    User,
    Time,
    NodeMemory,
    Replacement,
}

/// What became of the wish to end a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kill {
    /// It ends at its next step, and its caller gets an error (unless it was at its end anyway).
    Done,
    /// A function runs where a script was to be ended, or the other way round.
    Other,
    /// None runs.
    Idle,
}

impl BusyScript {
    /// The number of the script that runs.
    pub fn run(&self) -> Option<u32> {
        (self.state.load(Ordering::Acquire) != IDLE).then(|| self.runs.load(Ordering::Relaxed))
    }

    /// Ends the script (SCRIPT KILL) or function (FUNCTION KILL) that runs.
    pub fn kill(&self, function: bool) -> Kill {
        let wanted = if function { FUNCTION } else { SCRIPT };
        match self.state.compare_exchange(wanted, KILLED, Ordering::AcqRel, Ordering::Acquire) {
            Ok(_) | Err(KILLED) => Kill::Done,
            Err(IDLE) => Kill::Idle,
            Err(_) => Kill::Other,
        }
    }

    /// Ends the script or function, if it is still that [run](BusyScript::run), for having taken too long.
    pub fn time_out(&self, run: u32) {
        self.stop(run, Reason::Time);
    }

    /// The same, because the process is about to run out of memory.
    pub fn stop_for_memory(&self, run: u32) {
        self.stop(run, Reason::NodeMemory);
    }

    /// The same, because the shard needs its executor to replace a lost replica.
    pub fn stop_for_replacement(&self, run: u32) {
        self.stop(run, Reason::Replacement);
    }

    fn stop(&self, run: u32, reason: Reason) {
        if self.run() == Some(run) && !self.is_killed() {
            self.reason.store(reason as u8, Ordering::Relaxed);
            let _ = self.kill(false) == Kill::Done || self.kill(true) == Kill::Done;
        }
    }

    /// Whether what runs is a function.
    pub fn is_function(&self) -> bool {
        self.state.load(Ordering::Relaxed) == FUNCTION
    }

    /// The reply to `FUNCTION STATS`, if a function runs. It has done so `for_so_long`.
    pub fn function_stats(&self, for_so_long: Duration, resp3: bool) -> Option<Vec<u8>> {
        let (stats, mut out) =
            (self.stats.lock().unwrap_or_else(PoisonError::into_inner), Vec::new());
        stats.encode(Some(for_so_long), resp3, &mut out);
        self.is_function().then_some(out)
    }

    /// Before a function is run with these arguments of `FCALL`.
    pub(super) fn note_call(&self, libraries: &Libraries, args: &[&[u8]]) {
        self.stats.lock().unwrap_or_else(PoisonError::into_inner).update(libraries, args);
    }

    /// Whether what runs has been told to end.
    pub fn is_killed(&self) -> bool {
        self.state.load(Ordering::Acquire) == KILLED
    }

    /// Changes whenever a command of a script or transaction has ended.
    pub fn progress(&self) -> u32 {
        self.progress.load(Ordering::Relaxed)
    }

    pub(crate) fn note_progress(&self) {
        self.progress.store(self.progress().wrapping_add(1), Ordering::Relaxed);
    }

    /// Of a script that was killed.
    pub(super) fn reason(&self) -> Reason {
        [Reason::User, Reason::Time, Reason::NodeMemory, Reason::Replacement]
            [usize::from(self.reason.load(Ordering::Relaxed))]
    }

    pub(super) fn begin(&self, is_function: bool) {
        self.reason.store(Reason::User as u8, Ordering::Relaxed);
        // Only the engine's thread begins any.
        self.runs.store(self.runs.load(Ordering::Relaxed).wrapping_add(1), Ordering::Relaxed);
        self.state.store(if is_function { FUNCTION } else { SCRIPT }, Ordering::Release);
    }

    pub(super) fn end(&self) {
        self.state.store(IDLE, Ordering::Release);
    }

    /// What the interpreter watches.
    pub(super) fn signal(&self) -> &AtomicU8 {
        &self.state
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_run_that_is_meant_is_stopped() {
        let busy = BusyScript::default();
        assert_eq!((busy.run(), busy.kill(false)), (None, Kill::Idle));
        busy.begin(true);
        let first = busy.run().unwrap();
        assert_eq!(busy.kill(false), Kill::Other);
        assert_eq!((busy.kill(true), busy.kill(true)), (Kill::Done, Kill::Done));
        busy.end();
        busy.begin(false);
        busy.time_out(first);
        assert!(!busy.is_killed());
        busy.stop_for_memory(first + 1);
        assert_eq!((busy.is_killed(), busy.reason()), (true, Reason::NodeMemory));
    }
}
