//! What replicas must agree on: scripts in the log, in checkpoints, and bounded to their slot.

use super::Logged;
use crate::common::{TIME_MS, Target};
use holdfast_engine::{CheckpointStep, Engine, EngineConfig, EvictPolicy, EvictionConfig};
use holdfast_proto::frame::flags;
use holdfast_proto::resp::Value;
use std::assert_matches;

fn checkpoint(engine: &mut Engine) -> Vec<u8> {
    engine.checkpoint_begin();
    let mut bytes = Vec::new();
    while engine.checkpoint_step(1 << 16, &mut bytes) == CheckpointStep::More {}
    bytes
}

const LIBRARY: &str = "#!lua name=counter
local calls = 0
redis.register_function('hit', function(keys) calls = calls + 1 redis.call('incrby', keys[1], calls) return calls end)";

#[test]
fn a_checkpoint_holds_scripts_and_functions() {
    let mut first = Logged::new();
    let sha = first.run("SCRIPT LOAD return{KEYS[1]}");
    let sha = String::from_utf8(sha.as_bytes().unwrap().to_vec()).unwrap();
    first.eval("return 'evaluated'");
    first.call(&[b"FUNCTION", b"LOAD", LIBRARY.as_bytes()]);
    first.run("FCALL hit 1 n");
    first.run("FCALL hit 1 n");
    let bytes = checkpoint(&mut first.engine);
    let loaded = Engine::load(EngineConfig::default(), &bytes[..]).expect("loads");
    assert_eq!(loaded.digest(), first.engine.digest());
    let mut second = Logged::with(loaded);
    for command in [
        format!("EVALSHA {sha} 1 key"),
        "FCALL hit 1 n".to_owned(),
        "FCALL hit 1 n".to_owned(),
        "FUNCTION LIST WITHCODE".to_owned(),
        "FUNCTION STATS".to_owned(),
        format!("SCRIPT EXISTS {sha} 3f6ba04ba7dcd1d9a8dbdb1f7bc3b43a5ea9d3ce"),
        "GET n".to_owned(),
    ] {
        assert_eq!(first.run(&command), second.run(&command), "{command}");
    }
    assert_eq!(first.engine.digest(), second.engine.digest());
    assert_eq!(second.run("GET n"), Value::Bulk("4".into()));
}

#[test]
fn a_stock_server_loads_the_functions_of_a_checkpoint() {
    let folder = tempfile::tempdir().unwrap();
    let mut ours = Logged::new();
    ours.call(&[b"FUNCTION", b"LOAD", LIBRARY.as_bytes()]);
    ours.run("SCRIPT LOAD return{KEYS[1]}");
    ours.run("SET k v");
    std::fs::write(folder.path().join("dump.rdb"), checkpoint(&mut ours.engine)).unwrap();
    let Some(mut redis) = super::Redis::start(folder.path(), &[]) else { return };
    assert_eq!(redis.run("FCALL hit 1 n"), Value::Integer(1));
    assert_eq!(redis.run("GET k"), Value::Bulk("v".into()));
    // And back.
    assert!(!redis.run("SAVE").is_error());
    let file = std::fs::read(folder.path().join("dump.rdb")).unwrap();
    let mut again = Logged::with(Engine::load(EngineConfig::default(), &file[..]).expect("loads"));
    assert_eq!(again.run("FCALL hit 1 n"), Value::Integer(1));
}

#[test]
fn replicas_with_different_pasts_compute_the_same() {
    super::on_large_stack(run_on_both);
}

fn run_on_both() {
    // One has run everything, the other was restored between any two scripts.
    let scripts = super::corpus::scripts();
    let mut first = Logged::new();
    let mut second = Logged::new();
    for (index, script) in scripts.iter().enumerate() {
        let call: [&[u8]; 7] = [b"EVAL", script.as_bytes(), b"2", b"k1", b"k2", b"arg1", b"2.5"];
        assert_eq!(first.raw(&call), second.raw(&call), "{script}");
        if index % 37 == 0 {
            let bytes = checkpoint(&mut second.engine);
            let seq = second.seq;
            second = Logged::with(Engine::load(EngineConfig::default(), &bytes[..]).unwrap());
            second.seq = seq;
        }
    }
    assert_eq!(first.engine.digest(), second.engine.digest());
}

/// A script that makes much garbage pays for a count of what it holds.
#[test]
fn what_earlier_scripts_have_left_costs_a_later_one_nothing() {
    let costly =
        "redis.call('del', 'k') local s = ('x'):rep(1e6) for i = 1, 140 do local t = s .. i end
        return string.format('%.8f', os.clock())";
    let fresh = Logged::new().text(costly);
    for past in [
        "pcall(string.rep)",
        "for i = 1, 3000 do pcall(string.rep) end",
        "redis.call('nothing')",
        "redis.pcall('incr') pcall(cjson.decode, '{') pcall(cmsgpack.unpack, 'z') pcall(struct.pack, '?')",
        "error({err = 'table'})",
        "pcall(string.gsub, 'ab', '.', function() pcall(string.rep) error({}) end)",
        "for word in ('a b'):gmatch('%a') do end coroutine.wrap(function() pcall(string.rep) coroutine.yield() end)()",
    ] {
        let mut old = Logged::new();
        old.eval(&format!("redis.call('del', 'k') {past}"));
        assert_eq!(old.text(costly), fresh, "{past}");
    }
}

/// The words were keys of a table that only the interpreter's set-up needed.
#[test]
fn strings_of_the_set_up_cost_the_same_after_a_collection() {
    let script = |names: &str| {
        format!(
            "redis.call('del', 'k') local {names} = ('x'):rep(1e6) for i = 1, 140 do local t = s .. i end
            return string.format('%.8f', os.clock())"
        )
    };
    let (costly, mut old) = (script("s, library, globals, strings"), Logged::new());
    old.eval(&script("s"));
    assert_eq!(old.text(&costly), Logged::new().text(&costly));
}

#[test]
fn an_overflow_that_is_caught_at_the_limit_gives_the_next_script_no_more_calls() {
    let down = "local function f(n) if n == 0 then pcall(type, 1) else f(n - 1) end end";
    for depth in 19_985..20_000 {
        let mut engine = Logged::new();
        engine.eval(&format!("redis.call('del', 'k') {down} f({depth})"));
        let text = engine.text(&format!("{down} f(30000) return 'done'"));
        assert!(text.contains("stack overflow"), "{depth}: {text}");
    }
}

/// A comparison with nil makes the compiler use a table as a key.
#[test]
fn objects_have_the_same_numbers_whether_or_not_a_script_was_compiled_before() {
    let mut compiled = Logged::new();
    let script = b"if ARGV[1] == nil then redis.call('del', 'k') end return tostring({})";
    let sha = compiled.call(&[b"SCRIPT", b"LOAD", script]);
    let loaded = Engine::load(EngineConfig::default(), &checkpoint(&mut compiled.engine)[..]);
    let mut restarted = Logged::with(loaded.expect("loads"));
    restarted.seq = compiled.seq;
    let call: [&[u8]; 3] = [b"EVALSHA", sha.as_bytes().unwrap(), b"0"];
    let answer = compiled.call(&call);
    assert!(!answer.is_error() && restarted.call(&call) == answer, "{answer:?}");
}

/// A collection during a call clears them, and when one comes depends on the past.
#[test]
fn what_lies_in_registers_that_are_free_again_costs_the_same_everywhere() {
    let locals: Vec<String> = (0..60).map(|number| format!("a{number}")).collect();
    for rounds in [0, 10, 30] {
        let script = format!(
            "redis.call('del', 'k') local keep = ('x'):rep(1e6)
            do local {} local t = {{}} for i = 1, 1000 do t[i] = {{}} end end
            for i = 1, {rounds} do local s = ('y'):rep(1e5 + i) end
            for i = 1, 140 do local s = ('x'):rep(1e6) end
            return string.format('%.8f', os.clock())",
            locals.join(", ")
        );
        let mut old = Logged::new();
        old.eval(
            "redis.call('del', 'k') local s = ('x'):rep(6e6) for i = 1, 3000 do local t = {} end",
        );
        assert_eq!(old.text(&script), Logged::new().text(&script), "{rounds}");
    }
}

/// The count is that of builds that cleared none.
#[test]
fn clearing_the_registers_of_a_large_function_is_not_charged() {
    let cost = |arguments: usize| {
        let wide = vec!["1"; arguments].join(",");
        Logged::new().text(&format!(
            "if ARGV[1] then type({wide}) end for i = 1, 1e5 do type(1) end return string.format('%.3f', os.clock())"
        ))
    };
    assert_eq!(cost(200), cost(1));
}

/// Errors of earlier scripts are finalized whenever the collector comes to them.
#[test]
fn a_collection_needs_no_room_on_a_scripts_stack() {
    let deep = "redis.call('del', 'k')
        local failed = 0
        local function dive()
            if not pcall(dive) then
                for i = 1, 100000 do local garbage = {i} end
                failed = failed + 1
            end
        end
        dive()
        return failed .. string.format(' %.8f', os.clock())";
    super::on_large_stack(move || {
        let mut old = Logged::new();
        old.eval("redis.call('del', 'k') for i = 1, 3000 do pcall(string.rep) end");
        assert_eq!(old.text(deep), Logged::new().text(deep));
    });
}

#[test]
fn a_checkpoint_is_loaded_without_running_its_libraries() {
    let mut first = Logged::new();
    let library =
        "#!lua name=slow\nfor i = 1, 1e5 do end redis.register_function{function_name = 'f',
        callback = function() return 1 end, flags = {'no-writes'}, description = 'one'}";
    assert!(!first.call(&[b"FUNCTION", b"LOAD", library.as_bytes()]).is_error());
    let too_little = EngineConfig { script_budget: 10_000, ..EngineConfig::default() };
    let loaded = Engine::load(too_little, &checkpoint(&mut first.engine)[..]).expect("loads");
    assert_eq!(
        Logged::with(loaded).run("FUNCTION LIST WITHCODE"),
        first.run("FUNCTION LIST WITHCODE")
    );
}

/// Scripts end for want of budget or memory at the same place on all replicas, whatever ran before.
#[test]
fn replicas_with_different_pasts_stop_at_the_same_place() {
    super::on_large_stack(|| {
        for script_budget in [500, 2_000, 10_000] {
            let config = EngineConfig { script_budget, ..EngineConfig::default() };
            let mut old = Logged::of(config.clone());
            for (index, script) in super::corpus::scripts().iter().enumerate() {
                if index % 50 == 0 {
                    old.eval("local t = {} while true do t[#t + 1] = {tostring({})} end");
                }
                let mut young = Logged::of(config.clone());
                (young.seq, old.seq) = (0, 0);
                let counted = format!("redis.call('set', 'clock', os.clock()) {script}");
                for script in [script, &counted, "return redis.call('get', 'clock')"] {
                    young.run("FLUSHALL");
                    old.run("FLUSHALL");
                    let call: [&[u8]; 6] =
                        [b"EVAL", script.as_bytes(), b"1", b"k1", b"arg1", b"2.5"];
                    assert_eq!(old.raw(&call), young.raw(&call), "{script}");
                }
            }
        }
    });
}

#[test]
fn replicas_with_different_pasts_run_out_of_memory_at_the_same_place() {
    let fill = "local t = {}
        for i = 1, 1e9 do
          t[i] = {i, ('x'):rep(1000) .. i}
          local garbage = ('y'):rep(1000) .. i
          if i % 100 == 0 then redis.call('set', 'reached', i) end
        end";
    let mut old = Logged::new();
    for round in 1..20 {
        old.eval(&format!("local t = {{}} for i = 1, {round}e4 do t[i] = {{tostring({{}})}} end"));
        old.eval(&format!("return 'some text {round}00' .. 'some text 77{round}'"));
    }
    let mut young = Logged::new();
    for engine in [&mut old, &mut young] {
        assert!(engine.text(fill).contains("may hold 134217728 bytes"));
    }
    let reached = young.run("GET reached");
    assert!(!reached.is_error() && reached != Value::Null);
    assert_eq!(old.run("GET reached"), reached);
}

/// Keys that are objects have an order too: that of their first use.
#[test]
fn tables_with_any_keys_have_one_order() {
    let script = "local t, names, keys = {}, {}, {}
        for i = 1, 40 do
          local key = i % 3 == 0 and {} or i % 3 == 1 and function() end or X
          names[key], keys[i] = i, key
        end
        names[print], names[string] = 'print', 'string'
        for i = 1, 40, 7 do names[keys[i]] = nil end
        local seen = {}
        for key, name in pairs(names) do seen[#seen + 1] = name end
        return table.concat(seen, ' ') .. tostring(keys[3]) .. #cmsgpack.pack({[{}] = 1})";
    let mut old = Logged::new();
    let first = old.text(script);
    for size in 1..30 {
        old.eval(&format!(
            "local t = {{}} for i = 1, {size} do t[{{}}] = print end t[print] = {{}}"
        ));
        assert_eq!(old.text(script), first);
        assert_eq!(Logged::new().text(script), first);
    }
}

/// A replica that has lived long keeps its tables when they get small, one that was restored never had them:
/// what a script sees of a value, and may write somewhere, is the same.
#[test]
fn scripts_see_content_and_not_how_it_is_stored() {
    let mut old = Logged::new();
    old.run("XGROUP CREATE x g 0 MKSTREAM");
    old.run("XGROUP CREATE y g 0 MKSTREAM");
    old.run("XGROUP DESTROY y g");
    old.run("INCRBYFLOAT f 10");
    for number in 0..600 {
        let text = format!(
            "RPUSH l {number}|SADD s w{number}|SADD i {number}|HSET h f{number} {number}|ZADD z {number} m{number}|SET k{number} {number}|SADD S w{number}|HSET H f{number} {number}|ZADD Z {number} m{number}|XGROUP CREATECONSUMER x g c{number}"
        );
        text.split('|').for_each(|command| drop(old.run(command)));
    }
    for number in 0..540 {
        let text = format!(
            "LPOP l|SREM s w{number}|SREM i {number}|HDEL h f{number}|ZREM z m{number}|DEL k{number}|XGROUP DELCONSUMER x g c{number}"
        );
        text.split('|').for_each(|command| drop(old.run(command)));
    }
    let bytes = checkpoint(&mut old.engine);
    let mut young = Logged::with(Engine::load(EngineConfig::default(), &bytes[..]).unwrap());
    young.seq = old.seq;
    // Settings reach replicas beside the log, not in it.
    let policy = EvictPolicy::AllKeysLfu;
    young.engine.set_eviction(EvictionConfig { policy, ..EvictionConfig::default() });
    // Reads are each replica's own affair, and finish what growing and shrinking began.
    old.read(&[b"SMEMBERS", b"s"]);
    for replica in [&mut old, &mut young] {
        replica.run("SADD s another");
        replica.run("HSET h another 1");
    }
    assert_ne!(old.run("SMEMBERS s"), young.run("SMEMBERS s"), "they are stored alike");
    for command in [
        "SMEMBERS s",
        "SMEMBERS i",
        "SUNION s i",
        "SINTER s s",
        "SDIFF s i",
        "SRANDMEMBER s 1000",
        "SSCAN s 0",
        "SSCAN s 7 COUNT 3",
        "SSCAN S 0 COUNT 20",
        "SSCAN S 1 COUNT 20",
        "HSCAN H 0 COUNT 20",
        "ZSCAN Z 0 COUNT 20",
        "SMEMBERS S",
        "SRANDMEMBER S 300",
        "SRANDMEMBER S 3",
        "HRANDFIELD H 300",
        "HGETALL h",
        "HKEYS h",
        "HVALS h",
        "HRANDFIELD h 1000 WITHVALUES",
        "HSCAN h 0 COUNT 5",
        "ZSCAN z 0",
        "KEYS *",
        "SCAN 0",
        "SCAN 0 COUNT 2 MATCH k*",
        "SORT s BY nosort",
        "SORT s BY nosort DESC LIMIT 0 5",
        "OBJECT ENCODING l",
        "OBJECT ENCODING s",
        "OBJECT ENCODING i",
        "OBJECT ENCODING h",
        "OBJECT ENCODING z",
        "OBJECT IDLETIME s",
        "OBJECT REFCOUNT s",
        "OBJECT REFCOUNT f",
        "OBJECT FREQ s",
        "DUMP l",
        "DUMP s",
        "DUMP i",
        "DUMP h",
        "DUMP z",
        "MEMORY USAGE s",
        "MEMORY USAGE h",
        "MEMORY USAGE z",
        "MEMORY USAGE l",
        "MEMORY USAGE x",
        "MEMORY USAGE y",
        "RANDOMKEY",
        "SPOP s 3",
    ] {
        let words: Vec<String> = command.split(' ').map(|word| format!("'{word}'")).collect();
        let script = format!("return redis.call({})", words.join(","));
        assert_eq!(old.eval(&script), young.eval(&script), "{command}");
    }
    assert_eq!(old.engine.digest(), young.engine.digest());
}

/// A command in the log deletes keys that are due when it looks them up: the same ones everywhere.
#[test]
fn the_layout_of_a_table_does_not_decide_which_due_keys_are_deleted() {
    for command in [
        "SORT s BY nosort LIMIT 0 3 GET w_*",
        "SORT s BY w_*",
        "SORT s BY w_* STORE target",
        "SCAN 0 COUNT 5",
    ] {
        let mut replicas = [Logged::new(), Logged::new()];
        for (at, replica) in replicas.iter_mut().enumerate() {
            for number in 0..60 {
                // The same members, by another way.
                let number = if at == 0 { number } else { 59 - number };
                replica.run(&format!("SADD s member{number}"));
                replica.run(&format!("SET w_member{number} text PXAT {}", TIME_MS + 1000));
            }
            replica.seq = 2000;
            replica.run(command);
        }
        let [first, second] = &replicas;
        assert_eq!(first.engine.digest(), second.engine.digest(), "{command}");
    }
}

/// Lua forgets where a field that is nil had been when it collects garbage.
#[test]
fn garbage_of_earlier_scripts_does_not_change_the_order_of_tables() {
    let script = r#"local out = {}
        for i = 1, 20000 do
            local o = cjson.decode('{"id":1,"name":2,"state":3}')
            o.state = nil
            local garbage = {i}
            o.state = 4
            out[#out + 1] = cjson.encode(o)
        end
        for name in pairs(_G) do out[#out + 1] = name end
        return redis.sha1hex(table.concat(out))"#;
    let expected = Logged::new().text(script);
    let mut engine = Logged::new();
    for round in 0..20 {
        engine.eval(&format!("local t = {{}} for i = 1, {round}000 do t[i] = 'text' .. i end"));
        engine.call(&[b"FUNCTION", b"LOAD", b"REPLACE", LIBRARY.as_bytes()]);
        engine.run("FCALL hit 1 n");
        assert_eq!(engine.text(script), expected, "round {round}");
    }
}

#[test]
fn garbage_is_collected_while_a_script_runs() {
    let mut engine = Logged::new();
    let texts = "local n = 0 for i = 1, 2000 do n = n + #string.rep(i .. ' ', 200000) end return n";
    assert_matches!(engine.eval(texts), Value::Integer(1_000_000_000..));
    engine.call(&[b"SET", b"long", &vec![b'x'; 10_000_000]]);
    let reads = "local n = 0 for i = 1, 100 do n = n + #redis.call('get', 'long') end return n";
    assert_eq!(engine.eval(reads), Value::Integer(1_000_000_000));
    let hoards = "local t = {} for i = 1, 2000 do t[i] = string.rep(i .. ' ', 200000) end";
    assert!(engine.text(hoards).contains("memory"));
}

#[test]
fn a_script_scans_in_steps_and_pays_for_what_is_sorted_for_it() {
    let mut engine = Logged::new();
    for number in 0..3000 {
        engine.run(&format!("SADD {{t}}s member{number}"));
        engine.run(&format!("SET {{t}}{number} 1"));
    }
    let scan = |command: &str| {
        format!(
            "local cursor, steps, found, most = '0', 0, {{}}, 0
            repeat
                local reply = redis.call({command}, 'COUNT', 50)
                cursor, steps, most = reply[1], steps + 1, math.max(most, #reply[2])
                for _, name in ipairs(reply[2]) do found[name] = true end
            until cursor == '0'
            local count = 0
            for _ in pairs(found) do count = count + 1 end
            return {{count, steps > 20 and steps < 61 and most < 100}}"
        )
    };
    let expected = |count| Value::Array(vec![Value::Integer(count), Value::Integer(1)]);
    assert_eq!(engine.eval(&scan("'SSCAN', '{t}s', cursor")), expected(3000));
    assert_eq!(engine.eval(&scan("'SCAN', cursor")), expected(3001));

    let config = EngineConfig { script_budget: 1_000_000, ..EngineConfig::default() };
    let bytes = checkpoint(&mut engine.engine);
    let mut engine = Logged::with(Engine::load(config, &bytes[..]).unwrap());
    let sorts = "for i = 1, 100 do redis.call('SINTERCARD', 2, '{t}s', '{t}s') end";
    assert!(engine.eval(sorts).is_error());
}

#[test]
fn the_slots_of_a_scripts_keys_are_found_by_the_rules_that_come_with_it() {
    let mut engine = Logged::new();
    engine.frame_flags = flags::OWN_SLOTS;
    let mut may = |declared: &str, commands: &[&str]| {
        let call = |command: &&str| format!("redis.call('{}') ", command.replace(' ', "','"));
        let script: String = commands.iter().map(call).collect();
        let words = ["\0rules", "prefix bull:; database 3", "EVAL", &script, "1", declared];
        !engine.call(&words.map(str::as_bytes)).is_error()
    };
    assert!(may("bull:a", &["set bull:b 1", "select 1", "set bull:c 1"]));
    assert!(may("{t}a", &["set {t}b 1", "move {t}b 1"]));
    assert!(!may("bull:a", &["set other 1"]));
    assert!(!may("{t}a", &["set bull:{t} 1"]));
    assert!(!may("{t}a", &["select 3", "set {t}a 1"]));
    assert!(!may("{t}a", &["move {t}a 3"]) && !may("{t}a", &["copy {t}a {t}b db 1 db 3"]));
    assert!(!may("{t}a", &["swapdb 0 1"]));
    assert!(
        may("bull:l", &["sort bull:l by none get # get bull:*"])
            && may("{t}l", &["sort {t}l by {t}*"])
    );
    assert!(!may("{t}l", &["sort {t}l by *"]) && !may("{t}l", &["sort_ro {t}l get bull:{t}*"]));
}

#[test]
fn a_script_keeps_to_the_slots_of_its_keys_when_told_to() {
    const REFUSED: &[u8] = b"ERR Script attempted to access a non local key in a cluster node";
    let mut engine = Logged::new();
    engine.frame_flags = flags::OWN_SLOTS;
    let mut with_keys = |keys: &[&[u8]], script: &str| {
        let count = keys.len().to_string();
        let start = [&b"EVAL"[..], script.as_bytes(), count.as_bytes()];
        engine.call(&[&start[..], keys].concat())
    };
    let refused = |reply: Value| reply.as_bytes().is_some_and(|text| text.starts_with(REFUSED));
    let ok = || Value::Simple("OK".into());
    let set_tagged = "return redis.call('set', '{a}2', 'x')";
    let set_other = "return redis.call('set', 'b', 'x')";
    assert_eq!(with_keys(&[b"{a}1"], set_tagged), ok());
    assert!(refused(with_keys(&[b"{a}1"], set_other)));
    assert!(refused(with_keys(&[b"{a}1"], "return redis.call('mget', '{a}1', 'b')")));
    for script in [set_tagged, set_other, "return redis.call('rename', '{a}2', 'b')"] {
        assert_eq!(with_keys(&[b"{a}1", b"b"], script), ok());
    }
    assert!(refused(with_keys(&[], set_tagged)));
    assert_eq!(with_keys(&[], "return 5"), Value::Integer(5));
    engine.frame_flags = 0;
    assert_eq!(engine.eval(set_other), ok());
}

#[test]
fn a_merge_without_sources_is_checked_like_any_key() {
    let merge = "return redis.call('pfmerge', 'other')";
    let [mut sharded, mut confined] = [Logged::new(), Logged::new()];
    sharded.frame_flags = flags::OWN_SLOTS;
    confined.user = Some(("joe".into(), "+@all ~app:*".into()));
    for (mut engine, expected) in [(sharded, "non local key"), (confined, "ACL failure")] {
        let text = engine.text(merge);
        assert!(text.contains(expected), " {text}");
    }
}

#[test]
fn read_only_scripts_are_reads() {
    let mut engine = Logged::new();
    engine.run("SET k v");
    let read = engine.read(&[b"EVAL_RO", b"return redis.call('get', KEYS[1])", b"1", b"k"]);
    assert_eq!(read, Some(Value::Bulk("v".into())));
    assert_eq!(engine.read(&[b"EVAL", b"return 1", b"0"]), None);
    assert_eq!(engine.read(&[b"SCRIPT", b"LOAD", b"return 1"]), None);
    assert!(engine.read(&[b"SCRIPT", b"EXISTS", b"x"]).is_some());
    let write = engine.read(&[b"EVAL_RO", b"return redis.call('set', 'k', 'x')", b"0"]);
    assert!(write.is_some_and(|reply| reply.is_error()));
    assert_eq!(engine.run("GET k"), Value::Bulk("v".into()));
    // A key that is due must be expired by the log first.
    engine.run("PEXPIREAT k 2000000000010");
    for _ in 0..20 {
        engine.seq += 1;
    }
    assert_eq!(engine.read(&[b"EVAL_RO", b"return redis.call('get', KEYS[1])", b"1", b"k"]), None);
}
