//! Scripts that run long are tried before they may hold up everybody else.
//!
//! A script that has changed nothing can be ended without a trace, and one that never ends has no business in the
//! log, where every replica would run it. So the script of a record may do little ([`FIRST`]) until it changes
//! something. If that is not enough, all replicas put it off alike, and its primary tries it beside its other
//! work ([`Trial`]): turn by turn, on the data as they are in each. What comes to its end or to a change is written
//! to the log again, and runs there with its whole budget; what does not is answered with an error.
//!
//! A trial needs a thread of its own to wait on between its turns. The caller has that ([`Lender`]): there is none in
//! this crate, and never do two of them work at a time.

use super::busy::BusyScript;
use super::host::Host;
use crate::command::{self, Ctx};
use crate::config::EngineLimits;
use crate::engine::Engine;
use crate::hash;
use crate::keyspace::{Clock, Keyspace};
use crate::random::Rng;
use crate::reply::Reply;
use crate::scratch::Scratch;
use holdfast_proto::frame::{RecordHeader, flags};
use holdfast_proto::resp::parse_array;
use smallvec::SmallVec;
use std::sync::{Arc, Mutex};

/// Instructions before a change: a hundredth of a second.
pub(super) const FIRST: u64 = 2_000_000;
/// Instructions of a turn: a millisecond.
pub(super) const TURN: u64 = 200_000;

/// The data of an engine, without which it does nothing.
pub struct Lent(Keyspace);

/// Whoever lends the data to a trial.
pub trait Lender: Send {
    /// A turn is over. Returns the data when there is another one; `None`: the trial is given up.
    fn next_turn(&mut self, data: Lent) -> Option<Lent>;
}

/// The turns of the script on trial.
pub(super) struct Turns {
    /// Instructions that were not given yet.
    left: u64,
    /// Has the data while the script runs.
    host: Option<Arc<Mutex<Host>>>,
    lender: Box<dyn Lender>,
    busy: Arc<BusyScript>,
}

impl Turns {
    fn new(budget: u64, lender: Box<dyn Lender>, busy: &Arc<BusyScript>) -> Self {
        let left = budget.saturating_sub(TURN);
        Self { left, host: None, lender, busy: Arc::clone(busy) }
    }

    pub(super) fn busy(&self) -> Arc<BusyScript> {
        Arc::clone(&self.busy)
    }

    pub(super) fn set_host(&mut self, host: &Arc<Mutex<Host>>) {
        self.host = Some(Arc::clone(host));
    }

    /// Instructions of the next turn, which may have to be waited for; 0: there is none.
    pub(super) fn next(&mut self) -> u64 {
        let turn = TURN.min(self.left);
        self.left -= turn;
        // A command that is being executed has the data, and comes to its end first.
        if turn > 0
            && let Some(host) = &self.host
            && let Ok(mut host) = host.try_lock()
            && let Some(mut data) = host.space.take()
        {
            // Nobody is to hear of what is only tried.
            data.effects.list.clear();
            host.space = self.lender.next_turn(Lent(data)).map(|Lent(data)| data);
            if host.space.is_none() {
                self.left = 0;
                return 0;
            }
        }
        turn
    }
}

/// A record of which the script was put off.
pub struct Trial {
    body: Box<[u8]>,
    db: u16,
    resp3: bool,
    own_slots: bool,
    now_ms: u64,
    applied_ms: u64,
    limits: EngineLimits,
    hash_seed: u64,
    budget: u64,
    scratch: Scratch,
    busy: Arc<BusyScript>,
}

impl Trial {
    /// Runs the script; it takes the data along and gives them back, also between turns. `Some`: the error of a
    /// script that would not come to an end, or was ended through its [`BusyScript`]. `None`: let it run.
    pub fn run(&self, data: Lent, lender: Box<dyn Lender>) -> (Lent, Option<String>) {
        hash::enter(self.hash_seed);
        let Lent(mut space) = data;
        let mut args: SmallVec<&[u8], 8> = SmallVec::new();
        if parse_array(&self.body, &mut args).is_err() || args.is_empty() {
            return (Lent(space), None);
        }
        let args = space.scripting.prepare(&args);
        let command = command::lookup(args[0], space.level);
        let Some(command) = command.filter(|_| usize::from(self.db) < space.dbs.len()) else {
            return (Lent(space), None);
        };
        space.scripting.own_slots = self.own_slots;
        space.read_scratch = self.scratch;
        space.scripting.turns = Some(Box::new(Turns::new(self.budget, lender, &self.busy)));
        let clock =
            Clock { now_ms: self.now_ms, applied_ms: self.applied_ms, apply: false, script: false };
        let mut reply = Vec::new();
        let mut ctx = Ctx {
            keys: space.keys(self.db, clock),
            reply: Reply::new(&mut reply, self.resp3),
            rng: Rng::new(self.now_ms, 0, 0),
            limits: &self.limits,
            in_exec: false,
            out_of_memory: false,
            blocked: None,
        };
        command.run(&mut ctx, args);
        space.effects.list.clear();
        space.scripting.turns = None;
        let has_no_end = std::mem::take(&mut space.scripting.put_off);
        let error =
            || String::from_utf8_lossy(reply.trim_ascii_end().get(1..)?).into_owned().into();
        (Lent(space), has_no_end.then(error).flatten())
    }
}

impl Engine {
    /// For a record with a script that was put off because it ran long.
    pub fn trial(
        &self,
        now_ms: u64,
        header: &RecordHeader,
        body: &[u8],
        busy: Arc<BusyScript>,
    ) -> Trial {
        Trial {
            body: body.into(),
            db: header.db,
            resp3: header.flags & flags::RESP3 != 0,
            own_slots: header.flags & flags::OWN_SLOTS != 0,
            now_ms: now_ms.max(self.time_ms),
            applied_ms: self.time_ms,
            limits: self.cfg.limits.clone(),
            hash_seed: self.cfg.hash_seed,
            budget: self.cfg.script_budget,
            scratch: self.holding.bounds.operands,
            busy,
        }
    }

    /// Gives the data away for a turn. Nothing may be asked of the engine before they are back.
    pub fn lend(&mut self) -> Lent {
        Lent(std::mem::replace(&mut self.space, Keyspace::absent()))
    }

    pub fn take_back(&mut self, Lent(data): Lent) {
        self.space = data;
    }
}
