//! The ports that instances have for themselves, at the address and with the TLS of the proxy's own.

use crate::client_io;
use crate::serve::BACKLOG;
use crate::worker::Worker;
use holdfast_platform::tls::TlsSettings;
use holdfast_proto::ids::InstanceId;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::rc::Rc;
use tokio::task::JoinHandle;

/// Of one worker.
pub(crate) struct Ports {
    /// `None` once the worker drains.
    ip: Option<IpAddr>,
    tls: Option<TlsSettings>,
    /// The task that accepts; `None`: the port could not be bound.
    listeners: BTreeMap<(u16, InstanceId), Option<JoinHandle<()>>>,
}

impl Ports {
    pub(crate) fn new(ip: IpAddr, tls: Option<TlsSettings>) -> Self {
        Self { ip: Some(ip), tls, listeners: BTreeMap::new() }
    }

    /// Listens at exactly those of the worker's topology. One that is taken is tried again at the next call.
    pub(crate) fn follow(&mut self, worker: &Rc<Worker>) {
        let (installation, mut former) =
            (worker.installation(), std::mem::take(&mut self.listeners));
        for (ip, key @ (port, instance)) in self.ip.into_iter().cycle().zip(installation.ports()) {
            let known = former.remove(&key);
            let has_failed = matches!(known, Some(None));
            let listen = || {
                let bound =
                    bind(SocketAddr::new(ip, port)).and_then(tokio::net::TcpListener::from_std);
                if let (Err(error), false) = (&bound, has_failed) {
                    tracing::error!(port, %error, "the port of an instance cannot be bound");
                }
                let accept = client_io::accept(
                    worker.clone(),
                    bound.ok()?,
                    self.tls.clone(),
                    Some(instance),
                );
                Some(tokio::task::spawn_local(accept))
            };
            self.listeners.insert(key, known.flatten().or_else(listen));
        }
        former.into_values().flatten().for_each(|task| task.abort());
    }

    /// For good.
    pub(crate) fn close(&mut self, worker: &Rc<Worker>) {
        self.ip = None;
        self.follow(worker);
    }
}

/// A socket that shares its port with those of the other workers.
pub(crate) fn bind(addr: SocketAddr) -> std::io::Result<TcpListener> {
    use socket2::{Domain, Protocol, Socket, Type};
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}
