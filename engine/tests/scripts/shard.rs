//! Scripts as part of a shard: in checkpoints, as reads, and bounded to their slots.

use super::Logged;
use crate::common::Target;
use holdfast_engine::{CheckpointStep, Engine, EngineConfig};
use holdfast_proto::frame::flags;
use holdfast_proto::resp::Value;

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

    let bytes = checkpoint(&mut first.shard.engine);
    let loaded = Engine::load(EngineConfig::default(), &bytes[..]).expect("loads");
    assert_eq!(loaded.digest(), first.shard.engine.digest());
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
    assert_eq!(first.shard.engine.digest(), second.shard.engine.digest());
    assert_eq!(second.run("GET n"), Value::Bulk("3".into()));
}

#[test]
fn a_stock_server_loads_the_functions_of_a_checkpoint() {
    let folder = tempfile::tempdir().unwrap();
    let mut ours = Logged::new();
    ours.call(&[b"FUNCTION", b"LOAD", LIBRARY.as_bytes()]);
    ours.run("SCRIPT LOAD return{KEYS[1]}");
    ours.run("SET k v");
    std::fs::write(folder.path().join("dump.rdb"), checkpoint(&mut ours.shard.engine)).unwrap();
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
    assert!(may("{t}l", &["rpush {t}l 1"]));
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
    engine.shard.time_ms += 20;
    assert_eq!(engine.read(&[b"EVAL_RO", b"return redis.call('get', KEYS[1])", b"1", b"k"]), None);
}
