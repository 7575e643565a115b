//! The values that Rust code and Lua pass to each other.
//!
//! Indexes are Lua's: 1 is the first argument, and -1 the top. Callers keep three rules, which builds with debug
//! assertions check: an index names a value of the type that a method expects; no more than 20 values are pushed without
//! [`Stack::reserve`]; arguments are never popped.

use super::{ALWAYS, Error, INTERRUPT, Result, trampoline};
use crate::script::number;
use crate::script::run::{Place, Run};
use holdfast_lua as ffi;
use std::ffi::{CStr, c_int};
use std::marker::PhantomData;
use std::sync::atomic::Ordering;

/// The stack of one call. Its arguments and its [`Run`] live for `'a`.
pub(crate) struct Stack<'a> {
    state: *mut ffi::lua_State,
    limits: *mut ffi::lua_Limits,
    arguments: c_int,
    call: PhantomData<&'a ()>,
}

/// A look at one value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Value<'a> {
    /// An argument that was not given.
    Absent,
    Nil,
    Boolean(bool),
    Number(f64),
    String(&'a [u8]),
    Table,
    Function,
    /// `cjson.null`, the only userdata that scripts can get.
    Null,
    Thread,
}

/// Keeps a value alive in the interpreter until it is released.
#[derive(Debug)]
pub(crate) struct Reference(c_int);

impl Value<'_> {
    /// As Lua's errors name it.
    pub(crate) fn type_name(self) -> &'static str {
        match self {
            Self::Absent => "no value",
            Self::Nil => "nil",
            Self::Boolean(_) => "boolean",
            Self::Number(_) => "number",
            Self::String(_) => "string",
            Self::Table => "table",
            Self::Function => "function",
            Self::Null => "userdata",
            Self::Thread => "thread",
        }
    }
}

/// Calls a function of Lua's interface on a stack's state.
macro_rules! lua {
    ($stack:ident.$function:ident($($argument:expr),*)) => {
        // SAFETY: the state is alive and shielded, so this raises no error, and callers keep the module's rules.
        unsafe { ffi::$function($stack.state, $($argument),*) }
    };
}

/// The run, and its limits.
impl<'a> Stack<'a> {
    /// # Safety
    /// `state` is a thread of an interpreter that has been [entered](super::Interpreter::enter) for all of `'a`.
    #[inline]
    pub(super) unsafe fn new(state: *mut ffi::lua_State, arguments: c_int) -> Self {
        // SAFETY: the state is alive.
        Self { state, limits: unsafe { ffi::lua_limits(state) }, arguments, call: PhantomData }
    }

    #[inline]
    pub(super) fn shield(&mut self, is_on: bool) {
        // SAFETY: the limits are part of the state, and nobody holds a reference to them.
        unsafe { (*self.limits).shielded = is_on.into() };
    }

    #[inline]
    pub(crate) fn run(&self) -> &'a Run<'a> {
        // SAFETY: `enter` has put it there. What it borrows lives longer than `'a`, and is never replaced.
        unsafe { &*(*self.limits).context.cast() }
    }

    /// Fails if the script is to stop. Any loop that a script can make long calls this.
    #[inline]
    pub(crate) fn check(&self) -> Result<()> {
        // SAFETY: the signal is a static, or `enter` has borrowed it.
        let signal = unsafe { &*(*self.limits).signal };
        if signal.load(Ordering::Relaxed) == INTERRUPT { self.interrupted() } else { Ok(()) }
    }

    #[cold]
    fn interrupted(&self) -> Result<()> {
        // SAFETY: as in `shield`.
        let is_exhausted = unsafe { (*self.limits).exhausted != 0 };
        if self.run().must_stop(is_exhausted, || self.place()) { Err(self.stop()) } else { Ok(()) }
    }

    /// Interrupts the script at every step from now on, so that `pcall` does not help it.
    pub(crate) fn stop(&self) -> Error {
        // SAFETY: as in `shield`.
        unsafe { (*self.limits).signal = &raw const ALWAYS };
        Error::Stopped
    }

    /// A full collection. It also starts the collector again, should a script have stopped it.
    pub(crate) fn collect_garbage(&mut self) {
        lua!(self.lua_gc(ffi::LUA_GCCOLLECT, 0));
    }
}

/// Reading.
impl<'a> Stack<'a> {
    #[inline]
    pub(crate) fn top(&self) -> c_int {
        lua!(self.lua_gettop())
    }

    #[inline]
    pub(crate) fn value(&self, index: c_int) -> Value<'_> {
        // SAFETY: nothing is popped while the stack is borrowed.
        unsafe { self.unbounded_value(index) }
    }

    #[inline]
    pub(crate) fn argument_count(&self) -> c_int {
        self.arguments
    }

    #[inline]
    pub(crate) fn argument(&self, position: c_int) -> Value<'a> {
        if !(1..=self.arguments).contains(&position) {
            return Value::Absent;
        }
        // SAFETY: arguments stay until the call returns.
        unsafe { self.unbounded_value(position) }
    }

    pub(crate) fn arguments(&self) -> impl Iterator<Item = Value<'a>> {
        (1..=self.arguments).map(|position| self.argument(position))
    }

    /// # Safety
    /// The value stays on the stack for `'v`.
    #[inline]
    unsafe fn unbounded_value<'v>(&self, index: c_int) -> Value<'v> {
        match lua!(self.lua_type(index)) {
            ffi::LUA_TSTRING => {
                let mut len = 0;
                let start = lua!(self.lua_tolstring(index, &raw mut len));
                // SAFETY: strings neither move nor change.
                Value::String(unsafe { std::slice::from_raw_parts(start.cast(), len) })
            }
            ffi::LUA_TNUMBER => Value::Number(lua!(self.lua_tonumber(index))),
            ffi::LUA_TTABLE => Value::Table,
            ffi::LUA_TBOOLEAN => Value::Boolean(lua!(self.lua_toboolean(index)) != 0),
            ffi::LUA_TNIL => Value::Nil,
            ffi::LUA_TFUNCTION => Value::Function,
            ffi::LUA_TTHREAD => Value::Thread,
            ffi::LUA_TNONE => Value::Absent,
            _ => Value::Null,
        }
    }

    /// A number, or a string that holds one.
    #[inline]
    pub(crate) fn number_argument(&self, position: c_int) -> Result<f64> {
        match self.argument(position) {
            Value::Number(number) => Ok(number),
            Value::String(_) if lua!(self.lua_isnumber(position)) != 0 => {
                Ok(lua!(self.lua_tonumber(position)))
            }
            other => Err(wrong_type(position, "number", other)),
        }
    }

    /// A number cut to an integer.
    pub(crate) fn integer_argument(&self, position: c_int) -> Result<i64> {
        self.number_argument(position).map(number::truncate)
    }

    pub(crate) fn optional_integer(&self, position: c_int) -> Result<Option<i64>> {
        match self.argument(position) {
            Value::Absent | Value::Nil => Ok(None),
            _ => self.integer_argument(position).map(Some),
        }
    }

    /// A string. A number becomes one, as Lua writes it.
    #[inline]
    pub(crate) fn string_argument(&mut self, position: c_int) -> Result<&'a [u8]> {
        if let Value::Number(_) = self.argument(position) {
            lua!(self.lua_tolstring(position, std::ptr::null_mut()));
        }
        match self.argument(position) {
            Value::String(text) => Ok(text),
            other => Err(wrong_type(position, "string", other)),
        }
    }
}

/// Pushing and popping.
impl Stack<'_> {
    /// Makes room for so many more values. Only the memory limit bounds that.
    #[inline]
    pub(crate) fn reserve(&mut self, count: c_int) {
        lua!(self.lua_reserve(count));
    }

    /// Makes room for one more result, unless there are as many values as Lua lets its own functions have.
    pub(crate) fn has_room_for_result(&mut self) -> bool {
        lua!(self.lua_checkstack(2)) != 0
    }

    #[inline]
    pub(crate) fn pop(&mut self, count: c_int) {
        debug_assert!(self.top() - count >= self.arguments);
        lua!(self.lua_settop(-count - 1));
    }

    #[inline]
    pub(crate) fn push_nil(&mut self) {
        lua!(self.lua_pushnil());
    }

    /// See [`Value::Null`].
    pub(crate) fn push_null(&mut self) {
        lua!(self.lua_pushlightuserdata(std::ptr::null_mut()));
    }

    #[inline]
    pub(crate) fn push_boolean(&mut self, truth: bool) {
        lua!(self.lua_pushboolean(truth.into()));
    }

    #[inline]
    pub(crate) fn push_number(&mut self, number: f64) {
        lua!(self.lua_pushnumber(number));
    }

    #[inline]
    pub(crate) fn push_string(&mut self, text: impl AsRef<[u8]>) {
        let text = text.as_ref();
        lua!(self.lua_pushlstring(text.as_ptr().cast(), text.len()));
    }

    #[inline]
    pub(crate) fn push_copy(&mut self, index: c_int) {
        lua!(self.lua_pushvalue(index));
    }

    pub(crate) fn push_globals(&mut self) {
        self.push_copy(ffi::LUA_GLOBALSINDEX);
    }

    /// Moves the top value to `index`, above the arguments.
    pub(crate) fn insert(&mut self, index: c_int) {
        assert!(index > self.arguments);
        lua!(self.lua_insert(index));
    }

    /// Pops a value and keeps it.
    pub(crate) fn keep(&mut self) -> Reference {
        Reference(lua!(self.luaL_ref(ffi::LUA_REGISTRYINDEX)))
    }

    #[inline]
    pub(crate) fn push_kept(&mut self, reference: &Reference) {
        self.get_element(ffi::LUA_REGISTRYINDEX, reference.0);
    }

    pub(crate) fn release(&mut self, reference: Reference) {
        lua!(self.luaL_unref(ffi::LUA_REGISTRYINDEX, reference.0));
    }
}

/// Tables. Metamethods are ignored, and so is write protection.
impl Stack<'_> {
    /// With room for so many elements and other fields.
    #[inline]
    pub(crate) fn push_table(&mut self, elements: usize, fields: c_int) {
        lua!(self.lua_createtable(elements.min(1 << 16) as c_int, fields));
    }

    /// Pushes an element of the table at `table`.
    #[inline]
    pub(crate) fn get_element(&mut self, table: c_int, index: c_int) {
        lua!(self.lua_rawgeti(table, index));
    }

    /// Pushes a field of the table on top, and looks at it.
    #[inline]
    pub(crate) fn get_field(&mut self, name: &str) -> Value<'_> {
        self.push_string(name);
        lua!(self.lua_rawget(-2));
        self.value(-1)
    }

    /// Pops a value into the table below it.
    #[inline]
    pub(crate) fn set_element(&mut self, index: c_int) {
        lua!(self.lua_rawseti(-2, index));
    }

    /// Pops a value into the table below it.
    #[inline]
    pub(crate) fn set_field(&mut self, name: &str) {
        self.push_string(name);
        lua!(self.lua_insert(-2));
        lua!(self.lua_rawset(-3));
    }

    /// Pops a value and the key below it into the table below both.
    #[inline]
    pub(crate) fn set(&mut self) -> Result<()> {
        match lua!(self.lua_type(-2)) {
            ffi::LUA_TNIL => return Err(Error::Bare("table index is nil")),
            ffi::LUA_TNUMBER if lua!(self.lua_tonumber(-2)).is_nan() => {
                return Err(Error::Bare("table index is NaN"));
            }
            _ => lua!(self.lua_rawset(-3)),
        }
        Ok(())
    }

    /// Shows `visit` each field of the table on top in the order of `next`, with the key at -2 and the value at -1, until
    /// it answers false. Returns whether it saw all. `visit` must leave the stack and the table as they are.
    #[inline]
    pub(crate) fn each_field(
        &mut self,
        mut visit: impl FnMut(&mut Self) -> Result<bool>,
    ) -> Result<bool> {
        self.reserve(4);
        self.push_nil();
        while lua!(self.lua_next(-2)) != 0 {
            if !visit(self)? {
                self.pop(2);
                return Ok(false);
            }
            self.pop(1);
        }
        Ok(true)
    }

    /// Pops a table, which becomes the metatable of the one below it.
    pub(crate) fn set_metatable(&mut self) {
        lua!(self.lua_setmetatable(-2));
    }

    /// Pushes the metatable of all strings.
    pub(crate) fn push_string_metatable(&mut self) {
        self.push_string("");
        assert!(lua!(self.lua_getmetatable(-1)) != 0, "the string library is open");
        lua!(self.lua_remove(-2));
    }

    /// Lets no script change the table on top.
    pub(crate) fn protect(&mut self) {
        lua!(self.lua_setreadonly(-1));
    }
}

/// Functions.
impl Stack<'_> {
    /// `function` leaves its results on top, and returns their number.
    pub(crate) fn push_function<F>(&mut self, _: F)
    where
        F: Fn(&mut Stack<'_>) -> Result<c_int> + Copy,
    {
        lua!(self.lua_pushcclosure(trampoline::<F>, 0));
    }

    /// Puts a function into the table on top.
    pub(crate) fn set_function<F>(&mut self, name: &str, function: F)
    where
        F: Fn(&mut Stack<'_>) -> Result<c_int> + Copy,
    {
        self.push_function(function);
        self.set_field(name);
    }

    /// Pushes a table of functions that `fill` sets with [`Self::set_closure`], and that share `state`.
    pub(crate) fn push_closures<T: Copy>(
        &mut self,
        state: T,
        fill: impl FnOnce(&mut Self, Shared<T>),
    ) {
        const { assert!(align_of::<T>() <= align_of::<f64>()) };
        let block = lua!(self.lua_newuserdata(size_of::<T>()));
        // SAFETY: the block has the size and the alignment of a `T`.
        unsafe { block.cast::<T>().write(state) };
        let shared = Shared(self.top(), PhantomData);
        self.push_table(0, 0);
        fill(self, shared);
        lua!(self.lua_remove(-2));
    }

    /// Puts a function into the table on top. What it changes in its state stays, also if it fails.
    pub(crate) fn set_closure<T: Copy, F>(&mut self, name: &str, state: Shared<T>, _: F)
    where
        F: Fn(&mut Stack<'_>, &mut T) -> Result<c_int> + Copy,
    {
        fn call<T, F>(stack: &mut Stack<'_>) -> Result<c_int>
        where
            F: Fn(&mut Stack<'_>, &mut T) -> Result<c_int>,
        {
            const { assert!(size_of::<F>() == 0, "a function captures nothing") };
            let state = lua!(stack.lua_touserdata(ffi::LUA_GLOBALSINDEX - 1));
            // SAFETY: the first upvalue is the block of `push_closures`, which only this call uses: such functions
            // call no Lua code. `F` has no bytes, and `set_closure` was shown a value of it.
            let (function, state) = unsafe { (std::mem::zeroed::<F>(), &mut *state.cast::<T>()) };
            function(stack, state)
        }
        fn entry<F: Fn(&mut Stack<'_>) -> Result<c_int> + Copy>(_: F) -> ffi::lua_CFunction {
            trampoline::<F>
        }
        self.push_copy(state.0);
        lua!(self.lua_pushcclosure(entry(call::<T, F>), 1));
        self.set_field(name);
    }

    /// Pushes the compiled code; or, with false, the error.
    pub(crate) fn compile(&mut self, code: &[u8], name: &CStr) -> bool {
        self.shield(false);
        let status = lua!(self.luaL_loadbuffer(code.as_ptr().cast(), code.len(), name.as_ptr()));
        self.shield(true);
        status == 0
    }

    /// Pops a table, which becomes the globals of the function below it.
    pub(crate) fn set_environment(&mut self) {
        lua!(self.lua_setfenv(-2));
    }

    /// Calls the function below so many arguments, and leaves one result in their place; or, with false, what the
    /// function at `handler` has made of the error.
    pub(crate) fn call(&mut self, arguments: c_int, handler: c_int) -> bool {
        self.call_for(arguments, 1, handler)
    }

    /// Calls the first argument with the others, and leaves all results or the error on an otherwise empty stack.
    ///
    /// # Safety
    /// No [argument](Self::argument) is used afterwards.
    pub(crate) unsafe fn call_arguments(&mut self) -> bool {
        let arguments = std::mem::take(&mut self.arguments);
        self.call_for(arguments - 1, ffi::LUA_MULTRET, 0)
    }

    fn call_for(&mut self, arguments: c_int, results: c_int, handler: c_int) -> bool {
        self.shield(false);
        let status = lua!(self.lua_pcall(arguments, results, handler));
        self.shield(true);
        status == 0
    }
}

/// Errors.
impl Stack<'_> {
    /// Where the innermost function written in Lua stands.
    pub(crate) fn place(&self) -> Option<Place> {
        let frame = (0..).map_while(|level| self.frame(level, c"Sl")).find(|it| !it.is_c())?;
        let line = usize::try_from(frame.0.currentline).ok()?;
        // SAFETY: "S" has set it, and the function is still running.
        let source = unsafe { CStr::from_ptr(frame.0.source) };
        Some(Place { source: source.to_string_lossy().into_owned(), line })
    }

    /// Pushes the value that stands for `error`, in the place of whatever the function had pushed.
    #[cold]
    pub(super) fn push_error(&mut self, error: Error) {
        lua!(self.lua_settop(self.arguments));
        let text = match error {
            Error::Message(text) => text,
            Error::Argument(position, problem) => self.describe_argument(position, &problem),
            Error::Bare(text) => return self.push_string(text),
            Error::Reply(text) => return self.push_wrapped("err", &text),
            Error::Stopped => return self.push_nil(),
        };
        lua!(self.luaL_where(1));
        self.push_string(text);
        lua!(self.lua_concat(2));
    }

    /// Pushes a table with one string field.
    pub(crate) fn push_wrapped(&mut self, field: &str, text: &[u8]) {
        self.push_table(0, 1);
        self.push_string(text);
        self.set_field(field);
    }

    /// In the words of `luaL_argerror`.
    fn describe_argument(&self, position: c_int, problem: &str) -> String {
        let frame = self.frame(0, c"n").filter(|frame| !frame.0.name.is_null());
        // SAFETY: "n" has set both, and the caller is still running.
        let names =
            frame.map(|it| unsafe { [it.0.name, it.0.namewhat].map(|it| CStr::from_ptr(it)) });
        let [name, kind] = names.unwrap_or([c"?", c""]);
        let (name, is_method) = (name.to_string_lossy(), kind == c"method");
        match position - c_int::from(is_method) {
            0 if is_method => format!("calling '{name}' on bad self ({problem})"),
            position => format!("bad argument #{position} to '{name}' ({problem})"),
        }
    }

    fn frame(&self, level: c_int, fields: &CStr) -> Option<Frame> {
        // SAFETY: it is numbers and raw pointers.
        let mut frame: ffi::lua_Debug = unsafe { std::mem::zeroed() };
        let is_found = lua!(self.lua_getstack(level, &raw mut frame)) != 0
            && lua!(self.lua_getinfo(fields.as_ptr(), &raw mut frame)) != 0;
        is_found.then_some(Frame(frame))
    }
}

/// Where the state of [`Stack::push_closures`] stands.
#[derive(Clone, Copy)]
pub(crate) struct Shared<T>(c_int, PhantomData<T>);

struct Frame(ffi::lua_Debug);

impl Frame {
    fn is_c(&self) -> bool {
        // SAFETY: it is null or a string constant.
        !self.0.what.is_null() && unsafe { CStr::from_ptr(self.0.what) } == c"C"
    }
}

#[cold]
fn wrong_type(position: c_int, expected: &str, found: Value<'_>) -> Error {
    Error::Argument(position, format!("{expected} expected, got {}", found.type_name()))
}
