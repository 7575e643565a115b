//! The payload of DUMP and RESTORE: one value, the version, and the checksum of both.

use super::decode::{Decoder, Part, Room, Slice, Source};
use super::encode::StringWriter;
use super::{
    DUMP_FOOTER_LEN, Error, VERSION, VERSION_FIELDS, VERSION_VALKEY, crc64, is_known_at, kind,
    value,
};
use crate::config::EngineLimits;
use crate::types::{Value, ValueRef};
use holdfast_proto::level::TRANSACTIONS;
use std::io::Read;

/// Most payloads are written without growing their buffer.
const SHORT_PAYLOAD_BYTES: usize = 128;

/// The payload of a value. Where moments of the clock stand in it, the clock is so far ahead; where Valkey's
/// format differs from Redis's, it may be asked for.
#[cfg(test)]
pub(crate) fn write(value: ValueRef<'_>, clock_ahead_ms: i64, for_valkey: bool) -> Vec<u8> {
    let mut strings = StringWriter::compressing();
    (strings.clock_ahead_ms, strings.for_valkey) = (clock_ahead_ms, for_valkey);
    write_with(value, &mut strings)
}

/// The same if it has no more than about `held_max` bytes; else only its length.
pub(crate) fn write_within(
    value: ValueRef<'_>,
    clock_ahead_ms: i64,
    for_valkey: bool,
    held_max: usize,
) -> Result<Vec<u8>, usize> {
    let mut strings = StringWriter::compressing();
    (strings.clock_ahead_ms, strings.for_valkey) = (clock_ahead_ms, for_valkey);
    strings.spill.held_max = Some(held_max);
    let payload = write_with(value, &mut strings);
    match strings.spill.dropped {
        0 => Ok(payload),
        dropped => Err(dropped + payload.len()),
    }
}

/// The same, as `strings` says.
pub(crate) fn write_with(value: ValueRef<'_>, strings: &mut StringWriter) -> Vec<u8> {
    let kind = value.rdb_kind();
    let (kind, version) = match kind {
        // The number that means it there.
        kind::HASH_METADATA if strings.for_valkey => (kind::HASH_METADATA_PRE_GA, VERSION_VALKEY),
        kind::HASH_METADATA => (kind, VERSION_FIELDS),
        _ => (kind, VERSION),
    };
    let mut out = Vec::with_capacity(SHORT_PAYLOAD_BYTES);
    out.push(kind);
    value.encode(strings, &mut out);
    out.extend_from_slice(&version.to_le_bytes());
    let crc = crc64::update(0, &out);
    out.extend_from_slice(&crc.to_le_bytes());
    out
}

/// The value of a payload. [`Error::Version`] or [`Error::Checksum`] if the footer does not fit.
pub(crate) fn read(
    payload: &[u8],
    clock_ahead_ms: i64,
    limits: &EngineLimits,
) -> Result<Value, Error> {
    read_within(payload, crate::LEVEL, clock_ahead_ms, limits, usize::MAX)
}

/// The same as a log entry of format version `level` reads it, but [`Error::NoRoom`] as soon as it is seen to take more than `room`.
pub(crate) fn read_within(
    payload: &[u8],
    level: u16,
    clock_ahead_ms: i64,
    limits: &EngineLimits,
    room: usize,
) -> Result<Value, Error> {
    let mut check = Check::new(payload.len());
    check.add(payload);
    let body = check.end(level)?;
    body.read_from(Slice(&payload[..body.len]), clock_ahead_ms, limits, room)
}

/// Looks at the footer of a payload that may come in pieces.
pub(crate) struct Check {
    len: usize,
    seen: usize,
    crc: u64,
    footer: [u8; DUMP_FOOTER_LEN],
}

impl Check {
    /// `len`: of all pieces together.
    pub(crate) fn new(len: usize) -> Self {
        Self { len, seen: 0, crc: 0, footer: [0; DUMP_FOOTER_LEN] }
    }

    pub(crate) fn add(&mut self, piece: &[u8]) {
        let before =
            |from_end: usize| self.len.saturating_sub(from_end + self.seen).min(piece.len());
        let (of_body, of_summed) = (before(DUMP_FOOTER_LEN), before(size_of::<u64>()));
        self.crc = crc64::update(self.crc, &piece[..of_summed]);
        self.seen += piece.len();
        let of_footer = &piece[of_body..];
        self.footer.copy_within(of_footer.len().., 0);
        self.footer[DUMP_FOOTER_LEN - of_footer.len()..].copy_from_slice(of_footer);
    }

    /// [`Error::Version`] or [`Error::Checksum`] if the footer does not fit.
    pub(crate) fn end(self, level: u16) -> Result<Body, Error> {
        let len = self.len.checked_sub(DUMP_FOOTER_LEN).ok_or(Error::Checksum)?;
        let [low, high, crc @ ..] = self.footer;
        let body = Body { len, version: u16::from_le_bytes([low, high]), level };
        if !is_known_at(level, body.version) {
            return Err(Error::Version(body.version.into()));
        }
        (self.crc.to_le_bytes() == crc).then_some(body).ok_or(Error::Checksum)
    }
}

/// Of a payload whose footer fits.
#[derive(Clone, Copy)]
pub(crate) struct Body {
    len: usize,
    version: u16,
    level: u16,
}

impl Body {
    /// As [`read_within`], of the payload that was checked.
    pub(crate) fn read(
        self,
        payload: impl Read,
        clock_ahead_ms: i64,
        limits: &EngineLimits,
        room: usize,
    ) -> Result<Value, Error> {
        self.read_from(Part::new(payload, self.len), clock_ahead_ms, limits, room)
    }

    /// Bytes after the value are ignored, as Redis does.
    fn read_from(
        self,
        body: impl Source,
        clock_ahead_ms: i64,
        limits: &EngineLimits,
        room: usize,
    ) -> Result<Value, Error> {
        let mut input = Decoder::new(body);
        input.clock_ahead_ms = clock_ahead_ms;
        input.room = Room::new(room);
        input.is_strict = self.level < TRANSACTIONS;
        let kind = kind::of_version(input.byte()?, self.version);
        value::read(kind, &mut input, limits)
    }
}
