//! Endless and greedy scripts: each ends, with an error that says why, and the next script runs.

use super::{Logged, shown};
use crate::common::Target;
use holdfast_engine::{BusyScript, Engine, EngineConfig, EngineLimits, Kill};
use holdfast_proto::resp::reply::Value;
use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// Does `act`, and calls `stop` from another thread once `has_begun` says so.
fn stopped_when(
    has_begun: fn(&BusyScript) -> bool,
    engine: &mut Logged,
    stop: impl FnOnce(&BusyScript, u32) + Send,
    act: impl FnOnce(&mut Logged) -> Value,
) -> String {
    let (busy, has_ended) = (Arc::new(BusyScript::default()), AtomicBool::new(false));
    engine.shard.engine.report_scripts_to(Arc::clone(&busy));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !has_begun(&busy) && !has_ended.load(Relaxed) {
                std::thread::sleep(Duration::from_millis(1));
            }
            // No result depends on this pause. Without it most scripts would not reach their endless part.
            std::thread::sleep(Duration::from_millis(60));
            busy.run().map(|run| stop(&busy, run))
        });
        let reply = shown(&act(engine));
        has_ended.store(true, Relaxed);
        reply
    })
}

/// For a script that begins with a command.
fn stopped(
    engine: &mut Logged,
    stop: impl FnOnce(&BusyScript, u32) + Send,
    act: impl FnOnce(&mut Logged) -> Value,
) -> String {
    stopped_when(|busy| busy.progress() > 0, engine, stop, act)
}

fn kill(busy: &BusyScript, _: u32) {
    assert_eq!((busy.kill(true), busy.kill(false)), (Kill::Other, Kill::Done));
}

fn with_memory(script_memory_max: usize) -> Logged {
    let limits = EngineLimits { script_memory_max, ..EngineLimits::REDIS };
    Logged::with(Engine::new(EngineConfig { limits, ..EngineConfig::default() }))
}

#[test]
fn any_endless_script_can_be_killed() {
    let mut engine = Logged::new();
    for script in [
        "while true do end",
        "repeat until false",
        "for i = 1, math.huge do end",
        "for _ in rawequal, 1, 1 do end",
        "local function f() return f() end f()",
        "while true do pcall(function() while true do end end) end",
        "pcall(function() while true do end end) return 'caught'",
        "local function f() return pcall(f) end while true do f() end",
        "while true do xpcall(function() error('x') end, function() while true do end end) end",
        "local co = coroutine.wrap(function() while true do coroutine.yield() end end) while true do co() end",
        "coroutine.resume(coroutine.create(function() while true do end end)) return 'caught'",
        "while true do redis.pcall('nosuch') end",
        "while true do redis.call('get', 'x') end",
        "return ('a'):rep(50):find(('a-'):rep(30) .. 'b')",
        "return ('a'):rep(5000):gsub('.*.*.*.*b', 'x')",
        "for w in ('('):rep(2e6):gmatch('%b()') do end",
        "return ('a'):rep(1e6):match('^[' .. ('b'):rep(1e6) .. 'a]*')",
        "return ('a'):rep(2e5):rep(20):find(('a'):rep(1e6) .. 'b', 1, true)",
        "table.insert({}, -2147483647, 1) while true do end",
        "local s, t = ('x'):rep(2e6), {} for i = 1, 1e5 do t[i] = s end table.sort(t)",
        "table.sort({1, 2, 3, 4, 5}, function() while true do end end)",
        "local f, a, b = table.foreach, {}, {} for i = 1, 60 do a, b = {[a] = f, [b] = f}, {[a] = f, [b] = f} end f(a, f)",
        "loadstring('while true do ' .. ('do break end '):rep(5e5) .. ' end')",
        "load(function() return ' ' end)",
        // Looking for the next key passes over those that are gone.
        "local t = {} for i = 1, 2^18 do t[i] = 1 end for i = 1, 2^18 do t[i] = nil end
         for i = 1, 20 do t = {t, t} end return cjson.encode(t)",
        "local t = {} for i = 1, 2^18 do t[i] = 1 end for i = 1, 2^18 do t[i] = nil end
         for i = 1, 10 do t = {t, t, t, t} end return cmsgpack.pack(t)",
        "local t = {} for i = 1, 2^18 do t[i] = 1 end for i = 1, 2^18 do t[i] = nil end
         t = {set = t} for i = 1, 23 do t = {t, t} end return t",
    ] {
        let script = format!("redis.call('get', 'x') {script}");
        let text = stopped(&mut engine, kill, |engine| engine.eval(&script));
        assert!(
            text.starts_with("-ERR Script killed by user with SCRIPT KILL."),
            "{script}: {text}"
        );
        assert_eq!(engine.text("return 'next'"), "next");
    }
}

#[test]
fn compiling_can_be_killed() {
    let source = format!("while true do {} end", "do break end ".repeat(500_000));
    let load = |engine: &mut Logged| engine.call(&[b"SCRIPT", b"LOAD", source.as_bytes()]);
    let text = stopped_when(|busy| busy.run().is_some(), &mut Logged::new(), kill, load);
    assert!(text.contains("killed by user with SCRIPT KILL"), "{text}");
}

#[test]
fn a_stopped_script_says_why_and_where() {
    let mut engine = Logged::new();
    let endless =
        |engine: &mut Logged| engine.eval("local a\nredis.call('get', 'x') while true do end");
    let text = stopped(&mut engine, BusyScript::time_out, endless);
    assert!(text.contains("script-time-max") && text.ends_with(", on @user_script:2."), "{text}");
    let text = stopped(&mut engine, BusyScript::stop_for_memory, endless);
    assert!(text.starts_with("-OOM Script stopped: its node"), "{text}");
    assert!(!engine.shard.engine.is_stale());
}

#[test]
fn a_killed_function_leaves_its_library_its_variables() {
    let mut engine = Logged::new();
    let library = "#!lua name=lib\nlocal n = 0 redis.register_function('f', function(_, args)
        n = n + 1 redis.call('get', 'x') while args[1] do end return n end)";
    engine.call(&[b"FUNCTION", b"LOAD", library.as_bytes()]);
    engine.run("FCALL f 0");
    let kill = |busy: &BusyScript, _| assert_eq!(busy.kill(true), Kill::Done);
    let text = stopped(&mut engine, kill, |engine| engine.run("FCALL f 0 endless"));
    assert!(
        text.starts_with("-ERR Script killed by user with FUNCTION KILL. script: f, "),
        "{text}"
    );
    assert_eq!(engine.run("FCALL f 0"), Value::Integer(3));
}

/// Or it would wait for the key to expire, and run again.
#[test]
fn a_killed_read_is_answered_though_it_met_an_expired_key() {
    let mut engine = Logged::new();
    engine.run("SET due v PX 1");
    engine.shard.time_ms += 10;
    let script: &[u8] = b"redis.call('get', 'due') while true do end";
    let text = stopped(&mut engine, kill, |it| it.read(&[b"EVAL_RO", script, b"0"]).unwrap());
    assert!(text.contains("SCRIPT KILL"), "{text}");
}

#[test]
fn a_script_that_holds_too_much_is_stopped() {
    let mut engine = with_memory(8 << 20);
    engine.run("SETRANGE long 9000000 x");
    engine.eval("for i = 1, 2e5 do redis.call('xadd', 's', i, 'f', i) end");
    for script in [
        "return string.rep('x', 1e9)",
        "local s = 'x' while true do s = s .. s end",
        "local t = {} for i = 1, 1e9 do t[i] = i end",
        "local t = {} for i = 1, 1e9 do t[i] = {i} end",
        "collectgarbage('stop') local t = {} for i = 1, 1e9 do t[i] = {i} end",
        "while true do pcall(function() local t = {} for i = 1, 1e9 do t[i] = {i} end end) end",
        "coroutine.resume(coroutine.create(function() return ('x'):rep(1e9) end)) return 'caught'",
        "local t = {} while true do t[#t + 1] = coroutine.create(function() end) end",
        "local function f(...) return 1 + f(...) end f(unpack({}, 1, 7000))",
        "return ('x'):rep(2^20):gsub('.+', ('%0'):rep(2^20))",
        "return ('x'):rep(2^21):match(('(.'):rep(31) .. '.*' .. (')'):rep(31))",
        "return #cjson.decode('[' .. ('[],'):rep(1e6) .. '1]')",
        "return #cmsgpack.unpack('\\221\\0\\16\\0\\0' .. ('\\144'):rep(2^20))",
        "return loadstring(('f=function()end '):rep(2e5))",
        "return redis.pcall('get', 'long')",
        "return #redis.call('xrange', 's', '-', '+', 'count', 1e5)",
    ] {
        let text = engine.text(script);
        assert!(
            text.starts_with("OOM Script stopped: it may hold 8388608"),
            "{script}: {text:.200}"
        );
        assert_eq!(engine.text("return 'next'"), "next", "after {script}");
    }
    let text = engine.text(&"f=function()end ".repeat(200_000));
    assert!(text.ends_with("compiling it takes more than script-memory-max"), "{text}");
}

#[test]
fn garbage_does_not_count_against_a_script() {
    let mut engine = with_memory(8 << 20);
    engine.run("SETRANGE long 999999 x");
    for work in [
        "n = n + #redis.call('get', 'long')",
        "n = n + #(i .. held):sub(1, 1e6)",
        "collectgarbage('stop') n = n + #('x'):rep(1e6 + i):sub(-1e6)",
    ] {
        let script =
            format!("local n, held = 0, ('x'):rep(3e6) for i = 1, 50 do {work} end return n");
        assert_eq!(engine.eval(&script), Value::Integer(50_000_000), "{work}");
    }
    assert_eq!(engine.eval("return #('x'):rep(7e6)"), Value::Integer(7_000_000));
}

#[test]
fn an_interpreter_keeps_little_between_scripts() {
    let mut engine = with_memory(8 << 20);
    let kilobytes = |engine: &mut Logged| engine.eval("return collectgarbage('count')");

    engine.call(&[b"EVAL", b"return #(ARGV[1] .. 'x')", b"0", &vec![0; 3 << 20]]);
    assert_matches!(kilobytes(&mut engine), Value::Integer(..1000));

    for number in 0..300 {
        let script = format!("return #'{}' + {number}", number.to_string().repeat(30_000));
        assert_matches!(engine.eval(&script), Value::Integer(_));
    }
    assert_matches!(kilobytes(&mut engine), Value::Integer(..3000));
}

#[test]
fn nesting_and_results_are_bounded() {
    super::on_large_stack(try_to_nest_too_deep);
}

fn try_to_nest_too_deep() {
    let mut engine = Logged::new();
    // The error stands where the nesting ends.
    let endless = engine.eval("local t = {} t[1] = t return t");
    assert!(format!("{endless:?}").contains("reached lua stack limit"), "{endless:?}");
    for (script, problem) in [
        ("local s = ('x'):rep(5e7) struct.pack('c0c0c0', s, s, s)", "too long"),
        ("local t = {('x'):rep(1e3)} for i = 1, 40 do t = {t, t} end cjson.encode(t)", "too large"),
        (
            "local t = {('x'):rep(1e3)} for i = 1, 14 do t = {t, t, t} end cmsgpack.pack(t)",
            "too large",
        ),
        ("local function f() return 1 + f() end f()", "stack overflow"),
        ("local function f() return ('x'):gsub('x', f) end f()", "stack overflow"),
        ("local function f() return assert(select(2, pcall(f))) end return f()", "stack overflow"),
        ("local function f() return (coroutine.wrap(f)()) end f()", "stack overflow"),
        ("return cjson.decode(('['):rep(100000))", "too many nested"),
        ("cjson.decode_max_depth(1e6) return cjson.decode(('['):rep(100000))", "too many nested"),
        (
            "cjson.encode_max_depth(1e6) local t = {} for i = 1, 1e5 do t = {t} end return cjson.encode(t)",
            "excessive nesting",
        ),
        ("return cmsgpack.unpack(('\\145'):rep(100000))", "stack overflow"),
        ("return cmsgpack.unpack(('\\192'):rep(100000))", "stack overflow"),
        ("return struct.unpack(('b'):rep(10000), ('x'):rep(10000))", "too many results"),
        ("return ('a'):rep(5000):match(('a?'):rep(5000) .. 'b')", "pattern too complex"),
        ("return loadstring(('('):rep(100000))()", "attempt to call a nil value"),
        ("return assert(loadstring(('('):rep(100000)))", "too many"),
        ("local f = loadstring('return ' .. ('{'):rep(250)) return f()", "nil value"),
        ("return unpack({}, 1, 1e7)", "too many results to unpack"),
        ("error(setmetatable({}, {__index = function() error('again') end}))", "ERR"),
        ("error(setmetatable({}, {__tostring = function() error('again') end}))", "ERR"),
    ] {
        let text = engine.text(script);
        assert!(text.contains(problem), "{script}: {text}");
        assert_eq!(engine.text("return 'next'"), "next", "after {script}");
    }
}

/// Whatever a script leaves on the interpreter's stack adds up.
#[test]
fn the_thousandth_script_runs_like_the_first() {
    let mut engine = Logged::new();
    let scripts = [
        "return 'x'",
        "return tostring({}) .. tostring(print)",
        "redis.call('rpush', 'l', 'a') redis.call('ltrim', 'l', -9, -1) return #redis.call('lrange', 'l', 0, -1)",
        "return {pcall(error, {err = 'mine'})}",
        "return redis.pcall('nosuch')",
        "return redis.call('incr', 'l')",
        "return cjson.decode(cjson.encode({1, {a = 'b'}}))[2].a .. cmsgpack.pack({1, 'x'})",
        "return (string.gsub('abc', '%w', '%0%0')) .. string.format('%5.1f', 2.55)",
        "for w in string.gmatch('a b c', '%a') do redis.call('set', w, w) end return math.random(100)",
        "local co = coroutine.wrap(function() coroutine.yield(1) end) return co()",
        "error('own')",
    ];
    // The interpreter's stack ends at 8000 values.
    for round in 0..9000 {
        for script in scripts {
            let reply = format!("{:?}", engine.eval(script));
            assert!(!reply.contains("stack"), "round {round}: {script}: {reply}");
        }
    }
}

#[test]
fn large_results_are_refused_rather_than_built() {
    let mut engine = Logged::new();
    let text = engine.text("local t = {('x'):rep(1000)} for i = 1, 30 do t = {t, t} end return t");
    assert!(text.contains("too large"), "{text}");
}
