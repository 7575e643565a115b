//! The script that an engine runs now, as other threads see it: the one thing that reaches into a
//! running engine from outside.
//!
//! What runs on one replica only can be ended: a primary's scripts, reads and trials (`trial.rs`). A log-first record runs
//! on every replica, and some may have run it to its end already: it has to end in the same place on all of them, which
//! its budget sees to. Whoever breaks it off all the same loses the engine.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, Ordering};

const IDLE: u8 = 0;
const SCRIPT: u8 = 1;
const FUNCTION: u8 = 2;
const LOGGED: u8 = 3;
const KILLED: u8 = 4;
const BEGINS: u8 = 5;

/// What runs now. See [`Engine::report_scripts_to`](crate::Engine::report_scripts_to).
#[derive(Debug, Default)]
pub struct BusyScript {
    state: AtomicU8,
    /// Scripts begun so far.
    runs: AtomicU32,
    /// Commands of scripts and transactions that have ended.
    progress: AtomicU32,
    /// The script that runs was ended for its time.
    has_timed_out: AtomicBool,
}

/// What can run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Busy {
    /// EVAL_RO, EVALSHA_RO, and any script on trial.
    Script = SCRIPT,
    /// The same for functions.
    Function = FUNCTION,
    /// A script or function in a record, which goes on trial if it runs long and changes nothing.
    Begins = BEGINS,
    /// A script or function in a record.
    Logged = LOGGED,
}

/// What became of the wish to end a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kill {
    /// It ends within some thousand instructions, and its caller gets an error (unless it was at its end
    /// anyway).
    Done,
    /// It runs on every replica.
    Logged,
    /// It has just begun. In a moment it has ended, or can be ended, or has changed something.
    Soon,
    /// A function runs where a script was to be ended, or the other way round.
    Other,
    /// None runs.
    Idle,
}

impl BusyScript {
    /// Whether any runs.
    pub fn is_busy(&self) -> bool {
        self.state.load(Ordering::Relaxed) != IDLE
    }

    /// The number of the script that runs.
    pub fn run(&self) -> Option<u32> {
        self.is_busy().then(|| self.runs.load(Ordering::Relaxed))
    }

    /// Ends the script (SCRIPT KILL) or function (FUNCTION KILL) that runs, if it is a read.
    pub fn kill(&self, function: bool) -> Kill {
        let wanted = if function { FUNCTION } else { SCRIPT };
        match self.state.compare_exchange(wanted, KILLED, Ordering::AcqRel, Ordering::Acquire) {
            Ok(_) | Err(KILLED) => Kill::Done,
            Err(IDLE) => Kill::Idle,
            Err(LOGGED) => Kill::Logged,
            Err(BEGINS) => Kill::Soon,
            Err(_) => Kill::Other,
        }
    }

    /// Ends the script of a record, if it is still that [run](BusyScript::run), and leaves the engine
    /// [torn](crate::Engine::is_torn). False: it is none, or has ended.
    pub fn break_off(&self, run: u32) -> bool {
        let order = |state| matches!(state, BEGINS | LOGGED | KILLED).then_some(KILLED);
        self.run() == Some(run)
            && self.state.try_update(Ordering::AcqRel, Ordering::Acquire, order).is_ok()
    }

    /// Ends the script or function, if it is still that [run](BusyScript::run), for having taken too long.
    pub fn time_out(&self, run: u32) {
        if self.run() == Some(run) && !self.is_killed() {
            self.has_timed_out.store(true, Ordering::Relaxed);
            let _ = self.kill(false) == Kill::Done || self.kill(true) == Kill::Done;
        }
    }

    /// Whether what runs is a function.
    pub fn is_function(&self) -> bool {
        self.state.load(Ordering::Relaxed) == FUNCTION
    }

    /// Whether what runs has been told to end.
    pub fn is_killed(&self) -> bool {
        self.state.load(Ordering::Acquire) == KILLED
    }

    /// Changes whenever a command of a script or transaction has ended.
    pub fn progress(&self) -> u32 {
        self.progress.load(Ordering::Relaxed)
    }

    pub(super) fn has_timed_out(&self) -> bool {
        self.has_timed_out.load(Ordering::Relaxed)
    }

    pub(crate) fn note_progress(&self) {
        self.progress.store(self.progress().wrapping_add(1), Ordering::Relaxed);
    }

    pub(crate) fn begin(&self, what: Busy) {
        self.has_timed_out.store(false, Ordering::Relaxed);
        // Only the engine's thread begins any.
        self.runs.store(self.runs.load(Ordering::Relaxed).wrapping_add(1), Ordering::Relaxed);
        self.state.store(what as u8, Ordering::Release);
    }

    /// The script of a record changes something: from here on it has to run to its end.
    pub(super) fn changes(&self) {
        let _ = self.state.compare_exchange(BEGINS, LOGGED, Ordering::AcqRel, Ordering::Relaxed);
    }

    pub(crate) fn end(&self) {
        self.state.store(IDLE, Ordering::Release);
    }

    /// Where the wish to end the script stands, and what it is.
    pub(super) fn order(&self) -> (&AtomicU8, u8) {
        (&self.state, KILLED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_runs_as_a_read_is_ended() {
        let busy = BusyScript::default();
        assert_eq!((busy.is_busy(), busy.kill(false)), (false, Kill::Idle));
        busy.begin(Busy::Logged);
        assert_eq!(
            (busy.is_busy(), busy.kill(false), busy.kill(true)),
            (true, Kill::Logged, Kill::Logged)
        );
        busy.begin(Busy::Begins);
        assert_eq!(busy.kill(false), Kill::Soon);
        busy.changes();
        assert_eq!(busy.kill(false), Kill::Logged);
        busy.begin(Busy::Function);
        assert_eq!(busy.kill(false), Kill::Other);
        assert_eq!((busy.kill(true), busy.kill(true)), (Kill::Done, Kill::Done));
        busy.end();
        assert_eq!(busy.kill(true), Kill::Idle);
    }
}
