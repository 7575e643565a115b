//! Records what commands do while a primary executes a batch.

use super::changes::{Changes, Position};
use crate::commands::error::CommandError;
use crate::commands::{Ctx, Registered};
use crate::effects::{self, Call, Step};
use crate::memory::growth::OUT_OF_MEMORY;
use crate::store::Keyspace;
use holdfast_proto::slot::Slot;

/// The steps of the request that is being executed, and the changes of its batch.
#[derive(Default)]
pub(crate) struct Recorder {
    /// False on followers, and for reads.
    pub(crate) is_on: bool,
    pub(crate) changes: Changes,
    /// Where the present command began.
    command: Position,
    pub(crate) steps: Vec<u8>,
    /// What replicas are to run in place of the present command, whose result may be another on their machines.
    pub(crate) substitute: Option<Vec<Vec<u8>>>,
    /// A script is aborted when `steps` is longer than its request by this much.
    pub(crate) steps_bytes_max: usize,
    pub(crate) request_bytes: usize,
    /// See [`crate::Server::receivers`].
    pub(crate) matching_steps: usize,
    /// The error for a request whose writes must not reach the log.
    pub(crate) aborted: Option<Vec<u8>>,
}

/// What a command means for the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Nothing: it left the state as it was.
    Unchanged,
    /// A replica that runs it comes to the same state.
    Changed,
    /// It met a limit of this primary. A replica has no limits, and must not run it.
    Refused,
}

impl Recorder {
    #[inline]
    pub(crate) fn note_key(&mut self, db: u16, key: &[u8], is_removal: bool) {
        if self.is_on {
            self.changes.add(self.command, db, key, is_removal);
        }
    }

    /// More has changed than keys can name.
    pub(crate) fn note_everything(&mut self) {
        if self.is_on {
            self.changes.add_everything();
        }
    }

    pub(crate) fn push(&mut self, step: Step<'_>) {
        if self.is_on {
            step.write(&mut self.steps);
        }
    }

    pub(crate) fn push_call(&mut self, call: Call, args: &[&[u8]]) {
        let substitute = self.substitute.take();
        let substitute =
            substitute.as_ref().map(|args| Vec::from_iter(args.iter().map(Vec::as_slice)));
        effects::write_call(call, substitute.as_deref().unwrap_or(args), &mut self.steps);
    }

    pub(crate) fn is_overfull(&self) -> bool {
        self.steps.len().saturating_sub(self.request_bytes) > self.steps_bytes_max
    }

    fn begin_command(&mut self) {
        (self.command, self.substitute) = (self.changes.position(), None);
    }

    fn has_command_changed(&self) -> bool {
        self.command != self.changes.position()
    }
}

/// Runs a command that may write, within the memory limit. Logging it is left to the caller, who knows in which form.
pub(crate) fn run_recorded(command: &Registered, ctx: &mut Ctx<'_>, args: &[&[u8]]) -> Verdict {
    let db = ctx.keys.db();
    let memory = |space: &Keyspace| if command.spans_databases { space.memory() } else { space.memory_of(db) } as i64;
    let space = ctx.keys.space();
    space.recorder.begin_command();
    let (used, added) = (memory(space), space.growth.begin_command(ctx.in_exec));
    let refusal = command.refusal(ctx, args);
    let is_checked = refusal.is_none();
    let result = refusal.map_or_else(|| command.perform(ctx, args), Err);
    let is_refused = !is_checked || matches!(result, Err(CommandError::Text(OUT_OF_MEMORY)));
    command.finish(ctx, result);
    let space = ctx.keys.space();
    if is_refused || !space.recorder.has_command_changed() {
        space.recorder.substitute = None;
    }
    let measured = memory(space) - used;
    space.growth.end_command(added, measured);
    if is_refused {
        space.record_removals();
        Verdict::Refused
    } else if space.recorder.has_command_changed() || command.spec.name.ends_with("publish") {
        // Messages are logged for a successor to deliver, if this primary dies before it has.
        Verdict::Changed
    } else {
        Verdict::Unchanged
    }
}

impl Keyspace {
    /// Commands check their memory before they add anything, so removals are all that a refused one can leave behind.
    fn record_removals(&mut self) {
        let recorder = &mut self.recorder;
        for (changed, key) in recorder.changes.keys_since(recorder.command) {
            let keys = self.dbs[usize::from(changed.db)].slot(Slot::of_key(key).index());
            if changed.is_removal && keys.is_none_or(|keys| keys.entries.get(key).is_none()) {
                Step::Delete { db: changed.db, key }.write(&mut recorder.steps);
            }
        }
    }
}
