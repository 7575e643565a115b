//! Scalars of the format, read: from a slice or from a stream, with the checksum kept on the way.

use super::{Error, STRING_LEN_MAX, crc64, lzf};
use crate::types::packed;
use std::borrow::Cow;
use std::io::Read;

/// Bytes read from the stream at a time, and first size of its buffer. Large enough that calls
/// cost nothing, small enough for the second-level cache.
const READ_LEN: usize = 256 * 1024;
/// The buffer keeps about so much once it has needed it. A value that is longer takes the buffer with it.
const KEPT_LEN: usize = 4 << 20;

/// Where bytes come from.
pub(crate) trait Source {
    /// The next `len` bytes. Reserves memory only as the bytes arrive, so `len` may be hostile.
    fn take(&mut self, len: usize) -> Result<&[u8], Error>;

    /// The same, to keep.
    fn take_owned(&mut self, len: usize) -> Result<Vec<u8>, Error> {
        self.take(len).map(<[u8]>::to_vec)
    }

    /// Upper bound of the bytes still to come; `None` when it is not known.
    fn remaining(&self) -> Option<usize>;

    /// The next `N` bytes as an array.
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let bytes = self.take(N)?;
        Ok(*bytes.first_chunk().expect("take gives what was asked for"))
    }
}

/// A payload that is all in memory.
#[derive(Debug, Clone)]
pub(crate) struct Slice<'a>(pub(crate) &'a [u8]);

impl Source for Slice<'_> {
    fn take(&mut self, len: usize) -> Result<&[u8], Error> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or(Error::Truncated)?;
        self.0 = rest;
        Ok(taken)
    }

    fn remaining(&self) -> Option<usize> {
        Some(self.0.len())
    }
}

/// A file or a connection.
#[derive(Debug)]
pub(crate) struct Stream<R> {
    reader: R,
    /// `buffer[start..end]` is read and not yet taken. `checked <= start`.
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    /// `crc` covers everything taken before `buffer[checked]`.
    checked: usize,
    crc: u64,
    /// How many bytes came before the buffer's first.
    passed: u64,
}

impl<R: Read> Stream<R> {
    pub(crate) fn new(reader: R) -> Self {
        Self { reader, buffer: vec![0; READ_LEN], start: 0, end: 0, checked: 0, crc: 0, passed: 0 }
    }

    /// How many bytes were taken.
    pub(crate) fn offset(&self) -> u64 {
        self.passed + self.start as u64
    }

    /// What was not taken.
    pub(crate) fn into_rest(self) -> impl Read {
        std::io::Cursor::new(self.buffer[self.start..self.end].to_vec()).chain(self.reader)
    }

    /// The checksum of everything taken so far.
    pub(crate) fn checksum(&mut self) -> u64 {
        self.crc = crc64::update(self.crc, &self.buffer[self.checked..self.start]);
        self.checked = self.start;
        self.crc
    }

    /// Reads until `len` bytes are there.
    #[cold]
    fn fill(&mut self, len: usize) -> Result<(), Error> {
        self.checksum();
        self.buffer.copy_within(self.start..self.end, 0);
        self.passed += self.start as u64;
        self.end -= self.start;
        self.start = 0;
        self.checked = 0;
        // One huge string must not pin its memory for the rest of the load.
        if self.buffer.len() / 2 > len.max(self.end).max(KEPT_LEN) {
            self.buffer.truncate(len.max(self.end).max(READ_LEN));
            self.buffer.shrink_to_fit();
        }
        while self.end < len {
            if self.end == self.buffer.len() {
                // Doubling, but only once the bytes so far have really come.
                let grown = len.min(self.buffer.len() * 2).max(READ_LEN);
                self.buffer.resize(grown, 0);
            }
            match self.reader.read(&mut self.buffer[self.end..]) {
                Ok(0) => return Err(Error::Truncated),
                Ok(count) => self.end += count,
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

impl<R: Read> Source for Stream<R> {
    #[inline]
    fn take(&mut self, len: usize) -> Result<&[u8], Error> {
        if self.end - self.start < len {
            self.fill(len)?;
        }
        let from = self.start;
        self.start += len;
        Ok(&self.buffer[from..self.start])
    }

    fn take_owned(&mut self, len: usize) -> Result<Vec<u8>, Error> {
        if len <= KEPT_LEN {
            return self.take(len).map(<[u8]>::to_vec);
        }
        self.fill(len)?;
        self.start = len;
        self.checksum();
        self.passed += len as u64;
        let mut rest = self.buffer[len..self.end].to_vec();
        (self.start, self.end, self.checked) = (0, rest.len(), 0);
        rest.resize(self.end.max(READ_LEN), 0);
        let mut taken = std::mem::replace(&mut self.buffer, rest);
        taken.truncate(len);
        taken.shrink_to_fit();
        Ok(taken)
    }

    fn remaining(&self) -> Option<usize> {
        None
    }
}

/// So many bytes of a [`Stream`].
pub(crate) struct Part<R> {
    stream: Stream<R>,
    left: usize,
}

impl<R: Read> Part<R> {
    pub(crate) fn new(reader: R, len: usize) -> Self {
        Self { stream: Stream::new(reader), left: len }
    }

    fn pass(&mut self, len: usize) -> Result<&mut Stream<R>, Error> {
        self.left = self.left.checked_sub(len).ok_or(Error::Truncated)?;
        Ok(&mut self.stream)
    }
}

impl<R: Read> Source for Part<R> {
    fn take(&mut self, len: usize) -> Result<&[u8], Error> {
        self.pass(len)?.take(len)
    }

    fn take_owned(&mut self, len: usize) -> Result<Vec<u8>, Error> {
        self.pass(len)?.take_owned(len)
    }

    fn remaining(&self) -> Option<usize> {
        Some(self.left)
    }
}

/// A length, or one of the special forms of a string that share its first byte.
enum Head {
    Length(u64),
    Special(u8),
}

/// The memory that what is read may still take. It can be far more than its bytes: 88 times for a compressed string, ten
/// times for a set of numbers.
#[derive(Clone, Copy)]
pub(crate) struct Room {
    bytes: usize,
}

impl Room {
    pub(crate) const ANY: Self = Self { bytes: usize::MAX };
    /// Up to so much of an element may be held twice without counting.
    const COPY_BYTES: usize = 16 << 20;

    pub(crate) fn new(bytes: usize) -> Self {
        Self { bytes }
    }

    /// Before elements are made that take so much each, beside their texts.
    pub(crate) fn take_elements(&mut self, count: usize, each: usize) -> Result<(), Error> {
        self.take(count.saturating_mul(each))
    }

    fn take(&mut self, bytes: usize) -> Result<(), Error> {
        self.bytes = self.bytes.checked_sub(bytes).ok_or(Error::NoRoom)?;
        Ok(())
    }

    /// For a moment, while what was unpacked is put into a collection.
    fn bear_copy(mut self, bytes: usize) -> Result<(), Error> {
        self.take_elements(1, bytes.saturating_sub(Self::COPY_BYTES))
    }
}

/// Reads scalars; keeps the memory for strings that need decoding.
pub(crate) struct Decoder<S> {
    pub(crate) source: S,
    /// How far the clock is ahead of the shard's time: files hold moments of the clock.
    pub(crate) clock_ahead_ms: i64,
    /// What is read was written by an engine: a section, or a node around a long element, may be longer than any value.
    pub(crate) is_own: bool,
    /// For a payload in a log entry of format version 35, which refuses two harmless deviations: see [`Self::packed_listpack`] and
    /// the length of a stream.
    pub(crate) is_strict: bool,
    pub(crate) room: Room,
    scratch: Vec<u8>,
    digits: itoa::Buffer,
}

impl<S: Source> Decoder<S> {
    pub(crate) fn new(source: S) -> Self {
        Self {
            source,
            clock_ahead_ms: 0,
            is_own: false,
            is_strict: false,
            room: Room::ANY,
            scratch: Vec::new(),
            digits: itoa::Buffer::new(),
        }
    }

    pub(crate) fn byte(&mut self) -> Result<u8, Error> {
        Ok(self.source.array::<1>()?[0])
    }

    /// A length or count.
    pub(crate) fn length(&mut self) -> Result<u64, Error> {
        match self.head()? {
            Head::Length(value) => Ok(value),
            Head::Special(_) => Err(Error::Corrupt("a string where a length belongs")),
        }
    }

    /// How many elements follow, each of at least `element_len_min` bytes. Never more than can be
    /// there, when that is known.
    pub(crate) fn count(&mut self, element_len_min: usize) -> Result<usize, Error> {
        let count = usize::try_from(self.length()?).map_err(|_| Error::Corrupt("count"))?;
        match self.source.remaining() {
            Some(left) if count > left / element_len_min => Err(Error::Truncated),
            _ => Ok(count),
        }
    }

    /// As [`Self::count`], of elements that take `memory` each beside their texts.
    pub(crate) fn elements(&mut self, len_min: usize, memory: usize) -> Result<usize, Error> {
        let count = self.count(len_min)?;
        self.room.take_elements(count, memory)?;
        Ok(count)
    }

    /// A string that has all elements of a value, and the room that is left for them.
    pub(crate) fn packed_string(&mut self) -> Result<(&[u8], Room), Error> {
        let (head, room) = (self.head()?, self.room);
        if !matches!(head, Head::Special(3)) {
            return Ok((self.string_after(head, STRING_LEN_MAX)?, room));
        }
        self.compressed(STRING_LEN_MAX, true)?;
        Ok((&self.scratch, self.room))
    }

    /// Such a string that is a listpack, with the back lengths that are used here.
    pub(crate) fn packed_listpack(&mut self) -> Result<(Cow<'_, [u8]>, Room), Error> {
        let is_strict = self.is_strict;
        let (bytes, room) = self.packed_string()?;
        let widened = if is_strict { None } else { packed::with_wide_back_lens(bytes) };
        Ok((widened.map_or(Cow::Borrowed(bytes), Cow::Owned), room))
    }

    /// As [`Self::string`], for one that is needed together with the next.
    pub(crate) fn string_into(&mut self, text: &mut Vec<u8>) -> Result<(), Error> {
        text.clear();
        match self.head()? {
            Head::Special(3) => {
                text.shrink_to(READ_LEN);
                self.compressed(STRING_LEN_MAX, true)?;
                std::mem::swap(text, &mut self.scratch);
            }
            head => text.extend_from_slice(self.string_after(head, STRING_LEN_MAX)?),
        }
        Ok(())
    }

    /// A string, in whatever form. Valid until the next call.
    pub(crate) fn string(&mut self) -> Result<&[u8], Error> {
        self.string_within(STRING_LEN_MAX)
    }

    /// The same for the value of a key, of which a field of `BITFIELD` may begin in the last byte allowed.
    /// A long one is not held twice.
    pub(crate) fn string_value(&mut self) -> Result<Cow<'_, [u8]>, Error> {
        let len_max = STRING_LEN_MAX + 8;
        let head = self.head()?;
        match head {
            Head::Length(len) if len > KEPT_LEN as u64 && !self.is_own => {
                return self.source.take_owned(string_len(len, len_max)?).map(Cow::Owned);
            }
            Head::Special(3) => {}
            _ => return self.string_after(head, len_max).map(Cow::Borrowed),
        }
        if self.compressed(len_max, false)?.len() <= KEPT_LEN {
            return Ok(Cow::Borrowed(&self.scratch));
        }
        self.scratch.shrink_to_fit();
        Ok(Cow::Owned(std::mem::take(&mut self.scratch)))
    }

    /// The same for a node of a list or stream, which may hold several of the longest strings.
    pub(crate) fn node(&mut self) -> Result<&[u8], Error> {
        self.string_within(STRING_LEN_MAX * 3)
    }

    /// Such a node that is a listpack, with the back lengths that are used here.
    pub(crate) fn listpack_node(&mut self) -> Result<Cow<'_, [u8]>, Error> {
        let node = self.node()?;
        let widened = packed::with_wide_back_lens(node);
        Ok(widened.map_or(Cow::Borrowed(node), Cow::Owned))
    }

    /// Goes past a string without unpacking it, and says how long it claims to be. A number counts as none.
    pub(crate) fn skip_string(&mut self) -> Result<usize, Error> {
        let (stored, len) = match self.head()? {
            Head::Length(len) => (len, len),
            Head::Special(3) => (self.length()?, self.length()?),
            Head::Special(form @ 0..3) => (1 << form, 0),
            Head::Special(_) => return Err(Error::Corrupt("unknown form of string")),
        };
        self.source.take(string_len(stored, STRING_LEN_MAX)?)?;
        string_len(len, STRING_LEN_MAX)
    }

    /// As [`Self::string`]; a long one is not held twice by who keeps it.
    pub(crate) fn string_to_keep(&mut self) -> Result<Cow<'_, [u8]>, Error> {
        match self.head()? {
            Head::Length(len) if len > KEPT_LEN as u64 => {
                let len = string_len(len, if self.is_own { usize::MAX } else { STRING_LEN_MAX })?;
                self.source.take_owned(len).map(Cow::Owned)
            }
            head => self.string_after(head, STRING_LEN_MAX).map(Cow::Borrowed),
        }
    }

    fn string_within(&mut self, len_max: usize) -> Result<&[u8], Error> {
        let head = self.head()?;
        self.string_after(head, len_max)
    }

    fn string_after(&mut self, head: Head, len_max: usize) -> Result<&[u8], Error> {
        match head {
            Head::Length(len) if self.is_own => self.source.take(len as usize),
            Head::Length(len) => {
                let len = string_len(len, len_max)?;
                self.source.take(len)
            }
            Head::Special(0) => {
                let value = i8::from_le_bytes(self.source.array()?);
                Ok(self.digits.format(value).as_bytes())
            }
            Head::Special(1) => {
                let value = i16::from_le_bytes(self.source.array()?);
                Ok(self.digits.format(value).as_bytes())
            }
            Head::Special(2) => {
                let value = i32::from_le_bytes(self.source.array()?);
                Ok(self.digits.format(value).as_bytes())
            }
            Head::Special(3) => self.compressed(len_max, true),
            Head::Special(_) => Err(Error::Corrupt("unknown form of string")),
        }
    }

    /// A score in text: a length byte and digits, or one of three marks.
    pub(crate) fn text_double(&mut self) -> Result<f64, Error> {
        match self.byte()? {
            253 => Ok(f64::NAN),
            254 => Ok(f64::INFINITY),
            255 => Ok(f64::NEG_INFINITY),
            len => parse_double(self.source.take(len as usize)?),
        }
    }

    /// A score in binary.
    pub(crate) fn double(&mut self) -> Result<f64, Error> {
        Ok(f64::from_le_bytes(self.source.array()?))
    }

    fn head(&mut self) -> Result<Head, Error> {
        let first = self.byte()?;
        Ok(match first >> 6 {
            0 => Head::Length(u64::from(first)),
            1 => Head::Length(u64::from(first & 0x3f) << 8 | u64::from(self.byte()?)),
            2 if first == 0x80 => Head::Length(u32::from_be_bytes(self.source.array()?).into()),
            2 if first == 0x81 => Head::Length(u64::from_be_bytes(self.source.array()?)),
            2 => return Err(Error::Corrupt("unknown form of length")),
            _ => Head::Special(first & 0x3f),
        })
    }

    fn compressed(&mut self, len_max: usize, is_copied: bool) -> Result<&[u8], Error> {
        let packed_len = string_len(self.length()?, len_max)?;
        let len = string_len(self.length()?, len_max)?;
        self.room.take(len)?;
        self.room.bear_copy(if is_copied { len } else { 0 })?;
        self.scratch.clear();
        // One huge string must not pin its memory for the rest of the load.
        self.scratch.shrink_to(READ_LEN);
        let packed = self.source.take(packed_len)?;
        lzf::decompress(packed, len, &mut self.scratch)
            .ok_or(Error::Corrupt("compressed string"))?;
        Ok(&self.scratch)
    }
}

/// A double in text, as scores are kept in packed forms.
pub(crate) fn parse_double(text: &[u8]) -> Result<f64, Error> {
    let text = std::str::from_utf8(text).ok().filter(|text| !text.is_empty());
    text.and_then(|text| text.parse().ok()).ok_or(Error::Corrupt("not a number"))
}

fn string_len(len: u64, len_max: usize) -> Result<usize, Error> {
    usize::try_from(len)
        .ok()
        .filter(|&len| len <= len_max)
        .ok_or(Error::Corrupt("string is too long"))
}

#[cfg(test)]
mod tests {
    use super::super::encode;
    use super::*;
    use proptest::prelude::*;
    use std::assert_matches;

    #[test]
    fn a_string_of_an_engine_may_be_longer_than_any_value() {
        // Never touched, so it takes no memory.
        let mut bytes = vec![0; 5 + STRING_LEN_MAX + 1];
        bytes[..5].copy_from_slice(&[0x80, 0x20, 0, 0, 1]);
        assert!(Decoder::new(Slice(&bytes)).string().is_err());
        let mut own = crate::checkpoint::sections::Section::of(&bytes);
        assert_eq!(own.0.string().unwrap().len(), STRING_LEN_MAX + 1);
    }

    #[test]
    fn lengths_take_their_narrowest_form() {
        for (value, width) in [
            (0, 1),
            (63, 1),
            (64, 2),
            (16383, 2),
            (16384, 5),
            (u64::from(u32::MAX), 5),
            (u64::from(u32::MAX) + 1, 9),
            (u64::MAX, 9),
        ] {
            let mut out = Vec::new();
            encode::length(value, &mut out);
            assert_eq!(out.len(), width, "{value}");
            assert_eq!(Decoder::new(Slice(&out)).length().unwrap(), value);
        }
    }

    #[test]
    fn a_claimed_length_reserves_nothing() {
        let mut bytes = vec![0x80];
        bytes.extend_from_slice(&(STRING_LEN_MAX as u32).to_be_bytes());
        bytes.extend_from_slice(b"short");
        let mut decoder = Decoder::new(Stream::new(&bytes[..]));
        assert_matches!(decoder.string(), Err(Error::Truncated));
        assert!(decoder.source.buffer.len() <= READ_LEN);
        let mut decoder = Decoder::new(Slice(&bytes));
        assert_matches!(decoder.string(), Err(Error::Truncated));
    }

    #[test]
    fn streams_check_what_they_give_across_refills() {
        let long = vec![7u8; READ_LEN * 3 + 5];
        let mut bytes = b"abc".to_vec();
        bytes.extend_from_slice(&long);
        bytes.extend_from_slice(b"tail");
        let mut stream = Stream::new(&bytes[..]);
        assert_eq!(stream.take(3).unwrap(), b"abc");
        assert_eq!(stream.take(long.len()).unwrap(), long);
        assert_eq!(stream.checksum(), crc64::update(0, &bytes[..3 + long.len()]));
        assert_eq!(stream.take(4).unwrap(), b"tail");
        assert_eq!(stream.checksum(), crc64::update(0, &bytes));
        assert_matches!(stream.take(1), Err(Error::Truncated));
    }

    #[test]
    fn long_strings_do_not_stay_in_the_buffer() {
        let lens = [5 * KEPT_LEN, KEPT_LEN + 1, 3 * KEPT_LEN, 2 * KEPT_LEN, KEPT_LEN + 2, 5];
        let strings = lens.map(|len| vec![(len / 1000) as u8; len]);
        let mut bytes = Vec::new();
        strings.iter().for_each(|string| encode::plain_string(string, &mut bytes));
        let mut decoder = Decoder::new(Stream::new(&bytes[..]));
        for (number, string) in strings.iter().enumerate() {
            if number % 3 == 0 {
                assert!(decoder.string().unwrap() == string);
                continue;
            }
            let kept = decoder.string_to_keep().unwrap().into_owned();
            assert!(kept == *string && kept.capacity() == string.len());
            assert!(decoder.source.buffer.capacity() <= KEPT_LEN, "string {number}");
        }
        assert_eq!(decoder.source.checksum(), crc64::update(0, &bytes));
    }

    proptest! {
        #[test]
        fn strings_round_trip(strings in prop::collection::vec(prop_oneof![
            prop::collection::vec(any::<u8>(), 0..300),
            prop::collection::vec(0u8..2, 0..5000),
            any::<i64>().prop_map(|value| value.to_string().into_bytes()),
            any::<i16>().prop_map(|value| value.to_string().into_bytes()),
        ], 1..8)) {
            let mut plain = Vec::new();
            let mut packed = Vec::new();
            let mut compressing = encode::StringWriter::compressing();
            for string in &strings {
                encode::StringWriter::plain().string(string, &mut plain);
                compressing.string(string, &mut packed);
            }
            for bytes in [&plain, &packed] {
                let mut from_slice = Decoder::new(Slice(bytes));
                let mut from_stream = Decoder::new(Stream::new(&bytes[..]));
                let mut skipping = Decoder::new(Slice(bytes));
                for string in &strings {
                    let len = skipping.skip_string().unwrap();
                    prop_assert!(len == string.len() || len == 0 && string.len() < 12);
                    prop_assert_eq!(from_slice.string().unwrap(), &string[..]);
                    prop_assert_eq!(from_stream.string().unwrap(), &string[..]);
                }
                prop_assert!(from_slice.byte().is_err());
            }
        }
    }
}
