//! The interpreter's meter: what a script may still do and make.
//!
//! The counting is the interpreter's own (`third-party/lua-src/lua-5.1.5/lmeter.c`); code of ours that a
//! script calls charges what it does to the same meter.

use super::trial::Turns;
use super::vm::Raised;
use mlua::{Lua, Table};
use std::ffi::{CStr, c_char, c_int, c_uint, c_void};
use std::ptr::{NonNull, null_mut};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

/// `LUA_IDSIZE`.
const NAME_LEN: usize = 60;
/// `LUA_OUTOFWORK`, `LUA_OUTOFMEMORY`, `LUA_ORDERED`.
const OUT_OF_WORK: u8 = 1;
const OUT_OF_MEMORY: u8 = 2;
const ORDERED: u8 = 3;

/// What compiling has taken, the same on all replicas. A part is about [`Parts::BYTES`] bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Parts {
    /// `luaW_emit`: instructions, upvalues, constants and functions.
    pub(super) emitted: usize,
    /// `luaW_hold`: those, locals and words.
    pub(super) held: usize,
}

impl Parts {
    pub(super) const BYTES: usize = 8;

    /// Half of what a word takes is the compiler's note of it.
    pub(super) fn lasting(self) -> usize {
        self.emitted.midpoint(self.held)
    }
}

/// `lua_Meter` of `lua.h`.
#[repr(C)]
struct Raw {
    left: usize,
    made: usize,
    made_max: usize,
    held_max: usize,
    forget: *mut c_void,
    order: *const AtomicU8,
    order_is: u8,
    stopped: u8,
    line: c_int,
    source: [c_char; NAME_LEN],
    more: Option<unsafe extern "C" fn(*mut c_void) -> usize>,
    with: *mut c_void,
    numbers: c_uint,
    cleared: usize,
    parts: usize,
    bulk: usize,
    unseen: u8,
}

unsafe extern "C" {
    fn lua_meter(state: *mut mlua::lua_State) -> *mut Raw;
    fn lua_seed(a: usize, b: usize);
    fn lua_settle(state: *mut mlua::lua_State);
    fn lua_begin(state: *mut mlua::lua_State, work: usize, memory: usize);
    fn lua_protect(state: *mut mlua::lua_State, index: c_int);
}

/// What the interpreter calls when a turn is over.
unsafe extern "C" fn next_turn(turns: *mut c_void) -> usize {
    // SAFETY: what `Meter::begin` was given, which nobody else touches.
    let turns = unsafe { &mut *turns.cast::<Turns>() };
    turns.next() as usize
}

/// Why a script was ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// It has done all that it may.
    Work,
    /// It holds more memory than it may.
    Memory,
    /// Somebody wanted it.
    Order,
}

/// The meter of one interpreter.
#[derive(Debug)]
pub(super) struct Meter {
    raw: NonNull<Raw>,
    /// What the running script began with.
    budget: AtomicU64,
    state: *mut mlua::lua_State,
}

// SAFETY: the meter is part of an interpreter, and only whoever runs that looks at it: the `Vm` that owns
// the interpreter, and functions that the interpreter calls. They are on one thread at a time.
unsafe impl Send for Meter {}
// SAFETY: as above.
unsafe impl Sync for Meter {}

/// The interpreter will be made with this seed, which is the same on all replicas and secret: strings are
/// found by hashes under it.
pub(super) fn seed_interpreters_with(seed: u64) {
    let other = crate::hash::mix(seed ^ 0x2d35_8dcc_aa6c_78a5, 0x8bb8_4b93_962e_acc9);
    // SAFETY: sets two numbers of this thread.
    unsafe { lua_seed(seed as usize, other as usize) };
}

/// Lets no script change `table`; functions of ours still can.
pub(super) fn protect(lua: &Lua, table: &Table) -> mlua::Result<()> {
    // SAFETY: the closure is called with the table as the one value of the stack.
    unsafe {
        lua.exec_raw::<()>(table, |state| {
            lua_protect(state, 1);
            mlua::ffi::lua_settop(state, 0);
        })
    }
}

impl Meter {
    pub(super) fn of(lua: &Lua) -> mlua::Result<Arc<Self>> {
        let mut main = null_mut();
        // SAFETY: nothing is touched. What the closure is given is the main thread's state, for no
        // function of the interpreter runs; it lives as long as the interpreter.
        unsafe { lua.exec_raw::<()>((), |state| main = state)? };
        // SAFETY: the meter is part of the interpreter's global state and never null.
        let raw = unsafe { NonNull::new_unchecked(lua_meter(main)) };
        Ok(Arc::new(Self { raw, state: main, budget: AtomicU64::new(0) }))
    }

    /// What is there now belongs to no script. `compiled` holds what can be compiled again.
    pub(super) fn settle(&self, compiled: &Table) {
        // SAFETY: the interpreter is alive and nothing runs in it. The table is held by the `Vm` as long
        // as the interpreter lives, and tables are not moved.
        unsafe {
            lua_settle(self.state);
            (*self.raw.as_ptr()).forget = compiled.to_pointer().cast_mut();
        }
    }

    /// Begins a script that may execute `work` instructions, and whatever `turns` give after that, and hold `memory`
    /// bytes. It ends when `order` becomes `order_is`; the caller keeps both alive until [`Meter::end`], and does not
    /// touch `turns`.
    pub(super) fn begin(
        &self,
        work: u64,
        memory: usize,
        order: Option<(&AtomicU8, u8)>,
        turns: Option<&mut Turns>,
    ) {
        self.budget.store(work, Ordering::Relaxed);
        // SAFETY: the interpreter is alive and nothing runs in it.
        unsafe {
            lua_begin(self.state, work as usize, memory);
            let raw = &mut *self.raw.as_ptr();
            raw.order = order.map_or(std::ptr::null(), |(order, _)| order);
            raw.order_is = order.map_or(0, |(_, value)| value);
            raw.more = turns.is_some().then_some(next_turn);
            raw.with = turns.map_or(null_mut(), |turns| std::ptr::from_mut(turns).cast());
        }
    }

    /// Ends the script: code of ours runs without bounds from now on. Tells why it was ended, if it was.
    pub(super) fn end(&self) -> Option<Stop> {
        let stopped = self.stopped();
        // SAFETY: as in `begin`.
        unsafe {
            lua_begin(self.state, usize::MAX, usize::MAX);
            (*self.raw.as_ptr()).order = std::ptr::null();
            (*self.raw.as_ptr()).more = None;
        }
        stopped
    }

    /// Runs `act`, which is no part of the script, without charging the script for it or using up numbers of
    /// its objects. It may execute `work` instructions.
    pub(super) fn apart<R>(&self, work: u64, act: impl FnOnce() -> R) -> R {
        let raw = self.raw.as_ptr();
        // SAFETY: plain data of the interpreter, which runs `act` in between.
        let before = unsafe { raw.read() };
        // SAFETY: as above.
        unsafe {
            (*raw).left = work as usize;
            (*raw).more = None;
            (*raw).made_max = usize::MAX;
            (*raw).held_max = usize::MAX;
        }
        let result = act();
        // SAFETY: as above.
        unsafe { raw.write(before) };
        result
    }

    /// Runs `compile`, which fails when it comes to either bound, and tells what it has come to. Within [`Self::apart`].
    pub(super) fn counting_parts<R>(&self, max: Parts, compile: impl FnOnce() -> R) -> (R, Parts) {
        let raw = self.raw.as_ptr();
        // SAFETY: as in `raw`.
        unsafe { ((*raw).parts, (*raw).bulk) = (max.emitted, max.held) };
        let result = compile();
        (
            result,
            Parts { emitted: max.emitted - self.raw().parts, held: max.held - self.raw().bulk },
        )
    }

    fn raw(&self) -> &Raw {
        // SAFETY: nobody else uses it meanwhile (see `Send`), and no reference outlives a method.
        unsafe { self.raw.as_ref() }
    }

    pub(super) fn left(&self) -> u64 {
        self.raw().left as u64
    }

    /// Bytes that the script may hold.
    pub(super) fn held_max(&self) -> usize {
        self.raw().held_max
    }

    /// A bound for what code of ours makes for the script: `bytes`, unless the script may hold less.
    pub(super) fn at_most(&self, bytes: usize) -> usize {
        bytes.min(self.held_max())
    }

    /// Instructions used since the script began.
    pub(super) fn used(&self) -> u64 {
        self.budget.load(Ordering::Relaxed).saturating_sub(self.left())
    }

    /// Takes `cost` instructions; an error once they are used up, and from then on.
    #[inline]
    pub(super) fn charge(&self, cost: u64) -> Result<(), Raised> {
        // SAFETY: as in `raw`.
        let raw = unsafe { &mut *self.raw.as_ptr() };
        // One call may make as much as a script may hold.
        let too_much = raw.made > raw.made_max.saturating_add(raw.held_max);
        if raw.left as u64 <= cost || too_much {
            return if too_much { self.run_out() } else { self.charge_turns(cost) };
        }
        raw.left -= cost as usize;
        Ok(())
    }

    /// The error of ours that was raised last has been counted.
    pub(super) fn saw_error(&self) {
        // SAFETY: as in `raw`.
        unsafe { (*self.raw.as_ptr()).unseen = 0 };
    }

    #[cold]
    pub(super) fn run_out(&self) -> Result<(), Raised> {
        // SAFETY: as in `raw`.
        unsafe { (*self.raw.as_ptr()).left = 0 };
        Err(Raised::Stopped)
    }

    /// What `cost` is more than what is left: there may be further turns.
    #[cold]
    fn charge_turns(&self, cost: u64) -> Result<(), Raised> {
        let raw = self.raw.as_ptr();
        // SAFETY: as in `raw`, for plain data that is not borrowed while a turn is waited for.
        unsafe {
            while (*raw).left as u64 <= cost && (*raw).stopped == 0 {
                let Some(more) = (*raw).more else { break };
                let turn = more((*raw).with);
                if !(*raw).order.is_null()
                    && (*(*raw).order).load(Ordering::Relaxed) == (*raw).order_is
                {
                    (*raw).stopped = ORDERED;
                    break;
                }
                if turn == 0 {
                    break;
                }
                (*raw).left += turn;
            }
            if (*raw).left as u64 <= cost || (*raw).stopped != 0 {
                return self.run_out();
            }
            (*raw).left -= cost as usize;
        }
        Ok(())
    }

    /// Lets the script do so much more.
    pub(super) fn grant(&self, work: u64) {
        self.budget.fetch_add(work, Ordering::Relaxed);
        // SAFETY: as in `raw`.
        unsafe { (*self.raw.as_ptr()).left += work as usize };
    }

    /// Ends the script here, whatever it may still do.
    pub(super) fn finish(&self) {
        // SAFETY: as in `raw`.
        unsafe { (*self.raw.as_ptr()).stopped = OUT_OF_WORK };
        let _ = self.run_out();
    }

    /// Ends the script here, for it would hold more than it may.
    pub(super) fn overflow(&self) {
        // SAFETY: as in `raw`.
        unsafe { (*self.raw.as_ptr()).stopped = OUT_OF_MEMORY };
        let _ = self.run_out();
    }

    /// Ends the script here, as its order would within some thousand instructions.
    pub(super) fn obey(&self) {
        // SAFETY: as in `raw`.
        unsafe { (*self.raw.as_ptr()).stopped = ORDERED };
        let _ = self.run_out();
    }

    /// Why the script is ending, if it is.
    pub(super) fn stopped(&self) -> Option<Stop> {
        let raw = self.raw();
        match raw.stopped {
            0 if raw.left > 0 => None,
            OUT_OF_MEMORY => Some(Stop::Memory),
            ORDERED => Some(Stop::Order),
            _ => Some(Stop::Work),
        }
    }

    /// The source and the line where it was ended.
    pub(super) fn place(&self) -> Option<(String, usize)> {
        let raw = self.raw();
        let line = usize::try_from(raw.line).ok().filter(|line| *line > 0)?;
        // SAFETY: the interpreter ends it with a zero.
        let source = unsafe { CStr::from_ptr(raw.source.as_ptr()) };
        Some((source.to_string_lossy().into_owned(), line))
    }
}
