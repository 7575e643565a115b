//! A client's TCP connection, written to in the cheapest way.
//!
//! Hot path. A socket nearly always has room for a reply, so nobody asks first. And rustls hands its records over as a
//! list, for which `writev` goes through the layers for files; one record is given to `send`.
//!
//! Records that come are counted here. Each costs a microsecond, also if it is empty, and TLS tells only of what they hold.

use rustix::net::SendFlags;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// After so many records a read is broken off, though there may be more.
const RECORDS_PER_TURN: usize = 256;
/// Of a record's header: its type and version, which its length follows.
const BYTES_BEFORE_LENGTH: usize = 3;

pub(crate) struct ClientSocket {
    pub(crate) tcp: TcpStream,
    /// `None`: it is not under TLS.
    records: Option<Records>,
}

impl ClientSocket {
    pub(crate) fn plain(tcp: TcpStream) -> Self {
        Self { tcp, records: None }
    }

    pub(crate) fn for_tls(tcp: TcpStream) -> Self {
        Self { tcp, records: Some(Records::new()) }
    }

    /// How many records have come in the turns that have ended since the last call.
    pub(crate) fn take_records(&mut self) -> usize {
        self.records.as_mut().map_or(0, |records| std::mem::take(&mut records.of_ended_turns))
    }
}

/// Follows the lengths of records. Whether they make sense is left to TLS.
struct Records {
    /// Until the next byte of a length.
    bytes_to_skip: usize,
    /// The first byte of a length whose second one is still to come.
    high_byte: Option<u8>,
    of_this_turn: usize,
    of_ended_turns: usize,
}

impl Records {
    fn new() -> Self {
        let bytes_to_skip = BYTES_BEFORE_LENGTH;
        Self { bytes_to_skip, high_byte: None, of_this_turn: 0, of_ended_turns: 0 }
    }

    fn count(&mut self, mut bytes: &[u8]) {
        while let Some([byte, rest @ ..]) = bytes.get(self.bytes_to_skip..) {
            (bytes, self.bytes_to_skip) = (rest, 0);
            if let Some(high) = self.high_byte.take() {
                let len = usize::from(u16::from_be_bytes([high, *byte]));
                self.bytes_to_skip = len + BYTES_BEFORE_LENGTH;
                self.of_this_turn += 1;
            } else {
                self.high_byte = Some(*byte);
            }
        }
        self.bytes_to_skip -= bytes.len();
    }
}

impl AsyncRead for ClientSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { tcp, records } = self.get_mut();
        let Some(records) = records else { return Pin::new(tcp).poll_read(cx, out) };
        if records.of_this_turn >= RECORDS_PER_TURN {
            records.of_ended_turns += std::mem::take(&mut records.of_this_turn);
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = out.filled().len();
        ready!(Pin::new(tcp).poll_read(cx, out))?;
        records.count(&out.filled()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ClientSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let sent = match rustix::net::send(&self.tcp, bytes, SendFlags::NOSIGNAL) {
            // The runtime finds out the same, and wakes the task when there is room.
            Err(rustix::io::Errno::AGAIN) => Pin::new(&mut self.tcp).poll_write(cx, bytes),
            sent => Poll::Ready(sent.map_err(io::Error::from)),
        };
        sent.map(|sent| discard_if_reset(sent, || bytes.len()))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match pieces {
            [one] => self.poll_write(cx, one),
            _ => Pin::new(&mut self.tcp)
                .poll_write_vectored(cx, pieces)
                .map(|sent| discard_if_reset(sent, || pieces.iter().map(|it| it.len()).sum())),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(cx)
    }
}

/// Whether the client has closed its socket. Its kernel resets the connection if replies were unread, or when more come.
pub(crate) fn is_reset(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe)
}

/// Requests that came before a reset can still be read, and are to be executed. So their replies count as written,
/// also for TLS, and the connection ends when reading does.
fn discard_if_reset(sent: io::Result<usize>, len: impl FnOnce() -> usize) -> io::Result<usize> {
    sent.or_else(|error| if is_reset(&error) { Ok(len()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_counted_wherever_the_reads_end() {
        let record =
            |len: u16| [&[23, 3, 3][..], &len.to_be_bytes(), &vec![0; len.into()]].concat();
        let bytes = [0, 1, 17, 255, 256, 16_401, 0].map(record).concat();
        for read in [1, 2, 3, 4, 5, 22, 4096, bytes.len()] {
            let mut records = Records::new();
            bytes.chunks(read).for_each(|piece| records.count(piece));
            assert_eq!((records.of_this_turn, records.bytes_to_skip), (7, BYTES_BEFORE_LENGTH));
        }
    }
}
