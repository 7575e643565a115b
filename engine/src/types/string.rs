//! The string type. Its bytes, or the number that they spell, are stored by the key's `entry`.

use super::Value;
use super::data_type::DataType;
use crate::apply::digest::Digest;
use crate::config::EngineLimits;
use crate::rdb::decode::{Decoder, Source};
use crate::rdb::encode::{StringWriter, length};
use crate::rdb::{Error, kind};
use std::borrow::Cow;

/// Longest string whose encoding Redis calls `embstr`.
const EMBSTR_LEN_MAX: usize = 44;
/// A longer string is written in parts of this length.
const LARGE_BYTES: usize = 64 * 1024;
/// Of a longer string an audit looks only at the length.
const AUDITED_BYTES_MAX: usize = 4 << 20;

/// A string value that may be stored as a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StrRef<'a> {
    Int(i64),
    Bytes(&'a [u8]),
}

impl<'a> StrRef<'a> {
    /// The string's bytes; a number is written into `buffer`.
    pub(crate) fn bytes(self, buffer: &'a mut itoa::Buffer) -> &'a [u8] {
        match self {
            Self::Int(value) => buffer.format(value).as_bytes(),
            Self::Bytes(bytes) => bytes,
        }
    }

    pub(crate) fn len(self) -> usize {
        self.bytes(&mut itoa::Buffer::new()).len()
    }
}

impl DataType for StrRef<'_> {
    const NAME: &'static str = "string";
    const RDB_KINDS: &'static [u8] = &[kind::STRING];

    fn to_value(&self) -> Value {
        match *self {
            Self::Int(number) => Value::Int(number),
            Self::Bytes(bytes) => Value::Str(bytes.to_vec()),
        }
    }

    fn memory(&self) -> usize {
        match self {
            Self::Int(_) => 0,
            Self::Bytes(bytes) => bytes.len(),
        }
    }

    fn encoding(&self) -> &'static str {
        match self {
            Self::Int(_) => "int",
            Self::Bytes(bytes) if bytes.len() <= EMBSTR_LEN_MAX => "embstr",
            Self::Bytes(_) => "raw",
        }
    }

    fn digest(&self, digest: &mut Digest) {
        digest.number(0);
        digest.bytes(self.bytes(&mut itoa::Buffer::new()));
    }

    /// Without a HyperLogLog's last count.
    fn content_digest(&self, digest: &mut Digest) {
        match self {
            Self::Bytes([b'H', b'Y', b'L', b'L', encoding @ (0 | 1), 0, 0, 0, rest @ ..])
                if rest.len() > size_of::<u64>() =>
            {
                digest.bytes(&[*encoding]);
                digest.bytes(&rest[size_of::<u64>()..]);
            }
            _ => self.digest(digest),
        }
    }

    fn audit_weight(&self) -> (usize, bool) {
        (1 + self.memory() / 1024, self.memory() > AUDITED_BYTES_MAX)
    }

    fn rdb_kind(&self) -> u8 {
        kind::STRING
    }

    fn encode(&self, strings: &mut StringWriter, out: &mut Vec<u8>) {
        match *self {
            Self::Int(number) => strings.int_string(number, out),
            Self::Bytes(bytes) => strings.string(bytes, out),
        }
    }

    fn is_large(&self) -> bool {
        self.memory() > LARGE_BYTES
    }

    fn encode_head(&self, _: &StringWriter, out: &mut Vec<u8>) {
        length(self.memory() as u64, out);
    }

    fn encode_part(&self, at: u64, _: &mut StringWriter, out: &mut Vec<u8>) -> Option<u64> {
        let Self::Bytes(bytes) = self else { return None };
        let (from, to) = (at as usize, bytes.len().min(at as usize + LARGE_BYTES));
        out.extend_from_slice(&bytes[from..to]);
        (to < bytes.len()).then_some(to as u64)
    }

    fn decode<S: Source>(_: u8, input: &mut Decoder<S>, _: &EngineLimits) -> Result<Value, Error> {
        Ok(match input.string_value()? {
            Cow::Borrowed(bytes) => Value::from_bytes(bytes),
            Cow::Owned(long) => Value::Str(long),
        })
    }
}
