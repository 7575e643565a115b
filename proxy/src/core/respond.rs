//! Texts that clients see and that are made here. Clients match on them, so where Redis has a text
//! it is Redis's, to the letter.

use bytes::{Bytes, BytesMut};
use holdfast_proto::command::{self, CommandSpec};
use holdfast_proto::frame;
use holdfast_proto::resp::encode;
use holdfast_proto::transaction::STRAYED;

pub(crate) const NOAUTH: &str = "NOAUTH Authentication required.";
pub(crate) const WRONGPASS: &str = "WRONGPASS invalid username-password pair or user is disabled.";
pub(crate) const AUTH_WITHOUT_PASSWORD: &str = "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?";
pub(crate) const HELLO_NOAUTH: &str = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time";
pub(crate) const NOPROTO: &str = "NOPROTO unsupported protocol version";
pub(crate) const SYNTAX: &str = "ERR syntax error";
pub(crate) const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";
pub(crate) const DB_OUT_OF_RANGE: &str = "ERR DB index is out of range";
pub(crate) const NO_TRANSACTIONS: &str =
    "ERR Commands over several shards work once the rolling upgrade has ended";
/// What comes of a request that was routed by a map which holds no more. Mostly the proxy routes it again itself.
pub(crate) const OUTDATED: &str = holdfast_proto::migration::OUTDATED;
pub(crate) const STRAYED_IN_PIPELINE: &str = "TRYAGAIN The script needs keys of another shard, and later commands are under way; it was not executed";
pub(crate) const NO_SNAPSHOT: &str =
    "TRYAGAIN Keys on several shards kept changing while they were read";
pub(crate) const SWAPDB_RESHARDING: &str = "TRYAGAIN SWAPDB is not possible during a resharding";
pub(crate) const SLOT_NOT_SERVED: &str = "CLUSTERDOWN Hash slot not served";
pub(crate) const EXECABORT: &str = "EXECABORT Transaction discarded because of previous errors.";
pub(crate) const NESTED_MULTI: &str = "ERR MULTI calls can not be nested";
pub(crate) const EXEC_WITHOUT_MULTI: &str = "ERR EXEC without MULTI";
pub(crate) const DISCARD_WITHOUT_MULTI: &str = "ERR DISCARD without MULTI";
pub(crate) const WATCH_INSIDE_MULTI: &str = "ERR WATCH inside MULTI is not allowed";
pub(crate) const NOT_IN_MULTI: &str = "ERR Command not allowed inside a transaction";
pub(crate) const SWAPDB_PINNED: &str =
    "ERR SWAPDB is not possible while a co-location rule pins one of the databases";
pub(crate) const DEBUG_NOT_ALLOWED: &str = "ERR DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you can run it from a local connection, otherwise you need to set this option in the configuration file, and then restart the server.";
pub(crate) const BAD_CURSOR: &str = "ERR invalid cursor";
/// Written to a connection that is refused, before it is closed.
pub(crate) const TOO_MANY_CLIENTS: &str = "ERR max number of clients reached";

/// The hold deadline passed; the command surely was not executed (or only reads). Client libraries
/// that retry by themselves (go-redis, redis-rs, ioredis) may do so after this one.
pub(crate) const SHARD_DOWN: &str =
    "CLUSTERDOWN A shard that the command waited for is unavailable; it was not executed";
/// The hold deadline passed after the command had been sent. The first word is none that a client
/// library knows: the same libraries retry after LOADING, READONLY, MASTERDOWN, CLUSTERDOWN, TRYAGAIN
/// and NOREPLICAS, which would execute a write twice.
pub(crate) const OUTCOME_UNKNOWN: &str = "OUTCOMEUNKNOWN A shard that the command waited for is unavailable; it may or may not have been executed";

/// A read that is not tried once more. No library does it by itself after this word.
pub(crate) const ENDS_PRIMARIES: &str =
    "OUTCOMEUNKNOWN Two primaries were lost while they had this command; it is not sent to another";

/// The disks of a shard's replicas are full; the command was not sent.
pub(crate) const OUT_OF_ROOM: &str = frame::OUT_OF_ROOM;

pub(crate) fn error_bytes(text: &str) -> Bytes {
    let mut out = BytesMut::with_capacity(text.len() + 3);
    encode::error(&mut out, text);
    out.freeze()
}

pub(crate) fn not_supported(spec: &CommandSpec) -> String {
    command::support_error(spec)
        .unwrap_or_else(|| format!("ERR {} is not supported yet", spec.name.to_ascii_uppercase()))
}

/// Whether a reply says that the command was executed, and no more.
pub(crate) fn is_lost(reply: &[u8]) -> bool {
    ["-ERR the command was executed, but", "-ERR the transaction was executed, but"].iter().any(
        |words| {
            reply.get(..words.len()).is_some_and(|it| it.eq_ignore_ascii_case(words.as_bytes()))
        },
    )
}

/// Whether a reply is the error [`frame::POISONED`].
pub(crate) fn is_poisoned(reply: &[u8]) -> bool {
    reply.strip_prefix(b"-").is_some_and(|text| text.starts_with(frame::POISONED.as_bytes()))
}

/// Whether a reply is the error [`STRAYED`].
pub(crate) fn has_strayed(reply: &[u8]) -> bool {
    reply.strip_prefix(b"-").is_some_and(|text| text.starts_with(STRAYED.as_bytes()))
}

/// Whether a reply is the error [`OUTDATED`].
pub(crate) fn is_outdated(reply: &[u8]) -> bool {
    reply.strip_prefix(b"-").is_some_and(|text| text.starts_with(OUTDATED.as_bytes()))
}
