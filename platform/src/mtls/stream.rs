//! A connection, with TLS or without, that any thread can write to without waking a task.
//!
//! Hot path. `tokio_rustls` makes the handshakes, but its stream belongs to one task and reads 4 KiB per system
//! call. Here TLS takes as many system calls as plain TCP for up to [`CHUNK_BYTES`], and none of them under the
//! lock that reader and writer share.

use super::state::{CHUNK_BYTES, TlsState};
use super::{Caller, Role};
use crate::socket::{self, Halves, Reader, Writer};
use crate::sync::lock;
use bytes::{Buf as _, BytesMut};
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::os::unix::net::UnixStream;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// A connection between two processes. What is written through [`AsyncWrite`] must be flushed.
pub struct Stream {
    read: ReadHalf,
    write: WriteHalf,
    caller: Caller,
}

/// The receiving half of a [`Stream`].
pub struct ReadHalf {
    socket: Reader,
    tls: Option<Arc<TlsState>>,
    /// Received, and not decrypted yet.
    records: BytesMut,
}

/// The sending half of a [`Stream`]. Threads may take turns at it.
pub struct WriteHalf {
    socket: Writer,
    tls: Option<Arc<TlsState>>,
    unsent: Mutex<Unsent>,
}

/// Encrypted, and not taken by the socket yet.
#[derive(Default)]
struct Unsent {
    records: BytesMut,
    /// What [`WriteHalf::try_write`] reports once they have left.
    plain_len: usize,
}

impl Stream {
    pub(super) fn plain(tcp: TcpStream, caller: Caller) -> Self {
        Self::new(socket::split_tcp(tcp), None, caller)
    }

    pub(super) fn secure(tcp: TcpStream, tls: Arc<TlsState>, peer: Role) -> Self {
        Self::new(socket::split_tcp(tcp), Some(tls), Caller::Certified(peer))
    }

    pub(super) fn local(socket: UnixStream) -> io::Result<Self> {
        Ok(Self::new(socket::split_local(socket)?, None, Caller::Unchecked))
    }

    fn new((read, write): Halves, tls: Option<Arc<TlsState>>, caller: Caller) -> Self {
        let read = ReadHalf { socket: read, tls: tls.clone(), records: BytesMut::new() };
        Self { read, write: WriteHalf { socket: write, tls, unsent: Mutex::default() }, caller }
    }

    /// What sends.
    pub fn write_half(&self) -> &WriteHalf {
        &self.write
    }

    /// Who is at the other end.
    pub fn caller(&self) -> Caller {
        self.caller
    }

    /// The socket, for its options and addresses, unless it is a local one.
    pub fn tcp(&self) -> Option<&TcpStream> {
        match &self.read.socket {
            Reader::Tcp(tcp) => Some(tcp.as_ref()),
            Reader::Local(_) => None,
        }
    }

    /// See [`WriteHalf::send`].
    pub async fn send(&self, bytes: &[u8]) -> io::Result<()> {
        self.write.send(bytes).await
    }

    /// Halves for different tasks.
    pub fn into_split(self) -> (ReadHalf, WriteHalf) {
        (self.read, self.write)
    }

    /// Has the socket wake the caller's runtime, instead of the one that made it.
    pub fn move_to_current_runtime(mut self) -> io::Result<Self> {
        (self.read.socket, self.write.socket) =
            socket::move_to_current_runtime((self.read.socket, self.write.socket))?;
        Ok(self)
    }
}

impl From<TcpStream> for Stream {
    fn from(tcp: TcpStream) -> Self {
        Self::plain(tcp, Caller::Unchecked)
    }
}

impl WriteHalf {
    /// Whether only the checksum of TCP guards what is sent.
    pub fn is_plain_tcp(&self) -> bool {
        self.tls.is_none() && self.tcp().is_some()
    }

    /// As [`Stream::tcp`].
    pub fn tcp(&self) -> Option<&TcpStream> {
        match &self.socket {
            Writer::Tcp(tcp) => Some(tcp.as_ref()),
            Writer::Local(_) => None,
        }
    }

    /// Writes without waiting; says how many bytes have left.
    ///
    /// The others must be the beginning of the next write, as with `SSL_write`: some may be encrypted already.
    /// In return nothing that was reported is left to flush.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let Some(tls) = &self.tls else { return self.socket.try_write(bytes) };
        let mut unsent = lock(&self.unsent);
        debug_assert!(unsent.plain_len <= bytes.len(), "what has not left is offered again");
        if unsent.plain_len == 0 {
            unsent.plain_len = tls.encrypt(bytes, &mut unsent.records)?;
        }
        self.try_flush(&mut unsent.records)?;
        Ok(std::mem::take(&mut unsent.plain_len))
    }

    /// Writes all of `bytes`; nothing is left to flush.
    pub async fn send(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            tokio::task::coop::consume_budget().await;
            match poll_fn(|cx| self.socket.poll(cx, || self.try_write(bytes))).await? {
                0 => return Err(ErrorKind::WriteZero.into()),
                written => bytes = &bytes[written..],
            }
        }
        Ok(())
    }

    fn try_flush(&self, records: &mut BytesMut) -> io::Result<()> {
        while !records.is_empty() {
            match self.socket.try_write(records)? {
                0 => return Err(ErrorKind::WriteZero.into()),
                all if all == records.len() => records.clear(),
                some => records.advance(some),
            }
        }
        Ok(())
    }

    fn poll_flush(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.tls.is_none() {
            return Poll::Ready(Ok(()));
        }
        self.socket.poll(cx, || self.try_flush(&mut lock(&self.unsent).records))
    }
}

impl AsyncRead for ReadHalf {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { socket, tls, records } = self.get_mut();
        let Some(tls) = tls else { return Pin::new(socket).poll_read(cx, out) };
        while tls.decrypt(records, out)?.is_pending() {
            records.reserve(CHUNK_BYTES);
            // No `close_notify` is expected: every protocol above knows where its messages end.
            if ready!(pin!(socket.read_buf(records)).poll(cx))? == 0 {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.read).poll_read(cx, out)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let write = &self.write;
        let Some(tls) = &write.tls else {
            return write.socket.poll(cx, || write.socket.try_write(bytes));
        };
        ready!(write.poll_flush(cx))?;
        Poll::Ready(tls.encrypt(bytes, &mut lock(&write.unsent).records))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.write.poll_flush(cx))?;
        Poll::Ready(self.write.socket.shutdown())
    }
}
