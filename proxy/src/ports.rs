//! The ports that instances have for themselves, at the address and with the TLS of the proxy's own.

use crate::client_io;
use crate::serve::BACKLOG;
use crate::worker::Worker;
use holdfast_platform::sync::lock;
use holdfast_platform::tls::TlsSettings;
use holdfast_proto::ids::InstanceId;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::rc::Rc;
use std::sync::{Arc, Mutex, Weak};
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
                let bound = claim(SocketAddr::new(ip, port));
                if let (Err(error), false) = (&bound, has_failed) {
                    tracing::error!(port, %error, "the port of an instance cannot be bound");
                }
                let (listener, claim) = bound.ok()?;
                let accept =
                    client_io::accept(worker.clone(), listener, self.tls.clone(), Some(instance));
                Some(tokio::task::spawn_local(async move {
                    accept.await;
                    drop(claim);
                }))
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

/// By port: the token of the workers that listen there. `None`: the last attempt has failed.
static CLAIMS: Mutex<BTreeMap<u16, Option<Weak<()>>>> = Mutex::new(BTreeMap::new());

/// The ports that this process has failed to bind when it last tried.
pub(crate) fn unbound() -> Vec<u32> {
    lock(&CLAIMS)
        .iter()
        .filter(|(_, token)| token.is_none())
        .map(|(port, _)| (*port).into())
        .collect()
}

/// Binds a port that nothing has but other workers, for the same purpose. It counts as theirs while they keep the token.
fn claim(addr: SocketAddr) -> std::io::Result<(tokio::net::TcpListener, Arc<()>)> {
    let mut claims = lock(&CLAIMS);
    let claim = claims.entry(addr.port()).or_default();
    let token = match claim.take().and_then(|token| token.upgrade()) {
        Some(token) => token,
        // This fails also where the owner would share the port, as a proxy does.
        None => TcpListener::bind(addr).map(|_| Arc::new(()))?,
    };
    *claim = Some(Arc::downgrade(&token));
    Ok((tokio::net::TcpListener::from_std(bind(addr)?)?, token))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn workers_share_the_port_of_an_instance_but_not_that_of_a_proxy() {
        let proxy = bind(([127, 0, 0, 1], 0).into()).unwrap();
        let addr = proxy.local_addr().unwrap();
        assert!(claim(addr).is_err() && unbound().contains(&addr.port().into()));
        drop(proxy);
        let _first = claim(addr).unwrap();
        claim(addr).unwrap();
        assert!(!unbound().contains(&addr.port().into()));
    }
}
