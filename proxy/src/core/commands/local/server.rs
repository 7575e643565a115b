//! TIME, LATENCY and other small ones.

use super::connection::{help, unknown_subcommand};
use super::{is_word, number};
use crate::core::base::Base;
use crate::core::clients::Stall;
use crate::core::index::ClientIndex;
use crate::core::{WorkerCore, respond};
use bytes::BytesMut;
use holdfast_proto::command::{MALLOC_STATS, MEMORY_DOCTOR};
use holdfast_proto::parameters::DebugCommand;
use holdfast_proto::resp::{RawRequest, encode};
use holdfast_proto::text;

pub(super) fn accept(_: &mut WorkerCore, _: ClientIndex, _: &RawRequest, out: &mut BytesMut) {
    encode::ok(out);
}

pub(super) fn time(core: &mut WorkerCore, _: ClientIndex, _: &RawRequest, out: &mut BytesMut) {
    encode::array(out, 2);
    encode::bulk(out, (core.base.unix_us / 1_000_000).to_string().as_bytes());
    encode::bulk(out, (core.base.unix_us % 1_000_000).to_string().as_bytes());
}

pub(super) fn lolwut(core: &mut WorkerCore, _: ClientIndex, _: &RawRequest, out: &mut BytesMut) {
    let text = format!(
        "Holdfast {}: what was acknowledged, stays.\nRedis ver. {}\n",
        env!("CARGO_PKG_VERSION"),
        core.base.settings.compatibility.redis_version()
    );
    encode::bulk(out, text.as_bytes());
}

pub(super) fn monitor(
    core: &mut WorkerCore,
    index: ClientIndex,
    _: &RawRequest,
    out: &mut BytesMut,
) {
    core.monitors.begin(&mut core.base, &mut core.pubsub, index);
    encode::ok(out);
}

/// MEMORY DOCTOR, PURGE, MALLOC-STATS.
pub(super) fn memory(
    core: &mut WorkerCore,
    index: ClientIndex,
    request: &RawRequest,
    out: &mut BytesMut,
) {
    let resp3 = core.base.clients.get(index).is_some_and(|client| client.resp3);
    match request.arg(1).to_ascii_lowercase().as_slice() {
        b"doctor" => encode::verbatim(out, b"txt", MEMORY_DOCTOR, resp3),
        // Nodes give memory back by themselves.
        b"purge" => encode::ok(out),
        b"malloc-stats" => encode::bulk(out, MALLOC_STATS),
        b"help" => help(out, MEMORY_HELP),
        _ => unknown_subcommand("memory", request, out),
    }
}

const MEMORY_HELP: &[&str] = &[
    "MEMORY <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "DOCTOR",
    "    Return memory problems reports.",
    "MALLOC-STATS",
    "    Return internal statistics report from the memory allocator.",
    "PURGE",
    "    Attempt to purge dirty pages for reclamation by the allocator.",
    "STATS",
    "    Return information about the memory usage of the server.",
    "USAGE <key> [SAMPLES <count>]",
    "    Return memory in bytes used by <key> and its value. Nested values are",
    "    sampled up to <count> times (default: 5, 0 means sample all).",
    "HELP",
    "    Prints this help.",
];

/// May the client use DEBUG (`enable-debug-command`)?
pub(crate) fn may_debug(base: &Base, index: ClientIndex) -> bool {
    match base.settings.enable_debug_command {
        DebugCommand::No => false,
        DebugCommand::Yes => true,
        DebugCommand::Local => {
            base.clients.get(index).is_some_and(|client| client.addr.ip().is_loopback())
        }
    }
}

/// DEBUG OBJECT, which the shard of the key answers: its key.
pub(crate) fn debug_object(request: &RawRequest) -> Option<&[u8]> {
    (request.len() == 3 && request.arg(1).eq_ignore_ascii_case(b"object")).then(|| request.arg(2))
}

/// DEBUG inside a transaction: nobody sleeps there.
pub(crate) fn debug_at_once(
    core: &mut WorkerCore,
    index: ClientIndex,
    request: &RawRequest,
    out: &mut BytesMut,
) {
    if may_debug(&core.base, index) && request.len() == 3 && is_word(request.arg(1), "sleep") {
        return encode::ok(out);
    }
    debug(core, index, request, out);
}

/// What test suites use of DEBUG, when the operator allows it.
pub(super) fn debug(
    core: &mut WorkerCore,
    index: ClientIndex,
    request: &RawRequest,
    out: &mut BytesMut,
) {
    if !may_debug(&core.base, index) {
        return encode::error(out, respond::DEBUG_NOT_ALLOWED);
    }
    match request.arg(1).to_ascii_lowercase().as_slice() {
        b"sleep" if request.len() == 3 => match number::<f64>(request.arg(2)) {
            Some(seconds) if seconds.is_finite() && seconds >= 0.0 => {
                core.sleepers.sleep(&mut core.base, index, seconds)
            }
            _ => encode::error(out, "ERR value is not a valid float"),
        },
        b"error" if request.len() == 3 => {
            encode::error(out, &text::of(request.arg(2)));
        }
        b"stringmatch-len" if request.len() == 4 => match number::<usize>(request.arg(2)) {
            Some(len) if len <= 1024 * 1024 => {
                let found =
                    holdfast_proto::glob::Matcher::new(&vec![b'a'; len]).matches(request.arg(3));
                encode::integer(out, i64::from(found));
            }
            _ => encode::error(out, respond::NOT_AN_INTEGER),
        },
        // Nothing to do here: expiry is decided by the primaries, nodes load only what they wrote,
        // and there is no replication id.
        b"set-active-expire"
        | b"reload"
        | b"loadaof"
        | b"change-repl-id"
        | b"jmap"
        | b"quicklist-packed-threshold"
        | b"set-disable-deny-scripts" => encode::ok(out),
        b"help" => help(out, DEBUG_HELP),
        _ => {
            let sub = text::of(request.arg(1));
            let text = format!(
                "ERR unknown subcommand or wrong number of arguments for '{sub}'. Try DEBUG HELP."
            );
            encode::error(out, &text);
        }
    }
}

/// Clients in DEBUG SLEEP: until when, client, generation, reply.
#[derive(Default)]
pub(crate) struct Sleepers(Vec<(u64, ClientIndex, u32, u32)>);

impl Sleepers {
    /// DEBUG SLEEP: the client alone waits.
    fn sleep(&mut self, base: &mut Base, index: ClientIndex, seconds: f64) {
        let until_us = base.now_us.saturating_add((seconds * 1e6) as u64);
        let Some(client) = base.clients.get_mut(index) else { return };
        let reply = client.expect_reply();
        client.stall = Stall::Reply(reply);
        self.0.push((until_us, index, client.generation, reply));
    }

    pub(crate) fn wake(&mut self, base: &mut Base) {
        let now_us = base.now_us;
        let due: Vec<_> = self.0.extract_if(.., |(until, ..)| *until <= now_us).collect();
        for (_, index, generation, reply) in due {
            if base.clients.of_generation(index, generation).is_some() {
                base.clients.answer(index, reply, encode::OK);
            }
        }
    }
}

const DEBUG_HELP: &[&str] = &[
    "DEBUG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "OBJECT <key>",
    "    Show low level info about <key> and its value.",
    "ERROR <string>",
    "    Return a Redis protocol error with <string> as message.",
    "SLEEP <seconds>",
    "    Answer this client after <seconds>; others are not delayed. Decimals allowed.",
    "STRINGMATCH-LEN <length> <pattern>",
    "    Match <pattern> against a string of <length> letters.",
    "CHANGE-REPL-ID | LOADAOF | RELOAD | SET-ACTIVE-EXPIRE <0|1>",
    "    Accepted without effect.",
    "HELP",
    "    Prints this help.",
];

/// There are no modules, and none can be loaded.
pub(super) fn module(_: &mut WorkerCore, _: ClientIndex, request: &RawRequest, out: &mut BytesMut) {
    match request.arg(1).to_ascii_lowercase().as_slice() {
        b"list" => encode::array(out, 0),
        b"help" => help(out, MODULE_HELP),
        _ => encode::error(out, "ERR MODULE command not allowed: Holdfast has no modules"),
    }
}

const MODULE_HELP: &[&str] = &[
    "MODULE <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "LIST",
    "    Return a list of loaded modules.",
    "HELP",
    "    Prints this help.",
];

pub(super) fn role(_: &mut WorkerCore, _: ClientIndex, _: &RawRequest, out: &mut BytesMut) {
    encode::array(out, 3);
    encode::bulk(out, b"master");
    encode::integer(out, 0);
    encode::array(out, 0);
}
