//! The command record, and the batch of records that is a log entry's payload.

use super::{FrameError, slot_of};
use crate::ids::{LogIndex, WorkerId};
use crate::slot::Slot;
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// Bytes of a command record before its body.
pub const RECORD_HEADER_LEN: usize = 48;

/// What a record asks the state machine to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum RecordOp {
    /// Body: one command as a RESP array of bulk strings.
    Command = 0,
    /// MULTI/EXEC. Body: `watch_count: u16`, then per watch `index: u32, version: u64` (see
    /// [`Watch`]), then `command_count: u32`, then each command as a RESP array.
    Exec = 1,
    /// Ends the wait of a blocked command of the same lane. Body: `seq: u64` of the blocked command,
    /// `reason: u8` ([`UnblockReason`]). Proposed by the primary on time-out (worker 0, the lane's
    /// worker in `tag`), or by the proxy worker when its client went away or was unblocked; and by
    /// the worker with [`UnblockReason::Gone`] once it has the final answer of a command that had
    /// been answered [`AnswerStatus::Blocked`], so that the kept reply can be forgotten.
    Unblock = 2,
    /// Deletes keys whose time has come. Body: RESP array of keys. Each is deleted only if its
    /// expiry is at or before the entry's time. Worker 0. A name of 1 KiB or more is abbreviated,
    /// here and in the other records that delete: to 1,008 bytes of it, `length: u64` and `hash: u64`.
    Expire = 3,
    /// Deletes keys to free memory. Body: RESP array of keys. Worker 0.
    Evict = 4,
    /// Drops every lane of some workers and refuses them from now on. Body: `first: u64, last: u64`. Worker 0.
    RetireWorker = 5,
    /// Nothing; moves the cluster time forward. Empty body. Worker 0.
    Tick = 6,
    /// The clock was set: from now on it is so far ahead of the entries' time. Body: `ms: i64`.
    /// Worker 0.
    SetClock = 7,
    /// Every replica takes a digest of a part of its state. Body: `db: u16, slot: u16, cursor: u64`, where it
    /// begins, `elements: u32`, about how much it is. Worker 0.
    Audit = 8,
    /// The group goes on after it lost entries that were answered: drops all lanes and refuses their
    /// workers from now on, and changes every version that WATCH compares. Empty body. Worker 0.
    Recover = 9,
    /// Encodings or scripts have other limits from now on, or there are more databases. Body: the limits as the engine writes them. Worker 0.
    SetLimits = 10,
    /// A record is not to be executed, on any replica: it ended those that tried. Alone in its entry, which
    /// [`sets_aside`] knows. Body: [`SetAside`]. Worker 0.
    SetAside = 11,
    /// Deletes fields of a hash whose time has come. Body: RESP array of the key and the fields. Each is
    /// deleted only if it is due at the entry's time. Worker 0.
    ExpireFields = 12,
    /// A step of a move of slots. Body: [`crate::v1::MoveStep`]. Worker 0.
    MoveSlots = 13,
    /// What a primary did for a request that is not logged as it came. Body: `engine/src/effects.rs`. Worker 0 for
    /// waiters that the record before it woke.
    Effects = 14,
    /// A request ended the primary that executed it, and the next is to refuse it. Body: `id: u64`, a hash of its lane
    /// and seq. Worker 0.
    Quarantine = 15,
    /// The rounds of a transaction over shards. Their bodies are the messages of these names in [`crate::transaction`], and
    /// they are logged as effects.
    Lock = 16,
    Commit = 17,
    Settle = 18,
}

impl RecordOp {
    /// Whether it is a round of a transaction over shards.
    pub fn is_round(self) -> bool {
        matches!(self, Self::Lock | Self::Commit | Self::Settle)
    }

    /// Whether it brings a client's commands, and so may be refused or deferred for want of room.
    pub fn has_commands(self) -> bool {
        matches!(self, Self::Command | Self::Exec | Self::Lock | Self::Commit)
    }

    pub const fn from_u8(value: u8) -> Option<Self> {
        Some(match value {
            0 => Self::Command,
            1 => Self::Exec,
            2 => Self::Unblock,
            3 => Self::Expire,
            4 => Self::Evict,
            5 => Self::RetireWorker,
            6 => Self::Tick,
            7 => Self::SetClock,
            8 => Self::Audit,
            9 => Self::Recover,
            10 => Self::SetLimits,
            11 => Self::SetAside,
            12 => Self::ExpireFields,
            13 => Self::MoveSlots,
            14 => Self::Effects,
            15 => Self::Quarantine,
            16 => Self::Lock,
            17 => Self::Commit,
            18 => Self::Settle,
            _ => return None,
        })
    }
}

/// Why a blocked command stops waiting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum UnblockReason {
    /// Its timeout passed: answered as Redis does (null).
    Timeout = 0,
    /// `CLIENT UNBLOCK id ERROR`: answered `-UNBLOCKED client unblocked via CLIENT UNBLOCK`.
    Error = 1,
    /// The client is gone: no answer is kept.
    Gone = 2,
    /// `CLIENT UNBLOCK id [TIMEOUT]`: answered as if the timeout had passed, whenever that is.
    Released = 3,
    /// Its worker has no link to the primary: it takes nothing until it is sent again. The body goes on with
    /// `tag: u64`, the sending that is meant.
    Suspended = 4,
}

/// Flags of records and read requests.
pub mod flags {
    /// Encode the reply as RESP3.
    pub const RESP3: u8 = 1 << 0;
    /// The command has no key; `slot` only names the lane (slot 0 by convention).
    pub const KEYLESS: u8 = 1 << 1;
    /// Set by the primary, which has put the text of an error in the place of the body: whatever the record wanted is
    /// answered with that. (An empty text: [`super::OUT_OF_ROOM`].)
    pub const REFUSED: u8 = 1 << 2;
    /// Of reads, which never have [`OUT_OF_MEMORY`]: their client waits for no earlier answer, so they can overtake none.
    pub const FIRST: u8 = OUT_OF_MEMORY;
    /// Set by the primary before it proposes the record: memory is short and nothing can be evicted,
    /// so commands that need memory are answered with an error. Part of the record, for every
    /// replica must decide alike.
    pub const OUT_OF_MEMORY: u8 = 1 << 3;
    /// Scripts may touch only keys of the slots that the keys they are given have: keys of other slots may
    /// live on other shards.
    pub const OWN_SLOTS: u8 = 1 << 4;
    /// This read was sent before ([`super::ReadOp::Publish`]).
    pub const RESENT: u8 = 1 << 5;
    /// Of records, set as [`OUT_OF_MEMORY`] is: too few replicas follow, so commands that write are answered
    /// with an error.
    pub const NO_REPLICAS: u8 = RESENT;
    /// The keys that this read, script or transaction reads are remembered for the worker: it is told when one changes.
    pub const TRACK: u8 = 1 << 6;
    /// Of reads, which never have [`REFUSED`]: what DUMP writes is for Valkey, where the formats differ.
    pub const VALKEY: u8 = REFUSED;
    /// CLIENT NO-TOUCH: the command's look-ups are no uses of the keys (LRU, LFU).
    pub const NO_TOUCH: u8 = 1 << 7;
}

/// Header of a command record. The layout, in order: op u8, flags u8, db u16, slot u16, slot of `after` with
/// [`HAS_PREDECESSOR`] u16, worker u64, seq u64, first_unacked u64, tag u64, body_len u32, seq of `after` u32.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecordHeader {
    pub op: RecordOp,
    /// Of [`flags`].
    pub flags: u8,
    /// Logical database.
    pub db: u16,
    /// The slot of the (first) key, and with `worker` the lane.
    pub slot: Slot,
    pub worker: WorkerId,
    /// Position in the lane, from 1. 0 for records of [`WorkerId::SHARD`], which have no lane.
    pub seq: u64,
    /// The smallest seq of this lane that the worker has not got an answer of; an answer
    /// [`AnswerStatus::Blocked`] counts. Kept replies below it are forgotten, except those of
    /// commands that blocked, which are kept until an [`RecordOp::Unblock`] names them.
    pub first_unacked: u64,
    /// The write that its client sent before it, if that one has no answer yet and is in another lane: this
    /// record is not executed before that one.
    pub after: Option<Predecessor>,
    /// Opaque to the state machine; comes back in the answer.
    pub tag: u64,
    pub body_len: u32,
}

/// A write of the same worker, by its lane and its place there.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Predecessor {
    pub slot: Slot,
    /// The low bits of its seq: a lane never has so many records under way that they would not do.
    pub seq: u32,
}

/// Tells the slot of a [`Predecessor`] from none.
const HAS_PREDECESSOR: u16 = 1 << 15;

impl Predecessor {
    /// Whether it was executed, in a lane that expects `next`.
    pub fn is_before(self, next: u64) -> bool {
        (next as u32).wrapping_sub(self.seq) as i32 > 0
    }
}

/// Where the flags stand in an encoded [`RecordHeader`].
pub const RECORD_FLAGS_AT: usize = 1;

/// Payloads of an answer [`AnswerStatus::Busy`] from a shard whose script or function has run for long: Redis's errors.
pub const BUSY_SCRIPT: &str =
    "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";
pub const BUSY_FUNCTION: &str =
    "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.";

/// The error for a request that is not tried again.
pub const POISONED: &str =
    "ERR This command was not executed: it ended the processes that tried to";

/// What a client is told when the disks are full: Redis's words for it.
pub const OUT_OF_ROOM: &str = "MISCONF Errors writing to the AOF file: No space left on device";

impl RecordHeader {
    /// Whether it is a client's command or transaction.
    #[inline]
    pub fn is_command(&self) -> bool {
        self.worker != WorkerId::SHARD && self.op.has_commands()
    }

    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(self.op as u8);
        out.put_u8(self.flags);
        out.put_u16_le(self.db);
        out.put_u16_le(self.slot.get());
        out.put_u16_le(self.after.map_or(0, |after| after.slot.get() | HAS_PREDECESSOR));
        out.put_u64_le(self.worker.0);
        out.put_u64_le(self.seq);
        out.put_u64_le(self.first_unacked);
        out.put_u64_le(self.tag);
        out.put_u32_le(self.body_len);
        out.put_u32_le(self.after.map_or(0, |after| after.seq));
    }

    /// Reads a header from the first [`RECORD_HEADER_LEN`] bytes.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, FrameError> {
        if bytes.len() < RECORD_HEADER_LEN {
            return Err(FrameError::Short);
        }
        let op = bytes.get_u8();
        let op = RecordOp::from_u8(op).ok_or(FrameError::UnknownRecordOp(op))?;
        let flags = bytes.get_u8();
        let db = bytes.get_u16_le();
        let slot = slot_of(bytes.get_u16_le())?;
        let after = bytes.get_u16_le();
        let worker = WorkerId(bytes.get_u64_le());
        let seq = bytes.get_u64_le();
        let first_unacked = bytes.get_u64_le();
        let tag = bytes.get_u64_le();
        let body_len = bytes.get_u32_le();
        let after = match after & HAS_PREDECESSOR {
            0 => None,
            _ => Some(Predecessor {
                slot: slot_of(after & !HAS_PREDECESSOR)?,
                seq: bytes.get_u32_le(),
            }),
        };
        Ok(Self { op, flags, db, slot, worker, seq, first_unacked, after, tag, body_len })
    }
}

/// Splits one record off the front of `bytes`: its header and its body.
pub fn split_record(bytes: &mut Bytes) -> Result<(RecordHeader, Bytes), FrameError> {
    let header = RecordHeader::decode(bytes)?;
    let end = RECORD_HEADER_LEN + header.body_len as usize;
    if bytes.len() < end {
        return Err(FrameError::Short);
    }
    let mut record = bytes.split_to(end);
    record.advance(RECORD_HEADER_LEN);
    Ok((header, record))
}

/// Header of a log entry's payload: a batch of records applied together.
/// Layout: version u8, marks u8 ([`sets_aside`]), level u16, count u32, time_ms u64, seed u64, grow_to u64; then the records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchHeader {
    /// The behaviour level under which the records are applied, by whatever build.
    pub level: u16,
    /// How many records follow.
    pub count: u32,
    /// The shard's time in ms, never behind the last entry's, and equal for entries of one
    /// millisecond. It counts from the Unix epoch, except for [`RecordOp::SetClock`].
    pub time_ms: u64,
    /// Seed of every random choice in this batch.
    pub seed: u64,
    /// Memory is limited: commands of this batch may add to the data until the shard's count of what was added
    /// is this. 0: no limit.
    pub grow_to: u64,
}

/// Bytes of an encoded [`BatchHeader`].
pub const BATCH_HEADER_LEN: usize = 32;

/// Version of the layout of a batch.
const BATCH_VERSION: u8 = 2;

impl BatchHeader {
    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_u8(BATCH_VERSION);
        out.put_u8(0);
        out.put_u16_le(self.level);
        out.put_u32_le(self.count);
        out.put_u64_le(self.time_ms);
        out.put_u64_le(self.seed);
        out.put_u64_le(self.grow_to);
    }

    pub fn decode(mut bytes: &[u8]) -> Result<Self, FrameError> {
        if bytes.len() < BATCH_HEADER_LEN {
            return Err(FrameError::Short);
        }
        let version = bytes.get_u8();
        if version != BATCH_VERSION {
            return Err(FrameError::UnknownBatchVersion(version));
        }
        bytes.advance(1);
        Ok(Self {
            level: bytes.get_u16_le(),
            count: bytes.get_u32_le(),
            time_ms: bytes.get_u64_le(),
            seed: bytes.get_u64_le(),
            grow_to: bytes.get_u64_le(),
        })
    }
}

/// Where the marks stand in an encoded [`BatchHeader`].
const BATCH_MARKS_AT: usize = 1;
const SETS_ASIDE: u8 = 1;
const DURABLE: u8 = 2;

/// Has every replica sync a log entry before it acknowledges it, whatever the persistence mode.
pub fn make_durable(entry: &mut [u8]) {
    entry[BATCH_MARKS_AT] |= DURABLE;
}

/// See [`make_durable`].
pub fn is_durable(entry: &[u8]) -> bool {
    entry.get(BATCH_MARKS_AT).is_some_and(|marks| marks & DURABLE != 0)
}

/// Whether a log entry says that a record of an earlier one is not to be executed. Replicas look for such entries
/// ahead of those that they apply.
pub fn sets_aside(entry: &[u8]) -> bool {
    entry.get(BATCH_MARKS_AT).is_some_and(|marks| marks & SETS_ASIDE != 0)
}

/// A record that is not to be executed: the body of [`RecordOp::SetAside`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SetAside {
    pub index: LogIndex,
    /// Its number in that entry; `u32::MAX`: all of them.
    pub record: u32,
}

impl SetAside {
    /// The log entry that says so.
    pub fn entry(&self, level: u16, time_ms: u64) -> Bytes {
        let mut entry = BytesMut::with_capacity(BATCH_HEADER_LEN + RECORD_HEADER_LEN + 12);
        BatchHeader { level, count: 1, time_ms, seed: 0, grow_to: 0 }.encode(&mut entry);
        entry[BATCH_MARKS_AT] |= SETS_ASIDE;
        let header = RecordHeader {
            op: RecordOp::SetAside,
            flags: 0,
            db: 0,
            slot: Slot::default(),
            worker: WorkerId::SHARD,
            seq: 0,
            first_unacked: 0,
            after: None,
            tag: 0,
            body_len: 12,
        };
        header.encode(&mut entry);
        entry.put_u64_le(self.index.0);
        entry.put_u32_le(self.record);
        entry.freeze()
    }

    /// What such an entry says; `None`: it is another one.
    pub fn of_entry(entry: &[u8]) -> Option<Self> {
        let mut body = entry.get(BATCH_HEADER_LEN + RECORD_HEADER_LEN..)?;
        let whole = sets_aside(entry) && body.len() == 12;
        whole.then(|| Self { index: LogIndex(body.get_u64_le()), record: body.get_u32_le() })
    }
}

/// The commands in the body of a [`RecordOp::Exec`], each a RESP array. `None`: it is malformed.
pub fn exec_commands(body: &[u8]) -> Option<Vec<&[u8]>> {
    let (watched, rest) = body.split_first_chunk::<2>()?;
    let rest = rest.get(usize::from(u16::from_le_bytes(*watched)) * 12..)?;
    let (count, mut rest) = rest.split_first_chunk::<4>()?;
    let mut args = smallvec::SmallVec::new();
    let next = |_| rest.split_off(..crate::resp::parse_array(rest, &mut args).ok()?);
    (0..u32::from_le_bytes(*count)).map(next).collect()
}

/// One watched key: which counters of the shard's fixed table of versions, and what they were.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Watch {
    pub index: u32,
    pub version: u64,
}

impl Watch {
    /// In place of an index, once for each WATCH: the version is the time at which the first of the keys expires. No counter
    /// changes before that key is deleted.
    pub const DEADLINE: u32 = u32::MAX;
}
