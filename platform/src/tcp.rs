//! Connections between Holdfast's processes: how soon a broken path is noticed, and room to read.

use crate::mtls::Stream;
use bytes::BytesMut;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::Duration;
use tokio::net::{TcpSocket, TcpStream};

/// A connection whose peer acknowledges nothing for this long is given up. Without it TCP sends again
/// after ever longer pauses, and a path that heals stays silent for up to as long as it was cut.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(2);
/// For a peer for which nobody waits.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// A silent connection is probed this often: who waits for an answer has nothing to send that would
/// tell it of a peer that gave the connection up. The kernel's smallest interval.
const PROBE_EVERY: Duration = Duration::from_secs(1);

/// What fits into the 1,280 bytes that IPv6 and QUIC ask of every path. A tunnel with a wrong MTU loses longer packets and
/// lets heartbeats through: everybody would seem well, and nothing be replicated.
const SEGMENT_BYTES_MAX: u32 = 1220;

/// Connects to another process of the cluster.
pub(crate) async fn dial(addr: SocketAddr) -> io::Result<TcpStream> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // The handshake tells the other side, so it holds both ways. Sandboxes may not know the option.
    let _ = socket2::SockRef::from(&socket).set_tcp_mss(SEGMENT_BYTES_MAX);
    socket.connect(addr).await
}

/// Prepares a connection between two processes of a cluster. A process that is only slow or stopped
/// keeps it, since its kernel acknowledges; but not if that has had no room for as long ([`Patience`]).
///
/// # Errors
/// The kernel's, which on Linux only a closed connection gives.
pub fn prepare_internal(stream: &Stream) -> io::Result<()> {
    stream.tcp().map_or(Ok(()), |tcp| give_up_after(tcp, UNACKNOWLEDGED_MAX, PROBE_EVERY))
}

/// For the side that only answers, and is in no hurry: what it holds for a peer that has vanished is given back.
///
/// # Errors
/// As [`prepare_internal`].
pub fn prepare_accepted(stream: &TcpStream) -> io::Result<()> {
    give_up_after(stream, SILENCE_MAX, Duration::from_secs(10))
}

/// For a client that may wait for its answer for any time, but not on a connection that its server's machine has forgotten.
///
/// # Errors
/// As [`prepare_internal`].
pub fn prepare_client(stream: &TcpStream) -> io::Result<()> {
    give_up_after(stream, Duration::ZERO, Duration::from_secs(5))
}

/// With the peer of an [internal](prepare_internal) connection. Linux counts the time in which that has no room for more as time
/// without acknowledgement, and makes room only when a sixteenth of its buffer was read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Patience {
    /// It may be dead. So a connection begins.
    #[default]
    Short,
    /// Nobody listens whether it lives.
    Long,
    /// It is heard.
    Endless,
}

impl Patience {
    /// Makes this, which `tcp` has had so far, `wanted`.
    pub fn change(&mut self, wanted: Self, tcp: Option<&TcpStream>) {
        let Some(tcp) = tcp.filter(|_| std::mem::replace(self, wanted) != wanted) else { return };
        let silence = match wanted {
            Self::Short => UNACKNOWLEDGED_MAX,
            Self::Long => SILENCE_MAX,
            // The kernel's word for no limit of ours.
            Self::Endless => Duration::ZERO,
        };
        // It fails only if the connection is closed, of which its reader hears.
        let _ = give_up_after(tcp, silence, PROBE_EVERY);
    }
}

fn give_up_after(stream: &TcpStream, silence: Duration, probe_every: Duration) -> io::Result<()> {
    use rustix::net::sockopt;
    let fd = stream.as_fd();
    let timeout_ms = u32::try_from(silence.as_millis()).unwrap_or(u32::MAX);
    sockopt::set_tcp_user_timeout(fd, timeout_ms)?;
    sockopt::set_tcp_keepidle(fd, probe_every)?;
    sockopt::set_tcp_keepintvl(fd, probe_every)?;
    sockopt::set_socket_keepalive(fd, true)?;
    Ok(())
}

/// Has the kernel take little more than it can send at once, or again as much as it likes. It would hold megabytes for each
/// stranger who asks and never reads, which no budget counts and a container is charged for.
pub fn limit_unsent(stream: &TcpStream, is_limited: bool) {
    const UNSENT_BYTES_MAX: u32 = 32 << 10;
    // Zero is the kernel's word for its default. Sandboxes may not know the option.
    let bytes = if is_limited { UNSENT_BYTES_MAX } else { 0 };
    let _ = socket2::SockRef::from(stream).set_tcp_notsent_lowat(bytes);
}

/// Where nothing is ever sent back, the kernel acknowledges each message at once, before its reader gets it. This has
/// it wait for several, until the connection is idle again.
pub fn delay_acknowledgements(stream: &Stream) {
    if let Some(tcp) = stream.tcp() {
        // Only speed depends on it.
        let _ = rustix::net::sockopt::set_tcp_quickack(tcp, false);
    }
}

/// Makes room for the next read of a connection, in pieces of `piece` bytes.
///
/// Frames are used where they were received, and some (the entries of a log) for long. So one piece
/// serves several reads: with a new one for each, a frame of some bytes would hold all of it. What a
/// long frame has taken is given back once it is used up, as far as it is beyond the share of one of the
/// process's `connections` of this kind, and beyond four pieces.
pub fn make_room(buffer: &mut BytesMut, piece: usize, connections: impl FnOnce() -> usize) {
    const KEPT_BYTES_MAX: usize = 16 << 20;
    const KEPT_BY_ALL_BYTES: usize = 32 << 20;
    let share = || (KEPT_BY_ALL_BYTES / connections().max(1)).min(KEPT_BYTES_MAX);
    if buffer.is_empty() && buffer.try_reclaim(4 * piece) && buffer.try_reclaim(share()) {
        *buffer = BytesMut::new();
    }
    if buffer.capacity() - buffer.len() < piece / 8 {
        buffer.reserve(piece);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_room_of_a_long_frame_is_given_back() {
        let is_kept = |(mib, connections): (usize, usize)| {
            let mut buffer = BytesMut::zeroed(mib << 20);
            drop(buffer.split());
            make_room(&mut buffer, 65_536, || connections);
            buffer.try_reclaim(1 << 20)
        };
        assert_eq!([(32, 1), (4, 6), (4, 96)].map(is_kept), [false, true, false]);
    }

    #[test]
    fn frames_that_are_kept_share_a_buffer() {
        let mut buffer = BytesMut::new();
        let mut kept = Vec::new();
        let mut pieces = 0;
        for _ in 0..1000 {
            let before = buffer.capacity();
            make_room(&mut buffer, 65_536, || 1);
            pieces += usize::from(buffer.capacity() > before);
            buffer.extend_from_slice(&[7; 1000]);
            kept.push(buffer.split().freeze());
        }
        assert!((15..=20).contains(&pieces), "{pieces} pieces for a megabyte");
    }
}
