//! Commands about the server rather than its data. Proxies answer them for clients; a script gets the view of its shard.

use crate::server::Status;
use crate::store::{Clock, Keyspace};
use holdfast_proto::command::{self, CommandSpec, Edition, Group};
use holdfast_proto::glob::Search;
use holdfast_proto::resp::encode;
use holdfast_proto::slot::Slot;
use std::fmt::{Display, Write};

/// Appends the reply if it is one of them.
#[inline]
pub(super) fn answer(
    space: &Keyspace,
    clock: Clock,
    spec: &CommandSpec,
    args: &[&[u8]],
    resp3: bool,
    out: &mut Vec<u8>,
) -> bool {
    let is_about_data = !spec.key_specs.is_empty() && spec.group != Group::Pubsub;
    !is_about_data && answer_keyless(space, clock, spec, args, resp3, out).is_some()
}

fn answer_keyless(
    space: &Keyspace,
    clock: Clock,
    spec: &CommandSpec,
    args: &[&[u8]],
    resp3: bool,
    out: &mut Vec<u8>,
) -> Option<()> {
    let now_ms = clock.now_ms.saturating_add_signed(space.clock_ahead_ms);
    let server = space.server.as_deref();
    match (spec.name, args) {
        ("ping", [_]) => encode::simple(out, "PONG"),
        ("ping" | "echo", [_, text]) => encode::bulk(out, text),
        ("ping", _) => encode::error(out, "ERR wrong number of arguments for 'ping' command"),
        ("time", _) => {
            let now_us = space.scripting.time_us.saturating_add_signed(space.clock_ahead_ms * 1000);
            encode::array(out, 2);
            encode::bulk_integer(out, (now_us / 1_000_000) as i64);
            encode::bulk_integer(out, (now_us % 1_000_000) as i64);
        }
        ("wait", _) => encode::integer(out, 0),
        ("lastsave", _) => encode::integer(out, server?.status().last_save_unix_s as i64),
        ("info", [_, sections @ ..]) => {
            let text = info(space, now_ms, server?.edition(), &server?.status(), sections);
            encode::verbatim(out, b"txt", text.as_bytes(), resp3);
        }
        ("lolwut", _) => {
            let text = format!("Redis ver. {}\n", server?.edition().redis_version());
            encode::verbatim(out, b"txt", text.as_bytes(), resp3);
        }
        ("memory|stats", _) => memory_stats(space, resp3, out),
        ("memory|doctor", _) => encode::verbatim(out, b"txt", command::MEMORY_DOCTOR, resp3),
        ("memory|malloc-stats", _) => encode::bulk(out, command::MALLOC_STATS),
        ("slowlog|get" | "slowlog|len" | "slowlog|reset", _) => server?.slowlog(&args[1..], out),
        ("memory|purge" | "readonly" | "readwrite", _) => encode::ok(out),
        ("cluster|keyslot", [_, _, key]) => encode::integer(out, Slot::of_key(key).index() as i64),
        (name, _) if name.starts_with("pubsub|") => server?.pubsub(&args[1..], out),
        (name, _) if name == "command" || name.starts_with("command|") => {
            command::reply(args, server?.edition(), resp3, &Search::of_names(), out);
        }
        (name, _) if name.starts_with("cluster|") => {
            encode::error(out, "ERR This instance has cluster support disabled");
        }
        _ => return None,
    }
    Some(())
}

fn memory_stats(space: &Keyspace, resp3: bool, out: &mut Vec<u8>) {
    let (scripting, used) = (&space.scripting, space.memory() + space.scripting.memory());
    let keys: usize = space.dbs.iter().map(|db| db.key_count() as usize).sum();
    let fields = [
        ("total.allocated", used),
        ("lua.caches", scripting.cache.memory()),
        ("functions.caches", scripting.libraries.memory()),
        ("keys.count", keys),
        ("keys.bytes-per-key", used.checked_div(keys).unwrap_or(0)),
    ];
    encode::map(out, fields.len(), resp3);
    for (name, value) in fields {
        encode::bulk(out, name.as_bytes());
        encode::integer(out, value as i64);
    }
}

fn info(
    space: &Keyspace,
    now_ms: u64,
    edition: Edition,
    status: &Status,
    wanted: &[&[u8]],
) -> String {
    let mut text = String::new();
    let mut section = |title: &str, fields: &[(&str, &dyn Display)]| {
        let is_named = |name: &&[u8]| {
            [title, "default", "all", "everything"]
                .iter()
                .any(|it| name.eq_ignore_ascii_case(it.as_bytes()))
        };
        if wanted.is_empty() || wanted.iter().any(is_named) {
            let gap = if text.is_empty() { "" } else { "\r\n" };
            // Writing to a String does not fail.
            let _ = write!(text, "{gap}# {title}\r\n");
            for (name, value) in fields {
                let _ = write!(text, "{name}:{value}\r\n");
            }
        }
    };
    let (scripting, stats, valkey) = (&space.scripting, space.stats, edition.valkey_version());
    section(
        "Server",
        &[
            ("redis_version", &edition.redis_version()),
            ("redis_mode", &"standalone"),
            ("server_name", &valkey.map_or("holdfast", |_| "valkey")),
            ("valkey_version", &valkey.unwrap_or_default()),
            ("holdfast_version", &env!("CARGO_PKG_VERSION")),
            ("arch_bits", &usize::BITS),
            ("server_time_usec", &now_ms.saturating_mul(1000)),
        ],
    );
    section("Clients", &[("blocked_clients", &space.waiters.len())]);
    section(
        "Memory",
        &[
            ("used_memory", &(space.memory() + scripting.memory())),
            ("number_of_cached_scripts", &scripting.cache.len()),
            ("number_of_functions", &scripting.libraries.function_count()),
            ("number_of_libraries", &scripting.libraries.len()),
            ("maxmemory", &status.maxmemory),
            ("maxmemory_policy", &status.maxmemory_policy),
        ],
    );
    section("Persistence", &[("loading", &0), ("rdb_last_save_time", &status.last_save_unix_s)]);
    section(
        "Stats",
        &[
            ("expired_keys", &stats.expired),
            ("evicted_keys", &stats.evicted),
            ("keyspace_hits", &stats.hits),
            ("keyspace_misses", &stats.misses),
        ],
    );
    section("Replication", &[("role", &"master"), ("connected_slaves", &status.replicas_online)]);
    section("Cluster", &[("cluster_enabled", &0)]);
    let databases = space.dbs.iter().enumerate().filter(|(_, db)| db.key_count() > 0);
    let databases: Vec<_> = databases
        .map(|(number, db)| {
            let (keys, expires) = (db.key_count(), db.expires_count());
            (format!("db{number}"), format!("keys={keys},expires={expires},avg_ttl=0"))
        })
        .collect();
    section("Keyspace", &Vec::from_iter(databases.iter().map(|(name, it)| (&**name, it as _))));
    text
}
