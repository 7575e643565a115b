//! Frames of what clients are told without asking: subscriptions, messages, invalidations.
//!
//! A worker *registers* on each of its links what its clients subscribe to, with how many of them:
//! a node keeps that for as long as the link lives, whether it is a primary or not, so that a new
//! primary knows every subscriber at once. A message travels as [`Message`]: from the publishing
//! worker to the primary of the channel's slot as the body of a read
//! ([`ReadOp::Publish`](super::ReadOp::Publish)), and from there, in the same bytes, once to every
//! link with a receiver.

use super::FrameError;
use crate::ids::{ShardId, Term};
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// What a name stands for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum Topic {
    /// SUBSCRIBE
    Channel = 0,
    /// PSUBSCRIBE
    Pattern = 1,
    /// SSUBSCRIBE
    ShardChannel = 2,
    /// CLIENT TRACKING ON BCAST PREFIX: every change of a key with this prefix is told.
    Prefix = 3,
    /// MONITOR: what the scripts of the worker's clients run is told ([`push_called`]). Without a name.
    Monitor = 4,
    /// CLIENT PAUSE: until it ends nothing expires or is evicted. Without a name.
    Pause = 5,
}

impl Topic {
    /// Every kind, for loops.
    pub const ALL: [Self; 6] = [
        Self::Channel,
        Self::Pattern,
        Self::ShardChannel,
        Self::Prefix,
        Self::Monitor,
        Self::Pause,
    ];

    const fn from_u8(value: u8) -> Option<Self> {
        Some(match value {
            0 => Self::Channel,
            1 => Self::Pattern,
            2 => Self::ShardChannel,
            3 => Self::Prefix,
            4 => Self::Monitor,
            5 => Self::Pause,
            _ => return None,
        })
    }
}

/// How many clients of the worker are subscribed to a name now; 0 ends the registration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Registration<'a> {
    pub topic: Topic,
    pub name: &'a [u8],
    pub clients: u32,
}

impl<'a> Registration<'a> {
    /// Appends the registration to the entries of a frame.
    pub fn encode(&self, out: &mut BytesMut) {
        out.put_u8(self.topic as u8);
        out.put_u32_le(self.clients);
        out.put_u32_le(self.name.len() as u32);
        out.put_slice(self.name);
    }

    /// Takes one registration off the front of a frame's entries.
    pub fn decode(entries: &mut &'a [u8]) -> Result<Self, FrameError> {
        let Some((mut fields, rest)) = entries.split_at_checked(9) else {
            return Err(FrameError::Short);
        };
        let topic = fields.get_u8();
        let topic = Topic::from_u8(topic).ok_or(FrameError::UnknownTopic(topic))?;
        let clients = fields.get_u32_le();
        let len = fields.get_u32_le() as usize;
        let Some((name, rest)) = rest.split_at_checked(len) else { return Err(FrameError::Short) };
        *entries = rest;
        Ok(Self { topic, name, clients })
    }
}

/// Where a message comes from. Receivers deliver each number of a source once, however often a
/// failover had it sent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Source {
    /// PUBLISH: number `number` of a worker (the id of its first session). The numbers below
    /// `oldest` have their answer and are not sent again. `client` tells the worker's clients apart
    /// ([`Source::client_of`]).
    Worker { worker: u64, client: u32, number: u64, oldest: u64 },
    /// A log entry of a shard (transactions, scripts, keyspace events): its `ordinal`th message.
    /// The pairs grow: `index` is the entry's place in the shard's history.
    Log { shard: ShardId, index: u64, ordinal: u64 },
    /// Told once, may be lost or repeated (`keymiss` events).
    Nowhere,
}

impl Source {
    /// What stands for a worker's `connection`th client. It comes again after eight million others.
    pub const fn client_of(connection: u32) -> u32 {
        connection % CLIENT_MAX + 1
    }
}

/// A published message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Message<'a> {
    pub source: Source,
    /// SPUBLISH.
    pub sharded: bool,
    /// It had been sent before.
    pub resent: bool,
    pub channel: &'a [u8],
    pub payload: &'a [u8],
}

/// Set in the source's id for [`Source::Log`].
const SOURCE_LOG: u64 = 1 << 63;
/// Worker ids stay within these bits of the source's id; the client stands above them.
const WORKER_BITS: u32 = 40;
const CLIENT_MAX: u32 = (1 << (63 - WORKER_BITS)) - 1;
const FLAG_SHARDED: u8 = 1 << 0;
const FLAG_RESENT: u8 = 1 << 1;
/// Source, number, oldest (or ordinal), flags, length of the channel's name.
const MESSAGE_HEADER_LEN: usize = 8 + 8 + 8 + 1 + 4;
const FLAGS_AT: usize = 24;

impl<'a> Message<'a> {
    /// Bytes of the encoded message.
    pub fn encoded_len(&self) -> usize {
        MESSAGE_HEADER_LEN + self.channel.len() + self.payload.len()
    }

    pub fn encode(&self, out: &mut impl BufMut) {
        let (id, number, extra) = match self.source {
            Source::Worker { worker, client, number, oldest } => {
                (u64::from(client) << WORKER_BITS | worker, number, oldest)
            }
            Source::Log { shard, index, ordinal } => {
                (SOURCE_LOG | u64::from(shard.0), index, ordinal)
            }
            Source::Nowhere => (0, 0, 0),
        };
        out.put_u64_le(id);
        out.put_u64_le(number);
        out.put_u64_le(extra);
        let sharded = if self.sharded { FLAG_SHARDED } else { 0 };
        out.put_u8(sharded | if self.resent { FLAG_RESENT } else { 0 });
        out.put_u32_le(self.channel.len() as u32);
        out.put_slice(self.channel);
        out.put_slice(self.payload);
    }

    pub fn decode(bytes: &'a [u8]) -> Result<Self, FrameError> {
        let Some((mut fields, rest)) = bytes.split_at_checked(MESSAGE_HEADER_LEN) else {
            return Err(FrameError::Short);
        };
        let (id, number, extra) = (fields.get_u64_le(), fields.get_u64_le(), fields.get_u64_le());
        let flags = fields.get_u8();
        let channel_len = fields.get_u32_le() as usize;
        let Some((channel, payload)) = rest.split_at_checked(channel_len) else {
            return Err(FrameError::Short);
        };
        let source = match id {
            0 => Source::Nowhere,
            id if id & SOURCE_LOG != 0 => {
                Source::Log { shard: ShardId(id as u32), index: number, ordinal: extra }
            }
            id => {
                let (worker, client) = (id & ((1 << WORKER_BITS) - 1), (id >> WORKER_BITS) as u32);
                Source::Worker { worker, client, number, oldest: extra }
            }
        };
        let sharded = flags & FLAG_SHARDED != 0;
        Ok(Self { source, sharded, resent: flags & FLAG_RESENT != 0, channel, payload })
    }

    /// Marks an encoded message as sent before.
    pub fn mark_resent(encoded: &mut [u8]) {
        if let Some(flags) = encoded.get_mut(FLAGS_AT) {
            *flags |= FLAG_RESENT;
        }
    }
}

/// The primary that hands a message out. For one slot it grows with every failover and every move, so that a receiver can
/// tell what was held up on its way, however outdated its own map is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Origin {
    /// The last move that has changed the shard's slots.
    pub slots_epoch: u64,
    pub term: Term,
}

/// Appends a [`Response::Origin`](super::Response::Origin).
pub fn push_origin(out: &mut impl BufMut, origin: Origin) {
    out.put_u32_le(1 + 8 + 8);
    out.put_u8(super::KIND_ORIGIN);
    out.put_u64_le(origin.slots_epoch);
    out.put_u64_le(origin.term.0);
}

/// Appends a message's frame; `encoded` is an encoded [`Message`].
pub fn push_message(out: &mut Vec<u8>, encoded: &[u8]) -> usize {
    out.reserve(5 + encoded.len());
    out.put_u32_le((1 + encoded.len()) as u32);
    out.put_u8(super::KIND_MESSAGE);
    let start = out.len();
    out.put_slice(encoded);
    start
}

/// What a script's user may not use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Denied {
    Command = 0,
    Key = 1,
    Channel = 2,
}

impl Denied {
    /// What is not known is a command.
    pub(super) const fn from_u8(value: u8) -> Self {
        match value {
            1 => Self::Key,
            2 => Self::Channel,
            _ => Self::Command,
        }
    }
}

/// Appends the frame of a command that a script ran.
pub fn push_called(out: &mut Vec<u8>, db: u16, command: &[u8]) {
    out.put_u32_le((1 + 2 + command.len()) as u32);
    out.put_u8(super::KIND_CALLED);
    out.put_u16_le(db);
    out.put_slice(command);
}

/// Appends the frame of a command that a script's user may not run.
pub fn push_denied(out: &mut Vec<u8>, tag: u64, object: Denied, name: &[u8]) {
    out.put_u32_le((1 + 8 + 1 + name.len()) as u32);
    out.put_u8(super::KIND_DENIED);
    out.put_u64_le(tag);
    out.put_u8(object as u8);
    out.put_slice(name);
}

/// How often a script or transaction has run a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NestedCalls {
    /// Its index in the table.
    pub command: u16,
    pub calls: u32,
    /// Those that were answered with an error.
    pub failed: u32,
}

impl NestedCalls {
    const LEN: usize = 2 + 4 + 4;

    /// The elements of a [`Response::NestedCalls`](super::Response::NestedCalls).
    pub fn decode_all(counts: &[u8]) -> impl Iterator<Item = Self> {
        counts.as_chunks::<{ Self::LEN }>().0.iter().map(|element| {
            let mut rest = &element[..];
            Self { command: rest.get_u16_le(), calls: rest.get_u32_le(), failed: rest.get_u32_le() }
        })
    }
}

/// Appends the frame of the commands that a script or transaction has run.
pub fn push_nested_calls(out: &mut Vec<u8>, all: impl ExactSizeIterator<Item = NestedCalls>) {
    out.put_u32_le((1 + all.len() * NestedCalls::LEN) as u32);
    out.put_u8(super::KIND_NESTED_CALLS);
    for NestedCalls { command, calls, failed } in all {
        out.put_u16_le(command);
        out.put_u32_le(calls);
        out.put_u32_le(failed);
    }
}

/// Appends the frame of a request that the slow log has.
pub fn push_slow(out: &mut Vec<u8>, tag: u64, entry: u64) {
    out.put_u32_le(1 + 8 + 8);
    out.put_u8(super::KIND_SLOW);
    out.put_u64_le(tag);
    out.put_u64_le(entry);
}

/// Whose command an entry of a shard's slow log is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SlowClient<'a> {
    pub entry: u64,
    pub addr: &'a [u8],
    pub name: &'a [u8],
}

impl<'a> SlowClient<'a> {
    pub fn encode(&self, out: &mut BytesMut) {
        out.put_u64_le(self.entry);
        out.put_u16_le(self.addr.len() as u16);
        out.put_slice(self.addr);
        out.put_slice(self.name);
    }

    pub fn decode(body: &'a [u8]) -> Option<Self> {
        let (mut fields, rest) = body.split_at_checked(10)?;
        let entry = fields.get_u64_le();
        let (addr, name) = rest.split_at_checked(fields.get_u16_le().into())?;
        Some(Self { entry, addr, name })
    }
}

/// Appends an invalidation. `cause`: the tag of the request that changed the keys, 0 for none.
pub fn push_invalidate(out: &mut Vec<u8>, cause: u64, keys: &[&[u8]]) {
    push_keys(out, super::KIND_INVALIDATE, cause, keys);
}

/// Appends a [`Response::Tracked`](super::Response::Tracked).
pub fn push_tracked(out: &mut Vec<u8>, tag: u64, keys: &[&[u8]]) {
    push_keys(out, super::KIND_TRACKED, tag, keys);
}

fn push_keys(out: &mut Vec<u8>, kind: u8, tag: u64, keys: &[&[u8]]) {
    out.put_u32_le(9 + keys.iter().map(|key| 4 + key.len() as u32).sum::<u32>());
    out.put_u8(kind);
    out.put_u64_le(tag);
    for key in keys {
        out.put_u32_le(key.len() as u32);
        out.put_slice(key);
    }
}

/// The keys of an invalidation: none for "every key".
pub fn invalidated_keys(mut body: Bytes) -> Result<Vec<Bytes>, FrameError> {
    let mut keys = Vec::new();
    while body.has_remaining() {
        if body.len() < 4 {
            return Err(FrameError::Short);
        }
        let len = body.get_u32_le() as usize;
        if body.len() < len {
            return Err(FrameError::Short);
        }
        keys.push(body.split_to(len));
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registrations_round_trip() {
        let all = [
            Registration { topic: Topic::Channel, name: b"news", clients: 3 },
            Registration { topic: Topic::Pattern, name: b"", clients: 0 },
            Registration { topic: Topic::ShardChannel, name: b"x\r\n", clients: u32::MAX },
        ];
        let mut out = BytesMut::new();
        for registration in &all {
            registration.encode(&mut out);
        }
        for cut in 0..out.len() {
            let mut rest = &out[..cut];
            let mut got = 0;
            let error = loop {
                match Registration::decode(&mut rest) {
                    Ok(registration) => {
                        assert_eq!(registration, all[got]);
                        got += 1;
                    }
                    Err(error) => break error,
                }
            };
            assert_eq!(error, FrameError::Short);
        }
        let mut rest = &out[..];
        let got = [(); 3].map(|()| Registration::decode(&mut rest).unwrap());
        assert_eq!(got, all);
        assert!(rest.is_empty());
        let mut wrong = &[9, 0, 0, 0, 0, 0, 0, 0, 0][..];
        assert_eq!(Registration::decode(&mut wrong), Err(FrameError::UnknownTopic(9)));
    }

    #[test]
    fn messages_round_trip() {
        for source in [
            Source::Worker { worker: 7, client: 0, number: 1, oldest: 1 },
            Source::Worker {
                worker: 7,
                client: Source::client_of(CLIENT_MAX - 1),
                number: 1,
                oldest: 1,
            },
            Source::Worker { worker: 7, client: Source::client_of(u32::MAX), number: 1, oldest: 1 },
            Source::Log { shard: ShardId(3), index: 900, ordinal: 2 },
            Source::Nowhere,
        ] {
            let message =
                Message { source, sharded: true, resent: false, channel: b"c", payload: b"hello" };
            let mut out = BytesMut::new();
            message.encode(&mut out);
            assert_eq!(out.len(), message.encoded_len());
            assert_eq!(Message::decode(&out), Ok(message));
            Message::mark_resent(&mut out);
            assert_eq!(Message::decode(&out), Ok(Message { resent: true, ..message }));
            for cut in 0..MESSAGE_HEADER_LEN + 1 {
                assert_eq!(Message::decode(&out[..cut]), Err(FrameError::Short));
            }
        }
    }
}
