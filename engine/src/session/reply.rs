//! The reply of a command, written straight into the answer buffer in RESP2 or RESP3.

use crate::types::StrRef;
use holdfast_proto::frame::FRAME_LEN_MAX;
use holdfast_proto::resp::encode;

/// The longest reply: the largest value with its framing, and no more than a link's frame carries. A short command
/// can ask for far more than the shard holds (`MGET big big big …`), so what goes beyond is not even written.
pub(crate) const REPLY_BYTES_MAX: usize = FRAME_LEN_MAX - 1024;

/// In place of such a reply.
pub(crate) const TOO_LONG: &str = "ERR the command was executed, but its reply is too long";

/// `$`, the length, and two line ends.
const BULK_FRAMING_BYTES_MAX: usize = 25;

/// Bytes of an error that are written whatever the room: a script can return one of any length.
const ERROR_HELD: usize = 512;

/// Writes one command's reply. Every method appends one RESP value (or the header of one whose
/// elements the caller appends next).
#[derive(Debug)]
pub(crate) struct Reply<'a> {
    out: &'a mut Vec<u8>,
    resp3: bool,
    start: usize,
    /// Most bytes that it may have.
    room: usize,
    /// Bytes that were left out.
    cut: usize,
    /// The length of `out` beyond which strings and doubles are not written, though they count ([`crate::session::reply_bounds`]).
    held_until: usize,
    skipped: usize,
}

/// Where a collection of yet unknown length begins ([`Reply::deferred`]).
#[derive(Debug)]
pub(crate) struct Deferred(usize);

impl<'a> Reply<'a> {
    pub(crate) fn new(out: &'a mut Vec<u8>, resp3: bool) -> Self {
        let start = out.len();
        Self {
            out,
            resp3,
            start,
            room: REPLY_BYTES_MAX,
            cut: 0,
            held_until: usize::MAX,
            skipped: 0,
        }
    }

    /// With less room than [`REPLY_BYTES_MAX`].
    pub(crate) fn within(self, room: usize) -> Self {
        Self { room: room.min(self.room), ..self }
    }

    pub(crate) fn held_until(self, held_until: usize) -> Self {
        Self { held_until, ..self }
    }

    /// Bytes of [`Self::len`] that are not in the output.
    pub(crate) fn skipped(&self) -> usize {
        self.skipped
    }

    /// Follows from the sum of what was to be written, in whatever order: replicas agree on it.
    pub(crate) fn is_too_long(&self) -> bool {
        self.cut > 0 || self.len() > self.room
    }

    /// Bytes written so far.
    pub(crate) fn len(&self) -> usize {
        self.out.len() - self.start + self.skipped
    }

    /// With what was left out: the same whatever its room, which replicas may not agree on.
    pub(crate) fn whole_len(&self) -> usize {
        self.len() + self.cut
    }

    pub(crate) fn is_error(&self) -> bool {
        self.out.get(self.start) == Some(&b'-')
    }

    pub(crate) fn is_resp3(&self) -> bool {
        self.resp3
    }

    /// Drops what the command has replied so far.
    pub(crate) fn reset(&mut self) {
        self.out.truncate(self.start);
        (self.cut, self.skipped) = (0, 0);
    }

    /// A whole reply that is encoded already.
    pub(crate) fn raw(&mut self, reply: &[u8]) {
        let held = match reply {
            _ if self.out.len() + reply.len() <= self.held_until => reply.len(),
            // A transaction goes by how errors begin.
            [b'-', ..] => reply.len().min(ERROR_HELD),
            _ => 0,
        };
        self.out.extend_from_slice(&reply[..held]);
        self.skipped += reply.len() - held;
    }

    pub(crate) fn ok(&mut self) {
        encode::ok(self.out);
    }

    pub(crate) fn simple(&mut self, text: &str) {
        encode::simple(self.out, text);
    }

    /// `text` starts with the error's code.
    pub(crate) fn error(&mut self, text: &str) {
        encode::error(self.out, text);
    }

    pub(crate) fn error_bytes(&mut self, text: &[u8]) {
        encode::error_bytes(self.out, text);
    }

    pub(crate) fn int(&mut self, value: i64) {
        encode::integer(self.out, value);
    }

    /// A length or count.
    pub(crate) fn count(&mut self, value: usize) {
        self.int(value as i64);
    }

    /// Most commands answer yes and no with 1 and 0, in RESP3 too.
    pub(crate) fn flag(&mut self, value: bool) {
        self.int(i64::from(value));
    }

    pub(crate) fn bulk(&mut self, bytes: &[u8]) {
        if self.len() + bytes.len() > self.room {
            self.cut += bulk_len(bytes.len());
            return;
        }
        self.hold(bytes);
    }

    /// A longer string would not be written.
    pub(crate) fn held_max(&self) -> usize {
        self.room.saturating_sub(self.len()).min(self.held_until.saturating_sub(self.out.len()))
    }

    /// As [`Self::bulk`], for a string that is longer than [`Self::held_max`].
    pub(crate) fn leave_bulk_out(&mut self, len: usize) {
        let is_cut = self.len() + len > self.room;
        *if is_cut { &mut self.cut } else { &mut self.skipped } += bulk_len(len);
    }

    #[inline]
    fn hold(&mut self, bytes: &[u8]) {
        if self.out.len() + bytes.len() > self.held_until {
            self.skipped += bulk_len(bytes.len());
            return;
        }
        // In one step: a buffer that a long string has just filled would be copied to make room for the line end.
        self.out.reserve(bytes.len() + BULK_FRAMING_BYTES_MAX);
        encode::bulk(self.out, bytes);
    }

    /// An integer as a bulk string.
    pub(crate) fn bulk_int(&mut self, value: i64) {
        self.hold(itoa::Buffer::new().format(value).as_bytes());
    }

    /// A cursor as a bulk string.
    pub(crate) fn bulk_unsigned(&mut self, value: u64) {
        self.bulk(itoa::Buffer::new().format(value).as_bytes());
    }

    /// A double as a bulk string, in RESP3 too.
    pub(crate) fn bulk_double(&mut self, value: f64) {
        encode::double(self.out, value, false);
    }

    /// A coordinate: a double in RESP3, a bulk string in RESP2, with up to 17 decimals.
    pub(crate) fn human_double(&mut self, value: f64) {
        let text = format!("{value:.17}");
        let text = match text.trim_end_matches('0').trim_end_matches('.') {
            "-0" => "0",
            text => text,
        };
        self.number_text(text);
    }

    /// A number with these digits: a double in RESP3, a bulk string in RESP2.
    pub(crate) fn number_text(&mut self, text: &str) {
        if self.resp3 {
            self.out.push(b',');
            self.out.extend_from_slice(text.as_bytes());
            self.out.extend_from_slice(b"\r\n");
        } else {
            self.bulk(text.as_bytes());
        }
    }

    /// A bulk string or null.
    pub(crate) fn bulk_or_null(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    /// A string value as it is stored.
    pub(crate) fn string(&mut self, value: StrRef<'_>) {
        match value {
            StrRef::Int(value) => self.bulk_int(value),
            StrRef::Bytes(bytes) => self.bulk(bytes),
        }
    }

    /// `$-1` or `_`.
    pub(crate) fn null(&mut self) {
        encode::null(self.out, self.resp3);
    }

    /// `*-1` or `_`.
    pub(crate) fn null_array(&mut self) {
        encode::null_array(self.out, self.resp3);
    }

    pub(crate) fn array(&mut self, len: usize) {
        encode::array(self.out, len);
    }

    /// Header of `len` pairs: a map, or in RESP2 an array of twice the length.
    pub(crate) fn map(&mut self, len: usize) {
        encode::map(self.out, len, self.resp3);
    }

    /// Header of a set, in RESP2 of an array.
    pub(crate) fn set(&mut self, len: usize) {
        encode::set(self.out, len, self.resp3);
    }

    /// A collection whose length is known only after its elements were written: write them, then
    /// call one of the `finish_*`.
    pub(crate) fn deferred(&mut self) -> Deferred {
        Deferred(self.out.len())
    }

    pub(crate) fn finish_array(&mut self, start: Deferred, len: usize) {
        self.finish(start, |reply| reply.array(len));
    }

    /// What XREAD returns: in RESP3 a map of `len` pairs, in RESP2 an array of `len` arrays of two.
    pub(crate) fn finish_map_or_array(&mut self, start: Deferred, len: usize) {
        self.finish(start, |reply| if reply.resp3 { reply.map(len) } else { reply.array(len) });
    }

    fn finish(&mut self, start: Deferred, header: impl FnOnce(&mut Self)) {
        let end = self.out.len();
        header(self);
        let header_len = self.out.len() - end;
        self.out[start.0..].rotate_right(header_len);
    }

    /// A double: a RESP3 double, or a bulk string with the same digits.
    pub(crate) fn double(&mut self, value: f64) {
        let start = self.out.len();
        encode::double(self.out, value, self.resp3);
        if self.out.len() > self.held_until {
            self.skipped += self.out.len() - start;
            self.out.truncate(start);
        }
    }
}

fn bulk_len(len: usize) -> usize {
    "$\r\n\r\n".len() + itoa::Buffer::new().format(len).len() + len
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_whole_length_does_not_depend_on_the_room() {
        let lengths = [0, 20, usize::MAX].map(|room| {
            let mut out = Vec::new();
            let mut reply = Reply::new(&mut out, false).within(room);
            [0, 9, 10, 1000].into_iter().for_each(|len| reply.bulk(&vec![7; len]));
            reply.whole_len()
        });
        assert_eq!(lengths, [lengths[2]; 3]);
    }
}
