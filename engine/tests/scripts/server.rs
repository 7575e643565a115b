//! What scripts learn about their server, beside a stock one.

use super::{Logged, assert_alike, shown, stock};
use crate::common::Target;
use holdfast_engine::{Server, Status};
use holdfast_proto::command::Edition;
use holdfast_proto::frame::flags;
use std::sync::Arc;

struct Node {
    edition: Edition,
    last_save_unix_s: u64,
}

impl Server for Node {
    fn receivers(&self, _: &[u8], _: bool, _: &mut usize) -> u64 {
        0
    }

    fn pubsub(&self, _: &[&[u8]], out: &mut Vec<u8>) {
        holdfast_proto::resp::encode::integer(out, 0);
    }

    fn slowlog(&self, _: &[&[u8]], out: &mut Vec<u8>) {
        holdfast_proto::resp::encode::integer(out, 0);
    }

    fn edition(&self) -> Edition {
        self.edition
    }

    fn status(&self) -> Status {
        let last_save_unix_s = self.last_save_unix_s;
        Status { last_save_unix_s, maxmemory_policy: "noeviction", ..Status::default() }
    }
}

fn serve(ours: &mut Logged, edition: Edition, last_save_unix_s: u64) {
    ours.shard.engine.serve_in(Some(Arc::new(Node { edition, last_save_unix_s })));
}

#[test]
fn commands_about_the_server_answer_as_in_a_stock_one() {
    let Some((_folder, mut redis)) = stock() else { return };
    let mut ours = Logged::new();
    let holdfast_proto::resp::Value::Integer(saved) = redis.run("LASTSAVE") else { panic!() };
    serve(&mut ours, Edition::default(), saved as u64);
    assert_alike(&mut redis, &mut ours, &[&["MSET", "a", "1", "b", "2"]]);
    for script in [
        "return redis.call('lastsave')",
        "return redis.call('info', 'keyspace')",
        "return redis.call('info', 'Cluster', 'nosuch', 'keyspace')",
        "return redis.call('info', 'nosuch')",
        "redis.setresp(3) return redis.call('info', 'cluster').verbatim_string.format",
        "local info, found = redis.call('info'), {}
         for name in ('redis_mode role connected_slaves loading rdb_last_save_time maxmemory maxmemory_policy \
           blocked_clients evicted_keys'):gmatch('%S+') do
           found[#found + 1] = assert(info:match('\\n' .. name .. ':(.-)\\r'), name)
         end
         return {found, tonumber(info:match('used_memory:(%d+)')) > 0}",
        "return redis.call('pubsub', 'numpat')",
        "return redis.call('lolwut'):match('Redis ver%. ')",
        "return redis.call('memory', 'purge')",
"return redis.call('command', 'count') == #redis.call('command')",
"return redis.call('command', 'getkeys', 'mset', 'a', 1, 'b', 2)",
"return {unpack(redis.call('command', 'info', 'get')[1], 1, 6)}",
"return redis.call('command', 'list', 'filterby', 'pattern', 'lastsa*')",
        "return redis.pcall('cluster', 'info').err",
        "return {redis.call('ping'), redis.call('ping', 'x'), redis.call('echo', 'y')}",
        "return redis.pcall('ping', 'x', 'y').err",
    ] {
        assert_alike(&mut redis, &mut ours, &[&["EVAL", script, "0"]]);
    }
}

#[test]
fn the_version_is_the_one_that_the_cluster_reports() {
    let mut ours = Logged::new();
    let script =
        "return table.concat({redis.REDIS_VERSION, ('%06x'):format(redis.REDIS_VERSION_NUM),
        redis.call('info', 'server'):match('redis_version:(.-)\\r'),
        rawget(_G, 'server') and server.VALKEY_VERSION or 'none'}, ' ')";
    for (edition, expected) in [
        (Edition::Redis72, "7.2.4 070204 7.2.4 none"),
        (Edition::Valkey, "7.2.4 070204 7.2.4 9.0.0"),
        (Edition::Redis74, "7.4.0 070400 7.4.0 none"),
        (Edition::Redis8, "8.4.0 080400 8.4.0 none"),
    ] {
        serve(&mut ours, edition, 0);
        assert_eq!(ours.text(script), expected);
        let library = "#!lua name=l\nlocal v = redis.REDIS_VERSION redis.register_function('f', function() return v end)";
        ours.call(&[b"FUNCTION", b"LOAD", b"REPLACE", library.as_bytes()]);
        assert_eq!(shown(&ours.run("FCALL f 0")), format!("{:?}", edition.redis_version()));
    }
}

#[test]
fn without_enough_replicas_scripts_do_not_write() {
    let Some((_folder, mut redis)) = stock() else { return };
    let mut ours = Logged::new();
    let library = "#!lua name=l
        local function get() return redis.call('GET', 'x') end
        redis.register_function('plain', get)
        redis.register_function{function_name='reader', callback=get, flags={'no-writes'}}";
    assert_alike(&mut redis, &mut ours, &[&["FUNCTION", "LOAD", library], &["SET", "x", "1"]]);
    redis.run("CONFIG SET min-replicas-to-write 1");
    ours.frame_flags = flags::NO_REPLICAS;
    assert_alike(
        &mut redis,
        &mut ours,
        &[
            &["EVAL", "return redis.call('SET', 'x', 2)", "0"],
            &["EVAL", "return redis.pcall('DEL', 'x').err", "0"],
            &["EVAL", "return {redis.call('GET', 'x'), redis.call('PUBLISH', 'c', 'm')}", "0"],
            &["EVAL", "#!lua\nreturn 1", "0"],
            &["EVAL", "#!lua flags=no-writes\nreturn redis.call('GET', 'x')", "0"],
            &["FCALL", "plain", "0"],
            &["FCALL", "reader", "0"],
            &["SCRIPT", "LOAD", "return 1"],
            &["GET", "x"],
        ],
    );
}
