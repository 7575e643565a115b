//! An eavesdropper on the loopback.

use rustix::net::sockopt::{self, Timeout};
use rustix::net::{AddressFamily, SocketFlags, SocketType, eth, socket_with};
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Keeps the contents of the TCP segments from and to some ports, until it is dropped.
pub(super) struct Capture(Arc<Mutex<Vec<u8>>>);

impl Capture {
    /// `None` without the right to capture.
    pub(super) fn start(ports: Range<u16>) -> Option<Self> {
        let (family, flags) = (AddressFamily::PACKET, SocketFlags::CLOEXEC);
        let socket = socket_with(family, SocketType::DGRAM, flags, Some(eth::IP)).ok()?;
        sockopt::set_socket_timeout(&socket, Timeout::Recv, Some(Duration::from_secs(1))).unwrap();
        // Fewer packets are missed where this is allowed.
        let _ = sockopt::set_socket_recv_buffer_size_force(&socket, 32 << 20);
        let seen = Arc::new(Mutex::new(Vec::new()));
        let shared = Arc::downgrade(&seen);
        std::thread::spawn(move || {
            let mut packet = vec![0; 1 << 17];
            while let Some(seen) = shared.upgrade() {
                let len = rustix::io::read(&socket, &mut packet[..]).unwrap_or(0);
                let Some(payload) = payload(&packet[..len], &ports) else { continue };
                seen.lock().unwrap().extend_from_slice(payload);
            }
        });
        Some(Self(seen))
    }

    pub(super) fn seen(&self) -> Vec<u8> {
        self.0.lock().unwrap().clone()
    }
}

/// Of an IPv4 packet with a TCP segment.
fn payload<'a>(packet: &'a [u8], ports: &Range<u16>) -> Option<&'a [u8]> {
    const TCP: u8 = 6;
    let segment = packet.get(usize::from(packet.first()? & 15) * 4..)?;
    let payload = segment.get(usize::from(segment.get(12)? >> 4) * 4..)?;
    let is_ours = |at: usize| ports.contains(&u16::from_be_bytes([segment[at], segment[at + 1]]));
    (packet[9] == TCP && (is_ours(0) || is_ours(2))).then_some(payload)
}
