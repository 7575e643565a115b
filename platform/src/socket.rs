//! TCP, or a Unix socket in its place between processes of one machine.
//!
//! Processes that are given the same folder ([`FOLDER_VARIABLE`]) find each other there by their TCP addresses. Whoever
//! may enter the folder is trusted, so there is no TLS. Where no socket answers, TCP is used.

use rustix::net::SendFlags;
use std::io::{self, ErrorKind};
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::unix::pipe;

/// Names the folder. It must belong to the process's user and be closed to all others.
pub const FOLDER_VARIABLE: &str = "HOLDFAST_SOCKET_DIR";

fn path_of(addr: &str) -> Option<PathBuf> {
    let folder = PathBuf::from(std::env::var_os(FOLDER_VARIABLE)?);
    let addr: SocketAddr = addr.parse().ok()?;
    is_private(&folder).then(|| folder.join(addr.to_string()))
}

fn is_private(folder: &Path) -> bool {
    let user = rustix::process::geteuid().as_raw();
    folder.metadata().is_ok_and(|found| found.uid() == user && found.mode() & 0o077 == 0)
}

/// To the process that listens at this address, if it has a socket in the folder.
pub(crate) async fn connect_locally(addr: &str) -> Option<UnixStream> {
    tokio::net::UnixStream::connect(path_of(addr)?).await.ok()?.into_std().ok()
}

/// A port, and its socket in the folder.
pub struct Listener {
    tcp: TcpListener,
    local: Option<UnixListener>,
}

/// A [`Listener`] in a runtime.
pub struct Acceptor {
    tcp: tokio::net::TcpListener,
    local: Option<tokio::net::UnixListener>,
}

/// A connection that was just accepted.
pub enum Socket {
    Tcp(TcpStream),
    Local(UnixStream),
}

impl From<TcpListener> for Listener {
    fn from(tcp: TcpListener) -> Self {
        Self { tcp, local: None }
    }
}

impl Listener {
    /// Listens in the folder too, if there is one.
    pub fn with_local(tcp: TcpListener) -> io::Result<Self> {
        let local = path_of(&tcp.local_addr()?.to_string()).and_then(|path| {
            // The port is ours, so what is there is a dead process's.
            let _ = std::fs::remove_file(&path);
            let complain = |error: &io::Error| tracing::warn!(%error, path = %path.display(), "only TCP is used");
            UnixListener::bind(&path).inspect_err(complain).ok()
        });
        Ok(Self { tcp, local })
    }

    /// Of the port.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.tcp.local_addr()
    }

    /// Another handle of the same sockets.
    pub fn try_clone(&self) -> io::Result<Self> {
        let local = self.local.as_ref().map(UnixListener::try_clone).transpose()?;
        Ok(Self { tcp: self.tcp.try_clone()?, local })
    }

    /// Has it wake the current runtime.
    pub fn register(self) -> io::Result<Acceptor> {
        self.tcp.set_nonblocking(true)?;
        let local = self.local.map(|local| {
            local.set_nonblocking(true)?;
            tokio::net::UnixListener::from_std(local)
        });
        Ok(Acceptor {
            tcp: tokio::net::TcpListener::from_std(self.tcp)?,
            local: local.transpose()?,
        })
    }
}

impl Acceptor {
    /// The next connection of either kind.
    pub async fn accept(&self) -> io::Result<Socket> {
        let local = async { Some(self.local.as_ref()?.accept().await) };
        tokio::select! {
            tcp = self.tcp.accept() => Ok(Socket::Tcp(tcp?.0)),
            Some(local) = local => Ok(Socket::Local(local?.0.into_std()?)),
        }
    }
}

impl From<TcpStream> for Socket {
    fn from(tcp: TcpStream) -> Self {
        Self::Tcp(tcp)
    }
}

/// A Unix socket says that it is writable whenever its peer has read. With tokio's, which always listens for that,
/// each message would wake its sender too. So the reader is one for pipes, and the writer listens only while it waits.
pub(crate) enum Reader {
    Tcp(OwnedReadHalf),
    Local(pipe::Receiver),
}

pub(crate) enum Writer {
    Tcp(OwnedWriteHalf),
    Local(LocalWriter),
}

pub(crate) struct LocalWriter {
    socket: UnixStream,
    waiting: Mutex<Option<pipe::Sender>>,
}

pub(crate) type Halves = (Reader, Writer);

pub(crate) fn split_tcp(tcp: TcpStream) -> Halves {
    let (read, write) = tcp.into_split();
    (Reader::Tcp(read), Writer::Tcp(write))
}

pub(crate) fn split_local(socket: UnixStream) -> io::Result<Halves> {
    let writer = LocalWriter { socket, waiting: Mutex::default() };
    Ok((writer.reader()?, Writer::Local(writer)))
}

/// Has them wake the caller's runtime, instead of the one that made them.
pub(crate) fn move_to_current_runtime(halves: Halves) -> io::Result<Halves> {
    match halves {
        (Reader::Tcp(read), Writer::Tcp(write)) => {
            let tcp = read.reunite(write).map_err(io::Error::other)?;
            Ok(split_tcp(TcpStream::from_std(tcp.into_std()?)?))
        }
        (Reader::Local(_), Writer::Local(writer)) => Ok((writer.reader()?, Writer::Local(writer))),
        _ => unreachable!("halves of one socket"),
    }
}

impl AsyncRead for Reader {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(tcp) => Pin::new(tcp).poll_read(cx, out),
            Self::Local(local) => Pin::new(local).poll_read(cx, out),
        }
    }
}

impl Writer {
    pub(crate) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(tcp) => tcp.try_write(bytes),
            Self::Local(local) => Ok(rustix::net::send(&local.socket, bytes, SendFlags::NOSIGNAL)?),
        }
    }

    /// Repeats `write` until it finds room. For one task at a time.
    pub(crate) fn poll<T>(
        &self,
        cx: &mut Context<'_>,
        mut write: impl FnMut() -> io::Result<T>,
    ) -> Poll<io::Result<T>> {
        loop {
            if let Self::Local(local) = self {
                ready!(local.poll_room(cx))?;
            }
            match (write(), self) {
                (Err(error), _) if error.kind() != ErrorKind::WouldBlock => {
                    return Poll::Ready(Err(error));
                }
                (Err(_), Self::Tcp(tcp)) => ready!(tcp.as_ref().poll_write_ready(cx))?,
                (Err(_), Self::Local(local)) => local.wait_for_room()?,
                (Ok(done), _) => return Poll::Ready(Ok(done)),
            }
        }
    }

    pub(crate) fn shutdown(&self) -> io::Result<()> {
        match self {
            Self::Tcp(tcp) => {
                Ok(rustix::net::shutdown(tcp.as_ref(), rustix::net::Shutdown::Write)?)
            }
            Self::Local(local) => local.socket.shutdown(Shutdown::Write),
        }
    }
}

impl LocalWriter {
    fn reader(&self) -> io::Result<Reader> {
        pipe::Receiver::from_owned_fd_unchecked(self.socket.try_clone()?.into()).map(Reader::Local)
    }

    fn wait_for_room(&self) -> io::Result<()> {
        let waiting = pipe::Sender::from_owned_fd_unchecked(self.socket.try_clone()?.into())?;
        *self.waiting.lock().unwrap_or_else(PoisonError::into_inner) = Some(waiting);
        Ok(())
    }

    fn poll_room(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(socket) = &*waiting {
            ready!(socket.poll_write_ready(cx))?;
            *waiting = None;
        }
        Poll::Ready(Ok(()))
    }
}

impl Drop for LocalWriter {
    /// As tokio's half does. It fails only if the peer is gone.
    fn drop(&mut self) {
        let _ = self.socket.shutdown(Shutdown::Write);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mtls::Mtls;
    use std::os::unix::fs::PermissionsExt as _;
    use tokio::io::AsyncReadExt as _;

    #[test]
    fn a_folder_that_others_may_enter_is_not_used() {
        let folder = tempfile::tempdir().unwrap();
        for (mode, expected) in [(0o700, true), (0o710, false), (0o701, false)] {
            std::fs::set_permissions(&folder, std::fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(is_private(folder.path()), expected, "{mode:o}");
        }
    }

    #[tokio::test]
    async fn more_than_a_socket_holds_arrives_and_then_the_end() {
        let open = async |end: tokio::net::UnixStream| {
            Mtls::default().accept(Socket::Local(end.into_std().unwrap()), &[]).await.unwrap()
        };
        let (from, to) = tokio::net::UnixStream::pair().unwrap();
        let ((_read, write), mut to) =
            (open(from).await.into_split(), open(to).await.move_to_current_runtime().unwrap());
        let (sent, mut received) =
            ((0..1 << 20).flat_map(u32::to_le_bytes).collect::<Vec<u8>>(), Vec::new());
        let send = async {
            write.send(&sent).await.unwrap();
            drop(write);
        };
        tokio::join!(send, to.read_to_end(&mut received)).1.unwrap();
        assert!(received == sent);
    }
}
