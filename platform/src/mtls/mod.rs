//! Mutual TLS between the processes of a cluster.
//!
//! Each process has a certificate that names its [`Role`]. Who dials says which role it expects, who accepts
//! says which roles may come in; addresses play no part, so they may change. Ports tell TLS from plain TCP by the
//! first bytes, which lets a cluster change over one process at a time ([`Mode`]).

mod arrivals;
mod config;
mod credentials;
pub mod grpc;
mod keyring;
pub(crate) mod operators;
mod state;
mod stream;
#[cfg(test)]
mod tests;

pub use config::{Caller, Mode, MtlsConfig, Role};
pub use credentials::Pem;
pub use stream::{ReadHalf, Stream, WriteHalf};

use crate::handshakes;
use crate::metrics::Metric;
use crate::socket::{self, Socket};
use anyhow::Context as _;
use keyring::Keyring;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// A handshake takes a round trip and less than a millisecond of work.
const HANDSHAKE_MAX: Duration = Duration::from_secs(2);
/// How a handshake begins. None of the plain protocols does: as a length it is beyond their first messages.
const HANDSHAKE_PREFIX: [u8; 2] = [0x16, 0x03];

/// Makes and takes the connections of one process. Cheap to clone; the default is [`Mode::Off`].
#[derive(Clone, Default)]
pub struct Mtls(Option<Arc<Keyring>>);

impl Mtls {
    /// Reads the files once.
    ///
    /// # Errors
    /// Unless they hold a valid certificate for `role`, its key and its authority.
    pub fn load(config: Option<&MtlsConfig>, role: Role) -> anyhow::Result<Self> {
        let config = config.filter(|config| config.mode != Mode::Off);
        let keyring = config.map(|config| Keyring::load(config.clone(), role)).transpose();
        Ok(Self(keyring.context("internal-tls")?.map(Arc::new)))
    }

    /// As [`Mtls::load`], and reads them again whenever they change.
    pub fn follow(config: Option<&MtlsConfig>, role: Role) -> anyhow::Result<Self> {
        let mtls = Self::load(config, role)?;
        if let Some(keyring) = &mtls.0 {
            keyring.follow().context("start the thread that reads certificates")?;
        }
        Ok(mtls)
    }

    /// Whether plain connections are refused.
    pub fn is_required(&self) -> bool {
        self.0.as_ref().is_some_and(|keyring| keyring.mode() == Mode::Require)
    }

    /// The Unix time, in seconds, at which the certificate in use expires.
    pub fn expiry_s(&self) -> Option<u64> {
        self.0.as_ref().map(|keyring| keyring.current().expiry.as_secs())
    }

    /// Adds this certificate to [`Page::certificate_expiry`](crate::metrics::Page::certificate_expiry).
    pub fn write_expiry(&self, metric: &mut Metric<'_>) {
        if let Some(expiry) = self.expiry_s() {
            metric.of(&[("use", &"internal")], expiry);
        }
    }

    /// Connects to a process that has `role`. `dial_max` limits TCP's part of that.
    pub async fn connect(&self, addr: &str, role: Role, dial_max: Duration) -> io::Result<Stream> {
        if let Some(local) = socket::connect_locally(addr).await {
            return Stream::local(local);
        }
        let tcp = dial(addr, dial_max).await?;
        let Some(keyring) = &self.0 else { return Ok(tcp.into()) };
        let credentials = keyring.current();
        let connector = TlsConnector::from(Arc::clone(&credentials.client));
        match timeout(HANDSHAKE_MAX, connector.connect(role.server_name(), tcp)).await? {
            Ok(tls) => {
                let (tcp, state) = tls.into_inner();
                keyring.enrol(tcp, state.into(), &credentials)
            }
            Err(error) if is_about_certificates(&error) => Err(keyring.complain(addr, error)),
            Err(_) if !self.is_required() => Ok(dial(addr, dial_max).await?.into()),
            Err(error) => Err(error),
        }
    }

    /// Takes a connection if it comes from one of `roles`.
    pub async fn accept(&self, socket: impl Into<Socket>, roles: &[Role]) -> io::Result<Stream> {
        let tcp = match socket.into() {
            Socket::Tcp(tcp) => tcp,
            Socket::Local(local) => return Stream::local(local),
        };
        let (addr, stream) = (tcp.peer_addr()?, self.identify(tcp).await?);
        if let (Some(keyring), Err(reason)) = (&self.0, stream.caller().check(roles)) {
            let error = io::Error::new(io::ErrorKind::PermissionDenied, reason);
            return Err(keyring.complain(addr, error));
        }
        Ok(stream)
    }

    /// Takes a connection, a stranger's too: [`Stream::caller`] is yet to be checked.
    pub(crate) async fn identify(&self, mut tcp: TcpStream) -> io::Result<Stream> {
        tcp.set_nodelay(true)?;
        let Some(keyring) = &self.0 else { return Ok(tcp.into()) };
        let mut first = [0; HANDSHAKE_PREFIX.len()];
        let len = tcp.peek(&mut first).await?;
        if !HANDSHAKE_PREFIX.starts_with(&first[..len]) {
            let caller = if self.is_required() { Caller::Stranger } else { Caller::Unchecked };
            return Ok(Stream::plain(tcp, caller));
        }
        let (addr, credentials) = (tcp.peer_addr()?, keyring.current());
        let acceptor = TlsAcceptor::from(Arc::clone(&credentials.server));
        let handshake = handshakes::in_turn(acceptor.accept(handshakes::rationed(&mut tcp)));
        let ended = timeout(HANDSHAKE_MAX, handshake).await?.map(|tls| tls.into_inner().1);
        match ended {
            Ok(state) => keyring.enrol(tcp, state.into(), &credentials),
            Err(error) if is_about_certificates(&error) => Err(keyring.complain(addr, error)),
            Err(error) => Err(error),
        }
    }
}

async fn dial(addr: &str, limit: Duration) -> io::Result<TcpStream> {
    let tcp = timeout(limit, crate::lookup::connect(addr)).await??;
    tcp.set_nodelay(true)?;
    // The system may have given it the port of a process that is just restarting, which could not listen for as long as this lasts.
    rustix::net::sockopt::set_socket_reuseaddr(&tcp, true)?;
    Ok(tcp)
}

/// Whether the peer speaks TLS, and one side refuses the other.
fn is_about_certificates(error: &io::Error) -> bool {
    use rustls::Error::{AlertReceived, InvalidCertificate, NoCertificatesPresented};
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(cause, Some(AlertReceived(_) | InvalidCertificate(_) | NoCertificatesPresented))
        || error.kind() == io::ErrorKind::FileTooLarge
}
