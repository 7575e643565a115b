//! What proxies and shards say to each other about transactions over shards (`proto/transaction.proto`).

use crate::command::{self, CommandSpec, Plan, key};
use crate::slot::Slot;
use crate::v1;
use bytes::Bytes;
use smallvec::SmallVec;

#[allow(clippy::all, unreachable_pub, missing_docs)]
mod messages {
    include!(concat!(env!("OUT_DIR"), "/holdfast.transaction.rs"));
}
pub use messages::*;

/// Of the values that travel between shards for one transaction, in each direction.
pub const VALUES_BYTES_MAX: usize = 32 << 20;

/// The error beyond that.
pub const TOO_LARGE: &str = "ERR More than 32 MiB of values would have to travel between shards; \
                             give the keys a common hash tag or co-location rule";

/// The error for a script that needs more than its shard has. Proxies run it again, as a transaction over shards.
pub const STRAYED: &str =
    "ERR Script attempted to access a non local key in a cluster node; nothing was executed.";

/// The tag of an answer that nobody has asked for: its payload is [`Stalled`]. No request has this tag, so proxies
/// that know no transactions drop it.
pub const STALLED_TAG: u64 = u64::MAX;

/// The word before `BLPOP key timeout` or `BZPOPMIN key timeout` that makes it wait without taking anything. It is
/// answered `OK` once the key has an element.
pub const PEEK: &[u8] = b"\0peek";

/// Around each message, so that it neither begins like an error nor ends like a stamp.
const EDGE: &[u8] = &[0];

/// Appends the body of a record, or the payload of an answer.
pub fn put(message: &impl prost::Message, out: &mut Vec<u8>) {
    out.reserve(message.encoded_len() + 2 * EDGE.len());
    out.extend_from_slice(EDGE);
    message.encode(out).expect("a vector grows");
    out.extend_from_slice(EDGE);
}

/// See [`put`].
pub fn encode(message: &impl prost::Message) -> Bytes {
    let mut out = Vec::new();
    put(message, &mut out);
    out.into()
}

/// `None`: it is something else, such as an error.
pub fn decode<M: prost::Message + Default>(bytes: &[u8]) -> Option<M> {
    // One copy, which all its strings of bytes share.
    M::decode(Bytes::copy_from_slice(bytes.strip_circumfix(EDGE, EDGE)?)).ok()
}

/// A slot as the messages have it.
pub fn slot(number: u32) -> Slot {
    Slot::new(number as u16).unwrap_or_default()
}

/// A command without [`PEEK`] in front, and whether that was there.
#[inline]
pub fn split_peek<'a, 'b>(args: &'b [&'a [u8]]) -> (bool, &'b [&'a [u8]]) {
    match args {
        [PEEK, command @ ..] if command.len() == 3 => (true, command),
        _ => (false, args),
    }
}

impl Id {
    /// Names the transaction.
    pub fn name(&self) -> (u64, u64) {
        (self.worker, self.number)
    }
}

impl Access {
    /// Whether a guest that was lent for this does for `wanted` too.
    pub fn covers(self, wanted: Self) -> bool {
        self == Self::Value || self == wanted
    }

    /// For a key that is used twice.
    pub fn merged(self, other: Self) -> Self {
        if (self, other) == (Self::Existence, Self::Existence) { self } else { Self::Value }
    }
}

/// A key that a command names: its database, its place among the arguments, and how much of it the command needs.
pub type NamedKey = (u16, usize, Access);

/// The keys that a command in database `db` names. None if its arguments make no sense.
pub fn named_keys(spec: &CommandSpec, db: u16, args: &[&[u8]]) -> SmallVec<NamedKey, 4> {
    let access = |position: &command::KeyPosition| match (spec.name, position.index) {
        ("del" | "unlink" | "exists" | "touch", _) => Access::Existence,
        ("lmove" | "blmove" | "rpoplpush" | "brpoplpush", 2) => Access::Push,
        ("smove", 2) => Access::Add,
        // It may compare the value that it overwrites.
        ("set", _) => Access::Value,
        _ if position.flags.has(key::OW) => Access::Existence,
        _ => Access::Value,
    };
    let positions = command::keys(spec, args).unwrap_or_default();
    let mut keys: SmallVec<NamedKey, 4> =
        positions.iter().map(|it| (db, it.index as usize, access(it))).collect();
    let number = |text: &[u8]| std::str::from_utf8(text).ok()?.parse::<u16>().ok();
    match (spec.name, &mut keys[..]) {
        ("move", [_]) => keys.extend(number(args[2]).map(|db| (db, 1, Access::Existence))),
        ("copy", [_, target]) => {
            let named = args[3..].windows(2).rfind(|pair| pair[0].eq_ignore_ascii_case(b"db"));
            target.0 = named.and_then(|pair| number(pair[1])).unwrap_or(db);
        }
        _ => {}
    }
    keys
}

/// The patterns of a `SORT` that stand for keys.
pub fn sort_patterns<'a>(
    spec: &CommandSpec,
    args: &'a [&'a [u8]],
) -> impl Iterator<Item = &'a [u8]> {
    let args = if matches!(spec.name, "sort" | "sort_ro") { args } else { &[] };
    command::sort_options(args).map(|(_, pattern)| pattern).filter(|it| it.contains(&b'*'))
}

/// Whether a command is about all keys of a database, as `KEYS` and `FLUSHALL` are.
pub fn is_about_all_keys(spec: &CommandSpec) -> bool {
    matches!(spec.plan, Plan::Sum | Plan::Keys | Plan::All | Plan::Scan | Plan::RandomKey)
}
