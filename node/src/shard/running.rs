//! An executor in a process: on its own thread, and for a few cheap commands on the thread that brings them.
//!
//! To wake a thread takes ten times as long as a `GET`, and a lone client waits for it. What may take long stays with
//! the executor's thread, so that it delays no heartbeat and no other shard.

use super::{DUTY_PERIOD, Executor};
use crate::shared::attempt::blame_panics_on;
use crate::shared::messages::ToExecutor;
use holdfast_consensus::Committed;
use holdfast_engine::{Coming, Records};
use holdfast_platform::clock;
use holdfast_platform::sync::{Turn, Turns};
use holdfast_platform::threads::this_thread;
use holdfast_proto::frame::{BATCH_HEADER_LEN, ReadOp};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::time::Instant;

/// With more commands than this the waking is shared by enough of them, and another core may do the work.
const CHEAP_COMMANDS_MAX: usize = 32;

struct Running {
    executor: Executor,
    next_duty: Instant,
    deadline: Instant,
}

impl Executor {
    /// Runs until told to stop.
    pub(crate) fn run(self, turns: &Turns<ToExecutor>) {
        self.blame_panics();
        self.shared.execution.transient.follow_this_thread();
        self.shared.execution.thread.store(this_thread(), Ordering::Relaxed);
        let next_duty = clock::instant() + DUTY_PERIOD;
        turns.run(Running { deadline: self.deadline(next_duty), executor: self, next_duty });
        turns.close();
    }

    fn blame_panics(&self) {
        blame_panics_on(Some((
            self.shared.marker.clone(),
            std::sync::Arc::clone(&self.shared.execution.attempt),
        )));
    }

    /// A command sets nothing else in motion.
    fn is_undisturbed(&self) -> bool {
        let is_busy = self.checkpoint.is_running() || self.reads.holds.is_active();
        self.primary
            && !self.notifier.is_watching()
            && !is_busy
            && !self.pipeline.is_draining
            && !self.engine.is_stale()
            && !self.engine.has_garbage()
            && self.reads.parked() == 0
    }

    /// How many commands these are, if each is cheap and they are few.
    fn count_cheap<'a>(
        &self,
        mut commands: impl Iterator<Item = Option<Coming<'a>>> + Clone,
    ) -> Option<usize> {
        let count = commands.clone().take(CHEAP_COMMANDS_MAX + 1).count();
        let is_cheap = |command: Option<Coming<'_>>| {
            command.is_some_and(|command| self.engine.is_cheap(command))
        };
        (count <= CHEAP_COMMANDS_MAX && commands.all(is_cheap)).then_some(count)
    }

    /// It has a quarter of the memory that it may have.
    fn may_fill_up(&self) -> bool {
        let used = self.shared.data.used_bytes();
        (1..4 * used).contains(&self.memory.limit.max_bytes())
    }

    /// Whether this primary has executed the entry, so that only its commit is to be noted.
    fn has_executed(&self, entry: &Committed) -> bool {
        self.pipeline.newest().is_some_and(|it| it.term == entry.term && it.index >= entry.index)
    }

    fn count_cheap_commands(&self, input: &ToExecutor) -> Option<usize> {
        match input {
            // What another thread allocates is of no use to this one when it is freed (`replica_thread`).
            ToExecutor::Execute(_) if self.may_fill_up() => None,

            ToExecutor::Execute(requests) => {
                self.count_cheap(Records::new(&requests.data[BATCH_HEADER_LEN..]))
            }
            ToExecutor::Committed(entries) if entries.len() <= CHEAP_COMMANDS_MAX => {
                entries.iter().all(|entry| self.has_executed(entry)).then_some(0)
            }
            ToExecutor::Reads(batch) => self.count_cheap(batch.items.iter().map(|item| {
                let (read, request) =
                    (item.header, &batch.frames[item.body.start as usize..item.body.end as usize]);
                (read.op == ReadOp::Command).then_some(Coming {
                    db: read.db,
                    slot: read.slot,
                    request,
                })
            })),
            _ => None,
        }
    }

    fn execute_cheap(&mut self, inputs: &mut Vec<ToExecutor>) {
        self.pipeline.is_inline = true;
        self.shared.marker.step();
        self.replies.refresh(&self.shared.links);
        inputs.drain(..).for_each(|input| self.handle(input));
        self.execute_next();
        self.replies.flush();
        self.pipeline.is_inline = false;
    }
}

impl Turn for Running {
    type Input = ToExecutor;

    fn turn(&mut self, inputs: &mut Vec<ToExecutor>) -> bool {
        let executor = &mut self.executor;
        executor.shared.execution.is_idle.store(false, Ordering::Relaxed);
        if !executor.stopped {
            executor.turn(inputs, &mut self.next_duty);
            self.deadline = executor.deadline(self.next_duty);
        }
        if executor.stopped {
            executor.checkpoint.abort(&mut executor.engine);
        }
        executor.shared.execution.is_idle.store(!executor.stopped, Ordering::Relaxed);
        executor.stopped
    }

    fn is_cheap(&self, inputs: &[ToExecutor]) -> bool {
        let executor = &self.executor;
        let count = || {
            inputs.iter().map(|input| executor.count_cheap_commands(input)).sum::<Option<usize>>()
        };
        !executor.stopped
            && executor.is_undisturbed()
            && count().is_some_and(|count| count <= CHEAP_COMMANDS_MAX)
    }

    /// A command that meets a bug here is found out as on the executor's thread.
    fn cheap_turn(&mut self, inputs: &mut Vec<ToExecutor>) -> bool {
        let executor = &mut self.executor;
        let own_thread = executor.shared.execution.thread.swap(this_thread(), Ordering::Relaxed);
        executor.shared.execution.is_idle.store(false, Ordering::Relaxed);
        executor.blame_panics();
        if catch_unwind(AssertUnwindSafe(|| executor.execute_cheap(inputs))).is_err() {
            executor.stopped = true;
            executor.node.stop.fatal(format!("the executor of {} panicked", executor.shared.shard));
        }
        blame_panics_on(None);
        executor.shared.execution.thread.store(own_thread, Ordering::Relaxed);
        let now = clock::instant();
        self.next_duty = self.next_duty.min(now + DUTY_PERIOD);
        let is_done = !executor.stopped
            && executor.note_memory() == 0
            && !executor.reads.wait_for_room()
            && !executor.engine.is_stale();
        self.deadline = self.deadline.min(if is_done { self.next_duty } else { now });
        executor.shared.execution.is_idle.store(true, Ordering::Relaxed);
        false
    }

    fn deadline(&self) -> Instant {
        self.deadline
    }
}
