//! The collector, and what outlasts a script, beside a stock server.

use super::{Logged, assert_alike, stock};

fn assert_scripts_alike(scripts: &[&str]) {
    let Some((_folder, mut redis)) = stock() else { return };
    let mut ours = Logged::new();
    for script in scripts {
        assert_alike(&mut redis, &mut ours, &[&["EVAL", script, "0"]]);
    }
}

#[test]
fn weak_tables_lose_what_nothing_else_holds() {
    let scripts = ["k", "v", "kv", ""].map(|mode| {
        format!(
            "local t, held, n = setmetatable({{}}, {{__mode = '{mode}'}}), {{}}, 0
             local function fill()
               t[held] = held t.text = 'stays' for i = 1, 10 do t[i] = {{}} t[{{}}] = i t[{{}}] = i end
             end
             fill() collectgarbage() for _ in pairs(t) do n = n + 1 end return n"
        )
    });
    assert_scripts_alike(&scripts.each_ref().map(String::as_str));
}

#[test]
fn the_collector_can_be_watched_and_steered() {
    assert_scripts_alike(&[
        "collectgarbage() local before = collectgarbage('count') local s = ('x'):rep(1e6)
         local more = collectgarbage('count') - before s = nil for i = 1, 9 do collectgarbage() end
         return {more > 900, collectgarbage('count') - before < 100, gcinfo() > 0}",
        "return {collectgarbage('setpause', 150), collectgarbage('setpause', 200), collectgarbage('stop'),
           collectgarbage('restart'), type(collectgarbage('step'))}",
        "return collectgarbage('nosuch')",
        "local a, b = {}, {} return {tostring(a) ~= tostring(b), tostring(a):find('^table: 0x%x+$') and 1}",
    ]);
}

#[test]
fn random_numbers_go_on_from_script_to_function() {
    let Some((_folder, mut redis)) = stock() else { return };
    let library =
        "#!lua name=l\nredis.register_function('f', function() return math.random(1e9) end)";
    assert_alike(
        &mut redis,
        &mut Logged::new(),
        &[
            &["EVAL", "math.randomseed(7) return math.random(1e9)", "0"],
            &[
                "EVAL",
                "return {math.random(1e9), math.random(-5, 5), tostring(math.random())}",
                "0",
            ],
            &["FUNCTION", "LOAD", library],
            &["FCALL", "f", "0"],
            &["SCRIPT", "FLUSH"],
            &["EVAL", "return math.random(1e9)", "0"],
        ],
    );
}

#[test]
fn settings_of_cjson_last_and_those_of_a_run_do_not() {
    assert_scripts_alike(&[
        "cjson.encode_number_precision(3) cjson.encode_sparse_array(true) cjson.decode_max_depth(1)",
        "return {cjson.encode(3.14159), cjson.encode({[100] = 1}), pcall(cjson.decode, '[[]]')}",
        "local own = cjson.new() own.encode_number_precision(5)
         return {own.encode(3.14159), cjson.encode(3.14159), cjson.new().encode(3.14159)}",
        "redis.setresp(3) KEYS[1] = 'x' ARGV.y = 1",
        "return {#KEYS, tostring(ARGV.y), type(redis.call('get', 'x'))}",
    ]);
}

#[test]
fn a_library_keeps_its_variables_until_it_is_loaded_again() {
    let Some((_folder, mut redis)) = stock() else { return };
    let [a, b] = ["a", "b"].map(|name| {
        format!(
            "#!lua name={name}\nlocal n = 0 redis.register_function('{name}', function(_, args)
             n = n + 1 if args[1] then error('failed') end return n end)"
        )
    });
    let (call_a, call_b): (&[&str], &[&str]) = (&["FCALL", "a", "0"], &["FCALL", "b", "0"]);
    assert_alike(
        &mut redis,
        &mut Logged::new(),
        &[
            &["FUNCTION", "LOAD", &a],
            call_a,
            &["FCALL", "a", "0", "fail"],
            &["FUNCTION", "LOAD", &b],
            &["SCRIPT", "FLUSH"],
            &["FUNCTION", "LOAD", "REPLACE", "#!lua name=a\nx x"],
            call_a,
            call_b,
            &["FUNCTION", "LOAD", "REPLACE", &a],
            call_a,
            call_b,
            &["FUNCTION", "DELETE", "a"],
            &["FUNCTION", "LOAD", &a],
            call_a,
            call_b,
        ],
    );
}
