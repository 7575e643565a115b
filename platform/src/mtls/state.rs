//! The records of one connection after its handshake: bytes in, bytes out. Hot path.

use crate::sync::lock;
use bytes::{Buf as _, BufMut as _, BytesMut};
use rustls::pki_types::CertificateDer;
use std::io::{self, BufRead as _, ErrorKind, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::task::Poll;
use tokio::io::ReadBuf;

/// Encrypted for one write, and received by one read.
pub(super) const CHUNK_BYTES: usize = 128 * 1024;

/// The state of TLS, shared by both halves.
pub(super) struct TlsState {
    connection: Mutex<rustls::Connection>,
    chain: Vec<CertificateDer<'static>>,
    revoked: AtomicBool,
}

impl TlsState {
    pub(super) fn new(mut connection: rustls::Connection) -> Self {
        connection.set_buffer_limit(Some(CHUNK_BYTES));
        let chain = connection.peer_certificates().unwrap_or_default().to_vec();
        Self { connection: Mutex::new(connection), chain, revoked: AtomicBool::new(false) }
    }

    /// The peer's certificates.
    pub(super) fn chain(&self) -> &[CertificateDer<'static>] {
        &self.chain
    }

    /// Makes the next read or write fail.
    pub(super) fn revoke(&self) {
        self.revoked.store(true, Ordering::Relaxed);
    }

    /// Appends the records of a chunk of `bytes`; says how long that was.
    pub(super) fn encrypt(&self, bytes: &[u8], records: &mut BytesMut) -> io::Result<usize> {
        let mut connection = self.connection()?;
        let taken = connection.writer().write(bytes)?;
        while connection.wants_write() {
            connection.write_tls(&mut records.writer())?;
        }
        Ok(taken)
    }

    /// Fills `out` as far as `records` go. Pending: they are used up, and gave nothing.
    pub(super) fn decrypt(
        &self,
        records: &mut BytesMut,
        out: &mut ReadBuf<'_>,
    ) -> io::Result<Poll<()>> {
        let mut connection = self.connection()?;
        let mut progress = Poll::Pending;
        while out.remaining() > 0 {
            match connection.reader().into_first_chunk() {
                Ok([]) => break,
                Ok(plain) => {
                    let len = plain.len().min(out.remaining());
                    out.put_slice(&plain[..len]);
                    connection.reader().consume(len);
                    progress = Poll::Ready(());
                }
                Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
                Err(_) if records.is_empty() => return Ok(progress),
                Err(_) => {
                    connection.read_tls(&mut records.reader())?;
                    connection.process_new_packets().map_err(io::Error::other)?;
                }
            }
        }
        Ok(Poll::Ready(()))
    }

    fn connection(&self) -> io::Result<MutexGuard<'_, rustls::Connection>> {
        if self.revoked.load(Ordering::Relaxed) {
            return Err(io::Error::other("the authority of the peer's certificate was retired"));
        }
        Ok(lock(&self.connection))
    }
}
