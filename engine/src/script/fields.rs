//! Going through a table of a script's.

use mlua::{Error, FromLua, Table, Value, ffi};

/// Slots of the interpreter's stack that a walk asks for. Three of them stay taken while a field is visited.
const SLOTS: i32 = 5;

/// Shows `visit` each key and its value in the order of `next`, until it fails. It must not change `table`.
///
/// What a script pays and where its stack ends are part of the behaviour level, so they must not follow the
/// binding: its `Table::for_each` makes a protected call, which the meter counts and of which only 200 can nest.
pub(super) fn each(
    table: &Table,
    mut visit: impl FnMut(Value, Value) -> mlua::Result<()>,
) -> mlua::Result<()> {
    table.weak_lua().upgrade().exec_raw_lua(|lua| {
        let state = lua.state();
        // SAFETY: the stack has room for what is pushed, and is left as it was found. `lua_next` raises an error only
        // for a key that the table does not have, and nothing changes the table.
        unsafe {
            if ffi::lua_checkstack(state, SLOTS) == 0 {
                return Err(Error::StackError);
            }
            let top = ffi::lua_gettop(state);
            let walked = lua.push(table).and_then(|()| {
                ffi::lua_pushnil(state);
                while ffi::lua_next(state, top + 1) != 0 {
                    visit(Value::from_stack(-2, lua)?, Value::from_stack(-1, lua)?)?;
                    ffi::lua_pop(state, 1);
                }
                Ok(())
            });
            ffi::lua_settop(state, top);
            walked
        }
    })
}
