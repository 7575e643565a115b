//! Which instance a connection is for.
//!
//! - A port of an instance chooses that instance.
//! - A TLS server name `shop.HOST` chooses `shop` if that exists and HOST is the proxy's `announce-host` or `localhost`. Any
//!   other name may be the installation's own, whatever its first label, and chooses nothing.
//! - A successful login as `shop.alice` chooses `shop`. Any successful login binds the connection.
//! - Until then the client is with `default`; or in the worker's lobby, if it begins with a login that has a prefix, or if
//!   `default` keeps it out.
//!
//! A client moves to another instance only once its password is known to be right there. So a failed login looks the same
//! whether or not the instance exists, and takes as long.

use crate::clock;
use crate::core::{ClientKey, Denial, Login, Referral, Refers, Selection};
use crate::shell::Shell;
use crate::worker::{NEWS_WITHIN, Worker};
use bytes::BytesMut;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::resp::{Decoded, Decoder, Limits};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Of a client's first bytes, so many are searched for a login.
const FIRST_LOGIN_BYTES_MAX: usize = 4096;

/// Where a connection comes from.
pub(crate) struct Origin {
    pub(crate) addr: SocketAddr,
    pub(crate) local_addr: SocketAddr,
    /// From [`host_label`].
    pub(crate) label: Option<Box<str>>,
    /// Whose own port it has come to.
    pub(crate) port_of: Option<InstanceId>,
}

/// A connection, and the core that has it at present.
pub(crate) struct Visit {
    worker: Rc<Worker>,
    origin: Origin,
    pub(crate) shell: Rc<Shell>,
    pub(crate) key: ClientKey,
    /// What a client in the lobby gets for anything but a login.
    denial: Denial,
}

/// What becomes of a [`Referral`].
pub(crate) enum Verdict {
    /// The request runs in this shell.
    RunIn(Rc<Shell>),
    /// The login has failed; it was meant for this shell, if for any that may hear of it.
    Failed(Option<Rc<Shell>>),
    Denied(Denial),
}

/// The first label of a TLS server name, if that may choose an instance.
pub(crate) fn host_label(server_name: &str, announce_host: &str) -> Option<Box<str>> {
    let (label, host) = server_name.trim_end_matches('.').split_once('.')?;
    let is_host = |own: &&str| host.eq_ignore_ascii_case(own.trim_end_matches('.'));
    [announce_host, "localhost"].iter().any(is_host).then(|| label.to_ascii_lowercase().into())
}

impl Origin {
    fn instance(&self, worker: &Worker) -> Option<InstanceId> {
        self.port_of.or_else(|| self.named(worker))
    }

    fn named(&self, worker: &Worker) -> Option<InstanceId> {
        worker.installation().named(self.label.as_deref()?)
    }

    /// Whether the client's first bytes can spare `default` a visit that is not for it.
    pub(crate) fn is_undecided(&self, worker: &Worker) -> bool {
        worker.installation().has_instances() && self.instance(worker).is_none()
    }

    fn connect(
        &self,
        worker: &Worker,
        shell: &Rc<Shell>,
        selection: Selection,
    ) -> Result<ClientKey, Denial> {
        let denial = shell.core.borrow().denial(self.addr, self.local_addr);
        if let Some(denial) = denial {
            return Err(denial);
        }
        worker.wake(shell);
        let mut core = shell.core.borrow_mut();
        let key = core.client_connected(self.addr, self.local_addr, clock::now());
        let key = key.ok_or(Denial::TooManyClients)?;
        core.select(key, selection);
        Ok(key)
    }

    /// For a client that has chosen this instance, or has not chosen and is with `default`.
    fn selection(&self, worker: &Worker, instance: InstanceId) -> Selection {
        let is_bound = instance != InstanceId::DEFAULT;
        // The instance of its host name may be too new to be known.
        let may_be_new = !is_bound && self.label.is_some();
        Selection {
            refers: if may_be_new { Refers::Logins } else { Refers::PrefixedLogins },
            is_bound,
            needs_prefix: is_bound && self.instance(worker) != Some(instance),
            is_approved: false,
        }
    }
}

impl Visit {
    /// Gives a new connection to a core. `first`: what the client has sent so far.
    pub(crate) async fn begin(
        worker: Rc<Worker>,
        origin: Origin,
        first: &[u8],
    ) -> Result<Self, Denial> {
        if worker.is_out_of_files() {
            return Err(Denial::TooManyClients);
        }
        if origin.label.as_deref().is_some_and(|label| worker.installation().was_deleted(label)) {
            return Err(Denial::Deleted);
        }
        let instance = origin.instance(&worker).unwrap_or(InstanceId::DEFAULT);
        if origin.named(&worker).is_some_and(|named| named != instance) {
            return Err(Denial::WrongPort);
        }
        let shell = worker.await_shell(instance, id_patience(&worker)).await;
        let shell = shell.ok_or(Denial::NotReady)?;
        let is_undecided = origin.is_undecided(&worker);
        let is_foreign = |it: Login| it.prefix().is_some() && !shell.core.borrow().has_user(&it);
        let connected = if is_undecided && first_login(first).is_some_and(is_foreign) {
            Err(Denial::NoLogin)
        } else {
            origin.connect(&worker, &shell, origin.selection(&worker, instance))
        };
        match connected {
            Ok(key) => Ok(Self { worker, origin, shell, key, denial: Denial::NoLogin }),
            Err(denial) if is_undecided => {
                let shell = worker.lobby().clone();
                let selection = Selection { refers: Refers::Everything, ..Selection::default() };
                let key = origin.connect(&worker, &shell, selection)?;
                Ok(Self { worker, origin, shell, key, denial })
            }
            Err(denial) => {
                shell.core.borrow_mut().count_denial(denial);
                Err(denial)
            }
        }
    }

    /// Changes nothing, so it may be given up.
    pub(crate) async fn judge(&self, referral: &Referral) -> Verdict {
        let Some(login) = &referral.login else { return Verdict::Denied(self.denial) };
        if !referral.can_move {
            let named = login.prefix().and_then(|name| self.worker.installation().named(name));
            return match named {
                Some(_) => Verdict::Failed(Some(self.shell.clone())),
                None => Verdict::RunIn(self.shell.clone()),
            };
        }
        let has_no_choice = login.prefix().is_none() && self.origin.label.is_none();
        if has_no_choice || !self.worker.installation().had_instances() {
            return Verdict::RunIn(self.worker.default.clone());
        }
        let deadline = Instant::now() + NEWS_WITHIN;
        loop {
            let mut shell = None;
            if let Some(instance) = self.instance_of(login) {
                let found = self.worker.await_shell(instance, id_patience(&self.worker)).await;
                let Some(found) = found else { return Verdict::Denied(Denial::NotReady) };
                shell = Some(found).filter(|it| it.core.borrow().admits(self.origin.addr.ip()));
            }
            if let Some(shell) = shell.take_if(|shell| shell.core.borrow().accepts(login)) {
                return Verdict::RunIn(shell);
            }
            if timeout_at(deadline, self.worker.news.notified()).await.is_err() {
                return Verdict::Failed(shell);
            }
        }
    }

    /// `None`: user name and host name disagree.
    fn instance_of(&self, login: &Login) -> Option<InstanceId> {
        let by_user = login.prefix().and_then(|name| self.worker.installation().named(name));
        match (by_user, self.origin.instance(&self.worker)) {
            (Some(by_user), Some(by_host)) if by_user != by_host => None,
            (by_user, by_host) => by_user.or(by_host).or(Some(InstanceId::DEFAULT)),
        }
    }

    /// Lets the client go on, perhaps in another shell and under another key. The verdict is fresh, and the referral still stands.
    pub(crate) fn carry_out(&mut self, referral: &Referral, verdict: Verdict) {
        match verdict {
            Verdict::RunIn(shell) if Rc::ptr_eq(&shell, &self.shell) => {
                shell.core.borrow_mut().approve(self.key, clock::now());
            }
            Verdict::RunIn(shell) => {
                if let Err(denial) = self.move_to(&shell, referral) {
                    shell.core.borrow_mut().count_denial(denial);
                    self.deny(referral, denial);
                }
            }
            Verdict::Failed(meant) => {
                if let Some((shell, login)) = meant.zip(referral.login.as_ref()) {
                    let client = self.shell.core.borrow().describe(self.key);
                    shell.core.borrow_mut().note_failed_login(login, &client, clock::now());
                }
                self.denial = Denial::NoLogin;
                self.deny(referral, Denial::WrongLogin);
            }
            Verdict::Denied(denial) => {
                if closes(referral, denial) {
                    self.worker.default.core.borrow_mut().count_denial(denial);
                }
                self.deny(referral, denial);
            }
        }
    }

    fn move_to(&mut self, shell: &Rc<Shell>, referral: &Referral) -> Result<(), Denial> {
        if !shell.core.borrow().has_database(referral.db) {
            return Err(Denial::NoSuchDatabase);
        }
        let selection = self.origin.selection(&self.worker, shell.instance);
        let key = self.origin.connect(&self.worker, shell, selection)?;
        let departed = self.shell.core.borrow_mut().release(self.key, clock::now());
        let departed = departed.expect("a client with a referral is there");
        shell.core.borrow_mut().receive(key, departed, clock::now());
        (self.shell, self.key) = (shell.clone(), key);
        Ok(())
    }

    fn deny(&self, referral: &Referral, denial: Denial) {
        let mut core = self.shell.core.borrow_mut();
        // What it has sent behind the login is meant for another instance, and must not run in a `default` without password.
        let is_foreign = |login: &Login| {
            login.prefix().is_none()
                || !core.has_user(login)
                || self.instance_of(login) != Some(InstanceId::DEFAULT)
        };
        if referral.can_move && referral.login.as_ref().is_some_and(is_foreign) {
            core.require_login(self.key);
        }
        let text = denial.text(referral.login.is_some());
        core.deny(self.key, text, closes(referral, denial), clock::now());
    }
}

/// After a preamble a login for another instance may follow.
fn closes(referral: &Referral, denial: Denial) -> bool {
    denial.closes() && (referral.login.is_some() || !referral.is_preamble)
}

/// How long a client waits for the worker id of a new instance: as long as a request for a primary.
fn id_patience(worker: &Worker) -> Duration {
    Duration::from_micros(worker.thread.config.hold_deadline_us)
}

fn first_login(bytes: &[u8]) -> Option<Login> {
    let mut bytes = BytesMut::from(&bytes[..bytes.len().min(FIRST_LOGIN_BYTES_MAX)]);
    match Decoder::default().decode(&mut bytes, &Limits::UNAUTHENTICATED).ok()? {
        Decoded::Request(request) => Login::of(&request),
        Decoded::NeedMore => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_below_the_announced_host_chooses() {
        let label = |name| host_label(name, "cache.example.com");
        assert_eq!(label("Shop.Cache.example.com.").as_deref(), Some("shop"));
        assert_eq!(label("shop.localhost").as_deref(), Some("shop"));
        for name in ["cache.example.com", "shop.example.com", "a.shop.cache.example.com", "shop"] {
            assert_eq!(label(name), None, "{name}");
        }
    }
}
