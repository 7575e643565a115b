//! A replica's executor in a simulation, which may be slow or meet a poison record.

use crate::shard::Executor;
use crate::shared::attempt::QUARANTINE_TIMEOUT;
use crate::shared::messages::ToExecutor;
use crate::shared::replica::ShardShared;
use holdfast_platform::stop::Stop;
use holdfast_platform::sync::Mailbox;
use holdfast_platform::{clock, faults};
use holdfast_proto::ids::RaftId;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// While an executor is paused it looks this often whether that is over.
pub(super) const PAUSE_POLL: Duration = Duration::from_millis(2);
/// Why a process has ended.
const DEADLY: &str = "a deadly record";

pub(super) struct Hosted {
    pub(super) raft_id: RaftId,
    pub(super) executor: Executor,
    pub(super) shared: Arc<ShardShared>,
    pub(super) inbox: Mailbox<ToExecutor>,
    pub(super) next_duty: Instant,
    pub(super) pause: Option<Pause>,
    /// What came during the pause.
    pub(super) held: Vec<ToExecutor>,
}

/// No time passes while a simulated executor works, and none can wait: it gets no turn instead.
#[derive(Clone, Copy)]
pub(super) enum Pause {
    SlowUntil(Instant),
    /// It has abandoned a poison request, and its process ends by then.
    DiesBy(Instant),
}

impl Hosted {
    /// Whether it does not get its turn.
    pub(super) fn is_paused(&mut self, stop: &Stop) -> bool {
        match self.pause {
            Some(Pause::DiesBy(end)) => {
                if clock::instant() >= end || !self.shared.execution.attempt.is_abandoned() {
                    stop.fatal(DEADLY);
                }
            }
            Some(Pause::SlowUntil(end)) if clock::instant() >= end => self.pause = None,
            _ => {}
        }
        self.pause.is_some()
    }

    /// One of the executor. A poison record ends the process; any other panic is the simulation's.
    pub(super) fn turn(&mut self, inputs: &mut Vec<ToExecutor>, stop: &Stop, blame: bool) {
        let Self { executor, next_duty, .. } = self;
        let turn = std::panic::AssertUnwindSafe(|| executor.turn(inputs, next_duty));
        let Err(panic) = std::panic::catch_unwind(turn) else { return };
        if !panic.is::<faults::Struck>() {
            std::panic::resume_unwind(panic);
        }
        // A real process can tell whose fault a panic was, and cannot of other deaths.
        if blame {
            executor.blame();
            // Or it is killed meanwhile: before the quarantine is proposed, or before it is committed.
            let waits = [Duration::ZERO, 10 * PAUSE_POLL, QUARANTINE_TIMEOUT, QUARANTINE_TIMEOUT];
            let wait = waits[self.shared.progress.applied_index().0 as usize % waits.len()];
            if !wait.is_zero() && self.shared.execution.attempt.abandon() {
                return self.pause = Some(Pause::DiesBy(clock::instant() + wait));
            }
        }
        stop.fatal(DEADLY);
    }

    /// It has stopped within a request.
    pub(super) fn is_dying(&self) -> bool {
        matches!(self.pause, Some(Pause::DiesBy(_)))
    }
}
