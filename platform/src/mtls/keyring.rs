//! The credentials in use, their renewal, and the connections that rest on them.

use super::credentials::{Credentials, Pem, role_of};
use super::state::TlsState;
use super::{Mode, MtlsConfig, Role, Stream};
use crate::sync::lock;
use anyhow::Context as _;
use std::fmt::Display;
use std::io;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;

/// Between looks at the files.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Between warnings: whoever is refused comes again several times a second.
const COMPLAIN_EVERY: Duration = Duration::from_secs(10);

pub(super) struct Keyring {
    config: MtlsConfig,
    role: Role,
    state: Mutex<State>,
}

struct State {
    pem: Pem,
    credentials: Arc<Credentials>,
    connections: Vec<Weak<TlsState>>,
    complained: Option<Instant>,
}

impl Keyring {
    pub(super) fn load(config: MtlsConfig, role: Role) -> anyhow::Result<Self> {
        let pem = Pem::read(&config)?;
        let credentials = Credentials::new(&pem, role);
        let credentials = credentials.with_context(|| config.cert_file.display().to_string())?;
        let credentials = Arc::new(credentials);
        let state = State { pem, credentials, connections: Vec::new(), complained: None };
        Ok(Self { config, role, state: Mutex::new(state) })
    }

    pub(super) fn mode(&self) -> Mode {
        self.config.mode
    }

    pub(super) fn current(&self) -> Arc<Credentials> {
        Arc::clone(&lock(&self.state).credentials)
    }

    /// Reloads for as long as the keyring is used; on a thread of its own, since a disk may hang.
    pub(super) fn follow(self: &Arc<Self>) -> io::Result<()> {
        let keyring = Arc::downgrade(self);
        let mut complained = None;
        let follow = move || {
            while let Some(reloaded) = keyring.upgrade().map(|keyring| keyring.reload()) {
                if let Err(error) = reloaded
                    && is_due(&mut complained)
                {
                    let error = format!("{error:#}");
                    tracing::warn!(
                        error,
                        "internal certificates cannot be used; the old ones stay"
                    );
                }
                std::thread::sleep(crate::clock::until_next(LOOK_EVERY));
            }
        };
        std::thread::Builder::new().name("certificates".to_owned()).spawn(follow).map(drop)
    }

    /// Takes the files if they have changed and are good. Connections stay, unless their authority is gone.
    pub(super) fn reload(&self) -> anyhow::Result<()> {
        let pem = Pem::read(&self.config)?;
        if pem == lock(&self.state).pem {
            return Ok(());
        }
        let credentials = Arc::new(Credentials::new(&pem, self.role)?);
        let mut state = lock(&self.state);
        state.pem = pem;
        let former = std::mem::replace(&mut state.credentials, Arc::clone(&credentials));
        let connections = state.connections.clone();
        drop(state);
        if credentials.retires_any_of(&former) {
            let open = connections.iter().filter_map(Weak::upgrade);
            open.filter(|tls| !credentials.trusts(tls.chain())).for_each(|s| s.revoke());
        }
        tracing::info!(file = %self.config.cert_file.display(), "internal certificates reloaded");
        Ok(())
    }

    /// Makes a stream of a handshake that went by `used`.
    pub(super) fn enrol(
        &self,
        tcp: TcpStream,
        connection: rustls::Connection,
        used: &Credentials,
    ) -> io::Result<Stream> {
        let tls = Arc::new(TlsState::new(connection));
        let role = tls.chain().first().context("no certificate").and_then(role_of);
        let role = role.map_err(io::Error::other)?;
        let mut state = lock(&self.state);
        if state.credentials.retires_any_of(used) {
            return Err(io::Error::other("an authority was retired during the handshake"));
        }
        state.connections.retain(|tls| tls.strong_count() > 0);
        state.connections.push(Arc::downgrade(&tls));
        Ok(Stream::secure(tcp, tls, role))
    }

    /// Logs a refusal, and gives it back.
    pub(super) fn complain(&self, peer: impl Display, error: io::Error) -> io::Error {
        if is_due(&mut lock(&self.state).complained) {
            tracing::warn!(%peer, %error, "internal connection refused");
        }
        error
    }
}

fn is_due(complained: &mut Option<Instant>) -> bool {
    let due = complained.is_none_or(|at| at.elapsed() >= COMPLAIN_EVERY);
    if due {
        *complained = Some(Instant::now());
    }
    due
}
