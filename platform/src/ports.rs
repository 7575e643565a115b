//! Ports for tests that start servers side by side, in one process or several.

use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::ops::Range;

/// Below the ports that the kernel gives to outgoing connections: one of those could be taken at any time.
const PORTS: Range<u16> = 5_000..19_000;
/// The marks have an address of their own, so that the port is free for datagrams too.
const MARKS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 254);

/// An address on loopback that is free, and that nobody else is given for as long as this process lives: also
/// before its server has started, and while that restarts.
///
/// # Panics
/// If all are taken.
pub fn reserve() -> SocketAddr {
    let reserved = |port| {
        let mark = UdpSocket::bind((MARKS, port)).ok()?;
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        // By connecting: a listener that a child of another thread has inherited lives on until that has started.
        TcpStream::connect(addr).is_err().then(|| std::mem::forget(mark))?;
        Some(addr)
    };
    // Servers of a test that has just ended may still be there.
    let first = PORTS.start + (std::process::id() * 61 % PORTS.len() as u32) as u16;
    (first..PORTS.end).chain(PORTS.start..first).find_map(reserved).expect("no port is free")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_given_once_though_nobody_listens_on_it() {
        let (first, second) = (reserve(), reserve());
        assert_ne!(first, second);
        std::net::TcpListener::bind(first).unwrap();
        UdpSocket::bind(first).unwrap();
    }
}
