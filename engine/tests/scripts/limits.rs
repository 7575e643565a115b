//! Hostile scripts: each ends, with an error that says why, and the next script runs.

use super::Logged;
use crate::common::{TIME_MS, Target};
use holdfast_engine::{BusyScript, Engine, EngineConfig, Kill, Outcomes};
use holdfast_proto::frame::AnswerStatus::{self, Busy, Reply};
use holdfast_proto::frame::{BatchHeader, ReadOp, RecordHeader, RecordOp};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::resp::encode;
use holdfast_proto::resp::reply::Value;
use holdfast_proto::slot::Slot;
use std::sync::Arc;

fn small_budget() -> Logged {
    Logged::of(EngineConfig { script_budget: 300_000, ..EngineConfig::default() })
}

const STOPPED: &str = "ERR Script stopped after 300000 instructions";

#[test]
fn endless_scripts_are_stopped() {
    let mut engine = small_budget();
    for script in [
        "while true do end",
        "repeat until false",
        "while true do pcall(function() while true do end end) end",
        "local function f() return pcall(f) end while true do f() end",
        "while true do xpcall(function() error('x') end, function() while true do end end) end",
        "local function f() return f() end f()",
        "while true do coroutine.wrap(function() for i = 1, 900 do end end)() end",
        "local co = coroutine.wrap(function() while true do coroutine.yield() end end) while true do co() end",
        "local co = coroutine.create(function() while true do end end) coroutine.resume(co) return 1",
        "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
        "while true do redis.pcall('nosuch') end",
        "while true do redis.call('get', 'x') end",
        "local t = setmetatable({}, {}) getmetatable(t).__index = function(t, k) return t[k + 1] end pcall(function() return t[1] end) while true do end",
        "local s = string.rep('a', 50) return string.find(s, string.rep('a-', 30) .. 'b')",
        "return string.find(string.rep('a', 1000), '.-.-.-.-.-.-b')",
        "return (string.gsub(string.rep('a', 5000), '.-.-.-b', 'x'))",
        "for w in string.gmatch(string.rep('(', 100000), '%b()') do end",
        "while true do string.rep('x', 1000000) end",
        "while true do cjson.encode({1, 2, 3}) end",
        "while true do cjson.decode('[1,2,3]') end",
        "local t = {} for i = 1, 40 do t = {t, t} end return cjson.encode(t)",
        "local t = {} for i = 1, 14 do t = {t, t, t, t} end return cmsgpack.pack(t)",
        "while true do cmsgpack.unpack(string.rep('\\1', 1000)) end",
        "while true do local ok = pcall(error, {}) end",
        "table.sort({1, 2, 3, 4, 5}, function() while true do end end)",
        "string.gsub('x', 'x', function() while true do end end)",
        "load(function() while true do end end)",
        "local f, a, b = table.foreach, {}, {} for i = 1, 60 do a, b = {[a] = f, [b] = f}, {[a] = f, [b] = f} end f(a, f)",
        "local s = ('0'):rep(2e4) for i = 1, 100 do tonumber(s, 16) end",
        "tostring(setmetatable({}, {__tostring = function() while true do end end}))",
    ] {
        let text = engine.text(script);
        assert!(text.starts_with(STOPPED), "{script}: {text}");
        assert_eq!(engine.text("return 'next'"), "next");
    }
}

/// One that would end, after a hundred times the budget.
#[test]
fn a_long_match_is_charged() {
    let text = small_budget().text("return tostring(string.rep('a', 150):find('.-.-.-b'))");
    assert!(text.starts_with(STOPPED), "{text}");
}

/// A replica that has run many scripts must answer as one that starts now: whatever a script leaves
/// in the interpreter adds up.
#[test]
fn the_thousandth_script_runs_like_the_first() {
    let mut engine = Logged::of(EngineConfig::default());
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

/// What takes long without executing instructions of the interpreter. Any of these would run for minutes or
/// years if it were free.
#[test]
fn all_work_is_charged() {
    let mut engine =
        Logged::of(EngineConfig { script_budget: 3_000_000, ..EngineConfig::default() });
    let stopped = "ERR Script stopped after 3000000 instructions";
    let sources = [
        // Looking for the next key passes over those that are gone.
        "local t = {} for i = 1, 30000 do t['k' .. i] = 1 end while true do t[next(t)] = nil end",
        // A table that is full is made anew for each key.
        "local t = {} for i = 1, 2 ^ 12 do t['k' .. i] = 1 end
         while true do t.k1 = nil t.a = 1 t.a = nil t.k1 = 1 end",
        // Tables whose length has to be searched.
        "local t = {} for i = 1, 1e5 do t[i] = i end
         local p = 1 while p < 2 ^ 31 do t[p] = 1 p = p * 2 end while true do local n = #t end",
        "local t = {} for i = 1, 1e5 do t[i] = i end while true do table.insert(t, 1, 0) end",
        "local t = {} for i = 1, 1e5 do t[i] = i end while true do table.maxn(t) end",
        "local t = {} for i = 1, 1e5 do t[i] = 'x' end while true do table.concat(t) end",
        "local t = {} for i = 1, 5e4 do t[i] = ('x'):rep(1000) .. i end while true do table.sort(t) end",
        // Long strings.
        "local s = ('1'):rep(1e6) while true do local n = s + 1 end",
        "local s = ('1'):rep(1e6) while true do local n = tonumber(s, 10) end",
        "local a = ('a'):rep(1e6) local b = a .. 'b' while true do local n = a < b end",
        "local s = ('x'):rep(1e6) while true do s:upper() end",
        "local s = ('x'):rep(1e6) while true do string.format('%q', s) end",
        "while true do string.format('%99.99f', 1e308) end",
        // Strings that are equal where the hash function of tables looks.
        "local t, n = {}, 0 local x = ('x'):rep(64)
         while true do n = n + 1 t[x .. ('%010d'):format(n):gsub('.', '%0yyyyy') .. x] = n end",
        // Thousands of values.
        "local t = {} for i = 1, 7000 do t[i] = i end local function f(...) return f(...) end f(unpack(t))",
        "local m = {} for i = 1, 95 do m = setmetatable({}, {__index = m}) end while true do local x = m.x end",
        // Errors look for names and places.
        "local f = assert(loadstring(('q=1 '):rep(50000) .. ' local q q.x.y = 1')) while true do pcall(f) end",
        "local function f(n) if n == 0 then while true do pcall(string.rep) end end return (f(n - 1)) end f(15000)",
        // Code that takes long to compile.
        "loadstring('while true do ' .. ('if a then break end '):rep(50000) .. ' end') while true do end",
        "loadstring('if a then ' .. ('elseif a then '):rep(50000) .. ' end') while true do end",
        "while true do loadstring('return 1') end",
        // Commands.
        "redis.call('setrange', 'k', 1e8, 'x') while true do redis.call('bitcount', 'k') end",
    ];
    for script in sources {
        let text = engine.text(script);
        assert!(text.starts_with(stopped), "{script}: {text}");
    }
    let source = format!("while true do {} end", "if a then break end ".repeat(100_000));
    assert!(engine.text(&source).contains("takes too long to compile"));
    assert!(engine.read(&[b"EVAL_RO", source.as_bytes(), b"0"]).unwrap().is_error());
}

#[test]
fn formats_and_encodings_that_fail_are_charged() {
    for work in [
        "local f = (' '):rep(1e4) for i = 1, 50 do struct.size(f) end",
        "local f = 'i' .. ('0'):rep(1e4) .. 4 for i = 1, 50 do struct.pack(f, 1) end",
        "local f = 'i' .. ('0'):rep(1e4) .. 4 for i = 1, 50 do struct.unpack(f, 'four') end",
        "local s = ('x'):rep(1e5) for i = 1, 50 do pcall(struct.unpack, 's', s) end",
        "local t = {('x'):rep(1e5), function() end} for i = 1, 50 do pcall(cjson.encode, t) end",
        "local s, t = ('x'):rep(1e5), {} for i = 1, 700 do t[i] = s end pcall(cmsgpack.pack, t)",
    ] {
        let mut engine = small_budget();
        let text = engine.text(&format!("{work} for i = 1, 1e4 do end return 'free'"));
        assert!(text.starts_with(STOPPED), " {work}: {text}");
    }
}

#[test]
fn functions_are_charged_by_the_length_of_what_they_read() {
    for (text, work) in [
        ("'x'", "redis.sha1hex(s)"),
        ("'\\n'", "redis.error_reply(s)"),
        ("'x'", "redis.acl_check_cmd('get', s)"),
        ("' '", "loadstring(s, 'name')"),
        ("'x'", "for i = 1, 4 do pcall(bit.bnot) end"),
        ("'x'", "pcall(cjson.encode, {type, x = 1, s:byte(1, 400)})"),
        ("'x'", "cmsgpack.pack({s:byte(1, 300)})"),
        ("'x'", "string.find('', s)"),
        ("'x'", "string.gsub('y', set, '')"),
        ("'['", "pcall(string.gsub, 'y', s, '')"),
        ("'%0'", "string.gsub('', '', s)"),
        ("'x'", "if i == 1 then s:find('^(x*)%1y') end"),
    ] {
        let mut engine = small_budget();
        let texts = format!("local s = ({text}):rep(2e4) local set = '[' .. s .. ']'");
        let text = engine.text(&format!("{texts} for i = 1, 100 do {work} end return 'free'"));
        assert!(text.starts_with(STOPPED), " {work}: {text}");
    }
}

#[test]
fn the_patterns_of_the_user_are_charged() {
    let rules = format!("+@all ~*{}b", "a".repeat(100));
    for work in ["redis.pcall('get', s)", "redis.acl_check_cmd('get', s)"] {
        let mut engine = small_budget();
        engine.user = Some(("joe".to_owned(), rules.clone()));
        let script = format!("local s = ('a'):rep(1e3) for i = 1, 20 do {work} end return 'free'");
        let text = engine.text(&script);
        assert!(text.starts_with(STOPPED), " {work}: {text}");
    }
}

#[test]
fn going_through_packed_values_is_charged() {
    for (fill, work) in [
        ("'hset', 'k', i, 1", "'hrandfield', 'k'"),
        ("'hset', 'k', i, 1", "'hexpire', 'k', 100, 'fields', 1, 1"),
        ("'sadd', 'k', i", "'srandmember', 'k'"),
        ("'zadd', 'k', i, i", "'zcount', 'k', 1, 1"),
        ("'xadd', 'k', i, 'field', 'a value of some length'", "'xrange', 'k', 1, 1"),
    ] {
        let cost_with = |len| {
            let mut engine = Logged::new();
            engine.eval(&format!("for i = 1, {len} do redis.call({fill}) end"));
            let script =
                format!("for i = 1, 1e3 do redis.call({work}) end return tostring(os.clock())");
            engine.text(&script).parse::<f64>().unwrap()
        };
        let (short, long) = (cost_with(2), cost_with(500));
        assert!(long > 2.0 * short, "{work}: {short} s if it is short, {long} s if long");
    }
}

#[test]
fn each_place_that_is_looked_up_in_a_packed_value_is_charged() {
    for (command, each) in [
        ("'geoadd', 'k'", ", 1, 1, 127"),
        ("'geopos', 'k'", ", 'none'"),
        ("'geosearchstore', 'd', 'k', 'byradius', 1, 'm'", ", 'frommember', 127"),
    ] {
        let cost_with = |first| {
            let mut engine = Logged::new();
            engine.eval(&format!("for i = {first}, 128 do redis.call('geoadd', 'k', i, 1, i) end"));
            let call = format!("redis.call({command}{})", each.repeat(70));
            let script = format!("for i = 1, 100 do {call} end return tostring(os.clock())");
            engine.text(&script).parse::<f64>().unwrap()
        };
        let (short, long) = (cost_with(127), cost_with(1));
        assert!(long > 2.0 * short, "{command}: {short} s if it is short, {long} s if long");
    }
}

#[test]
fn streams_are_not_gone_through_thousands_of_times() {
    let mut engine = Logged::new();
    engine.eval("for i = 1, 1e4 do redis.call('xadd', 's', i, 'f', 'v') end");
    engine.run("XGROUP CREATE s 1 0");
    for (command, times, is_refused) in
        [("XREAD", 1000, true), ("XREAD COUNT 1", 20, false), ("XREADGROUP GROUP 1 c", 1000, true)]
    {
        let streams = [vec!["s"; times], vec!["0"; times]].concat().join(" ");
        let reply = engine.run(&format!("{command} STREAMS {streams}"));
        assert_eq!(reply.is_error(), is_refused, "{command}");
    }
}

#[test]
fn no_argument_is_taken_for_the_registry() {
    let many =
        "local function many(n, ...) if n == 0 then return ... end return many(n - 1, 1, ...) end";
    let mut engine = Logged::new();
    let mut packed = |more| {
        engine.eval(&format!(
            "{many} return #cmsgpack.pack(many({more}, ('x'):rep(7990):byte(1, -1)))"
        ))
    };
    assert_eq!(packed(1990), Value::Integer(9980));
    assert!(
        packed(2010).as_bytes().is_some_and(|text| text.windows(8).any(|it| it == b"overflow"))
    );
}

/// Keys are set and cleared in a table of constant size, so that many take over the nodes of others.
#[test]
fn no_key_is_lost_when_chains_are_parted() {
    let script = "local t, keys = {}, {}
        for i = 1, 20000 do
            local place = math.random(200)
            if keys[place] then t[keys[place]] = nil end
            keys[place] = ({i + 0.5, 'k' .. i, {}})[i % 3 + 1]
            t[keys[place]] = place
            if i % 20 == 0 then for at, key in pairs(keys) do assert(t[key] == at) end end
        end
        local order = {} for _, place in pairs(t) do order[#order + 1] = place end
        return table.concat(order, ' ')";
    assert_eq!(Logged::new().text(script).split(' ').count(), 200);
}

#[test]
fn tracebacks_arguments_and_results_are_charged() {
    let long = "x = 1 ".repeat(20_000);
    for work in [
        "for i = 1, 5000 do ARGV[i] = 1 end for i = 1, 30 do pcall(bit.bnot) end",
        &format!("local x {long} for i = 1, 30 do pcall(bit.bnot) end"),
        "local t = {('x'):rep(1000):byte(1, -1)} for i = 1, 50 do bit.bor(unpack(t)) end",
        "local t = {} for i = 1, 11 do t = {t, t} end return t",
        // The handler is one call too deep.
        "local function down() xpcall(bit.bnot, type) pcall(down) end \
         local function far(n) if n == 0 then down() else pcall(far, n - 1) end end far(190)",
    ] {
        let mut engine = small_budget();
        let reply = engine.call(&[b"EVAL", work.as_bytes(), b"0"]);
        let is_stopped = reply.as_bytes().is_some_and(|it| it.starts_with(STOPPED.as_bytes()));
        assert!(is_stopped, " {work:.80}");
    }
}

#[test]
fn commands_are_charged_for_values_of_unusual_shapes() {
    let long = "1".repeat(1 << 16);
    let mut engine = small_budget();
    for command in
        ["SET text {}", "SET {} 1", "HSET names {} 1", "HSET hash f {}", "RPUSH list text"]
    {
        engine.run(&command.replace("{}", &long));
    }
    for number in 0..4000 {
        engine.run(&format!("XGROUP CREATE stream {number} 0 MKSTREAM"));
        engine.run(&format!("XGROUP CREATECONSUMER stream 0 {number}"));
    }
    for command in [
        "object encoding text",
        "memory usage stream",
        "dump text",
        "hvals names",
        "hscan names 0 match z",
        "scan 0 type zset",
        "lcs text none",
        "hpersist hash fields 1 f",
        "sort list by * alpha",
        "blpop none 1e-999",
        "xdelex stream delref ids 1 1-1",
        "xpending stream 0",
        "bitfield list set u8 #1000000 1",
    ] {
        let call = format!("redis.pcall('{}')", command.replace(' ', "', '"));
        let text = engine.text(&format!("for i = 1, 100 do {call} end return 'free'"));
        assert!(text.starts_with(STOPPED), " {command}: {text}");
    }
    let reply = engine.run(&format!("XDELEX stream DELREF IDS 5001{}", " 1-1".repeat(5001)));
    assert!(format!("{reply:?}").contains("too many IDs"));
}

/// Part of it is the binding's traceback: another version of that must not change what a level counts.
#[test]
fn the_prices_of_caught_errors_stay() {
    let mut engine = small_budget();
    let script = "pcall(cjson.encode_keep_buffer, ('x'):rep(3000)) pcall(redis.call, 'nothing') \
        redis.sha1hex(cjson.encode({1.5, 'a'})):gsub('([0-9a-c])', '%1%0') loadstring(' ') \
        return tostring(os.clock() * 1e8)";
    assert_eq!([engine.text(script), engine.text(script)], ["9024"; 2]);
}

#[test]
fn captures_are_no_more_than_a_script_may_hold() {
    // They are dropped at once, so nothing that looks afterwards finds them.
    let script = "redis.call('set', 'k', 1) local s = ('x'):rep(2^24) \
        s:match(('(.'):rep(31) .. '.*' .. (')'):rep(31)) return 'free'";
    let mut engine = Logged::of(EngineConfig::default());
    let text = engine.text(script);
    assert!(text.starts_with("ERR Script stopped"), "{text}");
}

#[test]
fn a_read_pays_for_everything_in_a_shard_without_entries() {
    let script = b"local s = ('x'):rep(1e5) for i = 1, 50 do redis.sha1hex(s) end return 'free'";
    let reply = small_budget().read(&[b"EVAL_RO", script, b"0"]).unwrap();
    assert!(reply.as_bytes().unwrap().starts_with(STOPPED.as_bytes()), "{reply:?}");
}

/// It would be a terabyte.
#[test]
fn one_replacement_makes_no_more_than_a_result_may_have() {
    let mut engine = Logged::of(EngineConfig::default());
    let text = engine.text("return (('x'):rep(2^20):gsub('.+', ('%0'):rep(2^20)))");
    assert!(text.contains("resulting string too large"), "{text}");
}

/// To go through all of it would take an hour.
#[test]
fn the_result_of_a_script_is_not_looked_at_beyond_its_budget() {
    let mut engine =
        Logged::of(EngineConfig { script_budget: 30_000_000, ..EngineConfig::default() });
    let text = engine.text(
        "redis.call('set', 'k', 1) local t = {} for i = 1, 2^18 do t[i] = 1 end \
         for i = 1, 2^18 do t[i] = nil end t = {set = t} for i = 1, 23 do t = {t, t} end return t",
    );
    assert!(text.starts_with("ERR Script stopped"), "{text}");
}

#[test]
fn the_bytes_of_commands_are_charged() {
    let work =
        "local s = ('x'):rep(1e5) for i = 1, 50 do redis.call('exists', s) end return 'free'";
    let mut engine = small_budget();
    assert!(engine.text(work).starts_with(STOPPED));
}

#[test]
fn a_script_pays_for_its_patterns() {
    let mut engine = small_budget();
    engine.run(&format!("SET {} 1", "a".repeat(100)));
    let script = b"local p = '*[' .. ('b'):rep(1000) for i = 1, 50 do redis.call('keys', p) end return 'free'";
    let reply = engine.read(&[b"EVAL_RO", script, b"0"]).unwrap();
    assert!(reply.as_bytes().unwrap().starts_with(STOPPED.as_bytes()), "{reply:?}");
    let reply = engine.call(&[b"EVAL", script, b"0"]);
    assert!(reply.as_bytes().unwrap().starts_with(STOPPED.as_bytes()), "{reply:?}");
}

#[test]
fn a_stopped_script_names_its_line_and_keeps_what_it_wrote() {
    let mut engine = small_budget();
    let text = engine.text("redis.call('set', 'k', 'v')\nwhile true do\nend");
    assert!(text.ends_with(", on @user_script:2.") || text.ends_with(", on @user_script:3."));
    assert!(text.contains("script-instructions-max"));
    assert_eq!(engine.run("GET k").as_bytes().unwrap(), b"v");
}

#[test]
fn what_a_script_may_use_is_bounded() {
    super::on_large_stack(try_to_use_too_much);
}

fn try_to_use_too_much() {
    let mut engine = Logged::new();
    // The error stands where the nesting ends.
    let endless = engine.eval("local t = {} t[1] = t return t");
    assert!(format!("{endless:?}").contains("reached lua stack limit"), "{endless:?}");
    for (script, problem) in [
        ("return string.rep('x', 1e9)", "resulting string too large"),
        ("return string.rep('x', 1e18)", "resulting string too large"),
        ("local s = 'x' while true do s = s .. s end", "may hold 134217728 bytes"),
        ("local t = {} for i = 1, 1e9 do t[i] = {i} end", "may hold 134217728 bytes"),
        (
            "while true do pcall(function() local t = {} for i = 1, 1e9 do t[i] = {i} end end) end",
            "may hold",
        ),
        ("local t, s = {}, ('x'):rep(1e6) for i = 1, 1e9 do t[i] = s .. i end", "may hold"),
        ("return #cjson.decode('[' .. ('[],'):rep(4e6) .. '1]')", "ERR Script stopped"),
        ("return #{('x'):rep(1e7):gsub('x', {})}", "ERR Script stopped"),
        ("local s = ('x'):rep(5e7) struct.pack('c0c0c0', s, s, s)", "too long"),
        ("local function f() return 1 + f() end f()", "stack overflow"),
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

#[test]
fn large_results_are_refused_rather_than_built() {
    let mut engine = Logged::new();
    let text = engine.text("local t = {('x'):rep(1000)} for i = 1, 30 do t = {t, t} end return t");
    assert!(text.contains("too large"), "{text}");
}

#[test]
fn nothing_survives_from_script_to_script() {
    let mut engine = Logged::new();
    for script in [
        "table.insert(string, 'x')",
        "table.insert(_G, 'x')",
        "table.sort(redis)",
        "cjson.encode_max_depth(1)",
        "cjson.encode_sparse_array(true)",
        "redis.setresp(3)",
        "KEYS[1] = 'x' ARGV.y = 1",
    ] {
        engine.eval(script);
        let state = engine.text(
            "local n = 0 for k in pairs(string) do n = n + 1 end
             return table.concat({n, #KEYS, tostring(ARGV.y),
               cjson.encode({{{}}}), tostring(pcall(cjson.encode, {[1] = 1, [100] = 1})),
               tostring(string[1]), tostring(rawget(_G, 1)), type(redis.call('get', 'x'))}, ' ')",
        );
        let mut fresh = Logged::new();
        let expected = fresh.text(
            "local n = 0 for k in pairs(string) do n = n + 1 end
             return table.concat({n, #KEYS, tostring(ARGV.y),
               cjson.encode({{{}}}), tostring(pcall(cjson.encode, {[1] = 1, [100] = 1})),
               tostring(string[1]), tostring(rawget(_G, 1)), type(redis.call('get', 'x'))}, ' ')",
        );
        assert_eq!(state, expected, "after {script}");
    }
}

#[test]
fn addresses_and_clocks_are_not_visible() {
    let script = "local t, f = {}, function() end
        return table.concat({tostring(t), tostring(f), tostring(t), tostring(redis.call),
          tostring(coroutine.create(f)), collectgarbage('count'), gcinfo(),
          tostring(os.clock() < 1)}, ' ')";
    let mut engine = Logged::new();
    let first = engine.text(script);
    for i in 0..50 {
        engine.eval(&format!("local t = {{}} for i = 1, {i} do t[i] = {{}} end return #t"));
    }
    assert_eq!(engine.text(script), first);
    assert_eq!(Logged::new().text(script), first);
}

#[test]
fn time_stands_still_and_random_numbers_are_the_records() {
    let mut engine = Logged::new();
    let still = "local a = redis.call('time') for i = 1, 1e6 do end local b = redis.call('time')
        return a[1] == b[1] and a[2] == b[2] and a[1] .. ' ' .. math.random()";
    let (first, second) = (engine.text(still), engine.text(still));
    assert_ne!(first, second, "each record has its own random numbers");
    let mut other = Logged::new();
    assert_eq!((other.text(still), other.text(still)), (first, second));
}

#[test]
fn weak_tables_lose_nothing_to_the_collector() {
    // What only a weak table holds would be gone once the collector has been through: this makes
    // far more garbage than it lets lie.
    let count = "for i = 1, 1000 do t[i] = {} end
        for i = 1, 300000 do local garbage = {i} end
        local n = 0
        for i = 1, 1000 do if t[i] then n = n + 1 end end
        return n";
    for weak in [
        "local t = setmetatable({}, {__mode = 'v'})",
        "local m = {} local t = setmetatable({}, m) m.__mode = 'v'",
        "local m = {} local t = setmetatable({}, m) m['__' .. 'mode'] = 'kv'",
        "local m = {} local t = setmetatable({}, m) rawset(m, '__mode', 'v')",
        "local m = setmetatable({}, {__newindex = rawset}) local t = setmetatable({}, m) m.__mode = 'v'",
        // What stands in the name's place inside the interpreter.
        "local t = setmetatable({}, {['\\0mode\\0'] = 'v'})",
        "local t = setmetatable({}, cjson.decode('{\"__mode\":\"v\"}'))",
    ] {
        let mut engine = Logged::new();
        let reply = engine.eval(&format!("{weak} {count}"));
        assert_eq!(reply, Value::Integer(1000), "{weak}");
        // The name is a field like any other.
        assert_eq!(engine.text("local m = {__mode = 'v'} return next(m) .. m.__mode"), "__modev");
    }
}

/// SCRIPT KILL of a stock server answers only after five seconds, so this is compared by its source
/// (`script_lua.c`, `luaMaskCountHook`).
#[test]
fn a_script_that_only_reads_can_be_killed() {
    let mut engine = Logged::new();
    let busy = Arc::new(BusyScript::default());
    engine.engine.report_scripts_to(Arc::clone(&busy));
    let kill = |function: bool| {
        let busy = Arc::clone(&busy);
        std::thread::spawn(move || {
            let start = std::time::Instant::now();
            while !busy.is_busy() {
                assert!(start.elapsed().as_secs() < 30, "no script runs");
                std::thread::yield_now();
            }
            (busy.kill(!function), busy.kill(function))
        })
    };
    let killer = kill(false);
    let endless: &[u8] = b"while true do pcall(function() while true do end end) end";
    let reply = engine.read(&[b"EVAL_RO", endless, b"0"]).unwrap();
    assert_eq!(killer.join().unwrap(), (Kill::Other, Kill::Done));
    let text = String::from_utf8_lossy(reply.as_bytes().unwrap()).into_owned();
    assert!(text.starts_with("ERR Script killed by user with SCRIPT KILL. script: "), "{text}");
    assert!(text.ends_with(", on @user_script:1."), "{text}");
    assert_eq!(busy.kill(false), Kill::Idle);

    let library = "#!lua name=lib\nredis.register_function{function_name='f', flags={'no-writes'}, \
                   callback=function() while true do end end}";
    engine.call(&[b"FUNCTION", b"LOAD", library.as_bytes()]);
    let killer = kill(true);
    let reply = engine.read(&[b"FCALL_RO", b"f", b"0"]).unwrap();
    assert_eq!(killer.join().unwrap(), (Kill::Other, Kill::Done));
    let text = String::from_utf8_lossy(reply.as_bytes().unwrap()).into_owned();
    assert!(
        text.starts_with("ERR Script killed by user with FUNCTION KILL. script: f, "),
        "{text}"
    );

    // A key that is due makes a read wait for the log and run again, but not one that was killed.
    engine.call(&[b"SET", b"due", b"v", b"PX", b"1"]);
    let killer = kill(false);
    let reads_due: &[u8] = b"redis.call('get', 'due') while true do end";
    let reply = engine.read(&[b"EVAL_RO", reads_due, b"0"]).unwrap();
    assert_eq!(killer.join().unwrap(), (Kill::Other, Kill::Done));
    assert!(String::from_utf8_lossy(reply.as_bytes().unwrap()).contains("SCRIPT KILL"));

    // On other replicas the record may be done already. (It is on trial in a moment.)
    let killer = kill(false);
    assert_eq!(engine.text("for i = 1, 20000000 do end return 'to its end'"), "to its end");
    assert_eq!(killer.join().unwrap(), (Kill::Soon, Kill::Soon));
}

/// What one entry of the log answers to these scripts, each in a lane of its own.
fn entry(engine: &mut Engine, seq: u64, scripts: &[&str]) -> Vec<AnswerStatus> {
    let (level, count) = (holdfast_engine::LEVEL, scripts.len() as u32);
    let batch = BatchHeader { level, count, time_ms: TIME_MS, seed: 1, grow_to: 0 };
    let mut out = Outcomes::new();
    for (index, script) in (0..).zip(scripts) {
        let mut body = Vec::new();
        encode::command(&mut body, [&b"EVAL"[..], script.as_bytes(), b"0"].into_iter());
        let header = RecordHeader {
            op: RecordOp::Command,
            flags: 0,
            db: 0,
            slot: Slot::default(),
            worker: WorkerId(u64::from(index) + 1),
            seq,
            first_unacked: seq,
            after: None,
            tag: 0,
            body_len: body.len() as u32,
        };
        engine.apply(&batch, index, &header, &body, &mut out).unwrap();
    }
    out.iter().map(|(completion, _)| completion.status).collect()
}

#[test]
fn scripts_of_one_entry_take_turns_with_what_others_sent() {
    let config = EngineConfig { script_budget: 1_000_000, ..EngineConfig::default() };
    let mut engine = Engine::new(config);
    let endless = "while true do end";
    let counts = "return redis.call('INCR', 'n')";
    let done = entry(&mut engine, 1, &[counts, counts, endless, endless, counts]);
    assert_eq!(done, [Reply, Reply, Reply, Busy, Busy]);
    // What was put off comes again in the same place of its lane.
    assert_eq!(engine.lane_next(Slot::default(), WorkerId(5)), Some(1));
    assert_eq!(entry(&mut engine, 1, &["", "", "", endless, counts])[3..], [Reply, Busy]);
    assert_eq!(entry(&mut engine, 1, &["", "", "", "", counts])[4..], [Reply]);
    let mut out = Vec::new();
    let get = b"*2\r\n$3\r\nGET\r\n$1\r\nn\r\n";
    engine.read(TIME_MS, 0, false, ReadOp::Command, get, &mut out);
    assert_eq!(out, b"$1\r\n3\r\n");
}

#[test]
fn what_a_script_has_left_in_the_interpreter_does_not_count_as_data() {
    let mut engine = Engine::new(EngineConfig::default());
    let before = engine.memory_used();
    let script = "redis.call('INCR', 'n') return #string.rep('x', 4e6)";
    assert_eq!(entry(&mut engine, 1, &[script]), [Reply]);
    assert!(engine.memory_used() < before + 1_000_000);
}
