//! The RDB format: what stock Redis writes to disk and DUMP puts on the wire.
//!
//! Written is version [`VERSION`], which Redis 7.0 and later load, or [`VERSION_FIELDS`] where fields of hashes
//! expire. Read is every version of Redis and Valkey up to now ([`is_known`]), except modules and types of
//! values that are not here.
//!
//! Everything here may be handed hostile bytes (RESTORE's payload comes from a client), so lengths
//! are checked before memory is reserved, packed forms are validated whole before they are walked,
//! and nothing panics.
//!
//! In reading order: `crc64` and `lzf`, the scalars (`decode`, `encode`), the packed forms of older
//! versions (`ziplist`, `intset`, `zipmap`; the present one, the listpack, is how the engine itself stores small
//! collections), `value` (each data type has its own forms), and `payload`, which is what DUMP and RESTORE carry.
//! `file` and `file_writer` are for those who bring keys from one place to another without an engine.

pub mod crc64;
pub(crate) mod decode;
pub(crate) mod encode;

pub(crate) mod file;
mod file_writer;
mod foreign;
pub(crate) mod intset;
mod lzf;
pub(crate) mod payload;
mod same;

pub(crate) mod value;
pub(crate) mod ziplist;
pub(crate) mod zipmap;

pub use file::{FileItem, FileKey, FileReader, Unsupported, count_keys};
pub use file_writer::FileWriter;
pub use same::content_digest;

use holdfast_proto::level::TRANSACTIONS;

/// The version written to files and to the footer of DUMP payloads: that of Redis 7.0.
pub const VERSION: u16 = 10;

/// The version of Redis 7.4, written where fields of hashes expire.
pub const VERSION_FIELDS: u16 = 12;

/// The version of Valkey 9.0. From 11 on its versions are not Redis's, nor are its types of values from 22 on.
pub const VERSION_VALKEY: u16 = 80;

/// Whether this version is read: those up to Redis 8.12 and Valkey 9.2.
pub fn is_known(version: u16) -> bool {
    matches!(version, 1..=17 | VERSION_VALKEY..=81)
}

/// The same for a payload in a log entry of this format version.
pub(crate) fn is_known_at(level: u16, version: u16) -> bool {
    is_known(version) && (level >= TRANSACTIONS || matches!(version, 1..=15 | VERSION_VALKEY))
}

/// The longest string accepted, as Redis's default `proto-max-bulk-len`: 512 MiB.
pub const STRING_LEN_MAX: usize = 512 * 1024 * 1024;

/// Bytes of a DUMP payload's footer: version u16 and CRC-64, little endian.
pub const DUMP_FOOTER_LEN: usize = 10;

/// Types of values. Numbers from Redis's `rdb.h`.
pub mod kind {
    pub const STRING: u8 = 0;
    pub const LIST: u8 = 1;
    pub const SET: u8 = 2;
    /// Scores as text.
    pub const ZSET: u8 = 3;
    pub const HASH: u8 = 4;
    /// Scores as binary doubles.
    pub const ZSET_2: u8 = 5;
    pub const MODULE_PRE_GA: u8 = 6;
    pub const MODULE_2: u8 = 7;
    pub const HASH_ZIPMAP: u8 = 9;
    pub const LIST_ZIPLIST: u8 = 10;
    pub const SET_INTSET: u8 = 11;
    pub const ZSET_ZIPLIST: u8 = 12;
    pub const HASH_ZIPLIST: u8 = 13;
    pub const LIST_QUICKLIST: u8 = 14;
    pub const STREAM_LISTPACKS: u8 = 15;
    pub const HASH_LISTPACK: u8 = 16;
    pub const ZSET_LISTPACK: u8 = 17;
    pub const LIST_QUICKLIST_2: u8 = 18;
    pub const STREAM_LISTPACKS_2: u8 = 19;
    /// From version 11: not written here.
    pub const SET_LISTPACK: u8 = 20;
    /// From version 11: written for streams that the older form cannot hold.
    pub const STREAM_LISTPACKS_3: u8 = 21;
    /// From version 13, with producers: only written if there are any.
    pub const STREAM_LISTPACKS_4: u8 = 26;
    /// Of Redis 8.8: read from files only.
    pub const STREAM_LISTPACKS_5: u8 = 27;
    /// Of Redis 8.8: only read over.
    pub const ARRAY: u8 = 28;
    /// Some fields expire. Of release candidates of 7.4, as the next one.
    pub const HASH_METADATA_PRE_GA: u8 = 22;
    pub const HASH_LISTPACK_EX_PRE_GA: u8 = 23;
    /// Some fields expire. From version 12.
    pub const HASH_METADATA: u8 = 24;
    /// The same, packed: not written here.
    pub const HASH_LISTPACK_EX: u8 = 25;
    /// Valkey's number 22, some fields expire. This number is ours, and stands in no file.
    pub const HASH_VALKEY: u8 = 200;

    /// What a number in a file or payload of this version means.
    pub(crate) fn of_version(kind: u8, version: u16) -> u8 {
        match kind {
            HASH_METADATA_PRE_GA if version >= super::VERSION_VALKEY => HASH_VALKEY,
            // No reader of ours may take a foreign byte for it.
            HASH_VALKEY => u8::MAX,
            // Valkey 9.2 has begun to use Redis's numbers for other types.
            HASH_LISTPACK_EX_PRE_GA.. if version > super::VERSION_VALKEY => u8::MAX,
            _ => kind,
        }
    }
}

/// Opcodes between the keys of a file. Numbers from Redis's `rdb.h`.
pub mod opcode {
    /// Of Redis 8.10: the names of fields that many hashes share.
    pub const HASH_TEMPLATES: u8 = 242;
    /// How many keys a slot has: a hint.
    pub const SLOT_INFO: u8 = 244;
    pub const FUNCTION_2: u8 = 245;
    pub const FUNCTION_PRE_GA: u8 = 246;
    pub const MODULE_AUX: u8 = 247;
    pub const IDLE: u8 = 248;
    pub const FREQ: u8 = 249;
    pub const AUX: u8 = 250;
    pub const RESIZEDB: u8 = 251;
    pub const EXPIRETIME_MS: u8 = 252;
    pub const EXPIRETIME: u8 = 253;
    pub const SELECTDB: u8 = 254;
    pub const EOF: u8 = 255;
}

/// Containers of a node of [`kind::LIST_QUICKLIST_2`].
pub mod container {
    /// One large element, as it is.
    pub const PLAIN: u64 = 1;
    /// A listpack of elements.
    pub const PACKED: u64 = 2;
}

/// Why bytes could not be read as RDB.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The environment's fault: the reader failed.
    #[error("cannot read: {0}")]
    Io(#[from] std::io::Error),
    #[error("ends early")]
    Truncated,
    #[error("corrupt: {0}")]
    Corrupt(&'static str),
    #[error("RDB version {0} is not supported")]
    Version(u32),
    #[error("checksum is wrong")]
    Checksum,
    /// Well-formed, but of a kind that the engine does not have.
    #[error("{0} are not supported yet")]
    NotSupported(&'static str),
    /// In a file, where nothing behind it can be read.
    #[error("its value has the unknown type {0}")]
    Type(u8),
    /// It unpacks to more than its reader has room for.
    #[error("too long for the memory")]
    NoRoom,
}

const UNKNOWN_TYPE: &str = "unknown type of value";

impl Error {
    /// Whether it is about a type that the engine does not have, rather than about damage or a version.
    pub fn is_foreign(&self) -> bool {
        matches!(self, Self::Type(_) | Self::NotSupported(_) | Self::Corrupt(UNKNOWN_TYPE))
    }
}

/// A little-endian signed integer of 1 to 8 bytes.
fn little_endian_int(bytes: impl AsRef<[u8]>) -> i64 {
    let bytes = bytes.as_ref();
    let mut wide = [0; 8];
    wide[..bytes.len()].copy_from_slice(bytes);
    let unused_bits = 64 - 8 * bytes.len() as u32;
    i64::from_le_bytes(wide) << unused_bits >> unused_bits
}
