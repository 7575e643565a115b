//! Tells systemd that a service of `Type=notify` has started (`sd_notify(3)`).

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Once;

/// Only the first call does anything, and only under systemd.
pub fn notify_ready() {
    static TOLD: Once = Once::new();
    TOLD.call_once(|| {
        if let Some(Err(error)) = std::env::var_os("NOTIFY_SOCKET").map(|name| tell(&name)) {
            tracing::warn!(%error, "systemd cannot be told that this process is ready");
        }
    });
}

fn tell(name: &OsStr) -> io::Result<()> {
    let addr = match name.as_encoded_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(name)?,
    };
    UnixDatagram::unbound()?.send_to_addr(b"READY=1", &addr).map(drop)
}
