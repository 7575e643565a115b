//! The payload of DUMP and RESTORE: one value, the version, and the checksum of both.

use super::decode::{Decoder, Slice};
use super::encode::StringWriter;
use super::{
    DUMP_FOOTER_LEN, Error, VERSION, VERSION_FIELDS, VERSION_VALKEY, crc64, is_known, kind, value,
};
use crate::config::EncodingLimits;
use crate::value::{Value, ValueRef};

/// The payload of a value. Where moments of the clock stand in it, the clock is so far ahead; where Valkey's
/// format differs from Redis's, it may be asked for.
pub(crate) fn write(value: ValueRef<'_>, clock_ahead_ms: i64, for_valkey: bool) -> Vec<u8> {
    let mut strings = StringWriter::compressing();
    (strings.clock_ahead_ms, strings.for_valkey) = (clock_ahead_ms, for_valkey);
    write_with(value, &mut strings)
}

/// The same, as `strings` says.
pub(crate) fn write_with(value: ValueRef<'_>, strings: &mut StringWriter) -> Vec<u8> {
    let kind = value::kind_of(value);
    let (kind, version) = match kind {
        // The number that means it there.
        kind::HASH_METADATA if strings.for_valkey => (kind::HASH_METADATA_PRE_GA, VERSION_VALKEY),
        kind::HASH_METADATA => (kind, VERSION_FIELDS),
        _ => (kind, VERSION),
    };
    let mut out = vec![kind];
    value::write(value, strings, &mut out);
    out.extend_from_slice(&version.to_le_bytes());
    let crc = crc64::update(0, &out);
    out.extend_from_slice(&crc.to_le_bytes());
    out
}

/// The value of a payload. [`Error::Version`] or [`Error::Checksum`] if the footer does not fit.
pub(crate) fn read(
    payload: &[u8],
    clock_ahead_ms: i64,
    limits: &EncodingLimits,
) -> Result<Value, Error> {
    read_at_level(payload, clock_ahead_ms, limits, crate::LEVEL)
}

/// The same under a behaviour level.
pub(crate) fn read_at_level(
    payload: &[u8],
    clock_ahead_ms: i64,
    limits: &EncodingLimits,
    level: u16,
) -> Result<Value, Error> {
    let body_len = payload.len().checked_sub(DUMP_FOOTER_LEN).ok_or(Error::Checksum)?;
    let (checked, crc) = payload.split_last_chunk::<8>().ok_or(Error::Checksum)?;
    let (body, version) = checked.split_at(body_len);
    let version = u16::from_le_bytes([version[0], version[1]]);
    if !is_known(version) {
        return Err(Error::Version(version.into()));
    }
    if crc64::update(0, checked) != u64::from_le_bytes(*crc) {
        return Err(Error::Checksum);
    }
    // Bytes after the value are ignored, as Redis does.
    let mut input = Decoder::new(Slice(body));
    input.clock_ahead_ms = clock_ahead_ms;
    input.level = level;
    let kind = kind::of_version(input.byte()?, version);
    value::read(kind, &mut input, limits)
}
