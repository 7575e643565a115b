//! Scripts that ended a server, ours or others': those that were found here, and what the security
//! advisories for the Lua of Redis and Valkey describe.
//!
//! Some of these only read or write where they must not, which a sanitizer sees and a test may not.

use super::Logged;
use crate::common::Target;

/// Each script answers with a text that contains what stands beside it, and the engine goes on.
fn answer(cases: &[(&str, &str)]) {
    let mut engine = Logged::new();
    for (script, expected) in cases {
        let reply = format!("{:?}", engine.eval(script));
        assert!(reply.contains(expected), "{script}: {reply}");
        assert_eq!(engine.text("return 'next'"), "next", "after {script}");
    }
}

#[test]
fn no_result_is_taken_from_beyond_the_stack() {
    let many =
        "local function many(n, ...) if n == 0 then return ... end return many(n - 1, n, ...) end";
    for more in [1990, 2000, 2008, 2009, 2010, 2011, 2100] {
        let script = format!("{many} return many({more}, ('x'):rep(7990):byte(1, -1))");
        answer(&[(&script, "Integer(1)")]);
    }
}

#[test]
fn ranges_that_overflow_are_too_many_results() {
    // CVE-2025-46817.
    answer(&[
        ("return {unpack({1,2,3}, -2, 2147483647)}", "too many results to unpack"),
        ("return {unpack({1,2,3}, -2147483648, 2147483647)}", "too many results to unpack"),
        ("return {unpack({1,2,3}, 0, 2147483647)}", "too many results to unpack"),
        ("return {unpack({1,2,3}, 2147483646, 2147483647)}", "Array([])"),
        ("return #{unpack({}, 1, 7997)}", "Integer(0)"),
        ("return #{unpack({}, 1, 7998)}", "too many results to unpack"),
    ]);
}

#[test]
fn values_may_be_as_many_as_fit_the_stack() {
    let mut engine = Logged::new();
    let push = "local t = {} for i = 1, tonumber(ARGV[1]) do t[i] = 'v' .. i end
        return redis.call('RPUSH', KEYS[1], unpack(t))";
    for count in [4000u32, 7990, 7997] {
        let count = count.to_string();
        let reply =
            engine.call(&[b"EVAL", push.as_bytes(), b"1", count.as_bytes(), count.as_bytes()]);
        assert_eq!(format!("{reply:?}"), format!("Integer({count})"));
    }
    answer(&[
        (
            "local t = {} for i = 1, 7900 do t[i] = {} end
             local function count(...) return select('#', ...) end
             return count({}, {}, {}, unpack(t)) + select('#', string.format('%s', 1, unpack(t)))",
            "Integer(7904)",
        ),
        (
            "local t = {} for i = 1, 7900 do t[i] = {} end
             return pcall(cjson.encode, unpack(t))",
            "Null",
        ),
    ]);
}

#[test]
fn tables_of_any_size_are_encoded() {
    answer(&[
        (
            "local t = {} for i = 1, 4100 do t['f' .. i] = 'v' .. i end
             local n = 0 for k, v in pairs(cjson.decode(cjson.encode(t))) do n = n + 1 end return n",
            "Integer(4100)",
        ),
        (
            "local t = {} for i = 1, 300000 do t['f' .. i] = {} end
             return #cmsgpack.pack(t) .. ' ' .. #cjson.encode(t)",
            "2588900 3788896",
        ),
    ]);
}

#[test]
fn what_all_scripts_share_cannot_be_changed() {
    // CVE-2022-24735: code left behind for the next user. CVE-2025-46818: through the metatables of
    // strings, numbers, functions and the like.
    let mut engine = Logged::new();
    for script in [
        "left = function() return 'left' end",
        "_G.left = 1",
        "rawset(_G, 'left', 1)",
        "getmetatable(_G).__index = function() return 'left' end",
        "setmetatable(_G, {__index = function() return 'left' end})",
        "getmetatable('').__index = function() return function() return 'left' end end",
        "getmetatable('').__index.left = 1",
        "getmetatable('').__add = function() return 'left' end",
        "string.left = 1",
        "redis.left = 1",
        "setmetatable(redis, {__index = {left = 1}})",
        "table.insert(string, 'left')",
        "getmetatable(redis.call).__index = {left = 1}",
    ] {
        engine.eval(script);
        let seen = "local function get(t, k) local ok, v = pcall(function() return t[k] end)
                return tostring(ok and v or nil) end
            return get(_G, 'left') .. get('', 'left') .. get(redis, 'left') .. get(string, 1)
                .. tostring(pcall(function() return ('x') + 1 end))";
        assert_eq!(engine.text(seen), "nilnilnilnilfalse", "after {script}");
    }
    for value in ["nil", "true", "1", "print", "coroutine.create(function() end)", "cjson.null"] {
        let seen = engine.text(&format!("return tostring(getmetatable({value}))"));
        assert!(seen == "nil" || seen.contains("nonexistent global"), "{value}: {seen}");
        let text = engine.text(&format!("setmetatable({value}, {{}})"));
        assert!(text.starts_with("ERR"), "{value}: {text}");
    }
}

#[test]
fn libraries_bear_extreme_arguments() {
    answer(&[
        // CVE-2024-31449.
        ("return bit.tohex(65535, -2147483648)", "0000FFFF"),
        ("return bit.tohex(65535, 2147483647)", "0000ffff"),
        // CVE-2022-24834: lengths that overflow when room for the worst case is made.
        ("return #cjson.encode(('\\1'):rep(10000000))", "Integer(60000002)"),
        ("return #cmsgpack.pack(('x'):rep(20000000))", "Integer(20000005)"),
        // CVE-2020-14147, CVE-2015-8080.
        ("return struct.pack('i2147483648', 1)", "integral size overflow"),
        ("return struct.pack('>I2147483647', 1)", "larger than limit"),
        ("return struct.unpack('!4294967296', 'x')", "integral size overflow"),
        ("return string.format('%99999d', 1)", "invalid format"),
        ("return ('x'):sub(-2147483648, 2147483647)", "x"),
        ("return ('x'):byte(-2147483648, 2147483647)", "Integer(120)"),
        ("return table.concat({1, 2}, '', 2147483646, 2147483647)", "invalid value"),
        ("return tostring(select(-2147483648, 1))", "index out of range"),
    ]);
}

#[test]
fn precompiled_code_is_refused() {
    answer(&[
        ("return tostring(loadstring(string.dump(function() end)))", "nil"),
        (
            "local code = string.dump(function() end)
             return tostring(load(function() local piece = code code = nil return piece end))",
            "nil",
        ),
        ("\x1bLuaQ", "Error compiling script"),
    ]);
}

#[test]
fn sources_are_read_to_their_end() {
    let brackets = "='):rep(3000000)";
    answer(&[
        // CVE-2025-46819.
        (
            &format!(
                "return #loadstring('return [' .. ('{brackets} .. '[x]' .. ('{brackets} .. ']')()"
            ),
            "Integer(1)",
        ),
        (
            &format!("return (select(2, loadstring('return [' .. ('{brackets})))"),
            "invalid long string",
        ),
        (
            &format!("return (select(2, loadstring('--[' .. ('{brackets} .. '[')))"),
            "unfinished long",
        ),
        // CVE-2025-49844: the name of the source is still there when an error names it.
        (
            "local pieces = {'local a ', '+'}
             local _, text = load(function()
               collectgarbage() for i = 1, 100 do local other = 'xxxx' .. 100 + i end
               return table.remove(pieces, 1)
             end)
             return text",
            "(load):1:",
        ),
    ]);
}

#[test]
fn errors_that_are_still_held_end_with_the_interpreter() {
    // CVE-2024-46981: what is to be finalized when an interpreter is closed in the middle of a collection.
    let mut engine = Logged::new();
    for round in 1..20 {
        let script = format!(
            "local held = {{}}
             for i = 1, {round}000 do
               held[i] = coroutine.create(function() string.rep() end)
               coroutine.resume(held[i])
             end
             return #held"
        );
        assert_eq!(format!("{:?}", engine.eval(&script)), format!("Integer({round}000)"));
        engine.run("SCRIPT FLUSH");
    }
}
