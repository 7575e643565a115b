//! What a script pays, and where its stack ends, decide what it has written when it is stopped: two builds in one
//! cluster must agree on both to the last instruction. The meter counts what the binding does in the interpreter too,
//! so a new release of mlua can change them with no line of ours changed.
//!
//! The figures are those of level 33 in the build that released it. If one differs, the build is wrong, not the figure.

use super::{Logged, on_large_stack, shown};
use crate::common::Target;
use holdfast_engine::EngineConfig;

/// Runs `script` and then counts until `budget` is used up. Tells how far it came.
fn count_after(script: &str, budget: u64) -> (Logged, u64) {
    let mut engine = Logged::of(EngineConfig { script_budget: budget, ..EngineConfig::default() });
    engine.level = 33;
    let text = engine.text(&format!("{script} while true do redis.call('incr', 'count') end"));
    assert!(text.starts_with("ERR Script stopped after"), "{script}: {text}");
    let count = engine.text("return redis.call('get', 'count') or '0'").parse().unwrap();
    (engine, count)
}

#[test]
fn functions_of_ours_cost_what_they_did() {
    let expected = [
        ("redis.call('set', 'k', i + 0.5)", 16385),
        ("redis.call('hset', 'h', 'f', 1) redis.call('hgetall', 'h')", 15493),
        ("redis.setresp(3) redis.call('hset', 'h', 'f', 1) redis.call('hgetall', 'h')", 15371),
        ("redis.pcall('nosuch')", 16552),
        ("pcall(redis.call, 'nosuch')", 12450),
        ("redis.sha1hex(i) redis.error_reply('x') redis.status_reply('y')", 15684),
        ("cjson.encode({1, 'two', {3}, {}})", 16332),
        ("cjson.encode({a = 1, b = {c = true}})", 16628),
        ("pcall(cjson.encode, {a = {b = type}})", 12610),
        ("cjson.decode('{\"a\": [1, null, \"x\"]}')", 16722),
        ("if i % 100 == 0 then cjson.new() end", 16947),
        ("cmsgpack.unpack(cmsgpack.pack({1, {a = 2}}))", 16397),
        ("pcall(cmsgpack.unpack, '\\129\\192\\1')", 12745),
        ("struct.unpack('>Is', struct.pack('>Is', i, 'x'))", 16742),
        ("bit.tohex(bit.bor('1', i)) math.random(10)", 16742),
        ("string.gsub('a b', '%a', string.upper) string.find(i, '1')", 15888),
        ("for word in string.gmatch('a b', '%a') do end", 16309),
        ("coroutine.resume(coroutine.create(function() cjson.decode('{') end))", 12999),
    ];
    let count = |act| count_after(&format!("for i = 1, 500 do {act} end"), 3_000_000).1;
    assert_eq!(expected.map(|(act, _)| (act, count(act))), expected);
}

/// Calls `act` with ever less stack left, and notes where its outcome changes: `ok`, or how its error ends.
const AT_THE_END: &str = "
local function below(slots, f)
  if slots <= 0 then return (f()) end
  local taken = math.min(slots, 5000)
  return ((function(...) return (below(slots - taken, f)) end)(unpack({}, 1, taken)))
end
local changes, last = {}
below(995000, function()
  local room = 0
  while pcall(below, room + 50, os.clock) do room = room + 50 end
  for slots = room - 150, room + 50 do
    local ok, outcome = pcall(below, slots, act)
    outcome = ok and 'ok' or outcome:sub(-14)
    if outcome ~= last then changes[#changes + 1], last = slots .. ' ' .. outcome, outcome end
  end
end)
redis.call('set', 'changes', table.concat(changes, ', '))";

#[test]
fn the_stack_ends_where_it_did() {
    on_large_stack(|| {
        let expected = [
            (
                "local t = {} for i = 1, 20 do t = {a = t} end cjson.encode(t)",
                64106,
                "3600 ok, 3703 rom a callback, 3748 stack overflow, 3772 ults to unpack",
            ),
            (
                "local t = {} for i = 1, 12 do t = {a = t} end cmsgpack.pack(t)",
                64379,
                "3600 ok, 3727 rom a callback, 3748 stack overflow, 3772 ults to unpack",
            ),
            (
                "cjson.decode('[[[{\"a\": [[1]]}]]]')",
                64944,
                "3600 ok, 3749 stack overflow, 3772 ults to unpack",
            ),
            (
                "redis.call('mget', 'a', 'b')",
                64822,
                "3600 ok, 3747 stack overflow, 3772 ults to unpack",
            ),
            (
                "cjson.encode_keep_buffer(('x'):rep(3000))",
                55550,
                "3600 xxxxxxxxxxxx\\'), 3747 stack overflow, 3772 ults to unpack",
            ),
        ];
        let found = expected.map(|(act, ..)| {
            let script = format!("local function act() {act} end {AT_THE_END}");
            let (mut engine, count) = count_after(&script, 12_000_000);
            (act, count, shown(&engine.run("GET changes")).replace('"', ""))
        });
        assert_eq!(found, expected.map(|(act, count, changes)| (act, count, changes.to_owned())));
    });
}

/// Deeper than calls of C functions may nest.
#[test]
fn objects_nest_as_deep_as_they_did() {
    on_large_stack(|| {
        let script = "local t = 1 for i = 1, 1000 do t = {a = t} end return #cjson.encode(t) .. ''";
        assert_eq!(Logged::new().text(script), "6001");
    });
}
