//! The link protocol (proxy worker ↔ node) and the command record.
//!
//! A link is one TCP connection between one proxy worker and one node, used for every shard that
//! the node hosts. Frames flow in both directions without waiting; within a link, the requests of
//! one shard are handled in the order sent, answers may come out of order.
//!
//! Every frame is `len: u32` (bytes that follow) `kind: u8` and a body by kind; integers are little
//! endian. A write's body is `shard: u32` and a *command record*; the record's bytes go into the
//! log entry as they are, so neither the proxy's nor the primary's CPU encodes a command twice.
//!
//! Sizes: a frame is at most [`FRAME_LEN_MAX`]; a longer length closes the link.

pub mod push;
mod record;

pub use record::*;

use crate::ids::{InstanceId, NodeId, ShardId, Term, WorkerId};
use crate::slot::Slot;
use crate::topology::Founding;
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The tag of a [`RecordOp::Evict`] whose keys were chosen for having a time to live. Writes ahead of it may take that away.
pub const EVICT_VOLATILE: u64 = 1;

/// Largest frame body: Redis's query buffer limit (1 GiB) would be larger, but no single command
/// may exceed 512 MiB of arguments here; the rest is room for headers.
pub const FRAME_LEN_MAX: usize = 512 * 1024 * 1024 + 64 * 1024;

/// Version of the link protocol and of the record layout.
pub const LINK_VERSION: u16 = 4;
/// The oldest that nodes take, which are upgraded before proxies. It knows no [`Response::Slow`].
pub const LINK_VERSION_MIN: u16 = 3;

/// A read as the proxy sends it; never logged, freely repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadRequest {
    pub shard: ShardId,
    pub flags: u8,
    pub db: u16,
    pub slot: Slot,
    pub tag: u64,
    /// The read waits until this write of the same client is applied: (slot, seq) of the worker's
    /// lane; seq 0 when there is none.
    pub depends_on_slot: Slot,
    pub depends_on_seq: u64,
    /// What to read.
    pub op: ReadOp,
    /// [`ReadOp::Command`]: one command as a RESP array. [`ReadOp::WatchVersions`]: RESP array of keys.
    pub body: Bytes,
}

/// Kinds of reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum ReadOp {
    /// A read-only command.
    Command = 0,
    /// WATCH: the answer's payload is per key `index: u32, version: u64` ([`Watch`]).
    WatchVersions = 1,
    /// PUBLISH. Body: an encoded [`push::Message`]. The answer's payload is how many clients
    /// receive it, as a RESP integer.
    Publish = 2,
    /// Whose command an entry of the slow log is. Body: an encoded [`push::SlowClient`].
    NameSlow = 3,
    /// A step of a read over several shards. Body: a [`Question`](crate::snapshot_read::Question).
    Snapshot = 4,
}

impl ReadOp {
    pub const fn from_u8(value: u8) -> Option<Self> {
        Some(match value {
            0 => Self::Command,
            1 => Self::WatchVersions,
            2 => Self::Publish,
            3 => Self::NameSlow,
            4 => Self::Snapshot,
            _ => return None,
        })
    }
}

/// What a proxy worker sends to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// First frame of a link. `secret` is the cluster's internal secret.
    Hello {
        version: u16,
        cluster_id: [u8; 16],
        secret: [u8; 32],
        worker: WorkerId,
        /// Whose sentinels gave the worker its id.
        founding: Founding,
        /// Whom the worker means; 0: not said. The address of a dead node may lead to another one.
        node: NodeId,
        /// Asks for [`Response::NestedCalls`].
        nested_calls: bool,
        /// Asks for [`Response::Tracked`].
        tracked_keys: bool,
        /// The only one whose shards, channels and clients the link is about.
        instance: InstanceId,
    },
    /// `record` is the encoded header and body ([`RecordHeader`]), not decoded here.
    Write {
        shard: ShardId,
        record: Bytes,
    },
    Read(ReadRequest),
    /// Answered at once by the node's network thread: tells a live link from a stuck one.
    Ping {
        nonce: u64,
    },
    /// The worker's proxy has seen the state of this moment on some shard: the writes that follow get no earlier
    /// one. The first of a link asks for [`Response::Moment`]s.
    After {
        unix_ms: u64,
    },
    /// What the worker's clients are subscribed to, from now on: [`push::Registration`]s, answered
    /// by [`Response::Registered`]. Kept as long as the link lives.
    Register {
        number: u64,
        entries: Bytes,
    },
}

/// How an answer ends a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum AnswerStatus {
    /// Payload: the reply in RESP, for the client as it is.
    Reply = 0,
    /// This node is not, or no longer, the shard's primary. A write that it had proposed before it
    /// lost the leadership may still be committed: only the same lane and seq make sending it again
    /// safe. Payload: `term: u64, leader_node: u64` (0: unknown).
    NotPrimary = 1,
    /// `seq` was beyond the lane's next; not executed. Payload: `next: u64`.
    Gap = 2,
    /// The lane is unknown and seq is not 1, or the worker is retired; not executed *now*.
    SessionExpired = 3,
    /// Not executed, seq not used, because others have to come first. Send again later; or, if the payload is
    /// [`BUSY_SCRIPT`] or [`BUSY_FUNCTION`], give the client that.
    Busy = 4,
    /// A slot is frozen by a move, or the request was routed by a map that is not the shard's; not executed, seq not
    /// used. Send again, where the topology says then.
    Moving = 5,
    /// [`ReadOp::WatchVersions`]: payload as said there.
    WatchVersions = 7,
    /// The command blocks: it is registered in the state machine, the final answer comes later
    /// under the same tag. Payload: empty.
    Blocked = 8,
}

impl AnswerStatus {
    pub const fn from_u8(value: u8) -> Option<Self> {
        Some(match value {
            0 => Self::Reply,
            1 => Self::NotPrimary,
            2 => Self::Gap,
            3 => Self::SessionExpired,
            4 => Self::Busy,
            5 => Self::Moving,
            7 => Self::WatchVersions,
            8 => Self::Blocked,
            _ => return None,
        })
    }
}

/// What a node sends to a proxy worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// Accepts a Hello.
    HelloOk { node: NodeId },
    /// Refuses a Hello and closes. Text for the log.
    HelloRefused { reason: Bytes },
    /// Ends (or, with [`AnswerStatus::Blocked`], marks) the request with this tag.
    Answer { tag: u64, status: AnswerStatus, payload: Bytes },
    /// Sent when this node starts to serve the shard as primary, and for each such shard after
    /// HelloOk.
    PrimaryIs { shard: ShardId, term: Term, node: NodeId },
    /// From the primary of a shard: whether it refuses writes because the disks are full. It does not when
    /// it becomes primary.
    OutOfRoom { shard: ShardId, out: bool },
    /// With the nonce 0 it answers no ping: more of a long frame has come.
    Pong { nonce: u64 },
    /// Everything published from now on reaches what [`Request::Register`] of this number named.
    Registered { number: u64 },
    /// The node acts by this version of the cluster's metadata: settings of it hold for whatever it
    /// is sent from now on.
    Follows { version: u64 },
    /// What follows may tell of log entries up to this moment.
    Moment { unix_ms: u64 },
    /// Who hands out the message that comes next. Only ahead of those of `PUBLISH`.
    Origin(push::Origin),
    /// An encoded [`push::Message`].
    Message { message: Bytes },
    /// A script of one of the worker's clients ran this command (a RESP array) on that database. Sent after it
    /// registered [`push::Topic::Monitor`].
    Called { db: u16, command: Bytes },
    /// A script ran for a user who may not do all that it does; sent ahead of the answer to the request with this
    /// tag.
    Denied {
        tag: u64,
        /// The command's name, the key or the channel.
        object: push::Denied,
        name: Bytes,
    },
    /// The shard's slow log has the request with this tag, which was just answered; its client's address and name
    /// are missing ([`ReadOp::NameSlow`]).
    Slow { tag: u64, entry: u64 },
    /// What a script or transaction of one of the worker's clients has run: [`push::NestedCalls`].
    NestedCalls { counts: Bytes },
    /// Keys that changed since the worker read them with [`flags::TRACK`], or under a registered
    /// prefix: the tag of the request that changed them (`u64`, 0 for none), then the keys
    /// ([`push::invalidated_keys`]); no key: any may have changed.
    Invalidate { keys: Bytes },
    /// A script or transaction with [`flags::TRACK`] was executed, and the primary remembers the keys that it has read.
    /// Laid out as [`Self::Invalidate`], and sent ahead of the request's answer, in order with its own invalidations.
    /// Only on links that have asked for it.
    Tracked { keys: Bytes },
}

/// A frame that cannot be understood; the link is closed.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum FrameError {
    #[error("frame of {0} bytes is over the limit")]
    TooLong(usize),
    #[error("frame ends early")]
    Short,
    #[error("unknown frame kind {0}")]
    UnknownKind(u8),
    #[error("unknown record op {0}")]
    UnknownRecordOp(u8),
    #[error("unknown answer status {0}")]
    UnknownStatus(u8),
    #[error("unknown read op {0}")]
    UnknownReadOp(u8),
    #[error("unknown topic {0}")]
    UnknownTopic(u8),
    #[error("slot {0} out of range")]
    SlotOutOfRange(u16),
    #[error("unknown batch version {0}")]
    UnknownBatchVersion(u8),
}

const KIND_HELLO: u8 = 1;
const KIND_WRITE: u8 = 2;
const KIND_READ: u8 = 3;
const KIND_PING: u8 = 4;
const KIND_REGISTER: u8 = 5;
const KIND_AFTER: u8 = 6;
const KIND_HELLO_OK: u8 = 65;
const KIND_HELLO_REFUSED: u8 = 66;
const KIND_ANSWER: u8 = 67;
const KIND_PRIMARY_IS: u8 = 68;
const KIND_PONG: u8 = 69;
const KIND_REGISTERED: u8 = 70;
const KIND_MESSAGE: u8 = 71;
const KIND_INVALIDATE: u8 = 72;
const KIND_FOLLOWS: u8 = 73;
const KIND_CALLED: u8 = 74;
const KIND_OUT_OF_ROOM: u8 = 75;
const KIND_DENIED: u8 = 76;
const KIND_SLOW: u8 = 77;
const KIND_MOMENT: u8 = 78;
const KIND_ORIGIN: u8 = 79;
const KIND_NESTED_CALLS: u8 = 80;
const KIND_TRACKED: u8 = 81;

/// Bytes of an answer frame before its payload.
pub const ANSWER_PREFIX_LEN: usize = 4 + 1 + 8 + 1;
const READ_HEADER_LEN: usize = 1 + 4 + 1 + 1 + 2 + 2 + 2 + 8 + 8;

/// Appends a write frame's prefix and record header; the caller appends `header.body_len` bytes.
pub fn begin_write(shard: ShardId, header: &RecordHeader, out: &mut BytesMut) {
    out.put_u32_le((1 + 4 + RECORD_HEADER_LEN + header.body_len as usize) as u32);
    out.put_u8(KIND_WRITE);
    out.put_u32_le(shard.0);
    header.encode(out);
}

/// Appends an answer frame's prefix; the caller appends `payload_len` bytes.
pub fn begin_answer(tag: u64, status: AnswerStatus, payload_len: usize, out: &mut BytesMut) {
    out.put_u32_le((1 + 8 + 1 + payload_len) as u32);
    out.put_u8(KIND_ANSWER);
    out.put_u64_le(tag);
    out.put_u8(status as u8);
}

/// Appends a [`Response::Moment`].
pub fn put_moment(unix_ms: u64, out: &mut impl BufMut) {
    put_number(KIND_MOMENT, unix_ms, out);
}

/// From what follows a hello's `node`. Proxies that know no instances end before it.
fn instance_of_hello(rest: &[u8]) -> InstanceId {
    let id = rest.get(9..).and_then(<[u8]>::first_chunk);
    id.map_or(InstanceId::DEFAULT, |id| InstanceId(u32::from_le_bytes(*id)))
}

/// Appends a frame whose body is one number.
fn put_number(kind: u8, number: u64, out: &mut impl BufMut) {
    out.put_u32_le(1 + 8);
    out.put_u8(kind);
    out.put_u64_le(number);
}

impl ReadRequest {
    /// Appends the frame's prefix; the caller appends `body_len` bytes (self.body is not written).
    pub fn begin(&self, body_len: usize, out: &mut BytesMut) {
        out.put_u32_le((READ_HEADER_LEN + body_len) as u32);
        out.put_u8(KIND_READ);
        out.put_u32_le(self.shard.0);
        out.put_u8(self.flags);
        out.put_u8(self.op as u8);
        out.put_u16_le(self.db);
        out.put_u16_le(self.slot.get());
        out.put_u16_le(self.depends_on_slot.get());
        out.put_u64_le(self.depends_on_seq);
        out.put_u64_le(self.tag);
    }
}

impl Request {
    pub fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Hello {
                version,
                cluster_id,
                secret,
                worker,
                founding,
                node,
                nested_calls,
                tracked_keys,
                instance,
            } => {
                out.put_u32_le(1 + 2 + 16 + 32 + 8 + 1 + 8 + 8 + 8 + 1 + 4);
                out.put_u8(KIND_HELLO);
                out.put_u16_le(*version);
                out.put_slice(cluster_id);
                out.put_slice(secret);
                out.put_u64_le(worker.0);
                // Nodes of the release ea595525 send no `Response::Origin` without it.
                out.put_u8(1);
                out.put_u64_le(founding.0);
                out.put_u64_le(node.0);
                out.put_u64_le((*nested_calls).into());
                out.put_u8((*tracked_keys).into());
                out.put_u32_le(instance.0);
            }
            Self::Write { shard, record } => {
                out.put_u32_le((1 + 4 + record.len()) as u32);
                out.put_u8(KIND_WRITE);
                out.put_u32_le(shard.0);
                out.put_slice(record);
            }
            Self::Read(read) => {
                read.begin(read.body.len(), out);
                out.put_slice(&read.body);
            }
            Self::Ping { nonce } => put_number(KIND_PING, *nonce, out),
            Self::After { unix_ms } => put_number(KIND_AFTER, *unix_ms, out),
            Self::Register { number, entries } => {
                out.put_u32_le((1 + 8 + entries.len()) as u32);
                out.put_u8(KIND_REGISTER);
                out.put_u64_le(*number);
                out.put_slice(entries);
            }
        }
    }

    /// Takes one frame off the front of `bytes`; `None` when more bytes are needed.
    pub fn decode(bytes: &mut BytesMut) -> Result<Option<Self>, FrameError> {
        let Some(mut body) = take_frame(bytes)? else { return Ok(None) };
        let kind = take::<1>(&mut body)?[0];
        Ok(Some(match kind {
            KIND_HELLO => Self::Hello {
                version: u16::from_le_bytes(take(&mut body)?),
                cluster_id: take(&mut body)?,
                secret: take(&mut body)?,
                worker: WorkerId(u64::from_le_bytes(take(&mut body)?)),
                founding: take::<1>(&mut body)
                    .and_then(|_| take(&mut body))
                    .map(u64::from_le_bytes)
                    .map(Founding)?,
                node: NodeId(u64::from_le_bytes(take(&mut body)?)),
                // Proxies of the release ea595525 end before this field.
                nested_calls: body.starts_with(&1u64.to_le_bytes()),
                // Those of the bridge end before this one.
                tracked_keys: body.get(8) == Some(&1),
                instance: instance_of_hello(&body),
            },
            KIND_WRITE => {
                let shard = ShardId(u32::from_le_bytes(take(&mut body)?));
                let header = RecordHeader::decode(&body)?;
                if body.len() != RECORD_HEADER_LEN + header.body_len as usize {
                    return Err(FrameError::Short);
                }
                Self::Write { shard, record: body }
            }
            KIND_READ => Self::Read(ReadRequest {
                shard: ShardId(u32::from_le_bytes(take(&mut body)?)),
                flags: take::<1>(&mut body)?[0],
                op: read_op(take::<1>(&mut body)?[0])?,
                db: u16::from_le_bytes(take(&mut body)?),
                slot: take_slot(&mut body)?,
                depends_on_slot: take_slot(&mut body)?,
                depends_on_seq: u64::from_le_bytes(take(&mut body)?),
                tag: u64::from_le_bytes(take(&mut body)?),
                body,
            }),
            KIND_PING => Self::Ping { nonce: u64::from_le_bytes(take(&mut body)?) },
            KIND_AFTER => Self::After { unix_ms: u64::from_le_bytes(take(&mut body)?) },
            KIND_REGISTER => {
                Self::Register { number: u64::from_le_bytes(take(&mut body)?), entries: body }
            }
            other => return Err(FrameError::UnknownKind(other)),
        }))
    }
}

impl Response {
    pub fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::HelloOk { node } => put_number(KIND_HELLO_OK, node.0, out),
            Self::HelloRefused { reason } => {
                out.put_u32_le((1 + reason.len()) as u32);
                out.put_u8(KIND_HELLO_REFUSED);
                out.put_slice(reason);
            }
            Self::Answer { tag, status, payload } => {
                begin_answer(*tag, *status, payload.len(), out);
                out.put_slice(payload);
            }
            Self::PrimaryIs { shard, term, node } => {
                out.put_u32_le(1 + 4 + 8 + 8);
                out.put_u8(KIND_PRIMARY_IS);
                out.put_u32_le(shard.0);
                out.put_u64_le(term.0);
                out.put_u64_le(node.0);
            }
            Self::OutOfRoom { shard, out: is_out } => {
                out.put_u32_le(1 + 4 + 1);
                out.put_u8(KIND_OUT_OF_ROOM);
                out.put_u32_le(shard.0);
                out.put_u8((*is_out).into());
            }
            Self::Pong { nonce } => put_number(KIND_PONG, *nonce, out),
            Self::Follows { version } => put_number(KIND_FOLLOWS, *version, out),
            Self::Registered { number } => put_number(KIND_REGISTERED, *number, out),
            Self::Moment { unix_ms } => put_moment(*unix_ms, out),
            Self::Called { db, command } => {
                out.put_u32_le((1 + 2 + command.len()) as u32);
                out.put_u8(KIND_CALLED);
                out.put_u16_le(*db);
                out.put_slice(command);
            }
            Self::Denied { tag, object, name } => {
                out.put_u32_le((1 + 8 + 1 + name.len()) as u32);
                out.put_u8(KIND_DENIED);
                out.put_u64_le(*tag);
                out.put_u8(*object as u8);
                out.put_slice(name);
            }
            Self::Origin(origin) => push::push_origin(out, *origin),
            Self::NestedCalls { counts } => {
                out.put_u32_le((1 + counts.len()) as u32);
                out.put_u8(KIND_NESTED_CALLS);
                out.put_slice(counts);
            }
            Self::Slow { tag, entry } => {
                out.put_u32_le(1 + 8 + 8);
                out.put_u8(KIND_SLOW);
                out.put_u64_le(*tag);
                out.put_u64_le(*entry);
            }
            Self::Message { message: body }
            | Self::Invalidate { keys: body }
            | Self::Tracked { keys: body } => {
                out.put_u32_le((1 + body.len()) as u32);
                out.put_u8(match self {
                    Self::Message { .. } => KIND_MESSAGE,
                    Self::Invalidate { .. } => KIND_INVALIDATE,
                    _ => KIND_TRACKED,
                });
                out.put_slice(body);
            }
        }
    }

    /// Takes one frame off the front of `bytes`; `None` when more bytes are needed.
    pub fn decode(bytes: &mut BytesMut) -> Result<Option<Self>, FrameError> {
        let Some(mut body) = take_frame(bytes)? else { return Ok(None) };
        let kind = take::<1>(&mut body)?[0];
        Ok(Some(match kind {
            KIND_HELLO_OK => Self::HelloOk { node: NodeId(u64::from_le_bytes(take(&mut body)?)) },
            KIND_HELLO_REFUSED => Self::HelloRefused { reason: body },
            KIND_ANSWER => {
                let tag = u64::from_le_bytes(take(&mut body)?);
                let status = take::<1>(&mut body)?[0];
                let status =
                    AnswerStatus::from_u8(status).ok_or(FrameError::UnknownStatus(status))?;
                Self::Answer { tag, status, payload: body }
            }
            KIND_PRIMARY_IS => Self::PrimaryIs {
                shard: ShardId(u32::from_le_bytes(take(&mut body)?)),
                term: Term(u64::from_le_bytes(take(&mut body)?)),
                node: NodeId(u64::from_le_bytes(take(&mut body)?)),
            },
            KIND_OUT_OF_ROOM => Self::OutOfRoom {
                shard: ShardId(u32::from_le_bytes(take(&mut body)?)),
                out: take::<1>(&mut body)?[0] != 0,
            },
            KIND_PONG => Self::Pong { nonce: u64::from_le_bytes(take(&mut body)?) },
            KIND_FOLLOWS => Self::Follows { version: u64::from_le_bytes(take(&mut body)?) },
            KIND_REGISTERED => Self::Registered { number: u64::from_le_bytes(take(&mut body)?) },
            KIND_MOMENT => Self::Moment { unix_ms: u64::from_le_bytes(take(&mut body)?) },
            KIND_ORIGIN => Self::Origin(push::Origin {
                slots_epoch: u64::from_le_bytes(take(&mut body)?),
                term: Term(u64::from_le_bytes(take(&mut body)?)),
            }),
            KIND_MESSAGE => Self::Message { message: body },
            KIND_CALLED => Self::Called { db: u16::from_le_bytes(take(&mut body)?), command: body },
            KIND_DENIED => Self::Denied {
                tag: u64::from_le_bytes(take(&mut body)?),
                object: push::Denied::from_u8(take::<1>(&mut body)?[0]),
                name: body,
            },
            KIND_SLOW => Self::Slow {
                tag: u64::from_le_bytes(take(&mut body)?),
                entry: u64::from_le_bytes(take(&mut body)?),
            },
            KIND_NESTED_CALLS => Self::NestedCalls { counts: body },
            KIND_INVALIDATE => Self::Invalidate { keys: body },
            KIND_TRACKED => Self::Tracked { keys: body },
            other => return Err(FrameError::UnknownKind(other)),
        }))
    }
}

/// A request that borrows its bytes: for the node, which reads many frames from one buffer and
/// must not count references once per frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestRef<'a> {
    Hello {
        version: u16,
        cluster_id: &'a [u8; 16],
        secret: &'a [u8; 32],
        worker: WorkerId,
        founding: Founding,
        node: NodeId,
        nested_calls: bool,
        tracked_keys: bool,
        instance: InstanceId,
    },
    /// `record` is a whole record: header and body.
    Write {
        shard: ShardId,
        record: &'a [u8],
    },
    /// The fields are those of [`ReadRequest`].
    Read {
        shard: ShardId,
        header: ReadHeader,
        body: &'a [u8],
    },
    Ping {
        nonce: u64,
    },
    After {
        unix_ms: u64,
    },
    Register {
        number: u64,
        entries: &'a [u8],
    },
}

/// An answer that borrows its bytes: for the proxy, which reads many from one buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AnswerRef<'a> {
    pub tag: u64,
    pub status: AnswerStatus,
    pub payload: &'a [u8],
}

impl<'a> AnswerRef<'a> {
    /// The answer at the front of `bytes`, and how long its frame is; `None` if what is there is
    /// not whole or another kind of frame ([`Response::decode`] is for those).
    pub fn decode(bytes: &'a [u8]) -> Result<Option<(Self, usize)>, FrameError> {
        let Some(prefix) = bytes.first_chunk::<ANSWER_PREFIX_LEN>() else { return Ok(None) };
        let [len @ .., _, _, _, _, _, _, _, _, _, _] = *prefix;
        let len = u32::from_le_bytes(len) as usize;
        if prefix[4] != KIND_ANSWER || len > FRAME_LEN_MAX || bytes.len() < 4 + len {
            return Ok(None);
        }
        let payload = bytes.get(ANSWER_PREFIX_LEN..4 + len).ok_or(FrameError::Short)?;
        let mut fields = &prefix[5..];
        let tag = fields.get_u64_le();
        let status = fields.get_u8();
        let status = AnswerStatus::from_u8(status).ok_or(FrameError::UnknownStatus(status))?;
        Ok(Some((Self { tag, status, payload }, 4 + len)))
    }
}

/// [`ReadRequest`] without shard and body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadHeader {
    pub flags: u8,
    pub db: u16,
    pub slot: Slot,
    pub tag: u64,
    pub depends_on_slot: Slot,
    pub depends_on_seq: u64,
    pub op: ReadOp,
}

/// How many bytes at the front of `bytes` are whole frames.
pub fn whole_frames_len(bytes: &[u8]) -> Result<usize, FrameError> {
    let mut end = 0;
    while let Some(len) = bytes[end..].first_chunk::<4>() {
        let len = u32::from_le_bytes(*len) as usize;
        if len > FRAME_LEN_MAX {
            return Err(FrameError::TooLong(len));
        }
        if bytes.len() - end < 4 + len {
            break;
        }
        end += 4 + len;
    }
    Ok(end)
}

impl<'a> RequestRef<'a> {
    /// Reads the whole frame at the front of `bytes`; also how long the frame is.
    pub fn decode(bytes: &'a [u8]) -> Result<(Self, usize), FrameError> {
        let mut rest = bytes;
        let len = u32::from_le_bytes(*take_ref(&mut rest)?) as usize;
        let mut body = rest.get(..len).ok_or(FrameError::Short)?;
        let [kind] = *take_ref::<1>(&mut body)?;
        let request = match kind {
            KIND_HELLO => Self::Hello {
                version: u16::from_le_bytes(*take_ref(&mut body)?),
                cluster_id: take_ref(&mut body)?,
                secret: take_ref(&mut body)?,
                worker: WorkerId(u64::from_le_bytes(*take_ref(&mut body)?)),
                founding: take_ref::<1>(&mut body)
                    .and_then(|_| take_ref(&mut body).copied())
                    .map(u64::from_le_bytes)
                    .map(Founding)?,
                node: NodeId(u64::from_le_bytes(*take_ref(&mut body)?)),
                // Proxies of the release ea595525 end before this field.
                nested_calls: body.starts_with(&1u64.to_le_bytes()),
                // Those of the bridge end before this one.
                tracked_keys: body.get(8) == Some(&1),
                instance: instance_of_hello(body),
            },
            KIND_WRITE => {
                let shard = ShardId(u32::from_le_bytes(*take_ref(&mut body)?));
                let header = RecordHeader::decode(body)?;
                if body.len() != RECORD_HEADER_LEN + header.body_len as usize {
                    return Err(FrameError::Short);
                }
                Self::Write { shard, record: body }
            }
            KIND_READ => {
                let fields: &[u8; READ_HEADER_LEN - 1] = take_ref(&mut body)?;
                let (shard, header) = ReadHeader::decode(fields)?;
                Self::Read { shard, header, body }
            }
            KIND_PING => Self::Ping { nonce: u64::from_le_bytes(*take_ref(&mut body)?) },
            KIND_AFTER => Self::After { unix_ms: u64::from_le_bytes(*take_ref(&mut body)?) },
            KIND_REGISTER => {
                Self::Register { number: u64::from_le_bytes(*take_ref(&mut body)?), entries: body }
            }
            other => return Err(FrameError::UnknownKind(other)),
        };
        Ok((request, 4 + len))
    }
}

impl ReadHeader {
    fn decode(mut fields: &[u8]) -> Result<(ShardId, Self), FrameError> {
        let shard = ShardId(fields.get_u32_le());
        let flags = fields.get_u8();
        let op = read_op(fields.get_u8())?;
        let header = Self {
            flags,
            op,
            db: fields.get_u16_le(),
            slot: slot_of(fields.get_u16_le())?,
            depends_on_slot: slot_of(fields.get_u16_le())?,
            depends_on_seq: fields.get_u64_le(),
            tag: fields.get_u64_le(),
        };
        Ok((shard, header))
    }
}

fn read_op(value: u8) -> Result<ReadOp, FrameError> {
    ReadOp::from_u8(value).ok_or(FrameError::UnknownReadOp(value))
}

fn take_ref<'a, const N: usize>(bytes: &mut &'a [u8]) -> Result<&'a [u8; N], FrameError> {
    let (taken, rest) = bytes.split_first_chunk::<N>().ok_or(FrameError::Short)?;
    *bytes = rest;
    Ok(taken)
}

/// Takes a whole frame (without its length) off the front, once it is all there.
fn take_frame(bytes: &mut BytesMut) -> Result<Option<Bytes>, FrameError> {
    let Some(len) = bytes.first_chunk::<4>() else { return Ok(None) };
    let len = u32::from_le_bytes(*len) as usize;
    if len > FRAME_LEN_MAX {
        return Err(FrameError::TooLong(len));
    }
    if bytes.len() < 4 + len {
        bytes.reserve(4 + len - bytes.len());
        return Ok(None);
    }
    bytes.advance(4);
    Ok(Some(bytes.split_to(len).freeze()))
}

fn take<const N: usize>(body: &mut Bytes) -> Result<[u8; N], FrameError> {
    let taken = *body.first_chunk::<N>().ok_or(FrameError::Short)?;
    body.advance(N);
    Ok(taken)
}

fn take_slot(body: &mut Bytes) -> Result<Slot, FrameError> {
    slot_of(u16::from_le_bytes(take(body)?))
}

#[inline]
fn slot_of(value: u16) -> Result<Slot, FrameError> {
    Slot::new(value).ok_or(FrameError::SlotOutOfRange(value))
}

#[cfg(test)]
mod tests;
