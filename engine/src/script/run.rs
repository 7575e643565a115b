//! One run of Lua code: what its functions act upon, and why it ends early.

use super::busy::BusyScript;
use super::host::Host;
use super::libraries::register::Registry;
use super::lua::{self, Error, Stack, Value};
use super::number;
use std::cell::{Cell, RefCell};
use std::ffi::c_int;
use std::sync::atomic::AtomicU8;
use std::time::Instant;

/// A run with a deadline looks at the clock once in so many steps. A tiny library never does.
const STEPS_PER_LOOK: u32 = 256;

pub(crate) struct Run<'a> {
    /// `None` while code is compiled or a library is loaded.
    pub(super) host: RefCell<Option<Host<'a>>>,
    /// What a library has registered so far; `None` unless one loads.
    pub(super) registry: RefCell<Option<Registry>>,
    /// Bytes that the interpreter may hold.
    pub(super) memory_max: usize,
    busy: Option<&'a BusyScript>,
    deadline: Option<Instant>,
    steps: Cell<u32>,
    stopped: Cell<Option<Stop>>,
    /// Where it was stopped, or else where it failed.
    place: Cell<Option<Place>>,
}

/// Why code is ended in a way that it cannot catch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// It holds more than it may.
    Memory,
    /// By its [`BusyScript`].
    Killed,
    Deadline,
    /// The shard has no room for what it writes; with the text of the error.
    Refused(&'static str),
}

/// Why code ended without a result.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) cause: Cause,
    pub(super) place: Option<Place>,
}

#[derive(Debug)]
pub(super) enum Cause {
    /// The text of a Lua error.
    Error(Vec<u8>),
    Stopped(Stop),
}

#[derive(Debug)]
pub(crate) struct Place {
    pub(super) source: String,
    pub(super) line: usize,
}

impl Failure {
    pub(super) fn stop(&self) -> Option<Stop> {
        if let Cause::Stopped(stop) = self.cause { Some(stop) } else { None }
    }
}

impl<'a> Run<'a> {
    pub(super) fn new(memory_max: usize, busy: Option<&'a BusyScript>) -> Self {
        Self {
            host: RefCell::new(None),
            registry: RefCell::new(None),
            memory_max,
            busy,
            deadline: None,
            steps: Cell::new(0),
            stopped: Cell::new(None),
            place: Cell::new(None),
        }
    }

    /// For our own work in an interpreter.
    pub(super) fn unlimited() -> Self {
        Self::new(usize::MAX, None)
    }

    /// Code runs several times slower with a deadline, for it is interrupted at every step.
    pub(super) fn until(self, deadline: Instant) -> Self {
        Self { deadline: Some(deadline), ..self }
    }

    /// What interrupts the interpreter.
    pub(super) fn signal(&self) -> Option<&'a AtomicU8> {
        if self.deadline.is_some() { Some(&lua::ALWAYS) } else { self.busy.map(BusyScript::signal) }
    }

    /// Decides an interrupt. `is_exhausted`: the interpreter is beyond its memory limit.
    pub(super) fn must_stop(
        &self,
        is_exhausted: bool,
        place: impl FnOnce() -> Option<Place>,
    ) -> bool {
        if self.stopped.get().is_some() {
            return true;
        }
        self.steps.update(|steps| steps.wrapping_add(1));
        let is_late =
            |deadline| self.steps.get().is_multiple_of(STEPS_PER_LOOK) && Instant::now() > deadline;
        let stop = if is_exhausted {
            Stop::Memory
        } else if self.busy.is_some_and(BusyScript::is_killed) {
            Stop::Killed
        } else if self.deadline.is_some_and(is_late) {
            Stop::Deadline
        } else {
            return false;
        };
        self.stopped.set(Some(stop));
        self.place.set(place());
        true
    }

    /// Ends the run from within one of its functions.
    pub(super) fn stop(&self, stack: &Stack<'_>, stop: Stop) -> Error {
        if self.stopped.get().is_none() {
            self.stopped.set(Some(stop));
            self.place.set(stack.place());
        }
        stack.stop()
    }

    /// How a call or a compilation has ended. Unless it `is_ok`, its error is on top.
    pub(super) fn outcome(&self, stack: &mut Stack<'_>, is_ok: bool) -> Result<(), Failure> {
        let cause = match (stack.check(), self.stopped.get()) {
            (Err(_), Some(stop)) => Cause::Stopped(stop),
            _ if is_ok => return Ok(()),
            _ => Cause::Error(error_text(stack)),
        };
        Err(Failure { cause, place: self.place.take() })
    }
}

/// The error handler of a run: notes the place while it is still known.
pub(super) fn note_place(stack: &mut Stack<'_>) -> lua::Result<c_int> {
    stack.check()?;
    stack.run().place.set(stack.place());
    Ok(1)
}

/// The error reply for the value on top.
fn error_text(stack: &mut Stack<'_>) -> Vec<u8> {
    let with_code = |text: &[u8]| [b"ERR ", text].concat();
    match stack.value(-1) {
        Value::Table => match stack.get_field("err") {
            Value::String(text) => text.to_vec(),
            _ => with_code(b"unknown error"),
        },
        Value::String(text) => with_code(text),
        Value::Number(number) => with_code(&number::general(number, number::LUA_DIGITS)),
        Value::Boolean(truth) => with_code(truth.to_string().as_bytes()),
        other => with_code(other.type_name().as_bytes()),
    }
}
