//! The binding to Lua's C interface.
//!
//! Lua raises errors with `longjmp`, which must never skip a Rust destructor. So the interpreter is *shielded* while
//! Rust code runs: allocations succeed beyond the memory limit, and a stop waits until that code asks with
//! [`Stack::check`]. [`Stack`] offers only operations that cannot fail otherwise, and no metamethods. A function returns its
//! [`Error`] as a value, which is raised once its frames are gone.

mod heap;
mod stack;

use super::run::Run;
use heap::Heap;
use holdfast_lua as ffi;
pub(super) use stack::{Reference, Stack, Value};
use std::ffi::c_int;
use std::ptr::{self, NonNull};
use std::sync::atomic::AtomicU8;

/// The value of a signal that interrupts the interpreter.
pub(super) const INTERRUPT: u8 = ffi::LUA_INTERRUPT;

static QUIET: AtomicU8 = AtomicU8::new(0);
/// As a signal, it interrupts at every call and jump.
pub(super) static ALWAYS: AtomicU8 = AtomicU8::new(INTERRUPT);

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// What a function written in Rust raises.
#[derive(Debug)]
pub(crate) enum Error {
    /// A string, behind the place of the call.
    Message(String),
    /// A string as it is.
    Bare(&'static str),
    /// What is wrong with the argument at this position.
    Argument(c_int, String),
    /// An error reply: a table with the field `err`.
    Reply(Vec<u8>),
    /// The script is being stopped, and its [`Run`] knows why.
    Stopped,
}

impl Error {
    pub(super) fn message(text: impl Into<String>) -> Self {
        Self::Message(text.into())
    }

    pub(super) fn argument(position: c_int, problem: impl Into<String>) -> Self {
        Self::Argument(position, problem.into())
    }
}

/// A Lua state with its memory.
pub(super) struct Interpreter {
    state: NonNull<ffi::lua_State>,
    heap: NonNull<Heap>,
}

// SAFETY: it owns all that it points to, and Lua has no state outside of that.
unsafe impl Send for Interpreter {}

impl Interpreter {
    /// With Lua's libraries `base`, `coroutine`, `table`, `string` and `math`.
    pub(super) fn new() -> Self {
        let heap = NonNull::from(Box::leak(Box::new(Heap::new())));
        // SAFETY: the heap outlives the state. Nothing raises an error without limits, for the heap never fails.
        unsafe {
            let state = ffi::lua_newstate(heap::reallocate, heap.as_ptr().cast());
            let state = NonNull::new(state).expect("the heap never fails");
            for open in
                [ffi::luaopen_base, ffi::luaopen_table, ffi::luaopen_string, ffi::luaopen_math]
            {
                ffi::lua_pushcclosure(state.as_ptr(), open, 0);
                ffi::lua_call(state.as_ptr(), 0, 0);
            }
            Self { state, heap }
        }
    }

    /// Lends out the empty stack. Lua code is interrupted while `signal` is [`INTERRUPT`], and then asks `run`.
    ///
    /// It is stopped when a full collection leaves more than [`Run::memory_max`]. One is made at a quarter more than that, so
    /// that a script close to its limit does not collect all the time. Joining a string takes three times its length
    /// with no chance to collect, which is why allocations fail only beyond that.
    pub(super) fn enter<R>(
        &mut self,
        run: &Run<'_>,
        signal: Option<&AtomicU8>,
        act: impl FnOnce(&mut Stack<'_>) -> R,
    ) -> R {
        let (state, memory_max) = (self.state.as_ptr(), run.memory_max);
        // SAFETY: the state is alive and idle. It looks at `run` and `signal` only through a stack, and each
        // stack of an idle state comes from here.
        unsafe {
            ffi::lua_limits(state).write(ffi::lua_Limits {
                signal: signal.unwrap_or(&QUIET),
                interrupt: Some(interrupt),
                context: ptr::from_ref(run).cast(),
                memorymax: memory_max,
                collectat: memory_max.saturating_add(memory_max / 4),
                failat: memory_max.saturating_mul(7) / 2,
                exhausted: 0,
                shielded: 1,
            });
            let result = act(&mut Stack::new(state, 0));
            ffi::lua_settop(state, 0);
            result
        }
    }

    /// Bytes in use, garbage included.
    pub(super) fn memory(&self) -> usize {
        // SAFETY: the state is idle, so nothing changes the heap.
        unsafe { self.heap.as_ref().used() }
    }
}

impl Drop for Interpreter {
    fn drop(&mut self) {
        // SAFETY: both are ours. No code runs while the state is closed, for nothing has a finalizer.
        unsafe {
            ffi::lua_close(self.state.as_ptr());
            drop(Box::from_raw(self.heap.as_ptr()));
        }
    }
}

/// Answers whether the script ends here.
unsafe extern "C-unwind" fn interrupt(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua calls this within `enter`, and `check` leaves the stack alone.
    let stack = unsafe { Stack::new(state, 0) };
    stack.check().is_err().into()
}

/// What Lua calls for the function `F`.
unsafe extern "C-unwind" fn trampoline<F>(state: *mut ffi::lua_State) -> c_int
where
    F: Fn(&mut Stack<'_>) -> Result<c_int> + Copy,
{
    const { assert!(size_of::<F>() == 0, "a function captures nothing") };
    // SAFETY: Lua calls this within `enter`. `F` has no bytes, and `push_function` was shown a value of it. Nothing
    // with a destructor is alive when the error is raised.
    unsafe {
        let function: F = std::mem::zeroed();
        let mut stack = Stack::new(state, ffi::lua_gettop(state));
        stack.shield(true);
        let results = function(&mut stack).map_err(|error| stack.push_error(error));
        stack.shield(false);
        results.unwrap_or_else(|()| ffi::lua_error(state))
    }
}
