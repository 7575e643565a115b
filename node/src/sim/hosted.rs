//! A replica's executor in a simulation, which may be slow or meet a deadly record.

use crate::attempt::{DECIDED_WITHIN, Why};
use crate::executor::Executor;
use crate::mailbox::Mailbox;
use crate::mark::Place;
use crate::messages::ToExecutor;
use crate::shard_shared::ShardShared;
use crate::shared::Stop;
use holdfast_consensus::Committed;
use holdfast_platform::{clock, faults};
use holdfast_proto::ids::{RaftId, Term};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(super) struct Hosted {
    pub(super) raft_id: RaftId,
    pub(super) executor: Executor,
    pub(super) shared: Arc<ShardShared>,
    pub(super) inbox: Mailbox<ToExecutor>,
    pub(super) next_duty: Instant,
    pub(super) slow: Option<Slow>,
    /// What came while it was slow.
    pub(super) held: Vec<ToExecutor>,
}

/// An executor with a backlog. Here no time passes while one works, and none can wait: it gets no turn instead.
#[derive(Clone, Copy)]
pub(super) enum Slow {
    /// Until then. If it leads, it asks to put off the command that `choice` picks of the next ones.
    Until {
        end: Instant,
        choice: usize,
    },
    Asked(Term),
    /// It has given up a deadly record, and its process ends by then.
    GivenUp(Instant),
}

/// While an executor is slow it looks this often whether that is over.
pub(super) const SLOW_LOOK: Duration = Duration::from_millis(2);

/// So long before the end of its slowness a leader asks that does not serve yet.
const LATE_ASK: Duration = Duration::from_millis(20);

/// A primary does not ask if this divides its `choice`.
pub const LEFT_TO_SUCCESSOR: usize = 4;

/// Why a process has ended.
const DEADLY: &str = "a deadly record";

impl Hosted {
    /// Whether it does not get its turn.
    pub(super) fn is_slow(&mut self, stop: &Stop) -> bool {
        match self.slow {
            None => return false,
            Some(Slow::GivenUp(end)) => {
                if clock::instant() >= end || self.shared.attempt.given_up().is_none() {
                    stop.fatal(DEADLY);
                }
                return true;
            }
            Some(Slow::Asked(term)) if self.executor.awaits_decision(term) => return true,
            Some(Slow::Until { end, choice }) if clock::instant() < end => {
                let serves = self.shared.is_serving();
                // A new leader hears the others first.
                let is_early = clock::instant() + LATE_ASK < end;
                let waits = match serves {
                    true => choice.is_multiple_of(LEFT_TO_SUCCESSOR),
                    false => is_early || !self.shared.is_leader(),
                };
                if waits {
                    return true;
                }
                let commands = commands_in(&self.held);
                let Some(first) = commands.get(choice % commands.len().max(1)) else {
                    return !serves;
                };
                self.shared.backlog.ask(*first, self.shared.term());
                self.slow = Some(Slow::Asked(self.shared.term()));
                return true;
            }
            Some(_) => self.slow = None,
        }
        false
    }

    /// Behind every other deadly record, a leader takes the later half of the commands for slow ones.
    pub(super) fn find_inherited_backlog(&mut self) {
        let term = self.shared.term();
        let from = self.shared.backlog.inherited(term).filter(|from| from.0 % 2 == 0);
        let Some(from) = from.filter(|_| self.slow.is_none()) else { return };
        let behind = self.executor.kept_entries().iter().filter(|entry| entry.index > from);
        let commands: Vec<Place> = behind.flat_map(commands_of).collect();
        if let Some(first) = commands.get(commands.len() / 2)
            && self.shared.standstill().is_some_and(|still| still.place.index == from)
        {
            self.shared.backlog.ask(*first, term);
            self.slow = Some(Slow::Asked(term));
        }
    }

    /// One of the executor. A record that is to be deadly ends the process; any other panic is the simulation's.
    pub(super) fn turn(&mut self, inputs: &mut Vec<ToExecutor>, stop: &Stop, blame: bool) {
        let Self { executor, next_duty, .. } = self;
        if executor.is_stopped() {
            return;
        }
        let turn = std::panic::AssertUnwindSafe(|| executor.turn(inputs, next_duty));
        let Err(panic) = std::panic::catch_unwind(turn) else { return };
        if !panic.is::<faults::Struck>() {
            std::panic::resume_unwind(panic);
        }
        // A real process can tell whose fault a panic was, and cannot of other deaths.
        if blame {
            executor.blame();
            // Or it is killed meanwhile: before the decision is proposed, or before it is committed.
            let waits = [Duration::ZERO, 10 * SLOW_LOOK, DECIDED_WITHIN, DECIDED_WITHIN];
            let choice = self.shared.reached().0 as usize;
            let wait = waits[choice % waits.len()];
            let why = if choice.is_multiple_of(5) { Why::Bystander } else { Why::Deadly };
            if !wait.is_zero() && self.shared.attempt.give_up(why) {
                return self.slow = Some(Slow::GivenUp(clock::instant() + wait));
            }
        }
        stop.fatal(DEADLY);
    }

    /// It stands within an entry.
    pub(super) fn has_given_up(&self) -> bool {
        matches!(self.slow, Some(Slow::GivenUp(_))) || self.shared.attempt.is_broken_off()
    }
}

/// Where clients' commands stand in what an executor is given.
pub(super) fn commands_in(inputs: &[ToExecutor]) -> Vec<Place> {
    let entries = inputs.iter().flat_map(|input| match input {
        ToExecutor::Committed(entries) => &entries[..],
        _ => &[],
    });
    entries.flat_map(commands_of).collect()
}

fn commands_of(Committed { index, data, .. }: &Committed) -> impl Iterator<Item = Place> {
    // What a primary has executed is never deferred.
    let records = holdfast_engine::replay::records(index.0, data)
        .ok()
        .filter(|_| !holdfast_proto::frame::is_executed(data))
        .into_iter();
    let commands = records.flat_map(|(_, it)| it).flatten().filter(|it| it.header.is_command());
    commands.map(|record| Place { index: *index, record: record.number })
}
